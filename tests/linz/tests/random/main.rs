//! Property tests with random histories. Histories of a correct register must pass, verdicts must
//! match the brute-force checker, and injected faults must be detected among thousands of
//! operations.
//!
//! A history is generated from a list of bytes, one per choice, so that proptest can shrink it.

mod brute_force;
mod register;

use linz::{History, STATES_MAX, Verdict, check};
use proptest::prelude::*;

use crate::register::{Decisions, Fault, Shape};

/// A history size that is small enough for the brute-force checker.
const SMALL: Shape = Shape { clients: 3, keys: 1, operations: 8, calm: false };

/// Runs more cases than proptest does by default, because they are cheap. `PROPTEST_CASES` sets
/// another number.
fn config() -> ProptestConfig {
    let default = ProptestConfig::default();
    if std::env::var_os("PROPTEST_CASES").is_some() {
        return default;
    }
    ProptestConfig { cases: 2_000, ..default }
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn histories_of_a_correct_register_pass(bytes in proptest::collection::vec(any::<u8>(), 0..600)) {
        let shape = Shape { clients: 6, keys: 2, operations: 60, calm: false };
        let (history, _) = register::run(shape, &mut Decisions::new(&bytes), Fault::None);
        check(&history, STATES_MAX).expect_linearizable("a correct register");
    }

    #[test]
    fn verdict_on_mutated_history_matches_brute_force(
        bytes in proptest::collection::vec(any::<u8>(), 0..100),
        change in any::<[u8; 3]>(),
    ) {
        let (history, _) = register::run(SMALL, &mut Decisions::new(&bytes), Fault::None);
        let mut operations = register::operations(&history);
        register::change(&mut operations, change);
        let right = brute_force::is_linearizable(&operations);
        let verdict = check(&register::replay(&operations), STATES_MAX);
        prop_assert_eq!(matches!(verdict, Verdict::Linearizable), right, "{}\n{:?}", register::show(&operations), verdict);
    }

    #[test]
    fn verdict_on_faulty_register_matches_brute_force(
        bytes in proptest::collection::vec(any::<u8>(), 0..100),
        fault in proptest::sample::select(Fault::ALL.to_vec()),
    ) {
        let (history, _) = register::run(SMALL, &mut Decisions::new(&bytes), fault);
        let operations = register::operations(&history);
        let right = brute_force::is_linearizable(&operations);
        let verdict = check(&history, STATES_MAX);
        prop_assert_eq!(matches!(verdict, Verdict::Linearizable), right, "{}\n{:?}", register::show(&operations), verdict);
    }

    #[test]
    fn shrunk_violation_is_still_a_violation(
        bytes in proptest::collection::vec(any::<u8>(), 0..100),
        fault in proptest::sample::select(Fault::ALL.to_vec()),
    ) {
        let (history, _) = register::run(SMALL, &mut Decisions::new(&bytes), fault);
        if let Verdict::Violation(violation) = check(&history, STATES_MAX) {
            let all = register::operations(&history);
            let forgotten: Vec<bool> =
                all.iter().map(|operation| !violation.operations.contains(operation)).collect();
            prop_assert!(!brute_force::is_linearizable_without(&all, &forgotten), "{}\nof {}", violation, register::show(&all));
        }
    }
}

/// A history as large as those of the cluster tests: eight clients, tens of keys and thousands of
/// operations.
const LARGE: Shape = Shape { clients: 8, keys: 20, operations: 20_000, calm: true };

#[test]
fn large_histories_of_a_correct_register_pass() {
    for seed in 0..4 {
        let (history, _) = register::run(LARGE, &mut Decisions::seeded(seed), Fault::None);
        check(&history, STATES_MAX).expect_linearizable(&format!("seed {seed}"));
    }
}

#[test]
fn one_busy_key_passes() {
    let shape = Shape { keys: 1, operations: 8_000, ..LARGE };
    let (history, _) = register::run(shape, &mut Decisions::seeded(7), Fault::None);
    check(&history, STATES_MAX).expect_linearizable("one key");
}

/// Half of the operations fail or have an unknown outcome.
#[test]
fn history_with_many_unknown_outcomes_is_conclusive() {
    let shape = Shape { keys: 10, calm: false, ..LARGE };
    let (history, _) = register::run(shape, &mut Decisions::seeded(3), Fault::None);
    println!("{:?}", history.counts());
    check(&history, STATES_MAX).expect_linearizable("a storm");
}

#[test]
fn every_fault_is_detected_in_a_large_history_and_reported_briefly() {
    for fault in Fault::ALL {
        for seed in 0..3 {
            let (history, faults) = register::run(LARGE, &mut Decisions::seeded(seed), fault);
            assert!(faults > 0, "{fault:?}, seed {seed}: the fault did not happen");
            assert_found(&history, &format!("{fault:?}, seed {seed}"));
        }
    }
}

fn assert_found(history: &History, context: &str) {
    let verdict = check(history, STATES_MAX);
    let Verdict::Violation(violation) = verdict else { panic!("{context}: {verdict:?}") };
    println!("{context}: {violation}");
    assert!(violation.operations.len() <= 8, "{context}: {violation}");
}
