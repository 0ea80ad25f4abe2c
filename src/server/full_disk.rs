//! Explains a startup that has failed on a full disk.
//!
//! By then the node has removed its leftovers, and has freed its log's preallocated space. The rest
//! of its files are either needed or kept for the operator, so the error lists the removable files.

use std::path::PathBuf;

use kvstore_backup::is_copy;
use kvstore_config::Config;
use kvstore_db::node::quarantined_paths;
use kvstore_storage::util::fs::{FileSystem as _, RealFileSystem};

use super::Error;

/// With less free space, a full disk is the probable cause of a storage error.
const STARTUP_BYTES: u64 = 1 << 20;

/// Maximum number of removable paths in the message.
const PATHS_SHOWN: usize = 5;

/// Adds a remedy to `error` if it is a storage error and the disk is full. Performs blocking I/O.
pub(super) fn explain(error: Error, config: &Config) -> Error {
    let data = &config.storage.data_dir;
    let is_full = RealFileSystem.space(data).is_ok_and(|space| space.available < STARTUP_BYTES);
    let cause = match error {
        Error::Storage(cause) if is_full => cause,
        Error::File { .. } if is_full => error.to_string(),
        other => return other,
    };

    let mut removable = quarantined_paths(&RealFileSystem, data);
    removable.extend(node_copies(config));
    let shown: Vec<_> =
        removable.iter().take(PATHS_SHOWN).map(|it| it.display().to_string()).collect();
    let own = if shown.is_empty() {
        "the node has no file that may be removed".to_owned()
    } else {
        format!("the node does not need {}", shown.join(", "))
    };

    Error::Storage(format!(
        "{cause}; free 1 MiB on the volume of {} by enlarging it or by removing other programs' files; {own}; never remove other files from the data directory",
        data.display()
    ))
}

fn node_copies(config: &Config) -> Vec<PathBuf> {
    let Some(directory) = &config.backup.dir else { return Vec::new() };
    let names = RealFileSystem.list(directory).unwrap_or_default();
    names.into_iter().map(|name| directory.join(name)).filter(|path| is_copy(path)).collect()
}
