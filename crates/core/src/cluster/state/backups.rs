//! The backups that a cluster makes of itself: when, which ones stay, and how the last one went.

use serde::{Deserialize, Serialize};

use super::{ClusterState, TransitionError, UnknownFields, refuse};
use crate::util::time::Timestamp;

/// Least and most seconds between two backups: a minute and 31 days.
const EVERY_SECONDS: std::ops::RangeInclusive<u32> = 60..=31 * 24 * 3_600;

/// The backups to keep. A backup stays if any of the rules keeps it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetentionPolicy {
    /// So many of the newest.
    pub last: u32,
    /// The newest of so many hours that have backups.
    pub hourly: u32,
    /// The newest of so many days that have backups.
    pub daily: u32,
    /// The newest of so many weeks that have backups.
    pub weekly: u32,
}

/// See the [module](self).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupPlan {
    /// Seconds from one to the next, counted from 1970.
    pub every_seconds: u32,
    /// Those that stay. All do if no rule is set.
    pub keep: RetentionPolicy,
    /// The beginning of the newest one that was finished, in milliseconds since 1970; 0: none was.
    #[serde(default)]
    pub made_ms: u64,
    /// The time that it took, in milliseconds.
    #[serde(default)]
    pub took_ms: u64,
    /// Bytes that it added to the place.
    #[serde(default)]
    pub added_bytes: u64,
    /// The number of those that failed.
    #[serde(default)]
    pub failures: u64,
    /// The failure of the last one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
    /// See [`UnknownFields`].
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// A backup that was finished.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CompletedBackup {
    /// Its beginning, in milliseconds since 1970.
    pub begun_ms: u64,
    /// The time that it took, in milliseconds.
    pub took_ms: u64,
    /// Bytes that it added to the place.
    pub added_bytes: u64,
}

impl BackupPlan {
    /// Returns the beginning of the newest one that was finished, if there is one.
    pub fn made(&self) -> Option<Timestamp> {
        (self.made_ms > 0).then(|| Timestamp::from_millis(self.made_ms))
    }

    /// Returns true if a backup is to be made at `now_ms`.
    pub fn is_due(&self, now_ms: u64) -> bool {
        let every_ms = u64::from(self.every_seconds.max(1)) * 1_000;
        self.made_ms / every_ms < now_ms / every_ms
    }
}

impl ClusterState {
    /// Has the cluster back itself up every so many seconds; 0: no longer.
    ///
    /// # Errors
    ///
    /// When the time is out of range.
    pub fn schedule_backups(
        &mut self,
        every_seconds: u32,
        keep: RetentionPolicy,
    ) -> Result<(), TransitionError> {
        if every_seconds == 0 {
            self.backups = None;
            return Ok(());
        }
        if !EVERY_SECONDS.contains(&every_seconds) {
            return refuse(format!(
                "a backup every {every_seconds} seconds: it is {} to {}, or 0 for none",
                EVERY_SECONDS.start(),
                EVERY_SECONDS.end()
            ));
        }
        let backups = self.backups.get_or_insert_default();
        (backups.every_seconds, backups.keep) = (every_seconds, keep);
        Ok(())
    }

    /// Notes a new backup, or that there is none, and what went wrong. The schedule may be gone.
    pub fn note_backup(&mut self, made: Option<CompletedBackup>, trouble: Option<String>) {
        let Some(backups) = &mut self.backups else { return };
        match made {
            Some(made) if made.begun_ms > backups.made_ms => {
                let CompletedBackup { begun_ms, took_ms, added_bytes } = made;
                backups.made_ms = begun_ms;
                (backups.took_ms, backups.added_bytes) = (took_ms, added_bytes);
            }
            // Another leader has made a newer one.
            Some(_) => {}
            None => backups.failures += 1,
        }
        backups.trouble = trouble;
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::founded;
    use super::*;

    #[test]
    fn backup_is_due_once_in_each_interval() {
        let mut state = founded(&["n1"]);
        let keep = RetentionPolicy { daily: 7, ..RetentionPolicy::default() };
        for refused in [59, u32::MAX] {
            state.schedule_backups(refused, keep).expect_err("out of range");
        }
        state.schedule_backups(60, keep).expect("in range");
        let is_due = |state: &ClusterState, now| state.backups.as_ref().map(|it| it.is_due(now));
        assert_eq!(is_due(&state, 600_000), Some(true));
        state.note_backup(None, Some("no such bucket".to_owned()));
        assert_eq!(is_due(&state, 600_001), Some(true), "it failed");
        let made = |begun_ms| Some(CompletedBackup { begun_ms, took_ms: 5, added_bytes: 7 });
        state.note_backup(made(600_001), None);
        assert_eq!(is_due(&state, 659_999), Some(false));
        assert_eq!(is_due(&state, 660_000), Some(true));
        let known = state.backups.clone().expect("it has a schedule");
        assert_eq!((known.took_ms, known.added_bytes, known.failures), (5, 7, 1));
        let read = ClusterState::from_json(&state.to_json()).expect("it is one");
        assert_eq!(read, state);
        state.schedule_backups(0, keep).expect("it ends");
        state.note_backup(made(1), None);
        assert_eq!(state.backups, None);
    }
}
