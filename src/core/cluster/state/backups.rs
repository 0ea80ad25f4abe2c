//! Scheduled backups: the interval, the retention policy and the result of the last backup. They
//! are part of the cluster state, so they survive leader changes.

use kvstore_storage::util::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::{ClusterState, TransitionError, UnknownFields, refuse};

/// The allowed backup interval in seconds: one minute to 31 days.
const EVERY_SECONDS: std::ops::RangeInclusive<u32> = 60..=31 * 24 * 3_600;

/// The backups to keep. A backup stays if any of the rules keeps it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetentionPolicy {
    /// Keeps this many of the most recent backups.
    pub last: u32,
    /// Keeps the newest backup of each hour for this many hours. Hours without a backup do not
    /// count.
    pub hourly: u32,
    /// Keeps the newest backup of each day for this many days. Days without a backup do not count.
    pub daily: u32,
    /// Keeps the newest backup of each week for this many weeks. Weeks without a backup do not
    /// count.
    pub weekly: u32,
}

/// The backup schedule and the status of the latest scheduled backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupPlan {
    /// The backup interval in seconds. Intervals are aligned to the Unix epoch.
    pub every_seconds: u32,
    /// The retention policy. If no rule is set, all backups are kept.
    pub keep: RetentionPolicy,
    /// The start time of the latest completed backup in milliseconds since the Unix epoch, or 0 if
    /// there is none.
    #[serde(default)]
    pub made_ms: u64,
    /// The duration of the latest completed backup, in milliseconds.
    #[serde(default)]
    pub took_ms: u64,
    /// The bytes that the backup added to the backup target.
    #[serde(default)]
    pub added_bytes: u64,
    /// The number of failed backups.
    #[serde(default)]
    pub failures: u64,
    /// The error of the last backup, if it had one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
    /// See [`UnknownFields`].
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// The statistics of a completed backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CompletedBackup {
    /// The start time, in milliseconds since the Unix epoch.
    pub begun_ms: u64,
    /// The duration, in milliseconds.
    pub took_ms: u64,
    /// The bytes added to the backup target.
    pub added_bytes: u64,
}

impl BackupPlan {
    /// Returns the start time of the latest completed backup, if there is one.
    pub fn made(&self) -> Option<Timestamp> {
        (self.made_ms > 0).then(|| Timestamp::from_millis(self.made_ms))
    }

    /// Returns true if a backup is due at `now_ms`.
    pub fn is_due(&self, now_ms: u64) -> bool {
        let every_ms = u64::from(self.every_seconds.max(1)) * 1_000;
        self.made_ms / every_ms < now_ms / every_ms
    }
}

impl ClusterState {
    /// Schedules a backup every `every_seconds` seconds. 0 disables scheduled backups, and continuous
    /// backup with them.
    ///
    /// # Errors
    ///
    /// Fails if the interval is out of range.
    pub fn schedule_backups(
        &mut self,
        every_seconds: u32,
        keep: RetentionPolicy,
    ) -> Result<(), TransitionError> {
        if every_seconds == 0 {
            self.backups = None;
            self.continuous_backup = None;
            return Ok(());
        }
        if !EVERY_SECONDS.contains(&every_seconds) {
            return refuse(format!(
                "the backup interval is {every_seconds} seconds; it must be {} to {}, or 0 to disable backups",
                EVERY_SECONDS.start(),
                EVERY_SECONDS.end()
            ));
        }
        let backups = self.backups.get_or_insert_default();
        (backups.every_seconds, backups.keep) = (every_seconds, keep);
        Ok(())
    }

    /// Records the result of a scheduled backup: `made` is `None` if it failed, and `trouble` is
    /// its error. Does nothing if the schedule has been removed.
    pub fn note_backup(&mut self, made: Option<CompletedBackup>, trouble: Option<String>) {
        let Some(backups) = &mut self.backups else { return };
        match made {
            Some(made) if made.begun_ms > backups.made_ms => {
                let CompletedBackup { begun_ms, took_ms, added_bytes } = made;
                backups.made_ms = begun_ms;
                (backups.took_ms, backups.added_bytes) = (took_ms, added_bytes);
            }
            // Another leader has already recorded a newer backup.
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
