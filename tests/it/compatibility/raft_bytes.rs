//! Pins the bytes of Raft messages and log records, which an upgrade of openraft must not change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kvstore_db::raft::log::{LogOptions, LogStore};
use kvstore_db::raft::message::{Envelope, Reply, Request};
use kvstore_db::raft::types::{
    AppendReply, AppendRequest, Entry, GroupId, LeaderId, LogId, Membership, NodeName, Payload,
    TransferRequest, Vote, VoteReply, VoteRequest,
};
use kvstore_storage::util::fs::RealFileSystem;
use openraft::storage::{RaftLogStorage as _, RaftLogStorageExt as _};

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
    Membership::new(vec![BTreeSet::from([1, 2])], nodes).expect("a valid membership")
}

fn entries() -> Vec<Entry> {
    vec![
        Entry { log_id: FIRST, payload: Payload::Membership(membership()) },
        Entry { log_id: LAST, payload: Payload::Blank },
    ]
}

fn requests() -> Vec<Request> {
    let campaign = |leadership_transfer_from| VoteRequest {
        vote: Vote::new(4, 1),
        last_log_id: Some(LAST),
        leadership_transfer_from,
    };
    vec![
        Request::Append(AppendRequest {
            vote: VOTE,
            prev_log_id: None,
            entries: entries(),
            leader_commit: Some(FIRST),
        }),
        Request::Vote(campaign(Some(VOTE))),
        Request::PreVote(campaign(None)),
        Request::Transfer(TransferRequest::new(VOTE, 1, Some(LAST))),
        Request::Confirm(VOTE),
        Request::ReadIndex(Some(VOTE)),
        Request::Snapshot(VOTE),
    ]
}

fn replies() -> Vec<Reply> {
    vec![
        Reply::Append(AppendReply::Success),
        Reply::Append(AppendReply::Conflict),
        Reply::Append(AppendReply::HigherVote(VOTE)),
        Reply::Vote(VoteReply { vote: VOTE, vote_granted: false, last_log_id: Some(LAST) }),
        Reply::ReadIndex(Some(LAST)),
        Reply::Installed(VOTE),
    ]
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]).map(hex_digit).collect()
}

fn hex_digit(nibble: u8) -> char {
    char::from_digit(nibble.into(), 16).expect("a nibble is below 16")
}

#[test]
fn messages_have_the_released_bytes() {
    let cluster = "00000000-0000-0000-0000-000000000000".parse().expect("a UUID");
    let envelope = Envelope { cluster, group: GROUP, from: 2, to: 1 };

    let mut lines = Vec::new();
    for request in requests() {
        let bytes = request.encode(&envelope);
        assert_eq!(Request::decode(&bytes).expect("it decodes").1.encode(&envelope), bytes);
        lines.push(hex(&bytes));
    }
    for reply in replies() {
        let bytes = reply.encode();
        assert_eq!(Reply::decode(&bytes), Some(reply));
        lines.push(hex(&bytes));
    }
    assert_eq!(lines.join("\n"), RELEASED_BYTES);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_records_have_the_released_bytes() -> std::io::Result<()> {
    let directory = tempfile::tempdir()?;
    let path = directory.path().to_owned();
    let store = LogStore::open(Arc::new(RealFileSystem), path, LogOptions::new(1))?;
    let mut log = store.group(GROUP);
    log.save_vote(&VOTE).await?;
    log.blocking_append(entries()).await?;

    let files = std::fs::read_dir(directory.path())?.flatten().map(|file| file.path());
    let segment = std::fs::read(files.min().expect("the log has a segment"))?;
    let start = hex(&segment[..4_096]);
    for record in RELEASED_RECORDS {
        assert!(start.contains(record), "the log lacks {record}");
    }
    Ok(())
}
