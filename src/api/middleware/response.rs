//! Counts each response frame against the client's memory budget until it is written to the socket.
//!
//! hyper takes a frame long before the client can receive it, and keeps it in its send queue. The
//! accounting guard is therefore attached to the frame's bytes, and is released when hyper drops
//! them.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body as HttpBody, Frame, SizeHint};
use kvstore_db::budget::Charge;
use tonic::Status;
use tonic::body::Body;

use super::client::{ClientConnection, Unsent};
use crate::memory::{COVERED_BYTES, CallMemory};

/// Memory that a queued frame uses in addition to its data.
const FRAME_BYTES: usize = 256;

/// A response body whose frames count against the client's memory budget.
pub(super) struct ChargedBody {
    inner: Body,
    memory: CallMemory,
    connection: Arc<ClientConnection>,
    /// Accounts for the memory of a response that has been read from storage but not yet encoded.
    unencoded: Option<(Charge, Unsent)>,
    is_first: bool,
}

/// The data of a frame, which counts against the client's memory budget until it is dropped.
struct ChargedBytes {
    data: Bytes,
    _call: CallMemory,
    _charge: Option<Charge>,
    _unsent: Unsent,
}

impl AsRef<[u8]> for ChargedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl ChargedBody {
    pub(super) fn new(inner: Body, memory: CallMemory, connection: Arc<ClientConnection>) -> Self {
        let unencoded = memory.take_response().map(|charge| (charge, Unsent::new(&connection)));
        Self { inner, memory, connection, unencoded, is_first: true }
    }

    fn charged(&mut self, data: Bytes) -> Bytes {
        let is_covered = std::mem::take(&mut self.is_first) && data.len() <= COVERED_BYTES;
        let account = self.memory.account().filter(|_| !is_covered);
        let frame = ChargedBytes {
            _call: self.memory.clone(),
            _charge: account.map(|account| account.force(data.len() + FRAME_BYTES)),
            _unsent: Unsent::new(&self.connection),
            data,
        };
        self.unencoded = None;
        Bytes::from_owner(frame)
    }
}

impl HttpBody for ChargedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.inner).poll_frame(context));
        Poll::Ready(frame.map(|frame| Ok(frame?.map_data(|data| self.charged(data)))))
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}
