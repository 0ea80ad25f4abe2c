//! Reading a corrupt table must return either correct data or an error with the file and offset. It
//! must never return wrong data, panic or allocate unbounded memory.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::super::format::{FOOTER_BYTES, Footer, PAYLOAD_BYTES_MAX, SEAL_BYTES, seal_raw, unseal};
use super::*;
use crate::engine::lsm::options::Compression;
use crate::engine::lsm::testing::allocations;
use crate::util::fs::{FileSystem, read_file};

const DELETIONS: [(&[u8], &[u8], u64); 2] = [(b"key02", b"key05", 33), (b"key04", b"zz", 7)];

/// Returns options with small blocks, so that a test table has several blocks of each kind.
fn options(compression: Compression, cut: bool) -> TableOptions {
    TableOptions {
        block_bytes: 200,
        bundle_entries: 4,
        compression,
        index_bytes_max: if cut { 100 } else { 256 << 10 },
        ..TableOptions::default()
    }
}

fn table_bytes(uid: u64, options: &TableOptions) -> Vec<u8> {
    let fs = SimFileSystem::new(0);
    build(&fs, &path(), uid, &small_rows(), &DELETIONS, options).expect("built");
    read_file(&fs, &path(), 1 << 20).expect("it is there")
}

fn file_system_with(bytes: &[u8]) -> SimFileSystem {
    let fs = SimFileSystem::new(0);
    let file = fs.create(&path()).expect("created");
    file.write_at(bytes, 0).expect("written");
    fs
}

/// Exercises every read path. Each result must be correct or a corruption error, and `verify` must
/// detect the corruption.
fn every_answer_is_right_or_an_error(bytes: &[u8], what: &str) {
    let rows = small_rows();
    let size = bytes.len() as u64;
    let check_error = |error: Error| assert!(is_corruption(&error, size), "{what}: {error:?}");
    let table = match open(&file_system_with(bytes), &BlockCache::new(1 << 20)) {
        Ok(table) => table,
        Err(error) => return check_error(error),
    };
    check_error(table.verify().expect_err(what));
    for key in 0..14 {
        let key = format!("key{key:02}").into_bytes();
        for at in [9, 35, 60, 1000] {
            match get(&table, &key, at) {
                Ok(row) => {
                    let expected = rows.iter().find(|row| row.key == key && row.seqno <= at);
                    assert_eq!(row.as_ref(), expected, "{what}");
                }
                Err(error) => check_error(error),
            }
        }
    }
    for access in [Access::Point, Access::Scan, Access::Hidden, Access::Sequential] {
        match scan(&table, access) {
            Ok(scanned) => assert_eq!(scanned, rows, "{what}"),
            Err(error) => check_error(error),
        }
        match scan_back(&table, access) {
            Ok(scanned) => assert!(scanned.iter().eq(rows.iter().rev()), "{what}"),
            Err(error) => check_error(error),
        }
    }
}

/// Exercises every read path and ignores the results.
fn exercise(bytes: &[u8]) {
    let fs = file_system_with(bytes);
    let Ok(table) = open(&fs, &BlockCache::new(1 << 20)) else { return };
    let _ = table.verify();
    for key in 0..14 {
        for at in [9, 35, 60, 1000] {
            let _ = get(&table, format!("key{key:02}").as_bytes(), at);
        }
    }
    for access in [Access::Point, Access::Scan, Access::Hidden, Access::Sequential] {
        let _ = scan(&table, access);
        let _ = scan_back(&table, access);
    }
    table.range_deletions().newest_covering(b"key03", Seqno(40));
}

#[test]
fn a_flipped_byte_is_an_error_or_makes_no_difference() {
    for cut in [false, true] {
        for compression in [Compression::None, Compression::Lz4] {
            let intact = table_bytes(5, &options(compression, cut));
            for at in 0..intact.len() {
                for mask in [1 << (at % 8), 0xff] {
                    let mut bytes = intact.clone();
                    bytes[at] ^= mask;
                    let what = format!("byte {at} of {} ^ {mask:#x}, cut {cut}", intact.len());
                    every_answer_is_right_or_an_error(&bytes, &what);
                }
            }
        }
    }
}

#[test]
fn truncated_or_extended_table_is_rejected_on_open() {
    let intact = table_bytes(5, &options(Compression::None, true));
    let longer = [&intact[..], b"x"].concat();
    let moved = [b"x", &intact[..]].concat();
    let cuts = (0..intact.len()).map(|length| &intact[..length]);
    for bytes in cuts.chain([&longer[..], &moved[..]]) {
        let opened = open(&file_system_with(bytes), &BlockCache::new(0));
        let error = opened.expect_err("not an intact table");
        assert!(is_corruption(&error, bytes.len() as u64), "{error:?}");
    }
}

#[test]
fn truncating_an_open_table_is_reported_as_corruption() {
    let fs = file_system_with(&table_bytes(5, &options(Compression::None, false)));
    let table = open(&fs, &BlockCache::new(0)).expect("valid");
    fs.open_write(&path()).expect("opened").truncate(300).expect("cut");
    let error = scan(&table, Access::Point).expect_err("blocks are missing");
    assert!(is_corruption(&error, 1 << 20), "{error:?}");
}

/// Returns the byte range of each sealed block in a table, cross-checked against the section
/// offsets.
fn block_ranges(bytes: &[u8]) -> Vec<(usize, usize)> {
    let fs = file_system_with(bytes);
    let (table, footer) = {
        let table = open(&fs, &BlockCache::new(0)).expect("valid");
        let footer = *table.source().footer();
        (table, footer)
    };
    let mut borders = BTreeSet::from(
        [
            0,
            footer.filter,
            footer.range_deletions,
            footer.index,
            footer.properties,
            footer.size - 64,
        ]
        .map(|offset| offset as usize),
    );
    borders.insert(table.properties().index_top as usize);
    // Find the block boundaries by trying each end offset until the checksum matches.
    let mut places = Vec::new();
    let mut start = 0;
    let end = bytes.len() - FOOTER_BYTES;
    while start < end {
        let next = (start + SEAL_BYTES..=end)
            .find(|&next| unseal(bytes[start..next].to_vec(), footer.uid, start as u32).is_ok())
            .expect("the file consists of sealed blocks");
        places.push((start, next));
        start = next;
    }
    let starts: BTreeSet<usize> = places.iter().map(|place| place.0).chain([end]).collect();
    assert!(borders.is_subset(&starts), "{borders:?} {starts:?}");
    places
}

#[test]
fn block_or_footer_from_another_table_is_rejected() {
    let options = options(Compression::None, true);
    let (ours, theirs) = (table_bytes(5, &options), table_bytes(6, &options));
    assert_eq!(ours.len(), theirs.len());
    let footer = (ours.len() - FOOTER_BYTES, ours.len());
    let places = block_ranges(&ours);
    assert!(places.len() > 8, "{places:?}");
    for &(start, end) in places.iter().chain([&footer]) {
        let mut bytes = ours.clone();
        bytes[start..end].copy_from_slice(&theirs[start..end]);
        every_answer_is_right_or_an_error(&bytes, &format!("theirs at {start}"));
    }
}

#[test]
fn misplaced_block_is_rejected() {
    let intact = table_bytes(5, &options(Compression::None, true));
    let places = block_ranges(&intact);
    for &(start, end) in &places {
        for &(other_start, other_end) in &places {
            if start == other_start {
                continue;
            }
            let length = (end - start).min(other_end - other_start);
            let mut bytes = intact.clone();
            bytes.copy_within(other_start..other_start + length, start);
            if bytes != intact {
                every_answer_is_right_or_an_error(&bytes, &format!("{other_start} at {start}"));
            }
        }
    }
}

#[test]
fn newer_format_is_rejected_with_both_version_numbers() {
    let mut bytes = table_bytes(5, &options(Compression::None, false));
    let at = bytes.len() - FOOTER_BYTES + 20;
    bytes[at] = 2;
    let error = open(&file_system_with(&bytes), &BlockCache::new(0)).expect_err("refused");
    assert!(error.to_string().contains("version 2, expected 1"), "{error}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    #[test]
    fn corrupt_blocks_with_valid_checksums_do_not_panic(
        cut: bool, corruptions in prop::collection::vec((any::<prop::sample::Index>(), any::<prop::sample::Index>(), any::<u8>(), any::<bool>()), 1..6),
        kind in prop_oneof![9 => Just(0u8), 1 => 0..4u8],
    ) {
        let mut bytes = table_bytes(5, &options(Compression::None, cut));
        let places = block_ranges(&bytes);
        for (place, at, byte, near_end) in corruptions {
            let (start, end) = places[place.index(places.len())];
            let mut payload = bytes[start..end - SEAL_BYTES].to_vec();
            let length = payload.len();
            let at = if near_end { length - 1 - at.index(length.min(40)) } else { at.index(length) };
            payload[at] = byte;
            let mut sealed = Vec::new();
            seal_raw(&payload, TableUid(5), start as u32, &mut sealed);
            if kind != 0 {
                sealed = resealed(sealed, kind, start);
            }
            bytes[start..end].copy_from_slice(&sealed);
        }
        let ((), allocated) = allocations(|| exercise(&bytes));
        prop_assert!(allocated.largest_bytes <= PAYLOAD_BYTES_MAX, "{:?}", allocated);
    }

    #[test]
    fn arbitrary_bytes_are_rejected_on_open(bytes in prop::collection::vec(any::<u8>(), 0..2000)) {
        let fs = file_system_with(&bytes);
        let (opened, allocated) = allocations(|| open(&fs, &BlockCache::new(0)));
        prop_assert!(opened.is_err());
        prop_assert!(allocated.largest_bytes <= 64 << 10, "{:?}", allocated);
    }

    #[test]
    fn arbitrary_bytes_with_a_valid_footer_are_rejected_on_open(
        bytes in prop::collection::vec(any::<u8>(), 100..2000),
        borders in prop::array::uniform4(any::<prop::sample::Index>()),
    ) {
        let mut borders = borders.map(|border| border.index(bytes.len()) as u32);
        borders.sort_unstable();
        let [filter, range_deletions, index, properties] = borders;
        let size = (bytes.len() + FOOTER_BYTES) as u32;
        let footer = Footer { filter, range_deletions, index, properties, size, uid: TableUid(5) };
        let bytes = [&bytes[..], &footer.encode()].concat();
        let fs = file_system_with(&bytes);
        let (opened, allocated) = allocations(|| open(&fs, &BlockCache::new(0)));
        prop_assert!(is_corruption(&opened.expect_err("no checksum matches"), bytes.len() as u64));
        prop_assert!(allocated.largest_bytes <= 64 << 10, "{:?}", allocated);
    }
}

/// Changes the compression type byte of an encoded block and recomputes its checksum.
fn resealed(mut sealed: Vec<u8>, kind: u8, offset: usize) -> Vec<u8> {
    use super::super::format::seed;
    let body = sealed.len() - SEAL_BYTES + 1;
    sealed[body - 1] = kind;
    sealed.truncate(body);
    let checksum = xxhash_rust::xxh3::xxh3_64_with_seed(&sealed, seed(TableUid(5), offset as u32));
    sealed.extend_from_slice(&checksum.to_le_bytes());
    sealed
}
