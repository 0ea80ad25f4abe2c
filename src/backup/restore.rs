//! The client side of a restore: loads a full backup into an empty cluster, or the keys under a
//! prefix into a running cluster.
//!
//! # Full restore
//!
//! One thread partitions the backup into parts (`parts`), and one sender per hash slice (target
//! shard) uploads them in order. An interrupted restore skips the parts that the cluster already
//! has.
//!
//! Nodes of an earlier release cannot load request ids, and only add a fixed gap to the versions.
//! The restore detects such nodes, reports the lost ids, and itself computes the version floor, the
//! lower bound for new key versions.
//!
//! # Prefix restore
//!
//! Rows are restored as ordinary writes with new versions, because a key's version must never
//! decrease in a running cluster. Existing keys are overwritten only if the caller requests it.
//! Leased keys are skipped with a warning, because such a key could recreate a released lock.
//!
//! A cluster that never had a write would assign versions from 1, and so reuse the versions of the
//! backup's cluster. Such a cluster first gets a full restore without rows, which raises its
//! version floor.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::future::try_join;
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use tokio::sync::mpsc::{Receiver, Sender, channel};

use super::in_doubt::Decisions;
use super::parts::{PartRows, RestorePart, SCHEME, partition};
use super::prepared::VerifiedBackup;
use super::{BackupError, Progress, key_group_rule, leases};
use crate::cluster::{ShardLayout, describe_key_groups};
use crate::error::{Error, Reason};
use crate::net::Client;
use crate::proto::admin::{
    BeginRestoreRequest, BeginRestoreResponse, EndRestoreRequest, LoadRequestIdsRequest,
    LoadRowsRequest, RestoredSlice,
};
use crate::proto::v1::{PutRequest, RangeRequest, StatsRequest, put_request};
use crate::raft::state::version_floor;
use crate::state_machine::StoredRow;
use crate::state_machine::locks::ResolvedIntent;
use crate::state_machine::record::{StoredDocument, document_key};
use crate::storage::{EntryRef, KeyRange};
use crate::types::{LeaseId, Value, Version, beyond_prefix};
use crate::util::time::{Clock as _, SystemClock, Timestamp};

/// Maximum number of parts (batches of rows) that wait to be sent to one target shard.
const WAITING_MAX: usize = 2;

/// Maximum in-flight writes of a prefix restore.
const WRITES_MAX: usize = 256;

/// How a prefix restore treats keys that already exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConflictPolicy {
    /// Write nothing if any key exists under the destination prefix.
    Refuse,
    /// Keep the existing values.
    Keep,
    /// Overwrite the existing values with the backup's values.
    Replace,
}

/// A prefix to restore.
#[derive(Debug, Clone)]
pub struct PrefixRestore {
    /// The key prefix in the backup.
    pub prefix: String,
    /// The prefix that replaces the original prefix in the restored keys.
    pub to: String,
    /// How to treat existing keys.
    pub existing: ConflictPolicy,
}

/// The result of a restore.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RestoreSummary {
    /// The number of keys written, including those loaded by an interrupted restore.
    pub keys: u64,
    /// The number of existing keys that were left unchanged.
    pub kept: u64,
}

/// A document read from a backup.
pub(super) struct Row<'a> {
    pub(super) key: &'a str,
    pub(super) value: Value,
    pub(super) version: u64,
    pub(super) lives_ms: Option<u64>,
    pub(super) lease: Option<LeaseId>,
}

/// Calls `visit` for each document of the backup in `range`, shard by shard. Skips documents that
/// had expired or whose lease had ended at backup time, and resolves in-doubt transactions.
pub(super) fn read(
    prepared: &VerifiedBackup,
    range: KeyRange<'_>,
    mut visit: impl FnMut(Row<'_>) -> Result<(), Error>,
) -> Result<(), Error> {
    let decisions = Decisions::read(prepared)?;
    let live_leases = leases::ids(prepared)?;
    for (shard, rows) in prepared.contents.shards.iter().zip(&prepared.shards) {
        let mut fates = decisions.resolved_intents(shard.shard, rows)?;
        fates.retain(|key, _| range.contains(&document_key(key.as_bytes())));
        let mut emit = |key: &str,
                        value,
                        version: Version,
                        expires_at: Option<Timestamp>,
                        lease: Option<LeaseId>| {
            let expires_ms = expires_at.map(Timestamp::as_millis);
            if expires_ms.is_some_and(|at| at <= shard.now_ms)
                || lease.is_some_and(|id| !live_leases.contains(&id))
            {
                return Ok(());
            }
            let lives_ms = expires_ms.map(|at| at - shard.now_ms);
            visit(Row { key, value, version: version.0, lives_ms, lease })
        };
        rows.read(range, |entry: EntryRef<'_>| {
            // Before this row, emit the new keys that sort before it and exist only as write
            // intents of committed transactions.
            while let Some(first) = fates.first_entry()
                && &document_key(first.key().as_bytes())[..] < entry.key
            {
                let (key, fate) = first.remove_entry();
                if let ResolvedIntent::Stored { value, version, expires_at, lease } = fate {
                    emit(&key, value, version, expires_at, lease)?;
                }
            }
            let lease = StoredDocument::decode(entry.value).and_then(|stored| stored.lease);
            match StoredRow::read(entry.key, entry.value) {
                Some(StoredRow::Document { key, value, version }) => match fates.remove(key) {
                    None => emit(key, value, version, entry.expires_at, lease),
                    Some(ResolvedIntent::Expires(at)) => emit(key, value, version, Some(at), lease),
                    Some(ResolvedIntent::Stored { value, version, expires_at, lease }) => {
                        emit(key, value, version, expires_at, lease)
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
                emit(&key, value, version, expires_at, lease)?;
            }
        }
    }
    Ok(())
}

/// Restores a full backup into an empty cluster. The cluster is serving when this returns.
///
/// # Errors
///
/// FAILED_PRECONDITION if the cluster holds keys. After any other failure the cluster stays in
/// loading mode: call this again to resume, or [`give_up`] to abort.
pub async fn restore(
    client: &Client,
    prepared: Arc<VerifiedBackup>,
    progress: Arc<dyn Progress>,
) -> Result<RestoreSummary, BackupError> {
    let (summary, end) = load_all(client, prepared, progress).await?;
    client.end_restore(end).await?;
    Ok(summary)
}

/// Like [`restore`], but leaves the cluster in loading mode, and returns the request that ends it.
pub(crate) async fn load_all(
    client: &Client,
    prepared: Arc<VerifiedBackup>,
    progress: Arc<dyn Progress>,
) -> Result<(RestoreSummary, EndRestoreRequest), BackupError> {
    leases::check_target(client, &prepared).await?;
    let (begun, target) = begin(client, &prepared).await?;
    let (run, last_version) = (begun.run, prepared.contents.last_version());
    progress.begin(prepared.contents.keys());
    let (senders, receivers): (Vec<_>, Vec<_>) =
        begun.slices.iter().map(|_| channel(WAITING_MAX)).unzip();
    let queue = move || queue_parts(&prepared, &begun, target, &senders, &*progress);
    let queued = tokio::task::spawn_blocking(queue);
    let queued = async {
        queued.await.unwrap_or_else(|error| Err(Error::new(Reason::Internal, error.to_string())))
    };
    let send = async |mut parts: Receiver<RestorePart>| {
        while let Some(RestorePart { slice, number, rows }) = parts.recv().await {
            match rows {
                PartRows::Documents(rows) => {
                    let leases = Vec::new();
                    client.load_rows(LoadRowsRequest { run, slice, number, rows, leases }).await?;
                }
                PartRows::Leases(leases) => {
                    let rows = Vec::new();
                    client.load_rows(LoadRowsRequest { run, slice, number, rows, leases }).await?;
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
    let (sent, keys) = futures::future::join(sent, queued).await;
    // Report a sender's error first, because a failed sender also makes the reader fail.
    sent?;
    let keys = keys?;
    let last_version = target.last_version(last_version);
    Ok((RestoreSummary { keys, kept: 0 }, EndRestoreRequest { run, last_version, give_up: false }))
}

/// Whether the node that receives a restore runs the current kvstore release or an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TargetRelease {
    /// The node loads request ids and chooses the lower bound for new key versions.
    Current,
    /// The node neither loads request ids nor chooses the lower bound for new key versions.
    Earlier,
}

impl TargetRelease {
    /// Returns the `last_version` to send when ending a restore. `of_backup` is the newest key
    /// version in the backup.
    fn last_version(self, of_backup: u64) -> u64 {
        match self {
            Self::Current => of_backup,
            Self::Earlier => version_floor(Version(of_backup), SystemClock.now()).0,
        }
    }
}

/// Starts or resumes the restore of a backup.
async fn begin(
    client: &Client,
    prepared: &VerifiedBackup,
) -> Result<(BeginRestoreResponse, TargetRelease), BackupError> {
    let fingerprint = prepared.checksum.wrapping_add(SCHEME);
    let begun = client
        .begin_restore(BeginRestoreRequest { fingerprint, supports_key_groups: true })
        .await?;
    let probe = LoadRequestIdsRequest { run: begun.run, ..LoadRequestIdsRequest::default() };
    match client.load_request_ids(probe).await {
        Ok(_) => Ok((begun, TargetRelease::Current)),
        Err(failure) if failure.is_unimplemented() => Ok((begun, TargetRelease::Earlier)),
        Err(failure) => Err(failure.into()),
    }
}

/// Queues the parts of the backup that the target shards have not loaded yet, and warns about
/// request ids that cannot be restored. Returns the number of unexpired documents in the backup,
/// including those already loaded. Performs blocking I/O, and waits while a queue is full.
fn queue_parts(
    prepared: &VerifiedBackup,
    begun: &BeginRestoreResponse,
    target: TargetRelease,
    senders: &[Sender<RestorePart>],
    progress: &dyn Progress,
) -> Result<u64, Error> {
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
    let keys = partition(prepared, layout, |part| {
        let RestoredSlice { next, done } = begun.slices[part.slice as usize];
        match &part.rows {
            PartRows::Documents(rows) => progress.advance(rows.len() as u64),
            PartRows::Leases(_) => {}
            PartRows::RequestIds(_) if done || target == TargetRelease::Earlier => {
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
        let cause = match target {
            TargetRelease::Earlier => {
                "the node runs an earlier release that cannot restore request ids"
            }
            TargetRelease::Current => {
                "an earlier, interrupted restore had already made some shards available to clients"
            }
        };
        progress.warn(&format!(
            "request ids of the backup may be missing, because {cause}; a retried write from before the backup may be applied twice"
        ));
    }
    Ok(keys)
}

/// Aborts an interrupted restore of this backup and lets the cluster serve without any keys.
///
/// # Errors
///
/// FAILED_PRECONDITION if the cluster holds keys.
pub async fn give_up(client: &Client, prepared: &VerifiedBackup) -> Result<(), BackupError> {
    let (begun, target) = begin(client, prepared).await?;
    let last_version = target.last_version(prepared.contents.last_version());
    client.end_restore(EndRestoreRequest { run: begun.run, last_version, give_up: true }).await?;
    Ok(())
}

/// Ensures that the cluster's key versions are at least as high as the backup's. If necessary,
/// raises them by running a restore without rows, which works only if the cluster has never had a
/// write. The error explains why the versions could not be raised.
async fn ensure_newer_versions(client: &Client, prepared: &VerifiedBackup) -> Result<(), String> {
    let stats = client.stats(StatsRequest {}).await;
    let stats = stats
        .map_err(|failure| format!("this cluster's key versions cannot be read: {failure}"))?;
    let newest = stats.shards.iter().map(|shard| shard.version).fold(0.0, f64::max);
    #[expect(clippy::cast_precision_loss, reason = "versions stay below 2^53")]
    let of_backup = prepared.contents.last_version() as f64;
    if newest >= of_backup {
        return Ok(());
    }
    if newest > 0.0 {
        return Err("this cluster was written to before the restore, and its key versions are lower than those in the backup"
            .to_owned());
    }
    let raise = async {
        // Check that no full restore is in progress, because `give_up` would discard its progress.
        // A read serves as the check, because reads fail during a full restore.
        let probe = RangeRequest { limit: Some(1), keys_only: true, ..RangeRequest::default() };
        client.range(probe).await?;
        give_up(client, prepared).await
    };
    raise.await.map_err(|trouble| {
        format!("this cluster's key versions cannot be advanced to those in the backup: {trouble}")
    })
}

/// Restores the keys under a prefix into a running cluster.
///
/// # Errors
///
/// FAILED_PRECONDITION if keys already exist and the policy is [`ConflictPolicy::Refuse`].
pub async fn restore_part(
    client: &Client,
    prepared: Arc<VerifiedBackup>,
    part: PrefixRestore,
    progress: Arc<dyn Progress>,
) -> Result<RestoreSummary, BackupError> {
    let PrefixRestore { prefix, to, existing } = part;
    if existing == ConflictPolicy::Refuse {
        let page = RangeRequest {
            prefix: Some(to.clone()),
            limit: Some(1),
            keys_only: true,
            ..RangeRequest::default()
        };
        if let Some(item) = client.range(page).await?.items.first() {
            let message = format!(
                "the key {:?} already exists; nothing was written: pass --existing keep or replace, or restore under another prefix with --to",
                item.key
            );
            return Err(Error::new(Reason::FailedPrecondition, message).into());
        }
    }
    // Warn only if the keys keep their names, because clients cannot hold old versions of keys that
    // are restored under another prefix.
    if let Err(cause) = ensure_newer_versions(client, &prepared).await
        && to == prefix
    {
        progress.warn(&format!(
            "do not use key versions from the backed-up cluster for conditional writes to this cluster, because {cause}"
        ));
    }
    progress.begin(0);
    let (sender, receiver) = channel(WRITES_MAX);
    let reading = tokio::task::spawn_blocking(move || {
        let start = document_key(prefix.as_bytes());
        let end = beyond_prefix(&start);
        let mut leased = 0_u64;
        read(&prepared, KeyRange::new(&start, end.as_deref()), |row| {
            if row.lease.is_some() {
                leased += 1;
                return Ok(());
            }
            let rest = row.key.strip_prefix(&prefix).unwrap_or(row.key);
            let put = put(format!("{to}{rest}"), row.value, row.lives_ms, existing)?;
            sender.blocking_send(put).map_err(|_| {
                Error::new(Reason::Internal, "the task that writes the restore's keys has stopped")
            })
        })?;
        Ok(leased)
    });
    let reading = async {
        let read = reading.await;
        read.unwrap_or_else(|error| Err(Error::new(Reason::Internal, error.to_string())))
            .map_err(BackupError::Here)
    };
    let (keys, kept) = (AtomicU64::new(0), AtomicU64::new(0));
    let write = async |put: PutRequest| {
        let key = put.key.clone();
        match client.put(put).await {
            Ok(_) => keys.fetch_add(1, Ordering::Relaxed),
            Err(failure) if failure.reason == "VERSION_MISMATCH" => {
                if existing == ConflictPolicy::Refuse {
                    let message = format!(
                        "another client wrote {key:?} during the restore; its value was kept"
                    );
                    return Err(Error::new(Reason::FailedPrecondition, message).into());
                }
                kept.fetch_add(1, Ordering::Relaxed)
            }
            Err(failure) => return Err(BackupError::Call(failure)),
        };
        progress.advance(1);
        Ok(())
    };
    let puts = stream::unfold(receiver, async |mut receiver: Receiver<PutRequest>| {
        let put = receiver.recv().await?;
        Some((put, receiver))
    });
    let writing = puts.map(write).buffer_unordered(WRITES_MAX).try_collect::<()>();
    let ((), leased) = try_join(writing, reading).await?;
    if leased > 0 {
        let noun = if leased == 1 { "key" } else { "keys" };
        progress.warn(&format!(
            "skipped {leased} leased {noun}, because only a full restore recreates leases"
        ));
    }
    Ok(RestoreSummary { keys: keys.into_inner(), kept: kept.into_inner() })
}

fn put(
    key: String,
    value: Value,
    lives_ms: Option<u64>,
    existing: ConflictPolicy,
) -> Result<PutRequest, Error> {
    let content = match value {
        Value::Json(text) => {
            let text = String::from_utf8(text.to_vec());
            put_request::Content::Value(text.map_err(|_| {
                Error::new(Reason::Corruption, format!("the value of {key:?} is not valid UTF-8"))
            })?)
        }
        Value::Raw(bytes) => put_request::Content::Raw(bytes),
    };
    let ttl = lives_ms.map(|lives| u32::try_from(lives.div_ceil(1_000)).unwrap_or(u32::MAX));
    let if_version = (existing != ConflictPolicy::Replace).then_some(0);
    Ok(PutRequest { key, content: Some(content), ttl, if_version, ..PutRequest::default() })
}
