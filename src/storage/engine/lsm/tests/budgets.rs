//! Tests the memory and disk budgets shared by all engines, and the reported usage.

use super::*;
use crate::engine::lsm::testing::allocations;
use crate::engine::testing::put;
use crate::engine::tests::full_disk::assert_accepts_only_deletes;

fn open_with(fs: &SimFileSystem, options: LsmOptions) -> LsmEnvironment {
    LsmEnvironment::open(Arc::new(fs.clone()), DIRECTORY, options).expect("opens")
}

/// Returns the default options, but without background threads and with small log segments.
fn ordinary() -> LsmOptions {
    LsmOptions { threads: 0, log_segment_bytes: 64 << 10, ..LsmOptions::new(1) }
}

#[test]
fn an_idle_engine_costs_less_than_a_mebibyte() {
    const ENGINES: usize = 32;
    let fs = SimFileSystem::new(1);
    let environment = open_with(&fs, ordinary());
    let before = environment.status().memory_bytes;
    let (mut engines, allocated) = allocations(|| {
        let open = |number| environment.open(&format!("e-{number}")).expect("opens");
        (0..ENGINES).map(open).collect::<Vec<_>>()
    });
    let each = allocated.bytes / ENGINES;
    assert!(each < 100 << 10, "{each} bytes were allocated for each empty engine");
    assert_eq!(environment.status().memory_bytes, before);
    let ((), allocated) = allocations(|| {
        for engine in &mut engines {
            engine.write(&put(b"a", b"1"), Durability::None).expect("writes");
        }
    });
    let each = allocated.bytes / ENGINES;
    assert!(each < 1 << 20, "{each} bytes were allocated for each engine with one key");
    let each = (environment.status().memory_bytes - before) / ENGINES as u64;
    assert!((1 << 10..1 << 20).contains(&each), "{each} bytes are said to be taken by each");
}

#[test]
fn memtables_keep_within_their_budget_while_the_log_is_replayed() {
    const BUDGET: usize = 8 << 20;
    let fs = SimFileSystem::new(1);
    {
        let environment = open_with(&fs, ordinary());
        for name in 0..8 {
            let engine = environment.open(&format!("e-{name}")).expect("opens");
            for number in 0..4_000u32 {
                let batch = put(&number.to_be_bytes(), &[7; 1000]);
                engine.write(&batch, Durability::None).expect("writes");
            }
            engine.write(&WriteBatch::new(), Durability::Sync).expect("syncs");
        }
    }
    let options = LsmOptions { memtable_bytes: BUDGET, memtables_bytes_max: BUDGET, ..ordinary() };
    let environment = open_with(&fs.restart_killed(), options);
    let memory = environment.status().memory_bytes;
    assert!(memory < 2 * BUDGET as u64, "{memory} bytes are left of 32 MB that were replayed");
}

#[test]
#[ignore = "long"]
fn memtables_of_all_engines_keep_within_their_budget() {
    const BUDGET: u64 = 8 << 20;
    let fs = SimFileSystem::new(1);
    let budget = usize::try_from(BUDGET).expect("small");
    let options = LsmOptions {
        memtable_bytes: budget,
        memtables_bytes_max: budget,
        log_segment_bytes: 1 << 20,
        cache_bytes: 0,
        ..ordinary()
    };
    let environment = open_with(&fs, options);
    let engines: Vec<_> =
        (0..8).map(|number| environment.open(&format!("e-{number}")).expect("opens")).collect();
    let mut most = 0;
    for number in 0..40_000u32 {
        let batch = put(&number.to_be_bytes(), &[7; 1000]);
        engines[number as usize % engines.len()].write(&batch, Durability::None).expect("writes");
        environment.drive();
        let memory: u64 = engines.iter().map(|engine| engine.status().memory_bytes).sum();
        most = most.max(memory);
    }
    // Allow some excess over the budget, because memtables allocate memory in chunks of up to a
    // quarter of their maximum size.
    assert!(most < BUDGET + BUDGET / 2, "{most} bytes, the budget is {BUDGET}");
    let flushes = |engine: &Arc<dyn StorageEngine>| engine.status().figures["flushes"];
    let flushes: f64 = engines.iter().map(flushes).sum();
    assert!((3.0..40.0).contains(&flushes), "{flushes} flushes of 40 MB at 8 MiB");
}

#[test]
fn replaced_entries_take_a_small_part_of_the_budget() {
    assert_flushed_early(|number| (number % 800).to_string().into_bytes());
}

#[test]
fn reserved_keys_take_a_small_part_of_the_budget() {
    // The encoded numbers start with a zero byte, which makes them reserved keys. Each engine also
    // gets some ordinary keys.
    assert_flushed_early(|number| match number % 5 {
        0 => b"document".to_vec(),
        _ => number.to_be_bytes().to_vec(),
    });
}

/// Writes 40 MB, using the function `key` to generate the keys, and checks that most of the data is
/// flushed out of memory.
fn assert_flushed_early(key: impl Fn(u32) -> Vec<u8>) {
    const BUDGET: usize = 24 << 20;
    let options = LsmOptions {
        memtable_bytes: BUDGET,
        memtables_bytes_max: BUDGET,
        cache_bytes: 0,
        log: false,
        ..ordinary()
    };
    let environment = open_with(&SimFileSystem::new(1), options);
    let engines: Vec<_> =
        (0..8).map(|number| environment.open(&format!("e-{number}")).expect("opens")).collect();
    let mut most = 0;
    for number in 0..40_000u32 {
        let batch = put(&key(number), &[7; 1000]);
        engines[number as usize % engines.len()].write(&batch, Durability::None).expect("writes");
        environment.drive();
        if number % 16 == 0 {
            most = most.max(environment.status().memory_bytes);
        }
    }
    // Memory is allocated in chunks of 256 KiB.
    assert!(most < BUDGET as u64 / 4, "{most} bytes in memory");
    let flushes: f64 = engines.iter().map(|engine| engine.status().figures["flushes"]).sum();
    assert!((20.0..300.0).contains(&flushes), "{flushes} flushes of 40 MB");
}

/// The memtable budget of the tests that write documents with change log rows.
const NODE_BUDGET: usize = 12 << 20;

/// Opens `count` engines without a log, as in a node.
fn open_shards(count: usize) -> (LsmEnvironment, Vec<Arc<dyn StorageEngine>>) {
    let options = LsmOptions {
        memtable_bytes: NODE_BUDGET / 4,
        memtables_bytes_max: NODE_BUDGET,
        log: false,
        compaction: false,
        ..ordinary()
    };
    let environment = open_with(&SimFileSystem::new(1), options);
    let open = |number| environment.open(&format!("e-{number}")).expect("opens");
    let engines = (0..count).map(open).collect();
    (environment, engines)
}

/// Performs write `number`, which stores 8 KB: the document `key` and its change log row.
fn write_document(engines: &[Arc<dyn StorageEngine>], number: usize, key: usize) {
    let mut batch = put(key.to_string().as_bytes(), &[7; 4000]);
    batch.put(&[b"\0c", &number.to_be_bytes()], &[&[7; 4000]], None);
    batch.put(&[b"\0applied"], &[&number.to_be_bytes()], None);
    engines[key % engines.len()].write(&batch, Durability::None).expect("writes");
}

fn memtable_bytes(engines: &[Arc<dyn StorageEngine>]) -> usize {
    let bytes: u64 = engines.iter().map(|engine| engine.status().memory_bytes).sum();
    usize::try_from(bytes).expect("small")
}

#[test]
fn load_of_new_keys_uses_the_whole_budget() {
    for (shards, flushes_max) in [(1, 8.0), (12, 14.0)] {
        let (environment, engines) = open_shards(shards);
        for number in 0..3000 {
            write_document(&engines, number, number);
            while environment.drive() {}
            assert!(number % 50 != 0 || memtable_bytes(&engines) <= NODE_BUDGET);
        }

        let flushes = environment.status().figures["flushes"];
        assert!(flushes <= flushes_max, "{flushes} flushes of 24 MB in {shards} shards");
    }
}

#[test]
fn overwrites_after_a_load_are_flushed_early() {
    let (environment, engines) = open_shards(1);
    for number in 0..280 {
        write_document(&engines, number, number % 150);
        environment.drive();
    }

    assert!(environment.status().figures["flushes"] > 0.0);
}

#[test]
fn writers_stall_when_flushes_fall_behind_the_budget() {
    // Without threads or calls of `drive`, only a stalled writer runs a flush.
    let (_environment, engines) = open_shards(12);
    for number in 0..6000 {
        write_document(&engines, number, number);
        if number % 50 == 0 {
            let bytes = memtable_bytes(&engines);
            assert!(bytes < 3 * NODE_BUDGET, "{bytes} bytes after {number} writes");
        }
    }
}

#[test]
fn flush_request_does_not_outlive_its_memtable() {
    // The first memtable exceeds the cold limit, and is full before the requested flush starts.
    let (environment, engines) = open_shards(1);
    for number in 0..420 {
        write_document(&engines, number, 0);
    }
    while environment.drive() {}

    let flushes = environment.status().figures["flushes"];
    assert!((1.0..2.0).contains(&flushes), "{flushes} flushes");
}

#[test]
fn a_disk_that_is_nearly_full_takes_deletes_only() {
    let fs = SimFileSystem::new(1);
    let reserve = 8 << 20;
    let options = || LsmOptions { disk_reserve_bytes: reserve, ..ordinary() };
    let environment = open_with(&fs, options());
    let engine = environment.open("main").expect("opens");
    engine.write(&put(b"k", b"1"), Durability::Sync).expect("there is room");
    drop((engine, environment));

    // Shrink the disk, so that its free space is only half of what the engine must keep free.
    fs.set_capacity(fs.used() + reserve / 2);
    let environment = open_with(&fs, options());
    assert_accepts_only_deletes(&environment, Path::new(DIRECTORY));

    let engine = environment.open("main").expect("opens");
    fs.set_capacity(u64::MAX);
    engine.write(&put(b"l", b"1"), Durability::Sync).expect("there is room again");
    // Another process fills the disk after the engine's last free-space query. The engine must
    // notice before the disk is completely full.
    fs.set_capacity(fs.used() + reserve / 2);
    let fills = |number: u32| put(&number.to_be_bytes(), &[7; 1000]);
    let refused = (0..2000).find(|&number| {
        matches!(engine.write(&fills(number), Durability::None), Err(Error::DiskFull { .. }))
    });
    assert!(refused.is_some(), "the disk is asked at least every thousand writes");
    assert!(engine.status().writable);
}

#[test]
fn key_count_is_an_estimate_until_compaction() {
    let fs = SimFileSystem::new(1);
    let environment = open_with(&fs, ordinary());
    let engine = environment.open("main").expect("opens");
    let write = |batch: &WriteBatch| {
        engine.write(batch, Durability::None).expect("writes");
    };
    let counts = || (engine.status().keys, engine.status().bytes);
    for number in 0..10u8 {
        write(&put(&[b'k', number], b"first"));
        write(&put(&[b'k', number], b"now"));
        write(&put(b"\0v", &[number]));
    }
    let mut batch = WriteBatch::new();
    batch.delete(&[b"k", &[3]]);
    batch.delete(&[b"k", &[4]]);
    batch.delete(&[b"nothing"]);
    batch.put(&[b"k", &[4]], &[b"again"], None);
    write(&batch);
    assert_eq!(counts(), (9, 8 * 5 + 7), "overwritten, deleted and reserved keys are left out");
    engine.flush().expect("flushes");
    assert_eq!(counts().0, 9, "a tombstone over nothing removes nothing");
    batch.clear();
    batch.delete(&[b"k", &[5]]);
    write(&batch);
    assert_eq!(counts().0, 8);
    write(&put(&[b'k', 6], b"new"));
    assert_eq!(counts().0, 9, "taken for a new key until compaction meets both");
    engine.compact(KeyRange::ALL).expect("compacts");
    assert_eq!(counts(), (8, 6 * 5 + 5 + 7), "six as they were, one overwritten, one longer");
}
