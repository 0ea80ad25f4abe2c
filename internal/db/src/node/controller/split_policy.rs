//! Decides when a cluster splits automatically, and announces the split beforehand.
//!
//! A join looks the same whether the cluster grows or a machine is being replaced, and a split
//! cannot be undone. The meta group's leader therefore waits for a grace period, in which the
//! operator can remove the old node. The period starts again whenever the members change, a node is
//! down, a replica moves, or another leader is elected. It also starts again when an operator
//! removes a postponement, which would otherwise start the split without a warning.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use super::split_countdown::Countdown;
use crate::cluster::{ClusterState, Epoch, NodeName, SplitPreference, describe_key_groups, list};
use crate::node::Node;
use crate::prelude::*;

/// A node's settings for the split. The default splits without a grace period.
#[derive(Debug, Clone, Copy, Default)]
pub struct SplitPolicy {
    /// The settings that the node publishes in the cluster state.
    pub preference: SplitPreference,
    /// `kvstore.hash-ring.split-after`.
    pub grace_period: Duration,
    /// True if the configuration lists more initial members than replicas.
    pub starts_large: bool,
}

impl SplitPolicy {
    /// Returns the grace period. A cluster that was created with more nodes than replicas has none,
    /// because none of its nodes is a replacement.
    pub const fn delay(self, state: &ClusterState) -> Duration {
        if self.starts_large && state.revision == 0 { Duration::ZERO } else { self.grace_period }
    }
}

/// Measures the grace period.
#[derive(Default)]
pub(super) struct SplitTimer {
    /// The start of the grace period, with the placement epoch for which it runs.
    started: Option<(Epoch, Instant)>,
    /// The number of the last postponement request that the timer has seen.
    postponement_request: u64,
}

impl SplitTimer {
    /// Returns the rest of the grace period, or why the period is not running.
    pub(super) fn countdown(
        &mut self,
        policy: SplitPolicy,
        state: &ClusterState,
        reached: &BTreeSet<NodeName>,
    ) -> Countdown {
        let postponement = state.split_postponement();
        if postponement.request != self.postponement_request && postponement.seconds == 0 {
            self.started = None;
        }
        self.postponement_request = postponement.request;

        let delay = policy.delay(state);
        let epoch = state.placement.epoch;
        let is_running = state.has_outgrown_one_shard()
            && (delay.is_zero() || state.is_settled())
            && state.clone().split_automatically(policy.preference, reached);

        self.started = match self.started {
            _ if !is_running => None,
            Some((known, since)) if known == epoch => Some((known, since)),
            _ => Some((epoch, Instant::now())),
        };
        if let Some((_, since)) = self.started {
            return Countdown::Running(delay.saturating_sub(since.elapsed()));
        }

        let missing = state.missing_for_split(reached);
        Countdown::Waiting(if missing.is_empty() {
            format!(
                "the countdown of {delay:?} starts once no replicas are moving and no node is leaving"
            )
        } else {
            format!(
                "the countdown of {delay:?} starts once all nodes are healthy; waiting for {}",
                list(missing)
            )
        })
    }
}

/// Postpones an automatic split while a node lacks disk space for it.
#[derive(Default)]
pub(super) struct SplitSpaceGate {
    logged_at: Option<Instant>,
}

impl SplitSpaceGate {
    const LOG_INTERVAL: Duration = Duration::from_mins(10);

    /// Returns why the automatic split may not begin, if it may not.
    pub(super) async fn obstacle(
        &mut self,
        node: &Node,
        state: &ClusterState,
        reached: &BTreeSet<NodeName>,
    ) -> Option<String> {
        let mut planned = state.clone();
        planned.split_automatically(node.split_policy().preference, reached);
        let error = node.check_split_space(&planned).await.err()?;

        if self.logged_at.is_none_or(|at| at.elapsed() >= Self::LOG_INTERVAL) {
            self.logged_at = Some(Instant::now());
            logging::warn!("postponing the automatic split: {}", error.message());
        }
        Some(error.message().to_owned())
    }
}

/// Publishes this node's split settings, and logs what they mean for the cluster. Runs on every
/// node, so that the announcement also appears in the log of the node that has just joined.
#[derive(Default)]
pub(super) struct SplitAnnouncer {
    logged: Option<String>,
}

impl SplitAnnouncer {
    pub(super) async fn update(&mut self, node: &Node) {
        let Some(state) = node.meta().state().filter(|state| state.has_version()) else { return };
        let policy = node.split_policy();
        let notice = notice(policy, &state);
        if notice != self.logged {
            match &notice {
                Some(notice) if state.awaits_split() => logging::warn!("{notice}"),
                Some(conflict) => logging::error!("{conflict}"),
                None if state.awaits_split() && !state.has_outgrown_one_shard() => logging::info!(
                    "the cluster keeps its single shard, because it no longer has more nodes than replicas"
                ),
                None => {}
            }
            self.logged = notice;
        }

        if state.lacks_split_preference(node.name(), policy.preference) {
            let published = node.meta().change(|state| {
                state.publish_split_preference(node.name(), policy.preference);
                Ok(())
            });
            if let Err(error) = published.await {
                logging::debug!(%error, "cannot publish the split settings yet");
            }
        }
    }
}

/// Describes an upcoming or blocked split, or a setting that contradicts the cluster's layout.
fn notice(policy: SplitPolicy, state: &ClusterState) -> Option<String> {
    if !state.awaits_split() {
        let configured = policy.preference.key_groups;
        let layout = state.layout();
        return (configured.is_some() && configured != layout.key_groups).then(|| format!(
            "this node is configured for {}, but uses the cluster's layout, which is fixed at {layout}; correct or remove kvstore.hash-ring.key-group-segments and key-group-delimiter, or restore a backup into a new cluster",
            describe_key_groups(configured)
        ));
    }
    if !state.has_outgrown_one_shard() {
        return None;
    }

    let delay = policy.delay(state);
    match state.automatic_layout(policy.preference) {
        // The node that copies the data logs the effects of an immediate split.
        Ok(_) if delay.is_zero() => None,
        Ok(layout) => Some(format!(
            "the cluster has more nodes than replicas, and will split into {layout} once it has been stable for {delay:?} (kvstore.hash-ring.split-after). If you are replacing a machine, run `kvstore node remove` for the old node before then. To split now, run `kvstore cluster split`; to postpone the split, add `--postpone 24h`. What a split changes: {}",
            layout.split_effects().join("; ")
        )),
        Err(why) => Some(format!(
            "the cluster has more nodes than replicas, but does not split automatically: {why}"
        )),
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::cluster::{KeyGroups, Settings};
    use crate::node::sim::newcomer;

    const GRACE: Duration = Duration::from_mins(30);

    impl SplitTimer {
        fn is_due(
            &mut self,
            policy: SplitPolicy,
            state: &ClusterState,
            up: &BTreeSet<NodeName>,
        ) -> bool {
            self.countdown(policy, state, up) == Countdown::Running(Duration::ZERO)
        }
    }

    fn four_nodes() -> (SplitPolicy, ClusterState, BTreeSet<NodeName>) {
        let names: BTreeSet<_> = ["n1", "n2", "n3", "n4"].map(NodeName::from).into();
        let founders = names.iter().map(newcomer).collect();
        let policy = SplitPolicy { grace_period: GRACE, ..SplitPolicy::default() };
        (policy, ClusterState::found_whole(founders, 4, Settings::default()), names)
    }

    #[tokio::test(start_paused = true)]
    async fn split_is_due_after_an_undisturbed_grace_period() {
        let ((policy, state, all), mut timer) = (four_nodes(), SplitTimer::default());
        let mut replaced = state.clone();
        replaced.remove(&"n1".into()).expect("three are left");
        let mut changed = state.clone();
        changed.placement.epoch.0 += 1;
        let three = all.iter().skip(1).cloned().collect();
        for (disturbed, reached) in [(&replaced, &all), (&changed, &all), (&state, &three)] {
            assert!(!timer.is_due(policy, &state, &all));
            advance(GRACE).await;
            assert!(timer.is_due(policy, &state, &all));
            assert!(!timer.is_due(policy, disturbed, reached));
        }
        let policy = SplitPolicy { starts_large: true, ..policy };
        assert!(timer.is_due(policy, &state, &all));
    }

    #[tokio::test(start_paused = true)]
    async fn removing_a_postponement_restarts_the_grace_period_but_its_expiry_does_not() {
        let (policy, mut state, all) = four_nodes();
        let mut timer = SplitTimer::default();
        state.version = 4;
        state.postpone_split(7_200).expect("allowed");
        assert_eq!(timer.countdown(policy, &state, &all), Countdown::Running(GRACE));
        advance(GRACE).await;

        let mut expired = state.clone();
        expired.shorten_split_postponement(state.split_postponement(), 0);
        assert!(timer.is_due(policy, &expired, &all));

        state.postpone_split(0).expect("allowed");
        assert_eq!(timer.countdown(policy, &state, &all), Countdown::Running(GRACE));
    }

    #[test]
    fn upcoming_split_and_conflicting_rule_are_reported() {
        let (mut policy, mut state, all) = four_nodes();
        assert!(notice(policy, &state).is_some_and(|it| it.contains("cannot be undone")));
        assert!(state.split_automatically(policy.preference, &all));
        assert_eq!(notice(policy, &state), None);
        policy.preference.key_groups = Some(KeyGroups { delimiter: '/', segments: 1 });
        assert!(
            notice(policy, &state).is_some_and(|it| it.contains("4 shards with no key groups"))
        );
    }
}
