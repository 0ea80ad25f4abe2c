//! A shard's state during a split, and the rules for which rows are copied to which child shard.
//!
//! The row `00 73` stores the [`SplitState`]: stage (1), attempt (8), parts received (8), and
//! optionally the clock origin (8). Stages: `1` open, `2` closed, `3` receiving. A shard without
//! this row was never part of a split, and is open.

use std::sync::Arc;

use bytes::Bytes;

use super::change_log::ChangeLogBounds;
use super::indexes::ShardCatalog;
use super::leases::rows::{self as lease_rows, LeaseRow};
use super::locks::UnresolvedCounts;
use super::record::{DOCUMENT, REQUEST, RecordedOutcome, SPLIT, StoredDocument};
use crate::cluster::{KeyGroups, placement_hash};
use crate::command::{LeaseOutcome, Outcome, Split, lease_hash};
use crate::error::{Error, Reason, Result};
use crate::prelude::*;
use crate::storage::{Reader, WriteBatch};
use crate::types::Version;
use crate::util::coding::Cursor;
use crate::util::time::Timestamp;

const OPEN: u8 = 1;
const CLOSED: u8 = 2;
const RECEIVING: u8 = 3;

/// The shard metadata that every command depends on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ShardHeader {
    /// The last assigned version.
    pub(crate) last_version: Version,
    /// The split state; `None` if the shard was never part of a split.
    pub(super) mark: Option<SplitState>,
    /// The change log's bounds; `None` if there is no change log.
    pub(crate) history: Option<ChangeLogBounds>,
    /// Counts of the shard's unresolved cross-shard transactions.
    pub(crate) unfinished: UnresolvedCounts,
    /// The secondary indexes; `None` if the shard never had one.
    pub(crate) indexes: Option<Arc<ShardCatalog>>,
}

/// A shard's state after the last split step that it applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SplitState {
    stage: u8,
    attempt: u64,
    /// The number of `Split::Rows` steps that a child shard has received.
    parts: u64,
    /// The time from which the TTLs of received rows are measured; see [`Split::AlignClock`].
    pub(super) origin: Option<Timestamp>,
}

/// The progress of the latest attempt to copy rows from or to a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CopyProgress {
    /// The attempt number.
    pub attempt: u64,
    /// The number of row batches received, if the shard is still receiving copied data.
    pub parts: Option<u64>,
}

impl ShardHeader {
    /// Reads the header from the rows of `engine`.
    ///
    /// # Errors
    ///
    /// Engine read errors; CORRUPTION if a row is malformed.
    pub(crate) fn read(engine: &dyn Reader) -> Result<Self> {
        let malformed = || {
            let message = "the record that stores the shard's split state is malformed";
            Error::new(Reason::Corruption, message)
        };

        let last_version = super::last_version(engine)?;
        let history = ChangeLogBounds::read(engine)?;
        let unfinished = UnresolvedCounts::read(engine)?;
        let indexes = ShardCatalog::read(engine)?.map(Arc::new);
        let row = engine.get(&SPLIT)?;
        let mark =
            row.map(|row| SplitState::decode(&row.value).ok_or_else(malformed)).transpose()?;
        Ok(Self { last_version, mark, history, unfinished, indexes })
    }

    /// If a split has closed the shard to writes, returns the sequence number of that split
    /// attempt.
    pub(crate) fn closed_by(&self) -> Option<u64> {
        self.mark.filter(|mark| mark.stage == CLOSED).map(|mark| mark.attempt)
    }

    /// Returns the progress of the latest copy attempt, if there was one.
    pub(crate) fn copying(&self) -> Option<CopyProgress> {
        let SplitState { stage, attempt, parts, .. } = self.mark?;
        Some(CopyProgress { attempt, parts: (stage == RECEIVING).then_some(parts) })
    }

    /// True if no version, split attempt or change number is lower than in `earlier`.
    pub(crate) fn follows(&self, earlier: &Self) -> bool {
        self.last_version >= earlier.last_version
            && self.mark.map(|mark| mark.attempt) >= earlier.mark.map(|mark| mark.attempt)
            && self.history.map(|log| log.first) >= earlier.history.map(|log| log.first)
            && self.history.map(|log| log.next) >= earlier.history.map(|log| log.next)
    }

    /// Returns the catalog if the shard has at least one index.
    pub(crate) fn indexes(&self) -> Option<&Arc<ShardCatalog>> {
        self.indexes.as_ref().filter(|catalog| !catalog.indexes.is_empty())
    }

    /// Returns true if the shard serves reads and writes.
    pub(crate) fn is_open(&self) -> bool {
        self.mark.is_none_or(|mark| mark.stage == OPEN)
    }
}

/// Adds the deletion of the shard's split state to `batch`.
pub(crate) fn forget(batch: &mut WriteBatch) {
    batch.delete(&[&SPLIT]);
}

impl SplitState {
    pub(super) fn encode(self) -> Vec<u8> {
        let numbers = [self.attempt, self.parts].into_iter();
        let numbers = numbers.chain(self.origin.map(Timestamp::as_millis));
        std::iter::once(self.stage).chain(numbers.flat_map(u64::to_le_bytes)).collect()
    }

    fn decode(row: &[u8]) -> Option<Self> {
        let mut cursor = Cursor::new(row);
        let stage = cursor.u8()?;
        let attempt = cursor.u64()?;
        let parts = cursor.u64()?;
        let origin =
            if cursor.is_empty() { None } else { Some(Timestamp::from_millis(cursor.u64()?)) };

        let mark = Self { stage, attempt, parts, origin };
        (cursor.is_empty() && (OPEN..=RECEIVING).contains(&mark.stage)).then_some(mark)
    }

    /// Returns the split state that results from applying `step` to the current state `known`. A
    /// duplicate step leaves the state unchanged. Returns `None` if the step must be rejected
    /// because a later attempt has begun.
    pub(super) fn after(known: Option<Self>, step: &Split) -> Option<Self> {
        let is_newer = |attempt: u64| known.is_none_or(|known| attempt > known.attempt);
        let in_stage = |stage: u8, attempt: u64| {
            known.filter(|known| known.stage == stage && known.attempt == attempt)
        };
        let mark = |stage: u8, attempt: u64| Self { stage, attempt, parts: 0, origin: None };

        match *step {
            Split::Begin { attempt } if is_newer(attempt) => Some(mark(OPEN, attempt)),
            Split::Begin { attempt } => in_stage(OPEN, attempt),
            Split::Close { attempt } => in_stage(OPEN, attempt)
                .map(|_| mark(CLOSED, attempt))
                .or_else(|| in_stage(CLOSED, attempt)),
            Split::Receive { attempt } if is_newer(attempt) => Some(mark(RECEIVING, attempt)),
            Split::Receive { attempt } => {
                in_stage(RECEIVING, attempt).filter(|known| known.parts == 0)
            }
            Split::Rows { attempt, number, .. } => {
                let known = in_stage(RECEIVING, attempt).filter(|known| number <= known.parts)?;
                Some(Self { parts: known.parts.max(number + 1), ..known })
            }
            Split::AlignClock { attempt, .. } => in_stage(RECEIVING, attempt),
            Split::Serve { attempt, .. } => in_stage(RECEIVING, attempt)
                .map(|_| mark(OPEN, attempt))
                .or_else(|| in_stage(OPEN, attempt)),
        }
    }
}

/// The child shards to which a split copies a row of the source shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowDestination {
    /// The shard that owns this key hash.
    At(u64),
    /// Every shard.
    Everywhere,
    /// The row is not copied, because it is the source shard's own metadata, or because the child
    /// shards rebuild it.
    Nowhere,
}

/// Returns the child shards to which a split copies a row, and the value to store in them.
/// `key_groups` is the child shards' rule.
///
/// # Errors
///
/// CORRUPTION if the row is malformed.
pub fn copied(
    key: &[u8],
    value: &[u8],
    key_groups: Option<KeyGroups>,
) -> Result<(RowDestination, Bytes)> {
    let malformed =
        || Error::new(Reason::Corruption, "a record to be copied in a shard split is malformed");

    let mut value = Bytes::copy_from_slice(value);
    let needed = match needed_by_key(key, key_groups) {
        RowDestination::At(hash) if key.starts_with(&lease_rows::LEASE) => {
            LeaseRow::decode(&value).ok_or_else(malformed)?;
            RowDestination::At(hash)
        }
        RowDestination::At(hash) => {
            StoredDocument::decode(&value).ok_or_else(malformed)?;
            RowDestination::At(hash)
        }
        _ if key.starts_with(&REQUEST) => {
            let answered = RecordedOutcome::decode(&value).ok_or_else(malformed)?;
            if let Outcome::Lease(outcome) = &answered.outcome
                && let LeaseOutcome::Granted(id) = **outcome
            {
                // All attempts of a grant go to the same home.
                RowDestination::At(lease_hash(id))
            } else if let Some(hash) = answered.key_hash {
                // The row stores only the hash of the whole key, which does not identify the key's
                // group. The surplus copies expire with the request id.
                if key_groups.is_some() {
                    RowDestination::Everywhere
                } else {
                    RowDestination::At(hash)
                }
            } else if matches!(answered.outcome, Outcome::Txn(_)) {
                RowDestination::Everywhere
            } else {
                // Drop the fingerprint, because after the split a retried batch put arrives in
                // per-shard parts, whose fingerprints differ from that of the whole batch.
                let plain = RecordedOutcome { fingerprint: None, ..answered };
                value = Bytes::copy_from_slice(&plain.encode().ok_or_else(malformed)?);
                RowDestination::Everywhere
            }
        }
        _ => RowDestination::Nowhere,
    };
    Ok((needed, value))
}

/// Returns a row's destination based only on its `key`. This is needed to copy a deletion, which
/// has no value.
pub(crate) fn needed_by_key(key: &[u8], key_groups: Option<KeyGroups>) -> RowDestination {
    match key.split_first() {
        Some((&DOCUMENT, name)) => RowDestination::At(placement_hash(name, key_groups)),
        _ => lease_rows::id_of(key)
            .map(lease_hash)
            .map_or(RowDestination::Nowhere, RowDestination::At),
    }
}

/// Returns true if a split copies the row with this key to a child shard.
pub(crate) fn is_copied(key: &[u8]) -> bool {
    key.first() == Some(&DOCUMENT)
        || key.starts_with(&REQUEST)
        || key.starts_with(&lease_rows::LEASE)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn walk(steps: &[(Split, bool)]) -> Option<SplitState> {
        let mut known = None;
        for (step, expected) in steps {
            let next = SplitState::after(known, step);
            assert_eq!(next.is_some(), *expected, "{step:?} after {known:?}");
            known = next.or(known);
            let again = known.map(SplitState::encode).and_then(|row| SplitState::decode(&row));
            assert_eq!(again, known);
        }
        known
    }

    #[test]
    fn source_closes_only_for_the_last_attempt() {
        let (begin, close) =
            (|attempt| Split::Begin { attempt }, |attempt| Split::Close { attempt });
        let end = walk(&[
            (close(1), false),
            (begin(1), true),
            (begin(1), true),
            (close(1), true),
            (close(1), true),
            (begin(1), false),
            (begin(2), true),
            (close(1), false),
            (begin(1), false),
        ]);
        assert!(ShardHeader { mark: end, ..ShardHeader::default() }.is_open());
    }

    #[test]
    fn new_shard_takes_each_part_once_and_in_order() {
        let receive = |attempt| Split::Receive { attempt };
        let rows = |attempt, number| Split::Rows { attempt, number, rows: Vec::new() };
        let serve = |attempt| Split::Serve { attempt, last_version: Version(1) };
        let end = walk(&[
            (rows(1, 0), false),
            (receive(1), true),
            (receive(1), true),
            (rows(1, 1), false),
            (rows(1, 0), true),
            (receive(1), false),
            (rows(1, 0), true),
            (rows(1, 1), true),
            (receive(2), true),
            (rows(1, 2), false),
            (serve(1), false),
            (rows(2, 0), true),
            (serve(2), true),
            (serve(2), true),
            (rows(2, 1), false),
            (receive(2), false),
        ]);
        assert!(ShardHeader { mark: end, ..ShardHeader::default() }.is_open());
        let (first, again) =
            (SplitState::after(end, &receive(3)), SplitState::after(end, &rows(2, 0)));
        assert!(
            !ShardHeader { mark: first, ..ShardHeader::default() }.is_open() && again.is_none()
        );
    }
}
