//! Retains point-in-time views of a replica's engine, one for each snapshot read
//! (`router/snapshot.rs`).
//!
//! A view delays garbage collection, so views are limited in number and expire automatically. They
//! are dropped with the replica, so that its engine can be removed.
//!
//! A view also keeps its memtables in memory after they are flushed, when the engine's budget no
//! longer counts them. [`Views`] estimates this memory, so that the router can limit it. The time
//! between two flushes is an **epoch**, and the views of one epoch share their memtables. These
//! keep growing until they are flushed, so their size is sampled as the replica writes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kvstore_core::command::TxnId;
use kvstore_core::error::{Error, Result};
use kvstore_storage::engine::{Reader, Seqno, StorageEngine};
use kvstore_storage::util::time::Timestamp;
use parking_lot::Mutex;
use tokio::time::Instant;
use uuid::Uuid;

use crate::state_machine::locks::{ResolvedIntent, Verdict};

/// Maximum number of views per replica. At the limit, new views are rejected.
const VIEWS_MAX: usize = 2048;

/// The retry delay suggested to clients at [`VIEWS_MAX`].
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// While any view is open, the size of the memtables is sampled each time this many bytes have been
/// written.
const SAMPLE_BYTES: usize = 256 << 10;

/// A view expires after this long without a read.
const IDLE_MAX: Duration = Duration::from_mins(1);

/// Maximum lifetime of a view. It must outlast a large export, and only stops a client that keeps
/// reading from pinning SSTables forever.
const LIFE_MAX: Duration = Duration::from_hours(24);

/// A point-in-time view of a shard.
pub struct View {
    reader: Box<dyn Reader>,
    now: Timestamp,
    decided: OnceLock<DecidedTxns>,
}

/// The outcomes of the cross-shard transactions that are prepared in a view.
struct DecidedTxns {
    fates: BTreeMap<String, ResolvedIntent>,
    committed: Vec<(TxnId, Verdict)>,
}

/// A replica's retained views, by snapshot id.
#[derive(Default)]
pub(crate) struct Views {
    state: Mutex<ViewsState>,
    /// Bytes written since the size of the memtables was last sampled.
    unsampled_bytes: AtomicUsize,
}

#[derive(Default)]
struct ViewsState {
    views: BTreeMap<Uuid, RetainedView>,
    epoch: u64,
    /// The sequence number of the engine's last flushed write, which is used to detect flushes.
    flushed: Seqno,
    /// The latest sample of the memtables' size, if one was taken since the last flush.
    memtable_bytes: Option<u64>,
}

/// The estimated size of the memtables that are already flushed, but stay in memory because a
/// replica's views still refer to them.
pub(crate) struct PinnedMemory {
    pub(crate) bytes: u64,
    /// Among the views that keep a flushed memtable in memory, the time at which the oldest view
    /// reaches its maximum lifetime.
    pub(crate) oldest: Instant,
}

struct RetainedView {
    view: Arc<View>,
    /// The hard expiry time, which reads do not extend.
    last: Instant,
    /// The idle expiry time, which each read extends.
    until: Instant,
    epoch: u64,
    /// The largest sampled size of the view's memtables.
    memtable_bytes: u64,
}

impl View {
    /// Creates a view of `reader`, taken at the group's time `now`.
    pub(crate) const fn new(reader: Box<dyn Reader>, now: Timestamp) -> Self {
        Self { reader, now, decided: OnceLock::new() }
    }

    /// Returns the reader for the view's rows.
    pub(crate) fn reader(&self) -> &dyn Reader {
        &*self.reader
    }

    /// Returns the time of the Raft group's replicated clock at which the view was taken.
    pub(crate) const fn now(&self) -> Timestamp {
        self.now
    }

    /// Returns the resolved write intents of cross-shard transactions, which override the stored
    /// rows of their keys.
    pub(crate) fn resolved_intents(&self) -> Option<&BTreeMap<String, ResolvedIntent>> {
        self.decided.get().map(|decided| &decided.fates)
    }

    /// Returns the prepared transactions that have committed.
    pub(crate) fn committed(&self) -> &[(TxnId, Verdict)] {
        self.decided.get().map_or(&[], |decided| &decided.committed)
    }

    /// Sets [`Self::resolved_intents`] and [`Self::committed`]. Later calls are ignored.
    pub(crate) fn decide(
        &self,
        fates: BTreeMap<String, ResolvedIntent>,
        committed: &[(TxnId, Verdict)],
    ) {
        let _ = self.decided.set(DecidedTxns { fates, committed: committed.to_vec() });
    }
}

impl Views {
    /// Retains `view` of `engine` for the snapshot `id`.
    ///
    /// # Errors
    ///
    /// OVERLOADED if the replica already has [`VIEWS_MAX`] views.
    pub(crate) fn keep(&self, id: Uuid, view: View, engine: &dyn StorageEngine) -> Result<()> {
        let now = Instant::now();
        let mut state = self.state.lock();
        state.views.retain(|_, kept| kept.until > now);
        if state.views.len() >= VIEWS_MAX {
            let message = format!(
                "a shard already has {VIEWS_MAX} open snapshots; retry once others have been read to their end or have expired"
            );
            return Err(Error::overloaded(message, RETRY_AFTER));
        }

        state.advance_epoch(engine);
        let kept = RetainedView {
            view: Arc::new(view),
            last: now + LIFE_MAX,
            until: now + IDLE_MAX,
            epoch: state.epoch,
            memtable_bytes: 0,
        };
        state.views.insert(id, kept);
        Ok(())
    }

    /// Returns the view of the snapshot `id` unless it has expired, and resets its idle timer.
    pub(crate) fn get(&self, id: Uuid) -> Option<Arc<View>> {
        let now = Instant::now();
        let mut state = self.state.lock();
        let kept = state.views.get_mut(&id).filter(|kept| kept.until > now)?;
        kept.until = kept.last.min(now + IDLE_MAX);
        Some(Arc::clone(&kept.view))
    }

    /// Makes the view of the snapshot `id` expire unless it is read again in time. `after` is the
    /// delay until it expires.
    pub(crate) fn end(&self, id: Uuid, after: Duration) {
        if let Some(kept) = self.state.lock().views.get_mut(&id) {
            kept.until = kept.until.min(Instant::now() + after);
        }
        self.remove_expired();
    }

    /// Drops expired views.
    pub(crate) fn remove_expired(&self) {
        let now = Instant::now();
        self.state.lock().views.retain(|_, kept| kept.until > now);
    }

    /// Records that `bytes` were written to `engine`.
    pub(super) fn note_write(&self, engine: &dyn StorageEngine, bytes: usize) {
        let before = self.unsampled_bytes.fetch_add(bytes, Ordering::Relaxed);
        // Never wait for the lock, because its holder may be dropping views, which deletes files.
        if before.saturating_add(bytes) >= SAMPLE_BYTES
            && let Some(mut state) = self.state.try_lock()
        {
            self.unsampled_bytes.store(0, Ordering::Relaxed);
            state.memtable_bytes = None;
            state.sample(engine);
        }
    }

    /// Returns the memory that the views pin, or `None` if none of their memtables was flushed.
    pub(crate) fn pinned(&self, engine: &dyn StorageEngine) -> Option<PinnedMemory> {
        let mut state = self.state.lock();
        state.sample(engine);

        let flushed = || state.views.values().filter(|kept| kept.epoch < state.epoch);
        let mut epochs = BTreeMap::<u64, u64>::new();
        for kept in flushed() {
            let bytes = epochs.entry(kept.epoch).or_default();
            *bytes = kept.memtable_bytes.max(*bytes);
        }

        let oldest = flushed().map(|kept| kept.last).min()?;
        Some(PinnedMemory { bytes: epochs.values().sum(), oldest })
    }

    /// Drops the oldest view and all other views that were taken between the same two flushes. This
    /// frees the memtables that these views share.
    pub(crate) fn end_oldest_epoch(&self) {
        let mut state = self.state.lock();
        let oldest = state.views.values().map(|kept| kept.epoch).min();
        state.views.retain(|_, kept| Some(kept.epoch) != oldest);
    }
}

impl ViewsState {
    fn advance_epoch(&mut self, engine: &dyn StorageEngine) {
        // The engine has no WAL of its own, so its durable sequence number advances only when it
        // flushes.
        let flushed = engine.durable();
        if flushed != self.flushed {
            self.flushed = flushed;
            self.memtable_bytes = None;
            self.epoch += 1;
        }
    }

    /// Updates the memory estimate of each view whose memtables may still be growing.
    fn sample(&mut self, engine: &dyn StorageEngine) {
        if self.views.is_empty() {
            return;
        }

        self.advance_epoch(engine);
        let bytes = *self.memtable_bytes.get_or_insert_with(|| engine.status().memory_bytes);
        // Also update the views that were taken between the last two flushes. The last flush may
        // have written only an immutable memtable, in which case these views still refer to the
        // active memtable, which keeps growing.
        for kept in self.views.values_mut().filter(|kept| kept.epoch + 1 >= self.epoch) {
            kept.memtable_bytes = kept.memtable_bytes.max(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use kvstore_core::error::Reason;
    use kvstore_storage::engine::Environment as _;
    use kvstore_storage::engine::memory::MemoryEnvironment;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn views_expire_and_new_ones_are_rejected_at_the_limit() {
        let engine = MemoryEnvironment::new().open("a").expect("an engine");
        let (views, id) = (Views::default(), Uuid::from_u128);
        let try_keep = |number| {
            let view = View::new(engine.view().expect("a view"), Timestamp::NEVER);
            views.keep(id(number), view, &*engine)
        };
        let keep = |number| try_keep(number).expect("is below the limit");
        keep(0);
        for _ in 0..1_599 {
            tokio::time::advance(IDLE_MAX * 9 / 10).await;
            assert!(views.get(id(0)).is_some(), "it is in use");
        }
        keep(1);
        tokio::time::advance(IDLE_MAX * 19 / 20).await;
        assert!(views.get(id(0)).is_none(), "its life is over");
        assert!(views.get(id(1)).is_some(), "it is young");
        tokio::time::advance(IDLE_MAX).await;
        assert!(views.get(id(1)).is_none(), "it was idle too long");
        views.remove_expired();
        assert!(views.state.lock().views.is_empty());

        let limit = VIEWS_MAX as u128;
        (0..limit).for_each(keep);
        assert_eq!(try_keep(limit).expect_err("is at the limit").reason(), Reason::Overloaded);
        assert!((0..limit).all(|number| views.get(id(number)).is_some()), "none was evicted");
        views.end(id(1), Duration::from_secs(1));
        assert!(views.get(id(1)).is_some(), "it is readable in the grace period");
        views.end(id(1), Duration::ZERO);
        assert!(views.get(id(1)).is_none());
        keep(limit);
    }
}
