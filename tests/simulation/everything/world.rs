//! The state that all clients of a run share: randomness, time, coverage counters, and the checks
//! that apply to every workload.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kvstore_core::cluster::ShardGroups;
use kvstore_net::proto::v1::{Item, item};
use kvstore_simulator::Record;
use rand::distr::uniform::{SampleRange, SampleUniform};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::Check;
use super::workloads::{self, Workload};

/// Longest pause of a client between two steps during a burst, in milliseconds.
const BURST_THINK_MS: u64 = 6;

/// Duration of a burst, in milliseconds.
const BURST_MS: u64 = 80;

/// A timestamp that orders events in real time. Each is unique, even within one millisecond.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Moment {
    order: u64,
    pub(super) ms: u64,
}

/// A stored value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) value: String,
    pub(super) version: u64,
    pub(super) has_ttl: bool,
    pub(super) lease: Option<u64>,
}

impl Entry {
    pub(super) fn number(&self) -> i64 {
        self.value.parse().expect("the workload stores numbers")
    }
}

pub(super) type Entries = BTreeMap<String, Entry>;

/// The result of a read that claims to be a point-in-time snapshot taken after `started`.
#[derive(Debug, Clone)]
pub(super) struct Snapshot {
    pub(super) started: Moment,
    pub(super) entries: Entries,
    pub(super) is_backup: bool,
}

impl Snapshot {
    /// Returns the entries whose keys start with `prefix`.
    pub(super) fn under<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a Entry> {
        let from = self.entries.range(prefix.to_owned()..);
        from.take_while(move |(key, _)| key.starts_with(prefix)).map(|(_, entry)| entry)
    }
}

/// The start and end times of the latest resharding in a simulation run.
#[derive(Debug, Clone, Copy)]
pub(super) struct SplitSpan {
    pub(super) started: Moment,
    pub(super) ended: Option<Moment>,
    pub(super) sources: ShardGroups,
}

/// The state shared by all clients of a run.
pub(super) struct World {
    pub(super) record: Arc<Record>,
    pub(super) workloads: Vec<Box<dyn Workload>>,
    /// Cancelled when the clients should finish their current step and stop.
    pub(super) stopping: CancellationToken,
    pub(super) split: Cell<Option<SplitSpan>>,
    /// The operator's current phase, for failure messages.
    pub(super) phase: Cell<&'static str>,
    /// The factor by which clients lengthen their pauses, except during load bursts.
    pub(super) slowdown: Cell<u64>,
    /// Load bursts shorten only one in this many pauses.
    pub(super) burst_rarity: Cell<u32>,
    /// True if the history covers the whole run, so that no watch may reset and no chain of restore
    /// points may break.
    pub(super) expects_continuity: Cell<bool>,
    random: RefCell<StdRng>,
    start: Instant,
    counter: Cell<u64>,
    burst_until_ms: Cell<u64>,
    burst_started: Notify,
    events: RefCell<BTreeMap<&'static str, u64>>,
    /// The value of every version of every key that was read.
    versions: RefCell<BTreeMap<String, BTreeMap<u64, String>>>,
    /// Keys that will not change again, each with the time at which it became final and its value.
    finals: RefCell<BTreeMap<String, (Moment, Option<String>)>>,
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            record: Arc::new(Record::new()),
            workloads: workloads::all(seed),
            stopping: CancellationToken::new(),
            split: Cell::new(None),
            phase: Cell::new("start"),
            slowdown: Cell::new(1),
            burst_rarity: Cell::new(1),
            expects_continuity: Cell::new(false),
            random: RefCell::new(StdRng::seed_from_u64(seed)),
            start: Instant::now(),
            counter: Cell::new(0),
            burst_until_ms: Cell::new(0),
            burst_started: Notify::new(),
            events: RefCell::default(),
            versions: RefCell::default(),
            finals: RefCell::default(),
        }
    }

    pub(super) fn random<T: SampleUniform>(&self, range: impl SampleRange<T>) -> T {
        self.random.borrow_mut().random_range(range)
    }

    pub(super) fn one_in(&self, times: u32) -> bool {
        self.random(0..times) == 0
    }

    pub(super) fn pick<T: Clone>(&self, choices: &[T]) -> T {
        choices[self.random(0..choices.len())].clone()
    }

    /// Returns a number that no other call returns.
    pub(super) fn unique(&self) -> u64 {
        self.counter.set(self.counter.get() + 1);
        self.counter.get()
    }

    pub(super) fn request_id(&self) -> String {
        format!("id-{}", self.unique())
    }

    pub(super) fn now(&self) -> Moment {
        let ms = u64::try_from(self.start.elapsed().as_millis()).expect("a run is short");
        Moment { order: self.unique(), ms }
    }

    pub(super) async fn sleep_ms(&self, range: impl SampleRange<u64>) {
        sleep(Duration::from_millis(self.random(range))).await;
    }

    pub(super) fn is_splitting(&self) -> bool {
        self.split.get().is_some_and(|split| split.ended.is_none())
    }

    /// Raises the load for a short time. The load is light otherwise, to keep a run cheap.
    pub(super) fn burst(&self) {
        self.burst_until_ms.set(self.now().ms + BURST_MS);
        self.burst_started.notify_waiters();
    }

    /// Waits between two steps of a client for up to `most_ms`, and much less during a burst.
    pub(super) async fn think(&self, most_ms: u64) {
        let rarity = self.burst_rarity.get();
        if rarity > 1 && !self.one_in(rarity) {
            let pause = self.sleep_ms(0..=most_ms * self.slowdown.get());
            self.stopping.run_until_cancelled(pause).await;
        } else if self.now().ms >= self.burst_until_ms.get() {
            let pause = Duration::from_millis(self.random(0..=most_ms) * self.slowdown.get());
            let _ = timeout(pause, self.burst_started.notified()).await;
        }
        self.sleep_ms(1..=BURST_THINK_MS).await;
    }

    /// Counts an event for the coverage checks.
    pub(super) fn count(&self, event: &'static str) {
        *self.events.borrow_mut().entry(event).or_default() += 1;
        self.record.trace((event, self.start.elapsed()));
    }

    pub(super) fn events(&self) -> BTreeMap<&'static str, u64> {
        self.events.borrow().clone()
    }

    /// Converts a response item to a key and an `Entry`. Checks that no earlier read returned a
    /// different value for the same key and version.
    pub(super) fn observe(&self, item: Item) -> (String, Entry) {
        let Item { key, version, ttl, content, lease } = item;
        let value = match content {
            Some(item::Content::Value(value)) => value,
            // Only the keys of etcd's locks and the chunks of feeds have no JSON value.
            Some(item::Content::Raw(bytes)) if bytes.is_empty() || key.starts_with(".feeds/") => {
                String::from_utf8_lossy(&bytes).into_owned()
            }
            other => panic!("{key} has {other:?}"),
        };

        let mut versions = self.versions.borrow_mut();
        let of_key = versions.entry(key.clone()).or_default();
        let first = of_key.entry(version).or_insert_with(|| value.clone());
        if *first != value {
            self.record.violate(format!("version {version} of {key} was {first} and is {value}"));
        }
        (key, Entry { value, version, has_ttl: ttl.is_some(), lease })
    }

    /// Returns the highest version of `key` that any client has read.
    pub(super) fn highest_version(&self, key: &str) -> u64 {
        let versions = self.versions.borrow();
        versions.get(key).and_then(|of_key| of_key.keys().next_back().copied()).unwrap_or(0)
    }

    /// Records that `key` has `value` from now on, or is absent. Every later snapshot must agree.
    pub(super) fn expect_final(&self, key: &str, value: Option<String>) {
        self.finals.borrow_mut().insert(key.to_owned(), (self.now(), value));
    }

    /// Checks a snapshot of all keys against the values that `expect_final` recorded before the
    /// snapshot began.
    pub(super) fn check_finals(&self, snapshot: &Snapshot) -> Check {
        for (key, (since, expected)) in &*self.finals.borrow() {
            let found = snapshot.entries.get(key).map(|entry| &entry.value);
            if *since < snapshot.started && found != expected.as_ref() {
                return Err(format!("{key} is {found:?}, not {expected:?} of {} ms", since.ms));
            }
        }
        Ok(())
    }

    /// Checks a snapshot of all keys against the invariants of every workload.
    pub(super) fn check_snapshot(&self, snapshot: &Snapshot) -> Check {
        let source = if snapshot.is_backup { "a backup" } else { "a snapshot" };
        let context = |violation| format!("in {source} of {} ms, {violation}", snapshot.started.ms);
        self.check_finals(snapshot).map_err(context)?;
        let mut workloads = self.workloads.iter();
        workloads.try_for_each(|workload| workload.check_snapshot(self, snapshot)).map_err(context)
    }
}
