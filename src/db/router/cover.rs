//! Chooses few nodes that together host all shards that this node lacks (greedy weighted set cover).
//!
//! If each node chose independently, the nodes with the most replicas would get most reads. Every
//! node therefore computes the covers of all nodes from the same placement, with a cost that grows
//! with the square of a node's load, and keeps its own cover.
//!
//! With a single shard, any fixed choice would add all of a node's reads to one replica, so the
//! cover is chosen round-robin instead.
//!
//! A cover is only the first choice: `gather.rs` tries the other replicas if a node fails.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kvstore_core::cluster::NodeName;
use kvstore_core::types::ShardId;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::shard::Shard;

/// How often the cover is compared with the placement.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// How long a node is left out after it has failed to serve a read.
const AVOIDANCE: Duration = Duration::from_secs(10);

/// The cost of serving a request, relative to the cost of reading one more shard for it.
const REQUEST_COST: usize = 3;

/// How often each node's cover is chosen. Later passes account for the choices of all other nodes.
const PASSES: usize = 3;

/// The node to read each shard from, by position. `None` for local shards and those without a host.
pub(super) type Cover = Arc<[Option<NodeName>]>;

/// This node's current cover.
#[derive(Default)]
pub(super) struct CoverCache(Mutex<State>);

#[derive(Default)]
struct State {
    /// The first shard of the layout that the cover is for.
    first: Option<ShardId>,
    cover: Cover,
    /// The usable hosts of each shard, from which the cover was computed.
    hosts: Vec<BTreeSet<NodeName>>,
    valid_until: Option<Instant>,
    avoided_until: BTreeMap<NodeName, Instant>,
    /// The round-robin position among the hosts of a single shard.
    turn: usize,
}

impl CoverCache {
    /// Returns the cover for the node `own`. `shards` are all shards of a layout.
    pub(super) fn get(&self, own: &NodeName, shards: &[Shard]) -> Cover {
        let now = Instant::now();
        let mut state = self.0.lock();

        let first = shards.first().map(Shard::id);
        if state.first != first {
            // No node is avoided either, because every node rejects reads during a switch.
            *state = State { first, ..State::default() };
        }

        if state.valid_until.is_none_or(|until| until <= now) {
            state.valid_until = Some(now + REFRESH_INTERVAL);
            state.avoided_until.retain(|_, until| *until > now);

            let hosts_of = |shard: &Shard| {
                let is_usable = |node: &&NodeName| {
                    !state.avoided_until.contains_key(*node)
                        && !shard.route().avoids(node)
                        && !shard.route().has_link_fault(node)
                };
                shard.route().replicas().values().filter(is_usable).cloned().collect()
            };
            let hosts: Vec<BTreeSet<_>> = shards.iter().map(hosts_of).collect();
            if hosts != state.hosts {
                state.cover = choose(own, &hosts);
                state.hosts = hosts;
            }
        }

        // The only shard has a usable host, and that host is not this node.
        if matches!(*state.cover, [Some(_)]) {
            state.turn = (state.turn + 1) % state.hosts[0].len();
            return Arc::new([state.hosts[0].iter().nth(state.turn).cloned()]);
        }

        Arc::clone(&state.cover)
    }

    /// Leaves `node` out of the cover for a while.
    pub(super) fn avoid(&self, node: &NodeName) {
        let mut state = self.0.lock();
        if state.avoided_until.insert(node.clone(), Instant::now() + AVOIDANCE).is_none() {
            state.valid_until = None;
        }
    }
}

fn choose(own: &NodeName, hosts: &[BTreeSet<NodeName>]) -> Cover {
    let names: BTreeSet<_> = hosts.iter().flatten().chain([own]).collect();
    let names: Vec<_> = names.into_iter().collect();
    let number = |name: &NodeName| names.partition_point(|other| *other < name);
    let hosts: Vec<Vec<_>> = hosts.iter().map(|it| it.iter().map(number).collect()).collect();

    let mut hosted = vec![Vec::new(); names.len()];
    for (shard, nodes) in hosts.iter().enumerate() {
        for node in nodes {
            hosted[*node].push(shard);
        }
    }

    let mut planner = Planner { load: hosted.iter().map(Vec::len).collect(), hosts, hosted };
    let mut covers = vec![Requests::new(); names.len()];
    for _ in 0..PASSES {
        for (reader, requests) in covers.iter_mut().enumerate() {
            planner.replan(reader, requests);
        }
    }

    let mut cover = vec![None; planner.hosts.len()];
    for (node, shards) in &covers[number(own)] {
        for shard in shards {
            cover[*shard] = Some(names[*node].clone());
        }
    }
    cover.into()
}

/// The nodes of a cover, each with the shards to read from it.
type Requests = Vec<(usize, Vec<usize>)>;

/// A placement with numbered nodes and shards.
struct Planner {
    /// The nodes of each shard.
    hosts: Vec<Vec<usize>>,
    /// The shards of each node.
    hosted: Vec<Vec<usize>>,
    /// The work of each node if every node reads all shards once.
    load: Vec<usize>,
}

impl Planner {
    /// Replaces the `requests` of `reader`, given the load that the other readers cause.
    fn replan(&mut self, reader: usize, requests: &mut Requests) {
        for (node, shards) in requests.drain(..) {
            self.load[node] -= REQUEST_COST + shards.len();
        }

        let mut is_covered = vec![false; self.hosts.len()];
        // The number of uncovered shards on each node.
        let mut gains: Vec<_> = self.hosted.iter().map(Vec::len).collect();
        let mut next = Some(reader);
        while let Some(node) = next {
            let mut shards = self.hosted[node].clone();
            shards.retain(|shard| !std::mem::replace(&mut is_covered[*shard], true));
            for host in shards.iter().flat_map(|shard| &self.hosts[*shard]) {
                gains[*host] -= 1;
            }

            if node != reader {
                self.load[node] += REQUEST_COST + shards.len();
                requests.push((node, shards));
            }

            // Start after the reader, so that readers break ties differently.
            let others = (reader + 1..gains.len()).chain(0..reader);
            next = others.filter(|other| gains[*other] > 0).min_by_key(|other| {
                let load = self.load[*other];
                let gain = gains[*other];
                ((load + REQUEST_COST + gain).pow(2) - load.pow(2)) / gain
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;
    use rand::rngs::StdRng;
    use rand::seq::SliceRandom as _;

    use super::*;

    /// Places three replicas of 16 shards evenly on `nodes`, and otherwise at random.
    fn place(nodes: &[NodeName], seed: u64) -> Vec<BTreeSet<NodeName>> {
        let mut random = StdRng::seed_from_u64(seed);
        let mut hosts: Vec<BTreeSet<NodeName>> = Vec::new();
        for _ in 0..16 {
            let mut order = nodes.to_vec();
            order.shuffle(&mut random);
            order.sort_by_key(|node| hosts.iter().filter(|it| it.contains(node)).count());
            hosts.push(order.into_iter().take(3).collect());
        }
        hosts
    }

    #[test]
    fn covers_are_complete_small_and_balanced() {
        for (count, mean_peers_max) in [(4, 1), (6, 3), (9, 4)] {
            let nodes: Vec<_> = (0..count).map(|it| NodeName(format!("n{it}"))).collect();
            for seed in 0..20 {
                let hosts = place(&nodes, seed);
                let (mut load, mut requests) = (BTreeMap::<NodeName, usize>::new(), 0);
                for own in &nodes {
                    let cover = choose(own, &hosts);
                    for (node, hosts) in cover.iter().zip(&hosts) {
                        assert_eq!(node.is_none(), hosts.contains(own));
                        let node = node.as_ref().unwrap_or(own);
                        assert!(hosts.contains(node));
                        *load.entry(node.clone()).or_default() += 1;
                    }
                    requests += cover.iter().flatten().collect::<BTreeSet<_>>().len();
                }
                assert!(requests <= count * mean_peers_max, "seed {seed}: {requests} of {count}");
                assert!(load.values().all(|shards| *shards <= 22), "seed {seed}: {load:?}");
            }
        }
    }

    #[test]
    fn shard_without_a_usable_host_is_left_out() {
        let hosts = [BTreeSet::new(), BTreeSet::from([NodeName::from("n2")])];
        assert_eq!(*choose(&"n1".into(), &hosts), [None, Some(NodeName::from("n2"))]);
    }
}
