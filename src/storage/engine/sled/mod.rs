//! A storage engine built on sled 0.34, as a benchmark baseline and an alternative to the LSM
//! engine.
//!
//! The directory contains `lock`, which is locked while the environment is open, and `sled/`, a
//! single `sled::Db` for all engines of the node. Each engine is one sled tree (see `rows`), and
//! the default tree is the catalogue:
//!
//! | row | key | value |
//! |---|---|---|
//! | version | `version` | 1 (4, little-endian) |
//! | engine | `engine/`, name | id of its tree (8, little-endian) |
//!
//! The tree with id `n` is named `tree-n`. New ids count up from the largest id in use. A tree
//! without a catalogue row was orphaned by a crash while an engine was being created, replaced or
//! removed, and is dropped on open.
//!
//! # Limitations
//!
//! * [`Durability::Buffered`] requires a flush of sled's log, which concurrent writers share (see
//!   `store`).
//! * Corruption in the tail of sled's log is silently truncated (see `store`).
//! * A range delete reads and removes each entry in the range, and holds all of them in memory as
//!   one batch.
//! * A view uses memory for the rows that are overwritten while it is open. Above
//!   [`SledOptions::view_bytes_max`] the view is invalidated, and its reads fail with
//!   [`Error::Invalid`].
//! * sled stores a leaf of up to 16 entries as one page, in memory and on disk, so large values are
//!   rewritten along with their page.
//! * sled has one global lock for all databases. The whole *process* therefore applies one batch at
//!   a time across all engines, and reads wait for that batch. Neither waits for a sync.
//! * Opening reads the whole log since sled's last internal snapshot. It does not have to count
//!   entries, because each engine stores its counters in a row.

mod changes;
mod engine;
mod group;
mod rows;
mod scan;
mod store;
#[cfg(test)]
mod tests;
mod versions;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use self::engine::SledEngine;
use self::rows::State;
use self::store::Store;
use super::dump::{DumpReader, Kind};
use super::names::NamesInUse;
use super::{Durability, Environment, EnvironmentStatus, Error, Result, StorageEngine};

const VERSION: u32 = 1;
const VERSION_KEY: &[u8] = b"version";
const ENGINE_PREFIX: &[u8] = b"engine/";
const TREE_PREFIX: &str = "tree-";

/// Target batch size when installing a checkpoint.
const INSTALL_BATCH_BYTES: usize = 1024 * 1024;

/// Options for the sled engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SledOptions {
    /// Bytes of main memory for sled's page cache, over all engines.
    pub cache_bytes: u64,
    /// Free disk space to keep in reserve. A write that would use it is rejected with
    /// [`Error::DiskFull`]. Delete-only batches may use three quarters of the reserve.
    pub disk_reserve_bytes: u64,
    /// Memory limit per engine for overwritten rows that open views still need. When it is
    /// exceeded, the oldest views are invalidated.
    pub view_bytes_max: usize,
}

impl Default for SledOptions {
    /// Returns the defaults: a 256 MiB page cache, a 16 MiB reserve of free disk space, and 256 MiB
    /// for the overwritten rows that open views need.
    fn default() -> Self {
        Self {
            cache_bytes: 256 * 1024 * 1024,
            disk_reserve_bytes: 16 * 1024 * 1024,
            view_bytes_max: 256 * 1024 * 1024,
        }
    }
}

/// All sled engines of a node, in one directory.
///
/// Thread-safe. The directory stays locked until the environment, its engines and their views are
/// all dropped.
pub struct SledEnvironment {
    store: Arc<Store>,
    names: NamesInUse,
    options: SledOptions,
    next_tree_id: AtomicU64,
}

impl SledEnvironment {
    /// Opens the environment in `directory`, or creates it. Returns [`Error::Locked`] if it is open
    /// elsewhere.
    pub fn open(directory: impl AsRef<Path>, options: SledOptions) -> Result<Self> {
        let store = Arc::new(Store::open(directory.as_ref(), &options)?);
        let environment =
            Self { store, names: NamesInUse::default(), options, next_tree_id: AtomicU64::new(0) };
        environment.check_version()?;
        environment.drop_leftovers()?;
        Ok(environment)
    }

    fn check_version(&self) -> Result<()> {
        let catalogue = self.store.database();
        let row = self.store.call("read", || catalogue.get(VERSION_KEY))?;
        match row.as_deref() {
            None => self.set_row(VERSION_KEY, &VERSION.to_le_bytes()),
            Some(row) if row == VERSION.to_le_bytes() => Ok(()),
            Some(row) => Err(Error::Invalid(format!(
                "the sled directory has version {row:?}; this release reads version {VERSION}"
            ))),
        }
    }

    fn drop_leftovers(&self) -> Result<()> {
        let mut wanted = BTreeSet::new();
        for name in self.list()? {
            wanted.extend(self.tree_id(&name)?);
        }
        for tree in self.store.database().tree_names() {
            let id = std::str::from_utf8(&tree).ok().and_then(parse_tree_name);
            let Some(id) = id else { continue };
            self.next_tree_id.fetch_max(id + 1, Ordering::Relaxed);
            if !wanted.contains(&id) {
                self.drop_tree(id)?;
            }
        }
        Ok(())
    }

    fn tree_id(&self, name: &str) -> Result<Option<u64>> {
        let catalogue = self.store.database();
        let row = self.store.call("read", || catalogue.get(engine_key(name)))?;
        let Some(row) = row else { return Ok(None) };
        match row.as_ref().try_into() {
            Ok(bytes) => Ok(Some(u64::from_le_bytes(bytes))),
            Err(_) => Err(self.store.corruption("malformed record in the engine catalogue")),
        }
    }

    fn tree(&self, id: u64) -> Result<sled::Tree> {
        self.store.change("create", || self.store.database().open_tree(tree_name(id)))
    }

    fn new_tree(&self) -> Result<(u64, sled::Tree)> {
        let id = self.next_tree_id.fetch_add(1, Ordering::Relaxed);
        Ok((id, self.tree(id)?))
    }

    fn drop_tree(&self, id: u64) -> Result<()> {
        self.store.change("drop", || self.store.database().drop_tree(tree_name(id)).map(|_| ()))
    }

    fn set_row(&self, key: &[u8], value: &[u8]) -> Result<()> {
        self.store.change("write", || self.store.database().insert(key, value).map(|_| ()))
    }

    fn sync(&self) -> Result<()> {
        self.store.wait_durable(self.store.cover(), Durability::Sync)
    }

    /// Atomically and durably points `name` at the tree `id`, then drops its previous tree. Because
    /// sled's log preserves write order, the catalogue row is never durable before the tree.
    fn switch(&self, name: &str, id: u64) -> Result<()> {
        let old = self.tree_id(name)?;
        self.set_row(&engine_key(name), &id.to_le_bytes())?;
        self.sync()?;
        old.map_or(Ok(()), |old| self.drop_tree(old))
    }

    fn fill(&self, tree: &sled::Tree, reader: &mut DumpReader) -> Result<()> {
        let header = reader.header();
        let mut state = State { seqno: header.seqno, clock: header.clock, ..State::default() };
        let mut batch = sled::Batch::default();
        let mut batch_bytes = 0;
        while let Some(entry) = reader.next()? {
            let key = rows::entry_key(entry.key);
            state.count(&key, entry.value);
            if let Some(expires_at) = entry.expires_at {
                batch.insert(rows::expiry_key(expires_at, &key), &[]);
            }
            batch_bytes += entry.key.len() + entry.value.len();
            batch.insert(key, rows::encode_entry(entry.value, entry.expires_at));
            if batch_bytes >= INSTALL_BATCH_BYTES {
                self.store.check_space_for_bytes(batch_bytes as u64)?;
                self.store.apply(tree, std::mem::take(&mut batch))?;
                batch_bytes = 0;
            }
        }
        batch.insert(rows::STATE_KEY, state.encode());
        self.store.check_space_for_bytes(batch_bytes as u64)?;
        self.store.apply(tree, batch).map(|_| ())
    }
}

impl Environment for SledEnvironment {
    fn kind(&self) -> &'static str {
        "sled"
    }

    fn open(&self, name: &str) -> Result<Arc<dyn StorageEngine>> {
        let guard = self.names.claim(name)?;
        let tree = if let Some(id) = self.tree_id(name)? {
            self.tree(id)?
        } else {
            self.store.check_space_for_bytes(0)?;
            let (id, tree) = self.new_tree()?;
            let state = State::default().encode();
            self.store.change("write", || tree.insert(rows::STATE_KEY, state))?;
            self.switch(name, id)?;
            tree
        };
        let view_bytes_max = self.options.view_bytes_max;
        Ok(Arc::new(SledEngine::open(self.store.clone(), tree, guard, view_bytes_max)?))
    }

    fn remove(&self, name: &str) -> Result<()> {
        let _guard = self.names.claim(name)?;
        let Some(id) = self.tree_id(name)? else { return Ok(()) };
        let catalogue = self.store.database();
        self.store.change("remove", || catalogue.remove(engine_key(name)))?;
        self.sync()?;
        self.drop_tree(id)
    }

    fn list(&self) -> Result<Vec<String>> {
        let mut rows = self.store.database().scan_prefix(ENGINE_PREFIX);
        let mut names = Vec::new();
        while let Some((key, _)) = self.store.next(&mut rows)? {
            match std::str::from_utf8(&key[ENGINE_PREFIX.len()..]) {
                Ok(name) => names.push(name.to_owned()),
                Err(_) => {
                    return Err(self.store.corruption("malformed record in the engine catalogue"));
                }
            }
        }
        Ok(names)
    }

    fn install(&self, name: &str, checkpoint: &Path) -> Result<()> {
        let _guard = self.names.claim(name)?;
        let mut reader = DumpReader::open(checkpoint, Kind::Sled)?;
        let (id, tree) = self.new_tree()?;
        if let Err(error) = self.fill(&tree, &mut reader) {
            // The tree is not in the catalogue, so if dropping it fails, the next open drops it.
            let _ = self.drop_tree(id);
            return Err(error);
        }
        self.switch(name, id)
    }

    fn status(&self) -> EnvironmentStatus {
        EnvironmentStatus {
            disk_bytes: self.store.disk_bytes(),
            // sled does not expose its cache usage, so report the limit.
            memory_bytes: self.options.cache_bytes,
            writable: self.store.check_writable().is_ok(),
            ..EnvironmentStatus::default()
        }
    }

    fn failure(&self) -> Option<String> {
        self.store.check_writable().err().map(|error| error.to_string())
    }
}

fn engine_key(name: &str) -> Vec<u8> {
    [ENGINE_PREFIX, name.as_bytes()].concat()
}

fn tree_name(id: u64) -> String {
    format!("{TREE_PREFIX}{id}")
}

fn parse_tree_name(name: &str) -> Option<u64> {
    name.strip_prefix(TREE_PREFIX)?.parse().ok()
}
