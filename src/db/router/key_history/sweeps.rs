//! Schedules the sweeps that apply a policy's limits to the keys that are not being written.

use std::collections::BTreeMap;
use std::time::Duration;

use kvstore_core::cluster::{ClusterState, HistoryPolicy};
use kvstore_core::error::Result;
use kvstore_core::types::{ShardId, Version};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::node::Node;
use crate::router::catalogs::StepResult;
use crate::shard::Shard;
use crate::shard::key_history::maintenance::PassKind;

/// The pause between two passes is the policy's retention divided by this number.
const PASSES_PER_RETENTION: u32 = 8;
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_hours(6);

/// The sweep of one policy in one shard.
#[derive(Clone)]
struct Sweep {
    /// The limits with which the last pass started.
    limits: (u32, u32),
    /// The key at which the running pass continues, or `None` between passes.
    cursor: Option<Vec<u8>>,
    stepped_at: Instant,
    /// The shard's last version when the pass started, unless the pass saw a version that will age
    /// out. While the shard has this version, another pass would find nothing.
    settled_at: Option<Version>,
}

impl Sweep {
    fn is_due(&self, policy: &HistoryPolicy, last_version: Version) -> bool {
        let pause = if self.settled_at == Some(last_version) {
            PAUSE_MAX
        } else {
            (policy.keep() / PASSES_PER_RETENTION).clamp(PAUSE_MIN, PAUSE_MAX)
        };
        self.cursor.is_some() || self.limits != limits(policy) || self.stepped_at.elapsed() >= pause
    }
}

const fn limits(policy: &HistoryPolicy) -> (u32, u32) {
    (policy.versions, policy.keep_seconds)
}

/// This node's sweeps, by shard and policy id. A sweep without an entry is due.
#[derive(Default)]
pub(super) struct Sweeps(Mutex<BTreeMap<(ShardId, u64), Sweep>>);

impl Sweeps {
    /// Forgets removed policies and retired shards. A shard that is not in the sorted list `led` is
    /// swept once this node leads it again, and an unfinished pass then resumes.
    pub(super) fn prune(&self, state: &ClusterState, led: &[ShardId]) {
        let current = state.current_groups();
        self.0.lock().retain(|&(shard, id), sweep| {
            current.contains(shard)
                && state.key_history().get(id).is_some()
                && (sweep.cursor.is_some() || led.binary_search(&shard).is_ok())
        });
    }

    pub(super) fn is_due(&self, shard: &Shard) -> bool {
        self.next(shard).is_some()
    }

    /// Returns the due sweep that has waited longest, so that a large policy starves no other.
    fn next(&self, shard: &Shard) -> Option<(HistoryPolicy, Sweep)> {
        let replica = shard.open_leader()?;
        let catalog = replica.state().key_history()?;
        let last_version = replica.state().last_version();

        let sweeps = self.0.lock();
        let all = catalog.policies.iter().map(|it| (it, sweeps.get(&(shard.id(), it.id))));
        let due = all.filter(|(policy, it)| it.is_none_or(|it| it.is_due(policy, last_version)));
        let (policy, sweep) = due.min_by_key(|(_, sweep)| sweep.map(|it| it.stepped_at))?;

        let running = sweep.filter(|sweep| sweep.cursor.is_some()).cloned();
        let sweep = running.unwrap_or_else(|| Sweep {
            limits: limits(policy),
            cursor: None,
            stepped_at: Instant::now(),
            settled_at: Some(last_version),
        });
        Some((policy.clone(), sweep))
    }

    /// Takes the next step in `shard`.
    pub(super) async fn step(&self, shard: &Shard, node: &Node) -> Result<StepResult> {
        let Some((policy, mut sweep)) = self.next(shard) else { return Ok(StepResult::Idle) };
        let start = sweep.cursor.take().unwrap_or_default();
        let now = node.cluster_time();
        let examined = shard.examine_history(PassKind::Sweep, &policy, start, now).await?;

        // With outdated limits, the step could drop versions that a longer retention has promised.
        if examined.needs_change() {
            let state = node.meta().confirmed().await?;
            if state.key_history().get(policy.id).map(limits) != Some(limits(&policy)) {
                return Ok(StepResult::Idle);
            }
        }

        sweep.cursor = shard.reconcile_history(&examined).await?;
        sweep.stepped_at = Instant::now();
        sweep.settled_at = sweep.settled_at.filter(|_| !examined.has_aging_versions);
        self.0.lock().insert((shard.id(), policy.id), sweep);
        Ok(if examined.needs_change() { StepResult::Advanced } else { StepResult::Searched })
    }
}
