//! An HTTP/2 connection for gRPC.

use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::transport::{self, Channel};
use tower::service_fn;

use super::{Endpoint, connect};

/// HTTP/2 keepalive settings.
#[derive(Debug, Clone, Copy)]
pub struct KeepAlive {
    /// Time without received data after which a ping is sent.
    pub interval: Duration,
    /// How long to wait for the ping response before closing the connection.
    pub timeout: Duration,
    /// Whether to send pings while no call is in flight.
    pub while_idle: bool,
}

/// Opens a connection to `endpoint`. On failure, returns the operating system's error message.
pub async fn open(endpoint: &Endpoint, keep_alive: KeepAlive) -> Result<Channel, String> {
    let address = address(endpoint, keep_alive)?;
    let endpoint = endpoint.clone();
    let connector = service_fn(move |_| {
        let endpoint = endpoint.clone();
        async move { connect(&endpoint).await.map(TokioIo::new) }
    });
    address.connect_with_connector(connector).await.map_err(|error| root(&error))
}

/// Creates a gRPC channel over `stream`, an open connection to `endpoint`. Once the connection
/// closes, calls fail with [`ChannelClosed`]. The channel does not let tonic reconnect, because the
/// new connection would not be authenticated.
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

/// The channel's connection is closed. The call was not sent.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("the connection is closed")]
pub struct ChannelClosed;

fn address(endpoint: &Endpoint, keep_alive: KeepAlive) -> Result<transport::Endpoint, String> {
    let address = transport::Endpoint::from_shared(endpoint.url()).map_err(|error| root(&error))?;
    Ok(address
        .http2_keep_alive_interval(keep_alive.interval)
        .keep_alive_timeout(keep_alive.timeout)
        .keep_alive_while_idle(keep_alive.while_idle))
}

/// Returns the message of the root cause, typically an operating system error.
pub fn root(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), root)
}
