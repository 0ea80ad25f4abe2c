//! The consistent hashing ring (Karger et al., STOC 1997) over the key hash space. Each node has
//! many tokens (virtual nodes) on the ring, and each shard is positioned at the start of its hash
//! slice. A shard's candidate nodes are ordered by walking clockwise from that position.
//!
//! A virtual node's token is the xxh64 (seed 0) of the node's name followed by the virtual node's
//! number (4 bytes, little-endian). It depends on nothing else, so adding or removing a node never
//! moves other nodes' tokens. A node with the default weight has
//! `kvstore.hash-ring.virtual-nodes-per-node` tokens. Other weights scale that count, to a minimum
//! of one.
//!
//! Nodes are identified by their index in name order. Used by `cluster/placement`.

use xxhash_rust::xxh64::xxh64;

use super::members::{Members, Weight};

/// The tokens of every node.
pub(super) struct Ring {
    /// Sorted by token. Ties are broken by node name.
    tokens: Vec<(u64, usize)>,
}

impl Ring {
    /// Returns the ring of all `members` that may hold replicas.
    pub(super) fn new(members: &Members, virtual_nodes_per_node: u32) -> Self {
        let mut tokens = Vec::new();
        for (node, (name, member)) in members.iter().enumerate() {
            let count = u64::from(virtual_nodes_per_node) * u64::from(member.weight.0);
            let count = match member.weight {
                Weight::NONE => 0,
                _ => (count / u64::from(Weight::USUAL.0)).max(1),
            };
            let mut bytes = name.0.as_bytes().to_vec();
            for number in 0..u32::try_from(count).unwrap_or(u32::MAX) {
                bytes.truncate(name.0.len());
                bytes.extend_from_slice(&number.to_le_bytes());
                tokens.push((xxh64(&bytes, 0), node));
            }
        }
        tokens.sort_unstable();
        Self { tokens }
    }

    /// Walks the ring once, clockwise from `from`, and yields the node of each token.
    pub(super) fn walk(&self, from: u64) -> impl Iterator<Item = usize> {
        let start = self.tokens.partition_point(|(token, _)| *token < from);
        let (before, after) = self.tokens.split_at(start);
        after.iter().chain(before).map(|(_, node)| *node)
    }

    /// For each ring position in the sorted list `places`, returns the clockwise distance to the
    /// next token of `node`. The node must have at least one token.
    pub(super) fn distances(&self, places: &[u64], node: usize) -> Vec<u64> {
        let own: Vec<u64> =
            self.tokens.iter().filter(|(_, it)| *it == node).map(|(token, _)| *token).collect();
        let next =
            |place: &u64| own.get(own.partition_point(|token| token < place)).or(own.first());
        places.iter().map(|place| next(place).map_or(0, |it| it.wrapping_sub(*place))).collect()
    }
}

/// Returns a key's position in the hash space.
pub fn key_hash(key: &[u8]) -> u64 {
    xxh64(key, 0)
}

/// Returns the index of the slice that contains `hash`, out of `slices` equal slices.
pub fn slice_of(hash: u64, slices: u32) -> u32 {
    let slice = (u128::from(hash) * u128::from(slices)) >> 64;
    u32::try_from(slice).expect("a slice index is less than the slice count")
}

/// Returns each shard's position on the ring: the lowest hash that [`slice_of`] maps to the shard.
pub(super) fn shard_positions(shards: usize) -> Vec<u64> {
    let shards = shards as u128;
    let start = |shard: u128| u64::try_from((shard << 64).div_ceil(shards));
    (0..shards).map(|shard| start(shard).expect("a ring position fits in 64 bits")).collect()
}

#[cfg(test)]
mod tests {
    use super::super::members::Member;
    use super::*;

    fn ring(names: &[&str], virtual_nodes: u32) -> Ring {
        let members = names.iter().map(|name| ((*name).into(), Member::default())).collect();
        Ring::new(&members, virtual_nodes)
    }

    #[test]
    fn tokens_are_stable_across_releases() {
        // The token values must never change, because most replicas would then move the next time
        // that an upgraded cluster grows.
        let expected = [
            (9_068_943_168_074_715_508, 0),
            (9_199_458_309_517_928_322, 1),
            (10_648_024_390_824_861_803, 1),
            (14_917_378_277_007_498_503, 0),
        ];
        assert_eq!(ring(&["n1", "n2"], 2).tokens, expected);
    }

    #[test]
    fn token_count_is_proportional_to_weight() {
        let weights = [200, 100, 1, 0].map(|weight| Member { weight: Weight(weight), zone: None });
        let names = ["n1", "n2", "n3", "n4"].map(Into::into);
        let tokens = Ring::new(&names.into_iter().zip(weights).collect(), 50).tokens;
        let count = |node| tokens.iter().filter(|(_, it)| *it == node).count();
        assert_eq!(
            [0, 1, 2, 3].map(count),
            [100, 50, 1, 0],
            "at least one, but none of weight zero"
        );
    }

    #[test]
    fn walk_begins_at_the_next_token_and_goes_once_around() {
        let ring = Ring { tokens: vec![(10, 0), (20, 1), (30, 2), (30, 0)] };
        let walk = |from| ring.walk(from).collect::<Vec<_>>();
        assert_eq!(walk(0), [0, 1, 2, 0]);
        assert_eq!(walk(20), [1, 2, 0, 0]);
        assert_eq!(walk(21), [2, 0, 0, 1]);
        assert_eq!(walk(u64::MAX), [0, 1, 2, 0]);
        assert_eq!(ring.distances(&[0, 15, 31], 0), [10, 15, 10u64.wrapping_sub(31)]);
    }

    #[test]
    fn shard_positions_match_the_router_slices() {
        for shards in [1, 3, 16, 1000] {
            for (shard, place) in (0u128..).zip(shard_positions(shards)) {
                let of = |hash: u64| (u128::from(hash) * shards as u128) >> 64;
                assert_eq!(of(place), shard);
                assert!(shard == 0 || of(place - 1) == shard - 1);
            }
        }
    }
}
