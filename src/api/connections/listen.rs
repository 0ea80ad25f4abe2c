//! Accepts connections, up to a limit shared by all ports, and distributes them to the worker
//! threads until shutdown. Until a user authenticates on a connection, the connection counts
//! against the limit for its remote address.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response};
use hyper::body::Incoming;
use kvstore_core::telemetry::{Episode, EpisodeSummary, OpenResources};
use kvstore_db::budget::{Budget, Charge, ClientId, Share};
use kvstore_db::tasks::spawn;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::body::Body;
use tower::Service;

use super::connection::{self, Backlog, End, Protocol};
use super::peer_streams::{PeerStreamAcceptor, is_peer_stream};
use super::tls::{AcceptedStream, Stream, Tls};
use super::workers::Workers;
use crate::{ClientCertificate, ClientConnection, InFlight};

/// Delay after `accept` fails. The usual cause is running out of file descriptors, so an immediate
/// retry would only spin.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);

/// Extra connection slots for peers once the normal limit is reached, so that clients cannot
/// partition the cluster by using up all connections.
const PEER_CONNECTIONS: usize = 256;

/// Capacity of each worker's queue of accepted connections.
const ACCEPTED_MAX: usize = 64;

/// After failed or rejected connections, the listener logs that it has recovered once this much
/// time has passed without another failure or rejection.
const RECOVERY_LOG_DELAY: Duration = Duration::from_secs(10);

/// The state that all listeners share.
#[derive(Clone)]
pub struct Shared {
    pub connections: Arc<Budget>,
    pub in_flight: Arc<InFlight>,
    pub workers: Arc<Workers>,
    /// Cancelled when the node accepts no more connections and calls.
    pub stopping: CancellationToken,
    /// The TLS state, or `None` on a node without a security directory.
    pub tls: Option<Arc<Tls>>,
    /// Counts connections.
    pub held: OpenResources,
    pub lanes: PeerStreamAcceptor,
}

/// Returns the limiter for the total number of connections on all ports.
pub fn connection_budget(max: usize) -> Arc<Budget> {
    Budget::new("kvstore.http2.connections-max", "connections", max)
}

/// A port that is open but not served yet.
pub struct Listener {
    listener: TcpListener,
    pub address: SocketAddr,
}

impl Listener {
    /// Opens `address`.
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        let listener = TcpListener::bind(address).await?;
        let address = listener.local_addr()?;
        Ok(Self { listener, address })
    }

    /// Serves connections until shutdown, then waits for running calls. `service` creates the
    /// service for each connection.
    pub(super) fn serve<M, S>(
        self,
        service: M,
        protocol: Protocol,
        shared: &Shared,
    ) -> JoinHandle<()>
    where
        M: Fn(&AcceptedStream) -> S + Clone + Send + Sync + 'static,
        S: Service<Request<Incoming>, Response = Response<Body>, Error = Infallible>,
        S: Clone + Send + 'static,
        S::Future: Send + 'static,
    {
        // Peers only connect to the gRPC port.
        let spare = if protocol.http1 || shared.tls.is_none() { 0 } else { PEER_CONNECTIONS };
        let spare = Arc::new(Semaphore::new(spare));
        let protocol = Arc::new(protocol);

        let mut queues = Vec::new();
        let mut serving = Vec::new();
        for worker in shared.workers.handles() {
            let (queue, accepted) = mpsc::channel(ACCEPTED_MAX);
            queues.push(queue);
            let work = work(accepted, service.clone(), Arc::clone(&protocol), shared.clone());
            serving.push(worker.spawn(work));
        }

        let shared = shared.clone();
        spawn(async move {
            tokio::select! {
                () = accept(&self.listener, &shared, &spare, &queues) => {}
                () = shared.stopping.cancelled() => {}
            }

            // Close the port now instead of after the last call, so that new connections are
            // refused during shutdown.
            drop((self, queues));
            for worker in serving {
                // The panic hook has already reported any panic.
                let _ = worker.await;
            }

            let unfinished = shared.in_flight.take_unfinished();
            if unfinished > 0 {
                let after = connection::DRAIN_TIMEOUT;
                tracing::info!(
                    "{unfinished} requests or connections did not end within {after:?} of the stop request and were closed"
                );
            }
        })
    }
}

/// Serves a worker's connections until its queue is closed and all connections have ended.
async fn work<M, S>(
    mut accepted: mpsc::Receiver<AcceptedConnection>,
    service: M,
    protocol: Arc<Protocol>,
    shared: Shared,
) where
    M: Fn(&AcceptedStream) -> S + Clone + Send + 'static,
    S: Service<Request<Incoming>, Response = Response<Body>, Error = Infallible>,
    S: Clone + Send + 'static,
    S::Future: Send + 'static,
{
    let connections = TaskTracker::new();
    while let Some(AcceptedConnection { stream, peer, slot }) = accepted.recv().await {
        let stream = match TcpStream::from_std(stream) {
            Ok(stream) => stream,
            Err(error) => {
                tracing::warn!(%error, "a connection could not be served");
                continue;
            }
        };

        let service = service.clone();
        let protocol = Arc::clone(&protocol);
        let shared = shared.clone();
        connections.spawn(async move {
            let (slot, spare) = match slot {
                Slot::Client(charge) => (Some(charge), None),
                Slot::Spare(permit) => (None, Some(permit)),
            };
            let is_spare = spare.is_some();

            let greeted = greet(stream, peer, &protocol, &shared).await;
            let Some((mut stream, arrived)) = greeted.filter(|(_, it)| !is_spare || it.is_peer())
            else {
                return;
            };
            let _counted = shared.held.connection(matches!(stream, Stream::Right(_)));

            // Peers only connect to the gRPC port.
            if !protocol.http1 {
                let looked = timeout(
                    connection::FIRST_BYTES_TIMEOUT,
                    is_peer_stream(&mut stream, &arrived.kind),
                );
                match shared.stopping.run_until_cancelled(looked).await {
                    Some(Ok(Ok(false))) => {}
                    Some(Ok(Ok(true))) => {
                        let expiry =
                            arrived.certificate.as_ref().and_then(ClientCertificate::expiry);
                        return tokio::select! {
                            () = shared.lanes.serve(stream, arrived.kind, peer.ip()) => {}
                            () = connection::grace_ended(expiry) => {}
                        };
                    }
                    _ => return,
                }
            }

            let service = service(&arrived);
            // A node without security does not need the client's identity.
            let caller = shared.tls.is_some().then_some(arrived.connection);
            let client = ClientConnection::new(ClientId::of_address(peer.ip()), slot);
            if let Some(certificate) = arrived.certificate {
                client.certificate.set(certificate).expect("the connection is new");
            }
            let backlog = Backlog::new(client, Arc::clone(&shared.in_flight));
            let end =
                connection::serve(stream, caller, backlog, service, &protocol, &shared.stopping)
                    .await;
            if end == End::GivenUp {
                shared.in_flight.add_unfinished();
            }
        });
    }

    connections.close();
    connections.wait().await;
}

/// Performs the TLS handshake, if any, and identifies the remote end. Returns `None` if the
/// connection should be dropped.
async fn greet(
    stream: TcpStream,
    peer: SocketAddr,
    protocol: &Protocol,
    shared: &Shared,
) -> Option<(Stream, AcceptedStream)> {
    let Some(tls) = &shared.tls else {
        return Some((Stream::Left(stream), AcceptedStream::open(peer)));
    };
    let greeting = tls.greet(stream, peer, protocol.http1);
    shared.stopping.run_until_cancelled(greeting).await?
}

/// Distributes connections to the workers round-robin. Connections over the limit are closed
/// immediately, so that their clients need not wait for a timeout. The exception is the slots in
/// `spare`, which are reserved for peers: a connection may hold such a slot until the handshake
/// shows whether it comes from a peer.
async fn accept(
    listener: &TcpListener,
    shared: &Shared,
    spare: &Arc<Semaphore>,
    queues: &[mpsc::Sender<AcceptedConnection>],
) {
    let failing = Episode::new(RECOVERY_LOG_DELAY);
    let full = Episode::new(RECOVERY_LOG_DELAY);
    loop {
        if let Some(EpisodeSummary { times, .. }) = failing.unmet() {
            tracing::info!(failures = times, "connections are accepted again");
        }
        if let Some(EpisodeSummary { times, .. }) = full.unmet() {
            tracing::info!(
                closed = times,
                "the connection count is below kvstore.http2.connections-max again"
            );
        }

        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = sleep(RECOVERY_LOG_DELAY), if failing.is_open() || full.is_open() => continue,
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) if is_of_one_connection(&error) => continue,
            Err(error) => {
                if failing.met() {
                    tracing::warn!(%error, "connections cannot be accepted; retrying");
                }
                sleep(ACCEPT_RETRY).await;
                continue;
            }
        };

        let account = shared.connections.account(&ClientId::of_address(peer.ip()));
        let slot = if let Ok(charge) = account.charge(1, Share::SevenEighths) {
            Slot::Client(charge)
        } else {
            if full.met() {
                tracing::warn!(%peer, open = shared.connections.used(), "reached kvstore.http2.connections-max, or this address's share of it; further connections are closed immediately");
            }
            let Ok(permit) = Arc::clone(spare).try_acquire_owned() else { continue };
            Slot::Spare(permit)
        };

        let accepted = stream.set_nodelay(true).and_then(|()| stream.into_std());
        match accepted {
            Ok(stream) => {
                // Sending fails only if the worker has exited.
                let _ = queues[shared.workers.next()]
                    .send(AcceptedConnection { stream, peer, slot })
                    .await;
            }
            Err(error) => tracing::debug!(%peer, %error, "connection closed during setup"),
        }
    }
}

/// True for errors that affect only one connection, not the listener.
fn is_of_one_connection(error: &io::Error) -> bool {
    use io::ErrorKind as Kind;
    matches!(error.kind(), Kind::ConnectionAborted | Kind::ConnectionReset | Kind::Interrupted)
}

/// An accepted connection that is queued for a worker.
struct AcceptedConnection {
    stream: std::net::TcpStream,
    peer: SocketAddr,
    slot: Slot,
}

/// The slot that an open connection occupies, which counts against a connection limit.
enum Slot {
    Client(Charge),
    /// One of the extra slots that are reserved for peers.
    Spare(OwnedSemaphorePermit),
}
