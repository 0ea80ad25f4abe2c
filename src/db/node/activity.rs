//! Detects whether clients are using this node, so that background work can yield to them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kvstore_core::operations::{OperationClass, Rpc};
use kvstore_core::telemetry::Metrics;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Node;
use crate::raft::ask::AskKind;
use crate::raft::message::Request;
use crate::raft::types::GroupId;

/// A node counts as in use for this long after a request was noticed, so that clients that pause
/// between their requests are covered too.
const IDLE_DELAY: Duration = Duration::from_millis(100);

/// The requests of local clients, and the requests that other nodes send for their clients.
#[derive(Default)]
pub(super) struct ClientActivity {
    has_peer_request: AtomicBool,
    last_sample: Mutex<Sample>,
}

#[derive(Default)]
struct Sample {
    local_requests: u64,
    active_at: Option<Instant>,
}

impl ClientActivity {
    pub(super) fn note_peer_request(&self, group: GroupId, request: &Request) {
        let is_for_client = match request {
            Request::Propose(_) | Request::ReadIndex(_) => group != GroupId::META,
            Request::Together(_) => true,
            Request::Ask(payload) => AskKind::of(payload) == Some(AskKind::Read),
            _ => false,
        };
        if is_for_client && !self.has_peer_request.load(Ordering::Relaxed) {
            self.has_peer_request.store(true, Ordering::Relaxed);
        }
    }
}

impl Node {
    /// True if clients have read or written since the previous call, or shortly before it.
    pub fn has_active_clients(&self, metrics: &Metrics) -> bool {
        let mut sample = self.activity.last_sample.lock();
        let local_requests = local_requests(metrics);
        let has_peer_request = self.activity.has_peer_request.swap(false, Ordering::Relaxed);

        if has_peer_request || local_requests != sample.local_requests {
            *sample = Sample { local_requests, active_at: Some(Instant::now()) };
        }
        sample.active_at.is_some_and(|at| at.elapsed() < IDLE_DELAY)
    }
}

/// The metrics already count local requests, so the request path needs no other counter.
fn local_requests(metrics: &Metrics) -> u64 {
    Rpc::metered()
        .filter(|rpc| matches!(rpc.class(), OperationClass::Read | OperationClass::Write))
        .flat_map(|rpc| metrics.operation(rpc).times().0)
        .sum()
}
