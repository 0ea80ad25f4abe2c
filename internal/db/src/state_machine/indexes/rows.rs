//! The rows of a shard's secondary indexes. Sizes in parentheses are in bytes.
//!
//! | Row | Key | Value |
//! |---|---|---|
//! | catalog | `00 77` | generation, number of indexes, each: id, definition (`IndexDefinition::put`), backfilled documents (varints), is building (1), and if so its cursor (slice) |
//! | entry | `00 78`, id (8, big-endian), partition, the sort key of each field, the key without its scope | length of the last sort key (varint) |
//! | reverse | `00 79`, id (8, big-endian), the key without the index's prefix | the sort key of each field |
//!
//! The partition is the key's scope (`IndexDefinition::scope`) without the index's prefix. Entries
//! and reverse rows expire with their document. The reverse row locates the entry, so that a write
//! need not read the document that it replaces.

use std::sync::Arc;

use kvstore_json::{push_sort_key, select};

use crate::cluster::{IndexCatalog, IndexDefinition};
use crate::command::fields::{read_bool, read_many};
use crate::error::{Error, Reason, Result};
use crate::state_machine::record::RowKey;
use crate::storage::{RESERVED_PREFIX, Reader};
use crate::util::coding::{Cursor, put_slice, put_varint};

pub const CATALOG: [u8; 2] = [RESERVED_PREFIX, b'w'];
pub const ENTRY: [u8; 2] = [RESERVED_PREFIX, b'x'];
pub(crate) const REVERSE: [u8; 2] = [RESERVED_PREFIX, b'y'];

/// The exclusive end of all index rows.
pub(crate) const END: [u8; 2] = [RESERVED_PREFIX, b'z'];

/// The indexes of one shard.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ShardCatalog {
    /// The generation of the cluster's catalog that the shard has applied.
    pub generation: u64,
    /// The indexes, in id order.
    pub indexes: Vec<ShardIndex>,
}

/// One index of one shard. Writes maintain it even while it is building.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardIndex {
    pub(crate) id: u64,
    pub(crate) definition: Arc<IndexDefinition>,
    /// The key at which the backfill resumes, or `None` once it is complete.
    pub(crate) cursor: Option<Vec<u8>>,
    /// The number of documents that the backfill has indexed.
    pub(crate) documents: u64,
}

/// The concatenated sort keys of a document's indexed fields.
pub(super) struct SortKeys {
    pub(super) bytes: Vec<u8>,
    last_start: usize,
}

impl ShardCatalog {
    /// Reads the catalog from `engine`. Returns `None` if the shard never had an index.
    ///
    /// # Errors
    ///
    /// Engine read errors; CORRUPTION if the row is malformed.
    pub fn read(engine: &dyn Reader) -> Result<Option<Self>> {
        let malformed = || Error::new(Reason::Corruption, "the shard's index catalog is malformed");

        let mut catalog = Ok(None);
        engine.get_with(&CATALOG, &mut |row| {
            catalog = Self::decode(row.value).map(Some).ok_or_else(malformed);
        })?;
        catalog
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut row = Vec::with_capacity(64 * self.indexes.len());
        put_varint(&mut row, self.generation);
        put_varint(&mut row, self.indexes.len() as u64);

        for ShardIndex { id, definition, cursor, documents } in &self.indexes {
            put_varint(&mut row, *id);
            definition.put(&mut row);
            put_varint(&mut row, *documents);
            row.push(cursor.is_some().into());
            if let Some(cursor) = cursor {
                put_slice(&mut row, cursor);
            }
        }
        row
    }

    pub fn decode(row: &[u8]) -> Option<Self> {
        let mut row = Cursor::new(row);
        let generation = row.varint()?;
        let indexes = read_many(&mut row, |row| {
            Some(ShardIndex {
                id: row.varint()?,
                definition: Arc::new(IndexDefinition::read(row)?),
                documents: row.varint()?,
                cursor: if read_bool(row)? { Some(row.slice()?.to_vec()) } else { None },
            })
        })?;
        row.is_empty().then_some(Self { generation, indexes })
    }

    /// Returns the catalog without the shard's progress.
    pub fn definitions(&self) -> IndexCatalog {
        let indexes = self.indexes.iter().map(|it| (it.id, Arc::clone(&it.definition))).collect();
        IndexCatalog { generation: self.generation, indexes }
    }

    /// Returns the shard's part of an index of the cluster. The definitions are compared too,
    /// because the shard's catalog may come from another cluster.
    pub(crate) fn find(&self, id: u64, definition: &IndexDefinition) -> Option<&ShardIndex> {
        self.indexes.iter().find(|index| index.id == id && *index.definition == *definition)
    }

    /// Returns the indexes that cover `key`.
    pub(super) fn covering(&self, key: &[u8]) -> impl Iterator<Item = &ShardIndex> {
        self.indexes.iter().filter(move |index| index.definition.scope(key).is_some())
    }
}

impl ShardIndex {
    /// True if the index has an entry for every document that it covers.
    pub(crate) const fn is_ready(&self) -> bool {
        self.cursor.is_none()
    }

    /// Returns the entry and the reverse row that a document must have, if the index covers its key.
    /// `json` is `None` for a raw value.
    pub(crate) fn rows_of(
        &self,
        key: &[u8],
        json: Option<&[u8]>,
    ) -> Option<[(RowKey, Vec<u8>); 2]> {
        self.definition.scope(key)?;

        let sort_keys = self.sort_keys(json);
        let entry = (self.entry_key(key, &sort_keys.bytes), sort_keys.entry_value());
        Some([entry, (self.reverse_key(key), sort_keys.bytes)])
    }

    /// Returns the prefix of the entries of all keys in `scope`.
    pub(crate) fn entry_prefix(&self, scope: &[u8]) -> RowKey {
        let mut row = row_prefix(ENTRY, self.id);
        row.extend_from_slice(&scope[self.definition.prefix().len()..]);
        row
    }

    pub(super) fn entry_key(&self, key: &[u8], sort_keys: &[u8]) -> RowKey {
        let scope = self.definition.scope(key).expect("the index covers the key");

        let mut row = self.entry_prefix(scope);
        row.extend_from_slice(sort_keys);
        row.extend_from_slice(&key[scope.len()..]);
        row
    }

    pub(super) fn reverse_key(&self, key: &[u8]) -> RowKey {
        let mut row = row_prefix(REVERSE, self.id);
        row.extend_from_slice(&key[self.definition.prefix().len()..]);
        row
    }

    pub(super) fn sort_keys(&self, json: Option<&[u8]>) -> SortKeys {
        let mut keys = SortKeys { bytes: Vec::with_capacity(64), last_start: 0 };
        for field in self.definition.fields() {
            keys.last_start = keys.bytes.len();
            push_sort_key(json.and_then(|json| select(json, field)), &mut keys.bytes);
        }
        keys
    }
}

impl SortKeys {
    pub(super) fn entry_value(&self) -> Vec<u8> {
        let mut value = Vec::new();
        put_varint(&mut value, (self.bytes.len() - self.last_start) as u64);
        value
    }
}

/// Returns the prefix of the entries or of the reverse rows of the index `id`.
pub(super) fn row_prefix(kind: [u8; 2], id: u64) -> RowKey {
    let mut row = RowKey::from_slice(&kind);
    row.extend_from_slice(&id.to_be_bytes());
    row
}

/// Returns the id of the index that owns an entry or a reverse row.
pub(crate) fn id_of(row_key: &[u8]) -> Option<u64> {
    let rest = row_key.strip_prefix(&ENTRY).or_else(|| row_key.strip_prefix(&REVERSE))?;
    Some(u64::from_be_bytes(*rest.first_chunk()?))
}
