//! Decides whether the time since a backup counts against the TTLs that a restore brings back.

use kvstore_storage::util::time::{Clock as _, SystemClock};

use super::VerifiedBackup;

/// How a restore treats remaining TTLs.
#[derive(Debug, Clone, Copy)]
pub struct Aging {
    made_ms: u64,
    /// True if the backup's age is subtracted from each TTL.
    pub(super) is_counted: bool,
}

impl Aging {
    pub const fn new(backup: &VerifiedBackup, is_counted: bool) -> Self {
        Self { made_ms: backup.contents.made_ms, is_counted }
    }

    /// Returns the time since the backup, by this machine's clock.
    pub(super) fn age_ms(self) -> u64 {
        SystemClock.now().as_millis().saturating_sub(self.made_ms)
    }

    /// True if a key that had this remaining TTL in the backup would have expired by now.
    pub(super) fn has_elapsed(self, lives_ms: Option<u64>) -> bool {
        lives_ms.is_some_and(|lives_ms| lives_ms <= self.age_ms())
    }

    /// Returns the remaining TTL to restore, which is at least 1 ms.
    pub(super) fn remaining_ms(self, lives_ms: u64) -> u64 {
        let age_ms = if self.is_counted { self.age_ms() } else { 0 };
        lives_ms.saturating_sub(age_ms).max(1)
    }
}
