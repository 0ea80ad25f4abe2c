//! The node side of a restore or a migration into a cluster in etcd mode.
//!
//! Both use the protocol of `load`. Rows also carry their create revision and write count, and a
//! migration may overwrite and delete the rows that it has loaded. A migration ends at exactly the
//! source's revision instead of the version floor, because clients continue with the revisions that
//! they know. It also replays the source's history (`state_machine/etcd/replay.rs`).

use bytes::Bytes;
use kvstore_core::command::etcd::{Record, RecordMeta, Revision, etcd_key, is_etcd_key};
use kvstore_core::command::{CopiedRow, Split};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{Key, LeaseId, Version};
use kvstore_db::raft::state::revision_floor;
use kvstore_db::state_machine::etcd::replay::{ReplayedWrite, replay_rows};
use kvstore_db::state_machine::leases::rows::lease_key;
use kvstore_db::state_machine::record::{
    DOCUMENT, DOCUMENTS_END, StoredDocument, document_key, revised_row,
};
use kvstore_storage::engine::{Direction, KeyRange, Reader};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::agent::{Agent, RestoreState};
use super::rpc::BackupRequest;

/// The state of a cluster in etcd mode, as far as it matters to a restore or a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EtcdTarget {
    pub revision: Revision,
    /// True if the cluster has neither keys nor leases.
    pub is_empty: bool,
    pub is_restoring: bool,
}

/// The result of reading all documents of a shard.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DocumentCensus {
    keys: u64,
    /// The highest mod revision.
    revision: Revision,
    /// A key whose lease does not exist, with the id of that lease.
    orphan: Option<(String, u64)>,
    /// The wrapping sum of each document's [`record_digest`]. Release 0.4.0 omits this field.
    pub digest: Option<u64>,
}

/// The highest revision that this node's last census found. `EndMigration` reuses it, because a second
/// scan would prolong the time in which a late write to the source goes unnoticed.
#[derive(Clone, Copy)]
pub(super) struct ScannedMigration {
    run: u64,
    /// The parts that were loaded before the census. Any further part invalidates the result.
    parts: Option<u64>,
    revision: Revision,
}

impl DocumentCensus {
    /// Scans the documents of `engine`. Performs blocking I/O.
    pub(super) fn take(engine: &dyn Reader) -> Result<Self> {
        let documents = KeyRange::new(&[DOCUMENT], Some(&DOCUMENTS_END));
        let mut documents = engine.scan(documents, Direction::Forward)?;

        let mut census = Self::default();
        let mut digest = 0_u64;
        while let Some(entry) = documents.next()? {
            let key = String::from_utf8(entry.key[1..].to_vec()).ok();
            let key = key.and_then(|key| Key::new(key).ok());
            let (key, stored) = key
                .zip(StoredDocument::decode(entry.value))
                .ok_or_else(|| Error::new(Reason::Corruption, "a loaded document is malformed"))?;

            let record = record_digest(&etcd_key(&key), stored.value().bytes(), &stored.meta());
            digest = digest.wrapping_add(record);
            census.keys += 1;
            census.revision = census.revision.max(stored.version.0);

            if let Some(lease) = stored.lease
                && census.orphan.is_none()
                && engine.get(&lease_key(lease))?.is_none()
            {
                census.orphan = Some((key.into_string(), lease.get()));
            }
        }
        Ok(Self { digest: Some(digest), ..census })
    }

    /// Describes a difference from a source that has `keys` keys at `revision`.
    pub fn difference(&self, revision: Revision, keys: u64) -> Option<String> {
        if self.keys != keys {
            return Some(format!("{} keys were loaded, but the source has {keys}", self.keys));
        }
        if self.revision > revision {
            return Some(format!("a loaded key has the later revision {}", self.revision));
        }

        let (key, lease) = self.orphan.as_ref()?;
        Some(format!("the key {key:?} is attached to lease {lease:016x}, which was not loaded"))
    }
}

/// Hashes all fields of a record, given its etcd key. The command line and the nodes may have
/// different releases, so the function must not change.
pub fn record_digest(key: &[u8], value: &[u8], meta: &RecordMeta) -> u64 {
    let RecordMeta { create_revision, mod_revision, writes, lease } = *meta;
    let lease = lease.map_or(0, LeaseId::get);

    let fields = [xxh3_64(key), xxh3_64(value), create_revision, mod_revision, writes, lease];
    xxh3_64(fields.map(u64::to_le_bytes).as_flattened())
}

/// Fails if a document cannot exist in etcd mode.
pub(super) fn check_etcd_document(key: &Key, lives_ms: Option<u64>) -> Result<()> {
    let problem = if lives_ms.is_some() {
        "has a TTL, but keys expire only through leases in etcd mode"
    } else if !is_etcd_key(key) {
        "has a character above U+00FF, but each character is one byte of an etcd key in etcd mode"
    } else {
        return Ok(());
    };

    let message = format!(
        "the key {:?} {problem}; restore into an ordinary cluster, or select other keys with --prefix",
        key.as_str()
    );
    Err(Error::new(Reason::FailedPrecondition, message))
}

impl Agent {
    async fn take_census(&self, shard: u32, state: &RestoreState) -> Result<DocumentCensus> {
        let survey = self.survey().await?;
        let census: DocumentCensus =
            self.at_replica(&survey, shard, BackupRequest::Census { shard }).await?;

        let scanned =
            ScannedMigration { run: state.attempt, parts: state.parts, revision: census.revision };
        *self.scanned_migration().lock() = Some(scanned);
        Ok(census)
    }

    /// Returns the highest mod revision of the documents that are loaded in `state`.
    async fn loaded_revision(&self, shard: u32, state: &RestoreState) -> Result<Revision> {
        let run = state.attempt;
        let scanned = *self.scanned_migration().lock();
        if let Some(scanned) = scanned.filter(|it| it.run == run && it.parts == state.parts) {
            return Ok(scanned.revision);
        }

        let census = self.take_census(shard, state).await?;
        let (_, after) = self.etcd_state().await?;
        if after.parts > state.parts {
            let message = "the migration cannot end, because rows are still being loaded; wait for the last part, and retry";
            return Err(Error::new(Reason::FailedPrecondition, message));
        }
        Ok(census.revision)
    }

    async fn migration_state(&self, run: u64) -> Result<(u32, RestoreState)> {
        let (shard, state) = self.etcd_state().await?;
        if state.attempt != run || state.parts.is_none() {
            return Err(superseded_error());
        }
        Ok((shard, state))
    }

    async fn etcd_state(&self) -> Result<(u32, RestoreState)> {
        let shard = self.etcd_shard()?;
        let states = self.restore_states(&[shard]).await?;
        Ok((shard, states[0]))
    }

    /// Returns the only shard, or an error in an ordinary cluster.
    fn etcd_shard(&self) -> Result<u32> {
        match self.serving()?[..] {
            [shard] if self.node()?.is_etcd_mode() => Ok(shard),
            _ => {
                let message =
                    "the cluster is not in etcd mode; create one with `kvstore serve --etcd`";
                Err(Error::new(Reason::FailedPrecondition, message))
            }
        }
    }

    /// Loads part `number` of a restore, which deletes `deleted` and then stores `records`.
    /// Idempotent.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION in an ordinary cluster, and if another restore has begun.
    pub async fn load_etcd(
        &self,
        run: u64,
        number: u64,
        records: Vec<Record>,
        deleted: Vec<Key>,
    ) -> Result<()> {
        self.etcd_shard()?;

        let deletions = deleted.into_iter().map(|key| (key, None));
        let documents = records
            .into_iter()
            .map(|record| (record.key, Some(revised_row(&record.value, &record.meta).into())));
        let rows = deletions.chain(documents).map(|(key, value)| {
            check_etcd_document(&key, None)?;
            let key = Bytes::copy_from_slice(&document_key(key.as_bytes()));
            Ok(CopiedRow { key, value, lives_ms: None })
        });

        let rows = rows.collect::<Result<_>>()?;
        self.load_part(run, 0, number, rows).await
    }

    /// Loads part `number` of a migration, which trims the replayed history towards
    /// `retained_bytes` and appends `writes`. Returns that history's first and last revision.
    /// Idempotent.
    pub async fn replay_etcd(
        &self,
        run: u64,
        number: u64,
        writes: &[ReplayedWrite],
        retained_bytes: u64,
    ) -> Result<Option<(Revision, Revision)>> {
        self.etcd_shard()?;
        for write in writes {
            let (ReplayedWrite::Put(Record { key, .. }) | ReplayedWrite::Delete(key, _)) = write;
            check_etcd_document(key, None)?;
        }

        self.load_part(run, 0, number, replay_rows(writes, retained_bytes)).await?;
        Ok(self.migration_state(run).await?.1.staged)
    }

    /// Returns the state of the cluster, or `None` for an ordinary cluster.
    pub async fn etcd_target(&self) -> Result<Option<EtcdTarget>> {
        if !self.node()?.is_etcd_mode() {
            return Ok(None);
        }

        let (_, state) = self.etcd_state().await?;
        Ok(Some(EtcdTarget {
            revision: state.revision,
            is_empty: state.is_empty,
            is_restoring: state.parts.is_some(),
        }))
    }

    /// Reads the documents that the migration `run` has loaded.
    pub async fn migration_census(&self, run: u64) -> Result<DocumentCensus> {
        let (shard, state) = self.migration_state(run).await?;
        self.take_census(shard, &state).await
    }

    /// Opens the cluster to clients at exactly `revision`, or with `skips_revisions` at the version
    /// floor above it. Idempotent.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION if the cluster has already used that revision, a loaded key has a later
    /// revision, or another restore has begun.
    pub async fn finish_migration(
        &self,
        run: u64,
        mut revision: Revision,
        skips_revisions: bool,
    ) -> Result<()> {
        let (shard, state) = self.etcd_state().await?;
        if state.attempt != run {
            return Err(superseded_error());
        }

        if skips_revisions {
            let now = self.node()?.meta().route().wall_clock()?;
            revision = revision_floor(Version(revision.max(state.revision)), now).0;
        }
        if let Some((_, last)) = state.staged.filter(|(_, last)| *last != revision) {
            let message = format!(
                "the migration cannot end at revision {revision}, because its history ends at revision {last}"
            );
            return Err(Error::new(Reason::FailedPrecondition, message));
        }
        if state.parts.is_some() && state.revision >= revision {
            let message = format!(
                "the migration cannot end at revision {revision}, because the cluster has reached revision {} and revisions never decrease; migrate into a new cluster",
                state.revision
            );
            return Err(Error::new(Reason::FailedPrecondition, message));
        }

        if state.parts.is_some() {
            let loaded = self.loaded_revision(shard, &state).await?;
            if loaded > revision {
                let message = format!(
                    "the migration cannot end at revision {revision}, because a loaded key has revision {loaded}; end it at the source's revision, which must be at least {loaded}"
                );
                return Err(Error::new(Reason::FailedPrecondition, message));
            }
        }

        let serve = Split::Serve { attempt: run, last_version: Version(revision) };
        self.step_all(&[shard], &serve).await
    }

    /// Discards the loaded rows, and opens the cluster. Does not jump to the version floor, which
    /// would rule out another migration, and is unnecessary because no client has seen the rows.
    pub async fn abort_migration(&self, run: u64) -> Result<()> {
        let shards = [self.etcd_shard()?];
        let attempt = self.discard_rows(&shards, run).await?;
        self.step_all(&shards, &Split::Serve { attempt, last_version: Version::ABSENT }).await
    }
}

fn superseded_error() -> Error {
    let message = "the migration has ended, or another migration or restore has replaced it";
    Error::new(Reason::FailedPrecondition, message)
}
