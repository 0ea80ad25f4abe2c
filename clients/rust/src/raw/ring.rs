//! The client's copy of the ring, which maps keys to shards and shards to nodes.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use xxhash_rust::xxh64::xxh64;

use super::peer::Peer;
use crate::proto::v1::{GetRingResponse, KeyGroups, RingShard};

/// The maximum number of nodes that calls are routed to. Further nodes are reached by forwarding.
const MEMBERS_MAX: usize = 64;

/// A validated ring.
pub(super) struct Ring {
    pub(super) layout: GetRingResponse,
    /// The nodes that calls may be routed to, by their index in `layout.nodes`.
    pub(super) members: HashMap<u32, Arc<Peer>>,
}

impl Ring {
    /// Returns `None` if `layout` is inconsistent. `peer_at` returns the node at an address, or
    /// `None` if the client must not contact it.
    pub(super) fn new(
        layout: GetRingResponse,
        peer_at: impl Fn(&str) -> Option<Arc<Peer>>,
    ) -> Option<Self> {
        let shards = &layout.placements;
        let is_valid = !shards.is_empty()
            && shards.iter().map(|shard| shard.shard).eq(0..layout.shards)
            && layout
                .key_groups
                .as_ref()
                .is_none_or(|rule| rule.delimiter.len() == 1 && rule.segments > 0);
        if !is_valid {
            return None;
        }
        let leaders = shards.iter().filter_map(|shard| shard.leader).map(|index| (index, true));
        let replicas = shards.iter().flat_map(|shard| &shard.replicas).map(|index| (*index, false));
        let mut members = HashMap::new();
        for (index, is_leader) in leaders.chain(replicas) {
            let node = layout.nodes.get(index as usize)?;
            if (is_leader || node.up)
                && members.len() < MEMBERS_MAX
                && !members.contains_key(&index)
            {
                members.extend(peer_at(&node.address).map(|peer| (index, peer)));
            }
        }
        Some(Self { layout, members })
    }

    pub(super) fn shard(&self, key: &str) -> &RingShard {
        &self.layout.placements[shard_of(key, self.layout.key_groups.as_ref(), self.layout.shards)]
    }

    /// Returns the node with this index if it is healthy.
    pub(super) fn healthy(&self, index: u32) -> Option<&Arc<Peer>> {
        self.members.get(&index).filter(|peer| peer.is_healthy.load(Ordering::Relaxed))
    }
}

/// Returns the shard of a key. Shards are equal slices of the hash space.
pub(super) fn shard_of(key: &str, groups: Option<&KeyGroups>, shards: u32) -> usize {
    let end =
        groups.and_then(|rule| key.match_indices(&rule.delimiter).nth(rule.segments as usize - 1));
    let group = end.map_or(key, |(end, _)| &key[..end]);
    let shard = (u128::from(xxh64(group.as_bytes(), 0)) * u128::from(shards)) >> 64;
    usize::try_from(shard).expect("it is less than `shards`")
}
