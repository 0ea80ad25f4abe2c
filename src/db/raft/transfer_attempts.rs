//! Tracks the attempts of a leadership transfer, so that a failed transfer is redirected at once.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::types::NodeName;

/// Tracks whether the successor has accepted this leader's leadership transfer. openraft ignores the
/// response, and accepts no writes until an election even if the transfer has failed at once.
#[derive(Debug, Default)]
pub(super) struct TransferAttempts(Mutex<Option<UnacceptedTransfer>>);

#[derive(Debug)]
struct UnacceptedTransfer {
    term: u64,
    /// The successors that were tried in this term, each once, with the latest at the end.
    successors: Vec<NodeName>,
    /// When the latest attempt counts as failed.
    deadline: Instant,
}

impl TransferAttempts {
    /// Records that the transfer to `successor` has failed unless it is accepted within `timeout`.
    pub(super) fn expire_after(&self, term: u64, successor: &NodeName, timeout: Duration) {
        let mut transfer = self.0.lock();
        let earlier = transfer.take().filter(|it| it.term == term);
        let mut successors = earlier.map_or_default(|it| it.successors);
        successors.retain(|node| node != successor);
        successors.push(successor.clone());

        *transfer =
            Some(UnacceptedTransfer { term, successors, deadline: Instant::now() + timeout });
    }

    pub(super) fn record_acceptance(&self, term: u64) {
        self.0.lock().take_if(|it| it.term == term);
    }

    /// Returns the term and the tried successors, oldest first, if the latest attempt has failed.
    pub(super) fn failure(&self) -> Option<(u64, Vec<NodeName>)> {
        let transfer = self.0.lock();
        let failed = transfer.as_ref().filter(|it| it.deadline <= Instant::now())?;
        Some((failed.term, failed.successors.clone()))
    }
}
