//! A hash index from each key to its newest entry in the memtable. A point read costs two memory
//! loads instead of one per skiplist step, and a miss costs one load.
//!
//! The table uses open addressing with linear probing and a maximum load factor of 3/4. A **slot**
//! has 32 bits: a node's arena offset in the low bits, and a **tag** of key hash bits in the rest,
//! so that a probe rarely loads the wrong node. A key keeps its slot, and a newer entry overwrites
//! the older entry's offset.
//!
//! The hash table starts small, because a server has many engines and most may be idle. When the
//! table is full, a larger table replaces it. Each of these tables is called a **generation**. The
//! final key count is extrapolated from the fraction of the memtable used so far. Each table has
//! about four times the slots of its predecessor, except that the last table is sized for that
//! final key count.
//!
//! Rehashing is incremental, so that no write stalls: each write migrates a few keys, and migration
//! ends long before the new hash table is full. Until then, a key that is not in the new table uses
//! its slot in the old table. Migrated keys also stay in the old table until the memtable is
//! dropped, because readers may still be using the old table.
//!
//! # Concurrent readers
//!
//! The writer links a node into the memtable, stores its offset here (release), and then makes the
//! entry visible by advancing the memtable's seqno. A reader that has loaded that seqno also sees
//! the stored offset, so it finds that entry or a newer version in this index. During a resize, the
//! index switches to the new hash table before any entry that exists only in the new table becomes
//! visible.
//!
//! A reader that checks the new hash table and then the old table misses nothing. If a key migrates
//! between the two checks, the old table still has the key's entry as of the migration, and any
//! later entry is too new for this reader.
//!
//! # Bounds
//!
//! A probe stops after [`PROBES_MAX`] slots, even for keys crafted to collide. If a key finds no
//! slot within that limit, the table grows. If growing does not help, the key is omitted and the
//! table is marked **partial**. A miss in a partial table is inconclusive, so the caller must
//! search the skiplist.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};

use super::arena::ArenaOffset;
use super::prefetch::prefetch;
use crate::engine::lsm::key::KeyHash;
use crate::util::interleave;

/// Initial number of slots in the hash table. Small in tests, to exercise growth.
const SLOTS_MIN: usize = if cfg!(test) { 8 } else { 64 };

/// Approximate factor by which the hash table grows in each resize, except for the last resize.
const GROWTH: usize = 4;

/// Maximum number of hash tables that the index may allocate as it grows. No memtable reaches this
/// limit, because each resize at least doubles the slot count or widens the stored arena offsets.
const GENERATIONS: usize = 40;

/// Maximum number of slots that one lookup probes. At a load factor of 3/4, clusters of a few
/// hundred slots occur by chance. Small in tests, so that the limit is often exceeded.
const PROBES_MAX: usize = if cfg!(test) { 8 } else { 1024 };

/// Minimum number of bits that a slot uses for the arena offset, enough to address 128 MiB. Small
/// in tests, so that they exercise the resize that widens the offsets.
const OFFSET_BITS_MIN: u32 = if cfg!(test) { 8 } else { 24 };

/// An insertion that exceeds the probe limit grows the hash table only if at least 1/`SPARSE` of
/// the slots are occupied.
const SPARSE: usize = 16;

/// Number of slots that each write migrates from the old hash table during a resize. Even two slots
/// per write would finish before the new table is full, because filling it takes at least as many
/// writes as the old table has keys. Small in tests, to prolong migration.
const MIGRATION_BATCH_SLOTS: usize = if cfg!(test) { 4 } else { 64 };

/// An arena offset and a hash tag, or zero if the slot is free.
type Slot = AtomicU32;

/// The result of a lookup.
#[derive(Debug)]
pub(super) enum IndexLookup {
    /// The newest entry of the key.
    At(ArenaOffset),
    /// The key has no entry.
    Nothing,
    /// The index is inconclusive, and the caller must search the skiplist.
    Unknown,
}

/// An incrementally resized hash table from keys to their newest entries. Supports one writer and
/// any number of lock-free readers.
#[derive(Debug)]
pub(super) struct Index {
    /// Estimated highest arena offset of the full memtable.
    last_place: u64,
    generations: [OnceLock<Generation>; GENERATIONS],
    // Only the writer modifies the fields below.
    /// Bit 0 is set while a resize is migrating keys. The higher bits hold the index of the current
    /// hash table.
    state: AtomicUsize,
    /// Number of slots of the old hash table that the current resize has migrated.
    moved: AtomicUsize,
    keys: AtomicUsize,
    bytes: AtomicUsize,
    /// True if any key was omitted from the index.
    partial: AtomicBool,
}

#[derive(Debug)]
struct Generation {
    slots: Box<[Slot]>,
    /// Selects the low bits of a slot, which hold the arena offset.
    offset_mask: u32,
}

impl Index {
    /// Creates an empty index. `last_place` estimates the highest arena offset that the memtable
    /// will use.
    pub(super) fn new(last_place: u64) -> Self {
        Self {
            last_place,
            generations: [const { OnceLock::new() }; GENERATIONS],
            state: AtomicUsize::new(0),
            moved: AtomicUsize::new(0),
            keys: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
            partial: AtomicBool::new(false),
        }
    }

    /// Finds the newest entry of a key. `is_key` checks whether a candidate entry has that key.
    #[inline]
    pub(super) fn find(&self, hash: KeyHash, is_key: impl Fn(ArenaOffset) -> bool) -> IndexLookup {
        // Acquire ordering makes the contents of the current hash table visible to this thread.
        let state = self.state.load(Ordering::Acquire);
        let Some(generation) = self.generations[state / 2].get() else {
            return IndexLookup::Nothing;
        };
        match generation.find(hash, &is_key) {
            IndexLookup::Nothing if state % 2 == 1 => self.find_unmigrated(state, hash, is_key),
            IndexLookup::Nothing => self.miss_result(),
            found => found,
        }
    }

    /// Prefetches the slot at which a lookup of `hash` starts.
    #[inline]
    pub(super) fn prefetch(&self, hash: KeyHash) {
        let generation = self.generations[self.state.load(Ordering::Relaxed) / 2].get();
        if let Some(slot) = generation.and_then(|generation| generation.probe(hash).next()) {
            prefetch(slot);
        }
    }

    #[cold]
    fn find_unmigrated(
        &self,
        state: usize,
        hash: KeyHash,
        is_key: impl Fn(ArenaOffset) -> bool,
    ) -> IndexLookup {
        interleave::at("memtable");
        let old = self.generations[state / 2 - 1].get();
        match old.map_or(IndexLookup::Nothing, |old| old.find(hash, is_key)) {
            IndexLookup::Nothing => self.miss_result(),
            found => found,
        }
    }

    /// Returns the result for a key that is not in the index.
    #[inline]
    fn miss_result(&self) -> IndexLookup {
        // Relaxed ordering is enough, because the writer sets `partial` before it advances the
        // memtable's seqno. A reader that can see an unindexed entry therefore also sees the flag.
        if self.partial.load(Ordering::Relaxed) {
            IndexLookup::Unknown
        } else {
            IndexLookup::Nothing
        }
    }

    /// Records the given entry as the newest version of its key. `is_key` checks whether an entry
    /// has the same key, and `hash_of` returns the hash of an entry's key.
    pub(super) fn insert(
        &self,
        place: ArenaOffset,
        hash: KeyHash,
        is_key: impl Fn(ArenaOffset) -> bool,
        hash_of: impl Fn(ArenaOffset) -> KeyHash,
    ) {
        let generation = self.ensure_capacity(place, &hash_of);
        let unmoved = loop {
            match self.migrate_batch(&hash_of) {
                Some(old) if place.number() > old.offset_mask => {}
                unmoved => break unmoved,
            }
        };

        if let Some(old) = unmoved
            && !matches!(generation.find(hash, &is_key), IndexLookup::At(_))
            && matches!(old.find(hash, &is_key), IndexLookup::At(_))
        {
            old.put(place, hash, is_key).expect("the key has a slot");
            return;
        }

        let keys = self.keys.load(Ordering::Relaxed);
        let put = generation.put(place, hash, &is_key).or_else(|ProbeLimitExceeded| {
            // Do not let keys crafted to collide inflate memory usage.
            if keys * SPARSE < generation.slots.len() {
                return Err(ProbeLimitExceeded);
            }
            self.grow(place, &hash_of).put(place, hash, &is_key)
        });

        match put {
            Ok(None) => self.keys.store(keys + 1, Ordering::Relaxed),
            Ok(Some(_)) => {}
            Err(ProbeLimitExceeded) => self.partial.store(true, Ordering::Relaxed),
        }
    }

    /// Returns the memory usage of the index, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Returns the current hash table. Grows the table first if it is full, or if its slots have
    /// too few bits to store the arena offset `place`.
    fn ensure_capacity(
        &self,
        place: ArenaOffset,
        hash_of: impl Fn(ArenaOffset) -> KeyHash,
    ) -> &Generation {
        match self.generations[self.state.load(Ordering::Relaxed) / 2].get() {
            Some(generation)
                if self.keys.load(Ordering::Relaxed) * 4 < generation.slots.len() * 3
                    && place.number() <= generation.offset_mask =>
            {
                generation
            }
            _ => self.grow(place, hash_of),
        }
    }

    /// Switches to a new hash table and starts migrating keys into it. `place` is the arena offset
    /// of the newest entry.
    fn grow(&self, place: ArenaOffset, hash_of: impl Fn(ArenaOffset) -> KeyHash) -> &Generation {
        while self.migrate_batch(&hash_of).is_some() {}
        let current = self.state.load(Ordering::Relaxed) / 2;
        let Some(old) = self.generations[current].get() else {
            return self.make(current, SLOTS_MIN, place);
        };
        let larger = self.make(current + 1, self.next_slots(old.slots.len(), place), place);
        self.moved.store(0, Ordering::Relaxed);
        // Release ordering makes both the new hash table and the old table's contents visible to
        // readers.
        self.state.store((current + 1) * 2 + 1, Ordering::Release);
        larger
    }

    /// Migrates a few keys from the old hash table to the current table. Returns the old table if
    /// migration is still incomplete.
    #[inline]
    fn migrate_batch(&self, hash_of: impl Fn(ArenaOffset) -> KeyHash) -> Option<&Generation> {
        let state = self.state.load(Ordering::Relaxed);
        if state.is_multiple_of(2) {
            return None;
        }

        let (old, new) =
            (self.generations[state / 2 - 1].get()?, self.generations[state / 2].get()?);
        let (moved, rest) = old.slots.split_at(self.moved.load(Ordering::Relaxed));
        let next = &rest[..rest.len().min(MIGRATION_BATCH_SLOTS)];
        let places = next.iter().filter_map(|slot| old.place(slot.load(Ordering::Relaxed)));

        // Compute all hashes first, so that the CPU can load the keys from memory in parallel.
        let hashed: Vec<_> = places.map(|place| (place, hash_of(place))).collect();
        for (place, hash) in hashed {
            if new.put(place, hash, |_| false).is_err() {
                self.partial.store(true, Ordering::Relaxed);
            }
        }

        interleave::at("memtable");
        if next.len() < rest.len() {
            self.moved.store(moved.len() + next.len(), Ordering::Relaxed);
            return Some(old);
        }

        // Release ordering makes all migrated keys and the `partial` flag visible to readers.
        self.state.store(state - 1, Ordering::Release);
        None
    }

    /// Returns the slot count for the next resize, at least twice `slots`. The memtable's final key
    /// count is extrapolated from the entries so far, and the last resize aims for a load factor of
    /// 5/7 at that count.
    fn next_slots(&self, slots: usize, place: ArenaOffset) -> usize {
        let keys = self.keys.load(Ordering::Relaxed) as u64 + 1;
        let full = keys * self.last_place / u64::from(place.number());
        let mut next = usize::try_from(full * 7 / 5).unwrap_or(usize::MAX);
        while next >= slots * 2 * GROWTH {
            next /= GROWTH;
        }
        next.max(slots * 2)
    }

    fn make(&self, generation: usize, slots: usize, place: ArenaOffset) -> &Generation {
        self.generations[generation].get_or_init(|| {
            self.bytes.fetch_add(slots * size_of::<Slot>(), Ordering::Relaxed);
            // Reserve enough bits for twice the highest expected arena offset, so that a slightly
            // larger memtable does not force another resize.
            let places = self.last_place.max(u64::from(place.number())) * 2;
            let place_bits = places.next_power_of_two().ilog2().clamp(OFFSET_BITS_MIN, u32::BITS);
            Generation {
                slots: (0..slots).map(|_| Slot::new(0)).collect(),
                offset_mask: u32::MAX >> (u32::BITS - place_bits),
            }
        })
    }
}

/// The error returned when probing reaches its limit without finding the key or a free slot.
#[derive(Debug, Clone, Copy)]
struct ProbeLimitExceeded;

impl Generation {
    /// Finds the newest entry of a key. `is_key` checks whether a candidate entry has that key.
    #[inline]
    fn find(&self, hash: KeyHash, is_key: impl Fn(ArenaOffset) -> bool) -> IndexLookup {
        match self.slot(hash, is_key) {
            Ok((_, Some(place))) => IndexLookup::At(place),
            Ok((_, None)) => IndexLookup::Nothing,
            Err(ProbeLimitExceeded) => IndexLookup::Unknown,
        }
    }

    /// Stores an entry's offset in its key's slot, or in a free slot. Returns the offset it
    /// replaced.
    fn put(
        &self,
        place: ArenaOffset,
        hash: KeyHash,
        is_key: impl Fn(ArenaOffset) -> bool,
    ) -> Result<Option<ArenaOffset>, ProbeLimitExceeded> {
        let (slot, before) = self.slot(hash, is_key)?;
        // Release ensures that a reader that loads the slot sees the fully written node.
        slot.store(self.tag(hash) | place.number(), Ordering::Release);
        Ok(before)
    }

    /// Returns the key's slot and the offset it holds, or the free slot where the key belongs.
    #[inline]
    fn slot(
        &self,
        hash: KeyHash,
        is_key: impl Fn(ArenaOffset) -> bool,
    ) -> Result<(&Slot, Option<ArenaOffset>), ProbeLimitExceeded> {
        let slot = self.probe(hash).find_map(|slot| {
            // Acquire ordering ensures that the node that the slot points to is fully written.
            let held = slot.load(Ordering::Acquire);
            let Some(place) = self.place(held) else { return Some((slot, None)) };
            (self.is_tagged(held, hash) && is_key(place)).then_some((slot, Some(place)))
        });
        slot.ok_or(ProbeLimitExceeded)
    }

    /// Returns the probe sequence for a hash.
    #[inline]
    fn probe(&self, hash: KeyHash) -> impl Iterator<Item = &Slot> {
        let slots = &self.slots;
        // The upper half of the hash selects the first slot to probe. The lower half supplies the
        // hash bits stored in the slot.
        let first = (((hash.0 >> u32::BITS) * slots.len() as u64) >> u32::BITS) as usize;
        let (before, from) = slots.split_at(first);
        from.iter().chain(before).take(PROBES_MAX)
    }

    #[inline]
    fn place(&self, slot: u32) -> Option<ArenaOffset> {
        ArenaOffset::new(slot & self.offset_mask)
    }

    #[inline]
    fn is_tagged(&self, slot: u32, hash: KeyHash) -> bool {
        slot & !self.offset_mask == self.tag(hash)
    }

    #[inline]
    #[expect(clippy::cast_possible_truncation, reason = "the lower half")]
    fn tag(&self, hash: KeyHash) -> u32 {
        hash.0 as u32 & !self.offset_mask
    }
}
