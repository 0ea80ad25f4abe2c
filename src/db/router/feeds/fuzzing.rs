//! The fuzz target for spools, exported through [`crate::router::fuzzing`].

use super::rows::Chunk;

/// Fuzzes the decoder of a spool's chunks.
pub fn feed_chunk(data: &[u8]) {
    if let Some(chunk) = Chunk::decode(data) {
        assert_eq!(chunk.encode(), data);
    }
}
