//! Metrics shared by all replicas on a node. The replicas update them directly, and the server
//! registers them after it has opened the replicas.

use prometheus::core::Collector;
use prometheus::{
    Histogram, HistogramOpts, IntCounter, IntCounterVec, IntGauge, Opts, exponential_buckets,
};

use super::checks::CheckMetrics;
use super::indexes::IndexMetrics;
use super::metrics::Metrics;
use super::stages::StageTimings;

/// Raft, read and write metrics, aggregated over all replicas on a node.
pub struct ReplicaMetrics {
    /// The latency of each write stage.
    pub stages: StageTimings,
    /// Times that this node became a shard's leader. The sum over all nodes is the number of
    /// elections.
    pub leader_changes: IntCounter,
    /// Snapshots sent to other nodes.
    pub snapshots_sent: IntCounter,
    /// Snapshots received from other nodes.
    pub snapshots_received: IntCounter,
    /// ReadIndex rounds sent to other nodes.
    pub read_rounds: IntCounter,
    /// Reads that were confirmed by a ReadIndex round.
    pub reads_confirmed: IntCounter,
    /// Time for which the write barrier of a backup or snapshot paused a shard's writes.
    pub held: Histogram,
    /// Attempts of cross-shard transactions that were aborted and retried.
    pub txn_retries: IntCounter,
    /// Idempotent retries that received the stored result for their request id.
    pub dedup_hits: IntCounter,
    pub checks: CheckMetrics,
    pub indexes: IndexMetrics,
    /// Leases in the shards that this node leads.
    pub leases: IntGauge,
    /// Leases that this node has expired.
    pub lease_expirations: IntCounter,
    snapshots: IntCounterVec,
}

impl Default for ReplicaMetrics {
    fn default() -> Self {
        let valid = "the name is valid";
        let counter = |name, help| IntCounter::new(name, help).expect(valid);

        let help = "Raft snapshots sent to or received from other nodes, by direction";
        let snapshots = Opts::new("kvstore_raft_snapshots_total", help);
        let snapshots = IntCounterVec::new(snapshots, &["direction"]).expect(valid);

        Self {
            stages: StageTimings::default(),
            leader_changes: counter(
                "kvstore_raft_leader_changes_total",
                "Times that this node became the leader of a shard",
            ),
            snapshots_sent: snapshots.with_label_values(&["sent"]),
            snapshots_received: snapshots.with_label_values(&["received"]),
            read_rounds: counter(
                "kvstore_read_rounds_total",
                "ReadIndex rounds sent to other nodes to confirm linearizable reads",
            ),
            reads_confirmed: counter(
                "kvstore_reads_confirmed_total",
                "Linearizable reads confirmed by a ReadIndex round",
            ),
            held: Histogram::with_opts(
                HistogramOpts::new(
                    "kvstore_writes_held_seconds",
                    "Time for which a backup or snapshot paused a shard's writes",
                )
                .buckets(exponential_buckets(0.001, 2.0, 10).expect(valid)),
            )
            .expect(valid),
            txn_retries: counter(
                "kvstore_txn_retries_total",
                "Retries of cross-shard transactions, mostly because of lock conflicts",
            ),
            dedup_hits: counter(
                "kvstore_dedup_hits_total",
                "Retried writes that this node's replicas have deduplicated by their request id",
            ),
            checks: CheckMetrics::default(),
            indexes: IndexMetrics::default(),
            leases: IntGauge::new("kvstore_leases", "Leases in the shards that this node leads")
                .expect(valid),
            lease_expirations: counter(
                "kvstore_lease_expirations_total",
                "Leases that this node ended because they were not renewed in time",
            ),
            snapshots,
        }
    }
}

impl ReplicaMetrics {
    /// Registers these metrics with `metrics`. Fails if they are already registered.
    pub fn register(&self, metrics: &Metrics) -> prometheus::Result<()> {
        let collectors: [Box<dyn Collector>; 10] = [
            Box::new(self.stages.clone()),
            Box::new(self.leader_changes.clone()),
            Box::new(self.snapshots.clone()),
            Box::new(self.read_rounds.clone()),
            Box::new(self.reads_confirmed.clone()),
            Box::new(self.held.clone()),
            Box::new(self.txn_retries.clone()),
            Box::new(self.dedup_hits.clone()),
            Box::new(self.leases.clone()),
            Box::new(self.lease_expirations.clone()),
        ];
        let mut collectors =
            collectors.into_iter().chain(self.checks.collectors()).chain(self.indexes.collectors());
        collectors.try_for_each(|collector| metrics.register(collector))
    }
}
