//! Receives the signals that are meant for the command, and forwards them.

use std::future::poll_fn;
use std::io;
use std::task::Poll;

use kvstore_tools::error::Error;
use rustix::process::{Pid, Signal, kill_process};
use tokio::signal::unix::{self, SignalKind};

use super::procfs;

const FORWARDED: [Signal; 6] =
    [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2];

/// The handlers of the forwarded signals.
pub(super) struct Signals(Vec<(Signal, unix::Signal)>);

impl Signals {
    /// Installs the handlers. Ignored signals get none, so that the command inherits the effect of
    /// `nohup`.
    pub(super) fn install() -> io::Result<Self> {
        let (ignored, mut handlers) = (procfs::ignored_signals()?, Vec::new());
        for signal in FORWARDED {
            if ignored & (1 << (signal.as_raw() - 1)) == 0 {
                handlers.push((signal, unix::signal(SignalKind::from_raw(signal.as_raw()))?));
            }
        }
        Ok(Self(handlers))
    }

    pub(super) async fn next(&mut self) -> Signal {
        poll_fn(|context| {
            for (signal, handler) in &mut self.0 {
                if handler.poll_recv(context).is_ready() {
                    return Poll::Ready(*signal);
                }
            }
            Poll::Pending
        })
        .await
    }
}

/// True if `signal` requests an exit. Programs use the other signals to reload or report.
pub(super) fn is_termination(signal: Signal) -> bool {
    [Signal::INT, Signal::QUIT, Signal::TERM].contains(&signal)
}

/// Returns a silent error with the exit code that a shell reports for `signal`.
pub(super) fn interrupted(signal: Signal) -> Error {
    Error::AlreadyReported.with_code(u8::try_from(128 + signal.as_raw()).unwrap_or(u8::MAX))
}

/// Sends `signal` to `child`, except for a terminal's keyboard signals. The terminal sends those to
/// the command itself, and many programs skip their cleanup on a second Ctrl-C.
pub(super) fn forward(signal: Signal, child: Pid) {
    if !([Signal::INT, Signal::QUIT].contains(&signal) && procfs::is_foreground()) {
        let _ = kill_process(child, signal);
    }
}
