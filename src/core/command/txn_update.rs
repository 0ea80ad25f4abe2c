//! Transaction operations that edit a document or its lifetime.
//!
//! # Encoding
//!
//! | tag (1) | fields |
//! |---|---|
//! | `1` touch | ttl in seconds (varint, 0: none) |
//! | `2` replace | value (see `txn_encoding.rs`) |
//! | `3` leased put | value, lease reference (see `lease.rs`) |
//! | `4` merge patch, `5` JSON Patch | text (slice), create (1), size limit (varint) |
//! | `6` add | number (8), ttl, has a pointer (1), the pointer if any (slice), size limit (varint) |
//! | `7` replace an existing key (cluster version 8) | value |
//! | `8` add to fields (cluster version 8) | count (varint), each pointer (slice) with its number (8), ttl, size limit (varint) |

use std::sync::Arc;

use bytes::Bytes;
use kvstore_json::{Patch, Pointer};
use kvstore_storage::util::coding::{Cursor, put_slice, put_varint};

use super::fields::{put_value, read_many, read_text, read_value};
use super::txn_encoding::Purpose;
use super::{LeaseRef, TtlSeconds};
use crate::types::Value;

const TOUCH: u8 = 1;
const REPLACE: u8 = 2;
const PUT_LEASED: u8 = 3;
const MERGE_PATCH: u8 = 4;
const JSON_PATCH: u8 = 5;
const ADD: u8 = 6;
const REPLACE_EXISTING: u8 = 7;
const ADD_FIELDS: u8 = 8;

/// A write that depends on the stored document or on a lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Update {
    /// Sets the expiry and detaches the key from its lease. The value and the version stay.
    Touch {
        /// The new time to live. `None` means no expiry.
        ttl: Option<TtlSeconds>,
    },
    /// Stores a value, and keeps the key's expiry or lease. A missing key is created without either.
    Replace {
        /// The value.
        value: Value,
    },
    /// Like [`Self::Replace`], but fails if the key is missing. Needs cluster version 8.
    ReplaceExisting {
        /// The value.
        value: Value,
    },
    /// Stores a value, and attaches the key to a lease.
    PutLeased {
        /// The value.
        value: Value,
        /// The lease.
        lease: LeaseRef,
    },
    /// Patches a document, and keeps the key's expiry or lease.
    Patch {
        /// The patch.
        patch: Arc<Patch>,
        /// True if a missing key counts as `{}`.
        create: bool,
        /// Maximum size of the resulting document.
        bytes_max: usize,
    },
    /// Adds to an integer, and keeps an existing key's expiry or lease.
    Add {
        /// The number to add.
        by: i64,
        /// The location of the integer. `None` means the whole value.
        pointer: Option<Pointer>,
        /// The time to live if the operation creates the key.
        ttl: Option<TtlSeconds>,
        /// Maximum size of the resulting document, if there is a pointer.
        bytes_max: usize,
    },
    /// Like [`Self::Add`], for several integers of one document. Needs cluster version 8.
    AddFields {
        /// The location of each integer and the number to add, in the order in which they apply.
        adds: Vec<(Pointer, i64)>,
        /// The time to live if the operation creates the key.
        ttl: Option<TtlSeconds>,
        /// Maximum size of the resulting document.
        bytes_max: usize,
    },
}

impl Update {
    /// Returns the size of the update's operands, in bytes.
    pub(super) fn size_bytes(&self) -> usize {
        match self {
            Self::Touch { .. } => 0,
            Self::Replace { value }
            | Self::ReplaceExisting { value }
            | Self::PutLeased { value, .. } => value.bytes().len(),
            Self::Patch { patch, .. } => patch.as_str().len(),
            Self::Add { pointer, .. } => pointer.as_ref().map_or(0, |it| it.as_str().len()),
            Self::AddFields { adds, .. } => {
                adds.iter().map(|(pointer, by)| pointer.as_str().len() + size_of_val(by)).sum()
            }
        }
    }

    pub(super) fn put(&self, buffer: &mut Vec<u8>, purpose: Purpose) {
        let seconds = |ttl: Option<TtlSeconds>| u64::from(ttl.map_or(0, TtlSeconds::get));
        match self {
            Self::Touch { ttl } => {
                buffer.push(TOUCH);
                put_varint(buffer, seconds(*ttl));
            }
            Self::Replace { value } => {
                buffer.push(REPLACE);
                put_value(buffer, value);
            }
            Self::ReplaceExisting { value } => {
                // One request becomes either variant, depending on the cluster version. They share
                // a fingerprint, so that a retry across the upgrade is recognized.
                buffer.push(match purpose {
                    Purpose::Log => REPLACE_EXISTING,
                    Purpose::Fingerprint => REPLACE,
                });
                put_value(buffer, value);
            }
            Self::PutLeased { value, lease } => {
                buffer.push(PUT_LEASED);
                put_value(buffer, value);
                match purpose {
                    Purpose::Log => lease.put(buffer),
                    Purpose::Fingerprint => put_varint(buffer, lease.id.get()),
                }
            }
            Self::Patch { patch, create, bytes_max } => {
                buffer.push(if patch.is_merge() { MERGE_PATCH } else { JSON_PATCH });
                put_slice(buffer, patch.as_str().as_bytes());
                buffer.push((*create).into());
                purpose.put_limit(buffer, *bytes_max as u64);
            }
            Self::Add { by, pointer, ttl, bytes_max } => {
                buffer.push(ADD);
                buffer.extend_from_slice(&by.to_le_bytes());
                put_varint(buffer, seconds(*ttl));
                buffer.push(pointer.is_some().into());
                if let Some(pointer) = pointer {
                    put_slice(buffer, pointer.as_str().as_bytes());
                }
                purpose.put_limit(buffer, *bytes_max as u64);
            }
            Self::AddFields { adds, ttl, bytes_max } => {
                buffer.push(ADD_FIELDS);
                put_varint(buffer, adds.len() as u64);
                for (pointer, by) in adds {
                    put_slice(buffer, pointer.as_str().as_bytes());
                    buffer.extend_from_slice(&by.to_le_bytes());
                }
                put_varint(buffer, seconds(*ttl));
                purpose.put_limit(buffer, *bytes_max as u64);
            }
        }
    }

    pub(super) fn read(bytes: &Bytes, cursor: &mut Cursor<'_>) -> Option<Self> {
        Some(match cursor.u8()? {
            TOUCH => Self::Touch { ttl: TtlSeconds::new(cursor.varint()?.try_into().ok()?) },
            REPLACE => Self::Replace { value: read_value(bytes, cursor)? },
            REPLACE_EXISTING => Self::ReplaceExisting { value: read_value(bytes, cursor)? },
            PUT_LEASED => Self::PutLeased {
                value: read_value(bytes, cursor)?,
                lease: LeaseRef::read(cursor)?,
            },
            tag @ (MERGE_PATCH | JSON_PATCH) => {
                let parse = if tag == MERGE_PATCH { Patch::merge } else { Patch::json_patch };
                Self::Patch {
                    patch: Arc::new(parse(read_text(cursor)?).ok()?),
                    create: cursor.u8()? != 0,
                    bytes_max: cursor.varint()?.try_into().ok()?,
                }
            }
            ADD => Self::Add {
                by: cursor.u64()?.cast_signed(),
                ttl: TtlSeconds::new(cursor.varint()?.try_into().ok()?),
                pointer: match cursor.u8()? {
                    0 => None,
                    _ => Some(Pointer::parse(read_text(cursor)?).ok()?),
                },
                bytes_max: cursor.varint()?.try_into().ok()?,
            },
            ADD_FIELDS => Self::AddFields {
                adds: read_many(cursor, |cursor| {
                    Some((Pointer::parse(read_text(cursor)?).ok()?, cursor.u64()?.cast_signed()))
                })?,
                ttl: TtlSeconds::new(cursor.varint()?.try_into().ok()?),
                bytes_max: cursor.varint()?.try_into().ok()?,
            },
            _ => return None,
        })
    }
}
