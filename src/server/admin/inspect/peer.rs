//! Serves queries about this node, for the node itself and for its peers.
//!
//! A peer request is the byte [`KIND`] followed by an `InspectRequest`, and the response is the same
//! byte followed by an `InspectResponse`. The sender has already authorized its client.

use std::sync::{Arc, OnceLock, Weak};

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use kvstore_api::WeakApi;
use kvstore_core::access::{Caller, Permission, allow};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::telemetry::resident_memory_bytes;
use kvstore_db::raft::ask::AskKind;
use kvstore_db::tasks::spawn_blocking;
use kvstore_net::proto::admin::{GetNodeConfigResponse, InspectNodeResponse, NodeEncryption};
use kvstore_net::proto::raft::inspect_request::Query;
use kvstore_net::proto::raft::inspect_response::Outcome;
use kvstore_net::proto::raft::{InspectRequest, InspectResponse};
use kvstore_storage::util::time::{Clock as _, SystemClock};
use prost::Message;
use tokio::sync::Semaphore;

use super::CALLS_MAX;
use super::history::MetricsHistory;
use crate::admin::disk_reads::DiskReads;
use crate::admin::{AdminApi, Operations};

/// First byte of peer requests and responses.
pub(super) const KIND: u8 = AskKind::Inspect as u8;

/// The state that a node's admin service shares with its peer handler and its monitor.
pub(crate) struct Inspector {
    pub(crate) history: MetricsHistory,
    /// Limits concurrent client calls.
    pub(super) calls: Semaphore,
    pub(crate) disk_reads: DiskReads,
    /// `None` until the node has reported its state, which is not the same as having no keys.
    pub(crate) encryption: ArcSwapOption<NodeEncryption>,
    /// The admin service. Weak, to break the reference cycle Node -> handler -> service -> Node.
    service: OnceLock<WeakAdminApi>,
}

/// An [`AdminApi`] that does not keep its node alive.
#[derive(Clone)]
struct WeakAdminApi {
    api: WeakApi,
    operations: Weak<Operations>,
}

impl WeakAdminApi {
    fn upgrade(&self) -> Option<AdminApi> {
        Some(AdminApi { api: self.api.upgrade()?, operations: self.operations.upgrade()? })
    }
}

impl Default for Inspector {
    fn default() -> Self {
        Self {
            history: MetricsHistory::default(),
            calls: Semaphore::new(CALLS_MAX),
            disk_reads: DiskReads::default(),
            encryption: ArcSwapOption::empty(),
            service: OnceLock::new(),
        }
    }
}

impl Inspector {
    /// Starts serving peer requests and `GetActivity` with `admin`.
    pub(crate) fn attach(&self, admin: &AdminApi) {
        let service = WeakAdminApi {
            api: admin.api.downgrade(),
            operations: Arc::downgrade(&admin.operations),
        };
        self.service.get_or_init(|| service.clone());

        admin.api.collect_activity_with(Box::new(move |node| {
            let admin = service.upgrade()?;
            Some(Box::pin(async move { admin.collect_activity(&node).await }))
        }));
    }

    /// Handles a peer request, given without its first byte.
    pub(crate) async fn respond(self: Arc<Self>, request: Bytes) -> Bytes {
        let outcome = self.serve(request).await.map_or_else(Outcome::Error, Outcome::Body);
        frame(&InspectResponse { outcome: Some(outcome) })
    }

    async fn serve(&self, request: Bytes) -> Result<Bytes, String> {
        let request = InspectRequest::decode(request).map_err(|error| error.to_string())?;
        let query = request.query.ok_or("the node does not support this query")?;
        let admin = self.admin().ok_or("the node is starting or stopping")?;
        admin.serve_query(query).await.map_err(|error| error.to_string())
    }

    fn encryption(&self) -> Result<Arc<NodeEncryption>> {
        let state = self.encryption.load_full();
        state.ok_or_else(|| Error::new(Reason::NotServing, "the node is starting"))
    }

    fn admin(&self) -> Option<AdminApi> {
        self.service.get()?.upgrade()
    }
}

impl AdminApi {
    /// Returns this node's encoded result of `query`.
    pub(super) async fn serve_query(self, query: Query) -> Result<Bytes> {
        let received = SystemClock.steady();
        let status = match query {
            Query::Status(_) => {
                Some(self.describe(allow(&Caller::OPEN, Permission::Observe)?).await?)
            }
            _ => None,
        };

        // The activity report only copies a few hundred counters, so it needs no other thread.
        let is_cheap = matches!(query, Query::Activity(_));
        let encode = move || -> Result<Bytes> {
            let Operations { observer, config, .. } = &*self.operations;
            Ok(Bytes::from(match query {
                Query::History(query) => observer.history().read(&query, received).encode_to_vec(),
                Query::Status(_) => InspectNodeResponse {
                    status,
                    figures: Some(observer.node_metrics()),
                    operations: observer.history().operations(),
                    process_memory_bytes: resident_memory_bytes(),
                }
                .encode_to_vec(),
                Query::Config(_) => {
                    GetNodeConfigResponse { values: config.clone() }.encode_to_vec()
                }
                Query::SlowCalls(_) => self.api.slow_calls().encode_to_vec(),
                Query::Activity(_) => self.api.local_activity().encode_to_vec(),
                Query::Encryption(_) => observer.inspector().encryption()?.encode_to_vec(),
            }))
        };
        if is_cheap { encode() } else { blocking(encode).await }
    }
}

/// Runs `work` on a blocking thread, where it delays neither requests nor Raft messages.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let result = spawn_blocking(work).await;
    result.map_err(|error| Error::new(Reason::Internal, error.to_string()))?
}

fn frame(message: &impl Message) -> Bytes {
    let mut bytes = vec![KIND];
    message.encode(&mut bytes).expect("encoding into a Vec cannot fail");
    bytes.into()
}

pub(super) fn encode_request(query: Query) -> Bytes {
    frame(&InspectRequest { query: Some(query) })
}

/// Returns the encoded result in a peer's response.
pub(super) fn decode_response(response: &[u8]) -> Result<Bytes, String> {
    let message = response.strip_prefix(&[KIND]).ok_or("the node runs an older release")?;
    match InspectResponse::decode(message).ok().and_then(|response| response.outcome) {
        Some(Outcome::Body(body)) => Ok(body),
        Some(Outcome::Error(error)) => Err(error),
        None => Err("the node's response is malformed".to_owned()),
    }
}
