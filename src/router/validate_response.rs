//! Validates another node's read response against the request. An invalid response is treated as no
//! response, and the read moves on to the shard's next replica.
//!
//! Nodes trust each other, but a peer may run another release or have a bug. Its response must not
//! make this node return unrequested or duplicate documents, or hide that data is missing. A
//! response is valid if:
//!
//! * It has the requested kind, and reports only requested shards as unserved.
//! * Each document belongs to a requested key, and no key appears twice.
//! * Page items are in range and in order, and have values if and only if values were requested.
//! * A page is within its limits, unless it has a single item.
//! * Statistics, decisions, views and changes appear once per shard, and changes start at the
//!   requested sequence number.
//! * All results belong to shards that were requested and are not reported as unserved.
//!
//! Only the responding node can know whether it returned all of its data. Used by `gather.rs`.

use std::collections::BTreeSet;

use super::merge::Page;
use super::query::{PageLimits, Query};
use super::remote::{ReadRequest, ReadResponse, ReadResult, Step};
use super::shard_map::ShardMap;
use crate::state_machine::Changes;
use crate::storage::{Direction, KeyRange};
use crate::types::{Key, ShardId};

/// Validates the response to `request` for `shards`, and maps document positions back to the
/// caller's key list. On failure, returns a description of the invalid content.
pub(super) fn validate_response(
    mut answer: ReadResponse,
    request: &ReadRequest,
    shards: &[ShardId],
    slices: ShardMap,
) -> Result<ReadResponse, &'static str> {
    let mut served: BTreeSet<ShardId> = shards.iter().copied().collect();
    for missing in &answer.missing {
        if !served.remove(&missing.shard) {
            return Err("a rejection of an unrequested shard");
        }
    }
    if !answer.locks.iter().all(|lock| served.contains(&lock.shard)) {
        return Err("locks of an unrequested or unserved shard");
    }
    let serves = |key: &Key| served.contains(&slices.shard_of(key.as_bytes()));
    match (&mut answer.result, request) {
        (ReadResult::Documents(documents), ReadRequest::Documents(wanted)) => {
            let positions = wanted.positions_in(shards);
            let mut seen = BTreeSet::new();
            for (position, _) in documents {
                *position = *positions.get(*position).ok_or("a document for an unrequested key")?;
                if !seen.insert(*position) {
                    return Err("a document twice");
                }
                if !serves(&wanted.keys[*position]) {
                    return Err("a document of an unserved shard");
                }
            }
        }
        (
            ReadResult::Page(page),
            ReadRequest::Page { query, limits }
            | ReadRequest::Snapshot { step: Step::Page { query, limits }, .. },
        ) => {
            check_page(page, query, *limits)?;
            if !page.items.iter().all(|item| serves(&item.key)) {
                return Err("an item of an unrequested or unserved shard");
            }
        }
        (ReadResult::Figures(figures), ReadRequest::Figures) => {
            let seen: BTreeSet<_> = figures.iter().map(|figures| figures.shard).collect();
            if seen != served || seen.len() != figures.len() {
                return Err("statistics for the wrong set of shards");
            }
        }
        (ReadResult::Changes(told), ReadRequest::Changes { from, .. }) => {
            let seen: BTreeSet<_> = told.iter().map(|told| told.shard).collect();
            if seen != served || seen.len() != told.len() {
                return Err("changes for the wrong set of shards");
            }
            let fits = |changes: &Changes| Some(changes.from) == *from;
            if !told.iter().filter_map(|told| told.changes.as_ref()).all(fits) {
                return Err("changes from the wrong position");
            }
        }
        (
            ReadResult::Decisions(told),
            ReadRequest::Decisions(_) | ReadRequest::Snapshot { step: Step::Decisions(_), .. },
        ) => {
            let seen: BTreeSet<_> = told.iter().map(|told| told.shard).collect();
            if seen != served || seen.len() != told.len() {
                return Err("transaction decisions for the wrong set of shards");
            }
        }
        (ReadResult::Taken(taken), ReadRequest::Snapshot { step: Step::Take { .. }, .. }) => {
            let seen: BTreeSet<_> = taken.iter().map(|(shard, _)| *shard).collect();
            if seen != served || seen.len() != taken.len() {
                return Err("snapshots for the wrong set of shards");
            }
        }
        (
            ReadResult::Taken(taken),
            ReadRequest::Snapshot { step: Step::Hold | Step::Decide(_) | Step::End { .. }, .. },
        ) if taken.is_empty() => {}
        _ => return Err("the wrong kind of result"),
    }
    Ok(answer)
}

fn check_page(page: &Page, query: &Query, limits: PageLimits) -> Result<(), &'static str> {
    let KeyRange { start, end } = query.range();
    let mut bytes = 0;
    let mut last: Option<&Key> = None;
    for item in &page.items {
        let key = item.key.as_bytes();
        if key < start || end.is_some_and(|end| key >= end) {
            return Err("an item outside the range");
        }
        let follows = last.is_none_or(|last| match query.direction() {
            Direction::Forward => *last < item.key,
            Direction::Reverse => *last > item.key,
        });
        if !follows {
            return Err("items out of order");
        }
        if item.value.is_some() == query.keys_only() {
            return Err("an item with a missing or unrequested value");
        }
        bytes += key.len() + item.value.as_ref().map_or(0, |value| value.bytes().len());
        last = Some(&item.key);
    }
    let full = page.items.len() > limits.items || bytes > limits.bytes;
    if full && page.items.len() > 1 {
        return Err("a page that exceeds its limits");
    }
    Ok(())
}
