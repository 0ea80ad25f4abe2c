//! Shares decoded changes that may be too large for a feed's buffer.
//!
//! Every watcher reads such a change from the change log, and a copy for each would exhaust the node.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use kvstore_core::types::ShardId;
use parking_lot::Mutex;

use super::feed::{Change, ChangeList};
use crate::state_machine::Changes;

const LARGE_BYTES_MIN: usize = 1 << 20;

/// The large changes that any watcher holds, by shard and sequence number.
#[derive(Default)]
pub(super) struct LargeChanges(Mutex<BTreeMap<(ShardId, u64), Weak<Change>>>);

impl LargeChanges {
    /// Returns a list of only the change `number`, if it is in memory.
    pub(super) fn get(&self, shard: ShardId, number: u64) -> Option<ChangeList> {
        Some(std::iter::once(self.find(shard, number)?).collect())
    }

    /// Decodes the `changes` of `shard`, except for those that are in memory already.
    pub(super) fn decode(&self, shard: ShardId, changes: &Changes) -> ChangeList {
        let rows = changes.rows.iter().zip(changes.from..);
        rows.map(|(row, number)| self.decode_row(shard, number, row)).collect()
    }

    fn decode_row(&self, shard: ShardId, number: u64, row: &Bytes) -> Arc<Change> {
        if row.len() < LARGE_BYTES_MIN {
            return Arc::new(Change::decode(row));
        }
        if let Some(change) = self.find(shard, number) {
            return change;
        }

        let change = Arc::new(Change::decode(row));
        let mut shared = self.0.lock();
        shared.retain(|_, change| change.strong_count() > 0);
        shared.insert((shard, number), Arc::downgrade(&change));
        change
    }

    fn find(&self, shard: ShardId, number: u64) -> Option<Arc<Change>> {
        self.0.lock().get(&(shard, number))?.upgrade()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_change_is_shared_while_a_watcher_holds_it() {
        let large = LargeChanges::default();
        let rows = vec![Bytes::from(vec![0; 100]), Bytes::from(vec![0; LARGE_BYTES_MIN])];
        let changes = Changes { from: 5, rows };

        let first = large.decode(ShardId(1), &changes);
        assert_eq!(large.decode(ShardId(1), &changes)[1].id, first[1].id);
        assert_eq!(large.get(ShardId(1), 6).map(|list| list[0].id), Some(first[1].id));
        assert!(large.get(ShardId(1), 5).is_none() && large.get(ShardId(2), 6).is_none());

        drop(first);
        assert!(large.get(ShardId(1), 6).is_none());
    }
}
