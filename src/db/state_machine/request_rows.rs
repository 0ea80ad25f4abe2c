//! Reads, writes and merges the request id rows of a shard. `record.rs` and `coverage.rs` define
//! their formats.
//!
//! All ids of one slot share a row, as with the slots of NFSv4.1's sessions. Its value is the tag `9`,
//! the number of the latest write (8 bytes), and that write's record. A client uses the next number only
//! after a success, so a lower number is a late duplicate.

use bytes::Bytes;
use kvstore_core::command::{Change, CopiedRow, Outcome};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{REQUEST_ID_KEPT, RequestId};
use kvstore_storage::engine::KeyRange;
use kvstore_storage::util::time::Timestamp;
use smallvec::SmallVec;

use super::coverage::Coverage;
use super::record::{REQUEST, REQUESTS_END, RecordedOutcome, RowKey, request_key};
use super::{CommandBatch, PendingRow, RowOverlay};
use crate::injected_bugs::{self, Bug};

/// The first byte of a slot's row.
const SLOT: u8 = 9;

/// The value of a request row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RequestRecord {
    Outcome(RecordedOutcome),
    Merged(Coverage),
    /// The latest write of a slot.
    Slot {
        number: u64,
        recorded: RecordedOutcome,
    },
}

impl RequestRecord {
    /// Returns `None` if the row is malformed.
    pub(super) fn decode(row: &[u8]) -> Option<Self> {
        if let Some(rest) = row.strip_prefix(&[SLOT]) {
            let (number, recorded) = rest.split_first_chunk()?;
            let recorded = RecordedOutcome::decode(recorded)?;
            Some(Self::Slot { number: u64::from_le_bytes(*number), recorded })
        } else if Coverage::is_encoded_in(row) {
            Coverage::decode(row).map(Self::Merged)
        } else {
            RecordedOutcome::decode(row).map(Self::Outcome)
        }
    }

    /// Returns `None` for an outcome that is not recorded.
    fn encode(&self) -> Option<SmallVec<u8, 64>> {
        let mut row = SmallVec::new();
        match self {
            Self::Outcome(recorded) => row.extend(&recorded.encode()?[..]),
            Self::Merged(coverage) => row = coverage.encode().into(),
            Self::Slot { number, recorded } => {
                row.push(SLOT);
                row.extend(&number.to_le_bytes());
                row.extend(&recorded.encode()?[..]);
            }
        }
        Some(row)
    }

    /// Combines a target's record with a copied record of the same request id.
    fn merge(self, copied: Self) -> Self {
        match (self, copied) {
            (Self::Merged(stored), Self::Merged(copied)) => Self::Merged(stored.union(copied)),
            (stored, copied) if stored == copied => stored,
            (Self::Slot { number, recorded }, Self::Slot { number: copied, .. })
                if number > copied && !injected_bugs::is(Bug::OverwrittenSlot) =>
            {
                Self::Slot { number, recorded }
            }
            (Self::Slot { .. }, copied @ Self::Slot { .. }) => copied,
            // The outcome of a batch covers the target's whole slice.
            (Self::Outcome(batch), Self::Merged(_)) | (Self::Merged(_), Self::Outcome(batch))
                if matches!(batch.outcome, Outcome::PutMany { .. }) =>
            {
                Self::Outcome(batch)
            }
            (Self::Outcome(stored), Self::Outcome(copied))
                if stored.is_of_split_batch() && copied.is_of_split_batch() =>
            {
                Self::Outcome(copied)
            }
            _ => Self::Merged(Coverage::CONFLICT),
        }
    }
}

/// The key range of all request id rows.
pub const fn range() -> KeyRange<'static> {
    KeyRange::new(&REQUEST, Some(&REQUESTS_END))
}

/// Returns the request id in a row key, or `None` if the key is not that of a request id row.
pub fn id_of(key: &[u8]) -> Option<&str> {
    std::str::from_utf8(key.strip_prefix(&REQUEST)?).ok()
}

/// Builds the row that records `result` for `id`. Returns `None` if either is malformed.
pub fn restored(id: &str, result: Bytes, lives_ms: u64) -> Option<CopiedRow> {
    let key = Bytes::copy_from_slice(&request_key(&RequestId::new(id)?));
    RequestRecord::decode(&result)?;
    Some(CopiedRow { key, value: Some(result), lives_ms: Some(lives_ms) })
}

/// True if the value of a request row is in a format that cluster version 7 cannot read.
pub fn needs_version_8(value: &[u8]) -> bool {
    match RequestRecord::decode(value) {
        Some(RequestRecord::Outcome(recorded)) => recorded.is_complete,
        Some(RequestRecord::Merged(coverage)) => coverage.ranges.iter().any(|it| it.is_complete),
        Some(RequestRecord::Slot { .. }) => true,
        None => false,
    }
}

/// True if `row` is a request row that several sources may have. The target combines it with the
/// stored row.
pub fn is_merged(row: &CopiedRow) -> bool {
    let is_shared = |value: &[u8]| value.starts_with(&[SLOT]) || Coverage::is_encoded_in(value);
    row.key.starts_with(&REQUEST) && row.value.as_deref().is_some_and(is_shared)
}

impl CommandBatch<'_> {
    pub(super) fn request_record(&self, id: &RequestId) -> Result<Option<RequestRecord>> {
        Ok(self.request_row(&request_key(id))?.map(|(record, _)| record))
    }

    /// Records an outcome under its request id, for idempotent retries.
    pub(super) fn record_outcome(&mut self, id: &RequestId, change: &Change, outcome: Outcome) {
        let recorded = RecordedOutcome::new(outcome, change, self.rules);
        let expires_at = self.clock.saturating_add(REQUEST_ID_KEPT);
        let record = match id.number() {
            Some(number) => RequestRecord::Slot { number: number.get(), recorded },
            None => RequestRecord::Outcome(recorded),
        };
        self.put_request_row(request_key(id), record, expires_at);
    }

    /// Stores a copied record, of which the target may already have one from another source or from
    /// an earlier round of the copy.
    pub(super) fn merge_request_row(
        &mut self,
        key: RowKey,
        copied: RequestRecord,
        expires_at: Timestamp,
    ) -> Result<()> {
        if !self.is_live(Some(expires_at)) {
            return Ok(());
        }

        // A record that expired before the other was written belongs to an earlier use of the id.
        // It can still be live here, because the target's clock lags behind those of its sources.
        let precedes = |one: Timestamp, other| one.saturating_add(REQUEST_ID_KEPT) <= other;
        match self.request_row(&key)? {
            Some((_, until)) if precedes(expires_at, until) => {}
            Some((stored, until)) if !precedes(until, expires_at) => {
                self.put_request_row(key, stored.merge(copied), expires_at.max(until));
            }
            _ => self.put_request_row(key, copied, expires_at),
        }
        Ok(())
    }

    /// Returns a live record and its expiry time.
    fn request_row(&self, key: &RowKey) -> Result<Option<(RequestRecord, Timestamp)>> {
        if let Some(pending) = self.pending.get(key) {
            return Ok(self.live(pending).and_then(|row| {
                Some((row.answered.clone()?, row.expires_at.unwrap_or(Timestamp::NEVER)))
            }));
        }
        if self.forgets {
            return Ok(None);
        }

        let mut found = Ok(None);
        self.engine.get_with(key, &mut |entry| {
            if self.is_live(entry.expires_at) {
                let expires_at = entry.expires_at.unwrap_or(Timestamp::NEVER);
                let record = RequestRecord::decode(entry.value).ok_or_else(malformed);
                found = record.map(|record| Some((record, expires_at)));
            }
        })?;
        found
    }

    fn put_request_row(&mut self, key: RowKey, record: RequestRecord, expires_at: Timestamp) {
        let Some(row) = record.encode() else { return };

        self.batch.put(&[&key], &[&row], Some(expires_at));
        let row = PendingRow::request(Some(record), Some(expires_at));
        self.pending.insert(key, RowOverlay { row: Some(row) });
    }
}

fn malformed() -> Error {
    Error::new(Reason::Corruption, "the stored result for a request id is malformed")
}
