//! Confirms that the leader has a quorum, and transfers the leadership for MoveLeader.
//!
//! Operators move etcd's leadership off a member before they stop that member, and expect it to stay
//! away. The target therefore also becomes the preferred leader, unlike in the native call.

use kvstore_core::access::Caller;
use kvstore_core::cluster::{ClusterState, NodeName};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::ShardId;
use kvstore_db::router::Freshness;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::errors::{etcd_status, to_status};
use super::{EtcdService, member_id};
use crate::admin::changes;

/// The number of the only shard in the admin API.
const SHARD: ShardId = ShardId(0);

impl EtcdService {
    /// Fails if this node follows a leader that has lost its quorum. etcd's leader steps down then,
    /// whereas ours still sends heartbeats to the followers that it reaches. Sends no request while
    /// this node reaches a quorum itself.
    pub(super) async fn confirm_quorum(&self, deadline: Instant) -> Result<()> {
        if !self.route().local_replica().is_some_and(|replica| replica.is_in_minority()) {
            return Ok(());
        }

        let deadline = self.peer_deadline(deadline);
        let read = self.unchecked_router().etcd_revisions(Freshness::Linearizable, deadline);
        let no_quorum = |_| Error::new(Reason::NoQuorum, "the leader has not confirmed its quorum");
        Box::pin(read).await.map(drop).map_err(no_quorum)
    }

    /// Transfers the leadership from this node to the member `target_id`.
    pub(super) async fn transfer_leadership(
        &self,
        caller: &Caller,
        target_id: u64,
    ) -> Result<(), Status> {
        let members = self.api.etcd_members().map_err(to_status)?;
        let target = members.iter().find(|it| it.is_voter && member_id(&it.name.0) == target_id);

        let shard = SHARD.to_string();
        let name = target.map_or_else(|| format!("{target_id:x}"), |it| it.name.0.clone());
        let change = changes::of_field("leader", &name);
        self.api
            .begin_cluster_change(caller, &shard, &change)
            .await
            .map(drop)
            .map_err(to_status)?;

        if !self.route().local_replica().is_some_and(|replica| replica.status().leads) {
            return Err(etcd_status(Code::FailedPrecondition, "not leader"));
        }
        let Some(target) = target else {
            return Err(etcd_status(Code::FailedPrecondition, "bad leader transferee"));
        };
        self.transfer_to(&target.name).await.map_err(to_status)
    }

    async fn transfer_to(&self, target: &NodeName) -> Result<()> {
        let node = self.node()?;
        let cluster = &self.api.0.cluster;
        let member = cluster.as_member().expect("only a member has a node");
        let rejected = |message| Error::new(Reason::FailedPrecondition, message);

        // A failed transfer costs an election, so check the target first.
        let mut preview = ClusterState::clone(&*member.state()?);
        preview.prefer_leader(target).map_err(|error| rejected(error.0))?;
        if !member.is_up(target) {
            return Err(rejected(format!("node {target} is unreachable; choose another leader")));
        }

        if target != node.name() {
            cluster.move_leader(SHARD, target.clone()).await?;
            if self.route().leader_elsewhere().as_ref() != Some(target) {
                return Err(rejected(format!("node {target} did not win the election; try again")));
            }
        }
        node.meta().change(|state| state.prefer_leader(target)).await
    }
}
