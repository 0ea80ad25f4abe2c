//! A shard's history clock: the hybrid logical clock (HLC) that dates its versions from cluster
//! version 7. `src/core/cluster/history_time.rs` defines the times.
//!
//! Each write raises the clock to the wall time of the node that received it, and takes the result as
//! its time. A cross-shard transaction takes the latest clock of its shards, and raises all of them
//! before it unlocks a key. No change is therefore dated before one that it read or replaced.
//!
//! Unlike a textbook HLC, the clock has no logical counter. Changes may share a millisecond, because
//! reads cut the history only between milliseconds.
//!
//! The row has the time, and then each offset that exists (8 bytes each, little-endian).

use kvstore_core::cluster::history_time::{epoch_of, in_epoch, wall_of};
use kvstore_core::error::Result;
use kvstore_storage::engine::Reader;
use kvstore_storage::util::coding::Cursor;
use kvstore_storage::util::time::Timestamp;

use super::rows::{CLOCK, malformed};
use crate::injected_bugs::{self, Bug};
use crate::state_machine::CommandBatch;

/// The state of a history clock.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct HistoryClock {
    /// No version of the shard has a later history time.
    pub(crate) time: Timestamp,
    /// The last reported wall time minus the shard's clock at that report, in milliseconds.
    offset_ms: Option<i64>,
    /// The first offset in the epoch of `time`.
    first_offset_ms: Option<i64>,
}

impl HistoryClock {
    /// Reads the clock. Returns `None` if the shard dates its versions on arrival.
    pub(in crate::state_machine) fn read(engine: &dyn Reader) -> Result<Option<Self>> {
        engine.get(&CLOCK)?.map(|row| Self::decode(&row.value).ok_or_else(malformed)).transpose()
    }

    fn decode(row: &[u8]) -> Option<Self> {
        let mut cursor = Cursor::new(row);
        let time = Timestamp::from_millis(cursor.u64()?);
        let mut offset =
            || if cursor.is_empty() { Some(None) } else { Some(Some(cursor.u64()?.cast_signed())) };

        let clock = Self { time, offset_ms: offset()?, first_offset_ms: offset()? };
        cursor.is_empty().then_some(clock)
    }

    pub(in crate::state_machine) fn encode(self) -> Vec<u8> {
        debug_assert!(self.offset_ms.is_some() || self.first_offset_ms.is_none());
        let offsets = self.offset_ms.into_iter().chain(self.first_offset_ms);
        let numbers = std::iter::once(self.time.as_millis()).chain(offsets.map(i64::cast_unsigned));
        numbers.flat_map(u64::to_le_bytes).collect()
    }

    /// Estimates the wall time at the shard time `at`, if a wall time was ever reported.
    pub(crate) fn wall_time_at(self, at: Timestamp) -> Option<Timestamp> {
        Some(Timestamp::from_millis(at.as_millis().saturating_add_signed(self.offset_ms?)))
    }

    /// Returns how far the wall clock has jumped ahead of the shard's clock in the current epoch.
    pub(crate) fn forward_jump_ms(self) -> i64 {
        self.offset_ms
            .zip(self.first_offset_ms)
            .map_or(0, |(last, first)| last.saturating_sub(first))
    }

    fn raise(&mut self, time: Timestamp) {
        if epoch_of(time) > epoch_of(self.time) {
            self.first_offset_ms = None;
        }
        self.time = self.time.max(time);
    }
}

impl CommandBatch<'_> {
    /// Advances the clock with the time of an attribution: a wall time, or another shard's history time.
    pub(in crate::state_machine) fn observe_time(&mut self, time: Timestamp) {
        if epoch_of(time) > 0 {
            self.raise_history_clock(time);
        } else if let Some(epoch) = self.history_epoch() {
            self.report_history_time(in_epoch(epoch, time));
        }
    }

    /// Advances the clock to `time`, which corresponds to the current entry's timestamp.
    pub(super) fn report_history_time(&mut self, time: Timestamp) {
        self.raise_history_clock(time);
        let Some(clock) = &mut self.head.history_clock else { return };

        let offset_ms = wall_of(time).as_millis().wrapping_sub(self.now.as_millis()).cast_signed();
        clock.offset_ms = Some(offset_ms);
        clock.first_offset_ms.get_or_insert(offset_ms);
    }

    /// Raises the clock to `time`. A version of cluster version 6 has no history time, and no effect.
    pub(in crate::state_machine) fn raise_history_clock(&mut self, time: Timestamp) {
        if epoch_of(time) > 0 && !self.is_etcd() {
            self.head.history_clock.get_or_insert_default().raise(time);
        }
    }

    /// Returns the history time of the current command, or `None` if versions are dated on arrival.
    pub(in crate::state_machine) fn command_time(&mut self) -> Option<Timestamp> {
        let arrival = self.history_work.attribution.as_ref().map(|it| it.fields().time);
        match (arrival, self.history_epoch()) {
            (Some(time), Some(epoch)) if injected_bugs::is(Bug::DatedOnArrival) => {
                Some(in_epoch(epoch, wall_of(time)))
            }
            (Some(_), Some(_)) => self.head.history_clock.map(|clock| clock.time),
            // The participants need their transaction's time, even if this shard has no policy yet.
            (Some(time), None) => Some(time).filter(|time| epoch_of(*time) > 0),
            (None, _) => self.estimated_time(self.now),
        }
    }

    /// Returns the history time of a change that no node has dated, such as an expiry at the shard
    /// time `at`.
    pub(super) fn estimated_time(&mut self, at: Timestamp) -> Option<Timestamp> {
        let epoch = self.history_epoch()?;
        let wall = self.head.history_clock.and_then(|clock| clock.wall_time_at(at));
        self.raise_history_clock(in_epoch(epoch, wall.unwrap_or(Timestamp::BEGINNING)));
        self.head.history_clock.map(|clock| clock.time)
    }

    /// Returns the latest epoch that the shard knows, if it has a policy and uses its clock.
    fn history_epoch(&self) -> Option<u64> {
        let catalog = self.head.key_history.as_ref().filter(|it| !it.policies.is_empty())?;
        let published = catalog.times.current_epoch().map(|epoch| epoch.number);
        published.max(self.head.history_clock.map(|clock| epoch_of(clock.time)))
    }
}
