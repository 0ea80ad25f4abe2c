//! A scripted gRPC server that records its requests and connections.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use h2::RecvStream;
use h2::server::SendResponse;
use http::{HeaderMap, HeaderValue, Request, Response};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::Notify;
use tonic::{Code, Status};
use tonic_health::pb::HealthCheckResponse;
use tonic_types::{ErrorDetails, StatusExt as _};

use crate::Endpoint;
use crate::proto::v1::GetRingResponse;

/// The reaction to a call.
#[derive(Debug, Clone, Copy)]
pub(super) enum Step {
    /// Responds with an empty message. A watch then stays open.
    Succeed,
    /// Like `Succeed`, but with this encoded message.
    Respond(&'static [u8]),
    /// Fails without a reason, as a proxy does.
    Bare(Code),
    /// Fails with a reason, as a node does.
    Reject(Code, &'static str),
    RetryAfter(Duration),
    /// Fails because this tenant has reached its quota.
    OverQuota(&'static str),
    /// Fails because a quota has rejected some parts of a batch.
    PartlyOverQuota,
    /// Drops all connections after receiving the request.
    Disconnect,
    Freeze,
}

#[derive(Clone)]
pub(super) struct Call {
    method: String,
    pub(super) headers: HeaderMap,
    pub(super) message: Bytes,
}

#[derive(Default)]
pub(super) struct State {
    /// The reactions to the next calls other than `GetRing` and health checks.
    script: VecDeque<Step>,
    calls: Vec<Call>,
    /// With `None`, `GetRing` is unimplemented.
    pub(super) ring: Option<GetRingResponse>,
    pub(super) lock_ttl: Option<&'static str>,
    pub(super) is_unhealthy: bool,
    pub(super) stream_limit: Option<u32>,
    pub(super) connections: usize,
    /// The `Multiplex` RPCs that wait for the test. With `None`, that RPC is unimplemented.
    pub(super) streams: Option<Vec<(RecvStream, SendResponse<Bytes>)>>,
}

pub(super) struct FakeNode {
    pub(super) endpoint: Endpoint,
    pub(super) state: Mutex<State>,
    /// Closes all connections gracefully, as a node does at their maximum age.
    pub(super) go_away: Notify,
    disconnect: Notify,
}

/// Reserves a port, which refuses connections until the socket listens.
pub(super) fn reserve_port() -> (TcpSocket, Endpoint) {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind(([127, 0, 0, 1], 0).into()).expect("a free port");
    let address = socket.local_addr().expect("it is bound");
    (socket, format!("http://{address}").parse().expect("an endpoint"))
}

/// Adds gRPC's length prefix to an encoded message.
pub(super) fn frame(message: &[u8]) -> Bytes {
    let length = u32::try_from(message.len()).expect("a small message").to_be_bytes();
    [&[0][..], &length, message].concat().into()
}

impl FakeNode {
    /// Starts a node that follows `script`, and then lets every call succeed.
    pub(super) fn start(script: &[Step]) -> Arc<Self> {
        let (socket, endpoint) = reserve_port();
        let (go_away, disconnect) = (Notify::new(), Notify::new());
        let node = Arc::new(Self { endpoint, state: Mutex::default(), go_away, disconnect });
        node.script(script);
        tokio::spawn(Arc::clone(&node).listen(socket.listen(128).expect("it listens")));
        node
    }

    pub(super) fn script(&self, steps: &[Step]) {
        self.state.lock().script.extend(steps);
    }

    /// Returns the calls of `method` since the last time that they were taken.
    pub(super) fn take(&self, method: &str) -> Vec<Call> {
        self.state.lock().calls.extract_if(.., |call| call.method == method).collect()
    }

    /// Waits for the next `Multiplex` RPC.
    pub(super) async fn next_stream(&self) -> (RecvStream, SendResponse<Bytes>) {
        let mut next = None;
        super::eventually("a stream opens", async || {
            next = self.state.lock().streams.as_mut().and_then(Vec::pop);
            next.is_some()
        })
        .await;
        next.expect("it has opened")
    }

    pub(super) fn connections(&self) -> usize {
        self.state.lock().connections
    }

    async fn listen(self: Arc<Self>, listener: TcpListener) {
        while let Ok((socket, _)) = listener.accept().await {
            let node = Arc::clone(&self);
            tokio::spawn(async move {
                node.state.lock().connections += 1;
                node.serve(socket).await;
                node.state.lock().connections -= 1;
            });
        }
    }

    async fn serve(self: &Arc<Self>, socket: TcpStream) -> Option<()> {
        socket.set_nodelay(true).ok()?;
        let mut builder = h2::server::Builder::new();
        if let Some(limit) = self.state.lock().stream_limit {
            builder.max_concurrent_streams(limit);
        }
        let mut connection = builder.handshake(socket).await.ok()?;
        loop {
            tokio::select! {
                biased;
                () = self.disconnect.notified() => return None,
                () = self.go_away.notified() => connection.graceful_shutdown(),
                accepted = connection.accept() => {
                    let (request, responder) = accepted?.ok()?;
                    tokio::spawn(Arc::clone(self).respond(request, responder));
                }
            }
        }
    }

    /// Records a call, and returns the reaction and the response message.
    fn react(&self, call: Call) -> (Step, Vec<u8>) {
        let state = &mut *self.state.lock();
        let reaction = match (call.method.as_str(), &state.ring) {
            ("GetRing", Some(ring)) => (Step::Succeed, ring.encode_to_vec()),
            ("GetRing", None) => (Step::Bare(Code::Unimplemented), Vec::new()),
            ("Check", _) => {
                let status = if state.is_unhealthy { 2 } else { 1 };
                (Step::Succeed, HealthCheckResponse { status }.encode_to_vec())
            }
            _ => (state.script.pop_front().unwrap_or(Step::Succeed), Vec::new()),
        };
        state.calls.push(call);
        reaction
    }

    async fn respond(
        self: Arc<Self>,
        request: Request<RecvStream>,
        mut responder: SendResponse<Bytes>,
    ) -> Option<()> {
        let (head, mut body) = request.into_parts();
        if head.uri.path().ends_with("/Multiplex") {
            if let Some(streams) = &mut self.state.lock().streams {
                streams.push((body, responder));
                return Some(());
            }
            return responder
                .send_response(Status::unimplemented("").into_http(), true)
                .ok()
                .map(drop);
        }
        let message = body.data().await?.ok()?.slice(5..);
        while let Some(Ok(_)) = body.data().await {}
        let method = head.uri.path().rsplit('/').next()?;
        let (step, response) =
            self.react(Call { method: method.to_owned(), headers: head.headers, message });
        let info = |reason| ErrorDetails::with_error_info(reason, "kvstore", []);
        let status = match step {
            Step::Succeed => return self.succeed(responder, &response, method == "Watch").await,
            Step::Respond(message) => {
                return self.succeed(responder, message, method == "Watch").await;
            }
            Step::Bare(code) => Status::new(code, "scripted"),
            Step::Reject(code, reason) => {
                Status::with_error_details(code, "scripted", info(reason))
            }
            Step::RetryAfter(delay) => {
                let mut details = info("OVERLOADED");
                details.set_retry_info(Some(delay));
                Status::with_error_details(Code::ResourceExhausted, "scripted", details)
            }
            Step::PartlyOverQuota => {
                let metadata = [("tenant".to_owned(), String::new())];
                let details = ErrorDetails::with_error_info("OUTCOME_UNKNOWN", "kvstore", metadata);
                Status::with_error_details(Code::DeadlineExceeded, "scripted", details)
            }
            Step::OverQuota(tenant) => {
                let metadata = [("tenant".to_owned(), tenant.to_owned())];
                let details = ErrorDetails::with_error_info("QUOTA", "kvstore", metadata);
                Status::with_error_details(Code::ResourceExhausted, "scripted", details)
            }
            Step::Disconnect => {
                self.disconnect.notify_waiters();
                return std::future::pending().await;
            }
            Step::Freeze => {
                return poll_fn(|context| responder.poll_reset(context)).await.ok().map(drop);
            }
        };
        responder.send_response(status.into_http(), true).ok().map(drop)
    }

    async fn succeed(
        &self,
        mut responder: SendResponse<Bytes>,
        message: &[u8],
        stays_open: bool,
    ) -> Option<()> {
        let epoch = self.state.lock().ring.as_ref().map_or(0, |ring| ring.epoch);
        let mut head = Response::builder()
            .header("content-type", "application/grpc")
            .header("kvstore-epoch", epoch);
        if let Some(ttl) = self.state.lock().lock_ttl {
            head = head.header("kvstore-lock-ttl", ttl);
        }
        let mut stream = responder.send_response(head.body(()).ok()?, false).ok()?;
        stream.send_data(frame(message), false).ok()?;
        if stays_open {
            return poll_fn(|context| stream.poll_reset(context)).await.ok().map(drop);
        }
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", HeaderValue::from(0));
        stream.send_trailers(trailers).ok()
    }
}
