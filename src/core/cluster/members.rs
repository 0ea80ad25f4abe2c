//! Computes each node's target load for placement: its share of the replicas, and an upper bound.
//!
//! # Shares
//!
//! The replicas (shards times replication factor) are divided in proportion to the weights by
//! water-filling, subject to two limits: a shard has at most one replica per node, and at most
//! [`Spread::zone_limits`] per zone. A node or zone that would exceed its limit gets exactly the
//! limit, and the remainder is divided among the others. This is done first across zones, and then
//! across the nodes of each zone.
//!
//! The shares are therefore always achievable. Zones take precedence over weights: with three
//! replicas and three zones, every zone holds a full copy of the data, however small the zone is.
//!
//! Shares are exact fractions, so that every machine computes the same result.
//!
//! # Zones
//!
//! The per-zone limit is the smallest number that still allows all replicas of a shard to be
//! placed. It is 1 if there are enough zones. A node without a zone forms its own zone, so without
//! any zones the limit simply requires a shard's nodes to be distinct.
//!
//! Used by `cluster/placement`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::NodeName;

/// A node's relative capacity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Weight(pub u16);

impl Weight {
    /// The default weight.
    pub const USUAL: Self = Self(100);
    /// The weight of a node that must hold no replicas, because it is being drained.
    pub const NONE: Self = Self(0);
    /// The maximum weight, ten times the default.
    pub const MAX: Self = Self(1_000);
}

/// A failure domain, such as a rack, a room or a data center.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Zone(pub String);

/// The properties of a node that placement depends on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The node's relative share of the data.
    pub weight: Weight,
    /// The node's zone. A node without a zone is its own failure domain.
    pub zone: Option<Zone>,
}

impl Default for Member {
    fn default() -> Self {
        Self { weight: Weight::USUAL, zone: None }
    }
}

/// All nodes, ordered by name. Placement depends on no other order.
pub type Members = BTreeMap<NodeName, Member>;

/// A fractional number of replicas.
#[derive(Debug, Clone, Copy)]
struct Share {
    numerator: u128,
    denominator: u128,
}

impl Share {
    const fn whole(replicas: u128) -> Self {
        Self { numerator: replicas, denominator: 1 }
    }
}

/// A node's target load, in replicas.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Load {
    /// The node's fair share of all replicas, rounded down.
    pub floor: usize,
    /// The node's fair share of all replicas, rounded up.
    pub ceil: usize,
    /// The maximum number of replicas on the node: 25 % above its fair share, or one more than the
    /// rounded-up share, whichever is larger. Without that extra slot, nodes in a small cluster
    /// would have to swap replicas just to free capacity.
    pub bound: usize,
}

impl Load {
    fn new(share: Share, shards: usize) -> Self {
        let Share { numerator, denominator } = share;
        let replicas = |count: u128| usize::try_from(count).unwrap_or(usize::MAX).min(shards);
        let ceil = numerator.div_ceil(denominator);
        let quarter_above = 5 * numerator / (4 * denominator);
        Self {
            floor: replicas(numerator / denominator),
            ceil: replicas(ceil),
            bound: replicas(quarter_above.max(ceil + 1)),
        }
    }
}

/// The distribution of a cluster's replicas over its nodes. Nodes are identified by their index in
/// the order of names.
pub(super) struct Spread {
    /// Replicas of each shard: the replication factor, or the number of nodes that may hold
    /// replicas if that is smaller.
    pub replicas: usize,
    /// The load of each node; zero when its weight is zero.
    pub loads: Vec<Load>,
    /// The zone of each node.
    pub zones: Vec<usize>,
    /// The maximum number of replicas of one shard in each zone.
    pub zone_limits: Vec<usize>,
}

impl Spread {
    /// Spreads `shards` shards with `replication_factor` replicas each over `members`.
    pub(super) fn new(members: &Members, shards: usize, replication_factor: usize) -> Self {
        let zones = zones(members);
        let mut nodes_of = vec![Vec::new(); zones.iter().max().map_or(0, |last| last + 1)];
        let mut weights = vec![0; members.len()];
        for (node, member) in members.values().enumerate() {
            weights[node] = u128::from(member.weight.0);
            if member.weight != Weight::NONE {
                nodes_of[zones[node]].push(node);
            }
        }

        let replicas = replication_factor.min(nodes_of.iter().map(Vec::len).sum());
        let zone_limits = zone_limits(&nodes_of, replicas);
        let buckets = nodes_of.iter().zip(&zone_limits).map(|(nodes, limit)| WeightedBucket {
            weight: nodes.iter().map(|node| weights[*node]).sum(),
            limit: (limit * shards) as u128,
        });
        let total = Share::whole((replicas * shards) as u128);
        let zone_shares = water_fill(total, &buckets.collect::<Vec<_>>());

        let mut loads = vec![Load::default(); members.len()];
        for (nodes, share) in nodes_of.iter().zip(zone_shares) {
            let bucket =
                |node: &usize| WeightedBucket { weight: weights[*node], limit: shards as u128 };
            let buckets: Vec<_> = nodes.iter().map(bucket).collect();
            for (node, share) in nodes.iter().zip(water_fill(share, &buckets)) {
                loads[*node] = Load::new(share, shards);
            }
        }
        Self { replicas, loads, zones, zone_limits }
    }
}

/// Assigns an index to each zone, and returns each node's zone index. A node without a zone gets an
/// index of its own.
fn zones(members: &Members) -> Vec<usize> {
    let mut numbers = BTreeMap::new();
    let mut next = 0;
    let mut fresh = || {
        next += 1;
        next - 1
    };
    let number = |member: &Member| match member.zone.clone() {
        Some(zone) => *numbers.entry(zone).or_insert_with(&mut fresh),
        None => fresh(),
    };
    members.values().map(number).collect()
}

/// Returns the smallest per-zone limits that allow `replicas` replicas to be placed. The zones must
/// have at least `replicas` nodes in total.
fn zone_limits(nodes_of: &[Vec<usize>], replicas: usize) -> Vec<usize> {
    let limits = |most: usize| nodes_of.iter().map(move |nodes| nodes.len().min(most));
    let enough = (1..replicas).find(|most| limits(*most).sum::<usize>() >= replicas);
    limits(enough.unwrap_or(replicas)).collect()
}

/// A zone or node that receives a share in proportion to its weight, up to its limit.
struct WeightedBucket {
    weight: u128,
    limit: u128,
}

/// Divides `total` among the buckets by water-filling. `total` must not exceed the sum of their
/// limits.
///
/// The weights of 2^16 nodes sum to less than 2^32, so with up to 2^16 shards no product here
/// reaches 2^128.
fn water_fill(total: Share, buckets: &[WeightedBucket]) -> Vec<Share> {
    let mut left = total;
    let mut weight: u128 = buckets.iter().map(|bucket| bucket.weight).sum();
    let mut full = vec![false; buckets.len()];

    // Capping a bucket at its limit raises the shares of the other buckets, which may then reach
    // their limits too.
    loop {
        let fills = |bucket: &WeightedBucket| {
            left.numerator * bucket.weight >= bucket.limit * weight * left.denominator
        };
        let filled: Vec<usize> =
            (0..buckets.len()).filter(|it| !full[*it] && fills(&buckets[*it])).collect();
        if filled.is_empty() {
            break;
        }

        for index in filled {
            full[index] = true;
            left.numerator -= buckets[index].limit * left.denominator;
            weight -= buckets[index].weight;
        }
    }

    let part = |(bucket, full): (&WeightedBucket, bool)| {
        if full {
            return Share::whole(bucket.limit);
        }
        let numerator = left.numerator * bucket.weight;
        Share { numerator, denominator: left.denominator * weight }
    };
    buckets.iter().zip(full).map(part).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(list: &[(u16, &str)]) -> Members {
        let member = |(weight, zone): &(u16, &str)| Member {
            weight: Weight(*weight),
            zone: (!zone.is_empty()).then(|| Zone((*zone).to_owned())),
        };
        let named = |(number, it)| (NodeName(format!("n{number:04}")), member(it));
        list.iter().enumerate().map(named).collect()
    }

    /// Returns each node's target replica counts in a cluster of 16 shards with three replicas
    /// each: its fair share rounded down, its fair share rounded up, and its maximum.
    fn loads(list: &[(u16, &str)]) -> Vec<[usize; 3]> {
        let loads = Spread::new(&members(list), 16, 3).loads;
        loads.iter().map(|it| [it.floor, it.ceil, it.bound]).collect()
    }

    #[test]
    fn equal_nodes_get_equal_shares_and_room_for_a_quarter_more() {
        assert_eq!(loads(&[(100, ""); 2]), [[16, 16, 16]; 2], "never more than all shards");
        assert_eq!(loads(&[(100, ""); 3]), [[16, 16, 16]; 3]);
        assert_eq!(loads(&[(100, ""); 4]), [[12, 12, 15]; 4]);
        assert_eq!(loads(&[(100, ""); 5]), [[9, 10, 12]; 5], "9.6, and 12 at most");
        assert_eq!(loads(&[(100, ""); 100]), [[0, 1, 2]; 100]);
        assert!(loads(&[]).is_empty());
    }

    #[test]
    fn shares_follow_the_weights_until_a_node_has_every_shard() {
        let ceil = |list: &[(u16, &str)]| loads(list).iter().map(|it| it[1]).collect::<Vec<_>>();
        // The last node has 3/8 of the weight, which corresponds to 18 of the 48 replicas. It can
        // hold only 16, one per shard, so the other nodes share 32 replicas instead of 30.
        let unequal = [(100, ""), (100, ""), (100, ""), (200, ""), (300, "")];
        assert_eq!(ceil(&unequal), [7, 7, 7, 13, 16]);
        assert_eq!(loads(&[(100, ""), (200, ""), (100, ""), (200, "")])[0], [8, 8, 10]);
        assert_eq!(ceil(&[(9_000, ""), (1, ""), (1, ""), (1, ""), (1, "")]), [16, 8, 8, 8, 8]);
        assert_eq!(ceil(&[(100, ""), (0, ""), (100, ""), (100, "")]), [16, 0, 16, 16]);
        assert_eq!(loads(&[(0, ""), (0, "")]), [[0, 0, 0]; 2]);
    }

    #[test]
    fn zones_come_before_weights() {
        // Every zone has a copy of everything, whatever its size.
        let three = [(100, "a"), (300, "a"), (100, "b"), (100, "c"), (100, "c")];
        assert_eq!(loads(&three).iter().map(|it| it[0]).collect::<Vec<_>>(), [4, 12, 16, 8, 8]);
        // One of the two zones has a single node, which cannot hold two replicas of a shard.
        let two = [(100, "a"), (100, "b"), (100, "b"), (100, "b")];
        let spread = Spread::new(&members(&two), 16, 3);
        assert_eq!(spread.zone_limits, [1, 2]);
        assert_eq!(spread.loads[0].floor, 16);
        let limits = |list: &[(u16, &str)], factor| {
            let spread = Spread::new(&members(list), 16, factor);
            (spread.replicas, spread.zone_limits)
        };
        assert_eq!(limits(&two, 5), (4, vec![1, 3]));
        assert_eq!(limits(&[(100, "a"), (100, ""), (100, ""), (0, "b")], 3), (3, vec![1, 1, 1, 0]));
        assert_eq!(limits(&[(100, "a"); 5], 3), (3, vec![3]));
    }
}
