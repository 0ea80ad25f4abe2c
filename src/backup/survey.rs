//! Finds the replicas that a backup or restore can use, by querying every member.
//!
//! A node's routes are not enough for this: they have only hints about shards that the node does
//! not host, and do not show which nodes are down or which replicas are corrupt.

use futures::future::join_all;
use kvstore_core::cluster::NodeName;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_db::raft::types::GroupId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::agent::Agent;
use super::rpc::BackupRequest;

/// A node's report about one of its replicas.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct ReplicaReport {
    shard: u32,
    is_leader: bool,
    is_corrupt: bool,
}

/// The replicas on the members that responded.
#[derive(Debug, Default)]
pub(super) struct Survey {
    /// Each node's reports. The local node comes first, because it is the cheapest to read from,
    /// and degraded nodes come last.
    reports: Vec<(NodeName, Vec<ReplicaReport>)>,
}

impl Survey {
    /// Returns the nodes that sent a report.
    pub(super) fn nodes(&self) -> impl Iterator<Item = &NodeName> {
        self.reports.iter().map(|(node, _)| node)
    }

    /// Returns the nodes whose replica of `shard` satisfies `matches`.
    fn hosts(&self, shard: u32, matches: fn(ReplicaReport) -> bool) -> Vec<NodeName> {
        let is_match = |report: &ReplicaReport| report.shard == shard && matches(*report);
        let hosts = self.reports.iter().filter(|(_, reports)| reports.iter().any(is_match));
        hosts.map(|(node, _)| node.clone()).collect()
    }
}

impl Agent {
    /// Describes this node's replicas.
    pub(super) fn report_replicas(&self) -> Result<Vec<ReplicaReport>> {
        let node = self.node()?;
        let reports = node.replicas().into_iter().map(|replica| ReplicaReport {
            shard: replica.group().0,
            is_leader: replica.is_leader(),
            is_corrupt: node.is_corrupt(replica.group(), replica.id()),
        });
        Ok(reports.collect())
    }

    /// Queries all members for their replicas. Omits the members that do not respond in time.
    pub(super) async fn survey(&self) -> Result<Survey> {
        let (local, mut members) = (self.node()?.name(), self.members());
        let route = self.node()?.meta().route();
        members.sort_by_cached_key(|node| (route.avoids(node), node != local));
        let requests = members
            .iter()
            .map(|node| self.ask_for::<Vec<ReplicaReport>>(node, BackupRequest::Replicas));
        let responses = join_all(requests).await;
        let mut survey = Survey::default();
        for (node, response) in members.into_iter().zip(responses) {
            match response {
                Ok(reports) => survey.reports.push((node, reports)),
                Err(error) => tracing::debug!(%node, %error, "a node did not report its replicas"),
            }
        }
        Ok(survey)
    }

    /// Returns the nodes that may lead `shard`, which is normally exactly one node. If the leader
    /// is corrupt, first tries to transfer the leadership to an intact replica.
    ///
    /// # Errors
    ///
    /// NO_LEADER if there is no such node.
    pub(super) async fn leader_candidates(
        &self,
        survey: &Survey,
        shard: u32,
    ) -> Result<Vec<NodeName>> {
        if !survey.hosts(shard, |it| it.is_leader && it.is_corrupt).is_empty() {
            for node in survey.hosts(shard, |it| !it.is_corrupt) {
                if self.route(shard)?.move_leader(&node).await.is_ok() {
                    return Ok(vec![node]);
                }
            }
        }
        let candidates = survey.hosts(shard, |it| it.is_leader);
        if candidates.is_empty() {
            let message = format!("no reachable node leads {}", GroupId(shard));
            return Err(Error::new(Reason::NoLeader, message));
        }
        Ok(candidates)
    }

    /// Sends a request to the replicas of `shard` in turn, until one succeeds. Corrupt replicas are
    /// the last resort: the target may already have an intact copy of the corrupt file.
    pub(super) async fn at_replica<T: DeserializeOwned>(
        &self,
        survey: &Survey,
        shard: u32,
        request: BackupRequest,
    ) -> Result<T> {
        let mut nodes = survey.hosts(shard, |it| !it.is_corrupt);
        nodes.extend(survey.hosts(shard, |it| it.is_corrupt));
        let message = format!("no reachable node has a running replica of {}", GroupId(shard));
        let mut failure = Error::new(Reason::NoLeader, message);
        for node in nodes {
            match self.ask_for(&node, request.clone()).await {
                Ok(response) => return Ok(response),
                Err(error) if error.reason() == Reason::FailedPrecondition => return Err(error),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }
}
