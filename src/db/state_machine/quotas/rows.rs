//! The rows of a shard's quotas. None has an expiry time, and all numbers are varints.
//!
//! | Row | Key | Value |
//! |---|---|---|
//! | catalog | `00 51` | see `QuotaCatalog::put` |
//! | progress | `00 52` | mark sequence, recount pass, and during a recount its cursor (slice) |
//! | ledger | `00 53`, key | document, index and history bytes, then the length of each tenant's prefix |
//! | counter | `00 54`, tenant | keys, total bytes, index bytes, history bytes |
//! | mark | `00 55`, tenant | keys and bytes in all shards, and from cluster version 7 optionally the history bytes |

use std::sync::Arc;

use kvstore_core::cluster::{QuotaCatalog, TENANTS_PER_KEY_MAX};
use kvstore_core::command::QuotaMark;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::beyond_prefix;
use kvstore_storage::engine::{Direction, KeyRange, RESERVED_PREFIX, Reader};
use kvstore_storage::util::coding::{Cursor, put_slice, put_varint};
use smallvec::SmallVec;

use crate::state_machine::record::RowKey;

/// The key of the catalog row.
pub const CATALOG: [u8; 2] = [RESERVED_PREFIX, b'Q'];
pub(super) const PROGRESS: [u8; 2] = [RESERVED_PREFIX, b'R'];
pub(crate) const LEDGER: [u8; 2] = [RESERVED_PREFIX, b'S'];
pub(super) const COUNTER: [u8; 2] = [RESERVED_PREFIX, b'T'];
pub(super) const MARK: [u8; 2] = [RESERVED_PREFIX, b'U'];
/// The exclusive end of all quota rows.
pub(crate) const END: [u8; 2] = [RESERVED_PREFIX, b'V'];

/// The quotas of one shard, and the progress of their maintenance.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ShardQuotas {
    pub catalog: Arc<QuotaCatalog>,
    /// The number of mark commands that the shard has applied.
    pub mark_sequence: u64,
    /// The number of recounts that have started.
    pub(super) pass: u64,
    /// The row key at which the recount resumes, or `None` once it is complete.
    pub(super) cursor: Option<Vec<u8>>,
}

/// The data of a tenant.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    pub keys: u64,
    /// The total, which includes the next two fields.
    pub bytes: u64,
    pub index_bytes: u64,
    pub history_bytes: u64,
}

/// The counter and the mark of a tenant in one shard.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TenantRow {
    pub tenant: String,
    pub usage: Usage,
    pub mark: Option<QuotaMark>,
}

/// What one key adds to the counters. The default value has no row.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct LedgerRow {
    /// The size of the key and its value, or 0 if the key does not exist.
    pub(super) document_bytes: u64,
    pub(super) index_bytes: u64,
    pub(super) history_bytes: u64,
    /// The prefix length of each tenant whose counter includes this row, in ascending order.
    pub(super) tenants: SmallVec<u16, TENANTS_PER_KEY_MAX>,
}

impl ShardQuotas {
    /// Reads the quotas. Returns `None` if the shard never had one.
    ///
    /// # Errors
    ///
    /// As [`read_catalog`].
    pub fn read(engine: &dyn Reader) -> Result<Option<Self>> {
        let Some(catalog) = read_catalog(engine)?.map(Arc::new) else { return Ok(None) };

        let quotas = read_row(engine, &PROGRESS, |row| {
            Some(Self {
                catalog: Arc::clone(&catalog),
                mark_sequence: row.varint()?,
                pass: row.varint()?,
                cursor: if row.is_empty() { None } else { Some(row.slice()?.to_vec()) },
            })
        })?;
        quotas.ok_or_else(malformed).map(Some)
    }

    /// True if no recount is due, so that the counters are exact.
    pub const fn is_counted(&self) -> bool {
        self.cursor.is_none()
    }

    pub(super) fn put_progress(&self, row: &mut Vec<u8>) {
        put_varint(row, self.mark_sequence);
        put_varint(row, self.pass);
        if let Some(cursor) = &self.cursor {
            put_slice(row, cursor);
        }
    }
}

impl Usage {
    pub fn add(&mut self, other: Self) {
        self.combine(other, u64::saturating_add);
    }

    pub(super) fn subtract(&mut self, other: Self) {
        self.combine(other, u64::saturating_sub);
    }

    fn combine(&mut self, other: Self, operation: fn(u64, u64) -> u64) {
        self.keys = operation(self.keys, other.keys);
        self.bytes = operation(self.bytes, other.bytes);
        self.index_bytes = operation(self.index_bytes, other.index_bytes);
        self.history_bytes = operation(self.history_bytes, other.history_bytes);
    }

    pub(super) fn put(self, row: &mut Vec<u8>) {
        for number in [self.keys, self.bytes, self.index_bytes, self.history_bytes] {
            put_varint(row, number);
        }
    }

    pub(super) fn read(row: &mut Cursor<'_>) -> Option<Self> {
        Some(Self {
            keys: row.varint()?,
            bytes: row.varint()?,
            index_bytes: row.varint()?,
            history_bytes: row.varint()?,
        })
    }
}

impl From<Usage> for QuotaMark {
    fn from(Usage { keys, bytes, history_bytes, .. }: Usage) -> Self {
        Self { keys, bytes, history_bytes }
    }
}

impl LedgerRow {
    pub(super) fn usage(&self) -> Usage {
        let &Self { document_bytes, index_bytes, history_bytes, .. } = self;
        let bytes = document_bytes.saturating_add(index_bytes).saturating_add(history_bytes);
        Usage { keys: (document_bytes > 0).into(), bytes, index_bytes, history_bytes }
    }

    pub(super) fn put(&self, row: &mut Vec<u8>) {
        let sizes = [self.document_bytes, self.index_bytes, self.history_bytes];
        for number in sizes.into_iter().chain(self.tenants.iter().copied().map(u64::from)) {
            put_varint(row, number);
        }
    }

    pub(super) fn read(key: &[u8], row: &mut Cursor<'_>) -> Option<Self> {
        let mut ledger = Self {
            document_bytes: row.varint()?,
            index_bytes: row.varint()?,
            history_bytes: row.varint()?,
            tenants: SmallVec::new(),
        };

        while !row.is_empty() {
            let length = u16::try_from(row.varint()?).ok();
            ledger.tenants.push(length.filter(|length| usize::from(*length) <= key.len())?);
        }
        Some(ledger)
    }
}

/// Reads the shard's catalog. Returns `None` if the shard never had one.
///
/// # Errors
///
/// Engine read errors; CORRUPTION if a row is malformed.
pub fn read_catalog(engine: &dyn Reader) -> Result<Option<QuotaCatalog>> {
    read_row(engine, &CATALOG, QuotaCatalog::read)
}

/// Reads the rows of `tenant`, which need not exist.
///
/// # Errors
///
/// As [`read_catalog`].
pub fn read_tenant(engine: &dyn Reader, tenant: &str) -> Result<TenantRow> {
    let usage = read_row(engine, &row_key(COUNTER, tenant.as_bytes()), Usage::read)?;
    let mark = read_row(engine, &row_key(MARK, tenant.as_bytes()), QuotaMark::read)?;
    Ok(TenantRow { tenant: tenant.to_owned(), usage: usage.unwrap_or_default(), mark })
}

/// Reads the first `limit` tenants from `start` on that begin with `prefix`, and that have data or
/// a mark.
///
/// # Errors
///
/// As [`read_catalog`].
pub fn read_tenants(
    engine: &dyn Reader,
    prefix: &[u8],
    start: &[u8],
    limit: usize,
) -> Result<Vec<TenantRow>> {
    let mut tenants = Vec::<TenantRow>::new();
    for kind in [COUNTER, MARK] {
        let first = row_key(kind, start.max(prefix));
        let end = beyond_prefix(&row_key(kind, prefix));
        let mut rows = engine.scan(KeyRange::new(&first, end.as_deref()), Direction::Forward)?;

        for _ in 0..limit {
            let Some(row) = rows.next()? else { break };
            let name = std::str::from_utf8(&row.key[kind.len()..]).map_err(|_| malformed())?;

            let position = tenants.partition_point(|it| it.tenant.as_str() < name);
            if tenants.get(position).is_none_or(|it| it.tenant != name) {
                tenants.insert(position, TenantRow { tenant: name.into(), ..TenantRow::default() });
            }
            if kind == COUNTER {
                tenants[position].usage = decode(row.value, Usage::read)?;
            } else {
                tenants[position].mark = Some(decode(row.value, QuotaMark::read)?);
            }
        }
    }

    tenants.truncate(limit);
    Ok(tenants)
}

pub(super) fn row_key(kind: [u8; 2], name: &[u8]) -> RowKey {
    let mut key: RowKey = smallvec::from_elem(0, kind.len() + name.len());
    key[..kind.len()].copy_from_slice(&kind);
    key[kind.len()..].copy_from_slice(name);
    key
}

pub(super) fn read_row<T>(
    engine: &dyn Reader,
    key: &[u8],
    read: impl Fn(&mut Cursor<'_>) -> Option<T>,
) -> Result<Option<T>> {
    let mut found = None;
    engine.get_with(key, &mut |row| found = Some(decode(row.value, &read)))?;
    found.transpose()
}

fn decode<T>(row: &[u8], read: impl Fn(&mut Cursor<'_>) -> Option<T>) -> Result<T> {
    let mut cursor = Cursor::new(row);
    read(&mut cursor).filter(|_| cursor.is_empty()).ok_or_else(malformed)
}

fn malformed() -> Error {
    Error::new(Reason::Corruption, "a record of the quotas is malformed or missing")
}
