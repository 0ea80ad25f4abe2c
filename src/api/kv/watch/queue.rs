//! Lines up the watches of a lock's waiters, so that a release does not start a thundering herd.
//!
//! The first watch of a key gets changes at once. The others get them after [`DELAY`], or when they
//! become first, and only the latest change. By then, the lock normally has its next holder.
//!
//! The queue only saves work. It is local to a node and lost in a restart, and the conditional put
//! alone decides who holds the lock.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use kvstore_net::proto::v1::{EventKind, WatchResponse};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;

/// The longest delay of a change, which bounds how long a frozen waiter can leave a lock unused.
const DELAY: Duration = Duration::from_secs(1);

/// A key, and a number that orders its watches.
type Ticket = (Arc<str>, i64);

/// The queued watches of a node, each with the signal that it has become first.
#[derive(Clone, Default)]
pub(crate) struct WatchQueues(Arc<Mutex<BTreeMap<Ticket, Arc<Notify>>>>);

/// A watch's position in the queue of its key. Dropping it lets the next watch proceed.
pub(super) struct QueuePosition {
    queues: WatchQueues,
    ticket: Ticket,
    became_first: Arc<Notify>,
}

impl WatchQueues {
    /// Appends a watch to the queue of `key`.
    pub(super) fn join(&self, key: &str) -> QueuePosition {
        let key = Arc::from(key);
        let became_first = Arc::new(Notify::new());

        let mut watches = self.0.lock();
        let last = watches.range(tickets_of(&key)).next_back();
        let ticket = (key, last.map_or(0, |((_, number), _)| number + 1));
        watches.insert(ticket.clone(), Arc::clone(&became_first));
        QueuePosition { queues: self.clone(), ticket, became_first }
    }
}

impl QueuePosition {
    fn is_first(&self) -> bool {
        let watches = self.queues.0.lock();
        watches.range(tickets_of(&self.ticket.0)).next().is_some_and(|it| *it.0 == self.ticket)
    }

    /// Waits until this watch is first, for at most [`DELAY`].
    pub(super) async fn wait_for_turn(&self) {
        let turn = async {
            while !self.is_first() {
                self.became_first.notified().await;
            }
        };
        timeout(DELAY, turn).await.unwrap_or_default();
    }

    /// Moves to the front if `response` shows a free lock. The earlier watches have then left the
    /// lock unused, and a frozen client among them would delay each later release too.
    pub(super) fn overtake_if_free(&mut self, response: &WatchResponse) {
        if response.events.last().is_none_or(|event| event.kind() == EventKind::Put) {
            return;
        }

        let mut watches = self.queues.0.lock();
        let (first, _) = watches.range(tickets_of(&self.ticket.0)).next().expect("it is queued");
        if *first != self.ticket {
            let number = first.1 - 1;
            watches.remove(&self.ticket);
            self.ticket.1 = number;
            watches.insert(self.ticket.clone(), Arc::clone(&self.became_first));
        }
    }
}

impl Drop for QueuePosition {
    fn drop(&mut self) {
        let mut watches = self.queues.0.lock();
        watches.remove(&self.ticket);
        if let Some((_, first)) = watches.range(tickets_of(&self.ticket.0)).next() {
            first.notify_one();
        }
    }
}

fn tickets_of(key: &Arc<str>) -> RangeInclusive<Ticket> {
    (Arc::clone(key), i64::MIN)..=(Arc::clone(key), i64::MAX)
}

/// Folds the next responses of a single key's watch into `latest`, which keeps only the last change.
/// Returns true if they had a change.
pub(super) fn keep_latest(latest: &mut WatchResponse, next: VecDeque<WatchResponse>) -> bool {
    let mut has_changed = false;
    for WatchResponse { reset, mut events, token } in next {
        if reset {
            (latest.reset, latest.events) = (true, Vec::new());
        }
        if let Some(event) = events.pop() {
            (latest.events, has_changed) = (vec![event], true);
        }
        latest.token = token;
    }
    has_changed
}

#[cfg(test)]
mod tests {
    use kvstore_net::proto::v1::Event;
    use tokio::time::Instant;

    use super::*;

    fn response(kinds: &[EventKind], token: &str) -> WatchResponse {
        let events = kinds.iter().map(|&kind| Event { kind: kind.into(), item: None }).collect();
        WatchResponse { reset: false, events, token: token.to_owned() }
    }

    async fn delay(position: &QueuePosition) -> Duration {
        let start = Instant::now();
        position.wait_for_turn().await;
        start.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_first_watch_of_a_key_proceeds_at_once() {
        let queues = WatchQueues::default();
        let [first, second, mut third, other] = ["a", "a", "a", "b"].map(|key| queues.join(key));
        assert_eq!(delay(&first).await, Duration::ZERO);
        assert_eq!(delay(&other).await, Duration::ZERO);
        assert_eq!(delay(&second).await, DELAY);

        let (waited, ()) = tokio::join!(delay(&second), async { drop(first) });
        assert_eq!(waited, Duration::ZERO);

        third.overtake_if_free(&response(&[EventKind::Put], "t"));
        assert_eq!(delay(&third).await, DELAY);
        third.overtake_if_free(&response(&[EventKind::Expired], "t"));
        assert_eq!((delay(&third).await, delay(&second).await), (Duration::ZERO, DELAY));

        drop((second, third, other));
        assert!(queues.0.lock().is_empty());
    }

    #[test]
    fn a_response_keeps_the_last_change_since_the_last_reset() {
        let mut latest = response(&[EventKind::Deleted], "1");
        let next = [response(&[EventKind::Expired, EventKind::Put], "2"), response(&[], "3")];
        assert!(keep_latest(&mut latest, next.into()));
        assert_eq!(latest, response(&[EventKind::Put], "3"));

        let reset = WatchResponse { reset: true, ..response(&[], "") };
        assert!(!keep_latest(&mut latest, [reset.clone()].into()));
        assert_eq!(latest, reset);
    }
}
