//! Tests that the memory for an entry does not grow with the bytes that it writes, and that a
//! streamed entry is atomic.

use kvstore_core::cluster::{IndexCatalog, IndexDefinition};
use kvstore_core::command::etcd::{EtcdCommand, EtcdOperation, EtcdTxn, KeySpan};
use kvstore_core::command::{
    Condition, EntryRules, IndexCommand, LeaseUser, Predicate, Prepare, QuotaCommand, RecountStep,
    Txn, TxnId, TxnStep, encode_proposal_with,
};
use kvstore_core::types::ShardId;
use kvstore_storage::util::fs::RealFileSystem;

use super::determinism::apply_now;
use super::key_history::{by, enable};
use super::*;
use crate::injected_bugs::{self, Bug};
use crate::state_machine::key_history::rows::{
    Timeline, TimelineEntry, read_timeline, timeline_key,
};
use crate::state_machine::memory::may_exceed;
use crate::state_machine::quotas::testing::catalog;
use crate::test_allocator::allocations;

const MIB: usize = 1 << 20;

/// The memory of the node. Each costly entry writes more than half as much.
const NODE_BYTES: usize = 16 * MIB;

fn key(number: usize) -> Key {
    Key::new(format!("{number:0200}")).expect("a key")
}

fn command(change: Change) -> Command {
    Command::from(change)
}

fn batch(count: usize, text: &str, ttl: u32) -> Command {
    let value = Value::Json(text.to_owned().into());
    let entries = (0..count).map(|number| (key(number), value.clone())).collect();
    command(Change::PutMany { entries, ttl: TtlSeconds::new(ttl), part_of: None })
}

fn next_entry(state: &ReplicaState, rules: EntryRules, commands: &[Command]) -> [Entry; 1] {
    let proposal = encode_proposal_with(Timestamp::from_millis(NOON), rules, commands.iter());
    [entry(next(state), EntryPayload::Normal(proposal))]
}

fn try_apply(state: &ReplicaState, command: Command) -> bool {
    apply_now(state, &next_entry(state, EntryRules::Version5, &[command])).is_ok()
}

/// Uses real files, because simulated files would count as allocations.
fn on_disk(directory: &TempDir) -> Arc<dyn Environment> {
    let options = LsmOptions { log: false, threads: 0, cache_bytes: MIB, ..LsmOptions::new(1) };
    Arc::new(
        LsmEnvironment::open(Arc::new(RealFileSystem), directory.path(), options).expect("opens"),
    )
}

/// Checks that `costly` needs little memory after `setup`, and much memory without streaming.
fn assert_streamed(rules: EntryRules, setup: &[Command], costly: &[Command]) {
    let run = || {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let state = open_with_memory(&on_disk(&directory), NODE_BYTES);
        apply_now(&state, &next_entry(&state, rules, setup)).expect("applies");

        let entry = next_entry(&state, rules, costly);
        let (outcomes, allocated) = allocations(|| apply_now(&state, &entry).expect("applies"));
        (allocated.peak_bytes, (outcomes, hash(&state)))
    };

    let (streamed_bytes, streamed) = run();
    let (buffered_bytes, buffered) = injected_bugs::with(Bug::UnmeteredMemory, run);
    assert_eq!(streamed, buffered);
    assert!(streamed_bytes < NODE_BYTES / 8 * 3, "{streamed_bytes} bytes");
    assert!(buffered_bytes > NODE_BYTES / 2, "{buffered_bytes} bytes");
}

#[test]
fn index_rows_are_streamed() {
    let index = IndexDefinition::new("tags", "", &["each(/tags)".to_owned()], None).expect("valid");
    let catalog = IndexCatalog { generation: 1, indexes: [(1, Arc::new(index))].into() };
    let document = format!(r#"{{"tags":{:?}}}"#, (0..50).collect::<Vec<_>>());

    let setup = [IndexCommand::SetCatalog(catalog).into()];
    assert_streamed(EntryRules::Version5, &setup, &[batch(1_000, &document, 0)]);
}

/// The batch has the most keys and bytes that the default limits allow, and every timeline is full.
#[test]
fn largest_batch_with_history_and_its_expiry_fit_the_smallest_node() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let state = open_with_memory(&on_disk(&directory), 128 * MIB);
    let (limit, plan) = state.memory().admission().expect("a small node");
    assert!(try_apply(&state, enable("", 250)) && try_apply(&state, batch(250, "1", 0)));

    let entries = (1..=250).map(|number| {
        let time = Timestamp::from_millis(number * 3_600_000);
        TimelineEntry { version: Version(number), time, clock: time, is_removal: false, bytes: 500 }
    });
    let full = Timeline { entries: entries.collect(), ..Timeline::default() }.encode();
    let keys: Vec<_> =
        (0..10_000).map(|it| Key::new(format!("{it:0837}")).expect("a key")).collect();
    let mut timelines = WriteBatch::new();
    for key in &keys {
        timelines.put(&[&timeline_key(1, key.as_bytes())], &[&full], None);
    }
    state.engine().write(&timelines, Durability::None).expect("writes");

    let entries = keys.iter().map(|key| (key.clone(), Value::Json("1".into()))).collect();
    let costly =
        [by(&"u".repeat(512), Change::PutMany { entries, ttl: TtlSeconds::new(1), part_of: None })];
    assert!(may_exceed(costly.iter(), limit.bytes(), || state.head()));
    assert_eq!(state.find_overflow(Timestamp::from_millis(NOON), plan, costly.iter()), None);

    // The put reads a timeline that the expiry has dropped, so the entry must keep all of them.
    let last = &keys[9_999];
    let [costly] = costly;
    for (stamp, command) in [(NOON, costly), (NOON + 1_000, put(last.as_str(), "2", 0))] {
        let entry = [entry(next(&state), proposal(stamp, command))];
        let (_, allocated) = allocations(|| apply_now(&state, &entry).expect("applies"));
        println!("{allocated:?}");
        assert!(allocated.peak_bytes < limit.bytes());
    }

    let timeline = read_timeline(&*state.engine(), 1, last.as_bytes()).expect("reads");
    let removals: Vec<_> = timeline.entries[247..].iter().map(|it| it.is_removal).collect();
    assert_eq!(removals, [false, true, false]);
}

/// The batch has the most keys and bytes that the default limits allow, and each key is a tenant.
/// During a recount, the entry also keeps its documents, and such a node rejects the batch.
#[test]
fn largest_batch_with_a_quota_fits_the_smallest_node() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let state = open_with_memory(&on_disk(&directory), 128 * MIB);
    let (limit, plan) = state.memory().admission().expect("a small node");
    assert!(try_apply(&state, QuotaCommand::SetCatalog(catalog(1, &[("*/", 9, 9)])).into()));
    let last_step = RecountStep { pass: 1, ..RecountStep::default() };
    assert!(try_apply(&state, QuotaCommand::Recount(last_step).into()));

    let keys = (0..10_000).map(|it| Key::new(format!("{it:0836}/")).expect("a key"));
    let entries = keys.map(|key| (key, Value::Json("1".into()))).collect();
    let costly = Command::from(Change::PutMany { entries, ttl: TtlSeconds::new(1), part_of: None });
    let commands = std::iter::once(&costly);
    assert_eq!(state.find_overflow(Timestamp::from_millis(NOON), plan, commands), None);

    let entry = [entry(next(&state), proposal(NOON, costly))];
    let (_, allocated) = allocations(|| apply_now(&state, &entry).expect("applies"));
    println!("{allocated:?}");
    assert!(allocated.peak_bytes < limit.bytes());
}

#[test]
fn previous_values_of_a_range_delete_are_streamed() {
    let span = KeySpan::from_etcd(&[0], &[0]);
    let txn = EtcdTxn::of(EtcdOperation::Delete { span, returns_previous: false });
    let delete = EtcdCommand::Txn { txn, user: LeaseUser::Any }.into();

    assert_streamed(EntryRules::Etcd5, &[batch(100, &"1".repeat(100_000), 0)], &[delete]);
}

#[test]
fn values_of_locked_keys_are_streamed_even_if_the_entry_reads_them_again() {
    let exists = |key| Condition { key, test: Predicate::Exists(true) };
    let part = Txn { conditions: (0..100).map(key).map(exists).collect(), ..Txn::default() };
    let id = TxnId(1);
    let prepare = Prepare { id, age: 1, home: ShardId(0), not_after: Timestamp::NEVER, part };
    let steps = [TxnStep::Prepare(prepare), TxnStep::Finish { id, decided: None }];

    let costly = steps.map(|step| command(Change::txn_step(step)));
    assert_streamed(EntryRules::Version5, &[batch(100, &"1".repeat(100_000), 60)], &costly);
}

#[test]
fn scans_and_compactions_hold_one_huge_row_at_a_time() {
    const ROW_BYTES: usize = 3 * MIB;
    let directory = tempfile::tempdir().expect("a temporary directory");
    let environment = on_disk(&directory);
    let engine = environment.open("rows").expect("opens");
    for number in 1..=8 {
        let mut batch = WriteBatch::new();
        batch.put(&[&[number]], &[&vec![number; ROW_BYTES]], None);
        batch.delete(&[&[9]]);
        engine.write(&batch, Durability::Sync).expect("writes a table");
    }

    let check = |direction| {
        let mut scan = engine.scan(KeyRange::ALL, direction).expect("scans");
        let mut rows = 0;
        while let Some(row) = scan.next().expect("reads") {
            assert!(row.value == vec![row.key[0]; ROW_BYTES]);
            rows += 1;
        }
        assert_eq!(rows, 8);
    };
    let ((), allocated) = allocations(|| {
        check(Direction::Forward);
        check(Direction::Reverse);
        engine.compact(KeyRange::ALL).expect("compacts");
        check(Direction::Forward);
    });
    assert!(allocated.peak_bytes < 5 * ROW_BYTES, "{allocated:?}");
}

/// Opens a state that streams [`overwrite`] in several parts.
fn tiny_state(fs: &SimFileSystem) -> Arc<ReplicaState> {
    let environment: Arc<dyn Environment> = lsm(fs, 0, 1).expect("opens");
    open_with_memory(&environment, 128 << 10)
}

fn overwrite(digit: &str) -> Command {
    batch(12, &digit.repeat(1_000), 0)
}

#[test]
fn streamed_entry_survives_a_power_loss_entirely_or_not_at_all() {
    let mut survivors = BTreeMap::new();
    for step in 0.. {
        let fs = SimFileSystem::new(step);
        let state = tiny_state(&fs);
        assert!(try_apply(&state, overwrite("1")));
        survivors.insert(1, hash(&state));

        fs.crash_at(fs.steps() + step);
        try_apply(&state, overwrite("2"));
        let is_complete = !fs.crashed();

        let state = tiny_state(&fs.restart(step));
        let expected = *survivors.entry(next(&state)).or_insert_with(|| hash(&state));
        assert_eq!(hash(&state), expected, "step {step}");
        if is_complete {
            assert!(step > 10, "the entry has several parts");
            assert!(documents(&state).values().all(|(text, ..)| text.starts_with('2')));
            return;
        }
    }
}

#[test]
fn entry_that_the_disk_cannot_take_is_applied_in_memory_and_leaves_no_files() {
    let fs = SimFileSystem::new(1);
    let environment: Arc<dyn Environment> = lsm(&fs, 0, 1).expect("opens");
    let state = open_with_memory(&environment, 256 << 10);
    let used = fs.used();
    fs.set_capacity(used + 100);

    assert!(try_apply(&state, overwrite("1")));
    assert_eq!(documents(&state).len(), 12);
    assert_eq!(fs.used(), used);
}

#[test]
fn resharding_sees_the_keys_of_every_part() {
    let state = tiny_state(&SimFileSystem::new(1));
    let tracking = state.track_changes(&Arc::default());

    assert!(try_apply(&state, overwrite("1")));
    assert_eq!(tracking.take().expect("tracked").len(), 12);
}

#[test]
fn resharding_sees_the_history_and_the_expired_keys_of_every_part() {
    let state = tiny_state(&SimFileSystem::new(1));
    assert!(try_apply(&state, enable("", 2)) && try_apply(&state, batch(12, "1", 1)));
    let tracking = state.track_changes(&Arc::default());

    let tick = entry(next(&state), proposal(NOON + 1_000, Change::Tick.into()));
    apply_now(&state, &[tick]).expect("applies");
    assert_eq!(tracking.take().expect("tracked").len(), 3 * 12, "documents, timelines, versions");
}

#[test]
#[should_panic(expected = "without gaps")]
fn gap_between_entries_stops_the_replica() {
    let state = tiny_state(&SimFileSystem::new(1));
    let _ = apply_now(&state, &[0, 2].map(|index| entry(index, EntryPayload::Blank)));
}
