//! Turns clients away while this node is severely degraded, so that they use a healthy node.
//!
//! The node behaves as it does during a shutdown, which every client handles: key/value calls fail
//! with NOT_SERVING before they have any effect, and watches, scans and sessions end. Forwarding the
//! calls would not be enough, because a stalling process delays forwarded calls too, and a node with
//! a hung disk has outdated routes and users. Health checks, metrics and status calls are still served.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kvstore_core::error::{Error, Reason, Result};
use kvstore_db::injected_bugs::{self, Bug};
use parking_lot::Mutex;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::Api;

/// How often the gate is compared with the node's health.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Admits client traffic unless the node has withdrawn from service.
#[derive(Debug)]
pub struct TrafficGate {
    /// Mirrors `State::degradation`, so that calls on a healthy node take no lock.
    is_closed: AtomicBool,
    state: Mutex<State>,
    stopping: CancellationToken,
}

#[derive(Debug)]
struct State {
    degradation: Option<String>,
    next_closing: CancellationToken,
}

impl TrafficGate {
    /// Creates an open gate for a node that stops when `stopping` is cancelled.
    pub fn new(stopping: &CancellationToken) -> Arc<Self> {
        let state = Mutex::new(State { degradation: None, next_closing: stopping.child_token() });
        Arc::new(Self { is_closed: AtomicBool::new(false), state, stopping: stopping.clone() })
    }

    #[inline]
    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    /// Returns a token that is cancelled when the gate next closes, or when the node stops. Take it
    /// before checking the gate, so that no closing is missed in between.
    pub fn next_closing(&self) -> CancellationToken {
        self.state.lock().next_closing.child_token()
    }

    /// Closes the gate for the given reason, or opens it.
    pub fn set(&self, degradation: Option<String>) {
        let mut state = self.state.lock();
        let was_closed = self.is_closed.swap(degradation.is_some(), Ordering::AcqRel);
        if degradation.is_some() && !was_closed {
            std::mem::replace(&mut state.next_closing, self.stopping.child_token()).cancel();
        }
        state.degradation = degradation;
    }

    /// Returns the error for a call that is rejected or ended, followed by `advice` for the client.
    #[cold]
    pub(super) fn rejection(&self, advice: &str) -> Error {
        let message = match &self.state.lock().degradation {
            Some(reason) => format!("the node is degraded, because {reason}; {advice}"),
            None if self.stopping.is_cancelled() => format!("the node is stopping; {advice}"),
            None => format!("the node was degraded; {advice}"),
        };
        Error::new(Reason::NotServing, message)
    }
}

impl Api {
    pub fn traffic_gate(&self) -> Arc<TrafficGate> {
        Arc::clone(&self.0.traffic)
    }

    /// Opens and closes the gate according to the node's health, until the node stops.
    pub async fn follow_node_health(self) {
        while self.0.stopping.run_until_cancelled(sleep(POLL_INTERVAL)).await.is_some() {
            if !injected_bugs::is(Bug::DegradedNodeInUse) {
                self.0.traffic.set(self.0.cluster.degradation());
            }
        }
    }

    /// Fails if the node is stopping or degraded. For calls that any other node can serve.
    #[inline]
    pub fn check_serving(&self) -> Result<()> {
        if self.0.traffic.is_closed() {
            return Err(self.0.traffic.rejection("the request was not applied; try another node"));
        }
        self.check_running()
    }
}
