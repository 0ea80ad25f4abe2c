//! The commands that define and build a shard's secondary indexes. They are idempotent.
//!
//! | command | tag (1), then |
//! |---|---|
//! | set catalog | `1`, generation, number of indexes, each: id, definition (`IndexDefinition::put`) |
//! | backfill | `2`, id, cursor (slice), is the last step (1), number of keys, each a slice |
//!
//! Numbers are varints.

use std::sync::Arc;

use kvstore_storage::util::coding::{Cursor, put_slice, put_varint};

use super::fields::{read_bool, read_key, read_many};
use super::{Change, Command};
use crate::cluster::{IndexCatalog, IndexDefinition};
use crate::types::Key;

/// An upper bound on the typical size of an encoded definition, for queue limits.
const DEFINITION_BYTES: usize = 2 << 10;

/// A change to the indexes of one shard. Its outcome is `Outcome::Done`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IndexCommand {
    /// Starts and drops indexes to match this catalog, unless the shard's catalog is newer.
    SetCatalog(IndexCatalog),
    /// Indexes existing documents.
    Backfill(Backfill),
}

/// One step of an index build. The shard may stop before the end of `keys`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backfill {
    /// The index.
    pub id: u64,
    /// The cursor at which the leader listed the keys, after the byte `ff` if the index has the format
    /// of cluster version 5. The step is ignored if the cursor or the format has changed.
    pub cursor: Vec<u8>,
    /// The next keys with the index's prefix, in order. Keys that it does not cover may be omitted.
    pub keys: Vec<Key>,
    /// True if no keys follow.
    pub is_last: bool,
}

impl IndexCommand {
    pub(super) fn size_bytes(&self) -> usize {
        match self {
            Self::SetCatalog(catalog) => catalog.indexes.len() * DEFINITION_BYTES,
            Self::Backfill(step) => {
                step.cursor.len() + step.keys.iter().map(|key| key.as_bytes().len()).sum::<usize>()
            }
        }
    }

    pub(super) fn put(&self, buffer: &mut Vec<u8>) {
        match self {
            Self::SetCatalog(IndexCatalog { generation, indexes }) => {
                buffer.push(1);
                put_varint(buffer, *generation);
                put_varint(buffer, indexes.len() as u64);
                for (id, definition) in indexes {
                    put_varint(buffer, *id);
                    definition.put(buffer);
                }
            }
            Self::Backfill(Backfill { id, cursor, keys, is_last }) => {
                buffer.push(2);
                put_varint(buffer, *id);
                put_slice(buffer, cursor);
                buffer.push((*is_last).into());
                put_varint(buffer, keys.len() as u64);
                for key in keys {
                    put_slice(buffer, key.as_bytes());
                }
            }
        }
    }

    pub(super) fn read(cursor: &mut Cursor<'_>) -> Option<Self> {
        Some(match cursor.u8()? {
            1 => {
                let generation = cursor.varint()?;
                let indexes = read_many(cursor, |cursor| {
                    Some((cursor.varint()?, Arc::new(IndexDefinition::read(cursor)?)))
                })?;
                Self::SetCatalog(IndexCatalog {
                    generation,
                    indexes: indexes.into_iter().collect(),
                })
            }
            2 => Self::Backfill(Backfill {
                id: cursor.varint()?,
                cursor: cursor.slice()?.to_vec(),
                is_last: read_bool(cursor)?,
                keys: read_many(cursor, read_key)?,
            }),
            _ => return None,
        })
    }
}

impl From<IndexCommand> for Command {
    fn from(command: IndexCommand) -> Self {
        Change::Index(Box::new(command)).into()
    }
}
