//! Measures and removes snapshot directories, which have no subdirectories and are useless after a
//! restart.

use std::io;
use std::path::Path;

use kvstore_storage::util::fs::FileSystem;

/// Returns the total size of the files in `directory`.
pub fn directory_bytes(fs: &dyn FileSystem, directory: &Path) -> io::Result<u64> {
    fs.list(directory)?.into_iter().map(|name| fs.open(&directory.join(name))?.size()).sum()
}

/// Removes `directory` and its files. Succeeds if the directory does not exist.
pub fn remove_files(fs: &dyn FileSystem, directory: &Path) -> io::Result<()> {
    let names = match fs.list(directory) {
        Ok(names) => names,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    for name in names {
        fs.remove(&directory.join(name))?;
    }
    fs.remove_dir(directory)
}
