//! One write barrier per shard, which concurrent snapshots and backups share.
//!
//! A **pause** begins when its first **holder**, a snapshot or backup, needs the barrier. It ends
//! when its last holder releases the barrier, or after [`PAUSE_MAX`], even if a coordinator has
//! failed. Joining a pause is as safe as beginning one, because a consistent cut only requires that
//! the leader proposes nothing between its acknowledgement and the release
//! (`backup/consistent_cut.rs`).
//!
//! # Pacing
//!
//! Each leader charges its pauses to a [`PauseBudget`]. A coordinator must never wait for one
//! shard's budget while it has paused other shards, because that would prolong their pauses and
//! exhaust their budgets too. So it first pauses shard 0, the **gate**, and then all other shards:
//!
//! * The gate's leader delays a request until its budget allows a pause, and then admits all
//!   waiting requests together. The gate is paused first, so pacing the gate paces every shard.
//! * Other leaders never delay a request. They reject a snapshot with OVERLOADED if their budget's
//!   limit is exceeded, for example because a coordinator of release 0.2.0 bypasses the gate.
//!
//! # Mixed clusters
//!
//! The barriers of release 0.2.0 are exclusive, so two coordinators could each hold a barrier that
//! the other needs. Until the cluster version rules out such nodes, the gate admits one holder at a
//! time, which prevents this deadlock among the coordinators that use the gate.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::try_join_all;
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::{CancellationToken, DropGuard};
use uuid::Uuid;

use super::ShardRoute;
use super::pause_budget::{COOLDOWN_MAX, PauseBudget};
use super::write_barrier::{WriteBarrier, hold, not_led};
use crate::error::{Error, Reason, Result};
use crate::raft::types::{LeaderId, spawn};
use crate::types::ShardId;

/// Maximum duration of a pause, however many holders join it.
pub(crate) const PAUSE_MAX: Duration = Duration::from_millis(500);

/// The shard that coordinators pause first.
pub(crate) const GATE: ShardId = ShardId(0);

/// How a leader applies its budget to a request for a pause.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    /// Waits until the budget allows a pause. Only for a request that names nothing but the gate.
    Wait,
    /// Fails if the budget's limit is exceeded.
    Reject,
    /// Pauses regardless of the budget, and charges the pause. For backups that have passed the
    /// gate, because a backup that is rejected repeatedly falls back to an inconsistent copy.
    Force,
}

/// A shard's current pause, the requests that wait for one, and its budget.
#[derive(Default)]
pub(crate) struct SharedBarrier {
    state: Mutex<BarrierState>,
    /// Serializes the gate's holders in a mixed cluster.
    turn: Arc<tokio::sync::Mutex<()>>,
    is_mixed: AtomicBool,
}

#[derive(Default)]
struct BarrierState {
    /// Requests that have not been admitted yet. Releasing one cancels it.
    waiting: BTreeSet<Uuid>,
    pause: Option<Pause>,
    /// The number of pauses so far.
    pauses: u64,
    /// The holders of the last pause that was cut short. A delayed duplicate of their request must
    /// not raise the barrier again, because writes were applied in between.
    interrupted: BTreeSet<Uuid>,
    budget: PauseBudget,
}

type Turn = Option<OwnedMutexGuard<()>>;

struct Pause {
    since: Instant,
    holders: BTreeMap<Uuid, Turn>,
    /// `None` until the in-flight writes are applied.
    barrier: Option<WriteBarrier>,
    /// Cancelled when the barrier is raised or the pause ends.
    settled: CancellationToken,
    /// Stops the pause's task.
    _ended: DropGuard,
}

/// Pauses the writes of `routes` for the holder `id`, and waits until their in-flight writes are
/// applied. If the call fails or is cancelled, the holder keeps none of these barriers.
///
/// # Errors
///
/// NO_LEADER if this node does not lead one of the shards. OVERLOADED, with a retry delay, if a
/// budget is exhausted. NO_QUORUM if the in-flight writes are not applied in time.
pub(crate) async fn pause_writes(
    routes: &[Arc<ShardRoute>],
    id: Uuid,
    admission: Admission,
    deadline: Instant,
) -> Result<()> {
    let terms = routes.iter().map(|route| leader_term(route)).collect::<Result<Vec<_>>>()?;
    let mut guard = ReleaseGuard { routes, id };
    let paused = routes.iter().zip(terms).map(async |(route, term)| {
        let barrier = route.barrier();
        barrier.state.lock().waiting.insert(id);
        let turn = barrier.wait_for_admission(route, admission, deadline).await?;
        // If another node has led the shard meanwhile, the coordinator may have its barrier.
        if leader_term(route)? != term {
            return Err(not_led(route.id()));
        }
        let settled = barrier.join(route, id, turn)?;
        if timeout_at(deadline, settled.cancelled()).await.is_ok() && barrier.is_held_by(id) {
            return Ok(());
        }
        Err(not_paused(route))
    });
    try_join_all(paused).await?;
    guard.routes = &[];
    Ok(())
}

impl SharedBarrier {
    /// True if the barrier is raised and `id` holds it.
    pub(crate) fn is_held_by(&self, id: Uuid) -> bool {
        let is_held = |pause: &Pause| pause.barrier.is_some() && pause.holders.contains_key(&id);
        self.state.lock().pause.as_ref().is_some_and(is_held)
    }

    /// Releases the barrier for `id`, or cancels its request. Returns true if `id` held the barrier
    /// until now, and no other node has led the shard since the barrier was raised.
    pub(crate) fn release(&self, id: Uuid) -> bool {
        let mut state = self.state.lock();
        state.waiting.remove(&id);
        let Some(pause) = &mut state.pause else { return false };
        let was_held = pause.holders.remove(&id).is_some()
            && pause.barrier.as_ref().is_some_and(WriteBarrier::still_leads);
        if pause.holders.is_empty() {
            state.end_pause();
        }
        was_held
    }

    /// True if the cluster may contain nodes whose barriers are exclusive.
    pub(crate) fn is_mixed(&self) -> bool {
        self.is_mixed.load(Ordering::Relaxed)
    }

    /// Sets [`Self::is_mixed`]. An outdated value can cause timeouts, but no inconsistency.
    pub(super) fn set_mixed(&self, is_mixed: bool) {
        self.is_mixed.store(is_mixed, Ordering::Relaxed);
    }

    #[cfg(test)]
    pub(crate) fn is_paused(&self) -> bool {
        self.state.lock().pause.is_some()
    }

    async fn wait_for_admission(
        &self,
        route: &ShardRoute,
        admission: Admission,
        deadline: Instant,
    ) -> Result<Turn> {
        match admission {
            Admission::Force => Ok(None),
            Admission::Reject => {
                let state = self.state.lock();
                let wait = state.budget.limit_wait(Instant::now());
                let may_pause = wait.is_zero() || state.pause.is_some();
                if may_pause { Ok(None) } else { Err(over_budget(route, wait)) }
            }
            Admission::Wait => {
                let mut turn = None;
                if self.is_mixed() {
                    let locked = timeout_at(deadline, Arc::clone(&self.turn).lock_owned()).await;
                    turn = Some(locked.map_err(|_| over_budget(route, COOLDOWN_MAX))?);
                }
                let arrived = Instant::now();
                loop {
                    let wait = self.state.lock().gate_wait(arrived);
                    if wait.is_zero() {
                        return Ok(turn);
                    }
                    if Instant::now() + wait >= deadline {
                        // Ask for an early retry, because a request that returns only when the
                        // budget allows a pause would just miss that pause.
                        return Err(over_budget(route, wait / 2));
                    }
                    sleep(wait).await;
                }
            }
        }
    }

    /// Adds `id` to the current pause, or begins a pause. Returns the pause's `settled` token.
    fn join(&self, route: &Arc<ShardRoute>, id: Uuid, turn: Turn) -> Result<CancellationToken> {
        let mut state = self.state.lock();
        let barrier = state.pause.as_ref().and_then(|pause| pause.barrier.as_ref());
        if barrier.is_some_and(|barrier| !barrier.still_leads()) {
            state.end_pause();
        }
        let is_holder = state.pause.as_ref().is_some_and(|pause| pause.holders.contains_key(&id));
        if !(state.waiting.remove(&id) || is_holder) || state.interrupted.contains(&id) {
            return Err(not_paused(route));
        }
        if let Some(pause) = &mut state.pause {
            pause.holders.entry(id).or_insert(turn);
            return Ok(pause.settled.clone());
        }
        let (since, ended) = (Instant::now(), CancellationToken::new());
        let settled = ended.child_token();
        state.pauses += 1;
        state.pause = Some(Pause {
            since,
            holders: BTreeMap::from([(id, turn)]),
            barrier: None,
            settled: settled.clone(),
            _ended: ended.clone().drop_guard(),
        });
        let task = PauseTask { route: Arc::clone(route), number: state.pauses };
        // Unlock first, because a runtime that is shutting down drops the task immediately.
        drop(state);
        spawn(async move {
            let _ = ended.run_until_cancelled(timeout_at(since + PAUSE_MAX, task.run())).await;
        });
        Ok(settled)
    }
}

impl BarrierState {
    /// Returns how much longer a request that `arrived` at the gate must wait, assuming that the
    /// current pause ends now.
    fn gate_wait(&self, arrived: Instant) -> Duration {
        let (now, mut budget) = (Instant::now(), self.budget);
        match &self.pause {
            // The request has waited for this pause, and another request was admitted first.
            Some(pause) if pause.since >= arrived => return Duration::ZERO,
            Some(pause) => budget.charge(pause.since, now),
            None => {}
        }
        // Cap the wait for the target, because pauses that bypass the gate could extend it forever.
        let cooldown_left = (arrived + COOLDOWN_MAX).saturating_duration_since(now);
        budget.wait(now).min(cooldown_left).max(budget.limit_wait(now))
    }

    /// Resumes writes, and charges the pause to the budget.
    fn end_pause(&mut self) {
        let Some(pause) = self.pause.take() else { return };
        self.budget.charge(pause.since, Instant::now());
        if !pause.holders.is_empty() {
            self.interrupted = pause.holders.into_keys().collect();
        }
    }
}

/// Raises the barrier of one pause. Dropping the task ends that pause.
struct PauseTask {
    route: Arc<ShardRoute>,
    number: u64,
}

impl PauseTask {
    /// Returns only if the barrier cannot be raised.
    async fn run(&self) {
        let Ok(mut barriers) = hold(std::slice::from_ref(&self.route)).await else { return };
        {
            let mut state = self.route.barrier().state.lock();
            let is_current = state.pauses == self.number;
            let Some(pause) = state.pause.as_mut().filter(|_| is_current) else { return };
            pause.barrier = barriers.pop();
            pause.settled.cancel();
        }
        std::future::pending::<()>().await;
    }
}

impl Drop for PauseTask {
    fn drop(&mut self) {
        let mut state = self.route.barrier().state.lock();
        if state.pauses == self.number {
            state.end_pause();
        }
    }
}

/// Releases a holder's barriers if [`pause_writes`] does not complete.
struct ReleaseGuard<'a> {
    routes: &'a [Arc<ShardRoute>],
    id: Uuid,
}

impl Drop for ReleaseGuard<'_> {
    fn drop(&mut self) {
        for route in self.routes {
            route.barrier().release(self.id);
        }
    }
}

fn leader_term(route: &ShardRoute) -> Result<LeaderId> {
    let term = route.local_replica().and_then(|replica| replica.leader_term());
    term.ok_or_else(|| not_led(route.id()))
}

fn over_budget(route: &ShardRoute, wait: Duration) -> Error {
    let message = format!(
        "{}: other snapshots and backups have used up the time for which writes may pause; retry later",
        route.id()
    );
    // Peers encode the delay in milliseconds, where zero means that there is none.
    Error::overloaded(message, wait.max(Duration::from_millis(1)))
}

fn not_paused(route: &ShardRoute) -> Error {
    let message = format!(
        "{}: cannot pause writes for a snapshot or backup, because in-flight writes timed out or the leader changed",
        route.id()
    );
    Error::new(Reason::NoQuorum, message)
}
