//! Outgoing TLS connections.

use std::io;
use std::sync::Arc;

use rustls::client::ClientConnectionData;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ConnectionCommon, InvalidMessage, ProtocolVersion};
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::endpoint::{Endpoint, connect};

/// An outgoing TLS connection.
pub type Stream = TlsStream<BufReader<TcpStream>>;

/// Read buffer size. It reduces system calls, because the TLS library reads only 4 KiB at a time.
const READ_BYTES: usize = 64 << 10;

/// Exporter label of the `tls-exporter` channel binding (RFC 9266).
const CHANNEL_LABEL: &[u8] = b"EXPORTER-Channel-Binding";

/// Returns the TLS channel binding, which only the two ends of the connection know. A man in the
/// middle gets a different binding on each side. Returns `None` before TLS 1.3, where this is not
/// guaranteed.
pub fn channel_key<Data>(connection: &ConnectionCommon<Data>) -> Option<[u8; 32]> {
    if connection.protocol_version() != Some(ProtocolVersion::TLSv1_3) {
        return None;
    }
    connection.export_keying_material([0; 32], CHANNEL_LABEL, Some(&[])).ok()
}

/// Returns the channel binding of an outgoing connection.
pub fn key_of(stream: &Stream) -> Option<[u8; 32]> {
    let connection: &ConnectionCommon<ClientConnectionData> = stream.get_ref().1;
    channel_key(connection)
}

/// Opens a TLS connection to `endpoint`.
///
/// # Errors
///
/// Returns the operating system's error or the TLS handshake error.
pub async fn connect_secured(
    endpoint: &Endpoint,
    config: &Arc<ClientConfig>,
) -> io::Result<Box<Stream>> {
    secure(connect(endpoint).await?, endpoint, config).await
}

/// Performs the TLS handshake on a `socket` that is connected to `endpoint`.
pub(crate) async fn secure(
    socket: TcpStream,
    endpoint: &Endpoint,
    config: &Arc<ClientConfig>,
) -> io::Result<Box<Stream>> {
    let name = ServerName::try_from(endpoint.host().to_owned())
        .map_err(|_| io::Error::other(format!("{} is not a valid host name", endpoint.host())))?;
    let stream = BufReader::with_capacity(READ_BYTES, socket);
    // Boxed because the TLS state is large and most connections are plaintext.
    Box::pin(TlsConnector::from(Arc::clone(config)).connect(name, stream)).await.map(Box::new)
}

/// True if the handshake failed because the peer does not use TLS: it responded with something
/// else, or closed the connection after the first message. False if the peer rejected the handshake
/// with a TLS alert.
pub fn speaks_no_tls(error: &io::Error) -> bool {
    use io::ErrorKind as Kind;
    if matches!(error.kind(), Kind::UnexpectedEof | Kind::ConnectionReset | Kind::BrokenPipe) {
        return true;
    }
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    matches!(
        inner,
        Some(rustls::Error::InvalidMessage(
            InvalidMessage::InvalidContentType
                | InvalidMessage::UnknownProtocolVersion
                | InvalidMessage::MessageTooLarge
                | InvalidMessage::InvalidEmptyPayload
        ))
    )
}

/// Returns an explanation of the connection error `error` if the server responded to the TLS
/// handshake in plaintext. A server that only closed the connection may have had another reason.
#[doc(hidden)]
pub fn plaintext_hint(error: &io::Error) -> Option<&'static str> {
    (error.kind() == io::ErrorKind::InvalidData && speaks_no_tls(error)).then_some(
        "the server does not use TLS on this port; use an http:// address, or enable TLS there",
    )
}
