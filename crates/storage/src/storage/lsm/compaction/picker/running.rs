//! The compactions that run, as the picker sees them: the tables that they take, and the places
//! where they put tables.

use std::collections::HashSet;

use super::CompactionPlan;
use crate::storage::lsm::files::{FileNumber, TableFile};
use crate::storage::lsm::level::Span;

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct RunningCompactions {
    jobs: Vec<Job>,
    begun: u64,
}

/// Names a running compaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct JobNumber(u64);

#[derive(Debug)]
struct Job {
    number: JobNumber,
    choice: CompactionPlan,
    /// The numbers of all its tables, for quick lookups.
    tables: HashSet<FileNumber>,
}

impl RunningCompactions {
    /// Registers `choice`, which is about to run. It was chosen beside all others that run.
    pub(crate) fn begin(&mut self, choice: CompactionPlan) -> JobNumber {
        assert!(self.allows(&choice), "a compaction is in the way of another one");
        let tables = choice.tables().map(|table| table.number()).collect();
        self.begun += 1;
        let number = JobNumber(self.begun);
        self.jobs.push(Job { number, choice, tables });
        number
    }

    /// Removes a compaction that has ended. Its result is in the tree, or it has none.
    pub(crate) fn end(&mut self, number: JobNumber) {
        self.jobs.retain(|job| job.number != number);
    }

    /// True if no compaction runs.
    pub(crate) fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    /// True if a compaction has committed its edit already, but still has its tables.
    pub(crate) fn has_obsolete(&self) -> bool {
        self.jobs.iter().any(|job| job.choice.tables().any(|table| table.is_obsolete()))
    }

    /// Returns the number of tables that the compactions take.
    pub(crate) fn tables(&self) -> usize {
        self.jobs.iter().map(|job| job.tables.len()).sum()
    }

    /// True if one of them takes the table.
    pub(crate) fn takes(&self, table: &TableFile) -> bool {
        self.jobs.iter().any(|job| job.tables.contains(&table.number()))
    }

    /// True if one of them may put keys of `span` into `level`.
    pub(crate) fn puts(&self, level: usize, span: Span<'_>) -> bool {
        let into = |job: &&Job| job.choice.to() == Some(level);
        let overlaps = |job: &Job| job.choice.put_spans().iter().any(|put| put.overlaps(span));
        self.jobs.iter().filter(into).any(overlaps)
    }

    /// True if `choice` may run beside them.
    pub(crate) fn allows(&self, choice: &CompactionPlan) -> bool {
        let puts = |to| choice.put_spans().into_iter().any(|span| self.puts(to, span));
        !choice.tables().any(|table| self.takes(table)) && !choice.to().is_some_and(puts)
    }
}
