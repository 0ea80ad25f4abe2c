//! A backup target in a local directory.
//!
//! Files are written to a staging directory, synced, and then renamed into place atomically.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use kvstore_core::error::{Error, Result};
use kvstore_storage::util::fs::{FileSystem as _, RealFileSystem, private};
use tempfile::TempDir;

use super::{Depth, LIST_BYTES_MAX, StoredFile};

/// Name prefix of staging directories. A prune removes those left by a crash.
const UNFINISHED: &str = ".unfinished-";

/// The number of random characters that follow [`UNFINISHED`] in the name of a staging directory.
const RANDOM_CHARACTERS: usize = 6;

/// Age after which a staging directory is considered abandoned.
const UNFINISHED_MAX: Duration = Duration::from_hours(24);

/// The root directory of a target.
#[derive(Debug, Clone)]
pub(super) struct Directory(PathBuf);

impl Directory {
    pub(super) fn new(text: &str) -> Self {
        // Use an absolute path, so that messages do not depend on the working directory.
        Self(std::path::absolute(text).unwrap_or_else(|_| text.into()))
    }

    pub(super) fn root(&self) -> &Path {
        &self.0
    }

    pub(super) fn show(&self, path: &str) -> String {
        self.0.join(path).display().to_string()
    }

    /// Returns the names of the target's top-level entries.
    pub(super) fn top(&self) -> Result<Vec<String>> {
        let entries = match fs::read_dir(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(|error| failed("list", &self.0, &error))?,
        };
        let name = |entry: io::Result<fs::DirEntry>| entry.ok()?.file_name().into_string().ok();
        Ok(entries.filter_map(name).collect())
    }

    pub(super) fn list(&self, under: &str, depth: Depth) -> Result<BTreeMap<String, StoredFile>> {
        let mut found = BTreeMap::new();
        let mut open = vec![under.to_owned()];
        while let Some(path) = open.pop() {
            let directory = self.0.join(&path);
            let entries = match fs::read_dir(&directory) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                // Another program's file may have the name of a parent folder, such as `points`.
                Err(error)
                    if error.kind() == io::ErrorKind::NotADirectory
                        && path.starts_with("points/") =>
                {
                    continue;
                }
                entries => entries.map_err(|error| failed("list", &directory, &error))?,
            };

            for entry in entries {
                let entry = entry.map_err(|error| failed("list", &directory, &error))?;
                let facts = match entry.metadata() {
                    // Another command removed the entry after the directory was listed.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                    facts => facts.map_err(|error| failed("read", &entry.path(), &error))?,
                };

                let Ok(name) = entry.file_name().into_string() else { continue };
                let path = format!("{path}/{name}");
                if facts.is_dir() && depth == Depth::Recursive {
                    open.push(path);
                } else if facts.is_file() {
                    let changed = facts.modified().unwrap_or(SystemTime::UNIX_EPOCH);
                    found.insert(path, StoredFile { bytes: facts.len(), changed });
                }
            }
        }
        Ok(found)
    }

    pub(super) fn read(&self, path: &str) -> Result<Option<Vec<u8>>> {
        let file = self.0.join(path);
        match kvstore_storage::util::fs::read_file(&RealFileSystem, &file, LIST_BYTES_MAX) {
            Ok(content) => Ok(Some(content)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(failed("read", &file, &error)),
        }
    }

    /// Reads at most the first `bytes` of a file. Returns nothing if the file is missing, or if it
    /// is not readable, as the files of another user may be.
    pub(super) fn read_head(&self, path: &str, bytes: u64) -> Result<Vec<u8>> {
        use io::ErrorKind::{NotFound, PermissionDenied};
        let (file, mut head) = (self.0.join(path), Vec::new());
        match fs::File::open(&file).and_then(|opened| opened.take(bytes).read_to_end(&mut head)) {
            Err(error) if !matches!(error.kind(), NotFound | PermissionDenied) => {
                Err(failed("read", &file, &error))
            }
            _ => Ok(head),
        }
    }

    pub(super) fn check_readable(&self, path: &str) -> Result<()> {
        let file = self.0.join(path);
        let read = fs::File::open(&file).and_then(|mut opened| opened.read_exact(&mut [0]));
        read.map_err(|error| failed("read", &file, &error))
    }

    pub(super) fn write(&self, path: &str, content: &[u8]) -> Result<()> {
        let workshop = self.staging_dir()?;
        let file = workshop.path().join("list");
        let write = || {
            let mut opened = private::create_file(&file)?;
            opened.write_all(content)?;
            opened.sync_all()
        };
        write().map_err(|error| failed("write", &file, &error))?;
        self.store(path, &file)
    }

    /// Creates or truncates a file in place. Unlike a staging directory, this needs no data block.
    pub(super) fn write_empty(&self, path: &str) -> Result<()> {
        let file = self.0.join(path);
        let parent = file.parent().expect("every path has a directory");
        let created = private::create_dir_all(parent).and_then(|()| private::create_file(&file));
        created.map(drop).map_err(|error| failed("write", &file, &error))
    }

    pub(super) fn staging_dir(&self) -> Result<TempDir> {
        let mut builder = super::private_temporary();
        builder.prefix(UNFINISHED).rand_bytes(RANDOM_CHARACTERS);
        let made = private::create_dir_all(&self.0).and_then(|()| builder.tempdir_in(&self.0));
        made.map_err(|error| failed("create a directory in", &self.0, &error))
    }

    pub(super) fn store(&self, path: &str, file: &Path) -> Result<()> {
        let to = self.0.join(path);
        let parent = to.parent().expect("every path has a directory");
        let mut made = Vec::new();
        let mut missing = Some(parent);
        while let Some(directory) = missing.filter(|directory| !directory.exists()) {
            made.push(directory);
            missing = directory.parent();
        }
        let store = || {
            private::create_dir_all(parent)?;
            fs::rename(file, &to)?;
            RealFileSystem.sync_dir(parent)?;
            let above = made.iter().filter_map(|directory| directory.parent());
            above.into_iter().try_for_each(|directory| RealFileSystem.sync_dir(directory))
        };
        store().map_err(|error| failed("write", &to, &error))
    }

    /// Makes the file at `path` readable at `to` through a symlink.
    pub(super) fn fetch(&self, path: &str, to: &Path) -> Result<()> {
        let from = self.0.join(path);
        let fetch = || {
            // Check that the file exists, because creating a dangling symlink would succeed.
            fs::metadata(&from)?;
            std::os::unix::fs::symlink(&from, to)
        };
        fetch().map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => super::is_missing(&self.show(path)),
            _ => failed("read", &from, &error),
        })
    }

    /// Removes files, ignoring those that do not exist.
    pub(super) fn remove(&self, paths: &[String]) -> Result<()> {
        for path in paths {
            let file = self.0.join(path);
            match fs::remove_file(&file) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(failed("remove", &file, &error));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Removes the `SHARD` and `NAME` directories of `backups/NAME/SHARD/FILE` if they are empty.
    pub(super) fn remove_empty_parents(&self, path: &str) {
        for parent in self.0.join(path).ancestors().skip(1).take(2) {
            let _ = fs::remove_dir(parent);
        }
    }

    /// Removes staging directories older than a day. This is best effort, so errors are ignored.
    pub(super) fn remove_abandoned_staging_dirs(&self) {
        for entry in fs::read_dir(&self.0).into_iter().flatten().flatten() {
            if is_abandoned_staging_dir(&entry).unwrap_or(false) {
                let _ = fs::remove_dir_all(entry.path());
            }
        }
    }
}

/// True if `entry` is an old directory that is named like a staging directory and contains only
/// staging files: `list`, `checkpoint`, `dump` or a number, each possibly with `.sealed`.
fn is_abandoned_staging_dir(entry: &fs::DirEntry) -> io::Result<bool> {
    let name = entry.file_name();
    let random = name.to_str().and_then(|name| name.strip_prefix(UNFINISHED)).unwrap_or_default();
    if random.len() != RANDOM_CHARACTERS || !random.bytes().all(|it| it.is_ascii_alphanumeric()) {
        return Ok(false);
    }
    let metadata = entry.metadata()?;
    let is_old = metadata.modified()?.elapsed().is_ok_and(|age| age > UNFINISHED_MAX);
    if !metadata.is_dir() || !is_old {
        return Ok(false);
    }
    for file in fs::read_dir(entry.path())? {
        let file = file?;
        let name = file.file_name();
        let name = name.to_string_lossy();
        let stem = name.strip_suffix(".sealed").unwrap_or(&name);
        let is_staged =
            matches!(stem, "list" | "checkpoint" | "dump") || stem.parse::<u64>().is_ok();
        if !file.file_type()?.is_file() || !is_staged {
            return Ok(false);
        }
    }
    Ok(true)
}

fn failed(operation: &'static str, path: &Path, error: &io::Error) -> Error {
    let message = format!("cannot {operation} {}: {}", path.display(), super::describe_io(error));
    Error::new(super::io_reason(error), message)
}
