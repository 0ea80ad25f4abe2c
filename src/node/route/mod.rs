//! The way from this node to the replicas of a shard: the local one, if there is one, and those of
//! other nodes.
//!
//! A route lives as long as its node, while replicas come and go. Commands of this node's callers
//! wait in the route and not in a replica. So no command is lost when a replica is exchanged, and a
//! node without a replica takes writes as well. Readers of a route take no lock.
//!
//! # Rules
//!
//! * A command of this node's callers goes to the leader: the local replica, or one other node,
//!   **once**. The local replica serves or refuses what another node has forwarded. It never
//!   forwards it again.
//! * A replica whose task has ended counts as missing.
//! * The local replica answers a read if it belongs to its group and may do so
//!   (`kvstore.raft.follower-reads`). Otherwise the caller asks one node, which asks no other.
//! * A message for a shard without a local replica is refused with NotHere: certainly not done.
//! * While the local replica is alone in its group, commands go straight to its committer.
//! * Once the shard was split, commands go to the routes that follow it (`child_routes.rs`).
//!
//! # Tasks
//!
//! One task takes commands to the leader (`writes.rs`), from [`ShardRoute::activate`] to
//! [`ShardRoute::close`]. Reads (`reads.rs`) need none.
//!
//! Callers: `shard/` serves through a route; `node/replicas.rs` sets its local replica.

mod child_routes;
mod leader_hint;
mod queue;
mod reads;
mod steps;
mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use self::child_routes::ChildRoutes;
use self::leader_hint::LeaderHint;
use self::queue::{CommandQueue, IN_FLIGHT_MAX};
use crate::command::Command;
use crate::error::{Error, Reason, Result};
use crate::peers::transport::Lane;
use crate::raft::Committers;
use crate::raft::lock_queue::LockWaitQueue;
use crate::raft::message::{Envelope, Rejection, Reply, Request};
use crate::raft::queued::QueuedCommands;
use crate::raft::replica::{Leader, RETRY_PAUSE, Replica, Settings};
use crate::raft::types::{GroupId, NodeName, ReplicaId, spawn};
use crate::telemetry::ReplicaMetrics;
use crate::ticket::Ticket;
use crate::util::time::Timestamp;

/// Longest time for which commands of other nodes, and steps of transactions, wait for a lock.
const HELD_MAX: Duration = Duration::from_millis(100);

/// See the [module](self).
pub struct ShardRoute {
    id: GroupId,
    local_replica: ArcSwapOption<Replica>,
    replicas: ArcSwap<BTreeMap<ReplicaId, NodeName>>,
    active: OnceLock<Arc<ActiveRoute>>,
    /// The refusal of calls while the local replica is damaged and no other node has one.
    damage: ArcSwapOption<Error>,
    /// True once the shard was split.
    was_split: AtomicBool,
}

/// The parts of a route that exist once its node knows its cluster.
struct ActiveRoute {
    settings: Settings,
    queue: CommandQueue,
    /// Commands that wait for a transaction over several shards, while this node leads.
    holds: LockWaitQueue,
    /// One permit for each entry that may be on its way to the leader.
    slots: Arc<Semaphore>,
    leader_hint: Mutex<LeaderHint>,
    /// No node is asked before this moment.
    rest_until: Mutex<Option<Instant>>,
    task: Mutex<Option<JoinHandle<()>>>,
}

/// The replica or node that commands go to.
enum Target {
    Here(Arc<Replica>),
    There(NodeName),
}

impl ShardRoute {
    /// The route to group `id`, which knows no replica yet.
    pub fn new(id: GroupId) -> Arc<Self> {
        Arc::new(Self {
            id,
            local_replica: ArcSwapOption::empty(),
            replicas: ArcSwap::default(),
            active: OnceLock::new(),
            damage: ArcSwapOption::empty(),
            was_split: AtomicBool::new(false),
        })
    }

    /// The group that the route leads to.
    pub const fn id(&self) -> GroupId {
        self.id
    }

    /// The local replica, if there is one.
    pub fn local_replica(&self) -> Option<Arc<Replica>> {
        self.local_replica.load_full()
    }

    /// Sets the local replica, or notes that there is none.
    pub(super) fn set_local_replica(&self, replica: Option<Arc<Replica>>) {
        let alone = replica.clone().filter(|replica| replica.is_alone());
        if alone.is_none() {
            self.divert(None);
        }
        self.local_replica.store(replica);
        if alone.is_some() {
            self.divert(alone.as_ref());
        }
    }

    /// Sends commands to the committer of `alone`. With `None` they wait in the queue.
    pub(super) fn divert(&self, alone: Option<&Arc<Replica>>) {
        if let Some(active) = self.active.get() {
            active.queue.divert(alone);
        }
    }

    /// True once the shard was split, and other routes have all its keys.
    pub fn was_split(&self) -> bool {
        self.was_split.load(Ordering::Acquire)
    }

    /// Leaves all keys to the shards behind `heirs`, and with them the commands that wait.
    pub(super) fn leave_to(&self, heirs: &[Arc<Self>]) {
        if !self.was_split.swap(true, Ordering::AcqRel)
            && let Some(active) = self.active.get()
        {
            active.queue.leave_to(ChildRoutes::new(heirs));
        }
    }

    /// Queues commands that waited for a shard that was split.
    fn queue(&self, queued: QueuedCommands) {
        match self.active() {
            Ok(active) => active.queue.inherit(queued),
            Err(error) => queued.refuse(error),
        }
    }

    /// Waits until no command is on its way to the leader. None sets out until the result is
    /// dropped.
    pub(super) async fn pause(&self) -> Option<OwnedSemaphorePermit> {
        let slots = Arc::clone(&self.active.get()?.slots);
        slots.acquire_many_owned(IN_FLIGHT_MAX).await.ok()
    }

    /// The committers of this node, for groups that it has alone.
    pub(super) fn committers(&self) -> Result<&Committers> {
        Ok(&self.active()?.settings.committers)
    }

    /// The counts of this node's replicas.
    pub(super) fn metrics(&self) -> Result<&ReplicaMetrics> {
        Ok(&self.active()?.settings.metrics)
    }

    /// The nodes that hold the shard, by replica. Empty until this node has heard of them.
    pub fn replicas(&self) -> Arc<BTreeMap<ReplicaId, NodeName>> {
        self.replicas.load_full()
    }

    /// Sets the nodes that hold the shard.
    pub(super) fn set_replicas(&self, replicas: BTreeMap<ReplicaId, NodeName>) {
        self.replicas.store(Arc::new(replicas));
    }

    /// Takes commands from now on, with or without a local replica.
    pub(super) fn activate(self: &Arc<Self>, settings: &Settings) {
        let active = Arc::new(ActiveRoute {
            queue: CommandQueue::new(settings.budget.clone(), settings.patience()),
            holds: LockWaitQueue::new(HELD_MAX),
            settings: settings.clone(),
            slots: Arc::new(Semaphore::new(IN_FLIGHT_MAX as usize)),
            leader_hint: Mutex::default(),
            rest_until: Mutex::default(),
            task: Mutex::default(),
        });
        if self.active.set(Arc::clone(&active)).is_ok() {
            let task = spawn(Arc::clone(self).serve_queue(Arc::clone(&active)));
            *active.task.lock() = Some(task);
        }
    }

    /// Takes no more commands, and refuses those that wait.
    pub(super) async fn close(&self) {
        let Some(active) = self.active.get() else { return };
        active.queue.close();
        let task = active.task.lock().take();
        if let Some(task) = task {
            task.abort();
            // The task was aborted, or had ended.
            let _ = task.await;
        }
        for queued in active.holds.give_up() {
            if queued.take() {
                queued.refuse(Error::new(Reason::NotServing, "the node is stopping"));
            }
        }
    }

    /// The cluster of this node.
    ///
    /// # Errors
    ///
    /// NOT_SERVING before this node has met it.
    pub fn cluster(&self) -> Result<Uuid> {
        Ok(self.active()?.settings.cluster)
    }

    /// The wall clock of this node.
    ///
    /// # Errors
    ///
    /// NOT_SERVING before this node has met its cluster.
    pub fn wall_clock(&self) -> Result<Timestamp> {
        Ok(self.active()?.settings.clock.now())
    }

    /// Queues a command. The ticket tells its outcome.
    ///
    /// # Errors
    ///
    /// OVERLOADED, NOT_SERVING, NO_QUORUM: certainly not applied.
    pub fn propose(&self, command: Command) -> Result<Ticket> {
        let active = self.active()?;
        if !self.was_split() {
            self.check_majority()?;
        }
        active.queue.push(command)
    }

    /// Has the leader hand its group to the replica on `node`.
    ///
    /// # Errors
    ///
    /// As [`Replica::hand_over_to`]; NO_LEADER if there is no leader, or it cannot be reached.
    pub async fn move_leader(&self, node: &NodeName) -> Result<()> {
        let active = self.active()?;
        let mut why = self.no_leader();
        // Asks each node that may lead once, and the last one that was named.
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

    /// Answers another replica, or a node that forwards a caller's request.
    pub(super) async fn handle(&self, envelope: &Envelope, request: Request) -> Reply {
        let Some(replica) = self.local_replica() else {
            return Reply::Refused(Rejection::NotHere(format!("{} is not here any more", self.id)));
        };
        match request {
            Request::Propose(proposal) => self.serve_passed_on(&replica, &proposal).await,
            request => replica.handle(envelope, request).await,
        }
    }

    /// Refuses at once if the local replica knows that there is no majority.
    fn check_majority(&self) -> Result<()> {
        match &*self.local_replica.load() {
            Some(replica) => replica.check_majority(),
            None => self.check_damage(),
        }
    }

    /// Fails if the only replica of the shard is here, and is damaged.
    fn check_damage(&self) -> Result<()> {
        let damage = self.damage.load();
        let Some(damage) = damage.as_deref() else { return Ok(()) };
        let is_only = self.active().is_ok_and(|active| self.others(active).is_empty());
        if is_only { Err(damage.clone()) } else { Ok(()) }
    }

    /// Sets the refusal of calls for a damaged replica.
    pub(super) fn set_damage(&self, damage: Option<Error>) {
        self.damage.store(damage.map(Arc::new));
    }

    fn active(&self) -> Result<&Arc<ActiveRoute>> {
        self.active.get().ok_or_else(not_met)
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
                // This replica may be on its way into its group. Its other members hear of the next
                // leader first.
                (Ok(()), None) if !replica.is_new() => return Err(self.no_leader()),
                (Ok(()), None) => {}
            }
        }
        let node = active.leader_hint.lock().next_to_ask(believed.as_ref(), &self.others(active));
        let nobody = || failed.unwrap_or_else(|| self.no_leader());
        node.map(Target::There).ok_or_else(nobody)
    }

    /// Notes that `node` does not lead the group; it may name the leader in `hint`. Returns true if
    /// the node in the hint can be asked at once.
    fn not_leading(&self, active: &ActiveRoute, node: &NodeName, hint: Option<NodeName>) -> bool {
        // Ignore hints that name this node.
        let hint = hint.filter(|hint| *hint != active.settings.node);
        active.leader_hint.lock().not_leading(node, hint, &self.others(active))
    }

    /// The other nodes that hold the shard.
    fn others(&self, active: &ActiveRoute) -> Vec<NodeName> {
        let replicas = self.replicas.load();
        let others: BTreeSet<_> =
            replicas.values().filter(|node| **node != active.settings.node).collect();
        others.into_iter().cloned().collect()
    }

    /// The envelope of a message to any replica of the group on another node.
    fn envelope(&self, active: &ActiveRoute) -> Envelope {
        Envelope::of_caller(active.settings.cluster, self.id)
    }

    fn no_leader(&self) -> Error {
        Error::new(Reason::NoLeader, format!("{} has no leader now", self.id))
    }
}

fn not_met() -> Error {
    let message = "this node has not met its cluster yet; it was not applied";
    Error::new(Reason::NotServing, message)
}
