//! Adapts calls to the available bandwidth, for tools that move bulk data.
//!
//! * The **send window** limits the request bytes in flight to what the cluster has recently
//!   completed in [`QUEUE_TIME`], like BBR's delivery rate estimate. Concurrent requests would
//!   otherwise share a narrow link until all of them time out.
//! * **Elastic timeouts** do not expire while data arrives. A client cannot observe the replication
//!   of a request, so a request instead gets extra time in proportion to its size.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, timeout_at};

use super::{Client, Failure};

/// The lowest expected throughput. A link of 1 Mbit/s can carry each byte seven times at this rate,
/// which covers the upload, forwarding and replication.
pub(super) const BYTES_PER_SECOND_MIN: usize = 16 << 10;

/// The bytes that must arrive to extend a timeout. Pings and heartbeats stay far below this.
const PROGRESS_BYTES_MIN: u64 = 8 << 10;

/// The time in which the requests in flight should complete.
const QUEUE_TIME: Duration = Duration::from_secs(2);

const WINDOW_BYTES_MIN: usize = 256 << 10;
const WINDOW_BYTES_MAX: usize = 64 << 20;

/// Limits the request bytes in flight. A single request may exceed the limit.
pub(super) struct SendWindow {
    /// Held while waiting for capacity, so that requests start in order.
    queue: Mutex<()>,
    state: watch::Sender<WindowState>,
}

struct WindowState {
    limit: usize,
    in_flight: usize,
    /// The total size of all successful requests.
    delivered: u128,
}

/// A request's share of the window.
pub(super) struct WindowPermit<'a> {
    window: &'a SendWindow,
    bytes: usize,
    started: Instant,
    delivered_before: u128,
}

impl SendWindow {
    fn new() -> Self {
        let state = WindowState { limit: WINDOW_BYTES_MIN, in_flight: 0, delivered: 0 };
        Self { queue: Mutex::new(()), state: watch::Sender::new(state) }
    }

    /// Waits until a request of this size may be sent.
    pub(super) async fn acquire(&self, bytes: usize) -> WindowPermit<'_> {
        let _turn = self.queue.lock().await;
        let fits = |it: &WindowState| it.in_flight == 0 || it.in_flight + bytes <= it.limit;
        let mut updates = self.state.subscribe();
        let delivered_before = updates.wait_for(fits).await.expect("the sender exists").delivered;

        self.state.send_modify(|state| state.in_flight += bytes);
        WindowPermit { window: self, bytes, started: Instant::now(), delivered_before }
    }
}

impl WindowPermit<'_> {
    /// Returns how long the narrowest supported link needs for this request, or for the small
    /// requests that it queues behind. Rounds down, so that a small call keeps its exact timeout.
    pub(super) fn transfer_time(&self) -> Duration {
        let queued = self.window.state.borrow().in_flight.min(WINDOW_BYTES_MIN);
        Duration::from_secs((self.bytes.max(queued) / BYTES_PER_SECOND_MIN) as u64)
    }

    /// Resizes the window according to the result of the call.
    pub(super) fn finish(self, failure: Option<&Failure>) {
        self.window.state.send_modify(|state| match failure {
            None => {
                state.delivered += self.bytes as u128;
                let delivered = state.delivered - self.delivered_before;
                let elapsed = self.started.elapsed().as_micros().max(1);
                let limit = usize::try_from(delivered * QUEUE_TIME.as_micros() / elapsed);
                state.limit = limit.unwrap_or(usize::MAX).clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX);
            }
            // In an outage, the waiting calls must not time out one after the other.
            Some(failure) if failure.is_transient() || failure.is_timeout() => {
                state.limit = WINDOW_BYTES_MAX;
            }
            Some(_) => {}
        });
    }
}

impl Drop for WindowPermit<'_> {
    fn drop(&mut self) {
        self.window.state.send_modify(|state| state.in_flight -= self.bytes);
    }
}

impl Client {
    /// Paces concurrent requests to the cluster's throughput. A call's timeout starts when its turn
    /// comes, and a large write is retried after OVERLOADED until that timeout expires.
    #[doc(hidden)]
    #[must_use]
    pub fn with_send_window(self) -> Self {
        Self { window: Some(Arc::new(SendWindow::new())), ..self }
    }

    /// Like [`Self::with_send_window`], and also extends timeouts for large requests and while data
    /// arrives. [`Self::with_timeout`] and [`Self::with_deadline`] still set strict limits.
    #[doc(hidden)]
    #[must_use]
    pub fn with_elastic_timeouts(self) -> Self {
        Self { is_elastic: self.deadline.is_none(), ..self.with_send_window() }
    }

    pub(super) fn received_bytes(&self) -> u64 {
        self.shared.received_bytes.load(Ordering::Relaxed)
    }

    /// True if timeouts are elastic, and data has arrived since [`Self::received_bytes`] returned
    /// `before`.
    pub(super) fn may_extend(&self, before: u64) -> bool {
        self.is_elastic && self.received_bytes() - before >= PROGRESS_BYTES_MIN
    }

    /// Awaits `work`, or returns `None` at `deadline`. With elastic timeouts, postpones the deadline
    /// while data arrives for any call, because all calls share the link.
    pub(super) async fn until_stalled<F: Future + Unpin>(
        &self,
        deadline: &mut Instant,
        mut work: F,
    ) -> Option<F::Output> {
        loop {
            let before = self.received_bytes();
            if let Ok(output) = timeout_at(*deadline, &mut work).await {
                return Some(output);
            }

            if !self.may_extend(before) {
                return None;
            }
            *deadline = Instant::now() + self.timeout;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use futures::future::join_all;
    use tokio::time::sleep;

    use super::*;
    use crate::Endpoint;

    fn endpoint() -> Endpoint {
        Endpoint::DEFAULT.parse().expect("an endpoint")
    }

    /// Sends 200 concurrent requests of 64 KiB over a link that needs `per_request` for each and has
    /// a round trip of 300 ms. Returns the highest latency and the total time.
    async fn transfer(per_request: Duration) -> (Duration, Duration) {
        let window = SendWindow::new();
        let link = Mutex::new(());
        let started = Instant::now();

        let send = async |_| {
            let permit = window.acquire(64 << 10).await;
            let busy = link.lock().await;
            sleep(per_request).await;
            drop(busy);
            sleep(Duration::from_millis(300)).await;

            let latency = permit.started.elapsed();
            permit.finish(None);
            latency
        };
        let latencies = join_all((0..200).map(send)).await;
        (latencies.into_iter().max().expect("requests"), started.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn window_fills_the_link_without_a_long_queue() {
        for per_request in [1, 10, 100, 500].map(Duration::from_millis) {
            let (latency, total) = transfer(per_request).await;
            assert!(latency < 2 * QUEUE_TIME, "{per_request:?}: {latency:?}");
            assert!(total < 200 * per_request + QUEUE_TIME, "{per_request:?}: {total:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_calls_fail_together_in_an_outage() {
        let window = SendWindow::new();
        let failure = Failure::timed_out(&endpoint(), Client::TIMEOUT, true);
        let started = Instant::now();

        let send = async |_| {
            let permit = window.acquire(1 << 20).await;
            sleep(Client::TIMEOUT).await;
            permit.finish(Some(&failure));
        };
        join_all((0..16).map(send)).await;
        assert_eq!(started.elapsed(), 2 * Client::TIMEOUT);
    }

    #[tokio::test(start_paused = true)]
    async fn only_real_progress_extends_an_elastic_timeout() {
        let elastic = Client::new([endpoint()], Client::TIMEOUT).with_elastic_timeouts();
        let strict = elastic.with_timeout(Client::TIMEOUT);

        for (client, bytes, seconds) in
            [(&elastic, 9_000, 25), (&elastic, 17, 5), (&strict, 9_000, 5)]
        {
            let receive_then_stall = Box::pin(async {
                for _ in 0..18 {
                    client.shared.received_bytes.fetch_add(bytes, Ordering::Relaxed);
                    sleep(Duration::from_secs(1)).await;
                }
                pending::<()>().await;
            });

            let started = Instant::now();
            client.until_stalled(&mut (started + Client::TIMEOUT), receive_then_stall).await;
            assert_eq!(started.elapsed().as_secs(), seconds);
        }
    }
}
