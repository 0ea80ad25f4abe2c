//! This node's interface to one shard: proposes changes, and reads from the local replica.
//!
//! A shard deals only with keys, values and versions, and is independent of protobuf, other shards
//! and the network. Its Raft group (`raft/`) makes writes durable. The group's route
//! (`node/route/`) leads to a local or remote replica.
//!
//! A read starts with [`Shard::read_handle`], which returns a handle if the local replica can serve
//! the read. Where necessary, [`Shard::prepare`] then confirms with a quorum that the replica is up
//! to date (ReadIndex). Finally, the calling thread reads the engine.
//!
//! Guarantees: if a [`Ticket`] resolves to `Ok`, the write is as durable as configured and visible
//! to every later read. Commands are atomic, and apply in the order of the [`Shard::propose_command`]
//! calls.
//!
//! Used by `router/`, and by `server`, which creates the shards and advances their clocks.

mod backfill_keys;
mod change_log;
pub mod export;
pub(crate) mod index_build;
mod index_scan;
mod index_sizes;
pub mod key_history;
pub(crate) mod lease_census;
pub mod leases;
pub(crate) mod locks;
mod meter;
mod quotas;
mod read_view;
pub(crate) mod tenant_reads;
#[cfg(test)]
mod tests;
pub mod usage;
pub(crate) mod views;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::FutureExt as _;
use kvstore_core::command::etcd::{EtcdOutcome, EtcdRead};
use kvstore_core::command::{Change, Command};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::ticket::Ticket;
use kvstore_core::types::{Key, LeaseId, ShardId, Value, Version};
use kvstore_storage::engine::{self, Direction, EntryRef, KeyRange, StorageEngine};
use kvstore_storage::util::time::Timestamp;

pub use self::change_log::ChangeLogLimits;
pub use self::index_build::BuildState;
pub(crate) use self::index_scan::{DocumentFetcher, MeteredScan, ScannedRow, document_rows};
pub(crate) use self::meter::{DOCUMENT_COST, Meter, SEEK_COST};
pub(crate) use self::views::{ViewInfo, decide};
use crate::injected_bugs::{self, Bug};
use crate::node::ShardRoute;
use crate::raft::state::count::{DocumentCount, ScanPacer};
use crate::raft::state::views::View;
use crate::raft::{self, Replica};
use crate::state_machine::etcd::{KeyHistoryQuery, read_detached, read_etcd};
use crate::state_machine::indexes::ShardCatalog;
use crate::state_machine::locks::ResolvedIntent;
use crate::state_machine::record::{self, StoredDocument};
use crate::state_machine::{Changes, read_changes};

/// A document, as a read returns it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadDocument {
    pub value: Value,
    pub version: Version,
    pub ttl_seconds: Option<u32>,
    pub lease: Option<LeaseId>,
}

/// The freshness that a read needs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Freshness {
    /// Sees every write acknowledged before the read began, and nothing that could still be lost.
    #[default]
    Linearizable,
    /// A lease read: linearizable as long as the nodes' clocks run at nearly the same rate.
    Lease,
    /// Sees the current state of the local replica, which may be out of date.
    Stale,
}

/// Statistics of one shard.
#[derive(Debug, Clone, PartialEq)]
pub struct ShardStatus {
    /// The shard.
    pub id: ShardId,
    /// The last assigned version.
    pub last_version: Version,
    /// Commands applied since the replica was opened.
    pub writes: u64,
    /// Reads served since the replica was opened. A page of a range counts as one read.
    pub reads: u64,
    /// The status of the shard's storage engine.
    pub engine: engine::EngineStatus,
    /// The status of the shard's Raft group.
    pub group: raft::Status,
}

/// A handle that keeps a replica alive during a read, even if the node replaces that replica in the
/// meantime.
#[derive(Clone)]
pub struct ReadHandle(Arc<Replica>);

impl ReadHandle {
    pub(crate) fn replica(&self) -> &Replica {
        &self.0
    }

    /// The sequence number of the next change in the change log; 0 if the change log has not
    /// started or its expiry index is still being backfilled.
    pub fn next_change(&self) -> u64 {
        *self.0.state().next_change().borrow()
    }

    /// Waits until the change log has a change with the given sequence number. Also returns if the
    /// shard has no change log.
    pub async fn changed(&self, number: u64) {
        self.0.state().wait_for_change(number).await;
    }

    /// Rejects a read if a split or restore has closed the shard, unless the read allows stale
    /// data. Callers repeat this check after reading, in case the shard was closed meanwhile. The
    /// time that a closed shard uses for TTL checks runs ahead of that of its targets, so a
    /// key could appear expired here while it is still live in a target.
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

    /// Fails if this replica has detected that it has no quorum, in which case other replicas may
    /// have newer changes.
    ///
    /// # Errors
    ///
    /// NO_QUORUM.
    pub fn check_majority(&self) -> Result<()> {
        self.0.check_majority()
    }

    /// Tries to make [`Self::document_count`] exact, by scanning the replica if necessary.
    pub(crate) async fn count_documents(&self, pacer: &Arc<ScanPacer>) {
        self.0.state().count_documents(pacer).await;
    }

    /// Reads about `bytes_max` bytes from the change log. `from` is the sequence number of the
    /// first change to read. Returns `None` if that change was trimmed or is beyond the end of the
    /// log.
    ///
    /// # Errors
    ///
    /// CORRUPTION or INTERNAL if the engine cannot read the changes.
    pub fn changes(&self, from: u64, bytes_max: usize) -> Result<Option<Changes>> {
        self.0.state().with_engine(|engine| read_changes(engine, from, bytes_max))
    }

    /// Reads the previous values that the change `revision` stores separately for `keys`.
    pub(crate) fn detached_values(&self, revision: u64, keys: &[Key]) -> Result<EtcdOutcome> {
        let view = self.0.state().with_engine(StorageEngine::view)?;
        read_detached(&*view, revision, keys)
    }

    /// Returns the replica's cached document count, or an estimate. The count is not exact during a
    /// split or restore, or while a transaction that may have committed holds locks.
    pub fn document_count(&self) -> DocumentCount {
        let state = self.0.state();
        let is_settled = !state.is_closed() && !state.has_locks();
        let count = state.document_count();
        DocumentCount { is_exact: count.is_exact && is_settled, ..count }
    }
}

/// A handle for reading and writing one shard. Clones are cheap and refer to the same shard.
#[derive(Clone)]
pub struct Shard {
    id: ShardId,
    route: Arc<ShardRoute>,
    reads: Arc<AtomicU64>,
    /// The highest log index that a response of this shard has reported as committed.
    known_index: Arc<AtomicU64>,
}

impl Shard {
    /// Creates a handle to shard `id`, reached through `route`.
    pub fn new(id: ShardId, route: Arc<ShardRoute>) -> Self {
        Self { id, route, reads: Arc::default(), known_index: Arc::default() }
    }

    /// Returns the shard's id.
    pub const fn id(&self) -> ShardId {
        self.id
    }

    /// Returns the route through which requests reach the shard's replicas.
    pub const fn route(&self) -> &Arc<ShardRoute> {
        &self.route
    }

    /// Returns a handle to the local replica if it may serve this read. `None` means that the read
    /// must be forwarded.
    pub fn read_handle(&self, freshness: Freshness) -> Option<ReadHandle> {
        let is_stale = freshness == Freshness::Stale;
        let replica = self.route.reader(is_stale)?;
        if is_stale && self.lags_behind_copy(&replica) { None } else { Some(ReadHandle(replica)) }
    }

    /// True for a follower that has not applied the whole copy that created its shard. Its rows are no
    /// earlier state of the store, so even a stale read must go to another replica.
    fn lags_behind_copy(&self, replica: &Replica) -> bool {
        let state = replica.state();
        let is_incomplete = if state.is_closed() {
            state.copying().is_some_and(|copying| copying.parts.is_some())
        } else {
            self.id.generation() > 0
                && state.last_version() == Version::ABSENT
                && state.copying().is_none()
        };
        is_incomplete && !replica.is_leader()
    }

    /// Returns true if `handle` still refers to the current local replica.
    pub fn holds(&self, handle: &ReadHandle) -> bool {
        self.route.local_replica().is_some_and(|replica| Arc::ptr_eq(&replica, &handle.0))
    }

    /// Returns true if a read may start immediately; otherwise call [`Self::prepare`] first.
    ///
    /// # Errors
    ///
    /// NO_LEADER for a stale read that would exceed the staleness limit.
    pub fn is_prepared(&self, handle: &ReadHandle, freshness: Freshness) -> Result<bool> {
        match freshness {
            // A standalone replica can serve reads immediately, because it applies only entries
            // that are in its on-disk log, and no other replica can be ahead of it.
            _ if handle.0.is_alone() && !handle.0.state().is_closed() => Ok(true),
            Freshness::Stale => handle.0.check_stale().map(|()| true),
            Freshness::Linearizable | Freshness::Lease => Ok(false),
        }
    }

    /// Waits until the replica is up to date enough for a read with `freshness`.
    ///
    /// # Errors
    ///
    /// NO_LEADER or NO_QUORUM; NOT_SERVING if the read should be retried on another node.
    pub async fn prepare(&self, handle: &ReadHandle, freshness: Freshness) -> Result<()> {
        match freshness {
            Freshness::Linearizable => handle.0.confirm().await?,
            // Erase the type, because openraft's nested futures exceed the compiler's recursion limit.
            Freshness::Lease => handle.0.confirm_by_lease().boxed().await?,
            Freshness::Stale => return handle.0.check_stale(),
        }
        handle.check_open(freshness)
    }

    /// Confirms linearizable reads for several shards, with only one message per node. Returns true
    /// for each handle that is ready; the rest need [`Self::prepare`].
    pub async fn prepare_all(handles: &[&ReadHandle]) -> Vec<bool> {
        let replicas: Vec<_> = handles.iter().map(|handle| Arc::clone(&handle.0)).collect();
        let confirmed = raft::confirm_all(&replicas).await.into_iter().zip(&replicas);
        confirmed.map(|(confirmed, replica)| confirmed && !replica.state().is_closed()).collect()
    }

    /// Fast path for reading `key` from a standalone replica. The outer `None` means that the fast
    /// path does not apply, and the caller must use [`Self::read_handle`].
    #[inline]
    #[expect(clippy::option_option, reason = "the outer `None` selects the slow path")]
    pub(crate) fn read_key_standalone(&self, key: &[u8]) -> Option<Option<ReadDocument>> {
        let read = |replica: &Replica, engine: &dyn StorageEngine| {
            // If the shard has locks, take the slow path, which handles cross-shard transactions.
            if replica.state().has_locks() {
                return None;
            }
            let (found, has_locks) =
                replica.state().lock_flag().during(|| find(replica, engine, key));
            found.ok().filter(|_| !has_locks)
        };
        let found = self.route.with_replica_alone(read)?;
        self.reads.fetch_add(found.is_some().into(), Ordering::Relaxed);
        found
    }

    /// Returns the document under `key`.
    ///
    /// # Errors
    ///
    /// CORRUPTION or INTERNAL if the engine cannot read it.
    pub(crate) fn read_key(&self, handle: &ReadHandle, key: &[u8]) -> Result<Option<ReadDocument>> {
        let state = handle.0.state();
        if !state.has_locks() {
            let read = || state.with_engine(|engine| find(&handle.0, engine, key));
            if let (found, false) = state.lock_flag().during(read) {
                return found.inspect(|_| self.count_read());
            }
        }

        // The document's expiry time may be stored in a lock.
        let mut found = None;
        self.read_keys(handle, &[key], &mut |_, document| {
            found = Some(document);
            Ok(())
        })?;
        Ok(found)
    }

    /// Runs a read of etcd mode on one state of the replica.
    ///
    /// # Errors
    ///
    /// NOT_SERVING during a restore, even for a stale read, because the shard then has no revision.
    /// CORRUPTION or INTERNAL if the engine cannot be read.
    pub(crate) fn read_etcd(&self, handle: &ReadHandle, read: &EtcdRead) -> Result<EtcdOutcome> {
        handle.check_open(Freshness::Linearizable)?;

        let view = handle.0.state().with_engine(StorageEngine::view)?;
        read_etcd(&*view, read).inspect(|_| self.count_read())
    }

    /// Like [`Self::read_etcd`], for a key's history.
    pub(crate) fn read_key_history(
        &self,
        handle: &ReadHandle,
        query: &KeyHistoryQuery,
    ) -> Result<EtcdOutcome> {
        handle.check_open(Freshness::Linearizable)?;

        let view = handle.0.state().with_engine(StorageEngine::view)?;
        query.run(&*view).inspect(|_| self.count_read())
    }

    /// Returns a reader of the shard's current state. Keep scans short, because each scan delays
    /// the engine's garbage collection.
    pub fn reader(&self, handle: &ReadHandle) -> ShardReader {
        self.count_read();
        let source = Source::Engine(handle.0.state().engine());
        ShardReader { source, now: handle.0.now(), recent_indexes: None }
    }

    /// Counts a read in the statistics. Call this after the read, because a read that needs the disk
    /// fails once and is then repeated.
    pub(crate) fn count_read(&self) {
        self.reads.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the shard's statistics.
    ///
    /// # Errors
    ///
    /// NOT_SERVING if this node has no replica of the shard.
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

    /// The current engine, for flushes, compactions and checkpoints.
    ///
    /// # Errors
    ///
    /// NOT_SERVING if this node has no replica of the shard.
    pub fn engine(&self) -> Result<Arc<dyn StorageEngine>> {
        Ok(self.replica()?.state().engine())
    }

    fn replica(&self) -> Result<Arc<Replica>> {
        self.route.local_replica().ok_or_else(|| {
            let message = format!("this node has no replica of {} now", self.id);
            Error::new(Reason::NotServing, message)
        })
    }

    /// Queues a command. The ticket resolves to its outcome. Commands apply in call order, except
    /// that small commands overtake the large ones that an overloaded shard holds back. A put or
    /// delete is never overtaken by a write of the same key.
    ///
    /// # Errors
    ///
    /// OVERLOADED, NOT_SERVING or NO_QUORUM. The command was definitely not applied.
    pub fn propose_command(&self, command: Command) -> Result<Ticket> {
        self.route.propose_command(command)
    }

    /// If a key may have expired, proposes a tick: a command that only advances the time that the
    /// shard uses for TTL checks. Ticks let keys expire when there are no writes, and keep the
    /// persisted time recent while any key has a TTL. Only the leader proposes ticks.
    ///
    /// # Errors
    ///
    /// As [`Self::propose_command`].
    pub fn propose_tick(&self) -> Result<Option<Ticket>> {
        if self.route.local_replica().is_some_and(|replica| replica.clock_is_due()) {
            self.propose_command(Command::from(Change::Tick)).map(Some)
        } else {
            Ok(None)
        }
    }
}

#[inline]
fn find(replica: &Replica, engine: &dyn StorageEngine, key: &[u8]) -> Result<Option<ReadDocument>> {
    let mut found = Ok(None);
    engine.get_with(&record::document_key(key), &mut |entry| {
        found = document(replica, entry).map(Some);
    })?;
    found
}

#[inline]
fn document(replica: &Replica, entry: EntryRef<'_>) -> Result<ReadDocument> {
    let stored = decode(entry)?;
    let ttl_seconds = entry.expires_at.map(|expires_at| seconds_left(expires_at, replica.now()));
    Ok(ReadDocument {
        value: stored.value(),
        version: stored.version,
        ttl_seconds,
        lease: stored.lease,
    })
}

/// Scans a shard's current state, or a point-in-time view of it.
pub struct ShardReader {
    source: Source,
    now: Timestamp,
    /// A decoded index catalog that probably equals the one in `source`.
    recent_indexes: Option<Arc<ShardCatalog>>,
}

enum Source {
    /// The current state.
    Engine(Arc<dyn StorageEngine>),
    /// A point-in-time view.
    View(Arc<View>),
}

impl ShardReader {
    /// Starts an ordered, point-in-time scan of the documents in `range`.
    ///
    /// # Errors
    ///
    /// As [`Shard::read_key`].
    pub fn scan(&self, range: KeyRange<'_>, direction: Direction) -> Result<DocumentScan<'_>> {
        let start = record::document_key(range.start);
        let end = range.end.map(record::document_key);
        let end = end.as_deref().unwrap_or(&record::DOCUMENTS_END);
        let rows = KeyRange::new(&start, Some(end));
        let rows = match &self.source {
            Source::Engine(engine) => engine.scan(rows, direction)?,
            Source::View(view) => view.reader().scan(rows, direction)?,
        };
        let fates = self.resolved_intents().filter(|fates| !fates.is_empty());
        Ok(DocumentScan { rows, now: self.now, fates })
    }
}

/// A running scan over documents.
pub struct DocumentScan<'a> {
    rows: Box<dyn engine::Scan + 'a>,
    now: Timestamp,
    fates: Option<&'a BTreeMap<String, ResolvedIntent>>,
}

/// A document that is borrowed from a scan.
pub struct ScannedDocument<'a> {
    /// The document's key.
    pub key: &'a [u8],
    /// The remaining TTL in seconds, as in [`ReadDocument`].
    pub ttl_seconds: Option<u32>,
    /// True if the row is obsolete, because a committed transaction has overwritten or deleted the
    /// document.
    pub is_gone: bool,
    stored: StoredDocument<'a>,
}

impl ScannedDocument<'_> {
    /// Returns the lease to which the key is attached.
    pub(crate) fn lease(&self) -> Option<LeaseId> {
        self.stored.lease
    }

    /// Returns the JSON text or the raw value without a copy.
    pub(crate) fn content(&self) -> &[u8] {
        self.stored.content()
    }

    /// Returns the JSON text without a copy, or `None` for a raw value.
    pub(crate) fn json(&self) -> Option<&[u8]> {
        self.stored.json_text()
    }

    /// Returns the version of the write that stored the document.
    pub fn version(&self) -> Version {
        self.stored.version
    }

    /// Returns the size of the document's value in bytes.
    pub fn value_bytes(&self) -> usize {
        self.stored.content_bytes()
    }

    /// Returns a copy of the document's value.
    pub fn value(&self) -> Value {
        self.stored.value()
    }
}

impl DocumentScan<'_> {
    /// Returns the next document, or `None` at the end.
    ///
    /// # Errors
    ///
    /// As [`Shard::read_key`]. An error ends the scan.
    #[expect(clippy::should_implement_trait, reason = "items borrow from the scan")]
    pub fn next(&mut self) -> Result<Option<ScannedDocument<'_>>> {
        let Some(entry) = self.rows.next()? else { return Ok(None) };
        scanned(entry, self.fates, self.now).map(Some)
    }
}

/// Decodes a document's row, as of the resolved write intents `fates` and the time `now`.
#[expect(clippy::inline_always, reason = "a call for each row makes long ranges measurably slower")]
#[inline(always)]
fn scanned<'a>(
    entry: EntryRef<'a>,
    fates: Option<&BTreeMap<String, ResolvedIntent>>,
    now: Timestamp,
) -> Result<ScannedDocument<'a>> {
    let stored = decode(entry)?;
    let key = entry.key.get(1..).unwrap_or_default();
    let fate = fates.and_then(|fates| fates.get(std::str::from_utf8(key).ok()?));
    let (expires_at, is_gone) = match fate {
        None => (entry.expires_at, false),
        // Return the document even if its TTL has elapsed, because expiry is suspended while a
        // key is locked, so later reads may still find it.
        Some(ResolvedIntent::Expires(at)) => {
            (Some(*at), *at <= now && injected_bugs::is(Bug::LockedKeyExpiresInSnapshot))
        }
        Some(ResolvedIntent::Stored { .. } | ResolvedIntent::Removed) => (None, true),
    };
    let ttl_seconds = expires_at.map(|expires_at| seconds_left(expires_at, now));
    Ok(ScannedDocument { key, ttl_seconds, is_gone, stored })
}

fn decode(entry: EntryRef<'_>) -> Result<StoredDocument<'_>> {
    StoredDocument::decode(entry.value).ok_or_else(|| {
        Error::new(Reason::Corruption, "a stored record cannot be decoded as a document")
    })
}

fn seconds_left(expires_at: Timestamp, now: Timestamp) -> u32 {
    let left = expires_at.saturating_since(now).as_millis().div_ceil(1_000);
    u32::try_from(left).unwrap_or(u32::MAX).max(1)
}

/// Converts a scanned key to a `Key`. `None` means that the key is invalid, which indicates
/// corruption.
pub fn key_text(key: &[u8]) -> Option<Key> {
    Key::new(std::str::from_utf8(key).ok()?.to_owned()).ok()
}
