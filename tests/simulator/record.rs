//! What a simulation run records: the operation history for the linearizability checker,
//! acknowledged writes, the first violation, and a hash of all events to verify determinism.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher as _};

use kvstore_core::types::Version;
use kvstore_db::raft::types::GroupId;
use linz::History;
use parking_lot::Mutex;
use xxhash_rust::xxh3::Xxh3;

/// Maximum number of operations in a run.
const OPERATIONS_MAX: usize = 100_000;

/// The observations of one run, shared by its clients and checkers.
pub struct Record {
    pub history: History,
    inner: Mutex<Inner>,
}

struct Inner {
    next_value: u64,
    /// All values that were ever proposed, by key.
    proposed: BTreeMap<String, BTreeSet<u64>>,
    /// The value and version of each write-once key whose write was acknowledged.
    promised: BTreeMap<String, (u64, Version)>,
    /// The groups in which a fault has changed the rows of a replica.
    diverged: BTreeSet<GroupId>,
    violation: Option<String>,
    trace: Xxh3,
    counts: Counts,
}

/// Counts of the responses that clients received.
#[derive(Debug, Clone, Copy, Default)]
pub struct Counts {
    /// Operations that were answered.
    pub answered: u64,
    /// Operations that certainly were not applied.
    pub failed: u64,
    /// Operations with an unknown outcome.
    pub unknown: u64,
    /// The number of writes whose outcome was unknown until a retry returned it.
    pub settled: u64,
    /// Completed writes that were resent.
    pub repeated: u64,
    /// The number of keys that were observed to expire.
    pub expired: u64,
}

impl Record {
    pub fn new() -> Self {
        let inner = Inner {
            next_value: 1,
            proposed: BTreeMap::new(),
            promised: BTreeMap::new(),
            diverged: BTreeSet::new(),
            violation: None,
            trace: Xxh3::new(),
            counts: Counts::default(),
        };
        Self { history: History::new(OPERATIONS_MAX), inner: Mutex::new(inner) }
    }

    /// Returns a unique value, and records it as proposed for `keys`.
    pub(super) fn propose(&self, keys: &[&str]) -> u64 {
        let mut inner = self.inner.lock();
        let value = inner.next_value;
        inner.next_value += 1;
        for key in keys {
            inner.proposed.entry((*key).to_owned()).or_default().insert(value);
        }
        value
    }

    /// True if `value` was proposed for the key.
    pub(super) fn was_proposed(&self, key: &str, value: u64) -> bool {
        self.inner.lock().proposed.get(key).is_some_and(|values| values.contains(&value))
    }

    /// Records an acknowledged value of `key`, which is written only once.
    pub(super) fn promise(&self, key: String, value: u64, version: Version) {
        self.inner.lock().promised.insert(key, (value, version));
    }

    pub(super) fn promised(&self) -> BTreeMap<String, (u64, Version)> {
        self.inner.lock().promised.clone()
    }

    /// Adds an event to the trace hash. Every run of a seed must produce the same events.
    pub fn trace(&self, event: impl Hash) {
        struct Feed<'a>(&'a mut Xxh3);
        impl std::hash::Hasher for Feed<'_> {
            fn write(&mut self, bytes: &[u8]) {
                self.0.update(bytes);
            }
            fn finish(&self) -> u64 {
                self.0.digest()
            }
        }
        event.hash(&mut Feed(&mut self.inner.lock().trace));
    }

    pub fn trace_hash(&self) -> u64 {
        self.inner.lock().trace.finish()
    }

    /// Records a violation. Only the first is kept.
    pub fn violate(&self, what: String) {
        self.inner.lock().violation.get_or_insert(what);
    }

    pub fn violation(&self) -> Option<String> {
        self.inner.lock().violation.clone()
    }

    pub(super) fn count(&self, add: impl FnOnce(&mut Counts)) {
        add(&mut self.inner.lock().counts);
    }

    pub(super) fn counts(&self) -> Counts {
        self.inner.lock().counts
    }

    /// Allows the replicas of `group` to differ, because a fault changes the rows of a replica.
    pub fn expect_divergence(&self, group: GroupId) {
        self.inner.lock().diverged.insert(group);
    }

    pub(super) fn may_diverge(&self, group: GroupId) -> bool {
        self.inner.lock().diverged.contains(&group)
    }
}
