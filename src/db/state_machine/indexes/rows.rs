//! The rows of a shard's secondary indexes. Sizes in parentheses are in bytes.
//!
//! | Row | Key | Value |
//! |---|---|---|
//! | catalog | `00 77` | generation, number of indexes, each: id, definition (`IndexDefinition::put`), backfilled documents plus the [`IndexFormat`] times 2^62 (varints), is building (1), and if so its cursor (slice) |
//! | entry | `00 78`, id (8, big-endian), partition, term (`entries.rs`), the key without its scope | length of the last sort key (varint); empty for a hashed or an element entry |
//! | reverse | `00 79`, id (8, big-endian), the key without the index's prefix | the terms of the document's entries |
//!
//! The partition is the key's scope (`IndexDefinition::scope`) without the index's prefix. Entries
//! and reverse rows expire with their document. The reverse row locates the entries, so that a write
//! need not read the document that it replaces.

use std::ops::Range;
use std::sync::Arc;

use kvstore_core::cluster::{IndexCatalog, IndexDefinition};
use kvstore_core::command::fields::{read_bool, read_many};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_json::{SORT_KEY_END, sort_key_len};
use kvstore_storage::engine::{RESERVED_PREFIX, Reader};
use kvstore_storage::util::coding::{Cursor, put_slice, put_varint};

use super::entries::{DocumentEntries, split_terms};
use crate::state_machine::record::RowKey;

pub const CATALOG: [u8; 2] = [RESERVED_PREFIX, b'w'];
pub const ENTRY: [u8; 2] = [RESERVED_PREFIX, b'x'];
pub(crate) const REVERSE: [u8; 2] = [RESERVED_PREFIX, b'y'];

/// The exclusive end of all index rows.
pub(crate) const END: [u8; 2] = [RESERVED_PREFIX, b'z'];

/// Starts the terms of the hashed section, which follows the ordinary entries of its partition.
pub(super) const HASHED: u8 = SORT_KEY_END;

/// The format shares a number with the count of backfilled documents, so that release 0.4.0 can
/// still read the definitions in a backup.
const FORMAT_SHIFT: u32 = 62;

/// The rows that an index has, and the rules for writing them. The discriminants are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IndexFormat {
    /// As in release 0.4.0, with exactly one entry for each document.
    Version4 = 0,
    /// With hashed entries and field expressions.
    Version5 = 1,
    /// A complete index of `Version4` whose backfill adds the hashed entries. Writes treat it as
    /// `Version5`.
    Upgrading = 2,
}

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
    pub documents: u64,
    pub(crate) format: IndexFormat,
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

        for ShardIndex { id, definition, cursor, documents, format } in &self.indexes {
            put_varint(&mut row, *id);
            definition.put(&mut row);
            put_varint(&mut row, documents | ((*format as u64) << FORMAT_SHIFT));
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
            let id = row.varint()?;
            let definition = Arc::new(IndexDefinition::read(row)?);
            let progress = row.varint()?;
            let cursor = if read_bool(row)? { Some(row.slice()?.to_vec()) } else { None };

            let documents = progress & ((1 << FORMAT_SHIFT) - 1);
            let format = match progress >> FORMAT_SHIFT {
                0 => IndexFormat::Version4,
                1 => IndexFormat::Version5,
                2 => IndexFormat::Upgrading,
                _ => return None,
            };
            Some(ShardIndex { id, definition, cursor, documents, format })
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

    /// True if the shard has indexes in the format of cluster version 5. All indexes of a shard are
    /// upgraded together.
    pub fn needs_version_5(&self) -> bool {
        self.indexes.iter().any(|index| index.format != IndexFormat::Version4)
    }

    /// Returns the indexes that cover `key`.
    pub(in crate::state_machine) fn covering(
        &self,
        key: &[u8],
    ) -> impl Iterator<Item = &ShardIndex> {
        self.indexes.iter().filter(move |index| index.definition.scope(key).is_some())
    }
}

impl ShardIndex {
    /// True if the ordinary section is complete.
    pub const fn is_ready(&self) -> bool {
        self.is_backfilled() || matches!(self.format, IndexFormat::Upgrading)
    }

    /// True if the hashed section is complete too.
    pub(crate) const fn has_hashes(&self) -> bool {
        self.is_backfilled() && matches!(self.format, IndexFormat::Version5)
    }

    /// True if the index has all rows of its format.
    pub(crate) const fn is_backfilled(&self) -> bool {
        self.cursor.is_none()
    }

    /// Returns the cursor that the next backfill step must name. It depends on the format, because a
    /// step from before an upgrade omits keys that were then written without hashed entries.
    pub(crate) fn step_cursor(&self) -> Option<Vec<u8>> {
        let marker: &[u8] = if self.format == IndexFormat::Version4 { &[] } else { &[HASHED] };
        Some([marker, self.cursor.as_ref()?].concat())
    }

    /// Switches an index of cluster version 4 to the current format, and restarts its backfill.
    pub(super) fn upgrade(&mut self) {
        if self.format == IndexFormat::Version4 {
            self.format =
                if self.is_ready() { IndexFormat::Upgrading } else { IndexFormat::Version5 };
            self.cursor = Some(self.definition.prefix().into());
            self.documents = 0;
        }
    }

    pub(super) fn complete_backfill(&mut self) {
        self.cursor = None;
        if self.format == IndexFormat::Upgrading {
            self.format = IndexFormat::Version5;
        }
    }

    /// Returns the entries and the reverse row that a document must have, if the index covers its key.
    /// `json` is `None` for a raw value.
    pub(crate) fn rows_of(
        &self,
        key: &[u8],
        json: Option<&[u8]>,
    ) -> Option<Vec<(RowKey, Vec<u8>)>> {
        self.definition.scope(key)?;

        let entries = DocumentEntries::new(self, key, json);
        let row = |term| (self.entry_key(key, term), entries.value(term));
        let mut rows: Vec<_> = split_terms(self, &entries.terms).into_iter().map(row).collect();
        if !rows.is_empty() {
            rows.push((self.reverse_key(key), entries.terms));
        }
        Some(rows)
    }

    /// Returns the key ranges of all entries and of all reverse rows.
    pub(crate) fn row_ranges(&self) -> [Range<RowKey>; 2] {
        [ENTRY, REVERSE].map(|kind| row_prefix(kind, self.id)..row_prefix(kind, self.id + 1))
    }

    /// Returns the prefix of the hashed entries of all keys in `scope`.
    pub(crate) fn hashed_prefix(&self, scope: &[u8]) -> RowKey {
        let mut row = self.entry_prefix(scope);
        row.push(HASHED);
        row
    }

    /// Returns the prefix of the entries of all keys in `scope`. The ordinary section ends at
    /// [`Self::hashed_prefix`].
    pub(crate) fn entry_prefix(&self, scope: &[u8]) -> RowKey {
        let mut row = row_prefix(ENTRY, self.id);
        row.extend(&scope[self.definition.prefix().len()..]);
        row
    }

    pub(super) fn entry_key(&self, key: &[u8], term: &[u8]) -> RowKey {
        let scope = self.definition.scope(key).expect("the index covers the key");

        let mut row = self.entry_prefix(scope);
        row.extend(term);
        row.extend(&key[scope.len()..]);
        row
    }

    pub(in crate::state_machine) fn reverse_key(&self, key: &[u8]) -> RowKey {
        let mut row = row_prefix(REVERSE, self.id);
        row.extend(&key[self.definition.prefix().len()..]);
        row
    }
}

/// Splits `bytes` after `count` sort keys. Returns `None` if they are malformed.
pub(crate) fn split_sort_keys(bytes: &[u8], count: usize) -> Option<(&[u8], &[u8])> {
    let end = (0..count).try_fold(0, |end, _| Some(end + sort_key_len(&bytes[end..])?))?;
    Some(bytes.split_at(end))
}

/// Returns the prefix of the entries or of the reverse rows of the index `id`.
pub(super) fn row_prefix(kind: [u8; 2], id: u64) -> RowKey {
    let mut row = RowKey::from(&kind);
    row.extend(&id.to_be_bytes());
    row
}

/// Returns the id of the index that owns an entry or a reverse row.
pub(crate) fn id_of(row_key: &[u8]) -> Option<u64> {
    let rest = row_key.strip_prefix(&ENTRY).or_else(|| row_key.strip_prefix(&REVERSE))?;
    Some(u64::from_be_bytes(*rest.first_chunk()?))
}
