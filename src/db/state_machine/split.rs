//! A shard's stage in a resharding or a restore, and the steps that each stage accepts.
//!
//! | Row | Key | Value |
//! |---|---|---|
//! | [`SplitState`] | `00 73` | stage (1), attempt (8), parts received (8), optionally the clock origin (8) |
//! | parts of one source, while merging | `00 73`, the source's position (4, big-endian) | parts received (8) |
//! | the rows of a resumable copy | `00 73 63`, `00 73 72` | see `resumption.rs` |
//!
//! Stages: `1` open, `2` closed, `3` receiving, and from cluster version 5 `4` draining and `5`
//! merging (receiving from several sources). A shard without a state is open.

use std::cmp::Ordering::{Equal, Greater, Less};
use std::sync::Arc;

use kvstore_core::cluster::HistoryCatalog;
use kvstore_core::command::{Reshard, Split};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{SHARDS_MAX, Version};
use kvstore_storage::engine::{Reader, WriteBatch};
use kvstore_storage::util::coding::Cursor;
use kvstore_storage::util::time::Timestamp;

use super::change_log::ChangeLogBounds;
use super::indexes::ShardCatalog;
use super::key_history::HistoryClock;
use super::locks::UnresolvedCounts;
use super::quotas::rows::ShardQuotas;
use super::record::{RowKey, SPLIT};

const OPEN: u8 = 1;
const CLOSED: u8 = 2;
const RECEIVING: u8 = 3;
const DRAINING: u8 = 4;
const MERGING: u8 = 5;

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
    /// The history policies; `None` if the shard never had one.
    pub(crate) key_history: Option<Arc<HistoryCatalog>>,
    /// The clock that dates the key history; `None` below cluster version 7.
    pub(crate) history_clock: Option<HistoryClock>,
    /// The quotas; `None` if the shard never had one.
    pub(crate) quotas: Option<Arc<ShardQuotas>>,
}

/// A shard's state after the last split step that it applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SplitState {
    stage: u8,
    attempt: u64,
    /// The number of parts that a target has received from all sources.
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
        let last_version = super::last_version(engine)?;
        let history = ChangeLogBounds::read(engine)?;
        let unfinished = UnresolvedCounts::read(engine)?;
        let indexes = ShardCatalog::read(engine)?.map(Arc::new);
        let key_history = super::key_history::rows::read_catalog(engine)?.map(Arc::new);
        let history_clock = HistoryClock::read(engine)?;
        let quotas = ShardQuotas::read(engine)?.map(Arc::new);
        let row = engine.get(&SPLIT)?;
        let mark =
            row.map(|row| SplitState::decode(&row.value).ok_or_else(malformed)).transpose()?;
        Ok(Self {
            last_version,
            mark,
            history,
            unfinished,
            indexes,
            key_history,
            history_clock,
            quotas,
        })
    }

    /// If a split has closed the shard to writes, returns the sequence number of that split
    /// attempt.
    pub(crate) fn closed_by(&self) -> Option<u64> {
        self.mark.filter(|mark| mark.stage == CLOSED).map(|mark| mark.attempt)
    }

    /// If the shard is draining, returns the number of its `Drain` step.
    pub(crate) fn drained_by(&self) -> Option<u64> {
        self.mark.filter(|mark| mark.stage == DRAINING).map(|mark| mark.attempt)
    }

    /// Returns the time from which a receiving shard measures the TTLs of copied rows.
    pub(crate) fn copy_origin(&self) -> Option<Timestamp> {
        self.mark?.origin
    }

    /// Returns the progress of the latest copy attempt, if there was one.
    pub(crate) fn copying(&self) -> Option<CopyProgress> {
        let SplitState { stage, attempt, parts, .. } = self.mark?;
        Some(CopyProgress { attempt, parts: matches!(stage, RECEIVING | MERGING).then_some(parts) })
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
        self.mark.is_none_or(|mark| matches!(mark.stage, OPEN | DRAINING))
    }
}

/// Adds the deletion of the shard's split state to `batch`.
pub(crate) fn forget(batch: &mut WriteBatch) {
    batch.delete(&[&SPLIT]);
    for key in super::resumption::ROWS {
        batch.delete(&[&key]);
    }
    forget_parts(batch);
}

/// Adds the deletion of all sources' part counts to `batch`.
pub(super) fn forget_parts(batch: &mut WriteBatch) {
    batch.delete_range(&parts_key(0), &parts_key(SHARDS_MAX));
}

/// Returns the key of the row that counts the parts received from `source`.
pub(super) fn parts_key(source: u32) -> RowKey {
    SPLIT.into_iter().chain(source.to_be_bytes()).collect()
}

pub(super) fn decode_parts(row: &[u8]) -> Result<u64> {
    row.try_into().map(u64::from_le_bytes).map_err(|_| malformed())
}

pub(super) fn malformed() -> Error {
    Error::new(Reason::Corruption, "the record that stores the shard's split state is malformed")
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
        (cursor.is_empty() && (OPEN..=MERGING).contains(&mark.stage)).then_some(mark)
    }

    /// Returns the split state that results from applying `step` to the current state `known`. A
    /// duplicate step leaves the state unchanged. Returns `None` if the step must be rejected
    /// because a later attempt has begun.
    pub(super) fn after(known: Option<Self>, step: &Split) -> Option<Self> {
        let is_newer = |attempt: u64| known.is_none_or(|known| attempt > known.attempt);
        let in_stage = |stage: u8, attempt: u64| {
            known.filter(|known| known.stage == stage && known.attempt == attempt)
        };
        let receiving =
            |attempt| in_stage(RECEIVING, attempt).or_else(|| in_stage(MERGING, attempt));
        let mark = |stage: u8, attempt: u64| Self { stage, attempt, parts: 0, origin: None };

        match *step {
            Split::Begin { attempt } if is_newer(attempt) => Some(mark(OPEN, attempt)),
            Split::Begin { attempt } => in_stage(OPEN, attempt),
            Split::Close { attempt } => in_stage(OPEN, attempt)
                .or_else(|| in_stage(DRAINING, attempt))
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
            Split::AlignClock { attempt, .. } => receiving(attempt),
            Split::Serve { attempt, .. } => {
                receiving(attempt).map(|_| mark(OPEN, attempt)).or_else(|| in_stage(OPEN, attempt))
            }
        }
    }

    /// As [`Self::after`]. The caller checks the number of a part, which is counted per source.
    pub(super) fn after_reshard(self, step: &Reshard) -> Option<Self> {
        match (step, step.attempt().cmp(&self.attempt), self.stage) {
            // A failed switch raises the source's number, but does not end the attempt.
            (Reshard::Checkpoint { .. }, Less | Equal, OPEN | DRAINING | CLOSED) => {
                return Some(self);
            }
            (&Reshard::Resume { attempt, .. }, Greater, OPEN | RECEIVING | MERGING) => {
                return Some(Self { stage: RECEIVING, attempt, parts: 0, ..self });
            }
            (_, Less | Greater, _) => return None,
            (_, Equal, _) => {}
        }

        match (step, self.stage, self.parts) {
            (Reshard::Drain { .. }, OPEN, _) => Some(Self { stage: DRAINING, ..self }),
            (Reshard::Drain { .. }, DRAINING | CLOSED, _)
            | (Reshard::ContinueLog { .. }, ..)
            | (Reshard::Resume { .. } | Reshard::DropLeases { .. }, RECEIVING, 0) => Some(self),
            (Reshard::Rows { .. }, RECEIVING, 0) | (Reshard::Rows { .. }, MERGING, _) => {
                Some(Self { stage: MERGING, parts: self.parts + 1, ..self })
            }
            _ => None,
        }
    }

    /// True if this state can result from `earlier`: the attempt is not older, and a closed shard has
    /// reopened only for a later attempt.
    pub(super) fn follows(self, earlier: Option<Self>) -> bool {
        earlier.is_none_or(|earlier| match self.attempt.cmp(&earlier.attempt) {
            Less => false,
            Equal => earlier.stage != CLOSED || self.stage == CLOSED,
            Greater => true,
        })
    }

    /// True if the shard is receiving rows from several sources.
    pub(super) const fn is_merging(self) -> bool {
        self.stage == MERGING
    }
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
