//! The admin service: status, configuration, cluster membership, maintenance, backups and access
//! control. It also has no-op echo RPCs, which the load generator uses to measure transport
//! overhead.
//!
//! * `service`: the table of RPCs, from which `table` generates adapters.
//! * `routes`: assembles these services and the public ones.
//! * `handlers`: validates and audits changes, and calls the other modules.
//! * `backups`: backup and restore.
//! * `certificates`: revokes and allows single client certificates.
//! * `disk_reads`: keeps a hung disk from blocking status requests.
//! * `etcd_restore`: restores and migrations in etcd mode.
//! * `events`: the event list.
//! * `inspect`: the metrics history, and the details of other nodes.
//! * `maintenance`: the maintenance service.
//! * `observe`: alarms and metrics collected from all nodes.
//! * `overview`: the status of this node, and the lists of nodes and shards.
//! * `pending_split`: the countdown, recommendation, postponement and prediction of a resharding.

mod backups;
mod certificates;
mod continuous_backup;
mod disk_reads;
mod etcd_events;
mod etcd_restore;
mod events;
mod handlers;
mod inspect;
mod key_history;
mod maintenance;
mod observe;
mod overview;
mod passwords;
mod pending_split;
mod routes;
mod service;
mod settings;
mod table;

use std::path::PathBuf;
use std::sync::Arc;

use kvstore_api::{Api, ClusterAdmin, status};
use kvstore_backup::Agent;
use kvstore_core::error::Error;
use kvstore_core::telemetry::Health;
use kvstore_net::proto::admin::ConfigValue;
use tonic::Status;

pub use self::inspect::history::add_histogram;
pub use self::observe::{ObserveHandler, Observer, PeerNodes};
pub use self::routes::grpc_routes;

/// The audit log's target for changes that affect the whole cluster.
const CLUSTER: &str = "cluster";

/// Dependencies of the admin service in addition to the [`Api`].
pub struct Operations {
    /// Reports whether the node is ready.
    pub health: Arc<Health>,
    /// The effective configuration, secrets masked.
    pub config: Vec<ConfigValue>,
    /// The directory for local backups of this node. `None` disables them.
    pub backups: Option<PathBuf>,
    /// Creates shard checkpoints for cluster-wide backups.
    pub agent: Agent,
    /// Collects alarms and metrics from this node and its peers.
    pub observer: Observer,
}

/// The admin service. Cheap to clone.
#[derive(Clone)]
pub struct AdminApi {
    api: Api,
    operations: Arc<Operations>,
}

impl AdminApi {
    /// Creates the service for the node of `api`.
    pub fn for_api(api: Api, operations: Operations) -> Self {
        let admin = Self { api, operations: Arc::new(operations) };
        admin.operations.observer.inspector().attach(&admin);
        admin
    }

    /// Returns the health of the node.
    fn health(&self) -> Arc<Health> {
        Arc::clone(&self.operations.health)
    }

    fn cluster(&self) -> &dyn ClusterAdmin {
        self.api.cluster()
    }

    fn node_id(&self) -> &str {
        &self.api.node().id
    }
}

fn reject(error: Error) -> Status {
    status::to_tonic(&error)
}
