//! The public surface: decodes, validates, sets the deadline, calls the router, encodes. Only this
//! module knows the status codes of gRPC and HTTP.
//!
//! Every operation is one function of [`Api`] (`kv`), over the protobuf messages. The transports
//! are thin: `grpc` and `session` (tonic), `rest` (with `transcode`, whose paths are generated from
//! the annotations), `documents` (JSON as it is) and `admin`. So gRPC, gRPC-Web and REST cannot
//! differ in what they allow or answer.
//!
//! `gate` stands in front of all of it and finds out who calls. Each operation asks
//! [`allow`](crate::access::allow), and gets the router only for its answer. Before it, `traced`
//! gives each call its id.
//!
//! Both transports read the deadline from `grpc-timeout`, and cut it to
//! `kvstore.limits.deadline-max`. hyper drops a handler whose client has left. That loses nothing,
//! because a shard owns its writes.

pub mod actuator;
mod admin;
mod call;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod fuzzing;
mod grpc;
mod http;
mod kv;
mod middleware;
mod rest;
mod status;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::{Stream, StreamExt as _};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

pub use self::admin::cluster::{ClusterAdmin, ClusterFuture, UserChangeResult, UserMutation};
pub use self::admin::member::Member;
pub(crate) use self::admin::member::SPLITTING;
pub use self::admin::observe::{ObserveHandler, Observer, PeerNodes};
pub use self::admin::{AdminApi, Operations};
pub use self::grpc::routes::grpc_routes;
pub use self::http::{Web, http_router};
pub use self::middleware::admission::{Admission, AdmissionLayer, InFlight, SESSION};
use self::middleware::audit::Audit;
pub use self::middleware::auth::AuthLayer;
pub use self::middleware::draining::ConnectionDraining;
pub use self::middleware::trace::TraceLayer;
pub(crate) use self::status::codes;
use crate::access::{Access, Caller, Grant, Protected};
pub use crate::compat::api::*;
use crate::error::{Error, Reason, Result};
use crate::router::Router;
use crate::telemetry::{Metrics, SlowList};
use crate::types::RequestLimits;
use crate::util::time::{Clock as _, SystemClock};

/// The path that stores documents as they are. Error messages point to it.
pub(crate) const DOCUMENT_PATH: &str = "/api/v1/json/{key}";

/// Facts about the node that the public API needs.
pub struct NodeContext {
    /// The node's id.
    pub id: String,
    /// Tells how long the node has been up.
    pub started: tokio::time::Instant,
    /// Sizes of the environment that all shards share.
    pub environment: Arc<dyn crate::storage::Environment>,
    /// The directory that holds all that the node stores; `None` when it stores nothing.
    pub data: Option<std::path::PathBuf>,
    /// The users of the cluster.
    pub access: Arc<Access>,
    /// Calls that take so long or longer get a line in the log; `None`: none does.
    pub slow: Option<Duration>,
}

impl NodeContext {
    /// Bytes on disk of all that the node stores. Blocks.
    fn disk_bytes(&self) -> u64 {
        self.data.as_deref().map_or(0, crate::util::fs::disk_usage)
    }
}

/// The operations of the public API. Cheap to clone; clones share everything.
#[derive(Clone)]
pub struct Api(Arc<Inner>);

struct Inner {
    router: Protected<Router>,
    limits: RequestLimits,
    metrics: Arc<Metrics>,
    slow: SlowList,
    node: NodeContext,
    audit: Arc<Audit>,
    cluster: Arc<dyn ClusterAdmin>,
    serving: AtomicBool,
    stopping: CancellationToken,
    /// Places of those who wait for changes.
    watchers: Arc<Semaphore>,
}

impl Api {
    /// Creates an API over `router`, for a node of `cluster`. It serves until `stopping` is
    /// cancelled: sessions then end, other calls finish.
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
        let watchers = Arc::new(Semaphore::new(limits.watchers));
        Self(Arc::new(Inner {
            router,
            limits,
            metrics,
            slow: SlowList::new(node.slow),
            node,
            audit,
            cluster,
            serving,
            stopping,
            watchers,
        }))
    }

    /// Refuses all further calls. The node calls this just before storage closes.
    pub fn close(&self) {
        self.0.serving.store(false, Ordering::Release);
    }

    /// Returns the layer that finds out who calls. It stands in front of every service.
    pub fn gate(&self) -> AuthLayer {
        AuthLayer::new(Arc::clone(&self.0.node.access), Arc::clone(&self.0.audit))
    }

    /// The router, for a call that was allowed. There is no other way to it.
    fn router(&self, granted: Grant) -> &Router {
        self.0.router.open(granted)
    }

    /// Counts `stream` as one over `transport` until it is dropped.
    fn counted<S: Stream>(
        &self,
        transport: &'static str,
        stream: S,
    ) -> impl Stream<Item = S::Item> + use<S> {
        let open = self.0.metrics.held.stream(transport);
        stream.inspect(move |_| _ = &open)
    }

    /// Looks a caller up anew if its rights may have changed.
    fn renew(&self, caller: &mut Caller) -> Result<()> {
        self.0.node.access.renew(caller, || SystemClock.now())
    }

    /// Returns the limits of one request.
    pub fn limits(&self) -> &RequestLimits {
        &self.0.limits
    }

    /// Returns the time since the start of the node.
    pub fn uptime(&self) -> Duration {
        self.0.node.started.elapsed()
    }

    fn check_serving(&self) -> Result<()> {
        if self.0.serving.load(Ordering::Acquire) {
            return Ok(());
        }
        Err(Error::new(
            Reason::NotServing,
            "the node is stopping, or has left its cluster; it was not applied; ask another one",
        ))
    }
}
