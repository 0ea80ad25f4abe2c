//! Copies leases into the shards of a resharding or a restore.
//!
//! Only lease rows and documents are sent, and the receiving shard rebuilds the member, reference
//! and timer rows from them. Each shard has its own clock, so a lease's deadline is sent like a
//! key's TTL, in [`CopiedRow::lives_ms`]. The stored lease row never expires in the engine.
//!
//! A lease and its keys may come from different sources, in any order. Whichever arrives first creates
//! the reference and its timer, and deleting a lease keeps both. The timer therefore removes the keys
//! of an ended lease, even if the switch has interrupted its revocation.

use std::time::Duration;

use bytes::Bytes;
use kvstore_core::command::{CopiedRow, TtlSeconds};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{Key, LeaseId};
use kvstore_storage::engine::{Direction, KeyRange, Reader};
use kvstore_storage::util::time::Timestamp;

use super::CommandBatch;
use super::leases::rows::{self, LeaseRow};
use crate::injected_bugs::{self, Bug};

/// Returns the deadline in a lease row, or `None` for any other row.
pub(crate) fn deadline_of(key: &[u8], value: &[u8]) -> Option<Timestamp> {
    rows::id_of(key)?;
    Some(LeaseRow::decode(value)?.deadline)
}

/// Builds the row that restores a lease with `lives_ms` remaining.
pub fn restored(id: LeaseId, ttl: TtlSeconds, owner: String, lives_ms: u64) -> CopiedRow {
    let lease = LeaseRow { ttl, deadline: Timestamp::BEGINNING, graces: 0, owner };
    let key = Bytes::copy_from_slice(&rows::lease_key(id));
    CopiedRow { key, value: Some(lease.encode().into()), lives_ms: Some(lives_ms) }
}

/// True if the shard has a lease or may have leased keys, which older releases cannot read.
pub fn has_leases(engine: &dyn Reader) -> Result<bool> {
    let range = KeyRange::new(&rows::LEASE, Some(&rows::END));
    Ok(engine.scan(range, Direction::Forward)?.next()?.is_some())
}

impl CommandBatch<'_> {
    /// Stores or removes a copied lease, whose remaining time is measured from `origin`.
    pub(super) fn copy_lease(
        &mut self,
        id: LeaseId,
        row: &CopiedRow,
        origin: Timestamp,
    ) -> Result<()> {
        let Some(value) = &row.value else { return self.remove_lease(id) };
        let (lease, lives_ms) = LeaseRow::decode(value).zip(row.lives_ms).ok_or_else(malformed)?;

        let deadline = origin.saturating_add(Duration::from_millis(lives_ms));
        self.store_lease(id, &LeaseRow { deadline, ..lease })
    }

    /// Attaches a copied document to its lease.
    pub(super) fn attach_copied(&mut self, key: &[u8], id: LeaseId) -> Result<()> {
        if injected_bugs::is(Bug::DroppedLeaseMembers) {
            return Ok(());
        }
        let key = String::from_utf8(key.to_vec()).ok().and_then(|key| Key::new(key).ok());
        self.attach(&key.ok_or_else(malformed)?, id)
    }
}

fn malformed() -> Error {
    Error::new(Reason::Corruption, "a copied lease record is malformed")
}
