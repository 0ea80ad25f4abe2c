//! Opening an environment: reads the catalogue, the manifests and the log, in this order.
//!
//! 1. The directory is locked. The catalogue is read and its name synced; it is created if there is
//!    nothing at all.
//! 2. Each manifest is opened. It has the tree as of the last edit, and the last write that tables
//!    hold. An engine whose manifest is damaged, or lacks a table, stays closed and as it is.
//! 3. The log is replayed into memtables. Records that are in tables are skipped; the others must
//!    follow each other without a gap. A full memtable is sealed, and flushed in the background
//!    after the opening. Before that, replay flushes the memtable that was sealed earlier. It also
//!    flushes the largest one when all together are over the budget.
//! 4. The log makes the replayed records durable, and records durably where they ended, before it
//!    takes a new record (`wal/recovery.rs`). So replayed records may stay in memtables: a second
//!    crash finds them again.
//! 5. Engines release the records that tables hold. Owners whose engine is gone release everything.
//! 6. Leftovers of a crash are removed: files that no manifest names, and directories of engines
//!    that the catalogue does not name. The latter come from a creation, a removal or an
//!    installation that was cut short.
//!
//! Nothing is erased before the log has been replayed. The replay uncovers a manifest or catalogue
//! that is an older copy of itself. Then writes are missing between it and the log. Or the log has
//! writes of an engine that it does not know yet. An older copy that fits the log cannot be told
//! from the right one.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use super::catalogue::{Catalogue, EngineId};
use super::engine::Engine;
use super::files::TableDirectory;
use super::key::SEQNO_MAX;
use super::manifest::Manifest;
use super::shared::{KIND_BATCH, Shared, sync_directory};
use crate::storage::{Error, Result, Seqno, WriteBatch};
use crate::util::fs::{FileSystem, Operation};
use crate::wal::{RecordRef, Wal};

/// Name of the directory of the log.
pub(super) const LOG_DIRECTORY: &str = "wal";

/// Replay checks the budget of memtables this many times for each budget's worth of records.
const BUDGET_LOOKS: usize = 64;

type Engines = BTreeMap<EngineId, Arc<Engine>>;

/// Engines that could not be opened, with their damage.
pub(super) type CorruptEngines = BTreeMap<EngineId, Error>;

/// Step 1, after the locking.
pub(super) fn open_catalogue(shared: &Shared) -> Result<Catalogue> {
    let (fs, directory) = (&*shared.fs, &shared.directory);
    if let Some(catalogue) = Catalogue::open(fs, directory)? {
        // A killed process may have left the catalogue's name in the page cache only. After a power
        // loss, an older catalogue could then meet what this opening has written and erased.
        sync_directory(fs, directory)?;
        return Ok(catalogue);
    }
    // The catalogue is created before all else: without it there can be neither engines nor a log.
    let names = fs.list(directory).map_err(|error| Error::io(Operation::List, directory, error))?;
    let ours = |name: &&String| *name == LOG_DIRECTORY || EngineId::parse(name).is_some();
    if let Some(name) = names.iter().find(ours) {
        return Err(Catalogue::damaged(directory, &format!("it is missing, but there is {name}")));
    }
    let catalogue = Catalogue::default();
    catalogue.store(fs, directory)?;
    Ok(catalogue)
}

/// Step 6.
fn erase_strays(shared: &Shared, catalogue: &Catalogue) -> Result<()> {
    let (fs, directory) = (&*shared.fs, &shared.directory);
    let names = fs.list(directory).map_err(|error| Error::io(Operation::List, directory, error))?;
    let mut erased = false;
    for name in names {
        let Some(id) = EngineId::parse(&name) else { continue };
        if !catalogue.engines().values().any(|engine| *engine == id) {
            erase(fs, &directory.join(name))?;
            erased = true;
        }
    }
    if erased {
        fs.sync_dir(directory).map_err(|error| Error::io(Operation::SyncDir, directory, error))?;
    }
    Ok(())
}

/// Steps 2 to 6. Returns the engines that are damaged.
pub(super) fn open_engines(shared: &Arc<Shared>, catalogue: &Catalogue) -> Result<CorruptEngines> {
    let (mut engines, mut damaged) = (Engines::new(), CorruptEngines::new());
    for &id in catalogue.engines().values() {
        match open_engine(shared, id) {
            Ok(engine) => _ = engines.insert(id, engine),
            Err(damage @ Error::Corruption { .. }) => _ = damaged.insert(id, damage),
            Err(error) => return Err(error),
        }
    }
    let path = shared.directory.join(LOG_DIRECTORY);
    let exists =
        || shared.fs.exists(&path).map_err(|error| Error::io(Operation::Exists, &path, error));
    if shared.options.log || exists()? {
        let log = replay(shared, &path, catalogue, &engines, &damaged)?;
        if shared.options.log {
            shared.log.set(log).expect("the log is opened once");
        } else {
            // The log was in use earlier: its records are flushed, so that none is lost, and
            // released.
            for engine in engines.values() {
                engine.flush()?;
                log.release_all(engine.owner());
            }
            log.close()?;
        }
    }
    for engine in engines.values() {
        engine.directory.remove_orphans()?;
        shared.queue.add(engine);
    }
    erase_strays(shared, catalogue)?;
    Ok(damaged)
}

fn open_engine(shared: &Arc<Shared>, id: EngineId) -> Result<Arc<Engine>> {
    let directory = engine_directory(shared, id);
    let manifest = Manifest::open(&directory)?;
    Ok(Engine::new(id, Arc::clone(shared), directory, manifest))
}

/// The directory of an engine, with a seed of its own.
pub(super) fn engine_directory(shared: &Shared, id: EngineId) -> Arc<TableDirectory> {
    let path = shared.directory.join(id.directory_name());
    TableDirectory::new(Arc::clone(&shared.files), path, Arc::clone(&shared.cache), shared.seed())
}

fn replay(
    shared: &Shared,
    path: &Path,
    catalogue: &Catalogue,
    engines: &Engines,
    damaged: &CorruptEngines,
) -> Result<Wal> {
    let options = shared.options.log_options();
    let fs = Arc::clone(&shared.fs);
    let budget = shared.options.memtables_bytes_max;
    // Bytes since the last check of the budget. Asking all engines after each record would take
    // longer than the rest of the replay.
    let mut unchecked = 0;
    let visit = |record: RecordRef<'_>| {
        let id = EngineId(record.owner.0);
        let Some(engine) = engines.get(&id) else {
            if let Some(damage) = damaged.get(&id) {
                return Err(damage.clone());
            }
            if catalogue.knew(id) {
                return Ok(());
            }
            let why = format!("it is an older one: the log has writes of engine {}", id.0);
            return Err(Catalogue::damaged(&shared.directory, &why));
        };
        engine.replay(path, &record)?;
        unchecked += record.body.len();
        if unchecked < budget / BUDGET_LOOKS {
            return Ok(());
        }
        unchecked = 0;
        let bytes = |engine: &Arc<Engine>| engine.tree().memtable_bytes();
        if engines.values().map(bytes).sum::<usize>() > budget
            && let Some(largest) = engines.values().max_by_key(|engine| bytes(engine))
        {
            // The position of the record itself: one record too many is kept, and skipped the next
            // time.
            largest.seal(&mut largest.writer.lock(), record.position);
            largest.flush_for_replay()?;
        }
        Ok(())
    };
    let (log, recovery) = Wal::open::<Error>(fs, path, options, visit)?;
    for owner in recovery.owners {
        match engines.get(&EngineId(owner.owner.0)) {
            None => log.release_all(owner.owner),
            Some(engine) => {
                log.release(owner.owner, engine.tree().version.flushed().log);
                // The opening of the log has made all of it durable.
                engine.note_durable(engine.tree().seqno());
            }
        }
    }
    Ok(log)
}

impl Engine {
    /// Step 3, for one record.
    fn replay(&self, path: &Path, record: &RecordRef<'_>) -> Result<()> {
        let newest = self.writer.lock().last;
        let Some(LoggedBatch { first, last, batch }) = LoggedBatch::after(newest, path, record)?
        else {
            return Ok(());
        };
        if self.tree().active.is_full() {
            if !self.tree().sealed.is_empty() {
                self.flush_for_replay()?;
            }
            self.seal(&mut self.writer.lock(), record.position);
        }
        self.tree().active.apply(first, &batch);
        self.writer.lock().last = last;
        Ok(())
    }

    /// Flushes the sealed memtables.
    fn flush_for_replay(&self) -> Result<()> {
        // Orphans may take the last room on the disk. They may go: the replayed records fit the
        // manifest.
        self.directory.remove_orphans()?;
        self.flush_sealed()
    }
}

/// A batch as it was logged.
#[derive(Debug)]
pub(super) struct LoggedBatch {
    pub(super) first: Seqno,
    pub(super) last: Seqno,
    pub(super) batch: WriteBatch,
}

impl LoggedBatch {
    /// Reads `record` of the log in `path`, for an engine that has everything up to `newest`.
    /// Returns `None` if the engine has this record as well. Fails with [`Error::Corruption`] if
    /// the record holds no batch, or not the next one.
    pub(super) fn after(
        newest: Seqno,
        path: &Path,
        record: &RecordRef<'_>,
    ) -> Result<Option<Self>> {
        let logged = Self::read(path, record)?;
        if logged.last <= newest {
            return Ok(None);
        }
        if logged.first.0 != newest.0 + 1 {
            let (first, engine, after) = (logged.first.0, record.owner.0, newest.0);
            let detail = format!(
                "write {first} of engine {engine} follows write {after}: those between are missing"
            );
            return Err(damaged(path, record, detail));
        }
        Ok(Some(logged))
    }

    /// Reads `record` of the log in `path`. Fails with [`Error::Corruption`] if it holds no batch.
    pub(super) fn read(path: &Path, record: &RecordRef<'_>) -> Result<Self> {
        let damaged = |detail: String| damaged(path, record, detail);
        if record.kind != KIND_BATCH {
            return Err(damaged(format!("an engine's record of unknown kind {}", record.kind.0)));
        }
        let (first, batch) = decode(record.body)
            .ok_or_else(|| damaged("the record of a batch is malformed".to_owned()))?;
        let last = batch.last_seqno(first);
        Ok(Self { first, last, batch })
    }
}

fn damaged(log: &Path, record: &RecordRef<'_>, detail: String) -> Error {
    let position = record.position;
    Error::corruption(position.file_in(log), position.offset(), detail)
}

pub(super) fn decode(body: &[u8]) -> Option<(Seqno, WriteBatch)> {
    let (first, batch) = body.split_first_chunk::<8>()?;
    let first = u64::from_le_bytes(*first);
    let batch = WriteBatch::decode(batch)?;
    let last = first.checked_add(batch.len() as u64)?;
    if first == 0 || last > SEQNO_MAX.0 {
        return None;
    }
    Some((Seqno(first), batch))
}

/// Removes a directory of files, the directory included.
pub(super) fn erase(fs: &dyn FileSystem, directory: &Path) -> Result<()> {
    let names = match fs.list(directory) {
        Ok(names) => names,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(Error::io(Operation::List, directory, error)),
    };
    for name in names {
        let path = directory.join(name);
        fs.remove(&path).map_err(|error| Error::io(Operation::Remove, &path, error))?;
    }
    fs.remove_dir(directory).map_err(|error| Error::io(Operation::RemoveDir, directory, error))
}
