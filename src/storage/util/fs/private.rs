//! Creates files and directories that only their owner can access.
//!
//! The mode is part of the creating system call, so no other user can open the file in between.
//! Existing files and directories keep their modes, because an operator may have chosen them.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;

/// The mode of new files.
pub const FILE_MODE: u32 = 0o600;

/// The mode of new directories.
pub const DIRECTORY_MODE: u32 = 0o700;

/// Like [`OpenOptions::new`], but with [`FILE_MODE`].
pub fn options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.mode(FILE_MODE);
    options
}

/// Like [`File::create`], but with [`FILE_MODE`].
pub fn create_file(path: &Path) -> io::Result<File> {
    options().write(true).create(true).truncate(true).open(path)
}

/// Like [`std::fs::create_dir`], but with [`DIRECTORY_MODE`].
pub fn create_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(DIRECTORY_MODE).create(path)
}

/// Like [`std::fs::create_dir_all`], but with [`DIRECTORY_MODE`].
pub fn create_dir_all(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(path)
}
