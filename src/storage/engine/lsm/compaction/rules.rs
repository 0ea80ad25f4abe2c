//! MVCC garbage collection rules: decide which versions of a user key a compaction may drop, using
//! snapshot stripes as in RocksDB.
//!
//! Every reader has a [`ReadPoint`]. Each open view (snapshot) has its own read point. All other
//! readers use the latest read point, called the **present**, which sees every write. The read
//! points divide a key's versions into **stripes**: the writes between one read point and the next.
//! A stripe is identified by the first read point that sees it. Only the newest write in each
//! stripe matters, because any reader that sees an older write of the stripe sees the newest too.
//!
//! | entry | result |
//! |---|---|
//! | a version shadowed by a newer version or range deletion in the same stripe | dropped |
//! | a version that has expired at its stripe's read point | becomes a tombstone, so that an older value in a deeper level does not reappear |
//! | a tombstone or range deletion in the oldest stripe, with no overlapping data in deeper levels | dropped |
//! | a value in the oldest stripe, with no deeper data or older range deletion for its key | gets seqno 0, which takes no space |
//! | a range deletion with a newer one of the same range in its stripe | dropped |
//! | anything else | kept |
//!
//! The oldest stripe is visible to every reader. Everything that a tombstone in this stripe shadows
//! is in the same stripe or in a deeper level.
//!
//! Views created later see the present, so the read points only need to be collected once per
//! compaction.

use crate::engine::Seqno;
use crate::engine::lsm::key::{InternalEntry, Kind, SEQNO_MAX};
use crate::util::time::Timestamp;

/// A reader's snapshot: the newest seqno it sees, and the time it uses to check expiry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ReadPoint {
    /// The newest visible seqno.
    pub(crate) seqno: Seqno,
    /// The time against which expiry is checked.
    pub(crate) clock: Timestamp,
}

/// The snapshots that a compaction must preserve: one per open view, plus the latest state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Readers {
    /// The snapshots, oldest first. The last element is the latest state, which sees every write.
    moments: Vec<ReadPoint>,
}

/// A snapshot stripe, as in RocksDB: the writes that one snapshot sees and the previous snapshot
/// does not.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Stripe(usize);

impl Stripe {
    /// The writes up to the oldest snapshot, which every reader sees.
    const OLDEST: Self = Self(0);
}

impl Readers {
    /// Collects the snapshots to preserve: those in `views`, in any order, and the latest state.
    /// `clock` is the time used for TTL checks of the latest state. It must be the time of the last
    /// flushed write, see [`FlushPoint::clock`](crate::engine::lsm::version::FlushPoint). An older
    /// snapshot never checks TTLs at a later time than a newer snapshot.
    pub(crate) fn new(views: &[ReadPoint], clock: Timestamp) -> Self {
        // Cap the time used for TTL checks at the time of the last flushed write. A later time
        // comes from unflushed log records, and the engine's time moves back if a crash loses them.
        let view = |view: &ReadPoint| ReadPoint { clock: view.clock.min(clock), ..*view };
        let mut moments: Vec<_> = views.iter().map(view).collect();
        moments.push(ReadPoint { seqno: SEQNO_MAX, clock });
        // Snapshots with the same seqno differ only in the time at which they check TTLs. Keep the
        // snapshot with the earliest time, because it sees every entry that the other ones see.
        moments.sort_unstable_by_key(|moment| (moment.seqno, moment.clock));
        moments.dedup_by_key(|moment| moment.seqno);
        Self { moments }
    }

    /// Returns the oldest snapshot that the compaction must preserve.
    pub(crate) fn oldest(&self) -> ReadPoint {
        self.moments[0]
    }

    /// Returns the snapshot of the latest state, which sees all writes.
    pub(crate) fn present(&self) -> ReadPoint {
        self.moments[self.moments.len() - 1]
    }

    /// True if any snapshot has a seqno in the range `from..hiding`.
    pub(crate) fn any_between(&self, from: Seqno, hiding: Seqno) -> bool {
        self.stripe(from) != self.stripe(hiding)
    }

    fn stripe(&self, seqno: Seqno) -> Stripe {
        Stripe(self.moments.partition_point(|moment| moment.seqno < seqno))
    }

    /// True if `entry` has expired for every snapshot that includes it.
    fn is_expired(&self, stripe: Stripe, entry: &InternalEntry<'_>) -> bool {
        entry.expires_at.is_some_and(|expires_at| expires_at <= self.moments[stripe.0].clock)
    }

    /// Returns the seqnos of the range deletions to keep for one key range. `seqnos` lists all
    /// deletions that cover the range, newest first. `is_last` is true if no deeper level overlaps
    /// the range.
    pub(crate) fn keep_deletions(&self, seqnos: &[Seqno], is_last: bool) -> Vec<Seqno> {
        let mut newer = None;
        let mut kept = seqnos.to_vec();
        kept.retain(|&seqno| {
            let stripe = self.stripe(seqno);
            let hidden = newer.replace(stripe) == Some(stripe);
            let everybody = is_last && stripe == Stripe::OLDEST;
            !hidden && !everybody
        });
        kept
    }
}

/// Applies the rules to the versions of one user key, newest first.
#[derive(Debug)]
pub(crate) struct KeyRules<'a> {
    readers: &'a Readers,
    /// Seqnos of the range deletions that cover the key, newest first.
    covering: &'a [Seqno],
    /// True if no deeper level can contain the key.
    is_last: bool,
    /// Identifies the oldest snapshot that includes the previously visited version of the key.
    /// Versions are visited newest first.
    newer: Option<Stripe>,
}

impl<'a> KeyRules<'a> {
    /// Starts a key. `covering` holds the seqnos of the range deletions that cover the key, newest
    /// first. `is_last` is true if no deeper level can contain the key.
    pub(crate) const fn new(readers: &'a Readers, covering: &'a [Seqno], is_last: bool) -> Self {
        Self { readers, covering, is_last, newer: None }
    }

    /// Returns the entry to write for the next version, or `None` to drop it.
    pub(crate) fn next<'e>(&mut self, entry: &InternalEntry<'e>) -> Option<InternalEntry<'e>> {
        let stripe = self.readers.stripe(entry.seqno);
        let has_newer = self.newer.replace(stripe) == Some(stripe);
        let newer_deletions = self.covering.partition_point(|&deletion| deletion > entry.seqno);
        let (newer, older) = self.covering.split_at(newer_deletions);
        // Drop this version if a newer range deletion covers it and no snapshot was taken between
        // the two writes. Only the first deletion after this version needs to be checked.
        if has_newer || newer.last().is_some_and(|&seqno| self.readers.stripe(seqno) == stripe) {
            return None;
        }
        let everybody = self.is_last && stripe == Stripe::OLDEST;
        if entry.kind == Kind::Delete || self.readers.is_expired(stripe, entry) {
            let tombstone = InternalEntry::delete(entry.key, entry.seqno);
            return (!everybody).then_some(tombstone);
        }
        // Keep the seqno if there is an older range deletion, which would shadow an entry with
        // seqno 0.
        let seqno = if everybody && older.is_empty() { Seqno(0) } else { entry.seqno };
        Some(InternalEntry { seqno, ..*entry })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn moment(seqno: u64, clock: u64) -> ReadPoint {
        ReadPoint { seqno: Seqno(seqno), clock: Timestamp::from_millis(clock) }
    }

    fn readers(views: &[(u64, u64)], clock: u64) -> Readers {
        let views: Vec<_> = views.iter().map(|&(seqno, clock)| moment(seqno, clock)).collect();
        Readers::new(&views, Timestamp::from_millis(clock))
    }

    /// Parses a version in the notation of the tests: `7=` is a value, `7=@50` one that expires at
    /// 50, `7-` a tombstone.
    fn parse(text: &str) -> InternalEntry<'static> {
        let at = text.find(['=', '-']).expect("= or -");
        let (seqno, rest) = (text[..at].parse().expect("a seqno"), &text[at..]);
        let expiry = rest.strip_prefix("=@").map(|expiry| expiry.parse().expect("a time"));
        if rest == "-" { delete(seqno) } else { put(seqno, expiry) }
    }

    fn delete(seqno: u64) -> InternalEntry<'static> {
        InternalEntry::delete(b"k", Seqno(seqno))
    }

    fn put(seqno: u64, expires_at: Option<u64>) -> InternalEntry<'static> {
        InternalEntry::put(b"k", Seqno(seqno), b"v", expires_at.map(Timestamp::from_millis))
    }

    fn show(entry: &InternalEntry<'_>) -> String {
        let seqno = entry.seqno.0;
        match (entry.kind, entry.expires_at) {
            (Kind::Delete, _) => format!("{seqno}-"),
            (_, None) => format!("{seqno}="),
            (_, Some(at)) => format!("{seqno}=@{}", at.as_millis()),
        }
    }

    fn apply(
        readers: &Readers,
        versions: &[InternalEntry<'static>],
        covering: &[Seqno],
        is_last: bool,
    ) -> Vec<InternalEntry<'static>> {
        let mut rules = KeyRules::new(readers, covering, is_last);
        versions.iter().filter_map(|entry| rules.next(entry)).collect()
    }

    #[test]
    fn rules_decide_which_versions_of_a_key_are_left() {
        // Columns: views as (seqno, clock), the current clock, input versions, range deletion
        // seqnos, whether this is the last level with the key, and the expected output versions.
        type Row = (&'static [(u64, u64)], u64, &'static str, &'static [u64], bool, &'static str);
        const DEEPER: bool = false;
        const LAST: bool = true;
        let table: &[Row] = &[
            // Newer versions shadow older ones, unless a view lies between them.
            (&[], 0, "9= 7= 5=", &[], DEEPER, "9="),
            (&[(8, 0)], 0, "9= 7= 5=", &[], DEEPER, "9= 7="),
            (&[(9, 0)], 0, "9= 7= 5=", &[], DEEPER, "9="),
            (&[(4, 0)], 0, "9= 7= 5=", &[], DEEPER, "9="),
            (&[(5, 0), (7, 0)], 0, "9= 7= 5=", &[], DEEPER, "9= 7= 5="),
            // A value's seqno is reset to zero only in the last level, and only if every reader
            // sees the value.
            (&[], 0, "9= 7=", &[], LAST, "0="),
            (&[(8, 0)], 0, "9= 7=", &[], LAST, "9= 0="),
            // Tombstones are dropped in the last level, if every reader sees them.
            (&[], 0, "9- 7=", &[], DEEPER, "9-"),
            (&[], 0, "9- 7=", &[], LAST, ""),
            (&[(8, 0)], 0, "9- 7=", &[], LAST, "9- 0="),
            (&[(8, 0)], 0, "9- 7-", &[], LAST, "9-"),
            (&[(6, 0)], 0, "9- 7=", &[], LAST, "9-"),
            // Expired values become tombstones, which are then dropped like any other tombstone.
            (&[], 50, "9=@50 7=", &[], DEEPER, "9-"),
            (&[], 49, "9=@50 7=", &[], DEEPER, "9=@50"),
            (&[], 50, "9=@50 7=", &[], LAST, ""),
            (&[], 49, "9=@50 7=", &[], LAST, "0=@50"),
            // An expired entry is kept for a snapshot that was taken before the entry expired.
            (&[(9, 40)], 60, "9=@50 7=", &[], LAST, "0=@50"),
            (&[(9, 50)], 60, "9=@50 7=", &[], LAST, ""),
            (&[(8, 40)], 60, "9=@50 7=@50", &[], LAST, "9- 0=@50"),
            // If two snapshots have the same seqno, TTLs are checked at the earlier snapshot's
            // time.
            (&[(9, 55), (9, 40)], 60, "9=@50", &[], LAST, "0=@50"),
            // TTLs are never checked at a time later than that of the last flushed write.
            (&[(9, 70)], 40, "9=@50", &[], DEEPER, "9=@50"),
            // Range deletions shadow older versions, unless a view lies between them.
            (&[], 0, "9= 7=", &[8], DEEPER, "9="),
            (&[], 0, "7= 5=", &[8], DEEPER, ""),
            (&[(7, 0)], 0, "7= 5=", &[8], DEEPER, "7="),
            (&[(8, 0)], 0, "7= 5=", &[8], DEEPER, ""),
            (&[(7, 0)], 0, "6= 5=", &[9, 6], DEEPER, "6="),
            (&[(6, 0)], 0, "5= 4=", &[9, 6], DEEPER, ""),
            // The value keeps its seqno, because with seqno zero the older range deletion would
            // hide it.
            (&[], 0, "9=", &[8], LAST, "9="),
            (&[(7, 0)], 0, "7=", &[9], LAST, "0="),
        ];
        for (views, clock, versions, covering, is_last, expected) in table {
            let readers = readers(views, *clock);
            let covering: Vec<_> = covering.iter().map(|&seqno| Seqno(seqno)).collect();
            let before: Vec<_> = versions.split_whitespace().map(parse).collect();
            let after = apply(&readers, &before, &covering, *is_last);
            let shown: Vec<_> = after.iter().map(show).collect();
            let what =
                format!("views {views:?}, clock {clock}, {versions}, deletions {covering:?}");
            assert_eq!(shown.join(" "), *expected, "{what}, last {is_last}");
        }
    }

    #[test]
    fn keeps_newest_range_deletion_per_stripe() {
        let kept = |views: &[(u64, u64)], is_last| {
            let seqnos = [9, 7, 5, 3].map(Seqno);
            readers(views, 0)
                .keep_deletions(&seqnos, is_last)
                .iter()
                .map(|s| s.0)
                .collect::<Vec<_>>()
        };
        assert_eq!(kept(&[], false), [9]);
        assert!(kept(&[], true).is_empty());
        assert_eq!(kept(&[(6, 0)], false), [9, 5]);
        assert_eq!(kept(&[(6, 0)], true), [9]);
        assert_eq!(kept(&[(2, 0)], true), [9]);
    }

    /// One write to the key.
    #[derive(Debug, Clone, Copy)]
    enum Write {
        Put(Option<u64>),
        Delete,
        DeleteRange,
    }

    /// Returns the expiry time of the value visible at `moment`, or `None` if no value is visible.
    fn read(history: &BTreeMap<u64, Write>, moment: ReadPoint) -> Option<u64> {
        match history.range(..=moment.seqno.0).next_back()?.1 {
            Write::Put(Some(at)) if *at <= moment.clock.as_millis() => None,
            Write::Put(at) => Some(at.unwrap_or(u64::MAX)),
            Write::Delete | Write::DeleteRange => None,
        }
    }

    fn write() -> impl Strategy<Value = Write> {
        prop_oneof![
            3 => proptest::option::of(0..100u64).prop_map(Write::Put),
            1 => Just(Write::Delete),
            1 => Just(Write::DeleteRange),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4000))]

        /// Compaction must not change what any snapshot reads, or what a read of the latest state
        /// returns at any later time. This must also hold when a deeper level has an older write to
        /// the key.
        #[test]
        fn every_reader_sees_the_same_as_before(
            writes in proptest::collection::vec((write(), 1..3u64), 0..12),
            mut views in proptest::collection::vec((0..30u64, 0..100u64), 0..5),
            clock in 50..100u64,
            deeper in proptest::option::of(proptest::option::of(0..100u64)),
        ) {
            // Sort the times used for TTL checks, so that newer snapshots get later times.
            let mut clocks: Vec<_> = views.iter().map(|view| view.1.min(clock)).collect();
            clocks.sort_unstable();
            views.sort_unstable();
            views.iter_mut().zip(clocks).for_each(|(view, clock)| view.1 = clock);
            let mut history = BTreeMap::new();
            let mut seqno = 1;
            if let Some(value) = deeper {
                history.insert(seqno, Write::Put(value));
            }
            for (write, step) in writes {
                seqno += step;
                history.insert(seqno, write);
            }
            let here = || history.iter().rev().filter(|(seqno, _)| **seqno > 1);
            let versions: Vec<_> = here().filter_map(|(&seqno, write)| match write {
                Write::Put(at) => Some(put(seqno, *at)),
                Write::Delete => Some(delete(seqno)),
                Write::DeleteRange => None,
            }).collect();
            let deletions: Vec<_> = here()
                .filter(|(_, write)| matches!(write, Write::DeleteRange))
                .map(|(&seqno, _)| Seqno(seqno))
                .collect();
            views.reverse();
            let readers = readers(&views, clock);
            let is_last = deeper.is_none();
            let after = apply(&readers, &versions, &deletions, is_last);
            let deletions_after = readers.keep_deletions(&deletions, is_last);

            let mut left = BTreeMap::new();
            if let Some(value) = deeper {
                left.insert(1, Write::Put(value));
            }
            for entry in &after {
                let write = match entry.kind {
                    Kind::Delete => Write::Delete,
                    _ => Write::Put(entry.expires_at.map(Timestamp::as_millis)),
                };
                prop_assert!(left.insert(entry.seqno.0, write).is_none(), "two of one seqno");
            }
            for seqno in &deletions_after {
                prop_assert!(left.insert(seqno.0, Write::DeleteRange).is_none());
            }
            let moments = views.iter().map(|&(seqno, clock)| moment(seqno, clock));
            let present = [0, 1, 7, 50, 100].map(|later| moment(SEQNO_MAX.0, clock + later));
            for moment in moments.chain(present) {
                prop_assert_eq!(read(&left, moment), read(&history, moment), "{:?}, {:?}", moment, left);
            }
            // The rules keep at most one version per reader.
            prop_assert!(after.len() <= views.len() + 1);
            if views.is_empty() && is_last {
                let live = read(&history, moment(SEQNO_MAX.0, clock)).is_some();
                prop_assert_eq!(after.len() + deletions_after.len(), usize::from(live));
            }
        }
    }
}
