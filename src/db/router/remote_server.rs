//! Serves reads forwarded by other nodes from this node's replicas. It never forwards a read again,
//! so a read takes at most one hop.
//!
//! Responses in progress share a memory budget of up to [`MEMORY_BUDGET_BYTES`]. Each request
//! reserves its estimated response size (`size_bytes`), and waits until its deadline if the budget
//! is exhausted.
//!
//! Called by `node` for each incoming read request, and for the offers of jobs (`queues/forwarding.rs`).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use kvstore_core::cluster::NodeName;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_net::peers::RequestHandler;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use super::Router;
use super::gather::RESPONSE_BYTES_MAX;
use super::merge::is_short;
use super::remote::{ReadRequest, ReadResponse, RemoteRead, Step, encode_response};
use crate::raft::ask::AskKind;
use crate::shard::export;
use crate::shard::lease_census::OWNERS_MAX;
use crate::shard::leases::{LISTED_BYTES, LeaseQuery};
use crate::shard::usage::REPORT_BYTES_MAX;
use crate::state_machine::etcd;

/// Memory budget for all responses in progress, before scaling to the node's memory.
const MEMORY_BUDGET_BYTES: usize = 256 << 20;

/// Estimated bytes of a document.
const DOCUMENT_BYTES: usize = 64 << 10;

/// Estimated bytes of a shard's statistics.
const STATISTICS_BYTES: usize = 4 << 10;

/// Estimated bytes of the decision about a transaction.
const DECISION_BYTES: usize = 64;

/// Estimated bytes of the metadata of one shard's snapshot view.
const VIEW_BYTES: usize = 64;

/// Retry delay suggested to the peer when the memory budget is exhausted.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// Upper bound on the timeout that a peer may request.
const TIMEOUT_MAX: Duration = Duration::from_mins(1);

/// Handles read requests from other nodes, within a memory budget.
pub struct RemoteReadServer(Arc<Inner>);

struct Inner {
    router: Router,
    bytes_max: usize,
    kibibytes: Semaphore,
}

impl RemoteReadServer {
    /// Creates a server that reads from the local replicas of `router`.
    pub fn new(router: Router) -> Self {
        Self::scaled(router, |usual| usual)
    }

    /// Like [`RemoteReadServer::new`], but `scale` adjusts the default memory budget to this node's memory.
    pub fn scaled(router: Router, scale: impl FnOnce(usize) -> usize) -> Self {
        let bytes_max = scale(MEMORY_BUDGET_BYTES);
        let kibibytes = Semaphore::new(bytes_max.div_ceil(1024));
        Self(Arc::new(Inner { router, bytes_max, kibibytes }))
    }
}

impl RequestHandler for RemoteReadServer {
    fn answer(&self, _: &NodeName, question: Bytes) -> BoxFuture<'static, Bytes> {
        let inner = Arc::clone(&self.0);
        Box::pin(async move {
            if AskKind::of(&question) == Some(AskKind::JobOffers) {
                return Box::pin(inner.router.queues().respond_with_offers(&question)).await;
            }

            let answer = encode_response(&inner.answer(&question).await);
            if answer.len() <= RESPONSE_BYTES_MAX {
                return answer;
            }

            let what = "a read response from another node";
            let limit = "size limit for messages between nodes";
            encode_response(&Err(Error::limit(
                limit,
                what,
                RESPONSE_BYTES_MAX,
                answer.len(),
                "bytes",
            )))
        })
    }
}

impl Inner {
    async fn answer(&self, question: &[u8]) -> Result<ReadResponse> {
        let Some(question) = RemoteRead::decode(question) else {
            let message =
                "the read request is malformed or has a version that this node does not support";
            return Err(Error::new(Reason::NotServing, message));
        };
        let RemoteRead { request, shards, freshness, left } = question;
        let deadline = Instant::now() + left.min(TIMEOUT_MAX);

        let kibibytes = size_bytes(&request, shards.len()).min(self.bytes_max).div_ceil(1024);
        let room = self.kibibytes.acquire_many(u32::try_from(kibibytes).unwrap_or(u32::MAX));
        let _room = timeout_at(deadline, room).await.map_err(|_| {
            let message = format!(
                "{} bytes of responses to other nodes are already in flight",
                self.bytes_max
            );
            Error::overloaded(message, RETRY_AFTER)
        })?;

        self.router.read_local(&Arc::new(request), &shards, freshness, deadline).await
    }
}

/// Estimates the response size, capped at [`RESPONSE_BYTES_MAX`].
fn size_bytes(request: &ReadRequest, shards: usize) -> usize {
    match request {
        ReadRequest::Documents(wanted)
        | ReadRequest::Snapshot { step: Step::Documents(wanted), .. } => {
            wanted.bytes_max.min(wanted.keys.len().saturating_mul(DOCUMENT_BYTES))
        }
        // A short page is encoded as soon as it has been read, and few reads from the disk run at
        // once. Reserving its byte limit would restrict how many pages can share a ReadIndex round.
        ReadRequest::Page { query, limits } if is_short(query, *limits) => {
            limits.bytes.min(DOCUMENT_BYTES)
        }
        ReadRequest::Page { query, limits }
        | ReadRequest::Snapshot { step: Step::Page { query, limits }, .. } => {
            let sort_keys = query.selection().map_or(0, |it| it.sort_key_bytes(limits.items));
            limits.bytes.saturating_add(sort_keys)
        }
        ReadRequest::Snapshot { step: Step::Export(_), .. } => {
            export::page_bytes() + DOCUMENT_BYTES
        }
        ReadRequest::Indexes | ReadRequest::HistoryStatus => shards.saturating_mul(DOCUMENT_BYTES),
        ReadRequest::Figures | ReadRequest::Counts | ReadRequest::IndexStatistics(_) => {
            shards.saturating_mul(STATISTICS_BYTES)
        }
        ReadRequest::Leases(query) => match query {
            LeaseQuery::Find(ids) | LeaseQuery::Unreleased(ids) => ids.len() * LISTED_BYTES,
            LeaseQuery::List { limit, .. } => limit.saturating_mul(LISTED_BYTES),
            LeaseQuery::Keys(_) | LeaseQuery::KeyPage { .. } => DOCUMENT_BYTES,
            LeaseQuery::Census => OWNERS_MAX * LISTED_BYTES,
        },
        ReadRequest::Usage(_) => REPORT_BYTES_MAX,
        ReadRequest::Quotas(_) => 2 * crate::shard::tenant_reads::PAGE_PREFIX_BYTES,
        ReadRequest::Versions(query) => query.bytes_max,
        ReadRequest::Etcd(read) if read.may_scan() => etcd::PAGE_BYTES,
        ReadRequest::Etcd(_) => DOCUMENT_BYTES,
        ReadRequest::KeyHistory(_) | ReadRequest::DetachedValues { .. } => etcd::PAGE_BYTES,
        ReadRequest::Decisions(ids) => ids.len().saturating_mul(DECISION_BYTES),
        // Reserve nothing, because a long poll for changes would hold its share of the budget while
        // it waits, and block other requests.
        ReadRequest::Changes { .. } => 0,
        ReadRequest::Snapshot { .. } => shards.saturating_mul(VIEW_BYTES),
    }
    .min(RESPONSE_BYTES_MAX)
}
