//! One entry in the memory of a memtable. It never changes and never moves.
//!
//! | node | bytes | |
//! |---|---|---|
//! | ordinal | 8 | |
//! | length of the key | 2 | |
//! | length of the value | 2 | 65535: see below |
//! | key | * | |
//! | length of the value | 4 | only when the one above has no room for it |
//! | expiry | 8 | milliseconds; only of a PutTtl |
//! | value | * | |

#![expect(unsafe_code, reason = "a pointer to a header that key and value follow")]

use std::marker::PhantomData;
use std::{fmt, ptr, slice};

use super::arena::{Arena, ArenaOffset};
use crate::storage::lsm::key::{InternalEntry, Kind, Ordinal};
use crate::util::time::Timestamp;

/// Packed, because eight bytes in twelve would take sixteen.
#[repr(C, packed(4))]
struct Header {
    ordinal: u64,
    key_bytes: u16,
    value_bytes: u16,
}

/// Marks a value whose length stands behind the key.
const LONG: u16 = u16::MAX;

/// A node of a memtable, read in its arena.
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
        let place = arena.allocate(size_of::<Header>() + bytes);
        #[expect(clippy::cast_ptr_alignment, reason = "the arena aligns to eight bytes")]
        let start = arena.at(place).cast::<Header>();
        // SAFETY: the arena gave out enough bytes for the header and all parts, aligned for the
        // header, to no other caller.
        unsafe {
            start.write(header);
            let mut rest = start.add(1).cast::<u8>();
            for part in parts {
                ptr::copy_nonoverlapping(part.as_ptr(), rest, part.len());
                rest = rest.add(part.len());
            }
        }
        place
    }

    /// Returns the node at a place in `arena`.
    ///
    /// # Safety
    ///
    /// [`write`](Self::write) has returned `place` for the same arena. The place has come here from
    /// there by a release and an acquire.
    #[inline]
    pub(super) unsafe fn at(arena: &'a Arena, place: ArenaOffset) -> Self {
        Self { header: arena.at(place).cast(), arena: PhantomData }
    }

    #[inline]
    pub(super) fn ordinal(self) -> Ordinal {
        Ordinal::from_u64(self.header().ordinal)
    }

    #[inline]
    pub(super) fn key(self) -> &'a [u8] {
        // SAFETY: as many bytes of the key follow the header. No thread writes to them, and they
        // live as long as the arena.
        unsafe {
            slice::from_raw_parts(self.header.add(1).cast(), usize::from(self.header().key_bytes))
        }
    }

    #[inline]
    pub(super) fn entry(self) -> InternalEntry<'a> {
        let ordinal = self.ordinal();
        let kind = ordinal.kind().expect("a node is made of an entry");
        let key = self.key();
        // SAFETY: the length and the expiry, if the header says that there are any, and the value
        // lie behind the key. They are in the same allocation, so what holds for the key holds for
        // them.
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
        // SAFETY: the header was written before the place was handed out, and never changes.
        unsafe { &*self.header }
    }
}

impl fmt::Debug for EntryNode<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.entry().fmt(f)
    }
}
