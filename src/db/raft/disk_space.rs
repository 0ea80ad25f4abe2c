//! Checks for free disk space before a command is proposed, because a command can no longer be
//! rejected once it is committed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::telemetry::Episode;
use kvstore_storage::util::fs::FileSystem;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::copy_space::CopyAdmission;
use super::disk_reservation::Reservations;
use super::reserve_guard::ReserveGuard;
use super::types::NodeName;

/// How long the disk must have had enough free space before the recovery is logged.
const RECOVERY_LOG_DELAY: Duration = Duration::from_secs(10);

/// How long the free space reported by the file system is cached.
const CACHE_TTL: Duration = Duration::from_millis(100);

/// A replicated byte is stored in the Raft log, in a table and in the change log.
pub(super) const DISK_BYTES_PER_BYTE: u64 = 3;

/// Writes cannot use this much space within a second.
pub(super) const AMPLE_BYTES: u64 = 2 << 30;

/// How long a peer's disk counts as full after the peer's last notice.
const NOTICE_TTL: Duration = Duration::from_secs(2);

/// How long a shortage is reported at least, which suffices to raise the `disk_full` alarm.
const SHORTAGE_REPORT_MIN: Duration = Duration::from_secs(10);

/// How long a shortage is reported while the rejected write still would not fit.
const SHORTAGE_REPORT_MAX: Duration = Duration::from_hours(1);

/// How scarce free disk space is, in increasing order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskPressure {
    /// Free space is ample.
    None,
    /// A burst of writes could reach the reserve within seconds.
    Near,
    /// Like `Near`, but less than twice the reserve is free, so the node frees what it can.
    Low,
    /// Less than the reserve is free, or so little more that puts or replicated data are rejected.
    Full,
}

impl DiskPressure {
    /// Returns how long the tasks that free disk space may sleep.
    pub(crate) fn poll_interval(self) -> Duration {
        if self == Self::None { Duration::from_secs(1) } else { CACHE_TTL }
    }
}

/// Tracks the free space on the disk that holds a node's data.
pub struct DiskSpace {
    fs: Arc<dyn FileSystem>,
    directory: PathBuf,
    pub(super) free_min: u64,
    pub(super) reservations: Reservations,
    pub(super) copy: Mutex<CopyAdmission>,
    /// When the free space was last queried, and how much of it the writes since then have left.
    last_sample: Mutex<Option<(Instant, u64)>>,
    /// When each peer last reported a full disk.
    full_peers: Mutex<BTreeMap<NodeName, Instant>>,
    last_pressure: Mutex<DiskPressure>,
    /// When a write was last rejected for lack of local space.
    rejected_at: Mutex<Option<Instant>>,
    /// When a local voter last had no space for its leader's data.
    voter_blocked_at: Mutex<Option<Instant>>,
    /// When a lack of space last stopped writes on any path, and the free bytes that they needed.
    shortage: Mutex<Option<(Instant, u64)>>,
    full: Episode,
}

impl DiskSpace {
    /// Creates a check that reserves `free_min` bytes in `directory` for the log, compaction and
    /// deletes.
    pub fn new(fs: Arc<dyn FileSystem>, directory: PathBuf, free_min: u64) -> Self {
        Self {
            fs,
            directory,
            free_min,
            reservations: Reservations::default(),
            copy: Mutex::default(),
            last_sample: Mutex::new(None),
            full_peers: Mutex::default(),
            last_pressure: Mutex::new(DiskPressure::None),
            rejected_at: Mutex::new(None),
            voter_blocked_at: Mutex::new(None),
            shortage: Mutex::new(None),
            full: Episode::new(RECOVERY_LOG_DELAY),
        }
    }

    /// Queries the free space. If it is unknown, it counts as unlimited.
    pub(super) fn free_bytes(&self) -> u64 {
        self.fs.space(&self.directory).map_or(u64::MAX, |space| space.available)
    }

    /// Queries the size of the volume. Returns 0 if it is unknown.
    pub(super) fn volume_bytes(&self) -> u64 {
        self.fs.space(&self.directory).map_or(0, |space| space.total)
    }

    /// Queries the free space and classifies it.
    pub(crate) fn pressure(&self) -> DiskPressure {
        let free = self.free_bytes();
        let is_rejecting = self.rejected_at.lock().is_some_and(|at| at.elapsed() < NOTICE_TTL);
        let is_blocked = self.voter_blocked_at.lock().is_some_and(|at| at.elapsed() < NOTICE_TTL);

        let pressure = match free.checked_sub(self.free_min) {
            None => DiskPressure::Full,
            Some(_) if is_blocked => DiskPressure::Full,
            Some(spare) if spare < self.free_min.min(AMPLE_BYTES) => {
                if is_rejecting {
                    DiskPressure::Full
                } else {
                    DiskPressure::Low
                }
            }
            Some(spare) if spare < AMPLE_BYTES => DiskPressure::Near,
            Some(_) => DiskPressure::None,
        };

        // Other nodes reject writes while this node reports a full disk.
        if pressure == DiskPressure::Full && !is_rejecting {
            self.note_shortage(0);
        }

        *self.last_pressure.lock() = pressure;
        pressure
    }

    /// Records for the `disk_full` alarm that a write of `bytes` did not fit above the reserve.
    pub(super) fn note_shortage(&self, bytes: u64) {
        *self.shortage.lock() = Some((Instant::now(), self.free_min.saturating_add(bytes)));
    }

    /// Returns the peers that have recently reported a full disk.
    pub(super) fn full_peers(&self) -> BTreeSet<NodeName> {
        let mut full = self.full_peers.lock();
        full.retain(|_, at| at.elapsed() < NOTICE_TTL);
        full.keys().cloned().collect()
    }

    /// Records that a local voter has no space for its leader's data.
    pub(super) fn note_blocked_voter(&self) {
        *self.voter_blocked_at.lock() = Some(Instant::now());
    }

    /// Returns true if this node has no space for puts.
    pub(crate) fn is_full(&self) -> bool {
        self.last_pressure() == DiskPressure::Full || !self.take_space(0, self.free_min)
    }

    /// Returns true if there is space for small log entries that the cluster cannot do without.
    pub(crate) fn has_log_space(&self) -> bool {
        self.take_space(0, self.free_min / 16)
    }

    /// Returns true if a follower may append `bytes` of entries that add data. They may use a
    /// quarter of the reserve, because flushing the memtables can take half of it.
    pub(super) fn admit_replicated(&self, bytes: u64) -> bool {
        self.take_space(bytes * DISK_BYTES_PER_BYTE, self.free_min / 4 * 3)
    }

    /// Returns true if a snapshot of `bytes` fits. It may use half of the reserve, because it
    /// replaces the replica's data.
    pub(super) fn fits_snapshot(&self, bytes: u64) -> bool {
        self.take_space(bytes, self.free_min / 2)
    }

    /// Returns true if the reserve would be free after the free space changes by `gain` bytes.
    pub(crate) fn restores_reserve(&self, gain: i128) -> bool {
        i128::from(self.free_bytes()) + gain >= i128::from(self.free_min)
    }

    /// Deducts `bytes` from the cached free space, unless less than `floor` would remain. Unknown
    /// free space counts as unlimited.
    pub(super) fn take_space(&self, bytes: u64, floor: u64) -> bool {
        let mut sample = self.last_sample.lock();
        sample.take_if(|(at, _)| at.elapsed() >= CACHE_TTL);
        let (_, free) = sample.get_or_insert_with(|| (Instant::now(), self.free_bytes()));

        let left = free.checked_sub(bytes).filter(|left| *left >= floor);
        *free = left.unwrap_or(*free);
        left.is_some()
    }

    /// Checks whether commands that need `bytes` on disk may be proposed, and deducts them from the
    /// cached free space.
    ///
    /// # Errors
    ///
    /// DISK_FULL if free space would fall below the minimum. If the free space is unknown, the
    /// check passes and the write itself reports any error.
    pub(super) fn check(&self, bytes: u64) -> Result<()> {
        let mut sample = self.last_sample.lock();
        let (at, free) = match *sample {
            Some((at, free)) if at.elapsed() < CACHE_TTL => (at, free),
            _ => {
                let Ok(space) = self.fs.space(&self.directory) else { return Ok(()) };
                *sample.insert((Instant::now(), space.available))
            }
        };

        let left = free.saturating_sub(bytes);
        let free = left.saturating_sub(self.reservations.bytes());
        if free >= self.free_min {
            *sample = Some((at, left));
            if let Some(ended) = self.full.unmet() {
                let seconds = ended.lasted.as_secs();
                tracing::info!(refused = ended.times, seconds, "accepting writes again");
            }
            return Ok(());
        }

        let message = format!(
            "the shard leader's disk would have {free} bytes free, below the minimum of {} (kvstore.storage.disk-free-min); deletes are still accepted",
            self.free_min
        );
        *self.rejected_at.lock() = Some(Instant::now());
        self.note_shortage(bytes);
        if self.full.met() {
            tracing::error!("rejecting writes: {message}");
        }
        Err(Error::new(Reason::DiskFull, message))
    }

    /// True if `bytes` are at most a quarter of the space that [`Self::check`] would accept.
    pub(super) fn easily_fits(&self, bytes: u64) -> bool {
        let recent = self.last_sample.lock().filter(|(at, _)| at.elapsed() < CACHE_TTL);
        let free = recent.map_or_else(|| self.free_bytes(), |(_, free)| free);
        bytes <= free.saturating_sub(self.reservations.bytes()).saturating_sub(self.free_min) / 4
    }

    /// Returns true if temporary files may grow by `bytes`. They must not cause
    /// [`DiskPressure::Low`], which shortens the change logs.
    pub fn admit_temporary(&self, bytes: u64) -> bool {
        self.take_space(bytes, self.free_min.saturating_add(self.free_min.min(AMPLE_BYTES)))
    }

    /// Returns the admission control for files in other directories, such as backups.
    pub fn reserve_guard(&self) -> ReserveGuard {
        let fs = Arc::clone(&self.fs);
        ReserveGuard { fs, data: self.directory.clone(), free_min: self.free_min }
    }

    /// True if a lack of space has just stopped a write, or would stop that write again. The free
    /// space alone does not show this, because rejections keep it above the reserve.
    pub fn rejects_writes(&self) -> bool {
        let Some((at, needed)) = *self.shortage.lock() else { return false };
        let age = at.elapsed();
        age < SHORTAGE_REPORT_MIN || age < SHORTAGE_REPORT_MAX && !self.take_space(0, needed)
    }

    /// Queries the free space above the reserve.
    pub fn spare_bytes(&self) -> u64 {
        self.free_bytes().saturating_sub(self.free_min)
    }

    /// Returns the latest result of [`DiskSpace::pressure`], without a system call.
    pub fn last_pressure(&self) -> DiskPressure {
        *self.last_pressure.lock()
    }

    /// Records that `node` has reported a full disk.
    pub fn note_full_peer(&self, node: &NodeName) {
        self.full_peers.lock().insert(node.clone(), Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use kvstore_core::telemetry::Alarms;
    use kvstore_core::telemetry::alarms::AlarmSignals;
    use kvstore_storage::util::fs::sim::SimFileSystem;
    use tokio::time::advance;

    use super::*;

    const MIB: u64 = 1 << 20;

    #[tokio::test(start_paused = true)]
    async fn one_rejection_above_the_reserve_raises_the_alarm_until_the_write_fits() {
        let fs = SimFileSystem::new(1);
        fs.set_capacity(10 * MIB);
        let disk = DiskSpace::new(Arc::new(fs.clone()), "/".into(), 8 * MIB);
        let mut alarms = Alarms::default();
        let mut raised_after_a_minute = async || {
            let mut raised = Vec::new();
            for _ in 0..30 {
                advance(Duration::from_secs(2)).await;
                let signals = AlarmSignals {
                    disk: fs.space(&disk.directory).ok(),
                    disk_reserve: disk.free_min,
                    disk_rejects_writes: disk.rejects_writes(),
                    ..AlarmSignals::default()
                };
                raised = alarms.update(&signals, Instant::now().into());
            }
            raised.first().map(|alarm| alarm.name)
        };
        assert_eq!(raised_after_a_minute().await, None);

        disk.check(3 * MIB).expect_err("it would use the reserve");
        disk.check(100).expect("a small write fits");
        assert_eq!(raised_after_a_minute().await, Some("disk_full"));

        fs.set_capacity(12 * MIB);
        assert_eq!(raised_after_a_minute().await, None);
    }
}
