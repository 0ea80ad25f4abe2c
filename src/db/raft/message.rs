//! Wire format of the requests and replies between replicas. `kvstore_net::peers` sends them.
//!
//! # Request
//!
//! | bytes | field |
//! |---|---|
//! | 0 | version, `1` |
//! | 1..17 | cluster id |
//! | varint | group; 0 for an ask request (kind 9) |
//! | varint | sending replica; 0 if a node is forwarding a client request (propose, move leader, ask) |
//! | varint | target replica; 0 for any replica of the group on that node, in forwarded client requests |
//! | 1 | kind |
//! | rest | body |
//!
//! | kind | request | body |
//! |---|---|---|
//! | 1 to 4 | append, vote, pre-vote, leadership transfer | see `encoding.rs` |
//! | 5 | propose | a proposal (`src/core/command/encoding.rs`) whose timestamp is used as a flag: `1` requests stage timings, which older releases do not return |
//! | 6 | read index | empty |
//! | 7 | snapshot (the header before its files) | vote |
//! | 8 | move leader | node name (slice) |
//! | 9 | ask | opaque payload of a higher layer |
//! | 10 | confirm | vote |
//! | 11 | read index with a vote | vote |
//! | 12 | together (a batch) | count (varint), each request (slice) |
//! | 13 | pulse (a coalesced heartbeat) | count (varint), for each quiesced follower: group and replica (varints), log id |
//!
//! # Reply
//!
//! | bytes | field |
//! |---|---|
//! | 0 | version, `1` |
//! | 1 | kind |
//! | rest | body |
//!
//! | kind | reply | body |
//! |---|---|---|
//! | 0 | refused | a [`Rejection`]: tag (1 byte, `1` to `8`), then for `2` the leader's node (slice, empty if unknown), otherwise a message (slice) |
//! | 1, 2 | append, vote | see `encoding.rs` |
//! | 3 | transferred | done (1 byte) |
//! | 4 | applied | outcomes |
//! | 5 | read index | optional log id |
//! | 6 | installed | vote |
//! | 7 | told (the reply to ask) | opaque payload of a higher layer |
//! | 8 | confirmed | yes (1 byte) |
//! | 9 | together | count (varint), each reply (slice) |
//! | 10 | applied with stage timings | microseconds per stage (4 varints), outcomes |
//! | 11 | awake | count, each group (varints) |
//! | 12 | applied with an exceeded limit (cluster version 5) | an [`EntryLimit`] (1 byte), then kind 4 or 10 and its body |
//!
//! A message that is addressed to a different cluster, group or replica is rejected before it
//! reaches openraft.

use std::time::Duration;

use bytes::Bytes;
use kvstore_core::command::{Outcome, Proposal, decode_outcomes, encode_outcomes};
use kvstore_core::error::{Error, Reason};
use kvstore_core::telemetry::Stages;
use kvstore_storage::util::coding::{Cursor, put_slice, put_varint};
use kvstore_storage::util::time::Timestamp;
use uuid::Uuid;

use super::encoding::{
    put_append_reply, put_append_request, put_log_id, put_maybe_log_id, put_transfer_request,
    put_vote, put_vote_reply, put_vote_request, read_append_reply, read_append_request, read_bool,
    read_log_id, read_maybe_log_id, read_text, read_transfer_request, read_vote, read_vote_reply,
    read_vote_request,
};
use super::types::{
    AppendReply, AppendRequest, GroupId, LogId, NodeName, ReplicaId, TransferRequest, Vote,
    VoteReply, VoteRequest,
};
use crate::state_machine::EntryLimit;

const VERSION: u8 = 1;

const APPEND: u8 = 1;
const VOTE: u8 = 2;
const PRE_VOTE: u8 = 3;
const TRANSFER: u8 = 4;
const PROPOSE: u8 = 5;
const READ_INDEX: u8 = 6;
const SNAPSHOT: u8 = 7;
const MOVE_LEADER: u8 = 8;
const ASK: u8 = 9;
const CONFIRM: u8 = 10;
const VOTE_AND_READ_INDEX: u8 = 11;
const TOGETHER: u8 = 12;
const PULSE: u8 = 13;

const REFUSED: u8 = 0;
const TRANSFERRED: u8 = 3;
const APPLIED: u8 = 4;
const INDEX: u8 = 5;
const INSTALLED: u8 = 6;
const ASK_REPLY: u8 = 7;
const CONFIRMED: u8 = 8;
const BATCH_REPLY: u8 = 9;
const APPLIED_WITH_STAGES: u8 = 10;
const AWAKE: u8 = 11;
const APPLIED_WITH_LIMIT: u8 = 12;

/// A sentinel for the timestamp field of a forwarded proposal. It asks the leader to return the
/// time that the write spent in each stage of the write path.
pub(crate) const ASKS_FOR_STAGES: Timestamp = Timestamp::from_millis(1);

/// The sender and the receiver of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Envelope {
    /// The cluster of the sender and the receiver.
    pub cluster: Uuid,
    /// The Raft group of the sender and the receiver.
    pub group: GroupId,
    /// The sending replica, or 0 if a node is forwarding a client request.
    pub from: ReplicaId,
    /// The target replica, or 0 for any replica of the group on that node.
    pub to: ReplicaId,
}

impl Envelope {
    /// Returns the envelope for a forwarded client request. The sender needs neither a replica of
    /// the group nor the id of the target's replica.
    pub const fn of_caller(cluster: Uuid, group: GroupId) -> Self {
        Self { cluster, group, from: 0, to: 0 }
    }
}

/// A request to a replica.
#[derive(Debug, Clone)]
pub enum Request {
    /// AppendEntries, which also serves as the heartbeat.
    Append(AppendRequest),
    /// RequestVote.
    Vote(VoteRequest),
    /// Asks whether the replica would grant its vote, without changing its term.
    PreVote(VoteRequest),
    /// Asks the replica to become leader.
    Transfer(TransferRequest),
    /// Asks the leader to commit and apply commands forwarded by another node. The leader assigns
    /// the timestamp.
    Propose(Proposal),
    /// Asks the leader to confirm its leadership with a quorum and return the read index. The
    /// sender may include its own current vote, which counts towards the quorum.
    ReadIndex(Option<Vote>),
    /// Asks the replica to confirm the sender's leadership. The replica confirms if its own Raft
    /// vote is not newer than the enclosed vote.
    Confirm(Vote),
    /// Asks the replica to install the snapshot whose files follow this message. Carries the
    /// sending leader's Raft vote.
    Snapshot(Vote),
    /// Asks the leader to transfer leadership to the replica on the named node. Forwarded on behalf
    /// of an operator.
    MoveLeader(NodeName),
    /// A batch of encoded [`Self::Confirm`] or [`Self::ReadIndex`] requests for several replicas on
    /// the node.
    Together(Vec<Bytes>),
    /// An opaque request from a higher layer, addressed to the node and not to a replica.
    Ask(Bytes),
    /// A coalesced heartbeat, which lets these followers quiesce because their leaders are idle.
    Pulse(Vec<QuiescedFollower>),
}

/// A follower that may quiesce (stop its Raft timers), because its group is idle.
#[derive(Debug, Clone, Copy)]
pub struct QuiescedFollower {
    /// The follower's group.
    pub group: GroupId,
    /// The follower's replica id.
    pub replica: ReplicaId,
    /// The last entry of the leader's log.
    pub last: LogId,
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
    /// timings if they were requested, and the cause of an [`Outcome::TooLarge`].
    Applied(Vec<Outcome>, Option<Stages>, Option<EntryLimit>),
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

/// The reason why a request failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Rejection {
    /// The request is addressed to another cluster or group, or to a replica that is not on this
    /// node. It was not executed.
    NotHere(String),
    /// The replica is not the leader, and the request was not executed. Includes the leader's node
    /// if known.
    NotLeader(Option<NodeName>),
    /// The leader currently has no quorum. The request was not executed.
    NoQuorum(String),
    /// The node has reached a limit. The request was not executed.
    Overloaded(String),
    /// The leader's disk is full. The request was not executed.
    DiskFull(String),
    /// The request may have been executed, or may still be executed later.
    Unknown(String),
    /// The replica's group has failed on that node.
    Failed(String),
    /// The group's state does not allow the request. It was not executed.
    Precondition(String),
}

/// Converts an error that means "not applied" into the rejection to send to another node.
pub(crate) fn rejection_for(error: &Error) -> Rejection {
    let why = error.message().to_owned();
    match error.reason() {
        Reason::NoLeader => Rejection::NotLeader(None),
        Reason::NoQuorum => Rejection::NoQuorum(why),
        Reason::Overloaded => Rejection::Overloaded(why),
        Reason::DiskFull => Rejection::DiskFull(why),
        Reason::FailedPrecondition => Rejection::Precondition(why),
        _ => Rejection::NotHere(why),
    }
}

impl Request {
    /// Returns true for a forwarded client request, which any node may send without addressing a
    /// specific replica.
    pub const fn is_of_caller(&self) -> bool {
        matches!(self, Self::Propose(_) | Self::MoveLeader(_) | Self::Ask(_))
    }

    /// Encodes the request for the wire.
    pub fn encode(&self, envelope: &Envelope) -> Bytes {
        let mut buffer = Vec::with_capacity(64);
        buffer.push(VERSION);
        buffer.extend_from_slice(envelope.cluster.as_bytes());
        put_varint(&mut buffer, envelope.group.0.into());
        put_varint(&mut buffer, envelope.from);
        put_varint(&mut buffer, envelope.to);

        match self {
            Self::Append(request) => {
                buffer.push(APPEND);
                put_append_request(&mut buffer, request);
            }
            Self::Vote(request) => {
                buffer.push(VOTE);
                put_vote_request(&mut buffer, request);
            }
            Self::PreVote(request) => {
                buffer.push(PRE_VOTE);
                put_vote_request(&mut buffer, request);
            }
            Self::Transfer(request) => {
                buffer.push(TRANSFER);
                put_transfer_request(&mut buffer, request);
            }
            Self::Propose(proposal) => {
                buffer.push(PROPOSE);
                buffer.extend_from_slice(proposal.bytes());
            }
            Self::ReadIndex(None) => buffer.push(READ_INDEX),
            Self::ReadIndex(Some(vote)) => {
                buffer.push(VOTE_AND_READ_INDEX);
                put_vote(&mut buffer, vote);
            }
            Self::Confirm(vote) => {
                buffer.push(CONFIRM);
                put_vote(&mut buffer, vote);
            }
            Self::Snapshot(vote) => {
                buffer.push(SNAPSHOT);
                put_vote(&mut buffer, vote);
            }
            Self::MoveLeader(node) => {
                buffer.push(MOVE_LEADER);
                put_slice(&mut buffer, node.0.as_bytes());
            }
            Self::Together(requests) => {
                buffer.push(TOGETHER);
                put_slices(&mut buffer, requests);
            }
            Self::Pulse(followers) => {
                buffer.push(PULSE);
                put_varint(&mut buffer, followers.len() as u64);
                for QuiescedFollower { group, replica, last } in followers {
                    put_varint(&mut buffer, group.0.into());
                    put_varint(&mut buffer, *replica);
                    put_log_id(&mut buffer, last);
                }
            }
            Self::Ask(question) => {
                buffer.push(ASK);
                buffer.extend_from_slice(question);
            }
        }

        buffer.into()
    }

    /// Decodes a request. Returns `None` if it is malformed or has an unsupported version.
    pub fn decode(bytes: &Bytes) -> Option<(Envelope, Self)> {
        let mut cursor = Cursor::new(bytes);
        if cursor.u8()? != VERSION {
            return None;
        }

        let cluster = Uuid::from_slice(cursor.bytes(16)?).ok()?;
        let group = read_group(&mut cursor)?;
        let from = cursor.varint()?;
        let to = cursor.varint()?;
        let envelope = Envelope { cluster, group, from, to };

        let request = match cursor.u8()? {
            APPEND => Self::Append(read_append_request(bytes, &mut cursor)?),
            VOTE => Self::Vote(read_vote_request(&mut cursor)?),
            PRE_VOTE => Self::PreVote(read_vote_request(&mut cursor)?),
            TRANSFER => Self::Transfer(read_transfer_request(&mut cursor)?),
            PROPOSE => {
                let proposal = bytes.slice_ref(cursor.bytes(cursor.rest().len())?);
                Self::Propose(Proposal::from_bytes(proposal))
            }
            READ_INDEX => Self::ReadIndex(None),
            VOTE_AND_READ_INDEX => Self::ReadIndex(Some(read_vote(&mut cursor)?)),
            CONFIRM => Self::Confirm(read_vote(&mut cursor)?),
            SNAPSHOT => Self::Snapshot(read_vote(&mut cursor)?),
            MOVE_LEADER => Self::MoveLeader(NodeName(read_text(&mut cursor)?.to_owned())),
            TOGETHER => Self::Together(read_slices(bytes, &mut cursor)?),
            PULSE => Self::Pulse(read_list(&mut cursor, read_quiesced_follower)?),
            ASK => Self::Ask(bytes.slice_ref(cursor.bytes(cursor.rest().len())?)),
            _ => return None,
        };

        cursor.is_empty().then_some((envelope, request))
    }
}

impl Reply {
    /// Encodes the reply for the wire.
    pub fn encode(&self) -> Bytes {
        let mut buffer = Vec::with_capacity(32);
        buffer.push(VERSION);

        match self {
            Self::Refused(refusal) => {
                buffer.push(REFUSED);
                refusal.put(&mut buffer);
            }
            Self::Append(reply) => {
                buffer.push(APPEND);
                put_append_reply(&mut buffer, reply);
            }
            Self::Vote(reply) => {
                buffer.push(VOTE);
                put_vote_reply(&mut buffer, reply);
            }
            Self::Transferred(done) => buffer.extend_from_slice(&[TRANSFERRED, (*done).into()]),
            Self::Applied(outcomes, stages, limit) => {
                if let Some(limit) = limit {
                    buffer.extend_from_slice(&[APPLIED_WITH_LIMIT, limit.tag()]);
                }
                match stages {
                    None => buffer.push(APPLIED),
                    Some(stages) => {
                        buffer.push(APPLIED_WITH_STAGES);
                        put_stages(&mut buffer, stages);
                    }
                }
                buffer.extend_from_slice(&encode_outcomes(outcomes));
            }
            Self::ReadIndex(log_id) => {
                buffer.push(INDEX);
                put_maybe_log_id(&mut buffer, log_id.as_ref());
            }
            Self::Confirmed(yes) => buffer.extend_from_slice(&[CONFIRMED, (*yes).into()]),
            Self::Installed(vote) => {
                buffer.push(INSTALLED);
                put_vote(&mut buffer, vote);
            }
            Self::Together(replies) => {
                buffer.push(BATCH_REPLY);
                put_slices(&mut buffer, replies);
            }
            Self::Awake(groups) => {
                buffer.push(AWAKE);
                put_varint(&mut buffer, groups.len() as u64);
                for group in groups {
                    put_varint(&mut buffer, group.0.into());
                }
            }
            Self::Told(answer) => {
                buffer.reserve_exact(1 + answer.len());
                buffer.push(ASK_REPLY);
                buffer.extend_from_slice(answer);
            }
        }

        buffer.into()
    }

    /// Decodes a reply. Returns `None` if it is malformed or has an unsupported version.
    pub fn decode(bytes: &Bytes) -> Option<Self> {
        let mut cursor = Cursor::new(bytes);
        if cursor.u8()? != VERSION {
            return None;
        }

        let reply = match cursor.u8()? {
            REFUSED => Self::Refused(Rejection::read(&mut cursor)?),
            APPEND => Self::Append(read_append_reply(&mut cursor)?),
            VOTE => Self::Vote(read_vote_reply(&mut cursor)?),
            TRANSFERRED => Self::Transferred(read_bool(&mut cursor)?),
            kind @ (APPLIED | APPLIED_WITH_STAGES) => read_applied(kind, None, &mut cursor)?,
            APPLIED_WITH_LIMIT => {
                // An unknown limit must not make the outcomes unreadable.
                let limit = EntryLimit::from_tag(cursor.u8()?);
                read_applied(cursor.u8()?, limit, &mut cursor)?
            }
            INDEX => Self::ReadIndex(read_maybe_log_id(&mut cursor)?),
            CONFIRMED => Self::Confirmed(read_bool(&mut cursor)?),
            INSTALLED => Self::Installed(read_vote(&mut cursor)?),
            BATCH_REPLY => Self::Together(read_slices(bytes, &mut cursor)?),
            AWAKE => Self::Awake(read_list(&mut cursor, read_group)?),
            ASK_REPLY => Self::Told(bytes.slice_ref(cursor.bytes(cursor.rest().len())?)),
            _ => return None,
        };

        cursor.is_empty().then_some(reply)
    }
}

fn read_applied(kind: u8, limit: Option<EntryLimit>, cursor: &mut Cursor<'_>) -> Option<Reply> {
    let stages = match kind {
        APPLIED => None,
        APPLIED_WITH_STAGES => Some(read_stages(cursor)?),
        _ => return None,
    };
    let outcomes = cursor.bytes(cursor.rest().len())?;
    Some(Reply::Applied(decode_outcomes(outcomes).ok()?, stages, limit))
}

fn put_stages(buffer: &mut Vec<u8>, stages: &Stages) {
    let Stages { queue, log, majority, apply } = stages;
    for stage in [queue, log, majority, apply] {
        put_varint(buffer, u64::try_from(stage.as_micros()).unwrap_or(u64::MAX));
    }
}

fn read_stages(cursor: &mut Cursor<'_>) -> Option<Stages> {
    let mut next = || cursor.varint().map(Duration::from_micros);
    Some(Stages { queue: next()?, log: next()?, majority: next()?, apply: next()? })
}

fn put_slices(buffer: &mut Vec<u8>, slices: &[Bytes]) {
    put_varint(buffer, slices.len() as u64);
    for slice in slices {
        put_slice(buffer, slice);
    }
}

/// Decodes a list of byte strings, which share the memory of `bytes` instead of copying it.
fn read_slices(bytes: &Bytes, cursor: &mut Cursor<'_>) -> Option<Vec<Bytes>> {
    read_list(cursor, |cursor| Some(bytes.slice_ref(cursor.slice()?)))
}

fn read_list<T>(
    cursor: &mut Cursor<'_>,
    read: impl Fn(&mut Cursor<'_>) -> Option<T>,
) -> Option<Vec<T>> {
    let count = cursor.varint()?;
    // Do not preallocate, because the count is untrusted.
    (0..count).map(|_| read(cursor)).collect()
}

fn read_group(cursor: &mut Cursor<'_>) -> Option<GroupId> {
    u32::try_from(cursor.varint()?).ok().map(GroupId)
}

fn read_quiesced_follower(cursor: &mut Cursor<'_>) -> Option<QuiescedFollower> {
    Some(QuiescedFollower {
        group: read_group(cursor)?,
        replica: cursor.varint()?,
        last: read_log_id(cursor)?,
    })
}

impl Rejection {
    fn put(&self, buffer: &mut Vec<u8>) {
        let (tag, text) = match self {
            Self::NotHere(text) => (1, text.as_str()),
            Self::NotLeader(leader) => (2, leader.as_ref().map_or("", |node| node.0.as_str())),
            Self::NoQuorum(text) => (3, text.as_str()),
            Self::Overloaded(text) => (4, text.as_str()),
            Self::DiskFull(text) => (5, text.as_str()),
            Self::Unknown(text) => (6, text.as_str()),
            Self::Failed(text) => (7, text.as_str()),
            Self::Precondition(text) => (8, text.as_str()),
        };
        buffer.push(tag);
        put_slice(buffer, text.as_bytes());
    }

    fn read(cursor: &mut Cursor<'_>) -> Option<Self> {
        let tag = cursor.u8()?;
        let text = read_text(cursor)?.to_owned();
        Some(match tag {
            1 => Self::NotHere(text),
            2 => Self::NotLeader((!text.is_empty()).then_some(NodeName(text))),
            3 => Self::NoQuorum(text),
            4 => Self::Overloaded(text),
            5 => Self::DiskFull(text),
            6 => Self::Unknown(text),
            7 => Self::Failed(text),
            8 => Self::Precondition(text),
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use kvstore_core::types::Version;
    use kvstore_storage::fuzzing::seeds::run_sample;
    use openraft::vote::RaftLeaderId as _;
    use proptest::prelude::*;

    use super::*;
    use crate::raft::fuzzing::{raft_reply, raft_request};
    use crate::raft::log::tests::entry;
    use crate::raft::types::LeaderId;

    const ENVELOPE: Envelope =
        Envelope { cluster: Uuid::from_u128(7), group: GroupId(3), from: 1, to: 300 };

    fn vote() -> Vote {
        Vote { leader_id: LeaderId::new(4, 2), committed: true }
    }

    #[test]
    fn requests_round_trip_and_truncated_ones_are_rejected() {
        let requests = [
            Request::Append(AppendRequest {
                vote: vote(),
                prev_log_id: None,
                entries: Vec::new(),
                leader_commit: None,
            }),
            Request::Append(AppendRequest {
                vote: vote(),
                prev_log_id: Some(entry(2, 8, 0).log_id),
                entries: vec![entry(2, 9, 0), entry(2, 10, 20)],
                leader_commit: Some(entry(2, 8, 0).log_id),
            }),
            Request::Vote(VoteRequest::new(vote(), None)),
            Request::PreVote(VoteRequest::new(vote(), None)),
            Request::Transfer(TransferRequest::new(vote(), 2, None)),
            Request::ReadIndex(None),
            Request::ReadIndex(Some(vote())),
            Request::Confirm(vote()),
            Request::Pulse(vec![QuiescedFollower {
                group: GroupId(300),
                replica: 7,
                last: entry(2, 9, 0).log_id,
            }]),
            Request::Together(vec![Bytes::from_static(b"a request")]),
            Request::Snapshot(vote()),
            Request::MoveLeader(NodeName("n2".to_owned())),
        ];
        for (number, request) in (1..).zip(requests) {
            let bytes = request.encode(&ENVELOPE);
            run_sample(("raft_request", raft_request), number, &bytes);
            let (envelope, read) = Request::decode(&bytes).expect("just encoded");
            assert_eq!((envelope, read.encode(&envelope)), (ENVELOPE, bytes.clone()));
            for end in 0..bytes.len() {
                assert!(Request::decode(&bytes.slice(..end)).is_none(), "{request:?} cut at {end}");
            }
        }
    }

    #[test]
    fn exceeded_limit_precedes_the_applied_reply() {
        let reply = Reply::Applied(vec![Outcome::TooLarge], None, Some(EntryLimit::Reads));
        assert_eq!(reply.encode()[..], [1, 12, 4, 4, 1, 1, 14]);
        assert_eq!(Reply::decode(&reply.encode()), Some(reply));
    }

    #[test]
    fn replies_round_trip_and_truncation_is_detected() {
        let text = || "why".to_owned();
        let stages = Stages { log: Duration::from_micros(300), ..Stages::default() };
        let replies = [
            Reply::Append(AppendReply::Conflict),
            Reply::Vote(VoteReply::new(vote(), None, true)),
            Reply::Transferred(true),
            Reply::Applied(vec![Outcome::Put { version: Version(9) }], None, None),
            Reply::Applied(vec![Outcome::Put { version: Version(9) }], Some(stages), None),
            Reply::ReadIndex(None),
            Reply::Confirmed(true),
            Reply::Awake(vec![GroupId(0), GroupId(300)]),
            Reply::Together(vec![Bytes::from_static(b"a reply")]),
            Reply::Installed(vote()),
            Reply::Refused(Rejection::NotHere(text())),
            Reply::Refused(Rejection::NotLeader(None)),
            Reply::Refused(Rejection::NotLeader(Some(NodeName(text())))),
            Reply::Refused(Rejection::NoQuorum(text())),
            Reply::Refused(Rejection::Overloaded(text())),
            Reply::Refused(Rejection::DiskFull(text())),
            Reply::Refused(Rejection::Unknown(text())),
            Reply::Refused(Rejection::Failed(text())),
            Reply::Refused(Rejection::Precondition(text())),
        ];
        for (number, reply) in (1..).zip(replies) {
            let bytes = reply.encode();
            run_sample(("raft_reply", raft_reply), number, &bytes);
            assert_eq!(Reply::decode(&bytes).as_ref(), Some(&reply));
            for end in 0..bytes.len() {
                assert_ne!(Reply::decode(&bytes.slice(..end)), Some(reply.clone()));
            }
        }
    }

    #[test]
    fn opaque_payloads_round_trip() {
        for said in ["", "anything"].map(Bytes::from) {
            let request = Request::Ask(said.clone()).encode(&ENVELOPE);
            let Some((_, Request::Ask(read))) = Request::decode(&request) else {
                panic!("{said:?} was not read")
            };
            assert_eq!(read, said);
            let reply = Reply::Told(said);
            assert_eq!(Reply::decode(&reply.encode()), Some(reply));
        }
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_never_panics(mut bytes: Vec<u8>) {
            if let Some(first) = bytes.first_mut() {
                *first = VERSION;
            }
            let bytes = Bytes::from(bytes);
            let _ = (Request::decode(&bytes), Reply::decode(&bytes));
        }
    }
}
