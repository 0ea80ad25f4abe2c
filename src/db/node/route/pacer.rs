//! Batches writes across Raft groups, in the manner of Nagle's algorithm.
//!
//! A log entry, a socket write and a sync each cost more than several puts. If every route sent its
//! commands as they arrived, 16 shards would pay these costs 16 times as often as one shard. The
//! routes whose leaders are on the same node therefore send in common **rounds**, so that their
//! entries are larger, and share messages and syncs.
//!
//! A round starts as soon as the previous round has completed, so a single client never waits. It
//! also starts once the previous round has taken its usual time, or [`INTERVAL_MAX`], so that a
//! shard without a quorum does not block the others and a slow network stays pipelined. A round with
//! few commands delays the next one only briefly, because there is little to batch, and a write to a
//! distant quorum would otherwise wait for much of a second round trip.
//!
//! A node that leads several shards still gets small entries that way, because the shards divide the
//! commands. If the node is also congested, it **lingers**: it delays the next round to collect more
//! commands. That lowers the clients' latency, because their writes mostly wait for the CPU time
//! that small entries take. As in TCP Vegas, a latency far above its minimum indicates congestion,
//! whereas a distant quorum or a slow disk raises the minimum too.
//!
//! Pacing affects only timing: no guarantee depends on it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout_at};

use super::window::WriteWindows;
use crate::raft::types::NodeName;

/// The longest time for which an unfinished round delays the next round.
const INTERVAL_MAX: Duration = Duration::from_millis(20);

/// The same after a round with fewer than [`LINGER_COMMANDS_MIN`] commands.
const LIGHT_INTERVAL_MAX: Duration = Duration::from_millis(4);

/// The longest time between the starts of two rounds on a congested node.
const LINGER_MAX: Duration = Duration::from_millis(100);

/// A node lingers only after a round with at least this many commands.
const LINGER_COMMANDS_MIN: usize = 16;

/// A node does not linger once its entries have this average size, because their fixed cost is then
/// a small part of the work.
const LINGER_ENTRY_BYTES_MAX: usize = 16 << 10;

/// A higher sample contributes 1/`MINIMUM_SMOOTHING` to the minimum latency, so that the minimum
/// follows a lasting change of the network or the disks within minutes.
const MINIMUM_SMOOTHING: u32 = 8192;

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

    /// Returns the highest [`WriteWindows::congested_latency`], or zero.
    pub(super) fn congested_latency(&self, age_max: Duration) -> Duration {
        let pacers = self.0.lock();
        pacers
            .values()
            .filter_map(|it| it.windows.congested_latency(age_max))
            .max()
            .unwrap_or_default()
    }
}

/// Schedules the rounds in which commands are sent to one node.
#[derive(Default)]
pub(super) struct Pacer {
    state: Mutex<State>,
    /// Notified when a round starts or completes.
    changed: Notify,
    /// Limits the bytes of the rounds.
    pub(super) windows: Arc<WriteWindows>,
}

#[derive(Default)]
struct State {
    round: u64,
    started: Option<Instant>,
    /// The batches of the current round that have no response yet.
    pending: usize,
    /// The commands of the current round, whether proposed or forwarded.
    commands: usize,
    /// The moving average of the time from sending a batch to its response.
    latency: Duration,
    latency_min: Option<Duration>,
    /// What the local leaders have proposed in the current round.
    proposed: ProposedEntries,
    /// The linger time that preceded the current round.
    last_linger: Duration,
}

#[derive(Default)]
struct ProposedEntries {
    entries: usize,
    commands: usize,
    bytes: usize,
}

impl State {
    fn interval(&self) -> Duration {
        let is_light = self.commands < LINGER_COMMANDS_MIN;
        self.latency.min(if is_light { LIGHT_INTERVAL_MAX } else { INTERVAL_MAX })
    }

    /// Returns how long after the start of the current round the next round starts at the earliest.
    /// That time exceeds the latency once the latency is three times its minimum.
    fn linger(&self) -> Duration {
        let ProposedEntries { entries, commands, bytes } = self.proposed;
        let has_small_entries = entries > 1 && bytes < entries * LINGER_ENTRY_BYTES_MAX;
        if !has_small_entries || commands < LINGER_COMMANDS_MIN {
            return Duration::ZERO;
        }

        let congestion = self.latency.saturating_sub(self.latency_min.unwrap_or_default() * 2);
        (congestion * 3).min(self.latency * 2).min(LINGER_MAX)
    }

    /// Returns when the next round starts, or `None` before the first round.
    fn next_start(&self) -> Option<Instant> {
        let for_responses = if self.pending > 0 { self.interval() } else { Duration::ZERO };
        Some(self.started? + for_responses.max(self.linger()))
    }

    fn record_latency(&mut self, sample: Duration) {
        // Cap the sample, so that the averages recover quickly after an election.
        let sample = sample.min(INTERVAL_MAX * 4);
        self.latency = (self.latency * (SMOOTHING - 1) + sample) / SMOOTHING;

        let lowest = self.latency_min.unwrap_or(sample).min(sample);
        self.latency_min = Some(lowest + sample.saturating_sub(lowest) / MINIMUM_SMOOTHING);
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
                state.next_start()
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
            state.commands = 0;
            state.last_linger = state.linger();
            state.proposed = ProposedEntries::default();
            self.changed.notify_waiters();
        }
    }

    /// Counts a batch as part of the current round, until the returned guard is dropped.
    pub(super) fn track(self: Arc<Self>, commands: usize) -> InFlight {
        let mut state = self.state.lock();
        state.pending += 1;
        state.commands += commands;
        let round = state.round;
        drop(state);
        InFlight { pacer: self, round, sent: Instant::now() }
    }

    /// As [`Self::track`], for an entry that a local leader proposes.
    pub(super) fn track_entry(self: Arc<Self>, commands: usize, bytes: usize) -> InFlight {
        let mut state = self.state.lock();
        state.proposed.entries += 1;
        state.proposed.commands += commands;
        state.proposed.bytes += bytes;
        drop(state);
        self.track(commands)
    }

    /// Returns the time within which the next round is expected under load.
    pub(super) fn next_round_within(&self) -> Duration {
        let state = self.state.lock();
        // A round can start late, so allow for a further interval.
        let interval = state.latency.min(INTERVAL_MAX);
        interval.max(state.last_linger) + interval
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
        let mut state = self.pacer.state.lock();
        state.record_latency(self.sent.elapsed());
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
        let batch = Arc::clone(pacer).track(LINGER_COMMANDS_MIN);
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
    async fn light_round_to_a_distant_quorum_delays_the_next_one_briefly() {
        let pacer = slow_pacer().await;
        pacer.next_round().await;
        let light = Arc::clone(&pacer).track(1);

        assert_eq!(send(&pacer, MILLISECOND).await - light.sent, LIGHT_INTERVAL_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_congested_node_with_many_small_entries_lingers() {
        // The idle and the loaded latency in ms, the entries of a round, the commands and bytes of
        // each entry, and the expected time between rounds in ms.
        let cases = [
            (2, 30, 4, 8, 1_000, 60),
            (2, 70, 4, 8, 1_000, 100),
            (2, 5, 4, 8, 1_000, 5),
            (30, 30, 4, 8, 1_000, 30),
            (2, 30, 1, 32, 4_000, 30),
            (2, 30, 4, 2, 1_000, 30),
            (2, 30, 4, 8, 100_000, 30),
        ];
        for case @ (idle, loaded, entries, commands, bytes, expected) in cases {
            let pacer = Arc::<Pacer>::default();
            send(&pacer, MILLISECOND * idle).await;

            let mut starts = Vec::new();
            for _ in 0..50 {
                pacer.next_round().await;
                starts.push(Instant::now());
                let track = |_| Arc::clone(&pacer).track_entry(commands, bytes);
                let _round: Vec<_> = (0..entries).map(track).collect();
                sleep(MILLISECOND * loaded).await;
            }
            assert_eq!(starts[49] - starts[48], MILLISECOND * expected, "{case:?}");

            send(&pacer, MILLISECOND).await;
            assert_eq!(Instant::now(), send(&pacer, MILLISECOND).await, "the load has ended");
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
