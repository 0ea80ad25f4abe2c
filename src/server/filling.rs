//! Fills an empty data directory, for a restore or a recovery. One that was cut off begins anew.
//!
//! | step | after a crash then |
//! |---|---|
//! | the directory [`SCRATCH`] marks the work | the next try clears what it finds, and a start refuses the directory |
//! | shards and users are written | the same |
//! | the identity is written | the node starts, and [`room`] tells that the work is done |
//! | the mark is removed | the directory is in use |

use std::io;
use std::path::Path;

use super::restore::{USERS, write_users};
use super::storage::open_environment;
use super::{Error, identity, unused};
use crate::access::Document;
use crate::config::Config;
use crate::storage::Environment;
use crate::util::fs::{FileSystem as _, RealFileSystem};

/// The part of a data directory with unfinished files.
const SCRATCH: &str = "recovery";

/// The state of a directory that is to be filled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Room {
    /// It is absent, empty, or was filled in part.
    Free,
    /// It was filled, and only [`finish`] is left to do.
    Filled,
    /// It has other files.
    Taken,
}

/// Looks at the data directory `data`.
pub(super) fn room(data: &Path) -> Result<Room, Error> {
    let names = match RealFileSystem.list(data) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Room::Free),
        names => names.map_err(|error| Error::file("list", data, error))?,
    };
    let has = |name: &str| names.iter().any(|other| other == name);
    Ok(match (has(SCRATCH), has(identity::FILE)) {
        (true, true) => Room::Filled,
        (true, false) => Room::Free,
        _ if names.iter().all(|name| name == "lost+found") => Room::Free,
        _ => Room::Taken,
    })
}

/// Writes shards and users into the free data directory of `config`. `shards` gets the engines,
/// and an empty directory. The caller then writes the identity, and calls [`finish`].
pub(super) fn fill(
    config: &Config,
    users: Option<&Document>,
    shards: impl FnOnce(&dyn Environment, &Path) -> Result<(), String>,
) -> Result<(), Error> {
    let data = &config.storage.data_dir;
    let scratch = data.join(SCRATCH);
    let failed = |error| Error::file("write", &scratch, error);
    RealFileSystem.create_dir_all(&scratch).map_err(failed)?;
    RealFileSystem.sync_dir(data).map_err(failed)?;
    // An earlier try may have been cut off.
    unused::clear(data)?;
    clear(&scratch).map_err(failed)?;
    match std::fs::remove_file(data.join(USERS)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(Error::file("remove", &data.join(USERS), error));
        }
        _ => {}
    }
    shards(&*open_environment(config)?, &scratch).map_err(Error::Storage)?;
    if let Some(users) = users {
        write_users(data, users)?;
    }
    clear(&scratch).map_err(failed)
}

/// Removes the mark from a directory that has its identity.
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
