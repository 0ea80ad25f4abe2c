//! Runs blocking disk I/O and long computations from async code.
//!
//! openraft calls storage from async tasks, but storage is synchronous, so a disk read blocks the
//! worker thread. The worker's other tasks must keep running, especially those that send
//! heartbeats. tokio moves them to another thread ([`block_in_place`]), which costs a few
//! microseconds, so use this only for work that can take much longer.
//!
//! Most engine reads and log appends never reach the disk, so their callers do not use [`blocking`].
//! Instead, the storage layer calls it at the moment when it has to wait
//! ([`install_storage_scheduler`]). The calling task then waits too, including all other futures
//! within that task, so long reads should use [`offload`]. Short reads for clients first try
//! [`without_disk`](kvstore_storage::util::blocking::without_disk), and otherwise use [`read_from_disk`].
//!
//! Simulations use a single-threaded runtime. There the work runs inline, which keeps runs with the
//! same seed deterministic.
//!
//! Used by the log and the state machine. Syncs do not block this way: they complete through
//! callbacks (`log/`).

use std::num::NonZero;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::LazyLock;
use std::thread::{available_parallelism, sleep};
use std::time::{Duration, Instant};

use kvstore_storage::util::blocking::Scheduler;
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::{Builder, Handle, Runtime, RuntimeFlavor};
use tokio::sync::Semaphore;
use tokio::task::{JoinError, JoinSet, block_in_place};

use crate::tasks::{ErasedResult, ErasedWork, downcast, erase, spawn_blocking};

/// Interval at which `wait_while` polls its condition.
const POLL: Duration = Duration::from_millis(1);

/// How long a task waits for a lock before it assumes that the lock's holder is blocked on disk I/O.
const LOCK_WAIT_INLINE_MAX: Duration = Duration::from_micros(200);

/// Maximum number of concurrent [`offload`] calls on multi-threaded runtimes. The limit keeps slow
/// reads from using all 512 threads of tokio's blocking pool. That would stall every task, because
/// [`block_in_place`] needs a thread from that pool to replace the worker that it blocks.
const OFFLOADS_MAX: usize = 128;

static OFFLOADS: Semaphore = Semaphore::const_new(OFFLOADS_MAX);

/// Limits concurrent [`compute`] calls to two for each core, because one may wait for the disk.
static COMPUTATIONS: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(2 * available_parallelism().map_or(1, NonZero::get)));

/// Maximum number of concurrent [`read_from_disk`] calls. That many fill the queue of an SSD, and
/// more would only use memory for threads.
pub(super) const DISK_READS_MAX: usize = 64;

/// Calls wait here instead of in the queue of [`DISK_READ_POOL`], which keeps cancelled calls.
static DISK_READS: Semaphore = Semaphore::const_new(DISK_READS_MAX);

/// The threads of [`read_from_disk`]; only this runtime's blocking pool is used.
///
/// The semaphore alone does not limit the number of threads. A thread releases its permit before
/// tokio counts it as idle, so the next read starts another thread if the first is preempted in
/// between. A shared pool thus grows to hundreds of threads, which can exhaust a small container.
static DISK_READ_POOL: LazyLock<Runtime> = LazyLock::new(|| {
    let mut builder = Builder::new_current_thread();
    builder.max_blocking_threads(DISK_READS_MAX).thread_name("disk-read");
    builder.build().expect("a runtime without drivers needs no resources")
});

/// Installs a process-wide hook that makes the storage layer call [`blocking`] whenever it has to
/// wait for the disk.
pub(crate) fn install_storage_scheduler() {
    Scheduler { is_thread_shared: has_threads, block: |work| block_in_place(work) }.install();
}

/// Runs `work`, which may block on the disk, without stalling other tasks.
pub fn blocking<T>(work: impl FnOnce() -> T) -> T {
    // Erase the closure's type, because `block_in_place` instantiates a whole task for each type.
    let mut work = Some(work);
    let mut result = None;
    let run: &mut dyn FnMut() = &mut || result = work.take().map(|work| work());

    if has_threads() {
        block_in_place(run);
    } else {
        run();
    }
    result.expect("the work has run")
}

/// Runs `work` on tokio's blocking thread pool. A simulation runs `work` inline, because a second
/// thread would make the simulation nondeterministic.
pub(crate) async fn offload<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    #[cfg(any(test, feature = "simulation"))]
    if super::types::is_seeded() {
        return Ok(work());
    }

    let permit = if has_threads() { OFFLOADS.acquire().await.ok() } else { None };
    spawn_blocking(move || {
        // Hold the permit in this closure, because the closure keeps running even if the calling
        // task is cancelled.
        let _permit = permit;
        work()
    })
    .await
}

/// As [`offload`], for work that keeps a core busy. Calls wait in arrival order, because hundreds of
/// busy threads would starve the threads that send heartbeats, and each needs scratch memory.
pub async fn compute<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    offload_in_turn(&COMPUTATIONS, Handle::current, erase(work)).await.map(downcast)
}

/// As [`offload`], for a short read that has missed the caches. These reads have threads of their
/// own, so that a slow disk cannot take the threads that cached reads need.
pub(crate) async fn read_from_disk<T: Send + 'static>(
    read: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    offload_in_turn(&DISK_READS, || DISK_READ_POOL.handle().clone(), erase(read))
        .await
        .map(downcast)
}

/// Queues an optional `read` for the threads of [`read_from_disk`]. The caller limits their number.
pub(super) fn spawn_disk_read(read: impl FnOnce() + Send + 'static) {
    // tokio panics if the pool has no thread and the operating system refuses to start one.
    drop(catch_unwind(AssertUnwindSafe(|| DISK_READ_POOL.spawn_blocking(read))));
}

/// Runs `work` on the blocking thread pool of `runtime` once one of `permits` is free.
async fn offload_in_turn(
    permits: &'static Semaphore,
    runtime: fn() -> Handle,
    work: ErasedWork,
) -> Result<ErasedResult, JoinError> {
    #[cfg(any(test, feature = "simulation"))]
    if super::types::is_seeded() {
        return Ok(work());
    }

    // Wait in a separate task. A stream is not polled while its client does not read, and must not
    // hold a permit during that time. Dropping the set cancels the wait.
    let mut task = JoinSet::new();
    task.spawn(async move {
        let permit = permits.acquire().await;
        let running = runtime().spawn_blocking(move || {
            let _permit = permit;
            work()
        });
        running.await
    });
    task.join_next().await.expect("the set has a task")?
}

/// Blocks while `condition` is true, for at most `limit`. Called from work that runs in
/// [`blocking`]. Returns immediately on a single-threaded runtime, because no other thread could
/// change the condition.
pub fn wait_while(condition: impl Fn() -> bool, limit: Duration) {
    let begun = Instant::now();
    while has_threads() && condition() && begun.elapsed() < limit {
        sleep(POLL);
    }
}

/// Locks a mutex whose holder may be waiting for the disk, without stalling other tasks.
pub(crate) fn lock_beside_io<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.try_lock_for(LOCK_WAIT_INLINE_MAX).unwrap_or_else(|| blocking(|| mutex.lock()))
}

/// Returns true on a multi-threaded runtime, which a simulation never uses.
pub(crate) fn has_threads() -> bool {
    let flavor = Handle::try_current().map(|runtime| runtime.runtime_flavor());
    flavor.is_ok_and(|flavor| flavor == RuntimeFlavor::MultiThread)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_runs_on_any_runtime_and_without_one() {
        assert_eq!(blocking(|| 1), 1);
        let one = Builder::new_current_thread().build().expect("a runtime");
        assert_eq!(one.block_on(async { blocking(|| 2) }), 2);
    }

    #[tokio::test]
    async fn computations_are_limited_and_unpolled_calls_block_no_others() {
        use std::sync::atomic::{AtomicUsize, Ordering};

        static RUNNING: AtomicUsize = AtomicUsize::new(0);
        let work = || {
            let running = RUNNING.fetch_add(1, Ordering::SeqCst) + 1;
            sleep(Duration::from_millis(5));
            RUNNING.fetch_sub(1, Ordering::SeqCst);
            running
        };
        let limit = 2 * available_parallelism().map_or(1, NonZero::get);
        let mut calls: Vec<_> = (0..4 * limit).map(|_| Box::pin(compute(work))).collect();
        for call in &mut calls {
            assert!(futures::FutureExt::now_or_never(call).is_none());
        }

        for call in calls.into_iter().rev() {
            assert!(call.await.expect("no panic") <= limit);
        }
    }

    #[test]
    fn disk_reads_of_all_runtimes_share_a_limited_number_of_threads() {
        use std::collections::HashSet;

        let read = || {
            sleep(Duration::from_millis(5));
            std::thread::current().id()
        };
        let mut threads = HashSet::new();
        for _ in 0..8 {
            let runtime = Builder::new_current_thread().build().expect("a runtime");
            let reads = (0..2 * DISK_READS_MAX).map(|_| read_from_disk(read));
            let found = runtime.block_on(futures::future::try_join_all(reads));
            threads.extend(found.expect("no panic"));
        }

        // The limit is doubled, because the pool replaces threads that were idle for ten seconds.
        assert!(threads.len() <= 2 * DISK_READS_MAX, "{} threads", threads.len());
    }

    #[test]
    fn other_tasks_run_while_work_waits() {
        let mut runtime = Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).build().expect("a runtime");
        let (send, receive) = std::sync::mpsc::sync_channel(1);
        let waits = runtime.spawn(async move {
            // This task can run only if `blocking` frees the single worker.
            tokio::spawn(async move { send.send(3).expect("the receiver is waiting") });
            blocking(|| receive.recv().expect("it was sent"))
        });
        assert_eq!(runtime.block_on(waits).expect("no panic"), 3);
    }
}
