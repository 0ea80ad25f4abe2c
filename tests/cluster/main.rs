//! Jepsen-style tests: clusters of real processes under load and injected faults. Each run checks
//! that the clients' history is linearizable, that no acknowledged write is lost, and that replicas
//! converge.
//!
//! Environment variables:
//!
//! * `KVSTORE_TEST_CLUSTER_SECONDS` is how long each test injects faults (default 2).
//! * `KVSTORE_TEST_CLUSTER_SEED` reproduces the random choices of a run, but not its timing.
//! * `KVSTORE_TEST_CLUSTER_ROUNDS` sets how often `failover` kills a leader, and how often
//!   `members` kills a node involved in a replica move (default 3).
//!
//! Run with `--nocapture` to see the statistics of each run. `tests/README.md` maps each guarantee
//! to its test.

mod backup;
mod data;
mod etcd;
mod faults;
#[path = "../harness/mod.rs"]
mod harness;
mod membership;
mod operations;
mod support;
mod watch;

use std::time::Duration;

use crate::harness::WAIT_TIMEOUT;

/// The reason why a run is inconclusive, for example because a fault had no effect.
#[derive(Debug)]
struct Inconclusive(String);

/// Returns how long a test injects faults.
fn seconds() -> Duration {
    Duration::from_secs(number("KVSTORE_TEST_CLUSTER_SECONDS").unwrap_or(2))
}

/// Returns the number of times that a test repeats a slow step, such as killing a leader.
fn rounds() -> usize {
    number("KVSTORE_TEST_CLUSTER_ROUNDS").map_or(3, |rounds| rounds.try_into().expect("a few"))
}

/// Returns the random seed of a run.
fn seed() -> u64 {
    number("KVSTORE_TEST_CLUSTER_SEED").unwrap_or_else(rand::random)
}

fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}
