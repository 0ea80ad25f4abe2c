//! The layout of one entry in a memtable's arena, and the chain that links the versions of a key.
//!
//! A key's first version is its **anchor**, which is the only version in the skiplist. The anchor
//! points to the newest version, and each **overwrite** points to the version before it. A node never
//! moves, and only the anchor's pointer changes.
//!
//! An overwrite also has a skew-binary jump pointer, as in Myers's random-access stack. An old
//! snapshot therefore finds its version among `n` in O(log n) steps, and an overwrite takes O(1).
//!
//! | field | bytes | notes |
//! |---|---|---|
//! | chain links | 16 | only in an overwrite, before the node's offset |
//! | ordinal | 8 | |
//! | key length | 2 | |
//! | value length | 2 | 65535 means that the extended length is present |
//! | newest version | 4 | zero in an overwrite |
//! | key | * | |
//! | extended value length | 4 | only if the length does not fit the 2-byte field |
//! | expiry | 8 | milliseconds; only for a PutTtl |
//! | value | * | |

#![expect(unsafe_code, reason = "a pointer to a header that key and value follow")]

use std::sync::atomic::{AtomicU32, Ordering};
use std::{fmt, ptr, slice};

use super::arena::{Arena, ArenaOffset};
use super::prefetch::{CACHE_LINE_BYTES, prefetch};
use crate::engine::Seqno;
use crate::engine::lsm::key::{InternalEntry, Kind, Ordinal};
use crate::util::time::Timestamp;

#[repr(C)]
struct Header {
    ordinal: u64,
    key_bytes: u16,
    value_bytes: u16,
    newest: AtomicU32,
}

/// An overwrite's pointers to older versions of its key.
#[derive(Clone, Copy)]
#[repr(C, align(8))]
struct ChainLinks {
    anchor: ArenaOffset,
    previous: ArenaOffset,
    /// The version that is `2^rank - 1` versions older.
    jump: ArenaOffset,
    rank: u8,
    /// The rank of the node at `jump`, or zero if that node is the anchor.
    jump_rank: u8,
}

/// Number of cache lines to prefetch for a row. The processor itself detects longer reads.
const ROW_CACHE_LINES: usize = 3;

#[cfg(test)]
thread_local! {
    /// Counts this thread's node accesses, so that tests can bound the work of an operation.
    pub(super) static ACCESSES: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

/// A sentinel for the 2-byte value length: the actual length is stored in 4 bytes after the key.
const LONG: u16 = u16::MAX;

/// A reference to a node in a memtable's arena.
#[derive(Clone, Copy)]
pub(super) struct EntryNode<'a> {
    header: *const Header,
    offset: ArenaOffset,
    arena: &'a Arena,
}

impl<'a> EntryNode<'a> {
    /// Writes the first version of a key into `arena`.
    pub(super) fn write_anchor(arena: &Arena, entry: &InternalEntry<'_>) -> ArenaOffset {
        Self::write(arena, entry, None)
    }

    /// Appends `entry` to the chain of this node, which must be the newest version of the same key.
    pub(super) fn overwrite(self, entry: &InternalEntry<'_>) -> ArenaOffset {
        let links = self.links_of_successor();
        let anchor = self.follow(links.anchor);
        debug_assert_eq!(anchor.newest().offset, self.offset, "a chain does not fork");
        debug_assert!(entry.seqno > self.seqno(), "a chain is ordered by seqno");

        let offset = Self::write(self.arena, entry, Some(links));
        // Release ensures that a reader that loads the offset sees the fully written node.
        anchor.header().newest.store(offset.number(), Ordering::Release);
        offset
    }

    fn links_of_successor(self) -> ChainLinks {
        let previous = self.offset;
        let Some(own) = self.links() else {
            return ChainLinks {
                anchor: previous,
                previous,
                jump: previous,
                rank: 1,
                jump_rank: 0,
            };
        };
        if own.rank != own.jump_rank {
            return ChainLinks { previous, jump: previous, rank: 1, jump_rank: own.rank, ..own };
        }

        // Two consecutive jumps of the same length merge into one.
        let second = self.follow(own.jump).links().expect("only the anchor has rank zero");
        ChainLinks { previous, rank: own.rank + 1, ..second }
    }

    fn write(arena: &Arena, entry: &InternalEntry<'_>, links: Option<ChainLinks>) -> ArenaOffset {
        let InternalEntry { key, value, expires_at, .. } = *entry;
        let value_bytes = u32::try_from(value.len()).expect("values are limited far below 4 GiB");
        let short = u16::try_from(value_bytes).unwrap_or(LONG);
        let long = value_bytes.to_ne_bytes();
        let expiry = expires_at.map(|time| time.as_millis().to_ne_bytes());
        let parts = [
            key,
            if short == LONG { &long } else { &[] },
            expiry.as_ref().map_or(&[], |expiry| &expiry[..]),
            value,
        ];

        let bytes = parts.iter().map(|part| part.len()).sum::<usize>();
        let links_bytes = links.map_or(0, |_| size_of::<ChainLinks>());
        let offset = arena.allocate(links_bytes + size_of::<Header>() + bytes).plus(links_bytes);
        let header = Header {
            ordinal: entry.ordinal().as_u64(),
            key_bytes: u16::try_from(key.len()).expect("keys are limited far below 64 KiB"),
            value_bytes: short,
            newest: AtomicU32::new(if links.is_some() { 0 } else { offset.number() }),
        };
        #[expect(clippy::cast_ptr_alignment, reason = "the arena aligns to eight bytes")]
        let start = arena.at(offset).cast::<Header>();

        // SAFETY: the arena allocated enough suitably aligned bytes for the links, the header and
        // all parts, for our exclusive use.
        unsafe {
            if let Some(links) = links {
                start.cast::<ChainLinks>().sub(1).write(links);
            }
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
        #[cfg(test)]
        ACCESSES.set(ACCESSES.get() + 1);
        Self { header: arena.at(offset).cast(), offset, arena }
    }

    #[inline]
    pub(super) fn offset(self) -> ArenaOffset {
        self.offset
    }

    /// Returns the newest version of this anchor's key, which may not be published yet.
    #[inline]
    pub(super) fn newest(self) -> Self {
        let newest = ArenaOffset::new(self.header().newest.load(Ordering::Acquire));
        let newest = newest.expect("the node is an anchor");
        if newest == self.offset { self } else { self.follow(newest) }
    }

    /// Returns the next older version.
    pub(super) fn previous(self) -> Option<Self> {
        self.links().map(|links| self.follow(links.previous))
    }

    /// Returns the newest version that is visible at `at`, among this version and the older ones.
    #[inline]
    pub(super) fn visible_at(self, at: Seqno) -> Option<Self> {
        if self.seqno() <= at { Some(self) } else { self.oldest_after(at)?.previous() }
    }

    /// Returns the oldest version with a seqno above `at`, among this version and the older ones.
    #[cold]
    pub(super) fn oldest_after(self, at: Seqno) -> Option<Self> {
        let is_after = |node: &Self| node.seqno() > at;
        let older = |node: &Self| {
            let ChainLinks { jump, previous, .. } = node.links()?;
            [jump, previous].into_iter().map(|offset| self.follow(offset)).find(is_after)
        };
        std::iter::successors(Some(self).filter(is_after), older).last()
    }

    /// Prefetches the header, which locates the newest version if this node is an anchor.
    #[inline]
    pub(super) fn prefetch_header(self) {
        prefetch(self.header);
    }

    /// Prefetches the start of the key and the value.
    #[inline]
    pub(super) fn prefetch_row(self) {
        for line in 0..ROW_CACHE_LINES {
            prefetch(self.header.wrapping_byte_add(line * CACHE_LINE_BYTES));
        }
    }

    /// Prefetches the chain links, the header and the start of the key.
    #[inline]
    pub(super) fn prefetch_links(self) {
        let links = self.header.wrapping_byte_sub(size_of::<ChainLinks>());
        prefetch(links);
        prefetch(links.wrapping_byte_add(CACHE_LINE_BYTES));
    }

    /// Prefetches the older versions that [`Self::overwrite`] accesses.
    #[inline]
    pub(super) fn prefetch_chain(self) {
        let Some(links) = self.links() else { return };
        self.follow(links.anchor).prefetch_header();
        if links.rank == links.jump_rank {
            self.follow(links.jump).prefetch_links();
        }
    }

    #[inline]
    pub(super) fn seqno(self) -> Seqno {
        self.ordinal().seqno()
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

    /// Returns the chain links, or `None` for an anchor.
    #[inline]
    fn links(self) -> Option<ChainLinks> {
        let is_overwrite = self.header().newest.load(Ordering::Relaxed) == 0;
        // SAFETY: an overwrite's immutable links precede its header, in the same allocation.
        is_overwrite.then(|| unsafe { self.header.cast::<ChainLinks>().sub(1).read() })
    }

    /// Returns the node at an offset that was read from this node's chain.
    #[inline]
    fn follow(self, offset: ArenaOffset) -> Self {
        // SAFETY: a chain lies in one arena. Older versions were written before the node that links
        // to them, and the newest version's offset is loaded with acquire ordering.
        unsafe { Self::at(self.arena, offset) }
    }

    #[inline]
    fn header(self) -> &'a Header {
        // SAFETY: the header was written before the offset was returned, and only its atomic field
        // changes.
        unsafe { &*self.header }
    }
}

impl fmt::Debug for EntryNode<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.entry().fmt(f)
    }
}
