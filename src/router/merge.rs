//! K-way merge of local shard scans into one page, and the merge of pages from several nodes.
//!
//! Each scan is a point-in-time view of its shard, so a page is consistent per shard. The next page
//! resumes after the previous page's last key. No state is kept between pages, except for snapshot
//! reads (`snapshot.rs`).

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

use smallvec::SmallVec;

use super::query::{PageLimits, Query};
use super::reads::SHORT_MAX;
use crate::command::FoundValue;
use crate::error::{Error, Reason, Result};
use crate::shard::{Document, DocumentScan, ShardReader, key_text};
use crate::storage::Direction;
use crate::types::{Key, Value, Version};

/// One key of a page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Item {
    /// The key.
    pub key: Key,
    /// The value, or `None` in a keys-only read.
    pub value: Option<Value>,
    /// The version of the write that stored it.
    pub version: Version,
    /// Seconds until the key expires, rounded up, or `None` if it has no TTL.
    pub ttl_seconds: Option<u32>,
}

impl Item {
    /// Builds an item from a document that a transaction read.
    pub fn found(key: Key, found: FoundValue) -> Self {
        let FoundValue { value, version, lives_ms } = found;
        let seconds = |ms: u64| u32::try_from(ms.div_ceil(1_000)).unwrap_or(u32::MAX).max(1);
        Self { key, value: Some(value), version, ttl_seconds: lives_ms.map(seconds) }
    }
}

/// Some items of a range, in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    /// The items.
    pub items: Vec<Item>,
    /// True if more items follow the last one.
    pub more: bool,
}

/// The first page of `query`.
pub(super) fn page(readers: &[ShardReader], query: &Query, limits: PageLimits) -> Result<Page> {
    let mut page = Page { items: Vec::with_capacity(limits.items.min(SHORT_MAX)), more: false };
    if query.range().is_empty() {
        return Ok(page);
    }
    let mut sources = BinaryHeap::with_capacity(readers.len());
    for reader in readers {
        let scan = reader.scan(query.range(), query.direction())?;
        sources.extend(Source::open(Rows::Scanned(scan), query)?);
        let written = reader.written(query.range(), query.direction())?;
        if !written.is_empty() {
            sources.extend(Source::open(Rows::Written(written.into_iter()), query)?);
        }
    }
    let mut bytes = 0;
    while let Some(mut source) = sources.peek_mut() {
        bytes += source.key.len() + source.value_bytes;
        let full = page.items.len() >= limits.items || bytes > limits.bytes;
        if full && !page.items.is_empty() {
            page.more = true;
            break;
        }
        page.items.push(source.item()?);
        if !source.advance()? {
            PeekMut::pop(source);
        }
    }
    Ok(page)
}

/// Merges pages that cover disjoint sets of shards. Returns the first page across all of them.
///
/// If an input page has `more` set, its shards' keys after its last item are unknown, so the merged
/// page cannot extend past that item.
pub(super) fn join(mut pages: Vec<Page>, direction: Direction, limits: PageLimits) -> Page {
    if pages.len() == 1
        && let Some(page) = pages.pop()
    {
        return page;
    }
    let order = |a: &Key, b: &Key| match direction {
        Direction::Forward => a.cmp(b),
        Direction::Reverse => b.cmp(a),
    };
    let available: usize = pages.iter().map(|page| page.items.len()).sum();
    let mut items = Vec::with_capacity(available.min(limits.items));
    let mut inputs: Vec<_> =
        pages.into_iter().map(|page| (page.items.into_iter(), page.more)).collect();
    let mut bytes = 0;
    // There is one input per node, so a linear search is cheaper than a heap.
    loop {
        let heads = inputs
            .iter()
            .enumerate()
            .filter_map(|(position, (rest, _))| Some((position, rest.as_slice().first()?)));
        let Some((position, item)) = heads.min_by(|(_, a), (_, b)| order(&a.key, &b.key)) else {
            return Page { items, more: false };
        };
        bytes += item.key.as_bytes().len();
        bytes += item.value.as_ref().map_or(0, |value| value.bytes().len());
        if !items.is_empty() && (items.len() >= limits.items || bytes > limits.bytes) {
            return Page { items, more: true };
        }
        let (rest, more) = &mut inputs[position];
        items.extend(rest.next());
        if *more && rest.as_slice().is_empty() {
            return Page { items, more: true };
        }
    }
}

/// A source of documents for the merge, in scan order.
enum Rows<'a> {
    /// The rows of a shard.
    Scanned(DocumentScan<'a>),
    /// Documents that committed transactions have written, but that the shard has not applied yet.
    Written(std::vec::IntoIter<(Key, Document)>),
}

/// One input of the merge, with its current item.
struct Source<'a> {
    rows: Rows<'a>,
    direction: Direction,
    keys_only: bool,
    key: SmallVec<[u8; 32]>,
    value: Option<Value>,
    value_bytes: usize,
    version: Version,
    ttl_seconds: Option<u32>,
}

impl<'a> Source<'a> {
    /// Positions a source at its first item. Returns `None` if there are no items.
    fn open(rows: Rows<'a>, query: &Query) -> Result<Option<Self>> {
        let mut source = Self {
            rows,
            direction: query.direction(),
            keys_only: query.keys_only(),
            key: SmallVec::new(),
            value: None,
            value_bytes: 0,
            version: Version::ABSENT,
            ttl_seconds: None,
        };
        Ok(source.advance()?.then_some(source))
    }

    fn advance(&mut self) -> Result<bool> {
        let scan = match &mut self.rows {
            Rows::Scanned(scan) => scan,
            Rows::Written(documents) => {
                let Some((key, document)) = documents.next() else { return Ok(false) };
                self.key = key.into_string().into_bytes().into();
                self.value = Some(document.value).filter(|_| !self.keys_only);
                self.value_bytes = self.value.as_ref().map_or(0, |value| value.bytes().len());
                (self.version, self.ttl_seconds) = (document.version, document.ttl_seconds);
                return Ok(true);
            }
        };
        loop {
            let Some(document) = scan.next()? else { return Ok(false) };
            if document.is_gone {
                continue;
            }
            self.key.clear();
            self.key.extend_from_slice(document.key);
            self.value_bytes = if self.keys_only { 0 } else { document.value_bytes() };
            self.value = (!self.keys_only).then(|| document.value());
            self.version = document.version();
            self.ttl_seconds = document.ttl_seconds;
            return Ok(true);
        }
    }

    fn item(&mut self) -> Result<Item> {
        let key = key_text(&self.key)
            .ok_or_else(|| Error::new(Reason::Corruption, "a stored key is invalid"))?;
        let Self { version, ttl_seconds, .. } = *self;
        Ok(Item { key, value: self.value.take(), version, ttl_seconds })
    }
}

/// Orders the max-heap so that the next item in scan order is on top. There are no ties, because
/// each key belongs to one shard.
impl Ord for Source<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        match self.direction {
            Direction::Forward => other.key.cmp(&self.key),
            Direction::Reverse => self.key.cmp(&other.key),
        }
    }
}

impl PartialOrd for Source<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Source<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.key == other.key
    }
}

impl Eq for Source<'_> {}
