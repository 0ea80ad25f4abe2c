//! A node's bounded queue of events that are not replicated yet.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use kvstore_core::cluster::NodeName;
use kvstore_storage::util::time::{Clock, Timestamp};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{Event, EventKind, retention};

/// Maximum number of queued events of each kind. Beyond that, `retention` chooses one to drop.
const QUEUED_MAX: usize = 256;

/// Accepts a node's events. No method waits for I/O.
pub struct EventQueue {
    node: NodeName,
    clock: Arc<dyn Clock>,
    state: Mutex<QueueState>,
    arrived: Notify,
}

#[derive(Default)]
struct QueueState {
    next_sequence: u64,
    queued: BTreeMap<EventKind, VecDeque<Event>>,
}

impl EventQueue {
    pub(in crate::node) fn new(node: NodeName, clock: Arc<dyn Clock>) -> Self {
        Self { node, clock, state: Mutex::default(), arrived: Notify::new() }
    }

    /// Returns the time by the clock that timestamps events.
    pub fn now(&self) -> Timestamp {
        self.clock.now()
    }

    /// Records that `event` happens now.
    pub fn record(&self, mut event: Event) {
        self.stamp(&mut event);
        self.push(event);
    }

    /// Gives `event` its identity, which includes the current time.
    pub(super) fn stamp(&self, event: &mut Event) {
        event.time_ms = self.now().as_millis();
        event.node.clone_from(&self.node.0);

        let mut state = self.state.lock();
        event.sequence = state.next_sequence;
        state.next_sequence += 1;
    }

    /// Queues a stamped event, or replaces its earlier revision.
    pub(super) fn push(&self, event: Event) {
        let mut state = self.state.lock();
        let queued = state.queued.entry(event.kind).or_default();
        match queued.iter_mut().rev().find(|earlier| earlier.id() == event.id()) {
            Some(earlier) => earlier.update(&event),
            None => queued.push_back(event),
        }

        if queued.len() > QUEUED_MAX {
            let position = retention::position_to_drop(queued);
            let evicted = queued.remove(position).expect("the position is in the queue");
            // The newest event is never dropped, so the evicted event has a successor.
            queued[position].dropped += evicted.dropped + 1;
        }
        drop(state);
        self.arrived.notify_one();
    }

    /// Returns the queued events of `kind`, oldest first.
    pub fn queued(&self, kind: EventKind) -> Vec<Event> {
        self.state.lock().queued.get(&kind).into_iter().flatten().cloned().collect()
    }

    /// Removes replicated events, unless they have been updated since.
    pub(super) fn remove(&self, kind: EventKind, stored: &[Event]) {
        let is_stored = |event: &Event| {
            stored.iter().any(|it| it.id() == event.id() && it.revision == event.revision)
        };
        self.state.lock().queued.entry(kind).or_default().retain(|event| !is_stored(event));
    }

    /// Waits until an event is queued.
    pub(super) async fn wait(&self) {
        while self.state.lock().queued.values().all(VecDeque::is_empty) {
            self.arrived.notified().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use kvstore_storage::util::time::ManualClock;

    use super::*;

    fn queue() -> EventQueue {
        EventQueue::new("n1".into(), Arc::new(ManualClock::default()))
    }

    #[test]
    fn flood_drops_and_counts_only_the_oldest_events_of_its_kind() {
        let queue = queue();
        queue.record(Event::new(EventKind::Split, "rare"));
        for number in 0..QUEUED_MAX + 10 {
            queue.record(Event::new(EventKind::Election, &number.to_string()));
        }

        let elections = queue.queued(EventKind::Election);
        assert_eq!(elections.len(), QUEUED_MAX);
        assert_eq!((elections[0].text.as_str(), elections[0].dropped), ("10", 10));
        assert_eq!(queue.queued(EventKind::Split).len(), 1);
    }

    #[test]
    fn event_that_is_updated_during_its_write_stays_queued() {
        let queue = queue();
        queue.record(Event::new(EventKind::Restore, "began"));
        let written = queue.queued(EventKind::Restore);
        queue.push(Event { revision: 1, ..written[0].clone() });

        queue.remove(EventKind::Restore, &written);
        let updated = queue.queued(EventKind::Restore);
        assert_eq!(updated.len(), 1);

        queue.remove(EventKind::Restore, &updated);
        assert_eq!(queue.queued(EventKind::Restore), []);
    }
}
