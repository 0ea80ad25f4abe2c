//! K-way merge of local shard scans into one page, and the merge of pages from several nodes.
//!
//! Each scan is a point-in-time view of its shard, so a page is consistent per shard. The next page
//! resumes after the previous page's last key. No state is kept between pages, except for snapshot
//! reads (`snapshot.rs`).

use std::cell::Cell;
use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

use kvstore_core::command::FoundValue;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{Key, LeaseId, Value, Version};
use kvstore_storage::engine::Direction;

use super::ordered::{self, SortKeys, encode_position};
use super::query::{PageLimits, Query};
use super::reads::SHORT_MAX;
use super::select::{self, ScanReport};
use crate::shard::{
    DocumentScan, ReadDocument, ScannedDocument, ScannedRow, ShardReader, key_text,
};

/// The most items for which a page allocates space in advance.
pub(super) const RESERVED_ITEMS_MAX: usize = 1024;

/// The most dead rows that a plain page steps over on a runtime thread.
pub(super) const SHORT_SKIPS_MAX: u64 = 2048;

/// One key that a read returns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadItem {
    pub key: Key,
    /// The value, or `None` in a keys-only read.
    pub value: Option<Value>,
    pub version: Version,
    /// Seconds until the key expires, rounded up, or `None` if it has no TTL.
    pub ttl_seconds: Option<u32>,
    pub lease: Option<LeaseId>,
}

impl ReadItem {
    pub(super) fn new(key: Key, document: ReadDocument) -> Self {
        let ReadDocument { value, version, ttl_seconds, lease } = document;
        Self { key, value: Some(value), version, ttl_seconds, lease }
    }

    /// Builds an item from a document that a transaction read.
    pub fn found(key: Key, found: FoundValue, lease: Option<LeaseId>) -> Self {
        let FoundValue { value, version, lives_ms } = found;
        let seconds = |ms: u64| u32::try_from(ms.div_ceil(1_000)).unwrap_or(u32::MAX).max(1);
        Self { key, value: Some(value), version, ttl_seconds: lives_ms.map(seconds), lease }
    }

    /// Copies a row out of its scan.
    #[expect(
        clippy::inline_always,
        reason = "a call for each row makes long ranges measurably slower"
    )]
    #[inline(always)]
    pub(super) fn scanned(row: &ScannedDocument<'_>, with_value: bool) -> Result<Self> {
        Ok(Self {
            key: stored_key(row.key)?,
            value: with_value.then(|| row.value()),
            version: row.version(),
            ttl_seconds: row.ttl_seconds,
            lease: row.lease(),
        })
    }

    /// Returns the size of the key and the value.
    pub fn bytes(&self) -> usize {
        self.key.as_bytes().len() + self.value.as_ref().map_or(0, |value| value.bytes().len())
    }
}

/// A part of a range, in scan order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReadPage {
    pub items: Vec<ReadItem>,
    /// The encoded `items` field of a `RangeResponse`. If the query allows it, a page may have its
    /// items here instead of in `items`.
    pub encoded_items: Vec<u8>,
    /// The common prefixes, if the query has a delimiter.
    pub prefixes: Vec<Key>,
    /// The last key or common prefix that was examined, or `None` at the end of the range. For a
    /// plain query, this is the key of the last item.
    pub resume_after: Option<Key>,
    /// The sort keys, if the query is ordered by fields.
    pub sort_keys: Option<SortKeys>,
    /// How the page was read, if the query asks for that.
    pub report: Option<ScanReport>,
    /// The tally of a count: the number of the page's matches that are not in `items`.
    pub counted: u64,
    /// The encoded totals of the matches in `counted`, if the query is an aggregation.
    pub totals: Vec<u8>,
    /// True if `counted` may include matches after the page's end, or matches that `totals` lacks.
    /// `tally.rs` rereads such a page.
    pub is_overcounted: bool,
}

impl ReadPage {
    /// Builds the page of a plain query. `more` is true if more items follow.
    pub fn plain(items: Vec<ReadItem>, more: bool) -> Self {
        let resume_after = items.last().filter(|_| more).map(|item| item.key.clone());
        Self { items, resume_after, ..Self::default() }
    }

    /// Removes the position after which the next page resumes, and returns it in the form that
    /// [`Query::after`] and [`Query::token`] take. Returns `None` for the last page.
    pub fn take_position(&mut self) -> Option<Vec<u8>> {
        let key = self.resume_after.take()?;
        Some(match &self.sort_keys {
            Some(sort_keys) => encode_position(&sort_keys.resume_after, &key),
            None => key.into_string().into_bytes(),
        })
    }

    /// Returns the sort key, if any, and the key after which the next page resumes.
    fn end(&self) -> Option<(Option<Vec<u8>>, Key)> {
        let key = self.resume_after.clone()?;
        Some((self.sort_keys.as_ref().map(|it| it.resume_after.clone()), key))
    }

    /// True if [`Self::plain`] can build this page.
    pub(super) fn is_plain(&self) -> bool {
        let last = self.items.last().map(|item| &item.key);
        self.prefixes.is_empty() && self.resume_after.as_ref().is_none_or(|key| Some(key) == last)
    }

    /// Returns the number of items and prefixes.
    pub fn len(&self) -> usize {
        self.items.len() + self.prefixes.len()
    }
}

/// Compares two keys by their position in a scan.
pub fn scan_order<K: Ord>(direction: Direction, a: &K, b: &K) -> Ordering {
    match direction {
        Direction::Forward => a.cmp(b),
        Direction::Reverse => b.cmp(a),
    }
}

pub(super) fn stored_key(key: &[u8]) -> Result<Key> {
    key_text(key).ok_or_else(invalid_stored_key)
}

pub(super) fn invalid_stored_key() -> Error {
    Error::new(Reason::Corruption, "a stored key is invalid")
}

/// True if a page is cheap enough to be read on a runtime thread.
pub(super) fn is_short(query: &Query, limits: PageLimits) -> bool {
    limits.items <= SHORT_MAX && query.selection().is_none()
}

/// The first page of `query`. The page of a selection always has a report.
pub fn page(readers: &[ShardReader], query: &Query, limits: PageLimits) -> Result<ReadPage> {
    if let Some(selection) = query.selection().filter(|_| !query.range().is_empty()) {
        return select::page(readers, query, selection, limits);
    }

    // A plain page must end at an item, so it cannot stop among dead rows.
    let page = plain_page(readers, query, limits, u64::MAX)?;
    Ok(page.expect("only a short page is abandoned"))
}

/// As [`page`], but returns `None` if the page takes too much work for a runtime thread.
pub fn short_page(
    readers: &[ShardReader],
    query: &Query,
    limits: PageLimits,
) -> Result<Option<ReadPage>> {
    match query.selection().filter(|_| !query.range().is_empty()) {
        Some(selection) => select::short_page(readers, query, selection, limits),
        None => plain_page(readers, query, limits, SHORT_SKIPS_MAX / readers.len().max(1) as u64),
    }
}

/// Returns `None` if a shard has to step over more than `skips_max` dead rows.
fn plain_page(
    readers: &[ShardReader],
    query: &Query,
    limits: PageLimits,
    skips_max: u64,
) -> Result<Option<ReadPage>> {
    if query.range().is_empty() {
        return Ok(Some(ReadPage::default()));
    }

    let limit = SkipLimit { rows_max: skips_max, is_reached: Cell::new(false) };
    let mut items = Vec::with_capacity(limits.items.min(SHORT_MAX));
    let mut sources = BinaryHeap::with_capacity(readers.len());
    for reader in readers {
        let scan = reader.scan(query.range(), query.direction())?;
        sources.extend(Source::open(Rows::Scanned(scan, &limit), query)?);
        let written = reader.written(query.range(), query.direction())?;
        if !written.is_empty() {
            sources.extend(Source::open(Rows::Written(written.into_iter()), query)?);
        }
    }

    let mut bytes = 0;
    while let Some(mut source) = sources.peek_mut() {
        bytes += source.item.bytes();
        let full = items.len() >= limits.items || bytes > limits.bytes;
        if full && !items.is_empty() {
            break;
        }
        if items.len() == SHORT_MAX {
            // Growing the vector step by step would copy each item once more.
            items.reserve_exact(limits.items.min(RESERVED_ITEMS_MAX) - SHORT_MAX);
        }
        items.push(match source.rows.next(!query.keys_only())? {
            Some(next) => std::mem::replace(&mut source.item, next),
            None => PeekMut::pop(source).item,
        });
    }

    Ok((!limit.is_reached.get()).then(|| ReadPage::plain(items, !sources.is_empty())))
}

/// Returns the limits for [`join`], given those of each node. A count keeps all keys that the nodes
/// have returned, because the keys are not sent to the client.
pub fn join_limits(query: &Query, limits: PageLimits) -> PageLimits {
    if query.selection().is_some_and(|selection| selection.is_count) {
        PageLimits { items: usize::MAX, bytes: usize::MAX }
    } else {
        limits
    }
}

/// Merges pages that cover disjoint sets of shards. Returns the first page across all of them.
///
/// The keys after an input page's `resume_after` are unknown, so the merged page cannot extend past
/// the earliest such key.
pub(super) fn join(mut pages: Vec<ReadPage>, direction: Direction, limits: PageLimits) -> ReadPage {
    if pages.len() == 1
        && let Some(page) = pages.pop()
    {
        return page;
    }

    let report = pages.iter_mut().filter_map(|page| page.report.take()).reduce(|mut all, other| {
        all.add(other);
        all
    });
    let counted = pages.iter().map(|page| page.counted).fold(0, u64::saturating_add);
    let tally_ends: Vec<_> = pages.iter().filter(|it| it.counted > 0).map(ReadPage::end).collect();

    // Several nodes have totals only if a replica moved during the read, so a reread is good enough.
    let mut with_totals = pages.iter_mut().filter(|page| !page.totals.is_empty());
    let totals = with_totals.next().map_or_default(|page| std::mem::take(&mut page.totals));
    let lacks_totals = with_totals.next().is_some();

    let is_ordered = pages.iter().any(|page| page.sort_keys.is_some());
    let join_items = if is_ordered { ordered::join } else { join_in_key_order };
    let joined = join_items(pages, direction, limits);

    let is_overcounted = lacks_totals || tally_ends.iter().any(|end| *end != joined.end());
    ReadPage { report, counted, totals, is_overcounted, ..joined }
}

fn join_in_key_order(
    mut pages: Vec<ReadPage>,
    direction: Direction,
    limits: PageLimits,
) -> ReadPage {
    let order = |a: &Key, b: &Key| scan_order(direction, a, b);
    let resume_after = pages.iter_mut().filter_map(|page| page.resume_after.take()).min_by(order);
    let mut prefixes: Vec<_> = pages.iter_mut().flat_map(|page| page.prefixes.drain(..)).collect();
    prefixes.sort_by(order);
    prefixes.dedup();
    let mut prefixes = prefixes.into_iter();

    let available: usize = pages.iter().map(|page| page.items.len()).sum();
    let items = Vec::with_capacity(available.min(limits.items));
    let mut joined = ReadPage { items, resume_after, ..ReadPage::default() };
    let mut inputs: Vec<_> = pages.into_iter().map(|page| page.items.into_iter()).collect();
    let mut bytes = 0;

    // There is one input per node, so a linear search is cheaper than a heap.
    loop {
        let heads = inputs.iter().enumerate().filter_map(|(input, rest)| {
            rest.as_slice().first().map(|item| (&item.key, item.bytes(), Some(input)))
        });
        let prefix = prefixes.as_slice().first().map(|key| (key, key.as_bytes().len(), None));
        let Some((key, size, input)) = heads.chain(prefix).min_by(|a, b| order(a.0, b.0)) else {
            return joined;
        };
        if joined.resume_after.as_ref().is_some_and(|end| order(key, end).is_gt()) {
            return joined;
        }

        bytes += size;
        if joined.len() > 0 && (joined.len() >= limits.items || bytes > limits.bytes) {
            let last = [joined.items.last().map(|item| &item.key), joined.prefixes.last()];
            joined.resume_after = last.into_iter().flatten().cloned().max_by(order);
            return joined;
        }

        match input {
            Some(input) => joined.items.extend(inputs[input].next()),
            None => joined.prefixes.extend(prefixes.next()),
        }
    }
}

/// The number of dead rows at which a scan ends early, which makes the page invalid.
struct SkipLimit {
    rows_max: u64,
    is_reached: Cell<bool>,
}

/// A source of documents for the merge, in scan order.
enum Rows<'a> {
    /// The rows of a shard.
    Scanned(DocumentScan<'a>, &'a SkipLimit),
    /// Documents that committed transactions have written, but that the shard has not applied yet.
    Written(std::vec::IntoIter<(Key, ReadDocument)>),
}

impl Rows<'_> {
    /// Returns the next item. This is the only place where a row is copied before it is encoded.
    #[inline]
    fn next(&mut self, with_value: bool) -> Result<Option<ReadItem>> {
        match self {
            Self::Scanned(scan, limit) => loop {
                match scan.step(limit.rows_max)? {
                    Some(ScannedRow::Live(row)) if row.is_gone => {}
                    Some(ScannedRow::Live(row)) => {
                        return ReadItem::scanned(&row, with_value).map(Some);
                    }
                    Some(ScannedRow::Dead(_)) => {
                        limit.is_reached.set(true);
                        return Ok(None);
                    }
                    None => return Ok(None),
                }
            },
            Self::Written(documents) => Ok(documents.next().map(|(key, document)| {
                let mut item = ReadItem::new(key, document);
                item.value.take_if(|_| !with_value);
                item
            })),
        }
    }
}

/// One input of the merge, with its current item.
struct Source<'a> {
    rows: Rows<'a>,
    direction: Direction,
    item: ReadItem,
}

impl<'a> Source<'a> {
    /// Positions a source at its first item. Returns `None` if there are no items.
    fn open(mut rows: Rows<'a>, query: &Query) -> Result<Option<Self>> {
        let item = rows.next(!query.keys_only())?;
        Ok(item.map(|item| Self { rows, direction: query.direction(), item }))
    }
}

/// Orders the max-heap so that the next item in scan order is on top. There are no ties, because
/// each key belongs to one shard.
impl Ord for Source<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        scan_order(self.direction, &other.item.key, &self.item.key)
    }
}

impl PartialOrd for Source<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Source<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.item.key == other.item.key
    }
}

impl Eq for Source<'_> {}
