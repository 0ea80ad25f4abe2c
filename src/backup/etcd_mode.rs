//! Decides whether a backup can be restored into a cluster, given that either may be in etcd mode.
//!
//! | Backup | Cluster | Full restore | Prefix restore |
//! |---|---|---|---|
//! | etcd mode | etcd mode | keeps revisions, write counts and leases | ordinary writes |
//! | ordinary | etcd mode | only without TTLs and characters above U+00FF | the same, for the selected keys |
//! | etcd mode | ordinary | rejected, because it would drop create revisions and write counts | ordinary writes |

use std::sync::Arc;

use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::Key;
use kvstore_db::state_machine::ChangeLogBounds;
use kvstore_db::state_machine::record::HISTORY;
use kvstore_db::tasks::spawn_blocking;
use kvstore_net::proto::admin::{GetEtcdModeRequest, GetEtcdModeResponse};
use kvstore_net::{Client, Failure};
use kvstore_storage::engine::{Checkpoint, EntryRef, KeyRange};

use super::BackupError;
use super::load_etcd::check_etcd_document;
use super::prepared::VerifiedBackup;
use super::restore::{joined, read};

/// Returns the mode of a cluster.
pub async fn etcd_mode_of(client: &Client) -> Result<GetEtcdModeResponse, Failure> {
    client.get_etcd_mode(GetEtcdModeRequest::default()).await
}

/// True if the checkpoints are those of a cluster in etcd mode. The manifest is no proof of the
/// opposite, because `backup create` of release 0.3.0 does not record the mode.
pub(super) fn is_in_etcd_mode(shards: &[Checkpoint]) -> Result<bool> {
    let [shard] = shards else { return Ok(false) };
    let end = [&HISTORY[..], &[0]].concat();

    let mut is_etcd = false;
    shard.read(KeyRange::new(&HISTORY, Some(&end)), |entry: EntryRef<'_>| {
        is_etcd = ChangeLogBounds::decode(entry.value).is_some_and(|bounds| bounds.is_etcd());
        Ok::<_, Error>(())
    })?;
    Ok(is_etcd)
}

/// Fails if a full restore into the cluster would lose or reject a part of the backup.
pub(super) async fn check_target(
    client: &Client,
    prepared: &Arc<VerifiedBackup>,
) -> Result<(), BackupError> {
    match (prepared.contents.etcd, etcd_mode_of(client).await?.enabled) {
        (true, false) => {
            let message = "the backup is of a cluster in etcd mode, but this cluster is an ordinary one, which has no create revisions or write counts; restore into a cluster that was created with --etcd, or copy only the keys and values with --all";
            Err(Error::new(Reason::FailedPrecondition, message).into())
        }
        (false, true) => {
            let prepared = Arc::clone(prepared);
            let check = move || {
                read(&prepared, KeyRange::ALL, |row| check_row(row.key.to_owned(), row.lives_ms))
            };
            Ok(joined(spawn_blocking(check)).await?)
        }
        _ => Ok(()),
    }
}

/// Fails if a cluster in etcd mode cannot store this key with this remaining TTL.
pub(super) fn check_row(key: String, lives_ms: Option<u64>) -> Result<()> {
    let key = Key::new(key).map_err(|key| {
        Error::new(Reason::InvalidKey, format!("the key {key:?} is empty or too long"))
    })?;
    check_etcd_document(&key, lives_ms)
}
