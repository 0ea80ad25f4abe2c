//! Scans over ranges where everything was deleted.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use super::*;
use crate::storage::Direction;

const DIRECTIONS: [Direction; 2] = [Direction::Forward, Direction::Reverse];

fn keys(engine: &dyn StorageEngine, range: KeyRange<'_>, direction: Direction) -> Vec<Vec<u8>> {
    let mut scan = engine.scan(range, direction).expect("sound");
    let mut keys = Vec::new();
    while let Some(entry) = scan.next().expect("sound") {
        keys.push(entry.key.to_vec());
    }
    keys
}

#[test]
fn scans_skip_a_deleted_range_until_a_put_into_it() {
    let environment = open(&SimFileSystem::new(1), 1).expect("opens");
    let engine = environment.open("engine").expect("opens");
    let write = |batch: &WriteBatch| _ = engine.write(batch, Durability::None).expect("writes");
    for key in 0..100u8 {
        write(&put(&[key], b""));
    }
    let before = engine.view().expect("a view");
    let mut batch = WriteBatch::new();
    (10..90u8).for_each(|key| batch.delete(&[&[key]]));
    write(&batch);

    let deleted = || {
        let (tree, moment) = environment.engine("engine").pin_owned();
        tree.deleted_ranges.first_in(KeyRange::ALL, Direction::Forward, moment.seqno)
    };
    assert_eq!(deleted(), None);
    let rest: Vec<_> = (0..10u8).chain(90..100).map(|key| vec![key]).collect();
    for _ in 0..2 {
        for direction in DIRECTIONS {
            let mut found = keys(&*engine, KeyRange::ALL, direction);
            found.sort();
            assert_eq!(found, rest);
        }
        let (start, end) = deleted().expect("it was noted");
        assert!(start < vec![20] && end == [90], "{start:?} to {end:?}");
    }
    assert_eq!(keys(&*engine, KeyRange::new(&[50], None), Direction::Forward).len(), 10);

    write(&put(&[50], b""));
    for direction in DIRECTIONS {
        assert_eq!(keys(&*engine, KeyRange::new(&[20], Some(&[80])), direction), [[50]]);
    }
    let mut old = before.scan(KeyRange::ALL, Direction::Forward).expect("sound");
    let mut count = 0;
    while old.next().expect("sound").is_some() {
        count += 1;
    }
    assert_eq!(count, 100, "a view from before the deletes");
}

#[test]
fn scan_caches_only_blocks_with_visible_entries() {
    let options = LsmOptions { threads: 0, ..LsmOptions::new(1) };
    let fs = Arc::new(SimFileSystem::new(1));
    let environment = LsmEnvironment::open(fs, DIRECTORY, options).expect("opens");
    let engine = environment.open("engine").expect("opens");
    let mut batch = WriteBatch::new();
    (0..10_000u32).for_each(|key| batch.put(&[&key.to_be_bytes()], &[&[0; 100]], None));
    engine.write(&batch, Durability::None).expect("writes");
    engine.flush().expect("flushes");
    let kept = || environment.status().figures["cache_blocks"];
    let scan_keeps = |live: usize| {
        let before = kept();
        assert_eq!(keys(&*engine, KeyRange::ALL, Direction::Forward).len(), live);
        kept() - before
    };
    let mut batch = WriteBatch::new();
    (1_000..9_000u32).for_each(|key| batch.delete(&[&key.to_be_bytes()]));
    engine.write(&batch, Durability::None).expect("writes");
    let shown = scan_keeps(2_000);
    let mut batch = WriteBatch::new();
    (1_000..9_000u32).for_each(|key| batch.put(&[&key.to_be_bytes()], &[b""], None));
    engine.write(&batch, Durability::None).expect("writes");
    let others = scan_keeps(10_000);
    assert!(shown > 0.0 && (3.5..4.5).contains(&(others / shown)), "{shown} and {others} blocks");
}

/// Each batch deletes the only key and puts another, so every scan must find exactly one key among
/// the tombstones.
#[test]
#[ignore = "long"]
fn moving_key_is_found_once_by_each_scan() {
    let options = LsmOptions { threads: 1, ..LsmOptions::tiny(7) };
    let fs = Arc::new(SimFileSystem::new(7));
    let environment = LsmEnvironment::open(fs, DIRECTORY, options).expect("opens");
    let engine = environment.open("engine").expect("opens");
    let key = |number: u32| (number * 7919 % 61).to_be_bytes();
    engine.write(&put(&key(0), b""), Durability::None).expect("writes");
    let finished = AtomicBool::new(false);
    thread::scope(|scope| {
        for direction in DIRECTIONS {
            let (engine, finished) = (&engine, &finished);
            scope.spawn(move || {
                while !finished.load(Ordering::SeqCst) {
                    let found = keys(&**engine, KeyRange::ALL, direction);
                    assert_eq!(found.len(), 1, "{found:?} {direction:?}");
                }
            });
        }
        for number in 1..20_000 {
            let mut batch = WriteBatch::new();
            batch.delete(&[&key(number - 1)]);
            batch.put(&[&key(number)], &[], None);
            engine.write(&batch, Durability::None).expect("writes");
            // Occasionally scan between writes, because otherwise every scan would race with a
            // write.
            if number % 8 == 0 {
                assert_eq!(keys(&*engine, KeyRange::ALL, Direction::Forward), [key(number)]);
            }
        }
        finished.store(true, Ordering::SeqCst);
    });
}
