//! Positions in a query that is ordered by fields, and the merge of its pages from several nodes.
//!
//! A document's **position** is the concatenated sort keys of its ordered fields, followed by its
//! key. Page tokens hold a position, so they stay valid through splits and index rebuilds.

use kvstore_core::types::Key;
use kvstore_storage::engine::Direction;
use kvstore_storage::util::coding::{Cursor, put_slice};

use super::merge::{ReadPage, scan_order};
use super::query::PageLimits;

/// The sort keys that complete the positions of an ordered page.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SortKeys {
    /// One for each item.
    pub(super) items: Vec<Vec<u8>>,
    /// That of the document after which the next page resumes. Empty on the last page.
    pub(super) resume_after: Vec<u8>,
}

/// Encodes a position for [`Query::after`](super::Query::after) and for page tokens.
pub(super) fn encode_position(sort_key: &[u8], key: &Key) -> Vec<u8> {
    let mut position = Vec::new();
    put_slice(&mut position, sort_key);
    position.extend_from_slice(key.as_bytes());
    position
}

/// Returns the sort key and the key of an encoded position, or `None` if it is malformed.
pub(super) fn decode_position(position: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut cursor = Cursor::new(position);
    Some((cursor.slice()?, cursor.rest()))
}

/// As [`merge::join`](super::merge::join), for ordered pages.
pub(super) fn join(pages: Vec<ReadPage>, direction: Direction, limits: PageLimits) -> ReadPage {
    let mut rows = Vec::new();
    let mut ends = Vec::new();
    for page in pages {
        let sort_keys = page.sort_keys.unwrap_or_default();
        debug_assert_eq!(sort_keys.items.len(), page.items.len(), "each item has a sort key");

        rows.extend(sort_keys.items.into_iter().zip(page.items));
        ends.extend(page.resume_after.map(|key| (sort_keys.resume_after, key)));
    }

    // The sort is fast, because it merges the sorted runs of its input.
    rows.sort_by(|a, b| scan_order(direction, &(&a.0, &a.1.key), &(&b.0, &b.1.key)));
    let mut end = ends.into_iter().min_by(|a, b| scan_order(direction, a, b));
    if let Some((end_sort_key, end_key)) = &end {
        rows.retain(|(sort_key, item)| {
            scan_order(direction, &(sort_key, &item.key), &(end_sort_key, end_key)).is_le()
        });
    }

    let mut bytes = 0;
    let fitting = rows.iter().take(limits.items).take_while(|(_, item)| {
        bytes += item.bytes();
        bytes <= limits.bytes
    });
    let fitting = fitting.count().max(1);
    if fitting < rows.len() {
        rows.truncate(fitting);
        end = rows.last().map(|(sort_key, item)| (sort_key.clone(), item.key.clone()));
    }

    let (item_sort_keys, items) = rows.into_iter().unzip();
    let (end_sort_key, resume_after) = end.unzip();
    let sort_keys =
        SortKeys { items: item_sort_keys, resume_after: end_sort_key.unwrap_or_default() };
    ReadPage { items, resume_after, sort_keys: Some(sort_keys), ..ReadPage::default() }
}
