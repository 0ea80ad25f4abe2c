//! An append-only map from small integers to values, whose reads are lock-free and return borrows.
//!
//! The map is a segmented array: each segment is twice as large as the previous one, and is allocated
//! on first use, so values never move. Its size is proportional to the largest key.

use std::sync::OnceLock;

/// Segment `n` holds the 2^n keys from 2^n - 1.
const SEGMENTS: usize = 32;

/// One value for each generation of shards.
pub(crate) type PerGeneration<T> = AppendOnlyMap<T>;

/// Maps each key below `u32::MAX` to a value that is set at most once.
pub(crate) struct AppendOnlyMap<T> {
    segments: [OnceLock<Box<[OnceLock<T>]>>; SEGMENTS],
}

impl<T> Default for AppendOnlyMap<T> {
    fn default() -> Self {
        Self { segments: Default::default() }
    }
}

impl<T> AppendOnlyMap<T> {
    #[inline]
    pub(crate) fn get(&self, key: u32) -> Option<&T> {
        let (segment, offset) = locate(key)?;
        self.segments[segment].get()?[offset].get()
    }

    /// Returns the value of `key`, after inserting it if necessary. The key must not come from an
    /// untrusted source, because it determines the size of an allocation.
    pub(crate) fn get_or_init(&self, key: u32, init: impl FnOnce() -> T) -> &T {
        let (segment, offset) = locate(key).expect("the key is below u32::MAX");
        let allocate = || std::iter::repeat_with(OnceLock::new).take(1 << segment).collect();
        self.segments[segment].get_or_init(allocate)[offset].get_or_init(init)
    }

    /// Returns the values in the order of their keys.
    pub(crate) fn values(&self) -> impl Iterator<Item = &T> {
        self.segments.iter().filter_map(OnceLock::get).flatten().filter_map(OnceLock::get)
    }
}

/// Returns the segment of `key`, and its offset in that segment.
#[inline]
fn locate(key: u32) -> Option<(usize, usize)> {
    let number = key.checked_add(1)?;
    let segment = number.ilog2();
    Some((segment as usize, (number - (1 << segment)) as usize))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_set_once_and_never_move() {
        let map = AppendOnlyMap::default();
        let first = map.get_or_init(3, || 3);
        for key in (0..1_000).step_by(3).rev() {
            map.get_or_init(key, || key);
        }

        assert!(std::ptr::eq(first, map.get_or_init(3, || 4)));
        assert!(map.values().copied().eq((0..1_000).step_by(3)));
        for key in (0..2_100_u32).chain([u32::MAX - 1, u32::MAX]) {
            let is_present = key < 1_000 && key.is_multiple_of(3);
            assert_eq!(map.get(key), is_present.then_some(&key));
        }
    }
}
