//! Writes a compaction's output tables, and chooses boundaries that keep later compactions cheap.
//! As in LevelDB, the tables in the level below the output level are called grandparents.
//!
//! A new table is started before a key in these cases:
//!
//! * The current table has reached the target size, or would exceed the maximum with the next
//!   entry.
//! * The key crosses a grandparent boundary, and the table has at least half the target size.
//!   Aligned boundaries keep a later merge from rewriting grandparents that it only partly
//!   overlaps.
//! * The key crosses a grandparent boundary, and the table already overlaps too many grandparent
//!   bytes for a cheap merge.
//! * The key is past a fence, which no output may cross. Fences are at the tables that the merge
//!   leaves untouched, and in the last level at the bounds of the append-only keys.

use std::iter::Peekable;
use std::sync::Arc;
use std::vec;

use super::Job;
use crate::engine::Result;
use crate::engine::lsm::append_only;
use crate::engine::lsm::files::{FileNumber, TableFile};
use crate::engine::lsm::key::{InternalEntry, KeyHash};
use crate::engine::lsm::level::Span;
use crate::engine::lsm::table::{Fragment, TableBuilder};
use crate::engine::lsm::version::{AddedTable, LAST_LEVEL};

/// Limits how many bytes of the next deeper level one output table may overlap. The limit is this
/// number times the target table size.
const GRANDPARENT_TABLES_MAX: u64 = 10;

/// Splits the merged entries and range deletions into output tables.
pub(super) struct Outputs<'a> {
    // Immutable.
    job: &'a Job<'a>,
    grandparents: &'a [Arc<TableFile>],
    // Output tables.
    /// The file numbers of all output tables, including an unfinished one.
    numbers: Vec<FileNumber>,
    finished: Vec<AddedTable>,
    builder: Option<TableBuilder>,
    // Progress through the key space.
    /// The fences that have not been passed yet, in key order.
    fences: Peekable<vec::IntoIter<&'a [u8]>>,
    /// Range deletions that have not been written yet.
    deletions: Peekable<vec::IntoIter<Fragment>>,
    /// Index of the first grandparent (a table one level below the output level) that ends at or
    /// after the last key written.
    ahead: usize,
    /// Estimates how many bytes of the next deeper level the current output table overlaps. A table
    /// in that level is counted once the merge has passed the table's last key.
    passed_bytes: u64,
}

impl<'a> Outputs<'a> {
    pub(super) fn new(job: &'a Job<'a>, untouched: &[&'a TableFile]) -> Self {
        let mut fences: Vec<_> = untouched.iter().map(|table| Span::of(table).start).collect();
        if job.to == LAST_LEVEL {
            fences.push(append_only::END);
            // Keep the rest of a partly deleted table separate, so that it can be dropped later.
            if append_only::size_bytes(job.version) > 0 {
                fences.push(append_only::START);
            }
        }
        fences.sort_unstable();

        let grandparents = job.version.levels().get(job.to + 1).map_or(&[][..], |l| l.tables());
        Self {
            job,
            grandparents,
            numbers: Vec::new(),
            finished: Vec::new(),
            builder: None,
            fences: fences.into_iter().peekable(),
            deletions: Vec::new().into_iter().peekable(),
            ahead: 0,
            passed_bytes: 0,
        }
    }

    /// Sets the range deletions to write, in key order.
    pub(super) fn set_range_deletions(&mut self, deletions: Vec<Fragment>) {
        self.deletions = deletions.into_iter().peekable();
    }

    /// Starts a new user key, whose newest entry is `entry`. A new output table may only start
    /// here, so that all versions of a key stay in one table.
    pub(super) fn begin_key(&mut self, entry: &InternalEntry<'_>) -> Result<()> {
        while let Some(fence) = self.fences.next_if(|fence| *fence <= entry.key) {
            self.cut(Some(fence))?;
        }

        let passed = self.pass_grandparents(entry.key);
        let Some(builder) = &self.builder else {
            // Reset the overlap count, because the next output table starts after the deeper-level
            // tables that were counted so far.
            self.passed_bytes = 0;
            return Ok(());
        };
        let (size, job) = (builder.size_bytes(), self.job);
        let with_entry = size + (entry.key.len() + entry.value.len()) as u64;
        let wide = self.passed_bytes > GRANDPARENT_TABLES_MAX * job.table_bytes;
        let at_border = passed && (wide || size >= job.table_bytes / 2);
        if at_border || size >= job.table_bytes || with_entry > job.table_bytes_max {
            self.cut(Some(entry.key))?;
        }
        Ok(())
    }

    /// Adds a retained entry of the current key.
    pub(super) fn add(&mut self, entry: &InternalEntry<'_>, hash: KeyHash) -> Result<()> {
        self.builder()?.add(entry, hash)
    }

    /// Finishes the last output table, and writes the remaining range deletions.
    pub(super) fn finish(&mut self) -> Result<()> {
        while let Some(fence) = self.fences.next() {
            self.cut(Some(fence))?;
        }
        self.cut(None)
    }

    /// Finishes the current output table, including the range deletions before `key`. If `key` is
    /// `None`, this is the last table and gets all remaining range deletions.
    fn cut(&mut self, key: Option<&[u8]>) -> Result<()> {
        while let Some(fragment) = self.next_deletion(key) {
            let builder = self.builder()?;
            for &seqno in &fragment.seqnos {
                builder.add_range_deletion(&fragment.start, &fragment.end, seqno)?;
            }
        }
        self.passed_bytes = 0;
        let Some(builder) = self.builder.take() else { return Ok(()) };
        let number = *self.numbers.last().expect("every builder has a file number");
        let metadata = builder.finish()?;
        self.finished.push(AddedTable { level: self.job.to, number, metadata });
        Ok(())
    }

    /// Returns the next range deletion, or the part of it that lies before `key`.
    fn next_deletion(&mut self, key: Option<&[u8]>) -> Option<Fragment> {
        let Some(key) = key else { return self.deletions.next() };
        let fragment = self.deletions.peek_mut().filter(|fragment| *fragment.start < *key)?;
        if *fragment.end <= *key {
            return self.deletions.next();
        }
        let before = Fragment { end: key.into(), ..fragment.clone() };
        fragment.start = key.into();
        Some(before)
    }

    /// Advances to `key`. Returns true if that crosses the end of a table in the level below the
    /// output level.
    fn pass_grandparents(&mut self, key: &[u8]) -> bool {
        let before = self.ahead;
        while let Some(table) = self.grandparents.get(self.ahead) {
            if !Span::of(table).is_before(key) {
                break;
            }
            self.passed_bytes += table.size_bytes();
            self.ahead += 1;
        }
        self.ahead > before
    }

    fn builder(&mut self) -> Result<&mut TableBuilder> {
        match &mut self.builder {
            Some(builder) => Ok(builder),
            empty => {
                let Job { directory, layout, .. } = self.job;
                let (number, uid) = directory.allocate();
                self.numbers.push(number);
                let path = directory.table_path(number);
                let builder = TableBuilder::create(directory.fs(), &path, uid, layout.clone())?;
                Ok(empty.insert(builder))
            }
        }
    }

    /// Returns the tables that were written.
    pub(super) fn into_tables(self) -> Vec<AddedTable> {
        self.finished
    }

    /// Deletes the output tables. A file that cannot be deleted is left as an orphan, which the
    /// next open removes.
    pub(super) fn remove(self) {
        for number in self.numbers {
            let _ = self.job.directory.remove(&number.table_name());
        }
    }
}
