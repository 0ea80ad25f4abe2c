//! Loads and commits one copier's checkpoints, and reports its progress.

use kvstore_core::error::Result;
use tokio::time::{Instant, sleep};

use super::super::checkpoint::{Checkpoint, CopyCounts, ScanPosition};
use super::super::job::{Job, Source};
use super::super::{rpc, superseded, survey};
use super::{ROUND_INTERVAL, local_replica, read, unusable};
use crate::node::Node;
use crate::state_machine::copied_history::HISTORY_ROWS;

/// Only reports the progress if the copy is not resumable.
pub(super) struct CheckpointWriter<'a> {
    node: &'a Node,
    job: &'a Job,
    source: &'a Source,
    counts: CopyCounts,
    /// The number of proposed checkpoints.
    sequence: u64,
    committed: Option<Checkpoint>,
}

impl<'a> CheckpointWriter<'a> {
    /// Commits the attempt's first checkpoint. Returns the position of an earlier attempt's scan.
    pub(super) async fn open(
        node: &'a Node,
        job: &'a Job,
        source: &'a Source,
    ) -> Result<(Self, Option<ScanPosition>)> {
        let total_keys = expected_rows(source).await?;
        source.report.lock().total_keys = total_keys;

        let counts = CopyCounts { total_keys, ..CopyCounts::default() };
        let mut writer = Self { node, job, source, counts, sequence: 0, committed: None };
        let mut position = None;
        if let (Some(copy), Some(origin)) = (job.copy, &source.origin)
            && copy.number != job.attempt
        {
            let stored = writer.load().await?.filter(|it| it.copy == copy && it.obstacle.is_none());
            let stored = stored.ok_or_else(superseded)?;
            *origin.lock() = stored.origin.resumed();
            writer.counts = stored.counts;
            position = stored.scan;
        }

        writer.commit(position.as_ref()).await?;
        Ok((writer, position))
    }

    /// Reads linearizably, so that the replica also has every write that an earlier copier has sent.
    async fn load(&self) -> Result<Option<Checkpoint>> {
        let replica = local_replica(self.source)?;
        let deadline = Instant::now() + self.node.settings.election_timeout * rpc::SILENCE_TIMEOUTS;
        while !survey::is_caught_up(self.node, &replica).await {
            if Instant::now() >= deadline {
                return Err(unusable(self.source, "lags behind or has no leader"));
            }
            sleep(ROUND_INTERVAL).await;
        }

        let engine = replica.state().engine();
        read(move || Checkpoint::read(&*engine)).await
    }

    pub(super) fn count_bytes(&mut self, bytes: usize) {
        self.counts.copied_bytes += bytes as u64;
        self.source.report.lock().copied_bytes = self.counts.copied_bytes;
    }

    /// Counts scanned documents. They are reported once they are durable, so progress never regresses.
    pub(super) fn count_documents(&mut self, documents: u64, is_last: bool) {
        let CopyCounts { copied_keys, total_keys, .. } = &mut self.counts;
        *copied_keys += documents;
        *total_keys = if is_last { *copied_keys } else { (*total_keys).max(*copied_keys) };
    }

    /// Commits a checkpoint if `position` has changed.
    pub(super) async fn save_if_advanced(&mut self, position: &ScanPosition) -> Result<()> {
        if self.committed.as_ref().is_some_and(|it| it.scan.as_ref() == Some(position)) {
            return Ok(());
        }
        self.commit(Some(position)).await
    }

    /// Commits a checkpoint if `position` or the origin has changed.
    pub(super) async fn save_with_origin(&mut self, position: &ScanPosition) -> Result<()> {
        let origin = self.source.origin.as_ref().map(|origin| origin.lock().adjusted());
        self.committed.take_if(|committed| Some(committed.origin.adjusted()) != origin);
        self.save_if_advanced(position).await
    }

    async fn commit(&mut self, position: Option<&ScanPosition>) -> Result<()> {
        let Self { node, job, source, counts, .. } = *self;
        if let (Some(copy), Some(origin)) = (job.copy, &source.origin) {
            let origin = *origin.lock();
            let scan = position.cloned();
            let checkpoint = Checkpoint { copy, origin, scan, counts, obstacle: None };

            self.sequence += 1;
            let step = checkpoint.to_step(job.attempt, self.sequence);
            Box::pin(source.route.commit_persistently(step, node.settings.patience(), 0)).await?;
            self.committed = Some(checkpoint);
        }

        let mut report = source.report.lock();
        report.copied_keys = counts.copied_keys;
        report.total_keys = counts.total_keys;
        report.copied_bytes = counts.copied_bytes;
        Ok(())
    }
}

/// Estimates the number of documents and history rows that the scan will find.
async fn expected_rows(source: &Source) -> Result<u64> {
    let replica = local_replica(source)?;
    let engine = replica.state().engine();
    let documents = engine.status().keys;
    if replica.state().key_history().is_none() {
        return Ok(documents);
    }
    read(move || Ok(documents + engine.approximate_size(HISTORY_ROWS)?.entries)).await
}
