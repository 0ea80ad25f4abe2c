//! Backup and restore for simulations, which have neither a backup target nor gRPC.
//!
//! Partitioning and the nodes' side of a restore are the production code. The tests here show that
//! a simulation detects reused versions and lost request ids.

mod history;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::sync::Arc;

use kvstore_core::cluster::{
    ClusterState, HistoryCatalog, IndexDefinition, KeyGroups, Quota, ShardLayout,
};
use kvstore_core::command::etcd::{Record, RecordMeta};
use kvstore_core::error::{Reason, Result};
use kvstore_core::types::{Key, LeaseId, Value, Version};
use kvstore_net::proto::admin::loaded_row::Value as LoadedValue;
use kvstore_net::proto::admin::{EndRestoreRequest, LoadedEtcdRow, LoadedRow};
use kvstore_storage::engine::Checkpoint;
use kvstore_storage::util::fs::FileSystem;

use super::manifest::{BackupManifest, ManifestShard};
use super::parts::{PartRows, RestorePart, partition};
use super::{
    Agent, ConsistentCut, LoadRow, ShardCheckpoint, VerifiedBackup, indexes, key_history, quotas,
};

/// A backup in memory, partitioned for restoring into a cluster with a given number of shards.
pub struct SimBackup {
    parts: Vec<RestorePart>,
    indexes: Vec<IndexDefinition>,
    history: HistoryCatalog,
    quotas: Vec<Quota>,
    slices: usize,
    last_version: Version,
}

impl SimBackup {
    /// Reads the shard checkpoints that `cut` lists. `disk` maps a node's name to its file system,
    /// and `directory` is the checkpoint directory that was passed to [`Agent::new`].
    /// `source` is the rule of the backup's cluster, and `target` the layout to restore into.
    pub fn read(
        cut: &ConsistentCut,
        disk: impl Fn(&str) -> Arc<dyn FileSystem>,
        directory: &Path,
        source: Option<KeyGroups>,
        target: ShardLayout,
    ) -> Result<Self> {
        let (mut shards, mut checkpoints) = (Vec::new(), Vec::new());
        for taken in &cut.shards {
            let ShardCheckpoint { shard, node, keys, last_version, now_ms, .. } = taken.clone();
            let path = directory.join(format!("{}-{shard}", cut.run));
            checkpoints.push(Checkpoint::open(&disk(&node), "lsm", &path)?);
            shards.push(ManifestShard {
                shard,
                node,
                keys,
                last_version,
                now_ms,
                files: Vec::new(),
            });
        }

        let listed =
            BackupManifest::new((cut.cluster, "lsm".to_owned()), 0, cut.consistent, None, shards)
                .with_key_groups(source);
        Self::of(&VerifiedBackup::of_checkpoints(listed, checkpoints)?, target)
    }

    /// Partitions an open backup or restore point.
    pub(super) fn of(prepared: &VerifiedBackup, target: ShardLayout) -> Result<Self> {
        let last_version = Version(prepared.contents.last_version());
        let indexes = indexes::definitions(prepared, &())?;
        let history = key_history::catalog(prepared)?;
        let quotas = quotas::catalog(prepared, &())?.quotas;

        let mut parts = Vec::new();
        partition(prepared, target, |part| {
            parts.push(part);
            Ok(())
        })?;
        Ok(Self { parts, indexes, history, quotas, slices: target.shards as usize, last_version })
    }

    /// Returns the indexes that a restore recreates.
    pub(crate) fn indexes(&self) -> &[IndexDefinition] {
        &self.indexes
    }

    /// Returns all documents of the backup, each with its lease.
    pub fn documents(&self) -> impl Iterator<Item = (LoadRow, Option<LeaseId>)> {
        let rows = self.parts.iter().flat_map(|part| match &part.rows {
            PartRows::Documents(rows) => rows.clone(),
            PartRows::EtcdDocuments(rows) => rows.iter().filter_map(|it| it.row.clone()).collect(),
            PartRows::History(_) | PartRows::Leases(_) | PartRows::RequestIds(_) => Vec::new(),
        });
        rows.map(document)
    }

    /// Restores the backup into the empty cluster of `agent`. Call it again after an error.
    pub async fn restore(&self, agent: &Agent) -> Result<()> {
        let end = self.load(agent).await?;
        agent.end_load(end.run, self.last_version, false).await
    }

    /// Creates the indexes, loads all rows, and returns the request that ends the restore. Call it
    /// again after an error.
    pub async fn load(&self, agent: &Agent) -> Result<EndRestoreRequest> {
        let loading = agent.begin_load(7).await?;
        assert_eq!(loading.parts.len(), self.slices, "the backup was read for another cluster");

        // Like a real restore, skip an index that the cluster rejects.
        for definition in self.indexes() {
            let node = agent.node()?;
            match node.meta().change(|state| state.create_index(definition)).await {
                Err(error) if error.reason() != Reason::FailedPrecondition => return Err(error),
                _ => {}
            }
        }

        if !self.history.policies.is_empty() {
            Box::pin(
                agent.load_history_policies(&key_history::load_request(&self.history, loading.run)),
            )
            .await?;
        }

        for Quota { scope, max_bytes, max_keys, .. } in &self.quotas {
            let set = |state: &mut ClusterState| state.set_quota(scope, *max_bytes, *max_keys);
            Box::pin(agent.node()?.meta().change(set)).await?;
        }

        for RestorePart { slice, number, rows } in self.parts.iter().cloned() {
            if loading.parts[slice as usize].is_none_or(|next| number < next) {
                continue;
            }
            match rows {
                PartRows::Documents(rows) => {
                    let rows = rows.into_iter().map(document).collect();
                    agent.load_with_leases(loading.run, slice, number, rows, Vec::new()).await?;
                }
                PartRows::EtcdDocuments(rows) => {
                    let records = rows.into_iter().map(record).collect();
                    agent.load_etcd(loading.run, number, records, Vec::new()).await?;
                }
                PartRows::History(records) => {
                    Box::pin(agent.load_history(loading.run, slice, number, records)).await?;
                }
                PartRows::Leases(leases) => {
                    agent.load_with_leases(loading.run, slice, number, Vec::new(), leases).await?;
                }
                PartRows::RequestIds(ids) => {
                    agent.load_request_ids(loading.run, slice, number, ids).await?;
                }
            }
        }
        Ok(EndRestoreRequest {
            run: loading.run,
            last_version: self.last_version.0,
            give_up: false,
        })
    }
}

fn record(LoadedEtcdRow { row, create_revision, writes, .. }: LoadedEtcdRow) -> Record {
    let (row, lease) = document(row.expect("every record has a document"));
    let meta = RecordMeta { create_revision, mod_revision: row.version.0, writes, lease };
    Record { key: row.key, value: row.value, meta }
}

fn document(
    LoadedRow { key, value, version, lives_ms, lease }: LoadedRow,
) -> (LoadRow, Option<LeaseId>) {
    let value = match value.expect("every document has a value") {
        LoadedValue::Json(text) => Value::Json(text),
        LoadedValue::Raw(bytes) => Value::Raw(bytes),
    };
    let key = Key::new(key).expect("a stored key is valid");
    (LoadRow { key, value, version: Version(version), lives_ms }, lease.and_then(LeaseId::new))
}
