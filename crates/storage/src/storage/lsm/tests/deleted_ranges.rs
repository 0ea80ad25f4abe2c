//! Scans over ranges where everything was deleted.

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use super::*;
use crate::storage::lsm::deleted_ranges::Gap;
use crate::storage::lsm::scan::TreeScan;
use crate::storage::{Direction, Scan as _};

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
        let Gap { start, end, .. } = deleted().expect("it was noted");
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

/// Runs a queue whose head is its first key in `direction`, and returns the most dead keys and
/// cached ranges that one scan for the head passed. Each scan runs `lag` writes after it took its
/// read point, as scans do under a steady write load.
fn most_work_to_find_the_head(direction: Direction, lag: usize) -> usize {
    const LENGTH: u32 = 50;

    let options = LsmOptions { threads: 0, ..LsmOptions::new(1) };
    let fs = Arc::new(SimFileSystem::new(1));
    let environment = LsmEnvironment::open(fs, DIRECTORY, options).expect("opens");
    let engine = environment.open("engine").expect("opens");
    let write = |batch: &WriteBatch| _ = engine.write(batch, Durability::None).expect("writes");
    let key = |number: u32| match direction {
        Direction::Forward => number.to_be_bytes(),
        Direction::Reverse => (!number).to_be_bytes(),
    };
    (0..LENGTH).for_each(|number| write(&put(&key(number), b"")));

    // Fill the cache with larger ranges that the queue's scans never reach.
    let (tree, moment) = environment.engine("engine").pin_owned();
    for number in 0..20 {
        tree.deleted_ranges.note(&[128, number, 0], &[128, number, 1], moment.seqno, 1_000_000);
    }

    let mut read_points = VecDeque::new();
    let mut most_work = 0;
    for head in 0..2_000 {
        read_points.push_back((environment.engine("engine").pin_owned(), head));
        if read_points.len() > lag {
            let ((tree, moment), expected) = read_points.pop_front().expect("is not empty");
            let mut scan =
                TreeScan::new(tree, moment, KeyRange::ALL, direction, ()).expect("sound");
            assert_eq!(scan.next().expect("sound").expect("has a head").key, key(expected));
            most_work = most_work.max(scan.work());
        }

        let mut batch = put(&key(head + LENGTH), b"");
        batch.delete(&[&key(head)]);
        write(&batch);
    }
    most_work
}

#[test]
fn queue_finds_its_head_with_constant_work_in_both_directions() {
    for direction in DIRECTIONS {
        for lag in [0, 1, 8] {
            let work = most_work_to_find_the_head(direction, lag);
            assert!((1..=4 + 3 * lag).contains(&work), "{work} steps, {direction:?}, lag {lag}");
        }
    }
}

/// Scans run in random order at current and earlier read points, so they record, confirm, extend
/// and supersede ranges while puts split them.
#[test]
fn scans_at_earlier_read_points_match_a_model() {
    for seed in 0..20 {
        let mut random = StdRng::seed_from_u64(seed);
        let options = LsmOptions { threads: 0, ..LsmOptions::new(1) };
        let fs = Arc::new(SimFileSystem::new(seed));
        let environment = LsmEnvironment::open(fs, DIRECTORY, options).expect("opens");
        let engine = environment.open("engine").expect("opens");

        let mut live = BTreeSet::new();
        let mut read_points = VecDeque::new();
        for _ in 0..500 {
            // A key with a trailing zero is the immediate successor of the key without it.
            let mut key = vec![random.random_range(0..30u8)];
            key.resize(random.random_range(1..=2), 0);
            let mut batch = WriteBatch::new();
            if random.random_ratio(1, 5) {
                batch.put(&[&key], &[], None);
                live.insert(key);
            } else {
                batch.delete(&[&key]);
                live.remove(&key);
            }
            engine.write(&batch, Durability::None).expect("writes");
            read_points.push_front((environment.engine("engine").pin_owned(), live.clone()));
            read_points.truncate(6);

            let ((tree, moment), model) = &read_points[random.random_range(0..read_points.len())];
            let start = [random.random_range(0..15u8)];
            let end = [random.random_range(15..31u8)];
            let range = KeyRange::new(&start, Some(&end));
            let direction = DIRECTIONS[random.random_range(0..DIRECTIONS.len())];
            let mut scan =
                TreeScan::new(Arc::clone(tree), *moment, range, direction, ()).expect("sound");
            let mut found = Vec::new();
            while let Some(entry) = scan.next().expect("sound") {
                found.push(entry.key.to_vec());
            }

            let mut expected: Vec<_> =
                model.iter().filter(|key| range.contains(key)).cloned().collect();
            if direction == Direction::Reverse {
                expected.reverse();
            }
            assert_eq!(found, expected, "seed {seed}, {direction:?}");
        }
    }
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
