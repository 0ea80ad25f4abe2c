//! The node side of a restore or a migration into a cluster in etcd mode.
//!
//! Both use the protocol of `load`. Rows also carry their create revision and write count, and a
//! migration may overwrite and delete the rows that it has loaded. A migration ends at exactly the
//! source's revision instead of the version floor, because clients continue with the revisions that
//! they know.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::agent::{Agent, RestoreState};
use super::rpc::BackupRequest;
use crate::command::etcd::{Record, Revision, is_etcd_key};
use crate::command::{CopiedRow, Split};
use crate::error::{Error, Reason, Result};
use crate::prelude::*;
use crate::state_machine::leases::rows::lease_key;
use crate::state_machine::record::{
    DOCUMENT, DOCUMENTS_END, StoredDocument, document_key, revised_row,
};
use crate::storage::{Direction, KeyRange, Reader};
use crate::types::{Key, Version};

/// The state of a cluster in etcd mode, as far as it matters to a restore or a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EtcdTarget {
    pub(crate) revision: Revision,
    /// True if the cluster has neither keys nor leases.
    pub(crate) is_empty: bool,
    pub(crate) is_restoring: bool,
}

/// The result of reading all documents of a shard.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DocumentCensus {
    keys: u64,
    /// The highest mod revision.
    revision: Revision,
    /// A key whose lease does not exist, with the id of that lease.
    orphan: Option<(String, u64)>,
}

impl DocumentCensus {
    /// Scans the documents of `engine`. Performs blocking I/O.
    pub(super) fn take(engine: &dyn Reader) -> Result<Self> {
        let documents = KeyRange::new(&[DOCUMENT], Some(&DOCUMENTS_END));
        let mut documents = engine.scan(documents, Direction::Forward)?;

        let mut census = Self::default();
        while let Some(entry) = documents.next()? {
            let stored = StoredDocument::decode(entry.value)
                .ok_or_else(|| Error::new(Reason::Corruption, "a loaded document is malformed"))?;
            census.keys += 1;
            census.revision = census.revision.max(stored.version.0);

            if let Some(lease) = stored.lease
                && census.orphan.is_none()
                && engine.get(&lease_key(lease))?.is_none()
            {
                let key = String::from_utf8_lossy(&entry.key[1..]).into_owned();
                census.orphan = Some((key, lease.get()));
            }
        }
        Ok(census)
    }

    /// Describes a difference from a source that has `keys` keys at `revision`.
    fn difference(&self, revision: Revision, keys: u64) -> Option<String> {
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
    /// Returns the state of the cluster, or `None` for an ordinary cluster.
    pub(crate) async fn etcd_target(&self) -> Result<Option<EtcdTarget>> {
        if !self.node()?.is_etcd_mode() {
            return Ok(None);
        }

        let (_, state) = self.etcd_state().await?;
        let is_restoring = state.parts.is_some();
        Ok(Some(EtcdTarget { revision: state.revision, is_empty: state.is_empty, is_restoring }))
    }

    /// Loads part `number` of a restore, which deletes `deleted` and then stores `records`.
    /// Idempotent.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION in an ordinary cluster, and if another restore has begun.
    pub(crate) async fn load_etcd(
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

    /// Compares the loaded rows with a source that has `keys` keys at `revision`, and describes a
    /// difference.
    pub(crate) async fn verify_migration(
        &self,
        run: u64,
        revision: Revision,
        keys: u64,
    ) -> Result<Option<String>> {
        let (shard, state) = self.etcd_state().await?;
        if state.attempt != run || state.parts.is_none() {
            return Err(superseded_error());
        }

        let survey = self.survey().await?;
        let census: DocumentCensus =
            self.at_replica(&survey, shard, BackupRequest::Census { shard }).await?;
        Ok(census.difference(revision, keys))
    }

    /// Opens the cluster to clients at exactly `revision`. Idempotent.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION if the cluster has already used that revision, or another restore has
    /// begun.
    pub(crate) async fn finish_migration(&self, run: u64, revision: Revision) -> Result<()> {
        let (shard, state) = self.etcd_state().await?;
        if state.attempt != run {
            return Err(superseded_error());
        }
        if state.parts.is_some() && state.revision >= revision {
            let message = format!(
                "the migration cannot end at revision {revision}, because the cluster has reached revision {} and revisions never decrease; migrate into a new cluster",
                state.revision
            );
            return Err(Error::new(Reason::FailedPrecondition, message));
        }

        let serve = Split::Serve { attempt: run, last_version: Version(revision) };
        self.step_all(&[shard], &serve).await
    }

    /// Discards the loaded rows, and opens the cluster. Does not jump to the version floor, which
    /// would rule out another migration, and is unnecessary because no client has seen the rows.
    pub(crate) async fn abort_migration(&self, run: u64) -> Result<()> {
        let shards = [self.etcd_shard()?];
        let attempt = self.discard_rows(&shards, run).await?;
        self.step_all(&shards, &Split::Serve { attempt, last_version: Version::ABSENT }).await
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
}

fn superseded_error() -> Error {
    let message = "the migration has ended, or another migration or restore has replaced it";
    Error::new(Reason::FailedPrecondition, message)
}
