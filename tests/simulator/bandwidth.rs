//! The simulated network's finite bandwidth: a rate limit and a FIFO queue on each direction of a
//! node's interface.
//!
//! A connection sends its messages in order, in segments, and keeps the queue full as loss-based TCP
//! does. Concurrent connections therefore share the bandwidth, and even a heartbeat waits for the
//! length of the queue.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use super::network::NodeIndex;

/// The default length of a queue.
const QUEUE_DELAY: Duration = Duration::from_millis(50);

/// A segment occupies the slower interface for the inverse of this time.
const SEGMENTS_PER_SECOND: u64 = 200;

/// The framing of a message, in bytes.
const HEADER_BYTES: u64 = 16;

/// What one direction of a connection carries. The number identifies the lane.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Payload {
    Requests(u8),
    Replies(u8),
    Files,
}

/// One direction of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Flow {
    pub(super) from: NodeIndex,
    pub(super) to: NodeIndex,
    pub(super) payload: Payload,
}

/// A node's interface with a rate limit.
struct Interface {
    bytes_per_second: u64,
    /// When the outgoing and the incoming queue will be empty.
    busy_until: [Instant; 2],
}

#[derive(Default)]
struct State {
    interfaces: BTreeMap<NodeIndex, Interface>,
    queue_delay: Option<Duration>,
    /// A fair lock for each flow, which keeps its messages in order.
    turns: BTreeMap<Flow, Arc<tokio::sync::Mutex<()>>>,
    sent_bytes: BTreeMap<NodeIndex, u64>,
}

/// The interfaces of all nodes. Clones share their state.
#[derive(Clone, Default)]
pub(super) struct Bandwidth(Arc<Mutex<State>>);

impl Bandwidth {
    pub(super) fn set_limit(&self, node: NodeIndex, bytes_per_second: Option<u64>) {
        let interfaces = &mut self.0.lock().interfaces;
        let busy_until = [Instant::now(); 2];
        match bytes_per_second {
            Some(rate) => interfaces.insert(node, Interface { bytes_per_second: rate, busy_until }),
            None => interfaces.remove(&node),
        };
    }

    pub(super) fn set_queue_delay(&self, delay: Duration) {
        self.0.lock().queue_delay = Some(delay);
    }

    pub(super) fn remove_limits(&self) {
        self.0.lock().interfaces.clear();
    }

    pub(super) fn sent_bytes(&self, node: NodeIndex) -> u64 {
        self.0.lock().sent_bytes.get(&node).copied().unwrap_or(0)
    }

    /// Counts a message. If its flow has a limit, returns a future that transmits the message.
    pub(super) fn send(
        &self,
        flow: Flow,
        bytes: usize,
    ) -> Option<impl Future<Output = ()> + use<>> {
        let mut left = bytes as u64 + HEADER_BYTES;
        let mut state = self.0.lock();
        *state.sent_bytes.entry(flow.from).or_default() += left;
        state.rate(flow)?;

        let turn = Arc::clone(state.turns.entry(flow).or_default());
        let queue_delay = state.queue_delay.unwrap_or(QUEUE_DELAY);
        let shared = Arc::clone(&self.0);
        Some(async move {
            let turn = turn.lock().await;
            let mut finished = Instant::now();
            while left > 0 {
                finished = shared.lock().queue_segment(flow, &mut left);
                if finished > Instant::now() + queue_delay {
                    sleep_until(finished - queue_delay).await;
                }
            }

            drop(turn);
            sleep_until(finished).await;
        })
    }
}

impl State {
    fn rate(&self, flow: Flow) -> Option<u64> {
        let ends = [flow.from, flow.to].map(|node| self.interfaces.get(&node));
        ends.into_iter().flatten().map(|interface| interface.bytes_per_second).min()
    }

    /// Queues the next segment of a message of which `left` bytes remain, and subtracts its size.
    /// Returns when the segment will have passed both interfaces.
    fn queue_segment(&mut self, flow: Flow, left: &mut u64) -> Instant {
        let bytes_max = self.rate(flow).map_or(u64::MAX, |rate| rate.div_ceil(SEGMENTS_PER_SECOND));
        let bytes = bytes_max.min(*left);
        *left -= bytes;

        let now = Instant::now();
        let mut finished = now;
        for (direction, node) in [flow.from, flow.to].into_iter().enumerate() {
            let Some(interface) = self.interfaces.get_mut(&node) else { continue };
            let duration = Duration::from_micros(bytes * 1_000_000 / interface.bytes_per_second);
            let busy_until = &mut interface.busy_until[direction];
            *busy_until = now.max(*busy_until) + duration;
            finished = finished.max(*busy_until);
        }
        finished
    }
}

#[tokio::test(start_paused = true)]
async fn flows_share_the_bandwidth_and_a_small_message_waits_only_for_the_queue() {
    let bandwidth = Bandwidth::default();
    bandwidth.set_limit(0, Some(100_000));
    let started = Instant::now();
    let send = async |to, bytes| {
        let flow = Flow { from: 0, to, payload: Payload::Files };
        bandwidth.send(flow, bytes).expect("node 0 has a limit").await;
        started.elapsed().as_millis()
    };

    let (first, second, small) = futures::join!(send(1, 100_000), send(2, 100_000), send(3, 10));
    assert!((1_900..2_010).contains(&first), "{first}");
    assert!((2_000..2_010).contains(&second), "{second}");
    assert!((50..70).contains(&small), "{small}");
}
