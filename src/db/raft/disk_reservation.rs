//! Reserves disk space for log entries that rewrite stored documents, from the time they are
//! admitted until they are applied. All groups of a node share the disk, so without reservations
//! each group would admit an entry for the same free space.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kvstore_core::command::TxnId;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_storage::engine::BATCH_BYTES_MAX;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::disk_space::DiskSpace;
use super::types::GroupId;

/// The highest rewrite cost that one log entry can have (`state_machine/disk_cost.rs`).
const ENTRY_COST_MAX: u64 = 4 * BATCH_BYTES_MAX as u64;

/// With this much space to spare, no entry is measured however many are in flight. Otherwise small
/// transactions in many shards would need dry runs even on a large disk.
const UNMEASURED_BYTES_MAX: u64 = 8 * ENTRY_COST_MAX;

/// Deletes may use the reserve until it has shrunk by this factor.
const DELETE_RESERVE_DIVISOR: u64 = 4;

/// A delete with at most this cost is accepted however full the disk is, like a plain delete.
const SMALL_DELETE_BYTES: u64 = 256 << 10;

/// A prepared transaction's reservation ends after this time, because another leader may have
/// finished the transaction.
const PREPARED_TTL: Duration = Duration::from_secs(30);

/// All reservations on one disk.
#[derive(Default)]
pub(super) struct Reservations {
    /// The measured cost of the entries in flight.
    measured: AtomicU64,
    /// The worst-case cost of the other entries in flight. It never causes a rejection.
    unmeasured: AtomicU64,
    /// The cost of each prepared transaction, and when it was admitted.
    prepared: Mutex<BTreeMap<(GroupId, TxnId), (u64, Instant)>>,
}

impl Reservations {
    /// Returns the space that is not available to other writes.
    pub(super) fn bytes(&self) -> u64 {
        let mut prepared = self.prepared.lock();
        prepared.retain(|_, (_, since)| since.elapsed() < PREPARED_TTL);

        let prepared_bytes: u64 = prepared.values().map(|(bytes, _)| bytes).sum();
        prepared_bytes + self.measured.load(Ordering::Acquire)
    }
}

/// The disk space of one log entry. Dropping the reservation releases the space.
pub(super) struct Reservation {
    disk: Arc<DiskSpace>,
    measured: u64,
    unmeasured: u64,
}

impl Reservation {
    /// Returns an empty reservation.
    pub(super) fn new(disk: &Arc<DiskSpace>) -> Self {
        Self { disk: Arc::clone(disk), measured: 0, unmeasured: 0 }
    }

    /// Reserves enough for any entry, if the `free` bytes allow that.
    pub(super) fn worst_case(disk: &Arc<DiskSpace>, free: u64) -> Option<Self> {
        let others = disk.reservations.unmeasured.fetch_add(ENTRY_COST_MAX, Ordering::AcqRel);
        let reservation = Self { disk: Arc::clone(disk), measured: 0, unmeasured: ENTRY_COST_MAX };

        let needed =
            (others + ENTRY_COST_MAX).min(UNMEASURED_BYTES_MAX) + disk.reservations.bytes();
        (free.saturating_sub(disk.free_min) >= needed).then_some(reservation)
    }

    /// Reserves `bytes` of the `free` bytes for one command.
    ///
    /// # Errors
    ///
    /// DISK_FULL if too little space would remain.
    pub(super) fn add(&mut self, bytes: u64, free: u64, is_delete: bool) -> Result<()> {
        let reservations = &self.disk.reservations;
        let floor = self.disk.free_min / if is_delete { DELETE_RESERVE_DIVISOR } else { 1 };

        // Add before checking, so that of two concurrent calls at least one sees the other.
        reservations.measured.fetch_add(bytes, Ordering::AcqRel);
        let available = free.saturating_sub(floor).saturating_sub(reservations.bytes() - bytes);
        if bytes <= available || (is_delete && bytes <= SMALL_DELETE_BYTES) {
            self.measured += bytes;
            return Ok(());
        }
        reservations.measured.fetch_sub(bytes, Ordering::AcqRel);
        self.disk.note_shortage(bytes);

        let advice = if is_delete {
            "a cross-shard transaction rewrites the values of its keys that have a ttl, and etcd mode logs the deleted values, so delete the keys one at a time or, outside etcd mode, with a range delete"
        } else {
            "the whole of each changed document is rewritten, so change fewer documents at a time, or free disk space"
        };
        let message = format!(
            "the request needs {bytes} bytes on the shard leader's disk, but only {available} are available (see kvstore.storage.disk-free-min); {advice}"
        );
        Err(Error::new(Reason::DiskFull, message))
    }

    /// Keeps `bytes` of this reservation until the transaction's Finish step takes them over.
    pub(super) fn keep_for_finish(&mut self, txn: (GroupId, TxnId), bytes: u64) {
        let reservations = &self.disk.reservations;
        reservations.prepared.lock().insert(txn, (bytes, Instant::now()));
        reservations.measured.fetch_sub(bytes, Ordering::AcqRel);
        self.measured -= bytes;
    }

    /// Takes over the space that the transaction's Prepare step has kept.
    pub(super) fn take_from_prepare(&mut self, txn: (GroupId, TxnId)) {
        let reservations = &self.disk.reservations;
        if let Some((bytes, _)) = reservations.prepared.lock().remove(&txn) {
            reservations.measured.fetch_add(bytes, Ordering::AcqRel);
            self.measured += bytes;
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.disk.reservations.measured.fetch_sub(self.measured, Ordering::AcqRel);
        self.disk.reservations.unmeasured.fetch_sub(self.unmeasured, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use kvstore_storage::util::fs::MemoryFileSystem;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn space_stays_reserved_until_the_transaction_ends() {
        let disk = Arc::new(DiskSpace::new(Arc::new(MemoryFileSystem::default()), "/".into(), 100));
        let fits = |bytes| Reservation::new(&disk).add(bytes, 200, false).is_ok();
        let txn = |id| (GroupId(0), TxnId(id));

        let mut prepare = Reservation::new(&disk);
        prepare.add(90, 200, false).expect("fits");
        prepare.keep_for_finish(txn(1), 50);
        prepare.keep_for_finish(txn(2), 30);
        assert!(fits(10) && !fits(11));
        drop(prepare);

        let mut finish = Reservation::new(&disk);
        finish.take_from_prepare(txn(1));
        assert!(fits(20) && !fits(21));
        drop(finish);
        assert!(fits(70) && !fits(71));

        tokio::time::advance(PREPARED_TTL).await;
        assert!(fits(100) && !fits(101));
    }
}
