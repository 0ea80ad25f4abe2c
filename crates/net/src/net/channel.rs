//! An HTTP/2 connection for gRPC.

use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::transport::{self, Channel};
use tower::service_fn;

use super::endpoint::{Endpoint, connect};

/// Decides when a connection is probed and given up.
#[derive(Debug, Clone, Copy)]
pub struct KeepAlive {
    /// Silence after which the connection is probed.
    pub interval: Duration,
    /// Wait for the answer to the probe.
    pub timeout: Duration,
    /// True if the connection is probed also while no call runs on it.
    pub while_idle: bool,
}

/// Opens a connection to `endpoint`. An error has the words of the operating system.
pub async fn open(endpoint: &Endpoint, keep_alive: KeepAlive) -> Result<Channel, String> {
    let address = address(endpoint, keep_alive)?;
    let endpoint = endpoint.clone();
    let connector = service_fn(move |_| {
        let endpoint = endpoint.clone();
        async move { connect(&endpoint).await.map(TokioIo::new) }
    });
    address.connect_with_connector(connector).await.map_err(|error| root(&error))
}

/// Speaks gRPC over `stream`, an open connection to `endpoint`. Calls fail with [`ChannelClosed`] once it
/// has ended. tonic would open another connection, on which nobody has proven anything.
pub async fn open_over<S>(
    endpoint: &Endpoint,
    keep_alive: KeepAlive,
    stream: S,
) -> Result<Channel, String>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let stream = Arc::new(Mutex::new(Some(stream)));
    let connector = service_fn(move |_| {
        let stream = stream.lock().take();
        async move { stream.map(TokioIo::new).ok_or(ChannelClosed) }
    });
    let address = address(endpoint, keep_alive)?;
    address.connect_with_connector(connector).await.map_err(|error| root(&error))
}

/// The connection of a channel has ended. The call was not sent.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("the connection has ended")]
pub struct ChannelClosed;

fn address(endpoint: &Endpoint, keep_alive: KeepAlive) -> Result<transport::Endpoint, String> {
    let address = transport::Endpoint::from_shared(endpoint.url()).map_err(|error| root(&error))?;
    Ok(address
        .http2_keep_alive_interval(keep_alive.interval)
        .keep_alive_timeout(keep_alive.timeout)
        .keep_alive_while_idle(keep_alive.while_idle))
}

/// Returns the deepest cause: the operating system's message.
pub fn root(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), root)
}
