//! Pipelines operations over one bidirectional stream, and matches responses to requests by id.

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
use crate::proto::working::v1::session_request::Operation;
use crate::proto::working::v1::session_response::Result as Response;
use crate::proto::working::v1::{SessionRequest, SessionResponse};

/// An open session. Dropping it half-closes the stream, so outstanding responses still arrive.
#[derive(Debug)]
pub(crate) struct Session {
    client: Client,
    target: Target,
    /// The lock is fair, so concurrent operations keep their order during the version check.
    requests: tokio::sync::Mutex<mpsc::Sender<SessionRequest>>,
    window: Arc<Semaphore>,
    in_flight: Arc<Mutex<InFlight>>,
    reader: JoinHandle<Result<(), Failure>>,
}

#[derive(Debug, Default)]
struct InFlight {
    last_id: u64,
    waiters: HashMap<u64, Waiter>,
    /// Why the stream has ended.
    failure: Option<Failure>,
}

#[derive(Debug)]
struct Waiter {
    response: oneshot::Sender<Result<Response, Failure>>,
    _slot: OwnedSemaphorePermit,
}

impl Session {
    pub(crate) async fn open(client: Client, window: usize) -> Result<Self, Failure> {
        // Each attempt needs its own channel, because a request consumes the receiver.
        let requests = Mutex::new(None);
        let open = |channel, request: Request<()>| {
            let (sender, mut receiver) = mpsc::channel(window);
            *requests.lock() = Some(sender);
            let body = futures::stream::poll_fn(move |context| receiver.poll_recv(context));
            async move { kv(channel).session(request.map(|()| body)).await }
        };
        let stream = client.stream(CallPolicy::stream(client.timeout), &(), open).await?;
        let in_flight = Arc::<Mutex<InFlight>>::default();
        Ok(Self {
            client,
            target: stream.target.clone(),
            requests: requests.into_inner().expect("an attempt has succeeded").into(),
            window: Arc::new(Semaphore::new(window)),
            reader: tokio::spawn(read_responses(stream, in_flight.clone())),
            in_flight,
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
        let target = self.target.clone();
        let in_flight = self.in_flight.clone();

        let queued = timeout(limit, self.enqueue(operation, limit)).await;
        let response = queued.map_err(|_| client.record_timeout(&target, limit, false))??;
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
        drop(self.requests);
        let outcome = timeout(self.client.timeout, AbortOnDropHandle::new(self.reader)).await;
        self.in_flight.lock().waiters.clear();
        match outcome {
            Ok(joined) => joined.unwrap_or_else(|_| Err(Failure::closed())),
            Err(_) => Err(self.client.record_timeout(&self.target, self.client.timeout, false)),
        }
    }

    async fn enqueue(
        &self,
        operation: Operation,
        limit: Duration,
    ) -> Result<oneshot::Receiver<Result<Response, Failure>>, Failure> {
        let requests = self.requests.lock().await;
        if needs_version_3(&operation) {
            self.client.with_timeout(limit).require_version_3().await?;
        }
        let slot = self.window.clone().acquire_owned().await.expect("the window is never closed");
        if self.client.is_closed() {
            return Err(Failure::closed());
        }
        let mut in_flight = self.in_flight.lock();
        in_flight.last_id += 1;
        let id = in_flight.last_id;
        // The channel is as large as the window, so it cannot be full.
        let request = SessionRequest { id, operation: Some(operation) };
        if in_flight.failure.is_some() || requests.try_send(request).is_err() {
            return Err(ended(&self.target.peer.endpoint, in_flight.failure.as_ref()));
        }
        let (response, receiver) = oneshot::channel();
        in_flight.waiters.insert(id, Waiter { response, _slot: slot });
        Ok(receiver)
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
    if std::mem::take(&mut in_flight.waiters).is_empty() { Ok(()) } else { Err(failure) }
}

fn ended(endpoint: &Endpoint, cause: Option<&Failure>) -> Failure {
    let cause = cause.map(|cause| format!(" ({cause})")).unwrap_or_default();
    let message = format!("the session with {} has ended{cause}; open a new one", endpoint.url());
    Failure::new(Code::Unavailable, "", message, false)
}

fn needs_version_3(operation: &Operation) -> bool {
    match operation {
        Operation::Get(get) => get.pointer.is_some(),
        Operation::Put(put) => put.keep_ttl || put.lease.is_some(),
        Operation::Delete(_) | Operation::BatchPut(_) | Operation::BatchGet(_) => false,
        _ => true,
    }
}
