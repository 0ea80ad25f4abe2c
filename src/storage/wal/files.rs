//! Segment lifecycle: preallocates the next segment, syncs full segments while callers are
//! requesting syncs, and removes released segments.
//!
//! Segment sizes adapt to the size of the log. A new segment is as large as all existing segments
//! combined, clamped between an eighth of [`Options::segment_bytes`] and the full size. If the
//! active segment fills up before the next is ready, it grows up to the same limit. Once all
//! records are released, the log shrinks back to two small segments.

use std::path::Path;
use std::sync::Arc;

use super::error::{Error, Result};
use super::record::ALIGNMENT;
use super::segment::{SEGMENT_HEADER_BYTES, Segment};
use super::state::{Shared, State, segment_bytes_for};
use super::sync::MutexGuard;
use super::{Options, Position, SEGMENT_BYTES_MIN};
use crate::util::fs::{DirLock, FileSystem, Operation};

/// Full segments are synced in the background only if a caller requested a sync recently.
/// "Recently" means within this many segments, counting back from and including the active segment.
const SYNC_SEGMENTS: u32 = 2;

/// The smallest preallocated segment is 1/`SMALL_SEGMENT_DIVISOR` of the configured segment size.
const SMALL_SEGMENT_DIVISOR: u32 = 8;

/// Durably creates the directory, and locks it.
pub(super) fn lock(fs: &dyn FileSystem, dir: &Path) -> Result<DirLock> {
    create_dir(fs, dir)?;
    fs.lock(dir).map_err(|error| match error.kind() {
        std::io::ErrorKind::WouldBlock => Error::Locked { path: dir.to_owned() },
        _ => Error::io(Operation::Lock, dir, error),
    })
}

fn create_dir(fs: &dyn FileSystem, dir: &Path) -> Result<()> {
    let failed = |error| Error::io(Operation::Create, dir, error);
    if fs.exists(dir).map_err(failed)? {
        return Ok(());
    }
    let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty());
    if let Some(parent) = parent {
        create_dir(fs, parent)?;
    }
    fs.create_dir_all(dir).map_err(failed)?;
    fs.sync_dir(parent.unwrap_or(Path::new("."))).map_err(failed)
}

/// Returns the minimum size of a preallocated segment.
pub(super) fn small_bytes(options: &Options) -> u32 {
    let part = options.segment_bytes / SMALL_SEGMENT_DIVISOR;
    (part - part % ALIGNMENT).max(SEGMENT_BYTES_MIN)
}

/// Derives the checksum salt for segment `number`. It differs between segments, and is
/// unpredictable without the seed.
pub(super) fn salt(options: &Options, number: u32) -> u32 {
    // The SplitMix64 finalizer.
    let mut mixed = options.salt_seed ^ (u64::from(number) << 32 | u64::from(number));
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    let [a, b, c, d, ..] = (mixed ^ (mixed >> 31)).to_le_bytes();
    u32::from_le_bytes([a, b, c, d])
}

impl Shared {
    /// Ensures that a preallocated segment is large enough for a record of `bytes`. The state lock
    /// is released during the I/O, so another thread may use that segment first.
    pub(super) fn make_segment<'a>(
        &'a self,
        state: MutexGuard<'a, State>,
        bytes: u32,
    ) -> Result<MutexGuard<'a, State>> {
        let needed = segment_bytes_for(bytes).max(state.next_segment_bytes(&self.options));
        drop(state);
        let made = {
            let _files = self.files.lock();
            self.make_ready(needed)
        };
        made.map_err(|error| match error {
            Error::Io { .. } if !error.changed_nothing() => {
                self.poison(&mut self.state.lock(), error)
            }
            other => other,
        })?;
        Ok(self.state.lock())
    }

    /// Grows the active segment to fit a record of `bytes`, if the size limit allows it. Growing
    /// needs no sync, whereas creating a segment needs two.
    pub(super) fn extend_active(&self, state: &mut MutexGuard<'_, State>, bytes: u32) -> bool {
        let Some((segment, larger)) = state.extension(bytes, &self.options) else { return false };
        let Ok(grown) = MutexGuard::unlocked(state, || self.grow(&segment, larger)) else {
            return false;
        };
        // Another thread may already have grown the segment, or rolled over to the next one.
        if let Some(active) = &mut state.active
            && active.segment.number == grown.number
            && active.segment.bytes < grown.bytes
        {
            active.segment = Arc::new(grown);
            let segment = Arc::clone(&active.segment);
            state.segments.insert(segment.number, segment);
        }
        true
    }

    /// Preallocates the next segment, or grows the existing preallocated segment to `needed` bytes.
    /// The caller holds the `files` lock.
    fn make_ready(&self, needed: u32) -> Result<()> {
        let (ready, number) = {
            let state = self.state.lock();
            state.check_not_poisoned()?;
            (state.ready.clone(), state.next_number)
        };

        let segment = match &ready {
            Some(segment) if segment.bytes >= needed => return Ok(()),
            Some(segment) => self.grow(segment, needed)?,
            None => {
                let salt = salt(&self.options, number);
                Segment::create(&*self.fs, &self.dir, number, salt, needed, 0)?
            }
        };
        let next = number
            .checked_add(1)
            .ok_or_else(|| Error::Invalid("the log has run out of segment numbers".to_owned()))?;

        let mut state = self.state.lock();
        if ready.is_none() {
            state.next_number = next;
        }
        // While this thread was growing the preallocated segment, another thread may have made it
        // the active segment, at its old size. It must then not be stored as the preallocated
        // segment again.
        if ready.is_none() || state.ready.is_some() {
            state.ready = Some(Arc::new(segment));
        }
        Ok(())
    }

    pub(super) fn maintain(&self) -> Result<()> {
        self.discard_large_ready_segment()?;
        if let Err(error @ Error::Poisoned { .. }) = self.prepare_next() {
            return Err(error);
        }
        self.roll_to_small_segment();
        self.sync_full_segments()?;
        let removed = self.remove_released();
        // Retry the preallocation, because removing segments may have freed the disk space or file
        // descriptor that the first attempt lacked.
        let made = self.prepare_next();
        let mut state = self.state.lock();
        state.removal = match &removed {
            Err(error @ Error::Io { .. }) => Some(error.clone()),
            _ => None,
        };
        drop(state);
        removed.and(made)
    }

    /// Removes the preallocated segment if it is large and all records are released, so that a
    /// small segment replaces it.
    fn discard_large_ready_segment(&self) -> Result<()> {
        let _files = self.files.lock();
        let bytes = small_bytes(&self.options);
        let large = {
            let mut state = self.state.lock();
            state.check_not_poisoned()?;
            let spent = state.can_shrink(bytes);
            let Some(large) = state.ready.take_if(|ready| spent && ready.bytes > bytes) else {
                return Ok(());
            };
            // The segment is empty and no thread will write to it, so its number can be reused.
            state.next_number = large.number;
            large
        };
        // If the removal fails, the file is overwritten when the next segment is created.
        let _ = self.fs.remove(&large.path);
        Ok(())
    }

    /// Rolls over to a small segment if all records are released and the active segment is large,
    /// so that the large segment can be removed.
    fn roll_to_small_segment(&self) {
        let bytes = small_bytes(&self.options);
        let mut state = self.state.lock();
        let small = state.ready.as_ref().is_some_and(|ready| ready.bytes <= bytes);
        if small && !state.closed && state.can_shrink(bytes) {
            state.roll(0);
        }
    }

    fn prepare_next(&self) -> Result<()> {
        let state = self.state.lock();
        if state.ready.is_some() {
            return Ok(());
        }
        drop(self.make_segment(state, 0)?);
        Ok(())
    }

    /// Syncs full segments. A commit then only has to sync the active segment, and recovery can
    /// distinguish corruption in the older segments from a torn tail. Does nothing if no caller has
    /// requested a sync recently: without syncs, most segments are deleted while they are still
    /// only in the page cache, and so never cause disk I/O.
    fn sync_full_segments(&self) -> Result<()> {
        let mut state = self.state.lock();
        let Some(active) = &state.active else { return Ok(()) };
        let target = Position::new(active.segment.number, SEGMENT_HEADER_BYTES);
        let since = |asked: u32| active.segment.number - asked;
        if state.last_sync_request_segment.is_none_or(|asked| since(asked) >= SYNC_SEGMENTS)
            || state.synced >= active.previous_end
        {
            return Ok(());
        }
        self.sync_segments_before(&mut state, target)
    }

    /// Removes the segments whose records are no longer needed, oldest first. Each removal is made
    /// durable before the next, so that a crash cannot leave a gap.
    fn remove_released(&self) -> Result<()> {
        let _files = self.files.lock();
        loop {
            let segment = {
                let state = self.state.lock();
                state.check_not_poisoned()?;
                let Some(segment) = state.removable() else { return Ok(()) };
                segment
            };

            match self.fs.remove(&segment.path) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    return Err(Error::io(Operation::Remove, &segment.path, error));
                }
                _ => {}
            }
            let synced = self.fs.sync_dir(&self.dir);
            let mut state = self.state.lock();
            synced.map_err(|error| match Error::io(Operation::Sync, &self.dir, error) {
                // The next attempt finds the file already removed, and retries the sync.
                error if error.changed_nothing() => error,
                error => self.poison(&mut state, error),
            })?;

            state.segments.remove(&segment.number);
            // A removed segment needs no sync.
            state.dirty.retain(|dirty| dirty.number != segment.number);
            state.counts.segments_removed += 1;
        }
    }

    /// Grows the segment's file, and returns the updated segment. The new size becomes durable with
    /// the next sync.
    fn grow(&self, segment: &Segment, bytes: u32) -> Result<Segment> {
        let Segment { number, salt, initial_bytes: made_bytes, follows, path, file, .. } = segment;
        let _growing = self.growing.lock();
        file.allocate(u64::from(bytes)).map_err(|error| {
            if crate::util::fs::is_disk_full(&error) {
                return Error::DiskFull { path: path.clone() };
            }
            Error::io(Operation::Allocate, path, error)
        })?;
        let (number, salt, made_bytes, follows) = (*number, *salt, *made_bytes, *follows);
        let (path, file) = (path.clone(), Arc::clone(file));
        Ok(Segment { number, salt, bytes, initial_bytes: made_bytes, follows, path, file })
    }
}
