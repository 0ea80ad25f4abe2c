//! Moves reads of local storage off the threads that serve connections.

use kvstore_core::error::{Error, Reason, Result};
use kvstore_storage::util::blocking::without_disk;
use tokio::task::JoinError;

use super::merge::{self, ReadPage};
use super::query::{PageLimits, Query};
use crate::raft::blocking::{compute, offload, read_from_disk};
use crate::shard::ShardReader;

/// Runs `work`, which reads at most one page of results from storage, on the blocking thread pool.
/// `parses` is true if the read tests or projects documents.
pub(super) async fn blocking<T: Send + 'static>(
    parses: bool,
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let result = if parses { Box::pin(compute(work)).await } else { offload(work).await };
    result.unwrap_or_else(|error| Err(read_failed(&error)))
}

/// Runs `read` on this thread if its data is cached, and otherwise repeats it with [`from_disk`].
pub(super) async fn short_read<T: Send + 'static>(
    read: impl Fn() -> Result<T> + Send + 'static,
) -> Result<T> {
    match without_disk(&read) {
        Some(result) => result,
        None => from_disk(read).await,
    }
}

/// Runs a short `read` on a `disk-read` thread, because it needs data that is not cached.
pub(super) async fn from_disk<T: Send + 'static>(
    read: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let result = Box::pin(read_from_disk(read)).await;
    result.unwrap_or_else(|error| Err(read_failed(&error)))
}

/// Reads a page on this thread if it is short and cached, and otherwise on another thread.
pub(super) async fn local_page(
    readers: Vec<ShardReader>,
    query: &Query,
    limits: PageLimits,
) -> Result<ReadPage> {
    let mut only_needs_disk = false;
    if merge::is_short(query, limits) {
        match without_disk(|| merge::short_page(&readers, query, limits)).transpose()? {
            Some(Some(page)) => return Ok(page),
            Some(None) => {}
            None => only_needs_disk = true,
        }
    }

    let parses = query.parses_documents();
    let query = query.clone();
    let read = move || merge::page(&readers, &query, limits);
    if only_needs_disk { from_disk(read).await } else { blocking(parses, read).await }
}

fn read_failed(error: &JoinError) -> Error {
    Error::new(Reason::Internal, format!("a read failed: {error}"))
}
