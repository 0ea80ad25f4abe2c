//! The workloads, one per report row. Each runs closed-loop workers (one request in flight per
//! worker) for a fixed time after a warm-up.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hdrhistogram::Histogram;
use tokio::task::JoinSet;
use tonic::Status;

use crate::Outcome;
use crate::client::{Atomicity, Choice, Connections};
use crate::cluster::Cluster;
use crate::keys::{self, GROUP_KEYS, Random, grouped_key, is_value, key, value};
use crate::options::Options;
use crate::process::Usage;

/// Lowest latency that the histogram resolves, in microseconds.
const LATENCY_MIN: u64 = 1;

/// Highest latency that the histogram records, in microseconds. Higher latencies are clamped.
const LATENCY_MAX: u64 = 60_000_000;

/// Significant digits of the latency histogram.
const DIGITS: u8 = 3;

/// How long to wait for in-flight calls after a workload ends.
const PATIENCE: Duration = Duration::from_secs(30);

/// A worker stops after this many failures.
const FAILURES_MAX: u64 = 100;

/// Number of workers that preload the keys.
const PRELOAD_CALLERS: u64 = 256;

/// Keys per request while loading in batches.
const LOAD_BATCH: u16 = 500;

/// Keys per request while overwriting. etcd allows 128 operations in a transaction.
const OVERWRITE_BATCH: u16 = 100;

/// How a workload's requests are routed to nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Spread {
    /// Requests are spread evenly across all nodes.
    All,
    /// All requests go to a single node.
    One,
    /// Each request goes to the leader for its key. etcd has only one leader. For kvstore, the
    /// benchmark looks up the leader of the key's shard, as the bundled clients do.
    Leader,
    /// Requests are spread evenly across the replicas of the key's shard.
    Replica,
}

/// The writes that precede a workload. Each state is measured on a separate cluster, so that it does
/// not depend on which other workloads are selected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DataState {
    /// The preload, and the writes of the preceding workloads.
    Shared,
    /// Each key was written once.
    Fresh,
    /// Each key was written once, and then overwritten five times.
    Overwritten,
}

impl DataState {
    pub const ALL: [Self; 3] = [Self::Shared, Self::Fresh, Self::Overwritten];

    pub const fn overwrites(self) -> usize {
        match self {
            Self::Shared | Self::Fresh => 0,
            Self::Overwritten => 5,
        }
    }
}

/// The type of request that a workload sends.
#[derive(Debug, Clone, Copy)]
enum Calls {
    /// Single-key reads and writes.
    Single {
        /// Percentage of requests that are reads. The rest are writes.
        reads_percent: u64,
    },
    /// Single-key writes with a request id, as the client libraries send them.
    PutWithId,
    /// Batch writes of this many keys.
    BatchPut(u32),
    /// Transactions that write two keys if the first key exists.
    Txn,
    /// Range reads of this many consecutive keys.
    Range(u32),
}

const PUT: Calls = Calls::Single { reads_percent: 0 };
const GET: Calls = Calls::Single { reads_percent: 100 };
const MIXED: Calls = Calls::Single { reads_percent: 50 };

/// A benchmark workload, whose results form one row of the report.
#[derive(Debug, Clone, Copy)]
pub struct Row {
    pub name: &'static str,
    calls: Calls,
    /// Number of workers. `None` uses the `clients=` option.
    callers: Option<usize>,
    spread: Spread,
    pub data: DataState,
    /// True if all keys of a request belong to one key group.
    pub is_grouped: bool,
    /// Target throughput, as a multiple of etcd's.
    pub bar: Option<f64>,
}

impl Row {
    /// True if each request reads at most ten keys.
    pub fn is_small_read(&self) -> bool {
        !self.writes() && self.keys_min() <= 10
    }

    /// True if the workload sends any writes.
    pub const fn writes(&self) -> bool {
        !matches!(self.calls, Calls::Single { reads_percent: 100 } | Calls::Range(_))
    }

    /// Returns the minimum number of preloaded keys that the workload needs.
    pub fn keys_min(&self) -> u64 {
        match self.calls {
            _ if self.is_grouped => GROUP_KEYS,
            Calls::Single { .. } | Calls::PutWithId => 1,
            Calls::Txn => 2,
            Calls::BatchPut(count) | Calls::Range(count) => count.into(),
        }
    }
}

const fn row(name: &'static str, calls: Calls) -> Row {
    Row {
        name,
        calls,
        callers: None,
        spread: Spread::All,
        data: DataState::Shared,
        is_grouped: false,
        bar: None,
    }
}

const fn range_row(name: &'static str, keys: u32, data: DataState, bar: f64) -> Row {
    Row { data, bar: Some(bar), ..row(name, Calls::Range(keys)) }
}

/// All workloads, in the order in which they are reported.
pub const ROWS: [Row; 17] = [
    Row { bar: Some(3.0), ..row("put", PUT) },
    Row { bar: Some(3.0), ..row("get", GET) },
    row("mixed", MIXED),
    Row { callers: Some(512), bar: Some(2.5), ..row("put-512-callers", PUT) },
    Row { callers: Some(512), bar: Some(2.0), ..row("get-512-callers", GET) },
    Row { bar: Some(2.0), ..row("batch-put-4", Calls::BatchPut(4)) },
    Row { bar: Some(3.0), ..row("txn", Calls::Txn) },
    range_row("range-10", 10, DataState::Fresh, 3.0),
    range_row("range-1000", 1_000, DataState::Fresh, 4.0),
    range_row("range-10-updated", 10, DataState::Overwritten, 3.0),
    range_row("range-1000-updated", 1_000, DataState::Overwritten, 4.0),
    Row { spread: Spread::Leader, ..row("put-at-leader", PUT) },
    Row { spread: Spread::Leader, ..row("get-at-leader", GET) },
    Row { spread: Spread::One, ..row("put-one-node", PUT) },
    Row { spread: Spread::One, ..row("get-one-node", GET) },
    Row { callers: Some(1), bar: Some(2.0), ..row("put-one-caller", PUT) },
    Row { callers: Some(1), bar: Some(3.0), ..row("get-one-caller", GET) },
];

/// The workloads of the scaling benchmark.
pub const SCALING_ROWS: [Row; 12] = [
    row("put", PUT),
    Row { spread: Spread::Replica, ..row("put-at-replica", PUT) },
    Row { spread: Spread::Leader, ..row("put-at-leader", PUT) },
    Row { spread: Spread::Leader, ..row("put-with-id", Calls::PutWithId) },
    row("get", GET),
    Row { spread: Spread::Replica, ..row("get-at-replica", GET) },
    Row { spread: Spread::Leader, ..row("get-at-leader", GET) },
    row("range-10", Calls::Range(10)),
    Row { is_grouped: true, ..row("group-range-10", Calls::Range(10)) },
    Row { is_grouped: true, ..row("group-txn", Calls::Txn) },
    Row { is_grouped: true, ..row("group-batch-put-4", Calls::BatchPut(4)) },
    // Last, because cross-shard transactions leave cleanup work that would slow the next row.
    row("batch-put-4", Calls::BatchPut(4)),
];

/// The workloads of the cost benchmark. The reads are first, so that the data they read does not
/// depend on which writes are selected.
pub const COST_ROWS: [Row; 9] = [
    row("get", GET),
    Row { spread: Spread::Leader, ..row("get-at-leader", GET) },
    row("range-10", Calls::Range(10)),
    row("range-1000", Calls::Range(1_000)),
    row("put", PUT),
    Row { spread: Spread::Leader, ..row("put-at-leader", PUT) },
    Row { spread: Spread::Leader, ..row("put-with-id", Calls::PutWithId) },
    row("txn", Calls::Txn),
    row("batch-put-4", Calls::BatchPut(4)),
];

/// The measurements of one workload.
#[derive(Debug, Clone)]
pub struct Figures {
    pub latencies: Histogram<u64>,
    pub time: Duration,
    /// All calls, including those before and after the measurement window.
    pub calls_sent: u64,
    /// Total CPU time and disk writes of all server processes.
    pub servers: Usage,
    /// CPU time of the busiest node.
    pub busiest_cpu: Duration,
    pub client: Usage,
    pub failures: Failures,
}

/// Calls that failed or returned wrong data, including during the warm-up.
#[derive(Debug, Clone, Default)]
pub struct Failures {
    pub count: u64,
    pub example: Option<String>,
}

impl Failures {
    fn note(&mut self, what: String) {
        self.count += 1;
        self.example.get_or_insert(what);
    }

    fn merge(&mut self, other: Self) {
        self.count += other.count;
        self.example = self.example.take().or(other.example);
    }
}

/// A benchmark worker that sends one request at a time.
pub struct Caller {
    connections: Choice,
    random: Random,
    keys: u64,
    /// All key indexes, sorted by key. Empty unless the workload reads ranges.
    order: Arc<[u64]>,
    calls: Calls,
    is_grouped: bool,
}

impl Caller {
    pub fn new(row: Row, connections: &Connections, options: &Options) -> Self {
        let order = match row.calls {
            Calls::Range(_) => keys::in_order(options.keys),
            _ => Vec::new(),
        };
        Self {
            connections: connections.of_caller(0, row.spread),
            random: Random::new(options.seed),
            keys: options.keys,
            order: order.into(),
            calls: row.calls,
            is_grouped: row.is_grouped,
        }
    }

    /// Returns another worker for the same workload, which starts at a different connection.
    fn fork(&self, number: usize, seed: u64) -> Self {
        Self {
            connections: self.connections.for_caller(number),
            random: Random::new(seed),
            order: Arc::clone(&self.order),
            ..*self
        }
    }

    /// Sends requests until the end of the window `counted`. Returns the latencies of the calls that
    /// completed within the window, the number of all calls, and the failures.
    async fn run(mut self, counted: Range<Instant>) -> (Vec<u64>, u64, Failures) {
        let (mut latencies, mut calls, mut failures) = (Vec::new(), 0, Failures::default());
        let mut sent = Instant::now();
        while sent < counted.end && failures.count < FAILURES_MAX {
            let outcome = self.call().await;
            let returned = Instant::now();
            match outcome {
                Err(failure) => failures.note(failure),
                Ok(()) if counted.contains(&returned) => {
                    latencies.push(micros(returned - sent));
                }
                Ok(()) => {}
            }
            sent = returned;
            calls += 1;
        }
        (latencies, calls, failures)
    }

    /// Sends one request and checks the response.
    pub async fn call(&mut self) -> Result<(), String> {
        match self.calls {
            Calls::Single { reads_percent } => self.single(reads_percent).await,
            Calls::BatchPut(count) => self.batch_put(count).await,
            Calls::PutWithId => self.put_with_id().await,
            Calls::Txn => self.txn().await,
            Calls::Range(count) => self.range(count).await,
        }
    }

    /// Returns the function that maps an index to its key.
    fn key_format(&self) -> fn(u64) -> String {
        if self.is_grouped { grouped_key } else { key }
    }

    /// Picks the first of `count` consecutive indexes. Their keys are either in one key group, or
    /// scattered over the key space, because `key` hashes each index.
    fn first_index(&mut self, count: u32) -> u64 {
        let span = if self.is_grouped { GROUP_KEYS } else { self.keys };
        self.random.below(self.keys / span) * span + self.random.below(span - u64::from(count) + 1)
    }

    async fn batch_put(&mut self, count: u32) -> Result<(), String> {
        let (first, key) = (self.first_index(count), self.key_format());
        let indexes = first..first + u64::from(count);
        let pairs = indexes.map(|index| (key(index), value(index, &mut self.random))).collect();
        let mut client = self.connections.next(&key(first));
        client.batch_put(pairs, Atomicity::Batch).await.map_err(|status| status.to_string())
    }

    async fn txn(&mut self) -> Result<(), String> {
        let (first, key) = (self.first_index(2), self.key_format());
        let pairs = [first, first + 1].map(|index| (key(index), value(index, &mut self.random)));
        let mut client = self.connections.next(&key(first));
        client.txn(pairs).await.map_err(|status| status.to_string())
    }

    async fn range(&mut self, count: u32) -> Result<(), String> {
        let length = count as usize;
        let (first, key) = (self.first_index(count), self.key_format());
        // End the range right after the requested keys, because etcd counts all keys in the range,
        // even those beyond the limit.
        let (indexes, end) = if self.is_grouped {
            let last = first + u64::from(count) - 1;
            ([first, last], key(last) + "~")
        } else {
            let first = usize::try_from(first).expect("an index of a slice");
            let next = self.order.get(first + length);
            let end = next.map_or_else(|| keys::END.to_owned(), |index| key(*index));
            ([self.order[first], self.order[first + length - 1]], end)
        };
        let start = key(indexes[0]);
        let mut client = self.connections.next(&start);
        let page =
            client.range(start.clone(), end, count).await.map_err(|status| status.to_string())?;
        let is_pair = |(index, (name, value)): (u64, &(Bytes, Bytes))| {
            *name == key(index) && is_value(index, value)
        };
        let are_pairs =
            page.ends.as_ref().is_some_and(|ends| indexes.into_iter().zip(ends).all(is_pair));
        if page.count == length && are_pairs {
            return Ok(());
        }
        Err(format!("reading {count} keys from {start} returned wrong data: {page:?}"))
    }

    async fn put_with_id(&mut self) -> Result<(), String> {
        let index = self.random.below(self.keys);
        let name = key(index);
        let value = value(index, &mut self.random);
        let id = format!("{:016x}{:016x}", self.random.next(), self.random.next());

        let mut client = self.connections.next(&name);
        client.put_with_id(name, value, Some(id)).await.map_err(|status| status.to_string())
    }

    async fn single(&mut self, reads_percent: u64) -> Result<(), String> {
        let index = self.random.below(self.keys);
        let name = key(index);
        let mut client = self.connections.next(&name);
        if self.random.below(100) >= reads_percent {
            let value = value(index, &mut self.random);
            return client.put(name, value).await.map_err(|status| status.to_string());
        }
        match client.get(name).await {
            Ok(Some(value)) if is_value(index, &value) => Ok(()),
            Ok(Some(value)) => Err(format!("key {} has the wrong value {value:?}", key(index))),
            Ok(None) => Err(format!("{} is missing", key(index))),
            Err(status) => Err(status.to_string()),
        }
    }
}

/// Runs one workload and returns its measurements.
pub async fn measure(
    row: Row,
    cluster: &mut Cluster,
    connections: &mut Connections,
    options: &Options,
    seed: u64,
) -> Outcome<Figures> {
    connections.learn(cluster).await?;
    let template = Caller::new(row, connections, options);
    let from = Instant::now() + options.warm_up;
    let counted = from..from + options.time;
    let mut seeds = Random::new(seed);
    let mut callers = JoinSet::new();
    for number in 0..row.callers.unwrap_or(options.clients) {
        callers.spawn(template.fork(number, seeds.next()).run(counted.clone()));
    }
    tokio::time::sleep_until(counted.start.into()).await;
    let (servers, client) = (cluster.usages()?, Usage::own()?);
    tokio::time::sleep_until(counted.end.into()).await;
    let client = Usage::own()? - client;
    let pairs = cluster.usages()?.into_iter().zip(servers);
    let servers: Vec<Usage> = pairs.map(|(after, before)| after - before).collect();
    let mut figures = Figures {
        latencies: histogram(),
        time: options.time,
        calls_sent: 0,
        busiest_cpu: servers.iter().map(|node| node.cpu).max().unwrap_or_default(),
        servers: servers.into_iter().sum(),
        client,
        failures: Failures::default(),
    };
    let joined = async {
        while let Some(caller) = callers.join_next().await {
            let (latencies, calls, failures) = caller?;
            for latency in latencies {
                figures.latencies.saturating_record(latency);
            }
            figures.calls_sent += calls;
            figures.failures.merge(failures);
        }
        Outcome::Ok(())
    };
    tokio::time::timeout(PATIENCE, joined)
        .await
        .map_err(|_| format!("{}: a call timed out after {PATIENCE:?}", row.name))??;
    cluster.check()?;
    Ok(figures)
}

/// Writes the initial value of every key before the measurements start.
pub async fn preload(connections: &Connections, keys: u64, seed: u64) -> Outcome<()> {
    let mut callers = JoinSet::new();
    for first in 0..PRELOAD_CALLERS {
        let mut connections = connections.of_caller(usize::try_from(first)?, Spread::All);
        let mut random = Random::new(seed.wrapping_add(first));
        callers.spawn(async move {
            let mut index = first;
            while index < keys {
                let name = key(index);
                connections.next(&name).put(name.clone(), value(index, &mut random)).await?;
                index += PRELOAD_CALLERS;
            }
            Ok::<_, Status>(())
        });
    }
    while let Some(caller) = callers.join_next().await {
        caller?.map_err(|status| format!("failed to preload keys: {status}"))?;
    }
    Ok(())
}

/// Writes the initial value of every key with sequential batches, which needs few requests.
pub async fn load_in_batches(
    connections: &Connections,
    key: fn(u64) -> String,
    options: &Options,
) -> Outcome<()> {
    write_in_batches(connections, key, options.keys, LOAD_BATCH, options.seed).await
}

/// Writes a new value under every key.
pub async fn overwrite(connections: &Connections, keys: u64, seed: u64) -> Outcome<()> {
    write_in_batches(connections, key, keys, OVERWRITE_BATCH, seed).await
}

async fn write_in_batches(
    connections: &Connections,
    key: fn(u64) -> String,
    keys: u64,
    batch: u16,
    seed: u64,
) -> Outcome<()> {
    let mut choice = connections.of_caller(0, Spread::All);
    let mut random = Random::new(seed);
    for first in (0..keys).step_by(batch.into()) {
        let indexes = first..keys.min(first + u64::from(batch));
        let pairs = indexes.map(|index| (key(index), value(index, &mut random))).collect();
        let stored = choice.next(&key(first)).batch_put(pairs, Atomicity::PerShard).await;
        stored.map_err(|status| format!("failed to load keys: {status}"))?;
    }
    Ok(())
}

fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(LATENCY_MIN, LATENCY_MAX, DIGITS).expect("the bounds are legal")
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
