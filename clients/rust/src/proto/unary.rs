//! Type erasure for unary RPCs, which `build/erasure.rs` inserts into the generated stubs.
//!
//! tonic's framing, compression and error handling are generic over the message types, and would be
//! compiled again for each of over a hundred RPCs. With boxed messages, all RPCs share one copy.
//! `kvstore-net` includes this file too, so that it needs no public API.

use std::any::Any;

use prost::Message;
use tonic::client::{Grpc, GrpcService};
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::{Body, BoxFuture, StdError};
use tonic::server::UnaryService;
use tonic::{Request, Response, Status};

use super::codec::PublicCodec;

/// A message to send, as the function that encodes it.
type Outgoing = Box<dyn FnOnce(&mut EncodeBuf<'_>) + Send + Sync>;

/// A received message, of the type that its [`ErasedCodec`] decodes.
type Incoming = Box<dyn Any + Send + Sync>;

type ResponseFuture = BoxFuture<Response<Outgoing>, Status>;

/// Makes a unary call, like [`Grpc::unary`].
pub(crate) async fn call<T, Q, R>(
    client: &mut Grpc<T>,
    request: Request<Q>,
    path: PathAndQuery,
) -> Result<Response<R>, Status>
where
    T: GrpcService<tonic::body::Body>,
    T::ResponseBody: Body<Error: Into<StdError>> + Send + 'static,
    Q: Message + 'static,
    R: Message + Default + 'static,
{
    let response = client.unary(request.map(outgoing), path, ErasedCodec::decoding::<R>()).await?;
    Ok(response.map(downcast))
}

/// Returns the codec and the service with which tonic serves a call of `method`.
#[allow(dead_code, reason = "only the generated servers call this, and they are optional")]
pub(crate) fn erase<S, Q>(mut method: S) -> (ErasedCodec, ErasedService)
where
    S: UnaryService<Q, Response: Message + 'static, Future: Send + 'static> + Send + 'static,
    Q: Message + Default + 'static,
{
    let service = ErasedService(Box::new(move |request| {
        let response = method.call(request.map(downcast));
        Box::pin(async { Ok(response.await?.map(outgoing)) })
    }));
    (ErasedCodec::decoding::<Q>(), service)
}

fn outgoing(message: impl Message + 'static) -> Outgoing {
    Box::new(move |buffer| message.encode(buffer).expect("the buffer grows as needed"))
}

fn downcast<M: 'static>(message: Incoming) -> M {
    *message.downcast().expect("the codec decodes the RPC's message type")
}

/// The handler of any unary RPC.
pub(crate) struct ErasedService(Box<dyn FnMut(Request<Incoming>) -> ResponseFuture + Send>);

impl UnaryService<Incoming> for ErasedService {
    type Response = Outgoing;
    type Future = ResponseFuture;

    fn call(&mut self, request: Request<Incoming>) -> ResponseFuture {
        (self.0)(request)
    }
}

/// [`PublicCodec`] for boxed messages.
#[derive(Clone, Copy)]
pub(crate) struct ErasedCodec {
    decode: fn(&mut DecodeBuf<'_>) -> Result<Option<Incoming>, Status>,
    buffers: BufferSettings,
}

impl ErasedCodec {
    fn decoding<M: Message + Default + 'static>() -> Self {
        Self {
            decode: |source| match PublicCodec::<(), M>::default().decoder().decode(source)? {
                Some(message) => Ok(Some(Box::new(message))),
                None => Ok(None),
            },
            buffers: PublicCodec::<(), ()>::default().decoder().buffer_settings(),
        }
    }
}

impl Codec for ErasedCodec {
    type Encode = Outgoing;
    type Decode = Incoming;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        *self
    }

    fn decoder(&mut self) -> Self {
        *self
    }
}

impl Encoder for ErasedCodec {
    type Item = Outgoing;
    type Error = Status;

    fn encode(&mut self, message: Outgoing, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message(buffer);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        self.buffers
    }
}

impl Decoder for ErasedCodec {
    type Item = Incoming;
    type Error = Status;

    fn decode(&mut self, source: &mut DecodeBuf<'_>) -> Result<Option<Incoming>, Status> {
        (self.decode)(source)
    }

    fn buffer_settings(&self) -> BufferSettings {
        self.buffers
    }
}
