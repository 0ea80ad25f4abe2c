//! Deterministic simulation testing: runs entire clusters in one thread, on a virtual clock,
//! reproducibly from a seed.
//!
//! Simulated disks lose power, the simulated network drops and delays messages, and clocks are
//! skewed. The clients' histories are checked for linearizability.
//!
//! Higher layers use these nodes to test multi-node operations (`router/tests`).

mod access;
mod bandwidth;
mod batched_reads;
mod check;
mod clients;
mod cluster;
mod corruption;
mod disk_cost;
mod disk_space;
mod downtime;
mod entry_rules;
mod events;
mod gray_faults;
mod invariants;
mod metadata;
mod moves;
mod nemesis;
mod network;
mod operators;
mod pending_split;
mod quiescence;
mod record;
mod routes;
mod run;
mod scenarios;
pub(crate) mod seeds;
mod split_space;
mod successors;
mod tests;
mod thread_timer;
mod users;
mod wiped;

pub(crate) use self::cluster::{Cluster, Shape, newcomer};
pub(crate) use self::gray_faults::{GrayFault, LinkFailure};
pub(crate) use self::invariants::Invariants;
pub(crate) use self::nemesis::{Appetite, Nemesis, disturb};
pub(crate) use self::network::{NodeIndex, Weather};
pub(crate) use self::operators::renew;
pub(crate) use self::record::Record;
pub(crate) use self::run::{panics, simulate};
pub(crate) use self::scenarios::{PATIENCE, shape, wait};
use crate::error::{Error, Reason};

fn io_error(error: std::io::Error) -> Error {
    Error::new(Reason::Internal, error.to_string())
}
