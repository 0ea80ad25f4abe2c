//! Membership changes and shard placement.

mod cordon;
pub(crate) mod members;
mod performance_targets;
pub(crate) mod renewal;
mod resharding;
mod second_cluster;
mod split;
mod zones;
