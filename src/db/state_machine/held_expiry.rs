//! Makes each expiry appear in exactly one change log during a resharding.
//!
//! A copied key exists in two shards with different clocks, so both could log its expiry, or neither.
//! The coordinator marks their change logs as **continuous**, and then only an
//! open shard expires keys:
//!
//! * The clock of a closed source or a receiving target is **held** just before the first key that
//!   is due, as it is by a backlog of expiries. Such a shard writes nothing to its change log.
//! * The copier forwards the source's expiries as deletions, which lets the target's clock advance.
//! * The step that opens a shard expires the keys that are due, with ordinary events.
//!
//! Leases need no such rule, because only commands remove their keys, and only an open shard accepts
//! those commands.

use kvstore_core::error::Result;
use kvstore_storage::engine::{Direction, KeyRange};
use kvstore_storage::util::time::Timestamp;

use super::change_log::{after, change_key, expiry_key, key_of, malformed, time_of};
use super::events::expired_keys;
use super::record::{EXPIRIES_END, EXPIRY, HISTORY, RowKey, document_key};
use super::{ChangeLogBounds, CommandBatch, ShardHeader};
use crate::injected_bugs::{self, Bug};

/// Maximum number of stale expiry index rows that one step of a held clock removes. This exceeds the
/// rows in a part of a copy, so no backlog builds up. Changing it needs a new cluster version.
const STALE_ROWS_MAX: usize = 16_000;

/// If `key` and `value` are a change log row, returns the row keys of the documents that it expires.
pub(crate) fn expired_rows<'a>(
    key: &[u8],
    value: &'a [u8],
) -> impl Iterator<Item = RowKey> + use<'a> {
    let is_change = key.starts_with(&HISTORY) && key.len() == change_key(0).len();
    let row = if is_change && !injected_bugs::is(Bug::UnforwardedExpiry) { value } else { &[] };
    expired_keys(row).map(|key| document_key(key.as_bytes()))
}

impl ShardHeader {
    /// True if no key may expire until the shard opens.
    pub(crate) fn holds_expiry(&self) -> bool {
        let is_exempt = self.closed_by().is_some() && injected_bugs::is(Bug::ExpiryInClosedSource);
        !self.is_open() && self.has_continuous_log() && !is_exempt
    }

    pub(super) fn has_continuous_log(&self) -> bool {
        self.history.is_some_and(|log| log.is_continuous)
    }
}

impl CommandBatch<'_> {
    /// Marks the change log as continuous. A target that has no rows yet also starts its change log.
    pub(super) fn continue_change_log(&mut self) {
        if self.head.has_continuous_log() {
            return;
        }

        match self.head.copying().and_then(|copying| copying.parts) {
            Some(0) => {
                let log = self.head.history.get_or_insert_with(ChangeLogBounds::new);
                log.is_whole = true;
                log.has_touches = true;
                log.is_continuous = true;
                // The marker gives the target's first position a checksum.
                self.write_resync_marker();
            }
            // Some of the received keys may have expired already.
            Some(_) => {}
            None => {
                if let Some(log) = &mut self.head.history {
                    log.is_continuous = log.is_whole;
                }
            }
        }
    }

    /// Returns the expiry time for a copied document. A document that arrives too late must still be
    /// live, because its source may close before expiring it.
    pub(super) fn held_expiry(&self, expires_at: Timestamp) -> Timestamp {
        if self.head.holds_expiry() && !injected_bugs::is(Bug::ExpiryInReceivingTarget) {
            expires_at.max(after(self.clock))
        } else {
            expires_at
        }
    }

    /// Advances the clock of a receiving target towards `time`.
    pub(super) fn align_clock(&mut self, time: Timestamp) -> Result<()> {
        if self.head.holds_expiry() && !injected_bugs::is(Bug::ExpiryInReceivingTarget) {
            return self.advance_to(time);
        }
        self.skip_to(time);
        Ok(())
    }

    /// Returns the latest time up to `upto` at which no key has expired, and removes the stale expiry
    /// index rows until then.
    pub(super) fn hold_clock(&mut self, upto: Timestamp) -> Result<Timestamp> {
        let Some(log) = self.head.history else { return Ok(upto) };

        // The rows that this entry has written or loaded are left to the next entry.
        let pending = self.writing.expiring.keys().next().and_then(|row| time_of(row));
        let pending = pending.unwrap_or(Timestamp::NEVER);
        let (stale_rows, live) = self.scan_stale_expiries(log.due, pending.min(after(upto)))?;
        let due = live.min(pending);

        if stale_rows > 0 {
            self.batch.delete_range(&EXPIRY, &expiry_key(due.min(after(upto)), &[]));
        }
        self.writing.unread = self.writing.unread.max(due);
        if let Some(log) = &mut self.head.history {
            log.due = due;
        }

        let before_due = Timestamp::from_millis(due.as_millis().saturating_sub(1));
        Ok(before_due.min(upto).max(self.clock))
    }

    /// Scans the engine's expiry index from `start`, until `end` or a live key. Returns the number
    /// of stale rows, and the time of the next row.
    fn scan_stale_expiries(&self, start: Timestamp, end: Timestamp) -> Result<(usize, Timestamp)> {
        if self.forgets {
            return Ok((0, Timestamp::NEVER));
        }

        let start = expiry_key(start, &[]);
        let range = KeyRange::new(&start, Some(&EXPIRIES_END));
        let mut rows = self.engine.scan(range, Direction::Forward)?;

        let mut last = None;
        let mut count = 0;
        while let Some(row) = rows.next()? {
            let time = time_of(row.key).ok_or_else(malformed)?;
            if time >= end || (count >= STALE_ROWS_MAX && last != Some(time)) {
                return Ok((count, time));
            }

            let key = key_of(row.key).ok_or_else(malformed)?;
            if self.version_and_expiry(&key)?.is_some_and(|(_, at)| at == Some(time)) {
                return Ok((count, time));
            }
            last = Some(time);
            count += 1;
        }
        Ok((count, Timestamp::NEVER))
    }
}
