//! Point-in-time views of a shard, retained so that a snapshot read can span several requests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kvstore_core::command::{EntryRules, PrepareNumber, TxnId};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{Key, ShardId};
use kvstore_storage::engine::{Direction, EntryRef, KeyRange};
use kvstore_storage::util::time::Timestamp;
use uuid::Uuid;

use super::{ReadDocument, ReadHandle, Shard, ShardReader, Source, seconds_left};
use crate::raft::state::views::{PinnedMemory, View};
use crate::state_machine::ChangeLogBounds;
use crate::state_machine::locks::{ResolvedIntent, Verdict, locked_rows, prepared_before};

/// Metadata of a view.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ViewInfo {
    /// The sequence number of the next change in the change log; 0 if the change log has not
    /// started or its expiry index is still being backfilled.
    pub(crate) next_change: u64,
    /// The prepared cross-shard transactions, each with its primary shard and the sequence number
    /// that this shard assigned to its Prepare.
    pub(crate) held: Vec<(TxnId, ShardId, PrepareNumber)>,
}

impl ReadHandle {
    /// Retains a view of the current state for the snapshot `id`.
    ///
    /// # Errors
    ///
    /// Engine read errors. OVERLOADED if the replica has too many views.
    pub(crate) fn keep_view(&self, id: Uuid) -> Result<ViewInfo> {
        let state = self.0.state();
        let engine = state.engine();
        let view = View::new(engine.view()?, self.0.now());
        let marks = ChangeLogBounds::read(view.reader())?.filter(|marks| marks.is_whole);
        let held = prepared_before(view.reader(), Timestamp::NEVER, usize::MAX)?;
        let held = held.into_iter().map(|(id, held)| (id, held.home, held.vote)).collect();
        state.views().keep(id, view, &*engine)?;
        Ok(ViewInfo { next_change: marks.map_or(0, |marks| marks.next), held })
    }
}

impl Shard {
    /// Schedules the release of the view of the snapshot `id`. `after` is how long the view must be
    /// idle before it is released.
    pub(crate) fn end_view(&self, id: Uuid, after: Duration) {
        if let Some(replica) = self.route.local_replica() {
            replica.state().views().end(id, after);
        }
    }

    /// Releases expired views.
    pub(crate) fn end_old_views(&self) {
        if let Some(replica) = self.route.local_replica() {
            replica.state().views().remove_expired();
        }
    }

    /// Returns the size of the flushed memtables that stay in memory because this shard's
    /// point-in-time views still refer to them, or `None` if there are no such memtables.
    pub(crate) fn pinned_memory(&self) -> Option<PinnedMemory> {
        let replica = self.route.local_replica()?;
        replica.state().views().pinned(&*replica.state().engine())
    }

    /// Releases the views that pin the oldest memtables.
    pub(crate) fn end_oldest_views(&self) {
        if let Some(replica) = self.route.local_replica() {
            replica.state().views().end_oldest_epoch();
        }
    }

    /// Returns the view of the snapshot `id`, if this node retains it.
    pub fn view(&self, id: Uuid) -> Option<Arc<View>> {
        self.route.local_replica()?.state().views().get(id)
    }

    /// Returns a reader that scans `view`.
    pub fn reader_of(&self, view: Arc<View>) -> ShardReader {
        self.count_read();
        ShardReader::of_view(view)
    }
}

impl ShardReader {
    pub(super) fn of_view(view: Arc<View>) -> Self {
        Self { now: view.now(), source: Source::View(view), recent_indexes: None }
    }
}

/// Resolves the write intents in a `view` of `shard`. `committed` lists the transactions that their
/// primary shards have committed.
///
/// # Errors
///
/// Engine read errors.
pub(crate) fn decide(shard: &Shard, view: &View, committed: &[(TxnId, Verdict)]) -> Result<()> {
    let mut fates = BTreeMap::new();
    let mut rows = view.reader().scan(locked_rows(), Direction::Forward)?;
    while let Some(EntryRef { key, value, .. }) = rows.next()? {
        let decided = |id| committed.iter().find(|(other, _)| *other == id);
        ResolvedIntent::read(key, value, &mut fates, |_, id, _| {
            decided(id).map(|(_, verdict)| verdict.succeeded)
        })?;
    }
    drop(rows);

    // Hide an expired intent only if the shard will never store it, or the key would reappear.
    if shard.replica()?.state().rules() >= EntryRules::Version4 {
        let clock = view.reader().clock();
        for fate in fates.values_mut() {
            if matches!(fate, ResolvedIntent::Stored { expires_at: Some(at), .. } if *at <= clock) {
                *fate = ResolvedIntent::Removed;
            }
        }
    }

    view.decide(fates, committed);
    Ok(())
}

fn malformed() -> Error {
    Error::new(Reason::Corruption, "corrupt transaction write: invalid key")
}

impl ShardReader {
    /// Returns a reader whose scans all see the same state.
    pub(crate) fn frozen(&self) -> Result<Self> {
        let view = match &self.source {
            Source::Engine(engine) => Arc::new(View::new(engine.view()?, self.now)),
            Source::View(view) => Arc::clone(view),
        };
        Ok(Self {
            source: Source::View(view),
            now: self.now,
            recent_indexes: self.recent_indexes.clone(),
        })
    }

    pub(super) fn resolved_intents(&self) -> Option<&BTreeMap<String, ResolvedIntent>> {
        match &self.source {
            Source::Engine(_) => None,
            Source::View(view) => view.resolved_intents(),
        }
    }

    /// Returns, in key order, the documents in `range` that exist in the view only as write intents
    /// of committed transactions.
    ///
    /// # Errors
    ///
    /// CORRUPTION if one of them has a malformed key.
    pub fn written(
        &self,
        range: KeyRange<'_>,
        direction: Direction,
    ) -> Result<Vec<(Key, ReadDocument)>> {
        let mut found = Vec::new();
        for (key, fate) in self.resolved_intents().into_iter().flatten() {
            let ResolvedIntent::Stored { value, version, expires_at, lease } = fate else {
                continue;
            };
            if !range.contains(key.as_bytes()) {
                continue;
            }
            let key = Key::new(key.clone()).map_err(|_| malformed())?;
            let ttl_seconds = expires_at.map(|expires_at| seconds_left(expires_at, self.now));
            found.push((
                key,
                ReadDocument {
                    value: value.clone(),
                    version: *version,
                    ttl_seconds,
                    lease: *lease,
                },
            ));
        }
        if direction == Direction::Reverse {
            found.reverse();
        }
        Ok(found)
    }
}
