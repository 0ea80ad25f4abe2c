//! The settings of continuous backup. Its progress is recorded in the backup target instead, so that
//! restore points cause no writes to the meta group.

use std::ops::RangeInclusive;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{ClusterState, TransitionError, UnknownFields, refuse};

/// The allowed retention in seconds: one minute to 366 days.
const RETENTION_SECONDS: RangeInclusive<u32> = 60..=366 * 24 * 3_600;

/// The allowed interval between restore points, in seconds.
const INTERVAL_SECONDS: RangeInclusive<u32> = 1..=300;

/// Maximum number of retained restore points, because a listing holds their names in memory.
const POINTS_MAX: u32 = 300_000;

/// Maximum length of a stored error, in characters.
const ERROR_MAX: usize = 500;

/// The settings of continuous backup, and its current problem.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContinuousBackup {
    /// How long restore points are kept.
    pub retention_seconds: u32,
    /// The interval between restore points.
    pub interval_seconds: u32,
    /// The reason why no restore points are being written.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    #[serde(flatten)]
    unknown: UnknownFields,
}

impl ContinuousBackup {
    /// Checks that the settings are within their limits.
    ///
    /// # Errors
    ///
    /// Names the limit that is exceeded.
    pub fn validate(retention_seconds: u32, interval_seconds: u32) -> Result<(), TransitionError> {
        for (name, seconds, range) in [
            ("retention of", retention_seconds, RETENTION_SECONDS),
            ("interval between", interval_seconds, INTERVAL_SECONDS),
        ] {
            if !range.contains(&seconds) {
                return refuse(format!(
                    "the {name} restore points is {seconds} seconds; it must be {} to {}",
                    range.start(),
                    range.end()
                ));
            }
        }
        let points = retention_seconds / interval_seconds;
        if points > POINTS_MAX {
            return refuse(format!(
                "these settings keep {points} restore points, but the limit is {POINTS_MAX}; shorten the retention, or use an interval of at least {} seconds",
                retention_seconds.div_ceil(POINTS_MAX)
            ));
        }
        Ok(())
    }

    /// Returns how long restore points are kept.
    pub fn retention(&self) -> Duration {
        Duration::from_secs(self.retention_seconds.into())
    }

    /// Returns the interval between restore points.
    pub fn interval(&self) -> Duration {
        Duration::from_secs(self.interval_seconds.into())
    }
}

impl ClusterState {
    /// Returns the settings of continuous backup, if it is enabled.
    pub const fn continuous_backup(&self) -> Option<&ContinuousBackup> {
        self.continuous_backup.as_ref()
    }

    /// Enables continuous backup, or changes its settings.
    ///
    /// # Errors
    ///
    /// Fails without a backup schedule, or if a setting is out of range.
    pub fn enable_continuous_backup(
        &mut self,
        retention_seconds: u32,
        interval_seconds: u32,
    ) -> Result<(), TransitionError> {
        ContinuousBackup::validate(retention_seconds, interval_seconds)?;
        if self.backups.is_none() {
            return refuse(
                "continuous backup needs scheduled backups; add --every to `kvstore backup schedule`"
                    .to_owned(),
            );
        }

        let earlier = self.continuous_backup.take();
        let (error, unknown) = earlier.map_or_default(|it| (it.error, it.unknown));
        self.continuous_backup =
            Some(ContinuousBackup { retention_seconds, interval_seconds, error, unknown });
        Ok(())
    }

    /// Disables continuous backup. Idempotent.
    pub fn disable_continuous_backup(&mut self) {
        self.continuous_backup = None;
    }

    /// Records why no restore points are being written, or that they are written again.
    pub fn set_archiver_error(&mut self, error: Option<&str>) {
        if let Some(settings) = &mut self.continuous_backup {
            settings.error = error.map(|error| error.chars().take(ERROR_MAX).collect());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::RetentionPolicy;
    use super::super::tests::founded;
    use super::*;

    #[test]
    fn continuous_backup_needs_a_schedule_and_ends_with_it() {
        let mut state = founded(&["n1"]);
        let error = state.enable_continuous_backup(3_600, 10).expect_err("no schedule");
        assert!(error.0.contains("--every"), "{error}");

        state.schedule_backups(60, RetentionPolicy::default()).expect("in range");
        state.enable_continuous_backup(3_600, 10).expect("in range");
        assert_eq!(ClusterState::from_json(&state.to_json()), Ok(state.clone()));

        state.schedule_backups(0, RetentionPolicy::default()).expect("disables");
        assert_eq!(state.continuous_backup(), None);
    }

    #[test]
    fn invalid_settings_are_rejected() {
        let mut state = founded(&["n1"]);
        state.schedule_backups(60, RetentionPolicy::default()).expect("in range");

        for (retention, interval) in [(59, 10), (u32::MAX, 300), (60, 0), (600, 301)] {
            state.enable_continuous_backup(retention, interval).expect_err("out of range");
        }
        let error = state.enable_continuous_backup(7 * 86_400, 1).expect_err("too many points");
        assert!(error.0.contains("at least 3 seconds"), "{error}");

        assert_eq!(state.continuous_backup(), None);
    }
}
