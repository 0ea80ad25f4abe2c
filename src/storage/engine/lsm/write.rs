//! The write path. Under a short lock, a batch is assigned seqnos, appended to the log buffer and
//! inserted into the memtable. A writer that requested durability then waits for the log outside
//! the lock, which allows group commit.

use std::time::{Duration, Instant};

use super::compaction::pacer::Admission;
use super::engine::{Engine, Writer};
use super::key::SEQNO_MAX;
use super::shared::KIND_BATCH;
use crate::engine::limits::check_batch;
use crate::engine::{Durability, Error, Result, Seqno, WriteBatch};
use crate::util::blocking::may_block;
use crate::wal::{Level, Position};

impl Engine {
    /// See [`StorageEngine::write`](crate::engine::StorageEngine::write).
    pub(super) fn write(&self, batch: &WriteBatch, durability: Durability) -> Result<Seqno> {
        check_batch(batch)?;
        if batch.is_empty() {
            return self.barrier(durability);
        }
        self.check_write_space(batch)?;
        self.admit(batch.size_bytes())?;
        let (seqno, position) = self.append(batch)?;
        self.commit(seqno, position, durability)?;
        Ok(seqno)
    }

    /// See [`StorageEngine::may_wait`](crate::engine::StorageEngine::may_wait).
    pub(super) fn may_wait(&self) -> bool {
        self.pacer.rate().is_some()
    }

    /// Waits until all earlier writes have reached the requested `durability`.
    fn barrier(&self, durability: Durability) -> Result<Seqno> {
        self.check_alive()?;
        let (seqno, position) = {
            let writer = self.writer.lock();
            (writer.last, writer.position)
        };
        self.commit(seqno, position, durability)?;
        Ok(seqno)
    }

    /// Assigns seqnos, appends the batch to the log, inserts it into the memtable and publishes it.
    fn append(&self, batch: &WriteBatch) -> Result<(Seqno, Option<Position>)> {
        let mut writer = self.writer.lock();
        self.check_alive()?;
        let first = Seqno(writer.last.0 + 1);
        if first.0 + batch.len() as u64 > SEQNO_MAX.0 {
            return Err(Error::Invalid("sequence numbers are exhausted".to_owned()));
        }

        if self.tree().active.is_full() {
            self.rotate(&mut writer);
        }

        let position = match self.shared.log() {
            None => None,
            Some(log) => {
                let parts = [&first.0.to_le_bytes()[..], batch.encoded()];
                let appended = log.append(self.owner(), KIND_BATCH, &parts);
                Some(appended.map_err(|error| self.shared.refused(error))?)
            }
        };

        // The writer lock keeps the active memtable from being sealed.
        let tree = self.tree();
        let memory_bytes = tree.active.memory_bytes();
        tree.sparse_ranges.begin(batch, batch.last_seqno(first));
        let last = tree.active.apply(first, batch).seqno;
        (writer.last, writer.position) = (last, position.or(writer.position));

        // Check the memory and log size limits only when the memtable has allocated more memory.
        // This is rare, because memtables allocate in large chunks.
        if tree.active.memory_bytes() > memory_bytes {
            self.enforce_budgets(&mut writer);
        }
        Ok((last, position))
    }

    /// Seals the active memtable and schedules its flush, unless flushes lack disk space.
    pub(super) fn rotate(&self, writer: &mut Writer) {
        if !self.flush_lacks_space() {
            self.seal(writer, self.log_end());
            self.shared.queue.flush_due(self.id());
        }
    }

    /// Waits until the write `seqno`, at log `position`, has reached the requested `durability`.
    fn commit(
        &self,
        seqno: Seqno,
        position: Option<Position>,
        durability: Durability,
    ) -> Result<()> {
        let level = match durability {
            Durability::None => return Ok(()),
            Durability::Buffered => Level::Buffered,
            Durability::Sync => Level::Sync,
        };

        let Some(log) = self.shared.log() else {
            // Without a log, only a flush makes the write durable.
            return if self.known_durable() >= seqno { Ok(()) } else { self.flush() };
        };

        // A write has no log position only if it was already flushed or was replayed from the log.
        // In both cases it is already durable.
        if let Some(position) = position {
            log.commit(position, level).map_err(|error| self.shared.in_doubt(error))?;
        }
        if level == Level::Sync {
            self.note_durable(seqno);
        }
        Ok(())
    }

    /// Returns the newest write that would survive a power loss.
    pub(super) fn durable(&self) -> Seqno {
        if let Some(log) = self.shared.log() {
            let (last, position) = {
                let writer = self.writer.lock();
                (writer.last, writer.position)
            };
            if position.is_none_or(|position| position < log.reached(Level::Sync)) {
                self.note_durable(last);
            }
        }
        self.known_durable()
    }

    /// Returns the end of the log, which is after all of this engine's records. The caller must
    /// hold the writer lock.
    pub(super) fn log_end(&self) -> Position {
        self.shared.log().map_or(Position::BEGINNING, crate::wal::Wal::end)
    }

    /// Applies write stalls. Delays the writer briefly if flushes or compactions are slightly
    /// behind, and blocks it until they catch up if they are far behind.
    pub(super) fn admit(&self, bytes: usize) -> Result<()> {
        loop {
            match self.pacer.admit(bytes as u64, || self.shared.started.elapsed()) {
                Admission::Now => return Ok(()),
                Admission::After(delay) => {
                    may_block(|| self.wait_shortly(delay));
                    return Ok(());
                }
                Admission::Stop => may_block(|| self.wait_for_progress())?,
            }
        }
    }

    fn wait_shortly(&self, delay: Duration) {
        if self.shared.options.threads == 0 {
            self.shared.queue.drive();
            return;
        }
        let end = Instant::now() + delay;
        let mut trouble = self.background_error.lock();
        while self.pacer.rate().is_some()
            && !self.progress.wait_until(&mut trouble, end).timed_out()
        {}
    }

    fn wait_for_progress(&self) -> Result<()> {
        self.check_alive()?;
        // This also retries failed jobs, because disk space may have been freed.
        self.shared.queue.flush_due(self.id());
        self.shared.queue.compaction_due(self.id());
        if self.shared.options.threads == 0 {
            while self.pacer.rate() == Some(0) && self.shared.queue.drive() {}
        }
        let mut trouble = self.background_error.lock();
        if self.shared.options.threads > 0 && self.pacer.rate() == Some(0) {
            self.progress.wait(&mut trouble);
        }
        match &*trouble {
            // A lack of disk space suspends the stall.
            Some(Error::DiskFull { .. })
                if self.shared.log().is_none() && self.pacer.rate() != Some(0) =>
            {
                Ok(())
            }
            Some(error) => Err(error.clone()),
            None => Ok(()),
        }
    }
}
