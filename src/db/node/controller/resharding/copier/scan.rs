//! Copies every row of a source once, in key order.
//!
//! The scan ends even if clients keep adding rows ahead of it. The move rate applies only to the rows
//! that existed when it began, and writes are slowed down if they outpace even an unthrottled scan.

use std::pin::pin;

use kvstore_core::error::Result;
use kvstore_storage::util::caching::without_caching;
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, sleep_until, timeout};

use super::super::checkpoint::SCAN_END;
use super::{Copier, IDLE_ROUND_INTERVAL, ROUND_BYTES, read, slow_down_writes};

impl<'a> Copier<'a> {
    /// Scans from the cursor to the end. Without a `permit`, it first waits for its turn.
    pub(super) async fn scan(&mut self, permit: Option<SemaphorePermit<'a>>) -> Result<()> {
        let Self { job, source, .. } = *self;
        let _permit = match permit {
            Some(permit) => Some(permit),
            None => self.copy_changes_during(job.scans.acquire()).await?.ok(),
        };

        // The rows that the scan has read since the last round that found changes ahead of it.
        let mut scanned_rows = 0;
        while self.position.cursor != SCAN_END {
            self.match_origin().await?;
            self.checkpoints.save_with_origin(&self.position).await?;

            let started = Instant::now();
            let long_rounds = self.long_rounds;
            let (rows, throttled_bytes) = tokio::select! {
                biased;
                scanned = self.scan_chunk() => scanned?,
                never = slow_down_writes(job, source, long_rounds) => match never {},
            };
            self.checkpoints.save_if_advanced(&self.position).await?;

            scanned_rows += rows;
            if self.skipped_keys > 0 {
                self.long_rounds += u32::from(self.skipped_keys >= scanned_rows);
                self.skipped_keys = 0;
                scanned_rows = 0;
            }
            if throttled_bytes > 0 || self.position.cursor == SCAN_END {
                self.long_rounds = 0;
            }

            // The last chunk waits too, or the rate would not apply to sources that fit into one.
            self.copy_changes_during(sleep_until(job.throttle(throttled_bytes, started))).await?;
        }
        Ok(())
    }

    /// Copies the chunk at the cursor. Returns its number of rows, and its throttled bytes.
    async fn scan_chunk(&mut self) -> Result<(usize, usize)> {
        let reader = self.reader()?;
        let from = self.position.clone();
        let (chunk, next) =
            read(move || without_caching(|| reader.scan(&from.cursor, from.started))).await?;

        let sizes = (chunk.scanned_rows, chunk.throttled_bytes);
        let documents = chunk.documents;
        self.send(chunk).await?;

        self.checkpoints.count_documents(documents, next == SCAN_END);
        assert!(next > self.position.cursor, "each chunk advances the scan");
        self.position.cursor = next;
        Ok(sizes)
    }

    /// Limits the backlog of changed keys, and keeps the checkpoint recent, until `wait` resolves.
    async fn copy_changes_during<T>(&mut self, wait: impl Future<Output = T>) -> Result<T> {
        let mut wait = pin!(wait);
        loop {
            if self.changes.bytes()? > ROUND_BYTES || self.is_sync_due() {
                Box::pin(self.copy_changes()).await?;
                self.checkpoints.save_if_advanced(&self.position).await?;
            }
            if let Ok(output) = timeout(IDLE_ROUND_INTERVAL, &mut wait).await {
                return Ok(output);
            }
        }
    }
}
