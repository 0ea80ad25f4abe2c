//! Manifest recovery: reads the manifest and checks that its tables exist. Only then does it zero
//! the torn tail and record unreferenced files for later deletion, so a rejected manifest is left
//! unmodified.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use super::record::{Records, parse};
use super::{CURRENT, CurrentFile, Manifest, current_text, edit};
use crate::engine::lsm::files::{FileNumber, TableDirectory};
use crate::engine::lsm::table::TableMetadata;
use crate::engine::lsm::version::{AddedTable, FlushPoint, Version, VersionEdit};
use crate::engine::{Error, Result};
use crate::util::fs::{Operation, read_file, write_again};

/// Maximum size of a manifest file. A larger file is rejected without being read.
const MANIFEST_BYTES_MAX: u64 = 4 << 30;

/// Largest size of `CURRENT`.
const CURRENT_BYTES_MAX: u64 = 64;

/// Suffixes of the names of files that the engine may remove.
const TABLE: &str = "sst";
const MANIFEST: &str = "manifest";
const TEMPORARY: &str = ".tmp";

impl Manifest {
    /// Opens the directory's manifest. Unreferenced files are recorded as orphans
    /// ([`TableDirectory::remove_orphans`]).
    pub(crate) fn open(directory: &Arc<TableDirectory>) -> Result<Self> {
        let RecoveredManifest { number, version, snapshot_end, end, torn } = find(directory)?;
        let path = directory.path().join(number.manifest_name());
        let names = list(directory)?;
        check_tables(directory, &version, &names)?;

        let io = |operation| {
            let path = &path;
            move |error| Error::io(operation, path, error)
        };
        let file = directory.fs().open_write(&path).map_err(io(Operation::Open))?;
        if torn > 0 {
            // Zero the tail instead of truncating, because the file size is used to detect lost
            // data.
            file.write_at(&vec![0; torn], end).map_err(io(Operation::Write))?;
            tracing::warn!(
                file = %path.display(),
                offset = end,
                "dropped a torn record at the end of the manifest, which is normal after a power failure"
            );
        }
        write_again(&*file, snapshot_end, end).map_err(|(failed, error)| io(failed)(error))?;
        directory.sync()?;
        note_orphans(directory, number, &version, names);

        let is_appendable = !directory.fs().is_write_once();
        // Do not assume that the trailing zeros are allocated, because a copied file may be sparse.
        let current = CurrentFile { file, number, snapshot_end, end, reserved: end, is_appendable };
        Ok(Self::new(directory, version, current))
    }
}

/// The contents of the live manifest, read without modifying it.
#[derive(Debug)]
pub(crate) struct RecoveredManifest {
    /// The manifest's file number.
    pub(crate) number: FileNumber,
    /// The recovered version. Its tables have not been checked to exist.
    pub(crate) version: Version,
    /// The file offset at which the manifest's initial snapshot ends.
    pub(crate) snapshot_end: u64,
    /// The file offset at which the manifest's last valid record ends.
    pub(crate) end: u64,
    /// Length of the torn tail after `end`, which the next open zeroes.
    pub(crate) torn: usize,
}

/// Reads and checks the manifest in use.
pub(crate) fn find(directory: &Arc<TableDirectory>) -> Result<RecoveredManifest> {
    let number = read_current(directory)?;
    let path = directory.path().join(number.manifest_name());
    let bytes = read(directory, &number.manifest_name(), MANIFEST_BYTES_MAX)?;
    let corruption = |(at, why): (usize, String)| Error::corruption(&path, at as u64, why);
    let records = parse(&bytes, number, directory.engine()).map_err(corruption)?;
    let version = replay(&records, directory).map_err(corruption)?;
    let (snapshot_end, end) = (records.snapshot_end as u64, records.end as u64);

    // A write-once file keeps its tail, which is harmless because nothing is appended to the file.
    let torn = if directory.fs().is_write_once() { 0 } else { records.torn };
    Ok(RecoveredManifest { number, version, snapshot_end, end, torn })
}

/// Returns the number of the manifest in use.
fn read_current(directory: &TableDirectory) -> Result<FileNumber> {
    let bytes = read(directory, CURRENT, CURRENT_BYTES_MAX)?;
    let number = std::str::from_utf8(&bytes).ok().and_then(|text| {
        let (name, _) = text.split_once(' ')?;
        FileNumber::parse(name, MANIFEST).filter(|&number| current_text(number) == text)
    });
    number.ok_or_else(|| {
        let path = directory.path().join(CURRENT);
        Error::corruption(path, 0, "expected a manifest name followed by its checksum")
    })
}

/// Reads an entire file. A missing file is reported as corruption.
fn read(directory: &TableDirectory, name: &str, bytes_max: u64) -> Result<Vec<u8>> {
    let path = directory.path().join(name);
    read_file(directory.fs(), &path, bytes_max).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => Error::corruption(path, 0, "the file is missing"),
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => {
            Error::corruption(path, 0, error.to_string())
        }
        _ => Error::io(Operation::Read, path, error),
    })
}

/// Applies all edits in order, and returns the resulting version.
fn replay(
    records: &Records<'_>,
    directory: &Arc<TableDirectory>,
) -> Result<Version, (usize, String)> {
    let mut tree = Tree::default();
    for &(at, body) in &records.edits {
        let edit = edit::decode(body).map_err(|why| (at, why))?;
        tree.apply(edit).map_err(|why| (at, why))?;
    }
    // Tables are checked for overlaps only after all edits have been read, so an error cannot
    // identify the edit that caused the overlap.
    let (version, _) =
        Version::default().apply(&tree.into_edit(), directory).map_err(|why| (records.end, why))?;
    Ok(version)
}

/// Accumulates edits during replay, which is cheaper than building a version for each edit.
#[derive(Default)]
struct Tree {
    tables: BTreeMap<FileNumber, (usize, TableMetadata)>,
    flushed: FlushPoint,
}

impl Tree {
    fn apply(&mut self, edit: VersionEdit) -> Result<(), String> {
        for (level, number) in edit.removed {
            if self.tables.get(&number).is_none_or(|&(at, _)| at != level) {
                return Err(format!("table {} is not in level {level}", number.0));
            }
            self.tables.remove(&number);
        }
        for AddedTable { level, number, metadata } in edit.added {
            if self.tables.insert(number, (level, metadata)).is_some() {
                return Err(format!("table {} is listed twice", number.0));
            }
        }
        self.flushed = edit.flushed.unwrap_or(self.flushed);
        Ok(())
    }

    fn into_edit(self) -> VersionEdit {
        let tables = self.tables.into_iter();
        let added =
            tables.map(|(number, (level, metadata))| AddedTable { level, number, metadata });
        VersionEdit { added: added.collect(), removed: Vec::new(), flushed: Some(self.flushed) }
    }
}

fn list(directory: &TableDirectory) -> Result<Vec<String>> {
    let path = directory.path();
    directory.fs().list(path).map_err(|error| Error::io(Operation::List, path, error))
}

fn check_tables(directory: &TableDirectory, version: &Version, names: &[String]) -> Result<()> {
    let names: BTreeSet<_> = names.iter().map(String::as_str).collect();
    for (level, table) in version.tables() {
        if !names.contains(table.number().table_name().as_str()) {
            let path = directory.table_path(table.number());
            let why = format!("the table is missing from level {level}");
            return Err(Error::corruption(path, 0, why));
        }
    }
    Ok(())
}

/// Records the orphans: unreferenced tables and manifests, and temporary files. Ignores all other
/// files.
fn note_orphans(
    directory: &TableDirectory,
    current: FileNumber,
    version: &Version,
    names: Vec<String>,
) {
    let tables: BTreeSet<_> = version.tables().map(|(_, table)| table.number()).collect();
    directory.skip(current);
    let is_orphan = |name: &String| {
        let table = FileNumber::parse(name, TABLE);
        let manifest = FileNumber::parse(name, MANIFEST);
        // Never reuse an orphan's file number, because a crash may undo the orphan's deletion, and
        // it would then collide with the new file.
        table.into_iter().chain(manifest).for_each(|number| directory.skip(number));
        table.is_some_and(|number| !tables.contains(&number))
            || manifest.is_some_and(|number| number != current)
            || name.ends_with(TEMPORARY)
    };
    directory.set_orphans(names.into_iter().filter(is_orphan).collect());
}
