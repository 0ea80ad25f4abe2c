//! Commits the commands of replicas that are alone in their group.
//!
//! Such a replica needs no votes: what its log has durably is agreed on. So a round takes all
//! commands that wait, appends one entry for each group, syncs the log once, applies the entries,
//! and answers. While a round syncs, the next one gathers: the slower the disk, the larger the
//! rounds.
//!
//! # Promises
//!
//! * Commands of a group are applied in the order in which they were queued: a group belongs to one
//!   committer.
//! * A read sees only what the log has durably, because entries are applied after the sync.
//! * A command whose caller has left is not applied (`ticket`).
//! * Nothing is appended for a replica after the round that contains its [`Item::Stop`].
//!
//! # Failures
//!
//! | what fails | what happens |
//! |---|---|
//! | the disk has no room for commands that grow | they are refused with DISK_FULL; deletes go on |
//! | the log cannot be written or synced | the outcome of the round is unknown; later commands are refused |
//! | an engine has no room for what is committed | the round waits for room, as in every group |
//! | the thread panics | the process ends: its groups would take commands that nobody applies |
//!
//! Callers: `node/route/queue.rs` queues; `raft/replica/standalone.rs` appends and applies.

use std::collections::VecDeque;
use std::num::NonZeroUsize;
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tokio::sync::{Notify, OwnedRwLockWriteGuard, RwLock, oneshot};
use tokio::time::Instant;

use crate::raft::queued::QueuedCommands;
use crate::raft::replica::{PendingEntry, StandaloneState, StandaloneWriter};

/// Most committers of a node. More would sync more often for fewer commands each.
const COMMITTERS_MAX: usize = 4;

/// Most bytes of commands in a round, so that the first caller does not wait long for the last. One
/// command may be larger and goes alone.
const ROUND_BYTES_MAX: usize = 4 << 20;

/// How often an engine without room is tried again.
const ROOM_POLL: Duration = Duration::from_millis(500);

/// The committers of a node. They start with the first group that needs one.
pub struct Committers {
    runs_on: CommitterRuntime,
    queues: OnceLock<Vec<Arc<Queue>>>,
    /// Each round holds it for reading.
    gate: Arc<RwLock<()>>,
}

/// Where committers run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommitterRuntime {
    /// On threads of their own, which may block.
    Threads,
    /// On the runtime of the caller, in simulations.
    Tasks,
}

impl Committers {
    /// Committers that will run there.
    pub fn new(runs_on: CommitterRuntime) -> Self {
        Self { runs_on, queues: OnceLock::new(), gate: Arc::default() }
    }

    /// The queue that takes the commands of `group`. A group always has the same one, so its order
    /// is kept.
    pub(super) fn queue(&self, group: u32) -> Arc<Queue> {
        let queues = self.queues.get_or_init(|| {
            let cores = thread::available_parallelism().map_or(1, NonZeroUsize::get);
            let count =
                if self.runs_on == CommitterRuntime::Tasks { 1 } else { cores.min(COMMITTERS_MAX) };
            (0..count).map(|number| self.start(number)).collect()
        });
        Arc::clone(&queues[group as usize % queues.len()])
    }

    /// Waits until no round is under way. None begins until the result is dropped.
    pub(crate) async fn hold(&self) -> OwnedRwLockWriteGuard<()> {
        Arc::clone(&self.gate).write_owned().await
    }

    fn start(&self, number: usize) -> Arc<Queue> {
        let queue = Arc::<Queue>::default();
        let (taking, gate) = (Arc::clone(&queue), Arc::clone(&self.gate));
        match self.runs_on {
            CommitterRuntime::Threads => {
                let work = move || {
                    let _abort = AbortOnPanic;
                    while let Some(round) = taking.take() {
                        let _open = gate.blocking_read();
                        let mut round = Round::begin(round);
                        while !round.apply() {
                            thread::sleep(ROOM_POLL);
                        }
                    }
                };
                let named = thread::Builder::new().name(format!("commit-{number}"));
                named.spawn(work).expect("the system has a thread for each committer");
            }
            CommitterRuntime::Tasks => {
                tokio::spawn(async move {
                    while let Some(round) = taking.taken().await {
                        let _open = gate.read().await;
                        let mut round = Round::begin(round);
                        while !round.apply() {
                            tokio::time::sleep(ROOM_POLL).await;
                        }
                    }
                });
            }
        }
        queue
    }
}

/// The threads commit all queued commands and end. Nobody waits for them: the last owner may be a
/// committer itself.
impl Drop for Committers {
    fn drop(&mut self) {
        for queue in self.queues.get().into_iter().flatten() {
            queue.close();
        }
    }
}

/// Ends the process when its thread panics. A process that ends is restarted, and a crash loses
/// nothing that was acknowledged.
struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if thread::panicking() {
            // The panic's own message went to standard error already.
            eprintln!("kvstore: a thread that commits writes panicked; ending the process");
            std::process::abort();
        }
    }
}

/// An item in a committer's queue.
pub(super) enum Item {
    /// Commands of a group.
    Commands(Arc<StandaloneWriter>, QueuedCommands),
    /// Commands of a group that wait for a lock may go on.
    Held(Arc<StandaloneWriter>),
    /// Stops a replica at the end of the round, and then notifies the sender.
    Stop(Arc<StandaloneState>, oneshot::Sender<()>),
}

/// Items that wait. Their bytes are bounded by the node's budget (`node/route/queue.rs`).
#[derive(Default)]
pub(super) struct Queue {
    waiting: Mutex<QueueState>,
    arrived: Condvar,
    told: Notify,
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
            self.told.notify_one();
        }
    }

    fn close(&self) {
        self.waiting.lock().closed = true;
        self.arrived.notify_one();
        self.told.notify_one();
    }

    /// Waits for items and takes a round of them; `None` when the queue is closed and empty.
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

    /// As [`Self::take`], without a thread that waits.
    async fn taken(&self) -> Option<Vec<Item>> {
        loop {
            let told = self.told.notified();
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
        let (mut bytes, mut count) = (0, 0);
        for item in &self.items {
            if let Item::Commands(_, queued) = item {
                bytes += queued.size_bytes();
            }
            if count > 0 && bytes > ROUND_BYTES_MAX {
                break;
            }
            count += 1;
        }
        self.items.drain(..count).collect()
    }
}

/// The commands of one group, in the log, until they are applied.
struct GroupEntry {
    replica: Arc<StandaloneWriter>,
    entry: PendingEntry,
}

/// Commands that are committed together.
struct Round {
    parts: VecDeque<GroupEntry>,
    stops: Vec<(Arc<StandaloneState>, oneshot::Sender<()>)>,
    /// The moment at which the log had all parts.
    durable: Instant,
}

impl Round {
    /// Appends an entry for each group and makes all of them durable.
    fn begin(items: Vec<Item>) -> Self {
        let (mut commands, mut stops) = (Vec::with_capacity(items.len()), Vec::new());
        for item in items {
            match item {
                // A round can queue work behind a stop, for example a write that hit a lock.
                Item::Commands(replica, queued) if replica.is_stopped() => {
                    StandaloneState::reject_stopped(queued);
                }
                Item::Held(replica) if replica.is_stopped() => {}
                // A caller that has left is dropped before its command is logged.
                Item::Commands(replica, queued) if queued.take() => {
                    commands.push((replica, Some(queued)));
                }
                Item::Commands(..) => {}
                Item::Held(replica) => commands.push((replica, None)),
                Item::Stop(replica, done) => stops.push((replica, done)),
            }
        }
        // Stable: within a group the order of the queue stays.
        commands.sort_by_key(|(replica, _)| replica.group());
        let mut parts = VecDeque::new();
        let mut rest = commands.into_iter().peekable();
        while let Some((replica, first)) = rest.next() {
            let mut commands: Vec<_> = first.into_iter().collect();
            while let Some((_, next)) = rest.next_if(|(next, _)| next.group() == replica.group()) {
                commands.extend(next);
            }
            if let Some(entry) = replica.append(commands) {
                parts.push_back(GroupEntry { replica, entry });
            }
        }
        let mut round = Self { parts, stops, durable: Instant::now() };
        round.sync();
        round
    }

    /// Syncs the log, which is the same for all groups: the last entry's position covers the rest.
    fn sync(&mut self) {
        let Some(last) = self.parts.back() else { return };
        if let Err(error) = last.replica.sync(&last.entry) {
            for GroupEntry { replica, entry } in self.parts.drain(..) {
                replica.lose(entry, &error);
            }
        }
        self.durable = Instant::now();
    }

    /// Applies what is durable and answers. Returns false if an engine has no room yet.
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
            // Release the engine first, because the waiting task may reopen it.
            drop(replica);
            // The group may have been dropped, and needs no answer then.
            let _ = done.send(());
        }
        true
    }
}
