//! Limits the long-lived streams of one connection to the etcd port.
//!
//! etcd's clients use one connection for all calls, and HTTP/2 makes them wait silently at the
//! connection's stream limit. The node therefore advertises more streams than it lets long-lived
//! calls occupy, and rejects the surplus, so that unary calls always find a free stream.

use std::sync::Arc;
use std::time::Duration;

use kvstore_core::error::{Error, Result};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The free slots of a connection, which the server attaches to each long-lived call.
#[derive(Debug, Clone)]
pub struct StreamSlots {
    free: Arc<Semaphore>,
    max: u32,
}

impl StreamSlots {
    pub fn new(max: u32) -> Self {
        Self { free: Arc::new(Semaphore::new(max as usize)), max }
    }

    /// Takes a slot, or fails with OVERLOADED.
    pub(super) fn take(&self) -> Result<OwnedSemaphorePermit> {
        Arc::clone(&self.free).try_acquire_owned().map_err(|_| {
            let max = self.max;
            let limit = "kvstore.http2.max-concurrent-streams";
            let message = format!(
                "the connection already has {max} watch, keep-alive, lock and election streams; open another connection, or set {limit} above {max}"
            );
            Error::overloaded(message, RETRY_AFTER).with("limit", limit).with("max", max)
        })
    }
}
