//! Sends requests one at a time to an otherwise idle cluster, so that batching cannot vary.

use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};

use crate::client::Connections;
use crate::cluster::Cluster;
use crate::options::Options;
use crate::rows::{self, Caller, Row};
use crate::threads::Threads;
use crate::{Outcome, System, keys};

/// Makes heartbeats rare, and keeps slow nodes from starting elections. A longer timeout would
/// delay the first election.
const SETTINGS: [&str; 2] =
    ["kvstore.raft.election-timeout=3s", "kvstore.raft.heartbeat-interval=1s"];

/// Longer than a leader delays a commit notification, so that every write pays for one. Otherwise
/// the timing would decide whether the next write carries the notification.
const WRITE_PAUSE: Duration = Duration::from_millis(25);

/// How long a request, or the work that follows it, may take.
const TIMEOUT: Duration = Duration::from_secs(30);

const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Starts a cluster under `launcher`, and loads the keys.
pub async fn start(launcher: &[&str], options: &Options) -> Outcome<(Cluster, Connections)> {
    let mut settings = SETTINGS.map(str::to_owned).to_vec();
    settings.extend(options.settings.iter().cloned());

    let mut cluster = Cluster::start_under(launcher, System::Kvstore, options, &settings)?;
    let mut connections = Connections::open_with_reads(&mut cluster, 1, 1).await?;
    rows::load_in_batches(&connections, keys::key, options).await?;
    connections.learn(&mut cluster).await?;
    Ok((cluster, connections))
}

/// The single client of one row.
pub struct Workload<'a> {
    cluster: &'a Cluster,
    caller: Caller,
    is_replicated_write: bool,
}

impl<'a> Workload<'a> {
    pub fn new(
        row: Row,
        cluster: &'a Cluster,
        connections: &Connections,
        options: &Options,
    ) -> Self {
        Self {
            cluster,
            caller: Caller::new(row, connections, options),
            is_replicated_write: row.writes() && options.nodes > 1,
        }
    }

    /// Sends `count` requests. After a replicated write, waits until all nodes have finished their work,
    /// including a follower that the quorum did not need.
    pub async fn send(&mut self, count: usize) -> Outcome<()> {
        for _ in 0..count {
            let response = timeout(TIMEOUT, self.caller.call()).await;
            response.map_err(|_| format!("a request timed out after {TIMEOUT:?}"))??;

            if self.is_replicated_write {
                until_asleep(self.cluster).await?;
                sleep(WRITE_PAUSE).await;
                until_asleep(self.cluster).await?;
            }
        }
        Ok(())
    }
}

/// Waits until all threads of all nodes sleep.
async fn until_asleep(cluster: &Cluster) -> Outcome<()> {
    let deadline = Instant::now() + TIMEOUT;
    while Instant::now() < deadline {
        if !Threads::read(cluster)?.is_busy {
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(format!("the nodes are still busy {TIMEOUT:?} after a request").into())
}
