//! Request ids that this node has taken lately, with the write that each belongs to.
//!
//! A shard keeps the ids of its own writes, and knows no other shard. So this table refuses an id
//! that comes back with another write, wherever its keys are. It is a net, not a promise: it knows
//! what this node's callers sent since the start, and forgets the oldest ids when it is full. A
//! repeat of the same write always passes. Its shards answer it as they did before.
//!
//! Callers: `router/mod.rs` and `router/batch.rs`, before a write is proposed.

use std::collections::HashMap;
use std::collections::hash_map::{Entry, RandomState};
use std::hash::BuildHasher;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::state_machine::Fingerprint;
use crate::types::{REQUEST_ID_KEPT, RequestId};

/// Parts of the table, each behind a lock of its own.
const PARTS: usize = 16;

/// Most ids in one half of a part. The table takes at most 11 MiB.
const HALF_MAX: usize = 7_168;

/// See the [module](self).
#[derive(Default)]
pub(super) struct RequestIds {
    hasher: RandomState,
    parts: [Mutex<Part>; PARTS],
}

/// Ids by their hash. When `recent` is full it becomes `older`, and the older ids are forgotten.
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
    /// Notes that `id` belongs to `write`. Returns false if it belongs to another write.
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

    use super::*;
    use crate::command::Change;
    use crate::types::Key;

    fn write(key: &str) -> Fingerprint {
        let key = Key::new(key.to_owned()).expect("a key");
        Fingerprint::of(&Change::Delete { key, if_version: None })
    }

    fn id(number: usize) -> RequestId {
        RequestId::new(&number.to_string()).expect("an id")
    }

    #[tokio::test(start_paused = true)]
    async fn id_is_free_for_another_write_after_its_time() {
        let ids = RequestIds::default();
        assert!(ids.claim(&id(1), write("a")));
        tokio::time::advance(REQUEST_ID_KEPT.saturating_sub(Duration::from_millis(1))).await;
        assert!(ids.claim(&id(1), write("a")), "a repeat");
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
