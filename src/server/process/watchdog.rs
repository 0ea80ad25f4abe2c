//! Ends the process if its shutdown takes too long, for example because a thread hangs on a failed
//! disk. The watchdog has its own thread, so it also works while the runtime is blocked or being
//! dropped.

use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::time::{Duration, Instant};
use std::{io, process, thread};

/// Time for the logging threads to write the watchdog's message before the process exits.
const LOG_FLUSH: Duration = Duration::from_millis(100);

/// A handle to the watchdog's thread. Dropping the last clone disarms the watchdog.
#[derive(Clone)]
pub(super) struct Watchdog(SyncSender<(Duration, u8)>);

impl Watchdog {
    /// Starts the thread, which does nothing until [`Self::arm`] is called.
    pub(super) fn start() -> io::Result<Self> {
        let (sender, receiver) = sync_channel::<(Duration, u8)>(1);
        thread::Builder::new().name("watchdog".to_owned()).spawn(move || {
            let Ok((limit, exit_code)) = receiver.recv() else { return };
            let deadline = Instant::now() + limit.saturating_sub(LOG_FLUSH);
            loop {
                match receiver.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
                    Ok(_) => {}
                    Err(RecvTimeoutError::Disconnected) => return,
                    Err(RecvTimeoutError::Timeout) => break,
                }
            }

            tracing::error!(
                "the shutdown did not finish within {limit:?}, so the process exits now; the next start recovers from the log; check the disk, or raise kvstore.shutdown.timeout"
            );
            thread::sleep(LOG_FLUSH);
            process::exit(exit_code.into());
        })?;
        Ok(Self(sender))
    }

    /// Ends the process with `exit_code` after `limit`. Only the first call has an effect.
    pub(super) fn arm(&self, limit: Duration, exit_code: u8) {
        // A full channel means that the watchdog is already armed.
        let _ = self.0.try_send((limit, exit_code));
    }
}
