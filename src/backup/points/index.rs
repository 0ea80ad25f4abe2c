//! The restore points of one cluster, as their file names describe them: which periods can be
//! restored, which point a time selects, and what a prune keeps.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kvstore_core::error::{Error, Reason, Result};
use uuid::Uuid;

use super::format::{DATA, INDEX, PointManifest, PointName, format_time, unless_corrupt};
use super::history::WriterId;
use crate::target::BackupTarget;

/// The interval between the points of an idle cluster.
pub(super) const IDLE_INTERVAL_MS: u64 = 5 * 60_000;

/// How far a point may lie in the future. A later point was written with a wrong clock.
pub(super) const CLOCK_TOLERANCE_MS: u64 = 60_000;

/// The longest period that one point stands for.
pub(super) const COVERED_MS_MAX: u64 = IDLE_INTERVAL_MS + CLOCK_TOLERANCE_MS;

/// Maximum files per delete batch.
const REMOVALS_MAX: usize = 1_000;

/// The time to restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestoreTime {
    /// The last point at or before this time, in milliseconds since the Unix epoch.
    At(u64),
    /// The point with the newest data, whatever its time is.
    Latest,
}

/// A period without a gap. It begins and ends with a restorable point.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Window {
    pub first_ms: u64,
    pub last_ms: u64,
    pub points: u64,
}

/// The restore points of one cluster.
#[derive(Debug, Clone)]
pub struct PointIndex {
    pub cluster: Uuid,
    /// Oldest first.
    pub(super) points: Vec<PointName>,
    /// Those of `points` whose anchor has not been pruned.
    pub(super) restorable: Vec<PointName>,
    /// The history of each writer for which one is recorded.
    pub(super) writers: BTreeMap<WriterId, WriterId>,
}

/// What a prune keeps: for each chain, the time from which its files are needed.
pub(crate) struct RetainedChains(BTreeMap<u64, u64>);

/// The files of restore points that a prune removes.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct RemovedPoints {
    pub(crate) points: u64,
    pub(crate) files: u64,
    pub(crate) bytes: u64,
}

impl PointIndex {
    /// Lists the points of `cluster`, or of all clusters. Clusters without points are omitted.
    pub async fn list(target: &BackupTarget, cluster: Option<Uuid>) -> Result<Vec<Self>> {
        let folder = cluster.map_or_else(|| INDEX.to_owned(), |id| format!("{INDEX}/{id}"));

        let mut clusters = BTreeMap::<Uuid, Vec<PointName>>::new();
        let mut writers = Vec::new();
        for path in target.list(&folder).await?.into_keys() {
            if let Some((cluster, name)) = PointName::of_path(&path) {
                clusters.entry(cluster).or_default().push(name);
            }
            writers.extend(WriterId::of_path(&path));
        }

        let mut indexes = Vec::new();
        for (cluster, points) in clusters {
            let mut index = Self::new(cluster, points);
            for (_, writer) in writers.iter().filter(|it| it.0 == cluster) {
                let history = writer.history(target, cluster).await?;
                index.writers.extend(history.map(|history| (*writer, history)));
            }
            indexes.push(index);
        }
        Ok(indexes)
    }

    /// Lists the points of `cluster`, which may have none.
    pub async fn of_cluster(target: &BackupTarget, cluster: Uuid) -> Result<Self> {
        let index = Self::list(target, Some(cluster)).await?.pop();
        Ok(index.unwrap_or_else(|| Self::new(cluster, Vec::new())))
    }

    /// Returns the newest point, restorable or not, that does not lie in the future.
    pub(super) fn newest(&self, now_ms: u64) -> Option<PointName> {
        last_until(&self.points, now_ms + CLOCK_TOLERANCE_MS)
    }

    fn new(cluster: Uuid, mut points: Vec<PointName>) -> Self {
        points.sort_unstable();
        let times: BTreeSet<_> = points.iter().map(|point| (point.chain, point.time_ms)).collect();

        let has_anchor = |point: &&PointName| times.contains(&(point.chain, point.anchor_ms));
        let restorable = points.iter().filter(has_anchor).copied().collect();
        Self { cluster, points, restorable, writers: BTreeMap::new() }
    }

    /// Returns the restorable periods, ordered by their start.
    pub fn windows(&self) -> Vec<Window> {
        let mut windows = Vec::<Window>::new();
        let mut open = BTreeMap::new();
        for point in &self.points {
            let is_restorable = self.restorable.binary_search(point).is_ok();
            if point.follows_gap || !is_restorable {
                open.remove(&point.chain);
            }
            if !is_restorable {
                continue;
            }

            let position = *open.entry(point.chain).or_insert_with(|| {
                windows.push(Window { first_ms: point.time_ms, last_ms: 0, points: 0 });
                windows.len() - 1
            });
            windows[position].last_ms = point.time_ms;
            windows[position].points += 1;
        }
        windows
    }

    /// Returns why the time before `window` cannot be restored, if its first point records that.
    pub(super) async fn gap_cause(
        &self,
        target: &BackupTarget,
        window: Window,
    ) -> Result<Option<String>> {
        let first = last_until(&self.restorable, window.first_ms).expect("a window of this index");
        let manifest = unless_corrupt(PointManifest::read(target, self.cluster, first).await)?;
        Ok(manifest.and_then(|manifest| manifest.gap_cause))
    }

    /// Selects the last point at or before `time_ms`.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION, with the nearest points, if the time lies in a gap.
    pub fn select(&self, time_ms: u64, now_ms: u64) -> Result<PointName> {
        let before = last_until(&self.restorable, time_ms);

        let in_window = |window: &Window| (window.first_ms..=window.last_ms).contains(&time_ms);
        let is_covered = |point: &PointName| {
            // Even before a gap, a point stands for one interval. The newest point stands for some
            // minutes, because an idle cluster writes few points.
            let is_newest = self.is_newest(*point, now_ms);
            let covered_ms =
                if is_newest { COVERED_MS_MAX } else { point.interval.saturating_mul(1_000) };
            time_ms - point.time_ms <= covered_ms || self.windows().iter().any(in_window)
        };
        if let Some(point) = before.filter(is_covered) {
            return Ok(point);
        }

        let after = self.restorable.iter().find(|point| point.time_ms > time_ms);
        let at = |point: &PointName| format_time(point.time_ms);
        let nearest = match (before.as_ref().map(at), after.map(at)) {
            (Some(before), Some(after)) => format!("the nearest points are {before} and {after}"),
            (Some(before), None) => {
                format!("the newest point is {before}, which --at latest selects")
            }
            (None, Some(after)) => format!("the oldest point is {after}"),
            (None, None) => "continuous backup has not completed its first backup".to_owned(),
        };
        let message = format!("no restore point covers {}; {nearest}", format_time(time_ms));
        Err(Error::new(Reason::FailedPrecondition, message))
    }

    /// True if no later point has been written.
    pub fn is_newest(&self, point: PointName, now_ms: u64) -> bool {
        self.newest(now_ms) == Some(point)
    }

    /// Returns the time of the point that was written last, or `u64::MAX` if that is not recorded.
    pub(crate) async fn head_ms(&self, target: &BackupTarget) -> Result<u64> {
        let head = unless_corrupt(PointName::published_head(target, self.cluster).await)?;
        Ok(head.flatten().map_or(u64::MAX, |head| head.time_ms))
    }

    /// Returns what the points of the last `retention` need, or with `None` what all points need.
    ///
    /// The retention counts archived time, and not time on a clock. Neither a long outage nor a
    /// clock that jumps ahead therefore makes a prune remove all points. It counts back from `head_ms`,
    /// because the newest points are not the last by time after a clock was set back.
    pub(crate) fn retained(&self, retention: Option<Duration>, head_ms: u64) -> RetainedChains {
        let past = &self.restorable[..self.restorable.partition_point(|it| it.time_ms <= head_ms)];
        let cutoff_ms = match retention {
            None => 0,
            Some(Duration::ZERO) => return RetainedChains(BTreeMap::new()),
            Some(retention) => {
                let mut archived = Duration::ZERO;
                let oldest = past.windows(2).rev().find(|pair| {
                    let covered_ms = (pair[1].time_ms - pair[0].time_ms).min(COVERED_MS_MAX);
                    archived += Duration::from_millis(covered_ms);
                    archived >= retention
                });
                oldest.map_or(0, |pair| pair[0].time_ms)
            }
        };

        // A point without a base may be the anchor of a backup that is still running.
        let anchors = self.restorable.iter().map(|point| (point, point.anchor_ms));
        let unbased = self.points.iter().filter(|point| point.anchor_ms == 0);
        let needs = anchors.chain(unbased.map(|point| (point, point.time_ms)));

        let mut chains = BTreeMap::new();
        for (point, from_ms) in needs.filter(|(point, _)| point.time_ms >= cutoff_ms) {
            let earliest = chains.entry(point.chain).or_insert(from_ms);
            *earliest = from_ms.min(*earliest);
        }
        RetainedChains(chains)
    }

    /// Removes the files that `retained` does not need. The oldest manifests go first, so that an
    /// interrupted prune leaves no point that appears restorable but is not.
    pub(crate) async fn prune(
        &self,
        target: &BackupTarget,
        retained: &RetainedChains,
        dry_run: bool,
    ) -> Result<RemovedPoints> {
        let expired = self.points.iter().filter(|point| !retained.needs(**point));
        let mut paths: Vec<_> = expired.map(|point| point.path(self.cluster)).collect();
        let mut removed = RemovedPoints { points: paths.len() as u64, ..RemovedPoints::default() };

        // A segment that is newer than the listing of the points may belong to a new chain.
        let listed_ms = self.points.last().map_or(0, |point| point.time_ms);
        let is_expired = |point: PointName| point.time_ms <= listed_ms && !retained.needs(point);
        for (path, file) in target.list(&format!("{DATA}/{}", self.cluster)).await? {
            if PointName::of_segment_path(&path).is_some_and(is_expired) {
                paths.push(path);
                removed.bytes += file.bytes;
            }
        }

        let (kept, expired): (Vec<_>, Vec<_>) =
            self.points.iter().partition(|it| retained.needs(**it));
        let has_point =
            |points: &[PointName], writer| points.iter().any(|it| it.writer() == writer);
        let unused =
            self.writers.keys().filter(|it| has_point(&expired, **it) && !has_point(&kept, **it));
        paths.extend(unused.map(|writer| writer.path(self.cluster)));
        removed.files = paths.len() as u64;

        for paths in paths.chunks(REMOVALS_MAX).filter(|_| !dry_run) {
            let locked = target.remove_unlocked(paths).await?;
            removed.files -= locked.len() as u64;
            removed.points -= locked.iter().filter_map(|it| PointName::of_path(it)).count() as u64;
            // Let the prune renew its claim, because removing local files never yields.
            tokio::task::yield_now().await;
        }
        Ok(removed)
    }
}

impl RetainedChains {
    /// True if the files of `point`, and the backups that it anchors, are needed.
    pub(crate) fn needs(&self, point: PointName) -> bool {
        self.0.get(&point.chain).is_some_and(|from_ms| point.time_ms >= *from_ms)
    }
}

/// Returns the last of the sorted `points` at or before `time_ms`.
pub(super) fn last_until(points: &[PointName], time_ms: u64) -> Option<PointName> {
    points[..points.partition_point(|point| point.time_ms <= time_ms)].last().copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400;

    /// Builds an index from each point's chain, time and anchor in seconds, and its gap flag.
    fn index(points: &[(u64, u64, u64, bool)]) -> PointIndex {
        let name = |&(chain, time, anchor, follows_gap): &(u64, u64, u64, bool)| PointName {
            time_ms: time * 1_000,
            id: time,
            chain,
            anchor_ms: anchor * 1_000,
            interval: 5,
            follows_gap,
        };
        PointIndex::new(Uuid::nil(), points.iter().map(name).collect())
    }

    fn two_chains() -> PointIndex {
        index(&[
            (1, 10, 0, false),
            (1, 20, 10, false),
            (1, 30, 10, false),
            (1, 100, 10, true),
            (1, 110, 100, false),
            (2, 120, 0, false),
            (2, 130, 120, false),
        ])
    }

    fn kept(index: &PointIndex, retention: Option<u64>) -> Vec<u64> {
        let retained = index.retained(retention.map(Duration::from_secs), u64::MAX);
        index.points.iter().filter(|point| retained.needs(**point)).map(|point| point.id).collect()
    }

    #[test]
    fn gaps_and_new_chains_end_a_window() {
        let windows = two_chains().windows();
        let seconds = windows.iter().map(|it| (it.first_ms / 1_000, it.last_ms / 1_000, it.points));
        assert_eq!(seconds.collect::<Vec<_>>(), [(20, 30, 2), (100, 110, 2), (130, 130, 1)]);
    }

    #[test]
    fn time_selects_the_preceding_point_unless_it_is_in_a_gap() {
        let index = two_chains();
        let at = |seconds: u64| index.select(seconds * 1_000, DAY * 1_000).map(|point| point.id);

        for (seconds, point) in [(20, 20), (29, 20), (35, 30), (109, 100), (130, 130), (400, 130)] {
            assert_eq!(at(seconds).expect("covered"), point);
        }
        for (seconds, nearest) in [
            (19, "oldest point is 1970-01-01T00:00:20.000Z"),
            (36, "are 1970-01-01T00:00:30.000Z and 1970-01-01T00:01:40.000Z"),
            (125, "are 1970-01-01T00:01:50.000Z and 1970-01-01T00:02:10.000Z"),
            (1_000, "newest point is 1970-01-01T00:02:10.000Z"),
        ] {
            let error = at(seconds).expect_err("a gap");
            assert!(error.message().contains(nearest), "{error}");
        }
    }

    #[test]
    fn prune_keeps_the_predecessors_back_to_the_anchor() {
        let index = two_chains();
        assert_eq!(kept(&index, Some(20)), [100, 110, 120, 130]);
        assert_eq!(kept(&index, Some(21)), [10, 20, 30, 100, 110, 120, 130]);
        assert_eq!(kept(&index, None).len(), 7);
        assert!(kept(&index, Some(0)).is_empty());

        let pruned = PointIndex::new(Uuid::nil(), index.points[3..].to_vec());
        assert_eq!(pruned.windows()[0].first_ms, 110_000, "the anchor of 100 is gone");
    }

    #[test]
    fn clock_that_is_set_back_does_not_expire_the_newest_points() {
        let earlier = [(1, DAY, 0, false), (1, DAY + 60, DAY, false), (1, DAY + 120, DAY, false)];
        let index = index(&[&earlier[..], &[(2, 10, 0, false), (2, 20, 10, false)]].concat());

        let retained = index.retained(Some(Duration::from_mins(1)), 30_000);
        assert!(retained.needs(index.points[0]) && retained.needs(index.points[1]));
    }

    #[test]
    fn clock_that_jumps_ahead_neither_expires_nor_hides_points() {
        let year = 365 * DAY;
        let index = index(&[(1, 10, 0, false), (1, 20, 10, false), (1, year, 20, true)]);

        assert_eq!(kept(&index, Some(3_600)), [10, 20, year]);
        assert_eq!(index.select(30_000, 30_000).expect("a point").id, 20);
    }
}
