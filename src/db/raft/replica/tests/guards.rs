//! Reproduces the defects that `docs/internals/openraft.md` lists. A scenario with a guard runs
//! with and without it. The other scenarios show that openraft needs no guard.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use openraft::EntryPayload;
use openraft::entry::RaftEntry as _;
use openraft::vote::RaftLeaderId as _;

use super::*;
use crate::raft::state::SnapshotData;
use crate::raft::types::{AppendRequest, Entry, LeaderId, LogId, Membership, VoteRequest};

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

/// Returns a snapshot of the entries up to `last`.
async fn checkpoint(last: u64) -> tempfile::TempDir {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let source = SnapshotData::Current(Arc::clone(follower(last).await.replica.state()));
    source.checkpoint(directory.path()).expect("a checkpoint");
    directory
}

/// Returns a heartbeat that follows the entry `previous`, and commits up to `commit`.
fn heartbeat(vote: Vote, previous: u64, commit: u64) -> Request {
    Request::Append(AppendRequest {
        vote,
        prev_log_id: Some(log_id(1, previous)),
        entries: Vec::new(),
        leader_commit: Some(log_id(1, commit)),
    })
}

/// Starts a leader and delays both followers' responses to its next heartbeat.
async fn leader_with_delayed_responses() -> Fixture {
    let fixture = Fixture::start(StartMode::WithOthers).await;
    fixture.replica.found(members()).await.expect("the group is new");
    sleep(QUIESCE).await;
    fixture.replica.confirm_by_lease().await.expect("replica 1 leads");

    fixture.peers.partitioned.store(true, Ordering::Release);
    while fixture.peers.delayed.lock().len() < 2 {
        sleep(Duration::from_millis(1)).await;
    }
    fixture
}

/// Delivers both responses once they are older than the lease duration. openraft takes them for
/// responses to a later heartbeat.
async fn deliver_responses(fixture: &Fixture) {
    sleep(ELECTION_TIMEOUT * 7 / 10).await;
    for follower in [2, 3] {
        fixture.peers.deliver(follower);
        sleep(QUIESCE / 5).await;
    }
}

#[test]
fn follower_ignores_the_commit_index_of_a_later_leader() {
    run(async {
        let Fixture { replica, .. } = follower(1).await;
        // The cluster has overwritten entry 2, and term 3 has committed up to entry 5.
        let reply = receive(&replica, append(2..=2, log_id(3, 5))).await;
        assert_eq!(reply, Reply::Append(AppendReply::Success));
        sleep(QUIESCE).await;
        assert_eq!(replica.state().applied(), Some(log_id(1, 1)));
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
        let reply = request_vote(&replica, 3).await;
        matches!(reply, Reply::Vote(VoteReply { vote_granted: true, .. }))
    };
    assert!(run(is_granted(1)));
    assert!(!run(is_granted(2)));
}

#[test]
fn delayed_response_does_not_confirm_a_later_read() {
    assert_only_with(Bug::StaleAcknowledgement, async || {
        let fixture = leader_with_delayed_responses().await;
        let read = timeout(ELECTION_TIMEOUT, fixture.replica.confirm());
        let (read, ()) = tokio::join!(read, deliver_responses(&fixture));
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
    run(async {
        let checkpoint = checkpoint(3).await;
        let Fixture { replica, disk_stalled, .. } = follower(1).await;
        disk_stalled.store(true, Ordering::Release);
        let appended = timeout(QUIESCE, receive(&replica, append(2..=3, log_id(1, 3)))).await;
        assert!(appended.is_err(), "the entries are committed, but not durable here");
        let vote = Vote::new_committed(1, LEADER);
        let mut install = std::pin::pin!(replica.install_snapshot(vote, checkpoint.path()));
        assert!(timeout(QUIESCE, &mut install).await.is_err(), "the reply precedes the sync");

        disk_stalled.store(false, Ordering::Release);
        assert_eq!(timeout(QUIESCE, install).await, Ok(Reply::Installed(vote)));
    });
}

#[test]
fn snapshot_within_the_log_does_not_hold_back_later_entries() {
    run(async {
        let checkpoint = checkpoint(3).await;
        let Fixture { replica, .. } = follower(1).await;
        let vote = Vote::new_committed(1, LEADER);
        receive(&replica, append(2..=5, log_id(1, 1))).await;

        replica.install_snapshot(vote, checkpoint.path()).await;
        receive(&replica, heartbeat(vote, 5, 5)).await;
        sleep(QUIESCE).await;
        assert_eq!(replica.state().applied(), Some(log_id(1, 5)));
    });
}

/// The first snapshot blocks openraft's command queue. The heartbeats behind it then make entry 4
/// applicable, although the queued second snapshot has already purged that entry.
#[test]
fn entries_do_not_overtake_a_queued_snapshot() {
    run(async {
        let first = checkpoint(3).await;
        let second = checkpoint(9).await;
        let Fixture { replica, .. } = follower(1).await;
        replica.state().is_apply_paused.store(true, Ordering::Relaxed);
        receive(&replica, append(2..=6, log_id(1, 2))).await;

        // The leader does not wait for the responses.
        let vote = Vote::new_committed(2, LEADER);
        let _ = timeout(QUIESCE, replica.install_snapshot(vote, first.path())).await;
        for previous in [4, 5] {
            let _ = timeout(QUIESCE, receive(&replica, heartbeat(vote, previous, 2))).await;
        }
        let _ = timeout(QUIESCE, replica.install_snapshot(vote, second.path())).await;
        assert!(replica.raft().expect("it runs").with_raft_state(|_| ()).await.is_ok());

        replica.state().is_apply_paused.store(false, Ordering::Relaxed);
        sleep(QUIESCE * 10).await;
        assert_eq!(replica.state().applied(), Some(log_id(1, 9)));
    });
}

#[test]
fn heartbeats_are_admitted_during_a_slow_installation() {
    run(async {
        let checkpoint = checkpoint(9).await;
        let Fixture { replica, disk_stalled, .. } = follower(1).await;
        let vote = Vote::new_committed(1, LEADER);
        disk_stalled.store(true, Ordering::Release);

        let (installed, acknowledged, ()) = tokio::join!(
            replica.install_snapshot(vote, checkpoint.path()),
            async {
                sleep(QUIESCE).await;
                receive(&replica, heartbeat(vote, 1, 1)).await
            },
            async {
                sleep(QUIESCE * 2).await;
                disk_stalled.store(false, Ordering::Release);
            },
        );
        assert_eq!(installed, Reply::Installed(vote));
        assert_eq!(acknowledged, Reply::Append(AppendReply::Success));
    });
}

#[test]
fn heartbeat_does_not_wait_for_the_sync_of_later_entries() {
    run(async {
        let Fixture { replica, disk_stalled, .. } = follower(1).await;
        disk_stalled.store(true, Ordering::Release);
        assert!(timeout(QUIESCE, receive(&replica, append(2..=3, log_id(1, 1)))).await.is_err());

        let heartbeat = heartbeat(Vote::new_committed(1, LEADER), 1, 1);
        let reply = timeout(QUIESCE, receive(&replica, heartbeat)).await;
        assert_eq!(reply, Ok(Reply::Append(AppendReply::Success)));
    });
}

#[test]
fn restarted_follower_honors_the_lease_and_then_campaigns() {
    run(async {
        let Fixture { replica, .. } = follower(1).await;
        replica.stop().await;
        let (log, state) = (replica.log.clone(), Arc::clone(replica.state()));
        let settings = replica.settings.clone();
        let started = Replica::start(GROUP, 1, log, state, settings, StartMode::WithOthers).await;
        let replica = started.expect("the replica restarts");

        sleep(ELECTION_TIMEOUT * 9 / 10).await;
        let request = VoteRequest::new(Vote::new(2, 3), Some(log_id(1, 1)));
        let reply = receive(&replica, Request::Vote(request)).await;
        assert!(matches!(reply, Reply::Vote(VoteReply { vote_granted: false, .. })), "{reply:?}");

        sleep(ELECTION_TIMEOUT * 2 / 10).await;
        assert!(replica.is_leader());
    });
}

#[test]
fn snapshot_with_entries_of_a_later_leader_is_rejected() {
    run(async {
        let checkpoint = checkpoint(3).await;
        let Fixture { replica, .. } = Fixture::start(StartMode::WithOthers).await;

        let reply = replica.install_snapshot(Vote::new_committed(0, 3), checkpoint.path()).await;
        assert!(matches!(reply, Reply::Refused(Rejection::NotHere(_))), "{reply:?}");
    });
}

/// Asks replica 1 to vote for `candidate` in term 2, in a transfer from the leader of term 1.
async fn request_vote(replica: &Replica, candidate: ReplicaId) -> Reply {
    let request = VoteRequest {
        vote: Vote::new(2, candidate),
        last_log_id: Some(log_id(1, 1)),
        leadership_transfer_from: Some(Vote::new_committed(1, LEADER)),
    };
    receive(replica, Request::Vote(request)).await
}

#[test]
fn one_rejection_does_not_cancel_a_pre_vote() {
    run(async {
        let Fixture { replica, peers, .. } = follower(1).await;
        request_vote(&replica, LEADER).await;
        *peers.rejecting_vote.lock() = Some(Vote::new_committed(2, LEADER));

        sleep(ELECTION_TIMEOUT * 3).await;
        assert!(replica.is_leader());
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
