//! Reads and maintains the past versions of a shard's keys (`state_machine/key_history`).

pub(crate) mod maintenance;
pub mod query;
pub(crate) mod reads;
