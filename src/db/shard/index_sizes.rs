//! Estimates the sizes of a replica's secondary indexes without reading their rows.

use kvstore_core::error::Result;
use kvstore_storage::engine::KeyRange;

use super::ReadHandle;
use crate::state_machine::indexes::ShardIndex;

impl ReadHandle {
    /// Returns the stored bytes of each index in `ids`, or 0 if the replica lacks the index.
    pub(crate) fn index_sizes(&self, ids: &[u64]) -> Result<Vec<u64>> {
        let catalog = self.indexes().unwrap_or_default();
        let engine = self.0.state().engine();

        let size_of = |id: &u64| {
            let index = catalog.indexes.iter().find(|index| index.id == *id);
            let mut bytes = 0;
            for rows in index.into_iter().flat_map(ShardIndex::row_ranges) {
                bytes +=
                    engine.approximate_size(KeyRange::new(&rows.start, Some(&rows.end)))?.bytes;
            }
            Ok(bytes)
        };
        ids.iter().map(size_of).collect()
    }
}
