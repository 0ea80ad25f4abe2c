//! One write barrier per shard, which concurrent snapshots and backups share.
//!
//! A **pause** begins when its first **holder**, a snapshot or backup, needs the barrier. It ends
//! when its last holder releases the barrier, or after [`PAUSE_MAX`], even if a coordinator has
//! failed. Joining a pause is as safe as beginning one, because a consistent cut only requires that
//! the leader accepts no new write between its acknowledgement and the release
//! (`backup/consistent_cut.rs`).
//!
//! # Pacing
//!
//! Each leader limits the time for which its writes are paused with a [`PauseBudget`]. A
//! coordinator must never wait for one shard's budget while it has paused other shards, because
//! that would prolong their pauses and exhaust their budgets too. A coordinator therefore first
//! pauses shard 0 of the current layout, called the **gate**, and then all other shards:
//!
//! * The gate's leader delays a request until its budget allows a pause, and then admits all
//!   waiting requests together. The gate is paused first, so pacing the gate paces every shard.
//! * Other leaders never delay a request. They reject a snapshot with OVERLOADED if their budget's
//!   limit is exceeded.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use kvstore_core::error::{Error, Reason, Result};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::{CancellationToken, DropGuard};
use uuid::Uuid;

use super::ShardRoute;
use super::pause_budget::{COOLDOWN_MAX, PauseBudget};
use super::write_barrier::{WriteBarrier, not_led};
use crate::raft::types::{LeaderId, spawn};

/// Maximum duration of one write pause, regardless of how many snapshots and backups share it.
pub const PAUSE_MAX: Duration = Duration::from_millis(500);

/// What a leader does with a request to pause writes if the rate limit for pauses is exceeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    /// Waits until the rate limit allows a pause. Used only for requests that pause shard 0
    /// (the gate) and no other shard.
    Wait,
    /// Rejects the request if it would start a pause while the hard limit on pause time is
    /// exceeded.
    Reject,
    /// Pauses writes regardless of the rate limit, but still counts the pause against that limit.
    /// Used for backups that have already paused shard 0, because a backup that is rejected
    /// repeatedly fails.
    Force,
}

/// A shard's write barrier, shared by snapshots and backups. Tracks the current write pause, the
/// requests that are waiting to pause writes, and the rate limit for pauses.
#[derive(Default)]
pub struct SharedBarrier {
    state: Mutex<BarrierState>,
}

#[derive(Default)]
struct BarrierState {
    /// The ids of the requests that are waiting to pause writes. Calling `release` with one of
    /// these ids cancels that request.
    waiting: BTreeSet<Uuid>,
    pause: Option<Pause>,
    /// The number of pauses so far.
    pauses: u64,
    /// The ids of the snapshots and backups that shared the last interrupted write pause. A delayed
    /// duplicate request with one of these ids must not pause writes again, because writes have
    /// been applied in the meantime.
    interrupted: BTreeSet<Uuid>,
    budget: PauseBudget,
}

struct Pause {
    since: Instant,
    holders: BTreeSet<Uuid>,
    /// The write barrier; `None` until it has been raised.
    barrier: Option<WriteBarrier>,
    /// Wakes the waiting requests: this token is cancelled once writes are blocked, or when the
    /// pause ends.
    settled: CancellationToken,
    /// Dropping this guard cancels the background task that raises the write barrier and enforces
    /// its timeout.
    _ended: DropGuard,
}

/// Pauses writes to the shards of `routes` for the snapshot or backup `id`. If the call fails or is
/// cancelled, all barriers that it acquired are released.
///
/// # Errors
///
/// NO_LEADER if this node does not lead one of the shards. OVERLOADED, with a retry delay, if a
/// budget is exhausted. NO_QUORUM if a barrier is not raised in time.
pub async fn pause_writes(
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
        barrier.wait_for_admission(route, admission, deadline).await?;

        // Fail if leadership changed during the wait, because the coordinator may already hold a
        // write barrier for this shard on the other leader.
        if leader_term(route)? != term {
            return Err(not_led(route.id()));
        }

        let settled = barrier.join(route, id)?;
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
    /// True if writes are blocked and the snapshot or backup `id` is a holder of the barrier.
    pub fn is_held_by(&self, id: Uuid) -> bool {
        let is_held = |pause: &Pause| pause.barrier.is_some() && pause.holders.contains(&id);
        self.state.lock().pause.as_ref().is_some_and(is_held)
    }

    /// Releases the write barrier for the snapshot or backup `id`, or cancels its pending request.
    /// Returns true if `id` held the barrier until now, and no other node has led the shard since
    /// the barrier was raised.
    pub fn release(&self, id: Uuid) -> bool {
        let mut state = self.state.lock();
        state.waiting.remove(&id);
        let Some(pause) = &mut state.pause else { return false };
        let was_held = pause.holders.remove(&id)
            && pause.barrier.as_ref().is_some_and(WriteBarrier::still_leads);
        if pause.holders.is_empty() {
            state.end_pause();
        }
        was_held
    }

    #[cfg(any(test, feature = "simulation"))]
    pub fn is_paused(&self) -> bool {
        self.state.lock().pause.is_some()
    }

    async fn wait_for_admission(
        &self,
        route: &ShardRoute,
        admission: Admission,
        deadline: Instant,
    ) -> Result<()> {
        match admission {
            Admission::Force => Ok(()),
            Admission::Reject => {
                let state = self.state.lock();
                let wait = state.budget.limit_wait(Instant::now());
                let may_pause = wait.is_zero() || state.pause.is_some();
                if may_pause { Ok(()) } else { Err(over_budget(route, wait)) }
            }
            Admission::Wait => {
                let arrived = Instant::now();
                loop {
                    let wait = self.state.lock().gate_wait(arrived);
                    if wait.is_zero() {
                        return Ok(());
                    }
                    if Instant::now() + wait >= deadline {
                        // Suggest that the caller retry after half of the rate limiter's delay. A
                        // retry after the full delay would arrive just too late to share the next
                        // write pause.
                        return Err(over_budget(route, wait / 2));
                    }
                    sleep(wait).await;
                }
            }
        }
    }

    /// Adds the snapshot or backup `id` to the current write pause, or begins a new pause. Returns
    /// a token that is cancelled once writes are blocked or the pause ends.
    fn join(&self, route: &Arc<ShardRoute>, id: Uuid) -> Result<CancellationToken> {
        let mut state = self.state.lock();
        let barrier = state.pause.as_ref().and_then(|pause| pause.barrier.as_ref());
        if barrier.is_some_and(|barrier| !barrier.still_leads()) {
            state.end_pause();
        }

        let is_holder = state.pause.as_ref().is_some_and(|pause| pause.holders.contains(&id));
        if !(state.waiting.remove(&id) || is_holder) || state.interrupted.contains(&id) {
            return Err(not_paused(route));
        }

        if let Some(pause) = &mut state.pause {
            pause.holders.insert(id);
            return Ok(pause.settled.clone());
        }

        let since = Instant::now();
        let ended = CancellationToken::new();
        let settled = ended.child_token();
        state.pauses += 1;
        state.pause = Some(Pause {
            since,
            holders: BTreeSet::from([id]),
            barrier: None,
            settled: settled.clone(),
            _ended: ended.clone().drop_guard(),
        });
        let task = PauseTask { route: Arc::clone(route), number: state.pauses };

        // Unlock before spawning, because a runtime that is shutting down drops the task
        // immediately, and the task's destructor takes the same lock.
        drop(state);
        spawn(async move {
            let _ = ended.run_until_cancelled(timeout_at(since + PAUSE_MAX, task.run())).await;
        });
        Ok(settled)
    }
}

impl BarrierState {
    /// Returns how much longer a request to pause shard 0 must wait for the rate limit, assuming
    /// that any current pause ends now. `arrived` is when the request began to wait.
    fn gate_wait(&self, arrived: Instant) -> Duration {
        let now = Instant::now();
        let mut budget = self.budget;
        match &self.pause {
            // Another request started the current pause while this request was waiting, so this
            // request can share the pause immediately.
            Some(pause) if pause.since >= arrived => return Duration::ZERO,
            Some(pause) => budget.charge(pause.since, now),
            None => {}
        }

        // Cap the delay that the soft rate limit imposes at `COOLDOWN_MAX`. Otherwise other
        // requests, which pause writes without waiting for the rate limit, could starve this
        // request.
        let cooldown_left = (arrived + COOLDOWN_MAX).saturating_duration_since(now);
        budget.wait(now).min(cooldown_left).max(budget.limit_wait(now))
    }

    /// Resumes writes, and counts the duration of the pause against the rate limit.
    fn end_pause(&mut self) {
        let Some(pause) = self.pause.take() else { return };
        self.budget.charge(pause.since, Instant::now());
        if !pause.holders.is_empty() {
            self.interrupted = pause.holders;
        }
    }
}

/// The background task that raises the write barrier for one pause. Dropping the task ends that
/// pause, so writes resume.
struct PauseTask {
    route: Arc<ShardRoute>,
    number: u64,
}

impl PauseTask {
    /// Raises the write barrier and then waits until the task is cancelled. Returns only if the
    /// barrier cannot be raised.
    async fn run(&self) {
        let Ok(barrier) = WriteBarrier::raise(&self.route).await else { return };
        {
            let mut state = self.route.barrier().state.lock();
            let is_current = state.pauses == self.number;
            let Some(pause) = state.pause.as_mut().filter(|_| is_current) else { return };
            pause.barrier = Some(barrier);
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

/// Releases the write barriers of a snapshot or backup if [`pause_writes`] fails or is cancelled.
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
    // Suggest at least 1 ms, because peer messages encode the retry delay in milliseconds, and zero
    // means that no delay was suggested.
    Error::overloaded(message, wait.max(Duration::from_millis(1)))
}

fn not_paused(route: &ShardRoute) -> Error {
    let message = format!(
        "{}: cannot pause writes for a snapshot or backup, because in-flight writes timed out or the leader changed",
        route.id()
    );
    Error::new(Reason::NoQuorum, message)
}
