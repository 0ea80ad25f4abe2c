//! The peer gRPC service: handshakes, and the streams and calls that they authorize.
//!
//! The service shares the gRPC port with the public API. It handles handshakes as soon as the
//! port is open, because nodes must connect in order to bootstrap their cluster. It rejects
//! streams until [`PeerService::receive_with`] is called, and join requests until
//! [`PeerService::admit_with`] is called.
//!
//! Peer requests do not count toward the limits on client requests, because there are few
//! members and this module has its own in-flight limits.

mod direct;
mod handshakes;

use std::collections::HashMap;
use std::convert::Infallible;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{Stream, StreamExt as _, stream};
use kvstore_core::telemetry::Tracer;
use kvstore_storage::util::fs::FileSystem;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tonic::codegen::{Body, StdError};
use tonic::metadata::MetadataMap;
use tonic::server::NamedService;
use tonic::{Request, Response, Status, Streaming};
use tower::Service;

pub use self::direct::serve_direct_from;
use self::handshakes::{HANDSHAKES_MAX, Handshake};
use super::admit::{AdmissionHandler, newcomer};
use super::exchange::Exchange;
use super::files::{IncomingTransfers, Transfer};
use super::local::LocalPeer;
use super::rejection::{PeerRejection, Reason};
use super::sessions::{Session, Sessions};
use super::tls_info::TlsInfo;
use super::{HANDSHAKE_BYTES_MAX, MESSAGE_BYTES_MAX, TOKEN_HEADER};
use crate::peers::transport::Receiver;
use crate::proto::raft::raft_service_server::{RaftService, RaftServiceServer};
use crate::proto::raft::{
    ExchangeRequest, HandshakeRequest, HandshakeResponse, JoinRequest, JoinResponse,
    SendFilesRequest, SendFilesResponse,
};

/// Maximum number of concurrent join requests.
const ADMISSIONS_MAX: usize = 8;

/// The timeout for deciding a join request.
pub(super) const ADMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Identical rejections are logged at most once in this interval.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_mins(1);

/// Maximum number of rejections remembered for log deduplication.
const REFUSALS_MAX: usize = 64;

/// The service that handles requests from peers. Clones share their state.
#[derive(Clone)]
pub struct PeerService(Arc<Inner>);

struct Inner {
    local: Arc<LocalPeer>,
    receiver: OnceLock<Arc<dyn Receiver>>,
    admits: OnceLock<Arc<dyn AdmissionHandler>>,
    tracer: OnceLock<Tracer>,
    sessions: Sessions,
    handshakes: Arc<Semaphore>,
    admissions: Semaphore,
    receiving: Arc<IncomingTransfers>,
    /// How long clients should use a stream before replacing it.
    stream_age: Option<Duration>,
    stopping: CancellationToken,
    /// Recently logged rejections.
    logged: Mutex<HashMap<String, Instant>>,
}

pub(crate) type Steps<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

impl PeerService {
    /// Creates a service that serves the peers of `local` until `stopping` is cancelled, and writes
    /// received files to `fs`. `connection_age` is the age at which the server closes connections.
    /// Peers are asked to replace their streams at half that age, so that no message is lost.
    pub fn new(
        local: Arc<LocalPeer>,
        fs: Arc<dyn FileSystem>,
        connection_age: Option<Duration>,
        stopping: CancellationToken,
    ) -> Self {
        Self(Arc::new(Inner {
            local,
            receiver: OnceLock::new(),
            admits: OnceLock::new(),
            tracer: OnceLock::new(),
            sessions: Sessions::default(),
            handshakes: Arc::new(Semaphore::new(HANDSHAKES_MAX)),
            admissions: Semaphore::new(ADMISSIONS_MAX),
            receiving: IncomingTransfers::new(fs),
            stream_age: connection_age.map(|age| age / 2),
            stopping,
            logged: Mutex::default(),
        }))
    }

    /// Starts accepting messages and passing them to `receiver`. Must be called at most once.
    pub fn receive_with(&self, receiver: Arc<dyn Receiver>) {
        let first = self.0.receiver.set(receiver).is_ok();
        assert!(first, "receive_with must be called at most once");
    }

    /// Starts passing join requests to the given handler. Must be called at most once.
    pub fn admit_with(&self, admits: Arc<dyn AdmissionHandler>) {
        let first = self.0.admits.set(admits).is_ok();
        assert!(first, "admit_with must be called at most once");
    }

    /// Starts recording spans for forwarded requests with `tracer`. Must be called at most once.
    pub fn trace_with(&self, tracer: Tracer) {
        let first = self.0.tracer.set(tracer).is_ok();
        assert!(first, "trace_with must be called at most once");
    }

    /// Converts this into a tonic service.
    pub fn into_server(self) -> PeerServer {
        let server = |bytes_max| {
            RaftServiceServer::new(self.clone())
                .max_decoding_message_size(bytes_max)
                .max_encoding_message_size(MESSAGE_BYTES_MAX)
        };
        let (calls, streams) = (server(HANDSHAKE_BYTES_MAX), server(MESSAGE_BYTES_MAX));
        PeerServer { service: self, calls, streams, secured: None }
    }

    /// Converts this into a tonic service for one TLS connection.
    pub fn into_secured(self, secured: TlsInfo) -> PeerServer {
        PeerServer { secured: Some(secured), ..self.into_server() }
    }

    /// Authorizes a stream, and returns the peer's session and the receiver for its messages.
    fn authorize_stream(
        &self,
        token: &[u8],
    ) -> Result<(Session, Arc<dyn Receiver>), PeerRejection> {
        let session = self.0.sessions.open(token)?;
        let receiver = self.0.receiver.get().ok_or_else(|| self.0.starting_rejection())?;
        session.check(&self.0.local.standing())?;
        Ok((session, Arc::clone(receiver)))
    }

    /// Starts handling the incoming `messages` and returns the stream of replies. Fails unless the
    /// session `token` authorizes a stream.
    fn replies<M>(
        &self,
        token: &[u8],
        source: Option<IpAddr>,
        messages: M,
    ) -> Result<Exchange<M>, PeerRejection>
    where
        M: Stream<Item = Result<ExchangeRequest, Status>> + Unpin,
    {
        let (session, receiver) = self.authorize_stream(token)?;
        if let Some(source) = source {
            self.0.local.record_source(&session.node, source);
        }
        self.0.local.peer_connected.notify_waiters();

        let node = session.node.clone();
        let tracer = self.0.tracer.get().cloned().unwrap_or_default();
        let guard = self.0.local.crash_detector.track_stream(&node, None);
        Ok(Exchange::new(node, (receiver, tracer), messages, guard, self.0.session_ended(session)))
    }
}

/// Returns the session token from the request's gRPC metadata.
fn token(metadata: &MetadataMap) -> Bytes {
    let token = metadata.get_bin(TOKEN_HEADER).and_then(|token| token.to_bytes().ok());
    token.unwrap_or_default()
}

/// [`PeerService`] with message size limits. `Handshake` and `Join` get a small limit, because
/// their clients need not be members.
#[derive(Clone)]
pub struct PeerServer {
    service: PeerService,
    calls: RaftServiceServer<PeerService>,
    streams: RaftServiceServer<PeerService>,
    secured: Option<TlsInfo>,
}

impl NamedService for PeerServer {
    const NAME: &'static str = RaftServiceServer::<PeerService>::NAME;
}

impl<B> Service<http::Request<B>> for PeerServer
where
    B: Body + Send + 'static,
    B::Error: Into<StdError> + Send + 'static,
{
    type Response = http::Response<tonic::body::Body>;
    type Error = Infallible;
    type Future = tonic::codegen::BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: http::Request<B>) -> Self::Future {
        if let Some(secured) = &self.secured {
            request.extensions_mut().insert(secured.clone());
        }
        let path = request.uri().path();
        if path.ends_with("/Join") {
            // tonic buffers a unary request before it calls the handler. Check the token first, so
            // that an unauthenticated client cannot make the node hold unfinished requests.
            let token = token(&MetadataMap::from_headers(request.headers().clone()));
            if let Err(rejection) = self.service.0.sessions.check_issued(&token) {
                return Box::pin(std::future::ready(Ok(Status::from(rejection).into_http())));
            }
        }
        if path.ends_with("/Handshake") || path.ends_with("/Join") {
            self.calls.call(request)
        } else {
            self.streams.call(request)
        }
    }
}

impl Inner {
    /// Returns a future that completes when `session` must end, because this node is stopping or
    /// the peer is no longer a member.
    fn session_ended(self: &Arc<Self>, session: Session) -> BoxFuture<'static, PeerRejection> {
        let this = Arc::clone(self);
        Box::pin(async move {
            let mut standing = this.local.watch_membership();
            tokio::select! {
                () = this.stopping.cancelled() => this.stopping_rejection(),
                Ok(now) = standing.wait_for(|now| session.check(now).is_err()) => {
                    session.check(&now).expect_err("the wait ends only when this check fails")
                }
            }
        })
    }

    /// Adds the session's node to the member list.
    async fn admit(
        &self,
        session: Session,
        request: JoinRequest,
    ) -> Result<JoinResponse, PeerRejection> {
        let Ok(_permit) = self.admissions.try_acquire() else {
            let message = format!(
                "{ADMISSIONS_MAX} nodes are already joining, which is the maximum; retry later"
            );
            return Err(PeerRejection::new(Reason::Busy, message));
        };
        let admits = self.admits.get().ok_or_else(|| self.starting_rejection())?;
        let newcomer = newcomer(session, &self.local.standing(), request)?;
        let late = PeerRejection::new(
            Reason::NotReady,
            format!(
                "timed out after {ADMIT_TIMEOUT:?} waiting for the cluster to admit or reject node {}",
                newcomer.name
            ),
        );
        tokio::select! {
            () = self.stopping.cancelled() => Err(self.stopping_rejection()),
            admitted = timeout(ADMIT_TIMEOUT, admits.admit(newcomer)) => {
                Ok(admitted.map_err(|_| late)??.into_response())
            }
        }
    }

    fn starting_rejection(&self) -> PeerRejection {
        PeerRejection::new(Reason::NotReady, format!("node {} is starting", self.local.who.node))
    }

    fn stopping_rejection(&self) -> PeerRejection {
        PeerRejection::new(Reason::NotReady, format!("node {} is stopping", self.local.who.node))
    }

    /// Logs a rejection unless it was logged recently, because rejected nodes keep retrying.
    fn log(&self, refusal: &PeerRejection) {
        let now = Instant::now();
        let mut logged = self.logged.lock();
        logged.retain(|_, at| now - *at < REFUSAL_LOG_INTERVAL);
        if logged.len() >= REFUSALS_MAX || logged.insert(refusal.message.clone(), now).is_some() {
            return;
        }
        if matches!(refusal.reason, Reason::NotReady | Reason::Busy) {
            tracing::debug!("rejected a peer node: {refusal}");
        } else {
            tracing::warn!("rejected a peer node: {refusal}");
        }
    }
}

#[tonic::async_trait]
impl RaftService for PeerService {
    type HandshakeStream = Steps<HandshakeResponse>;

    async fn handshake(
        &self,
        request: Request<Streaming<HandshakeRequest>>,
    ) -> Result<Response<Self::HandshakeStream>, Status> {
        let handshake = Handshake::begin(&self.0, request.extensions().get().cloned())?;
        Ok(Response::new(handshake.spawn(request.into_inner()).boxed()))
    }

    type ExchangeStream = Exchange<Streaming<ExchangeRequest>>;

    async fn exchange(
        &self,
        request: Request<Streaming<ExchangeRequest>>,
    ) -> Result<Response<Self::ExchangeStream>, Status> {
        let token = token(request.metadata());
        Ok(Response::new(self.replies(&token, None, request.into_inner())?))
    }

    type SendFilesStream = Steps<SendFilesResponse>;

    async fn send_files(
        &self,
        request: Request<Streaming<SendFilesRequest>>,
    ) -> Result<Response<Self::SendFilesStream>, Status> {
        let (session, receiver) = self.authorize_stream(&token(request.metadata()))?;
        let receiving = Arc::clone(&self.0.receiving);
        let node = session.node.clone();
        let transfer = Transfer::new(receiving, node, receiver, request);
        let state = (transfer, self.0.session_ended(session));
        let steps = stream::try_unfold(state, |(mut transfer, mut over)| async move {
            let step = tokio::select! {
                step = transfer.step() => step?,
                refusal = &mut over => return Err(Status::from(refusal)),
            };
            let next = |step| (SendFilesResponse { step: Some(step) }, (transfer, over));
            Ok(step.map(next))
        });
        Ok(Response::new(steps.boxed()))
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        let session = self.0.sessions.admit(&token(request.metadata()))?;
        let answer = self.0.admit(session, request.into_inner()).await;
        Ok(Response::new(answer.inspect_err(|refusal| self.0.log(refusal))?))
    }
}

#[cfg(test)]
impl PeerService {
    /// Returns the recently logged rejections.
    pub(super) fn refusals(&self) -> Vec<String> {
        self.0.logged.lock().keys().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use kvstore_core::cluster::{
        ClusterIdentity, Incarnation, JoiningNode, MembershipState, NodeName,
    };
    use kvstore_storage::util::fs::RealFileSystem;
    use tokio::sync::watch;
    use tokio::task::JoinHandle;
    use uuid::Uuid;

    use super::*;
    use crate::peers::handshake::{Claim, MEMBERS_MAX};
    use crate::peers::{AdmissionResult, PeerIdentity, Secret};

    /// An admission handler that blocks until the test releases it.
    #[derive(Default)]
    struct Slow {
        asked: watch::Sender<usize>,
        go: watch::Sender<bool>,
    }

    impl Slow {
        /// Waits until `count` join requests have arrived.
        async fn came(&self, count: usize) {
            self.asked.subscribe().wait_for(|now| *now >= count).await.expect("it lives");
        }
    }

    impl AdmissionHandler for Slow {
        fn admit(
            &self,
            newcomer: JoiningNode,
        ) -> BoxFuture<'static, Result<AdmissionResult, PeerRejection>> {
            self.asked.send_modify(|asked| *asked += 1);
            let mut go = self.go.subscribe();
            Box::pin(async move {
                go.wait_for(|now| *now).await.expect("the test lets it go");
                let members = [(newcomer.name, (newcomer.incarnation, newcomer.address))].into();
                Ok(AdmissionResult { revision: 1, members, meta_replica: 7 })
            })
        }
    }

    fn incarnation(number: u128) -> Incarnation {
        Incarnation(Uuid::from_u128(number))
    }

    /// The service of node m0 in a cluster of `members`.
    fn service(members: u128) -> PeerService {
        let who = PeerIdentity { node: "m0".into(), incarnation: incarnation(0), shards: 4 };
        let members = (0..members).map(|it| (NodeName(format!("m{it}")), incarnation(it)));
        let standing = MembershipState::Formed(ClusterIdentity::new(members.collect(), 4));
        let local = LocalPeer::new(who, Secret::new(""), standing, BTreeMap::new(), None);
        PeerService::new(local, Arc::new(RealFileSystem), None, CancellationToken::new())
    }

    fn joins(node: &str, number: u128) -> Session {
        Session {
            node: node.into(),
            incarnation: incarnation(number),
            claim: Claim::Candidate,
            addressed: false,
        }
    }

    fn request() -> JoinRequest {
        JoinRequest { address: "10.0.0.9:9090".to_owned(), weight: 100, ..JoinRequest::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn number_and_time_of_joins_are_limited() {
        let (service, slow) = (service(3), Arc::new(Slow::default()));
        let admit = || {
            let inner = Arc::clone(&service.0);
            tokio::spawn(async move { inner.admit(joins("n9", 9), request()).await })
        };
        let refusal = async |task: JoinHandle<Result<JoinResponse, PeerRejection>>| {
            let refusal = task.await.expect("it lives").expect_err("nobody decides");
            (refusal.reason, refusal.message)
        };
        let starting = (Reason::NotReady, "node m0 is starting".to_owned());
        assert_eq!(refusal(admit()).await, starting);
        service.admit_with(Arc::clone(&slow) as Arc<dyn AdmissionHandler>);
        let waiting: Vec<_> = (0..ADMISSIONS_MAX).map(|_| admit()).collect();
        slow.came(ADMISSIONS_MAX).await;
        let busy = (
            Reason::Busy,
            "8 nodes are already joining, which is the maximum; retry later".to_owned(),
        );
        assert_eq!(refusal(admit()).await, busy);
        let began = Instant::now();
        for task in waiting {
            let late =
                "timed out after 5s waiting for the cluster to admit or reject node n9".to_owned();
            assert_eq!(refusal(task).await, (Reason::NotReady, late));
        }
        assert_eq!(began.elapsed(), ADMIT_TIMEOUT);

        let waiting = admit();
        slow.came(ADMISSIONS_MAX + 1).await;
        slow.go.send_replace(true);
        let joined = waiting.await.expect("it lives").expect("it was let go");
        assert_eq!((joined.members.len(), joined.meta_replica), (1, 7));
        slow.go.send_replace(false);
        let waiting = admit();
        slow.came(ADMISSIONS_MAX + 2).await;
        service.0.stopping.cancel();
        let stopping = (Reason::NotReady, "node m0 is stopping".to_owned());
        assert_eq!(refusal(waiting).await, stopping);
    }

    #[tokio::test]
    async fn details_of_a_joining_node_are_checked() {
        let (service, slow) = (service(3), Arc::new(Slow::default()));
        service.admit_with(Arc::clone(&slow) as Arc<dyn AdmissionHandler>);
        let long = format!("{}:9090", "n".repeat(255));
        let zone = "1 to 64 characters of A-Z a-z 0-9 . _ -";
        for (change, why) in [
            (
                JoinRequest { address: "10.0.0.9".to_owned(), ..request() },
                "the node's address \"10.0.0.9\" is invalid: the port is missing: expected http://HOST:PORT or HOST:PORT; correct kvstore.node.host".to_owned(),
            ),
            (
                JoinRequest { address: long, ..request() },
                "the node's address has 260 bytes, at most 259 are allowed; correct kvstore.node.host".to_owned(),
            ),
            (
                JoinRequest { weight: 0, ..request() },
                "kvstore.node.weight is 0; it must be 1 to 1000".to_owned(),
            ),
            (
                JoinRequest { weight: 1_001, ..request() },
                "kvstore.node.weight is 1001; it must be 1 to 1000".to_owned(),
            ),
            (
                JoinRequest { weight: 65_537, ..request() },
                "kvstore.node.weight is 65537; it must be 1 to 1000".to_owned(),
            ),
            (
                JoinRequest { zone: "z".repeat(65), ..request() },
                format!("kvstore.node.zone is {:?}; a zone has {zone}", "z".repeat(64)),
            ),
            (
                JoinRequest { zone: "rack 7".to_owned(), ..request() },
                format!("kvstore.node.zone is \"rack 7\"; a zone has {zone}"),
            ),
        ] {
            let refused = service.0.admit(joins("n9", 9), change).await;
            let refused = refused.expect_err("it is none");
            assert_eq!(refused.reason, Reason::NotAdmitted);
            assert_eq!(refused.message, format!("node n9 was not admitted: {why}"));
        }
        assert_eq!(*slow.asked.borrow(), 0);
    }

    #[tokio::test]
    async fn number_of_members_is_limited() {
        let (service, slow) = (service(MEMBERS_MAX as u128), Arc::new(Slow::default()));
        service.admit_with(Arc::clone(&slow) as Arc<dyn AdmissionHandler>);
        slow.go.send_replace(true);
        let full = service.0.admit(joins("n9", 9), request()).await.expect_err("it is full");
        assert_eq!(full.reason, Reason::NotAdmitted);
        service.0.admit(joins("m7", 7), request()).await.expect("it is on the list");
    }
}
