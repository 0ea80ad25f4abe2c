//! Selects the seeds of a simulation test, and runs them on all cores.
//!
//! | variable | meaning |
//! |---|---|
//! | `KVSTORE_SIM_SEEDS=n` | number of seeds |
//! | `KVSTORE_SIM_FIRST=n` | the first seed; 0 by default |
//! | `KVSTORE_SIM_SEED=n` | only this seed |
//! | `KVSTORE_SIM_LOG=openraft=debug` | prints what the nodes log, with virtual times |

use std::collections::BTreeMap;
use std::io::Write as _;
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::Duration;

use parking_lot::Mutex;

use super::thread_timer::ThreadTimer;

/// The time limit for simulating one seed, which normally takes a few seconds. A run that reaches
/// the limit is in a busy loop or a deadlock that stops virtual time. Waiting for a core does not
/// count, because CI runs simulations at idle priority, which a build can starve for many minutes.
const SEED_TIME_MAX: Duration = Duration::from_mins(10);

/// The interval at which the watchdog samples the threads.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

fn variable(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} is not a number: {text}")))
}

/// Returns the seeds that the environment selects. The default is `count` seeds and `regressions`.
pub fn selected(count: u64, regressions: &[u64]) -> Vec<u64> {
    let first = variable("KVSTORE_SIM_FIRST").unwrap_or(0);
    match (variable("KVSTORE_SIM_SEED"), variable("KVSTORE_SIM_SEEDS")) {
        (Some(seed), _) => vec![seed],
        (None, Some(count)) => (first..first + count).collect(),
        (None, None) => (first..first + count).chain(regressions.iter().copied()).collect(),
    }
}

/// Defines two tests that call the function `$test` with a size, such as a number of seeds:
/// `$test::quick`, which runs by default, and `$test::full`, which is a long test.
#[macro_export]
macro_rules! sized_test {
    ($test:ident, quick = $quick:expr, full = $full:expr) => {
        mod $test {
            use super::*;

            #[test]
            fn quick() {
                $test($quick);
            }

            #[test]
            #[ignore = "long"]
            fn full() {
                $test($full);
            }
        }
    };
}
pub use sized_test;

/// Returns the command that replays a seed of `test`.
pub fn replay_command(test: &str, seed: u64) -> String {
    format!("KVSTORE_SIM_SEED={seed} cargo test --lib -- --include-ignored --nocapture {test}")
}

/// Calls `run` with each of the `seeds` of `test`, on all cores and in any order.
pub fn run_all(test: &str, seeds: Vec<u64>, run: impl Fn(u64) + Sync) {
    let seeds = Mutex::new(seeds.into_iter());
    let running = Mutex::new(BTreeMap::new());
    let (over, all_over) = sync_channel::<()>(0);
    let work = |worker: usize, _over| {
        loop {
            let Some(seed) = seeds.lock().next() else { return };
            running.lock().insert(worker, (seed, ThreadTimer::start()));
            run(seed);
            running.lock().remove(&worker);
        }
    };

    std::thread::scope(|scope| {
        for worker in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            let over = over.clone();
            scope.spawn(move || work(worker, over));
        }
        drop(over);

        while all_over.recv_timeout(SAMPLE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            for (seed, timer) in running.lock().values_mut() {
                if timer.sample(SAMPLE_INTERVAL) > SEED_TIME_MAX {
                    exit_with_hang(test, *seed);
                }
            }
        }
    });
}

/// Ends the whole process, because the hanging thread cannot be killed.
fn exit_with_hang(test: &str, seed: u64) -> ! {
    // The test harness captures `eprintln!`, and the captured text is lost when the process exits.
    let command = replay_command(test, seed);
    let _ = writeln!(std::io::stderr(), "seed {seed} hangs; replay with {command}");
    std::process::exit(1);
}
