//! Changes the cluster's users, and waits until every node follows the change.
//!
//! A node asks the others with a question of its own
//! ([`Request::Ask`](crate::raft::message::Request)), which begins with [`QUESTION`] and has the
//! version of the users as a varint. The other node answers with the same bytes once it follows
//! that version. A program that knows no users answers something else, or nothing.

use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::{Meta, Node};
use crate::access::Document;
use crate::cluster::{NodeName, TransitionError, list};
use crate::error::{Error, Reason, Result};
use crate::util::coding::{Cursor, put_varint};

/// First byte of the question. Those of the router begin with 1.
const QUESTION: u8 = 2;

/// Longest wait for the other nodes to follow a change. Clients wait for 5 seconds.
const FOLLOWED_WITHIN: Duration = Duration::from_secs(3);

/// Longest wait for a node to say whether it knows users at all.
const KNOWN_WITHIN: Duration = Duration::from_secs(1);

/// Time between two looks at the users that a node follows.
const LOOK_PAUSE: Duration = Duration::from_millis(2);

/// The answer of another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PeerAcknowledgement {
    Follows,
    KnowsNoUsers,
    /// It is not up, or did not follow in time.
    Nothing,
}

fn question(version: u64) -> Bytes {
    let mut question = vec![QUESTION];
    put_varint(&mut question, version);
    question.into()
}

/// Answers a question of this module; `None` if it is another one.
pub(super) async fn answer(meta: &Meta, question: &Bytes) -> Option<Bytes> {
    let mut cursor = Cursor::new(question);
    let version = (cursor.u8()? == QUESTION).then(|| cursor.varint())??;
    let deadline = Instant::now() + FOLLOWED_WITHIN;
    while meta.users_version() < version {
        if Instant::now() >= deadline {
            return Some(Bytes::new());
        }
        sleep(LOOK_PAUSE).await;
    }
    Some(question.clone())
}

/// True if `question` is one of this module.
pub(super) fn is_question(question: &Bytes) -> bool {
    question.first() == Some(&QUESTION)
}

impl Node {
    /// Applies `transition` to the users and has the cluster agree on the result. Returns the nodes
    /// that are up and did not follow the change within [`FOLLOWED_WITHIN`].
    ///
    /// # Errors
    ///
    /// As [`Meta::change_users`]. FAILED_PRECONDITION if a member runs a program that knows no
    /// users: it would let everybody in.
    pub async fn change_users<T>(
        &self,
        transition: impl FnMut(&mut Document) -> std::result::Result<T, TransitionError>,
    ) -> Result<(T, Vec<NodeName>)> {
        let said = self.ask_about_users(0, KNOWN_WITHIN).await;
        let earlier: Vec<_> = said
            .iter()
            .filter(|(_, said)| *said == PeerAcknowledgement::KnowsNoUsers)
            .map(|(it, _)| it)
            .collect();
        if !earlier.is_empty() {
            let message = format!(
                "{} would not know of the change and let everybody in; upgrade all nodes first",
                list(earlier)
            );
            return Err(Error::new(Reason::FailedPrecondition, message));
        }
        let value = self.meta.change_users(transition).await?;
        let said = self.ask_about_users(self.meta.users_version(), FOLLOWED_WITHIN).await;
        let late = said.into_iter().filter(|(node, said)| {
            *said != PeerAcknowledgement::Follows && self.settings.transport.reaches(node)
        });
        Ok((value, late.map(|(node, _)| node).collect()))
    }

    /// Asks all other members that are up whether they follow `version`.
    async fn ask_about_users(
        &self,
        version: u64,
        limit: Duration,
    ) -> Vec<(NodeName, PeerAcknowledgement)> {
        let state = self.meta.state();
        let members = state.iter().flat_map(|state| state.members.keys());
        let others = members.filter(|node| *node != self.name());
        let up = others.filter(|node| self.settings.transport.reaches(node));
        join_all(up.map(async |node| {
            let question = question(version);
            let said = match self.meta.route().ask(node, question.clone(), limit) {
                Err(_) => PeerAcknowledgement::Nothing,
                Ok(asked) => match asked.await {
                    Ok(answer) if answer == question => PeerAcknowledgement::Follows,
                    Ok(answer) if !answer.is_empty() => PeerAcknowledgement::KnowsNoUsers,
                    Ok(_) | Err(_) => PeerAcknowledgement::Nothing,
                },
            };
            (node.clone(), said)
        }))
        .await
    }
}
