//! Reads a path that is not in result order, in installments, and keeps its first candidates.

use kvstore_core::error::Result;
use kvstore_storage::engine::Direction;

use super::candidate::{Candidate, Position, Verdict};
use super::context::Context;
use super::entries::PathScan;
use super::shortlist::Shortlist;
use super::stream::Stream;
use crate::router::merge::ReadItem;
use crate::router::plan::{AccessPath, Entry};
use crate::shard::{
    DOCUMENT_COST, DocumentFetcher, MeteredScan, SEEK_COST, ScannedDocument, ScannedRow,
    document_rows,
};

/// The memory for the candidates of all collectors of one page.
const PAGE_MEMORY_BYTES: usize = 8 << 20;

/// The least memory of one collector, which holds several candidates with the longest keys.
const MEMORY_BYTES_MIN: usize = 32 << 10;

/// The most lookups that a collector defers.
const DEFERRED_MAX: usize = 128;

/// An unfinished read of a path, or of the query's key range.
pub(super) struct Collector<'a> {
    context: &'a Context<'a>,
    input: Input<'a>,
    shortlist: Shortlist,
    /// The cost so far, including that of the deferred lookups.
    pub(super) spent: u64,
    /// The number of rows that were read, and the part of `spent` that is not for seeks.
    rows: u64,
    row_cost: u64,
    estimated_rows: u64,
}

enum Input<'a> {
    Index(Box<IndexInput<'a>>),
    /// The key range, before its scan has started.
    KeyRange,
    Documents(MeteredScan<'a>),
    /// The key range, after its scan has ended.
    Finished,
}

struct IndexInput<'a> {
    entries: PathScan<'a>,
    fetcher: DocumentFetcher<'a>,
    /// The keys of the documents that must be read for their sort keys. Deferring that is cheaper,
    /// because most collectors never finish.
    deferred: Vec<Position>,
    /// The number of entries of an unordered query whose documents may still fail the filter.
    undecided: u64,
}

impl<'a> Collector<'a> {
    /// Prepares to read `path`, or else the key range.
    pub(super) fn new(context: &'a Context<'a>, path: Option<&'a AccessPath<'a>>) -> Self {
        let input = path.map_or(Input::KeyRange, |path| {
            Input::Index(Box::new(IndexInput {
                entries: PathScan::new(context, path),
                fetcher: DocumentFetcher::new(context.reader, None, context.meter),
                deferred: Vec::new(),
                undecided: 0,
            }))
        });

        let collectors = context.shards * context.paths.len();
        let memory = (PAGE_MEMORY_BYTES / collectors).max(MEMORY_BYTES_MIN);
        // Repeated candidates would take the places of results, and shorten the page.
        let keeps_all = context.merge_tallies() || path.is_some_and(AccessPath::may_repeat);
        let wanted = if keeps_all { usize::MAX } else { context.limits.items };
        let shortlist = Shortlist::new(wanted, memory, !context.is_count());

        Self { context, input, shortlist, spent: 0, rows: 0, row_cost: 0, estimated_rows: 0 }
    }

    /// Reads until the collector has spent `total`, or is finished. Keeps only candidates that
    /// follow `after`.
    pub(super) fn run(&mut self, total: u64, after: &Position) -> Result<()> {
        let meter = self.context.meter;
        let is_index = self.path().is_some();
        let rows = || meter.skipped() + if is_index { meter.entries() } else { meter.documents() };

        while self.spent < total && !self.is_finished() && !self.context.must_abandon() {
            let rows_before = rows();
            let cost_before = meter.cost() + self.deferred_cost();
            self.step(after)?;

            let cost = (meter.cost() + self.deferred_cost()).saturating_sub(cost_before);
            self.spent += cost;
            if rows() > rows_before {
                self.rows += rows() - rows_before;
                self.row_cost += cost;
            }
        }
        Ok(())
    }

    pub(super) fn is_finished(&self) -> bool {
        match &self.input {
            Input::Index(input) => input.entries.is_finished() && input.deferred.is_empty(),
            Input::KeyRange | Input::Documents(_) => false,
            Input::Finished => true,
        }
    }

    /// Gets the engine's estimate for [`Self::expected_cost`].
    pub(super) fn estimate(&mut self) -> Result<()> {
        let Context { reader, query, .. } = self.context;
        self.estimated_rows = match self.path() {
            Some(path) => path.estimate_entries(reader)?,
            None => reader.estimate_rows(&document_rows(query.range()))?,
        };
        Ok(())
    }

    /// Returns the probable total cost. Until rows have been read, each counts as a document.
    pub(super) fn expected_cost(&self) -> u64 {
        let seeks = self.path().map_or(SEEK_COST, AccessPath::seek_cost);
        let scaled = self.estimated_rows.saturating_mul(self.row_cost + DOCUMENT_COST);
        seeks.saturating_add(scaled / (self.rows + 1))
    }

    /// Returns the probable cost of finishing. It grows again once the estimate has proven too low.
    ///
    /// Undecided entries cost extra, so that of two similar paths the one that rejects more entries
    /// wins. They are not charged a whole lookup, because a page may need only a few of them.
    pub(super) fn remaining_cost(&self) -> u64 {
        let undecided = if let Input::Index(input) = &self.input { input.undecided } else { 0 };
        let remaining = self.expected_cost().abs_diff(self.spent);

        remaining.saturating_add(remaining.saturating_mul(undecided) / (2 * self.rows + 1))
    }

    pub(super) fn into_stream(self) -> Stream<'a> {
        debug_assert!(self.is_finished(), "any unread row may be the first result");

        let path = self.path();
        let is_partial = self.shortlist.cutoff.is_some();
        Stream::of_list(self.context, path, self.shortlist.candidates, is_partial)
    }

    fn path(&self) -> Option<&'a AccessPath<'a>> {
        match &self.input {
            Input::Index(input) => Some(input.entries.path),
            _ => None,
        }
    }

    fn deferred_cost(&self) -> u64 {
        match &self.input {
            Input::Index(input) => input.deferred.len() as u64 * DOCUMENT_COST,
            _ => 0,
        }
    }

    fn step(&mut self, after: &Position) -> Result<()> {
        let context = self.context;
        match &mut self.input {
            Input::Index(input) => input.step(context, &mut self.shortlist, after)?,
            Input::KeyRange => {
                let rows = document_rows(context.query.range());
                let scan = context.reader.scan_rows(&rows, Direction::Forward, context.meter)?;
                self.input = Input::Documents(scan);
            }
            Input::Documents(scan) => match scan.next_document()? {
                Some(row) => add_document(context, &row, &mut self.shortlist, after)?,
                None => self.input = Input::Finished,
            },
            Input::Finished => {}
        }
        Ok(())
    }
}

impl IndexInput<'_> {
    fn step(
        &mut self,
        context: &Context<'_>,
        list: &mut Shortlist,
        after: &Position,
    ) -> Result<()> {
        let path = self.entries.path;
        let must_fetch = self.entries.is_finished() || self.deferred.len() >= DEFERRED_MAX;
        if let Some(position) = self.deferred.pop_if(|_| must_fetch) {
            let row = self.fetcher.fetch(position.key())?.ok_or_else(|| path.corruption())?;
            return add_document(context, &row, list, after);
        }

        let direction = context.query.direction();
        self.entries.step(|Entry { key, .. }, is_exact| {
            let position = Position::new(&[], path.scope, key);
            self.undecided += u64::from(!is_exact && context.selection.order.is_none());

            if context.selection.order.is_some() {
                self.deferred.push(position);
            } else if position.follows(after, direction) {
                let verdict = if is_exact { Verdict::Certain } else { Verdict::Possible };
                list.add(Candidate { position, verdict, direction });
            }
            Ok(())
        })
    }
}

/// Adds a document to `list` if it passes the filter and follows `after`.
fn add_document(
    context: &Context<'_>,
    row: &ScannedRow<'_, ScannedDocument<'_>>,
    list: &mut Shortlist,
    after: &Position,
) -> Result<()> {
    let Context { query, selection, .. } = context;
    let ScannedRow::Live(document) = row else { return Ok(()) };
    if !selection.matches_text(document.json()) {
        return Ok(());
    }

    let sort_key = selection.order.as_ref().map(|order| order.sort_key(document.json()));
    let position = Position::new(&sort_key.unwrap_or_default(), &[], document.key);
    let direction = query.direction();
    let mut candidate = Candidate { position, verdict: Verdict::Certain, direction };
    if !candidate.position.follows(after, direction) || !list.accepts(&candidate) {
        return Ok(());
    }

    if list.keeps_documents() {
        let item = ReadItem::scanned(document, !query.keys_only())?;
        candidate.verdict = Verdict::Loaded(Box::new(item));
    }
    list.add(candidate);
    Ok(())
}
