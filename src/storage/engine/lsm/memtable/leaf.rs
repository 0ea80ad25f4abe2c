//! The contents of a skiplist leaf: up to [`ENTRIES_MAX`] entries, stored in insertion order and
//! sorted lazily.
//!
//! The writer appends an entry by filling its slot and then storing the length (release). A reader
//! that loads the length (acquire) therefore sees all slots below it, even during concurrent
//! appends. Entries are sorted only when they are iterated. The resulting [`Order`] is cached, so
//! that the next iteration sorts only new entries.

#![expect(unsafe_code, reason = "slots and nodes lie in an arena")]

use std::cmp::Ordering;
use std::sync::atomic::{AtomicU8, AtomicU32, Ordering as Memory, fence};

use super::arena::{Arena, ArenaOffset};
use super::node::EntryNode;

/// Capacity of a leaf. Small in tests, to exercise leaf splits.
pub(super) const ENTRIES_MAX: usize = if cfg!(test) { 4 } else { 64 };

/// The arena offset of a key's anchor, and the abbreviated key, which decides most comparisons.
#[derive(Debug, Clone, Copy)]
pub(super) struct Entry {
    pub(super) head: u64,
    pub(super) place: ArenaOffset,
}

/// The key that a skiplist search looks for.
#[derive(Debug, Clone, Copy)]
pub(super) struct Target<'a> {
    pub(super) head: u64,
    pub(super) key: &'a [u8],
}

/// In all these methods, `arena` must belong to the list that contains the entry.
impl Entry {
    #[inline]
    pub(super) fn node<'a>(&self, arena: &'a Arena) -> EntryNode<'a> {
        // SAFETY: an entry always holds the offset of a node. The reader obtained the entry through
        // a length or leaf pointer that was stored after the node was written.
        unsafe { EntryNode::at(arena, self.place) }
    }

    pub(super) fn target<'a>(&self, arena: &'a Arena) -> Target<'a> {
        Target { head: self.head, key: self.node(arena).key() }
    }

    #[inline]
    pub(super) fn is_before(&self, target: &Target<'_>, arena: &Arena) -> bool {
        self.compare(target, arena).is_lt()
    }

    /// Compares entries by key. Loads the full keys only if the abbreviated keys are equal.
    #[inline]
    pub(super) fn order(&self, other: &Self, arena: &Arena) -> Ordering {
        self.head.cmp(&other.head).then_with(|| self.compare(&other.target(arena), arena))
    }

    #[inline]
    fn compare(&self, target: &Target<'_>, arena: &Arena) -> Ordering {
        self.head.cmp(&target.head).then_with(|| self.node(arena).key().cmp(target.key))
    }
}

/// The append-only entry array of a leaf, with its cached sort order. Only one writer may modify it
/// at a time.
#[repr(C)]
pub(super) struct Slots {
    length: AtomicU32,
    order: Order,
    entries: [Slot; ENTRIES_MAX],
}

/// The cached sort order of the first `known` slots, as slot indexes. Readers update it without
/// ever blocking.
///
/// `known` acts as a seqlock: it only grows, and is [`CHANGING`] during an update. A reader that
/// sees the same value before and after copying has therefore read a consistent order.
#[repr(C)]
struct Order {
    known: AtomicU8,
    numbers: [AtomicU8; ENTRIES_MAX],
}

const CHANGING: u8 = u8::MAX;

impl Order {
    /// Copies the cached order into `numbers` and returns how many slots it covers. Returns 0 if
    /// the order changed concurrently or covers more than `length` slots.
    fn read(&self, numbers: &mut [u8; ENTRIES_MAX], length: u8) -> u8 {
        let known = self.known.load(Memory::Acquire);
        *numbers = self.numbers.each_ref().map(|number| number.load(Memory::Relaxed));
        fence(Memory::Acquire);
        if known <= length && self.known.load(Memory::Relaxed) == known { known } else { 0 }
    }

    /// Caches `numbers` as the sort order of the first `length` entries. Does nothing if another
    /// thread has updated the cache since it covered `known` entries.
    fn extend(&self, known: u8, numbers: &[u8], length: u8) {
        if self.known.compare_exchange(known, CHANGING, Memory::Acquire, Memory::Relaxed).is_ok() {
            fence(Memory::Release);
            for (kept, number) in self.numbers.iter().zip(numbers) {
                kept.store(*number, Memory::Relaxed);
            }
            self.known.store(length, Memory::Release);
        }
    }
}

/// An [`Entry`] stored as three atomics (12 bytes), so that it can be written while other slots are
/// read. The atomics hold the upper and lower half of the abbreviated key, and the arena offset.
type Slot = [AtomicU32; 3];

impl Slots {
    /// Allocates an empty slot array in `arena`.
    pub(super) fn new(arena: &Arena) -> *mut Self {
        #[expect(clippy::cast_ptr_alignment, reason = "the arena aligns to eight bytes")]
        let slots = arena.at(arena.allocate(size_of::<Self>())).cast::<Self>();
        // SAFETY: the arena allocated enough initialised bytes for our exclusive use, and any bit
        // pattern is valid for these integer fields.
        unsafe { (*slots).replace(&[]) };
        slots
    }

    pub(super) fn is_full(&self) -> bool {
        self.length() == ENTRIES_MAX
    }

    /// Appends an entry. The leaf must not be full.
    pub(super) fn push(&self, entry: Entry) {
        let length = self.length.load(Memory::Relaxed);
        let [upper, lower, place] = &self.entries[length as usize];
        let [head_upper, head_lower] = halves(entry.head);
        upper.store(head_upper, Memory::Relaxed);
        lower.store(head_lower, Memory::Relaxed);
        place.store(entry.place.number(), Memory::Relaxed);
        self.length.store(length + 1, Memory::Release);
    }

    /// Replaces the contents with `entries`, which must be sorted. No other thread may be reading.
    pub(super) fn replace(&self, entries: &[Entry]) {
        self.length.store(0, Memory::Relaxed);
        self.order.known.store(0, Memory::Relaxed);
        for (number, entry) in (0_u8..).zip(entries) {
            self.push(*entry);
            self.order.numbers[usize::from(number)].store(number, Memory::Relaxed);
            self.order.known.store(number + 1, Memory::Relaxed);
        }
    }

    /// Copies the current entries into `entries`, sorted. `arena` must belong to the same list.
    pub(super) fn sort_into(&self, entries: &mut Vec<Entry>, arena: &Arena) {
        let entry = |number: &u8| {
            let slot = &self.entries[usize::from(*number)];
            let [upper, lower, place] = slot.each_ref().map(|part| part.load(Memory::Relaxed));
            let head = u64::from(upper) << u32::BITS | u64::from(lower);
            Entry {
                head,
                place: ArenaOffset::new(place).expect("a slot below the length holds an offset"),
            }
        };

        let length = u8::try_from(self.length()).expect("a leaf has few entries");
        let mut numbers = [0; ENTRIES_MAX];
        let known = self.order.read(&mut numbers, length);
        for number in known..length {
            let (new, count) = (entry(&number), usize::from(number));
            let is_before = |other: &u8| entry(other).order(&new, arena).is_lt();
            let mut position = count;
            if !numbers[..count].last().is_none_or(is_before) {
                position = numbers[..count].partition_point(is_before);
                numbers.copy_within(position..count, position + 1);
            }
            numbers[position] = number;
        }
        if known < length {
            self.order.extend(known, &numbers, length);
        }

        entries.clear();
        entries.extend(numbers[..usize::from(length)].iter().map(entry));
    }

    fn length(&self) -> usize {
        self.length.load(Memory::Acquire) as usize
    }
}

#[expect(clippy::cast_possible_truncation, reason = "truncation is intended")]
const fn halves(number: u64) -> [u32; 2] {
    [(number >> u32::BITS) as u32, number as u32]
}
