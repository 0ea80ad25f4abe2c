//! Counts the rounds of parallel reads that commands need when none of their rows is cached.

use std::sync::atomic::AtomicUsize;

use kvstore_core::cluster::{IndexCatalog, IndexDefinition};
use kvstore_core::command::etcd::{EtcdCommand, EtcdOperation, EtcdTxn, KeySpan};
use kvstore_core::command::{
    ChangeLogUpdate, EntryRules, IndexCommand, LeaseCommand, LeaseRef, LeaseUser, Operation,
    Prepare, Txn, TxnId, TxnStep, Update, encode_proposal_with,
};
use kvstore_core::types::ShardId;
use kvstore_storage::engine::lsm::TableOptions;
use kvstore_storage::wal::Background;

use super::determinism::set_rules;
use super::updates::{LEASE, command, json, merge, only};
use super::*;
use crate::raft::encoding::entry_bytes;
use crate::raft::stalling_disk::Disk;

const KEYS: usize = 24;

/// The time of the measured entries, at which a TTL of one second has elapsed.
const LATER: u64 = NOON + 2_000;

/// A replica that has each row in a block of its own, and a reference replica in memory.
struct ColdShard {
    state: Arc<ReplicaState>,
    reference: Arc<ReplicaState>,
    rules: EntryRules,
    disk: Disk,
    disk_reads: Arc<AtomicUsize>,
}

impl ColdShard {
    fn new(rules: EntryRules, setup: &[Command]) -> Self {
        let disk = Disk::default();
        let table = Some(TableOptions { block_bytes: 16, ..TableOptions::default() });
        let options = LsmOptions {
            log: false,
            threads: 0,
            table,
            disk_reserve_bytes: 0,
            ..LsmOptions::new(1)
        };
        let start = || {
            let lsm = LsmEnvironment::open(Arc::new(disk.clone()), "/lsm", options.clone());
            open(&(Arc::new(lsm.expect("opens")) as _), &LogStub::new())
        };

        let first = entry_of(0, NOON, rules, setup);
        let reference = open(&(Arc::new(MemoryEnvironment::new()) as _), &LogStub::new());
        reference.write(&first).expect("applies");

        // The restart empties the block cache.
        let state = start();
        state.write(&first).expect("applies");
        state.engine().flush().expect("flushes");
        drop(state);
        let state = start();
        set_rules(&state, rules);

        let disk_reads = Arc::<AtomicUsize>::default();
        let counter = Arc::clone(&disk_reads);
        disk.before_io(move || _ = counter.fetch_add(1, Ordering::Relaxed));
        Self { state, reference, rules, disk, disk_reads }
    }

    /// Applies one entry, and compares its outcomes with those of the reference replica.
    fn apply(&self, commands: &[Command], is_standalone: bool) {
        let entry = entry_of(next(&self.state), LATER, self.rules, commands);
        let outcomes = if is_standalone {
            let stamp = Timestamp::from_millis(LATER);
            let reject = |_, error| panic!("{error}");
            let (mut staged, outcomes) =
                self.state.stage_commands(stamp, &mut vec![commands], |all| all, reject);
            self.state.publish(&mut staged, entry_bytes(&entry), entry.log_id).expect("writes");
            outcomes
        } else {
            self.state.write(&entry).expect("applies")
        };
        assert_eq!(outcomes, self.reference.write(&entry).expect("applies"));
    }

    fn rounds(&self) -> Vec<usize> {
        self.state.prefetcher.rounds.lock().clone()
    }
}

fn entry_of(index: usize, stamp: u64, rules: EntryRules, commands: &[Command]) -> Entry {
    let proposal = encode_proposal_with(Timestamp::from_millis(stamp), rules, commands.iter());
    entry(index, EntryPayload::Normal(proposal))
}

fn for_keys<T>(make: impl Fn(Key) -> T) -> Vec<T> {
    (0..KEYS).map(|number| make(Key::new(format!("key-{number:02}")).expect("a key"))).collect()
}

fn puts(ttl: u32) -> Vec<Command> {
    for_keys(|key| put(key.as_str(), r#"{"a":"some indexed text"}"#, ttl))
}

fn deletes() -> Vec<Command> {
    for_keys(|key| Change::Delete { key, if_version: None }.into())
}

fn updates(update: &Update) -> Vec<Command> {
    for_keys(|key| {
        command(only(Operation::Update { key, if_version: None, update: update.clone().into() }))
    })
}

fn create_index() -> Vec<Command> {
    let definition = IndexDefinition::new("i", "", &["/a".to_owned()], None).expect("valid");
    let catalog = IndexCatalog { generation: 1, indexes: [(1, Arc::new(definition))].into() };
    vec![IndexCommand::SetCatalog(catalog).into()]
}

/// Checks that `commands` prefetch `rows` rows for each key, in at most `rounds_max` rounds.
#[track_caller]
fn check(
    rules: EntryRules,
    setup: &[Command],
    commands: &[Command],
    rows: usize,
    rounds_max: usize,
) {
    for is_standalone in [false, true] {
        let shard = ColdShard::new(rules, setup);
        shard.apply(commands, is_standalone);

        // Opening the replica and scanning cache a few neighboring rows.
        let rounds = shard.rounds();
        assert!(rounds.len() <= rounds_max, "{rounds:?}");
        assert!(rounds.iter().sum::<usize>() >= rows * (KEYS - 2), "{rounds:?}");
        assert_eq!(hash(&shard.state), hash(&shard.reference));
    }
}

#[test]
fn documents_are_read_in_one_round() {
    let if_version = Some(Version(3));
    let part = Txn {
        operations: for_keys(|key| Operation::Put { key, value: json("1"), ttl: None }),
        ..Txn::default()
    };
    let prepare =
        Prepare { id: TxnId(1), age: 1, home: ShardId(0), not_after: Timestamp::NEVER, part };

    for commands in [
        deletes(),
        for_keys(|key| Change::Put { key, value: json("1"), ttl: None, if_version }.into()),
        updates(&merge(r#"{"b":1}"#, false)),
        vec![Change::DeleteMany { keys: for_keys(|key| key), upto: None }.into()],
        vec![command(Txn {
            operations: for_keys(|key| Operation::Delete { key }),
            ..Txn::default()
        })],
        vec![Change::txn_step(TxnStep::Prepare(prepare)).into()],
    ] {
        check(EntryRules::Version5, &puts(0), &commands, 1, 1);
    }
}

#[test]
fn transaction_reads_all_its_keys_although_an_absent_key_would_fail_it() {
    let update = Box::new(merge(r#"{"b":1}"#, false));
    let operations =
        for_keys(|key| Operation::Update { key, if_version: None, update: update.clone() });
    check(EntryRules::Version5, &puts(0), &[command(Txn { operations, ..Txn::default() })], 1, 1);
}

#[test]
fn request_ids_and_reverse_index_rows_are_prefetched() {
    let retries = for_keys(|key| put_once(key.as_str(), key.as_str(), "1"));
    check(EntryRules::Version5, &retries, &retries, 1, 1);

    let setup = [create_index(), puts(0)].concat();
    check(EntryRules::Version5, &setup, &puts(0), 1, 1);
    check(EntryRules::Version5, &setup, &deletes(), 2, 2);
}

#[test]
fn expired_and_revoked_keys_are_prefetched() {
    let setup = [vec![Change::History(ChangeLogUpdate::default()).into()], puts(1)].concat();
    check(EntryRules::Version5, &setup, &[Change::Tick.into()], 1, 1);

    let grant =
        LeaseCommand::Grant { id: LEASE, ttl: TtlSeconds::MAX, owner: "ada".into(), leases_max: 1 };
    let lease = LeaseRef::new(LEASE, LeaseUser::Any);
    let leased = updates(&Update::PutLeased { value: json(r#"{"a":"some indexed text"}"#), lease });
    let setup = [create_index(), vec![Change::Lease(grant).into()], leased].concat();
    let revoke = Change::Lease(LeaseCommand::Revoke { id: LEASE, user: LeaseUser::Any });
    check(EntryRules::Version5, &setup, &[revoke.into()], 2, 5);
}

#[test]
fn etcd_mode_prefetches_previous_values_and_ranges() {
    check(EntryRules::Etcd5, &puts(0), &puts(0), 1, 1);

    let range_deletes = for_keys(|key| {
        let span = KeySpan::from_etcd(key.as_bytes(), &[key.as_bytes(), b"z"].concat());
        let txn = EtcdTxn::of(EtcdOperation::Delete { span, returns_previous: true });
        Change::Etcd(Box::new(EtcdCommand::Txn { txn, user: LeaseUser::Any })).into()
    });
    check(EntryRules::Etcd5, &puts(0), &range_deletes, 1, 1);
}

#[test]
fn backlog_of_small_entries_is_read_in_one_round() {
    let shard = ColdShard::new(EntryRules::Version5, &puts(0));
    let store = Disk::default().log(Background::Caller);
    let log = store.group(GROUP);
    log.append_entry(entry(0, EntryPayload::Blank)).expect("appends");
    for (index, delete) in (1..).zip(deletes()) {
        log.append_entry(entry_of(index, LATER, shard.rules, &[delete])).expect("appends");
    }
    shard.state.upcoming.read_from(&log);

    for delete in deletes() {
        shard.apply(&[delete], false);
    }
    assert_eq!(shard.rounds().len(), 1);
    assert!(shard.disk_reads.load(Ordering::Relaxed) <= KEYS, "no row is read twice");
}

#[test]
fn plain_puts_and_cached_rows_need_no_prefetch() {
    let shard = ColdShard::new(EntryRules::Version5, &puts(0));
    shard.apply(&puts(0), false);
    shard.apply(&deletes(), true);

    assert!(shard.rounds().is_empty());
    assert_eq!(shard.disk_reads.load(Ordering::Relaxed), 0);
}

#[test]
fn durable_entry_does_not_wait_for_the_reads_of_its_successor() {
    let shard = ColdShard::new(EntryRules::Version5, &puts(0));
    let stamp = Timestamp::from_millis(LATER);
    let first = &mut vec![put("other", "1", 0)];
    let (staged, _) = shard.state.stage_commands(stamp, first, std::slice::from_ref, |_, _| {});

    assert!(shard.state.stage_after(&staged, stamp, puts(0).iter()).is_some());
    assert!(shard.state.stage_after(&staged, stamp, deletes().iter()).is_none());
    assert_eq!(shard.disk_reads.load(Ordering::Relaxed), 0);
}

#[test]
fn failed_prefetches_change_no_result_and_hide_no_error() {
    for is_standalone in [false, true] {
        let shard = ColdShard::new(EntryRules::Version5, &puts(0));
        shard.disk.fail_reads(KEYS / 2);
        shard.apply(&deletes(), is_standalone);
        assert_eq!(hash(&shard.state), hash(&shard.reference));
    }

    let shard = ColdShard::new(EntryRules::Version5, &puts(0));
    shard.disk.fail_reads(usize::MAX);
    shard.state.write(&entry_of(1, LATER, shard.rules, &deletes())).expect_err("the disk fails");
    assert_eq!(shard.rounds().len(), 1, "a failed read is prefetched once");
}
