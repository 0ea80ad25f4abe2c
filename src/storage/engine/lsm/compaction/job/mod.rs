//! A compaction job: merges input tables into new tables, and returns the version edit that swaps
//! them. Nothing is visible until that edit is committed, so a job may fail or be aborted at any
//! point. Its output tables are then deleted, or become orphans.
//!
//! Invariants: all entries of a user key go into the same output table. Range deletions are
//! truncated at the output table boundaries, so outputs do not overlap.

mod inputs;
mod outputs;
#[cfg(test)]
mod tests;
mod untouched;

use std::sync::atomic::{AtomicBool, Ordering};

use self::inputs::{Inputs, LowerLevels};
use self::outputs::Outputs;
use super::garbage::NewerTables;
use super::picker::Input;
use super::rules::{KeyRules, Readers};
use crate::engine::lsm::files::{TableDirectory, TableFile};
use crate::engine::lsm::key::KeyHash;
use crate::engine::lsm::options::TableOptions;
use crate::engine::lsm::table::{Fragment, RangeDeletions};
use crate::engine::lsm::version::{Version, VersionEdit};
use crate::engine::{KeyRange, Result};

/// The parameters of one merge.
#[derive(Debug)]
pub(crate) struct Job<'a> {
    /// The directory of the tables.
    pub(crate) directory: &'a TableDirectory,
    /// The version that the compaction was picked from.
    pub(crate) version: &'a Version,
    /// The input tables, newest data first.
    pub(crate) inputs: &'a [Input],
    /// Level of the new tables.
    pub(crate) to: usize,
    /// The snapshots whose data the merge must preserve. Collect them after loading `version`, so
    /// that no snapshot older than `version` is missed.
    pub(crate) readers: &'a Readers,
    /// Layout of the new tables.
    pub(crate) layout: TableOptions,
    /// Target size of an output table.
    pub(crate) table_bytes: u64,
    /// Maximum size of an output table, exceeded only if a single key requires it.
    pub(crate) table_bytes_max: u64,
    /// Set to abort the merge.
    pub(crate) abort: &'a AtomicBool,
}

impl Job<'_> {
    /// Writes and syncs the output tables. Returns the edit that replaces the inputs with them, or
    /// `None` if the merge was aborted. After an abort or an error, the output tables are deleted.
    pub(crate) fn run(&self) -> Result<Option<VersionEdit>> {
        self.run_below(&mut NewerTables::default())
    }

    /// Like [`Self::run`], but also drops the keys that the `newer` tables shadow. Every reader
    /// must see all of those tables.
    pub(crate) fn run_below(&self, newer: &mut NewerTables<'_>) -> Result<Option<VersionEdit>> {
        let flushed = self.version.flushed().clock;
        assert!(
            self.readers.present().clock <= flushed,
            "compaction must not use a clock later than the last flushed write's"
        );

        let (inputs, untouched) = self.split_inputs()?;
        Job { inputs: &inputs, layout: self.layout.clone(), ..*self }.run_around(&untouched, newer)
    }

    /// Merges all inputs into tables that do not overlap the `untouched` tables.
    fn run_around(
        &self,
        untouched: &[&TableFile],
        newer: &mut NewerTables<'_>,
    ) -> Result<Option<VersionEdit>> {
        let mut outputs = Outputs::new(self, untouched);
        match self.merge(&mut outputs, newer) {
            Ok(true) => Ok(Some(self.edit(outputs))),
            Ok(false) => {
                outputs.remove();
                Ok(None)
            }
            Err(error) => {
                outputs.remove();
                Err(error)
            }
        }
    }

    fn edit(&self, outputs: Outputs<'_>) -> VersionEdit {
        let numbers = |input: &Input| {
            let level = input.level;
            input.tables.iter().map(move |table| (level, table.number())).collect::<Vec<_>>()
        };
        VersionEdit {
            added: outputs.into_tables(),
            removed: self.inputs.iter().flat_map(numbers).collect(),
            flushed: None,
        }
    }

    /// Returns false if the merge was aborted.
    fn merge(&self, outputs: &mut Outputs<'_>, newer: &mut NewerTables<'_>) -> Result<bool> {
        let deletions = self.range_deletions()?;
        outputs.set_range_deletions(self.kept_deletions(&deletions));

        let mut inputs = Inputs::open(self.inputs)?;
        let mut deeper = LowerLevels::new(self.version, self.to);
        let mut deletions = deletions.fragments().iter().peekable();
        let mut key = Vec::new();

        while let Some(first) = inputs.entry() {
            if self.abort.load(Ordering::Relaxed) {
                return Ok(false);
            }

            key.clear();
            key.extend_from_slice(first.key);
            outputs.begin_key(&first)?;

            while deletions.next_if(|fragment| *fragment.end <= *key).is_some() {}
            let covering = match deletions.peek() {
                Some(fragment) if *fragment.start <= *key => &fragment.seqnos[..],
                _ => &[],
            };
            // In level 0, an older table of the same level may contain the key.
            let is_last = self.to > 0 && !deeper.may_hold(&key);
            let mut rules = KeyRules::new(self.readers, covering, is_last);
            let hash = KeyHash::of(&key);
            let is_shadowed = newer.shadow(&key, hash)?;

            while let Some(entry) = inputs.entry().filter(|entry| entry.key == key) {
                if !is_shadowed && let Some(kept) = rules.next(&entry) {
                    outputs.add(&kept, hash)?;
                }
                inputs.next()?;
            }
        }

        outputs.finish()?;
        Ok(true)
    }

    /// Returns the range deletions of all inputs.
    fn range_deletions(&self) -> Result<RangeDeletions> {
        let mut all = Vec::new();
        for table in self.inputs.iter().flat_map(|input| &input.tables) {
            if table.properties().range_deletions == 0 {
                continue;
            }
            for Fragment { start, end, seqnos } in table.table()?.range_deletions().fragments() {
                all.extend(seqnos.iter().map(|&seqno| (start.to_vec(), end.to_vec(), seqno)));
            }
        }
        Ok(RangeDeletions::fragment(&all))
    }

    /// Returns the range deletions that must be written to the output.
    fn kept_deletions(&self, deletions: &RangeDeletions) -> Vec<Fragment> {
        let deeper = &self.version.levels()[self.to + 1..];
        let kept = |fragment: &Fragment| {
            let Fragment { start, end, seqnos } = fragment.clone();
            let span = KeyRange::new(&start, Some(&end)).into();
            let is_last = self.to > 0 && deeper.iter().all(|level| level.range(span).is_empty());
            let seqnos = self.readers.keep_deletions(&seqnos, is_last);
            (!seqnos.is_empty()).then(|| Fragment { start, end, seqnos: seqnos.into() })
        };
        deletions.fragments().iter().filter_map(kept).collect()
    }
}
