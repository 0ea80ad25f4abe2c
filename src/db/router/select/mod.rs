//! K-way merge of local shards for a query with a [`Selection`].
//!
//! Unlike the plain merge (`merge.rs`), this merge may examine many rows that it does not return.
//! It therefore stops when its work budget is spent, and the next page resumes after the last key
//! that was examined. For that purpose, rows that are dead or fail the filter also take part.
//!
//! A common prefix takes the place of all its keys in the merge order. That is consistent in both
//! directions, because no other key sorts between a prefix and the keys that start with it.
//!
//! A shard's rows come from its key range, or from the access path that `competition.rs` chooses.
//! An ordered query merges by position (`ordered.rs`), which for other queries is just the key.

mod candidate;
mod collector;
mod competition;
mod context;
mod driver;
mod entries;
mod report;
mod shortlist;
mod source;
mod stream;
mod tally;

use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::rc::Rc;
use std::sync::Arc;

use kvstore_core::error::Result;

use self::candidate::Position;
use self::context::{Context, SHORT_DOCUMENTS, Work};
use self::driver::Driver;
pub use self::report::ScanReport;
use self::source::{Head, Source};
use self::tally::Outcome;
use super::merge::{ReadItem, ReadPage, stored_key};
use super::ordered::SortKeys;
use super::plan::{AccessPath, Planner};
use super::query::{PageLimits, Query};
use super::selection::Selection;
use super::totals::Totals;
use crate::shard::{Meter, ShardReader};

/// The number of examined bytes after which a node ends its page. A document counts once for each
/// test and field.
const PAGE_BYTES_MAX: u64 = 32 << 20;

/// The memory of partial totals after which a node ends its page.
const TOTALS_BYTES_MAX: usize = 1 << 20;

/// The size of the pointers and operands from which planning takes too long for a short page.
const SHORT_TEXT_BYTES_MAX: usize = 1 << 10;

/// The path on which each shard has ended a page, or `None` for its key range.
type UsedPaths<'a> = Vec<Option<&'a AccessPath<'a>>>;

/// Returns the first page of `query`, with a report.
pub(super) fn page(
    readers: &[ShardReader],
    query: &Query,
    selection: &Selection,
    limits: PageLimits,
) -> Result<ReadPage> {
    let page = read(readers, query, selection, limits, false)?;
    Ok(page.expect("only a short page is abandoned"))
}

/// As [`page`], but returns `None` unless every shard has an index and the page takes little work.
pub(super) fn short_page(
    readers: &[ShardReader],
    query: &Query,
    selection: &Selection,
    limits: PageLimits,
) -> Result<Option<ReadPage>> {
    if selection.text_bytes() > SHORT_TEXT_BYTES_MAX {
        return Ok(None);
    }
    read(readers, query, selection, limits, true)
}

fn read(
    readers: &[ShardReader],
    query: &Query,
    selection: &Selection,
    limits: PageLimits,
    is_short: bool,
) -> Result<Option<ReadPage>> {
    // Seeks and index lookups are separate reads, and all reads of a shard must see the same state.
    let readers: Vec<_> = readers.iter().map(ShardReader::frozen).collect::<Result<_>>()?;
    let catalog_of = |reader: &ShardReader| {
        if selection.may_use_index() { reader.indexes() } else { Ok(Arc::default()) }
    };
    let catalogs: Vec<_> = readers.iter().map(catalog_of).collect::<Result<_>>()?;
    let planners = catalogs.iter().map(|catalog| Planner { catalog, query, selection });

    // Except during a build, all shards share one plan.
    let mut plans: Vec<(Planner<'_>, Rc<[AccessPath<'_>]>)> = Vec::with_capacity(readers.len());
    for planner in planners {
        let paths = match plans.iter().find(|(other, _)| planner.has_same_indexes(*other)) {
            Some((_, paths)) => Rc::clone(paths),
            None => planner.usable_paths()?.into(),
        };
        plans.push((planner, paths));
    }

    let meter = Meter::default();
    let contexts = readers.iter().zip(&plans).map(|(reader, (_, paths))| Context {
        reader,
        paths,
        query,
        selection,
        limits,
        meter: &meter,
        shards: readers.len(),
        is_short,
        text_bytes: selection.text_bytes(),
    });
    let contexts: Vec<_> = contexts.collect();

    let sort_keys = selection.order.is_some().then(SortKeys::default);
    let mut page = ReadPage { sort_keys, ..ReadPage::default() };
    let Some(used) = fill(&mut page, &contexts)? else { return Ok(None) };

    let report = page.report.insert(ScanReport::of_work(&meter));
    for ((planner, _), path) in plans.iter().zip(used) {
        report.add_shard(*planner, path);
    }
    Ok(Some(page))
}

/// Reads `shards` into an empty page. Returns `None` to abandon a short page.
fn fill<'a>(page: &mut ReadPage, shards: &'a [Context<'a>]) -> Result<Option<UsedPaths<'a>>> {
    let Some(first) = shards.first() else { return Ok(Some(Vec::new())) };
    match tally::count(shards)? {
        Outcome::Counted { matches, totals, paths } => {
            page.counted = matches;
            page.totals = totals;
            return Ok(Some(paths));
        }
        Outcome::Abandoned => return Ok(None),
        Outcome::Declined => {}
    }

    let (sort_key, key) = first.query.ordered_after().unwrap_or_default();
    let after = Position::new(sort_key, &[], key);
    let Some(mut drivers) = open_drivers(shards, &after)? else { return Ok(None) };

    let mut sources = BinaryHeap::with_capacity(shards.len());
    for (context, driver) in shards.iter().zip(&mut drivers) {
        for mut source in [Source::stored(context, driver), Source::written(context, &after)?] {
            if source.advance()? {
                sources.push(Box::new(source));
            }
        }
        if context.must_abandon() {
            return Ok(None);
        }
    }

    let is_complete = merge(page, sources, first)?;
    Ok(is_complete.then(|| drivers.iter().map(Driver::path).collect()))
}

/// Returns the driver of each shard, or `None` to abandon a short page.
fn open_drivers<'a>(
    shards: &'a [Context<'a>],
    after: &Position,
) -> Result<Option<Vec<Driver<'a>>>> {
    let mut drivers = Vec::with_capacity(shards.len());
    let mut least_cost = 0;

    for context in shards {
        let Some(mut driver) = Driver::open(context, after)? else { return Ok(None) };

        // Abandoning a page is cheap as long as no documents have been read.
        if context.is_short && context.limits.items > SHORT_DOCUMENTS {
            least_cost += driver.least_cost(context.short_cost_max())?;
        }
        if !context.can_afford(least_cost) {
            return Ok(None);
        }
        drivers.push(driver);
    }
    Ok(Some(drivers))
}

/// Merges `sources` into an empty page. Returns false to abandon a short page.
fn merge(
    page: &mut ReadPage,
    mut sources: BinaryHeap<Box<Source<'_, '_>>>,
    context: &Context<'_>,
) -> Result<bool> {
    let limits = context.limits;
    let budget = Work { cost: context.page_cost_max(), bytes: PAGE_BYTES_MAX };
    let mut spent = Work::default();
    let mut bytes = 0;
    let mut last = Position::default();
    let aggregation = context.selection.aggregation.as_ref();
    let mut totals = aggregation.filter(|_| context.merge_tallies()).map(Totals::new);

    while let Some(mut source) = sources.peek_mut() {
        // Several sources may have the same common prefix, and a dead row may repeat a position.
        let is_new = source.position != last;
        let is_full = spent.reaches(budget)
            || page.len() >= limits.items
            || totals.as_ref().is_some_and(|it| it.memory_bytes() >= TOTALS_BYTES_MAX);
        if is_new && is_full && !last.is_start() {
            break;
        }

        spent.add(source.work);
        if context.must_abandon() {
            return Ok(false);
        }

        if matches!(source.head, Head::Counted) && context.merge_tallies() {
            page.counted += 1;
        } else if let Some(totals) = &mut totals {
            if is_new && let Some(extract) = source.take_extract()? {
                totals.add_extract(extract)?;
                page.counted += 1;
            }
        } else if is_new {
            let is_prefix = matches!(source.head, Head::Prefix);
            let item = source.take_item()?;
            if is_prefix || item.is_some() {
                bytes += item.as_ref().map_or(source.position.key().len(), ReadItem::bytes);
                if bytes > limits.bytes && page.len() > 0 {
                    break;
                }
            }

            if let Some(sort_keys) = page.sort_keys.as_mut().filter(|_| item.is_some()) {
                sort_keys.items.push(source.position.sort_key().to_vec());
            }
            page.items.extend(item);
            if is_prefix {
                page.prefixes.push(stored_key(source.position.key())?);
            }
        }
        last.set(source.position.sort_key(), source.position.key());

        if source.is_cut_off() {
            break;
        }
        if !source.advance()? {
            PeekMut::pop(source);
        }
    }

    if let Some(totals) = totals.filter(|_| page.counted > 0) {
        page.totals = totals.encode();
    }
    if !sources.is_empty() {
        page.resume_after = Some(stored_key(last.key())?);
        if let Some(sort_keys) = &mut page.sort_keys {
            sort_keys.resume_after = last.sort_key().to_vec();
        }
    }
    Ok(true)
}
