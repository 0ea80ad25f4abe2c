//! An open response stream, with its slot in the connection pool.

use prost::Message;
use tonic::{Request, Response, Status, Streaming};

use super::call::{CallPolicy, Target};
use super::peer::Slot;
use super::{Channel, Client, Failure};
use crate::Endpoint;
use crate::proto::Method;

/// The responses of a streaming call. Dropping the stream cancels the call.
pub(crate) struct Stream<T> {
    responses: Streaming<T>,
    client: Client,
    pub(super) target: Target,
    pub(super) slot: Slot,
}

impl Client {
    /// Opens a stream at the current endpoint. The retries and the deadline apply only until the
    /// response headers arrive.
    pub(crate) async fn stream<M, T, C, F>(
        &self,
        policy: CallPolicy,
        message: &M,
        method: C,
    ) -> Result<Stream<T>, Failure>
    where
        M: Method + Message + Clone,
        C: Fn(Channel, Request<M>) -> F + Sync,
        F: Future<Output = Result<Response<Streaming<T>>, Status>> + Send,
    {
        let policy = CallPolicy { is_stream: true, sends_deadline: false, ..policy };
        let (responses, target, slot) = self.send(policy, None, message, method).await?;
        Ok(Stream { responses, client: self.clone(), target, slot })
    }
}

impl<T> Stream<T> {
    /// Returns the next message, or `None` at the end. After a transient failure, the client fails
    /// over to the next endpoint. Cancel safe.
    pub(crate) async fn message(&mut self) -> Result<Option<T>, Failure> {
        let received = self.client.shared.closed.run_until_cancelled(self.responses.message());
        received.await.ok_or_else(Failure::closed)?.map_err(|status| {
            let failure = Failure::of_status(&status, self.endpoint());
            if failure.is_transport() {
                self.slot.connection.retire();
            }
            self.client.record_failure(&self.target, &failure);
            failure
        })
    }

    /// Returns the node that serves the stream.
    pub(crate) fn endpoint(&self) -> &Endpoint {
        &self.target.peer.endpoint
    }

    /// Abandons the connection of a stream that is silent or has ended, and fails over if the
    /// stream's node is still the current endpoint.
    pub(crate) fn fail_over(&self) {
        self.slot.connection.retire();
        self.client.fail_over_from(&self.target);
    }
}
