//! Candidates in result order, from a k-way merge of index ranges or from a collected list.

use std::cmp::Reverse;
use std::collections::binary_heap::PeekMut;
use std::collections::{BinaryHeap, VecDeque};

use kvstore_core::error::Result;

use super::candidate::{Candidate, Position, Verdict};
use super::context::Context;
use super::entries::RangeScan;
use crate::router::plan::AccessPath;
use crate::shard::DOCUMENT_COST;

/// The cost of rejected entries after which a range reports its progress.
const RUN_COST: u64 = 16;

/// The remaining candidates of one path in one shard.
pub(super) struct Stream<'a> {
    context: &'a Context<'a>,
    /// `None` for a list that was collected from the key range.
    pub(super) path: Option<&'a AccessPath<'a>>,
    /// The candidates that [`Self::look_ahead`] has taken from `heads`.
    buffered: VecDeque<Candidate>,
    /// The next candidate of each scan with the scan's position in `scans`, or all of a list. A heap
    /// sorts only as much of a list as the page needs.
    heads: BinaryHeap<Reverse<(Candidate, usize)>>,
    /// Empty for a list.
    scans: Vec<RangeScan<'a>>,
    /// True for a list that has only the first candidates of its path.
    is_partial: bool,
    /// True if the path can have several entries of one document.
    may_repeat: bool,
}

impl<'a> Stream<'a> {
    /// Starts to merge the entries of a streaming path that follow `after`.
    pub(super) fn open(
        context: &'a Context<'a>,
        path: &'a AccessPath<'a>,
        after: &Position,
    ) -> Result<Self> {
        let direction = context.query.direction();
        let mut stream = Self::of_list(context, Some(path), Vec::new(), false);

        for range in &path.ranges {
            let rows = if after.is_start() {
                path.rows(range)
            } else {
                path.rows_after(range, (after.sort_key(), after.key()), direction)
            };
            if rows.is_empty() {
                continue;
            }

            let mut scan = RangeScan::open(context, path, range, &rows, direction)?;
            if let Some(candidate) = next_candidate(context, &mut scan)? {
                stream.heads.push(Reverse((candidate, stream.scans.len())));
                stream.scans.push(scan);
            }
        }
        Ok(stream)
    }

    /// Returns a stream of unsorted `candidates`.
    pub(super) fn of_list(
        context: &'a Context<'a>,
        path: Option<&'a AccessPath<'a>>,
        candidates: Vec<Candidate>,
        is_partial: bool,
    ) -> Self {
        let heads = candidates.into_iter().map(|candidate| Reverse((candidate, 0))).collect();
        let may_repeat = path.is_some_and(AccessPath::may_repeat);
        Self {
            context,
            path,
            buffered: VecDeque::new(),
            heads,
            scans: Vec::new(),
            is_partial,
            may_repeat,
        }
    }

    pub(super) fn is_list(&self) -> bool {
        self.path.is_none_or(|path| !path.streams)
    }

    /// True if the path has more candidates, but this stream does not.
    pub(super) fn is_cut_off(&self) -> bool {
        self.is_partial && self.buffered.is_empty() && self.heads.is_empty()
    }

    /// True if [`Self::look_ahead`] has reached the end of the path.
    pub(super) fn is_almost_finished(&self) -> bool {
        !self.is_partial && self.heads.is_empty()
    }

    /// Removes the candidates of a list up to and including `position`.
    pub(super) fn skip_through(&mut self, position: &Position) {
        debug_assert!(self.is_list(), "a scan would be lost with its head");

        let remains = |it: &Candidate| it.position.follows(position, it.direction);
        self.buffered.retain(remains);
        self.heads.retain(|Reverse((candidate, _))| remains(candidate));
    }

    #[inline]
    pub(super) fn next(&mut self) -> Result<Option<Candidate>> {
        match self.buffered.pop_front() {
            None => self.pop_head(),
            buffered => Ok(buffered),
        }
    }

    /// Returns the position to which this stream would take the query for the cost `budget`, or
    /// `None` if the query would finish. Reads entries, but no documents.
    pub(super) fn look_ahead(&mut self, budget: u64) -> Result<Option<Position>> {
        let meter = self.context.meter;
        let cost_max = meter.cost() + budget;
        let mut lookup_cost = 0;
        let mut reached = 0;

        loop {
            if reached == self.buffered.len() {
                let Some(candidate) = self.pop_head()? else {
                    let last = self.buffered.back().filter(|_| self.is_partial);
                    return Ok(last.map(|candidate| candidate.position.clone()));
                };
                self.buffered.push_back(candidate);
            }

            let candidate = &self.buffered[reached];
            lookup_cost += self.lookup_cost(candidate);
            if meter.cost() + lookup_cost >= cost_max {
                return Ok(Some(candidate.position.clone()));
            }
            reached += 1;
        }
    }

    /// Returns the cost of the documents that [`Self::look_ahead`] has found.
    pub(super) fn buffered_cost(&self) -> u64 {
        self.buffered.iter().map(|candidate| self.lookup_cost(candidate)).sum()
    }

    const fn lookup_cost(&self, candidate: &Candidate) -> u64 {
        match candidate.verdict {
            Verdict::Certain if self.context.is_count() => 1,
            Verdict::Certain | Verdict::Possible => DOCUMENT_COST,
            Verdict::Rejected | Verdict::Loaded(_) => 1,
        }
    }

    /// Removes all candidates at the next position, and returns one of them. Removing the repeats at
    /// once keeps the end of a page, or a change of the path, from separating them.
    #[inline]
    fn pop_head(&mut self) -> Result<Option<Candidate>> {
        if !self.may_repeat {
            return self.pop_entry();
        }

        let Some(first) = self.pop_entry()? else { return Ok(None) };
        while self.heads.peek().is_some_and(|Reverse((next, _))| next.position == first.position) {
            self.pop_entry()?;
        }
        Ok(Some(first))
    }

    #[inline]
    fn pop_entry(&mut self) -> Result<Option<Candidate>> {
        let Some(mut head) = self.heads.peek_mut() else { return Ok(None) };
        let Reverse((candidate, scan)) = &mut *head;

        if let Some(scan) = self.scans.get_mut(*scan)
            && let Some(next) = next_candidate(self.context, scan)?
        {
            return Ok(Some(std::mem::replace(candidate, next)));
        }

        let Reverse((candidate, _)) = PeekMut::pop(head);
        Ok(Some(candidate))
    }
}

#[inline]
fn next_candidate(context: &Context<'_>, scan: &mut RangeScan<'_>) -> Result<Option<Candidate>> {
    let run_end = context.meter.cost() + RUN_COST.min(context.page_cost_max());
    let scope = scan.path.scope;
    let is_exact = scan.range.is_exact;

    while let Some(entry) = scan.next()? {
        let verdict = match (entry.passes, is_exact) {
            (true, true) => Verdict::Certain,
            (true, false) => Verdict::Possible,
            (false, _) if context.meter.cost() >= run_end => Verdict::Rejected,
            (false, _) => continue,
        };

        let position = Position::new(entry.sort_key, scope, entry.key);
        return Ok(Some(Candidate { position, verdict, direction: context.query.direction() }));
    }
    Ok(None)
}
