//! The gRPC transport, built on tonic.
//!
//! This file generates thin adapters over [`Api`] from the operation table.
//!
//! `routes` and `direct` assemble the services of the gRPC port, and `health` implements
//! `grpc.health.v1`. `messages` and `buffers` bound
//! the memory that tonic uses, and `encoded` and `range` send responses that are already encoded.
//! `executor` and `ordering` run the operations that share a stream, for the RPCs in `session` and in
//! `pipeline` with `outbox`.

pub mod buffers;
pub(super) mod direct;
pub mod encoded;
mod executor;
pub(super) mod health;
mod messages;
mod ordering;
mod outbox;
pub(super) mod pipeline;
mod range;
pub mod routes;
pub mod session;

use futures::TryStreamExt as _;
use kvstore_core::error::Error;
use kvstore_core::operations::Rpc;
use kvstore_net::grpc_methods;
use kvstore_net::proto::v1::{
    self, PipelineRequest, ScanRequest, ScanResponse, SessionRequest, SessionResponse,
    WatchRequest, WatchResponse,
};
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status, Streaming};

use self::buffers::{RequestStream, ResponseStream, streaming};
use self::encoded::streaming_encoded;
use self::pipeline::{multiplex, pipeline};
use self::session::{Session, StreamClient};
use super::call::{self, Call};
use super::memory::CallMemory;
use super::operations::Unary as _;
use super::{Api, status};
use crate::lock_ttl;

/// The largest buffer that a scan or a session keeps between messages. It is large enough for a
/// full frame of small messages.
pub(super) const STREAM_BUFFER_BYTES: usize = 64 << 10;

/// The result of a gRPC handler.
pub type Reply<T> = Result<Response<T>, Status>;

impl Api {
    /// Splits a complete request into its message and its context. The caller is authenticated
    /// again, because its credential may have been revoked while the message was arriving.
    fn call<T>(&self, request: Request<T>) -> Result<(T, Call), Status> {
        let (metadata, extensions, message) = request.into_parts();
        let mut caller = call::caller(&extensions);
        self.renew(&mut caller).map_err(to_status)?;
        let mut headers = metadata.into_headers();
        call::ClientDeadline::deduct_upload(&extensions, &mut headers);
        let call =
            Call::new(caller, &headers, &self.0.limits).audited(&extensions).expiring(&extensions);
        Ok((message, call.charged_to(CallMemory::of(&extensions))))
    }
}

#[expect(clippy::needless_pass_by_value, reason = "it is an argument of `map_err`")]
pub(crate) fn to_status(error: Error) -> Status {
    status::to_tonic(&error)
}

macro_rules! implement_services {
    ($(service $module:ident::$service:ident {
        unary { $($rpc:ident $handler:ident($request:ident) -> $response:ident $class:tt $($start:ident)?;)* }
        streaming { $($name:ident $adapter:ident($input:ty) -> $item:ident $stream_class:tt $stream:ident;)* }
    })*) => {$(
        #[deny(clippy::missing_trait_methods, reason = "a default method would hide a missing row")]
        impl v1::$module::$service for Api {
            $(type $stream = ResponseStream<v1::$item>;)*

            grpc_methods! {
                $(async fn $handler(api: &Api, request: Request<v1::$request>) -> Reply<v1::$response> {
                    let (message, call) = api.call(request)?;
                    let response = message.run(api, call).await.map_err(to_status)?;
                    Ok(with_headers(api, Rpc::$rpc, response))
                })*

                $(async fn $adapter(api: &Api, request: Request<$input>) -> Reply<ResponseStream<v1::$item>> {
                    $adapter(api, request).await
                })*
            }
        }
    )*};
}

kvstore_core::operation_table!(implement_services);

/// Wraps the response message of a unary RPC, and adds the RPC's headers.
fn with_headers<T>(api: &Api, rpc: Rpc, message: T) -> Response<T> {
    let mut response = Response::new(message);
    if rpc == Rpc::GetRing
        && let Some(election_timeout) = api.0.cluster.election_timeout()
    {
        let ttl = lock_ttl::seconds(election_timeout);
        response.metadata_mut().insert(lock_ttl::HEADER, ttl.into());
    }
    if pipeline::carries(rpc) {
        response.metadata_mut().insert(pipeline::OFFER_HEADER, MetadataValue::from_static("1"));
    }
    response
}

async fn scan(api: &Api, request: Request<ScanRequest>) -> Reply<ResponseStream<ScanResponse>> {
    let (message, call) = api.call(request)?;
    let items = api.scan(message, call).map_err(to_status)?;
    Ok(streaming(api.counted("grpc", items).map_err(to_status), STREAM_BUFFER_BYTES))
}

async fn watch(api: &Api, request: Request<WatchRequest>) -> Reply<ResponseStream<WatchResponse>> {
    let (message, call) = api.call(request)?;
    let messages = api.watch_as::<bytes::Bytes>(message, call).await.map_err(to_status)?;
    Ok(streaming_encoded(api.counted("grpc", messages).map_err(to_status)))
}

async fn session(
    api: &Api,
    request: Request<Streaming<SessionRequest>>,
) -> Reply<ResponseStream<SessionResponse>> {
    api.check_serving().map_err(to_status)?;

    let client = StreamClient::of(request.extensions());
    let session = Session::new(api.clone(), client, RequestStream::new(request));
    Ok(streaming(session, STREAM_BUFFER_BYTES))
}
