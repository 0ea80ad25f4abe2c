//! Recovers a group's state by replaying its WAL records.
//!
//! Only a suffix of the records survives, because old segments are deleted, and the surviving
//! records may refer to entries that were purged later. The index is therefore initialized from the
//! first surviving record, and each later record must be consistent with it. At the end of the
//! replay, every entry in the log's index range must have a record.

use std::ops::Range;

use kvstore_storage::wal::Position;

use super::index::Index;
use super::record::{HardState, Record};
use crate::raft::types::Entry;

/// A group's state according to the records replayed so far.
#[derive(Debug, Default)]
pub(super) struct Replay {
    pub(super) hard: HardState,
    /// `None` until a record establishes the log's index range.
    index: Option<Index>,
    /// Position of the latest state record.
    pub(super) state_at: Option<Position>,
    /// Position of the latest record.
    pub(super) last: Option<Position>,
}

impl Replay {
    /// Replays the group's next WAL record. `bytes` is the size of the record's body. If the record
    /// is inconsistent with earlier records, returns an error that describes the inconsistency.
    pub(super) fn take(
        &mut self,
        position: Position,
        record: Record,
        bytes: u64,
    ) -> Result<(), String> {
        self.last = Some(position);
        match record {
            Record::Entries(entries) => self.take_entries(position, &entries, bytes),
            Record::State(hard, indexes) => self.take_state(position, hard, indexes),
            Record::Truncate(from) => self.take_truncation(from),
            Record::Forget => {
                // Any later records belong to a new replica of the group.
                *self = Self { index: Some(Index::default()), last: self.last, ..Self::default() };
                Ok(())
            }
        }
    }

    fn take_state(
        &mut self,
        position: Position,
        hard: HardState,
        indexes: Range<u64>,
    ) -> Result<(), String> {
        let begun = self.state_at.replace(position).is_some();
        self.hard = hard;
        let Some(index) = &mut self.index else {
            self.index = Some(Index::unseen(indexes));
            return Ok(());
        };

        // A purge either leaves the end of the log unchanged, or goes beyond it and empties the
        // log.
        let fits = indexes.end == index.end() || (indexes.is_empty() && indexes.end > index.end());
        if !fits || (begun && indexes.start < index.first()) {
            return Err(format!(
                "the Raft state record lists entries {}..{}, but the log has {}..{}",
                indexes.start,
                indexes.end,
                index.first(),
                index.end()
            ));
        }

        index.purge(indexes.start);
        Ok(())
    }

    fn take_truncation(&mut self, from: u64) -> Result<(), String> {
        let begun = self.state_at.is_some();
        let index = self.index.get_or_insert_with(|| Index::unseen(from..u64::MAX));
        if from >= index.end() || (begun && from < index.first()) {
            let Range { start, end } = index.range();
            return Err(format!(
                "truncation at index {from} is outside the log's range {start}..{end}"
            ));
        }

        index.truncate(from);
        Ok(())
    }

    fn take_entries(
        &mut self,
        position: Position,
        entries: &[Entry],
        bytes: u64,
    ) -> Result<(), String> {
        let first = entries.first().map_or(0, |entry| entry.log_id.index);
        let index = self.index.get_or_insert_with(|| Index::beginning_at(first));
        if first != index.end() {
            let end = index.end();
            return Err(format!("unexpected log index: expected {end}, found {first}"));
        }

        index.append(position, bytes, entries.iter().map(|entry| entry.log_id));
        Ok(())
    }

    /// Finishes the replay and returns the index. The error names the first entry that has no
    /// record.
    pub(super) fn finish(&mut self) -> Result<Index, String> {
        let mut index = self.index.take().unwrap_or_default();
        if self.state_at.is_none() {
            // Without a state record nothing was purged, so the log must start at index 0.
            index.purge(0);
        }

        match index.first_missing() {
            None => Ok(index),
            Some(first) => Err(format!(
                "the Raft log begins with entry {first}, but its record is missing: no write-ahead log segment contains that entry"
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::log::tests::{entry, id};

    fn entries(range: Range<u64>) -> Record {
        Record::Entries(range.map(|index| entry(1, index, 10)).collect())
    }

    fn state(range: Range<u64>) -> Record {
        let purged = range.start.checked_sub(1).map(|last| id(1, last));
        Record::State(HardState { purged, ..HardState::default() }, range)
    }

    fn replayed(records: impl IntoIterator<Item = Record>) -> Result<Range<u64>, String> {
        let mut replay = Replay::default();
        for (position, record) in (1..).map(Position::from_u64).zip(records) {
            replay.take(position, record, 1)?;
        }
        Ok(replay.finish()?.range())
    }

    #[test]
    fn consecutive_records_replay_to_the_expected_range() {
        assert_eq!(replayed([]), Ok(0..0));
        assert_eq!(replayed([entries(0..3), entries(3..5)]), Ok(0..5));
        assert_eq!(replayed([entries(0..3), Record::Truncate(1), entries(1..4)]), Ok(0..4));
        assert_eq!(replayed([entries(0..9), state(4..9), entries(9..10)]), Ok(4..10));
        // A snapshot from another node may be beyond the end of the log.
        assert_eq!(replayed([entries(0..3), state(8..8), entries(8..9)]), Ok(8..9));
        assert_eq!(replayed([entries(0..3), Record::Forget, entries(0..1)]), Ok(0..1));
    }

    #[test]
    fn missing_prefix_is_accepted_if_it_was_purged_later() {
        assert_eq!(replayed([entries(5..7), state(6..7)]), Ok(6..7));
        assert_eq!(replayed([state(2..7), entries(7..9), state(7..9)]), Ok(7..9));
        let cut = [entries(5..7), Record::Truncate(3), entries(3..8), state(4..8)];
        assert_eq!(replayed(cut), Ok(4..8));
        let cut = [Record::Truncate(3), entries(3..8), state(4..8)];
        assert_eq!(replayed(cut), Ok(4..8));
        assert_eq!(replayed([Record::Truncate(0), entries(0..2)]), Ok(0..2));
    }

    #[test]
    fn missing_records_are_detected() {
        let refused = |records: Vec<Record>| replayed(records).expect_err("refused");
        for (records, complaint) in [
            (vec![entries(1..3)], "begins with entry 0"),
            (vec![entries(0..3), entries(4..5)], "expected 3, found 4"),
            (vec![entries(0..3), entries(2..5)], "expected 3, found 2"),
            (vec![entries(5..7), state(4..7)], "begins with entry 4"),
            (vec![state(2..7), entries(7..9)], "begins with entry 2"),
            (vec![entries(0..5), state(2..7)], "entries 2..7, but the log has 0..5"),
            (vec![entries(0..5), state(2..4)], "2..4, but the log has 0..5"),
            (vec![entries(0..5), state(3..3)], "3..3, but the log has 0..5"),
            (vec![entries(0..5), Record::Truncate(5)], "5 is outside the log's range 0..5"),
            (vec![Record::Truncate(5)], "begins with entry 0"),
            (vec![Record::Truncate(5), entries(5..6), state(4..6)], "begins with entry 4"),
            (vec![entries(0..5), state(3..5), state(1..5)], "1..5, but the log has 3..5"),
            (
                vec![entries(0..5), state(3..5), Record::Truncate(2)],
                "2 is outside the log's range 3..",
            ),
            (vec![Record::Forget, entries(1..2)], "expected 0, found 1"),
        ] {
            let detail = refused(records);
            assert!(detail.contains(complaint), "{detail}");
        }
    }
}
