//! Tests whether a process listens on a port, without sending any data.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::timeout;

/// True if `address` actively refuses a TCP connection within `limit`. A timeout or any other error
/// is not a refusal.
pub async fn refuses_connections(address: SocketAddr, limit: Duration) -> bool {
    let connection = timeout(limit, TcpStream::connect(address)).await;
    matches!(connection, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
}
