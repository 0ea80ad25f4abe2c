//! Exports the changes between two restore points, and stores them as segments.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use futures::future::try_join_all;
use kvstore_core::cluster::SwitchRecord;
use kvstore_core::error::Result;
use kvstore_db::shard::export::{
    ExportOutcome, ExportRequest, ExportedRow, HistoryMark, page_bytes,
};
use tokio::time::Instant;
use uuid::Uuid;

use super::format::{PointManifest, Segment};
use super::retired_keys::RetiredKeys;
use super::snapshot::{PointSnapshot, READS_MAX, unexpected_page};
use crate::target::BackupTarget;

/// While retired logs are exported, every view is read this often, because an idle view expires
/// after a minute.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// A segment ends once it has this many bytes of rows.
fn segment_bytes() -> usize {
    4 * page_bytes()
}

/// Adds the segments to a point.
pub(super) struct SegmentWriter<'a> {
    target: &'a BackupTarget,
    cluster: Uuid,
    snapshot: &'a PointSnapshot,
    point: &'a mut PointManifest,
    /// The shards take turns, because a view that is not read expires.
    requests: VecDeque<(u32, ExportRequest)>,
    rows: Vec<u8>,
    /// For each shard with key history, the mark up to which earlier points have its versions.
    history_marks: BTreeMap<u32, HistoryMark>,
}

impl<'a> SegmentWriter<'a> {
    pub(super) const fn new(
        target: &'a BackupTarget,
        cluster: Uuid,
        snapshot: &'a PointSnapshot,
        point: &'a mut PointManifest,
    ) -> Self {
        Self {
            target,
            cluster,
            snapshot,
            point,
            requests: VecDeque::new(),
            rows: Vec::new(),
            history_marks: BTreeMap::new(),
        }
    }

    /// Exports the changes since `head`, from whose layout `switches` lead to that of the snapshot.
    /// Returns the cause if the changes are not all known.
    pub(super) async fn store(
        mut self,
        head: &PointManifest,
        switches: &[SwitchRecord],
    ) -> Result<Option<String>> {
        self.request_current_logs(head, switches);
        self.request_key_history(head);
        let mut retired = RetiredKeys::new(&self.snapshot.reads, &head.shards, switches);
        let mut kept_alive = Instant::now();

        loop {
            if retired.is_some() && kept_alive.elapsed() >= KEEPALIVE_INTERVAL {
                self.snapshot.keep_alive().await?;
                kept_alive = Instant::now();
            }

            let cause = if !self.requests.is_empty() {
                self.export_pages().await?
            } else if let Some(retired) = retired.as_mut().filter(|it| !it.is_done()) {
                retired.advance(&mut self.requests).await?.map(str::to_owned)
            } else {
                self.end_segment().await?;
                return Ok(None);
            };
            if cause.is_some() {
                return Ok(cause);
            }
        }
    }

    fn request_current_logs(&mut self, head: &PointManifest, switches: &[SwitchRecord]) {
        let starts: Vec<_> = match switches.last() {
            Some(switch) => switch.starts.iter().map(|start| (*start).into()).collect(),
            None => head.shards.iter().map(|shard| shard.summary.position).collect(),
        };
        assert_eq!(starts.len(), self.point.shards.len(), "each shard has a position");

        for (shard, start) in self.point.shards.iter().zip(starts) {
            self.requests.push_back((shard.shard, ExportRequest::Since(start)));
            if shard.lists_leases {
                self.requests.push_back((shard.shard, ExportRequest::Leases { start: 0 }));
            }
        }
    }

    /// A shard of a new layout has no earlier mark, and exports all versions of its changed keys.
    fn request_key_history(&mut self, head: &PointManifest) {
        for (position, shard) in self.point.shards.iter().enumerate() {
            if shard.summary.key_history.is_some() {
                let earlier = head.shards.get(position).filter(|it| it.shard == shard.shard);
                let mark = earlier.and_then(|it| it.summary.key_history);
                self.history_marks.insert(shard.shard, mark.unwrap_or_default());
            }
        }

        let newest = self.point.shards.iter().max_by_key(|it| it.history_generation());
        if let Some(shard) = newest.filter(|it| it.history_generation() > head.history_generation())
        {
            self.requests.push_back((shard.shard, ExportRequest::Policies));
        }
    }

    /// Sends the next few requests. Returns the cause of a discontinuity.
    async fn export_pages(&mut self) -> Result<Option<String>> {
        let snapshot = self.snapshot;
        let marks = &self.history_marks;
        let requests = self.requests.drain(..self.requests.len().min(READS_MAX));
        let reads = requests.map(async |(shard, request)| {
            let request = match marks.get(&shard) {
                Some(mark) => mark.extend(request),
                None => request,
            };
            snapshot.export(shard, request).await.map(|page| (shard, page))
        });
        let pages = try_join_all(reads).await?;

        for (shard, page) in pages {
            match page.outcome {
                ExportOutcome::More(request) => self.requests.push_back((shard, request)),
                ExportOutcome::Done => {}
                ExportOutcome::Discontinuity(cause) => return Ok(Some(cause)),
                ExportOutcome::Summary(_) => return Err(unexpected_page()),
            }
            if !page.rows.is_empty() {
                ExportedRow::Shard(shard).put(&mut self.rows);
                self.rows.extend_from_slice(&page.rows);
                snapshot.reads.agent.throttle().pass(page.rows.len()).await;
            }
        }

        if self.rows.len() >= segment_bytes() {
            self.end_segment().await?;
        }
        Ok(None)
    }

    async fn end_segment(&mut self) -> Result<()> {
        if !self.rows.is_empty() {
            let path = self.point.name.segment_path(self.cluster, self.point.segments.len());
            self.point.segments.push(Segment::write(self.target, &path, &self.rows).await?);
            self.rows.clear();
        }
        Ok(())
    }
}
