//! The part of its past that a shard keeps, for those who watch it.

use crate::types::Key;

/// Changes what a shard keeps of its past. The first one begins its history.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ChangeLogUpdate {
    /// The number of the oldest change to keep.
    pub from: u64,
    /// Keys from before the history that will expire.
    pub expiring: Vec<Key>,
    /// True if all such keys have been named.
    pub is_whole: bool,
}

impl ChangeLogUpdate {
    /// Returns the bytes of its keys.
    pub fn size_bytes(&self) -> usize {
        self.expiring.iter().map(|key| key.as_bytes().len()).sum()
    }
}
