//! Graceful shutdown of a node, within `kvstore.shutdown.timeout`.
//!
//! Each step has its own deadline, so that a step that hangs leaves time for the later steps.
//!
//! | Step | Deadline, as a part of the timeout |
//! |---|---|
//! | Report that the node is not ready, and wait for a restore point | 1/8 |
//! | Transfer leadership | 1/4 |
//! | Close the ports, send GOAWAY, end sessions, and let running requests finish | 3/4 |
//! | Replicate the last events, archive the last writes, and wait for the background tasks | 7/8 |
//! | Stop the Raft groups, and flush the engines | all of it |
//!
//! No step is needed for durability, because acknowledged writes are in the log. Blocked threads
//! cannot be cancelled, so `process/watchdog` also enforces the timeout for the whole process.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kvstore_config::Config;
use kvstore_db::tasks::spawn_blocking;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::cluster::Cluster;
use super::{Error, Server};

/// The minimum time limit of a shutdown, so that a timeout of zero still allows a flush.
const TIME_LIMIT_MIN: Duration = Duration::from_secs(1);

/// Interval between checks for groups that have lost their quorum, while requests are running.
const QUORUM_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// How long requests may continue once no group has a quorum. This is enough to send their errors.
const GRACE_WITHOUT_QUORUM: Duration = Duration::from_millis(500);

/// Returns the time limit of a whole shutdown.
pub(super) fn time_limit(config: &Config) -> Duration {
    config.shutdown.timeout.max(TIME_LIMIT_MIN)
}

/// Returns the time that running requests have to finish.
pub(super) fn drain_timeout(config: &Config) -> Duration {
    config.shutdown.timeout * 3 / 4
}

impl Server {
    /// Shuts the node down gracefully: transfers leadership, lets running requests finish, and
    /// flushes the engines. Returns within `kvstore.shutdown.timeout`, or within one second if the
    /// setting is lower.
    ///
    /// # Errors
    ///
    /// When the engines cannot be flushed, or not in time. Acknowledged writes are still safe.
    pub async fn stop(self) -> Result<(), Error> {
        let drain_timeout = drain_timeout(&self.config);
        self.stop_with_drain_timeout(drain_timeout).await
    }

    /// Like [`Self::stop`], but aborts the running requests after `drain_timeout`.
    pub(super) async fn stop_with_drain_timeout(
        self,
        drain_timeout: Duration,
    ) -> Result<(), Error> {
        let started = Instant::now();
        let limit = time_limit(&self.config);
        let steps = Box::pin(self.stop_in_steps(started, limit, drain_timeout));
        timeout_at(started + limit, steps).await.unwrap_or_else(|_| {
            Err(Error::Storage(format!(
                "the engines were not flushed within {limit:?} (kvstore.shutdown.timeout); the next start recovers from the log"
            )))
        })
    }

    async fn stop_in_steps(
        mut self,
        started: Instant,
        limit: Duration,
        drain_timeout: Duration,
    ) -> Result<(), Error> {
        self.health.set_accepting(false);
        if let Some(joining) = self.joining {
            joining.abort();
            // Ignore the result, because the task was aborted or has already ended.
            let _ = joining.await;
        }

        let cluster = Arc::clone(&self.storage.cluster);
        // Archive first, because peers share the ports with clients, and may need this node for a quorum.
        cluster.agent().write_final_point(started + limit / 8).await;
        if timeout_at(started + limit / 4, cluster.hand_over()).await.is_err() {
            tracing::warn!("leadership transfer timed out; the other nodes will hold an election");
        }

        self.stopping.cancel();
        drain(self.ports, &cluster, started + drain_timeout).await;
        self.api.close();

        let workers = self.workers;
        // This only fails if joining a thread panics.
        let _ = spawn_blocking(move || workers.stop()).await;
        if let Some(node) = cluster.node() {
            // The audit log has the events that are lost after a timeout.
            let _ = timeout_at(started + limit * 13 / 16, node.flush_events()).await;
        }

        // A node that still leads, such as a standalone node, may have accepted more writes.
        if cluster.node().is_some_and(|node| node.meta().is_led_here()) {
            let deadline = (Instant::now() + limit / 4).min(started + limit * 13 / 16);
            cluster.agent().write_final_point(deadline).await;
        }
        cluster.agent().stop_archiver();

        self.tasks.extend(cluster.take_tasks());
        join_or_abort(self.tasks, started + limit * 7 / 8).await;
        cluster.stop().await;
        drop((cluster, self.api));

        let storage = self.storage;
        let closed = spawn_blocking(move || storage.close());
        if let Some(exporter) = self.exporter {
            // Give up on the last spans rather than let a slow collector fail the shutdown.
            let _ = timeout_at(started + limit * 7 / 8, exporter.finish()).await;
        }
        closed.await.unwrap_or_else(|error| Err(Error::Storage(error.to_string())))
    }
}

/// Waits until the ports have closed all their connections, but not for requests that need a lost
/// quorum. When all nodes stop together, such requests would otherwise wait until the deadline.
async fn drain(ports: Vec<JoinHandle<()>>, cluster: &Cluster, mut deadline: Instant) {
    let mut drained = pin!(join_all(ports));
    let mut cause = "kvstore.shutdown.timeout is about to expire";
    loop {
        let probed = async {
            sleep(QUORUM_CHECK_INTERVAL).await;
            let node = cluster.node()?;
            Some((node, node.responding_voters().await))
        };
        let probed = tokio::select! {
            biased;
            // The panic hook has already reported any panic.
            _ = &mut drained => return,
            () = sleep_until(deadline) => break,
            probed = probed => probed,
        };

        if let Some((node, responding)) = probed
            && node.stop_groups_without_quorum(&responding).await
        {
            deadline = deadline.min(Instant::now() + GRACE_WITHOUT_QUORUM);
            cause = "no shard has a quorum";
        }
    }

    tracing::warn!("requests were still running and were aborted, because {cause}");
}

/// Waits for tasks that were asked to stop, and aborts those that still run at the deadline.
async fn join_or_abort(tasks: Vec<JoinHandle<()>>, deadline: Instant) {
    for mut task in tasks {
        // The panic hook has already reported any panic.
        if timeout_at(deadline, &mut task).await.is_err() {
            tracing::warn!("a background task did not stop in time and was aborted");
            task.abort();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn task_that_ignores_the_shutdown_is_aborted_at_the_deadline() {
        let (alive, ended) = oneshot::channel::<()>();
        let stuck = tokio::spawn(async move {
            std::future::pending::<()>().await;
            drop(alive);
        });
        let deadline = Instant::now() + Duration::from_secs(5);
        join_or_abort(vec![stuck, tokio::spawn(async {})], deadline).await;
        assert_eq!(Instant::now(), deadline);
        assert!(timeout_at(deadline + Duration::from_secs(1), ended).await.is_ok());
    }
}
