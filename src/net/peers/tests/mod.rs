//! Test fixtures for nodes that communicate over real loopback sockets. Each node has its own
//! runtime, so that shutting the runtime down simulates killing the process.

mod bootstrap;
mod crash_hints;
mod exchange;
mod files;
mod handshake;
mod join;
mod limits;
#[path = "../../../../tests/harness/ports.rs"]
pub(crate) mod ports;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{Stream, StreamExt as _};
use kvstore_core::cluster::{ClusterIdentity, Incarnation, MembershipState, NodeName};
use kvstore_storage::util::fs::{FileSystem, RealFileSystem};
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_stream::wrappers::TcpListenerStream;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::*;
use crate::Endpoint;
use crate::peers::transport::{Failure, Lane, Receiver, Transport as _};

/// A timeout that no step should reach, even on a busy machine.
const TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Number of shards of the test clusters.
const SHARDS: u32 = 4;

/// The setup of a node.
#[derive(Clone)]
struct Setup {
    name: &'static str,
    incarnation: u128,
    secret: &'static str,
    shards: u32,
    standing: MembershipState,
    connection_age: Option<Duration>,
    /// Whether the node supports peer connections that bypass HTTP/2. Set it to false to simulate
    /// an older node that only supports gRPC.
    has_direct_lanes: bool,
}

fn name(name: &str) -> NodeName {
    NodeName::from(name)
}

fn incarnation(number: u128) -> Incarnation {
    Incarnation(Uuid::from_u128(number))
}

fn names(list: &[&str]) -> BTreeSet<NodeName> {
    list.iter().map(|one| name(one)).collect()
}

/// Returns a bootstrapped cluster with the given members and incarnations.
fn formed(members: &[(&str, u128)]) -> ClusterIdentity {
    let members = members.iter().map(|(one, number)| (name(one), incarnation(*number)));
    ClusterIdentity::new(members.collect(), SHARDS)
}

/// The cluster of n1, n2 and n3 with incarnations 1, 2 and 3.
fn three() -> ClusterIdentity {
    formed(&[("n1", 1), ("n2", 2), ("n3", 3)])
}

/// Free ports, for nodes that start later.
fn ports(count: usize) -> Vec<SocketAddr> {
    (0..count).map(|_| ports::free_address()).collect()
}

fn fs() -> Arc<dyn FileSystem> {
    Arc::new(RealFileSystem)
}

/// Returns the setup of a member of the three-node test cluster, [`three`].
fn member(name: &'static str, incarnation: u128) -> Setup {
    let standing = MembershipState::Formed(three());
    let (connection_age, has_direct_lanes) = (None, true);
    Setup {
        name,
        incarnation,
        secret: "s3cret",
        shards: SHARDS,
        standing,
        connection_age,
        has_direct_lanes,
    }
}

/// A running test node.
struct Node {
    runtime: Option<Runtime>,
    local: Arc<LocalPeer>,
    service: PeerService,
    transport: PeerTransport,
    endpoint: Endpoint,
    stopping: CancellationToken,
}

/// Passes incoming connections that use the direct (non-gRPC) peer protocol to `service`, and
/// returns the remaining connections.
fn without_lanes(
    incoming: TcpListenerStream,
    service: Option<PeerService>,
) -> impl Stream<Item = std::io::Result<TcpStream>> {
    let sort = move |stream: std::io::Result<TcpStream>| {
        let service = service.clone();
        async move {
            let (stream, mut first) = (stream.ok()?, [0]);
            stream.set_nodelay(true).ok()?;
            stream.peek(&mut first).await.ok()?;
            let Some(service) = service.filter(|_| first[0] == GREETING[0]) else {
                return Some(Ok(stream));
            };
            tokio::spawn(service.serve_direct(Box::new(stream), None));
            None
        }
    };
    incoming.map(sort).buffer_unordered(1_000).filter_map(std::future::ready)
}

impl Node {
    /// Starts a node on a port that is free.
    fn start(setup: Setup, receiver: &Arc<Double>) -> Self {
        let node = Self::start_at(setup, ports::free_address());
        node.service.receive_with(Arc::clone(receiver) as Arc<dyn Receiver>);
        node
    }

    /// Starts a node on `address` without a receiver, so it does not accept messages yet.
    fn start_at(setup: Setup, address: SocketAddr) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .expect("a runtime");
        let inside = runtime.enter();
        let listener = std::net::TcpListener::bind(address).expect("the port is reserved");
        listener.set_nonblocking(true).expect("a socket");
        let endpoint = listener.local_addr().expect("it is bound").to_string();
        let who = PeerIdentity {
            node: name(setup.name),
            incarnation: incarnation(setup.incarnation),
            shards: setup.shards,
        };
        let secret = Secret::new(setup.secret);
        let local = LocalPeer::new(who, secret, setup.standing, BTreeMap::new(), None);
        let stopping = CancellationToken::new();
        let service =
            PeerService::new(Arc::clone(&local), fs(), setup.connection_age, stopping.clone());
        let incoming = TcpListenerStream::new(TcpListener::from_std(listener).expect("a listener"));
        let incoming = without_lanes(incoming, setup.has_direct_lanes.then(|| service.clone()));
        let serving = tonic::transport::Server::builder()
            .add_service(service.clone().into_server())
            .serve_with_incoming_shutdown(incoming, stopping.clone().cancelled_owned());
        runtime.spawn(serving);
        let transport = PeerTransport::new(Arc::clone(&local), fs(), None);
        drop(inside);
        let endpoint = endpoint.parse().expect("an address");
        Self { runtime: Some(runtime), local, service, transport, endpoint, stopping }
    }

    fn address(&self) -> SocketAddr {
        self.endpoint.to_string().parse().expect("a loopback address")
    }

    /// Sets the addresses of this node's peers.
    fn knows(&self, others: &[&Self]) {
        let others =
            others.iter().map(|other| (other.local.who.node.clone(), other.endpoint.clone()));
        self.local.set_addresses(others.collect());
    }

    /// Kills the node, closing its sockets and dropping its tasks.
    fn kill(mut self) -> SocketAddr {
        let address = self.address();
        let runtime = self.runtime.take().expect("it runs");
        // Shut down on another thread, because waiting for a runtime blocks.
        let ended = std::thread::spawn(move || runtime.shutdown_timeout(TEST_TIMEOUT));
        ended.join().expect("a runtime ends");
        address
    }

    fn call(
        &self,
        to: &str,
        lane: Lane,
        message: impl Into<Bytes>,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, Failure>> {
        self.transport.call(&name(to), lane, message.into(), timeout)
    }

    /// Retries a call until it gets a reply, as Raft does.
    async fn call_until_replied(&self, to: &str, lane: Lane, message: &'static str) -> Bytes {
        let until = Instant::now() + TEST_TIMEOUT;
        loop {
            match self.call(to, lane, message, TEST_TIMEOUT).await {
                Ok(reply) => return reply,
                Err(error) if Instant::now() > until => panic!("no reply: {error}"),
                Err(_) => sleep(Duration::from_millis(10)).await,
            }
        }
    }

    /// Waits until this node has rejected a peer with a message that contains `part`.
    async fn refuses(&self, part: &str) {
        let until = Instant::now() + TEST_TIMEOUT;
        while !self.service.refusals().iter().any(|said| said.contains(part)) {
            assert!(Instant::now() < until, "{:?}", self.service.refusals());
            sleep(Duration::from_millis(10)).await;
        }
    }

    /// Makes a call that must fail as undelivered, and returns the error message.
    async fn refusal(&self, to: &str) -> String {
        let failure = self.call(to, Lane::Control, "hello", TEST_TIMEOUT).await;
        match failure.expect_err("it is refused") {
            Failure::Unreachable(why) => why,
            Failure::Lost(why) => panic!("lost: {why}"),
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// A receiver that replies with `re: ` followed by the message. Messages that start with `hold`
/// block until the test releases them.
#[derive(Default)]
struct Double {
    /// The received messages, in order.
    received: Mutex<Vec<Bytes>>,
    count: watch::Sender<usize>,
    /// True once the test allows replies to the blocked messages, which start with `hold`.
    released: watch::Sender<bool>,
    /// The staging directory. If unset, transfers are rejected.
    staging: Mutex<Option<PathBuf>>,
    /// The completed transfers, each with its header and files.
    installed: Mutex<Vec<(Bytes, Files)>>,
}

/// Files by name.
type Files = BTreeMap<String, Vec<u8>>;

/// The files in `directory`.
fn read_all(directory: &Path) -> Files {
    let entries = std::fs::read_dir(directory).expect("it is there");
    let read = |path: PathBuf| {
        let name = path.file_name().expect("it has one").to_string_lossy().into_owned();
        (name, std::fs::read(&path).expect("a file"))
    };
    entries.map(|entry| read(entry.expect("an entry").path())).collect()
}

impl Double {
    fn new() -> Arc<Self> {
        Arc::default()
    }

    fn received(&self) -> Vec<Bytes> {
        self.received.lock().clone()
    }

    /// Waits until `count` messages have been received.
    async fn wait_for_messages(&self, count: usize) {
        let mut counted = self.count.subscribe();
        let came = counted.wait_for(|now| *now >= count);
        tokio::time::timeout(TEST_TIMEOUT, came).await.expect("they come").expect("it lives");
    }

    fn release(&self) {
        self.released.send_replace(true);
    }
}

impl Receiver for Double {
    fn receive(&self, from: &NodeName, message: Bytes) -> BoxFuture<'static, Bytes> {
        assert!(from.0 == "n1" || message.is_empty(), "other nodes than n1 send only probes");
        let came = {
            let mut received = self.received.lock();
            received.push(message.clone());
            received.len()
        };
        self.count.send_replace(came);
        let mut released = self.released.subscribe();
        Box::pin(async move {
            if message.starts_with(b"hold") {
                released.wait_for(|now| *now).await.expect("the test lets them go");
            }
            [b"re: ", &message[..message.len().min(100)]].concat().into()
        })
    }

    fn staging(&self, _: &NodeName, _: &Bytes) -> Result<PathBuf, Bytes> {
        self.staging.lock().clone().ok_or_else(|| Bytes::from_static(b"no files are wanted here"))
    }

    fn received_files(
        &self,
        _: &NodeName,
        header: Bytes,
        directory: PathBuf,
    ) -> BoxFuture<'static, Bytes> {
        self.installed.lock().push((header, read_all(&directory)));
        Box::pin(std::future::ready(Bytes::from_static(b"installed")))
    }
}
