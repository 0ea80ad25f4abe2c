//! Fails the requests that a stopping node cannot complete, because their group has no quorum.
//!
//! A running node lets such requests wait, because the quorum may return. For a stopping node,
//! that wait only delays its restart, which the quorum may need.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::join_all;

use super::{Node, ShardRoute};
use crate::raft::types::NodeName;

impl Node {
    /// Returns the routes on which clients' requests can wait.
    fn client_routes(&self) -> Vec<&Arc<ShardRoute>> {
        let shards = self.shard_routes().filter(|route| !route.was_split() && !route.is_target());
        shards.chain([self.meta.route()]).collect()
    }

    /// Probes the voters of all groups, and returns the nodes that respond, including this node.
    pub async fn responding_voters(&self) -> BTreeSet<NodeName> {
        let nodes: BTreeSet<_> =
            self.client_routes().into_iter().flat_map(|route| voters(route)).collect();
        let probes = nodes.into_iter().map(|node| async move {
            (node == *self.name() || self.settings.responds(&node).await).then_some(node)
        });
        join_all(probes).await.into_iter().flatten().collect()
    }

    /// Returns true if the `responding` nodes are a majority of every group that is in use.
    pub fn has_all_quorums(&self, responding: &BTreeSet<NodeName>) -> bool {
        self.client_routes().into_iter().all(|route| {
            let voters = voters(route);
            voters.is_empty() || has_quorum(&voters, responding)
        })
    }

    /// Stops the groups in which the `responding` nodes are not a majority. Their queued requests
    /// fail with NOT_SERVING, and their uncommitted writes with OUTCOME_UNKNOWN. Returns true if no
    /// group has a quorum.
    pub async fn stop_groups_without_quorum(&self, responding: &BTreeSet<NodeName>) -> bool {
        let mut any_has_quorum = false;
        for route in self.client_routes() {
            let voters = voters(route);
            if has_quorum(&voters, responding) {
                any_has_quorum = true;
            } else if !voters.is_empty() {
                route.close().await;
                if let Some(replica) = route.local_replica() {
                    replica.stop().await;
                }
            }
        }
        !any_has_quorum
    }
}

fn has_quorum(voters: &BTreeSet<NodeName>, responding: &BTreeSet<NodeName>) -> bool {
    2 * voters.intersection(responding).count() > voters.len()
}

/// Returns the nodes of a group's voters. The set is empty for a shard that does not exist.
fn voters(route: &ShardRoute) -> BTreeSet<NodeName> {
    match route.local_replica() {
        Some(replica) if !replica.is_new() => replica.voter_nodes(),
        _ => route.replicas().values().cloned().collect(),
    }
}
