//! Tests that append-only keys read like any other keys, also if they are not written as a log.

use std::sync::atomic::AtomicBool;

use proptest::prelude::*;

use super::*;
use crate::engine::APPEND_ONLY_PREFIX;
use crate::engine::lsm::append_only;
use crate::engine::lsm::compaction::job::Job;
use crate::engine::lsm::compaction::picker::{
    CompactionPlan, PickerContext, RunningCompactions, Scope, choose,
};
use crate::engine::lsm::compaction::range_deletions;
use crate::engine::lsm::compaction::rules::Readers;
use crate::engine::lsm::engine::Engine;
use crate::engine::lsm::version::VersionEdit;
use crate::engine::testing::value;

pub(super) fn log_key(number: u64) -> Vec<u8> {
    [&APPEND_ONLY_PREFIX[..], &number.to_be_bytes()].concat()
}

/// Generates writes, and tracks the entries that they leave.
#[derive(Default)]
struct LogModel {
    entries: BTreeMap<Vec<u8>, Vec<u8>>,
    batch: WriteBatch,
    first: u64,
    next: u64,
}

impl LogModel {
    fn put(&mut self, key: &[u8], random: &mut StdRng) {
        let mut value = vec![0; random.random_range(100..400)];
        random.fill(&mut value[..]);
        self.batch.put(&[key], &[&value], None);
        self.entries.insert(key.to_vec(), value);
    }

    fn delete_range(&mut self, start: &[u8], end: &[u8]) {
        self.batch.delete_range(start, end);
        self.entries.retain(|key, _| !KeyRange::new(start, Some(end)).contains(key));
    }

    /// Appends to the log, and writes keys on both sides of it.
    fn append(&mut self, count: u64, random: &mut StdRng) {
        for _ in 0..count {
            self.put(&log_key(self.next), random);
            self.next += 1;
        }
        self.put(&APPEND_ONLY_PREFIX, random);
        self.put(&[1, random.random_range(0..30)], random);
    }

    /// Sometimes trims the log, and sometimes makes a write that a log would not make.
    fn disturb(&mut self, random: &mut StdRng) {
        let number = random.random_range(self.first..=self.next);
        match random.random_range(0..32) {
            0 => self.put(&log_key(number), random),
            1 => self.put(&log_key(self.next + 5), random),
            2 => self.delete_range(&log_key(number), &log_key(self.next + 5)),
            3 => self.delete_range(&log_key(number), &[1, 5]),
            4 => {
                self.batch.delete(&[&log_key(number + 3)]);
                self.entries.remove(&log_key(number + 3));
            }
            5..12 => {
                self.delete_range(&log_key(self.first), &log_key(number));
                self.first = number;
            }
            _ => {}
        }
    }

    fn flush(&mut self, engine: &dyn StorageEngine) -> Result<()> {
        engine.write(&std::mem::take(&mut self.batch), Durability::None)?;
        engine.flush()
    }

    fn rows(&self) -> Vec<Row> {
        self.entries.iter().map(|(key, value)| (key.clone(), value.clone(), None)).collect()
    }
}

fn open_without_jobs(fs: &SimFileSystem, seed: u64) -> LsmEnvironment {
    let mut options = LsmOptions { log: false, compaction: false, ..simulated(seed) };
    options.picker.base_bytes /= 8;
    LsmEnvironment::open(Arc::new(fs.clone()), DIRECTORY, options).expect("opens")
}

/// Runs the next compaction, and returns its edit without committing it.
fn prepare_compaction(engine: &Engine, scope: Scope) -> Option<VersionEdit> {
    let options = &engine.shared.options;
    let version = &engine.tree_owned().version;
    let readers = &Readers::new(&[], version.flushed().clock);
    let deletions = &range_deletions(version).expect("reads");
    let context =
        PickerContext { running: &RunningCompactions::default(), readers, deletions, scope };

    let (_, plan) = choose(version, &options.picker, &context)?;
    let CompactionPlan::Merge { inputs, to } = &plan else { return Some(plan.edit()) };
    let job = Job {
        directory: &engine.directory,
        version,
        inputs,
        to: *to,
        readers,
        layout: options.table_options(*to),
        table_bytes: options.picker.table_bytes,
        table_bytes_max: options.table_bytes_max,
        abort: &AtomicBool::new(false),
    };
    job.run().expect("merges")
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn flushes_during_compactions_match_the_model(seed: u64) {
        let random = &mut StdRng::seed_from_u64(seed);
        let environment = open_without_jobs(&SimFileSystem::new(seed), seed);
        let handle = environment.open("engine").expect("opens");
        let engine = environment.engine("engine");
        let mut model = LogModel::default();

        for _ in 0..60 {
            let scope = if random.random_ratio(1, 3) { Scope::Space } else { Scope::Size };
            let running = prepare_compaction(&engine, scope);
            if running.is_none() || random.random_ratio(1, 3) {
                model.disturb(random);
                model.append(random.random_range(0..8), random);
                model.disturb(random);
                model.flush(&*handle).expect("flushes");
            }
            if let Some(edit) = running {
                engine.commit_edit(&edit).expect("the outputs overlap no flushed table");
            }

            prop_assert!(rows(&*handle) == model.rows());
            for key in (model.first.saturating_sub(3)..model.next).map(log_key) {
                prop_assert_eq!(value(&*handle, &key), model.entries.get(&key).cloned());
            }
        }
    }
}

#[test]
fn flush_to_two_levels_is_atomic_in_a_power_loss() {
    for step in 0.. {
        let fs = SimFileSystem::new(step);
        let environment = open_without_jobs(&fs, 1);
        let engine = environment.open("engine").expect("opens");
        let mut model = LogModel::default();
        model.append(20, &mut StdRng::seed_from_u64(1));

        fs.crash_at(fs.steps() + step);
        let flushed = model.flush(&*engine);

        let recovered = open_without_jobs(&fs.restart(step), 1);
        let engine = recovered.open("engine").expect("opens");
        let found = rows(&*engine);
        assert!(found == model.rows() || found.is_empty() && flushed.is_err(), "step {step}");
        if flushed.is_ok() {
            assert!(append_only::size_bytes(&recovered.engine("engine").tree().version) > 0);
            break;
        }
    }
}
