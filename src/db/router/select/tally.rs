//! Index-only counts and totals. They need no order, so they read each range once and merge nothing.
//!
//! Such a count cannot stop halfway, because a page token is a position in result order. It is
//! therefore attempted only if it is likely to be the cheapest plan, and to finish within its
//! budget. Otherwise the merge counts page by page.

use kvstore_core::error::Result;
use kvstore_json::sort_key_len;
use kvstore_storage::engine::Direction;
use smallvec::SmallVec;

use super::candidate::Position;
use super::competition::HEAD_START;
use super::context::Context;
use super::entries::PathScan;
use super::{PAGE_BYTES_MAX, TOTALS_BYTES_MAX, UsedPaths};
use crate::router::plan::AccessPath;
use crate::router::totals::{EntryTotals, Totals};
use crate::shard::{DOCUMENT_COST, DocumentFetcher, ScannedRow, document_rows};

/// The most that the estimated cost of all shards may be, as a multiple of a page's budget.
const PAGE_BUDGETS_MAX: u64 = 5;

/// A shard gives up once it has spent this multiple of its estimate.
const OVERRUN_MAX: u64 = 2;

/// The memory that the groups of all shards may use.
const GROUPS_BYTES_MAX: usize = 8 << 20;

/// The result of [`count`].
pub(super) enum Outcome<'a> {
    /// The number of all matches, their encoded totals if any, and the path of each shard.
    Counted { matches: u64, totals: Vec<u8>, paths: UsedPaths<'a> },
    /// The count is too long for a short page.
    Abandoned,
    /// The merge must count.
    Declined,
}

/// The count of one shard.
struct Tally<'a> {
    context: &'a Context<'a>,
    entries: PathScan<'a>,
    matches: u64,
    /// Set for an aggregation.
    totals: Option<EntryTotals<'a>>,
    expected_cost: u64,
}

/// Tries to count all matches of the query in `shards`, of which there is at least one.
pub(super) fn count<'a>(shards: &'a [Context<'a>]) -> Result<Outcome<'a>> {
    let page = &shards[0];
    if !may_count(shards) || page.query.ordered_after().is_some() {
        return Ok(Outcome::Declined);
    }

    let mut tallies = Vec::with_capacity(shards.len());
    for context in shards {
        let Some(path) = context.paths.iter().find(|path| is_countable(context, path)) else {
            return Ok(Outcome::Declined);
        };

        // Estimates are made only after the count has already cost more than they do.
        let estimate_cost = context.reader.estimate_cost();
        let has_rivals = context.paths.len() > 1 || scan_may_win(context, path);
        let head_start = if has_rivals { HEAD_START } else { HEAD_START + 4 * estimate_cost };

        let mut tally = Tally::new(context, path);
        let is_finished = tally.run(head_start)?;
        if page.must_abandon() {
            return Ok(Outcome::Abandoned);
        }
        if !is_finished && (estimate_cost > head_start || !tally.choose_path()?) {
            return Ok(Outcome::Declined);
        }
        tallies.push(tally);
    }

    let expected_cost = tallies.iter().map(|tally| tally.expected_cost).sum();
    if !page.can_afford(expected_cost) {
        return Ok(Outcome::Abandoned);
    }
    if expected_cost > PAGE_BUDGETS_MAX * page.page_cost_max() {
        return Ok(Outcome::Declined);
    }

    let mut matches = 0;
    for tally in &mut tallies {
        if !tally.run(OVERRUN_MAX * (tally.expected_cost + HEAD_START))? {
            return Ok(if page.is_short { Outcome::Abandoned } else { Outcome::Declined });
        }
        matches += tally.matches + count_intents(tally.context)?;
    }

    let Some(totals) = encode_totals(&tallies)? else {
        return Ok(if page.is_short { Outcome::Abandoned } else { Outcome::Declined });
    };
    let paths = tallies.iter().map(|it| Some(it.entries.path)).collect();
    Ok(Outcome::Counted { matches, totals, paths })
}

/// True if the query is a count, or an aggregation whose groups' first documents are all in the indexes
/// of this node.
fn may_count(shards: &[Context<'_>]) -> bool {
    let page = &shards[0];
    if page.selection.aggregation.is_none() {
        return page.is_count() && page.selection.may_tally;
    }
    page.merge_tallies() && !shards.iter().any(|context| context.reader.has_intents())
}

/// True if the entries of `path` answer the filter, and have the columns of an aggregation.
fn is_covering(context: &Context<'_>, path: &AccessPath<'_>) -> bool {
    let fields = path.index.definition.stored_fields();
    let aggregation = context.selection.aggregation.as_ref();
    path.covers_filter() && aggregation.is_none_or(|it| it.positions_in(fields).is_some())
}

/// True if `path` has one passing entry for each match. Only the merge removes duplicates.
fn is_countable(context: &Context<'_>, path: &AccessPath<'_>) -> bool {
    is_covering(context, path) && !path.may_repeat()
}

/// Merges and encodes the totals of all shards, which are empty for a count and without matches.
/// Returns `None` if they exceed the limits of a page.
fn encode_totals(tallies: &[Tally<'_>]) -> Result<Option<Vec<u8>>> {
    let mut groups = Vec::new();
    for tally in tallies {
        for group in tally.totals.iter().flat_map(EntryTotals::groups) {
            groups.push((
                Position::new(&[], tally.entries.path.scope, &group.first_key),
                tally,
                group,
            ));
        }
    }
    groups.sort_unstable_by(|a, b| a.0.key().cmp(b.0.key()));

    let page = tallies[0].context;
    let Some(aggregation) = page.selection.aggregation.as_ref().filter(|_| !groups.is_empty())
    else {
        return Ok(Some(Vec::new()));
    };

    let mut totals = Totals::new(aggregation);
    let mut extract = Vec::new();
    for (position, tally, group) in groups {
        if totals.is_grouped() {
            let mut fetcher = DocumentFetcher::new(tally.context.reader, None, page.meter);
            let Some(ScannedRow::Live(document)) = fetcher.fetch(position.key())? else {
                return Err(tally.entries.path.corruption());
            };
            aggregation.extract(document.key, document.json(), &mut extract)?;
        }
        totals.add_entry_group(group, &extract)?;

        let is_large =
            totals.memory_bytes() >= TOTALS_BYTES_MAX || page.work().bytes >= PAGE_BYTES_MAX;
        if is_large || page.must_abandon() {
            return Ok(None);
        }
    }
    Ok(Some(totals.encode()))
}

/// Splits the term of an entry into the sort keys of its fields.
fn sort_keys(mut term: &[u8]) -> SmallVec<&[u8], 4> {
    std::iter::from_fn(|| term.split_off(..sort_key_len(term)?)).collect()
}

/// False if `path` reads at most one entry for each document of the key range, or must be used.
fn scan_may_win(context: &Context<'_>, path: &AccessPath<'_>) -> bool {
    context.selection.index.is_none() && (!path.stays_in_range() || path.seek_cost() > HEAD_START)
}

/// Counts the matches that committed transactions have written, but that are in no index yet.
fn count_intents(context: &Context<'_>) -> Result<u64> {
    let mut matches = 0;
    for (_, document) in context.reader.written(context.query.range(), Direction::Forward)? {
        context.meter.count_document(document.value.bytes().len());
        matches += u64::from(context.selection.matches(&document.value));
    }
    Ok(matches)
}

impl<'a> Tally<'a> {
    fn new(context: &'a Context<'a>, path: &'a AccessPath<'a>) -> Self {
        let aggregation = context.selection.aggregation.as_ref();
        let fields = path.index.definition.stored_fields();
        let totals = aggregation.and_then(|it| EntryTotals::new(it, fields));
        Self {
            context,
            entries: PathScan::new(context, path),
            matches: 0,
            totals,
            expected_cost: 0,
        }
    }

    /// Switches to the path with the lowest estimate. Returns false if a plan that reads documents
    /// is likely to be cheaper.
    fn choose_path(&mut self) -> Result<bool> {
        let Context { reader, paths, query, .. } = self.context;

        let mut best = self.entries.path;
        let mut best_cost = u64::MAX;
        for path in *paths {
            let entry_cost = if is_covering(self.context, path) { 1 } else { 1 + DOCUMENT_COST };
            let cost = path.seek_cost() + path.estimate_entries(reader)? * entry_cost;
            if cost < best_cost {
                best = path;
                best_cost = cost;
            }
        }

        if !std::ptr::eq(best, self.entries.path) {
            *self = Self::new(self.context, best);
        }
        self.expected_cost = best_cost;

        let scan_wins = scan_may_win(self.context, best)
            && reader.estimate_rows(&document_rows(query.range()))? * DOCUMENT_COST < best_cost;
        Ok(is_countable(self.context, best) && !scan_wins)
    }

    /// Continues to count for the cost `budget`. Returns true at the end of the path.
    fn run(&mut self, budget: u64) -> Result<bool> {
        let context = self.context;
        let Context { reader, selection, meter, .. } = context;
        let path = self.entries.path;
        let has_intents = reader.has_intents();
        let mut fetcher = DocumentFetcher::new(reader, None, meter);
        let mut cost_max = meter.cost() + budget;
        let mut extract = Vec::new();
        let groups_bytes_max = GROUPS_BYTES_MAX / context.shards;

        while !self.entries.is_finished() && meter.cost() < cost_max && !context.must_abandon() {
            self.entries.step(|entry, is_exact| {
                let position = || Position::new(&[], path.scope, entry.key);
                let is_answered = match &mut self.totals {
                    Some(totals) if is_exact => {
                        totals.add_entry(entry.key, &sort_keys(entry.term))?
                    }
                    _ => is_exact,
                };
                if is_answered {
                    self.matches += u64::from(!has_intents || !reader.is_gone(position().key()));
                    return Ok(());
                }

                let row = fetcher.fetch(position().key())?.ok_or_else(|| path.corruption())?;
                if let ScannedRow::Live(document) = row
                    && selection.matches_text(document.json())
                {
                    self.matches += 1;
                    if let Some((totals, aggregation)) =
                        self.totals.as_mut().zip(selection.aggregation.as_ref())
                    {
                        aggregation.extract(document.key, document.json(), &mut extract)?;
                        totals.add_extract(entry.key, &extract)?;
                    }
                }
                if context.work().bytes >= PAGE_BYTES_MAX {
                    cost_max = 0;
                }
                Ok(())
            })?;

            if self.totals.as_ref().is_some_and(|it| it.memory_bytes() > groups_bytes_max) {
                return Ok(false);
            }
        }
        Ok(self.entries.is_finished())
    }
}
