//! Scans the buckets of an untrusted bbolt database.
//!
//! bbolt has no page checksums, so every number is validated before use. A scan visits at most as
//! many pages as the file has, and entries cannot overlap, so its work is linear in the file's size.

use std::ops::Range;

use bytes::{Buf as _, Bytes};

use super::{
    BRANCH, BUCKET_BYTES, BUCKET_FLAG, ELEMENT_BYTES, HEADER_BYTES, Header, LEAF, META_BYTES,
    META_PAGES, Meta,
};
use crate::etcd_snapshot::failure::{Error, Result};
use crate::etcd_snapshot::source::{Source, index};

/// Far above the height of a real tree, whose branches have dozens of children.
const DEPTH_MAX: usize = 24;

/// bbolt's own limit.
const KEY_BYTES_MAX: u64 = 32 << 10;

/// Limits the memory that a corrupt size can claim. By default, etcd accepts 1.5 MiB.
const VALUE_BYTES_MAX: u64 = 64 << 20;

/// An open database. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Database {
    source: Source,
    meta: Meta,
}

/// An entry of a bucket.
pub(crate) struct Entry {
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
    /// The value's position in the file.
    pub(crate) location: Range<u64>,
    is_bucket: bool,
}

impl Database {
    /// Reads the meta pages. Unlike bbolt, this fails if either page is corrupt, because the other
    /// page may lack the last writes, and there is no write-ahead log from which to recover them.
    pub(crate) fn open(source: Source) -> Result<Self> {
        let read_meta = |page_start: u32| {
            let start = u64::from(page_start) + HEADER_BYTES as u64;
            Meta::decode(&source.read(start..start + META_BYTES as u64)?)
        };
        let first = read_meta(0)?;
        let second = read_meta(first.page_size)?;

        let meta = if second.transaction > first.transaction { second } else { first };
        source.check_size(meta.pages.saturating_mul(meta.page_size.into()))?;
        Ok(Self { source, meta })
    }

    /// Returns a cursor at the start of the bucket `name`, if the bucket exists.
    pub(crate) fn bucket(&self, name: &str) -> Result<Option<Cursor>> {
        let mut buckets = self.cursor(self.node(self.meta.root)?);
        while let Some(entry) = buckets.next()? {
            if entry.key == name {
                return Ok(Some(self.cursor(self.root_of(entry)?)));
            }
        }
        Ok(None)
    }

    fn root_of(&self, bucket: Entry) -> Result<Node> {
        let Entry { mut value, location, is_bucket, .. } = bucket;
        if !is_bucket || value.len() < BUCKET_BYTES {
            return Err(corrupt(location.start, "a bucket is malformed"));
        }

        match value.split_to(BUCKET_BYTES).get_u64_le() {
            0 => Node::new(value, location.start + BUCKET_BYTES as u64..location.end),
            page => self.node(page),
        }
    }

    fn cursor(&self, root: Node) -> Cursor {
        Cursor {
            database: self.clone(),
            path: vec![root],
            last_key: Bytes::new(),
            separator: Bytes::new(),
            bytes_left: self.source.size(),
        }
    }

    fn node(&self, page: u64) -> Result<Node> {
        let pages = self.meta.pages;
        if !(META_PAGES..pages).contains(&page) {
            return Err(Error::Corrupt(format!("a tree refers to page {page} of {pages}")));
        }

        let page_size = u64::from(self.meta.page_size);
        let start = page * page_size;
        let first_page = self.source.read(start..start + page_size)?;

        let header = Header::decode(&first_page);
        let end_page = page + 1 + u64::from(header.overflow);
        if header.page != page || end_page > pages {
            return Err(corrupt(start, "a page header is invalid"));
        }
        Node::new(first_page, start..end_page * page_size)
    }
}

/// A node, and the position of a scan within the node. All positions are offsets in the file.
#[derive(Clone)]
struct Node {
    location: Range<u64>,
    /// The first bytes of the node. The rest is read on demand.
    prefix: Bytes,
    is_leaf: bool,
    /// The elements that were not read yet.
    elements: Range<u64>,
    /// Where the next element's key must start.
    next_key: u64,
}

enum Element {
    Entry(Entry),
    Child { separator: Bytes, page: u64 },
}

impl Node {
    fn new(prefix: Bytes, location: Range<u64>) -> Result<Self> {
        let header = prefix.get(..HEADER_BYTES).map(Header::decode);
        let header = header.filter(|it| it.kind == LEAF || it.kind == BRANCH && it.count > 0);
        let header = header.ok_or_else(|| corrupt(location.start, "a page is not a tree node"))?;

        let start = location.start + HEADER_BYTES as u64;
        let end = start + u64::from(header.count) * ELEMENT_BYTES as u64;
        let is_leaf = header.kind == LEAF;
        Ok(Self { location, prefix, is_leaf, elements: start..end, next_key: end })
    }

    fn next(&mut self, source: &Source) -> Result<Option<Element>> {
        if self.elements.is_empty() {
            return Ok(None);
        }
        let start = self.elements.start;
        self.elements.start += ELEMENT_BYTES as u64;
        let mut fields = self.read(source, start..self.elements.start)?;

        let flags = if self.is_leaf { fields.get_u32_le() } else { 0 };
        let key_start = start + u64::from(fields.get_u32_le());
        let key_bytes = u64::from(fields.get_u32_le());
        if key_start != self.next_key || key_bytes > KEY_BYTES_MAX {
            return Err(corrupt(start, "a key has an invalid position or size"));
        }

        self.next_key += key_bytes;
        let key = self.read(source, key_start..self.next_key)?;
        if !self.is_leaf {
            return Ok(Some(Element::Child { separator: key, page: fields.get_u64_le() }));
        }

        let location = self.next_key..self.next_key + u64::from(fields.get_u32_le());
        self.next_key = location.end;
        let value = self.read(source, location.clone())?;
        Ok(Some(Element::Entry(Entry { key, value, location, is_bucket: flags == BUCKET_FLAG })))
    }

    fn read(&self, source: &Source, range: Range<u64>) -> Result<Bytes> {
        let Range { start, end } = self.location;
        if range.end > end {
            return Err(corrupt(start, "an entry extends beyond its page"));
        }
        if range.end - start <= self.prefix.len() as u64 {
            return Ok(self.prefix.slice(index(range.start - start)..index(range.end - start)));
        }

        let bytes = range.end - range.start;
        if bytes > VALUE_BYTES_MAX {
            let cause = format!("a record has {bytes} bytes, above the limit of {VALUE_BYTES_MAX}");
            return Err(Error::Unsupported(cause));
        }
        source.read(range)
    }
}

/// A depth-first scan of a bucket.
#[derive(Clone)]
pub(crate) struct Cursor {
    database: Database,
    /// The nodes from the root to the current position.
    path: Vec<Node>,
    last_key: Bytes,
    /// The lower bound that the last branch has set for the following keys.
    separator: Bytes,
    /// The total size of the nodes that the scan may still visit.
    bytes_left: u64,
}

impl Cursor {
    /// Returns the next entry in key order.
    pub(crate) fn next(&mut self) -> Result<Option<Entry>> {
        while let Some(node) = self.path.last_mut() {
            let start = node.location.start;
            match node.next(&self.database.source)? {
                None => drop(self.path.pop()),
                Some(Element::Child { separator, page }) if self.is_in_order(&separator) => {
                    self.separator = separator;
                    self.descend(page)?;
                }
                Some(Element::Entry(entry)) if self.is_in_order(&entry.key) => {
                    self.last_key = entry.key.clone();
                    return Ok(Some(entry));
                }
                Some(_) => return Err(corrupt(start, "keys are out of order")),
            }
        }
        Ok(None)
    }

    fn is_in_order(&self, key: &Bytes) -> bool {
        *key > self.last_key && *key >= self.separator
    }

    fn descend(&mut self, page: u64) -> Result<()> {
        let node = self.database.node(page)?;
        let Range { start, end } = node.location;
        if node.elements.is_empty() {
            return Err(corrupt(start, "a page below the root is empty"));
        }
        if self.path.len() == DEPTH_MAX || end - start > self.bytes_left {
            return Err(corrupt(start, "pages overlap or form a cycle"));
        }

        self.bytes_left -= end - start;
        self.path.push(node);
        Ok(())
    }
}

impl Entry {
    /// Returns the error for an entry whose contents are invalid.
    pub(crate) fn malformed(&self) -> Error {
        corrupt(self.location.start, "a record is malformed")
    }
}

fn corrupt(offset: u64, problem: &str) -> Error {
    Error::Corrupt(format!("{problem} at offset {offset}"))
}
