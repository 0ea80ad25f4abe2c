//! gRPC response streams whose messages are already encoded, so that streams can share their bytes.
//!
//! tonic's generated services accept only typed messages, and copy each into a buffer of the
//! stream. The handler therefore passes a complete body in a response extension, and `routes`
//! substitutes it for tonic's body. Responses are never compressed, so both bodies are equal.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{BufMut as _, Bytes};
use futures::{Stream, StreamExt as _, stream};
use http::{HeaderMap, StatusCode};
use http_body::{Body as HttpBody, Frame};
use kvstore_net::proto::codec::PublicCodec;
use parking_lot::Mutex;
use pin_project_lite::pin_project;
use prost::Message;
use tonic::body::Body;
use tonic::codec::Codec as _;
use tonic::{Response, Status, Streaming};

use super::buffers::ResponseStream;

/// The size of the compression flag and the length that precede each gRPC message.
const PREFIX_BYTES: usize = 5;

/// A response extension that holds the body to send.
#[derive(Clone)]
pub(super) struct EncodedResponse(Arc<Mutex<Body>>);

impl EncodedResponse {
    pub(super) fn into_body(self) -> Body {
        std::mem::take(&mut *self.0.lock())
    }
}

/// Appends `message` to `buffer` as an uncompressed, length-prefixed gRPC message.
pub fn append_message(buffer: &mut Vec<u8>, message: &impl Message) {
    let length = message.encoded_len();
    buffer.reserve_exact(PREFIX_BYTES + length);
    buffer.put_u8(0);
    buffer.put_u32(u32::try_from(length).expect("responses are far smaller than 4 GiB"));
    message.encode(buffer).expect("a vector grows as needed");
}

/// Returns a response that streams `messages`, which [`append_message`] has encoded.
pub(crate) fn streaming_encoded<T: Message + Default + 'static>(
    messages: impl Stream<Item = Result<Bytes, Status>> + Send + 'static,
) -> Response<ResponseStream<T>> {
    let body = Body::new(EncodedBody { messages, has_ended: false });
    let encoded = EncodedResponse(Arc::new(Mutex::new(body)));
    // Only a program that uses the service without `routes` reads the typed stream.
    let typed = stream::iter([encoded.clone()]).flat_map(|encoded| {
        let decoder = PublicCodec::<T, T>::default().decoder();
        Streaming::new_response(
            decoder,
            encoded.into_body(),
            StatusCode::OK,
            None,
            Some(usize::MAX),
        )
    });
    let mut response = Response::new(ResponseStream::new(typed.boxed()));
    response.extensions_mut().insert(encoded);
    response
}

pin_project! {
    /// Sends messages until the first error or the end of the stream, and then the gRPC status.
    struct EncodedBody<S> {
        #[pin]
        messages: S,
        has_ended: bool,
    }
}

impl<S: Stream<Item = Result<Bytes, Status>>> HttpBody for EncodedBody<S> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.project();
        if *this.has_ended {
            return Poll::Ready(None);
        }
        let status = match ready!(this.messages.poll_next(context)) {
            Some(Ok(bytes)) => return Poll::Ready(Some(Ok(Frame::data(bytes)))),
            Some(Err(status)) => status,
            None => Status::ok(""),
        };
        *this.has_ended = true;
        let mut trailers = HeaderMap::new();
        Poll::Ready(Some(status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.has_ended
    }
}
