//! Checks each gRPC request message before tonic decodes it: counts its size against the client's
//! memory budget, decompresses it and counts its list elements.
//!
//! tonic offers no hook between these steps, so [`RequestMessages`] wraps the request body and
//! passes on only complete, uncompressed messages. Errors in the framing are passed on too, so that
//! tonic reports them.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{HeaderValue, Request};
use http_body::{Body as HttpBody, Frame};
use kvstore_core::error::Result;
use tonic::Status;
use tonic::body::Body;

use crate::decompress::Compression;
use crate::etcd::{paths, txn_limits};
use crate::memory::{CallMemory, ELEMENT_BYTES};
use crate::middleware::admission::{SESSION, streams_requests};
use crate::middleware::slow_body::ReceiveDeadline;
use crate::{Api, elements, status};

/// The size of a message's prefix: a compression flag and a 32-bit length.
const PREFIX_BYTES: usize = 5;

/// Messages up to this size skip memory accounting and the limit on list elements.
const UNCHECKED_BYTES: usize = 32;

/// In a request stream, messages up to this size skip memory accounting and the limit on list
/// elements. This is safe because they are decoded one at a time, and the stream's handler accounts
/// for the memory of each decoded message.
const UNCHECKED_STREAM_BYTES: usize = 16 << 10;

/// A gRPC request body whose messages are checked.
pub(super) struct RequestMessages {
    inner: Body,
    api: Api,
    memory: CallMemory,
    /// The maximum size of a request message, in bytes.
    max: usize,
    compression: Option<Compression>,
    kind: Kind,
    lists: Lists,
    /// Received data that has not been parsed yet.
    received: Bytes,
    /// The beginning of a message that spans several frames, with its prefix.
    partial: Vec<u8>,
    deadline: ReceiveDeadline,
    /// True while the latest message of a request stream counts against the memory budget. The
    /// message stops counting when tonic polls for the next message.
    is_charged: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Single,
    Stream,
    /// A request stream of the etcd port, which has a smaller memory reservation.
    EtcdStream,
    /// The request stream of the `Session` RPC, in which each message wraps one operation.
    Session,
}

/// The form of the lists in a request message, which determines how their elements are counted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lists {
    Plain,
    Packed,
    /// The nested lists of etcd's `Txn`.
    Nested,
}

impl RequestMessages {
    pub(super) fn wrap(request: Request<Body>, api: &Api, max: usize) -> Request<Self> {
        let compression = match request.headers().get("grpc-encoding").map(HeaderValue::as_bytes) {
            Some(b"gzip") => Some(Compression::Gzip),
            Some(b"zstd") => Some(Compression::Zstd),
            _ => None,
        };
        let kind = match request.uri().path() {
            SESSION => Kind::Session,
            path if paths::streams_requests(path) => Kind::EtcdStream,
            path if streams_requests(path) => Kind::Stream,
            _ => Kind::Single,
        };
        let lists = match request.uri().path() {
            "/kvstore.v1.KvService/RenewLeases" => Lists::Packed,
            paths::TXN => Lists::Nested,
            _ => Lists::Plain,
        };

        let memory = CallMemory::of(request.extensions());
        request.map(|inner| Self {
            inner,
            api: api.clone(),
            memory,
            max,
            compression,
            kind,
            lists,
            received: Bytes::new(),
            partial: Vec::new(),
            deadline: ReceiveDeadline::default(),
            is_charged: false,
        })
    }

    /// Returns the size of the first message in `data`, including its length prefix. If the prefix
    /// is incomplete or tonic will reject it, returns `PREFIX_BYTES`.
    fn size_of(&self, data: &[u8]) -> usize {
        let Some(&[flag, ref length @ ..]) = data.first_chunk::<PREFIX_BYTES>() else {
            return PREFIX_BYTES;
        };
        let length = u32::from_be_bytes(*length) as usize;
        let is_readable = flag == 0 || flag == 1 && self.compression.is_some();
        PREFIX_BYTES + if is_readable && length <= self.max { length } else { 0 }
    }

    pub(super) const fn unchecked_bytes(&self) -> usize {
        match self.kind {
            Kind::Single => UNCHECKED_BYTES,
            Kind::EtcdStream => paths::KEPT_BUFFER_BYTES,
            Kind::Stream | Kind::Session => UNCHECKED_STREAM_BYTES,
        }
    }

    /// Takes a run of small messages or one larger message from the received data. Returns `None`
    /// if more data is needed.
    fn take_messages(&mut self) -> Result<Option<Bytes>> {
        if self.partial.is_empty() {
            let mut run = 0;
            loop {
                let rest = &self.received[run..];
                let size = self.size_of(rest);
                if size > rest.len() {
                    break;
                }
                if rest[0] == 0 && size <= self.unchecked_bytes() {
                    run += size;
                } else if run == 0 {
                    let message = self.received.split_to(size);
                    return self.check(message).map(Some);
                } else {
                    break;
                }
            }
            if run > 0 {
                return Ok(Some(self.received.split_to(run)));
            }
        }

        while !self.received.is_empty() {
            let size = self.size_of(&self.partial);
            if self.partial.capacity() < size {
                // Count the declared message size against the memory budget now, so that a request
                // that exceeds the budget is rejected before it is uploaded.
                self.charge(size)?;
                self.partial.reserve_exact(size - self.partial.len());
            }

            let taken = self.received.len().min(size - self.partial.len());
            self.partial.extend_from_slice(&self.received.split_to(taken));
            if self.partial.len() == self.size_of(&self.partial) {
                self.deadline = ReceiveDeadline::default();
                let message = std::mem::take(&mut self.partial);
                return self.check(message.into()).map(Some);
            }
        }
        Ok(None)
    }

    /// Checks a complete message with its prefix, and returns it uncompressed.
    fn check(&mut self, mut message: Bytes) -> Result<Bytes> {
        if let Some(compression) = self.compression
            && message[0] == 1
            && message[1..PREFIX_BYTES] == length_field(&message)
        {
            let mut plain = vec![0; PREFIX_BYTES];
            compression.decompress(&message[PREFIX_BYTES..], &mut plain, self.max, &self.memory)?;
            let length = length_field(&plain);
            plain[1..PREFIX_BYTES].copy_from_slice(&length);
            message = plain.into();
        }
        if message.len() > self.unchecked_bytes() {
            let element_bytes = self.element_bytes(&message[PREFIX_BYTES..])?;
            self.charge(message.len() + element_bytes)?;
        }
        Ok(message)
    }

    /// Limits the list elements of a message, and returns the memory that they need when decoded.
    fn element_bytes(&self, content: &[u8]) -> Result<usize> {
        let count = match self.lists {
            Lists::Plain => elements::in_protobuf(content, self.kind == Kind::Session),
            Lists::Packed => elements::in_packed(content),
            Lists::Nested => {
                return Ok(txn_limits::count_elements(content)? * txn_limits::TXN_ELEMENT_BYTES);
            }
        };
        elements::check(count, self.api.limits())?;
        Ok(count * ELEMENT_BYTES)
    }

    fn charge(&mut self, bytes: usize) -> Result<()> {
        if bytes <= self.unchecked_bytes() {
            return Ok(());
        }
        self.is_charged = self.kind != Kind::Single;
        self.memory.charge_request(bytes)
    }
}

/// Returns the length field that belongs in the prefix of `message`.
fn length_field(message: &[u8]) -> [u8; 4] {
    u32::try_from(message.len() - PREFIX_BYTES).unwrap_or(u32::MAX).to_be_bytes()
}

impl HttpBody for RequestMessages {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.is_charged && self.partial.is_empty() {
            self.is_charged = false;
            self.memory.release_request();
        }

        loop {
            if let Some(data) = self.take_messages().map_err(|error| status::to_tonic(&error))? {
                return Poll::Ready(Some(Ok(Frame::data(data))));
            }

            // Drop the empty slice, which would keep the transport's read buffer alive.
            self.received = Bytes::new();
            let Poll::Ready(frame) = Pin::new(&mut self.inner).poll_frame(context) else {
                // A unary request needs no per-message deadline, because its whole body has a
                // deadline.
                if self.partial.is_empty() || self.kind == Kind::Single {
                    return Poll::Pending;
                }
                let error = ready!(self.deadline.poll_expired(context));
                return Poll::Ready(Some(Err(status::to_tonic(&error))));
            };

            match frame.transpose()?.map(Frame::into_data) {
                Some(Ok(data)) => {
                    self.deadline.received(data.len());
                    self.received = data;
                }
                _ if !self.partial.is_empty() => {
                    return Poll::Ready(Some(Err(Status::internal(
                        "the request ended in the middle of a message",
                    ))));
                }
                Some(Err(trailers)) => return Poll::Ready(Some(Ok(trailers))),
                None => return Poll::Ready(None),
            }
        }
    }
}
