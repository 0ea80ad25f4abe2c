//! Compares what commands are charged with the bytes that they read and allocate, and tests that
//! long entries leave the runtime free.

use std::collections::BTreeSet;
use std::sync::mpsc::{Receiver, sync_channel};

use kvstore_core::command::{
    EntryRules, Operation, Predicate, Prepare, Txn, TxnId, TxnStep, Update, decode_proposal,
    encode_proposal_with,
};
use kvstore_core::types::ShardId;
use kvstore_json::Patch;
use kvstore_storage::engine::{self, EntryRef, Reader, Scan};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::super::long_entries::{self, LimitedReader};
use super::commands::{COMMAND_KINDS, CommandKind, Generator, Workload};
use super::determinism::apply_now;
use super::updates::{self, LEASE, Shard, command, equals, json, key, testing, txn};
use super::*;
use crate::budget::testing::{expensive_document, field_test, nested, seeds};
use crate::state_machine::apply_entry;
use crate::state_machine::memory::MemoryPlan;
use crate::state_machine::work::CHARGED;
use crate::test_allocator::allocations;

const MIB: usize = 1 << 20;
const NOW: Timestamp = Timestamp::from_millis(NOON);

/// Covers locks, leases, recorded outcomes and other small rows.
const OVERHEAD_BYTES: usize = 32 << 10;

/// Computes the effect of `command`, checks its work against its charge, and returns the bytes
/// that it reads. `allowance` is what the command may read without a charge.
fn check(state: &ReplicaState, now: Timestamp, command: &Command, allowance: usize) -> usize {
    let engine = state.engine();
    let reader = LimitedReader::new(&*engine, usize::MAX);
    let commands = std::iter::once(command);

    CHARGED.set(0);
    let (effect, allocated) =
        allocations(|| apply_entry(&reader, &state.head(), now, EntryRules::Version4, commands));
    let written = effect.expect("applies").batch.size_bytes();

    let kind = CommandKind::of(&command.change);
    let read = reader.bytes();
    let charged = CHARGED.get() + allowance + OVERHEAD_BYTES;
    assert!(read <= charged, "{kind:?} read {read} bytes, but was charged {charged}");

    // The count includes every intermediate size of a growing buffer.
    let charged = charged + command.change.size_bytes() + written;
    assert!(allocated.bytes <= 8 * charged, "{kind:?}: {allocated:?}, but charged {charged}");
    read
}

fn apply(state: &ReplicaState, now: Timestamp, rules: EntryRules, all: &[Command]) -> Outcomes {
    let proposal = encode_proposal_with(now, rules, all.iter());
    let entry = entry(next(state), EntryPayload::Normal(proposal));
    apply_now(state, &[entry]).expect("applies").remove(0)
}

fn prepare(part: Txn) -> Command {
    let prepare =
        Prepare { id: TxnId(1), age: 1, home: ShardId(0), not_after: Timestamp::NEVER, part };
    Change::txn_step(TxnStep::Prepare(prepare)).into()
}

fn gets(count: usize, found_bytes_max: u64) -> Txn {
    Txn {
        operations: vec![Operation::Get { key: key() }; count],
        found_bytes_max,
        ..Txn::default()
    }
}

fn shard_with(document: &str) -> Shard {
    let shard = Shard::new();
    shard.apply(&[put("k", document, 0)]);
    shard
}

#[test]
fn every_kind_of_command_is_charged_for_its_work() {
    let workload = Workload { keys: 6, large_values: 0.2, ttl_max: 600, is_etcd: false };
    let mut kinds = BTreeSet::new();
    for seed in seeds(4) {
        println!("KVSTORE_SIM_SEED={seed}");
        let shard = Shard::new();
        let mut generator = Generator::new(seed, workload);
        shard.apply(&generator.fill());

        for _ in 0..400 {
            // Expire keys first, so that the work is only that of the command.
            let now = generator.now.saturating_add(Duration::from_millis(500));
            apply(&shard.state, now, EntryRules::Version4, &[Change::Tick.into()]);

            let command = generator.command();
            let kind = CommandKind::of(&command.change);
            // Commands that the budget cannot defer are limited to a number of documents.
            let documents = match &command.change {
                // The ledger may lack the documents that a full tenant replaces.
                Change::Put { .. } | Change::PutMany { .. }
                    if shard.state.head().is_recounting() =>
                {
                    1 + command.change.keys().len()
                }
                Change::Put { if_version: Some(_), .. } | Change::Delete { .. } => 1,
                Change::DeleteMany { .. } => 5,
                Change::History(update) => update.expiring.len(),
                Change::Lease(_)
                | Change::Etcd(_)
                | Change::Index(_)
                | Change::KeyHistory(_)
                | Change::Quota(_) => workload.keys,
                // The Prepare step has paid for the locked keys and the intents of both branches.
                _ if kind == CommandKind::Finish => 3 * workload.keys,
                _ => 0,
            };
            check(&shard.state, now, &command, documents * MIB);

            let commands = [command];
            let outcomes = apply(&shard.state, now, EntryRules::Version4, &commands);
            generator.observe(&commands, &outcomes, &shard.state);
            kinds.insert(kind);
        }
    }
    assert!(seeds(4).count() == 1 || kinds.len() == COMMAND_KINDS.len(), "only {kinds:?}");
}

#[test]
fn conditions_and_updates_of_expensive_documents_are_charged_for_their_work() {
    for seed in seeds(30) {
        println!("KVSTORE_SIM_SEED={seed}");
        let mut random = StdRng::seed_from_u64(seed);
        let levels = random.random_range(0..=120);
        let document = expensive_document(&mut random, levels);
        let shard = shard_with(&document);

        let mut tests = vec![
            Predicate::Exists(true),
            Predicate::Version(Version(1)),
            Predicate::Lease(LEASE),
            Predicate::Value(json("1")),
            Predicate::Value(Value::Json(document.into())),
            equals("", "{}"),
        ];
        tests.extend((0..4).map(|_| Predicate::Field(field_test(&mut random, levels).into())));
        let mut txns: Vec<_> = tests.into_iter().map(|test| testing(test, 4)).collect();

        let path = "/a".repeat(random.random_range(0..=levels));
        let patches = ["add", "remove", "replace", "move", "copy", "test"].map(|name| {
            let operands = format!(r#""path":"{path}","from":"{path}/a","value":{{}}"#);
            Patch::json_patch(&format!(r#"[{{"op":"{name}",{operands}}}]"#))
        });
        let merge = Patch::merge(&nested(levels, r#"{"c":1}"#));
        for patch in patches.into_iter().chain([merge]).flatten() {
            txns.push(txn(Update::Patch { patch: patch.into(), create: false, bytes_max: MIB }));
        }
        txns.extend([txn(updates::add(Some(&path), 0)), txn(updates::touch(1))]);
        txns.extend([gets(50, 100_000), updates::only(Operation::Add { key: key(), by: 1 })]);

        for txn in txns {
            let command = if random.random() { command(txn) } else { prepare(txn) };
            check(&shard.state, NOW, &command, 0);
        }
    }
}

#[test]
fn repeated_conditions_and_rejected_gets_read_a_large_document_once() {
    let shard = shard_with(&"1".repeat(MIB));
    for txn in [
        testing(Predicate::Value(json("1")), 1_000),
        testing(Predicate::Exists(true), 1_000),
        gets(1_000, 100),
    ] {
        assert_eq!(check(&shard.state, NOW, &prepare(txn), 0) / MIB, 1);
    }
}

#[test]
fn reads_are_limited_only_in_entries_that_say_so() {
    let shard = shard_with(&"x".repeat(MIB));
    let conditional =
        Change::Put { key: key(), value: json("1"), ttl: None, if_version: Some(Version(99)) };
    let mut adds = vec![command(updates::only(Operation::Add { key: key(), by: 1 })); 520];
    adds.push(conditional.into());

    for (rules, expected) in [(EntryRules::Version3, 0), (EntryRules::Version4, 8)] {
        let Outcomes(outcomes, _) = apply(&shard.state, NOW, rules, &adds);
        assert_eq!(outcomes.iter().filter(|it| **it == Outcome::Deferred).count(), expected);
        assert!(matches!(outcomes[520], Outcome::Mismatch { actual: Version(1), .. }));

        // A standalone node stages an entry with the rules that it then writes to the log.
        shard.state.set_rules_version(if rules == EntryRules::Version4 { 4 } else { 3 });
        let refuse = |_, error| panic!("{error}");
        let staged =
            shard.state.stage_commands(NOW, &mut vec![adds.clone()], Vec::as_slice, refuse);
        assert_eq!((staged.0.rules, staged.1), (rules, Outcomes(outcomes, None)));
    }

    // The put keeps the value in the entry's overlay, so that these gets need no memory.
    let commands = [put("k", &"x".repeat(MIB), 0), command(gets(513, u64::MAX))];
    let Outcomes(outcomes, limit) = apply(&shard.state, NOW, EntryRules::Version4, &commands);
    assert!(outcomes[1] == Outcome::TooLarge);
    assert_eq!(limit, Some(crate::state_machine::EntryLimit::Reads));
}

#[test]
fn only_entries_with_transactions_use_the_second_format() {
    let txn = [command(testing(Predicate::Exists(true), 1))];
    let stamp = Timestamp::from_millis(7);
    for (rules, version) in [(EntryRules::Version3, 1), (EntryRules::Version4, 2)] {
        let fixture = vec![version, 7, 0, 0, 0, 0, 0, 0, 0, 1, 6, 0, 0, 1, 1, b'k', 2, 1, 0, 0];
        let proposal = Proposal::from_bytes(fixture.into());
        assert_eq!(encode_proposal_with(stamp, rules, txn.iter()).bytes(), proposal.bytes());
        assert_eq!(
            (EntryRules::of(&proposal), decode_proposal(&proposal)),
            (rules, Ok((stamp, txn.to_vec())))
        );

        let plain = encode_proposal_with(stamp, rules, [put("k", "1", 0)].iter());
        assert_eq!(plain.bytes()[0], 1);
    }
}

/// A reader whose second read waits for another task of the runtime.
struct WaitingReader {
    engine: Arc<dyn StorageEngine>,
    reads: AtomicU64,
    heartbeat: Mutex<Receiver<()>>,
}

impl Reader for WaitingReader {
    fn get_with(&self, key: &[u8], visit: &mut dyn FnMut(EntryRef<'_>)) -> engine::Result<bool> {
        if self.reads.fetch_add(1, Ordering::Relaxed) == 1 {
            let heartbeat = self.heartbeat.lock().recv_timeout(Duration::from_mins(1));
            heartbeat.expect("the entry must not block the runtime");
        }
        self.engine.get_with(key, visit)
    }

    fn get_many(
        &self,
        keys: &[&[u8]],
        visit: &mut dyn FnMut(usize, EntryRef<'_>),
    ) -> engine::Result<()> {
        self.engine.get_many(keys, visit)
    }

    fn scan<'a>(
        &'a self,
        range: KeyRange<'_>,
        direction: Direction,
    ) -> engine::Result<Box<dyn Scan + 'a>> {
        self.engine.scan(range, direction)
    }

    fn clock(&self) -> Timestamp {
        self.engine.clock()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn other_tasks_run_while_a_long_entry_is_applied() {
    for (bytes, txn) in [(1, testing(equals("", "1"), 2)), (MIB, gets(2, u64::MAX))] {
        let applying = tokio::spawn(async move {
            let shard = shard_with(&"1".repeat(bytes));
            // Return to the runtime's only worker, in case storing the document has left it.
            tokio::task::yield_now().await;

            let (send, receive) = sync_channel(1);
            tokio::spawn(async move { send.send(()) });
            let engine = shard.state.engine();
            let reader = WaitingReader { engine, reads: 0.into(), heartbeat: Mutex::new(receive) };
            let commands = [command(txn)];
            let head = shard.state.head();
            let effect = long_entries::apply(
                &reader,
                &head,
                NOW,
                EntryRules::Version4,
                MemoryPlan::UNLIMITED,
                commands.iter(),
            );

            assert!(reader.reads.into_inner() > 1);
            assert!(effect.expect("applies").outcomes == shard.apply(&commands));
        });
        applying.await.expect("no panic");
    }
}
