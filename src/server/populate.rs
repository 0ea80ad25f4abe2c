//! Populates an empty data directory for a restore or a recovery. An interrupted run starts over.
//!
//! | step | state after a crash at this point |
//! |---|---|
//! | the marker directory [`SCRATCH`] is created | the next attempt clears the leftovers, and a node refuses to start |
//! | shards, users, settings and clocks are written | the same |
//! | the identity is written | a node can start, and [`classify`] reports that the directory is filled |
//! | the marker is removed | the directory is a normal data directory |
//!
//! A directory named `recovery` does not prove that a run was interrupted, because a user may have
//! created it. The data directory is therefore cleared only if it contains nothing but entries that
//! an interrupted run writes.

use std::io;
use std::path::Path;
use std::sync::Arc;

use kvstore_config::Config;
use kvstore_core::access::Document;
use kvstore_db::node::CLOCKS;
use kvstore_storage::engine::Environment;
use kvstore_storage::util::fs::{FileSystem, LOCK_FILE, RealFileSystem};

use super::restore::{self, USERS, write_users};
use super::storage::open_environment;
use super::{Error, identity, recovered_settings, unused};

/// The subdirectory for unfinished files, which also marks a run as in progress.
const SCRATCH: &str = "recovery";

/// The state of a data directory that a restore or recovery is about to populate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DirectoryState {
    /// The directory is missing, empty, or partially filled by an interrupted run.
    Free,
    /// The directory has all its data, and only the call to [`finish`] remains.
    Filled,
    /// The directory has files that no interrupted restore or recovery wrote.
    Taken,
}

/// Classifies the data directory `data`.
pub(super) fn classify(fs: &dyn FileSystem, data: &Path) -> Result<DirectoryState, Error> {
    let names = match RealFileSystem.list(data) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(DirectoryState::Free),
        names => names.map_err(|error| Error::file("list", data, error))?,
    };
    let has = |name: &str| names.iter().any(|other| other == name);
    Ok(match (has(SCRATCH), has(identity::FILE)) {
        (true, true) if contains_only(&data.join(SCRATCH), |_| false) => DirectoryState::Filled,
        (true, false) if names.iter().all(|name| is_leftover(fs, data, name)) => {
            DirectoryState::Free
        }
        _ if names.iter().all(|name| name == "lost+found") => DirectoryState::Free,
        _ => DirectoryState::Taken,
    })
}

/// True if an interrupted [`fill`] may have left the entry `name` in the directory `data`.
fn is_leftover(fs: &dyn FileSystem, data: &Path, name: &str) -> bool {
    let path = data.join(name);
    match name {
        SCRATCH => contains_only(&path, |shard| {
            is_numbered(shard, "shard-", "")
                && contains_only(&path.join(shard), |file| {
                    is_numbered(file, "", ".sst") || base_name(file) == "checkpoint"
                })
        }),
        "lsm" => contains_only(&path, |entry| {
            is_numbered(entry, "engine-", "")
                || [LOCK_FILE, "catalogue", "wal"].contains(&base_name(entry))
        }),
        "sled" => contains_only(&path, |entry| ["lock", "sled"].contains(&entry)),
        USERS => restore::users(fs, data).is_ok(),
        _ => [USERS, CLOCKS, recovered_settings::FILE, identity::FILE, LOCK_FILE, "lost+found"]
            .contains(&base_name(name)),
    }
}

/// True if `directory` can be listed and `is_expected` holds for all its entries.
fn contains_only(directory: &Path, is_expected: impl Fn(&str) -> bool) -> bool {
    RealFileSystem.list(directory).is_ok_and(|names| names.iter().all(|name| is_expected(name)))
}

/// True if `name` is a number between `prefix` and `suffix`.
fn is_numbered(name: &str, prefix: &str, suffix: &str) -> bool {
    let number = name.strip_prefix(prefix).and_then(|rest| rest.strip_suffix(suffix));
    number.is_some_and(|number| number.parse::<u64>().is_ok())
}

/// Strips the suffixes `.tmp` (a temporary file) and `.copy` (a redundant copy) from a file name.
fn base_name(name: &str) -> &str {
    let name = name.strip_suffix(".tmp").unwrap_or(name);
    name.strip_suffix(".copy").unwrap_or(name)
}

/// Writes shards and users into the configured data directory, which must be classified as `Free`.
/// The `shards` callback writes the shards, given the storage environment and an empty scratch
/// directory. The caller must then write the identity file and call [`finish`].
pub(super) fn fill(
    fs: &Arc<dyn FileSystem>,
    config: &Config,
    users: Option<&Document>,
    shards: impl FnOnce(&dyn Environment, &Path) -> Result<(), String>,
) -> Result<(), Error> {
    let data = &config.storage.data_dir;
    let scratch = data.join(SCRATCH);
    let failed = |error| Error::file("write", &scratch, error);
    RealFileSystem.create_dir_all(&scratch).map_err(failed)?;
    RealFileSystem.sync_dir(data).map_err(failed)?;

    // Remove the leftovers of an interrupted attempt.
    unused::clear(data)?;
    clear(&scratch).map_err(failed)?;
    for name in [USERS, CLOCKS, recovered_settings::FILE] {
        match std::fs::remove_file(data.join(name)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(Error::file("remove", &data.join(name), error));
            }
            _ => {}
        }
    }

    shards(&*open_environment(config, fs)?, &scratch).map_err(Error::Storage)?;
    if let Some(users) = users {
        write_users(&**fs, data, users)?;
    }
    clear(&scratch).map_err(failed)
}

/// Removes the directory that marks a restore or recovery as in progress. Call this after writing
/// the identity file.
pub(super) fn finish(data: &Path) -> Result<(), Error> {
    let scratch = data.join(SCRATCH);
    std::fs::remove_dir(&scratch).map_err(|error| Error::file("remove", &scratch, error))
}

/// Removes the directories in `scratch`.
fn clear(scratch: &Path) -> io::Result<()> {
    for name in RealFileSystem.list(scratch)? {
        std::fs::remove_dir_all(scratch.join(name))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Classifies a directory with these entries. Names that end with `/` are directories.
    fn room_with(entries: &[&str]) -> DirectoryState {
        let data = tempfile::tempdir().expect("a temporary directory");
        for entry in entries {
            let (parent, file) = entry.rsplit_once('/').unwrap_or(("", entry));
            std::fs::create_dir_all(data.path().join(parent)).expect("creates");
            if !file.is_empty() {
                std::fs::write(data.path().join(entry), "content").expect("writes");
            }
        }
        classify(&RealFileSystem, data.path()).expect("lists")
    }

    #[test]
    fn leftovers_of_an_interrupted_run_are_cleared() {
        let leftovers = [
            "recovery/shard-3/000007.sst",
            "recovery/shard-3/checkpoint.tmp",
            "lsm/LOCK",
            "lsm/catalogue.copy.tmp",
            "lsm/engine-1/CURRENT",
            "sled/lock",
            "access.json.tmp",
            "recovered-settings.json",
            "clocks.json",
            "identity.json.copy",
            "lost+found/",
        ];
        assert_eq!(room_with(&leftovers), DirectoryState::Free);
        assert_eq!(room_with(&["recovery/", "identity.json"]), DirectoryState::Filled);
    }

    #[test]
    fn directory_with_foreign_files_is_never_cleared() {
        for foreign in [
            "recovery/n1/identity.json",
            "recovery/shard-1/notes.txt",
            "snapshots/monday.tar",
            "raft/paper.pdf",
            "lsm/paper.pdf",
            "sled/paper.pdf",
            "access.json",
        ] {
            assert_eq!(room_with(&["recovery/", foreign]), DirectoryState::Taken, "{foreign}");
        }
        assert_eq!(room_with(&["recovery/notes.txt", "identity.json"]), DirectoryState::Taken);
    }
}
