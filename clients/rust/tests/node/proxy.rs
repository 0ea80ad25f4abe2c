//! A TCP proxy in front of the test node, which injects network faults.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use kvstore_client::Client;
use tokio::io::{copy, copy_bidirectional, sink};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, watch};

use crate::node;

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Mode {
    Forward,
    /// Forwards after this time.
    Delay(Duration),
    /// Forwards requests, but discards responses.
    DropResponses,
    /// Accepts connections and keeps them open, but forwards nothing, like a stopped process.
    Freeze,
    /// Closes every connection.
    Reject,
}

pub(crate) struct Proxy {
    /// A client that connects only through the proxy.
    pub(crate) client: Client,
    pub(crate) endpoint: String,
    mode: watch::Sender<Mode>,
    connections: Arc<AtomicUsize>,
    forget: Arc<Notify>,
}

impl Proxy {
    pub(crate) async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let endpoint = listener.local_addr().expect("an address").to_string();
        let (mode, modes) = watch::channel(Mode::Forward);
        let connections = Arc::new(AtomicUsize::new(0));
        let forget = Arc::new(Notify::new());
        let (accepted, forgotten) = (connections.clone(), forget.clone());
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                accepted.fetch_add(1, Ordering::Relaxed);
                tokio::spawn(relay(client, modes.clone(), forgotten.clone()));
            }
        });
        let client = Client::builder().endpoints([&endpoint]).routing(false).timeout(node::TIMEOUT);
        Self { client: client.build().expect("a client"), endpoint, mode, connections, forget }
    }

    /// Sets the mode. `Forward` and `Reject` close the open connections.
    pub(crate) fn set(&self, mode: Mode) {
        self.mode.send_replace(mode);
    }

    /// Freezes the open connections for good, like a gateway that has lost their state.
    pub(crate) fn forget_connections(&self) {
        self.forget.notify_waiters();
    }

    pub(crate) fn connections(&self) -> usize {
        self.connections.load(Ordering::Relaxed)
    }
}

async fn relay(
    mut client: TcpStream,
    mut modes: watch::Receiver<Mode>,
    forget: Arc<Notify>,
) -> std::io::Result<()> {
    let address = node::endpoint();
    let mut node = TcpStream::connect(address.strip_prefix("http://").expect("no TLS")).await?;
    client.set_nodelay(true)?;
    node.set_nodelay(true)?;
    let mode = *modes.borrow_and_update();
    if let Mode::Delay(delay) = mode {
        tokio::time::sleep(delay).await;
    }
    if matches!(mode, Mode::Forward | Mode::Delay(_)) {
        tokio::select! {
            biased;
            _ = modes.changed() => {}
            () = forget.notified() => std::future::pending().await,
            _ = copy_bidirectional(&mut client, &mut node) => {}
        }
    }
    if *modes.borrow_and_update() == Mode::DropResponses {
        let ((mut responses, mut requests), mut discard) = (node.split(), sink());
        tokio::select! {
            _ = modes.changed() => {}
            _ = copy(&mut client, &mut requests) => {}
            _ = copy(&mut responses, &mut discard) => {}
        }
    }
    let _ = modes.wait_for(|mode| *mode != Mode::Freeze).await;
    Ok(())
}
