//! The leases of a backup: reads them, and checks that the target cluster can restore them.

use std::collections::HashSet;
use std::time::Duration;

use kvstore_core::cluster::Capability;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::LeaseId;
use kvstore_db::raft::blocking::blocking;
use kvstore_db::state_machine::leases::rows::{LEASE, LEASES_END, LeaseRow, id_of};
use kvstore_net::Client;
use kvstore_net::proto::admin::{ListNodesRequest, LoadedLease};
use kvstore_storage::engine::{EntryRef, KeyRange};
use tokio::time::{Instant, sleep};

use super::BackupError;
use super::prepared::VerifiedBackup;

/// How long a restore waits for a new cluster to decide its version, and how often it asks.
const VERSION_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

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

/// Fails if the backup has leases that the cluster does not support. The client must check this,
/// because a node of release 0.2.0 would ignore the leases and store their keys permanently.
pub(super) async fn check_target(
    client: &Client,
    prepared: &VerifiedBackup,
) -> Result<(), BackupError> {
    if blocking(|| ids(prepared))?.is_empty() {
        return Ok(());
    }
    Ok(check_version(cluster_version(client).await?)?)
}

/// Returns the cluster version, after waiting for a new cluster to decide it.
pub(super) async fn cluster_version(client: &Client) -> Result<u32, BackupError> {
    let deadline = Instant::now() + VERSION_TIMEOUT;
    loop {
        match client.list_nodes(ListNodesRequest {}).await?.version {
            0 if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
            version => return Ok(version),
        }
    }
}

/// Fails unless a cluster of this `version` supports leases.
pub(super) fn check_version(version: u32) -> Result<()> {
    let needed = Capability::Leases.since();
    if version >= needed {
        return Ok(());
    }
    let message = format!(
        "the backup has leases, which need cluster version {needed}, but this cluster has version {version}; run `kvstore cluster upgrade`, or restore with --all to omit the leased keys"
    );
    Err(Error::new(Reason::FailedPrecondition, message))
}
