//! Creates the snapshot of a store that is compacted at its current revision.
//!
//! The file names no storage version, like a file of etcd 3.5, because etcd upgrades older files
//! but rejects newer ones.

use std::io::{self, Read};
use std::path::Path;

use bytes::Bytes;
use prost::Message as _;
use sha2::{Digest as _, Sha256};

use crate::etcd_snapshot::CHECKSUM_BYTES;
use crate::etcd_snapshot::auth::AuthState;
use crate::etcd_snapshot::bolt::{LoadedDatabase, Loader};
use crate::etcd_snapshot::schema::{self, KeyValue, Lease, RevisionKey};
use crate::etcd_snapshot::scratch::Scratch;
use crate::etcd_snapshot::sort::{SortedPairs, Sorter};

/// The revision of a store that was never written.
const INITIAL_REVISION: i64 = 1;

/// Builds a snapshot from keys and leases in any order.
///
/// The writer has two sort buffers, and its temporary files reach twice the size of the snapshot.
pub struct SnapshotWriter {
    scratch: Scratch,
    writes: Sorter,
    leases: Sorter,
    last_revision: i64,
}

impl SnapshotWriter {
    /// Creates a writer whose temporary files are in `temp_dir`.
    pub fn new(temp_dir: &Path) -> Self {
        Self::with_admission(temp_dir, |_| Ok(()))
    }

    /// Like [`Self::new`], but calls `admit` with a number of bytes before writing that much to
    /// disk. An error from `admit` aborts the current method, and the writer must then be dropped.
    pub fn with_admission(
        temp_dir: &Path,
        admit: impl Fn(u64) -> io::Result<()> + Send + Sync + 'static,
    ) -> Self {
        let scratch = Scratch::new(temp_dir, admit);
        let writes = Sorter::new(scratch.clone());
        let leases = Sorter::new(scratch.clone());
        Self { scratch, writes, leases, last_revision: INITIAL_REVISION }
    }

    /// Adds a key.
    pub fn add_key(&mut self, record: &KeyValue) -> io::Result<()> {
        if !record.is_valid() {
            let KeyValue { create_revision, mod_revision, version, .. } = record;
            return Err(invalid_input(format!(
                "etcd cannot store a key of {} bytes with version {version}, created at revision {create_revision} and modified at {mod_revision}",
                record.key.len()
            )));
        }
        self.add_write(RevisionKey::first_of(record.mod_revision), record)
    }

    /// Records that `revision` has deleted `key`. A snapshot needs the deletes of its last revision,
    /// because a watch may start at that revision.
    pub fn add_tombstone(&mut self, key: Bytes, revision: i64) -> io::Result<()> {
        let id = RevisionKey { is_tombstone: true, ..RevisionKey::first_of(revision) };
        self.add_write(id, &KeyValue { key, ..KeyValue::default() })
    }

    /// Adds a lease, unless a lease with the same id was already added.
    pub fn add_lease(&mut self, lease: &Lease) -> io::Result<()> {
        self.leases.add(lease.id.to_be_bytes().into(), lease.encode_to_vec())
    }

    /// Builds the snapshot of a store at `revision`.
    pub fn finish(mut self, revision: i64, auth: AuthState) -> io::Result<SnapshotFile> {
        let last = self.last_revision;
        if revision < last {
            let message =
                format!("a snapshot at revision {revision} has a write of revision {last}");
            return Err(invalid_input(message));
        }

        // `etcdutl snapshot status` and `restore --bump-revision` take the revision from the last
        // write. No client can observe a delete of the empty key.
        if revision > last {
            self.add_tombstone(Bytes::new(), revision)?;
        }

        let mut loader = Loader::new(self.scratch.create()?);
        load_leases(&mut loader, self.leases.finish()?)?;
        load_writes(&mut loader, self.writes.finish()?)?;
        load_metadata(&mut loader, revision)?;
        auth.load(&mut loader)?;

        Ok(SnapshotFile { database: loader.finish()?, hasher: Sha256::new(), checksum_position: 0 })
    }

    fn add_write(&mut self, id: RevisionKey, record: &KeyValue) -> io::Result<()> {
        self.last_revision = self.last_revision.max(id.revision);
        self.writes.add(id.encode(), record.encode_to_vec())
    }
}

fn load_leases(loader: &mut Loader, mut leases: SortedPairs) -> io::Result<()> {
    while let Some((id, lease)) = leases.next()? {
        while leases.peek_key() == Some(&id) {
            leases.next()?;
        }
        loader.add(id, lease)?;
    }
    loader.finish_bucket(schema::LEASES)
}

/// Loads the writes, and numbers them within each revision.
fn load_writes(loader: &mut Loader, mut writes: SortedPairs) -> io::Result<()> {
    let mut previous = RevisionKey::first_of(0);
    while let Some((id, record)) = writes.next()? {
        let invalid = || invalid_input("a write has an invalid revision".to_owned());
        let mut id = RevisionKey::decode(&id).ok_or_else(invalid)?;
        if id.revision == previous.revision {
            id.position = previous.position + 1;
        }

        loader.add(id.encode(), record)?;
        previous = id;
    }
    loader.finish_bucket(schema::KEYS)
}

fn load_metadata(loader: &mut Loader, revision: i64) -> io::Result<()> {
    if revision > INITIAL_REVISION {
        for name in schema::COMPACTIONS {
            loader.add(name.into(), RevisionKey::first_of(revision).encode())?;
        }
    }
    loader.finish_bucket(schema::META)?;

    schema::CLUSTER_BUCKETS.into_iter().try_for_each(|name| loader.finish_bucket(name))
}

fn invalid_input(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, message)
}

/// A finished snapshot. Reading it yields the database, and then the checksum.
pub struct SnapshotFile {
    database: LoadedDatabase,
    hasher: Sha256,
    checksum_position: usize,
}

impl SnapshotFile {
    /// Returns the number of unread bytes before the checksum.
    pub fn remaining_bytes(&self) -> u64 {
        self.database.limit()
    }
}

impl Read for SnapshotFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.remaining_bytes() > 0 {
            let count = self.database.read(buffer)?;
            self.hasher.update(&buffer[..count]);
            return Ok(count);
        }

        let checksum: [u8; CHECKSUM_BYTES] = self.hasher.clone().finalize().into();
        let count = (&checksum[self.checksum_position..]).read(buffer)?;
        self.checksum_position += count;
        Ok(count)
    }
}
