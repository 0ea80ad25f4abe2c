//! The log's read path: entries come from the tail cache if possible, and otherwise from the WAL.
//!
//! A read is planned under the group's lock (a [`Plan`]), so it sees a consistent view of the log,
//! and then reads the disk without the lock. If a concurrent purge removes a planned record, the
//! read is planned again. A concurrent truncation is harmless, because the truncated records stay
//! in the WAL.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;

use bytes::Bytes;
use kvstore_storage::wal::{self, Position};

use super::group::GroupLog;
use super::record::{ENTRIES, RECORD_ENTRIES_MAX, decode_entries};
use super::{corruption_error, io_error};
use crate::raft::blocking::blocking;
use crate::raft::encoding::entry_bytes;
use crate::raft::types::Entry;

/// Maximum bytes of entries per read for a follower or the state machine. A single entry may exceed
/// this.
pub const READ_BYTES_MAX: usize = 1 << 20;

/// Limits for one read. The first entry is always returned, even if it exceeds them.
#[derive(Debug, Clone, Copy)]
pub(super) struct Limit {
    entries: usize,
    bytes: usize,
}

impl Limit {
    /// No limit.
    pub(super) const NONE: Self = Self { entries: usize::MAX, bytes: usize::MAX };
    /// The limit for one AppendEntries request. The caller limits the number of entries.
    pub(super) const MESSAGE: Self = Self { entries: usize::MAX, bytes: READ_BYTES_MAX };
    /// The limit for one batch of a streaming read.
    pub(super) const STEP: Self = Self { entries: RECORD_ENTRIES_MAX, bytes: READ_BYTES_MAX };
}

/// The records and cached entries that a read will return, chosen under the group's lock.
struct Plan {
    /// Index of the first planned entry.
    first: u64,
    /// The records to read, each as its WAL position, the index of its first entry, and the index
    /// range to return from it.
    records: Vec<(Position, u64, Range<u64>)>,
    /// The cached entries that follow these records.
    cached: Vec<Entry>,
}

/// The entries that one read has collected so far, and the size limit of that read.
struct ReadBatch {
    entries: Vec<Entry>,
    bytes: usize,
    limit: Limit,
}

impl ReadBatch {
    const fn within(limit: Limit) -> Self {
        Self { entries: Vec::new(), bytes: 0, limit }
    }

    /// Adds `entry` if it fits within the limit. Returns true if it was added.
    fn push(&mut self, entry: Entry) -> bool {
        let bytes = self.bytes.saturating_add(entry_bytes(&entry));
        let full = self.entries.len() >= self.limit.entries || bytes > self.limit.bytes;
        if full && !self.entries.is_empty() {
            return false;
        }

        debug_assert!(
            self.entries.last().is_none_or(|last| last.log_id.index + 1 == entry.log_id.index),
            "a read returns consecutive entries"
        );
        self.bytes = bytes;
        self.entries.push(entry);
        true
    }
}

impl GroupLog {
    /// Returns the entries in `range`, or the prefix of them that fits within `limit`. Indexes that
    /// are not in the log are skipped.
    pub(super) fn read(&self, range: Range<u64>, limit: Limit) -> io::Result<Vec<Entry>> {
        loop {
            let plan = self.plan(&range, limit);
            let first = plan.first;
            let read = if plan.records.is_empty() {
                Ok(plan.cached)
            } else {
                blocking(|| self.execute_plan(plan, limit))
            };

            return match read {
                // A concurrent purge has removed a planned record, so plan the read again.
                Err(wal::Error::Invalid(_)) if self.state().index.first() > first => continue,
                read => read.map_err(io_error),
            };
        }
    }

    fn plan(&self, range: &Range<u64>, limit: Limit) -> Plan {
        let state = self.state();
        let log = state.index.range();
        let cached = state.tail.first().unwrap_or(u64::MAX);
        let first = range.start.max(log.start);
        let end = range.end.min(log.end);
        let mut plan = Plan { first, records: Vec::new(), cached: Vec::new() };
        if first >= end {
            return plan;
        }

        let mut bytes = 0u64;
        let mut entries = 0u64;
        for (span, of) in state.index.spans(first..end.min(cached)) {
            if bytes >= limit.bytes as u64 || entries >= limit.entries as u64 {
                return plan;
            }
            // If the read starts in the middle of a record, that record does not count towards the
            // byte limit, because the read may return only a few of the record's bytes.
            bytes += if of.start == span.first { span.bytes } else { 0 };
            entries += of.end - of.start;
            plan.records.push((span.position, span.first, of));
        }

        let mut taken = ReadBatch::within(limit);
        for entry in state.tail.from(first) {
            if entry.log_id.index >= end || !taken.push(entry.clone()) {
                break;
            }
        }
        plan.cached = taken.entries;
        plan
    }

    fn execute_plan(&self, plan: Plan, limit: Limit) -> wal::Result<Vec<Entry>> {
        let mut taken = ReadBatch::within(limit);
        for (position, first, of) in plan.records {
            let wanted = of.end - of.start;
            let skipped = of.start - first;
            let entries = self.read_record(position, first, &of)?.into_iter();
            for (entry, _) in entries.skip(index_in(skipped)).zip(0..wanted) {
                if !taken.push(entry) {
                    return Ok(taken.entries);
                }
            }
        }

        for entry in plan.cached {
            if !taken.push(entry) {
                break;
            }
        }
        Ok(taken.entries)
    }

    /// Reads the WAL record at `position`. Checks that its first entry has the log index `first`,
    /// and that it contains every entry of the requested index range (the `of` parameter).
    fn read_record(
        &self,
        position: Position,
        first: u64,
        of: &Range<u64>,
    ) -> wal::Result<Vec<Entry>> {
        let record = self.shared.wal.read(position)?;
        let refuse =
            |detail: &str| corruption_error(self.shared.wal.dir(), position, self.group.id, detail);
        if record.owner != self.group.owner() || record.kind != ENTRIES {
            return Err(refuse("expected a log record with entries of this Raft group"));
        }

        let entries = decode_entries(&Bytes::from(record.body));
        let entries = entries.map_err(|what| refuse(&format!("malformed {what} record")))?;

        let has = entries.first().is_some_and(|entry| entry.log_id.index == first)
            && entries.last().is_some_and(|entry| entry.log_id.index + 1 >= of.end);
        if !has {
            let Range { start, end } = of;
            return Err(refuse(&format!("the record does not contain entries {start}..{end}")));
        }
        Ok(entries)
    }

    /// Returns the entries from `first` to the current end of the log.
    pub(crate) fn entries(&self, first: u64) -> impl Iterator<Item = io::Result<Entry>> {
        self.steps(first..self.end())
    }

    /// Returns the entries in `range` that the log has.
    pub(crate) fn entries_within(
        &self,
        range: Range<u64>,
    ) -> impl Iterator<Item = io::Result<Entry>> {
        self.steps(range)
    }

    /// Returns an iterator over the entries in `range`, which reads them in batches and ends after
    /// an error.
    pub(super) fn steps(&self, range: Range<u64>) -> Steps {
        Steps { log: self.clone(), rest: range, step: VecDeque::new(), begun: false }
    }
}

/// Converts an entry's offset within a record to `usize`, which always fits.
fn index_in(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

/// The batching iterator returned by [`GroupLog::steps`].
#[derive(Debug)]
pub(super) struct Steps {
    log: GroupLog,
    /// The entries that are still to be read.
    rest: Range<u64>,
    step: VecDeque<Entry>,
    begun: bool,
}

impl Steps {
    fn read(&mut self) -> io::Result<()> {
        let read = self.log.read(self.rest.clone(), Limit::STEP)?;
        let (Some(first), Some(last)) = (read.first(), read.last()) else {
            // openraft's state machine worker keeps running after `shutdown` if it has entries to
            // apply. Reading from a removed group must return an error, because the worker would
            // otherwise report the unread entries as applied.
            if self.log.state().forgotten {
                let detail = format!("the replica of {} was removed from this node", self.log.id());
                return Err(io::Error::new(io::ErrorKind::NotFound, detail));
            }
            self.rest = 0..0;
            return Ok(());
        };

        let first = first.log_id.index;
        let start = self.rest.start;
        if self.begun && first != start {
            let detail = format!("{}: entry {start} was purged while it was read", self.log.id());
            return Err(io::Error::new(io::ErrorKind::NotFound, detail));
        }

        self.begun = true;
        self.rest.start = last.log_id.index + 1;
        self.step = read.into();
        Ok(())
    }
}

impl Iterator for Steps {
    type Item = io::Result<Entry>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.step.is_empty()
            && !self.rest.is_empty()
            && let Err(error) = self.read()
        {
            self.rest = 0..0;
            return Some(Err(error));
        }
        self.step.pop_front().map(Ok)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kvstore_storage::util::fs::sim::SimFileSystem;

    use super::*;
    use crate::raft::log::tests::{append, entry, now, opened};
    use crate::raft::log::{GroupId, LogStore};

    const GROUP: GroupId = GroupId(1);

    /// Returns three logs with entries of the given lengths. The first log caches no entries, the
    /// second caches some, and the third caches all.
    fn logs(lengths: &[usize]) -> impl Iterator<Item = (LogStore, GroupLog)> {
        [0, 1 << 20, 1 << 30].into_iter().map(move |cache_bytes| {
            let store = opened(&Arc::new(SimFileSystem::new(1)), cache_bytes);
            let log = store.group(GROUP);
            let entries = (0..).zip(lengths).map(|(index, &length)| entry(1, index, length));
            drop(append(&log, entries.collect()).expect("appended"));
            (store, log)
        })
    }

    fn indexes(entries: &[Entry]) -> Vec<u64> {
        entries.iter().map(|entry| entry.log_id.index).collect()
    }

    #[test]
    fn read_returns_at_most_a_mebibyte_but_at_least_one_entry() {
        let lengths: Vec<_> = [200_000; 20].into_iter().chain([3 << 20, 10]).collect();
        for (_store, log) in logs(&lengths) {
            let read = |from| indexes(&log.read(from..u64::MAX, Limit::MESSAGE).expect("read"));
            assert_eq!(read(0), [0, 1, 2, 3, 4], "1 MiB and no more");
            assert_eq!(read(17), [17, 18, 19]);
            assert_eq!(read(20), [20], "an oversized entry is returned by itself");
            assert_eq!(read(21), [21]);
            assert_eq!(read(22), [0; 0]);
            let all = log.read(3..21, Limit::NONE).expect("read");
            assert_eq!(indexes(&all), (3..21).collect::<Vec<_>>());
        }
    }

    #[test]
    fn stream_buffers_at_most_one_batch() {
        for lengths in [vec![10; 2000], vec![50_000; 100]] {
            for (_store, log) in logs(&lengths) {
                let mut steps = log.steps(0..u64::MAX);
                let mut next = 0;
                while let Some(entry) = steps.next() {
                    assert_eq!(entry.expect("read").log_id.index, next);
                    next += 1;
                    let bytes: usize = steps.step.iter().map(entry_bytes).sum();
                    assert!(steps.step.len() < RECORD_ENTRIES_MAX && bytes <= READ_BYTES_MAX);
                }
                assert_eq!(next, lengths.len() as u64);
            }
        }
    }

    #[test]
    fn stream_fails_when_its_next_entry_was_purged() {
        for (_store, log) in logs(&[10; 1000]) {
            let mut steps = log.steps(5..900);
            assert_eq!(steps.next().expect("some").expect("read").log_id.index, 5);
            log.purge_upto(entry(1, 400, 0).log_id).expect("purged");
            let error = steps.find_map(Result::err).expect("a hole");
            assert_eq!(error.kind(), io::ErrorKind::NotFound, "{error}");
            assert!(steps.next().is_none());
            // If entries were purged before the iterator's first read, it skips them without an
            // error.
            let rest: io::Result<Vec<_>> = log.steps(5..403).collect();
            assert_eq!(indexes(&rest.expect("read")), [401, 402]);
        }
    }

    #[test]
    fn limited_read_is_empty_if_its_first_entry_is_missing() {
        use openraft::storage::RaftLogReader as _;
        for (_store, mut log) in logs(&[10; 20]) {
            log.purge_upto(entry(1, 4, 0).log_id).expect("purged");
            let mut read =
                |from| indexes(&now(log.limited_get_log_entries(from, 9)).expect("read"));
            assert_eq!(read(4), [0; 0]);
            assert_eq!(read(5), [5, 6, 7, 8]);
            assert_eq!(read(9), [0; 0]);
        }
    }
}
