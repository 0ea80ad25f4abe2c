//! Creates and removes this node's copies of retired logs, one at a time.

use std::collections::BTreeMap;
use std::sync::Arc;

use kvstore_core::cluster::{ChangePosition, ClusterState, Epoch};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::ShardId;
use kvstore_storage::engine::Durability;
use tokio::time::{Instant, timeout};

use super::messages::{Availability, ReadRequest};
use super::reads::{PAGE_BYTES, read_anywhere};
use super::{Passes, handover};
use crate::node::{Node, is_engine_of};
use crate::raft::DiskPressure;
use crate::raft::blocking::{blocking, offload};
use crate::raft::types::GroupId;
use crate::state_machine::ChangeLogBounds;
use crate::state_machine::log_copy::changes_batch;

/// A log is abandoned if all holders respond for this many election timeouts, and only lagging replicas
/// remain. Their group has then lost its quorum.
const LAGGING_TIMEOUTS: u32 = 60;

/// The interval at which copies are counted while the placement is stable, in election timeouts.
const RECOUNT_TIMEOUTS: u32 = 30;

/// Runs until the task is cancelled.
pub(super) async fn run(node: &Node) {
    let mut keeper = Keeper { node, lagging_since: BTreeMap::new(), counted: None };
    let mut passes = Passes::default();
    let mut has_work = false;
    loop {
        let state = passes.next(node, has_work).await;
        keeper.discard_obsolete(&state).await;
        keeper.copy_sources(&state).await;
        if keeper.is_space_low() {
            keeper.yield_space(&state);
        } else {
            keeper.replace_lost_copies(&state).await;
        }

        let copies = &node.retired_logs.copies;
        if copies.has_leftovers() {
            blocking(|| copies.remove_leftovers());
        }
        has_work =
            !state.retired_logs().is_empty() || !copies.ends().is_empty() || copies.has_leftovers();
    }
}

struct Keeper<'a> {
    node: &'a Node,
    lagging_since: BTreeMap<ShardId, Instant>,
    /// When this node last found that it needs no further copy.
    counted: Option<(Epoch, Instant)>,
}

impl Keeper<'_> {
    /// Discards the local copies that are corrupt or have been released.
    async fn discard_obsolete(&mut self, state: &ClusterState) {
        let node = self.node;
        let logs = &node.retired_logs;
        self.lagging_since.retain(|shard, _| state.retired_log(*shard).is_some());
        logs.abandoned.lock().retain(|shard| state.retired_log(*shard).is_some());
        logs.recent_holders.lock().retain(|shard, _| state.retired_log(*shard).is_some());

        for (shard, _) in logs.copies.ends() {
            if let Some(error) = logs.copies.get(shard).and_then(|copy| copy.engine.damage()) {
                tracing::warn!(%shard, %error, "removing a corrupt retired change log");
                blocking(|| logs.copies.discard(shard));
            }
        }

        let obsolete = |state: &ClusterState| {
            let mut copies = logs.copies.ends();
            if state.is_log_holder(node.name()) {
                copies.retain(|(shard, end)| state.retired_log(*shard) != Some(*end));
            }
            copies
        };
        // After a restart, the cached state may be older than the copies.
        if !obsolete(state).is_empty()
            && let Ok(Ok(state)) = timeout(node.settings.patience(), node.meta.confirmed()).await
        {
            for (shard, _) in obsolete(&state) {
                blocking(|| logs.copies.discard(shard));
            }
        }
    }

    /// Copies the logs of the local sources, which lets the node erase them.
    async fn copy_sources(&mut self, state: &ClusterState) {
        for (shard, end) in state.retired_logs() {
            if self.has_replica(shard)
                && state.is_log_holder(self.node.name())
                && self.node.retired_logs.lacks(shard)
            {
                self.copy_or_abandon(state, shard, end).await;
            }
        }
    }

    async fn replace_lost_copies(&mut self, state: &ClusterState) {
        let node = self.node;
        let epoch = state.placement.epoch;
        let interval = node.settings.election_timeout * RECOUNT_TIMEOUTS;
        if self.counted.is_some_and(|(counted, at)| counted == epoch && at.elapsed() < interval) {
            return;
        }

        let wanted = handover::logs_to_adopt(node, state).await;
        if wanted.is_empty() {
            self.counted = Some((epoch, Instant::now()));
        } else if node.meta.change(|state| state.add_log_holder(node.name())).await.is_ok() {
            for (shard, end) in wanted {
                self.copy_or_abandon(state, shard, end).await;
            }
        }
    }

    /// Discards the copies of the oldest switch, unless erasing a source is about to free space.
    fn yield_space(&self, state: &ClusterState) {
        let copies = &self.node.retired_logs.copies;
        let logs = state.retired_logs();
        if logs.is_empty() || self.has_source_engine(&logs) {
            return;
        }

        let has_copy = |shard: ShardId| copies.get(shard).is_some();
        let oldest = state.switches().iter().find(|record| record.sources.ids().any(has_copy));
        for shard in oldest.iter().flat_map(|it| it.sources.ids()).filter(|it| has_copy(*it)) {
            self.abandon(shard, "disk space is low");
            blocking(|| copies.discard(shard));
        }
    }

    async fn copy_or_abandon(&mut self, state: &ClusterState, shard: ShardId, end: ChangePosition) {
        let lagging_since = self.lagging_since.remove(&shard).unwrap_or_else(Instant::now);
        let limit = self.node.settings.election_timeout * LAGGING_TIMEOUTS;

        match self.copy(state, shard, end).await {
            Ok(Availability::Found) => {}
            Err(error) if error.reason() == Reason::DiskFull => {
                self.abandon(shard, error.message());
            }
            _ if self.is_space_low() => self.abandon(shard, "disk space is low"),
            Ok(Availability::Unknown) => {}
            Ok(Availability::Lagging) if lagging_since.elapsed() < limit => {
                self.lagging_since.insert(shard, lagging_since);
            }
            Ok(_) => self.abandon(shard, "no node has the whole log"),
            Err(error) => {
                tracing::warn!(%shard, %error, "failed to copy a retired change log; retrying");
            }
        }
    }

    /// Copies the newest changes of a log that fit into half of the spare disk space.
    async fn copy(
        &self,
        state: &ClusterState,
        shard: ShardId,
        end: ChangePosition,
    ) -> Result<Availability> {
        let node = self.node;
        let room = &node.settings.room;
        let request = ReadRequest::new(shard, end, None, room.spare_bytes() / 2);
        let response = read_anywhere(node, state, request).await;
        if response.availability() != Availability::Found {
            return Ok(response.availability());
        }
        let bounds = ChangeLogBounds::decode(&response.bounds).filter(|it| it.next == end.next);
        let Some(bounds) = bounds else { return Ok(Availability::Unknown) };

        let copies = &node.retired_logs.copies;
        let engine = blocking(|| copies.create(shard))?;
        let mut from = bounds.first;
        while from < end.next {
            let changes = node.read_retired_log(shard, from, PAGE_BYTES).await?;
            let Some(changes) = changes else { return Ok(Availability::Unknown) };
            if room.is_full() {
                return Err(Error::new(Reason::DiskFull, "the disk is full"));
            }

            from += changes.rows.len() as u64;
            let engine = Arc::clone(&engine);
            let write = offload(move || engine.write(&changes_batch(&changes), Durability::None));
            write.await.map_err(|error| Error::new(Reason::Internal, error.to_string()))??;
        }

        blocking(|| copies.seal(shard, engine, bounds))?;
        Ok(Availability::Found)
    }

    fn abandon(&self, shard: ShardId, cause: &str) {
        tracing::warn!(%shard, "this node does not keep the retired change log, because {cause}");
        self.node.retired_logs.abandoned.lock().insert(shard);
    }

    fn has_replica(&self, shard: ShardId) -> bool {
        self.node.table.lock().replica(GroupId(shard.0)).is_some()
    }

    fn has_source_engine(&self, logs: &[(ShardId, ChangePosition)]) -> bool {
        let engines = blocking(|| self.node.environment.list()).unwrap_or_default();
        let exists = |id| engines.iter().any(|name| is_engine_of(GroupId(id), name));
        logs.iter().any(|(shard, _)| exists(shard.0))
    }

    fn is_space_low(&self) -> bool {
        // The cached value may be from before a source was erased.
        let room = &self.node.settings.room;
        room.last_pressure() >= DiskPressure::Low && room.pressure() >= DiskPressure::Low
    }
}
