//! Distinguishes unit tests from a real server, at run time.
//!
//! Unit tests use small batch sizes and a deterministic watch channel. `cfg!(test)` is false when
//! this crate is linked into the tests of a higher crate. The `simulation` feature is no substitute,
//! because Cargo also enables it in the binary that the integration tests run.

/// The marker that the unit tests of a higher crate register with `inventory::submit!`.
pub struct UnitTests;

inventory::collect!(UnitTests);

/// True if this process runs unit tests. Without the `simulation` feature, the result is a constant.
#[inline]
pub fn is_unit_test() -> bool {
    cfg!(test) || (cfg!(feature = "simulation") && inventory::iter::<UnitTests>().next().is_some())
}
