//! The node side of restoring the history of keys.

use bytes::Bytes;
use futures::future::try_join_all;
use kvstore_core::cluster::history_time::TimeRecords;
use kvstore_core::cluster::{
    ClusterState, HistoryCatalog, HistoryLimits, KeyPattern, KeyScope, TransitionError,
};
use kvstore_core::command::{Command, CopiedRow, KeyHistoryCommand};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{Key, Version};
use kvstore_db::state_machine::copied_history;
use kvstore_db::state_machine::key_history::rows::HistoryRowKey;
use kvstore_net::proto::admin::{
    LoadHistoryPoliciesRequest, LoadedHistoryPolicy, LoadedHistoryRecord,
};
use kvstore_storage::util::coding::Cursor;
use kvstore_storage::util::time::Timestamp;

use super::agent::Agent;
use super::load::STEP_TIMEOUT;

const POLICY_REMOVED: &str = "a history policy of the backup was removed during the restore; abort the restore with --give-up, and repeat it";

impl Agent {
    /// True if this node knows of a history policy.
    pub(crate) fn has_history_policies(&self) -> bool {
        let state = self.node().ok().and_then(|node| node.meta().state());
        state.is_some_and(|state| !state.key_history().policies.is_empty())
    }

    /// True if this node knows that the key history has the formats of cluster version 7.
    pub(crate) fn has_history_times(&self) -> bool {
        let state = self.node().ok().and_then(|node| node.meta().state());
        state.is_some_and(|state| state.key_history().needs_version_7())
    }

    /// Reports the time to the history clocks of `shards`, so that no expiry is dated before the
    /// restore.
    pub(super) async fn report_history_time(&self, shards: &[u32]) -> Result<()> {
        let Some(command) = self.node()?.clock.history_time_report() else { return Ok(()) };
        self.send_to_all(shards, &command).await
    }

    async fn send_to_all(&self, shards: &[u32], command: &Command) -> Result<()> {
        let send = async |shard: &u32| {
            self.route(*shard)?.commit_step(command.clone(), STEP_TIMEOUT).await
        };
        try_join_all(shards.iter().map(send)).await.map(drop)
    }

    /// Recreates the cluster's own policies before a restore, so that they record the restored values.
    pub(super) async fn restart_history_policies(&self) -> Result<()> {
        let restart = |state: &mut ClusterState| {
            for policy in state.key_history().policies.clone() {
                state.disable_history(&policy.scope);
                state.enable_history(
                    &policy.scope,
                    limits(policy.versions, policy.keep_seconds),
                    0,
                )?;
            }
            Ok(())
        };
        self.node()?.meta().change(restart).await
    }

    /// Like [`Agent::load`], for timelines and versions.
    pub async fn load_history(
        &self,
        run: u64,
        slice: u32,
        number: u64,
        records: Vec<LoadedHistoryRecord>,
    ) -> Result<()> {
        // With a stale catalog, the shard would discard the rows as those of a removed policy.
        let state = self.node()?.meta().confirmed().await?;
        let rows = records.into_iter().map(|record| copied_row(record, state.key_history()));
        let rows = rows.collect::<Result<_>>()?;
        self.load_part(run, slice, number, rows).await
    }

    /// Creates a backup's policies, and waits until all shards have them. Idempotent.
    pub async fn load_history_policies(&self, request: &LoadHistoryPoliciesRequest) -> Result<()> {
        let run = request.run;
        let times = time_records(&request.time_records, self.node()?.clock.cluster_time())?;
        let scopes = request.policies.iter().map(|policy| Ok((scope_of(policy)?, policy)));
        let policies = scopes.collect::<Result<Vec<_>>>()?;

        let shards = self.serving()?;
        let states = self.restore_states(&shards).await?;
        if states.iter().any(|it| it.attempt != run) || states.iter().all(|it| it.parts.is_none()) {
            let message = format!("the restore {run} is not running; start the restore again");
            return Err(Error::new(Reason::FailedPrecondition, message));
        }

        let has_rows = states.iter().any(|it| it.parts != Some(0));
        let change = |state: &mut ClusterState| {
            if !has_rows {
                state.change_history_times(&|own| own.clone_from(&times));
                policies
                    .iter()
                    .try_for_each(|(scope, policy)| restore_policy(state, scope, policy))?;
            }

            let catalog = state.key_history();
            let is_intact = |(scope, policy): &(KeyScope, &LoadedHistoryPolicy)| {
                catalog
                    .find(scope)
                    .is_some_and(|it| it.is_ready() || policy.complete_since_ms.is_none())
            };
            if !policies.iter().all(is_intact) {
                let cause = if has_rows { POLICY_REMOVED } else { "the history policies overlap" };
                return Err(TransitionError(cause.to_owned()));
            }
            state.check_key_history().map(|()| catalog.clone())
        };
        let catalog = self.node()?.meta().change(change).await?;
        self.send_to_all(&shards, &KeyHistoryCommand::SetCatalog(catalog).into()).await
    }
}

const fn limits(versions: u32, keep_seconds: u32) -> HistoryLimits {
    HistoryLimits { versions: Some(versions), keep_seconds: Some(keep_seconds), grace_seconds: 0 }
}

/// Decodes a backup's time records. A backup of cluster version 6 has none, so its versions precede an
/// epoch that begins `now`.
fn time_records(encoded: &[u8], now: Timestamp) -> Result<TimeRecords> {
    let decoded = if encoded.is_empty() {
        Some(TimeRecords::default())
    } else {
        TimeRecords::read(&mut Cursor::new(encoded))
    };
    let message = "time_records is not in the backup's encoding";
    let mut times = decoded.ok_or_else(|| Error::new(Reason::InvalidRequest, message))?;

    if times.current_epoch().is_none() {
        times.begin_epoch(now.as_millis(), Timestamp::BEGINNING);
    }
    Ok(times)
}

fn scope_of(policy: &LoadedHistoryPolicy) -> Result<KeyScope> {
    if policy.pattern.is_empty() {
        return Ok(policy.prefix.as_str().into());
    }
    let pattern = KeyPattern::try_from(policy.pattern.clone());
    pattern.map(KeyScope::Pattern).map_err(|problem| Error::new(Reason::InvalidRequest, problem))
}

/// Adds `policy`. A policy with the same scope keeps its id, so that a late retry deletes no rows.
fn restore_policy(
    state: &mut ClusterState,
    scope: &KeyScope,
    policy: &LoadedHistoryPolicy,
) -> Result<(), TransitionError> {
    for own in state.key_history().policies.clone() {
        if own.scope != *scope && own.scope.overlaps(scope) {
            state.disable_history(&own.scope);
        }
    }

    state.enable_history(scope, limits(policy.versions, policy.keep_seconds), 0)?;
    let id = state.key_history().find(scope).expect("the policy was just enabled").id;
    if let Some(since_ms) = policy.complete_since_ms {
        let since = state.key_history().times.cut_at(since_ms);
        state.complete_history(id, since.as_millis());
    }
    Ok(())
}

fn copied_row(record: LoadedHistoryRecord, catalog: &HistoryCatalog) -> Result<CopiedRow> {
    let LoadedHistoryRecord { key, version, record, clock_ms, .. } = record;
    let key = Key::new(key)
        .map_err(|_| Error::new(Reason::InvalidKey, "a history record has an invalid key"))?;
    let policy = catalog.covering(key.as_bytes());
    let policy = policy.ok_or_else(|| Error::new(Reason::FailedPrecondition, POLICY_REMOVED))?;

    let version = (version > 0).then_some(Version(version));
    let name = HistoryRowKey { id: policy.id, key: key.as_bytes(), version };
    if !copied_history::is_valid(name, &record) {
        let message = "a history record in the restore request is not in the backup's encoding";
        return Err(Error::new(Reason::InvalidRequest, message));
    }

    let lives_ms = version.is_none().then_some(clock_ms);
    Ok(CopiedRow { key: Bytes::copy_from_slice(&name.encode()), value: Some(record), lives_ms })
}
