//! Keeps the shards' history clocks close to real time, and closes past times for reading.
//!
//! | Fault | Remedy |
//! |---|---|
//! | One node's wall clock is wrong. | The node dates writes by the time of the majority (`node/cluster_time.rs`). |
//! | A history clock is ahead anyway, for example on a single node. | Its leader begins a new epoch. |
//! | That epoch began on a slow clock, which was then corrected. | The leader revokes the setback. |
//! | The shard's clock has missed some time, so an expiry would be dated too early. | The leader reports the time. |

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use kvstore_core::cluster::ClusterState;
use kvstore_core::cluster::history_time::{TimeRecords, epoch_of, wall_of};
use kvstore_core::command::{KeyHistoryCommand, Outcome};
use kvstore_core::error::Result;
use kvstore_core::types::ShardId;
use kvstore_storage::util::time::Timestamp;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::KeyHistory;
use crate::injected_bugs::{self, Bug};
use crate::node::Node;
use crate::router::catalogs::{STEP_TIMEOUT, shard_deadline};
use crate::router::shard_map::ShardMap;
use crate::router::{Router, rejection_error, wait};
use crate::shard::Shard;
use crate::shard::key_history::query::{VersionPage, VersionQuery};

/// How far a history clock may be ahead of a node's time, in milliseconds. Healthy clocks differ less.
pub const AHEAD_MAX_MS: u64 = 2_000;

/// The error up to which a shard's estimate of the wall time is left alone, in milliseconds.
const ESTIMATE_ERROR_MAX_MS: u64 = 1_000;

/// How long a clock must look wrong before the epochs change. By then, a node that has just started
/// has measured the clocks of its peers.
const FAULT_DURATION_MIN: Duration = Duration::from_secs(5);

/// What a leader must do about its shard's history clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ClockRepair {
    ReportTime,
    BeginEpoch,
    RevokeSetback { jump_ms: u64 },
}

/// When this node first saw that the clock of a shard needs a change of the epochs.
#[derive(Default)]
pub(super) struct ClockFaults(Mutex<BTreeMap<ShardId, Instant>>);

impl ClockFaults {
    /// Returns the repair that is due in `shard`.
    pub(super) fn due_repair(
        &self,
        shard: &Shard,
        times: &TimeRecords,
        now: Timestamp,
    ) -> Option<ClockRepair> {
        let repair = diagnose(shard, times, now);
        let mut faults = self.0.lock();
        if repair.is_none_or(|repair| repair == ClockRepair::ReportTime) {
            faults.remove(&shard.id());
            return repair;
        }

        let since = faults.entry(shard.id()).or_insert_with(Instant::now);
        repair.filter(|_| since.elapsed() >= FAULT_DURATION_MIN)
    }

    /// Forgets the shards that are not in the sorted list `led`.
    pub(super) fn prune(&self, led: &[ShardId]) {
        self.0.lock().retain(|shard, _| led.binary_search(shard).is_ok());
    }
}

fn diagnose(shard: &Shard, times: &TimeRecords, now: Timestamp) -> Option<ClockRepair> {
    let epoch = times.current_epoch()?;
    let replica = shard.open_leader()?;
    let clock = replica.state().history_clock().unwrap_or_default();

    let estimate = clock.wall_time_at(replica.now());
    let is_accurate =
        |it: Timestamp| it.as_millis().abs_diff(now.as_millis()) <= ESTIMATE_ERROR_MAX_MS;
    let is_ahead = epoch_of(clock.time) > epoch.number
        || wall_of(clock.time).as_millis() > now.as_millis().saturating_add(AHEAD_MAX_MS);

    // Only a jump over the whole setback shows that the earlier times were right.
    let setback_ms = epoch.previous_end_ms.saturating_sub(epoch.start_ms);
    let jump_ms = u64::try_from(clock.forward_jump_ms()).unwrap_or(0);
    let is_reverted =
        setback_ms > 0 && jump_ms > AHEAD_MAX_MS && jump_ms + AHEAD_MAX_MS >= setback_ms;

    if epoch_of(clock.time) < epoch.number {
        Some(ClockRepair::ReportTime)
    } else if is_ahead && !injected_bugs::is(Bug::FrozenHistoryClock) {
        Some(ClockRepair::BeginEpoch)
    } else if !estimate.is_some_and(is_accurate) {
        Some(ClockRepair::ReportTime)
    } else {
        is_reverted.then_some(ClockRepair::RevokeSetback { jump_ms })
    }
}

/// Performs `repair` for `shard`, unless the epochs have changed since `seen` was read.
pub(super) async fn repair(
    router: &Router,
    node: &Node,
    shard: &Shard,
    repair: ClockRepair,
    seen: TimeRecords,
) -> Result<()> {
    let deadline = Instant::now() + STEP_TIMEOUT;
    let now = node.clock.cluster_time();
    let mut latest = advance_clock(shard, seen.time_of(now), deadline).await?;
    if repair == ClockRepair::ReportTime {
        return Ok(());
    }

    // An unavailable shard must not keep the history of the other shards frozen.
    let (history, time) = (router.key_history(), seen.time_of(now));
    let clocks = history.advance_clocks(router.slices(), time, shard_deadline(deadline)).await;
    latest = clocks.into_iter().flatten().fold(latest, Timestamp::max);

    let change = |times: &mut TimeRecords| match repair {
        _ if times.current_epoch() != seen.current_epoch() => {}
        ClockRepair::RevokeSetback { jump_ms } => times.revoke_setback(jump_ms),
        _ => times.begin_epoch(node.clock.cluster_time().as_millis(), latest),
    };
    let transition = |state: &mut ClusterState| {
        let generation = state.key_history().generation;
        state.change_history_times(&change);
        Ok(state.key_history().generation > generation)
    };

    if node.meta().change(transition).await? {
        tracing::warn!(
            ?repair,
            "a wall clock was wrong, so the key history now dates the changes of that period at its end; check the time synchronization of all nodes"
        );
    }
    Ok(())
}

/// Reports the history time `time` to `shard`, and returns the shard's history clock.
async fn advance_clock(shard: &Shard, time: Timestamp, deadline: Instant) -> Result<Timestamp> {
    let ticket = shard.propose_command(KeyHistoryCommand::AdvanceClock(time).into())?;
    match wait(ticket, deadline).await? {
        Outcome::HistoryTime(time) => Ok(time),
        other => Err(rejection_error(other, None)),
    }
}

impl KeyHistory<'_> {
    async fn advance_clocks(
        self,
        slices: ShardMap,
        time: Timestamp,
        deadline: Instant,
    ) -> Vec<Result<Timestamp>> {
        let shards = self.router.shards_of(slices);
        join_all(shards.iter().map(|shard| advance_clock(shard, time, deadline))).await
    }

    /// Raises the history clocks of a layout to the history time `now`, and returns the latest clock.
    async fn synchronize_layout(
        self,
        slices: ShardMap,
        now: Timestamp,
        deadline: Instant,
    ) -> Result<Timestamp> {
        let mut clocks = self.advance_clocks(slices, now, deadline).await.into_iter();
        clocks.try_fold(now, |latest, clock| Ok(latest.max(clock?)))
    }

    /// Raises all history clocks to the history time `now`, and returns the latest clock.
    pub(super) async fn synchronize_clocks(
        self,
        now: Timestamp,
        deadline: Instant,
    ) -> Result<Timestamp> {
        self.router.across_switches(|slices| self.synchronize_layout(slices, now, deadline)).await
    }

    /// Reads a page of the state at `cut`, after ensuring that every later change is dated after `cut`,
    /// like a closed timestamp in CockroachDB. Otherwise a write that is waiting for a lock could still
    /// alter the state of that time. `now` is the current history time.
    ///
    /// # Errors
    ///
    /// The error of an unavailable shard, because any shard can be the primary of a transaction.
    pub async fn read_closed(
        self,
        query: &VersionQuery,
        cut: Timestamp,
        now: Timestamp,
        deadline: Instant,
    ) -> Result<VersionPage> {
        debug_assert!(cut < now, "closing a future time would date writes in the future");

        // A report from the future belongs to a wrong clock, or to epochs that a restore has replaced.
        let closed_at = Timestamp::from_millis(self.closed_at.load(Ordering::Relaxed));
        if cut < closed_at && closed_at <= now || injected_bugs::is(Bug::UnclosedPastRead) {
            return self.read_versions(query, deadline).await;
        }

        // A source of a resharding also accepts the time after its clock was passed on to the targets.
        // Only a later read of the same layout shows that the source was still open.
        let first = self.router.slices();
        let close_and_read = |slices| async move {
            if slices == first || !injected_bugs::is(Bug::ClosedInRetiredLayout) {
                self.synchronize_layout(slices, now, deadline).await?;
            }
            self.gather_versions(slices, query.clone(), deadline).await
        };
        let pages = Box::pin(self.router.across_switches(close_and_read)).await?;

        self.closed_at.store(now.as_millis(), Ordering::Relaxed);
        Ok(VersionPage::merge(pages, query))
    }
}
