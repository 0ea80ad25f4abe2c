//! Checks the cluster that receives a migration, and loads keys and leases into it.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use serde::Serialize;

use crate::api::etcd_value;
use crate::backup::{etcd_mode_of, loaded_etcd_row};
use crate::cli::error::{Error, Result};
use crate::command::MIGRATED_OWNER;
use crate::command::etcd::{RecordMeta, Revision};
use crate::net::Client;
use crate::proto::admin::{
    BeginRestoreRequest, EndMigrationRequest, GetEtcdModeResponse, LoadEtcdRowsRequest,
    LoadRowsRequest, LoadedLease, VerifyMigrationRequest,
};
use crate::proto::etcd::etcdserverpb::LeaseTimeToLiveResponse;
use crate::proto::etcd::mvccpb::KeyValue;
use crate::types::LeaseId;

/// Maximum size of a part, unless it has only one key.
const PART_BYTES: usize = 1 << 20;

/// The size that a key or lease adds to its part, for the rows that the shard derives from it.
const ROW_BYTES: usize = 128;

/// A cluster in etcd mode.
pub(super) struct Target {
    client: Client,
    /// The cluster's state when the command started.
    state: GetEtcdModeResponse,
}

/// A key or value that exceeds a limit of the cluster.
#[derive(Debug, Serialize)]
pub(super) struct Oversized {
    /// The key, in which bytes other than printable ASCII are escaped.
    key: String,
    /// Either "key" or "value".
    part: &'static str,
    bytes: u64,
    limit: u64,
}

/// One attempt to load the cluster, which stays closed to clients until [`Self::finish`].
pub(super) struct Loader<'a> {
    target: &'a Target,
    run: u64,
    next_part: u64,
    /// The last change of each key since the previous part. `None` is a deletion.
    changes: BTreeMap<Bytes, Option<KeyValue>>,
    change_bytes: usize,
}

impl Target {
    /// Fails unless the cluster is in etcd mode.
    pub(super) async fn open(client: Client) -> Result<Self> {
        let state = etcd_mode_of(&client).await?;
        if !state.enabled {
            return Err(precondition(
                "the cluster is not in etcd mode, which is chosen when a cluster is created; start a new one with `kvstore serve --etcd`",
            ));
        }
        Ok(Self { client, state })
    }

    /// Fails unless the cluster can take over from a source that is at `revision`.
    pub(super) fn check(&self, revision: Revision) -> Result<()> {
        if !self.state.empty && !self.state.restoring {
            return Err(precondition(
                "the cluster holds keys or leases; a migration needs an empty cluster",
            ));
        }
        if revision == 1 {
            return Err(precondition(
                "etcd has never stored a key, so there is nothing to migrate",
            ));
        }
        if self.state.revision >= revision {
            return Err(precondition(&format!(
                "the cluster has reached revision {}, so it cannot continue from etcd's revision {revision}; migrate into a new cluster",
                self.state.revision
            )));
        }
        Ok(())
    }

    /// Describes the limit that `record` exceeds, if any.
    pub(super) fn oversized(&self, record: &KeyValue) -> Option<Oversized> {
        let key_bytes = record.key.iter().map(|byte| char::from(*byte).len_utf8()).sum();
        let sizes = [
            ("key", key_bytes, self.state.key_bytes_max),
            ("value", record.value.len(), self.state.value_bytes_max),
        ];

        let (part, bytes, limit) = sizes.into_iter().find(|(_, size, max)| *size as u64 > *max)?;
        let key = record.key.escape_ascii().to_string();
        Some(Oversized { key, part, bytes: bytes as u64, limit })
    }

    /// Closes the cluster to clients, and discards the rows of an earlier attempt.
    pub(super) async fn begin(&self) -> Result<Loader<'_>> {
        // A restore with the same fingerprint would be resumed.
        let request =
            BeginRestoreRequest { fingerprint: rand::random(), supports_key_groups: true };
        let run = self.client.begin_restore(request).await?.run;

        Ok(Loader { target: self, run, next_part: 0, changes: BTreeMap::new(), change_bytes: 0 })
    }

    /// Aborts an interrupted migration.
    pub(super) async fn give_up(&self) -> Result<()> {
        if !self.state.restoring {
            return Err(precondition("no migration is in progress"));
        }

        let mut request = EndMigrationRequest::default();
        request.run = self.begin().await?.run;
        request.give_up = true;
        self.client.end_migration(request).await?;
        Ok(())
    }
}

impl Loader<'_> {
    pub(super) async fn put(&mut self, record: KeyValue) -> Result<()> {
        if let Some(problem) = self.target.oversized(&record) {
            let message = format!("LIMIT_EXCEEDED: {problem} (--dry-run lists all such keys)");
            return Err(Error::Failed(message));
        }
        self.push(record.key.clone(), Some(record)).await
    }

    pub(super) async fn delete(&mut self, key: Bytes) -> Result<()> {
        self.push(key, None).await
    }

    async fn push(&mut self, key: Bytes, record: Option<KeyValue>) -> Result<()> {
        let bytes = ROW_BYTES + 2 * key.len() + record.as_ref().map_or(0, |it| it.value.len());
        if self.change_bytes + bytes > PART_BYTES {
            self.flush().await?;
        }

        self.change_bytes += bytes;
        self.changes.insert(key, record);
        Ok(())
    }

    /// Sends the buffered changes.
    pub(super) async fn flush(&mut self) -> Result<()> {
        if self.changes.is_empty() {
            return Ok(());
        }

        let mut request = LoadEtcdRowsRequest::default();
        request.run = self.run;
        request.number = self.next_part;
        for (key, record) in std::mem::take(&mut self.changes) {
            let key = key.iter().copied().map(char::from).collect();
            match record {
                None => request.deleted_keys.push(key),
                Some(record) => {
                    let meta = meta_of(&record);
                    request.rows.push(loaded_etcd_row(key, etcd_value(record.value), &meta));
                }
            }
        }

        self.target.client.load_etcd_rows(request).await?;
        self.next_part += 1;
        self.change_bytes = 0;
        Ok(())
    }

    /// Loads leases, whose remaining time starts to run now.
    pub(super) async fn put_leases(&mut self, leases: &[LeaseTimeToLiveResponse]) -> Result<()> {
        for part in leases.chunks(PART_BYTES / ROW_BYTES) {
            let request = LoadRowsRequest {
                run: self.run,
                number: self.next_part,
                leases: part.iter().map(loaded_lease).collect(),
                ..LoadRowsRequest::default()
            };
            self.target.client.load_rows(request).await?;
            self.next_part += 1;
        }
        Ok(())
    }

    /// Describes a difference from a source that has `keys` keys at `revision`.
    pub(super) async fn verify(&self, revision: Revision, keys: u64) -> Result<Option<String>> {
        assert!(self.changes.is_empty(), "all changes are loaded before they are verified");

        let mut request = VerifyMigrationRequest::default();
        request.run = self.run;
        request.revision = revision;
        request.keys = keys;

        let difference = self.target.client.verify_migration(request).await?.difference;
        Ok(Some(difference).filter(|difference| !difference.is_empty()))
    }

    /// Opens the cluster to clients at `revision`.
    pub(super) async fn finish(self, revision: Revision) -> Result<()> {
        let mut request = EndMigrationRequest::default();
        request.run = self.run;
        request.revision = revision;

        self.target.client.end_migration(request).await?;
        Ok(())
    }
}

impl fmt::Display for Oversized {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { key, part, bytes, limit } = self;
        write!(
            f,
            "\"{key}\": the {part} has {bytes} bytes, but kvstore.limits.{part}-size is {limit}"
        )
    }
}

fn meta_of(record: &KeyValue) -> RecordMeta {
    RecordMeta {
        create_revision: record.create_revision.cast_unsigned(),
        mod_revision: record.mod_revision.cast_unsigned(),
        writes: record.version.cast_unsigned(),
        lease: LeaseId::new(record.lease.cast_unsigned()),
    }
}

/// Converts a lease. etcd rounds the remaining TTL down, so a second is added, because a lease must
/// not end earlier than its holder expects.
fn loaded_lease(lease: &LeaseTimeToLiveResponse) -> LoadedLease {
    let granted_ttl = u32::try_from(lease.granted_ttl).unwrap_or(u32::MAX);
    let remaining = lease.ttl.saturating_add(1).clamp(0, granted_ttl.into());

    LoadedLease {
        id: lease.id.cast_unsigned(),
        granted_ttl,
        lives_ms: remaining.cast_unsigned() * 1_000,
        owner: MIGRATED_OWNER.to_owned(),
    }
}

fn precondition(problem: &str) -> Error {
    Error::Failed(format!("FAILED_PRECONDITION: {problem}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_never_ends_earlier_than_in_etcd_nor_outlives_its_ttl() {
        let longest = u64::from(u32::MAX) * 1_000;

        for (ttl, granted_ttl, lives_ms) in
            [(0, 5, 1_000), (3, 5, 4_000), (5, 5, 5_000), (-7, 5, 0), (1 << 33, 1 << 33, longest)]
        {
            let lease = LeaseTimeToLiveResponse { id: -1, ttl, granted_ttl, ..Default::default() };
            let loaded = loaded_lease(&lease);
            assert_eq!((loaded.id, loaded.lives_ms), (u64::MAX, lives_ms), "{ttl}");
        }
    }
}
