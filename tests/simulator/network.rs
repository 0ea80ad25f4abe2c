//! The simulated network. Every request and reply is delayed and may be dropped. Links can be cut
//! or delayed separately in each direction, and nodes can have a finite bandwidth (`bandwidth`).
//! A link can also lose packets that TCP retransmits (`packet_loss`).
//!
//! It upholds the contract of [`Transport`]: messages on one channel arrive in order and at most
//! once. As on a real network, a lost message shows up as a timeout or a broken connection, and a
//! node that is down refuses connections immediately.
//!
//! A killed process and a firewall cause [`CrashHints`]. Unlike the real transport, this network
//! reports a peer even if only one direction is refused, so false hints are more frequent here.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, OptionFuture};
use kvstore_db::raft::files::{directory_bytes, remove_files};
use kvstore_db::raft::message::{Reply, Request};
use kvstore_db::raft::process::Process;
use kvstore_db::raft::types::{GroupId, NodeName};
use kvstore_net::peers::Progress;
use kvstore_net::peers::transport::{CrashHints, Failure, Lane, Receiver, Transport};
use kvstore_storage::util::fs::{FileSystem, read_file};
use kvstore_storage::util::time::Clock;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use xxhash_rust::xxh3::Xxh3;

use super::bandwidth::{Bandwidth, Flow, Payload};
use super::packet_loss::PacketLoss;

/// Maximum number of in-flight messages per channel.
const LANE_MESSAGES_MAX: usize = 4096;

/// The time after which a real transport closes a connection that drops its packets.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// Maximum size of a snapshot file.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// The index of a node in the cluster.
pub type NodeIndex = usize;

/// The network's latency and loss rate.
#[derive(Debug, Clone)]
pub struct Weather {
    /// One-way delay, in milliseconds.
    pub delay_ms: RangeInclusive<u64>,
    /// Messages lost per thousand, in each direction.
    pub lost_of_1000: u32,
}

impl Weather {
    pub const FINE: Self = Self { delay_ms: 0..=2, lost_of_1000: 0 };
}

/// Message counts, for the coverage report of a run.
#[derive(Debug, Clone, Copy, Default)]
pub struct Traffic {
    /// Messages that arrived.
    pub delivered: u64,
    /// Requests or replies that were lost.
    pub lost: u64,
    /// Forwarded proposals to shards that were applied and acknowledged. The meta group does not
    /// count, because nodes write events to it in the background.
    pub forwarded: u64,
    /// Snapshots that were installed.
    pub snapshots: u64,
    /// Crash hints about a node that was down.
    pub true_hints: u64,
    /// Crash hints about a node that was running.
    pub false_hints: u64,
}

/// The endpoint of a running node.
#[derive(Clone)]
struct Endpoint {
    receiver: Arc<dyn Receiver>,
    fs: Arc<dyn FileSystem>,
    process: Process,
    incarnation: u64,
    /// Cancelled when the node goes down.
    down: CancellationToken,
}

struct State {
    random: StdRng,
    weather: Weather,
    cuts: BTreeSet<(NodeIndex, NodeIndex)>,
    /// The group whose log entries are lost.
    stalled: Option<GroupId>,
    /// The links on which a firewall refuses the connections of the first node to the second.
    refusals: BTreeSet<(NodeIndex, NodeIndex)>,
    /// The hints of each node's latest transport.
    crash_hints: BTreeMap<NodeIndex, CrashHints>,
    /// The wall clock of each node that has ever started.
    clocks: BTreeMap<NodeIndex, Arc<dyn Clock>>,
    link_delays: BTreeMap<(NodeIndex, NodeIndex), Duration>,
    /// One-way delays that are no fault, and therefore outlast [`SimNetwork::heal`].
    distances: BTreeMap<(NodeIndex, NodeIndex), Duration>,
    packet_loss: PacketLoss,
    /// The size of the completed calls, by sender and receiver.
    delivered_bytes: BTreeMap<(NodeIndex, NodeIndex), u64>,
    endpoints: BTreeMap<NodeIndex, Endpoint>,
    reports_crashes: bool,
    has_crash_hints: bool,
    transfer_time: Option<Duration>,
    traffic: Traffic,
    trace: Xxh3,
}

/// The network that connects all simulated nodes.
pub struct SimNetwork {
    names: Vec<NodeName>,
    start: Instant,
    bandwidth: Bandwidth,
    state: Mutex<State>,
}

/// What happens to a message.
enum Fate {
    Arrives(Endpoint),
    /// The message is dropped silently.
    Vanishes,
    /// The sender gets an error.
    Fails(Failure),
}

impl SimNetwork {
    pub(super) fn new(names: Vec<NodeName>, seed: u64) -> Arc<Self> {
        let state = State {
            random: StdRng::seed_from_u64(seed),
            weather: Weather::FINE,
            cuts: BTreeSet::new(),
            stalled: None,
            refusals: BTreeSet::new(),
            crash_hints: BTreeMap::new(),
            clocks: BTreeMap::new(),
            link_delays: BTreeMap::new(),
            distances: BTreeMap::new(),
            packet_loss: PacketLoss::default(),
            delivered_bytes: BTreeMap::new(),
            endpoints: BTreeMap::new(),
            reports_crashes: false,
            has_crash_hints: false,
            transfer_time: None,
            traffic: Traffic::default(),
            trace: Xxh3::new(),
        };
        Arc::new(Self {
            names,
            start: Instant::now(),
            bandwidth: Bandwidth::default(),
            state: Mutex::new(state),
        })
    }

    pub fn set_weather(&self, weather: Weather) {
        self.state.lock().weather = weather;
    }

    /// Makes each snapshot transfer take that much longer, like the throttled transfer of a large
    /// shard. The delay ends when the transfer becomes urgent.
    pub fn slow_down_transfers(&self, time: Duration) {
        self.state.lock().transfer_time = Some(time).filter(|time| !time.is_zero());
    }

    /// Makes transports report stopped nodes as unreachable. By default all nodes seem reachable.
    pub fn report_crashes(&self) {
        self.state.lock().reports_crashes = true;
    }

    /// Makes killed processes and firewalls cause crash hints.
    pub(super) fn enable_crash_hints(&self) {
        self.state.lock().has_crash_hints = true;
    }

    pub fn has_crash_hints(&self) -> bool {
        self.state.lock().has_crash_hints
    }

    /// Cuts the link from `from` to `to`.
    pub fn cut(&self, from: NodeIndex, to: NodeIndex) {
        self.state.lock().cuts.insert((from, to));
    }

    /// Cuts all links of `node`.
    pub fn isolate(&self, node: NodeIndex) {
        for other in (0..self.names.len()).filter(|other| *other != node) {
            self.cut(node, other);
            self.cut(other, node);
        }
    }

    /// Drops the log entries of `group`, so that its leader appends entries but cannot commit them.
    pub fn stall(&self, group: GroupId) {
        self.state.lock().stalled = Some(group);
    }

    fn is_stalled(&self, message: &Bytes) -> bool {
        let Some(group) = self.state.lock().stalled else { return false };
        let Some((to, Request::Append(append))) = Request::decode(message) else { return false };
        to.group == group && !append.entries.is_empty()
    }

    /// Resets the connections that `from` has opened to `to`, and refuses new ones.
    pub fn refuse(self: &Arc<Self>, from: NodeIndex, to: NodeIndex) {
        self.state.lock().refusals.insert((from, to));
        self.probe(from, to);
    }

    /// Refuses the connections between `node` and each of `peers`, in both directions. Clients still
    /// reach all nodes.
    pub fn firewall(self: &Arc<Self>, node: NodeIndex, peers: &[NodeIndex]) {
        for &peer in peers {
            self.refuse(peer, node);
            self.refuse(node, peer);
        }
    }

    /// Closes the connections of a node whose process has exited.
    pub(super) fn close_connections(self: &Arc<Self>, node: NodeIndex) {
        for observer in 0..self.names.len() {
            self.probe(observer, node);
        }
    }

    /// Lets `observer` notice a closed connection to `peer`, and try to open a new connection.
    fn probe(self: &Arc<Self>, observer: NodeIndex, peer: NodeIndex) {
        let hints = self.state.lock().crash_hints.get(&observer).cloned();
        let Some(hints) = hints.filter(|_| self.has_crash_hints() && observer != peer) else {
            return;
        };

        let network = Arc::clone(self);
        tokio::spawn(async move {
            // The three packets are FIN, SYN and RST.
            for link in [(peer, observer), (observer, peer), (peer, observer)] {
                let link_delay = network.state.lock().link_delays.get(&link).copied();
                sleep(network.delay() + link_delay.unwrap_or_default()).await;
                if network.state.lock().cuts.contains(&link) {
                    return;
                }
            }

            let mut state = network.state.lock();
            let is_running = state.endpoints.contains_key(&peer);
            if !is_running || state.refusals.contains(&(observer, peer)) {
                state.traffic.true_hints += u64::from(!is_running);
                state.traffic.false_hints += u64::from(is_running);
                hints.report(&network.names[peer]);
            }
        });
    }

    /// Adds a one-way delay to the link from `from` to `to`.
    pub fn set_delay(&self, from: NodeIndex, to: NodeIndex, delay: Duration) {
        self.state.lock().link_delays.insert((from, to), delay);
    }

    /// Adds a permanent delay to each direction of the link between two nodes.
    pub fn set_distance(&self, first: NodeIndex, second: NodeIndex, delay: Duration) {
        self.state.lock().distances.extend([((first, second), delay), ((second, first), delay)]);
    }

    /// Makes the link from `from` to `to` lose a share of its packets, which delays messages.
    pub fn set_packet_loss(&self, from: NodeIndex, to: NodeIndex, percent: u32) {
        self.state.lock().packet_loss.percent.insert((from, to), percent);
    }

    /// Limits each direction of the interface of `node`, or removes the limit.
    pub fn set_bandwidth(&self, node: NodeIndex, bytes_per_second: Option<u64>) {
        self.bandwidth.set_limit(node, bytes_per_second);
    }

    /// Sets how long a message waits in the queue of a saturated interface.
    pub fn set_queue_delay(&self, delay: Duration) {
        self.bandwidth.set_queue_delay(delay);
    }

    /// Returns the size of all requests, replies and files that `node` has sent or queued.
    pub fn sent_bytes(&self, node: NodeIndex) -> u64 {
        self.bandwidth.sent_bytes(node)
    }

    /// Removes all cuts, stalls, firewalls, link delays, packet loss and bandwidth limits.
    pub fn heal(&self) {
        self.bandwidth.remove_limits();
        self.state.lock().link_delays.clear();
        self.state.lock().packet_loss = PacketLoss::default();
        self.state.lock().cuts.clear();
        self.state.lock().stalled = None;
        self.state.lock().refusals.clear();
    }

    pub fn traffic(&self) -> Traffic {
        self.state.lock().traffic
    }

    /// A hash of all messages with sender, receiver and time.
    pub fn trace_hash(&self) -> u64 {
        self.state.lock().trace.digest()
    }

    fn trace(&self, from: NodeIndex, to: NodeIndex, arrives: Instant, message: &[u8]) {
        let mut state = self.state.lock();
        let after = arrives.duration_since(self.start).as_millis();
        state.trace.update(format!("{from} {to} {after} ").as_bytes());
        state.trace.update(message);
    }

    /// Registers a node that has started.
    pub(super) fn connect(
        &self,
        node: NodeIndex,
        receiver: Arc<dyn Receiver>,
        fs: Arc<dyn FileSystem>,
        process: Process,
        incarnation: u64,
    ) {
        let endpoint =
            Endpoint { receiver, fs, process, incarnation, down: CancellationToken::new() };
        self.state.lock().endpoints.insert(node, endpoint);
    }

    /// Unregisters a node that is down.
    pub(super) fn disconnect(&self, node: NodeIndex) {
        let endpoint = self.state.lock().endpoints.remove(&node);
        endpoint.inspect(|it| it.down.cancel());
    }

    fn delay(&self) -> Duration {
        let mut state = self.state.lock();
        let range = state.weather.delay_ms.clone();
        Duration::from_millis(state.random.random_range(range))
    }

    /// Starts sending `bytes`. If the link delays them, returns a task that ends at their arrival.
    fn transmit(&self, flow: Flow, bytes: usize) -> Option<JoinHandle<()>> {
        let transmission = self.bandwidth.send(flow, bytes);
        let delay = {
            let state = &mut *self.state.lock();
            let link = (flow.from, flow.to);
            let delays = [&state.link_delays, &state.distances].map(|it| it.get(&link).copied());
            let retransmissions = state.packet_loss.delay(flow, bytes, &mut state.random);
            delays.into_iter().flatten().chain(retransmissions).reduce(Duration::saturating_add)
        };

        (transmission.is_some() || delay.is_some()).then(|| {
            tokio::spawn(async move {
                OptionFuture::from(transmission).await;
                OptionFuture::from(delay.map(sleep)).await;
            })
        })
    }

    fn index(&self, name: &NodeName) -> NodeIndex {
        self.names.iter().position(|known| known == name).expect("a node of the cluster")
    }

    /// Decides what happens to a message when it is due for delivery.
    fn fate(&self, from: NodeIndex, to: NodeIndex) -> Fate {
        let mut state = self.state.lock();
        let lost = state.weather.lost_of_1000;
        let lost = state.cuts.contains(&(from, to)) || state.random.random_ratio(lost, 1000);
        if lost {
            state.traffic.lost += 1;
            return match state.random.random_range(0..4) {
                0 => Fate::Fails(Failure::Lost("the connection broke".to_owned())),
                1 => Fate::Fails(Failure::Unreachable("no route to the node".to_owned())),
                _ => Fate::Vanishes,
            };
        }

        let is_refused = state.refusals.contains(&(from, to));
        match state.endpoints.get(&to).filter(|_| !is_refused).cloned() {
            Some(endpoint) => {
                // The last messages of a killed node do not come from a new connection.
                if state.endpoints.contains_key(&from) {
                    state.crash_hints[&to].withdraw(&self.names[from]);
                }
                state.traffic.delivered += 1;
                Fate::Arrives(endpoint)
            }
            None => Fate::Fails(Failure::Unreachable("connection refused".to_owned())),
        }
    }

    /// Returns whether a reply from node `from` reaches node `to`. The reply is lost if `from` has
    /// crashed since the start that `incarnation` identifies. `Ok(false)` is a silent drop, and
    /// `Err` is a failure that `to` observes.
    fn reply_fate(
        &self,
        from: NodeIndex,
        to: NodeIndex,
        incarnation: u64,
    ) -> Result<bool, Failure> {
        let mut state = self.state.lock();
        let broke = || Err(Failure::Lost("the connection broke".to_owned()));
        if state.endpoints.get(&from).is_none_or(|now| now.incarnation != incarnation)
            || state.refusals.contains(&(to, from))
        {
            return broke();
        }
        let lost = state.weather.lost_of_1000;
        if state.cuts.contains(&(from, to)) || state.random.random_ratio(lost, 1000) {
            state.traffic.lost += 1;
            return if state.random.random_ratio(1, 3) { broke() } else { Ok(false) };
        }

        state.crash_hints[&to].withdraw(&self.names[from]);
        Ok(true)
    }
}

/// An in-flight message.
struct Parcel {
    at: Instant,
    transit: Option<JoinHandle<()>>,
    message: Bytes,
    answer: oneshot::Sender<Result<Bytes, Failure>>,
}

/// A simulated node's transport, which lasts from one start of the node until its next crash.
pub(super) struct SimTransport {
    network: Arc<SimNetwork>,
    own: NodeIndex,
    fs: Arc<dyn FileSystem>,
    lanes: Mutex<BTreeMap<(NodeIndex, u8), Way>>,
    alive: AtomicBool,
    crash_hints: CrashHints,
}

/// One ordered channel to one node.
struct Way {
    parcels: mpsc::Sender<Parcel>,
    /// The delivery time of the last message that was sent on this channel.
    last: Instant,
}

impl SimTransport {
    pub(super) fn new(
        network: &Arc<SimNetwork>,
        own: NodeIndex,
        fs: Arc<dyn FileSystem>,
        clock: Arc<dyn Clock>,
    ) -> Arc<Self> {
        network.state.lock().clocks.insert(own, clock);
        let crash_hints = CrashHints::default();
        network.state.lock().crash_hints.insert(own, crash_hints.clone());

        Arc::new(Self {
            network: Arc::clone(network),
            own,
            fs,
            lanes: Mutex::default(),
            alive: AtomicBool::new(true),
            crash_hints,
        })
    }

    /// Stops sending, because the node has crashed.
    pub(super) fn kill(&self) {
        self.alive.store(false, Ordering::SeqCst);
        self.lanes.lock().clear();
    }

    fn check_alive(&self) -> Result<(), Failure> {
        let dead = || Failure::Unreachable("this node is down".to_owned());
        self.alive.load(Ordering::SeqCst).then_some(()).ok_or_else(dead)
    }

    fn post(
        &self,
        to: NodeIndex,
        lane: Lane,
        message: Bytes,
        answer: oneshot::Sender<Result<Bytes, Failure>>,
    ) -> Result<(), Failure> {
        self.check_alive()?;
        let arrives = Instant::now() + self.network.delay();
        let mut lanes = self.lanes.lock();
        let way = lanes.entry((to, lane as u8)).or_insert_with(|| {
            let (parcels, waiting) = mpsc::channel(LANE_MESSAGES_MAX);
            let network = Arc::clone(&self.network);
            tokio::spawn(deliver_all(network, self.own, to, lane, waiting));
            Way { parcels, last: arrives }
        });
        way.last = way.last.max(arrives);
        self.network.trace(self.own, to, way.last, &message);
        let flow = Flow { from: self.own, to, payload: Payload::Requests(lane as u8) };
        let transit = self.network.transmit(flow, message.len());
        let parcel = Parcel { at: way.last, transit, message, answer };
        let full = |_| Failure::Unreachable("too many messages are in flight".to_owned());
        way.parcels.try_send(parcel).map_err(full)
    }
}

/// Delivers the messages of one channel, in order.
async fn deliver_all(
    network: Arc<SimNetwork>,
    from: NodeIndex,
    to: NodeIndex,
    lane: Lane,
    mut waiting: mpsc::Receiver<Parcel>,
) {
    while let Some(Parcel { at, transit, message, answer }) = waiting.recv().await {
        sleep_until(at).await;
        OptionFuture::from(transit).await;
        if network.is_stalled(&message) {
            continue;
        }

        let request_bytes = message.len();
        let endpoint = match network.fate(from, to) {
            Fate::Arrives(endpoint) => endpoint,
            Fate::Vanishes => continue,
            Fate::Fails(failure) => {
                // Ignore send errors here and below, because the caller may have given up.
                let _ = answer.send(Err(failure));
                continue;
            }
        };
        let is_for_shard = lane == Lane::Callers
            && Request::decode(&message).is_some_and(|(to, _)| to.group != GroupId::META);

        // A paused node blocks the channel, like a socket that is not being read.
        let process = &endpoint.process;
        process.run(async {}).await;
        let work = process.enter(|| endpoint.receiver.receive(&network.names[from], message));
        let mut work = process.run(work);
        drop(endpoint.receiver);
        // Poll the handler once before delivering the next message, so that handlers start in
        // message order.
        let first = futures::poll!(&mut work);
        let (network, incarnation) = (Arc::clone(&network), endpoint.incarnation);
        tokio::spawn(async move {
            let reply = match first {
                std::task::Poll::Ready(reply) => reply,
                // The connections of a killed process close at once, even during a long poll.
                std::task::Poll::Pending => {
                    endpoint.down.run_until_cancelled(work).await.unwrap_or_default()
                }
            };
            sleep(network.delay()).await;
            let flow = Flow { from: to, to: from, payload: Payload::Replies(lane as u8) };
            OptionFuture::from(network.transmit(flow, reply.len())).await;
            network.trace(to, from, Instant::now(), &reply);
            match network.reply_fate(to, from, incarnation) {
                Ok(true) => {
                    if is_for_shard && matches!(Reply::decode(&reply), Some(Reply::Applied(..))) {
                        network.state.lock().traffic.forwarded += 1;
                    }
                    let bytes = (request_bytes + reply.len()) as u64;
                    *network.state.lock().delivered_bytes.entry((from, to)).or_default() += bytes;
                    let _ = answer.send(Ok(reply));
                }
                Ok(false) => {}
                Err(failure) => _ = answer.send(Err(failure)),
            }
        });
    }
}

impl Transport for SimTransport {
    fn reaches(&self, node: &NodeName) -> bool {
        let state = self.network.state.lock();
        !state.reports_crashes || state.endpoints.contains_key(&self.network.index(node))
    }

    fn crash_hints(&self) -> CrashHints {
        self.crash_hints.clone()
    }

    fn clock_offsets_ms(&self) -> Vec<i64> {
        let state = self.network.state.lock();
        let millis = |node: &NodeIndex| state.clocks[node].now().as_millis().cast_signed();
        let is_connected =
            |node: &&NodeIndex| **node != self.own && !state.cuts.contains(&(**node, self.own));

        let peers =
            state.endpoints.keys().filter(is_connected).filter(|it| state.clocks.contains_key(it));
        peers.map(|peer| millis(peer) - millis(&self.own)).collect()
    }

    fn delivered_bytes(&self, node: &NodeName) -> u64 {
        let link = (self.own, self.network.index(node));
        self.network.state.lock().delivered_bytes.get(&link).copied().unwrap_or(0)
    }

    fn call(
        &self,
        node: &NodeName,
        lane: Lane,
        message: Bytes,
        limit: Duration,
    ) -> BoxFuture<'static, Result<Bytes, Failure>> {
        let deadline = Instant::now() + limit;
        let (answer, answered) = oneshot::channel();
        let posted = self.post(self.network.index(node), lane, message, answer);
        Box::pin(async move {
            posted?;
            let late = || Failure::Lost("no reply in time".to_owned());
            match timeout(limit, answered).await {
                Ok(Ok(reply)) => reply,
                Ok(Err(_)) => {
                    // The message was dropped silently, so the sender fails only at a timeout.
                    sleep_until(deadline.min(Instant::now() + SILENCE_MAX)).await;
                    Err(late())
                }
                Err(_) => Err(late()),
            }
        })
    }

    fn send_files(
        &self,
        node: &NodeName,
        header: Bytes,
        directory: PathBuf,
        progress: Arc<Progress>,
    ) -> BoxFuture<'static, Result<Bytes, Failure>> {
        let network = Arc::clone(&self.network);
        let (own, to, fs) = (self.own, self.network.index(node), self.fs.clone());
        let alive = self.check_alive();
        Box::pin(async move {
            alive?;
            network.send_files(own, to, &*fs, header, &directory, &progress).await
        })
    }
}

impl SimNetwork {
    async fn send_files(
        &self,
        from: NodeIndex,
        to: NodeIndex,
        fs: &dyn FileSystem,
        header: Bytes,
        directory: &Path,
        progress: &Progress,
    ) -> Result<Bytes, Failure> {
        let lost = |error: &dyn std::fmt::Display| Failure::Lost(error.to_string());
        let endpoint = self.pass(from, to).await?;
        let incarnation = endpoint.incarnation;
        let staging = match endpoint.receiver.staging(&self.names[from], &header) {
            Ok(staging) => staging,
            Err(refused) => return Ok(refused),
        };
        let bytes = directory_bytes(fs, directory).map_err(|error| lost(&error))?;
        if let Err(rejection) = endpoint.receiver.admit_files(&header, &staging, bytes) {
            return Ok(rejection);
        }
        remove_files(&*endpoint.fs, &staging).map_err(|error| lost(&error))?;
        endpoint.fs.create_dir_all(&staging).map_err(|error| lost(&error))?;
        drop(endpoint);
        let transfer_time = self.state.lock().transfer_time;
        if let Some(time) = transfer_time {
            let _ = tokio::time::timeout(time, progress.until_urgent()).await;
        }
        let names = fs.list(directory).map_err(|error| lost(&error))?;
        for name in &names {
            let bytes = read_file(fs, &directory.join(name), FILE_BYTES_MAX);
            let bytes = bytes.map_err(|error| lost(&error))?;
            self.trace(from, to, Instant::now(), &bytes);
            let flow = Flow { from, to, payload: Payload::Files };
            OptionFuture::from(self.transmit(flow, bytes.len())).await;
            let endpoint = self.pass(from, to).await?;
            if endpoint.incarnation != incarnation {
                return Err(Failure::Lost("the other node has restarted".to_owned()));
            }
            let put = || {
                let file = endpoint.fs.create(&staging.join(name))?;
                file.write_at(&bytes, 0)?;
                file.sync_data()
            };
            put().map_err(|error| lost(&error))?;
        }
        let endpoint = self.pass(from, to).await?;
        let complete = || {
            endpoint.fs.sync_dir(&staging)?;
            endpoint.fs.list(&staging)
        };
        if endpoint.incarnation != incarnation || complete().map_err(|error| lost(&error))? != names
        {
            return Err(Failure::Lost("the files are gone".to_owned()));
        }
        let received = || endpoint.receiver.received_files(&self.names[from], header, staging);
        let received = endpoint.process.run(endpoint.process.enter(received));
        drop(endpoint);
        // Spawn a task, because the receiver continues even if the sender stops waiting.
        let reply = tokio::spawn(received).await.map_err(|error| lost(&error))?;
        sleep(self.delay()).await;
        if !self.reply_fate(to, from, incarnation)? {
            return Err(Failure::Lost("no reply".to_owned()));
        }
        if matches!(Reply::decode(&reply), Some(Reply::Installed(_))) {
            self.state.lock().traffic.snapshots += 1;
        }
        Ok(reply)
    }

    /// Simulates the delay and possible loss of one step of a file transfer.
    async fn pass(&self, from: NodeIndex, to: NodeIndex) -> Result<Endpoint, Failure> {
        sleep(self.delay()).await;
        match self.fate(from, to) {
            Fate::Arrives(endpoint) => Ok(endpoint.process.clone().run(async { endpoint }).await),
            Fate::Fails(failure) => Err(failure),
            Fate::Vanishes => Err(Failure::Lost("the transfer timed out".to_owned())),
        }
    }
}
