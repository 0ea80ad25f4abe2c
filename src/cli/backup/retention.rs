//! Previews what the nodes may prune after a change of the backup schedule.

use kvstore_backup::continuous_status;
use kvstore_net::Client;
use kvstore_net::proto::admin::{BackupSchedule, ListBackupsRequest, StoredBackup};
use kvstore_tools::error::Result;
use kvstore_tools::output::count;
use serde_json::{Value, json};

use crate::key_history::period;

/// The largest page of backups.
const LISTED_MAX: u32 = 1_000;

/// The existing data that a new schedule no longer retains.
pub(super) struct RetentionLoss {
    /// An upper bound on the number of backups, or `None` if the target cannot be listed.
    backups_max: Option<u64>,
    /// The old and the new retention of restore points in seconds, if it shrinks.
    points: Option<(u32, u32)>,
}

impl RetentionLoss {
    /// `points` is the new retention of restore points, where 0 keeps the existing ones.
    pub(super) async fn preview(
        client: &Client,
        old: &BackupSchedule,
        new: Option<&BackupSchedule>,
        points: Option<u32>,
    ) -> Result<Self> {
        let mut loss = Self { backups_max: Some(0), points: None };
        if let Some(new) = new.filter(|new| keeps_fewer(old, new)) {
            let request = ListBackupsRequest { limit: LISTED_MAX, ..ListBackupsRequest::default() };
            // Every rule keeps the newest backup. Setting the schedule reports a faulty target.
            let kept = u64::from(new.keep_last.max(1));
            let listed = client.list_backups(request).await.ok();
            loss.backups_max = listed.map(|listed| {
                let is_exempt = |it: &&StoredBackup| it.other_cluster || !it.scheduled();
                let exempt = listed.backups.iter().filter(is_exempt).count() as u64;
                listed.total.saturating_sub(exempt + kept)
            });
        }

        if let Some(new) = points.filter(|seconds| *seconds > 0) {
            let old = continuous_status(client).await?.settings.map(|it| it.retention_seconds);
            loss.points = old.filter(|old| *old > new).map(|old| (old, new));
        }
        Ok(loss)
    }

    /// Returns the action to confirm, or `None` if nothing is lost.
    pub(super) fn action(&self) -> Option<String> {
        let backups = match self.backups_max {
            Some(0) => None,
            Some(number) => Some(format!("up to {}", count(number, "backup", "backups"))),
            None => Some("an unknown number of backups".to_owned()),
        };
        let points = self.points.map(|(old, new)| {
            format!("the restore points that are between {} and {} old", period(new), period(old))
        });

        let parts: Vec<_> = backups.into_iter().chain(points).collect();
        (!parts.is_empty()).then(|| format!("let the nodes delete {}", parts.join(" and ")))
    }

    pub(super) fn to_json(&self) -> Value {
        json!({ "backupsMax": self.backups_max, "deletesPoints": self.points.is_some() })
    }
}

/// True if `new` may prune a backup that `old` keeps. A schedule without rules keeps all backups.
fn keeps_fewer(old: &BackupSchedule, new: &BackupSchedule) -> bool {
    let rules = |it: &BackupSchedule| [it.keep_last, it.keep_hourly, it.keep_daily, it.keep_weekly];
    let prunes = |it: &BackupSchedule| it.every_seconds > 0 && rules(it) != [0; 4];
    prunes(new) && (!prunes(old) || rules(new).iter().zip(rules(old)).any(|(new, old)| *new < old))
}
