//! Checks the safety invariants every few milliseconds of virtual time.
//!
//! * Replicas agree on the committed entry at each index.
//! * A replica's commit index never decreases while it runs, and it applies only committed entries.
//! * Only applied entries are flushed, and only flushed entries are purged from the log.
//! * Replicas that have applied up to the same entry have the same state, including internal rows.
//! * Every readable value was proposed.
//! * A replica stops on its own only if its disk has failed.
//! * A replica id exists on only one node, and never runs again once it was erased.
//!
//! Unlike in standard Raft, a term may have several leaders, because openraft orders votes by term
//! and then by replica id. A candidate can therefore supersede a leader of the same term whose
//! entries are not committed. Only committed entries have to be unique.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kvstore_core::types::ShardId;
use kvstore_db::raft::state::state_hash;
use kvstore_db::raft::types::{GroupId, LogId, ReplicaId};
use kvstore_db::state_machine::record::{DOCUMENT, DOCUMENTS_END};
use kvstore_storage::engine::{Direction, KeyRange, StorageEngine};

use super::access;
use super::cluster::{Cluster, Incarnation};
use super::network::NodeIndex;
use super::record::Record;

/// The invariant checker, with everything that it has observed so far.
pub struct Invariants {
    cluster: Arc<Cluster>,
    record: Arc<Record>,
    /// The leaders of each term of a group.
    leaders: BTreeSet<(GroupId, u64, ReplicaId)>,
    /// The committed entry at each index.
    committed: BTreeMap<(GroupId, u64), LogId>,
    /// The last committed log id of each replica, tracked separately for each start of its node.
    progress: BTreeMap<(NodeIndex, u64, GroupId, ReplicaId), Option<LogId>>,
    /// The node of each replica that was seen.
    replicas: BTreeMap<(GroupId, ReplicaId), NodeIndex>,
    erased: BTreeSet<(GroupId, ReplicaId)>,
    /// The hash of the state after each entry.
    hashes: BTreeMap<(GroupId, LogId), u64>,
    /// Identifies the last cancelled split whose targets were forgotten.
    split_fence: u64,
}

/// Returns the groups of a node's shard replicas, including retired replicas that it has not erased.
fn shard_groups(running: &Incarnation) -> impl Iterator<Item = GroupId> + use<> {
    running.node.replicas().into_iter().map(|replica| replica.group())
}

impl Invariants {
    pub fn new(cluster: &Arc<Cluster>, record: &Arc<Record>) -> Self {
        Self {
            cluster: Arc::clone(cluster),
            record: Arc::clone(record),
            leaders: BTreeSet::new(),
            committed: BTreeMap::new(),
            progress: BTreeMap::new(),
            replicas: BTreeMap::new(),
            erased: BTreeSet::new(),
            hashes: BTreeMap::new(),
            split_fence: 0,
        }
    }

    /// The number of leaders elected so far, over all groups.
    pub(super) fn leaders(&self) -> u64 {
        self.leaders.len() as u64
    }

    /// The number of erased replicas.
    pub(super) fn erased(&self) -> u64 {
        self.erased.len() as u64
    }

    /// Runs the cheap checks, which do not scan the replicas' data.
    pub fn check_progress(&mut self) {
        for (node, running) in self.cluster.all_running() {
            self.check_replica_ids(node, &running);
        }
        self.forget_cancelled_shards();
        self.check_mismatches();

        for (node, running) in self.cluster.all_running() {
            for group in shard_groups(&running) {
                if let Err(what) = self.check_replica(node, &running, group) {
                    self.record.violate(format!("node {node}, {group}: {what}"));
                }
            }
        }
    }

    /// Checks that neither a consistency check nor a resharding has accused a healthy shard.
    fn check_mismatches(&self) {
        let Some(state) = self.cluster.state() else { return };
        for shard in state.mismatches().filter_map(|(shard, _)| shard) {
            let group = GroupId(state.current_groups().id(shard.0).0);
            if !self.record.may_diverge(group) {
                self.record.violate(format!(
                    "{group}: a mismatch is recorded, as if a state differs from other replicas"
                ));
            }
        }
    }

    /// After a cancellation, a first split creates new Raft groups under the same ids. Forgets
    /// the logs of the old groups, and checks that all of their replicas were erased first.
    fn forget_cancelled_shards(&mut self) {
        let Some(state) = self.cluster.state() else { return };
        let reuses_ids = state.next_groups().is_some_and(|next| next.generation() == 0);
        if state.split_fence() <= self.split_fence || !reuses_ids {
            return;
        }

        let mut live = self.replicas.keys().filter(|replica| !self.erased.contains(replica));
        if live.any(|(group, id)| state.is_of_cancelled_split(ShardId(group.0), *id)) {
            self.record.violate("a split began beside a replica of a cancelled split".to_owned());
        }

        let source = GroupId(state.unsplit_id().0);
        self.committed.retain(|(group, _), _| *group == source);
        self.hashes.retain(|(group, _), _| *group == source);
        self.split_fence = state.split_fence();
    }

    fn check_replica_ids(&mut self, node: NodeIndex, running: &Incarnation) {
        let here: BTreeSet<_> = shard_groups(running)
            .chain([GroupId::META])
            .filter_map(|group| Some((group, running.find_replica(group)?.id())))
            .collect();
        for replica in &here {
            let first = *self.replicas.entry(*replica).or_insert(node);
            if first != node || self.erased.contains(replica) {
                let what = format!(
                    "replica {} of {} is on node {node}, but was erased or is also on another node",
                    replica.1, replica.0
                );
                self.record.violate(what);
            }
        }

        // A replica that is missing from a running node must have been erased, because a node opens
        // all of its replicas before it counts as running. Only a migration keeps them closed.
        if running.node.awaits_migration() {
            return;
        }
        let gone =
            self.replicas.iter().filter(|(replica, on)| **on == node && !here.contains(replica));
        self.erased.extend(gone.map(|(replica, _)| *replica));
    }

    fn check_replica(
        &mut self,
        node: NodeIndex,
        running: &Incarnation,
        group: GroupId,
    ) -> Result<(), String> {
        let Some(replica) = running.find_replica(group) else { return Ok(()) };
        let metrics = replica.metrics();
        let fs = self.cluster.fs(node);
        // A replica that its node is restarting has stopped, but has not failed.
        if let Err(fatal) = &metrics.running_state
            && replica.failure().is_some()
            && fs.faults_struck() == 0
            && !fs.crashed()
        {
            return Err(format!("the replica stopped unexpectedly: {fatal}"));
        }
        if metrics.vote.committed {
            let leader = metrics.vote.leader_id;
            let seen = (group, leader.term, leader.node_id);
            if self.leaders.insert(seen) {
                self.record.trace(seen);
            }
        }
        let state = replica.state();
        let (applied, flushed) = (state.applied(), state.flushed());
        for log_id in [metrics.local_committed, applied, flushed].into_iter().flatten() {
            let known = *self.committed.entry((group, log_id.index)).or_insert(log_id);
            if known != log_id {
                return Err(format!("{known} and {log_id} are committed"));
            }
        }
        let before = self.progress.entry((node, running.number, group, replica.id())).or_default();
        if metrics.local_committed < *before {
            let now = metrics.local_committed;
            return Err(format!("{before:?} was committed, and now {now:?} is"));
        }
        *before = metrics.local_committed;
        if flushed > applied {
            return Err(format!("{flushed:?} is flushed and {applied:?} applied"));
        }
        let purged = running.log.group(group).purged();
        if purged > flushed {
            return Err(format!("the log is purged to {purged:?} and {flushed:?} flushed"));
        }
        Ok(())
    }

    /// Runs the expensive checks, which scan every replica's data.
    pub(super) fn check_data(&mut self) {
        self.check_states(Self::check_documents);
    }

    /// Checks that replicas have equal state hashes at equal log ids.
    pub fn compare_hashes(&mut self) {
        self.check_states(|_, _| Ok(()));
    }

    fn check_states(&mut self, check: fn(&Self, &dyn StorageEngine) -> Result<(), String>) {
        for (node, running) in self.cluster.all_running() {
            for group in shard_groups(&running) {
                let Some(replica) = running.find_replica(group) else { continue };
                let state = replica.state();
                let Some(applied) = state.applied() else { continue };
                let found = state.with_engine(|engine| check(self, engine));
                let hash = found.and_then(|()| {
                    state.with_engine(state_hash).map_err(|error| error.to_string())
                });
                match hash {
                    Ok(hash) => {
                        self.record.trace((node, group, applied.index, hash));
                        let known = *self.hashes.entry((group, applied)).or_insert(hash);
                        if known != hash && !self.record.may_diverge(group) {
                            let what = format!(
                                "node {node}, {group}: its state at {applied} differs from other replicas"
                            );
                            self.record.violate(what);
                        }
                    }
                    Err(_) if self.cluster.fs(node).crashed() => {}
                    Err(what) => self.record.violate(format!("node {node}, {group}: {what}")),
                }
            }
        }
    }

    fn check_documents(&self, engine: &dyn StorageEngine) -> Result<(), String> {
        let text = |error: kvstore_storage::engine::Error| error.to_string();
        let range = KeyRange::new(&[DOCUMENT], Some(&DOCUMENTS_END));
        let mut rows = engine.scan(range, Direction::Forward).map_err(text)?;
        while let Some(row) = rows.next().map_err(text)? {
            let key = String::from_utf8_lossy(&row.key[1..]).into_owned();
            let (number, _) = access::number_of(row.value).map_err(|error| error.to_string())?;
            if !key.starts_with("batch-") && !self.record.was_proposed(&key, number) {
                return Err(format!("{key} holds {number}, which nobody proposed"));
            }
        }
        Ok(())
    }

    /// Checks that all replicas have applied the entire log. An error describes the differences.
    pub fn settled(&self) -> Result<(), String> {
        for group in self.cluster.groups() {
            let running = self.cluster.all_running();
            let replicas: Vec<_> =
                running.iter().filter_map(|(_, node)| node.find_replica(group)).collect();
            let applied: Vec<_> =
                replicas.iter().map(|replica| replica.state().applied()).collect();
            let last = replicas.iter().map(|replica| replica.metrics().last_log_index);
            let last = last.max().flatten();
            let same = applied.iter().all(|log_id| log_id.map(|log_id| log_id.index) == last);
            if running.len() < self.cluster.present().len() || !same {
                return Err(format!(
                    "{group} has last index {last:?}, but its replicas applied {applied:?}"
                ));
            }
        }
        Ok(())
    }
}
