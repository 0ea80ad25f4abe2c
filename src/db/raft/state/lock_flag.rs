//! A flag that lets reads skip their search for transaction locks while a shard has none.
//!
//! The flag works like a sequence lock: it is a counter that is odd while the engine may contain
//! locks. A boolean would not be enough, because a transaction can prepare and finish between two
//! loads, and a read in between would overlook its locks.

use std::sync::atomic::{AtomicU64, Ordering};

/// Whether a replica's engine may contain transaction locks. Only the applying task changes it.
pub(crate) struct LockFlag(AtomicU64);

impl LockFlag {
    pub(super) fn new(has_locks: bool) -> Self {
        Self(AtomicU64::new(has_locks.into()))
    }

    pub(super) fn is_set(&self) -> bool {
        !self.0.load(Ordering::SeqCst).is_multiple_of(2)
    }

    /// Must be called before a new state, which `has_locks` or not, becomes readable.
    pub(super) fn before_write(&self, has_locks: bool) {
        if has_locks {
            self.0.fetch_or(1, Ordering::SeqCst);
        }
    }

    /// Must be called after that state has become readable.
    pub(super) fn after_write(&self, has_locks: bool) {
        debug_assert!(!has_locks || self.is_set(), "the flag is set before a lock is readable");
        if !has_locks && self.is_set() {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Runs `read`. Also returns true if the engine may have contained a lock at any time meanwhile.
    #[inline]
    pub(crate) fn during<T>(&self, read: impl FnOnce() -> T) -> (T, bool) {
        let before = self.0.load(Ordering::SeqCst);
        let result = read();
        let after = self.0.load(Ordering::SeqCst);
        (result, before != after || !before.is_multiple_of(2))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_that_is_taken_and_released_during_a_read_is_reported() {
        let flag = LockFlag::new(false);
        let is_reported = |writes: &[bool]| {
            let apply = || {
                for &has_locks in writes {
                    flag.before_write(has_locks);
                    flag.after_write(has_locks);
                }
            };
            flag.during(apply).1
        };

        assert!(is_reported(&[true, true, false]));
        assert!(!is_reported(&[false]));
        assert!(is_reported(&[true]));
        assert!(is_reported(&[]));
    }
}
