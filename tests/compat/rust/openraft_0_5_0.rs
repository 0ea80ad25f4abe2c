//! A program written for release 0.5.0. It uses the released items that expose openraft's types, and
//! pins the bytes that they produce on the wire and in the log. Never edit this file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use kvstore::raft::log::{LogOptions, LogStore};
use kvstore::raft::message::{Envelope, Reply, Request};
use kvstore::raft::state::{ReplicaState, StateMachine};
use kvstore::raft::types::{
    AppendReply, AppendRequest, Entry, GroupId, LeaderId, LogId, Membership, NodeName, Payload,
    SnapshotMeta, StoredMembership, TransferRequest, Vote, VoteReply, VoteRequest,
};
use kvstore_storage::storage::memory::MemoryEnvironment;
use kvstore_storage::util::fs::RealFileSystem;
use openraft::storage::{
    RaftLogReader, RaftLogStorage, RaftLogStorageExt, RaftSnapshotBuilder, RaftStateMachine,
};

const GROUP: GroupId = GroupId(7);
const LEADER: LeaderId = LeaderId { term: 3, node_id: 2 };
const VOTE: Vote = Vote { leader_id: LEADER, committed: true };
const FIRST: LogId = LogId { leader_id: LEADER, index: 0 };
const LAST: LogId = LogId { leader_id: LEADER, index: 1 };

/// The encodings of `requests`, and then of `replies`.
const RELEASED_BYTES: &str = "\
01000000000000000000000000000000000702010103020100010302000203020002010201020301026e3102026e3203026e3303020100
0100000000000000000000000000000000070201020401000103020101
0100000000000000000000000000000000070201030401000103020100
0100000000000000000000000000000000070201040302010101030201
01000000000000000000000000000000000702010a030201
01000000000000000000000000000000000702010b030201
010000000000000000000000000000000007020107030201
010100
01010101030200
010102
010103030201
01020302010103020100
010501030201
0106030201";

/// The log records of `VOTE` and of `entries`, without the framing of the write-ahead log.
const RELEASED_RECORDS: [&str; 2] =
    ["1101030201", "1003020002010201020301026e3102026e3203026e3303020100"];

fn membership() -> Membership {
    let nodes: BTreeMap<_, _> = (1..=3).map(|id| (id, NodeName(format!("n{id}")))).collect();
    Membership::new(vec![BTreeSet::from([1, 2])], nodes).unwrap()
}

fn entries() -> Vec<Entry> {
    vec![
        Entry { log_id: FIRST, payload: Payload::Membership(membership()) },
        Entry { log_id: LAST, payload: Payload::Blank },
    ]
}

fn requests() -> Vec<Request> {
    let campaign = |leadership_transfer| VoteRequest {
        vote: Vote::new(4, 1),
        last_log_id: Some(LAST),
        leadership_transfer,
    };
    vec![
        Request::Append(AppendRequest {
            vote: VOTE,
            prev_log_id: None,
            entries: entries(),
            leader_commit: Some(FIRST),
        }),
        Request::Vote(campaign(true)),
        Request::PreVote(campaign(false)),
        Request::Transfer(TransferRequest::new(VOTE, 1, Some(LAST))),
        Request::Confirm(VOTE),
        Request::ReadIndex(Some(VOTE)),
        Request::Snapshot(VOTE),
    ]
}

fn replies() -> Vec<Reply> {
    vec![
        Reply::Append(AppendReply::Success),
        Reply::Append(AppendReply::PartialSuccess(Some(FIRST))),
        Reply::Append(AppendReply::Conflict),
        Reply::Append(AppendReply::HigherVote(VOTE)),
        Reply::Vote(VoteReply { vote: VOTE, vote_granted: false, last_log_id: Some(LAST) }),
        Reply::ReadIndex(Some(LAST)),
        Reply::Installed(VOTE),
    ]
}

/// Drives the log and the state machine through openraft's storage traits.
async fn store_and_apply(directory: &Path) {
    let store =
        LogStore::open(Arc::new(RealFileSystem), directory.into(), LogOptions::new(1)).unwrap();
    let mut log = store.group(GROUP);
    log.save_vote(&VOTE).await.unwrap();
    log.blocking_append(entries()).await.unwrap();
    assert_eq!(log.read_vote().await.unwrap(), Some(VOTE));
    assert_eq!(log.try_get_log_entries(..).await.unwrap(), entries());

    let state =
        ReplicaState::open(Arc::new(MemoryEnvironment::new()), GROUP, Arc::new(log)).unwrap();
    let mut machine = StateMachine::new(Arc::clone(&state));
    let committed = entries().into_iter().map(|entry| Ok((entry, None)));
    machine.apply(futures::stream::iter(committed)).await.unwrap();
    assert_eq!(state.applied(), Some(LAST));
    assert_eq!(state.membership(), StoredMembership::new(Some(FIRST), membership()));

    let snapshot = machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
    let meta: SnapshotMeta = snapshot.meta;
    assert_eq!(meta.last_log_id, Some(LAST));
    assert_eq!(state.flushed(), Some(LAST));
}

fn first_segment(directory: &Path) -> Vec<u8> {
    let files = std::fs::read_dir(directory).unwrap().map(|file| file.unwrap().path());
    let bytes = std::fs::read(files.min().unwrap()).unwrap();
    bytes.into_iter().take(4_096).collect()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[tokio::main]
async fn main() {
    let envelope = Envelope { cluster: Default::default(), group: GROUP, from: 2, to: 1 };
    let mut lines = Vec::new();
    for request in requests() {
        let bytes = request.encode(&envelope);
        assert_eq!(Request::decode(&bytes).unwrap().1.encode(&envelope), bytes);
        lines.push(hex(&bytes));
    }
    for reply in replies() {
        let bytes = reply.encode();
        assert_eq!(Reply::decode(&bytes), Some(reply));
        lines.push(hex(&bytes));
    }
    assert_eq!(lines.join("\n"), RELEASED_BYTES);

    let directory = tempfile::tempdir().unwrap();
    store_and_apply(directory.path()).await;
    let segment = hex(&first_segment(directory.path()));
    for record in RELEASED_RECORDS {
        assert!(segment.contains(record), "the log lacks {record}");
    }
}
