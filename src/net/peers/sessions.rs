//! Session tokens issued by handshakes. A token is single-use and short-lived. It authorizes one
//! stream or one call, and identifies the authenticated peer.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use kvstore_core::cluster::{Incarnation, MembershipState, NodeName};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::handshake::{Claim, check, random_bytes};
use super::rejection::{PeerRejection, Reason};

/// Maximum number of unused tokens; beyond it, the oldest is evicted. Only nodes that know the
/// secret can obtain tokens.
const TOKENS_MAX: usize = 256;

/// The time after which an unused token expires.
const TOKEN_AGE_MAX: Duration = Duration::from_secs(10);

/// An authenticated peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Session {
    pub(super) node: NodeName,
    pub(super) incarnation: Incarnation,
    /// The role that the peer claims in the cluster.
    pub(super) claim: Claim,
    /// True if the peer addressed this node by name. Otherwise it may only request to join.
    pub(super) addressed: bool,
}

impl Session {
    /// Checks the peer's claimed role and incarnation (data directory id) against the current
    /// member list, which may have changed since the handshake.
    pub(super) fn check(&self, standing: &MembershipState) -> Result<(), PeerRejection> {
        match standing {
            MembershipState::Formed(ours) => check(ours, &self.node, self.incarnation, self.claim),
            // Sessions are only created after bootstrap, and a formed cluster stays formed.
            MembershipState::Forming(_) | MembershipState::Joining => Err(PeerRejection::new(
                Reason::NotReady,
                "this node has not formed or joined a cluster yet",
            )),
        }
    }
}

/// The issued tokens that have not been used yet.
#[derive(Debug, Default)]
pub(super) struct Sessions(Mutex<HashMap<Bytes, (Session, Instant)>>);

impl Sessions {
    /// Issues a token for one stream or call of `session`.
    pub(super) fn begin(&self, session: Session) -> Bytes {
        let token = random_bytes();
        let now = Instant::now();
        let mut waiting = self.0.lock();
        waiting.retain(|_, (_, since)| now - *since < TOKEN_AGE_MAX);
        if waiting.len() >= TOKENS_MAX {
            let oldest = waiting.iter().min_by_key(|(_, (_, since))| *since);
            if let Some(oldest) = oldest.map(|(token, _)| token.clone()) {
                waiting.remove(&oldest);
            }
        }
        waiting.insert(token.clone(), (session, now));
        token
    }

    /// Consumes `token` to open a stream, and returns its session.
    pub(super) fn open(&self, token: &[u8]) -> Result<Session, PeerRejection> {
        self.take(token)
            .filter(|session| session.addressed)
            .ok_or_else(|| no_session("the stream has no valid handshake token"))
    }

    /// Consumes `token` for a join request, and returns its session.
    pub(super) fn admit(&self, token: &[u8]) -> Result<Session, PeerRejection> {
        self.take(token).ok_or_else(no_join_session)
    }

    /// Checks that `token` was issued, without consuming it.
    pub(super) fn check_issued(&self, token: &[u8]) -> Result<(), PeerRejection> {
        if self.0.lock().contains_key(token) { Ok(()) } else { Err(no_join_session()) }
    }

    fn take(&self, token: &[u8]) -> Option<Session> {
        let (session, since) = self.0.lock().remove(token)?;
        (since.elapsed() < TOKEN_AGE_MAX).then_some(session)
    }
}

fn no_join_session() -> PeerRejection {
    no_session("the request has no valid handshake token")
}

fn no_session(why: &str) -> PeerRejection {
    PeerRejection::new(Reason::NoSession, format!("this service is for peers only: {why}"))
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    fn session(number: u128) -> Session {
        Session {
            node: NodeName(format!("n{number}")),
            incarnation: Incarnation(Uuid::from_u128(number)),
            claim: Claim::Member { revision: 0 },
            addressed: true,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn token_opens_one_stream_before_it_expires() {
        let sessions = Sessions::default();
        let token = sessions.begin(session(1));
        assert_eq!(sessions.open(&token), Ok(session(1)));
        assert_eq!(sessions.open(&token).expect_err("used").reason, Reason::NoSession);
        assert_eq!(sessions.open(b"guessed").expect_err("unknown").reason, Reason::NoSession);
        let token = sessions.begin(session(2));
        tokio::time::advance(TOKEN_AGE_MAX).await;
        assert_eq!(sessions.open(&token).expect_err("old").reason, Reason::NoSession);
    }

    #[tokio::test(start_paused = true)]
    async fn caller_that_named_no_node_may_only_join() {
        let sessions = Sessions::default();
        let anyone = Session { addressed: false, ..session(1) };
        let token = sessions.begin(anyone.clone());
        assert_eq!(sessions.open(&token).expect_err("no stream").reason, Reason::NoSession);
        let token = sessions.begin(anyone.clone());
        assert_eq!(sessions.admit(&token), Ok(anyone));
        assert_eq!(sessions.admit(&token).expect_err("used").reason, Reason::NoSession);
        let token = sessions.begin(session(2));
        assert_eq!(sessions.admit(&token), Ok(session(2)));
        let token = sessions.begin(session(3));
        tokio::time::advance(TOKEN_AGE_MAX).await;
        assert_eq!(sessions.admit(&token).expect_err("old").reason, Reason::NoSession);
    }

    #[tokio::test(start_paused = true)]
    async fn number_of_unused_tokens_is_limited() {
        let sessions = Sessions::default();
        let first = sessions.begin(session(0));
        for number in 0..TOKENS_MAX {
            tokio::time::advance(Duration::from_millis(1)).await;
            sessions.begin(session(number as u128));
        }
        assert_eq!(sessions.0.lock().len(), TOKENS_MAX);
        assert_eq!(sessions.open(&first).expect_err("it went").reason, Reason::NoSession);
    }
}
