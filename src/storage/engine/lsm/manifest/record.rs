//! The manifest file format: a header followed by checksummed records. This module does no I/O. All
//! integers are little-endian.
//!
//! | header bytes | contents |
//! |---|---|
//! | 0..8 | magic, `kvs-lsmm` |
//! | 8..12 | format version, 1 |
//! | 12..14 | low 16 bits of the owning engine's id; 0 if unspecified |
//! | 14..16 | initial file size, in units of 64 KiB; 0 if unspecified |
//! | 16..24 | file number |
//! | 24..32 | end offset of the snapshot, which was synced before the file became live |
//! | 32..40 | xxh3-64 of bytes 0..32 |
//!
//! Records are aligned to 8 bytes:
//!
//! | record bytes | contents |
//! |---|---|
//! | 0..8 | xxh3-64 of the rest, seeded with the file number and the record's offset |
//! | 8..12 | length of the body |
//! | 12.. | body (an edit), zero-padded to a multiple of 8 |
//!
//! A record with an empty body is a sync **mark**, which states that everything before it is
//! durable. A mark is written after each edit has been synced. It is cheap because it is not synced
//! itself, and it distinguishes corruption from a torn tail:
//!
//! * An invalid record within the snapshot or before a mark is **corruption**.
//! * Any other invalid record is a **torn tail**: the edit or mark that was being written when
//!   power was lost.
//!
//! Space for records is preallocated in steps of 64 KiB, and the file is never shorter than this
//! space or than its initial size. A shorter file was truncated, and may have lost edits together
//! with their marks.
//!
//! The checksum seed keeps data from other manifests, and keys that look like records, from being
//! accepted as records. Zeros, which fill the preallocated space, are not a valid record either.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::engine::lsm::files::FileNumber;
use crate::util::coding::Cursor;

/// Size of the file header.
pub(super) const HEADER_BYTES: usize = 40;

/// Size of a record's checksum and length fields.
const RECORD_HEADER_BYTES: usize = 12;

/// Records begin at multiples of this.
const ALIGNMENT: usize = 8;

/// Space is preallocated in multiples of this size.
pub(super) const RESERVE_BYTES: u64 = 64 << 10;

/// Size of a sync mark, the empty record that is written after each synced edit.
pub(super) const MARK_BYTES: usize = record_bytes(0);

const MAGIC: [u8; 8] = *b"kvs-lsmm";
const FORMAT_VERSION: u32 = 1;

/// The offset and description of a corruption.
pub(super) type RecordCorruption = (usize, String);

/// Returns the size of a record with a body of this length.
const fn record_bytes(body: usize) -> usize {
    (RECORD_HEADER_BYTES + body).next_multiple_of(ALIGNMENT)
}

/// The fields of a header, except for the number of the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Header {
    /// The low 16 bits of the id of the engine that owns the manifest.
    pub(super) engine: u16,
    /// Initial file size, in units of [`RESERVE_BYTES`].
    pub(super) initial_steps: u16,
    /// The file offset at which the manifest's initial snapshot ends.
    pub(super) snapshot_end: u64,
}

/// Encodes the header of manifest file `number`.
pub(super) fn encode_header(number: FileNumber, header: Header) -> [u8; HEADER_BYTES] {
    let mut bytes = [0; HEADER_BYTES];
    bytes[..8].copy_from_slice(&MAGIC);
    bytes[8..12].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
    bytes[12..14].copy_from_slice(&header.engine.to_le_bytes());
    bytes[14..16].copy_from_slice(&header.initial_steps.to_le_bytes());
    bytes[16..24].copy_from_slice(&number.0.to_le_bytes());
    bytes[24..32].copy_from_slice(&header.snapshot_end.to_le_bytes());
    let checksum = xxh3_64(&bytes[..32]);
    bytes[32..].copy_from_slice(&checksum.to_le_bytes());
    bytes
}

/// Decodes and validates the header of manifest file `number`.
fn decode_header(bytes: &[u8], number: FileNumber) -> Result<Header, RecordCorruption> {
    let cut = || (bytes.len(), "the header is truncated".to_owned());
    let bytes = bytes.first_chunk::<HEADER_BYTES>().ok_or_else(cut)?;
    let mut cursor = Cursor::new(bytes);
    let magic = cursor.bytes(8);
    let version = cursor.u32().ok_or_else(cut)?;

    if magic != Some(&MAGIC) {
        return Err((0, "this is not a manifest".to_owned()));
    }
    // Check the version first, because a later version may use a different checksum.
    if version != FORMAT_VERSION {
        let read = FORMAT_VERSION;
        return Err((8, format!("unsupported manifest format version {version}, expected {read}")));
    }

    let made = cursor.u32().ok_or_else(cut)?.to_le_bytes();
    cursor.u64().ok_or_else(cut)?;
    let header = Header {
        engine: u16::from_le_bytes([made[0], made[1]]),
        initial_steps: u16::from_le_bytes([made[2], made[3]]),
        snapshot_end: cursor.u64().ok_or_else(cut)?,
    };
    if encode_header(number, header) == *bytes {
        return Ok(header);
    }
    Err((0, format!("the header is corrupt or does not belong to manifest {}", number.0)))
}

/// Appends a record to the buffer `bytes`, which begins at file offset `start`. An empty body
/// produces a sync mark, which states that all earlier records are durable.
pub(super) fn put(bytes: &mut Vec<u8>, number: FileNumber, start: u64, body: &[u8]) {
    let at = bytes.len();
    let length = u32::try_from(body.len()).expect("an edit is smaller than 4 GiB");
    bytes.extend_from_slice(&[0; 8]);
    bytes.extend_from_slice(&length.to_le_bytes());
    bytes.extend_from_slice(body);
    bytes.resize(at + record_bytes(body.len()), 0);
    let checksum = checksum(&bytes[at + 8..], number, start + at as u64);
    bytes[at..at + 8].copy_from_slice(&checksum.to_le_bytes());
}

fn checksum(rest: &[u8], number: FileNumber, offset: u64) -> u64 {
    xxh3_64_with_seed(rest, number.0.rotate_left(32) ^ offset)
}

/// Recomputes the checksum of the record at `offset`, and returns its end. Returns `None` if the
/// record is truncated.
#[cfg(any(test, feature = "testing"))]
pub(super) fn seal(bytes: &mut [u8], number: FileNumber, offset: usize) -> Option<usize> {
    let length = u32::from_le_bytes(*bytes.get(offset + 8..)?.first_chunk()?);
    let end = offset.checked_add(record_bytes(usize::try_from(length).ok()?))?;
    let (stated, rest) = bytes.get_mut(offset..end)?.split_first_chunk_mut()?;
    *stated = checksum(rest, number, offset as u64).to_le_bytes();
    Some(end)
}

/// Returns the body of the record at `offset`, if it is valid.
fn record_at(bytes: &[u8], number: FileNumber, offset: usize) -> Option<&[u8]> {
    let mut cursor = Cursor::new(bytes.get(offset..)?);
    let stated = cursor.u64()?;
    let rest = cursor.rest();
    let length = usize::try_from(cursor.u32()?).ok()?;
    let body = cursor.bytes(length)?;
    let rest = rest.get(..record_bytes(length) - 8)?;
    (checksum(rest, number, offset as u64) == stated).then_some(body)
}

/// The records of a file.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Records<'a> {
    /// Offset and body of every edit.
    pub(super) edits: Vec<(usize, &'a [u8])>,
    /// The file offset at which the manifest's initial snapshot ends.
    pub(super) snapshot_end: usize,
    /// The end offset of the last valid record.
    pub(super) end: usize,
    /// Length of the torn tail after `end`, excluding trailing zeros.
    pub(super) torn: usize,
}

/// Parses manifest file `number` of `engine` into its records.
pub(super) fn parse(
    bytes: &[u8],
    number: FileNumber,
    engine: u16,
) -> Result<Records<'_>, RecordCorruption> {
    let header = decode_header(bytes, number)?;
    if header.engine != 0 && engine != 0 && header.engine != engine {
        return Err((
            12,
            format!("the manifest belongs to a different engine, with id {}", header.engine),
        ));
    }

    let snapshot_end = usize::try_from(header.snapshot_end).unwrap_or(usize::MAX);
    let mut edits = Vec::new();
    let mut end = HEADER_BYTES;
    while let Some(body) = record_at(bytes, number, end) {
        if !body.is_empty() {
            edits.push((end, body));
        }
        end += record_bytes(body.len());
    }

    let is_mark = |&at: &usize| record_at(bytes, number, at).is_some_and(<[u8]>::is_empty);
    let vouched = (end..bytes.len()).step_by(ALIGNMENT).any(|at| is_mark(&at));
    if end < snapshot_end || vouched {
        return Err((end, "a record that was already synced is corrupt".to_owned()));
    }

    let made = u64::from(header.initial_steps) * RESERVE_BYTES;
    let least = (end as u64).next_multiple_of(RESERVE_BYTES).max(made);
    if header.initial_steps > 0 && (bytes.len() as u64) < least {
        return Err((
            bytes.len(),
            format!("the file is truncated: expected at least {least} bytes"),
        ));
    }

    let torn = bytes[end..].iter().rposition(|&byte| byte != 0).map_or(0, |last| last + 1);
    Ok(Records { edits, snapshot_end, end, torn })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NUMBER: FileNumber = FileNumber(3);

    const ENGINE: u16 = 7;

    fn header(snapshot_end: usize) -> Header {
        Header { engine: ENGINE, initial_steps: 0, snapshot_end: snapshot_end as u64 }
    }

    /// Builds a manifest file. The first body is the snapshot, and each later body is an edit
    /// followed by a sync mark.
    fn file(bodies: &[&[u8]]) -> Vec<u8> {
        let mut bytes = vec![0; HEADER_BYTES];
        for (index, body) in bodies.iter().enumerate() {
            put(&mut bytes, NUMBER, 0, body);
            if index == 0 {
                let header = encode_header(NUMBER, header(bytes.len()));
                bytes[..HEADER_BYTES].copy_from_slice(&header);
            } else {
                put(&mut bytes, NUMBER, 0, &[]);
            }
        }
        bytes
    }

    fn bodies<'a>(records: &Records<'a>) -> Vec<&'a [u8]> {
        records.edits.iter().map(|&(_, body)| body).collect()
    }

    #[test]
    fn a_file_reads_back_with_reserved_space_behind_it() {
        let mut bytes = file(&[b"snapshot", b"one", b"two"]);
        let end = bytes.len();
        bytes.resize(end + 100, 0);
        let records = parse(&bytes, NUMBER, ENGINE).expect("sound");
        assert_eq!(bodies(&records), [&b"snapshot"[..], b"one", b"two"]);
        assert_eq!((records.end, records.torn), (end, 0));
    }

    #[test]
    fn invalid_edit_is_a_torn_tail_unless_a_mark_follows() {
        let bytes = file(&[b"snapshot", b"one", b"two"]);
        let (mark, edit) = (bytes.len() - MARK_BYTES, bytes.len() - MARK_BYTES - record_bytes(3));
        let mut torn = bytes[..mark].to_vec();
        torn[edit] ^= 1;
        let records = parse(&torn, NUMBER, ENGINE).expect("sound before");
        assert_eq!((records.end, records.torn), (edit, record_bytes(3) - 1));
        assert_eq!(bodies(&records), [&b"snapshot"[..], b"one"]);
        torn.extend_from_slice(&bytes[mark..]);
        assert_eq!(parse(&torn, NUMBER, ENGINE).expect_err("vouched for").0, edit);
    }

    #[test]
    fn records_of_another_manifest_are_not_read() {
        let mut bytes = file(&[b"snapshot"]);
        let end = bytes.len();
        put(&mut bytes, FileNumber(4), 0, b"other");
        let records = parse(&bytes, NUMBER, ENGINE).expect("a torn tail");
        assert_eq!((records.end, records.torn > 0), (end, true));
        assert_eq!(parse(&bytes, FileNumber(4), ENGINE).expect_err("another number").0, 0);
    }

    #[test]
    fn truncated_or_foreign_manifest_is_rejected() {
        let bytes = file(&[b"snapshot", b"one"]);
        assert_eq!(parse(&bytes, NUMBER, ENGINE + 1).expect_err("another engine").0, 12);
        assert!(parse(&bytes, NUMBER, 0).is_ok(), "an unknown engine id skips the check");
        let mut made = bytes;
        let snapshot_end = u64::from_le_bytes(*made[24..].first_chunk().expect("a header"));
        let header = Header { engine: ENGINE, initial_steps: 1, snapshot_end };
        made[..HEADER_BYTES].copy_from_slice(&encode_header(NUMBER, header));
        made.resize(64 << 10, 0);
        assert!(parse(&made, NUMBER, ENGINE).is_ok());
        for size in (HEADER_BYTES..made.len()).step_by(499).chain([made.len() - 1]) {
            let (at, why) = parse(&made[..size], NUMBER, ENGINE).expect_err("cut");
            assert!(at <= size, "{why}");
        }
    }

    #[test]
    fn bytes_of_the_example_record_stay_the_same() {
        let mut bytes = Vec::new();
        put(&mut bytes, NUMBER, 40, &[0xab, 0xcd]);
        assert_eq!(bytes[8..], [2, 0, 0, 0, 0xab, 0xcd, 0, 0]);
        let sum = xxh3_64_with_seed(&bytes[8..], 0x3_0000_0028);
        assert_eq!(bytes[..8], sum.to_le_bytes());
    }

    proptest! {
        #[test]
        fn parsing_arbitrary_bytes_does_not_panic(tail: Vec<u8>) {
            let _ = parse(&tail, NUMBER, ENGINE);
            let mut bytes = file(&[b"snapshot"]);
            bytes.extend_from_slice(&tail);
            let records = parse(&bytes, NUMBER, ENGINE).expect("a torn tail");
            prop_assert_eq!(bodies(&records), [&b"snapshot"[..]]);
        }
    }
}
