//! Measures the cost of rebalancing: bytes transferred, request latency during the moves, and load
//! balance afterwards.
//!
//! Three nodes with default settings are filled with data. Two more join in turn and take over
//! their share of the leaders. Requests arrive at a fixed rate throughout. Latency is measured from
//! a request's scheduled start, to avoid coordinated omission.
//!
//! The data is incompressible, so value bytes and transferred bytes are comparable. Baseline
//! traffic (the workload's log entries, and heartbeats) is subtracted.
//!
//! A debug build runs a small workload and checks only the bytes, because its timings are
//! meaningless and it has too few samples. With a release build, or an optimized binary in
//! `KVSTORE_TEST_PROGRAM`, the test takes about two minutes and checks everything:
//!
//! ```sh
//! KVSTORE_TEST_BENCHMARK=1 \
//!     cargo test --release --test cluster -- --include-ignored --nocapture performance_targets
//! ```
//!
//! `KVSTORE_TEST_CLUSTER_MEBIBYTES` sets the amount of data, and `KVSTORE_TEST_CLUSTER_RATE` the
//! requests per second.

#![expect(clippy::cast_precision_loss, reason = "counts of a measurement, far below 2^53")]

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::{Add, Sub};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use kvstore_db::router::shard_of;
use kvstore_net::proto::v1::BatchPutRequest;
use kvstore_net::proto::v1::kv_service_client::KvServiceClient;
use linz::{Action, Outcome, Value};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::task::JoinSet;
use tokio::time::sleep_until;
use tonic::transport::Channel;

use crate::harness::is_benchmark;
use crate::number;
use crate::support::client::Client;
use crate::support::cluster::{Cluster, Setup};
use crate::support::operator::Seen;
use crate::support::process::PROGRAM_VARIABLE;
use crate::support::scenario::TURN;
use crate::support::statistics::Distribution;

/// Default workload size, which the environment can override.
struct Scale {
    /// The number of shards, which is large enough to spread the leaders evenly over five nodes.
    shards: u32,
    mebibytes: u64,
    /// Requests per second.
    rate: u64,
    /// Number of requests measured in each steady-state phase.
    calls: usize,
}

const SMALL_SCALE: Scale = Scale { shards: 20, mebibytes: 16, rate: 200, calls: 800 };
const FULL_SCALE: Scale = Scale { shards: 64, mebibytes: 200, rate: 1_000, calls: 15_000 };

/// The size in bytes of each value that is stored before the measurement.
const VALUE_BYTES: usize = 4 << 10;

/// The number of values that one request stores while the cluster is being filled.
const BATCH: usize = 256;

/// Number of clients. Each sends requests on a fixed schedule.
const CALLERS: usize = 32;

/// Time limit for the measured calls.
const CALLS_WITHIN: Duration = Duration::from_mins(2);

/// Polling interval while waiting for enough requests.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Timeout of one attempt.
const DEADLINE: Duration = Duration::from_secs(2);

/// Maximum bytes sent, as a multiple of the data that has to move.
const SENT_MAX: f64 = 1.2;

/// Replaces `SENT_MAX` for the small debug workload, where unrelated peer traffic is a larger share
/// of the bytes sent.
const SENT_MAX_OF_LITTLE: f64 = 1.5;

/// The highest allowed ratio of the p99 latency while a node joins to the steady-state p99. The
/// steady state is measured before, between and after the joins. A join lasts until the new node
/// leads its share of the shards.
const SLOWER_MAX: f64 = 3.0;

/// Maximum relative difference between the number of writes that a node handles and the average per
/// node.
const UNEVEN_MAX: f64 = 0.15;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn two_nodes_join_under_load() {
    let _turn = TURN.lock().await;
    let is_full_scale = !cfg!(debug_assertions) || std::env::var_os(PROGRAM_VARIABLE).is_some();
    let scale = if is_full_scale { FULL_SCALE } else { SMALL_SCALE };
    let mebibytes = number("KVSTORE_TEST_CLUSTER_MEBIBYTES").unwrap_or(scale.mebibytes);
    let rate = number("KVSTORE_TEST_CLUSTER_RATE").unwrap_or(scale.rate);
    // Disable the change log, because it would add to the data that moves.
    let setup = Setup::of(3).shards(scale.shards).with(&[("KVSTORE_WATCH_HISTORYTIME", "0")]);
    let mut cluster = Cluster::start(&setup).await;
    cluster.all_settle().await;
    let begun = Instant::now();
    fill(&cluster, mebibytes).await;
    println!("bars: {mebibytes} MiB stored in {:.1?}, {rate} calls a second", begun.elapsed());
    let load = Pace::start(&cluster, rate);
    let before = Sent::by(&cluster).await;
    let begun = Instant::now();
    load.wait_for_calls(scale.calls).await;
    let sent = Sent::by(&cluster).await - before;
    let anyway = sent.messages / begun.elapsed().as_secs_f64();
    let mut quiet = load.take("three nodes, nothing moves");

    let (mut sent, mut least, mut moving) = (Sent::default(), 0.0, Vec::new());
    let mut counted = Vec::new();
    for _ in 0..2 {
        let (before, begun) = (Sent::by(&cluster).await, Instant::now());
        let node = cluster.join().await;
        cluster.all_settle().await;
        let mut moved = Sent::by(&cluster).await - before;
        moved.messages -= anyway * begun.elapsed().as_secs_f64();
        let had_to = bytes_that_had_to_move(&cluster, mebibytes).await;
        let name = cluster.nodes[node].name.clone();
        println!(
            "bars: {name} joined in {:.1?}: {:.1} MB of files and {:.1} MB of messages, at least {:.1} MB had to be",
            begun.elapsed(),
            moved.files / 1e6,
            moved.messages / 1e6,
            had_to / 1e6,
        );
        (sent, least) = (sent + moved, least + had_to);
        moving.extend(load.take(&format!("{name} joins")));
        leaders_settle(&cluster).await;
        moving.extend(load.take(&format!("leaders move to {name}")));
        counted = load.shards();
        load.wait_for_calls(scale.calls).await;
        quiet.extend(load.take(&format!("{} nodes, nothing moves", cluster.nodes.len())));
    }
    let parts = parts(&cluster, &counted, &load.shards()).await;
    load.stop().await;

    let slower = p99(moving).div_duration_f64(p99(quiet));
    let times = (sent.files + sent.messages) / least;
    let even = 1.0 / cluster.nodes.len() as f64;
    let uneven = parts.values().map(|part| (part / even - 1.0).abs()).fold(0.0, f64::max);
    println!("bars: sent {times:.3} times what had to be (at most {SENT_MAX})");
    println!("bars: p99 {slower:.2} times that of quiet times (at most {SLOWER_MAX})");
    println!("bars: writes at most {:.1} % from even (at most 15): {parts:.3?}", 100.0 * uneven);
    if is_full_scale {
        assert!(times <= SENT_MAX && uneven <= UNEVEN_MAX);
        assert!(!is_benchmark() || slower <= SLOWER_MAX);
    } else {
        assert!(times <= SENT_MAX_OF_LITTLE);
    }
    assert!(sent.files > sent.messages, "most data must move as files");
}

/// Stores incompressible values, using one client per node.
async fn fill(cluster: &Cluster, mebibytes: u64) {
    let values = usize::try_from(mebibytes << 20).expect("it is less than memory") / VALUE_BYTES;
    let nodes = cluster.nodes.len();
    let mut callers = JoinSet::new();
    for (number, node) in cluster.nodes.iter().enumerate() {
        let mut client = connect(node.grpc).await;
        callers.spawn(async move {
            let mut random = SmallRng::seed_from_u64(number as u64);
            let keys: Vec<usize> = (number..values).step_by(nodes).collect();
            for keys in keys.chunks(BATCH) {
                let entry = |key: &usize| (format!("fill/{key}"), text(&mut random));
                let entries = keys.iter().map(entry).collect();
                let put =
                    BatchPutRequest { entries, per_shard: true, ..BatchPutRequest::default() };
                client.batch_put(put).await.expect("it is stored");
            }
        });
    }
    while let Some(done) = callers.join_next().await {
        done.expect("no caller panics");
    }
}

async fn connect(grpc: SocketAddr) -> KvServiceClient<Channel> {
    KvServiceClient::connect(format!("http://{grpc}")).await.expect("it listens")
}

/// Returns a JSON string of random letters.
fn text(random: &mut SmallRng) -> String {
    let letters = random.sample_iter(rand::distr::Alphanumeric).take(VALUE_BYTES - 2);
    format!("\"{}\"", letters.map(char::from).collect::<String>())
}

fn p99(took: Vec<Duration>) -> Duration {
    Distribution::of(took).percentile(99)
}

/// Bytes that nodes have sent to each other.
#[derive(Debug, Default, Clone, Copy)]
struct Sent {
    files: f64,
    messages: f64,
}

impl Add for Sent {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { files: self.files + other.files, messages: self.messages + other.messages }
    }
}

impl Sub for Sent {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self { files: self.files - other.files, messages: self.messages - other.messages }
    }
}

impl Sent {
    /// Returns the bytes sent so far.
    async fn by(cluster: &Cluster) -> Self {
        let mut sum = Self::default();
        for node in &cluster.nodes {
            let url = format!("http://{}/actuator/prometheus", node.http);
            let text = reqwest::get(url).await.expect("it answers").text().await.expect("text");
            let count = |kind: &str| {
                let name = format!("kvstore_peer_sent_bytes_total{{kind=\"{kind}\"}} ");
                let count = text.lines().find_map(|line| line.strip_prefix(&name));
                count.and_then(|count| count.parse::<f64>().ok()).expect("it is counted")
            };
            sum = sum + Self { files: count("files"), messages: count("messages") };
        }
        sum
    }
}

/// Returns the minimum number of bytes that the newest node had to receive for the replicas to be
/// spread evenly over all nodes.
async fn bytes_that_had_to_move(cluster: &Cluster, mebibytes: u64) -> f64 {
    let Seen { nodes, shards } = cluster.seen().await.expect("it answers");
    let replicas = shards.iter().map(|shard| shard.voters.len()).sum::<usize>();
    let share = (replicas / nodes.len()) as f64;
    share * (mebibytes << 20) as f64 / shards.len() as f64
}

/// Waits until every shard is led by its preferred node.
async fn leaders_settle(cluster: &Cluster) {
    let names = cluster.names();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let is_led =
        |shard: &kvstore_net::proto::admin::Shard| shard.target.first() == Some(&shard.leader);
    cluster.settles_when(&names, |seen| seen.shards.iter().all(is_led)).await;
    assert_even(&cluster.seen().await.expect("it answers"));
}

/// Checks that the nodes' leader counts differ by at most one.
fn assert_even(seen: &Seen) {
    let mut leads: BTreeMap<&str, usize> = BTreeMap::new();
    for shard in &seen.shards {
        *leads.entry(&shard.leader).or_default() += 1;
    }
    let even = seen.shards.len() / seen.nodes.len();
    let is_even = leads.len() == seen.nodes.len()
        && leads.values().all(|count| (even..=even + 1).contains(count));
    assert!(is_even, "{leads:?}");
}

/// Returns each node's share of the writes between two samples. A write counts for its shard's
/// leader.
async fn parts(cluster: &Cluster, before: &[u64], after: &[u64]) -> BTreeMap<String, f64> {
    let seen = cluster.seen().await.expect("it answers");
    let written = |shard: usize| after[shard] - before[shard];
    let all: u64 = (0..after.len()).map(written).sum();
    let mut parts: BTreeMap<String, f64> = BTreeMap::new();
    for shard in &seen.shards {
        let part = written(shard.id as usize) as f64 / all as f64;
        *parts.entry(shard.leader.clone()).or_default() += part;
    }
    assert_eq!(parts.keys().collect::<BTreeSet<_>>(), seen.nodes.keys().collect());
    parts
}

/// A fixed-rate workload.
struct Pace {
    seen: Arc<PaceSeen>,
    callers: JoinSet<()>,
}

/// The clients' measurements.
#[derive(Default)]
struct PaceSeen {
    took: Mutex<Vec<Duration>>,
    /// The number of writes to each shard.
    shards: Mutex<Vec<u64>>,
    tries: Mutex<u64>,
    stop: AtomicBool,
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Pace {
    fn start(cluster: &Cluster, rate: u64) -> Self {
        let seen = Arc::new(PaceSeen::default());
        *lock(&seen.shards) = vec![0; cluster.shards as usize];
        let begun = tokio::time::Instant::now();
        let mut callers = JoinSet::new();
        for number in 0..CALLERS {
            let client = Client::new(cluster.reached(), number);
            let every = Duration::from_secs(1) * u32::try_from(CALLERS).expect("few")
                / u32::try_from(rate).expect("a rate");
            let first = begun + every.mul_f64(number as f64 / CALLERS as f64);
            callers.spawn(call(client, number, first, every, Arc::clone(&seen)));
        }
        Self { seen, callers }
    }

    /// Waits until `calls` requests have completed since the last `take`.
    async fn wait_for_calls(&self, calls: usize) {
        let deadline = Instant::now() + CALLS_WITHIN;
        while lock(&self.seen.took).len() < calls {
            assert!(Instant::now() < deadline, "not {calls} calls within {CALLS_WITHIN:?}");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Prints, returns and resets the recorded latencies.
    fn take(&self, what: &str) -> Vec<Duration> {
        let took = std::mem::take(&mut *lock(&self.seen.took));
        let tries = std::mem::take(&mut *lock(&self.seen.tries));
        let distribution = Distribution::of(took.clone());
        let millis = |percent| distribution.percentile(percent).as_secs_f64() * 1e3;
        let (p50, p99, max) = (millis(50), millis(99), millis(100));
        println!("bars: {what}: p50 {p50:.2} p99 {p99:.2} max {max:.0} ms, {tries} repeats");
        took
    }

    fn shards(&self) -> Vec<u64> {
        lock(&self.seen.shards).clone()
    }

    async fn stop(mut self) {
        self.seen.stop.store(true, Ordering::SeqCst);
        while let Some(ended) = self.callers.join_next().await {
            ended.expect("no caller panics");
        }
    }
}

/// Runs one client, which alternates reads and writes. A failed request is retried on the next
/// node.
async fn call(
    mut client: Client,
    number: usize,
    first: tokio::time::Instant,
    every: Duration,
    seen: Arc<PaceSeen>,
) {
    let mut random = SmallRng::seed_from_u64(number as u64);
    let mut due = first;
    for count in 0_u64.. {
        sleep_until(due).await;
        if seen.stop.load(Ordering::SeqCst) {
            return;
        }
        let key = format!("load/{}", random.random_range(0..100_000));
        let reads = count % 2 == 0;
        let action = if reads { Action::Get } else { Action::put(Value(count)) };
        let id = format!("{number}-{count}");
        loop {
            if client.connect().await
                && let (Outcome::Ok(_), _) = client.call(&key, action, Some(&id), DEADLINE).await
            {
                break;
            }
            *lock(&seen.tries) += 1;
        }
        lock(&seen.took).push(due.elapsed());
        if !reads {
            let mut shards = lock(&seen.shards);
            let shard_count = u32::try_from(shards.len()).expect("few");
            shards[shard_of(key.as_bytes(), shard_count).0 as usize] += 1;
        }
        due += every;
    }
}
