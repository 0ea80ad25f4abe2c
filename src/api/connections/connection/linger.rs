//! Lingering close for HTTP/1.1 (RFC 9112, section 9.6), and for rejected TLS handshakes.
//!
//! Many clients write a whole request before they read. If the node rejects the request early and
//! closes the socket with unread data, the kernel resets the connection and the client never sees
//! the error. The node therefore closes only its sending side, and discards input for a while.

use std::future::{Future as _, poll_fn};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWriteExt as _, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep};

/// The node closes a lingering connection after it has received no input for this long.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// The node closes a lingering connection after this long, even if the client is still sending.
const TOTAL_MAX: Duration = Duration::from_secs(10);

/// Closes `socket` without resetting the connection.
pub(crate) async fn close_lingering(mut socket: TcpStream) {
    if socket.shutdown().await.is_ok() {
        let mut linger = Linger::new();
        poll_fn(|context| linger.poll(&mut socket, context)).await;
    }
}

/// Discards the input of a connection that is being closed.
pub(super) struct Linger {
    timer: Pin<Box<Sleep>>,
    ends: Instant,
}

impl Linger {
    pub(super) fn new() -> Self {
        Self { timer: Box::pin(sleep(SILENCE_MAX)), ends: Instant::now() + TOTAL_MAX }
    }

    /// Returns `Ready` when the client has closed its side of the connection, or a timeout expires.
    pub(super) fn poll(
        &mut self,
        stream: &mut (impl AsyncRead + Unpin),
        context: &mut Context<'_>,
    ) -> Poll<()> {
        let mut discarded = [0; 8 << 10];
        while Instant::now() < self.ends {
            let mut buffer = ReadBuf::new(&mut discarded);
            match Pin::new(&mut *stream).poll_read(context, &mut buffer) {
                Poll::Ready(Ok(())) if !buffer.filled().is_empty() => {
                    self.timer.as_mut().reset(self.ends.min(Instant::now() + SILENCE_MAX));
                }
                Poll::Ready(_) => break,
                Poll::Pending => return self.timer.as_mut().poll(context),
            }
        }
        Poll::Ready(())
    }
}
