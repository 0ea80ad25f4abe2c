//! Separates the restore points of a cluster from those of its copies.
//!
//! A copy of a cluster's volumes has the cluster's id, so both write to the same folder. Their points
//! form separate **histories**, like PostgreSQL's timelines. Each point's id names its writer. Once
//! `divergence` has proven that two writers have different data, a small file per writer names the
//! writer's history. A target with one history has no such files.

use std::collections::BTreeMap;

use kvstore_core::error::{Error, Reason, Result};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::format::{
    INDEX, PointManifest, PointName, format_time, is_unusable, read_json, write_json,
};
use super::index::{COVERED_MS_MAX, PointIndex, RestoreTime};
use crate::BackupTarget;

/// Identifies one period in which a node writes restore points. A history has the id of its first
/// writer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct WriterId(u32);

#[derive(Serialize, Deserialize)]
struct WriterRecord {
    history: WriterId,
}

impl WriterId {
    pub(super) const fn of_point_id(id: u64) -> Self {
        Self((id >> 32) as u32)
    }

    /// Returns an id for a point of this writer.
    pub(super) fn point_id(self, random: u64) -> u64 {
        u64::from(self.0) << 32 | random >> 32
    }

    pub(super) fn path(self, cluster: Uuid) -> String {
        format!("{INDEX}/{cluster}/writer-{self}")
    }

    /// Returns `None` unless kvstore would generate exactly this path.
    pub(super) fn of_path(path: &str) -> Option<(Uuid, Self)> {
        let (cluster, id) = path.strip_prefix(INDEX)?.strip_prefix('/')?.split_once("/writer-")?;
        let cluster = Uuid::try_parse(cluster).ok()?;
        let writer = Self(u32::from_str_radix(id, 16).ok()?);
        (writer.path(cluster) == path).then_some((cluster, writer))
    }

    /// Returns this writer's history, if one is recorded.
    pub(super) async fn history(
        self,
        target: &BackupTarget,
        cluster: Uuid,
    ) -> Result<Option<Self>> {
        match read_json::<WriterRecord>(target, &self.path(cluster)).await {
            // A history of its own makes a restore ask, instead of failing or guessing.
            Err(error) if is_unusable(&error) => Ok(Some(self)),
            record => Ok(record?.map(|record| record.history)),
        }
    }

    pub(super) async fn set_history(
        self,
        target: &BackupTarget,
        cluster: Uuid,
        history: Self,
    ) -> Result<()> {
        write_json(target, &self.path(cluster), &WriterRecord { history }).await
    }
}

impl std::fmt::Display for WriterId {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{:08x}", self.0)
    }
}

impl PointIndex {
    /// Returns the points of each recorded history, oldest first.
    pub(super) fn histories(&self) -> BTreeMap<WriterId, Vec<PointName>> {
        let mut histories = BTreeMap::<_, Vec<_>>::new();
        for point in &self.points {
            if let Some(history) = self.writers.get(&point.writer()) {
                histories.entry(*history).or_default().push(*point);
            }
        }
        histories
    }

    /// True if copies of the cluster have written points with different data.
    pub fn has_diverged(&self) -> bool {
        self.histories().len() > 1
    }

    /// Describes each history in one indented line.
    pub async fn describe_histories(&self, target: &BackupTarget) -> String {
        let mut lines = Vec::new();
        for (id, points) in self.histories() {
            let last = *points.last().expect("a history has a point");
            let origin = match PointManifest::read(target, self.cluster, last).await {
                Ok(manifest) => manifest.origin().to_owned(),
                Err(error) => format!("an unknown node ({})", error.message()),
            };
            lines.push(format!(
                "  --history {id}  until {}, by {origin}",
                format_time(last.time_ms)
            ));
        }
        lines.join("\n")
    }

    /// Returns the points of the history `chosen`, or of the only history at `time`. Use the result only
    /// to select a point, because it lacks the predecessors that the histories share.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION, with all histories, if `chosen` is unknown or a choice is needed.
    pub async fn select_history(
        &self,
        target: &BackupTarget,
        time: RestoreTime,
        chosen: Option<&str>,
    ) -> Result<Self> {
        let mut histories = self.histories();
        if chosen.is_none() && histories.len() < 2 {
            return Ok(self.clone());
        }

        histories.retain(|id, points| match (chosen, time) {
            (Some(chosen), _) => id.to_string() == chosen,
            (None, RestoreTime::Latest) => true,
            (None, RestoreTime::At(time_ms)) => points.iter().any(|point| {
                time_ms.checked_sub(point.time_ms).is_some_and(|age| age <= COVERED_MS_MAX)
            }),
        });

        let problem = match (histories.len(), chosen) {
            // The time precedes the divergence, or lies in a gap.
            (0, None) => return Ok(self.clone()),
            (1, _) => {
                let (_, points) = histories.pop_first().expect("one history");
                let mut history = Self { points, ..self.clone() };
                history.restorable.retain(|point| history.points.binary_search(point).is_ok());
                return Ok(history);
            }
            (_, Some(_)) if !self.has_diverged() => "only one history; omit --history".to_owned(),
            (_, Some(id)) => {
                format!(
                    "no history {id:?}; choose one of:\n{}",
                    self.describe_histories(target).await
                )
            }
            (count, None) => format!(
                "{count} histories with different data, because a copy or an older state of the cluster has written restore points; choose one:\n{}",
                self.describe_histories(target).await
            ),
        };
        Err(Error::new(Reason::FailedPrecondition, format!("{} has {problem}", target.show(""))))
    }
}
