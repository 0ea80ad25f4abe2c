//! The quotas of a backup: reads their catalog, and recreates them in a full restore.
//!
//! As with indexes, every checkpoint contains the catalog, and a restore point has it in its manifest.
//! Counters and marks are never restored, because the shards count the rows that they load.

use kvstore_core::cluster::{KeyScope, Quota, QuotaCatalog};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_db::raft::blocking::blocking;
use kvstore_db::state_machine::quotas::rows::CATALOG;
use kvstore_net::Client;
use kvstore_net::proto::v1::SetQuotaRequest;
use kvstore_storage::engine::{EntryRef, KeyRange};
use kvstore_storage::util::coding::Cursor;

use super::prepared::VerifiedBackup;
use super::{BackupError, Progress};

/// How many of a backup's quotas a restore has recreated.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RestoredQuotas {
    /// Quotas that were created, or whose limits were replaced.
    pub created: u64,
    /// Quotas that the cluster rejected.
    pub left_out: u64,
}

/// Returns the backup's newest catalog, because a change may have reached only some shards. Blocks on
/// disk reads.
pub(super) fn catalog(prepared: &VerifiedBackup, progress: &dyn Progress) -> Result<QuotaCatalog> {
    let end = [&CATALOG[..], &[0]].concat();
    let mut newest = prepared.point_quotas.clone();

    for rows in &prepared.shards {
        rows.read(KeyRange::new(&CATALOG, Some(&end)), |entry: EntryRef<'_>| {
            match QuotaCatalog::read(&mut Cursor::new(entry.value)) {
                Some(catalog) if catalog.generation > newest.generation => newest = catalog,
                Some(_) => {}
                None => progress.warn(
                    "a shard of the backup has a malformed quota catalog; check `kvstore quota list` after the restore",
                ),
            }
            Ok::<_, Error>(())
        })?;
    }
    Ok(newest)
}

/// Sets the backup's quotas, and warns about each quota that the cluster rejects. Call it after the
/// restore has begun, and before any rows are loaded. It is idempotent.
pub(super) async fn recreate(
    client: &Client,
    prepared: &VerifiedBackup,
    progress: &dyn Progress,
) -> Result<RestoredQuotas, BackupError> {
    let mut restored = RestoredQuotas::default();
    for quota in blocking(|| catalog(prepared, progress))?.quotas {
        match client.set_quota(set_request(&quota)).await {
            Ok(_) => restored.created += 1,
            // The cluster is too old, or its own quotas conflict with this one.
            Err(failure) if failure.reason == Reason::FailedPrecondition.as_str() => {
                restored.left_out += 1;
                progress.warn(&format!(
                    "not restored: the quota of {:?} ({}); the restore continues without it, and you can add it later with `kvstore quota set`",
                    quota.scope.as_str(),
                    failure.message
                ));
            }
            Err(failure) => return Err(failure.into()),
        }
    }
    Ok(restored)
}

fn set_request(quota: &Quota) -> SetQuotaRequest {
    let mut request = SetQuotaRequest::default();
    match &quota.scope {
        KeyScope::Prefix(prefix) => request.prefix = Some(prefix.clone()),
        KeyScope::Pattern(pattern) => {
            request.pattern = pattern.to_string();
            request.delimiter = pattern.delimiter().into();
        }
    }

    request.max_bytes = quota.max_bytes;
    request.max_keys = quota.max_keys;
    request
}
