//! The online consistency check: the replicas of a group hash their state at the same log index,
//! and verify their block checksums. As in TiKV, a log entry marks the index.
//!
//! Any node can coordinate a check of one group (`coordinator`):
//!
//! 1. It sends Prepare with a random check id to every replica.
//! 2. It proposes `Change::Check` with that id. A prepared replica takes an engine view right after
//!    it applies the entry. Other replicas ignore the entry, so replaying a log hashes nothing.
//! 3. Each replica hashes its view and scrubs its files at a limited rate (`worker`), while the
//!    coordinator polls for the result (`rpc`). The same scan verifies the secondary indexes against
//!    the documents (`state_machine/indexes/audit`).
//! 4. The coordinator compares the results (`verdict`), and records the outcome in the cluster's
//!    state, which drives the alarms and the schedule (`runs`).
//! 5. It sends Replace to replicas that differ from the majority or are corrupt. Their nodes treat
//!    them like replicas with damaged files (`node/corruption`).
//!
//! # Invariants
//!
//! * Only hashes of the same log index are compared. A replica that is down, lags, or skips the
//!   entry by installing a snapshot makes the check inconclusive. It never causes a mismatch.
//! * A replica is replaced only if a majority of the voters, and at least two, have the same hash.
//!   A faulty index alone replaces nothing, because a copy of an equal replica has the same fault.
//! * The coordinator keeps nothing on disk. If it fails, the replicas drop their views when their
//!   leases expire, and a later check finds the same faults again.

pub(super) mod agreement;
pub(crate) mod coordinator;
mod rpc;
pub(crate) mod runs;
mod verdict;
pub(crate) mod worker;

use std::collections::VecDeque;

use parking_lot::Mutex;

use self::runs::Run;
pub use self::verdict::Verdict;
pub use self::verdict::{GroupReport, ReplicaReport, ReplicaStatus};
use self::worker::Worker;
use crate::raft::types::random_id;

/// How much work the replicas do for a check.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Depth {
    /// They hash and scrub, within the node's rate for all checks.
    Full,
    /// They only hash, at the rate of a replica move, because a move or a resharding is waiting.
    /// Sent as `Prepare(false)`, for which release 0.5.0 does the full work, with the same hash.
    HashOnly,
}

/// A node's state for consistency checks.
#[derive(Default)]
pub(super) struct Checks {
    worker: Worker,
    /// The most recent on-demand consistency checks that this node has coordinated, oldest first.
    runs: Mutex<VecDeque<Run>>,
}

/// Returns a random id. In a simulation, the id is derived from the seed.
fn new_id() -> u64 {
    xxhash_rust::xxh3::xxh3_64(random_id().as_bytes())
}
