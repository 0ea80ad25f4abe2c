//! The node side of restoring the history of keys.

use bytes::Bytes;
use futures::future::try_join_all;

use super::agent::Agent;
use super::load::STEP_TIMEOUT;
use crate::cluster::{
    ClusterState, ClusterStateHistoryExt as _, HistoryCatalog, HistoryLimits, TransitionError,
};
use crate::command::{Command, CopiedRow, KeyHistoryCommand};
use crate::error::{Error, Reason, Result};
use crate::prelude::*;
use crate::proto::admin::{LoadedHistoryPolicy, LoadedHistoryRecord};
use crate::state_machine::copied_history;
use crate::state_machine::key_history::rows::HistoryRowKey;
use crate::types::{Key, Version};

const POLICY_REMOVED: &str = "a history policy of the backup was removed during the restore; abort the restore with --give-up, and repeat it";

impl Agent {
    /// True if this node knows of a history policy.
    pub(crate) fn has_history_policies(&self) -> bool {
        let state = self.node().ok().and_then(|node| node.meta().state());
        state.is_some_and(|state| !state.key_history().policies.is_empty())
    }

    /// Recreates the cluster's own policies before a restore, so that they record the restored values.
    pub(super) async fn restart_history_policies(&self) -> Result<()> {
        let restart = |state: &mut ClusterState| {
            for policy in state.key_history().policies.clone() {
                state.disable_history(&policy.prefix);
                state.enable_history(
                    &policy.prefix,
                    limits(policy.versions, policy.keep_seconds),
                    0,
                )?;
            }
            Ok(())
        };
        self.node()?.meta().change(restart).await
    }
}

#[easy_ext::ext(AgentLoadHistoryExt)]
pub impl Agent {
    /// Like [`Agent::load`], for timelines and versions.
    async fn load_history(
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
    async fn load_history_policies(
        &self,
        run: u64,
        policies: &[LoadedHistoryPolicy],
    ) -> Result<()> {
        let shards = self.serving()?;
        let states = self.restore_states(&shards).await?;
        if states.iter().any(|it| it.attempt != run) || states.iter().all(|it| it.parts.is_none()) {
            let message = format!("the restore {run} is not running; start the restore again");
            return Err(Error::new(Reason::FailedPrecondition, message));
        }

        let has_rows = states.iter().any(|it| it.parts != Some(0));
        let change = |state: &mut ClusterState| {
            if !has_rows {
                policies.iter().try_for_each(|policy| restore_policy(state, policy))?;
            }

            let catalog = state.key_history();
            let is_intact = |policy: &LoadedHistoryPolicy| {
                catalog
                    .find(&policy.prefix)
                    .is_some_and(|it| it.is_ready() || policy.complete_since_ms.is_none())
            };
            if !policies.iter().all(is_intact) {
                let cause = if has_rows { POLICY_REMOVED } else { "the history policies overlap" };
                return Err(TransitionError(cause.to_owned()));
            }
            state.check_key_history().map(|()| catalog.clone())
        };
        let catalog = self.node()?.meta().change(change).await?;

        let command = Command::from(KeyHistoryCommand::SetCatalog(catalog));
        let send = async |shard: &u32| {
            self.route(*shard)?.commit_step(command.clone(), STEP_TIMEOUT).await
        };
        try_join_all(shards.iter().map(send)).await.map(drop)
    }
}

const fn limits(versions: u32, keep_seconds: u32) -> HistoryLimits {
    HistoryLimits { versions: Some(versions), keep_seconds: Some(keep_seconds) }
}

/// Adds `policy`. A policy with the same prefix keeps its id, so that a late retry deletes no rows.
fn restore_policy(
    state: &mut ClusterState,
    policy: &LoadedHistoryPolicy,
) -> Result<(), TransitionError> {
    for own in state.key_history().policies.clone() {
        if own.prefix != policy.prefix && own.overlaps(policy.prefix.as_bytes()) {
            state.disable_history(&own.prefix);
        }
    }

    state.enable_history(&policy.prefix, limits(policy.versions, policy.keep_seconds), 0)?;
    let id = state.key_history().find(&policy.prefix).expect("the policy was just enabled").id;
    if let Some(since_ms) = policy.complete_since_ms {
        state.complete_history(id, since_ms);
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
