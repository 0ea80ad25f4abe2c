//! The wire protocol of a direct lane: length-prefixed packets between two nodes, without HTTP/2.
//!
//! Direct lanes exist because gRPC's overhead per message exceeds the work that a typical peer
//! message causes. They use the same port, TLS, handshake and protobuf messages as gRPC. Both
//! sides first send [`GREETING`]. Each following packet consists of the length of the rest (4
//! bytes, big-endian), a kind (1 byte) and a body.
//!
//! | kind | body |
//! |---|---|
//! | 0, message | a protobuf message of the `Handshake` RPC, and later of the `Exchange` RPC |
//! | 1, keepalive | the sender's wall-clock time in milliseconds (8 bytes, big-endian) |
//! | 2, end | empty; the sender has no more messages |
//! | 3, rejection | see [`PeerRejection::encode`]; always the last packet |
//!
//! After the handshake, the reader skips unknown kinds so that later versions can add new ones.
//! Before the handshake, it rejects unknown kinds and keepalives, so that an unauthenticated
//! peer cannot tie up the runtime that the replicas use.
//!
//! Used by `dial` and `link` on the client side, and by `service` on the server side.

use std::io;
use std::marker::PhantomData;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use futures::{Stream, StreamExt as _};
use kvstore_storage::util::time::{Clock as _, SystemClock, Timestamp};
use prost::Message;
use tokio::io::{
    AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadHalf, WriteHalf,
};
use tokio::time::{Instant, Sleep, sleep, timeout};
use tokio_util::codec::{FramedRead, LengthDelimitedCodec};
use tonic::Status;

use super::rejection::PeerRejection;
use super::{HANDSHAKE_BYTES_MAX, MESSAGE_BYTES_MAX};
use crate::proto::peer_codec::{PeerMessage, decode};

/// The preamble that both sides send on a direct lane (a peer connection without HTTP/2). Its first
/// byte identifies the protocol, because neither HTTP/2 nor TLS starts with `k`. A server that does
/// not support direct lanes immediately rejects it as a bad request.
pub const GREETING: &[u8; 18] = b"kvstore lane 1\r\n\r\n";

const MESSAGE: u8 = 0;
const KEEPALIVE: u8 = 1;
const END: u8 = 2;
const REJECTION: u8 = 3;

/// The interval between keepalives.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(700);

/// How long a write may make no progress before it fails. Linux reports progress only once a third
/// of the socket's buffer is free, which can be more than 1 MB.
const BLOCKED_MAX: Duration = Duration::from_mins(1);

/// The initial capacity of the buffers. The write buffer shrinks back to this size.
const BUFFER_BYTES: usize = 32 << 10;

/// The read buffer is replaced after a packet larger than this, so that a connection does not keep
/// the memory of its largest packet. A normal full batch of frames stays below this size.
const KEPT_PACKET_BYTES_MAX: usize = 2 << 20;

/// A connection, plain or with TLS.
pub trait Io: AsyncRead + AsyncWrite + Unpin + Send + 'static {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + 'static> Io for T {}

/// Exchanges greetings. Returns `None` if the peer sends anything else or disconnects. The returned
/// reader times out after `silence_max` without data.
pub(super) async fn greet(mut io: Box<dyn Io>, silence_max: Duration) -> Option<(Reader, Writer)> {
    io.write_all(GREETING).await.ok()?;
    io.flush().await.ok()?;
    let mut heard = [0; GREETING.len()];
    // Check the first byte separately, because another kind of server may send a shorter response
    // and then wait.
    heard[0] = io.read_u8().await.ok().filter(|first| *first == GREETING[0])?;
    io.read_exact(&mut heard[1..]).await.ok().filter(|_| heard == *GREETING)?;
    let (reading, writing) = tokio::io::split(io);
    let codec = LengthDelimitedCodec::builder().max_frame_length(HANDSHAKE_BYTES_MAX).new_codec();
    let reader = Reader {
        packets: FramedRead::with_capacity(reading, codec, BUFFER_BYTES),
        silence_max,
        silence: Box::pin(sleep(silence_max)),
        buffered: None,
        is_trusted: false,
        on_clock: Box::new(|_| {}),
    };
    Some((reader, Writer { io: writing, buffer: Vec::new() }))
}

/// Reads packets from the peer.
pub(super) struct Reader {
    packets: FramedRead<ReadHalf<Box<dyn Io>>, LengthDelimitedCodec>,
    silence_max: Duration,
    silence: Pin<Box<Sleep>>,
    /// The number of buffered bytes when the idle timeout was last reset, or `None` right after a
    /// complete packet. A change in this number shows that a large packet is still arriving.
    buffered: Option<usize>,
    is_trusted: bool,
    on_clock: Box<dyn Fn(Timestamp) + Send>,
}

impl Reader {
    /// Marks the peer as authenticated, which allows large messages and all packet kinds.
    pub(super) fn mark_authenticated(&mut self) {
        self.is_trusted = true;
        self.packets.decoder_mut().set_max_frame_length(MESSAGE_BYTES_MAX);
    }

    /// Registers a callback that receives the peer's wall-clock time from each keepalive.
    pub(super) fn set_clock_callback(&mut self, on_clock: impl Fn(Timestamp) + Send + 'static) {
        self.on_clock = Box::new(on_clock);
    }

    /// Returns the incoming messages as a stream. The stream ends cleanly only if the peer sends an
    /// `END` packet; a disconnect is an error.
    pub(super) fn messages<M>(&mut self) -> Messages<'_, M> {
        Messages(self, PhantomData)
    }

    /// Discards input until the peer disconnects. Closing a socket with unread data would reset the
    /// connection and drop any output that has not been sent yet.
    pub(super) async fn drain(self) {
        let bytes_max = self.packets.decoder().max_frame_length() as u64;
        let mut rest = self.packets.into_inner().take(bytes_max);
        // Ignore errors, because the connection is being closed anyway.
        let _ = tokio::io::copy(&mut rest, &mut tokio::io::sink()).await;
    }

    /// Returns the next message, as [`Self::messages`] does.
    pub(super) fn poll_message<M: PeerMessage>(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<M, Status>>> {
        loop {
            let mut body = ready!(self.poll_packet(context))?;
            let malformed = || PeerRejection::malformed("a message");
            match body.try_get_u8().map_err(|_| Status::from(malformed()))? {
                MESSAGE => {
                    return Poll::Ready(Some(decode(body).ok_or_else(|| malformed().into())));
                }
                END => return Poll::Ready(None),
                REJECTION => {
                    let refusal = PeerRejection::decode(&body).unwrap_or_else(malformed);
                    return Poll::Ready(Some(Err(refusal.into())));
                }
                _ if !self.is_trusted => return Poll::Ready(Some(Err(malformed().into()))),
                KEEPALIVE if body.len() >= 8 => {
                    (self.on_clock)(Timestamp::from_millis(body.get_u64()));
                }
                _ => {}
            }
        }
    }

    fn poll_packet(&mut self, context: &mut Context<'_>) -> Poll<Result<Bytes, Status>> {
        if let Poll::Ready(packet) = self.packets.poll_next_unpin(context) {
            self.buffered = None;
            let packet = packet.ok_or_else(|| Status::unavailable("the connection has ended"))?;
            let packet = packet.map_err(|error| broken(&error))?;
            if packet.len() > KEPT_PACKET_BYTES_MAX {
                let mut rest = BytesMut::with_capacity(BUFFER_BYTES);
                rest.extend_from_slice(self.packets.read_buffer());
                *self.packets.read_buffer_mut() = rest;
            }
            return Poll::Ready(Ok(packet.freeze()));
        }
        // A large packet can take long on a slow network, so any new byte resets the timeout.
        let buffered = self.packets.read_buffer().len();
        if self.buffered.replace(buffered) != Some(buffered) {
            self.silence.as_mut().reset(Instant::now() + self.silence_max);
        }
        ready!(self.silence.as_mut().poll(context));
        let why = format!("no data received for {:?}", self.silence_max);
        Poll::Ready(Err(Status::unavailable(why)))
    }
}

/// The stream of incoming messages returned by [`Reader::messages`].
pub(super) struct Messages<'a, M>(&'a mut Reader, PhantomData<fn() -> M>);

impl<M: PeerMessage> Stream for Messages<'_, M> {
    type Item = Result<M, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_message(context)
    }
}

/// Writes packets, buffering each so that it normally takes one system call.
pub(super) struct Writer {
    io: WriteHalf<Box<dyn Io>>,
    buffer: Vec<u8>,
}

impl Writer {
    /// Sends one message.
    pub(super) async fn send(&mut self, message: &impl Message) -> Result<(), Status> {
        self.begin(MESSAGE, message.encoded_len());
        message.encode(&mut self.buffer).expect("the buffer grows to fit any message");
        self.write().await
    }

    /// Sends `messages`, interleaved with keepalives. Finishes with an end packet, or with a
    /// rejection packet if `messages` yields a rejection.
    pub(super) async fn send_all<M: Message>(
        &mut self,
        messages: impl Stream<Item = Result<M, Status>>,
    ) -> Result<(), Status> {
        let (mut messages, mut life) = (pin!(messages), pin!(sleep(Duration::ZERO)));
        loop {
            tokio::select! {
                biased;
                () = &mut life => {
                    life.as_mut().reset(Instant::now() + KEEPALIVE_INTERVAL);
                    self.send_packet(KEEPALIVE, &SystemClock.now().as_millis().to_be_bytes()).await?;
                }
                message = messages.next() => match message {
                    Some(Ok(message)) => self.send(&message).await?,
                    Some(Err(status)) => return self.send_rejection(status).await,
                    None => return self.send_packet(END, &[]).await,
                },
            }
        }
    }

    /// Sends the rejection contained in `status`. Any other status indicates a broken connection,
    /// and is returned as an error.
    pub(super) async fn send_rejection(&mut self, status: Status) -> Result<(), Status> {
        let refusal = PeerRejection::of_status(&status).ok_or(status)?;
        self.send_packet(REJECTION, refusal.encode().as_bytes()).await
    }

    async fn send_packet(&mut self, kind: u8, body: &[u8]) -> Result<(), Status> {
        self.begin(kind, body.len());
        self.buffer.extend_from_slice(body);
        self.write().await
    }

    fn begin(&mut self, kind: u8, body_bytes: usize) {
        self.buffer.clear();
        self.buffer.reserve(5 + body_bytes);
        // If the length does not fit in 32 bits, send the maximum value, which the reader rejects.
        self.buffer.put_u32(u32::try_from(1 + body_bytes).unwrap_or(u32::MAX));
        self.buffer.put_u8(kind);
    }

    async fn write(&mut self) -> Result<(), Status> {
        let blocked = |_| Status::unavailable(format!("write blocked for {BLOCKED_MAX:?}"));
        let mut rest = &self.buffer[..];
        while !rest.is_empty() {
            let written = timeout(BLOCKED_MAX, self.io.write_buf(&mut rest)).await;
            if written.map_err(blocked)?.map_err(|error| broken(&error))? == 0 {
                return Err(broken(&io::ErrorKind::WriteZero.into()));
            }
        }
        self.buffer.clear();
        self.buffer.shrink_to(BUFFER_BYTES);
        timeout(BLOCKED_MAX, self.io.flush()).await.map_err(blocked)?.map_err(|it| broken(&it))
    }
}

fn broken(error: &io::Error) -> Status {
    Status::unavailable(error.to_string())
}

#[cfg(test)]
mod tests;
