//! The entries of a memtable in the order of internal keys. One writer at a time, any number of
//! readers, and no lock for readers.
//!
//! A skiplist of **leaves**. Each leaf holds a few dozen entries. They lie between its **fence**,
//! which was its first entry when it was made, and the fence of the next leaf. In a large list,
//! neither steps nor comparisons cost the time, but loads of memory that is in no cache. There are
//! so few leaves that most steps find theirs in a cache. An entry is put into its leaf without a
//! look at the others there ([`Slots`]).
//!
//! | leaf | bytes | |
//! |---|---|---|
//! | slots | 8 | where its entries are |
//! | fence | 16 | head and place of its first entry |
//! | tower | 16 x height | at each level the next leaf, and the head of its fence |
//!
//! A **head** is eight bytes of a key as a number, and decides most comparisons. Heads leave out
//! the common beginning of most keys ([`Heads`]). The head of the next fence stands beside the
//! pointer to it. So a search loads the next leaf only for a step to it, not to go down a level.
//!
//! # Readers beside the writer
//!
//! A leaf is linked from level 0 upwards, with release stores, so that a reader always finds a
//! whole leaf. No leaf is ever unlinked. A full leaf is **split**. First a new leaf with the upper
//! half is linked behind it. Then its own slots are exchanged for others that have the lower half.
//!
//! A reader of a leaf loads its slots first, and then the next fence. It leaves out the entries
//! that are not before that fence. So it finds each entry that was there when it came exactly once,
//! in this leaf or in later ones:
//!
//! | slots | next leaf | |
//! |---|---|---|
//! | the old ones | the one from before the split | has the upper half too, and goes on behind it |
//! | the old ones | the new one | leaves the upper half out, and finds it there |
//! | those with the lower half | the new one | |
//!
//! The old slots are used again when no thread reads any ([`List::readers`]).

#![expect(
    unsafe_code,
    reason = "leaves are linked by raw pointers into an arena that outlives them"
)]

use std::cmp::Ordering;
use std::fmt;
use std::ptr;
use std::sync::atomic::{AtomicPtr, AtomicU64, AtomicUsize, Ordering as Memory};

use parking_lot::Mutex;

use super::arena::{Arena, ArenaOffset};
use super::heads::Heads;
use super::index::{Index, IndexLookup};
use super::leaf::{ENTRIES_MAX, Entry, Slots, Target};
use super::node::EntryNode;
use crate::storage::lsm::key::{InternalEntry, KeyHash, Ordinal};
use crate::util::interleave;

/// Levels of the list. Each level has a quarter of the leaves of the one below, so this suffices
/// for a million.
const HEIGHT_MAX: usize = 10;

/// One leaf in this many reaches the next level; a power of two.
const BRANCHING: u64 = 4;

/// Fences that suffice to find the common beginnings of most keys.
const SAMPLE_FENCES: usize = 64;

#[repr(C)]
struct Header {
    slots: AtomicPtr<Slots>,
    fence: Entry,
}

/// One level of a tower.
///
/// The writer stores `next`, then `head`; readers load them in the other order. So a reader may
/// find the head of a fence beside a newer leaf, which lies before it. It never finds a newer head
/// beside an older leaf.
#[repr(C)]
struct Link {
    next: AtomicPtr<Header>,
    /// The head of the fence of `next`; the largest number if there is none.
    head: AtomicU64,
}

impl Link {
    /// Makes a link that no leaf follows.
    const fn end() -> Self {
        Self { next: AtomicPtr::new(ptr::null_mut()), head: AtomicU64::new(u64::MAX) }
    }

    #[inline]
    fn next(&self) -> Option<Leaf> {
        let next = self.next.load(Memory::Acquire);
        (!next.is_null()).then_some(Leaf(next))
    }
}

/// A leaf of a list, alive as long as the list.
#[derive(Debug, Clone, Copy)]
struct Leaf(*const Header);

// SAFETY: what a leaf leads to never changes or is atomic.
unsafe impl Send for Leaf {}
// SAFETY: as above.
unsafe impl Sync for Leaf {}

/// See the [module](self).
pub(super) struct List {
    heads: Heads,
    /// The slots of the first leaf, which has no fence; null while the list is empty.
    first: AtomicPtr<Slots>,
    /// The tower of the first leaf.
    start: [Link; HEIGHT_MAX],
    /// Number of threads that read slots at this moment.
    readers: AtomicUsize,
    index: Index,
    arena: Arena,
    writer: Mutex<Writer>,
}

struct Writer {
    /// At each level, the last leaf whose fence is before the entry inserted last; `None` is the
    /// first leaf. The next insertion begins there, so entries that come in order cost one
    /// comparison.
    splice: [Option<Leaf>; HEIGHT_MAX],
    /// The first byte of that entry's key, and the splice of the last key with another one. So keys
    /// that come in order stay cheap between keys of another kind.
    first_byte: Option<u8>,
    other_splice: [Option<Leaf>; HEIGHT_MAX],
    random: u64,
    /// Slots that were taken from their leaf. Those in `retired` may still have readers, those in
    /// `free` have none.
    retired: Vec<*mut Slots>,
    free: Vec<*mut Slots>,
}

/// The entries of one leaf, in order, as they were at one moment. A whole walk uses one run, to
/// reuse its memory.
#[derive(Debug, Default)]
pub(super) struct Run {
    entries: Vec<Entry>,
    leaf: Option<Leaf>,
    next: Option<Leaf>,
}

/// The result of an insertion.
#[derive(Debug, Clone, Copy)]
pub(super) struct InsertResult<'a> {
    /// Memory that the list has taken from the allocator, in bytes.
    pub(super) allocated_bytes: usize,
    /// The part of it that is in use, in bytes.
    pub(super) used_bytes: usize,
    /// The entry of the same key that was the newest before, if the index knows it. Counts that
    /// rest on it are estimates.
    pub(super) replaced: Option<InternalEntry<'a>>,
}

// SAFETY: the pointers lead into the arena, which lives as long as the writer.
unsafe impl Send for Writer {}

impl Leaf {
    /// Writes a leaf that begins with `fence` into the memory of `arena`. It is not linked yet.
    fn new(arena: &Arena, fence: Entry, slots: *mut Slots, height: usize) -> Self {
        let bytes = size_of::<Header>() + height * size_of::<Link>();
        #[expect(clippy::cast_ptr_alignment, reason = "the arena aligns to eight bytes")]
        let leaf = arena.at(arena.allocate(bytes)).cast::<Header>();
        // SAFETY: the arena gave out enough bytes for header and tower, aligned for them, to no
        // other caller.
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

    /// True if the heads show that the entry at `position` has another key than the one before.
    #[inline]
    pub(super) fn begins_key(&self, position: usize) -> bool {
        position > 0 && self.entries[position - 1].head != self.entries[position].head
    }

    /// The entry at `position`, which is below the length.
    #[inline]
    pub(super) fn place(&self, position: usize) -> ArenaOffset {
        self.entries[position].place
    }
}

impl List {
    /// Makes an empty list with the given heads, which will be full at `full_bytes`.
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
            index: Index::new(ArenaOffset::number_after(full_bytes)),
            arena: Arena::new(),
            writer: Mutex::new(writer),
        }
    }

    /// Inserts an entry. The list must have no entry of the same key with the same or a later
    /// seqno. `hash` is that of the key.
    pub(super) fn insert(&self, entry: &InternalEntry<'_>, hash: KeyHash) -> InsertResult<'_> {
        let mut writer = self.writer.lock();
        let writer = &mut *writer;
        let place = EntryNode::write(&self.arena, entry);
        let target = self.target(entry.key, entry.ordinal());
        let first_byte = entry.key.first().copied();
        if std::mem::replace(&mut writer.first_byte, first_byte) != first_byte {
            std::mem::swap(&mut writer.splice, &mut writer.other_splice);
        }
        self.find_splice(&mut writer.splice, &target);
        self.put(writer, Entry { head: target.head, place }, &target);
        let is_key = |other| self.node(other).key() == entry.key;
        let hash_of = |other| KeyHash::of(self.node(other).key());
        let replaced = self.index.insert(place, hash, is_key, hash_of);
        InsertResult {
            allocated_bytes: self.arena.bytes() + self.index.bytes(),
            used_bytes: self.arena.used_bytes() + self.index.bytes(),
            replaced: replaced.map(|replaced| self.node(replaced).entry()),
        }
    }

    /// Puts an entry into the leaf that the splice ends with, or into a new one behind it if that
    /// is full.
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
            // Entries that come in order end here: the leaf stays full.
            self.link_leaf(writer, &[entry], true);
            return;
        }
        let (lower, upper) = entries.split_at(ENTRIES_MAX / 2);
        let is_upper = upper[0].is_before(target, &self.arena);
        // The entry is pushed later, so that the new leaf changes nothing for its readers.
        let upper = self.link_leaf(writer, upper, is_upper);
        let lower = writer.take_slots(self, lower);
        interleave::at("memtable");
        // SeqCst: in one order with the accesses in `take_slots` and `reading`.
        let old = self.slots_of(leaf).swap(lower, Memory::SeqCst);
        writer.retired.push(old);
        // SAFETY: both were made by `take_slots` in the arena of this list.
        unsafe { &*if is_upper { upper } else { lower } }.push(entry);
    }

    /// Links a new leaf with these entries behind the one that the splice ends with. If `follow` is
    /// set, the splice ends with the new leaf afterwards.
    fn link_leaf(&self, writer: &mut Writer, entries: &[Entry], follow: bool) -> *mut Slots {
        let fence = entries[0];
        // The new leaf may lie between the leaves of the other splice.
        writer.other_splice = [None; HEIGHT_MAX];
        let slots = writer.take_slots(self, entries);
        let height = writer.random_height();
        let leaf = Leaf::new(&self.arena, fence, slots, height);
        for level in 0..height {
            let before = self.link(writer.splice[level], level);
            let link = self.link(Some(leaf), level);
            link.next.store(before.next.load(Memory::Relaxed), Memory::Relaxed);
            link.head.store(before.head.load(Memory::Relaxed), Memory::Relaxed);
            // Release: a reader that loads this link sees the leaf as it was written.
            before.next.store(leaf.0.cast_mut(), Memory::Release);
            interleave::at("memtable");
            // Release: a reader that loads the head sees the pointer, or a later one.
            before.head.store(fence.head, Memory::Release);
            if follow {
                writer.splice[level] = Some(leaf);
            }
        }
        slots
    }

    /// Returns the first node of `key` at or after `ordinal`. `hash` is that of the key.
    #[inline]
    pub(super) fn find(
        &self,
        key: &[u8],
        hash: KeyHash,
        ordinal: Ordinal,
    ) -> Option<EntryNode<'_>> {
        match self.index.find(hash, |place| self.node(place).key() == key) {
            IndexLookup::Nothing => None,
            IndexLookup::At(newest) if self.node(newest).ordinal() >= ordinal => {
                Some(self.node(newest))
            }
            IndexLookup::At(_) | IndexLookup::Unknown => self.find_in_order(key, ordinal),
        }
    }

    #[cold]
    fn find_in_order(&self, key: &[u8], ordinal: Ordinal) -> Option<EntryNode<'_>> {
        let mut run = Run::default();
        let position = self.seek(&mut run, key, ordinal);
        let place = if position < run.len() {
            run.place(position)
        } else {
            // The first entry of a leaf is its fence.
            self.fence(run.next?).place
        };
        let node = self.node(place);
        (node.key() == key).then_some(node)
    }

    /// Makes `run` the one with the last entry before (`key`, `ordinal`), if there is any. Returns
    /// the position behind that entry.
    pub(super) fn seek(&self, run: &mut Run, key: &[u8], ordinal: Ordinal) -> usize {
        let target = self.target(key, ordinal);
        self.seek_run(run, &target);
        run.entries.partition_point(|entry| entry.is_before(&target, &self.arena))
    }

    /// Makes `run` the last one of the list.
    pub(super) fn seek_last_run(&self, run: &mut Run) {
        let mut last = None;
        for level in (0..HEIGHT_MAX).rev() {
            while let Some(next) = self.link(last, level).next() {
                last = Some(next);
            }
        }
        self.read(run, last, |_| true);
    }

    /// Moves `run` to the next one, which is not empty. Returns false if there is none.
    pub(super) fn next_run(&self, run: &mut Run) -> bool {
        let Some(next) = run.next else { return false };
        self.read(run, Some(next), |_| false);
        true
    }

    /// Moves `run` to the one before, which is not empty. Returns false if there is none.
    pub(super) fn previous_run(&self, run: &mut Run) -> bool {
        let Some(leaf) = run.leaf else { return false };
        self.seek_run(run, &self.fence(leaf).target(&self.arena));
        true
    }

    /// Returns heads that suit keys like those in this list.
    pub(super) fn suited_heads(&self) -> Heads {
        let mut sample = Vec::new();
        for level in (0..HEIGHT_MAX).rev() {
            let leaves = std::iter::successors(self.start[level].next(), |leaf| {
                self.link(Some(*leaf), level).next()
            });
            sample = leaves.map(|leaf| self.fence(leaf).node(&self.arena).key()).collect();
            if sample.len() >= SAMPLE_FENCES {
                break;
            }
        }
        Heads::suited_to(&sample)
    }

    /// Returns the node at a place of this list.
    #[inline]
    pub(super) fn node(&self, place: ArenaOffset) -> EntryNode<'_> {
        // SAFETY: the caller has found the place in this list, or got it from `insert`.
        unsafe { EntryNode::at(&self.arena, place) }
    }

    #[inline]
    fn target<'a>(&self, key: &'a [u8], ordinal: Ordinal) -> Target<'a> {
        Target { head: self.heads.of(key), key, ordinal }
    }

    /// Makes `run` that of the last leaf whose fence is before the target.
    fn seek_run(&self, run: &mut Run, target: &Target<'_>) {
        let mut leaf = None;
        for level in (0..HEIGHT_MAX).rev() {
            leaf = self.before_on(level, leaf, target);
        }
        // Leaves that were linked meanwhile may come before the target as well.
        self.read(run, leaf, |fence| fence.is_before(target, &self.arena));
    }

    /// Reads a leaf into `run`. Goes on to the next leaf as long as `skips` holds for its fence.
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
            // Loaded after the slots, see the module.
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

    /// Keeps the slots that `read` finds from being used again meanwhile.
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
            // SAFETY: the leaf is one of this list and lives as long as `self`. Its tower is at
            // least as high as the level that it was reached at.
            Some(leaf) => unsafe { &*leaf.0.add(1).cast::<Link>().add(level) },
        }
    }

    #[inline]
    #[expect(clippy::unused_self, reason = "its memory lives as long as this borrow")]
    fn fence(&self, leaf: Leaf) -> &Entry {
        // SAFETY: the leaf is one of this list and lives as long as `self`; its fence never
        // changes.
        unsafe { &(*leaf.0).fence }
    }

    #[inline]
    fn slots_of(&self, leaf: Option<Leaf>) -> &AtomicPtr<Slots> {
        match leaf {
            None => &self.first,
            // SAFETY: the leaf is one of this list and lives as long as `self`.
            Some(leaf) => unsafe { &(*leaf.0).slots },
        }
    }

    /// Returns the present slots of a leaf; `None` if the list is empty. For the writer, or while
    /// [`reading`](Self::reading).
    #[inline]
    fn slots(&self, leaf: Option<Leaf>) -> Option<&Slots> {
        let slots = self.slots_of(leaf).load(Memory::SeqCst);
        // SAFETY: slots lie in the arena of this list, and are not used again while a thread reads.
        unsafe { slots.as_ref() }
    }

    /// Returns the leaf behind `link` if its fence comes before the target.
    #[inline]
    fn step(&self, link: &Link, target: &Target<'_>) -> Option<Leaf> {
        // Loaded before `next`, see `Link`.
        match link.head.load(Memory::Acquire).cmp(&target.head) {
            Ordering::Less => link.next(),
            Ordering::Equal => {
                link.next().filter(|next| self.fence(*next).is_before(target, &self.arena))
            }
            Ordering::Greater => None,
        }
    }

    /// Returns the last leaf of a level, from `before` on, whose fence is before the target.
    #[inline]
    fn before_on(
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

    /// Makes the splice bracket the target. If it does so at one level, it does so at all levels
    /// above. The leaves of the splice are in order from the top down, and their successors in the
    /// reverse order.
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
            before = self.before_on(level, before, target);
            splice[level] = before;
        }
    }
}

impl Writer {
    /// Returns slots with these entries that no other thread knows yet.
    fn take_slots(&mut self, list: &List, entries: &[Entry]) -> *mut Slots {
        // Without readers, retired slots are free: a reader that begins later finds them in no
        // leaf.
        if self.free.is_empty()
            && !self.retired.is_empty()
            && list.readers.load(Memory::SeqCst) == 0
        {
            self.free.append(&mut self.retired);
        }
        let slots = self.free.pop().unwrap_or_else(|| Slots::new(&list.arena));
        // SAFETY: they lie in the arena, and no other thread has them.
        unsafe { (*slots).replace(entries) };
        slots
    }

    fn random_height(&mut self) -> usize {
        // Xorshift: any bits will do, and a list repeats itself from run to run.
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
