//! The database of kvstore: the state machine, Raft replicas, shards and the router.

#![allow(
    clippy::len_without_is_empty,
    clippy::new_without_default,
    reason = "most items are public only for the crates above"
)]

pub mod budget;
pub mod injected_bugs;
pub mod node;
pub mod raft;
pub mod router;
pub mod shard;
pub mod state_machine;
pub mod tasks;
#[cfg(test)]
#[path = "../storage/engine/lsm/testing.rs"]
mod test_allocator;
pub mod test_mode;
