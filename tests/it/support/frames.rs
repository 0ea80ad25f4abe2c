//! Writes HTTP/2 frames directly, for tests of input that no client library would send.

use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::support::node::{TestNode, WAIT_TIMEOUT};

pub(crate) const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
pub(crate) const GO_AWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;

pub(crate) const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;

/// An HTTP/2 connection on which the client has sent only the preface and its SETTINGS frame.
pub(crate) struct Frames(TcpStream);

pub(crate) struct Frame {
    pub(crate) kind: u8,
    pub(crate) flags: u8,
    pub(crate) stream: u32,
    pub(crate) payload: Vec<u8>,
}

impl Frames {
    pub(crate) async fn connect(node: &TestNode) -> Self {
        let address = node.grpc_url().replace("http://", "");
        let mut frames = Self(TcpStream::connect(address).await.expect("it listens"));
        let mut hello = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        push(&mut hello, SETTINGS, 0, 0, &[]);
        frames.send(&hello).await;
        frames
    }

    pub(crate) async fn send(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).await.expect("the connection is open");
    }

    /// The next frame; `None` when the connection has ended.
    pub(crate) async fn next(&mut self) -> Option<Frame> {
        let frame = async {
            let mut head = [0; 9];
            self.0.read_exact(&mut head).await.ok()?;
            let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
            let mut payload = vec![0; length as usize];
            self.0.read_exact(&mut payload).await.ok()?;
            let stream = u32::from_be_bytes([head[5], head[6], head[7], head[8]]);
            Some(Frame { kind: head[3], flags: head[4], stream, payload })
        };
        timeout(WAIT_TIMEOUT, frame).await.expect("a frame arrives in time")
    }

    /// Sends a PING to wait until the node has read all earlier frames. Returns the frames received
    /// meanwhile, or the reason why the node ended the connection.
    pub(crate) async fn all_read(&mut self) -> Result<Vec<Frame>, String> {
        let mut ping = Vec::new();
        push(&mut ping, PING, 0, 0, &[7; 8]);
        self.send(&ping).await;
        let mut came = Vec::new();
        loop {
            match self.next().await {
                Some(frame) if frame.kind == GO_AWAY => return Err(frame.reason()),
                Some(Frame { kind: PING, flags: ACK, .. }) => return Ok(came),
                Some(frame) => came.push(frame),
                None => return Err("closed".to_owned()),
            }
        }
    }

    /// Sends `parts` until the node closes the connection. Returns what the node sent.
    pub(crate) async fn flood(
        self,
        parts: impl Iterator<Item = Vec<u8>> + Send + 'static,
    ) -> String {
        let (mut read, mut write) = self.0.into_split();
        let writing = tokio::spawn(async move {
            for part in parts {
                if write.write_all(&part).await.is_err() {
                    return;
                }
            }
            panic!("the node took all of it");
        });
        let mut came = Vec::new();
        // The timeout is generous, because the flood is slow while other tests run.
        let ended = timeout(Duration::from_mins(3), async {
            let mut part = [0; 4096];
            while let Ok(length @ 1..) = read.read(&mut part).await {
                came.extend_from_slice(&part[..length]);
            }
        });
        ended.await.expect("the node ends the flood");
        writing.await.expect("the node ended it early");
        String::from_utf8_lossy(&came).into_owned()
    }
}

impl Frame {
    /// Returns the debug data of a GOAWAY frame.
    fn reason(&self) -> String {
        String::from_utf8_lossy(&self.payload[8..]).into_owned()
    }
}

pub(crate) fn push(bytes: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    let length = u32::try_from(payload.len()).expect("frames are short").to_be_bytes();
    bytes.extend_from_slice(&length[1..]);
    bytes.extend_from_slice(&[kind, flags]);
    bytes.extend_from_slice(&stream.to_be_bytes());
    bytes.extend_from_slice(payload);
}

/// Begins a call of `method`.
pub(crate) fn push_call(bytes: &mut Vec<u8>, stream: u32, method: &str) {
    // HPACK: `:method POST` and `:scheme http` come from the static table. The path, authority and
    // content-type are literal values whose names are static table indexes.
    let mut headers = vec![0x83, 0x86];
    let mut literal = |name: &[u8], value: &str| {
        headers.extend_from_slice(name);
        headers.push(u8::try_from(value.len()).expect("short"));
        headers.extend_from_slice(value.as_bytes());
    };
    literal(&[0x04], &format!("/kvstore.v1.KvService/{method}"));
    literal(&[0x01], "localhost");
    literal(&[0x0f, 0x10], "application/grpc");
    literal(b"\x00\x02te", "trailers");
    push(bytes, HEADERS, END_HEADERS, stream, &headers);
}

/// Cancels a call.
pub(crate) fn push_reset(bytes: &mut Vec<u8>, stream: u32) {
    push(bytes, RESET, 0, stream, &8_u32.to_be_bytes());
}

/// Appends a large window update for `stream`; stream 0 is the connection.
pub(crate) fn push_window(bytes: &mut Vec<u8>, stream: u32) {
    push(bytes, WINDOW_UPDATE, 0, stream, &(1_u32 << 30).to_be_bytes());
}

/// Encodes a message with gRPC's length prefix.
pub(crate) fn message(message: &impl prost::Message) -> Vec<u8> {
    let mut bytes = vec![0];
    bytes.extend_from_slice(&u32::try_from(message.encoded_len()).expect("short").to_be_bytes());
    bytes.extend_from_slice(&message.encode_to_vec());
    bytes
}
