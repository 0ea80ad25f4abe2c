//! Tests of durability on a standalone node: acknowledgements, reads, full queues, clients that
//! cancel, and full or failing disks. Some tests block a sync and inspect the shard before it
//! completes.

use std::task::{Context, Waker};

use super::*;

/// Polls the future once, and returns true if it is ready.
fn is_ready<F: Future>(future: F) -> bool {
    let mut future = std::pin::pin!(future);
    future.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready()
}

/// A 1 MiB value. All copies share one buffer.
fn mebibyte() -> Value {
    static BYTES: LazyLock<Bytes> = LazyLock::new(|| vec![7; 1 << 20].into());
    Value::Raw(BYTES.clone())
}

fn put_mebibyte(name: &str) -> Change {
    Change::Put { key: key(name), value: mebibyte(), ttl: None, if_version: None }
}

/// Proposes a put and blocks its sync, which also blocks all later commands.
fn park(bench: &Bench, name: &str) -> Ticket {
    bench.files.hold();
    let ticket = bench.propose(put(name, "1"));
    bench.files.wait_for_sync();
    ticket
}

#[test]
fn write_is_visible_and_acknowledged_only_after_its_sync() {
    let bench = Bench::new();
    let mut ticket = park(&bench, "k");
    assert_eq!(bench.text("k"), None, "an unsynced write is not visible");
    assert!(!is_ready(&mut ticket));
    bench.files.release();
    assert_eq!(wait(ticket).expect("is applied"), Outcome::Put { version: Version(1) });
    assert_eq!(bench.text("k").as_deref(), Some("1"));
}

#[test]
fn unsynced_write_is_answered_without_a_sync() {
    let bench = Bench::with(Level::Buffered);
    let syncs = bench.files.syncs();
    bench.put("k", "1");
    assert_eq!(bench.files.syncs(), syncs);
}

#[test]
fn commands_queued_during_a_sync_form_one_ordered_group_commit() {
    let bench = Bench::new();
    let syncs = bench.files.syncs();
    let mut tickets = vec![park(&bench, "first")];
    tickets.extend((0..1_000).map(|number| bench.propose(put("k", &number.to_string()))));
    bench.files.release();
    for (number, ticket) in tickets.into_iter().enumerate() {
        let version = Version(number as u64 + 1);
        assert_eq!(wait(ticket).expect("is applied"), Outcome::Put { version });
    }
    assert_eq!(bench.text("k").as_deref(), Some("999"));
    assert_eq!(bench.files.syncs(), syncs + 2, "one sync for each round");
}

#[test]
fn full_queue_rejects_commands_without_applying_them() {
    let bench = Bench::new();
    let parked = park(&bench, "parked");
    let mut tickets = Vec::new();
    let refused = loop {
        let name = tickets.len().to_string();
        match bench.shard().propose_command(put_mebibyte(&name).into()) {
            Ok(ticket) => tickets.push(ticket),
            Err(error) => break error,
        }
        assert!(tickets.len() <= BUDGET_BYTES >> 20, "it is bounded");
    };
    assert_eq!(refused.reason(), Reason::Overloaded);
    assert!(refused.retry_after().is_some());
    assert!(refused.message().contains(&BUDGET_BYTES.to_string()), "{refused}");
    assert_eq!(tickets.len(), 55, "seven eighths of the budget, in mebibytes with their overhead");
    assert!(
        bench.shard().propose_command(delete("small").into()).is_ok(),
        "a small command still fits"
    );
    bench.files.release();
    wait(parked).expect("is applied");
    let accepted = tickets.len();
    for ticket in tickets {
        wait(ticket).expect("accepted commands are applied");
    }
    assert_eq!(bench.text(&accepted.to_string()), None, "the rejected command is not applied");
    bench.run(put_mebibyte("again"));
}

#[test]
fn command_larger_than_the_budget_is_accepted_by_an_empty_queue() {
    let bench = Bench::new();
    let entries = (0..65).map(|number| (key(&number.to_string()), mebibyte())).collect();
    let outcome = bench.run(Change::PutMany { entries, ttl: None, part_of: None });
    assert_eq!(outcome, Outcome::PutMany { count: 65 });
}

#[test]
fn command_cancelled_while_queued_is_reported_as_not_applied() {
    let bench = Bench::new();
    let running = park(&bench, "running");
    let queued = bench.propose(put("queued", "1"));
    assert_eq!(queued.give_up().reason(), Reason::Overloaded);
    assert_eq!(queued.give_up().reason(), Reason::OutcomeUnknown, "only one cancel succeeds");
    assert_eq!(running.give_up().reason(), Reason::OutcomeUnknown);
    bench.files.release();
    assert_eq!(wait(running).expect("it was too late"), Outcome::Put { version: Version(1) });
    assert_eq!(bench.run(put("x", "1")), Outcome::Put { version: Version(2) });
    assert_eq!(bench.text("queued"), None);
}

#[test]
fn dropping_a_ticket_cancels_a_queued_command() {
    let bench = Bench::new();
    let running = park(&bench, "running");
    let queued = bench.propose(put("queued", "1"));
    drop(queued);
    drop(running);
    bench.files.release();
    bench.put("x", "1");
    assert_eq!((bench.text("queued"), bench.text("running").as_deref()), (None, Some("1")));
}

#[test]
fn failed_sync_leaves_outcome_unknown_and_shard_read_only() {
    let bench = Bench::new();
    bench.put("safe", "1");
    let lost = park(&bench, "lost");
    let queued = bench.propose(put("queued", "1"));
    bench.files.break_disk();
    bench.files.release();
    assert_eq!(wait(lost).expect_err("the sync failed").reason(), Reason::OutcomeUnknown);
    assert_eq!(wait(queued).expect_err("refused").reason(), Reason::ReadOnly);
    let refused = wait(bench.propose(put("later", "1"))).expect_err("refused");
    assert_eq!(refused.reason(), Reason::ReadOnly);
    // Reads never see writes that may not be on disk.
    assert_eq!(["lost", "queued", "later"].map(|key| bench.text(key)), [None, None, None]);
    assert_eq!(bench.text("safe").as_deref(), Some("1"), "reads still work");
    let failed = bench.shard().status().expect("it is here").group.failed;
    assert!(failed.is_some_and(|why| why.contains("broken")), "the status reports the failure");
}

#[test]
fn overlapped_entry_depends_on_its_own_sync() {
    let bench = Bench::new();
    let first = park(&bench, "first");
    let mut second = bench.propose(put("second", "1"));
    bench.files.release_one();
    wait(first).expect("the first entry does not wait for the second sync");
    bench.files.wait_for_sync();
    assert!(!is_ready(&mut second));
    assert_eq!(bench.text("second"), None, "an unsynced write is not visible");
    bench.files.break_disk();
    bench.files.release();
    assert_eq!(wait(second).expect_err("the sync failed").reason(), Reason::OutcomeUnknown);
    assert_eq!((bench.text("first").as_deref(), bench.text("second")), (Some("1"), None));
}

#[test]
fn full_disk_still_takes_deletes() {
    let bench = Bench::new();
    bench.put("k", "1");
    bench.put("l", "1");
    bench.files.fill(true);
    // Free space is sampled twice a second.
    let deadline = std::time::Instant::now() + DEADLINE;
    while wait(bench.propose(put("k", "2"))).is_ok() {
        assert!(std::time::Instant::now() < deadline, "puts are refused");
    }
    let parked = {
        bench.files.hold();
        let parked = bench.propose(delete("l"));
        bench.files.wait_for_sync();
        parked
    };
    // These commands form one group commit.
    let commands = [put("a", "1"), delete("k"), put_many(&[("b", "1")]), delete("none")];
    let tickets = commands.map(|change| bench.propose(change));
    bench.files.release();
    wait(parked).expect("is applied");
    let answers = tickets.map(|ticket| wait(ticket).map_err(|error| error.reason()));
    let deleted = |deleted| Ok(Outcome::Delete { deleted });
    let full = Err(Reason::DiskFull);
    assert_eq!(answers, [full.clone(), deleted(true), full, deleted(false)]);
    assert_eq!(["a", "b", "k", "l"].map(|key| bench.text(key)), [const { None }; 4]);
    bench.files.fill(false);
    while wait(bench.propose(put("a", "1"))).is_err() {
        assert!(std::time::Instant::now() < deadline, "puts succeed again");
    }
}

#[test]
fn stopped_shard_commits_what_is_queued_and_takes_no_more() {
    let mut bench = Bench::new();
    let running = park(&bench, "running");
    let queued = bench.propose(put("queued", "1"));
    let replica = bench.replica.take().expect("it runs");
    let stopping = std::thread::spawn(move || drop(replica));
    let deadline = std::time::Instant::now() + DEADLINE;
    let refused = loop {
        // Stopping closes the queue first. Until then, proposals are accepted.
        match bench.shard().propose_command(put("late", "1").into()) {
            Err(error) => break error,
            Ok(ticket) => drop(ticket),
        }
        assert!(std::time::Instant::now() < deadline, "it closes");
        std::thread::yield_now();
    };
    assert_eq!(refused.reason(), Reason::NotServing);
    bench.files.release();
    stopping.join().expect("it stops");
    for ticket in [running, queued] {
        wait(ticket).expect("is applied");
    }
    bench.reopen();
    assert_eq!((bench.text("queued").as_deref(), bench.text("late")), (Some("1"), None));
}
