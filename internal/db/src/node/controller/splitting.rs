//! Online shard split: copies the rows of a cluster's only shard to its child shards while the
//! shard keeps serving, in the manner of a pre-copy live migration.
//!
//! The leader of the only shard, the **source**, drives the split (`cluster/state/unsplit` holds
//! the plan). Rows go through the child shards' logs like ordinary writes, so they are equally
//! durable, and lagging replicas or leader changes in the children need no special handling.
//!
//! # Steps of an attempt
//!
//! 1. The meta group assigns an attempt number, which fences off all earlier attempts.
//! 2. The source reopens if an earlier attempt closed it. The children receive the index catalog,
//!    and discard their rows. They index the rows that they receive, so index rows are not copied.
//! 3. All rows are copied. The source tracks the keys that change meanwhile, and these are copied
//!    again until few remain.
//! 4. The source **closes**: it rejects writes, and linearizable reads wait. The remaining rows are
//!    copied, and the children open.
//! 5. The meta group retires the source. Each node that learns of this redirects its queued
//!    commands to the children.
//!
//! If a step fails or the leader changes, a new attempt starts from the beginning. Step 4 takes
//! about as long as a few writes, and has a timeout so that clients are not blocked indefinitely.
//! On a narrow link, chunks shrink, and that timeout grows with the measured copy times.
//!
//! # Cancellation
//!
//! An operator can cancel the split before step 5, and the source's leader cancels it if attempts
//! keep failing on a full disk (`cluster/state/split_cancellation`). The leader then reopens the
//! source if step 4 has closed it.
//!
//! # Expiry
//!
//! Each shard has its own clock for TTL checks, and copying a row takes time. The TTLs of copied
//! keys are therefore measured from one fixed time, called the origin. Before the children open,
//! their clocks are advanced by the time that has passed on the source's clock since the origin
//! ([`Split::AlignClock`]). A key that has expired in the source has therefore expired in its child
//! shard too. The deadlines of leases are copied in the same way.
//!
//! Reads of the source remain linearizable: by the time a child can acknowledge a write, every
//! linearizable read of the source sees that the source is closed (`raft/state`).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::{
    Capability, ClusterState, KeyGroups, TransitionError, VersionGate as _, slice_of,
};
use crate::command::{Command, CopiedRow, IndexCommand, Split};
use crate::error::{Error, Reason, Result};
use crate::injected_bugs::{self, Bug};
use crate::node::{Node, ShardRoute};
use crate::prelude::*;
use crate::raft::blocking::blocking;
use crate::raft::replica::{RETRY_PAUSE, Replica};
use crate::raft::state::changes::TrackingGuard;
use crate::state_machine::copied_leases;
use crate::state_machine::indexes::cost::copy_surcharge;
use crate::state_machine::indexes::rows as index_rows;
use crate::state_machine::record::DOCUMENT;
use crate::state_machine::split::{RowDestination, copied, needed_by_key};
use crate::storage::{Direction, KeyRange, StorageEngine};
use crate::util::caching::without_caching;
use crate::util::time::Timestamp;

/// The polling interval, and the initial backoff after a failed attempt. The backoff doubles each
/// time.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Longest pause between two attempts.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Bounds on the bytes of rows that are copied at a time. The size follows the measured throughput.
const CHUNK_BYTES_MIN: usize = 32 << 10;
const CHUNK_BYTES_MAX: usize = 1 << 20;

/// The largest factor by which one chunk exceeds the previous chunk.
const CHUNK_GROWTH_MAX: usize = 4;

/// Maximum number of rows in a chunk, which bounds the index rows that a child writes for it.
const CHUNK_ROWS: usize = 10_000;

/// If the set of keys that changed during the copy exceeds this many bytes, writes pause until the
/// copy has caught up.
const NOTES_BYTES_MAX: usize = 8 << 20;

/// Once the set of keys that must be copied again has shrunk to this many bytes, the source shard
/// stops accepting writes so that the split can finish.
const FEW_BYTES: usize = 64 << 10;

/// Maximum number of passes that copy changed keys again. After that, the source shard stops
/// accepting writes regardless of how many changed keys remain.
const ROUNDS_MAX: usize = 20;

/// The leader gives up after this many attempts have failed on a full disk. One failure is not
/// enough, because a disk may be full only briefly.
const FULL_DISK_FAILURES_MAX: u32 = 2;

/// The pause after giving up below cluster version 4, where a split cannot be cancelled.
const FULL_DISK_PAUSE: Duration = Duration::from_hours(1);

/// Splits the cluster's only shard once a split is due, if this node leads that shard.
pub(crate) async fn split(node: Arc<Node>) {
    let mut retries = Retries::default();
    loop {
        let version = node.meta().version();
        if let Some(state) = node.meta().state() {
            if state.whole.is_none() {
                return;
            }
            if !state.is_splitting() {
                retries = Retries::default();
            }

            if let Some(route) = node.routes().get(state.unsplit_id().0 as usize)
                && let Some(replica) = route.local_replica().filter(|replica| replica.is_leader())
            {
                let source = Source { node: &node, state: &state, route, replica: &replica };
                source.reopen_after_cancellation().await;

                // A restore that is in progress must finish first.
                if state.is_splitting() && !replica.state().is_receiving() {
                    tokio::select! {
                        biased;
                        () = source.cancelled() => retries = Retries::default(),
                        () = source.attempt(&mut retries) => {}
                    }
                    continue;
                }
            }
        }
        let _ = timeout(POLL_INTERVAL, node.meta().changed(version)).await;
    }
}

impl Node {
    /// Cancels the split at an operator's request. Returns false if no split is in progress.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION if the split is complete or the cluster version is too old.
    #[doc(hidden)]
    pub async fn cancel_split(&self) -> Result<bool> {
        self.meta().change(|state| state.cancel_split("an operator requested it")).await
    }
}

/// The failed attempts of one split on this node.
#[derive(Default)]
struct Retries {
    pause: Duration,
    full_disk_failures: u32,
}

/// The unsplit shard, which this node leads.
struct Source<'a> {
    node: &'a Node,
    state: &'a ClusterState,
    route: &'a ShardRoute,
    replica: &'a Replica,
}

impl Source<'_> {
    /// Runs one attempt. If it fails, backs off or gives up.
    async fn attempt(&self, retries: &mut Retries) {
        let layout = self.state.layout();
        let effects = layout.split_effects().join("; ");
        logging::info!("splitting the only shard into {layout}: {effects}");
        let Err(error) = Attempt::run(self).await else {
            logging::info!("the shard was split");
            return;
        };
        logging::info!(%error, "an attempt to split the shard failed");

        // While the source is closed, clients are blocked until the next attempt reopens it, so
        // there is no time to query other nodes or to back off.
        let is_closed = || self.replica.state().is_closed();
        if error.reason() == Reason::DiskFull
            || (!is_closed() && self.node.has_split_filled_a_disk(self.state).await)
        {
            retries.full_disk_failures += 1;
            if retries.full_disk_failures >= FULL_DISK_FAILURES_MAX
                && let Err(error) = self.give_up().await
            {
                logging::warn!(%error, "cannot give up the split yet");
            }
        }

        retries.pause = (retries.pause * 2).clamp(POLL_INTERVAL, PAUSE_MAX);
        sleep(if is_closed() { RETRY_PAUSE } else { retries.pause }).await;
    }

    /// Frees the space of the copies, and stops filling the disks.
    async fn give_up(&self) -> Result<()> {
        let can_cancel = || self.node.has_capability(Capability::SplitCancellation);
        if can_cancel() {
            logging::error!(
                "cancelling the split because a disk is full; free disk space, then run `kvstore cluster split`"
            );
            return self.change(|state| state.cancel_split("a disk was full")).await.map(drop);
        }

        Attempt::claim(self).await?.reset().await?;
        logging::error!(
            "discarded the split's copies because a disk is full; retrying in {FULL_DISK_PAUSE:?}, or after `kvstore cluster upgrade`"
        );
        let until = Instant::now() + FULL_DISK_PAUSE;
        while Instant::now() < until && !can_cancel() && !self.replica.state().is_closed() {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Changes the cluster state, unless this split was cancelled. A later split may have a
    /// different layout.
    async fn change<T>(
        &self,
        transition: impl Fn(&mut ClusterState) -> Result<T, TransitionError>,
    ) -> Result<T> {
        let fenced = |state: &mut ClusterState| {
            if state.split_fence() != self.state.split_fence() {
                return Err(TransitionError("the split was cancelled".to_owned()));
            }
            transition(state)
        };
        self.node.meta().change(fenced).await
    }

    /// Returns once this split has been cancelled.
    async fn cancelled(&self) {
        let meta = self.node.meta();
        loop {
            let version = meta.version();
            if meta.state().is_some_and(|state| state.split_fence() > self.state.split_fence()) {
                logging::info!("the split was cancelled");
                return;
            }
            meta.changed(version).await;
        }
    }

    /// Reopens the shard if a cancelled attempt has closed it.
    async fn reopen_after_cancellation(&self) {
        let attempt = self.state.split_fence();
        let patience = self.node.settings().patience();
        if self.replica.state().closed_by().is_some_and(|closer| closer < attempt)
            && let Err(error) = self.route.take_step(Split::Begin { attempt }, patience).await
        {
            logging::warn!(%error, "cannot reopen the shard after the cancelled split; retrying");
        }
    }
}

/// Returns the milliseconds from `start` to `end`; 0 if `end` is not later.
const fn millis_between(start: Timestamp, end: Timestamp) -> u64 {
    end.as_millis().saturating_sub(start.as_millis())
}

/// A row to copy, with the child shards that must receive it.
type NeededRow = (RowDestination, CopiedRow);

/// One attempt to copy the source's rows to the child shards.
struct Attempt<'a> {
    number: u64,
    replica: &'a Replica,
    source: &'a ShardRoute,
    shards: &'a [Arc<ShardRoute>],
    key_groups: Option<KeyGroups>,
    /// The number of `Split::Rows` steps sent to each child shard.
    parts: Vec<u64>,
    /// The time on the source shard's clock from which the TTLs of copied keys are measured; `None`
    /// below cluster version 3.
    origin: Option<Timestamp>,
    /// Timeout for one step, excluding the transfer of its rows.
    step_timeout: Duration,
    /// The size of the next chunk.
    chunk_bytes: usize,
    /// The longest time that a chunk has taken.
    slowest_chunk: Duration,
}

impl<'a> Attempt<'a> {
    /// Obtains the next attempt number.
    async fn claim(source: &Source<'a>) -> Result<Self> {
        let shards = &source.node.routes()[..source.state.shards.len()];
        Ok(Self {
            number: source.change(ClusterState::claim_split).await?,
            replica: source.replica,
            source: source.route,
            shards,
            key_groups: source.state.layout().key_groups,
            parts: vec![0; shards.len()],
            origin: None,
            step_timeout: source.node.settings().patience(),
            chunk_bytes: CHUNK_BYTES_MIN,
            slowest_chunk: Duration::ZERO,
        })
    }

    /// Reopens the source, and discards the rows of the child shards.
    async fn reset(&self) -> Result<()> {
        self.step(self.source, Split::Begin { attempt: self.number }).await?;

        if let Some(catalog) = self.replica.state().indexes() {
            let command = Command::from(IndexCommand::SetCatalog(catalog.definitions()));
            let sent = self.shards.iter();
            try_join_all(sent.map(|it| it.commit_idempotent(command.clone(), self.step_timeout)))
                .await?;
        }

        self.step_all(|| Split::Receive { attempt: self.number }).await
    }

    async fn run(source: &Source<'a>) -> Result<()> {
        let mut attempt = Self::claim(source).await?;
        let node = source.node;
        let Self { number, replica, source, step_timeout: patience, .. } = attempt;

        // Start tracking changes before the first row is read.
        let notes = replica.state().track_changes();
        attempt.reset().await?;
        if node.has_capability(Capability::SplitClock)
            && !injected_bugs::is(Bug::RelativeExpiryAtSplit)
        {
            attempt.origin = Some(replica.now());
            attempt.step_all(|| Split::AlignClock { attempt: number, elapsed_ms: 0 }).await?;
        } else {
            logging::warn!(
                "splitting a shard below cluster version 3: a key that expires during the split may reappear, because the time taken to copy the key extends its TTL"
            );
        }

        let last_round = attempt.pre_copy(&notes).await?;

        // Clients wait while the source is closed, so the last phase has a timeout. The remaining
        // rows were written during the last round, so they take about as long to copy.
        let patience = patience + 2 * last_round.max(attempt.slowest_chunk);
        attempt.step_timeout = patience;
        let last = async {
            attempt.step(source, Split::Close { attempt: number }).await?;
            // Wait until this replica has applied the step that closes the source. It may have to
            // apply entries from another leader first.
            while replica.state().closed_by() != Some(number) {
                sleep(RETRY_PAUSE / 10).await;
            }
            attempt.copy_again(notes.take()?).await?;
            if let Some(origin) = attempt.origin {
                let clock = replica.state().engine().clock();
                let elapsed_ms = millis_between(origin, clock);
                attempt.step_all(|| Split::AlignClock { attempt: number, elapsed_ms }).await?;
            }

            let last_version = replica.state().last_version();
            attempt.step_all(|| Split::Serve { attempt: number, last_version }).await?;
            node.meta().change(|state| state.end_split(number)).await
        };
        timeout(patience, last).await.unwrap_or_else(|_| {
            Err(Error::new(
                Reason::NoQuorum,
                "the shard split did not copy the remaining records to the new shards in time",
            ))
        })
    }

    /// Copies all rows, and then the changed rows until few remain. Returns the duration of the last
    /// round of changed rows.
    async fn pre_copy(&mut self, notes: &TrackingGuard) -> Result<Duration> {
        let mut started = Instant::now();
        self.copy_all(notes).await?;

        let mut last_round = Duration::ZERO;
        for _ in 0..ROUNDS_MAX {
            // Few keys can have large values, unless there was little time to write them.
            if notes.bytes() <= FEW_BYTES && started.elapsed() <= self.step_timeout / 4 {
                break;
            }

            started = Instant::now();
            self.copy_again(notes.take()?).await?;
            last_round = started.elapsed();
        }
        Ok(last_round)
    }

    /// Copies all rows. Also recopies changed rows whenever too many changes have accumulated.
    async fn copy_all(&mut self, notes: &TrackingGuard) -> Result<()> {
        let mut start = Bytes::new();
        loop {
            self.check_leader()?;
            let (rows, next) = blocking(|| without_caching(|| self.read(&start)))?;
            self.send(rows).await?;

            if notes.bytes() > NOTES_BYTES_MAX {
                // Writes outpace the copy, so pause them.
                let _paused = timeout(self.step_timeout, self.source.pause()).await;
                self.copy_again(notes.take()?).await?;
            }

            match next {
                Some(next) => start = next,
                None => return Ok(()),
            }
        }
    }

    /// Copies the current values of `keys`.
    async fn copy_again(&mut self, keys: BTreeSet<Vec<u8>>) -> Result<()> {
        if injected_bugs::is(Bug::CopyOnce) {
            return Ok(());
        }

        let mut keys = keys.into_iter().peekable();
        while keys.peek().is_some() {
            self.check_leader()?;
            let rows = blocking(|| {
                let mut rows = Vec::new();
                let mut bytes = 0;
                while bytes < self.chunk_bytes
                    && rows.len() < CHUNK_ROWS
                    && let Some(key) = keys.next()
                {
                    let row = self.look_up(&key)?;
                    bytes += row.as_ref().map_or(0, |(_, row)| self.weight(row));
                    rows.extend(row);
                }
                Ok::<_, Error>(rows)
            })?;
            self.send(rows).await?;
        }
        Ok(())
    }

    /// Aborts early after a loss of leadership. A deposed replica may lack the newest rows, and its
    /// final steps would be rejected anyway.
    fn check_leader(&self) -> Result<()> {
        if self.replica.is_leader() {
            return Ok(());
        }
        Err(Error::new(Reason::NoLeader, "another node leads the shard now"))
    }

    /// Reads a chunk of rows starting at `start`, and returns the start key of the next chunk.
    fn read(&self, start: &[u8]) -> Result<(Vec<NeededRow>, Option<Bytes>)> {
        self.replica.state().with_engine(|engine: &dyn StorageEngine| {
            let mut rows = Vec::new();
            let mut bytes = 0;
            let mut scan = engine.scan(KeyRange::new(start, None), Direction::Forward)?;
            while let Some(entry) = scan.next()? {
                if bytes >= self.chunk_bytes || rows.len() >= CHUNK_ROWS {
                    return Ok((rows, Some(Bytes::copy_from_slice(entry.key))));
                }
                if entry.key == index_rows::CATALOG {
                    return Ok((rows, Some(Bytes::from_static(&index_rows::END))));
                }

                let row = self.row(entry.key, entry.value, entry.expires_at)?;
                bytes += row.as_ref().map_or(0, |(_, row)| self.weight(row));
                rows.extend(row);
            }
            Ok((rows, None))
        })
    }

    /// Returns the row under `key`, or a deletion if the row no longer exists.
    fn look_up(&self, key: &[u8]) -> Result<Option<NeededRow>> {
        let found = self.replica.state().with_engine(|engine| engine.get(key))?;
        if let Some(entry) = found {
            return self.row(key, &entry.value, entry.expires_at);
        }
        let key = Bytes::copy_from_slice(key);
        Ok(Some((
            needed_by_key(&key, self.key_groups),
            CopiedRow { key, value: None, lives_ms: None },
        )))
    }

    fn row(
        &self,
        key: &[u8],
        value: &[u8],
        expires_at: Option<Timestamp>,
    ) -> Result<Option<NeededRow>> {
        let (needed, value) = copied(key, value, self.key_groups)?;
        if needed == RowDestination::Nowhere {
            return Ok(None);
        }
        let expires_at = expires_at.or_else(|| copied_leases::deadline_of(key, &value));
        let lives_ms = expires_at.map(|at| match self.origin {
            Some(origin) => millis_between(origin, at),
            None => millis_between(self.replica.now(), at).max(1),
        });
        let key = Bytes::copy_from_slice(key);
        Ok(Some((needed, CopiedRow { key, value: Some(value), lives_ms })))
    }

    /// Returns the bytes that `row` counts towards the size of a chunk.
    fn weight(&self, row: &CopiedRow) -> usize {
        let key = row.key.strip_prefix(&[DOCUMENT]);
        row.size_bytes() + key.map_or(0, |key| copy_surcharge(key, &self.source.indexes()))
    }

    /// Sends rows to their destination shards, and waits until they are applied.
    async fn send(&mut self, rows: Vec<NeededRow>) -> Result<()> {
        let chunk_bytes = rows.iter().map(|(_, row)| self.weight(row)).sum();
        let mut of_shards = vec![Vec::new(); self.shards.len()];
        let slices = u32::try_from(self.shards.len()).expect("the shard count fits in a u32");
        for (needed, row) in rows {
            match needed {
                RowDestination::At(hash) => of_shards[slice_of(hash, slices) as usize].push(row),
                RowDestination::Everywhere => {
                    for rows in &mut of_shards {
                        rows.push(row.clone());
                    }
                }
                RowDestination::Nowhere => {}
            }
        }

        let total_bytes = of_shards.iter().flatten().map(CopiedRow::size_bytes).sum();
        let steps = of_shards.into_iter().enumerate().filter(|(_, rows)| !rows.is_empty());
        let steps = steps.map(|(shard, rows)| {
            let number = self.parts[shard];
            self.parts[shard] += 1;
            (&self.shards[shard], Split::Rows { attempt: self.number, number, rows })
        });
        let steps: Vec<_> = steps.collect();

        let started = Instant::now();
        let commits = steps
            .into_iter()
            .map(|(shard, step)| shard.take_concurrent_step(step, self.step_timeout, total_bytes));
        try_join_all(commits).await?;
        self.resize_chunks(chunk_bytes, started.elapsed());
        Ok(())
    }

    /// Sizes the next chunk to take half of a step's timeout, given that `bytes` took `elapsed`.
    fn resize_chunks(&mut self, bytes: usize, elapsed: Duration) {
        let target = self.step_timeout / 2;
        let fitting = bytes as u128 * target.as_micros() / elapsed.as_micros().max(1);
        let limit = CHUNK_BYTES_MAX.min(self.chunk_bytes * CHUNK_GROWTH_MAX);

        self.chunk_bytes = usize::try_from(fitting).unwrap_or(limit).clamp(CHUNK_BYTES_MIN, limit);
        self.slowest_chunk = self.slowest_chunk.max(elapsed);
    }

    async fn step_all(&self, step: impl Fn() -> Split) -> Result<()> {
        try_join_all(self.shards.iter().map(|shard| self.step(shard, step()))).await?;
        Ok(())
    }

    async fn step(&self, shard: &ShardRoute, step: Split) -> Result<()> {
        shard.take_step(step, self.step_timeout).await
    }
}
