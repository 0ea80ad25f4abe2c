//! Converts gRPC streams between released and working messages, for `implement_released_service!`.

use prost::Message;
use tonic::codec::{Codec as _, EncodeBody};
use tonic::codegen::BoxStream;
use tonic::codegen::tokio_stream::{Stream, StreamExt as _};
use tonic::{Response, Status, Streaming};

use crate::proto::codec::PublicCodec;

/// The type of a response stream in a released implementation of a service.
pub trait ReleasedStream<T> {
    /// Returns a stream of `messages`.
    fn wrap(messages: BoxStream<T>) -> Self;
}

impl<T> ReleasedStream<T> for BoxStream<T> {
    fn wrap(messages: Self) -> Self {
        messages
    }
}

/// Encodes each released request and decodes it as a working one, because tonic can build a
/// [`Streaming`] only from bytes.
pub fn convert_requests<Released, Working>(requests: Streaming<Released>) -> Streaming<Working>
where
    Released: Message + 'static,
    Working: Message + Default + 'static,
{
    let mut codec = PublicCodec::<Released, Working>::default();
    let body = EncodeBody::new_client(codec.encoder(), requests, None, None);
    // `requests` has already applied the service's size limit.
    Streaming::new_request(codec.decoder(), body, None, Some(usize::MAX))
}

/// Applies `convert` to each message of a streaming response.
pub fn convert_responses<Working: 'static, Released: 'static, S: ReleasedStream<Released>>(
    response: Response<impl Stream<Item = Result<Working, Status>> + Send + 'static>,
    convert: fn(Working) -> Released,
) -> Response<S> {
    response.map(|messages| S::wrap(Box::pin(messages.map(move |message| message.map(convert)))))
}

#[cfg(test)]
mod tests {
    use tonic::Code;
    use tonic::codegen::tokio_stream::iter;

    use super::*;
    use crate::compat::proto::raft as released;
    use crate::proto::raft::Hello;

    #[tokio::test]
    async fn converted_requests_keep_their_fields_and_the_final_error() {
        let hello = released::Hello { shards: 16, ..Default::default() };
        let sent = iter([Ok(hello), Err(Status::aborted("the stream broke"))]);
        let mut codec = PublicCodec::<released::Hello, released::Hello>::default();
        let body = EncodeBody::new_client(codec.encoder(), sent, None, None);
        let requests = Streaming::new_request(codec.decoder(), body, None, None);

        let mut converted: Streaming<Hello> = convert_requests(requests);
        let first = converted.message().await.expect("a message");
        assert_eq!(first, Some(Hello { shards: 16, ..Hello::default() }));
        assert_eq!(converted.message().await.expect_err("the error").code(), Code::Aborted);
    }
}
