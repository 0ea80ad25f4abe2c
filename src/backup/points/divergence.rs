//! Detects restore points that a copy of this cluster has written, and records both histories.
//!
//! Every point of this cluster is a prefix of its change logs, whichever leader wrote the point. A
//! point that contradicts a later snapshot therefore proves a divergence, and neither elections nor
//! wrong clocks can cause a false report.
//!
//! Writers find each other through the file `head`. In every round, each writer reads the file and
//! then replaces it, so a change between two rounds shows that another writer is running.

use kvstore_core::cluster::SwitchRecord;
use kvstore_core::error::Result;
use kvstore_core::types::ShardId;
use kvstore_db::shard::export::{ExportOutcome, ExportRequest, ROLLED_BACK};
use tokio::time::Instant;
use uuid::Uuid;

use super::format::{PointManifest, PointName, PointShard, unless_corrupt};
use super::history::WriterId;
use super::index::{PointIndex, last_until};
use super::latest::DataVersion;
use super::retired_keys::LogTail;
use super::snapshot::{PointSnapshot, Reads};
use crate::BackupTarget;

/// A writer's knowledge of the other writers.
pub(super) struct DivergenceDetector {
    pub(super) writer: WriterId,
    reads: Reads,
    target: BackupTarget,
    cluster: Uuid,
    /// The last point of another writer that is known not to be foreign.
    accepted: Option<PointName>,
    /// The head that this writer has published, unless another writer has replaced it.
    published: Option<PointName>,
    /// True once this writer has found a foreign point.
    pub(super) has_diverged: bool,
    /// When a running copy was last seen, and its node.
    pub(super) running_copy: Option<(Instant, String)>,
}

/// How a point relates to this cluster's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Ancestry {
    Foreign,
    /// The change logs no longer reach back to the point.
    Unknown,
    Ancestor,
}

impl DivergenceDetector {
    pub(super) fn new(writer: WriterId, reads: Reads, target: BackupTarget, cluster: Uuid) -> Self {
        Self {
            writer,
            reads,
            target,
            cluster,
            accepted: None,
            published: None,
            has_diverged: false,
            running_copy: None,
        }
    }

    /// Returns the point, not later than `latest_ms`, from which this writer continues. The writer
    /// joins that point's history.
    pub(super) async fn choose_head(&mut self, latest_ms: u64) -> Result<Option<PointManifest>> {
        let index = PointIndex::of_cluster(&self.target, self.cluster).await?;
        let histories = index.histories();
        let branches = histories.values().chain([&index.points]);
        let names: Vec<_> = branches.filter_map(|points| last_until(points, latest_ms)).collect();
        if names.is_empty() {
            return Ok(None);
        }

        let snapshot = self.reads.snapshot().await?;
        let mut candidates = Vec::new();
        for name in names {
            if let Some(point) = self.read(name).await? {
                candidates.push((ancestry(&snapshot, &point).await?, point));
            }
        }
        candidates.sort_by_key(|(ancestry, it)| (*ancestry, DataVersion::of_point(it), it.name));

        let head = candidates.pop_if(|(ancestry, _)| *ancestry != Ancestry::Foreign).map(|it| it.1);
        self.accepted = head.as_ref().map(|head| head.name);
        if let Some(history) = self.accepted.and_then(|name| index.writers.get(&name.writer())) {
            self.writer.set_history(&self.target, self.cluster, *history).await?;
        }

        for (_, point) in candidates.iter().filter(|it| it.0 == Ancestry::Foreign) {
            self.separate_from(point).await?;
        }
        Ok(head)
    }

    /// Checks the published head, if another writer has replaced it.
    pub(super) async fn check(&mut self) -> Result<()> {
        let name = PointName::published_head(&self.target, self.cluster).await;
        let name = unless_corrupt(name)?.flatten();
        if name == self.published {
            return Ok(());
        }
        let is_running = self.published.take().is_some();

        let is_new =
            |name: &PointName| name.writer() != self.writer && Some(*name) != self.accepted;
        let Some(name) = name.filter(is_new) else { return Ok(()) };
        let Some(point) = self.read(name).await? else { return Ok(()) };

        let is_known =
            matches!(self.histories(name).await?, [Some(own), Some(other)] if own != other);
        if !is_known {
            let snapshot = self.reads.snapshot().await?;
            if ancestry(&snapshot, &point).await? != Ancestry::Foreign {
                self.accepted = Some(name);
                return Ok(());
            }
            self.separate_from(&point).await?;
        }

        if is_running {
            self.running_copy = Some((Instant::now(), point.origin().to_owned()));
        }
        Ok(())
    }

    /// Publishes `head`, if it is restorable and not published yet.
    pub(super) async fn publish(&mut self, head: Option<&PointManifest>) -> Result<()> {
        let name = head.filter(|head| head.base.is_some()).map(|head| head.name);
        if let Some(name) = name.filter(|name| Some(*name) != self.published) {
            name.publish_as_head(&self.target, self.cluster).await?;
            self.published = Some(name);
        }
        Ok(())
    }

    /// Records different histories for this writer and the writer of `foreign`. Both writers
    /// compute the same result, so they may do this concurrently.
    async fn separate_from(&mut self, foreign: &PointManifest) -> Result<()> {
        let writers = [self.writer, foreign.name.writer()];
        let recorded = self.histories(foreign.name).await?;

        let mut histories = [0, 1].map(|side| recorded[side].unwrap_or(writers[side]));
        if histories[0] == histories[1] {
            histories = writers;
        }
        if recorded != histories.map(Some) {
            for (writer, history) in writers.into_iter().zip(histories) {
                writer.set_history(&self.target, self.cluster, history).await?;
            }
            tracing::warn!(
                "the backup target has restore points with other data, by {}; to restore this cluster's data, use --history {}",
                foreign.origin(),
                histories[0]
            );
        }

        self.has_diverged = true;
        Ok(())
    }

    /// Returns the recorded histories of this writer and of the writer of `point`.
    async fn histories(&self, point: PointName) -> Result<[Option<WriterId>; 2]> {
        let own = self.writer.history(&self.target, self.cluster).await?;
        let other = point.writer().history(&self.target, self.cluster).await?;
        Ok([own, other])
    }

    async fn read(&self, name: PointName) -> Result<Option<PointManifest>> {
        unless_corrupt(PointManifest::read(&self.target, self.cluster, name).await)
    }
}

/// Compares `point` with a snapshot that was taken after the point had been stored.
async fn ancestry(snapshot: &PointSnapshot, point: &PointManifest) -> Result<Ancestry> {
    let current = snapshot.summarize().await?;
    if DataVersion::of_point(point).exceeds(DataVersion::of_shards(&current)) {
        return Ok(Ancestry::Foreign);
    }

    let Some(switches) = snapshot.switches_since(&point.shards).await? else {
        // A cluster has only one layout with a given first id.
        let is_rival = PointShard::ids(&point.shards).next() == snapshot.views.shards().next();
        return Ok(if is_rival { Ancestry::Foreign } else { Ancestry::Unknown });
    };
    if let Some(switch) = switches.first() {
        return retired_ancestry(&snapshot.reads, point, switch).await;
    }

    let mut ancestry = Ancestry::Ancestor;
    for (shard, own) in point.shards.iter().zip(&current) {
        let position = shard.summary.position;
        if position == own.summary.position {
            continue;
        }
        if position.next > own.summary.position.next {
            return Ok(Ancestry::Foreign);
        }

        let page = snapshot.export(shard.shard, ExportRequest::Since(position)).await?;
        if let ExportOutcome::Discontinuity(cause) = page.outcome {
            if cause == ROLLED_BACK {
                return Ok(Ancestry::Foreign);
            }
            ancestry = Ancestry::Unknown;
        }
    }
    Ok(ancestry)
}

/// Compares `point` with the change logs of its shards, which `switch` has retired.
async fn retired_ancestry(
    reads: &Reads,
    point: &PointManifest,
    switch: &SwitchRecord,
) -> Result<Ancestry> {
    let mut ancestry = Ancestry::Ancestor;
    for (shard, end) in point.shards.iter().zip(&switch.ends) {
        let from = shard.summary.position;
        let tail = LogTail { shard: ShardId(shard.shard), from, end: (*end).into() };
        match tail.verify(reads).await? {
            Some(ROLLED_BACK) => return Ok(Ancestry::Foreign),
            Some(_) => ancestry = Ancestry::Unknown,
            None => {}
        }
    }
    Ok(ancestry)
}
