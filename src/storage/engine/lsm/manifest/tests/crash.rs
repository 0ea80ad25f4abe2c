//! Simulates a power loss or process kill at every step of the scenario, and at every step of the
//! subsequent recovery.

use super::*;

/// Number of random post-crash disk states tested per crash.
const SURVIVALS: u64 = 6;

/// Opens a disk after a crash. The recovered state must match either the last successful commit or
/// the commit that was in progress.
fn check(disk: &SimFileSystem, outcome: &ScenarioOutcome, what: &str) -> Option<Engine> {
    let Some(expected) = &outcome.state else {
        // The crash interrupted the engine's creation, so the engine may not exist.
        return Engine::open(disk).ok();
    };
    let engine = Engine::open(disk).unwrap_or_else(|error| panic!("{what}: {error}"));
    let found = state(&engine.manifest);
    let either = found == *expected || Some(&found) == outcome.pending.as_ref();
    assert!(either, "{what}: found {found:?}\nexpected {expected:?}\nor {:?}", outcome.pending);
    assert_eq!(names(disk), names_of(&engine.manifest), "{what}");
    Some(engine)
}

/// Crashes at every step of recovery. Every resulting disk must open to the same state.
fn crash_while_opening(disk: &SimFileSystem, outcome: &ScenarioOutcome, what: &str) {
    let whole = disk.restart_killed();
    let Some(engine) = check(&whole, outcome, what) else { return };
    let expected =
        ScenarioOutcome { state: Some(state(&engine.manifest)), ..ScenarioOutcome::default() };
    for step in 0..whole.steps() {
        let disk = disk.restart_killed();
        disk.crash_at(step);
        let failed = open(&disk);
        assert!(failed.is_err(), "{what}: step {step} fails");
        for survival in 0..2 {
            let what = format!("{what}, then step {step} of the opening, survival {survival}");
            check(&disk.restart(survival), &expected, &what);
        }
    }
}

#[test]
#[ignore = "long"]
fn power_loss_at_any_step_keeps_the_last_commit_or_the_next() {
    let steps = {
        let fs = new_disk(1);
        assert!(run_scenario(&fs).error.is_none());
        fs.steps()
    };
    let first = new_disk(1).steps();
    for step in first..steps {
        let fs = new_disk(1);
        fs.crash_at(step);
        let outcome = run_scenario(&fs);
        assert!(fs.crashed());
        for survival in 0..SURVIVALS {
            let what = format!("crash at step {step}, survival {survival}");
            let disk = fs.restart(step * 100 + survival);
            crash_while_opening(&disk, &outcome, &what);
            // The recovered engine must accept further commits.
            let Some(mut engine) = check(&disk, &outcome, &what) else { continue };
            let mut outcome = ScenarioOutcome::default();
            for number in COMMITS..COMMITS + 2 {
                engine.step(number, &mut outcome).unwrap_or_else(|error| panic!("{what}: {error}"));
            }
            check(&disk.restart(survival), &outcome, &what);
        }
    }
}

#[test]
#[ignore = "long"]
fn state_shown_after_a_kill_survives_a_power_loss() {
    let steps = {
        let fs = new_disk(1);
        drop(run_scenario(&fs));
        fs.steps()
    };
    for step in new_disk(1).steps()..steps {
        let fs = new_disk(1);
        fs.crash_at(step);
        let outcome = run_scenario(&fs);
        let what = format!("kill at step {step}");
        let disk = fs.restart_killed();
        let Some(engine) = check(&disk, &outcome, &what) else { continue };
        let shown =
            ScenarioOutcome { state: Some(state(&engine.manifest)), ..ScenarioOutcome::default() };
        for survival in 0..SURVIVALS {
            check(&disk.restart(survival), &shown, &what);
        }
        // Crash during recovery too. The disk must still open, with the state from either before or
        // after the interrupted commit.
        let opening = fs.restart_killed();
        let opened_at = opening.steps();
        drop(Engine::open(&opening).expect("opened"));
        for at in opened_at..opening.steps() {
            let disk = fs.restart_killed();
            disk.crash_at(at);
            assert!(open(&disk).is_err());
            for survival in 0..SURVIVALS {
                let what = format!("{what}, then step {at} of the opening, survival {survival}");
                check(&disk.restart(survival), &outcome, &what);
            }
        }
    }
}

#[test]
#[ignore = "long"]
fn crash_tests_pass_with_encryption() {
    encrypted(power_loss_at_any_step_keeps_the_last_commit_or_the_next);
    encrypted(state_shown_after_a_kill_survives_a_power_loss);
}
