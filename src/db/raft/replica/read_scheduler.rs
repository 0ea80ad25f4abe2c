//! Sends the ReadIndex requests and forwarded reads of all shards of a node in common rounds.
//!
//! A socket write or a thread wake-up costs more than a Get, so one task per node takes all queued
//! reads at once. Forwarded reads to the same peer then share a socket write, and the ReadIndex
//! requests to that peer share a message (`peer_confirmations.rs`).
//!
//! A round normally starts as soon as a read arrives. On a busy node, rounds are a fraction of the
//! mean round-trip time apart, so that they grow when the cluster is short of CPU. A round never
//! waits for the responses to an earlier round. Time affects only batching, and no guarantee.
//!
//! A read that the scheduler does not confirm promptly falls back to its group's own rounds
//! (`reads.rs`), which wait for elections and report errors. A single shard uses only those, and
//! its forwarded reads use the scheduler only while the node is busy.

use std::iter::repeat_n;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use kvstore_net::peers::transport::{Failure, Transport};
use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::batched_reads::BATCH_TIMEOUT;
use super::peer_confirmations::PeerConfirmations;
use super::{Replica, Settings};
use crate::raft::types::{GroupId, LogId, NodeName, spawn};

/// Maximum number of reads that wait for the next round.
const QUEUE_MAX: usize = 16_384;

/// The number of concurrent reads from which a node counts as busy.
const BUSY_READS: usize = 16;

/// Shorter intervals between rounds are skipped, because this is the resolution of tokio's timers.
const INTERVAL_MIN: Duration = Duration::from_millis(1);

/// The longest interval between rounds.
const INTERVAL_MAX: Duration = Duration::from_millis(8);

/// A new sample contributes 1/`SMOOTHING` to the mean round-trip time.
const SMOOTHING: u32 = 32;

/// One read index per replica of a read, or `None` where the read is not confirmed.
type ReadIndexes = SmallVec<Option<LogId>, 1>;

/// The handle to a node's read task, which ends when the handle is dropped.
pub(crate) struct ReadScheduler {
    jobs: mpsc::Sender<Job>,
    load: Arc<Load>,
    is_enabled: AtomicBool,
}

/// The measurements that the reads and the task share.
#[derive(Default)]
struct Load {
    reads: AtomicUsize,
    is_busy: AtomicBool,
    /// How much longer than [`BATCH_TIMEOUT`] a read waits, because of slow links.
    extra_wait_ms: AtomicU64,
}

/// Counts a read in [`Load`] until it is dropped.
pub(crate) struct LoadGuard<'a>(&'a Load);

impl<'a> LoadGuard<'a> {
    fn new(load: &'a Load) -> Self {
        load.reads.fetch_add(1, Ordering::Relaxed);
        Self(load)
    }
}

impl Drop for LoadGuard<'_> {
    fn drop(&mut self) {
        self.0.reads.fetch_sub(1, Ordering::Relaxed);
    }
}

enum Job {
    /// The references are weak, so that a slow peer cannot keep a removed replica's files open.
    Confirm(SmallVec<(GroupId, Weak<Replica>), 1>, Arc<PendingRead>),
    Forward(ForwardedRead),
}

struct ForwardedRead {
    node: NodeName,
    message: Bytes,
    traced: Bytes,
    deadline: Instant,
    response: oneshot::Sender<Result<Bytes, Failure>>,
}

/// A read that waits for one or more groups, and is woken once.
struct PendingRead {
    indexes: Mutex<ReadIndexes>,
    remaining: AtomicUsize,
    done: Notify,
}

/// One group's part of a read. Dropping the slot leaves that part unconfirmed.
pub(super) struct ReadSlot {
    read: Arc<PendingRead>,
    position: usize,
}

impl ReadSlot {
    pub(super) fn confirm(self, index: LogId) {
        self.read.indexes.lock()[self.position] = Some(index);
    }
}

impl Drop for ReadSlot {
    fn drop(&mut self) {
        if self.read.remaining.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.read.done.notify_one();
        }
    }
}

impl ReadScheduler {
    /// Starts the task on the current runtime.
    pub(crate) fn start(settings: &Settings) -> Arc<Self> {
        let (jobs, queue) = mpsc::channel(QUEUE_MAX);
        let load = Arc::<Load>::default();
        let task = ReadTask {
            transport: Arc::clone(&settings.transport),
            load: Arc::clone(&load),
            confirmations: PeerConfirmations::new(settings),
            forwarded: FuturesUnordered::new(),
            recent_reads: 0,
            round_trip: Duration::ZERO,
        };
        spawn(task.run(queue));
        Arc::new(Self { jobs, load, is_enabled: AtomicBool::new(false) })
    }

    /// Sets whether all reads use the scheduler, which pays off only with several shards.
    pub(crate) fn set_enabled(&self, is_enabled: bool) {
        self.is_enabled.store(is_enabled, Ordering::Relaxed);
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::Relaxed)
    }

    /// True if the node has recently had many concurrent reads.
    pub(crate) fn is_busy(&self) -> bool {
        if self.is_enabled() {
            self.load.is_busy.load(Ordering::Relaxed)
        } else {
            // The flag may be outdated, because only a round updates it.
            self.load.reads.load(Ordering::Relaxed) >= BUSY_READS
        }
    }

    /// Counts a forwarded read towards [`Self::is_busy`] until the guard is dropped.
    pub(crate) fn count_read(&self) -> LoadGuard<'_> {
        LoadGuard::new(&self.load)
    }

    /// Returns the read indexes of `replicas`, from checks that start after this call.
    pub(super) async fn read_indexes(
        &self,
        replicas: SmallVec<(GroupId, Weak<Replica>), 1>,
    ) -> ReadIndexes {
        let _counted = LoadGuard::new(&self.load);
        let read = Arc::new(PendingRead {
            indexes: Mutex::new(repeat_n(None, replicas.len()).collect()),
            remaining: AtomicUsize::new(replicas.len()),
            done: Notify::new(),
        });

        if self.jobs.try_send(Job::Confirm(replicas, Arc::clone(&read))).is_ok() {
            let extra = Duration::from_millis(self.load.extra_wait_ms.load(Ordering::Relaxed));
            // After a timeout, the groups that were confirmed so far still count.
            let _ = timeout(BATCH_TIMEOUT + extra, read.done.notified()).await;
        }
        read.indexes.lock().clone()
    }

    /// Like [`Transport::call_for`], but sends the message with the next round.
    pub(crate) async fn forward(
        &self,
        node: &NodeName,
        message: Bytes,
        traced: Bytes,
        limit: Duration,
    ) -> Result<Bytes, Failure> {
        let (response, received) = oneshot::channel();
        let deadline = Instant::now() + limit;
        let read = ForwardedRead { node: node.clone(), message, traced, deadline, response };
        self.jobs.try_send(Job::Forward(read)).map_err(|error| {
            Failure::Unreachable(format!("this node cannot queue the read: {error}"))
        })?;

        match timeout_at(deadline, received).await {
            Ok(Ok(response)) => response,
            Ok(Err(_)) => Err(Failure::Lost("this node is stopping".to_owned())),
            Err(_) => Err(Failure::Lost(format!("no reply within {limit:?}"))),
        }
    }
}

struct ReadTask {
    transport: Arc<dyn Transport>,
    load: Arc<Load>,
    confirmations: PeerConfirmations,
    /// The forwarded reads in flight. Each resolves to its round-trip time.
    forwarded: FuturesUnordered<BoxFuture<'static, Duration>>,
    /// A peak of the number of concurrent reads, which decays with each round.
    recent_reads: usize,
    round_trip: Duration,
}

impl ReadTask {
    async fn run(mut self, mut queue: mpsc::Receiver<Job>) {
        let mut jobs = Vec::new();
        let mut next_round = Instant::now();
        // While a round is due, the task does not poll the queue, so new reads do not wake it.
        let mut is_due = false;

        loop {
            let hedge_at = self.confirmations.next_hedge();
            let is_busy = self.is_busy();
            tokio::select! {
                biased;
                Some(round_trip) = self.confirmations.handle_next_reply() => {
                    self.record(round_trip);
                    let extra = self.confirmations.extra_wait().as_millis();
                    let extra = u64::try_from(extra).unwrap_or_default();
                    self.load.extra_wait_ms.store(extra, Ordering::Relaxed);
                    is_due |= self.confirmations.has_reads();
                }
                Some(round_trip) = self.forwarded.next() => self.record(round_trip),
                () = wait_until(next_round, is_busy), if is_due => {
                    jobs.extend(std::iter::from_fn(|| queue.try_recv().ok()).take(QUEUE_MAX));
                    let now = Instant::now();
                    if self.send_round(jobs.drain(..), now) {
                        next_round = now + self.interval();
                    }
                    is_due = false;
                }
                job = queue.recv(), if !is_due => {
                    let Some(job) = job else { return };
                    jobs.push(job);
                    is_due = true;
                }
                () = wait_until(hedge_at.unwrap_or(next_round), false),
                    if !is_due && hedge_at.is_some() => is_due = true,
            }
        }
    }

    /// Returns true if the round has sent any message.
    fn send_round(&mut self, jobs: impl Iterator<Item = Job>, now: Instant) -> bool {
        self.recent_reads = self.load.reads.load(Ordering::Relaxed).max(self.recent_reads * 7 / 8);
        self.load.is_busy.store(self.is_busy(), Ordering::Relaxed);

        let forwarded_before = self.forwarded.len();
        for job in jobs {
            match job {
                Job::Confirm(replicas, read) => {
                    for (position, (group, replica)) in replicas.into_iter().enumerate() {
                        let slot = ReadSlot { read: Arc::clone(&read), position };
                        self.confirmations.push(group, replica, slot);
                    }
                }
                Job::Forward(read) if read.response.is_closed() => {}
                Job::Forward(ForwardedRead { node, message, traced, deadline, response }) => {
                    let limit = deadline.saturating_duration_since(now);
                    let reply = self.transport.call_for(&node, message, traced, limit);
                    self.forwarded.push(Box::pin(async move {
                        // The read may have been cancelled.
                        let _ = response.send(reply.await);
                        now.elapsed()
                    }));
                }
            }
        }

        self.confirmations.send_round(now) || self.forwarded.len() > forwarded_before
    }

    const fn is_busy(&self) -> bool {
        self.recent_reads >= BUSY_READS
    }

    fn record(&mut self, round_trip: Duration) {
        // Limit the sample, so that a few timeouts do not dominate the mean.
        let sample = round_trip.min(INTERVAL_MAX * 4);
        self.round_trip = (self.round_trip * (SMOOTHING - 1) + sample) / SMOOTHING;
    }

    /// Returns the minimum time between two rounds.
    fn interval(&self) -> Duration {
        let interval = (self.round_trip / 2).min(INTERVAL_MAX);
        if self.is_busy() && interval >= INTERVAL_MIN { interval } else { Duration::ZERO }
    }
}

/// Waits until `time`. A busy node at least yields, so that runnable tasks can queue their reads.
async fn wait_until(time: Instant, is_busy: bool) {
    if time > Instant::now() {
        sleep_until(time).await;
    } else if is_busy {
        yield_now().await;
    }
}

impl Replica {
    /// Makes this replica confirm its reads together with the node's other replicas.
    pub(crate) fn set_read_scheduler(self: &Arc<Self>, scheduler: &Arc<ReadScheduler>) {
        self.reads.scheduler.get_or_init(|| (Arc::clone(scheduler), Arc::downgrade(self)));
    }

    /// Returns the node's scheduler if it is in use, and the reference to this replica for it.
    pub(super) fn read_scheduler(&self) -> Option<&(Arc<ReadScheduler>, Weak<Self>)> {
        self.reads.scheduler.get().filter(|(it, _)| it.is_enabled() && !self.is_alone())
    }
}
