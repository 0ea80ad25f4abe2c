//! Routes requests from this node to a shard's replicas, whether local or remote.
//!
//! A route lives as long as its node, whereas replicas are created and erased. Commands from local
//! clients queue in the route rather than in a replica, so no command is lost when a replica is
//! replaced, and a node without a replica can accept writes too. Reading a route is lock-free.
//!
//! # Rules
//!
//! * A command from a local client goes to the leader, which is the local replica or is **one hop**
//!   away. The local replica serves or rejects forwarded commands, and never forwards them again.
//! * A replica whose task has ended counts as missing.
//! * The local replica serves a read if it is a member of its group and is allowed to
//!   (`kvstore.raft.follower-reads`). Otherwise the read is forwarded to one node, which does not
//!   forward it again.
//! * A message for a shard without a local replica is rejected with NotHere, which means that it
//!   was definitely not applied.
//! * While the local replica is standalone, commands go directly to its committer, the thread that
//!   commits them without Raft.
//! * A resharding retires the routes of its sources (`table.rs`). Their commands then go to the
//!   current layout (`redirect.rs`).
//!
//! # Tasks
//!
//! One task sends commands to the leader (`writes.rs`), and runs from [`ShardRoute::activate`] to
//! [`ShardRoute::close`] or the route's retirement. Reads (`reads.rs`) share one task per node.
//!
//! `shard/` serves requests through a route, and `node/replicas.rs` sets the route's local replica.

mod append_only;
mod forwarding;
mod leader_hint;
mod pacer;
mod queue;
pub(crate) mod reads;
mod redirect;
mod silent_peer;
pub(crate) mod steps;
pub(crate) mod table;
mod window;
mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kvstore_core::cluster::{IndexCatalog, KeyGroups};
use kvstore_core::command::Command;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::telemetry::ReplicaMetrics;
use kvstore_core::ticket::Ticket;
use kvstore_net::peers::transport::Lane;
use kvstore_storage::util::time::Timestamp;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedRwLockWriteGuard, OwnedSemaphorePermit, RwLock, Semaphore};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

pub(crate) use self::append_only::PerGeneration;
use self::leader_hint::LeaderHint;
pub(super) use self::pacer::Pacers;
use self::queue::{CommandQueue, IN_FLIGHT_MAX};
pub(super) use self::table::RouteTable;
use self::table::TableHandle;
use super::Node;
use super::request_mix::RequestSampler;
use super::shared_barrier::SharedBarrier;
use crate::raft::Committers;
use crate::raft::health::HealthTable;
use crate::raft::lock_queue::LockWaitQueue;
use crate::raft::message::{Envelope, Rejection, Reply, Request};
use crate::raft::replica::{Leader, RETRY_PAUSE, ReadScheduler, Replica, Settings};
use crate::raft::types::{GroupId, NodeName, ReplicaId, spawn};
use crate::raft::write_order::Turn;

/// How long forwarded commands and transaction steps may wait for a lock.
const LOCK_WAIT_MAX: Duration = Duration::from_millis(100);

/// The route to one Raft group: queues commands, and tracks the group's replicas and leader.
pub struct ShardRoute {
    id: GroupId,
    local_replica: ArcSwapOption<Replica>,
    replicas: ArcSwap<BTreeMap<ReplicaId, NodeName>>,
    active: OnceLock<Arc<ActiveRoute>>,
    /// The error that requests fail with while the shard's only replica is local and corrupt.
    damage: ArcSwapOption<Error>,
    is_retired: AtomicBool,
    /// Notified after `is_retired` is set.
    retirement: Notify,
    table: OnceLock<TableHandle>,
    /// Set in the routes of generation 0. Weak, because the node owns its routes.
    pub(super) owner: OnceLock<Weak<Node>>,
    /// The highest attempt number that this node saw while the shard was a target of a resharding.
    copy_attempt_max: AtomicU64,
    read_scheduler: OnceLock<Arc<ReadScheduler>>,
    health: OnceLock<Arc<HealthTable>>,
    barrier: SharedBarrier,
    request_sampler: OnceLock<Box<RequestSampler>>,
    /// The cluster's secondary indexes, which limit the number of keys in a batch.
    indexes: ArcSwap<IndexCatalog>,
}

/// The parts of a route that exist once the node has joined its cluster.
struct ActiveRoute {
    settings: Settings,
    queue: CommandQueue,
    /// Commands that wait for the locks of a cross-shard transaction, while this node leads.
    lock_waiters: LockWaitQueue,
    /// One permit for each entry that may be in flight.
    slots: Arc<Semaphore>,
    /// Read-locked while a batch is taken from the queue, and write-locked by a write barrier.
    intake: Arc<RwLock<()>>,
    /// Each batch holds a clone until all of its commands are answered or requeued.
    batches: Arc<()>,
    pacers: Arc<Pacers>,
    leader_hint: Mutex<LeaderHint>,
    /// The end of the current backoff. No commands are sent before this time.
    backoff_until: Mutex<Option<Instant>>,
    task: Mutex<Option<JoinHandle<()>>>,
}

/// The replica or node that commands go to.
enum Target {
    Here(Arc<Replica>),
    There(NodeName),
}

impl ShardRoute {
    /// Creates the route to group `id`, with no known replicas.
    pub fn new(id: GroupId) -> Arc<Self> {
        Arc::new(Self {
            id,
            local_replica: ArcSwapOption::empty(),
            replicas: ArcSwap::default(),
            active: OnceLock::new(),
            damage: ArcSwapOption::empty(),
            is_retired: AtomicBool::new(false),
            retirement: Notify::new(),
            table: OnceLock::new(),
            owner: OnceLock::new(),
            copy_attempt_max: AtomicU64::new(0),
            read_scheduler: OnceLock::new(),
            health: OnceLock::new(),
            barrier: SharedBarrier::default(),
            request_sampler: OnceLock::new(),
            indexes: ArcSwap::default(),
        })
    }

    /// The group that the route leads to.
    pub const fn id(&self) -> GroupId {
        self.id
    }

    /// The running node, if this is a route of generation 0.
    pub(crate) fn owner(&self) -> Option<Arc<Node>> {
        self.owner.get()?.upgrade()
    }

    /// The local replica, if there is one.
    pub fn local_replica(&self) -> Option<Arc<Replica>> {
        self.local_replica.load_full()
    }

    /// Connects the route and its future replicas to the node's health reports.
    pub(super) fn set_health_table(&self, table: &Arc<HealthTable>) {
        self.health.get_or_init(|| Arc::clone(table));
    }

    /// True if this node has just resumed after a long suspension.
    pub(crate) fn has_just_resumed(&self) -> bool {
        self.health.get().is_some_and(|table| table.suspension.has_just_resumed())
    }

    /// Returns true if the peer `node` reports that it is degraded, or its link is slow or severed.
    fn is_peer_impaired(&self, node: &NodeName) -> bool {
        self.health.get().is_some_and(|table| table.is_peer_degraded(node))
            || self.has_link_fault(node)
    }

    /// Sends commands directly to the group commit thread of the given standalone replica. If the
    /// argument is `None`, commands wait in the proposal queue instead.
    pub(super) fn divert(&self, standalone: Option<&Arc<Replica>>) {
        if let Some(active) = self.active.get() {
            active.queue.divert(standalone);
        }
    }

    /// Returns true once the route is retired, because other shards have taken over the shard's keys
    /// or its resharding was cancelled.
    pub fn was_split(&self) -> bool {
        self.is_retired.load(Ordering::Acquire)
    }

    /// Returns the cluster's secondary indexes, as far as this node knows them.
    pub(super) fn indexes(&self) -> Arc<IndexCatalog> {
        self.indexes.load_full()
    }

    pub(super) fn set_indexes(&self, catalog: &IndexCatalog) {
        if self.indexes.load().generation != catalog.generation {
            self.indexes.store(Arc::new(catalog.clone()));
        }
    }

    /// The sampler of the node's requests. The router and the node share that of group 0.
    pub(crate) fn request_sampler(&self) -> &RequestSampler {
        self.request_sampler.get_or_init(Box::default)
    }

    /// The node's committers: the threads that commit the writes of standalone groups.
    pub(super) fn committers(&self) -> Result<&Committers> {
        Ok(&self.active()?.settings.committers)
    }

    /// The nodes that host the shard, by replica id. Empty until this node has the cluster state.
    pub fn replicas(&self) -> Arc<BTreeMap<ReplicaId, NodeName>> {
        self.replicas.load_full()
    }

    /// Starts accepting commands, with or without a local replica. Routes that share `pacers` batch
    /// their writes together.
    pub(super) fn activate(self: &Arc<Self>, settings: &Settings, pacers: Arc<Pacers>) {
        let active = Arc::new(ActiveRoute {
            queue: CommandQueue::new(settings.budget.clone(), settings.patience()),
            lock_waiters: LockWaitQueue::new(LOCK_WAIT_MAX),
            settings: settings.clone(),
            slots: Arc::new(Semaphore::new(IN_FLIGHT_MAX as usize)),
            intake: Arc::default(),
            batches: Arc::default(),
            pacers,
            leader_hint: Mutex::default(),
            backoff_until: Mutex::default(),
            task: Mutex::default(),
        });
        if self.active.set(Arc::clone(&active)).is_ok() {
            let task = spawn(Arc::clone(self).serve_queue(Arc::clone(&active)));
            *active.task.lock() = Some(task);
        }
    }

    /// Stops accepting commands, and rejects the queued commands.
    pub(super) async fn close(&self) {
        let Some(active) = self.active.get() else { return };
        active.queue.close();
        let task = active.task.lock().take();
        if let Some(task) = task {
            task.abort();
            // Ignore the result, because the task was just aborted or had already ended.
            let _ = task.await;
        }
        for queued in active.lock_waiters.take_all() {
            if queued.take() {
                queued.refuse(Error::new(Reason::NotServing, "the node is stopping"));
            }
        }
    }

    /// Keeps all commands in the queue until the guard is dropped. Unlike [`ShardRoute::pause`],
    /// it does not wait for the commands in flight.
    pub(super) async fn stop_intake(&self) -> Option<OwnedRwLockWriteGuard<()>> {
        Some(Arc::clone(&self.active.get()?.intake).write_owned().await)
    }

    /// Returns the id of this node's cluster.
    ///
    /// # Errors
    ///
    /// NOT_SERVING before this node has joined its cluster.
    pub fn cluster(&self) -> Result<Uuid> {
        Ok(self.active()?.settings.cluster)
    }

    /// Reads this node's wall clock.
    ///
    /// # Errors
    ///
    /// NOT_SERVING before this node has joined its cluster.
    pub fn wall_clock(&self) -> Result<Timestamp> {
        Ok(self.active()?.settings.clock.now())
    }

    /// Like [`ShardRoute::propose_command`]. Under overload, a large command that might not commit before
    /// `deadline` is rejected instead of being proposed.
    pub(crate) fn propose_until(
        &self,
        command: Command,
        deadline: Option<Instant>,
    ) -> Result<Ticket> {
        self.propose_in_turn(command, deadline, None)
    }

    /// Returns the latency of this node's large writes to any shard, if they were congested less than
    /// `age_max` ago. Otherwise returns zero.
    pub(crate) fn congested_latency(&self, age_max: Duration) -> Duration {
        self.active.get().map_or(Duration::ZERO, |active| active.pacers.congested_latency(age_max))
    }

    /// Asks the leader to transfer leadership to the replica on `node`.
    ///
    /// # Errors
    ///
    /// As [`Replica::hand_over_to`]; NO_LEADER if there is no reachable leader.
    pub async fn move_leader(&self, node: &NodeName) -> Result<()> {
        let active = self.active()?;
        let mut why = self.no_leader();

        // Make one attempt per candidate node, and one more to follow the leader hint in the last
        // rejection.
        for _ in 0..=self.others(active).len() {
            let leader = match self.target(active)? {
                Target::Here(replica) => return replica.hand_over_to(node).await,
                Target::There(leader) => leader,
            };

            let message = Request::MoveLeader(node.clone()).encode(&self.envelope(active));
            let Settings { transport, election_timeout, .. } = &active.settings;
            let limit = *election_timeout * 3;
            let reply = transport.call(&leader, Lane::Control, message, limit).await;

            let hint = match reply.map(|bytes| Reply::decode(&bytes)) {
                Ok(Some(Reply::Transferred(true))) => return Ok(()),
                Ok(Some(Reply::Refused(Rejection::Precondition(why)))) => {
                    return Err(Error::new(Reason::FailedPrecondition, why));
                }
                Ok(Some(Reply::Refused(Rejection::NotLeader(hint)))) => hint,
                Ok(_) => None,
                Err(failure) => {
                    why = Error::new(Reason::NoLeader, failure.to_string());
                    None
                }
            };

            self.not_leading(active, &leader, hint);
            sleep(RETRY_PAUSE).await;
        }
        Err(why)
    }

    /// Fails fast if the local replica has detected that there is no quorum.
    fn check_majority(&self) -> Result<()> {
        match &*self.local_replica.load() {
            Some(replica) => replica.check_majority(),
            None => self.check_damage(),
        }
    }

    /// Fails if the shard's only replica is local and corrupt.
    fn check_damage(&self) -> Result<()> {
        let damage = self.damage.load();
        let Some(damage) = damage.as_deref() else { return Ok(()) };
        let is_only = self.active().is_ok_and(|active| self.others(active).is_empty());
        if is_only { Err(damage.clone()) } else { Ok(()) }
    }

    /// Sets or clears the error for requests to a corrupt replica.
    pub(super) fn set_corruption(&self, damage: Option<Error>) {
        self.damage.store(damage.map(Arc::new));
    }

    fn active(&self) -> Result<&Arc<ActiveRoute>> {
        self.active.get().ok_or_else(not_joined)
    }

    /// The leader, or the node that is most likely to lead.
    fn target(&self, active: &ActiveRoute) -> Result<Target> {
        let mut failed = None;
        let mut believed = None;
        if let Some(replica) = self.local_replica() {
            match (replica.check_alive(), replica.leader()) {
                (Err(error), _) => failed = Some(error),
                (Ok(()), Some(Leader::Here)) => return Ok(Target::Here(replica)),
                (Ok(()), Some(Leader::There(_, node))) => believed = Some(node),
                // Fail if the local replica knows no leader. A new replica is the exception: it may
                // still be joining its group, so try the other members, which learn of the leader
                // earlier.
                (Ok(()), None) if !replica.is_new() => return Err(self.no_leader()),
                (Ok(()), None) => {}
            }
        }

        let candidates = self.leader_candidates(active);
        let mut hint = active.leader_hint.lock();
        hint.expire(active.settings.election_timeout, |node| self.is_peer_impaired(node));
        let node = hint.next_to_ask(believed.as_ref(), &candidates);
        let nobody = || failed.unwrap_or_else(|| self.no_leader());
        node.map(Target::There).ok_or_else(nobody)
    }

    /// Records that `node` is not the leader; `hint` is the leader that it named, if any. Returns
    /// true if the hinted node can be tried without a backoff.
    fn not_leading(&self, active: &ActiveRoute, node: &NodeName, hint: Option<NodeName>) -> bool {
        // Ignore hints that name this node.
        let hint = hint.filter(|hint| *hint != active.settings.node);
        let candidates = self.leader_candidates(active);
        active.leader_hint.lock().not_leading(node, hint, &candidates)
    }

    /// The nodes to try while the leader is unknown. An impaired node is tried only if no other node
    /// is up, or if one names it as the leader.
    fn leader_candidates(&self, active: &ActiveRoute) -> Vec<NodeName> {
        let mut others = self.others(active);
        if let Some(table) = self.health.get()
            && others.iter().any(|node| table.peer(node).is_some() && !self.is_peer_impaired(node))
        {
            others.retain(|node| !self.is_peer_impaired(node));
        }
        others
    }

    /// The other nodes that host the shard.
    fn others(&self, active: &ActiveRoute) -> Vec<NodeName> {
        let replicas = self.replicas.load();
        let others: BTreeSet<_> =
            replicas.values().filter(|node| **node != active.settings.node).collect();
        others.into_iter().cloned().collect()
    }

    /// Builds the envelope for a message to this group on another node, without addressing a
    /// specific replica id.
    fn envelope(&self, active: &ActiveRoute) -> Envelope {
        Envelope::of_caller(active.settings.cluster, self.id)
    }

    fn no_leader(&self) -> Error {
        Error::new(Reason::NoLeader, format!("{} has no leader now", self.id))
    }

    /// Queues a command. The ticket resolves to the command's outcome.
    ///
    /// # Errors
    ///
    /// OVERLOADED, NOT_SERVING or NO_QUORUM. The command was definitely not applied.
    pub fn propose_command(&self, command: Command) -> Result<Ticket> {
        self.propose_until(command, None)
    }

    /// The key group rule of the current layout.
    pub fn key_groups(&self) -> Option<KeyGroups> {
        self.current_groups()?.layout.key_groups
    }

    /// The write barrier that the shard's snapshots and backups share.
    pub fn barrier(&self) -> &SharedBarrier {
        &self.barrier
    }

    /// Fails if the local replica knows no leader. A node without a replica assumes that there is
    /// one.
    pub fn check_leader(&self) -> Result<()> {
        self.check_majority()?;
        self.target(self.active()?).map(drop)
    }

    /// Queries the other replicas for the leader, for a node that has no replica. Each is asked to
    /// transfer the leadership to itself, which changes nothing and succeeds only on the leader.
    pub async fn find_leader(&self, limit: Duration) -> Option<NodeName> {
        let active = self.active().ok()?;
        let mut replies = FuturesUnordered::new();
        for node in self.others(active) {
            let message = Request::MoveLeader(node.clone()).encode(&self.envelope(active));
            let reply = active.settings.transport.call(&node, Lane::Control, message, limit);
            replies.push(async move { (node, reply.await) });
        }

        while let Some((node, reply)) = replies.next().await {
            if let Ok(Some(Reply::Transferred(true))) = reply.map(|bytes| Reply::decode(&bytes)) {
                return Some(node);
            }
        }
        None
    }

    /// Returns the latest term that the local replica knows, or 0 without a local replica.
    pub fn term(&self) -> u64 {
        self.local_replica.load().as_ref().map_or(0, |replica| replica.vote_term())
    }

    /// Sets or clears the local replica.
    pub fn set_local_replica(&self, replica: Option<Arc<Replica>>) {
        if let (Some(replica), Some(scheduler)) = (&replica, self.read_scheduler.get()) {
            replica.set_read_scheduler(scheduler);
        }
        if let (Some(replica), Some(health)) = (&replica, self.health.get()) {
            replica.set_health_table(health);
        }
        let standalone = replica.clone().filter(|replica| replica.is_alone());
        if standalone.is_none() {
            self.divert(None);
        }
        self.local_replica.store(replica);
        if standalone.is_some() {
            self.divert(standalone.as_ref());
        }
    }

    /// Waits until no command is in flight, and blocks new proposals until the permit is dropped.
    pub async fn pause(&self) -> Option<OwnedSemaphorePermit> {
        let slots = Arc::clone(&self.active.get()?.slots);
        slots.acquire_many_owned(IN_FLIGHT_MAX).await.ok()
    }

    /// The metrics of this node's replicas.
    pub fn metrics(&self) -> Result<&ReplicaMetrics> {
        Ok(&self.active()?.settings.metrics)
    }

    /// Like [`ShardRoute::propose_until`]. With a `turn`, the command keeps its order through all retries.
    pub fn propose_in_turn(
        &self,
        command: Command,
        deadline: Option<Instant>,
        turn: Option<Turn>,
    ) -> Result<Ticket> {
        let active = self.active()?;
        if !self.was_split() {
            self.check_majority()?;
        }
        active.queue.push_until(command, deadline, turn)
    }

    /// Handles a Raft message from another replica, or a client request that another node
    /// forwarded.
    pub async fn handle(&self, envelope: &Envelope, request: Request) -> Reply {
        let Some(replica) = self.local_replica() else {
            return Reply::Refused(Rejection::NotHere(format!(
                "the replica of {} is no longer on this node",
                self.id
            )));
        };
        match request {
            Request::Propose(proposal) => self.serve_forwarded(&replica, &proposal).await,
            request => replica.handle_request(envelope, request).await,
        }
    }
}

fn not_joined() -> Error {
    let message = "this node has not joined its cluster yet; the request was not applied";
    Error::new(Reason::NotServing, message)
}
