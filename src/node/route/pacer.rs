//! Batches writes across Raft groups, in the manner of Nagle's algorithm.
//!
//! A log entry, a socket write and a sync each cost more than several puts. If every route sent its
//! commands as they arrived, 16 shards would pay these costs 16 times as often as one shard. The
//! routes whose leaders are on the same node therefore send in common **rounds**, so that their
//! entries are larger, and share messages and syncs.
//!
//! A round starts as soon as the previous round has completed, so a single client never waits. It
//! also starts once the previous round has taken its usual time, or [`INTERVAL_MAX`], so that a
//! shard without a quorum does not block the others and a slow network stays pipelined.
//!
//! Pacing affects only timing: no guarantee depends on it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout_at};

use crate::raft::types::NodeName;

/// The longest time for which a round delays the next round.
const INTERVAL_MAX: Duration = Duration::from_millis(20);

/// A new sample contributes 1/`SMOOTHING` to the moving average of the latency.
const SMOOTHING: u32 = 8;

/// The number of pacers above which the unused ones are dropped, such as those of removed nodes.
const PACERS_KEPT: usize = 1024;

/// A node's pacers, by the node that leads the shards.
#[derive(Default)]
pub(in crate::node) struct Pacers(Mutex<BTreeMap<NodeName, Arc<Pacer>>>);

impl Pacers {
    pub(super) fn for_leader(&self, node: &NodeName) -> Arc<Pacer> {
        let mut pacers = self.0.lock();
        if let Some(pacer) = pacers.get(node) {
            return Arc::clone(pacer);
        }
        if pacers.len() >= PACERS_KEPT {
            pacers.retain(|_, pacer| Arc::strong_count(pacer) > 1);
        }
        Arc::clone(pacers.entry(node.clone()).or_default())
    }
}

/// Schedules the rounds in which commands are sent to one node.
#[derive(Default)]
pub(super) struct Pacer {
    state: Mutex<State>,
    /// Notified when a round starts or completes.
    changed: Notify,
}

#[derive(Default)]
struct State {
    round: u64,
    started: Option<Instant>,
    /// The batches of the current round that have no response yet.
    pending: usize,
    /// The moving average of the time from sending a batch to its response.
    latency: Duration,
}

impl State {
    fn interval(&self) -> Duration {
        self.latency.min(INTERVAL_MAX)
    }
}

impl Pacer {
    /// Waits until the next round starts.
    pub(super) async fn next_round(&self) {
        let round = self.state.lock().round;
        loop {
            let changed = self.changed.notified();
            let deadline = {
                let state = self.state.lock();
                if state.round != round {
                    return;
                }
                let started = state.started.filter(|_| state.pending > 0);
                started.map(|started| started + state.interval())
            };

            let Some(deadline) = deadline.filter(|it| *it > Instant::now()) else { break };
            if timeout_at(deadline, changed).await.is_err() {
                break;
            }
        }

        // Let the routes that were woken at the same time join this round.
        yield_now().await;
        let mut state = self.state.lock();
        if state.round == round {
            state.round += 1;
            state.started = Some(Instant::now());
            state.pending = 0;
            self.changed.notify_waiters();
        }
    }

    /// Counts a batch as part of the current round, until the returned guard is dropped.
    pub(super) fn track(self: Arc<Self>) -> InFlight {
        let mut state = self.state.lock();
        state.pending += 1;
        let round = state.round;
        drop(state);
        InFlight { pacer: self, round, sent: Instant::now() }
    }

    /// Returns the expected time between rounds under load.
    pub(super) fn interval(&self) -> Duration {
        self.state.lock().interval()
    }
}

/// A batch that awaits its response.
pub(super) struct InFlight {
    pacer: Arc<Pacer>,
    round: u64,
    sent: Instant,
}

impl Drop for InFlight {
    fn drop(&mut self) {
        // Cap the sample, so that the average recovers quickly after an election.
        let sample = self.sent.elapsed().min(INTERVAL_MAX * 4);
        let mut state = self.pacer.state.lock();
        state.latency = (state.latency * (SMOOTHING - 1) + sample) / SMOOTHING;
        if state.round == self.round {
            state.pending -= 1;
            if state.pending == 0 {
                self.pacer.changed.notify_waiters();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    const MILLISECOND: Duration = Duration::from_millis(1);

    /// Sends one batch that takes `latency`, and returns when it was sent.
    async fn send(pacer: &Arc<Pacer>, latency: Duration) -> Instant {
        pacer.next_round().await;
        let batch = Arc::clone(pacer).track();
        sleep(latency).await;
        batch.sent
    }

    /// Returns a pacer whose batches have been slow, so that its interval is at the maximum.
    async fn slow_pacer() -> Arc<Pacer> {
        let pacer = Arc::default();
        for _ in 0..SMOOTHING {
            send(&pacer, Duration::from_secs(1)).await;
        }
        pacer
    }

    #[tokio::test(start_paused = true)]
    async fn single_client_never_waits() {
        let pacer = slow_pacer().await;
        for _ in 0..3 {
            assert_eq!(Instant::now(), send(&pacer, MILLISECOND).await);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn routes_send_together_once_the_previous_round_completes_or_is_overdue() {
        for latency in [MILLISECOND * 7, Duration::from_secs(4)] {
            let pacer = slow_pacer().await;
            let later = async |delay| {
                sleep(delay).await;
                send(&pacer, MILLISECOND).await
            };
            let (first, second, third) =
                tokio::join!(send(&pacer, latency), later(MILLISECOND), later(MILLISECOND * 3));
            assert_eq!([second - first, third - first], [latency.min(INTERVAL_MAX); 2]);
        }
    }
}
