//! The layout of one entry in a memtable's arena. A node is immutable and never moves.
//!
//! | field | bytes | notes |
//! |---|---|---|
//! | ordinal | 8 | |
//! | key length | 2 | |
//! | value length | 2 | 65535 means that the extended length is present |
//! | key | * | |
//! | extended value length | 4 | only if the length does not fit the 2-byte field |
//! | expiry | 8 | milliseconds; only for a PutTtl |
//! | value | * | |

#![expect(unsafe_code, reason = "a pointer to a header that key and value follow")]

use std::marker::PhantomData;
use std::{fmt, ptr, slice};

use super::arena::{Arena, ArenaOffset};
use crate::storage::lsm::key::{InternalEntry, Kind, Ordinal};
use crate::util::time::Timestamp;

/// Packed, because 8-byte alignment would pad these 12 bytes to 16.
#[repr(C, packed(4))]
struct Header {
    ordinal: u64,
    key_bytes: u16,
    value_bytes: u16,
}

/// A sentinel for the 2-byte value length: the actual length is stored in 4 bytes after the key.
const LONG: u16 = u16::MAX;

/// A reference to a node in a memtable's arena.
#[derive(Clone, Copy)]
pub(super) struct EntryNode<'a> {
    header: *const Header,
    arena: PhantomData<&'a Arena>,
}

impl<'a> EntryNode<'a> {
    /// Writes an entry into the memory of `arena`.
    pub(super) fn write(arena: &Arena, entry: &InternalEntry<'_>) -> ArenaOffset {
        let InternalEntry { key, value, expires_at, .. } = *entry;
        let value_bytes = u32::try_from(value.len()).expect("values are limited far below 4 GiB");
        let short = u16::try_from(value_bytes).unwrap_or(LONG);
        let header = Header {
            ordinal: entry.ordinal().as_u64(),
            key_bytes: u16::try_from(key.len()).expect("keys are limited far below 64 KiB"),
            value_bytes: short,
        };

        let long = value_bytes.to_ne_bytes();
        let expiry = expires_at.map(|time| time.as_millis().to_ne_bytes());
        let parts = [
            key,
            if short == LONG { &long } else { &[] },
            expiry.as_ref().map_or(&[], |expiry| &expiry[..]),
            value,
        ];

        let bytes = parts.iter().map(|part| part.len()).sum::<usize>();
        let offset = arena.allocate(size_of::<Header>() + bytes);
        #[expect(clippy::cast_ptr_alignment, reason = "the arena aligns to eight bytes")]
        let start = arena.at(offset).cast::<Header>();

        // SAFETY: the arena allocated enough bytes for the header and all parts, aligned for the
        // header, for our exclusive use.
        unsafe {
            start.write(header);
            let mut rest = start.add(1).cast::<u8>();
            for part in parts {
                ptr::copy_nonoverlapping(part.as_ptr(), rest, part.len());
                rest = rest.add(part.len());
            }
        }
        offset
    }

    /// Returns the node at `offset` in `arena`.
    ///
    /// # Safety
    ///
    /// [`write`](Self::write) must have returned `offset` for the same arena, and the offset must
    /// have reached this thread through a release/acquire pair.
    #[inline]
    pub(super) unsafe fn at(arena: &'a Arena, offset: ArenaOffset) -> Self {
        Self { header: arena.at(offset).cast(), arena: PhantomData }
    }

    #[inline]
    pub(super) fn ordinal(self) -> Ordinal {
        Ordinal::from_u64(self.header().ordinal)
    }

    #[inline]
    pub(super) fn key(self) -> &'a [u8] {
        // SAFETY: `key_bytes` bytes of key follow the header. No thread writes to them, and they
        // live as long as the arena.
        unsafe {
            slice::from_raw_parts(self.header.add(1).cast(), usize::from(self.header().key_bytes))
        }
    }

    #[inline]
    pub(super) fn entry(self) -> InternalEntry<'a> {
        let ordinal = self.ordinal();
        let kind = ordinal.kind().expect("a node was written from an entry with a valid kind");
        let key = self.key();
        // SAFETY: the key is followed by the extended length and the expiry (if the header
        // indicates them) and then the value. They are in the key's allocation, so they are equally
        // immutable and long-lived.
        let (expires_at, value) = unsafe {
            let mut rest = self.header.add(1).cast::<u8>().add(key.len());
            let mut value_bytes = usize::from(self.header().value_bytes);
            if self.header().value_bytes == LONG {
                value_bytes = rest.cast::<u32>().read_unaligned() as usize;
                rest = rest.add(size_of::<u32>());
            }
            let expires_at = (kind == Kind::PutTtl).then(|| {
                let expiry = rest.cast::<u64>().read_unaligned();
                rest = rest.add(size_of::<u64>());
                Timestamp::from_millis(expiry)
            });
            (expires_at, slice::from_raw_parts(rest, value_bytes))
        };
        InternalEntry { key, seqno: ordinal.seqno(), kind, expires_at, value }
    }

    #[inline]
    fn header(self) -> &'a Header {
        // SAFETY: the header was written before the offset was returned, and is immutable.
        unsafe { &*self.header }
    }
}

impl fmt::Debug for EntryNode<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.entry().fmt(f)
    }
}
