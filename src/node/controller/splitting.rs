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
//! 2. The source reopens if an earlier attempt closed it, and the children discard their rows.
//! 3. All rows are copied. The source tracks the keys that change meanwhile, and these are copied
//!    again until few remain.
//! 4. The source **closes**: it rejects writes, and linearizable reads wait. The remaining rows are
//!    copied, and the children open.
//! 5. The meta group retires the source. Each node that learns of this redirects its queued
//!    commands to the children.
//!
//! If a step fails or the leader changes, a new attempt starts from the beginning. Step 4 takes
//! about as long as a few writes, and has a timeout so that clients are not blocked indefinitely.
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
use tokio::time::{sleep, timeout};

use crate::cluster::{ClusterState, Feature, KeyGroups, slice_of};
use crate::command::{CopiedRow, Split};
use crate::error::{Error, Reason, Result};
use crate::injected_bugs::{self, Bug};
use crate::node::{Node, ShardRoute};
use crate::raft::blocking::blocking;
use crate::raft::replica::{RETRY_PAUSE, Replica};
use crate::raft::state::changes::TrackingGuard;
use crate::state_machine::copied_leases;
use crate::state_machine::split::{RowDestination, copied, needed_by_key};
use crate::storage::{Direction, KeyRange, StorageEngine};
use crate::util::time::Timestamp;

/// The polling interval, and the initial backoff after a failed attempt. The backoff doubles each
/// time.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Longest pause between two attempts.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Bytes of rows that are read at a time.
const CHUNK_BYTES: usize = 1 << 20;

/// If the set of keys that changed during the copy exceeds this many bytes, writes pause until the
/// copy has caught up.
const NOTES_BYTES_MAX: usize = 8 << 20;

/// Once the set of keys that must be copied again has shrunk to this many bytes, the source shard
/// stops accepting writes so that the split can finish.
const FEW_BYTES: usize = 64 << 10;

/// Maximum number of passes that copy changed keys again. After that, the source shard stops
/// accepting writes regardless of how many changed keys remain.
const ROUNDS_MAX: usize = 20;

/// Splits the cluster's only shard once a split is due, if this node leads that shard.
pub(crate) async fn split(node: Arc<Node>) {
    let mut pause = POLL_INTERVAL;
    loop {
        let version = node.meta().version();
        if let Some(state) = node.meta().state() {
            if state.whole.is_none() {
                return;
            }
            let source = node.routes().get(state.unsplit_id().0 as usize);
            let replica = source.and_then(|source| source.local_replica());
            if let (Some(source), Some(replica)) = (source, replica)
                && state.is_splitting()
                && replica.is_leader()
                // A restore that is in progress must finish first.
                && !replica.state().is_receiving()
            {
                let shards = &node.routes()[..state.shards.len()];
                let layout = state.layout();
                let effects = layout.split_effects().join("; ");
                tracing::info!("splitting the only shard into {layout}: {effects}");
                if let Err(error) =
                    Attempt::run(&node, &replica, source, shards, layout.key_groups).await
                {
                    tracing::info!(%error, "shard split failed; retrying");
                    // Retry quickly if the source shard is closed to writes, because clients are
                    // blocked until the next split attempt reopens the shard.
                    sleep(if replica.state().is_closed() { RETRY_PAUSE } else { pause }).await;
                    pause = PAUSE_MAX.min(pause * 2);
                    continue;
                }
                tracing::info!("the shard was split");
            }
        }
        let _ = timeout(POLL_INTERVAL, node.meta().changed(version)).await;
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
    /// Timeout for one step.
    step_timeout: Duration,
}

impl<'a> Attempt<'a> {
    async fn run(
        node: &Node,
        replica: &'a Replica,
        source: &'a ShardRoute,
        shards: &'a [Arc<ShardRoute>],
        key_groups: Option<KeyGroups>,
    ) -> Result<()> {
        let number = node.meta().change(ClusterState::claim_split).await?;
        let patience = node.settings().patience();
        let parts = vec![0; shards.len()];
        let mut attempt = Self {
            number,
            replica,
            source,
            shards,
            key_groups,
            parts,
            origin: None,
            step_timeout: patience,
        };
        // Start tracking changes before the first row is read.
        let notes = replica.state().track_changes();
        attempt.step(source, Split::Begin { attempt: number }).await?;
        attempt.step_all(|| Split::Receive { attempt: number }).await?;
        if node.allows(Feature::SplitClock) && !injected_bugs::is(Bug::RelativeExpiryAtSplit) {
            attempt.origin = Some(replica.now());
            attempt.step_all(|| Split::AlignClock { attempt: number, elapsed_ms: 0 }).await?;
        } else {
            tracing::warn!(
                "splitting a shard below cluster version 3: a key that expires during the split may reappear, because the time taken to copy the key extends its TTL"
            );
        }
        attempt.copy_all(&notes).await?;
        for _ in 0..ROUNDS_MAX {
            if notes.bytes() <= FEW_BYTES {
                break;
            }
            attempt.copy_again(notes.take()?).await?;
        }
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

    /// Copies all rows. Also recopies changed rows whenever too many changes have accumulated.
    async fn copy_all(&mut self, notes: &TrackingGuard) -> Result<()> {
        let mut start = Bytes::new();
        loop {
            self.check_leader()?;
            let (rows, next) = blocking(|| self.read(&start))?;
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
                let (mut rows, mut bytes) = (Vec::new(), 0);
                while bytes < CHUNK_BYTES
                    && let Some(key) = keys.next()
                {
                    let row = self.look_up(&key)?;
                    bytes += row.as_ref().map_or(0, |(_, row)| row.size_bytes());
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
            let (mut rows, mut bytes) = (Vec::new(), 0);
            let mut scan = engine.scan(KeyRange::new(start, None), Direction::Forward)?;
            while let Some(entry) = scan.next()? {
                if bytes >= CHUNK_BYTES {
                    return Ok((rows, Some(Bytes::copy_from_slice(entry.key))));
                }
                let row = self.row(entry.key, entry.value, entry.expires_at)?;
                bytes += row.as_ref().map_or(0, |(_, row)| row.size_bytes());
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

    /// Sends rows to their destination shards, and waits until they are applied.
    async fn send(&mut self, rows: Vec<NeededRow>) -> Result<()> {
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
        let steps = of_shards.into_iter().enumerate().filter(|(_, rows)| !rows.is_empty());
        let steps = steps.map(|(shard, rows)| {
            let number = self.parts[shard];
            self.parts[shard] += 1;
            (&self.shards[shard], Split::Rows { attempt: self.number, number, rows })
        });
        let steps: Vec<_> = steps.collect();
        try_join_all(steps.into_iter().map(|(shard, step)| self.step(shard, step))).await?;
        Ok(())
    }

    async fn step_all(&self, step: impl Fn() -> Split) -> Result<()> {
        try_join_all(self.shards.iter().map(|shard| self.step(shard, step()))).await?;
        Ok(())
    }

    async fn step(&self, shard: &ShardRoute, step: Split) -> Result<()> {
        shard.take_step(step, self.step_timeout).await
    }
}
