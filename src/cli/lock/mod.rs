//! `lock`: runs a command while holding a lock.
//!
//! This process renews the lease. The command runs under a second process, the [`Supervisor`],
//! which stops the command and its descendants on request, and also if this process is killed.
//!
//! Measured from the last successful renewal, the next renewal starts at a third of the TTL, SIGTERM
//! is sent at 80 % and SIGKILL at 90 %.

mod acquire;
mod procfs;
mod script;
mod signals;
mod supervisor;

use std::ffi::{OsStr, OsString};
use std::io;
use std::pin::pin;
use std::process::{Child, ExitStatus};
use std::time::Duration;

use clap::ArgMatches;
use clap::parser::ValueSource;
use kvstore_net::{self as net, Failure, Release};
use kvstore_tools::args::{Connection, duration, ttl};
use kvstore_tools::error::{Error, Result};
use kvstore_tools::output::print_message;
use rustix::process::{Pid, kill_process};
use serde::de::IgnoredAny;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep, sleep_until};

use self::signals::Signals;
pub(super) use self::supervisor::Supervisor;

/// Exit code if the command could not be protected to its end.
const LOST: u8 = 125;

/// Delay before a failed release is retried.
const RELEASE_RETRY_DELAY: Duration = Duration::from_millis(200);

const HELP: &str = r#"Examples:
  kvstore lock locks/migrate -- ./migrate.sh
  kvstore lock locks/report --wait 0 -- ./report.sh      (skip if the lock is held)
  kvstore lock leader --value '"host-a"' -- ./scheduler  (an election)

The command receives KVSTORE_LOCK_KEY, KVSTORE_LOCK_LEASE and the fencing token KVSTORE_LOCK_TOKEN.
Guard its writes with: kvstore txn --if-version "$KVSTORE_LOCK_KEY=$KVSTORE_LOCK_TOKEN" ...
If the lease cannot be renewed, the command and its children receive SIGTERM at 80% of the TTL
and SIGKILL at 90%. Children that outlive the command get --linger to finish under the lock, and
are then stopped and listed.

Exits with the command's code, or 124 if --wait ran out, 125 if the lock was lost, 126 if the
command cannot be run, and 127 if it was not found."#;

/// `kvstore lock`.
#[derive(clap::Args)]
#[command(after_help = HELP)]
pub(super) struct Lock {
    /// The lock's key
    name: String,
    /// The program to run, and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
    /// Time after which the lock of a crashed holder is freed, in seconds or as 90s, 15m. With less
    /// than the default, a leader election in the cluster may stop the command
    /// [default: ten of the cluster's election timeouts, at least 10s]
    #[arg(long, value_name = "TIME", value_parser = ttl)]
    ttl: Option<u32>,
    /// Time for the command's children to finish after it exits; 0 stops them at once
    #[arg(long, value_name = "TIME", value_parser = wait, default_value = "5s")]
    linger: Duration,
    /// Give up after this time, such as 500ms or 2m; 0 tries once [default: wait indefinitely]
    #[arg(long, value_name = "TIME", value_parser = wait)]
    wait: Option<Duration>,
    /// JSON text to store in the key, such as the address of an election's leader
    #[arg(long, value_name = "JSON", value_parser = json, default_value = "null")]
    value: String,
    #[command(flatten)]
    connection: Connection,
    /// Additional environment variables for the command.
    #[arg(skip)]
    variables: Vec<(&'static str, OsString)>,
}

impl Lock {
    /// Passes the connection options to the command, so that its own `kvstore` calls reach the
    /// cluster that has the lock.
    pub(super) fn export_connection(&mut self, matches: &ArgMatches) {
        for (id, variable) in
            [("endpoints", "KVSTORE_ENDPOINTS"), ("security", "KVSTORE_SECURITY_DIR")]
        {
            if matches.value_source(id) == Some(ValueSource::CommandLine) {
                let values: Vec<_> = matches.get_raw(id).into_iter().flatten().collect();
                self.variables.push((variable, values.join(OsStr::new(","))));
            }
        }
    }

    pub(super) async fn run(self) -> Result<()> {
        if !cfg!(target_os = "linux") {
            let problem = "kvstore lock needs Linux to stop the command's processes when the lock is lost; use the locks of a client library instead";
            return Err(Error::Failed(problem.to_owned()));
        }

        let mut signals = Signals::install().map_err(cannot_supervise)?;
        let client = self.connection.client();
        let name = &self.name;

        let default_ttl = tokio::select! {
            ttl = client.default_lock_ttl() => ttl?,
            received = signals.next() => return Err(signals::interrupted(received)),
        };
        let lock = self.acquire(&client, self.ttl.unwrap_or(default_ttl), &mut signals).await?;

        let grace = lock.lease().ttl() / 10;
        let mut child = Supervisor::process(&self.command, grace, self.linger)
            .envs(self.variables)
            .env("KVSTORE_LOCK_KEY", name)
            .env("KVSTORE_LOCK_LEASE", lock.lease().id().to_string())
            .env("KVSTORE_LOCK_TOKEN", lock.token().to_string())
            .spawn()
            .map_err(cannot_supervise)?;
        let ended = wait_for(&mut child, &mut signals, keep_alive(&lock, grace)).await;
        let problem = match ended.map_err(cannot_supervise)? {
            (_, Some(cause)) => format!("lost the lock {name:?} and stopped the command: {cause}"),
            (status, None) => match status.code() {
                Some(code) => {
                    let election = Duration::from_secs(default_ttl.into()) / 2;
                    let released = Box::pin(release(lock, election, &mut signals)).await;
                    if let Err(failure) = &released {
                        print_message(&format!(
                            "cannot release the lock {name:?}, so it is left to expire: {failure}"
                        ));
                    }

                    if code != 0 || !matches!(released, Ok(Release::AlreadyLost)) {
                        return exit_with(code);
                    }
                    format!(
                        "lost the lock {name:?} before the command ended, so another holder may have run"
                    )
                }
                None => format!(
                    "the supervisor process was killed ({status}), so the command may still be running; the lock {name:?} is left to expire"
                ),
            },
        };
        Err(Error::Failed(problem).with_code(LOST))
    }
}

/// Releases `lock`, and retries for the time that an `election` may take, or until a signal arrives.
/// The next holder would otherwise wait for the whole TTL.
async fn release(
    lock: net::Lock,
    election: Duration,
    signals: &mut Signals,
) -> Result<Release, Failure> {
    let deadline = Instant::now() + election;
    let lease = lock.lease().clone();
    let failure = match lock.release().await {
        Ok(outcome) => return Ok(outcome),
        Err(failure) => failure,
    };

    let revoke = async {
        while lease.clone().revoke().await.is_err() {
            sleep(RELEASE_RETRY_DELAY).await;
        }
    };
    tokio::select! {
        () = revoke => Ok(Release::Revoked),
        () = sleep_until(deadline) => Err(failure),
        _ = signals.next() => Err(failure),
    }
}

/// Renews the lock's lease until it has ended or nearly expired, and returns the cause.
async fn keep_alive(lock: &net::Lock, grace: Duration) -> String {
    let lease = lock.lease();

    // The command gets one `grace` to stop, and a second is held back for clock drift.
    let margin = grace * 2;
    let nearly_expired = async {
        while Instant::now() + margin < lease.valid_until() {
            sleep_until(lease.valid_until() - margin).await;
        }
    };
    match lock.hold(nearly_expired).await {
        Ok(()) => format!(
            "lease {} was not renewed in time; check the cluster, or raise --ttl",
            lease.id()
        ),
        Err(lost) => lost.message,
    }
}

/// Waits for the supervisor while forwarding signals. If `lost` completes first, stops the command
/// and also returns that cause.
async fn wait_for(
    child: &mut Child,
    signals: &mut Signals,
    lost: impl Future<Output = String>,
) -> io::Result<(ExitStatus, Option<String>)> {
    let (mut lost, mut cause) = (pin!(lost), None);
    let (mut exits, pid) = (signal(SignalKind::child())?, Pid::from_child(child));
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok((status, cause));
        }
        tokio::select! {
            biased;
            why = &mut lost, if cause.is_none() => {
                cause = Some(why);
                kill_process(pid, supervisor::STOP)?;
            }
            _ = exits.recv() => {}
            received = signals.next() => signals::forward(received, pid),
        }
    }
}

fn exit_with(code: i32) -> Result<()> {
    match u8::try_from(code).unwrap_or(u8::MAX) {
        0 => Ok(()),
        code => Err(Error::AlreadyReported.with_code(code)),
    }
}

fn cannot_supervise(error: io::Error) -> Error {
    Error::Failed(format!("cannot supervise the command, which needs Linux with /proc: {error}"))
        .with_code(LOST)
}

fn wait(text: &str) -> Result<Duration, String> {
    if matches!(text, "0" | "0s") {
        return Ok(Duration::ZERO);
    }
    duration(text).map_err(|expected| format!("{expected}; or 0"))
}

fn json(text: &str) -> Result<String, String> {
    match serde_json::from_str::<IgnoredAny>(text) {
        Ok(_) => Ok(text.to_owned()),
        Err(error) => Err(format!(r#"not JSON ({error}); write text as '"hello"'"#)),
    }
}
