//! An unrolled skiplist that keeps a memtable's keys in order. It supports one writer at a time and
//! any number of lock-free readers.
//!
//! The list has one entry per key, which points to the key's version chain (see [`EntryNode`]). An
//! overwrite finds the chain through the hash index, and neither searches nor changes the list.
//!
//! Unlike a classic skiplist, it links **leaves** of a few dozen entries each. A leaf covers the
//! range from its **fence** (its first entry when it was created) to the next leaf's fence. In a
//! large skiplist, cache misses cost more than steps or comparisons, and leaves are few enough that
//! most steps hit the CPU cache. An insertion appends to its leaf without reading the other entries
//! there (see [`Slots`]).
//!
//! | leaf field | bytes | content |
//! |---|---|---|
//! | slots | 8 | pointer to the leaf's entries |
//! | fence | 16 | key head (see below) and arena offset of the first entry |
//! | tower | 16 x height | per level, a pointer to the next leaf and the key head of its fence |
//!
//! A **head** is eight bytes of a key as an integer, and decides most comparisons. Heads skip the
//! prefix that most keys share (see [`Heads`]). Each link stores the next fence's head alongside
//! the pointer, so a search can usually decide to descend a level without loading the next leaf.
//!
//! # Concurrent readers
//!
//! A leaf is linked from level 0 upwards with release stores, so readers always see a fully
//! initialised leaf. Leaves are never unlinked. A full leaf is **split** in two steps: a new leaf
//! with the upper half is linked after it, and then its slot array is swapped for an array with the
//! lower half.
//!
//! A reader first loads a leaf's entries, then loads the next leaf's fence (lower bound), and
//! discards entries at or after that bound. Every entry that existed when the reader reached the
//! leaf is therefore found exactly once, in this leaf or a later leaf:
//!
//! | slots loaded | next leaf loaded | result |
//! |---|---|---|
//! | old | from before the split | reads both halves here, and continues after the upper half |
//! | old | new | discards the upper half, and finds it in the new leaf |
//! | lower half only | new | finds the upper half in the new leaf |
//!
//! Old slot arrays are reused once no thread is reading any slots (see [`List::readers`]).

#![expect(
    unsafe_code,
    reason = "leaves are linked by raw pointers into an arena that outlives them"
)]

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::atomic::{AtomicPtr, AtomicU64, AtomicUsize, Ordering as Memory};
use std::{fmt, ptr};

use parking_lot::Mutex;

use super::arena::{Arena, ArenaOffset};
use super::heads::Heads;
use super::index::{Index, IndexLookup};
use super::leaf::{ENTRIES_MAX, Entry, Slots, Target};
use super::node::EntryNode;
use crate::engine::lsm::key::{InternalEntry, KeyHash};
use crate::engine::{KeyRange, RESERVED_PREFIX};
use crate::util::interleave;

/// Number of skiplist levels. Each level has a quarter of the leaves of the level below, so this is
/// enough for a million leaves.
const HEIGHT_MAX: usize = 10;

/// A leaf is promoted to the next level with probability 1/BRANCHING. Must be a power of two.
const BRANCHING: u64 = 4;

/// Number of fences (first entries of leaves) to sample for an estimate.
const SAMPLE_FENCES: usize = 64;

/// Number of keys whose insertions [`List::prefetch`] prepares at a time.
pub(super) const PREFETCH_KEYS: usize = 16;

#[repr(C)]
struct Header {
    slots: AtomicPtr<Slots>,
    fence: Entry,
}

/// A leaf's forward link on one skiplist level.
///
/// The writer stores `next` and then `head`, and readers load them in the opposite order. A reader
/// may therefore see a new `next` with an outdated `head`, but never the reverse. An outdated
/// `head` is never too small, because a newly linked leaf sorts before the previous successor.
#[repr(C)]
struct Link {
    next: AtomicPtr<Header>,
    /// The abbreviated key (see `Heads`) of the first entry in the leaf `next`, or `u64::MAX` if
    /// there is no next leaf.
    head: AtomicU64,
}

impl Link {
    /// Creates a link with no successor.
    const fn end() -> Self {
        Self { next: AtomicPtr::new(ptr::null_mut()), head: AtomicU64::new(u64::MAX) }
    }

    #[inline]
    fn next(&self) -> Option<Leaf> {
        let next = self.next.load(Memory::Acquire);
        (!next.is_null()).then_some(Leaf(next))
    }
}

/// A pointer to a leaf, valid as long as the list.
#[derive(Debug, Clone, Copy)]
struct Leaf(*const Header);

// SAFETY: all data reachable from a leaf is immutable or atomic.
unsafe impl Send for Leaf {}
// SAFETY: all data reachable from a leaf is immutable or atomic.
unsafe impl Sync for Leaf {}

/// The skiplist, together with its arena and the hash index for point reads.
pub(super) struct List {
    heads: Heads,
    /// The entry array of the first leaf, which has no fence (lower bound). Null while the list is
    /// empty.
    first: AtomicPtr<Slots>,
    /// The first leaf's forward links, one per level.
    start: [Link; HEIGHT_MAX],
    /// Number of threads that are reading the entry array of any leaf. Arrays that a leaf split has
    /// replaced are reused only when this is zero.
    readers: AtomicUsize,
    index: Index,
    arena: Arena,
    writer: Mutex<Writer>,
}

struct Writer {
    /// The cached search path of the last insertion, called a splice as in RocksDB's
    /// `InlineSkipList`. For each level, it holds the last leaf that starts before the inserted
    /// entry (`None` is the first leaf). The next insertion starts its search there, so sequential
    /// inserts cost one comparison.
    splice: [Option<Leaf>; HEIGHT_MAX],
    /// The first byte of the most recently inserted key. When that byte changes, the previous
    /// search path is saved in `other_splice`, so that sequential inserts stay cheap when they are
    /// interleaved with keys from another range.
    first_byte: Option<u8>,
    other_splice: [Option<Leaf>; HEIGHT_MAX],
    random: u64,
    /// Slot arrays that splits have detached from their leaves. Arrays in `retired` may still have
    /// readers, and arrays in `free` have none.
    retired: Vec<*mut Slots>,
    free: Vec<*mut Slots>,
}

/// A sorted snapshot of one leaf's entries. An iteration reuses a single `Run` to avoid
/// allocations.
#[derive(Debug, Default)]
pub(super) struct Run {
    entries: Vec<Entry>,
    leaf: Option<Leaf>,
    next: Option<Leaf>,
}

/// The result of an insertion.
#[derive(Debug, Clone, Copy)]
pub(super) struct InsertResult<'a> {
    /// Total memory that the list has allocated, in bytes.
    pub(super) allocated_bytes: usize,
    /// The part of the allocated memory that is in use, in bytes.
    pub(super) used_bytes: usize,
    /// The version of the key that was newest before this insertion.
    pub(super) replaced: Option<InternalEntry<'a>>,
}

// SAFETY: the pointers point into the arena, which lives as long as the writer.
unsafe impl Send for Writer {}

impl Leaf {
    /// Allocates a leaf that starts at `fence` in `arena`. The leaf is not linked yet.
    fn new(arena: &Arena, fence: Entry, slots: *mut Slots, height: usize) -> Self {
        let bytes = size_of::<Header>() + height * size_of::<Link>();
        #[expect(clippy::cast_ptr_alignment, reason = "the arena aligns to eight bytes")]
        let leaf = arena.at(arena.allocate(bytes)).cast::<Header>();
        // SAFETY: the arena allocated enough suitably aligned bytes for the header and tower, for
        // our exclusive use.
        unsafe {
            leaf.write(Header { slots: AtomicPtr::new(slots), fence });
            let tower = leaf.add(1).cast::<Link>();
            for level in 0..height {
                tower.add(level).write(Link::end());
            }
        }
        Self(leaf)
    }
}

impl Run {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns the arena offset of the anchor at `position`, which must be in bounds.
    #[inline]
    pub(super) fn place(&self, position: usize) -> ArenaOffset {
        self.entries[position].place
    }
}

impl List {
    /// Creates an empty skiplist that is expected to grow to `full_bytes`. `heads` abbreviates keys
    /// to integers for fast comparison.
    pub(super) fn new(heads: Heads, full_bytes: usize) -> Self {
        let writer = Writer {
            splice: [None; HEIGHT_MAX],
            first_byte: None,
            other_splice: [None; HEIGHT_MAX],
            random: 0x9e37_79b9_7f4a_7c15,
            retired: Vec::new(),
            free: Vec::new(),
        };
        Self {
            heads,
            first: AtomicPtr::new(ptr::null_mut()),
            start: [const { Link::end() }; HEIGHT_MAX],
            readers: AtomicUsize::new(0),
            index: Index::new(ArenaOffset::estimate_for_bytes(full_bytes)),
            arena: Arena::new(),
            writer: Mutex::new(writer),
        }
    }

    /// Inserts an entry. The list must not contain the same key with an equal or higher seqno.
    /// `hash` is the hash of the key.
    pub(super) fn insert(&self, entry: &InternalEntry<'_>, hash: KeyHash) -> InsertResult<'_> {
        let mut writer = self.writer.lock();
        let replaced = self.newest(entry.key, hash);
        let place = match replaced {
            Some(replaced) => replaced.overwrite(entry),
            None => self.insert_key(&mut writer, entry),
        };

        interleave::at("memtable");
        let is_key = |other| Some(other) == replaced.map(EntryNode::offset);
        let hash_of = |other| KeyHash::of(self.node(other).key());
        self.index.insert(place, hash, is_key, hash_of);
        InsertResult {
            allocated_bytes: self.arena.bytes() + self.index.bytes(),
            used_bytes: self.arena.used_bytes() + self.index.bytes(),
            replaced: replaced.map(EntryNode::entry),
        }
    }

    /// Prefetches what inserting the first [`PREFETCH_KEYS`] of `keys` will read. Each insertion has
    /// up to three dependent cache misses, so each stage overlaps one of them across all keys.
    pub(super) fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        let mut hashes = [None; PREFETCH_KEYS];
        for (hash, key) in hashes.iter_mut().zip(keys) {
            self.index.prefetch(*hash.insert(KeyHash::of(key)));
        }

        // Comparing the keys would wait for the nodes, and a wrong guess is harmless.
        let nodes = hashes.map(|hash| {
            let IndexLookup::At(place) = self.index.find(hash?, |_| true) else { return None };
            let node = self.node(place);
            node.prefetch_links();
            Some(node)
        });

        nodes.into_iter().flatten().for_each(EntryNode::prefetch_chain);
    }

    /// Adds the first version of a key to the skiplist, and returns its offset.
    fn insert_key(&self, writer: &mut Writer, entry: &InternalEntry<'_>) -> ArenaOffset {
        let first_byte = entry.key.first().copied();
        if std::mem::replace(&mut writer.first_byte, first_byte) != first_byte {
            std::mem::swap(&mut writer.splice, &mut writer.other_splice);
        }

        let place = EntryNode::write_anchor(&self.arena, entry);
        let target = self.target(entry.key);
        self.find_splice(&mut writer.splice, &target);
        self.put(writer, Entry { head: target.head, place }, &target);
        place
    }

    /// Adds an entry to the leaf that the search ended at, `writer.splice[0]`. If that leaf is
    /// full, splits it or starts a new leaf after it.
    fn put(&self, writer: &mut Writer, entry: Entry, target: &Target<'_>) {
        let leaf = writer.splice[0];
        let Some(slots) = self.slots(leaf) else {
            let slots = writer.take_slots(self, &[entry]);
            self.first.store(slots, Memory::SeqCst);
            return;
        };
        if !slots.is_full() {
            slots.push(entry);
            return;
        }

        let mut entries = Vec::with_capacity(ENTRIES_MAX);
        slots.sort_into(&mut entries, &self.arena);
        if entries[ENTRIES_MAX - 1].is_before(target, &self.arena) {
            // Sequential insert: start a new leaf and leave this leaf full instead of splitting it.
            self.link_leaf(writer, &[entry], true);
            return;
        }

        let (lower, upper) = entries.split_at(ENTRIES_MAX / 2);
        let is_upper = upper[0].is_before(target, &self.arena);
        // Push the entry only after the split, so that linking the new leaf does not change the set
        // of entries that readers see.
        let upper = self.link_leaf(writer, upper, is_upper);
        let lower = writer.take_slots(self, lower);

        interleave::at("memtable");
        // SeqCst, because this swap must be totally ordered with the accesses in `take_slots` and
        // `reading`.
        let old = self.slots_of(leaf).swap(lower, Memory::SeqCst);
        writer.retired.push(old);

        // SAFETY: `take_slots` allocated both slot arrays in this list's arena.
        unsafe { &*if is_upper { upper } else { lower } }.push(entry);
    }

    /// Links a new leaf containing `entries` after the leaf `writer.splice[0]`. If `follow` is set,
    /// advances the cached search path (the splice) to the new leaf.
    fn link_leaf(&self, writer: &mut Writer, entries: &[Entry], follow: bool) -> *mut Slots {
        let fence = entries[0];
        // Discard the search path cached for another key range, because it may miss the new leaf.
        writer.other_splice = [None; HEIGHT_MAX];
        let slots = writer.take_slots(self, entries);
        let height = writer.random_height();
        let leaf = Leaf::new(&self.arena, fence, slots, height);
        for (level, predecessor) in writer.splice[..height].iter_mut().enumerate() {
            let before = self.link(*predecessor, level);
            let link = self.link(Some(leaf), level);
            link.next.store(before.next.load(Memory::Relaxed), Memory::Relaxed);
            link.head.store(before.head.load(Memory::Relaxed), Memory::Relaxed);
            // Release ensures that a reader that loads this link sees the fully written leaf.
            before.next.store(leaf.0.cast_mut(), Memory::Release);
            interleave::at("memtable");
            // Release ordering ensures that a reader that sees the new `head` also sees the `next`
            // pointer stored above, or a newer pointer.
            before.head.store(fence.head, Memory::Release);
            if follow {
                *predecessor = Some(leaf);
            }
        }
        slots
    }

    /// Returns the newest version of `key`, which may not be published yet. `hash` is the hash of
    /// the key.
    #[inline]
    pub(super) fn newest(&self, key: &[u8], hash: KeyHash) -> Option<EntryNode<'_>> {
        match self.index.find(hash, |place| self.node(place).key() == key) {
            IndexLookup::Nothing => None,
            IndexLookup::At(newest) => Some(self.node(newest)),
            IndexLookup::Unknown => self.find_anchor(key).map(EntryNode::newest),
        }
    }

    #[cold]
    fn find_anchor(&self, key: &[u8]) -> Option<EntryNode<'_>> {
        let mut run = Run::default();
        self.seek(&mut run, key);
        let position = self.count_before(&run, key);
        let place = if position < run.len() {
            run.place(position)
        } else {
            // The next leaf's `fence` field holds that leaf's first entry.
            self.fence(run.next?).place
        };
        let node = self.node(place);
        (node.key() == key).then_some(node)
    }

    /// Loads into `run` the leaf containing the last key before `key`, or else the first leaf.
    pub(super) fn seek(&self, run: &mut Run, key: &[u8]) {
        self.seek_run(run, &self.target(key));
    }

    /// Returns the positions in `run` of the keys in `range`.
    pub(super) fn positions(&self, run: &Run, range: KeyRange<'_>) -> Range<usize> {
        let end = range.end.map_or(run.len(), |end| self.count_before(run, end));
        self.count_before(run, range.start)..end
    }

    fn count_before(&self, run: &Run, key: &[u8]) -> usize {
        let target = self.target(key);
        let is_before = |entry: &Entry| entry.is_before(&target, &self.arena);
        // Most leaves of a long scan lie entirely on one side of each bound.
        match &run.entries[..] {
            [first, ..] if !is_before(first) => 0,
            [.., last] if is_before(last) => run.len(),
            entries => entries.partition_point(is_before),
        }
    }

    /// Loads the last leaf into `run`.
    pub(super) fn seek_last_run(&self, run: &mut Run) {
        let mut last = None;
        for level in (0..HEIGHT_MAX).rev() {
            while let Some(next) = self.link(last, level).next() {
                last = Some(next);
            }
        }
        self.read(run, last, |_| true);
    }

    /// Loads the next leaf, which is never empty, into `run`. Returns false at the end of the list.
    pub(super) fn next_run(&self, run: &mut Run) -> bool {
        let Some(next) = run.next else { return false };
        self.read(run, Some(next), |_| false);
        true
    }

    /// Loads the previous leaf, which is never empty, into `run`. Returns false at the start of the
    /// list.
    pub(super) fn previous_run(&self, run: &mut Run) -> bool {
        let Some(leaf) = run.leaf else { return false };
        self.seek_run(run, &self.fence(leaf).target(&self.arena));
        true
    }

    /// Estimates common key prefixes from a sample of this list's keys. The next memtable strips
    /// these prefixes when it abbreviates keys to integers for fast comparison.
    pub(super) fn sample_heads(&self) -> Heads {
        // Separate samples, because a change log can far outnumber a few overwritten documents.
        let border = [RESERVED_PREFIX + 1];
        let ranges = [KeyRange::new(&[], Some(&border)), KeyRange::new(&border, None)];
        let fences = ranges.into_iter().flat_map(|range| self.sample_fences(range).0);
        Heads::from_sample(&fences.map(EntryNode::key).collect::<Vec<_>>())
    }

    /// Returns a sorted random sample of the fences in `range`, and estimates their total number.
    pub(super) fn sample_fences(&self, range: KeyRange<'_>) -> (Vec<EntryNode<'_>>, usize) {
        let start = self.target(range.start);
        let mut before = None;
        for level in (0..HEIGHT_MAX).rev() {
            before = self.last_before_on_level(level, before, &start);
            let next = |leaf: &Leaf| self.link(Some(*leaf), level).next();
            let fences: Vec<_> = std::iter::successors(self.link(before, level).next(), next)
                .map(|leaf| self.fence(leaf).node(&self.arena))
                .take_while(|fence| range.end.is_none_or(|end| fence.key() < end))
                .collect();
            if fences.len() >= SAMPLE_FENCES || level == 0 {
                let total = fences.len() << (level * BRANCHING.ilog2() as usize);
                return (fences, total);
            }
        }
        unreachable!("level 0 ends the search")
    }

    /// Returns the node at an offset in this list's arena.
    #[inline]
    pub(super) fn node(&self, place: ArenaOffset) -> EntryNode<'_> {
        // SAFETY: the caller found the offset in this list, or got it from `insert`.
        unsafe { EntryNode::at(&self.arena, place) }
    }

    #[inline]
    fn target<'a>(&self, key: &'a [u8]) -> Target<'a> {
        Target { head: self.heads.of(key), key }
    }

    /// Loads into `run` the last leaf whose first entry precedes the target.
    fn seek_run(&self, run: &mut Run, target: &Target<'_>) {
        let mut leaf = None;
        for level in (0..HEIGHT_MAX).rev() {
            leaf = self.last_before_on_level(level, leaf, target);
        }
        // The writer may have added leaves since the search, so advance to the last leaf that
        // starts before the target.
        self.read(run, leaf, |fence| fence.is_before(target, &self.arena));
    }

    /// Copies the entries of one leaf into `run`. Starts at `leaf`, and advances to the next leaf
    /// as long as the predicate `skips` accepts the first entry of that next leaf.
    fn read(&self, run: &mut Run, leaf: Option<Leaf>, skips: impl Fn(&Entry) -> bool) {
        let Run { entries, leaf: at, next } = run;
        *at = leaf;
        loop {
            self.reading(|| {
                let slots = self.slots(*at);
                interleave::at("memtable");
                match slots {
                    Some(slots) => slots.sort_into(entries, &self.arena),
                    None => entries.clear(),
                }
            });

            // Load the pointer to the next leaf only after reading this leaf's entries. Otherwise,
            // entries that a concurrent split moves to a new leaf could be missed.
            *next = self.link(*at, 0).next();
            let Some(fence) = next.map(|next| self.fence(next)) else { return };
            if !skips(fence) {
                while entries.last().is_some_and(|last| last.order(fence, &self.arena).is_ge()) {
                    entries.pop();
                }
                return;
            }
            *at = *next;
        }
    }

    /// Runs `read` while preventing the writer from reusing entry arrays that leaf splits have
    /// replaced.
    fn reading<T>(&self, read: impl FnOnce() -> T) -> T {
        self.readers.fetch_add(1, Memory::SeqCst);
        interleave::at("memtable");
        let result = read();
        self.readers.fetch_sub(1, Memory::Release);
        result
    }

    #[inline]
    fn link(&self, leaf: Option<Leaf>, level: usize) -> &Link {
        match leaf {
            None => &self.start[level],
            // SAFETY: the leaf belongs to this list and lives as long as `self`. Its tower is at
            // least as high as the level at which it was reached.
            Some(leaf) => unsafe { &*leaf.0.add(1).cast::<Link>().add(level) },
        }
    }

    #[inline]
    #[expect(clippy::unused_self, reason = "its memory lives as long as this borrow")]
    fn fence(&self, leaf: Leaf) -> &Entry {
        // SAFETY: the leaf belongs to this list and lives as long as `self`, and its fence is
        // immutable.
        unsafe { &(*leaf.0).fence }
    }

    #[inline]
    fn slots_of(&self, leaf: Option<Leaf>) -> &AtomicPtr<Slots> {
        match leaf {
            None => &self.first,
            // SAFETY: the leaf belongs to this list and lives as long as `self`.
            Some(leaf) => unsafe { &(*leaf.0).slots },
        }
    }

    /// Returns a leaf's current slots, or `None` if the list is empty. Call this only from the
    /// writer or inside [`reading`](Self::reading).
    #[inline]
    fn slots(&self, leaf: Option<Leaf>) -> Option<&Slots> {
        let slots = self.slots_of(leaf).load(Memory::SeqCst);
        // SAFETY: the slots live in this list's arena and are not reused while any thread is
        // reading.
        unsafe { slots.as_ref() }
    }

    /// Returns the leaf that `link` points to, if that leaf's first entry precedes the target.
    #[inline]
    fn step(&self, link: &Link, target: &Target<'_>) -> Option<Leaf> {
        // `head` must be loaded before `next`, as explained on `Link`.
        match link.head.load(Memory::Acquire).cmp(&target.head) {
            Ordering::Less => link.next(),
            Ordering::Equal => {
                link.next().filter(|next| self.fence(*next).is_before(target, &self.arena))
            }
            Ordering::Greater => None,
        }
    }

    /// Walks along `level` from the leaf `before`, and returns the last leaf whose first entry
    /// precedes the target.
    #[inline]
    fn last_before_on_level(
        &self,
        level: usize,
        mut before: Option<Leaf>,
        target: &Target<'_>,
    ) -> Option<Leaf> {
        while let Some(next) = self.step(self.link(before, level), target) {
            before = Some(next);
        }
        before
    }

    /// Updates the cached search path `splice`, so that on every level the target lies between the
    /// recorded leaf and its successor. If this already holds on one level, it also holds on all
    /// higher levels, because their links span wider key ranges. Only the lower levels are then
    /// searched again.
    fn find_splice(&self, splice: &mut [Option<Leaf>; HEIGHT_MAX], target: &Target<'_>) {
        let brackets = |level: usize, before: Option<Leaf>| {
            before.is_none_or(|leaf| self.fence(leaf).is_before(target, &self.arena))
                && self.step(self.link(before, level), target).is_none()
        };
        let good = (0..HEIGHT_MAX).find(|&level| brackets(level, splice[level]));
        let (below, mut before) = match good {
            Some(level) => (level, splice[level]),
            None => (HEIGHT_MAX, None),
        };
        for level in (0..below).rev() {
            before = self.last_before_on_level(level, before, target);
            splice[level] = before;
        }
    }
}

impl Writer {
    /// Returns a slot array containing `entries` that no other thread can access yet.
    fn take_slots(&mut self, list: &List, entries: &[Entry]) -> *mut Slots {
        // With no active readers, retired arrays can be reused, because later readers cannot reach
        // them from any leaf.
        if self.free.is_empty()
            && !self.retired.is_empty()
            && list.readers.load(Memory::SeqCst) == 0
        {
            self.free.append(&mut self.retired);
        }
        let slots = self.free.pop().unwrap_or_else(|| Slots::new(&list.arena));
        // SAFETY: the slots live in the arena, and no other thread can access them.
        unsafe { (*slots).replace(entries) };
        slots
    }

    fn random_height(&mut self) -> usize {
        // Xorshift is random enough here, and makes the list's shape reproducible.
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        let mut bits = self.random;
        let mut height = 1;
        while height < HEIGHT_MAX && bits.is_multiple_of(BRANCHING) {
            height += 1;
            bits /= BRANCHING;
        }
        height
    }
}

impl fmt::Debug for List {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("List").finish_non_exhaustive()
    }
}
