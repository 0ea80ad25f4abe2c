//! Names for file system operations, used to report which call failed and to select the call that a
//! simulated fault hits.

use std::fmt;

/// A method of [`FileSystem`](super::FileSystem) or [`File`](super::File).
///
/// The consequences of a failure depend on the operation. For example, a failed sync leaves the
/// disk contents unknown, while a failed create changes nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Operation {
    /// `FileSystem::create`.
    Create,
    /// `FileSystem::open` and `open_write`.
    Open,
    /// `FileSystem::remove`.
    Remove,
    /// `FileSystem::rename`, reported with the destination path.
    Rename,
    /// `FileSystem::hard_link`, reported with the destination path.
    HardLink,
    /// `FileSystem::list`.
    List,
    /// `FileSystem::exists`.
    Exists,
    /// `FileSystem::create_dir_all`, once for each directory that was missing.
    CreateDir,
    /// `FileSystem::remove_dir`.
    RemoveDir,
    /// `FileSystem::sync_dir`.
    SyncDir,
    /// `FileSystem::space`.
    Space,
    /// `FileSystem::lock` and `lock_to_read`.
    Lock,
    /// `File::read_at`.
    Read,
    /// `File::write_at`.
    Write,
    /// `File::sync_data`.
    Sync,
    /// `File::allocate`.
    Allocate,
    /// `File::truncate`.
    Truncate,
    /// `File::size`.
    Size,
    /// An operation other than a file system call, such as a call into a library or a third-party
    /// engine. The state after a failure is unknown.
    Other(&'static str),
}

impl Operation {
    /// True if the operation modifies the disk, and therefore counts as a simulation step.
    pub const fn is_step(self) -> bool {
        use Operation::{Exists, List, Lock, Open, Other, Read, Size, Space};
        !matches!(self, Open | List | Exists | Space | Lock | Read | Size | Other(_))
    }

    /// True if the operation needs a new file descriptor.
    pub const fn opens(self) -> bool {
        matches!(self, Self::Create | Self::Open | Self::List | Self::SyncDir)
    }
}

/// Writes the name as errors use it: "sync of /data/lsm failed".
impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Create | Self::CreateDir => "create",
            Self::Open => "open",
            Self::Remove | Self::RemoveDir => "remove",
            Self::Rename => "rename",
            Self::HardLink => "link",
            Self::List => "list",
            Self::Exists => "look-up",
            Self::SyncDir | Self::Sync => "sync",
            Self::Space => "free-space query",
            Self::Lock => "lock",
            Self::Read => "read",
            Self::Write => "write",
            Self::Allocate => "allocation",
            Self::Truncate => "truncate",
            Self::Size => "size query",
            Self::Other(text) => text,
        })
    }
}

impl From<&'static str> for Operation {
    fn from(text: &'static str) -> Self {
        Self::Other(text)
    }
}
