//! Changes to the catalog of history policies. The leader of each shard follows this catalog.

use super::{ClusterState, ClusterStateReshardingExt as _, TransitionError, refuse};
use crate::cluster::{
    Capability, HISTORY_POLICIES_MAX, HistoryCatalog, HistoryPolicy, VersionGate as _,
};
use crate::types::ShardId;

/// The requested limits of a policy. An absent limit keeps its current value, or gets the default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HistoryLimits {
    /// See [`HistoryPolicy::versions`].
    pub versions: Option<u32>,
    /// See [`HistoryPolicy::keep_seconds`].
    pub keep_seconds: Option<u32>,
}

/// The history policies of a [`ClusterState`].
pub trait ClusterStateHistoryExt {
    /// Returns the catalog of history policies.
    fn key_history(&self) -> &HistoryCatalog;

    /// Checks that the cluster can have history policies.
    ///
    /// # Errors
    ///
    /// Fails in etcd mode, and if the cluster version is too old.
    fn check_key_history(&self) -> Result<(), TransitionError>;

    /// Creates the policy of `prefix`, or changes its limits. Returns true if the policy is new.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::check_key_history`], if another policy overlaps, or at a limit.
    fn enable_history(
        &mut self,
        prefix: &str,
        limits: HistoryLimits,
        now_ms: u64,
    ) -> Result<bool, TransitionError>;

    /// Removes the policy of `prefix`. Returns false if there is none.
    fn disable_history(&mut self, prefix: &str) -> bool;

    /// True if the policy `id` is waiting for the backfill of `shard`.
    fn awaits_backfill(&self, id: u64, shard: ShardId) -> bool;

    /// Records that `shard` has finished the backfill of a policy, which is ready after the last
    /// shard. Has no effect during a resharding, because the targets may not have the policy yet.
    fn record_backfill(&mut self, id: u64, shard: ShardId, now_ms: u64);

    /// Marks a policy as ready, once all shards have finished its backfill.
    fn complete_history(&mut self, id: u64, now_ms: u64);

    /// Replaces the catalog with a shard's if that is newer, which happens only if the shard's data
    /// comes from another cluster, as after a recovery.
    fn adopt_history(&mut self, catalog: &HistoryCatalog);
}

impl ClusterStateHistoryExt for ClusterState {
    fn key_history(&self) -> &HistoryCatalog {
        &self.key_history
    }

    fn check_key_history(&self) -> Result<(), TransitionError> {
        if self.is_etcd_mode() {
            return refuse(
                "a cluster in etcd mode has no history policies, because it keeps the revisions of all keys until they are compacted; read one with `etcdctl get KEY --rev REVISION`, or open the key's history in the console",
            );
        }
        if !self.has_capability(Capability::KeyHistory) {
            return refuse(format!(
                "history policies need version {} of the cluster; run `kvstore cluster upgrade` to find nodes with an older release",
                Capability::KeyHistory.since()
            ));
        }
        Ok(())
    }

    fn enable_history(
        &mut self,
        prefix: &str,
        limits: HistoryLimits,
        now_ms: u64,
    ) -> Result<bool, TransitionError> {
        self.check_key_history()?;
        let catalog = &mut self.key_history;
        let position = catalog.policies.binary_search_by(|it| it.prefix.as_str().cmp(prefix));
        let mut policy = match position {
            Ok(position) => catalog.policies[position].clone(),
            Err(_) => default_policy(catalog, prefix)?,
        };

        // A longer retention does not bring back the deleted keys that have aged out.
        if limits.keep_seconds.is_some_and(|seconds| seconds > policy.keep_seconds) {
            policy.complete_since = policy.earliest_ms(now_ms);
        }
        policy.versions = limits.versions.unwrap_or(policy.versions);
        policy.keep_seconds = limits.keep_seconds.unwrap_or(policy.keep_seconds);
        if !policy.is_valid() {
            return refuse(format!("the history policy is outside the limits: {policy:?}"));
        }

        match position {
            Ok(position) if catalog.policies[position] == policy => return Ok(false),
            Ok(position) => catalog.policies[position] = policy,
            Err(position) => catalog.policies.insert(position, policy),
        }
        catalog.generation += 1;
        debug_assert!(catalog.is_valid());
        Ok(position.is_err())
    }

    fn disable_history(&mut self, prefix: &str) -> bool {
        let catalog = &mut self.key_history;
        let Some(policy) = catalog.find(prefix) else { return false };

        self.history_backfills.remove(&policy.id);
        catalog.policies.retain(|policy| policy.prefix != prefix);
        catalog.generation += 1;
        true
    }

    fn awaits_backfill(&self, id: u64, shard: ShardId) -> bool {
        self.key_history.get(id).is_some_and(|policy| !policy.is_ready())
            && self.current_groups().contains(shard)
            && self.history_backfills.get(&id).is_none_or(|done| !done.contains(&shard.0))
    }

    fn record_backfill(&mut self, id: u64, shard: ShardId, now_ms: u64) {
        if self.is_splitting() || !self.awaits_backfill(id, shard) {
            return;
        }

        let current = self.current_groups();
        let done = self.history_backfills.entry(id).or_default();
        done.retain(|earlier| current.contains(ShardId(*earlier)));
        done.insert(shard.0);
        if current.ids().all(|shard| done.contains(&shard.0)) {
            self.complete_history(id, now_ms);
        }
    }

    fn complete_history(&mut self, id: u64, now_ms: u64) {
        self.history_backfills.remove(&id);

        let catalog = &mut self.key_history;
        if let Some(policy) = catalog.policies.iter_mut().find(|it| it.id == id && !it.is_ready()) {
            policy.complete_since = Some(now_ms);
            catalog.generation += 1;
        }
    }

    fn adopt_history(&mut self, catalog: &HistoryCatalog) {
        if catalog.generation > self.key_history.generation
            && catalog.is_valid()
            && self.check_key_history().is_ok()
        {
            self.key_history = catalog.clone();
            self.history_backfills.clear();
        }
    }
}

/// Returns a new policy with the default limits, if `catalog` can take one for `prefix`.
fn default_policy(
    catalog: &HistoryCatalog,
    prefix: &str,
) -> Result<HistoryPolicy, TransitionError> {
    if let Some(other) = catalog.policies.iter().find(|it| it.overlaps(prefix.as_bytes())) {
        return refuse(format!(
            "the prefix {prefix:?} overlaps the history policy of {:?}, and a key can have only one policy; choose another prefix, or disable that policy, which deletes its history",
            other.prefix
        ));
    }
    if catalog.policies.len() >= HISTORY_POLICIES_MAX {
        return refuse(format!(
            "the cluster already has the maximum of {HISTORY_POLICIES_MAX} history policies; disable one first"
        ));
    }

    Ok(HistoryPolicy {
        id: catalog.generation + 1,
        prefix: prefix.to_owned(),
        versions: HistoryPolicy::DEFAULT_VERSIONS,
        keep_seconds: HistoryPolicy::DEFAULT_KEEP_SECONDS,
        complete_since: None,
    })
}

#[cfg(test)]
mod tests {
    use super::super::EtcdMode;
    use super::*;
    use crate::cluster::Settings;

    fn state(version: u32) -> ClusterState {
        ClusterState { version, ..ClusterState::empty(Vec::new(), 2, Settings::default()) }
    }

    fn enable(state: &mut ClusterState, prefix: &str) -> Result<bool, String> {
        state.enable_history(prefix, HistoryLimits::default(), 0).map_err(|error| error.0)
    }

    #[test]
    fn enabling_is_idempotent_and_ids_are_not_reused() {
        let mut state = state(6);
        assert!(!String::from_utf8_lossy(&state.to_json()).contains("history"));
        assert_eq!(enable(&mut state, "a/"), Ok(true));
        assert_eq!(enable(&mut state, "a/"), Ok(false));
        let old = state.key_history().clone();

        assert!(state.disable_history("a/") && !state.disable_history("a/"));
        state.adopt_history(&old);
        assert_eq!(enable(&mut state, "a/"), Ok(true));
        state.complete_history(1, 5);
        assert!(state.key_history().get(3).is_some_and(|policy| !policy.is_ready()));
        assert_eq!(ClusterState::from_json(&state.to_json()), Ok(state));
    }

    #[test]
    fn policy_is_ready_after_the_last_current_shard() {
        let mut state = state(6);
        assert_eq!(enable(&mut state, "a/"), Ok(true));
        for shard in [0, 0, 7] {
            state.record_backfill(1, ShardId(shard), 5);
        }
        assert!(!state.awaits_backfill(1, ShardId(0)) && state.awaits_backfill(1, ShardId(1)));
        assert_eq!(ClusterState::from_json(&state.to_json()).as_ref(), Ok(&state));

        state.record_backfill(1, ShardId(1), 9);
        assert_eq!(state.key_history().policies[0].complete_since, Some(9));
        assert!(state.history_backfills.is_empty());
    }

    #[test]
    fn policies_are_disjoint_and_limited() {
        let mut state = state(6);
        for number in 0..HISTORY_POLICIES_MAX {
            assert_eq!(enable(&mut state, &format!("{number}/")), Ok(true));
        }

        for (prefix, cause) in [("", "overlaps"), ("7/x", "overlaps"), ("x", "maximum of 64")] {
            assert!(enable(&mut state, prefix).is_err_and(|error| error.contains(cause)));
        }
        assert_eq!(enable(&mut state, "7/"), Ok(false));
    }

    #[test]
    fn longer_retention_does_not_extend_the_history_backwards() {
        let mut state = state(6);
        let short = HistoryLimits { versions: Some(5), keep_seconds: Some(10) };
        let long = HistoryLimits { versions: None, keep_seconds: Some(1000) };
        assert_eq!(state.enable_history("", short, 0), Ok(true));
        state.complete_history(1, 2_000);
        state.complete_history(1, 3_000);
        assert_eq!(state.key_history().policies[0].earliest_ms(4_000), Some(2_000));

        assert_eq!(state.enable_history("", long, 60_000), Ok(false));
        assert_eq!(state.key_history().policies[0].earliest_ms(90_000), Some(50_000));
        assert_eq!(state.key_history().policies[0].versions, 5);
    }

    #[test]
    fn old_clusters_and_etcd_mode_have_no_policies() {
        let mut source = state(6);
        assert_eq!(enable(&mut source, "a/"), Ok(true));
        let etcd = ClusterState { etcd: Some(EtcdMode::default()), ..state(6) };

        for (mut state, advice) in [(state(5), "cluster upgrade"), (etcd, "--rev")] {
            assert!(enable(&mut state, "a/").is_err_and(|error| error.contains(advice)));
            state.adopt_history(source.key_history());
            assert!(state.key_history().is_unused());
        }

        let mut recovered = state(6);
        recovered.adopt_history(source.key_history());
        assert_eq!(recovered, source);
    }
}
