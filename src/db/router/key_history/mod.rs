//! The history of keys across all shards: policies, their maintenance, reads and rollbacks.

mod backfills;
pub(crate) mod clocks;
pub(super) mod maintenance;
pub(crate) mod policies;
pub(crate) mod purges;
pub(crate) mod reads;
pub(crate) mod rollback;
mod sweeps;

use std::sync::atomic::AtomicU64;

use super::Router;

/// The operations on the past versions of keys.
#[derive(Clone, Copy)]
pub struct KeyHistory<'a> {
    pub(super) router: &'a Router,
    /// A history time that this node has reported to all shards; see `clocks.rs`.
    closed_at: &'a AtomicU64,
}

impl<'a> KeyHistory<'a> {
    pub(super) const fn new(router: &'a Router, closed_at: &'a AtomicU64) -> Self {
        Self { router, closed_at }
    }
}
