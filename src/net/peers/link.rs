//! The client side of a lane (an ordered peer channel) to one node: pipelines calls in order over
//! one stream, and matches replies by id.
//!
//! ```text
//! call -> waiting -> (batched when the stream is writable) -> in flight -> reply
//!            |                                                  |
//!            +- not written: Unreachable                        +- broken or timed out: Lost
//! ```
//!
//! * A call's position in the order and its timeout are both fixed when the call is made.
//! * At most [`IN_FLIGHT_BYTES_MAX`] bytes are in flight. Further calls are queued, up to
//!   [`WAITING_BYTES_MAX`] bytes.
//! * The stream is opened on demand, and reopened after it breaks. While the node is
//!   unreachable, calls fail immediately and reconnects use exponential backoff. An incoming stream
//!   cuts the backoff short, because it may come from the node that was unreachable.
//! * A stream is closed if a call times out and no reply has arrived for [`STALL`], unless
//!   it carries a long transfer ([`LONG_CALL`]).
//! * A stream that reaches the server's age limit is drained without losing messages: it stops
//!   writing, waits for the outstanding replies, and is then replaced.
//!
//! Locking: `state` is a leaf lock, and is never held across an await.

use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt as _};
use kvstore_core::cluster::NodeName;
use kvstore_storage::util::time::{Clock as _, SystemClock, Timestamp};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::Status;

use super::batch::{Batch, FRAME_OVERHEAD_BYTES, wake_after_other_tasks};
use super::dial::{
    DialError, DirectStream, dial, dial_direct, dial_for_data, dial_source, with_dial_timeout,
};
use super::grpc::SentBytes;
use super::local::LocalPeer;
use super::rejection::describe;
use super::round_trip::RoundTrip;
use crate::Endpoint;
use crate::peers::transport::{Failure, IN_FLIGHT_BYTES_MAX, Lane};
use crate::proto::raft::{ExchangeRequest, ExchangeResponse, Frame};

/// When a call times out, the stream is closed if it has delivered no reply to any call for this
/// long.
const STALL: Duration = Duration::from_secs(2);

/// A call that may wait for longer than this is a transfer whose sender supervises its progress. On a
/// narrow link, such a call can delay every reply.
const LONG_CALL: Duration = Duration::from_mins(1);

/// Maximum total size of queued calls, excluding those in flight. Beyond it, calls fail
/// immediately.
const WAITING_BYTES_MAX: usize = 2 * IN_FLIGHT_BYTES_MAX;

/// The initial reconnect backoff, which doubles after each failure.
const BACKOFF_INITIAL: Duration = Duration::from_millis(50);

/// The maximum reconnect backoff.
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// The control lane's maximum backoff for each member of the cluster, while the peer is down. A
/// wiped peer waits only briefly for a handshake before it bootstraps a new cluster (`bootstrap`),
/// so the fewer nodes can send one, the more often each node must try.
const BACKOFF_PER_MEMBER: Duration = Duration::from_millis(40);

/// A lane (ordered channel) to one node. Dropping the link closes the lane, and in-flight calls
/// fail with `Failure::Lost`.
pub(super) struct Link {
    shared: Arc<Shared>,
    task: AbortHandle,
}

struct Shared {
    local: Arc<LocalPeer>,
    node: NodeName,
    lane: Lane,
    sent: Arc<SentBytes>,
    state: Mutex<State>,
    /// Notified when a call is queued.
    wanted: Notify,
    /// Notified when the open stream has stalled.
    stalled: Notify,
}

struct State {
    phase: Phase,
    /// Calls that are not written yet, in order.
    waiting: VecDeque<Call>,
    waiting_bytes: usize,
    /// Calls that were written and await a reply, by id.
    in_flight: HashMap<u64, SentCall>,
    in_flight_bytes: usize,
    /// The size of all answered calls and their replies.
    delivered_bytes: u64,
    next_id: u64,
    /// A counter that identifies the current stream. It is incremented whenever a stream ends, so
    /// that an old stream can detect that it must stop writing.
    streams: u64,
    /// The time since which the link has been waiting for replies without receiving any.
    silent_since: Instant,
    round_trip: RoundTrip,
    /// The peer's wall time at its last keepalive, and when that was. An offset would be wrong after a
    /// step of this node's wall clock.
    peer_clock: Option<(Timestamp, Instant)>,
    /// The waker of a stream that waits for something to write.
    writer: Option<Waker>,
    /// True if the last connection attempt failed.
    failed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Phase {
    /// There is no stream, and none is needed.
    Idle,
    /// A stream is being opened.
    Connecting,
    /// The current stream is open.
    Open,
    /// The current stream accepts no more calls, and is waiting for outstanding replies.
    Draining,
    /// Connecting failed for the given reason, and will be retried after a backoff.
    Down(String),
    /// The lane is closed.
    Closed,
}

type Reply = oneshot::Sender<Result<Bytes, Failure>>;

struct Call {
    id: u64,
    message: Bytes,
    traced: Bytes,
    reply: Reply,
    deadline: Instant,
}

/// A call that awaits its reply.
struct SentCall {
    reply: Reply,
    bytes: usize,
    deadline: Instant,
}

impl Call {
    fn bytes(&self) -> usize {
        self.message.len() + self.traced.len() + FRAME_OVERHEAD_BYTES
    }
}

impl Link {
    /// Creates a link for `lane` to `node`. Its task runs on `runtime`, and `sent` counts its
    /// bytes.
    pub(super) fn new(
        local: Arc<LocalPeer>,
        node: NodeName,
        lane: Lane,
        sent: Arc<SentBytes>,
        runtime: &Handle,
    ) -> Self {
        let state = State {
            phase: Phase::Idle,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            in_flight: HashMap::new(),
            in_flight_bytes: 0,
            delivered_bytes: 0,
            next_id: 0,
            streams: 0,
            silent_since: Instant::now(),
            round_trip: RoundTrip::new(),
            peer_clock: None,
            writer: None,
            failed: false,
        };
        let shared = Arc::new(Shared {
            local,
            node,
            lane,
            sent,
            state: Mutex::new(state),
            wanted: Notify::new(),
            stalled: Notify::new(),
        });
        let task = runtime.spawn(run(Arc::clone(&shared))).abort_handle();
        Self { shared, task }
    }

    /// True if the link's stream is open or draining.
    pub(super) fn is_open(&self) -> bool {
        matches!(self.shared.state.lock().phase, Phase::Open | Phase::Draining)
    }

    /// True if no stream is open or being opened.
    pub(super) fn is_idle(&self) -> bool {
        self.shared.state.lock().phase == Phase::Idle
    }

    /// True if the last completed attempt to open a stream failed. Stays true while a retry is in
    /// progress.
    pub(super) fn is_down(&self) -> bool {
        self.shared.state.lock().failed
    }

    pub(super) fn delivered_bytes(&self) -> u64 {
        self.shared.state.lock().delivered_bytes
    }

    /// Returns the recent round-trip time.
    pub(super) fn round_trip(&self) -> Option<Duration> {
        self.shared.state.lock().round_trip.get()
    }

    /// Returns how many seconds the peer's clock is ahead of this node's. The offset is only
    /// measured on a direct lane (a peer connection without HTTP/2).
    pub(super) fn clock_offset(&self) -> Option<f64> {
        let (reported, at) = self.shared.state.lock().peer_clock?;
        let (theirs, ours) = (reported.saturating_add(at.elapsed()), SystemClock.now());
        let (ahead, behind) = (theirs.saturating_since(ours), ours.saturating_since(theirs));
        Some(ahead.as_secs_f64() - behind.as_secs_f64())
    }

    /// Queues a message and returns a future for its reply, as specified by
    /// [`Transport::call_for`](crate::peers::transport::Transport::call_for).
    pub(super) fn call(
        &self,
        message: Bytes,
        traced: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, Failure>> {
        let deadline = Instant::now() + timeout;
        let (waiter, reply) = match self.shared.enqueue(message, traced, deadline) {
            Ok(queued) => queued,
            Err(failure) => return Box::pin(std::future::ready(Err(failure))),
        };
        Box::pin(async move {
            match timeout_at(deadline, reply).await {
                Ok(Ok(result)) => result,
                Ok(Err(_)) => {
                    Err(Failure::Lost(waiter.shared.error_message("the peer channel was closed")))
                }
                Err(_) => Err(waiter.timeout_failure(timeout)),
            }
        })
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.task.abort();
        self.shared.end(Phase::Closed, &self.shared.error_message("the local node is stopping"));
    }
}

/// A guard for a pending call. Dropping it cancels the call if it has not been written yet.
struct Waiter {
    shared: Arc<Shared>,
    id: u64,
}

impl Waiter {
    /// Returns the failure for a call that timed out. If the stream has stalled, also signals the
    /// link's task to close it.
    fn timeout_failure(&self, timeout: Duration) -> Failure {
        let mut state = self.shared.state.lock();
        if state.remove_queued(self.id) {
            let why = format!("the message could not be sent within {timeout:?}");
            return Failure::Unreachable(self.shared.error_message(&why));
        }
        if state.is_stalled() {
            self.shared.stalled.notify_one();
        }
        Failure::Lost(self.shared.error_message(&format!("no reply within {timeout:?}")))
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.shared.state.lock().remove_queued(self.id);
    }
}

impl Shared {
    fn error_message(&self, why: &str) -> String {
        format!("node {}: {why}", self.node)
    }

    fn enqueue(
        self: &Arc<Self>,
        message: Bytes,
        traced: Bytes,
        deadline: Instant,
    ) -> Result<(Waiter, oneshot::Receiver<Result<Bytes, Failure>>), Failure> {
        if message.len() > IN_FLIGHT_BYTES_MAX {
            let why = format!(
                "a message has {} bytes, at most {IN_FLIGHT_BYTES_MAX} are allowed",
                message.len()
            );
            return Err(Failure::Unreachable(self.error_message(&why)));
        }
        let mut state = self.state.lock();
        match &state.phase {
            Phase::Down(why) => return Err(Failure::Unreachable(why.clone())),
            Phase::Closed => {
                return Err(Failure::Unreachable(self.error_message("the peer channel is closed")));
            }
            Phase::Idle | Phase::Connecting | Phase::Open | Phase::Draining => {}
        }
        if state.waiting_bytes >= WAITING_BYTES_MAX {
            let why =
                format!("the send queue is full: {} bytes are already queued", state.waiting_bytes);
            return Err(Failure::Unreachable(self.error_message(&why)));
        }
        let id = state.next_id;
        state.next_id += 1;
        let (sender, receiver) = oneshot::channel();
        let call = Call { id, message, traced, reply: sender, deadline };
        state.waiting_bytes += call.bytes();
        state.waiting.push_back(call);
        if let Some(writer) = state.writer.take() {
            writer.wake();
        }
        drop(state);
        self.wanted.notify_one();
        Ok((Waiter { shared: Arc::clone(self), id }, receiver))
    }

    /// Returns true if a stream should be opened now, either because a call is queued or because
    /// the previous stream failed (`broke` is true). Sets the phase accordingly.
    fn begin(&self, broke: bool) -> bool {
        let mut state = self.state.lock();
        let wanted = broke || !state.waiting.is_empty();
        state.phase = if wanted { Phase::Connecting } else { Phase::Idle };
        wanted
    }

    /// Marks the stream as open and wakes the writer.
    fn open(&self) {
        let mut state = self.state.lock();
        state.phase = Phase::Open;
        state.failed = false;
        if let Some(writer) = state.writer.take() {
            writer.wake();
        }
    }

    /// Records a timestamp that the peer sent about half a round trip ago.
    fn note_clock(&self, theirs: Timestamp) {
        let mut state = self.state.lock();
        let way = state.round_trip.get().unwrap_or_default() / 2;
        state.peer_clock = Some((theirs.saturating_add(way), Instant::now()));
    }

    /// Delivers replies to their callers.
    fn complete(&self, frames: Vec<Frame>) {
        let mut state = self.state.lock();
        state.silent_since = Instant::now();
        for frame in frames {
            state.round_trip.end(frame.id);
            if let Some(SentCall { reply, bytes, .. }) = state.in_flight.remove(&frame.id) {
                state.in_flight_bytes -= bytes;
                state.delivered_bytes += (bytes + frame.message.len()) as u64;
                // The caller may have dropped its future.
                let _ = reply.send(Ok(frame.message));
            }
        }
        if !state.waiting.is_empty()
            && let Some(writer) = state.writer.take()
        {
            writer.wake();
        }
    }

    /// Ends the current stream. Calls that were written fail as `Lost`, and queued calls as
    /// `Unreachable`.
    fn end(&self, phase: Phase, why: &str) {
        let mut state = self.state.lock();
        state.failed |= matches!(phase, Phase::Down(_));
        state.phase = phase;
        state.streams += 1;
        (state.in_flight_bytes, state.waiting_bytes) = (0, 0);
        state.round_trip.give_up();
        state.peer_clock = None;
        state.writer = None;
        let (waiting, in_flight) =
            (std::mem::take(&mut state.waiting), std::mem::take(&mut state.in_flight));
        drop(state);
        for SentCall { reply, .. } in in_flight.into_values() {
            let _ = reply.send(Err(Failure::Lost(why.to_owned())));
        }
        for call in waiting {
            let _ = call.reply.send(Err(Failure::Unreachable(why.to_owned())));
        }
    }

    /// If the stream is draining and all outstanding replies have arrived, ends the stream and
    /// returns true.
    fn drained(&self) -> bool {
        let mut state = self.state.lock();
        let drained = state.phase == Phase::Draining && state.in_flight.is_empty();
        if drained {
            state.streams += 1;
        }
        drained
    }
}

impl State {
    fn is_stalled(&self) -> bool {
        let soon = Instant::now() + LONG_CALL;
        let waits_longer = |call: &SentCall| call.deadline > soon && !call.reply.is_closed();
        !self.in_flight.is_empty()
            && self.silent_since.elapsed() >= STALL
            && !self.in_flight.values().any(waits_longer)
    }

    /// Removes a call from the queue. Returns false if it was already written.
    fn remove_queued(&mut self, id: u64) -> bool {
        let found = self.waiting.binary_search_by_key(&id, |call| call.id);
        let Some(call) = found.ok().and_then(|position| self.waiting.remove(position)) else {
            return false;
        };
        self.waiting_bytes -= call.bytes();
        true
    }

    /// Takes the next batch of calls to write. The batch is empty if no call is queued or the
    /// in-flight limit is reached.
    fn take_batch(&mut self) -> Batch {
        let mut batch = Batch::default();
        while let Some(call) = self.waiting.front() {
            let bytes = call.bytes();
            let fits =
                self.in_flight_bytes == 0 || self.in_flight_bytes + bytes <= IN_FLIGHT_BYTES_MAX;
            if !fits || !batch.has_room_for(bytes) {
                break;
            }
            let Some(Call { id, message, traced, reply, deadline }) = self.waiting.pop_front()
            else {
                break;
            };
            if self.in_flight.is_empty() {
                self.silent_since = Instant::now();
            }
            self.waiting_bytes -= bytes;
            self.in_flight_bytes += bytes;
            self.in_flight.insert(id, SentCall { reply, bytes, deadline });
            self.round_trip.begin(id);
            batch.extend([Frame { id, message, traced }]);
        }
        batch
    }
}

/// The outgoing half of one stream, which yields batches of calls.
struct Outgoing {
    shared: Arc<Shared>,
    stream: u64,
    /// The time after which the stream stops writing, so that it can be replaced.
    until: Option<Instant>,
    /// True if the stream has already yielded (returned `Pending`) before the next batch. It yields
    /// once per batch, so that other tasks can add more calls to the batch.
    gathered: bool,
}

impl Stream for Outgoing {
    type Item = ExchangeRequest;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<ExchangeRequest>> {
        let this = self.get_mut();
        let mut state = this.shared.state.lock();
        if state.streams != this.stream {
            return Poll::Ready(None);
        }
        match state.phase {
            Phase::Connecting => {}
            Phase::Open if this.until.is_some_and(|until| Instant::now() >= until) => {
                state.phase = Phase::Draining;
                return Poll::Ready(None);
            }
            Phase::Open if !state.waiting.is_empty() && !this.gathered => {
                this.gathered = true;
                wake_after_other_tasks(context);
                return Poll::Pending;
            }
            Phase::Open => {
                this.gathered = false;
                let batch = state.take_batch();
                if !batch.is_empty() {
                    this.shared.sent.count_messages(batch.bytes());
                    let frames = batch.into_frames();
                    this.shared.sent.requests.count_batch(frames.len());
                    return Poll::Ready(Some(ExchangeRequest { frames }));
                }
            }
            Phase::Idle | Phase::Draining | Phase::Down(_) | Phase::Closed => {
                return Poll::Ready(None);
            }
        }
        state.writer = Some(context.waker().clone());
        Poll::Pending
    }
}

/// How a stream ended.
enum StreamEnd {
    /// The stream ended after all outstanding replies had arrived. A new stream may be opened
    /// immediately.
    Drained,
    /// The stream broke for the given reason. The flag is true if it delivered at least one reply.
    Broken(String, bool),
}

/// Opens and serves successive streams for the lifetime of the lane.
async fn run(shared: Arc<Shared>) {
    let mut wait = BACKOFF_INITIAL;
    let mut last = None;
    // The number of consecutive failed attempts, used to rotate through the node's addresses.
    let mut misses = 0;
    // Reconnect immediately after a stream breaks, to detect quickly whether the peer is down.
    let mut broke = false;
    loop {
        while !shared.begin(std::mem::take(&mut broke)) {
            shared.wanted.notified().await;
        }
        let places = shared.local.endpoints_of(&shared.node);
        let Some(mut endpoint) = places.get(misses % places.len().max(1)).cloned() else {
            let why = shared.error_message("the peer's address is not known");
            shared.end(Phase::Down(why.clone()), &why);
            sleep(BACKOFF_MAX).await;
            continue;
        };
        let why = match connect(&shared, &mut endpoint).await {
            Ok((replies, address)) => {
                let _guard = shared.local.crash_detector.track_stream(&shared.node, Some(address));
                misses = 0;
                shared.local.answered(&shared.node, &endpoint);
                if last.take().is_some() {
                    tracing::info!(node = %shared.node, lane = ?shared.lane, "reconnected to peer");
                }
                match serve(&shared, &endpoint, replies).await {
                    StreamEnd::Drained => continue,
                    StreamEnd::Broken(why, replied) => {
                        if replied {
                            wait = BACKOFF_INITIAL;
                            broke = true;
                            shared.end(Phase::Idle, &shared.error_message(&why));
                            continue;
                        }
                        why
                    }
                }
            }
            Err(DialError::Unreachable(why)) if shared.lane == Lane::Control => {
                let members = u32::try_from(shared.local.addresses().len()).unwrap_or(u32::MAX);
                wait = wait.min(BACKOFF_PER_MEMBER * members).max(BACKOFF_INITIAL);
                why
            }
            Err(error) => error.to_string(),
        };
        let why = format!("node {} at {endpoint}: {why}", shared.node);
        // Log only the first failure, until the node is reachable again.
        if last.is_none() {
            tracing::warn!(lane = ?shared.lane, "no connection to {why}");
            last = Some(());
        }
        misses += 1;
        shared.end(Phase::Down(why.clone()), &why);
        let may_be_back = async {
            shared.local.peer_connected.notified().await;
            sleep(BACKOFF_INITIAL).await;
        };
        tokio::select! {
            () = may_be_back => {}
            () = sleep(wait.mul_f64(rand::random_range(0.5..=1.0))) => {}
            () = shared.local.wait_for_address_change(&shared.node, &places) => misses = 0,
        }
        wait = BACKOFF_MAX.min(wait * 2);
    }
}

type Replies = BoxStream<'static, Result<ExchangeResponse, Status>>;

/// Opens a stream, and returns its replies and the peer's socket address. Prefers a direct lane (no
/// HTTP/2), and falls back to gRPC. Replaces `endpoint` if the peer's source address responds first.
async fn connect(
    shared: &Arc<Shared>,
    endpoint: &mut Endpoint,
) -> Result<(Replies, SocketAddr), DialError> {
    let outgoing = |age: Option<Duration>| Outgoing {
        shared: Arc::clone(shared),
        stream: shared.state.lock().streams,
        until: age.map(|age| Instant::now() + age),
        gathered: false,
    };

    let direct = tokio::select! {
        direct = dial_direct(&shared.local, &shared.node, endpoint) => direct?,
        (source, direct) = Box::pin(dial_source(&shared.local, &shared.node, endpoint)) => {
            *endpoint = source;
            Some(direct)
        }
    };
    if let Some(direct) = direct {
        let DirectStream { mut reader, mut writer, peer, address } = direct;
        let (calls, noting) = (outgoing(peer.stream_age).map(Ok), Arc::clone(shared));
        reader.set_clock_callback(move |theirs| noting.note_clock(theirs));
        // Polling the reply stream also drives the writes, so one task does both.
        let sending = stream::once(async move { writer.send_all(calls).await });
        let sending = sending.filter_map(|sent| std::future::ready(sent.err().map(Err)));
        let replies = stream::poll_fn(move |context| reader.poll_message(context));
        return Ok((stream::select(replies, sending).boxed(), address));
    }

    let dialled = match shared.lane {
        Lane::Control => dial(&shared.local, Some(&shared.node), endpoint).await?,
        Lane::Entries | Lane::Callers => {
            dial_for_data(&shared.local, &shared.node, endpoint).await?
        }
    };
    let request = dialled.request(outgoing(dialled.peer.stream_age));
    let mut client = dialled.client;
    let replies = with_dial_timeout(async { Ok(client.exchange(request).await?) }).await?;
    Ok((replies.into_inner().boxed(), dialled.address))
}

/// Delivers replies until the stream ends.
async fn serve(shared: &Arc<Shared>, endpoint: &Endpoint, mut replies: Replies) -> StreamEnd {
    shared.open();
    let mut moved = pin!(shared.local.wait_for_address_removal(&shared.node, endpoint));
    let mut replied = false;
    let why = loop {
        tokio::select! {
            reply = replies.next() => match reply.transpose() {
                Ok(Some(response)) => {
                    replied = true;
                    shared.sent.responses.count_batch(response.frames.len());
                    shared.complete(response.frames);
                }
                Ok(None) if shared.drained() => return StreamEnd::Drained,
                Ok(None) => break "the peer closed the stream".to_owned(),
                Err(status) => break describe(&status),
            },
            () = shared.stalled.notified() => {
                if shared.state.lock().is_stalled() {
                    break format!("no data received for {STALL:?}");
                }
            }
            () = &mut moved => break "the peer's address has changed".to_owned(),
        }
    };
    StreamEnd::Broken(why, replied)
}

#[cfg(test)]
impl Link {
    /// Returns the number of bytes in flight and the number of queued calls.
    pub(super) fn load(&self) -> (usize, usize) {
        let state = self.shared.state.lock();
        (state.in_flight_bytes, state.waiting.len())
    }
}
