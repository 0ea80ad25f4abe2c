//! Sums a shard's documents by their future shard, with a bounded amount of work.
//!
//! The first phase reads the documents in order. If it reaches its limit, the second phase estimates
//! the rest with stochastic enumeration, the breadth-first form of Knuth's tree size estimator. The
//! tree is the trie of the keys. On each level, a random subset of the prefixes is visited, and
//! stands for the entire level, so no part of the key space is preferred. A single large prefix among
//! thousands of others can be missed or overweighted, because an engine does not reveal the size of
//! a range.

use std::time::Duration;

use kvstore_core::cluster::{IndexCatalog, ShardLayout};
use kvstore_core::error::Result;
use kvstore_storage::engine::{Direction, KeyRange};
use kvstore_storage::util::caching::without_caching;
use tokio::time::Instant;
use xxhash_rust::xxh64::xxh64;

use super::{ShardSize, SplitPrediction};
use crate::state_machine::record::{DOCUMENT, DOCUMENTS_END, StoredDocument};

/// The cost of starting a scan, in bytes. It also bounds the number of prefixes in memory.
const SEEK_BYTES: u64 = 16 << 10;

/// The first phase starts a new scan after this many bytes, because a scan blocks garbage collection.
const CHUNK_BYTES: u64 = 1 << 20;

/// A prefix with at most this many keys is counted instead of divided.
const LEAF_KEYS_MAX: usize = 64;

/// One level of the trie may use one part in this many of the remaining work.
const LEVEL_DIVISOR: u32 = 3;

/// Shuffles the prefixes. It differs from the seed of the hash that assigns keys to shards.
const SHUFFLE_SEED: u64 = 1;

/// Receives the key and the value of a row, and returns true to continue the scan.
pub(super) type RowVisitor<'a> = dyn FnMut(&[u8], &[u8]) -> bool + 'a;

/// Scans a range of rows.
type Scanner<'a> = dyn Fn(KeyRange<'_>, Direction, &mut RowVisitor<'_>) -> Result<()> + 'a;

/// An amount of work, which ends with whichever limit is reached first.
#[derive(Clone, Copy)]
pub(super) struct WorkLimit {
    pub(super) bytes: u64,
    pub(super) time: Duration,
}

/// Predicts the shard sizes. Each phase does about `limit` of work. Performs blocking I/O.
pub(super) fn survey(
    scan: &Scanner<'_>,
    layout: ShardLayout,
    catalog: &IndexCatalog,
    limit: WorkLimit,
) -> Result<SplitPrediction> {
    let mut survey = Survey { scan, layout, catalog, start: vec![DOCUMENT], bytes_read: 0 };
    let mut shards = survey.no_shards();

    // Only the second phase reads blocks repeatedly.
    let is_exact = without_caching(|| survey.read_in_order(&mut shards, limit))?;
    if !is_exact {
        survey.sample_rest(&mut shards, limit)?;
    }
    Ok(SplitPrediction { layout, shards, is_exact })
}

struct Survey<'a> {
    scan: &'a Scanner<'a>,
    layout: ShardLayout,
    catalog: &'a IndexCatalog,
    /// The first row that the first phase has not counted.
    start: Vec<u8>,
    bytes_read: u64,
}

/// The shard and the size of one document.
#[derive(Clone, Copy)]
struct Placement {
    shard: usize,
    bytes: u64,
    indexes: u64,
}

impl Placement {
    fn of(layout: ShardLayout, catalog: &IndexCatalog, row_key: &[u8], value: &[u8]) -> Self {
        let key = &row_key[1..];
        let content = StoredDocument::decode(value).map_or(0, |it| it.content_bytes());
        let indexes = catalog.indexes.values().filter(|it| it.scope(key).is_some()).count() as u64;
        Self { shard: layout.slice_of(key) as usize, bytes: (key.len() + content) as u64, indexes }
    }

    fn add_to(self, shards: &mut [ShardSize]) {
        shards[self.shard].keys += 1;
        shards[self.shard].bytes += self.bytes;
        shards[self.shard].indexed += self.indexes;
    }
}

impl Survey<'_> {
    fn no_shards(&self) -> Vec<ShardSize> {
        vec![ShardSize::default(); self.layout.shards as usize]
    }

    /// Counts documents until `limit` is reached. Returns true if none remain.
    fn read_in_order(&mut self, shards: &mut [ShardSize], limit: WorkLimit) -> Result<bool> {
        let deadline = Instant::now() + limit.time;
        while self.bytes_read < limit.bytes && Instant::now() < deadline {
            let chunk_end = limit.bytes.min(self.bytes_read + CHUNK_BYTES);
            let range = KeyRange::new(&self.start, Some(&DOCUMENTS_END));
            let mut next = None;
            (self.scan)(range, Direction::Forward, &mut |key, value| {
                if self.bytes_read >= chunk_end {
                    next = Some(key.to_vec());
                    return false;
                }
                self.bytes_read += (key.len() + value.len()) as u64;
                Placement::of(self.layout, self.catalog, key, value).add_to(shards);
                true
            })?;

            let Some(next) = next else { return Ok(true) };
            self.start = next;
        }
        Ok(false)
    }

    /// Adds an estimate of the documents that the first phase has not counted.
    #[expect(clippy::cast_precision_loss, reason = "the result is an estimate")]
    fn sample_rest(&mut self, shards: &mut [ShardSize], limit: WorkLimit) -> Result<()> {
        let deadline = Instant::now() + limit.time;
        let bytes_max = self.bytes_read + limit.bytes;
        let mut level = vec![vec![DOCUMENT]];
        let mut weight = 1.0;

        while !level.is_empty() {
            let now = Instant::now();
            let level_deadline = now + deadline.saturating_duration_since(now) / LEVEL_DIVISOR;
            let level_bytes = bytes_max.saturating_sub(self.bytes_read) / u64::from(LEVEL_DIVISOR);
            let level_end = self.bytes_read + level_bytes;

            level.sort_by_cached_key(|prefix| xxh64(prefix, SHUFFLE_SEED));
            let mut counted = self.no_shards();
            let mut children = Vec::new();
            let mut visited = 0_u32;
            for prefix in &level {
                self.visit(prefix, &mut counted, &mut children)?;
                visited += 1;
                if self.bytes_read >= level_end || Instant::now() >= level_deadline {
                    break;
                }
            }

            weight *= level.len() as f64 / f64::from(visited);
            for (shard, sample) in shards.iter_mut().zip(counted) {
                shard.keys = shard.keys.saturating_add(scaled(sample.keys, weight));
                shard.bytes = shard.bytes.saturating_add(scaled(sample.bytes, weight));
                shard.indexed = shard.indexed.saturating_add(scaled(sample.indexed, weight));
            }
            level = children;
        }
        Ok(())
    }

    /// Counts the documents under `prefix` if there are few, and otherwise lists its child prefixes.
    fn visit(
        &mut self,
        prefix: &[u8],
        counted: &mut [ShardSize],
        children: &mut Vec<Vec<u8>>,
    ) -> Result<()> {
        let start = prefix.max(&self.start).to_vec();
        let end = successor(prefix);
        let rows = self.read(&start, &end, Direction::Forward, LEAF_KEYS_MAX + 1)?;
        if rows.len() <= LEAF_KEYS_MAX {
            for (_, placement) in rows {
                placement.add_to(counted);
            }
            return Ok(());
        }

        // Skip the levels on which the trie does not branch.
        let first = &rows[0].0;
        let Some((last, _)) = self.read(&start, &end, Direction::Reverse, 1)?.pop() else {
            return Ok(());
        };
        let shared = first.iter().zip(&last).take_while(|(one, other)| one == other).count();

        let mut from = first.clone();
        while let Some((key, placement)) = self.read(&from, &end, Direction::Forward, 1)?.pop() {
            if let Some(child) = key.get(..=shared) {
                from = successor(child);
                children.push(child.to_vec());
            } else {
                placement.add_to(counted);
                from = [&key[..], &[0]].concat();
            }
        }
        Ok(())
    }

    /// Returns up to `count` rows of a range.
    fn read(
        &mut self,
        start: &[u8],
        end: &[u8],
        direction: Direction,
        count: usize,
    ) -> Result<Vec<(Vec<u8>, Placement)>> {
        let mut rows = Vec::new();
        self.bytes_read += SEEK_BYTES;
        (self.scan)(KeyRange::new(start, Some(end)), direction, &mut |key, value| {
            self.bytes_read += (key.len() + value.len()) as u64;
            rows.push((key.to_vec(), Placement::of(self.layout, self.catalog, key, value)));
            rows.len() < count
        })?;
        Ok(rows)
    }
}

/// Returns the first key after all keys with `prefix`. Keys are UTF-8, so no byte is 255.
fn successor(prefix: &[u8]) -> Vec<u8> {
    let mut key = prefix.to_vec();
    match key.last_mut() {
        Some(last) if *last < u8::MAX => *last += 1,
        _ => key.push(u8::MAX),
    }
    key
}

#[expect(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the result is an estimate, and `as` saturates"
)]
fn scaled(count: u64, weight: f64) -> u64 {
    (count as f64 * weight).round() as u64
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::collections::BTreeSet;
    use std::ops::Bound::{Excluded, Included};

    use kvstore_core::cluster::KeyGroups;

    use super::*;

    const LAYOUT: ShardLayout =
        ShardLayout { shards: 8, key_groups: Some(KeyGroups { delimiter: '/', segments: 1 }) };

    /// Surveys `keys` within `bytes` for each phase. Also returns the number of rows that were read.
    fn run(keys: &[String], bytes: u64) -> (SplitPrediction, usize) {
        let rows: BTreeSet<_> =
            keys.iter().map(|key| [&[DOCUMENT], key.as_bytes()].concat()).collect();
        let value = [0; 1_000];
        let read = Cell::new(0);
        let scan = |range: KeyRange<'_>, direction, visit: &mut RowVisitor<'_>| {
            if !range.is_empty() {
                let end = range.end.expect("a bounded range");
                let rows = rows.range::<[u8], _>((Included(range.start), Excluded(end)));
                let mut rows = rows.inspect(|_| read.set(read.get() + 1));
                let _ = match direction {
                    Direction::Forward => rows.all(|key| visit(key, &value)),
                    Direction::Reverse => rows.rev().all(|key| visit(key, &value)),
                };
            }
            Ok(())
        };

        let limit = WorkLimit { bytes, time: Duration::from_hours(1) };
        (survey(&scan, LAYOUT, &IndexCatalog::default(), limit).expect("no I/O"), read.get())
    }

    fn keys_by_shard(prediction: &SplitPrediction) -> Vec<u64> {
        prediction.shards.iter().map(|shard| shard.keys).collect()
    }

    #[test]
    fn small_store_is_counted_exactly() {
        let keys: Vec<_> = (0..3_000).map(|number| format!("t{}/{number}", number % 7)).collect();
        let mut expected = vec![0; 8];
        for key in &keys {
            expected[LAYOUT.slice_of(key.as_bytes()) as usize] += 1;
        }

        let (prediction, _) = run(&keys, u64::MAX / 4);
        assert!(prediction.is_exact);
        assert_eq!(keys_by_shard(&prediction), expected);
    }

    #[test]
    fn sampling_that_visits_every_prefix_counts_each_key_once() {
        // Many of these keys are prefixes of other keys.
        let keys: Vec<_> = (0..3_000).map(|number| format!("é{number}")).collect();
        let (exact, _) = run(&keys, u64::MAX / 4);

        let rows =
            keys.iter().map(|key| [&[DOCUMENT], key.as_bytes()].concat()).collect::<BTreeSet<_>>();
        let scan = |range: KeyRange<'_>, direction, visit: &mut RowVisitor<'_>| {
            let mut rows = rows.iter().filter(|key| range.contains(key));
            let _ = match direction {
                Direction::Forward => rows.all(|key| visit(key, &[])),
                Direction::Reverse => rows.rev().all(|key| visit(key, &[])),
            };
            Ok(())
        };
        let catalog = &IndexCatalog::default();
        let mut survey =
            Survey { scan: &scan, layout: LAYOUT, catalog, start: vec![DOCUMENT], bytes_read: 0 };
        let mut shards = survey.no_shards();
        let time = Duration::from_hours(1);
        assert!(
            !survey.read_in_order(&mut shards, WorkLimit { bytes: 5_000, time }).expect("no I/O")
        );
        survey.sample_rest(&mut shards, WorkLimit { bytes: 1 << 40, time }).expect("no I/O");

        assert_eq!(shards.iter().map(|it| it.keys).collect::<Vec<_>>(), keys_by_shard(&exact));
    }

    #[test]
    fn large_group_at_the_end_of_a_large_store_is_found() {
        let small = (0..38_000).map(|number| format!("a{:03}/{number}", number % 500));
        let large = (0..62_000).map(|number| format!("zoo/{number:05}"));
        let keys: Vec<_> = small.chain(large).collect();

        let (prediction, read) = run(&keys, 24 << 20);
        assert!(!prediction.is_exact && read < keys.len() / 2, "{read} rows were read");

        let sizes = keys_by_shard(&prediction);
        let total: u64 = sizes.iter().sum();
        let percent = 100 * sizes[LAYOUT.slice_of(b"zoo") as usize] / total;
        assert!((70_000..130_000).contains(&total) && (52..80).contains(&percent), "{sizes:?}");
        assert!(prediction.skew_warning().is_some());
    }
}
