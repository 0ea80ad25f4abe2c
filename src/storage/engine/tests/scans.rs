//! Bounded steps, seeks and size estimates, on each engine.

use std::collections::VecDeque;

use super::{Home, Subject, on_each_engine};
use crate::engine::testing::Row;
use crate::engine::{Direction, Durability, KeyRange, RangeSize, Reader, Step, WriteBatch};
use crate::util::time::Timestamp;

on_each_engine!(seeks_reach_near_and_distant_keys, size_estimates_are_close);

/// A call on a scan.
#[derive(Debug, Clone)]
pub(in crate::engine) enum ScanMove {
    Step(u64),
    Seek(Vec<u8>),
}

/// Checks the results of `moves` against `rows`, the live rows of `reader` in ascending order.
pub(in crate::engine) fn check_moves(
    reader: &dyn Reader,
    range: KeyRange<'_>,
    direction: Direction,
    moves: &[ScanMove],
    rows: impl Iterator<Item = Row>,
) {
    let is_forward = direction == Direction::Forward;
    let precedes = |a: &[u8], b: &[u8]| if is_forward { a < b } else { a > b };
    let mut rows: VecDeque<_> = rows.filter(|row| range.contains(&row.0)).collect();
    if !is_forward {
        rows.make_contiguous().reverse();
    }

    let mut scan = reader.scan(range, direction).expect("scans");
    let mut position: Option<Vec<u8>> = None;
    for scan_move in moves {
        let skips_max = match scan_move {
            ScanMove::Step(skips_max) => *skips_max,
            ScanMove::Seek(key) => {
                assert!(scan.seek(key).expect("seeks"));
                rows.retain(|row| if is_forward { row.0 >= *key } else { row.0 < *key });
                continue;
            }
        };

        let skipped = scan.skipped();
        let key = match scan.step(skips_max).expect("steps") {
            Step::Entry(entry) => {
                let expires_at = entry.expires_at.map(Timestamp::as_millis);
                let row = (entry.key.to_vec(), entry.value.to_vec(), expires_at);
                assert_eq!(Some(row), rows.pop_front());
                entry.key.to_vec()
            }
            Step::Paused(key) => {
                let key = key.to_vec();
                assert!(range.contains(&key), "paused outside the range");
                assert!(rows.front().is_none_or(|row| precedes(&key, &row.0)), "passed a live key");
                assert!(scan.skipped() - skipped >= skips_max.max(1), "paused too early");
                key
            }
            Step::End => {
                assert_eq!(rows.front(), None, "ended too early");
                continue;
            }
        };
        assert!(position.is_none_or(|before| precedes(&before, &key)), "made no progress");
        position = Some(key);
    }
}

fn seeks_reach_near_and_distant_keys(subject: &'static Subject) {
    let home = Home::new(subject);
    let engine = home.open("main");
    let key = |number: u32| number.to_be_bytes().to_vec();
    let mut batch = WriteBatch::new();
    (0..1_000).for_each(|number| batch.put(&[&key(number)], &[], None));
    engine.write(&batch, Durability::None).expect("writes");

    let mut targets = [0, 10, 11, 13, 5, 400, 399, 403, 900, 2_000];
    for direction in [Direction::Forward, Direction::Reverse] {
        let moves = targets.map(|target| [ScanMove::Seek(key(target)), ScanMove::Step(0)]);
        let rows = (0..1_000).map(|number| (key(number), Vec::new(), None));
        check_moves(&*engine, KeyRange::ALL, direction, moves.as_flattened(), rows);
        targets.reverse();
    }
}

fn size_estimates_are_close(subject: &'static Subject) {
    const COUNTS: [(u8, u64); 4] = [(b'a', 500), (b'b', 3), (b'c', 0), (b'd', 4_000)];

    let home = Home::new(subject);
    let engine = home.open("main");
    let mut batch = WriteBatch::new();
    for (prefix, count) in COUNTS {
        for number in 0..count {
            let hash = xxhash_rust::xxh3::xxh3_128(&number.to_be_bytes());
            let key = format!("{hash:032x}");
            batch.put(&[&[prefix], &key.as_bytes()[..15]], &[&hash.to_be_bytes()], None);
        }
    }
    engine.write(&batch, Durability::None).expect("writes");

    for _ in 0..2 {
        for (prefix, count) in COUNTS {
            let size = engine.approximate_size(KeyRange::new(&[prefix], Some(&[prefix + 1])));
            let RangeSize { entries, bytes } = size.expect("estimates");
            assert!(entries.abs_diff(count) <= count / 3, "{entries} entries instead of {count}");
            assert!((count * 16..=count * 96).contains(&bytes), "{bytes} bytes in {count} entries");
        }
        engine.flush().expect("flushes");
    }
}
