//! A runner for reproducible property tests. It controls the number of cases, the seed, and where
//! failures are persisted.
//!
//! `KVSTORE_TEST_OPERATIONS` sets how many operations each property test runs, for example:
//!
//! ```text
//! KVSTORE_TEST_OPERATIONS=1000000 \
//!     cargo test --release -p kvstore-storage --lib model -- --include-ignored
//! ```
//!
//! A failing test prints its seed, which can be passed in `PROPTEST_RNG_SEED`. Failing cases are
//! also saved under `proptest-regressions/` and replayed first on later runs. Commit them together
//! with the fix.

use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed, TestRunner};

const OPERATIONS: &str = "KVSTORE_TEST_OPERATIONS";

/// Runs `test` on random cases from `strategy`. Each case is assumed to perform about
/// `operations_each` operations, and enough cases are run to reach a total of `operations`.
pub fn check<S: Strategy>(
    source_file: &'static str,
    (operations, operations_each): (u32, u32),
    strategy: &S,
    test: impl Fn(S::Value),
) {
    let operations = match std::env::var(OPERATIONS) {
        Ok(number) => {
            number.parse().unwrap_or_else(|_| panic!("{OPERATIONS} is not a number: {number}"))
        }
        Err(_) => operations,
    };
    let seed = seed();
    let config = Config {
        cases: operations.div_ceil(operations_each),
        source_file: Some(source_file),
        rng_seed: RngSeed::Fixed(seed),
        ..Config::default()
    };
    let ran = TestRunner::new(config).run(strategy, |case| {
        test(case);
        Ok(())
    });
    if let Err(failure) = ran {
        panic!("PROPTEST_RNG_SEED={seed}: {failure}");
    }
}

/// Returns the configured seed, or a random seed, and prints it.
pub fn seed() -> u64 {
    let seed = match Config::default().rng_seed {
        RngSeed::Fixed(seed) => seed,
        RngSeed::Random => rand::random(),
    };
    println!("repeat with PROPTEST_RNG_SEED={seed}");
    seed
}
