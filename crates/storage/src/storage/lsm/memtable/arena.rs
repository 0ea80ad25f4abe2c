//! The memory of a memtable: given out from the front of large chunks, never moved, given back all
//! at once.
//!
//! Each piece has a [`ArenaOffset`] of 32 bits, half of what a pointer takes. Each chunk is twice as
//! large as the one before, so the place alone gives the chunk and the offset in it.
//!
//! A search in a large list jumps from page to page. Chunks of 2 MiB and more are mapped so that
//! the kernel may use pages of that size. That spares most of those jumps a miss of the TLB. Only
//! pages that were touched take memory.

#![expect(unsafe_code, reason = "a raw pointer into memory that the arena owns, and a mapping")]

use std::num::NonZeroU32;
use std::ptr::{self, NonNull};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use rustix::mm::{Advice, MapFlags, ProtFlags, madvise, mmap_anonymous, munmap};

/// Pieces begin and end with a word.
const WORD_BYTES: usize = size_of::<u64>();

/// Words of the first chunk: 256 KiB. Few in tests, so that chunks end all the time.
const CHUNK_WORDS_MIN: u64 = if cfg!(test) { 64 } else { 32 << 10 };

/// Number of chunks that places can lead to.
const CHUNKS: usize = (u32::BITS - CHUNK_WORDS_MIN.ilog2()) as usize;

/// The beginning of a piece in an arena, in words of eight bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ArenaOffset(NonZeroU32);

impl ArenaOffset {
    /// Returns the place with the given number; no place has zero.
    pub(super) const fn new(number: u32) -> Option<Self> {
        match NonZeroU32::new(number) {
            Some(number) => Some(Self(number)),
            None => None,
        }
    }

    /// Returns the approximate number of the last place in an arena that has given out `bytes`
    /// bytes.
    pub(super) const fn number_after(bytes: usize) -> u64 {
        (bytes / WORD_BYTES) as u64
    }

    /// Returns the number of the place, which is larger for later pieces.
    pub(super) const fn number(self) -> u32 {
        self.0.get()
    }
}

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Arena {
    chunks: [OnceLock<Chunk>; CHUNKS],
    /// Where the next place may be, in words.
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

    /// Returns `bytes` of memory that no other caller has. It is aligned to eight bytes, and valid
    /// as long as the arena is. Its content is unspecified but initialised.
    ///
    /// # Panics
    ///
    /// After some 30 GiB; a memtable is sealed long before.
    pub(super) fn allocate(&self, bytes: usize) -> ArenaOffset {
        let words = bytes.div_ceil(WORD_BYTES);
        self.used_bytes.fetch_add(words * WORD_BYTES, Ordering::Relaxed);
        let end = |next| with_room(next, words as u64) + words as u64;
        // The thread that moves this number on owns the memory between.
        let (Ok(next) | Err(next)) =
            self.next.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |next| Some(end(next)));
        let start = with_room(next, words as u64);
        let number = u32::try_from(start).ok().and_then(ArenaOffset::new);
        let place = number.expect("a memtable is sealed far below 32 GiB");
        let (chunk, _) = locate(start);
        self.chunks[chunk].get_or_init(|| Chunk::new(chunk_words(chunk)));
        place
    }

    /// Returns the memory at a place of this arena.
    #[inline]
    pub(super) fn at(&self, place: ArenaOffset) -> *mut u8 {
        let (chunk, offset) = locate(u64::from(place.number()));
        let start = self.chunks[chunk].get().expect("a place is in a chunk that there is").start;
        // SAFETY: `locate` gives an offset within the chunk.
        unsafe { start.as_ptr().add(offset).cast() }
    }

    /// Returns the bytes that were given out.
    pub(super) fn used_bytes(&self) -> usize {
        self.used_bytes.load(Ordering::Relaxed)
    }

    /// Returns about the memory that the arena takes, in whole pages.
    pub(super) fn bytes(&self) -> usize {
        let used = self.used_bytes();
        let page = if used < HUGE_PAGE_BYTES { HUGE_PAGE_BYTES / 8 } else { HUGE_PAGE_BYTES };
        used.next_multiple_of(page)
    }
}

const fn chunk_words(chunk: usize) -> u64 {
    CHUNK_WORDS_MIN << chunk
}

/// Returns the chunk that has this word, and its offset there.
#[inline]
#[expect(clippy::cast_possible_truncation, reason = "offsets in memory")]
const fn locate(word: u64) -> (usize, usize) {
    let word = word + CHUNK_WORDS_MIN;
    let chunk = (word.ilog2() - CHUNK_WORDS_MIN.ilog2()) as usize;
    (chunk, (word - chunk_words(chunk)) as usize)
}

/// Returns the first word, from `next` on, with `words` words left in its chunk.
const fn with_room(next: u64, words: u64) -> u64 {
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

// SAFETY: a chunk only hands out the address of memory that moves with it.
unsafe impl Send for Chunk {}
// SAFETY: as above.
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

/// Anonymous memory, unmapped when it is dropped.
#[derive(Debug)]
struct Mapping {
    address: NonNull<u8>,
    bytes: usize,
    /// The first border of a huge page in the mapping.
    start: NonNull<u64>,
}

impl Mapping {
    /// Maps at least `wanted` zeroed bytes from `start` on.
    fn new(wanted: usize) -> rustix::io::Result<Self> {
        let bytes = wanted.next_multiple_of(HUGE_PAGE_BYTES) + HUGE_PAGE_BYTES;
        // SAFETY: a new mapping at a place that the kernel chooses touches no memory that is in
        // use.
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
        // SAFETY: the mapping has one huge page more than is wanted, so that the next border lies
        // in it.
        let start = unsafe { address.add(skip) };
        // SAFETY: the range lies in the mapping, and the advice changes no content. A kernel that
        // does not take it uses small pages.
        let _ = unsafe {
            madvise(start.as_ptr().cast(), bytes - HUGE_PAGE_BYTES, Advice::LinuxHugepage)
        };
        Ok(Self { address, bytes, start: start.cast() })
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: `new` has mapped it, and all users of pointers into it have let the arena go.
        let _ = unsafe { munmap(self.address.as_ptr().cast(), self.bytes) };
    }
}
