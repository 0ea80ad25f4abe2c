//! One call: its tries, the waits between them, its deadline.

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

/// Most tries after the first one.
const RETRIES_MAX: u32 = 10;

/// Longest wait before the first retry. It doubles with each retry.
const WAIT_FIRST: Duration = Duration::from_millis(50);

/// Longest wait between two tries.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// Time for a call that may take some minutes.
const PATIENCE: Duration = Duration::from_mins(5);

/// Longest wait for a connection. An endpoint that swallows packets then leaves time for the next
/// one.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Probing of connections. An idle one is not probed, so it costs a node nothing.
const KEEP_ALIVE: KeepAlive = KeepAlive {
    interval: Duration::from_secs(20),
    timeout: Duration::from_secs(20),
    while_idle: false,
};

/// Sends one try of a call: it adds the message to the request, and keeps the answer.
type Sender<'a> = dyn Fn(Channel, Request<()>) -> BoxFuture<'a, Result<(), Status>> + Sync + 'a;

/// The rules of a call: retries and deadline.
#[derive(Debug, Clone, Copy)]
pub(super) struct CallPolicy {
    repeat: RetryCondition,
    /// Bounds all tries together.
    timeout: Option<Duration>,
    /// True if the node is told the deadline. It would cut off a stream at it.
    announce: bool,
}

/// The condition for repeating a failed call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RetryCondition {
    /// Repeats whenever it may help: a read changes nothing.
    Read,
    /// Repeats whenever it may help: the request id keeps the write from being applied twice.
    Write,
    /// Repeats only when the call was certainly not carried out.
    Unsent,
    Never,
}

impl CallPolicy {
    pub(super) const fn read(timeout: Duration) -> Self {
        Self { repeat: RetryCondition::Read, timeout: Some(timeout), announce: true }
    }

    pub(super) const fn write(timeout: Duration) -> Self {
        Self { repeat: RetryCondition::Write, timeout: Some(timeout), announce: true }
    }

    /// Rules of a change without a request id.
    pub(super) const fn order(timeout: Duration) -> Self {
        Self { repeat: RetryCondition::Unsent, timeout: Some(timeout), announce: true }
    }

    /// Rules of an [`order`](Self::order) that may take hours.
    pub(super) const fn work(_: Duration) -> Self {
        Self { repeat: RetryCondition::Unsent, timeout: None, announce: false }
    }

    /// Rules of a change that may be repeated at any time, and may take some minutes.
    pub(super) const fn patient(_: Duration) -> Self {
        Self { repeat: RetryCondition::Write, timeout: Some(PATIENCE), announce: false }
    }

    /// Rules of a part of a long change. The caller goes on with the rest.
    pub(super) const fn part() -> Self {
        Self { repeat: RetryCondition::Unsent, timeout: Some(PATIENCE), announce: false }
    }

    pub(super) const fn once(timeout: Duration) -> Self {
        Self { repeat: RetryCondition::Never, timeout: Some(timeout), announce: true }
    }

    /// Rules of opening a stream.
    pub(super) const fn stream(timeout: Duration) -> Self {
        Self { repeat: RetryCondition::Read, timeout: Some(timeout), announce: false }
    }

    const fn is_change(self) -> bool {
        matches!(self.repeat, RetryCondition::Write | RetryCondition::Unsent)
    }

    fn allows_repeat(self, failure: &Failure) -> bool {
        let again = match self.repeat {
            RetryCondition::Read | RetryCondition::Write => true,
            RetryCondition::Unsent => !failure.maybe_applied,
            RetryCondition::Never => false,
        };
        again && failure.is_passing()
    }
}

/// The waits between tries. Full jitter keeps clients that failed together from returning together.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    retries: u32,
}

impl Backoff {
    /// Returns the wait before the next try, at least as long as the node asked for. `None` after
    /// the last try.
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

    /// Shows the credential of `security`, and checks the node by it.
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
                Failure::unconnected(&self.endpoint, format!("not within {CONNECT_TIMEOUT:?}"))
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
        // A sensitive header would be sent in full with each call. HPACK gives this one away to
        // nobody who cannot guess all of it.
        let authorization = shown.map(MetadataValue::try_from).transpose();
        let authorization = authorization.map_err(|error| failed(error.to_string()))?;
        Ok(OpenConnection { channel, authorization })
    }

    async fn forget(&self) {
        self.open.lock().await.take();
    }
}

impl Client {
    /// Returns the endpoint in use, with the number of its turn.
    fn peer(&self) -> (usize, &Peer) {
        let turn = self.turn.load(Ordering::Relaxed);
        (turn, &self.peers[turn % self.peers.len()])
    }

    /// Ends a turn, unless another call already did.
    fn leave(&self, turn: usize) {
        let (next, order) = (turn.wrapping_add(1), Ordering::Relaxed);
        let _ = self.turn.compare_exchange(turn, next, order, order);
    }

    /// Returns the endpoint that calls go to.
    pub(super) fn endpoint(&self) -> &Endpoint {
        &self.peer().1.endpoint
    }

    /// Drops the connection in use and turns to the next endpoint.
    pub(super) async fn move_on(&self) {
        let (turn, peer) = self.peer();
        peer.forget().await;
        self.leave(turn);
    }

    /// Sends `message` until it is answered, must not be sent again, or the time is over.
    pub(super) async fn call<M, A, C, F>(
        &self,
        calling: CallPolicy,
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
        self.until_answered(calling, &send).await?;
        Ok(answer.lock().take().expect("a try that succeeds keeps its answer"))
    }

    /// Makes the tries of a call. It knows no messages, so all methods share its code.
    async fn until_answered(&self, calling: CallPolicy, send: &Sender<'_>) -> Result<(), Failure> {
        let deadline = calling.timeout.map(|timeout| Instant::now() + timeout);
        let (mut waits, mut maybe_applied) = (Backoff::default(), false);
        let (mut unheard, give_up) = (0, self.connects_within.map(|time| Instant::now() + time));
        loop {
            let (turn, peer) = self.peer();
            let mut failure = match Self::attempt(peer, calling, deadline, send).await {
                Ok(()) => return Ok(()),
                Err(failure) => failure,
            };
            if failure.is_transport() {
                peer.forget().await;
            }
            maybe_applied |= failure.maybe_applied;
            if calling.is_change() {
                failure = failure.of_change(maybe_applied);
            }
            if !calling.allows_repeat(&failure) {
                return Err(failure);
            }
            self.leave(turn);
            unheard = if failure.is_unconnected() { unheard + 1 } else { 0 };
            let Some(mut wait) = waits.next(&failure) else { return Err(failure) };
            if let Some(give_up) = give_up.filter(|_| unheard >= self.peers.len()) {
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
        calling: CallPolicy,
        deadline: Option<Instant>,
        send: &Sender<'_>,
    ) -> Result<(), Failure> {
        let OpenConnection { channel, authorization } = match by(deadline, peer.open()).await {
            Some(open) => open?,
            None => return Err(Failure::unconnected(&peer.endpoint, "the time is over")),
        };
        let late = || {
            let timeout = calling.timeout.unwrap_or_default();
            Failure::late(&peer.endpoint, timeout, calling.is_change())
        };
        let mut request = Request::new(());
        if let Some(authorization) = authorization {
            request.metadata_mut().insert("authorization", authorization);
        }
        if let Some(deadline) = deadline.filter(|_| calling.announce) {
            request.set_timeout(deadline.saturating_duration_since(Instant::now()));
        }
        match by(deadline, send(channel, request)).await {
            Some(Ok(())) => Ok(()),
            Some(Err(status)) if Failure::is_own_deadline(&status) => Err(late()),
            Some(Err(status)) => Err(Failure::of_status(&status, &peer.endpoint)),
            None => Err(late()),
        }
    }
}

/// Awaits `work` until `deadline`; `None` when it passed.
async fn by<T>(deadline: Option<Instant>, work: impl Future<Output = T>) -> Option<T> {
    match deadline {
        Some(deadline) => timeout_at(deadline, work).await.ok(),
        None => Some(work.await),
    }
}
