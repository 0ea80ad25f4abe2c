//! An access path: the entries of one index that contain all results of a query.

use std::cmp::Reverse;
use std::ops::Range;

use kvstore_core::error::{Error, Reason, Result};
use kvstore_json::{SORT_KEY_END, sort_key_len};
use kvstore_storage::engine::{Direction, KeyRange};

use super::constraint::Section;
use super::ranges::{Constraints, EntryRange, concat};
use crate::shard::{SEEK_COST, ShardReader};
use crate::state_machine::indexes::ShardIndex;
use crate::state_machine::record::RowKey;

/// The most ranges of a path whose sizes are estimated. The others are assumed to be similar.
const SAMPLED_RANGES_MAX: usize = 4;

/// Ranges of one index, in which each result of a query has exactly one entry that passes, unless
/// the path [may repeat](Self::may_repeat) results.
pub(in crate::router) struct AccessPath<'a> {
    pub(in crate::router) index: &'a ShardIndex,
    /// The prefix that the entries omit from their documents' keys.
    pub(in crate::router) scope: &'a [u8],
    pub(in crate::router) ranges: Vec<EntryRange>,
    /// True if each range is in result order, and there are few enough ranges to merge them.
    pub(in crate::router) streams: bool,
    /// The query's key range, without `scope`.
    pub(super) keys: KeyRange<'a>,
    pub(super) constraints: Constraints,
}

/// The parts of an entry.
pub(in crate::router) struct Entry<'e> {
    /// The document's sort key in the query's ordering, if the path streams.
    pub(in crate::router) sort_key: &'e [u8],
    /// The sort keys of all fields of the index.
    pub(in crate::router) term: &'e [u8],
    /// The document's key without the scope.
    pub(in crate::router) key: &'e [u8],
    /// False if the entry shows that its document is not a result.
    pub(in crate::router) passes: bool,
}

impl AccessPath<'_> {
    /// Returns the row keys of one of the path's ranges.
    pub(in crate::router) fn rows(&self, range: &EntryRange) -> Range<RowKey> {
        let section = self.section_prefix(range);
        if !self.is_in_key_order(range) {
            return concat(&[&section, &range.start])..concat(&[&section, &range.end]);
        }

        let bound = |key| concat(&[&section, &range.start, key]);
        bound(self.keys.start)..bound(self.keys.end.unwrap_or(&[SORT_KEY_END]))
    }

    /// As [`Self::rows`], but only those after a position. The key may lie outside the scope.
    pub(in crate::router) fn rows_after(
        &self,
        range: &EntryRange,
        (sort_key, key): (&[u8], &[u8]),
        direction: Direction,
    ) -> Range<RowKey> {
        debug_assert!(self.streams, "a position bounds only entries in result order");

        let leading = &range.start[..range.leading_bytes];
        let mut bound = concat(&[&self.section_prefix(range), leading, sort_key]);
        match key.strip_prefix(self.scope) {
            Some(rest) => {
                bound.extend(rest);
                bound.extend((direction == Direction::Forward).then_some(0));
            }
            None if key < self.scope => {}
            None => bound.push(SORT_KEY_END),
        }

        let rows = self.rows(range);
        match direction {
            Direction::Forward => rows.start.max(bound)..rows.end,
            Direction::Reverse => rows.start..rows.end.min(bound),
        }
    }

    /// Splits and tests an entry of `range`, which is given without its section's prefix. Returns
    /// `None` if the entry is malformed.
    #[inline]
    pub(in crate::router) fn entry<'e>(
        &self,
        range: &EntryRange,
        entry: &'e [u8],
    ) -> Option<Entry<'e>> {
        let mut rest = entry.get(range.fixed_bytes..)?;
        let mut passes = true;
        for constraint in &self.constraints.of(range.section)[range.fixed_fields..] {
            let (key, after) = rest.split_at(sort_key_len(rest)?);
            passes &= constraint.as_ref().is_none_or(|constraint| constraint.contains(key));
            rest = after;
        }

        Some(Entry {
            sort_key: &entry[range.leading_bytes..entry.len() - rest.len()],
            term: &entry[..entry.len() - rest.len()],
            key: rest,
            passes: passes && (self.spans_scope() || self.keys.contains(rest)),
        })
    }

    /// Returns the prefix of all row keys in the section of `range`.
    pub(in crate::router) fn section_prefix(&self, range: &EntryRange) -> RowKey {
        match range.section {
            Section::Ordinary => self.index.entry_prefix(self.scope),
            Section::Hashed => self.index.hashed_prefix(self.scope),
        }
    }

    /// True if the path has no entries of keys outside the query's key range.
    pub(in crate::router) fn stays_in_range(&self) -> bool {
        self.spans_scope() || self.ranges.iter().all(|range| self.is_in_key_order(range))
    }

    /// True if the entries answer the filter, with exceptions such as overflow entries.
    pub(in crate::router) fn covers_filter(&self) -> bool {
        self.ranges.is_empty() || self.ranges.iter().any(|range| range.is_exact)
    }

    /// True if a result can have several entries that pass, one for each matching element.
    pub(in crate::router) fn may_repeat(&self) -> bool {
        self.constraints.of(Section::Ordinary).iter().flatten().any(|it| it.may_repeat)
    }

    /// Returns the cost of starting a scan of each range.
    pub(in crate::router) const fn seek_cost(&self) -> u64 {
        self.ranges.len() as u64 * SEEK_COST
    }

    /// Estimates the number of entries in one shard.
    pub(in crate::router) fn estimate_entries(&self, reader: &ShardReader) -> Result<u64> {
        let group = self.ranges.len().div_ceil(SAMPLED_RANGES_MAX).max(1);
        let estimate = |ranges: &[EntryRange]| {
            Ok(reader.estimate_rows(&self.rows(&ranges[0]))? * ranges.len() as u64)
        };
        self.ranges.chunks(group).map(estimate).sum()
    }

    /// Returns the error for an entry that is malformed or has no document.
    pub(in crate::router) fn corruption(&self) -> Error {
        let message = format!(
            "the index {} has an entry that matches no document; run `kvstore cluster check`",
            self.index.definition.name()
        );
        Error::new(Reason::Corruption, message)
    }

    /// Orders paths so that the most promising is tried first. The last criterion is that long
    /// values, such as e-mail addresses, tend to be rarer than short ones, such as states.
    pub(super) fn rank(&self) -> impl Ord + use<> {
        let guess = |range: &EntryRange| {
            let tests = self.constraints.proven_tests(range.section);
            Reverse((tests, range.fixed_fields, self.scope.len(), range.start.len()))
        };
        self.ranges.first().map(guess)
    }

    const fn spans_scope(&self) -> bool {
        self.keys.start.is_empty() && self.keys.end.is_none()
    }

    fn is_in_key_order(&self, range: &EntryRange) -> bool {
        range.fixed_fields == self.constraints.of(range.section).len()
    }
}
