//! A bounded log of the keys of an engine's latest puts. It brings what a scan saw at its read
//! point up to date, so that scans can record sparse ranges under a steady write load.

use super::key_list::KeyList;
use crate::engine::Seqno;

/// The log drops its older half when the newer half reaches this size.
const HALF_BYTES: usize = if cfg!(test) { 256 } else { 128 << 10 };

/// The keys of all puts after some seqno.
#[derive(Debug)]
pub(super) struct RecentPuts {
    complete_after: Seqno,
    older: Half,
    newer: Half,
}

#[derive(Debug, Default)]
struct Half {
    keys: KeyList,
    /// For each key, the last seqno of its batch.
    seqnos: Vec<Seqno>,
}

impl RecentPuts {
    /// Creates a log that will receive all puts after the given seqno.
    pub(super) fn new(complete_after: Seqno) -> Self {
        Self { complete_after, older: Half::default(), newer: Half::default() }
    }

    /// Appends a key of the batch that ends at seqno `last`.
    pub(super) fn push(&mut self, key: &[u8], last: Seqno) {
        if self.newer.keys.size_bytes() + size_of_val(self.newer.seqnos.as_slice()) >= HALF_BYTES {
            self.complete_after = self.older.seqnos.last().copied().unwrap_or(self.complete_after);
            self.older.keys.clear();
            self.older.seqnos.clear();
            std::mem::swap(&mut self.older, &mut self.newer);
        }

        self.newer.keys.push(key);
        self.newer.seqnos.push(last);
    }

    /// Returns the keys put after the read point `at`, or `None` if the log lacks some of them.
    pub(super) fn after(&self, at: Seqno) -> Option<impl Iterator<Item = &[u8]>> {
        let keys = [&self.older, &self.newer].into_iter().flat_map(move |half| {
            half.keys.iter_from(half.seqnos.partition_point(|&seqno| seqno <= at))
        });
        (self.complete_after <= at).then_some(keys)
    }
}
