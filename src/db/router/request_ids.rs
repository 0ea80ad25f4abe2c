//! A cache of the request ids that this node has recently accepted, with each write's fingerprint.
//!
//! A shard remembers only the ids of its own writes, so it cannot detect that an id was reused for
//! keys in another shard. This cache rejects such reuse on a best-effort basis: it covers only
//! requests to this node since it started, and evicts the oldest ids when full. A retry of the same
//! write always passes, and its shards return the original result.
//!
//! Used by `router/mod.rs` and `router/batch.rs` before a write is proposed.

use std::collections::HashMap;
use std::collections::hash_map::{Entry, RandomState};
use std::hash::BuildHasher;

use kvstore_core::types::{REQUEST_ID_KEPT, RequestId};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::state_machine::Fingerprint;

/// Number of lock stripes.
const PARTS: usize = 16;

/// Maximum number of ids in each of a lock stripe's two maps, `recent` and `older`. The whole cache
/// takes at most 11 MiB.
const HALF_MAX: usize = 7_168;

/// A lock-striped cache from request ids to write fingerprints.
#[derive(Default)]
pub(super) struct RequestIds {
    hasher: RandomState,
    parts: [Mutex<Part>; PARTS],
}

/// One lock stripe of the cache, keyed by the hash of the request id. When the `recent` map is
/// full, it replaces the `older` map, whose ids are evicted.
#[derive(Default)]
struct Part {
    recent: HashMap<u64, ClaimedId>,
    older: HashMap<u64, ClaimedId>,
}

struct ClaimedId {
    write: Fingerprint,
    at: Instant,
}

impl RequestIds {
    /// Records that `id` belongs to `write`. Returns false if it belongs to a different write.
    pub(super) fn claim(&self, id: &RequestId, write: Fingerprint) -> bool {
        let hash = self.hasher.hash_one(id);
        let part = usize::from(hash.to_le_bytes()[0]) % PARTS;
        let mut part = self.parts[part].lock();
        part.claim(hash, write, Instant::now())
    }
}

impl Part {
    fn claim(&mut self, hash: u64, write: Fingerprint, now: Instant) -> bool {
        let is_kept = |taken: &ClaimedId| now.duration_since(taken.at) < REQUEST_ID_KEPT;
        if let Some(taken) = self.older.get(&hash).filter(|taken| is_kept(taken)) {
            return taken.write == write;
        }
        if self.recent.len() >= HALF_MAX {
            self.older = std::mem::take(&mut self.recent);
        }
        match self.recent.entry(hash) {
            Entry::Occupied(taken) if is_kept(taken.get()) => taken.get().write == write,
            entry => {
                entry.insert_entry(ClaimedId { write, at: now });
                true
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use kvstore_core::command::Change;
    use kvstore_core::types::Key;

    use super::*;

    fn write(key: &str) -> Fingerprint {
        let key = Key::new(key.to_owned()).expect("a key");
        Fingerprint::of(&Change::Delete { key, if_version: None })
    }

    fn id(number: usize) -> RequestId {
        RequestId::new(&number.to_string()).expect("an id")
    }

    #[tokio::test(start_paused = true)]
    async fn expired_id_can_be_reused_for_another_write() {
        let ids = RequestIds::default();
        assert!(ids.claim(&id(1), write("a")));
        tokio::time::advance(REQUEST_ID_KEPT.saturating_sub(Duration::from_millis(1))).await;
        assert!(ids.claim(&id(1), write("a")), "a retry");
        assert!(!ids.claim(&id(1), write("b")));
        tokio::time::advance(Duration::from_millis(1)).await;
        assert!(ids.claim(&id(1), write("b")));
        assert!(!ids.claim(&id(1), write("a")));
    }

    #[test]
    fn full_table_forgets_the_oldest_ids_only() {
        let ids = RequestIds::default();
        let count = 4 * PARTS * HALF_MAX;
        for number in 0..count {
            assert!(ids.claim(&id(number), write("a")));
        }
        assert!(!ids.claim(&id(count - 1), write("b")), "the newest");
        assert!(ids.claim(&id(0), write("b")), "the oldest");
        let held = ids.parts.iter().map(|part| part.lock()).map(|part| {
            assert!(part.recent.len() <= HALF_MAX && part.older.len() <= HALF_MAX);
            part.recent.len() + part.older.len()
        });
        assert!(held.sum::<usize>() >= PARTS * HALF_MAX);
    }
}
