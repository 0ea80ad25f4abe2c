//! Index-only totals: adds up the sort keys in index entries instead of reading their documents.
//!
//! A sort key determines a number exactly, but not how a document spells a value. A group must show
//! the text of its first document in key order, so that one document is still read.

use std::collections::HashMap;

use kvstore_core::error::Result;
use kvstore_json::{Collation, Field, is_exact_sort_key, push_number_of_sort_key};
use kvstore_storage::util::coding::{Cursor, put_slice};

use super::cell::Cell;
use super::decimal::Decimal;
use super::{Aggregation, GROUP_BYTES, Totals, malformed, set_group_key};

/// The totals of one shard's matches, which may be added in any order.
pub(in crate::router) struct EntryTotals<'a> {
    aggregation: &'a Aggregation,
    /// For each column, the position of its field in the index.
    fields: Vec<usize>,
    groups: Vec<EntryGroup>,
    /// The position in `groups` for each sort key of the grouping field.
    positions: HashMap<Vec<u8>, usize>,
    memory_bytes: usize,
    extract: Vec<u8>,
    scratch: Vec<u8>,
}

/// The totals of matches that have the same value. Several may belong to one group of the result.
pub(in crate::router) struct EntryGroup {
    /// The lowest key of the matches, without the index's scope.
    pub(in crate::router) first_key: Vec<u8>,
    count: u64,
    cells: Box<[Cell]>,
}

impl Aggregation {
    /// Returns the position of each column among the `indexed` fields, if their keys determine all
    /// columns. The minimum and maximum of a time are texts, which no key determines.
    pub(in crate::router) fn positions_in(&self, indexed: &[Field]) -> Option<Vec<usize>> {
        if self.fields().iter().any(|field| field.collation() == Collation::Time) {
            return None;
        }

        let position = |column: &Field| {
            indexed.iter().position(|field| {
                let is_fine_enough =
                    [Collation::Sensitive, column.collation()].contains(&field.collation());
                field.pointer() == column.pointer() && !field.is_each() && is_fine_enough
            })
        };
        self.columns().iter().map(position).collect()
    }
}

impl<'a> EntryTotals<'a> {
    /// Returns `None` unless an index with the fields `indexed` has all columns.
    pub(in crate::router) fn new(aggregation: &'a Aggregation, indexed: &[Field]) -> Option<Self> {
        Some(Self {
            aggregation,
            fields: aggregation.positions_in(indexed)?,
            groups: Vec::new(),
            positions: HashMap::new(),
            memory_bytes: 0,
            extract: Vec::new(),
            scratch: Vec::new(),
        })
    }

    /// Estimates the memory of the groups.
    pub(in crate::router) const fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Adds a match, given the `sort_keys` of its entry. Returns false, and adds nothing, if they do
    /// not determine its columns, for example because a value is truncated or an array.
    pub(in crate::router) fn add_entry(&mut self, key: &[u8], sort_keys: &[&[u8]]) -> Result<bool> {
        let is_grouped = self.aggregation.group_by().is_some();
        let group_key = if is_grouped { sort_keys[self.fields[0]] } else { &[] };
        if is_grouped && !is_exact_sort_key(group_key) {
            return Ok(false);
        }

        self.extract.clear();
        for field in &self.fields[usize::from(is_grouped)..] {
            self.scratch.clear();
            if push_number_of_sort_key(sort_keys[*field], &mut self.scratch).is_none() {
                return Ok(false);
            }

            self.extract.push((!self.scratch.is_empty()).into());
            if !self.scratch.is_empty() {
                let Ok(number) = Decimal::parse(&self.scratch) else { return Ok(false) };
                number.put(&mut self.extract);
            }
        }

        self.add(key, group_key, 0)?;
        Ok(true)
    }

    /// Adds a match, given the `extract` of its document.
    pub(in crate::router) fn add_extract(&mut self, key: &[u8], extract: &[u8]) -> Result<()> {
        let mut cursor = Cursor::new(extract);
        let value = cursor.slice().ok_or_else(malformed)?;

        // The marker separates these keys from the index's, whose collation or direction may differ.
        let mut group_key = Vec::new();
        if let Some(field) = self.aggregation.group_by() {
            set_group_key(&mut group_key, field, value);
            group_key.insert(0, 0);
        }

        extract.clone_into(&mut self.extract);
        self.add(key, &group_key, extract.len() - cursor.rest().len())
    }

    /// Adds the cells in `self.extract`, which begin at `start`.
    fn add(&mut self, key: &[u8], group_key: &[u8], start: usize) -> Result<()> {
        let known = self.positions.get(group_key).copied();
        let position = known.unwrap_or_else(|| self.push_group(key, group_key));

        let group = &mut self.groups[position];
        group.count += 1;
        if key < &group.first_key[..] {
            self.memory_bytes += key.len().saturating_sub(group.first_key.capacity());
            key.clone_into(&mut group.first_key);
        }

        let mut cursor = Cursor::new(&self.extract[start..]);
        for (cell, field) in group.cells.iter_mut().zip(self.aggregation.fields()) {
            cell.merge(field, 1, &mut cursor, &mut self.scratch).ok_or_else(malformed)?;
        }
        Ok(())
    }

    fn push_group(&mut self, key: &[u8], group_key: &[u8]) -> usize {
        let cells: Box<[Cell]> = self.aggregation.fields().iter().map(Cell::new).collect();
        let cell_bytes: usize = cells.iter().map(Cell::memory_bytes).sum();
        self.memory_bytes += GROUP_BYTES + key.len() + group_key.len() + cell_bytes;

        self.positions.insert(group_key.to_vec(), self.groups.len());
        self.groups.push(EntryGroup { first_key: key.to_vec(), count: 0, cells });
        self.groups.len() - 1
    }

    pub(in crate::router) fn groups(&self) -> &[EntryGroup] {
        &self.groups
    }
}

impl Totals<'_> {
    /// True if [`Self::add_entry_group`] needs the extract of the group's first document.
    pub(in crate::router) fn is_grouped(&self) -> bool {
        self.aggregation.group_by().is_some()
    }

    /// Adds `group`, whose first document has `extract`. Groups must be added in key order.
    pub(in crate::router) fn add_entry_group(
        &mut self,
        group: &EntryGroup,
        extract: &[u8],
    ) -> Result<()> {
        let mut encoded = Vec::new();
        put_slice(&mut encoded, Cursor::new(extract).slice().unwrap_or_default());
        for cell in &group.cells {
            cell.put(&mut encoded);
        }
        self.merge_group(group.count, &mut Cursor::new(&encoded))
    }
}
