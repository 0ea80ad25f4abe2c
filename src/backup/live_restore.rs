//! Restores the keys under a prefix into a cluster that is in use.
//!
//! Rows are restored as ordinary writes with new versions, because a key's version must never
//! decrease in a running cluster. Existing keys are overwritten only if the caller requests it.
//! Leased keys are skipped with a warning, because such a key could recreate a released lock.
//!
//! A cluster that never had a write would assign versions from 1, and so reuse the versions of the
//! backup's cluster. Such a cluster first gets a full restore without rows, which raises its
//! version floor.

mod plan;

use std::sync::Arc;

use futures::future::BoxFuture;
use futures::stream::{self, StreamExt as _};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{Value, beyond_prefix};
use kvstore_db::state_machine::record::document_key;
use kvstore_db::tasks::spawn_blocking;
use kvstore_net::Client;
use kvstore_net::proto::admin::RecordRestoreRequest;
use kvstore_net::proto::v1::{DeleteRequest, PutRequest, RangeRequest, StatsRequest, put_request};
use kvstore_storage::engine::KeyRange;
use parking_lot::Mutex;
use tokio::sync::mpsc::channel;

pub use self::plan::RestorePlan;
use super::aging::Aging;
use super::etcd_mode::{check_row, etcd_mode_of};
use super::restore::{RestoreReport, Row, give_up, joined, read};
use super::{BackupError, Progress, VerifiedBackup};

/// Maximum in-flight writes.
const WRITES_MAX: usize = 256;

/// Maximum bytes of the values that are queued or in flight. One value may exceed it.
const WRITE_BYTES_MAX: usize = 16 << 20;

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
    /// Restricts the restore to the keys from this one on, unless it is empty.
    pub start: String,
    /// Restricts the restore to the keys before this one, unless it is empty.
    pub end: String,
    /// How to treat existing keys.
    pub existing: ConflictPolicy,
}

impl PrefixRestore {
    /// Returns a request for the cluster's keys that the restore may change.
    pub fn destination(&self) -> RangeRequest {
        let has_bounds = !self.start.is_empty() || !self.end.is_empty();
        assert!(!has_bounds || self.to == self.prefix, "a key range cannot be renamed");

        RangeRequest {
            prefix: Some(self.to.clone()),
            start_key: self.start.clone(),
            end_key: self.end.clone(),
            ..RangeRequest::default()
        }
    }

    fn is_within_bounds(&self, key: &str) -> bool {
        key >= self.start.as_str() && (self.end.is_empty() || key < self.end.as_str())
    }
}

/// A restore into a live cluster.
#[derive(Clone)]
pub struct LiveRestore {
    pub backup: Arc<VerifiedBackup>,
    pub part: PrefixRestore,
    pub aging: Aging,
    pub progress: Arc<dyn Progress>,
}

/// One write of a live restore.
enum Write {
    Put(PutRequest),
    Delete(DeleteRequest),
}

impl LiveRestore {
    /// Writes the backup's keys without reading the cluster's.
    pub fn run<'a>(
        &'a self,
        client: &'a Client,
    ) -> BoxFuture<'a, Result<RestoreReport, BackupError>> {
        Box::pin(async move {
            self.check_conflicts(client).await?;
            self.check_mode(client).await?;

            let restore = self.clone();
            let if_version = (self.part.existing != ConflictPolicy::Replace).then_some(0);
            let produce = move |send: &mut dyn FnMut(Write) -> Result<()>| {
                restore.read(|key, row| {
                    let Some(row) = row else { return Ok(()) };
                    send(Write::Put(restore.put(key, row.value, row.lives_ms, if_version)?))
                })
            };
            self.write(client, 0, produce).await
        })
    }

    /// Fails if the policy rejects existing keys, and there is one.
    async fn check_conflicts(&self, client: &Client) -> Result<(), BackupError> {
        if self.part.existing != ConflictPolicy::Refuse {
            return Ok(());
        }

        let page = RangeRequest { limit: Some(1), keys_only: true, ..self.part.destination() };
        let Some(item) = client.range(page).await?.items.pop() else { return Ok(()) };
        let message = format!(
            "the key {:?} already exists; nothing was written: pass --existing keep, replace or exact, or restore under another prefix with --to",
            item.key
        );
        Err(Error::new(Reason::FailedPrecondition, message).into())
    }

    /// Fails if the cluster is in etcd mode, and would reject one of the writes.
    async fn check_mode(&self, client: &Client) -> Result<(), BackupError> {
        let is_etcd = match etcd_mode_of(client).await {
            // This user learns of an unsupported key only when its write is rejected.
            Err(failure) if failure.reason == Reason::NotAllowed.as_str() => false,
            mode => mode?.enabled,
        };
        if !is_etcd {
            return Ok(());
        }

        let restore = self.clone();
        let check =
            move || restore.scan(|key, row| row.map_or(Ok(()), |row| check_row(key, row.lives_ms)));
        joined(spawn_blocking(check)).await?;
        Ok(())
    }

    /// Like [`Self::scan`], and warns about the leased keys.
    fn read(
        &self,
        visit: impl FnMut(String, Option<Row<'_>>) -> Result<()>,
    ) -> Result<RestoreReport> {
        let report = self.scan(visit)?;

        if report.leased > 0 {
            let noun = if report.leased == 1 { "key" } else { "keys" };
            self.progress.warn(&format!(
                "skipped {} leased {noun}, because only a full restore recreates leases",
                report.leased
            ));
        }
        Ok(report)
    }

    /// Visits the destination of each of the backup's keys under the prefix, with its row unless
    /// the key is skipped. Returns a report with the numbers of skipped and revived keys.
    fn scan(
        &self,
        mut visit: impl FnMut(String, Option<Row<'_>>) -> Result<()>,
    ) -> Result<RestoreReport> {
        let PrefixRestore { prefix, to, .. } = &self.part;
        let start = document_key(prefix.as_bytes());
        let end = beyond_prefix(&start);

        let mut report = RestoreReport::default();
        read(&self.backup, KeyRange::new(&start, end.as_deref()), |row| {
            if !self.part.is_within_bounds(row.key) {
                return Ok(());
            }

            let has_elapsed = self.aging.has_elapsed(row.lives_ms);
            report.elapsed += u64::from(has_elapsed);
            report.leased += u64::from(row.meta.lease.is_some());

            let key = format!("{to}{}", row.key.strip_prefix(prefix).unwrap_or(row.key));
            let is_skipped = row.meta.lease.is_some() || has_elapsed && self.aging.is_counted;
            visit(key, (!is_skipped).then_some(row))
        })?;
        Ok(report)
    }

    fn put(
        &self,
        key: String,
        value: Value,
        lives_ms: Option<u64>,
        if_version: Option<u64>,
    ) -> Result<PutRequest> {
        let content = match value {
            Value::Json(text) => {
                let text = String::from_utf8(text.to_vec());
                put_request::Content::Value(text.map_err(|_| {
                    Error::new(
                        Reason::Corruption,
                        format!("the value of {key:?} is not valid UTF-8"),
                    )
                })?)
            }
            Value::Raw(bytes) => put_request::Content::Raw(bytes),
        };

        let seconds = lives_ms.map(|lives_ms| self.aging.remaining_ms(lives_ms).div_ceil(1_000));
        let ttl = seconds.map(|seconds| u32::try_from(seconds).unwrap_or(u32::MAX));
        Ok(PutRequest { key, content: Some(content), ttl, if_version, ..PutRequest::default() })
    }

    /// Sends the writes that `produce` generates on a blocking thread, and adds their results to the
    /// report that it returns. `total` is the number of writes, or 0 if that is unknown.
    async fn write(
        &self,
        client: &Client,
        total: u64,
        produce: impl FnOnce(&mut dyn FnMut(Write) -> Result<()>) -> Result<RestoreReport>
        + Send
        + 'static,
    ) -> Result<RestoreReport, BackupError> {
        // Warn only if the keys keep their names, because clients cannot hold old versions of keys
        // that are restored under another prefix.
        if let Err(cause) = ensure_newer_versions(client, &self.backup).await
            && self.part.to == self.part.prefix
        {
            self.progress.warn(&format!(
                "do not use key versions from the backed-up cluster for conditional writes to this cluster, because {cause}"
            ));
        }
        self.progress.begin(total);

        let (sender, mut receiver) = channel(WRITES_MAX);
        let budget = Arc::new(tokio::sync::Semaphore::new(WRITE_BYTES_MAX));
        let producer = spawn_blocking(move || {
            let runtime = tokio::runtime::Handle::current();
            produce(&mut |write| {
                let permit = runtime.block_on(Arc::clone(&budget).acquire_many_owned(write.cost()));
                sender.blocking_send((write, permit)).map_err(|_| {
                    Error::new(
                        Reason::Internal,
                        "the task that writes the restore's keys has stopped",
                    )
                })
            })
        });

        let written = Mutex::new(RestoreReport::default());
        let sent = {
            let writes = stream::poll_fn(move |context| receiver.poll_recv(context)).map(
                |(write, permit)| {
                    let written = &written;
                    async move {
                        let _permit = permit;
                        self.send(client, write, written).await
                    }
                },
            );
            futures::TryStreamExt::try_collect::<()>(writes.buffer_unordered(WRITES_MAX)).await
        };
        let produced = joined(producer).await;

        let written = written.into_inner();
        self.record(client, &written, sent.is_ok() && produced.is_ok()).await;
        // Report the sender's error first, because it also makes the producer fail.
        sent?;
        Ok(RestoreReport {
            keys: written.keys,
            kept: written.kept,
            deleted: written.deleted,
            ..produced?
        })
    }

    async fn send(
        &self,
        client: &Client,
        write: Write,
        report: &Mutex<RestoreReport>,
    ) -> Result<(), BackupError> {
        let key = write.key().to_owned();
        let result = match write {
            Write::Put(put) => client.put(put).await.map(|_| report.lock().keys += 1),
            Write::Delete(delete) => {
                client.delete(delete).await.map(|_| report.lock().deleted += 1)
            }
        };
        self.progress.advance(1);

        match result {
            Err(failure) if failure.reason != "VERSION_MISMATCH" => Err(failure.into()),
            Err(_) if self.part.existing == ConflictPolicy::Refuse => {
                let message =
                    format!("another client wrote {key:?} during the restore; its value was kept");
                Err(Error::new(Reason::FailedPrecondition, message).into())
            }
            Err(_) => {
                report.lock().kept += 1;
                Ok(())
            }
            Ok(()) => Ok(()),
        }
    }

    /// Adds the restore to the cluster's events, if it has changed anything.
    async fn record(&self, client: &Client, report: &RestoreReport, is_complete: bool) {
        if report.keys + report.deleted == 0 {
            return;
        }

        let mut request = RecordRestoreRequest::default();
        request.source.clone_from(&self.backup.name);
        request.prefix.clone_from(&self.part.to);
        request.written = report.keys;
        request.deleted = report.deleted;
        request.complete = is_complete;

        // Only admins may record an event.
        if let Err(failure) = client.record_restore(request).await
            && failure.reason != Reason::NotAllowed.as_str()
        {
            self.progress.warn(&format!("the restore is missing from `kvstore events`: {failure}"));
        }
    }
}

impl Write {
    fn key(&self) -> &str {
        match self {
            Self::Put(put) => &put.key,
            Self::Delete(delete) => &delete.key,
        }
    }

    /// Returns the share of [`WRITE_BYTES_MAX`] that the write takes.
    fn cost(&self) -> u32 {
        let bytes = match self {
            Self::Put(put) => prost::Message::encoded_len(put),
            Self::Delete(_) => 0,
        };
        u32::try_from(bytes.min(WRITE_BYTES_MAX)).expect("the limit is small")
    }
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
