//! Atomic writes that are larger than memory, by SSTable ingestion as in RocksDB.
//!
//! Each part is sorted in a private memtable and written like a flush. One manifest edit then adds
//! all tables. A crash before that edit leaves orphan files, which the next open deletes.
//!
//! Unlike in RocksDB, the tables contain their final seqnos, so no other write may intervene. That
//! suits an engine without a WAL, which applies one Raft log.

use super::append_only;
use super::engine::Engine;
use super::flush::FlushOutputs;
use super::memtable::{Memtable, ReadPoint};
use super::version::{FlushPoint, VersionEdit};
use crate::engine::limits::check_batch;
use crate::engine::{Error, KeyRange, Operation, Result, Seqno, StreamedWrite, WriteBatch};

struct Ingestion<'a> {
    engine: &'a Engine,
    outputs: FlushOutputs<'a>,
    /// The engine's last write before this one.
    base: Seqno,
    /// The read point after the parts so far.
    end: ReadPoint,
    /// No part has written an append-only key above this one.
    appended: Vec<u8>,
    failure: Option<Error>,
}

impl Engine {
    /// See [`StorageEngine::streamed_write`](crate::engine::StorageEngine::streamed_write).
    pub(super) fn streamed_write(&self) -> Option<Box<dyn StreamedWrite + '_>> {
        if self.shared.log().is_some() {
            return None;
        }

        let end = self.tree().read_point();
        Some(Box::new(Ingestion {
            engine: self,
            outputs: FlushOutputs::new(self),
            base: end.seqno,
            end,
            appended: Vec::new(),
            failure: None,
        }))
    }
}

impl Ingestion<'_> {
    fn write_tables(&mut self, part: WriteBatch) -> Result<()> {
        let engine = self.engine;
        check_batch(&part)?;
        if self.end.seqno == self.base {
            // Reads search the memtables first, so those must not keep older writes.
            engine.flush()?;
            engine.admit(part.size_bytes())?;
        }

        let may_append = self.note_append_only_keys(&part);
        let memtable = Memtable::new(self.end, engine.shared.options.memtable_bytes);
        self.end = memtable.apply(Seqno(self.end.seqno.0 + 1), &part);
        drop(part);
        if !engine.fits_on_disk(&[&memtable]) {
            return Err(engine.disk_full());
        }

        let written = if may_append {
            self.outputs.write(&[&memtable], &engine.tree_owned().version)
        } else {
            self.outputs.write_level_zero(&memtable, &[], &[KeyRange::ALL])
        };
        written.map_err(|error| engine.poison_if_fatal(error))
    }

    /// Returns true if the append-only keys of `part` follow everything that earlier parts have
    /// written in that range. A flush checks the same for the tables of the tree.
    fn note_append_only_keys(&mut self, part: &WriteBatch) -> bool {
        let mut follows = true;
        let mut last = &self.appended[..];
        for operation in part.operations() {
            match operation {
                Operation::Put { key, .. } | Operation::Delete { key } => {
                    if append_only::KEYS.contains(key) {
                        follows &= key > &self.appended[..];
                        last = last.max(key);
                    }
                }
                Operation::DeleteRange { start, end } => {
                    if start < append_only::END {
                        last = last.max(end);
                    }
                }
            }
        }

        self.appended = last.to_vec();
        follows
    }
}

impl StreamedWrite for Ingestion<'_> {
    fn add(&mut self, part: WriteBatch) -> Result<()> {
        if self.failure.is_none() {
            self.failure = self.write_tables(part).err();
        }
        self.failure.clone().map_or(Ok(()), Err)
    }

    fn commit(mut self: Box<Self>) -> Result<()> {
        self.failure.take().map_or(Ok(()), Err)?;
        if self.end.seqno == self.base {
            return Ok(());
        }

        let engine = self.engine;
        let _flushing = engine.flushing.lock();
        let mut writer = engine.writer.lock();
        engine.check_alive()?;
        let before = engine.tree().version.flushed();
        if writer.last != self.base {
            return Err(Error::Invalid("another write has overtaken a streamed write".to_owned()));
        }
        assert_eq!(before.seqno, self.base, "the first part has flushed the memtables");

        let added = std::mem::take(&mut self.outputs.added);
        engine.counters.count_flush(added.iter().map(|table| table.metadata.size_bytes).sum());
        let flushed = Some(FlushPoint { seqno: self.end.seqno, clock: self.end.clock, ..before });
        let edit = VersionEdit { added, removed: Vec::new(), flushed };
        let committed = engine.commit_ingestion(&mut writer, &edit);
        drop(writer);

        // After a failed commit, the manifest may reference the tables, so recovery must decide.
        if committed.is_ok() || !engine.manifest_is_healthy() {
            self.outputs.numbers.clear();
        }
        if engine.shared.options.compaction {
            engine.shared.queue.compaction_due(engine.id());
        }
        committed.map_err(|error| engine.poison_if_fatal(error))
    }
}

impl Drop for Ingestion<'_> {
    fn drop(&mut self) {
        for &number in &self.outputs.numbers {
            // The next open deletes a file that remains.
            let _ = self.engine.shared.fs.remove(&self.engine.directory.table_path(number));
        }
    }
}
