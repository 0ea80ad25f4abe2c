//! Loads keys, history and leases: the client side of the restore protocol (`backup/load_etcd.rs`).

use std::collections::BTreeMap;

use bytes::Bytes;
use kvstore_api::etcd_value;
use kvstore_backup::loaded_etcd_row;
use kvstore_core::command::MIGRATED_OWNER;
use kvstore_core::command::etcd::{RecordMeta, Revision};
use kvstore_core::types::LeaseId;
use kvstore_net::proto::admin::{
    EndMigrationRequest, LoadEtcdRowsRequest, LoadEtcdRowsResponse, LoadRowsRequest,
    LoadedEtcdHistory, LoadedEtcdRow, LoadedLease, VerifyMigrationRequest, VerifyMigrationResponse,
};
use kvstore_net::proto::etcd::etcdserverpb::LeaseTimeToLiveResponse;
use kvstore_net::proto::etcd::mvccpb::KeyValue;

use super::history::{HistoryFilter, TOO_LARGE};
use super::summary::Omission;
use super::target::Target;
use crate::error::Result;

/// Maximum size of a part, unless it has only one key or revision.
pub(super) const PART_BYTES: usize = 1 << 20;

/// The size that a key or lease adds to its part, for the rows that the shard derives from it.
const ROW_BYTES: usize = 128;

/// One attempt to load the cluster, which stays closed to clients until [`Self::finish`]. As in
/// etcd's events, a change with version 0 is a deletion.
pub(super) struct Loader<'a> {
    target: &'a Target,
    filter: HistoryFilter<'a>,
    run: u64,
    next_part: u64,
    /// The last unsent change of each key that is not part of the history.
    changes: BTreeMap<Bytes, KeyValue>,
    change_bytes: usize,
    /// The unsent history, which follows `changes`.
    events: Vec<KeyValue>,
    event_bytes: usize,
    /// The last revision of the history that the cluster retains.
    replayed: Option<Revision>,
}

impl<'a> Loader<'a> {
    pub(super) async fn begin(target: &'a Target, filter: HistoryFilter<'a>) -> Result<Self> {
        Ok(Self {
            target,
            filter,
            run: target.begin().await?,
            next_part: 0,
            changes: BTreeMap::new(),
            change_bytes: 0,
            events: Vec::new(),
            event_bytes: 0,
            replayed: None,
        })
    }

    /// Loads a change. The changes of each key, and all of the history, must arrive in order.
    pub(super) async fn load(&mut self, change: KeyValue) -> Result<()> {
        let fits = self.filter.admit(&change)?;
        if !self.filter.replays(&change) {
            for event in self.take_events().into_iter().chain(fits.then_some(change)) {
                self.copy(event).await?;
            }
            return Ok(());
        }

        let starts_revision =
            self.events.last().is_some_and(|last| last.mod_revision != change.mod_revision);
        if starts_revision && self.event_bytes + row_bytes(&change) > PART_BYTES {
            self.flush().await?;
        }

        self.event_bytes += row_bytes(&change);
        self.events.push(change);
        Ok(())
    }

    /// Sends the buffered changes, which must lead to a current state of etcd.
    pub(super) async fn catch_up(&mut self) -> Result<()> {
        self.filter.check_limits()?;
        self.flush().await
    }

    /// Describes the history that etcd has, but the cluster does not.
    pub(super) fn omission(&self) -> Option<Omission> {
        self.filter.omission()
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
            self.target.client().load_rows(request).await?;
            self.next_part += 1;
        }
        Ok(())
    }

    /// Compares the cluster with a source that has `keys` keys at `revision`, and gets its digest.
    pub(super) async fn verify(
        &self,
        revision: Revision,
        keys: u64,
    ) -> Result<VerifyMigrationResponse> {
        assert!(
            self.changes.is_empty() && self.events.is_empty(),
            "all changes are loaded before they are verified"
        );

        let request = VerifyMigrationRequest { run: self.run, revision, keys };
        Ok(self.target.client().verify_migration(request).await?)
    }

    /// Opens the cluster to clients at `revision`, or with `skip_revisions` at a much later one.
    pub(super) async fn finish(self, revision: Revision, skip_revisions: bool) -> Result<()> {
        let request =
            EndMigrationRequest { run: self.run, revision, skip_revisions, ..Default::default() };

        self.target.client().end_migration(request).await?;
        Ok(())
    }

    async fn flush(&mut self) -> Result<()> {
        self.send_changes().await?;

        let events = self.take_events();
        let mut rest = &events[..];
        while let Some(first) = rest.first() {
            let revision = first.mod_revision.cast_unsigned();
            self.replay(first_part(rest), self.target.history_bytes_max()).await?;

            let last = self.replayed.unwrap_or(0).max(revision);
            let count = rest.partition_point(|event| event.mod_revision.cast_unsigned() <= last);
            if self.replayed < Some(revision) {
                self.filter.cut(revision, TOO_LARGE);
                for event in &rest[..count] {
                    self.copy(event.clone()).await?;
                }
                self.send_changes().await?;
            }
            rest = &rest[count..];
        }
        Ok(())
    }

    fn take_events(&mut self) -> Vec<KeyValue> {
        self.event_bytes = 0;
        std::mem::take(&mut self.events)
    }

    /// Buffers a change that is not part of the history.
    async fn copy(&mut self, change: KeyValue) -> Result<()> {
        if self.change_bytes + row_bytes(&change) > PART_BYTES {
            self.send_changes().await?;
        }

        self.change_bytes += row_bytes(&change);
        self.changes.insert(change.key.clone(), change);
        Ok(())
    }

    /// Sends `changes`, after discarding the history, in which they would leave a gap.
    async fn send_changes(&mut self) -> Result<()> {
        if self.changes.is_empty() {
            return Ok(());
        }
        while self.replayed.is_some() {
            self.replay(&[], 0).await?;
        }

        let mut request = LoadEtcdRowsRequest::default();
        for change in std::mem::take(&mut self.changes).values() {
            if change.version == 0 {
                request.deleted_keys.push(native_key(&change.key));
            } else {
                request.rows.push(loaded_row(change));
            }
        }

        self.change_bytes = 0;
        self.send(request).await.map(drop)
    }

    async fn replay(&mut self, events: &[KeyValue], retained_bytes: u64) -> Result<()> {
        let history =
            LoadedEtcdHistory { events: events.iter().map(loaded_row).collect(), retained_bytes };
        let request = LoadEtcdRowsRequest { history: Some(history), ..Default::default() };

        let response = self.send(request).await?;
        self.replayed = Some(response.last_revision).filter(|last| *last > 0);
        let trimmed = response.first_revision.saturating_sub(1);
        self.filter.cut(trimmed, "the history exceeds kvstore.watch.history-size");
        Ok(())
    }

    async fn send(&mut self, mut request: LoadEtcdRowsRequest) -> Result<LoadEtcdRowsResponse> {
        request.run = self.run;
        request.number = self.next_part;
        self.next_part += 1;
        Ok(self.target.client().load_etcd_rows(request).await?)
    }
}

/// Returns the first revision of `events`, and the following revisions that fit into its part.
fn first_part(events: &[KeyValue]) -> &[KeyValue] {
    let mut count = 0;
    let mut bytes = 0;
    for revision in events.chunk_by(|a, b| a.mod_revision == b.mod_revision) {
        bytes += revision.iter().map(row_bytes).sum::<usize>();
        if count > 0 && bytes > PART_BYTES {
            break;
        }
        count += revision.len();
    }
    &events[..count]
}

pub(super) const fn row_bytes(change: &KeyValue) -> usize {
    ROW_BYTES + 2 * change.key.len() + change.value.len()
}

/// Returns the text that has one character for each byte of `key`.
pub(super) fn native_key(key: &[u8]) -> String {
    key.iter().copied().map(char::from).collect()
}

fn loaded_row(change: &KeyValue) -> LoadedEtcdRow {
    loaded_etcd_row(native_key(&change.key), etcd_value(change.value.clone()), &meta_of(change))
}

pub(super) fn meta_of(record: &KeyValue) -> RecordMeta {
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
