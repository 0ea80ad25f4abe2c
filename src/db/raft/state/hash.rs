//! Hashes of a replica's state.
//!
//! [`state_hash`] covers every byte, for tests and simulations. [`StateHasher`] is for the online
//! consistency check (`node/check`). It works in steps, and leaves out what may differ between
//! healthy replicas:
//!
//! * Raft's own rows. The applied index is compared separately, and the membership row is not a
//!   result of commands.
//! * The fingerprint and key hash in request id rows. Release 0.1.0 did not write them, so a
//!   replica that replays an entry after an upgrade has these fields, while a replica that had
//!   already flushed the entry does not. The stored outcome is hashed.
//!
//! Replicas with different hash functions would appear to have diverged and would be replaced, so
//! any change to the input of [`StateHasher`] needs a new cluster version.
//!
//! [`StateHasher`] also passes each row to an [`IndexAudit`], which has no effect on the hash.

use kvstore_core::command::{Change, Command};
use kvstore_core::error::Result;
use kvstore_storage::engine::{self, Direction, EntryRef, KeyRange, Reader, StorageEngine};
use kvstore_storage::util::caching::without_caching;
use kvstore_storage::util::time::Timestamp;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use xxhash_rust::xxh3::Xxh3;

use super::{ReplicaState, rows};
use crate::state_machine::indexes::audit::{IndexAudit, IndexFault};
use crate::state_machine::record::{DOCUMENT, REQUEST, RecordedOutcome};

/// One step of a [`StateHasher`] ends after this many bytes of rows were hashed, or parsed for the
/// index audit.
const STEP_BYTES: u64 = 1 << 20;

/// Bytes that a row adds to the hash input besides its key and value.
const ROW_OVERHEAD_BYTES: u64 = 24;

/// Hashes the clock and all rows of a point-in-time view, including metadata. Replicas that have
/// applied the same entries have the same hash. Blocks while it reads everything.
///
/// # Errors
///
/// Read errors from the engine.
pub fn state_hash(engine: &dyn StorageEngine) -> Result<u64> {
    without_caching(|| view_hash(&*engine.view()?))
}

/// Like [`state_hash`], for an existing view.
pub(super) fn view_hash(view: &dyn Reader) -> Result<u64> {
    let mut hash = Xxh3::new();
    hash.update(&view.clock().as_millis().to_le_bytes());
    let mut rows = view.scan(KeyRange::ALL, Direction::Forward)?;
    while let Some(row) = rows.next()? {
        hash_row(&mut hash, row);
    }
    Ok(hash.digest())
}

fn hash_row(hash: &mut Xxh3, row: EntryRef<'_>) {
    for part in [row.key, row.value] {
        hash.update(&(part.len() as u64).to_le_bytes());
        hash.update(part);
    }
    let expires_at = row.expires_at.map_or(u64::MAX, Timestamp::as_millis);
    hash.update(&expires_at.to_le_bytes());
}

/// Incrementally hashes a view of a replica's state at one log index.
pub(crate) struct StateHasher {
    view: Box<dyn Reader>,
    index: u64,
    hash: Box<Xxh3>,
    keys: u64,
    audit: IndexAudit,
    /// The key at which hashing resumes; `None` once all rows are hashed.
    next_key: Option<Vec<u8>>,
}

impl StateHasher {
    fn new(view: Box<dyn Reader>, index: u64) -> Self {
        let mut hash = Box::new(Xxh3::new());
        hash.update(&view.clock().as_millis().to_le_bytes());
        let audit = IndexAudit::default();
        Self { view, index, hash, keys: 0, audit, next_key: Some(Vec::new()) }
    }

    /// Hashes about 1 MiB of rows, or less if indexes cover them. Returns their size, or `None` if
    /// all rows were already hashed. Blocks on disk reads. After an error the hash is meaningless.
    pub(crate) fn step(&mut self) -> engine::Result<Option<u64>> {
        let Some(start) = self.next_key.take() else { return Ok(None) };
        let mut scan = self.view.scan(KeyRange::new(&start, None), Direction::Forward)?;
        let mut bytes = 0;
        let mut audited_bytes = 0;

        while let Some(row) = scan.next()? {
            if bytes + audited_bytes >= STEP_BYTES {
                self.next_key = Some(row.key.to_vec());
                break;
            }

            bytes += (row.key.len() + row.value.len()) as u64 + ROW_OVERHEAD_BYTES;
            self.keys += u64::from(row.key.first() == Some(&DOCUMENT));
            audited_bytes += self.audit.visit(row);

            if row.key.starts_with(&REQUEST) {
                let outcome = RecordedOutcome::decode(row.value).and_then(|mut answered| {
                    answered.fingerprint = None;
                    answered.key_hash = None;
                    answered.encode()
                });
                let value = outcome.as_deref().unwrap_or(row.value);
                hash_row(&mut self.hash, EntryRef { value, ..row });
            } else if !rows::is_raft_row(row.key) {
                hash_row(&mut self.hash, row);
            }
        }
        Ok(Some(bytes))
    }

    /// Returns the index of the last log entry that the view includes.
    pub(crate) const fn index(&self) -> u64 {
        self.index
    }

    /// Returns the number of documents hashed so far.
    pub(crate) const fn keys(&self) -> u64 {
        self.keys
    }

    /// Returns the indexes that do not match the documents. All rows must have been hashed.
    pub(crate) fn index_faults(&self) -> Vec<IndexFault> {
        assert!(self.next_key.is_none(), "the audit has not seen all rows");
        self.audit.faults()
    }

    /// Returns the hash, and releases the view.
    pub(crate) fn finish(self) -> u64 {
        self.hash.digest()
    }
}

type HasherSender = oneshot::Sender<engine::Result<StateHasher>>;

/// The consistency checks whose log entry has not been applied yet, by check id. The node limits
/// their number.
#[derive(Default)]
pub(super) struct PendingChecks(Mutex<Vec<(u64, HasherSender)>>);

/// Returns the ids of the consistency checks among `commands`.
pub(super) fn check_ids<'a>(commands: impl IntoIterator<Item = &'a Command>) -> Vec<u64> {
    let id = |command: &Command| match command.change {
        Change::Check { id } => Some(id),
        _ => None,
    };
    commands.into_iter().filter_map(id).collect()
}

impl PendingChecks {
    /// Takes a point-in-time view of `engine` for each pending consistency check in `ids`. The
    /// caller must have just written the log entry `index`, and must write nothing else until this
    /// returns. Reads nothing from disk.
    pub(super) fn capture(&self, ids: &[u64], engine: &dyn StorageEngine, index: u64) {
        if ids.is_empty() {
            return;
        }
        for (_, sender) in self.0.lock().extract_if(.., |(id, _)| ids.contains(id)) {
            // The receiver is gone if the check was cancelled.
            let _ = sender.send(engine.view().map(|view| StateHasher::new(view, index)));
        }
    }
}

impl ReplicaState {
    /// Returns a channel that receives a hasher when this replica applies `Change::Check` with this
    /// id. It receives nothing if the replica skips that entry by installing a snapshot.
    pub(crate) fn hasher_at_check(
        &self,
        id: u64,
    ) -> oneshot::Receiver<engine::Result<StateHasher>> {
        let (sender, receiver) = oneshot::channel();
        let mut pending = self.checks.0.lock();
        pending.retain(|(_, sender)| !sender.is_closed());
        pending.push((id, sender));
        receiver
    }
}

#[cfg(test)]
mod tests {
    use kvstore_core::cluster::IndexDefinition;
    use kvstore_core::types::{Value, Version};
    use kvstore_storage::engine::memory::MemoryEnvironment;
    use kvstore_storage::engine::{Durability, Environment as _, WriteBatch};

    use super::*;
    use crate::state_machine::indexes::rows::{CATALOG, IndexFormat, ShardCatalog, ShardIndex};
    use crate::state_machine::record::document_row;

    type Row<'a> = (&'a [u8], &'a [u8], Option<u64>);

    fn hasher(clock: u64, rows: &[Row<'_>]) -> StateHasher {
        let engine = MemoryEnvironment::new().open("a").expect("opens");
        let mut batch = WriteBatch::new();
        batch.advance_clock(Timestamp::from_millis(clock));
        for (key, value, expires_at) in rows {
            batch.put(&[key], &[value], expires_at.map(Timestamp::from_millis));
        }
        engine.write(&batch, Durability::None).expect("writes");
        StateHasher::new(engine.view().expect("a view"), 1)
    }

    fn hash(clock: u64, rows: &[Row<'_>]) -> u64 {
        let mut hasher = hasher(clock, rows);
        while hasher.step().expect("reads").is_some() {}
        hasher.finish()
    }

    #[test]
    fn any_change_to_replicated_state_changes_the_hash() {
        let hashes = [
            hash(5, &[(b"\x01a", b"bc", None)]),
            hash(6, &[(b"\x01a", b"bc", None)]),
            hash(5, &[(b"\x01ab", b"c", None)]),
            hash(5, &[(b"\x01a", b"bd", None)]),
            hash(5, &[(b"\x01a", b"bc", Some(9))]),
            hash(5, &[(b"\x01a", b"bc", None), (b"\x00v", b"1", None)]),
            hash(5, &[(b"\x01a", b"bc", None), (b"\x00rid", b"\x02\x00", None)]),
            hash(5, &[(b"\x01a", b"bc", None), (b"\x00rid", b"\x02\x01", None)]),
            hash(5, &[]),
        ];
        let distinct: std::collections::BTreeSet<_> = hashes.iter().collect();
        assert_eq!(distinct.len(), hashes.len(), "{hashes:x?}");
    }

    #[test]
    fn rows_that_differ_between_healthy_replicas_are_ignored() {
        let old_request: &[u8] = b"\x02\x01";
        let new_request = [old_request, &[7; 24]].concat();
        let other: [Row<'_>; 4] = [
            (b"\x00rid", &new_request, None),
            (b"\x00a", b"applied", None),
            (b"\x00m", b"membership", None),
            (b"\x01expired", b"1", Some(5)),
        ];
        assert_eq!(hash(5, &[(b"\x00rid", old_request, None)]), hash(5, &other));
    }

    #[test]
    fn steps_are_bounded_and_hash_each_row_once() {
        let value = vec![7; 300 << 10];
        let keys: Vec<_> = (0..10).map(|number| [DOCUMENT, number]).collect();
        let rows: Vec<Row<'_>> = keys.iter().map(|key| (&key[..], &value[..], None)).collect();
        let mut hasher = hasher(5, &rows);
        let steps: Vec<_> = std::iter::from_fn(|| hasher.step().expect("reads")).collect();
        assert_eq!((steps.len(), hasher.keys()), (3, 10));
        let in_one_step = view_hash(&*hasher.view).expect("reads");
        assert_eq!(hasher.finish(), in_one_step);
    }

    #[test]
    fn index_audit_shortens_steps_and_does_not_change_the_hash() {
        let definition = IndexDefinition::new("by-age", "", &["/age".to_owned()], None);
        let definition = definition.expect("it is valid").into();
        let index = ShardIndex {
            id: 1,
            definition,
            cursor: None,
            documents: 0,
            format: IndexFormat::Version5,
        };
        let catalog = ShardCatalog { generation: 1, indexes: vec![index] }.encode();

        let json = Value::Json(format!("\"{}\"", "x".repeat(300 << 10)).into());
        let value = document_row(&json, Version(1), None);
        let keys: Vec<_> = (0..10).map(|number| [DOCUMENT, number]).collect();
        let mut rows: Vec<Row<'_>> = keys.iter().map(|key| (&key[..], &value[..], None)).collect();
        rows.push((&CATALOG, &catalog, None));

        let mut hasher = hasher(5, &rows);
        assert_eq!(std::iter::from_fn(|| hasher.step().expect("reads")).count(), 5);
        assert!(hasher.index_faults()[0].description.contains("expected 20 rows, found 0"));
        let without_audit = view_hash(&*hasher.view).expect("reads");
        assert_eq!(hasher.finish(), without_audit);
    }

    #[test]
    fn hash_function_is_stable_across_releases() {
        let rows: [Row<'_>; 2] = [(b"\x00rid", b"\x02\x01", Some(9)), (b"\x01a", b"bc", None)];
        assert_eq!(hash(5, &rows), 0x9551_0e38_1851_e5e6);
    }
}
