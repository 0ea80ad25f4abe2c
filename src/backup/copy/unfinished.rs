//! The directory `.NAME.unfinished`, in which a node copy is written.
//!
//! The writer holds a lock on the directory, because several nodes may share a backup directory. An
//! unfinished directory without a lock is the leftover of a crash. It would pin deleted tables, and
//! keep plaintext after the node has been encrypted, so the next start or copy removes it.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use kvstore_storage::util::fs::{FileSystem as _, RealFileSystem, private};

use super::MANIFEST;

const SUFFIX: &str = ".unfinished";

/// An unfinished copy that this process has locked. Dropping it removes the directory, unless that
/// has been renamed.
pub(super) struct UnfinishedCopy {
    pub(super) path: PathBuf,
    _lock: File,
}

impl UnfinishedCopy {
    /// Returns the directory for the copy `name` in `directory`.
    pub(super) fn path_of(directory: &Path, name: &str) -> PathBuf {
        directory.join(format!(".{name}{SUFFIX}"))
    }

    /// Creates the directory `path` if necessary, and locks it. Fails with `WouldBlock` if another
    /// process is writing there.
    pub(super) fn create(path: PathBuf) -> io::Result<Self> {
        private::create_dir_all(&path)?;
        Ok(Self { _lock: lock(&path)?, path })
    }
}

impl Drop for UnfinishedCopy {
    fn drop(&mut self) {
        // If this fails, the next start or copy tries again.
        let _ = fs::remove_dir_all(&self.path);
    }
}

/// True if `path` is named like the directory of an unfinished copy.
pub fn is_unfinished_copy(path: &Path) -> bool {
    let name = path.file_name().and_then(|name| name.to_str());
    name.is_some_and(|name| name.starts_with('.') && name.ends_with(SUFFIX))
}

/// Removes the unfinished copies in `directory` that no process is writing, and logs each outcome.
/// Performs blocking I/O.
pub fn remove_unfinished_copies(directory: &Path) {
    // An unreadable directory is reported by the next copy.
    let names = RealFileSystem.list(directory).unwrap_or_default();
    let paths = names.into_iter().map(|name| directory.join(name));

    for path in paths.filter(|path| is_unfinished_copy(path) && path.is_dir()) {
        if foreign_entry(&path).is_some() {
            continue;
        }

        let shown = path.display();
        match lock(&path).and_then(|_lock| fs::remove_dir_all(&path)) {
            Ok(()) => tracing::info!("removed {shown}, which an interrupted node copy had left"),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => tracing::warn!(%error, "cannot remove the unfinished node copy {shown}"),
        }
    }
}

/// Returns an entry of the directory `unfinished` that no interrupted copy leaves behind, if any.
pub(super) fn foreign_entry(unfinished: &Path) -> Option<PathBuf> {
    let is_own = |name: &str| {
        let shard = name.strip_prefix("shard-").is_some_and(|number| number.parse::<u32>().is_ok());
        shard || name.strip_suffix(".tmp").unwrap_or(name) == MANIFEST
    };

    // Ignore a failure to list the directory, because the next use of it reports the error.
    let names = RealFileSystem.list(unfinished).unwrap_or_default();
    names.into_iter().find(|name| !is_own(name)).map(|name| unfinished.join(name))
}

fn lock(directory: &Path) -> io::Result<File> {
    let file = File::open(directory)?;
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
        // NFS cannot lock directories. A copy there fails if another node removes its directory.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(file),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_abandoned_copies_are_removed() {
        let root = tempfile::tempdir().expect("a temporary directory");
        for entry in [".a.unfinished/shard-0", ".b.unfinished/notes", "c.unfinished/shard-0"] {
            fs::create_dir_all(root.path().join(entry)).expect("created");
        }
        let path = UnfinishedCopy::path_of(root.path(), "running");
        let running = UnfinishedCopy::create(path.clone()).expect("created");
        assert!(UnfinishedCopy::create(path).is_err(), "it is locked");

        remove_unfinished_copies(root.path());

        let names = || RealFileSystem.list(root.path()).expect("listed");
        assert_eq!(names(), [".b.unfinished", ".running.unfinished", "c.unfinished"]);
        drop(running);
        assert_eq!(names(), [".b.unfinished", "c.unfinished"]);
    }
}
