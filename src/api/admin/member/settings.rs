//! Converts the cluster-wide settings between the API and the cluster state.

use kvstore_core::cluster::{ClusterState, RetentionPolicy, TransitionError, Zone};
use kvstore_net::proto::admin::{
    BackupSchedule, ClusterSettings, ContinuousBackup, GetClusterSettingsResponse, LeaderZones,
    UpdateClusterSettingsRequest,
};
use prost::Message as _;

use crate::admin::preconditions::revision_of;

/// Applies the settings that are set in `change`, and returns the resulting settings.
pub(super) fn update(
    state: &mut ClusterState,
    change: &UpdateClusterSettingsRequest,
) -> Result<ClusterSettings, TransitionError> {
    let mut settings = state.settings.clone();
    if let Some(replicas) = change.replication_factor {
        settings.replication_factor = replicas;
        state.set_automatic_factor(false);
    }
    if let Some(seconds) = change.replace_after_seconds {
        settings.replace_after_seconds = seconds.into();
    }
    if let Some(moves) = change.moves_max {
        settings.moves_max = moves;
    }
    if let Some(by_hand) = change.upgrade_by_hand {
        settings.upgrade_by_hand = by_hand;
    }
    state.set(settings)?;

    if let Some(list) = &change.leader_zones {
        state.set_leader_zones(list.zones.iter().cloned().map(Zone).collect())?;
    }
    if let Some(backups) = &change.backups {
        let keep = RetentionPolicy {
            last: backups.keep_last,
            hourly: backups.keep_hourly,
            daily: backups.keep_daily,
            weekly: backups.keep_weekly,
        };
        state.schedule_backups(backups.every_seconds, keep)?;
    }
    Ok(describe(state))
}

/// Returns all settings with their revision.
pub(super) fn snapshot(state: &ClusterState) -> GetClusterSettingsResponse {
    let continuous_backup = state.continuous_backup().map(|current| ContinuousBackup {
        retention_seconds: current.retention_seconds,
        interval_seconds: current.interval_seconds,
    });

    let settings = Some(describe(state));
    let values = GetClusterSettingsResponse { settings, continuous_backup, revision: 0 };
    GetClusterSettingsResponse { revision: revision_of(&values.encode_to_vec()), ..values }
}

/// Returns the revision of the settings, which includes those of continuous backup.
pub(in crate::admin) fn revision(state: &ClusterState) -> u64 {
    snapshot(state).revision
}

pub(super) fn describe(state: &ClusterState) -> ClusterSettings {
    let settings = &state.settings;
    let backups = state.backups.as_ref().map(|backups| BackupSchedule {
        every_seconds: backups.every_seconds,
        keep_last: backups.keep.last,
        keep_hourly: backups.keep.hourly,
        keep_daily: backups.keep.daily,
        keep_weekly: backups.keep.weekly,
    });
    let mut leader_zones = LeaderZones::default();
    leader_zones.zones = state.leader_zones().iter().map(|zone| zone.0.clone()).collect();

    ClusterSettings {
        replication_factor: settings.replication_factor,
        replace_after_seconds: u32::try_from(settings.replace_after_seconds).unwrap_or(u32::MAX),
        moves_max: settings.moves_max,
        upgrade_by_hand: settings.upgrade_by_hand,
        backups,
        leader_zones: Some(leader_zones).filter(|list| !list.zones.is_empty()),
    }
}
