//! The record of a request id in a shard that was merged from several sources.
//!
//! The ordinary record of a batch put means that all of the batch's keys in the shard are written.
//! A merged shard may have only some sources' parts of a `per_shard` batch, so its [`Coverage`] lists
//! the hash ranges that are written.
//!
//! | Item | Bytes |
//! |---|---|
//! | row | tag `8`, size of the largest part (4), is incomplete (1), the ranges |
//! | range | first and last hash (8 each), key group segments and delimiter (1 each, or both 0), kind of fingerprint (1): `0` none, `1` of the range, `2` of the entire batch; fingerprint (16) |

use kvstore_core::cluster::{KeyGroups, ShardLayout, placement_hash};
use kvstore_core::command::TtlSeconds;
use kvstore_core::types::{Key, Value};
use kvstore_storage::util::coding::Cursor;

use super::fingerprint::Fingerprint;

/// Follows the outcome tags of `record.rs`.
const TAG: u8 = 8;

/// Bounds the row, which each source rewrites. Changing it needs a new cluster version.
const RANGES_MAX: usize = 64;

/// The keys whose placement hash under `key_groups` is in `first..=last`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct HashRange {
    pub(super) first: u64,
    pub(super) last: u64,
    pub(super) key_groups: Option<KeyGroups>,
}

impl HashRange {
    /// Returns the slice of the shard at `position`.
    pub(super) fn of_shard(position: u32, layout: ShardLayout) -> Self {
        assert!(position < layout.shards, "shard {position} is not in {layout}");

        let start = |position: u32| (u128::from(position) << 64).div_ceil(layout.shards.into());
        let narrow = |hash: u128| u64::try_from(hash).expect("a slice is within the hash space");
        Self {
            first: narrow(start(position)),
            last: narrow(start(position + 1) - 1),
            key_groups: layout.key_groups,
        }
    }

    /// True if every key of `other` is certainly in this range.
    pub(super) fn includes(self, other: Self) -> bool {
        let is_everything = self.first == 0 && self.last == u64::MAX;
        let is_within = self.first <= other.first && other.last <= self.last;
        is_everything || (is_within && self.key_groups == other.key_groups)
    }
}

/// A hash range in which all keys of a batch are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct WrittenRange {
    pub(super) hashes: HashRange,
    /// The fingerprint of the entire batch if `is_complete`. Otherwise that of the batch's entries in
    /// the range, if they are all in this shard.
    pub(super) fingerprint: Option<Fingerprint>,
    pub(super) is_complete: bool,
}

impl WrittenRange {
    /// Returns the part of the range that concerns the shard of `slice`.
    pub(super) fn within(self, slice: HashRange) -> Option<Self> {
        if slice.includes(self.hashes) {
            return Some(self);
        }

        // Hashes under different rules are unrelated, so such a range cannot be narrowed.
        let mut hashes = self.hashes;
        if hashes.key_groups == slice.key_groups {
            hashes.first = hashes.first.max(slice.first);
            hashes.last = hashes.last.min(slice.last);
        }
        let fingerprint = self.fingerprint.filter(|_| self.is_complete);
        (hashes.first <= hashes.last).then_some(Self { hashes, fingerprint, ..self })
    }

    /// True if the range was certainly not written by the batch with the fingerprint `batch`.
    fn is_of_other_batch(self, batch: Fingerprint) -> bool {
        self.is_complete && self.fingerprint != Some(batch)
    }

    /// Returns the positions of the `keys` that are in the range.
    fn positions(self, keys: &mut HashedKeys<'_>) -> Vec<usize> {
        let HashRange { first, last, key_groups } = self.hashes;
        let hashes = keys.under(key_groups).iter().enumerate();
        hashes.filter_map(|(at, hash)| (first..=last).contains(hash).then_some(at)).collect()
    }

    fn decode(cursor: &mut Cursor<'_>) -> Option<Self> {
        let first = cursor.u64()?;
        let last = cursor.u64()?;
        let key_groups = match (cursor.u8()?, cursor.u8()?) {
            (0, 0) => None,
            (segments, delimiter) => {
                Some(KeyGroups::new(&char::from(delimiter).to_string(), segments.into()).ok()?)
            }
        };

        let kind = cursor.u8().filter(|kind| *kind <= 2)?;
        let mut fingerprint = None;
        if kind > 0 {
            let halves = [cursor.u64()?, cursor.u64()?].map(u64::to_le_bytes);
            fingerprint = Some(Fingerprint(halves.as_flattened().try_into().ok()?));
        }

        let hashes = HashRange { first, last, key_groups };
        (first <= last).then_some(Self { hashes, fingerprint, is_complete: kind == 2 })
    }
}

/// Keys with their hashes under the most recently used rule, so that each range need not hash them.
struct HashedKeys<'a> {
    keys: Vec<&'a Key>,
    key_groups: Option<KeyGroups>,
    hashes: Vec<u64>,
}

impl<'a> HashedKeys<'a> {
    fn new(keys: impl Iterator<Item = &'a Key>) -> Self {
        Self { keys: keys.collect(), key_groups: None, hashes: Vec::new() }
    }

    fn under(&mut self, key_groups: Option<KeyGroups>) -> &[u64] {
        if self.hashes.is_empty() || self.key_groups != key_groups {
            self.key_groups = key_groups;
            self.hashes =
                self.keys.iter().map(|key| placement_hash(key.as_bytes(), key_groups)).collect();
        }
        &self.hashes
    }
}

/// The parts of a batch put that are written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Coverage {
    pub(super) ranges: Vec<WrittenRange>,
    /// The number of entries in the largest part. For an atomic batch, that part is the batch.
    pub(super) largest_part: u32,
    /// True if more than `ranges` may have been written under the request id.
    pub(super) is_incomplete: bool,
}

/// The result of comparing a batch with the [`Coverage`] of its request id.
pub(super) enum BatchMatch {
    /// The batch is a retry, of which these entries remain to be written.
    Retry(Vec<(Key, Value)>),
    Different,
    InDoubt,
}

impl Coverage {
    /// The record of a request id under which several sources applied different writes.
    pub(super) const CONFLICT: Self =
        Self { ranges: Vec::new(), largest_part: 0, is_incomplete: true };

    /// Returns the record for the shard of `slice`, or `None` if that shard needs none.
    pub(super) fn within(&self, slice: HashRange) -> Option<Self> {
        let ranges: Vec<_> = self.ranges.iter().filter_map(|range| range.within(slice)).collect();
        (self.is_incomplete || !ranges.is_empty()).then_some(Self { ranges, ..*self })
    }

    /// Returns the union of two records.
    pub(super) fn union(mut self, other: Self) -> Self {
        self.largest_part = self.largest_part.max(other.largest_part);
        self.is_incomplete |= other.is_incomplete;
        for range in other.ranges {
            if !self.ranges.contains(&range) {
                self.ranges.push(range);
            }
        }
        self.ranges.sort_by_key(|it| (encode_rule(it.hashes.key_groups), it.hashes.first));

        if self.ranges.len() > RANGES_MAX {
            self.coalesce();
        }
        if self.ranges.len() > RANGES_MAX {
            self.ranges.truncate(RANGES_MAX);
            self.is_incomplete = true;
        }
        self
    }

    /// Joins the sorted ranges that touch, at the cost of their fingerprints unless those identify one
    /// entire batch.
    fn coalesce(&mut self) {
        self.ranges.dedup_by(|next, kept| {
            let touches = next.hashes.key_groups == kept.hashes.key_groups
                && next.hashes.first <= kept.hashes.last.saturating_add(1);
            if touches {
                kept.hashes.last = kept.hashes.last.max(next.hashes.last);
                kept.is_complete &= next.is_complete && next.fingerprint == kept.fingerprint;
                kept.fingerprint.take_if(|_| !kept.is_complete);
            }
            touches
        });
    }

    /// True if there are ranges, and other batches than `batch` have written all of them.
    pub(super) fn is_of_other_batches(&self, batch: Fingerprint) -> bool {
        !self.ranges.is_empty() && self.ranges.iter().all(|range| range.is_of_other_batch(batch))
    }

    /// True if each key is in a range that `batch` may have written.
    pub(super) fn covers<'a>(
        &self,
        keys: impl Iterator<Item = &'a Key>,
        batch: Fingerprint,
    ) -> bool {
        let mut keys = HashedKeys::new(keys);
        let mut is_written = vec![false; keys.keys.len()];
        let ranges = self.ranges.iter().filter(|range| !range.is_of_other_batch(batch));
        for position in ranges.flat_map(|range| range.positions(&mut keys)) {
            is_written[position] = true;
        }
        !is_written.contains(&false)
    }

    /// Compares the record with `entries`, which must be all entries of a batch in this shard.
    /// `batch` is the fingerprint of that entire batch.
    pub(super) fn compare(
        &self,
        entries: &[(Key, Value)],
        ttl: Option<TtlSeconds>,
        batch: Fingerprint,
    ) -> BatchMatch {
        let mut keys = HashedKeys::new(entries.iter().map(|(key, _)| key));
        let mut is_written = vec![false; entries.len()];
        let mut differs = false;
        for range in &self.ranges {
            let positions = range.positions(&mut keys);
            let part = positions.iter().map(|position| &entries[*position]);
            let expected =
                || if range.is_complete { batch } else { Fingerprint::of_entries(part, ttl) };
            if range.fingerprint.is_some_and(|it| it != expected()) {
                differs = true;
                continue;
            }
            for position in positions {
                is_written[position] = true;
            }
        }

        let unwritten = entries.iter().zip(is_written).filter(|(_, is_written)| !is_written);
        let unwritten: Vec<_> = unwritten.map(|(entry, _)| entry.clone()).collect();
        if unwritten.is_empty() || !(differs || self.is_incomplete) {
            BatchMatch::Retry(unwritten)
        } else if unwritten.len() == entries.len() && !self.is_incomplete {
            BatchMatch::Different
        } else {
            BatchMatch::InDoubt
        }
    }

    /// True if the value of a request row is in this format.
    pub(super) fn is_encoded_in(row: &[u8]) -> bool {
        row.first() == Some(&TAG)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut row = vec![TAG];
        row.extend_from_slice(&self.largest_part.to_le_bytes());
        row.push(self.is_incomplete.into());

        for WrittenRange { hashes, fingerprint, is_complete } in &self.ranges {
            row.extend_from_slice(&hashes.first.to_le_bytes());
            row.extend_from_slice(&hashes.last.to_le_bytes());
            row.extend_from_slice(&encode_rule(hashes.key_groups));
            row.push(u8::from(fingerprint.is_some()) + u8::from(*is_complete));
            row.extend(fingerprint.iter().flat_map(|it| it.bytes()));
        }
        row
    }

    /// Returns `None` if the row is malformed.
    pub(super) fn decode(row: &[u8]) -> Option<Self> {
        let mut cursor = Cursor::new(row.strip_prefix(&[TAG])?);
        let largest_part = cursor.u32()?;
        let is_incomplete = read_flag(&mut cursor)?;

        let mut ranges = Vec::new();
        while !cursor.is_empty() && ranges.len() < RANGES_MAX {
            ranges.push(WrittenRange::decode(&mut cursor)?);
        }
        cursor.is_empty().then_some(Self { ranges, largest_part, is_incomplete })
    }
}

fn encode_rule(key_groups: Option<KeyGroups>) -> [u8; 2] {
    key_groups.map_or([0, 0], |rule| {
        [rule.segments, u8::try_from(rule.delimiter).expect("a delimiter is ASCII")]
    })
}

fn read_flag(cursor: &mut Cursor<'_>) -> Option<bool> {
    cursor.u8().filter(|flag| *flag <= 1).map(|flag| flag == 1)
}
