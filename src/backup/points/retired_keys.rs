//! Finds the keys that changed between a restore point and the last switch, in the retired change logs.
//!
//! The keys are collected in batches, and requested from the shards that own them now.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use futures::future::try_join_all;
use kvstore_core::cluster::{ShardGroups, SwitchRecord};
use kvstore_core::error::Result;
use kvstore_core::types::ShardId;
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::shard::export::{
    ExportRequest, LogPosition, ROLLED_BACK, UNLOGGED, logged_keys, page_bytes,
};

use super::format::PointShard;
use super::snapshot::{READS_MAX, Reads};

/// The cause of a discontinuity if a retired log lacks the needed changes.
const DROPPED: &str = "the change logs from before a resharding were no longer available";

/// The part of a retired log that no point covers yet.
#[derive(Clone, Copy)]
pub(super) struct LogTail {
    pub(super) shard: ShardId,
    pub(super) from: LogPosition,
    pub(super) end: LogPosition,
}

/// Reads the tails of the logs that one or more switches have retired.
pub(super) struct RetiredKeys<'a> {
    reads: &'a Reads,
    current: ShardGroups,
    /// The unfinished tails. Once a tail is verified, it has the number of its next change.
    tails: VecDeque<(LogTail, Option<u64>)>,
    batch: BTreeSet<String>,
    batch_bytes: usize,
}

impl LogTail {
    /// Returns the cause of a discontinuity, unless the log passes through `from`.
    pub(super) async fn verify(self, reads: &Reads) -> Result<Option<&'static str>> {
        let Self { shard, from, end } = self;
        if from.next > end.next {
            return Ok(Some(ROLLED_BACK));
        }

        let checksum = if from.next == end.next {
            end.checksum
        } else {
            let before = reads.retired_log(shard, from.next.saturating_sub(1), 1).await?;
            before.and_then(|it| it.rows.first().map(|row| crc32c::crc32c(row))).unwrap_or(0)
        };

        let cause = if checksum == 0 || from.checksum == 0 { DROPPED } else { ROLLED_BACK };
        Ok((checksum != from.checksum).then_some(cause))
    }
}

impl<'a> RetiredKeys<'a> {
    /// Prepares to read the changes after the point with `shards`, which are the sources of the first
    /// switch. Returns `None` without a switch.
    pub(super) fn new(
        reads: &'a Reads,
        shards: &[PointShard],
        switches: &[SwitchRecord],
    ) -> Option<Self> {
        let current = switches.last()?.targets;
        let mut starts: Vec<_> = shards.iter().map(|shard| shard.summary.position).collect();
        let mut tails = VecDeque::new();

        for switch in switches {
            assert_eq!(starts.len(), switch.ends.len(), "a switch retires the previous layout");
            for ((shard, from), end) in switch.sources.ids().zip(starts).zip(&switch.ends) {
                tails.push_back((LogTail { shard, from, end: (*end).into() }, None));
            }
            starts = switch.starts.iter().map(|start| (*start).into()).collect();
        }

        if injected_bugs::is(Bug::UnexportedLayout) {
            tails.truncate(shards.len());
        }
        Some(Self { reads, current, tails, batch: BTreeSet::new(), batch_bytes: 0 })
    }

    pub(super) fn is_done(&self) -> bool {
        self.tails.is_empty()
    }

    /// Reads the next page of a few logs, and adds to `requests` if that completes a batch. Returns
    /// the cause if the logs do not identify all changed keys.
    pub(super) async fn advance(
        &mut self,
        requests: &mut VecDeque<(u32, ExportRequest)>,
    ) -> Result<Option<&'static str>> {
        let reads = self.reads;
        let tails: Vec<_> = self.tails.drain(..self.tails.len().min(READS_MAX)).collect();

        let unverified = tails.iter().filter(|(_, next)| next.is_none());
        let causes = try_join_all(unverified.map(|(tail, _)| tail.verify(reads))).await?;
        if let Some(cause) = causes.into_iter().flatten().next() {
            return Ok(Some(cause));
        }

        let cursors = tails.into_iter().map(|(tail, next)| (tail, next.unwrap_or(tail.from.next)));
        let read = async |(tail, next): (LogTail, u64)| {
            reads.retired_log(tail.shard, next, page_bytes()).await.map(|page| (tail, page))
        };
        let unread = cursors.filter(|(tail, next)| *next < tail.end.next);

        for (tail, page) in try_join_all(unread.map(read)).await? {
            let Some(page) = page.filter(|page| !page.rows.is_empty()) else {
                return Ok(Some(DROPPED));
            };
            for change in &page.rows {
                let Some(keys) = logged_keys(change)? else { return Ok(Some(UNLOGGED)) };
                self.add(keys);
            }
            self.tails.push_back((tail, Some(page.from + page.rows.len() as u64)));
        }

        if self.batch_bytes >= page_bytes() || self.is_done() {
            self.request_batch(requests);
        }
        Ok(None)
    }

    fn add(&mut self, keys: Vec<&str>) {
        for key in keys {
            if self.batch.insert(key.to_owned()) {
                self.batch_bytes += key.len();
            }
        }
    }

    /// Divides the batch among the current shards. The requests are much smaller than a page,
    /// because a shard returns the keys whose rows do not fit.
    fn request_batch(&mut self, requests: &mut VecDeque<(u32, ExportRequest)>) {
        let mut unsent = BTreeMap::<u32, (Vec<String>, usize)>::new();
        for key in std::mem::take(&mut self.batch) {
            let shard = self.current.id(self.current.layout.slice_of(key.as_bytes())).0;
            let (keys, bytes) = unsent.entry(shard).or_default();
            if *bytes >= page_bytes() / 16 {
                requests.push_back((shard, ExportRequest::Keys(std::mem::take(keys))));
                *bytes = 0;
            }

            *bytes += key.len();
            keys.push(key);
        }

        for (shard, (keys, _)) in unsent {
            requests.push_back((shard, ExportRequest::Keys(keys)));
        }
        self.batch_bytes = 0;
    }
}
