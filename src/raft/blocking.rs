//! Runs work that may wait for the disk inside async code.
//!
//! openraft calls storage from async tasks, and storage is synchronous. A read from disk takes the
//! thread for as long as the disk takes. The other tasks of that worker must not wait, above all
//! those that send heartbeats. tokio moves them to another thread ([`block_in_place`]), which costs
//! some microseconds. So this is for work on the disk, not for work in memory.
//!
//! Simulations have a runtime with one thread. There the work is simply done, at the same point of
//! every run with the same seed.
//!
//! Callers: the log and the state machine. Syncs are not waited for in this way, but by callback
//! (`log/`).

use std::thread::sleep;
use std::time::{Duration, Instant};

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::{JoinError, block_in_place, spawn_blocking};

/// Time between two looks at a condition.
const POLL: Duration = Duration::from_millis(1);

/// Does `work`, which may wait for the disk, without keeping other tasks from running.
pub(crate) fn blocking<T>(work: impl FnOnce() -> T) -> T {
    if has_threads() { block_in_place(work) } else { work() }
}

/// Runs `work` on the blocking pool. A simulation runs it inline, because the timing of another
/// thread does not follow from the seed.
pub(crate) async fn offload<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    #[cfg(test)]
    if super::types::is_seeded() {
        return Ok(work());
    }
    spawn_blocking(work).await
}

/// Waits while `condition` is true, at most for `limit`. Called by work that runs in [`blocking`].
/// With a single thread it does not wait: nobody else could change anything.
pub(crate) fn wait_while(condition: impl Fn() -> bool, limit: Duration) {
    let begun = Instant::now();
    while has_threads() && condition() && begun.elapsed() < limit {
        sleep(POLL);
    }
}

fn has_threads() -> bool {
    let flavor = Handle::try_current().map(|runtime| runtime.runtime_flavor());
    flavor.is_ok_and(|flavor| flavor == RuntimeFlavor::MultiThread)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_runs_on_any_runtime_and_without_one() {
        assert_eq!(blocking(|| 1), 1);
        let one = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        assert_eq!(one.block_on(async { blocking(|| 2) }), 2);
    }

    #[test]
    fn other_tasks_run_while_work_waits() {
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).build().expect("a runtime");
        let (send, receive) = std::sync::mpsc::sync_channel(1);
        let waits = runtime.spawn(async move {
            // This runs on the one worker, once that is free again.
            tokio::spawn(async move { send.send(3).expect("somebody waits") });
            blocking(|| receive.recv().expect("it was sent"))
        });
        assert_eq!(runtime.block_on(waits).expect("no panic"), 3);
    }
}
