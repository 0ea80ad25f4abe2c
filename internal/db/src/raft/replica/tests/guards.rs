//! Reproduces the defects of openraft that `docs/internals/openraft.md` lists. Each scenario runs
//! with the guard, and again without it to show that the pinned version still has the defect.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use openraft::EntryPayload;
use openraft::entry::RaftEntry as _;
use openraft::vote::RaftLeaderId as _;

use super::*;
use crate::raft::state::SnapshotData;
use crate::raft::types::{AppendRequest, Entry, LeaderId, LogId, Membership, Vote, VoteRequest};

/// The leader in the scenarios in which replica 1 is a follower.
const LEADER: ReplicaId = 2;

fn members() -> BTreeMap<ReplicaId, NodeName> {
    (1..=3).map(|replica| (replica, node(replica))).collect()
}

fn log_id(term: u64, index: u64) -> LogId {
    LogId { leader_id: LeaderId::new(term, LEADER), index }
}

/// Returns a request of term 1 with the entries `indexes`. Entry 0 is the membership.
fn append(indexes: RangeInclusive<u64>, commit: LogId) -> Request {
    let entry = |index| {
        let members = Membership::new(vec![BTreeSet::from([1, 2, 3])], members());
        let members = EntryPayload::Membership(members.expect("every voter has a node"));
        Entry::new(log_id(1, index), if index == 0 { members } else { EntryPayload::Blank })
    };
    Request::Append(AppendRequest {
        vote: Vote::new_committed(1, LEADER),
        prev_log_id: indexes.start().checked_sub(1).map(|index| log_id(1, index)),
        entries: indexes.map(entry).collect(),
        leader_commit: Some(commit),
    })
}

async fn receive(replica: &Replica, request: Request) -> Reply {
    let envelope = Envelope { from: LEADER, ..replica.envelope(1) };
    replica.handle_request(&envelope, request).await
}

/// Starts a follower that has applied the entries up to `last`.
async fn follower(last: u64) -> Fixture {
    let fixture = Fixture::start(StartMode::WithOthers).await;
    let reply = receive(&fixture.replica, append(0..=last, log_id(1, last))).await;
    assert_eq!(reply, Reply::Append(AppendReply::Success));
    fixture.replica.wait_applied(Some(log_id(1, last))).await.expect("the entries are applied");
    fixture
}

/// Starts a leader and delays both followers' acknowledgements of its last write. When this
/// function returns, the acknowledgements are still undelivered and are older than the lease
/// duration.
async fn leader_with_delayed_responses() -> Fixture {
    let fixture = Fixture::start(StartMode::WithOthers).await;
    fixture.replica.found(members()).await.expect("the group is new");
    sleep(QUIESCE).await;
    fixture.replica.confirm_by_lease().await.expect("replica 1 leads");
    fixture.peers.partitioned.store(true, Ordering::Release);
    let (write, _ticket) = fixture.command(put());
    drop(fixture.replica.submit(&mut vec![write]).await);
    sleep(ELECTION_TIMEOUT * 7 / 10).await;
    fixture
}

/// Delivers both delayed responses. The first commits the write, so the leader prepares a request
/// with the new commit index. openraft then mistakes the second response for an acknowledgement of
/// that new request.
async fn deliver_responses(fixture: &Fixture) {
    for follower in [2, 3] {
        fixture.peers.deliver(follower);
        sleep(QUIESCE / 5).await;
    }
}

#[test]
fn follower_ignores_the_commit_index_of_a_later_leader() {
    assert_only_with(Bug::LaterCommit, async || {
        let Fixture { replica, .. } = follower(1).await;
        // The cluster has overwritten entry 2, and term 3 has committed up to entry 5.
        let reply = receive(&replica, append(2..=2, log_id(3, 5))).await;
        assert_eq!(reply, Reply::Append(AppendReply::Success));
        sleep(QUIESCE).await;
        replica.state().applied() != Some(log_id(1, 1))
    });
}

#[test]
fn only_a_transfer_of_the_current_leader_overrides_its_lease() {
    let is_granted = async |current_term| {
        let Fixture { replica, .. } = follower(1).await;
        let heartbeat = AppendRequest {
            vote: Vote::new_committed(current_term, LEADER),
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        };
        receive(&replica, Request::Append(heartbeat)).await;
        // The leader of term 1 has asked replica 3 to take over.
        let (vote, last_log_id) = (Vote::new(2, 3), Some(log_id(1, 1)));
        let transfer = VoteRequest { vote, last_log_id, leadership_transfer: true };
        let reply = receive(&replica, Request::Vote(transfer)).await;
        matches!(reply, Reply::Vote(VoteReply { vote_granted: true, .. }))
    };
    assert!(run(is_granted(1)));
    assert_only_with(Bug::StaleTransfer, async || is_granted(2).await);
}

#[test]
fn delayed_response_does_not_confirm_a_later_read() {
    assert_only_with(Bug::StaleAcknowledgement, async || {
        let fixture = leader_with_delayed_responses().await;
        let read = timeout(ELECTION_TIMEOUT, fixture.replica.confirm());
        let (read, ()) = tokio::join!(read, async {
            sleep(QUIESCE / 5).await;
            deliver_responses(&fixture).await;
        });
        matches!(read, Ok(Ok(())))
    });
}

#[test]
fn delayed_response_does_not_extend_the_lease() {
    assert_only_with(Bug::StaleAcknowledgement, async || {
        let fixture = leader_with_delayed_responses().await;
        deliver_responses(&fixture).await;
        matches!(timeout(QUIESCE, fixture.replica.confirm_by_lease()).await, Ok(Ok(())))
    });
}

#[test]
fn lease_read_needs_no_peer_while_the_lease_is_valid() {
    run(async {
        let Fixture { replica, peers, .. } = Fixture::start(StartMode::WithOthers).await;
        replica.found(members()).await.expect("the group is new");
        sleep(QUIESCE).await;
        peers.partitioned.store(true, Ordering::Release);
        assert!(matches!(timeout(QUIESCE, replica.confirm_by_lease()).await, Ok(Ok(()))));
    });
}

#[test]
fn redundant_snapshot_is_acknowledged_only_once_it_is_durable() {
    assert_only_with(Bug::EarlySnapshotResponse, async || {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let checkpoint = directory.path().join("checkpoint");
        let source = SnapshotData::Current(Arc::clone(follower(3).await.replica.state()));
        source.checkpoint(&checkpoint).expect("a checkpoint");

        let Fixture { replica, disk_stalled, .. } = follower(1).await;
        disk_stalled.store(true, Ordering::Release);
        let appended = timeout(QUIESCE, receive(&replica, append(2..=3, log_id(1, 3)))).await;
        assert!(appended.is_err(), "the entries are committed, but not durable here");
        let vote = Vote::new_committed(1, LEADER);
        let mut install = std::pin::pin!(replica.install_snapshot(vote, &checkpoint));
        if let Ok(reply) = timeout(QUIESCE, &mut install).await {
            return reply == Reply::Installed(vote);
        }
        disk_stalled.store(false, Ordering::Release);
        assert_eq!(timeout(QUIESCE, install).await, Ok(Reply::Installed(vote)));
        false
    });
}

#[test]
fn replica_does_not_start_on_a_state_behind_its_purged_log() {
    run(async {
        let Fixture { replica, .. } = follower(3).await;
        replica.stop().await;
        replica.log.purge_upto(log_id(1, 2)).expect("the log is purged");
        for mode in [StartMode::WithOthers, StartMode::StandaloneIfOnlyMember] {
            let (log, settings) = (replica.log.clone(), replica.settings.clone());
            let state = empty_state(&log);
            let started = Replica::start(GROUP, 1, log, state, settings, mode).await;
            let error = started.map(drop).expect_err("entries are lost");
            assert_eq!(error.reason(), Reason::Corruption);
            assert!(error.message().contains("entries 0 to 2 are missing"), "{error}");
        }
    });
}
