//! Builds data blocks. The [`block`](super::block) module documents the format and reads it.
//!
//! Keys are prefix-compressed in fixed-size groups called bundles. Each bundle is encoded as soon
//! as it is full, so computing the block's size only requires sizing the last, unfinished bundle.
//! This lets the table builder close a block just below its target size.

use std::cmp::{max, min};

use super::block::{EXPIRY_BYTES, MASK_FINGERPRINTS, TRAILER_BYTES, fingerprint};
use super::format::{HUGE_BLOCK_BYTES, SEAL_BYTES};
use crate::engine::lsm::key::{InternalEntry, KeyHash, Kind, common_prefix};

/// Largest offset that is stored in two bytes.
const NARROW_MAX: usize = u16::MAX as usize;

/// A block is tombstone-dense if it has this many tombstones, or if tombstones make up half of its
/// bytes (Pebble's rule). Skipping them dominates the cost of reading the live entries, so such
/// blocks should be compacted early.
const DENSE_TOMBSTONES: usize = 100;

/// Collects the entries of one data block. Reused from block to block.
pub(crate) struct BlockBuilder {
    bundle_entries: usize,
    fingerprinted: bool,
    /// The prefix-compressed keys. Each group of keys is stored as its shared prefix, followed by
    /// each key's suffix.
    keys: Vec<u8>,
    /// Ends of prefixes and suffixes within `keys`.
    key_ends: Vec<u32>,
    values: Vec<u8>,
    value_ends: Vec<u32>,
    ordinals: Vec<u64>,
    fingerprints: Vec<u8>,
    /// The full keys of the unfinished prefix-compression group, which is not encoded yet.
    open: Vec<u8>,
    open_ends: Vec<usize>,
    /// Length of the prefix that all keys in `open` share.
    open_prefix: usize,
    ordinal_min: u64,
    ordinal_max: u64,
    tombstones: usize,
    tombstone_bytes: usize,
    raw_bytes: usize,
}

impl BlockBuilder {
    /// Creates an empty builder. `bundle_entries` must be a power of two up to 128.
    pub(crate) fn new(bundle_entries: usize, fingerprinted: bool) -> Self {
        assert!(
            bundle_entries.is_power_of_two() && bundle_entries <= 128,
            "bundle size must be a power of two up to 128, got {bundle_entries}"
        );
        Self {
            bundle_entries,
            fingerprinted,
            keys: Vec::new(),
            key_ends: Vec::new(),
            values: Vec::new(),
            value_ends: Vec::new(),
            ordinals: Vec::new(),
            fingerprints: Vec::new(),
            open: Vec::new(),
            open_ends: Vec::new(),
            open_prefix: 0,
            ordinal_min: u64::MAX,
            ordinal_max: 0,
            tombstones: 0,
            tombstone_bytes: 0,
            raw_bytes: 0,
        }
    }

    /// Number of entries.
    pub(crate) const fn len(&self) -> usize {
        self.ordinals.len()
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.ordinals.is_empty()
    }

    /// True if the block is tombstone-dense.
    pub(crate) const fn is_dense(&self) -> bool {
        self.tombstones >= DENSE_TOMBSTONES
            || (self.tombstones > 0 && self.tombstone_bytes * 2 >= self.raw_bytes)
    }

    /// Returns the current encoded size of the block.
    pub(crate) fn size_bytes(&self) -> usize {
        let open = self.open.len() - self.open_ends.len().saturating_sub(1) * self.open_prefix;
        let keys = self.keys.len() + if self.open_ends.is_empty() { 0 } else { open };
        let width = ordinal_width(self.ordinal_min, self.ordinal_max);
        self.size_of(self.len(), keys, self.values.len(), width)
    }

    /// Returns the encoded size that the block would have after adding `entry`.
    pub(crate) fn size_with(&self, entry: &InternalEntry<'_>) -> usize {
        let packed = entry.ordinal().packed();
        let width = ordinal_width(min(self.ordinal_min, packed), max(self.ordinal_max, packed));
        let shared = match self.open_ends.len() {
            0 => entry.key.len(),
            _ => min(self.open_prefix, common_prefix(self.first_open(), entry.key)),
        };
        // The keys that are not encoded yet will store their common prefix only once, so count the
        // prefix only once.
        let open = self.open.len() + entry.key.len() - self.open_ends.len() * shared;
        let expiry = if entry.kind == Kind::PutTtl { EXPIRY_BYTES } else { 0 };
        let values = self.values.len() + expiry + entry.value.len();
        self.size_of(self.len() + 1, self.keys.len() + open, values, width)
    }

    const fn size_of(&self, count: usize, keys: usize, values: usize, width: usize) -> usize {
        let ends = count + count.div_ceil(self.bundle_entries) + count;
        let fingerprints = if self.fingerprinted { count } else { 0 };
        keys + values
            + count * width
            + ends * offset_width(keys, values)
            + fingerprints
            + TRAILER_BYTES
    }

    /// Adds an entry. The caller must add entries in order.
    pub(crate) fn add(&mut self, entry: &InternalEntry<'_>, hash: KeyHash) {
        if self.open_ends.is_empty() {
            self.open_prefix = entry.key.len();
        } else {
            let shared = common_prefix(self.first_open(), entry.key);
            self.open_prefix = min(self.open_prefix, shared);
        }
        self.open.extend_from_slice(entry.key);
        self.open_ends.push(self.open.len());

        if entry.value.len() > HUGE_BLOCK_BYTES {
            self.values.reserve_exact(self.size_with(entry) + SEAL_BYTES);
        }
        if let Some(expires_at) = entry.expires_at {
            self.values.extend_from_slice(&expires_at.as_millis().to_le_bytes());
        }
        self.values.extend_from_slice(entry.value);
        self.value_ends.push(offset(self.values.len()));

        let packed = entry.ordinal().packed();
        self.ordinal_min = min(self.ordinal_min, packed);
        self.ordinal_max = max(self.ordinal_max, packed);
        self.ordinals.push(packed);

        if self.fingerprinted {
            self.fingerprints.push(fingerprint(hash));
        }
        self.count(entry);
        if self.open_ends.len() == self.bundle_entries {
            self.close_bundle();
        }
    }

    fn count(&mut self, entry: &InternalEntry<'_>) {
        let bytes = entry.key.len() + entry.value.len();
        self.raw_bytes += bytes;
        if entry.kind == Kind::Delete {
            self.tombstones += 1;
            self.tombstone_bytes += bytes;
        }
    }

    /// Appends the block's payload to `out` and resets the builder.
    pub(crate) fn finish(&mut self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.values);
        self.finish_after_values(self.values.len(), out);
    }

    /// As [`Self::finish`] if the block is huge, but returns the payload without copying the value.
    pub(crate) fn finish_if_huge(&mut self) -> Option<Vec<u8>> {
        (self.values.len() > HUGE_BLOCK_BYTES).then(|| {
            let mut payload = std::mem::take(&mut self.values);
            self.finish_after_values(payload.len(), &mut payload);
            payload
        })
    }

    fn finish_after_values(&mut self, value_bytes: usize, out: &mut Vec<u8>) {
        assert!(!self.is_empty(), "a data block holds at least one entry");
        self.close_bundle();
        out.extend_from_slice(&self.keys);
        let ordinal_width = ordinal_width(self.ordinal_min, self.ordinal_max);
        for packed in &self.ordinals {
            let delta = (packed - self.ordinal_min).to_le_bytes();
            out.extend_from_slice(&delta[..ordinal_width]);
        }
        let offset_width = offset_width(self.keys.len(), value_bytes);
        for end in self.key_ends.iter().chain(&self.value_ends) {
            out.extend_from_slice(&end.to_le_bytes()[..offset_width]);
        }
        out.extend_from_slice(&self.fingerprints);

        out.extend_from_slice(&self.ordinal_min.to_le_bytes());
        for number in [self.len(), value_bytes, self.keys.len()] {
            out.extend_from_slice(&offset(number).to_le_bytes());
        }
        let shift = u8::try_from(self.bundle_entries.trailing_zeros()).expect("at most seven");
        let widths = [offset_width, ordinal_width].map(|width| width.to_le_bytes()[0]);
        let flags = if self.fingerprinted { MASK_FINGERPRINTS } else { 0 };
        out.extend_from_slice(&[shift, widths[0], widths[1], flags]);
        self.clear();
    }

    fn clear(&mut self) {
        self.keys.clear();
        self.key_ends.clear();
        self.values.clear();
        self.value_ends.clear();
        self.ordinals.clear();
        self.fingerprints.clear();
        (self.ordinal_min, self.ordinal_max) = (u64::MAX, 0);
        (self.tombstones, self.tombstone_bytes, self.raw_bytes) = (0, 0, 0);
    }

    fn first_open(&self) -> &[u8] {
        self.open_ends.first().map_or(&[], |&end| &self.open[..end])
    }

    fn close_bundle(&mut self) {
        if self.open_ends.is_empty() {
            return;
        }
        let prefix = self.open_prefix;
        self.keys.extend_from_slice(&self.open[..prefix]);
        self.key_ends.push(offset(self.keys.len()));
        let mut start = 0;
        for &end in &self.open_ends {
            self.keys.extend_from_slice(&self.open[start + prefix..end]);
            self.key_ends.push(offset(self.keys.len()));
            start = end;
        }
        self.open.clear();
        self.open_ends.clear();
    }
}

/// Returns the number of bytes needed to store each entry's packed seqno and kind, as a difference
/// from the block's minimum.
const fn ordinal_width(min: u64, max: u64) -> usize {
    // Saturate, because `min` exceeds `max` in an empty block.
    match max.saturating_sub(min) {
        0 => 0,
        0x01..=0xff => 1,
        0x100..=0xffff => 2,
        0x1_0000..=0xffff_ffff => 4,
        _ => 8,
    }
}

const fn offset_width(keys: usize, values: usize) -> usize {
    if keys <= NARROW_MAX && values <= NARROW_MAX { 2 } else { 4 }
}

fn offset(value: usize) -> u32 {
    u32::try_from(value).expect("a block is far smaller than 4 GiB")
}
