//! Handles the requests that a replica receives from other nodes.

use tokio::time::Instant;

use super::Replica;
use crate::raft::message::rejection_for;
use crate::raft::message::{Envelope, Rejection, Reply, Request};
use crate::raft::types::{AppendReply, NodeName, Vote, VoteRequest};

impl Replica {
    async fn move_leader(&self, node: &NodeName) -> Reply {
        match self.hand_over_to(node).await {
            Ok(()) => Reply::Transferred(true),
            Err(error) => Reply::Refused(rejection_for(&error)),
        }
    }

    pub(super) fn not_here(&self, why: &str) -> Reply {
        Reply::Refused(Rejection::NotHere(format!("{}: {why}", self.group)))
    }

    /// Returns true if this replica's leader gave up its lease for the election, by requesting it
    /// or with a waiver (`failover.rs`).
    fn is_authorized_transfer(&self, request: &VoteRequest) -> bool {
        request.leadership_transfer_from.is_some_and(|leader| Some(leader) == self.log.vote())
    }

    /// Confirms this replica's leadership and returns the index that the sender must apply before
    /// it serves a read. The sender's `vote`, if present, counts toward the quorum.
    async fn serve_read_index(&self, envelope: &Envelope, vote: Option<Vote>) -> Reply {
        let confirmed = match vote {
            Some(vote) => self.confirm_by_votes(Some((envelope.from, vote))).await,
            None => None,
        };
        let confirmed = match confirmed {
            Some(committed) => Ok(Some(committed)),
            None => self.reads.confirm().await,
        };

        match confirmed {
            Ok(index) => {
                self.commit_wanted.note_read();
                Reply::ReadIndex(index)
            }
            Err(error) => Reply::Refused(Rejection::NoQuorum(error.message().to_owned())),
        }
    }

    /// Handles a request from another replica, or a request that another node addresses to the
    /// leader. Forwarded writes are handled in `node/route/` instead.
    pub async fn handle_request(&self, envelope: &Envelope, request: Request) -> Reply {
        if let Err(error) = self.check_alive() {
            // Reject early, because openraft would log an error for every message sent to its
            // stopped task.
            return Reply::Refused(Rejection::Failed(error.message().to_owned()));
        }

        let raft = match (self.raft(), &request) {
            (Ok(raft), _) => raft,
            (Err(_), Request::MoveLeader(node)) => return self.move_leader(node).await,
            // This replica is standalone, so the sender was removed from the group or has not been
            // added yet.
            (Err(error), _) => {
                return Reply::Refused(Rejection::NotHere(error.message().to_owned()));
            }
        };
        if let Some(reason) = self.health_objection(envelope.from, &request) {
            return self.not_here(reason);
        }

        match request {
            Request::Append(request) => {
                let reply = raft.append_entries(request).await.map(AppendReply::from);
                if !matches!(reply, Ok(AppendReply::HigherVote(_))) {
                    self.last_contact.note(Instant::now());
                    // Wake a quiesced replica only after the append, because openraft would
                    // otherwise find its election timer expired and start an election.
                    self.wake();
                }
                reply.map_or_else(|error| self.refuse_failed(&error), Reply::Append)
            }
            Request::Vote(request) | Request::PreVote(request)
                if self.is_quiesced_with_leader() && !self.is_authorized_transfer(&request) =>
            {
                self.not_here("vote request rejected because the group already has a leader")
            }
            Request::Vote(request) => {
                let reply = raft.vote(request).await;
                self.wake();
                reply.map_or_else(|error| self.refuse_failed(&error), Reply::Vote)
            }
            Request::PreVote(request) => raft
                .pre_vote(request)
                .await
                .map_or_else(|error| self.refuse_failed(&error), Reply::Vote),
            Request::Transfer(request) => match raft.handle_transfer_leader(request).await {
                Ok(accepted) => {
                    self.wake();
                    Reply::Transferred(accepted.is_ok())
                }
                Err(error) => self.refuse_failed(&error),
            },
            Request::Confirm(vote) => Reply::Confirmed(self.confirms(vote)),
            Request::ReadIndex(_) | Request::MoveLeader(_) if !self.is_leader() => {
                self.refuse_not_leader()
            }
            Request::ReadIndex(_) if !self.has_member(envelope.from) => {
                let why = format!(
                    "replica {} is not currently a member of {}",
                    envelope.from, self.group
                );
                Reply::Refused(Rejection::NotHere(why))
            }
            Request::ReadIndex(vote) => self.serve_read_index(envelope, vote).await,
            Request::MoveLeader(node) => self.move_leader(&node).await,
            Request::Propose(_)
            | Request::Ask(_)
            | Request::Together(_)
            | Request::Pulse(_)
            | Request::Snapshot(_) => {
                self.not_here(&format!("unsupported request type from replica {}", envelope.from))
            }
        }
    }
}
