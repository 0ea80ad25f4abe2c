//! Decides when a node reports to systemd that it has started.
//!
//! `systemctl restart` returns at that report, and a script may then restart the next node, so the
//! report waits for readiness. However, a script may also start a stopped cluster one node at a time.
//! A node that depends on other nodes or on an operator therefore reports after a time limit.

use std::sync::Arc;
use std::time::Duration;

use kvstore_core::telemetry::Status;
use sd_notify::NotifyState;
use tokio::time::{Instant, sleep};

use super::notify_systemd;
use crate::Server;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long a node that is not loading data waits for readiness, in election timeouts. This covers
/// reconnecting to the peers, and an election.
const WAIT_TIMEOUTS: u32 = 10;

/// The interval between two status reports.
const STATUS_INTERVAL: Duration = Duration::from_secs(2);

/// Each report extends the unit's start timeout by this many microseconds, because a large snapshot
/// can take longer than any fixed timeout.
const EXTENSION_MICROS: u32 = 60_000_000;

/// Waits until the node is ready or cannot become ready by itself, and then notifies systemd.
pub(super) fn complete(server: &Server) -> impl Future<Output = ()> + use<> {
    let health = Arc::clone(&server.health);
    let cluster = Arc::clone(&server.storage.cluster);
    let limit = server.config.raft.election_timeout * WAIT_TIMEOUTS;

    async move {
        let started = Instant::now();
        let mut loading_at = started;
        let mut reported_at = started;

        while !cluster.is_standalone()
            && let Some(why) = cluster.why_not_ready().or_else(|| health.why_not_ready())
        {
            if cluster.is_loading_data() {
                loading_at = Instant::now();
            } else if loading_at.elapsed() > limit {
                tracing::warn!("started, but cannot serve yet: {why}");
                break;
            }

            if reported_at.elapsed() >= STATUS_INTERVAL {
                reported_at = Instant::now();
                notify_systemd(&[
                    NotifyState::Status(&why),
                    NotifyState::ExtendTimeoutUsec(EXTENSION_MICROS),
                ]);
            }
            sleep(POLL_INTERVAL).await;
        }

        if reported_at > started {
            notify_systemd(&[NotifyState::Status("")]);
        }
        notify_systemd(&[NotifyState::Ready]);
    }
}

/// Waits until a node with peers is ready. A standalone node has already waited while it joined.
pub(super) async fn until_ready(server: &Server) {
    if !server.storage.cluster.is_standalone() && server.health.readiness() != Status::Up {
        // This cannot fail, because the server owns the sender.
        let _ = server.health.changes().wait_for(|status| *status == Status::Up).await;
    }
}
