//! The final restore point, which a stopping node requests from the meta group's leader.
//!
//! A point needs a quorum in every shard, and any node may be the one whose exit ends a quorum.
//! Every node therefore keeps serving its peers until a round that began after its request has
//! ended. If all nodes stop together, none leaves before the first such round is complete.

use std::time::Duration;

use kvstore_core::cluster::NodeName;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_db::node::Node;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until};

use crate::Agent;
use crate::rpc::BackupRequest;

/// Interval between checks of the leader and the quorums, and between attempts.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Maximum number of failed rounds. A round may fail because another node has just stopped, but a
/// broken target must not delay every shutdown until the deadline.
const FAILED_ROUNDS_MAX: u32 = 3;

/// How long the leader keeps a request whose round does not end.
const ROUND_TIMEOUT: Duration = Duration::from_mins(2);

impl Agent {
    /// Requests a round from the leader, and follows changes of leadership. The error is the cause.
    async fn request_point(&self, node: &Node) -> Result<(), &'static str> {
        let mut failed_rounds = 0;
        while failed_rounds < FAILED_ROUNDS_MAX {
            if let Some(leader) = meta_leader(node) {
                let response = tokio::select! {
                    biased;
                    response = self.ask_for::<bool>(&leader, BackupRequest::Point) => response,
                    () = leader_replaced(node, &leader) => continue,
                };

                match response {
                    Ok(true) => return Ok(()),
                    Ok(false) => failed_rounds += 1,
                    Err(error) => tracing::debug!(%error, "will request the final point again"),
                }
            }
            sleep(POLL_INTERVAL).await;
        }

        Err("archiving fails or still needs a backup (see `kvstore backup schedule`)")
    }

    /// Runs a round on this node, which concurrent requests share. Returns true if all changes
    /// before the call are restorable.
    pub(crate) async fn write_point_now(&self) -> Result<bool> {
        let node = self.node()?;
        let not_archiving = || Error::new(Reason::NoLeader, "this node writes no restore points");
        self.led_settings().ok_or_else(not_archiving)?;

        let archiver = self.archiver();
        let (sender, is_restorable) = oneshot::channel();
        archiver.flushes.lock().retain(|request| !request.is_closed());
        archiver.flushes.lock().push(sender);
        archiver.flush_requested.notify_one();

        tokio::select! {
            biased;
            is_restorable = is_restorable => is_restorable.map_err(|_| not_archiving()),
            () = leader_replaced(node, node.name()) => Err(not_archiving()),
            () = archiver.stopping.cancelled() => Err(not_archiving()),
            () = sleep(ROUND_TIMEOUT) => Ok(false),
        }
    }

    /// Waits until all writes so far are archived, if continuous backup is enabled. Logs a warning
    /// if that is impossible before `deadline`.
    pub async fn write_final_point(&self, deadline: Instant) {
        let Ok(node) = self.node() else { return };
        if node.meta().state().is_none_or(|state| state.continuous_backup().is_none()) {
            return;
        }

        let result = tokio::select! {
            biased;
            result = Box::pin(self.request_point(node)) => result,
            () = quorum_lost(node) => Err("a shard has no quorum"),
            () = sleep_until(deadline) => Err("its share of kvstore.shutdown.timeout has expired"),
        };

        if let Err(cause) = result {
            tracing::warn!(
                "cannot write a final restore point, because {cause}; any writes since the last point are not archived yet"
            );
        } else {
            tracing::info!("all writes before the shutdown are in a restore point");
        }
    }
}

fn meta_leader(node: &Node) -> Option<NodeName> {
    let meta = node.meta();
    if meta.is_led_here() { Some(node.name().clone()) } else { meta.route().leader_elsewhere() }
}

/// Waits until `leader` no longer leads the meta group.
async fn leader_replaced(node: &Node, leader: &NodeName) {
    while meta_leader(node).as_ref() == Some(leader) {
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the responding nodes are a minority of some group.
async fn quorum_lost(node: &Node) {
    loop {
        sleep(POLL_INTERVAL).await;

        let responding = node.quorums.responding_voters().await;
        if !node.quorums.has_all_quorums(&responding) {
            return;
        }
    }
}
