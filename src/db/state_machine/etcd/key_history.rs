//! Lists the puts and deletes of one key from the revision index.

use bytes::Bytes;
use kvstore_core::command::etcd::{
    EtcdError, EtcdOutcome, EtcdResponse, RangeResult, Record, RecordMeta, Revision,
};
use kvstore_core::command::fields::{read_bool, read_count, read_key};
use kvstore_core::error::Result;
use kvstore_core::types::{Key, Value};
use kvstore_storage::engine::{Direction, KeyRange, Reader};
use kvstore_storage::util::coding::{Cursor, put_slice, put_varint};

use super::PAGE_BYTES;
use super::index::{index_key, meta_of, parse};
use super::keyspace::{Keyspace, LiveKey, RecentWrites};
use crate::state_machine::ChangeLogBounds;
use crate::state_machine::work::WorkBudget;

/// A read of one page of a key's history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyHistoryQuery {
    pub key: Key,
    /// The newest revision to list, which may be in the future.
    pub max_revision: Revision,
    /// The maximum number of changes, at least 1.
    pub limit: usize,
    pub omits_values: bool,
}

impl KeyHistoryQuery {
    /// Encodes the key (slice), the revision and the limit (varints), and the flag (1).
    pub(crate) fn put(&self, buffer: &mut Vec<u8>) {
        put_slice(buffer, self.key.as_bytes());
        put_varint(buffer, self.max_revision);
        put_varint(buffer, self.limit as u64);
        buffer.push(self.omits_values.into());
    }

    pub(crate) fn read(cursor: &mut Cursor<'_>) -> Option<Self> {
        Some(Self {
            key: read_key(cursor)?,
            max_revision: cursor.varint()?,
            limit: read_count(cursor).filter(|limit| *limit > 0)?,
            omits_values: read_bool(cursor)?,
        })
    }

    /// Returns a page of records, newest first. As in etcd's events, the record of a delete has
    /// only a key and a mod revision. `view` must not change meanwhile.
    ///
    /// # Errors
    ///
    /// Engine read errors; CORRUPTION if rows are malformed or missing.
    pub(crate) fn run(&self, view: &dyn Reader) -> Result<EtcdOutcome> {
        let Some(bounds) = ChangeLogBounds::read_stored(view)?.filter(ChangeLogBounds::is_etcd)
        else {
            return Ok(EtcdOutcome { revision: 0, result: Err(EtcdError::NotInEtcdMode) });
        };

        let page = EtcdResponse::Page { result: self.read_page(view, bounds)?, resume: None };
        Ok(EtcdOutcome { revision: bounds.revision(), result: Ok(page) })
    }

    /// The history ends with the key's state at the compacted revision. Older entries stay in the
    /// index until they are trimmed, but are hidden because users compact to erase old secrets.
    fn read_page(&self, view: &dyn Reader, bounds: ChangeLogBounds) -> Result<RangeResult> {
        let recent = RecentWrites::default();
        let mut work = WorkBudget::default();
        work.meters_reads = true;
        let keyspace = Keyspace::new(view, bounds, &recent, &work);

        let compacted = bounds.compacted().unwrap_or(0);
        let start = index_key(self.key.as_bytes(), self.max_revision.max(compacted));
        let end = index_key(self.key.as_bytes(), 0);
        let mut rows = view.scan(KeyRange::new(&start, Some(&end)), Direction::Forward)?;

        let mut page = RangeResult::default();
        let mut bytes = 0;
        while let Some(row) = rows.next()? {
            let (_, revision) = parse(row.key)?;
            let meta = meta_of(row.value)?;
            if revision > self.max_revision || (revision <= compacted && meta.is_none()) {
                break;
            }

            if page.records.len() >= self.limit || bytes >= PAGE_BYTES || work.is_spent() {
                page.more = true;
                break;
            }

            let record = self.load(&keyspace, revision, meta)?;
            bytes += record.size_bytes();
            page.records.push(record);
            if revision <= compacted {
                break;
            }
        }

        debug_assert!(!page.more || !page.records.is_empty(), "every page makes progress");
        Ok(page)
    }

    /// Returns the record of an index entry.
    fn load(
        &self,
        keyspace: &Keyspace<'_>,
        revision: Revision,
        meta: Option<RecordMeta>,
    ) -> Result<Record> {
        let Some(meta) = meta else {
            let meta = RecordMeta { mod_revision: revision, ..RecordMeta::default() };
            return Ok(Record { key: self.key.clone(), value: Value::Raw(Bytes::new()), meta });
        };

        let reads_value = !self.omits_values;
        let is_superseded =
            reads_value && keyspace.current(&self.key)?.is_none_or(|it| it.meta != meta);
        let live = LiveKey::Indexed { key: self.key.as_bytes(), meta, is_superseded };
        keyspace.load(live, reads_value)
    }
}
