//! The reader of a speculative execution, which records cache misses instead of waiting for them.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use kvstore_storage::engine::{Direction, EntryRef, Error, KeyRange, Reader, Result, Scan};
use kvstore_storage::util::blocking::without_disk;
use kvstore_storage::util::time::Timestamp;
use parking_lot::Mutex;

/// A read that needs the disk.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) enum MissedRead {
    Get(Vec<u8>),
    /// The first row of a scan. The engine's readahead covers the following rows.
    Seek {
        start: Vec<u8>,
        end: Option<Vec<u8>>,
        is_reverse: bool,
    },
}

impl MissedRead {
    /// Performs the read, and returns the size of the value that it finds.
    pub(super) fn perform(&self, engine: &dyn Reader) -> Result<usize> {
        match self {
            Self::Get(key) => {
                let mut bytes = 0;
                engine.get_with(key, &mut |row| bytes = row.value.len())?;
                Ok(bytes)
            }
            Self::Seek { start, end, is_reverse } => {
                let direction = if *is_reverse { Direction::Reverse } else { Direction::Forward };
                let mut rows = engine.scan(KeyRange::new(start, end.as_deref()), direction)?;
                Ok(rows.next()?.map_or(0, |row| row.value.len()))
            }
        }
    }
}

/// A reader in which uncached rows are absent, and ranges that start with such a row are empty.
pub(super) struct MissRecorder<'a> {
    engine: &'a dyn Reader,
    /// Each miss with its position in the order of the misses.
    misses: Mutex<HashMap<MissedRead, usize>>,
    cached_bytes: AtomicUsize,
    bytes_max: usize,
    row_bytes: usize,
}

impl<'a> MissRecorder<'a> {
    /// Creates a reader that fails after `bytes_max` bytes, where a miss counts as `row_bytes`.
    pub(super) fn new(engine: &'a dyn Reader, bytes_max: usize, row_bytes: usize) -> Self {
        Self { engine, misses: Mutex::default(), cached_bytes: 0.into(), bytes_max, row_bytes }
    }

    /// Returns the distinct misses in order, and the total size of the cached values that were read.
    pub(super) fn finish(self) -> (Vec<MissedRead>, usize) {
        let mut misses: Vec<_> = self.misses.into_inner().into_iter().collect();
        misses.sort_unstable_by_key(|(_, position)| *position);
        (misses.into_iter().map(|(read, _)| read).collect(), self.cached_bytes.into_inner())
    }

    /// Returns the result of `perform` if it needs no disk, and otherwise records `read`.
    fn probe<T>(&self, read: MissedRead, perform: impl FnOnce() -> Result<T>) -> Result<Option<T>> {
        let position = self.misses.lock().len();
        if self.cached_bytes.load(Ordering::Relaxed) + position * self.row_bytes >= self.bytes_max {
            let message = format!("the prefetch reads more than {} bytes", self.bytes_max);
            return Err(Error::Invalid(message));
        }

        // A missed row stays absent, even if another thread has loaded it since.
        if self.misses.lock().contains_key(&read) {
            return Ok(None);
        }

        #[cfg(any(test, feature = "simulation"))]
        if super::simulated::read_misses(&read) {
            self.misses.lock().insert(read, position);
            return Ok(None);
        }

        let result = without_disk(perform);
        if result.is_none() {
            self.misses.lock().insert(read, position);
        }
        result.transpose()
    }
}

impl Reader for MissRecorder<'_> {
    fn get_with(&self, key: &[u8], visit: &mut dyn FnMut(EntryRef<'_>)) -> Result<bool> {
        let found = self.probe(MissedRead::Get(key.to_vec()), || {
            self.engine.get_with(key, &mut |row| {
                self.cached_bytes.fetch_add(row.value.len(), Ordering::Relaxed);
                visit(row);
            })
        })?;
        Ok(found.unwrap_or(false))
    }

    fn get_many(&self, keys: &[&[u8]], visit: &mut dyn FnMut(usize, EntryRef<'_>)) -> Result<()> {
        for (position, key) in keys.iter().enumerate() {
            self.get_with(key, &mut |row| visit(position, row))?;
        }
        Ok(())
    }

    fn scan<'a>(&'a self, range: KeyRange<'_>, direction: Direction) -> Result<Box<dyn Scan + 'a>> {
        let seek = MissedRead::Seek {
            start: range.start.to_vec(),
            end: range.end.map(<[u8]>::to_vec),
            is_reverse: direction == Direction::Reverse,
        };
        let rows = self.probe(seek, || self.engine.scan(range, direction))?;
        Ok(rows.unwrap_or_else(|| Box::new(EmptyScan)))
    }

    fn clock(&self) -> Timestamp {
        self.engine.clock()
    }
}

struct EmptyScan;

impl Scan for EmptyScan {
    fn next(&mut self) -> Result<Option<EntryRef<'_>>> {
        Ok(None)
    }
}
