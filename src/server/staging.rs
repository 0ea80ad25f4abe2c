//! Clears the staging directories under `snapshots/` when a node starts.
//!
//! They hold checkpoints for snapshot transfers and backups, which are useless after a restart.
//! Only entries with the names that a node generates are removed, because `snapshots` is a natural
//! place for operators to keep files of their own.

use std::io;
use std::path::Path;

use kvstore_db::raft::files::remove_files;
use kvstore_storage::util::fs::FileSystem;
use uuid::Uuid;

/// Creates `directory` if it is missing, and removes the checkpoints in it.
pub(super) fn reset(fs: &dyn FileSystem, directory: &Path) -> io::Result<()> {
    fs.create_dir_all(directory)?;
    for name in fs.list(directory)?.iter().filter(|name| is_checkpoint(name)) {
        match remove_files(fs, &directory.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => {}
            removed => removed?,
        }
    }
    Ok(())
}

/// True if the name has the form `GROUP-REPLICA` (a checkpoint for a snapshot transfer) or
/// `RUN-SHARD` (a checkpoint for a backup).
fn is_checkpoint(name: &str) -> bool {
    let is_number = |text: &str| text.parse::<u64>().is_ok_and(|it| it.to_string() == text);
    name.rsplit_once('-').is_some_and(|(first, second)| {
        is_number(second) && (is_number(first) || Uuid::try_parse(first).is_ok())
    })
}

#[cfg(test)]
mod tests {
    use kvstore_storage::util::fs::RealFileSystem;

    use super::*;

    #[test]
    fn only_checkpoints_are_removed() {
        let root = tempfile::tempdir().expect("a temporary directory");
        for name in ["3-57", &format!("{}-16", Uuid::new_v4()), "monday", "2026-01"] {
            std::fs::create_dir(root.path().join(name)).expect("creates");
            std::fs::write(root.path().join(name).join("checkpoint"), "").expect("writes");
        }
        std::fs::write(root.path().join("1-2"), "").expect("writes");
        reset(&RealFileSystem, root.path()).expect("clears");
        assert_eq!(RealFileSystem.list(root.path()).expect("lists"), ["1-2", "2026-01", "monday"]);
    }
}
