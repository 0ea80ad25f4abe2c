//! Property test: the result of a command depends only on the log.
//!
//! A reference replica applies a random log one entry at a time. Other replicas apply it in other
//! groupings, on other engines, with restarts, and by the standalone and offline paths. All must
//! return the same outcomes and reach the same state hash, and none may fail. After each entry, the
//! secondary indexes, the key history and the quota counters must also match the documents.
//!
//! `KVSTORE_SIM_SEED=7` runs one seed, and `KVSTORE_SIM_SEEDS=100` runs that many.

use std::collections::BTreeSet;
use std::ops::Range;

use kvstore_core::command::{EntryRules, decode_proposal, encode_proposal_with};
use kvstore_storage::engine::{self, EntryRef, Reader, Scan};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::super::closed::batch_of;
use super::commands::{COMMAND_KINDS, CommandKind, Generator, Workload};
use super::*;
use crate::injected_bugs::{self, Bug};
use crate::raft::encoding::entry_bytes;
use crate::state_machine::indexes::audit::IndexAudit;
use crate::state_machine::key_history::tests::assert_consistent;
use crate::state_machine::quotas::testing::audit;
use crate::state_machine::speculation::speculate;

/// A workload with few keys and short TTLs, so that commands often affect each other.
const SMALL: Workload = Workload { keys: 8, large_values: 0.0, ttl_max: 4, is_etcd: false };

/// A workload with values up to the maximum size, so that range deletes reach their limit on bytes
/// read and stop early.
const LARGE: Workload = Workload { keys: 16, large_values: 0.5, ttl_max: 600, is_etcd: false };

/// A workload in which the total size of the values with a TTL exceeds the number of bytes that one
/// log entry may write.
const HUGE: Workload = Workload { keys: 160, large_values: 0.5, ttl_max: 600, is_etcd: false };

/// The small workload on a shard in etcd mode.
const ETCD: Workload = Workload { is_etcd: true, ..SMALL };

type Verdict = std::result::Result<(), String>;

/// A random log with the results of the reference replica.
struct Log {
    entries: Vec<Entry>,
    outcomes: Vec<Outcomes>,
    /// The state hash after each entry that follows the initial puts.
    hashes: BTreeMap<usize, u64>,
    /// The number of entries at the start of the log that only populate the keys.
    filled: usize,
    kinds: BTreeSet<CommandKind>,
}

impl Log {
    fn generate(seed: u64, workload: Workload, count: usize) -> std::result::Result<Self, String> {
        let mut generator = Generator::new(seed, workload);
        let environment: Arc<dyn Environment> = Arc::new(MemoryEnvironment::new());
        let state = open(&environment, &LogStub::new());
        let puts = if workload.large_values > 0.0 { generator.fill() } else { Vec::new() };
        let filled = puts.len();
        let mut puts = puts.into_iter();
        let (mut entries, mut outcomes) = (Vec::new(), Vec::new());
        let (mut hashes, mut kinds) = (BTreeMap::new(), BTreeSet::new());
        for index in 0..filled + count {
            let commands: Vec<_> = match puts.next() {
                Some(put) => vec![put],
                None => {
                    (0..generator.random.random_range(1..4)).map(|_| generator.command()).collect()
                }
            };
            let passed = match generator.random.random_range(0..100) {
                0 => 700_000,
                1..30 => 0,
                _ => generator.random.random_range(0..700),
            };
            generator.now = generator.now.saturating_add(Duration::from_millis(passed));
            // A new leader's clock may be behind.
            let stamp =
                if generator.random.random_ratio(1, 20) { NOON } else { generator.now.as_millis() };
            // Version 5 starts late, so that there are indexes to upgrade.
            let newest = if index > filled + 2 * count / 3 {
                EntryRules::Version8
            } else if index > filled + count / 2 {
                EntryRules::Version7
            } else if index > filled + count / 3 {
                EntryRules::Version5
            } else {
                EntryRules::Version4
            };
            let rules = [EntryRules::Version3, newest][index % 2];
            let etcd_rules = [EntryRules::Etcd, EntryRules::Etcd5, EntryRules::Etcd8][index % 3];
            let rules = if workload.is_etcd { etcd_rules } else { rules };
            let proposal =
                encode_proposal_with(Timestamp::from_millis(stamp), rules, commands.iter());
            let entry = entry(index, EntryPayload::Normal(proposal));
            let applied = apply_now(&state, std::slice::from_ref(&entry))?.remove(0);
            generator.observe(&commands, &applied, &state);
            kinds.extend(commands.iter().map(|command| CommandKind::of(&command.change)));
            if index >= filled {
                hashes.insert(index, hash(&state));
                assert_consistent(&*state.engine());
                assert_known_kinds(&*state.engine());
                if workload.is_small() {
                    audit(&*state.engine()).map_err(|why| format!("after entry {index}: {why}"))?;
                }
                if let Some(fault) = IndexAudit::of(&*state.engine()).pop() {
                    return Err(format!("after entry {index}: {}", fault.description));
                }
            }
            entries.push(entry);
            outcomes.push(applied);
        }
        Ok(Self { entries, outcomes, hashes, filled, kinds })
    }

    /// Applies the entries in the range `group` in one call, and compares the results with those of
    /// the reference replica.
    fn check_group(&self, state: &ReplicaState, group: Range<usize>) -> Verdict {
        let outcomes = apply_now(state, &self.entries[group.clone()])?;
        let mut pairs = outcomes.iter().zip(&self.outcomes[group.clone()]);
        if let Some(offset) = pairs.position(|(actual, expected)| actual != expected) {
            return Err(format!("entry {} of {group:?} has other outcomes", group.start + offset));
        }
        self.check_hash(hash(state), group.end - 1)
    }

    fn check_hash(&self, hash: u64, index: usize) -> Verdict {
        match self.hashes.get(&index) {
            Some(expected) if *expected != hash => {
                Err(format!("the state differs at entry {index}"))
            }
            _ => Ok(()),
        }
    }

    /// Applies the log in batches of random size, with flushes and restarts between the batches.
    fn check_with_restarts(&self, kind: Kind, seed: u64) -> Verdict {
        let mut random = StdRng::seed_from_u64(seed);
        let (disks, log) = (Disks::new(kind, seed), LogStub::new());
        let mut environment = disks.open(0);
        let mut state = open(&environment, &log);
        while next(&state) < self.entries.len() {
            let from = next(&state);
            let to = self.entries.len().min(from + [1, 2, 3, 7, 40][random.random_range(0..5)]);
            self.check_group(&state, from..to).map_err(|why| format!("{kind:?}: {why}"))?;
            if random.random_ratio(2, 3) {
                state.engine().flush().expect("flushes");
            }
            if random.random_ratio(1, 3) {
                drop(state);
                // Restart only disk-based engines. They lose their unflushed entries, which are
                // then applied again.
                if kind != Kind::Memory {
                    drop(environment);
                    environment = disks.open(0);
                }
                state = open(&environment, &log);
            }
        }
        Ok(())
    }

    /// Applies the log with so little memory that batches are streamed in parts of a few rows, and
    /// that entries drop the values which they have written. Every third entry is staged first.
    fn check_streamed(&self, seed: u64) -> Verdict {
        let disks = Disks::new(Kind::Lsm, seed);
        let mut random = StdRng::seed_from_u64(seed);
        let mut state = open_with_memory(&disks.open(0), 0);
        while let Some(entry) = self.entries.get(next(&state)) {
            let index = next(&state);
            if index.is_multiple_of(3)
                && let EntryPayload::Normal(proposal) = &entry.payload
            {
                let (stamp, commands) = decode_proposal(proposal).expect("decodes");
                set_rules(&state, EntryRules::of(proposal));
                let refuse = |_, error| panic!("entry {index}: {error}");
                let (mut staged, outcomes) =
                    state.stage_commands(stamp, &mut vec![commands], Vec::as_slice, refuse);
                if outcomes != self.outcomes[index] {
                    return Err(format!("staged entry {index} has other outcomes"));
                }
                state.publish(&mut staged, entry_bytes(entry), entry.log_id).expect("writes");
                self.check_hash(hash(&state), index)?;
            } else {
                self.check_group(&state, index..index + 1)?;
            }

            if random.random_ratio(1, 20) {
                drop(state);
                state = open_with_memory(&disks.open(0), 1 << random.random_range(6..17));
            }
        }
        Ok(())
    }

    /// Checks every way of dividing the log into batches, excluding the initial entries that
    /// populate the keys.
    fn check_every_grouping(&self) -> Verdict {
        let count = self.entries.len() - self.filled;
        for cuts in 0..1_u32 << (count - 1) {
            let environment: Arc<dyn Environment> = Arc::new(MemoryEnvironment::new());
            let state = open(&environment, &LogStub::new());
            apply_now(&state, &self.entries[..self.filled])?;
            for last in (0..count).filter(|last| cuts >> last & 1 == 1 || last + 1 == count) {
                self.check_group(&state, next(&state)..self.filled + last + 1)?;
            }
        }
        Ok(())
    }

    /// Stages each entry before its predecessor is written, as a busy standalone node does. Returns
    /// the number of entries for which that was possible.
    fn check_pipelined(&self) -> std::result::Result<usize, String> {
        let environment: Arc<dyn Environment> = Arc::new(MemoryEnvironment::new());
        let state = open(&environment, &LogStub::new());
        let decode = |entry: &Entry| {
            let EntryPayload::Normal(proposal) = &entry.payload else { panic!("no commands") };
            set_rules(&state, EntryRules::of(proposal));
            decode_proposal(proposal).expect("a valid proposal")
        };
        let (mut ahead, mut count) = (None, 0);
        for (index, entry) in self.entries.iter().enumerate() {
            let (stamp, commands) = decode(entry);
            let (mut staged, outcomes) = ahead.take().unwrap_or_else(|| {
                state.stage_commands(stamp, &mut vec![commands], Vec::as_slice, |_, error| {
                    panic!("{error}")
                })
            });
            if outcomes != self.outcomes[index] {
                return Err(format!("entry {index} has other outcomes"));
            }
            if let Some((stamp, commands)) = self.entries.get(index + 1).map(decode) {
                ahead = state.stage_after(&staged, stamp, commands.iter());
                count += usize::from(ahead.is_some());
            }
            state.publish(&mut staged, entry_bytes(entry), entry.log_id).expect("writes");
            self.check_hash(hash(&state), index)?;
        }
        Ok(count)
    }

    /// Applies the log through two other code paths: that of a standalone node, which executes an
    /// entry before logging it, and that of the offline tools.
    fn check_other_paths(&self) -> Verdict {
        let environment: Arc<dyn Environment> = Arc::new(MemoryEnvironment::new());
        let standalone = open(&environment, &LogStub::new());
        let offline = environment.open("offline").expect("opens");
        for (index, entry) in self.entries.iter().enumerate() {
            let EntryPayload::Normal(proposal) = &entry.payload else { unreachable!() };
            let (stamp, mut commands) = decode_proposal(proposal).expect("decodes");
            set_rules(&standalone, EntryRules::of(proposal));
            let refuse = |_, error| panic!("entry {index}: {error}");
            let (mut trial, outcomes) =
                standalone.stage_commands(stamp, &mut commands, std::slice::from_ref, refuse);
            standalone.publish(&mut trial, entry_bytes(entry), entry.log_id).expect("writes");
            if outcomes != self.outcomes[index] {
                return Err(format!("standalone: entry {index} has other outcomes"));
            }
            self.check_hash(hash(&standalone), index)
                .map_err(|why| format!("standalone: {why}"))?;
            let batch = batch_of(GROUP, &*offline, entry).expect("applies");
            offline.write(&batch, Durability::None).expect("writes");
            let hash = state_hash(&*offline).expect("reads");
            self.check_hash(hash, index).map_err(|why| format!("offline: {why}"))?;
        }
        Ok(())
    }
}

/// A reader that hides a random part of the rows and ranges, as a cold cache does in a prefetch.
struct PartialReader<'a>(&'a dyn Reader, Mutex<StdRng>);

impl Reader for PartialReader<'_> {
    fn get_with(&self, key: &[u8], visit: &mut dyn FnMut(EntryRef<'_>)) -> engine::Result<bool> {
        let is_hidden = self.1.lock().random_ratio(1, 3);
        Ok(!is_hidden && self.0.get_with(key, visit)?)
    }

    fn get_many(&self, _: &[&[u8]], _: &mut dyn FnMut(usize, EntryRef<'_>)) -> engine::Result<()> {
        unreachable!("the state machine reads single rows")
    }

    fn scan<'a>(
        &'a self,
        range: KeyRange<'_>,
        direction: Direction,
    ) -> engine::Result<Box<dyn Scan + 'a>> {
        let is_hidden = self.1.lock().random_ratio(1, 3);
        self.0.scan(if is_hidden { KeyRange::new(&[], Some(&[])) } else { range }, direction)
    }

    fn clock(&self) -> Timestamp {
        self.0.clock()
    }
}

/// A row of an unlisted kind would be missing from the copies and the size estimates.
fn assert_known_kinds(engine: &dyn Reader) {
    let reserved = KeyRange::new(&[], Some(&[crate::state_machine::record::DOCUMENT]));
    let mut rows = engine.scan(reserved, Direction::Forward).expect("scans");
    while let Some(row) = rows.next().expect("reads") {
        assert!(crate::state_machine::row_kinds::kind_of(row.key).is_some(), "{:?}", row.key);
    }
}

pub(super) fn set_rules(state: &ReplicaState, rules: EntryRules) {
    let selects = |version: &u32| EntryRules::for_version(*version, rules.is_etcd()) == rules;
    state.set_rules_version((0..100).find(selects).expect("a version has these rules"));
    if rules.is_etcd() {
        state.require_etcd_mode();
    }
}

/// Applies entries synchronously. They are already durable in the log, so nothing has to wait.
pub(super) fn apply_now(
    state: &ReplicaState,
    entries: &[Entry],
) -> std::result::Result<Vec<Outcomes>, String> {
    let applied = apply(state, entries).now_or_never().expect("nothing has to be waited for");
    applied.map_err(|error| format!("the replica stops: {error}"))
}

/// Runs `check` once per seed. `usual` is the default number of seeds, which `KVSTORE_SIM_SEED` or
/// `KVSTORE_SIM_SEEDS` can override.
pub(super) fn for_seeds(usual: u64, check: impl Fn(u64) -> Verdict) {
    let number = |name| std::env::var(name).ok().map(|text| text.parse().expect("a number"));
    let count = number("KVSTORE_SIM_SEEDS").unwrap_or(usual);
    for seed in number("KVSTORE_SIM_SEED").map_or(0..count, |seed| seed..seed + 1) {
        assert_eq!(check(seed), Ok(()), "KVSTORE_SIM_SEED={seed} repeats it");
    }
}

fn check_large(seed: u64) -> Verdict {
    Log::generate(seed, LARGE, 60)?.check_with_restarts(Kind::Memory, seed)
}

fn check_huge(seed: u64) -> Verdict {
    Log::generate(seed, HUGE, 15)?.check_with_restarts(Kind::Memory, seed)
}

#[test]
fn generator_produces_every_command() {
    let log = Log::generate(0, SMALL, 1_000).expect("applies");
    assert_eq!(log.kinds, COMMAND_KINDS.iter().map(|(kind, _)| *kind).collect());
    let outcomes = log.outcomes.iter().flat_map(|outcomes| &outcomes.0);
    let blocked = outcomes.clone().filter(|it| matches!(it, Outcome::Closed | Outcome::Locked));
    assert!(2 * blocked.count() < outcomes.count(), "most commands have no effect");
}

#[test]
fn every_engine_and_apply_path_gives_the_same_results() {
    for_seeds(4, |seed| {
        let log = Log::generate(seed, SMALL, 300)?;
        KINDS.into_iter().try_for_each(|kind| log.check_with_restarts(kind, seed))?;
        log.check_other_paths()
    });
}

#[test]
fn etcd_mode_gives_the_same_results_everywhere() {
    for_seeds(3, |seed| {
        let log = Log::generate(seed, ETCD, 300)?;
        assert!(log.kinds.contains(&CommandKind::Etcd));

        KINDS.into_iter().try_for_each(|kind| log.check_with_restarts(kind, seed))?;
        log.check_pipelined()?;
        log.check_other_paths()
    });
}

#[test]
fn results_do_not_depend_on_the_memory_of_the_node() {
    for workload in [SMALL, ETCD] {
        for_seeds(3, |seed| Log::generate(seed, workload, 300)?.check_streamed(seed));
    }
}

#[test]
fn speculation_tolerates_any_missing_rows() {
    let decode = |entry: &Entry| {
        let EntryPayload::Normal(proposal) = &entry.payload else { panic!("no commands") };
        let (stamp, commands) = decode_proposal(proposal).expect("a valid proposal");
        (stamp, EntryRules::of(proposal), commands)
    };

    for_seeds(4, |seed| {
        println!("KVSTORE_SIM_SEED={seed}");
        let log = Log::generate(seed, if seed.is_multiple_of(2) { SMALL } else { ETCD }, 300)?;
        let state = open(&(Arc::new(MemoryEnvironment::new()) as _), &LogStub::new());
        let engine = state.engine();
        let reader = PartialReader(&*engine, StdRng::seed_from_u64(seed).into());

        for entries in log.entries.windows(8) {
            let (stamp, rules, _) = decode(&entries[0]);
            let commands: Vec<_> = entries.iter().flat_map(|entry| decode(entry).2).collect();
            speculate(&reader, &state.head(), stamp, rules, usize::MAX, &mut commands.iter());
            apply_now(&state, &entries[..1])?;
        }
        Ok(())
    });
}

#[test]
fn quota_counters_equal_a_recomputation() {
    for workload in [SMALL, ETCD] {
        for_seeds(2, |seed| Log::generate(seed, workload, 600).map(drop));
    }

    let run = || (0..20).find_map(|seed| Log::generate(seed, SMALL, 600).err());
    let why = injected_bugs::with(Bug::UncountedExpiry, run).expect("the bug is found");
    assert!(why.contains("counters"), "{why}");
}

#[test]
fn every_grouping_gives_the_same_results() {
    for_seeds(4, |seed| Log::generate(seed, SMALL, 8)?.check_every_grouping());
}

#[test]
#[ignore = "long"]
fn values_up_to_the_size_limit_give_the_same_results() {
    for_seeds(8, check_large);
    for_seeds(2, |seed| {
        Log::generate(seed, LARGE, 5)?.check_every_grouping()?;
        let log = Log::generate(seed, LARGE, 20)?;
        log.check_with_restarts(Kind::Lsm, seed)?;
        log.check_other_paths()
    });
}

#[test]
#[ignore = "long"]
fn no_command_stops_a_replica_with_huge_data() {
    for_seeds(3, check_huge);
}

#[test]
#[ignore = "long"]
fn injected_bugs_are_found() {
    type Check = fn(u64) -> Verdict;
    let cases: [(_, Check, _); 2] = [
        (Bug::ChunkDependentDelete, check_large, "other outcomes"),
        (Bug::UnboundedEntry, check_huge, "the replica stops"),
    ];
    for (bug, check, symptom) in cases {
        let run = |seed| Some((seed, injected_bugs::with(bug, || check(seed)).err()?));
        let (seed, why) = (0..60).find_map(run).unwrap_or_else(|| panic!("{bug:?} is not found"));
        println!("{bug:?}, seed {seed}: {why}");
        assert!(why.contains(symptom), "{bug:?}: {why}");
    }
}

fn check_staging_ahead(seeds: u64) {
    let pipelined = std::cell::Cell::new(0);
    for_seeds(seeds, |seed| {
        pipelined.set(pipelined.get() + Log::generate(seed, SMALL, 60)?.check_pipelined()?);
        Ok(())
    });
    assert!(pipelined.get() > 0, "no entry was staged ahead");
}

#[test]
fn staging_ahead_gives_the_same_results() {
    check_staging_ahead(20);
}

#[test]
#[ignore = "long"]
fn staging_ahead_gives_the_same_results_with_many_seeds() {
    check_staging_ahead(200);
}
