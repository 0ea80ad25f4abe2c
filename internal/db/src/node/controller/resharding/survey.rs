//! Queries the nodes about their replicas of the sources and the targets.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout};

use super::clocks::{millis, millis_between};
use super::messages::{Assignment, Request, Response, SourceReport, TargetsReport};
use super::{Plan, rpc};
use crate::cluster::{NodeName, ShardGroups};
use crate::error::{Error, Reason, Result};
use crate::node::Node;
use crate::prelude::*;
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
}

impl Survey {
    /// Returns the highest number that any source has applied.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION during a restore, whose partial data `Split::Begin` would expose.
    pub(super) async fn newest_number(node: &Node, plan: Plan) -> Result<u64> {
        let survey = Self::take(node, plan, true).await?;
        let reports = || survey.sources.values().map(|(.., report)| report);

        if reports().any(|report| report.is_receiving) {
            let message = "a restore is in progress; if it was interrupted, run `kvstore cluster split --cancel`, and then repeat or give up the restore";
            return Err(Error::new(Reason::FailedPrecondition, message));
        }
        Ok(reports().map(|report| report.newest).max().unwrap_or(0))
    }

    /// Reads the clocks of the sources, which must be open.
    pub(super) async fn sample_origins(node: &Node, plan: Plan) -> Result<Self> {
        let mut best = Self::take(node, plan, false).await?;
        for _ in 1..SAMPLINGS_MAX {
            if best.spread <= SAMPLING_TARGET {
                break;
            }
            let next = Self::take(node, plan, false).await?;
            best = std::cmp::min_by_key(next, best, |survey| survey.spread);
        }
        Ok(best)
    }

    /// Assigns each source to its leader's node, which alone can slow down the source's writes.
    pub(super) fn assignments(
        self,
        has_origins: bool,
        verifies_chunks: bool,
    ) -> BTreeMap<NodeName, Assignment> {
        let mut assignments = BTreeMap::new();
        for (position, (leader, process, report)) in self.sources {
            let empty = Assignment {
                process,
                origins: BTreeMap::new(),
                steady_ms: report.steady_ms,
                verifies_chunks,
            };
            let assignment = assignments.entry(leader).or_insert(empty);
            assignment.origins.insert(position, has_origins.then_some(report.now_ms));
        }
        assignments
    }

    async fn take(node: &Node, plan: Plan, is_linearizable: bool) -> Result<Self> {
        let request = Request::Sources { first: plan.sources.first, is_linearizable };
        let deadline = Instant::now() + 2 * node.settings.patience();

        while Instant::now() < deadline {
            if let Some(survey) = Self::take_once(node, plan, &request).await {
                return Ok(survey);
            }
            sleep(node.settings.heartbeat_interval).await;
        }
        Err(Error::new(Reason::NoLeader, "a shard of the current layout has no reachable leader"))
    }

    /// Returns as soon as every source is reported, so that a node that is down causes no delay.
    async fn take_once(node: &Node, plan: Plan, request: &Request) -> Option<Self> {
        let started = Instant::now();
        let mut responses = FuturesUnordered::new();
        for peer in members(node) {
            responses.push(async move { (rpc::call(node, &peer, request.clone()).await, peer) });
        }

        let count = plan.sources.layout.shards;
        let mut sources = BTreeMap::new();
        while sources.len() < count as usize {
            if let (Some(Response::Sources { process, led }), peer) = responses.next().await? {
                for report in led.into_iter().filter(|report| report.position < count) {
                    sources.insert(report.position, (peer.clone(), process.clone(), report));
                }
            }
        }

        let spread = if plan.has_one_source() { Duration::ZERO } else { started.elapsed() };
        Some(Self { sources, spread })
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
    node.meta().state().map(|state| state.members.keys().cloned().collect()).unwrap_or_default()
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
        is_current.then(|| SourceReport {
            position,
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

        if state.copying().is_some_and(|mark| mark.attempt == attempt)
            && let Some(origin) = state.copy_origin()
        {
            report.elapsed_ms = report.elapsed_ms.max(millis_between(origin, leader.now()));
        }
    }
    report
}

/// Waits up to an election timeout for `replica` to apply all committed entries.
pub(super) async fn is_caught_up(node: &Node, replica: &Replica) -> bool {
    matches!(timeout(node.settings.election_timeout, replica.confirm()).await, Ok(Ok(())))
}

/// Returns this node's replicas of `groups`, with their positions.
pub(super) fn local_replicas(node: &Node, groups: Option<ShardGroups>) -> Vec<(u32, Arc<Replica>)> {
    let routes = groups.map(|groups| node.routes_of(groups)).unwrap_or_default();
    (0..).zip(routes).filter_map(|(position, it)| Some((position, it.local_replica()?))).collect()
}
