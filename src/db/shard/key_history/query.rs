//! The reads of the key history, and their pages. Results are in key order, with each key's newest
//! version first.

use std::cmp::Reverse;

use kvstore_core::command::TtlSeconds;
use kvstore_core::command::fields::read_key;
use kvstore_core::types::{Key, ShardId, Version};
use kvstore_storage::util::coding::{Cursor, put_slice, put_varint};
use kvstore_storage::util::time::Timestamp;

use crate::state_machine::key_history::rows::VersionRow;

/// An upper bound for the numbers and the framing of one item.
const ITEM_BYTES: usize = 80;

/// A read of one page of the key history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VersionQuery {
    pub scope: VersionScope,
    pub task: VersionTask,
    /// The end of the previous page.
    pub after: Option<VersionPosition>,
    pub items_max: usize,
    /// The limit for the sum of [`VersionItem::bytes`]. A single item may exceed it.
    pub bytes_max: usize,
}

/// The keys that a query reads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VersionScope {
    /// Distinct keys, in order.
    Keys(Vec<VersionedKey>),
    /// Prefixes in order, each with the id of the policy whose keys it selects. They overlap only if a
    /// policy has a pattern.
    Prefixes(Vec<(u64, String)>),
}

/// One key of a query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VersionedKey {
    /// The id of the policy that covers the key.
    pub policy: u64,
    pub key: Key,
    /// The version that [`VersionTask::Get`] reads.
    pub version: Version,
    /// The key's shard, which the router sets for each attempt.
    pub(crate) shard: ShardId,
}

/// What a query returns for each key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VersionTask {
    /// The versions that pass the filter.
    List(VersionFilter),
    /// Exactly one item: the requested version, or [`VersionDetail::Missing`].
    Get,
    /// At most one item, which says how to return the key to its state at this history time.
    Plan(Timestamp),
    /// At most one item: the version that the key had at the history time `cut`, or
    /// [`VersionDetail::Unreachable`].
    ReadAt { cut: Timestamp, omit_values: bool },
    /// One [`VersionDetail::Surplus`], which counts the versions beyond the limit `versions`, and the
    /// versions that were replaced before the history time `since`.
    Count { versions: u32, since: Timestamp },
}

/// The options of a listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VersionFilter {
    /// The earliest history time.
    pub since: Timestamp,
    /// Selects only a removal that is its key's newest version.
    pub deleted_only: bool,
    pub omit_values: bool,
}

/// A position in the results. Version 0 follows all versions of the key, and
/// [`Self::before`] precedes them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VersionPosition {
    pub key: Key,
    pub version: Version,
}

/// One result. In a plan, the position has the version to restore, or 0 for a delete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VersionItem {
    pub position: VersionPosition,
    pub detail: VersionDetail,
}

/// The content of a [`VersionItem`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VersionDetail {
    Retained(RetainedVersion),
    /// The history lacks the requested version, and has these instead, oldest first.
    Missing(Vec<Version>),
    /// A rollback must replace the version `current`, and writes `value_bytes`.
    Step {
        current: Version,
        value_bytes: usize,
        /// The TTL to restore, where 0 means permanent. `None` if the version is always permanent.
        ttl: Option<u32>,
    },
    /// The result of [`VersionTask::Count`].
    Surplus {
        count: u32,
        /// The history time of the removal, if the key is deleted.
        removed_at: Option<Timestamp>,
    },
    /// The key's history does not reach the query's time.
    Unreachable,
    /// The key has changed, and had a lease then or has one now.
    Leased,
}

/// A version, and its place in the key's timeline.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetainedVersion {
    /// The row, which has no value if the query omits values.
    pub row: VersionRow,
    pub is_removal: bool,
    pub previous: Option<Version>,
    /// True for the oldest version, if earlier ones were dropped.
    pub is_truncated: bool,
    /// The TTL from the version's last touch, where 0 means permanent.
    pub touched_ttl: Option<u32>,
}

/// A page of results.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VersionPage {
    pub items: Vec<VersionItem>,
    /// The position up to which the page is complete, or `None` on the last page.
    pub resume_after: Option<VersionPosition>,
}

impl VersionedKey {
    pub const fn new(policy: u64, key: Key, version: Version) -> Self {
        Self { policy, key, version, shard: ShardId(0) }
    }
}

impl VersionScope {
    pub(crate) fn contains(&self, key: &Key) -> bool {
        match self {
            Self::Keys(keys) => keys.binary_search_by(|other| other.key.cmp(key)).is_ok(),
            Self::Prefixes(all) => all.iter().any(|(_, prefix)| key.as_str().starts_with(prefix)),
        }
    }
}

impl VersionPosition {
    /// Returns the position at which the results of `key` start.
    pub const fn before(key: Key) -> Self {
        Self { key, version: Version(u64::MAX) }
    }

    /// Appends the encoding for peers and page tokens: the key (slice) and the version (varint).
    pub fn put(&self, buffer: &mut Vec<u8>) {
        put_slice(buffer, self.key.as_bytes());
        put_varint(buffer, self.version.0);
    }

    /// Reads what [`Self::put`] wrote. Returns `None` if it is malformed.
    pub fn read(cursor: &mut Cursor<'_>) -> Option<Self> {
        Some(Self { key: read_key(cursor)?, version: Version(cursor.varint()?) })
    }

    /// Returns a value that sorts in the order of the results.
    pub(crate) const fn rank(&self) -> (&Key, Reverse<Version>) {
        (&self.key, Reverse(self.version))
    }
}

impl VersionItem {
    /// Returns the item's size. A plan's items count as much as they add to the rollback's
    /// transaction, which has each key in a condition and in an operation.
    pub(crate) fn bytes(&self) -> usize {
        let key_bytes = self.position.key.as_bytes().len();
        let detail_bytes = match &self.detail {
            VersionDetail::Retained(RetainedVersion { row, .. }) => {
                row.attribution.as_bytes().len() + value_bytes(row)
            }
            VersionDetail::Missing(retained) => size_of_val(&retained[..]),
            VersionDetail::Step { value_bytes, .. } => value_bytes.saturating_add(key_bytes),
            VersionDetail::Unreachable | VersionDetail::Leased | VersionDetail::Surplus { .. } => {
                key_bytes
            }
        };
        detail_bytes.saturating_add(key_bytes + ITEM_BYTES)
    }
}

/// Returns `ttl` in seconds, or 0 for a permanent value.
pub(super) fn seconds(ttl: Option<TtlSeconds>) -> u32 {
    ttl.map_or(0, TtlSeconds::get)
}

pub(super) fn value_bytes(row: &VersionRow) -> usize {
    row.value.as_ref().map_or(0, |value| value.bytes().len())
}

impl VersionPage {
    /// Merges the pages of different nodes. The result ends no later than any incomplete page,
    /// because it could otherwise skip that node's next items.
    pub(crate) fn merge(pages: Vec<Self>, query: &VersionQuery) -> Self {
        let ends = pages.iter().filter_map(|page| page.resume_after.as_ref());
        let mut resume_after = ends.min_by_key(|&end| end.rank()).cloned();

        let mut items: Vec<_> = pages.into_iter().flat_map(|page| page.items).collect();
        if let Some(end) = &resume_after {
            items.retain(|item| item.position.rank() <= end.rank());
        }
        items.sort_by(|left, right| left.position.rank().cmp(&right.position.rank()));

        let mut bytes = 0_usize;
        let fitting = items.iter().take(query.items_max).take_while(|item| {
            bytes = bytes.saturating_add(item.bytes());
            bytes <= query.bytes_max
        });
        let count = fitting.count().max(1);
        if count < items.len() {
            items.truncate(count);
            resume_after = items.last().map(|item| item.position.clone());
        }
        Self { items, resume_after }
    }
}
