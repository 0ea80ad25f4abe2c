//! Simulates a power loss at every step, and again at every step of the recovery.
//!
//! Every write that was acknowledged as durable must survive. The groups together must match one
//! past state, with no gaps and no truncated entries reappearing.

use super::workload::{Run, World};
use super::*;

const STEPS: u32 = 50;
const WORKLOADS: u64 = 12;
const SURVIVALS: u64 = 4;

/// Runs a random workload until it finishes, or until a simulated power failure at the file system
/// operation numbered `step`. `world` is the initial state of all Raft logs on `fs`.
fn run(fs: &SimFileSystem, world: World, seed: u64, step: Option<u64>) -> Option<Run> {
    if let Some(step) = step {
        fs.crash_at(step);
    }
    let mut run = Run::new(open(fs).ok()?, world, seed);
    let outcome = run.steps(STEPS);
    assert_eq!(outcome.is_err(), fs.crashed(), "only the crash may make a step fail: {outcome:?}");
    // Collect the acknowledgements that were issued before the crash.
    while run.store.drive() {}
    let _ = run.ask();
    Some(run)
}

/// Restarts `fs` after a crash, and checks that the recovered log matches a state that the workload
/// passed through. Returns the new file system and that state.
fn survive(fs: &SimFileSystem, run: &Run, survival: u64, context: &str) -> (SimFileSystem, World) {
    let after = fs.restart(survival);
    let context = || format!("{context}, survival {survival}\n{}", fs.log_text());
    let store = open(&after).unwrap_or_else(|error| panic!("{error}: {}", context()));
    let found = run.found(&store).unwrap_or_else(|what| panic!("{what}: {}", context()));
    (after, found)
}

#[test]
#[ignore = "long"]
fn log_keeps_acknowledged_entries_after_a_crash_at_any_step() {
    let (mut sure, mut lost) = (0, 0);
    for workload in 0..WORKLOADS {
        let steps = {
            let fs = SimFileSystem::new(workload);
            run(&fs, World::new(), workload, None).expect("opened");
            fs.steps()
        };
        for step in 0..=steps {
            let fs = SimFileSystem::new(workload);
            let Some(run) = run(&fs, World::new(), workload, Some(step)) else { continue };
            sure += usize::from(run.sure > 0);
            for survival in 0..SURVIVALS {
                let context = format!("workload {workload}, step {step}");
                let (_, found) = survive(&fs, &run, survival, &context);
                lost += usize::from(found != *run.world());
            }
        }
    }
    assert!(sure > 200 && lost > 200, "too little coverage: {sure} acknowledged, {lost} lost");
}

#[test]
#[ignore = "long"]
fn log_survives_a_second_crash_while_it_opens() {
    for workload in 0..WORKLOADS / 3 {
        let steps = {
            let fs = SimFileSystem::new(workload);
            run(&fs, World::new(), workload, None).expect("opened");
            fs.steps()
        };
        // Test only every seventh crash point, because each is combined with a few hundred points
        // for a second crash.
        for first in (0..=steps).step_by(7) {
            let fs = SimFileSystem::new(workload);
            let Some(before) = run(&fs, World::new(), workload, Some(first)) else { continue };
            let context = format!("workload {workload}, step {first}");
            let (_, world) = survive(&fs, &before, first, &context);
            let mut second = 0;
            loop {
                let again = fs.restart(first);
                let opened = run(&again, world.clone(), workload + 100, Some(second));
                let after = again.restart(second);
                let store = open(&after).expect("the log opens");
                let context = || format!("{context}, then step {second}\n{}", again.log_text());
                match &opened {
                    Some(run) => run.found(&store).map(|_| ()),
                    None => super::workload::check(&store, &world),
                }
                .unwrap_or_else(|what| panic!("{what}: {}", context()));
                if !again.crashed() {
                    break;
                }
                second += 1;
            }
        }
    }
}
