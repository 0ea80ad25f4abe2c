//! The stored state of two-phase commit: prepared transactions, key locks and commit decisions.
//! `txn_step.rs` writes these rows.
//!
//! | Row | Key | Value |
//! |---|---|---|
//! | prepared transaction | `00 6c`, id (16) | prepare number, prepare time, commit deadline (8 each), primary shard (4), keys (count, slices), writes of both branches (each: count, writes) |
//! | lock | `00 6b`, key | id (16), prepare number, age, commit deadline (8 each), primary shard (4), written (1), the document's suspended expiry time (8, 0 for none) |
//! | decision | `00 64`, id | `0` aborted; or `1` committed, commit time, commit deadline (8 each), prepare numbers, outcome, and from cluster version 7 optionally the history time (8); or `2`, change log positions, and the fields of `1` |
//!
//! A write consists of key (slice), version, expiry (varints, 0 for none), and the document's row
//! (slice, empty for a delete). The id is big-endian, other numbers are little-endian, and counts
//! are varints. A touch is a write that keeps its version, which is thus below the prepare number.
//!
//! From cluster version 6, a prepared transaction may end with the fields for the key history: the
//! attribution (slice, empty for none), and the operation of each write (1).
//!
//! While a shard has no cross-shard transactions, checking for locks costs one comparison per
//! command.

mod decision;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kvstore_core::command::{Attribution, PrepareNumber, TxnId};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{Key, LeaseId, ShardId, Value, Version};
use kvstore_storage::engine::{Direction, KeyRange, RESERVED_PREFIX, Reader};
use kvstore_storage::util::coding::{Cursor, put_slice, put_varint};
use kvstore_storage::util::time::Timestamp;

pub(crate) use self::decision::CommitNotice;
pub use self::decision::{Decision, Verdict};
use super::key_history::rows::VersionOperation;
use super::record::{RowKey, StoredDocument, document_row};

/// The key prefix of decision rows, and the exclusive end of their range.
pub(super) const DECISION: [u8; 2] = [RESERVED_PREFIX, b'd'];
pub(super) const DECISIONS_END: [u8; 2] = [RESERVED_PREFIX, b'd' + 1];

/// The key prefix of lock rows. The rows of prepared transactions sort directly after them.
pub(super) const LOCK: [u8; 2] = [RESERVED_PREFIX, b'k'];
pub(super) const HELD: [u8; 2] = [RESERVED_PREFIX, b'l'];
pub(super) const HELD_END: [u8; 2] = [RESERVED_PREFIX, b'l' + 1];

/// Number of random low bits in a transaction's priority for wait-die deadlock prevention (its
/// "age"). The high bits hold the time of the transaction's first attempt, in milliseconds.
pub(crate) const AGE_RANDOM_BITS: u32 = 16;

/// Counts of the cross-shard transactions that are still unresolved in this shard.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct UnresolvedCounts {
    /// How many transactions are prepared and hold locks.
    pub(crate) held: u64,
    /// How many transactions committed with this shard as their primary, and may still have
    /// participants that have not applied the decision.
    pub(crate) decided: u64,
}

/// A prepared transaction's lock on a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Lock {
    pub(crate) id: TxnId,
    pub(crate) vote: PrepareNumber,
    pub(crate) age: u64,
    pub(crate) not_after: Timestamp,
    pub(crate) home: ShardId,
    /// True if the transaction may write the key.
    pub(crate) is_written: bool,
    /// The document's original expiry time. Expiry is suspended while the key is locked.
    pub(crate) expires_at: Option<Timestamp>,
}

/// A transaction that is prepared in this shard and holds locks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PreparedTxn {
    pub(crate) vote: PrepareNumber,
    pub(crate) since: Timestamp,
    pub(crate) not_after: Timestamp,
    pub(crate) home: ShardId,
    pub(crate) keys: Vec<Key>,
    /// The writes to apply if the transaction's conditions hold (`operations`), and the writes to
    /// apply if they do not (`otherwise`). Each write already has its version.
    pub(super) writes: [Vec<Write>; 2],
    /// True if the row stores the attribution and the operations.
    pub(super) has_history: bool,
    pub(super) attribution: Option<Attribution>,
}

/// A write intent, which is applied if the transaction commits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Write {
    pub(super) key: Key,
    pub(super) version: Version,
    pub(super) expires_at: Option<Timestamp>,
    pub(super) lease: Option<LeaseId>,
    /// `None` for a delete.
    pub(super) value: Option<Value>,
    pub(super) operation: VersionOperation,
}

impl UnresolvedCounts {
    /// Counts the unresolved cross-shard transactions that are stored in `engine`.
    pub(super) fn read(engine: &dyn Reader) -> Result<Self> {
        let mut held = 0;
        let mut decided = 0;
        let mut rows = engine.scan(KeyRange::new(&HELD, Some(&HELD_END)), Direction::Forward)?;
        while rows.next()?.is_some() {
            held += 1;
        }

        let mut rows = engine.scan(decided_rows(), Direction::Forward)?;
        while let Some(row) = rows.next()? {
            // A decision record with an expiry time does not count as unresolved: either its
            // transaction aborted, or a `Forget` step confirmed that all participants have applied
            // the decision.
            decided += u64::from(row.expires_at.is_none());
        }

        Ok(Self { held, decided })
    }
}

impl Lock {
    /// The time of the transaction's first attempt, by its coordinator's wall clock.
    pub(crate) const fn first_try(&self) -> Timestamp {
        Timestamp::from_millis(self.age >> AGE_RANDOM_BITS)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut row = self.id.0.to_be_bytes().to_vec();
        row.extend_from_slice(&self.vote.to_le_bytes());
        row.extend_from_slice(&self.age.to_le_bytes());
        row.extend_from_slice(&self.not_after.as_millis().to_le_bytes());
        row.extend_from_slice(&self.home.0.to_le_bytes());
        row.push(self.is_written.into());
        row.extend_from_slice(&self.expires_at.map_or(0, Timestamp::as_millis).to_le_bytes());
        row
    }

    pub(super) fn decode(row: &[u8]) -> Option<Self> {
        let mut cursor = Cursor::new(row);
        let lock = Self {
            id: TxnId(u128::from_be_bytes(cursor.bytes(16)?.try_into().ok()?)),
            vote: cursor.u64()?,
            age: cursor.u64()?,
            not_after: Timestamp::from_millis(cursor.u64()?),
            home: ShardId(cursor.u32()?),
            is_written: cursor.u8()? != 0,
            expires_at: expiry(cursor.u64()?),
        };
        cursor.is_empty().then_some(lock)
    }
}

impl PreparedTxn {
    /// Returns an upper bound on the size of the encoding.
    pub(super) fn size_bytes(&self) -> usize {
        const FIELDS_BYTES: usize = 64;

        let keys = self.keys.iter().map(|key| key.as_bytes().len());
        let writes = self.writes.iter().flatten().map(|Write { key, value, .. }| {
            key.as_bytes().len() + value.as_ref().map_or(0, |value| value.bytes().len())
        });
        let attribution = self.attribution.iter().map(|it| it.as_bytes().len());
        let parts = keys.chain(writes).chain(attribution);
        FIELDS_BYTES + parts.map(|bytes| bytes + FIELDS_BYTES).sum::<usize>()
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut row = Vec::with_capacity(self.size_bytes());
        row.extend_from_slice(&self.vote.to_le_bytes());
        row.extend_from_slice(&self.since.as_millis().to_le_bytes());
        row.extend_from_slice(&self.not_after.as_millis().to_le_bytes());
        row.extend_from_slice(&self.home.0.to_le_bytes());

        put_varint(&mut row, self.keys.len() as u64);
        for key in &self.keys {
            put_slice(&mut row, key.as_bytes());
        }

        for writes in &self.writes {
            put_varint(&mut row, writes.len() as u64);
            for Write { key, version, expires_at, lease, value, .. } in writes {
                put_slice(&mut row, key.as_bytes());
                put_varint(&mut row, version.0);
                put_varint(&mut row, expires_at.map_or(0, Timestamp::as_millis));
                let document = value.as_ref().map(|value| document_row(value, *version, *lease));
                put_slice(&mut row, &document.unwrap_or_default());
            }
        }

        if self.has_history {
            put_slice(&mut row, self.attribution.as_ref().map_or(&[], Attribution::as_bytes));
            row.extend(self.writes.iter().flatten().map(|write| write.operation as u8));
        }
        row
    }

    pub(super) fn decode(row: &[u8]) -> Option<Self> {
        let mut cursor = Cursor::new(row);
        let header = Self::read_header(&mut cursor)?;

        let mut writes = || {
            let mut writes = Vec::new();
            for _ in 0..cursor.varint()? {
                let key = read_key(&mut cursor)?;
                let version = Version(cursor.varint()?);
                let expires_at = expiry(cursor.varint()?);
                let stored = match cursor.slice()? {
                    [] => None,
                    document => Some(StoredDocument::decode(document)?),
                };
                let lease = stored.and_then(|stored| stored.lease);
                let value = stored.map(|stored| stored.value());
                let operation =
                    if value.is_some() { VersionOperation::Put } else { VersionOperation::Delete };
                writes.push(Write { key, version, expires_at, lease, value, operation });
            }
            Some(writes)
        };
        let writes = [writes()?, writes()?];

        let mut txn = Self { writes, ..header };
        if !cursor.is_empty() {
            txn.read_history(&mut cursor)?;
        }
        cursor.is_empty().then_some(txn)
    }

    fn read_history(&mut self, cursor: &mut Cursor<'_>) -> Option<()> {
        self.has_history = true;
        self.attribution = match cursor.slice()? {
            [] => None,
            encoded => Some(Attribution::decode(Bytes::copy_from_slice(encoded))?),
        };

        for write in self.writes.iter_mut().flatten() {
            write.operation = VersionOperation::from_tag(cursor.u8()?)?;
        }
        Some(())
    }

    fn read_header(cursor: &mut Cursor<'_>) -> Option<Self> {
        Some(Self {
            vote: cursor.u64()?,
            since: Timestamp::from_millis(cursor.u64()?),
            not_after: Timestamp::from_millis(cursor.u64()?),
            home: ShardId(cursor.u32()?),
            keys: (0..cursor.varint()?).map(|_| read_key(cursor)).collect::<Option<_>>()?,
            writes: Default::default(),
            has_history: false,
            attribution: None,
        })
    }
}

/// The state that a snapshot or backup must show for a locked key, given the outcome of the
/// transaction that holds the lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ResolvedIntent {
    /// A committed transaction stores this value.
    Stored { value: Value, version: Version, expires_at: Option<Timestamp>, lease: Option<LeaseId> },
    /// A committed transaction deletes the document.
    Removed,
    /// The document is unchanged, and has this original expiry time.
    Expires(Timestamp),
}

impl ResolvedIntent {
    /// Decodes one row of [`locked_rows`], and adds the effective state of the affected keys to
    /// `fates`. Rows must be passed in key order.
    ///
    /// `decide` is called with a transaction's primary shard, its id, and the sequence number that
    /// this shard assigned when it prepared the transaction. If the transaction has committed with
    /// that sequence number, `decide` returns whether its conditions held. Otherwise `decide`
    /// returns `None`.
    ///
    /// # Errors
    ///
    /// CORRUPTION if the row is malformed.
    pub fn read(
        key: &[u8],
        row: &[u8],
        fates: &mut BTreeMap<String, Self>,
        decide: impl Fn(ShardId, TxnId, PrepareNumber) -> Option<bool>,
    ) -> Result<()> {
        if let Some(key) = key.strip_prefix(&LOCK) {
            let lock = Lock::decode(row).ok_or_else(malformed)?;
            if let Some(at) = lock.expires_at {
                let key = std::str::from_utf8(key).map_err(|_| malformed())?;
                fates.insert(key.to_owned(), Self::Expires(at));
            }
            return Ok(());
        }

        let id = id_of(key).ok_or_else(malformed)?;
        let held = PreparedTxn::decode(row).ok_or_else(malformed)?;
        let Some(succeeded) = decide(held.home, id, held.vote) else { return Ok(()) };

        let [operations, otherwise] = held.writes;
        for write in if succeeded { operations } else { otherwise } {
            let Write { key, version, expires_at, lease, value, .. } = write;
            let stored = |value| Self::Stored { value, version, expires_at, lease };
            fates.insert(key.into_string(), value.map_or(Self::Removed, stored));
        }
        Ok(())
    }
}

/// The key range of the lock rows, followed by the rows of prepared transactions.
pub const fn locked_rows() -> KeyRange<'static> {
    KeyRange::new(&LOCK, Some(&HELD_END))
}

/// The key range of the decision rows.
pub const fn decided_rows() -> KeyRange<'static> {
    KeyRange::new(&DECISION, Some(&DECISIONS_END))
}

/// Returns the lock on `key`.
///
/// # Errors
///
/// Engine read errors; CORRUPTION if the row is malformed.
pub(crate) fn lock_of(engine: &dyn Reader, key: &[u8]) -> Result<Option<Lock>> {
    let mut lock = Ok(None);
    engine.get_with(&lock_key(key), &mut |row| {
        lock = Lock::decode(row.value).map(Some).ok_or_else(malformed);
    })?;
    lock
}

/// Returns the locks of transactions that may write a key of `range`, one for each transaction.
///
/// # Errors
///
/// As [`lock_of`].
pub(crate) fn locks_in(engine: &dyn Reader, range: KeyRange<'_>) -> Result<Vec<Lock>> {
    let mut found = Vec::new();
    let mut seen = BTreeSet::new();
    visit_locks(engine, range, |_, lock| {
        if lock.is_written && seen.insert(lock.id) {
            found.push(lock);
        }
    })?;
    Ok(found)
}

/// Calls `visit` with each locked key of `range` and its lock.
///
/// # Errors
///
/// As [`lock_of`].
pub(crate) fn visit_locks(
    engine: &dyn Reader,
    range: KeyRange<'_>,
    mut visit: impl FnMut(&str, Lock),
) -> Result<()> {
    let start = lock_key(range.start);
    let end = range.end.map(lock_key);
    let range = KeyRange::new(&start, Some(end.as_deref().unwrap_or(&HELD)));

    let mut rows = engine.scan(range, Direction::Forward)?;
    while let Some(row) = rows.next()? {
        let key = std::str::from_utf8(&row.key[LOCK.len()..]).map_err(|_| malformed())?;
        visit(key, Lock::decode(row.value).ok_or_else(malformed)?);
    }
    Ok(())
}

/// Returns up to `count` transactions that were prepared in this shard at or before `upto`, without
/// their writes, which can be huge.
///
/// # Errors
///
/// As [`lock_of`].
pub(crate) fn prepared_before(
    engine: &dyn Reader,
    upto: Timestamp,
    count: usize,
) -> Result<Vec<(TxnId, PreparedTxn)>> {
    let mut found = Vec::new();
    let mut rows = engine.scan(KeyRange::new(&HELD, Some(&HELD_END)), Direction::Forward)?;
    while found.len() < count
        && let Some(row) = rows.next()?
    {
        let id = id_of(row.key).ok_or_else(malformed)?;
        let held = PreparedTxn::read_header(&mut Cursor::new(row.value)).ok_or_else(malformed)?;
        if held.since <= upto {
            found.push((id, held));
        }
    }
    Ok(found)
}

/// Returns up to `count` commit records of transactions that committed in this shard at or before
/// the time `upto`. Skips records that a `Forget` step has released, because all of their
/// participants have applied the decision.
///
/// # Errors
///
/// As [`lock_of`].
pub(crate) fn decided_before(
    engine: &dyn Reader,
    upto: Timestamp,
    count: usize,
) -> Result<Vec<(TxnId, Decision)>> {
    let mut found = Vec::new();
    let mut rows = engine.scan(decided_rows(), Direction::Forward)?;
    while found.len() < count
        && let Some(row) = rows.next()?
    {
        let id = id_of(row.key).ok_or_else(malformed)?;
        if row.expires_at.is_none()
            && let Some(decision) = Decision::read(row.value)?
            && decision.since <= upto
        {
            found.push((id, decision));
        }
    }
    Ok(found)
}

/// Returns the commit record of `id`, if this shard has one.
///
/// # Errors
///
/// As [`lock_of`].
pub(crate) fn decision_of(engine: &dyn Reader, id: TxnId) -> Result<Option<Decision>> {
    let mut found = Ok(None);
    engine.get_with(&decision_key(id), &mut |row| found = Decision::read(row.value))?;
    found
}

pub(super) fn lock_key(key: &[u8]) -> RowKey {
    let mut row = RowKey::from(&LOCK);
    row.extend(key);
    row
}

pub(super) fn prepared_key(id: TxnId) -> RowKey {
    of_id(HELD, id)
}

pub(super) fn decision_key(id: TxnId) -> RowKey {
    of_id(DECISION, id)
}

fn of_id(prefix: [u8; 2], id: TxnId) -> RowKey {
    let mut row = RowKey::from(&prefix);
    row.extend(&id.0.to_be_bytes());
    row
}

pub(super) fn id_of(row: &[u8]) -> Option<TxnId> {
    Some(TxnId(u128::from_be_bytes(row.get(HELD.len()..)?.try_into().ok()?)))
}

fn expiry(millis: u64) -> Option<Timestamp> {
    (millis > 0).then(|| Timestamp::from_millis(millis))
}

fn read_key(cursor: &mut Cursor<'_>) -> Option<Key> {
    Key::new(std::str::from_utf8(cursor.slice()?).ok()?.to_owned()).ok()
}

pub(super) fn malformed() -> Error {
    Error::new(Reason::Corruption, "a stored cross-shard transaction record is malformed")
}

#[cfg(test)]
mod tests {
    use kvstore_core::command::{OperationResult, TxnOutcome};

    use super::*;

    const TIME: Timestamp = Timestamp::from_millis(1_000);

    /// Checks that a row round-trips, and that truncated or extended rows are rejected.
    fn check<T: PartialEq + std::fmt::Debug>(
        value: T,
        row: &[u8],
        decode: impl Fn(&[u8]) -> Option<T>,
    ) {
        assert_eq!(decode(row), Some(value));
        for end in 0..row.len() {
            assert!(decode(&row[..end]).is_none(), "{end} of {}", row.len());
        }
        assert!(decode(&[row, b"0"].concat()).is_none());
    }

    #[test]
    fn rows_of_transactions_read_back() {
        let key = |text: &str| Key::new(text.to_owned()).expect("a key");
        let id = TxnId(7 << 100);
        for expires_at in [None, Some(TIME)] {
            let home = ShardId(3);
            let lock =
                Lock { id, vote: 9, age: 5, not_after: TIME, home, is_written: true, expires_at };
            check(lock, &lock.encode(), Lock::decode);
        }
        let write = |name, value: Option<Value>| {
            let operation =
                if value.is_some() { VersionOperation::Put } else { VersionOperation::Delete };
            let (version, expires_at) = (Version(300), Some(TIME));
            Write { key: key(name), version, expires_at, lease: None, value, operation }
        };
        let held = PreparedTxn {
            vote: 300,
            has_history: false,
            attribution: None,
            since: TIME,
            not_after: Timestamp::NEVER,
            home: ShardId(0),
            keys: vec![key("a"), key("b")],
            writes: [
                vec![write("a", Some(Value::Json("{}".into()))), write("b", None)],
                vec![write("a", Some(Value::Raw("".into())))],
            ],
        };
        check(held.clone(), &held.encode(), PreparedTxn::decode);

        let attribution = Attribution::decode(Bytes::from_static(&[0, 9, 1, b'u', 0]));
        let mut attributed = PreparedTxn { has_history: true, attribution, ..held.clone() };
        attributed.writes[0][0].operation = VersionOperation::Patch;
        let row = [&held.encode()[..], &[5, 0, 9, 1, b'u', 0, 3, 5, 2]].concat();
        assert_eq!(attributed.encode(), row);
        assert_eq!(PreparedTxn::decode(&row), Some(attributed));
        assert_eq!(PreparedTxn::decode(&row[..row.len() - 1]), None);

        let outcome = TxnOutcome::Done {
            succeeded: false,
            failed: vec![1],
            results: vec![OperationResult::Put(Version(4))],
        };
        let votes = vec![(ShardId(1), 300), (ShardId(2), 8)];
        let decision = Decision {
            since: TIME,
            not_after: TIME,
            votes,
            outcome,
            time: None,
            positions: Vec::new(),
        };
        check(decision.clone(), &decision.encode(), Decision::decode);

        let positioned = Decision { positions: vec![(ShardId(1), 9)], ..decision.clone() };
        assert_eq!(positioned.encode(), [&[2, 1, 1, 9], &decision.encode()[1..]].concat());
        check(positioned.clone(), &positioned.encode(), Decision::decode);

        let dated = Decision { time: Some(TIME), ..decision.clone() };
        assert_eq!(
            dated.encode(),
            [decision.encode(), TIME.as_millis().to_le_bytes().to_vec()].concat()
        );
        assert_eq!(Decision::decode(&dated.encode()), Some(dated));
        assert_eq!(Decision::read(&Decision::ABORTED).ok(), Some(None));
        assert!(Decision::read(&[]).is_err());
        assert_eq!(id_of(&prepared_key(id)), Some(id));
    }

    #[test]
    fn intents_in_a_shard_copy_resolve_by_the_decision() {
        let key = |text: &str| Key::new(text.to_owned()).expect("a key");
        let (id, vote, home, version) = (TxnId(7), 9, ShardId(3), Version(5));
        let value = Value::Json("1".into());
        let write = |name, value| Write {
            key: key(name),
            version,
            expires_at: None,
            lease: None,
            value,
            operation: VersionOperation::Put,
        };
        let held = PreparedTxn {
            vote,
            since: TIME,
            not_after: TIME,
            home,
            has_history: false,
            attribution: None,
            keys: ["checked", "gone", "stored"].map(key).to_vec(),
            writes: [vec![write("stored", Some(value.clone())), write("gone", None)], vec![]],
        };
        let lock = |expires_at| {
            Lock { id, vote, age: 1, not_after: TIME, home, is_written: true, expires_at }.encode()
        };
        let rows = [
            (lock_key(b"checked"), lock(Some(TIME))),
            (lock_key(b"gone"), lock(Some(TIME))),
            (lock_key(b"stored"), lock(None)),
            (prepared_key(id), held.encode()),
        ];
        let fates = |decided: Option<bool>| {
            let mut fates = BTreeMap::new();
            for (key, row) in &rows {
                let decide = |at, of, with| {
                    assert_eq!((at, of, with), (home, id, vote));
                    decided
                };
                ResolvedIntent::read(key, row, &mut fates, decide).expect("rows of transactions");
            }
            fates.into_iter().collect::<Vec<_>>()
        };
        let fate = |name: &str, fate| (name.to_owned(), fate);
        let expires = || ResolvedIntent::Expires(TIME);
        let stored = ResolvedIntent::Stored { value, version, expires_at: None, lease: None };
        let committed = [
            fate("checked", expires()),
            fate("gone", ResolvedIntent::Removed),
            fate("stored", stored),
        ];
        assert_eq!(fates(Some(true)), committed);
        for decided in [None, Some(false)] {
            assert_eq!(fates(decided), [fate("checked", expires()), fate("gone", expires())]);
        }
    }
}
