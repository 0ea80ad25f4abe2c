//! Reads the keys of a shard in etcd mode at any retained revision.
//!
//! A key's metadata at a revision is its last index entry up to that revision. Its value is the
//! document if there is no later entry, and otherwise the row that the next write has replaced.
//! While an entry is applied, two layers shadow the engine: the writes of the entry's earlier
//! commands, and those of the current transaction.
//!
//! All reads are charged to a [`WorkBudget`]. The charges depend only on the rows, so every replica
//! stops at the same key.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use kvstore_core::command::EntryRules;
use kvstore_core::command::etcd::{
    EtcdError, KeySpan, RangeCollector, RangeQuery, RangeResult, Record, RecordMeta, Revision,
};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{Key, Value};
use kvstore_storage::engine::{KeyRange, Reader};
use smallvec::SmallVec;

use super::scan::{KeyScan, ScanMode};
use super::superseded::SupersededRecords;
use crate::state_machine::record::{StoredDocument, document_key};
use crate::state_machine::work::WorkBudget;
use crate::state_machine::{ChangeLogBounds, malformed};

/// The charge for examining one row of the index or of a layer. An entry can examine about half a
/// million. Changing it needs a new cluster version.
pub(super) const ROW_COST_BYTES: usize = 64;

/// The states that the commands of one entry have given a key, oldest first. `None` is a delete.
type Writes = SmallVec<(Revision, Option<Record>), 1>;

/// The writes of a batch, which the engine does not have yet.
#[derive(Default)]
pub(super) struct RecentWrites {
    keys: BTreeMap<Vec<u8>, Writes>,
    /// The last document that was read from the engine, because a compare-and-swap reads its key
    /// for the comparison and again for the write.
    last_read: RefCell<Option<(Key, Option<Record>)>>,
}

impl RecentWrites {
    pub(super) fn is_deleted(&self, key: &Key) -> bool {
        matches!(self.keys.get(key.as_bytes()).and_then(|writes| writes.last()), Some((_, None)))
    }

    pub(super) fn insert(&mut self, key: &Key, revision: Revision, record: Option<Record>) {
        self.keys.entry(key.as_bytes().to_vec()).or_default().push((revision, record));
    }
}

/// A key that exists at the revision of a scan.
#[derive(Clone, Copy)]
pub(super) enum LiveKey<'a> {
    Loaded(&'a Record),
    Document { key: &'a [u8], meta: RecordMeta, value: &'a Value },
    Indexed { key: &'a [u8], meta: RecordMeta, is_superseded: bool },
}

impl LiveKey<'_> {
    pub(super) const fn meta(&self) -> &RecordMeta {
        match self {
            Self::Loaded(record) => &record.meta,
            Self::Document { meta, .. } | Self::Indexed { meta, .. } => meta,
        }
    }
}

/// The state of a shard as one read or one transaction sees it.
pub(super) struct Keyspace<'a> {
    engine: &'a dyn Reader,
    bounds: ChangeLogBounds,
    recent: &'a RecentWrites,
    /// The writes of the current transaction, which only reads of the current state see.
    staged: BTreeMap<Vec<u8>, Option<Record>>,
    pub(super) work: &'a WorkBudget,
    /// False while an entry with the rules of cluster version 4 is applied.
    pub(super) has_version_5_rules: bool,
    superseded: RefCell<SupersededRecords>,
    /// True if the value of the document that a scan is visiting was loaded.
    was_value_used: Cell<bool>,
}

impl<'a> Keyspace<'a> {
    pub(super) fn new(
        engine: &'a dyn Reader,
        bounds: ChangeLogBounds,
        recent: &'a RecentWrites,
        work: &'a WorkBudget,
    ) -> Self {
        Self {
            engine,
            bounds,
            recent,
            staged: BTreeMap::new(),
            work,
            has_version_5_rules: true,
            superseded: RefCell::default(),
            was_value_used: Cell::new(false),
        }
    }

    /// Charges work as a log entry with `rules` must. A read uses the newest rules.
    pub(super) fn with_rules(mut self, rules: EntryRules) -> Self {
        self.has_version_5_rules = rules >= EntryRules::Etcd5;
        self
    }

    /// Returns the revision of the current state, including staged writes.
    pub(super) fn revision(&self) -> Revision {
        self.bounds.revision() + u64::from(!self.staged.is_empty())
    }

    /// Returns the revision that staged writes get.
    pub(super) const fn next_revision(&self) -> Revision {
        self.bounds.next
    }

    /// Makes a write visible to later reads of the current state.
    pub(super) fn stage(&mut self, key: &Key, record: Option<Record>) {
        self.staged.insert(key.as_bytes().to_vec(), record);
    }

    /// Checks that `revision` can be read. With `ignores_compaction`, it only has to be retained.
    pub(super) fn check(
        &self,
        revision: Option<Revision>,
        ignores_compaction: bool,
    ) -> Result<(), EtcdError> {
        let oldest = if ignores_compaction {
            self.bounds.first
        } else {
            self.bounds.compacted().unwrap_or(0)
        };
        match revision {
            Some(revision) if revision > self.bounds.revision() => Err(EtcdError::FutureRevision),
            Some(revision) if revision < oldest.max(1) => Err(EtcdError::Compacted),
            _ => Ok(()),
        }
    }

    /// Returns the current record of `key`, without a scan.
    pub(super) fn current(&self, key: &Key) -> Result<Option<Record>> {
        let recent = || self.recent.keys.get(key.as_bytes())?.last().map(|(_, record)| record);
        if let Some(record) = self.staged.get(key.as_bytes()).or_else(recent) {
            return Ok(record.clone());
        }

        if let Some((_, record)) =
            self.recent.last_read.borrow().as_ref().filter(|(read, _)| read == key)
        {
            return Ok(record.clone());
        }
        let record = self.document(key)?;
        self.recent.last_read.replace(Some((key.clone(), record.clone())));
        Ok(record)
    }

    /// Runs `query` until `is_complete` returns true or the work budget is spent. Also returns the
    /// key at which it has then stopped.
    pub(super) fn range(
        &self,
        query: &RangeQuery,
        is_complete: impl Fn(&RangeCollector) -> bool,
    ) -> Result<(RangeResult, Option<Key>)> {
        let mut collector = RangeCollector::default();
        let resume = self.scan(&query.span, query.revision, |live| {
            if is_complete(&collector) {
                return Ok(false);
            }

            if collector.count(query, live.meta()) {
                let record = self.load(live, query.reads_values())?;
                self.work.charge(record.size_bytes());
                collector.push(query, record);
            }
            Ok(true)
        })?;
        Ok((collector.finish(query), resume))
    }

    /// Visits in order the keys of `span` that exist at `revision`, or currently. Stops at a key if
    /// `visit` returns false for it or the work budget is spent, and returns that key.
    pub(super) fn scan(
        &self,
        span: &KeySpan,
        revision: Option<Revision>,
        mut visit: impl FnMut(LiveKey<'_>) -> Result<bool>,
    ) -> Result<Option<Key>> {
        match span {
            KeySpan::One(key) if self.work.is_spent() => Ok(Some(key.clone())),
            KeySpan::One(key) if revision.is_none() => match self.current(key)? {
                Some(record) if !visit(LiveKey::Loaded(&record))? => Ok(Some(record.key)),
                _ => Ok(None),
            },
            KeySpan::One(key) => {
                let end = [key.as_bytes(), &[0]].concat();
                self.scan_range(KeyRange::new(key.as_bytes(), Some(&end)), revision, &mut visit)
            }
            KeySpan::Range { start, end } => {
                self.scan_range(KeyRange::new(start, end.as_deref()), revision, &mut visit)
            }
        }
    }

    /// Returns the record of a key that a scan has visited. Its value is empty unless `reads_value`.
    pub(super) fn load(&self, live: LiveKey<'_>, reads_value: bool) -> Result<Record> {
        let without_value = |key, meta| Record { key, value: Value::Raw(Bytes::new()), meta };
        let (key, meta, is_superseded) = match live {
            LiveKey::Loaded(record) if reads_value => return Ok(record.clone()),
            LiveKey::Loaded(record) => return Ok(without_value(record.key.clone(), record.meta)),
            LiveKey::Document { key, meta, value } if reads_value => {
                self.was_value_used.set(true);
                return Ok(Record { key: key_of(key)?, value: value.clone(), meta });
            }
            LiveKey::Document { key, meta, .. } => return Ok(without_value(key_of(key)?, meta)),
            LiveKey::Indexed { key, meta, is_superseded } => (key_of(key)?, meta, is_superseded),
        };
        if !reads_value {
            return Ok(without_value(key, meta));
        }

        let record = if is_superseded {
            let mut records = self.superseded.borrow_mut();
            records.get(
                self.engine,
                self.work,
                &key,
                meta.mod_revision,
                self.has_version_5_rules,
            )?
        } else {
            self.document(&key)?
        };
        record.filter(|record| record.meta == meta).ok_or_else(|| {
            let message = format!(
                "the revision index lists key {key:?} at revision {}, but its value is missing",
                meta.mod_revision
            );
            Error::new(Reason::Corruption, message)
        })
    }

    /// Merges the keys of the engine with the layers above it.
    fn scan_range(
        &self,
        keys: KeyRange<'_>,
        revision: Option<Revision>,
        visit: &mut dyn FnMut(LiveKey<'_>) -> Result<bool>,
    ) -> Result<Option<Key>> {
        if keys.is_empty() {
            return Ok(None);
        }

        let mut layered = self.layered(keys, revision).into_iter().peekable();
        let mut scan = KeyScan::new(self.engine, self.work, keys, self.scan_mode(revision))?;
        loop {
            let stored = scan.current();
            let shadow = layered.next_if(|(key, _)| stored.is_none_or(|(next, _)| *key <= next));
            let shadow = shadow.map(|(key, record)| (key, record.map(LiveKey::Loaded)));
            let Some((key, live)) = shadow.or(stored) else { return Ok(None) };

            if self.work.is_spent() || !live.map_or(Ok(true), &mut *visit)? {
                return key_of(key).map(Some);
            }

            if shadow.is_none() || stored.is_some_and(|(next, _)| next == key) {
                scan.advance(self.was_value_used.take())?;
            }
        }
    }

    fn scan_mode(&self, revision: Option<Revision>) -> ScanMode {
        let revision = revision.unwrap_or(Revision::MAX);
        match self.bounds.revision().saturating_sub(revision) {
            _ if !self.has_version_5_rules => ScanMode::Exhaustive(revision),
            0 => ScanMode::Current,
            later_changes => ScanMode::Historical { revision, later_changes },
        }
    }

    /// Returns the states at `revision` that shadow the engine's for `keys`.
    fn layered(
        &self,
        keys: KeyRange<'_>,
        revision: Option<Revision>,
    ) -> BTreeMap<&[u8], Option<&Record>> {
        let bounds =
            (Bound::Included(keys.start), keys.end.map_or(Bound::Unbounded, Bound::Excluded));
        let mut layered = BTreeMap::new();

        for (key, writes) in self.recent.keys.range::<[u8], _>(bounds) {
            self.work.charge(ROW_COST_BYTES);
            let visible =
                writes.partition_point(|(written, _)| revision.is_none_or(|it| *written <= it));
            if let Some((_, record)) = writes[..visible].last() {
                layered.insert(&key[..], record.as_ref());
            }
        }

        if revision.is_none() {
            for (key, record) in self.staged.range::<[u8], _>(bounds) {
                self.work.charge(ROW_COST_BYTES);
                layered.insert(&key[..], record.as_ref());
            }
        }
        layered
    }

    fn document(&self, key: &Key) -> Result<Option<Record>> {
        let mut found = Ok(None);
        self.engine.get_with(&document_key(key.as_bytes()), &mut |row| {
            self.work.charge_read(row.value.len());
            let stored = StoredDocument::decode(row.value).ok_or_else(|| malformed(key));
            found = stored.map(|stored| Some(stored.record(key)));
        })?;
        found
    }
}

fn key_of(bytes: &[u8]) -> Result<Key> {
    let key = String::from_utf8(bytes.to_vec()).ok().and_then(|text| Key::new(text).ok());
    key.ok_or_else(|| Error::new(Reason::Corruption, "the revision index has an invalid key"))
}
