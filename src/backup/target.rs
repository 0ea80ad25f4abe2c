//! Backup targets: a directory on the machine that runs the command, or an object store bucket.
//!
//! Paths within a target use `/` as the separator on every platform. Files are written atomically.
//!
//! With a key file, all files are encrypted and stored in the folder `encrypted-NAME`, where `NAME`
//! identifies the key. A target has either one key or none, so a forgotten option cannot mix
//! plaintext files with encrypted ones.

mod bucket;
mod directory;
mod fault;
mod google_metadata;
mod provider;
#[cfg(test)]
mod tests;
mod watchdog;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use kvstore_core::error::{Error, Reason, Result};
use kvstore_db::raft::ReserveGuard;
use kvstore_db::raft::blocking::blocking;
use kvstore_encryption::{FileCursor, scratch_file_system};
use kvstore_storage::util::fs::{File, FileSystem as _, RealFileSystem, private};
use kvstore_storage::util::time::Timestamp;
use tempfile::TempDir;

use self::bucket::Bucket;
use self::directory::Directory;
pub(crate) use self::fault::Fault;
pub(crate) use self::provider::Retries;
use super::cipher::{self, Key, contents_bytes};

/// Maximum manifest size. Larger manifests are corrupt.
const LIST_BYTES_MAX: u64 = 256 << 20;

/// The `strftime` format of generated backup names.
pub(super) const NAME_FORMAT: &str = "%Y-%m-%dT%H-%M-%SZ";

/// Name prefix of the folder with encrypted files.
const ENCRYPTED: &str = "encrypted-";

/// A directory or bucket that stores backups, optionally encrypted.
#[derive(Debug, Clone)]
pub struct BackupTarget {
    kind: Kind,
    key: Option<Key>,
    /// The path prefix of all files: empty, or ending in `/`.
    folder: String,
    /// `None` unless a node writes to the target.
    reserve: Option<ReserveGuard>,
}

#[derive(Debug, Clone)]
enum Kind {
    Directory(Directory),
    Bucket(Bucket),
}

/// Whether a listing includes the files of subdirectories.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Depth {
    Shallow,
    Recursive,
}

/// Metadata of a file in a target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct StoredFile {
    /// The plaintext size.
    pub(super) bytes: u64,
    /// The modification time, by the target's clock.
    pub(super) changed: SystemTime,
}

impl BackupTarget {
    /// Opens a target from a directory path or a bucket URL. With `key`, its files are encrypted.
    ///
    /// # Errors
    ///
    /// INVALID_REQUEST for an unsupported URL. FAILED_PRECONDITION if credentials are missing or
    /// rejected, or the existing backups use a different key.
    pub async fn open(text: &str, key: Option<Key>) -> Result<Self> {
        Self::open_with(text, key, Retries::Full).await
    }

    /// Like [`Self::open`], with a choice of `retries`.
    pub(super) async fn open_with(text: &str, key: Option<Key>, retries: Retries) -> Result<Self> {
        let kind = match text.split_once("://") {
            Some((scheme, rest)) => {
                let texts = std::env::vars_os().filter_map(|(name, value)| {
                    Some((name.into_string().ok()?, value.into_string().ok()?))
                });
                Kind::Bucket(Bucket::open(scheme, rest, texts, retries)?)
            }
            None => Kind::Directory(Directory::new(text)),
        };
        Self::with(kind, key).await
    }

    async fn with(kind: Kind, key: Option<Key>) -> Result<Self> {
        let there = match &kind {
            Kind::Directory(directory) => directory.top()?,
            Kind::Bucket(bucket) => bucket.top().await?,
        };
        let folder = key.as_ref().map(|key| format!("{ENCRYPTED}{}", key.name()));
        let is_encrypted = there.iter().any(|name| name.starts_with(ENCRYPTED));
        let is_plain = there.iter().any(|name| ["backups", "tables"].contains(&name.as_str()));
        let trouble = match &folder {
            None if is_encrypted => "are encrypted; pass their key with --key-file FILE",
            Some(folder) if is_encrypted && !there.contains(folder) => {
                "are encrypted by another key; pass that key's file, or use another target"
            }
            Some(_) if is_plain => "are not encrypted; omit the key file, or use another target",
            _ => {
                let folder = folder.map_or_else(String::new, |folder| format!("{folder}/"));
                return Ok(Self { kind, key, folder, reserve: None });
            }
        };
        let place = Self { kind, key: None, folder: String::new(), reserve: None };
        let message = format!("the backups in {} {trouble}", place.show(""));
        Err(Error::new(Reason::FailedPrecondition, message))
    }

    /// Returns an in-memory target.
    #[cfg(any(test, feature = "simulation"))]
    pub(super) async fn in_memory(
        store: Arc<object_store::memory::InMemory>,
        key: Option<Key>,
    ) -> Result<Self> {
        let bucket = Bucket::new("memory://b/x/".to_owned(), "x", store);
        Self::with(Kind::Bucket(bucket), key).await
    }

    /// Returns a view of the target's root, in which files are not encrypted.
    pub(super) fn without_key(&self) -> Self {
        Self { key: None, folder: String::new(), ..self.clone() }
    }

    /// Makes the target's local files respect a node's disk reserve.
    pub(super) fn guarded_by(self, reserve: Option<ReserveGuard>) -> Self {
        Self { reserve, ..self }
    }

    /// Fails with DISK_FULL if the staged `file` must not grow by `bytes`.
    pub(super) fn check_staging_space(&self, file: &Path, bytes: u64) -> Result<()> {
        let directory = file.parent().expect("a staged file is in a directory");
        let fits = self.reserve.as_ref().is_none_or(|it| it.admits_bulk(directory, bytes));
        if fits { Ok(()) } else { Err(reserve_error(file)) }
    }

    /// Formats a path within the target for display.
    pub fn show(&self, path: &str) -> String {
        // Show the root as the user gave it, without the encryption folder.
        let path = if path.is_empty() { String::new() } else { self.path(path) };
        match &self.kind {
            Kind::Directory(directory) => directory.show(&path),
            Kind::Bucket(bucket) => bucket.show(&path),
        }
    }

    fn path(&self, path: &str) -> String {
        format!("{}{path}", self.folder)
    }

    /// Lists the files below `under`; none if there is no such directory.
    pub(super) async fn list(&self, under: &str) -> Result<BTreeMap<String, StoredFile>> {
        self.list_to(under, Depth::Recursive).await
    }

    /// Like [`Self::list`], with a choice of `depth`.
    pub(super) async fn list_to(
        &self,
        under: &str,
        depth: Depth,
    ) -> Result<BTreeMap<String, StoredFile>> {
        let path = self.path(under);
        let found = match &self.kind {
            Kind::Directory(directory) => blocking(|| directory.list(&path, depth))?,
            Kind::Bucket(bucket) => bucket.list(&path, depth).await?,
        };
        let own = |(path, mut stored): (String, StoredFile)| {
            if self.key.is_some() {
                // A size that no encrypted file can have means corruption. Report the stored size
                // unchanged, so that later size checks fail.
                stored.bytes = contents_bytes(stored.bytes).unwrap_or(stored.bytes);
            }
            Some((path.strip_prefix(&self.folder)?.to_owned(), stored))
        };
        Ok(found.into_iter().filter_map(own).collect())
    }

    /// Reads a small file such as a manifest. Returns `None` if it does not exist.
    pub(super) async fn read(&self, path: &str) -> Result<Option<Vec<u8>>> {
        let at = self.path(path);
        let content = match &self.kind {
            Kind::Directory(directory) => blocking(|| directory.read(&at))?,
            Kind::Bucket(bucket) => bucket.read(&at).await?,
        };
        let (Some(key), Some(sealed)) = (&self.key, &content) else { return Ok(content) };
        let mut opened = Vec::new();
        key.open(path, &sealed[..], &mut opened).map_err(|error| self.damaged(path, &error))?;
        Ok(Some(opened))
    }

    /// True if the file is readable and starts with `magic`. In an encrypted target, checks for the
    /// magic number of encrypted files instead.
    pub(super) async fn has_magic(&self, path: &str, magic: &[u8]) -> Result<bool> {
        let magic = if self.key.is_some() { &cipher::MAGIC[..] } else { magic };
        let (path, bytes) = (self.path(path), magic.len() as u64);
        let head = match &self.kind {
            Kind::Directory(directory) => blocking(|| directory.read_head(&path, bytes))?,
            Kind::Bucket(bucket) => bucket.read_head(&path, bytes).await?,
        };
        Ok(head == magic)
    }

    /// Checks that a file, which must not be empty, can be read. Transfers only one byte.
    pub(super) async fn check_readable(&self, path: &str) -> Result<()> {
        let path = self.path(path);
        match &self.kind {
            Kind::Directory(directory) => blocking(|| directory.check_readable(&path)),
            Kind::Bucket(bucket) => bucket.check_readable(&path).await,
        }
    }

    /// Durably writes a small file such as a manifest.
    pub(super) async fn write(&self, path: &str, content: &[u8]) -> Result<()> {
        let mut content = content.to_vec();
        if let Some(key) = &self.key {
            let mut sealed = Vec::new();
            key.seal(path, &content[..], &mut sealed)
                .map_err(|error| self.unsealed(path, &error))?;
            content = sealed;
        }
        let path = self.path(path);
        match &self.kind {
            Kind::Directory(directory) => blocking(|| {
                let bytes = content.len() as u64;
                if self.reserve.as_ref().is_some_and(|it| !it.admits_small(directory.root(), bytes))
                {
                    return Err(reserve_error(directory.root()));
                }
                directory.write(&path, &content)
            }),
            Kind::Bucket(bucket) => bucket.write(&path, content).await,
        }
    }

    /// Creates or renews a file of which only the name and the modification time are ever read.
    /// This usually succeeds on a full disk too.
    pub(super) async fn touch(&self, path: &str) -> Result<()> {
        match (self.write(path, b"").await, &self.kind) {
            (Err(error), Kind::Directory(directory)) if error.reason() == Reason::DiskFull => {
                blocking(|| directory.write_empty(&self.path(path)))
            }
            (result, _) => result,
        }
    }

    /// Creates a staging directory for unfinished files. It is deleted when dropped.
    pub(super) fn staging_dir(&self) -> Result<TempDir> {
        match &self.kind {
            Kind::Directory(directory) => directory.staging_dir(),
            Kind::Bucket(_) => scratch(),
        }
    }

    /// Creates a file in a staging directory, which [`scratch_file_system`] can read.
    pub(super) fn create_staged(&self, file: &Path) -> io::Result<Arc<dyn File>> {
        let is_stored_as_is = self.key.is_none() && matches!(self.kind, Kind::Directory(_));
        if is_stored_as_is { RealFileSystem.create(file) } else { create_scratch(file) }
    }

    /// Moves a complete, synced file from a staging directory to `path`.
    pub(super) async fn store(&self, path: &str, file: &Path) -> Result<()> {
        if let Some(key) = &self.key {
            let sealed = file.with_extension("sealed");
            self.check_staging_space(&sealed, file.metadata().map_or(0, |it| it.len()))?;

            let seal = || {
                let to = private::create_file(&sealed)?;
                key.seal(path, read_scratch(file)?, &to)?;
                to.sync_all()?;
                std::fs::rename(&sealed, file)
            };
            blocking(seal).map_err(|error| self.unsealed(path, &error))?;
        }
        let path = self.path(path);
        match &self.kind {
            Kind::Directory(directory) => blocking(|| directory.store(&path, file)),
            Kind::Bucket(bucket) => {
                bucket.store(&path, file).await?;
                // Remove the file now to free its space. If that fails, the file is removed later
                // with the staging directory.
                let _ = std::fs::remove_file(file);
                Ok(())
            }
        }
    }

    /// Makes the file at `path` readable at `to` through [`scratch_file_system`], possibly as a
    /// symlink.
    pub(super) async fn fetch(&self, path: &str, to: &Path) -> Result<()> {
        let sealed = to.with_extension("sealed");
        let fetched = if self.key.is_some() { sealed.as_path() } else { to };
        let at = self.path(path);
        match &self.kind {
            Kind::Directory(directory) => directory.fetch(&at, fetched)?,
            Kind::Bucket(bucket) => bucket.fetch(&at, fetched).await?,
        }
        let Some(key) = &self.key else { return Ok(()) };
        let open = || {
            key.open(path, read_scratch(&sealed)?, FileCursor::new(create_scratch(to)?))?;
            std::fs::remove_file(&sealed)
        };
        blocking(open).map_err(|error| self.damaged(path, &error))
    }

    /// Removes files, ignoring those that do not exist.
    pub(super) async fn remove(&self, paths: impl IntoIterator<Item = &String>) -> Result<()> {
        let paths: Vec<_> = paths.into_iter().map(|path| self.path(path)).collect();
        match &self.kind {
            Kind::Directory(directory) => blocking(|| directory.remove(&paths)),
            Kind::Bucket(bucket) => bucket.remove(&paths).await,
        }
    }

    /// Like [`Self::remove`], but skips and returns the files that a bucket's retention policy protects.
    pub(super) async fn remove_unlocked(&self, paths: &[String]) -> Result<BTreeSet<String>> {
        let Kind::Bucket(bucket) = &self.kind else {
            return self.remove(paths).await.map(|()| BTreeSet::new());
        };

        let stored: Vec<_> = paths.iter().map(|path| self.path(path)).collect();
        let locked = bucket.remove_unlocked(&stored).await?;
        Ok(paths.iter().filter(|path| locked.contains(&self.path(path))).cloned().collect())
    }

    /// Removes the backup directories that became empty when the files `removed` were deleted, and
    /// the temporary files of crashed commands. No backup may be running.
    pub(super) fn tidy(&self, removed: &[String]) {
        let Kind::Directory(directory) = &self.kind else { return };
        blocking(|| {
            for path in removed.iter().filter(|path| path.starts_with("backups/")) {
                directory.remove_empty_parents(&self.path(path));
            }
            directory.remove_abandoned_staging_dirs();
        });
    }

    fn damaged(&self, path: &str, error: &io::Error) -> Error {
        let is_damage = error.kind() == io::ErrorKind::InvalidData;
        let reason = if is_damage { Reason::Corruption } else { Reason::FailedPrecondition };
        Error::new(reason, format!("{} cannot be decrypted: {error}", self.show(path)))
    }

    fn unsealed(&self, path: &str, error: &io::Error) -> Error {
        let message = format!("{} cannot be encrypted: {error}", self.show(path));
        Error::new(io_reason(error), message)
    }
}

/// Returns a builder for temporary directories that only their owner can access.
fn private_temporary() -> tempfile::Builder<'static, 'static> {
    let mut builder = tempfile::Builder::new();
    builder.permissions(Permissions::from_mode(private::DIRECTORY_MODE));
    builder
}

/// Creates a local temporary directory.
pub(super) fn scratch() -> Result<TempDir> {
    private_temporary().tempdir().map_err(|error| {
        let message = format!(
            "cannot create a directory in {}: {error}; set TMPDIR to another directory",
            std::env::temp_dir().display()
        );
        Error::new(Reason::FailedPrecondition, message)
    })
}

/// Creates an encrypted temporary file. The exception is a dump of the sled or memory engine, which
/// support no encryption and read the file directly.
fn create_scratch(file: &Path) -> io::Result<Arc<dyn File>> {
    if file.ends_with("dump") {
        RealFileSystem.create(file)
    } else {
        scratch_file_system().create(file)
    }
}

fn read_scratch(file: &Path) -> io::Result<FileCursor> {
    scratch_file_system().open(file).map(FileCursor::new)
}

/// Returns the reason with which a failed file operation is reported.
pub(super) fn io_reason(error: &io::Error) -> Reason {
    let is_full = matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
    if is_full { Reason::DiskFull } else { Reason::FailedPrecondition }
}

/// Describes a failed write. A read-only file system usually means that the node is sandboxed.
pub(super) fn describe_io(error: &io::Error) -> String {
    if error.kind() != io::ErrorKind::ReadOnlyFilesystem {
        return error.to_string();
    }
    format!(
        "{error}; under systemd, add the backup directory to ReadWritePaths= with `systemctl edit kvstore`, and in a container, mount a volume there"
    )
}

fn reserve_error(path: &Path) -> Error {
    let message = format!(
        "cannot write to {}, because the backup would use the disk space that the node needs for writes (see kvstore.storage.disk-free-min); free disk space, or set kvstore.backup.url to another volume",
        path.display()
    );
    Error::new(Reason::DiskFull, message)
}

fn is_missing(shown: &str) -> Error {
    Error::new(Reason::Corruption, format!("{shown} is missing"))
}

/// True if `name` is a valid file or backup name: 1 to 64 ASCII letters, digits, dots, underscores
/// or hyphens, with no leading dot.
pub(super) fn is_name(name: &str) -> bool {
    let legal = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    (1..=64).contains(&name.len()) && !name.starts_with('.') && name.bytes().all(legal)
}

pub(super) fn check_name(name: &str) -> Result<()> {
    if is_name(name) {
        return Ok(());
    }
    let message = format!(
        "the backup name {name:?} is not allowed; use 1 to 64 of A-Z a-z 0-9 . _ - and no leading dot"
    );
    Err(Error::new(Reason::InvalidRequest, message))
}

/// Returns an unused name from the time, such as `2026-12-20T15-04-05Z`. Adds a numeric suffix for
/// further backups in the same second.
pub(super) fn free_name(now: Timestamp, is_taken: impl Fn(&str) -> bool) -> String {
    let millis = i64::try_from(now.as_millis()).unwrap_or(i64::MAX);
    let time = jiff::Timestamp::from_millisecond(millis).unwrap_or(jiff::Timestamp::MAX);
    let time = time.strftime(NAME_FORMAT).to_string();
    let numbered = (2_u32..).map(|number| format!("{time}-{number}"));
    let mut names = std::iter::once(time.clone()).chain(numbered);
    names.find(|name| !is_taken(name)).unwrap_or(time)
}
