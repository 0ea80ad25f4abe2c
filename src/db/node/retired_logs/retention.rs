//! Expires retired logs after the history time.
//!
//! Every node measures their age on its monotonic clock, starting from the age in the cluster state.
//! The meta group's leader stores its measurement periodically, so restarts delay the expiry only a
//! little, and no wall clock can advance it.

use std::collections::BTreeMap;
use std::time::Duration;

use kvstore_core::cluster::ClusterState;
use tokio::time::Instant;

use super::Passes;
use crate::node::Node;

/// How often the age is stored during the history time.
const STEPS: u32 = 8;

const STEP_MIN: Duration = Duration::from_secs(10);

/// Runs until the task is cancelled.
pub(super) async fn run(node: &Node) {
    // When this node first saw each stored age, by the first source and that age.
    let mut seen = BTreeMap::<(u32, u64), Instant>::new();
    let mut passes = Passes::default();
    loop {
        let state = passes.next(node, !seen.is_empty()).await;
        let history_time = *node.retired_logs.history_time.lock();
        let earlier = std::mem::take(&mut seen);

        for record in state.switches() {
            let Some(stored) = record.age_seconds else { continue };
            let key = (record.sources.first, stored);
            let since = earlier.get(&key).copied().unwrap_or_else(Instant::now);
            seen.insert(key, since);

            let Some(time) = history_time.filter(|_| node.meta.is_led_here()) else { continue };
            let age = Duration::from_secs(stored).saturating_add(since.elapsed());
            if age < time && since.elapsed() < STEP_MIN.max(time / STEPS) {
                continue;
            }

            let advance = |state: &mut ClusterState| {
                state.age_retired_logs(record.sources, (age < time).then_some(age.as_secs()));
                Ok(())
            };
            if let Err(error) = node.meta.change(advance).await {
                tracing::debug!(%error, "failed to store the age of retired change logs; will retry");
            }
        }
    }
}
