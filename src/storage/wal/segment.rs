//! WAL segment files: naming, the header format, preallocation and reading records.
//!
//! A segment's name is its ten-digit number plus `.wal`. Numbers increase and are never reused, so
//! a position always refers to the same record. The header is 32 bytes, little-endian:
//!
//! | bytes | field |
//! |---|---|
//! | 0..8 | `KVSTWAL\n` |
//! | 8..12 | format version: 1 |
//! | 12..16 | segment number |
//! | 16..20 | random salt for the record checksums |
//! | 20..24 | initial file size |
//! | 24..28 | if created by recovery, the segment that it follows, with any segments in between discarded; 0 if preallocated in normal operation |
//! | 28..32 | crc32c of bytes 0..28 |
//!
//! The header is followed by records and then zeros, because the file is fully allocated when it is
//! created. It only gets its final name once its header and size are durable, so an invalid header
//! is always corruption and never the result of a crash. A segment never shrinks below its initial
//! size until its successor has started and recorded where it ends. The link to the previous
//! segment is not known at preallocation time, so it is stored in the first record (`SegmentLink`).

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::error::{Error, Result};
use super::record::{RECORD_HEADER_BYTES, RecordHeader, verify};
use crate::util::coding::Cursor;
use crate::util::fs::{File, FileSystem, Operation, is_disk_full};

/// Offset of the first record.
pub(super) const SEGMENT_HEADER_BYTES: u32 = 32;

const MAGIC: &[u8; 8] = b"KVSTWAL\n";
const VERSION: u32 = 1;
const NAME_DIGITS: usize = 10;
const NAME_SUFFIX: &str = ".wal";

/// Suffix of the names of unfinished files.
pub(super) const TEMPORARY_SUFFIX: &str = ".tmp";

/// Size of the first read for a record of unknown length. Most records fit in it.
const FIRST_READ_BYTES: u32 = 4096;

/// Buffer size for checking that preallocated space is unused.
const UNUSED_CHUNK_BYTES: usize = 256 << 10;

/// An open segment.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) number: u32,
    pub(super) salt: u32,
    /// Size of the file.
    pub(super) bytes: u32,
    /// The initial size of the file.
    pub(super) initial_bytes: u32,
    /// The preceding segment if recovery created this segment, otherwise 0.
    pub(super) follows: u32,
    pub(super) path: PathBuf,
    pub(super) file: Arc<dyn File>,
}

/// Returns the name of segment `number`.
pub(super) fn segment_name(number: u32) -> String {
    format!("{number:0NAME_DIGITS$}{NAME_SUFFIX}")
}

/// Parses the number from a segment file name. Returns `None` for any other name.
pub(super) fn segment_number(name: &str) -> Option<u32> {
    let digits = name.strip_suffix(NAME_SUFFIX)?;
    let legal = digits.len() == NAME_DIGITS && digits.bytes().all(|byte| byte.is_ascii_digit());
    digits.parse().ok().filter(|&number| legal && number > 0)
}

impl Segment {
    /// Durably creates a segment, including its directory entry. [`Error::DiskFull`] leaves no file
    /// behind. An attempt that has [changed nothing](Error::changed_nothing) may be retried, but
    /// any other error leaves the state of the directory unknown.
    pub(super) fn create(
        fs: &dyn FileSystem,
        dir: &Path,
        number: u32,
        salt: u32,
        bytes: u32,
        follows: u32,
    ) -> Result<Self> {
        let path = dir.join(segment_name(number));
        let temporary = dir.join(format!("{}{TEMPORARY_SUFFIX}", segment_name(number)));
        let header = encode_header(number, salt, bytes, follows);
        let file = fill(fs, &temporary, &path, &header, bytes).inspect_err(|_| {
            // Best effort: a leftover file is removed by the next attempt or the next recovery.
            let _ = fs.remove(&temporary);
        })?;
        fs.sync_dir(dir).map_err(|error| Error::io(Operation::SyncDir, dir, error))?;
        Ok(Self { number, salt, bytes, initial_bytes: bytes, follows, path, file })
    }

    /// Opens an existing segment and checks its header.
    pub(super) fn open(fs: &dyn FileSystem, path: &Path, number: u32) -> Result<Self> {
        let file = fs.open(path).map_err(|error| Error::io(Operation::Open, path, error))?;
        let bytes = file.size().map_err(|error| Error::io(Operation::Size, path, error))?;
        let bytes = u32::try_from(bytes)
            .map_err(|_| Error::corruption(path, u32::MAX, "the file is longer than 4 GiB"))?;
        let mut header = [0; SEGMENT_HEADER_BYTES as usize];
        let read = file
            .read_at(&mut header, 0)
            .map_err(|error| Error::io(Operation::Read, path, error))?;
        let (salt, made_bytes, follows) = check_header(&header[..read], path, number)?;
        Ok(Self {
            number,
            salt,
            bytes,
            initial_bytes: made_bytes,
            follows,
            path: path.to_owned(),
            file,
        })
    }

    /// Reads and verifies the record at `offset`, and returns its header and body.
    pub(super) fn read(&self, offset: u32) -> Result<(RecordHeader, Vec<u8>)> {
        let damaged = |detail: String| Error::corruption(&self.path, offset, detail);
        let left = self.bytes.saturating_sub(offset);
        let mut bytes = self.read_bytes(offset, left.min(FIRST_READ_BYTES))?;
        let header =
            RecordHeader::plausible(&bytes, self.number, offset, self.bytes).map_err(damaged)?;
        if header.record_bytes() as usize > bytes.len() {
            bytes = self.read_bytes(offset, header.record_bytes())?;
        }
        bytes.truncate(header.record_bytes() as usize);
        let body = verify(&bytes, &header, self.salt).map(<[u8]>::len);
        let length = body.ok_or_else(|| damaged("the checksum does not match".to_owned()))?;
        bytes.drain(..RECORD_HEADER_BYTES as usize);
        bytes.truncate(length);
        Ok((header, bytes))
    }

    /// True if nothing was written between `offset` and the end of the file.
    pub(super) fn is_unused_from(&self, offset: u32) -> Result<bool> {
        let mut buffer = vec![0; UNUSED_CHUNK_BYTES.min(self.bytes as usize)];
        for start in (offset..self.bytes).step_by(UNUSED_CHUNK_BYTES) {
            let count = self.file.read_stored_at(&mut buffer, start.into());
            let count = count.map_err(|error| Error::io(Operation::Read, &self.path, error))?;
            if buffer[..count].iter().any(|&byte| byte != 0) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns up to `count` bytes, starting at `offset`.
    fn read_bytes(&self, offset: u32, count: u32) -> Result<Vec<u8>> {
        let mut bytes = vec![0; count as usize];
        let read = self.read_at(&mut bytes, offset)?;
        bytes.truncate(read);
        Ok(bytes)
    }

    /// Reads into `buffer`, starting at `offset` and stopping at the end of the file. Returns the
    /// number of bytes read.
    pub(super) fn read_at(&self, buffer: &mut [u8], offset: u32) -> Result<usize> {
        let read = self.file.read_at(buffer, u64::from(offset));
        read.map_err(|error| Error::io(Operation::Read, &self.path, error))
    }
}

/// Creates, allocates and syncs the file under its temporary name, and then renames it.
fn fill(
    fs: &dyn FileSystem,
    temporary: &Path,
    path: &Path,
    header: &[u8],
    bytes: u32,
) -> Result<Arc<dyn File>> {
    let failed = |operation| {
        move |error: io::Error| {
            if is_disk_full(&error) {
                return Error::DiskFull { path: path.to_owned() };
            }
            Error::io(operation, path, error)
        }
    };

    if fs.exists(temporary).map_err(failed(Operation::Create))? {
        fs.remove(temporary).map_err(failed(Operation::Create))?;
    }

    let file = fs.create(temporary).map_err(failed(Operation::Create))?;
    file.allocate(u64::from(bytes)).map_err(failed(Operation::Allocate))?;
    file.write_at(header, 0).map_err(failed(Operation::Write))?;
    file.sync_data().map_err(failed(Operation::Sync))?;
    fs.rename(temporary, path).map_err(failed(Operation::Rename))?;
    Ok(file)
}

pub(super) fn encode_header(
    number: u32,
    salt: u32,
    made_bytes: u32,
    follows: u32,
) -> [u8; SEGMENT_HEADER_BYTES as usize] {
    let mut bytes = [0; SEGMENT_HEADER_BYTES as usize];
    bytes[..8].copy_from_slice(MAGIC);
    bytes[8..12].copy_from_slice(&VERSION.to_le_bytes());
    bytes[12..16].copy_from_slice(&number.to_le_bytes());
    bytes[16..20].copy_from_slice(&salt.to_le_bytes());
    bytes[20..24].copy_from_slice(&made_bytes.to_le_bytes());
    bytes[24..28].copy_from_slice(&follows.to_le_bytes());
    let checksum = crc32c::crc32c(&bytes[..28]);
    bytes[28..].copy_from_slice(&checksum.to_le_bytes());
    bytes
}

/// Validates the header of segment `number`, and returns the salt, the initial size and the
/// preceding segment.
fn check_header(bytes: &[u8], path: &Path, number: u32) -> Result<(u32, u32, u32)> {
    let damaged = |offset, detail: String| Error::corruption(path, offset, detail);
    let mut cursor = Cursor::new(bytes);
    let fields = (|| {
        let magic = cursor.bytes(MAGIC.len())?;
        let (version, stated, salt) = (cursor.u32()?, cursor.u32()?, cursor.u32()?);
        let (made_bytes, follows) = (cursor.u32()?, cursor.u32()?);
        Some((magic, version, stated, (salt, made_bytes, follows), cursor.u32()?))
    })();
    let Some((magic, version, stated, sound, checksum)) = fields else {
        return Err(damaged(0, "the file ends inside the header of the segment".to_owned()));
    };

    if magic != MAGIC {
        return Err(damaged(0, "the file is not a log segment: wrong magic number".to_owned()));
    }
    if checksum != crc32c::crc32c(&bytes[..28]) {
        return Err(damaged(0, "the checksum of the header does not match".to_owned()));
    }
    if version != VERSION {
        let file = path.display();
        return Err(Error::Invalid(format!(
            "{file} has version {version} of the log format; this release reads version {VERSION}"
        )));
    }
    if stated != number {
        return Err(damaged(12, format!("the file contains segment {stated}, not {number}")));
    }
    Ok(sound)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::util::fs::sim::SimFileSystem;

    #[test]
    fn names_are_ten_digits_and_nothing_else() {
        assert_eq!(segment_name(42), "0000000042.wal");
        assert_eq!(segment_number("0000000042.wal"), Some(42));
        assert_eq!(segment_number("4294967295.wal"), Some(u32::MAX));
        for name in ["0000000000.wal", "42.wal", "4294967296.wal", "+000000042.wal", "LOCK"] {
            assert_eq!(segment_number(name), None, "{name}");
        }
    }

    #[test]
    fn header_of_another_number_or_version_is_refused() {
        let path = Path::new("f");
        assert_eq!(check_header(&encode_header(5, 9, 64, 3), path, 5).expect("sound"), (9, 64, 3));
        let error = check_header(&encode_header(5, 9, 64, 3), path, 6).expect_err("swapped");
        assert!(matches!(error, Error::Corruption { offset: 12, .. }), "{error}");
        let mut newer = encode_header(5, 9, 64, 3);
        newer[8] = 2;
        let checksum = crc32c::crc32c(&newer[..28]);
        newer[28..].copy_from_slice(&checksum.to_le_bytes());
        let error = check_header(&newer, path, 5).expect_err("newer");
        assert!(error.to_string().contains("version 2"), "{error}");
    }

    #[test]
    fn a_segment_that_finds_no_room_leaves_nothing_behind() {
        let fs = SimFileSystem::new(0);
        fs.set_capacity(4096);
        let error = Segment::create(&fs, Path::new("/"), 1, 0, 8192, 0).expect_err("too large");
        assert!(matches!(error, Error::DiskFull { .. }), "{error}");
        assert_eq!(fs.used(), 0);
        Segment::create(&fs, Path::new("/"), 1, 0, 4096, 0).expect("fits");
    }

    proptest! {
        #[test]
        fn any_header_is_judged_without_panic(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
            let _ = check_header(&bytes, Path::new("f"), 1);
        }

        #[test]
        fn every_flipped_bit_of_a_header_is_found(at in 0usize..32, bit in 0u8..8) {
            let mut bytes = encode_header(5, 9, 64, 3);
            bytes[at] ^= 1 << bit;
            prop_assert!(check_header(&bytes, Path::new("f"), 5).is_err());
        }
    }
}
