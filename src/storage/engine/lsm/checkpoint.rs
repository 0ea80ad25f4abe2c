//! Checkpoints: a copy of an engine in a separate directory. Tables are immutable, so the copy
//! shares them through hard links.
//!
//! | file | contents |
//! |---|---|
//! | `NNNNNN.sst` | the tables |
//! | `checkpoint` | the level of each table, the last seqno and the clock |
//!
//! | file `checkpoint` | bytes | |
//! |---|---|---|
//! | magic | 8 | `kvLSMchk` |
//! | version | 4 | 1, little-endian |
//! | tree | * | a version edit that builds the tree from an empty version |
//! | checksum | 4 | CRC-32C of all preceding bytes, little-endian |
//!
//! The `checkpoint` file is written last, under a temporary name, then synced and renamed, so its
//! presence means that the checkpoint is complete. The manifest format is not used because recovery
//! truncates a torn manifest, whereas a torn checkpoint must be rejected.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::cache::BlockCache;
use super::files::TableDirectory;
use super::inspect::ClosedEngine;
use super::manifest::{decode_edit, encode_edit};
use super::open_files::OpenFiles;
use super::settings::OPEN_FILES_MAX;
use super::shared::{classify_resource_error, create_directory, sync_directory};
use super::table::{Table, TableUid};
use super::version::{Version, VersionEdit};
use crate::engine::{Error, Result};
use crate::util::fs::{FileSystem, Operation, read_file, replace_file};
use crate::wal::Position;

pub(in crate::engine) const FILE_NAME: &str = "checkpoint";
const MAGIC: &[u8; 8] = b"kvLSMchk";
const VERSION: u32 = 1;

/// Limits the allocation that a corrupt file size can cause.
const BYTES_MAX: u64 = 1 << 30;

/// Buffer size for copying a table that cannot be hard-linked.
const COPY_BYTES: usize = 1 << 20;

/// Durably writes a checkpoint of `version` to `directory`. The caller must keep the tables from
/// being deleted in the meantime. `fits` must admit each chunk of a table that is copied.
pub(super) fn write(
    fs: &dyn FileSystem,
    directory: &Path,
    from: &TableDirectory,
    version: &Version,
    fits: &dyn Fn(u64) -> bool,
) -> Result<()> {
    prepare(fs, directory)?;
    let mut tree = version.snapshot();
    for table in &tree.added {
        let name = table.number.table_name();
        link_or_copy(fs, &from.table_path(table.number), &directory.join(name), fits)?;
    }
    // Clear the WAL position, because the checkpoint may be installed on a node with a different
    // WAL.
    if let Some(flushed) = &mut tree.flushed {
        flushed.log = Position::BEGINNING;
    }
    // Sync the tables' directory entries first, because the `checkpoint` file refers to them.
    sync_directory(fs, directory)?;
    replace_file(fs, directory, FILE_NAME, &encode(&tree))
        .map_err(|error| failed(Operation::Write, &directory.join(FILE_NAME), error))
}

/// Reads the checkpoint in `directory` and verifies all of its tables.
pub(super) fn read(fs: &Arc<dyn FileSystem>, directory: &Path) -> Result<VersionEdit> {
    read_and_verify(fs, directory).map(|(tree, _)| tree)
}

/// Opens the checkpoint in `directory` in place, and verifies all of its tables.
pub(in crate::engine) fn open(fs: &Arc<dyn FileSystem>, directory: &Path) -> Result<ClosedEngine> {
    let (_, version) = read_and_verify(fs, directory)?;
    Ok(ClosedEngine::new(directory.display().to_string(), version))
}

/// Returns the file name and unique id of each table of the checkpoint in `directory`.
pub(in crate::engine) fn uids(fs: &dyn FileSystem, directory: &Path) -> Result<Vec<(String, u64)>> {
    let tables = read_tree(fs, directory)?.added.into_iter();
    Ok(tables.map(|added| (added.number.table_name(), added.metadata.uid.0)).collect())
}

/// Verifies every byte of the table at `path`, and that the table has the given uid.
pub(in crate::engine) fn check_table(fs: &dyn FileSystem, path: &Path, uid: u64) -> Result<()> {
    Table::open(fs, path, &BlockCache::new(0), Some(TableUid(uid)))?.verify()
}

fn read_tree(fs: &dyn FileSystem, directory: &Path) -> Result<VersionEdit> {
    let path = directory.join(FILE_NAME);
    let bytes = match read_file(fs, &path, BYTES_MAX) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let directory = directory.display();
            return Err(Error::Invalid(format!("{directory} holds no lsm checkpoint")));
        }
        Err(error) => return Err(Error::io(Operation::Read, &path, error)),
    };
    decode(&bytes).map_err(|damage| Error::corruption(&path, 0, damage))
}

fn read_and_verify(fs: &Arc<dyn FileSystem>, directory: &Path) -> Result<(VersionEdit, Version)> {
    let tree = read_tree(&**fs, directory)?;
    let path = directory.join(FILE_NAME);
    let cache = BlockCache::new(0);
    let files = OpenFiles::new(Arc::clone(fs), OPEN_FILES_MAX);
    let files = TableDirectory::new(files, directory.to_owned(), cache.clone(), 0);
    let version = Version::default().apply(&tree, &files);
    let (version, _) = version.map_err(|damage| Error::corruption(&path, 0, damage))?;
    for added in &tree.added {
        let path = files.table_path(added.number);
        let table = Table::open(&**fs, &path, &cache, Some(added.metadata.uid))?;
        if *table.properties() != added.metadata.properties {
            return Err(Error::corruption(&path, 0, "the table does not match the checkpoint"));
        }
        table.verify()?;
    }
    Ok((tree, version))
}

/// Durably links the tables of a verified checkpoint into the directory of a new engine.
pub(super) fn link_tables(
    fs: &dyn FileSystem,
    checkpoint: &Path,
    tree: &VersionEdit,
    directory: &TableDirectory,
) -> Result<()> {
    for added in &tree.added {
        let from = checkpoint.join(added.number.table_name());
        link_or_copy(fs, &from, &directory.table_path(added.number), &|_| true)?;
    }
    sync_directory(fs, directory.path())
}

fn prepare(fs: &dyn FileSystem, directory: &Path) -> Result<()> {
    create_directory(fs, directory)?;
    let names = fs.list(directory).map_err(|error| failed(Operation::List, directory, error))?;
    if names.is_empty() {
        return Ok(());
    }
    Err(Error::Invalid(format!("checkpoint directory {} is not empty", directory.display())))
}

fn link_or_copy(
    fs: &dyn FileSystem,
    from: &Path,
    to: &Path,
    fits: &dyn Fn(u64) -> bool,
) -> Result<()> {
    match fs.hard_link(from, to) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => copy(fs, from, to, fits),
        Err(error) => Err(failed(Operation::HardLink, to, error)),
    }
}

fn copy(fs: &dyn FileSystem, from: &Path, to: &Path, fits: &dyn Fn(u64) -> bool) -> Result<()> {
    let source = fs.open(from).map_err(|error| failed(Operation::Open, from, error))?;
    let target = fs.create(to).map_err(|error| failed(Operation::Create, to, error))?;
    let mut buffer = vec![0; COPY_BYTES];
    let mut offset = 0;
    loop {
        let read = source
            .read_at(&mut buffer, offset)
            .map_err(|error| failed(Operation::Read, from, error))?;
        if read == 0 {
            return target.sync_data().map_err(|error| failed(Operation::Sync, to, error));
        }
        if !fits(read as u64) {
            return Err(Error::DiskFull { path: to.to_owned() });
        }
        target
            .write_at(&buffer[..read], offset)
            .map_err(|error| failed(Operation::Write, to, error))?;
        offset += read as u64;
    }
}

fn failed(operation: Operation, path: &Path, error: io::Error) -> Error {
    classify_resource_error(Error::io(operation, path, error))
}

pub(super) fn encode(tree: &VersionEdit) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    bytes.extend_from_slice(&VERSION.to_le_bytes());
    encode_edit(tree, &mut bytes);
    bytes.extend_from_slice(&crc32c::crc32c(&bytes).to_le_bytes());
    bytes
}

pub(super) fn decode(bytes: &[u8]) -> Result<VersionEdit, String> {
    let (body, checksum) = bytes.split_last_chunk::<4>().ok_or("the checkpoint is truncated")?;
    let fields = body.strip_prefix(MAGIC).ok_or("not a checkpoint: wrong magic")?;
    if crc32c::crc32c(body).to_le_bytes() != *checksum {
        return Err("the checksum does not match".to_owned());
    }
    let (version, tree) = fields.split_first_chunk::<4>().ok_or("the checkpoint is truncated")?;
    let version = u32::from_le_bytes(*version);
    if version != VERSION {
        return Err(format!("unsupported format version {version}, expected {VERSION}"));
    }
    let tree = decode_edit(tree)?;
    if tree.flushed.is_none() || !tree.removed.is_empty() {
        return Err("the checkpoint does not describe a complete LSM tree".to_owned());
    }
    Ok(tree)
}
