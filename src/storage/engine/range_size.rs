//! The estimated size of a key range, and an estimator for engines that keep no statistics.
//!
//! The estimator treats the keys as a trie, and samples it level by level, as in Knuth's estimate
//! of the size of a search tree. Small subtrees are counted. Of the large subtrees, only a few are
//! expanded, and they stand for the others.

use super::{Direction, KeyRange, Reader, Result};

/// A subtree with at least this many entries is large.
const LARGE_ENTRIES: u64 = 48;

/// Maximum number of large subtrees that are expanded on each level.
const SAMPLE_SUBTREES: usize = 8;

/// No further level is expanded after this many entries or bytes have been read.
const READ_MAX: RangeSize = RangeSize { entries: 100_000, bytes: 256 << 20 };

/// The estimated size of a key range.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RangeSize {
    /// Number of entries.
    pub entries: u64,
    /// Bytes of keys and values as stored, which may be compressed.
    pub bytes: u64,
}

impl RangeSize {
    pub(super) const fn of_entry(key: &[u8], value: &[u8]) -> Self {
        Self { entries: 1, bytes: (key.len() + value.len()) as u64 }
    }

    pub(super) const fn add(&mut self, other: Self) {
        self.entries = self.entries.saturating_add(other.entries);
        self.bytes = self.bytes.saturating_add(other.bytes);
    }

    /// Extrapolates from the size of `sampled` parts to the size of `total` parts.
    pub(super) fn scaled(self, sampled: usize, total: usize) -> Self {
        let scale = |value: u64| value.saturating_mul(total as u64) / sampled.max(1) as u64;
        Self { entries: scale(self.entries), bytes: scale(self.bytes) }
    }
}

/// Returns up to `count` evenly spaced items.
pub(super) fn sample<T>(items: &[T], count: usize) -> impl ExactSizeIterator<Item = &T> {
    let count = count.min(items.len());
    (0..count).map(move |index| &items[(2 * index + 1) * items.len() / (2 * count)])
}

/// The keys from `start` to the exclusive `end`, and the size of the first few.
struct Subtree {
    start: Vec<u8>,
    end: Option<Vec<u8>>,
    counted: RangeSize,
}

/// Estimates the size of `range` with a bounded number of short scans.
pub(super) fn estimate<R: Reader + ?Sized>(reader: &R, range: KeyRange<'_>) -> Result<RangeSize> {
    let mut subtrees = children(reader, range)?;
    let mut read = RangeSize::default();
    let mut levels = Vec::new();
    while !subtrees.is_empty() {
        for subtree in &subtrees {
            read.add(subtree.counted);
        }
        let may_expand = read.entries < READ_MAX.entries && read.bytes < READ_MAX.bytes;

        let mut counted = RangeSize::default();
        let mut large = Vec::new();
        for subtree in std::mem::take(&mut subtrees) {
            if may_expand && subtree.counted.entries >= LARGE_ENTRIES {
                large.push(subtree);
            } else {
                counted.add(subtree.counted);
            }
        }

        for Subtree { start, end, .. } in sample(&large, SAMPLE_SUBTREES) {
            subtrees.extend(children(reader, KeyRange::new(start, end.as_deref()))?);
        }
        levels.push((counted, large.len()));
    }

    let mut size = RangeSize::default();
    for (counted, large) in levels.into_iter().rev() {
        size = size.scaled(large.min(SAMPLE_SUBTREES), large);
        size.add(counted);
    }
    Ok(size)
}

/// Divides `range` by the first byte in which its keys differ.
fn children<R: Reader + ?Sized>(reader: &R, range: KeyRange<'_>) -> Result<Vec<Subtree>> {
    let first_key = |range: KeyRange<'_>, direction| -> Result<_> {
        Ok(reader.scan(range, direction)?.next()?.map(|entry| entry.key.to_vec()))
    };
    let Some(first) = first_key(range, Direction::Forward)? else { return Ok(Vec::new()) };
    let Some(last) = first_key(range, Direction::Reverse)? else { return Ok(Vec::new()) };
    let shared = first.iter().zip(&last).take_while(|(a, b)| a == b).count();
    let prefix = &last[..shared];

    let mut children = Vec::new();
    let mut next = Some(first);
    while let Some(start) = next.take() {
        let next_byte = start.get(shared).map_or(Some(0), |byte| byte.checked_add(1));
        let sibling = next_byte.map(|byte| [prefix, &[byte]].concat()).filter(|key| *key <= last);
        if let Some(sibling) = &sibling {
            // Concurrent writes may have added keys after `last`, which lack the prefix.
            let rest = KeyRange::new(sibling, range.end);
            next = first_key(rest, Direction::Forward)?.filter(|key| *key <= last);
        }

        let end = sibling.or_else(|| range.end.map(<[u8]>::to_vec));
        let mut scan = reader.scan(KeyRange::new(&start, end.as_deref()), Direction::Forward)?;
        let mut counted = RangeSize::default();
        while counted.entries < LARGE_ENTRIES
            && let Some(entry) = scan.next()?
        {
            counted.add(RangeSize::of_entry(entry.key, entry.value));
        }
        children.push(Subtree { start, end, counted });
    }
    Ok(children)
}
