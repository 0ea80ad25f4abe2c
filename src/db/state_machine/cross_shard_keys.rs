//! The keys that an entry writes for cross-shard transactions (`raft/state/recent_txns.rs`).

use kvstore_core::types::Key;

/// The estimated memory of a listed key, without its text.
const KEY_OVERHEAD_BYTES: usize = 64;

/// A list of keys that stops growing at [`Self::BYTES_MAX`].
#[derive(Default)]
pub(crate) struct CrossShardKeys {
    keys: Vec<Key>,
    bytes: usize,
}

impl CrossShardKeys {
    pub(crate) const BYTES_MAX: usize = 32 << 10;

    pub(crate) fn add(&mut self, key: &Key) {
        self.bytes += key.as_bytes().len() + KEY_OVERHEAD_BYTES;
        if self.bytes <= Self::BYTES_MAX {
            self.keys.push(key.clone());
        }
    }

    /// Returns the keys, or `None` if there were too many.
    pub(crate) fn listed(&self) -> Option<&[Key]> {
        (self.bytes <= Self::BYTES_MAX).then_some(&self.keys)
    }

    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }
}
