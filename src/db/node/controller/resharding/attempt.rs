//! The coordinator's side of one attempt: prepares the shards, starts and monitors the copiers, and
//! waits until the layout can switch.

use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::join_all;
use kvstore_core::cluster::{Capability, ClusterState, NodeName, ShardGroups, VersionGate as _};
use kvstore_core::command::{
    Change, Command, IndexCommand, KeyHistoryCommand, QuotaCommand, Reshard, Split,
};
use kvstore_core::error::{Error, Reason, Result};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::clocks::FastestClock;
use super::messages::{
    CopyReport, Goal, LogCoverage, Request, Response, ResumableCopy, TargetsReport,
};
use super::progress::ReshardingPhase;
use super::source_checks;
use super::survey::{self, Survey};
use super::switch::Switch;
use super::{FAN_OUT_MAX, Plan, rpc, run_all, superseded, until_state};
use crate::injected_bugs::{self, Bug};
use crate::node::Node;

/// How often the coordinator polls the copiers in one election timeout.
const POLLS_PER_TIMEOUT: u32 = 4;

/// How long a lagging follower of a target may delay a switch, in election timeouts.
const FOLLOWER_TIMEOUTS: u32 = 30;

/// One attempt to copy all rows and to switch.
pub(super) struct Attempt<'a> {
    pub(super) node: &'a Node,
    pub(super) plan: Plan,
    pub(super) number: u64,
    /// How far apart the sources' origins were sampled. `None` until the copy begins.
    pub(super) origin_spread: Option<Duration>,
    /// Set if a later attempt can resume the copy.
    pub(super) copy: Option<ResumableCopy>,
    pub(super) copier_nodes: Vec<NodeName>,
    fastest_clock: Mutex<FastestClock>,
    /// The generation of the index catalog that the targets have received.
    catalog_generation: AtomicU64,
    /// The same for the catalog of history policies.
    history_generation: AtomicU64,
    /// The same for the catalog of quotas.
    quota_generation: AtomicU64,
}

impl<'a> Attempt<'a> {
    /// Obtains the next attempt number, which fences off all earlier attempts.
    pub(super) async fn claim(node: &'a Node, plan: Plan, survey: &Survey) -> Result<Self> {
        let newest = survey.newest_number();
        let claim = |state: &mut ClusterState| state.claim_attempt(node.name(), newest);
        let number = plan.change(node, claim).await?;

        Ok(Self {
            node,
            plan,
            number,
            origin_spread: None,
            copy: None,
            copier_nodes: Vec::new(),
            fastest_clock: Mutex::default(),
            catalog_generation: AtomicU64::new(0),
            history_generation: AtomicU64::new(0),
            quota_generation: AtomicU64::new(0),
        })
    }

    /// Runs the attempt until the layout has switched. Without a `resumed` copy, it begins a new one.
    pub(super) async fn run(mut self, resumed: Option<ResumableCopy>) -> Result<()> {
        let started = tokio::select! {
            biased;
            error = self.until_superseded() => Err(error),
            started = self.start(resumed) => started,
        };
        let result = match started {
            Ok(()) => Box::pin(self.copy_and_switch()).await,
            Err(error) => Err(error),
        };

        if result.is_err() {
            // A copier that misses this request stops at the next claim.
            let stop = |peer| rpc::call(self.node, peer, Request::Stop { attempt: self.number });
            let stops: Vec<_> = self.copier_nodes.iter().map(stop).collect();
            let _ = timeout(self.node.settings.heartbeat_interval, join_all(stops)).await;
        }
        result
    }

    /// Reopens the sources, and discards the rows of the targets.
    async fn reset(&self) -> Result<()> {
        self.step_sources(Split::Begin { attempt: self.number }).await?;
        self.send_catalog().await?;
        self.step_targets(Split::Receive { attempt: self.number }).await
    }

    /// Empties the targets, and fixes the origins.
    async fn begin_copy(&mut self) -> Result<Survey> {
        let Self { node, number: attempt, .. } = *self;
        self.reset().await?;
        Box::pin(source_checks::resolve_mismatches(node, self.plan)).await;
        let has_logs = self.continue_logs().await?;

        let survey = Survey::sample_clocks(node, self.plan, None).await?;
        *self.fastest_clock.lock() = FastestClock::starting_at(0);
        if !injected_bugs::is(Bug::RelativeExpiryAtSplit) {
            self.origin_spread = Some(survey.spread);
        }
        self.align_clocks(0).await?;

        if has_logs
            && node.has_capability(Capability::ResumableCopies)
            && let Some(origin_spread) = self.origin_spread
        {
            let copy = ResumableCopy { number: attempt, origin_spread };
            self.resume_targets(copy).await?;
            self.copy = Some(copy);
        }
        Ok(survey)
    }

    /// Prepares the change logs for readers that cross the switch. Returns false if a source has no
    /// change log.
    async fn continue_logs(&self) -> Result<bool> {
        let Self { node, plan, number: attempt, .. } = *self;

        loop {
            match Survey::confirmed(node, plan).await?.log_coverage() {
                LogCoverage::Absent => return Ok(false),
                LogCoverage::Partial => sleep(node.settings.heartbeat_interval).await,
                LogCoverage::Complete => break,
            }
        }

        let step = Change::Reshard(Reshard::ContinueLog { attempt });
        self.commit_to_all(plan.sources, step.clone()).await?;
        self.commit_to_all(plan.targets, step).await?;
        Ok(true)
    }

    /// Takes over the targets, and recovers the fastest clock.
    async fn resume_copy(&mut self, copy: ResumableCopy) -> Result<Survey> {
        self.take_over(copy).await?;
        self.copy = Some(copy);
        self.origin_spread = Some(copy.origin_spread);

        let survey = Survey::sample_clocks(self.node, self.plan, Some(self.number)).await?;
        let elapsed_ms = survey.elapsed_ms().expect("the survey includes the targets");
        *self.fastest_clock.lock() = FastestClock::starting_at(elapsed_ms);
        Ok(survey)
    }

    async fn start(&mut self, resumed: Option<ResumableCopy>) -> Result<()> {
        let Self { node, number: attempt, .. } = *self;
        let survey = match resumed {
            Some(copy) => Box::pin(self.resume_copy(copy)).await?,
            None => Box::pin(self.begin_copy()).await?,
        };

        let verifies_chunks = !injected_bugs::is(Bug::UnverifiedCopy);
        let mut starts = Vec::new();
        for (peer, assignment) in
            survey.assignments(self.origin_spread.is_some(), verifies_chunks, self.copy)
        {
            self.copier_nodes.push(peer.clone());
            let request = Request::Start { attempt, assignment };
            starts.push(async move { rpc::call_with_retries(node, &peer, request).await });
        }
        run_all(starts, usize::MAX).await.map(drop)
    }

    async fn copy_and_switch(&self) -> Result<()> {
        self.node.resharder.enter(ReshardingPhase::Copying);
        let mut switch = Switch::new(self);
        let copy = async {
            self.publish(self.reach(Goal::default()).await?);
            switch.close_sources().await
        };

        // Once the targets have all rows, the loss of a copier no longer matters.
        let closed = tokio::select! {
            biased;
            error = self.until_superseded() => Err(error),
            closed = copy => closed,
            error = self.monitor_copiers() => Err(error),
            error = self.until_copier_disconnects() => Err(error),
            never = self.monitor_target_clocks() => match never {},
        };
        let result = match closed {
            Ok(closed) => switch.commit(closed).await,
            Err(error) => Err(error),
        };

        if result.is_err() {
            switch.abandon().await;
        }
        result
    }

    /// Resolves once this attempt can no longer succeed.
    fn until_superseded(&self) -> impl Future<Output = Error> + use<'a> {
        let Self { node, plan, number, .. } = *self;
        async move {
            until_state(node, |state| !plan.runs_attempt(number, state)).await;
            superseded()
        }
    }

    /// Publishes the progress and distributes the fastest clock, until a copier is lost.
    async fn monitor_copiers(&self) -> Error {
        loop {
            let elapsed_ms = self.fastest_clock.lock().elapsed_ms();
            let request = Request::Poll { attempt: self.number, elapsed_ms };
            match self.ask_copiers(request, None).await {
                Ok(report) => self.publish(report),
                Err(error) => return error,
            }
            sleep(self.node.settings.election_timeout / POLLS_PER_TIMEOUT).await;
        }
    }

    async fn monitor_target_clocks(&self) -> Infallible {
        loop {
            sleep(self.node.settings.election_timeout).await;
            self.ask_targets(false).await;
        }
    }

    fn publish(&self, report: CopyReport) {
        self.node.resharder.update_status(|status| {
            let progress = &mut status.progress;
            // Reports can overtake each other, and omit a copier that has yet to load its checkpoint.
            if (report.copied_keys, report.copied_bytes)
                >= (progress.copied_keys, progress.copied_bytes)
            {
                progress.copied_keys = report.copied_keys;
                progress.total_keys = report.total_keys;
                progress.copied_bytes = report.copied_bytes.max(progress.copied_bytes);
            }
        });
    }

    /// Waits until all copiers have reached `goal`.
    pub(super) async fn reach(&self, goal: Goal) -> Result<CopyReport> {
        self.ask_copiers(Request::Reach { attempt: self.number, goal }, Some(goal)).await
    }

    async fn ask_copiers(&self, request: Request, goal: Option<Goal>) -> Result<CopyReport> {
        let calls = self.copier_nodes.iter().map(|it| self.ask_node(it, &request, goal)).collect();
        run_all(calls, usize::MAX).await.map(CopyReport::merge)
    }

    /// Repeats `request` until the copiers of `peer` have reached `goal`.
    async fn ask_node(
        &self,
        peer: &NodeName,
        request: &Request,
        goal: Option<Goal>,
    ) -> Result<CopyReport> {
        loop {
            let response = rpc::call_with_retries(self.node, peer, request.clone()).await?;
            let Response::Copiers(report) = response else {
                let message = format!("unexpected response from node {peer}: {response:?}");
                return Err(Error::new(Reason::Internal, message));
            };

            self.fastest_clock.lock().observe(report.elapsed_ms);
            if report.reached >= goal {
                return Ok(report);
            }
        }
    }

    /// Returns the reports of the healthy nodes that respond.
    async fn ask_targets(&self, catch_up: bool) -> Vec<TargetsReport> {
        let calls = survey::healthy_members(self.node).into_iter().map(|peer| async move {
            let request = Request::Targets { attempt: self.number, catch_up };
            let Response::Targets(report) = rpc::call(self.node, &peer, request).await? else {
                return None;
            };
            self.fastest_clock.lock().observe(report.elapsed_ms);
            Some(report)
        });
        join_all(calls).await.into_iter().flatten().collect()
    }

    /// Waits until the targets have built the indexes that were created during the copy, and until
    /// their followers can serve reads without a delay.
    pub(super) async fn wait_for_targets(&self) -> Result<()> {
        let settings = &self.node.settings;
        let deadline = Instant::now() + settings.election_timeout * FOLLOWER_TIMEOUTS;
        loop {
            self.send_catalog().await?;
            let reports = self.ask_targets(true).await;

            let is_lagging = reports.iter().any(|it| it.is_lagging) && Instant::now() < deadline;
            if !is_lagging && !reports.iter().any(|it| it.is_building_index) {
                return Box::pin(self.send_quota_marks()).await;
            }
            sleep(settings.heartbeat_interval).await;
        }
    }

    /// Sends each catalog to the targets if it has changed. After a recovery, a source's catalog can
    /// be newer than that of the cluster state.
    pub(super) async fn send_catalog(&self) -> Result<()> {
        self.send_indexes().await?;
        Box::pin(self.send_history_policies()).await?;
        Box::pin(self.send_quotas()).await
    }

    async fn send_quotas(&self) -> Result<()> {
        let source = super::coordinator::first_source(self.node, self.plan);
        let of_state = self.node.meta().state().map(|state| state.quotas().clone());
        let of_source = source.and_then(|it| it.state().quotas()).map(|it| (*it.catalog).clone());

        let sent = self.quota_generation.load(Ordering::Relaxed);
        let newest = of_source.into_iter().chain(of_state).max_by_key(|it| it.generation);
        let Some(catalog) = newest.filter(|it| it.generation > sent) else { return Ok(()) };

        let generation = catalog.generation;
        let command = Command::from(QuotaCommand::SetCatalog(catalog));
        self.commit_to_all(self.plan.targets, command.change).await?;
        self.quota_generation.store(generation, Ordering::Relaxed);
        Ok(())
    }

    /// Marks the full tenants in the targets. After a failed switch, the targets keep their first marks.
    async fn send_quota_marks(&self) -> Result<()> {
        let Some(source) = super::coordinator::first_source(self.node, self.plan) else {
            return Ok(());
        };
        let marks = super::quota_marks::of_source(&source).await?;
        if marks.is_empty() {
            return Ok(());
        }

        let command = Command::from(QuotaCommand::Mark { sequence: 0, marks });
        self.commit_to_all(self.plan.targets, command.change).await
    }

    async fn send_history_policies(&self) -> Result<()> {
        let source = super::coordinator::first_source(self.node, self.plan);
        let of_state = self.node.meta().state().map(|state| state.key_history().clone());
        let of_source = source.and_then(|it| it.state().key_history().as_deref().cloned());

        let sent = self.history_generation.load(Ordering::Relaxed);
        let newest = of_source.into_iter().chain(of_state).max_by_key(|it| it.generation);
        let Some(catalog) = newest.filter(|it| it.generation > sent) else { return Ok(()) };

        let generation = catalog.generation;
        let command = Command::from(KeyHistoryCommand::SetCatalog(catalog));
        self.commit_to_all(self.plan.targets, command.change).await?;
        self.history_generation.store(generation, Ordering::Relaxed);
        Ok(())
    }

    async fn send_indexes(&self) -> Result<()> {
        let source = super::coordinator::first_source(self.node, self.plan);
        let of_state = self.node.meta().state().map(|state| state.indexes().clone());
        let of_source = source.and_then(|it| it.state().indexes()).map(|it| it.definitions());

        let sent = self.catalog_generation.load(Ordering::Relaxed);
        let newest = of_source.into_iter().chain(of_state).max_by_key(|it| it.generation);
        let Some(catalog) = newest.filter(|it| it.generation > sent) else { return Ok(()) };

        let generation = catalog.generation;
        let command = Command::from(IndexCommand::SetCatalog(catalog));
        self.commit_to_all(self.plan.targets, command.change).await?;
        self.catalog_generation.store(generation, Ordering::Relaxed);
        Ok(())
    }

    /// Returns the time since its origin on the fastest clock.
    pub(super) fn elapsed_ms(&self) -> u64 {
        self.fastest_clock.lock().elapsed_ms()
    }

    /// Returns how long the fastest clock still needs until `elapsed_ms` after its origin.
    pub(super) fn time_until(&self, elapsed_ms: u64) -> Duration {
        Duration::from_millis(elapsed_ms.saturating_sub(self.fastest_clock.lock().elapsed_ms()))
    }

    /// Advances the targets' clocks to at least `elapsed_ms` after their origins. The first call
    /// fixes those origins.
    pub(super) async fn align_clocks(&self, elapsed_ms: u64) -> Result<()> {
        if self.origin_spread.is_none() {
            return Ok(());
        }
        self.step_targets(Split::AlignClock { attempt: self.number, elapsed_ms }).await
    }

    pub(super) async fn step_sources(&self, step: Split) -> Result<()> {
        self.commit_to_all(self.plan.sources, Change::Split(step)).await
    }

    pub(super) async fn step_targets(&self, step: Split) -> Result<()> {
        self.commit_to_all(self.plan.targets, Change::Split(step)).await
    }

    pub(super) async fn commit_to_all(&self, groups: ShardGroups, step: Change) -> Result<()> {
        let routes = self.node.routes_of(groups);
        if routes.len() != groups.layout.shards as usize {
            return Err(superseded());
        }

        let patience = self.node.settings.patience();
        let steps =
            routes.iter().map(|it| it.commit_persistently(step.clone(), patience, 0)).collect();
        run_all(steps, FAN_OUT_MAX).await.map(drop)
    }
}
