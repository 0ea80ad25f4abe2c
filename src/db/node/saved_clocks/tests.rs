//! Pins the on-disk format of `clocks.json`.

use kvstore_storage::util::fs::{MemoryFileSystem, read_file, replace_twice};

use super::*;

/// A file of release 0.3.0. Do not edit it, because later releases must read these bytes.
const TEXT: &str = r#"{"version":1,"cluster":"00000000-0000-0000-0000-000000000007","peers_can_sync":true,"wall":1800000000000,"shards":{"2":{"stamp":100,"time":200,"guess":300},"16":{"stamp":400,"time":500,"guess":18446744073709551615}}}"#;
const CLUSTER: Uuid = Uuid::from_u128(7);
const SEAL: &str = "\n06ebaddf\n";

/// A file with the optional fields. Do not edit it either.
const EXTENDED_TEXT: &str = r#"{"version":1,"cluster":"00000000-0000-0000-0000-000000000007","peers_can_sync":true,"has_version_4_rules":true,"wall":50000,"setback":{"millis":9000,"is_lower_bound":false},"shards":{"2":{"stamp":100,"time":200,"guess":300,"sync":{"epoch":4,"term":6,"is_certain":true}}}}"#;

/// Returns the guess for shard 2 of the file `text`.
fn guess(text: &str, wall: u64, log_term: u64) -> Option<u64> {
    let file: ClockFile = serde_json::from_str(text).expect("a valid file");
    file.guess(&file.shards[&2], Timestamp::from_millis(wall), log_term).map(Timestamp::as_millis)
}

#[test]
fn optional_fields_round_trip_and_limit_the_guess() {
    let file: ClockFile = serde_json::from_str(EXTENDED_TEXT).expect("a valid file");
    assert_eq!(serde_json::to_string(&file).expect("serializable"), EXTENDED_TEXT);

    assert_eq!(guess(EXTENDED_TEXT, 60_000, 6), Some(1_300));
    assert_eq!(guess(EXTENDED_TEXT, 60_000, 7), None, "a later term");
    assert_eq!(guess(&EXTENDED_TEXT.replace("false", "true"), 60_000, 6), None, "a lower bound");
}

#[test]
fn file_without_optional_fields_counts_downtime_but_no_correction() {
    assert_eq!(guess(TEXT, 1_800_000_001_000, 9), Some(1_300));
    assert_eq!(guess(&TEXT.replace("1800000000000", "1"), 1_500, 9), Some(1_300));
}

#[test]
fn fixture_is_read_and_rewritten_byte_for_byte() {
    let fs = &MemoryFileSystem::default();
    let directory = Path::new("/");
    let fixture = [TEXT, SEAL].concat().into_bytes();
    replace_twice(fs, directory, "clocks.json", &fixture).expect("written");
    let file = ClockFile::read(fs, CLUSTER, directory);
    assert_eq!((file.peers_can_sync, file.wall), (true, 1_800_000_000_000));
    let shards = file.shards.iter().map(|(id, it)| (*id, it.stamp, it.time, it.guess));
    assert_eq!(shards.collect::<Vec<_>>(), [(2, 100, 200, 300), (16, 400, 500, u64::MAX)]);

    let text = serde_json::to_vec(&file).expect("serializable");
    write_sealed(fs, directory, "rewritten", text).expect("written");
    let rewritten = read_file(fs, &directory.join("rewritten"), FILE_BYTES_MAX);
    assert_eq!(rewritten.expect("readable"), fixture);
}

#[test]
fn unusable_files_count_as_empty() {
    let fs = &MemoryFileSystem::default();
    let directory = Path::new("/");
    let is_empty = || ClockFile::read(fs, CLUSTER, directory).shards.is_empty();
    assert!(is_empty(), "a missing file");
    for (what, from, to) in [
        ("a newer format", r#""version":1"#, r#""version":2"#),
        ("another cluster", "0007", "0008"),
        ("a missing field", "wall", "other"),
    ] {
        write_sealed(fs, directory, FILE, TEXT.replace(from, to).into()).expect("written");
        assert!(is_empty(), "{what}");
    }
    let corrupt = TEXT.replace("300", "301") + SEAL;
    replace_twice(fs, directory, FILE, corrupt.as_bytes()).expect("written");
    assert!(is_empty(), "a wrong checksum");
}
