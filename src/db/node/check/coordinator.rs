//! Coordinates the consistency check of one group: prepares the replicas, proposes the check's log
//! entry, compares the results and replaces faulty replicas.

use std::time::Duration;

use futures::future::join_all;
use kvstore_core::cluster::{CheckOutcome, ClusterState};
use kvstore_core::command::{Change, Command};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::ShardId;
use kvstore_net::proto::raft::check_request::Action;
use kvstore_net::proto::raft::check_response::Outcome;
use kvstore_net::proto::raft::{CheckRequest, CheckResult};
use tokio::time::{Instant, sleep, timeout};

use super::rpc::Reply;
use super::{Depth, GroupReport, ReplicaReport, ReplicaStatus, Verdict, new_id};
use crate::node::check::runs::Checker;
use crate::raft::types::GroupId;

/// Time for one proposal or one read of the cluster's state, in election timeouts.
const REQUEST_TIMEOUTS: u32 = 5;

/// How long the coordinator waits for a replica that is unreachable, or has not applied the check's
/// committed entry yet, in election timeouts.
const WAIT_TIMEOUTS: u32 = 10;

/// How long the coordinator waits for a replica that has started hashing but makes no progress.
const STALL_MAX: Duration = Duration::from_mins(10);

/// The pause between polls starts at the minimum, and doubles up to the maximum.
const POLL_MIN: Duration = Duration::from_millis(5);
const POLL_MAX: Duration = Duration::from_millis(250);

/// Identifies one consistency check of one Raft group.
#[derive(Clone, Copy)]
struct CheckId {
    id: u64,
    group: GroupId,
    depth: Depth,
}

impl Checker {
    /// Checks the group's voters on other nodes, without recording the outcome or replacing any
    /// replica. A voter is intact if its status is `Ok`.
    pub(in crate::node) async fn verify_other_voters(
        &self,
        state: &ClusterState,
        group: GroupId,
    ) -> Result<Vec<ReplicaReport>> {
        let mut report = GroupReport::new(group, None);
        report.replicas = self.replicas_in(state, group)?;
        report.replicas.retain(|replica| replica.is_voter && replica.node != *self.host.name());

        self.collect_results(
            CheckId { id: new_id(), group, depth: Depth::Full },
            &mut report.replicas,
        )
        .await;
        report.compare();
        Ok(report.replicas)
    }

    /// Compares the hashes of a shard's voters, without recording the outcome or replacing any replica.
    pub(super) async fn compare_voters(&self, group: GroupId) -> GroupReport {
        let mut report = GroupReport::new(group, None);
        match self.replicas_to_check(group).await {
            Ok(replicas) => {
                let check = CheckId { id: new_id(), group, depth: Depth::HashOnly };
                report.replicas = replicas;
                self.collect_results(check, &mut report.replicas).await;
                report.compare();
            }
            Err(error) => error.message().clone_into(&mut report.detail),
        }
        report
    }

    async fn replicas_to_check(&self, group: GroupId) -> Result<Vec<ReplicaReport>> {
        let limit = self.host.settings.election_timeout * REQUEST_TIMEOUTS;
        let state = timeout(limit, self.host.meta.confirmed())
            .await
            .map_err(|_| Error::new(Reason::NoQuorum, "timed out reading the cluster's state"))??;
        self.replicas_in(&state, group)
    }

    /// Returns a shard's voters, or all replicas of the meta group. A shard's learners are left out
    /// because they exist only while they catch up.
    fn replicas_in(&self, state: &ClusterState, group: GroupId) -> Result<Vec<ReplicaReport>> {
        let missing = || Error::new(Reason::FailedPrecondition, format!("{group} does not exist"));

        let mut replicas = Vec::new();
        if group == GroupId::META {
            let voters = self.host.replica(group).ok_or_else(missing)?.voters();
            let members = state.meta_replicas();
            for (name, member) in &state.members {
                let is_voter = voters.contains(&member.meta);
                if is_voter || members.contains_key(&member.meta) {
                    replicas.push(ReplicaReport::new(name.clone(), member.meta, is_voter));
                }
            }
        } else {
            let shard = state.shard(ShardId(group.0)).ok_or_else(missing)?;
            for (id, node) in &shard.voters {
                let mut replica = ReplicaReport::new(node.clone(), *id, true);
                if shard.void.contains(id) {
                    let detail = "the replica is being replaced".to_owned();
                    replica.fail(ReplicaStatus::Unavailable, detail);
                }
                replicas.push(replica);
            }
            replicas.sort_by(|a, b| a.node.cmp(&b.node));
        }

        Ok(replicas)
    }

    /// Prepares the replicas, proposes the check's entry, and waits for each replica's result.
    async fn collect_results(&self, check: CheckId, replicas: &mut [ReplicaReport]) {
        let mut prepares = Vec::new();
        for replica in replicas.iter_mut().filter(|it| it.status == ReplicaStatus::Ok) {
            prepares.push(self.prepare_replica(check, replica));
        }
        join_all(prepares).await;
        if replicas.iter().all(|replica| replica.status != ReplicaStatus::Ok) {
            return;
        }

        let proposed = match self.propose_check(check).await {
            // A leader change can lose the entry, so propose it again. A duplicate entry is
            // harmless.
            Err(error) if error.reason() == Reason::OutcomeUnknown => {
                self.propose_check(check).await
            }
            proposed => proposed,
        };

        let mut results = Vec::new();
        for replica in replicas.iter_mut().filter(|it| it.status == ReplicaStatus::Ok) {
            results.push(self.collect_result(check, replica, proposed.as_ref().err()));
        }
        join_all(results).await;
    }

    async fn send(
        &self,
        check: CheckId,
        to: &ReplicaReport,
        action: Action,
    ) -> Result<Reply, String> {
        if matches!(action, Action::Prepare(_) | Action::Poll(_))
            && self.host.meta.route().avoids(&to.node)
        {
            // The replica may never finish, and reading all of its data would slow it down further.
            return Ok(Outcome::Error("the node is degraded or unreachable".to_owned()).into());
        }

        let request = CheckRequest {
            id: check.id,
            group: check.group.0,
            replica: to.replica,
            action: Some(action),
        };
        self.call_check(&to.node, request).await
    }

    async fn prepare_replica(&self, check: CheckId, replica: &mut ReplicaReport) {
        let prepare = Action::Prepare(check.depth == Depth::Full);
        match self.send(check, replica, prepare).await.map(|reply| reply.outcome) {
            Ok(Outcome::Progress(_)) => {}
            other => set_result(replica, other.and_then(into_result)),
        }
    }

    async fn propose_check(&self, check: CheckId) -> Result<()> {
        let route = self.host.route(check.group).ok_or_else(|| {
            Error::new(Reason::Internal, format!("this node has no route to {}", check.group))
        })?;
        let command = Command::from(Change::Check { id: check.id });
        let mut ticket = route.propose_command(command)?;
        match timeout(self.host.settings.election_timeout * REQUEST_TIMEOUTS, &mut ticket).await {
            Ok(outcome) => outcome.map(drop),
            Err(_) => Err(ticket.give_up()),
        }
    }

    /// Waits for a replica's result of a consistency check, and then asks the replica to release
    /// its hashing job. Skips the wait if the check's log entry could not be proposed.
    async fn collect_result(
        &self,
        check: CheckId,
        replica: &mut ReplicaReport,
        proposal_error: Option<&Error>,
    ) {
        let result = match proposal_error {
            None => self.poll_until_finished(check, replica).await,
            Some(error) => {
                Err(format!("the check's Raft entry was not committed: {}", error.message()))
            }
        };
        replica.is_running = result.is_ok();
        set_result(replica, result);
        // Ignore errors, because the replica also drops the job when the job's lease expires.
        let _ = self.send(check, replica, Action::Release(true)).await;
    }

    /// Returns the replica's result, and stores its faulty indexes in `replica`.
    async fn poll_until_finished(
        &self,
        check: CheckId,
        replica: &mut ReplicaReport,
    ) -> Result<CheckResult, String> {
        let wait_max = self.host.settings.election_timeout * WAIT_TIMEOUTS;
        let mut responded = Instant::now();
        let mut progressed = Instant::now();
        let mut steps = 0;
        let mut pause = POLL_MIN;

        loop {
            match self.send(check, replica, Action::Poll(true)).await {
                Ok(Reply { outcome: Outcome::Progress(progress), .. }) => {
                    responded = Instant::now();
                    if progress.steps > steps {
                        steps = progress.steps;
                        progressed = responded;
                    } else if steps == 0 && progressed.elapsed() > wait_max {
                        return Err(format!(
                            "the replica did not apply the check's log entry within {wait_max:?}; the replica lags or has installed a snapshot"
                        ));
                    } else if progressed.elapsed() > STALL_MAX {
                        return Err(format!(
                            "the replica's consistency check made no progress for {STALL_MAX:?}"
                        ));
                    }
                }
                Ok(Reply { outcome, index_faults }) => {
                    replica.index_faults = index_faults;
                    return into_result(outcome);
                }
                Err(reason) if responded.elapsed() > wait_max => return Err(reason),
                Err(_) => {}
            }

            sleep(pause).await;
            pause = POLL_MAX.min(pause * 2);
        }
    }

    async fn replace_faulty(&self, check: CheckId, report: &mut GroupReport) {
        for position in report.replacements() {
            let replica = &mut report.replicas[position];
            let reply = self.send(check, replica, Action::Replace(replica.detail.clone())).await;
            match reply.map(|reply| reply.outcome) {
                Ok(Outcome::Accepted(_)) => replica.is_replacing = true,
                Ok(Outcome::Error(reason)) | Err(reason) => {
                    replica.detail =
                        format!("{}; the replica was not replaced: {reason}", replica.detail);
                }
                Ok(_) => {}
            }
        }
    }

    /// Stores the outcome of a consistency check in the cluster state, where it is used to raise
    /// alarms and to schedule the next check.
    async fn record_check(&self, report: &GroupReport, started_ms: u64) {
        let index = report.index;
        let diverged = report.replicas.iter().filter(|it| it.status == ReplicaStatus::Diverged);
        let diverged: Vec<_> = diverged.map(|replica| replica.node.clone()).collect();
        let outcome = match report.verdict {
            Verdict::Consistent => CheckOutcome::Passed { index },
            Verdict::Diverged | Verdict::NoMajority => CheckOutcome::Mismatch { index, diverged },
            Verdict::Inconclusive | Verdict::Corrupt | Verdict::IndexMismatch => {
                CheckOutcome::Incomplete
            }
        };
        let faulty_indexes: Vec<_> = report.index_faults().into_keys().map(str::to_owned).collect();

        let recorded = self.host.meta.change(|state| {
            state.finish_check(report.group.0, started_ms, &outcome);
            state.record_faulty_indexes(report.group.0, index, &faulty_indexes);
            Ok(())
        });
        if let Err(error) = recorded.await {
            tracing::warn!(group = %report.group, %error, "cannot save the consistency check result");
        }
    }

    /// Checks one group, records the outcome, and starts the replacement of faulty replicas. Any
    /// failure makes the report inconclusive.
    pub async fn check_group(&self, group: GroupId) -> GroupReport {
        let started_ms = self.host.settings.clock.now().as_millis();
        let shard = self.host.meta.state().and_then(|state| state.client_number(ShardId(group.0)));
        let position = ShardId(ShardId(group.0).public_number());
        let shard = (group != GroupId::META).then(|| shard.unwrap_or(position));
        let mut report = GroupReport::new(group, shard);

        let check = CheckId { id: new_id(), group, depth: Depth::Full };
        match self.replicas_to_check(group).await {
            Ok(replicas) => {
                report.replicas = replicas;
                self.collect_results(check, &mut report.replicas).await;
                report.compare();
                self.replace_faulty(check, &mut report).await;
                self.record_check(&report, started_ms).await;
            }
            Err(error) => error.message().clone_into(&mut report.detail),
        }

        self.host.settings.metrics.checks.count(report.verdict.as_str());
        log(&report);
        report
    }
}

fn into_result(outcome: Outcome) -> Result<CheckResult, String> {
    match outcome {
        Outcome::Finished(result) if result.digest.is_some() || !result.corruption.is_empty() => {
            Ok(result)
        }
        Outcome::Error(reason) => Err(reason),
        _ => Err("unexpected response".to_owned()),
    }
}

fn set_result(replica: &mut ReplicaReport, result: Result<CheckResult, String>) {
    match result {
        Ok(CheckResult { digest, verified_bytes, corruption }) => {
            replica.digest = digest;
            replica.verified_bytes = verified_bytes;
            if !corruption.is_empty() {
                replica.fail(ReplicaStatus::Corrupt, corruption);
            }
        }
        Err(reason) => replica.fail(ReplicaStatus::Unavailable, reason),
    }
}

fn log(report: &GroupReport) {
    let describe = |replica: &ReplicaReport| {
        let hash = replica.digest.map(|digest| format!(" {:016x}", digest.hash));
        let detail = if replica.detail.is_empty() { "" } else { ": " };
        format!("{}{}{detail}{}", replica.node, hash.unwrap_or_default(), replica.detail)
    };
    let mut details: Vec<_> = report.replicas.iter().map(describe).collect();
    details.extend((!report.detail.is_empty()).then(|| report.detail.clone()));
    let details = details.join("; ");

    let name = report.shard.map_or_else(|| report.group.to_string(), |shard| shard.to_string());
    let index = report.index;
    let result = report.verdict.as_str();
    match report.verdict {
        Verdict::Consistent => tracing::info!(index, result, "consistency check of {name}"),
        Verdict::Inconclusive => {
            tracing::warn!(index, result, "consistency check of {name}: {details}");
        }
        _ => tracing::error!(index, result, "consistency check of {name}: {details}"),
    }
}
