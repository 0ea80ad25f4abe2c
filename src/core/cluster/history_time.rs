//! The times of the key history, which come from a hybrid logical clock (HLC).
//!
//! A **history time** is a [`Timestamp`] with a **clock epoch** in its upper bits, and milliseconds
//! since 1970 in the rest. An HLC never moves backwards, so a wall clock that was far ahead would
//! freeze it until real time has caught up. The cluster then begins a new epoch instead, whose times
//! sort after all earlier ones.
//!
//! Users see only milliseconds. [`TimeRecords::to_millis`] clamps each epoch between its own start and
//! that of the next. That mapping is monotonic, so the changes up to any millisecond are a prefix of
//! the HLC's order. Epoch 0 has the versions of cluster version 6, which were dated on arrival.

use kvstore_storage::util::coding::{Cursor, put_slice, put_varint};
use kvstore_storage::util::time::Timestamp;
use serde::{Deserialize, Serialize};

/// The milliseconds of a history time have this many bits, which last until the year 2527.
const MILLIS_BITS: u32 = 44;
const MILLIS_MAX: u64 = (1 << MILLIS_BITS) - 1;
const EPOCH_MAX: u64 = u64::MAX >> MILLIS_BITS;

/// The number of epochs that a catalog remembers. Earlier times can then not be read.
const EPOCHS_MAX: usize = 256;

/// The number of purges that a catalog remembers. Beyond that, neighbors merge into one prefix.
const PURGES_MAX: usize = 128;
const PURGE_PREFIX_BYTES_MAX: usize = 256;

/// Returns the epoch of a history time.
pub const fn epoch_of(time: Timestamp) -> u64 {
    time.as_millis() >> MILLIS_BITS
}

/// Returns a history time without its epoch.
pub const fn wall_of(time: Timestamp) -> Timestamp {
    Timestamp::from_millis(time.as_millis() & MILLIS_MAX)
}

/// Returns the history time of the wall time `wall` in `epoch`.
pub fn in_epoch(epoch: u64, wall: Timestamp) -> Timestamp {
    debug_assert!(epoch <= EPOCH_MAX);
    Timestamp::from_millis((epoch << MILLIS_BITS) | wall.as_millis().min(MILLIS_MAX))
}

/// One clock epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockEpoch {
    /// The number, from 1.
    pub number: u64,
    /// The wall time at which the epoch began.
    pub start_ms: u64,
    /// The latest time of the previous epoch, which exceeds `start_ms` if a clock was set back.
    pub previous_end_ms: u64,
}

/// Deleted keys whose entire history was purged. Without this record, a read of an earlier time would
/// conclude that they did not exist.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PurgeRecord {
    /// The prefix of the keys.
    pub prefix: String,
    /// True if `prefix` is the only key.
    pub is_key: bool,
    /// The history time by which all of the keys were deleted.
    pub removed_by: u64,
    /// The wall time from which no policy reaches back to `removed_by`.
    pub expires_ms: u64,
}

/// What a reader needs to interpret the times of the history. Empty until the first epoch begins.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeRecords {
    /// In ascending order.
    epochs: Vec<ClockEpoch>,
    /// In prefix order.
    purges: Vec<PurgeRecord>,
}

impl PurgeRecord {
    /// True if one of the purged keys may be `keys`, or may start with it unless `is_key` is set.
    pub fn overlaps(&self, keys: &str, is_key: bool) -> bool {
        let includes = |outer: &str, outer_is_key: bool, inner: &str| {
            outer == inner || !outer_is_key && inner.starts_with(outer)
        };
        includes(&self.prefix, self.is_key, keys) || includes(keys, is_key, &self.prefix)
    }

    /// Shortens the prefix to at most `bytes`.
    fn widen(&mut self, bytes: usize) {
        self.is_key &= bytes >= self.prefix.len();
        self.prefix.truncate(self.prefix.floor_char_boundary(bytes));
    }

    fn shared_bytes(&self, other: &Self) -> usize {
        self.prefix.bytes().zip(other.prefix.bytes()).take_while(|(own, it)| own == it).count()
    }

    /// Extends the record so that it also stands for `other`.
    fn merge(&mut self, other: &Self) {
        self.widen(self.shared_bytes(other));
        self.is_key &= other.is_key && self.prefix == other.prefix;
        self.removed_by = self.removed_by.max(other.removed_by);
        self.expires_ms = self.expires_ms.max(other.expires_ms);
    }
}

impl TimeRecords {
    /// True if there are no records.
    pub const fn is_empty(&self) -> bool {
        self.epochs.is_empty() && self.purges.is_empty()
    }

    /// Returns the current epoch, or `None` while versions are dated on arrival.
    pub fn current_epoch(&self) -> Option<&ClockEpoch> {
        self.epochs.last()
    }

    /// Returns the history time of a change at the wall time `wall`.
    pub fn time_of(&self, wall: Timestamp) -> Timestamp {
        in_epoch(self.current_epoch().map_or(0, |epoch| epoch.number), wall)
    }

    /// Converts a history time to milliseconds since 1970.
    pub fn to_millis(&self, time: Timestamp) -> u64 {
        let position = self.epochs.partition_point(|it| it.number <= epoch_of(time));
        let end_ms = self.start_of(position);
        let millis = wall_of(time).as_millis();

        match self.epochs[..position].last() {
            Some(own) if own.number == epoch_of(time) => millis.max(own.start_ms).min(end_ms),
            // The shard comes from a cluster that had further epochs, as after a recovery.
            Some(_) if position < self.epochs.len() => end_ms,
            _ => millis.min(end_ms),
        }
    }

    /// Returns the latest history time that [`Self::to_millis`] maps to `millis` or earlier.
    pub fn cut_at(&self, millis: u64) -> Timestamp {
        let epoch = match self.epochs.iter().rfind(|it| it.start_ms <= millis) {
            Some(epoch) => epoch.number,
            None => self.epochs.first().map_or(0, |first| first.number - 1),
        };
        in_epoch(epoch, Timestamp::from_millis(millis))
    }

    /// Returns the time from which every cut is consistent.
    pub fn consistent_since_ms(&self) -> Option<u64> {
        self.current_epoch().map(|_| self.start_of(0))
    }

    /// Returns the time before which the epochs are forgotten.
    pub fn known_since_ms(&self) -> u64 {
        if self.epochs.len() < EPOCHS_MAX { 0 } else { self.start_of(0) }
    }

    /// Returns the purges that have removed keys which existed at the history time `cut`.
    pub fn purges_after(&self, cut: Timestamp) -> impl Iterator<Item = &PurgeRecord> {
        self.purges.iter().filter(move |purge| purge.removed_by > cut.as_millis())
    }

    /// Returns the effective start of the epoch at `position`, which no later epoch precedes.
    fn start_of(&self, position: usize) -> u64 {
        self.epochs[position..].iter().map(|epoch| epoch.start_ms).min().unwrap_or(u64::MAX)
    }

    /// Begins an epoch at `start_ms`, whose times sort after the history time `latest`.
    pub fn begin_epoch(&mut self, start_ms: u64, latest: Timestamp) {
        let number = self.current_epoch().map_or(0, |it| it.number).max(epoch_of(latest)) + 1;
        if number > EPOCH_MAX {
            return;
        }

        if self.epochs.len() == EPOCHS_MAX {
            self.epochs.remove(0);
        }
        let previous_end_ms = wall_of(latest).as_millis();
        self.epochs.push(ClockEpoch { number, start_ms, previous_end_ms });
    }

    /// Gives the previous epoch its times back, because the current epoch began on a clock that was
    /// `slow_ms` behind.
    pub fn revoke_setback(&mut self, slow_ms: u64) {
        if let Some(epoch) = self.epochs.last_mut() {
            epoch.start_ms = epoch.start_ms.saturating_add(slow_ms).max(epoch.previous_end_ms);
        }
    }

    /// Adds a purge.
    pub fn record_purge(&mut self, mut purge: PurgeRecord) {
        purge.widen(PURGE_PREFIX_BYTES_MAX);
        match self.purges.binary_search_by(|it| it.prefix.cmp(&purge.prefix)) {
            Ok(position) => self.purges[position].merge(&purge),
            Err(position) => self.purges.insert(position, purge),
        }

        // Merging the most similar neighbors affects the fewest other keys.
        let similarity = |at: &usize| self.purges[*at - 1].shared_bytes(&self.purges[*at]);
        if self.purges.len() > PURGES_MAX
            && let Some(position) = (1..self.purges.len()).max_by_key(similarity)
        {
            let right = self.purges.remove(position);
            let mut merged = self.purges.remove(position - 1);
            merged.merge(&right);
            self.record_purge(merged);
        }
    }

    /// True if [`Self::forget_purges`] would remove a record.
    pub fn has_expired_purges(&self, now_ms: u64) -> bool {
        self.purges.iter().any(|purge| purge.expires_ms <= now_ms)
    }

    /// Removes the purges that have expired at `now_ms`.
    pub fn forget_purges(&mut self, now_ms: u64) {
        self.purges.retain(|purge| purge.expires_ms > now_ms);
    }

    /// True if the records are ordered and within their limits.
    pub fn is_valid(&self) -> bool {
        self.epochs.len() <= EPOCHS_MAX
            && self.epochs.iter().all(|epoch| (1..=EPOCH_MAX).contains(&epoch.number))
            && self.epochs.is_sorted_by(|left, right| left.number < right.number)
            && self.purges.len() <= PURGES_MAX
            && self.purges.iter().all(|purge| purge.prefix.len() <= PURGE_PREFIX_BYTES_MAX)
            && self.purges.is_sorted_by(|left, right| left.prefix < right.prefix)
    }

    /// Appends the binary encoding: the epochs and then the purges, each list as its length and the
    /// fields of its items. Numbers are varints.
    pub fn put(&self, buffer: &mut Vec<u8>) {
        put_varint(buffer, self.epochs.len() as u64);
        for epoch in &self.epochs {
            for number in [epoch.number, epoch.start_ms, epoch.previous_end_ms] {
                put_varint(buffer, number);
            }
        }

        put_varint(buffer, self.purges.len() as u64);
        for purge in &self.purges {
            put_slice(buffer, purge.prefix.as_bytes());
            buffer.push(purge.is_key.into());
            put_varint(buffer, purge.removed_by);
            put_varint(buffer, purge.expires_ms);
        }
    }

    /// Reads what [`Self::put`] wrote. Returns `None` if it is malformed.
    pub fn read(cursor: &mut Cursor<'_>) -> Option<Self> {
        let epochs = (0..cursor.varint()?).map(|_| {
            Some(ClockEpoch {
                number: cursor.varint()?,
                start_ms: cursor.varint()?,
                previous_end_ms: cursor.varint()?,
            })
        });
        let epochs = epochs.collect::<Option<_>>()?;

        let purges = (0..cursor.varint()?).map(|_| {
            Some(PurgeRecord {
                prefix: str::from_utf8(cursor.slice()?).ok()?.to_owned(),
                is_key: cursor.u8().filter(|flag| *flag <= 1)? == 1,
                removed_by: cursor.varint()?,
                expires_ms: cursor.varint()?,
            })
        });
        let purges = purges.collect::<Option<_>>()?;
        Some(Self { epochs, purges }).filter(Self::is_valid)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn time(epoch: u64, millis: u64) -> Timestamp {
        in_epoch(epoch, Timestamp::from_millis(millis))
    }

    proptest! {
        #[test]
        fn cut_has_exactly_the_changes_that_are_shown_until_its_time(
            starts in prop::collection::vec(0..50_u64, 0..5),
            epoch in 0..5_u64,
            change_ms in 0..60_u64,
            millis in 0..60_u64,
        ) {
            let mut records = TimeRecords::default();
            for &start in &starts {
                records.begin_epoch(start, Timestamp::BEGINNING);
            }

            let change = time(epoch.min(starts.len() as u64), change_ms);
            prop_assert_eq!(change <= records.cut_at(millis), records.to_millis(change) <= millis);
        }

        #[test]
        fn every_purged_key_stays_recorded(keys in prop::collection::vec("[abé]{1,7}", 1..400)) {
            let mut records = TimeRecords::default();
            for (removed_by, key) in (1..).zip(&keys) {
                let prefix = key.clone();
                records.record_purge(PurgeRecord { prefix, is_key: true, removed_by, expires_ms: 9 });
            }

            for (before, key) in (0..).zip(&keys) {
                prop_assert!(records.purges_after(time(0, before)).any(|it| it.overlaps(key, true)));
            }
            let mut encoded = Vec::new();
            records.put(&mut encoded);
            prop_assert_eq!(TimeRecords::read(&mut Cursor::new(&encoded)), Some(records));
        }
    }

    #[test]
    fn setback_dates_the_future_versions_at_the_correction_until_it_is_revoked() {
        let mut records = TimeRecords::default();
        records.begin_epoch(0, Timestamp::BEGINNING);
        records.begin_epoch(100, time(1, 900));
        let changes = [time(1, 50), time(1, 900), time(2, 120), time(2, 950)];
        assert_eq!(changes.map(|it| records.to_millis(it)), [50, 100, 120, 950]);

        records.revoke_setback(810);
        assert_eq!(changes.map(|it| records.to_millis(it)), [50, 900, 910, 950]);
    }
}
