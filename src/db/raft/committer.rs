//! Group commit for standalone replicas, which are the only member of their Raft group.
//!
//! A standalone replica needs no quorum: an entry is committed once it is durable in the local log.
//! Each round takes all queued commands, appends one entry per group, syncs the log once, applies
//! the entries and responds. Commands for the next round accumulate during the sync, so a slower
//! disk produces larger rounds.
//!
//! Large rounds of one group are pipelined: the next round is appended first, so that its sync runs
//! while the current round is applied.
//!
//! # Guarantees
//!
//! * A group's commands are applied in queue order, because each group is assigned to one
//!   committer.
//! * Reads see only durable data, because entries are applied after the sync.
//! * A command whose client cancelled while it was queued is not applied.
//! * Nothing is appended for a replica after the round that processes its [`Item::Stop`].
//!
//! # Failures
//!
//! | failure | result |
//! |---|---|
//! | the disk is nearly full | commands that add data are rejected with DISK_FULL; deletes are still accepted |
//! | the log cannot be written or synced | the outcome of the round is unknown; later commands are rejected |
//! | an engine has no space for committed entries | the round waits for free space, as in a replicated group |
//! | the thread panics | the process aborts, because the thread's groups would accept commands that are never applied |
//!
//! `node/route/queue.rs` enqueues the commands, and `raft/replica/standalone.rs` appends and
//! applies them.

use std::collections::VecDeque;
use std::num::NonZeroUsize;
use std::sync::{Arc, OnceLock, Weak};
use std::thread;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tokio::sync::{Notify, OwnedRwLockWriteGuard, RwLock, oneshot};
use tokio::time::Instant;

use crate::raft::queued::QueuedCommands;
use crate::raft::replica::{PendingEntry, StandaloneState, StandaloneWriter};
use crate::raft::types::GroupId;
use crate::state_machine::indexes::cost::BATCHED_BYTES_MAX;

/// Maximum number of committers (group commit threads) per node. More committers would mean more
/// syncs with fewer commands each.
const COMMITTERS_MAX: usize = 4;

/// Maximum total size of the commands in one group commit, which bounds the latency of the first
/// command. A command that exceeds this size is committed on its own.
const ROUND_BYTES_MAX: usize = 4 << 20;

/// Retry interval while an engine is out of disk space.
const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The threads that perform group commit for a node's standalone replicas. They start when a Raft
/// group first needs one.
pub struct Committers {
    runs_on: CommitterRuntime,
    queues: OnceLock<Vec<Arc<Queue>>>,
    /// Each group commit holds a read lock, so taking the write lock pauses all committers.
    gate: Arc<RwLock<()>>,
    /// The write lock on `gate`, which all callers of [`Self::hold`] share.
    paused: tokio::sync::Mutex<Weak<OwnedRwLockWriteGuard<()>>>,
}

/// Selects whether group commits run on dedicated threads or as async tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommitterRuntime {
    /// On dedicated threads, which may block.
    Threads,
    /// As tasks on the current runtime, for simulations.
    Tasks,
}

impl Committers {
    /// Creates a node's group commit workers. `runs_on` selects threads or async tasks.
    pub fn new(runs_on: CommitterRuntime) -> Self {
        Self { runs_on, queues: OnceLock::new(), gate: Arc::default(), paused: Weak::new().into() }
    }

    /// Returns the command queue for `group`. A group always maps to the same queue, which
    /// preserves its command order.
    pub(super) fn queue(&self, group: u32) -> &Queue {
        let queues = self.queues.get_or_init(|| {
            let cores = thread::available_parallelism().map_or(1, NonZeroUsize::get);
            let count =
                if self.runs_on == CommitterRuntime::Tasks { 1 } else { cores.min(COMMITTERS_MAX) };
            (0..count).map(|number| self.start(number)).collect()
        });
        &queues[group as usize % queues.len()]
    }

    /// Waits for running group commits to finish, and blocks new group commits until all returned
    /// guards are dropped.
    pub(crate) async fn hold(&self) -> Arc<OwnedRwLockWriteGuard<()>> {
        let mut paused = self.paused.lock().await;
        if let Some(guard) = paused.upgrade() {
            return guard;
        }

        let guard = Arc::new(Arc::clone(&self.gate).write_owned().await);
        *paused = Arc::downgrade(&guard);
        guard
    }

    fn start(&self, number: usize) -> Arc<Queue> {
        let queue = Arc::<Queue>::default();
        let taking = Arc::clone(&queue);
        let gate = Arc::clone(&self.gate);
        match self.runs_on {
            CommitterRuntime::Threads => {
                let work = move || {
                    let _abort = AbortOnPanic;
                    while let Some(round) = taking.take() {
                        let _open = gate.blocking_read();
                        let mut current = Some(Round::begin(round));
                        while let Some(mut round) = current {
                            let next = round.append_next(&taking, &gate);
                            while !round.apply() {
                                thread::sleep(DISK_FULL_RETRY_INTERVAL);
                            }
                            current = next.map(NextRound::sync);
                        }
                    }
                };

                let named = thread::Builder::new().name(format!("commit-{number}"));
                named.spawn(work).expect("failed to spawn a committer thread");
            }
            CommitterRuntime::Tasks => {
                tokio::spawn(async move {
                    while let Some(round) = taking.take_async().await {
                        let _open = gate.read().await;
                        let mut current = Some(Round::begin(round));
                        while let Some(mut round) = current {
                            // Let commands arrive, as they do while a thread syncs.
                            tokio::task::yield_now().await;
                            let next = round.append_next(&taking, &gate);
                            while !round.apply() {
                                tokio::time::sleep(DISK_FULL_RETRY_INTERVAL).await;
                            }
                            current = next.map(NextRound::sync);
                        }
                    }
                });
            }
        }
        queue
    }
}

/// Closes the queues. The threads commit all queued commands and then exit. They are not joined,
/// because this destructor may itself run on one of those threads.
impl Drop for Committers {
    fn drop(&mut self) {
        for queue in self.queues.get().into_iter().flatten() {
            queue.close();
        }
    }
}

/// Aborts the process if its thread panics. This is safe because the process is restarted, and a
/// crash loses no acknowledged write.
struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if thread::panicking() {
            // The panic message has already been printed to standard error.
            eprintln!("kvstore: a committer thread panicked; aborting the process");
            std::process::abort();
        }
    }
}

/// An item in a committer's queue.
#[expect(clippy::large_enum_variant, reason = "a box would add an allocation to every write")]
pub(super) enum Item {
    /// Commands to commit for one Raft group.
    Commands(Arc<StandaloneWriter>, QueuedCommands),
    /// Retries the group's commands that are waiting for a lock.
    RetryBlocked(Arc<StandaloneWriter>),
    /// Stops a replica after the current group commit, and then notifies the task that requested
    /// the stop.
    Stop(Arc<StandaloneState>, oneshot::Sender<()>),
}

/// A committer's work queue. Its size is bounded by the node's memory limit for in-flight commands
/// (`node/route/queue.rs`).
#[derive(Default)]
pub(super) struct Queue {
    waiting: Mutex<QueueState>,
    arrived: Condvar,
    arrived_async: Notify,
}

#[derive(Default)]
struct QueueState {
    items: VecDeque<Item>,
    closed: bool,
}

impl Queue {
    pub(super) fn push(&self, item: Item) {
        let mut waiting = self.waiting.lock();
        waiting.items.push_back(item);
        let is_first = waiting.items.len() == 1;
        drop(waiting);

        if is_first {
            self.arrived.notify_one();
            self.arrived_async.notify_one();
        }
    }

    /// Returns commands to the front of the queue, so that later commands do not overtake them. Only
    /// the committer calls this, so it needs no wake-up.
    pub(super) fn requeue(&self, replica: &Arc<StandaloneWriter>, commands: Vec<QueuedCommands>) {
        for queued in commands.into_iter().rev().filter_map(QueuedCommands::unless_overtaken) {
            queued.put_back();
            self.waiting.lock().items.push_front(Item::Commands(Arc::clone(replica), queued));
        }
    }

    fn close(&self) {
        self.waiting.lock().closed = true;
        self.arrived.notify_one();
        self.arrived_async.notify_one();
    }

    /// Blocks until the queue has items, and returns the items for one group commit. Returns `None`
    /// once the queue is closed and empty.
    fn take(&self) -> Option<Vec<Item>> {
        let mut waiting = self.waiting.lock();
        while waiting.items.is_empty() {
            if waiting.closed {
                return None;
            }
            self.arrived.wait(&mut waiting);
        }
        Some(waiting.round())
    }

    /// Takes the commands of the next group commit, if all its items are commands for `replica`.
    fn take_commands_of(&self, replica: &Arc<StandaloneWriter>) -> Option<Vec<QueuedCommands>> {
        let mut waiting = self.waiting.lock();
        let is_own =
            |item: &Item| matches!(item, Item::Commands(it, _) if Arc::ptr_eq(it, replica));
        if waiting.items.is_empty() || !waiting.items.iter().all(is_own) {
            return None;
        }

        let items = waiting.round();
        drop(waiting);
        let commands = items.into_iter().filter_map(|item| match item {
            Item::Commands(_, queued) => queued.take().then_some(queued),
            Item::RetryBlocked(_) | Item::Stop(..) => None,
        });
        Some(commands.collect())
    }

    /// Async version of [`Self::take`].
    async fn take_async(&self) -> Option<Vec<Item>> {
        loop {
            let told = self.arrived_async.notified();
            {
                let mut waiting = self.waiting.lock();
                if !waiting.items.is_empty() {
                    return Some(waiting.round());
                }
                if waiting.closed {
                    return None;
                }
            }
            told.await;
        }
    }
}

impl QueueState {
    fn round(&mut self) -> Vec<Item> {
        // All shards follow the same catalog.
        let catalog = self.items.iter().find_map(|item| match item {
            Item::Commands(replica, _) if replica.group() != GroupId::META => {
                Some(replica.index_catalog())
            }
            _ => None,
        });
        let catalog = catalog.unwrap_or_default();

        let mut bytes = 0;
        let mut index_bytes = 0;
        let mut count = 0;
        for item in &self.items {
            let mut has_many_keys = false;
            if let Item::Commands(replica, queued) = item {
                bytes += queued.size_bytes();
                index_bytes += queued.index_bytes_max(&catalog);
                has_many_keys = index_bytes > BATCHED_BYTES_MAX && replica.may_have_derived_rows();
            }
            if count > 0 && (bytes > ROUND_BYTES_MAX || has_many_keys) {
                break;
            }
            count += 1;
        }
        self.items.drain(..count).collect()
    }
}

/// Returns the commands of `replica` in `groups`, which is sorted by group, and adds the group if it
/// is missing. Only the first group reserves `capacity`, because most rounds have a single group.
fn commands_of(
    groups: &mut Vec<(Arc<StandaloneWriter>, Vec<QueuedCommands>)>,
    replica: Arc<StandaloneWriter>,
    capacity: usize,
) -> &mut Vec<QueuedCommands> {
    let found = groups.binary_search_by_key(&replica.group(), |(known, _)| known.group());
    let position = found.unwrap_or_else(|position| {
        let commands = Vec::with_capacity(if groups.is_empty() { capacity } else { 0 });
        groups.insert(position, (replica, commands));
        position
    });
    &mut groups[position].1
}

/// One Raft group's log entry in a group commit. The entry is appended but not yet applied.
struct GroupEntry {
    replica: Arc<StandaloneWriter>,
    entry: PendingEntry,
}

/// Commands that are committed together.
struct Round {
    parts: VecDeque<GroupEntry>,
    stops: Vec<(Arc<StandaloneState>, oneshot::Sender<()>)>,
    /// The time at which all entries of this group commit became durable.
    durable: Instant,
}

/// A round that was taken from the queue before the previous round was applied.
struct NextRound {
    replica: Arc<StandaloneWriter>,
    /// The appended entry, or the commands that have to wait for the previous round.
    entry: Result<Option<PendingEntry>, Vec<QueuedCommands>>,
}

impl NextRound {
    /// Makes the round durable. The previous round must have been applied.
    fn sync(self) -> Round {
        let Self { replica, entry } = self;
        let entry = entry.unwrap_or_else(|commands| replica.append(commands));
        let parts = entry.map(|entry| GroupEntry { replica, entry }).into_iter().collect();
        let mut round = Round { parts, stops: Vec::new(), durable: Instant::now() };
        round.sync();
        round
    }
}

impl Round {
    /// Appends an entry for each group and makes all of them durable.
    fn begin(items: Vec<Item>) -> Self {
        let capacity = items.len();
        let mut groups = Vec::new();
        let mut stops = Vec::new();
        for item in items {
            match item {
                // Commands can follow a replica's `Stop` in the queue, because the committer
                // requeues some commands, for example a write whose key was locked.
                Item::Commands(replica, queued) if replica.is_stopped() => {
                    StandaloneState::reject_stopped(queued);
                }
                Item::RetryBlocked(replica) if replica.is_stopped() => {}
                // Commands whose client has cancelled are dropped before they are logged.
                Item::Commands(replica, queued) if queued.take() => {
                    commands_of(&mut groups, replica, capacity).push(queued);
                }
                Item::Commands(..) => {}
                Item::RetryBlocked(replica) => _ = commands_of(&mut groups, replica, capacity),
                Item::Stop(replica, done) => stops.push((replica, done)),
            }
        }

        let mut parts = VecDeque::new();
        for (replica, commands) in groups {
            if let Some(entry) = replica.append(commands) {
                parts.push_back(GroupEntry { replica, entry });
            }
        }

        let mut round = Self { parts, stops, durable: Instant::now() };
        round.sync();
        round
    }

    /// Starts the next round early, unless a stop or a write barrier waits for this round to end.
    fn append_next(&self, queue: &Queue, gate: &RwLock<()>) -> Option<NextRound> {
        let GroupEntry { replica, entry } = self.parts.front()?;
        let is_only_item = self.parts.len() == 1 && self.stops.is_empty();
        if !is_only_item || !replica.should_overlap(entry) || gate.try_read().is_err() {
            return None;
        }

        let entry = replica.append_after(entry, queue.take_commands_of(replica)?);
        Some(NextRound { replica: Arc::clone(replica), entry })
    }

    /// Syncs the log. All Raft groups share the log, so one sync up to the last entry makes every
    /// entry of this group commit durable.
    fn sync(&mut self) {
        let Some(last) = self.parts.back() else { return };
        if let Err(error) = last.replica.sync(&last.entry) {
            for GroupEntry { replica, entry } in self.parts.drain(..) {
                replica.fail_entry(entry, &error);
            }
        }
        self.durable = Instant::now();
    }

    /// Applies the durable entries and responds to the clients. Returns false if an engine is out
    /// of disk space, in which case the call must be retried.
    fn apply(&mut self) -> bool {
        while let Some(GroupEntry { replica, entry }) = self.parts.front_mut() {
            if !replica.apply(entry) {
                return false;
            }
            let Some(GroupEntry { replica, entry }) = self.parts.pop_front() else { break };
            replica.answer(entry, self.durable);
        }

        for (replica, done) in self.stops.drain(..) {
            replica.stop();
            // Drop the replica, and with it the engine, before notifying the task that requested
            // the stop, because that task may reopen the engine.
            drop(replica);
            // The group may have been dropped, in which case there is no receiver.
            let _ = done.send(());
        }
        true
    }
}
