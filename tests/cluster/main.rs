//! Clusters of real processes under load and faults. The checks: the clients' history is
//! linearizable, acknowledged writes are there, and all nodes hold the same.
//!
//! Environment variables:
//!
//! * `KVSTORE_TEST_CLUSTER_SECONDS` is the time for which each test makes faults (default 2).
//! * `KVSTORE_TEST_CLUSTER_SEED` repeats the choices of a run, but not its timing.
//! * `KVSTORE_TEST_CLUSTER_ROUNDS` sets how often `failover` kills a leader, and `members` a node
//!   that takes part in a move (default 3).
//!
//! Run with `--nocapture` to see the figures of each run. `tests/README.md` maps each promise to
//! its test.
//!
//! The parts: `process` and `cluster` start nodes, `operator` runs commands, and `proxy` is the
//! network between nodes. `client` and `load` are the clients, `nemesis` makes the faults, `watch`
//! has the figures, and `story` the common part of every run. The oracle is the crate `linz`.

mod backups;
mod check;
mod client;
mod cluster;
mod corruption;
#[cfg(target_os = "linux")]
mod disk;
mod everything;
mod failover;
mod large_writes;
mod lists;
mod load;
mod members;
mod mixed;
mod nemesis;
mod operator;
mod performance_targets;
mod process;
mod proxy;
mod readiness;
mod recovery;
mod renewal;
mod replicas;
mod revocation;
mod scenario;
mod standalone;
mod transfers;
mod upgrade;
mod watch;
mod watch_mirror;

use std::time::Duration;

/// Longest wait of a test for an expected event.
const PATIENCE: Duration = Duration::from_secs(30);

/// The reason why a run proves nothing.
#[derive(Debug)]
struct Void(String);

/// Returns the time for which a test makes faults.
fn seconds() -> Duration {
    Duration::from_secs(number("KVSTORE_TEST_CLUSTER_SECONDS").unwrap_or(2))
}

/// Returns how often a test repeats slow work.
fn rounds() -> usize {
    number("KVSTORE_TEST_CLUSTER_ROUNDS").map_or(3, |rounds| rounds.try_into().expect("a few"))
}

/// Returns the seed of a run's choices.
fn seed() -> u64 {
    number("KVSTORE_TEST_CLUSTER_SEED").unwrap_or_else(rand::random)
}

fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text} is no number")))
}
