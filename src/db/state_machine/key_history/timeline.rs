//! The list of a key's retained versions, and the rules that trim it.
//!
//! The row starts with one byte that is 1 if the timeline is truncated, and with the number of
//! entries (1). Each entry starts with a varint of twice its size, plus 1 for a removal. Its version,
//! its time, and its clock minus its time follow, as zigzag varints of the wrapping difference from
//! the previous entry. The row ends with the touches (`touches.rs`).
//!
//! Changing a rule or a constant here needs a new cluster version.

use std::time::Duration;

use kvstore_core::cluster::HistoryPolicy;
use kvstore_core::cluster::history_time::wall_of;
use kvstore_core::command::fields::read_bool;
use kvstore_core::types::Version;
use kvstore_storage::util::coding::{Cursor, put_varint};
use kvstore_storage::util::time::Timestamp;
use smallvec::SmallVec;

use super::touches::{EXTRA_TOUCHES_MAX, TOUCH_BYTES_MAX, Touch};

const ENTRIES_MAX: usize = *HistoryPolicy::VERSIONS.end() as usize;

/// Maximum size of an encoded entry.
pub(super) const ENTRY_BYTES_MAX: usize = 35;

/// Maximum size of an encoded timeline.
pub(super) const TIMELINE_BYTES_MAX: usize = timeline_bytes_max(ENTRIES_MAX);

/// Returns the maximum size of an encoded timeline with this many entries.
pub(super) const fn timeline_bytes_max(entries: usize) -> usize {
    2 + entries * ENTRY_BYTES_MAX + (entries + EXTRA_TOUCHES_MAX) * TOUCH_BYTES_MAX
}

/// A write drops at most this many versions, so its cost is bounded even after a limit was lowered.
pub(super) const DROPPED_MAX: usize = 2;

/// An entry that is further ahead of the shard's clock was copied from a shard with another clock.
const AHEAD_MAX: Duration = Duration::from_mins(1);

/// One retained version of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimelineEntry {
    pub version: Version,
    /// The history time of the change. Those of cluster version 6 need not ascend.
    pub time: Timestamp,
    /// The shard's clock at the change.
    pub clock: Timestamp,
    pub is_removal: bool,
    /// The size of the value and the attribution when they were recorded, which quotas count.
    pub bytes: u32,
}

/// The retained versions of a key. An empty timeline has no row.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Timeline {
    /// The versions in ascending order.
    pub entries: Vec<TimelineEntry>,
    /// True if older versions were trimmed or purged.
    pub is_truncated: bool,
    /// The touches of those versions, oldest first.
    pub touches: Vec<Touch>,
}

impl Timeline {
    pub fn newest(&self) -> Option<&TimelineEntry> {
        self.entries.last()
    }

    /// Returns the version that the key has according to the timeline, or `None` if it is absent.
    pub fn live_version(&self) -> Option<Version> {
        self.newest().filter(|entry| !entry.is_removal).map(|entry| entry.version)
    }

    /// Adds the newest version. Returns the versions whose rows the caller must delete.
    pub fn append(
        &mut self,
        entry: TimelineEntry,
        policy: &HistoryPolicy,
    ) -> SmallVec<Version, DROPPED_MAX> {
        self.entries.push(entry);
        self.drop_oldest(self.excess(policy.versions).min(DROPPED_MAX)).collect()
    }

    /// Estimates the wall time at the shard time `clock`, for a change without an attribution in a
    /// shard without a history clock.
    pub fn wall_time_at(&self, clock: Timestamp) -> Timestamp {
        self.newest().map_or(clock, |it| it.time.saturating_add(clock.saturating_since(it.clock)))
    }

    /// True if [`Self::trim`] would change the timeline.
    pub fn is_trim_due(&self, policy: &HistoryPolicy, clock: Timestamp, wall: Timestamp) -> bool {
        self.obsolete(policy, clock, wall) > 0 || self.entries.iter().any(|it| it.is_ahead(clock))
    }

    /// Applies the limits of `policy` at the shard time `clock` and the leader's time `wall`.
    /// Returns the versions whose rows the caller must delete.
    pub fn trim(
        &mut self,
        policy: &HistoryPolicy,
        clock: Timestamp,
        wall: Timestamp,
    ) -> Vec<Version> {
        // These entries would otherwise not age until the shard's clock has caught up.
        for entry in self.entries.iter_mut().filter(|entry| entry.is_ahead(clock)) {
            entry.clock = clock;
        }
        self.drop_oldest(self.obsolete(policy, clock, wall)).collect()
    }

    pub(super) fn drop_oldest(&mut self, count: usize) -> impl Iterator<Item = Version> {
        self.is_truncated |= count > 0;
        let oldest = self.entries.get(count).map(|entry| entry.version);
        self.touches.retain(|touch| oldest.is_some_and(|oldest| touch.version >= oldest));
        self.entries.drain(..count).map(|entry| entry.version)
    }

    fn excess(&self, versions: u32) -> usize {
        self.entries.len().saturating_sub(versions as usize)
    }

    fn obsolete(&self, policy: &HistoryPolicy, clock: Timestamp, wall: Timestamp) -> usize {
        // Both clocks must agree, so that one wrong clock drops nothing early.
        self.count_surplus(policy.versions, |entry| {
            let time = wall_of(entry.time);
            clock.saturating_since(entry.clock) >= policy.keep()
                && (time > wall || wall.saturating_since(time) >= policy.keep())
        })
    }

    /// Counts the oldest versions that exceed the limit `versions`, or whose successor or removal
    /// `is_old`.
    pub fn count_surplus(&self, versions: u32, is_old: impl Fn(&TimelineEntry) -> bool) -> usize {
        if self.newest().is_some_and(|entry| entry.is_removal && is_old(entry)) {
            return self.entries.len();
        }

        let excess = self.excess(versions);
        let successors = self.entries.iter().skip(excess + 1);
        excess + successors.take_while(|entry| is_old(entry)).count()
    }

    /// Encodes the row.
    ///
    /// # Panics
    ///
    /// If the timeline has more entries than any policy allows.
    pub fn encode(&self) -> Vec<u8> {
        let mut row = Vec::with_capacity(ENTRY_BYTES_MAX + 10 * self.entries.len());
        row.push(self.is_truncated.into());
        row.push(u8::try_from(self.entries.len()).expect("an append enforces the limit"));

        let mut previous = [0_u64; 3];
        for entry in &self.entries {
            let time = entry.time.as_millis();
            let fields = [entry.version.0, time, entry.clock.as_millis().wrapping_sub(time)];

            put_varint(&mut row, (u64::from(entry.bytes) << 1) | u64::from(entry.is_removal));
            for (field, previous) in fields.into_iter().zip(previous) {
                let delta = field.wrapping_sub(previous);
                put_varint(&mut row, (delta << 1) ^ (delta >> 63).wrapping_neg());
            }
            previous = fields;
        }

        self.put_touches(&mut row);
        row
    }

    /// Decodes a row. Returns `None` if it is malformed.
    pub fn decode(row: &[u8]) -> Option<Self> {
        let mut cursor = Cursor::new(row);
        let is_truncated = read_bool(&mut cursor)?;
        let count = usize::from(cursor.u8()?);
        if !(1..=ENTRIES_MAX).contains(&count) {
            return None;
        }

        // Most callers append an entry.
        let mut entries = Vec::with_capacity(count + 1);
        let mut fields = [0_u64; 3];
        for _ in 0..count {
            let header = cursor.varint()?;
            for field in &mut fields {
                let zigzag = cursor.varint()?;
                *field = field.wrapping_add((zigzag >> 1) ^ (zigzag & 1).wrapping_neg());
            }

            let [version, time, offset] = fields;
            entries.push(TimelineEntry {
                version: Version(version),
                time: Timestamp::from_millis(time),
                clock: Timestamp::from_millis(time.wrapping_add(offset)),
                is_removal: header & 1 == 1,
                bytes: (header >> 1).try_into().ok()?,
            });
        }

        let mut timeline = Self { entries, is_truncated, touches: Vec::new() };
        timeline.read_touches(&mut cursor).map(|()| timeline)
    }
}

impl TimelineEntry {
    fn is_ahead(&self, clock: Timestamp) -> bool {
        self.clock.saturating_since(clock) > AHEAD_MAX
    }
}
