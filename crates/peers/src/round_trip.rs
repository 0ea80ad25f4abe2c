//! Measures how long a message to another node and its reply are on their way.
//!
//! Some replies wait for other nodes or for the disk. So the shortest time of the last seconds
//! counts. One message at a time is measured.

use std::time::Duration;

use tokio::time::Instant;

/// The shortest time of this span, and of the one before, counts.
const SPAN: Duration = Duration::from_secs(10);

/// See the [module](self).
#[derive(Debug)]
pub(super) struct RoundTrip {
    /// The number of the message that is measured, and the moment at which it was sent.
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

    /// Notes that the message `id` was sent.
    pub(super) fn begin(&mut self, id: u64) {
        if self.sent.is_none() {
            self.sent = Some((id, Instant::now()));
        }
    }

    /// Notes that the reply to the message `id` came.
    pub(super) fn end(&mut self, id: u64) {
        let Some((_, sent)) = self.sent.take_if(|(measured, _)| *measured == id) else { return };
        self.turn();
        let took = sent.elapsed();
        self.shortest = Some(self.shortest.map_or(took, |shortest| shortest.min(took)));
    }

    /// Notes that no reply will come.
    pub(super) fn give_up(&mut self) {
        self.sent = None;
    }

    /// The time, if there was any reply lately.
    pub(super) fn get(&mut self) -> Option<Duration> {
        self.turn();
        self.shortest.into_iter().chain(self.shortest_before).min()
    }

    /// Begins the next span if this one is over.
    fn turn(&mut self) {
        let passed = self.span_began.elapsed();
        if passed >= SPAN {
            let last = self.shortest.take();
            self.shortest_before = last.filter(|_| passed < 2 * SPAN);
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
    async fn the_shortest_time_of_the_last_seconds_counts() {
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
        advance(SPAN).await;
        trip.begin(4);
        advance(MS * 7).await;
        trip.end(4);
        assert_eq!(trip.get(), Some(MS * 3), "it was a moment ago");
        advance(SPAN).await;
        assert_eq!(trip.get(), Some(MS * 7));
        advance(SPAN * 2).await;
        assert_eq!(trip.get(), None, "nothing was heard for long");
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
