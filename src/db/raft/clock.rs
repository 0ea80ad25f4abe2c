//! The replicated clock of a Raft group, which the leader uses to timestamp its entries.
//!
//! A node's wall clock may be wrong by any amount. A timestamp far in the future would expire every
//! key with a TTL and every request id, and the group's clock would then stall until real time
//! caught up. The group's time is therefore not taken directly from the wall clock:
//!
//! * The group's clock is the largest applied timestamp. Each replica extrapolates it with its
//!   monotonic clock, and the leader stamps entries with the result.
//! * If the leader's wall clock is ahead, the leader speeds up (slews) the group's clock by
//!   1/[`SLEW_DIVISOR`] until it catches up, which bounds the relative error of a key's lifetime.
//! * A leader's slew takes effect only through the timestamps of applied entries. The rest is
//!   discarded at the end of its term, so a partitioned leader cannot move the group's clock.
//! * The clock never goes backwards. A wall clock that is behind is ignored.
//! * A group's first timestamp comes from the wall clock.
//!
//! The leader reads the clock for each entry. Followers read it periodically so that they keep
//! track of the applied timestamp.
//!
//! # Uncertain estimates
//!
//! A replica's extrapolation is a lower bound, because a timestamp may be old when the replica
//! applies it. The estimate is **uncertain** after a restart, and after a timestamp that is far from
//! the extrapolation. The replica then keeps a **guess**: the saved time plus the downtime by its wall
//! clock, or its previous extrapolation. A guess takes effect only if a quorum supports it
//! (`replica/clock_sync.rs`).
//!
//! A new leader may choose an earlier time than a replica has guessed. If a later leader used that
//! guess, the keys written in between would expire early. A leader's request therefore **fences** the
//! guess, which is void once the group has a later timestamp than the leader had applied.
//!
//! A replica that is down cannot be fenced. If a leader chooses a time that no quorum of guesses is
//! close to, it therefore starts a new **epoch**, which replicas save with their clocks. Later leaders
//! ignore the guesses of older epochs.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kvstore_storage::engine::StorageEngine;
use kvstore_storage::util::time::Timestamp;
use parking_lot::Mutex;

/// How often a shard's clock is persisted while it has keys with a TTL. If downtime is not counted, a
/// crash sets the clock back by at most this much.
const PERSIST_INTERVAL: Duration = Duration::from_mins(1);

/// Slew rate: if the wall clock is ahead, the group's clock runs faster by 1/`SLEW_DIVISOR`. That
/// is enough to compensate for drift between monotonic clocks.
pub(crate) const SLEW_DIVISOR: u32 = 1_000;

/// How far a standalone node's offset from its wall clock may move before it is saved again, and
/// therefore the possible error of that node's guess.
pub(crate) const STANDALONE_TOLERANCE: Duration = Duration::from_millis(50);

/// Returns true if the stored time that `engine` uses for TTL checks should be advanced to `now`.
/// That is the case if a key may have expired, or if a key has a TTL and the stored time is at
/// least `PERSIST_INTERVAL` old.
pub fn clock_is_due(engine: &dyn StorageEngine, now: Timestamp) -> bool {
    is_due(engine.next_expiry(), engine.clock(), now)
}

/// As [`clock_is_due`], for a shard with the given next expiry time and `applied` timestamp.
pub(super) fn is_due(next_expiry: Option<Timestamp>, applied: Timestamp, now: Timestamp) -> bool {
    next_expiry.is_some_and(|at| at <= now || now.saturating_since(applied) >= PERSIST_INTERVAL)
}

/// A replica's estimate of its group's time: the last applied timestamp, extrapolated with the
/// monotonic clock.
#[derive(Debug, Default)]
pub(crate) struct GroupClock {
    state: Mutex<State>,
    /// How far an estimate may be off before it becomes uncertain. Unset for a group that does not
    /// recover lost time, such as the meta group, which has no TTLs.
    tolerance: OnceLock<Duration>,
    /// A copy of `State::guess.is_some()`, so that reads need no lock.
    is_uncertain: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    /// The latest committed timestamp that this replica knows.
    stamp: Timestamp,
    /// `stamp` plus its known age.
    group: ObservedStamp,
    /// `Some` while the estimate is uncertain.
    guess: Option<ObservedStamp>,
    /// The guess is void once the group has a later timestamp than this.
    fence: Option<Timestamp>,
    epoch: u64,
    /// The last term in which this replica determined the group's time as leader.
    led_term: Option<u64>,
    own: Option<LastProposedStamp>,
}

/// What a replica knows about its group's time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ClockReading {
    /// The latest committed timestamp that the replica knows.
    pub(crate) stamp: Timestamp,
    /// A lower bound on the group's time, provided that the group has no later timestamp.
    pub(crate) time: Timestamp,
    /// The replica's best guess, or [`Timestamp::BEGINNING`] if it has none.
    pub(crate) guess: Timestamp,
    /// True if `time` is accurate, and not just a lower bound.
    pub(crate) is_certain: bool,
    /// The epoch to which `guess` belongs.
    pub(crate) epoch: u64,
}

/// The last timestamp that this replica issued as leader.
#[derive(Debug, Clone, Copy)]
struct LastProposedStamp {
    term: u64,
    seen: ObservedStamp,
    /// The pending correction of the group's clock toward the wall clock. It accumulates here
    /// because the group's clock advances only in whole milliseconds.
    pull: Duration,
}

#[derive(Debug, Clone, Copy, Default)]
struct ObservedStamp {
    time: Timestamp,
    /// When `time` was observed, on the monotonic clock.
    at: Duration,
}

/// The additional inputs that a replica uses to compute the group's time while it is the leader.
#[derive(Debug, Clone, Copy)]
pub(super) struct LeaderClockState {
    pub(super) term: u64,
    pub(super) wall: Timestamp,
}

impl ObservedStamp {
    /// Extrapolates the time to the monotonic clock reading `at`. An unknown time stays unknown.
    fn extrapolate(self, at: Duration) -> Timestamp {
        if self.time == Timestamp::BEGINNING {
            return self.time;
        }
        self.time.saturating_add(at.saturating_sub(self.at))
    }
}

impl GroupClock {
    /// Starts from the reading that was `saved` before a restart, with an uncertain estimate.
    pub(crate) fn recover(&self, at: Duration, saved: Option<ClockReading>, tolerance: Duration) {
        let ClockReading { stamp, time, guess, epoch, .. } = saved.unwrap_or_default();
        let group = ObservedStamp { time, at };
        let guess = Some(ObservedStamp { time: guess, at });
        *self.state.lock() = State { stamp, group, guess, epoch, ..State::default() };
        self.is_uncertain.store(true, Ordering::Release);
        self.tolerance.get_or_init(|| tolerance);
    }

    /// True if the clock was started with [`Self::recover`].
    pub(super) fn is_recoverable(&self) -> bool {
        self.tolerance.get().is_some()
    }

    pub(super) fn is_uncertain(&self) -> bool {
        self.is_uncertain.load(Ordering::Acquire)
    }

    /// Subtracts the possible error from a replica's `guess`, so that no key expires early.
    pub(super) fn without_error(&self, guess: Timestamp, is_standalone: bool) -> Timestamp {
        let error = if is_standalone {
            STANDALONE_TOLERANCE
        } else {
            self.tolerance.get().copied().unwrap_or_default()
        };
        let since_beginning = guess.saturating_since(Timestamp::BEGINNING);
        Timestamp::BEGINNING.saturating_add(since_beginning.saturating_sub(error))
    }

    /// Returns what this replica knows. A new leader passes its applied timestamp as `fence`.
    pub(crate) fn read(&self, at: Duration, fence: Option<Timestamp>) -> ClockReading {
        let mut state = self.state.lock();
        let latest = fence.unwrap_or(state.stamp);
        let is_void = state.fence.is_some_and(|fence| fence < latest);
        state.fence = state.fence.into_iter().chain(fence).min();

        let guess = state.guess.unwrap_or(state.group).extrapolate(at);
        ClockReading {
            stamp: state.stamp,
            time: state.group.extrapolate(at),
            guess: if is_void { Timestamp::BEGINNING } else { guess },
            is_certain: state.guess.is_none(),
            epoch: state.epoch,
        }
    }

    /// Makes the estimate certain, with the timestamp, time and epoch of `reading`. A leader passes
    /// its term.
    pub(super) fn set(&self, at: Duration, reading: ClockReading, led_term: Option<u64>) {
        let mut state = self.state.lock();
        let group = ObservedStamp { time: reading.time, at };
        let epoch = state.epoch.max(reading.epoch);
        *state = State { stamp: reading.stamp, group, epoch, led_term, ..State::default() };
        self.is_uncertain.store(false, Ordering::Release);
    }

    /// Restarts the extrapolation from the newly `applied` timestamp. `term` is the term that this
    /// replica leads.
    fn observe(&self, state: &mut State, at: Duration, applied: Timestamp, term: Option<u64>) {
        debug_assert!(applied > state.stamp, "observed timestamps increase");
        let previous = std::mem::replace(&mut state.group, ObservedStamp { time: applied, at });
        state.stamp = applied;

        if let Some(own) = state.own.filter(|own| Some(own.term) == term) {
            // A leader knows how old its own timestamp is.
            state.group.time = applied.max(own.seen.extrapolate(at));
            return;
        }

        let (Some(tolerance), None, None) = (self.tolerance.get(), state.guess, term) else {
            return;
        };
        let error = previous.extrapolate(at).as_millis().abs_diff(applied.as_millis());
        if Duration::from_millis(error) > *tolerance {
            state.guess = Some(previous);
            self.is_uncertain.store(true, Ordering::Release);
        } else {
            state.fence = state.fence.filter(|fence| *fence >= applied);
        }
    }

    /// Returns the Raft group's current time. `applied` is the timestamp of the last applied entry,
    /// and `at` is the current monotonic clock reading. `leads` is `Some` if this replica is the
    /// leader.
    pub(super) fn now(
        &self,
        at: Duration,
        applied: Timestamp,
        leads: Option<LeaderClockState>,
    ) -> Timestamp {
        let mut state = self.state.lock();
        // Until a new leader has determined the group's time, it reads the clock like a follower.
        let leads =
            leads.filter(|leads| state.led_term == Some(leads.term) || !self.is_recoverable());
        if applied > state.stamp {
            self.observe(&mut state, at, applied, leads.map(|leads| leads.term));
        }

        let carried = if state.stamp == Timestamp::BEGINNING {
            leads.map_or(applied, |leads| leads.wall)
        } else {
            state.group.extrapolate(at)
        };
        let Some(LeaderClockState { term, wall }) = leads else {
            state.own = None;
            return carried;
        };

        let begun = LastProposedStamp {
            term,
            seen: ObservedStamp { time: carried, at },
            pull: Duration::ZERO,
        };
        let LastProposedStamp { seen, pull, .. } =
            state.own.filter(|own| own.term == term).unwrap_or(begun);

        // Fractions of a millisecond carry over to the next call.
        let passed = whole_millis(at.saturating_sub(seen.at));
        let time = seen.time.saturating_add(passed);
        let pull = (pull + passed / SLEW_DIVISOR).min(wall.saturating_since(time));
        let pulled = whole_millis(pull);
        let time = time.saturating_add(pulled).max(applied);
        debug_assert!(time >= seen.time, "a leader's timestamps never decrease within its term");

        let seen = ObservedStamp { time, at: seen.at + passed };
        state.own = Some(LastProposedStamp { term, seen, pull: pull.saturating_sub(pulled) });
        time
    }
}

fn whole_millis(duration: Duration) -> Duration {
    Duration::from_millis(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOON: u64 = 1_000_000_000;
    const HOUR: u64 = 3_600_000;

    /// Test fixture with a replica's estimate of the group's time and a simulated monotonic clock.
    #[derive(Default)]
    struct World {
        clock: GroupClock,
        at: Duration,
    }

    fn leads(term: u64, wall: u64) -> LeaderClockState {
        LeaderClockState { term, wall: Timestamp::from_millis(wall) }
    }

    impl World {
        fn now(&self, applied: u64, leads: Option<LeaderClockState>) -> u64 {
            self.clock.now(self.at, Timestamp::from_millis(applied), leads).as_millis()
        }

        /// Reads the clock repeatedly for `millis`, with a wall clock that starts at `wall`.
        /// Returns the last reading.
        fn ask(&mut self, applied: u64, wall: Option<u64>, millis: u64) -> u64 {
            let begun = self.at;
            let mut last = 0;
            while self.at < begun + Duration::from_millis(millis) {
                self.at += Duration::from_micros(700);
                let passed =
                    u64::try_from(self.at.saturating_sub(begun).as_millis()).expect("a short time");
                let now = self.now(applied, wall.map(|wall| leads(1, wall + passed)));
                assert!(now >= last, "the clock went backwards from {last} to {now}");
                last = now;
            }
            last
        }
    }

    #[test]
    fn first_timestamp_comes_from_the_leaders_wall_clock() {
        let world = World::default();
        let beginning = Timestamp::BEGINNING.as_millis();
        assert_eq!(world.now(beginning, Some(leads(1, NOON))), NOON);
        assert_eq!(world.now(beginning, None), beginning);
    }

    #[test]
    fn time_advances_regardless_of_the_wall_clock() {
        for wall in [None, Some(NOON), Some(NOON - HOUR)] {
            let mut world = World::default();
            world.now(NOON, None);
            let now = world.ask(NOON, wall, 1_000);
            assert!((NOON + 999..=NOON + 1_001).contains(&now), "{wall:?}: {}", now - NOON);
        }
    }

    #[test]
    fn wall_clock_that_is_ahead_slews_time_without_a_jump() {
        let mut world = World::default();
        world.now(NOON, None);
        let now = world.ask(NOON, Some(NOON + HOUR), 10_000);
        assert!((NOON + 10_008..=NOON + 10_011).contains(&now), "{}", now - NOON);
        let now = world.ask(NOON, Some(now + 3), 10_000);
        assert!((NOON + 20_009..=NOON + 20_014).contains(&now), "{}", now - NOON);
    }

    #[test]
    fn time_is_never_behind_the_applied_timestamp() {
        let mut world = World::default();
        world.now(NOON, None);
        let now = world.ask(NOON + HOUR, Some(NOON), 10);
        assert!((NOON + HOUR + 9..=NOON + HOUR + 11).contains(&now));
    }

    #[test]
    fn late_timestamp_leaves_a_guess_that_only_one_leader_can_use() {
        let (mut world, time) = (World::default(), Timestamp::from_millis);
        world.clock.recover(world.at, None, Duration::from_millis(500));
        let noon = ClockReading { stamp: time(NOON), time: time(NOON), ..ClockReading::default() };
        world.clock.set(world.at, noon, None);
        world.at = Duration::from_secs(1);
        world.now(NOON + 900, None);
        assert!(!world.clock.is_uncertain());

        world.at = Duration::from_secs(11);
        assert_eq!(world.now(NOON + 1_000, None), NOON + 1_000);
        assert!(world.clock.is_uncertain());
        let guess_for = |applied| world.clock.read(world.at, Some(time(applied))).guess;
        assert_eq!(guess_for(NOON + 1_000), time(NOON + 10_900));
        assert_eq!(guess_for(NOON + 1_000), time(NOON + 10_900), "the leader wrote nothing");
        assert_eq!(guess_for(NOON + 1_001), Timestamp::BEGINNING);
    }

    #[test]
    fn partitioned_leader_discards_its_clock_adjustments() {
        let mut world = World::default();
        let later = NOON + 20_000;
        world.now(NOON, Some(leads(1, NOON)));
        let ahead = world.ask(NOON, Some(NOON + HOUR), 20_000);
        assert!(ahead > NOON + 20_010);
        // Meanwhile another replica with a correct clock was leader.
        assert_eq!(world.now(later, Some(leads(3, NOON + HOUR))), later);
        let ahead = world.ask(later, Some(NOON + HOUR), 20_000);
        assert!(ahead > NOON + 40_010);
        assert_eq!(world.now(NOON + 40_000, None), NOON + 40_000);
    }
}
