//! K-way merge of local shard scans for a query with a [`Selection`].
//!
//! Unlike the plain merge (`merge.rs`), this merge may examine many rows that it does not return.
//! It therefore stops when its work budget is spent, and the next page resumes after the last key
//! that was examined. For that purpose, rows that fail the filter also take part in the merge.
//!
//! A common prefix takes the place of all its keys in the merge order. That is consistent in both
//! directions, because no other key sorts between a prefix and the keys that start with it.
//!
//! A shard's rows come from its key range, or from an index that `plan.rs` chooses. Every candidate
//! is tested against the complete filter, so an index only has to include all matches. An ordered
//! query merges by position (`ordered.rs`), which for other queries is just the key.

use std::cmp::Ordering;
use std::collections::binary_heap::PeekMut;
use std::collections::{BTreeSet, BinaryHeap};
use std::sync::Arc;

use kvstore_json::{push_sort_key, select};

use super::merge::{ReadItem, ReadPage, scan_order, stored_key};
use super::ordered::SortKeys;
use super::plan;
use super::query::{PageLimits, Query};
use super::selection::{Order, Selection};
use crate::error::Result;
use crate::injected_bugs::{self, Bug};
use crate::prelude::*;
use crate::shard::{
    DocumentScan, IndexRange, IndexScan, ReadDocument, ScannedDocument, ShardReader,
};
use crate::state_machine::indexes::ShardCatalog;
use crate::types::{Key, Value};

/// The number of examined bytes after which a node ends its page. A document counts once for each
/// test and field.
const PAGE_BYTES_MAX: usize = 32 << 20;

/// How far a source reads past rows that fail the filter before it rejoins the merge. Longer runs
/// save heap operations, but the last run of each source is wasted when the page ends.
const RUN: Work = Work { rows: 32, bytes: 256 << 10 };

/// The number of rows that cost about as much as a seek. A source steps over that many keys of a
/// common prefix before it seeks past the rest.
const SEEK_ROWS: usize = 4;

/// The work that [`short_page`] may do on a runtime thread.
const SHORT: Work = Work { rows: 128, bytes: 256 << 10 };

/// How the shards of a page were read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ScanReport {
    /// The names of the indexes that were used.
    pub indexes: BTreeSet<String>,
    pub shards: u32,
    /// The number of shards that used no index.
    pub scanned_shards: u32,
    /// Why one of those shards used no index.
    pub scan_reason: String,
    pub rows_examined: u64,
}

impl ScanReport {
    /// Adds the report of other shards.
    pub(crate) fn add(&mut self, other: Self) {
        self.indexes.extend(other.indexes);
        self.shards = self.shards.saturating_add(other.shards);
        self.scanned_shards = self.scanned_shards.saturating_add(other.scanned_shards);
        self.rows_examined = self.rows_examined.saturating_add(other.rows_examined);
        if self.scan_reason.is_empty() {
            self.scan_reason = other.scan_reason;
        }
    }
}

/// Returns the first page of `query`, with a report.
pub(super) fn page(
    readers: &[ShardReader],
    query: &Query,
    selection: &Selection,
    limits: PageLimits,
) -> Result<ReadPage> {
    let page = read(readers, query, selection, limits, None)?;
    Ok(page.expect("only a short page is abandoned"))
}

/// As [`page`], but returns `None` unless every shard has an index and the page takes little work.
pub(super) fn short_page(
    readers: &[ShardReader],
    query: &Query,
    selection: &Selection,
    limits: PageLimits,
) -> Result<Option<ReadPage>> {
    read(readers, query, selection, limits, Some(SHORT))
}

fn read(
    readers: &[ShardReader],
    query: &Query,
    selection: &Selection,
    limits: PageLimits,
    abandon_at: Option<Work>,
) -> Result<Option<ReadPage>> {
    // Seeks and index lookups are separate reads, and all reads of a shard must see the same state.
    let readers: Vec<_> = readers.iter().map(ShardReader::frozen).collect::<Result<_>>()?;
    let catalog_of = |reader: &ShardReader| {
        if selection.may_use_index() { reader.indexes() } else { Ok(Arc::default()) }
    };
    let catalogs: Vec<_> = readers.iter().map(catalog_of).collect::<Result<_>>()?;
    let plans = catalogs.iter().map(|catalog| plan::choose(catalog, query, selection));
    let plans: Vec<_> = plans.collect::<Result<_>>()?;
    if abandon_at.is_some() && plans.iter().any(Option::is_none) {
        return Ok(None);
    }

    let mut report = describe(&catalogs, &plans, query, selection);
    let mut sources = BinaryHeap::with_capacity(readers.len());
    for (reader, plan) in readers.iter().zip(&plans) {
        let scan = match plan {
            Some(range) => Candidates::Index(reader.scan_index(range, query.direction())?),
            None => Candidates::Range(reader.scan(query.range(), query.direction())?),
        };
        let written = written(reader, query, selection.order.as_ref())?;

        for rows in [Rows::Scanned(reader, scan), Rows::Written(written.into_iter())] {
            let mut source = Source::new(rows, query, selection);
            if source.advance(&mut report)? {
                sources.push(Box::new(source));
            }
        }
    }

    let page = merge(sources, selection, limits, abandon_at, &mut report)?;
    Ok(page.map(|page| ReadPage { report: Some(report), ..page }))
}

/// Starts the report of a page whose shards have these `catalogs` and `plans`.
fn describe(
    catalogs: &[Arc<ShardCatalog>],
    plans: &[Option<IndexRange<'_>>],
    query: &Query,
    selection: &Selection,
) -> ScanReport {
    let mut report = ScanReport::default();
    for (catalog, plan) in catalogs.iter().zip(plans) {
        report.shards += 1;
        report.scanned_shards += u32::from(plan.is_none());

        match plan {
            _ if !selection.explain => {}
            Some(range) => drop(report.indexes.insert(range.index.definition.name().to_owned())),
            None => report.scan_reason = plan::scan_reason(catalog, query, selection),
        }
    }
    report
}

/// Builds a page from the `sources`. Returns `None` if that takes the work `abandon_at`.
fn merge(
    mut sources: BinaryHeap<Box<Source<'_>>>,
    selection: &Selection,
    limits: PageLimits,
    abandon_at: Option<Work>,
    report: &mut ScanReport,
) -> Result<Option<ReadPage>> {
    let budget = Work { rows: selection.rows_max, bytes: PAGE_BYTES_MAX };
    let sort_keys = selection.order.is_some().then(SortKeys::default);
    let mut page = ReadPage { sort_keys, ..ReadPage::default() };
    let mut spent = Work::default();
    let mut bytes = 0;
    let mut last = Position::default();

    while let Some(mut source) = sources.peek_mut() {
        // Several sources may have the same common prefix.
        let is_new = source.position != last;
        let is_full = spent.reaches(budget) || page.len() >= limits.items;
        if is_new && is_full && !last.key.is_empty() {
            break;
        }

        spent.rows += source.work.rows;
        spent.bytes += source.work.bytes;
        if abandon_at.is_some_and(|limit| spent.reaches(limit)) {
            return Ok(None);
        }

        if is_new {
            let item = source.take_item();
            let is_prefix = matches!(source.head, Head::Prefix);
            if is_prefix || item.is_some() {
                bytes += item.as_ref().map_or(source.position.key.len(), ReadItem::bytes);
                if bytes > limits.bytes && page.len() > 0 {
                    break;
                }
            }

            if let Some(sort_keys) = page.sort_keys.as_mut().filter(|_| item.is_some()) {
                sort_keys.items.push(source.position.sort_key.clone());
            }
            page.items.extend(item);
            if is_prefix {
                page.prefixes.push(stored_key(&source.position.key)?);
            }
            last.set(&source.position.sort_key, &source.position.key);
        }

        if !source.advance(report)? {
            PeekMut::pop(source);
        }
    }

    if !sources.is_empty() {
        page.resume_after = Some(stored_key(&last.key)?);
        if let Some(sort_keys) = &mut page.sort_keys {
            sort_keys.resume_after = last.sort_key;
        }
    }
    Ok(Some(page))
}

/// Returns the documents that exist only as write intents and that the query has yet to reach, in
/// scan order. They are in no index.
fn written(reader: &ShardReader, query: &Query, order: Option<&Order>) -> Result<Vec<Written>> {
    let documents = reader.written(query.range(), query.direction())?.into_iter();
    let Some(order) = order else {
        return Ok(documents.map(|(key, document)| (Vec::new(), key, document)).collect());
    };

    let mut sorted = Vec::new();
    for (key, document) in documents.filter(|_| !injected_bugs::is(Bug::UnorderedIntents)) {
        let part = match &document.value {
            Value::Json(text) => select(text, &order.field),
            Value::Raw(_) => None,
        };
        let mut sort_key = Vec::new();
        push_sort_key(part, &mut sort_key);

        let position = (&sort_key[..], key.as_bytes());
        let follows = |last| scan_order(query.direction(), &last, &position).is_lt();
        if query.ordered_after().is_none_or(follows) {
            sorted.push((sort_key, key, document));
        }
    }

    sorted.sort_by(|a, b| scan_order(query.direction(), &(&a.0, &a.1), &(&b.0, &b.1)));
    Ok(sorted)
}

/// A document that a committed transaction has written, with its sort key and its key.
type Written = (Vec<u8>, Key, ReadDocument);

/// A place in the merge order.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    /// Empty unless the query is ordered by a field.
    sort_key: Vec<u8>,
    /// A key or a common prefix.
    key: Vec<u8>,
}

impl Position {
    fn set(&mut self, sort_key: &[u8], key: &[u8]) {
        sort_key.clone_into(&mut self.sort_key);
        key.clone_into(&mut self.key);
    }
}

/// An amount of examined data.
#[derive(Clone, Copy, Default)]
struct Work {
    rows: usize,
    bytes: usize,
}

impl Work {
    const fn reaches(self, limit: Self) -> bool {
        self.rows >= limit.rows || self.bytes >= limit.bytes
    }
}

/// Documents in scan order.
enum Rows<'a> {
    /// The rows of a shard.
    Scanned(&'a ShardReader, Candidates<'a>),
    /// Documents that committed transactions have written, but that the shard has not applied yet.
    Written(std::vec::IntoIter<Written>),
}

/// The stored documents of one shard that may match.
enum Candidates<'a> {
    Range(DocumentScan<'a>),
    Index(IndexScan<'a>),
}

impl Candidates<'_> {
    /// Returns the next document with its sort key.
    fn next(&mut self) -> Result<Option<(&[u8], ScannedDocument<'_>)>> {
        match self {
            Self::Range(scan) => Ok(scan.next()?.map(|document| (&[][..], document))),
            Self::Index(scan) => scan.next(),
        }
    }
}

/// What a source has at its current position.
enum Head {
    /// Nothing to return.
    Unmatched,
    /// A common prefix.
    Prefix,
    /// A document that has passed the filter.
    Matched(ReadItem),
    /// A document that is tested only if the merge reaches it.
    Untested(ReadItem),
}

/// One input of the merge. It has nothing more to return before `position`.
struct Source<'a> {
    rows: Rows<'a>,
    query: &'a Query,
    selection: &'a Selection,
    position: Position,
    head: Head,
    /// The cost of the rows since the previous head.
    work: Work,
}

impl<'a> Source<'a> {
    fn new(rows: Rows<'a>, query: &'a Query, selection: &'a Selection) -> Self {
        let position = Position::default();
        Self { rows, query, selection, position, head: Head::Unmatched, work: Work::default() }
    }

    /// Moves to the next head. Returns false at the end.
    fn advance(&mut self, report: &mut ScanReport) -> Result<bool> {
        let Self { rows, query, selection, position, head, work } = self;
        let passes = selection.passes();
        let text_bytes = selection.text_bytes();

        let (reader, scan) = match rows {
            Rows::Scanned(reader, scan) => (*reader, scan),
            Rows::Written(documents) => {
                let Some((sort_key, name, document)) = documents.next() else { return Ok(false) };
                report.rows_examined += 1;
                *work = Work { rows: 1, bytes: document.value.bytes().len() * passes + text_bytes };
                let prefix = selection.common_prefix(name.as_bytes());
                position.set(&sort_key, prefix.unwrap_or(name.as_bytes()));
                *head = match prefix {
                    Some(_) => Head::Prefix,
                    None => Head::Untested(ReadItem::new(name, document)),
                };
                return Ok(true);
            }
        };

        let run = Work { rows: RUN.rows.min(selection.rows_max), ..RUN };
        *work = Work::default();
        loop {
            let Some((sort_key, row)) = scan.next()? else { return Ok(false) };
            if row.is_gone {
                continue;
            }

            work.rows += 1;
            report.rows_examined += 1;
            if let Some(prefix) = selection.common_prefix(row.key) {
                work.bytes += row.value_bytes();
                if prefix != position.key {
                    position.set(&[], prefix);
                    *head = Head::Prefix;
                    return Ok(true);
                }
                if work.rows >= SEEK_ROWS {
                    let rest = Query::clone(query).after(&position.key);
                    if rest.range().is_empty() {
                        return Ok(false);
                    }
                    *scan = Candidates::Range(reader.scan(rest.range(), rest.direction())?);
                    work.rows += SEEK_ROWS;
                }
                continue;
            }

            let cost = row.key.len() + row.value_bytes() * passes + text_bytes;
            work.bytes += cost;
            // An ordered scan also finds the keys that are in the index's scope but not in the range.
            let is_in_range = sort_key.is_empty() || query.range().contains(row.key);
            // Copying a large document is much cheaper than testing it for a page that may end
            // before its key. All other documents are tested in the engine's buffer.
            *head = if is_in_range && cost > RUN.bytes && selection.has_tests() {
                Head::Untested(ReadItem::scanned(&row, true)?)
            } else if is_in_range && selection.matches_text(row.json()) {
                Head::Matched(ReadItem::scanned(&row, !query.keys_only())?)
            } else if work.reaches(run) {
                Head::Unmatched
            } else {
                continue;
            };
            position.set(sort_key, row.key);
            return Ok(true);
        }
    }

    /// Returns the head as the client receives it, if it is a document that passes the filter.
    fn take_item(&mut self) -> Option<ReadItem> {
        if matches!(self.head, Head::Prefix) {
            return None;
        }
        let mut item = match std::mem::replace(&mut self.head, Head::Unmatched) {
            Head::Matched(item) => item,
            Head::Untested(item) if self.selection.matches(item.value.as_ref()?) => item,
            _ => return None,
        };
        let value = item.value.take().filter(|_| !self.query.keys_only());
        item.value = value.map(|value| self.selection.project(value));
        Some(item)
    }
}

/// Orders the max-heap so that the next position in scan order is on top.
impl Ord for Source<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        scan_order(self.query.direction(), &other.position, &self.position)
    }
}

impl PartialOrd for Source<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Source<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.position == other.position
    }
}

impl Eq for Source<'_> {}
