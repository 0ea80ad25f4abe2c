//! Crash recovery: opening an environment reads the catalogue, the manifests and the log, in that
//! order.
//!
//! 1. Lock the directory, read the catalogue and sync its directory entry. Create the catalogue if
//!    the environment is new.
//! 2. Open each manifest, which gives the engine's current version and last flushed seqno. An
//!    engine with a corrupt manifest or a missing table is left closed and unmodified.
//! 3. Replay the log into memtables. Flushed records are skipped, and the rest must have contiguous
//!    seqnos. A full memtable is sealed, and flushed in the background after recovery. To bound
//!    memory, replay first flushes any previously sealed memtable, and also flushes the largest
//!    memtable whenever all memtables together exceed their budget.
//! 4. Before accepting new records, the log syncs the replayed records and durably records where
//!    they end (`wal/recovery.rs`). Replayed records therefore need not be flushed: they survive a
//!    second crash.
//! 5. Release flushed records in the log, and all records of engines that no longer exist.
//! 6. Delete crash leftovers: files that no manifest references, and engine directories that are
//!    not in the catalogue. Such directories come from an interrupted creation, removal or
//!    installation.
//!
//! Nothing is deleted before the log has been replayed, because replay is what detects a stale
//! manifest or catalogue: a stale manifest leaves a seqno gap before the log's records, and a stale
//! catalogue lacks an engine that has records in the log. A stale copy that is consistent with the
//! log cannot be detected.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use super::catalogue::{Catalogue, EngineId};
use super::engine::Engine;
use super::files::TableDirectory;
use super::key::SEQNO_MAX;
use super::manifest::Manifest;
use super::shared::{KIND_BATCH, Shared, sync_directory};
use crate::engine::{Error, Result, Seqno, WriteBatch};
use crate::util::fs::{FileSystem, Operation};
use crate::wal::{RecordRef, Wal};

/// Name of the directory of the log.
pub(super) const LOG_DIRECTORY: &str = "wal";

/// Sets how often log replay checks the memory use of all memtables. The number of bytes replayed
/// between two checks is the memory limit divided by this value.
const BUDGET_CHECKS: usize = 64;

type Engines = BTreeMap<EngineId, Arc<Engine>>;

/// Engines that could not be opened, with their corruption errors.
pub(super) type CorruptEngines = BTreeMap<EngineId, Error>;

/// Reads or creates the catalogue, which lists the engines. The directory must be locked. This is
/// step 1 in the module documentation.
pub(super) fn open_catalogue(shared: &Shared) -> Result<Catalogue> {
    let (fs, directory) = (&*shared.fs, &shared.directory);
    if let Some(catalogue) = Catalogue::open(fs, directory)? {
        // A killed process may not have synced the catalogue's directory entry. Without this sync,
        // a power loss could bring back an older catalogue that does not match the files written
        // and deleted from now on.
        sync_directory(fs, directory)?;
        return Ok(catalogue);
    }
    // The catalogue is created first, so engines or a log without a catalogue indicate corruption.
    let names = fs.list(directory).map_err(|error| Error::io(Operation::List, directory, error))?;
    let ours = |name: &&String| *name == LOG_DIRECTORY || EngineId::parse(name).is_some();
    if let Some(name) = names.iter().find(ours) {
        return Err(Catalogue::corruption_error(
            directory,
            &format!("the catalogue file is missing, but the directory contains {name}"),
        ));
    }
    let catalogue = Catalogue::default();
    catalogue.store(fs, directory)?;
    Ok(catalogue)
}

/// Deletes engine directories that are not in the catalogue (step 6 in the module documentation).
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

/// Opens all engines and replays the log (steps 2 to 6 in the module documentation). Returns the
/// corrupt engines.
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
            // The write-ahead log is disabled, but an earlier run left records in it. Flush the
            // replayed writes to tables so that none is lost, then let the log discard them.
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

/// Returns an engine's directory, with a fresh seed for table uids.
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

    // Bytes replayed since the last budget check. Polling all engines after every record would take
    // longer than the replay itself.
    let mut unchecked = 0;
    let visit = |record: RecordRef<'_>| {
        let id = EngineId(record.owner.0);
        let Some(engine) = engines.get(&id) else {
            if let Some(damage) = damaged.get(&id) {
                return Err(damage.clone());
            }
            if catalogue.was_assigned(id) {
                return Ok(());
            }
            let why =
                format!("the catalogue is stale: the log has writes for unlisted engine {}", id.0);
            return Err(Catalogue::corruption_error(&shared.directory, &why));
        };
        engine.replay(path, &record)?;

        unchecked += record.body.len();
        if unchecked < budget / BUDGET_CHECKS {
            return Ok(());
        }
        unchecked = 0;

        let bytes = |engine: &Arc<Engine>| engine.tree().memtable_bytes();
        if engines.values().map(bytes).sum::<usize>() > budget
            && let Some(largest) = engines.values().max_by_key(|engine| bytes(engine))
        {
            // After the flush, the log is released only up to the start of the current record. The
            // record thus stays in the log even if it was flushed, which is harmless because the
            // next replay skips flushed records.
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
                // Opening the log has synced all replayed records.
                engine.note_durable(engine.tree().seqno());
            }
        }
    }
    Ok(log)
}

impl Engine {
    /// Replays one log record (step 3 in the module documentation).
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
        // Delete unreferenced files first, because the flush may need their disk space. This is
        // safe, because the records replayed so far are consistent with the manifest.
        self.directory.remove_orphans()?;
        self.flush_sealed()
    }
}

/// A write batch decoded from the log, with its seqno range.
#[derive(Debug)]
pub(super) struct LoggedBatch {
    pub(super) first: Seqno,
    pub(super) last: Seqno,
    pub(super) batch: WriteBatch,
}

impl LoggedBatch {
    /// Decodes `record` from the log at `path`, for an engine whose last seqno is `newest`. Returns
    /// `None` if the engine already contains the record. Fails with [`Error::Corruption`] if the
    /// record is not a batch or leaves a seqno gap.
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
                "gap in the log: sequence number {first} of engine {engine} follows sequence number {after}"
            );
            return Err(damaged(path, record, detail));
        }
        Ok(Some(logged))
    }

    /// Decodes `record` from the log at `path`. Fails with [`Error::Corruption`] if it is not a
    /// batch.
    pub(super) fn read(path: &Path, record: &RecordRef<'_>) -> Result<Self> {
        let damaged = |detail: String| damaged(path, record, detail);
        if record.kind != KIND_BATCH {
            return Err(damaged(format!("unknown log record kind {}", record.kind.0)));
        }
        let (first, batch) = decode(record.body)
            .ok_or_else(|| damaged("a write batch record in the log is malformed".to_owned()))?;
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

/// Deletes a directory and the files in it. Does not recurse.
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
