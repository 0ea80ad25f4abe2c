//! Ends the loop of `feed read` or `queue work` cleanly, at a signal or at its `--limit`.

use kvstore_tools::error::{Error, Result};
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// The exit code with which a shell reports Ctrl-C.
const INTERRUPTED: i32 = 130;

pub(super) struct Stop {
    limit: Option<u64>,
    requested: CancellationToken,
}

impl Stop {
    pub(super) fn after(limit: Option<u64>) -> Self {
        Self { limit, requested: CancellationToken::new() }
    }

    /// Reports the number of items so far.
    pub(super) fn count(&self, items: u64) {
        if self.limit.is_some_and(|limit| items >= limit) {
            self.now();
        }
    }

    pub(super) fn now(&self) {
        self.requested.cancel();
    }

    /// Returns a future that completes at the limit, or at SIGINT or SIGTERM. A second signal ends the
    /// process, because the current item may never complete.
    pub(super) fn requested(&self) -> Result<impl Future<Output = ()>> {
        let install = |kind| signal(kind).map_err(Error::of_io("cannot handle signals"));
        let mut interrupt = install(SignalKind::interrupt())?;
        let mut terminate = install(SignalKind::terminate())?;

        let requested = self.requested.clone();
        tokio::spawn(async move {
            for _ in 0..2 {
                tokio::select! {
                    _ = interrupt.recv() => {}
                    _ = terminate.recv() => {}
                }
                requested.cancel();
            }
            std::process::exit(INTERRUPTED);
        });
        Ok(self.requested.cancelled())
    }
}
