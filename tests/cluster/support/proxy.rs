//! A fault-injecting TCP proxy that carries all connections between nodes.
//!
//! Peers reach each node through its proxy, which identifies the connecting node from Linux's
//! `/proc` tables. A partition (`cut`) holds back the bytes in one direction, whichever node opened
//! the connection, as packet loss would. Delivery resumes when the partition heals. Delays preserve
//! byte order.
//!
//! Memory is bounded: each direction of each connection has at most [`CHUNKS_MAX`] chunks of
//! [`CHUNK_BYTES`] in flight.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rand::RngExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Maximum size of a forwarded chunk.
const CHUNK_BYTES: usize = 16 * 1024;

/// Maximum number of chunks in flight in one direction of a connection.
const CHUNKS_MAX: usize = 256;

/// The state of the network from one node to another.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Link {
    /// True if the link is partitioned.
    pub(crate) cut: bool,
    /// The minimum delay that the link adds to forwarded data.
    pub(crate) delay: Duration,
    /// The maximum random delay that the link adds on top of the minimum delay.
    pub(crate) jitter: Duration,
}

/// All links between the nodes of a cluster, and the proxies.
pub(crate) struct Network {
    shared: Arc<Shared>,
    /// The proxy address at which the other nodes reach each node.
    pub(crate) addresses: Vec<SocketAddr>,
    _proxies: JoinSet<()>,
}

struct Shared {
    /// Links by sender, then receiver.
    by_sender: Vec<Vec<watch::Sender<Link>>>,
    /// The process id of each node, used to identify the node that opened a connection.
    pids: Mutex<Vec<Option<u32>>>,
    /// A change of this value makes the proxies close their open connections.
    resets: watch::Sender<u64>,
    /// Number of chunks and connections that partitions have blocked.
    held: AtomicU64,
    /// True if processes other than the nodes may connect.
    admits_clients: AtomicBool,
}

impl Network {
    /// Starts proxies to the nodes at `nodes`, which may start later.
    pub(crate) async fn start(nodes: &[SocketAddr]) -> Self {
        let row = || nodes.iter().map(|_| watch::Sender::new(Link::default())).collect();
        let shared = Arc::new(Shared {
            by_sender: nodes.iter().map(|_| row()).collect(),
            pids: Mutex::new(vec![None; nodes.len()]),
            resets: watch::Sender::new(0),
            held: AtomicU64::new(0),
            admits_clients: AtomicBool::new(false),
        });
        let mut proxies = JoinSet::new();
        let mut addresses = Vec::new();
        for (to, node) in nodes.iter().copied().enumerate() {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
            addresses.push(listener.local_addr().expect("it is bound"));
            proxies.spawn(serve(listener, to, node, Arc::clone(&shared)));
        }
        Self { shared, addresses, _proxies: proxies }
    }

    /// Records the process id of a node, so that the proxies can identify its connections.
    pub(crate) fn set_pid(&self, node: usize, pid: Option<u32>) {
        self.shared.pids.lock().unwrap_or_else(PoisonError::into_inner)[node] = pid;
    }

    /// Lets clients use the nodes' advertised addresses, over the link from each node to itself. No
    /// node may start afterwards, because it would count as a client until its process id is known.
    pub(crate) fn admit_clients(&self) {
        self.shared.admits_clients.store(true, Ordering::SeqCst);
    }

    /// Changes one direction of one link.
    pub(crate) fn set(&self, from: usize, to: usize, link: Link) {
        self.shared.by_sender[from][to].send_replace(link);
    }

    /// Changes every link.
    pub(crate) fn set_all(&self, link: Link) {
        for sender in self.shared.by_sender.iter().flatten() {
            sender.send_replace(link);
        }
    }

    /// Returns how often a partition has blocked traffic.
    pub(crate) fn held(&self) -> u64 {
        self.shared.held.load(Ordering::SeqCst)
    }

    /// Closes every connection, whatever is in flight.
    pub(crate) fn reset_connections(&self) {
        self.shared.resets.send_modify(|count| *count += 1);
    }
}

async fn serve(listener: TcpListener, to: usize, node: SocketAddr, shared: Arc<Shared>) {
    let proxy = listener.local_addr().expect("it is bound");
    let mut connections = JoinSet::new();
    loop {
        let Ok((stream, peer)) = listener.accept().await else { continue };
        let pids = shared.pids.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let Some(inode) = connected_inode(peer.port(), proxy.port()) else { continue };
        let owner = pids.iter().position(|pid| pid.is_some_and(|pid| owns(pid, inode)));
        let client = shared.admits_clients.load(Ordering::SeqCst).then_some(to);
        let Some(from) = owner.or(client) else {
            // The process that opened this connection has already exited.
            continue;
        };
        while connections.try_join_next().is_some() {}
        connections.spawn(carry(stream, from, to, node, Arc::clone(&shared)));
    }
}

/// Forwards one connection until either side closes it or it is reset.
async fn carry(stream: TcpStream, from: usize, to: usize, node: SocketAddr, shared: Arc<Shared>) {
    let there = shared.by_sender[from][to].subscribe();
    let back = shared.by_sender[to][from].subscribe();
    let mut resets = shared.resets.subscribe();
    // Wait until neither direction is partitioned, because a TCP handshake needs both.
    let connect = async {
        shared.open(&mut there.clone()).await;
        shared.open(&mut back.clone()).await;
        TcpStream::connect(node).await
    };
    let upstream = tokio::select! {
        upstream = connect => upstream,
        _ = resets.changed() => return,
    };
    let Ok(upstream) = upstream else { return };
    let _ = (stream.set_nodelay(true), upstream.set_nodelay(true));
    let (near_read, near_write) = stream.into_split();
    let (far_read, far_write) = upstream.into_split();
    let both = async {
        tokio::join!(
            pump(near_read, far_write, there, &shared),
            pump(far_read, near_write, back, &shared),
        );
    };
    tokio::select! {
        () = both => {}
        _ = resets.changed() => {}
    }
}

impl Shared {
    /// Waits until the link is not cut.
    async fn open(&self, link: &mut watch::Receiver<Link>) {
        if link.borrow().cut {
            self.held.fetch_add(1, Ordering::SeqCst);
        }
        // Ignore the error, which cannot occur because the channel's sender lives as long as the
        // proxies.
        let _ = link.wait_for(|link| !link.cut).await;
    }
}

/// Forwards one direction of a connection.
async fn pump(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    link: watch::Receiver<Link>,
    shared: &Shared,
) {
    let (sender, mut chunks) = mpsc::channel::<(Instant, Vec<u8>)>(CHUNKS_MAX);
    let reading = link.clone();
    let read = async move {
        loop {
            let mut chunk = vec![0; CHUNK_BYTES];
            let Ok(length @ 1..) = from.read(&mut chunk).await else { return };
            chunk.truncate(length);
            let Link { delay, jitter, .. } = *reading.borrow();
            let due = Instant::now() + delay + jitter.mul_f64(rand::rng().random::<f64>());
            if sender.send((due, chunk)).await.is_err() {
                return;
            }
        }
    };
    let write = async move {
        let mut link = link;
        while let Some((due, chunk)) = chunks.recv().await {
            tokio::time::sleep_until(due).await;
            shared.open(&mut link).await;
            if to.write_all(&chunk).await.is_err() {
                return;
            }
        }
        shared.open(&mut link).await;
        let _ = to.shutdown().await;
    };
    tokio::join!(read, write);
}

/// True if a process has the socket with this inode.
fn owns(pid: u32, inode: u64) -> bool {
    let wanted = format!("socket:[{inode}]");
    let Ok(files) = std::fs::read_dir(format!("/proc/{pid}/fd")) else { return false };
    files.flatten().any(|file| {
        std::fs::read_link(file.path()).is_ok_and(|target| target == Path::new(&wanted))
    })
}

/// Returns the inode of the socket that connects two loopback ports. The local port alone is
/// ambiguous, because Linux reuses an ephemeral port for connections to different destinations.
fn connected_inode(local_port: u16, remote_port: u16) -> Option<u64> {
    // The columns are `sl local_address rem_address st tx:rx tr:tm retrnsmt uid timeout inode`.
    // Addresses are hexadecimal, so 127.0.0.1 appears as `0100007F:PORT`.
    let table = std::fs::read_to_string("/proc/net/tcp").ok()?;
    let local = format!("0100007F:{local_port:04X}");
    let remote = format!("0100007F:{remote_port:04X}");
    table.lines().skip(1).find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let found =
            fields.get(1) == Some(&local.as_str()) && fields.get(2) == Some(&remote.as_str());
        fields.get(9).filter(|_| found)?.parse().ok().filter(|inode| *inode != 0)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Starts an echo server behind a proxy. This process is node 0, and the echo server is node 1.
    async fn echo() -> (Network, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let node = listener.local_addr().expect("it is bound");
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.expect("the proxy connects");
            let (mut read, mut write) = stream.split();
            let _ = tokio::io::copy(&mut read, &mut write).await;
        });
        let network = Network::start(&[node, node]).await;
        network.set_pid(0, Some(std::process::id()));
        let stream = TcpStream::connect(network.addresses[1]).await.expect("it listens");
        (network, stream)
    }

    async fn comes_back(stream: &mut TcpStream, within: Duration) -> bool {
        tokio::time::timeout(within, stream.read_u8()).await.is_ok_and(|byte| byte.is_ok())
    }

    const SOON: Duration = Duration::from_secs(10);
    const SHORT: Duration = Duration::from_millis(200);

    #[tokio::test]
    async fn sockets_that_share_a_local_port_are_distinguished() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        let mut connections = Vec::new();
        for _ in 0..2 {
            let client = TcpStream::connect(address).await.expect("it listens");
            connections.push((client, listener.accept().await.expect("the client connects")));
        }

        for (_, (socket, peer)) in &connections {
            let inode = rustix::fs::fstat(socket).expect("it is open").st_ino;
            assert_eq!(connected_inode(address.port(), peer.port()), Some(inode));
        }
    }

    #[tokio::test]
    async fn a_cut_holds_bytes_back_until_it_is_healed() {
        let (network, mut stream) = echo().await;
        for (from, to) in [(0, 1), (1, 0)] {
            stream.write_u8(1).await.expect("sent");
            assert!(comes_back(&mut stream, SOON).await);
            let held = network.held();
            network.set(from, to, Link { cut: true, ..Link::default() });
            stream.write_u8(2).await.expect("sent");
            assert!(!comes_back(&mut stream, SHORT).await, "{from} to {to} is cut");
            assert!(network.held() > held);
            network.set(from, to, Link::default());
            assert!(comes_back(&mut stream, SOON).await, "{from} to {to} is healed");
        }
    }

    #[tokio::test]
    async fn delays_add_up_in_both_directions_and_a_reset_closes() {
        let (network, mut stream) = echo().await;
        network.set_all(Link { delay: SHORT, ..Link::default() });
        let start = Instant::now();
        stream.write_u8(1).await.expect("sent");
        assert!(comes_back(&mut stream, SOON).await);
        assert!(start.elapsed() >= SHORT * 2);
        network.reset_connections();
        assert!(!comes_back(&mut stream, SOON).await);
    }
}
