//! Validates and reads a snapshot, or a copy of an etcd member's `member/snap/db`.

use std::path::Path;
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use kvstore_encryption::UnnamedFile;
use prost::Message;
use sha2::{Digest as _, Sha256};

use crate::etcd_snapshot::CHECKSUM_BYTES;
use crate::etcd_snapshot::bolt::{Cursor, Database, Entry, HEADER_BYTES, MAGIC};
use crate::etcd_snapshot::failure::{Error, Result};
use crate::etcd_snapshot::schema::{self, ExportReport, KeyValue, Lease, RevisionKey, Role, User};
use crate::etcd_snapshot::scratch::Scratch;
use crate::etcd_snapshot::sort::Sorter;
use crate::etcd_snapshot::source::Source;

/// The size of every database is a multiple of this, which reveals whether a checksum follows.
const SECTOR_BYTES: u64 = 512;

const HASH_CHUNK_BYTES: usize = 1 << 20;

/// Maximum size of a user, role or report. Decoding their lists can take 36 times as much memory.
const AUTH_RECORD_BYTES_MAX: usize = 4 << 20;

/// The formats in which backup jobs store snapshots, each with its signature's offset and bytes.
const CONTAINERS: [(&str, usize, &[u8]); 7] = [
    ("gzip", 0, b"\x1f\x8b"),
    ("zstd", 0, b"\x28\xb5\x2f\xfd"),
    ("xz", 0, b"\xfd7zXZ"),
    ("bzip2", 0, b"BZh"),
    ("lz4", 0, b"\x04\x22\x4d\x18"),
    ("zip", 0, b"PK\x03\x04"),
    ("tar", 257, b"ustar"),
];

/// Records that are read on demand. The iterator ends after its first error.
pub type Records<T> = Box<dyn Iterator<Item = Result<T, Error>> + Send>;

/// A write that compaction has not removed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// A key was created or updated.
    Put(KeyValue),
    /// A key was deleted.
    Delete {
        /// The deleted key.
        key: Bytes,
        /// The revision of the delete.
        revision: i64,
    },
}

/// A validated snapshot. Cheap to clone.
#[derive(Clone)]
pub struct Snapshot {
    source: Source,
    has_checksum: bool,
    revision: i64,
    compacted_revision: i64,
    auth_enabled: bool,
    report: Arc<ExportReport>,
    // The cursors stay at the start of their buckets.
    writes: Cursor,
    leases: Cursor,
    users: Cursor,
    roles: Cursor,
}

impl Snapshot {
    /// Opens a file. Verifies the checksum and decodes every record, so that the caller learns of
    /// corruption before it acts on any data.
    pub fn open(path: &Path) -> Result<Self, Error> {
        Self::validate(Source::open(path)?)
    }

    /// Like [`Self::open`], for a temporary file.
    pub fn from_file(file: UnnamedFile) -> Result<Self, Error> {
        Self::validate(Source::Temporary(file.into()))
    }

    /// Like [`Self::open`], for a snapshot in memory.
    pub fn from_bytes(bytes: Bytes) -> Result<Self, Error> {
        Self::validate(Source::Memory(bytes))
    }

    fn validate(source: Source) -> Result<Self> {
        check_signature(&source)?;
        let database = Database::open(source.clone())?;
        let has_checksum = verify_checksum(&source)?;

        let bucket = |name| {
            let missing = || Error::Foreign(format!("its bbolt database has no bucket {name:?}"));
            database.bucket(name)?.ok_or_else(missing)
        };
        let writes = bucket(schema::KEYS)?;
        let compacted_revision = read_metadata(bucket(schema::META)?)?;

        let snapshot = Self {
            source,
            has_checksum,
            // Compaction can remove the last writes, if they are deletes.
            revision: last_revision(writes.clone())?.max(compacted_revision),
            compacted_revision,
            auth_enabled: read_auth_enabled(bucket(schema::AUTH)?)?,
            report: Arc::new(read_report(&database)?),
            writes,
            leases: bucket(schema::LEASES)?,
            users: bucket(schema::USERS)?,
            roles: bucket(schema::ROLES)?,
        };

        snapshot.leases().try_for_each(|lease| lease.map(drop))?;
        snapshot.users().try_for_each(|user| user.map(drop))?;
        snapshot.roles().try_for_each(|role| role.map(drop))?;
        Ok(snapshot)
    }

    /// False for a copied database. Only its structure can be validated, and it may lack writes that
    /// were only in etcd's write-ahead log.
    pub const fn has_checksum(&self) -> bool {
        self.has_checksum
    }

    /// Returns the store's revision, which is at least 1.
    pub const fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns the oldest readable revision, or 0 if the store was never compacted.
    pub const fn compacted_revision(&self) -> i64 {
        self.compacted_revision
    }

    /// True if etcd enforced its users and roles.
    pub const fn auth_enabled(&self) -> bool {
        self.auth_enabled
    }

    /// Returns kvstore's report, which is empty in a file that etcd has written.
    pub fn report(&self) -> &ExportReport {
        &self.report
    }

    /// Returns the keys that exist at the store's revision, in key order. Sorts the keys of all
    /// writes, without their values, in temporary files in `temp_dir`.
    pub fn keys(&self, temp_dir: &Path) -> Result<Records<KeyValue>, Error> {
        let mut sorter = Sorter::new(Scratch::new(temp_dir, |_| Ok(())));
        let mut writes = self.writes.clone();
        while let Some(entry) = writes.next()? {
            let location = [entry.location.start, entry.location.end].map(u64::to_be_bytes);
            match decode_write(&entry)?.1 {
                Some(Change::Put(record)) => sorter.add(record.key.to_vec(), location.concat())?,
                Some(Change::Delete { key, .. }) => sorter.add(key.to_vec(), Vec::new())?,
                None => {}
            }
        }

        let mut locations = sorter.finish()?;
        let source = self.source.clone();
        Ok(records(move || {
            while let Some((key, location)) = locations.next()? {
                let is_superseded = locations.peek_key() == Some(&key);
                if !is_superseded && !location.is_empty() {
                    return read_put(&source, &key, &location).map(Some);
                }
            }
            Ok(None)
        }))
    }

    /// Returns the stored writes, oldest first.
    pub fn changes(&self) -> Records<Change> {
        let writes = scan(&self.writes, |entry| Ok(decode_write(entry)?.1));
        Box::new(writes.filter_map(Result::transpose))
    }

    /// Returns the leases.
    pub fn leases(&self) -> Records<Lease> {
        scan(&self.leases, |entry| {
            decode(entry, |lease: &Lease| lease.id != 0 && entry.key[..] == lease.id.to_be_bytes())
        })
    }

    /// Returns the users, ordered by name.
    pub fn users(&self) -> Records<User> {
        scan(&self.users, |entry| decode_auth_record(entry, |user: &User| &user.name))
    }

    /// Returns the roles, ordered by name.
    pub fn roles(&self) -> Records<Role> {
        scan(&self.roles, |entry| decode_auth_record(entry, |role: &Role| &role.name))
    }
}

/// Fails unless the file starts like a bbolt database.
fn check_signature(source: &Source) -> Result<()> {
    let start = source.read(0..source.size().min(SECTOR_BYTES))?;
    let has = |offset, bytes: &[u8]| start.get(offset..offset + bytes.len()) == Some(bytes);
    if has(HEADER_BYTES, &MAGIC.to_le_bytes()) {
        return Ok(());
    }

    let container = CONTAINERS.iter().find(|(_, offset, signature)| has(*offset, signature));
    Err(match container {
        Some((name, ..)) => Error::Compressed(name),
        None if has(HEADER_BYTES, &MAGIC.to_be_bytes()) => {
            Error::Unsupported("it was written on a big-endian machine".to_owned())
        }
        None if start.is_empty() => Error::Foreign("it is empty".to_owned()),
        None => Error::Foreign("it does not start with a bbolt header".to_owned()),
    })
}

/// Verifies the checksum, and returns whether there is one.
fn verify_checksum(source: &Source) -> Result<bool> {
    let trailer_bytes = source.size() % SECTOR_BYTES;
    if trailer_bytes == 0 {
        return Ok(false);
    }
    if trailer_bytes != CHECKSUM_BYTES as u64 {
        return Err(Error::Corrupt(format!(
            "it was truncated or extended, so its checksum has {trailer_bytes} bytes instead of {CHECKSUM_BYTES}"
        )));
    }

    let end = source.size() - trailer_bytes;
    let mut hasher = Sha256::new();
    for start in (0..end).step_by(HASH_CHUNK_BYTES) {
        hasher.update(source.read(start..end.min(start + HASH_CHUNK_BYTES as u64))?);
    }

    if source.read(end..source.size())? != hasher.finalize()[..] {
        return Err(Error::Corrupt("it does not match its SHA-256 checksum".to_owned()));
    }
    Ok(true)
}

/// Checks the storage version, and returns the compacted revision. An unfinished compaction counts,
/// because it has already removed some writes.
fn read_metadata(mut bucket: Cursor) -> Result<i64> {
    let mut compacted = 0;
    while let Some(entry) = bucket.next()? {
        let Entry { key, value, .. } = &entry;
        if schema::COMPACTIONS.iter().any(|name| key == name) {
            let id = RevisionKey::decode(value).ok_or_else(|| entry.malformed())?;
            compacted = compacted.max(id.revision);
        }

        if key == schema::STORAGE_VERSION && !value.is_empty() && !value.starts_with(b"3.") {
            let version = value[..value.len().min(32)].escape_ascii();
            return Err(Error::Unsupported(format!("its storage version is {version}, not 3.x")));
        }
    }
    Ok(compacted)
}

fn read_auth_enabled(mut bucket: Cursor) -> Result<bool> {
    let mut is_enabled = false;
    while let Some(entry) = bucket.next()? {
        if entry.key == schema::AUTH_ENABLED {
            let [flag @ (0 | 1)] = entry.value[..] else { return Err(entry.malformed()) };
            is_enabled = flag == 1;
        }
    }
    Ok(is_enabled)
}

/// A restored etcd copies the report into its own snapshots, where the report is outdated. Only
/// those snapshots have members.
fn read_report(database: &Database) -> Result<ExportReport> {
    let first_entry = |name| database.bucket(name)?.map_or(Ok(None), |mut bucket| bucket.next());

    match first_entry(schema::KVSTORE)? {
        Some(entry) if entry.value.len() > AUTH_RECORD_BYTES_MAX => Err(entry.malformed()),
        Some(entry) if first_entry(schema::MEMBERS)?.is_none() => {
            decode(&entry, |_: &ExportReport| entry.key == schema::REPORT)
        }
        _ => Ok(ExportReport::default()),
    }
}

/// Validates all writes, and returns the revision of the last write.
fn last_revision(mut writes: Cursor) -> Result<i64> {
    let mut last = 1;
    while let Some(entry) = writes.next()? {
        last = last.max(decode_write(&entry)?.0);
    }
    Ok(last)
}

/// Returns the revision and the effect of a write. An empty record only raises the revision, for
/// example after `etcdutl snapshot restore --bump-revision`.
fn decode_write(entry: &Entry) -> Result<(i64, Option<Change>)> {
    let id = RevisionKey::decode(&entry.key).ok_or_else(|| entry.malformed())?;
    let revision = id.revision;

    let change = if entry.value.is_empty() {
        None
    } else if id.is_tombstone {
        let record = decode(entry, |it: &KeyValue| !it.key.is_empty())?;
        Some(Change::Delete { key: record.key, revision })
    } else {
        let record = decode(entry, |it: &KeyValue| it.is_valid() && it.mod_revision == revision)?;
        Some(Change::Put(record))
    };
    Ok((revision, change))
}

/// Reads the put of `key` at a location that [`Snapshot::keys`] has encoded.
fn read_put(source: &Source, key: &[u8], mut location: &[u8]) -> Result<KeyValue> {
    let bytes = source.read(location.get_u64()..location.get_u64())?;
    let record = KeyValue::decode(bytes).ok().filter(|record| record.key == key);
    record.ok_or_else(|| Error::Corrupt("it changed while it was being read".to_owned()))
}

fn decode_auth_record<T: Message + Default>(entry: &Entry, name: fn(&T) -> &Bytes) -> Result<T> {
    let bytes = entry.value.len();
    if bytes > AUTH_RECORD_BYTES_MAX {
        return Err(Error::Unsupported(format!(
            "a user or role has {bytes} bytes, above the limit of {AUTH_RECORD_BYTES_MAX}"
        )));
    }
    decode(entry, |record| *name(record) == entry.key)
}

fn decode<T: Message + Default>(entry: &Entry, is_valid: impl FnOnce(&T) -> bool) -> Result<T> {
    T::decode(entry.value.clone()).ok().filter(is_valid).ok_or_else(|| entry.malformed())
}

fn scan<T: 'static>(bucket: &Cursor, decode: fn(&Entry) -> Result<T>) -> Records<T> {
    let mut cursor = bucket.clone();
    records(move || cursor.next()?.as_ref().map(decode).transpose())
}

fn records<T>(mut next: impl FnMut() -> Result<Option<T>> + Send + 'static) -> Records<T> {
    let mut has_failed = false;
    Box::new(std::iter::from_fn(move || {
        if has_failed {
            return None;
        }

        let record = next();
        has_failed = record.is_err();
        record.transpose()
    }))
}
