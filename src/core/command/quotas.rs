//! The commands that maintain a shard's quotas.
//!
//! | command | tag (1), then |
//! |---|---|
//! | set catalog | `1`, the catalog (`QuotaCatalog::put`) |
//! | mark | `2`, sequence, number of tenants, each: prefix (slice), `0` to clear the mark, `1` with keys and bytes, or from cluster version 7 `2` with keys, bytes and history bytes |
//! | recount | `3`, pass, cursor (slice), number of keys, each a slice, has a next cursor (1), and if so that cursor (slice) |
//!
//! Numbers are varints.

use kvstore_storage::util::coding::{Cursor, put_slice, put_varint};

use super::encoding::put_keys;
use super::fields::{read_bool, read_key, read_many, read_text};
use super::{Change, Command};
use crate::cluster::QuotaCatalog;
use crate::types::{KEY_BYTES_MAX, Key};

const SET_CATALOG: u8 = 1;
const MARK: u8 = 2;
const RECOUNT: u8 = 3;

/// A change to the quotas of one shard. Its outcome is `Outcome::Done`, even if it is outdated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QuotaCommand {
    /// Adopts this catalog, unless the shard's catalog is newer.
    SetCatalog(QuotaCatalog),
    /// Sets or clears the marks of tenants.
    Mark {
        /// The number of mark commands that the shard must have applied, which fences delayed ones.
        sequence: u64,
        /// The prefix and the mark of each tenant.
        marks: Vec<(String, Option<QuotaMark>)>,
    },
    /// Corrects the usage of some keys.
    Recount(RecountStep),
}

/// The usage of a tenant in all shards, which a shard compares with its current limits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct QuotaMark {
    /// The number of keys.
    pub keys: u64,
    /// The bytes, including index rows and key history.
    pub bytes: u64,
    /// The part of `bytes` that is key history, for error messages. It is 0 below cluster version 7.
    pub history_bytes: u64,
}

/// One step of a recount. A shard ignores the step unless its pass and cursor match.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecountStep {
    /// The number of the recount.
    pub pass: u64,
    /// The row key at which the leader began its scan.
    pub cursor: Vec<u8>,
    /// The keys that the leader found to be miscounted.
    pub keys: Vec<Key>,
    /// The cursor of the next step, or `None` at the end of the pass.
    pub next: Option<Vec<u8>>,
}

impl QuotaMark {
    /// Appends the binary encoding.
    pub fn put(self, buffer: &mut Vec<u8>) {
        put_varint(buffer, self.keys);
        put_varint(buffer, self.bytes);
        if self.history_bytes > 0 {
            put_varint(buffer, self.history_bytes);
        }
    }

    /// Reads what [`Self::put`] wrote at the end of a row. Returns `None` if it is malformed.
    pub fn read(cursor: &mut Cursor<'_>) -> Option<Self> {
        Some(Self {
            keys: cursor.varint()?,
            bytes: cursor.varint()?,
            history_bytes: if cursor.is_empty() { 0 } else { cursor.varint()? },
        })
    }
}

impl QuotaCommand {
    pub(super) fn size_bytes(&self) -> usize {
        let mut encoded = Vec::new();
        self.put(&mut encoded);
        encoded.len()
    }

    pub(super) fn put(&self, buffer: &mut Vec<u8>) {
        match self {
            Self::SetCatalog(catalog) => {
                buffer.push(SET_CATALOG);
                catalog.put(buffer);
            }
            Self::Mark { sequence, marks } => {
                buffer.push(MARK);
                put_varint(buffer, *sequence);
                put_varint(buffer, marks.len() as u64);

                for (tenant, mark) in marks {
                    put_slice(buffer, tenant.as_bytes());
                    buffer.push(mark.map_or(0, |mark| 1 + u8::from(mark.history_bytes > 0)));
                    if let Some(mark) = mark {
                        mark.put(buffer);
                    }
                }
            }
            Self::Recount(RecountStep { pass, cursor, keys, next }) => {
                buffer.push(RECOUNT);
                put_varint(buffer, *pass);
                put_slice(buffer, cursor);
                put_keys(buffer, keys);

                buffer.push(next.is_some().into());
                if let Some(next) = next {
                    put_slice(buffer, next);
                }
            }
        }
    }

    pub(super) fn read(cursor: &mut Cursor<'_>) -> Option<Self> {
        Some(match cursor.u8()? {
            SET_CATALOG => Self::SetCatalog(QuotaCatalog::read(cursor)?),
            MARK => Self::Mark { sequence: cursor.varint()?, marks: read_many(cursor, read_mark)? },
            RECOUNT => Self::Recount(RecountStep {
                pass: cursor.varint()?,
                cursor: cursor.slice()?.to_vec(),
                keys: read_many(cursor, read_key)?,
                next: if read_bool(cursor)? { Some(cursor.slice()?.to_vec()) } else { None },
            }),
            _ => return None,
        })
    }
}

fn read_mark(cursor: &mut Cursor<'_>) -> Option<(String, Option<QuotaMark>)> {
    let tenant = read_text(cursor).filter(|tenant| tenant.len() <= KEY_BYTES_MAX)?;
    let mark = match cursor.u8()? {
        0 => None,
        kind @ (1 | 2) => Some(QuotaMark {
            keys: cursor.varint()?,
            bytes: cursor.varint()?,
            history_bytes: if kind == 2 { cursor.varint()? } else { 0 },
        }),
        _ => return None,
    };
    Some((tenant.to_owned(), mark))
}

impl From<QuotaCommand> for Command {
    fn from(command: QuotaCommand) -> Self {
        Change::Quota(Box::new(command)).into()
    }
}
