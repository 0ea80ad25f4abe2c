//! One deterministic simulation with every feature on.
//!
//! Clients run all operations together through [`Api`](kvstore_api::Api). Meanwhile the cluster
//! grows from 1 to 3 to 5 nodes, splits, shrinks, renews a wiped node and is upgraded from cluster
//! version 7 to 8, under crashes, pauses, partitions, disk errors and clock skew. At the end a
//! backup is restored into new clusters.
//!
//! | file | purpose |
//! |---|---|
//! | `workloads/` | one file for each kind of operation, with its checks; add new operations there |
//! | `world` | state that all workloads share: randomness, coverage and the common checks |
//! | `client` | sends requests to random nodes, and retries them |
//! | `deployment` | a simulated cluster with the API on each node |
//! | `lifecycle`, `split`, `wrong_clocks` | the operator's phases, and the faults |
//! | `rolling_restart` | restarts each node as soon as the previous node is ready |
//! | `migration` | the full-stop upgrade from a version below 7 |
//! | `overload` | large writes on narrow links |
//! | `resharding` | a separate lifecycle through 1, 4, 6, 2 and 1 shards |
//! | `regions` | leader zones, and that lifecycle while regions are cut off |
//! | `run` | one run from start to verdict |
//! | `degraded_node` | separate scenarios in which clients and peers avoid a degraded node |
//! | `failover` | the latency of each kind of call while a killed leader is replaced |
//! | `injected_bugs` | shows that the checks find known bugs |
//!
//! The simulator's module `seeds` lists the environment variables. For example:
//!
//! ```text
//! KVSTORE_SIM_SEEDS=500 cargo test --lib -- --include-ignored --nocapture everything::all_features
//! ```

mod bad_links;
mod client;
mod consumers;
mod degraded_node;
mod deployment;
mod failover;
mod injected_bugs;
mod lifecycle;
mod liveness;
mod migration;
mod overload;
mod regions;
mod resharding;
mod rolling_restart;
mod run;
mod slow_disks;
mod split;
mod tenant_lists;
mod versions;
mod workloads;
mod world;
mod wrong_clocks;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Instant;

use kvstore_simulator::seeds::{replay_command, run_all, selected};
use parking_lot::Mutex;

use self::lifecycle::Extent;
use self::run::{Report, run, run_with};
use self::workloads::Workload;

/// The result of a check. The error describes the violation.
type Check<T = ()> = Result<T, String>;

const TEST: &str = "everything::all_features";

/// Number of seeds by default.
const SEEDS: u64 = 2;

/// Events that are too rare to require in every run. Each must occur at least once in
/// [`SEEDS_FOR_RARE_EVENTS`] runs.
const RARE_EVENTS: &[&str] = &[
    "fault: crash",
    "fault: partition",
    "fault: pause",
    "fault: election on a false hint",
    "fault: full disk",
    "fault: packet loss",
    "fault: during the split",
    "phase: migration",
    "split: at version 7",
    "split: at the newest version",
    "split: cancelled",
    "split: manual, with key groups",
    "error: not applied",
    "error: outcome unknown",
    "retry: resolved an unknown outcome",
    "retry: across the split",
    "retry: at a restarted node",
    "retry: after a restore",
    "watch: reset",
    "bank: default read",
    "causality: count",
    "causality: range",
    "causality: scan",
    "causality: txn",
    "causality: watch",
    "key group: watch from a snapshot",
    "disk-full notice",
    "certificate revocation",
    "restore metadata: under load",
    "verify backup file: on a peer",
    "restore point",
    "restore point: pruned",
    "lease: renewed",
    "lease: detached",
    "lease: expired",
    "lease: revoked",
    "lease: restored",
    "lock: fenced write",
    "query: count",
    "query: watch",
];
const RARE_INDEX_EVENTS: &[&str] = &[
    "index: dropped",
    "index: unordered query",
    "index: named",
    "index: count in a snapshot",
    "index: count after a write",
    "index: totals after a write",
    "index: building at the split",
    "index: ready at the split",
    "index: query during a build",
    "index: query with intents",
    "index: query after the split",
    "index: query after a restore",
];
const RARE_HISTORY_EVENTS: &[&str] = &[
    "HISTORY_OPERATION_ADD",
    "HISTORY_OPERATION_PATCH",
    "HISTORY_OPERATION_EXPIRE",
    "HISTORY_OPERATION_LEASE_END",
    "HISTORY_OPERATION_ROLLBACK",
    "error: outcome unknown",
    "history: disabled",
    "history: planned rollback",
    "history: purged",
    "history: restored",
    "resharding: resumed",
];
const RARE_ETCD_EVENTS: &[&str] = &[
    "fault: crash",
    "fault: partition",
    "fault: election on a false hint",
    "error: outcome unknown",
    "etcd: expiry",
    "etcd: contended lock",
    "etcd: trimmed",
    "etcd: detached values",
];
const SEEDS_FOR_RARE_EVENTS: usize = 20;

#[test]
#[ignore = "long"]
fn all_features_work_together_under_faults() {
    run_seeds(
        TEST,
        SEEDS,
        |seed| run(seed, Extent::Full),
        &[RARE_EVENTS, RARE_INDEX_EVENTS].concat(),
    );
}

/// Runs the selected seeds, and prints how often each event occurred.
fn run_seeds(
    test: &str,
    default_count: u64,
    run: impl Fn(u64) -> Report + Sync,
    rare_events: &[&str],
) {
    let (seeds, began) = (selected(default_count, &[]), Instant::now());
    let count = seeds.len();
    let reports = Mutex::new(Vec::new());
    run_all(test, seeds, |seed| {
        // A panic must not keep the remaining seeds from running.
        let report =
            catch_unwind(AssertUnwindSafe(|| run(seed))).unwrap_or_else(|_| Report::of_panic());
        if let Some(violation) = &report.violation {
            println!("seed {seed}: {violation}\nreplay with {}", replay_command(test, seed));
        }
        reports.lock().push((seed, report));
    });
    let (mut events, mut failed, mut virtual_ms) = (BTreeMap::new(), Vec::new(), 0);
    for (seed, report) in reports.into_inner() {
        for (event, times) in report.events {
            *events.entry(event).or_insert(0) += times;
        }
        failed.extend(report.violation.map(|_| seed));
        virtual_ms += report.took_ms;
    }
    println!("{count} seeds, {} virtual seconds in {:?}", virtual_ms / 1_000, began.elapsed());
    for (event, times) in &events {
        println!("{times:>8} {event}");
    }
    assert!(failed.is_empty(), "these seeds failed: {failed:?}");
    assert!(events["prefetched rows"] > 0, "no run reached the prefetcher");
    if count >= SEEDS_FOR_RARE_EVENTS {
        for &event in rare_events {
            assert!(events.contains_key(event), "{event:?} never happened in {count} seeds");
        }
    }
}

/// Runs only the workloads that `select` returns.
fn run_subset(test: &str, regressions: &[u64], select: fn() -> Vec<Box<dyn Workload>>) {
    run_subset_in(Extent::Full, test, regressions, select);
}

fn run_subset_in(
    extent: Extent,
    test: &str,
    regressions: &[u64],
    select: fn() -> Vec<Box<dyn Workload>>,
) {
    let failed = Mutex::new(Vec::new());
    run_all(test, selected(1, regressions), |seed| {
        if let Some(violation) = run_with(seed, extent, select).violation {
            println!("seed {seed}: {violation}\nreplay with {}", replay_command(test, seed));
            failed.lock().push(seed);
        }
    });
    let failed = failed.into_inner();
    assert!(failed.is_empty(), "these seeds failed: {failed:?}");
}

/// Under a light load, groups quiesce and only the leases make a shard's clock advance.
#[test]
#[ignore = "long"]
fn leases_work_under_faults() {
    run_subset("everything::leases_work", &[], workloads::of_leases);
}

#[test]
#[ignore = "long"]
fn order_and_atomicity_hold_while_leaders_move() {
    run_subset_in(Extent::UntilSplit, "everything::order_and", &[1, 2], workloads::of_order);
}

#[test]
#[ignore = "long"]
fn documents_work_under_faults() {
    // In seed 31, a watch follows a replica that has not finished backfilling its expiry index.
    run_subset("everything::documents_work", &[31], workloads::of_documents);
}

#[test]
#[ignore = "long"]
fn indexes_work_under_faults() {
    let run = |seed| run_with(seed, Extent::Full, workloads::of_indexes);
    run_seeds("everything::indexes_work", SEEDS, run, RARE_INDEX_EVENTS);
}

#[test]
#[ignore = "long"]
fn key_history_equals_the_acknowledged_writes() {
    let run = |seed: u64| {
        let extents = [Extent::Continuity(None), Extent::Full, Extent::WithoutHistory(None)];
        run_with(seed, extents[(seed / 2 % 3) as usize], workloads::of_key_history)
    };
    run_seeds("everything::key_history_equals", 1, run, RARE_HISTORY_EVENTS);
}

#[test]
#[ignore = "long"]
fn every_recorded_time_keeps_the_total_of_the_bank() {
    let run = |seed: u64| {
        let extents = [Extent::Continuity(None), Extent::Full, Extent::WithoutHistory(None)];
        run_with(seed, extents[(seed / 2 % 3) as usize], workloads::of_past_states)
    };
    let events = ["history: recorded time", "history: past read"];
    run_seeds("everything::every_recorded_time", 1, run, &events);
}

#[test]
#[ignore = "long"]
fn quotas_stop_and_resume_tenants() {
    let run = |seed: u64| {
        let extents = [Extent::Continuity(None), Extent::Full, Extent::WithoutHistory(None)];
        run_with(seed, extents[(seed / 2 % 3) as usize], workloads::of_quotas)
    };
    run_seeds(
        "everything::quotas_stop",
        1,
        run,
        &["quota: resumed", "quota: restored", "quota: shrunk"],
    );
}

#[test]
#[ignore = "long"]
fn feeds_and_queues_work_under_faults() {
    let run = |seed: u64| {
        let extent = [Extent::Continuity(None), Extent::Full][(seed % 2) as usize];
        run_with(seed, extent, workloads::of_feeds_and_queues)
    };
    run_seeds("everything::feeds_and_queues", SEEDS, run, &["feed: fenced", "job: claim lost"]);
}

#[test]
#[ignore = "long"]
fn restore_points_equal_their_snapshots_under_faults() {
    run_subset("everything::restore_points", &[], workloads::of_restore_points);
}

#[test]
#[ignore = "long"]
fn reads_respect_causality_under_faults() {
    run_subset("everything::reads_respect", &[], workloads::of_causality);
}

#[test]
#[ignore = "long"]
fn keys_do_not_expire_early_under_faults() {
    run_subset_in(Extent::WrongClocks, "everything::keys_do_not_expire", &[], workloads::of_expiry);
}

#[test]
fn etcd_mode_works_with_one_seed() {
    let test = "everything::etcd_mode_works_with";
    run_subset_in(Extent::EtcdUntilFive, test, &[], workloads::etcd::all);
}

#[test]
#[ignore = "long"]
fn etcd_mode_works_under_faults() {
    let run = |seed| run_with(seed, Extent::Etcd, workloads::etcd::all);
    run_seeds("everything::etcd_mode_works_under", SEEDS, run, RARE_ETCD_EVENTS);
}

/// Two runs of a seed have the same messages, responses and states at every millisecond.
#[test]
#[ignore = "long"]
fn seed_replays_identically() {
    let seeds = selected(1, &[]);
    let first_runs = Mutex::new(BTreeMap::new());
    run_all(TEST, seeds.repeat(2), |seed| {
        let report = format!("{:?}", run(seed, Extent::Full));
        let first = first_runs.lock().entry(seed).or_insert_with(|| report.clone()).clone();
        assert_eq!(first, report, "seed {seed}");
    });
}
