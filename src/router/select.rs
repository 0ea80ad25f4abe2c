//! K-way merge of local shard scans for a query with a [`Selection`].
//!
//! Unlike the plain merge (`merge.rs`), this merge may examine many rows that it does not return.
//! It therefore stops when its work budget is spent, and the next page resumes after the last key
//! that was examined. For that purpose, rows that fail the filter also take part in the merge.
//!
//! A common prefix takes the place of all its keys in the merge order. That is consistent in both
//! directions, because no other key sorts between a prefix and the keys that start with it.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

use super::merge::{ReadItem, ReadPage, scan_order, stored_key};
use super::query::{PageLimits, Query};
use super::selection::Selection;
use crate::error::Result;
use crate::shard::{DocumentScan, ReadDocument, ShardReader};
use crate::types::Key;

/// The number of examined bytes after which a node ends its page. A document counts once for each
/// test and field.
const PAGE_BYTES_MAX: usize = 32 << 20;

/// How far a source reads past rows that fail the filter before it rejoins the merge. Longer runs
/// save heap operations, but the last run of each source is wasted when the page ends.
const RUN: Work = Work { rows: 32, bytes: 256 << 10 };

/// The number of rows that cost about as much as a seek. A source steps over that many keys of a
/// common prefix before it seeks past the rest.
const SEEK_ROWS: usize = 4;

/// Returns the first page of `query`.
pub(super) fn page(
    readers: &[ShardReader],
    query: &Query,
    selection: &Selection,
    limits: PageLimits,
) -> Result<ReadPage> {
    // Each seek starts a new scan, and all scans of a shard must see the same state.
    let frozen: Vec<ShardReader>;
    let readers = if selection.delimiter.is_empty() {
        readers
    } else {
        frozen = readers.iter().map(ShardReader::frozen).collect::<Result<_>>()?;
        &frozen
    };

    let mut sources = BinaryHeap::with_capacity(readers.len());
    for reader in readers {
        let scan = reader.scan(query.range(), query.direction())?;
        let written = reader.written(query.range(), query.direction())?;
        for rows in [Rows::Scanned(reader, scan), Rows::Written(written.into_iter())] {
            let key = Vec::new();
            let head = Head::Unmatched;
            let work = Work::default();
            let mut source = Box::new(Source { rows, query, selection, key, head, work });
            if source.advance()? {
                sources.push(source);
            }
        }
    }

    let budget = Work { rows: selection.rows_max, bytes: PAGE_BYTES_MAX };
    let mut page = ReadPage::default();
    let mut spent = Work::default();
    let mut bytes = 0;
    let mut last = Vec::new();
    while let Some(mut source) = sources.peek_mut() {
        // Several sources may have the same common prefix.
        if source.key != last {
            if !last.is_empty() && (spent.reaches(budget) || page.len() >= limits.items) {
                break;
            }

            let item = source.take_item();
            let is_prefix = matches!(source.head, Head::Prefix);
            if is_prefix || item.is_some() {
                bytes += item.as_ref().map_or(source.key.len(), ReadItem::bytes);
                if bytes > limits.bytes && page.len() > 0 {
                    break;
                }
            }

            page.items.extend(item);
            if is_prefix {
                page.prefixes.push(stored_key(&source.key)?);
            }
            last.clone_from(&source.key);
        }

        spent.rows += source.work.rows;
        spent.bytes += source.work.bytes;
        if !source.advance()? {
            PeekMut::pop(source);
        }
    }

    if !sources.is_empty() {
        page.resume_after = Some(stored_key(&last)?);
    }
    Ok(page)
}

/// An amount of examined data.
#[derive(Clone, Copy, Default)]
struct Work {
    rows: usize,
    bytes: usize,
}

impl Work {
    const fn reaches(self, limit: Self) -> bool {
        self.rows >= limit.rows || self.bytes >= limit.bytes
    }
}

/// Documents in scan order.
enum Rows<'a> {
    /// The rows of a shard.
    Scanned(&'a ShardReader, DocumentScan<'a>),
    /// Documents that committed transactions have written, but that the shard has not applied yet.
    Written(std::vec::IntoIter<(Key, ReadDocument)>),
}

/// What a source has at its current key.
enum Head {
    /// Nothing to return.
    Unmatched,
    /// A common prefix.
    Prefix,
    /// A document that has passed the filter.
    Matched(ReadItem),
    /// A document that is tested only if the merge reaches it.
    Untested(ReadItem),
}

/// One input of the merge. It has nothing more to return before `key`.
struct Source<'a> {
    rows: Rows<'a>,
    query: &'a Query,
    selection: &'a Selection,
    key: Vec<u8>,
    head: Head,
    /// The cost of the rows since the previous head.
    work: Work,
}

impl Source<'_> {
    /// Moves to the next head. Returns false at the end.
    fn advance(&mut self) -> Result<bool> {
        let Self { rows, query, selection, key, head, work } = self;
        let passes = selection.passes();
        let text_bytes = selection.text_bytes();

        let (reader, scan) = match rows {
            Rows::Scanned(reader, scan) => (*reader, scan),
            Rows::Written(documents) => {
                let Some((name, document)) = documents.next() else { return Ok(false) };
                *work = Work { rows: 1, bytes: document.value.bytes().len() * passes + text_bytes };
                let prefix = selection.common_prefix(name.as_bytes());
                prefix.unwrap_or(name.as_bytes()).clone_into(key);
                *head = match prefix {
                    Some(_) => Head::Prefix,
                    None => Head::Untested(ReadItem::new(name, document)),
                };
                return Ok(true);
            }
        };

        let run = Work { rows: RUN.rows.min(selection.rows_max), ..RUN };
        *work = Work::default();
        loop {
            let Some(row) = scan.next()? else { return Ok(false) };
            if row.is_gone {
                continue;
            }

            work.rows += 1;
            if let Some(prefix) = selection.common_prefix(row.key) {
                work.bytes += row.value_bytes();
                if prefix != key.as_slice() {
                    prefix.clone_into(key);
                    *head = Head::Prefix;
                    return Ok(true);
                }
                if work.rows >= SEEK_ROWS {
                    let rest = Query::clone(query).after(key);
                    if rest.range().is_empty() {
                        return Ok(false);
                    }
                    *scan = reader.scan(rest.range(), rest.direction())?;
                    work.rows += SEEK_ROWS;
                }
                continue;
            }

            let cost = row.key.len() + row.value_bytes() * passes + text_bytes;
            work.bytes += cost;
            // Copying a large document is much cheaper than testing it for a page that may end
            // before its key. All other documents are tested in the engine's buffer.
            *head = if cost > RUN.bytes && !selection.tests.is_empty() {
                Head::Untested(ReadItem::scanned(&row, true)?)
            } else if selection.matches_text(row.json()) {
                Head::Matched(ReadItem::scanned(&row, !query.keys_only())?)
            } else if work.reaches(run) {
                Head::Unmatched
            } else {
                continue;
            };
            row.key.clone_into(key);
            return Ok(true);
        }
    }

    /// Returns the head as the client receives it, if it is a document that passes the filter.
    fn take_item(&mut self) -> Option<ReadItem> {
        if matches!(self.head, Head::Prefix) {
            return None;
        }
        let mut item = match std::mem::replace(&mut self.head, Head::Unmatched) {
            Head::Matched(item) => item,
            Head::Untested(item) if self.selection.matches(item.value.as_ref()?) => item,
            _ => return None,
        };
        let value = item.value.take().filter(|_| !self.query.keys_only());
        item.value = value.map(|value| self.selection.project(value));
        Some(item)
    }
}

/// Orders the max-heap so that the next key in scan order is on top.
impl Ord for Source<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        scan_order(self.query.direction(), &other.key, &self.key)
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
