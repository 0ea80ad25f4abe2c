//! Chooses a shard's access path by competition at run time, after Antoshenkov's optimizer for Rdb.
//!
//! One path, the **driver**, produces results from the start. What it spends on rows that are not
//! results is **waste**, and only waste pays for probes of the other paths. As in the ski rental
//! problem, probes therefore at most double the cost, however many indexes there are, and a driver
//! that wastes nothing has no rivals. A new driver continues where the previous one has stopped.
//!
//! * Streams are compared by how far each gets for the same cost. That is repeated whenever the
//!   waste has grown by half, because the best stream may differ between parts of the range.
//! * Other paths are useless until they are collected completely. Most of the funds go to the path
//!   with the lowest estimate, once they almost suffice. All get a little, as estimates can be wrong.

use kvstore_core::error::{Error, Reason, Result};

use super::candidate::Position;
use super::collector::Collector;
use super::context::{Context, Work};
use super::stream::Stream;
use crate::router::plan::AccessPath;

/// What the most promising path may spend before there is any waste. A selective index thus never
/// waits for a scan.
pub(super) const HEAD_START: u64 = 128;

/// What each other collector may spend before there is any waste.
const RIVAL_HEAD_START: u64 = 32;

/// The least cost for which streams are compared, which is that of about eight documents.
const LOOK_AHEAD_MIN: u64 = 40;

/// The most cost for which streams are compared, which bounds their buffers.
const LOOK_AHEAD_MAX: u64 = 2048;

/// The least waste between two reviews.
const REVIEW_INTERVAL_MIN: u64 = 32;

/// With estimates, one part in this many of the funds is still shared among all collectors.
const SHARED_FUNDS_DIVISOR: u64 = 8;

/// The number of dead entries from which reading the key range may be cheaper than any index.
const DEAD_ROWS_MIN: u64 = 1024;

/// The cost and the parsed bytes that one node may spend on sorting a named index for one page.
const NAMED_COST_MAX: u64 = 4_000_000;
const NAMED_BYTES_MAX: u64 = 256 << 20;

/// The paths that may replace one shard's driver.
pub(super) struct Competition<'a> {
    context: &'a Context<'a>,
    /// The unfinished collectors.
    collectors: Vec<Collector<'a>>,
    /// The results of the finished collectors.
    lists: Vec<Stream<'a>>,
    has_index_collectors: bool,
    has_range_collector: bool,
    /// The number of collectors at the start of `collectors` that have an estimate.
    estimated: usize,
    waste: u64,
    /// The part of `waste` that was spent on dead rows.
    dead_rows: u64,
    /// The cost of the probes, without head starts.
    spent: u64,
    /// The waste at which the next review is due, and that at which it compares streams.
    next_review: u64,
    next_comparison: u64,
}

impl<'a> Competition<'a> {
    pub(super) const fn new(context: &'a Context<'a>) -> Self {
        Self {
            context,
            collectors: Vec::new(),
            lists: Vec::new(),
            has_index_collectors: false,
            has_range_collector: false,
            estimated: 0,
            waste: 0,
            dead_rows: 0,
            spent: 0,
            next_review: if context.paths.is_empty() { u64::MAX } else { 1 },
            next_comparison: 0,
        }
    }

    /// Returns the first driver. `None` stands for a scan of the key range, or abandons a short page.
    ///
    /// # Errors
    ///
    /// Engine read errors; FAILED_PRECONDITION if a named index has too many entries to sort.
    pub(super) fn start(&mut self, after: &Position) -> Result<Option<Stream<'a>>> {
        let context = self.context;
        if context.selection.order.is_none() && context.selection.index.is_none() {
            return self.replace_scan(after);
        }

        let streaming = context.paths.iter().filter(|path| path.streams);
        match streaming.min_by_key(|path| path.seek_cost().max(HEAD_START)) {
            Some(path) => Stream::open(context, path, after).map(Some),
            None => self.collect_named(after),
        }
    }

    #[inline]
    pub(super) const fn add_waste(&mut self, cost: u64, dead_rows: u64) {
        self.waste += cost;
        self.dead_rows += dead_rows;
    }

    /// True if there is enough new waste for [`Self::replace_scan`] or [`Self::replace_stream`].
    #[inline]
    pub(super) const fn is_review_due(&self) -> bool {
        self.waste >= self.next_review
    }

    /// Returns a driver to replace a scan that has reached `after`. Any stream is better than the
    /// scan, because it has a subset of the documents.
    pub(super) fn replace_scan(&mut self, after: &Position) -> Result<Option<Stream<'a>>> {
        if let Some(path) = self.affordable_streams(self.waste).next() {
            return Stream::open(self.context, path, after).map(Some);
        }

        self.schedule_review();
        self.fund_collectors(after)?;
        self.trim_lists(after);
        Ok(self.lists.pop())
    }

    /// Replaces `driver`, which has reached `after`, if another path is cheaper.
    pub(super) fn replace_stream(
        &mut self,
        driver: &mut Stream<'a>,
        after: &Position,
    ) -> Result<()> {
        self.schedule_review();
        let needs_range_collector = !self.has_range_collector && self.key_range_may_win();
        if self.context.paths.len() == 1 && !needs_range_collector && !self.has_range_collector {
            return Ok(());
        }

        if self.waste >= self.next_comparison {
            self.compare_streams(driver, after)?;
        }
        if driver.is_almost_finished() {
            return Ok(());
        }

        if needs_range_collector {
            self.has_range_collector = true;
            self.collectors.push(Collector::new(self.context, None));
        }

        let lists = self.lists.len();
        self.fund_collectors(after)?;
        if self.lists.len() > lists {
            self.compare_streams(driver, after)?;
        }
        Ok(())
    }

    fn schedule_review(&mut self) {
        let next = self.waste + REVIEW_INTERVAL_MIN.max(self.waste / 16);
        self.next_review = self.next_review.max(next);
    }

    /// False if a stream reads only live entries of a subset of the key range.
    fn key_range_may_win(&self) -> bool {
        let Context { paths, selection, .. } = self.context;
        let reads_other_keys =
            selection.order.is_some() && !paths.iter().any(|it| it.streams && it.stays_in_range());
        selection.index.is_none() && (reads_other_keys || self.dead_rows >= DEAD_ROWS_MIN)
    }

    fn affordable_streams(&self, funds: u64) -> impl Iterator<Item = &'a AccessPath<'a>> + use<'a> {
        let paths = self.context.paths.iter();
        paths.filter(move |path| path.streams && path.seek_cost() <= HEAD_START + funds)
    }

    /// Makes the stream that gets furthest for the same cost the driver.
    fn compare_streams(&mut self, driver: &mut Stream<'a>, after: &Position) -> Result<()> {
        let context = self.context;
        let cost_before = context.meter.cost();
        self.trim_lists(after);

        let funds = self.waste / (4 * context.paths.len() as u64);
        let budget = LOOK_AHEAD_MAX.min(LOOK_AHEAD_MIN + funds);
        let current = driver.path;
        let is_rival = |path: &&AccessPath<'a>| current.is_none_or(|it| !std::ptr::eq(it, *path));
        let mut paths = self.affordable_streams(self.waste / 2).filter(is_rival);
        let mut lists = std::mem::take(&mut self.lists);

        let mut furthest = driver.look_ahead(budget)?;
        while let Some(lead) = furthest.as_ref().filter(|_| !context.must_abandon()) {
            let mut rival = if let Some(list) = lists.pop() {
                list
            } else if let Some(path) = paths.next() {
                Stream::open(context, path, after)?
            } else {
                break;
            };

            let reach = rival.look_ahead(budget)?;
            if reach.as_ref().is_none_or(|reach| reach.follows(lead, context.query.direction())) {
                furthest = reach;
                std::mem::swap(driver, &mut rival);
            }
            if rival.is_list() {
                self.lists.push(rival);
            }
        }
        self.lists.append(&mut lists);

        let cost = context.meter.cost() - cost_before;
        self.spent += cost;
        self.next_comparison = self.waste + (self.waste / 2).max(2 * cost);
        Ok(())
    }

    /// Removes what the driver has passed from the lists.
    fn trim_lists(&mut self, after: &Position) {
        self.lists.retain_mut(|list| {
            list.skip_through(after);
            !list.is_cut_off()
        });
    }

    /// Spends the unspent waste on the collectors, and moves the finished ones to `lists`.
    fn fund_collectors(&mut self, after: &Position) -> Result<()> {
        if !self.has_index_collectors {
            self.start_index_collectors(after)?;
        } else if !self.collectors.is_empty() {
            self.share_funds(after)?;
        }

        while let Some(position) = self.collectors.iter().position(Collector::is_finished) {
            self.estimated -= usize::from(position < self.estimated);
            self.lists.push(self.collectors.remove(position).into_stream());
        }
        Ok(())
    }

    fn start_index_collectors(&mut self, after: &Position) -> Result<()> {
        self.has_index_collectors = true;

        let mut head_start = HEAD_START;
        for path in self.context.paths.iter().filter(|path| !path.streams) {
            let mut collector = Collector::new(self.context, Some(path));
            collector.run(head_start, after)?;

            head_start = if collector.is_finished() { 0 } else { head_start.min(RIVAL_HEAD_START) };
            self.collectors.push(collector);
        }
        Ok(())
    }

    fn share_funds(&mut self, after: &Position) -> Result<()> {
        let count = self.collectors.len() as u64;
        if self.waste >= HEAD_START + count * self.context.reader.estimate_cost() {
            self.collectors[self.estimated..].iter_mut().try_for_each(Collector::estimate)?;
            self.estimated = self.collectors.len();
        }

        let share = self.waste / (count * SHARED_FUNDS_DIVISOR);
        for collector in &mut self.collectors {
            let before = collector.spent;
            collector.run(share, after)?;
            self.spent += collector.spent - before;
        }

        // Ignoring sunk costs keeps similar collectors from taking turns. Without estimates they do.
        let favorite = self.collectors.iter_mut().min_by_key(|it| it.remaining_cost());
        let favorite = favorite.expect("there is a collector");

        let before = favorite.spent;
        let total = before + self.waste.saturating_sub(self.spent);
        if favorite.expected_cost() <= total + total / 2 {
            favorite.run(total, after)?;
            self.spent += favorite.spent - before;
        }
        Ok(())
    }

    /// Collects the shortest path of a named index that has no streaming path.
    fn collect_named(&mut self, after: &Position) -> Result<Option<Stream<'a>>> {
        let context = self.context;
        let limit = Work { cost: NAMED_COST_MAX, bytes: NAMED_BYTES_MAX };
        let collectors = context.paths.iter().map(|path| Collector::new(context, Some(path)));
        let mut collectors: Vec<_> = collectors.collect();
        self.next_review = u64::MAX;

        while !context.work().reaches(limit) {
            if context.must_abandon() {
                return Ok(None);
            }
            for collector in &mut collectors {
                collector.run(collector.spent + HEAD_START, after)?;
            }
            if let Some(position) = collectors.iter().position(Collector::is_finished) {
                return Ok(Some(collectors.swap_remove(position).into_stream()));
            }
        }

        let message = format!(
            "the index {} is not in the order of the results, and sorting would read more than {NAMED_COST_MAX} entries or {} MiB of documents; narrow the filter, or do not name an index",
            context.paths[0].index.definition.name(),
            NAMED_BYTES_MAX >> 20
        );
        Err(Error::new(Reason::FailedPrecondition, message))
    }
}
