//! Detects connections whose client has stopped reading while the node is short of memory.
//!
//! A response counts against its client's memory limit until the client reads it. That is harmless
//! while memory is plentiful, so a client may pause a scan or a watch indefinitely. Under memory
//! pressure the node closes the connection, because hyper offers no other way to free a response
//! that it has queued.

use std::sync::Arc;
use std::time::Duration;

use crate::{ClientConnection, InFlight};

/// How often a connection is checked.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A connection with queued responses counts as stalled if it sends fewer bytes than this between
/// two checks.
const PROGRESS_BYTES_MIN: u64 = 20 << 10;

/// The number of consecutive checks that must find a connection stalled before it is closed. The
/// first check may run just after the stall began, so a client can stall for at least 10 seconds.
const STALLED_CHECKS: u32 = 3;

/// Tracks whether the client of one connection is reading its queued responses.
pub(crate) struct Backlog {
    pub(super) client: Arc<ClientConnection>,
    in_flight: Arc<InFlight>,
    shortages: [u64; 3],
    sent: u64,
    stalled: u32,
}

impl Backlog {
    pub(crate) const fn new(client: Arc<ClientConnection>, in_flight: Arc<InFlight>) -> Self {
        Self { client, in_flight, shortages: [0; 3], sent: 0, stalled: 0 }
    }

    /// Returns true if the connection, which has sent `sent` bytes in total, must be closed.
    pub(super) fn check(&mut self, sent: u64) -> bool {
        let progress = sent - std::mem::replace(&mut self.sent, sent);
        let is_stalled = self.client.is_backlogged() && progress < PROGRESS_BYTES_MIN;
        self.stalled = if is_stalled { self.stalled.saturating_add(1) } else { 0 };
        self.in_flight.was_short(&mut self.shortages) && self.stalled >= STALLED_CHECKS
    }
}

impl Drop for Backlog {
    fn drop(&mut self) {
        self.client.closed();
    }
}
