//! Passes the stamp that `build.rs` records to the server and the CLI.

inventory::submit!(kvstore_internal_monitoring::build_stamp::BuildStamp {
    time: env!("BUILD_TIME"),
    branch: env!("BUILD_GIT_BRANCH"),
    commit: env!("BUILD_GIT_COMMIT"),
    commit_time: env!("BUILD_GIT_TIME"),
    rustc: env!("BUILD_RUSTC"),
    target: env!("BUILD_TARGET"),
});
