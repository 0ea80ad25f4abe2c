//! Drives a shard's online index builds. The leader lists existing keys, and every replica indexes
//! their current documents (`state_machine/indexes`). The cursor is replicated, so a new leader
//! resumes where the old one stopped.

use std::sync::Arc;

use futures::future::try_join;
use kvstore_core::cluster::IndexCatalog;
use kvstore_core::command::IndexCommand;
use kvstore_core::error::{Error, Reason, Result};

use super::backfill_keys::BackfillKeys;
use super::{ReadHandle, Shard};
use crate::raft::Replica;
use crate::raft::blocking::offload;
use crate::state_machine::indexes::{ShardCatalog, ShardIndex};

/// What a leader keeps between the steps of a build.
#[derive(Default)]
pub struct BuildState {
    /// True to list the next step's keys while a step commits, which takes a second core.
    pub(crate) is_pipelined: bool,
    listed: Option<BackfillKeys>,
}

impl ReadHandle {
    /// Returns the replica's index catalog, or `None` if the shard never had an index.
    pub fn indexes(&self) -> Option<Arc<ShardCatalog>> {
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

    async fn backfill(
        &self,
        replica: &Replica,
        index: &ShardIndex,
        build: &mut BuildState,
    ) -> Result<()> {
        let remaining = BackfillKeys::resume(build.listed.take(), index);
        let listed = list_keys(replica, remaining, 1).await?;

        let applied = self.propose_command(IndexCommand::Backfill(listed.next_step()).into())?;
        let steps = if build.is_pipelined { 2 } else { 1 };
        let (listed, _) = try_join(list_keys(replica, listed, steps), applied).await?;
        build.listed = Some(listed);

        let catalog = replica.state().indexes().unwrap_or_default();
        if let Some(advanced) = catalog.find(index.id, &index.definition)
            && let Some(settings) = self.route.node_settings()
        {
            let documents = advanced.documents.saturating_sub(index.documents);
            settings.metrics.indexes.backfilled.inc_by(documents);
        }
        Ok(())
    }

    /// Takes one step towards the cluster's `catalog` with all of its indexes built, if this node
    /// leads the shard. Returns false if there was nothing to do.
    ///
    /// # Errors
    ///
    /// Read and write errors, after which the step can be repeated.
    pub async fn advance_indexes(
        &self,
        catalog: &IndexCatalog,
        build: &mut BuildState,
    ) -> Result<bool> {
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
                self.backfill(&replica, index, build).await.map(|()| true)
            }
            _ => Ok(false),
        }
    }
}

/// True if `own` has the indexes of `catalog`, in the newest format that all nodes support.
fn is_current(replica: &Replica, own: &ShardCatalog, catalog: &IndexCatalog) -> bool {
    let is_upgraded = own.indexes.is_empty() || own.needs_version_5();
    own.definitions() == *catalog && (is_upgraded || !replica.state().rules().is_version_5())
}

/// Extends `keys` to `steps` steps, on a thread that may block.
async fn list_keys(
    replica: &Replica,
    mut keys: BackfillKeys,
    steps: usize,
) -> Result<BackfillKeys> {
    if keys.covers(steps) {
        return Ok(keys);
    }

    let engine = replica.state().engine();
    let listed = offload(move || keys.extend(&*engine, steps).map(|()| keys)).await;
    listed.map_err(|error| Error::new(Reason::Internal, error.to_string()))?
}
