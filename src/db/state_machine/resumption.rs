//! The rows and steps with which a resharding resumes an interrupted copy.
//!
//! | Row | Key | Value |
//! |---|---|---|
//! | a source's checkpoint | `00 73 63` | attempt, sequence (8 each), the copier's state |
//! | a target's resumable copy | `00 73 72` | the attempt that began it, clock origin, next change number (8 each) |

use bytes::Bytes;
use kvstore_core::error::Result;
use kvstore_core::types::{Key, Version};
use kvstore_storage::engine::{Direction, KeyRange, Reader};
use kvstore_storage::util::coding::Cursor;
use kvstore_storage::util::time::Timestamp;

use super::CommandBatch;
use super::leases::rows::{self as lease_rows, LEASE, LEASES_END};
use super::record::{RowKey, SPLIT};
use super::split::{self, SplitState, malformed};
use crate::injected_bugs::{self, Bug};

const CHECKPOINT: [u8; 3] = [SPLIT[0], SPLIT[1], b'c'];
const RESUMABLE: [u8; 3] = [SPLIT[0], SPLIT[1], b'r'];
pub(super) const ROWS: [[u8; 3]; 2] = [CHECKPOINT, RESUMABLE];

/// The leases that one step removes. Changing it needs a new cluster version.
pub(super) const DROPPED_LEASES_MAX: usize = 4_096;

/// Returns the copier's state in the source's latest checkpoint.
pub(crate) fn read_checkpoint(engine: &dyn Reader) -> Result<Option<Bytes>> {
    let Some(row) = engine.get(&CHECKPOINT)? else { return Ok(None) };
    let header: [u64; 2] = decode_numbers(&row.value)?;
    Ok(Some(row.value.slice(size_of_val(&header)..)))
}

fn decode_numbers<const COUNT: usize>(row: &[u8]) -> Result<[u64; COUNT]> {
    let mut cursor = Cursor::new(row);
    let mut numbers = [0; COUNT];
    for number in &mut numbers {
        *number = cursor.u64().ok_or_else(malformed)?;
    }
    Ok(numbers)
}

impl CommandBatch<'_> {
    /// True if the shard is empty, because it waits for the first rows of a resharding or a restore.
    pub(super) fn awaits_first_rows(&self) -> Result<bool> {
        let Some(copying) = self.head.copying().filter(|it| it.parts == Some(0)) else {
            return Ok(false);
        };

        // Nodes below cluster version 8 trust the count, and all replicas must decide alike.
        if !self.rules.is_version_8() {
            return Ok(true);
        }

        // A resumed attempt counts its parts from 0 again, but keeps the rows of earlier attempts.
        let Some(row) = self.row(&RowKey::from(&RESUMABLE))? else { return Ok(true) };
        let [first_attempt] = decode_numbers(&row)?;
        Ok(first_attempt == copying.attempt)
    }

    /// Keeps the latest checkpoint. Returns false if that belongs to a later attempt.
    pub(super) fn store_checkpoint(
        &mut self,
        attempt: u64,
        sequence: u64,
        state: &[u8],
    ) -> Result<bool> {
        let key = RowKey::from(&CHECKPOINT);
        let header = [attempt, sequence];
        if let Some(row) = self.row(&key)? {
            let stored: [u64; 2] = decode_numbers(&row)?;
            if stored >= header {
                return Ok(stored[0] == attempt);
            }
        }

        self.put_row(key, [header.map(u64::to_le_bytes).as_flattened(), state].concat(), None);
        Ok(true)
    }

    /// Logs a touch for an unlocked key, which a copier may have sent while its TTL was suspended.
    pub(super) fn note_resumed_expiry(&mut self, key: &Key, version: Version) -> Result<()> {
        if self.head.mark.is_some()
            && self.row(&RowKey::from(&CHECKPOINT))?.is_some()
            && !injected_bugs::is(Bug::UnloggedUnlock)
        {
            self.note_touched(key, version);
        }
        Ok(())
    }

    /// Records what [`Self::resume_copy`] needs. Returns false if the clock has no origin yet.
    pub(super) fn make_resumable(&mut self, copy: u64, mark: SplitState) -> bool {
        let Some(origin) = mark.origin else { return false };
        let next_change = self.head.history.map_or(0, |log| log.next);

        let row = [copy, origin.as_millis(), next_change].map(u64::to_le_bytes).concat();
        self.put_row(RowKey::from(&RESUMABLE), row, None);
        true
    }

    /// Enters the state `mark`. Returns false if the target no longer has the rows of `copy`.
    pub(super) fn resume_copy(&mut self, copy: u64, mut mark: SplitState) -> Result<bool> {
        let Some(row) = self.row(&RowKey::from(&RESUMABLE))? else { return Ok(false) };
        let [stored, origin_ms, next_change] = decode_numbers(&row)?;

        // A target that opened for a failed switch may have expired keys that its source still has.
        // Watchers would never receive those events.
        let has_events =
            self.head.history.is_some_and(|log| log.is_continuous && log.next != next_change);
        if stored != copy || has_events {
            return Ok(false);
        }

        mark.origin = Some(Timestamp::from_millis(origin_ms));
        if self.head.mark.replace(mark).is_some_and(SplitState::is_merging) {
            split::forget_parts(self.batch.part_for(0));
        }
        Ok(true)
    }

    /// Removes some leases, and keeps their keys attached. Returns true if no lease remains.
    pub(super) fn drop_leases(&mut self) -> Result<bool> {
        let engine = self.engine;
        let mut scan = engine.scan(KeyRange::new(&LEASE, Some(&LEASES_END)), Direction::Forward)?;
        let mut ids = Vec::new();
        while ids.len() < DROPPED_LEASES_MAX
            && let Some(row) = scan.next()?
        {
            ids.push(lease_rows::id_of(row.key).ok_or_else(malformed)?);
        }
        drop(scan);

        ids.iter().try_for_each(|id| self.remove_lease(*id))?;
        Ok(ids.len() < DROPPED_LEASES_MAX)
    }

    /// Deletes only rows that exist, so that the batch is the same as in earlier releases.
    pub(super) fn forget_resumption(&mut self) -> Result<()> {
        for key in ROWS.map(|key| RowKey::from(&key)) {
            if self.row(&key)?.is_some() {
                self.delete_row(key);
            }
        }
        Ok(())
    }
}
