//! The [`Transport`] implementation over the gRPC port. For every peer, each lane (traffic class)
//! has a [`Link`] with its own connection, so that one lane cannot block another. Each file
//! transfer also gets its own connection.

use std::collections::HashMap;
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use kvstore_core::cluster::NodeName;
use kvstore_storage::util::fs::FileSystem;
use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::files::OutgoingTransfers;
use super::link::Link;
use super::local::LocalPeer;
use super::progress::Progress;
use crate::peers::transport::{CrashHints, Failure, Lane, Transport};

/// The timeout for probing a node to which there is no connection yet.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Sends messages and files to the other nodes of the cluster.
pub struct PeerTransport {
    local: Arc<LocalPeer>,
    runtime: Handle,
    links: Mutex<HashMap<(NodeName, Lane), Link>>,
    sending: Arc<OutgoingTransfers>,
    sent: Arc<SentBytes>,
}

/// Thread-safe counters of the bytes sent to other nodes since startup, including bytes that never
/// arrived.
#[derive(Debug, Default)]
pub struct SentBytes {
    messages: AtomicU64,
    files: AtomicU64,
    pub(super) requests: BatchCounts,
    pub(super) responses: BatchCounts,
}

/// Counts messages, and the batches that carry them.
#[derive(Debug, Default)]
pub(super) struct BatchCounts {
    messages: AtomicU64,
    batches: AtomicU64,
}

impl BatchCounts {
    pub(super) fn count_batch(&self, messages: usize) {
        self.messages.fetch_add(messages as u64, Ordering::Relaxed);
        self.batches.fetch_add(1, Ordering::Relaxed);
    }
}

impl SentBytes {
    /// The number of requests sent, and of responses received.
    pub fn message_counts(&self) -> [u64; 2] {
        [&self.requests, &self.responses].map(|counts| counts.messages.load(Ordering::Relaxed))
    }

    /// The number of request batches sent, and of response batches received.
    pub fn batch_counts(&self) -> [u64; 2] {
        [&self.requests, &self.responses].map(|counts| counts.batches.load(Ordering::Relaxed))
    }

    /// Bytes of messages, including framing: log entries, heartbeats and forwarded requests.
    pub fn messages(&self) -> u64 {
        self.messages.load(Ordering::Relaxed)
    }

    /// Bytes of snapshot files.
    pub fn files(&self) -> u64 {
        self.files.load(Ordering::Relaxed)
    }

    pub(super) fn count_messages(&self, bytes: usize) {
        self.messages.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(super) fn count_files(&self, bytes: usize) {
        self.files.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

impl PeerTransport {
    /// Creates a transport for the node `local`. Files are read from `fs`, and each transfer is
    /// limited to `files_rate` bytes per second. Connections run on the current Tokio runtime, and
    /// close when the transport is dropped.
    pub fn new(
        local: Arc<LocalPeer>,
        fs: Arc<dyn FileSystem>,
        files_rate: Option<NonZeroU64>,
    ) -> Self {
        let sent = Arc::<SentBytes>::default();
        let sending = OutgoingTransfers::new(fs, files_rate, Arc::clone(&sent));
        Self { local, runtime: Handle::current(), links: Mutex::default(), sending, sent }
    }

    /// True if an authenticated stream to `node` is open.
    pub fn is_connected(&self, node: &NodeName) -> bool {
        self.links.lock().iter().any(|((other, _), link)| other == node && link.is_open())
    }

    /// The bytes that were sent so far.
    pub fn sent(&self) -> &SentBytes {
        &self.sent
    }

    /// Returns the recent round-trip time to each node, measured on the connection that carries
    /// heartbeats and votes.
    pub fn round_trips(&self) -> Vec<(NodeName, Duration)> {
        self.of_each_node(Link::round_trip)
    }

    /// Returns how many seconds each node's clock is ahead of this node's.
    pub fn clock_offsets(&self) -> Vec<(NodeName, f64)> {
        self.of_each_node(Link::clock_offset)
    }

    fn of_each_node<T>(&self, figure: impl Fn(&Link) -> Option<T>) -> Vec<(NodeName, T)> {
        let links = self.links.lock();
        let control = links.iter().filter(|((_, lane), _)| *lane == Lane::Control);
        control.filter_map(|((node, _), link)| Some((node.clone(), figure(link)?))).collect()
    }

    /// Sends a message over the connection for the given node and lane (traffic class).
    fn send(
        &self,
        node: &NodeName,
        lane: Lane,
        (message, traced): (Bytes, Bytes),
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, Failure>> {
        let mut links = self.links.lock();
        let key = (node.clone(), lane);
        if !links.contains_key(&key) {
            let addresses = self.local.addresses();
            if !addresses.contains_key(node) {
                let why = format!("node {node}: the peer's address is not known");
                return Box::pin(std::future::ready(Err(Failure::Unreachable(why))));
            }
            // Drop the links to nodes that are no longer members.
            links.retain(|(node, _), _| addresses.contains_key(node));
        }
        let link = links.entry(key).or_insert_with(|| {
            let (local, sent) = (Arc::clone(&self.local), Arc::clone(&self.sent));
            Link::new(local, node.clone(), lane, sent, &self.runtime)
        });
        link.call(message, traced, timeout)
    }
}

impl Transport for PeerTransport {
    /// As a side effect, starts connecting to `node` if no stream is open or being opened.
    fn reaches(&self, node: &NodeName) -> bool {
        let (idle, open, down) = {
            let links = self.links.lock();
            let lanes = links.iter().filter(|((other, _), _)| other == node);
            lanes.fold((true, false, false), |(idle, open, down), (_, link)| {
                (idle && link.is_idle(), open || link.is_open(), down || link.is_down())
            })
        };
        if idle {
            // Send an empty probe to open the stream. The reply does not matter.
            self.runtime.spawn(self.call(node, Lane::Control, Bytes::new(), PROBE_TIMEOUT));
        }
        open || !down
    }

    #[expect(clippy::cast_possible_truncation, reason = "fractions of a millisecond are noise")]
    fn clock_offsets_ms(&self) -> Vec<i64> {
        self.clock_offsets().into_iter().map(|(_, seconds)| (seconds * 1e3) as i64).collect()
    }

    fn crash_hints(&self) -> CrashHints {
        self.local.crash_detector.hints()
    }

    fn delivered_bytes(&self, node: &NodeName) -> u64 {
        let links = self.links.lock();
        let lanes = links.iter().filter(|((other, _), _)| other == node);
        lanes.map(|(_, link)| link.delivered_bytes()).sum()
    }

    fn call(
        &self,
        node: &NodeName,
        lane: Lane,
        message: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, Failure>> {
        self.send(node, lane, (message, Bytes::new()), timeout)
    }

    fn call_for(
        &self,
        node: &NodeName,
        message: Bytes,
        traced: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, Failure>> {
        self.send(node, Lane::Callers, (message, traced), timeout)
    }

    fn send_files(
        &self,
        node: &NodeName,
        header: Bytes,
        directory: PathBuf,
        progress: Arc<Progress>,
    ) -> BoxFuture<'static, Result<Bytes, Failure>> {
        let sending = Arc::clone(&self.sending);
        let local = Arc::clone(&self.local);
        Box::pin(sending.send(local, node.clone(), header, directory, progress))
    }
}
