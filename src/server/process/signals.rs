//! Signal handling. SIGTERM, SIGINT and SIGQUIT shut the node down gracefully, and SIGHUP reopens
//! the log file.
//!
//! Every other signal that would terminate the process by default gets a no-op handler, except for
//! signals that report a fault in the program itself.

use std::io;
use std::time::{Duration, Instant};

use kvstore_core::telemetry::logs::LogFile;
use kvstore_db::tasks::{spawn, spawn_blocking};
use rustix::process::Signal as Known;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

use super::watchdog::Watchdog;

/// Signals that request a shutdown.
const STOPS: [(Known, &str); 3] =
    [(Known::TERM, "SIGTERM"), (Known::INT, "SIGINT"), (Known::QUIT, "SIGQUIT")];

/// Signals to ignore. The standard library already ignores SIGPIPE.
const IDLE: [Known; 8] = [
    Known::USR1,
    Known::USR2,
    Known::ALARM,
    Known::VTALARM,
    Known::PROF,
    Known::IO,
    // Sent when a `ulimit` is reached. A write past the file size limit also returns an error.
    Known::XCPU,
    Known::XFSZ,
];

/// More signals to ignore, by number: SIGSTKFLT, SIGPWR, and the real-time signals.
#[cfg(target_os = "linux")]
const IDLE_NUMBERS: [std::ops::RangeInclusive<i32>; 3] = [16..=16, 30..=30, 34..=64];
#[cfg(not(target_os = "linux"))]
const IDLE_NUMBERS: [std::ops::RangeInclusive<i32>; 0] = [];

/// Signals within this interval count as one request, because both the terminal and a parent
/// process may forward the same Ctrl-C.
const SAME_REQUEST: Duration = Duration::from_millis(500);

/// Installs the signal handlers. Must be called on a runtime. The receiver becomes true when the
/// node should shut down, and `watchdog` then ends the process after `limit`.
pub(super) fn handle(
    log: Option<LogFile>,
    watchdog: Watchdog,
    limit: Duration,
) -> io::Result<watch::Receiver<bool>> {
    let listen = |known: Known| signal(SignalKind::from_raw(known.as_raw()));
    let mut hangup = listen(Known::HUP)?;
    let [(terminate, _), (interrupt, _), (quit, _)] = STOPS;
    let mut stops = [listen(terminate)?, listen(interrupt)?, listen(quit)?];

    // A signal handler stays installed until the process exits, even if its listener is dropped.
    for known in IDLE {
        drop(listen(known)?);
    }
    for number in IDLE_NUMBERS.into_iter().flatten() {
        // Ignore errors, because some C libraries reserve a real-time signal.
        let _ = signal(SignalKind::from_raw(number));
    }

    spawn(async move {
        while hangup.recv().await.is_some() {
            hung_up(log.clone()).await;
        }
    });

    let (stop, stopping) = watch::channel(false);
    spawn(async move {
        let name = next(&mut stops).await;
        watchdog.arm(limit, 1);
        tracing::info!(signal = name, "stopping");
        stop.send_replace(true);

        let first = Instant::now();
        loop {
            let name = next(&mut stops).await;
            if first.elapsed() > SAME_REQUEST {
                tracing::warn!(signal = name, "received a second signal; exiting immediately");
                std::process::exit(1);
            }
        }
    });
    Ok(stopping)
}

/// Reopens the log file. SIGHUP may come from logrotate or from a closed terminal.
async fn hung_up(log: Option<LogFile>) {
    let Some(log) = log else {
        tracing::info!(
            signal = "SIGHUP",
            "no log file to reopen; the node keeps running (send SIGTERM to stop it)"
        );
        return;
    };

    let opened = spawn_blocking(move || log.reopen().map(|()| log)).await;
    match opened.map_err(io::Error::other).flatten() {
        Ok(log) => {
            let file = log.path().display();
            tracing::info!(signal = "SIGHUP", %file, "reopened the log file; the node keeps running");
        }
        Err(error) => {
            tracing::error!(
                signal = "SIGHUP",
                "{error}; still logging to the previously opened file"
            );
        }
    }
}

/// Waits for the next shutdown signal and returns its name.
async fn next([terminate, interrupt, quit]: &mut [Signal; 3]) -> &'static str {
    let index = tokio::select! {
        _ = terminate.recv() => 0,
        _ = interrupt.recv() => 1,
        _ = quit.recv() => 2,
    };
    STOPS[index].1
}
