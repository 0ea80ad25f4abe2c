//! Checks if the disk has room for a command before it is proposed. A committed command cannot be
//! refused.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::error::{Error, Reason, Result};
use crate::telemetry::Episode;
use crate::util::fs::FileSystem;

/// Time with room after which the log says that writes are taken again.
const CALM: Duration = Duration::from_secs(10);

/// Time for which an answer of the file system holds.
const LOOK_AGAIN: Duration = Duration::from_millis(500);

/// The free space on the disk of a node's data.
pub struct DiskSpace {
    fs: Arc<dyn FileSystem>,
    directory: PathBuf,
    free_min: u64,
    looked: Mutex<Option<(Instant, u64)>>,
    full: Episode,
}

impl DiskSpace {
    /// Keeps `free_min` bytes free in `directory`, for the log, compaction and deletes.
    pub fn new(fs: Arc<dyn FileSystem>, directory: PathBuf, free_min: u64) -> Self {
        Self { fs, directory, free_min, looked: Mutex::new(None), full: Episode::new(CALM) }
    }

    /// Fails if commands that grow may not be proposed.
    ///
    /// # Errors
    ///
    /// DISK_FULL. If the file system does not answer, the write will tell.
    pub(super) fn check(&self) -> Result<()> {
        let mut looked = self.looked.lock();
        let free = match *looked {
            Some((at, free)) if at.elapsed() < LOOK_AGAIN => free,
            _ => {
                let Ok(space) = self.fs.space(&self.directory) else { return Ok(()) };
                *looked = Some((Instant::now(), space.available));
                space.available
            }
        };
        if free >= self.free_min {
            if let Some(ended) = self.full.unmet() {
                let seconds = ended.lasted.as_secs();
                tracing::info!(refused = ended.times, seconds, "writes are taken again");
            }
            return Ok(());
        }
        let message = format!(
            "{free} bytes are free on the disk of the shard's leader, {} have to stay free (kvstore.storage.disk-free-min); deletes are still taken",
            self.free_min
        );
        if self.full.met() {
            tracing::error!("writes are refused: {message}");
        }
        Err(Error::new(Reason::DiskFull, message))
    }
}
