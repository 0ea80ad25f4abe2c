//! The inputs of the merge: a shard's stored documents, and its committed write intents.

use std::cmp::Ordering;

use bytes::Bytes;
use kvstore_core::error::Result;
use kvstore_core::types::{Value, Version};

use super::candidate::Position;
use super::context::{Context, Work};
use super::driver::Driver;
use crate::injected_bugs::{self, Bug};
use crate::router::merge::{ReadItem, stored_key};

/// What a source has at its current position.
pub(super) enum Head {
    /// Nothing to return.
    Unmatched,
    /// A common prefix.
    Prefix,
    /// A document that has passed the filter.
    Matched(ReadItem),
    /// A document that has passed the filter of a count.
    Counted,
    /// A document that has passed the filter of an aggregation. The source has its extract.
    Extracted,
    /// A document that is tested only if the merge reaches it.
    Untested(ReadItem),
}

/// One input of the merge. It has nothing more to return before `position`.
pub(super) struct Source<'a, 'd> {
    context: &'a Context<'a>,
    rows: Rows<'a, 'd>,
    pub(super) position: Position,
    pub(super) head: Head,
    /// The cost of the rows since the previous head.
    pub(super) work: Work,
    /// The buffer for the extracts of an aggregation.
    extract: Vec<u8>,
}

enum Rows<'a, 'd> {
    Stored(&'d mut Driver<'a>),
    /// Documents that committed transactions have written, but that the shard has not applied yet.
    Written(std::vec::IntoIter<(Position, ReadItem)>),
}

impl<'a, 'd> Source<'a, 'd> {
    pub(super) fn stored(context: &'a Context<'a>, driver: &'d mut Driver<'a>) -> Self {
        Self::new(context, Rows::Stored(driver))
    }

    /// Returns the documents after `after` that exist only as write intents. They are in no index.
    pub(super) fn written(context: &'a Context<'a>, after: &Position) -> Result<Self> {
        let Context { reader, query, selection, .. } = context;

        let mut documents = Vec::new();
        for (key, document) in reader.written(query.range(), query.direction())? {
            let sort_key = match (&selection.order, &document.value) {
                (None, _) => Vec::new(),
                _ if injected_bugs::is(Bug::UnorderedIntents) => continue,
                (Some(order), Value::Json(text)) => order.sort_key(Some(text)),
                (Some(order), Value::Raw(_)) => order.sort_key(None),
            };

            let position = Position::new(&sort_key, &[], key.as_bytes());
            if position.follows(after, query.direction()) {
                documents.push((position, ReadItem::new(key, document)));
            }
        }

        documents.sort_by(|a, b| a.0.compare(&b.0, query.direction()));
        Ok(Self::new(context, Rows::Written(documents.into_iter())))
    }

    fn new(context: &'a Context<'a>, rows: Rows<'a, 'd>) -> Self {
        let position = Position::default();
        Self {
            context,
            rows,
            position,
            head: Head::Unmatched,
            work: Work::default(),
            extract: Vec::new(),
        }
    }

    /// True if the page must end after the current head.
    pub(super) fn is_cut_off(&self) -> bool {
        matches!(&self.rows, Rows::Stored(driver) if driver.is_cut_off())
    }

    /// Moves to the next head. Returns false at the end.
    pub(super) fn advance(&mut self) -> Result<bool> {
        self.work = Work::default();
        let head = match &mut self.rows {
            Rows::Stored(driver) => {
                driver.next(&mut self.position, &mut self.work, &mut self.extract)?
            }
            Rows::Written(rest) => rest.next().map(|(at, item)| self.move_to_intent(at, item)),
        };

        let Some(head) = head else { return Ok(false) };
        self.head = head;
        Ok(true)
    }

    fn move_to_intent(&mut self, position: Position, item: ReadItem) -> Head {
        let before = self.context.work();
        self.context.meter.count_document(item.bytes());
        self.work = self.context.work().since(before);

        if let Some(prefix) = self.context.selection.common_prefix(position.key()) {
            self.position.set(&[], prefix);
            return Head::Prefix;
        }
        self.position = position;
        Head::Untested(item)
    }

    /// Returns the extract of the head, if it is a document that passes an aggregation's filter.
    pub(super) fn take_extract(&mut self) -> Result<Option<&[u8]>> {
        let selection = self.context.selection;
        let (item, is_certain) = match std::mem::replace(&mut self.head, Head::Unmatched) {
            Head::Extracted => return Ok(Some(&self.extract)),
            Head::Matched(item) => (item, true),
            Head::Untested(item) => (item, false),
            _ => return Ok(None),
        };

        let json = if let Some(Value::Json(text)) = &item.value { Some(&text[..]) } else { None };
        if !is_certain && !selection.matches_text(json) {
            return Ok(None);
        }

        let aggregation = selection.aggregation.as_ref().expect("the query is an aggregation");
        aggregation.extract(item.key.as_bytes(), json, &mut self.extract)?;
        Ok(Some(&self.extract))
    }

    /// Returns an item that has only the head's key and `value`.
    #[inline]
    fn bare_item(&self, value: Option<Value>) -> Result<ReadItem> {
        let key = stored_key(self.position.key())?;
        Ok(ReadItem { key, value, version: Version::ABSENT, ttl_seconds: None, lease: None })
    }

    /// Returns the head as the client receives it, if it is a document that passes the filter.
    pub(super) fn take_item(&mut self) -> Result<Option<ReadItem>> {
        let Context { query, selection, .. } = self.context;
        if selection.aggregation.is_some() {
            let extract = self.take_extract()?.map(Bytes::copy_from_slice);
            return extract.map(|bytes| self.bare_item(Some(Value::Raw(bytes)))).transpose();
        }

        let matches = |item: &ReadItem| item.value.as_ref().is_some_and(|it| selection.matches(it));

        let mut item = match std::mem::replace(&mut self.head, Head::Unmatched) {
            Head::Matched(item) => item,
            Head::Untested(item) if matches(&item) => item,
            Head::Counted => self.bare_item(None)?,
            _ => return Ok(None),
        };

        let value = item.value.take().filter(|_| !query.keys_only());
        item.value = value.map(|value| selection.project(value));
        Ok(Some(item))
    }
}

/// Orders the max-heap so that the next position is on top. A document precedes a dead row with
/// the same position, such as the row that its write intent replaces.
impl Ord for Source<'_, '_> {
    fn cmp(&self, other: &Self) -> Ordering {
        let is_live = |it: &Self| !matches!(it.head, Head::Unmatched);
        let order = other.position.compare(&self.position, self.context.query.direction());
        order.then_with(|| is_live(self).cmp(&is_live(other)))
    }
}

impl PartialOrd for Source<'_, '_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Source<'_, '_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Source<'_, '_> {}
