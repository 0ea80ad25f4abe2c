//! The clock of a group, from which a leader stamps its entries.
//!
//! A node's wall clock may be wrong by any amount. A stamp far ahead would expire every key with a
//! ttl, and forget every request id. A clock that was ahead would then stand still until real time
//! has caught up. So the wall clock does not decide the time of a group:
//!
//! * The group's clock is the largest stamp that was applied. Each replica carries it on with its
//!   monotonic clock from that moment. A leader stamps the result.
//! * A leader whose wall clock is ahead goes faster by a [`PULL`]th until it has caught up. So the
//!   lifetime of a key is wrong by no more than this part. Time in which no replica ran does not
//!   count, as for etcd's leases.
//! * A leader's own additions end with its term, unless they were applied. A leader that was cut
//!   off changes nothing.
//! * The clock never goes back. A wall clock that is behind changes nothing.
//! * The first stamp of a group is that of the wall clock.
//!
//! Callers: the replica, as leader for each entry, and as follower now and then, so that it knows
//! the clock.

use std::time::Duration;

use parking_lot::Mutex;

use crate::storage::StorageEngine;
use crate::util::time::Timestamp;

/// Age at which a shard's stored clock is written again while keys wait to expire. A restart
/// forgets no more than this.
const STORED_EVERY: Duration = Duration::from_mins(1);

/// A wall clock that is ahead makes time go faster by one part in this many. That is enough for
/// monotonic clocks that run at different rates.
const PULL: u32 = 1_000;

/// True if the clock of `engine` has to move to `now`. A key may have expired, or one will expire
/// and the stored clock is old.
pub fn clock_is_due(engine: &dyn StorageEngine, now: Timestamp) -> bool {
    let age = now.saturating_since(engine.clock());
    engine.next_expiry().is_some_and(|at| at <= now || age >= STORED_EVERY)
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct GroupClock(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The group's clock, and the moment since which it is known here.
    group: Option<ObservedStamp>,
    own: Option<LastProposedStamp>,
}

/// The last stamp of this replica as leader.
#[derive(Debug, Clone, Copy)]
struct LastProposedStamp {
    term: u64,
    seen: ObservedStamp,
    /// The amount by which the wall clock may still pull the time.
    pull: Duration,
}

#[derive(Debug, Clone, Copy)]
struct ObservedStamp {
    time: Timestamp,
    /// The moment, by the steady clock.
    at: Duration,
}

/// The values on which a leader's time depends.
#[derive(Debug, Clone, Copy)]
pub(super) struct LeaderClockState {
    pub(super) term: u64,
    pub(super) wall: Timestamp,
}

impl GroupClock {
    /// The time of the group whose clock is `applied`, when the machine's steady clock is at `at`.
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
        // The rest of a millisecond counts the next time.
        let passed = whole_millis(at.saturating_sub(seen.at));
        let time = seen.time.saturating_add(passed);
        let pull = (pull + passed / PULL).min(wall.saturating_since(time));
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

    /// A replica's clock, and the steady clock of its machine.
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

        /// Asks every few microseconds for `millis`, with a wall clock that goes on from `wall`;
        /// the last answer.
        fn ask(&mut self, applied: u64, wall: Option<u64>, millis: u64) -> u64 {
            let begun = self.at;
            let mut last = 0;
            while self.at < begun + Duration::from_millis(millis) {
                self.at += Duration::from_micros(700);
                let passed =
                    u64::try_from(self.at.saturating_sub(begun).as_millis()).expect("a short time");
                let now = self.now(applied, wall.map(|wall| leads(1, wall + passed)));
                assert!(now >= last, "it goes back from {last} to {now}");
                last = now;
            }
            last
        }
    }

    #[test]
    fn first_time_of_a_group_is_the_leaders() {
        let world = World::default();
        let beginning = Timestamp::BEGINNING.as_millis();
        assert_eq!(world.now(beginning, Some(leads(1, NOON))), NOON);
        assert_eq!(world.now(beginning, None), beginning);
    }

    #[test]
    fn time_goes_on_whatever_the_wall_clock_says() {
        for wall in [None, Some(NOON), Some(NOON - HOUR)] {
            let mut world = World::default();
            world.now(NOON, None);
            let now = world.ask(NOON, wall, 1_000);
            assert!((NOON + 999..=NOON + 1_001).contains(&now), "{wall:?}: {}", now - NOON);
        }
    }

    #[test]
    fn wall_clock_that_is_ahead_pulls_but_does_not_jump() {
        let mut world = World::default();
        world.now(NOON, None);
        let now = world.ask(NOON, Some(NOON + HOUR), 10_000);
        assert!((NOON + 10_008..=NOON + 10_011).contains(&now), "{}", now - NOON);
        let now = world.ask(NOON, Some(now + 3), 10_000);
        assert!((NOON + 20_009..=NOON + 20_014).contains(&now), "{}", now - NOON);
    }

    #[test]
    fn applied_time_is_never_in_the_future() {
        let mut world = World::default();
        world.now(NOON, None);
        let now = world.ask(NOON + HOUR, Some(NOON), 10);
        assert!((NOON + HOUR + 9..=NOON + HOUR + 11).contains(&now));
    }

    #[test]
    fn leader_that_was_cut_off_brings_nothing_of_its_time_back() {
        let mut world = World::default();
        let later = NOON + 20_000;
        world.now(NOON, Some(leads(1, NOON)));
        let ahead = world.ask(NOON, Some(NOON + HOUR), 20_000);
        assert!(ahead > NOON + 20_010);
        // Meanwhile another replica led, with a correct clock.
        assert_eq!(world.now(later, Some(leads(3, NOON + HOUR))), later);
        let ahead = world.ask(later, Some(NOON + HOUR), 20_000);
        assert!(ahead > NOON + 40_010);
        assert_eq!(world.now(NOON + 40_000, None), NOON + 40_000);
    }
}
