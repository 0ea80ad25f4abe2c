//! The catalogue of an environment, which maps engine names to engine ids. Every change replaces
//! the entire file atomically.
//!
//! | file `catalogue` | bytes | |
//! |---|---|---|
//! | magic | 8 | `kvLSMcat` |
//! | version | 4 | 1 |
//! | next | 8 | next engine id; never decreases, so that no id is reused |
//! | count | 4 | number of engines |
//! | engine | * | id (8); varint length, name |
//! | checksum | 4 | CRC-32C of all preceding bytes |
//!
//! Integers are little-endian. The file is mirrored (`util/fs/mirrored`).

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use super::shared::classify_resource_error;
use crate::engine::{Error, Result, check_name};
use crate::util::coding::{Cursor, put_slice};
use crate::util::fs::{FileSystem, Operation, read_file, read_twice, replace_twice};

/// Name of the file.
pub(super) const FILE_NAME: &str = "catalogue";
const MAGIC: &[u8; 8] = b"kvLSMcat";
const VERSION: u32 = 1;

/// Limits the allocation that a corrupt file size can cause.
const BYTES_MAX: u64 = 64 << 20;

/// Identifies an engine. Also serves as the engine's owner id in the write-ahead log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct EngineId(pub(super) u64);

impl EngineId {
    /// Returns the name of the engine's directory.
    pub(super) fn directory_name(self) -> String {
        format!("engine-{}", self.0)
    }

    /// Parses the id from the name of an engine directory.
    pub(super) fn parse(name: &str) -> Option<Self> {
        let id = Self(name.strip_prefix("engine-")?.parse().ok()?);
        (id.directory_name() == name).then_some(id)
    }
}

/// The names and ids of all engines of an environment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Catalogue {
    engines: BTreeMap<String, EngineId>,
    next: u64,
}

impl Default for Catalogue {
    fn default() -> Self {
        Self { engines: BTreeMap::new(), next: 1 }
    }
}

impl Catalogue {
    /// Reads the catalogue in `directory`, falling back to the mirror if the file is corrupt.
    /// Returns `None` if there is no catalogue.
    pub(super) fn open(fs: &dyn FileSystem, directory: &Path) -> Result<Option<Self>> {
        let read = read_twice(fs, directory, FILE_NAME, BYTES_MAX, |bytes| {
            Self::decode(bytes).map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why))
        });
        read.map_err(|error| Self::read_error(directory, error))
    }

    /// Like [`Self::open`], but read-only: corruption is returned as an error and not repaired.
    pub(super) fn inspect(fs: &dyn FileSystem, directory: &Path) -> Result<Option<Self>> {
        match read_file(fs, &directory.join(FILE_NAME), BYTES_MAX) {
            Ok(bytes) => Self::decode(&bytes)
                .map(Some)
                .map_err(|why| Self::corruption_error(directory, &why)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Self::read_error(directory, error)),
        }
    }

    fn read_error(directory: &Path, error: io::Error) -> Error {
        match error.kind() {
            io::ErrorKind::InvalidData => Self::corruption_error(directory, &error.to_string()),
            _ => Error::io(Operation::Read, directory.join(FILE_NAME), error),
        }
    }

    /// Returns a corruption error for the catalogue in `directory`.
    pub(super) fn corruption_error(directory: &Path, damage: &str) -> Error {
        Error::corruption(directory.join(FILE_NAME), 0, damage)
    }

    /// True if `id` was ever assigned, even if its engine has since been removed.
    pub(super) const fn was_assigned(&self, id: EngineId) -> bool {
        id.0 < self.next
    }

    /// Durably replaces the catalogue in `directory`.
    pub(super) fn store(&self, fs: &dyn FileSystem, directory: &Path) -> Result<()> {
        replace_twice(fs, directory, FILE_NAME, &self.encode()).map_err(|error| {
            classify_resource_error(Error::io(Operation::Write, directory.join(FILE_NAME), error))
        })
    }

    /// The engines by name.
    pub(super) const fn engines(&self) -> &BTreeMap<String, EngineId> {
        &self.engines
    }

    /// Assigns a new id to `name`, replacing any previous id.
    pub(super) fn add(&mut self, name: &str) -> EngineId {
        let id = EngineId(self.next);
        self.next += 1;
        self.engines.insert(name.to_owned(), id);
        id
    }

    /// Removes `name` and returns its id.
    pub(super) fn remove(&mut self, name: &str) -> Option<EngineId> {
        self.engines.remove(name)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.extend_from_slice(&VERSION.to_le_bytes());
        bytes.extend_from_slice(&self.next.to_le_bytes());
        let count = u32::try_from(self.engines.len()).expect("the engine count fits in 32 bits");
        bytes.extend_from_slice(&count.to_le_bytes());
        for (name, id) in &self.engines {
            bytes.extend_from_slice(&id.0.to_le_bytes());
            put_slice(&mut bytes, name.as_bytes());
        }
        bytes.extend_from_slice(&crc32c::crc32c(&bytes).to_le_bytes());
        bytes
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, String> {
        let (body, checksum) = bytes.split_last_chunk::<4>().ok_or("the catalogue is truncated")?;
        let Some(fields) = body.strip_prefix(MAGIC) else {
            return Err("not a catalogue: wrong magic".to_owned());
        };
        if crc32c::crc32c(body).to_le_bytes() != *checksum {
            return Err("the checksum does not match".to_owned());
        }
        let mut cursor = Cursor::new(fields);
        let version = cursor.u32().ok_or("the catalogue is truncated")?;
        if version != VERSION {
            return Err(format!("unsupported format version {version}, expected {VERSION}"));
        }
        Self::decode_engines(&mut cursor).ok_or_else(|| "the catalogue is malformed".to_owned())
    }

    fn decode_engines(cursor: &mut Cursor<'_>) -> Option<Self> {
        let next = cursor.u64()?;
        let mut engines = BTreeMap::new();
        for _ in 0..cursor.u32()? {
            let id = EngineId(cursor.u64()?);
            let name = std::str::from_utf8(cursor.slice()?).ok()?;
            check_name(name).ok()?;
            if id.0 >= next || engines.insert(name.to_owned(), id).is_some() {
                return None;
            }
        }
        cursor.is_empty().then_some(Self { engines, next })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::util::fs::sim::SimFileSystem;

    #[test]
    fn catalogue_reads_back_and_no_number_is_used_twice() {
        let fs = SimFileSystem::new(1);
        assert_eq!(Catalogue::open(&fs, Path::new("/")).expect("there is none"), None);
        let mut catalogue = Catalogue::default();
        let first = catalogue.add("a");
        assert_ne!(catalogue.add("b"), first);
        assert_eq!(catalogue.remove("a"), Some(first));
        catalogue.store(&fs, Path::new("/")).expect("stores");
        let mut read = Catalogue::open(&fs.restart(1), Path::new("/")).expect("opens");
        let mut read = read.take().expect("there is one");
        assert_eq!(read, catalogue);
        assert_eq!(read.add("a"), EngineId(3));
    }

    #[test]
    fn any_corruption_is_detected() {
        let mut catalogue = Catalogue::default();
        catalogue.add("main");
        let bytes = catalogue.encode();
        for at in 0..bytes.len() {
            let mut bent = bytes.clone();
            bent[at] ^= 4;
            assert!(Catalogue::decode(&bent).is_err(), "byte {at}");
            assert!(Catalogue::decode(&bytes[..at]).is_err(), "cut at {at}");
        }
        assert_eq!(Catalogue::decode(&bytes), Ok(catalogue));
    }
}
