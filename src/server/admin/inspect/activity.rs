//! Collects the request samples of the nodes for `GetActivity`.

use kvstore_core::error::Result;
use kvstore_net::proto::raft::inspect_request::Query;
use kvstore_net::proto::v1::GetActivityResponse;

use super::PEER_TIMEOUT;
use crate::admin::AdminApi;

impl AdminApi {
    /// Concatenates the samples of `node`, or of all nodes. The caller must have authorized its client.
    pub(super) async fn collect_activity(&self, node: &str) -> Result<GetActivityResponse> {
        let _permit = self.admit_inspection()?;
        let (nodes, _) = self.select(node)?;
        let (reports, silent) = self
            .query_all::<GetActivityResponse>(&nodes, Query::Activity(true), PEER_TIMEOUT)
            .await;

        let mut response = GetActivityResponse {
            silent_nodes: silent.into_iter().map(|node| node.id).collect(),
            ..Default::default()
        };
        for (_, report) in reports {
            response.window_seconds = response.window_seconds.max(report.window_seconds);
            response.keys.extend(report.keys);
            response.users.extend(report.users);
        }
        Ok(response)
    }
}
