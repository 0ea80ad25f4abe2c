//! Serves the `Range` RPC with items that the router has already encoded, because tonic's generated
//! service accepts only a typed `RangeResponse`.

use std::convert::Infallible;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use http::{Request, Response};
use kvstore_net::proto::codec::PublicCodec;
use kvstore_net::proto::v1::RangeRequest;
use kvstore_net::proto::v1::kv_service_server::KvServiceServer;
use tonic::body::Body;
use tonic::codec::CompressionEncoding;
use tonic::server::{Grpc, NamedService};
use tower::{Service, service_fn};

use super::{Reply, to_status};
use crate::Api;
use crate::kv::range::ItemFormat;
use crate::kv::range_reply::RangeReply;

const PATH: &str = "/kvstore.v1.KvService/Range";

/// Handles `Range`, and passes all other calls to the generated service.
#[derive(Clone)]
pub(super) struct RangeRoute {
    pub(super) inner: KvServiceServer<Api>,
    pub(super) api: Api,
    pub(super) request_bytes: usize,
    pub(super) response_bytes: usize,
}

impl NamedService for RangeRoute {
    const NAME: &'static str = KvServiceServer::<Api>::NAME;
}

impl Service<Request<Body>> for RangeRoute {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Service::<Request<Body>>::poll_ready(&mut self.inner, context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        if request.uri().path() != PATH {
            return self.inner.call(request);
        }

        let mut grpc = Grpc::new(PublicCodec::<RangeReply, RangeRequest>::default())
            .max_decoding_message_size(self.request_bytes)
            .max_encoding_message_size(self.response_bytes)
            .accept_compressed(CompressionEncoding::Gzip)
            .accept_compressed(CompressionEncoding::Zstd);
        let api = self.api.clone();
        let handler = service_fn(move |request| range(api.clone(), request));
        Box::pin(async move { Ok(grpc.unary(handler, request).await) })
    }
}

async fn range(api: Api, request: tonic::Request<RangeRequest>) -> Reply<RangeReply> {
    let (message, call) = api.call(request)?;
    let reply = api.range_as(ItemFormat::Encoded, message, call).await;
    reply.map(tonic::Response::new).map_err(to_status)
}
