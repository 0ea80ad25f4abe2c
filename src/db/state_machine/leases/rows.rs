//! The rows of leases. Sizes in parentheses are in bytes.
//!
//! | Row | Key | Value |
//! |---|---|---|
//! | lease, in its home | `00 4c`, id | ttl (4), deadline (8), grace periods used (1), owner |
//! | member | `00 4d`, id, document key | empty |
//! | reference | `00 4e`, id | timer's time, members, sweep threshold (8 each), revoked (1), cursor |
//! | timer | `00 4f`, time, id | revoked (1) |
//! | number of lease rows | `00 50` | count (8); absent if 0 |
//!
//! Ids and times in keys are big-endian (8), and numbers in values are little-endian. A split or a
//! restore copies only lease rows and documents, from which the other rows are rebuilt.

use kvstore_core::command::TtlSeconds;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{Key, LeaseId};
use kvstore_storage::engine::{Direction, KeyRange, RESERVED_PREFIX, Reader};
use kvstore_storage::util::coding::Cursor;
use kvstore_storage::util::time::Timestamp;

use super::super::record::RowKey;

/// The key prefix of lease rows, and the exclusive end of their range.
pub const LEASE: [u8; 2] = [RESERVED_PREFIX, b'L'];
pub const LEASES_END: [u8; 2] = MEMBER;

const MEMBER: [u8; 2] = [RESERVED_PREFIX, b'M'];
const REFERENCE: [u8; 2] = [RESERVED_PREFIX, b'N'];
const TIMER: [u8; 2] = [RESERVED_PREFIX, b'O'];
pub(super) const COUNT: [u8; 2] = [RESERVED_PREFIX, b'P'];

/// The exclusive end of all rows of this module, which start at [`LEASE`].
pub(crate) const END: [u8; 2] = [RESERVED_PREFIX, b'Q'];

/// A lease that has not ended. A passed deadline does not end a lease; only a command does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseRow {
    pub ttl: TtlSeconds,
    /// The earliest time, on the home's clock, at which the lease may expire.
    pub deadline: Timestamp,
    /// How often a grace period has extended the deadline since the last renewal.
    pub(crate) graces: u8,
    pub owner: String,
}

/// A shard's bookkeeping for a lease that has its home or member rows in the shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Reference {
    /// The time of the reference's only timer.
    pub(super) due: Timestamp,
    /// The number of member rows, including stale ones.
    pub(super) members: u64,
    /// The number of member rows at which the next sweep starts.
    pub(super) sweep_at: u64,
    /// True in the home from a revocation until every shard has removed the keys.
    pub(super) is_revoked: bool,
    /// The document key at which an unfinished pass over the members resumes; otherwise empty.
    pub(super) cursor: Vec<u8>,
}

/// The time at which a shard's leader must next check a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Timer {
    pub(crate) due: Timestamp,
    pub(crate) id: LeaseId,
    /// True if this shard is the home and must complete the lease's revocation.
    pub(crate) is_revoked: bool,
}

impl LeaseRow {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let ttl = self.ttl.get().to_le_bytes();
        let deadline = self.deadline.as_millis().to_le_bytes();
        [&ttl[..], &deadline, &[self.graces], self.owner.as_bytes()].concat()
    }

    pub fn decode(row: &[u8]) -> Option<Self> {
        let mut cursor = Cursor::new(row);
        Some(Self {
            ttl: TtlSeconds::new(cursor.u32()?)?,
            deadline: Timestamp::from_millis(cursor.u64()?),
            graces: cursor.u8()?,
            owner: String::from_utf8(cursor.rest().to_vec()).ok()?,
        })
    }
}

impl Reference {
    pub(super) fn encode(&self) -> Vec<u8> {
        let numbers = [self.due.as_millis(), self.members, self.sweep_at].map(u64::to_le_bytes);
        [numbers.as_flattened(), &[u8::from(self.is_revoked)], &self.cursor].concat()
    }

    pub(super) fn decode(row: &[u8]) -> Option<Self> {
        let mut cursor = Cursor::new(row);
        Some(Self {
            due: Timestamp::from_millis(cursor.u64()?),
            members: cursor.u64()?,
            sweep_at: cursor.u64()?,
            is_revoked: cursor.u8()? != 0,
            cursor: cursor.rest().to_vec(),
        })
    }
}

pub fn lease_key(id: LeaseId) -> RowKey {
    row_key(LEASE, id.get(), &[])
}

/// Returns the id in the key of a lease row, or `None` for any other key.
pub fn id_of(key: &[u8]) -> Option<LeaseId> {
    LeaseId::new(u64::from_be_bytes(key.strip_prefix(&LEASE)?.try_into().ok()?))
}

pub(super) fn member_key(id: LeaseId, key: &[u8]) -> RowKey {
    row_key(MEMBER, id.get(), key)
}

pub(super) fn reference_key(id: LeaseId) -> RowKey {
    row_key(REFERENCE, id.get(), &[])
}

pub(super) fn timer_key(due: Timestamp, id: LeaseId) -> RowKey {
    row_key(TIMER, due.as_millis(), &id.get().to_be_bytes())
}

fn row_key(prefix: [u8; 2], number: u64, rest: &[u8]) -> RowKey {
    let mut key = RowKey::from(&prefix);
    key.extend(&number.to_be_bytes());
    key.extend(rest);
    key
}

/// Reads a lease in its home.
pub(crate) fn lease_of(engine: &dyn Reader, id: LeaseId) -> Result<Option<LeaseRow>> {
    let row = engine.get(&lease_key(id))?;
    row.map(|row| LeaseRow::decode(&row.value).ok_or_else(malformed)).transpose()
}

/// Returns the number of leases whose home is this shard.
pub fn lease_count(engine: &dyn Reader) -> Result<u64> {
    engine.get(&COUNT)?.map_or(Ok(0), |row| decode_count(&row.value))
}

pub(super) fn decode_count(row: &[u8]) -> Result<u64> {
    row.try_into().map(u64::from_le_bytes).map_err(|_| malformed())
}

/// True if a release of the lease has anything to do in this shard.
pub(crate) fn needs_release(engine: &dyn Reader, id: LeaseId) -> Result<bool> {
    let Some(row) = engine.get(&reference_key(id))? else { return Ok(false) };
    let reference = Reference::decode(&row.value).ok_or_else(malformed)?;
    Ok(reference.members > 0 || !reference.is_revoked)
}

/// Visits the leases in id order, starting at `from`, until `visit` returns false.
pub(crate) fn scan_leases(
    engine: &dyn Reader,
    from: LeaseId,
    mut visit: impl FnMut(LeaseId, LeaseRow) -> bool,
) -> Result<()> {
    let start = lease_key(from);
    let mut rows = engine.scan(KeyRange::new(&start, Some(&LEASES_END)), Direction::Forward)?;
    while let Some(row) = rows.next()? {
        let (id, lease) = id_of(row.key).zip(LeaseRow::decode(row.value)).ok_or_else(malformed)?;
        if !visit(id, lease) {
            break;
        }
    }
    Ok(())
}

/// Visits the timers in time order, starting at `from`, until `visit` returns false.
pub(crate) fn scan_timers(
    engine: &dyn Reader,
    from: Timestamp,
    mut visit: impl FnMut(Timer) -> bool,
) -> Result<()> {
    let start = timer_key(from, LeaseId::MIN);
    let mut rows = engine.scan(KeyRange::new(&start, Some(&COUNT)), Direction::Forward)?;
    while let Some(row) = rows.next()? {
        let ([due, id], []) = row.key[TIMER.len()..].as_chunks::<8>() else {
            return Err(malformed());
        };

        let due = Timestamp::from_millis(u64::from_be_bytes(*due));
        let id = LeaseId::new(u64::from_be_bytes(*id)).ok_or_else(malformed)?;
        if !visit(Timer { due, id, is_revoked: row.value == [1] }) {
            break;
        }
    }
    Ok(())
}

/// Returns the keys of up to `limit` member rows of a lease, starting at the key `from`.
pub(crate) fn members(
    engine: &dyn Reader,
    id: LeaseId,
    from: &[u8],
    limit: usize,
) -> Result<Vec<Key>> {
    // Keys are UTF-8, so no key starts with `ff`.
    let start = member_key(id, from);
    let end = member_key(id, &[0xff]);
    let mut rows = engine.scan(KeyRange::new(&start, Some(&end)), Direction::Forward)?;

    let mut keys = Vec::new();
    while keys.len() < limit
        && let Some(row) = rows.next()?
    {
        let text = String::from_utf8(row.key[MEMBER.len() + 8..].to_vec()).ok();
        keys.push(text.and_then(|text| Key::new(text).ok()).ok_or_else(malformed)?);
    }
    Ok(keys)
}

pub(super) fn malformed() -> Error {
    Error::new(Reason::Corruption, "a lease record is malformed")
}
