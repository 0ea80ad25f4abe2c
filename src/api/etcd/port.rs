//! Assembles the services of the etcd port behind the same middleware as on the native ports.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::TryFutureExt as _;
use futures::future::{Either, MapOk};
use http::{Request, Response};
use kvstore_config::Cors;
use kvstore_core::telemetry::Health;
use kvstore_net::proto::etcd::{DESCRIPTORS, etcdserverpb, v3electionpb, v3lockpb};
use tonic::Status;
use tonic::body::Body;
use tonic::codec::CompressionEncoding;
use tonic::service::Routes;
use tower::{Layer as _, Service};

use super::gateway::{Gateway, Transcoder};
use super::metrics::{CallCounts, Counted, Exporter};
use super::{EtcdService, errors, paths};
use crate::grpc::routes::{Bounds, add_standard_services};
use crate::middleware::auth::AuthService;
use crate::middleware::cross_origin::OriginService;
use crate::{Admission, AdmissionLayer, Api, InFlight};

/// Maximum size of a request that holds no value: at most two range bounds or a token.
const SMALL_REQUEST_BYTES: usize = 64 << 10;

/// Maximum size of a response, which is also the default limit of etcd's Go client. The client's
/// share of memory is usually the lower limit.
const RESPONSE_BYTES: usize = i32::MAX as usize;

/// The gRPC services of the etcd port with their middleware. Cheap to clone.
pub(crate) type GrpcStack = Counted<EtcdErrors<AuthService<Admission<Transcoder<Routes>>>>>;

/// The service stack of the etcd port, from which a service is created for each connection. Cheap
/// to clone.
#[derive(Clone)]
pub struct EtcdPort(Gateway<GrpcStack>);

impl EtcdPort {
    /// Returns the stacks of the client port and of the metrics port. The metrics port has no gRPC
    /// services, because it does not authenticate its clients.
    ///
    /// `cors` lists the allowed origins, and `host` is the node's own host name.
    pub fn pair(
        api: &Api,
        health: Arc<Health>,
        in_flight: &Arc<InFlight>,
        cors: &Cors,
        host: &str,
    ) -> (Self, Self) {
        let service =
            EtcdService { health: Some(Arc::clone(&health)), ..EtcdService::new(api.clone()) };
        let calls = CallCounts::new();
        let exporter = Arc::new(Exporter::new(service.clone(), calls.clone()));

        let stack = |routes: Routes, calls: CallCounts| {
            let transcoded =
                Transcoder::new(routes.prepare(), service.clone(), Arc::clone(&exporter));
            let admitted = AdmissionLayer(Arc::clone(in_flight)).layer(transcoded);
            Self(Gateway::new(calls.around(EtcdErrors(api.gate().layer(admitted))), cors, host))
        };
        (stack(grpc_routes(&service, health), calls), stack(Routes::default(), CallCounts::new()))
    }

    /// Returns the service for one connection.
    pub fn connection(&self, is_tls: bool) -> OriginService<Gateway<GrpcStack>> {
        self.0.connection(is_tls)
    }
}

fn grpc_routes(service: &EtcdService, health: Arc<Health>) -> Routes {
    let api = &service.api;
    let large = api.limits().request_bytes;
    let small = SMALL_REQUEST_BYTES;

    // The generated servers have these methods, but no common trait.
    macro_rules! bounded {
        ($server:ty, $request_bytes:expr) => {
            Bounds::new(api, $request_bytes, RESPONSE_BYTES).around(
                <$server>::new(service.clone())
                    .max_decoding_message_size($request_bytes)
                    .max_encoding_message_size(RESPONSE_BYTES)
                    .accept_compressed(CompressionEncoding::Gzip)
                    .accept_compressed(CompressionEncoding::Zstd),
            )
        };
    }

    let mut routes = Routes::builder();
    routes.add_service(bounded!(etcdserverpb::kv_server::KvServer<_>, large));
    routes.add_service(bounded!(etcdserverpb::watch_server::WatchServer<_>, small));
    routes.add_service(bounded!(etcdserverpb::lease_server::LeaseServer<_>, small));
    routes.add_service(bounded!(v3lockpb::lock_server::LockServer<_>, small));
    routes.add_service(bounded!(v3electionpb::election_server::ElectionServer<_>, large));
    routes.add_service(bounded!(etcdserverpb::auth_server::AuthServer<_>, small));
    routes.add_service(bounded!(etcdserverpb::cluster_server::ClusterServer<_>, small));
    routes.add_service(bounded!(etcdserverpb::maintenance_server::MaintenanceServer<_>, small));
    add_standard_services(&mut routes, api, health, DESCRIPTORS);
    routes.routes()
}

/// Rejects unsupported methods, and gives the errors of the inner middleware etcd's texts.
#[derive(Clone)]
pub struct EtcdErrors<S>(S);

type Translation = fn(Response<Body>) -> Response<Body>;

impl<S, B> Service<Request<B>> for EtcdErrors<S>
where
    S: Service<Request<B>, Response = Response<Body>, Error = Infallible>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Either<MapOk<S::Future, Translation>, Ready<Result<Response<Body>, Infallible>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        match paths::unsupported(request.uri().path()) {
            Some(message) => Either::Right(ready(Ok(Status::unimplemented(message).into_http()))),
            None => Either::Left(self.0.call(request).map_ok(translate as Translation)),
        }
    }
}

/// Translates an immediate error, which has its status in the headers. Handlers translate the
/// errors that end their streams.
fn translate(response: Response<Body>) -> Response<Body> {
    match Status::from_header_map(response.headers()) {
        Some(status) => errors::translate(status).into_http(),
        None => response,
    }
}
