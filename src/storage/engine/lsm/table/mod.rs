//! SSTables ("tables"): immutable files of entries in internal key order, shared by concurrent
//! readers.
//!
//! | module | purpose |
//! |---|---|
//! | [`mod@format`] | file layout, footer, block compression and checksums |
//! | [`block`], [`block_builder`] | data blocks |
//! | [`index`] | maps a key to its data block |
//! | [`filter`] | Bloom filter |
//! | [`range_deletions`], [`properties`] | metadata blocks |
//! | [`builder`] | writes a table |
//! | [`source`] | block I/O and readahead |
//! | [`reader`] | opens a table and serves point lookups |
//! | [`cursor`] | iterates over entries |
//! | [`verify`] | verifies an entire table |
//! | [`salvage`] | reads the intact blocks of a corrupt table |
//!
//! # Cost of a point lookup
//!
//! A lookup reads one cache line of the Bloom filter, binary-searches the index's key heads (8
//! bytes per block), and loads the block's cache slot. Within the block, it reads the fingerprints,
//! the offsets and key of each matching entry, and finally the value.
//!
//! # Corruption
//!
//! Every byte is covered by a checksum that also includes the table's uid and the block's offset,
//! so both bit flips and misplaced blocks are detected. Bytes with a valid checksum are still
//! parsed as untrusted input: no input can make these modules panic, read outside a block or
//! allocate unbounded memory. Fuzz targets check this for each decoder, and for [`Table::open`] on
//! arbitrary files.

pub(crate) mod block;
pub(crate) mod block_builder;
pub(crate) mod builder;
pub(crate) mod cursor;
pub(crate) mod filter;
pub(crate) mod format;
#[cfg(any(test, feature = "testing"))]
pub(crate) mod fuzzing;
pub(crate) mod index;
mod lookups;
pub(crate) mod properties;
pub(crate) mod range_deletions;
pub(crate) mod reader;
mod salvage;
pub(crate) mod source;
mod verify;

#[cfg(test)]
mod tests;

pub(crate) use self::builder::{TableBuilder, TableMetadata};
pub(crate) use self::cursor::TableCursor;
pub(crate) use self::format::TableUid;
pub(crate) use self::lookups::{LookupCounts, Lookups};
pub(crate) use self::properties::{Properties, UpperBound};
pub(crate) use self::range_deletions::{Fragment, RangeDeletions};
pub(crate) use self::reader::Table;
pub(crate) use self::salvage::TableSalvage;
pub(crate) use self::source::Access;
pub(crate) use self::verify::ChecksumPass;
