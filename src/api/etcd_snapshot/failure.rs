//! The reasons why a snapshot cannot be read.

use std::io;

/// The reason why a snapshot cannot be read. Messages do not include the file's path.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Reading the file or using a temporary file has failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file has the named compression or archive format.
    #[error("the file is compressed or archived with {0}; unpack it first")]
    Compressed(&'static str),
    /// The file was not written by etcd.
    #[error("the file is not an etcd snapshot: {0}; create one with `etcdctl snapshot save`")]
    Foreign(String),
    /// The file is truncated or corrupt.
    #[error("the snapshot is corrupt: {0}; copy or save it again")]
    Corrupt(String),
    /// The file may be valid, but this reader cannot handle it.
    #[error("the snapshot is not supported: {0}")]
    Unsupported(String),
}

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;
