//! The engine rows that record Raft's apply progress. They are written in the same batch as the
//! entry's changes, so they always match the data.
//!
//! | row | key | value |
//! |---|---|---|
//! | applied | `00 61` | log id of the last applied entry |
//! | membership | `00 6d` | stored membership from the last applied membership entry |
//!
//! `raft/encoding.rs` defines the value encodings. `state_machine/record.rs` defines the other rows
//! with the prefix `00`.

use kvstore_core::error::{Error, Reason, Result};
use kvstore_storage::engine::{RESERVED_PREFIX, Reader, WriteBatch};
use kvstore_storage::util::coding::Cursor;

use super::super::encoding::{
    put_log_id, put_stored_membership, read_log_id, read_stored_membership,
};
use super::super::types::{LogId, SnapshotMeta, StoredMembership};

const APPLIED: [u8; 2] = [RESERVED_PREFIX, b'a'];
const MEMBERSHIP: [u8; 2] = [RESERVED_PREFIX, b'm'];

/// True if `key` is one of this module's rows.
pub(super) fn is_raft_row(key: &[u8]) -> bool {
    key == APPLIED || key == MEMBERSHIP
}

/// Adds the row to `batch` that marks everything up to `log_id` as applied.
pub(super) fn put_applied(batch: &mut WriteBatch, log_id: &LogId) {
    let mut row = Vec::new();
    put_log_id(&mut row, log_id);
    batch.put(&[&APPLIED], &[&row], None);
}

/// Adds the row with the group's members to `batch`.
pub(super) fn put_members(batch: &mut WriteBatch, membership: &StoredMembership) {
    let mut row = Vec::new();
    put_stored_membership(&mut row, membership);
    batch.put(&[&MEMBERSHIP], &[&row], None);
}

/// Reads the applied log id and the membership from `engine`.
///
/// # Errors
///
/// Read errors from the engine. CORRUPTION if a row is malformed.
pub(super) fn read(engine: &dyn Reader) -> Result<SnapshotMeta> {
    let last_log_id = read_row(engine, &APPLIED, "applied log id", read_log_id)?;
    let last_membership = read_row(engine, &MEMBERSHIP, "membership", read_stored_membership)?;
    Ok(SnapshotMeta { last_log_id, last_membership: last_membership.unwrap_or_default() })
}

fn read_row<T>(
    engine: &dyn Reader,
    key: &[u8],
    what: &str,
    read: impl Fn(&mut Cursor<'_>) -> Option<T>,
) -> Result<Option<T>> {
    let mut found = Ok(None);
    engine.get_with(key, &mut |entry| {
        let mut cursor = Cursor::new(entry.value);
        let value = read(&mut cursor).filter(|_| cursor.is_empty());
        found = value.map(Some).ok_or_else(|| {
            Error::new(
                Reason::Corruption,
                format!("the replica's stored {what} record is malformed"),
            )
        });
    })?;
    found
}
