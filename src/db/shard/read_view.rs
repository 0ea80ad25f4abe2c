//! Reads documents together with their transaction locks, from one view of the engine.
//!
//! Separate reads could miss a transaction that locks and unlocks a key while the documents are
//! being read. A lock also holds the expiry time of its document, whose row has none meanwhile.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use kvstore_core::error::Result;
use kvstore_storage::engine::{KeyRange, Reader};

use super::{ReadDocument, ReadHandle, Shard, ShardReader, Source, document, seconds_left};
use crate::raft::state::views::View;
use crate::state_machine::locks::{Lock, ResolvedIntent, lock_of, locks_in, visit_locks};
use crate::state_machine::record::{self, RowKey};

impl ReadHandle {
    /// True if the replica may have transaction locks now. A later view can differ.
    pub(crate) fn has_locks(&self) -> bool {
        self.0.state().has_locks()
    }

    /// Returns a view of the current state, and true if the view may contain locks.
    pub(super) fn view(&self) -> Result<(Box<dyn Reader>, bool)> {
        let state = self.0.state();
        let (view, has_locks) = state.lock_flag().during(|| state.engine().view());
        Ok((view?, has_locks))
    }

    /// As [`Shard::read_keys`], but does not count as a read in the statistics.
    pub(crate) fn read_keys(
        &self,
        keys: &[&[u8]],
        visit: &mut dyn FnMut(usize, ReadDocument) -> Result<()>,
    ) -> Result<Vec<Lock>> {
        let (view, has_locks) = self.view()?;
        let mut locks = BTreeMap::new();
        if has_locks {
            for (position, key) in keys.iter().enumerate() {
                locks.extend(lock_of(&*view, key)?.map(|lock| (position, lock)));
            }
        }

        let rows: Vec<_> = keys.iter().map(|key| record::document_key(key)).collect();
        let rows: Vec<&[u8]> = rows.iter().map(RowKey::as_slice).collect();
        let mut result = Ok(());
        view.get_many(&rows, &mut |position, entry| {
            if result.is_err() {
                return;
            }
            result = document(&self.0, entry).and_then(|mut document| {
                if let Some(at) = locks.get(&position).and_then(|lock| lock.expires_at) {
                    document.ttl_seconds = Some(seconds_left(at, self.0.now()));
                }
                visit(position, document)
            });
        })?;
        result?;

        Ok(locks.into_values().filter(|lock| lock.is_written).collect())
    }

    /// Returns a reader for `range` in the current state, and true if a transaction may write to the
    /// range in that state.
    ///
    /// # Errors
    ///
    /// As [`Shard::read_key`].
    pub(crate) fn range_reader(&self, range: KeyRange<'_>) -> Result<(ShardReader, bool)> {
        let (reader, has_locks) = self.view()?;
        let view = View::new(reader, self.0.now());

        let mut is_locked = false;
        if has_locks && !range.is_empty() {
            let mut expiries = BTreeMap::new();
            visit_locks(view.reader(), range, |key, lock| {
                if let Some(at) = lock.expires_at {
                    expiries.insert(key.to_owned(), ResolvedIntent::Expires(at));
                }
                is_locked |= lock.is_written;
            })?;
            view.decide(expiries, &[]);
        }

        let reader = ShardReader::of_view(Arc::new(view));
        Ok((ShardReader { recent_indexes: self.indexes(), ..reader }, is_locked))
    }
}

impl ShardReader {
    /// Returns one lock for each transaction that may write to `range` in this reader's state.
    pub(crate) fn locks_in(&self, range: KeyRange<'_>) -> Result<Vec<Lock>> {
        match &self.source {
            Source::Engine(engine) => locks_in(&**engine, range),
            Source::View(view) => locks_in(view.reader(), range),
        }
    }
}

impl Shard {
    /// Returns a log index that this node knows to be committed.
    pub(crate) fn known_index(&self) -> u64 {
        self.known_index.load(Ordering::Acquire)
    }

    /// Records that the entry `index` is committed.
    pub(crate) fn learn_index(&self, index: u64) {
        // Most responses repeat the index, and a load does not invalidate other cores' caches.
        if index > self.known_index() {
            self.known_index.fetch_max(index, Ordering::AcqRel);
        }
    }

    /// Reads `keys` from one state of the shard. For each key that exists, calls `visit` with the
    /// key's index in `keys` and its document. Returns the locks of the transactions that may write
    /// one of the keys.
    ///
    /// # Errors
    ///
    /// As [`Self::read_key`], or the first error that `visit` returns.
    pub(crate) fn read_keys(
        &self,
        handle: &ReadHandle,
        keys: &[&[u8]],
        visit: &mut dyn FnMut(usize, ReadDocument) -> Result<()>,
    ) -> Result<Vec<Lock>> {
        handle.read_keys(keys, visit).inspect(|_| self.count_read())
    }
}
