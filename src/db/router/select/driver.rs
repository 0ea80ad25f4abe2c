//! Examines the stored documents of one shard in result order, on the path that is currently best.

use kvstore_core::error::{Error, Reason, Result};

use super::candidate::{Position, Verdict};
use super::competition::Competition;
use super::context::{Context, Work};
use super::source::Head;
use super::stream::Stream;
use crate::router::merge::ReadItem;
use crate::router::plan::AccessPath;
use crate::router::query::Query;
use crate::shard::{
    DOCUMENT_COST, DocumentFetcher, MeteredScan, ScannedDocument, ScannedRow, document_rows,
};

/// How far a driver reads past rows that fail the filter before it rejoins the merge. Longer runs
/// save heap operations, but the last run of each shard is wasted when the page ends.
const RUN: Work = Work { cost: 32 * DOCUMENT_COST, bytes: 256 << 10 };

/// The number of rows that cost about as much as a seek. A scan steps over that many keys of a
/// common prefix before it seeks past the rest.
const SEEK_ROWS: usize = 4;

/// The reader of one shard.
pub(super) struct Driver<'a> {
    context: &'a Context<'a>,
    input: Input<'a>,
    fetcher: DocumentFetcher<'a>,
    competition: Competition<'a>,
}

enum Input<'a> {
    /// The key range.
    Scan(MeteredScan<'a>),
    Stream(Stream<'a>),
}

impl<'a> Driver<'a> {
    /// Starts to read after the position `after`. Returns `None` to abandon a short page.
    pub(super) fn open(context: &'a Context<'a>, after: &Position) -> Result<Option<Self>> {
        let Context { reader, query, meter, .. } = context;
        let mut competition = Competition::new(context);
        let input = match competition.start(after)? {
            Some(stream) => Input::Stream(stream),
            None if context.is_short => return Ok(None),
            None => Input::Scan(scan_range(context, query)?),
        };

        let key_order = (!query.is_ordered()).then(|| (query.range(), query.direction()));
        let fetcher = DocumentFetcher::new(reader, key_order, meter);
        Ok(Some(Self { context, input, fetcher, competition }))
    }

    /// Returns the current path, or `None` for the key range.
    pub(super) const fn path(&self) -> Option<&'a AccessPath<'a>> {
        match &self.input {
            Input::Scan(_) => None,
            Input::Stream(stream) => stream.path,
        }
    }

    /// True if the page must end at the current position, because a collector's memory was full.
    pub(super) fn is_cut_off(&self) -> bool {
        matches!(&self.input, Input::Stream(stream) if stream.is_cut_off())
    }

    /// Returns a lower bound on the cost of reading all results. Looks ahead for the cost `budget`.
    pub(super) fn least_cost(&mut self, budget: u64) -> Result<u64> {
        match &mut self.input {
            Input::Stream(stream) if stream.path.is_some_and(AccessPath::covers_filter) => {
                stream.look_ahead(budget)?;
                Ok(stream.buffered_cost())
            }
            _ => Ok(0),
        }
    }

    /// Advances `position` to the next head, and adds the work to `work`. Probes are not included:
    /// they are bounded by that work, and a page that ended because of them would lose their results.
    pub(super) fn next(
        &mut self,
        position: &mut Position,
        work: &mut Work,
        extract: &mut Vec<u8>,
    ) -> Result<Option<Head>> {
        let context = self.context;
        let meter = context.meter;
        let run = Work { cost: RUN.cost.min(context.page_cost_max()), ..RUN };

        loop {
            if self.competition.is_review_due() {
                self.review(position)?;
            }

            let before = context.work();
            let entries_before = meter.entries();
            let skipped_before = meter.skipped();
            let head = match &mut self.input {
                Input::Scan(scan) => next_scanned(context, scan, position, extract)?,
                Input::Stream(stream) => {
                    next_indexed(context, stream, &mut self.fetcher, position, extract)?
                }
            };
            let Some(head) = head else { return Ok(None) };

            let step = context.work().since(before);
            work.add(step);

            // The ideal path has one entry for each result, and a count needs no documents.
            let skipped = meter.skipped() - skipped_before;
            let waste = match head {
                Head::Matched(_) | Head::Extracted => {
                    (meter.entries() - entries_before).saturating_sub(1) + skipped
                }
                Head::Counted => step.cost.saturating_sub(1),
                _ => step.cost,
            };
            self.competition.add_waste(waste, skipped);

            if !matches!(head, Head::Unmatched) || work.reaches(run) || self.is_cut_off() {
                return Ok(Some(head));
            }
        }
    }

    fn review(&mut self, position: &Position) -> Result<()> {
        if let Input::Stream(stream) = &mut self.input {
            self.competition.replace_stream(stream, position)?;
        } else if let Some(stream) = self.competition.replace_scan(position)? {
            self.input = Input::Stream(stream);
        }
        Ok(())
    }
}

fn scan_range<'a>(context: &'a Context<'a>, query: &Query) -> Result<MeteredScan<'a>> {
    debug_assert!(!query.is_ordered(), "the key range is not in the order of a field");
    context.reader.scan_rows(&document_rows(query.range()), query.direction(), context.meter)
}

/// Examines the next document or common prefix of the key range.
#[inline]
fn next_scanned<'a>(
    context: &'a Context<'a>,
    scan: &mut MeteredScan<'a>,
    position: &mut Position,
    extract: &mut Vec<u8>,
) -> Result<Option<Head>> {
    let mut repeats = 0;
    while let Some(row) = scan.next_document()? {
        let (key, is_live) = match &row {
            ScannedRow::Live(document) => (document.key, true),
            ScannedRow::Dead(key) => (*key, false),
        };

        let Some(prefix) = context.selection.common_prefix(key) else {
            position.set(&[], key);
            return examine(context, &row, false, extract).map(Some);
        };

        // A page cannot end at a dead key here, because its token would skip the whole prefix.
        if prefix == position.key() {
            repeats += 1;
        } else if is_live {
            position.set(&[], prefix);
            return Ok(Some(Head::Prefix));
        }

        if repeats == SEEK_ROWS {
            let rest = context.query.clone().after(position.key());
            if rest.range().is_empty() {
                break;
            }
            *scan = scan_range(context, &rest)?;
            repeats = 0;
        }
    }
    Ok(None)
}

/// Examines the next candidate of `stream`.
#[inline]
fn next_indexed(
    context: &Context<'_>,
    stream: &mut Stream<'_>,
    fetcher: &mut DocumentFetcher<'_>,
    position: &mut Position,
    extract: &mut Vec<u8>,
) -> Result<Option<Head>> {
    let Some(candidate) = stream.next()? else { return Ok(None) };
    *position = candidate.position;

    let key = position.key();
    Ok(Some(match candidate.verdict {
        Verdict::Rejected => Head::Unmatched,
        Verdict::Loaded(item) => Head::Matched(*item),
        Verdict::Certain if context.is_count() && !context.reader.is_gone(key) => Head::Counted,
        verdict => {
            let lost = || Error::new(Reason::Corruption, "a scanned document cannot be read again");
            let missing = || stream.path.map_or_else(lost, AccessPath::corruption);
            let row = fetcher.fetch(key)?.ok_or_else(missing)?;
            examine(context, &row, matches!(verdict, Verdict::Certain), extract)?
        }
    }))
}

/// Tests a document, unless `is_certain` says that it passes the filter.
#[inline]
fn examine(
    context: &Context<'_>,
    row: &ScannedRow<'_, ScannedDocument<'_>>,
    is_certain: bool,
    extract: &mut Vec<u8>,
) -> Result<Head> {
    let Context { query, selection, .. } = context;
    let ScannedRow::Live(document) = row else { return Ok(Head::Unmatched) };

    if !is_certain && selection.has_tests() {
        // Copying a large document is much cheaper than testing it for a page that may end before
        // its key. All other documents are tested in place.
        if (document.value_bytes() * selection.passes()) as u64 > RUN.bytes {
            return ReadItem::scanned(document, true).map(Head::Untested);
        }
        if !selection.matches_text(document.json()) {
            return Ok(Head::Unmatched);
        }
    }

    if context.is_count() {
        return Ok(Head::Counted);
    }
    if let Some(aggregation) = &selection.aggregation {
        aggregation.extract(document.key, document.json(), extract)?;
        return Ok(Head::Extracted);
    }
    ReadItem::scanned(document, !query.keys_only()).map(Head::Matched)
}
