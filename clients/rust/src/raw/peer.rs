//! The connections to one node: one for unary and pipelined calls, and a pool for other streams.
//!
//! A server limits the concurrent streams of a connection, and HTTP/2 queues further requests
//! without an error. Long-lived streams have their own connections so that no call waits for them.
//!
//! Each Tokio runtime has its own connections, because a connection makes progress only while the
//! runtime that opened it is running.

use std::fmt;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::runtime::{self, Handle};
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep, timeout};

use super::Failure;
use super::channel::{Connection, Dialer, SETTINGS_POLL_INTERVAL};
use super::hedge::LastProbe;
use crate::Endpoint;

/// The lowest stream limit that RFC 9113 recommends, and the default of many proxies.
const STREAMS_PER_CONNECTION: usize = 100;

/// How long a connection for streams stays open without a stream.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// A node and the connections to it.
pub(super) struct Peer {
    pub(super) endpoint: Endpoint,
    /// True if the node has passed a health check, and has failed no call since.
    pub(super) is_healthy: AtomicBool,
    /// True if a call would join a message that is about to be sent.
    pub(super) is_gathering: Arc<AtomicBool>,
    pub(super) last_probe: LastProbe,
    runtimes: parking_lot::Mutex<Vec<Arc<RuntimeConnections>>>,
    /// The last failure to connect, and its time.
    connect_failure: parking_lot::Mutex<Option<(Instant, Failure)>>,
}

impl fmt::Debug for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Peer").field("endpoint", &self.endpoint).finish_non_exhaustive()
    }
}

/// The connections that one runtime has opened.
struct RuntimeConnections {
    runtime: runtime::Id,
    unary: parking_lot::Mutex<Option<Arc<Connection>>>,
    /// Held while `unary` is replaced, so that concurrent calls open only one connection.
    connecting: Mutex<()>,
    pool: Mutex<Vec<PoolEntry>>,
}

impl RuntimeConnections {
    /// True if no connection is open, for example because the runtime has shut down.
    fn are_closed(&mut self) -> bool {
        self.unary.get_mut().as_ref().is_none_or(|connection| connection.is_closed())
            && self.pool.get_mut().iter().all(|entry| entry.connection.strong_count() == 0)
    }
}

struct PoolEntry {
    /// Weak, because [`keep_while_used`] decides when the connection closes.
    connection: Weak<Connection>,
    streams: watch::Sender<usize>,
}

/// The right to send one request on a connection. A stream keeps its slot until it is dropped.
pub(super) struct Slot {
    pub(super) connection: Arc<Connection>,
    /// The stream count of a pooled connection.
    streams: Option<watch::Sender<usize>>,
}

impl Drop for Slot {
    fn drop(&mut self) {
        if let Some(streams) = &self.streams {
            streams.send_modify(|count| *count -= 1);
        }
    }
}

impl Peer {
    pub(super) fn new(endpoint: Endpoint) -> Arc<Self> {
        Arc::new(Self {
            endpoint,
            is_healthy: AtomicBool::new(false),
            is_gathering: Arc::default(),
            last_probe: LastProbe::default(),
            runtimes: parking_lot::Mutex::default(),
            connect_failure: parking_lot::Mutex::default(),
        })
    }

    /// Returns the connections of the current runtime.
    fn connections(&self) -> Arc<RuntimeConnections> {
        let runtime = Handle::current().id();
        let mut runtimes = self.runtimes.lock();
        if let Some(known) = runtimes.iter().find(|known| known.runtime == runtime) {
            return Arc::clone(known);
        }

        // Pruning here bounds the list by the number of runtimes that exist at the same time.
        runtimes
            .retain_mut(|known| !Arc::get_mut(known).is_some_and(RuntimeConnections::are_closed));

        let new = Arc::new(RuntimeConnections {
            runtime,
            unary: parking_lot::Mutex::default(),
            connecting: Mutex::default(),
            pool: Mutex::default(),
        });
        runtimes.push(Arc::clone(&new));
        new
    }

    /// Returns a slot on the connection for unary calls, if that connection is open.
    pub(super) fn open_unary_slot(&self) -> Option<Slot> {
        let runtime = Handle::current().id();
        let connection = {
            let runtimes = self.runtimes.lock();
            runtimes.iter().find(|known| known.runtime == runtime)?.unary.lock().clone()?
        };
        connection.accepts_calls().then(|| Slot { connection, streams: None })
    }

    /// Returns a slot on the connection for unary calls, and connects if necessary.
    pub(super) async fn unary_slot(&self, dialer: &Dialer<'_>) -> Result<Slot, Failure> {
        let queued_at = Instant::now();
        let connections = self.connections();
        let _turn = connections.connecting.lock().await;
        let reusable = {
            let mut unary = connections.unary.lock();
            unary.take_if(|connection| !dialer.can_reuse(connection));
            unary.clone()
        };
        let connection = match reusable {
            Some(connection) => connection,
            None => self.connect(dialer, STREAMS_PER_CONNECTION, queued_at).await?,
        };
        *connections.unary.lock() = Some(Arc::clone(&connection));
        Ok(Slot { connection, streams: None })
    }

    /// Returns a slot on the first pooled connection with capacity, so that later connections
    /// become idle, or else on a new connection.
    pub(super) async fn stream_slot(&self, dialer: &Dialer<'_>) -> Result<Slot, Failure> {
        let queued_at = Instant::now();
        let connections = self.connections();
        let mut pool = connections.pool.lock().await;
        pool.retain(|entry| entry.connection.upgrade().is_some_and(|open| dialer.can_reuse(&open)));
        for PoolEntry { connection, streams } in pool.iter() {
            let Some(connection) = connection.upgrade() else { continue };
            while connection.stream_limit() == Some(0) && dialer.can_reuse(&connection) {
                sleep(SETTINGS_POLL_INTERVAL).await;
            }
            let limit = connection.stream_limit().unwrap_or(0).min(STREAMS_PER_CONNECTION);
            if *streams.borrow() < limit {
                streams.send_modify(|count| *count += 1);
                return Ok(Slot { connection, streams: Some(streams.clone()) });
            }
        }
        // With an initial limit of 0, any other limit is known to be the server's.
        let connection = self.connect(dialer, 0, queued_at).await?;
        let (streams, count) = watch::channel(1);
        tokio::spawn(keep_while_used(Arc::clone(&connection), count));
        pool.push(PoolEntry { connection: Arc::downgrade(&connection), streams: streams.clone() });
        Ok(Slot { connection, streams: Some(streams) })
    }

    /// Connects, unless another call has failed to connect since `queued_at`. Otherwise concurrent
    /// calls to an unreachable node would wait for the connect timeout one after the other.
    async fn connect(
        &self,
        dialer: &Dialer<'_>,
        initial_streams: usize,
        queued_at: Instant,
    ) -> Result<Arc<Connection>, Failure> {
        if let Some((failed_at, failure)) = &*self.connect_failure.lock()
            && *failed_at > queued_at
        {
            return Err(failure.clone());
        }
        // Boxed because the future is large, and few calls need it.
        Box::pin(dialer.connect(initial_streams)).await.inspect_err(|failure| {
            *self.connect_failure.lock() = Some((Instant::now(), failure.clone()));
        })
    }
}

/// Keeps a connection open until it has been idle for too long, or has left the pool.
async fn keep_while_used(_connection: Arc<Connection>, mut streams: watch::Receiver<usize>) {
    while streams.wait_for(|count| *count == 0).await.is_ok() {
        if !matches!(timeout(IDLE_TIMEOUT, streams.changed()).await, Ok(Ok(()))) {
            return;
        }
    }
}
