//! Seeded cache misses for simulations, whose data is so small that the caches would hold all of it.
//!
//! The misses have their own random numbers, so they do not shift a seed's elections and faults.

use std::cell::RefCell;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::recorder::MissedRead;
use crate::raft::types::is_seeded;

/// One in this many computations misses the caches.
const MISS_RARITY: u32 = 8;

struct Caches {
    random: StdRng,
    /// Selects the uncached rows of the current round, regardless of the order of the reads.
    salt: u64,
    prefetched_rows: u64,
}

impl Caches {
    fn new(seed: u64) -> Self {
        Self { random: StdRng::seed_from_u64(seed), salt: 0, prefetched_rows: 0 }
    }
}

thread_local! {
    static CACHES: RefCell<Caches> = RefCell::new(Caches::new(0));
}

/// Starts a simulation on this thread.
pub(in crate::raft) fn reset(seed: u64) {
    CACHES.set(Caches::new(seed));
}

/// Decides whether the next computation misses the caches, and which of its rows are uncached.
pub(super) fn computation_misses() -> bool {
    CACHES.with_borrow_mut(|caches| {
        caches.salt = caches.random.random();
        caches.random.random_ratio(1, MISS_RARITY)
    })
}

/// True for half of the reads of a simulation's speculative execution.
pub(super) fn read_misses(read: &MissedRead) -> bool {
    let (MissedRead::Get(key) | MissedRead::Seek { start: key, .. }) = read;
    is_seeded() && CACHES.with_borrow(|it| xxh3_64_with_seed(key, it.salt).is_multiple_of(2))
}

pub(super) fn count_prefetched(rows: usize) {
    CACHES.with_borrow_mut(|caches| caches.prefetched_rows += rows as u64);
}

/// Returns the number of rows that this thread's simulation has prefetched.
pub fn prefetched_rows() -> u64 {
    CACHES.with_borrow(|caches| caches.prefetched_rows)
}
