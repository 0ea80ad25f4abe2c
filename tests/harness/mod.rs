//! Processes, ports and timeouts for every test suite that runs the built binary.

pub(crate) mod ports;

use std::ops::{Deref, DerefMut};
use std::process::{Child, Command, ExitStatus};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

/// The binary under test.
pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_kvstore");

/// How long a test waits for an expected event before it reports a hang.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// The `KVSTORE_TIMEOUT` of commands. It equals the default timeout of a call, but setting it
/// disables the default connect timeout of one second, which a busy machine can exceed.
pub(crate) const CLI_TIMEOUT: &str = "5s";

/// Returns a command for the binary under test, with only [`CLI_TIMEOUT`] in its environment.
pub(crate) fn program() -> Command {
    let mut command = Command::new(PROGRAM);
    command.env_clear().env("KVSTORE_TIMEOUT", CLI_TIMEOUT);
    command
}

/// A child process that is killed when dropped, so that a failed test leaves nothing running.
pub(crate) struct ChildGuard(Child);

impl ChildGuard {
    pub(crate) fn spawn(command: &mut Command) -> Self {
        Self(command.spawn().unwrap_or_else(|error| panic!("cannot start {command:?}: {error}")))
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).expect("the process exists");
    }

    /// Returns `None` while the process is running.
    pub(crate) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.0.try_wait().expect("the process is a child of this one")
    }
}

impl Deref for ChildGuard {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for ChildGuard {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

impl Drop for ChildGuard {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// True if the scenarios run as benchmarks on an idle machine. See `benches/README.md`.
pub(crate) fn is_benchmark() -> bool {
    std::env::var_os("KVSTORE_TEST_BENCHMARK").is_some()
}

/// Prints a measured time. Only a benchmark run fails if the time exceeds `target`.
#[track_caller]
pub(crate) fn report_time(what: &str, time: Duration, target: Duration) {
    println!("{what}: {time:.1?} (target: {target:?})");
    assert!(!is_benchmark() || time <= target, "{what} missed its target");
}
