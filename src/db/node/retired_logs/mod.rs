//! Keeps the change logs of a resharding's sources readable after the switch.
//!
//! A **retired log** is immutable, and the switch record has its final position and checksum. It
//! therefore needs no Raft group: each former replica copies the log into an engine of its own, and
//! any **holder** of a copy serves reads.
//!
//! | Job | Module |
//! |---|---|
//! | the local copies | `store` |
//! | reading from any holder | `reads`, `messages` |
//! | creating and removing copies | `keeper` |
//! | replacing the copies of nodes that leave | `handover` |
//! | expiring the logs | `retention` |
//!
//! # Invariants
//!
//! * A node erases its replica of a source only once its copy is flushed, unless the node has no space
//!   or no holder can supply the log. After a power loss, either a copy exists, or a quorum of the
//!   source still runs and applies the rest of its Raft log.
//! * A node is listed as a holder in the cluster state before it stores a copy.
//! * A copy contains no documents and belongs to no group, so reads, backups and disaster recovery
//!   cannot mistake it for a shard.

mod handover;
mod keeper;
pub(crate) mod messages;
mod reads;
mod retention;
mod store;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join3;
use kvstore_core::cluster::{ClusterState, NodeName};
use kvstore_core::error::Result;
use kvstore_core::types::ShardId;
use kvstore_storage::engine::Environment;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use self::store::LogCopies;
use super::Node;
use crate::injected_bugs::{self, Bug};
use crate::raft::types::GroupId;

/// Maximum number of concurrent local reads, each of which may hold the largest change.
const READS_MAX: usize = 2;

/// A node's retired logs.
pub(super) struct RetiredLogs {
    copies: LogCopies,
    /// The logs that this process has given up, and does not copy again.
    abandoned: Mutex<BTreeSet<ShardId>>,
    /// The peer that last served each log, and when.
    recent_holders: Mutex<BTreeMap<ShardId, (NodeName, Instant)>>,
    history_time: Mutex<Option<Duration>>,
    read_permits: Arc<Semaphore>,
}

impl RetiredLogs {
    pub(super) fn new(environment: Arc<dyn Environment>) -> Self {
        Self {
            copies: LogCopies::new(environment),
            abandoned: Mutex::default(),
            recent_holders: Mutex::default(),
            history_time: Mutex::default(),
            read_permits: Arc::new(Semaphore::new(READS_MAX)),
        }
    }

    /// Opens the stored copies at startup. Performs blocking I/O.
    pub(super) fn open(&self) -> Result<()> {
        self.copies.open_all()
    }

    /// True if this node has neither copied nor abandoned the log of `shard`.
    fn lacks(&self, shard: ShardId) -> bool {
        self.copies.get(shard).is_none() && !self.abandoned.lock().contains(&shard)
    }
}

impl Node {
    /// Sets how long retired logs are kept. They do not expire before the first call.
    pub(crate) fn set_history_time(&self, time: Duration) {
        *self.retired_logs.history_time.lock() = Some(time);
    }

    /// True if the local replica of `group` must not be erased yet, because its log is not copied.
    pub(super) fn awaits_log_copy(&self, state: &ClusterState, group: GroupId) -> bool {
        let shard = ShardId(group.0);
        state.retired_log(shard).is_some()
            && state.is_log_holder(self.name())
            && self.retired_logs.lacks(shard)
            && !injected_bugs::is(Bug::EraseBeforeLogCopy)
    }

    /// Copies, hands over and expires retired logs, until the task is cancelled.
    pub(super) async fn maintain_retired_logs(self: Arc<Self>) {
        join3(keeper::run(&self), handover::release_holders(&self), retention::run(&self)).await;
    }

    /// Returns the size of this node's copies of retired change logs.
    pub fn retired_log_bytes(&self) -> u64 {
        self.retired_logs.copies.bytes()
    }

    /// True if the engine `name` is a copy of an unexpired log, and has only change log rows.
    #[cfg(any(test, feature = "simulation"))]
    pub fn is_retained_log(&self, state: &ClusterState, name: &str) -> bool {
        use kvstore_storage::engine::{Direction, KeyRange};

        use crate::state_machine::{log_copy, record};

        let shard = log_copy::shard_of_engine(name).filter(|it| state.retired_log(*it).is_some());
        let Some(copy) = shard.and_then(|it| self.retired_logs.copies.get(it)) else {
            return false;
        };
        [Direction::Forward, Direction::Reverse].into_iter().all(|direction| {
            let Ok(mut rows) = copy.engine.scan(KeyRange::ALL, direction) else { return false };
            matches!(rows.next(), Ok(Some(row)) if row.key.starts_with(&record::HISTORY))
        })
    }

    /// Stalls the local reads of retired logs, and so their copying, until the node restarts.
    #[cfg(any(test, feature = "simulation"))]
    pub fn stall_retired_logs(&self) {
        assert_eq!(self.retired_logs.read_permits.forget_permits(READS_MAX), READS_MAX);
    }
}

/// Paces a background loop, which needs no timer while there are no retired logs.
#[derive(Default)]
struct Passes {
    version: u64,
}

impl Passes {
    /// Waits until the cluster state changes, or at most for an election timeout if `has_work`.
    async fn next(&mut self, node: &Node, has_work: bool) -> Arc<ClusterState> {
        loop {
            let changed = node.meta.changed(self.version);
            if has_work {
                let _ = timeout(node.settings.election_timeout, changed).await;
            } else {
                changed.await;
            }

            self.version = node.meta.version();
            if let Some(state) = node.meta.state() {
                return state;
            }
        }
    }
}
