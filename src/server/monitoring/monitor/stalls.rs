//! Measures process stalls by how late a timer fires, as jHiccup does.
//!
//! Request latencies do not reveal a node that is throttled, swapping or short of CPU, because they
//! omit the time that a request waits in the socket.

use std::convert::Infallible;
use std::ops::Range;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// The timer's interval is random, so that it cannot fall into step with a periodic stall.
const INTERVAL_MS: Range<u64> = 150..450;

/// The longest stall since the last sample.
#[derive(Default)]
pub(super) struct StallMeter(Mutex<Duration>);

impl StallMeter {
    pub(super) async fn run(&self) -> Infallible {
        loop {
            let due = Instant::now() + Duration::from_millis(rand::random_range(INTERVAL_MS));
            sleep_until(due).await;
            let mut longest = self.0.lock();
            *longest = due.elapsed().max(*longest);
        }
    }

    /// Returns the longest stall, and starts a new sample.
    pub(super) fn take(&self) -> Duration {
        std::mem::take(&mut self.0.lock())
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use tokio::time::{advance, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stall_is_reported_in_one_sample() {
        let (meter, second) = (StallMeter::default(), Duration::from_secs(1));
        let mut running = pin!(meter.run());
        for (stall_ms, expected_ms) in [(0, 0..2), (2_000, 1_549..2_002), (0, 0..2)] {
            advance(Duration::from_millis(stall_ms)).await;
            let _ = timeout(second, &mut running).await;
            let measured = meter.take();
            assert!(expected_ms.contains(&measured.as_millis()), "{measured:?}");
        }
    }
}
