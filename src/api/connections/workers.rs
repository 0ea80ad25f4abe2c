//! Thread-per-core workers that serve connections. Each has a single-threaded runtime, so a
//! connection, its calls and their timers stay on one thread. This avoids cross-thread wakeups and
//! keeps their data in one core's cache.
//!
//! Connections are assigned round-robin. Work that outlives a connection runs on the main runtime.
//! In a multi-node cluster the main runtime is busy, so the cores are divided between it and the
//! workers ([`Threads`]), and fewer workers get connections. With more threads than cores, reads
//! and writes on three nodes were a third slower.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};

use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle};
use tokio_util::sync::CancellationToken;

/// Threads that serve connections. When dropped, they exit without waiting for running calls.
pub struct Workers {
    handles: Vec<Handle>,
    threads: Mutex<Vec<JoinHandle<()>>>,
    stopping: CancellationToken,
    next: AtomicUsize,
    /// Number of threads that get connections.
    taking: AtomicUsize,
}

/// The number of threads to use for each purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Threads {
    /// Threads of the main runtime.
    pub main: usize,
    /// Threads that serve connections on a standalone node.
    pub serving: usize,
}

impl Threads {
    /// Returns the thread counts for this machine.
    pub fn new() -> Self {
        Self::on(thread::available_parallelism().map_or(1, std::num::NonZero::get))
    }

    fn on(cores: usize) -> Self {
        Self { main: (cores / 2).max(1), serving: cores }
    }

    /// Returns the number of serving threads in a multi-node cluster, where the main runtime is
    /// busy.
    pub fn serving_in_cluster(self) -> usize {
        (self.serving - self.main).max(1)
    }
}

impl Workers {
    /// Starts `count` threads.
    pub fn start(count: usize) -> io::Result<Self> {
        let mut workers = Self {
            handles: Vec::with_capacity(count),
            threads: Mutex::default(),
            stopping: CancellationToken::new(),
            next: AtomicUsize::new(0),
            taking: AtomicUsize::new(count),
        };

        for number in 0..count {
            let runtime = Builder::new_current_thread().enable_all().build()?;
            workers.handles.push(runtime.handle().clone());

            let stopping = workers.stopping.clone();
            let run = move || {
                runtime.spawn(super::relay::run());
                runtime.block_on(stopping.cancelled());
                // A read that blocks on a disk must not delay the node's shutdown.
                runtime.shutdown_background();
            };
            let named = thread::Builder::new().name(format!("serve-{number}"));
            workers.threads.get_mut().push(named.spawn(run)?);
        }
        Ok(workers)
    }

    /// Returns the runtimes, in order.
    pub(super) fn handles(&self) -> &[Handle] {
        &self.handles
    }

    /// Returns the index of the thread that gets the next connection.
    pub(super) fn next(&self) -> usize {
        self.next.fetch_add(1, Ordering::Relaxed) % self.taking.load(Ordering::Relaxed)
    }

    /// Gives new connections to the first `count` threads.
    pub fn share(&self, count: usize) {
        self.taking.store(count.clamp(1, self.handles.len()), Ordering::Relaxed);
    }

    /// Stops the threads, aborting any calls that are still running. Blocks briefly until the
    /// threads have exited.
    pub fn stop(&self) {
        self.stopping.cancel();
        for thread in self.threads.lock().drain(..) {
            // The panic hook has already reported any panic.
            let _ = thread.join();
        }
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.stopping.cancel();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{RecvTimeoutError, sync_channel};
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_cluster_shares_the_cores() {
        let threads = |cores| {
            let threads = Threads::on(cores);
            (threads.main, threads.serving_in_cluster(), threads.serving)
        };
        assert_eq!(threads(1), (1, 1, 1));
        assert_eq!(threads(2), (1, 1, 2));
        assert_eq!(threads(7), (3, 4, 7));
    }

    #[test]
    fn work_stays_on_its_thread_and_ends_with_it() {
        let workers = Workers::start(3).expect("the system has threads");
        let (sender, receiver) = sync_channel(2 * workers.handles().len());
        for handle in workers.handles() {
            let sender = sender.clone();
            handle.spawn(async move {
                let before = thread::current().id();
                tokio::time::sleep(Duration::from_millis(1)).await;
                sender.send((before, thread::current().id())).expect("somebody listens");
                // Hold the sender until the task is dropped.
                std::future::pending::<()>().await;
                drop(sender);
            });
        }
        drop(sender);
        let mut threads = Vec::new();
        for _ in workers.handles() {
            let (before, after) = receiver.recv_timeout(Duration::from_secs(20)).expect("it runs");
            assert_eq!(before, after);
            assert!(!threads.contains(&before), "each has a thread of its own");
            threads.push(before);
        }
        workers.stop();
        // The channel is empty and disconnected, so all tasks were dropped and no task sent a
        // second message.
        let cut_off = receiver.recv_timeout(Duration::from_secs(20));
        assert_eq!(cut_off, Err(RecvTimeoutError::Disconnected));
    }

    #[test]
    fn connections_are_assigned_round_robin() {
        let workers = Workers::start(3).expect("the system has threads");
        let count = workers.handles().len();
        let turns: Vec<usize> = (0..2 * count).map(|_| workers.next()).collect();
        assert_eq!(turns[..count], turns[count..]);
        assert_eq!(turns[..count], (0..count).collect::<Vec<_>>());
    }
}
