//! The command that maintains a shard's change log, from which watches are served.

use crate::types::Key;

/// Trims or initializes a shard's change log. The first such command starts the change log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ChangeLogUpdate {
    /// The sequence number of the oldest change to keep.
    pub from: u64,
    /// Keys with a TTL that were written before the change log started.
    pub expiring: Vec<Key>,
    /// True if this update completes the list of `expiring` keys, which may span several updates.
    pub is_whole: bool,
}

impl ChangeLogUpdate {
    /// Returns the total size of the keys.
    pub fn size_bytes(&self) -> usize {
        self.expiring.iter().map(|key| key.as_bytes().len()).sum()
    }
}
