//! Chooses each shard's preferred leader, as an optimal semi-matching of shards to nodes.
//!
//! The cost of an assignment is the sum over all nodes of (shards led)² / (replicas held), which is
//! lowest when the nodes lead in proportion to their replicas. Because the cost is convex, an
//! assignment is optimal if no augmenting path lowers it. Along such a path, each node passes one
//! leadership to the next node, so only the counts of the first and the last node change.

use std::cmp::Ordering;
use std::collections::{BTreeSet, VecDeque};

/// Moves each shard's preferred leader to the front of its node list. Nodes are numbers below
/// `nodes`. An optimal assignment stays unchanged.
pub(super) fn balance(shards: &mut [Vec<usize>], nodes: usize) {
    let mut held = vec![0; nodes];
    let mut led = vec![BTreeSet::new(); nodes];
    for (shard, replicas) in shards.iter().enumerate() {
        for node in replicas {
            held[*node] += 1;
        }
        if let Some(leader) = replicas.first() {
            led[*leader].insert(shard);
        }
    }

    // Direct transfers come first, because they change the fewest leaders. Both loops terminate,
    // because every change lowers the cost.
    let mut assignment = Assignment { shards, held, led };
    while assignment.transfer_directly() {}
    while assignment.transfer_along_paths() {}
}

struct Assignment<'a> {
    shards: &'a mut [Vec<usize>],
    /// The number of replicas on each node.
    held: Vec<usize>,
    /// The shards that each node leads.
    led: Vec<BTreeSet<usize>>,
}

impl Assignment<'_> {
    /// Applies paths of length one. Returns true if there was any.
    fn transfer_directly(&mut self) -> bool {
        let mut has_changed = false;
        for shard in 0..self.shards.len() {
            for index in 1..self.shards[shard].len() {
                let follower = self.shards[shard][index];
                if self.lowers_cost(self.shards[shard][0], follower) {
                    self.transfer(shard, follower);
                    has_changed = true;
                }
            }
        }
        has_changed
    }

    /// Applies disjoint paths of any length. Returns false if the assignment is optimal.
    fn transfer_along_paths(&mut self) -> bool {
        let mut sources: Vec<usize> =
            (0..self.led.len()).filter(|node| !self.led[*node].is_empty()).collect();
        sources.sort_by(|a, b| self.compare_savings(*b, *a));

        // The searches share `reached_by`, because a node that cannot relieve one source cannot
        // relieve a source with a lower saving either.
        let mut reached_by = vec![None; self.led.len()];
        let mut has_changed = false;
        for source in sources {
            if reached_by[source].is_none()
                && let Some(mut node) = self.search(source, &mut reached_by)
            {
                while node != source {
                    node = self.transfer(reached_by[node].expect("the node is on the path"), node);
                }
                has_changed = true;
            }
        }
        has_changed
    }

    /// Searches breadth-first for a node that should take a leadership from `source`. Records the
    /// shard through which each node was reached.
    fn search(&self, source: usize, reached_by: &mut [Option<usize>]) -> Option<usize> {
        let mut queue = VecDeque::from([source]);
        while let Some(leader) = queue.pop_front() {
            for shard in &self.led[leader] {
                for node in &self.shards[*shard] {
                    if reached_by[*node].is_some() {
                        continue;
                    }
                    reached_by[*node] = Some(*shard);
                    if self.lowers_cost(source, *node) {
                        return Some(*node);
                    }
                    queue.push_back(*node);
                }
            }
        }
        None
    }

    /// True if the cost falls when `from` leads one shard fewer and `to` leads one more.
    fn lowers_cost(&self, from: usize, to: usize) -> bool {
        (2 * self.led[to].len() + 1) * self.held[from]
            < (2 * self.led[from].len() - 1) * self.held[to]
    }

    /// Compares the cost that two nodes would save by leading one shard fewer.
    fn compare_savings(&self, a: usize, b: usize) -> Ordering {
        let saving = |node: usize, other: usize| (2 * self.led[node].len() - 1) * self.held[other];
        saving(a, b).cmp(&saving(b, a))
    }

    /// Makes `node` the leader of `shard`, and returns the previous leader.
    fn transfer(&mut self, shard: usize, node: usize) -> usize {
        let replicas = &mut self.shards[shard];
        let previous = replicas[0];
        let index = replicas.iter().position(|it| *it == node).expect("the node holds the shard");
        replicas.swap(0, index);

        self.led[previous].remove(&shard);
        self.led[node].insert(shard);
        previous
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::subsequence;

    use super::*;

    const NODES: usize = 7;

    /// A multiple of every possible replica count, which keeps the costs integral.
    const SCALE: usize = 840;

    fn count(nodes: impl Iterator<Item = usize>) -> [usize; NODES] {
        let mut counts = [0; NODES];
        for node in nodes {
            counts[node] += 1;
        }
        counts
    }

    /// Returns the lowest cost over all choices of leaders for `shards`, by exhaustive search.
    fn lowest_cost(shards: &[Vec<usize>], led: [usize; NODES], held: [usize; NODES]) -> usize {
        let Some((replicas, rest)) = shards.split_first() else {
            return led.iter().zip(held).map(|(led, held)| led * led * SCALE / held.max(1)).sum();
        };
        let cost_with = |leader: &usize| {
            let mut led = led;
            led[*leader] += 1;
            lowest_cost(rest, led, held)
        };
        replicas.iter().map(cost_with).min().expect("a shard has replicas")
    }

    proptest! {
        #[test]
        fn balance_is_optimal_and_stable(
            before in prop::collection::vec(subsequence((0..NODES).collect::<Vec<_>>(), 1..=3), 0..=8),
        ) {
            let mut shards = before.clone();
            balance(&mut shards, NODES);

            let held = count(before.iter().flatten().copied());
            let led = count(shards.iter().map(|replicas| replicas[0]));
            prop_assert_eq!(lowest_cost(&[], led, held), lowest_cost(&before, [0; NODES], held));

            let mut again = shards.clone();
            balance(&mut again, NODES);
            prop_assert_eq!(again, shards);
        }
    }
}
