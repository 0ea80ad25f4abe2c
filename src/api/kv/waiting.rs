//! What the long polls of feeds and queues share: their availability, their time limit, and their end
//! when the node stops.

use std::time::Duration;

use kvstore_core::cluster::Capability;
use kvstore_core::error::{Error, Reason, Result};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::watch::WatchPermit;
use crate::{Api, call::Call};

const WAIT_DEFAULT: Duration = Duration::from_secs(30);

/// The part of a client's timeout that is kept for the reads and writes after the wait.
const RESERVED_MAX: Duration = Duration::from_secs(1);

/// A call that may wait. It counts as a watcher, because it does not count as a request in flight.
pub(super) struct LongPoll<'a> {
    api: &'a Api,
    client_deadline: Option<Instant>,
    /// The end of the wait.
    pub(super) until: Instant,
    ending: CancellationToken,
    _permit: WatchPermit,
}

impl Api {
    /// Fails unless the cluster has `capability`, which provides the `feature`, such as "feeds".
    pub(super) fn require_capability(&self, capability: Capability, feature: &str) -> Result<()> {
        let message = if self.is_etcd_mode() {
            format!("{feature} are not available in etcd mode")
        } else if !self.has_capability(capability)? {
            format!(
                "{feature} need cluster version {}; upgrade all nodes, and run `kvstore cluster upgrade --now`",
                capability.since()
            )
        } else {
            return Ok(());
        };
        Err(Error::new(Reason::FailedPrecondition, message))
    }

    /// Admits a call that waits for up to `wait` seconds.
    pub(super) fn long_poll(&self, wait: Option<u32>, call: &Call) -> Result<LongPoll<'_>> {
        let now = Instant::now();
        let wait = wait.map_or(WAIT_DEFAULT, |seconds| Duration::from_secs(seconds.into()));
        let mut until = now + wait.min(self.limits().deadline_max);

        let client_deadline = call.has_client_deadline.then_some(call.deadline);
        if let Some(deadline) = client_deadline {
            let left = deadline.saturating_duration_since(now);
            until = until.min(now + left.saturating_sub(RESERVED_MAX.min(left / 4)));
        }

        let ending = self.0.traffic.next_closing();
        self.check_serving()?;
        let permit = self.watch_permit(&call.memory, 0)?;
        Ok(LongPoll { api: self, client_deadline, until, ending, _permit: permit })
    }
}

impl LongPoll<'_> {
    pub(super) fn is_over(&self) -> bool {
        Instant::now() >= self.until
    }

    /// Returns the deadline of a read or a write that starts now.
    pub(super) fn deadline(&self) -> Instant {
        let deadline = Instant::now() + self.api.limits().deadline_default;
        self.client_deadline.map_or(deadline, |client| deadline.min(client))
    }

    /// Runs `waiting`, which must change nothing, unless the node stops or becomes degraded first.
    pub(super) async fn wait<T>(&self, waiting: impl Future<Output = Result<T>>) -> Result<T> {
        let ended = || Err(self.api.0.traffic.rejection("try another node"));
        self.ending.run_until_cancelled(waiting).await.unwrap_or_else(ended)
    }
}
