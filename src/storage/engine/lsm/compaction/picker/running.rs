//! Tracks the input tables and output key ranges of running compactions, so that the picker can
//! avoid conflicts.

use std::collections::HashSet;

use super::CompactionPlan;
use crate::engine::lsm::files::{FileNumber, TableFile};
use crate::engine::lsm::level::Span;

/// The running compactions of one engine.
#[derive(Debug, Default)]
pub(crate) struct RunningCompactions {
    jobs: Vec<Job>,
    begun: u64,
}

/// Identifies a running compaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct JobNumber(u64);

#[derive(Debug)]
struct Job {
    number: JobNumber,
    choice: CompactionPlan,
    /// The file numbers of the compaction's input tables, for quick lookups.
    tables: HashSet<FileNumber>,
}

impl RunningCompactions {
    /// Registers a plan that is about to run. It must not conflict with any running compaction.
    pub(crate) fn begin(&mut self, choice: CompactionPlan) -> JobNumber {
        assert!(self.allows(&choice), "compaction conflicts with a running one");
        let tables = choice.tables().map(|table| table.number()).collect();
        self.begun += 1;
        let number = JobNumber(self.begun);
        self.jobs.push(Job { number, choice, tables });
        number
    }

    /// Unregisters a compaction that has committed or failed.
    pub(crate) fn end(&mut self, number: JobNumber) {
        self.jobs.retain(|job| job.number != number);
    }

    /// True if no compaction runs.
    pub(crate) fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    /// True if a compaction has committed its edit but still references its input tables.
    pub(crate) fn has_obsolete(&self) -> bool {
        self.jobs.iter().any(|job| job.choice.tables().any(|table| table.is_obsolete()))
    }

    /// Returns the total number of input tables.
    pub(crate) fn tables(&self) -> usize {
        self.jobs.iter().map(|job| job.tables.len()).sum()
    }

    /// True if `table` is an input of a running compaction.
    pub(crate) fn has_input(&self, table: &TableFile) -> bool {
        self.jobs.iter().any(|job| job.tables.contains(&table.number()))
    }

    /// True if a running compaction may write keys within `span` to `level`.
    pub(crate) fn has_output_overlapping(&self, level: usize, span: Span<'_>) -> bool {
        let into = |job: &&Job| job.choice.to() == Some(level);
        let overlaps = |job: &Job| job.choice.put_spans().iter().any(|put| put.overlaps(span));
        self.jobs.iter().filter(into).any(overlaps)
    }

    /// True if `choice` does not conflict with any running compaction.
    pub(crate) fn allows(&self, choice: &CompactionPlan) -> bool {
        let puts =
            |to| choice.put_spans().into_iter().any(|span| self.has_output_overlapping(to, span));
        !choice.tables().any(|table| self.has_input(table)) && !choice.to().is_some_and(puts)
    }
}
