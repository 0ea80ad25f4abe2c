//! Reads the leases of a backup.

use std::collections::HashSet;

use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::LeaseId;
use kvstore_db::state_machine::leases::rows::{LEASE, LEASES_END, LeaseRow, id_of};
use kvstore_net::proto::admin::LoadedLease;
use kvstore_storage::engine::{EntryRef, KeyRange};

use super::prepared::VerifiedBackup;

/// Calls `visit` for each lease. An overdue lease is included, because it could still be renewed.
pub(super) fn read(
    prepared: &VerifiedBackup,
    mut visit: impl FnMut(LeaseId, LoadedLease) -> Result<()>,
) -> Result<()> {
    if let Some(overlay) = &prepared.overlay {
        return overlay.leases(visit);
    }

    for (shard, rows) in prepared.contents.shards.iter().zip(&prepared.shards) {
        rows.read(KeyRange::new(&LEASE, Some(&LEASES_END)), |entry: EntryRef<'_>| {
            let (id, lease) =
                id_of(entry.key).zip(LeaseRow::decode(entry.value)).ok_or_else(|| {
                    let message =
                        format!("shard {} of the backup has a malformed lease", shard.shard);
                    Error::new(Reason::Corruption, message)
                })?;
            let lives_ms = lease.deadline.as_millis().saturating_sub(shard.now_ms);
            visit(
                id,
                LoadedLease {
                    id: id.get(),
                    granted_ttl: lease.ttl.get(),
                    lives_ms,
                    owner: lease.owner,
                },
            )
        })?;
    }
    Ok(())
}

/// Returns the ids of the backup's leases.
pub(super) fn ids(prepared: &VerifiedBackup) -> Result<HashSet<LeaseId>> {
    let mut ids = HashSet::new();
    read(prepared, |id, _| {
        ids.insert(id);
        Ok(())
    })?;
    Ok(ids)
}
