//! Raft snapshots. There are no snapshot files: a replica's own snapshot is its engine, and a
//! received snapshot becomes a new engine.
//!
//! * **Building** a snapshot flushes the engine. Its metadata names the last entry applied before
//!   the flush, and the log may then be purged up to that entry. Entries continue to be applied
//!   during the flush.
//! * **Sending** a snapshot creates a checkpoint of the current engine. The checkpoint may be newer
//!   than the metadata, which is safe because everything in it is committed.
//! * **Receiving** a snapshot: [`ReplicaState::stage`] opens the checkpoint as an engine and reads
//!   from its rows which entries it covers. If openraft rejects the snapshot, dropping it removes
//!   the engine.
//! * **Installing** a snapshot switches to that engine as a new generation (see the [parent
//!   module](super)).

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use kvstore_core::error::{Error, Reason, Result};
use openraft::storage::RaftSnapshotBuilder;
use openraft::type_config::alias::SnapshotOf;

use super::super::types::{SnapshotMeta, TypeConfig};
use super::generation::Generation;
use super::{ReplicaState, blocking, engine_name, to_io};
use crate::injected_bugs::{self, Bug};

/// A snapshot, as openraft passes it around.
pub(super) type Snapshot = SnapshotOf<TypeConfig, SnapshotData>;

/// The content of a snapshot.
pub enum SnapshotData {
    /// This replica's current state.
    Current(Arc<ReplicaState>),
    /// A snapshot from another replica, which has been opened locally but not installed yet.
    Received(ReceivedSnapshot),
}

impl SnapshotData {
    /// Writes a checkpoint of the snapshot to `directory`, which must be empty or absent. The
    /// receiving node opens the checkpoint with [`ReplicaState::stage`]. The checkpoint may include
    /// newer entries than the snapshot's metadata says. Performs blocking I/O.
    ///
    /// # Errors
    ///
    /// Engine errors.
    pub fn checkpoint(&self, directory: &Path) -> Result<()> {
        match self {
            Self::Current(state) => Ok(state.engine().checkpoint(directory)?),
            Self::Received(received) => Ok(received.generation().engine.checkpoint(directory)?),
        }
    }

    /// Returns the state of the local replica that sends or receives the snapshot.
    pub(in crate::raft) fn state(&self) -> &ReplicaState {
        match self {
            Self::Current(state) | Self::Received(ReceivedSnapshot { state, .. }) => state,
        }
    }
}

/// Another replica's checkpoint, opened as a local engine. Dropping it before it is installed
/// removes the engine.
pub struct ReceivedSnapshot {
    state: Arc<ReplicaState>,
    /// The engine that holds the received snapshot; `None` once the snapshot is installed.
    generation: Option<Arc<Generation>>,
}

impl ReceivedSnapshot {
    fn generation(&self) -> &Generation {
        self.generation.as_ref().expect("a snapshot owns its engine until installed or dropped")
    }
}

impl Drop for ReceivedSnapshot {
    fn drop(&mut self) {
        if let Some(generation) = self.generation.take() {
            let name = generation.name.clone();
            drop(generation);
            self.state.retire(name);
        }
    }
}

/// Builds a snapshot of the state as of the builder's creation. openraft runs it concurrently with
/// the state machine.
pub struct SnapshotBuilder {
    state: Arc<ReplicaState>,
    generation: Arc<Generation>,
    meta: SnapshotMeta,
    applied_bytes: u64,
}

impl SnapshotBuilder {
    /// Creates the builder. Nothing may be applied during this call.
    pub(super) fn new(state: Arc<ReplicaState>) -> Self {
        let generation = state.current.load_full();
        let progress = generation.progress.lock();
        let meta = progress.applied.clone();
        let applied_bytes = progress.applied_bytes;
        drop(progress);

        Self { state, generation, meta, applied_bytes }
    }

    fn flush(&self) -> Result<SnapshotMeta> {
        let flushed = if injected_bugs::is(Bug::EarlyPurge) {
            Ok(())
        } else {
            self.generation.engine.flush().map_err(Error::from)
        };

        let mut progress = self.generation.progress.lock();
        match flushed {
            Ok(()) => {
                self.state.snapshot_lacks_space.store(false, Ordering::Relaxed);
                progress.note_flushed(self.meta.clone(), self.applied_bytes);
                Ok(self.meta.clone())
            }
            // A full disk does not stop the group. The previous snapshot stays current, so the log
            // is not purged.
            Err(error) if error.reason() == Reason::DiskFull => {
                if !self.state.snapshot_lacks_space.swap(true, Ordering::Relaxed) {
                    tracing::warn!(group = %self.state.group, %error, "no disk space for a snapshot");
                }
                Ok(progress.flushed.clone())
            }
            Err(error) => Err(error),
        }
    }
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let meta = blocking(|| self.flush()).map_err(to_io)?;
        self.state.remove_retired();
        Ok(Snapshot { meta, snapshot: SnapshotData::Current(Arc::clone(&self.state)) })
    }
}

impl ReplicaState {
    /// Creates an engine from the checkpoint in `directory`, which is not modified. Returns the
    /// snapshot's metadata and the snapshot to install. Blocks while it reads the entire
    /// checkpoint.
    ///
    /// # Errors
    ///
    /// Engine errors, for example if the checkpoint is corrupt. INVALID_REQUEST if the checkpoint
    /// is not a replica's state.
    pub fn stage(self: &Arc<Self>, directory: &Path) -> Result<(SnapshotMeta, SnapshotData)> {
        let number = self.next_generation.fetch_add(1, Ordering::Relaxed);
        let name = engine_name(self.group, number);
        self.environment.install(&name, directory)?;
        let generation = Generation::open(&*self.environment, number, name.clone())
            .inspect_err(|_| self.retire(name))?;

        let meta = generation.progress.lock().applied.clone();
        let received =
            ReceivedSnapshot { state: Arc::clone(self), generation: Some(Arc::new(generation)) };
        if meta.last_log_id.is_none() {
            let message = format!("{}: the received snapshot contains no entries", self.group);
            return Err(Error::new(Reason::InvalidRequest, message));
        }
        Ok((meta, SnapshotData::Received(received)))
    }

    /// Flushes the applied entries, so that they can be purged from the log. Performs blocking I/O.
    ///
    /// # Errors
    ///
    /// Engine errors. A full disk is not an error: nothing is flushed, so the log is kept.
    pub fn flush(self: &Arc<Self>) -> Result<()> {
        SnapshotBuilder::new(Arc::clone(self)).flush()?;
        self.remove_retired();
        Ok(())
    }

    /// Returns the snapshot metadata of the current state: its last applied entry and membership.
    pub(super) fn covered(&self) -> SnapshotMeta {
        self.current.load().progress.lock().applied.clone()
    }

    /// Returns the current state as a snapshot, or `None` if nothing has been flushed.
    pub(super) fn snapshot(self: &Arc<Self>) -> Option<Snapshot> {
        let meta = self.current.load().progress.lock().flushed.clone();
        meta.last_log_id?;
        Some(Snapshot { meta, snapshot: SnapshotData::Current(Arc::clone(self)) })
    }

    /// Installs the snapshot as the current state.
    pub(super) async fn install(&self, meta: &SnapshotMeta, data: SnapshotData) -> io::Result<()> {
        let mut received = match data {
            SnapshotData::Received(received) => received,
            SnapshotData::Current(_) if meta.last_log_id <= self.applied() => return Ok(()),
            SnapshotData::Current(_) => {
                return Err(self.unfit("the local snapshot is ahead of the last applied entry"));
            }
        };

        if !std::ptr::eq(self, Arc::as_ptr(&received.state)) {
            return Err(self.unfit("the snapshot was received for another Raft group"));
        }
        let covers = received.generation().progress.lock().applied.last_log_id;
        if covers != meta.last_log_id {
            return Err(self.unfit("the snapshot's data and metadata end at different log entries"));
        }
        debug_assert!(covers >= self.applied(), "a snapshot never undoes applied entries");

        // From here on, only the generation number in the log determines which engine is current.
        // If `set_generation` fails, the log may refer to either the old or the new engine, so
        // neither may be removed.
        let Some(generation) = received.generation.take() else { return Ok(()) };
        self.log.set_generation(generation.number).await?;

        let head = generation.progress.lock().head.clone();
        let is_open = head.is_open();
        // Set the `closed` and `locked` flags before swapping the engine, so that a reader never
        // sees the new engine without its flags.
        self.closed.fetch_or(!is_open, Ordering::AcqRel);
        let is_locked = head.unfinished.held > 0;
        self.locked.before_write(is_locked);
        self.recent_txns.record_all(covers.map_or(0, |last| last.index));
        let old = self.current.swap(generation);
        self.closed.store(!is_open, Ordering::Release);
        self.locked.after_write(is_locked);

        self.changed_tenants.note(None);
        self.notify_watchers(&head);

        let name = old.name.clone();
        drop(old);
        self.retire(name);
        Ok(())
    }

    fn unfit(&self, what: &str) -> io::Error {
        let message = format!("{}: cannot install the snapshot: {what}", self.group);
        to_io(Error::new(Reason::Internal, message))
    }

    /// Marks the engine `name` as obsolete, and removes it as soon as possible.
    fn retire(&self, name: String) {
        self.retired.lock().push(name);
        self.remove_retired();
    }
}
