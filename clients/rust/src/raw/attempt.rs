//! One attempt of a call at one node.

use std::pin::pin;
use std::time::Duration;

use futures::future::BoxFuture;
use prost::DecodeError;
use tokio::time::Instant;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request, Status};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use super::call::CallPolicy;
use super::call_stream::{QueuedCall, Reply};
use super::channel::{CONNECT_TIMEOUT, Dialer};
use super::hook::TraceContext;
use super::peer::{Peer, Slot};
use super::router::EPOCH_HEADER;
use super::{Channel, Client, Failure};

/// Adds the message to a request and sends it. Stores the response, and returns its metadata.
pub(super) type Sender<'a> =
    dyn Fn(Channel, Request<()>) -> BoxFuture<'a, Result<MetadataMap, Status>> + Sync + 'a;

/// Decodes the response of a pipelined call, and stores it.
type Receiver<'a> = dyn Fn(&[u8]) -> Result<(), DecodeError> + Sync + 'a;

/// A request without its message type, and the ways to send it.
pub(super) struct Rpc<'a, 'f> {
    pub(super) method: &'static str,
    pub(super) unary: &'a Sender<'f>,
    /// `None` if the request may not use a stream.
    pub(super) pipelined: Option<PipelinedRpc<'a>>,
}

pub(super) struct PipelinedRpc<'a> {
    pub(super) encode: &'a (dyn Fn() -> Vec<u8> + Sync),
    pub(super) receive: &'a Receiver<'a>,
}

/// The parameters of an attempt.
pub(super) struct Attempt<'a> {
    pub(super) client: &'a Client,
    pub(super) peer: &'a Peer,
    pub(super) policy: CallPolicy,
    pub(super) deadline: Option<Instant>,
    pub(super) epoch: Option<u64>,
    pub(super) trace: &'a TraceContext,
    /// True if the call has no other node to try.
    pub(super) is_last_resort: bool,
}

impl Attempt<'_> {
    pub(super) async fn run(&self, rpc: &Rpc<'_, '_>) -> Result<Slot, Failure> {
        // An idle connection may turn out to be closed, for example because of its age. That is no
        // fault of the node, so the attempt reconnects once.
        let mut may_reconnect = true;
        loop {
            let slot = match self.open_slot() {
                Some(slot) => slot,
                // Boxed because the future is large, and few calls need it.
                None => Box::pin(self.slot()).await?,
            };
            let Err(failure) = self.exchange(&slot, rpc).await else { return Ok(slot) };
            if failure.is_transport() || slot.connection.stream_limit() == Some(0) {
                slot.connection.retire();
            }
            if !(failure.is_unconnected() && std::mem::take(&mut may_reconnect)) {
                return Err(failure);
            }
        }
    }

    /// Returns a slot without waiting, if the node has a usable connection for this attempt.
    fn open_slot(&self) -> Option<Slot> {
        if self.policy.is_stream || self.client.is_closed() {
            return None;
        }
        let slot = self.peer.open_unary_slot()?;
        self.client.shared.security.is_current(slot.connection.security.as_ref()).then_some(slot)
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

    async fn exchange(&self, slot: &Slot, rpc: &Rpc<'_, '_>) -> Result<(), Failure> {
        let (client, endpoint) = (self.client, &self.peer.endpoint);
        let received_before = client.received_bytes();
        let silence = slot.connection.detect_silence();
        let failure = match self.send(slot, rpc).await {
            Some(response) => {
                silence.disarm();
                let Err(status) = response else { return Ok(()) };
                Some(Failure::of_status(&status, endpoint))
            }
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

    /// Sends the request on the connection's stream if possible, and otherwise as a unary RPC.
    /// Returns `None` at the deadline, or when the client is closed.
    async fn send(&self, slot: &Slot, rpc: &Rpc<'_, '_>) -> Option<Result<(), Status>> {
        if let Some((pipelined, mut deadline)) = rpc.pipelined.as_ref().zip(self.deadline) {
            let request = (pipelined.encode)();
            let call = QueuedCall::new(rpc.method, request, self.trace, self.deadline, None);
            // Closing the client ends the stream, so only the deadline needs a check here.
            if let Some(reply) = slot.connection.pipeline(&self.client.shared, self.peer, call) {
                match self.client.until_stalled(&mut deadline, reply).await? {
                    Reply::Response(response) => {
                        let malformed =
                            |cause| Status::internal(format!("malformed response: {cause}"));
                        return Some((pipelined.receive)(&response).map_err(malformed));
                    }
                    Reply::Error(status) | Reply::Lost(status) => return Some(Err(status)),
                    Reply::NotStarted => {}
                }
            }
        }

        let response =
            self.limit((rpc.unary)(slot.connection.channel.clone(), self.request())).await?;
        if let Some(router) = &self.client.shared.router {
            router.check_headers(response.as_ref().unwrap_or_else(|status| status.metadata()));
        }
        Some(response.map(drop))
    }

    /// Returns the headers of a unary RPC.
    fn request(&self) -> Request<()> {
        let mut headers = self.client.headers.as_deref().cloned().unwrap_or_default();
        self.trace.add_to(&mut headers);
        if let Some(epoch) = self.epoch {
            headers.insert(EPOCH_HEADER, epoch.into());
        }
        let mut request = Request::from_parts(headers, Extensions::new(), ());
        if let Some(left) = self.time_left().filter(|_| self.policy.sends_deadline) {
            request.set_timeout(left);
        }
        request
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
        let trace = &TraceContext::default();
        Attempt { client: self, peer, policy, deadline, epoch: None, trace, is_last_resort: false }
            .run(&Rpc { method: "Check", unary: &check, pipelined: None })
            .await
            .is_ok()
    }
}
