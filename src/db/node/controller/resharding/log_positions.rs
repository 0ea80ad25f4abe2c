//! Collects the change log positions for the switch record.
//!
//! A continuous log does not grow while its shard is receiving or closed. The targets therefore report
//! before writes pause, and the sources respond to a long poll that travels beside `Split::Close`, so
//! the pause needs no further round trip.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use kvstore_core::cluster::{ChangePosition, NodeName, ShardGroups, SwitchRecord};
use kvstore_core::error::{Error, Reason, Result};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use super::messages::{Request, Response};
use super::{Plan, rpc, survey};
use crate::node::Node;
use crate::raft::replica::Replica;
use crate::state_machine::log_copy::position_before;

/// The stage in which a shard reports its change log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum LogStage {
    Receiving { attempt: u64 },
    Closed { switch: u64 },
}

/// The end of a continuous change log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LogReport {
    end: ChangePosition,
    /// The applied clock of a source, or the origin of a target.
    clock_ms: u64,
}

/// The reports of all shards of a layout by position, or `None` if the switch gets no record.
pub(super) type LogReports = Option<Vec<LogReport>>;

/// Waits until all `groups` have reached `stage`, and returns their reports.
///
/// # Errors
///
/// NO_LEADER if a shard does not report.
pub(super) async fn collect(
    node: &Node,
    groups: ShardGroups,
    stage: LogStage,
) -> Result<LogReports> {
    let Some(state) = node.meta().state() else { return Ok(None) };

    let settings = &node.settings;
    let started = Instant::now();
    let poll = |peer: NodeName, is_retry: bool| async move {
        if is_retry {
            sleep(settings.heartbeat_interval).await;
        }
        // Followers report too if a leader appears to be unreachable from this node.
        let only_leaders = started.elapsed() < settings.election_timeout / 2;
        (rpc::call(node, &peer, Request::Logs { stage, only_leaders }).await, peer)
    };
    let mut polls = FuturesUnordered::new();
    for peer in state.members.keys() {
        polls.push(poll(peer.clone(), false));
    }

    let mut reports = BTreeMap::new();
    while started.elapsed() < 4 * settings.patience()
        && let Some((response, peer)) = polls.next().await
    {
        if let Some(Response::Logs(logs)) = response {
            reports.extend(logs.into_iter().filter(|it| it.0 < groups.layout.shards));
        }
        if reports.len() == groups.ids().len() {
            return Ok(reports.into_values().collect());
        }
        polls.push(poll(peer, true));
    }
    Err(Error::new(Reason::NoLeader, "a shard did not report the position of its change log"))
}

/// Returns the record of a switch that takes place `elapsed_ms` after the targets' origins.
pub(super) fn switch_record(
    plan: Plan,
    sources: LogReports,
    targets: LogReports,
    elapsed_ms: u64,
) -> Option<SwitchRecord> {
    let sources = sources?;
    let targets = targets?;
    let ends = |reports: &[LogReport]| reports.iter().map(|it| it.end).collect();

    let mut record = SwitchRecord::new(plan.sources, plan.targets, ends(&sources), ends(&targets));
    record.end_clocks_ms = sources.iter().map(|it| it.clock_ms).collect();
    record.start_clocks_ms =
        targets.iter().map(|it| it.clock_ms.saturating_add(elapsed_ms)).collect();
    Some(record)
}

/// Handles [`Request::Logs`].
pub(super) async fn respond(node: &Node, stage: LogStage, only_leaders: bool) -> Response {
    let groups = node.meta().state().and_then(|state| match stage {
        LogStage::Receiving { .. } => state.next_groups(),
        LogStage::Closed { .. } => Some(state.current_groups()),
    });
    let mut replicas = survey::local_replicas(node, groups);
    replicas.retain(|(_, replica)| replica.is_leader() || !only_leaders);

    let reports = replicas.into_iter().map(|(position, replica)| async move {
        let report = timeout(node.settings.election_timeout, report(node, replica, stage)).await;
        Some((position, report.ok()?.ok()?))
    });
    Response::Logs(join_all(reports).await.into_iter().flatten().collect())
}

/// Waits until `replica` is in `stage`. If the shard leaves that stage during the call, the report is
/// harmless, because the switch has been fenced.
async fn report(node: &Node, replica: Arc<Replica>, stage: LogStage) -> Result<Option<LogReport>> {
    let state = replica.state();
    let clock = match stage {
        LogStage::Receiving { attempt } => {
            replica.confirm().await?;
            if !state.copying().is_some_and(|it| it.attempt == attempt && it.parts.is_some()) {
                return Err(super::superseded());
            }
            state.copy_origin().unwrap_or_else(|| state.engine().clock())
        }
        LogStage::Closed { switch } => loop {
            let applied = state.applied();
            if state.closed_by() == Some(switch) {
                break state.engine().clock();
            }

            let pause = node.settings.heartbeat_interval;
            let paused = sleep(pause);
            replica.applied_beyond(applied, pause).await;
            // A stopped replica does not wait.
            if state.applied() == applied {
                paused.await;
            }
        },
    };

    let Some(log) = state.history().filter(|log| log.is_continuous) else { return Ok(None) };
    let end = state.with_engine(|engine| position_before(engine, log.next))?;
    Ok(Some(LogReport { end, clock_ms: clock.as_millis() }))
}
