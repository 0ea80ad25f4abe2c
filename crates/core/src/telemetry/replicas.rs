//! Counts of all replicas of a node. The replicas count by themselves, and the server registers the
//! counts once it has opened them.

use prometheus::core::Collector;
use prometheus::{Histogram, HistogramOpts, IntCounter, IntCounterVec, Opts, exponential_buckets};

use super::checks::CheckMetrics;
use super::metrics::Metrics;
use super::stages::StageTimings;

/// See the [module](self).
pub struct ReplicaMetrics {
    /// The time of writes in each stage.
    pub stages: StageTimings,
    /// Shards that this node has begun to lead. The sum over all nodes is the number of elections.
    pub leader_changes: IntCounter,
    /// Snapshots that other replicas took from here.
    pub snapshots_sent: IntCounter,
    /// Snapshots that replicas here took over.
    pub snapshots_received: IntCounter,
    /// Questions to other nodes whose answers let reads begin.
    pub read_rounds: IntCounter,
    /// Reads that began after such a question.
    pub reads_confirmed: IntCounter,
    /// The time for which writes of a shard waited for a backup or snapshot.
    pub held: Histogram,
    #[doc(hidden)]
    pub checks: CheckMetrics,
    snapshots: IntCounterVec,
}

impl Default for ReplicaMetrics {
    fn default() -> Self {
        let valid = "the name is valid";
        let counter = |name, help| IntCounter::new(name, help).expect(valid);
        let help = "Snapshots of shards between this node and others";
        let snapshots = Opts::new("kvstore_raft_snapshots_total", help);
        let snapshots = IntCounterVec::new(snapshots, &["direction"]).expect(valid);
        Self {
            stages: StageTimings::default(),
            leader_changes: counter(
                "kvstore_raft_leader_changes_total",
                "Shards that this node has begun to lead",
            ),
            snapshots_sent: snapshots.with_label_values(&["sent"]),
            snapshots_received: snapshots.with_label_values(&["received"]),
            read_rounds: counter(
                "kvstore_read_rounds_total",
                "Questions to other nodes that let reads begin",
            ),
            reads_confirmed: counter(
                "kvstore_reads_confirmed_total",
                "Reads that began after a question to other nodes",
            ),
            held: Histogram::with_opts(
                HistogramOpts::new(
                    "kvstore_writes_held_seconds",
                    "Time for which writes of a shard waited for a backup or snapshot",
                )
                .buckets(exponential_buckets(0.001, 2.0, 10).expect(valid)),
            )
            .expect(valid),
            checks: CheckMetrics::default(),
            snapshots,
        }
    }
}

impl ReplicaMetrics {
    /// Shows the counts among `metrics`. Fails when that was done before.
    pub fn register(&self, metrics: &Metrics) -> prometheus::Result<()> {
        let collectors: [Box<dyn Collector>; 6] = [
            Box::new(self.stages.clone()),
            Box::new(self.leader_changes.clone()),
            Box::new(self.snapshots.clone()),
            Box::new(self.read_rounds.clone()),
            Box::new(self.reads_confirmed.clone()),
            Box::new(self.held.clone()),
        ];
        let mut collectors = collectors.into_iter().chain(self.checks.collectors());
        collectors.try_for_each(|collector| metrics.register(collector))
    }
}
