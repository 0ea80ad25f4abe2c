//! Measures this node's sync latency, scheduling delay and apply delay, without adding work to the
//! write path.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::Node;
use crate::raft::DiskPressure;
use crate::raft::blocking::has_threads;
use crate::raft::health::HealthSample;
use crate::raft::types::{GroupId, spawn};

/// Interval between disk probes on a healthy node without writes.
const IDLE_PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// The length of the sleeps whose overrun is the scheduling delay.
const SCHEDULING_PROBE: Duration = Duration::from_millis(100);

/// Times an operation that is repeated, one run at a time.
#[derive(Default)]
struct Stopwatch {
    started: Option<Instant>,
    last: Duration,
    longest_unread: Duration,
}

impl Stopwatch {
    fn start(&mut self) {
        self.stop();
        self.started = Some(Instant::now());
    }

    fn stop(&mut self) {
        if let Some(started) = self.started.take() {
            self.last = started.elapsed();
            self.longest_unread = self.longest_unread.max(self.last);
        }
    }

    /// Returns the longest run since the previous call, or else the last run. An unfinished run
    /// counts with its age, because a hung disk never completes a sync.
    fn read(&mut self) -> Duration {
        let unfinished = self.started.map_or(Duration::ZERO, |started| started.elapsed());
        std::mem::take(&mut self.longest_unread).max(self.last).max(unfinished)
    }
}

/// The state of this node's measurements. Dropping it stops them.
pub(super) struct Meters {
    syncs: Arc<Mutex<Stopwatch>>,
    sleeps: Arc<Mutex<Stopwatch>>,
    /// When the disk was last probed, and the sum of all groups' log lengths at that time.
    last_probe: Option<(Instant, u64)>,
    /// For each group with unapplied entries, the entry that is being timed, and since when.
    awaited: BTreeMap<GroupId, (u64, Instant)>,
}

impl Meters {
    pub(super) fn start() -> Self {
        let sleeps = Arc::default();
        time_sleeps(Arc::downgrade(&sleeps));
        Self { syncs: Arc::default(), sleeps, last_probe: None, awaited: BTreeMap::new() }
    }

    pub(super) fn sample(&mut self, node: &Node) -> HealthSample {
        let apply_delay = self.apply_delay(node);
        HealthSample {
            apply_delay,
            sync_latency: self.syncs.lock().read(),
            scheduling_delay: self.sleeps.lock().read().saturating_sub(SCHEDULING_PROBE),
            is_disk_full: node.settings.room.pressure() == DiskPressure::Full,
        }
    }

    /// Returns the longest time for which a voter has made no progress with its committed entries.
    /// The age of the backlog would also count overload, and catching up after a restart.
    fn apply_delay(&mut self, node: &Node) -> Duration {
        let previous = std::mem::take(&mut self.awaited);
        for (group, replica) in node.replicas.load().iter() {
            let Some(next) = replica.next_to_apply() else { continue };
            let pending = previous.get(group).filter(|(index, _)| *index == next);
            self.awaited.insert(*group, pending.copied().unwrap_or((next, Instant::now())));
        }

        self.awaited.values().map(|(_, since)| since.elapsed()).max().unwrap_or_default()
    }

    /// Starts a timed write to the Raft log, if one is due. Under load the probe shares a sync with
    /// the entries.
    pub(super) fn probe_disk(&mut self, node: &Node, is_urgent: bool) {
        let entries = node.replicas.load().values().map(|replica| replica.last_index()).sum();
        let is_idle =
            |(at, before): (Instant, u64)| before == entries && at.elapsed() < IDLE_PROBE_INTERVAL;
        let is_due = is_urgent || !self.last_probe.is_some_and(is_idle);
        if !is_due || self.syncs.lock().started.is_some() {
            return;
        }
        // The space that remains in the log of an exhausted disk is needed for votes.
        let has_space = node.settings.room.has_log_space();
        let Some(meta) = node.replica(GroupId::META).filter(|_| has_space) else { return };

        self.last_probe = Some((Instant::now(), entries));
        self.syncs.lock().start();
        let log = meta.log().clone();
        let syncs = Arc::clone(&self.syncs);
        spawn(async move {
            let on_sync = Arc::clone(&syncs);
            // A failed log stops the node, so the error needs no handling here.
            if log.probe(move || on_sync.lock().stop()).is_err() {
                syncs.lock().stop();
            }
        });
    }
}

/// Times consecutive sleeps until `stopwatch` is dropped, as jHiccup does.
///
/// The sleeps run on their own thread, because a task would also measure the runtime's backlog. A
/// busy leader would then look worse than its followers, and so would its successor.
fn time_sleeps(stopwatch: Weak<Mutex<Stopwatch>>) {
    let restart = move || stopwatch.upgrade().map(|it| it.lock().start()).is_some();
    if !has_threads() {
        spawn(async move {
            while restart() {
                sleep(SCHEDULING_PROBE).await;
            }
        });
        return;
    }

    let thread = std::thread::Builder::new().name("health".to_owned()).spawn(move || {
        while restart() {
            std::thread::sleep(SCHEDULING_PROBE);
        }
    });
    if let Err(error) = thread {
        tracing::error!(%error, "cannot start the thread that measures the scheduling delay");
    }
}
