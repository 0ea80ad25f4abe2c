//! Schedules background flushes and compactions, with one job queue for all engines of an
//! environment.
//!
//! | thread | work |
//! |---|---|
//! | `lsm-flush` | flushes, whose backlog is the first to stall writers |
//! | `lsm-level-0` | level 0 compactions, whose backlog is the next to stall writers |
//! | `lsm-work-N` | the most urgent job of any kind |
//! | `lsm-reclaim` | garbage collection (`reclaim.rs`) and read-triggered compactions, one engine at a time |
//! | `lsm-space` | periodically schedules space-reclaiming compactions, and retries of failed jobs |
//!
//! As in SILK (Balmau et al., ATC '19), the dedicated threads keep flushes and level 0 compactions
//! from waiting behind a deeper merge, which may take minutes. An engine appears in each queue at
//! most once. In an environment without threads, callers run the same jobs one at a time through
//! [`Queue::drive`].
//!
//! The queue references the engines, and the threads reference the queue until they exit.
//! [`Queue::stop`] releases both.

use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Instant;

use parking_lot::{Condvar, Mutex};

use super::catalogue::EngineId;
use super::engine::Engine;
use super::reclaim::PERIODIC_GARBAGE_PERCENT;
use super::shared::Shared;

/// A job for an engine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Job {
    Flush,
    CompactLevelZero,
    Compact,
    /// Rewrites the tables that have at least this percentage of garbage.
    Reclaim(u8),
    ReadCompaction,
}

/// The kinds of job that a background thread runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WorkerRole {
    Flushes,
    LevelZero,
    Reclaim,
    All,
}

/// The pending and running background jobs of all engines.
#[derive(Debug, Default)]
pub(super) struct Queue {
    state: Mutex<State>,
    /// Signalled when a job is queued or finishes, and on shutdown.
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    engines: BTreeMap<EngineId, Arc<Engine>>,
    flushes: VecDeque<EngineId>,
    /// The engines that are queued for the dedicated level 0 compaction thread.
    level_zero: VecDeque<EngineId>,
    compactions: VecDeque<EngineId>,
    /// The engines that are queued for garbage collection, each with its garbage percentage.
    reclaims: VecDeque<(EngineId, u8)>,
    read_compactions: VecDeque<EngineId>,
    /// The engine of each running job.
    running: Vec<EngineId>,
    stopping: bool,
}

impl State {
    fn take(&mut self, duty: WorkerRole) -> Option<(Job, Arc<Engine>)> {
        let mut flush = || Some((Job::Flush, self.flushes.pop_front()?));
        let (job, id) = match duty {
            WorkerRole::Flushes => flush()?,
            WorkerRole::LevelZero => (Job::CompactLevelZero, self.level_zero.pop_front()?),
            WorkerRole::Reclaim => match self.reclaims.pop_front() {
                Some((id, percent)) => (Job::Reclaim(percent), id),
                None => (Job::ReadCompaction, self.read_compactions.pop_front()?),
            },
            WorkerRole::All => {
                flush().or_else(|| Some((Job::Compact, self.compactions.pop_front()?)))?
            }
        };
        let engine = Arc::clone(self.engines.get(&id)?);
        self.running.push(id);
        Some((job, engine))
    }
}

impl Queue {
    /// Adds `engine`, so that its jobs are accepted.
    pub(super) fn add(&self, engine: &Arc<Engine>) {
        self.state.lock().engines.insert(engine.id(), Arc::clone(engine));
    }

    /// Removes an engine, aborts its running jobs and waits for them to finish.
    pub(super) fn retire(&self, id: EngineId) {
        let mut state = self.state.lock();
        // Remove the engine and its jobs atomically. Otherwise a worker could dequeue a job of the
        // removed engine, and go to sleep although other engines have jobs queued.
        let engine = state.engines.remove(&id);
        state.flushes.retain(|other| *other != id);
        state.level_zero.retain(|other| *other != id);
        state.compactions.retain(|other| *other != id);
        state.reclaims.retain(|(other, _)| *other != id);
        state.read_compactions.retain(|other| *other != id);
        drop(state);
        if let Some(engine) = engine {
            engine.abort();
        }
        let mut state = self.state.lock();
        while state.running.contains(&id) {
            self.changed.wait(&mut state);
        }
    }

    /// Returns all engines.
    pub(super) fn engines(&self) -> Vec<Arc<Engine>> {
        self.state.lock().engines.values().cloned().collect()
    }

    /// Returns the engine with the given id.
    pub(super) fn engine(&self, id: EngineId) -> Option<Arc<Engine>> {
        self.state.lock().engines.get(&id).cloned()
    }

    /// Queues a flush: the engine has a sealed memtable.
    pub(super) fn flush_due(&self, id: EngineId) {
        let mut state = self.state.lock();
        if state.engines.contains_key(&id) && !state.flushes.contains(&id) {
            state.flushes.push_back(id);
            self.changed.notify_all();
        }
    }

    /// Queues a compaction: the engine may have something to compact.
    pub(super) fn compaction_due(&self, id: EngineId) {
        let mut state = self.state.lock();
        if !state.engines.contains_key(&id) {
            return;
        }
        let State { level_zero, compactions, .. } = &mut *state;
        for queue in [level_zero, compactions] {
            if !queue.contains(&id) {
                queue.push_back(id);
            }
        }
        self.changed.notify_all();
    }

    /// Queues the compaction of a range in which scans have skipped many rows.
    pub(super) fn read_compaction_due(&self, id: EngineId) {
        let mut state = self.state.lock();
        if state.engines.contains_key(&id) && !state.read_compactions.contains(&id) {
            state.read_compactions.push_back(id);
            self.changed.notify_all();
        }
    }

    /// Queues a search for space-reclaiming compactions in all engines. Also requeues sealed
    /// memtables, in case their flush has failed.
    pub(super) fn space_due(&self) {
        for engine in self.engines() {
            engine.want_space();
            if engine.has_sealed() {
                self.flush_due(engine.id());
            }
            self.compaction_due(engine.id());
        }
        self.reclaim_due(PERIODIC_GARBAGE_PERCENT);
    }

    /// Queues garbage collection of all tables that have at least `garbage_percent` of garbage.
    pub(super) fn reclaim_due(&self, garbage_percent: u8) {
        let mut state = self.state.lock();
        let State { engines, reclaims, .. } = &mut *state;
        for id in engines.keys() {
            match reclaims.iter_mut().find(|(other, _)| other == id) {
                Some((_, percent)) => *percent = garbage_percent.min(*percent),
                None => reclaims.push_back((*id, garbage_percent)),
            }
        }
        self.changed.notify_all();
    }

    /// Runs one job on the calling thread. Returns false if no job was pending.
    pub(super) fn drive(&self) -> bool {
        let roles = [WorkerRole::All, WorkerRole::Reclaim];
        let job = roles.into_iter().find_map(|role| self.state.lock().take(role));
        let Some((job, engine)) = job else { return false };
        self.run(job, engine);
        true
    }

    /// Stops and joins the threads, and drops the engines.
    pub(super) fn stop(&self, threads: Vec<JoinHandle<()>>) {
        self.state.lock().stopping = true;
        self.changed.notify_all();
        for engine in self.engines() {
            engine.abort();
        }
        for thread in threads {
            // If the thread panicked, the panic hook has reported it and the engine is poisoned.
            let _ = thread.join();
        }
        // Drop the engines outside the lock, because that may free a lot of memory.
        let engines = std::mem::take(&mut self.state.lock().engines);
        drop(engines);
    }

    fn run(&self, job: Job, engine: Arc<Engine>) {
        let id = engine.id();
        let done = catch_unwind(AssertUnwindSafe(|| match job {
            Job::Flush => engine.flush_in_background(),
            Job::CompactLevelZero => engine.compact_in_background(true),
            Job::Compact => engine.compact_in_background(false),
            Job::Reclaim(garbage_percent) => engine.reclaim_in_background(garbage_percent),
            Job::ReadCompaction => engine.compact_skipped_range(),
        }));
        if done.is_err() {
            engine.poison("a background thread panicked");
        }
        drop(engine);
        let mut state = self.state.lock();
        if let Some(at) = state.running.iter().position(|other| *other == id) {
            state.running.swap_remove(at);
        }
        self.changed.notify_all();
    }

    fn work(&self, duty: WorkerRole) {
        let mut state = self.state.lock();
        while !state.stopping {
            if let Some((job, engine)) = state.take(duty) {
                drop(state);
                self.run(job, engine);
                state = self.state.lock();
            } else {
                self.changed.wait(&mut state);
            }
        }
    }

    /// Schedules space-reclaiming compactions for all engines once per `interval`.
    fn run_periodic_jobs(&self, interval: std::time::Duration) {
        let mut state = self.state.lock();
        let mut next = Instant::now() + interval;
        while !state.stopping {
            if !self.changed.wait_until(&mut state, next).timed_out() {
                continue;
            }
            next = Instant::now() + interval;
            drop(state);
            self.space_due();
            state = self.state.lock();
        }
    }
}

/// Starts the threads of an environment.
pub(super) fn spawn(shared: &Arc<Shared>) -> std::io::Result<Vec<JoinHandle<()>>> {
    let mut threads = Vec::new();
    let count = shared.options.threads;
    let mut start = |name: String, run: Box<dyn FnOnce(&Queue) + Send>| {
        let shared = Arc::clone(shared);
        let thread = std::thread::Builder::new().name(name);
        threads.push(thread.spawn(move || run(&shared.queue))?);
        std::io::Result::Ok(())
    };
    if count == 0 {
        return Ok(threads);
    }
    start("lsm-flush".to_owned(), Box::new(|queue| queue.work(WorkerRole::Flushes)))?;
    for number in 1..=count {
        start(format!("lsm-work-{number}"), Box::new(|queue| queue.work(WorkerRole::All)))?;
    }
    if shared.options.compaction {
        start("lsm-level-0".to_owned(), Box::new(|queue| queue.work(WorkerRole::LevelZero)))?;
        start("lsm-reclaim".to_owned(), Box::new(|queue| queue.work(WorkerRole::Reclaim)))?;
        let interval = shared.options.compaction_interval;
        start("lsm-space".to_owned(), Box::new(move |queue| queue.run_periodic_jobs(interval)))?;
    }
    Ok(threads)
}
