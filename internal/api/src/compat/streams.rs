//! Converts the response streams of the released gRPC traits.

use kvstore_internal_net::compat::streams::ReleasedStream;
use tonic::codegen::BoxStream;

use crate::ResponseStream;

impl<T> ReleasedStream<T> for ResponseStream<T> {
    fn wrap(messages: BoxStream<T>) -> Self {
        Self::new(messages)
    }
}
