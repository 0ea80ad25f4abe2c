//! The retry loop of a call: endpoint failover and exponential backoff with full jitter, under a
//! single deadline.

use std::io::ErrorKind;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::{Client, Failure};
use crate::net::tls::{CallerSecurity, connect_as};
use crate::net::{Endpoint, KeepAlive, open, open_over};

/// Maximum number of retries after the first attempt.
const RETRIES_MAX: u32 = 10;

/// Maximum backoff before the first retry. It doubles with each retry.
const WAIT_FIRST: Duration = Duration::from_millis(50);

/// Maximum backoff between two attempts.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// Timeout for calls that may take minutes.
const LONG_TIMEOUT: Duration = Duration::from_mins(5);

/// Connect timeout. It is short so that an endpoint that drops packets leaves time to try the next
/// endpoint.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Keepalive settings. Idle connections are not pinged, so they put no load on a node.
const KEEP_ALIVE: KeepAlive = KeepAlive {
    interval: Duration::from_secs(20),
    timeout: Duration::from_secs(20),
    while_idle: false,
};

/// Sends one attempt of a call: adds the message to the request and stores the response.
type Sender<'a> = dyn Fn(Channel, Request<()>) -> BoxFuture<'a, Result<(), Status>> + Sync + 'a;

/// The retry and deadline policy of a call.
#[derive(Debug, Clone, Copy)]
pub(super) struct CallPolicy {
    repeat: RetryCondition,
    /// Total timeout across all attempts.
    timeout: Option<Duration>,
    /// Whether the deadline is sent to the node. False for streams, which the node would end at the
    /// deadline.
    sends_deadline: bool,
}

/// When a failed call may be retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RetryCondition {
    /// Retry on any transient failure, because a read has no side effects.
    Read,
    /// Retry on any transient failure, because the request id makes the write idempotent.
    Write,
    /// Retry only if the call was definitely not applied.
    Unsent,
    Never,
}

impl CallPolicy {
    pub(super) const fn read(timeout: Duration) -> Self {
        Self { repeat: RetryCondition::Read, timeout: Some(timeout), sends_deadline: true }
    }

    pub(super) const fn write(timeout: Duration) -> Self {
        Self { repeat: RetryCondition::Write, timeout: Some(timeout), sends_deadline: true }
    }

    /// Policy for a mutation without a request id.
    pub(super) const fn mutation(timeout: Duration) -> Self {
        Self { repeat: RetryCondition::Unsent, timeout: Some(timeout), sends_deadline: true }
    }

    /// Policy for a mutation without a request id that may take hours.
    pub(super) const fn unbounded(_: Duration) -> Self {
        Self { repeat: RetryCondition::Unsent, timeout: None, sends_deadline: false }
    }

    /// Policy for an idempotent mutation that may take minutes.
    pub(super) const fn slow_write(_: Duration) -> Self {
        Self { repeat: RetryCondition::Write, timeout: Some(LONG_TIMEOUT), sends_deadline: false }
    }

    /// Policy for one call of a long-running mutation, such as a range delete. The node may do only
    /// part of the work, and the caller then sends another request for the rest.
    pub(super) const fn part() -> Self {
        Self { repeat: RetryCondition::Unsent, timeout: Some(LONG_TIMEOUT), sends_deadline: false }
    }

    pub(super) const fn once(timeout: Duration) -> Self {
        Self { repeat: RetryCondition::Never, timeout: Some(timeout), sends_deadline: true }
    }

    /// Policy for opening a stream.
    pub(super) const fn stream(timeout: Duration) -> Self {
        Self { repeat: RetryCondition::Read, timeout: Some(timeout), sends_deadline: false }
    }

    const fn is_change(self) -> bool {
        matches!(self.repeat, RetryCondition::Write | RetryCondition::Unsent)
    }

    fn allows_retry(self, failure: &Failure) -> bool {
        let again = match self.repeat {
            RetryCondition::Read | RetryCondition::Write => true,
            RetryCondition::Unsent => !failure.maybe_applied,
            RetryCondition::Never => false,
        };
        again && failure.is_transient()
    }
}

/// Exponential backoff. Full jitter keeps clients that failed together from retrying together.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    retries: u32,
}

impl Backoff {
    /// Returns the delay before the next attempt, which is at least the retry delay that the node
    /// requested. Returns `None` when the retries are exhausted.
    pub(super) fn next(&mut self, failure: &Failure) -> Option<Duration> {
        if self.retries == RETRIES_MAX {
            return None;
        }
        let most = WAIT_MAX.min(WAIT_FIRST * (1 << self.retries));
        self.retries += 1;
        let random = most.mul_f64(rand::random_range(0.0..=1.0));
        Some(random.max(failure.retry_after.unwrap_or_default()))
    }
}

/// One endpoint and the connection to it.
pub(super) struct Peer {
    pub(super) endpoint: Endpoint,
    security: Option<CallerSecurity>,
    open: Mutex<Option<OpenConnection>>,
}

/// An open connection, and the credential that its requests carry.
#[derive(Clone)]
struct OpenConnection {
    channel: Channel,
    authorization: Option<MetadataValue<Ascii>>,
}

impl Peer {
    pub(super) fn new(endpoint: Endpoint) -> Self {
        Self { endpoint, security: None, open: Mutex::new(None) }
    }

    /// Uses `security` to authenticate to the node and to verify the node's certificate.
    pub(super) fn secure(&mut self, security: CallerSecurity) {
        self.security = Some(security);
    }

    /// Returns the open connection, or opens one.
    async fn open(&self) -> Result<OpenConnection, Failure> {
        let mut open = self.open.lock().await;
        if let Some(open) = &*open {
            return Ok(open.clone());
        }
        let opened = timeout(CONNECT_TIMEOUT, self.connect())
            .await
            .map_err(|_| {
                Failure::unconnected(&self.endpoint, format!("timed out after {CONNECT_TIMEOUT:?}"))
            })
            .flatten()?;
        Ok(open.insert(opened).clone())
    }

    async fn connect(&self) -> Result<OpenConnection, Failure> {
        let endpoint = &self.endpoint;
        let failed = |why: String| Failure::unconnected(endpoint, why);
        let security = self.security.as_ref();
        let (channel, shown) = if endpoint.is_secure() {
            let connected = connect_as(endpoint, security).await;
            let connected = connected.map_err(|error| match error.kind() {
                ErrorKind::InvalidData => Failure::refused_tls(endpoint, error),
                _ => failed(error.to_string()),
            })?;
            let channel =
                open_over(endpoint, KEEP_ALIVE, connected.stream).await.map_err(failed)?;
            (channel, connected.authorization)
        } else {
            let shown = security.and_then(|security| security.authorization(endpoint, None));
            (open(endpoint, KEEP_ALIVE).await.map_err(failed)?, shown)
        };
        // The `authorization` header is not marked sensitive, because HPACK would then send it in
        // full with each call. Compressing the header is safe, because an attacker who probes the
        // HPACK table would have to guess the entire credential at once.
        let authorization = shown.map(MetadataValue::try_from).transpose();
        let authorization = authorization.map_err(|error| failed(error.to_string()))?;
        Ok(OpenConnection { channel, authorization })
    }

    async fn disconnect(&self) {
        self.open.lock().await.take();
    }
}

impl Client {
    /// Returns the number of failovers so far, and the endpoint that is currently in use.
    fn peer(&self) -> (usize, &Peer) {
        let turn = self.turn.load(Ordering::Relaxed);
        (turn, &self.peers[turn % self.peers.len()])
    }

    /// Fails over to the next endpoint, unless a concurrent call has already done so. `turn` is the
    /// value that the failover counter had when the caller chose its endpoint.
    fn advance_from(&self, turn: usize) {
        let (next, order) = (turn.wrapping_add(1), Ordering::Relaxed);
        let _ = self.turn.compare_exchange(turn, next, order, order);
    }

    /// Returns the current endpoint.
    pub(super) fn endpoint(&self) -> &Endpoint {
        &self.peer().1.endpoint
    }

    /// Drops the current connection and fails over to the next endpoint.
    pub(super) async fn fail_over(&self) {
        let (turn, peer) = self.peer();
        peer.disconnect().await;
        self.advance_from(turn);
    }

    /// Sends `message`, retrying until the call succeeds, cannot be retried, or times out.
    pub(super) async fn call<M, A, C, F>(
        &self,
        policy: CallPolicy,
        message: &M,
        method: C,
    ) -> Result<A, Failure>
    where
        M: Clone + Sync,
        A: Send,
        C: Fn(Channel, Request<M>) -> F + Sync,
        F: Future<Output = Result<Response<A>, Status>> + Send,
    {
        let answer = parking_lot::Mutex::new(None);
        let send = |channel, request: Request<()>| -> BoxFuture<'_, Result<(), Status>> {
            let sent = method(channel, request.map(|()| message.clone()));
            Box::pin(async {
                let response = sent.await?;
                *answer.lock() = Some(response.into_inner());
                Ok(())
            })
        };
        self.retry_loop(policy, &send).await?;
        Ok(answer.lock().take().expect("a successful attempt stores its response"))
    }

    /// Runs the retry loop. It is not generic over the message type, so all methods share one copy
    /// of the code.
    async fn retry_loop(&self, policy: CallPolicy, send: &Sender<'_>) -> Result<(), Failure> {
        let deadline = policy.timeout.map(|timeout| Instant::now() + timeout);
        let (mut waits, mut maybe_applied) = (Backoff::default(), false);
        let (mut connect_failures, give_up) =
            (0, self.connects_within.map(|time| Instant::now() + time));
        loop {
            let (turn, peer) = self.peer();
            let mut failure = match Self::attempt(peer, policy, deadline, send).await {
                Ok(()) => return Ok(()),
                Err(failure) => failure,
            };
            if failure.is_transport() {
                peer.disconnect().await;
            }
            maybe_applied |= failure.maybe_applied;
            if policy.is_change() {
                failure = failure.for_write(maybe_applied);
            }
            if !policy.allows_retry(&failure) {
                return Err(failure);
            }
            self.advance_from(turn);
            connect_failures = if failure.is_unconnected() { connect_failures + 1 } else { 0 };
            let Some(mut wait) = waits.next(&failure) else { return Err(failure) };
            if let Some(give_up) = give_up.filter(|_| connect_failures >= self.peers.len()) {
                let left = give_up.saturating_duration_since(Instant::now());
                if left.is_zero() {
                    return Err(failure);
                }
                wait = wait.min(left);
            }
            if deadline.is_some_and(|deadline| Instant::now() + wait >= deadline) {
                return Err(failure);
            }
            sleep(wait).await;
        }
    }

    async fn attempt(
        peer: &Peer,
        policy: CallPolicy,
        deadline: Option<Instant>,
        send: &Sender<'_>,
    ) -> Result<(), Failure> {
        let OpenConnection { channel, authorization } =
            match with_deadline(deadline, peer.open()).await {
                Some(open) => open?,
                None => return Err(Failure::unconnected(&peer.endpoint, "the deadline expired")),
            };
        let late = || {
            let timeout = policy.timeout.unwrap_or_default();
            Failure::timed_out(&peer.endpoint, timeout, policy.is_change())
        };
        let mut request = Request::new(());
        if let Some(authorization) = authorization {
            request.metadata_mut().insert("authorization", authorization);
        }
        if let Some(deadline) = deadline.filter(|_| policy.sends_deadline) {
            request.set_timeout(deadline.saturating_duration_since(Instant::now()));
        }
        match with_deadline(deadline, send(channel, request)).await {
            Some(Ok(())) => Ok(()),
            Some(Err(status)) if Failure::is_own_deadline(&status) => Err(late()),
            Some(Err(status)) => Err(Failure::of_status(&status, &peer.endpoint)),
            None => Err(late()),
        }
    }
}

/// Awaits `work` until `deadline`. Returns `None` on timeout.
async fn with_deadline<T>(deadline: Option<Instant>, work: impl Future<Output = T>) -> Option<T> {
    match deadline {
        Some(deadline) => timeout_at(deadline, work).await.ok(),
        None => Some(work.await),
    }
}
