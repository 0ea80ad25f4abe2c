//! Maintains a shard's change log. The leader starts the change log, backfills the expiry index
//! with existing keys that have a TTL, and trims old changes. Every step goes through the Raft log,
//! so that the replicas stay identical.

use std::time::Duration;

use kvstore_core::command::{Change, ChangeLogUpdate, Command, EntryRules};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::Key;
use kvstore_storage::engine::{Direction, KeyRange, StorageEngine};
use kvstore_storage::util::caching::without_caching;
use kvstore_storage::util::time::Timestamp;

use super::{Shard, key_text};
use crate::raft::Replica;
use crate::raft::blocking::offload;
use crate::state_machine::ChangeLogBounds;
use crate::state_machine::record::{DOCUMENTS_END, document_key};

/// Maximum number of existing keys that one command adds to the expiry index.
const KEYS_MAX: usize = 1_000;

/// Maximum number of documents that are scanned to build one command that adds existing keys to the
/// expiry index.
const DOCUMENTS_MAX: usize = 20_000;

/// The change log may exceed its limits by 1/SLACK, so that it is trimmed in batches.
const SLACK: u32 = 8;

/// While disk space is low, the size limit is divided by this number.
const LOW_SPACE_DIVISOR: u64 = 8;

/// For a feed that has not copied its changes yet, the change log may grow to this multiple of its size.
const PINNED_FACTOR: u64 = 4;

/// In etcd mode, compacted changes are retained this long, because native watchers and continuous
/// backup may not have read them yet.
const COMPACTED_KEPT: Duration = Duration::from_mins(10);

/// The retention limits of a shard's change log.
#[derive(Debug, Clone, Copy)]
pub struct ChangeLogLimits {
    /// How long changes are retained. If this is zero, the shard does not start a change log.
    pub time: Duration,
    /// Maximum total size of the retained changes.
    pub bytes: u64,
}

impl Shard {
    /// Starts, backfills or trims the change log as needed, if this node leads the shard.
    /// `first_needed` yields the first change that a feed still needs, and runs only before a trim.
    ///
    /// # Errors
    ///
    /// Read and write errors. The next call retries.
    pub async fn keep_history(
        &self,
        limits: ChangeLogLimits,
        first_needed: impl Future<Output = Option<u64>>,
    ) -> Result<()> {
        let replica = self.route.local_replica().filter(|replica| replica.is_leader());
        let Some(replica) = replica else { return Ok(()) };
        match replica.state().history() {
            None if limits.time.is_zero() => Ok(()),
            None => {
                self.change_history(ChangeLogUpdate::default()).await?;
                self.backfill_expiry_index(&replica).await
            }
            Some(marks) if marks.is_etcd() => self.trim_revisions(&replica, &marks, limits).await,
            Some(marks) if !marks.is_whole => self.backfill_expiry_index(&replica).await,
            Some(marks)
                if !marks.has_touches && replica.state().rules() >= EntryRules::Version4 =>
            {
                self.change_history(ChangeLogUpdate::default()).await
            }
            Some(marks) => self.trim(&replica, &marks, limits, first_needed).await,
        }
    }

    async fn trim(
        &self,
        replica: &Replica,
        bounds: &ChangeLogBounds,
        limits: ChangeLogLimits,
        first_needed: impl Future<Output = Option<u64>>,
    ) -> Result<()> {
        let is_low = replica.must_shorten_change_log();
        let cut = |limits| {
            let cut = if is_low { cut_for_low_space } else { cut };
            replica.state().with_engine(|engine| cut(engine, bounds, replica.now(), limits))
        };
        let Some(mut from) = cut(limits)? else { return Ok(()) };

        if !is_low && let Some(needed) = first_needed.await.filter(|needed| *needed < from) {
            let bytes = limits.bytes.saturating_mul(PINNED_FACTOR);
            let oversized = cut(ChangeLogLimits { time: Duration::from_hours(24 * 365), bytes })?;
            from = needed.max(oversized.unwrap_or(0));
        }

        if from > bounds.first {
            let step = ChangeLogUpdate { from, is_whole: true, ..ChangeLogUpdate::default() };
            self.change_history(step).await?;
        }
        Ok(())
    }

    /// Trims the history of etcd mode. Each command does a bounded part of the work.
    async fn trim_revisions(
        &self,
        replica: &Replica,
        bounds: &ChangeLogBounds,
        limits: ChangeLogLimits,
    ) -> Result<()> {
        let is_low = replica.lacks_disk_space();
        let cut = |limits| {
            let cut = if is_low { cut_for_low_space } else { cut };
            replica.state().with_engine(|engine| cut(engine, bounds, replica.now(), limits))
        };

        let mut from = cut(limits)?;
        if bounds.compacted() > Some(bounds.first) {
            let time = if is_low { Duration::ZERO } else { COMPACTED_KEPT };
            from = from.max(cut(ChangeLogLimits { time, ..limits })?.min(bounds.compacted()));
        }
        let Some(from) = from else { return Ok(()) };

        let mut first = bounds.first;
        while first < from {
            self.change_history(ChangeLogUpdate { from, ..ChangeLogUpdate::default() }).await?;

            // A replica that has lost its leadership may not see the progress.
            match replica.state().history() {
                Some(trimmed) if trimmed.first > first => first = trimmed.first,
                _ => break,
            }
        }
        Ok(())
    }

    async fn change_history(&self, step: ChangeLogUpdate) -> Result<()> {
        let command = Command::from(Change::History(step));
        self.propose_command(command)?.await.map(drop)
    }

    /// Adds all existing keys with a TTL to the expiry index, so that their expiry produces events.
    async fn backfill_expiry_index(&self, replica: &Replica) -> Result<()> {
        // A deposed leader may not have applied the entry that began the change log yet, and its
        // scan would miss keys written before that entry. The new leader does the scan instead.
        if replica.state().history().is_none() {
            return Ok(());
        }
        let mut start = document_key(&[]).to_vec();
        loop {
            let engine = replica.state().engine();
            let from = std::mem::take(&mut start);
            let found = offload(move || without_caching(|| expiring_keys(&*engine, &from))).await;
            let (expiring, next) =
                found.map_err(|error| Error::new(Reason::Internal, error.to_string()))??;
            let is_whole = next.is_none();
            if is_whole || !expiring.is_empty() {
                self.change_history(ChangeLogUpdate { from: 0, expiring, is_whole }).await?;
            }
            match next {
                Some(next) => start = next,
                None => return Ok(()),
            }
        }
    }
}

/// Returns the sequence number of the oldest change to retain, or `None` if the change log does not
/// need trimming yet. The newest change outside the limits is retained too, because a resume token
/// is verified against the change that precedes its position (`router/watch/position.rs`).
fn cut(
    engine: &dyn StorageEngine,
    marks: &ChangeLogBounds,
    now: Timestamp,
    limits: ChangeLogLimits,
) -> Result<Option<u64>> {
    let before = |age: Duration| {
        let age = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        Timestamp::from_millis(now.as_millis().saturating_sub(age))
    };
    let (time, bytes) = (limits.time, limits.bytes);
    let loose = (before(time + time / SLACK), bytes + bytes / u64::from(SLACK));
    let second = marks.first + 1;
    if second >= marks.next || marks.keeps(engine, second, loose.0, loose.1)? {
        return Ok(None);
    }
    without_caching(|| marks.cut(engine, before(time), bytes)).map(|within| Some(within - 1))
}

/// As [`cut`], with a lower size limit. The change outside the limits is not retained if it exceeds
/// even the normal size limit, unless it is the last change.
fn cut_for_low_space(
    engine: &dyn StorageEngine,
    marks: &ChangeLogBounds,
    now: Timestamp,
    limits: ChangeLogLimits,
) -> Result<Option<u64>> {
    let lowered = ChangeLogLimits { bytes: limits.bytes / LOW_SPACE_DIVISOR, ..limits };
    let from = cut(engine, marks, now, lowered)?;

    let oldest = from.unwrap_or(marks.first);
    let is_oversized = oldest + 1 < marks.next
        && !marks.keeps(engine, oldest, Timestamp::BEGINNING, limits.bytes)?;
    Ok(if is_oversized { Some(oldest + 1) } else { from })
}

/// Scans the engine from the row key `start`. Returns the keys that have a TTL, and the row key at
/// which the next scan should resume.
fn expiring_keys(engine: &dyn StorageEngine, start: &[u8]) -> Result<(Vec<Key>, Option<Vec<u8>>)> {
    let mut rows = engine.scan(KeyRange::new(start, Some(&DOCUMENTS_END)), Direction::Forward)?;
    let mut expiring = Vec::new();
    for _ in 0..DOCUMENTS_MAX {
        let Some(row) = rows.next()? else { return Ok((expiring, None)) };
        if expiring.len() == KEYS_MAX {
            return Ok((expiring, Some(row.key.to_vec())));
        }
        if row.expires_at.is_some() {
            expiring.extend(row.key.get(1..).and_then(key_text));
        }
    }
    let next = rows.next()?.map(|row| row.key.to_vec());
    Ok((expiring, next))
}
