//! Estimates how the shard count affects a cluster's capacity for a mix of requests.
//!
//! The cost of a request is the CPU time that it adds to the busiest node, where 1 is a put to any
//! node of an unsplit three-node cluster. More shards spread the work over more nodes, but fewer
//! requests then share each log entry and message, and multi-key requests need several shards. The
//! constants are fitted to the measurements in the tests, which they match within about a third.

use crate::node::request_mix::{Arrivals, HASH_SLICES, RequestMix};

/// The node that receives a request does this much work, and each replica [`REPLICA_COST`].
const RECEIVER_COST: f64 = 1.5;
const REPLICA_COST: f64 = 0.5;

/// As [`RECEIVER_COST`] for a leader, which need not forward the request.
const LEADER_COST: f64 = 1.2;

/// The loss of batching, per natural logarithm of the replicas on a node.
const FORWARDED_BATCHING_LOSS: f64 = 0.45;
const DIRECT_BATCHING_LOSS: f64 = 0.25;

/// The costs of other requests relative to a put, with one shard.
const READ_WEIGHT: f64 = 0.5;
const SCATTERED_WEIGHT: f64 = 1.3;
const TRANSACTION_WEIGHT: f64 = 2.5;

/// The cost of a scattered request grows with this power of the shard count.
const FAN_OUT_EXPONENT: f64 = 0.55;

/// Two-phase commit multiplies the cost of an atomic write by this factor.
const TWO_PHASE_FACTOR: f64 = 3.5;

/// The apply task can limit the capacity once it is busy for this part of the time.
const APPLY_BOTTLENECK: f64 = 0.5;

/// The part of the time for which a node's resources were busy, from 0 to 1.
#[derive(Debug, Clone, Copy, Default, PartialEq, serde::Serialize, serde::Deserialize)]
pub(super) struct Utilization {
    /// All cores that the node may use.
    pub(super) cpu: f64,
    /// The busiest shard's apply task, which runs on one core.
    pub(super) apply: f64,
}

impl Utilization {
    pub(super) const fn highest(self) -> f64 {
        self.cpu.max(self.apply)
    }
}

/// A cluster and its requests.
#[derive(Debug, Clone, Copy)]
pub(super) struct CostModel {
    pub(super) nodes: u32,
    /// The replicas of each shard, from 1 to `nodes`.
    pub(super) replicas: u32,
    /// The current shard count.
    pub(super) shards: u32,
    pub(super) mix: RequestMix,
    /// The highest values of any node.
    pub(super) utilization: Utilization,
}

impl CostModel {
    /// Returns the capacity with `shards` shards, relative to the current capacity.
    pub(super) fn gain(&self, shards: u32) -> f64 {
        if self.mix.total() == 0 {
            return 1.0;
        }

        let cpu_gain = self.cost(self.shards) / self.cost(shards);
        let Utilization { cpu, apply } = self.utilization;
        let next_apply = apply * self.apply_cost(shards) / self.apply_cost(self.shards);
        if apply.max(next_apply) < APPLY_BOTTLENECK {
            return cpu_gain;
        }
        self.utilization.highest() / next_apply.max(cpu / cpu_gain)
    }

    /// True if most requests need two-phase commit, or would after a split.
    pub(super) const fn is_mostly_transactions(&self) -> bool {
        2 * self.mix.transactions > self.mix.total()
    }

    /// Describes the requests that gain most from a change to `shards` shards.
    pub(super) fn main_beneficiary(&self, shards: u32) -> &'static str {
        let descriptions = [
            "clients send requests to the shard leaders",
            "clients send requests to any node",
            "ranges or batches span shards",
            "atomic writes span shards",
        ];
        let before = self.costs(self.shards);
        let after = self.costs(shards);

        let saving = |class: &usize| before[*class] - after[*class];
        let best = (0..descriptions.len()).max_by(|a, b| saving(a).total_cmp(&saving(b)));
        descriptions[best.expect("there are request classes")]
    }

    /// Returns the number of replicas on the fullest node.
    pub(super) const fn replicas_per_node(&self, shards: u32) -> u32 {
        (shards * self.replicas).div_ceil(self.nodes)
    }

    fn cost(&self, shards: u32) -> f64 {
        self.costs(shards).iter().sum()
    }

    /// Returns the total costs of direct, forwarded and scattered requests, and of transactions.
    fn costs(&self, shards: u32) -> [f64; 4] {
        let nodes = f64::from(self.nodes);
        let count = f64::from(shards);
        let stored = f64::from(self.replicas_per_node(shards)) / count;
        let led = f64::from(shards.div_ceil(self.nodes)) / count;

        let crowding = (count * f64::from(self.replicas) / nodes).max(1.0).ln();
        let direct_loss = 1.0 + DIRECT_BATCHING_LOSS * crowding;
        let forwarded_loss = 1.0 + FORWARDED_BATCHING_LOSS * crowding;

        let direct = LEADER_COST * self.skewed(led) + REPLICA_COST * self.skewed(stored);
        let forwarded = RECEIVER_COST / nodes + REPLICA_COST * self.skewed(stored);
        let spread = RECEIVER_COST / nodes + REPLICA_COST * stored;
        let transaction = TRANSACTION_WEIGHT * commit_factor(shards) * spread;

        let RequestMix { reads, writes, scattered, transactions, .. } = self.mix;
        let all = real(writes.total) + READ_WEIGHT * real(reads.total);
        let routed = self.routed(writes) + READ_WEIGHT * self.routed(reads);
        [
            routed * direct * direct_loss,
            (all - routed) * forwarded * forwarded_loss,
            real(scattered) * SCATTERED_WEIGHT * spread * count.powf(FAN_OUT_EXPONENT),
            real(transactions) * transaction * forwarded_loss,
        ]
    }

    /// Returns the work of the busiest apply task, which is never 0.
    fn apply_cost(&self, shards: u32) -> f64 {
        let share = 1.0 / f64::from(shards);
        let transactions = real(self.mix.transactions) * TRANSACTION_WEIGHT * commit_factor(shards);
        real(self.mix.writes.total.max(1)) * self.skewed(share) + transactions * share
    }

    /// Returns the requests that clients routed to the leader, excluding chance arrivals.
    fn routed(&self, arrivals: Arrivals) -> f64 {
        above_chance(arrivals.at_leader, arrivals.total, self.nodes)
    }

    /// Corrects an even share of the requests for a hot key group, which no count can spread.
    fn skewed(&self, share: f64) -> f64 {
        let total: u64 = self.mix.by_hash.iter().sum();
        let hottest = self.mix.by_hash.into_iter().max().unwrap_or(0);
        let hot = above_chance(hottest, total, HASH_SLICES) / real(total.max(1));
        hot + (1.0 - hot) * share
    }
}

const fn commit_factor(shards: u32) -> f64 {
    if shards == 1 { 1.0 } else { TWO_PHASE_FACTOR }
}

/// Estimates how many of `total` requests were aimed at a target that received `hits`, if the rest
/// chose one of `targets` at random.
fn above_chance(hits: u64, total: u64, targets: u32) -> f64 {
    let excess = (hits * u64::from(targets)).saturating_sub(total);
    real(excess) / f64::from(targets.max(2) - 1)
}

#[expect(clippy::cast_precision_loss, reason = "estimates need few digits")]
pub(super) const fn real(count: u64) -> f64 {
    count as f64
}

#[cfg(test)]
mod tests {
    use super::super::tests::{batches, puts_to_any_node, puts_to_leaders, ranges};
    use super::*;

    /// Nodes, shards, and the capacity by CPU time for puts to any node, puts to the leader, ranges
    /// of 10 keys and atomic batches of 4 keys. Three nodes with requests to any node are 1.
    const MEASURED: [(u32, u32, [f64; 4]); 10] = [
        (3, 1, [1.0, 0.6, 1.0, 1.0]),
        (4, 1, [1.4, 0.6, 1.3, 1.3]),
        (4, 4, [0.9, 1.1, 0.6, 0.3]),
        (4, 16, [0.7, 1.1, 0.4, 0.2]),
        (6, 2, [2.0, 1.2, 1.2, 0.5]),
        (6, 6, [1.3, 2.0, 0.8, 0.5]),
        (6, 16, [1.0, 1.4, 0.4, 0.3]),
        (9, 3, [2.7, 1.6, 1.2, 0.8]),
        (9, 9, [1.9, 2.0, 0.8, 0.6]),
        (9, 16, [1.7, 2.4, 0.6, 0.4]),
    ];

    fn cost(nodes: u32, shards: u32, mix: RequestMix) -> f64 {
        let utilization = Utilization::default();
        CostModel { nodes, replicas: 3, shards, mix, utilization }.cost(shards)
    }

    #[test]
    fn model_matches_the_measurements() {
        let baselines = [puts_to_any_node(3), puts_to_any_node(3), ranges(), batches()];
        for (nodes, shards, capacities) in MEASURED {
            let mixes = [puts_to_any_node(nodes), puts_to_leaders(), ranges(), batches()];
            for ((mix, baseline), measured) in mixes.into_iter().zip(baselines).zip(capacities) {
                let predicted = cost(3, 1, baseline) / cost(nodes, shards, mix);
                assert!(
                    (0.7..1.4).contains(&(predicted / measured)),
                    "{nodes} nodes, {shards} shards: {predicted} instead of {measured}"
                );
            }
        }
    }
}
