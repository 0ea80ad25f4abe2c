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

use crate::net::endpoint::{Endpoint, connect};

/// An outgoing TLS connection.
pub type Stream = TlsStream<BufReader<TcpStream>>;

/// Bytes that one call of the system reads. The TLS library asks for 4 KiB at a time.
const READ_BYTES: usize = 64 << 10;

/// Label of a channel's key in the standard (RFC 9266, `tls-exporter`).
const CHANNEL_LABEL: &[u8] = b"EXPORTER-Channel-Binding";

/// The key of a TLS channel, which only its two ends know. Who relays between two connections has
/// two different ones. `None` before TLS 1.3, where that is not certain.
pub fn channel_key<Data>(connection: &ConnectionCommon<Data>) -> Option<[u8; 32]> {
    if connection.protocol_version() != Some(ProtocolVersion::TLSv1_3) {
        return None;
    }
    connection.export_keying_material([0; 32], CHANNEL_LABEL, Some(&[])).ok()
}

/// The key of an outgoing connection's channel.
pub fn key_of(stream: &Stream) -> Option<[u8; 32]> {
    let connection: &ConnectionCommon<ClientConnectionData> = stream.get_ref().1;
    channel_key(connection)
}

/// Opens a connection to `endpoint` and speaks TLS over it.
///
/// # Errors
///
/// That of the operating system, or the reason why one side refused the other.
pub async fn connect_secured(
    endpoint: &Endpoint,
    config: &Arc<ClientConfig>,
) -> io::Result<Box<Stream>> {
    let name = ServerName::try_from(endpoint.host().to_owned())
        .map_err(|_| io::Error::other(format!("{} is no name of a host", endpoint.host())))?;
    let stream = BufReader::with_capacity(READ_BYTES, connect(endpoint).await?);
    // The state of TLS is large, and most connections are plain.
    Box::pin(TlsConnector::from(Arc::clone(config)).connect(name, stream)).await.map(Box::new)
}

/// True if a connection failed because the other side does not speak TLS. It answered something
/// else, or hung up at the first message. False if it refused in TLS.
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
