//! Checks that every injected bug is caught within a few seeds, which shows that the simulation's
//! clients, faults and invariants are effective.
//!
//! Each bug has a known seed, which is tried first. A search follows, because changing the
//! simulation may invalidate that seed. Random runs rarely expose a non-durable vote or a vote
//! right after a restart, so `scenarios.rs` covers those bugs. Likewise, `moves.rs` covers nodes
//! that erase or create a replica based on a stale state, and `false_hints.rs` covers early elections.

use kvstore_db::injected_bugs::{self, Bug};
use kvstore_simulator::run::{Plan, run};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

/// Maximum number of seeds that the simulation may need to catch an injected bug.
const SEEDS: u64 = 60;

/// Returns a random plan that is biased towards the faults that expose `bug`.
fn plan(bug: Bug, random: &mut StdRng) -> Plan {
    let mut plan = Plan::random(random);
    plan.shape.founders = 3;
    plan.shape.groups = 1;
    plan.appetite.disks = true;
    plan.appetite.network = true;
    plan.appetite.clock_ms = 3_600_000;
    plan.duration = std::time::Duration::from_secs(5);
    plan.load.repeating = 3;
    plan.load.thinks_ms_max = 20;
    match bug {
        Bug::SkippedSync => plan.appetite.network = false,
        Bug::UnconfirmedRead | Bug::CommitWithoutQuorum => plan.appetite.disks = false,
        Bug::BlindRetry => {
            // The bug needs a lost reply to a forwarded write that has no request id.
            plan.appetite.disks = false;
            plan.load.plain = 6;
            plan.load.repeating = 1;
            plan.load.thinks_ms_max = 5;
        }
        Bug::LateSharedRead => plan.shape.groups = 2,
        Bug::EarlyPurge => {
            plan.shape.log_keep = 0;
            plan.shape.limits.snapshot_bytes = 512;
            plan.shape.large_memtables = true;
        }
        _ => {}
    }
    plan
}

/// Runs seeds until one finds the bug. Returns the seed, the number of runs and the message.
fn find(bug: Bug, known: u64) -> Option<(u64, usize, String)> {
    let seeds = std::iter::once(known).chain((1..=SEEDS).filter(|seed| *seed != known));
    (1..).zip(seeds).find_map(|(tried, seed)| {
        let mut random = StdRng::seed_from_u64(seed);
        let plan = plan(bug, &mut random);
        let report = injected_bugs::with(bug, || run(&plan, random.random()));
        Some((seed, tried, report.violation?))
    })
}

/// Asserts that the simulation catches `bug`, trying the seed `known` first.
fn is_caught(bug: Bug, known: u64) {
    let began = std::time::Instant::now();
    let Some((seed, tried, how)) = find(bug, known) else {
        panic!("{bug:?} was not caught within {SEEDS} seeds");
    };
    let how: String = how.chars().take(300).collect();
    let took = began.elapsed();
    println!("{bug:?} was caught by seed {seed}, {tried} tried, after {took:?}: {how}");
}

#[test]
#[ignore = "long"]
fn missing_log_sync_is_caught() {
    is_caught(Bug::SkippedSync, 2);
}

#[test]
#[ignore = "long"]
fn acknowledgement_without_a_majority_is_caught() {
    is_caught(Bug::CommitWithoutQuorum, 1);
}

#[test]
#[ignore = "long"]
fn retry_without_request_id_is_caught() {
    is_caught(Bug::BlindRetry, 10);
}

#[test]
fn retry_that_is_applied_twice_is_caught() {
    is_caught(Bug::NoDedup, 1);
}

#[test]
fn local_clock_of_each_replica_is_caught() {
    is_caught(Bug::LocalClock, 1);
}

#[test]
fn stamp_of_a_wall_clock_is_caught() {
    is_caught(Bug::RawClock, 1);
}

#[test]
#[ignore = "long"]
fn unconfirmed_read_is_caught() {
    is_caught(Bug::UnconfirmedRead, 4);
}

#[test]
#[ignore = "long"]
fn read_before_an_announced_commit_is_caught() {
    is_caught(Bug::ForgottenCommit, 38);
}

#[test]
#[ignore = "long"]
fn read_confirmed_before_it_began_is_caught() {
    is_caught(Bug::LateRead, 6);
}

#[test]
#[ignore = "long"]
fn read_that_joins_a_running_shared_check_is_caught() {
    is_caught(Bug::LateSharedRead, 6);
}

#[test]
#[ignore = "long"]
fn log_purged_before_the_flush_is_caught() {
    is_caught(Bug::EarlyPurge, 1);
}
