//! Accepts connections, up to a limit over both ports, and has them served until the node stops.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response};
use hyper::body::Incoming;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::body::Body;
use tower::Service;

use super::Error;
use super::connection::{self, End, Protocol};
use super::peer_streams::{PeerStreamAcceptor, is_lane};
use super::tls::{AcceptedStream, Stream, Tls};
use super::workers::Workers;
use crate::api::InFlight;
use crate::telemetry::{Episode, EpisodeSummary, OpenResources};

/// Wait after the operating system refused a connection. It does so when files run out, and trying
/// at once would only burn time.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);

/// Connections for which there is room when callers have taken all others. Only nodes keep them,
/// so that callers cannot keep a cluster apart.
const PEER_CONNECTIONS: usize = 256;

/// Connections on their way to one worker.
const ACCEPTED_MAX: usize = 64;

/// Time without a refused connection after which the log reports that connections are accepted
/// again.
const CALM: Duration = Duration::from_secs(10);

/// Shared by both ports.
#[derive(Clone)]
pub(super) struct Shared {
    pub(super) connections: Arc<Semaphore>,
    pub(super) in_flight: Arc<InFlight>,
    pub(super) workers: Arc<Workers>,
    /// Cancelled when the node accepts no more connections and calls.
    pub(super) stopping: CancellationToken,
    /// `None` on a node without a security directory.
    pub(super) tls: Option<Arc<Tls>>,
    /// Counts connections.
    pub(super) held: OpenResources,
    pub(super) lanes: PeerStreamAcceptor,
}

/// A port that is open but not served yet.
pub(super) struct Listener {
    listener: TcpListener,
    pub(super) address: SocketAddr,
}

impl Listener {
    /// Opens `address`.
    pub(super) async fn bind(name: &'static str, address: SocketAddr) -> Result<Self, Error> {
        let failed = |source| Error::Listen { name, address, source };
        let listener = TcpListener::bind(address).await.map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        Ok(Self { listener, address })
    }

    /// Serves until stopped, then until every running call has ended. `service` makes the service
    /// of a connection.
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
        // Peers meet on the gRPC port only.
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
        tokio::spawn(async move {
            tokio::select! {
                () = accept(&self.listener, &shared, &spare, &queues) => {}
                () = shared.stopping.cancelled() => {}
            }
            // Close the port at once, and not when the last call has ended: a stopping node takes
            // no connections.
            drop((self, queues));
            for worker in serving {
                // The worker's hook has reported a panic.
                let _ = worker.await;
            }
            let unfinished = shared.in_flight.take_unfinished();
            if unfinished > 0 {
                let after = connection::LEAVING_MAX;
                tracing::info!(
                    "{unfinished} requests or connections did not end within {after:?} of the stop and were closed"
                );
            }
        })
    }
}

/// Serves the connections that a worker gets, until no more come and all have ended.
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
    while let Some(AcceptedConnection { stream, peer, permit, is_spare }) = accepted.recv().await {
        let stream = match TcpStream::from_std(stream) {
            Ok(stream) => stream,
            Err(error) => {
                tracing::warn!(%error, "a connection could not be served");
                continue;
            }
        };
        let service = service.clone();
        let (protocol, shared) = (Arc::clone(&protocol), shared.clone());
        connections.spawn(async move {
            let greeted = greet(stream, peer, &protocol, &shared).await;
            let Some((mut stream, arrived)) = greeted.filter(|(_, it)| !is_spare || it.is_peer())
            else {
                return;
            };
            let _counted = shared.held.connection(matches!(stream, Stream::Right(_)));
            // Peers meet on the gRPC port only.
            if !protocol.http1 {
                let looked = timeout(connection::SILENCE_MAX, is_lane(&mut stream, &arrived.kind));
                match shared.stopping.run_until_cancelled(looked).await {
                    Some(Ok(Ok(false))) => {}
                    Some(Ok(Ok(true))) => return shared.lanes.serve(stream, arrived.kind).await,
                    _ => return,
                }
            }
            let service = service(&arrived);
            // Nobody asks who calls an open node.
            let caller = shared.tls.is_some().then_some(arrived.connection);
            let end = connection::serve(stream, caller, service, &protocol, &shared.stopping).await;
            if end == End::GivenUp {
                shared.in_flight.add_unfinished();
            }
            drop(permit);
        });
    }
    connections.close();
    connections.wait().await;
}

/// Finds out who is at the other end of `stream`. `None` if the connection is not served.
async fn greet(
    stream: TcpStream,
    peer: SocketAddr,
    protocol: &Protocol,
    shared: &Shared,
) -> Option<(Stream, AcceptedStream)> {
    let on_loopback = stream.local_addr().is_ok_and(|address| is_loopback(&address));
    let Some(tls) = &shared.tls else {
        return Some((Stream::Left(stream), AcceptedStream::open(peer, on_loopback)));
    };
    let greeting = tls.greet(stream, peer, on_loopback, protocol.http1);
    shared.stopping.run_until_cancelled(greeting).await?
}

/// True for 127.0.0.0/8 and `::1`, and for the former in its IPv6 form.
fn is_loopback(address: &SocketAddr) -> bool {
    address.ip().to_canonical().is_loopback()
}

/// Gives the connections of `listener` to the workers in turn. Closes those above the limit at
/// once, so that their clients need not wait for a timeout. `spare` lets some of them in all the
/// same, until it is known whether they come from nodes.
async fn accept(
    listener: &TcpListener,
    shared: &Shared,
    spare: &Arc<Semaphore>,
    queues: &[mpsc::Sender<AcceptedConnection>],
) {
    let (failing, full) = (Episode::new(CALM), Episode::new(CALM));
    loop {
        if let Some(EpisodeSummary { times, .. }) = failing.unmet() {
            tracing::info!(failures = times, "connections are accepted again");
        }
        if let Some(EpisodeSummary { times, .. }) = full.unmet() {
            tracing::info!(
                closed = times,
                "fewer than kvstore.http2.connections-max are open again"
            );
        }
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = sleep(CALM), if failing.is_open() || full.is_open() => continue,
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) if is_of_one_connection(&error) => continue,
            Err(error) => {
                if failing.met() {
                    tracing::warn!(%error, "connections cannot be accepted; the node goes on trying");
                }
                sleep(ACCEPT_RETRY).await;
                continue;
            }
        };
        let (permit, is_spare) = match Arc::clone(&shared.connections).try_acquire_owned() {
            Ok(permit) => (Ok(permit), false),
            Err(_) => (Arc::clone(spare).try_acquire_owned(), true),
        };
        if is_spare && full.met() {
            tracing::warn!(%peer, "kvstore.http2.connections-max are open; further ones are closed at once");
        }
        let Ok(permit) = permit else { continue };
        let accepted = stream.set_nodelay(true).and_then(|()| stream.into_std());
        match accepted {
            Ok(stream) => {
                // A worker that takes no more has ended.
                let _ = queues[shared.workers.next()]
                    .send(AcceptedConnection { stream, peer, permit, is_spare })
                    .await;
            }
            Err(error) => tracing::debug!(%peer, %error, "a connection ended while it began"),
        }
    }
}

/// True for errors that say nothing about the next connection.
fn is_of_one_connection(error: &io::Error) -> bool {
    use io::ErrorKind as Kind;
    matches!(error.kind(), Kind::ConnectionAborted | Kind::ConnectionReset | Kind::Interrupted)
}

/// A connection on its way to the worker that serves it.
struct AcceptedConnection {
    stream: std::net::TcpStream,
    peer: SocketAddr,
    permit: OwnedSemaphorePermit,
    /// True if only a node may keep the connection.
    is_spare: bool,
}
