//! CPU cache prefetching. A memtable's nodes are scattered over its arena, so scans and large
//! batches request several nodes together instead of waiting for one cache miss after another.

pub(super) const CACHE_LINE_BYTES: usize = 64;

/// Starts loading the cache line at `address`, which need not be valid. Does nothing on other
/// architectures than x86-64.
#[inline]
#[allow(unsafe_code, unused_variables, reason = "the instruction depends on the architecture")]
pub(super) fn prefetch<T>(address: *const T) {
    #[cfg(all(target_arch = "x86_64", not(miri)))]
    // SAFETY: every x86-64 processor has the instruction, which is only a hint and never faults.
    unsafe {
        std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(address.cast());
    }
}
