//! Raft log compaction: decides when each group takes a snapshot, and how much of its log it keeps.
//!
//! A group normally keeps `log_keep` entries before its snapshot, and the entries that a follower
//! needs after it has received a snapshot. Entries vary in size, and an idle group pins all later
//! segments of the shared log, so two size limits take precedence:
//!
//! | limit | size | entries that are exempt |
//! |---|---|---|
//! | hard | [`LogLimits::log_bytes`](super::LogLimits::log_bytes) | none |
//! | soft | an eighth of that | entries that a reachable follower lacks; recent entries, unless disk space is low |

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Node;
use crate::raft::{DiskPressure, Replica};

/// The soft limit is the hard limit divided by this number.
const SOFT_LIMIT_DIVISOR: u64 = 8;

/// Entries are exempt from the soft limit for between one and two times this long, so that a
/// restarted follower can catch up without a snapshot.
const GRACE_PERIOD: Duration = Duration::from_mins(2);

/// Maximum number of snapshots per pass, so that not all groups flush at once: for groups that have
/// written much, and for groups that keep the shared log above a limit.
const GROWN_SNAPSHOTS_MAX: usize = 2;
const PINNING_SNAPSHOTS_MAX: usize = 16;

/// Interval between evictions from the log's entry cache.
const TRIM_INTERVAL: Duration = Duration::from_secs(1);

/// The oldest WAL segment to keep under each limit.
#[derive(Clone, Copy)]
struct Cutoffs {
    hard: u32,
    soft: u32,
}

impl Node {
    /// Takes snapshots and purges the logs, as the module documentation describes.
    pub(super) async fn compact_logs(self: Arc<Self>) {
        let mut trimmed_at = Instant::now();
        let mut marked_at = Instant::now();
        // The segments that were active when the previous and the current grace period began.
        let mut aged = 0;
        let mut marked = self.log.active_segment();
        let mut released = 0;

        loop {
            if marked_at.elapsed() >= GRACE_PERIOD {
                aged = marked;
                marked = self.log.active_segment();
                marked_at = Instant::now();
            }

            let pressure = self.settings.room.pressure();
            let is_low = pressure >= DiskPressure::Low || self.settings.room.copy_lacked_space();
            let soft = self.log.cutoff(self.limits.log_bytes / SOFT_LIMIT_DIVISOR);
            let cutoffs = Cutoffs {
                hard: self.log.cutoff(self.limits.log_bytes),
                soft: if is_low { soft } else { soft.min(aged) },
            };
            let cutoff = cutoffs.hard.max(cutoffs.soft);
            if cutoff > released && self.log.release_before(cutoff) {
                released = cutoff;
            }

            self.compact_logs_once(cutoffs).await;
            sleep(pressure.poll_interval()).await;

            if trimmed_at.elapsed() >= TRIM_INTERVAL {
                trimmed_at = Instant::now();
                self.log.trim();
            }
        }
    }

    async fn compact_logs_once(&self, cutoffs: Cutoffs) {
        let replicas = self.replicas.load_full();
        let mut grown = Vec::new();
        let mut pinning = Vec::new();
        for replica in replicas.values() {
            let excess = self.last_excess_entry(replica, cutoffs);
            replica.purge_at_least(excess, self.settings.log_keep).await;

            let needs_snapshot = excess > 0 && {
                let status = replica.status();
                status.snapshot_index < excess.min(status.applied_index)
            };
            if needs_snapshot {
                pinning.push(replica);
            } else if replica.state().unflushed().bytes >= self.limits.snapshot_bytes {
                grown.push(replica);
            }
        }

        // Oldest first, because a segment can be deleted only after all earlier segments.
        pinning.sort_by_cached_key(|replica| self.log.oldest_segment(replica.group()));
        pinning.truncate(PINNING_SNAPSHOTS_MAX);
        grown.truncate(GROWN_SNAPSHOTS_MAX);
        for replica in pinning.into_iter().chain(grown) {
            replica.snapshot().await;
        }
    }

    /// Returns the index up to which the size limits require `replica` to purge, or 0 if they do
    /// not affect the replica.
    fn last_excess_entry(&self, replica: &Replica, cutoffs: Cutoffs) -> u64 {
        // Entry 0 is purged together with entry 1.
        let last_before = |cutoff| Some(self.log.last_before(replica.group(), cutoff)?.max(1));
        let soft = last_before(cutoffs.soft).map(|index| index.min(replica.replicated_index()));
        soft.max(last_before(cutoffs.hard)).unwrap_or(0)
    }
}
