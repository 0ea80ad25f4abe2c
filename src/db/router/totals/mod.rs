//! Hash aggregation: sums, minimums, maximums and averages, optionally grouped by a field.
//!
//! An aggregation is a count (`tally.rs`) whose items are extracts (`aggregation.rs`), and whose
//! tally comes with partial totals. Pages and page tokens encode those totals in the same way:
//!
//! | item | bytes |
//! |---|---|
//! | totals | number of groups (varint), each: number of documents (varint), value (slice, empty: missing), a cell for each field |
//! | cell | number of values (varint); from one value, the minimum; from two, the maximum and, for numbers, the sum |
//! | sum | decimals to add up, each followed by a byte that is 0 after the last |

mod aggregation;
mod cell;
mod decimal;
mod entries;
#[cfg(any(test, feature = "testing"))]
pub(super) mod fuzzing;
mod sum;
#[cfg(test)]
mod tests;
mod token;

use std::collections::HashMap;

use kvstore_core::error::{Error, Reason, Result};
use kvstore_json::{Field, is_exact_sort_key};
use kvstore_storage::util::coding::{Cursor, put_slice, put_varint};
use serde::de::IgnoredAny;
use xxhash_rust::xxh3::xxh3_64;

pub use self::aggregation::Aggregation;
use self::aggregation::VALUE_BYTES_MAX;
use self::cell::{Cell, FieldSummary};
pub(super) use self::entries::EntryTotals;
pub use self::token::TotalsToken;
use super::merge::ReadPage;

/// Maximum number of groups.
const GROUPS_MAX: usize = 10_000;

/// Maximum product of the numbers of groups and fields.
const CELLS_MAX: usize = 20_000;

/// Maximum total size of the groups' values.
const ALL_VALUES_BYTES_MAX: usize = 1 << 20;

/// The memory of a group without its text and its cells, including the slack of the tables.
const GROUP_BYTES: usize = 160;

/// The number of slots in [`Totals::recent`].
const RECENT_SLOTS: usize = 4096;

/// The totals of the documents that were added so far. They are unusable after an error.
pub struct Totals<'a> {
    aggregation: &'a Aggregation,
    /// In the order of their first documents.
    groups: Vec<Group>,
    /// The position in `groups` for each key that [`set_group_key`] computes.
    positions: HashMap<Vec<u8>, usize>,
    /// A direct-mapped cache from a value's text to its position, which saves computing the key. It
    /// needs no keyed hash, because a collision is only a miss.
    recent: Box<[u16]>,
    value_bytes: usize,
    memory_bytes: usize,
    scratch: Vec<u8>,
}

/// The totals of the documents that share a value.
pub struct Group {
    value: Box<str>,
    count: u64,
    cells: Box<[Cell]>,
}

impl Group {
    /// Returns the JSON text of the value in the group's first document, unless it is missing.
    pub fn value(&self) -> Option<&str> {
        Some(&*self.value).filter(|value| !value.is_empty())
    }

    /// Returns the number of documents, which no field's count exceeds.
    pub const fn count(&self) -> u64 {
        self.count
    }

    /// Returns the totals of each field.
    pub fn summaries(&self) -> Vec<FieldSummary> {
        self.cells.iter().map(Cell::summary).collect()
    }
}

impl<'a> Totals<'a> {
    /// Returns the totals of no documents.
    pub fn new(aggregation: &'a Aggregation) -> Self {
        let slots = if aggregation.group_by().is_some() { RECENT_SLOTS } else { 0 };
        let mut totals = Self {
            aggregation,
            groups: Vec::new(),
            positions: HashMap::new(),
            recent: vec![0; slots].into(),
            value_bytes: 0,
            memory_bytes: slots * size_of::<u16>(),
            scratch: Vec::new(),
        };
        if aggregation.group_by().is_none() {
            totals.push_group("");
        }
        totals
    }

    /// Estimates the memory of the groups.
    pub const fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Returns the groups in the order of their values.
    pub fn sorted_groups(&self) -> Vec<&Group> {
        let mut keys: Vec<_> = self.positions.iter().collect();
        keys.sort_unstable();
        keys.into_iter().map(|(_, position)| &self.groups[*position]).collect()
    }

    /// Adds the next page of the aggregation. Without columns, that is the page of a plain count.
    ///
    /// # Errors
    ///
    /// LIMIT_EXCEEDED if the groups are too many or too large; INTERNAL for a malformed page.
    pub fn add_page(&mut self, page: &ReadPage) -> Result<()> {
        if self.aggregation.columns().is_empty() {
            let count = &mut self.groups[0].count;
            *count = count.saturating_add(page.counted).saturating_add(page.items.len() as u64);
            return Ok(());
        }

        if page.counted > 0 {
            self.merge(&page.totals)?;
        }
        for item in &page.items {
            self.add_extract(item.value.as_ref().ok_or_else(malformed)?.bytes())?;
        }
        Ok(())
    }

    /// Adds one document.
    pub(super) fn add_extract(&mut self, extract: &[u8]) -> Result<()> {
        self.merge_group(1, &mut Cursor::new(extract))
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut buffer = Vec::new();
        put_varint(&mut buffer, self.groups.len() as u64);
        for group in &self.groups {
            put_varint(&mut buffer, group.count);
            put_slice(&mut buffer, group.value.as_bytes());
            for cell in &group.cells {
                cell.put(&mut buffer);
            }
        }
        buffer
    }

    /// Adds the totals that [`Self::encode`] wrote. The input is not trusted.
    pub(super) fn merge(&mut self, encoded: &[u8]) -> Result<()> {
        let mut cursor = Cursor::new(encoded);
        let groups = cursor.varint().filter(|groups| *groups <= self.groups_max() as u64);

        for _ in 0..groups.ok_or_else(malformed)? {
            let documents = cursor.varint().ok_or_else(malformed)?;
            self.merge_group(documents, &mut cursor)?;
        }
        if cursor.rest().is_empty() { Ok(()) } else { Err(malformed()) }
    }

    fn merge_group(&mut self, documents: u64, cursor: &mut Cursor<'_>) -> Result<()> {
        let value = cursor.slice().filter(|value| value.len() <= VALUE_BYTES_MAX);
        let position = self.find_or_add_group(value.ok_or_else(malformed)?)?;

        let group = &mut self.groups[position];
        group.count = group.count.checked_add(documents).ok_or_else(malformed)?;
        for (cell, field) in group.cells.iter_mut().zip(self.aggregation.fields()) {
            cell.merge(field, documents, cursor, &mut self.scratch).ok_or_else(malformed)?;
        }
        Ok(())
    }

    fn find_or_add_group(&mut self, value: &[u8]) -> Result<usize> {
        let Some(field) = self.aggregation.group_by() else { return Ok(0) };

        let slot = usize::try_from(xxh3_64(value) % RECENT_SLOTS as u64).expect("a small number");
        let cached = usize::from(self.recent[slot]);
        if self.groups.get(cached).is_some_and(|group| group.value.as_bytes() == value) {
            return Ok(cached);
        }

        let position = self.find_or_add_by_key(field, value)?;
        self.recent[slot] = u16::try_from(position).expect("at most GROUPS_MAX groups");
        Ok(position)
    }

    fn find_or_add_by_key(&mut self, field: &Field, value: &[u8]) -> Result<usize> {
        set_group_key(&mut self.scratch, field, value);
        if let Some(position) = self.positions.get(&self.scratch) {
            return Ok(*position);
        }

        self.check_capacity(value)?;
        let text = str::from_utf8(value).ok().filter(|text| text.is_empty() || is_json(text));
        self.push_group(text.ok_or_else(malformed)?);
        Ok(self.groups.len() - 1)
    }

    /// Adds an empty group, whose key is in `scratch`.
    fn push_group(&mut self, value: &str) {
        let cells: Box<[Cell]> = self.aggregation.fields().iter().map(Cell::new).collect();
        let cell_bytes: usize = cells.iter().map(Cell::memory_bytes).sum();
        self.value_bytes += value.len();
        self.memory_bytes += GROUP_BYTES + self.scratch.len() + value.len() + cell_bytes;

        self.positions.insert(self.scratch.clone(), self.groups.len());
        self.groups.push(Group { value: value.into(), count: 0, cells });
    }

    fn groups_max(&self) -> usize {
        GROUPS_MAX.min(CELLS_MAX / self.aggregation.fields().len().max(1))
    }

    /// Checks that there is space for a further group with `value`.
    fn check_capacity(&self, value: &[u8]) -> Result<()> {
        const LIMIT: &str = "groups of an aggregation";

        let max = self.groups_max();
        if self.groups.len() == max {
            let what = if max == GROUPS_MAX {
                "the result so far".to_owned()
            } else {
                format!("with {} fields, the result so far", self.aggregation.fields().len())
            };
            return Err(Error::limit(LIMIT, &what, max, max + 1, "groups"));
        }

        let bytes = self.value_bytes + value.len();
        if bytes > ALL_VALUES_BYTES_MAX {
            let what = "the text of the groups' values so far";
            return Err(Error::limit(LIMIT, what, ALL_VALUES_BYTES_MAX, bytes, "bytes"));
        }
        Ok(())
    }
}

/// Sets `key` to the sort key of `value`, followed by a hash if unequal values share that sort key.
fn set_group_key(key: &mut Vec<u8>, field: &Field, value: &[u8]) {
    key.clear();
    field.push_sort_key(Some(value).filter(|value| !value.is_empty()), key);

    if !is_exact_sort_key(key) {
        // Only a container is hashed, but the value may be a long string or number.
        let array = [&b"["[..], value, &b"]"[..]].concat();
        field.push_hashed_key(Some(&array), key);
    }
}

fn is_json(text: &str) -> bool {
    serde_json::from_str::<IgnoredAny>(text).is_ok()
}

#[cold]
fn malformed() -> Error {
    Error::new(Reason::Internal, "the partial totals of an aggregation are malformed")
}
