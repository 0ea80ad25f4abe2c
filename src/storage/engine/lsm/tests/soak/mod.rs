//! Soak test: runs long random histories that use the entire engine API, and compares each step
//! with an in-memory map. Tiny options exercise every kind of background work, and views stay open
//! across flushes and compactions. Along the way the engine is closed, killed, loses power or is
//! replaced by a checkpoint, and it restarts with different options.
//!
//! `cargo test` runs a few histories. For a longer run on all processors:
//!
//! ```text
//! KVSTORE_SOAK_OPERATIONS=10000000 \
//!     cargo test -p kvstore-storage --lib -- --nocapture lsm::tests::soak
//! ```
//!
//! A failure prints the seed of its history, and `KVSTORE_SOAK_SEED` starts from that seed.
//! Histories without background threads are fully reproducible, and the others almost always.

mod model;
mod run;

use std::io::Write as _;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::Duration;

use parking_lot::Mutex;

use self::run::{Run, Statistics};

/// Number of operations in each random test run.
const OPERATIONS_EACH: u64 = 10_000;

/// Default total number of operations.
const OPERATIONS: u64 = 6 * OPERATIONS_EACH;

/// Enough operations to trigger every kind of background work with any options. Shorter runs may
/// miss the rarest kind, a compaction of expired entries.
const OPERATIONS_THAT_SHOW_ALL: u64 = 100 * OPERATIONS_EACH;

/// How long the test may make no progress before it is aborted. The timeout is generous, because CI
/// runs this test at idle priority.
const STUCK_AFTER: Duration = Duration::from_mins(5);

fn variable(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} is not a number: {text}")))
}

/// A guard that prints how to reproduce the random test run if that run fails.
struct Repeat(u64);

impl Drop for Repeat {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("repeat with KVSTORE_SOAK_SEED={}", self.0);
        }
    }
}

/// A watchdog that aborts the process if the progress counter `done` stops increasing. It aborts
/// because a hung thread cannot be stopped, and the test would never print its seed. Returns when
/// all senders of the channel `finished` are dropped.
fn abort_if_stuck(finished: &Receiver<()>, done: &AtomicU64, seed: u64) {
    let mut before = 0;
    while finished.recv_timeout(STUCK_AFTER) == Err(RecvTimeoutError::Timeout) {
        let now = done.load(Ordering::Relaxed);
        if std::mem::replace(&mut before, now) == now {
            // Not `eprintln`: the test harness would capture that, and lose it in the abort.
            let _ =
                writeln!(std::io::stderr(), "error: stuck; repeat with KVSTORE_SOAK_SEED={seed}");
            std::process::abort();
        }
    }
}

#[test]
fn long_history_reads_as_a_map() {
    let operations = variable("KVSTORE_SOAK_OPERATIONS").unwrap_or(OPERATIONS);
    let seed = variable("KVSTORE_SOAK_SEED").unwrap_or_else(rand::random);
    println!("first seed {seed}");
    let (histories, done) = (AtomicU64::new(0), AtomicU64::new(0));
    let figures = Mutex::new(Statistics::new());
    let work = || {
        loop {
            let number = histories.fetch_add(1, Ordering::Relaxed);
            if number * OPERATIONS_EACH >= operations {
                return;
            }
            let repeat = Repeat(seed.wrapping_add(number));
            let mut run = Run::new(repeat.0);
            for _ in 0..OPERATIONS_EACH {
                run.step();
                done.fetch_add(1, Ordering::Relaxed);
            }
            for (name, figure) in run.finish() {
                *figures.lock().entry(name).or_default() += figure;
            }
        }
    };
    let (running, finished) = sync_channel::<()>(0);
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            let running = running.clone();
            scope.spawn(move || {
                work();
                drop(running);
            });
        }
        drop(running);
        abort_if_stuck(&finished, &done, seed);
    });
    let done = done.into_inner();
    println!("{done} operations: {:?}", figures.lock());
    assert!(done >= operations);
    if operations < OPERATIONS_THAT_SHOW_ALL {
        return;
    }
    // Check that the run exercised each kind of background work.
    for happened in [
        "flushes",
        "compactions_level_zero",
        "compactions_size",
        "compactions_dead",
        "compactions_tombstones",
        "compactions_expired",
        "compactions_garbage",
        "compactions_manual",
    ] {
        assert!(figures.lock()[happened] > 0.0, "{happened}: none");
    }
}
