//! Scans over ranges in which most keys were deleted.

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use super::*;
use crate::engine::lsm::key_list::KeyList;
use crate::engine::lsm::scan::TreeScan;
use crate::engine::testing::property;
use crate::engine::tests::scans::{ScanMove, check_moves};
use crate::engine::{Direction, Scan as _, Step};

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
fn scans_skip_a_deleted_range_and_find_a_later_put_into_it() {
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
        tree.sparse_ranges.first_in(KeyRange::ALL, Direction::Forward, moment.seqno)
    };
    assert!(deleted().is_none());
    let rest: Vec<_> = (0..10u8).chain(90..100).map(|key| vec![key]).collect();
    for _ in 0..2 {
        for direction in DIRECTIONS {
            let mut found = keys(&*engine, KeyRange::ALL, direction);
            found.sort();
            assert_eq!(found, rest);
        }
        let range = deleted().expect("it was recorded");
        assert!(range.start == [10] && range.end == [89, 0], "{range:?}");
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

/// Runs a queue whose head is its first key in `direction`, and returns the most rows that one
/// scan for the head skipped. Each scan runs `lag` writes after it took its read point, as scans do
/// under a steady write load.
fn most_work_to_find_the_head(direction: Direction, lag: usize) -> u64 {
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
    for number in 0..200 {
        let keys = &[128, number, 0][..]..&[128, number, 1][..];
        tree.sparse_ranges.record(keys, &KeyList::default(), 1_000_000, moment.seqno);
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
            most_work = most_work.max(scan.skipped());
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
            assert!(
                (1..=4 + 3 * lag as u64).contains(&work),
                "{work} steps, {direction:?}, lag {lag}"
            );
        }
    }
}

/// Each round adds jobs with random keys, polls as many, and deletes those. The tombstones are
/// therefore interleaved with the live keys, in the memtable and in tables.
#[test]
fn queue_with_random_keys_is_polled_with_constant_work() {
    const JOBS: usize = 20;

    for (direction, backlog) in DIRECTIONS.into_iter().flat_map(|it| [(it, 0), (it, 500)]) {
        let options = LsmOptions { threads: 0, ..LsmOptions::new(1) };
        let fs = Arc::new(SimFileSystem::new(1));
        let environment = LsmEnvironment::open(fs, DIRECTORY, options).expect("opens");
        let engine = environment.open("engine").expect("opens");
        let write = |batch: &WriteBatch| _ = engine.write(batch, Durability::None).expect("writes");

        let mut random = StdRng::seed_from_u64(1);
        let mut open = BTreeSet::new();
        for round in 0..300 {
            while open.len() < backlog + JOBS {
                let key: [u8; 8] = random.random();
                write(&put(&key, b""));
                open.insert(key);
            }
            if round % 100 == 50 {
                engine.flush().expect("flushes");
            }

            let mut scan = engine.scan(KeyRange::ALL, direction).expect("sound");
            for _ in 0..JOBS {
                let is_forward = direction == Direction::Forward;
                let key = if is_forward { open.pop_first() } else { open.pop_last() };
                let key = key.expect("a job is open");
                assert_eq!(scan.next().expect("sound").expect("finds the job").key, key);

                let mut batch = WriteBatch::new();
                batch.delete(&[&key]);
                write(&batch);
            }

            let skipped = scan.skipped();
            let is_cheap = round < 20 || skipped <= 3 * JOBS as u64;
            assert!(is_cheap, "{skipped} rows in round {round}, {direction:?}, backlog {backlog}");
        }
    }
}

#[test]
fn scans_that_are_dropped_at_a_pause_spare_later_scans_the_work() {
    for direction in DIRECTIONS {
        let options = LsmOptions { threads: 0, ..LsmOptions::new(1) };
        let fs = Arc::new(SimFileSystem::new(1));
        let environment = LsmEnvironment::open(fs, DIRECTORY, options).expect("opens");
        let engine = environment.open("engine").expect("opens");
        let mut batch = WriteBatch::new();
        (0..1_000u32).for_each(|key| batch.delete(&[&key.to_be_bytes()]));
        engine.write(&batch, Durability::None).expect("writes");

        for _ in 0..10 {
            let mut scan = engine.scan(KeyRange::ALL, direction).expect("sound");
            assert!(matches!(scan.step(100), Ok(Step::Paused(_))));
            assert_eq!(scan.skipped(), 100);
        }
        let mut scan = engine.scan(KeyRange::ALL, direction).expect("sound");
        assert_eq!(scan.step(0).expect("sound"), Step::End);
    }
}

/// Scans step, pause and seek at current and earlier read points, so they record, join and
/// supersede ranges while puts fill and split them.
#[test]
fn scans_at_earlier_read_points_match_a_model() {
    property::check(file!(), (30_000, 1_000), &proptest::num::u64::ANY, |seed| {
        let mut random = StdRng::seed_from_u64(seed);
        let environment = open(&SimFileSystem::new(seed), seed).expect("opens");
        let engine = environment.open("engine").expect("opens");

        // A key with a trailing zero is the immediate successor of the key without it.
        let keys = random.random_range(10..100u8);
        let key = |random: &mut StdRng| {
            [random.random_range(0..keys), 0][..random.random_range(1..=2)].to_vec()
        };

        let views_max = random.random_range(1..60);
        let mut expiries = BTreeMap::new();
        let mut views = VecDeque::new();
        for now in 0..1_000 {
            let mut batch = WriteBatch::new();
            batch.advance_clock(Timestamp::from_millis(now));
            for _ in 0..random.random_range(1..5) {
                let key = key(&mut random);
                if random.random_ratio(1, 4) {
                    let expiry = now + random.random_range(0..200);
                    batch.put(&[&key], &[], Some(Timestamp::from_millis(expiry)));
                    expiries.insert(key, expiry);
                } else {
                    batch.delete(&[&key]);
                    expiries.remove(&key);
                }
            }
            engine.write(&batch, Durability::None).expect("writes");
            expiries.retain(|_, expiry| *expiry > now);
            views.push_front((engine.view().expect("a view"), expiries.clone()));
            views.truncate(views_max);

            let (view, model) = &views[random.random_range(0..views.len())];
            let start = key(&mut random).min(key(&mut random));
            let end = random.random_bool(0.5).then(|| key(&mut random));
            let range = KeyRange::new(&start, end.as_deref());
            let direction = DIRECTIONS[random.random_range(0..DIRECTIONS.len())];
            let moves: Vec<_> = (0..random.random_range(0..60))
                .map(|_| match random.random_range(0..20) {
                    0 => ScanMove::Seek(key(&mut random)),
                    limit => ScanMove::Step(limit - 1),
                })
                .collect();
            let rows = model.iter().map(|(key, expiry)| (key.clone(), Vec::new(), Some(*expiry)));
            check_moves(&**view, range, direction, &moves, rows);
        }
    });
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
