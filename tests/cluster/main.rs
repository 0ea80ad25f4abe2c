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
//!
//! `process` and `cluster` start nodes, `operator` runs admin commands, and `proxy` is the network
//! between nodes. `client` and `load` generate the workload, `nemesis` injects faults, `watch`
//! collects statistics, and `scenario` drives a run. The `linz` crate checks linearizability.

mod backup_faults;
mod backup_jobs;
mod backups;
mod check;
mod client;
mod cluster;
mod cordon;
mod corruption;
mod counts;
#[cfg(target_os = "linux")]
mod disk;
mod drill;
mod everything;
mod failover;
mod import;
mod inspect;
mod large_writes;
mod lease_backups;
mod lists;
mod load;
mod locks;
mod members;
mod mixed;
mod nemesis;
mod operator;
mod patches;
mod performance_targets;
mod process;
mod proxy;
mod readiness;
mod recovery;
mod renewal;
mod replicas;
mod revocation;
mod scenario;
mod shutdown;
mod split;
mod standalone;
mod transfers;
mod upgrade;
mod version_gates;
mod watch;
mod watch_mirror;
mod watch_recovery;
mod zones;

use std::time::Duration;

/// Timeout for an expected event.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// The reason why a run is inconclusive, for example because a fault had no effect.
#[derive(Debug)]
struct Void(String);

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
