//! The commit, time and toolchain of this build, for `--version`, metrics and `/actuator/info`.
//!
//! The stamp changes with every commit, so it is compiled into the small `kvstore` crate. `main` passes
//! it to [`set`].

use std::sync::OnceLock;

/// A value that is not available, as in a build outside git.
pub const UNKNOWN: &str = "unknown";

/// Identifies a build. Any field may be [`UNKNOWN`].
pub struct BuildStamp {
    pub time: &'static str,
    pub branch: &'static str,
    pub commit: &'static str,
    pub commit_time: &'static str,
    pub rustc: &'static str,
    pub target: &'static str,
}

static STAMP: OnceLock<BuildStamp> = OnceLock::new();

/// Records the stamp of this binary.
pub fn set(stamp: BuildStamp) {
    assert!(STAMP.set(stamp).is_ok(), "a process has one build stamp");
}

/// Returns the stamp of the running program. Unit tests have none, so all their values are unknown.
pub fn current() -> &'static BuildStamp {
    STAMP.get().unwrap_or(&BuildStamp {
        time: UNKNOWN,
        branch: UNKNOWN,
        commit: UNKNOWN,
        commit_time: UNKNOWN,
        rustc: UNKNOWN,
        target: UNKNOWN,
    })
}
