//! Pipelines operations over one bidirectional stream, and matches responses to requests by id.
//!
//! A stream ends when its client certificate expires, so a session moves to a new stream once the
//! certificate is renewed. It first waits for all responses, which preserves the operations' order.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Request, Status};

use super::call::{CallPolicy, Target};
use super::{Client, Failure, Stream, kv};
use crate::Endpoint;
use crate::proto::v1::session_request::Operation;
use crate::proto::v1::session_response::Result as Response;
use crate::proto::v1::{SessionRequest, SessionResponse};
use crate::tls::CallerSecurity;

/// An open session. Dropping it half-closes the stream, so outstanding responses still arrive.
#[derive(Debug)]
pub(crate) struct Session {
    client: Client,
    /// The node of `stream`, which a timeout needs without waiting for that lock.
    target: Mutex<Target>,
    /// The lock is fair, so concurrent operations keep their order during the version check, and
    /// while the stream is replaced.
    stream: tokio::sync::Mutex<SessionStream>,
    window: Arc<Semaphore>,
    window_size: u16,
}

/// One Session call.
#[derive(Debug)]
struct SessionStream {
    target: Target,
    /// The configuration just before the stream was opened.
    security: Option<Arc<CallerSecurity>>,
    requests: mpsc::Sender<SessionRequest>,
    in_flight: Arc<Mutex<InFlight>>,
    reader: JoinHandle<Result<(), Failure>>,
}

#[derive(Debug, Default)]
struct InFlight {
    last_id: u64,
    waiters: HashMap<u64, Waiter>,
    /// Why the stream has ended.
    failure: Option<Failure>,
    /// True if the stream ended with operations in flight, which later operations could overtake.
    has_lost_operations: bool,
}

#[derive(Debug)]
struct Waiter {
    response: oneshot::Sender<Result<Response, Failure>>,
    _slot: OwnedSemaphorePermit,
}

/// An operation that was sent, and the stream that carries it.
struct SentOperation {
    response: oneshot::Receiver<Result<Response, Failure>>,
    target: Target,
    in_flight: Arc<Mutex<InFlight>>,
}

impl SessionStream {
    async fn open(client: &Client, window: u16) -> Result<Self, Failure> {
        let security = client.shared.security.current().await;

        // Each attempt needs its own channel, because a request consumes the receiver.
        let requests = Mutex::new(None);
        let open = |channel, request: Request<()>| {
            let (sender, mut receiver) = mpsc::channel(window.into());
            *requests.lock() = Some(sender);
            let body = futures::stream::poll_fn(move |context| receiver.poll_recv(context));
            async move { kv(channel).session(request.map(|()| body)).await }
        };
        let stream = client.stream(CallPolicy::stream(client.timeout), &(), open).await?;
        let in_flight = Arc::<Mutex<InFlight>>::default();
        Ok(Self {
            target: stream.target.clone(),
            security,
            requests: requests.into_inner().expect("an attempt has succeeded"),
            reader: tokio::spawn(read_responses(stream, in_flight.clone())),
            in_flight,
        })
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
        let stream = SessionStream::open(&client, window).await?;
        Ok(Self {
            client,
            target: Mutex::new(stream.target.clone()),
            stream: stream.into(),
            window: Arc::new(Semaphore::new(window.into())),
            window_size: window,
        })
    }

    /// Queues an operation, and returns its future response. `limit` applies to each of the two waits.
    pub(crate) async fn send(
        &self,
        operation: Operation,
        limit: Duration,
    ) -> Result<impl Future<Output = Result<Response, Failure>> + use<>, Failure> {
        let is_write = !matches!(operation, Operation::Get(_) | Operation::BatchGet(_));
        let client = self.client.clone();

        let queued = timeout(limit, self.enqueue(operation)).await;
        let SentOperation { response, target, in_flight } =
            queued.map_err(|_| client.record_timeout(&self.target.lock(), limit, false))??;
        Ok(async move {
            let Ok(response) = timeout(limit, response).await else {
                return Err(client.record_timeout(&target, limit, is_write));
            };
            response.unwrap_or_else(|_| {
                let cause = in_flight.lock().failure.clone();
                let failure = ended(&target.peer.endpoint, cause.as_ref());
                Err(if is_write { failure.for_write(true) } else { failure })
            })
        })
    }

    /// Half-closes the stream, and waits for the outstanding responses.
    pub(crate) async fn close(self) -> Result<(), Failure> {
        let stream = self.stream.into_inner();
        drop(stream.requests);
        let outcome = timeout(self.client.timeout, AbortOnDropHandle::new(stream.reader)).await;
        stream.in_flight.lock().waiters.clear();
        match outcome {
            Ok(joined) => joined.unwrap_or_else(|_| Err(Failure::closed())),
            Err(_) => Err(self.client.record_timeout(&stream.target, self.client.timeout, false)),
        }
    }

    /// Replaces `stream` once its operations have completed, unless it broke first. Cancel safe.
    async fn replace(&self, stream: &mut SessionStream) -> Result<(), Failure> {
        let drained = self.window.acquire_many(self.window_size.into()).await;
        drop(drained.expect("the window is never closed"));

        let has_lost_operations = stream.in_flight.lock().has_lost_operations;
        if !has_lost_operations {
            *stream = SessionStream::open(&self.client, self.window_size).await?;
            *self.target.lock() = stream.target.clone();
        }
        Ok(())
    }

    async fn enqueue(&self, operation: Operation) -> Result<SentOperation, Failure> {
        let mut stream = self.stream.lock().await;
        if stream.is_outdated(&self.client).await {
            // Boxed because the future is large, and few operations need it.
            Box::pin(self.replace(&mut stream)).await?;
        }

        let slot = self.window.clone().acquire_owned().await.expect("the window is never closed");
        if self.client.is_closed() {
            return Err(Failure::closed());
        }
        let mut in_flight = stream.in_flight.lock();
        in_flight.last_id += 1;
        let id = in_flight.last_id;
        // The channel is as large as the window, so it cannot be full.
        let request = SessionRequest { id, operation: Some(operation) };
        if in_flight.failure.is_some() || stream.requests.try_send(request).is_err() {
            return Err(ended(&stream.target.peer.endpoint, in_flight.failure.as_ref()));
        }
        let (response, receiver) = oneshot::channel();
        in_flight.waiters.insert(id, Waiter { response, _slot: slot });
        Ok(SentOperation {
            response: receiver,
            target: stream.target.clone(),
            in_flight: stream.in_flight.clone(),
        })
    }
}

/// Delivers responses until the stream ends. Fails if operations are left without a response.
async fn read_responses(
    mut stream: Stream<SessionResponse>,
    in_flight: Arc<Mutex<InFlight>>,
) -> Result<(), Failure> {
    let failure = loop {
        let SessionResponse { id, result } = match stream.message().await {
            Ok(Some(response)) => response,
            Ok(None) => break Failure::new(Code::Unavailable, "", "end of stream".into(), false),
            Err(failure) => break failure,
        };
        let waiter = in_flight.lock().waiters.remove(&id);
        let (Some(waiter), Some(result)) = (waiter, result) else { continue };
        let _ = waiter.response.send(match result {
            Response::Status(status) => {
                let details = status.encode_to_vec().into();
                let status = Status::with_details(status.code.into(), status.message, details);
                Err(Failure::of_status(&status, stream.endpoint()))
            }
            response => Ok(response),
        });
    };
    let mut in_flight = in_flight.lock();
    in_flight.failure = Some(failure.clone());
    in_flight.has_lost_operations = !std::mem::take(&mut in_flight.waiters).is_empty();
    if in_flight.has_lost_operations { Err(failure) } else { Ok(()) }
}

fn ended(endpoint: &Endpoint, cause: Option<&Failure>) -> Failure {
    let cause = cause.map_or_default(|cause| format!(" ({cause})"));
    let message = format!("the session with {} has ended{cause}; open a new one", endpoint.url());
    Failure::new(Code::Unavailable, "", message, false)
}
