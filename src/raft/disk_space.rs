//! Checks for free disk space before a command is proposed, because a command can no longer be
//! rejected once it is committed.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::error::{Error, Reason, Result};
use crate::telemetry::Episode;
use crate::util::fs::FileSystem;

/// How long the disk must have had enough free space before the recovery is logged.
const RECOVERY_LOG_DELAY: Duration = Duration::from_secs(10);

/// How long the free space reported by the file system is cached.
const CACHE_TTL: Duration = Duration::from_millis(500);

/// Tracks the free space on the disk that holds a node's data.
pub struct DiskSpace {
    fs: Arc<dyn FileSystem>,
    directory: PathBuf,
    free_min: u64,
    last_sample: Mutex<Option<(Instant, u64)>>,
    full: Episode,
}

impl DiskSpace {
    /// Creates a check that reserves `free_min` bytes in `directory` for the log, compaction and
    /// deletes.
    pub fn new(fs: Arc<dyn FileSystem>, directory: PathBuf, free_min: u64) -> Self {
        Self {
            fs,
            directory,
            free_min,
            last_sample: Mutex::new(None),
            full: Episode::new(RECOVERY_LOG_DELAY),
        }
    }

    /// Checks whether commands that add data may be proposed.
    ///
    /// # Errors
    ///
    /// DISK_FULL if free space is below the minimum. If the free space cannot be determined, the
    /// check passes and the write itself reports any error.
    pub(super) fn check(&self) -> Result<()> {
        let mut looked = self.last_sample.lock();
        let free = match *looked {
            Some((at, free)) if at.elapsed() < CACHE_TTL => free,
            _ => {
                let Ok(space) = self.fs.space(&self.directory) else { return Ok(()) };
                *looked = Some((Instant::now(), space.available));
                space.available
            }
        };
        if free >= self.free_min {
            if let Some(ended) = self.full.unmet() {
                let seconds = ended.lasted.as_secs();
                tracing::info!(refused = ended.times, seconds, "accepting writes again");
            }
            return Ok(());
        }
        let message = format!(
            "the shard leader's disk has {free} bytes free, below the minimum of {} (kvstore.storage.disk-free-min); deletes are still accepted",
            self.free_min
        );
        if self.full.met() {
            tracing::error!("rejecting writes: {message}");
        }
        Err(Error::new(Reason::DiskFull, message))
    }
}
