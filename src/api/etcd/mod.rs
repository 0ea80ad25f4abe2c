//! The etcd v3 API, which a cluster in etcd mode serves on a port of its own.
//!
//! [`EtcdService`] implements all of etcd's gRPC services over the router. This file has what their
//! handlers share: the request context, authorization, the response header and metrics.
//!
//! * `port`: assembles the services and their middleware. `paths` classifies the methods.
//! * `kv`: the KV service. `validate` checks its requests, `request` converts them to commands,
//!   `response` converts the results, and `range` reads ranges. `txn_limits` rejects oversized
//!   transactions before they are decoded, and `txn_memory` reserves memory for their responses.
//! * `watch`, `lease`, `lock`, `election`, `cluster` and `maintenance`: the services of those names.
//! * `snapshot`: builds and streams the file of `etcdctl snapshot save`.
//! * `gateway`: JSON over HTTP, and the health endpoints.
//! * `metrics`: the Prometheus metrics that have etcd's names.
//! * `auth`: the Auth service, and the metadata that carries tokens. `passwords` schedules bcrypt.
//! * `convert` and `errors`: etcd's forms of keys, records and errors.
//!
//! Calls are counted under the labels of the equivalent native operations, so that the console,
//! dashboards and alerts work in both modes.

mod auth;
mod cluster;
mod convert;
mod election;
mod errors;
pub(super) mod gateway;
mod kv;
mod leader;
mod lease;
mod lock;
mod maintenance;
mod metrics;
mod passwords;
pub(super) mod paths;
mod port;
mod range;
mod request;
mod response;
mod snapshot;
pub(super) mod txn_limits;
mod txn_memory;
mod validate;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use kvstore_core::access::{Caller, Connection, Permission, allow};
use kvstore_core::command::etcd::Revision;
use kvstore_core::error::{Error, Result};
use kvstore_core::operations::Rpc;
use kvstore_core::telemetry::{Health, stages};
use kvstore_db::node::ShardRoute;
use kvstore_db::router::Router;
use kvstore_net::proto::etcd::etcdserverpb::ResponseHeader;
use tokio::time::{Instant, sleep};
use tonic::{Request, Status, Streaming};
use xxhash_rust::xxh64::xxh64;

pub(super) use self::auth::token;
pub use self::convert::etcd_value;
use self::errors::to_status;
use self::passwords::PasswordChecker;
pub use self::passwords::hash_password;
pub use self::port::EtcdPort;
use super::call::{self, Call, ClientDeadline};
use super::grpc::Reply;
use super::grpc::buffers::RequestStream;
use super::kv::RunningCall;
use super::memory::CallMemory;
use super::middleware::audit::AuditedCall;
use super::middleware::client::ClientConnection;
use super::subject::CallSubject;
use super::{Api, CertificateExpiry};

/// A stream that requires a leader fails after this many election timeouts without one. An ordinary
/// election is shorter, and so does not make every client reconnect.
const LEADERLESS_TIMEOUTS: u32 = 3;

/// The interval of leader checks if the cluster reports no election timeout.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The handlers of the etcd API. Cheap to clone.
#[derive(Clone)]
pub struct EtcdService {
    api: Api,
    member_id: u64,
    snapshots: snapshot::SnapshotQueue,
    passwords: Arc<PasswordChecker>,
    /// The readiness that the probes report; `None` if the service has no port.
    health: Option<Arc<Health>>,
}

impl EtcdService {
    /// Creates the handlers for the node that serves `api`.
    pub fn new(api: Api) -> Self {
        let snapshots = snapshot::SnapshotQueue::default();
        Self {
            member_id: member_id(&api.0.node.id),
            snapshots,
            passwords: Arc::default(),
            health: None,
            api,
        }
    }

    /// Fails unless the node is ready. In etcd, a linearizable read proves that a member has caught
    /// up. Here a lagging node forwards the read, so health checks need this check too.
    fn check_ready(&self) -> Result<(), Status> {
        if self.health.as_ref().is_some_and(|health| health.why_not_ready().is_some()) {
            return Err(Status::unavailable(
                "the node is not ready; `kvstore health` shows the reason",
            ));
        }
        Ok(())
    }

    /// Splits a request into its message and its context. Fails if the node is stopping or degraded.
    fn call<T>(&self, request: Request<T>) -> Result<(T, Call), Status> {
        self.api.check_serving().map_err(to_status)?;
        self.monitoring_call(request)
    }

    /// Like [`Self::call`], for a call that a degraded node serves too. The caller is authenticated
    /// again, because its credential may have been revoked while the message was arriving.
    fn monitoring_call<T>(&self, request: Request<T>) -> Result<(T, Call), Status> {
        self.api.check_running().map_err(to_status)?;
        if requires_leader(&request) {
            self.check_leader().map_err(to_status)?;
        }

        let (metadata, extensions, message) = request.into_parts();
        let mut caller = call::caller(&extensions);
        self.api.renew(&mut caller).map_err(to_status)?;

        let mut headers = metadata.into_headers();
        ClientDeadline::deduct_upload(&extensions, &mut headers);
        let call = Call::new(caller, &headers, self.api.limits()).expiring(&extensions);
        Ok((message, call.charged_to(CallMemory::of(&extensions))))
    }

    /// Like [`Self::call`], for a stream of requests.
    fn stream_call<T: prost::Message + Default + 'static>(
        &self,
        request: Request<Streaming<T>>,
    ) -> Result<(BoxStream<'static, Result<T, Status>>, Call), Status> {
        let head =
            Request::from_parts(request.metadata().clone(), request.extensions().clone(), ());
        let ((), call) = self.call(head)?;

        let max = self.api.limits().request_bytes;
        let requests = RequestStream::new(request)
            .map_err(move |status| errors::translate(super::status::of_transport(status, max)));
        Ok((requests.boxed(), call))
    }

    /// Returns a future that resolves to the error with which a long-running call must end: the
    /// node stops or becomes degraded, the client certificate expires, or the request requires a
    /// leader and there is none. Call this before [`Self::call`],
    /// so that no event is missed in between.
    fn interruption<T>(
        &self,
        request: &Request<T>,
    ) -> impl Future<Output = Status> + Send + use<T> {
        let closing = self.api.0.traffic.next_closing();
        let requires_leader = requires_leader(request);
        let expiry = CertificateExpiry::of(request.extensions());
        let service = self.clone();

        async move {
            let error = tokio::select! {
                biased;
                () = closing.cancelled() => service.api.0.traffic.rejection("continue on another node"),
                error = CertificateExpiry::interrupted(expiry) => error,
                error = service.leader_loss(), if requires_leader => error,
            };
            to_status(error)
        }
    }

    /// Waits until the shard has had no leader for [`LEADERLESS_TIMEOUTS`] election timeouts.
    async fn leader_loss(&self) -> Error {
        let interval = self.api.0.cluster.election_timeout().unwrap_or(LEADER_CHECK_INTERVAL);
        let mut failures = 0;
        loop {
            sleep(interval).await;
            let checked = match self.check_leader() {
                Ok(()) => Box::pin(self.confirm_quorum(self.deadline())).await,
                Err(error) => Err(error),
            };
            match checked {
                Ok(()) => failures = 0,
                Err(error) if failures + 1 == LEADERLESS_TIMEOUTS => return error,
                Err(_) => failures += 1,
            }
        }
    }

    /// Fails if this node knows that the shard has no leader.
    fn check_leader(&self) -> Result<()> {
        self.route().check_leader()
    }

    /// Returns the default deadline for one step of a stream.
    fn deadline(&self) -> Instant {
        Instant::now() + self.api.limits().deadline_default
    }

    /// Returns the router if `caller` has `permission`.
    fn authorize(&self, caller: &Caller, permission: Permission<'_>) -> Result<&Router, Status> {
        Ok(self.api.router(allow(caller, permission).map_err(to_status)?))
    }

    /// Returns the details of a request to `path` that an audit entry needs.
    #[expect(
        clippy::unused_self,
        reason = "handlers get all parts of their context from the service"
    )]
    fn origin<T>(&self, request: &Request<T>, path: &'static str) -> AuditedCall {
        let extensions = request.extensions();
        let address = match extensions.get::<Arc<Connection>>() {
            Some(connection) => Some(connection.address.ip()),
            None => extensions.get::<Arc<ClientConnection>>().and_then(|client| client.address()),
        };

        let mut head = http::Request::new(());
        *head.uri_mut() = http::Uri::from_static(path);
        *head.headers_mut() = request.metadata().clone().into_headers();
        AuditedCall::new(address, &head)
    }

    /// Logs a denial that the middleware cannot see, because it is not the status of the call.
    fn audit_denial(&self, caller: &Caller, origin: &AuditedCall, error: &Error) {
        self.api.0.audit.refused(Some(caller), origin, error);
    }

    /// Runs `work`, and records its outcome and latency. `subject` identifies its keys.
    async fn observed<T>(
        &self,
        op: Rpc,
        subject: CallSubject,
        work: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let started = RunningCall::now(op, subject);
        let (result, stages) = stages::timed(std::pin::pin!(work)).await;

        let error = result.as_ref().err().map(errors::for_metrics);
        self.api.record(&started, stages, error.as_ref());
        result
    }

    /// Returns the header of a response at `revision`.
    #[expect(
        clippy::unnecessary_wraps,
        reason = "every response has the header as an optional field"
    )]
    fn header(&self, revision: Revision) -> Option<ResponseHeader> {
        let route = self.route();
        let cluster_id = route.cluster().map_or(0, |cluster| nonzero_hash(cluster.as_bytes()));
        Some(ResponseHeader {
            cluster_id,
            member_id: self.member_id,
            revision: revision.cast_signed(),
            raft_term: route.term(),
        })
    }

    /// Returns the term of the local replica. A node without a replica reports 0, which clients
    /// treat as unknown, whereas they would reject a node with an outdated term as stale.
    fn raft_term(&self) -> u64 {
        self.route().term()
    }

    fn route(&self) -> &ShardRoute {
        self.unchecked_router().etcd_shard().route()
    }

    /// Returns the router without authorization. Use it only for the fields of the response header,
    /// which even an anonymous client receives.
    fn unchecked_router(&self) -> &Router {
        let granted = allow(&Caller::OPEN, Permission::Known);
        self.api.router(granted.expect("the caller of an open node may do everything"))
    }
}

/// Returns the member id of the node with this name.
fn member_id(name: &str) -> u64 {
    nonzero_hash(name.as_bytes())
}

fn nonzero_hash(bytes: &[u8]) -> u64 {
    xxh64(bytes, 0).max(1)
}

/// True if the client prefers an error to waiting for an election.
fn requires_leader<T>(request: &Request<T>) -> bool {
    request.metadata().get("hasleader").is_some_and(|value| value == "true")
}

/// Defines methods of a service trait that call the named methods of [`EtcdService`].
macro_rules! etcd_methods {
    ($($name:ident($input:ty) -> $output:ty = $handler:ident;)*) => {
        kvstore_net::grpc_methods! {
            $(async fn $name(service: &EtcdService, request: Request<$input>) -> Reply<$output> {
                service.$handler(request).await
            })*
        }
    };
}
use etcd_methods;
