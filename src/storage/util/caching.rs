//! Keeps background reads out of the block cache, like RocksDB's `fill_cache = false`.
//!
//! A pass over a whole replica reads each block once. Caching those blocks would grow the process
//! by up to the cache's capacity, for data that no client has requested.

use std::cell::Cell;

thread_local! {
    static FILLS_CACHE: Cell<bool> = const { Cell::new(true) };
}

/// Restores the thread's previous setting when dropped, even after a panic.
struct RestoreSetting(bool);

impl Drop for RestoreSetting {
    fn drop(&mut self) {
        FILLS_CACHE.set(self.0);
    }
}

/// Runs `read` without adding data blocks to an LSM engine's block cache. It still uses the blocks
/// that are cached, and still caches filters and indexes. Other engines are unaffected.
///
/// A scan reads blocks as it advances, so `read` must both open and consume its scans.
pub fn without_caching<T>(read: impl FnOnce() -> T) -> T {
    let _restore = RestoreSetting(FILLS_CACHE.replace(false));
    read()
}

/// Returns false within [`without_caching`].
pub(crate) fn fills_cache() -> bool {
    FILLS_CACHE.get()
}
