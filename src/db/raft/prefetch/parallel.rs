//! Performs a list of reads on the calling thread and on helpers from the `disk-read` pool.
//!
//! The calling thread never waits for a helper to start, so a busy pool only makes the reads serial.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use kvstore_storage::engine::Reader;
use parking_lot::RwLock;
use tokio::sync::Semaphore;

use super::BLOCK_BYTES;
use super::recorder::MissedRead;
use crate::raft::blocking::{DISK_READS_MAX, spawn_disk_read};

/// Maximum number of helpers in the process, which leaves half of the pool to clients' reads.
pub(super) const HELPERS_MAX: usize = DISK_READS_MAX / 2;

/// A helper takes one permit for this many bytes of a row, so all helpers hold about 8 MiB.
const PERMIT_BYTES: usize = 256 << 10;

/// The number of helpers that a thread starts before each read. If reads are fast, the list is
/// finished before many threads have been woken.
const FAN_OUT: usize = 2;

pub(super) static PERMITS: Semaphore = Semaphore::const_new(HELPERS_MAX);

/// The reads that were performed, successfully or not.
pub(super) struct ReadTotals {
    pub(super) rows: usize,
    pub(super) bytes: usize,
}

/// Threads hold the read lock while they work. The calling thread finally takes the job, so that a
/// helper that starts late cannot keep the engine open.
type SharedJob = Arc<RwLock<Option<ReadJob>>>;

struct ReadJob {
    engine: Arc<dyn Reader>,
    reads: Vec<MissedRead>,
    bytes_max: usize,
    permits: &'static Semaphore,
    permits_per_helper: u32,
    /// The position of the next read.
    next: AtomicUsize,
    bytes: AtomicUsize,
}

/// Starts `reads` in order until they have found `bytes_max` bytes, and blocks until they have
/// finished. `row_bytes` is the expected size of a row.
pub(super) fn read_all(
    permits: &'static Semaphore,
    engine: Arc<dyn Reader>,
    reads: Vec<MissedRead>,
    bytes_max: usize,
    row_bytes: usize,
) -> ReadTotals {
    debug_assert!(row_bytes > 0, "each helper takes a permit");
    let shared = Arc::new(RwLock::new(Some(ReadJob {
        engine,
        reads,
        bytes_max,
        permits,
        permits_per_helper: u32::try_from(row_bytes.div_ceil(PERMIT_BYTES)).unwrap_or(u32::MAX),
        next: AtomicUsize::new(0),
        bytes: AtomicUsize::new(0),
    })));
    work(&shared);

    let job = shared.write().take().expect("only this thread takes the job");
    ReadTotals { rows: job.next.into_inner().min(job.reads.len()), bytes: job.bytes.into_inner() }
}

/// A simulation reads inline, because a second thread would make it nondeterministic.
fn fan_out() -> usize {
    #[cfg(any(test, feature = "simulation"))]
    if crate::raft::types::is_seeded() {
        return 0;
    }

    FAN_OUT
}

fn work(shared: &SharedJob) {
    // The lock is unavailable only when no read is left to start.
    let Some(guard) = shared.try_read() else { return };
    let Some(job) = &*guard else { return };

    while job.bytes.load(Ordering::Relaxed) < job.bytes_max {
        let position = job.next.fetch_add(1, Ordering::Relaxed);
        let Some(read) = job.reads.get(position) else { return };

        for _ in 0..fan_out().min(job.reads.len() - position - 1) {
            let Ok(permit) = job.permits.try_acquire_many(job.permits_per_helper) else { break };
            let shared = Arc::clone(shared);
            spawn_disk_read(move || {
                let _permit = permit;
                work(&shared);
            });
        }

        // The computation repeats a failed read, and reports the error.
        let bytes = read.perform(&*job.engine).unwrap_or(0);
        job.bytes.fetch_add(bytes.max(BLOCK_BYTES), Ordering::Relaxed);
    }
}
