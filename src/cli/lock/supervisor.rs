//! The process between `kvstore lock` and its command. It exits only after all its descendants.
//!
//! The supervisor is a child subreaper, so even daemons remain its descendants. A separate process
//! group would miss those, and would cut the command off from the terminal.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::{CommandExt as _, parent_id};
use std::pin::pin;
use std::process::Command;
use std::time::Duration;

use kvstore_tools::error::{Error, Result};
use kvstore_tools::output::print_message;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, wait};
use tokio::signal::unix::{self, SignalKind, signal};
use tokio::time::{sleep, timeout};

use super::signals::{Signals, forward, is_termination};
use super::{LOST, cannot_supervise, exit_with, procfs, script};

/// Makes the supervisor stop the command. The kernel also sends it when `kvstore lock` dies.
pub(super) const STOP: Signal = Signal::ALARM;

/// Time between rounds of SIGKILL. A round misses processes that are forked while it runs.
const KILL_INTERVAL: Duration = Duration::from_millis(20);

/// Maximum number of stopped processes that are listed by name.
const LISTED_MAX: usize = 10;

/// The hidden command `kvstore supervise`.
#[derive(clap::Args)]
pub(crate) struct Supervisor {
    /// Process id of `kvstore lock`
    parent: u32,
    /// Milliseconds between SIGTERM and SIGKILL
    grace: u64,
    /// Milliseconds for which descendants may outlive the command
    #[arg(default_value_t = 0)]
    linger: u64,
    /// The program to run, and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

impl Supervisor {
    /// Prepares a supervisor process for `command`.
    pub(super) fn process(command: &[OsString], grace: Duration, linger: Duration) -> Command {
        // This path works even if the binary was replaced during the wait for the lock.
        let mut process = Command::new("/proc/self/exe");
        process.arg0("kvstore").arg("supervise").arg(std::process::id().to_string());
        process.arg(grace.as_millis().to_string()).arg(linger.as_millis().to_string());
        process.arg("--").args(command);
        process
    }

    pub(crate) async fn run(self) -> Result<()> {
        let mut signals = Signals::install().map_err(cannot_supervise)?;
        let mut stop = signal(SignalKind::from_raw(STOP.as_raw())).map_err(cannot_supervise)?;
        let exits = signal(SignalKind::child()).map_err(cannot_supervise)?;
        become_supervisor().map_err(cannot_supervise)?;
        // The parent may have died before the death signal was set.
        if parent_id() != self.parent {
            return exit_with(LOST.into());
        }

        let mut tree = ProcessTree { command: self.spawn()?, code: None, exits };
        let mut is_terminating = false;
        // The timer starts when it is first polled, which is after the command has exited.
        let mut linger = pin!(async { sleep(Duration::from_millis(self.linger)).await });
        while tree.reap() && !(is_terminating && tree.code.is_some()) {
            tokio::select! {
                _ = stop.recv() => break,
                () = &mut linger, if tree.code.is_some() => break,
                _ = tree.exits.recv() => {}
                received = signals.next() => {
                    is_terminating |= is_termination(received);
                    // Once the command is reaped, its id may belong to another process.
                    if tree.code.is_none() {
                        forward(received, tree.command);
                    }
                }
            }
        }

        // Report only afterwards, because a write to standard error can block.
        let survivors = tree.list_survivors();
        tree.stop(Duration::from_millis(self.grace)).await;
        if let Some(survivors) = survivors {
            print_message(&format!(
                "warning: stopped processes that outlived the command (see --linger): {survivors}"
            ));
        }

        // With `#!/usr/bin/env sh`, the command starts, and `env` then fails to find "sh\r".
        if matches!(tree.code, Some(1..=127))
            && let Some(problem) = script::diagnose(&self.command[0])
        {
            print_message(&format!("warning: {problem}"));
        }

        exit_with(tree.code.unwrap_or(LOST.into()))
    }

    fn spawn(&self) -> Result<Pid> {
        let (program, arguments) = self.command.split_first().expect("clap requires a command");
        let spawned = Command::new(program).args(arguments).spawn().or_else(|error| {
            if Errno::from_io_error(&error) != Some(Errno::NOEXEC) {
                return Err(error);
            }

            // Like execvp, run a file without `#!` as a shell script. `exec` searches PATH for it.
            Command::new("/bin/sh").args(["-c", r#"exec "$0" "$@""#]).args(&self.command).spawn()
        });

        spawned.map(|child| Pid::from_child(&child)).map_err(|error| {
            let is_missing = error.kind() == io::ErrorKind::NotFound;
            let code = if is_missing { 127 } else { 126 };
            let problem = if is_missing { script::diagnose(program) } else { None };
            let cause = problem.unwrap_or_else(|| error.to_string());
            Error::Failed(format!("cannot run {}: {cause}", program.display())).with_code(code)
        })
    }
}

/// Adopts orphaned descendants from now on, and requests [`STOP`] when the parent dies.
fn become_supervisor() -> io::Result<()> {
    #[cfg(target_os = "linux")]
    {
        rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
        rustix::process::set_parent_process_death_signal(Some(STOP))?;
    }
    procfs::check_namespace()
}

/// The command and its descendants.
struct ProcessTree {
    command: Pid,
    /// The command's exit code as a shell reports it, once the command has ended.
    code: Option<i32>,
    exits: unix::Signal,
}

impl ProcessTree {
    /// Reaps the children that have ended. Returns true if any child is left.
    fn reap(&mut self) -> bool {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((pid, status))) if pid == self.command => {
                    let signalled = status.terminating_signal().map(|number| 128 + number);
                    self.code = self.code.or(status.exit_status()).or(signalled);
                }
                Ok(Some(_)) => {}
                Ok(None) => return true,
                Err(_) => return false,
            }
        }
    }

    /// Lists the processes that have outlived the command, if there are any.
    fn list_survivors(&mut self) -> Option<String> {
        if !self.reap() || self.code.is_none() {
            return None;
        }

        let mut names: Vec<_> =
            procfs::descendants().ok()?.into_iter().filter_map(procfs::describe).collect();
        if names.len() > LISTED_MAX {
            let unlisted = names.split_off(LISTED_MAX).len();
            names.push(format!("and {unlisted} more"));
        }

        (!names.is_empty()).then(|| names.join(", "))
    }

    /// Sends SIGTERM to all processes, and SIGKILL after `grace`. Returns when none is left.
    async fn stop(&mut self, grace: Duration) {
        let (mut next, mut pause, mut has_warned) = (Signal::TERM, grace, false);
        while self.reap() {
            if let Err(error) = signal_descendants(next)
                && !std::mem::replace(&mut has_warned, true)
            {
                print_message(&format!(
                    "cannot stop all of the command's processes, so waiting for them: {error}"
                ));
            }
            let all_ended = async {
                while self.reap() {
                    self.exits.recv().await;
                }
            };
            let _ = timeout(pause, all_ended).await;
            (next, pause) = (Signal::KILL, KILL_INTERVAL);
        }
    }
}

/// Sends `signal` to every descendant. Fails afterwards if one belongs to another user.
fn signal_descendants(signal: Signal) -> io::Result<()> {
    let mut outcome = Ok(());
    for pid in procfs::descendants()? {
        if kill_process(pid, signal) == Err(Errno::PERM) {
            outcome = Err(Errno::PERM.into());
        }
    }
    outcome
}
