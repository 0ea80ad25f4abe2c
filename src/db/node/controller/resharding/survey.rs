//! Queries the nodes about their replicas of the sources and the targets.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use kvstore_core::cluster::{NodeName, ShardGroups};
use kvstore_core::error::{Error, Reason, Result};
use tokio::time::{Instant, sleep, timeout};

use super::checkpoint::Checkpoint;
use super::clocks::{millis, millis_between};
use super::messages::{
    Assignment, LogCoverage, Request, Response, ResumableCopy, SourceReport, TargetsReport,
};
use super::{Plan, rpc};
use crate::node::Node;
use crate::raft::replica::Replica;
use crate::state_machine::indexes::ShardIndex;

/// A slower sampling of the origins is repeated, because writes later pause for as long as it took.
const SAMPLING_TARGET: Duration = Duration::from_millis(10);

const SAMPLINGS_MAX: usize = 5;

/// The reports of the leaders of all sources.
pub(super) struct Survey {
    /// The leader, its process and its report, by position.
    sources: BTreeMap<u32, (NodeName, String, SourceReport)>,
    /// The longest possible time between two of the reports.
    pub(super) spread: Duration,
    /// The time since each target's origin, by position. Empty unless a copy is being resumed.
    targets_elapsed_ms: BTreeMap<u32, u64>,
}

impl Survey {
    /// Reads the state of the sources linearizably.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION during a restore, whose partial data `Split::Begin` would expose.
    pub(super) async fn confirmed(node: &Node, plan: Plan) -> Result<Self> {
        let survey = Self::take(node, plan, true, None).await?;
        if survey.reports().any(|report| report.is_receiving) {
            let message = "a restore is in progress; if it was interrupted, run `kvstore cluster split --cancel`, and then repeat or give up the restore";
            return Err(Error::new(Reason::FailedPrecondition, message));
        }
        Ok(survey)
    }

    pub(super) fn reports(&self) -> impl Iterator<Item = &SourceReport> {
        self.sources.values().map(|(.., report)| report)
    }

    /// Returns the highest number that any source has applied.
    pub(super) fn newest_number(&self) -> u64 {
        self.reports().map(|report| report.newest).max().unwrap_or(0)
    }

    pub(super) fn log_coverage(&self) -> LogCoverage {
        self.reports().map(|report| report.log).min().unwrap_or_default()
    }

    /// Returns the largest time since any shard's origin, if a copy is being resumed.
    pub(super) fn elapsed_ms(&self) -> Option<u64> {
        let of_targets = *self.targets_elapsed_ms.values().max()?;
        let of_sources = self.reports().map(|it| it.now_ms.saturating_sub(self.origin_ms(it)));
        Some(of_sources.fold(of_targets, u64::max))
    }

    fn origin_ms(&self, report: &SourceReport) -> u64 {
        let resumed = report.checkpoint.filter(|_| !self.targets_elapsed_ms.is_empty());
        resumed.map_or(report.now_ms, |checkpoint| checkpoint.origin_ms)
    }

    /// Reads the clocks of the sources, which must be open, and of a resuming attempt's targets.
    pub(super) async fn sample_clocks(
        node: &Node,
        plan: Plan,
        targets_of: Option<u64>,
    ) -> Result<Self> {
        let mut best = Self::take(node, plan, false, targets_of).await?;
        for _ in 1..SAMPLINGS_MAX {
            if best.spread <= SAMPLING_TARGET {
                break;
            }
            let next = Self::take(node, plan, false, targets_of).await?;
            best = std::cmp::min_by_key(next, best, |survey| survey.spread);
        }
        Ok(best)
    }

    /// Assigns each source to its leader's node, which alone can slow down the source's writes.
    pub(super) fn assignments(
        &self,
        has_origins: bool,
        verifies_chunks: bool,
        copy: Option<ResumableCopy>,
    ) -> BTreeMap<NodeName, Assignment> {
        let error_ms = millis(self.spread) + 1;
        let bounds = |it: u64| [it.saturating_sub(error_ms), it.saturating_add(error_ms)];
        let elapsed_ms = self.elapsed_ms().map_or_default(bounds);

        let mut assignments = BTreeMap::new();
        for (position, (leader, process, report)) in &self.sources {
            let assignment = assignments.entry(leader.clone()).or_insert_with(|| Assignment {
                process: process.clone(),
                origins: BTreeMap::new(),
                steady_ms: report.steady_ms,
                verifies_chunks,
                copy,
                elapsed_ms,
            });
            assignment.origins.insert(*position, has_origins.then(|| self.origin_ms(report)));
        }
        assignments
    }

    async fn take(
        node: &Node,
        plan: Plan,
        is_linearizable: bool,
        targets_of: Option<u64>,
    ) -> Result<Self> {
        let request = Request::Sources { first: plan.sources.first, is_linearizable, targets_of };
        let targets = targets_of.map_or(0, |_| plan.targets.layout.shards as usize);
        let deadline = Instant::now() + 2 * node.settings.patience();

        while Instant::now() < deadline {
            if let Some(survey) = Self::take_once(node, plan, &request, targets).await {
                return Ok(survey);
            }
            sleep(node.settings.heartbeat_interval).await;
        }

        let layout = if targets == 0 { "current" } else { "current or the next" };
        let message = format!("a shard of the {layout} layout has no reachable leader");
        Err(Error::new(Reason::NoLeader, message))
    }

    /// Returns as soon as every shard is reported, so that a node that is down causes no delay.
    async fn take_once(node: &Node, plan: Plan, request: &Request, targets: usize) -> Option<Self> {
        let started = Instant::now();
        let mut responses = FuturesUnordered::new();
        for peer in members(node) {
            responses.push(async move { (rpc::call(node, &peer, request.clone()).await, peer) });
        }

        let count = plan.sources.layout.shards;
        let mut sources = BTreeMap::new();
        let mut clocks = BTreeMap::new();
        while sources.len() < count as usize || clocks.len() < targets {
            let (response, peer) = responses.next().await?;
            if let Some(Response::Sources { process, led, targets_elapsed_ms }) = response {
                clocks.extend(targets_elapsed_ms);
                for report in led.into_iter().filter(|report| report.position < count) {
                    sources.insert(report.position, (peer.clone(), process.clone(), report));
                }
            }
        }

        let is_one_report = plan.has_one_source() && targets == 0;
        let spread = if is_one_report { Duration::ZERO } else { started.elapsed() };
        Some(Self { sources, spread, targets_elapsed_ms: clocks })
    }
}

/// Returns the reachable and healthy nodes, whose targets are worth waiting for.
pub(super) fn healthy_members(node: &Node) -> Vec<NodeName> {
    let mut peers = members(node);
    peers.retain(|peer| peer == node.name() || node.settings.transport.reaches(peer));
    peers.retain(|peer| !node.meta().route().avoids(peer));
    peers
}

fn members(node: &Node) -> Vec<NodeName> {
    node.meta().state().map_or_default(|state| state.members.keys().cloned().collect())
}

/// Handles [`Request::Sources`].
pub(super) async fn led_sources(
    node: &Node,
    first: u32,
    is_linearizable: bool,
) -> Vec<SourceReport> {
    let sources = node.meta().state().map(|state| state.current_groups());
    let mut led = local_replicas(node, sources.filter(|sources| sources.first == first));
    // A standalone replica is about to restart in replicated mode.
    led.retain(|(_, replica)| replica.is_leader() && !replica.is_alone());

    let reports = led.into_iter().map(|(position, replica)| async move {
        let is_current = if is_linearizable {
            is_caught_up(node, &replica).await
        } else {
            replica.serving_term().is_some()
        };

        let mark = replica.state().copying();
        let bounds = replica.state().history();
        let log = match bounds {
            None => LogCoverage::Absent,
            Some(bounds) if bounds.is_whole && bounds.has_touches => LogCoverage::Complete,
            Some(_) => LogCoverage::Partial,
        };
        let checkpoint = Checkpoint::read(&*replica.state().engine()).ok()?;

        is_current.then(|| SourceReport {
            position,
            log,
            checkpoint: checkpoint.map(|checkpoint| checkpoint.summarize(bounds)),
            newest: mark.map_or(0, |mark| mark.attempt),
            is_receiving: mark.is_some_and(|mark| mark.parts.is_some()),
            now_ms: replica.now().as_millis(),
            steady_ms: millis(node.settings.clock.steady()),
        })
    });
    join_all(reports).await.into_iter().flatten().collect()
}

/// Handles [`Request::Targets`].
pub(super) async fn local_targets(node: &Node, attempt: u64, catch_up: bool) -> TargetsReport {
    let targets = node.meta().state().and_then(|state| state.next_groups());
    let replicas = local_replicas(node, targets);

    let mut report = TargetsReport::default();
    if catch_up {
        let checks: Vec<_> = replicas.iter().map(|(_, it)| is_caught_up(node, it)).collect();
        report.is_lagging = targets.is_none() || join_all(checks).await.contains(&false);
    }

    for (_, leader) in replicas.iter().filter(|(_, replica)| replica.is_leader()) {
        let state = leader.state();
        report.is_building_index |=
            state.indexes().is_some_and(|it| !it.indexes.iter().all(ShardIndex::is_backfilled));
    }

    report.elapsed_ms = led_target_clocks(node, attempt).into_values().max().unwrap_or(0);
    report
}

/// Returns the time since the origin of each target of `attempt` that this node leads, by position.
pub(super) fn led_target_clocks(node: &Node, attempt: u64) -> BTreeMap<u32, u64> {
    let targets = node.meta().state().and_then(|state| state.next_groups());
    let clocks = local_replicas(node, targets).into_iter().filter_map(|(position, replica)| {
        let now = replica.time_as_leader()?;
        replica.state().copying().filter(|mark| mark.attempt == attempt)?;
        Some((position, millis_between(replica.state().copy_origin()?, now)))
    });
    clocks.collect()
}

/// Waits up to an election timeout for `replica` to apply all committed entries.
pub(super) async fn is_caught_up(node: &Node, replica: &Replica) -> bool {
    matches!(timeout(node.settings.election_timeout, replica.confirm()).await, Ok(Ok(())))
}

/// Returns this node's replicas of `groups`, with their positions.
pub(super) fn local_replicas(node: &Node, groups: Option<ShardGroups>) -> Vec<(u32, Arc<Replica>)> {
    let routes = groups.map_or_default(|groups| node.routes_of(groups));
    (0..).zip(routes).filter_map(|(position, it)| Some((position, it.local_replica()?))).collect()
}
