//! The state that all components of a node share: its settings, its storage, the cluster state, and
//! its replicas with their routes.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use kvstore_core::cluster::{HistoryCatalog, KeyGroups, VersionGate};
use kvstore_core::types::ShardId;
use kvstore_storage::engine::Environment;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::events::EventQueue;
use super::migration::Migration;
use super::replica_table::ReplicaTable;
use super::route::RouteTable;
use super::{LogLimits, Meta, ShardRoute};
use crate::raft::log::LogStore;
use crate::raft::replica::{Replica, Settings, Status};
use crate::raft::types::{GroupId, NodeName, ReplicaId};

type ReplicaMap = BTreeMap<GroupId, Arc<Replica>>;

/// What a node hosts. It knows none of the node's components, which all depend on it.
pub struct Host {
    pub(super) settings: Settings,
    pub(super) meta: Arc<Meta>,
    pub(super) routes: Arc<RouteTable>,
    /// All replicas of this node, including the meta group's. Only the reconciliation task
    /// (`replicas.rs`) changes the map.
    pub(super) replicas: ArcSwap<ReplicaMap>,
    pub(super) table: Mutex<ReplicaTable>,
    pub(super) log: Arc<LogStore>,
    pub(super) environment: Arc<dyn Environment>,
    pub(super) limits: LogLimits,
    /// The data directory.
    pub(super) directory: PathBuf,
    pub(super) inbox: PathBuf,
    pub(super) stopping: CancellationToken,
    /// The runtime for long tasks, which would otherwise block the handling of a connection.
    pub(super) runtime: Handle,
    /// True if the node was standalone in the last reconciliation round.
    pub(super) is_standalone: AtomicBool,
    /// True once the data directory records etcd mode, so that the next start also knows the mode
    /// before it opens a replica.
    pub(super) has_entered_etcd_mode: AtomicBool,
    pub(super) migration: Migration,
}

impl VersionGate for Host {
    fn active_version(&self) -> Option<u32> {
        self.meta.state()?.active_version()
    }
}

impl Host {
    /// The name of this node.
    pub const fn name(&self) -> &NodeName {
        &self.settings.node
    }

    /// The id of this node's cluster.
    pub const fn cluster(&self) -> Uuid {
        self.settings.cluster
    }

    /// The settings that all groups share.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// The handle for reading and updating the cluster state.
    pub const fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }

    /// The queue in which this node records events.
    pub fn events(&self) -> &Arc<EventQueue> {
        &self.meta.events
    }

    /// Spawns a long task on the node's runtime, where it does not block connections.
    pub fn spawn<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.runtime.spawn(futures::FutureExt::boxed(work))
    }

    /// The replica of a group, if this node has one.
    pub fn replica(&self, id: GroupId) -> Option<Arc<Replica>> {
        self.replicas.load().get(&id).cloned()
    }

    /// This node's shard replicas, in order. Excludes the meta group.
    pub fn replicas(&self) -> Vec<Arc<Replica>> {
        let replicas = self.replicas.load();
        replicas.values().filter(|replica| replica.group() != GroupId::META).cloned().collect()
    }

    /// Returns the running replica of `group` if it has this id.
    pub(super) fn replica_with_id(
        &self,
        group: GroupId,
        id: ReplicaId,
    ) -> Result<Arc<Replica>, String> {
        let replica = self.replica(group).filter(|replica| replica.id() == id);
        replica.ok_or_else(|| format!("replica {id} is not on this node; it may be moving"))
    }

    /// The route to a group.
    pub fn route(&self, id: GroupId) -> Option<&Arc<ShardRoute>> {
        match id {
            GroupId::META => Some(self.meta.route()),
            GroupId(number) => self.routes.get(ShardId(number)),
        }
    }

    /// The routes of [`NodeOptions::routes`](super::NodeOptions::routes), whether this node has a replica or not. [`Self::route`]
    /// also finds the shards that a later resharding has created.
    pub fn routes(&self) -> &[Arc<ShardRoute>] {
        self.routes.generation_0()
    }

    /// The status of each replica of a shard, in order.
    pub fn status(&self) -> Vec<Status> {
        self.replicas().iter().map(|replica| replica.status()).collect()
    }

    /// The cluster's key group rule, once this node knows that the cluster is split.
    pub fn key_groups(&self) -> Option<KeyGroups> {
        self.routes().first()?.key_groups()
    }

    /// Returns the newest catalog of history policies that a replica on this node has applied.
    pub fn newest_history_catalog(&self) -> Option<Arc<HistoryCatalog>> {
        let replicas = self.replicas.load();
        let catalogs = replicas.values().filter_map(|replica| replica.state().key_history());
        catalogs.max_by_key(|catalog| catalog.generation)
    }

    pub(super) fn has_entered_etcd_mode(&self) -> bool {
        self.has_entered_etcd_mode.load(Ordering::Acquire)
    }

    /// True if this node knows that its cluster is in etcd mode.
    pub fn is_etcd_mode(&self) -> bool {
        self.has_entered_etcd_mode() || self.meta.state().is_some_and(|state| state.is_etcd_mode())
    }

    /// Lets a node that has inherited etcd mode create its replica. The data directory must already
    /// record the mode.
    pub fn enter_etcd_mode(&self) {
        self.has_entered_etcd_mode.store(true, Ordering::Release);
    }
}
