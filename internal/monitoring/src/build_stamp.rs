//! The commit, time and toolchain of this build, for `--version`, metrics and `/actuator/info`.
//!
//! The stamp changes with every commit, so it is compiled into the small `kvstore` crate. That crate
//! registers it at link time, which also covers programs that embed a server.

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

inventory::collect!(BuildStamp);

/// Returns the stamp of the running program. Unit tests have none, so all their values are unknown.
pub fn current() -> &'static BuildStamp {
    inventory::iter::<BuildStamp>().next().unwrap_or(&BuildStamp {
        time: UNKNOWN,
        branch: UNKNOWN,
        commit: UNKNOWN,
        commit_time: UNKNOWN,
        rustc: UNKNOWN,
        target: UNKNOWN,
    })
}
