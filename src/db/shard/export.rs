//! Exports what has changed in a shard's view since an earlier view, for continuous backup.
//!
//! The change log identifies the changed keys, and the view supplies their rows. Locked keys are
//! exported too, because a committed cross-shard transaction is logged only when it is finished.
//!
//! A page consists of rows in the following encoding, which is also that of the segments in a backup
//! target. Numbers are varints, and tags are never renumbered.
//!
//! | Row | Fields |
//! |---|---|
//! | `1` shard | the id of the shard that the following rows belong to; only in segments |
//! | `2` document | key (slice), expiry time in milliseconds (0 for none), the document's row (slice) |
//! | `3` absent | key (slice) |
//! | `4` lease | id, TTL in seconds, owner (slice) |
//! | `5` history policies | the catalog's row (slice) |
//! | `6` timeline | policy id, key (slice), the flag `drops_comment` (1), the timeline's row (slice, empty if the key has no history) |
//! | `7` version | policy id, key (slice), version, the version's row (slice) |

mod key_history;

use std::collections::HashSet;

use bytes::Bytes;
use kvstore_core::cluster::ChangePosition;
use kvstore_core::command::fields::read_bool;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::LeaseId;
use kvstore_storage::engine::KeyRange;
use kvstore_storage::util::caching::without_caching;
use kvstore_storage::util::coding::{Cursor, put_slice, put_varint};
use kvstore_storage::util::time::Timestamp;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use self::key_history::HistoryExport;
pub use self::key_history::{HistoryMark, HistoryRequest, UnfinishedVersions};
use crate::injected_bugs::{self, Bug};
use crate::raft::state::views::View;
use crate::state_machine::leases::rows::scan_leases;
use crate::state_machine::locks::{ResolvedIntent, visit_locks};
use crate::state_machine::record::{document_key, document_row};
use crate::state_machine::{
    ChangeLogBounds, changed_keys, is_resync_marker, last_version, read_changes,
};
use crate::test_mode::is_unit_test;

/// A page ends once it has this many bytes. One document may exceed the limit.
pub fn page_bytes() -> usize {
    if is_unit_test() { 1 << 10 } else { 1 << 20 }
}

/// The cause of a discontinuity if the log has another change at the requested position. Peers
/// compare this text, so it must not change.
pub const ROLLED_BACK: &str = "a shard's change log was rolled back";

/// The cause of a discontinuity at a resync marker.
pub const UNLOGGED: &str =
    "a shard's change log records a restore, or a change that was too large to log";

const SHARD: u8 = 1;
const DOCUMENT: u8 = 2;
const ABSENT: u8 = 3;
const LEASE: u8 = 4;
const POLICIES: u8 = 5;
const TIMELINE: u8 = 6;
const VERSION: u8 = 7;

/// The end of a change log. The checksum detects a log that was rolled back and has grown again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPosition {
    /// The sequence number of the next change.
    pub next: u64,
    /// The CRC-32C of the change `next - 1`, or 0 if that change does not exist.
    pub checksum: u32,
}

impl From<ChangePosition> for LogPosition {
    fn from(ChangePosition { next, checksum }: ChangePosition) -> Self {
        Self { next, checksum }
    }
}

/// The state of a shard in a view, apart from its rows. Restore points store it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ShardSummary {
    pub position: LogPosition,
    /// The shard's clock, against which expiry times are evaluated.
    pub now_ms: u64,
    pub last_version: u64,
    /// A hash of the ids, TTLs and owners of the shard's leases.
    pub lease_hash: u64,
    /// `None` if the shard has never had a history policy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_history: Option<HistoryMark>,
}

/// Selects a page of an export.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExportRequest {
    /// The shard's summary, without rows.
    Summary,
    /// The keys that were changed after this position.
    Since(LogPosition),
    /// Resumes `Since` at the change `number`, after `skip` of its events.
    Changes { number: u64, skip: usize },
    /// The locked keys from `start` on.
    Locks { start: String },
    /// The leases from the id `start` on.
    Leases { start: u64 },
    /// These keys, which were changed in an earlier layout.
    Keys(Vec<String>),
    /// The catalog of history policies.
    Policies,
    /// Another request, and the history of its keys.
    WithHistory(Box<HistoryRequest>),
}

/// What follows a page.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExportOutcome {
    Summary(ShardSummary),
    More(ExportRequest),
    Done,
    /// The change log does not identify all changed keys, for this reason.
    Discontinuity(String),
}

/// A page of an export.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExportPage {
    pub rows: Bytes,
    pub outcome: ExportOutcome,
}

/// A row of a page or segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExportedRow<'a> {
    Shard(u32),
    Document {
        key: &'a str,
        expires_ms: u64,
        row: &'a [u8],
    },
    Absent {
        key: &'a str,
    },
    Lease {
        id: u64,
        ttl: u32,
        owner: &'a str,
    },
    Policies(&'a [u8]),
    /// With `drops_comment`, the oldest version has no comment, although an earlier export of that
    /// version may have one from before a purge.
    Timeline {
        id: u64,
        key: &'a str,
        drops_comment: bool,
        row: &'a [u8],
    },
    Version {
        id: u64,
        key: &'a str,
        version: u64,
        row: &'a [u8],
    },
}

/// The page that is being filled.
#[derive(Default)]
struct PageWriter {
    rows: Vec<u8>,
    history: Option<HistoryExport>,
}

impl<'a> ExportedRow<'a> {
    pub fn put(self, rows: &mut Vec<u8>) {
        match self {
            Self::Shard(shard) => {
                rows.push(SHARD);
                put_varint(rows, shard.into());
            }
            Self::Document { key, expires_ms, row } => {
                rows.push(DOCUMENT);
                put_slice(rows, key.as_bytes());
                put_varint(rows, expires_ms);
                put_slice(rows, row);
            }
            Self::Absent { key } => {
                rows.push(ABSENT);
                put_slice(rows, key.as_bytes());
            }
            Self::Lease { id, ttl, owner } => {
                rows.push(LEASE);
                put_varint(rows, id);
                put_varint(rows, ttl.into());
                put_slice(rows, owner.as_bytes());
            }
            Self::Policies(row) => {
                rows.push(POLICIES);
                put_slice(rows, row);
            }
            Self::Timeline { id, key, drops_comment, row } => {
                rows.push(TIMELINE);
                put_varint(rows, id);
                put_slice(rows, key.as_bytes());
                rows.push(drops_comment.into());
                put_slice(rows, row);
            }
            Self::Version { id, key, version, row } => {
                rows.push(VERSION);
                put_varint(rows, id);
                put_slice(rows, key.as_bytes());
                put_varint(rows, version);
                put_slice(rows, row);
            }
        }
    }

    /// Decodes the next row. Returns `None` if it is malformed.
    pub fn read(cursor: &mut Cursor<'a>) -> Option<Self> {
        let text = |cursor: &mut Cursor<'a>| std::str::from_utf8(cursor.slice()?).ok();
        Some(match cursor.u8()? {
            SHARD => Self::Shard(cursor.varint()?.try_into().ok()?),
            DOCUMENT => Self::Document {
                key: text(cursor)?,
                expires_ms: cursor.varint()?,
                row: cursor.slice()?,
            },
            ABSENT => Self::Absent { key: text(cursor)? },
            LEASE => Self::Lease {
                id: cursor.varint()?,
                ttl: cursor.varint()?.try_into().ok()?,
                owner: text(cursor)?,
            },
            POLICIES => Self::Policies(cursor.slice()?),
            TIMELINE => Self::Timeline {
                id: cursor.varint()?,
                key: text(cursor)?,
                drops_comment: read_bool(cursor)?,
                row: cursor.slice()?,
            },
            VERSION => Self::Version {
                id: cursor.varint()?,
                key: text(cursor)?,
                version: cursor.varint()?,
                row: cursor.slice()?,
            },
            _ => return None,
        })
    }
}

/// Reads one page from `view`, whose write intents must be resolved. Blocks on disk reads.
///
/// # Errors
///
/// Engine read errors. FAILED_PRECONDITION if the shard has no usable change log.
pub(crate) fn export(view: &View, request: &ExportRequest) -> Result<ExportPage> {
    let mut page = PageWriter::default();
    let outcome = fill(view, request, &mut page)?;
    Ok(ExportPage { rows: page.rows.into(), outcome })
}

fn fill(view: &View, request: &ExportRequest, page: &mut PageWriter) -> Result<ExportOutcome> {
    Ok(match request {
        ExportRequest::Summary => ExportOutcome::Summary(summary(view)?),
        ExportRequest::Since(position) => match position_at(view, position.next)? {
            Some(own) if own == *position => export_changes(view, position.next, 0, page)?,
            Some(own) if own.checksum != 0 && position.checksum != 0 => {
                ExportOutcome::Discontinuity(ROLLED_BACK.to_owned())
            }
            _ => discontinuity("was trimmed or rolled back"),
        },
        ExportRequest::Changes { number, skip } => export_changes(view, *number, *skip, page)?,
        ExportRequest::Locks { start } => export_locks(view, start, page)?,
        ExportRequest::Leases { start } => export_leases(view, *start, &mut page.rows)?,
        ExportRequest::Keys(keys) => export_keys(view, keys, page)?,
        ExportRequest::Policies => key_history::export_policies(view, &mut page.rows)?,
        ExportRequest::WithHistory(request) => request.fill(view, page)?,
    })
}

fn summary(view: &View) -> Result<ShardSummary> {
    let reader = view.reader();
    let bounds = ChangeLogBounds::read(reader)?.filter(|bounds| bounds.has_touches);
    let bounds = bounds.ok_or_else(|| {
        let message = "a shard has no change log yet; check that kvstore.watch.history-time is above 0 on every node";
        Error::new(Reason::FailedPrecondition, message)
    })?;
    let position = position_at(view, bounds.next)?;

    let mut hash = Xxh3::new();
    let mut row = Vec::new();
    scan_leases(reader, LeaseId::MIN, |id, lease| {
        row.clear();
        ExportedRow::Lease { id: id.get(), ttl: lease.ttl.get(), owner: &lease.owner }
            .put(&mut row);
        hash.update(&row);
        true
    })?;

    Ok(ShardSummary {
        position: position.unwrap_or(LogPosition { next: bounds.next, checksum: 0 }),
        now_ms: view.now().max(reader.clock()).as_millis(),
        last_version: last_version(reader)?.0,
        lease_hash: hash.digest(),
        key_history: HistoryMark::read(reader)?,
    })
}

/// Returns the position before the change `next`, unless the log lacks the changes from there on.
fn position_at(view: &View, next: u64) -> Result<Option<LogPosition>> {
    let before = read_changes(view.reader(), next.saturating_sub(1), 1)?;
    if let Some(changes) = before {
        let checksum = changes.rows.first().map(|row| crc32c::crc32c(row));
        return Ok(checksum.map(|checksum| LogPosition { next, checksum }));
    }

    // The log begins at `next`, either because it is new or because release 0.2.0 has emptied it.
    let is_first = read_changes(view.reader(), next, 0)?.is_some();
    Ok(is_first.then_some(LogPosition { next, checksum: 0 }))
}

fn export_changes(
    view: &View,
    from: u64,
    mut skip: usize,
    page: &mut PageWriter,
) -> Result<ExportOutcome> {
    let Some(changes) = without_caching(|| read_changes(view.reader(), from, page_bytes()))? else {
        return Ok(discontinuity("was trimmed or rolled back"));
    };

    let mut exported = HashSet::new();
    let mut log_bytes = 0;
    for (number, change) in (from..).zip(&changes.rows) {
        let Some(keys) = logged_keys(change)? else {
            return Ok(ExportOutcome::Discontinuity(UNLOGGED.to_owned()));
        };

        for (index, key) in keys.into_iter().enumerate().skip(skip) {
            if page.rows.len() >= page_bytes() {
                return Ok(ExportOutcome::More(ExportRequest::Changes { number, skip: index }));
            }
            if exported.insert(key) {
                export_key(view, key, page)?;
            }
        }
        skip = 0;
        log_bytes += change.len();
    }

    if log_bytes >= page_bytes() {
        let number = from + changes.rows.len() as u64;
        return Ok(ExportOutcome::More(ExportRequest::Changes { number, skip: 0 }));
    }
    if injected_bugs::is(Bug::UnexportedLocks) {
        return Ok(ExportOutcome::Done);
    }
    export_locks(view, "", page)
}

/// Returns the keys in a row of a change log, or `None` if the row does not list them.
///
/// # Errors
///
/// CORRUPTION if the row is malformed.
pub fn logged_keys(change: &[u8]) -> Result<Option<Vec<&str>>> {
    if is_resync_marker(change) {
        return Ok(None);
    }

    let malformed = || Error::new(Reason::Corruption, "a change log record is malformed");
    changed_keys(change).map(Some).ok_or_else(malformed)
}

fn export_keys(view: &View, keys: &[String], page: &mut PageWriter) -> Result<ExportOutcome> {
    for (index, key) in keys.iter().enumerate() {
        if page.rows.len() >= page_bytes() {
            return Ok(ExportOutcome::More(ExportRequest::Keys(keys[index..].to_vec())));
        }
        export_key(view, key, page)?;
    }
    Ok(ExportOutcome::Done)
}

fn export_locks(view: &View, start: &str, page: &mut PageWriter) -> Result<ExportOutcome> {
    let mut outcome = Ok(ExportOutcome::Done);
    visit_locks(view.reader(), KeyRange::new(start.as_bytes(), None), |key, _| {
        if !matches!(outcome, Ok(ExportOutcome::Done)) {
            return;
        }
        if page.rows.len() >= page_bytes() {
            outcome = Ok(ExportOutcome::More(ExportRequest::Locks { start: key.to_owned() }));
        } else if let Err(error) = export_key(view, key, page) {
            outcome = Err(error);
        }
    })?;
    outcome
}

fn export_leases(view: &View, start: u64, rows: &mut Vec<u8>) -> Result<ExportOutcome> {
    let mut outcome = ExportOutcome::Done;
    scan_leases(view.reader(), LeaseId::new(start).unwrap_or(LeaseId::MIN), |id, lease| {
        if rows.len() >= page_bytes() {
            outcome = ExportOutcome::More(ExportRequest::Leases { start: id.get() });
            return false;
        }
        ExportedRow::Lease { id: id.get(), ttl: lease.ttl.get(), owner: &lease.owner }.put(rows);
        true
    })?;
    Ok(outcome)
}

fn export_key(view: &View, key: &str, page: &mut PageWriter) -> Result<()> {
    export_document(view, key, &mut page.rows)?;
    let Some(history) = &mut page.history else { return Ok(()) };
    history.export(view, key, 0, &mut page.rows)
}

/// Appends the state of `key`, including the effect of a committed transaction that has locked it.
fn export_document(view: &View, key: &str, rows: &mut Vec<u8>) -> Result<()> {
    let millis = |at: Option<Timestamp>| at.map_or(0, Timestamp::as_millis);

    let suspended_expiry = match view.resolved_intents().and_then(|intents| intents.get(key)) {
        Some(ResolvedIntent::Stored { value, version, expires_at, lease }) => {
            let row = &document_row(value, *version, *lease);
            ExportedRow::Document { key, expires_ms: millis(*expires_at), row }.put(rows);
            return Ok(());
        }
        Some(ResolvedIntent::Removed) => {
            ExportedRow::Absent { key }.put(rows);
            return Ok(());
        }
        Some(ResolvedIntent::Expires(at)) => Some(*at),
        None => None,
    };

    let exists = view.reader().get_with(&document_key(key.as_bytes()), &mut |entry| {
        let expires_ms = millis(suspended_expiry.or(entry.expires_at));
        ExportedRow::Document { key, expires_ms, row: entry.value }.put(rows);
    })?;
    if !exists {
        ExportedRow::Absent { key }.put(rows);
    }
    Ok(())
}

fn discontinuity(cause: &str) -> ExportOutcome {
    ExportOutcome::Discontinuity(format!("a shard's change log {cause}"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn rows_round_trip_and_truncated_rows_are_rejected(key: String, number: u64, ttl: u32, row: Vec<u8>) {
            let key = key.as_str();
            for exported in [
                ExportedRow::Shard(ttl),
                ExportedRow::Document { key, expires_ms: number, row: &row },
                ExportedRow::Absent { key },
                ExportedRow::Lease { id: number, ttl, owner: key },
                ExportedRow::Policies(&row),
                ExportedRow::Timeline { id: number, key, drops_comment: ttl > 1 << 31, row: &row },
                ExportedRow::Version { id: ttl.into(), key, version: number, row: &row },
            ] {
                let mut bytes = Vec::new();
                exported.put(&mut bytes);
                prop_assert_eq!(ExportedRow::read(&mut Cursor::new(&bytes)), Some(exported));
                let truncated = &bytes[..bytes.len() - 1];
                prop_assert_eq!(ExportedRow::read(&mut Cursor::new(truncated)), None);
            }
            ExportedRow::read(&mut Cursor::new(&row));
        }
    }
}
