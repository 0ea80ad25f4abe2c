//! Counts the memory that the calling thread allocates, for the tests of this module.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

/// The allocations that one thread made during a function call.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Allocations {
    /// Number of allocations and reallocations.
    pub(crate) count: usize,
    /// Total bytes allocated, including bytes freed since.
    pub(crate) bytes: usize,
    /// The largest single allocation, in bytes.
    pub(crate) largest_bytes: usize,
    /// The highest number of bytes that were allocated at one time.
    pub(crate) peak_bytes: usize,
    live_bytes: usize,
}

/// Runs the closure, and returns its result and the allocations that it made on this thread.
pub(crate) fn allocations<R>(what: impl FnOnce() -> R) -> (R, Allocations) {
    COUNTED.set(Allocations::default());
    let result = what();
    (result, COUNTED.get())
}

thread_local! {
    static COUNTED: Cell<Allocations> = const {
        Cell::new(Allocations { count: 0, bytes: 0, largest_bytes: 0, peak_bytes: 0, live_bytes: 0 })
    };
}

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

fn note(bytes: usize) {
    // The thread-local may already be destroyed during thread exit, in which case nothing is
    // counted.
    let _ = COUNTED.try_with(|counted| {
        let mut so_far = counted.get();
        so_far.count += 1;
        so_far.bytes += bytes;
        so_far.largest_bytes = so_far.largest_bytes.max(bytes);
        so_far.live_bytes += bytes;
        so_far.peak_bytes = so_far.peak_bytes.max(so_far.live_bytes);
        counted.set(so_far);
    });
}

fn note_freed(bytes: usize) {
    let _ = COUNTED.try_with(|counted| {
        let so_far = counted.get();
        counted.set(Allocations { live_bytes: so_far.live_bytes.saturating_sub(bytes), ..so_far });
    });
}

#[expect(unsafe_code, reason = "an allocator that counts; only in tests")]
// SAFETY: every call is forwarded unchanged to the system allocator.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        note(layout.size());
        // SAFETY: the caller upholds the same contract that the system allocator requires.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        note(layout.size());
        // SAFETY: the caller upholds the same contract that the system allocator requires.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        note_freed(layout.size());
        note(size);
        // SAFETY: the caller upholds the same contract that the system allocator requires.
        unsafe { System.realloc(pointer, layout, size) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        note_freed(layout.size());
        // SAFETY: the caller upholds the same contract that the system allocator requires.
        unsafe { System.dealloc(pointer, layout) }
    }
}
