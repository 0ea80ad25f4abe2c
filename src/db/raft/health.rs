//! What a node knows about its own health and that of its peers. `node/health` measures and
//! exchanges these values, and replicas and routes use them to avoid degraded nodes.
//!
//! Health affects only liveness. A wrong or stale value can move a leader, but no guarantee depends
//! on it. No function here waits for the disk.

mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::time::Instant;

pub(crate) use self::report::{
    Connectivity, HealthReport, LinkReport, NetworkReport, REPORTED_LINKS_MAX,
};
use super::suspension::SuspensionDetector;
use super::types::NodeName;

/// How long a report is valid. A node without a valid report counts as down.
pub(crate) const REPORT_TTL: Duration = Duration::from_secs(3);

/// A node is slower than a peer if one of its delays is at least this many times the peer's.
pub(crate) const SLOWDOWN_FACTOR: u32 = 5;

/// Delays below these floors are always acceptable, because healthy machines often differ by more
/// than [`SLOWDOWN_FACTOR`] at that scale.
const SYNC_LATENCY_FLOOR: Duration = Duration::from_millis(100);
const SCHEDULING_DELAY_FLOOR: Duration = Duration::from_millis(100);
const APPLY_DELAY_FLOOR: Duration = Duration::from_secs(2);

/// With shorter delays, a node that leads nothing is still useful to its clients.
const SYNC_LATENCY_SEVERE: Duration = Duration::from_millis(500);
const SCHEDULING_DELAY_SEVERE: Duration = Duration::from_millis(250);

/// The state of the link from this node to another member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkState {
    Up,
    /// The link, or the whole network of one of its ends, is much slower than the other links, at
    /// least part of the time.
    Slow,
    /// The link is up, but has failed repeatedly while both ends were running.
    Flapping,
    /// The peer does not respond, either because of the link or because the peer is down.
    Down,
}

impl LinkState {
    pub const ALL: [Self; 4] = [Self::Up, Self::Slow, Self::Flapping, Self::Down];

    /// Returns the stable name for logs, metrics and the API.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Slow => "slow",
            Self::Flapping => "flapping",
            Self::Down => "down",
        }
    }
}

/// This node's view of its link to another member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LinkHealth {
    pub state: LinkState,
    /// The shortest recent round trip. Missing while the link is down or not yet measured.
    pub round_trip: Option<Duration>,
}

/// A reason to route requests around a live peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LinkFault {
    /// Other peers respond much faster.
    Slow,
    /// The link is down, although other nodes reach the peer.
    Severed,
}

/// The reason why a node is degraded. The discriminants are part of the peer protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Degradation {
    DiskFull = 1,
    Stalling = 2,
    SlowDisk = 3,
    SlowApply = 4,
}

impl Degradation {
    /// All reasons, with causes before their symptoms. For example, a stalling process also
    /// measures slow syncs.
    pub const ALL: [Self; 4] = [Self::DiskFull, Self::Stalling, Self::SlowDisk, Self::SlowApply];

    /// Returns the stable name for logs, metrics and the API.
    pub const fn name(self) -> &'static str {
        match self {
            Self::DiskFull => "disk_full",
            Self::Stalling => "stalling",
            Self::SlowDisk => "slow_disk",
            Self::SlowApply => "slow_apply",
        }
    }
}

impl fmt::Display for Degradation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::DiskFull => "its disk is full",
            Self::Stalling => "its process is often paused or throttled",
            Self::SlowDisk => "its disk hangs or is much slower than its peers' disks",
            Self::SlowApply => "it applies committed writes much later than its peers",
        })
    }
}

/// One measurement of a node. An operation that has not finished counts with its age.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HealthSample {
    /// How long it takes to append a record to the Raft log and sync it.
    pub sync_latency: Duration,
    /// How long the slowest voter has been stuck at one committed entry.
    pub apply_delay: Duration,
    /// How late the operating system wakes a sleeping thread.
    pub scheduling_delay: Duration,
    /// True if the node has no space for puts.
    pub is_disk_full: bool,
}

impl HealthSample {
    /// Returns true if this sample is much worse than `peer` in the given respect.
    pub(crate) fn is_worse_in(&self, respect: Degradation, peer: &Self) -> bool {
        let is_slower = |delay: fn(&Self) -> Duration, floor: Duration| {
            delay(self) >= floor && delay(self) / SLOWDOWN_FACTOR >= delay(peer)
        };
        match respect {
            Degradation::DiskFull => self.is_disk_full && !peer.is_disk_full,
            Degradation::Stalling => is_slower(|it| it.scheduling_delay, SCHEDULING_DELAY_FLOOR),
            Degradation::SlowDisk => is_slower(|it| it.sync_latency, SYNC_LATENCY_FLOOR),
            Degradation::SlowApply => is_slower(|it| it.apply_delay, APPLY_DELAY_FLOOR),
        }
    }

    /// Returns true if this sample is much worse than `peer` in any respect.
    pub(crate) fn is_worse_than(&self, peer: &Self) -> bool {
        Degradation::ALL.into_iter().any(|respect| self.is_worse_in(respect, peer))
    }

    /// Returns true if a delay is so long that even a follower cannot serve its clients well.
    pub(crate) fn is_stalled(&self) -> bool {
        self.sync_latency >= SYNC_LATENCY_SEVERE
            || self.scheduling_delay >= SCHEDULING_DELAY_SEVERE
            || self.apply_delay >= APPLY_DELAY_FLOOR
    }

    /// Returns true if the sample would count as degraded beside faultless peers.
    pub(crate) fn is_suspect(&self) -> bool {
        self.is_worse_than(&Self::default())
    }
}

/// A node's report of its own health.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NodeHealth {
    pub sample: HealthSample,
    /// Set while the node is much worse than most of its peers, and for a stable period afterwards.
    pub degradation: Option<Degradation>,
    /// True if the degradation is so severe that the node is not ready and turns clients away.
    pub(crate) is_withdrawn: bool,
}

/// The latest health reports of this node and its peers. Empty on a standalone node and below
/// cluster version 4.
#[derive(Debug, Default)]
pub(crate) struct HealthTable {
    own: Mutex<Option<NodeHealth>>,
    /// Mirrors `own`, so that requests on a healthy node take no lock.
    is_degraded: AtomicBool,
    peers: Mutex<BTreeMap<NodeName, (NodeHealth, Instant)>>,
    link_faults: ArcSwap<BTreeMap<NodeName, LinkFault>>,
    round_trip_allowance: Mutex<Duration>,
    pub(crate) suspension: SuspensionDetector,
}

impl HealthTable {
    pub(crate) fn own(&self) -> Option<NodeHealth> {
        *self.own.lock()
    }

    /// Returns why this node is degraded, if it is.
    pub(crate) fn degradation(&self) -> Option<Degradation> {
        if self.is_degraded.load(Ordering::Acquire) { self.own()?.degradation } else { None }
    }

    /// Stores this node's report, and drops the expired reports of its peers.
    pub(crate) fn set_own(&self, health: Option<NodeHealth>) {
        let is_degraded = health.is_some_and(|health| health.degradation.is_some());
        *self.own.lock() = health;
        self.is_degraded.store(is_degraded, Ordering::Release);

        self.peers.lock().retain(|_, (_, received)| received.elapsed() < REPORT_TTL);
    }

    pub(crate) fn record_peer(&self, node: &NodeName, health: NodeHealth) {
        self.peers.lock().insert(node.clone(), (health, Instant::now()));
    }

    /// Returns the report of the peer `node`, unless it has expired.
    pub(crate) fn peer(&self, node: &NodeName) -> Option<NodeHealth> {
        self.peer_within(node, REPORT_TTL)
    }

    /// Returns the report of the peer `node` if it arrived less than `age` ago.
    pub(crate) fn peer_within(&self, node: &NodeName, age: Duration) -> Option<NodeHealth> {
        let (health, received) = *self.peers.lock().get(node)?;
        (received.elapsed() < age).then_some(health)
    }

    pub(crate) fn is_peer_degraded(&self, node: &NodeName) -> bool {
        self.peer(node).is_some_and(|health| health.degradation.is_some())
    }

    pub(crate) fn set_round_trip_allowance(&self, allowance: Duration) {
        *self.round_trip_allowance.lock() = allowance;
    }

    /// Returns the time to add to the timeout of a request to the most distant peer.
    pub(crate) fn round_trip_allowance(&self) -> Duration {
        *self.round_trip_allowance.lock()
    }

    pub(crate) fn set_link_faults(&self, faults: BTreeMap<NodeName, LinkFault>) {
        if **self.link_faults.load() != faults {
            self.link_faults.store(Arc::new(faults));
        }
    }

    /// Returns the fault of the link to the peer `node`, if it has one. Takes no lock.
    pub(crate) fn link_fault(&self, node: &NodeName) -> Option<LinkFault> {
        self.link_faults.load().get(node).copied()
    }

    /// Returns true if most of `voters` are up and not degraded. `own` is this node's name.
    pub(crate) fn has_healthy_quorum(&self, own: &NodeName, voters: &BTreeSet<NodeName>) -> bool {
        let report = |node: &NodeName| if node == own { self.own() } else { self.peer(node) };
        let healthy = voters.iter().filter_map(report).filter(|it| it.degradation.is_none());
        2 * healthy.count() > voters.len()
    }
}
