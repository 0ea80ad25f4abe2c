//! Sessions: a [`CallStream`] of their own, whose calls the node keeps in order.
//!
//! A stream ends when its client certificate expires, so a session moves to a new stream once the
//! certificate is renewed. It first waits for all responses, which preserves the operations' order.

use std::fmt;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Request, Status};

use super::call::{CallPolicy, Target};
use super::call_stream::{CallStream, QueuedCall, Reply, SendHalf, stub};
use super::channel::Connection;
use super::hook::TraceContext;
use super::{Client, Failure, Stream};
use crate::proto::v1::{PipelineRequest, PipelineResponse};
use crate::tls::CallerSecurity;

/// The request header that makes the node keep the order of a stream's calls.
const ORDERED_HEADER: &str = "kvstore-ordered";

/// An open session. Dropping it half-closes the stream, so outstanding responses still arrive.
pub(crate) struct Session {
    client: Client,
    /// The node of `stream`, which a timeout needs without waiting for that lock.
    target: Mutex<Target>,
    /// The lock is fair, so concurrent operations keep their order while the stream is replaced.
    stream: tokio::sync::Mutex<SessionStream>,
    window: Arc<Semaphore>,
    window_size: u16,
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session").field("target", &self.target).finish_non_exhaustive()
    }
}

/// One `Multiplex` RPC.
struct SessionStream {
    calls: SendHalf,
    link: Arc<Link>,
    /// The configuration just before the stream was opened.
    security: Option<Arc<CallerSecurity>>,
    reader: JoinHandle<()>,
}

/// What a pending operation needs to know about its stream.
struct Link {
    target: Target,
    connection: Weak<Connection>,
    /// Why the stream has ended.
    failure: OnceLock<Failure>,
}

impl Link {
    /// Returns the failure of an operation that the stream's end has left without a result.
    fn ended(&self) -> Failure {
        let cause = self.failure.get().map_or_default(|cause| format!(" ({cause})"));
        let url = self.target.peer.endpoint.url();
        let message = format!("the session with {url} has ended{cause}; open a new one");
        Failure::new(Code::Unavailable, "", message, false)
    }
}

impl SessionStream {
    async fn open(client: &Client) -> Result<Self, Failure> {
        let security = client.shared.security.current().await;

        // Each attempt needs its own queue, because a request consumes the body.
        let calls = Mutex::new(None);
        let open = |channel, mut request: Request<PipelineRequest>| {
            let stream = CallStream::new(false, Arc::default());
            *calls.lock() = Some(SendHalf(Arc::clone(&stream)));
            request.metadata_mut().insert(ORDERED_HEADER, 1.into());
            async move { stub(channel).multiplex(request.map(|_| stream.requests())).await }
        };
        let (opener, policy) = (client.without_hook(), CallPolicy::stream(client.timeout));
        let responses = opener.stream(policy, &PipelineRequest::default(), open).await?;

        let calls = calls.into_inner().expect("an attempt has succeeded");
        let link = Arc::new(Link {
            target: responses.target.clone(),
            connection: Arc::downgrade(&responses.slot.connection),
            failure: OnceLock::new(),
        });
        let reader = tokio::spawn(read_results(responses, Arc::clone(&calls.0), Arc::clone(&link)));
        Ok(Self { calls, link, security, reader })
    }

    /// True if the client's certificate was replaced after the stream was opened.
    async fn is_outdated(&self, client: &Client) -> bool {
        let Some(own) = self.security.as_deref().and_then(CallerSecurity::certificate) else {
            return false;
        };
        let current = client.shared.security.current().await;
        current.as_deref().and_then(CallerSecurity::certificate) != Some(own)
    }
}

impl Session {
    pub(crate) async fn open(client: Client, window: u16) -> Result<Self, Failure> {
        let stream = SessionStream::open(&client).await?;
        Ok(Self {
            client,
            target: Mutex::new(stream.link.target.clone()),
            stream: stream.into(),
            window: Arc::new(Semaphore::new(window.into())),
            window_size: window,
        })
    }

    /// Queues an encoded request, and returns its future response. `limit` applies to each of the
    /// two waits.
    pub(crate) async fn send(
        &self,
        method: &'static str,
        request: Vec<u8>,
        limit: Duration,
    ) -> Result<impl Future<Output = Result<Bytes, Failure>> + use<>, Failure> {
        let client = self.client.clone();
        let trace = client.start_trace(method);

        let queued = timeout(limit, self.enqueue(method, request, &trace.context))
            .await
            .unwrap_or_else(|_| Err(client.record_timeout(&self.target.lock(), limit, false)));
        let (reply, link) = match queued {
            Ok(queued) => queued,
            Err(failure) => {
                trace.end(method, Some(&failure));
                return Err(failure);
            }
        };

        Ok(async move {
            let is_write = !matches!(method, "Get" | "BatchGet");
            let result = client.session_response(reply, &link, limit, is_write).await;
            trace.end(method, result.as_ref().err());
            result
        })
    }

    /// Half-closes the stream, and waits for the outstanding responses.
    pub(crate) async fn close(self) -> Result<(), Failure> {
        let SessionStream { calls, link, reader, .. } = self.stream.into_inner();
        calls.0.half_close();
        let outcome = timeout(self.client.timeout, AbortOnDropHandle::new(reader)).await;
        calls.0.end(&lost());
        match outcome {
            Ok(Ok(())) if !calls.0.has_lost_calls() => Ok(()),
            Ok(_) => Err(link.failure.get().cloned().unwrap_or_else(Failure::closed)),
            Err(_) => Err(self.client.record_timeout(&link.target, self.client.timeout, false)),
        }
    }

    /// Replaces `stream` once its operations have completed, unless it broke first, because later
    /// operations could overtake the lost operations. Cancel safe.
    async fn replace(&self, stream: &mut SessionStream) -> Result<(), Failure> {
        let drained = self.window.acquire_many(self.window_size.into()).await;
        drop(drained.expect("the window is never closed"));

        if !stream.calls.0.has_lost_calls() {
            *stream = SessionStream::open(&self.client).await?;
            *self.target.lock() = stream.link.target.clone();
        }
        Ok(())
    }

    async fn enqueue(
        &self,
        method: &'static str,
        request: Vec<u8>,
        trace: &TraceContext,
    ) -> Result<(oneshot::Receiver<Reply>, Arc<Link>), Failure> {
        let mut stream = self.stream.lock().await;
        if stream.is_outdated(&self.client).await {
            // Boxed because the future is large, and few operations need it.
            Box::pin(self.replace(&mut stream)).await?;
        }

        let permit = self.window.clone().acquire_owned().await.expect("the window is never closed");
        if self.client.is_closed() {
            return Err(Failure::closed());
        }
        let (call, reply) = QueuedCall::new(method, request, trace, None, Some(permit));
        stream.calls.0.push(call).map_err(|_| stream.link.ended())?;
        Ok((reply, Arc::clone(&stream.link)))
    }
}

impl Client {
    /// Waits for the response to an operation of a session.
    async fn session_response(
        &self,
        reply: oneshot::Receiver<Reply>,
        link: &Link,
        limit: Duration,
        is_write: bool,
    ) -> Result<Bytes, Failure> {
        let connection = link.connection.upgrade();
        let silence = connection.as_deref().map(Connection::detect_silence);
        let Ok(reply) = timeout(limit, reply).await else {
            return Err(self.record_timeout(&link.target, limit, is_write));
        };
        if let Some(silence) = silence {
            silence.disarm();
        }

        match reply.unwrap_or_else(|_| lost()) {
            Reply::Response(response) => Ok(response),
            Reply::Error(status) => Err(Failure::of_status(&status, &link.target.peer.endpoint)),
            Reply::Lost(_) if is_write => Err(link.ended().for_write(true)),
            Reply::Lost(_) | Reply::NotStarted => Err(link.ended()),
        }
    }
}

/// Delivers results until the stream ends.
async fn read_results(
    mut responses: Stream<PipelineResponse>,
    calls: Arc<CallStream>,
    link: Arc<Link>,
) {
    let failure = loop {
        match responses.message().await {
            Ok(Some(message)) => calls.deliver(message.results),
            Ok(None) => break Failure::new(Code::Unavailable, "", "end of stream".into(), false),
            Err(failure) => break failure,
        }
    };
    link.failure.get_or_init(|| failure);
    calls.end(&lost());
}

/// The reply of an operation that was sent on a stream that has ended. [`Link`] has the cause.
fn lost() -> Reply {
    Reply::Lost(Status::unavailable("the session has ended"))
}
