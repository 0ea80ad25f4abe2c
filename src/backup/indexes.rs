//! The secondary indexes of a backup: reads their definitions, and recreates them in a full restore.
//!
//! Every shard stores the index catalog in a row, so each checkpoint contains the definitions,
//! whichever release took the backup. The manifest therefore needs no field for them. A restore point
//! records the catalog in its own manifest, because change logs do not contain it.
//!
//! Index rows are never restored. The target's shards derive them from the loaded documents, so a
//! restore works for any number of shards, and also repairs a faulty index.

use std::sync::Arc;

use kvstore_core::cluster::{IndexCatalog, IndexDefinition};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_db::raft::blocking::blocking;
use kvstore_db::state_machine::indexes::rows::{CATALOG, ENTRY, ShardCatalog};
use kvstore_net::Client;
use kvstore_net::proto::v1::CreateIndexRequest;
use kvstore_storage::engine::{EntryRef, KeyRange};

use super::prepared::VerifiedBackup;
use super::{BackupError, Progress};

/// How many of a backup's indexes a restore has recreated.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RestoredIndexes {
    /// Indexes that were created, or that already existed with the same definition.
    pub created: u64,
    /// Indexes that the cluster rejected.
    pub left_out: u64,
}

/// Returns the definitions in the backup's [`catalog`].
pub(super) fn definitions(
    prepared: &VerifiedBackup,
    progress: &dyn Progress,
) -> Result<Vec<IndexDefinition>> {
    Ok(catalog(prepared, progress)?.indexes.into_values().map(Arc::unwrap_or_clone).collect())
}

/// Returns the backup's newest catalog. The catalogs of the shards differ if an index was created or
/// dropped during the backup. Blocks on disk reads.
pub(super) fn catalog(prepared: &VerifiedBackup, progress: &dyn Progress) -> Result<IndexCatalog> {
    let mut newest = prepared.point_indexes.clone();
    for (shard, rows) in prepared.contents.shards.iter().zip(&prepared.shards) {
        rows.read(KeyRange::new(&CATALOG, Some(&ENTRY)), |entry: EntryRef<'_>| {
            match ShardCatalog::decode(entry.value) {
                Some(catalog) if catalog.generation > newest.generation => {
                    newest = catalog.definitions();
                }
                Some(_) => {}
                // The documents do not depend on the catalog, so they can still be restored.
                None => progress.warn(&format!(
                    "shard {} of the backup has a malformed index catalog; check `kvstore index list` after the restore",
                    shard.shard
                )),
            }
            Ok::<_, Error>(())
        })?;
    }
    Ok(newest)
}

/// Creates the backup's indexes, and warns about each index that the cluster rejects.
///
/// Call this after the restore has begun, so that a cluster that is in use stays unchanged, and before
/// any rows are loaded, so that the indexes need no backfill. It is idempotent, because a resumed
/// restore calls it again.
pub(super) async fn recreate(
    client: &Client,
    prepared: &VerifiedBackup,
    progress: &dyn Progress,
) -> Result<RestoredIndexes, BackupError> {
    let mut restored = RestoredIndexes::default();
    for definition in blocking(|| definitions(prepared, progress))? {
        match client.create_index(create_request(&definition)).await {
            Ok(_) => restored.created += 1,
            // The cluster has too many indexes, or another index with this name.
            Err(failure) if failure.reason == Reason::FailedPrecondition.as_str() => {
                restored.left_out += 1;
                progress.warn(&format!(
                    "not restored: index {} ({}); the restore continues without it, and you can create it later with `{}`",
                    definition.name(),
                    failure.message,
                    definition.create_command()
                ));
            }
            Err(failure) => return Err(failure.into()),
        }
    }
    Ok(restored)
}

fn create_request(definition: &IndexDefinition) -> CreateIndexRequest {
    let mut request = CreateIndexRequest::default();
    definition.name().clone_into(&mut request.name);
    request.fields = definition.expressions().iter().map(ToString::to_string).collect();

    if let Some(pattern) = definition.pattern() {
        request.pattern = pattern.to_string();
        request.delimiter = pattern.delimiter().to_string();
        return request;
    }

    definition.prefix().clone_into(&mut request.prefix);
    if let Some(partition) = definition.partition() {
        request.segments = partition.segments.into();
        request.delimiter = partition.delimiter.to_string();
    }
    request
}
