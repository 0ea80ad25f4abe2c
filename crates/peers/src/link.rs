//! The sending end of a lane to one node: one stream carries calls in order, and replies come back
//! by number.
//!
//! ```text
//! call -> waiting -> (a batch, when the stream takes one) -> in flight -> reply
//!            |                                                  |
//!            +- not written: Unreachable                        +- stream broke, or late: Lost
//! ```
//!
//! * The moment of a call decides its position in the order. Its timeout runs from that moment,
//!   too.
//! * Messages of at most [`IN_FLIGHT_BYTES_MAX`] are in flight. Above that calls wait, but no more
//!   than [`WAITING_BYTES_MAX`] of them.
//! * The stream is made when a call waits, and after it broke. While it cannot be made, calls fail
//!   at once, and attempts have pauses between them.
//! * A stream is given up if a call is late and nothing came back for [`STALL`].
//! * A stream that reaches the age limit of the callee ends without a loss: it writes no more and
//!   waits for replies. Then a new one is made.
//!
//! Lock: `state`, a leaf; never held across an await.

use std::collections::{HashMap, VecDeque};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt as _};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::Status;

use super::batch::{Batch, FRAME_OVERHEAD_BYTES};
use super::dial::{DialError, DirectStream, dial, dial_direct, within};
use super::grpc::SentBytes;
use super::local::LocalPeer;
use super::rejection::describe;
use super::round_trip::RoundTrip;
use crate::cluster::NodeName;
use crate::net::Endpoint;
use crate::proto::raft::{ExchangeRequest, ExchangeResponse, Frame};
use crate::transport::{Failure, IN_FLIGHT_BYTES_MAX, Lane};
use crate::util::time::{Clock as _, SystemClock, Timestamp};

/// A late call ends the stream after this silence.
const STALL: Duration = Duration::from_secs(2);

/// Most bytes of calls that wait to be written. Above that they fail at once. Calls in flight do
/// not count.
const WAITING_BYTES_MAX: usize = 2 * IN_FLIGHT_BYTES_MAX;

/// Pause after the first failure to make a stream. It doubles each time.
const WAIT_FIRST: Duration = Duration::from_millis(50);

/// Longest pause between two attempts.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// A lane to one node. Dropping it ends it, and calls in flight are lost.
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
    /// Wakes when a call waits.
    wanted: Notify,
    /// Wakes when the open stream has stalled.
    stalled: Notify,
}

struct State {
    phase: Phase,
    /// Calls that are not written yet, in order.
    waiting: VecDeque<Call>,
    waiting_bytes: usize,
    /// Calls that were written, by number.
    in_flight: HashMap<u64, (Reply, usize)>,
    in_flight_bytes: usize,
    next_id: u64,
    /// The number of streams that were made, which is that of the newest.
    streams: u64,
    /// The moment since which nothing came back although calls are in flight.
    silent_since: Instant,
    round_trip: RoundTrip,
    /// Seconds by which the node's time of day is ahead, as its last sign of life told.
    clock_offset: Option<f64>,
    /// The waker of a stream that waits for something to write.
    writer: Option<Waker>,
    /// True if the last attempt to make a stream has failed.
    failed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Phase {
    /// There is no stream, and none is needed.
    Idle,
    /// A stream is being made.
    Connecting,
    /// The newest stream is open.
    Open,
    /// The newest stream takes no more calls, and waits for replies.
    Draining,
    /// The stream could not be made, for this reason. The next attempt follows soon.
    Down(String),
    /// The lane has ended.
    Closed,
}

type Reply = oneshot::Sender<Result<Bytes, Failure>>;

struct Call {
    id: u64,
    message: Bytes,
    traced: Bytes,
    reply: Reply,
}

impl Call {
    fn bytes(&self) -> usize {
        self.message.len() + self.traced.len() + FRAME_OVERHEAD_BYTES
    }
}

impl Link {
    /// The lane `lane` to `node`. Its task runs on `runtime`, and `sent` counts its bytes.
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
            next_id: 0,
            streams: 0,
            silent_since: Instant::now(),
            round_trip: RoundTrip::new(),
            clock_offset: None,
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

    /// True if its stream is open.
    pub(super) fn is_open(&self) -> bool {
        matches!(self.shared.state.lock().phase, Phase::Open | Phase::Draining)
    }

    /// True if it has no stream and makes none.
    pub(super) fn is_idle(&self) -> bool {
        self.shared.state.lock().phase == Phase::Idle
    }

    /// True if the last attempt to open a stream has failed, even while the next one runs.
    pub(super) fn is_down(&self) -> bool {
        self.shared.state.lock().failed
    }

    /// The time that a message and its reply were on their way lately.
    pub(super) fn round_trip(&self) -> Option<Duration> {
        self.shared.state.lock().round_trip.get()
    }

    /// Seconds by which the node's time of day is ahead of this one's. Only a direct lane knows it.
    pub(super) fn clock_offset(&self) -> Option<f64> {
        self.shared.state.lock().clock_offset
    }

    /// See [`Transport::call_for`](crate::transport::Transport::call_for).
    pub(super) fn call(
        &self,
        message: Bytes,
        traced: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, Failure>> {
        let deadline = Instant::now() + timeout;
        let (waiter, reply) = match self.shared.enqueue(message, traced) {
            Ok(queued) => queued,
            Err(failure) => return Box::pin(std::future::ready(Err(failure))),
        };
        Box::pin(async move {
            match timeout_at(deadline, reply).await {
                Ok(Ok(result)) => result,
                Ok(Err(_)) => Err(Failure::Lost(waiter.shared.sentence("the lane was closed"))),
                Err(_) => Err(waiter.late(timeout)),
            }
        })
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.task.abort();
        self.shared.end(Phase::Closed, &self.shared.sentence("the node stops"));
    }
}

/// A caller that waits for a reply. Dropping it takes the call back, if that was not written.
struct Waiter {
    shared: Arc<Shared>,
    id: u64,
}

impl Waiter {
    /// The failure of a call whose time is over.
    fn late(&self, timeout: Duration) -> Failure {
        let mut state = self.shared.state.lock();
        if state.take_back(self.id) {
            let why = format!("it took no message within {timeout:?}");
            return Failure::Unreachable(self.shared.sentence(&why));
        }
        if !state.in_flight.is_empty() && state.silent_since.elapsed() >= STALL {
            self.shared.stalled.notify_one();
        }
        Failure::Lost(self.shared.sentence(&format!("no reply within {timeout:?}")))
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.shared.state.lock().take_back(self.id);
    }
}

impl Shared {
    fn sentence(&self, why: &str) -> String {
        format!("node {}: {why}", self.node)
    }

    fn enqueue(
        self: &Arc<Self>,
        message: Bytes,
        traced: Bytes,
    ) -> Result<(Waiter, oneshot::Receiver<Result<Bytes, Failure>>), Failure> {
        if message.len() > IN_FLIGHT_BYTES_MAX {
            let why = format!(
                "a message has {} bytes, at most {IN_FLIGHT_BYTES_MAX} are taken",
                message.len()
            );
            return Err(Failure::Unreachable(self.sentence(&why)));
        }
        let mut state = self.state.lock();
        match &state.phase {
            Phase::Down(why) => return Err(Failure::Unreachable(why.clone())),
            Phase::Closed => {
                return Err(Failure::Unreachable(self.sentence("the lane is closed")));
            }
            Phase::Idle | Phase::Connecting | Phase::Open | Phase::Draining => {}
        }
        if state.waiting_bytes >= WAITING_BYTES_MAX {
            let why = format!("{} bytes wait for it already", state.waiting_bytes);
            return Err(Failure::Unreachable(self.sentence(&why)));
        }
        let id = state.next_id;
        state.next_id += 1;
        let (sender, receiver) = oneshot::channel();
        let call = Call { id, message, traced, reply: sender };
        state.waiting_bytes += call.bytes();
        state.waiting.push_back(call);
        if let Some(writer) = state.writer.take() {
            writer.wake();
        }
        drop(state);
        self.wanted.notify_one();
        Ok((Waiter { shared: Arc::clone(self), id }, receiver))
    }

    /// True if a stream has to be made now: if a call waits, or the last stream `broke`.
    fn begin(&self, broke: bool) -> bool {
        let mut state = self.state.lock();
        let wanted = broke || !state.waiting.is_empty();
        state.phase = if wanted { Phase::Connecting } else { Phase::Idle };
        wanted
    }

    /// Notes that the stream is open, so that calls may be written.
    fn open(&self) {
        let mut state = self.state.lock();
        state.phase = Phase::Open;
        state.failed = false;
        if let Some(writer) = state.writer.take() {
            writer.wake();
        }
    }

    /// Notes the time of day that the node has sent half a round trip ago.
    fn note_clock(&self, theirs: Timestamp) {
        let mut state = self.state.lock();
        let way = state.round_trip.get().unwrap_or_default() / 2;
        let (theirs, ours) = (theirs.saturating_add(way), SystemClock.now());
        let (ahead, behind) = (theirs.saturating_since(ours), ours.saturating_since(theirs));
        state.clock_offset = Some(ahead.as_secs_f64() - behind.as_secs_f64());
    }

    /// Hands out replies.
    fn complete(&self, frames: Vec<Frame>) {
        let mut state = self.state.lock();
        state.silent_since = Instant::now();
        for frame in frames {
            state.round_trip.end(frame.id);
            if let Some((reply, bytes)) = state.in_flight.remove(&frame.id) {
                state.in_flight_bytes -= bytes;
                // The caller may have gone.
                let _ = reply.send(Ok(frame.message));
            }
        }
        if !state.waiting.is_empty()
            && let Some(writer) = state.writer.take()
        {
            writer.wake();
        }
    }

    /// Notes that the stream has ended. Calls that were written are lost; the others were certainly
    /// not delivered.
    fn end(&self, phase: Phase, why: &str) {
        let mut state = self.state.lock();
        state.failed |= matches!(phase, Phase::Down(_));
        state.phase = phase;
        state.streams += 1;
        (state.in_flight_bytes, state.waiting_bytes) = (0, 0);
        state.round_trip.give_up();
        state.clock_offset = None;
        state.writer = None;
        let (waiting, in_flight) =
            (std::mem::take(&mut state.waiting), std::mem::take(&mut state.in_flight));
        drop(state);
        for (reply, _) in in_flight.into_values() {
            let _ = reply.send(Err(Failure::Lost(why.to_owned())));
        }
        for call in waiting {
            let _ = call.reply.send(Err(Failure::Unreachable(why.to_owned())));
        }
    }

    /// Ends a draining stream once all replies are there.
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
    /// Takes back a call. Returns false if it was written already.
    fn take_back(&mut self, id: u64) -> bool {
        let found = self.waiting.binary_search_by_key(&id, |call| call.id);
        let Some(call) = found.ok().and_then(|position| self.waiting.remove(position)) else {
            return false;
        };
        self.waiting_bytes -= call.bytes();
        true
    }

    /// The next calls to write. Empty if none waits, or too much is in flight.
    fn take_batch(&mut self) -> Batch {
        let mut batch = Batch::default();
        while let Some(call) = self.waiting.front() {
            let bytes = call.bytes();
            let fits =
                self.in_flight_bytes == 0 || self.in_flight_bytes + bytes <= IN_FLIGHT_BYTES_MAX;
            if !fits || !batch.has_room_for(bytes) {
                break;
            }
            let Some(Call { id, message, traced, reply }) = self.waiting.pop_front() else { break };
            if self.in_flight.is_empty() {
                self.silent_since = Instant::now();
            }
            self.waiting_bytes -= bytes;
            self.in_flight_bytes += bytes;
            self.in_flight.insert(id, (reply, bytes));
            self.round_trip.begin(id);
            batch.extend([Frame { id, message, traced }]);
        }
        batch
    }
}

/// The calls that go out over one stream.
struct Outgoing {
    shared: Arc<Shared>,
    stream: u64,
    /// The moment after which it writes no more, so that a new stream is made.
    until: Option<Instant>,
    /// True if it has let other tasks go first, which may have more to send.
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
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            Phase::Open => {
                this.gathered = false;
                let batch = state.take_batch();
                if !batch.is_empty() {
                    this.shared.sent.count_messages(batch.bytes());
                    return Poll::Ready(Some(ExchangeRequest { frames: batch.into_frames() }));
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

/// The end of a stream.
enum StreamEnd {
    /// The stream was drained. A new one may follow at once.
    Drained,
    /// The stream broke, for this reason. True if it had ever brought a reply.
    Broken(String, bool),
}

/// Makes one stream after the other, for as long as the lane exists.
async fn run(shared: Arc<Shared>) {
    let mut wait = WAIT_FIRST;
    let mut last = None;
    // The number of addresses in a row at which the node was not.
    let mut misses = 0;
    // A stream that broke is made anew at once. So this node soon knows if the other one has gone.
    let mut broke = false;
    loop {
        while !shared.begin(std::mem::take(&mut broke)) {
            shared.wanted.notified().await;
        }
        let places = shared.local.places(&shared.node);
        let Some(endpoint) = places.get(misses % places.len().max(1)).cloned() else {
            let why = shared.sentence("its address is not known");
            shared.end(Phase::Down(why.clone()), &why);
            sleep(WAIT_MAX).await;
            continue;
        };
        let why = match connect(&shared, &endpoint).await {
            Ok(replies) => {
                misses = 0;
                shared.local.answered(&shared.node, &endpoint);
                if last.take().is_some() {
                    tracing::info!(node = %shared.node, lane = ?shared.lane, "reached again");
                }
                match serve(&shared, &endpoint, replies).await {
                    StreamEnd::Drained => continue,
                    StreamEnd::Broken(why, replied) => {
                        if replied {
                            wait = WAIT_FIRST;
                            broke = true;
                            shared.end(Phase::Idle, &shared.sentence(&why));
                            continue;
                        }
                        why
                    }
                }
            }
            Err(error) => error.to_string(),
        };
        let why = format!("node {} at {endpoint}: {why}", shared.node);
        // Log it once for each node, until the node is reached again.
        if last.is_none() {
            tracing::warn!(lane = ?shared.lane, "no connection to {why}");
            last = Some(());
        }
        misses += 1;
        shared.end(Phase::Down(why.clone()), &why);
        tokio::select! {
            () = sleep(wait.mul_f64(rand::random_range(0.5..=1.0))) => {}
            () = shared.local.moved(&shared.node, &places) => misses = 0,
        }
        wait = WAIT_MAX.min(wait * 2);
    }
}

type Replies = BoxStream<'static, Result<ExchangeResponse, Status>>;

/// Makes a stream and returns its replies: over a direct lane, or else over gRPC.
async fn connect(shared: &Arc<Shared>, endpoint: &Endpoint) -> Result<Replies, DialError> {
    let outgoing = |age: Option<Duration>| Outgoing {
        shared: Arc::clone(shared),
        stream: shared.state.lock().streams,
        until: age.map(|age| Instant::now() + age),
        gathered: false,
    };
    if let Some(direct) = dial_direct(&shared.local, &shared.node, endpoint).await? {
        let DirectStream { mut reader, mut writer, peer } = direct;
        let (calls, noting) = (outgoing(peer.stream_age).map(Ok), Arc::clone(shared));
        reader.tell_clock(move |theirs| noting.note_clock(theirs));
        // The task that reads replies writes the calls, too.
        let sending = stream::once(async move { writer.send_all(calls).await });
        let sending = sending.filter_map(|sent| std::future::ready(sent.err().map(Err)));
        let replies = stream::poll_fn(move |context| reader.poll_message(context));
        return Ok(stream::select(replies, sending).boxed());
    }
    let dialled = dial(&shared.local, Some(&shared.node), endpoint).await?;
    let request = dialled.request(outgoing(dialled.peer.stream_age));
    let mut client = dialled.client;
    within(async { Ok(client.exchange(request).await?.into_inner().boxed()) }).await
}

/// Hands out replies until the stream ends.
async fn serve(shared: &Arc<Shared>, endpoint: &Endpoint, mut replies: Replies) -> StreamEnd {
    shared.open();
    let mut moved = pin!(shared.local.left(&shared.node, endpoint));
    let mut replied = false;
    let why = loop {
        tokio::select! {
            reply = replies.next() => match reply.transpose() {
                Ok(Some(response)) => {
                    replied = true;
                    shared.complete(response.frames);
                }
                Ok(None) if shared.drained() => return StreamEnd::Drained,
                Ok(None) => break "it ended the stream".to_owned(),
                Err(status) => break describe(&status),
            },
            () = shared.stalled.notified() => {
                let state = shared.state.lock();
                if !state.in_flight.is_empty() && state.silent_since.elapsed() >= STALL {
                    break format!("no sign of life for {STALL:?}");
                }
            }
            () = &mut moved => break "its address has changed".to_owned(),
        }
    };
    StreamEnd::Broken(why, replied)
}

#[cfg(test)]
impl Link {
    /// The bytes of messages that wait for their reply, and the number of calls that are not
    /// written.
    pub(super) fn load(&self) -> (usize, usize) {
        let state = self.shared.state.lock();
        (state.in_flight_bytes, state.waiting.len())
    }
}
