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
//! * Common prefixes match the delimiter, and a page resumes in range and after all of its results.
//! * A page is within its limits, unless it has a single item, and has a tally only if allowed.
//! * Statistics, decisions, views and changes appear once per shard, and changes start at the
//!   requested sequence number.
//! * All results belong to shards that were requested and are not reported as unserved.
//!
//! Only the responding node can know whether it returned all of its data. Used by `gather.rs`.

use std::collections::BTreeSet;

use kvstore_core::types::{Key, ShardId};

use super::index_statistics::IndexReport;
use super::key_history::reads::check_versions;
use super::merge::{ReadItem, ReadPage, scan_order};
use super::ordered::SortKeys;
use super::query::{PageLimits, Query};
use super::remote::{KeyBatch, ReadRequest, ReadResponse, ReadResult, Step};
use super::shard_map::ShardMap;
use crate::shard::ReadDocument;
use crate::state_machine::Changes;

/// Validates the response to `request` for `shards`, and maps document positions back to the
/// caller's key list. On failure, returns a description of the invalid content.
pub fn validate_response(
    mut answer: ReadResponse,
    request: &ReadRequest,
    shards: &[ShardId],
    slices: ShardMap,
) -> Result<ReadResponse, &'static str> {
    let served = served_shards(&answer, shards)?;
    let serves = |key: &Key| served.contains(&slices.shard_of(key.as_bytes()));
    match (&mut answer.result, request) {
        (
            ReadResult::Documents(documents),
            ReadRequest::Documents(wanted)
            | ReadRequest::Snapshot { step: Step::Documents(wanted), .. },
        ) => {
            check_documents(documents, wanted, shards, serves)?;
        }
        (
            ReadResult::Page(page),
            ReadRequest::Page { query, limits }
            | ReadRequest::Snapshot { step: Step::Page { query, limits }, .. },
        ) => {
            check_page(page, query, *limits)?;
            if !page.items.iter().all(|item| serves(&item.key)) {
                return Err("a page item belongs to a shard that was not requested or not served");
            }
        }
        (ReadResult::Leases(report), ReadRequest::Leases(_)) => {
            let mut homes = report.leases.iter().map(|lease| slices.home_of(lease.id));
            if !homes.all(|home| served.contains(&home)) || !report.keys.iter().all(serves) {
                return Err("a lease or key belongs to a shard that was not requested or served");
            }
        }
        (ReadResult::Versions(page), ReadRequest::Versions(query)) => {
            check_versions(page, query, serves)?;
        }
        (ReadResult::Figures(figures), ReadRequest::Figures) => {
            if !is_one_per_shard(figures.iter().map(|figures| figures.shard), &served) {
                return Err(
                    "the node did not return exactly one set of statistics for each shard that it read",
                );
            }
        }
        (ReadResult::Counts(counts), ReadRequest::Counts) => {
            if !is_one_per_shard(counts.iter().map(|count| count.statistics.shard), &served) {
                return Err(
                    "the node did not return exactly one count for each shard that it read",
                );
            }
        }
        (ReadResult::Changes(told), ReadRequest::Changes { from, .. }) => {
            if !is_one_per_shard(told.iter().map(|told| told.shard), &served) {
                return Err(
                    "the node did not return exactly one change log result for each shard that it read",
                );
            }
            let fits = |changes: &Changes| Some(changes.from) == *from;
            if !told.iter().filter_map(|told| told.changes.as_ref()).all(fits) {
                return Err("the change log entries do not start at the requested sequence number");
            }
        }
        (
            ReadResult::Decisions(told),
            ReadRequest::Decisions(_) | ReadRequest::Snapshot { step: Step::Decisions(_), .. },
        ) => {
            if !is_one_per_shard(told.iter().map(|told| told.shard), &served) {
                return Err(
                    "the node did not return exactly one list of transaction decisions for each shard that it read",
                );
            }
        }
        (ReadResult::Taken(taken), ReadRequest::Snapshot { step: Step::Take { .. }, .. }) => {
            if !is_one_per_shard(taken.iter().map(|(shard, _)| *shard), &served) {
                return Err(
                    "the node did not return exactly one snapshot for each shard that it read",
                );
            }
        }
        (
            ReadResult::Taken(taken),
            ReadRequest::Snapshot { step: Step::Hold | Step::Decide(_) | Step::End { .. }, .. },
        ) if taken.is_empty() => {}
        (ReadResult::Exported(pages), ReadRequest::Snapshot { step: Step::Export(_), .. })
            if pages.len() == served.len() => {}
        (
            ReadResult::Etcd(outcomes),
            ReadRequest::Etcd(_) | ReadRequest::DetachedValues { .. } | ReadRequest::KeyHistory(_),
        ) if outcomes.len() == served.len() => {}
        (ReadResult::HistoryStatus(all), ReadRequest::HistoryStatus)
            if all.len() == served.len() => {}
        (ReadResult::Usage(report), ReadRequest::Usage(query))
            if report.folders.iter().zip(&query.candidates).all(|(a, b)| a.prefix == *b) => {}
        (ReadResult::Quotas(reading), ReadRequest::Quotas(_))
            if reading.statuses.len() == served.len() => {}
        (ReadResult::Indexes(all), ReadRequest::Indexes) if all.len() == served.len() => {}
        (ReadResult::IndexStatistics(report), ReadRequest::IndexStatistics(ids))
            if is_complete(report, ids.len(), &served) => {}
        _ => return Err("the result type or count does not match the request"),
    }

    Ok(answer)
}

/// Validates the `documents` of `shards`, and maps their positions back to the keys of `wanted`.
fn check_documents(
    documents: &mut [(usize, ReadDocument)],
    wanted: &KeyBatch,
    shards: &[ShardId],
    serves: impl Fn(&Key) -> bool,
) -> Result<(), &'static str> {
    let positions = wanted.positions_in(shards);
    let mut seen = BTreeSet::new();
    for (position, _) in documents {
        *position = *positions.get(*position).ok_or("a returned key was not requested")?;
        if !seen.insert(*position) {
            return Err("the same document was returned twice");
        }
        if !serves(&wanted.keys[*position]) {
            return Err("a returned document belongs to a shard that was not served");
        }
    }
    Ok(())
}

/// Returns those of the requested `shards` that the node has served.
fn served_shards(
    answer: &ReadResponse,
    shards: &[ShardId],
) -> Result<BTreeSet<ShardId>, &'static str> {
    let mut served: BTreeSet<_> = shards.iter().copied().collect();
    for missing in &answer.missing {
        if !served.remove(&missing.shard) {
            return Err(
                "the list of shards that the node could not read includes a shard that was not requested",
            );
        }
    }
    if !answer.locks.iter().all(|lock| served.contains(&lock.shard)) {
        return Err("a lock belongs to a shard that was not requested or not served");
    }
    if !answer.txn_indexes.iter().all(|(shard, _)| served.contains(shard)) {
        return Err("a log index belongs to a shard that was not requested or not served");
    }

    Ok(served)
}

fn is_one_per_shard(ids: impl ExactSizeIterator<Item = ShardId>, all: &BTreeSet<ShardId>) -> bool {
    ids.len() == all.len() && ids.collect::<BTreeSet<_>>() == *all
}

/// True if `report` describes that many `indexes` in each of the `shards`.
fn is_complete(report: &IndexReport, indexes: usize, shards: &BTreeSet<ShardId>) -> bool {
    report.uses.len() == indexes
        && report.sizes.iter().all(|(_, sizes)| sizes.len() == indexes)
        && is_one_per_shard(report.sizes.iter().map(|(shard, _)| *shard), shards)
}

fn check_ordered(page: &ReadPage, query: &Query) -> Result<(), &'static str> {
    let no_sort_keys = SortKeys::default();
    let sort_keys = page.sort_keys.as_ref().unwrap_or(&no_sort_keys);
    if sort_keys.items.len() != page.items.len()
        || sort_keys.resume_after.is_empty() != page.resume_after.is_none()
        || !page.prefixes.is_empty()
    {
        return Err("an ordered page lacks sort keys, or has common prefixes");
    }

    let last = page.resume_after.as_ref().map(|_| &sort_keys.resume_after);
    if !sort_keys.items.iter().chain(last).all(|sort_key| query.is_sort_key(sort_key)) {
        return Err("a sort key does not match the requested fields");
    }
    if !page.items.iter().all(|item| query.range().contains(item.key.as_bytes())) {
        return Err("a page item is outside the requested key range");
    }

    let order = |a: &(&[u8], &[u8]), b: &(&[u8], &[u8])| scan_order(query.direction(), a, b);
    let items = sort_keys.items.iter().zip(&page.items);
    let items = items.map(|(sort_key, item)| (&sort_key[..], item.key.as_bytes()));
    if !query
        .ordered_after()
        .into_iter()
        .chain(items.clone())
        .is_sorted_by(|a, b| order(a, b).is_lt())
    {
        return Err("the page items are not in the requested order");
    }

    let Some(end) = &page.resume_after else { return Ok(()) };
    let end = (&sort_keys.resume_after[..], end.as_bytes());
    let has_advanced = query.ordered_after().is_none_or(|start| order(&start, &end).is_lt());
    let skips_nothing = items.clone().next_back().is_none_or(|last| order(&last, &end).is_le());
    if !(has_advanced && skips_nothing) {
        return Err("the next page would repeat or skip keys");
    }
    Ok(())
}

fn check_key_order(page: &ReadPage, query: &Query) -> Result<(), &'static str> {
    let range = query.range();
    let keys = || page.items.iter().map(|item| &item.key);
    let precedes = |a: &&Key, b: &&Key| scan_order(query.direction(), a, b).is_lt();
    let is_item =
        |key: &Key| range.contains(key.as_bytes()) && query.common_prefix(key.as_bytes()).is_none();
    // A common prefix sorts before the range if the range starts among the keys with that prefix.
    let is_prefix = |key: &Key| {
        let key = key.as_bytes();
        query.common_prefix(key) == Some(key)
            && (range.contains(key) || range.start.starts_with(key))
    };

    if !keys().all(is_item) {
        return Err("a page item is outside the requested key range");
    }
    if !page.prefixes.iter().all(is_prefix) {
        return Err("a common prefix does not match the requested key range and delimiter");
    }
    if !keys().is_sorted_by(precedes) || !page.prefixes.iter().is_sorted_by(precedes) {
        return Err("the page items are not in the requested key order");
    }
    if page.sort_keys.is_some() {
        return Err("a page in key order has sort keys");
    }

    if let Some(end) = &page.resume_after {
        let mut last = keys().next_back().into_iter().chain(page.prefixes.last());
        let is_valid = (is_item(end) || page.prefixes.last() == Some(end))
            && (query.selection().is_some() || page.is_plain())
            && !last.any(|key| precedes(&end, &key));
        if !is_valid {
            return Err("the next page would repeat or skip keys");
        }
    }
    Ok(())
}

fn check_page(page: &ReadPage, query: &Query, limits: PageLimits) -> Result<(), &'static str> {
    let check_order = if query.is_ordered() { check_ordered } else { check_key_order };
    check_order(page, query)?;

    if page.counted > 0 && !query.may_tally() {
        return Err("the page has a tally instead of the requested items");
    }
    let is_aggregation = query.selection().is_some_and(|it| it.aggregation.is_some());
    if page.totals.is_empty() == (is_aggregation && page.counted > 0) {
        return Err(
            "the page lacks the totals of its tally, or has totals that were not requested",
        );
    }
    if page.items.iter().any(|item| item.value.is_some() == query.keys_only()) {
        return Err("a page item lacks its value, or has a value in a keys-only read");
    }

    let prefixes = page.prefixes.iter().map(|prefix| prefix.as_bytes().len());
    let bytes: usize = page.items.iter().map(ReadItem::bytes).chain(prefixes).sum();
    if page.len() > 1 && (page.len() > limits.items || bytes > limits.bytes) {
        return Err("the page exceeds the requested item or byte limit");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kvstore_json::Field;
    use kvstore_storage::engine::Direction;

    use super::*;
    use crate::router::index_statistics::IndexUse;
    use crate::router::{Order, Selection};

    fn is_valid(result: ReadResult, request: &ReadRequest) -> bool {
        let response = ReadResponse { result, ..ReadResponse::empty() };
        validate_response(response, request, &[ShardId(0)], ShardMap::ungrouped(0, 1)).is_ok()
    }

    fn is_valid_page(page: ReadPage, selection: Selection) -> bool {
        let query = Query::of_bounds(Vec::new(), None, Direction::Forward, true);
        let query = query.selecting(Some(Arc::new(selection)));
        let limits = PageLimits { items: 1, bytes: 1 };
        is_valid(ReadResult::Page(page), &ReadRequest::Page { query, limits })
    }

    #[test]
    fn tally_is_valid_only_if_requested() {
        for may_tally in [false, true] {
            let page = ReadPage { counted: 7, ..ReadPage::default() };
            let selection = Selection { is_count: true, may_tally, ..Selection::default() };
            assert_eq!(is_valid_page(page, selection), may_tally);
        }
    }

    #[test]
    fn position_needs_one_sort_key_per_field() {
        let order = |count| Order { fields: vec![Field::parse("").expect("a field"); count] };

        for count in 1..=3 {
            let resume_after = order(count).sort_key(Some(b"7"));
            let page = ReadPage {
                resume_after: Key::new("k".to_owned()).ok(),
                sort_keys: Some(SortKeys { items: Vec::new(), resume_after }),
                ..ReadPage::default()
            };
            let selection = Selection { order: Some(order(2)), ..Selection::default() };
            assert_eq!(is_valid_page(page, selection), count == 2);
        }
    }

    #[test]
    fn index_report_must_cover_the_requested_indexes_and_shards() {
        let request = ReadRequest::IndexStatistics(vec![3, 5]);

        for (uses, shard, sizes, expected) in
            [(2, 0, 2, true), (1, 0, 2, false), (2, 1, 2, false), (2, 0, 1, false)]
        {
            let uses = vec![IndexUse::default(); uses];
            let report = IndexReport { uses, sizes: vec![(ShardId(shard), vec![0; sizes])] };
            assert_eq!(is_valid(ReadResult::IndexStatistics(report), &request), expected);
        }
    }
}
