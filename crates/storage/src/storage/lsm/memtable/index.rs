//! The places of the newest entries: a hash table beside the list, with one entry for each key. It
//! makes a point read cost two loads from memory, not one for each step through the list. A miss
//! costs one.
//!
//! Open addressing, linear probing, at most three quarters full. A **slot** has 32 bits: the place
//! of a node, and above it the **tag**. The tag has as many bits of the key's hash as there is room
//! for. So a probe rarely follows a wrong place. A key stays in its slot, where a newer entry
//! replaces the older one.
//!
//! The table begins small, because a node has many engines and most may be idle. When it is full,
//! the next, larger **generation** takes its place. The part of the memtable that is used by then
//! tells how many keys there will be. So it tells how large the last generation has to be. Each
//! generation has about four times the slots of the one before, and the last one has as many as are
//! needed.
//!
//! No write waits until all keys have **moved**: each moves a few, and is done long before the new
//! generation is full. Until then, a key that is not in the new generation has its slot in the old
//! one. Moved keys stay in the old one as well, for readers there, until the memtable goes.
//!
//! # Readers beside the writer
//!
//! The writer links a node into the list, then stores it here (release), then publishes the entry.
//! A reader that may see an entry has loaded a moment that was published later. So it finds the
//! entry of its key here, or a newer one. The switch to a new generation comes before the first
//! entry that only this one has is published.
//!
//! A reader that looks into the new generation first, and then into the old one, misses nothing. A
//! key that moves in between is still in the old one, with the entry that it had then. A newer
//! entry is published later.
//!
//! # Bounds
//!
//! A probe ends after [`PROBES_MAX`] slots, even for keys that were made up to collide. A key that
//! finds no slot among them makes the table grow. If that does not help either, the key is left
//! out, and the table is **partial** from then on. A key that is missing in a partial table proves
//! nothing, so the list has to be asked.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};

use super::arena::ArenaOffset;
use crate::storage::lsm::key::KeyHash;
use crate::util::interleave;

/// Slots of the first generation. Few in tests, so that others follow soon.
const SLOTS_MIN: usize = if cfg!(test) { 8 } else { 64 };

/// Each generation but the last has about this many times the slots of the one before.
const GROWTH: usize = 4;

/// Number of generations, more than any memtable needs. Each has twice the slots of the one before,
/// or more bits for places.
const GENERATIONS: usize = 40;

/// Slots that one lookup may look at. At three quarters full, runs of a few hundred come by chance.
/// Few in tests, so that too long runs come often.
const PROBES_MAX: usize = if cfg!(test) { 8 } else { 1024 };

/// Least number of bits of a slot that are for places: 128 MiB. Few in tests, so that they do not
/// suffice.
const PLACE_BITS_MIN: u32 = if cfg!(test) { 8 } else { 24 };

/// A table with fewer keys than one in this many slots does not grow.
const SPARSE: usize = 16;

/// Slots whose keys one write moves. Two would do: a new generation takes at least as many writes
/// to fill up as the old one has keys. Few in tests, so that a move takes long.
const MOVED_MAX: usize = if cfg!(test) { 4 } else { 64 };

/// A place and a tag; zero if it is free.
type Slot = AtomicU32;

/// The result of a lookup.
#[derive(Debug)]
pub(super) enum IndexLookup {
    /// The newest entry of the key.
    At(ArenaOffset),
    /// The key has no entry.
    Nothing,
    /// Only the list can tell.
    Unknown,
}

/// See the [module](self). One writer at a time.
#[derive(Debug)]
pub(super) struct Index {
    /// About the last place that the memtable will give.
    last_place: u64,
    generations: [OnceLock<Generation>; GENERATIONS],
    // Written by the one writer.
    /// Twice the number of the generation in use, plus one while keys move there from the one
    /// before.
    state: AtomicUsize,
    /// Slots of the generation before that have moved.
    moved: AtomicUsize,
    keys: AtomicUsize,
    bytes: AtomicUsize,
    /// True if a key was left out.
    partial: AtomicBool,
}

#[derive(Debug)]
struct Generation {
    slots: Box<[Slot]>,
    /// The lower bits of a slot, which hold a place.
    place_mask: u32,
}

impl Index {
    /// Makes the index of a memtable whose arena is full at about `last_place`.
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

    /// Finds the newest entry of the key with this hash for which `is_key` holds.
    #[inline]
    pub(super) fn find(&self, hash: KeyHash, is_key: impl Fn(ArenaOffset) -> bool) -> IndexLookup {
        // Acquire: the content of the generation comes with it.
        let state = self.state.load(Ordering::Acquire);
        let Some(generation) = self.generations[state / 2].get() else {
            return IndexLookup::Nothing;
        };
        match generation.find(hash, &is_key) {
            IndexLookup::Nothing if state % 2 == 1 => self.find_unmoved(state, hash, is_key),
            IndexLookup::Nothing => self.nothing(),
            found => found,
        }
    }

    #[cold]
    fn find_unmoved(
        &self,
        state: usize,
        hash: KeyHash,
        is_key: impl Fn(ArenaOffset) -> bool,
    ) -> IndexLookup {
        interleave::at("memtable");
        let old = self.generations[state / 2 - 1].get();
        match old.map_or(IndexLookup::Nothing, |old| old.find(hash, is_key)) {
            IndexLookup::Nothing => self.nothing(),
            found => found,
        }
    }

    /// Returns the result for a key that is not here.
    #[inline]
    fn nothing(&self) -> IndexLookup {
        // A reader that may see a left-out entry has loaded a moment that was published after this
        // was set.
        if self.partial.load(Ordering::Relaxed) {
            IndexLookup::Unknown
        } else {
            IndexLookup::Nothing
        }
    }

    /// Makes the entry at `place` the newest of its key, for which `is_key` holds. Returns the
    /// entry that was the newest before. `hash_of` returns the hash of the key at a place.
    pub(super) fn insert(
        &self,
        place: ArenaOffset,
        hash: KeyHash,
        is_key: impl Fn(ArenaOffset) -> bool,
        hash_of: impl Fn(ArenaOffset) -> KeyHash,
    ) -> Option<ArenaOffset> {
        let generation = self.with_room(place, &hash_of);
        let unmoved = loop {
            match self.move_some(&hash_of) {
                Some(old) if place.number() > old.place_mask => {}
                unmoved => break unmoved,
            }
        };
        if let Some(old) = unmoved
            && !matches!(generation.find(hash, &is_key), IndexLookup::At(_))
            && matches!(old.find(hash, &is_key), IndexLookup::At(_))
        {
            return old.put(place, hash, is_key).ok().flatten();
        }
        let keys = self.keys.load(Ordering::Relaxed);
        let put = generation.put(place, hash, &is_key).or_else(|ProbeLimitExceeded| {
            // Keys that were made up to collide shall not cost more memory than others.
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
        put.ok().flatten()
    }

    /// Returns the memory that the index takes, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Returns the generation in use. Makes another one first if it is full or has too few bits for
    /// `place`.
    fn with_room(
        &self,
        place: ArenaOffset,
        hash_of: impl Fn(ArenaOffset) -> KeyHash,
    ) -> &Generation {
        match self.generations[self.state.load(Ordering::Relaxed) / 2].get() {
            Some(generation)
                if self.keys.load(Ordering::Relaxed) * 4 < generation.slots.len() * 3
                    && place.number() <= generation.place_mask =>
            {
                generation
            }
            _ => self.grow(place, hash_of),
        }
    }

    /// Switches to the next generation, to which the keys of the last one will move. `place` is the
    /// newest.
    fn grow(&self, place: ArenaOffset, hash_of: impl Fn(ArenaOffset) -> KeyHash) -> &Generation {
        while self.move_some(&hash_of).is_some() {}
        let current = self.state.load(Ordering::Relaxed) / 2;
        let Some(old) = self.generations[current].get() else {
            return self.make(current, SLOTS_MIN, place);
        };
        let larger = self.make(current + 1, self.next_slots(old.slots.len(), place), place);
        self.moved.store(0, Ordering::Relaxed);
        // Release: the generation comes with it, and the content of the one before.
        self.state.store((current + 1) * 2 + 1, Ordering::Release);
        larger
    }

    /// Moves a few keys to the generation in use. Returns the old generation if it has others left.
    #[inline]
    fn move_some(&self, hash_of: impl Fn(ArenaOffset) -> KeyHash) -> Option<&Generation> {
        let state = self.state.load(Ordering::Relaxed);
        if state.is_multiple_of(2) {
            return None;
        }
        let (old, new) =
            (self.generations[state / 2 - 1].get()?, self.generations[state / 2].get()?);
        let (moved, rest) = old.slots.split_at(self.moved.load(Ordering::Relaxed));
        let next = &rest[..rest.len().min(MOVED_MAX)];
        let places = next.iter().filter_map(|slot| old.place(slot.load(Ordering::Relaxed)));
        // All hashes are computed first, so that the loads of many nodes are under way at the same
        // time.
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
        // Release: all moved keys come with it, and whether some were left out.
        self.state.store(state - 1, Ordering::Release);
        None
    }

    /// Returns how many slots follow on `slots`, at least twice as many. The last generation has
    /// seven slots for five keys of a full memtable. This assumes that later keys are like those up
    /// to `place`.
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
            // Twice as many places as expected, so that the last few need no new generation.
            let places = self.last_place.max(u64::from(place.number())) * 2;
            let place_bits = places.next_power_of_two().ilog2().clamp(PLACE_BITS_MIN, u32::BITS);
            Generation {
                slots: (0..slots).map(|_| Slot::new(0)).collect(),
                place_mask: u32::MAX >> (u32::BITS - place_bits),
            }
        })
    }
}

/// The error of a probe: no slot in reach has the key, and none of them is free.
#[derive(Debug, Clone, Copy)]
struct ProbeLimitExceeded;

impl Generation {
    /// Finds the newest entry of the key with this hash for which `is_key` holds.
    #[inline]
    fn find(&self, hash: KeyHash, is_key: impl Fn(ArenaOffset) -> bool) -> IndexLookup {
        match self.slot(hash, is_key) {
            Ok((_, Some(place))) => IndexLookup::At(place),
            Ok((_, None)) => IndexLookup::Nothing,
            Err(ProbeLimitExceeded) => IndexLookup::Unknown,
        }
    }

    /// Puts `place` into the slot of its key, or a free one. Returns the place that was there.
    fn put(
        &self,
        place: ArenaOffset,
        hash: KeyHash,
        is_key: impl Fn(ArenaOffset) -> bool,
    ) -> Result<Option<ArenaOffset>, ProbeLimitExceeded> {
        let (slot, before) = self.slot(hash, is_key)?;
        // Release: a reader that loads it sees the node as it was written.
        slot.store(self.tag(hash) | place.number(), Ordering::Release);
        Ok(before)
    }

    /// Returns the slot of a key and the place in it, or the free slot that the key would get.
    #[inline]
    fn slot(
        &self,
        hash: KeyHash,
        is_key: impl Fn(ArenaOffset) -> bool,
    ) -> Result<(&Slot, Option<ArenaOffset>), ProbeLimitExceeded> {
        let slot = self.probe(hash).find_map(|slot| {
            // Acquire: the node comes with its place.
            let held = slot.load(Ordering::Acquire);
            let Some(place) = self.place(held) else { return Some((slot, None)) };
            (self.is_tagged(held, hash) && is_key(place)).then_some((slot, Some(place)))
        });
        slot.ok_or(ProbeLimitExceeded)
    }

    /// Returns the slots in which a key may be, the most likely one first.
    #[inline]
    fn probe(&self, hash: KeyHash) -> impl Iterator<Item = &Slot> {
        let slots = &self.slots;
        // The upper half of the hash as a fraction of the slots; the tag is of the lower half.
        let first = (((hash.0 >> u32::BITS) * slots.len() as u64) >> u32::BITS) as usize;
        let (before, from) = slots.split_at(first);
        from.iter().chain(before).take(PROBES_MAX)
    }

    #[inline]
    fn place(&self, slot: u32) -> Option<ArenaOffset> {
        ArenaOffset::new(slot & self.place_mask)
    }

    #[inline]
    fn is_tagged(&self, slot: u32, hash: KeyHash) -> bool {
        slot & !self.place_mask == self.tag(hash)
    }

    #[inline]
    #[expect(clippy::cast_possible_truncation, reason = "the lower half")]
    fn tag(&self, hash: KeyHash) -> u32 {
        hash.0 as u32 & !self.place_mask
    }
}
