//! The manifest: a log of version edits, as in LevelDB. It records the tables in each level and the
//! flush point, and makes each change to the tree atomic, even across a crash.
//!
//! | module | purpose |
//! |---|---|
//! | [`record`] | the file format, and detection of corruption and torn tails |
//! | [`edit`] | the encoding of an edit |
//! | [`recovery`] | reading and validating a manifest, and finding orphans |
//!
//! # Files
//!
//! `NNNNNN.manifest` contains a snapshot of the tree, followed by edits. `CURRENT` identifies the
//! live manifest, and contains `NNNNNN.manifest`, a space, the xxh3-64 of that name as 16
//! hexadecimal digits, and a newline. The manifest is rolled over when it has grown to four times
//! the size of its snapshot. On a write-once (encrypting) file system, it is also rolled over by the
//! first commit after it was opened.
//!
//! # Ordering
//!
//! * **Commit**: the caller has synced the new tables. The manifest syncs their directory entries
//!   and preallocates space, then writes and syncs the edit, which is the commit point. Only then
//!   do readers see the new version, and may obsolete files be deleted.
//! * **Rollover**: the new manifest is written and synced, the directory is synced, and `CURRENT`
//!   is replaced. The new snapshot includes the edit being committed, so this is atomic too.
//! * **Opening**: the edits that were read are rewritten and synced before anything relies on them,
//!   because a killed process may have left an edit only in the page cache. If files were deleted
//!   because of that edit and a power loss then undid it, their data would be lost. Orphans
//!   (unreferenced files) are kept until log replay has confirmed that the manifest is not an
//!   outdated copy.
//!
//! # Failures
//!
//! A full disk is detected during preallocation, before anything is written, so [`Error::DiskFull`]
//! means that the commit had no effect. The same holds for [`Error::NoHandles`], when no file
//! descriptor is available to sync the directory. If a new manifest cannot be created, the old one
//! keeps growing, if it is appendable, until a later attempt succeeds. After any other failure it
//! is unknown whether the edit is durable, so all further commits fail with [`Error::Poisoned`],
//! and the tables of both the old and the new version must be kept.

mod edit;
#[cfg(any(test, feature = "testing"))]
pub(super) mod fuzzing;
mod record;
mod recovery;
#[cfg(test)]
mod tests;

use std::io;
use std::path::Path;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

pub(super) use self::edit::{decode as decode_edit, encode as encode_edit};
use self::record::{HEADER_BYTES, Header, MARK_BYTES, RESERVE_BYTES, encode_header, put};
pub(super) use self::recovery::find;
use super::files::{FileNumber, TableDirectory};
use super::shared::{classify_resource_error, is_safe_to_retry};
use super::version::{Version, VersionEdit};
use crate::engine::{Error, Result};
use crate::util::fs::{File, Operation, is_disk_full, replace_file};

/// Name of the file that names the manifest in use.
pub(super) const CURRENT: &str = "CURRENT";

/// Minimum size at which the manifest is rolled over, that is, replaced by a new file with a
/// snapshot of the current tree. Small in tests, so that they exercise the rollover.
const REWRITE_BYTES_MIN: u64 = if cfg!(test) { 1 << 10 } else { 64 << 10 };

/// A new manifest file is started when the current file grows to this many times the size of its
/// initial snapshot.
const REWRITE_FACTOR: u64 = 4;

/// Maximum number of tables per snapshot record.
const SNAPSHOT_TABLES: usize = 1_000;

/// The manifest of an open engine, and its current version.
#[derive(Debug)]
pub(crate) struct Manifest {
    directory: Arc<TableDirectory>,
    version: Arc<Version>,
    current: CurrentFile,
    rewrite_bytes_min: u64,
    /// The fatal error after which the manifest rejects all commits, if any.
    poison: Option<String>,
}

/// The live manifest file.
#[derive(Debug)]
struct CurrentFile {
    file: Arc<dyn File>,
    number: FileNumber,
    snapshot_end: u64,
    /// The offset of the next record.
    end: u64,
    /// The end of the preallocated space.
    reserved: u64,
    /// False for a reopened file on a write-once file system.
    is_appendable: bool,
}

impl Manifest {
    /// Writes the first manifest of a directory. `version` is empty for a new engine. When
    /// installing a checkpoint, its tables must already be in the directory and synced.
    pub(crate) fn create(directory: &Arc<TableDirectory>, version: &Version) -> Result<Self> {
        let snapshot = version.snapshot();
        let (version, _) =
            Version::default().apply(&snapshot, directory).expect("a version's snapshot is valid");
        if let Some(number) = version.tables().map(|(_, table)| table.number()).max() {
            directory.skip(number);
        }
        let current = CurrentFile::create(directory, &version)?;
        current.switch(directory)?;
        Ok(Self::new(directory, version, current))
    }

    fn new(directory: &Arc<TableDirectory>, version: Version, current: CurrentFile) -> Self {
        Self {
            directory: Arc::clone(directory),
            version: Arc::new(version),
            current,
            rewrite_bytes_min: REWRITE_BYTES_MIN,
            poison: None,
        }
    }

    /// The version as of the last commit.
    pub(crate) const fn version(&self) -> &Arc<Version> {
        &self.version
    }

    /// Returns the fatal error after which the manifest rejects all commits, if any.
    pub(crate) fn poison(&self) -> Option<&str> {
        self.poison.as_deref()
    }

    /// Durably commits `edit` and returns the new version. Added tables must already be synced;
    /// this function syncs their directory entries. The commit had no effect if it fails with
    /// [`Error::DiskFull`], [`Error::NoHandles`] or [`Error::Invalid`] (an inconsistent edit).
    pub(crate) fn commit(&mut self, edit: &VersionEdit) -> Result<Arc<Version>> {
        if let Some(cause) = &self.poison {
            return Err(Error::Poisoned { cause: cause.clone() });
        }
        let (version, removed) = self.version.apply(edit, &self.directory).map_err(|why| {
            let path = self.directory.path().display();
            Error::Invalid(format!("invalid version edit for the tree in {path}: {why}"))
        })?;
        if let Err(error) = self.write(&version, edit) {
            if !is_safe_to_retry(&error) {
                self.poison = Some(error.to_string());
            }
            return Err(error);
        }
        self.version = Arc::new(version);
        // Mark tables obsolete only after the commit has succeeded, because that allows their
        // deletion.
        for table in removed {
            table.set_obsolete();
        }
        Ok(Arc::clone(&self.version))
    }

    fn write(&mut self, version: &Version, edit: &VersionEdit) -> Result<()> {
        if self.is_large() || !self.current.is_appendable {
            let next = CurrentFile::create(&self.directory, version);
            match next.and_then(|next| self.switch(next)) {
                // The rollover failed without side effects, so try appending the edit to the old
                // manifest.
                Err(error) if is_safe_to_retry(&error) && self.current.is_appendable => {}
                switched => return switched,
            }
        }
        if edit.has_new_tables() {
            self.directory.sync()?;
        }
        let path = self.directory.path().join(self.current.number.manifest_name());
        self.current.append(&path, edit)?;
        if let Err(error) = self.current.mark(&path) {
            // The edit is durable, so this commit succeeded, but further commits must be rejected.
            self.poison = Some(error.to_string());
        }
        Ok(())
    }

    fn is_large(&self) -> bool {
        let large = self.current.snapshot_end * REWRITE_FACTOR;
        self.current.end > large.max(self.rewrite_bytes_min)
    }

    /// Switches to the manifest `next`, and deletes the old one.
    fn switch(&mut self, next: CurrentFile) -> Result<()> {
        next.switch(&self.directory).inspect_err(|error| {
            if is_safe_to_retry(error) {
                let _ = self.directory.remove(&next.number.manifest_name());
            }
        })?;
        let last = std::mem::replace(&mut self.current, next);
        // If this fails, the next opening removes the file as an orphan.
        let _ = self.directory.remove(&last.number.manifest_name());
        Ok(())
    }
}

impl CurrentFile {
    /// Writes and syncs a new manifest with a snapshot of `version`, without making it live. On
    /// error, tries to delete the file.
    fn create(directory: &TableDirectory, version: &Version) -> Result<Self> {
        let (number, _) = directory.allocate();
        let name = number.manifest_name();
        let created = Self::create_file(directory, number, &directory.path().join(&name), version);
        if created.is_err() {
            let _ = directory.remove(&name);
        }
        created
    }

    fn create_file(
        directory: &TableDirectory,
        number: FileNumber,
        path: &Path,
        version: &Version,
    ) -> Result<Self> {
        let bytes = encode_snapshot(number, version, directory.engine());
        let failed = |operation| move |error| write_error(operation, path, error);
        let file = directory.fs().create(path).map_err(failed(Operation::Create))?;
        let reserved = (bytes.len() as u64).next_multiple_of(RESERVE_BYTES);
        file.allocate(reserved).map_err(failed(Operation::Allocate))?;
        file.write_at(&bytes, 0).map_err(failed(Operation::Write))?;
        file.sync_data().map_err(failed(Operation::Sync))?;
        let end = bytes.len() as u64;
        Ok(Self { file, number, snapshot_end: end, end, reserved, is_appendable: true })
    }

    /// Makes this manifest live by replacing `CURRENT`.
    fn switch(&self, directory: &TableDirectory) -> Result<()> {
        // The directory entries of the manifest and of new tables must be durable before `CURRENT`
        // is.
        directory.sync()?;
        let text = current_text(self.number);
        replace_file(directory.fs(), directory.path(), CURRENT, text.as_bytes())
            .map_err(|error| write_error(Operation::Rename, &directory.path().join(CURRENT), error))
    }

    fn append(&mut self, path: &Path, edit: &VersionEdit) -> Result<()> {
        let mut body = Vec::new();
        edit::encode(edit, &mut body);
        let mut bytes = Vec::new();
        put(&mut bytes, self.number, self.end, &body);
        let end = self.end + bytes.len() as u64;
        self.reserve(path, end + MARK_BYTES as u64)?;
        self.file
            .write_at(&bytes, self.end)
            .map_err(|error| Error::io(Operation::Write, path, error))?;
        self.file.sync_data().map_err(|error| Error::io(Operation::Sync, path, error))?;
        self.end = end;
        Ok(())
    }

    /// Appends an empty record (a sync mark). If recovery finds this record, all earlier records
    /// are known to have been synced.
    fn mark(&mut self, path: &Path) -> Result<()> {
        let mut bytes = Vec::new();
        put(&mut bytes, self.number, self.end, &[]);
        self.file
            .write_at(&bytes, self.end)
            .map_err(|error| Error::io(Operation::Write, path, error))?;
        self.end += bytes.len() as u64;
        Ok(())
    }

    fn reserve(&mut self, path: &Path, end: u64) -> Result<()> {
        if end > self.reserved {
            let reserved = end.next_multiple_of(RESERVE_BYTES);
            self.file
                .allocate(reserved)
                .map_err(|error| write_error(Operation::Allocate, path, error))?;
            self.reserved = reserved;
        }
        Ok(())
    }
}

/// Encodes a complete manifest file that contains only a snapshot of `version`.
fn encode_snapshot(number: FileNumber, version: &Version, engine: u16) -> Vec<u8> {
    let mut bytes = vec![0; HEADER_BYTES];
    let VersionEdit { added, flushed, .. } = version.snapshot();
    let mut record = |edit: &VersionEdit| {
        let mut body = Vec::new();
        edit::encode(edit, &mut body);
        put(&mut bytes, number, 0, &body);
    };
    record(&VersionEdit { flushed, ..VersionEdit::default() });
    for added in added.chunks(SNAPSHOT_TABLES) {
        record(&VersionEdit { added: added.to_vec(), ..VersionEdit::default() });
    }
    let snapshot_end = bytes.len() as u64;
    let made_steps = u16::try_from(snapshot_end.div_ceil(RESERVE_BYTES)).unwrap_or(u16::MAX);
    let header = encode_header(number, Header { engine, initial_steps: made_steps, snapshot_end });
    bytes[..HEADER_BYTES].copy_from_slice(&header);
    bytes
}

/// Returns the content of `CURRENT`.
fn current_text(number: FileNumber) -> String {
    let name = number.manifest_name();
    format!("{name} {:016x}\n", xxh3_64(name.as_bytes()))
}

fn write_error(operation: Operation, path: &Path, error: io::Error) -> Error {
    if is_disk_full(&error) {
        return Error::DiskFull { path: path.to_owned() };
    }
    classify_resource_error(Error::io(operation, path, error))
}
