//! One shard, as this node reaches it: proposes changes, and reads the local replica.
//!
//! A shard knows keys, values and versions. It knows no protobuf, no other shard and no network.
//! Its group (`raft/`) makes writes safe. The route to the group (`node/route/`) leads to a replica
//! on this node or another one.
//!
//! A read begins with [`Shard::read_handle`], which tells if the local replica can serve it.
//! [`Shard::prepare`] asks a quorum if that replica is fresh, where that is needed. Then the
//! caller's thread reads the engine.
//!
//! Promises: a [`Ticket`] that answers `Ok` stands for a write that is as safe as configured, and
//! visible to every later read. A command is applied whole or not at all. Commands apply in the
//! order in which [`Shard::propose`] was called.
//!
//! Callers: `router/`; `server` makes shards and moves their clocks.

mod change_log;
mod locks;
#[cfg(test)]
mod tests;
mod views;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub use self::change_log::ChangeLogLimits;
pub(crate) use self::views::{ViewInfo, decide};
use crate::command::{Change, Command};
pub use crate::compat::shard::*;
use crate::error::{Error, Reason, Result};
use crate::injected_bugs::{self, Bug};
use crate::node::ShardRoute;
use crate::raft::state::views::View;
use crate::raft::{self, Replica};
use crate::state_machine::locks::ResolvedIntent;
use crate::state_machine::record::{self, RowKey, StoredDocument};
use crate::state_machine::{Changes, read_changes};
use crate::storage::{self, Direction, EntryRef, KeyRange, StorageEngine};
use crate::ticket::Ticket;
use crate::types::{Key, ShardId, Value, Version};
use crate::util::time::Timestamp;

/// A document, as a read finds it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Document {
    /// Its value.
    pub value: Value,
    /// The version of the write that stored it.
    pub version: Version,
    /// Whole seconds left until it expires, rounded up, at least 1; `None`: it does not expire.
    pub ttl_seconds: Option<u32>,
}

/// The freshness that a read needs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Freshness {
    /// Sees every write acknowledged before the read began, and nothing that could still be lost.
    #[default]
    Linearizable,
    /// As linearizable, as long as the clocks of the nodes run at nearly one rate.
    Lease,
    /// Sees the state of the local replica, whatever it is.
    Stale,
}

/// Figures of one shard.
#[derive(Debug, Clone, PartialEq)]
pub struct ShardStatus {
    /// The shard.
    pub id: ShardId,
    /// The newest version given out.
    pub last_version: Version,
    /// Commands applied since it was opened.
    pub writes: u64,
    /// Reads served since it was opened; a page counts as one.
    pub reads: u64,
    /// The status of its engine.
    pub engine: storage::EngineStatus,
    /// The status of its group.
    pub group: raft::Status,
}

/// A replica that a read keeps from its first step to its last, even if another one replaces it
/// meanwhile.
#[derive(Clone)]
pub struct ReadHandle(Arc<Replica>);

impl ReadHandle {
    /// The number that the next change gets; 0 if the shard does not keep all changes.
    pub fn next_change(&self) -> u64 {
        *self.0.state().next_change().borrow()
    }

    /// Returns once the change `number` is there, or the shard keeps no changes.
    pub async fn changed(&self, number: u64) {
        // The replica keeps the sender.
        let _ = self.0.state().next_change().wait_for(|next| *next == 0 || *next > number).await;
    }

    /// Fails a fresh read of a shard that a split or restore has closed. Readers call it again
    /// after the read, because the clock of a closed shard runs ahead of the shards that follow it.
    ///
    /// # Errors
    ///
    /// NOT_SERVING.
    pub(crate) fn check_open(&self, freshness: Freshness) -> Result<()> {
        let is_closed = self.0.state().is_closed() && !injected_bugs::is(Bug::ReadClosed);
        if is_closed && freshness != Freshness::Stale {
            return Err(Error::new(Reason::NotServing, "the shard is being split or restored"));
        }
        Ok(())
    }

    /// Fails if this replica knows that it has no majority. Others may have later changes then.
    ///
    /// # Errors
    ///
    /// NO_QUORUM.
    pub fn check_majority(&self) -> Result<()> {
        self.0.check_majority()
    }

    /// The changes from number `from` on, and about `bytes_max` bytes. `None` if that one is not
    /// kept, or was never made.
    ///
    /// # Errors
    ///
    /// CORRUPTION or INTERNAL, when the engine cannot read them.
    pub fn changes(&self, from: u64, bytes_max: usize) -> Result<Option<Changes>> {
        self.0.state().with_engine(|engine| read_changes(engine, from, bytes_max))
    }
}

/// One shard, open for reads and writes. Cheap to clone; clones are the same shard.
#[derive(Clone)]
pub struct Shard {
    id: ShardId,
    route: Arc<ShardRoute>,
    reads: Arc<AtomicU64>,
}

impl Shard {
    /// Shard `id`, which `route` leads to.
    pub fn new(id: ShardId, route: Arc<ShardRoute>) -> Self {
        Self { id, route, reads: Arc::default() }
    }

    /// The number of the shard.
    pub const fn id(&self) -> ShardId {
        self.id
    }

    /// The route to its replicas.
    pub const fn route(&self) -> &Arc<ShardRoute> {
        &self.route
    }

    /// Queues a command. The ticket tells its outcome. Commands apply in the order of the calls.
    ///
    /// # Errors
    ///
    /// OVERLOADED, NOT_SERVING or NO_QUORUM: certainly not applied.
    pub fn propose(&self, command: Command) -> Result<Ticket> {
        self.route.propose(command)
    }

    /// Moves the shard's clock to now if a key may have expired, so that it disappears although
    /// nobody writes. It also keeps the stored clock young while keys wait to expire. Only the
    /// leader does so.
    ///
    /// # Errors
    ///
    /// As [`Self::propose`].
    pub fn tick(&self) -> Result<Option<Ticket>> {
        if self.route.local_replica().is_some_and(|replica| replica.clock_is_due()) {
            self.propose(Command { change: Change::Tick, request_id: None }).map(Some)
        } else {
            Ok(None)
        }
    }

    /// The local replica, if it may serve this read; `None`: another node has to be asked.
    pub fn read_handle(&self, freshness: Freshness) -> Option<ReadHandle> {
        self.route.reader(freshness == Freshness::Stale).map(ReadHandle)
    }

    /// True if `handle` still is that of the local replica.
    pub fn holds(&self, handle: &ReadHandle) -> bool {
        self.route.local_replica().is_some_and(|replica| Arc::ptr_eq(&replica, &handle.0))
    }

    /// True if a read may begin now; otherwise [`Self::prepare`] it.
    ///
    /// # Errors
    ///
    /// NO_LEADER for a stale read that would be too stale.
    pub fn is_prepared(&self, handle: &ReadHandle, freshness: Freshness) -> Result<bool> {
        match freshness {
            // It applies only what its log has on disk, and no other replica has more.
            _ if handle.0.is_alone() && !handle.0.state().is_closed() => Ok(true),
            Freshness::Stale => handle.0.check_stale().map(|()| true),
            Freshness::Linearizable | Freshness::Lease => Ok(false),
        }
    }

    /// Returns once a read may begin, and is as fresh as asked for.
    ///
    /// # Errors
    ///
    /// NO_LEADER, NO_QUORUM; NOT_SERVING if another node may know better.
    pub async fn prepare(&self, handle: &ReadHandle, freshness: Freshness) -> Result<()> {
        match freshness {
            Freshness::Linearizable => handle.0.confirm().await?,
            Freshness::Lease => Box::pin(handle.0.confirm_by_lease()).await?,
            Freshness::Stale => return handle.0.check_stale(),
        }
        handle.check_open(freshness)
    }

    /// True for each of `handles` of which linearizable reads may begin. The others need
    /// [`Self::prepare`]. It costs one message to each node, however many shards there are.
    pub async fn prepare_all(handles: &[&ReadHandle]) -> Vec<bool> {
        let replicas: Vec<_> = handles.iter().map(|handle| Arc::clone(&handle.0)).collect();
        let confirmed = raft::confirm_all(&replicas).await.into_iter().zip(&replicas);
        confirmed.map(|(confirmed, replica)| confirmed && !replica.state().is_closed()).collect()
    }

    /// The document under `key`, if the replica here is alone in its group and can read it. `None`:
    /// [`Self::read_handle`] tells more.
    #[inline]
    pub fn get_alone(&self, key: &[u8]) -> Option<Option<Document>> {
        let read = |replica: &Replica, engine: &dyn StorageEngine| {
            // A read that may meet a transaction over several shards takes longer.
            let is_free = !replica.state().has_locks();
            is_free.then(|| find(replica, engine, key).ok()).flatten()
        };
        let found = self.route.with_replica_alone(read)?;
        self.reads.fetch_add(found.is_some().into(), Ordering::Relaxed);
        found
    }

    /// The document under `key`.
    ///
    /// # Errors
    ///
    /// CORRUPTION or INTERNAL, when the engine cannot read it.
    pub fn get(&self, handle: &ReadHandle, key: &[u8]) -> Result<Option<Document>> {
        self.read(handle, |engine| find(&handle.0, engine, key))
    }

    /// The documents under `keys`, all of one moment; `visit` gets the position of each key that is
    /// there.
    ///
    /// # Errors
    ///
    /// As [`Self::get`]; and the first that `visit` returns.
    pub fn get_many(
        &self,
        handle: &ReadHandle,
        keys: &[&[u8]],
        visit: &mut dyn FnMut(usize, Document) -> Result<()>,
    ) -> Result<()> {
        let rows: Vec<_> = keys.iter().map(|key| record::document_key(key)).collect();
        let rows: Vec<&[u8]> = rows.iter().map(RowKey::as_slice).collect();
        self.read(handle, |engine| {
            let mut result = Ok(());
            engine.get_many(&rows, &mut |position, entry| {
                if result.is_ok() {
                    result =
                        document(&handle.0, entry).and_then(|document| visit(position, document));
                }
            })?;
            result
        })
    }

    /// The current shard, for short scans. Each one holds back the engine's garbage collection.
    pub fn reader(&self, handle: &ReadHandle) -> ShardReader {
        self.count_read();
        ShardReader { source: Source::Engine(handle.0.state().engine()), now: handle.0.now() }
    }

    fn count_read(&self) {
        self.reads.fetch_add(1, Ordering::Relaxed);
    }

    /// Figures for operators.
    ///
    /// # Errors
    ///
    /// NOT_SERVING when it is not on this node.
    pub fn status(&self) -> Result<ShardStatus> {
        let replica = self.replica()?;
        let state = replica.state();
        Ok(ShardStatus {
            id: self.id,
            last_version: state.last_version(),
            writes: state.writes(),
            reads: self.reads.load(Ordering::Relaxed),
            engine: state.engine().status(),
            group: replica.status(),
        })
    }

    /// True if a replica of the shard is on this node.
    pub fn is_here(&self) -> bool {
        self.route.local_replica().is_some()
    }

    /// The current engine, for flush, compaction and checkpoints.
    ///
    /// # Errors
    ///
    /// NOT_SERVING if it is not on this node.
    pub fn engine(&self) -> Result<Arc<dyn StorageEngine>> {
        Ok(self.replica()?.state().engine())
    }

    fn read<T>(
        &self,
        handle: &ReadHandle,
        read: impl FnOnce(&dyn StorageEngine) -> Result<T>,
    ) -> Result<T> {
        self.count_read();
        handle.0.state().with_engine(read)
    }

    fn replica(&self) -> Result<Arc<Replica>> {
        self.route.local_replica().ok_or_else(|| {
            let message = format!("this node has no replica of {} now", self.id);
            Error::new(Reason::NotServing, message)
        })
    }
}

#[inline]
fn find(replica: &Replica, engine: &dyn StorageEngine, key: &[u8]) -> Result<Option<Document>> {
    let mut found = Ok(None);
    engine.get_with(&record::document_key(key), &mut |entry| {
        found = document(replica, entry).map(Some);
    })?;
    found
}

#[inline]
fn document(replica: &Replica, entry: EntryRef<'_>) -> Result<Document> {
    let stored = decode(entry)?;
    let ttl_seconds = entry.expires_at.map(|expires_at| seconds_left(expires_at, replica.now()));
    Ok(Document { value: stored.value(), version: stored.version, ttl_seconds })
}

/// The source of a shard's scans.
pub struct ShardReader {
    source: Source,
    now: Timestamp,
}

enum Source {
    /// The present state.
    Engine(Arc<dyn StorageEngine>),
    /// An earlier one.
    View(Arc<View>),
}

impl ShardReader {
    /// The documents of `range` in order, all of one moment.
    ///
    /// # Errors
    ///
    /// As [`Shard::get`].
    pub fn scan(&self, range: KeyRange<'_>, direction: Direction) -> Result<DocumentScan<'_>> {
        let start = record::document_key(range.start);
        let end = range.end.map(record::document_key);
        let end = end.as_deref().unwrap_or(&record::DOCUMENTS_END);
        let rows = KeyRange::new(&start, Some(end));
        let rows = match &self.source {
            Source::Engine(engine) => engine.scan(rows, direction)?,
            Source::View(view) => view.reader().scan(rows, direction)?,
        };
        let fates = self.fates().filter(|fates| !fates.is_empty());
        Ok(DocumentScan { rows, now: self.now, fates })
    }
}

/// A running scan over documents.
pub struct DocumentScan<'a> {
    rows: Box<dyn storage::Scan + 'a>,
    now: Timestamp,
    fates: Option<&'a BTreeMap<String, ResolvedIntent>>,
}

/// A document of a scan, borrowed from it.
pub struct ScannedDocument<'a> {
    /// Its key.
    pub key: &'a [u8],
    /// Whole seconds left until it expires, as in [`Document`].
    pub ttl_seconds: Option<u32>,
    /// True if it has gone, and only its row is there still.
    pub is_gone: bool,
    stored: StoredDocument<'a>,
}

impl ScannedDocument<'_> {
    /// The version of the write that stored it.
    pub fn version(&self) -> Version {
        self.stored.version
    }

    /// Bytes of its value.
    pub fn value_bytes(&self) -> usize {
        self.stored.content_bytes()
    }

    /// The value, copied.
    pub fn value(&self) -> Value {
        self.stored.value()
    }
}

impl DocumentScan<'_> {
    /// The next document; `None` at the end.
    ///
    /// # Errors
    ///
    /// As [`Shard::get`]; the scan is over then.
    #[expect(clippy::should_implement_trait, reason = "what it gives out borrows from the scan")]
    pub fn next(&mut self) -> Result<Option<ScannedDocument<'_>>> {
        let Some(entry) = self.rows.next()? else { return Ok(None) };
        let stored = decode(entry)?;
        let key = entry.key.get(1..).unwrap_or_default();
        let fate = self.fates.and_then(|fates| fates.get(std::str::from_utf8(key).ok()?));
        let (expires_at, is_gone) = match fate {
            None => (entry.expires_at, false),
            // A locked key does not expire, so later reads may still find it.
            Some(ResolvedIntent::Expires(at)) => {
                (Some(*at), *at <= self.now && injected_bugs::is(Bug::LockedKeyExpiresInSnapshot))
            }
            Some(ResolvedIntent::Stored { .. } | ResolvedIntent::Removed) => (None, true),
        };
        let ttl_seconds = expires_at.map(|expires_at| seconds_left(expires_at, self.now));
        Ok(Some(ScannedDocument { key, ttl_seconds, is_gone, stored }))
    }
}

fn decode(entry: EntryRef<'_>) -> Result<StoredDocument<'_>> {
    StoredDocument::decode(entry.value)
        .ok_or_else(|| Error::new(Reason::Corruption, "a stored row is not a document"))
}

fn seconds_left(expires_at: Timestamp, now: Timestamp) -> u32 {
    let left = expires_at.saturating_since(now).as_millis().div_ceil(1_000);
    u32::try_from(left).unwrap_or(u32::MAX).max(1)
}

/// The key of a scanned document as text; `None` when it is not one, which is damage.
pub fn key_text(key: &[u8]) -> Option<Key> {
    Key::new(std::str::from_utf8(key).ok()?.to_owned()).ok()
}
