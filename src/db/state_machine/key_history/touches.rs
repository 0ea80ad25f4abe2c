//! The touches in a timeline. A touch changes a version's lifetime without creating another version.
//!
//! From cluster version 7, they follow the timeline's entries. Each has the position of its entry (1),
//! its history time, and its TTL or 0 (varints).

use kvstore_core::command::TtlSeconds;
use kvstore_core::types::Version;
use kvstore_storage::util::coding::{Cursor, put_varint};
use kvstore_storage::util::time::Timestamp;

use super::timeline::Timeline;

/// The number of touches that a timeline keeps, in addition to one for each version. Changing it needs
/// a new cluster version.
pub(super) const EXTRA_TOUCHES_MAX: usize = 8;

/// Maximum size of an encoded touch.
pub(super) const TOUCH_BYTES_MAX: usize = 16;

/// One change of a version's lifetime, which also detaches the version from its lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Touch {
    pub version: Version,
    /// The history time.
    pub time: Timestamp,
    /// `None` if the value became permanent.
    pub ttl: Option<TtlSeconds>,
}

impl Timeline {
    /// Adds a touch of the newest version. Returns false if that changes nothing, as for the repeated
    /// touches of a sliding expiry.
    pub fn touch(&mut self, touch: Touch) -> bool {
        let last = self.touches.last().map(|last| (last.version, last.ttl));
        if self.live_version() != Some(touch.version) || last == Some((touch.version, touch.ttl)) {
            return false;
        }
        self.touches.push(touch);

        // The two oldest touches of one version become one with the longer lifetime, so that a
        // rollback never expires a key earlier than it would have.
        let is_repeat = |at: &usize| self.touches[*at - 1].version == self.touches[*at].version;
        let mut repeats = (1..self.touches.len()).filter(is_repeat);
        if let Some(oldest) = repeats.next()
            && repeats.count() >= EXTRA_TOUCHES_MAX
        {
            let later = self.touches.remove(oldest);
            let earlier = &mut self.touches[oldest - 1];
            earlier.ttl = earlier.ttl.zip(later.ttl).map(|(left, right)| left.max(right));
        }
        true
    }

    /// Returns the last touch of `version` up to the history time `cut`.
    pub fn touch_at(&self, version: Version, cut: Timestamp) -> Option<Touch> {
        self.touches.iter().rfind(|it| it.version == version && it.time <= cut).copied()
    }

    pub(super) fn put_touches(&self, row: &mut Vec<u8>) {
        for touch in &self.touches {
            // The decoder does not require ascending versions, so a binary search could attach the
            // touch to another version.
            let position = self.entries.iter().rposition(|entry| entry.version == touch.version);
            let Some(position) = position else { continue };

            row.push(u8::try_from(position).expect("a timeline is short"));
            put_varint(row, touch.time.as_millis());
            put_varint(row, touch.ttl.map_or(0, |ttl| ttl.get().into()));
        }
    }

    /// Reads the rest of the row. Returns `None` if it is malformed.
    pub(super) fn read_touches(&mut self, cursor: &mut Cursor<'_>) -> Option<()> {
        while !cursor.is_empty() && self.touches.len() < self.entries.len() + EXTRA_TOUCHES_MAX {
            self.touches.push(Touch {
                version: self.entries.get(usize::from(cursor.u8()?))?.version,
                time: Timestamp::from_millis(cursor.varint()?),
                ttl: TtlSeconds::new(cursor.varint()?.try_into().ok()?),
            });
        }
        cursor.is_empty().then_some(())
    }
}
