//! Replaces hard links with copies, so that a flipped bit cannot reach both a node and its backup.
//!
//! The bytes are copied as they are stored, so an encrypted file keeps its key. They are read and
//! written explicitly, because `fs::copy` would share the blocks on file systems such as XFS.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use kvstore_storage::util::fs::{FileSystem as _, RealFileSystem, private};

/// The bytes between two syncs. Syncing more at once would stall the node's write-ahead log.
const CHUNK_BYTES: u64 = 2 << 20;

/// Durably gives every hard-linked file below `directory` its own blocks. Fails with `StorageFull`
/// unless `fits` admits the total size at first, and then each chunk. Performs blocking I/O.
pub fn unshare_files(directory: &Path, fits: &dyn Fn(u64) -> bool) -> io::Result<()> {
    let linked = linked_files(directory)?;
    let total = linked.iter().map(|(_, bytes)| bytes).sum();
    if total > 0 && !fits(total) {
        return Err(io::ErrorKind::StorageFull.into());
    }

    linked.iter().try_for_each(|(path, _)| unshare(path, fits))
}

/// Returns the files below `directory` that have another name, with their sizes.
fn linked_files(directory: &Path) -> io::Result<Vec<(PathBuf, u64)>> {
    let mut linked = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        if metadata.is_dir() && entry.file_name() != "lost+found" {
            linked.extend(linked_files(&entry.path())?);
        } else if metadata.is_file() && metadata.nlink() > 1 {
            linked.push((entry.path(), metadata.len()));
        }
    }
    Ok(linked)
}

fn unshare(path: &Path, fits: &dyn Fn(u64) -> bool) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    let source = File::open(path)?;
    let mut copy = private::create_file(&temporary)?;

    let mut chunk = Vec::new();
    while (&source).take(CHUNK_BYTES).read_to_end(&mut chunk)? > 0 {
        if !fits(chunk.len() as u64) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        copy.write_all(&chunk)?;
        copy.sync_data()?;
        chunk.clear();
    }

    fs::rename(&temporary, path)?;
    RealFileSystem.sync_dir(path.parent().expect("the file is in a directory"))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn links_are_copied_only_while_the_space_lasts() {
        let root = tempfile::tempdir().expect("a temporary directory");
        let original = root.path().join("1.sst");
        let directory = root.path().join("copy");
        let link = directory.join("1.sst");
        let content: Vec<u8> = (0..251).cycle().take(5 << 20).collect();
        fs::write(&original, &content).expect("written");
        fs::create_dir(&directory).expect("created");
        fs::hard_link(&original, &link).expect("linked");

        // The first check is of the total, and the others are of the three chunks.
        for admitted in 0..4 {
            let checks = Cell::new(0);
            let fits = |_| checks.replace(checks.get() + 1) < admitted;
            let error = unshare_files(&directory, &fits).expect_err("no space");
            assert_eq!(error.kind(), io::ErrorKind::StorageFull);
        }

        unshare_files(&directory, &|_| true).expect("copied");
        fs::write(&original, "changed").expect("written");
        assert!(fs::read(&link).expect("read") == content);
    }
}
