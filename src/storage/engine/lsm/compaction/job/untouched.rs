//! Finds the tables of a merge's output level that can stay as they are.
//!
//! The picker sees only the key bounds of tables. Every flush has metadata keys at the start of the
//! key space, so its bounds include many tables that it has no keys for, such as older append-only
//! tables, or all earlier tables of a load in key order.

use std::sync::Arc;

use super::Job;
use crate::engine::Result;
use crate::engine::lsm::append_only;
use crate::engine::lsm::compaction::picker::{Input, has_garbage};
use crate::engine::lsm::files::TableFile;
use crate::engine::lsm::level::Span;

/// A table below the target size divided by this number is merged anyway, so that small tables do
/// not accumulate.
const SMALL_TABLE_DIVISOR: u64 = 4;

impl<'a> Job<'a> {
    /// Divides the inputs into the tables to merge, and the tables to leave in the output level.
    pub(super) fn split_inputs(&self) -> Result<(Vec<Input>, Vec<&'a TableFile>)> {
        let (newer, older) = match self.inputs {
            [newer, older] if older.level == self.to => (newer, older),
            inputs => return Ok((inputs.to_vec(), Vec::new())),
        };

        let mut tables = Vec::new();
        let mut untouched = Vec::new();
        for table in &older.tables {
            if self.is_worth_keeping(table) && !is_touched(table, newer)? {
                untouched.push(&**table);
            } else {
                tables.push(Arc::clone(table));
            }
        }

        let mut merged = vec![newer.clone()];
        if !tables.is_empty() {
            merged.push(Input { level: self.to, tables });
        }
        Ok((merged, untouched))
    }

    fn is_worth_keeping(&self, table: &TableFile) -> bool {
        let properties = table.properties();
        let is_large = if append_only::contains(table) {
            properties.raw_bytes() >= append_only::table_bytes_min(self.table_bytes_max)
        } else {
            table.size_bytes() >= self.table_bytes / SMALL_TABLE_DIVISOR
        };
        is_large && !has_garbage(properties, self.readers.oldest().clock)
    }
}

/// True if `newer` has an entry or a range deletion within the bounds of `table`.
fn is_touched(table: &TableFile, newer: &Input) -> Result<bool> {
    for newer in &newer.tables {
        if Span::of(table).has_writes_in(newer)? {
            return Ok(true);
        }
    }
    Ok(false)
}
