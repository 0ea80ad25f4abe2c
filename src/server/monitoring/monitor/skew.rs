//! Finds a shard that is much larger or busier than the others, for the `shard_skew` alarm.
//!
//! A node compares only its own replicas, so sampling sends no messages and wakes no quiesced group.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use kvstore_core::types::ShardId;
use kvstore_db::router::{Freshness, Router};

/// The size in MiB, and the reads or writes per second, below which skew is harmless.
const MEBIBYTES_MIN: u64 = 128;
const RATE_MIN: u64 = 500;

/// The size and the cumulative operation counts of a replica.
#[derive(Debug, Clone, Copy, Default)]
struct Usage {
    bytes: u64,
    writes: u64,
    reads: u64,
    is_leader: bool,
}

type Sample = BTreeMap<ShardId, Usage>;

/// Compares the replicas on this node.
pub(super) struct SkewDetector {
    router: Router,
    previous: Sample,
    sampled_at: Instant,
}

impl SkewDetector {
    pub(super) fn new(router: Router) -> Self {
        Self { router, previous: Sample::new(), sampled_at: Instant::now() }
    }

    /// Returns the largest factor by which a shard exceeds the mean of the others, and a description.
    pub(super) fn sample(&mut self, now: Instant) -> Option<(u64, String)> {
        let replicas = self.router.shards().iter().filter_map(|shard| {
            let bytes = shard.read_handle(Freshness::Stale)?.document_count().bytes;
            let status = shard.status().ok()?;
            let is_leader = status.group.leads;
            let usage = Usage { bytes, writes: status.writes, reads: status.reads, is_leader };
            Some((shard.id(), usage))
        });
        let current = replicas.collect();

        let skew = largest_skew(&self.previous, &current, now.duration_since(self.sampled_at));
        self.previous = current;
        self.sampled_at = now;
        skew
    }
}

fn largest_skew(previous: &Sample, current: &Sample, elapsed: Duration) -> Option<(u64, String)> {
    let millis = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX).max(1);
    let rate = |before: u64, after: u64| after.saturating_sub(before) * 1_000 / millis;

    let mut sizes = Vec::new();
    let mut writes = Vec::new();
    let mut reads = [Vec::new(), Vec::new()];
    for (&shard, usage) in current {
        sizes.push((usage.bytes >> 20, shard));
        let Some(before) = previous.get(&shard) else { continue };
        writes.push((rate(before.writes, usage.writes), shard));
        // Leaders and followers are compared separately, because some clients read only from leaders.
        reads[usize::from(usage.is_leader)].push((rate(before.reads, usage.reads), shard));
    }

    let reads = reads.iter().filter_map(|reads| outlier(reads, RATE_MIN, "reads/s"));
    reads
        .chain(outlier(&writes, RATE_MIN, "writes/s"))
        .chain(outlier(&sizes, MEBIBYTES_MIN, "MiB"))
        .max()
}

/// Compares the largest of `values`, if it is at least `min`, with the mean of the others.
fn outlier(values: &[(u64, ShardId)], min: u64, unit: &str) -> Option<(u64, String)> {
    let &(largest, shard) = values.iter().max().filter(|(value, _)| *value >= min)?;
    let others = values.iter().map(|(value, _)| value).sum::<u64>() - largest;
    let mean = others.checked_div(values.len() as u64 - 1)?;
    let text =
        format!("{shard} has {largest} {unit}, while other shards on this node average {mean}");
    Some((largest / mean.max(1), text))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn skew(usages: &[Usage]) -> Option<(u64, String)> {
        let current: Sample = (0..).map(ShardId).zip(usages.iter().copied()).collect();
        let previous = current.keys().map(|shard| (*shard, Usage::default())).collect();
        largest_skew(&previous, &current, Duration::from_secs(2))
    }

    const USUAL: Usage = Usage { bytes: 100 << 20, writes: 400, reads: 600, is_leader: false };

    #[test]
    fn large_or_busy_shard_is_named() {
        for (usage, start) in [
            (Usage { bytes: 500 << 20, ..USUAL }, "shard-1 has 500 MiB"),
            (Usage { writes: 2_000, ..USUAL }, "shard-1 has 1000 writes/s"),
            (Usage { reads: 3_000, ..USUAL }, "shard-1 has 1500 reads/s"),
        ] {
            let (factor, text) = skew(&[USUAL, usage, USUAL]).expect("an outlier");
            assert!(factor == 5 && text.starts_with(start), "{factor}: {text}");
        }
    }

    #[test]
    fn small_shards_single_shards_and_leader_reads_are_not_skew() {
        assert_eq!(skew(&[USUAL, Usage::default()]), None);
        assert_eq!(skew(&[Usage { bytes: 1 << 40, ..USUAL }]), None);
        assert_eq!(skew(&[USUAL, Usage { reads: 90_000, is_leader: true, ..USUAL }]), None);
    }
}
