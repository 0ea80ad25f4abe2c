//! The interface for inspecting and changing a cluster from any of its nodes.
//!
//! The public API and `AdminService` access the cluster only through [`ClusterAdmin`].
//! [`crate::admin::member`] implements it for a node, and tests use a fake.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};
use kvstore_core::access::Document;
use kvstore_core::cluster::{BackupPlan, TransitionError};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::ShardId;
use kvstore_db::raft::types::NodeName;
use kvstore_net::proto::admin::{
    ClusterSettings, GetCheckResponse, ListNodesResponse, Shard, SplitClusterRequest,
    SplitClusterResponse, StartCheckResponse, UpdateClusterSettingsRequest,
};
use kvstore_net::proto::v1::GetRingResponse;

use super::member::Member;

/// The error message of a [`ClusterAdmin`] that does not implement consistency checks.
const NO_CHECKS: &str = "this server does not support consistency checks";

/// A requested cluster change. The future resolves once the change is committed, and the cluster
/// then carries it out in the background.
pub type ClusterFuture<T> = BoxFuture<'static, Result<T>>;

/// A mutation of the access document (users, roles and tokens). It may be retried on a newer
/// document. Returns false if there was nothing to change.
pub type UserMutation =
    Box<dyn FnMut(&mut Document) -> std::result::Result<bool, TransitionError> + Send + 'static>;

/// The result of a change to the access document.
#[derive(Debug, Default)]
pub struct UserChangeResult {
    /// False if there was nothing to change.
    pub done: bool,
    /// The nodes that have not confirmed the change, including nodes that are down.
    pub pending: Vec<String>,
}

/// A cluster as seen from one of its nodes.
///
/// Read-only methods (`ring` to `shards`) return this node's local view and never wait. Mutating
/// methods forward the request to the responsible leader. They are safe to retry, and fail with:
///
/// * FAILED_PRECONDITION if the cluster state does not allow the change, or the named node is not a
///   member;
/// * NO_LEADER, NO_QUORUM or NOT_SERVING if the change cannot be committed at the moment, in which
///   case nothing was changed;
/// * OUTCOME_UNKNOWN if the change may have been committed.
///
/// The caller must already have validated names, addresses and settings, as far as possible without
/// the cluster state.
pub trait ClusterAdmin: Send + Sync + 'static {
    /// Returns the placement of every shard. The ring is cached instead of being built for each
    /// call. Its epoch is at least 1, and nodes with the same cluster state have the same epoch.
    /// Two rings with the same epoch differ only in node liveness and leadership.
    fn ring(&self) -> Arc<GetRingResponse>;

    /// Returns the ring epoch. Called for every request from a shard-aware client.
    fn epoch(&self) -> u64 {
        self.ring().epoch
    }

    /// Returns the nodes, sorted by name, and the placement epoch.
    fn nodes(&self) -> ListNodesResponse;

    /// Returns the serving shards, sorted by shard id, without storage statistics.
    fn shards(&self) -> Vec<Shard>;

    /// Transfers the leadership of `shard` to `node`. Resolves once `node` is the leader.
    fn move_leader(&self, shard: ShardId, node: NodeName) -> ClusterFuture<()>;

    /// Returns the shell command with which to start the new `node`, which then joins
    /// automatically. If `node` is already a member, cancels its drain and returns an empty string.
    fn add(&self, node: NodeName, address: String) -> ClusterFuture<String>;

    /// Removes `node` permanently once its replicas have moved. With `force`, no data is copied
    /// from it.
    fn remove(&self, node: NodeName, force: bool) -> ClusterFuture<()>;

    /// Returns this node's election timeout.
    fn election_timeout(&self) -> Option<Duration> {
        None
    }

    /// Returns why this node is degraded, if the fault is so severe that it turns clients away.
    fn degradation(&self) -> Option<String> {
        None
    }

    /// Describes this node's corrupt files.
    fn damage(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns the cluster's backup schedule and the result of the last backup.
    fn backups(&self) -> Option<BackupPlan> {
        None
    }

    /// Moves all replicas away from `node`, which stays a member.
    fn drain(&self, node: NodeName) -> ClusterFuture<()>;

    /// Moves all replicas of `node` to the replacement node (`by`), and then removes `node`
    /// permanently.
    fn replace(&self, node: NodeName, by: NodeName) -> ClusterFuture<()>;

    /// Lets `node`, whose data directory was wiped, rejoin under its old id. The id is assigned to
    /// the next data directory that asks to join with it.
    fn renew(&self, node: NodeName) -> ClusterFuture<()>;

    /// Returns the cluster-wide settings.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION if there are no cluster-wide settings; NOT_SERVING if they are not known
    /// yet.
    fn settings(&self) -> Result<ClusterSettings>;

    /// Updates the settings that are set in `change`, and returns the resulting settings.
    fn change_settings(
        &self,
        change: UpdateClusterSettingsRequest,
    ) -> ClusterFuture<ClusterSettings>;

    /// Returns the cluster version, as far as this node knows it.
    ///
    /// # Errors
    ///
    /// NOT_SERVING if this node does not know the cluster version yet.
    fn version(&self) -> Result<u32>;

    /// Raises the cluster version to the newest version that all nodes support, and returns it.
    fn finish_upgrade(&self) -> ClusterFuture<u32>;

    /// Starts to change the shard count.
    fn split(&self, _request: SplitClusterRequest) -> ClusterFuture<SplitClusterResponse> {
        refused("this server does not support splits")
    }

    /// Returns the local member, which the maintenance service uses directly so that this trait
    /// does not grow with each RPC.
    fn as_member(&self) -> Option<&Member> {
        None
    }

    /// Estimates how many keys a running split has copied.
    fn split_keys_copied(&self) -> Option<u64> {
        None
    }

    /// Starts a consistency check of one shard, or of all groups.
    fn start_check(&self, _shard: Option<ShardId>) -> ClusterFuture<StartCheckResponse> {
        refused(NO_CHECKS)
    }

    /// Returns the results of the check `id` that `node` coordinates, starting at `offset`.
    fn check_report(
        &self,
        _node: NodeName,
        _id: u64,
        _offset: u32,
    ) -> ClusterFuture<GetCheckResponse> {
        refused(NO_CHECKS)
    }

    /// Returns roles, users and tokens.
    ///
    /// # Errors
    ///
    /// NOT_SERVING if they are not known yet.
    fn users(&self) -> Result<Arc<Document>>;

    /// Resolves once this node's authorization checks reflect every change to users, roles and
    /// tokens that was committed before this call.
    fn confirm_users(&self) -> ClusterFuture<()> {
        ready(Ok(())).boxed()
    }

    /// Changes roles, users and tokens. Resolves once all live nodes have applied the change, or
    /// after a timeout. The `change` callback can safely check permissions, because this node's
    /// authorization state is at least as new as the document passed to the callback.
    fn change_users(&self, change: UserMutation) -> ClusterFuture<UserChangeResult>;
}

/// Returns a FAILED_PRECONDITION error for a request that the cluster state does not allow.
pub fn refused<T: Send + 'static>(message: impl Into<String>) -> ClusterFuture<T> {
    ready(Err(Error::new(Reason::FailedPrecondition, message))).boxed()
}
