//! Tests the lease commands on one shard's rows, with a manual clock.

use std::sync::Arc;

use kvstore_core::command::{
    Change, ChangeLogUpdate, Command, CommitDecision, EntryRules, Operation, Outcome, Prepare, Txn,
    TxnId, TxnStep, TxnStepResult, Update,
};
use kvstore_core::types::{Key, RequestId, ShardId, Value};
use kvstore_storage::engine::memory::MemoryEnvironment;
use kvstore_storage::engine::{Direction, Durability, Environment as _, KeyRange, StorageEngine};

use super::super::record::document_key;
use super::super::{EventKind, ShardHeader, apply_entry, decode_events, read_changes};
use super::rows::{Timer, lease_count, lease_of, scan_timers};
use super::*;

const ID: LeaseId = LeaseId::MIN;
const LONG_MS: u64 = 3_600_000;

struct Shard {
    engine: Arc<dyn StorageEngine>,
    now: Timestamp,
}

impl Shard {
    /// Returns the home of the lease [`ID`].
    fn with_lease(ttl: u32) -> Self {
        let engine = MemoryEnvironment::new().open("shard").expect("opens");
        let shard = Self { engine, now: Timestamp::from_millis(1_000_000) };
        let start = ChangeLogUpdate { from: 0, expiring: Vec::new(), is_whole: true };
        shard.apply(Change::History(start));
        assert_eq!(shard.run(grant(ID, ttl)), LeaseOutcome::Granted(ID));
        shard
    }

    fn apply(&self, command: impl Into<Command>) -> Outcome {
        let head = ShardHeader::read(&*self.engine).expect("reads");
        let effect = apply_entry(
            &*self.engine,
            &head,
            self.now,
            EntryRules::Version4,
            [command.into()].iter(),
        );
        let mut effect = effect.expect("applies");
        self.engine.write(&effect.batch, Durability::None).expect("writes");
        effect.outcomes.remove(0)
    }

    fn run(&self, command: LeaseCommand) -> LeaseOutcome {
        match self.apply(Change::Lease(command)) {
            Outcome::Lease(outcome) => *outcome,
            other => panic!("{other:?}"),
        }
    }

    fn attach(&self, keys: std::ops::Range<u32>) {
        self.apply(Change::Txn(Box::new(leased_puts(keys))));
    }

    fn pass(&mut self, millis: u64) {
        self.now = self.now.saturating_add(Duration::from_millis(millis));
    }

    fn expire(&self, serving_ms: u64) -> LeaseOutcome {
        self.run(LeaseCommand::Expire { ids: vec![ID], at: self.now, serving_ms })
    }

    fn renew(&self) -> bool {
        let renewed = self.run(LeaseCommand::Renew { ids: vec![ID], user: LeaseUser::Any });
        renewed == LeaseOutcome::Renewed { ended: Vec::new() }
    }

    fn revoke(&self) -> LeaseOutcome {
        self.run(LeaseCommand::Revoke { id: ID, user: LeaseUser::Any })
    }

    fn is_live(&self) -> bool {
        lease_of(&*self.engine, ID).expect("reads").is_some()
    }

    fn has(&self, number: u32) -> bool {
        self.engine.get(&document_key(key(number).as_bytes())).expect("reads").is_some()
    }

    fn timer(&self) -> Timer {
        let mut timers = Vec::new();
        let scanned = scan_timers(&*self.engine, Timestamp::BEGINNING, |timer| {
            timers.push(timer);
            true
        });
        scanned.expect("reads");
        assert_eq!(timers.len(), 1);
        timers[0]
    }

    fn lease_rows(&self) -> usize {
        let rows = self.engine.scan(KeyRange::new(&LEASE, Some(&END)), Direction::Forward);
        let mut rows = rows.expect("reads");
        std::iter::from_fn(|| rows.next().expect("reads").map(drop)).count()
    }

    fn last_events(&self) -> Vec<EventKind> {
        let changes = read_changes(&*self.engine, 1, usize::MAX).expect("reads").expect("retained");
        let events = decode_events(changes.rows.last().expect("a change")).expect("decodes");
        events.into_iter().map(|event| event.kind).collect()
    }
}

fn key(number: u32) -> Key {
    Key::new(format!("{number:05}")).expect("a key")
}

fn grant(id: LeaseId, ttl: u32) -> LeaseCommand {
    let ttl = TtlSeconds::new(ttl).expect("positive");
    LeaseCommand::Grant { id, ttl, owner: "ada".to_owned(), leases_max: 2 }
}

fn leased_puts(keys: std::ops::Range<u32>) -> Txn {
    let (value, lease) = (Value::Json("1".into()), LeaseRef::new(ID, LeaseUser::Any));
    let update = Update::PutLeased { value, lease };
    let put = |key| Operation::Update { key, if_version: None, update: Box::new(update.clone()) };
    Txn { operations: keys.map(key).map(put).collect(), ..Txn::default() }
}

const fn progress(ended: u64, backlog: LeaseBacklog) -> LeaseOutcome {
    LeaseOutcome::Progress { ended, backlog }
}

#[test]
fn expiry_atomically_removes_only_the_keys_that_are_still_attached() {
    let mut shard = Shard::with_lease(5);
    shard.attach(0..3);
    shard.apply(Change::PutMany {
        entries: vec![(key(1), Value::Json("2".into()))],
        ttl: None,
        part_of: None,
    });
    shard.pass(5_000);
    assert_eq!(shard.expire(LONG_MS), progress(0, LeaseBacklog::Empty));
    shard.pass(10);
    assert_eq!(shard.expire(LONG_MS), progress(1, LeaseBacklog::Empty));
    assert_eq!([0, 1, 2].map(|number| shard.has(number)), [false, true, false]);
    assert_eq!(shard.last_events(), [EventKind::Expired, EventKind::Expired]);
    assert_eq!(shard.lease_rows(), 0);
    assert!(!shard.renew());
}

#[test]
fn delayed_expiry_does_not_end_a_lease_that_was_renewed_after_its_deadline() {
    let mut shard = Shard::with_lease(5);
    shard.pass(6_000);
    let (at, timer) = (shard.now, shard.timer());
    assert!(shard.renew());
    assert_eq!(shard.timer(), timer, "a renewal writes only the lease row");
    shard.pass(6_000);
    shard.run(LeaseCommand::Expire { ids: vec![ID], at, serving_ms: LONG_MS });
    assert!(shard.is_live());
}

#[test]
fn grace_periods_are_limited_in_length_and_number() {
    let mut shard = Shard::with_lease(100);
    for _ in 0..2 {
        assert!(shard.renew());
        shard.pass(LONG_MS);
        for _ in 0..GRACES_MAX {
            shard.expire(1_000);
            shard.pass(29_000);
            assert_eq!(shard.timer().due, shard.now);
        }
    }
    assert_eq!(shard.expire(0), progress(1, LeaseBacklog::Empty));
}

#[test]
fn grants_are_bounded_and_a_retry_does_not_bring_back_an_ended_lease() {
    let shard = Shard::with_lease(u32::MAX);
    assert!(shard.timer().due.saturating_since(shard.now) <= Duration::from_mins(1));
    assert_eq!(shard.run(grant(ID, 5)), LeaseOutcome::IdTaken);
    let attempt = |id, ttl| {
        let change = Change::Lease(grant(id, ttl));
        shard.apply(Command { change, request_id: RequestId::new("a"), attribution: None })
    };
    let (second, third) = (ID.saturating_add(1), ID.saturating_add(2));
    let granted = attempt(second, 5);
    assert_eq!(shard.run(grant(third, 5)), LeaseOutcome::TooMany);
    shard.run(LeaseCommand::Revoke { id: second, user: LeaseUser::Any });
    assert_eq!(attempt(third, 5), granted);
    assert_eq!(attempt(third, 6), Outcome::RequestIdReused);
    assert_eq!(lease_count(&*shard.engine).expect("reads"), 1);
}

#[test]
fn large_lease_ends_at_once_and_loses_its_keys_in_steps() {
    let mut shard = Shard::with_lease(5);
    shard.attach(0..2_001);
    assert_eq!(shard.revoke(), progress(1, LeaseBacklog::Ready));
    assert!(!shard.renew() && !shard.has(1_999) && shard.has(2_000));
    assert_eq!(shard.revoke(), progress(0, LeaseBacklog::Empty));
    assert_eq!(shard.last_events(), [EventKind::Deleted]);
    shard.expire(LONG_MS);
    assert!(shard.timer().is_revoked, "other shards may still have keys");
    shard.pass(1_000);
    shard.expire(LONG_MS);
    assert_eq!(shard.lease_rows(), 0);
}

#[test]
fn revocation_waits_for_a_prepared_put() {
    let shard = Shard::with_lease(5);
    let step = |step| shard.apply(Change::txn_step(step));
    let (id, home, not_after, part) = (TxnId(1), ShardId(1), Timestamp::NEVER, leased_puts(0..1));
    let prepared = step(TxnStep::Prepare(Prepare { id, age: 1, home, not_after, part }));
    let Outcome::TxnStep(prepared) = prepared else { panic!("{prepared:?}") };
    let TxnStepResult::Prepared { vote, .. } = *prepared else { panic!("{prepared:?}") };
    assert_eq!(shard.revoke(), progress(1, LeaseBacklog::Blocked));
    step(TxnStep::Finish {
        id,
        decided: Some(CommitDecision { succeeded: true, vote, positions: Vec::new() }),
    });
    assert!(shard.has(0));
    assert_eq!(shard.revoke(), progress(0, LeaseBacklog::Empty));
    assert!(!shard.has(0));
}

#[test]
fn members_of_deleted_keys_do_not_accumulate() {
    let shard = Shard::with_lease(1_000);
    shard.attach(0..1);
    for round in 1..20 {
        let keys = round * 100..(round + 1) * 100;
        shard.attach(keys.clone());
        shard.apply(Change::DeleteMany { keys: keys.map(key).collect(), upto: None });
        if shard.timer().due <= shard.now {
            shard.expire(LONG_MS);
        }
        assert!(shard.lease_rows() < 300 && shard.has(0));
    }
    shard.revoke();
    assert!(!shard.has(0));
}

#[test]
fn postponement_applies_only_to_the_timer_that_the_leader_read() {
    let shard = Shard::with_lease(5);
    let due = shard.timer().due;
    for wait_ms in [7_000, 9_000] {
        shard.run(LeaseCommand::Postpone(vec![Postponement { id: ID, due, wait_ms }]));
    }
    assert_eq!(shard.timer().due.saturating_since(shard.now), Duration::from_secs(7));
}
