//! Positions in the order of a query's results, and the documents that may be results.

use std::cmp::Ordering;

use kvstore_storage::engine::Direction;
use smallvec::SmallVec;

use crate::router::merge::{ReadItem, scan_order};

/// A place in the order of the results.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Position {
    /// The sort key, followed by the key.
    bytes: SmallVec<u8, 64>,
    sort_key_bytes: usize,
}

/// A position that an access path has reached.
pub(super) struct Candidate {
    pub(super) position: Position,
    pub(super) verdict: Verdict,
    pub(super) direction: Direction,
}

/// What an access path shows about the document at a position.
pub(super) enum Verdict {
    /// The position only marks progress.
    Rejected,
    /// The document must be read and tested.
    Possible,
    /// The document passes the filter.
    Certain,
    /// The document passes the filter, and has been read.
    Loaded(Box<ReadItem>),
}

impl Position {
    /// Returns the position of the document whose key is `scope` followed by `rest`.
    #[inline]
    pub(super) fn new(sort_key: &[u8], scope: &[u8], rest: &[u8]) -> Self {
        let mut position = Self::default();
        position.set(sort_key, scope);
        position.bytes.extend(rest);
        position
    }

    #[inline]
    pub(super) fn set(&mut self, sort_key: &[u8], key: &[u8]) {
        self.bytes.clear();
        if !sort_key.is_empty() {
            self.bytes.extend(sort_key);
        }
        self.bytes.extend(key);
        self.sort_key_bytes = sort_key.len();
    }

    /// Returns the sort key, which is empty unless the query is ordered by fields.
    pub(super) fn sort_key(&self) -> &[u8] {
        &self.bytes[..self.sort_key_bytes]
    }

    /// Returns the key or the common prefix.
    pub(super) fn key(&self) -> &[u8] {
        &self.bytes[self.sort_key_bytes..]
    }

    /// True for the default position, which precedes all others in both directions.
    pub(super) fn is_start(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Compares the positions of two rows. Sort keys are prefix-free, so one comparison suffices.
    #[inline]
    pub(super) fn compare(&self, other: &Self, direction: Direction) -> Ordering {
        scan_order(direction, &&self.bytes[..], &&other.bytes[..])
    }

    pub(super) fn follows(&self, other: &Self, direction: Direction) -> bool {
        other.is_start() || self.compare(other, direction).is_gt()
    }
}

impl Candidate {
    pub(super) fn memory_bytes(&self) -> usize {
        let item = match &self.verdict {
            Verdict::Loaded(item) => size_of::<ReadItem>() + item.bytes(),
            _ => 0,
        };
        size_of::<Self>() + self.position.bytes.len() + item
    }
}

/// Orders candidates as results. A dead entry may have the position of a live entry in another
/// range, and must then come second, because a page may end after it.
impl Ord for Candidate {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        let is_rejected = |it: &Self| matches!(it.verdict, Verdict::Rejected);
        let order = self.position.compare(&other.position, self.direction);
        order.then_with(|| is_rejected(self).cmp(&is_rejected(other)))
    }
}

impl PartialOrd for Candidate {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Candidate {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Candidate {}
