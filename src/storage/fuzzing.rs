//! Fuzz targets, one for each decoder of on-disk data. They are built only for the fuzzers in
//! `fuzz/` and for the tests that replay the seed corpus.
//!
//! Each target accepts arbitrary bytes and checks three properties: the decoder does not panic, its
//! allocations are bounded, and anything it accepts can be iterated, searched and re-encoded, and
//! round-trips unchanged.
//!
//! Because random bytes would never pass a checksum, each input is tried twice: unmodified, and
//! with all checksums fixed up.

pub mod seeds;

pub use crate::engine::lsm::fuzzing::{
    catalogue, checkpoint, data_block, filter, index_block, manifest, manifest_edit, properties,
    range_deletions, sealed_block, table, table_footer, write_batch,
};
pub use crate::wal::fuzzing::{wal_record, wal_segment};

/// A fuzz target function.
pub type Target = fn(&[u8]);

/// All targets by name. The fuzz target and the directory of its seeds have the same name.
pub const TARGETS: [(&str, Target); 15] = [
    ("catalogue", catalogue),
    ("checkpoint", checkpoint),
    ("data_block", data_block),
    ("filter", filter),
    ("index_block", index_block),
    ("manifest", manifest),
    ("manifest_edit", manifest_edit),
    ("properties", properties),
    ("range_deletions", range_deletions),
    ("sealed_block", sealed_block),
    ("table", table),
    ("table_footer", table_footer),
    ("wal_record", wal_record),
    ("wal_segment", wal_segment),
    ("write_batch", write_batch),
];

#[cfg(test)]
mod tests;
