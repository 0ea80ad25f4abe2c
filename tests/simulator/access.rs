//! Helpers that send one request to one simulated node, as the router would.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kvstore_core::command::{Change, Command, Outcome, TtlSeconds};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{Key, RequestId, Value, Version};
use kvstore_db::raft::types::GroupId;
use kvstore_db::raft::{Replica, confirm_all};
use kvstore_db::state_machine::record::{StoredDocument, document_key};
use kvstore_storage::engine::StorageEngine;
use tokio::time::{Instant, sleep, timeout_at};

use super::cluster::{Cluster, Incarnation};
use super::network::NodeIndex;

/// Maximum padding of a value, in bytes.
pub(super) const FILLING_BYTES_MAX: usize = 300;

/// Encodes a number as a value, with `filling` bytes of padding.
pub fn value(number: u64, filling: usize) -> Value {
    Value::Raw(format!("{number}.{}", "x".repeat(filling)).into())
}

pub fn key(name: &str) -> Key {
    Key::new(name.to_owned()).expect("it is short")
}

pub fn put(name: &str, number: u64, filling: usize, if_version: Option<Version>) -> Change {
    Change::Put { key: key(name), value: value(number, filling), ttl: None, if_version }
}

/// As [`put`], with a ttl.
pub fn put_for(name: &str, number: u64, seconds: u32) -> Change {
    let ttl = TtlSeconds::new(seconds);
    Change::Put { key: key(name), value: value(number, 0), ttl, if_version: None }
}

/// Advances the group's clock if a key may have expired, as the server does several times per
/// second.
pub async fn tick(cluster: &Cluster, group: GroupId) {
    let Some((node, running)) =
        cluster.leader(group).and_then(|node| Some((node, cluster.running(node)?)))
    else {
        return;
    };
    if running.find_replica(group).is_some_and(|replica| replica.clock_is_due()) {
        // Ignore failures, such as a missing quorum, because the next call retries.
        let _ = cluster.propose(node, group, Change::Tick, None, Duration::from_secs(1)).await;
    }
}

/// Returns the number stored under a key and its version, if the key exists.
pub fn read(engine: &dyn StorageEngine, name: &str) -> Result<Option<(u64, Version)>> {
    let mut found = Ok(None);
    engine.get_with(&document_key(name.as_bytes()), &mut |entry| {
        found = number_of(entry.value).map(Some);
    })?;
    found
}

/// Decodes a stored row into the number that a test wrote as its value, and the key's version.
pub(super) fn number_of(row: &[u8]) -> Result<(u64, Version)> {
    let stored = StoredDocument::decode(row);
    let number = stored.as_ref().and_then(|stored| {
        let value = stored.value();
        let text = std::str::from_utf8(value.bytes()).ok()?;
        text.split('.').next()?.parse().ok()
    });
    let malformed = || Error::new(Reason::Corruption, "a document that no client stored");
    Ok((number.ok_or_else(malformed)?, stored.ok_or_else(malformed)?.version))
}

fn down() -> Error {
    Error::new(Reason::NotServing, "the node is down")
}

impl Cluster {
    /// Detaches the node's replica of `group` from its route.
    pub fn detach_replica(&self, node: NodeIndex, group: GroupId) {
        self.running(node).expect("up").route(group).set_local_replica(None);
    }

    /// Reattaches the replica to its route, as if it had just been created.
    pub fn attach_replica(&self, node: NodeIndex, group: GroupId) {
        let running = self.running(node).expect("up");
        running.route(group).set_local_replica(Some(running.replica(group)));
    }

    fn reach(&self, node: NodeIndex) -> Result<Incarnation> {
        self.running(node).ok_or_else(down)
    }

    /// Proposes a command through `node`, and waits for the outcome.
    pub async fn propose(
        &self,
        node: NodeIndex,
        group: GroupId,
        change: Change,
        request_id: Option<&str>,
        limit: Duration,
    ) -> Result<Outcome> {
        let deadline = Instant::now() + limit;
        let running = self.reach(node)?;
        let request_id = request_id.and_then(RequestId::new);
        let mut ticket = running.route(group).propose_command(Command {
            change,
            request_id,
            attribution: None,
        })?;
        tokio::select! {
            biased;
            () = running.crashed.cancelled() => {
                Err(Error::new(Reason::OutcomeUnknown, "the node crashed"))
            }
            outcome = &mut ticket => outcome,
            () = tokio::time::sleep_until(deadline) => Err(ticket.give_up()),
        }
    }

    /// Reads at `node`, linearizably.
    pub async fn get<T>(
        &self,
        node: NodeIndex,
        group: GroupId,
        limit: Duration,
        read: impl FnOnce(&dyn StorageEngine) -> Result<T>,
    ) -> Result<T> {
        let deadline = Instant::now() + limit;
        let running = self.reach(node)?;
        let replica = running.find_replica(group).ok_or_else(down)?;
        let late = || Error::new(Reason::DeadlineExceeded, "the read did not end in time");
        tokio::select! {
            biased;
            () = running.crashed.cancelled() => {
                return Err(Error::new(Reason::NotServing, "the node crashed"));
            }
            confirmed = timeout_at(deadline, self.confirm(&running, &replica)) => {
                confirmed.unwrap_or_else(|_| Err(late()))?;
            }
        }
        let found = replica.state().with_engine(read);
        // Report the node as down if its disk has crashed, because reads fail before the rest of
        // the node stops.
        found.map_err(|error| if running.fs.crashed() { down() } else { error })
    }

    /// Runs the ReadIndex barrier for a linearizable read of `replica`. With several groups, every
    /// second read runs the barrier for all groups in one batch, as a range read does. In runs with
    /// crash hints, a third of the reads are lease reads, which an early election must not make stale.
    async fn confirm(&self, running: &Incarnation, replica: &Arc<Replica>) -> Result<()> {
        if self.network.has_crash_hints() && self.now_ms().is_multiple_of(3) {
            return replica.confirm_by_lease().await;
        }

        let groups: Vec<_> = self.groups().collect();
        if groups.len() > 1 && self.reads.fetch_add(1, Ordering::Relaxed).is_multiple_of(2) {
            let replicas: Vec<_> =
                groups.into_iter().filter_map(|group| running.find_replica(group)).collect();
            let confirmed = confirm_all(&replicas).await;
            let of_group = replicas.iter().position(|other| Arc::ptr_eq(other, replica));
            if of_group.is_some_and(|position| confirmed[position]) {
                return Ok(());
            }
        }
        replica.confirm().await
    }

    /// Retries a proposal with the same request id on each node in turn, until it has an outcome or
    /// `limit` expires.
    pub(super) async fn settle(
        &self,
        group: GroupId,
        change: &Change,
        request_id: &str,
        limit: Duration,
    ) -> Result<Outcome> {
        let deadline = Instant::now() + limit;
        let mut node = 0;
        loop {
            node = (node + 1) % self.shape.nodes();
            let limit = Duration::from_secs(1);
            match self.propose(node, group, change.clone(), Some(request_id), limit).await {
                Err(error) if Instant::now() < deadline => {
                    drop(error);
                    sleep(Duration::from_millis(20)).await;
                }
                other => return other,
            }
        }
    }
}
