//! The public API. It decodes and validates requests, sets their deadline, calls the router and
//! encodes the responses. It maps every error to its gRPC and HTTP status codes.
//!
//! * `kv`: each key/value operation, as one method of [`Api`] over the protobuf messages.
//! * `grpc` and `rest`: thin transports over those methods, so gRPC, gRPC-Web and REST cannot
//!   differ in what they allow or return. Most REST routes are generated from the proto
//!   annotations.
//! * `operations`: connects the operation table to those methods.
//! * `etcd`: the etcd v3 API of a cluster in etcd mode.
//! * `admin`: the node's view of its cluster, and the changes of users and indexes.
//! * `subject` and `activity`: each call's keys and user, and the busiest of them.
//! * `readiness`: the rule behind every readiness probe.
//! * `memory`, `elements` and `decompress`: the memory that a call may use.
//! * `traffic_gate`: rejects key/value calls while the node is degraded.
//! * `middleware`: tracing, authentication and admission control, which run before all handlers.
//!
//! Each operation calls [`allow`](kvstore_core::access::allow), and can access the router only with the
//! grant that it returns.
//!
//! Both transports read the deadline from `grpc-timeout` and cap it at
//! `kvstore.limits.deadline-max`. hyper drops a handler when its client disconnects. This is safe,
//! because a proposed write is owned by its shard.

mod activity;
pub mod admin;
pub mod call;
mod client_certificate;
pub mod connections;
mod decompress;
mod elements;
pub mod etcd;
mod etcd_mode;
pub mod etcd_snapshot;
#[cfg(any(test, feature = "testing"))]
pub mod fuzzing;
pub mod grpc;
mod http;
pub mod json_syntax;
pub mod kv;
mod lock_ttl;
pub mod memory;
pub mod middleware;
pub mod operations;
pub mod readiness;
pub mod rest;
pub mod status;
mod subject;
#[cfg(test)]
#[path = "../storage/engine/lsm/testing.rs"]
mod test_allocator;
mod traffic_gate;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures::{Stream, StreamExt as _};
use kvstore_core::access::{Access, Caller, Grant, Protected};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::telemetry::{Metrics, SlowList};
use kvstore_core::types::RequestLimits;
use kvstore_db::budget::Budget;
use kvstore_db::node::events::EventQueue;
use kvstore_db::router::Router;
use kvstore_storage::util::time::{Clock as _, SystemClock};
use tokio_util::sync::CancellationToken;

pub use self::admin::certificates::certificate_id;
pub use self::admin::cluster::{ClusterAdmin, ClusterFuture, UserChangeResult, UserMutation};
pub use self::admin::member::{Member, SPLITTING};
pub use self::client_certificate::{CertificateExpiry, ClientCertificate};
pub use self::etcd::paths::{ETCD_STREAM_WINDOW, is_etcd_path, is_waiting as is_etcd_stream};
pub use self::etcd::{EtcdPort, etcd_value, hash_password};
pub use self::grpc::buffers::ResponseStream;
pub use self::grpc::direct::DirectRoute;
pub use self::grpc::routes::kv_service;
pub use self::http::{Web, http_router};
use self::kv::snapshots::OpenSnapshots;
pub use self::middleware::admission::{Admission, AdmissionLayer, InFlight};
use self::middleware::audit::Audit;
pub use self::middleware::auth::AuthLayer;
pub use self::middleware::client::ClientConnection;
pub use self::middleware::cross_origin::OriginService;
pub use self::middleware::draining::ConnectionDraining;
pub use self::middleware::stream_slots::StreamSlots;
pub use self::middleware::trace::TraceLayer;
pub use self::rest::decode::{errors::timestamp_hint, parse_txn};
pub use self::status::codes;
pub use self::traffic_gate::TrafficGate;

/// The REST path that stores plain JSON documents. Error messages refer to it.
pub(crate) const DOCUMENT_PATH: &str = "/api/v1/json/{key}";

/// Information about the node that the public API needs.
pub struct NodeContext {
    /// The node's id.
    pub id: String,
    /// When the node started.
    pub started: tokio::time::Instant,
    /// The storage environment shared by all shards, for size statistics.
    pub environment: Arc<dyn kvstore_storage::engine::Environment>,
    /// The data directory, or `None` if the node stores nothing on disk.
    pub data: Option<std::path::PathBuf>,
    /// The users of the cluster.
    pub access: Arc<Access>,
    /// Calls that take at least this long are logged. `None` disables slow call logging.
    pub slow: Option<Duration>,
    /// True if the node rejects etcd snapshots, because its data is encrypted and they are not.
    pub forbids_plaintext_backups: bool,
}

impl NodeContext {
    /// Returns the disk usage of the data directory. Performs blocking I/O.
    pub fn disk_bytes(&self) -> u64 {
        self.data.as_deref().map_or(0, kvstore_storage::util::fs::disk_usage)
    }
}

/// The operations of the public API. Cheap to clone; clones share everything.
#[derive(Clone)]
pub struct Api(Arc<Inner>);

/// An [`Api`] that does not keep its node alive.
#[derive(Clone)]
pub struct WeakApi(Weak<Inner>);

impl WeakApi {
    pub fn upgrade(&self) -> Option<Api> {
        self.0.upgrade().map(Api)
    }
}

struct Inner {
    router: Protected<Router>,
    /// The limits outside etcd mode. Read them through [`Api::limits`].
    limits: RequestLimits,
    etcd_mode: OnceLock<etcd_mode::EtcdMode>,
    metrics: Arc<Metrics>,
    slow: SlowList,
    activity: activity::ActivitySampler,
    activity_collector: OnceLock<kv::activity::ActivityCollector>,
    node: NodeContext,
    audit: Arc<Audit>,
    cluster: Arc<dyn ClusterAdmin>,
    serving: AtomicBool,
    traffic: Arc<TrafficGate>,
    stopping: CancellationToken,
    /// Limits concurrent Watch and Poll calls.
    watchers: Arc<Budget>,
    watch_cache: kv::watch::WatchCache,
    watch_queues: kv::watch::WatchQueues,
    snapshots: OpenSnapshots,
}

impl Api {
    /// Creates the API over `router` for a node of `cluster`. When `stopping` is cancelled,
    /// sessions end and other calls run to completion.
    pub fn new(
        router: Router,
        limits: RequestLimits,
        metrics: Arc<Metrics>,
        node: NodeContext,
        cluster: Arc<dyn ClusterAdmin>,
        stopping: CancellationToken,
    ) -> Self {
        let serving = AtomicBool::new(true);
        let (router, audit) = (Protected::new(router), Arc::new(Audit::new(node.id.clone())));
        let watchers = Budget::new("kvstore.limits.watchers", "watchers", limits.watchers);

        Self(Arc::new(Inner {
            router,
            limits,
            etcd_mode: OnceLock::new(),
            metrics,
            slow: SlowList::with_threshold(node.slow),
            activity: activity::ActivitySampler::new(),
            activity_collector: OnceLock::new(),
            node,
            audit,
            cluster,
            serving,
            traffic: TrafficGate::new(&stopping),
            stopping,
            watchers,
            watch_cache: kv::watch::WatchCache::default(),
            watch_queues: kv::watch::WatchQueues::default(),
            snapshots: OpenSnapshots::default(),
        }))
    }

    pub fn downgrade(&self) -> WeakApi {
        WeakApi(Arc::downgrade(&self.0))
    }

    pub fn node(&self) -> &NodeContext {
        &self.0.node
    }

    pub fn cluster(&self) -> &dyn ClusterAdmin {
        &*self.0.cluster
    }

    pub fn metrics(&self) -> &Metrics {
        &self.0.metrics
    }

    /// Returns the token that is cancelled when the node begins to stop.
    pub fn stopping(&self) -> &CancellationToken {
        &self.0.stopping
    }

    /// Returns the queue for this node's events, once the node has joined its cluster.
    pub fn events(&self) -> Option<Arc<EventQueue>> {
        Some(Arc::clone(self.0.cluster.as_member()?.node().ok()?.events()))
    }

    /// Rejects all further calls. The node calls this just before it closes storage.
    pub fn close(&self) {
        self.0.serving.store(false, Ordering::Release);
    }

    /// Returns the authentication layer, which wraps every service.
    pub fn gate(&self) -> AuthLayer {
        AuthLayer::new(Arc::clone(&self.0.node.access), Arc::clone(&self.0.audit))
    }

    /// Returns the router in exchange for an authorization grant. There is no other accessor, so a
    /// handler cannot reach the router without authorizing its call.
    pub fn router(&self, granted: Grant) -> &Router {
        self.0.router.open(granted)
    }

    /// Counts `stream` in the open streams metric of `transport` until it is dropped.
    fn counted<S: Stream>(
        &self,
        transport: &'static str,
        stream: S,
    ) -> impl Stream<Item = S::Item> + use<S> {
        let open = self.0.metrics.held.stream(transport);
        stream.inspect(move |_| _ = &open)
    }

    /// Reauthenticates a caller if its permissions may have changed. Fails if this node's cached
    /// user list may be stale. Logs the cause of a rejection.
    pub fn renew(&self, caller: &mut Caller) -> Result<()> {
        self.renew_unlogged(caller).inspect_err(|error| self.0.audit.interrupted(caller, error))
    }

    /// Like [`Self::renew`], for a handler that logs its own denials.
    fn renew_unlogged(&self, caller: &mut Caller) -> Result<()> {
        self.0.node.access.freshness.check(caller, || SystemClock.steady())?;
        self.0.node.access.renew(caller, || SystemClock.now())
    }

    /// Returns the limits of one request.
    pub fn limits(&self) -> &RequestLimits {
        self.0.etcd_mode.get().map_or(&self.0.limits, |mode| &mode.limits)
    }

    /// Returns the time since the start of the node.
    pub fn uptime(&self) -> Duration {
        self.0.node.started.elapsed()
    }

    /// Fails if the node is about to close its storage. For calls that a degraded node serves too.
    pub fn check_running(&self) -> Result<()> {
        if self.0.serving.load(Ordering::Acquire) {
            return Ok(());
        }
        Err(Error::new(
            Reason::NotServing,
            "the request was rejected because the node is stopping, or has left its cluster; it was not applied; try another node",
        ))
    }
}
