//! Positional reads of a snapshot, which is a file or a buffer.

use std::fs::{self, File, TryLockError};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use kvstore_encryption::UnnamedFile;

use crate::etcd_snapshot::failure::{Error, Result};

/// The bytes of a snapshot. Cheap to clone.
#[derive(Clone)]
pub(crate) enum Source {
    File { file: Arc<File>, size: u64 },
    Temporary(Arc<UnnamedFile>),
    Memory(Bytes),
}

impl Source {
    pub(crate) fn open(path: &Path) -> Result<Self> {
        // Check before opening, because opening a pipe can block.
        if !fs::metadata(path)?.is_file() {
            let cause = "it is not a regular file (in a data directory, use member/snap/db)";
            return Err(Error::Foreign(cause.to_owned()));
        }

        // A running etcd holds an exclusive lock, and reuses pages while they are being read. Other
        // errors are ignored, because some network file systems have no locks.
        let file = File::open(path)?;
        if matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)) {
            let message = "the database is in use; stop etcd, or run `etcdctl snapshot save`";
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, message).into());
        }

        let size = file.metadata()?.len();
        Ok(Self::File { file: Arc::new(file), size })
    }

    pub(crate) fn size(&self) -> u64 {
        match self {
            Self::File { size, .. } => *size,
            Self::Temporary(file) => file.size(),
            Self::Memory(bytes) => bytes.len() as u64,
        }
    }

    /// Fails if the snapshot has fewer than `needed` bytes.
    pub(crate) fn check_size(&self, needed: u64) -> Result<()> {
        let size = self.size();
        if size < needed {
            let cause = format!("it is truncated to {size} of at least {needed} bytes");
            return Err(Error::Corrupt(cause));
        }
        Ok(())
    }

    /// Reads `range`, whose length the caller must have limited.
    pub(crate) fn read(&self, range: Range<u64>) -> Result<Bytes> {
        self.check_size(range.end)?;

        match self {
            Self::File { file, .. } => {
                let mut buffer = vec![0; index(range.end - range.start)];
                file.read_exact_at(&mut buffer, range.start)?;
                Ok(buffer.into())
            }
            Self::Temporary(file) => {
                let mut buffer = vec![0; index(range.end - range.start)];
                file.read_exact_at(&mut buffer, range.start)?;
                Ok(buffer.into())
            }
            Self::Memory(bytes) => Ok(bytes.slice(index(range.start)..index(range.end))),
        }
    }
}

/// Converts a position within a buffer.
pub(crate) fn index(position: u64) -> usize {
    usize::try_from(position).expect("the position was checked against a buffer size")
}
