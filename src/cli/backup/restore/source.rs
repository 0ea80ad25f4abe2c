//! Selects the backup or restore point to restore. Older data than the newest needs an explicit choice.

use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

use kvstore_backup::points::{DataVersion, PointIndex, PointName, RestoreTime, format_time};
use kvstore_backup::{
    self as backup, BackupListing, BackupManifest, BackupTarget, Progress, VerifiedBackup,
};
use kvstore_core::access::Document;
use kvstore_storage::util::time::{Clock as _, SystemClock};
use kvstore_tools::error::{Error, Result};
use kvstore_tools::output::print_message;
use serde_json::{Value, json};

use crate::backup::points::duration;

/// A warning is printed if the newest point is this much older than the requested time.
const STALE_MS: u64 = 30_000;

/// A backup, or a restore point and the backup on which it is based.
pub(super) struct RestoreSource {
    pub(super) backup: String,
    point: Option<(PointIndex, PointName)>,
}

impl RestoreSource {
    pub(super) const fn backup(name: String) -> Self {
        Self { backup: name, point: None }
    }

    async fn point(target: &BackupTarget, index: PointIndex, point: PointName) -> Result<Self> {
        let base = index.base_of(target, point).await?;
        if let Some(error) = &base.corruption {
            print_message(&format!(
                "warning: the schedule is read from the earlier backup {}: {}",
                base.name(),
                error.message()
            ));
        }
        Ok(Self { backup: base.name().to_owned(), point: Some((index, point)) })
    }

    /// Selects the backup or point with the newest data, among the clusters whose ids start with
    /// `cluster`.
    pub(super) async fn newest(target: &BackupTarget, cluster: Option<&str>) -> Result<Self> {
        let listings = backup::list(target).await?;
        let Some((listing, manifest)) =
            newest_backup(target, &listings, cluster.unwrap_or_default())?
        else {
            reject_unreadable(listings.iter())?;
            let of_cluster = cluster.map_or_default(|id| format!(" of cluster {id:?}"));
            return Err(Error::Failed(format!(
                "FAILED_PRECONDITION: {} has no backups{of_cluster}",
                target.show("")
            )));
        };

        let index = PointIndex::of_cluster(target, manifest.cluster).await?;
        let history = index.select_history(target, RestoreTime::Latest, None).await?;
        let latest = history.latest(target, SystemClock.now().as_millis()).await?;
        let point = latest.filter(|point| point.follows(manifest)).map(|point| point.name());

        // An unreadable backup does not matter if it ended before the newest readable one began, or
        // if the point is based on it. Both times are compared, because either clock may be wrong.
        // Equal times prove nothing, because buckets list whole seconds.
        let began = UNIX_EPOCH + Duration::from_millis(manifest.made_ms);
        let base = match point {
            Some(point) => index.recorded_base(target, point).await?,
            None => None,
        };
        reject_unreadable(listings.iter().filter(|other| {
            other.written >= began.min(listing.written) && Some(&other.name) != base.as_ref()
        }))?;

        match point {
            Some(point) => Self::point(target, index, point).await,
            None => Ok(Self::backup(listing.name.clone())),
        }
    }

    /// Warns if a backup is newer than this point, which the operator has chosen with `--at latest`.
    pub(super) async fn warn_of_newer_data(&self, target: &BackupTarget) {
        match self.describe_newer_data(target).await {
            Ok(None) => {}
            Ok(Some(newer)) => print_message(&format!("warning: {newer}")),
            Err(error) => print_message(&format!("warning: cannot check for newer data: {error}")),
        }
    }

    async fn describe_newer_data(&self, target: &BackupTarget) -> Result<Option<String>> {
        let cluster = backup::read_manifest(target, &self.backup).await?.cluster;
        let newest = Self::newest(target, Some(&cluster.to_string())).await?;

        // A running cluster may have written another point since this one was selected.
        let (Some((_, point)), None) = (&self.point, &newest.point) else { return Ok(None) };

        let made_ms = backup::read_manifest(target, &newest.backup).await?.made_ms;
        Ok(Some(format!(
            "the backup {} is {} than this point; to restore it, replace --at latest with --newest",
            newest.backup,
            newer_by(made_ms, point.time_ms)
        )))
    }

    /// Selects the point for `time`, among the clusters whose ids start with `cluster`.
    pub(super) async fn at(
        target: &BackupTarget,
        time: RestoreTime,
        cluster: Option<&str>,
        history: Option<&str>,
    ) -> Result<Self> {
        let mut indexes = PointIndex::list(target, None).await?;
        indexes.retain(|index| index.cluster.to_string().starts_with(cluster.unwrap_or_default()));

        let place = target.show("");
        let problem = match (indexes.len(), cluster) {
            (1, _) => None,
            (0, None) => Some(format!(
                "{place} has no restore points; enable them with `kvstore backup schedule --continuous 7d`, or choose a backup with --name"
            )),
            (0, Some(id)) => Some(format!(
                "{place} has no restore points of cluster {id:?}; see `kvstore backup list TARGET`"
            )),
            (clusters, _) => Some(format!(
                "{place} has restore points of {clusters} clusters; select one with --cluster (see `kvstore backup list TARGET`)"
            )),
        };
        if let Some(problem) = problem {
            return Err(Error::Failed(format!("FAILED_PRECONDITION: {problem}")));
        }

        let index = indexes.remove(0);
        let history = index.select_history(target, time, history).await?;

        let now_ms = SystemClock.now().as_millis();
        let point = match time {
            RestoreTime::At(time_ms) => history.select(time_ms, now_ms)?,
            RestoreTime::Latest => {
                let message = "FAILED_PRECONDITION: no restore point is restorable, because continuous backup has not completed its first backup";
                let latest = history.latest(target, now_ms).await?;
                latest.ok_or_else(|| Error::Failed(message.to_owned()))?.name()
            }
        };
        if let RestoreTime::At(time_ms) = time
            && history.is_newest(point, now_ms)
            && time_ms > point.time_ms + STALE_MS
        {
            print_message(&format!(
                "the newest restore point is {} older than the requested time; either nothing changed in between, or those changes have not been archived",
                duration(time_ms - point.time_ms)
            ));
        }

        Self::point(target, index, point).await
    }

    /// Returns the backup's manifest. Its users are those of the restore point, if there is one.
    pub(super) async fn manifest(&self, target: &BackupTarget) -> Result<BackupManifest> {
        let mut manifest = backup::read_manifest(target, &self.backup).await?;
        let Some((index, point)) = &self.point else { return Ok(manifest) };

        match index.users_at(target, *point).await? {
            Some(users) => manifest.users = Some(users).filter(|it| *it != Document::default()),
            None if manifest.users.is_some() => print_message(&format!(
                "warning: an earlier release wrote this point, so the users are those of the backup {}; repeat later revocations",
                self.backup
            )),
            None => {}
        }
        Ok(manifest)
    }

    /// Returns the options of `backup restore` that select this source.
    pub(super) fn options(&self) -> String {
        match &self.point {
            Some((index, point)) => {
                format!("--at {} --cluster {}", format_time(point.time_ms), index.cluster)
            }
            None => format!("--name {}", self.backup),
        }
    }

    /// Verifies all files, and opens them.
    pub(super) async fn open(
        &self,
        target: &BackupTarget,
        progress: &dyn Progress,
    ) -> Result<VerifiedBackup> {
        let Some((index, point)) = &self.point else {
            return Ok(VerifiedBackup::open(target, &self.backup, progress).await?);
        };

        let (verified, base) = index.open(target, *point, progress).await?;
        if let Some(error) = &base.corruption {
            print_message(&format!(
                "warning: the point's backup is corrupt, so the same keys are restored from the earlier backup {} and the changes since: {}",
                base.name(),
                error.message()
            ));
        }
        Ok(verified)
    }

    /// Returns the noun for this source in messages.
    pub(super) const fn kind(&self) -> &'static str {
        if self.point.is_some() { "restore point" } else { "backup" }
    }

    /// Returns the JSON fields that identify the source.
    pub(super) fn describe(&self) -> Value {
        let mut object = json!({ "name": self.backup });
        if let Some((_, point)) = &self.point {
            object["point"] = format_time(point.time_ms).into();
            object["pointMs"] = point.time_ms.into();
        }
        object
    }
}

/// Returns the backup with the newest data, among the clusters whose ids start with `cluster`.
fn newest_backup<'a>(
    target: &BackupTarget,
    listings: &'a [BackupListing],
    cluster: &str,
) -> Result<Option<(&'a BackupListing, &'a BackupManifest)>> {
    let readable = listings.iter().filter_map(|it| Some((it, it.contents.as_ref().ok()?)));
    let mut backups: Vec<_> = readable.collect();
    backups.retain(|(_, manifest)| manifest.cluster.to_string().starts_with(cluster));

    let clusters: BTreeSet<_> = backups.iter().map(|(_, manifest)| manifest.cluster).collect();
    if clusters.len() > 1 {
        return Err(Error::Failed(format!(
            "FAILED_PRECONDITION: {} has backups of {} clusters; select one with --cluster (see `kvstore backup list TARGET`)",
            target.show(""),
            clusters.len()
        )));
    }
    Ok(backups.into_iter().max_by_key(|(_, it)| (DataVersion::of_backup(it), it.made_ms)))
}

/// Fails if the manifest of one of `candidates` is unreadable, so that only the operator can choose
/// data that may be older.
fn reject_unreadable<'a>(mut candidates: impl Iterator<Item = &'a BackupListing>) -> Result<()> {
    match candidates.find_map(|it| Some((&it.name, it.contents.as_ref().err()?))) {
        Some((name, error)) => Err(Error::Failed(format!(
            "{error}; the backup {name} may have the newest data, so to restore other data, choose it with --name or --at (see `kvstore backup list TARGET`)"
        ))),
        None => Ok(()),
    }
}

/// Describes how much newer some data is. After a clock was set back, the times cannot show that.
fn newer_by(newer_ms: u64, older_ms: u64) -> String {
    let difference = newer_ms.checked_sub(older_ms);
    difference.map_or_else(|| "newer".to_owned(), |millis| format!("{} newer", duration(millis)))
}
