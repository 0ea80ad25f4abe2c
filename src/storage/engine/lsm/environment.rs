//! The LSM environment: all engines of a node, sharing one directory, write-ahead log, block cache
//! and thread pool. Also defines the engine handles that callers use.
//!
//! | path | contents |
//! |---|---|
//! | `LOCK` | lock file, held by the process |
//! | `catalogue` | the list of engines |
//! | `wal/` | the shared log, if enabled |
//! | `engine-N/` | manifest and tables of engine N |
//! | `NAME.engine-N.damaged/` | manifest and tables of a corrupt engine that was quarantined |
//!
//! Every engine in the catalogue stays in memory while the environment is open, even without a
//! handle, because its memtables can only be rebuilt from the log, and the log is replayed only
//! once. Removing or installing an engine first replaces the catalogue atomically, and deletes
//! files afterwards.
//!
//! A corrupt engine stays closed while the other engines open normally. The environment itself
//! fails to open only if the log contains writes of the corrupt engine, because those writes cannot
//! be replayed and would be lost.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;

use parking_lot::Mutex;

use super::catalogue::{Catalogue, EngineId};
use super::engine::{Engine, FirstCorruption};
use super::manifest::Manifest;
use super::memtable::ReadPoint;
use super::quarantine::set_aside;
use super::read_compaction::SKIPPED_ROWS_MIN;
use super::recovery::{CorruptEngines, engine_directory, erase, open_catalogue, open_engines};
use super::scan::TreeScan;
use super::scrub::TableScrub;
use super::settings::LsmOptions;
use super::shared::{
    Shared, classify_resource_error, create_directory, is_safe_to_retry, sync_directory,
};
use super::tree::Tree;
use super::version::{Version, VersionEdit};
use super::{checkpoint, read, status, worker};
use crate::engine::names::{NameGuard, NamesInUse};
use crate::engine::{
    Direction, Durability, EngineStatus, EntryRef, Environment, EnvironmentStatus, Error, KeyRange,
    RangeSize, Reader, Result, Scan, Scrub, Seqno, Step, StorageEngine, StreamedWrite, WriteBatch,
};
use crate::util::fs::{DirLock, FileSystem, Operation};
use crate::util::time::Timestamp;

/// A set of LSM engines that share a directory, write-ahead log, block cache and background
/// threads.
#[derive(Debug)]
pub struct LsmEnvironment {
    node: Arc<EnvironmentState>,
}

/// State that lives as long as the environment or any handle of an engine.
#[derive(Debug)]
struct EnvironmentState {
    shared: Arc<Shared>,
    names: NamesInUse,
    catalogue: Mutex<Catalogue>,
    /// Engines in the catalogue that could not be opened.
    damaged: CorruptEngines,
    threads: Vec<JoinHandle<()>>,
    // Declared last, so that the directory stays locked until all other fields are dropped.
    _lock: DirLock,
}

impl Drop for EnvironmentState {
    fn drop(&mut self) {
        self.shared.queue.stop(std::mem::take(&mut self.threads));
        // The background jobs have stopped, so nothing else references `shared`. A failure to close
        // the log does not violate any durability guarantee.
        if let Some(shared) = Arc::get_mut(&mut self.shared)
            && let Some(log) = shared.log.take()
        {
            let _ = log.close();
        }
    }
}

impl LsmEnvironment {
    /// Opens the environment in `directory`, or creates an empty one.
    pub fn open(
        fs: Arc<dyn FileSystem>,
        directory: impl Into<PathBuf>,
        options: LsmOptions,
    ) -> Result<Self> {
        let directory = directory.into();
        let failed =
            |operation, error| classify_resource_error(Error::io(operation, &directory, error));

        create_directory(&*fs, &directory)?;
        let lock = fs.lock(&directory).map_err(|error| {
            if error.kind() == std::io::ErrorKind::WouldBlock {
                return Error::Locked { path: directory.clone() };
            }
            failed(Operation::Lock, error)
        })?;

        let shared = Arc::new(Shared::new(fs, directory, options));
        let catalogue = open_catalogue(&shared)?;
        let mut node = EnvironmentState {
            names: NamesInUse::default(),
            catalogue: Mutex::new(catalogue),
            damaged: CorruptEngines::new(),
            threads: Vec::new(),
            _lock: lock,
            shared,
        };
        node.damaged = open_engines(&node.shared, node.catalogue.get_mut())?;

        let threads = worker::spawn(&node.shared);
        let directory = &node.shared.directory;
        node.threads =
            threads.map_err(|error| Error::io("background thread startup", directory, error))?;

        for engine in node.shared.queue.engines() {
            // Log replay may have filled memtables, which now need to be flushed.
            if engine.has_sealed() {
                node.shared.queue.flush_due(engine.id());
            }
            node.shared.queue.compaction_due(engine.id());
        }
        Ok(Self { node: Arc::new(node) })
    }

    /// Schedules a search for space-reclaiming compactions in all engines. Environments with
    /// background threads do this every [`compaction_interval`](LsmOptions::compaction_interval).
    pub fn save_space(&self) {
        self.node.shared.queue.space_due();
    }

    /// Returns the internal state of the engine called `name`, for tests.
    #[cfg(test)]
    pub(super) fn engine(&self, name: &str) -> Arc<Engine> {
        self.node.engine(name).expect("opens")
    }

    /// Runs one background job on the calling thread, for environments without threads. Returns
    /// false if no job was pending.
    pub fn drive(&self) -> bool {
        let log = self.node.shared.log();
        let driven = log.is_some_and(crate::wal::Wal::drive);
        let maintained = log.map(crate::wal::Wal::maintain);
        // Ignore the result, because the next append to the log reports any failure.
        drop(maintained);
        self.node.shared.queue.drive() || driven
    }
}

impl EnvironmentState {
    /// Returns the engine `name`, creating it if necessary. The caller must have marked the name as
    /// in use, so that nothing else opens the same engine.
    fn engine(&self, name: &str) -> Result<Arc<Engine>> {
        let mut catalogue = self.catalogue.lock();
        if let Some(&id) = catalogue.engines().get(name) {
            if let Some(damage) = self.damaged.get(&id) {
                return Err(damage.clone());
            }
            return self
                .shared
                .queue
                .engine(id)
                .ok_or_else(|| Error::Invalid(format!("engine {name:?} is being removed")));
        }
        self.shared.failure.check()?;
        self.shared.check_disk_space()?;
        let empty = VersionEdit::default();
        self.add_engine(&mut catalogue, name, &empty, |_| Ok(()))
    }

    /// Durably creates an engine called `name` with the given tree. `fill` puts the tables into the
    /// engine's directory.
    fn add_engine(
        &self,
        catalogue: &mut Catalogue,
        name: &str,
        tree: &VersionEdit,
        fill: impl FnOnce(&super::files::TableDirectory) -> Result<()>,
    ) -> Result<Arc<Engine>> {
        let mut next = catalogue.clone();
        let id = next.add(name);
        let directory = engine_directory(&self.shared, id);
        let made = self.make_engine(id, &directory, tree, fill);
        let engine = match made {
            Ok(engine) => engine,
            Err(error) => {
                // The engine is not in the catalogue, so if this cleanup fails, the next open
                // deletes the files.
                let _ = erase(&*self.shared.fs, directory.path());
                return Err(classify_resource_error(error));
            }
        };
        self.store(catalogue, next)?;
        self.shared.queue.add(&engine);
        Ok(engine)
    }

    fn make_engine(
        &self,
        id: EngineId,
        directory: &Arc<super::files::TableDirectory>,
        tree: &VersionEdit,
        fill: impl FnOnce(&super::files::TableDirectory) -> Result<()>,
    ) -> Result<Arc<Engine>> {
        let (fs, path) = (&*self.shared.fs, directory.path());
        // A failed earlier attempt may have left files under this id.
        erase(fs, path)?;
        fs.create_dir_all(path).map_err(|error| Error::io(Operation::CreateDir, path, error))?;
        fill(directory)?;
        let (version, _) = Version::default().apply(tree, directory).map_err(Error::Invalid)?;
        let manifest = Manifest::create(directory, &version)?;
        sync_directory(fs, &self.shared.directory)?;
        Ok(Engine::new(id, Arc::clone(&self.shared), Arc::clone(directory), manifest))
    }

    /// Writes `next` to the catalogue file, which lists the engines. If the write fails but may
    /// have replaced the file, all engines reject further writes, because it is unknown which list
    /// a restart will find.
    fn store(&self, catalogue: &mut Catalogue, next: Catalogue) -> Result<()> {
        if let Err(error) = next.store(&*self.shared.fs, &self.shared.directory) {
            if !is_safe_to_retry(&error) {
                self.shared.failure.set(&error.to_string());
            }
            return Err(error);
        }
        *catalogue = next;
        Ok(())
    }

    /// Stops an engine that was removed from the catalogue, and deletes its files.
    fn retire(&self, id: EngineId) -> Result<()> {
        let engine = self.shared.queue.engine(id);
        self.shared.queue.retire(id);
        if let (Some(engine), Some(log)) = (engine, self.shared.log()) {
            log.release_all(engine.owner());
        }
        erase(&*self.shared.fs, &self.shared.directory.join(id.directory_name()))
    }
}

impl Environment for LsmEnvironment {
    fn kind(&self) -> &'static str {
        "lsm"
    }

    fn open(&self, name: &str) -> Result<Arc<dyn StorageEngine>> {
        let name = self.node.names.claim(name)?;
        let engine = self.node.engine(name.name())?;
        let damage = Arc::clone(&engine.corruption);
        let open = OpenGuard { id: engine.id(), damage, _name: name, node: Arc::clone(&self.node) };
        Ok(Arc::new(LsmEngine { engine, open: Arc::new(open) }))
    }

    fn remove(&self, name: &str) -> Result<()> {
        let name = self.node.names.claim(name)?;
        let mut catalogue = self.node.catalogue.lock();
        let mut next = catalogue.clone();
        let Some(id) = next.remove(name.name()) else { return Ok(()) };
        self.node.shared.failure.check()?;
        self.node.store(&mut catalogue, next)?;
        drop(catalogue);
        self.node.retire(id)
    }

    fn set_aside(&self, name: &str) -> Result<Option<PathBuf>> {
        let name = self.node.names.claim(name)?;
        let shared = &self.node.shared;
        let mut catalogue = self.node.catalogue.lock();
        let mut next = catalogue.clone();
        let Some(id) = next.remove(name.name()) else { return Ok(None) };
        shared.failure.check()?;
        shared.queue.retire(id);
        // A crash after the rename leaves a catalogue entry without files, which the next open
        // treats as a corrupt engine.
        let aside = set_aside(&*shared.fs, &shared.directory, name.name(), id)?;
        self.node.store(&mut catalogue, next)?;
        drop(catalogue);
        self.node.retire(id)?;
        Ok(Some(aside))
    }

    fn list(&self) -> Result<Vec<String>> {
        Ok(self.node.catalogue.lock().engines().keys().cloned().collect())
    }

    fn install(&self, name: &str, copy: &Path) -> Result<()> {
        let name = self.node.names.claim(name)?;
        let shared = &self.node.shared;
        let tree = checkpoint::read(&shared.fs, copy)?;
        let mut catalogue = self.node.catalogue.lock();
        shared.failure.check()?;
        shared.check_disk_space()?;
        let old = catalogue.engines().get(name.name()).copied();
        self.node.add_engine(&mut catalogue, name.name(), &tree, |directory| {
            checkpoint::link_tables(&*shared.fs, copy, &tree, directory)
        })?;
        drop(catalogue);
        old.map_or(Ok(()), |old| self.node.retire(old))
    }

    fn reclaim_space(&self, garbage_percent: u8) {
        self.node.shared.queue.space_due();
        self.node.shared.queue.reclaim_due(garbage_percent.max(1));
    }

    fn unflushed_bytes(&self) -> u64 {
        self.node.shared.memtable_bytes() as u64
    }

    fn status(&self) -> EnvironmentStatus {
        status::of_environment(&self.node.shared)
    }

    fn failure(&self) -> Option<String> {
        let shared = &self.node.shared;
        let log = || Some(shared.log()?.status().poison?.to_string());
        let engine = || shared.queue.engines().iter().find_map(|engine| engine.poison_cause());
        shared.failure.cause().or_else(log).or_else(engine)
    }
}

/// Marks an engine's name as in use, and keeps the environment open. On drop, the name is released
/// first, while the environment is still open, so that the engine can be opened again.
struct OpenGuard {
    id: EngineId,
    damage: Arc<FirstCorruption>,
    _name: NameGuard,
    node: Arc<EnvironmentState>,
}

/// A scan of an open engine.
struct OpenScan {
    scan: TreeScan<Arc<OpenGuard>>,
    damage: Arc<FirstCorruption>,
}

impl OpenScan {
    fn new(
        tree: Arc<Tree>,
        moment: ReadPoint,
        range: KeyRange<'_>,
        direction: Direction,
        open: &Arc<OpenGuard>,
    ) -> Result<Self> {
        let scan = TreeScan::new(tree, moment, range, direction, Arc::clone(open))
            .inspect_err(|error| open.damage.note(error))?;
        Ok(Self { scan, damage: Arc::clone(&open.damage) })
    }
}

impl Drop for OpenScan {
    fn drop(&mut self) {
        let scan = &self.scan;
        if scan.skipped() >= SKIPPED_ROWS_MIN
            && let Some(engine) = scan.guard.node.shared.queue.engine(scan.guard.id)
        {
            engine.charge_skipped_rows(&scan.tree, scan.range(), scan.skipped());
        }
    }
}

impl Scan for OpenScan {
    fn next(&mut self) -> Result<Option<EntryRef<'_>>> {
        self.scan.next().inspect_err(|error| self.damage.note(error))
    }

    fn step(&mut self, skips_max: u64) -> Result<Step<'_>> {
        self.scan.step(skips_max).inspect_err(|error| self.damage.note(error))
    }

    fn skipped(&self) -> u64 {
        self.scan.skipped()
    }

    fn seek(&mut self, key: &[u8]) -> Result<bool> {
        self.scan.seek(key).inspect_err(|error| self.damage.note(error))
    }
}

/// A handle to an open engine.
struct LsmEngine {
    // Dropped before `open`, which keeps the environment open.
    engine: Arc<Engine>,
    open: Arc<OpenGuard>,
}

impl Reader for LsmEngine {
    fn get_with(&self, key: &[u8], visit: &mut dyn FnMut(EntryRef<'_>)) -> Result<bool> {
        let (tree, moment) = self.engine.pin();
        read::get(&tree, moment, key, visit).inspect_err(|error| self.engine.corruption.note(error))
    }

    fn get_many(&self, keys: &[&[u8]], visit: &mut dyn FnMut(usize, EntryRef<'_>)) -> Result<()> {
        let (tree, moment) = self.engine.pin();
        get_many(&tree, moment, keys, visit).inspect_err(|error| self.engine.corruption.note(error))
    }

    fn scan<'a>(&'a self, range: KeyRange<'_>, direction: Direction) -> Result<Box<dyn Scan + 'a>> {
        let (tree, moment) = self.engine.pin_owned();
        Ok(Box::new(OpenScan::new(tree, moment, range, direction, &self.open)?))
    }

    fn clock(&self) -> Timestamp {
        self.engine.pin().1.clock
    }

    fn has_size_statistics(&self) -> bool {
        true
    }

    fn approximate_size(&self, range: KeyRange<'_>) -> Result<RangeSize> {
        self.engine
            .tree_owned()
            .approximate_size(range)
            .inspect_err(|error| self.open.damage.note(error))
    }

    fn approximate_uncompressed_size(&self, range: KeyRange<'_>) -> Result<RangeSize> {
        let size = self.engine.tree_owned().approximate_uncompressed_size(range);
        size.inspect_err(|error| self.open.damage.note(error))
    }
}

impl StorageEngine for LsmEngine {
    fn write(&self, batch: &WriteBatch, durability: Durability) -> Result<Seqno> {
        self.engine.write(batch, durability)
    }

    fn streamed_write(&self) -> Option<Box<dyn StreamedWrite + '_>> {
        self.engine.streamed_write()
    }

    fn may_wait(&self) -> bool {
        self.engine.may_wait()
    }

    fn view(&self) -> Result<Box<dyn Reader>> {
        let (tree, moment) = self.engine.pin_owned();
        Ok(Box::new(LsmView { tree, moment, open: Arc::clone(&self.open) }))
    }

    fn flush(&self) -> Result<()> {
        self.engine.flush()
    }

    fn compact(&self, range: KeyRange<'_>) -> Result<()> {
        self.engine.compact(range)
    }

    fn checkpoint(&self, directory: &Path) -> Result<()> {
        self.checkpoint_at(directory, &mut || {})
    }

    fn checkpoint_at(&self, directory: &Path, taken: &mut dyn FnMut()) -> Result<()> {
        self.checkpoint_within(directory, taken, &|_| true)
    }

    fn checkpoint_within(
        &self,
        directory: &Path,
        taken: &mut dyn FnMut(),
        fits: &dyn Fn(u64) -> bool,
    ) -> Result<()> {
        let engine = &self.engine;
        let version = engine.flush_at(taken)?;
        checkpoint::write(&*engine.shared.fs, directory, &engine.directory, &version, fits)
    }

    fn status(&self) -> EngineStatus {
        self.engine.status()
    }

    fn durable(&self) -> Seqno {
        self.engine.durable()
    }

    fn next_expiry(&self) -> Option<Timestamp> {
        self.engine.next_expiry()
    }

    fn damage(&self) -> Option<Error> {
        self.engine.corruption.first()
    }

    fn scrub(&self) -> Option<Box<dyn Scrub>> {
        Some(Box::new(TableScrub::new(&self.engine.tree().version, Arc::clone(&self.open))))
    }
}

/// A snapshot of an engine. It keeps the memtables and tables that it reads alive.
struct LsmView {
    tree: Arc<Tree>,
    moment: ReadPoint,
    open: Arc<OpenGuard>,
}

impl Reader for LsmView {
    fn get_with(&self, key: &[u8], visit: &mut dyn FnMut(EntryRef<'_>)) -> Result<bool> {
        read::get(&self.tree, self.moment, key, visit)
            .inspect_err(|error| self.open.damage.note(error))
    }

    fn get_many(&self, keys: &[&[u8]], visit: &mut dyn FnMut(usize, EntryRef<'_>)) -> Result<()> {
        get_many(&self.tree, self.moment, keys, visit)
            .inspect_err(|error| self.open.damage.note(error))
    }

    fn scan<'a>(&'a self, range: KeyRange<'_>, direction: Direction) -> Result<Box<dyn Scan + 'a>> {
        let tree = Arc::clone(&self.tree);
        Ok(Box::new(OpenScan::new(tree, self.moment, range, direction, &self.open)?))
    }

    fn clock(&self) -> Timestamp {
        self.moment.clock
    }

    fn has_size_statistics(&self) -> bool {
        true
    }

    fn approximate_size(&self, range: KeyRange<'_>) -> Result<RangeSize> {
        self.tree.approximate_size(range).inspect_err(|error| self.open.damage.note(error))
    }

    fn approximate_uncompressed_size(&self, range: KeyRange<'_>) -> Result<RangeSize> {
        let size = self.tree.approximate_uncompressed_size(range);
        size.inspect_err(|error| self.open.damage.note(error))
    }
}

pub(super) fn get_many(
    tree: &Tree,
    moment: ReadPoint,
    keys: &[&[u8]],
    visit: &mut dyn FnMut(usize, EntryRef<'_>),
) -> Result<()> {
    for (position, key) in keys.iter().enumerate() {
        read::get(tree, moment, key, &mut |entry| visit(position, entry))?;
    }
    Ok(())
}
