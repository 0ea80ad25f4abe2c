//! Connects to a peer and runs the client side of the handshake.
//!
//! A node with a security directory uses TLS. While a cluster is migrating to TLS, the node
//! falls back to plaintext for peers that do not support TLS yet. It never falls back because
//! of an invalid proof or certificate.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use futures::StreamExt as _;
use kvstore_core::cluster::NodeName;
use kvstore_storage::util::time::{Clock as _, SystemClock, Timestamp};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Request, Status, Streaming};

use super::handshake::{ClientHandshake, Peer};
use super::local::LocalPeer;
use super::rejection::{PeerRejection, Reason, describe};
use super::tls_info::TlsInfo;
use super::wire::{Io, Reader, Writer, greet};
use super::{HANDSHAKE_BYTES_MAX, MESSAGE_BYTES_MAX, TOKEN_HEADER};
use crate::proto::raft::raft_service_client::RaftServiceClient;
use crate::proto::raft::{
    ExchangeResponse, HandshakeRequest, HandshakeResponse, handshake_request, handshake_response,
};
use crate::tls::{Trust, TrustWatch, connect_secured, drain_lead, speaks_no_tls};
use crate::{Endpoint, KeepAlive, connect, open_over};

/// The timeout for connecting and completing the handshake, and separately for opening a stream.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);

/// Prevents a reconnect loop if this node's certificate has expired, but not yet by the peer's clock.
const STREAM_AGE_MIN: Duration = Duration::from_secs(1);

/// The pause before each attempt at a peer's source address, as RFC 8305 recommends.
const SOURCE_ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// A direct lane (a peer connection that bypasses HTTP/2, see `wire`) is closed after this long
/// without incoming data.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// HTTP/2 keepalive settings for gRPC peer connections. They detect an unresponsive node as quickly
/// as the idle timeout of non-gRPC peer connections (`SILENCE_MAX`) does.
const KEEP_ALIVE: KeepAlive = KeepAlive {
    interval: Duration::from_secs(1),
    timeout: Duration::from_secs(1),
    while_idle: true,
};

/// The keepalive settings for connections that carry large messages. A ping waits behind the data in
/// the socket's buffer, which takes many seconds on a narrow link.
const DATA_KEEP_ALIVE: KeepAlive = KeepAlive { timeout: Duration::from_secs(30), ..KEEP_ALIVE };

/// An authenticated gRPC connection to a peer.
pub(super) struct PeerConnection {
    pub(super) client: RaftServiceClient<Channel>,
    pub(super) peer: Peer,
    /// The socket address that the endpoint resolved to.
    pub(super) address: SocketAddr,
}

/// A direct lane (a peer connection without HTTP/2) that is ready to carry messages.
pub(super) struct DirectStream {
    pub(super) reader: Reader,
    pub(super) writer: Writer,
    pub(super) peer: Peer,
    /// The socket address that the endpoint resolved to.
    pub(super) address: SocketAddr,
}

/// Why connecting to a node failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum DialError {
    /// The connection could not be opened or broke, for the given reason.
    Unreachable(String),
    /// The attempt timed out.
    Late,
    /// One of the two nodes rejected the other.
    Refused(PeerRejection),
}

impl fmt::Display for DialError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable(why) => f.write_str(why),
            Self::Late => write!(f, "no answer within {DIAL_TIMEOUT:?}"),
            Self::Refused(refusal) => refusal.fmt(f),
        }
    }
}

impl From<PeerRejection> for DialError {
    fn from(refusal: PeerRejection) -> Self {
        Self::Refused(refusal)
    }
}

impl From<Status> for DialError {
    fn from(status: Status) -> Self {
        PeerRejection::of_status(&status)
            .map_or_else(|| Self::Unreachable(describe(&status)), Self::Refused)
    }
}

/// Opens a mutually authenticated gRPC connection to `endpoint`. If `node` is given, the server
/// must be that node.
pub(super) async fn dial(
    local: &LocalPeer,
    node: Option<&NodeName>,
    endpoint: &Endpoint,
) -> Result<PeerConnection, DialError> {
    dial_with(local, node, endpoint, KEEP_ALIVE).await
}

/// Like [`dial`], for a connection that carries large messages or files.
pub(super) async fn dial_for_data(
    local: &LocalPeer,
    node: &NodeName,
    endpoint: &Endpoint,
) -> Result<PeerConnection, DialError> {
    dial_with(local, Some(node), endpoint, DATA_KEEP_ALIVE).await
}

async fn dial_with(
    local: &LocalPeer,
    node: Option<&NodeName>,
    endpoint: &Endpoint,
    keep_alive: KeepAlive,
) -> Result<PeerConnection, DialError> {
    let peer = node.map_or_else(|| endpoint.to_string(), ToString::to_string);
    record_secret_mismatch(local, peer, dial_once(local, node, endpoint, keep_alive).await)
}

/// Records whether the `result` of a dial shows that the secrets of this node and `peer` differ.
fn record_secret_mismatch<T>(
    local: &LocalPeer,
    peer: String,
    result: Result<T, DialError>,
) -> Result<T, DialError> {
    match &result {
        Ok(_) => local.secret_mismatches.clear(&peer),
        Err(DialError::Refused(rejection)) if rejection.reason == Reason::SecretsDiffer => {
            local.secret_mismatches.record(peer);
        }
        Err(_) => {}
    }
    result
}

async fn dial_once(
    local: &LocalPeer,
    node: Option<&NodeName>,
    endpoint: &Endpoint,
    keep_alive: KeepAlive,
) -> Result<PeerConnection, DialError> {
    with_dial_timeout(async {
        let Socket { io, secured, address, ends } =
            open(local, endpoint).await.map_err(DialError::Unreachable)?;
        let channel = open_over(endpoint, keep_alive, io).await.map_err(DialError::Unreachable)?;
        let client = |bytes_max| {
            RaftServiceClient::new(channel.clone())
                .max_decoding_message_size(bytes_max)
                .max_encoding_message_size(bytes_max)
        };
        let mut steps = GrpcSteps::new(client(HANDSHAKE_BYTES_MAX));
        let peer = handshake(local, node, endpoint, secured.as_ref(), &mut steps).await?;
        let peer = limit_stream_age(peer, ends);
        Ok(PeerConnection { client: client(MESSAGE_BYTES_MAX), peer, address })
    })
    .await
}

/// Opens a mutually authenticated direct lane (a peer connection without HTTP/2) to `node`. Returns
/// `None` if the server at `endpoint` does not support direct lanes.
pub(super) async fn dial_direct(
    local: &LocalPeer,
    node: &NodeName,
    endpoint: &Endpoint,
) -> Result<Option<DirectStream>, DialError> {
    record_secret_mismatch(local, node.to_string(), dial_direct_once(local, node, endpoint).await)
}

async fn dial_direct_once(
    local: &LocalPeer,
    node: &NodeName,
    endpoint: &Endpoint,
) -> Result<Option<DirectStream>, DialError> {
    let greeted = with_dial_timeout(async {
        let Socket { io, secured, address, ends } =
            open(local, endpoint).await.map_err(DialError::Unreachable)?;
        Ok((greet(io, SILENCE_MAX).await, secured, address, ends))
    });
    let (Some(mut halves), secured, address, ends) = greeted.await? else { return Ok(None) };
    with_dial_timeout(async move {
        let peer = handshake(local, Some(node), endpoint, secured.as_ref(), &mut halves).await?;
        let peer = limit_stream_age(peer, ends);
        let (mut reader, writer) = halves;
        reader.mark_authenticated();
        let opened = reader.messages::<ExchangeResponse>().next().await;
        opened.ok_or_else(|| PeerRejection::malformed("the peer's first response"))??;
        Ok(Some(DirectStream { reader, writer, peer, address }))
    })
    .await
}

/// Opens a direct lane to the address from which `node` has connected, and returns that address too.
/// Completes only on success, so race it against the attempt at `primary` (Happy Eyeballs). That attempt
/// takes the whole timeout if DNS returns the address of a deleted pod.
pub(super) async fn dial_source(
    local: &LocalPeer,
    node: &NodeName,
    primary: &Endpoint,
) -> (Endpoint, DirectStream) {
    loop {
        sleep(SOURCE_ATTEMPT_DELAY).await;
        if let Some(source) = local.source_of(node).filter(|source| source != primary)
            && let Ok(Some(direct)) = dial_direct(local, node, &source).await
        {
            return (source, direct);
        }
    }
}

/// An open connection to a node, before the handshake.
struct Socket {
    io: Box<dyn Io>,
    secured: Option<TlsInfo>,
    address: SocketAddr,
    /// When the first of the two nodes' certificates expires, if peers verify certificates.
    ends: Option<Timestamp>,
}

/// Makes the lane drain and reconnect before a certificate expires at `ends`.
fn limit_stream_age(mut peer: Peer, ends: Option<Timestamp>) -> Peer {
    let Some(ends) = ends else { return peer };
    let left = ends.saturating_since(SystemClock.now());
    let age = left.saturating_sub(drain_lead(left)).max(STREAM_AGE_MIN);
    peer.stream_age = Some(peer.stream_age.map_or(age, |limit| limit.min(age)));
    peer
}

/// Opens a connection to a node, using TLS if both sides support it.
async fn open(local: &LocalPeer, endpoint: &Endpoint) -> Result<Socket, String> {
    let address_of = |socket: &TcpStream| socket.peer_addr().map_err(|error| error.to_string());

    if let Some(security) = local.security() {
        let trust = TrustWatch::new(security);
        let files = security.current();
        match connect_secured(endpoint, &security.peer_client()).await {
            Ok(stream) => {
                let secured = TlsInfo::of(&stream)?;
                let address = address_of(stream.get_ref().0.get_ref())?;
                let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
                let ends = security.expected().peer_certificates.then(|| {
                    Trust::peer_connection_ends(&files, chain).unwrap_or(Timestamp::BEGINNING)
                });
                let io = Box::new(trust.guard(*stream));
                return Ok(Socket { io, secured: Some(secured), address, ends });
            }
            Err(error) if !speaks_no_tls(&error) => return Err(error.to_string()),
            Err(_) if security.expected().is_required => {
                let why = "the peer does not support TLS, but this node has kvstore.security.required: true";
                return Err(why.to_owned());
            }
            Err(_) => {}
        }
    }
    let stream = connect(endpoint).await.map_err(|error| error.to_string())?;
    let address = address_of(&stream)?;
    Ok(Socket { io: Box::new(stream), secured: None, address, ends: None })
}

/// Runs one `step` of connecting with the dial timeout.
pub(super) async fn with_dial_timeout<T>(
    step: impl Future<Output = Result<T, DialError>>,
) -> Result<T, DialError> {
    timeout(DIAL_TIMEOUT, step).await.unwrap_or(Err(DialError::Late))
}

/// A transport for handshake messages.
trait Steps {
    /// Sends a handshake message and returns the response; `None` if the server closes the stream
    /// instead.
    async fn ask(&mut self, step: HandshakeRequest) -> Result<Option<HandshakeResponse>, Status>;
}

impl Steps for (Reader, Writer) {
    async fn ask(&mut self, step: HandshakeRequest) -> Result<Option<HandshakeResponse>, Status> {
        self.1.send(&step).await?;
        self.0.messages().next().await.transpose()
    }
}

/// Sends handshake messages over the `Handshake` RPC. Sending the first message starts the RPC.
struct GrpcSteps {
    client: RaftServiceClient<Channel>,
    steps: mpsc::Sender<HandshakeRequest>,
    unsent: Option<mpsc::Receiver<HandshakeRequest>>,
    answers: Option<Streaming<HandshakeResponse>>,
}

impl GrpcSteps {
    fn new(client: RaftServiceClient<Channel>) -> Self {
        let (steps, unsent) = mpsc::channel(1);
        Self { client, steps, unsent: Some(unsent), answers: None }
    }
}

impl Steps for GrpcSteps {
    async fn ask(&mut self, step: HandshakeRequest) -> Result<Option<HandshakeResponse>, Status> {
        let broken = || Status::unavailable("the connection broke during the handshake");
        self.steps.send(step).await.map_err(|_| broken())?;
        if let Some(unsent) = self.unsent.take() {
            let answers = self.client.handshake(ReceiverStream::new(unsent)).await?;
            self.answers = Some(answers.into_inner());
        }
        self.answers.as_mut().ok_or_else(broken)?.message().await
    }
}

async fn handshake(
    local: &LocalPeer,
    node: Option<&NodeName>,
    endpoint: &Endpoint,
    secured: Option<&TlsInfo>,
    steps: &mut impl Steps,
) -> Result<Peer, DialError> {
    let standing = local.standing();
    let calling = ClientHandshake::new(&local.who, &standing, node).in_mode(local.etcd_mode());
    let calling = calling.asking_version(local.asks_version());
    let calling = if secured.is_some() { calling.over_tls() } else { calling };
    let secret = &local.secrets(secured).swap_remove(0);
    let request = |step| HandshakeRequest { step: Some(step) };
    let step = |answer: Result<Option<HandshakeResponse>, Status>| {
        answer.map(|answer| answer?.step).map_err(|status| refused(local, endpoint, status))
    };
    let answer = steps.ask(request(handshake_request::Step::Hello(calling.hello()))).await;
    let Some(handshake_response::Step::Challenge(challenge)) = step(answer)? else {
        return Err(PeerRejection::malformed("the handshake").into());
    };
    let proof = calling.prove(secret, &challenge)?;
    let answer = steps.ask(request(handshake_request::Step::Proof(proof))).await;
    let Some(handshake_response::Step::Welcome(welcome)) = step(answer)? else {
        return Err(PeerRejection::malformed("the handshake").into());
    };
    let peer = calling.check(secret, &standing, &challenge, &welcome)?;
    local.check_certificate(&peer.node, secured)?;
    local.check_release(&peer.node, peer.oldest_version)?;
    Ok(peer)
}

/// Converts an error status from the server into a `DialError`. If the status says that this node
/// was removed from the cluster, also records the removal. Never pass in a locally generated
/// rejection: a local `NotAMember` means that the server is not a member, but this function would
/// mark this node as removed.
fn refused(local: &LocalPeer, endpoint: &Endpoint, status: Status) -> DialError {
    let error = DialError::from(status);
    if let DialError::Refused(refusal) = &error {
        local.handle_rejection(refusal);
        if refusal.reason == Reason::AnotherCluster {
            local.evidence.record_rejection(endpoint);
        }
    }
    error
}

impl PeerConnection {
    /// Wraps `message` in a request that carries the session token from the handshake.
    pub(super) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let token = MetadataValue::from_bytes(&self.peer.token);
        request.metadata_mut().insert_bin(TOKEN_HEADER, token);
        request
    }
}
