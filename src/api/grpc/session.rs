//! `Session`: an ordered stream with one operation per message. This is an adapter over the
//! [`Executor`], which tonic drives by polling for responses.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::{Stream, StreamExt as _, TryStreamExt as _};
use kvstore_core::error::{Error, Reason};
use kvstore_core::telemetry::OpenResourceGuard;
use kvstore_core::telemetry::traces::current;
use kvstore_net::proto::v1::{SessionRequest, SessionResponse};
use tonic::Status;

use super::buffers::RequestStream;
pub use super::executor::StreamClient;
use super::executor::{Completion, Executor, Mode, Submission, Tag};
use crate::Api;

/// The stream of responses to one client's operations.
pub struct Session {
    executor: Executor,
    _open: OpenResourceGuard,
}

impl Session {
    pub fn new(api: Api, client: StreamClient, requests: RequestStream<SessionRequest>) -> Self {
        // All operations have the trace id of the stream.
        let trace_id = current::known_trace_id();
        let submissions = requests.map_ok(move |SessionRequest { id, operation }| Submission {
            tag: Tag { id, rpc: None, trace: current::Call::new(trace_id, None), span: None },
            operation: operation.map(Some).ok_or_else(missing_operation),
            timeout: None,
            waited: Duration::ZERO,
        });

        let open = api.0.metrics.held.stream("grpc");
        let executor = Executor::new(api, client, Mode::Ordered, submissions.boxed());
        Self { executor, _open: open }
    }
}

impl Stream for Session {
    type Item = Result<SessionResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let completion = self.executor.poll_completion(context, true);
        completion.map_ok(|Completion { id, response }| SessionResponse { id, result: response })
    }
}

fn missing_operation() -> Error {
    Error::new(
        Reason::InvalidRequest,
        "the operation is missing; set one of get, put, delete, batch_put, batch_get, range, txn, \
         patch, touch, count, grant_lease, renew_leases, revoke_lease, get_lease, list_leases",
    )
}
