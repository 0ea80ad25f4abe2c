//! Version 2 of bbolt's file format: B+ trees, called **buckets**, in pages of a fixed size.
//!
//! Pages 0 and 1 are meta pages, of which the one with the higher transaction id is current. It
//! points to the root bucket, whose entries are the named buckets. A **node** of a tree occupies
//! consecutive pages. Numbers are little-endian, and sizes in parentheses are in bytes.
//!
//! | Structure | Fields |
//! |---|---|
//! | Node | header, elements, then each element's key and value |
//! | Header | page id (8), kind (2), number of elements (2), number of further pages (4) |
//! | Branch element | distance to the key, key size (4 each), the child's page id (8) |
//! | Leaf element | flags, distance to the key, key size, value size (4 each) |
//! | Bucket value | root page id, sequence (8 each); a leaf follows if the page id is 0 |
//! | Meta page | header; magic, version, page size, flags (4 each); the root bucket's value; free list's page id, number of pages, transaction id, FNV-1a checksum (8 each) |
//!
//! `docs/internals/etcd.md` explains why this module does not use a library.

mod load;
mod scan;

use bytes::{Buf as _, BufMut as _};

pub(crate) use self::load::{LoadedDatabase, Loader};
pub(crate) use self::scan::{Cursor, Database, Entry};
use crate::etcd_snapshot::failure::{Error, Result};

pub(crate) const MAGIC: u32 = 0xed0c_daed;
const VERSION: u32 = 2;

pub(crate) const HEADER_BYTES: usize = 16;
const ELEMENT_BYTES: usize = 16;
const BUCKET_BYTES: usize = 16;
const META_BYTES: usize = 64;
const META_PAGES: u64 = 2;

// The kinds of pages.
const BRANCH: u16 = 0x01;
const LEAF: u16 = 0x02;
const META: u16 = 0x04;
const FREE_LIST: u16 = 0x10;

/// The flag of a leaf element whose value is a bucket.
const BUCKET_FLAG: u32 = 0x01;

struct Header {
    page: u64,
    kind: u16,
    count: u16,
    overflow: u32,
}

impl Header {
    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEADER_BYTES);
        bytes.put_u64_le(self.page);
        bytes.put_u16_le(self.kind);
        bytes.put_u16_le(self.count);
        bytes.put_u32_le(self.overflow);
        bytes
    }

    /// Decodes the first [`HEADER_BYTES`] of `bytes`.
    fn decode(mut bytes: &[u8]) -> Self {
        Self {
            page: bytes.get_u64_le(),
            kind: bytes.get_u16_le(),
            count: bytes.get_u16_le(),
            overflow: bytes.get_u32_le(),
        }
    }
}

/// The contents of a meta page after its header.
#[derive(Clone, Copy)]
struct Meta {
    page_size: u32,
    root: u64,
    free_list: u64,
    pages: u64,
    transaction: u64,
}

impl Meta {
    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(META_BYTES);
        for number in [MAGIC, VERSION, self.page_size, 0] {
            bytes.put_u32_le(number);
        }
        for number in [self.root, 0, self.free_list, self.pages, self.transaction] {
            bytes.put_u64_le(number);
        }

        bytes.put_u64_le(fnv1a(&bytes));
        bytes
    }

    /// Decodes exactly [`META_BYTES`].
    fn decode(bytes: &[u8]) -> Result<Self> {
        let (mut fields, mut checksum) = bytes.split_at(META_BYTES - size_of::<u64>());
        if fnv1a(fields) != checksum.get_u64_le() {
            return Err(Error::Corrupt("a meta page does not match its checksum".to_owned()));
        }

        let [_magic, version, page_size, _flags] = std::array::from_fn(|_| fields.get_u32_le());
        if version != VERSION {
            let cause = format!("its bbolt format has version {version} instead of {VERSION}");
            return Err(Error::Unsupported(cause));
        }
        if !(512..=1 << 20).contains(&page_size) {
            let cause = format!("its pages have {page_size} bytes instead of 512 bytes to 1 MiB");
            return Err(Error::Unsupported(cause));
        }

        let [root, _sequence, free_list, pages, transaction] =
            std::array::from_fn(|_| fields.get_u64_le());
        Ok(Self { page_size, root, free_list, pages, transaction })
    }
}

fn fnv1a(bytes: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, step)
}
