//! Lets clients and operators see and change a cluster from any of its nodes.
//!
//! [`ClusterAdmin`] is the contract. The public API and the operators' service know no more of a cluster
//! than it says. [`crate::api::admin::member`] implements it for a node, and tests use a fake.

use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};

use crate::access::Document;
use crate::cluster::{BackupPlan, Feature, TransitionError};
use crate::error::{Error, Reason, Result};
use crate::proto::admin::{
    ClusterSettings, GetCheckResponse, ListNodesResponse, Shard, StartCheckResponse,
    UpdateClusterSettingsRequest,
};
use crate::proto::v1::GetRingResponse;
use crate::raft::types::NodeName;
use crate::types::ShardId;

/// The error of an [`ClusterAdmin`] that does not implement consistency checks.
const NO_CHECKS: &str = "this server does not support consistency checks";

/// A change that the cluster was asked for. The future is ready once the change is decided. The
/// cluster then carries it out by itself.
pub type ClusterFuture<T> = BoxFuture<'static, Result<T>>;

/// A change of the cluster's users. It may be tried again on newer ones. Returns false if there was
/// nothing to change.
pub type UserMutation =
    Box<dyn FnMut(&mut Document) -> std::result::Result<bool, TransitionError> + Send + 'static>;

/// The result of a change of the cluster's users.
#[derive(Debug, Default)]
pub struct UserChangeResult {
    /// False if there was nothing to change.
    pub done: bool,
    /// Nodes that are up and do not follow the change yet.
    pub pending: Vec<String>,
}

/// A cluster as one of its nodes sees it.
///
/// Methods that only look (`ring` to `shards`) tell what this node knows, and wait for nothing.
/// Methods that change something ask the node that decides it. They are safe to repeat, and fail
/// with
///
/// * FAILED_PRECONDITION where the state of the cluster does not allow it, or the named node is not
///   a member;
/// * NO_LEADER, NO_QUORUM, NOT_SERVING when no node can decide it at the moment: nothing was
///   changed;
/// * OUTCOME_UNKNOWN when it may have been decided.
///
/// The caller has checked names, addresses and settings as far as that is possible without the
/// cluster.
pub trait ClusterAdmin: Send + Sync + 'static {
    /// Returns the place of every shard. The ring is kept at hand, not made for each call. Its
    /// epoch is at least 1. Nodes that know the same have the same epoch. Two rings with one epoch
    /// differ only in which nodes are up and which lead.
    fn ring(&self) -> Arc<GetRingResponse>;

    /// Returns the epoch of the ring. Every call of a client that routes asks for it.
    fn epoch(&self) -> u64 {
        self.ring().epoch
    }

    /// Returns the nodes, in order of their names, and the number of the placement.
    fn nodes(&self) -> ListNodesResponse;

    /// Returns the shards that have keys, in order of their numbers, without what is stored in
    /// them.
    fn shards(&self) -> Vec<Shard>;

    /// Makes `node` the leader of `shard`. Ready when it leads.
    fn move_leader(&self, shard: ShardId, node: NodeName) -> ClusterFuture<()>;

    /// Expects `node`, which then joins by itself, and returns the command that starts it. For a
    /// member, ends its drain and returns an empty command.
    fn add(&self, node: NodeName, address: String) -> ClusterFuture<String>;

    /// Removes `node` for good once its replicas are elsewhere. With `force` nothing is copied from
    /// it.
    fn remove(&self, node: NodeName, force: bool) -> ClusterFuture<()>;

    /// Describes the damaged files of this node.
    fn damage(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns the cluster's schedule of backups and how the last one went.
    fn backups(&self) -> Option<BackupPlan> {
        None
    }

    /// Moves all replicas away from `node`, which stays a member.
    fn drain(&self, node: NodeName) -> ClusterFuture<()>;

    /// Gives all replicas of `node` to `by`. `node` then leaves for good.
    fn replace(&self, node: NodeName, by: NodeName) -> ClusterFuture<()>;

    /// Gives the name of `node`, whose data directory was wiped, to the next one that asks for it.
    fn renew(&self, node: NodeName) -> ClusterFuture<()>;

    /// Returns the settings that all nodes share.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION where nodes share no settings; NOT_SERVING while they are not known.
    fn settings(&self) -> Result<ClusterSettings>;

    /// Changes the settings that `change` names, and returns the settings that then hold.
    fn change_settings(
        &self,
        change: UpdateClusterSettingsRequest,
    ) -> ClusterFuture<ClusterSettings>;

    /// Returns an error that tells what to do if not all nodes understand `feature`.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION; NOT_SERVING while this node does not know the version. Neither error
    /// proves that the cluster lacks the feature: only [`Self::confirm_feature`] does.
    fn check_feature(&self, feature: Feature) -> Result<()>;

    /// Returns whether the current cluster version has `feature`, as confirmed by a quorum. Use it
    /// before falling back to a weaker guarantee. Fails if the version cannot be confirmed.
    fn confirm_feature(&self, feature: Feature) -> ClusterFuture<bool> {
        ready(match self.check_feature(feature) {
            Err(error) if error.reason() == Reason::FailedPrecondition => Ok(false),
            checked => checked.map(|()| true),
        })
        .boxed()
    }

    /// Gives the cluster the newest version that all nodes speak, and returns it.
    fn finish_upgrade(&self) -> ClusterFuture<u32>;

    /// Starts a consistency check of one shard, or of all groups.
    fn start_check(&self, _shard: Option<ShardId>) -> ClusterFuture<StartCheckResponse> {
        refused(NO_CHECKS)
    }

    /// Returns the results of the check `id` that `node` coordinates, from `offset` on.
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
    /// NOT_SERVING while they are not known.
    fn users(&self) -> Result<Arc<Document>>;

    /// Changes roles, users and tokens. Ready when all nodes that are up follow the change, or take
    /// too long for that.
    fn change_users(&self, change: UserMutation) -> ClusterFuture<UserChangeResult>;
}

/// Returns a refusal for a request that the state of the cluster does not allow.
pub(in crate::api) fn refused<T: Send + 'static>(message: impl Into<String>) -> ClusterFuture<T> {
    ready(Err(Error::new(Reason::FailedPrecondition, message))).boxed()
}
