//! Distinguishes unit tests from a real server, at run time.
//!
//! Unit tests use small batch sizes and a deterministic watch channel. `cfg!(test)` is false when
//! this crate is linked into the tests of a higher crate. The `simulation` feature is no substitute,
//! because Cargo also enables it in the binary that the integration tests run.

use std::sync::atomic::{AtomicBool, Ordering};

static IS_ENABLED: AtomicBool = AtomicBool::new(false);

/// Marks this process as a unit test. The test harnesses call this before they create a replica.
#[cfg(any(test, feature = "simulation"))]
pub fn enable() {
    IS_ENABLED.store(true, Ordering::Relaxed);
}

/// True in the unit tests of this crate, and in a process that has started a test harness. Constant
/// in a release build.
#[inline]
pub fn is_unit_test() -> bool {
    cfg!(test) || (cfg!(feature = "simulation") && IS_ENABLED.load(Ordering::Relaxed))
}
