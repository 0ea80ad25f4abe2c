//! Sends and dispatches the requests in `messages`. A request to this node is a local call.

use std::sync::Arc;

use bytes::Bytes;
use kvstore_core::cluster::NodeName;
use kvstore_core::error::{Error, Reason, Result};
use tokio::time::{Instant, sleep};

use super::messages::{RPC, Request, Response};
use super::{job, log_positions, survey};
use crate::node::Node;

/// Time to wait for a response, in election timeouts. A long poll takes one.
const RESPONSE_TIMEOUTS: u32 = 2;

/// A node that has not responded for this many election timeouts counts as lost.
pub(super) const SILENCE_TIMEOUTS: u32 = 12;

impl Node {
    /// Responds to an encoded request from another node.
    pub(in crate::node) async fn respond_to_resharding(
        self: Arc<Self>,
        payload: Bytes,
    ) -> Option<Bytes> {
        let response = handle(&self, RPC.decode_request(&payload)?).await;
        Some(RPC.encode_response(&response))
    }
}

async fn handle(node: &Node, request: Request) -> Response {
    let jobs = &node.resharder.jobs;
    let handled = async {
        Ok(match request {
            Request::Sources { first, is_linearizable, targets_of } => Response::Sources {
                process: jobs.process().to_owned(),
                led: survey::led_sources(node, first, is_linearizable).await,
                targets_elapsed_ms: targets_of
                    .map_or_default(|attempt| survey::led_target_clocks(node, attempt)),
            },
            Request::Targets { attempt, catch_up } => {
                Response::Targets(survey::local_targets(node, attempt, catch_up).await)
            }
            Request::Start { attempt, assignment } => {
                job::start(node, attempt, assignment).await?;
                Response::Done
            }
            Request::Poll { attempt, elapsed_ms } => {
                Response::Copiers(jobs.find(attempt)?.poll(elapsed_ms)?)
            }
            Request::Reach { attempt, goal } => {
                Response::Copiers(jobs.find(attempt)?.reach(goal).await?)
            }
            Request::Logs { stage, only_leaders } => {
                log_positions::respond(node, stage, only_leaders).await
            }
            Request::Stop { attempt } => {
                jobs.stop(attempt);
                Response::Done
            }
            Request::Status => node.resharder.respond_with_status(),
        })
    };
    handled.await.unwrap_or_else(|error: Error| failed(&error))
}

fn failed(error: &Error) -> Response {
    let is_disk_full = error.reason() == Reason::DiskFull;
    Response::Failed { message: error.message().to_owned(), is_disk_full }
}

/// Sends `request` to `peer` once. Returns `None` if there is no valid response.
pub(super) async fn call(node: &Node, peer: &NodeName, request: Request) -> Option<Response> {
    if peer == node.name() {
        return Some(Box::pin(handle(node, request)).await);
    }

    let route = node.meta().route();
    let limit = node.settings.election_timeout * RESPONSE_TIMEOUTS + route.round_trip_allowance();
    RPC.call(node, peer, &request, limit).await.ok()
}

/// Repeats `request` until `peer` responds.
///
/// # Errors
///
/// NO_QUORUM if the peer counts as lost. DISK_FULL or FAILED_PRECONDITION if it reports a failure.
pub(super) async fn call_with_retries(
    node: &Node,
    peer: &NodeName,
    request: Request,
) -> Result<Response> {
    let deadline = Instant::now() + node.settings.election_timeout * SILENCE_TIMEOUTS;
    while Instant::now() < deadline {
        match call(node, peer, request.clone()).await {
            Some(Response::Failed { message, is_disk_full }) => {
                let reason =
                    if is_disk_full { Reason::DiskFull } else { Reason::FailedPrecondition };
                return Err(Error::new(reason, format!("node {peer}: {message}")));
            }
            Some(response) => return Ok(response),
            None => sleep(node.settings.heartbeat_interval).await,
        }
    }
    Err(Error::new(Reason::NoQuorum, format!("node {peer} does not respond")))
}
