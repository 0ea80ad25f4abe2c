//! The cluster settings and the backup schedule, as a manifest stores them.

use kvstore_core::cluster::{ClusterState, RetentionPolicy, Settings, TransitionError};
use kvstore_core::error::Reason;
use kvstore_net::proto::admin::{
    BackupSchedule, ClusterSettings, ContinuousBackup, GetClusterSettingsRequest,
    GetContinuousBackupRequest, GetContinuousBackupResponse,
};
use kvstore_net::{Client, Failure};
use serde::{Deserialize, Serialize};

/// The cluster-wide settings at the time of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SavedSettings {
    replication_factor: u32,
    replace_after_seconds: u64,
    moves_max: u32,
    upgrade_by_hand: bool,
    /// The backup interval, or 0 if no backups were scheduled.
    every_seconds: u32,
    keep: RetentionPolicy,
    /// The retention and the interval of restore points in seconds, with continuous backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    continuous: Option<(u32, u32)>,
}

/// Returns the settings and the error of continuous backup.
pub async fn continuous_status(client: &Client) -> Result<GetContinuousBackupResponse, Failure> {
    let request = GetContinuousBackupRequest { settings_only: true, ..Default::default() };

    match client.get_continuous_backup(request).await {
        // Users who may only observe can read the schedule, but not this.
        Err(failure) if failure.reason == Reason::NotAllowed.as_str() => {
            Ok(GetContinuousBackupResponse::default())
        }
        response => response,
    }
}

impl SavedSettings {
    /// Reads the current settings of a cluster.
    pub async fn of_cluster(client: &Client) -> Result<Self, Failure> {
        let settings = client.get_cluster_settings(GetClusterSettingsRequest {}).await?.settings;
        let mut saved = Self::from(settings.unwrap_or_default());

        if saved.every_seconds > 0 {
            let continuous = continuous_status(client).await?.settings;
            saved.continuous = continuous.map(|it| (it.retention_seconds, it.interval_seconds));
        }
        Ok(saved)
    }

    /// Returns the settings of continuous backup, if it was enabled.
    pub fn continuous(&self) -> Option<ContinuousBackup> {
        let mut settings = ContinuousBackup::default();
        (settings.retention_seconds, settings.interval_seconds) = self.continuous?;
        Some(settings)
    }

    /// Returns the backup schedule, if there was one.
    pub fn schedule(&self) -> Option<BackupSchedule> {
        (self.every_seconds > 0).then_some(BackupSchedule {
            every_seconds: self.every_seconds,
            keep_last: self.keep.last,
            keep_hourly: self.keep.hourly,
            keep_daily: self.keep.daily,
            keep_weekly: self.keep.weekly,
        })
    }

    /// Returns the options of `kvstore cluster settings` that change `current` to these settings.
    pub fn differences(&self, current: &Self) -> Vec<String> {
        let current = current.options();
        self.options().into_iter().filter(|option| !current.contains(option)).collect()
    }

    /// Applies these settings to `state`. A failure leaves the earlier steps applied.
    pub fn apply_to(&self, state: &mut ClusterState) -> Result<(), TransitionError> {
        state.set(Settings {
            replication_factor: self.replication_factor,
            replace_after_seconds: self.replace_after_seconds,
            moves_max: self.moves_max,
            upgrade_by_hand: self.upgrade_by_hand,
            ..state.settings.clone()
        })?;

        state.schedule_backups(self.every_seconds, self.keep)?;
        if let Some((retention, interval)) = self.continuous {
            state.enable_continuous_backup(retention, interval)?;
        }
        Ok(())
    }

    /// Returns these settings as options of `kvstore cluster settings`.
    pub fn options(&self) -> [String; 4] {
        let unit = if self.replace_after_seconds == 0 { "" } else { "s" };
        [
            format!("--replication-factor {}", self.replication_factor),
            format!("--replace-after {}{unit}", self.replace_after_seconds),
            format!("--moves {}", self.moves_max),
            format!("--upgrade-by-hand {}", self.upgrade_by_hand),
        ]
    }
}

impl From<ClusterSettings> for SavedSettings {
    fn from(settings: ClusterSettings) -> Self {
        let schedule = settings.backups.unwrap_or_default();
        Self {
            replication_factor: settings.replication_factor,
            replace_after_seconds: settings.replace_after_seconds.into(),
            moves_max: settings.moves_max,
            upgrade_by_hand: settings.upgrade_by_hand,
            every_seconds: schedule.every_seconds,
            keep: RetentionPolicy {
                last: schedule.keep_last,
                hourly: schedule.keep_hourly,
                daily: schedule.keep_daily,
                weekly: schedule.keep_weekly,
            },
            continuous: None,
        }
    }
}

impl From<&ClusterState> for SavedSettings {
    fn from(state: &ClusterState) -> Self {
        let (settings, plan) = (&state.settings, state.backups.clone().unwrap_or_default());
        Self {
            replication_factor: settings.replication_factor,
            replace_after_seconds: settings.replace_after_seconds,
            moves_max: settings.moves_max,
            upgrade_by_hand: settings.upgrade_by_hand,
            every_seconds: plan.every_seconds,
            keep: plan.keep,
            continuous: state
                .continuous_backup()
                .map(|it| (it.retention_seconds, it.interval_seconds)),
        }
    }
}
