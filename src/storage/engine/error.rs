//! Storage engine errors, classified by how the caller must react. The underlying cause is kept as
//! the error's source.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::io::Errno;

use crate::util::fs::Operation;

/// The result of engine calls.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A failed engine call.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// The bytes on disk differ from those that were written, so the request must be served from
    /// another replica. The engine never retries or repairs silently.
    #[error("corruption in {} at offset {offset}: {detail}", file.display())]
    Corruption {
        /// The corrupt file.
        file: PathBuf,
        /// The byte offset in the file.
        offset: u64,
        /// A description of the corruption.
        detail: String,
    },
    /// A system call failed. After a failed write, check whether the engine still reports itself as
    /// writable. If it does, nothing was changed. Otherwise the engine is poisoned, and rejects all
    /// further writes.
    #[error("{operation} of {} failed: {source}", path.display())]
    Io {
        /// The call that failed.
        operation: Operation,
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        source: Arc<io::Error>,
    },
    /// An earlier write or sync failed. Writes are rejected until the environment is reopened.
    #[error("writes are refused after an earlier failure: {cause}")]
    Poisoned {
        /// The first failure.
        cause: String,
    },
    /// The disk is full. Nothing was written. Delete data or add space to recover.
    #[error(
        "no space left for {}: writes need more free space than kvstore.storage.disk-free-min; deletes are still accepted",
        path.display()
    )]
    DiskFull {
        /// The file or directory that could not grow.
        path: PathBuf,
    },
    /// The process or the system has reached its open file limit. Nothing was changed. Close files
    /// or raise the limit to recover.
    #[error(
        "no file handle is left for {} ({source}): raise the open file limit (ulimit -n), or lower kvstore.storage.open-files-max, which limits open tables",
        path.display()
    )]
    NoHandles {
        /// The file that could not be opened or created.
        path: PathBuf,
        /// The error of the operating system.
        source: Arc<io::Error>,
    },
    /// The caller violated the contract. Nothing was changed.
    #[error("{0}")]
    Invalid(String),
    /// Another process holds the lock on the data directory.
    #[error("{} is in use by another process", path.display())]
    Locked {
        /// The directory.
        path: PathBuf,
    },
}

impl Error {
    /// Wraps an error of the operating system for `operation` on `path`.
    pub fn io(operation: impl Into<Operation>, path: impl AsRef<Path>, source: io::Error) -> Self {
        let (operation, path) = (operation.into(), path.as_ref().to_owned());
        Self::Io { operation, path, source: Arc::new(source) }
    }

    /// Creates a corruption error for `file` at `offset`.
    pub fn corruption(file: impl AsRef<Path>, offset: u64, detail: impl Into<String>) -> Self {
        Self::Corruption { file: file.as_ref().to_owned(), offset, detail: detail.into() }
    }

    /// True if the error shows that stored data is lost. An unreadable sector or a missing file
    /// counts, because it loses data just as a checksum mismatch does.
    pub fn is_data_loss(&self) -> bool {
        match self {
            Self::Corruption { .. } => true,
            Self::Io {
                operation: Operation::Open | Operation::Size | Operation::Read,
                source,
                ..
            } => {
                Errno::from_io_error(source) == Some(Errno::IO)
                    || source.kind() == io::ErrorKind::NotFound
            }
            _ => false,
        }
    }
}
