//! Encoding of a group's WAL records. Performs no I/O.
//!
//! A record's owner is its group, and its kind determines the format of the body. A format change
//! needs a new kind, and kind numbers are never reused. Integers are varints. `raft/encoding.rs`
//! defines the encodings of log ids, votes and entries.
//!
//! | kind | record | body |
//! |---|---|---|
//! | 16 | entries | one or more entries with consecutive indexes |
//! | 17 | state | vote (`0`, or `1` and the vote), committed (optional log id), purged (optional log id), first index of the log, index after the last entry, engine generation |
//! | 18 | truncate | first index to remove |
//! | 19 | forget | empty: the group was removed from the log |
//!
//! A state record holds all of a group's state except its entries, so only the latest one must be
//! kept.
//!
//! For example, this state record has a committed vote for replica 3 in term 2, no committed log
//! id, a purge up to index 4 (term 2, replica 3), entries 5 to 8, and generation 1:
//! `01 02 03 01 | 00 | 01 02 03 04 | 05 | 09 | 01`.

use std::ops::Range;

use bytes::Bytes;
use kvstore_storage::util::coding::{Cursor, put_varint};
use kvstore_storage::wal::Kind;

use crate::raft::encoding::{
    entry_bytes, put_entry, put_maybe_log_id, put_vote, read_bool, read_entry, read_maybe_log_id,
    read_vote,
};
use crate::raft::types::{Entry, LogId, Vote};

pub(super) const ENTRIES: Kind = Kind(16);
pub(super) const STATE: Kind = Kind(17);
pub(super) const TRUNCATE: Kind = Kind(18);
pub(super) const FORGET: Kind = Kind(19);

/// Maximum size of a WAL record that holds log entries. This limits read amplification, because
/// reading one entry reads its whole record. A larger entry gets its own record.
const RECORD_BYTES_MAX: usize = 256 << 10;

/// Maximum number of entries per record. This is also the state machine's read batch size.
pub(super) const RECORD_ENTRIES_MAX: usize = 256;

/// A group's persistent state, apart from its entries.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct HardState {
    pub(super) vote: Option<Vote>,
    /// The last entry known to be committed. It may be outdated after a crash, because updates to
    /// this field are not synced.
    pub(super) committed: Option<LogId>,
    /// The last entry that was purged.
    pub(super) purged: Option<LogId>,
    /// The generation of the group's engine, which changes whenever a snapshot is installed (see
    /// `raft/state/mod.rs`).
    pub(super) generation: u64,
}

/// A decoded record.
#[derive(Debug, PartialEq)]
pub(super) enum Record {
    Entries(Vec<Entry>),
    /// The hard state, and the index range of the log at that time.
    State(HardState, Range<u64>),
    Truncate(u64),
    Forget,
}

/// Splits `entries` into records. Returns each record's entries and encoded body.
pub(super) fn encode_entries(entries: &[Entry]) -> Vec<(&[Entry], Vec<u8>)> {
    let mut records = Vec::new();
    let mut rest = entries;
    while !rest.is_empty() {
        let (part, beyond) = rest.split_at(fitting(rest));
        let mut body = Vec::with_capacity(part.iter().map(entry_bytes).sum());
        for entry in part {
            put_entry(&mut body, entry);
        }
        records.push((part, body));
        rest = beyond;
    }
    records
}

/// Returns how many of `entries` go into one record: at least one.
fn fitting(entries: &[Entry]) -> usize {
    let mut bytes = 0;
    let fits = |entry: &&Entry| {
        bytes += entry_bytes(entry);
        bytes <= RECORD_BYTES_MAX
    };
    entries.iter().take(RECORD_ENTRIES_MAX).take_while(fits).count().max(1)
}

pub(super) fn encode_state(state: &HardState, indexes: &Range<u64>) -> Vec<u8> {
    let HardState { vote, committed, purged, generation } = state;
    let mut body = Vec::new();
    body.push(vote.is_some().into());
    if let Some(vote) = vote {
        put_vote(&mut body, vote);
    }
    put_maybe_log_id(&mut body, committed.as_ref());
    put_maybe_log_id(&mut body, purged.as_ref());
    put_varint(&mut body, indexes.start);
    put_varint(&mut body, indexes.end);
    put_varint(&mut body, *generation);
    body
}

pub(super) fn encode_truncate(from: u64) -> Vec<u8> {
    let mut body = Vec::new();
    put_varint(&mut body, from);
    body
}

/// Returns true if this release supports records of `kind`.
pub(super) const fn is_known(kind: Kind) -> bool {
    matches!(kind, ENTRIES | STATE | TRUNCATE | FORGET)
}

/// Decodes a record body. The error describes what is malformed.
pub(super) fn decode(kind: Kind, body: &Bytes) -> Result<Record, String> {
    match kind {
        ENTRIES => decode_entries(body).map(Record::Entries),
        STATE => decode_state(body).ok_or("state"),
        TRUNCATE => decode_truncate(body).map(Record::Truncate).ok_or("truncation"),
        FORGET => body.is_empty().then_some(Record::Forget).ok_or("group removal"),
        Kind(kind) => {
            return Err(format!("unknown record kind {kind}"));
        }
    }
    .map_err(|what| format!("malformed {what} record of {} bytes", body.len()))
}

pub(super) fn decode_entries(body: &Bytes) -> Result<Vec<Entry>, &'static str> {
    let mut cursor = Cursor::new(body);
    let mut entries: Vec<Entry> = Vec::new();
    while !cursor.is_empty() {
        let entry = read_entry(body, &mut cursor).ok_or("entries")?;
        let follows = |last: &Entry| last.log_id.index.checked_add(1) == Some(entry.log_id.index);
        if !entries.last().is_none_or(follows) || entry.log_id.index == u64::MAX {
            return Err("non-consecutive entries");
        }
        entries.push(entry);
    }
    if entries.is_empty() { Err("entries") } else { Ok(entries) }
}

fn decode_state(body: &[u8]) -> Option<Record> {
    let mut cursor = Cursor::new(body);
    let vote = if read_bool(&mut cursor)? { Some(read_vote(&mut cursor)?) } else { None };
    let committed = read_maybe_log_id(&mut cursor)?;
    let purged = read_maybe_log_id(&mut cursor)?;
    let indexes = cursor.varint()?..cursor.varint()?;
    let generation = cursor.varint()?;

    let begins = |purged: LogId| purged.index.checked_add(1) == Some(indexes.start);
    let sound = cursor.is_empty() && indexes.start <= indexes.end && purged.is_none_or(begins);
    sound.then_some(Record::State(HardState { vote, committed, purged, generation }, indexes))
}

fn decode_truncate(body: &[u8]) -> Option<u64> {
    let mut cursor = Cursor::new(body);
    let from = cursor.varint()?;
    cursor.is_empty().then_some(from)
}

#[cfg(test)]
mod tests {
    use kvstore_core::command::Proposal;
    use openraft::EntryPayload;
    use openraft::entry::RaftEntry as _;
    use openraft::vote::RaftLeaderId as _;
    use proptest::prelude::*;

    use super::*;
    use crate::raft::types::LeaderId;

    fn id(term: u64, index: u64) -> LogId {
        LogId { leader_id: LeaderId::new(term, 3), index }
    }

    fn row(first: u64, lengths: &[usize]) -> Vec<Entry> {
        let value = |&length: &usize| Proposal::from_bytes(vec![7; length].into());
        let entry = |(index, length)| Entry::new(id(2, index), EntryPayload::Normal(value(length)));
        (first..).zip(lengths).map(entry).collect()
    }

    #[test]
    fn state_record_matches_the_documented_example() {
        let vote = Vote { leader_id: LeaderId::new(2, 3), committed: true };
        let (vote, purged) = (Some(vote), Some(id(2, 4)));
        let state = HardState { vote, committed: None, purged, generation: 1 };
        assert_eq!(encode_state(&state, &(5..9)), [1, 2, 3, 1, 0, 1, 2, 3, 4, 5, 9, 1]);
    }

    #[test]
    fn entries_are_split_by_bytes_and_by_number() {
        let lengths = |entries: &[Entry]| -> Vec<_> {
            encode_entries(entries).iter().map(|(part, _)| part.len()).collect()
        };
        assert_eq!(lengths(&row(0, &[10; 600])), [256, 256, 88]);
        assert_eq!(lengths(&row(0, &[100_000; 5])), [2, 2, 1]);
        assert_eq!(lengths(&row(0, &[10, 1_000_000, 10, 10])), [1, 1, 2]);
        assert_eq!(lengths(&[]), [0; 0]);
    }

    #[test]
    fn entries_with_a_gap_are_rejected() {
        let mut entries = row(4, &[1, 2, 3]);
        entries.remove(1);
        let mut body = Vec::new();
        for entry in &entries {
            put_entry(&mut body, entry);
        }
        assert!(decode(ENTRIES, &body.into()).is_err());
        assert!(decode(ENTRIES, &Bytes::new()).is_err());
    }

    #[test]
    fn inconsistent_state_records_are_rejected() {
        let state = HardState { purged: Some(id(1, 4)), ..HardState::default() };
        let sound =
            |state: &HardState, indexes| decode(STATE, &encode_state(state, &indexes).into());
        assert!(sound(&state, 5..5).is_ok());
        assert!(sound(&state, 4..5).is_err(), "the log must start after the purged entry");
        #[expect(clippy::reversed_empty_ranges, reason = "tests that a reversed range is rejected")]
        let backwards = 6..5;
        assert!(sound(&HardState::default(), backwards).is_err());
    }

    proptest! {
        #[test]
        fn every_record_reads_back(
            first in 0u64..1 << 40, lengths in proptest::collection::vec(0usize..300, 1..20),
            terms in proptest::option::of(any::<(u64, bool)>()), generation: u64, from: u64, cut: prop::sample::Index,
        ) {
            let entries = row(first, &lengths);
            let (_, entries_body) = encode_entries(&entries).remove(0);
            let vote = terms.map(|(term, committed)| Vote { leader_id: LeaderId::new(term, 1), committed });
            let purged = first.checked_sub(1).map(|last| id(1, last));
            let state = HardState { vote, committed: vote.map(|_| id(7, from)), purged, generation };
            let indexes = first..first + 9;
            let records = [
                (ENTRIES, entries_body, Record::Entries(entries)),
                (STATE, encode_state(&state, &indexes), Record::State(state, indexes)),
                (TRUNCATE, encode_truncate(from), Record::Truncate(from)),
                (FORGET, Vec::new(), Record::Forget),
            ];
            for (kind, body, record) in records {
                let cut = Bytes::copy_from_slice(&body[..if body.is_empty() { 0 } else { cut.index(body.len()) }]);
                prop_assert_eq!(decode(kind, &body.into()), Ok(record));
                // Truncating at an entry boundary leaves a shorter but valid record.
                prop_assert!(kind == ENTRIES || kind == FORGET || decode(kind, &cut).is_err());
            }
        }

        #[test]
        fn decoding_arbitrary_bytes_never_panics(kind: u8, body: Vec<u8>) {
            let body = Bytes::from(body);
            for kind in [kind, 16, 17, 18, 19] {
                if let Ok(Record::State(state, indexes)) = decode(Kind(kind), &body) {
                    let again = encode_state(&state, &indexes);
                    prop_assert_eq!(decode(STATE, &again.into()), Ok(Record::State(state, indexes)));
                }
            }
        }
    }
}
