//! The meta group: the Raft group that replicates the cluster's metadata.
//!
//! The metadata consists of two documents: the cluster state (`cluster/state`) and the users
//! (`access/document.rs`). Each is stored under its own key in an ordinary group, with the same
//! log, snapshots, reads and writes as a shard. Every node has a replica, and some of the replicas
//! vote. This module only reads the documents, updates them with compare-and-set, and notifies
//! subscribers. The group also stores the event list (`events/`).
//!
//! The users are separate from the cluster state, because an older release would drop unknown
//! fields when it rewrites the state.
//!
//! # Guarantees
//!
//! * [`Meta::state`] is monotonic for the lifetime of the process.
//! * [`Meta::confirmed`] is a linearizable read.
//! * [`Meta::change`] commits a transition only if the state that it was applied to is still
//!   current. After a concurrent change, it retries on the new state. [`Meta::change_users`] does
//!   the same for the users.
//! * A node that cannot read the users fails closed: of the clients that need a credential, it
//!   admits only operators.
//!
//! Used by the node's background tasks, `controller/`, and the cluster endpoints in `api/`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kvstore_core::access::{Access, Document, Freshness};
use kvstore_core::cluster::{ClusterState, TransitionError};
use kvstore_core::command::{Change, Command, Outcome};
use kvstore_core::error::{Error, Kind, Reason, Result};
use kvstore_core::types::{Key, RequestId, Value, Version};
use kvstore_storage::engine::Reader;
use parking_lot::{Mutex, RwLock, RwLockUpgradableReadGuard};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::node::events::{Event, EventQueue, events_between};
use crate::node::route::{RouteTable, ShardRoute};
use crate::raft::replica::Replica;
use crate::raft::types::random_id;
use crate::state_machine::record;

/// Timeout for a metadata change, in election timeouts.
pub const CHANGE_TIMEOUTS: u32 = 8;

/// Whether the cluster keeps key history, according to the state that this node knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyHistoryUse {
    /// The node has no cluster state yet.
    Unknown,
    /// There is no policy.
    Unused,
    /// There is at least one policy.
    Used,
}

impl KeyHistoryUse {
    const ALL: [Self; 3] = [Self::Unknown, Self::Unused, Self::Used];

    fn of(state: &ClusterState) -> Self {
        if state.key_history().policies.is_empty() { Self::Unused } else { Self::Used }
    }
}

/// A document stored in the meta group.
trait MetaDocument: Clone + PartialEq {
    /// The key under which the document is stored.
    const KEY: &'static str;

    /// Parses the document from JSON.
    fn read(text: &[u8]) -> std::result::Result<Self, String>;

    /// Serializes the document as JSON.
    fn write(&self) -> Vec<u8>;

    /// Reloads the document from the local replica, and notifies subscribers.
    fn reload(meta: &Meta) -> Result<Option<VersionedDocument<Self>>>;

    /// Returns the events that describe the change from `before` to this document.
    fn events_since(&self, _before: &Self) -> Vec<Event> {
        Vec::new()
    }
}

impl MetaDocument for ClusterState {
    const KEY: &'static str = "cluster";

    fn read(text: &[u8]) -> std::result::Result<Self, String> {
        Self::from_json(text)
    }

    fn write(&self) -> Vec<u8> {
        self.to_json()
    }

    fn reload(meta: &Meta) -> Result<Option<VersionedDocument<Self>>> {
        meta.reload()
    }

    fn events_since(&self, before: &Self) -> Vec<Event> {
        events_between(before, self)
    }
}

impl MetaDocument for Document {
    const KEY: &'static str = "access";

    fn read(text: &[u8]) -> std::result::Result<Self, String> {
        Self::from_json(text)
    }

    fn write(&self) -> Vec<u8> {
        self.to_json().into_bytes()
    }

    fn reload(meta: &Meta) -> Result<Option<VersionedDocument<Self>>> {
        meta.reload_users(true)
    }
}

/// A document with its version.
#[derive(Debug, Clone)]
struct VersionedDocument<D> {
    document: Arc<D>,
    version: Version,
}

/// Reads and updates the cluster state and the users, and caches their latest known versions.
pub struct Meta {
    route: Arc<ShardRoute>,
    /// The routes to all shards.
    shards: Arc<RouteTable>,
    known: RwLock<Option<VersionedDocument<ClusterState>>>,
    /// The [`KeyHistoryUse`] of `known`. Every write reads it, so it must not need the lock.
    key_history_use: AtomicU8,
    /// Notified when `known` changes. A tokio watch channel would wake the waiters in random order,
    /// which makes simulations nondeterministic.
    updated: Notify,
    /// The latest users document known to this node. The lock serializes updates.
    users: Mutex<Option<VersionedDocument<Document>>>,
    /// Authorizes this node's requests, and is kept in sync with `users`.
    access: Arc<Access>,
    change_timeout: Duration,
    /// Receives this node's events, including the changes of the cluster state that it commits.
    pub(super) events: Arc<EventQueue>,
}

impl Meta {
    /// Creates a handle to the meta group at `route`. `shards` holds the routes to all shards, and
    /// `access` is updated whenever the users change.
    pub(super) fn new(
        route: Arc<ShardRoute>,
        shards: Arc<RouteTable>,
        access: Arc<Access>,
        change_timeout: Duration,
        events: EventQueue,
    ) -> Self {
        // Do not trust the stored user list until it is revalidated, because the users may have
        // changed while this node was down.
        access.freshness.trust_until(Some(Duration::ZERO));

        Self {
            route,
            shards,
            known: RwLock::default(),
            key_history_use: AtomicU8::new(KeyHistoryUse::Unknown as u8),
            updated: Notify::new(),
            users: Mutex::default(),
            access,
            change_timeout,
            events: Arc::new(events),
        }
    }

    /// The route to the group.
    pub const fn route(&self) -> &Arc<ShardRoute> {
        &self.route
    }

    pub(super) fn replica(&self) -> Result<Arc<Replica>> {
        self.route.local_replica().ok_or_else(|| {
            let message = "this node has not joined its cluster yet; nothing was changed";
            Error::new(Reason::NotServing, message)
        })
    }

    /// Returns the latest cluster state known to this node, which may be stale, or `None` if it has
    /// none yet.
    pub fn state(&self) -> Option<Arc<ClusterState>> {
        self.known.read().as_ref().map(|known| Arc::clone(&known.document))
    }

    /// True if this node leads the meta group.
    pub fn is_led_here(&self) -> bool {
        self.replica().is_ok_and(|replica| replica.is_leader())
    }

    /// The version of [`Self::state`]. It increases with every change.
    pub fn version(&self) -> u64 {
        self.known.read().as_ref().map_or(0, |known| known.version.0)
    }

    /// Waits until the version of the known state differs from `version`.
    pub async fn changed(&self, version: u64) {
        loop {
            // Subscribe before the check, so that no update is missed in between.
            let updated = self.updated.notified();
            if self.known.read().as_ref().is_some_and(|known| known.version.0 != version) {
                return;
            }
            updated.await;
        }
    }

    /// Reads the cluster state linearizably: the result was current at some point during the call.
    ///
    /// # Errors
    ///
    /// NO_LEADER, NO_QUORUM or NOT_SERVING from the meta group; NOT_SERVING while the cluster is
    /// bootstrapping.
    pub async fn confirmed(&self) -> Result<Arc<ClusterState>> {
        self.confirm().await.map(|known| known.document)
    }

    async fn confirm<D: MetaDocument>(&self) -> Result<VersionedDocument<D>> {
        let replica = self.replica()?;
        replica.confirm().await?;
        D::reload(self)?.ok_or_else(|| {
            let message = "the cluster is still bootstrapping; retry in a moment";
            Error::new(Reason::NotServing, message)
        })
    }

    /// Applies `transition` to the cluster state and commits the result.
    ///
    /// Then waits until [`Self::state`] includes the change (read-your-writes), because a quorum
    /// can commit the change before this node applies it. If that wait times out, the call logs a
    /// warning and still succeeds, because the change is committed.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION if `transition` fails. The errors of [`Self::confirmed`] mean that
    /// nothing was changed. After OUTCOME_UNKNOWN, the change may or may not have been committed.
    pub async fn change<T>(
        &self,
        transition: impl FnMut(&mut ClusterState) -> std::result::Result<T, TransitionError>,
    ) -> Result<T> {
        let deadline = Instant::now() + self.change_timeout;
        let (value, replaced) = self.change_document(transition, deadline).await?;

        // A degraded node may never apply the change, so it responds before the client's deadline.
        let degraded = self.route.node_settings().filter(|it| self.route.avoids(&it.node));
        let deadline =
            degraded.map_or(deadline, |it| deadline.min(Instant::now() + it.election_timeout));
        if let Some(version) = replaced
            && timeout_at(deadline, self.changed(version.0)).await.is_err()
        {
            tracing::warn!("a cluster change is committed, but this node has not applied it yet");
        }
        Ok(value)
    }

    /// Returns the latest users document known to this node, or `None` if it has none.
    pub fn users(&self) -> Option<Arc<Document>> {
        self.users.lock().as_ref().map(|known| Arc::clone(&known.document))
    }

    /// The version of [`Self::users`].
    pub(super) fn users_version(&self) -> u64 {
        self.users.lock().as_ref().map_or(0, |known| known.version.0)
    }

    /// Returns the tracker of how long this node may still trust its cached user list.
    pub(super) fn freshness(&self) -> &Freshness {
        &self.access.freshness
    }

    /// Applies `transition` to the users and commits the result. The change takes effect on each
    /// node, including this one, when the node's replica applies it.
    ///
    /// # Errors
    ///
    /// As [`Self::change`].
    pub(super) async fn change_users<T>(
        &self,
        mut transition: impl FnMut(&mut Document) -> std::result::Result<T, TransitionError>,
    ) -> Result<T> {
        let checked = |users: &mut Document| {
            let value = transition(users)?;
            users.check_size().map(|()| value)
        };
        let deadline = Instant::now() + self.change_timeout;
        self.change_document(checked, deadline).await.map(|(value, _)| value)
    }

    /// Returns the result of `transition`, and the replaced version if the document changed.
    async fn change_document<D: MetaDocument, T>(
        &self,
        mut transition: impl FnMut(&mut D) -> std::result::Result<T, TransitionError>,
        deadline: Instant,
    ) -> Result<(T, Option<Version>)> {
        loop {
            let before: VersionedDocument<D> =
                timeout_at(deadline, self.confirm()).await.map_err(|_| late())??;
            let mut document = (*before.document).clone();
            let value = transition(&mut document)
                .map_err(|TransitionError(why)| Error::new(Reason::FailedPrecondition, why))?;
            if document == *before.document {
                return Ok((value, None));
            }

            let stored = self.store(&document, before.version, deadline).await;
            self.record_change(document.events_since(&before.document), &stored);
            if stored? {
                return Ok((value, Some(before.version)));
            }
        }
    }

    /// Records the `events` of a change, unless the change was certainly not `stored`.
    fn record_change(&self, events: Vec<Event>, stored: &Result<bool>) {
        for mut event in events {
            match stored {
                Ok(true) => self.events.record(event),
                Err(error) if error.kind() == Kind::Unknown => {
                    event.text.push_str(" (unconfirmed: the change may not have been committed)");
                    self.events.record(event.with("outcome", "unknown"));
                }
                Ok(false) | Err(_) => {}
            }
        }
    }

    /// Stores the initial cluster state, unless a state exists. The initial users are stored first,
    /// because storing the state completes the bootstrap.
    ///
    /// # Errors
    ///
    /// As [`Self::change`].
    pub(super) async fn begin(&self, state: &ClusterState, users: Option<&Document>) -> Result<()> {
        let deadline = Instant::now() + self.change_timeout;
        if let Some(users) = users {
            self.store(users, Version::ABSENT, deadline).await?;
        }
        self.store(state, Version::ABSENT, deadline).await.map(drop)
    }

    /// Reloads the cluster state from the local replica and notifies subscribers.
    ///
    /// # Errors
    ///
    /// NOT_SERVING; CORRUPTION if the document is not a valid cluster state.
    fn reload(&self) -> Result<Option<VersionedDocument<ClusterState>>> {
        if let Some(newer) = self.read::<ClusterState>(self.version())? {
            // The lock orders concurrent reloads without blocking readers. The routes change first,
            // so that they exist for every state that becomes visible.
            let known = self.known.upgradable_read();
            if known.as_ref().is_none_or(|known| known.version < newer.version) {
                self.shards.apply(&newer.document)?;
                let history = KeyHistoryUse::of(&newer.document);
                self.key_history_use.store(history as u8, Ordering::Release);

                *RwLockUpgradableReadGuard::upgrade(known) = Some(newer);
                self.updated.notify_waiters();
            }
        }
        Ok(self.known.read().clone())
    }

    /// Reloads the users from the local replica and passes them to [`Access`]. If there is no
    /// document and the replica is known to be up to date (`is_current`), the defaults of a new
    /// cluster apply.
    ///
    /// # Errors
    ///
    /// As [`Self::reload`]. Clients that need a credential are then rejected until the document can
    /// be read.
    fn reload_users(&self, is_current: bool) -> Result<Option<VersionedDocument<Document>>> {
        let mut users = self.users.lock();
        let version = users.as_ref().map_or(Version::ABSENT, |known| known.version);
        let newer = match self.read::<Document>(version.0) {
            Ok(None) if users.is_none() && is_current && self.known.read().is_some() => {
                Some(VersionedDocument { document: Arc::default(), version: Version::ABSENT })
            }
            Err(error) if error.reason() == Reason::Corruption => {
                *users = None;
                self.access.follow(None);
                return Err(error);
            }
            found => found?,
        };

        if let Some(newer) = newer {
            self.access.follow(Some(&newer.document));
            *users = Some(newer);
        }
        Ok(users.clone())
    }

    /// Reads a document from this node's replica, if its version is above `known`.
    fn read<D: MetaDocument>(&self, known: u64) -> Result<Option<VersionedDocument<D>>> {
        let replica = self.replica()?;
        let key = record::document_key(D::KEY.as_bytes());
        replica.state().with_engine(|engine| {
            let mut found = Ok(None);
            engine.get_with(&key, &mut |entry| found = decode(entry.value, known))?;
            found
        })
    }

    /// Replaces the document if its version is `version` (compare-and-set). Returns false on a
    /// version mismatch.
    async fn store<D: MetaDocument>(
        &self,
        document: &D,
        version: Version,
        deadline: Instant,
    ) -> Result<bool> {
        let key = Key::new(D::KEY.to_owned()).expect("the document key is valid");
        let value = Value::Json(Bytes::from(document.write()));
        let change = Change::Put { key, value, ttl: None, if_version: Some(version) };
        let request_id = RequestId::new(&random_id());
        let mut ticket =
            self.route.propose_command(Command { change, request_id, attribution: None })?;
        match timeout_at(deadline, &mut ticket).await {
            Ok(outcome) => Ok(matches!(outcome?, Outcome::Put { .. })),
            Err(_) => Err(ticket.give_up()),
        }
    }

    /// Reloads the documents after each applied entry, until the node stops.
    pub(super) async fn follow(self: Arc<Self>, pause: Duration) {
        loop {
            if let Some(replica) = self.route.local_replica() {
                // Start with `None`, so that the metadata of a newly attached replica is loaded
                // without waiting for another entry.
                let mut seen = None;
                while self.route.local_replica().is_some_and(|now| Arc::ptr_eq(&now, &replica)) {
                    let applied = replica.state().applied();
                    if applied != seen {
                        seen = applied;
                        if let Err(error) = self.reload() {
                            tracing::error!(%error, "the cluster state cannot be read");
                        }
                        if let Err(error) = self.reload_users(false) {
                            tracing::error!(%error, "the cluster's users cannot be read");
                        }

                        // If the local replica has no user list, check with a linearizable read,
                        // because the replica may only be lagging.
                        if self.users().is_none() && self.state().is_some() {
                            let _ = tokio::time::timeout(pause, self.confirm::<Document>()).await;
                        }
                    }

                    replica.applied_beyond(applied, pause).await;
                }
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// Returns whether the cluster keeps key history, without taking a lock.
    #[inline]
    pub fn key_history_use(&self) -> KeyHistoryUse {
        KeyHistoryUse::ALL[usize::from(self.key_history_use.load(Ordering::Acquire))]
    }

    /// Reads the user list linearizably. After the call, this node's authorization reflects every
    /// change that was committed before the call. If the node cannot parse the user list, it
    /// rejects all credentials instead.
    ///
    /// # Errors
    ///
    /// As [`Meta::confirmed`].
    pub async fn confirm_users(&self) -> Result<()> {
        let confirmed = tokio::time::timeout(self.change_timeout, self.confirmed()).await;
        confirmed.map_err(|_| late())??;
        match self.reload_users(true) {
            Err(error) if error.reason() != Reason::Corruption => Err(error),
            _ => Ok(()),
        }
    }
}

/// Reads both documents from `engine`, which holds a replica of the meta group.
///
/// # Errors
///
/// Engine errors; CORRUPTION if a document cannot be decoded.
pub(super) fn documents(engine: &dyn Reader) -> Result<(Option<ClusterState>, Option<Document>)> {
    Ok((document(engine)?, document(engine)?))
}

fn document<D: MetaDocument>(engine: &dyn Reader) -> Result<Option<D>> {
    let key = record::document_key(D::KEY.as_bytes());
    let mut found = Ok(None);
    engine.get_with(&key, &mut |entry| found = decode::<D>(entry.value, 0))?;
    Ok(found?.map(|known| Arc::unwrap_or_clone(known.document)))
}

fn late() -> Error {
    let message = "the cluster's meta group did not answer in time; nothing was changed";
    Error::new(Reason::NoQuorum, message)
}

/// Decodes the document in `row`, if its version is above `known`.
fn decode<D: MetaDocument>(row: &[u8], known: u64) -> Result<Option<VersionedDocument<D>>> {
    let corrupt = |what: String| {
        Error::new(
            Reason::Corruption,
            format!("the cluster metadata document {} is corrupt: {what}", D::KEY),
        )
    };
    let stored = record::StoredDocument::decode(row)
        .ok_or_else(|| corrupt("invalid record encoding".to_owned()))?;
    if stored.version.0 <= known {
        return Ok(None);
    }
    let document = D::read(stored.value().bytes()).map_err(corrupt)?;
    Ok(Some(VersionedDocument { document: Arc::new(document), version: stored.version }))
}
