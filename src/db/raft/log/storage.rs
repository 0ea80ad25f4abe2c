//! Implements openraft's log storage traits. The [parent module](super) documents their durability
//! guarantees.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds, RangeInclusive};
use std::sync::Arc;

use futures::{Stream, stream};
use openraft::errors::LeaderChanged;
use openraft::storage::{
    IOFlushed, LeaderBoundedStreamError, LeaderBoundedStreamResult, LogState, RaftLogReader,
    RaftLogStorage,
};
use openraft::{OptionalSend, RaftTypeConfig};

use super::group::GroupLog;
use super::read::Limit;
use super::{durable_level, io_error};
use crate::injected_bugs::{self, Bug};
use crate::raft::blocking::has_threads;
use crate::raft::types::{Entry, LeaderId, LogId, TypeConfig, Vote};

/// Converts any range bounds to a half-open range.
fn indexes(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(&start) => start,
        Bound::Excluded(&before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(&last) => last.saturating_add(1),
        Bound::Excluded(&end) => end,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}

impl RaftLogReader<TypeConfig> for GroupLog {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<Entry>>
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        self.read(indexes(&range), Limit::NONE)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.state().hard.vote)
    }

    /// Returns no entries if `start` is not in the log. The replication task of a deposed leader
    /// may request purged or truncated entries, and returning entries that start at a different
    /// index would be worse than returning none.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let read = self.read(start..end, Limit::MESSAGE)?;
        let follows = read.first().is_some_and(|entry| entry.log_id.index == start);
        Ok(if follows { read } else { Vec::new() })
    }

    async fn entries_stream<R>(
        &mut self,
        range: R,
    ) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        stream::iter(self.steps(indexes(&range)))
    }

    async fn leader_bounded_stream<R>(
        &mut self,
        leader: LeaderId,
        range: R,
    ) -> impl Stream<Item = LeaderBoundedStreamResult<TypeConfig>> + OptionalSend
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let log = self.clone();
        let steps = self.steps(indexes(&range));

        // Check that the leader has not changed. While that holds, the entries that the iterator
        // has read ahead stay valid, because the log is truncated only after a leader change.
        let leads = move || match log.state().hard.vote {
            Some(vote) if vote.committed && vote.leader_id == leader => Ok(()),
            vote => Err(LeaderChanged::new(leader, vote)),
        };
        stream::iter(bounded(steps, leads))
    }

    /// Returns the id of each leader's last entry in `range`. The trait's documentation specifies
    /// something else, but openraft's calling code and its default implementation expect this
    /// result.
    async fn get_key_log_ids(&mut self, range: RangeInclusive<LogId>) -> io::Result<Vec<LogId>> {
        let first = range.start().index;
        let last = range.end().index;
        Ok(self.state().index.key_log_ids(first..last.saturating_add(1)))
    }
}

/// Yields the entries from `steps` as long as the leadership check `leads` succeeds. If the check
/// fails, yields its error and ends.
fn bounded(
    mut steps: impl Iterator<Item = io::Result<Entry>>,
    leads: impl Fn() -> Result<(), LeaderChanged<TypeConfig>>,
) -> impl Iterator<Item = LeaderBoundedStreamResult<TypeConfig>> {
    let mut changed = false;
    std::iter::from_fn(move || {
        if changed {
            return None;
        }

        let next = leads().and_then(|()| {
            let next = steps.next();
            // Check again, because a new leader may have truncated the entry before it was read.
            leads().map(|()| next)
        });

        match next {
            Ok(next) => Some(next?.map_err(LeaderBoundedStreamError::IoError)),
            Err(error) => {
                changed = true;
                Some(Err(LeaderBoundedStreamError::LeaderChanged(error)))
            }
        }
    })
}

impl RaftLogStorage<TypeConfig> for GroupLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let state = self.state();
        Ok(LogState { last_purged_log_id: state.hard.purged, last_log_id: state.last_log_id() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        if injected_bugs::is(Bug::UnsyncedVote) {
            return self.update_unsynced(|hard| hard.vote = Some(*vote)).map(|_| ());
        }
        self.set_vote(*vote).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.update_unsynced(|hard| hard.committed = committed).map(|_| ())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.committed())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = <TypeConfig as RaftTypeConfig>::Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let last_index = entries.last().map(|entry| entry.log_id.index);
        let Some(last) = self.append_entries(entries)? else {
            callback.io_completed(Ok(()));
            return Ok(());
        };

        let group = Arc::clone(&self.group);
        let flushed = move |outcome: kvstore_storage::wal::Result<()>| {
            if let (Ok(()), Some(last)) = (&outcome, last_index) {
                group.flushes.note(last);
            }
            callback.io_completed(outcome.map_err(io_error));
        };

        if !has_threads() {
            return self.shared.wal.on_level(last, durable_level(), flushed).map_err(io_error);
        }
        self.shared.wal.on_level_deferred(last, durable_level(), flushed).map_err(io_error)?;

        // Start the sync after the other runnable tasks, because one message or round usually has
        // entries for several groups.
        let shared = Arc::downgrade(&self.shared);
        tokio::spawn(async move {
            tokio::task::yield_now().await;
            if let Some(shared) = shared.upgrade() {
                shared.wal.start_deferred();
            }
        });
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.truncate(last.map_or(0, |last| last.index.saturating_add(1))).await
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        self.purge_upto(log_id)
    }
}
