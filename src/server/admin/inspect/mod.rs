//! The RPCs with which any node reports on any other: `GetMetricsHistory`, `InspectNode`,
//! `GetNodeConfig`, `ListClusterSlow`, `GetActivity` and `GetEncryption`.
//!
//! The receiving node authorizes the client and queries its peers directly (scatter-gather), so no
//! quorum is needed.
//!
//! * `activity`: adds up the busiest keys and users.
//! * `encryption`: adds up the use of each encryption key.
//! * `history`: this node's samples of the last hour.
//! * `series`: merges the histories of many nodes into aligned time series.
//! * `peer`: serves a query about this node.

mod activity;
mod encryption;
pub(crate) mod history;
pub(super) mod peer;
mod series;

use std::time::Duration;

use futures::future::{join, join_all};
use kvstore_api::kv::validate;
use kvstore_core::cluster::NodeName;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_net::proto::admin::{
    GetMetricsHistoryRequest, GetMetricsHistoryResponse, ListClusterSlowResponse, ListSlowResponse,
    SilentNode,
};
use kvstore_net::proto::raft::HistoryQuery;
use kvstore_net::proto::raft::inspect_request::Query;
use kvstore_storage::util::time::{Clock as _, SystemClock};
use prost::Message;
use tokio::sync::SemaphorePermit;
use tokio::time::timeout;

use self::series::Grid;
use super::AdminApi;

/// How long to wait for a nearby peer.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// How long to wait for a peer that only reports another node's lag. Short, so that a stalled node
/// does not hold up the charts of a healthy node.
const LAG_TIMEOUT: Duration = Duration::from_millis(500);

/// Maximum number of concurrent calls, each of which may hold a few MiB of peer responses.
const CALLS_MAX: usize = 32;

/// Maximum number of slow calls in a response.
const SLOW_CALLS_MAX: usize = 1_024;

impl AdminApi {
    /// Runs `query` on the node `id`, or on this node if `id` is empty.
    pub(super) async fn inspect<T: Message + Default>(
        &self,
        id: String,
        query: Query,
    ) -> Result<T> {
        let _permit = self.admit_inspection()?;
        let node = self.member("id", id)?.unwrap_or_else(|| self.node_id().into());
        self.query(&node, query, PEER_TIMEOUT).await
    }

    pub(super) async fn metrics_history(
        &self,
        request: GetMetricsHistoryRequest,
    ) -> Result<GetMetricsHistoryResponse> {
        let _permit = self.admit_inspection()?;
        let (selected, others) = self.select(&request.node)?;
        let grid = Grid::new(&request, selected.len(), SystemClock.now().as_millis())?;
        // The other nodes are queried too, because only a leader knows how far a follower lags.
        let lag_only = HistoryQuery { lag_of: request.node, ..grid.query() };
        let ((histories, silent), (lags, _)) = join(
            self.query_all(&selected, Query::History(grid.query()), PEER_TIMEOUT),
            self.query_all(&others, Query::History(lag_only), LAG_TIMEOUT),
        )
        .await;
        peer::blocking(move || Ok(grid.merge(&histories, &lags, silent))).await
    }

    pub(super) async fn cluster_slow_calls(&self, node: &str) -> Result<ListClusterSlowResponse> {
        let _permit = self.admit_inspection()?;
        let (selected, _) = self.select(node)?;
        let (lists, silent) = self.query_all(&selected, Query::SlowCalls(true), PEER_TIMEOUT).await;
        let mut nodes: Vec<ListSlowResponse> = lists.into_iter().map(|(_, list)| list).collect();
        keep_slowest(&mut nodes, SLOW_CALLS_MAX);
        Ok(ListClusterSlowResponse { nodes, silent })
    }

    fn admit_inspection(&self) -> Result<SemaphorePermit<'_>> {
        self.operations.observer.inspector().calls.try_acquire().map_err(|_| {
            let message = format!("{CALLS_MAX} node inspections are already running; retry later");
            Error::new(Reason::Overloaded, message)
        })
    }

    /// Returns all members, including this node, ordered by id.
    fn members(&self) -> Vec<NodeName> {
        let mut members = self.operations.observer.peers().names();
        members.push(self.node_id().into());
        members.sort_unstable();
        members
    }

    /// Validates a request field that is empty or names a member.
    fn member(&self, field: &'static str, id: String) -> Result<Option<NodeName>> {
        if id.is_empty() {
            return Ok(None);
        }
        let node = validate::node(field, id)?;
        if self.members().contains(&node) {
            return Ok(Some(node));
        }
        let message = format!("{} knows no node {node}; see `kvstore node list`", self.node_id());
        Err(Error::new(Reason::InvalidRequest, message).with("field", field))
    }

    /// Returns the members that a request's `node` field selects, and the remaining members.
    fn select(&self, node: &str) -> Result<(Vec<NodeName>, Vec<NodeName>)> {
        let only = self.member("node", node.to_owned())?;
        Ok(self.members().into_iter().partition(|it| only.as_ref().is_none_or(|only| only == it)))
    }

    /// Runs `query` on `nodes` concurrently. Both results are in the order of `nodes`.
    async fn query_all<T: Message + Default>(
        &self,
        nodes: &[NodeName],
        query: Query,
        limit: Duration,
    ) -> (Vec<(String, T)>, Vec<SilentNode>) {
        let queries: Vec<_> = nodes.iter().map(|it| self.query(it, query.clone(), limit)).collect();
        let results = join_all(queries).await;
        let (mut responses, mut silent) = (Vec::new(), Vec::new());
        for (NodeName(id), result) in nodes.iter().cloned().zip(results) {
            match result {
                Ok(response) => responses.push((id, response)),
                Err(error) => silent.push(SilentNode { id, reason: error.to_string() }),
            }
        }
        (responses, silent)
    }

    async fn query<T: Message + Default>(
        &self,
        node: &NodeName,
        query: Query,
        limit: Duration,
    ) -> Result<T> {
        let unavailable =
            |why: String| Error::new(Reason::NotServing, format!("cannot inspect {node}: {why}"));
        let body = if node.0 == self.node_id() {
            self.clone().serve_query(query).await?
        } else {
            let peers = self.operations.observer.peers();
            let limit = limit + peers.round_trip_allowance(node);
            let sent = peers.ask(node, peer::encode_request(query), limit);
            let timed_out = |_| Err(format!("no response within {limit:.0?}"));
            let response = timeout(limit, sent).await.unwrap_or_else(timed_out);
            response.and_then(|it| peer::decode_response(&it)).map_err(unavailable)?
        };
        T::decode(body).map_err(|error| unavailable(error.to_string()))
    }
}

/// Keeps the `limit` slowest calls of all `lists`, each of which has its slowest call first.
fn keep_slowest(lists: &mut [ListSlowResponse], limit: usize) {
    let mut calls = Vec::new();
    for (index, list) in lists.iter().enumerate() {
        calls.extend(list.calls.iter().map(|call| (call.seconds, index)));
    }
    calls.sort_by(|left, right| right.0.total_cmp(&left.0));
    for (_, index) in calls.into_iter().skip(limit) {
        lists[index].calls.pop();
    }
}

#[cfg(test)]
mod tests;
