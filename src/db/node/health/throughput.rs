//! Measures this node's network throughput with padded probes, but only while this node or a peer
//! has symptoms of a slow network.
//!
//! Delay alone proves nothing, because a leader that saturates a good interface queues its own
//! messages, and so would its successor. A measurement therefore counts all bytes that the node
//! delivers while it probes. Probes use the lane of log entries, so that they measure what
//! replication gets and do not block heartbeats.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{pending, select_ok, try_join_all};
use kvstore_net::peers::transport::{Failure, Lane};
use tokio::time::{Instant, sleep, timeout};

use super::connectivity::THROUGHPUT_FLOOR;
use super::link::ROUND_TRIP_FLOOR;
use super::{Node, SAMPLE_INTERVAL};
use crate::raft::ask::AskKind;
use crate::raft::message::{Envelope, Request};
use crate::raft::types::{GroupId, NodeName, next_heartbeat};

/// A measurement starts once samples with symptoms outnumber the other recent samples by this many.
const SYMPTOM_SAMPLES: u32 = 4;

/// The bounds of the pause between measurements, which doubles while their cause persists.
const PAUSE_MIN: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(80);

/// The bounds of a probe's padding, which doubles after each prompt response.
const PADDING_BYTES_MIN: usize = 8 << 10;
const PADDING_BYTES_MAX: usize = 256 << 10;

/// A series of probes to one peer ends at either limit. It sends at most 760 KiB.
const SERIES_PROBES_MAX: u32 = 7;
const SERIES_TIME_MAX: Duration = Duration::from_millis(1_500);

/// Two peers are probed, because one of them may be the bottleneck.
const TARGETS_MAX: usize = 2;

/// How long followers may take to sync and acknowledge the entries that they have received.
const ACKNOWLEDGEMENT_WAIT: Duration = Duration::from_secs(1);

/// A measurement that takes longer has no result.
const MEASUREMENT_TIMEOUT: Duration = Duration::from_secs(20);

/// The length of the sleeps whose overrun shows that this node's runtime is overloaded.
const OVERLOAD_PROBE: Duration = Duration::from_millis(10);

/// Measures the rate at which a node delivers bytes to all of its peers.
struct RateMeter<'a> {
    node: &'a Node,
    started: Instant,
    bytes_before: u64,
}

impl<'a> RateMeter<'a> {
    fn start(node: &'a Node) -> Self {
        Self { node, started: Instant::now(), bytes_before: Self::total_bytes(node) }
    }

    fn total_bytes(node: &Node) -> u64 {
        node.meta.state().map_or(0, |state| node.delivered_bytes(&state).values().sum())
    }

    fn bytes_per_second(&self) -> u64 {
        let bytes = Self::total_bytes(self.node).saturating_sub(self.bytes_before);
        let rate = u128::from(bytes) * 1_000_000 / self.started.elapsed().as_micros().max(1);
        u64::try_from(rate).unwrap_or(u64::MAX)
    }
}

impl Node {
    /// Keeps this node's throughput measured for as long as a comparison needs it.
    pub(in crate::node) async fn monitor_throughput(self: Arc<Self>) {
        loop {
            let version = self.meta.version();
            self.measure_on_demand().await;
            self.meta.changed(version).await;
        }
    }

    /// Runs until the links are no longer compared, for example because the last peer has left.
    async fn measure_on_demand(&self) {
        let mut symptoms = 0_u32;
        let mut had_long_round_trips = false;
        let mut throughput = None;
        let mut measured: Option<Instant> = None;
        let mut pause = Duration::ZERO;

        while self.compares_links() {
            let traffic = RateMeter::start(self);
            next_heartbeat(SAMPLE_INTERVAL).await;

            let has_long_round_trips = self.links.lock().has_long_round_trips();
            let is_delayed = has_long_round_trips
                || traffic.bytes_per_second() < THROUGHPUT_FLOOR && self.is_congested().await;
            symptoms = if is_delayed { symptoms + 1 } else { symptoms.saturating_sub(1) };
            symptoms = symptoms.min(2 * SYMPTOM_SAMPLES);

            // A slow node keeps measuring, because a narrow link has no symptoms while it is idle.
            let is_slow = self.links.lock().connectivity().is_slow;
            let has_symptoms = is_slow || symptoms >= SYMPTOM_SAMPLES;
            let is_needed = has_symptoms || self.links.lock().has_suspect_peer();
            let age = measured.map_or(Duration::MAX, |at| at.elapsed());
            if !is_needed || has_long_round_trips != had_long_round_trips {
                pause = Duration::ZERO;
            }
            had_long_round_trips = has_long_round_trips;

            if is_needed && age >= pause.max(PAUSE_MIN) {
                throughput = self.measure_throughput(has_symptoms).await.or(throughput);
                measured = Some(Instant::now());
                pause = (pause * 2).clamp(PAUSE_MIN, PAUSE_MAX);
            } else if !is_needed && age >= PAUSE_MIN {
                throughput = None;
            }
            self.links.lock().set_throughput(throughput, has_symptoms);
        }
    }

    /// Returns true if this node is replicating entries, and a message behind them reaches no
    /// follower promptly. With short or fair queues, the other lanes do not show such a backlog.
    async fn is_congested(&self) -> bool {
        let mut leaders = self.replicas().into_iter().filter(|replica| replica.is_leader());
        let Some(leader) = leaders.find(|it| it.last_index() > it.applied_index()) else {
            return false;
        };
        let mut followers = leader.voter_nodes();
        followers.remove(self.name());
        if followers.is_empty() {
            return false;
        }

        let limit = ROUND_TRIP_FLOOR + self.links.lock().typical_round_trip() * 2;
        let probes = followers.iter().map(|node| Box::pin(self.send_probe(node, 0)));
        timeout(limit, select_ok(probes)).await.is_err()
    }

    /// Returns this node's throughput in bytes per second. A node that `has_symptoms` is judged by
    /// the result, so it discards a result that its own work may have lowered.
    async fn measure_throughput(&self, has_symptoms: bool) -> Option<u64> {
        let mut peers = self.links.lock().probe_targets();
        peers.retain(|node| self.health.peer(node).is_some_and(|it| !it.sample.is_stalled()));
        if peers.is_empty() {
            return None;
        }

        // The transport does not count the bytes of snapshots.
        let sent_snapshot = self.sends_snapshot();
        let probing = timeout(MEASUREMENT_TIMEOUT, self.probe_peers(&peers));
        let (result, is_overloaded) = detect_overload(probing, ROUND_TRIP_FLOOR).await;
        let throughput = result.ok()?.ok()?;

        let is_distorted = is_overloaded || sent_snapshot || self.sends_snapshot();
        tracing::debug!(throughput, is_distorted, "measured the network throughput");
        (!has_symptoms || !is_distorted).then_some(throughput)
    }

    pub(super) fn sends_snapshot(&self) -> bool {
        self.replicas.load().values().any(|replica| replica.sends_snapshot())
    }

    async fn probe_peers(&self, peers: &[NodeName]) -> Result<u64, Failure> {
        let overall = RateMeter::start(self);
        let mut rate = 0;

        let probing = async {
            let targets = peers.iter().take(TARGETS_MAX);
            let final_rate =
                select_ok(targets.map(|node| Box::pin(self.send_series(node)))).await?.0;
            rate = final_rate.max(overall.bytes_per_second());
            if rate >= THROUGHPUT_FLOOR { Ok::<_, Failure>(()) } else { pending().await }
        };
        // A large append counts as delivered only at its end, so a low rate is not final until the
        // appends that competed with the probes have arrived.
        let appends = async {
            sleep(SERIES_TIME_MAX).await;
            try_join_all(peers.iter().map(|node| self.send_probe(node, 0))).await?;
            sleep(ACKNOWLEDGEMENT_WAIT).await;
            Ok::<_, Failure>(())
        };

        tokio::select! {
            biased;
            result = probing => result?,
            result = appends => result?,
        }
        Ok(rate.max(overall.bytes_per_second()))
    }

    /// Sends probes of growing size to `node`. Returns the rate during the last probe, by which time
    /// TCP has opened its window, and a traffic shaper has used up its burst.
    async fn send_series(&self, node: &NodeName) -> Result<u64, Failure> {
        let deadline = Instant::now() + SERIES_TIME_MAX;
        let mut padding = PADDING_BYTES_MIN;
        let mut rate = 0;

        for _ in (0..SERIES_PROBES_MAX).take_while(|_| Instant::now() < deadline) {
            let meter = RateMeter::start(self);
            self.send_probe(node, padding).await?;
            rate = meter.bytes_per_second();
            if meter.started.elapsed() < ROUND_TRIP_FLOOR {
                padding = (padding * 2).min(PADDING_BYTES_MAX);
            }
        }
        Ok(rate)
    }

    async fn send_probe(&self, node: &NodeName, padding: usize) -> Result<(), Failure> {
        let mut payload = vec![0; 1 + padding];
        payload[0] = AskKind::LinkProbe as u8;
        let envelope = Envelope::of_caller(self.settings.cluster, GroupId::META);
        let request = Request::Ask(payload.into()).encode(&envelope);

        // Callers give up earlier, because a timeout in the transport may close the lane.
        let limit = MEASUREMENT_TIMEOUT * 2;
        self.settings.transport.call(node, Lane::Entries, request, limit).await.map(drop)
    }
}

/// Runs `work`. Also returns whether this task waited for a CPU for over a third of that time, and for
/// longer than `tolerance`.
pub(super) async fn detect_overload<T>(
    work: impl Future<Output = T>,
    tolerance: Duration,
) -> (T, bool) {
    let started = Instant::now();
    let mut overrun = Duration::ZERO;
    let output = tokio::select! {
        biased;
        never = sum_overruns(&mut overrun) => match never {},
        output = work => output,
    };
    (output, overrun > (started.elapsed() / 3).max(tolerance))
}

/// Adds the time that this task spends waiting for a CPU to `total`.
async fn sum_overruns(total: &mut Duration) -> Infallible {
    loop {
        let started = Instant::now();
        sleep(OVERLOAD_PROBE).await;
        *total += started.elapsed().saturating_sub(OVERLOAD_PROBE);
    }
}
