//! Detects direct (non-gRPC) peer streams among the connections to the gRPC port.
//!
//! A peer stream is moved to the main runtime, where the replicas run, so that its messages reach
//! them without waking another thread.

use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd as _;

use kvstore_net::peers::{GREETING, PeerService, serve_direct_from};
use tokio::io::AsyncBufReadExt as _;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;

use super::tls::{Kind, Stream};

/// Serves direct peer streams.
#[derive(Clone)]
pub struct PeerStreamAcceptor {
    pub service: PeerService,
    /// The main runtime.
    pub runtime: Handle,
}

/// Peeks at the first byte of `stream`. Returns true if it begins a direct peer stream.
pub(super) async fn is_peer_stream(stream: &mut Stream, kind: &Kind) -> io::Result<bool> {
    let first = match (stream, kind) {
        (_, Kind::Caller) => None,
        (Stream::Left(plain), _) => {
            let mut first = [0];
            plain.peek(&mut first).await?;
            Some(first[0])
        }
        (Stream::Right(tls), _) => tls.fill_buf().await?.first().copied(),
    };
    Ok(first == Some(GREETING[0]))
}

impl PeerStreamAcceptor {
    /// Serves a peer stream until it ends.
    pub(super) async fn serve(&self, mut stream: Stream, kind: Kind, source: IpAddr) {
        let secured = if let Kind::Peer(secured) = kind { Some(secured) } else { None };
        let service = self.service.clone();
        let served = self.runtime.spawn(async move {
            let socket = match &mut stream {
                Stream::Left(plain) => plain,
                Stream::Right(tls) => tls.get_mut().0,
            };
            match adopt(socket) {
                Ok(()) => serve_direct_from(service, Box::new(stream), secured, source).await,
                Err(error) => tracing::warn!(%error, "a connection could not be served"),
            }
        });
        // The panic hook has already reported any panic.
        let _ = AbortOnDropHandle::new(served).await;
    }
}

/// Re-registers `socket` with the current thread's runtime.
fn adopt(socket: &mut TcpStream) -> io::Result<()> {
    *socket = TcpStream::from_std(socket.as_fd().try_clone_to_owned()?.into())?;
    Ok(())
}
