//! Snapshots. None of them is a file: this replica's own snapshot is the engine itself, and a
//! received one becomes an engine.
//!
//! * **Building** one is a flush. Its meta names the entries that were applied before and are in
//!   the engine's tables after. The log may then be purged up to there. Entries are applied
//!   meanwhile.
//! * **Sending** one makes a checkpoint of the present engine. It may hold more than the meta says.
//!   That does no harm, because all of it is committed.
//! * **Receiving** one: [`ReplicaState::stage`] makes an engine of the checkpoint, and its rows
//!   tell which entries it covers. openraft then decides. An engine that it rejects is removed when
//!   openraft drops it.
//! * **Installing** one is a switch to that engine (see the [module](super)).

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use openraft::storage::RaftSnapshotBuilder;
use openraft::type_config::alias::SnapshotOf;

use super::super::types::{SnapshotMeta, TypeConfig};
use super::generation::Generation;
use super::{ReplicaState, blocking, engine_name, to_io};
use crate::error::{Error, Reason, Result};
use crate::injected_bugs::{self, Bug};

/// A snapshot, as openraft passes it around.
pub(super) type Snapshot = SnapshotOf<TypeConfig, SnapshotData>;

/// The content of a snapshot.
pub enum SnapshotData {
    /// The present state of this replica.
    Current(Arc<ReplicaState>),
    /// The state of another replica, staged here.
    Received(ReceivedSnapshot),
}

impl SnapshotData {
    /// Copies the snapshot into `directory`, which must be empty or absent. [`ReplicaState::stage`]
    /// of another node takes it from there. It may cover more than the snapshot's meta says.
    /// Blocks.
    ///
    /// # Errors
    ///
    /// Those of the engine.
    pub fn checkpoint(&self, directory: &Path) -> Result<()> {
        match self {
            Self::Current(state) => Ok(state.engine().checkpoint(directory)?),
            Self::Received(received) => Ok(received.generation().engine.checkpoint(directory)?),
        }
    }
}

/// A checkpoint of another replica as an engine of this one. Dropping it before it is installed
/// removes it.
pub struct ReceivedSnapshot {
    state: Arc<ReplicaState>,
    /// `None` once it is installed.
    generation: Option<Arc<Generation>>,
}

impl ReceivedSnapshot {
    fn generation(&self) -> &Generation {
        self.generation.as_ref().expect("it goes only when this goes")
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

/// Makes a snapshot of the state at its creation. openraft runs it beside the state machine.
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
        let (meta, applied_bytes) = {
            let progress = generation.progress.lock();
            (progress.applied.clone(), progress.applied_bytes)
        };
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
                progress.note_flushed(self.meta.clone(), self.applied_bytes);
                Ok(self.meta.clone())
            }
            // A full disk does not end the group. The present snapshot stays, and the log with it.
            Err(error) if error.reason() == Reason::DiskFull => {
                tracing::warn!(group = %self.state.group, %error, "no room for a snapshot");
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
    /// Makes an engine of the checkpoint in `directory`, which stays as it is. Returns the covered
    /// entries, and the snapshot to install. Reads everything, and blocks.
    ///
    /// # Errors
    ///
    /// Those of the engine, for example damage of the checkpoint. INVALID_REQUEST when the
    /// checkpoint is not that of a replica's state.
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
            let message = format!("{}: what was received covers no entry", self.group);
            return Err(Error::new(Reason::InvalidRequest, message));
        }
        Ok((meta, SnapshotData::Received(received)))
    }

    /// Makes the applied entries durable, so that the log can be cut behind them. Blocks.
    ///
    /// # Errors
    ///
    /// Those of the engine, except for a full disk: the log then stays as it is.
    pub fn flush(self: &Arc<Self>) -> Result<()> {
        SnapshotBuilder::new(Arc::clone(self)).flush()?;
        self.remove_retired();
        Ok(())
    }

    /// Returns the entries that the current state covers.
    pub(super) fn covered(&self) -> SnapshotMeta {
        self.current.load().progress.lock().applied.clone()
    }

    /// Returns the present state as a snapshot, if any of it is flushed.
    pub(super) fn snapshot(self: &Arc<Self>) -> Option<Snapshot> {
        let meta = self.current.load().progress.lock().flushed.clone();
        meta.last_log_id?;
        Some(Snapshot { meta, snapshot: SnapshotData::Current(Arc::clone(self)) })
    }

    /// Makes the snapshot the present state.
    pub(super) async fn install(&self, meta: &SnapshotMeta, data: SnapshotData) -> io::Result<()> {
        let mut received = match data {
            SnapshotData::Received(received) => received,
            SnapshotData::Current(_) if meta.last_log_id <= self.applied() => return Ok(()),
            SnapshotData::Current(_) => return Err(self.unfit("newer than the state it is of")),
        };
        if !std::ptr::eq(self, Arc::as_ptr(&received.state)) {
            return Err(self.unfit("another group's"));
        }
        let covers = received.generation().progress.lock().applied.last_log_id;
        if covers != meta.last_log_id {
            return Err(self.unfit("not the one that was staged"));
        }
        // From here on only the log tells which generation is current. After an error that is
        // unknown, and neither generation may be removed.
        let Some(generation) = received.generation.take() else { return Ok(()) };
        self.log.set_generation(generation.number).await?;
        let head = generation.progress.lock().head;
        let is_open = head.is_open();
        // A reader that sees the new state sees that it is closed.
        self.closed.fetch_or(!is_open, Ordering::AcqRel);
        let is_locked = head.unfinished.held > 0;
        self.locked.fetch_or(is_locked, Ordering::AcqRel);
        let old = self.current.swap(generation);
        self.closed.store(!is_open, Ordering::Release);
        self.locked.store(is_locked, Ordering::Release);
        self.changes.miss();
        self.tell_watchers(head);
        let name = old.name.clone();
        drop(old);
        self.retire(name);
        Ok(())
    }

    fn unfit(&self, what: &str) -> io::Error {
        let message = format!("{}: the snapshot to install is {what}", self.group);
        to_io(Error::new(Reason::Internal, message))
    }

    /// Marks the engine `name` as useless, and removes it when possible.
    fn retire(&self, name: String) {
        self.retired.lock().push(name);
        self.remove_retired();
    }
}
