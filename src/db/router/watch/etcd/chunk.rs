//! A run of consecutive revisions, which a stream reads once for all of its watches.

use std::sync::Arc;

use kvstore_core::command::etcd::Revision;
use smallvec::SmallVec;

use super::super::MESSAGE_BYTES;
use super::super::feed::ChangeList;
use super::super::filter::Filter;
use crate::state_machine::etcd::EtcdEvent;

/// With more watches than this, sorting the events by key is cheaper than a scan for each watch.
const SCANS_MAX: usize = 8;

/// The index of a change in its chunk, and the index of an event in that change.
type EventIndex = (usize, usize);

/// Consecutive changes, none of which is a resync marker or corrupt.
pub(super) struct Chunk {
    from: Revision,
    changes: ChangeList,
    /// All events in key order, if many watches search the chunk.
    by_key: Option<Vec<EventIndex>>,
}

/// The events of complete revisions that match one watch, in order.
pub struct EventBatch {
    chunk: Arc<Chunk>,
    events: SmallVec<EventIndex, 2>,
    /// Copies of all `events` with their detached values, if those were loaded.
    pub(super) loaded: Vec<EtcdEvent>,
}

impl Chunk {
    /// Takes `changes`, which start at revision `from`, up to the first one that has lost its events.
    /// Detached values also end the chunk, because they count toward the size of a response.
    pub(super) fn new(from: Revision, mut changes: ChangeList) -> Self {
        let intact = changes.iter().map_while(|it| it.etcd.get().filter(|_| !it.is_reset));
        let mut bytes = 0;
        let fitting = intact.take_while(|events| {
            let fits = bytes < MESSAGE_BYTES;
            bytes += events.iter().filter_map(|event| event.detached_bytes).sum::<usize>();
            fits
        });

        let count = fitting.count();
        changes.truncate(count);
        Self { from, changes, by_key: None }
    }

    /// Prepares for the searches of this many watches.
    pub(super) fn prepare(&mut self, watches: usize) {
        if watches > SCANS_MAX {
            let mut events: Vec<_> = self.events_from(0).collect();
            events.sort_unstable_by_key(|index| &self.event(*index).key);
            self.by_key = Some(events);
        }
    }

    /// The revision after the last change.
    pub(super) fn end(&self) -> Revision {
        self.from + self.changes.len() as u64
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.changes.iter().map(|change| change.bytes).sum()
    }

    /// Returns the events from revision `start` onward that match `filter` and `is_wanted`.
    pub(super) fn select(
        self: &Arc<Self>,
        start: Revision,
        filter: &Filter,
        is_wanted: impl Fn(&EtcdEvent) -> bool,
    ) -> Option<EventBatch> {
        debug_assert!((self.from..self.end()).contains(&start), "the chunk contains the start");
        let first = usize::try_from(start - self.from).ok()?;
        let key = |index: &EventIndex| &self.event(*index).key;

        let mut events = SmallVec::<EventIndex, 2>::new();
        if let Some(by_key) = &self.by_key {
            for range in filter.ranges() {
                let rest = &by_key[by_key.partition_point(|it| key(it).as_bytes() < range.start)..];
                let within = rest.iter().take_while(|it| range.contains(key(it).as_bytes()));
                events.extend(within.copied().filter(|(change, _)| *change >= first));
            }
            events.sort_unstable();
        } else {
            events.extend(self.events_from(first).filter(|it| filter.contains(key(it))));
        }

        events.retain(|index| is_wanted(self.event(*index)));
        (!events.is_empty()).then(|| EventBatch {
            chunk: Arc::clone(self),
            events,
            loaded: Vec::new(),
        })
    }

    fn events_from(&self, first: usize) -> impl Iterator<Item = EventIndex> {
        let events = |change| (0..self.events_of(change).len()).map(move |event| (change, event));
        (first..self.changes.len()).flat_map(events)
    }

    fn events_of(&self, change: usize) -> &[EtcdEvent] {
        self.changes[change].etcd.get().unwrap_or_default()
    }

    fn event(&self, (change, event): EventIndex) -> &EtcdEvent {
        &self.events_of(change)[event]
    }
}

impl EventBatch {
    /// Returns each event with its revision.
    pub fn iter(
        &self,
    ) -> impl DoubleEndedIterator<Item = (Revision, &EtcdEvent)> + ExactSizeIterator {
        self.events.iter().enumerate().map(|(position, index)| {
            let event = self.loaded.get(position).unwrap_or_else(|| self.chunk.event(*index));
            (self.chunk.from + index.0 as u64, event)
        })
    }

    /// Returns the size of the previous values that the events lack.
    pub(super) fn detached_bytes(&self) -> usize {
        self.iter().filter_map(|(_, event)| event.detached_bytes).sum()
    }

    /// Estimates the memory for converting the events into a response, before it is encoded.
    pub(super) fn response_bytes(&self, has_previous: bool) -> usize {
        const EVENT_BYTES: usize = 384;

        let keys: usize =
            self.iter().map(|(_, it)| EVENT_BYTES + 4 * it.key.as_bytes().len()).sum();
        if has_previous { 2 * keys + self.detached_bytes() } else { keys }
    }

    /// Returns the size of the changes that the batch keeps in memory.
    pub(super) fn chunk_bytes(&self) -> usize {
        self.chunk.size_bytes()
    }
}
