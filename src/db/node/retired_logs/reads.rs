//! Reads a retired log from the local copy, from a source that is not erased yet, or from a peer.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use kvstore_core::cluster::{ChangePosition, ClusterState, NodeName};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::ShardId;
use kvstore_storage::engine::Reader;
use kvstore_storage::util::caching::without_caching;
use tokio::time::{Instant, timeout};

use super::messages::{Availability, READ, ReadRequest, ReadResponse};
use crate::injected_bugs::{self, Bug};
use crate::node::Node;
use crate::raft::blocking::offload;
use crate::raft::types::GroupId;
use crate::state_machine::log_copy::{position_before, tail_bounds};
use crate::state_machine::{Changes, read_changes};

/// A response ends once it has this many bytes. Its last row may exceed the limit.
pub(super) const PAGE_BYTES: usize = 1 << 20;

/// Maximum number of cluster states with which one read looks for a log.
const LOOKUPS_MAX: usize = 3;

impl Node {
    /// See `Router::read_retired_log`.
    pub(crate) fn read_retired_log(
        &self,
        shard: ShardId,
        from: u64,
        bytes_max: usize,
    ) -> BoxFuture<'_, Result<Option<Changes>>> {
        Box::pin(async move {
            let mut state = match self.meta.state() {
                Some(state) => state,
                None => confirmed_state(self, shard).await?,
            };
            for _ in 0..LOOKUPS_MAX {
                if let Some(changes) = read_rows(self, &state, shard, from, bytes_max).await? {
                    return Ok(Some(changes));
                }

                // The log is gone only if that state lacked neither a switch nor a holder.
                let confirmed = confirmed_state(self, shard).await?;
                let is_new = |name| confirmed.is_log_holder(name) && !state.is_log_holder(name);
                let has_new_holder = confirmed.members.keys().any(is_new);
                if confirmed.current_groups() == state.current_groups() && !has_new_holder {
                    return Ok(None);
                }
                state = confirmed;
            }
            Err(unavailable(shard))
        })
    }

    /// Responds to an encoded [`ReadRequest`].
    pub(in crate::node) async fn respond_with_retired_log(
        self: Arc<Self>,
        payload: Bytes,
    ) -> Option<Bytes> {
        let response = read_locally(&self, READ.decode_request(&payload)?).await;
        Some(READ.encode_response(&response))
    }
}

async fn confirmed_state(node: &Node, shard: ShardId) -> Result<Arc<ClusterState>> {
    let confirmed = timeout(node.settings.patience(), node.meta.confirmed());
    confirmed.await.map_err(|_| unavailable(shard))?
}

async fn read_rows(
    node: &Node,
    state: &ClusterState,
    shard: ShardId,
    from: u64,
    bytes_max: usize,
) -> Result<Option<Changes>> {
    let recorded = state.switches().iter().find_map(|record| record.end_of(shard));
    if recorded.is_some_and(|end| end.next == from) {
        return Ok(Some(Changes { from, rows: Vec::new() }));
    }
    let Some(end) = state.retired_log(shard).filter(|end| from < end.next) else { return Ok(None) };

    let request = ReadRequest::new(shard, end, Some(from), bytes_max.max(1) as u64);
    let response = read_anywhere(node, state, request).await;
    let is_valid = (1..=end.next - from).contains(&(response.rows.len() as u64));
    match response.availability() {
        Availability::Found if is_valid => Ok(Some(Changes { from, rows: response.rows })),
        Availability::Absent | Availability::Trimmed => Ok(None),
        _ if injected_bugs::is(Bug::UnreachableLogIsGone) => Ok(None),
        _ => Err(unavailable(shard)),
    }
}

fn unavailable(shard: ShardId) -> Error {
    let message = format!("{shard}: no reachable node has the retired change log; retry");
    Error::new(Reason::NoQuorum, message)
}

/// Returns the response of a holder that has the requested data, or else the overall availability.
pub(super) async fn read_anywhere(
    node: &Node,
    state: &ClusterState,
    request: ReadRequest,
) -> ReadResponse {
    let local = read_locally(node, request).await;
    if local.availability() == Availability::Found {
        return local;
    }

    let recent = node.retired_logs.recent_holders.lock().get(&ShardId(request.shard)).cloned();
    if let Some((peer, _)) = recent.filter(|it| it.1.elapsed() < node.settings.election_timeout) {
        let response = read_remotely(node, &peer, request).await;
        if response.availability() == Availability::Found {
            return response;
        }
    }

    // Probe all holders concurrently, so that a node that is down causes no delay.
    let probe = ReadRequest { bytes_max: 0, ..request };
    let mut probes = FuturesUnordered::new();
    for peer in state.members.keys() {
        if peer != node.name() && state.is_log_holder(peer) {
            probes.push(async move { (read_remotely(node, peer, probe).await, peer) });
        }
    }

    let mut overall = local.availability();
    while let Some((mut response, peer)) = probes.next().await {
        if response.availability() == Availability::Found {
            response = read_remotely(node, peer, request).await;
        }
        if response.availability() == Availability::Found {
            return response;
        }
        overall = overall.max(response.availability());
    }
    overall.into()
}

/// Returns how long to wait for a holder's response.
pub(super) fn peer_timeout(node: &Node) -> Duration {
    2 * node.settings.election_timeout + node.meta.route().round_trip_allowance()
}

async fn read_remotely(node: &Node, peer: &NodeName, request: ReadRequest) -> ReadResponse {
    let Ok(response) = READ.transfer(node, peer, &request, peer_timeout(node)).await else {
        return Availability::Unknown.into();
    };

    if response.availability() == Availability::Found {
        let holder = (peer.clone(), Instant::now());
        node.retired_logs.recent_holders.lock().insert(ShardId(request.shard), holder);
    }
    response
}

async fn read_locally(node: &Node, request: ReadRequest) -> ReadResponse {
    let logs = &node.retired_logs;
    let end = ChangePosition { next: request.end, checksum: request.checksum };

    // In this order, a concurrent erasure of the replica cannot hide both.
    let replica = node.replica(GroupId(request.shard));
    let copy = logs.copies.get(ShardId(request.shard)).filter(|copy| copy.end == end);
    let is_verified = copy.is_some();
    let engine = match (copy, replica) {
        (Some(copy), _) => copy.engine,
        (None, Some(it)) if it.state().history().is_some_and(|log| log.next >= end.next) => {
            it.state().engine()
        }
        (None, Some(_)) => return Availability::Lagging.into(),
        (None, None) => return Availability::Absent.into(),
    };

    let permit = Arc::clone(&logs.read_permits).acquire_owned().await;
    let read = move || {
        let _permit = permit;
        if !is_verified && position_before(&*engine, end.next)? != end {
            return Ok(Availability::Absent.into());
        }
        without_caching(|| read_engine(&*engine, request))
    };
    match offload(read).await {
        Ok(Ok(response)) => response,
        Ok(Err(error)) if error.reason() == Reason::Corruption => Availability::Absent.into(),
        Ok(Err(_)) | Err(_) => Availability::Unknown.into(),
    }
}

fn read_engine(engine: &dyn Reader, request: ReadRequest) -> Result<ReadResponse> {
    let found = ReadResponse::from(Availability::Found);
    let Some(from) = request.from else {
        return Ok(match tail_bounds(engine, request.end, request.bytes_max)? {
            Some(bounds) => ReadResponse { bounds, ..found },
            None => Availability::Absent.into(),
        });
    };

    let bytes_max = usize::try_from(request.bytes_max).map_or(PAGE_BYTES, |it| it.min(PAGE_BYTES));
    let Some(changes) = read_changes(engine, from, bytes_max)? else {
        return Ok(Availability::Trimmed.into());
    };
    let rows = changes.rows.into_iter().zip(from..request.end).map(|(row, _)| row).collect();
    Ok(ReadResponse { rows, ..found })
}
