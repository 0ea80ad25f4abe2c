//! Tests stopping a standalone replica. The committer runs on the test's thread, so all items that
//! a test queues between two awaits are processed in the same group commit.

use kvstore_core::command::{Operation, Outcome, Prepare, Txn, TxnId, TxnStep};
use kvstore_core::types::ShardId;

use super::*;
use crate::raft::replica::StandaloneWriter;

const TXN: TxnId = TxnId(1);

/// Returns a two-phase commit Prepare step that locks the key that [`put`] writes.
fn prepare() -> Change {
    let part = Txn {
        conditions: Vec::new(),
        operations: vec![Operation::Delete { key: key() }],
        otherwise: Vec::new(),
        found_bytes_max: 0,
    };
    let not_after = Timestamp::from_millis(0);
    let prepare = Prepare { id: TXN, age: 1, home: ShardId(1), not_after, part };
    Change::txn_step(TxnStep::Prepare(prepare))
}

/// Returns a step that aborts the transaction from [`prepare`], which releases its lock.
fn abort() -> Change {
    Change::txn_step(TxnStep::Finish { id: TXN, decided: None })
}

fn submit(fixture: &Fixture, change: Change) -> Ticket {
    let (queued, ticket) = fixture.command(change);
    StandaloneWriter::of(&fixture.replica).expect("it is standalone").commit(queued);
    ticket
}

/// True if the command is rejected as not applied. False if it is applied or gets no response.
async fn is_rejected(ticket: Ticket) -> bool {
    matches!(timeout(QUIESCE, ticket).await, Ok(Err(error)) if error.reason() == Reason::NoLeader)
}

#[test]
fn write_unblocked_by_the_last_round_is_not_appended() {
    assert_only_with(Bug::AppendAfterStop, async || {
        let fixture = Fixture::start(StartMode::StandaloneAsFounder).await;
        submit(&fixture, prepare()).await.expect("the key is locked");
        let mut write = submit(&fixture, put());
        assert!(timeout(QUIESCE, &mut write).await.is_err(), "the write waits for the lock");
        let end = fixture.replica.log.end();
        let finish = submit(&fixture, abort());
        fixture.replica.stop().await;
        finish.await.expect("a command queued before the stop is applied");
        !is_rejected(write).await || fixture.replica.log.end() != end + 1
    });
}

#[test]
fn write_that_hits_a_lock_in_the_last_round_is_rejected() {
    assert_only_with(Bug::AppendAfterStop, async || {
        let fixture = Fixture::start(StartMode::StandaloneAsFounder).await;
        let (lock, write) = (submit(&fixture, prepare()), submit(&fixture, put()));
        fixture.replica.stop().await;
        lock.await.expect("a command queued before the stop is applied");
        !is_rejected(write).await
    });
}

#[test]
fn write_after_the_stop_is_rejected() {
    assert_only_with(Bug::AppendAfterStop, async || {
        let fixture = Fixture::start(StartMode::StandaloneAsFounder).await;
        fixture.replica.stop().await;
        let end = fixture.replica.log.end();
        !is_rejected(submit(&fixture, put())).await || fixture.replica.log.end() != end
    });
}

#[test]
fn entry_is_applied_only_if_its_index_increases() {
    run(async {
        let fixture = Fixture::start(StartMode::StandaloneAsFounder).await;
        submit(&fixture, put()).await.expect("the write is applied");
        let state = fixture.replica.state();
        let before = (state.applied(), state.last_version());
        let entries: Vec<_> = fixture.replica.log.entries(0).collect();
        assert_eq!(entries.len(), 2, "the membership and the write");
        for entry in entries {
            let error = state.write(&entry.expect("a readable entry")).expect_err("a repeat");
            assert!(error.message().contains("already applied"), "{error}");
        }
        assert_eq!((state.applied(), state.last_version()), before);
    });
}

#[test]
fn stopped_replica_does_not_affect_its_successor() {
    run(async {
        let old = Fixture::start(StartMode::StandaloneAsFounder).await;
        old.replica.stop().await;
        let (log, state) = (old.replica.log.clone(), Arc::clone(old.replica.state()));
        let (settings, mode) = (old.replica.settings.clone(), StartMode::StandaloneIfOnlyMember);
        let new = Replica::start(GROUP, 1, log, state, settings, mode).await.expect("it restarts");
        let late = submit(&old, put());
        let (queued, write) = old.command(put());
        StandaloneWriter::of(&new).expect("it is standalone").commit(queued);
        write.await.expect("the successor applies its write");
        assert!(is_rejected(late).await);
    });
}

/// Submits a put, and returns once the committer has synced it but not applied it.
async fn submit_until_durable(fixture: &Fixture) -> Ticket {
    let end = fixture.replica.log.end();
    let ticket = submit(fixture, put());
    while fixture.replica.log.end() == end {
        tokio::task::yield_now().await;
    }
    ticket
}

#[test]
fn retried_write_precedes_the_writes_that_arrived_during_its_round() {
    run(async {
        let fixture = Fixture::start(StartMode::StandaloneAsFounder).await;
        let end = fixture.replica.log.end();
        let [_lock, retried, _unlock] = [prepare(), put(), abort()].map(|it| submit(&fixture, it));
        while fixture.replica.log.end() == end {
            tokio::task::yield_now().await;
        }
        let later = submit(&fixture, put());

        match (retried.await, later.await) {
            (Ok(Outcome::Put { version: first }), Ok(Outcome::Put { version: second })) => {
                assert!(first < second, "{first:?} follows {second:?}");
            }
            other => panic!("{other:?}"),
        }
    });
}

#[test]
fn next_round_is_appended_early_unless_it_reads_the_current_round() {
    for (next, is_early) in
        [(put(), true), (Change::Delete { key: key(), if_version: None }, false)]
    {
        run(async {
            let fixture = Fixture::start(StartMode::StandaloneAsFounder).await;
            let writer = StandaloneWriter::of(&fixture.replica).expect("it is standalone");
            let ((first, _ticket), (second, _other)) =
                (fixture.command(put()), fixture.command(next));
            let first = writer.append(vec![first]).expect("it is appended");
            let (end, applied) = (fixture.replica.log.end(), fixture.replica.state().applied());
            assert_eq!(writer.append_after(&first, vec![second]).is_ok(), is_early);
            assert_eq!(fixture.replica.log.end(), end + u64::from(is_early));
            assert_eq!(fixture.replica.state().applied(), applied);
        });
    }
}

#[test]
fn write_barrier_ends_a_chain_of_pipelined_rounds() {
    run(async {
        let fixture = Fixture::start(StartMode::StandaloneAsFounder).await;
        let first = submit_until_durable(&fixture).await;
        let mut second = submit(&fixture, put());
        let barrier = fixture.replica.settings.committers.hold().await;
        first.await.expect("the running round completes");
        assert!(timeout(QUIESCE, &mut second).await.is_err(), "the next round waits");
        drop(barrier);
        second.await.expect("the write is applied");
    });
}

#[test]
fn pipelined_entry_is_not_applied_after_its_predecessor_failed() {
    run(async {
        let fixture = Fixture::start(StartMode::StandaloneAsFounder).await;
        let writer = StandaloneWriter::of(&fixture.replica).expect("it is standalone");
        let ((first, _ticket), (second, ticket)) = (fixture.command(put()), fixture.command(put()));
        let applied = fixture.replica.state().applied();
        let first = writer.append(vec![first]).expect("it is appended");
        let mut second =
            writer.append_after(&first, vec![second]).ok().flatten().expect("it is appended");
        writer.fail_entry(first, &std::io::Error::other("injected"));
        assert!(!writer.should_overlap(&second), "no further entry is logged");
        assert!(writer.apply(&mut second));
        writer.answer(second, tokio::time::Instant::now());
        assert_eq!(ticket.await.expect_err("it failed").reason(), Reason::OutcomeUnknown);
        assert_eq!(fixture.replica.state().applied(), applied);
    });
}
