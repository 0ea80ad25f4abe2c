//! Runs the server side of handshakes, over both gRPC and direct lanes. The `handshake` module has
//! the protocol logic; this module limits concurrency and duration, and issues the token.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use kvstore_core::cluster::MembershipState;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::{Instant, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::Inner;
use crate::peers::handshake::{Claim, ServerHandshake};
use crate::peers::rejection::{PeerRejection, Reason};
use crate::peers::sessions::Session;
use crate::peers::tls_info::TlsInfo;
use crate::proto::raft::{
    HandshakeRequest, HandshakeResponse, Proof, handshake_request, handshake_response,
};

/// Maximum number of concurrent handshakes.
pub(super) const HANDSHAKES_MAX: usize = 64;

/// Time limit of a handshake.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of responses in a handshake: the challenge, and the welcome or a rejection.
const RESPONSES_MAX: usize = 2;

/// The state of a handshake in progress.
pub(super) struct Handshake {
    service: Arc<Inner>,
    called: Option<ServerHandshake>,
    /// The TLS properties, if the connection uses TLS.
    secured: Option<TlsInfo>,
    deadline: Instant,
    over: bool,
    _permit: OwnedSemaphorePermit,
}

impl Handshake {
    /// Starts a handshake. Fails if too many are in progress or the node is stopping.
    pub(super) fn begin(
        service: &Arc<Inner>,
        secured: Option<TlsInfo>,
    ) -> Result<Self, PeerRejection> {
        let Ok(permit) = Arc::clone(&service.handshakes).try_acquire_owned() else {
            let message = format!("{HANDSHAKES_MAX} handshakes are already in progress");
            return Err(PeerRejection::new(Reason::Busy, message));
        };
        if service.stopping.is_cancelled() {
            return Err(service.stopping_rejection());
        }
        Ok(Self {
            service: Arc::clone(service),
            called: None,
            secured,
            deadline: Instant::now() + HANDSHAKE_TIMEOUT,
            over: false,
            _permit: permit,
        })
    }

    /// Runs the handshake as a separate task, and returns the stream of responses. The task ensures
    /// that the handshake times out even if the client stops reading, in which case HTTP/2 no
    /// longer polls the response stream.
    pub(super) fn spawn(
        mut self,
        mut steps: impl Stream<Item = Result<HandshakeRequest, Status>> + Unpin + Send + 'static,
    ) -> ReceiverStream<Result<HandshakeResponse, Status>> {
        let (sender, responses) = mpsc::channel(RESPONSES_MAX);
        tokio::spawn(async move {
            while let Some(response) = self.answer(&mut steps).await.transpose() {
                let is_rejection = response.is_err();
                if sender.try_send(response.map_err(Status::from)).is_err() || is_rejection {
                    break;
                }
            }
            // Release the permit before the client sees the end of the responses.
            drop(self);
        });
        ReceiverStream::new(responses)
    }

    /// Reads the client's next handshake message and returns the response. Returns `None` once the
    /// last response, the welcome, has been sent.
    pub(super) async fn answer(
        &mut self,
        steps: &mut (impl Stream<Item = Result<HandshakeRequest, Status>> + Unpin),
    ) -> Result<Option<HandshakeResponse>, PeerRejection> {
        if self.over {
            return Ok(None);
        }
        let late = |_| {
            PeerRejection::new(Reason::Busy, format!("no handshake within {HANDSHAKE_TIMEOUT:?}"))
        };
        let step = timeout_at(self.deadline, steps.next()).await.map_err(late);
        let step = step.and_then(|step| self.step(step.and_then(Result::ok)));
        let step = step.inspect_err(|refusal| self.service.log(refusal))?;
        Ok(Some(HandshakeResponse { step: Some(step) }))
    }

    fn step(
        &mut self,
        step: Option<HandshakeRequest>,
    ) -> Result<handshake_response::Step, PeerRejection> {
        match (step.and_then(|request| request.step), self.called.take()) {
            (Some(handshake_request::Step::Hello(hello)), None) => {
                let called = ServerHandshake::new(hello, self.secured.is_some())?;
                let mut challenge = called.challenge();
                challenge.asks_version = self.service.local.asks_version();
                self.called = Some(called);
                Ok(handshake_response::Step::Challenge(challenge))
            }
            (Some(handshake_request::Step::Proof(proof)), Some(called)) => {
                self.over = true;
                self.welcome(&called, &proof)
            }
            _ => Err(PeerRejection::malformed("the handshake")),
        }
    }

    /// Records evidence of lost data from a client that knows the secret, even if it is rejected.
    fn record_caller(&self, called: &ServerHandshake, standing: &MembershipState) {
        let local = &self.service.local;
        if !matches!(called.claim(), Claim::Member { .. }) {
            local.note_incarnation(&called.node, called.incarnation);
        }

        // A node that admits no peers may be public without a secret, so a proof means nothing.
        if let Some(cluster) = called.expected_cluster(&local.who.node)
            && local.closed.is_none()
            && local.check_certificate(&called.node, self.secured.as_ref()).is_ok()
        {
            local.evidence.record_caller(standing, &called.node, cluster, called.is_addressed());
        }
    }

    fn welcome(
        &self,
        called: &ServerHandshake,
        proof: &Proof,
    ) -> Result<handshake_response::Step, PeerRejection> {
        let service = &self.service;
        let (local, standing) = (&service.local, service.local.standing());
        let secrets = local.secrets(self.secured.as_ref());

        // Several secrets may be valid, so respond with the one that the client used.
        let secret = secrets.iter().find(|secret| called.proves(secret, proof));
        let secret = secret.unwrap_or(&secrets[0]);
        if called.proves(secret, proof) {
            self.record_caller(called, &standing);
        }

        called.check(secret, &local.who, &standing, proof)?;
        local.check_certificate(&called.node, self.secured.as_ref())?;
        local.check_release(&called.node, proof.oldest_version)?;
        called.check_etcd_mode(&local.who, local.etcd_mode())?;
        if let Some(why) = local.closed.as_ref().filter(|_| called.claim() == Claim::Candidate) {
            return Err(PeerRejection::new(Reason::NotAdmitted, why));
        }
        if matches!(standing, MembershipState::Forming(_))
            && let Some(veto) = local.evidence.veto(&local.who.node)
        {
            return Err(PeerRejection::new(Reason::NotReady, veto));
        }

        // A bootstrapping node needs no session token, because it only adopts the cluster identity
        // from the welcome message, and then reconnects as a member.
        let token = if called.claim() == Claim::Founder {
            Bytes::new()
        } else {
            service.sessions.begin(Session {
                node: called.node.clone(),
                incarnation: called.incarnation,
                claim: called.claim(),
                addressed: called.is_addressed(),
            })
        };
        let age = service.stream_age;
        let welcome = called.welcome(secret, &local.who, &standing, token, age);
        Ok(handshake_response::Step::Welcome(welcome))
    }
}
