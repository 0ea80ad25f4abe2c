//! The shards of each layout, and retries across a switch between layouts.
//!
//! An attempt of a request reads the current [`ShardMap`] once, and uses only its shards. The sources
//! of a resharding close before the switch, and its targets are current only afterwards, so an
//! attempt with an outdated map fails instead of missing a write. Each retry needs another switch,
//! which bounds the retry loops.

use std::sync::Arc;

use kvstore_core::error::{Error, Kind, Reason, Result};
use kvstore_core::types::ShardId;

use super::Router;
use super::shard_map::ShardMap;
use crate::node::{PerGeneration, ShardRoute};
use crate::shard::Shard;

/// The handles of all shards that this node has known. Append-only, because [`Router::shards`] lends
/// them out. A retired shard's handle does not keep its replica alive.
pub(super) struct ShardTable {
    /// Generation 0: the configured shards, optionally followed by the initial shard.
    first: Box<[Shard]>,
    later: PerGeneration<Box<[Shard]>>,
    /// The layout that requests use until the node has a cluster state.
    assumed: ShardMap,
}

impl ShardTable {
    pub(super) fn new(shards: Vec<Shard>, configured: u32) -> Self {
        let assumed = if shards.len() > configured as usize {
            ShardMap::ungrouped(configured, 1)
        } else {
            ShardMap::ungrouped(0, configured)
        };
        Self { first: shards.into(), later: PerGeneration::default(), assumed }
    }

    #[inline]
    fn generation(&self, generation: u32) -> Option<&[Shard]> {
        if generation == 0 {
            return Some(&self.first);
        }
        match self.later.get(generation) {
            Some(shards) => Some(shards),
            None => self.add_generation(generation),
        }
    }

    #[cold]
    fn add_generation(&self, generation: u32) -> Option<&[Shard]> {
        let routes = self.first[0].route().routes_of(generation)?;
        let shard = |route: &Arc<ShardRoute>| Shard::new(ShardId(route.id().0), Arc::clone(route));
        Some(&self.later.get_or_init(generation, || routes.iter().map(shard).collect())[..])
    }
}

impl Router {
    /// Returns the shards of a layout of this node, by position.
    #[inline]
    pub(super) fn shards_of(&self, slices: ShardMap) -> &[Shard] {
        let first = slices.first_shard();
        let shards = self.table.generation(first.generation());
        let shards = shards.expect("a layout has routes before it is visible");
        &shards[first.position() as usize..][..slices.count as usize]
    }

    /// Returns the current shards, followed by the targets of a running resharding.
    pub(super) fn live_shards(&self) -> impl Iterator<Item = &Shard> {
        let next = self.base_route().next_groups().map(ShardMap::from);
        let current = self.slices();

        let targets = next.filter(|next| *next != current).map(|next| self.shards_of(next));
        self.shards_of(current).iter().chain(targets.unwrap_or_default())
    }

    /// True if this node has switched to a later layout.
    pub(super) fn is_outdated(&self, slices: ShardMap) -> bool {
        slices != self.slices()
    }

    /// Waits until [`Self::is_outdated`] is true.
    pub(super) async fn until_outdated(&self, slices: ShardMap) {
        self.shards_of(slices)[0].route().retired().await;
    }

    /// True if a write should keep a copy for a retry in the next layout. After a switch that this node
    /// did not expect, the client gets a retryable error instead.
    pub(super) fn expects_switch(&self, slices: ShardMap) -> bool {
        let route = self.base_route();
        route.next_groups().is_some() || route.current_groups().map(ShardMap::from) != Some(slices)
    }

    /// True if an idempotent operation failed in an outdated layout, and should be retried.
    pub(super) fn raced_with_switch<T>(&self, slices: ShardMap, outcome: &Result<T>) -> bool {
        outcome.is_err() && self.is_outdated(slices)
    }

    /// True if a write was definitely not applied, and its layout is outdated.
    pub(super) fn was_rejected_by_switch(&self, slices: ShardMap, error: &Error) -> bool {
        error.kind() == Kind::Unavailable && self.is_outdated(slices)
    }

    /// Runs an idempotent operation, and repeats it if it failed during a switch.
    pub(super) async fn across_switches<T, F: Future<Output = Result<T>>>(
        &self,
        operation: impl Fn(ShardMap) -> F,
    ) -> Result<T> {
        loop {
            let slices = self.slices();
            let result = operation(slices).await;
            if !self.raced_with_switch(slices, &result) {
                return result;
            }
        }
    }

    /// Removes the cache entries of retired shards.
    pub(super) fn prune_caches(&self) {
        let slices = self.slices();
        self.txns.retain(slices);
        self.hub.retain(slices);
        self.lease_censuses.retain(slices);
    }

    /// Returns a route for what all routes share, such as the node's settings. It may be retired.
    #[inline]
    pub fn base_route(&self) -> &ShardRoute {
        self.table.first[0].route()
    }

    /// Returns the current layout.
    #[inline]
    pub fn slices(&self) -> ShardMap {
        self.base_route().current_groups().map_or(self.table.assumed, ShardMap::from)
    }

    /// Returns a shard of any layout. Fails with NOT_SERVING if the id is from a peer whose layout this
    /// node has missed or not learned yet.
    pub fn shard_of_id(&self, id: ShardId) -> Result<&Shard> {
        let shards = self.table.generation(id.generation()).unwrap_or_default();
        shards.get(id.position() as usize).ok_or_else(|| {
            Error::new(Reason::NotServing, format!("this node does not know the layout of {id}"))
        })
    }

    /// Returns the current shard of `key`.
    #[inline]
    pub fn shard(&self, key: &[u8]) -> &Shard {
        let slices = self.slices();
        &self.shards_of(slices)[slices.position(key)]
    }
}

/// The error of an attempt that stopped without any effect, because its layout is outdated.
pub(super) fn switched_error() -> Error {
    let message = "the cluster was resharded during the request, which was not applied; try again";
    Error::new(Reason::NotServing, message)
}
