//! Checks that the answer of another node fits the request. An answer that does not fit counts as
//! none, and the next node that holds the shard is asked.
//!
//! Nodes of a cluster trust each other, but a node may run another version or have a defect. Its
//! answer must not make this node return documents that nobody asked for, or a document twice. Nor
//! may it hide that something is missing. An answer fits if:
//!
//! * It is of the kind that was asked for, and refuses only shards that it was asked for.
//! * Each document is of a key that was asked for, and no key comes twice.
//! * Each item of a page is in the range and in order. It has a value exactly if values are wanted.
//! * A page keeps its limits, unless it has a single item.
//! * Figures are of each shard once, and so are decisions, views, and changes, which begin as was
//!   asked.
//! * All of it is of shards that were asked for and that the answer does not refuse.
//!
//! Only the answering node can know if it told everything that it has. Caller: `gather.rs`.

use std::collections::BTreeSet;

use super::merge::Page;
use super::query::{PageLimits, Query};
use super::remote::{ReadRequest, ReadResponse, ReadResult, Step};
use super::shard_map::ShardMap;
use crate::state_machine::Changes;
use crate::storage::{Direction, KeyRange};
use crate::types::{Key, ShardId};

/// Checks the answer to `request` about `shards`, and gives documents the positions that the caller
/// knows. Fails with the reason if the answer does not fit.
pub(super) fn check_answer(
    mut answer: ReadResponse,
    request: &ReadRequest,
    shards: &[ShardId],
    slices: ShardMap,
) -> Result<ReadResponse, &'static str> {
    let mut served: BTreeSet<ShardId> = shards.iter().copied().collect();
    for missing in &answer.missing {
        if !served.remove(&missing.shard) {
            return Err("that it does not serve a shard that it was not asked for");
        }
    }
    if !answer.locks.iter().all(|lock| served.contains(&lock.shard)) {
        return Err("locks of a shard that it was not asked for, or does not serve");
    }
    let serves = |key: &Key| served.contains(&slices.shard_of(key.as_bytes()));
    match (&mut answer.result, request) {
        (ReadResult::Documents(documents), ReadRequest::Documents(wanted)) => {
            let positions = wanted.positions_in(shards);
            let mut seen = BTreeSet::new();
            for (position, _) in documents {
                *position = *positions
                    .get(*position)
                    .ok_or("a document of no key that it was asked for")?;
                if !seen.insert(*position) {
                    return Err("a document twice");
                }
                if !serves(&wanted.keys[*position]) {
                    return Err("a document of a shard that it does not serve");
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
                return Err("an item of a shard that it was not asked for, or does not serve");
            }
        }
        (ReadResult::Figures(figures), ReadRequest::Figures) => {
            let seen: BTreeSet<_> = figures.iter().map(|figures| figures.shard).collect();
            if seen != served || seen.len() != figures.len() {
                return Err("figures of other shards");
            }
        }
        (ReadResult::Changes(told), ReadRequest::Changes { from, .. }) => {
            let seen: BTreeSet<_> = told.iter().map(|told| told.shard).collect();
            if seen != served || seen.len() != told.len() {
                return Err("changes of other shards");
            }
            let fits = |changes: &Changes| Some(changes.from) == *from;
            if !told.iter().filter_map(|told| told.changes.as_ref()).all(fits) {
                return Err("other changes");
            }
        }
        (
            ReadResult::Decisions(told),
            ReadRequest::Decisions(_) | ReadRequest::Snapshot { step: Step::Decisions(_), .. },
        ) => {
            let seen: BTreeSet<_> = told.iter().map(|told| told.shard).collect();
            if seen != served || seen.len() != told.len() {
                return Err("decisions of other shards");
            }
        }
        (ReadResult::Taken(taken), ReadRequest::Snapshot { step: Step::Take { .. }, .. }) => {
            let seen: BTreeSet<_> = taken.iter().map(|(shard, _)| *shard).collect();
            if seen != served || seen.len() != taken.len() {
                return Err("views of other shards");
            }
        }
        (
            ReadResult::Taken(taken),
            ReadRequest::Snapshot { step: Step::Hold | Step::Decide(_) | Step::End { .. }, .. },
        ) if taken.is_empty() => {}
        _ => return Err("something of another kind"),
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
            return Err("an item without its value, or with one that nobody wants");
        }
        bytes += key.len() + item.value.as_ref().map_or(0, |value| value.bytes().len());
        last = Some(&item.key);
    }
    let full = page.items.len() > limits.items || bytes > limits.bytes;
    if full && page.items.len() > 1 {
        return Err("more than a page may have");
    }
    Ok(())
}
