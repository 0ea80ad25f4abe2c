//! [`Transport`] over the gRPC port. Each node and lane has a [`Link`] with a connection of its
//! own, so no lane can hold up another. Each transfer of files has one, too.

use std::collections::HashMap;
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::files::OutgoingTransfers;
use super::link::Link;
use super::local::LocalPeer;
use super::progress::Progress;
use crate::cluster::NodeName;
use crate::transport::{Failure, Lane, Transport};
use crate::util::fs::FileSystem;

/// Time for the first answer of a node that was not called before.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Sends to the other nodes of the cluster.
pub struct PeerTransport {
    local: Arc<LocalPeer>,
    runtime: Handle,
    links: Mutex<HashMap<(NodeName, Lane), Link>>,
    sending: Arc<OutgoingTransfers>,
    sent: Arc<SentBytes>,
}

/// Bytes that were sent to other nodes since this one started, including those that never arrived.
/// Any thread may read and count them.
#[derive(Debug, Default)]
pub struct SentBytes {
    messages: AtomicU64,
    files: AtomicU64,
}

impl SentBytes {
    /// Bytes of messages and their frames: entries, heartbeats, forwarded requests.
    pub fn messages(&self) -> u64 {
        self.messages.load(Ordering::Relaxed)
    }

    /// Bytes of snapshots' files.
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
    /// Sends as the node `local`. Files come from `fs`, at most `files_rate` bytes a second for
    /// each transfer. Connections live on the runtime of this thread and end when this is dropped.
    pub fn new(
        local: Arc<LocalPeer>,
        fs: Arc<dyn FileSystem>,
        files_rate: Option<NonZeroU64>,
    ) -> Self {
        let sent = Arc::<SentBytes>::default();
        let sending = OutgoingTransfers::new(fs, files_rate, Arc::clone(&sent));
        Self { local, runtime: Handle::current(), links: Mutex::default(), sending, sent }
    }

    /// True if a stream to `node` is open, and so the member itself is there.
    pub fn is_connected(&self, node: &NodeName) -> bool {
        self.links.lock().iter().any(|((other, _), link)| other == node && link.is_open())
    }

    /// The bytes that were sent so far.
    pub fn sent(&self) -> &SentBytes {
        &self.sent
    }

    /// The time that a short message to each node and its reply were on their way lately.
    pub fn round_trips(&self) -> Vec<(NodeName, Duration)> {
        self.of_each_node(Link::round_trip)
    }

    /// The seconds by which the time of day of each node is ahead of this one's.
    pub fn clock_offsets(&self) -> Vec<(NodeName, f64)> {
        self.of_each_node(Link::clock_offset)
    }

    fn of_each_node<T>(&self, figure: impl Fn(&Link) -> Option<T>) -> Vec<(NodeName, T)> {
        let links = self.links.lock();
        let control = links.iter().filter(|((_, lane), _)| *lane == Lane::Control);
        control.filter_map(|((node, _), link)| Some((node.clone(), figure(link)?))).collect()
    }

    /// Sends a message over the link of its node and lane.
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
                let why = format!("node {node}: its address is not known");
                return Box::pin(std::future::ready(Err(Failure::Unreachable(why))));
            }
            // Removes the links of nodes that have gone.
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
    /// Opens a stream if none is open or being made.
    fn reaches(&self, node: &NodeName) -> bool {
        let (idle, open, down) = {
            let links = self.links.lock();
            let lanes = links.iter().filter(|((other, _), _)| other == node);
            lanes.fold((true, false, false), |(idle, open, down), (_, link)| {
                (idle && link.is_idle(), open || link.is_open(), down || link.is_down())
            })
        };
        if idle {
            // The stream is open then, whatever the answer is.
            self.runtime.spawn(self.call(node, Lane::Control, Bytes::new(), PROBE_TIMEOUT));
        }
        open || !down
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
