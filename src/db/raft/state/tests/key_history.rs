//! Tests that every kind of change enters the key history, and the commands that maintain it.

use kvstore_core::cluster::history_time::in_epoch;
use kvstore_core::command::{
    Attribution, AttributionFields, CommitDecision, EntryRules, KeyHistoryCommand, LeaseCommand,
    LeaseRef, LeaseUser, Operation, Predicate, Prepare, Split, Txn, TxnId, TxnStep, TxnStepResult,
    Update, encode_proposal_with,
};
use kvstore_core::types::ShardId;

use super::super::long_entries::LimitedReader;
use super::determinism::apply_now;
use super::updates::{self, LEASE, command, json, key, only, txn};
use super::*;
use crate::injected_bugs::{self, Bug};
use crate::state_machine::apply_entry;
use crate::state_machine::disk_cost::may_rewrite;
use crate::state_machine::key_history::rows::{
    Timeline, VersionRow, read_timeline, read_version, version_key,
};
use crate::state_machine::key_history::tests::{assert_consistent, policy};
use crate::state_machine::locks::{CommitNotice, Verdict};
use crate::state_machine::memory::MemoryPlan;

/// The wall time of attributed writes, which is far from the shard's clock.
const WALL: u64 = 5_000;

struct Shard {
    state: Arc<ReplicaState>,
    elapsed_ms: u64,
}

impl Shard {
    fn new() -> Self {
        let state = open(&(Arc::new(MemoryEnvironment::new()) as _), &LogStub::new());
        Self { state, elapsed_ms: 0 }
    }

    fn with_policy() -> Self {
        let shard = Self::new();
        shard.apply(&[enable("k", 20)]);
        shard
    }

    fn now(&self) -> Timestamp {
        Timestamp::from_millis(NOON + self.elapsed_ms)
    }

    /// Applies one entry, and returns its last outcome.
    fn apply(&self, commands: &[Command]) -> Outcome {
        let proposal = encode_proposal_with(self.now(), EntryRules::Version5, commands.iter());
        let entry = entry(next(&self.state), EntryPayload::Normal(proposal));
        let outcomes = apply_now(&self.state, &[entry]).expect("applies");

        assert_consistent(&*self.state.engine());
        outcomes[0].0.last().cloned().expect("an outcome")
    }

    fn wait(&mut self, seconds: u64) {
        self.elapsed_ms += 1_000 * seconds;
        self.apply(&[Change::Tick.into()]);
    }

    /// Prepares `part` as the user ada, and returns the step that commits it.
    fn prepare(&self, part: Txn) -> Command {
        let Outcome::TxnStep(result) = self.apply(&[prepare(part)]) else { panic!("rejected") };
        let TxnStepResult::Prepared { vote, .. } = *result else { panic!("not prepared") };

        let decided = Some(CommitDecision { succeeded: true, vote, positions: Vec::new() });
        Change::txn_step(TxnStep::Finish { id: TxnId(1), decided }).into()
    }

    fn reconcile(&self, records_values: bool) -> Command {
        KeyHistoryCommand::Reconcile { keys: vec![key()], time: self.now(), records_values }.into()
    }

    /// Lets `k` expire while the shard records nothing.
    fn expire_while_closed(&mut self) {
        self.apply(&[put("k", "1", 1)]);
        let steps = [Split::Begin { attempt: 1 }, Split::Close { attempt: 1 }];
        self.apply(&steps.map(|step| Change::Split(step).into()));
        self.wait(2);

        assert_eq!(self.apply(&[self.reconcile(false)]), Outcome::Closed);
        self.apply(&[Change::Split(Split::Begin { attempt: 2 }).into()]);
    }

    fn timeline(&self) -> Timeline {
        read_timeline(&*self.state.engine(), 1, b"k").expect("reads")
    }

    fn rows(&self) -> Vec<VersionRow> {
        let read = |version| read_version(&*self.state.engine(), 1, b"k", version).expect("reads");
        self.timeline().entries.iter().map(|it| read(it.version).expect("is listed")).collect()
    }

    /// Returns the operation, the value and the user of each version of `k`.
    fn history(&self) -> Vec<String> {
        let describe = |row: &VersionRow| {
            let value = row.value.as_ref().map_or(&b"-"[..], |value| &value.bytes()[..]);
            let user = row.attribution.fields().user;
            format!("{:?} {} {user}", row.operation, value.escape_ascii()).trim_end().to_owned()
        };
        self.rows().iter().map(describe).collect()
    }

    fn logged_changes(&self) -> u64 {
        self.state.history().expect("a policy starts the change log").next
    }
}

pub(super) fn enable(prefix: &str, versions: u32) -> Command {
    let policies = vec![policy(1, prefix, versions)];
    KeyHistoryCommand::SetCatalog(HistoryCatalog {
        generation: 1,
        policies,
        ..HistoryCatalog::default()
    })
    .into()
}

pub(super) fn by(user: &str, command: impl Into<Command>) -> Command {
    let time = Timestamp::from_millis(WALL);
    let fields = AttributionFields { user, comment: "why", ..AttributionFields::at(time) };
    Command { attribution: Some(Attribution::new(fields)), ..command.into() }
}

fn prepare(part: Txn) -> Command {
    let prepare =
        Prepare { id: TxnId(1), age: 1, home: ShardId(0), not_after: Timestamp::NEVER, part };
    by("ada", Change::txn_step(TxnStep::Prepare(prepare)))
}

fn delete() -> Command {
    Change::Delete { key: key(), if_version: None }.into()
}

fn purge() -> Command {
    KeyHistoryCommand::Purge { key: key() }.into()
}

fn documents_of(count: usize, bytes: usize) -> Vec<(Key, Value)> {
    let value = Value::Raw(vec![0; bytes].into());
    (0..count).map(|it| (Key::new(format!("k{it}")).expect("a key"), value.clone())).collect()
}

#[test]
fn each_write_is_recorded_once_with_its_user() {
    let shard = Shard::with_policy();
    shard.apply(&[
        by("ada", put_once("id", "k", "1")),
        by("retry", put_once("id", "k", "1")),
        by("bob", command(txn(updates::add(None, 0)))),
        by("touch", command(txn(updates::touch(60)))),
        command(txn(updates::merge("[]", false))),
        by("mismatch", Change::Delete { key: key(), if_version: Some(Version(99)) }),
        by("cy", delete()),
        by("absent", delete()),
        by("di", Change::PutMany { entries: vec![(key(), json("3"))], ttl: None, part_of: None }),
        by("ed", Change::DeleteMany { keys: vec![key()], upto: None }),
    ]);

    assert_eq!(
        shard.history(),
        ["Put 1 ada", "Add 2 bob", "Patch []", "Delete - cy", "Put 3 di", "Delete - ed"]
    );
    assert_eq!(shard.rows()[2].ttl, TtlSeconds::new(60));
}

#[test]
fn expiry_has_its_own_version_and_the_time_at_which_the_ttl_elapsed() {
    let mut shard = Shard::with_policy();
    shard.apply(&[by("ada", put("k", "1", 2)), put("uncovered", "1", 2)]);
    shard.elapsed_ms = 7_000;

    assert_eq!(shard.apply(&[by("bob", put("k", "2", 0))]), Outcome::Put { version: Version(4) });
    assert_eq!(shard.history(), ["Put 1 ada", "Expire -", "Put 2 bob"]);
    assert_eq!(shard.timeline().entries[1].time.as_millis(), WALL + 2_000);
}

/// Returns the history time of the wall time `millis` in the first epoch.
fn history_time(millis: u64) -> Timestamp {
    in_epoch(1, Timestamp::from_millis(millis))
}

fn report(millis: u64) -> Command {
    KeyHistoryCommand::AdvanceClock(history_time(millis)).into()
}

#[test]
fn no_version_is_dated_before_an_earlier_change_of_its_shard() {
    let mut shard = Shard::with_policy();
    shard.apply(&[report(WALL + 70), by("late", put("k", "1", 2))]);

    // A restore or uncounted downtime lets the wall clock advance more than the shard's clock.
    shard.apply(&[report(WALL + 60_000)]);
    shard.wait(3);

    let Outcome::DetailedStep(prepared) =
        shard.apply(&[prepare(Txn::of_batch(vec![(key(), json("2"))], None))])
    else {
        panic!("it has no time")
    };
    let TxnStepResult::Prepared { vote, .. } = prepared.result else { panic!("not prepared") };
    assert_eq!(prepared.time, Some(history_time(WALL + 62_000)));
    let verdict = Verdict { succeeded: true, time: Some(history_time(WALL + 99_000)) };
    let notice = CommitNotice { verdict, votes: vec![(ShardId(1), vote)], positions: Vec::new() };
    shard.apply(&[
        CommitNotice::finish_command(TxnId(1), ShardId(1), Some(&notice)),
        by("bob", delete()),
    ]);

    let times: Vec<_> = shard.rows().iter().map(|row| row.attribution.fields().time).collect();
    assert_eq!(times, [70, 62_000, 99_000, 99_000].map(|it| history_time(WALL + it)));
    assert_eq!(shard.history(), ["Put 1 late", "Expire -", "Put 2 ada", "Delete - bob"]);
}

#[test]
fn clock_and_touches_have_a_fixed_encoding() {
    let shard = Shard::with_policy();
    shard.apply(&[report(WALL), by("ada", put("k", "1", 0))]);
    let untouched = shard.timeline().encode();
    shard.apply(&[by("ada", command(txn(updates::touch(60))))]);

    let touch = b"\x00\x88\xa7\x80\x80\x80\x80\x04\x3c";
    assert_eq!(shard.timeline().encode(), [&untouched[..], touch].concat());

    let offset = WALL.wrapping_sub(NOON).to_le_bytes();
    let clock = shard.state.engine().get(b"\x00I").expect("reads").expect("the clock's row");
    assert_eq!(clock.value, [*b"\x88\x13\0\0\0\x10\0\0", offset, offset].concat());
}

#[test]
fn oldest_touches_merge_into_the_longer_lifetime() {
    let shard = Shard::with_policy();
    shard.apply(&[report(WALL), put("k", "1", 0)]);
    for ttl in [50, 90, 90, 10, 11, 12, 13, 14, 15, 16, 17, 18] {
        shard.apply(&[command(txn(updates::touch(ttl)))]);
    }

    let ttls: Vec<_> =
        shard.timeline().touches.iter().filter_map(|it| it.ttl).map(TtlSeconds::get).collect();
    assert_eq!(ttls, [90, 11, 12, 13, 14, 15, 16, 17, 18]);
}

#[test]
fn ended_lease_is_recorded_with_the_user_who_revoked_it() {
    let revoke = LeaseCommand::Revoke { id: LEASE, user: LeaseUser::Any };
    let expire = LeaseCommand::Expire { ids: vec![LEASE], at: Timestamp::NEVER, serving_ms: 9_000 };
    for (end, expected) in [
        (by("bob", Change::Lease(revoke)), "LeaseEnd - bob"),
        (Change::Lease(expire).into(), "LeaseEnd -"),
    ] {
        let mut shard = Shard::with_policy();
        let owner = String::new();
        let grant = LeaseCommand::Grant { id: LEASE, ttl: TtlSeconds::MIN, owner, leases_max: 1 };
        let lease = LeaseRef { id: LEASE, user: LeaseUser::Any, is_verified: false };
        let attach = command(txn(Update::PutLeased { value: json("1"), lease }));
        shard.apply(&[Change::Lease(grant).into(), attach]);

        shard.wait(2);
        shard.apply(&[end]);
        assert_eq!(shard.history(), ["Put 1", expected]);
        assert_eq!(shard.rows()[0].lease, Some(LEASE));
    }
}

#[test]
fn intent_is_recorded_even_if_it_is_older_than_the_policy_and_its_ttl() {
    let run = || {
        let mut shard = Shard::new();
        let finish = shard.prepare(txn(updates::add(None, 1)));
        shard.apply(&[enable("k", 20)]);
        shard.wait(2);
        shard.apply(&[finish]);
        shard.history()
    };

    assert_eq!(run(), ["Add 1 ada", "Expire -"]);
    assert_eq!(injected_bugs::with(Bug::UnrecordedIntent, run), ["Expire -"]);
    assert_eq!(injected_bugs::with(Bug::UnattributedIntent, run), ["Put 1", "Expire -"]);
    assert_eq!(injected_bugs::with(Bug::UnrecordedExpiry, run), ["Add 1 ada"]);
}

#[test]
fn finish_records_deletes_and_suspended_expiry_but_no_touch() {
    for (part, expected) in [
        (only(Operation::Delete { key: key() }), &["Existing 1", "Delete - ada"][..]),
        (updates::testing(Predicate::Exists(true), 1), &["Existing 1", "Expire -"]),
        (txn(updates::touch(1)), &["Existing 1", "Expire -"]),
        (txn(updates::touch(60)), &["Existing 1"]),
    ] {
        let mut shard = Shard::new();
        shard.apply(&[put("k", "1", 1), enable("k", 20)]);
        let finish = shard.prepare(part);
        shard.apply(&[shard.reconcile(true)]);

        shard.wait(2);
        shard.apply(&[finish]);
        assert_eq!(shard.history(), expected);
        assert_eq!(shard.rows()[0].ttl, TtlSeconds::new(1));
    }
}

#[test]
fn backfill_is_idempotent_and_makes_the_expiry_of_an_old_key_visible() {
    let mut shard = Shard::new();
    shard.apply(&[put("k", "1", 1), enable("k", 20), shard.reconcile(false)]);
    assert!(shard.history().is_empty());

    let changes = shard.logged_changes();
    shard.apply(&[shard.reconcile(true), shard.reconcile(true)]);
    assert_eq!(shard.logged_changes(), changes + 1);

    shard.wait(1);
    assert_eq!(shard.history(), ["Existing 1", "Expire -"]);
}

#[test]
fn backfill_step_stops_after_large_values() {
    let shard = Shard::new();
    let entries = documents_of(5, 300_000);
    let keys = entries.iter().map(|(key, _)| key.clone()).collect();
    shard.apply(&[Change::PutMany { entries, ttl: None, part_of: None }.into(), enable("k", 20)]);

    let step = KeyHistoryCommand::Reconcile { keys, time: shard.now(), records_values: true };
    assert_eq!(shard.apply(&[step.into()]), Outcome::Reconciled { done: 2 });
}

#[test]
fn missing_removal_of_a_locked_key_precedes_its_intent() {
    let mut shard = Shard::with_policy();
    shard.expire_while_closed();

    let finish = shard.prepare(only(Operation::Put { key: key(), value: json("2"), ttl: None }));
    shard.apply(&[shard.reconcile(false), finish]);
    assert_eq!(shard.history(), ["Put 1", "Expire -", "Put 2 ada"]);
}

#[test]
fn history_is_bounded_by_count_and_age() {
    let mut shard = Shard::with_policy();
    shard.apply(&vec![put("k", "1", 0); 30]);
    assert_eq!(shard.history().len(), 20);
    assert!(shard.timeline().is_truncated);

    shard.apply(&[enable("k", 2), delete()]);
    assert_eq!(shard.history().len(), 19, "a write drops at most two versions");

    shard.wait(9);
    shard.apply(&[shard.reconcile(false)]);
    assert_eq!(shard.history(), ["Put 1", "Delete -"]);

    shard.wait(1);
    shard.apply(&[shard.reconcile(false)]);
    assert_eq!(shard.timeline(), Timeline::default());
}

#[test]
fn purge_leaves_the_newest_version_without_its_comment() {
    let mut shard = Shard::with_policy();
    let outcome = shard.apply(&[put("k", "1", 0), by("ada", put("k", "2", 0)), purge()]);

    assert_eq!(outcome, Outcome::Purged { count: 1 });
    assert_eq!(shard.history(), ["Put 2 ada"]);
    assert_eq!(shard.rows()[0].attribution.fields().comment, "");
    assert!(shard.timeline().is_truncated);

    shard.expire_while_closed();
    assert_eq!(shard.apply(&[purge()]), Outcome::Purged { count: 2 });
    assert_eq!(shard.history(), ["Expire -"]);
}

#[test]
fn disabling_deletes_the_rows_and_an_older_catalog_is_ignored() {
    let shard = Shard::with_policy();
    let disable = KeyHistoryCommand::SetCatalog(HistoryCatalog {
        generation: 2,
        policies: vec![],
        ..HistoryCatalog::default()
    });

    shard.apply(&[put("k", "1", 0), disable.into(), enable("k", 20), put("k", "2", 0)]);
    assert!(shard.history().is_empty());
}

#[test]
fn only_the_backfill_needs_free_disk_space() {
    let shard = Shard::new();
    for command in [by("ada", delete()), enable("k", 2), purge(), shard.reconcile(false)] {
        assert!(command.is_delete() && !may_rewrite(&command, EntryRules::Version5));
    }
    assert!(!shard.reconcile(true).is_delete());
}

#[test]
fn put_reads_only_its_timeline_and_can_be_staged_after_a_put_of_the_same_key() {
    let shard = Shard::with_policy();
    let state = &shard.state;
    shard.apply(&[put("k", "1", 0), put("uncovered", "1", 0)]);

    for (key, expected) in [("uncovered", 0), ("k", shard.timeline().encode().len())] {
        let commands = [put(key, "2", 0)];
        let engine = state.engine();
        let reader = LimitedReader::new(&*engine, usize::MAX);
        apply_entry(&reader, &state.head(), shard.now(), state.rules(), commands.iter())
            .expect("applies");
        assert_eq!(reader.bytes(), expected);

        let refuse = |_, error| panic!("{error}");
        let (staged, _) =
            state.stage_commands(shard.now(), &mut commands.to_vec(), std::slice::from_ref, refuse);
        assert!(state.stage_after(&staged, shard.now(), commands.iter()).is_some());
    }
}

#[test]
fn history_counts_against_the_entry_limit_except_for_plain_puts() {
    let outcomes = |prefix, commands: &[Command]| {
        let shard = Shard::new();
        shard.apply(&[enable(prefix, 20)]);

        let plan = MemoryPlan::Measured { part_bytes: 4 << 20, bytes_max: usize::MAX };
        let run =
            shard.state.execute_dry(shard.now(), EntryRules::Version5, Some(plan), commands.iter());
        run.expect("applies").effect.outcomes
    };

    let batch =
        [Change::PutMany { entries: documents_of(70, 1 << 20), ttl: None, part_of: None }.into()];
    assert_eq!(outcomes("other", &batch), [Outcome::put_many(70)]);
    assert_eq!(outcomes("k", &batch), [Outcome::TooLarge]);

    // The batch writes 120 MiB, the Prepare step 5 MiB, and its Finish step 5 MiB of history.
    let batch = Change::PutMany { entries: documents_of(60, 1 << 20), ttl: None, part_of: None };
    let part = Txn::of_batch(documents_of(5, 1 << 20), None);
    assert_eq!(outcomes("k", &[batch.into(), prepare(part)])[1], Outcome::Deferred);

    let puts = vec![put("k", &"1".repeat(1 << 20), 0); 50];
    assert!(outcomes("k", &puts).iter().all(|outcome| matches!(outcome, Outcome::Put { .. })));
}

#[tokio::test]
async fn snapshot_carries_the_history_and_the_replica_check_covers_it() {
    let checked_hash = |state: &ReplicaState| {
        let mut receiver = state.hasher_at_check(1);
        let check = entry(next(state), proposal(NOON, Change::Check { id: 1 }.into()));
        apply_now(state, &[check]).expect("applies");

        let mut hasher = receiver.try_recv().expect("was captured").expect("a view");
        while hasher.step().expect("reads").is_some() {}
        hasher.finish()
    };

    for kind in KINDS {
        let mut disks = Disks::new(kind, 1);
        let [leader, follower] = [0, 1]
            .map(|node| Shard { state: open(&disks.open(node), &LogStub::new()), elapsed_ms: 0 });
        leader.apply(&[enable("k", 20), by("ada", put("k", "1", 0))]);

        let directory = disks.new_directory();
        SnapshotData::Current(Arc::clone(&leader.state)).checkpoint(&directory).expect("copies");
        let (meta, data) = follower.state.stage(&directory).expect("is intact");
        let mut machine = StateMachine::new(Arc::clone(&follower.state));
        machine.install_snapshot(&meta, data).await.expect("installs");

        leader.apply(&[delete()]);
        follower.apply(&[delete()]);
        assert_eq!(follower.history(), ["Put 1 ada", "Delete -"]);
        assert_eq!(checked_hash(&follower.state), checked_hash(&leader.state));

        let mut damage = WriteBatch::new();
        damage.delete(&[&version_key(1, b"k", Version(1))]);
        follower.state.engine().write(&damage, Durability::None).expect("writes");
        assert_ne!(checked_hash(&follower.state), checked_hash(&leader.state));
    }
}
