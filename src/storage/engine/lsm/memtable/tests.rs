//! Tests the memtable against a sorted-map model, and with readers running concurrently with a
//! writer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::thread;

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::engine::KeyRange;
use crate::engine::lsm::key::SEQNO_MAX;

/// The size at which a test memtable counts as full. Some tests stay below it, and others exceed
/// it.
const FULL_BYTES: usize = 64 << 10;

fn empty() -> Memtable {
    Memtable::new(ReadPoint::default(), FULL_BYTES)
}

fn put(key: &[u8], value: &[u8]) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.put(&[key], &[value], None);
    batch
}

/// Returns the value of `key` visible at `at`, or `None` if the key is absent or deleted.
fn value(memtable: &Memtable, key: &[u8], at: u64) -> Option<Vec<u8>> {
    let mut found = None;
    memtable.get(key, KeyHash::of(key), Seqno(at), |entry| {
        found = (entry.kind != Kind::Delete).then(|| entry.value.to_vec());
    });
    found
}

#[test]
fn read_sees_the_newest_version_up_to_its_seqno() {
    let memtable = empty();
    assert_eq!(memtable.apply(Seqno(1), &put(b"k", b"one")).seqno, Seqno(1));
    memtable.apply(Seqno(2), &put(b"k", b"two"));
    memtable.apply(Seqno(3), &put(b"k0", b"other"));
    assert_eq!(value(&memtable, b"k", 0), None);
    assert_eq!(value(&memtable, b"k", 1).as_deref(), Some(&b"one"[..]));
    assert_eq!(value(&memtable, b"k", SEQNO_MAX.0).as_deref(), Some(&b"two"[..]));
    assert_eq!(value(&memtable, b"", 9), None);
    assert_eq!(memtable.counts().entries, 3);
}

#[test]
fn read_point_advances_per_batch_and_the_clock_is_monotonic() {
    let at = Timestamp::from_millis;
    let start = ReadPoint { seqno: Seqno(7), clock: at(50) };
    let memtable = Memtable::new(start, FULL_BYTES);
    assert_eq!(memtable.read_point(), start);
    let mut batch = put(b"a", b"");
    batch.delete(&[b"b"]);
    batch.delete_range(b"c", b"d");
    batch.advance_clock(at(40));
    assert_eq!(memtable.apply(Seqno(8), &batch), ReadPoint { seqno: Seqno(10), clock: at(50) });
    let mut clock = WriteBatch::new();
    clock.advance_clock(at(60));
    let moment = memtable.apply(Seqno(11), &clock);
    assert_eq!(moment, ReadPoint { seqno: Seqno(11), clock: at(60) });
    assert_eq!(memtable.read_point(), moment);
}

#[test]
fn range_deletions_cover_by_seqno_however_many_there_are() {
    let memtable = empty();
    for seqno in 1..=100u64 {
        let mut batch = WriteBatch::new();
        batch.delete_range(&[(seqno % 10) as u8], &[(seqno % 10) as u8 + 2]);
        memtable.apply(Seqno(seqno), &batch);
    }
    assert!(memtable.range_deletions().len() < 8, "runs are merged");
    for key in 0..12u8 {
        for at in 0..=101u64 {
            let covers = |seqno: &u64| {
                let start = (seqno % 10) as u8;
                start <= key && key < start + 2
            };
            let expected = (1..=at.min(100)).rev().find(covers).map(Seqno);
            assert_eq!(memtable.newest_covering(&[key], Seqno(at)), expected, "{key} at {at}");
        }
    }
}

#[test]
fn expiries_and_memory_usage_are_tracked() {
    let memtable = empty();
    assert_eq!(memtable.expiries(), None);
    let at = Timestamp::from_millis;
    let mut batch = WriteBatch::new();
    for time in [30, 10, 20] {
        batch.put(&[b"k"], &[&[7; 1000]], Some(at(time)));
    }
    memtable.apply(Seqno(1), &batch);
    assert_eq!(memtable.expiries(), Some((at(10), at(30))));
    assert!((3_000..6_000).contains(&memtable.used_bytes()), "{}", memtable.used_bytes());
    let large = vec![1; 3 << 20];
    memtable.apply(Seqno(4), &put(b"large", &large));
    assert_eq!(value(&memtable, b"large", 9), Some(large));
    assert!(memtable.memory_bytes() > 3 << 20);
}

#[test]
fn maximum_size_keys_are_accepted() {
    let memtable = empty();
    let key = vec![0xff; crate::engine::KEY_BYTES_MAX];
    memtable.apply(Seqno(1), &put(&key, b"v"));
    assert_eq!(value(&memtable, &key, 1).as_deref(), Some(&b"v"[..]));
}

/// Lengths up to 65534 fit the 2-byte field, and longer values use the extended length.
#[test]
fn values_of_any_length_are_kept_with_their_expiry() {
    let memtable = empty();
    let expiries = [None, Some(Timestamp::from_millis(7))];
    let lengths = [0usize, 1, 65_534, 65_535, 65_536, 100_000];
    for (seqno, (length, expires_at)) in
        (1..).zip(lengths.into_iter().flat_map(|length| expiries.map(|expiry| (length, expiry))))
    {
        let bytes = vec![0xa5; length];
        let mut batch = WriteBatch::new();
        batch.put(&[b"k"], &[&bytes], expires_at);
        memtable.apply(Seqno(seqno), &batch);
        let is_there = memtable.get(b"k", KeyHash::of(b"k"), Seqno(seqno), |entry| {
            assert_eq!((entry.key, entry.expires_at), (&b"k"[..], expires_at));
            assert!(entry.value == bytes, "{} instead of {length}", entry.value.len());
        });
        assert!(is_there);
    }
}

type Found = (Vec<u8>, u64, Vec<u8>);

fn walked(memtable: &Memtable, range: KeyRange<'_>, forward: bool) -> Vec<Found> {
    walked_at(memtable, range, None, forward)
}

fn walked_at(
    memtable: &Memtable,
    range: KeyRange<'_>,
    at: Option<u64>,
    forward: bool,
) -> Vec<Found> {
    let mut cursor = MemtableCursor::new(memtable, range).visible_at(at.map(Seqno));
    let mut found = Vec::new();
    let mut there = if forward { cursor.seek_to_first() } else { cursor.seek_to_last() };
    while there {
        let entry = cursor.entry().expect("the cursor is positioned");
        found.push((entry.key.to_vec(), entry.seqno.0, entry.value.to_vec()));
        there = if forward { cursor.next() } else { cursor.prev() };
    }
    assert!(cursor.entry().is_none());
    found
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(if cfg!(miri) { 4 } else { 256 }))]
    #[test]
    fn memtable_is_a_sorted_map_of_versions(
        keys in prop_oneof![
            vec(vec(prop::sample::select(vec![0u8, b'a', 0xff]), 0..12), 1..60),
            // Many versions of few keys.
            vec(vec(prop::sample::select(vec![0u8, b'a', 0xff]), 0..2), 1..60),
        ],
        start in vec(prop::sample::select(vec![0u8, b'a', 0xff]), 0..4),
        end in prop::option::of(vec(prop::sample::select(vec![0u8, b'a', 0xff]), 0..4)),
        at in 0..70u64,
        alike in prop_oneof![Just(0), Just(40u8)],
    ) {
        let mut before = WriteBatch::new();
        for number in 0..alike {
            before.put(&[b"aa", &[number]], &[], None);
        }
        let memtable = empty();
        memtable.apply(Seqno(0), &before);
        // If enough keys were inserted, the next memtable abbreviates keys assuming the common
        // prefix `aa`.
        let memtable = memtable.next();
        let mut model = BTreeMap::new();
        for (seqno, key) in (1u64..).zip(&keys) {
            memtable.apply(Seqno(seqno), &put(key, &seqno.to_le_bytes()));
            model.insert((key.clone(), !seqno), seqno);
        }
        let range = KeyRange::new(&start, end.as_deref());
        let mut expected: Vec<Found> = model
            .iter()
            .filter(|((key, _), _)| range.contains(key))
            .map(|((key, _), seqno)| (key.clone(), *seqno, seqno.to_le_bytes().to_vec()))
            .collect();
        prop_assert_eq!(&walked(&memtable, range, true), &expected);
        let mut seen = expected.clone();
        seen.retain(|(_, seqno, _)| *seqno <= at);
        seen.dedup_by(|older, newer| older.0 == newer.0);
        prop_assert_eq!(&walked_at(&memtable, range, Some(at), true), &seen);
        seen.reverse();
        prop_assert_eq!(&walked_at(&memtable, range, Some(at), false), &seen);
        expected.reverse();
        prop_assert_eq!(&walked(&memtable, range, false), &expected);
        for key in &keys {
            let newest = model.range((key.clone(), !at)..=(key.clone(), u64::MAX)).next();
            let newest = newest.map(|(_, seqno)| seqno.to_le_bytes().to_vec());
            prop_assert_eq!(value(&memtable, key, at), newest);
        }
    }
}

#[test]
fn every_version_of_many_keys_is_found() {
    let (keys, versions) = if cfg!(miri) { (70, 12) } else { (3000, 12) };
    let memtable = empty();
    let key = |number: u64| format!("key {number}").into_bytes();
    for seqno in 1..=keys * versions {
        memtable.apply(Seqno(seqno), &put(&key(seqno % keys), &seqno.to_le_bytes()));
    }
    for number in 0..keys {
        for at in (0..=versions).map(|version| (version * keys + number).min(keys * versions)) {
            let since = (at + keys - number) % keys;
            let newest = at.checked_sub(since).filter(|&newest| newest > 0);
            let expected = newest.map(|seqno| seqno.to_le_bytes().to_vec());
            assert_eq!(value(&memtable, &key(number), at), expected, "{number} {at}");
        }
        assert_eq!(value(&memtable, &[key(number), b"x".to_vec()].concat(), u64::MAX >> 8), None);
    }
}

/// Returns the number of node accesses that `work` makes.
fn accesses(work: impl FnOnce()) -> u64 {
    let before = node::ACCESSES.get();
    work();
    node::ACCESSES.get() - before
}

#[test]
fn cost_of_a_scan_does_not_depend_on_old_versions() {
    let memtable = empty();
    let mut batch = WriteBatch::new();
    for key in 1..=50 {
        batch.put(&[&[key]], &[b"value"], None);
    }

    let costs_after = |rounds| {
        for _ in 0..rounds {
            memtable.apply(Seqno(memtable.read_point().seqno.0 + 1), &batch);
        }
        let at = Some(memtable.read_point().seqno.0);
        [true, false].map(|forward| {
            accesses(|| assert_eq!(walked_at(&memtable, KeyRange::ALL, at, forward).len(), 50))
        })
    };
    assert_eq!(costs_after(2), costs_after(20));
}

#[test]
fn hot_key_has_constant_write_cost_and_logarithmic_snapshot_cost() {
    let bits = if cfg!(miri) { 6 } else { 12 };
    let memtable = empty();
    for seqno in 1..=1u64 << bits {
        let cost = accesses(|| {
            memtable.apply(Seqno(seqno), &put(b"hot", &seqno.to_le_bytes()));
        });
        assert!(cost <= 8, "{cost} accesses for write {seqno}");
    }

    for at in 0..=1u64 << bits {
        let expected = (at > 0).then(|| at.to_le_bytes().to_vec());
        let scan = |forward| walked_at(&memtable, KeyRange::ALL, Some(at), forward).pop();
        let costs = [
            accesses(|| assert_eq!(value(&memtable, b"hot", at), expected)),
            accesses(|| assert_eq!(scan(true).map(|found| found.2), expected)),
            accesses(|| assert_eq!(scan(false).map(|found| found.2), expected)),
        ];
        assert!(costs.iter().all(|cost| *cost <= 4 * bits + 10), "{costs:?} accesses at {at}");
    }
}

#[test]
fn old_snapshot_does_not_step_over_newer_keys_outside_its_range() {
    let memtable = empty();
    for key in 1..=250u8 {
        memtable.apply(Seqno(key.into()), &put(&[key], b""));
    }

    for forward in [true, false] {
        let range = KeyRange::new(&[120], Some(&[122]));
        let cost = accesses(|| assert_eq!(walked_at(&memtable, range, Some(0), forward), []));
        assert!(cost < 30, "{cost} accesses");
    }
}

#[test]
fn keys_that_the_hash_index_omits_keep_one_chain() {
    let memtable = empty();
    let collides = |key: &[u8; 4]| KeyHash::of(key).0 >> 56 == 0;
    let keys: Vec<_> = (1u32 << 24..).map(u32::to_be_bytes).filter(collides).take(30).collect();
    for (seqno, key) in (1..=120u64).zip(keys.iter().cycle()) {
        memtable.apply(Seqno(seqno), &put(key, &seqno.to_le_bytes()));
    }

    assert_eq!(memtable.counts().keys, 30);
    assert_eq!(walked_at(&memtable, KeyRange::ALL, Some(120), true).len(), 30);
    for (seqno, key) in (1..=120u64).zip(keys.iter().cycle()) {
        assert_eq!(value(&memtable, key, seqno), Some(seqno.to_le_bytes().to_vec()));
    }
}

/// In the hash index, runs of occupied slots longer than the probe limit occur by chance, and more
/// often as the key count grows.
#[test]
fn no_key_is_lost_while_the_hash_index_grows() {
    let keys = if cfg!(miri) { 300u32 } else { 60_000 };
    let memtable = empty();
    for number in 0..keys {
        let key = format!("user{number:08}");
        memtable.apply(Seqno(u64::from(number) + 1), &put(key.as_bytes(), &number.to_le_bytes()));
        // Read the newest key and some older keys while the index grows.
        for earlier in [number, number / 2, number / 7] {
            let key = format!("user{earlier:08}");
            let found = value(&memtable, key.as_bytes(), SEQNO_MAX.0);
            assert_eq!(found.as_deref(), Some(&earlier.to_le_bytes()[..]), "{key} of {number}");
        }
    }
    for number in 0..keys {
        let key = format!("user{number:08}");
        let found = value(&memtable, key.as_bytes(), SEQNO_MAX.0);
        assert_eq!(found.as_deref(), Some(&number.to_le_bytes()[..]), "{key}");
        assert_eq!(value(&memtable, format!("{key}x").as_bytes(), SEQNO_MAX.0), None);
    }
}

/// Each batch writes the same number to several keys and advances the clock to that number. Readers
/// must always see the values and the clock agree.
#[test]
fn concurrent_readers_see_batches_atomically() {
    let batches: u64 = if cfg!(miri) { 60 } else { 20_000 };
    let memtable = Arc::new(Memtable::new(ReadPoint::default(), FULL_BYTES));
    let finished = AtomicBool::new(false);
    thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                let mut newest = 0;
                loop {
                    let last = finished.load(Ordering::SeqCst);
                    let moment = memtable.read_point();
                    let number = moment.clock.as_millis();
                    assert!(number >= newest, "the clock does not go back");
                    newest = number;
                    assert_eq!(moment.seqno.0, number * 3);
                    let expected = (number > 0).then(|| number.to_le_bytes().to_vec());
                    assert_eq!(value(&memtable, b"a", moment.seqno.0), expected);
                    assert_eq!(value(&memtable, b"z", moment.seqno.0), expected);
                    let between = (number > 0).then(|| (number % 97).to_le_bytes());
                    if let Some(key) = between {
                        assert_eq!(value(&memtable, &key, moment.seqno.0), expected);
                    }
                    if last {
                        return;
                    }
                }
            });
        }
        for number in 1..=batches {
            let value = number.to_le_bytes();
            let mut batch = put(b"a", &value);
            batch.put(&[b"z"], &[&value], None);
            batch.put(&[&(number % 97).to_le_bytes()], &[&value], None);
            batch.advance_clock(Timestamp::from_millis(number));
            memtable.apply(Seqno(number * 3 - 2), &batch);
        }
        finished.store(true, Ordering::SeqCst);
    });
    let walked = walked(&memtable, KeyRange::ALL, true);
    assert_eq!(walked.len() as u64, batches * 3);
}

/// Explores thread interleavings with shuttle. Skipped under Miri, which cannot switch stacks.
#[cfg(not(miri))]
#[test]
fn published_seqno_and_clock_are_seen_as_one_pair() {
    interleave::explore("memtable", 2_000, || {
        let memtable = Arc::new(empty());
        let readers: Vec<_> = (0..2)
            .map(|_| {
                let memtable = Arc::clone(&memtable);
                shuttle::thread::spawn(move || {
                    let mut last = 0;
                    for _ in 0..4 {
                        let ReadPoint { seqno, clock } = memtable.read_point();
                        assert_eq!(clock.as_millis(), seqno.0 * 10, "a pair");
                        assert!(seqno.0 >= last && seqno.0 % 2 == 0, "whole batches, in order");
                        last = seqno.0;
                        for key in [b"a", b"b"] {
                            let found = value(&memtable, key, last).map(|value| value[0]);
                            assert_eq!(u64::from(found.unwrap_or(0)), last);
                        }
                    }
                })
            })
            .collect();
        for number in [2, 4, 6u8] {
            let mut batch = put(b"a", &[number]);
            batch.put(&[b"b"], &[&[number]], None);
            batch.advance_clock(Timestamp::from_millis(u64::from(number) * 10));
            memtable.apply(Seqno(u64::from(number) - 1), &batch);
        }
        for reader in readers {
            reader.join().expect("no panic");
        }
    });
}

/// Explores thread interleavings with shuttle. Skipped under Miri, which cannot switch stacks.
#[cfg(not(miri))]
#[test]
fn keys_are_found_at_every_step_of_a_rehash() {
    /// Returns the key for write `number`. Some writes add a new key, and some overwrite a key.
    fn key(number: u64) -> [u8; 8] {
        (1 + number * 31 % (number / 2 + 1)).to_le_bytes()
    }
    fn newest(last: u64) -> BTreeMap<[u8; 8], u64> {
        (1..=last).map(|number| (key(number), number)).collect()
    }
    interleave::explore("memtable", 1_000, || {
        const WRITES: u64 = 80;
        let memtable = Arc::new(empty());
        let reader = {
            let memtable = Arc::clone(&memtable);
            shuttle::thread::spawn(move || {
                for _ in 0..8 {
                    let last = memtable.read_point().seqno.0;
                    for (key, number) in newest(last) {
                        let found = value(&memtable, &key, last);
                        assert_eq!(found.as_deref(), Some(&number.to_le_bytes()[..]), "at {last}");
                    }
                }
            })
        };
        for number in 1..=WRITES {
            memtable.apply(Seqno(number), &put(&key(number), &number.to_le_bytes()));
            shuttle::thread::yield_now();
        }
        reader.join().expect("no panic");
        assert_eq!(memtable.counts().keys, newest(WRITES).len() as u64, "each is counted once");
    });
}

/// A writer that repeatedly overwrites `keys` keys in scattered order. Each put uses its number as
/// seqno and value. A concurrent scan must return the latest put of each key, exactly once and in
/// order.
struct Scattered {
    memtable: Memtable,
    keys: u64,
}

impl Scattered {
    fn put(&self, number: u64) {
        let key = (number * 7919 % self.keys).to_be_bytes();
        self.memtable.apply(Seqno(number), &put(&key, &number.to_le_bytes()));
    }

    fn check_walk(&self, forward: bool) {
        let last = self.memtable.read_point().seqno.0;
        let mut found = walked_at(&self.memtable, KeyRange::ALL, Some(last), forward);
        if !forward {
            found.reverse();
        }
        assert!(found.is_sorted_by(|a, b| a.0 < b.0), "{found:?}");
        assert_eq!(found.len() as u64, last.min(self.keys), "after {last}: {found:?}");
        let is_newest = |number: u64| number <= last && number + self.keys > last;
        assert!(found.iter().all(|(_, number, _)| is_newest(*number)), "after {last}: {found:?}");
    }
}

#[test]
fn scan_during_concurrent_writes_finds_each_key_once() {
    let (keys, puts) = if cfg!(miri) { (10, 30) } else { (1_000, 20_000) };
    let scattered = Scattered { memtable: empty(), keys };
    let finished = AtomicBool::new(false);
    thread::scope(|scope| {
        for forward in [false, true] {
            let (scattered, finished) = (&scattered, &finished);
            scope.spawn(move || {
                while !finished.load(Ordering::SeqCst) {
                    scattered.check_walk(forward);
                }
                scattered.check_walk(forward);
            });
        }
        (1..=puts).for_each(|number| scattered.put(number));
        finished.store(true, Ordering::SeqCst);
    });
}

/// Explores thread interleavings with shuttle. Skipped under Miri, which cannot switch stacks.
#[cfg(not(miri))]
#[test]
fn scan_finds_each_key_once_in_every_interleaving_with_a_write() {
    interleave::explore("memtable", 2_000, || {
        // Only new keys split leaves, so the concurrent writes add 12 keys and then overwrite 8.
        let scattered = Arc::new(Scattered { memtable: empty(), keys: 19 });
        (1..=7).for_each(|number| scattered.put(number));
        let readers = [false, true].map(|forward| {
            let scattered = Arc::clone(&scattered);
            shuttle::thread::spawn(move || (0..3).for_each(|_| scattered.check_walk(forward)))
        });
        (8..=27).for_each(|number| scattered.put(number));
        for reader in readers {
            reader.join().expect("no panic");
        }
    });
}
