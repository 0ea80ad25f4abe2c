//! The catalog of secondary indexes: runs their builds, and collects their progress.

use std::collections::BTreeMap;
use std::sync::Arc;

use kvstore_core::cluster::{ClusterState, IndexCatalog};
use kvstore_core::command::{Command, IndexCommand};
use kvstore_core::error::Result;
use tokio::time::Instant;

use super::Router;
use super::catalogs::{Catalog, Pacer, StepResult, shard_deadline, state_to_follow};
use super::index_statistics::IndexUses;
use super::typed_read::Read;
use crate::node::Node;
use crate::raft::Replica;
use crate::shard::{BuildState, Shard};
use crate::state_machine::indexes::ShardCatalog;

/// Maximum number of build steps that one node runs at a time. This bounds the memory of builds.
pub(super) const STEPS_MAX: usize = 4;

/// The progress of an index's build, over all shards.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct IndexProgress {
    pub shards: u32,
    /// The number of shards whose build is complete.
    pub ready: u32,
    /// The number of shards that did not respond.
    pub unavailable: u32,
    /// The number of existing documents that have been indexed.
    pub documents: u64,
}

impl Catalog for IndexCatalog {
    fn of(state: &ClusterState) -> &Self {
        state.indexes()
    }

    fn of_replica(replica: &Replica) -> Option<Arc<Self>> {
        Some(Arc::new(replica.state().indexes()?.definitions()))
    }

    async fn of_shards(router: &Router, deadline: Instant) -> Result<Vec<Self>> {
        let (_, catalogs) =
            router.catalogs().read_available(&Read::index_catalogs(), deadline).await?;
        Ok(catalogs.iter().flatten().map(ShardCatalog::definitions).collect())
    }

    fn generation(&self) -> u64 {
        self.generation
    }

    fn adopt_into(&self, state: &mut ClusterState) {
        state.adopt_indexes(self);
    }

    fn command(&self) -> Command {
        IndexCommand::SetCatalog(self.clone()).into()
    }
}

/// Reports the progress and the use of secondary indexes.
#[derive(Clone, Copy)]
pub struct Indexes<'a> {
    pub(super) router: &'a Router,
    pub(super) uses: &'a IndexUses,
}

impl<'a> Indexes<'a> {
    pub(super) const fn new(router: &'a Router, uses: &'a IndexUses) -> Self {
        Self { router, uses }
    }

    /// Returns the progress of each index in `catalog`, by id.
    ///
    /// # Errors
    ///
    /// NOT_SERVING before this node has joined its cluster.
    pub async fn index_progress(
        self,
        catalog: &IndexCatalog,
        deadline: Instant,
    ) -> Result<BTreeMap<u64, IndexProgress>> {
        if catalog.indexes.is_empty() {
            return Ok(BTreeMap::new());
        }

        let read = Read::index_catalogs();
        let (shards, catalogs) =
            self.router.catalogs().read_available(&read, shard_deadline(deadline)).await?;
        let catalogs: Vec<_> = catalogs.into_iter().flatten().collect();
        let responded = u32::try_from(catalogs.len()).expect("the shard count fits in a u32");

        let progress = catalog.indexes.iter().map(|(&id, definition)| {
            let mut progress =
                IndexProgress { shards, unavailable: shards - responded, ..Default::default() };
            for index in catalogs.iter().filter_map(|catalog| catalog.find(id, definition)) {
                progress.ready += u32::from(index.is_ready());
                progress.documents += index.documents;
            }
            (id, progress)
        });
        Ok(progress.collect())
    }
}

/// Takes steps until the shard needs no more, or until one fails.
pub(super) async fn maintain_shard(shard: &Shard, node: &Node, pacer: &Pacer<'_>) -> Result<()> {
    let mut build = BuildState::default();
    while pacer.run(node, step(shard, node, &mut build)).await? {
        build.is_pipelined = !pacer.has_clients(node);
    }
    Ok(())
}

async fn step(shard: &Shard, node: &Node, build: &mut BuildState) -> Result<StepResult> {
    let has_advanced = match state_to_follow::<IndexCatalog>(shard, node).await? {
        Some(state) => shard.advance_indexes(state.indexes(), build).await?,
        None => false,
    };
    Ok(if has_advanced { StepResult::Advanced } else { StepResult::Idle })
}
