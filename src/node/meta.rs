//! The meta group: keeps the documents that the cluster has agreed on.
//!
//! They are the cluster's state (`cluster/state.rs`) and its users (`access/document.rs`). Each is
//! one document under its own key in a group like any other, with the same log, snapshots, reads
//! and writes. Every node has a replica, and some of them vote. This module only reads the
//! documents, changes them by compare-and-set, and tells who waits for a change.
//!
//! The users are no part of the state: a program that does not know a field writes the state back
//! without it.
//!
//! # Promises
//!
//! * [`Meta::state`] never goes back to an older state while the process runs.
//! * [`Meta::confirmed`] is not older than the call.
//! * [`Meta::change`] applies a transition to the state that it was shown. If another change came
//!   first, it tries again on the new state. [`Meta::change_users`] does the same for the users.
//! * A node that cannot read the users lets in nobody who needs a credential, but operators.
//!
//! Callers: the node's tasks, `controller/`, and `api/`, which answers for the cluster.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::access::{Access, Document};
use crate::cluster::{ClusterState, TransitionError};
use crate::command::{Change, Command, Outcome};
use crate::error::{Error, Reason, Result};
use crate::node::route::ShardRoute;
use crate::raft::replica::Replica;
use crate::raft::types::random_id;
use crate::state_machine::record;
use crate::storage::Reader;
use crate::types::{Key, RequestId, Value, Version};

/// Time for a change, as a multiple of the election timeout.
pub(super) const PATIENCE_TIMEOUTS: u32 = 8;

/// A document of the group.
trait MetaDocument: Clone + PartialEq {
    /// Its key.
    const KEY: &'static str;

    /// Reads its JSON text.
    fn read(text: &[u8]) -> std::result::Result<Self, String>;

    /// Writes it as JSON text.
    fn write(&self) -> Vec<u8>;

    /// Reads the newest one from this node's replica, and tells those who follow it.
    fn look(meta: &Meta) -> Result<Option<VersionedDocument<Self>>>;
}

impl MetaDocument for ClusterState {
    const KEY: &'static str = "cluster";

    fn read(text: &[u8]) -> std::result::Result<Self, String> {
        Self::from_json(text)
    }

    fn write(&self) -> Vec<u8> {
        self.to_json()
    }

    fn look(meta: &Meta) -> Result<Option<VersionedDocument<Self>>> {
        meta.look()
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

    fn look(meta: &Meta) -> Result<Option<VersionedDocument<Self>>> {
        meta.look_at_users(true)
    }
}

/// A document with its version.
#[derive(Debug, Clone)]
struct VersionedDocument<D> {
    document: Arc<D>,
    version: Version,
}

/// See the [module](self).
pub struct Meta {
    route: Arc<ShardRoute>,
    /// The routes to all shards.
    shards: Vec<Arc<ShardRoute>>,
    known: watch::Sender<Option<VersionedDocument<ClusterState>>>,
    /// The newest users that this node has heard of. The lock keeps their order.
    users: Mutex<Option<VersionedDocument<Document>>>,
    /// Follows `users`, for the calls that this node gets.
    access: Arc<Access>,
    patience: Duration,
}

impl Meta {
    /// The meta group behind `route`. `shards` has the routes to all shards, and `access` follows
    /// the users.
    pub(super) fn new(
        route: Arc<ShardRoute>,
        shards: Vec<Arc<ShardRoute>>,
        access: Arc<Access>,
        patience: Duration,
    ) -> Self {
        let (known, users) = (watch::Sender::new(None), Mutex::default());
        Self { route, shards, known, users, access, patience }
    }

    /// The route to the group.
    pub const fn route(&self) -> &Arc<ShardRoute> {
        &self.route
    }

    fn replica(&self) -> Result<Arc<Replica>> {
        self.route.local_replica().ok_or_else(|| {
            let message = "this node has not met its cluster yet; nothing was changed";
            Error::new(Reason::NotServing, message)
        })
    }

    /// The newest state that this node has heard of; `None` if it has heard of none.
    pub fn state(&self) -> Option<Arc<ClusterState>> {
        self.known.borrow().as_ref().map(|known| Arc::clone(&known.document))
    }

    /// True if this node leads the meta group.
    pub fn is_led_here(&self) -> bool {
        self.replica().is_ok_and(|replica| replica.is_leader())
    }

    /// The version of [`Self::state`]. It grows with every change.
    pub fn version(&self) -> u64 {
        self.known.borrow().as_ref().map_or(0, |known| known.version.0)
    }

    /// Returns once the known state has another version than `version`.
    pub async fn changed(&self, version: u64) {
        let mut known = self.known.subscribe();
        let is_other = |known: &Option<VersionedDocument<_>>| {
            known.as_ref().is_some_and(|known| known.version.0 != version)
        };
        // The sender is in `self`.
        let _ = known.wait_for(is_other).await;
    }

    /// A state that was current at some moment after the call.
    ///
    /// # Errors
    ///
    /// NO_LEADER, NO_QUORUM or NOT_SERVING from the meta group; NOT_SERVING while the cluster is
    /// being founded.
    pub async fn confirmed(&self) -> Result<Arc<ClusterState>> {
        self.confirm().await.map(|known| known.document)
    }

    async fn confirm<D: MetaDocument>(&self) -> Result<VersionedDocument<D>> {
        let replica = self.replica()?;
        replica.confirm().await?;
        D::look(self)?.ok_or_else(|| {
            let message = "the cluster is being founded; ask again in a moment";
            Error::new(Reason::NotServing, message)
        })
    }

    /// Applies `transition` to the state and has the cluster agree on the result.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION if `transition` refuses. Those of [`Self::confirmed`] mean that nothing
    /// was changed. OUTCOME_UNKNOWN.
    pub async fn change<T>(
        &self,
        transition: impl FnMut(&mut ClusterState) -> std::result::Result<T, TransitionError>,
    ) -> Result<T> {
        self.change_document(transition).await
    }

    /// The newest users that this node has heard of; `None` if it does not know them.
    pub fn users(&self) -> Option<Arc<Document>> {
        self.users.lock().as_ref().map(|known| Arc::clone(&known.document))
    }

    /// The version of [`Self::users`].
    pub(super) fn users_version(&self) -> u64 {
        self.users.lock().as_ref().map_or(0, |known| known.version.0)
    }

    /// Applies `transition` to the users and has the cluster agree on the result. This node follows
    /// it when the call returns, and others some milliseconds later.
    ///
    /// # Errors
    ///
    /// As [`Self::change`].
    pub(super) async fn change_users<T>(
        &self,
        mut transition: impl FnMut(&mut Document) -> std::result::Result<T, TransitionError>,
    ) -> Result<T> {
        let changed = self.change_document(|users: &mut Document| {
            let value = transition(users)?;
            users.check_size().map(|()| value)
        });
        let value = changed.await?;
        // The change is decided, whether this node can tell or not.
        let _ = tokio::time::timeout(self.patience, self.confirm::<Document>()).await;
        Ok(value)
    }

    async fn change_document<D: MetaDocument, T>(
        &self,
        mut transition: impl FnMut(&mut D) -> std::result::Result<T, TransitionError>,
    ) -> Result<T> {
        let deadline = Instant::now() + self.patience;
        loop {
            let before: VersionedDocument<D> =
                timeout_at(deadline, self.confirm()).await.map_err(|_| late())??;
            let mut document = (*before.document).clone();
            let value = transition(&mut document)
                .map_err(|TransitionError(why)| Error::new(Reason::FailedPrecondition, why))?;
            if document == *before.document
                || self.store(&document, before.version, deadline).await?
            {
                return Ok(value);
            }
        }
    }

    /// Stores the first state of the cluster, unless there is one. The first users come before it,
    /// as the state ends the founding.
    ///
    /// # Errors
    ///
    /// As [`Self::change`].
    pub(super) async fn begin(&self, state: &ClusterState, users: Option<&Document>) -> Result<()> {
        let deadline = Instant::now() + self.patience;
        if let Some(users) = users {
            self.store(users, Version::ABSENT, deadline).await?;
        }
        self.store(state, Version::ABSENT, deadline).await.map(drop)
    }

    /// Reads the state from this node's replica and wakes those who wait for it.
    ///
    /// # Errors
    ///
    /// NOT_SERVING; CORRUPTION if the document is no state.
    fn look(&self) -> Result<Option<VersionedDocument<ClusterState>>> {
        if let Some(newer) = self.read::<ClusterState>(self.version())? {
            self.note_split(&newer.document);
            self.known.send_if_modified(|known| {
                let is_newer = known.as_ref().is_none_or(|known| known.version < newer.version);
                if is_newer {
                    *known = Some(newer);
                }
                is_newer
            });
        }
        Ok(self.known.borrow().clone())
    }

    /// Reads the users from this node's replica, and has [`Access`] follow them. Without a document
    /// the users are those of a new cluster, if the replica `is_current`.
    ///
    /// # Errors
    ///
    /// As [`Self::look`]. Then nobody gets in who needs a credential, until the document can be
    /// read.
    fn look_at_users(&self, is_current: bool) -> Result<Option<VersionedDocument<Document>>> {
        let mut users = self.users.lock();
        let version = users.as_ref().map_or(Version::ABSENT, |known| known.version);
        let newer = match self.read::<Document>(version.0) {
            Ok(None) if users.is_none() && is_current && self.known.borrow().is_some() => {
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

    /// Leaves the keys of a shard that was split to those that follow it. That comes before anybody
    /// here can see the state.
    fn note_split(&self, state: &ClusterState) {
        if state.whole.is_none()
            && let Some((heirs, [whole, ..])) = self.shards.split_at_checked(state.shards.len())
        {
            whole.leave_to(heirs);
        }
    }

    /// Replaces the document of `version`. Returns false if the version is another one.
    async fn store<D: MetaDocument>(
        &self,
        document: &D,
        version: Version,
        deadline: Instant,
    ) -> Result<bool> {
        let key = Key::new(D::KEY.to_owned()).expect("it is a key");
        let value = Value::Json(Bytes::from(document.write()));
        let change = Change::Put { key, value, ttl: None, if_version: Some(version) };
        let request_id = RequestId::new(&random_id());
        let mut ticket = self.route.propose(Command { change, request_id })?;
        match timeout_at(deadline, &mut ticket).await {
            Ok(outcome) => Ok(matches!(outcome?, Outcome::Put { .. })),
            Err(_) => Err(ticket.give_up()),
        }
    }

    /// Reads the documents again after each change, for as long as the node runs.
    pub(super) async fn follow(self: Arc<Self>, pause: Duration) {
        loop {
            if let Some(replica) = self.route.local_replica() {
                // A new replica begins with the state that it has.
                let mut seen = None;
                while self.route.local_replica().is_some_and(|now| Arc::ptr_eq(&now, &replica)) {
                    let applied = replica.state().applied();
                    if applied != seen {
                        seen = applied;
                        if let Err(error) = self.look() {
                            tracing::error!(%error, "what the cluster has agreed on cannot be read");
                        }
                        if let Err(error) = self.look_at_users(false) {
                            tracing::error!(%error, "the cluster's users cannot be read");
                        }
                        // A replica that lags behind may not have heard of users that there are.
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
}

/// Reads both documents from `engine`, the state of the group on some node.
///
/// # Errors
///
/// Those of the engine; CORRUPTION if one of them cannot be read.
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

/// The document in a row, if its version is above `known`.
fn decode<D: MetaDocument>(row: &[u8], known: u64) -> Result<Option<VersionedDocument<D>>> {
    let corrupt = |what: String| {
        Error::new(Reason::Corruption, format!("document {} of the meta group: {what}", D::KEY))
    };
    let stored =
        record::StoredDocument::decode(row).ok_or_else(|| corrupt("no document".to_owned()))?;
    if stored.version.0 <= known {
        return Ok(None);
    }
    let document = D::read(stored.value().bytes()).map_err(corrupt)?;
    Ok(Some(VersionedDocument { document: Arc::new(document), version: stored.version }))
}
