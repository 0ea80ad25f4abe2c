//! Bottom-up bulk loading of a bbolt database from sorted entries. Only the rightmost node of each
//! level is in memory.

use std::collections::BTreeMap;
use std::io::{Chain, Cursor, Read as _, Take};
use std::{io, mem};

use bytes::BufMut as _;
use kvstore_encryption::UnnamedFile;

use super::{
    BRANCH, BUCKET_FLAG, ELEMENT_BYTES, FREE_LIST, HEADER_BYTES, Header, LEAF, META, META_PAGES,
    Meta,
};
use crate::etcd_snapshot::scratch::ScratchFile;

/// A finished database. The meta pages come first but are known last, so they stay in memory.
pub(crate) type LoadedDatabase = Take<Chain<Cursor<Vec<u8>>, UnnamedFile>>;
use crate::etcd_snapshot::sort::Pair;

const PAGE_BYTES: usize = 4096;

/// The children of a full branch. With etcd's keys of up to 18 bytes, they fit into one page.
const FAN_OUT: usize = if cfg!(test) { 4 } else { 112 };

/// bbolt panics when it rebalances the only child of a branch. Leaves have the same minimum, except
/// for the last leaf, because a single entry could leave half of its page empty.
const ELEMENTS_MIN: usize = 2;

/// Writes a database, one bucket at a time.
pub(crate) struct Loader {
    file: ScratchFile,
    pages: u64,
    /// The root page of each finished bucket.
    buckets: BTreeMap<&'static str, u64>,
    leaf: Vec<Pair>,
    leaf_bytes: usize,
    /// For each level, starting at the leaves, the written nodes that have no parent yet.
    levels: Vec<Vec<Child>>,
}

struct Child {
    first_key: Vec<u8>,
    page: u64,
}

impl Loader {
    pub(crate) const fn new(file: ScratchFile) -> Self {
        Self {
            file,
            pages: META_PAGES,
            buckets: BTreeMap::new(),
            leaf: Vec::new(),
            leaf_bytes: HEADER_BYTES,
            levels: Vec::new(),
        }
    }

    /// Adds an entry to the current bucket. Keys must ascend.
    pub(crate) fn add(&mut self, key: Vec<u8>, value: Vec<u8>) -> io::Result<()> {
        assert!(self.leaf.last().is_none_or(|(last, _)| *last < key), "keys must ascend");

        let bytes = ELEMENT_BYTES + key.len() + value.len();
        let fits = self.leaf_bytes + bytes <= self.leaf_bytes.next_multiple_of(PAGE_BYTES);
        if !fits && self.leaf.len() >= ELEMENTS_MIN {
            self.flush_leaf()?;
        }

        self.leaf.push((key, value));
        self.leaf_bytes += bytes;
        Ok(())
    }

    /// Names the current bucket, and starts the next bucket.
    pub(crate) fn finish_bucket(&mut self, name: &'static str) -> io::Result<()> {
        self.flush_leaf()?;

        let mut level = 0;
        while self.levels[level].len() > 1 {
            self.flush_branch(level, self.levels[level].len())?;
            level += 1;
        }
        assert_eq!(level + 1, self.levels.len(), "only the top level has a single node");

        self.buckets.insert(name, self.levels[level][0].page);
        self.levels.clear();
        Ok(())
    }

    /// Returns the database, positioned at its start.
    pub(crate) fn finish(mut self) -> io::Result<LoadedDatabase> {
        assert!(self.leaf.is_empty(), "the last bucket must be finished");

        let buckets = mem::take(&mut self.buckets).into_iter();
        let entry = |(name, root)| (Vec::from(name), [root, 0].map(u64::to_le_bytes).concat());
        let root = self.write_leaf(&buckets.map(entry).collect::<Vec<_>>(), BUCKET_FLAG)?;
        let free_list = self.write_node(FREE_LIST, &[], &[])?;

        let file = self.file.finish()?;
        let page_size = narrow(PAGE_BYTES)?;
        let mut meta_pages = Vec::new();
        for page in 0..META_PAGES {
            let header = Header { page, kind: META, count: 0, overflow: 0 };
            let meta = Meta { page_size, root, free_list, pages: self.pages, transaction: page };
            meta_pages.extend([header.encode(), meta.encode()].concat());
            meta_pages.resize(meta_pages.len().next_multiple_of(PAGE_BYTES), 0);
        }

        let size = meta_pages.len() as u64 + file.size();
        Ok(Cursor::new(meta_pages).chain(file).take(size))
    }

    fn flush_leaf(&mut self) -> io::Result<()> {
        let entries = mem::take(&mut self.leaf);
        self.leaf_bytes = HEADER_BYTES;

        let page = self.write_leaf(&entries, 0)?;
        let (first_key, _) = entries.into_iter().next().unwrap_or_default();
        self.add_child(0, Child { first_key, page })
    }

    fn add_child(&mut self, level: usize, child: Child) -> io::Result<()> {
        if level == self.levels.len() {
            self.levels.push(Vec::new());
        }
        self.levels[level].push(child);

        // Keep enough children for the level's last branch.
        if self.levels[level].len() == FAN_OUT + ELEMENTS_MIN {
            self.flush_branch(level, FAN_OUT)?;
        }
        Ok(())
    }

    /// Writes the parent of the first `count` nodes of `level`.
    fn flush_branch(&mut self, level: usize, count: usize) -> io::Result<()> {
        assert!(count >= ELEMENTS_MIN, "a branch needs several children");
        let mut children: Vec<_> = self.levels[level].drain(..count).collect();

        let mut elements = Vec::new();
        let mut position = count * ELEMENT_BYTES;
        for Child { first_key, page } in &children {
            elements.put_u32_le(narrow(position - elements.len())?);
            elements.put_u32_le(narrow(first_key.len())?);
            elements.put_u64_le(*page);
            position += first_key.len();
        }

        let keys: Vec<_> = children.iter().map(|child| &child.first_key[..]).collect();
        let page = self.write_node(BRANCH, &elements, &keys)?;
        self.add_child(level + 1, Child { page, ..children.swap_remove(0) })
    }

    fn write_leaf(&mut self, entries: &[Pair], flags: u32) -> io::Result<u64> {
        let mut elements = Vec::new();
        let mut position = entries.len() * ELEMENT_BYTES;
        for (key, value) in entries {
            let distance = position - elements.len();
            elements.put_u32_le(flags);
            for number in [distance, key.len(), value.len()] {
                elements.put_u32_le(narrow(number)?);
            }
            position += key.len() + value.len();
        }

        let data: Vec<_> = entries.iter().flat_map(|(key, value)| [&key[..], value]).collect();
        self.write_node(LEAF, &elements, &data)
    }

    /// Appends a node, and returns its page id.
    fn write_node(&mut self, kind: u16, elements: &[u8], data: &[&[u8]]) -> io::Result<u64> {
        let data_bytes: usize = data.iter().map(|part| part.len()).sum();
        let bytes = HEADER_BYTES + elements.len() + data_bytes;
        let pages = bytes.div_ceil(PAGE_BYTES);
        let count = narrow(elements.len() / ELEMENT_BYTES)?;
        let header = Header { page: self.pages, kind, count, overflow: narrow(pages - 1)? };

        self.file.append(&header.encode())?;
        self.file.append(elements)?;
        for part in data {
            self.file.append(part)?;
        }
        self.file.append(&[0; PAGE_BYTES][..pages * PAGE_BYTES - bytes])?;

        self.pages += pages as u64;
        Ok(header.page)
    }
}

fn narrow<T: TryFrom<usize>>(size: usize) -> io::Result<T> {
    T::try_from(size).map_err(|_| io::Error::other(format!("bbolt cannot store the size {size}")))
}
