//! The components of a node from which monitoring reads.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kvstore_api::readiness::Readiness;
use kvstore_backup::Agent;
use kvstore_core::cluster::{BackupPlan, NodeName};
use kvstore_core::telemetry::ReplicaMetrics;
use kvstore_db::node::Node;
use kvstore_db::raft::Replica;
use kvstore_db::raft::log::LogStore;
use kvstore_db::router::Router;
use kvstore_net::peers::transport::Transport as _;
use kvstore_net::peers::{
    LocalPeer, PeerTransport, SentBytes, cluster_conflict, peers_with_other_secrets,
};
use kvstore_storage::engine::Environment;
use kvstore_storage::wal;

use crate::admin::Observer;
use crate::monitoring::readiness;

/// Handles to the components of one node.
pub struct Components {
    /// The node's id.
    pub id: String,
    /// Set once the node has joined its cluster.
    pub node: Arc<OnceLock<Arc<Node>>>,
    /// The data directory; `None` for an engine that keeps nothing on disk.
    pub data: Option<PathBuf>,
    pub environment: Arc<dyn Environment>,
    pub log: Arc<LogStore>,
    pub router: Router,
    pub local: Arc<LocalPeer>,
    pub transport: Arc<PeerTransport>,
    pub replica_metrics: Arc<ReplicaMetrics>,
    pub readiness: Arc<Readiness>,
    pub agent: Agent,
    pub observer: Observer,
}

impl Components {
    /// Returns the node, once it has joined its cluster.
    pub(crate) fn node(&self) -> Option<&Arc<Node>> {
        self.node.get()
    }

    /// True if the member `name` can be reached, and has not lost its data directory.
    pub(crate) fn is_up(&self, name: &NodeName) -> bool {
        let is_wiped = || self.local.is_wiped(name) && !self.transport.is_connected(name);
        name.0 == self.id || self.transport.reaches(name) && !is_wiped()
    }

    /// Returns the state of the log that the groups share.
    pub(crate) fn log(&self) -> wal::Status {
        self.log.status().wal
    }

    /// Returns the recent round-trip time to each peer.
    pub(crate) fn round_trips(&self) -> Vec<(NodeName, Duration)> {
        self.transport.round_trips()
    }

    /// Returns the total size of the calls that `peer` has answered.
    pub(crate) fn delivered_bytes(&self, peer: &NodeName) -> u64 {
        self.transport.delivered_bytes(peer)
    }

    /// Returns each peer's clock offset in seconds, positive if its clock is ahead.
    pub(crate) fn clock_offsets(&self) -> Vec<(NodeName, f64)> {
        self.transport.clock_offsets()
    }

    /// Returns the counts of bytes sent to other nodes.
    pub(crate) fn sent(&self) -> &SentBytes {
        self.transport.sent()
    }

    /// True if the node has been ready at some time since it started.
    pub(crate) fn has_been_ready(&self) -> bool {
        self.readiness.has_been_ready()
    }

    /// Describes another cluster that uses the address of this node or of a peer.
    pub(crate) fn conflict(&self) -> Option<String> {
        cluster_conflict(&self.local)
    }

    /// Returns the peers whose cluster secret differs from this node's.
    pub(crate) fn secret_mismatches(&self) -> Vec<String> {
        peers_with_other_secrets(&self.local)
    }

    /// Returns the cluster's backup schedule and the result of the last backup.
    pub(crate) fn backups(&self) -> Option<BackupPlan> {
        self.node.get()?.meta().state()?.backups.clone()
    }

    /// Counts the local shards by state: the labels of `kvstore_shards`. Only replicas for which
    /// `counts` is true are included.
    pub(crate) fn shards_by_state(
        &self,
        counts: fn(&Replica) -> bool,
    ) -> Vec<(&'static str, usize)> {
        self.node.get().map_or_default(|node| readiness::by_state(node, counts))
    }
}
