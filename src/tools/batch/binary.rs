//! Recognizes database dumps and other binary files, so that the error names the file type and a way
//! to export it, instead of an encoding or syntax problem.

use super::event::BadLine;

/// Number of bytes that [`reject`] needs.
pub(super) const SIGNATURE_BYTES: u64 = 20;

/// Fails if `start` is the start of a known binary format.
pub(super) fn reject(start: &[u8]) -> Result<(), BadLine> {
    let has = |offset: usize, magic: &[u8]| start.get(offset..offset + magic.len()) == Some(magic);
    let archives: [&[u8]; 5] =
        [b"PK\x03\x04", b"\xD0\xCF\x11\xE0", b"\x1F\x8B", b"\x28\xB5\x2F\xFD", b"\xFD7zXZ\0"];
    // An opcode follows the name and the version.
    let is_rdb = (has(0, b"REDIS0") || has(0, b"VALKEY")) && matches!(start.get(9), Some(0xF5..));
    // A document starts with its 32-bit length, and the type and name of its first field.
    let is_bson = has(5, b"_id\0") || matches!(start, [_, _, 0, 0, 1..=0x13, b'!'..=b'~', ..]);

    let description = if is_rdb || has(0, b"*2\r\n$6\r\nSELECT") {
        "a Redis RDB or AOF file; load it into Redis, export it with `redis-dump`, and use --from redis-dump"
    } else if is_bson {
        "BSON; convert it with `bsondump`, and use --from mongoexport"
    } else if archives.iter().any(|magic| has(0, magic)) || (has(0, b"BZh") && has(4, b"1AY&SY")) {
        "a workbook or a compressed file; save it as CSV, or decompress it"
    } else if has(0, b"\x6D\xE2\x99\x81") {
        "a mongodump archive; export the collection with `mongoexport`, and use --from mongoexport"
    } else if has(16, b"\xED\xDA\x0C\xED") {
        "an etcd snapshot or another bbolt database; export the keys with `etcdctl get '' --prefix -w json`, and use --from etcd"
    } else if has(0, b"SQLite format 3\0") {
        "a SQLite database; export a table with `sqlite3 -json`, and use --key"
    } else if has(0, b"PAR1\x15") {
        "a Parquet file; convert it to JSON or CSV"
    } else {
        return Ok(());
    };
    Err(BadLine { line: 1, message: format!("the input is {description}") })
}
