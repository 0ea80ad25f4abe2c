//! The write batch of one log entry, which may leave memory in parts while it is built.

use kvstore_storage::engine::WriteBatch;
use kvstore_storage::util::time::Timestamp;

/// Receives the parts of a batch. It must keep them invisible to the entry's reads, and must report
/// its errors only when the caller commits, because the entry may still discard the parts.
pub(crate) trait PartSink {
    fn add(&self, part: WriteBatch);

    /// Discards all parts, because the entry is executed again.
    fn restart(&self);
}

/// A [`WriteBatch`] whose sizes do not depend on how it is divided into parts.
pub(super) struct EntryBatch<'a> {
    part: WriteBatch,
    part_bytes_max: usize,
    /// Without a sink, full parts are discarded.
    sink: Option<&'a dyn PartSink>,
    /// The size of the operations in earlier parts.
    earlier_bytes: usize,
    /// The size of the largest value that the current command has written.
    pub(super) largest_value_bytes: usize,
}

impl<'a> EntryBatch<'a> {
    pub(super) fn new(part_bytes_max: usize, sink: Option<&'a dyn PartSink>) -> Self {
        let part = WriteBatch::new();
        Self { part, part_bytes_max, sink, earlier_bytes: 0, largest_value_bytes: 0 }
    }

    pub(super) fn preallocate(&mut self, bytes: usize) {
        debug_assert!(self.part.is_empty(), "nothing was written yet");
        self.part = WriteBatch::with_capacity(bytes);
    }

    #[inline]
    pub(super) fn put(&mut self, key: &[&[u8]], value: &[&[u8]], expires_at: Option<Timestamp>) {
        let bytes = value.iter().map(|slice| slice.len()).sum();
        self.largest_value_bytes = self.largest_value_bytes.max(bytes);
        self.part_for(bytes).put(key, value, expires_at);
    }

    pub(super) fn delete(&mut self, key: &[&[u8]]) {
        self.part_for(0).delete(key);
    }

    pub(super) fn delete_range(&mut self, start: &[u8], end: &[u8]) {
        self.part_for(0).delete_range(start, end);
    }

    pub(super) fn advance_clock(&mut self, now: Timestamp) {
        self.part.advance_clock(now);
    }

    pub(super) fn clock(&self) -> Timestamp {
        self.part.clock()
    }

    /// Returns the size that an undivided batch would have.
    pub(super) const fn size_bytes(&self) -> usize {
        self.earlier_bytes + self.part.size_bytes()
    }

    /// Returns the part that takes a value of `bytes` bytes. A part ends only before the next write,
    /// when the caller has usually freed its own copy of a huge value.
    #[inline]
    pub(super) fn part_for(&mut self, bytes: usize) -> &mut WriteBatch {
        if self.part.size_bytes() + bytes > self.part_bytes_max {
            self.end_part();
        }
        &mut self.part
    }

    pub(super) fn into_last_part(mut self) -> WriteBatch {
        self.part_for(0);
        self.part
    }

    #[cold]
    fn end_part(&mut self) {
        let mut full = std::mem::take(&mut self.part);
        self.earlier_bytes += full.size_bytes() - self.part.size_bytes();
        self.part.advance_clock(full.clock());

        if let Some(sink) = self.sink {
            full.lift_size_limit();
            sink.add(full);
        }
    }
}
