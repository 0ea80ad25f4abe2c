//! Named yield points for tests that explore thread interleavings with `shuttle`. They are no-ops
//! outside tests.
//!
//! A shuttle model runs all of its threads on one OS thread, and only switches between them at
//! yield points. A yield point must therefore not be reached while holding a lock that another
//! thread of the model takes, which is why each model enables only the points that it names. Weak
//! memory ordering is not explored; Miri and the sanitizers cover that.

/// Yields to other threads if the running model has enabled the yield point `place`.
#[inline]
pub(crate) fn at(place: &'static str) {
    #[cfg(test)]
    model::at(place);
    #[cfg(not(test))]
    let _ = place;
}

#[cfg(test)]
pub(crate) use self::model::explore;

#[cfg(test)]
mod model {
    use std::cell::Cell;

    thread_local! {
        static PLACE: Cell<Option<&'static str>> = const { Cell::new(None) };
    }

    pub(super) fn at(place: &'static str) {
        if PLACE.get() == Some(place) {
            shuttle::thread::yield_now();
        }
    }

    /// Runs `scenario` under `orders` random thread schedules, switching threads at the yield point
    /// `place`. A failure prints its schedule, which `shuttle::replay` can reproduce.
    pub(crate) fn explore(place: &'static str, orders: usize, scenario: fn()) {
        PLACE.set(Some(place));
        shuttle::check_random(scenario, orders);
        PLACE.set(None);
    }
}
