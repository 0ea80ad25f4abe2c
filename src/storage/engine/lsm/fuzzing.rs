//! Fuzz targets for the environment's decoders: see [`crate::fuzzing`]. The targets for tables and
//! manifests are defined in their own modules.

use super::catalogue::Catalogue;
use super::manifest::encode_edit;
pub use super::manifest::fuzzing::{manifest, manifest_edit};
pub use super::table::fuzzing::{
    data_block, filter, index_block, properties, range_deletions, sealed_block, table, table_footer,
};
use super::{checkpoint as checkpoints, recovery};
use crate::engine::{Operation, WriteBatch};

/// Fuzzes the decoder of the `catalogue` file.
pub fn catalogue(data: &[u8]) {
    for bytes in [data.to_vec(), with_crc(data)] {
        if let Ok(catalogue) = Catalogue::decode(&bytes) {
            assert_eq!(Catalogue::decode(&catalogue.encode()), Ok(catalogue));
        }
    }
}

/// Fuzzes the decoder of the `checkpoint` file.
pub fn checkpoint(data: &[u8]) {
    for bytes in [data.to_vec(), with_crc(data)] {
        if let Ok(tree) = checkpoints::decode(&bytes) {
            assert_eq!(checkpoints::decode(&checkpoints::encode(&tree)), Ok(tree.clone()));
            let mut body = Vec::new();
            encode_edit(&tree, &mut body);
            manifest_edit(&body);
        }
    }
}

/// Fuzzes the write batch decoder, both on a bare batch and on a log record, where the seqno of the
/// first operation precedes the batch.
pub fn write_batch(data: &[u8]) {
    if let Some((_, batch)) = recovery::decode(data) {
        check_round_trip(&batch);
    }
    let Some(batch) = WriteBatch::decode(data) else { return };
    assert_eq!(batch.encoded(), data, "decoding preserves the encoded bytes");
    check_round_trip(&batch);
}

fn check_round_trip(batch: &WriteBatch) {
    let mut again = WriteBatch::new();
    again.advance_clock(batch.clock());
    for operation in batch.operations() {
        match operation {
            Operation::Put { key, value, expires_at } => again.put(&[key], &[value], expires_at),
            Operation::Delete { key } => again.delete(&[key]),
            Operation::DeleteRange { start, end } => again.delete_range(start, end),
        }
    }
    assert_eq!(again.len(), batch.len());
    assert!(again.operations().eq(batch.operations()), "operations are written as they were read");
    let decoded = WriteBatch::decode(again.encoded());
    assert_eq!(decoded, Some(again), "the re-encoded batch round-trips");
}

/// Returns `data` with its last four bytes replaced by the checksum of the rest.
fn with_crc(data: &[u8]) -> Vec<u8> {
    let mut bytes = data.to_vec();
    if let Some((body, checksum)) = bytes.split_last_chunk_mut() {
        *checksum = crc32c::crc32c(body).to_le_bytes();
    }
    bytes
}
