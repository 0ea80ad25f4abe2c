//! Chooses the events to keep when the queue or the ring of one kind is full.
//!
//! Similar events form a class, and the classes share the space by max-min fairness, so a flood
//! evicts its own class first. A fixed priority would not work, because old important events would
//! eventually leave no space for new ones.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use super::{Event, range_deletes};

/// Events of one kind that compete for the same space.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RetentionClass<'a> {
    /// Range deletes that certainly removed nothing.
    EmptyDelete,
    /// Range deletes that may have removed any number of keys.
    UnfinishedDelete,
    /// Range deletes whose key counts have this order of magnitude.
    Delete(u32),
    /// Other events with this alarm name or type of change, which may be empty.
    Topic(&'a str),
}

impl<'a> RetentionClass<'a> {
    fn of(event: &'a Event) -> Self {
        if let Some(request) = event.range_delete {
            return request.class();
        }

        let topic = ["alarm", "change", "step"].iter().find_map(|name| event.details.get(*name));
        Self::Topic(topic.map_or("", String::as_str))
    }
}

/// Returns the position of the event that a full queue drops: the oldest of the largest class.
pub(super) fn position_to_drop(queued: &VecDeque<Event>) -> usize {
    let mut classes = BTreeMap::new();
    for (position, event) in queued.iter().enumerate() {
        let (count, _) = classes.entry(RetentionClass::of(event)).or_insert((0, Reverse(position)));
        *count += 1_usize;
    }

    let (_, Reverse(oldest)) = classes.into_values().max().expect("a full queue has events");
    oldest
}

/// Returns the events in the order in which they deserve space: the newest of each class, then the
/// second newest, and so on. Omits empty deletes. `events` must be sorted by time, without copies.
///
/// The requests of one range delete share a class, and the first request ranks highest, because
/// users restore to its time.
pub(super) fn ranked(events: &[Event]) -> Vec<&Event> {
    let mut counts = BTreeMap::new();
    let mut ranked = Vec::new();
    for series in range_deletes::group(events).into_iter().rev() {
        let counted = series.total.and_then(range_deletes::RangeDelete::counted_class);
        let class = counted.unwrap_or_else(|| RetentionClass::of(series.events[0]));
        if class == RetentionClass::EmptyDelete {
            continue;
        }

        let count = counts.entry(class).or_insert(0_usize);
        for event in series.events {
            ranked.push((*count, event));
            *count += 1;
        }
    }

    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, event)| event).collect()
}
