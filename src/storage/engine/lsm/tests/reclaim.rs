//! Tests that deleted data is reclaimed without a manual compaction, and on a nearly full disk.

use super::*;
use crate::engine::testing::value;

const KEYS: u32 = 2_000;
const VALUE_BYTES: usize = 2_000;
const TABLE_BYTES: u64 = 64 << 10;

struct Store {
    fs: SimFileSystem,
    environment: LsmEnvironment,
    engine: Arc<dyn StorageEngine>,
}

fn incompressible(number: u32) -> Vec<u8> {
    let mut bytes = vec![0; VALUE_BYTES];
    StdRng::seed_from_u64(number.into()).fill(&mut bytes[..]);
    bytes
}

impl Store {
    /// Returns a store with 4 MB of values in the last level.
    fn filled() -> Self {
        let fs = SimFileSystem::new(1);
        let mut options =
            LsmOptions { threads: 0, log: false, disk_reserve_bytes: 0, ..LsmOptions::new(1) };
        options.picker.table_bytes = TABLE_BYTES;
        let environment =
            LsmEnvironment::open(Arc::new(fs.clone()), DIRECTORY, options).expect("opens");
        let engine = environment.open("main").expect("opens");
        let store = Self { fs, environment, engine };
        for first in 0..2 {
            for number in (first..KEYS).step_by(2) {
                store.put(number, &incompressible(number));
            }
            store.engine.flush().expect("flushes");
        }
        store.engine.compact(KeyRange::ALL).expect("compacts");
        store
    }

    fn put(&self, number: u32, value: &[u8]) {
        self.engine.write(&put(&number.to_be_bytes(), value), Durability::None).expect("writes");
    }

    fn delete(&self, numbers: impl Iterator<Item = u32>) {
        let mut batch = WriteBatch::new();
        for number in numbers {
            batch.delete(&[&number.to_be_bytes()]);
        }
        self.engine.write(&batch, Durability::None).expect("deletes");
    }

    fn fill_disk(&self) {
        self.fs.set_capacity(self.fs.used() + 6 * TABLE_BYTES);
    }

    fn run_periodic_jobs(&self) {
        self.environment.save_space();
        while self.environment.drive() {}
    }

    fn statistic(&self, name: &str) -> f64 {
        self.engine.status().figures[name]
    }

    /// Checks that only the odd keys exist, and that the tables contain little else.
    fn assert_only_odd_keys_remain(&self) {
        for number in 0..KEYS {
            let expected = (number % 2 == 1).then(|| incompressible(number));
            assert_eq!(value(&*self.engine, &number.to_be_bytes()).as_deref(), expected.as_deref());
        }
        let bytes = self.engine.status().disk_bytes;
        assert!(bytes < 2_300_000, "{bytes} bytes for 2 MB of values");
    }
}

#[test]
fn unflushed_overwrites_with_small_values_are_reclaimed() {
    let store = Store::filled();
    (0..KEYS).for_each(|number| store.put(number, b"small"));
    store.run_periodic_jobs();
    assert!(store.engine.status().disk_bytes < 100_000);
    assert_eq!(rows(&*store.engine).len(), KEYS as usize);
}

#[test]
fn little_garbage_causes_no_flush_or_rewrite() {
    let store = Store::filled();
    store.delete((0..KEYS).step_by(100));
    let written = || store.statistic("flushed_bytes") + store.statistic("compacted_bytes");
    let before = written();
    store.run_periodic_jobs();
    assert!(written() <= before);
}

#[test]
fn deletes_free_a_disk_that_has_no_space_for_a_merge() {
    let store = Store::filled();
    store.fill_disk();
    // Create more level 0 tables than the write stall allows. Each overlaps the entire last level.
    for first in (0..100).step_by(2) {
        store.delete((first..KEYS).step_by(100));
        store.engine.flush().expect("flushes");
        while store.environment.drive() {}
    }
    assert!(store.statistic("l0_tables") > 36.0);
    store.run_periodic_jobs();
    store.assert_only_odd_keys_remain();
    assert!(store.statistic("background_failures") < 1.0, "no merge filled the disk");
}

#[test]
fn manual_compaction_makes_the_space_that_it_needs() {
    let store = Store::filled();
    store.fill_disk();
    store.delete((0..KEYS).step_by(2));
    store.engine.compact(KeyRange::ALL).expect("compacts");
    store.assert_only_odd_keys_remain();
}

#[test]
fn rewritten_level_zero_table_keeps_its_tombstones() {
    let store = Store::filled();
    let write_and_flush = |numbers: std::ops::Range<u32>| {
        numbers.for_each(|number| store.put(number, &incompressible(number)));
        store.engine.flush().expect("flushes");
    };
    write_and_flush(5_000..5_100);
    let mut batch = WriteBatch::new();
    batch.delete(&[&5_000u32.to_be_bytes()]);
    batch.delete_range(&5_001u32.to_be_bytes(), &5_003u32.to_be_bytes());
    store.engine.write(&batch, Durability::None).expect("deletes");
    write_and_flush(6_000..6_100);
    store.delete(6_000..6_100);
    let (expected, before) = (rows(&*store.engine), store.engine.status().disk_bytes);
    store.environment.engine("main").reclaim(50).expect("reclaims");
    assert!(store.engine.status().disk_bytes < before - 150_000);
    assert!(rows(&*store.engine) == expected);
}

#[test]
fn garbage_collection_does_not_fill_the_block_cache() {
    let store = Store::filled();
    for number in (0..KEYS).step_by(2) {
        store.put(number, &[7; 200]);
    }
    store.engine.flush().expect("flushes");
    store.run_periodic_jobs();

    assert!(store.statistic("compactions_garbage") > 0.0);
    let cached = store.environment.status().figures["cache_block_bytes"];
    assert!(cached < 10_000.0, "{cached} bytes are more than the filters");
}
