//! The released types and methods that contain commands or outcomes. They convert to and from the
//! working types.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use kvstore_internal_core::compat::commands::{
    Command, Outcome, released_outcomes, working_command, working_outcome,
};
use kvstore_internal_core::compat::ticket::{Ticket, released_ticket};
use openraft::storage::ApplyResponder;

use crate::error::Result;
use crate::node::ShardRoute;
use crate::prelude::*;
use crate::raft::Replica;
use crate::raft::message::{self, Envelope, Rejection, Request};
use crate::raft::state::{ReplicaState, StateMachine};
use crate::raft::types::{self, AppendReply, GroupId, LogId, TypeConfig, Vote, VoteReply};
use crate::shard::Shard;
use crate::telemetry::Stages;

impl ShardRoute {
    /// Queues a command. The ticket resolves to the command's outcome.
    ///
    /// # Errors
    ///
    /// OVERLOADED, NOT_SERVING or NO_QUORUM. The command was definitely not applied.
    pub fn propose(&self, command: Command) -> Result<Ticket> {
        self.propose_command(working_command(command)).map(released_ticket)
    }
}

impl Shard {
    /// As [`ShardRoute::propose`].
    pub fn propose(&self, command: Command) -> Result<Ticket> {
        self.route().propose(command)
    }

    /// Proposes a tick if this node leads the shard and a key may have expired.
    pub fn tick(&self) -> Result<Option<Ticket>> {
        Ok(self.propose_tick()?.map(released_ticket))
    }
}

/// The outcomes of a proposal's commands, in their order.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Outcomes(pub Vec<Outcome>);

impl StateMachine {
    /// Creates the state machine of `state`. Call this once for each state.
    pub const fn new(state: Arc<ReplicaState>) -> Self {
        Self { state, respond }
    }
}

/// Sends the outcomes in openraft's response. If [`Outcome`] cannot represent them, the responder is
/// dropped, so the proposer receives an error.
fn respond(responder: ApplyResponder<TypeConfig>, outcomes: types::Outcomes) {
    if let Some(outcomes) = released_outcomes(outcomes.0) {
        responder.send(Outcomes(outcomes));
    }
}

/// A replica's reply to a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The request failed. The rejection says whether the request may still have been executed.
    Refused(Rejection),
    /// Reply to [`Request::Append`].
    Append(AppendReply),
    /// Reply to [`Request::Vote`] and [`Request::PreVote`].
    Vote(VoteReply),
    /// Reply to [`Request::Transfer`] (true if the replica will campaign) and to
    /// [`Request::MoveLeader`] (true if leadership moved).
    Transferred(bool),
    /// Reply to [`Request::Propose`]: the commands were committed and applied. Includes stage
    /// timings if they were requested.
    Applied(Vec<Outcome>, Option<Stages>),
    /// Reply to [`Request::ReadIndex`]: reads may proceed once this entry is applied.
    ReadIndex(Option<LogId>),
    /// Reply to [`Request::Confirm`].
    Confirmed(bool),
    /// Reply to [`Request::Snapshot`], with the replica's vote: the snapshot was installed or was
    /// not needed.
    Installed(Vote),
    /// Reply to [`Request::Together`]: one encoded reply per request, in order.
    Together(Vec<Bytes>),
    /// Reply to [`Request::Ask`]: the opaque response.
    Told(Bytes),
    /// Reply to [`Request::Pulse`]: the groups whose followers did not quiesce.
    Awake(Vec<GroupId>),
}

impl Reply {
    /// Encodes the reply for the wire.
    pub fn encode(&self) -> Bytes {
        working_reply(self.clone()).encode()
    }

    /// Decodes a reply. Returns `None` if it is malformed, has an unsupported version, or contains an
    /// outcome that [`Outcome`] cannot represent.
    pub fn decode(bytes: &Bytes) -> Option<Self> {
        released_reply(message::Reply::decode(bytes)?)
    }
}

impl Replica {
    /// Handles a request from another replica, or a request that another node addresses to the
    /// leader. Rejects forwarded writes.
    pub async fn handle(&self, envelope: &Envelope, request: Request) -> Reply {
        let reply = self.handle_request(envelope, request).await;
        released_reply(reply).expect("the reply contains no outcomes")
    }

    /// Installs the snapshot whose files are in `directory`, sent by the leader with `vote`.
    pub async fn install(&self, vote: Vote, directory: &Path) -> Reply {
        let reply = self.install_snapshot(vote, directory).await;
        released_reply(reply).expect("the reply contains no outcomes")
    }
}

fn working_reply(reply: Reply) -> message::Reply {
    match reply {
        Reply::Applied(outcomes, stages) => message::Reply::Applied(
            outcomes.into_iter().map(working_outcome).collect(),
            stages,
            None,
        ),
        Reply::Refused(rejection) => message::Reply::Refused(rejection),
        Reply::Append(reply) => message::Reply::Append(reply),
        Reply::Vote(reply) => message::Reply::Vote(reply),
        Reply::Transferred(done) => message::Reply::Transferred(done),
        Reply::ReadIndex(log_id) => message::Reply::ReadIndex(log_id),
        Reply::Confirmed(yes) => message::Reply::Confirmed(yes),
        Reply::Installed(vote) => message::Reply::Installed(vote),
        Reply::Together(replies) => message::Reply::Together(replies),
        Reply::Told(response) => message::Reply::Told(response),
        Reply::Awake(groups) => message::Reply::Awake(groups),
    }
}

fn released_reply(reply: message::Reply) -> Option<Reply> {
    Some(match reply {
        message::Reply::Applied(outcomes, stages, _) => {
            Reply::Applied(released_outcomes(outcomes)?, stages)
        }
        message::Reply::Refused(rejection) => Reply::Refused(rejection),
        message::Reply::Append(reply) => Reply::Append(reply),
        message::Reply::Vote(reply) => Reply::Vote(reply),
        message::Reply::Transferred(done) => Reply::Transferred(done),
        message::Reply::ReadIndex(log_id) => Reply::ReadIndex(log_id),
        message::Reply::Confirmed(yes) => Reply::Confirmed(yes),
        message::Reply::Installed(vote) => Reply::Installed(vote),
        message::Reply::Together(replies) => Reply::Together(replies),
        message::Reply::Told(response) => Reply::Told(response),
        message::Reply::Awake(groups) => Reply::Awake(groups),
    })
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn replies_keep_their_bytes() {
        let replies: [(_, &[u8]); _] = [
            (Reply::Transferred(true), &[1, 3, 1]),
            (Reply::Applied(vec![Outcome::Tick], None), &[1, 4, 1, 1, 4]),
            (Reply::Confirmed(true), &[1, 8, 1]),
        ];

        for (reply, bytes) in replies {
            assert_eq!(reply.encode(), bytes);
            assert_eq!(Reply::decode(&Bytes::from_static(bytes)), Some(reply));
        }
    }
}
