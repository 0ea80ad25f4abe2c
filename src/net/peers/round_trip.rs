//! Estimates the round-trip time to another node with a windowed minimum.
//!
//! The minimum is used because some replies also wait for other nodes or for the disk. Only one
//! message is timed at a time.

use std::time::Duration;

use tokio::time::Instant;

/// The window length. The estimate is the minimum over the current and the previous window.
const WINDOW: Duration = Duration::from_secs(10);

/// The minimum round-trip time observed on a link in the last two windows.
#[derive(Debug)]
pub(super) struct RoundTrip {
    /// The id and send time of the message being timed.
    sent: Option<(u64, Instant)>,
    span_began: Instant,
    shortest: Option<Duration>,
    shortest_before: Option<Duration>,
}

impl RoundTrip {
    pub(super) fn new() -> Self {
        let span_began = Instant::now();
        Self { sent: None, span_began, shortest: None, shortest_before: None }
    }

    /// Records that message `id` was sent.
    pub(super) fn begin(&mut self, id: u64) {
        if self.sent.is_none() {
            self.sent = Some((id, Instant::now()));
        }
    }

    /// Records the reply to message `id`.
    pub(super) fn end(&mut self, id: u64) {
        let Some((_, sent)) = self.sent.take_if(|(measured, _)| *measured == id) else { return };
        self.rotate_window();
        let took = sent.elapsed();
        self.shortest = Some(self.shortest.map_or(took, |shortest| shortest.min(took)));
    }

    /// Abandons the current measurement, because no reply will arrive.
    pub(super) fn give_up(&mut self) {
        self.sent = None;
    }

    /// Returns the estimate, or `None` if there was no recent reply.
    pub(super) fn get(&mut self) -> Option<Duration> {
        self.rotate_window();
        self.shortest.into_iter().chain(self.shortest_before).min()
    }

    /// Starts a new window if the current one has ended.
    fn rotate_window(&mut self) {
        let passed = self.span_began.elapsed();
        if passed >= WINDOW {
            let last = self.shortest.take();
            self.shortest_before = last.filter(|_| passed < 2 * WINDOW);
            self.span_began = Instant::now();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[tokio::test(start_paused = true)]
    async fn estimate_is_the_minimum_of_recent_windows() {
        let mut trip = RoundTrip::new();
        assert_eq!(trip.get(), None);
        for (id, ms) in [(1, 5), (2, 3), (3, 9)] {
            trip.begin(id);
            trip.begin(id + 10);
            advance(MS * ms).await;
            trip.end(id + 10);
            trip.end(id);
        }
        assert_eq!(trip.get(), Some(MS * 3));
        advance(WINDOW).await;
        trip.begin(4);
        advance(MS * 7).await;
        trip.end(4);
        assert_eq!(trip.get(), Some(MS * 3), "the previous window still counts");
        advance(WINDOW).await;
        assert_eq!(trip.get(), Some(MS * 7));
        advance(WINDOW * 2).await;
        assert_eq!(trip.get(), None, "both windows have expired");
    }

    #[tokio::test(start_paused = true)]
    async fn a_message_without_a_reply_does_not_count() {
        let mut trip = RoundTrip::new();
        trip.begin(1);
        trip.give_up();
        advance(MS).await;
        trip.begin(2);
        trip.end(1);
        assert_eq!(trip.get(), None);
        trip.end(2);
        assert_eq!(trip.get(), Some(Duration::ZERO));
    }
}
