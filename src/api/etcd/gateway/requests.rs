//! Converts the JSON body of a request to gRPC messages. Buffered JSON is limited in size, and counts
//! against the client's memory budget.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::request::Parts;
use http_body::{Body as HttpBody, Frame};
use http_body_util::Full;
use kvstore_core::error::Result;
use kvstore_net::proto::etcd_schema::{MessageType, Method};
use tonic::Status;
use tonic::body::Body;

use super::splitter::Splitter;
use super::{PREFIX_BYTES, decode, to_status};
use crate::decompress::too_large;
use crate::memory::CallMemory;
use crate::middleware::slow_body::ReceiveDeadline;
use crate::rest::body::Incoming;

/// Returns the gRPC body for a JSON `body`, in which each request has up to `bytes_max` bytes.
pub(super) async fn transcode(
    method: &Method,
    head: &Parts,
    body: Body,
    bytes_max: usize,
) -> Result<Body> {
    if method.streams_requests {
        return Ok(Body::new(RequestStream::new(
            method.request,
            body,
            CallMemory::of(&head.extensions),
            bytes_max,
        )));
    }

    let mut incoming = Incoming::new(head, axum::body::Body::new(body));
    let json = incoming.collect(&head.headers, bytes_max).await?;
    Ok(Body::new(Full::new(to_message(method.request, &json)?)))
}

/// Converts one request to a gRPC message with its prefix.
fn to_message(message: MessageType, json: &[u8]) -> Result<Bytes> {
    let mut wire = Vec::with_capacity(PREFIX_BYTES + json.len());
    wire.resize(PREFIX_BYTES, 0);
    decode::to_protobuf(message, json, &mut wire)?;

    // The gRPC service rejects a message whose length has saturated.
    let length = u32::try_from(wire.len() - PREFIX_BYTES).unwrap_or(u32::MAX);
    wire[1..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
    Ok(wire.into())
}

/// The body of a Watch or LeaseKeepAlive call, with one message for each JSON object.
struct RequestStream {
    message: MessageType,
    /// The JSON body, until it has ended or failed.
    inner: Option<Body>,
    memory: CallMemory,
    bytes_max: usize,
    splitter: Splitter,
    /// Received text that has not been scanned yet.
    received: Bytes,
    /// The scanned beginning of the next request.
    partial: Vec<u8>,
    /// Applies only within a request, because a stream may be idle between requests.
    deadline: ReceiveDeadline,
}

impl RequestStream {
    fn new(message: MessageType, body: Body, memory: CallMemory, bytes_max: usize) -> Self {
        Self {
            message,
            inner: Some(body),
            memory,
            bytes_max,
            splitter: Splitter::default(),
            received: Bytes::new(),
            partial: Vec::new(),
            deadline: ReceiveDeadline::default(),
        }
    }

    fn poll_message(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        loop {
            let Some(inner) = &mut self.inner else { return Poll::Ready(Ok(None)) };
            if !self.received.is_empty() {
                match self.scan().map_err(to_status)? {
                    Some(message) => return Poll::Ready(Ok(Some(message))),
                    None => continue,
                }
            }

            match Pin::new(inner).poll_frame(context) {
                Poll::Ready(Some(frame)) => {
                    self.received = frame?.into_data().unwrap_or_default();
                    self.deadline.received(self.received.len());
                }
                Poll::Ready(None) if self.partial.is_empty() => self.inner = None,
                // The decoder explains what is missing from a truncated request.
                Poll::Ready(None) => {
                    return Poll::Ready(self.take_message().map(Some).map_err(to_status));
                }
                Poll::Pending if self.partial.is_empty() => return Poll::Pending,
                Poll::Pending => {
                    return self.deadline.poll_expired(context).map(|it| Err(to_status(it)));
                }
            }
        }
    }

    /// Consumes received text up to the end of a request. Returns the request if it is complete.
    fn scan(&mut self) -> Result<Option<Bytes>> {
        let end = self.splitter.find_end(&self.received);
        let scanned = self.received.split_to(end.unwrap_or(self.received.len()));
        let text = if self.partial.is_empty() { scanned.trim_ascii_start() } else { &scanned };

        let size = self.partial.len() + text.len();
        if size > self.bytes_max {
            return Err(too_large(self.bytes_max, format_args!("more than {}", self.bytes_max)));
        }
        self.memory.charge_request(size)?;
        self.partial.extend_from_slice(text);

        end.map(|_| self.take_message()).transpose()
    }

    fn take_message(&mut self) -> Result<Bytes> {
        self.deadline = ReceiveDeadline::default();
        self.memory.release_request();
        to_message(self.message, &std::mem::take(&mut self.partial))
    }
}

impl HttpBody for RequestStream {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let message = ready!(self.poll_message(context));
        if message.is_err() {
            self.inner = None;
        }
        Poll::Ready(message.map(|message| message.map(Frame::data)).transpose())
    }
}
