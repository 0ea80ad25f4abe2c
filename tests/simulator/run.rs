//! One simulation run. A seed determines the cluster, its workload and its faults. The run has
//! three phases:
//!
//! 1. **Safety**: clients run while faults are injected.
//! 2. **Liveness**: all faults are repaired. Every shared key must accept a write and serve a read
//!    within [`LIVELY_WITHIN`], and the replicas must converge.
//! 3. **Scan**: all acknowledged values must exist, and the history must be linearizable.

use std::cell::Cell;
use std::sync::{Arc, Once};
use std::time::Duration;

use futures::future::LocalBoxFuture;
use kvstore_core::command::Outcome;
use kvstore_core::types::Version;
use kvstore_db::node::LogLimits;
use kvstore_db::raft::types::{GroupId, seeded};
use kvstore_storage::engine::StorageEngine;
use linz::{Action, Answer, Outcome as Seen, STATES_MAX, Verdict, check};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{Instant, sleep, timeout};

use super::access;
use super::clients::{Clients, KEYS, Load, shared_key};
use super::cluster::{Cluster, Shape};
use super::invariants::Invariants;
use super::nemesis::{Appetite, Deeds, Nemesis};
use super::network::Traffic;
use super::record::{Counts, Record};

/// Time after the last fault in which everything must work again.
const LIVELY_WITHIN: Duration = Duration::from_secs(20);

/// Timeout for replica placement to converge after the last fault.
const ARRIVED_WITHIN: Duration = Duration::from_mins(1);

/// The interval between invariant checks. Once every `LOOKS_PER_STATE` checks, the replicas' data
/// is compared as well.
const LOOK_INTERVAL: Duration = Duration::from_millis(5);
const LOOKS_PER_STATE: u32 = 50;

/// The TTL of the keys that must expire on time once the faults are repaired.
const TTL_SECONDS: u32 = 2;
const GONE_WITHIN: Duration = Duration::from_secs(1);

/// The parameters of a simulation run: its cluster, workload and faults.
#[derive(Debug, Clone)]
pub struct Plan {
    pub shape: Shape,
    pub load: Load,
    pub appetite: Appetite,
    pub duration: Duration,
    pub(super) has_crash_hints: bool,
}

impl Plan {
    /// A random plan.
    pub fn random(random: &mut StdRng) -> Self {
        let election_ms = random.random_range(200..500);
        let shape = Shape {
            cluster_id: uuid::Uuid::from_u128(7),
            founders: if random.random_ratio(1, 6) { 5 } else { 3 },
            spares: 0,
            replication_factor: 5,
            groups: random.random_range(1..=3),
            whole: false,
            etcd: false,
            election_timeout: Duration::from_millis(election_ms),
            heartbeat_interval: Duration::from_millis(election_ms / random.random_range(4..8)),
            log_keep: random.random_range(0..20),
            limits: LogLimits {
                snapshot_bytes: 1 << random.random_range(9..14),
                log_bytes: 1 << random.random_range(13..17),
            },
            segment_bytes: 1 << random.random_range(11..15),
            cache_bytes: 1 << random.random_range(8..16),
            large_memtables: random.random(),
            follower_reads: true,
            version_max: None,
            key_groups: None,
            zones: &[],
        };
        let load = Load {
            plain: random.random_range(2..5),
            repeating: random.random_range(1..4),
            batch: random.random(),
            expiry: random.random_ratio(1, 2),
            thinks_ms_max: random.random_range(10..60),
        };
        let appetite = Appetite {
            disks: random.random_ratio(5, 6),
            network: random.random_ratio(5, 6),
            members: false,
            wipes: false,
            clock_ms: [0, 60_000, 3_600_000][random.random_range(0..3)],
        };
        let duration = Duration::from_millis(random.random_range(4_000..9_000));
        Self { shape, load, appetite, duration, has_crash_hints: false }
    }

    /// Adds membership changes to the plan.
    fn with_members(mut self, random: &mut StdRng) -> Self {
        self.appetite.members = true;
        self.shape.founders = random.random_range(1..=4);
        self.shape.spares = random.random_range(1..=4);
        self.shape.replication_factor = random.random_range(1..=3);
        self.duration += Duration::from_secs(8);
        self
    }
}

/// The result of a run.
#[derive(Debug)]
#[expect(dead_code, reason = "it is printed")]
pub struct Report {
    pub violation: Option<String>,
    pub leaders: u64,
    pub deeds: Deeds,
    pub traffic: Traffic,
    pub counts: Counts,
    /// Replicas that had moved away and were erased.
    pub erased: u64,
    pub prefetched_rows: u64,
    /// Hashes of all events and of all messages. They are identical for every run of a seed.
    pub(super) trace: (u64, u64),
    /// Virtual time, in milliseconds.
    pub took_ms: u64,
}

/// Runs a simulation whose parameters are derived from `seed`. Even seeds have crash hints.
pub fn run_seed(seed: u64) -> Report {
    let mut random = StdRng::seed_from_u64(seed);
    let plan = Plan { has_crash_hints: seed.is_multiple_of(2), ..Plan::random(&mut random) };
    let run_seed = random.random();
    let moves = random.random_ratio(1, 2);
    let plan = if moves { plan.with_members(&mut random) } else { plan };
    run(&plan, run_seed)
}

/// Runs `plan`.
pub fn run(plan: &Plan, seed: u64) -> Report {
    simulate(seed, async || Run::start(plan, seed).await.finish(plan, seed).await)
}

/// Prints the log with virtual times if `KVSTORE_SIM_LOG` is set (as in `openraft=debug`).
fn log_if_asked(start: Instant) {
    use tracing_subscriber::filter::{LevelFilter, Targets};
    use tracing_subscriber::fmt::format::Writer;
    use tracing_subscriber::fmt::time::FormatTime;
    use tracing_subscriber::prelude::*;

    struct Virtual(Instant);
    impl FormatTime for Virtual {
        fn format_time(&self, writer: &mut Writer<'_>) -> std::fmt::Result {
            write!(writer, "{:>6} ms", self.0.elapsed().as_millis())
        }
    }
    if let Ok(filter) = std::env::var("KVSTORE_SIM_LOG") {
        let filter: Targets = filter.parse().expect("KVSTORE_SIM_LOG lists TARGET=LEVEL");
        let subscriber =
            tracing_subscriber::fmt().with_max_level(LevelFilter::TRACE).with_ansi(false);
        // A second run in one process keeps the first subscriber.
        let _ = subscriber.with_timer(Virtual(start)).finish().with(filter).try_init();
    }
}

/// Runs `work` on a virtual clock. Fails if any task panics, for example on a broken invariant.
pub fn simulate<T>(seed: u64, work: impl AsyncFnOnce() -> T) -> T {
    let mut output = None;
    run_to_completion(seed, Box::pin(async { output = Some(work().await) }));
    output.expect("the work has completed")
}

/// Not generic, so that the runtime is compiled once instead of once for each test.
fn run_to_completion(seed: u64, work: LocalBoxFuture<'_, ()>) {
    kvstore_db::test_mode::enable();
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().start_paused(true).build().expect("a runtime");

    let panics_before = panics();
    seeded(seed, || {
        runtime.block_on(async {
            log_if_asked(Instant::now());
            work.await;
        });
    });

    let has_panicked = panics() > panics_before;
    assert!(!has_panicked || kvstore_db::injected_bugs::is_any(), "seed {seed}: a task panicked");
}

#[test]
#[should_panic(expected = "seed 7: a task panicked")]
fn panic_in_a_background_task_fails_the_simulation() {
    simulate(7, async || _ = tokio::spawn(async { panic!("a broken invariant") }).await);
}

struct Run {
    cluster: Arc<Cluster>,
    record: Arc<Record>,
    invariants: Invariants,
    looks: u32,
    /// This thread's panic count before the run.
    panics: u64,
}

thread_local! {
    static PANICS: Cell<u64> = const { Cell::new(0) };
}

/// Returns the number of panics on this thread. A panic in a spawned task would otherwise go
/// unnoticed.
pub fn panics() -> u64 {
    static COUNT: Once = Once::new();
    COUNT.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            PANICS.set(PANICS.get() + 1);
            print(panic);
        }));
    });
    PANICS.get()
}

impl Run {
    async fn start(plan: &Plan, seed: u64) -> Self {
        let cluster = Cluster::new(plan.shape.clone(), seed);
        if plan.has_crash_hints {
            cluster.enable_crash_hints(&cluster.random_lease_readers());
        }
        cluster.start_all().await.expect("empty disks that work");
        let record = Arc::new(Record::new());
        let invariants = Invariants::new(&cluster, &record);
        Self { cluster, record, invariants, looks: 0, panics: panics() }
    }

    async fn finish(mut self, plan: &Plan, seed: u64) -> Report {
        let deeds = self.safety(plan, seed).await;
        if self.record.violation().is_none() {
            self.liveness().await;
        }
        if self.record.violation().is_none() {
            self.scan().await;
        }
        let took_ms = self.cluster.now_ms();
        self.cluster.end().await;
        let mut violation = self.record.violation();
        if violation.is_none() && self.panics < panics() {
            violation = Some("a task panicked: see above".to_owned());
        }
        if violation.is_none() {
            violation = match check(&self.record.history, STATES_MAX) {
                Verdict::Linearizable => None,
                verdict => Some(format!("{verdict:?}")),
            };
        }
        Report {
            violation,
            leaders: self.invariants.leaders(),
            deeds,
            traffic: self.cluster.network.traffic(),
            counts: self.record.counts(),
            erased: self.invariants.erased(),
            prefetched_rows: super::prefetched_rows(),
            trace: (self.record.trace_hash(), self.cluster.network.trace_hash()),
            took_ms,
        }
    }

    fn look(&mut self) {
        self.invariants.check_progress();
        self.looks += 1;
        if self.looks.is_multiple_of(LOOKS_PER_STATE) {
            self.invariants.check_data();
        }
    }

    /// Waits for `work`, and checks invariants meanwhile.
    async fn watch<T>(&mut self, work: impl Future<Output = T>) -> T {
        tokio::pin!(work);
        loop {
            if let Ok(done) = timeout(LOOK_INTERVAL, &mut work).await {
                self.look();
                return done;
            }
            self.look();
        }
    }

    async fn safety(&mut self, plan: &Plan, seed: u64) -> Deeds {
        let clients = Clients::start(&self.cluster, &self.record, &plan.load, seed);
        let nemesis = Nemesis::new(&self.cluster, &self.record, &plan.appetite, seed);
        self.watch(async {
            let deeds = nemesis.work(plan.duration).await;
            clients.stop().await;
            deeds
        })
        .await
    }

    async fn liveness(&mut self) {
        let (cluster, record) = (Arc::clone(&self.cluster), Arc::clone(&self.record));
        let deadline = Instant::now() + ARRIVED_WITHIN;
        while let Err(how) = cluster.check_converged() {
            if Instant::now() > deadline {
                return self.record.violate(format!("replica placement does not converge: {how}"));
            }
            self.watch(sleep(LOOK_INTERVAL)).await;
        }
        let work = async {
            write_and_read_all(&cluster, &record).await;
            expire_in_all(&cluster, &record).await;
        };
        let all = self.watch(timeout(LIVELY_WITHIN, work)).await;
        if all.is_err() {
            let what = format!("a key was not written and read {LIVELY_WITHIN:?} after all faults");
            return self.record.violate(what);
        }
        let deadline = Instant::now() + LIVELY_WITHIN;
        while let Err(how) = self.invariants.settled() {
            if Instant::now() > deadline {
                return self.record.violate(format!("replicas do not converge: {how}"));
            }
            self.watch(sleep(LOOK_INTERVAL)).await;
        }
        self.invariants.check_data();
    }

    async fn scan(&mut self) {
        let (cluster, record) = (Arc::clone(&self.cluster), Arc::clone(&self.record));
        for (path, (value, version)) in record.promised() {
            let (group, key) = path.split_once('/').expect("a group and a key");
            let group = GroupId(group.parse().expect("a number"));
            for node in cluster.holders(group) {
                let read =
                    cluster.get(node, group, LIVELY_WITHIN, |engine| access::read(engine, key));
                let found = self.watch(read).await;
                if found.as_ref().ok() != Some(&Some((value, version))) {
                    let what = format!(
                        "{key} was stored as {value}, {version}; node {node} reads {found:?}"
                    );
                    return record.violate(what);
                }
            }
        }
    }
}

/// Writes and reads every shared key at every node.
async fn write_and_read_all(cluster: &Cluster, record: &Record) {
    for number in 0..KEYS {
        let (key, group) = (shared_key(number), cluster.group_of(number));
        let value = record.propose(&[&key]);
        let action = Action::put(linz::Value(value));
        let call = record.history.call(1_000, &key, action, cluster.now_ms());
        let call = call.expect("the history is not full");
        let change = access::put(&key, value, 0, None);
        let version = loop {
            let id = format!("last-{number}");
            match cluster.settle(group, &change, &id, LIVELY_WITHIN).await {
                Ok(Outcome::Put { version }) => break version,
                _ => sleep(LOOK_INTERVAL).await,
            }
        };
        let stored = Seen::Ok(Answer::Stored(linz::Version(version.0)));
        record.history.returns(call, stored, cluster.now_ms());
        for node in cluster.holders(group) {
            read_once(cluster, record, node, &key, group).await;
        }
    }
}

/// Checks that a key with a TTL expires on time in every group, despite the earlier clock jumps.
async fn expire_in_all(cluster: &Cluster, record: &Record) {
    for group in cluster.groups() {
        let key = format!("last-ttl-{}", group.0);
        let change = access::put_for(&key, record.propose(&[&key]), TTL_SECONDS);
        let called = Instant::now();
        let stored = loop {
            match cluster.settle(group, &change, &key, LIVELY_WITHIN).await {
                Ok(Outcome::Put { .. }) => break Instant::now(),
                _ => sleep(LOOK_INTERVAL).await,
            }
        };
        let ttl = Duration::from_secs(TTL_SECONDS.into());
        loop {
            access::tick(cluster, group).await;
            let node = cluster.leader(group).unwrap_or(0);
            let look = |engine: &dyn StorageEngine| access::read(engine, &key);
            match cluster.get(node, group, LIVELY_WITHIN, look).await {
                Ok(None) if called.elapsed() < ttl / 2 => {
                    let what = format!("{key} lived for {:?} of {ttl:?}", called.elapsed());
                    return record.violate(what);
                }
                Ok(None) => break,
                _ if stored.elapsed() > ttl + GONE_WITHIN => {
                    let what = format!(
                        "{key} still exists after {:?}, with a ttl of {ttl:?}",
                        stored.elapsed()
                    );
                    return record.violate(what);
                }
                _ => sleep(LOOK_INTERVAL * 20).await,
            }
        }
        record.trace((key, called.elapsed().as_millis()));
    }
}

async fn read_once(cluster: &Cluster, record: &Record, node: usize, key: &str, group: GroupId) {
    let found: Option<(u64, Version)> = loop {
        let call = record.history.call(1_000, key, Action::Get, cluster.now_ms());
        let call = call.expect("the history is not full");
        let limit = Duration::from_secs(2);
        let found = cluster.get(node, group, limit, |engine| access::read(engine, key)).await;
        let outcome = match &found {
            Ok(Some((value, version))) => {
                Seen::Ok(Answer::Found(linz::Value(*value), linz::Version(version.0)))
            }
            Ok(None) => Seen::Ok(Answer::Missing),
            Err(_) => Seen::Failed,
        };
        record.history.returns(call, outcome, cluster.now_ms());
        match found {
            Ok(found) => break found,
            Err(_) => sleep(LOOK_INTERVAL).await,
        }
    };
    record.trace((node, key, found));
}
