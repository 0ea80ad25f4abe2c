//! Reads a snapshot of etcd, from a file or from a running member.

use std::collections::BTreeMap;
use std::env;
use std::fmt::Display;
use std::io::Write as _;
use std::path::Path;

use kvstore_api::etcd_snapshot::{Change, Records, Snapshot};
use kvstore_backup::Progress as _;
use kvstore_core::command::etcd::Revision;
use kvstore_encryption::UnnamedFile;
use kvstore_net::proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;
use kvstore_net::proto::etcd::etcdserverpb::{LeaseTimeToLiveResponse, SnapshotRequest};
use kvstore_net::proto::etcd::mvccpb::KeyValue;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tonic::{Response, Status};

use super::dial::Session;
use super::history::HistoryFilter;
use super::loader::{Loader, row_bytes};
use super::source::{CALL_TIMEOUT, RESPONSE_BYTES_MAX, Source, is_transient, timed_out};
use super::summary::Omission;
use super::target::Target;
use super::users::SourceAccess;
use crate::error::{Error, Result};
use crate::progress::Bar;

/// Maximum number of downloads that are started.
const DOWNLOADS_MAX: u32 = 3;

/// Maximum number of users, and of roles, that are read. The cluster cannot store as many.
const NAMES_MAX: usize = 20_000;

/// A snapshot whose checksum and structure are intact.
pub(super) struct SourceSnapshot {
    snapshot: Snapshot,
    /// The snapshot's name in errors.
    name: String,
}

impl SourceSnapshot {
    pub(super) async fn open(path: &Path) -> Result<Self> {
        let name = path.display().to_string();
        let path = path.to_owned();
        Self::verify(name, move || Snapshot::open(&path)).await
    }

    /// Downloads into a temporary file, which has no name because it contains secrets.
    pub(super) async fn download(source: &Source) -> Result<Self> {
        let name = "the snapshot of etcd";
        let mut attempt = 1;
        let file = loop {
            match receive(source).await {
                Ok(file) => break file,
                Err(status) if is_transient(&status) && attempt < DOWNLOADS_MAX => attempt += 1,
                Err(status) => return Err(unreadable(name, status.message())),
            }
            source.fail_over();
        };
        Self::verify(name.to_owned(), move || Snapshot::from_file(file)).await
    }

    async fn verify(
        name: String,
        open: impl FnOnce() -> Result<Snapshot, kvstore_api::etcd_snapshot::Error> + Send + 'static,
    ) -> Result<Self> {
        let opened = spawn_blocking(open).await.expect("the reader does not panic");
        let snapshot = opened.map_err(|error| unreadable(&name, error))?;
        Ok(Self { snapshot, name })
    }

    pub(super) fn has_checksum(&self) -> bool {
        self.snapshot.has_checksum()
    }

    pub(super) fn revision(&self) -> Revision {
        self.snapshot.revision().cast_unsigned()
    }

    /// Returns the revision after which the snapshot has all changes. The compacted revision itself
    /// does not count, because some releases of etcd drop its deletions.
    pub(super) fn base(&self) -> Revision {
        self.snapshot.compacted_revision().max(1).cast_unsigned()
    }

    /// Returns the keys that exist at the snapshot's revision.
    pub(super) async fn keys(&self) -> Result<impl Iterator<Item = Result<KeyValue>>> {
        let snapshot = self.snapshot.clone();
        let sorted = spawn_blocking(move || snapshot.keys(&env::temp_dir())).await;
        let keys = sorted.expect("the reader does not panic");
        let keys = keys.map_err(|error| unreadable(&self.name, error))?;
        Ok(self.read(keys).map(|record| record.map(key_value)))
    }

    /// Returns the leases by id. As in etcd, a lease without a checkpoint gets its full TTL.
    pub(super) fn leases(&self) -> Result<BTreeMap<i64, LeaseTimeToLiveResponse>> {
        let convert = |lease: kvstore_api::etcd_snapshot::Lease| {
            let id = lease.id;
            let granted_ttl = lease.ttl.max(1);
            let ttl = if lease.remaining_ttl > 0 { lease.remaining_ttl } else { granted_ttl };
            (id, LeaseTimeToLiveResponse { id, ttl, granted_ttl, ..Default::default() })
        };
        self.read(self.snapshot.leases()).map(|lease| lease.map(convert)).collect()
    }

    pub(super) fn access(&self) -> Result<SourceAccess> {
        let users: Vec<_> =
            self.read(self.snapshot.users()).take(NAMES_MAX).collect::<Result<_>>()?;
        let roles: Vec<_> =
            self.read(self.snapshot.roles()).take(NAMES_MAX).collect::<Result<_>>()?;

        let is_truncated = users.len().max(roles.len()) == NAMES_MAX;
        let is_enabled = self.snapshot.auth_enabled();
        let report = self.snapshot.report().clone();
        Ok(SourceAccess { is_enabled, is_truncated, users, roles, report })
    }

    /// Passes all stored changes to `loader`.
    pub(super) async fn load(&self, loader: &mut Loader<'_>) -> Result<()> {
        let snapshot = self.snapshot.clone();
        let total = spawn_blocking(move || snapshot.changes().map_while(Result::ok).count()).await;
        let bar = Bar::of_keys();
        bar.0.set_message("copying");
        bar.begin(total.expect("the reader does not panic") as u64);

        for change in self.changes() {
            loader.load(change?).await?;
            bar.advance(1);
        }
        Ok(())
    }

    /// Predicts the history that `target` will not retain.
    pub(super) fn check_history(&self, target: &Target) -> Result<Vec<Omission>> {
        let mut filter = HistoryFilter::new(target, self.base());
        let mut bytes = 0;
        for change in self.changes() {
            let change = change?;
            filter.admit(&change)?;

            // An event also stores the previous value, which probably has a similar size.
            let previous = if change.version > 1 { change.value.len() } else { 0 };
            let event = (row_bytes(&change) + previous) as u64;
            bytes = if filter.replays(&change) { bytes + event } else { 0 };
        }

        let limit = target.history_bytes_max();
        let reason = format!(
            "the history has about {bytes} bytes, but kvstore.watch.history-size is {limit}"
        );
        let trimmed = (bytes > limit).then(|| Omission::new("the oldest revisions", reason));
        Ok(filter.omission().into_iter().chain(trimmed).collect())
    }

    fn changes(&self) -> impl Iterator<Item = Result<KeyValue>> {
        self.read(self.snapshot.changes()).map(|change| match change? {
            Change::Put(record) => Ok(key_value(record)),
            Change::Delete { key, revision } => {
                Ok(KeyValue { key, mod_revision: revision, ..KeyValue::default() })
            }
        })
    }

    fn read<T>(&self, records: Records<T>) -> impl Iterator<Item = Result<T>> {
        records.map(|record| record.map_err(|error| unreadable(&self.name, error)))
    }
}

async fn receive(source: &Source) -> Result<UnnamedFile, Status> {
    let unwritable = |error| {
        let directory = env::temp_dir();
        Status::aborted(format!("cannot write to {} (TMPDIR): {error}", directory.display()))
    };
    let mut file = UnnamedFile::create_in(&env::temp_dir()).map_err(unwritable)?;

    // Only the connection is retried here, because a proxy may reject the call with any status.
    let session = source.call(async |session: Session| Ok(Response::new(session))).await?;
    let client = MaintenanceClient::new(session.channel.clone());
    let mut client = client.max_decoding_message_size(RESPONSE_BYTES_MAX);
    let response = timeout(CALL_TIMEOUT, client.snapshot(session.request(SnapshotRequest {})));
    let mut parts = response.await.map_err(|_| timed_out())??.into_inner();

    while let Some(part) =
        timeout(CALL_TIMEOUT, parts.message()).await.map_err(|_| timed_out())??
    {
        file.write_all(&part.blob).map_err(unwritable)?;
    }
    Ok(file)
}

fn key_value(record: kvstore_api::etcd_snapshot::KeyValue) -> KeyValue {
    let kvstore_api::etcd_snapshot::KeyValue {
        key,
        create_revision,
        mod_revision,
        version,
        value,
        lease,
    } = record;
    KeyValue { key, create_revision, mod_revision, version, value, lease }
}

fn unreadable(name: &str, cause: impl Display) -> Error {
    Error::Failed(format!("cannot read {name}: {cause}"))
}
