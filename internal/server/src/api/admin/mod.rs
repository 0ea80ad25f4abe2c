//! The admin service: status, configuration, cluster membership, maintenance, backups and access
//! control. It also has no-op echo RPCs, which the load generator uses to measure transport
//! overhead.
//!
//! * `service`: the table of RPCs, from which `table` generates adapters and permissions.
//! * `handlers`: validates and audits changes, and calls the other modules.
//! * `authorize`: checks the caller when a call is about to run.
//! * `changes`: describes changes for the audit log.
//! * `cluster`: the [`ClusterAdmin`] trait, through which all cluster operations go.
//! * `member`: the implementation of that trait for a node.
//! * `backups`: backup and restore.
//! * `certificates`: revokes and allows single client certificates.
//! * `disk_reads`: keeps a hung disk from blocking status requests.
//! * `etcd_restore`: restores and migrations in etcd mode.
//! * `events`: the event list.
//! * `indexes`: creates, lists and drops secondary indexes.
//! * `inspect`: the metrics history, and the details of other nodes.
//! * `maintenance`: the maintenance service.
//! * `observe`: alarms and metrics collected from all nodes.
//! * `overview`: the status of this node, and the lists of nodes and shards.
//! * `pending_split`: the countdown, recommendation, postponement and prediction of a resharding.
//! * `preconditions`: conditional changes of users and roles.
//! * `slow`: the slow request log.
//! * `split`: the start and the progress of a resharding.
//! * `users`: users, roles and tokens.

mod authorize;
pub(super) mod backups;
pub(super) mod capabilities;
pub(super) mod certificates;
pub(super) mod changes;
pub(super) mod cluster;
mod continuous_backup;
mod disk_reads;
mod etcd_events;
mod etcd_restore;
mod events;
mod handlers;
mod indexes;
pub(super) mod inspect;
mod key_history;
mod maintenance;
pub(super) mod member;
pub(super) mod observe;
mod overview;
mod passwords;
mod pending_split;
mod preconditions;
mod reused_names;
pub(super) mod service;
pub(super) mod slow;
mod split;
mod table;
pub(super) mod users;

use std::path::PathBuf;
use std::sync::Arc;

use tonic::Status;

use self::cluster::ClusterAdmin;
use super::{Api, Observer, status};
use crate::backup::Agent;
use crate::error::Error;
use crate::proto::admin::ConfigValue;
use crate::telemetry::Health;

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
    pub fn new(api: Api, operations: Operations) -> Self {
        let admin = Self { api, operations: Arc::new(operations) };
        admin.operations.observer.inspector().attach(&admin);
        admin
    }

    /// Returns the health of the node.
    pub(super) fn health(&self) -> Arc<Health> {
        Arc::clone(&self.operations.health)
    }

    pub(super) fn cluster(&self) -> &dyn ClusterAdmin {
        &*self.api.0.cluster
    }

    fn node_id(&self) -> &str {
        &self.api.0.node.id
    }
}

fn reject(error: Error) -> Status {
    status::to_tonic(&error)
}
