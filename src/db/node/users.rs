//! Changes the cluster's users, and waits until every node has applied the change, so that a
//! revoked credential stops working everywhere before the client gets its response.
//!
//! The node sends each peer a [`Request::Ask`](crate::raft::message::Request) that consists of the
//! byte [`QUESTION`] and the version of the users document as a varint. The peer echoes these bytes
//! once it has applied that version.
//!
//! A node that is down or partitioned misses the change. Each node therefore confirms its copy of
//! the users with a linearizable read at intervals, and trusts the copy only for
//! `kvstore.raft.stale-max` after the last confirmation. After a restart it does not trust the copy
//! before the first confirmation, because it cannot know how long it was down.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use kvstore_core::access::Document;
use kvstore_core::cluster::{NodeName, TransitionError};
use kvstore_core::error::Result;
use kvstore_storage::util::coding::{Cursor, put_varint};
use tokio::time::{Instant, sleep};

use super::meta::CHANGE_TIMEOUTS;
use super::{Host, Meta};
use crate::raft::ask::AskKind;
use crate::raft::types::GroupId;

/// The first byte of a request to acknowledge a change to the users. It distinguishes these
/// requests from the router's read requests, which begin with 1.
const QUESTION: u8 = AskKind::Users as u8;

/// How long to wait for peers to apply a change. Shorter than the clients' timeout of 5 seconds.
const FOLLOWED_WITHIN: Duration = Duration::from_secs(3);

/// How long to wait for a degraded peer, which serves no key/value calls and may lag without limit.
const DEGRADED_WITHIN: Duration = Duration::from_millis(100);

/// Interval for polling the version of the local users document.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Sets how often a node revalidates its cached user list: the interval is the cache's maximum age
/// divided by this number, but at least one election timeout.
const CONFIRMATIONS: u32 = 60;

fn question(version: u64) -> Bytes {
    let mut question = vec![QUESTION];
    put_varint(&mut question, version);
    question.into()
}

/// Echoes the request once this node has applied the requested version, or returns an empty
/// response after a timeout. Returns `None` for any other kind of request.
pub(super) async fn answer(meta: &Meta, question: &Bytes) -> Option<Bytes> {
    let mut cursor = Cursor::new(question);
    let version = (cursor.u8()? == QUESTION).then(|| cursor.varint())??;
    let deadline = Instant::now() + FOLLOWED_WITHIN;
    while meta.users_version() < version {
        if Instant::now() >= deadline {
            return Some(Bytes::new());
        }
        sleep(POLL_INTERVAL).await;
    }
    Some(question.clone())
}

/// Changes the cluster's users, and keeps this node's copy current.
pub struct Users {
    host: Arc<Host>,
}

impl Users {
    pub(super) fn new(host: &Arc<Host>) -> Arc<Self> {
        Arc::new(Self { host: Arc::clone(host) })
    }

    /// Applies `transition` to the users and commits the result. Also returns the nodes that did
    /// not confirm the change within [`FOLLOWED_WITHIN`], including nodes that are down.
    ///
    /// # Errors
    ///
    /// As [`Meta::change_users`].
    pub async fn change_users<T>(
        &self,
        transition: impl FnMut(&mut Document) -> std::result::Result<T, TransitionError>,
    ) -> Result<(T, Vec<NodeName>)> {
        let value = self.commit_users(transition).await?;
        Ok((value, self.propagate_users().await))
    }

    /// Periodically validates the cached user list with a linearizable read. Each success extends
    /// the time for which this node trusts the list.
    pub(super) async fn keep_users_confirmed(self: Arc<Self>) {
        let settings = &self.host.settings;
        // Trust the cached user list for at least this long. Otherwise the list could expire during
        // an ordinary election in the meta group, and the node would reject all clients.
        let shortest = settings.election_timeout * CHANGE_TIMEOUTS;
        let limit = settings.stale_max.map(|limit| limit.max(shortest));
        let interval = (limit.unwrap_or_default() / CONFIRMATIONS).max(settings.election_timeout);

        self.host.meta.changed(0).await;
        let mut confirmed_at = None;
        loop {
            let began = settings.clock.steady();
            let is_confirmed = self.host.meta.confirm_users().await.is_ok();
            if is_confirmed {
                confirmed_at = Some(began);
            }

            if let Some(at) = confirmed_at {
                // The cached user list of a standalone node never expires, because such a node
                // cannot miss a change.
                let is_standalone =
                    self.host.replica(GroupId::META).is_some_and(|meta| meta.is_alone());
                let deadline = limit.filter(|_| !is_standalone).map(|limit| at + limit);
                self.host.meta.freshness().trust_until(deadline);
            }

            if is_confirmed && limit.is_none() {
                return;
            }
            sleep(if is_confirmed { interval } else { settings.heartbeat_interval }).await;
        }
    }

    /// Returns the reachable peers that acknowledge `version` of the users document in time.
    async fn peers_with_users(&self, version: u64) -> Vec<NodeName> {
        let state = self.host.meta.state();
        let members = state.iter().flat_map(|state| state.members.keys());
        let others = members.filter(|node| *node != self.host.name());
        let up = others.filter(|node| self.host.settings.transport.reaches(node));

        let acknowledged = join_all(up.map(async |node| {
            let question = question(version);
            let limit =
                if self.host.meta.route().avoids(node) { DEGRADED_WITHIN } else { FOLLOWED_WITHIN };
            let answer =
                self.host.meta.route().ask(node, question.clone(), limit).ok()?.await.ok()?;
            (answer == question).then(|| node.clone())
        }));
        acknowledged.await.into_iter().flatten().collect()
    }

    /// The first half of [`Self::change_users`], which commits the change.
    pub async fn commit_users<T>(
        &self,
        transition: impl FnMut(&mut Document) -> std::result::Result<T, TransitionError>,
    ) -> Result<T> {
        self.host.meta.change_users(transition).await
    }

    /// Waits until all reachable nodes have applied the committed changes to the users. Returns the
    /// members that did not confirm them.
    pub async fn propagate_users(&self) -> Vec<NodeName> {
        let mut confirmed = Vec::new();
        // If the read fails, the committed version is unknown, so no node can confirm it.
        if self.host.meta.confirm_users().await.is_ok() {
            confirmed = self.peers_with_users(self.host.meta.users_version()).await;
            confirmed.push(self.host.name().clone());
        }
        let state = self.host.meta.state();
        let members = state.iter().flat_map(|state| state.members.keys());
        members.filter(|node| !confirmed.contains(node)).cloned().collect()
    }

    /// True if this node has validated its cached user list against the meta group recently enough
    /// to trust the list.
    pub fn trusts_users(&self) -> bool {
        self.host.meta.freshness().is_fresh(|| self.host.settings.clock.steady())
    }
}
