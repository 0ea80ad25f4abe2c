//! Converts stale files to the active key, which enables, rotates or disables encryption.
//!
//! Each file is copied to a temporary file, synced, and renamed over the original. A crash leaves
//! either version, and both have the same content. The progress is derived from the headers, so a
//! restart resumes the conversion.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kvstore_storage::util::fs::{File, FileSystem, is_out_of_handles};

use crate::fs::{EncryptedFileSystem, StaleFile};
use crate::inventory::Inventory;

/// The name of an unfinished copy.
pub(crate) const TEMPORARY: &str = "converting.tmp";

/// The bytes that one step copies and syncs. A larger sync would delay the syncs of the log.
const STEP_BYTES: u64 = 1 << 20;

/// The number of consecutive scans that must find no stale file. One scan can miss a directory
/// that is being renamed.
const CLEAN_SCANS: u32 = 2;

/// A conversion, which runs in steps so that the caller can limit its rate.
#[derive(Debug)]
pub struct Converter {
    fs: Arc<EncryptedFileSystem>,
    roots: Vec<PathBuf>,
    free_bytes_min: u64,
    queue: Vec<PathBuf>,
    copy: Option<FileCopy>,
    clean_scans: u32,
    /// A failed sync must not be retried, so it stops the conversion until a restart.
    sync_failure: Option<String>,
}

#[derive(Debug)]
struct FileCopy {
    path: PathBuf,
    source: Arc<StaleFile>,
    target: Arc<dyn File>,
    offset: u64,
    size: u64,
}

impl Converter {
    /// Prepares to convert the files and directories `roots`, while leaving `free_bytes_min` free.
    /// It takes a new file system, because it must track every handle.
    pub fn new(fs: EncryptedFileSystem, roots: Vec<PathBuf>, free_bytes_min: u64) -> Self {
        fs.set_converting(true);
        Self {
            fs: Arc::new(fs),
            roots,
            free_bytes_min,
            queue: Vec::new(),
            copy: None,
            clean_scans: 0,
            sync_failure: None,
        }
    }

    /// Returns the file system through which all users of the files must go.
    pub const fn fs(&self) -> &Arc<EncryptedFileSystem> {
        &self.fs
    }

    /// Runs a step, and returns the bytes that it copied, or `None` once all files durably have the
    /// active key. After an error, the next steps convert the other files, and then retry.
    ///
    /// The logs and engines must have been opened first, because their recovery truncates files.
    pub fn step(&mut self) -> io::Result<Option<u64>> {
        if let Some(cause) = &self.sync_failure {
            return Err(io::Error::other(format!("a sync failed: {cause}; restart the node")));
        }
        if self.clean_scans == CLEAN_SCANS {
            self.fs.set_converting(false);
            return Ok(None);
        }

        let (path, copied) = if let Some(copy) = self.copy.take() {
            (copy.path.clone(), self.advance(copy))
        } else if let Some(path) = self.queue.pop() {
            let begun = self.begin(&path);
            (path, begun.map(|()| 0))
        } else {
            return self.scan().map(|()| Some(0));
        };

        copied.map(Some).or_else(|error| {
            // If this fails, the next copy or scan removes the file.
            let _ = self.fs.remove(&self.temporary_for(&path));
            if error.kind() == io::ErrorKind::NotFound {
                return Ok(Some(0));
            }
            Err(io::Error::new(error.kind(), format!("cannot convert {}: {error}", path.display())))
        })
    }

    fn scan(&mut self) -> io::Result<()> {
        for root in &self.roots {
            self.remove_leftover(&root.join(TEMPORARY))?;
            self.remove_leftover(&root.with_file_name(TEMPORARY))?;
        }

        let inventory = Inventory::scan(self.fs.stored(), &self.roots);
        let stale = inventory.files.iter().filter(|file| file.key != self.fs.keyring().active());
        self.queue = stale.map(|file| file.path.clone()).collect();
        if !self.queue.is_empty() || inventory.error.is_some() {
            self.clean_scans = 0;
            return inventory.error.map_or(Ok(()), Err);
        }

        self.check_sync(inventory.make_durable(self.fs.stored()))?;
        self.clean_scans += 1;
        Ok(())
    }

    fn begin(&mut self, path: &Path) -> io::Result<()> {
        let Some(source) = self.fs.open_stale(path)? else { return Ok(()) };
        let size = source.size()?;
        let temporary = self.temporary_for(path);
        self.remove_leftover(&temporary)?;

        self.check_space(&temporary, size)?;

        let target = self.fs.create(&temporary)?;
        self.copy = Some(FileCopy { path: path.to_owned(), source, target, offset: 0, size });
        Ok(())
    }

    fn advance(&mut self, mut copy: FileCopy) -> io::Result<u64> {
        // Check again, because clients may have used the space since the copy began.
        let temporary = self.temporary_for(&copy.path);
        self.check_space(&temporary, copy.size - copy.offset)?;

        let count = STEP_BYTES.min(copy.size - copy.offset);
        let mut buffer = vec![0; usize::try_from(count).expect("a step is small")];
        copy.source.read_exact_at(&mut buffer, copy.offset)?;
        copy.target.write_at(&buffer, copy.offset)?;
        copy.target.sync_data()?;

        copy.offset += count;
        if copy.offset < copy.size {
            self.copy = Some(copy);
            return Ok(count);
        }

        if self.fs.replace_stale(&copy.path, &copy.source, &temporary)? {
            self.check_sync(self.fs.sync_dir(parent(&copy.path)))?;
        } else {
            self.fs.remove(&temporary)?;
        }
        Ok(count)
    }

    fn check_space(&self, temporary: &Path, bytes: u64) -> io::Result<()> {
        let available = self.fs.space(parent(temporary))?.available;
        let needed = bytes.saturating_add(self.free_bytes_min);
        if available < needed {
            let message = format!("{needed} bytes must be free, but only {available} are");
            return Err(io::Error::new(io::ErrorKind::StorageFull, message));
        }
        Ok(())
    }

    /// Returns the path of the unfinished copy of `path`. It is directly within the root, because
    /// each root may be a separate volume, and deeper directories are removed at any time.
    fn temporary_for(&self, path: &Path) -> PathBuf {
        let root = self.roots.iter().find(|root| parent(path).starts_with(root));
        root.map_or(parent(path), PathBuf::as_path).join(TEMPORARY)
    }

    fn remove_leftover(&self, path: &Path) -> io::Result<()> {
        use io::ErrorKind::{NotADirectory, NotFound};
        match self.fs.remove(path) {
            Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(()),
            removed => removed,
        }
    }

    fn check_sync(&mut self, synced: io::Result<()>) -> io::Result<()> {
        synced.inspect_err(|error| {
            let was_attempted =
                error.kind() != io::ErrorKind::NotFound && !is_out_of_handles(error);
            self.sync_failure = was_attempted.then(|| error.to_string());
        })
    }
}

fn parent(path: &Path) -> &Path {
    path.parent().expect("a file is in a directory")
}
