//! Applies the retention policy: deletes old backups, and then the files that no backup references.
//!
//! Manifests are deleted first, so an interrupted prune leaves unreferenced files but never a
//! broken backup. Files are deleted only while no backup is running (`claim`), and only if kvstore
//! wrote them (`ownership`). A backup that a retained restore point needs is always kept.

#[cfg(test)]
mod foreign_file_tests;
#[cfg(test)]
mod full_target_tests;
#[cfg(test)]
mod shared_target_tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kvstore_core::cluster::RetentionPolicy;
use kvstore_core::error::{Error, Reason, Result};
use serde::Serialize;
use uuid::Uuid;

use super::claim::{Claim, ClaimKind};
use super::manifest::{BackupManifest, path_of};
use super::ownership::{is_checkpoint_file, is_table};
use super::points::PointIndex;
use super::prepared::{BackupListing, list};
use super::target::BackupTarget;

/// Maximum files per delete batch.
const FILES_MAX: usize = 1_000;

const HOUR_MS: u64 = 3_600_000;

/// The result of [`prune`].
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct PruneSummary {
    /// The retained backups, oldest first.
    pub kept: Vec<String>,
    /// The removed backups.
    pub removed: Vec<String>,
    /// The number of removed files.
    pub files: u64,
    /// The total size of the removed files.
    pub bytes: u64,
    /// True if file removal was left to the next prune, because a backup is running.
    pub postponed: bool,
}

/// What a prune keeps.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Retention {
    /// Without any rule, all backups are kept.
    pub backups: RetentionPolicy,
    /// The period of restore points to keep. With `None`, all are kept.
    pub points: Option<Duration>,
    /// True for the rules of a schedule, which apply only to scheduled backups.
    pub is_schedule: bool,
}

impl Retention {
    pub(super) fn has_rules(self) -> bool {
        self.backups != RetentionPolicy::default() || self.points.is_some()
    }

    /// Returns the names of the backups to retain. `backups` are those of one cluster, oldest first.
    fn select<'a>(self, backups: &[(&'a str, &BackupManifest)]) -> BTreeSet<&'a str> {
        let choose_among = |is_candidate: fn(&BackupManifest) -> bool| {
            let candidates = backups.iter().filter(|(_, manifest)| is_candidate(manifest));
            let times: Vec<_> = candidates.map(|(name, it)| (*name, it.made_ms)).collect();
            choose(self.backups, &times)
        };
        if !self.is_schedule {
            return choose_among(|_| true);
        }

        // Release 0.2.0 did not record who started a backup, so its backups count as manual.
        let manual = backups.iter().filter(|(_, manifest)| manifest.scheduled != Some(true));
        let mut kept: BTreeSet<_> = manual.map(|(name, _)| *name).collect();
        kept.extend(choose_among(|it| it.scheduled == Some(true)));
        // An extra backup must not shorten the life of a regular one.
        kept.extend(choose_among(|it| it.scheduled == Some(true) && !it.out_of_turn));
        kept
    }
}

impl From<RetentionPolicy> for Retention {
    fn from(backups: RetentionPolicy) -> Self {
        Self { backups, ..Self::default() }
    }
}

/// The result of [`prune_cluster`].
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct PruneReport {
    #[serde(flatten)]
    pub summary: PruneSummary,
    /// The number of removed restore points.
    pub removed_points: u64,
}

/// What one pass of a prune removes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Pass {
    /// Nothing.
    DryRun,
    /// Manifests and restore points, which is safe while a backup is running.
    KeepFiles,
    /// Unreferenced files too. This needs a claim, and no backup may be running.
    Complete,
}

/// Returns the names of the backups to retain. `backups` are those of one cluster, oldest first.
fn choose<'a>(keep: RetentionPolicy, backups: &[(&'a str, u64)]) -> BTreeSet<&'a str> {
    // 1970 began on a Thursday, and weeks begin on Mondays. All times are UTC.
    let week = |ms: u64| (ms / HOUR_MS / 24 + 3) / 7;
    let rules: [(u32, &dyn Fn(u64) -> u64); 3] = [
        (keep.hourly, &|ms| ms / HOUR_MS),
        (keep.daily, &|ms| ms / HOUR_MS / 24),
        (keep.weekly, &week),
    ];
    let newest = backups.iter().rev();
    let mut kept: BTreeSet<_> =
        newest.clone().take(keep.last as usize).map(|(name, _)| *name).collect();
    for (count, period) in rules {
        let mut periods = BTreeSet::new();
        for (name, made_ms) in newest.clone() {
            if periods.len() == count as usize {
                break;
            }
            if periods.insert(period(*made_ms)) {
                kept.insert(*name);
            }
        }
    }
    kept
}

/// Removes the backups that the policy `keep` does not retain, and all unreferenced files. With
/// `dry_run`, only reports what would be removed. The policy applies separately to each cluster that
/// has backups in the target.
///
/// # Errors
///
/// Any error from the target. INVALID_REQUEST if the policy retains nothing. CORRUPTION if a
/// manifest is corrupt, because it could reference any file.
pub async fn prune(
    place: &BackupTarget,
    keep: RetentionPolicy,
    dry_run: bool,
) -> Result<PruneSummary> {
    Ok(prune_cluster(place, None, keep.into(), dry_run).await?.summary)
}

/// Like [`prune`], but if a `cluster` is given, retains all backups of the other clusters.
pub async fn prune_cluster(
    place: &BackupTarget,
    cluster: Option<Uuid>,
    keep: Retention,
    dry_run: bool,
) -> Result<PruneReport> {
    if !keep.has_rules() {
        let message =
            "the retention policy must keep at least one backup, for example with keep-last 1";
        return Err(Error::new(Reason::InvalidRequest, message));
    }
    if dry_run {
        return prune_now(place, cluster, keep, Pass::DryRun).await;
    }

    match Claim::new(place, ClaimKind::Prune).await {
        Ok(claim) => prune_with_claim(place, cluster, keep, claim).await,
        // Any error may mean a full target, because object stores have no common status for it.
        Err(_) => Box::pin(prune_full_target(place, cluster, keep)).await,
    }
}

/// Frees space for the claim by removing what needs no claim, and then prunes as usual.
async fn prune_full_target(
    place: &BackupTarget,
    cluster: Option<Uuid>,
    keep: Retention,
) -> Result<PruneReport> {
    let first = prune_now(place, cluster, keep, Pass::KeepFiles).await?;
    let claim = Claim::new(place, ClaimKind::Prune).await.map_err(|error| {
        let message = format!(
            "{}; the prune removed what had expired (backups: {}, restore points: {}), but needs this claim file to remove SSTables safely; if the target is full, free space for one file or keep fewer backups, and prune again",
            error.message(),
            first.summary.removed.len(),
            first.removed_points
        );
        Error::new(error.reason(), message)
    })?;

    let mut report = prune_with_claim(place, cluster, keep, claim).await?;
    report.removed_points += first.removed_points;
    report.summary.files += first.summary.files;
    report.summary.bytes += first.summary.bytes;
    report.summary.removed.splice(..0, first.summary.removed);
    Ok(report)
}

/// Prunes while holding `claim`, and then releases the claim.
async fn prune_with_claim(
    place: &BackupTarget,
    cluster: Option<Uuid>,
    keep: Retention,
    claim: Claim,
) -> Result<PruneReport> {
    let prune = async {
        // Check the claim files before listing the manifests. A backup whose claim is not found
        // here has either finished, or will wait until this prune releases its own claim.
        let is_backup_running = claim.sees(place, ClaimKind::Create).await?;
        let pass = if is_backup_running { Pass::KeepFiles } else { Pass::Complete };
        prune_now(place, cluster, keep, pass).await
    };

    let pruned = claim.keep(place, Box::pin(prune)).await;
    claim.end(place).await;
    pruned
}

/// Runs one pass of a prune.
async fn prune_now(
    place: &BackupTarget,
    cluster: Option<Uuid>,
    keep: Retention,
    pass: Pass,
) -> Result<PruneReport> {
    let dry_run = pass == Pass::DryRun;
    let postponed = pass == Pass::KeepFiles;

    let mut contents = BTreeMap::new();
    let mut clusters: BTreeMap<Uuid, Vec<(&str, &BackupManifest)>> = BTreeMap::new();
    let found = list(place).await?;
    for BackupListing { name, contents: listed, .. } in &found {
        let listed = listed.as_ref().map_err(|error| {
            let message = format!(
                "nothing was removed, because the backup {name} may need any file: {error}"
            );
            Error::new(error.reason(), message)
        })?;
        clusters.entry(listed.cluster).or_default().push((name.as_str(), listed));
        contents.insert(name.as_str(), listed);
    }

    let mut kept: BTreeSet<&str> = BTreeSet::new();
    for (id, backups) in &clusters {
        let has_rules = keep.backups != RetentionPolicy::default();
        if has_rules && cluster.is_none_or(|cluster| cluster == *id) {
            kept.extend(keep.select(backups));
        } else {
            kept.extend(backups.iter().map(|(name, _)| *name));
        }

        let (newest, _) = backups.last().expect("a listed cluster has a backup");
        assert!(kept.contains(*newest), "every rule keeps a cluster's newest backup");
    }

    // List the points after the backups, so that the anchor of every listed backup is known. Remove
    // them before the backups, so that no point outlives its base.
    let mut report = PruneReport::default();
    for index in PointIndex::list(place, cluster).await? {
        let retained = index.retained(keep.points, index.head_ms(place).await?);
        let is_base = |manifest: &BackupManifest| {
            manifest.cluster == index.cluster
                && manifest.anchor.is_some_and(|it| retained.needs(it))
        };
        kept.extend(
            contents.iter().filter(|(_, manifest)| is_base(manifest)).map(|(name, _)| *name),
        );

        if keep.points.is_some() {
            let removed = index.prune(place, &retained, dry_run).await?;
            report.removed_points += removed.points;
            report.summary.files += removed.files;
            report.summary.bytes += removed.bytes;
        }
    }

    let names = found.iter().map(|found| found.name.as_str());
    if !dry_run {
        let expired: Vec<_> = names.clone().filter(|name| !kept.contains(name)).collect();
        // Log first, because a removal that fails may still have deleted some backups.
        for name in &expired {
            tracing::info!(name, "removing a backup that the retention policy does not keep");
        }

        // A backup that the bucket's retention policy protects keeps its files.
        let manifests: Vec<_> = expired.iter().map(|name| path_of(name)).collect();
        let locked = place.remove_unlocked(&manifests).await?;
        kept.extend(expired.into_iter().filter(|name| locked.contains(&path_of(name))));
    }
    let (stay, go) = names.map(str::to_owned).partition(|name| kept.contains(name.as_str()));
    report.summary = PruneSummary { kept: stay, removed: go, postponed, ..report.summary };
    if postponed {
        return Ok(report);
    }

    let (needed, released): (BTreeMap<_, _>, BTreeMap<_, _>) =
        contents.into_iter().partition(|(name, _)| kept.contains(name));
    let unneeded = unneeded(place, &paths(&needed), &paths(&released)).await?;
    report.summary.files += unneeded.len() as u64;
    report.summary.bytes += unneeded.values().sum::<u64>();
    if !dry_run {
        let sizes = unneeded;
        let unneeded: Vec<_> = sizes.keys().cloned().collect();
        for files in unneeded.chunks(FILES_MAX) {
            for locked in place.remove_unlocked(files).await? {
                report.summary.files -= 1;
                report.summary.bytes -= sizes[&locked];
            }
            // Yield so that the claim can be renewed, because deleting from a local directory never
            // yields on its own.
            tokio::task::yield_now().await;
        }
        place.tidy(&unneeded);
    }
    Ok(report)
}

/// Returns the paths of all files that the manifests of `backups` list.
fn paths(backups: &BTreeMap<&str, &BackupManifest>) -> BTreeSet<String> {
    let mut paths = BTreeSet::new();
    for (name, contents) in backups {
        for shard in &contents.shards {
            paths.extend(shard.files.iter().map(|file| file.path(name, shard.shard)));
        }
    }
    paths
}

/// Returns the files that can be deleted, with their sizes. These are the files of the removed
/// backups (`released`) and the leftovers of interrupted commands. Files in `needed` and files that
/// kvstore did not write are excluded.
async fn unneeded(
    place: &BackupTarget,
    needed: &BTreeSet<String>,
    released: &BTreeSet<String>,
) -> Result<BTreeMap<String, u64>> {
    let mut files = place.list("tables").await?;
    files.extend(place.list("backups").await?);
    let mut unneeded = BTreeMap::new();
    for (path, stored) in files.into_iter().filter(|(path, _)| !needed.contains(path)) {
        if released.contains(&path) || is_table(&path) || is_checkpoint_file(place, &path).await? {
            unneeded.insert(path, stored.bytes);
        }
    }
    Ok(unneeded)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::manifest::{ManifestFile, ManifestShard};

    /// Applies `keep` to backups made every six hours for 30 days, and returns the retained ones.
    fn kept(keep: RetentionPolicy) -> Vec<u64> {
        let names: Vec<_> = (0..120_u64).map(|number| number.to_string()).collect();
        let made =
            names.iter().zip(0..).map(|(name, number)| (name.as_str(), number * 6 * HOUR_MS));
        let kept = choose(keep, &made.collect::<Vec<_>>());
        let mut kept: Vec<_> = kept.iter().map(|name| name.parse().expect("a number")).collect();
        kept.sort_unstable();
        kept
    }

    #[test]
    fn each_rule_keeps_the_newest_of_its_periods() {
        let none = RetentionPolicy::default();
        assert_eq!(kept(RetentionPolicy { last: 2, ..none }), [118, 119]);
        assert_eq!(kept(RetentionPolicy { hourly: 2, ..none }), [118, 119]);
        assert_eq!(kept(RetentionPolicy { daily: 3, ..none }), [111, 115, 119]);
        // Day 29 is a Friday. The Sundays before it are the days 24 and 17.
        assert_eq!(kept(RetentionPolicy { weekly: 3, ..none }), [71, 99, 119]);
        assert_eq!(
            kept(RetentionPolicy { last: 2, daily: 2, weekly: 2, ..none }),
            [99, 115, 118, 119]
        );
        assert_eq!(kept(RetentionPolicy { weekly: 99, ..none }).len(), 5);
        assert_eq!(kept(RetentionPolicy { last: 999, ..none }).len(), 120);
    }

    #[test]
    fn schedule_keeps_manual_backups_and_extra_backups_displace_no_regular_one() {
        let manifests = [
            ("release-0.2.0", None, false),
            ("expired", Some(true), false),
            ("old-extra", Some(true), true),
            ("regular", Some(true), false),
            ("extra", Some(true), true),
            ("manual", Some(false), false),
        ]
        .map(|(name, scheduled, out_of_turn)| {
            let source = (Uuid::nil(), "lsm".to_owned());
            let mut manifest = BackupManifest::new(source, 1, true, None, Vec::new());
            manifest.scheduled = scheduled;
            manifest.out_of_turn = out_of_turn;
            (name, manifest)
        });
        let backups: Vec<_> = manifests.iter().map(|(name, manifest)| (*name, manifest)).collect();

        let keep = Retention::from(RetentionPolicy { last: 1, ..RetentionPolicy::default() });
        assert_eq!(keep.select(&backups), ["manual"].into());
        let kept = Retention { is_schedule: true, ..keep }.select(&backups);
        assert_eq!(kept, ["release-0.2.0", "regular", "extra", "manual"].into());
    }

    /// Stores a backup with one table of its own, and one that it shares with others.
    pub(super) async fn store(place: &BackupTarget, name: &str, number: u64) {
        store_for(Uuid::nil(), place, name, number).await;
    }

    pub(super) async fn store_for(cluster: Uuid, place: &BackupTarget, name: &str, number: u64) {
        let table = |uid| ManifestFile { name: format!("{uid}.sst"), bytes: 8, uid: Some(uid) };
        let own = ManifestFile { name: "checkpoint".to_owned(), bytes: 8, uid: None };
        let shard = ManifestShard {
            shard: 0,
            node: "n1".to_owned(),
            keys: 1,
            last_version: 1,
            now_ms: 1,
            files: vec![table(0), table(number), own],
        };
        for file in &shard.files {
            place.write(&file.path(name, 0), b"kvLSMchk").await.expect("writes");
        }
        let from = (cluster, "lsm".to_owned());
        let listed = BackupManifest::new(from, number, true, None, vec![shard]);
        place.write(&path_of(name), &listed.encode()).await.expect("writes");
    }

    async fn files(place: &BackupTarget) -> usize {
        let tables = place.list("tables").await.expect("lists").len();
        tables + place.list("backups").await.expect("lists").len()
    }

    #[tokio::test]
    async fn prune_removes_old_backups_and_only_their_files() {
        let place = BackupTarget::in_memory(Arc::default(), None).await.expect("opens");
        for (name, number) in [("a", 1), ("b", 2), ("c", 3)] {
            store(&place, name, number).await;
        }
        let keep = RetentionPolicy { last: 1, ..RetentionPolicy::default() };
        let all = files(&place).await;
        let told = prune(&place, keep, true).await.expect("the dry run succeeds");
        assert_eq!(files(&place).await, all);
        let pruned = prune(&place, keep, false).await.expect("prunes");
        assert_eq!(pruned, told);
        assert!(pruned.kept == ["c"] && pruned.removed == ["a", "b"], "{pruned:?}");
        // Each of the two removed backups had one unshared table and one checkpoint file.
        assert_eq!((pruned.files, files(&place).await), (4, all - 6));
        assert!(place.list("running").await.expect("lists").is_empty());
        let nothing =
            prune(&place, RetentionPolicy::default(), false).await.expect_err("is refused");
        assert!(nothing.message().contains("keep-last"), "{nothing}");
    }

    #[tokio::test]
    async fn files_stay_while_a_backup_is_made() {
        let place = BackupTarget::in_memory(Arc::default(), None).await.expect("opens");
        store(&place, "a", 1).await;
        store(&place, "b", 2).await;
        let keep = RetentionPolicy { last: 1, ..RetentionPolicy::default() };
        let creates = Claim::new(&place, ClaimKind::Create).await.expect("writes");
        let pruned = prune(&place, keep, false).await.expect("prunes");
        assert!(pruned.postponed && pruned.files == 0 && pruned.removed == ["a"], "{pruned:?}");
        assert_eq!(place.list("tables").await.expect("lists").len(), 3);
        creates.end(&place).await;
        let pruned = prune(&place, keep, false).await.expect("prunes");
        assert_eq!((pruned.postponed, pruned.files), (false, 2));
    }

    #[tokio::test(start_paused = true)]
    async fn backup_waits_for_a_prune() {
        let place = BackupTarget::in_memory(Arc::default(), None).await.expect("opens");
        let prunes = Claim::new(&place, ClaimKind::Prune).await.expect("writes");
        let creates = Claim::new(&place, ClaimKind::Create).await.expect("writes");
        let mut waits = std::pin::pin!(creates.wait_for_prune(&place));
        let minute = std::time::Duration::from_mins(1);
        assert!(tokio::time::timeout(minute, &mut waits).await.is_err(), "it still waits");
        prunes.end(&place).await;
        waits.await.expect("the prune has ended");
    }

    #[tokio::test]
    async fn corrupt_manifest_prevents_any_removal() {
        let place = BackupTarget::in_memory(Arc::default(), None).await.expect("opens");
        store(&place, "a", 1).await;
        store(&place, "b", 2).await;
        place.write("backups/c.json", b"{").await.expect("writes");
        let all = files(&place).await;
        let keep = RetentionPolicy { last: 1, ..RetentionPolicy::default() };
        let error = prune(&place, keep, false).await.expect_err("it may need any file");
        assert!(error.message().contains("c.json"), "{error}");
        assert_eq!(files(&place).await, all);
    }
}
