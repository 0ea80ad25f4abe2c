//! The client side of a restore: reads a backup's documents, and loads them into an empty cluster.
//!
//! One thread partitions the backup into parts (`parts`), and one sender per hash slice (target
//! shard) uploads them in order. An interrupted restore skips the parts that the cluster already
//! has.

use std::sync::Arc;

use futures::future::BoxFuture;
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use kvstore_core::cluster::{ShardLayout, describe_key_groups};
use kvstore_core::command::etcd::RecordMeta;
use kvstore_core::error::{Error, Reason};
use kvstore_core::types::{LeaseId, Value, Version};
use kvstore_db::raft::blocking::blocking;
use kvstore_db::state_machine::StoredRow;
use kvstore_db::state_machine::locks::ResolvedIntent;
use kvstore_db::state_machine::record::{StoredDocument, document_key};
use kvstore_db::tasks::{BlockingTask, spawn_blocking};
use kvstore_net::Client;
use kvstore_net::proto::admin::{
    BeginRestoreRequest, BeginRestoreResponse, EndRestoreRequest, LoadEtcdRowsRequest,
    LoadHistoryRequest, LoadRequestIdsRequest, LoadRowsRequest, RestoredSlice,
};
use kvstore_net::proto::v1::RangeRequest;
use kvstore_storage::engine::{EntryRef, KeyRange};
use kvstore_storage::util::time::Timestamp;
use tokio::sync::mpsc::{Receiver, Sender, channel};

use super::aging::Aging;
use super::in_doubt::Decisions;
use super::indexes::{self, RestoredIndexes};
use super::parts::{PartRows, RestorePart, partition, scheme};
use super::points::OverlayDocument;
use super::prepared::VerifiedBackup;
use super::quotas::{self, RestoredQuotas};
use super::{BackupError, Progress, etcd_mode, key_group_rule, key_history, leases};

/// Maximum number of parts (batches of rows) that wait to be sent to one target shard.
const WAITING_MAX: usize = 2;

/// What a restore has done, or would do.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RestoreReport {
    /// Keys that were written, including those loaded by an interrupted restore.
    pub keys: u64,
    /// Existing keys that were left unchanged although they differ from the backup, or may differ.
    pub kept: u64,
    /// Existing keys that already matched the backup.
    pub unchanged: u64,
    pub deleted: u64,
    /// Leased keys that were skipped.
    pub leased: u64,
    /// Keys whose TTL has elapsed since the backup. They are skipped if the backup's age counts, and
    /// otherwise revived.
    pub elapsed: u64,
    /// Only a full restore recreates indexes.
    pub indexes: RestoredIndexes,
    /// The policies whose history a full restore has loaded.
    pub history_policies: u64,
    /// Only a full restore recreates quotas.
    pub quotas: RestoredQuotas,
}

/// A document read from a backup.
pub(super) struct Row<'a> {
    pub(super) key: &'a str,
    pub(super) value: Value,
    /// The version, which is the mod revision, and the lease. The other fields matter only in etcd
    /// mode.
    pub(super) meta: RecordMeta,
    pub(super) lives_ms: Option<u64>,
}

/// Calls `visit` for each document of the backup in `range`, shard by shard, and then for those of a
/// restore point's overlay. Skips documents that had expired or whose lease had ended at the time of
/// the backup or point, and resolves in-doubt transactions.
pub(super) fn read(
    prepared: &VerifiedBackup,
    range: KeyRange<'_>,
    mut visit: impl FnMut(Row<'_>) -> Result<(), Error>,
) -> Result<(), Error> {
    let decisions = Decisions::read(prepared)?;
    let live_leases = leases::ids(prepared)?;
    let mut visit_live = |row: Row<'_>| {
        let has_ended = row.meta.lease.is_some_and(|id| !live_leases.contains(&id));
        if row.lives_ms == Some(0) || has_ended { Ok(()) } else { visit(row) }
    };

    for (shard, rows) in prepared.contents.shards.iter().zip(&prepared.shards) {
        let mut fates = decisions.resolved_intents(shard.shard, rows)?;
        fates.retain(|key, _| range.contains(&document_key(key.as_bytes())));
        let mut emit = |key: &str, value, meta: RecordMeta, expires_at: Option<Timestamp>| {
            let expires_ms = expires_at.map(Timestamp::as_millis);
            let lives_ms = match (&prepared.overlay, expires_ms) {
                (Some(overlay), _) if overlay.replaces(key)? => return Ok(()),
                (Some(overlay), Some(at)) => Some(overlay.lives_ms(shard.shard, key, at)?),
                _ => expires_ms.map(|at| at.saturating_sub(shard.now_ms)),
            };
            visit_live(Row { key, value, meta, lives_ms })
        };

        rows.read(range, |entry: EntryRef<'_>| {
            // Before this row, emit the new keys that sort before it and exist only as write
            // intents of committed transactions.
            while let Some(first) = fates.first_entry()
                && &document_key(first.key().as_bytes())[..] < entry.key
            {
                let (key, fate) = first.remove_entry();
                if let ResolvedIntent::Stored { value, version, expires_at, lease } = fate {
                    emit(&key, value, intent_meta(version, lease), expires_at)?;
                }
            }
            let meta = StoredDocument::decode(entry.value).map_or_default(|it| it.meta());
            match StoredRow::read(entry.key, entry.value) {
                Some(StoredRow::Document { key, value, .. }) => match fates.remove(key) {
                    None => emit(key, value, meta, entry.expires_at),
                    Some(ResolvedIntent::Expires(at)) => emit(key, value, meta, Some(at)),
                    Some(ResolvedIntent::Stored { value, version, expires_at, lease }) => {
                        emit(key, value, intent_meta(version, lease), expires_at)
                    }
                    Some(ResolvedIntent::Removed) => Ok(()),
                },
                Some(StoredRow::Bookkeeping) => Ok(()),
                None => {
                    let message =
                        format!("shard {} of the backup has a malformed record", shard.shard);
                    Err(Error::new(Reason::Corruption, message))
                }
            }
        })?;
        for (key, fate) in fates {
            if let ResolvedIntent::Stored { value, version, expires_at, lease } = fate {
                emit(&key, value, intent_meta(version, lease), expires_at)?;
            }
        }
    }

    let Some(overlay) = &prepared.overlay else { return Ok(()) };
    overlay.documents(range, |OverlayDocument { key, stored, expires_ms, shard }| {
        let lives_ms = expires_ms.map(|at| overlay.lives_ms(shard, key, at)).transpose()?;
        visit_live(Row { key, value: stored.value(), meta: stored.meta(), lives_ms })
    })
}

/// Returns the metadata of a write intent. Only ordinary clusters have intents.
fn intent_meta(version: Version, lease: Option<LeaseId>) -> RecordMeta {
    RecordMeta::after_write(None, version.0, lease)
}

/// Waits for a blocking task.
pub(super) async fn joined<T: 'static>(task: BlockingTask<Result<T, Error>>) -> Result<T, Error> {
    task.await.unwrap_or_else(|error| Err(Error::new(Reason::Internal, error.to_string())))
}

/// Reports what a full restore would load, without changing the cluster.
///
/// # Errors
///
/// FAILED_PRECONDITION if the cluster holds keys.
pub async fn preview_all(
    client: &Client,
    prepared: Arc<VerifiedBackup>,
    aging: Aging,
    progress: &dyn Progress,
) -> Result<RestoreReport, BackupError> {
    let history_policies =
        key_history::check_target(client, &prepared, progress).await?.policies.len() as u64;
    etcd_mode::check_target(client, &prepared).await?;
    let probe = RangeRequest { limit: Some(1), keys_only: true, ..RangeRequest::default() };
    if !client.range(probe).await?.items.is_empty() {
        let message = "a full restore needs an empty cluster, but this cluster has keys; use --prefix or --all";
        return Err(Error::new(Reason::FailedPrecondition, message).into());
    }

    let report = joined(spawn_blocking(move || count_rows(&prepared, aging))).await?;
    Ok(RestoreReport { history_policies, ..report })
}

/// Counts what a full restore would create. Performs blocking I/O.
fn count_rows(prepared: &VerifiedBackup, aging: Aging) -> Result<RestoreReport, Error> {
    let mut report = RestoreReport::default();
    report.indexes.created = indexes::definitions(prepared, &())?.len() as u64;
    report.quotas.created = quotas::catalog(prepared, &())?.quotas.len() as u64;
    read(prepared, KeyRange::ALL, |row| {
        let has_elapsed = aging.has_elapsed(row.lives_ms);
        report.elapsed += u64::from(has_elapsed);
        report.keys += u64::from(!(has_elapsed && aging.is_counted));
        Ok(())
    })?;
    Ok(report)
}

/// Loads a full backup into an empty cluster. Leaves the cluster in loading mode, and returns the
/// request that ends it.
///
/// # Errors
///
/// FAILED_PRECONDITION if the cluster holds keys. After any other failure the cluster stays in
/// loading mode: call this again to resume, or [`give_up`] to abort.
pub fn load_all(
    client: &Client,
    prepared: Arc<VerifiedBackup>,
    aging: Aging,
    progress: Arc<dyn Progress>,
) -> BoxFuture<'_, Result<(RestoreReport, EndRestoreRequest), BackupError>> {
    Box::pin(async move {
        let history = key_history::check_target(client, &prepared, &*progress).await?;
        etcd_mode::check_target(client, &prepared).await?;
        let begun = begin(client, &prepared, aging.is_counted).await?;
        let indexes = indexes::recreate(client, &prepared, &*progress).await?;
        let history_policies = key_history::recreate(client, begun.run, &history).await?;
        let quotas = quotas::recreate(client, &prepared, &*progress).await?;

        let (run, last_version) = (begun.run, prepared.contents.last_version());
        progress.begin(prepared.contents.keys());
        let (senders, receivers): (Vec<_>, Vec<_>) =
            begun.slices.iter().map(|_| channel(WAITING_MAX)).unzip();
        let queue = move || queue_parts(&prepared, &begun, aging, &senders, &*progress);
        let queued = joined(spawn_blocking(queue));

        let send = async |mut parts: Receiver<RestorePart>| {
            while let Some(RestorePart { slice, number, rows }) = parts.recv().await {
                match rows {
                    PartRows::Documents(rows) => {
                        let leases = Vec::new();
                        client
                            .load_rows(LoadRowsRequest { run, slice, number, rows, leases })
                            .await?;
                    }
                    PartRows::EtcdDocuments(rows) => {
                        let request =
                            LoadEtcdRowsRequest { run, number, rows, ..Default::default() };
                        client.load_etcd_rows(request).await?;
                    }
                    PartRows::History(records) => {
                        let request = LoadHistoryRequest { run, slice, number, records };
                        client.load_history(request).await?;
                    }
                    PartRows::Leases(leases) => {
                        let rows = Vec::new();
                        client
                            .load_rows(LoadRowsRequest { run, slice, number, rows, leases })
                            .await?;
                    }
                    PartRows::RequestIds(ids) => {
                        let request = LoadRequestIdsRequest { run, slice, number, ids };
                        client.load_request_ids(request).await?;
                    }
                }
            }
            Ok::<_, BackupError>(())
        };
        let count = receivers.len();
        let sent = stream::iter(receivers).map(send).buffer_unordered(count).try_collect::<()>();
        let (sent, report) = futures::future::join(sent, queued).await;
        // Report a sender's error first, because a failed sender also makes the reader fail.
        sent?;
        let report = RestoreReport { indexes, history_policies, quotas, ..report? };
        Ok((report, EndRestoreRequest { run, last_version, give_up: false }))
    })
}

/// Starts or resumes the restore of a backup.
async fn begin(
    client: &Client,
    prepared: &VerifiedBackup,
    counts_age: bool,
) -> Result<BeginRestoreResponse, BackupError> {
    let scheme = blocking(|| scheme(prepared))?;
    // A restore that treats TTLs differently starts over.
    let fingerprint = prepared.checksum.wrapping_add(scheme) ^ u32::from(counts_age) << 31;
    Ok(client.begin_restore(BeginRestoreRequest { fingerprint, supports_key_groups: true }).await?)
}

/// Queues the parts of the backup that the target shards have not loaded yet, and warns about
/// request ids that cannot be restored. The report includes the documents that were already
/// loaded. Performs blocking I/O, and waits while a queue is full.
fn queue_parts(
    prepared: &VerifiedBackup,
    begun: &BeginRestoreResponse,
    aging: Aging,
    senders: &[Sender<RestorePart>],
    progress: &dyn Progress,
) -> Result<RestoreReport, Error> {
    let layout = ShardLayout {
        shards: u32::try_from(begun.slices.len()).expect("a cluster has few slices"),
        key_groups: key_group_rule::decode(begun.key_groups.as_ref())?,
    };
    let saved = prepared.contents.key_groups;
    if saved.is_some() && saved != layout.key_groups {
        progress.warn(&format!(
            "the backup's cluster had {}, but this cluster has {layout}; a restore does not carry the rule over, so configure it before a cluster splits",
            describe_key_groups(saved)
        ));
    }

    let (mut ids_skipped, mut ids_were_loaded) = (false, false);
    let mut report = RestoreReport::default();
    partition(prepared, layout, |mut part| {
        let RestoredSlice { next, done } = begun.slices[part.slice as usize];
        // Age the rows after partitioning, because a resumed restore must find the same parts.
        match &mut part.rows {
            PartRows::Documents(rows) => {
                progress.advance(rows.len() as u64);
                rows.retain_mut(|row| {
                    let has_elapsed = aging.has_elapsed(row.lives_ms);
                    report.elapsed += u64::from(has_elapsed);
                    row.lives_ms = row.lives_ms.map(|lives_ms| aging.remaining_ms(lives_ms));
                    !(has_elapsed && aging.is_counted)
                });
                report.keys += rows.len() as u64;
            }
            PartRows::EtcdDocuments(rows) => {
                progress.advance(rows.len() as u64);
                report.keys += rows.len() as u64;
            }
            PartRows::Leases(leases) => {
                for lease in leases {
                    lease.lives_ms = aging.remaining_ms(lease.lives_ms);
                }
            }
            PartRows::History(_) => {}
            PartRows::RequestIds(_) if done => {
                ids_skipped = true;
                return Ok(());
            }
            PartRows::RequestIds(_) => ids_were_loaded |= part.number < next,
        }

        if done || part.number < next {
            return Ok(());
        }
        senders[part.slice as usize].blocking_send(part).map_err(|_| {
            Error::new(
                Reason::Internal,
                "the task that sends the restore's data to the cluster has stopped",
            )
        })
    })?;

    // Do not warn if an interrupted restore loaded request ids into any shard. Shards start serving
    // only after all data has been sent, so in that case the shards that are already serving have
    // their request ids too.
    if ids_skipped && !ids_were_loaded {
        progress.warn("request ids of the backup may be missing, because an earlier, interrupted restore had already made some shards available to clients; a retried write from before the backup may be applied twice");
    }
    if prepared.overlay.is_some() {
        progress.warn("restore points have no request ids, so a retried write from before the point may be applied twice");
    }
    Ok(report)
}

/// Aborts an interrupted restore of this backup and lets the cluster serve without any keys.
///
/// # Errors
///
/// FAILED_PRECONDITION if the cluster holds keys.
pub async fn give_up(client: &Client, prepared: &VerifiedBackup) -> Result<(), BackupError> {
    let begun = begin(client, prepared, false).await?;
    let last_version = prepared.contents.last_version();
    client.end_restore(EndRestoreRequest { run: begun.run, last_version, give_up: true }).await?;
    Ok(())
}
