//! A range read of etcd mode, and the filtering, sorting and limiting of its records.

use std::cmp::Ordering;
use std::ops::RangeInclusive;

use bytes::Bytes;

use super::{KeySpan, Record, RecordMeta, Revision};
use crate::types::Value;

/// A read of the keys in a span.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RangeQuery {
    /// The keys.
    pub span: KeySpan,
    /// The revision to read, or `None` for the current state.
    pub revision: Option<Revision>,
    /// Maximum number of records, which applies after filtering and sorting.
    pub limit: u64,
    /// The field by which records are sorted. Ties are in ascending key order.
    pub sort: SortTarget,
    /// True if the largest record comes first.
    pub is_descending: bool,
    /// True if the records have empty values.
    pub keys_only: bool,
    /// True if only the count is returned.
    pub count_only: bool,
    /// Records that were last written outside these revisions are omitted, but still counted.
    pub mod_revisions: RangeInclusive<Revision>,
    /// Records that were created outside these revisions are omitted, but still counted.
    pub create_revisions: RangeInclusive<Revision>,
}

/// The field by which records are sorted. The discriminants are the encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SortTarget {
    /// The key.
    Key = 0,
    /// The number of writes.
    Writes = 1,
    /// The revision that created the key.
    CreateRevision = 2,
    /// The revision of the last write.
    ModRevision = 3,
    /// The value's bytes.
    Value = 4,
}

/// The result of a [`RangeQuery`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RangeResult {
    /// The records, in the requested order.
    pub records: Vec<Record>,
    /// The number of keys in the span, regardless of the limit and the filters.
    pub count: u64,
    /// True if the limit has excluded a record.
    pub more: bool,
}

impl RangeQuery {
    /// Returns a query for the current records of all keys in `span`, in ascending order.
    pub const fn new(span: KeySpan) -> Self {
        Self {
            span,
            revision: None,
            limit: u64::MAX,
            sort: SortTarget::Key,
            is_descending: false,
            keys_only: false,
            count_only: false,
            mod_revisions: 0..=Revision::MAX,
            create_revisions: 0..=Revision::MAX,
        }
    }

    /// True if the records are requested in the order in which they are stored.
    pub fn is_in_key_order(&self) -> bool {
        self.sort == SortTarget::Key && !self.is_descending
    }

    /// True unless the query reads the current record of one key.
    pub const fn may_scan(&self) -> bool {
        self.span.is_range() || self.revision.is_some()
    }

    /// True if the values are returned or sorted.
    pub fn reads_values(&self) -> bool {
        !self.keys_only || self.sort == SortTarget::Value
    }

    fn order(&self, a: &Record, b: &Record) -> Ordering {
        let order = match self.sort {
            SortTarget::Key => a.key.cmp(&b.key),
            SortTarget::Writes => a.meta.writes.cmp(&b.meta.writes),
            SortTarget::CreateRevision => a.meta.create_revision.cmp(&b.meta.create_revision),
            SortTarget::ModRevision => a.meta.mod_revision.cmp(&b.meta.mod_revision),
            SortTarget::Value => a.value.bytes().cmp(b.value.bytes()),
        };
        let order = if self.is_descending { order.reverse() } else { order };
        order.then_with(|| a.key.cmp(&b.key))
    }
}

/// Builds the result of a query from keys or pages that arrive in key order. It holds at most twice
/// as many records as the query's limit.
#[derive(Debug, Default)]
pub struct RangeCollector {
    result: RangeResult,
    bytes: usize,
}

impl RangeCollector {
    /// Counts a key. Returns true if its record must be passed to [`Self::push`].
    pub fn count(&mut self, query: &RangeQuery, meta: &RecordMeta) -> bool {
        self.result.count += 1;

        let is_selected = !query.count_only
            && query.mod_revisions.contains(&meta.mod_revision)
            && query.create_revisions.contains(&meta.create_revision);
        let is_full = query.is_in_key_order() && self.result.records.len() as u64 >= query.limit;
        self.result.more |= is_selected && is_full;
        is_selected && !is_full
    }

    /// Adds a record that was counted.
    pub fn push(&mut self, query: &RangeQuery, record: Record) {
        self.bytes += record.size_bytes();
        self.result.records.push(record);

        if self.result.records.len() as u64 / 2 >= query.limit {
            self.apply_limit(query);
        }
    }

    /// Adds the result for the next part of the span.
    pub fn extend(&mut self, query: &RangeQuery, page: RangeResult) {
        self.result.count += page.count;
        self.result.more |= page.more;
        for record in page.records {
            self.push(query, record);
        }
    }

    /// Returns the size of the records that the collector holds.
    pub const fn size_bytes(&self) -> usize {
        self.bytes
    }

    /// True if the limit has excluded a record.
    pub const fn has_more(&self) -> bool {
        self.result.more
    }

    /// Returns the result.
    pub fn finish(mut self, query: &RangeQuery) -> RangeResult {
        self.apply_limit(query);

        if query.keys_only {
            for record in &mut self.result.records {
                record.value = Value::Raw(Bytes::new());
            }
        }
        self.result
    }

    fn apply_limit(&mut self, query: &RangeQuery) {
        let records = &mut self.result.records;
        if !query.is_in_key_order() {
            records.sort_by(|a, b| query.order(a, b));
        }

        let limit = usize::try_from(query.limit).unwrap_or(usize::MAX);
        if records.len() > limit {
            self.result.more = true;
            self.bytes -= records.drain(limit..).map(|record| record.size_bytes()).sum::<usize>();
        }
    }
}
