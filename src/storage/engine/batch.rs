//! Atomic write batches. A batch is one contiguous buffer, which is written to the log as is.
//!
//! | field | bytes | |
//! |---|---|---|
//! | clock | 8 | little-endian milliseconds; 0 leaves the clock unchanged |
//! | operation | * | repeated until the end |
//!
//! | operation | bytes |
//! |---|---|
//! | put | `1`, varint key length, varint value length, key, value |
//! | put with expiry | `2`, expiry (8, little-endian milliseconds), varint key length, varint value length, key, value |
//! | delete | `3`, varint key length, key |
//! | delete range | `4`, varint start length, varint end length, start, end |
//!
//! Tags must never be renumbered. Shards build batches, and engines and their logs read them.

use std::fmt;

use super::Seqno;
use crate::util::coding::{Cursor, put_varint};
use crate::util::time::Timestamp;

const TAG_PUT: u8 = 1;
const TAG_PUT_EXPIRING: u8 = 2;
const TAG_DELETE: u8 = 3;
const TAG_DELETE_RANGE: u8 = 4;
const CLOCK_BYTES: usize = 8;

/// A sequence of writes that are applied atomically and in order.
#[derive(Clone, PartialEq, Eq)]
pub struct WriteBatch {
    encoded: Vec<u8>,
    count: usize,
    is_unlimited: bool,
    is_committed: bool,
}

/// One write of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation<'a> {
    /// Stores a value, replacing any previous value and its expiry.
    Put {
        /// The key.
        key: &'a [u8],
        /// The value.
        value: &'a [u8],
        /// The expiry time, or `None` if the entry never expires.
        expires_at: Option<Timestamp>,
    },
    /// Removes a key. A no-op if the key does not exist.
    Delete {
        /// The key.
        key: &'a [u8],
    },
    /// Removes all keys from `start`, inclusive, to `end`, exclusive.
    DeleteRange {
        /// First key of the range.
        start: &'a [u8],
        /// End of the range, exclusive.
        end: &'a [u8],
    },
}

impl WriteBatch {
    /// Creates an empty batch.
    pub fn new() -> Self {
        Self::with_capacity(0)
    }

    /// Creates an empty batch with capacity for `bytes` of encoded operations.
    pub fn with_capacity(bytes: usize) -> Self {
        let mut encoded = Vec::with_capacity(CLOCK_BYTES + bytes);
        encoded.extend_from_slice(&[0; CLOCK_BYTES]);
        Self { encoded, count: 0, is_unlimited: false, is_committed: false }
    }

    /// Decodes a batch. Returns `None` if `bytes` is malformed.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut operations = Operations { cursor: Cursor::new(bytes.get(CLOCK_BYTES..)?) };
        let mut count = 0;
        while !operations.cursor.is_empty() {
            operations.read()?;
            count += 1;
        }
        Some(Self { encoded: bytes.to_vec(), count, is_unlimited: false, is_committed: false })
    }

    /// Returns the encoded batch. The module documentation describes the format.
    pub fn encoded(&self) -> &[u8] {
        &self.encoded
    }

    /// Returns the batch's last sequence number, given that its first sequence number is `first`. A
    /// batch uses one sequence number per operation, and a batch without operations still uses one.
    pub(crate) fn last_seqno(&self, first: Seqno) -> Seqno {
        Seqno(first.0 + self.count.max(1) as u64 - 1)
    }

    /// Resets the batch, keeping its allocation.
    pub fn clear(&mut self) {
        self.encoded.truncate(CLOCK_BYTES);
        self.encoded.fill(0);
        self.count = 0;
        self.is_unlimited = false;
        self.is_committed = false;
    }

    /// Declares that the batch is committed in the caller's own log, so the caller cannot skip it.
    /// An LSM engine without a WAL accepts such a batch even if the disk is full.
    pub const fn mark_committed(&mut self) {
        self.is_committed = true;
    }

    /// True after [`Self::mark_committed`].
    pub(super) const fn is_committed(&self) -> bool {
        self.is_committed
    }

    /// Exempts the batch from [`BATCH_BYTES_MAX`](super::BATCH_BYTES_MAX). This is for callers that
    /// must apply every batch and enforce their own size limit, such as a replicated state machine.
    /// An engine with its own WAL still rejects a batch that does not fit into one WAL record.
    pub const fn lift_size_limit(&mut self) {
        self.is_unlimited = true;
    }

    /// True if [`Self::lift_size_limit`] has exempted this batch from the size limit.
    pub(super) const fn is_unlimited(&self) -> bool {
        self.is_unlimited
    }

    /// Stores a value under a key. The key and the value are each passed as a list of slices that
    /// this method concatenates, which saves the caller a copy.
    pub fn put(&mut self, key: &[&[u8]], value: &[&[u8]], expires_at: Option<Timestamp>) {
        if let Some(expires_at) = expires_at {
            self.encoded.push(TAG_PUT_EXPIRING);
            self.encoded.extend_from_slice(&expires_at.as_millis().to_le_bytes());
        } else {
            self.encoded.push(TAG_PUT);
        }
        self.put_pair(key, value);
    }

    /// Removes a key. The key is passed as a list of slices that this method concatenates.
    pub fn delete(&mut self, key: &[&[u8]]) {
        self.encoded.push(TAG_DELETE);
        put_varint(&mut self.encoded, total(key) as u64);
        self.append(key);
        self.count += 1;
    }

    /// Removes all keys from `start`, inclusive, to `end`, exclusive.
    pub fn delete_range(&mut self, start: &[u8], end: &[u8]) {
        self.encoded.push(TAG_DELETE_RANGE);
        self.put_pair(&[start], &[end]);
    }

    /// Advances the engine's clock (the time used for TTL checks) to `now`, unless the clock is
    /// already later. If called several times, the latest timestamp wins. The clock advances
    /// atomically with the whole batch.
    pub fn advance_clock(&mut self, now: Timestamp) {
        let latest = self.clock().max(now);
        self.encoded[..CLOCK_BYTES].copy_from_slice(&latest.as_millis().to_le_bytes());
    }

    /// Returns the time to which the batch advances the engine's TTL clock. `Timestamp::BEGINNING`
    /// leaves the clock unchanged.
    pub fn clock(&self) -> Timestamp {
        let bytes = self.encoded.first_chunk().expect("a batch begins with its clock");
        Timestamp::from_millis(u64::from_le_bytes(*bytes))
    }

    /// Number of operations.
    pub const fn len(&self) -> usize {
        self.count
    }

    /// True if the batch has no operations and does not advance the engine's TTL clock.
    pub fn is_empty(&self) -> bool {
        self.count == 0 && self.clock() == Timestamp::BEGINNING
    }

    /// Encoded size in bytes.
    pub const fn size_bytes(&self) -> usize {
        self.encoded.len()
    }

    /// The operations in order.
    pub fn operations(&self) -> Operations<'_> {
        Operations { cursor: Cursor::new(&self.encoded[CLOCK_BYTES..]) }
    }

    fn put_pair(&mut self, first: &[&[u8]], second: &[&[u8]]) {
        put_varint(&mut self.encoded, total(first) as u64);
        put_varint(&mut self.encoded, total(second) as u64);
        self.append(first);
        self.append(second);
        self.count += 1;
    }

    fn append(&mut self, parts: &[&[u8]]) {
        for part in parts {
            self.encoded.extend_from_slice(part);
        }
    }
}

impl Default for WriteBatch {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for WriteBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WriteBatch")
            .field("clock", &self.clock())
            .field("operations", &self.operations().collect::<Vec<_>>())
            .finish()
    }
}

fn total(parts: &[&[u8]]) -> usize {
    parts.iter().map(|part| part.len()).sum()
}

/// The operations of a batch, in order.
#[derive(Debug, Clone)]
pub struct Operations<'a> {
    cursor: Cursor<'a>,
}

impl<'a> Operations<'a> {
    fn read(&mut self) -> Option<Operation<'a>> {
        match self.cursor.u8()? {
            TAG_PUT => {
                let (key, value) = self.pair()?;
                Some(Operation::Put { key, value, expires_at: None })
            }
            TAG_PUT_EXPIRING => {
                let expires_at = Some(Timestamp::from_millis(self.cursor.u64()?));
                let (key, value) = self.pair()?;
                Some(Operation::Put { key, value, expires_at })
            }
            TAG_DELETE => Some(Operation::Delete { key: self.cursor.slice()? }),
            TAG_DELETE_RANGE => {
                let (start, end) = self.pair()?;
                Some(Operation::DeleteRange { start, end })
            }
            _ => None,
        }
    }

    fn pair(&mut self) -> Option<(&'a [u8], &'a [u8])> {
        let first = usize::try_from(self.cursor.varint()?).ok()?;
        let second = usize::try_from(self.cursor.varint()?).ok()?;
        Some((self.cursor.bytes(first)?, self.cursor.bytes(second)?))
    }
}

impl<'a> Iterator for Operations<'a> {
    type Item = Operation<'a>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.cursor.is_empty() {
            return None;
        }
        Some(self.read().expect("batch was validated when it was built or decoded"))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn operations_come_back_in_order() {
        let mut batch = WriteBatch::new();
        assert!(batch.is_empty());
        batch.put(&[b"a", b"b"], &[b"1", b"2"], None);
        batch.put(&[b"t"], &[b""], Some(Timestamp::from_millis(9)));
        batch.delete(&[b"", b"d"]);
        batch.delete_range(b"x", b"z");
        let expected = [
            Operation::Put { key: b"ab", value: b"12", expires_at: None },
            Operation::Put { key: b"t", value: b"", expires_at: Some(Timestamp::from_millis(9)) },
            Operation::Delete { key: b"d" },
            Operation::DeleteRange { start: b"x", end: b"z" },
        ];
        assert_eq!(batch.operations().collect::<Vec<_>>(), expected);
        assert_eq!(batch.len(), 4);
        assert_eq!(WriteBatch::decode(batch.encoded()), Some(batch));
    }

    #[test]
    fn the_clock_of_a_batch_never_goes_back() {
        let mut batch = WriteBatch::new();
        batch.advance_clock(Timestamp::from_millis(7));
        batch.advance_clock(Timestamp::from_millis(5));
        assert_eq!(batch.clock(), Timestamp::from_millis(7));
        assert!(!batch.is_empty());
        batch.clear();
        assert!(batch.is_empty());
    }

    proptest! {
        #[test]
        fn any_bytes_are_decoded_or_refused(bytes: Vec<u8>) {
            if let Some(batch) = WriteBatch::decode(&bytes) {
                prop_assert_eq!(batch.operations().count(), batch.len());
            }
        }
    }
}
