//! Changes to the catalog of history policies. The leader of each shard follows this catalog.

use kvstore_storage::util::time::Timestamp;

use super::{ClusterState, TransitionError, refuse};
use crate::cluster::history_time::TimeRecords;
use crate::cluster::key_history::PATTERNS_MAX;
use crate::cluster::{
    HISTORY_POLICIES_MAX, HistoryCatalog, HistoryPolicy, KeyScope, PendingLimits,
};
use crate::types::ShardId;

/// The requested limits of a policy. An absent limit keeps its current value, or gets the default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HistoryLimits {
    /// See [`HistoryPolicy::versions`].
    pub versions: Option<u32>,
    /// See [`HistoryPolicy::keep_seconds`].
    pub keep_seconds: Option<u32>,
    /// The delay before a lower limit applies.
    pub grace_seconds: u32,
}

/// The history policies of a [`ClusterState`].
impl ClusterState {
    /// Returns the catalog of history policies.
    pub fn key_history(&self) -> &HistoryCatalog {
        &self.key_history
    }

    /// Checks that the cluster can have history policies.
    ///
    /// # Errors
    ///
    /// Fails in etcd mode.
    pub fn check_key_history(&self) -> Result<(), TransitionError> {
        if self.is_etcd_mode() {
            return refuse(
                "a cluster in etcd mode has no history policies, because it keeps the revisions of all keys until they are compacted; read one with `etcdctl get KEY --rev REVISION`, or open the key's history in the console",
            );
        }
        Ok(())
    }

    /// Creates the policy of `scope`, or changes its limits. Returns true if the policy is new.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::check_key_history`], if another policy overlaps, or at a limit.
    pub fn enable_history(
        &mut self,
        scope: &KeyScope,
        limits: HistoryLimits,
        now_ms: u64,
    ) -> Result<bool, TransitionError> {
        self.check_key_history()?;

        let catalog = &mut self.key_history;
        let position =
            catalog.policies.binary_search_by_key(&scope.sort_key(), |it| it.scope.sort_key());
        let (current, grace_seconds) = match position {
            Ok(position) => (catalog.policies[position].clone(), limits.grace_seconds),
            // A new policy has no versions that a grace period could save.
            Err(_) => (default_policy(catalog, scope)?, 0),
        };
        let limits = HistoryLimits { grace_seconds, ..limits };
        let policy = with_limits(current, limits, &catalog.times, now_ms);
        if !policy.is_valid() {
            return refuse(format!("the history policy is outside the limits: {policy:?}"));
        }

        // No earlier epoch has versions, so the first epoch covers all times.
        if catalog.policies.is_empty() && catalog.times.current_epoch().is_none() {
            catalog.times.begin_epoch(0, Timestamp::BEGINNING);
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

    /// Removes the policy of `scope`. Returns false if there is none.
    pub fn disable_history(&mut self, scope: &KeyScope) -> bool {
        let catalog = &mut self.key_history;
        let Some(policy) = catalog.find(scope) else { return false };

        self.history_backfills.remove(&policy.id);
        catalog.policies.retain(|policy| policy.scope != *scope);
        catalog.generation += 1;
        true
    }

    /// Changes the clock epochs or the purges.
    pub fn change_history_times(&mut self, change: &dyn Fn(&mut TimeRecords)) {
        let mut times = self.key_history.times.clone();
        change(&mut times);

        if times == self.key_history.times {
            return;
        }
        debug_assert!(times.is_valid());

        let catalog = &mut self.key_history;
        catalog.times = times;
        catalog.generation += 1;
    }

    /// True if [`Self::update_history`] would change the catalog.
    pub fn is_history_update_due(&self, now_ms: u64) -> bool {
        let HistoryCatalog { policies, times, .. } = &self.key_history;
        let lacks_epoch = !policies.is_empty() && times.current_epoch().is_none();
        let ends_grace = policies.iter().filter_map(|it| it.pending).any(|it| it.from_ms <= now_ms);

        lacks_epoch || ends_grace || times.has_expired_purges(now_ms)
    }

    /// Ends the grace periods and forgets the purges that have expired. After a migration from
    /// cluster version 6, also begins the first clock epoch.
    pub fn update_history(&mut self, now_ms: u64) {
        if !self.is_history_update_due(now_ms) {
            return;
        }

        let catalog = &mut self.key_history;
        for policy in &mut catalog.policies {
            if let Some(pending) = policy.pending.take_if(|it| it.from_ms <= now_ms) {
                policy.versions = pending.versions;
                policy.keep_seconds = pending.keep_seconds;
            }
        }

        if catalog.times.current_epoch().is_none() {
            catalog.times.begin_epoch(now_ms, Timestamp::BEGINNING);
        }
        catalog.times.forget_purges(now_ms);
        catalog.generation += 1;
    }

    /// True if the policy `id` is waiting for the backfill of `shard`.
    pub fn awaits_backfill(&self, id: u64, shard: ShardId) -> bool {
        self.key_history.get(id).is_some_and(|policy| !policy.is_ready())
            && self.current_groups().contains(shard)
            && self.history_backfills.get(&id).is_none_or(|done| !done.contains(&shard.0))
    }

    /// Records that `shard` has finished the backfill of a policy, which is ready after the last
    /// shard. Has no effect during a resharding, because the targets may not have the policy yet.
    pub fn record_backfill(&mut self, id: u64, shard: ShardId, time: u64) {
        if self.is_splitting() || !self.awaits_backfill(id, shard) {
            return;
        }

        let current = self.current_groups();
        let done = self.history_backfills.entry(id).or_default();
        done.retain(|earlier| current.contains(ShardId(*earlier)));
        done.insert(shard.0);
        if current.ids().all(|shard| done.contains(&shard.0)) {
            self.complete_history(id, time);
        }
    }

    /// Marks a policy as ready from the history time `time`, when all shards had finished its backfill.
    pub fn complete_history(&mut self, id: u64, time: u64) {
        self.history_backfills.remove(&id);

        let catalog = &mut self.key_history;
        if let Some(policy) = catalog.policies.iter_mut().find(|it| it.id == id && !it.is_ready()) {
            policy.complete_since = Some(time);
            catalog.generation += 1;
        }
    }

    /// Replaces the catalog with a shard's if that is newer, which happens only if the shard's data
    /// comes from another cluster, as after a recovery.
    pub fn adopt_history(&mut self, catalog: &HistoryCatalog) {
        if catalog.generation > self.key_history.generation
            && catalog.is_valid()
            && self.check_key_history().is_ok()
        {
            self.key_history = catalog.clone();
            self.history_backfills.clear();
        }
    }
}

/// Applies `limits` to `policy`. An absent limit keeps its value, and also its grace period.
fn with_limits(
    mut policy: HistoryPolicy,
    limits: HistoryLimits,
    times: &TimeRecords,
    now_ms: u64,
) -> HistoryPolicy {
    let before = policy.requested_limits();
    let versions = limits.versions.unwrap_or(before.0);
    let keep_seconds = limits.keep_seconds.unwrap_or(before.1);

    // A longer retention does not bring back the deleted keys that have aged out.
    if keep_seconds > policy.keep_seconds {
        policy.complete_since = policy.earliest(times, now_ms).map(Timestamp::as_millis);
    }

    let effective = |current: u32, requested: Option<u32>| match requested {
        Some(limit) if limits.grace_seconds == 0 || limit > current => limit,
        _ => current,
    };
    policy.versions = effective(policy.versions, limits.versions);
    policy.keep_seconds = effective(policy.keep_seconds, limits.keep_seconds);

    // A script that repeats its request must not postpone the end of the grace period forever.
    let is_lowered = limits.grace_seconds > 0 && (versions < before.0 || keep_seconds < before.1);
    let running = policy.pending.filter(|_| !is_lowered).map(|pending| pending.from_ms);
    let from_ms = running.unwrap_or(now_ms.saturating_add(u64::from(limits.grace_seconds) * 1_000));

    let is_pending = (versions, keep_seconds) != (policy.versions, policy.keep_seconds);
    policy.pending = is_pending.then_some(PendingLimits { versions, keep_seconds, from_ms });
    policy
}

/// Returns a new policy with the default limits, if `catalog` can take one for `scope`.
fn default_policy(
    catalog: &HistoryCatalog,
    scope: &KeyScope,
) -> Result<HistoryPolicy, TransitionError> {
    if let Some(other) = catalog.policies.iter().find(|it| it.scope.overlaps(scope)) {
        let kind = scope.kind();
        return refuse(format!(
            "the {kind} {:?} overlaps the history policy of {:?}, and a key can have only one policy; choose another {kind}, or disable that policy, which deletes its history",
            scope.as_str(),
            other.scope.as_str()
        ));
    }
    if catalog.policies.len() >= HISTORY_POLICIES_MAX {
        return refuse(format!(
            "the cluster already has the maximum of {HISTORY_POLICIES_MAX} history policies; disable one first"
        ));
    }
    if !scope.is_prefix() && catalog.by_kind().0.len() >= PATTERNS_MAX {
        return refuse(format!(
            "the cluster already has the maximum of {PATTERNS_MAX} history policies with a pattern; disable one first"
        ));
    }

    Ok(HistoryPolicy::new(catalog.generation + 1, scope.clone()))
}

#[cfg(test)]
mod tests {
    use super::super::EtcdMode;
    use super::*;
    use crate::cluster::Settings;

    fn state() -> ClusterState {
        ClusterState { version: 7, ..ClusterState::empty(Vec::new(), 2, Settings::default()) }
    }

    fn enable(state: &mut ClusterState, prefix: &str) -> Result<bool, String> {
        state.enable_history(&prefix.into(), HistoryLimits::default(), 0).map_err(|error| error.0)
    }

    #[test]
    fn enabling_is_idempotent_and_ids_are_not_reused() {
        let mut state = state();
        assert!(!String::from_utf8_lossy(&state.to_json()).contains("history"));
        assert_eq!(enable(&mut state, "a/"), Ok(true));
        assert_eq!(enable(&mut state, "a/"), Ok(false));
        let old = state.key_history().clone();

        assert!(state.disable_history(&"a/".into()) && !state.disable_history(&"a/".into()));
        state.adopt_history(&old);
        assert_eq!(enable(&mut state, "a/"), Ok(true));
        state.complete_history(1, 5);
        assert!(state.key_history().get(3).is_some_and(|policy| !policy.is_ready()));
        assert_eq!(ClusterState::from_json(&state.to_json()), Ok(state));
    }

    #[test]
    fn policy_is_ready_after_the_last_current_shard() {
        let mut state = state();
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
        let mut state = state();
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
        let mut state = state();
        let short = HistoryLimits { versions: Some(5), keep_seconds: Some(10), grace_seconds: 0 };
        let long = HistoryLimits { versions: None, keep_seconds: Some(1000), grace_seconds: 0 };
        assert_eq!(state.enable_history(&"".into(), short, 0), Ok(true));
        for wall in [2_000, 3_000].map(Timestamp::from_millis) {
            state.complete_history(1, state.key_history().times.time_of(wall).as_millis());
        }
        assert_eq!(
            state.key_history().earliest_ms(&state.key_history().policies[0], 4_000),
            Some(2_000)
        );

        assert_eq!(state.enable_history(&"".into(), long, 60_000), Ok(false));
        assert_eq!(
            state.key_history().earliest_ms(&state.key_history().policies[0], 90_000),
            Some(50_000)
        );
        assert_eq!(state.key_history().policies[0].versions, 5);
    }

    #[test]
    fn first_epoch_begins_after_the_versions_of_cluster_version_6() {
        let mut state = state();
        assert_eq!(enable(&mut state, "a/"), Ok(true));
        // Cluster version 6 had no epochs.
        state.key_history.times = HistoryCatalog::default().times;

        assert_eq!(enable(&mut state, "b/"), Ok(true));
        state.update_history(90);
        assert_eq!(state.key_history().times.consistent_since_ms(), Some(90));
        assert!(!state.is_history_update_due(99));
        assert_eq!(ClusterState::from_json(&state.to_json()), Ok(state));
    }

    #[test]
    fn etcd_mode_has_no_policies() {
        let mut source = state();
        assert_eq!(enable(&mut source, "a/"), Ok(true));
        let mut etcd = ClusterState { etcd: Some(EtcdMode::default()), ..state() };
        assert!(enable(&mut etcd, "a/").is_err_and(|error| error.contains("--rev")));
        etcd.adopt_history(source.key_history());
        assert!(etcd.key_history().is_unused());

        let mut recovered = state();
        recovered.adopt_history(source.key_history());
        assert_eq!(recovered, source);
    }
}
