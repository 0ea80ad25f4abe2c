//! Copies one source from its local replica: first all rows, and then the changed rows in rounds.
//!
//! Changes are tracked when they are applied, so the replica need not remain the leader. Only the scan
//! is throttled, because the rounds must keep up with the clients. If they cannot, the source's writes
//! are slowed down. On a narrow link, chunks shrink.

mod checkpoints;
mod replay;
mod scan;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kvstore_core::command::{Change, Reshard, Split};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_storage::util::time::Timestamp;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use self::checkpoints::CheckpointWriter;
use super::checkpoint::{SCAN_END, ScanPosition, Watermark};
use super::chunk::{Chunk, ChunkReader};
use super::clocks::{millis, millis_between};
use super::job::{Job, Source};
use super::messages::{Goal, Stage};
use super::verification::{ReadSet, Verifier, wait_for_index};
use super::{FAN_OUT_MAX, rpc, run_all, superseded, survey};
use crate::injected_bugs::{self, Bug};
use crate::node::Node;
use crate::raft::blocking::offload;
use crate::raft::replica::Replica;
use crate::raft::state::changes::{TrackingGuard, written_index};
use crate::raft::types::LeaderId;
use crate::state_machine::copied_history::HISTORY_ROWS;
use crate::state_machine::record::DOCUMENT;
use crate::state_machine::row_router::RowRouter;

/// Bounds on the weight of a chunk, which follows the measured throughput.
const CHUNK_BYTES_MIN: usize = 32 << 10;
const CHUNK_BYTES_MAX: usize = 1 << 20;

/// The largest factor by which one chunk exceeds the previous chunk.
const CHUNK_GROWTH_MAX: usize = 4;

/// A scan is interrupted for a round once the source's changed keys take this much memory.
const ROUND_BYTES: usize = 1 << 20;

/// Writes are slowed down while the changed keys of all sources of a node take more memory.
const BACKLOG_BYTES_MAX: usize = 16 << 20;

/// While writes are slowed down, the source admits one log entry in this interval. The interval
/// doubles with each further [`BACKLOG_BYTES_MAX`], up to [`SLOWDOWN_DOUBLINGS_MAX`] times.
const SLOWDOWN_INTERVAL: Duration = Duration::from_millis(250);
const SLOWDOWN_DOUBLINGS_MAX: usize = 3;

/// The pause between rounds once a switch is near. The last round copies the writes of this time.
const ROUND_INTERVAL: Duration = Duration::from_millis(50);

/// The pause between rounds while other sources are still being scanned.
const IDLE_ROUND_INTERVAL: Duration = Duration::from_millis(250);

/// A copier has caught up after a round that took at most this long.
const SHORT_ROUND: Duration = Duration::from_millis(100);

/// Writes are slowed down after this many long rounds in a row.
const FREE_ROUNDS_MAX: u32 = 4;

/// After this many long rounds in a row, the switch begins regardless of the remaining rows.
const ROUNDS_MAX: u32 = 20;

/// Copies `source` until an error occurs.
pub(super) async fn run(node: &Node, job: &Job, source: &Source) -> Result<Infallible> {
    let (checkpoints, resumed) = Box::pin(CheckpointWriter::open(node, job, source)).await?;
    let is_resumed = resumed.is_some();
    let permit = if is_resumed { None } else { job.scans.acquire().await.ok() };

    let state = Arc::clone(local_replica(source)?.state());
    let changes = state.track_changes(&job.tracking);
    let tracked_since = read(move || Watermark::read(&*state.engine())).await?;
    let start = ScanPosition { cursor: Vec::new(), started: tracked_since, synced: tracked_since };

    let mut copier = Copier {
        node,
        job,
        source,
        changes,
        checkpoints,
        position: resumed.unwrap_or(start),
        is_resumed,
        synced_at: Instant::now(),
        skipped_keys: 0,
        parts: BTreeMap::new(),
        chunk_bytes: CHUNK_BYTES_MIN,
        slowest_chunk: Duration::ZERO,
        long_rounds: 0,
        matched_leader: None,
    };
    if is_resumed {
        Box::pin(copier.replay(tracked_since)).await?;
    }
    if copier.position.cursor != SCAN_END {
        Box::pin(copier.scan(permit)).await?;
    }
    Box::pin(copier.follow()).await
}

fn local_replica(source: &Source) -> Result<Arc<Replica>> {
    let replica = source.route.local_replica().ok_or_else(|| unusable(source, "was removed"))?;
    replica.check_alive()?;
    Ok(replica)
}

fn unusable(source: &Source, why: &str) -> Error {
    Error::new(Reason::NotServing, format!("its replica of shard {} {why}", source.position))
}

struct Copier<'a> {
    node: &'a Node,
    job: &'a Job,
    source: &'a Source,
    changes: TrackingGuard,
    checkpoints: CheckpointWriter<'a>,
    position: ScanPosition,
    /// True if an earlier copier may have sent rows beyond the cursor.
    is_resumed: bool,
    /// The end of the last round that could advance [`ScanPosition::synced`].
    synced_at: Instant,
    /// The changed keys that were left to the scan, until the scan resets the count.
    skipped_keys: usize,
    /// The number of parts sent to each target.
    parts: BTreeMap<u32, u64>,
    /// The weight of the next chunk.
    chunk_bytes: usize,
    /// The longest time that a chunk has taken, up to a step's timeout.
    slowest_chunk: Duration,
    /// The long rounds before the pending switch. The count is kept until that switch, because the
    /// backlog would otherwise grow again while the other copiers catch up.
    long_rounds: u32,
    /// The latest leader to whose clock the origin was matched.
    matched_leader: Option<LeaderId>,
}

impl Copier<'_> {
    /// Keeps copying the changed rows, and pursues the coordinator's goals.
    async fn follow(&mut self) -> Result<Infallible> {
        assert_eq!(self.position.cursor, SCAN_END, "no goal is reached before the scan ends");

        let job = self.job;
        let lag_max = self.node.settings.election_timeout * rpc::SILENCE_TIMEOUTS;
        let mut lagging_since = None;
        let mut switch = 0;
        self.publish(Goal::default());

        loop {
            let raised = job.goal_raised.notified();
            let goal = job.goal();
            if goal.switch != switch || goal.stage == Stage::Closed {
                switch = goal.switch;
                self.long_rounds = 0;
            }

            let is_ready = tokio::select! {
                biased;
                () = raised => continue,
                is_ready = self.wait_for_source(goal) => is_ready?,
            };

            match goal.stage {
                Stage::CaughtUp if is_ready => {
                    lagging_since = None;
                    self.catch_up(goal).await?;
                }
                Stage::Drained if is_ready => self.publish(goal),
                Stage::Closed if is_ready => self.finish(goal).await?,
                stage => {
                    if stage == Stage::CaughtUp
                        && !self.has_reached(goal)
                        && lagging_since.get_or_insert_with(Instant::now).elapsed() > lag_max
                    {
                        return Err(unusable(self.source, "lags behind or has no leader"));
                    }
                    self.copy_changes().await?;
                }
            }
        }
    }

    /// Returns true once the replica has applied what a pending `goal` needs, or false when the next
    /// round is due.
    async fn wait_for_source(&mut self, goal: Goal) -> Result<bool> {
        // A later goal interrupts this function, so clients never wait for a checkpoint.
        if goal.stage <= Stage::CaughtUp {
            self.checkpoints.save_if_advanced(&self.position).await?;
        }

        let replica = self.replica()?;
        if self.has_reached(goal) {
            let is_idle = goal.stage == Stage::Scanned;
            sleep(if is_idle { IDLE_ROUND_INTERVAL } else { ROUND_INTERVAL }).await;
            return Ok(false);
        }

        let deadline = Instant::now() + IDLE_ROUND_INTERVAL;
        loop {
            let state = replica.state();
            let applied = state.applied();
            let is_ready = match goal.stage {
                Stage::Scanned | Stage::CaughtUp => survey::is_caught_up(self.node, &replica).await,
                Stage::Drained => {
                    state.drained_by() == Some(goal.switch)
                        && (!state.holds_prepared() || injected_bugs::is(Bug::CloseWithPreparedTxn))
                }
                Stage::Closed => state.closed_by() == Some(goal.switch),
            };

            if is_ready || Instant::now() >= deadline {
                return Ok(is_ready);
            }
            replica.applied_beyond(applied, ROUND_INTERVAL).await;
        }
    }

    /// Runs one round. The rows that remain were written during that round, so there are few if it
    /// was short. A round of one chunk is as short as the network and the disks allow.
    async fn catch_up(&mut self, goal: Goal) -> Result<()> {
        let started = Instant::now();
        let chunks = self.copy_changes().await?;
        let elapsed = started.elapsed();

        let limit = if chunks > 1 { SHORT_ROUND } else { self.node.settings.election_timeout };
        if elapsed > limit && self.long_rounds < ROUNDS_MAX {
            self.long_rounds += 1;
            return Ok(());
        }

        self.source.report.lock().round_ms = millis(elapsed.max(self.slowest_chunk));
        self.publish(goal);
        Ok(())
    }

    /// Copies the last rows of the closed source. If the source reopens meanwhile, the result is
    /// harmless, because that switch has been fenced.
    async fn finish(&mut self, goal: Goal) -> Result<()> {
        debug_assert_eq!(goal.stage, Stage::Closed, "only a closed source has last rows");
        self.copy_keys(self.changes.take()?).await?;

        let replica = self.replica()?;
        let clock = replica.state().engine().clock();
        let closed_ms = self.origin().map_or(0, |origin| millis_between(origin, clock));
        let last_version = replica.state().last_version().0;
        let is_omitted = |bug| self.source.position > 0 && injected_bugs::is(bug);

        let mut report = self.source.report.lock();
        report.closed_ms = if is_omitted(Bug::OneSourceClock) { 0 } else { closed_ms };
        report.last_version = if is_omitted(Bug::OneSourceVersion) { 0 } else { last_version };
        drop(report);

        self.publish(goal);
        Ok(())
    }

    fn has_reached(&self, goal: Goal) -> bool {
        self.source.report.lock().reached >= Some(goal)
    }

    fn publish(&self, goal: Goal) {
        debug_assert!(!self.has_reached(goal), "goals only increase");
        self.source.report.lock().reached = Some(goal);
        self.job.progressed.notify_waiters();
    }

    fn is_sync_due(&self) -> bool {
        self.synced_at.elapsed() >= self.node.settings.election_timeout
    }

    /// Runs a round, and returns the number of chunks. Once per election timeout, the round also
    /// advances the position, so that trimming does not overtake the checkpoint.
    async fn copy_changes(&mut self) -> Result<usize> {
        if !self.is_sync_due() || self.job.goal().stage > Stage::CaughtUp {
            return self.copy_keys(self.changes.take()?).await;
        }

        // A write reaches the engine before its keys are tracked.
        let replica = self.replica()?;
        let engine = replica.state().engine();
        let (now, index) =
            read(move || Ok((Watermark::read(&*engine)?, written_index(&*engine)?))).await?;
        let is_tracked = wait_for_index(self.node, &replica, index).await.is_ok();
        let chunks = self.copy_keys(self.changes.take()?).await?;

        // Each checkpoint advances the clock, which alone must not cause the next checkpoint.
        if is_tracked && (chunks > 0 || now.next_change > self.position.synced.next_change) {
            self.position.synced = now;
        }
        self.synced_at = Instant::now();
        Ok(chunks)
    }

    /// Leaves the keys from the cursor on to the scan. After a resumption, the targets delete those
    /// rows first, because the scan would not replace a copy whose original is gone.
    fn skip_unscanned(&mut self, keys: &mut BTreeSet<Vec<u8>>) {
        let unscanned = keys.split_off(&self.position.cursor);
        self.skipped_keys += unscanned.len();

        if self.is_resumed && !injected_bugs::is(Bug::ResumeKeepsLateRows) {
            let is_logged =
                |key: &Vec<u8>| key.starts_with(&[DOCUMENT]) || HISTORY_ROWS.contains(key);
            keys.extend(unscanned.into_iter().filter(is_logged));
        }
    }

    /// Copies the current rows of `keys`, and returns the number of chunks.
    async fn copy_keys(&mut self, mut keys: BTreeSet<Vec<u8>>) -> Result<usize> {
        self.skip_unscanned(&mut keys);

        let Self { job, source, long_rounds, .. } = *self;
        let copy = async {
            let mut chunks = 0;
            while !keys.is_empty() && !injected_bugs::is(Bug::CopyOnce) {
                let _permit = job.chunks.acquire().await;
                let before = keys.len();
                keys = self.copy_chunk(keys).await?;
                assert!(keys.len() < before, "each chunk takes at least one key");
                chunks += 1;
            }

            self.changes.release_taken();
            Ok(chunks)
        };

        tokio::select! {
            biased;
            chunks = copy => chunks,
            never = slow_down_writes(job, source, long_rounds) => match never {},
        }
    }

    /// Copies the first of `keys`, and returns the rest.
    async fn copy_chunk(&mut self, mut keys: BTreeSet<Vec<u8>>) -> Result<BTreeSet<Vec<u8>>> {
        self.match_origin().await?;
        let reader = self.reader()?;
        let cursor = self.position.cursor.clone();
        let (chunk, rest) = read(move || Ok((reader.look_up(&mut keys, &cursor)?, keys))).await?;
        self.send(chunk).await?;
        Ok(rest)
    }

    /// Returns the replica whose changes are being tracked.
    fn replica(&self) -> Result<Arc<Replica>> {
        let replica = local_replica(self.source)?;
        if !self.changes.tracks(replica.state()) {
            return Err(unusable(self.source, "was replaced"));
        }
        Ok(replica)
    }

    /// Moves the origin back by the time that the source's clock has lost (`clocks`). The writes of an
    /// even later leader are tracked as changes, so they are copied again after the next match.
    async fn match_origin(&mut self) -> Result<()> {
        let Self { node, job, source, .. } = *self;
        let origin = source.origin.as_ref().filter(|_| !injected_bugs::is(Bug::UnmatchedOrigin));
        let Some(origin) = origin else { return Ok(()) };

        let replica = self.replica()?;
        let leader_time = || async {
            let before_ms = job.fastest_clock.lock().elapsed_ms();
            replica.leader_time().await.inspect(|now| origin.lock().confirm(before_ms, *now))
        };

        let leader = replica.state().applied().map(|applied| applied.leader_id);
        if self.matched_leader == leader {
            // Drift is slow, so a correction may fail or fall short.
            let before_ms = job.assumed_elapsed_ms();
            let is_behind = origin.lock().behind_ms(before_ms, replica.now()) > 0;
            if is_behind && let Some(now) = leader_time().await {
                origin.lock().follow(before_ms, now);
            }
            return Ok(());
        }

        let round_trip_max = node.settings.election_timeout;
        let deadline = Instant::now() + round_trip_max * rpc::SILENCE_TIMEOUTS;
        while Instant::now() < deadline {
            // Writes pause for as long as the reading is outdated, so a slow response is discarded.
            let started = Instant::now();
            if let Some(now) = leader_time().await
                && started.elapsed() <= round_trip_max
            {
                origin.lock().follow(job.assumed_elapsed_ms(), now);
                self.matched_leader = leader;
                return Ok(());
            }
            sleep(ROUND_INTERVAL).await;
        }
        Err(unusable(source, "cannot read its leader's clock"))
    }

    fn origin(&self) -> Option<Timestamp> {
        self.source.origin.as_ref().map(|origin| origin.lock().adjusted())
    }

    fn reader(&self) -> Result<ChunkReader> {
        let replica = self.replica()?;
        let plan = self.job.plan;
        let rate = self.job.rate.and_then(|rate| usize::try_from(rate.get()).ok());
        Ok(ChunkReader {
            engine: replica.state().engine(),
            router: RowRouter::new(self.source.position, plan.sources.layout, plan.targets.layout),
            indexes: self.source.route.indexes(),
            origin: self.origin(),
            now: replica.now(),
            weight_max: self.chunk_bytes,
            throttled_bytes_max: rate.unwrap_or(usize::MAX),
        })
    }

    /// Verifies a chunk, sends it, and waits until the targets have applied it. The verification comes
    /// first, because a later attempt keeps whatever the targets have received.
    async fn send(&mut self, chunk: Chunk) -> Result<()> {
        let started = Instant::now();
        Box::pin(self.verify(&chunk.reads)).await?;
        if let Some(error) = chunk.malformed {
            return Err(error);
        }

        let Job { plan, attempt, .. } = *self.job;
        let targets = self.node.routes_of(plan.targets);
        let patience = self.node.settings.patience();

        let mut steps = Vec::new();
        for (target, rows) in chunk.parts {
            let sent = self.parts.entry(target).or_default();
            let number = *sent;
            *sent += 1;

            let source = self.source.position;
            let step = if plan.has_one_source() {
                Change::Split(Split::Rows { attempt, number, rows })
            } else {
                Change::Reshard(Reshard::Rows { attempt, source, number, rows })
            };
            let route = targets.get(target as usize).ok_or_else(superseded)?;
            steps.push(route.commit_persistently(step, patience, chunk.bytes));
        }

        self.node.resharder.sent_bytes.fetch_add(chunk.bytes as u64, Ordering::Relaxed);
        run_all(steps, FAN_OUT_MAX).await?;

        self.resize_chunks(chunk.weight, started.elapsed());
        self.checkpoints.count_bytes(chunk.bytes);
        Ok(())
    }

    async fn verify(&self, reads: &ReadSet) -> Result<()> {
        if !self.job.verifies_chunks || reads.is_empty() {
            return Ok(());
        }

        let replica = self.replica()?;
        let position = self.source.position;
        let verifier = Verifier {
            node: self.node,
            position,
            replica: &replica,
            changes: &self.changes,
            reads,
        };
        verifier.confirm().await
    }

    /// Sizes the next chunk to take half of a step's timeout, given that `bytes` took `elapsed`.
    fn resize_chunks(&mut self, bytes: usize, elapsed: Duration) {
        let target = self.node.settings.patience() / 2;
        self.slowest_chunk = self.slowest_chunk.max(elapsed).min(2 * target);
        // A partial chunk that was fast enough measures the latency rather than the throughput.
        if bytes < self.chunk_bytes && elapsed <= target {
            return;
        }

        let fitting = bytes as u128 * target.as_micros() / elapsed.as_micros().max(1);
        let limit = CHUNK_BYTES_MAX.min(self.chunk_bytes * CHUNK_GROWTH_MAX);
        self.chunk_bytes = usize::try_from(fitting).unwrap_or(limit).clamp(CHUNK_BYTES_MIN, limit);
    }
}

/// Slows down the source's writes whenever they outpace the copy. On a follower, this affects only
/// the clients of this node.
async fn slow_down_writes(job: &Job, source: &Source, long_rounds: u32) -> Infallible {
    loop {
        let excess = job.tracking.bytes() / BACKLOG_BYTES_MAX;
        if excess == 0 && long_rounds < FREE_ROUNDS_MAX {
            sleep(SLOWDOWN_INTERVAL).await;
            continue;
        }

        let factor = 1_u32 << excess.saturating_sub(1).min(SLOWDOWN_DOUBLINGS_MAX);
        let until = Instant::now() + SLOWDOWN_INTERVAL * factor;
        let _paused = timeout_at(until, source.route.pause()).await;
        sleep_until(until).await;
    }
}

/// Reads on another thread, because all copiers of a node share their task with the watchdog.
pub(super) async fn read<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    offload(work).await.map_err(|error| Error::new(Reason::Internal, error.to_string()))?
}
