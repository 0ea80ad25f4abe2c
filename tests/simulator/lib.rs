//! Deterministic simulation testing: runs entire clusters in one thread, on a virtual clock,
//! reproducibly from a seed.
//!
//! Simulated disks lose power, the simulated network drops and delays messages, and clocks are
//! skewed. The clients' histories are checked for linearizability.
//!
//! The tests are in `tests/simulation`.

#![cfg(feature = "simulation")]
#![allow(
    clippy::new_without_default,
    reason = "the items are public only for the workspace's tests"
)]

pub mod access;
mod bandwidth;
mod clients;
pub mod cluster;
pub mod defaults;
mod gray_faults;
mod invariants;
mod key_rotation;
mod migration;
pub mod nemesis;
pub mod network;
pub mod operators;
mod packet_loss;
mod record;
pub mod run;
pub mod seeds;
mod thread_timer;

use kvstore_core::error::{Error, Reason};
pub use kvstore_db::node::testing::newcomer;
pub use kvstore_db::raft::prefetch::simulated::prefetched_rows;

pub use self::cluster::{Cluster, Shape};
pub use self::defaults::{PATIENCE, shape, wait};
pub use self::gray_faults::{GrayFault, LinkFailure};
pub use self::invariants::Invariants;
pub use self::nemesis::{Appetite, Nemesis, disturb};
pub use self::network::{NodeIndex, Weather};
pub use self::operators::renew;
pub use self::record::Record;
pub use self::run::{panics, simulate};

fn io_error(error: std::io::Error) -> Error {
    Error::new(Reason::Internal, error.to_string())
}
