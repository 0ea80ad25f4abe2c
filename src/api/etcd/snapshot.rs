//! The Snapshot call, which streams a file that etcd can restore.
//!
//! The file is built in temporary files before the response starts, because its first page describes
//! the finished tree. A slow client therefore retains neither a view nor history. The checksum is
//! the last message, so etcd's tools reject the result of an interrupted call.
//!
//! `users` reads the access document, which `accounts`, `revocations` and `roles` translate for etcd.

mod accounts;
mod revocations;
mod roles;
mod users;

use std::io::{self, Read as _};
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join;
use futures::{FutureExt as _, StreamExt as _, TryFutureExt as _, stream};
use kvstore_core::access::{Connection, Permission};
use kvstore_core::command::etcd::{EtcdError, Revision};
use kvstore_db::router::{EtcdExport, EtcdExportItem, EtcdFailure, Router};
use kvstore_db::state_machine::etcd::PAGE_BYTES;
use kvstore_db::tasks::{spawn, spawn_blocking};
use kvstore_net::proto::etcd::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use kvstore_net::proto::etcd::mvccpb;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Request, Status};

use super::convert::{key_bytes, key_value};
use super::errors::to_status;
use super::maintenance::VERSION;
use super::{EtcdService, Reply};
use crate::call::Call;
use crate::etcd_snapshot::{
    CHECKSUM_BYTES, KeyValue, Lease, SORT_BUFFER_BYTES, SnapshotFile, SnapshotWriter,
};
use crate::grpc::STREAM_BUFFER_BYTES;
use crate::grpc::buffers::{ResponseStream, streaming};

/// The memory for building a file: two sort buffers, a page of keys, and as much again for merging.
const BUILD_BYTES: usize = 2 * SORT_BUFFER_BYTES + 2 * PAGE_BYTES;

const CHUNK_BYTES: usize = 128 << 10;

/// A client that reads nothing for this long loses its snapshot, so that other calls can proceed.
const STALL_TIMEOUT: Duration = Duration::from_mins(1);

/// The TTL in seconds of a lease that has ended but still has keys. Without the lease, etcd would
/// keep those keys forever.
const ENDED_LEASE_TTL: i64 = 1;

/// Admits one snapshot at a time, which bounds a node's temporary files. Cheap to clone.
#[derive(Clone)]
pub(super) struct SnapshotQueue(Arc<Semaphore>);

impl Default for SnapshotQueue {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(1)))
    }
}

/// A snapshot that is ready to be sent.
struct BuiltSnapshot {
    file: SnapshotFile,
    revision: Revision,
    permit: Arc<OwnedSemaphorePermit>,
}

impl EtcdService {
    /// Builds a snapshot, and starts to stream it.
    pub(super) async fn stream_snapshot(
        &self,
        request: Request<SnapshotRequest>,
    ) -> Reply<ResponseStream<SnapshotResponse>> {
        let mut interruption = self.interruption(&request).boxed();
        let connection = request.extensions().get::<Arc<Connection>>();
        let is_guarded = connection.is_some_and(|connection| connection.is_guarded);
        let (_, mut call) = self.call(request)?;
        let snapshot = tokio::select! {
            status = &mut interruption => return Err(status),
            built = self.build_snapshot(&mut call, is_guarded).boxed() => built?,
        };

        // A task sends the file, because a stream is not polled while its client does not read.
        let (sender, mut receiver) = mpsc::channel(1);
        let service = self.clone();
        let transfer = AbortOnDropHandle::new(spawn(async move {
            tokio::select! {
                status = interruption => Err(status),
                sent = service.send_snapshot(snapshot, call, sender) => sent,
            }
        }));

        let chunks = stream::poll_fn(move |context| receiver.poll_recv(context)).map(Ok);
        let outcome = transfer.map(|joined| joined.map_err(|error| io_status(error.into()))?);
        let failure = outcome.map(|sent| stream::iter(sent.err().map(Err))).flatten_stream();
        Ok(streaming(self.api.counted("grpc", chunks.chain(failure).boxed()), STREAM_BUFFER_BYTES))
    }

    /// Authorizes the caller again, because a snapshot can outlast the caller's role.
    fn authorize_snapshot(&self, call: &mut Call) -> Result<&Router, Status> {
        self.api.renew(&mut call.caller).map_err(to_status)?;
        self.authorize(&call.caller, Permission::Admin)
    }

    async fn build_snapshot(
        &self,
        call: &mut Call,
        is_guarded: bool,
    ) -> Result<BuiltSnapshot, Status> {
        let router = self.authorize_snapshot(call)?;
        if self.api.0.node.forbids_plaintext_backups {
            return Err(Status::failed_precondition(
                "this node encrypts its data, but an etcd snapshot cannot be encrypted; use `kvstore backup create` with --key-file, or set kvstore.backup.allow-plaintext: true",
            ));
        }

        let permit = Arc::clone(&self.snapshots.0).acquire_owned().await;
        let permit = Arc::new(permit.expect("the semaphore is never closed"));
        let _memory = match call.memory.account() {
            Some(it) => Some(it.reserve(BUILD_BYTES, self.deadline()).await.map_err(to_status)?),
            None => None,
        };

        let cancellation = CancellationToken::new();
        let mut writer = self.snapshot_writer(cancellation.clone(), Arc::clone(&permit))?;
        let _cancel = cancellation.drop_guard();

        let timeout = self.api.limits().deadline_default;
        let start = EtcdExport::start(router, timeout).map_err(to_status).boxed();
        let users = self.export_users(&call.caller, is_guarded).boxed();
        let (mut export, auth) = try_join(start, users).await?;
        let revision = export.revision();
        while let Some(items) = export.next(self.deadline()).boxed().await.map_err(read_status)? {
            writer = offload(move || add_items(writer, items, revision)).await?;
        }

        let file = offload(move || writer.finish(revision.cast_signed(), auth)).await?;
        tracing::info!(revision, bytes = file.remaining_bytes(), "built an etcd snapshot");
        Ok(BuiltSnapshot { file, revision, permit })
    }

    /// Returns a writer that stops when its call is cancelled, or before disk space becomes low. The
    /// writer holds `permit`, because its blocking work can outlast the call.
    fn snapshot_writer(
        &self,
        cancellation: CancellationToken,
        permit: Arc<OwnedSemaphorePermit>,
    ) -> Result<SnapshotWriter, Status> {
        let disk = Arc::clone(&self.node().map_err(to_status)?.settings().room);
        let directory = self.api.0.node.data.clone().unwrap_or_else(std::env::temp_dir);

        Ok(SnapshotWriter::with_admission(&directory, move |bytes| {
            let _held = &permit;
            if cancellation.is_cancelled() {
                return Err(io::Error::other("the call was cancelled"));
            }
            if !disk.admit_temporary(bytes) {
                let message = "its temporary files would leave less than twice kvstore.storage.disk-free-min on this node's disk; free disk space, or use another node";
                return Err(io::Error::new(io::ErrorKind::StorageFull, message));
            }
            Ok(())
        }))
    }

    async fn send_snapshot(
        &self,
        snapshot: BuiltSnapshot,
        mut call: Call,
        sender: mpsc::Sender<SnapshotResponse>,
    ) -> Result<(), Status> {
        let BuiltSnapshot { mut file, revision, permit: _permit } = snapshot;
        let mut header = self.header(revision);

        let mut is_checksum = false;
        while !is_checksum {
            self.authorize_snapshot(&mut call)?;
            let remaining = usize::try_from(file.remaining_bytes()).unwrap_or(usize::MAX);
            is_checksum = remaining == 0;

            let size = if is_checksum { CHECKSUM_BYTES } else { remaining.min(CHUNK_BYTES) };
            let mut blob = vec![0; size];
            (file, blob) =
                offload(move || file.read_exact(&mut blob).map(|()| (file, blob))).await?;

            let response = SnapshotResponse {
                header: header.take(),
                remaining_bytes: file.remaining_bytes(),
                blob: blob.into(),
                version: VERSION.to_owned(),
            };
            sender.send_timeout(response, STALL_TIMEOUT).await.map_err(|_| {
                Status::aborted(format!(
                    "the snapshot was discarded, because the client read nothing for {STALL_TIMEOUT:?}"
                ))
            })?;
        }
        Ok(())
    }
}

fn add_items(
    mut writer: SnapshotWriter,
    items: Vec<EtcdExportItem>,
    revision: Revision,
) -> io::Result<SnapshotWriter> {
    // Leases get no remaining TTL, because etcd would apply it to every later renewal too, unless
    // lease checkpoints are enabled.
    let granted = |id, ttl| Lease { id, ttl, remaining_ttl: 0 };

    for item in items {
        match item {
            EtcdExportItem::Lease { id, ttl } => {
                writer.add_lease(&granted(id.cast_signed(), ttl.into()))?;
            }
            EtcdExportItem::Deleted(key) => {
                writer.add_tombstone(key_bytes(key), revision.cast_signed())?;
            }
            EtcdExportItem::Key(record) => {
                let record = stored_record(key_value(record));
                writer.add_key(&record)?;

                // The writer ignores this for a live lease, which was added earlier.
                if record.lease != 0 {
                    writer.add_lease(&granted(record.lease, ENDED_LEASE_TTL))?;
                }
            }
        }
    }
    Ok(writer)
}

fn stored_record(record: mvccpb::KeyValue) -> KeyValue {
    let mvccpb::KeyValue { key, create_revision, mod_revision, version, value, lease } = record;
    KeyValue { key, create_revision, mod_revision, version, value, lease }
}

async fn offload<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Status> {
    spawn_blocking(work).await.unwrap_or_else(|error| Err(error.into())).map_err(io_status)
}

fn io_status(error: io::Error) -> Status {
    let message = format!("cannot create the snapshot: {error}");
    tracing::warn!(%error, "cannot create an etcd snapshot");
    match error.kind() {
        io::ErrorKind::StorageFull => Status::resource_exhausted(message),
        _ => Status::internal(message),
    }
}

fn read_status(failure: EtcdFailure) -> Status {
    match failure {
        EtcdFailure::Rejected(EtcdError::Compacted) => Status::aborted(
            "the snapshot's revision left the history before all keys were read; retry with less frequent compaction, or raise kvstore.watch.history-size and history-time",
        ),
        other => to_status(other),
    }
}
