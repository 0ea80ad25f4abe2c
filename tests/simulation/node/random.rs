//! Runs the cluster simulation under faults with many seeds, and checks that it catches injected
//! bugs.
//!
//! `cargo test -- --include-ignored` runs a few seeds. To run more, on all cores:
//!
//! ```text
//! KVSTORE_SIM_SEEDS=2000 cargo test --lib -- --include-ignored --nocapture node::random::clusters
//! ```
//!
//! `seeds` lists the environment variables. A failing seed is printed with the command that replays
//! it.

mod injected_bugs;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use kvstore_simulator::run::{Report, run_seed};
use kvstore_simulator::seeds::{replay_command, run_all, selected};
use parking_lot::Mutex;

const TEST: &str = "node::random::clusters";

/// The default number of seeds, in addition to [`FOUND`].
const SEEDS: u64 = 2;

/// Regression seeds, each of which found a bug. In the first, a clock value from an isolated leader
/// reappeared later. In the second, a write was applied after its retry had been rejected. In the
/// third, a leader changed a group of which it was not a member. The first two bugs also have
/// dedicated tests, because a seed's behavior changes whenever the simulation does.
const FOUND: [u64; 3] = [197, 2945, 5575];

/// If a test runs at least this many seeds, it requires every kind of event in the coverage report
/// to occur at least once.
const SEEDS_THAT_SHOW_ALL: u64 = 100;

/// Sums the event counts of all runs.
fn coverage(reports: &[Report]) -> Vec<(&'static str, u64)> {
    let sum = |of: fn(&Report) -> u64| reports.iter().map(of).sum::<u64>();
    vec![
        ("leaders", sum(|report| report.leaders)),
        ("crashes", sum(|report| report.deeds.crashes)),
        ("crashes within a call", sum(|report| report.deeds.torn)),
        ("crashes of nodes that start", sum(|report| report.deeds.crashed_starts)),
        ("failed disks", sum(|report| report.deeds.disk_errors)),
        ("nodes that joined", sum(|report| report.deeds.joins)),
        ("nodes that left", sum(|report| report.deeds.leaves)),
        ("nodes that were drained", sum(|report| report.deeds.drains)),
        ("nodes that were lost for good", sum(|report| report.deeds.losses)),
        ("replicas erased", sum(|report| report.erased)),
        ("rows prefetched", sum(|report| report.prefetched_rows)),
        ("cuts", sum(|report| report.deeds.cuts)),
        ("true crash hints", sum(|report| report.traffic.true_hints)),
        ("false crash hints", sum(|report| report.traffic.false_hints)),
        ("lost messages", sum(|report| report.traffic.lost)),
        ("snapshots installed", sum(|report| report.traffic.snapshots)),
        ("forwarded writes", sum(|report| report.traffic.forwarded)),
        ("answered", sum(|report| report.counts.answered)),
        ("failed", sum(|report| report.counts.failed)),
        ("unknown outcomes", sum(|report| report.counts.unknown)),
        ("outcomes settled by a repeat", sum(|report| report.counts.settled)),
        ("answered writes repeated", sum(|report| report.counts.repeated)),
        ("keys seen to expire", sum(|report| report.counts.expired)),
    ]
}

#[test]
#[ignore = "long"]
fn clusters_keep_their_guarantees_with_random_faults() {
    let seeds = selected(SEEDS, &FOUND);
    let count = seeds.len() as u64;
    let began = Instant::now();
    let (reports, violations, virtual_ms) =
        (Mutex::new(Vec::new()), Mutex::new(Vec::new()), AtomicU64::new(0));
    run_all(TEST, seeds, |seed| {
        let report = run_seed(seed);
        virtual_ms.fetch_add(report.took_ms, Ordering::Relaxed);
        if let Some(violation) = &report.violation {
            let text =
                format!("seed {seed}: {violation}\nrepeat with {}", replay_command(TEST, seed));
            println!("{text}");
            violations.lock().push(text);
        }
        reports.lock().push(report);
    });
    let reports = reports.into_inner();
    println!(
        "{count} seeds, {} virtual seconds in {:?}",
        virtual_ms.into_inner() / 1_000,
        began.elapsed()
    );
    for (what, times) in coverage(&reports) {
        println!("{times:>8} {what}");
        // Fail on missing coverage, because runs without this event would prove little.
        assert!(times > 0 || count < SEEDS_THAT_SHOW_ALL, "{what}: none in {count} seeds");
    }
    let violations = violations.into_inner();
    assert!(violations.is_empty(), "{}", violations.join("\n"));
    assert!(reports.iter().all(|report| report.prefetched_rows > 0), "a run prefetched nothing");
}

/// Two runs of a seed have the same messages, states, outcomes and faults at every millisecond.
#[test]
#[ignore = "long"]
fn seed_runs_the_same_way_every_time() {
    let seeds = [0, 3, 7];
    let twice = seeds.into_iter().chain(seeds).collect();
    let shown = Mutex::new(BTreeMap::<u64, Vec<String>>::new());
    run_all(TEST, twice, |seed| {
        let report = run_seed(seed);
        shown.lock().entry(seed).or_default().push(format!("{report:?}"));
    });
    for (seed, runs) in shown.into_inner() {
        assert_eq!(runs.len(), 2);
        assert_eq!(runs[0], runs[1], "seed {seed}");
    }
}
