//! Starts a segment during a recovery on a full disk, so that the owners can log deletes.
//!
//! Recovered segments are never appended to, so the unused end of the last one is wasted. It cannot be
//! truncated before its successor records where it ends, but punching a hole frees the same space,
//! and replays to the same records after a crash.

use std::path::Path;

use super::Options;
use super::error::{Error, Result};
use super::files::{salt, small_bytes};
use super::segment::Segment;
use crate::util::fs::{FileSystem, Operation};

/// The usual block size of a file system. Holes start at a block, so that no record is rewritten.
const BLOCK_BYTES: u64 = 4 << 10;

/// The space that the new segment leaves to the node's small files, if there is twice as much.
const SPARED_BYTES: u64 = 64 << 10;

/// Frees the space after the records of `last`, which is a segment and the offset at which its
/// records end. Then creates the largest segment `number` that fits, or returns `None`.
pub(super) fn create_segment(
    fs: &dyn FileSystem,
    dir: &Path,
    options: &Options,
    number: u32,
    last: Option<(&Segment, u32)>,
) -> Result<Option<Segment>> {
    if let Some((segment, end)) = last {
        // Ignore a failure, because the space of the discarded segments may be enough.
        let hole = u64::from(end).next_multiple_of(BLOCK_BYTES);
        let _ = fs.open_write(&segment.path).and_then(|file| file.deallocate(hole));
    }

    let space = fs.space(dir).map_err(|error| Error::io(Operation::Space, dir, error))?;
    let usable = space.available - SPARED_BYTES.min(space.available / 2);
    let usable = u32::try_from(usable - usable % BLOCK_BYTES).unwrap_or(u32::MAX);
    if usable == 0 {
        return Ok(None);
    }

    let bytes = usable.min(small_bytes(options));
    let follows = last.map_or(0, |(segment, _)| segment.number);
    match Segment::create(fs, dir, number, salt(options, number), bytes, follows) {
        // The next append reports the error if the disk is still full.
        Err(Error::DiskFull { .. }) => Ok(None),
        created => created.map(Some),
    }
}
