//! Finds the direct lanes of other nodes among the connections of the gRPC port.
//!
//! A lane moves to the main runtime, where the replicas run. Its messages then reach them without
//! waking another thread.

use std::io;
use std::os::fd::AsFd as _;

use tokio::io::AsyncBufReadExt as _;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;

use super::tls::{Kind, Stream};
use crate::peers::{GREETING, PeerService};

/// Serves direct lanes.
#[derive(Clone)]
pub(super) struct PeerStreamAcceptor {
    pub(super) service: PeerService,
    /// The main runtime.
    pub(super) runtime: Handle,
}

/// Waits for the first byte of `stream`, and leaves it there. True if it begins a direct lane.
pub(super) async fn is_lane(stream: &mut Stream, kind: &Kind) -> io::Result<bool> {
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
    /// Serves a lane until it ends.
    pub(super) async fn serve(&self, mut stream: Stream, kind: Kind) {
        let secured = if let Kind::Peer(secured) = kind { Some(secured) } else { None };
        let service = self.service.clone();
        let served = self.runtime.spawn(async move {
            let socket = match &mut stream {
                Stream::Left(plain) => plain,
                Stream::Right(tls) => tls.get_mut().0,
            };
            match adopt(socket) {
                Ok(()) => service.serve_direct(Box::new(stream), secured).await,
                Err(error) => tracing::warn!(%error, "a connection could not be served"),
            }
        });
        // The hook has reported a panic.
        let _ = AbortOnDropHandle::new(served).await;
    }
}

/// Has the runtime of this thread wait for `socket`.
fn adopt(socket: &mut TcpStream) -> io::Result<()> {
    *socket = TcpStream::from_std(socket.as_fd().try_clone_to_owned()?.into())?;
    Ok(())
}
