//! The stored events of one kind: a ring buffer of pages in the meta group.
//!
//! Page number `n` is a JSON document under the key `events/KIND/SLOT`, where `SLOT` is `n` modulo
//! [`PAGES`]. A node appends to the newest page with compare-and-set. Once that page is full, the
//! next page replaces the oldest one, so no row ever has to be deleted. The new page inherits
//! the replaced page's events that `retention` ranks highest, so that rare events outlive a flood.
//!
//! An event may be in several pages, after an update or a retried write. Readers merge the copies.

use std::collections::BTreeSet;

use bytes::Bytes;
use kvstore_core::command::Change;
use kvstore_core::error::Result;
use kvstore_core::types::{Key, Value, Version};
use kvstore_storage::engine::Reader;
use serde::{Deserialize, Serialize};

use super::{Event, EventKind, merge_copies, retention};
use crate::state_machine::record::{StoredDocument, document_key};

/// The number of pages of each kind.
const PAGES: u64 = 16;

/// A page accepts events until it has this size.
const PAGE_BYTES: usize = 8 << 10;

/// Maximum total size of the events that are protected from eviction. It is a quarter of the ring,
/// so that most pages have space for new events.
const PROTECTED_BYTES: usize = 4 * PAGE_BYTES;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Page {
    number: u64,
    events: Vec<Event>,
}

/// One slot of the ring.
struct Slot {
    version: Version,
    /// `None` if the slot is unused or cannot be decoded.
    page: Option<Page>,
}

/// A copy of the ring of one kind.
pub(super) struct PageRing {
    kind: EventKind,
    slots: Vec<Slot>,
}

fn key(kind: EventKind, number: u64) -> String {
    format!("events/{}/{}", kind.name(), number % PAGES)
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("events are serializable as JSON")
}

impl PageRing {
    /// Reads the ring from a replica of the meta group. Performs blocking I/O.
    pub(super) fn read(engine: &dyn Reader, kind: EventKind) -> Result<Self> {
        let mut slots = Vec::new();
        for number in 0..PAGES {
            let row = engine.get(&document_key(key(kind, number).as_bytes()))?;
            let stored = row.as_ref().and_then(|row| StoredDocument::decode(&row.value));
            let version = stored.as_ref().map_or(Version::ABSENT, |stored| stored.version);
            let page = stored.and_then(|stored| serde_json::from_slice(stored.json_text()?).ok());
            slots.push(Slot { version, page });
        }
        Ok(Self { kind, slots })
    }

    /// Returns all stored events in no particular order, including duplicates.
    pub(super) fn into_events(self) -> impl Iterator<Item = Event> {
        let kind = self.kind;
        let events = self.slots.into_iter().filter_map(|slot| slot.page).flat_map(|it| it.events);
        events.map(move |event| Event { kind, ..event })
    }

    fn pages(&self) -> impl Iterator<Item = &Page> {
        self.slots.iter().filter_map(|slot| slot.page.as_ref())
    }

    /// Returns the new page `number`, with the protected events that only the replaced page has.
    fn start_page(&self, number: u64) -> Page {
        let mut page = Page { number, events: Vec::new() };
        let Some(replaced) = &self.slots[slot_of(number)].page else { return page };

        let others = self.pages().filter(|other| other.number != replaced.number);
        let remaining: BTreeSet<_> = others.flat_map(|it| &it.events).map(Event::id).collect();
        let mut stored: Vec<_> = self.pages().flat_map(|it| &it.events).cloned().collect();
        merge_copies(&mut stored);

        let mut bytes = 0;
        for event in retention::ranked(&stored) {
            bytes += encode(event).len();
            if bytes > PROTECTED_BYTES {
                break;
            }
            if !remaining.contains(&event.id()) {
                // The dropped events would be evicted by now, so the warning about them ends.
                page.events.push(Event { dropped: 0, ..event.clone() });
            }
        }
        page
    }

    /// Returns the write that appends the first events of `queued`, and how many it appends. That
    /// number is 0 if inherited events fill the new page.
    pub(super) fn append(&self, queued: &[Event]) -> (Change, usize) {
        let mut page = self.pages().max_by_key(|page| page.number).cloned().unwrap_or_default();
        let mut bytes = encode(&page).len();
        if bytes >= PAGE_BYTES {
            page = self.start_page(page.number + 1);
            bytes = encode(&page).len();
        }

        let mut appended = 0;
        for event in queued {
            if bytes >= PAGE_BYTES {
                break;
            }
            match page.events.iter_mut().find(|stored| stored.id() == event.id()) {
                Some(stored) => stored.update(event),
                None => page.events.push(event.clone()),
            }
            bytes += encode(event).len();
            appended += 1;
        }

        let change = Change::Put {
            key: Key::new(key(self.kind, page.number)).expect("the key of a page is valid"),
            value: Value::Json(Bytes::from(encode(&page))),
            ttl: None,
            if_version: Some(self.slots[slot_of(page.number)].version),
        };
        (change, appended)
    }
}

fn slot_of(number: u64) -> usize {
    usize::try_from(number % PAGES).expect("there are few slots")
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use kvstore_storage::util::time::ManualClock;

    use super::*;
    use crate::node::events::DeleteOutcome::{Complete, Failed, Interrupted};
    use crate::node::events::{EventQueue, range_deletes};

    /// Appends all of `queued`, as the meta group would.
    fn append_all(ring: &mut PageRing, mut queued: &[Event]) {
        while !queued.is_empty() {
            let (change, appended) = ring.append(queued);
            let Change::Put { value, if_version, .. } = change else { panic!("{change:?}") };
            assert!(value.bytes().len() < 2 * PAGE_BYTES);

            let page: Page = serde_json::from_slice(value.bytes()).expect("a page");
            let slot = &mut ring.slots[slot_of(page.number)];
            assert_eq!(if_version, Some(slot.version));
            *slot = Slot { version: Version(slot.version.0 + 1), page: Some(page) };
            queued = &queued[appended..];
        }
    }

    fn empty_ring() -> PageRing {
        let slots = (0..PAGES).map(|_| Slot { version: Version::ABSENT, page: None }).collect();
        PageRing { kind: EventKind::Alarm, slots }
    }

    fn event(sequence: u64) -> Event {
        Event { sequence, ..Event::new(EventKind::Alarm, &"x".repeat(200)) }
    }

    #[test]
    fn full_ring_keeps_the_newest_events_without_a_gap() {
        let mut ring = empty_ring();
        append_all(&mut ring, &(0..1_000).map(event).collect::<Vec<_>>());

        let mut kept: Vec<u64> = ring.into_events().map(|event| event.sequence).collect();
        kept.sort_unstable();
        assert!((400..600).contains(&kept.len()), "{}", kept.len());
        assert!(kept.iter().copied().eq(kept[0]..1_000));
    }

    #[test]
    fn flapping_alarm_does_not_evict_whole_pages_of_another_alarm() {
        let alarm = |sequence| {
            event(sequence).with("alarm", if sequence < 40 { "no_leader" } else { "slow_disk" })
        };
        let mut ring = empty_ring();
        append_all(&mut ring, &(0..1_000).map(alarm).collect::<Vec<_>>());

        let mut kept: Vec<u64> = ring.into_events().map(|event| event.sequence).collect();
        kept.sort_unstable();
        assert!(kept.iter().copied().eq((0..40).chain(kept[40]..1_000)), "{kept:?}");
        assert!(kept.len() > 400, "{}", kept.len());
    }

    #[test]
    fn large_delete_and_its_first_request_outlive_floods_of_the_queue_and_the_ring() {
        for (deleted, outcome) in [(0, Complete), (0, Failed), (3, Complete), (5_000, Complete)] {
            let queue = EventQueue::new("n1".into(), Arc::new(ManualClock::default()));
            let delete = |series, deleted, outcome| {
                let mut event = Event::new(EventKind::RangeDelete, "");
                queue.begin_range_delete(&mut event, series, Duration::ZERO);
                queue.end_range_delete(event, deleted, outcome);
            };
            delete(1, 0, Interrupted);
            delete(1, 650, Complete);

            let mut ring = empty_ring();
            for _ in 0..5 {
                for _ in 0..300 {
                    delete(2, deleted, outcome);
                }
                let queued = queue.queued(EventKind::RangeDelete);
                append_all(&mut ring, &queued);
                queue.remove(EventKind::RangeDelete, &queued);
            }
            assert!(ring.pages().all(|page| page.number > 0), "the ring has wrapped around");

            let mut stored: Vec<_> = ring.into_events().collect();
            merge_copies(&mut stored);
            let oldest = range_deletes::summarize(&stored).remove(0);
            assert_eq!(oldest.text, "deleted at least 650 keys in 2 requests");
        }
    }

    #[test]
    fn retried_write_neither_duplicates_nor_reverts_an_event() {
        let mut ring = empty_ring();
        let updated = Event { revision: 1, ..event(0) };
        for copy in [event(0), updated.clone(), event(0)] {
            append_all(&mut ring, &[copy]);
        }
        assert_eq!(ring.into_events().collect::<Vec<_>>(), [updated]);
    }
}
