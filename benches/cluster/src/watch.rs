//! Benchmarks watches: the delay until watchers receive a write's event, and the server CPU time
//! per event.
//!
//! The delay is measured both from sending the write and from its response, because the second
//! measure alone favors a server that responds late.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::task::JoinSet;
use tokio::time::sleep_until;
use tonic::transport::{Channel, Endpoint};
use tonic::{Status, Streaming};

use crate::client::Connections;
use crate::cluster::Cluster;
use crate::options::Options;
use crate::process::Usage;
use crate::proto::etcdserverpb as etcd;
use crate::proto::kvstore::v1 as kvstore;
use crate::rows::Spread;
use crate::{Outcome, System};

/// Number of watchers per connection.
const STREAMS: usize = 100;

/// How long to wait for outstanding events after the last put.
const PATIENCE: Duration = Duration::from_secs(10);

/// Each written value contains the sequence number of its put, in at most this many digits.
const DIGITS: usize = 10;

/// A watch workload.
struct Load {
    name: &'static str,
    /// True if all watchers watch the same key, so that each put fans out to every watcher.
    is_shared: bool,
    puts_per_second: u32,
    /// Number of additional watchers that watch all keys but never read their streams.
    stalled: usize,
}

const LOADS: [Load; 3] = [
    Load { name: "a key for each watcher", is_shared: false, puts_per_second: 2_000, stalled: 0 },
    Load { name: "beside 100 stalled", is_shared: false, puts_per_second: 2_000, stalled: 100 },
    Load { name: "one key for all", is_shared: true, puts_per_second: 50, stalled: 0 },
];

/// Per-put timestamps, in microseconds since `start`.
struct Times {
    start: Instant,
    sent: Vec<AtomicU64>,
    answered: Vec<AtomicU64>,
    /// When the last watcher received each put's event.
    received: Vec<AtomicU64>,
    events: AtomicU64,
}

impl Times {
    fn new(puts: usize) -> Self {
        let zeros = || (0..puts).map(|_| AtomicU64::new(0)).collect();
        let (sent, answered, received) = (zeros(), zeros(), zeros());
        Self { start: Instant::now(), sent, answered, received, events: AtomicU64::new(0) }
    }

    fn now(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    /// Records when a watch event arrived. `value` identifies the put that caused the event.
    fn note(&self, value: &[u8]) {
        let number = value.get(1..=DIGITS).and_then(|digits| std::str::from_utf8(digits).ok());
        let number = number.and_then(|digits| digits.trim().parse::<usize>().ok());
        if let Some(received) = number.and_then(|number| self.received.get(number)) {
            received.fetch_max(self.now(), Ordering::Relaxed);
            self.events.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// One watcher's event stream.
enum Events {
    Etcd(Streaming<etcd::WatchResponse>),
    Kvstore(Streaming<kvstore::WatchResponse>),
}

impl Events {
    /// Watches `key`, or the range `key..end` if `end` is not empty. Returns once the watch is
    /// established.
    async fn open(system: System, channel: Channel, key: &str, end: &str) -> Result<Self, Status> {
        let mut events = match system {
            System::Etcd => {
                let create = etcd::WatchCreateRequest {
                    key: key.to_owned().into(),
                    range_end: end.to_owned().into(),
                    ..Default::default()
                };
                let union = etcd::watch_request::RequestUnion::CreateRequest(create);
                let request = etcd::WatchRequest { request_union: Some(union) };
                // Keep the request stream open, because closing it would end the watch.
                let requests = tokio_stream::StreamExt::chain(
                    tokio_stream::once(request),
                    tokio_stream::pending(),
                );
                let mut client = etcd::watch_client::WatchClient::new(channel);
                Self::Etcd(client.watch(requests).await?.into_inner())
            }
            System::Kvstore => {
                let mut request = kvstore::WatchRequest::default();
                if end.is_empty() {
                    request.keys.push(key.to_owned());
                } else {
                    (request.start_key, request.end_key) = (key.to_owned(), end.to_owned());
                }
                let mut client = kvstore::kv_service_client::KvServiceClient::new(channel);
                Self::Kvstore(client.watch(request).await?.into_inner())
            }
        };
        // In both systems, the first message confirms that the watch is established.
        events.next().await?;
        Ok(events)
    }

    /// Waits for the next message and returns the values of its events.
    async fn next(&mut self) -> Result<Vec<Bytes>, Status> {
        let ended = || Status::aborted("a watch has ended");
        Ok(match self {
            Self::Etcd(stream) => {
                let events = stream.message().await?.ok_or_else(ended)?.events.into_iter();
                events.filter_map(|event| Some(event.kv?.value)).collect()
            }
            Self::Kvstore(stream) => {
                let events = stream.message().await?.ok_or_else(ended)?.events.into_iter();
                let value = |event: kvstore::Event| match event.item?.content? {
                    kvstore::item::Content::Value(text) => Some(text.into()),
                    kvstore::item::Content::Raw(bytes) => Some(bytes),
                };
                events.filter_map(value).collect()
            }
        })
    }
}

/// Measures one system with the given number of watchers.
pub async fn measure(system: System, watchers: usize, options: &Options) -> Outcome<()> {
    for load in &LOADS {
        let mut cluster = Cluster::start(system, options, &options.settings)?;
        let connections = Connections::open(&mut cluster, options.connections).await?;
        let puts = options.time.as_secs_f64() * f64::from(load.puts_per_second);
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it is small")]
        let times = Arc::new(Times::new(puts as usize));
        let mut watching = watch_all(&cluster, load, watchers, &times).await?;
        let stalled = stall(&cluster, &connections, load.stalled).await?;
        let before = cluster.usages()?;
        let took = put_all(&connections, load, watchers, &times).await?;
        let all = times.answered.len() * if load.is_shared { watchers } else { 1 };
        let deadline = Instant::now() + PATIENCE;
        while times.events.load(Ordering::Relaxed) < all as u64 {
            if Instant::now() > deadline {
                let came = times.events.load(Ordering::Relaxed);
                return Err(format!("{}: got {came} of {all} events", system.name()).into());
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
            if let Some(ended) = watching.try_join_next() {
                ended??;
            }
        }
        let used = cluster.usages()?.into_iter().zip(before).map(|(after, before)| after - before);
        print(system, load, &times, took, used.sum::<Usage>().cpu);
        drop(stalled);
        watching.shutdown().await;
        cluster.stop()?;
    }
    Ok(())
}

/// Opens `count` watchers of all keys that never read their streams, and writes large values to
/// fill their buffers.
async fn stall(cluster: &Cluster, connections: &Connections, count: usize) -> Outcome<Vec<Events>> {
    let mut stalled = Vec::new();
    for node in cluster.nodes.iter().cycle().take(count) {
        let endpoint = Endpoint::from_shared(node.address.clone())?;
        let channel = endpoint.initial_stream_window_size(1 << 16).connect().await?;
        stalled.push(Events::open(cluster.system, channel, "watched/", "watched0").await?);
    }
    let (mut choice, key) = (connections.of_caller(0, Spread::All), "watched/filler");
    for _ in 0..100 {
        choice.next(key).put(key.to_owned(), format!("\"{:20000}\"", "").into()).await?;
    }
    Ok(stalled)
}

async fn watch_all(
    cluster: &Cluster,
    load: &Load,
    watchers: usize,
    times: &Arc<Times>,
) -> Outcome<JoinSet<Result<(), Status>>> {
    let mut watching = JoinSet::new();
    let mut channels = Vec::new();
    for number in 0..watchers {
        if number % STREAMS == 0 {
            let node = &cluster.nodes[channels.len() % cluster.nodes.len()];
            channels.push(Endpoint::from_shared(node.address.clone())?.connect().await?);
        }
        let channel = channels[number / STREAMS].clone();
        let key = key(load, number);
        let mut events = Events::open(cluster.system, channel, &key, "").await?;
        let times = Arc::clone(times);
        watching.spawn(async move {
            loop {
                events.next().await?.iter().for_each(|value| times.note(value));
            }
        });
    }
    Ok(watching)
}

/// Sends puts at the workload's fixed rate without waiting for responses (open loop).
async fn put_all(
    connections: &Connections,
    load: &Load,
    watchers: usize,
    times: &Arc<Times>,
) -> Outcome<Duration> {
    let mut choice = connections.of_caller(0, Spread::All);
    let (start, mut putting) = (Instant::now(), JoinSet::new());
    for number in 0..times.answered.len() {
        let due = start + Duration::from_secs(1) * u32::try_from(number)? / load.puts_per_second;
        sleep_until(due.into()).await;
        let key = key(load, number % watchers);
        let value = format!("\"{number:<99}\"");
        let (mut client, times) = (choice.next(&key), Arc::clone(times));
        putting.spawn(async move {
            times.sent[number].store(times.now(), Ordering::Relaxed);
            client.put(key, value.into()).await?;
            times.answered[number].store(times.now(), Ordering::Relaxed);
            Ok::<_, Status>(())
        });
    }
    while let Some(done) = putting.join_next().await {
        done??;
    }
    Ok(start.elapsed())
}

fn key(load: &Load, number: usize) -> String {
    let number = if load.is_shared { 0 } else { number };
    format!("watched/{number:06}")
}

/// Prints the table's caption and header.
pub fn print_head(watchers: usize) {
    println!(
        "\n{watchers} watchers; each delay ends when the last watcher receives the put's event\n"
    );
    println!(
        "| system | load | puts/s | events/s | from sending: p50, p99 ms | from the response: p50, p99 ms | server CPU us/event |"
    );
    println!("|{}", "---|".repeat(7));
}

/// Formats the median and 99th percentile of the delays from `starts` to `ends`, in milliseconds.
fn percentiles(starts: &[AtomicU64], ends: &[AtomicU64]) -> String {
    let delay = |(start, end): (&AtomicU64, &AtomicU64)| {
        end.load(Ordering::Relaxed).saturating_sub(start.load(Ordering::Relaxed))
    };
    let mut delays: Vec<u64> = starts.iter().zip(ends).map(delay).collect();
    delays.sort_unstable();
    let at = |percent: usize| delays[delays.len() * percent / 100] as f64 / 1e3;
    format!("{:.2}, {:.2}", at(50), at(99))
}

fn print(system: System, load: &Load, times: &Times, took: Duration, cpu: Duration) {
    let (seconds, events) = (took.as_secs_f64(), times.events.load(Ordering::Relaxed) as f64);
    println!(
        "| {} | {} | {:.0} | {:.0} | {} | {} | {:.1} |",
        system.name(),
        load.name,
        times.sent.len() as f64 / seconds,
        events / seconds,
        percentiles(&times.sent, &times.received),
        percentiles(&times.answered, &times.received),
        cpu.as_secs_f64() * 1e6 / events,
    );
}
