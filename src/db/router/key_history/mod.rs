//! The history of keys across all shards: policies, their maintenance, reads and rollbacks.

mod backfills;
pub(crate) mod clocks;
pub(super) mod maintenance;
pub(crate) mod policies;
pub(crate) mod purges;
pub(crate) mod reads;
pub(crate) mod rollback;
mod sweeps;
