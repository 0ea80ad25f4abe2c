//! Tests the background threads, and which jobs may block which.

use std::path::Path;
use std::time::{Duration, Instant};

use super::*;
use crate::util::fs::FileSystem;

const DEADLINE: Duration = Duration::from_secs(20);

fn wait_until(what: &str, happened: impl Fn() -> bool) {
    let started = Instant::now();
    while !happened() {
        assert!(started.elapsed() < DEADLINE, "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

fn statistic(engine: &Arc<dyn StorageEngine>, name: &str) -> f64 {
    engine.status().figures[name]
}

/// Releases blocked syncs when dropped, so that a failing test does not hang.
struct SyncBlockGuard<'a>(&'a SimFileSystem);

impl Drop for SyncBlockGuard<'_> {
    fn drop(&mut self) {
        self.0.hold_syncs(false);
    }
}

#[test]
fn level_zero_does_not_wait_for_a_merge_of_deeper_levels() {
    let fs = SimFileSystem::new(1);
    let mut options = LsmOptions {
        threads: 1,
        // Periodic garbage collection would race with the compactions that this test counts.
        compaction_interval: Duration::from_hours(24),
        memtable_bytes: 1 << 20,
        ..simulated(1)
    };
    options.picker.l0_tables = 2;
    let environment =
        LsmEnvironment::open(Arc::new(fs.clone()), DIRECTORY, options).expect("opens");
    let engines = NAMES.map(|name| environment.open(name).expect("opens"));
    let deep = &engines[0];

    // Half of the entries in this last-level table will expire, which should trigger a rewrite of
    // the table.
    let mut batch = WriteBatch::new();
    for key in 0..100 {
        batch.put(&[&[key]], &[b"value"], (key % 2 == 0).then(|| Timestamp::from_millis(10)));
    }
    deep.write(&batch, Durability::None).expect("writes");
    deep.compact(KeyRange::ALL).expect("compacts");
    let held = SyncBlockGuard(&fs);
    fs.hold_next_sync(".sst");
    let mut tick = WriteBatch::new();
    tick.advance_clock(Timestamp::from_millis(10));
    deep.write(&tick, Durability::None).expect("writes");
    deep.flush().expect("flushes");

    let engine = environment.engine(NAMES[0]);
    engine.want_space();
    engine.shared.queue.compaction_due(engine.id());
    fs.wait_for_held_sync();

    // Every engine must still compact level 0 while the last-level compaction is blocked.
    for engine in &engines {
        for value in [b"1", b"2"] {
            engine.write(&put(b"z", value), Durability::None).expect("writes");
            engine.flush().expect("flushes");
        }
        wait_until("level 0", || statistic(engine, "compactions_level_zero") > 0.0);
    }
    assert_eq!(statistic(deep, "compactions_expired"), 0.0, "the merge has ended");
    drop(held);
    wait_until("the merge", || statistic(deep, "compactions_expired") > 0.0);
    assert_eq!(rows(&**deep).len(), 51);
}

#[test]
fn old_files_are_removed_soon_after_a_compaction() {
    let fs = SimFileSystem::new(1);
    let interval = Duration::from_millis(1);
    let mut options = LsmOptions { threads: 2, compaction_interval: interval, ..simulated(1) };
    options.picker.l0_tables = 2;
    let environment =
        LsmEnvironment::open(Arc::new(fs.clone()), DIRECTORY, options).expect("opens");
    let engine = environment.open("engine").expect("opens");
    let tables = || {
        let files = fs.list(&Path::new(DIRECTORY).join("engine-1")).expect("lists");
        let is_table = |name: &&String| Path::new(name).extension().is_some_and(|it| it == "sst");
        files.iter().filter(is_table).count()
    };
    for round in 0..50u32 {
        for _ in 0..4 {
            engine.write(&put(b"key", &round.to_le_bytes()), Durability::None).expect("writes");
            engine.flush().expect("flushes");
        }
        engine.compact(KeyRange::ALL).expect("compacts");
        wait_until("the old files to go", || tables() == 1);
    }
}
