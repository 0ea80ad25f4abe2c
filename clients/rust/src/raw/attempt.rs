//! One attempt of a call at one node.

use std::pin::pin;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::Instant;
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::{Extensions, Request, Status};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use super::call::CallPolicy;
use super::channel::{CONNECT_TIMEOUT, Dialer};
use super::peer::{Peer, Slot};
use super::pipeline::AttemptDeadline;
use super::router::EPOCH_HEADER;
use super::{Channel, Client, Failure};

/// Adds the message to a request and sends it. Stores the response, and returns its metadata.
pub(super) type Sender<'a> =
    dyn Fn(Channel, Request<()>) -> BoxFuture<'a, Result<MetadataMap, Status>> + Sync + 'a;

/// The parameters of an attempt.
pub(super) struct Attempt<'a> {
    pub(super) client: &'a Client,
    pub(super) peer: &'a Peer,
    pub(super) policy: CallPolicy,
    pub(super) deadline: Option<Instant>,
    pub(super) epoch: Option<&'a AsciiMetadataValue>,
    /// True if the call has no other node to try.
    pub(super) is_last_resort: bool,
}

impl Attempt<'_> {
    pub(super) async fn run(&self, send: &Sender<'_>) -> Result<Slot, Failure> {
        // An idle connection may turn out to be closed, for example because of its age. That is no
        // fault of the node, so the attempt reconnects once.
        let mut may_reconnect = true;
        loop {
            let slot = self.slot().await?;
            let Err(failure) = self.exchange(&slot, send).await else { return Ok(slot) };
            if failure.is_transport() || slot.connection.stream_limit() == Some(0) {
                slot.connection.retire();
            }
            if !(failure.is_unconnected() && std::mem::take(&mut may_reconnect)) {
                return Err(failure);
            }
        }
    }

    async fn slot(&self) -> Result<Slot, Failure> {
        let (shared, endpoint) = (&self.client.shared, &self.peer.endpoint);
        let slot = self.limit(async {
            let security = shared.security.current().await;
            let dialer = Dialer {
                endpoint,
                security,
                closed: &shared.closed,
                received_bytes: &shared.received_bytes,
                is_last_resort: self.is_last_resort,
            };
            if self.policy.is_stream {
                self.peer.stream_slot(&dialer).await
            } else {
                self.peer.unary_slot(&dialer).await
            }
        });
        match slot.await {
            _ if self.client.is_closed() => Err(Failure::closed()),
            Some(slot) => slot,
            None => Err(Failure::unconnected(endpoint, "the deadline expired")),
        }
    }

    async fn exchange(&self, slot: &Slot, send: &Sender<'_>) -> Result<(), Failure> {
        let (client, endpoint) = (self.client, &self.peer.endpoint);
        let mut request = Request::from_parts((*client.headers).clone(), Extensions::new(), ());
        if let Some(epoch) = self.epoch {
            request.metadata_mut().insert(EPOCH_HEADER, epoch.clone());
        }
        if let Some(left) = self.time_left().filter(|_| self.policy.sends_deadline) {
            request.set_timeout(left);
        }
        if let Some(deadline) = self.deadline.filter(|_| client.pipelines) {
            request.extensions_mut().insert(AttemptDeadline(deadline));
        }
        let received_before = client.received_bytes();
        let response = self.limit(send(Channel(slot.connection.clone()), request)).await;
        if let (Some(router), Some(response)) = (&client.shared.router, &response) {
            router.check_epoch(response.as_ref().unwrap_or_else(|status| status.metadata()));
        }
        let failure = match response {
            Some(Ok(_)) => return Ok(()),
            Some(Err(status)) => Some(Failure::of_status(&status, endpoint)),
            None => None,
        };
        let is_change = self.policy.is_change();
        Err(match failure {
            Some(failure) if !failure.is_transport() || failure.is_unconnected() => failure,
            _ if client.is_closed() => Failure { maybe_applied: is_change, ..Failure::closed() },
            Some(failure) if client.may_extend(received_before) => failure,
            // A proxy may cancel the call at the deadline, just before the client's timer fires.
            Some(failure) if self.time_left() != Some(Duration::ZERO) => failure,
            _ => Failure::timed_out(endpoint, self.policy.timeout.unwrap_or_default(), is_change),
        })
    }

    fn time_left(&self) -> Option<Duration> {
        self.deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()))
    }

    /// Awaits `work`. Returns `None` at the deadline, or when the client is closed.
    async fn limit<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let work = pin!(self.client.shared.closed.run_until_cancelled(work));
        match self.deadline {
            Some(mut deadline) => self.client.until_stalled(&mut deadline, work).await?,
            None => work.await,
        }
    }
}

impl Client {
    /// Runs one health check against `peer`.
    pub(super) async fn is_serving(&self, peer: &Peer) -> bool {
        let check = |channel, request: Request<()>| -> BoxFuture<'_, Result<MetadataMap, Status>> {
            Box::pin(async move {
                let request = request.map(|()| HealthCheckRequest::default());
                match HealthClient::new(channel).check(request).await?.get_ref().status() {
                    ServingStatus::Serving => Ok(MetadataMap::new()),
                    _ => Err(Status::failed_precondition("the node is not serving")),
                }
            })
        };
        let (policy, deadline) =
            (CallPolicy::once(CONNECT_TIMEOUT), Some(Instant::now() + CONNECT_TIMEOUT));
        Attempt { client: self, peer, policy, deadline, epoch: None, is_last_resort: false }
            .run(&check)
            .await
            .is_ok()
    }
}
