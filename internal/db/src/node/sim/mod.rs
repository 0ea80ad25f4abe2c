//! Deterministic simulation testing: runs entire clusters in one thread, on a virtual clock,
//! reproducibly from a seed.
//!
//! Simulated disks lose power, the simulated network drops and delays messages, and clocks are
//! skewed. The clients' histories are checked for linearizability.
//!
//! Higher layers use these nodes to test multi-node operations (`router/tests`).

#![cfg_attr(
    not(test),
    allow(dead_code, unused_imports, reason = "higher crates use only part of the simulator")
)]

mod access;
mod bandwidth;
#[cfg(test)]
mod batched_reads;
#[cfg(test)]
mod check;
mod clients;
mod cluster;
#[cfg(test)]
mod copy_space;
#[cfg(test)]
mod copy_stalls;
#[cfg(test)]
mod corruption;
mod defaults;
#[cfg(test)]
mod disk_cost;
#[cfg(test)]
mod disk_space;
#[cfg(test)]
mod divergence;
#[cfg(test)]
mod downtime;
#[cfg(test)]
mod entry_memory;
#[cfg(test)]
mod entry_rules;
#[cfg(test)]
mod events;
#[cfg(test)]
mod failover;
#[cfg(test)]
mod false_hints;
mod gray_faults;
mod invariants;
#[cfg(test)]
mod jitter;
mod key_rotation;
#[cfg(test)]
mod log_retention;
#[cfg(test)]
mod metadata;
#[cfg(test)]
mod moves;
mod nemesis;
mod network;
mod operators;
mod packet_loss;
#[cfg(test)]
mod pending_split;
#[cfg(test)]
mod quiescence;
mod record;
#[cfg(test)]
mod resharding;
#[cfg(test)]
mod resumed_copies;
#[cfg(test)]
mod route_table;
#[cfg(test)]
mod routes;
mod run;
#[cfg(test)]
mod scenarios;
pub mod seeds;
#[cfg(test)]
mod split_space;
#[cfg(test)]
mod successors;
#[cfg(test)]
mod tests;
mod thread_timer;
#[cfg(test)]
mod users;
#[cfg(test)]
mod wiped;

pub(crate) use self::cluster::newcomer;
pub use self::cluster::{Cluster, Shape};
pub use self::defaults::{PATIENCE, shape, wait};
pub use self::gray_faults::{GrayFault, LinkFailure};
pub use self::invariants::Invariants;
pub use self::nemesis::{Appetite, Nemesis, disturb};
pub use self::network::{NodeIndex, Weather};
pub use self::operators::renew;
pub use self::record::Record;
pub use self::run::{panics, simulate};
use crate::error::{Error, Reason};
pub use crate::raft::prefetch::simulated::prefetched_rows;

fn io_error(error: std::io::Error) -> Error {
    Error::new(Reason::Internal, error.to_string())
}
