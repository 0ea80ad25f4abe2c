//! One sled engine: a tree in the store, the before-image overlay for snapshot reads, and the write
//! path.
//!
//! A write has five steps, of which the first four run under the engine's writer lock:
//!
//! 1. Compute the changes from the tree. An error here has no effect.
//! 2. Copy the current rows into the overlay.
//! 3. Write the new rows and the state row to the tree in one sled batch. A failure here poisons
//!    the environment, and readers continue to see the rows in the overlay.
//! 4. Publish the new sequence number, which makes the batch visible.
//! 5. Wait, with no lock held, for the shared sync that the durability level requires.

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use sled::IVec;

use super::changes::{Changes, RECLAIM_PER_BATCH_MAX};
use super::group::Round;
use super::rows::{self, State};
use super::scan::SledScan;
use super::store::{CoveringRounds, Store};
use super::versions::Versions;
use crate::engine::dump::{self, Kind};
use crate::engine::limits::check_batch;
use crate::engine::names::NameGuard;
use crate::engine::{
    Direction, Durability, EngineStatus, EntryRef, KeyRange, Reader, Result, Scan, Seqno,
    StorageEngine, WriteBatch,
};
use crate::util::time::Timestamp;

/// The state that an engine and its views share.
pub(super) struct Core {
    // These two fields are never reassigned.
    pub(super) store: Arc<Store>,
    pub(super) tree: sled::Tree,
    // Lock order: `writer`, the locks of the store, `versions`, `progress`.
    /// Serializes writes; holds the state as of the newest batch that was applied.
    writer: Mutex<State>,
    pub(super) versions: RwLock<Versions>,
    progress: Mutex<Progress>,
    // This field is dropped last, so that the engine's name stays in use until all other fields
    // have been dropped.
    _name: NameGuard,
}

/// Tracks which batches are durable.
struct Progress {
    durable: Seqno,
    /// One entry per unfinished sync: its group commit round, and the sequence number of the newest
    /// batch that it will make durable. The queue stays short, with at most one entry per
    /// overlapping sync, plus one.
    pending: VecDeque<(Round, Seqno)>,
    /// The group commit rounds that will flush and sync the newest batch.
    cover: CoveringRounds,
}

impl Progress {
    fn advance_durable(&mut self, synced: Round) {
        while let Some((round, seqno)) = self.pending.front()
            && *round <= synced
        {
            self.durable = *seqno;
            self.pending.pop_front();
        }
    }

    fn add(&mut self, cover: CoveringRounds, seqno: Seqno) {
        self.cover = cover;
        match self.pending.back_mut() {
            Some((round, newest)) if *round == cover.synced() => *newest = seqno,
            _ => self.pending.push_back((cover.synced(), seqno)),
        }
    }
}

impl Core {
    /// Reads an entry's row as of the sequence number `moment`. The caller holds the read lock on
    /// `versions`.
    fn read(&self, versions: &Versions, entry_key: &IVec, moment: Seqno) -> Result<Option<IVec>> {
        if let Some(image) = versions.image(entry_key, moment) {
            return Ok(image.clone());
        }
        self.store.call("read", || self.tree.get(entry_key))
    }

    /// Passes the entry to `visit` if it exists and has not expired at `clock`.
    fn visit(
        &self,
        entry_key: &IVec,
        row: Option<&IVec>,
        clock: Timestamp,
        visit: &mut dyn FnMut(EntryRef<'_>),
    ) -> Result<bool> {
        let Some(row) = row else { return Ok(false) };
        let Some(entry) = rows::decode_entry(entry_key, row) else {
            return Err(self.store.corruption("malformed key-value record"));
        };
        let visible = entry.expires_at.is_none_or(|expires_at| expires_at > clock);
        if visible {
            visit(entry);
        }
        Ok(visible)
    }
}

/// An open engine.
pub(super) struct SledEngine {
    core: Arc<Core>,
}

impl SledEngine {
    /// Opens the engine in `tree` and syncs it, because the last writes before it was closed may
    /// not be durable yet.
    pub(super) fn open(
        store: Arc<Store>,
        tree: sled::Tree,
        name: NameGuard,
        view_bytes_max: usize,
    ) -> Result<Self> {
        let row = store.call("read", || tree.get(rows::STATE_KEY))?;
        let state = row
            .and_then(|row| State::decode(&row))
            .ok_or_else(|| store.corruption("missing or malformed engine state record"))?;
        let cover = store.cover();
        store.wait_durable(cover, Durability::Sync)?;
        let progress = Progress { durable: state.seqno, pending: VecDeque::new(), cover };
        Ok(Self {
            core: Arc::new(Core {
                store,
                tree,
                writer: Mutex::new(state),
                versions: RwLock::new(Versions::new(state, view_bytes_max)),
                progress: Mutex::new(progress),
                _name: name,
            }),
        })
    }

    fn freeze(&self) -> Result<SledView> {
        let mut versions = self.core.versions.write();
        let state = versions.now();
        versions.pin(state.seqno)?;
        Ok(SledView { core: self.core.clone(), state })
    }

    /// Applies `batch` and makes it visible, without waiting for durability (steps 1 to 4 in the
    /// module documentation). Returns the new state, the group commit rounds that will include the
    /// write, and the number of expired entries reclaimed.
    fn apply(&self, batch: &WriteBatch) -> Result<(State, CoveringRounds, usize)> {
        let core = &*self.core;
        let mut writer = core.writer.lock();
        let changes = Changes::of(&core.store, &core.tree, *writer, batch)?;
        let (state, reclaimed) = (changes.state(), changes.reclaimed());
        let rows = changes.rows()?;
        core.versions.write().record(state.seqno, changes.images());
        let cover = core.store.apply(&core.tree, rows)?;
        core.versions.write().publish(state);
        *writer = state;
        let mut progress = core.progress.lock();
        progress.advance_durable(core.store.synced());
        progress.add(cover, state.seqno);
        Ok((state, cover, reclaimed))
    }
}

impl Reader for SledEngine {
    fn get_with(&self, key: &[u8], visit: &mut dyn FnMut(EntryRef<'_>)) -> Result<bool> {
        let core = &*self.core;
        let entry_key = rows::entry_key(key);
        let (row, clock) = {
            let versions = core.versions.read();
            let now = versions.now();
            (core.read(&versions, &entry_key, now.seqno)?, now.clock)
        };
        core.visit(&entry_key, row.as_ref(), clock, visit)
    }

    fn get_many(&self, keys: &[&[u8]], visit: &mut dyn FnMut(usize, EntryRef<'_>)) -> Result<()> {
        let core = &*self.core;
        let versions = core.versions.read();
        let now = versions.now();
        for (position, key) in keys.iter().enumerate() {
            let entry_key = rows::entry_key(key);
            let row = core.read(&versions, &entry_key, now.seqno)?;
            core.visit(&entry_key, row.as_ref(), now.clock, &mut |entry| visit(position, entry))?;
        }
        Ok(())
    }

    fn scan<'a>(&'a self, range: KeyRange<'_>, direction: Direction) -> Result<Box<dyn Scan + 'a>> {
        Ok(Box::new(SledScan::new(self.freeze()?, range, direction)))
    }

    fn clock(&self) -> Timestamp {
        self.core.versions.read().now().clock
    }
}

impl StorageEngine for SledEngine {
    fn write(&self, batch: &WriteBatch, durability: Durability) -> Result<Seqno> {
        let store = &*self.core.store;
        check_batch(batch)?;
        store.check_writable()?;
        if batch.is_empty() {
            let seqno = self.core.versions.read().now().seqno;
            let cover = self.core.progress.lock().cover;
            store.wait_durable(cover, durability)?;
            return Ok(seqno);
        }
        store.check_space(batch)?;
        let (state, cover, _) = self.apply(batch)?;
        store.wait_durable(cover, durability).map_err(|error| store.after_apply(error))?;
        Ok(state.seqno)
    }

    fn may_wait(&self) -> bool {
        // sled may do page I/O at any time.
        true
    }

    fn view(&self) -> Result<Box<dyn Reader>> {
        Ok(Box::new(self.freeze()?))
    }

    fn flush(&self) -> Result<()> {
        self.write(&WriteBatch::new(), Durability::Sync).map(|_| ())
    }

    /// Removes all expired entries, regardless of the range. sled has no manual compaction: its
    /// background thread rewrites mostly obsolete log segments, across all trees.
    fn compact(&self, _range: KeyRange<'_>) -> Result<()> {
        self.core.store.check_writable()?;
        while self.apply(&WriteBatch::new())?.2 == RECLAIM_PER_BATCH_MAX {}
        self.flush()
    }

    fn checkpoint(&self, directory: &Path) -> Result<()> {
        self.checkpoint_at(directory, &mut || {})
    }

    fn checkpoint_at(&self, directory: &Path, taken: &mut dyn FnMut()) -> Result<()> {
        let view = self.freeze()?;
        taken();
        let State { clock, seqno, bytes, .. } = view.state;
        self.core.store.check_space_for_bytes(bytes)?;
        let mut scan = SledScan::new(view, KeyRange::ALL, Direction::Forward);
        dump::write(directory, dump::Header { kind: Kind::Sled, clock, seqno }, &mut scan)
    }

    fn status(&self) -> EngineStatus {
        let versions = self.core.versions.read();
        let State { keys, bytes, .. } = versions.now();
        let figures = BTreeMap::from([
            ("open_views", to_stat(versions.view_count())),
            ("view_images_bytes", to_stat(versions.bytes())),
        ]);
        EngineStatus {
            keys,
            bytes,
            // All engines share one log file, so only the environment's status reports disk usage.
            disk_bytes: 0,
            memory_bytes: versions.bytes() as u64,
            writable: self.core.store.check_writable().is_ok(),
            figures,
        }
    }

    fn durable(&self) -> Seqno {
        let mut progress = self.core.progress.lock();
        progress.advance_durable(self.core.store.synced());
        progress.durable
    }

    fn next_expiry(&self) -> Option<Timestamp> {
        let after_clock = Timestamp::from_millis(self.clock().as_millis().checked_add(1)?);
        let start = rows::expiry_bound(after_clock);
        let mut expiries = self.core.tree.range(start.as_slice()..rows::BEYOND_EXPIRIES);
        // Ignore corruption here, because reads and writes of the affected entries report it.
        let (row_key, _) = self.core.store.next(&mut expiries).ok()??;
        rows::decode_expiry_key(&row_key).map(|(expires_at, _)| expires_at)
    }
}

/// A snapshot. It stays readable during later writes because the overlay (`versions`) keeps the
/// previous contents of the rows that those writes change.
pub(super) struct SledView {
    pub(super) core: Arc<Core>,
    pub(super) state: State,
}

impl Drop for SledView {
    fn drop(&mut self) {
        self.core.versions.write().release(self.state.seqno);
    }
}

impl Reader for SledView {
    fn get_with(&self, key: &[u8], visit: &mut dyn FnMut(EntryRef<'_>)) -> Result<bool> {
        let entry_key = rows::entry_key(key);
        let row = {
            let versions = self.core.versions.read();
            versions.check(self.state.seqno)?;
            self.core.read(&versions, &entry_key, self.state.seqno)?
        };
        self.core.visit(&entry_key, row.as_ref(), self.state.clock, visit)
    }

    fn get_many(&self, keys: &[&[u8]], visit: &mut dyn FnMut(usize, EntryRef<'_>)) -> Result<()> {
        for (position, key) in keys.iter().enumerate() {
            self.get_with(key, &mut |entry| visit(position, entry))?;
        }
        Ok(())
    }

    fn scan<'a>(&'a self, range: KeyRange<'_>, direction: Direction) -> Result<Box<dyn Scan + 'a>> {
        self.core.versions.write().pin(self.state.seqno)?;
        let view = Self { core: self.core.clone(), state: self.state };
        Ok(Box::new(SledScan::new(view, range, direction)))
    }

    fn clock(&self) -> Timestamp {
        self.state.clock
    }
}

#[expect(clippy::cast_precision_loss, reason = "statistics are exact up to 2^53")]
const fn to_stat(number: usize) -> f64 {
    number as f64
}
