//! The retry loop of a call: endpoint failover and exponential backoff with full jitter, under a
//! single deadline.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use prost::Message;
use tokio::time::{Instant, sleep};
use tonic::metadata::MetadataMap;
use tonic::{Code, Request, Response, Status};

use super::attempt::{Attempt, PipelinedRpc, Rpc};
use super::bandwidth::{BYTES_PER_SECOND_MIN, SendWindow};
use super::hook::TraceContext;
use super::peer::{Peer, Slot};
use super::pipeline::CALL_BYTES_MAX;
pub(crate) use super::policy::{Backoff, CallPolicy};
use super::route::{Routable, Route};
use super::{Channel, Client, Failure};
use crate::proto::Method;

/// The node that receives an attempt.
#[derive(Debug, Clone)]
pub(super) struct Target {
    pub(super) peer: Arc<Peer>,
    /// The failover counter when this endpoint was chosen, or `None` for a replica from the ring.
    turn: Option<usize>,
}

/// The history of one call, which decides whether and when the call is retried.
struct Retries {
    started: Instant,
    backoff: Backoff,
    /// True once a request was sent, so that an unreachable node may only be restarting.
    has_sent: bool,
    /// The indexes of the endpoints that accepted no connection.
    unreachable: Vec<usize>,
}

impl Retries {
    /// True if `target` is an endpoint, and no other endpoint has accepted a connection.
    fn is_last_resort(&self, client: &Client, target: &Target) -> bool {
        let Some(turn) = target.turn else { return false };
        let endpoints = client.shared.peers.len();
        let mut others = (0..endpoints).filter(|index| *index != turn % endpoints);
        others.all(|index| !self.has_sent && self.unreachable.contains(&index))
    }

    /// Returns the delay before the next attempt, or `None` to give up.
    fn delay(&mut self, client: &Client, target: &Target, failure: &Failure) -> Option<Duration> {
        let endpoints = client.shared.peers.len();
        self.has_sent |= !failure.is_unconnected();
        let index = target.turn.map(|turn| turn % endpoints);
        if let Some(index) = index
            && !self.has_sent
            && !self.unreachable.contains(&index)
        {
            self.unreachable.push(index);
        }
        let delay = self.backoff.next(failure)?;
        match client.connects_within {
            Some(limit) if !self.has_sent && self.unreachable.len() == endpoints => {
                let left = limit.saturating_sub(self.started.elapsed());
                (!left.is_zero()).then(|| delay.min(left))
            }
            _ => Some(delay),
        }
    }
}

/// Returns the function that sends `message` as a unary RPC, and stores the result in `response`.
fn unary_sender<'a, M, A, F>(
    message: &'a M,
    method: &'a (impl Fn(Channel, Request<M>) -> F + Sync),
    response: &'a Mutex<Option<A>>,
) -> impl Fn(Channel, Request<()>) -> BoxFuture<'a, Result<MetadataMap, Status>> + Sync
where
    M: Message + Clone,
    A: Send,
    F: Future<Output = Result<Response<A>, Status>> + Send + 'a,
{
    move |channel, request| {
        let sent = method(channel, request.map(|()| message.clone()));
        Box::pin(async move {
            let (metadata, message, _) = sent.await?.into_parts();
            *response.lock() = Some(message);
            Ok(metadata)
        })
    }
}

impl Client {
    /// Sends `message` to the current endpoint, retrying until the call succeeds, cannot be
    /// retried, or times out.
    pub(crate) async fn call<M, A, C, F>(
        &self,
        policy: CallPolicy,
        message: &M,
        method: C,
    ) -> Result<A, Failure>
    where
        M: Method + Message + Clone,
        A: Send,
        C: Fn(Channel, Request<M>) -> F + Sync,
        F: Future<Output = Result<Response<A>, Status>> + Send,
    {
        Ok(self.send(policy, None, message, method).await?.0)
    }

    /// Like [`Self::call`], but first tries the replicas of the message's shard if routing is on.
    pub(super) async fn routed<M, A, C, F>(
        &self,
        policy: CallPolicy,
        message: &M,
        method: C,
    ) -> Result<A, Failure>
    where
        M: Routable + Method + Message + Clone,
        A: Send,
        C: Fn(Channel, Request<M>) -> F + Sync,
        F: Future<Output = Result<Response<A>, Status>> + Send,
    {
        Ok(self.send(policy, message.route(), message, method).await?.0)
    }

    /// Like [`Self::routed`], but a small request shares its node's stream if pipelining is on.
    pub(super) async fn pipelined<M, A, C, F>(
        &self,
        policy: CallPolicy,
        message: &M,
        method: C,
    ) -> Result<A, Failure>
    where
        M: Routable + Method + Message + Clone,
        A: Message + Default,
        C: Fn(Channel, Request<M>) -> F + Sync,
        F: Future<Output = Result<Response<A>, Status>> + Send,
    {
        let response = Mutex::new(None);
        let unary = &unary_sender(message, &method, &response);
        let encode = &|| message.encode_to_vec();
        let receive = &|encoded: &[u8]| A::decode(encoded).map(|it| *response.lock() = Some(it));

        let bytes = message.encoded_len();
        let pipelined =
            (self.pipelines && bytes <= CALL_BYTES_MAX).then_some(PipelinedRpc { encode, receive });
        let rpc = Rpc { method: M::NAME, unary, pipelined };
        self.start_call(policy, message.route(), &rpc, || bytes).await?;
        Ok(response.lock().take().expect("a successful attempt stores its response"))
    }

    /// Makes a call, and also returns the node and the connection that served it.
    pub(super) async fn send<M, A, C, F>(
        &self,
        policy: CallPolicy,
        route: Option<Route<'_>>,
        message: &M,
        method: C,
    ) -> Result<(A, Target, Slot), Failure>
    where
        M: Method + Message + Clone,
        A: Send,
        C: Fn(Channel, Request<M>) -> F + Sync,
        F: Future<Output = Result<Response<A>, Status>> + Send,
    {
        let response = Mutex::new(None);
        let unary = &unary_sender(message, &method, &response);
        let rpc = Rpc { method: M::NAME, unary, pipelined: None };
        let (target, slot) = self.start_call(policy, route, &rpc, || message.encoded_len()).await?;
        let response = response.lock().take().expect("a successful attempt stores its response");
        Ok((response, target, slot))
    }

    /// Runs a call, within the send window if the client has one.
    fn start_call<'a>(
        &'a self,
        policy: CallPolicy,
        route: Option<Route<'a>>,
        rpc: &'a Rpc<'_, '_>,
        request_bytes: impl FnOnce() -> usize,
    ) -> BoxFuture<'a, Result<(Target, Slot), Failure>> {
        match &self.window {
            Some(window) => {
                let policy = CallPolicy { request_bytes: request_bytes(), ..policy };
                self.start_paced(window, policy, route, rpc)
            }
            None => self.start(policy, route, rpc),
        }
    }

    /// Runs a call once the send window has capacity for it.
    fn start_paced<'a>(
        &'a self,
        window: &'a SendWindow,
        mut policy: CallPolicy,
        route: Option<Route<'a>>,
        rpc: &'a Rpc<'_, '_>,
    ) -> BoxFuture<'a, Result<(Target, Slot), Failure>> {
        Box::pin(async move {
            let permit = window.acquire(policy.request_bytes).await;
            // A hedge would bypass the window.
            policy.may_hedge &= policy.request_bytes < BYTES_PER_SECOND_MIN;
            if self.is_elastic {
                policy.timeout = policy.timeout.map(|timeout| timeout + permit.transfer_time());
            }

            // The version check is a nested call, which must not wait for this call's permit.
            let client = Self { window: None, ..self.clone() };
            let result = client.start(policy, route, rpc).await;
            permit.finish(result.as_ref().err());
            result
        })
    }

    /// Runs a call. It is boxed and not generic over the message type, so that all methods share
    /// one copy of the code and have small futures.
    fn start<'a>(
        &'a self,
        policy: CallPolicy,
        route: Option<Route<'a>>,
        rpc: &'a Rpc<'_, '_>,
    ) -> BoxFuture<'a, Result<(Target, Slot), Failure>> {
        Box::pin(async move {
            let trace = self.start_trace(rpc.method);
            let result = self.retry_loop(policy, route, rpc, &trace.context).await;
            trace.end(rpc.method, result.as_ref().err());
            result
        })
    }

    async fn retry_loop(
        &self,
        mut policy: CallPolicy,
        route: Option<Route<'_>>,
        rpc: &Rpc<'_, '_>,
        trace: &TraceContext,
    ) -> Result<(Target, Slot), Failure> {
        let started = Instant::now();
        let left = self.deadline.map(|deadline| deadline.saturating_duration_since(started));
        policy.timeout = policy.timeout.into_iter().chain(left).min();
        let mut deadline = policy.timeout.and_then(|timeout| started.checked_add(timeout));
        if deadline.is_some_and(|deadline| deadline <= Instant::now()) {
            let message = "the deadline expired before the request was sent".to_owned();
            return Err(Failure::new(Code::DeadlineExceeded, "DEADLINE_EXCEEDED", message, false));
        }
        let routing = self.shared.router.as_ref().zip(route);
        let mut plan = routing.map_or_default(|(router, route)| router.plan(self, route));

        let mut retries = Retries {
            started,
            backoff: Backoff::default(),
            has_sent: false,
            unreachable: Vec::new(),
        };
        // The last failure that left the outcome of a write unknown.
        let mut unknown = None;
        loop {
            let at_follower = plan.follower.is_some();
            let replica = plan.follower.take().or_else(|| plan.leader.take());
            let target =
                replica.map_or_else(|| self.current_endpoint(), |peer| Target { peer, turn: None });
            let mut attempt = Attempt {
                client: self,
                peer: &target.peer,
                policy,
                deadline,
                epoch: plan.epoch,
                trace,
                is_last_resort: !policy.fails_over() || retries.is_last_resort(self, &target),
            };
            if at_follower {
                // Keep half of the time for the leader, so that a frozen follower fails no call.
                attempt.deadline = deadline.map(|deadline| started + (deadline - started) / 2);
            }
            let received_before = self.received_bytes();
            let mut is_hedged = false;
            let failure = match attempt.run_hedged(rpc, &mut is_hedged).await {
                Ok(slot) => return Ok((target, slot)),
                Err(failure) => failure,
            };
            if is_hedged && policy.is_change() {
                // The error concerns only one of the two nodes.
                unknown = Some(Failure::timed_out(&target.peer.endpoint, started.elapsed(), true));
            }
            if failure.is_transport() && self.may_extend(received_before) {
                // The connection broke during a slow transfer, which must leave time for a retry.
                deadline = deadline.map(|deadline| deadline.max(Instant::now() + self.timeout));
            }
            if policy.fails_over() {
                self.record_failure(&target, &failure);
            }
            let delay = if at_follower && failure.is_timeout() {
                retries.has_sent = true;
                Some(Duration::ZERO)
            } else if policy.allows_retry(&failure) {
                retries.delay(self, &target, &failure).or_else(|| policy.overload_delay(&failure))
            } else {
                None
            };
            let left = deadline.map_or(Duration::MAX, |deadline| deadline - Instant::now());
            let Some(delay) = delay.filter(|delay| *delay < left) else {
                return Err(if policy.is_change() { failure.after(unknown) } else { failure });
            };
            if failure.maybe_applied {
                unknown = Some(failure);
            }
            self.shared.closed.run_until_cancelled(sleep(delay)).await;
        }
    }

    pub(super) fn current_endpoint(&self) -> Target {
        let (peers, turn) = (&self.shared.peers, self.shared.turn.load(Ordering::Relaxed));
        Target { peer: Arc::clone(&peers[turn % peers.len()]), turn: Some(turn) }
    }

    /// Directs later attempts away from `target` if another node might not fail in the same way.
    pub(super) fn record_failure(&self, target: &Target, failure: &Failure) {
        if failure.is_transient() || failure.is_timeout() {
            self.fail_over_from(target);
            if let Some(router) = &self.shared.router
                && failure.code != Code::ResourceExhausted
            {
                router.exclude(&target.peer);
            }
        }
    }

    /// Fails over to the next endpoint if `target` is the current endpoint. Concurrent calls that
    /// lose the same node therefore advance only once, and do not cycle back to it.
    pub(super) fn fail_over_from(&self, target: &Target) {
        let peers = &self.shared.peers;
        let _ = self.shared.turn.try_update(Ordering::Relaxed, Ordering::Relaxed, |turn| {
            Arc::ptr_eq(&peers[turn % peers.len()], &target.peer).then(|| turn.wrapping_add(1))
        });
    }
}
