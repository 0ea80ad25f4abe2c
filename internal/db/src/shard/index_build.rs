//! Drives a shard's online index builds. The leader lists existing keys, and every replica indexes
//! their current documents (`state_machine/indexes`). The cursor is replicated, so a new leader
//! resumes where the old one stopped.

use std::sync::Arc;

use super::{ReadHandle, Shard, key_text};
use crate::cluster::IndexCatalog;
use crate::command::{Backfill, IndexCommand};
use crate::error::{Error, Reason, Result};
use crate::raft::Replica;
use crate::raft::blocking::offload;
use crate::state_machine::indexes::{BACKFILL_BYTES_MAX, ShardCatalog, ShardIndex};
use crate::state_machine::record::{DOCUMENTS_END, document_key};
use crate::storage::{Direction, KeyRange, Reader};
use crate::test_mode::is_unit_test;
use crate::types::beyond_prefix;

/// Maximum number of keys in one backfill step. In tests, even a small build takes many steps.
fn keys_max() -> usize {
    if is_unit_test() { 3 } else { 1_000 }
}

impl ReadHandle {
    /// Returns the replica's index catalog, or `None` if the shard never had an index.
    pub(crate) fn indexes(&self) -> Option<Arc<ShardCatalog>> {
        self.0.state().indexes()
    }
}

impl Shard {
    /// True if this node leads the shard, and the shard's indexes differ from the cluster's `catalog`
    /// or need a build or an upgrade.
    pub(crate) fn has_index_work(&self, catalog: &IndexCatalog) -> bool {
        let Some(replica) = self.route.local_replica() else { return false };
        let is_complete = replica.state().indexes().map_or(catalog.is_unused(), |own| {
            own.indexes.iter().all(ShardIndex::is_backfilled) && is_current(&replica, &own, catalog)
        });
        !is_complete && replica.is_leader()
    }

    /// Returns the local replica's catalog if it is newer than `catalog`.
    pub(crate) fn newer_catalog(&self, catalog: &IndexCatalog) -> Option<IndexCatalog> {
        let own = self.route.local_replica()?.state().indexes()?;
        (own.generation > catalog.generation).then(|| own.definitions())
    }

    /// Takes one step towards the cluster's `catalog` with all of its indexes built, if this node
    /// leads the shard. Returns false if there was nothing to do.
    ///
    /// # Errors
    ///
    /// Read and write errors, after which the step can be repeated.
    pub(crate) async fn advance_indexes(&self, catalog: &IndexCatalog) -> Result<bool> {
        let replica = self.route.local_replica().filter(|replica| replica.is_leader());
        let Some(replica) = replica else { return Ok(false) };

        let own = replica.state().indexes().unwrap_or_default();
        if own.generation <= catalog.generation && !is_current(&replica, &own, catalog) {
            self.propose_command(IndexCommand::SetCatalog(catalog.clone()).into())?.await?;

            // The shard ignores a new element index while a very large transaction is prepared.
            return Ok(replica.state().indexes().is_some_and(|new| new != own));
        }

        // A build leaves the last free space to the clients' writes. Upgrades come last.
        let unfinished = own.indexes.iter().filter(|index| !index.is_backfilled());
        match unfinished.min_by_key(|index| index.is_ready()) {
            Some(index) if !replica.lacks_disk_space() => {
                self.backfill(&replica, index).await.map(|()| true)
            }
            _ => Ok(false),
        }
    }

    async fn backfill(&self, replica: &Replica, index: &ShardIndex) -> Result<()> {
        // This engine has applied the entry that added the index, so the list lacks only keys whose
        // writes have maintained the index.
        let engine = replica.state().engine();
        let building = index.clone();
        let listed = offload(move || next_step(&*engine, &building)).await;
        let step = listed.map_err(|error| Error::new(Reason::Internal, error.to_string()))??;

        self.propose_command(IndexCommand::Backfill(step).into())?.await?;

        let catalog = replica.state().indexes().unwrap_or_default();
        if let Some(advanced) = catalog.find(index.id, &index.definition)
            && let Some(settings) = self.route.node_settings()
        {
            let documents = advanced.documents.saturating_sub(index.documents);
            settings.metrics.indexes.backfilled.inc_by(documents);
        }
        Ok(())
    }
}

/// True if `own` has the indexes of `catalog`, in the newest format that all nodes support.
fn is_current(replica: &Replica, own: &ShardCatalog, catalog: &IndexCatalog) -> bool {
    let is_upgraded = own.indexes.is_empty() || own.needs_version_5();
    own.definitions() == *catalog && (is_upgraded || !replica.state().rules().is_version_5())
}

/// Lists the keys after the cursor of `index`, about as many as one step processes.
fn next_step(engine: &dyn Reader, index: &ShardIndex) -> Result<Backfill> {
    let (key, cursor) =
        index.cursor.as_ref().zip(index.step_cursor()).expect("the index is building");
    let start = document_key(key);
    let end = beyond_prefix(index.definition.prefix().as_bytes()).map(|end| document_key(&end));
    let range = KeyRange::new(&start, Some(end.as_deref().unwrap_or(&DOCUMENTS_END)));

    let mut step = Backfill { id: index.id, cursor, keys: Vec::new(), is_last: false };
    let mut rows = engine.scan(range, Direction::Forward)?;
    let mut bytes = 0;
    while let Some(row) = rows.next()? {
        if step.keys.len() >= keys_max() || bytes >= BACKFILL_BYTES_MAX {
            return Ok(step);
        }

        let invalid = || Error::new(Reason::Corruption, "a stored key is invalid");
        step.keys.push(key_text(&row.key[1..]).ok_or_else(invalid)?);
        bytes += row.key.len() + row.value.len() * index.definition.fields().len();
    }

    Ok(Backfill { is_last: true, ..step })
}
