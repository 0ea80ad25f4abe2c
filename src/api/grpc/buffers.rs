//! Frees the buffers of long-lived gRPC streams after large messages.
//!
//! tonic keeps one buffer for each direction of a stream, which grows to the largest message and
//! never shrinks. A thousand idle sessions would keep 1 GB after one value of 1 MiB each. The types
//! here share a stream's source, so that its encoder or decoder can be replaced by a new one
//! between two messages.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _};
use http_body::{Body as HttpBody, Frame};
use kvstore_net::proto::codec::PublicCodec;
use parking_lot::Mutex;
use prost::Message;
use tonic::body::Body;
use tonic::codec::{Codec as _, EncodeBody, SingleMessageCompressionOverride};
use tonic::{Status, Streaming};

use super::messages::RequestMessages;

/// A response stream that several encoders can read, one after the other.
pub struct ResponseStream<T>(Arc<Mutex<Option<Messages<T>>>>);

type Messages<T> = BoxStream<'static, Result<T, Status>>;

impl<T> ResponseStream<T> {
    pub(crate) fn new(messages: Messages<T>) -> Self {
        Self(Arc::new(Mutex::new(Some(messages))))
    }
}

impl<T> Stream for ResponseStream<T> {
    type Item = Result<T, Status>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut source = self.0.lock();
        let Some(stream) = &mut *source else { return Poll::Ready(None) };
        let item = ready!(stream.poll_next_unpin(context));
        if !matches!(item, Some(Ok(_))) {
            *source = None;
        }
        Poll::Ready(item)
    }
}

/// A response extension that creates a new encoder for the rest of a stream.
#[derive(Clone)]
pub(super) struct EncoderFactory {
    /// The maximum size of the encoder buffer that the stream keeps between messages.
    kept_bytes: usize,
    /// Creates an encoder for the given message size limit. Returns `None` once the stream has
    /// ended, because the current encoder must then send the final gRPC status.
    create: Arc<dyn Fn(usize) -> Option<Body> + Send + Sync>,
}

/// Returns a response that streams `messages`, and keeps a buffer of at most `kept_bytes`.
pub(crate) fn streaming<T: Message + Default + 'static>(
    messages: impl Stream<Item = Result<T, Status>> + Send + 'static,
    kept_bytes: usize,
) -> tonic::Response<ResponseStream<T>> {
    let mut response = tonic::Response::new(ResponseStream::new(messages.boxed()));
    let source = Arc::downgrade(&response.get_ref().0);
    let create = Arc::new(move |max| {
        let stream = ResponseStream(source.upgrade().filter(|source| source.lock().is_some())?);
        let encoder = PublicCodec::<T, T>::default().encoder();
        let inherit = SingleMessageCompressionOverride::default();
        Some(Body::new(EncodeBody::new_server(encoder, stream, None, inherit, Some(max))))
    });
    response.extensions_mut().insert(EncoderFactory { kept_bytes, create });
    response
}

/// A streaming response body that replaces its encoder after a large frame.
pub(super) struct RenewedEncoder {
    pub(super) inner: Body,
    pub(super) factory: EncoderFactory,
    /// The maximum size of a response message, in bytes.
    pub(super) max: usize,
}

impl HttpBody for RenewedEncoder {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.inner).poll_frame(context));
        // Replacing the encoder loses no data, because each frame empties the encoder's buffer.
        if let Some(Ok(frame)) = &frame
            && frame.data_ref().is_some_and(|data| data.len() > self.factory.kept_bytes)
            && let Some(renewed) = (self.factory.create)(self.max)
        {
            self.inner = renewed;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }
}

/// A request body that several decoders can read, one after the other.
#[derive(Clone)]
pub(super) struct SharedRequests(Arc<SharedBody>);

struct SharedBody {
    body: Mutex<RequestMessages>,
    max: usize,
    /// True if the last frame was a single large message.
    was_large: AtomicBool,
}

impl SharedRequests {
    pub(super) fn new(body: RequestMessages, max: usize) -> Self {
        Self(Arc::new(SharedBody {
            body: Mutex::new(body),
            max,
            was_large: AtomicBool::new(false),
        }))
    }

    /// Replaces the decoder if the message that it has just returned was large.
    fn renew<T: Message + Default + 'static>(&self, decoder: &mut Streaming<T>) {
        if self.0.was_large.load(Ordering::Relaxed) {
            self.0.was_large.store(false, Ordering::Relaxed);
            let codec = PublicCodec::<T, T>::default().decoder();
            *decoder = Streaming::new_request(codec, self.clone(), None, Some(self.0.max));
        }
    }
}

impl HttpBody for SharedRequests {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut body = self.0.body.lock();
        let frame = ready!(Pin::new(&mut *body).poll_frame(context));
        // A frame holds either several small messages or one large message, so the length of its
        // first message distinguishes the two cases.
        let data = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref());
        if let Some(&[_, ref length @ ..]) = data.and_then(|data| data.first_chunk::<5>())
            && u32::from_be_bytes(*length) as usize > body.unchecked_bytes()
        {
            self.0.was_large.store(true, Ordering::Relaxed);
        }
        Poll::Ready(frame)
    }
}

/// A stream of requests whose decoder is replaced after a large message.
pub struct RequestStream<T> {
    decoder: Streaming<T>,
    body: Option<SharedRequests>,
}

impl<T> RequestStream<T> {
    pub fn new(request: tonic::Request<Streaming<T>>) -> Self {
        Self { body: request.extensions().get().cloned(), decoder: request.into_inner() }
    }
}

impl<T: Message + Default + 'static> Stream for RequestStream<T> {
    type Item = Result<T, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Self { decoder, body } = &mut *self;
        let item = ready!(decoder.poll_next_unpin(context));
        if let (Some(Ok(_)), Some(body)) = (&item, body) {
            body.renew(decoder);
        }
        Poll::Ready(item)
    }
}
