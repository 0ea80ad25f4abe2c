//! In-memory index of one group's log, which maps each entry to its WAL record and to the leader
//! that proposed it.
//!
//! The index is rebuilt by replay. It uses about 30 bytes per record and nothing per entry.
//!
//! Invariants:
//!
//! * `first <= end`.
//! * Spans have increasing indexes and positions, and the last span starts before `end`.
//! * If the log has entries, `leaders` has one element per leader change, and its first element
//!   starts at or before `first`.
//! * The spans cover all entries down to `first`, except during an unfinished replay
//!   ([`Index::first_missing`]).

use std::collections::VecDeque;
use std::ops::Range;

use kvstore_storage::wal::Position;

use crate::raft::types::{LeaderId, LogId};

/// The location of one WAL record that holds log entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Span {
    /// Log index of the record's first entry, even if that entry was purged or truncated. The
    /// record's entries are obsolete if they precede the start of the log, or if their index is at
    /// least the `first` of the next record.
    pub(super) first: u64,
    pub(super) position: Position,
    /// Size of the record's body in bytes.
    pub(super) bytes: u64,
}

/// A sequence of consecutive log entries that one leader proposed, starting at index `first`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct LeaderSpan {
    first: u64,
    leader: LeaderId,
}

/// Maps the log indexes `first..end` to WAL records and leader ids.
#[derive(Debug, Clone, Default)]
pub(super) struct Index {
    first: u64,
    end: u64,
    spans: VecDeque<Span>,
    leaders: VecDeque<LeaderSpan>,
    /// Total size in bytes of the WAL records in `spans`.
    bytes: u64,
}

impl Index {
    /// Creates the index of an empty log whose next entry will have the log index `first`.
    pub(super) fn beginning_at(first: u64) -> Self {
        Self { first, end: first, ..Self::default() }
    }

    /// Returns an index for the log entries in `range`, without the locations of their WAL records,
    /// because replay has not seen those records.
    pub(super) fn unseen(range: Range<u64>) -> Self {
        Self { first: range.start, end: range.end, ..Self::default() }
    }

    /// Returns the index of the first entry. For an empty log, returns the index of the next entry
    /// to be appended.
    pub(super) const fn first(&self) -> u64 {
        self.first
    }

    /// Returns the index of the next entry.
    pub(super) const fn end(&self) -> u64 {
        self.end
    }

    pub(super) const fn range(&self) -> Range<u64> {
        self.first..self.end
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.first == self.end
    }

    /// Returns the total size in bytes of the WAL records that hold this log's entries.
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the position of the oldest record with live entries.
    pub(super) fn oldest(&self) -> Option<Position> {
        Some(self.spans.front()?.position)
    }

    /// Returns the index of the last entry that is stored in a WAL segment before `segment`.
    pub(super) fn last_before(&self, segment: u32) -> Option<u64> {
        let older = self.spans.partition_point(|span| span.position.segment() < segment);
        let end = self.spans.get(older).map_or(self.end, |span| span.first);
        (end > self.first).then(|| end - 1)
    }

    /// Returns the index of the first log entry whose WAL record is unknown, if there is one.
    pub(super) fn first_missing(&self) -> Option<u64> {
        let seen = self.spans.front().map_or(self.end, |span| span.first);
        (self.first < seen).then_some(self.first)
    }

    /// Adds a WAL record of log entries to the index. The record's first entry must have index
    /// `end`.
    pub(super) fn append(
        &mut self,
        position: Position,
        bytes: u64,
        entries: impl Iterator<Item = LogId>,
    ) {
        debug_assert!(
            self.spans.back().is_none_or(|last| last.position < position && last.first < self.end),
            "spans have increasing positions and indexes"
        );

        self.spans.push_back(Span { first: self.end, position, bytes });
        self.bytes += bytes;

        for LogId { leader_id, index } in entries {
            assert_eq!(index, self.end, "log indexes must be consecutive");
            if self.leaders.back().is_none_or(|run| run.leader != leader_id) {
                self.leaders.push_back(LeaderSpan { first: index, leader: leader_id });
            }
            self.end = index + 1;
        }
    }

    /// Removes the entries at and after `from`.
    pub(super) fn truncate(&mut self, from: u64) {
        if from <= self.first {
            *self = Self::beginning_at(from);
            return;
        }

        self.end = self.end.min(from);
        while let Some(span) = self.spans.pop_back_if(|span| span.first >= from) {
            self.bytes -= span.bytes;
        }
        while self.leaders.pop_back_if(|run| run.first >= from).is_some() {}
        self.check_invariants();
    }

    /// Removes the entries before `first`, which may be beyond the end of the log.
    pub(super) fn purge(&mut self, first: u64) {
        if first >= self.end {
            *self = Self::beginning_at(first);
            return;
        }

        self.first = first;
        let gone = self.spans.partition_point(|span| span.first <= first).saturating_sub(1);
        self.bytes -= self.spans.drain(..gone).map(|span| span.bytes).sum::<u64>();
        if self.spans.capacity() > 4 * self.spans.len() + 64 {
            self.spans.shrink_to(2 * self.spans.len());
        }

        let gone = self.leaders.partition_point(|run| run.first <= first).saturating_sub(1);
        self.leaders.drain(..gone);
        self.check_invariants();
    }

    fn check_invariants(&self) {
        assert!(self.first <= self.end, "the log starts at or before its end");
        assert!(self.spans.back().is_none_or(|span| span.first < self.end), "no span is obsolete");
        assert!(
            self.leaders.back().is_none_or(|run| run.first < self.end),
            "no leader is obsolete"
        );
        debug_assert_eq!(self.bytes, self.spans.iter().map(|span| span.bytes).sum::<u64>());
    }

    /// Returns the id of an entry of the log.
    pub(super) fn log_id(&self, index: u64) -> Option<LogId> {
        if !self.range().contains(&index) {
            return None;
        }
        let run = self.leaders.partition_point(|run| run.first <= index).checked_sub(1)?;
        Some(LogId { leader_id: self.leaders[run].leader, index })
    }

    /// Returns the id of the last entry.
    pub(super) fn last_log_id(&self) -> Option<LogId> {
        self.log_id(self.end.checked_sub(1)?)
    }

    /// Returns the log id of each leader's last entry within `range`. The result therefore ends
    /// with the id of the last entry in the range.
    pub(super) fn key_log_ids(&self, range: Range<u64>) -> Vec<LogId> {
        let ends = self.leaders.iter().skip(1).map(|run| run.first);
        let ends = ends.filter(|end| (range.start + 1..range.end).contains(end));
        ends.chain([range.end]).filter_map(|end| self.log_id(end.checked_sub(1)?)).collect()
    }

    /// Returns the position of the record that contains entry `index`.
    pub(super) fn position(&self, index: u64) -> Option<Position> {
        let (span, _) = self.spans(index..index.checked_add(1)?).next()?;
        Some(span.position)
    }

    /// Returns the records that contain the entries in `range`, each with the subrange that it
    /// covers.
    pub(super) fn spans(&self, range: Range<u64>) -> impl Iterator<Item = (Span, Range<u64>)> + '_ {
        let start = range.start.max(self.first);
        let end = range.end.min(self.end);

        let at = self.spans.partition_point(|span| span.first <= start).saturating_sub(1);
        let spans = self.spans.range(at.min(self.spans.len())..);
        let nexts = self.spans.iter().skip(at + 1).map(|span| span.first).chain([self.end]);
        spans.zip(nexts).map_while(move |(span, next)| {
            let of = span.first.max(start)..next.min(end);
            (!of.is_empty()).then_some((*span, of))
        })
    }
}

#[cfg(test)]
mod tests {
    use openraft::vote::RaftLeaderId as _;

    use super::*;

    fn id(term: u64, index: u64) -> LogId {
        LogId { leader_id: LeaderId::new(term, 7), index }
    }

    fn at(number: u64) -> Position {
        Position::from_u64(number)
    }

    /// Builds an index of entries 3 to 11 in three records. The first record has entries of term 1,
    /// the second of terms 1 and 2, and the third of terms 2 and 4.
    fn index() -> Index {
        let mut index = Index::beginning_at(3);
        index.append(at(10), 1, (3..6).map(|index| id(1, index)));
        index.append(at(20), 10, [id(1, 6), id(2, 7), id(2, 8)].into_iter());
        index.append(at(30), 100, [id(2, 9), id(4, 10), id(4, 11)].into_iter());
        index
    }

    fn spans(index: &Index, range: Range<u64>) -> Vec<(Position, Range<u64>)> {
        index.spans(range).map(|(span, of)| (span.position, of)).collect()
    }

    #[test]
    fn entries_are_found_in_their_records() {
        let index = index();
        assert_eq!(index.range(), 3..12);
        assert_eq!(spans(&index, 0..100), [(at(10), 3..6), (at(20), 6..9), (at(30), 9..12)]);
        assert_eq!(spans(&index, 5..7), [(at(10), 5..6), (at(20), 6..7)]);
        assert_eq!(spans(&index, 12..13), []);
        assert_eq!(spans(&index, 0..3), []);
        assert_eq!(index.position(8), Some(at(20)));
        assert_eq!((index.position(2), index.position(12)), (None, None));
    }

    #[test]
    fn leaders_are_known_without_reading() {
        let index = index();
        let ids: Vec<_> = (0..14).filter_map(|at| index.log_id(at)).collect();
        let terms = [1, 1, 1, 1, 2, 2, 2, 4, 4];
        assert_eq!(ids, (3..12).zip(terms).map(|(at, term)| id(term, at)).collect::<Vec<_>>());
        assert_eq!(index.key_log_ids(3..12), [id(1, 6), id(2, 9), id(4, 11)]);
        assert_eq!(index.key_log_ids(6..10), [id(1, 6), id(2, 9)]);
        assert_eq!(index.key_log_ids(7..8), [id(2, 7)]);
        assert_eq!(Index::default().key_log_ids(0..0), []);
    }

    #[test]
    fn truncated_entries_are_replaced_by_new_records() {
        let mut index = index();
        index.truncate(7);
        assert_eq!((index.range(), index.last_log_id()), (3..7, Some(id(1, 6))));
        assert_eq!(index.bytes(), 11, "a partly truncated record is still needed");
        index.append(at(40), 1000, [id(5, 7)].into_iter());
        assert_eq!(spans(&index, 5..9), [(at(10), 5..6), (at(20), 6..7), (at(40), 7..8)]);
        assert_eq!(index.key_log_ids(3..8), [id(1, 6), id(5, 7)]);
        index.truncate(3);
        assert_eq!((index.range(), index.bytes(), index.oldest()), (3..3, 0, None));
        assert_eq!(index.last_log_id(), None);
    }

    #[test]
    fn purge_releases_old_records() {
        let mut index = index();
        index.purge(5);
        assert_eq!((index.range(), index.oldest()), (5..12, Some(at(10))));
        index.purge(7);
        assert_eq!((index.range(), index.oldest(), index.bytes()), (7..12, Some(at(20)), 110));
        assert_eq!(index.log_id(7), Some(id(2, 7)));
        assert_eq!(index.first_missing(), None);
        index.purge(20);
        assert_eq!((index.range(), index.oldest(), index.bytes()), (20..20, None, 0));
    }
}
