//! Runs the part of a status request that reads the disk, which may hang.

use std::sync::Arc;
use std::time::Duration;

use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::telemetry::Health;
use tokio::sync::Semaphore;
use tokio::time::sleep;

use super::inspect::peer::blocking;

/// Maximum number of threads that a hung disk can block.
const THREADS_MAX: usize = 8;

/// How long a node that is not ready waits for its disk.
const WAIT: Duration = Duration::from_secs(1);

/// Maximum number of requests that wait for the disk.
const WAITING_MAX: usize = 256;

/// A bounded pool of blocking disk reads.
pub(super) struct DiskReads {
    threads: Arc<Semaphore>,
    waiting: Semaphore,
}

impl Default for DiskReads {
    fn default() -> Self {
        Self {
            threads: Arc::new(Semaphore::new(THREADS_MAX)),
            waiting: Semaphore::new(WAITING_MAX),
        }
    }
}

impl DiskReads {
    /// Runs `read` on a blocking thread. Returns `None` if the read is slow and the node is not
    /// ready, so that the caller can still report why the node is not ready.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        health: &Health,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<Option<T>> {
        let _waiting = self.waiting.try_acquire().map_err(|_| {
            Error::new(Reason::Overloaded, "too many status requests are waiting for the disk")
        })?;

        let finished = async {
            let permit = Arc::clone(&self.threads).acquire_owned().await;
            blocking(move || {
                let _permit = permit;
                Ok(Some(read()))
            })
            .await
        };
        let abandoned = async {
            sleep(WAIT).await;
            while health.why_not_ready().is_none() {
                sleep(WAIT).await;
            }
        };

        tokio::select! {
            biased;
            result = finished => result,
            () = abandoned => Ok(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::future::join_all;
    use tokio::sync::RwLock;

    use super::*;

    #[tokio::test]
    async fn hung_disk_blocks_no_caller_and_few_threads() {
        let reads = DiskReads::default();
        let not_ready = Health::new();
        let disk = Arc::new(RwLock::new(()));
        let threads = Arc::new(AtomicUsize::new(0));
        let _hang = disk.write().await;

        let calls = (0..3 * THREADS_MAX).map(|_| {
            let disk = Arc::clone(&disk);
            let threads = Arc::clone(&threads);
            reads.run(&not_ready, move || {
                threads.fetch_add(1, Ordering::SeqCst);
                drop(disk.blocking_read());
            })
        });
        assert!(join_all(calls).await.iter().all(|result| matches!(result, Ok(None))));
        assert!(threads.load(Ordering::SeqCst) <= THREADS_MAX);
    }
}
