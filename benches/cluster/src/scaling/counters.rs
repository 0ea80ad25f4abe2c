//! Counts the work that a cluster does, from its Prometheus metrics and from `/proc`.

use std::collections::HashMap;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use crate::Outcome;
use crate::cluster::Cluster;
use crate::process::{TICK, read};
use crate::threads::Threads;

const SCRAPE_TIMEOUT: Duration = Duration::from_secs(10);

/// Where a count comes from.
pub enum Source {
    /// A metric, summed over all nodes and labels.
    Sum(&'static str),
    /// A per-shard metric. Each shard counts once, with the highest value among its replicas.
    PerShard(&'static str),
    /// Voluntary context switches. Involuntary switches mostly reflect the quota.
    WakeUps,
}

/// The reported counts, with their column titles.
pub const COUNTS: [(&str, Source); 8] = [
    ("peer messages", Source::Sum("kvstore_peer_messages_total")),
    ("socket writes", Source::Sum("kvstore_peer_batches_total")),
    ("request bytes", Source::Sum("kvstore_peer_sent_bytes_total")),
    ("entries", Source::PerShard("kvstore_raft_applied_index")),
    ("syncs", Source::Sum("kvstore_wal_fsync_duration_seconds_count")),
    ("read rounds", Source::Sum("kvstore_read_rounds_total")),
    ("wake-ups", Source::WakeUps),
    ("txn retries", Source::Sum("kvstore_txn_retries_total")),
];

/// The number of times that any node became the leader of a shard.
pub const LEADER_CHANGES: Source = Source::Sum("kvstore_raft_leader_changes_total");

/// A cluster's cumulative counters at one point in time.
#[derive(Default)]
pub struct Counters {
    /// The concatenated metrics of all nodes.
    metrics: String,
    threads: Threads,
}

impl Counters {
    pub fn read(cluster: &Cluster) -> Outcome<Self> {
        let mut counters = Self::default();
        for node in &cluster.nodes {
            counters.metrics += &scrape(node.other_port)
                .map_err(|error| format!("cannot read the metrics of {}: {error}", node.name))?;
        }
        counters.threads = Threads::read(cluster)?;
        Ok(counters)
    }

    /// Returns a count's increase since `before`, or NaN if the binary lacks the metric.
    pub fn since(&self, before: &Self, source: &Source) -> f64 {
        let increase = |name, merge: fn(f64, f64) -> f64| {
            self.total(name, merge).unwrap_or(f64::NAN) - before.total(name, merge).unwrap_or(0.0)
        };
        match source {
            Source::Sum(name) => increase(name, |a, b| a + b),
            Source::PerShard(name) => increase(name, f64::max),
            Source::WakeUps => self.threads.wake_ups_since(&before.threads) as f64,
        }
    }

    /// Merges each series of a metric across the nodes, and sums the series.
    fn total(&self, name: &str, merge: fn(f64, f64) -> f64) -> Option<f64> {
        let mut series = HashMap::new();
        let samples = self.metrics.lines().filter_map(|line| line.strip_prefix(name));
        for sample in samples.filter(|rest| rest.starts_with([' ', '{'])) {
            let (labels, value) = sample.rsplit_once(' ')?;
            let merged = series.entry(labels).or_insert(0.0);
            *merged = merge(*merged, value.parse().ok()?);
        }
        (!series.is_empty()).then(|| series.values().sum())
    }
}

/// Fetches a node's metrics with HTTP/1.0, which has no chunked encoding.
fn scrape(port: u16) -> Outcome<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(SCRAPE_TIMEOUT))?;
    stream.write_all(b"GET /actuator/prometheus HTTP/1.0\r\nHost: localhost\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    match response.split_once("\r\n\r\n") {
        Some((head, body)) if head.split(' ').nth(1) == Some("200") => Ok(body.to_owned()),
        _ => Err(response.lines().next().unwrap_or("empty response").into()),
    }
}

/// Returns the time that the machine's processors have spent idle or waiting for I/O, in seconds.
pub fn idle_seconds() -> Outcome<f64> {
    let stat = read("/proc/stat")?;
    let fields = stat.split_ascii_whitespace().skip(4).take(2);
    Ok(fields.map(str::parse::<f64>).sum::<Result<f64, _>>()? * TICK.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_count_once_and_missing_metrics_are_not_zero() {
        let of = |text: &str| Counters { metrics: text.to_owned(), ..Counters::default() };
        let before = of("m{shard=\"0\"} 1\n");
        let after = of("m{shard=\"0\"} 5\nm{shard=\"1\"} 2\nm_sum 99\nm{shard=\"0\"} 4\n");
        let sources = [Source::Sum("m"), Source::PerShard("m"), Source::Sum("x")];
        assert_eq!(
            sources.map(|source| after.since(&before, &source).to_string()),
            ["10", "6", "NaN"]
        );
    }
}
