//! Serves the admin RPCs whose speed matters: the echoes, with which the load generator measures
//! the transport, and the row loads of a restore.
//!
//! The admin services are in an unoptimized crate, which also compiles the generic code that
//! decodes their messages. The routes of this file take precedence, and call the same handlers.

use std::convert::Infallible;
use std::task::{Context, Poll};

use futures::StreamExt as _;
use futures::future::{BoxFuture, ready};
use http::{Request, Response};
use kvstore_backup::Agent;
use kvstore_core::access::Permission;
use kvstore_core::error::Result;
use kvstore_net::proto::admin::{EchoRequest, EchoResponse, EchoStreamRequest, EchoStreamResponse};
use kvstore_net::proto::codec::PublicCodec;
use prost::Message;
use tonic::Streaming;
use tonic::body::Body;
use tonic::codec::CompressionEncoding;
use tonic::server::Grpc;
use tonic::service::Routes;
use tower::{Service, ServiceExt as _, service_fn};

use super::load;
use crate::grpc::buffers::{RequestStream, ResponseStream, streaming};
use crate::grpc::routes::Bounds;
use crate::grpc::{STREAM_BUFFER_BYTES, to_status};
use crate::{Api, call};

type ResponseFuture = BoxFuture<'static, Result<Response<Body>, Infallible>>;

type Adapter = fn(DataRoute, Request<Body>) -> ResponseFuture;

/// The service, name and adapter of each RPC.
const RPCS: [(&str, &str, Adapter); 6] = [
    ("AdminService", "Echo", |route, request| {
        route.unary(request, |_, message| ready(Ok(echo(message))))
    }),
    ("AdminService", "EchoStream", DataRoute::echo_stream),
    ("AdminService", "LoadRows", |route, request| {
        route.unary(request, async |agent, part| load::rows(&agent, part).await)
    }),
    ("AdminService", "LoadRequestIds", |route, request| {
        route.unary(request, async |agent, part| load::request_ids(&agent, part).await)
    }),
    ("HistoryBackupService", "LoadHistory", |route, request| {
        route.unary(request, async |agent, part| load::history(&agent, part).await)
    }),
    ("MaintenanceService", "LoadEtcdRows", |route, request| {
        route.unary(request, async |agent, part| load::etcd_rows(&agent, part).await)
    }),
];

/// Adds a route for each RPC. The router prefers an exact path to the wildcard of a service.
pub fn add_routes(routes: Routes, bounds: &Bounds, api: &Api, agent: &Agent) -> Routes {
    let request_bytes = bounds.request_bytes;
    let mut router = routes.into_axum_router();
    for (service, rpc, adapter) in RPCS {
        let route =
            DataRoute { api: api.clone(), agent: agent.clone(), request_bytes, rpc, adapter };
        let route = bounds
            .around(route)
            .map_request(|request: axum::extract::Request| request.map(Body::new));
        router = router.route_service(&format!("/kvstore.admin.v1.{service}/{rpc}"), route);
    }
    router.into()
}

pub fn echo(request: EchoRequest) -> EchoResponse {
    EchoResponse { payload: request.payload }
}

/// Returns each message of `request` for as long as its client is authorized.
pub fn echo_stream(
    api: &Api,
    request: tonic::Request<Streaming<EchoStreamRequest>>,
) -> tonic::Response<ResponseStream<EchoStreamResponse>> {
    let stopping = api.0.stopping.clone().cancelled_owned();
    let caller = call::caller(request.extensions());
    let echo = |EchoStreamRequest { id, payload }| EchoStreamResponse { id, payload };
    let responses = RequestStream::new(request).map(move |it| it.map(echo)).take_until(stopping);
    streaming(api.while_authorized(caller, Permission::Known, responses), STREAM_BUFFER_BYTES)
}

/// The service of one RPC.
#[derive(Clone)]
struct DataRoute {
    api: Api,
    agent: Agent,
    request_bytes: usize,
    rpc: &'static str,
    adapter: Adapter,
}

impl DataRoute {
    /// Decodes the request, authorizes its client again, and calls `handler`.
    fn unary<Q, R, F>(
        self,
        request: Request<Body>,
        handler: impl FnOnce(Agent, Q) -> F + Copy + Send + 'static,
    ) -> ResponseFuture
    where
        Q: Message + Default + 'static,
        R: Message + 'static,
        F: Future<Output = Result<R>> + Send + 'static,
    {
        let mut grpc = self.grpc();
        let service = service_fn(move |request: tonic::Request<Q>| {
            let granted = self.api.authorize_rpc(self.rpc, &request);
            let response = granted.map(|_| handler(self.agent.clone(), request.into_inner()));
            async {
                response.map_err(to_status)?.await.map(tonic::Response::new).map_err(to_status)
            }
        });
        Box::pin(async move { Ok(grpc.unary(service, request).await) })
    }

    fn echo_stream(self, request: Request<Body>) -> ResponseFuture {
        let mut grpc = self.grpc();
        let service = service_fn(move |request| ready(Ok(echo_stream(&self.api, request))));
        Box::pin(async move { Ok(grpc.streaming(service, request).await) })
    }

    fn grpc<R: Message + 'static, Q: Message + Default + 'static>(
        &self,
    ) -> Grpc<PublicCodec<R, Q>> {
        Grpc::new(PublicCodec::default())
            .max_decoding_message_size(self.request_bytes)
            .accept_compressed(CompressionEncoding::Gzip)
            .accept_compressed(CompressionEncoding::Zstd)
    }
}

impl Service<Request<Body>> for DataRoute {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> ResponseFuture {
        (self.adapter)(self.clone(), request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A wrong path would only make its RPC slow, which no other test notices.
    #[test]
    fn every_route_names_an_rpc() {
        let files = prost_types::FileDescriptorSet::decode(kvstore_net::proto::DESCRIPTORS)
            .expect("valid descriptors")
            .file;
        for (service, rpc, _) in RPCS {
            let mut services = files.iter().flat_map(|file| &file.service);
            let found = services.find(|it| it.name() == service).expect(service);
            assert!(found.method.iter().any(|it| it.name() == rpc), "{service} lacks {rpc}");
        }
    }
}
