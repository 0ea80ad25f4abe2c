//! Starts consistency checks, either on a schedule or on demand. An on-demand check, called a
//! **run**, can cover many groups, and the client polls for its results.
//!
//! The meta group's leader runs the schedule. The time of each group's last check is in the
//! cluster's state, so restarts and leader changes neither reset the schedule nor repeat work.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use kvstore_core::cluster::NodeName;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::ShardId;
use kvstore_net::proto::admin::GetCheckResponse;
use kvstore_net::proto::raft::CheckRequest;
use kvstore_net::proto::raft::check_request::Action;
use kvstore_net::proto::raft::check_response::Outcome;
use prost::Message as _;
use tokio::time::sleep;

use super::{Checks, GroupReport, Verdict, new_id};
use crate::node::Host;
use crate::node::controller::resharding::Resharder;
use crate::node::corruption::Corruption;
use crate::raft::types::GroupId;

/// Maximum number of on-demand consistency checks whose results a node keeps.
const RUNS_MAX: usize = 4;

/// Maximum number of groups in one page of the report of an on-demand consistency check.
const PAGE_GROUPS_MAX: usize = 64;

/// Pause before the scheduler looks for the next group that is due.
const SCHEDULE_PAUSE: Duration = Duration::from_secs(1);

/// An on-demand check of several groups.
pub(super) struct Run {
    id: u64,
    /// The requested shard; `None` for all groups.
    shard: Option<ShardId>,
    reports: Vec<GroupReport>,
    is_done: bool,
}

/// Coordinates consistency checks, and runs those of the local replicas.
pub struct Checker {
    pub(super) host: Arc<Host>,
    pub(super) corruption: Arc<Corruption>,
    pub(super) checks: Arc<Checks>,
    pub(super) resharder: Arc<Resharder>,
}

impl Checker {
    pub(in crate::node) fn new(
        host: &Arc<Host>,
        corruption: &Arc<Corruption>,
        checks: &Arc<Checks>,
        resharder: &Arc<Resharder>,
    ) -> Arc<Self> {
        Arc::new(Self {
            host: Arc::clone(host),
            corruption: Arc::clone(corruption),
            checks: Arc::clone(checks),
            resharder: Arc::clone(resharder),
        })
    }

    /// Returns the groups to check: the group of `shard`, or all groups if `shard` is `None`. The
    /// meta group is checked first, because recording any result rewrites the cluster state based
    /// on this node's replica of the meta group.
    fn groups_to_check(&self, shard: Option<ShardId>) -> Result<VecDeque<GroupId>> {
        let state = self.host.meta.state().ok_or_else(|| {
            Error::new(Reason::NotServing, "this node has not loaded the cluster's state yet")
        })?;
        let mut groups = state.serving().map(|(id, _)| GroupId(id.0));
        let Some(shard) = shard else {
            return Ok(std::iter::once(GroupId::META).chain(groups).collect());
        };
        let group = groups.nth(shard.0 as usize).ok_or_else(|| {
            let last = state.serving().count().saturating_sub(1);
            let message = format!("there is no {shard}; this cluster has shards 0 to {last}");
            Error::new(Reason::FailedPrecondition, message)
        })?;
        Ok([group].into())
    }

    /// Checks `groups` one after the other.
    async fn check_groups(
        &self,
        mut groups: VecDeque<GroupId>,
        mut on_report: impl FnMut(GroupReport),
    ) {
        while let Some(group) = groups.pop_front() {
            let report = self.check_group(group).await;
            let state = self.host.meta.state().filter(|_| group != GroupId::META);
            match state.filter(|state| state.shard(ShardId(group.0)).is_none()) {
                // A resharding has retired this shard and all remaining ones, so check the current
                // layout instead.
                Some(state) if report.verdict == Verdict::Inconclusive => {
                    groups = state.serving().map(|(id, _)| GroupId(id.0)).collect();
                }
                _ => on_report(report),
            }
        }
    }

    /// Updates the on-demand check that is in progress, which is always the most recently started.
    fn update_run(&self, update: impl FnOnce(&mut Run)) {
        if let Some(run) = self.checks.runs.lock().back_mut() {
            update(run);
        }
    }

    /// Returns one page of the report of an on-demand check that this node coordinates.
    pub(super) fn run_report(&self, id: u64, offset: u32) -> Result<GetCheckResponse, String> {
        let runs = self.checks.runs.lock();
        let run = runs.iter().find(|run| run.id == id).ok_or_else(|| {
            format!("node {} has no check {id}; the node may have restarted, so start the consistency check again", self.host.name())
        })?;
        let rest = run.reports.get(offset as usize..).unwrap_or_default();
        Ok(GetCheckResponse {
            groups: rest.iter().take(PAGE_GROUPS_MAX).map(GroupReport::to_proto).collect(),
            done: run.is_done && rest.len() <= PAGE_GROUPS_MAX,
        })
    }

    /// Checks the meta group and every shard, and returns a report for each. Simulations can call
    /// this function, because it uses neither real time nor threads.
    ///
    /// # Errors
    ///
    /// NOT_SERVING if this node has no cluster state yet; FAILED_PRECONDITION below cluster
    /// version 3.
    #[cfg(any(test, feature = "simulation"))]
    pub async fn check_consistency(&self) -> Result<Vec<GroupReport>> {
        let mut reports = Vec::new();
        self.check_groups(self.groups_to_check(None)?, |report| reports.push(report)).await;
        Ok(reports)
    }

    /// Starts a check of `shard`, or of all groups, and returns its id. If the same check is
    /// already running on this node, returns that check's id.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION for an unknown shard, or while a different
    /// check is running on this node. NOT_SERVING if this node has no cluster state yet.
    pub fn start_check(self: &Arc<Self>, shard: Option<ShardId>) -> Result<u64> {
        let groups = self.groups_to_check(shard)?;
        let mut runs = self.checks.runs.lock();
        if let Some(running) = runs.back().filter(|run| !run.is_done) {
            if running.shard == shard {
                return Ok(running.id);
            }
            let scope = running.shard.map_or_else(|| "all shards".to_owned(), |it| it.to_string());
            let message = format!("this node is already checking {scope}; wait until it is done");
            return Err(Error::new(Reason::FailedPrecondition, message));
        }

        if runs.len() >= RUNS_MAX {
            runs.pop_front();
        }
        let id = new_id();
        runs.push_back(Run { id, shard, reports: Vec::new(), is_done: false });
        drop(runs);

        let checker = Arc::clone(self);
        self.host.spawn(async move {
            let add = |report| checker.update_run(|run| run.reports.push(report));
            if checker
                .host
                .stopping
                .run_until_cancelled(checker.check_groups(groups, add))
                .await
                .is_some()
            {
                checker.update_run(|run| run.is_done = true);
            }
        });
        Ok(id)
    }

    /// Returns one page of the report of an on-demand check that the node `coordinator` started.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION if there is no such run. NOT_SERVING if its node does not respond.
    pub async fn check_report(
        &self,
        coordinator: &NodeName,
        id: u64,
        offset: u32,
    ) -> Result<GetCheckResponse> {
        if !self.host.meta.state().is_some_and(|state| state.members.contains_key(coordinator)) {
            let message = format!("node {coordinator} is not a member of the cluster");
            return Err(Error::new(Reason::FailedPrecondition, message));
        }

        let action = Some(Action::ReportOffset(offset));
        let request = CheckRequest { id, action, ..CheckRequest::default() };
        let malformed = || Error::new(Reason::Internal, "malformed report of a consistency check");
        match self.call_check(coordinator, request).await.map(|reply| reply.outcome) {
            Ok(Outcome::Report(page)) => GetCheckResponse::decode(page).map_err(|_| malformed()),
            Ok(Outcome::Error(reason)) => Err(Error::new(Reason::FailedPrecondition, reason)),
            Ok(_) => Err(malformed()),
            Err(reason) => {
                let message = format!("the check's coordinator {coordinator} is down: {reason}");
                Err(Error::new(Reason::NotServing, message))
            }
        }
    }

    /// Checks each group once per `interval` while this node leads the meta group, starting after
    /// `start_delay`. Runs until it is cancelled.
    pub async fn check_on_schedule(&self, interval: Duration, start_delay: Duration) {
        let interval_ms = u64::try_from(interval.as_millis()).unwrap_or(u64::MAX);
        sleep(start_delay).await;

        loop {
            sleep(SCHEDULE_PAUSE).await;
            let now_ms = self.host.settings.clock.now().as_millis();
            let is_due = self.host.meta.is_led_here()
                && self
                    .host
                    .meta
                    .state()
                    .is_some_and(|it| it.due_check(now_ms, interval_ms).is_some());
            if !is_due {
                continue;
            }

            // Record the start of the check before running it, so that a check that never finishes
            // cannot starve the other groups.
            match self.host.meta.change(|state| Ok(state.claim_check(now_ms, interval_ms))).await {
                Ok(Some(group)) => _ = self.check_group(GroupId(group)).await,
                Ok(None) => {}
                Err(error) => tracing::debug!(%error, "scheduled consistency check did not start"),
            }
        }
    }
}
