//! The durable position of one source's copy. The source stores it through its own log, so every replica
//! has it, and the meta group is not involved.
//!
//! # Invariants
//!
//! * Before [`ScanPosition::cursor`], the targets have every document, history row and request id that
//!   was not written after [`ScanPosition::synced`]. Beyond the cursor they may have any of those rows.
//! * A copier commits a checkpoint before its first row, which fences off earlier attempts' checkpoints.
//! * No scanned row has a lifetime from an earlier origin than the stored one.

use std::fmt;

use kvstore_core::command::{Change, Reshard};
use kvstore_core::error::Result;
use kvstore_core::types::REQUEST_ID_KEPT;
use kvstore_storage::engine::{EntryRef, Reader};
use kvstore_storage::util::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::clocks::SourceOrigin;
use super::messages::ResumableCopy;
use crate::injected_bugs::{self, Bug};
use crate::state_machine::key_history::rows::{HistoryRowKey, Timeline};
use crate::state_machine::record::{DOCUMENT, REQUEST, StoredDocument};
use crate::state_machine::resumption::read_checkpoint;
use crate::state_machine::{ChangeLogBounds, last_version};

/// The cursor of a finished scan.
pub(super) const SCAN_END: [u8; 1] = [u8::MAX];

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    pub(super) copy: ResumableCopy,
    pub(super) origin: SourceOrigin,
    /// `None` while the source waits for its first turn, and so needs no change log.
    pub(super) scan: Option<ScanPosition>,
    pub(super) counts: CopyCounts,
    /// Set once an attempt has found that the copy cannot resume.
    pub(super) obstacle: Option<Obstacle>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ScanPosition {
    /// The row key at which the scan continues.
    pub(super) cursor: Vec<u8>,
    /// When the scan began.
    pub(super) started: Watermark,
    /// All earlier writes before the cursor are copied.
    pub(super) synced: Watermark,
}

/// A point in a source's history, which means the same on every replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Watermark {
    /// 0 without a change log.
    pub(super) next_change: u64,
    pub(super) last_version: u64,
    clock_ms: u64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CopyCounts {
    pub(super) copied_keys: u64,
    pub(super) total_keys: u64,
    pub(super) copied_bytes: u64,
}

/// What a coordinator needs of a checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CheckpointSummary {
    pub(super) copy: ResumableCopy,
    pub(super) origin_ms: u64,
    pub(super) counts: CopyCounts,
    pub(super) obstacle: Option<Obstacle>,
}

/// Why the copy of a source cannot resume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Obstacle {
    NoChangeLog,
    NoCheckpoint,
    TrimmedLog,
    OversizedChange,
    Mismatch,
    ChangedTarget,
}

impl Checkpoint {
    /// Returns `None` also for an unknown format, so that the copy starts again.
    pub(super) fn read(engine: &dyn Reader) -> Result<Option<Self>> {
        Ok(read_checkpoint(engine)?.and_then(|state| serde_json::from_slice(&state).ok()))
    }

    /// Returns a checkpoint that makes the next attempt start again.
    pub(super) fn abandoned(copy: ResumableCopy, obstacle: Obstacle) -> Self {
        let origin = SourceOrigin::new(Timestamp::BEGINNING);
        Self { copy, origin, scan: None, counts: CopyCounts::default(), obstacle: Some(obstacle) }
    }

    pub(super) fn to_step(&self, attempt: u64, sequence: u64) -> Change {
        let state = serde_json::to_vec(self).expect("a checkpoint is plain data").into();
        Change::Reshard(Reshard::Checkpoint { attempt, sequence, state })
    }

    pub(super) fn summarize(&self, log: Option<ChangeLogBounds>) -> CheckpointSummary {
        let needed = self.scan.as_ref().map(|scan| scan.synced.next_change);
        let is_trimmed = needed.zip(log).is_some_and(|(needed, log)| needed < log.first)
            && !injected_bugs::is(Bug::ResumeAfterTrim);

        CheckpointSummary {
            copy: self.copy,
            origin_ms: self.origin.resumed().sampled_ms(),
            counts: self.counts,
            obstacle: if is_trimmed { Some(Obstacle::TrimmedLog) } else { self.obstacle },
        }
    }
}

impl Watermark {
    pub(super) fn read(engine: &dyn Reader) -> Result<Self> {
        Ok(Self {
            next_change: ChangeLogBounds::read(engine)?.map_or(0, |log| log.next),
            last_version: last_version(engine)?.0,
            clock_ms: engine.clock().as_millis(),
        })
    }

    /// True if `row` is a document, a history row or a request id that was certainly written later.
    pub(super) fn precedes(self, row: EntryRef<'_>) -> bool {
        if row.key.starts_with(&[DOCUMENT]) {
            StoredDocument::decode(row.value).is_some_and(|it| it.version.0 > self.last_version)
        } else if let Some(name) = HistoryRowKey::decode(row.key) {
            let newest = || Some(Timeline::decode(row.value)?.newest()?.version);
            name.version.or_else(newest).is_some_and(|version| version.0 > self.last_version)
        } else {
            row.key.starts_with(&REQUEST) && row.expires_at > Some(self.request_expiry())
        }
    }

    /// True if `row` is a request id that was certainly recorded earlier.
    pub(super) fn follows_request(self, row: EntryRef<'_>) -> bool {
        let is_earlier = row.expires_at.is_some_and(|at| at < self.request_expiry());
        row.key.starts_with(&REQUEST)
            && (is_earlier || injected_bugs::is(Bug::ResumeWithoutRequestIds))
    }

    /// All request ids are kept equally long, so their expiry times show when they were recorded.
    fn request_expiry(self) -> Timestamp {
        Timestamp::from_millis(self.clock_ms).saturating_add(REQUEST_ID_KEPT)
    }
}

/// Continues a sentence that begins with the shard.
impl fmt::Display for Obstacle {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::NoChangeLog => "keeps no change log; set kvstore.watch.history-time above 0",
            Self::NoCheckpoint => "has no checkpoint of the interrupted copy",
            Self::TrimmedLog => {
                "has trimmed its change log beyond the last checkpoint; raise kvstore.watch.history-size or kvstore.watch.history-time"
            }
            Self::OversizedChange => "had a change that was too large for its change log",
            Self::Mismatch => "has replicas that differ",
            Self::ChangedTarget => {
                "was copied to a layout that has since been emptied, or has expired keys in a failed switch"
            }
        })
    }
}
