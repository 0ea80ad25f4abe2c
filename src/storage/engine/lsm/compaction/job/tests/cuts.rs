//! Tests where compaction output is split into tables.

use super::*;
use crate::engine::lsm::level::Span;

/// Sizes of the tables of a level.
fn sizes(engine: &Engine, level: usize) -> Vec<u64> {
    engine.version().level(level).tables().iter().map(|table| table.size_bytes()).collect()
}

/// Merges all of level 0 into `to`.
fn merge_all(engine: &mut Engine, to: usize) {
    let tables = engine.version().level(0).tables().to_vec();
    engine.run(&CompactionPlan::Merge { inputs: vec![Input { level: 0, tables }], to });
}

fn fill(engine: &mut Engine, keys: std::ops::Range<u32>) {
    keys.for_each(|key| engine.put(&format!("{key:04}"), &[7; 90]));
    engine.flush();
}

#[test]
fn tables_have_the_target_size() {
    let mut engine = Engine::new(PickerOptions { table_bytes: 20_000, ..tiny() });
    fill(&mut engine, 0..1000);
    merge_all(&mut engine, 6);
    let sizes = sizes(&engine, 6);
    assert_eq!(sizes.len(), 7, "{sizes:?}");
    // The filter, index and properties add to the target size.
    assert!(sizes[..6].iter().all(|size| (20_000..27_000).contains(size)), "{sizes:?}");
    engine.check("cut");
}

#[test]
fn table_never_exceeds_the_largest_size_by_one_entry() {
    let mut engine = Engine::new(PickerOptions { table_bytes: 20_000, ..tiny() });
    for key in 0..20 {
        engine.put(&format!("{key:04}"), &vec![7; 18_000]);
    }
    engine.flush();
    engine.table_bytes_max = 30_000;
    merge_all(&mut engine, 6);
    assert_eq!(engine.tables(6), 20, "two of 18 KB would be 36 KB");
}

#[test]
fn all_versions_of_a_key_are_in_one_table_however_large() {
    let mut engine = Engine::new(tiny());
    for version in 0..20u8 {
        engine.put("a", b"before");
        engine.put("key", &[version; 500]);
        engine.put("z", b"behind");
        engine.view();
    }
    engine.flush();
    merge_all(&mut engine, 6);
    let sizes = sizes(&engine, 6);
    assert!(sizes.len() >= 2 && sizes.iter().any(|&size| size > 10_000), "{sizes:?}");
    engine.check("cut");
}

#[test]
fn tables_end_where_those_of_the_level_below_do() {
    let mut engine = Engine::new(PickerOptions { table_bytes: 40_000, ..tiny() });
    // Create tables of 30,000 bytes each in the level below the output level.
    engine.options.table_bytes = 30_000;
    fill(&mut engine, 0..1000);
    merge_all(&mut engine, 6);
    let borders: Vec<_> = {
        let version = engine.version();
        let tables = version.level(6).tables();
        tables.iter().map(|table| table.properties().largest.key.clone()).collect()
    };
    engine.options.table_bytes = 40_000;
    fill(&mut engine, 0..1000);
    merge_all(&mut engine, 5);
    let version = engine.version();
    let cut = version.level(5).tables();
    let aligned = cut.iter().filter(|table| borders.contains(&table.properties().largest.key));
    assert_eq!(aligned.count(), cut.len(), "of {} grandparents", borders.len());
    engine.check("cut");
}

#[test]
fn table_overlaps_at_most_ten_tables_of_the_level_below() {
    let mut engine = Engine::new(PickerOptions { table_bytes: 3_000, ..tiny() });
    fill(&mut engine, 0..1000);
    merge_all(&mut engine, 6);
    // A few widely spaced entries, which by size alone would fit in one table.
    (0..1000).step_by(40).for_each(|key| engine.put(&format!("{key:04}"), b"x"));
    engine.flush();
    engine.table_bytes_max = 1 << 20;
    merge_all(&mut engine, 5);
    let version = engine.version();
    let below = version.level(6);
    for table in version.level(5).tables() {
        let overlapped = below.overlapping(Span::of(table)).iter().map(|t| t.size_bytes());
        let overlapped: u64 = overlapped.sum();
        // Allow some slack, because an output table is only split after its overlap has exceeded
        // the limit.
        assert!(overlapped < 10 * 3_000 + 3 * 4_500, "{overlapped}");
    }
    assert!(engine.tables(5) >= 3);
}

#[test]
fn range_deletion_is_split_at_table_boundaries() {
    let mut engine = Engine::new(tiny());
    fill(&mut engine, 0..100);
    merge_all(&mut engine, 6);
    let range = (b"0010".to_vec(), b"0090".to_vec());
    // Open a snapshot, so that the compaction must preserve the keys that are deleted next.
    engine.view();
    engine.history.push(Write::DeleteRange(range.0, range.1));
    fill(&mut engine, 40..60);
    merge_all(&mut engine, 5);
    assert!(engine.tables(5) > 1);
    engine.check("cut");
    // The fragments are adjacent, and cover the entire range.
    let runs = range_deletions(&engine.version()).expect("read");
    let [run] = &runs[..] else { panic!("one level has some: {runs:?}") };
    assert!(run.len() > 1 && run.windows(2).all(|pair| pair[0].end == pair[1].start), "{run:?}");
    assert_eq!((&*run[0].start, &*run[run.len() - 1].end), (&b"0010"[..], &b"0090"[..]));
}

#[test]
fn nothing_is_written_when_nothing_is_left() {
    let mut engine = Engine::new(tiny());
    fill(&mut engine, 0..10);
    engine.history.push(Write::DeleteRange(b"0".to_vec(), b"1".to_vec()));
    engine.flush();
    merge_all(&mut engine, 6);
    assert_eq!(engine.version().tables().count(), 0);
    engine.check("deleted");
}
