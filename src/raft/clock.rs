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
//!   Time during which no replica was running does not count, as with etcd's leases.
//! * A leader's slew takes effect only through the timestamps of applied entries. The rest is
//!   discarded at the end of its term, so a partitioned leader cannot move the group's clock.
//! * The clock never goes backwards. A wall clock that is behind is ignored.
//! * A group's first timestamp comes from the wall clock.
//!
//! The leader reads the clock for each entry. Followers read it periodically so that they keep
//! track of the applied timestamp.

use std::time::Duration;

use parking_lot::Mutex;

use crate::storage::StorageEngine;
use crate::util::time::Timestamp;

/// How often a shard's clock is persisted while it has keys with a TTL. A restart loses at most
/// this much time.
const PERSIST_INTERVAL: Duration = Duration::from_mins(1);

/// Slew rate: if the wall clock is ahead, the group's clock runs faster by 1/`SLEW_DIVISOR`. That
/// is enough to compensate for drift between monotonic clocks.
const SLEW_DIVISOR: u32 = 1_000;

/// Returns true if the stored time that `engine` uses for TTL checks should be advanced to `now`.
/// That is the case if a key may have expired, or if a key has a TTL and the stored time is at
/// least `PERSIST_INTERVAL` old.
pub fn clock_is_due(engine: &dyn StorageEngine, now: Timestamp) -> bool {
    let age = now.saturating_since(engine.clock());
    engine.next_expiry().is_some_and(|at| at <= now || age >= PERSIST_INTERVAL)
}

/// A replica's estimate of its group's time: the last applied timestamp, extrapolated with the
/// monotonic clock.
#[derive(Debug, Default)]
pub(super) struct GroupClock(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The timestamp of the last applied entry, and when this replica first observed that
    /// timestamp.
    group: Option<ObservedStamp>,
    own: Option<LastProposedStamp>,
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

#[derive(Debug, Clone, Copy)]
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

impl GroupClock {
    /// Returns the Raft group's current time. `applied` is the timestamp of the last applied entry,
    /// and `at` is the current monotonic clock reading. `leads` is `Some` if this replica is the
    /// leader.
    pub(super) fn now(
        &self,
        at: Duration,
        applied: Timestamp,
        leads: Option<LeaderClockState>,
    ) -> Timestamp {
        let mut state = self.0.lock();
        let carried = if applied == Timestamp::BEGINNING {
            leads.map_or(applied, |leads| leads.wall)
        } else {
            let known = state.group.filter(|known| known.time == applied);
            let group = known.unwrap_or(ObservedStamp { time: applied, at });
            state.group = Some(group);
            group.time.saturating_add(at.saturating_sub(group.at))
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
