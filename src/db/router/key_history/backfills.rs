//! Records the values that existed before a policy, and reports finished shards to the meta group.
//!
//! The cursors are not replicated. A new leader scans from its own cursor, and proposes only the keys
//! that are still unrecorded. A cursor stays valid across elections, because every write under the
//! policy records its key.

use std::collections::BTreeMap;

use kvstore_core::cluster::{ClusterState, HistoryPolicy};
use kvstore_core::error::Result;
use kvstore_core::types::ShardId;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::node::Node;
use crate::router::Router;
use crate::router::catalogs::{STEP_TIMEOUT, StepResult};
use crate::shard::Shard;
use crate::shard::key_history::maintenance::PassKind;

/// The key at which a backfill continues, or `None` once it has finished.
type Cursor = Option<Vec<u8>>;

/// The progress of this node's backfills, by shard and policy id.
#[derive(Default)]
pub(super) struct Backfills(Mutex<BTreeMap<(ShardId, u64), Cursor>>);

impl Backfills {
    /// Forgets removed policies and retired shards.
    pub(super) fn prune(&self, state: &ClusterState) {
        let current = state.current_groups();
        self.0.lock().retain(|&(shard, id), _| {
            current.contains(shard) && state.key_history().get(id).is_some()
        });
    }

    /// Starts the backfills of the ready policies that a serving shard lacks, because it was recovered
    /// from an outdated replica.
    pub(super) fn start_missed(&self, shard: &Shard, state: &ClusterState) {
        let Some(replica) = shard.open_leader() else { return };
        let own = replica.state().key_history().unwrap_or_default();

        for policy in state.key_history().policies.iter().filter(|policy| policy.is_ready()) {
            if own.generation <= state.key_history().generation && own.get(policy.id).is_none() {
                self.0.lock().insert((shard.id(), policy.id), Some(Vec::new()));
            }
        }
    }

    /// Returns the policy and the first key of the next step in `shard`, if this node can take one.
    pub(super) fn next<'s>(
        &self,
        shard: &Shard,
        state: &'s ClusterState,
    ) -> Option<(&'s HistoryPolicy, Vec<u8>)> {
        let replica = shard.open_leader()?;
        let own = replica.state().key_history()?;

        let next = state.key_history().policies.iter().find_map(|policy| {
            let known = self.0.lock().get(&(shard.id(), policy.id)).cloned();
            let initial = || state.awaits_backfill(policy.id, shard.id()).then(Vec::new);
            let start = known.unwrap_or_else(initial)?;
            own.get(policy.id).map(|_| (policy, start))
        });

        // A backfill leaves the last free space to the clients' writes.
        next.filter(|_| !replica.lacks_disk_space())
    }

    /// Takes the next step in `shard`.
    pub(super) async fn step(&self, shard: &Shard, node: &Node) -> Result<StepResult> {
        let Some(state) = node.meta().state() else { return Ok(StepResult::Idle) };
        let Some((policy, start)) = self.next(shard, &state) else { return Ok(StepResult::Idle) };

        let now = node.cluster_time();
        let examined = shard.examine_history(PassKind::Backfill, policy, start, now).await?;
        let cursor = shard.reconcile_history(&examined).await?;

        self.0.lock().insert((shard.id(), policy.id), cursor);
        Ok(StepResult::Advanced)
    }

    /// Returns the finished backfills that `state` lacks, and can record now.
    pub(super) fn unreported(&self, state: &ClusterState) -> Vec<(ShardId, u64)> {
        if state.is_splitting() {
            return Vec::new();
        }

        let cursors = self.0.lock();
        let finished = cursors.iter().filter(|(_, cursor)| cursor.is_none()).map(|(key, _)| *key);
        finished.filter(|&(shard, id)| state.awaits_backfill(id, shard)).collect()
    }

    /// Records all of this node's finished backfills in one change of the cluster state.
    pub(super) async fn report(&self, router: &Router, node: &Node) -> Result<()> {
        let Some(state) = node.meta().state() else { return Ok(()) };
        let catalog = state.key_history();

        // A transaction may be recorded in one shard and backfilled in another. The history is therefore
        // complete only from the latest time of any shard.
        let mut time = catalog.times.time_of(node.cluster_time());
        if catalog.uses_clock() {
            time = router.synchronize_clocks(time, Instant::now() + STEP_TIMEOUT).await?;
        }

        let record = |state: &mut ClusterState| {
            for (shard, id) in self.unreported(state) {
                state.record_backfill(id, shard, time.as_millis());
            }
            Ok(())
        };
        node.meta().change(record).await
    }
}
