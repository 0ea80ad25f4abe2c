//! Durability callbacks, and the log's two background threads.
//!
//! Pending callbacks are kept in a map ordered by position. One thread at a time, the driver,
//! commits up to the first callback's position, and then runs callbacks from the front of the map
//! for as long as their positions have been reached. Callbacks therefore run in order, and an
//! ordinary commit never has to run other threads' callbacks.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::thread::{self, JoinHandle, ThreadId};

use super::commit::PoisonOnPanic;
use super::error::{Error, Result};
use super::state::{Shared, State};
use super::{Background, Level, Position};
use crate::util::blocking::may_block;

/// A function that is called once a record has reached the requested durability level, or with an
/// error if the record cannot reach it.
pub(super) type Callback = Box<dyn FnOnce(Result<()>) + Send>;

/// Pending callbacks. Guarded by `state`.
#[derive(Default)]
pub(super) struct Callbacks {
    waiting: BTreeMap<(Position, u64), (Level, Callback)>,
    registered: u64,
    /// The thread that is currently running callbacks.
    driver: Option<ThreadId>,
}

impl fmt::Debug for Callbacks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { waiting, driver, .. } = self;
        f.debug_struct("Callbacks")
            .field("waiting", &waiting.len())
            .field("driver", driver)
            .finish()
    }
}

impl Callbacks {
    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// True if a callback waits for the record at `position` to reach `level`.
    pub(super) fn awaits(&self, position: Position, level: Level) -> bool {
        let mut callbacks = self.waiting.range((position, 0)..=(position, u64::MAX));
        callbacks.any(|(_, (awaited, _))| *awaited == level)
    }

    fn add(&mut self, position: Position, level: Level, callback: Callback) {
        self.registered += 1;
        self.waiting.insert((position, self.registered), (level, callback));
    }

    fn first(&self) -> Option<(Position, Level)> {
        let ((position, _), (level, _)) = self.waiting.first_key_value()?;
        Some((*position, *level))
    }
}

impl State {
    /// Removes and returns the first callback if it is ready to run, because its record has reached
    /// the requested durability level or the log is poisoned.
    fn take_due(&mut self) -> Option<(Callback, Result<()>)> {
        let (position, level) = self.callbacks.first()?;
        let outcome =
            if position < self.reached(level) { Ok(()) } else { self.check_not_poisoned() };
        if position >= self.reached(level) && outcome.is_ok() {
            return None;
        }
        let (_, (_, callback)) = self.callbacks.waiting.pop_first()?;
        Some((callback, outcome))
    }
}

impl Shared {
    pub(super) fn add_callback(
        &self,
        position: Position,
        level: Level,
        callback: Callback,
    ) -> Result<()> {
        let mut state = self.state.lock();
        if position >= state.end {
            return Err(Error::Invalid(format!(
                "position {position} is beyond the end of the log"
            )));
        }

        while state.callbacks.len() >= self.options.callbacks_max
            && state.callbacks.driver != Some(thread::current().id())
            && state.poison.is_none()
        {
            if self.options.background == Background::Caller || state.stopping {
                drop(state);
                self.drive();
                state = self.state.lock();
            } else {
                self.callbacks_due.notify_one();
                may_block(|| self.callbacks_called.wait(&mut state));
            }
        }

        state.count_request(position, level);
        state.callbacks.add(position, level, callback);
        Ok(())
    }

    /// Wakes the `wal-callbacks` thread after a write or sync has completed, if any callbacks are
    /// pending.
    pub(super) fn wake_callbacks(&self, state: &State) {
        if state.callbacks.len() > 0 {
            self.callbacks_due.notify_one();
        }
    }

    pub(super) fn drive(&self) -> bool {
        let mut state = self.state.lock();
        if state.callbacks.driver.is_some() {
            return false;
        }
        let Some((position, level)) = state.callbacks.first() else { return false };
        state.callbacks.driver = Some(thread::current().id());
        let panicked = PoisonOnPanic(self);
        // Skip the commit delay, which spins until the writers of the last sync return. Owners with
        // callbacks return only after a network round trip, and batch by deferring the commit instead.
        state.expected_requests = 0;
        // Any error is delivered to the callbacks below.
        let _ = self.reach(&mut state, position, level);
        while let Some((callback, outcome)) = state.take_due() {
            drop(state);
            callback(outcome);
            self.callbacks_called.notify_all();
            state = self.state.lock();
        }
        state.callbacks.driver = None;
        drop(state);
        std::mem::forget(panicked);
        true
    }

    /// Makes everything durable, runs all callbacks, and appends a close marker that proves that
    /// the last records were synced.
    pub(super) fn close(&self) -> Result<()> {
        self.barrier(Level::Sync)?;
        while self.drive() {}
        let mut state = self.state.lock();
        state.check_not_poisoned()?;
        state.push_mark();
        state.closed = true;
        let last = state.last;
        self.reach(&mut state, last, Level::Sync)
    }

    /// Signals the background threads to exit.
    pub(super) fn stop(&self) {
        let mut state = self.state.lock();
        state.stopping = true;
        self.callbacks_due.notify_all();
        self.callbacks_called.notify_all();
        self.files_due.notify_all();
    }

    /// Runs the callbacks that are still pending at shutdown, without writing or syncing their
    /// records first.
    pub(super) fn complete_remaining_callbacks(&self) {
        let mut state = self.state.lock();
        while let Some((position, level)) = state.callbacks.first() {
            let closed = || Error::Invalid("the log was closed".to_owned());
            let reached = position < state.reached(level);
            let outcome =
                if reached { Ok(()) } else { state.check_not_poisoned().and(Err(closed())) };
            let Some((_, (_, callback))) = state.callbacks.waiting.pop_first() else { return };
            drop(state);
            callback(outcome);
            state = self.state.lock();
        }
    }

    pub(super) fn run_callbacks(&self) {
        loop {
            let mut state = self.state.lock();
            while state.callbacks.len() == 0 && !state.stopping {
                self.callbacks_due.wait(&mut state);
            }
            if state.stopping {
                return;
            }
            drop(state);
            self.drive();
        }
    }

    fn run_files(&self) {
        loop {
            let mut state = self.state.lock();
            while !state.files_work && !state.stopping {
                self.files_due.wait(&mut state);
            }
            if state.stopping || state.poison.is_some() {
                return;
            }
            state.files_work = false;
            drop(state);
            // Ignore the error here, because a maintenance failure also fails the next append,
            // appears in the log's status, or poisons the log.
            let _ = self.maintain();
        }
    }
}

/// Starts the log's threads.
pub(super) fn spawn(shared: &Arc<Shared>) -> std::io::Result<Vec<JoinHandle<()>>> {
    let start = |name: &str, run: fn(&Shared)| {
        let shared = Arc::clone(shared);
        thread::Builder::new().name(name.to_owned()).spawn(move || {
            let panicked = PoisonOnPanic(&shared);
            run(&shared);
            std::mem::forget(panicked);
        })
    };
    Ok(vec![start("wal-callbacks", Shared::run_callbacks)?, start("wal-files", Shared::run_files)?])
}
