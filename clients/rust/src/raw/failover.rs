//! Fails over from a frozen node within one call. Such a node accepts connections but never
//! responds, so an ordinary attempt would spend the call's whole timeout on it.
//!
//! Each endpoint first gets half of the timeout. The limit doubles after each round, and the last
//! attempt has the full timeout, so that the call still succeeds over a slow link.

use std::iter::{repeat_n, successors};
use std::time::Duration;

use tokio::time::timeout;

use super::call::Target;
use super::{Client, Failure};

const FIRST_LIMIT_MIN: Duration = Duration::from_millis(100);

pub(super) const FIRST_LIMIT_MAX: Duration = Duration::from_secs(10);

impl Client {
    /// Returns a clone that leaves a frozen node early enough for a caller that waits for `time`.
    pub(crate) fn failing_over_within(&self, time: Duration) -> Self {
        Self { first_limit: self.first_limit.min(time / 2), ..self.clone() }
    }

    /// Returns the time limits of all attempts but the last. A single endpoint has no such attempts.
    pub(super) fn attempt_limits(&self) -> Vec<Duration> {
        let endpoints = self.shared.peers.len();
        if endpoints == 1 {
            return Vec::new();
        }

        let first = self.first_limit.min(self.timeout / 2).max(FIRST_LIMIT_MIN);
        successors(Some(first), |limit| Some(*limit * 2))
            .take_while(|limit| *limit < self.timeout)
            .flat_map(|limit| repeat_n(limit, endpoints))
            .collect()
    }

    /// Runs `call`, and restarts it on the next endpoint whenever it exceeds its time limit. The
    /// call must be safe to cancel and to repeat.
    pub(super) async fn with_failover<F: Future>(&self, call: impl Fn() -> F) -> F::Output {
        for limit in self.attempt_limits() {
            let target = self.current_endpoint();
            match timeout(limit, Box::pin(call())).await {
                Ok(output) => return output,
                Err(_) => self.record_timeout(&target, limit, false),
            };
        }

        Box::pin(call()).await
    }

    /// Directs later attempts away from `target`, which was silent for `limit`.
    pub(super) fn record_timeout(
        &self,
        target: &Target,
        limit: Duration,
        is_write: bool,
    ) -> Failure {
        let failure = Failure::timed_out(&target.peer.endpoint, limit, is_write);
        self.record_failure(target, &failure);
        failure
    }
}
