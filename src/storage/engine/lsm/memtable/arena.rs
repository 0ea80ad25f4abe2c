//! The memtable's bump allocator. Allocations come from large chunks, never move, and are all freed
//! together.
//!
//! Each allocation is addressed by a 32-bit [`ArenaOffset`], half the size of a pointer. Each chunk
//! is twice as large as the previous chunk, so the offset alone determines the chunk and the
//! position within it.
//!
//! A search in a large skiplist touches many different pages. Chunks of 2 MiB and more are
//! therefore mapped with transparent huge pages, which avoids most TLB misses. Only pages that have
//! been touched consume memory.

#![expect(unsafe_code, reason = "a raw pointer into memory that the arena owns, and a mapping")]

use std::num::NonZeroU32;
use std::ptr::{self, NonNull};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

#[cfg(target_os = "linux")]
use rustix::mm::{Advice, madvise};
use rustix::mm::{MapFlags, ProtFlags, mmap_anonymous, munmap};

/// Allocations are aligned to, and rounded up to, this size.
const WORD_BYTES: usize = size_of::<u64>();

/// Size of the first chunk in words (256 KiB). Small in tests, to exercise chunk boundaries.
const CHUNK_WORDS_MIN: u64 = if cfg!(test) { 64 } else { 32 << 10 };

/// Number of chunks that a 32-bit offset can address.
const CHUNKS: usize = (u32::BITS - CHUNK_WORDS_MIN.ilog2()) as usize;

/// The start of an allocation in an arena, in 8-byte words.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ArenaOffset(NonZeroU32);

impl ArenaOffset {
    /// Converts a raw number to an offset. Returns `None` for zero, which is never a valid offset.
    pub(super) const fn new(number: u32) -> Option<Self> {
        match NonZeroU32::new(number) {
            Some(number) => Some(Self(number)),
            None => None,
        }
    }

    /// Estimates the highest raw offset in an arena that has allocated `bytes` bytes.
    pub(super) const fn estimate_for_bytes(bytes: usize) -> u64 {
        (bytes / WORD_BYTES) as u64
    }

    /// Returns the offset that is `bytes`, a multiple of eight, further into the same allocation.
    #[inline]
    pub(super) fn plus(self, bytes: usize) -> Self {
        debug_assert!(bytes.is_multiple_of(WORD_BYTES));
        let words = u32::try_from(bytes / WORD_BYTES).ok();
        Self(words.and_then(|words| self.0.checked_add(words)).expect("an allocated offset"))
    }

    /// Returns the raw offset. Later allocations have larger offsets.
    pub(super) const fn number(self) -> u32 {
        self.0.get()
    }
}

/// A thread-safe bump allocator whose memory is freed when the arena is dropped.
#[derive(Debug)]
pub(super) struct Arena {
    chunks: [OnceLock<Chunk>; CHUNKS],
    /// The offset, in 8-byte words, at which the unallocated memory starts.
    next: AtomicU64,
    used_bytes: AtomicUsize,
}

impl Arena {
    pub(super) fn new() -> Self {
        Self {
            chunks: [const { OnceLock::new() }; CHUNKS],
            next: AtomicU64::new(1),
            used_bytes: AtomicUsize::new(0),
        }
    }

    /// Allocates `bytes` bytes for the caller's exclusive use. The memory is 8-byte aligned and
    /// lives as long as the arena. Its content is unspecified but initialised.
    ///
    /// # Panics
    ///
    /// Panics after about 30 GiB have been allocated. A memtable is sealed long before that.
    pub(super) fn allocate(&self, bytes: usize) -> ArenaOffset {
        let words = bytes.div_ceil(WORD_BYTES);
        self.used_bytes.fetch_add(words * WORD_BYTES, Ordering::Relaxed);
        let end = |next| first_fit(next, words as u64) + words as u64;
        // The thread that advances `next` owns the memory between the old and the new value.
        let (Ok(next) | Err(next)) =
            self.next.try_update(Ordering::Relaxed, Ordering::Relaxed, |next| Some(end(next)));
        let start = first_fit(next, words as u64);
        let number = u32::try_from(start).ok().and_then(ArenaOffset::new);
        let place = number.expect("a memtable is sealed far below 32 GiB");
        let (chunk, _) = locate(start);
        self.chunks[chunk].get_or_init(|| Chunk::new(chunk_words(chunk)));
        place
    }

    /// Resolves an offset allocated from this arena to a pointer.
    #[inline]
    pub(super) fn at(&self, place: ArenaOffset) -> *mut u8 {
        let (chunk, offset) = locate(u64::from(place.number()));
        let start = self.chunks[chunk]
            .get()
            .expect("an allocated offset lies in an initialised chunk")
            .start;
        // SAFETY: `locate` gives an offset within the chunk.
        unsafe { start.as_ptr().add(offset).cast() }
    }

    /// Returns the number of bytes allocated so far.
    pub(super) fn used_bytes(&self) -> usize {
        self.used_bytes.load(Ordering::Relaxed)
    }

    /// Estimates the arena's resident memory, rounded up to whole pages.
    pub(super) fn bytes(&self) -> usize {
        let used = self.used_bytes();
        let page = if used < HUGE_PAGE_BYTES { HUGE_PAGE_BYTES / 8 } else { HUGE_PAGE_BYTES };
        used.next_multiple_of(page)
    }
}

const fn chunk_words(chunk: usize) -> u64 {
    CHUNK_WORDS_MIN << chunk
}

/// Returns the index of the chunk that contains `word`, and the word's offset within that chunk.
#[inline]
#[expect(clippy::cast_possible_truncation, reason = "offsets in memory")]
const fn locate(word: u64) -> (usize, usize) {
    let word = word + CHUNK_WORDS_MIN;
    let chunk = (word.ilog2() - CHUNK_WORDS_MIN.ilog2()) as usize;
    (chunk, (word - chunk_words(chunk)) as usize)
}

/// Returns the first offset at or after `next` at which an allocation fits within a single chunk.
/// Offsets and the allocation size `words` are in 8-byte words.
const fn first_fit(next: u64, words: u64) -> u64 {
    let mut start = next;
    loop {
        let (chunk, offset) = locate(start);
        let left = chunk_words(chunk) - offset as u64;
        if words <= left {
            return start;
        }
        start += left;
    }
}

/// Size and alignment of a huge page.
const HUGE_PAGE_BYTES: usize = 2 << 20;

/// Zeroed memory.
#[derive(Debug)]
struct Chunk {
    start: NonNull<u64>,
    /// Keeps the memory alive.
    _memory: Memory,
}

#[derive(Debug)]
#[expect(dead_code, reason = "owns the memory")]
enum Memory {
    Heap(Vec<u64>),
    Mapped(Mapping),
}

// SAFETY: a chunk only exposes the address of memory that it owns, and ownership moves with the
// chunk.
unsafe impl Send for Chunk {}
// SAFETY: a shared reference to a chunk only exposes the address of memory that the chunk owns.
unsafe impl Sync for Chunk {}

impl Chunk {
    fn new(words: u64) -> Self {
        let words = usize::try_from(words).expect("pointers have 64 bits");
        if words * WORD_BYTES >= HUGE_PAGE_BYTES
            && !cfg!(miri)
            && let Ok(mapping) = Mapping::new(words * WORD_BYTES)
        {
            return Self { start: mapping.start, _memory: Memory::Mapped(mapping) };
        }
        let mut heap = vec![0; words];
        let start = NonNull::new(heap.as_mut_ptr()).expect("a vector has an address");
        Self { start, _memory: Memory::Heap(heap) }
    }
}

/// An anonymous memory mapping, unmapped on drop.
#[derive(Debug)]
struct Mapping {
    address: NonNull<u8>,
    bytes: usize,
    /// The first huge page boundary in the mapping.
    start: NonNull<u64>,
}

impl Mapping {
    /// Maps zeroed memory with at least `wanted` bytes available after `start`.
    fn new(wanted: usize) -> rustix::io::Result<Self> {
        let bytes = wanted.next_multiple_of(HUGE_PAGE_BYTES) + HUGE_PAGE_BYTES;
        // SAFETY: the kernel chooses the address, so the new mapping cannot overlap memory in use.
        let address = unsafe {
            mmap_anonymous(
                ptr::null_mut(),
                bytes,
                ProtFlags::READ | ProtFlags::WRITE,
                MapFlags::PRIVATE | MapFlags::NORESERVE,
            )?
        };
        let address = NonNull::new(address.cast::<u8>()).ok_or(rustix::io::Errno::NOMEM)?;
        let skip = address.align_offset(HUGE_PAGE_BYTES);
        // SAFETY: the mapping is one huge page larger than requested, so the next boundary lies
        // inside it.
        let start = unsafe { address.add(skip) };
        #[cfg(target_os = "linux")]
        // SAFETY: the range lies inside the mapping, and the advice does not change its content. If
        // the kernel rejects the advice, it uses small pages.
        let _ = unsafe {
            madvise(start.as_ptr().cast(), bytes - HUGE_PAGE_BYTES, Advice::LinuxHugepage)
        };
        Ok(Self { address, bytes, start: start.cast() })
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: `new` created this mapping, and every user of a pointer into it has released the
        // arena.
        let _ = unsafe { munmap(self.address.as_ptr().cast(), self.bytes) };
    }
}
