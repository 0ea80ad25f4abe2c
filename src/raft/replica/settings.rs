//! The settings that all groups of a node share, and those of openraft that follow from them.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use openraft::{Config, SnapshotPolicy};
use uuid::Uuid;

use super::APPEND_ENTRIES_MAX;
use crate::error::{Error, Reason, Result};
use crate::injected_bugs::{self, Bug};
use crate::peers::transport::Transport;
use crate::raft::committer::Committers;
use crate::raft::disk_space::DiskSpace;
use crate::raft::queued::Budget;
use crate::raft::types::NodeName;
use crate::telemetry::ReplicaMetrics;
use crate::util::fs::FileSystem;
use crate::util::time::Clock;
use crate::wal::Level;

/// Time for which a command or read waits for a leader, in election timeouts.
const PATIENCE_TIMEOUTS: u32 = 4;

/// Time to send and install a snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_mins(10);

/// The settings that all groups of a node share.
#[derive(Clone)]
pub struct Settings {
    /// The cluster.
    pub cluster: Uuid,
    /// The name of this node.
    pub node: NodeName,
    /// Longest silence of a leader before an election, and the length of its lease.
    pub election_timeout: Duration,
    /// Time between two heartbeats of a leader.
    pub heartbeat_interval: Duration,
    /// Entries that stay in the log behind a snapshot, for followers that were away briefly.
    pub log_keep: u64,
    /// A new replica gets entries from a log that goes back to the beginning, if the log is no
    /// longer than this. Otherwise it gets the files of a snapshot.
    pub log_sent_bytes: u64,
    /// Longest time without a leader after which a replica still answers stale reads; `None`: no
    /// limit.
    pub stale_max: Option<Duration>,
    /// True if replicas that do not lead answer linearizable reads. Otherwise the leader answers
    /// them.
    pub follower_reads: bool,
    /// The budget for the bytes of commands on their way, for all groups.
    pub budget: Budget,
    /// Tells if the disk has room for commands that grow.
    pub room: Arc<DiskSpace>,
    /// The safety of a write that is acknowledged while the node is alone. With others it is always
    /// synced.
    pub safety: Level,
    /// Commits writes while the node is alone.
    pub committers: Arc<Committers>,
    /// Reaches the other nodes.
    pub transport: Arc<dyn Transport>,
    /// Counts the work of all replicas.
    pub metrics: Arc<ReplicaMetrics>,
    /// The clock from which a leader sets the group's time (`clock.rs`).
    pub clock: Arc<dyn Clock>,
    /// The directory for checkpoints that are sent, and its file system.
    pub outbox: PathBuf,
    /// See `outbox`.
    pub fs: Arc<dyn FileSystem>,
}

impl Settings {
    /// Time for which a command or read waits for a leader.
    pub fn patience(&self) -> Duration {
        self.election_timeout * PATIENCE_TIMEOUTS
    }

    /// Time for which a restarted replica votes for nobody: the lease of its leader, and a little
    /// for clocks that run at different rates.
    pub(super) fn quarantine(&self) -> Duration {
        if injected_bugs::is(Bug::NoQuarantine) {
            return Duration::ZERO;
        }
        self.election_timeout + self.election_timeout / 20
    }

    /// Time for which a leader without a quorum is silent, and then speaks, in turns. It is the
    /// shortest that lets the others elect another leader.
    pub(super) fn silence(&self) -> Duration {
        self.election_timeout * 2
    }

    /// The settings of openraft that follow from these.
    pub(super) fn openraft(&self, pristine: bool) -> Result<Arc<Config>> {
        let config = Config {
            // `Replica::send_heartbeats` silences a leader. openraft would take sleep for a lost
            // quorum.
            quorum_loss_probe_interval: None,
            // The node cuts logs. A limit of openraft could contradict a cut that is about to
            // happen.
            max_in_snapshot_log_to_keep: u64::MAX,
            enable_elect: pristine,
            ..config(self.election_timeout, self.heartbeat_interval)
        };
        config.validate().map(Arc::new).map_err(|error| {
            Error::new(Reason::Internal, format!("the settings of Raft do not fit: {error}"))
        })
    }
}

/// The settings that follow from the two times.
fn config(election_timeout: Duration, heartbeat_interval: Duration) -> Config {
    Config {
        cluster_name: "kvstore".to_owned(),
        election_timeout_min: millis(election_timeout) * 2 / 3,
        election_timeout_max: millis(election_timeout),
        // `Replica::send_heartbeats` sends the heartbeats. openraft derives two things from this
        // value: the time limit for their answers, and how often an idle group wakes up. That is
        // 13/64 of it: 67 ms for an election timeout of a second.
        enable_heartbeat: false,
        heartbeat_interval: millis(election_timeout) / 3,
        heartbeat_min_interval: Some(millis(heartbeat_interval) * 2 / 3),
        install_snapshot_timeout: millis(SNAPSHOT_TIMEOUT),
        max_payload_entries: APPEND_ENTRIES_MAX,
        max_append_entries: Some(2 * APPEND_ENTRIES_MAX),
        snapshot_policy: SnapshotPolicy::Never,
        enable_pre_vote: Some(true),
        enable_leader_restore: Some(false),
        // Room for statistics that are not built in: 150 KiB for each group by default.
        log_stage_capacity: Some(1),
        ..Config::default()
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allowed_times_always_fit_openraft() {
        for election_ms in (50..1100).chain([5_000, 300_000]) {
            for heartbeat_ms in 10..=election_ms / 3 {
                let [election, heartbeat] = [election_ms, heartbeat_ms].map(Duration::from_millis);
                let fits = config(election, heartbeat).validate();
                assert!(fits.is_ok(), "{election:?}, {heartbeat:?}: {fits:?}");
            }
        }
    }
}
