//! WAL errors, classified by how the caller must react. The underlying cause is kept as the error's
//! source.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::util::fs::{Operation, is_out_of_handles};

/// The result of a WAL call.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A failed call.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// Bytes on disk differ from those that were written. Nothing was changed on disk, and nothing
    /// is repaired silently.
    #[error("corruption in {} at offset {offset}: {detail}", file.display())]
    Corruption {
        /// The corrupt file.
        file: PathBuf,
        /// The byte offset in the file.
        offset: u64,
        /// A description of the corruption.
        detail: String,
    },
    /// Opening, creating, reading, listing or removing a file failed. The log remains usable.
    #[error("{operation} of {} failed: {source}", path.display())]
    Io {
        /// The call that failed.
        operation: Operation,
        /// The file or directory.
        path: PathBuf,
        /// Why it failed.
        source: Arc<io::Error>,
    },
    /// A write or sync failed, now or earlier, so it is unknown which unsynced records are on disk.
    /// Nothing is appended or acknowledged until the log is reopened.
    #[error("the log takes no more writes because {operation} of {} failed: {source}", path.display())]
    Poisoned {
        /// The call that failed first.
        operation: Operation,
        /// The file or directory.
        path: PathBuf,
        /// Why it failed.
        source: Arc<io::Error>,
    },
    /// There is no disk space for the next segment. The record was not appended, and earlier
    /// records are unaffected. The log resumes once space is available.
    #[error("no space left for {}", path.display())]
    DiskFull {
        /// The file that could not be created.
        path: PathBuf,
    },
    /// The caller violated the contract. Nothing was changed.
    #[error("{0}")]
    Invalid(String),
    /// Another process, or another log in this process, holds the directory lock.
    #[error("{} is in use by another process", path.display())]
    Locked {
        /// The directory.
        path: PathBuf,
    },
}

impl Error {
    /// Wraps an error of the operating system for `operation` on `path`.
    pub(super) fn io(operation: Operation, path: &Path, source: io::Error) -> Self {
        Self::Io { operation, path: path.to_owned(), source: Arc::new(source) }
    }

    /// Creates a corruption error for `file` at `offset`.
    pub(super) fn corruption(file: &Path, offset: u32, detail: impl Into<String>) -> Self {
        Self::Corruption { file: file.to_owned(), offset: u64::from(offset), detail: detail.into() }
    }

    /// True if the failure changed nothing that the log relies on, so the operation can be retried.
    /// This is the case if a file could not be created, or if no file descriptor was available.
    /// Recreating a segment replaces any leftover file.
    pub(super) fn changed_nothing(&self) -> bool {
        match self {
            Self::Io { operation, source, .. } => {
                matches!(operation, Operation::Create | Operation::CreateDir)
                    || is_out_of_handles(source)
            }
            Self::DiskFull { .. } | Self::Invalid(_) => true,
            _ => false,
        }
    }

    /// Converts an I/O error into the corresponding `Poisoned` error.
    pub(super) fn into_poison(self) -> Self {
        match self {
            Self::Io { operation, path, source } => Self::Poisoned { operation, path, source },
            other => other,
        }
    }
}
