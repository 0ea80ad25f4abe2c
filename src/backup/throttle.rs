//! Rate limiter for the bytes that a node reads for backups (`kvstore.backup.rate`).

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// Assigns consecutive time slots, so that all readers share one rate. Unlike a token bucket, it
/// does not allow a burst after an idle period.
pub(super) struct Throttle {
    bytes_a_second: u64,
    /// The end of the last assigned slot.
    free_at: Mutex<Instant>,
}

impl Throttle {
    pub(super) fn new(bytes_a_second: u64) -> Self {
        Self { bytes_a_second: bytes_a_second.max(1), free_at: Mutex::new(Instant::now()) }
    }

    /// Reserves a slot for `bytes` and waits until it starts.
    pub(super) async fn pass(&self, bytes: usize) {
        let micros = (bytes as u64).saturating_mul(1_000_000) / self.bytes_a_second;
        let now = Instant::now();
        let turn = {
            let mut free_at = self.free_at.lock();
            let turn = now.max(*free_at);
            *free_at = turn + Duration::from_micros(micros);
            turn
        };
        if turn > now {
            sleep_until(turn).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn readers_after_idle_time_share_one_rate() {
        let throttle = Throttle::new(1000);
        sleep(Duration::from_mins(1)).await;
        let begun = Instant::now();
        let pass = async |bytes| {
            throttle.pass(bytes).await;
            begun.elapsed().as_millis()
        };
        assert_eq!(join_all([500, 2000, 100, 1].map(pass)).await, [0, 500, 2500, 2600]);
    }
}
