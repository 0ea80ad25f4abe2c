//! What the loops of workers and of feed consumers share: calls that wait at the node, and outlasting
//! outages.

use std::time::Duration;

use tokio::time::sleep;

use super::call::CallPolicy;
use super::{Client, Failure};

/// How long a loop's call waits at the node, in seconds. It is short, so that a frozen node is left soon.
pub(super) const LOOP_WAIT: u32 = 5;

/// The node's default for `wait`, in seconds.
const WAIT_DEFAULT: u32 = 30;

const PAUSE_MAX: Duration = Duration::from_secs(1);

impl Client {
    /// Returns the policy of a call that waits for `wait` seconds. It is not hedged, because its node is
    /// silent by design.
    pub(super) fn long_poll_policy(&self, wait: Option<u32>) -> CallPolicy {
        let wait = Duration::from_secs(wait.unwrap_or(WAIT_DEFAULT).into());
        CallPolicy::write(self.timeout + wait)
    }
}

/// Repeats `call` until it succeeds, or fails for a reason that does not pass by itself.
pub(super) async fn outlasting<T, F: Future<Output = Result<T, Failure>>>(
    mut call: impl FnMut() -> F,
) -> Result<T, Failure> {
    loop {
        match call().await {
            Err(failure)
                if failure.is_transient() || failure.is_timeout() || failure.maybe_applied =>
            {
                tracing::debug!(%failure, "kvstore is unavailable; retrying");
                sleep(PAUSE_MAX.mul_f64(rand::random_range(0.1..=1.0))).await;
            }
            result => return result,
        }
    }
}
