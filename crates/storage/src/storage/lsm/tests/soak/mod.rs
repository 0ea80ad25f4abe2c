//! Long random histories of the whole engine, compared with a map at each step. They have every
//! call that a caller can make. The settings are so small that everything the engine can do
//! happens. Views live on over flushes, compactions and more. In the middle, the engine is closed,
//! killed, loses power or is replaced by a copy of itself. Then it goes on with other settings.
//!
//! `cargo test` runs a few histories. For more, and on all processors:
//!
//! ```text
//! KVSTORE_SOAK_OPERATIONS=10000000 \
//!     cargo test -p kvstore-storage --lib -- --nocapture lsm::tests::soak
//! ```
//!
//! A failure prints the seed of its history. `KVSTORE_SOAK_SEED` takes one and begins with it.
//! Settings without threads repeat exactly, others almost always.

mod model;
mod run;

use std::io::Write as _;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::Duration;

use parking_lot::Mutex;

use self::run::{Figures, Run};

/// Operations of one history.
const OPERATIONS_EACH: u64 = 10_000;

/// Operations in all, unless more are asked for.
const OPERATIONS: u64 = 6 * OPERATIONS_EACH;

/// In this many operations, everything that the engine does by itself happens somewhere, with any
/// settings. In fewer, the rarest may be missing: a compaction because entries expired.
const OPERATIONS_THAT_SHOW_ALL: u64 = 100 * OPERATIONS_EACH;

/// Generous, because CI runs this test at idle priority.
const STUCK_AFTER: Duration = Duration::from_mins(5);

fn variable(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} is no number: {text}")))
}

/// Prints how to repeat a history that fails.
struct Repeat(u64);

impl Drop for Repeat {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("repeat with KVSTORE_SOAK_SEED={}", self.0);
        }
    }
}

/// Returns when all senders of `finished` are dropped. Aborts the process if `done` stands still,
/// because a thread that hangs cannot be stopped, and the test would never print its seed.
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
    let figures = Mutex::new(Figures::new());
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
    // Without these events the test would show little.
    for happened in [
        "flushes",
        "compactions_level_zero",
        "compactions_size",
        "compactions_dead",
        "compactions_tombstones",
        "compactions_expired",
        "compactions_manual",
    ] {
        assert!(figures.lock()[happened] > 0.0, "{happened}: none");
    }
}
