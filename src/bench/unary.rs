//! The unary transport, which makes one gRPC call per request.

use std::cell::RefCell;

use bytes::BytesMut;

use super::Error;
use super::http2::{Connection, Method};
use super::tally::Failure;
use super::wire::{BenchOp, Frames, InvalidResponse, Messages, Target};
use super::worker::Caller;

/// Makes calls over one connection.
pub(super) struct Unary<'a> {
    target: Target,
    messages: &'a Messages,
    get: Method,
    put: Method,
    range: Method,
    echo: Method,
    /// Request frames are split off this buffer, whose memory is reused once they are sent.
    buffer: RefCell<BytesMut>,
}

impl<'a> Unary<'a> {
    /// Creates the transport, and checks that `connection` allows `window` concurrent calls.
    pub(super) async fn new(
        connection: &Connection,
        target: Target,
        messages: &'a Messages,
        window: usize,
    ) -> Result<Self, Error> {
        let unary = Self {
            target,
            messages,
            get: connection.method("/kvstore.v1.KvService/Get"),
            put: connection.method("/kvstore.v1.KvService/Put"),
            range: connection.method("/kvstore.v1.KvService/Range"),
            echo: connection.method("/kvstore.admin.v1.AdminService/Echo"),
            buffer: RefCell::new(BytesMut::new()),
        };
        // Make one call first, because any response guarantees that the server's HTTP/2 settings,
        // including its stream limit, have arrived.
        match unary.call(BenchOp::Get { key: 0 }).await {
            Err(failure @ (Failure::Transport(_) | Failure::Http(..))) => {
                return Err(Error::Server(format!("the first call failed: {failure:?}")));
            }
            _ => connection.check_streams(window)?,
        }
        Ok(unary)
    }
}

impl Caller for Unary<'_> {
    async fn call(&self, ask: BenchOp) -> Result<u64, Failure> {
        let method = match (self.target, &ask) {
            (Target::Echo, _) => &self.echo,
            (_, BenchOp::Get { .. }) => &self.get,
            (_, BenchOp::Put { .. }) => &self.put,
            (_, BenchOp::Range { .. }) => &self.range,
        };
        let frame = {
            let mut buffer = self.buffer.borrow_mut();
            self.messages.write_call(self.target, &ask, &mut buffer);
            buffer.split().freeze()
        };
        let answer = method.call(frame).await?;
        let mut frames = Frames::default();
        let mut version = Err(InvalidResponse("the gRPC response contains no message"));
        frames.feed(&answer, |message| {
            version = Ok(self.messages.check(self.target, &ask, message)?);
            Ok(())
        })?;
        Ok(version?)
    }
}
