//! The background task that handles the due lease timers of the shards that this node leads.
//!
//! Due timers are batched by [`Duty`]. A shard has at most one batch per duty in flight, and batches
//! do not wait for each other, so an unavailable shard delays only its own leases. A failed batch
//! leaves its timers due, and a later tick retries them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::{BoxFuture, try_join_all};
use futures::stream::FuturesUnordered;
use kvstore_core::command::{Change, LeaseBacklog, LeaseCommand, Postponement};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{LeaseId, ShardId};
use kvstore_storage::util::time::Timestamp;
use tokio::time::{Instant, MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use super::super::shard_map::ShardMap;
use super::super::{Router, wait};
use crate::injected_bugs::{self, Bug};
use crate::raft::Replica;
use crate::raft::types::{LeaderId, LogId};
use crate::shard::leases::LeaseQuery;
use crate::state_machine::leases::rows::{Timer, lease_count, scan_timers};

/// Interval between searches for due timers.
const TICK: Duration = Duration::from_millis(200);

/// A longer stall of this node or of its quorum counts as an interruption of service.
const STALL_MAX: Duration = Duration::from_secs(1);

/// Timeout of each read or command of a batch.
const WITHIN: Duration = Duration::from_secs(3);

/// The delay before a timer fires again if another shard was unavailable.
const RETRY_WAIT: Duration = Duration::from_secs(2);

/// Maximum number of timers that one search returns.
const BATCH_MAX: usize = 1_000;

/// Maximum number of timers that one search skips because their duty has a batch in flight.
const SKIPPED_MAX: usize = 50_000;

/// What a due timer requires of the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Duty {
    /// The lease's home is this shard: end the lease if it is overdue.
    Expire,
    /// Read the lease in that home, and remove the local keys if the lease has ended.
    Check(ShardId),
    /// Complete a revocation in all shards, because the revoking node may have failed.
    Revoke,
}

/// The state of one shard while this node leads it and accepts renewals without interruption.
struct Tenure {
    leader: LeaderId,
    /// Reveals a restore or a failed switch that closed and reopened the shard between two ticks.
    copy_attempt: Option<u64>,
    since: Instant,
    /// No timer is earlier. Searches start here, to skip the tombstones of handled timers.
    floor: Timestamp,
    /// The last applied entry at the previous search, and the earliest timer then.
    searched: Option<(Option<LogId>, Timestamp)>,
    leases: u64,
}

/// Due timers of one shard with the same duty.
struct TimerBatch {
    slices: ShardMap,
    shard: ShardId,
    replica: Arc<Replica>,
    serving_since: Instant,
    timers: Vec<Timer>,
}

struct Scheduler<'a> {
    router: &'a Router,
    tenures: BTreeMap<ShardId, Tenure>,
    last_tick: Instant,
    busy: BTreeSet<(ShardId, Duty)>,
    /// Each batch returns true if more work is ready.
    running: FuturesUnordered<BoxFuture<'a, (ShardId, Duty, Result<bool>)>>,
}

/// Expires leases and removes their keys, until the node stops.
pub async fn maintain_leases(router: Router, stopping: CancellationToken) {
    let mut scheduler = Scheduler {
        router: &router,
        tenures: BTreeMap::new(),
        last_tick: Instant::now(),
        busy: BTreeSet::new(),
        running: FuturesUnordered::new(),
    };
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);

    loop {
        tokio::select! {
            biased;
            () = stopping.cancelled() => return,
            Some((shard, duty, result)) = scheduler.running.next() => {
                scheduler.busy.remove(&(shard, duty));
                match result {
                    Ok(true) => ticks.reset_immediately(),
                    Ok(false) => {}
                    Err(error) => {
                        tracing::debug!(%shard, ?duty, %error, "lease maintenance failed; will retry");
                        if duty == Duty::Expire {
                            // Renewals have probably failed too.
                            scheduler.tenures.remove(&shard);
                        }
                    }
                }
            }
            _ = ticks.tick() => scheduler.tick(),
        }
    }
}

impl Scheduler<'_> {
    fn tick(&mut self) {
        let router = self.router;
        let slices = self.router.slices();
        let now = Instant::now();

        let mut previous = std::mem::take(&mut self.tenures);
        if now.duration_since(std::mem::replace(&mut self.last_tick, now)) > STALL_MAX {
            previous.clear();
        }

        for handle in router.shards_of(slices) {
            let shard = handle.id();
            let Some(replica) = handle.route().local_replica() else { continue };
            let Some(leader) = replica.serving_term() else { continue };

            let is_stalled =
                replica.delays_writes(STALL_MAX) && !injected_bugs::is(Bug::ExpiryDuringStall);
            let tenure = previous.remove(&shard).filter(|it| it.leader == leader && !is_stalled);
            let floor = Timestamp::BEGINNING;
            let copy_attempt = replica.state().copying().map(|copying| copying.attempt);
            let fresh =
                Tenure { leader, copy_attempt, since: now, floor, searched: None, leases: 0 };
            let mut tenure = tenure.filter(|it| it.copy_attempt == copy_attempt).unwrap_or(fresh);

            if let Err(error) = self.start_batches(slices, shard, &replica, &mut tenure) {
                tracing::error!(%shard, %error, "cannot read the lease timers");
            }
            self.tenures.insert(shard, tenure);
        }

        if let Ok(metrics) = router.base_route().metrics() {
            let leases: u64 = self.tenures.values().map(|tenure| tenure.leases).sum();
            metrics.leases.set(i64::try_from(leases).unwrap_or(i64::MAX));
        }
    }

    fn start_batches(
        &mut self,
        slices: ShardMap,
        shard: ShardId,
        replica: &Arc<Replica>,
        tenure: &mut Tenure,
    ) -> Result<()> {
        let applied = replica.state().applied();
        let now = replica.now();
        if tenure.searched.is_some_and(|(entry, earliest)| entry == applied && now < earliest) {
            return Ok(());
        }

        // Timers that the scan misses come from later entries, so they are not before `clock`.
        let engine = replica.state().engine();
        let clock = engine.clock();
        let mut earliest = Timestamp::NEVER;
        let mut batches = BTreeMap::<_, Vec<_>>::new();
        let mut found = 0;
        let mut skipped = 0;
        scan_timers(&*engine, tenure.floor, |timer| {
            earliest = earliest.min(timer.due);
            if timer.due > now {
                return false;
            }

            let duty = match slices.home_of(timer.id) {
                home if home != shard => Duty::Check(home),
                _ if timer.is_revoked => Duty::Revoke,
                _ => Duty::Expire,
            };
            if self.busy.contains(&(shard, duty)) {
                skipped += 1;
            } else {
                batches.entry(duty).or_default().push(timer);
                found += 1;
            }
            found < BATCH_MAX && skipped < SKIPPED_MAX
        })?;

        tenure.leases = lease_count(&*engine)?;
        tenure.floor = clock.min(earliest);
        tenure.searched = Some((applied, earliest));

        for (duty, timers) in batches {
            let router = self.router;
            let replica = Arc::clone(replica);
            let batch = TimerBatch { slices, shard, replica, serving_since: tenure.since, timers };
            self.busy.insert((shard, duty));
            self.running.push(Box::pin(async move {
                let result = batch.run(router, duty).await;
                (shard, duty, result.map(|has_more| has_more || found == BATCH_MAX))
            }));
        }
        Ok(())
    }
}

impl TimerBatch {
    /// Handles the timers. Returns true if the commands left work that is ready.
    async fn run(&self, router: &Router, duty: Duty) -> Result<bool> {
        let ids = self.ids();
        let deadline = Instant::now() + WITHIN;
        let commands = match duty {
            Duty::Expire => vec![self.expire(router, deadline).await?],
            Duty::Check(home) => self.check(router, home, deadline).await,
            Duty::Revoke => match router.release_all(self.slices, &ids, deadline).await {
                Ok(()) => vec![LeaseCommand::Expire { ids, at: self.replica.now(), serving_ms: 0 }],
                Err(error) => self.retry_later(&error),
            },
        };

        let deadline = Instant::now() + WITHIN;
        let steps = commands.into_iter().map(|it| router.lease_step(self.shard, it, deadline));
        let steps = try_join_all(steps).await?;

        let metrics = router.shard_of_id(self.shard)?.route().metrics()?;
        metrics.lease_expirations.inc_by(steps.iter().map(|(ended, _)| ended).sum());
        Ok(steps.iter().any(|(_, backlog)| *backlog == LeaseBacklog::Ready))
    }

    /// Commits an empty command before building the `Expire` command, to prove that a renewal could
    /// have committed too. A command that was proposed during an outage or a disk stall would commit
    /// ahead of the renewals that the fault has prevented.
    async fn expire(&self, router: &Router, deadline: Instant) -> Result<LeaseCommand> {
        let at = self.replica.now();
        let started = Instant::now();
        let leader = self.replica.serving_term();

        if !injected_bugs::is(Bug::ExpiryDuringStall) {
            wait(router.shard_of_id(self.shard)?.propose_command(Change::Tick.into())?, deadline)
                .await?;
        }
        if leader.is_none() || self.replica.serving_term() != leader {
            return Err(Error::new(Reason::NoLeader, "this node no longer leads the shard"));
        }

        let serving = started.duration_since(self.serving_since);
        let serving_ms = if started.elapsed() > STALL_MAX { 0 } else { millis(serving) };
        Ok(LeaseCommand::Expire { ids: self.ids(), at, serving_ms })
    }

    async fn check(&self, router: &Router, home: ShardId, deadline: Instant) -> Vec<LeaseCommand> {
        let query = LeaseQuery::Find(self.ids());
        let live: BTreeMap<_, _> =
            match router.read_leases(self.slices, home, query, deadline).await {
                Ok(report) => report.leases.iter().map(|lease| (lease.id, lease.left)).collect(),
                Err(error) => return self.retry_later(&error),
            };

        let mut ended = Vec::new();
        let mut later = Vec::new();
        for timer in &self.timers {
            match live.get(&timer.id) {
                // The home needs up to one tick to notice the deadline.
                Some(left) => later.push(postponement(timer, *left + TICK)),
                None => ended.push(timer.id),
            }
        }

        let mut commands = Vec::new();
        if !ended.is_empty() {
            commands.push(LeaseCommand::Release { ids: ended, is_revoked: false });
        }
        if !later.is_empty() {
            commands.push(LeaseCommand::Postpone(later));
        }
        commands
    }

    fn retry_later(&self, error: &Error) -> Vec<LeaseCommand> {
        tracing::debug!(shard = %self.shard, %error, "leases depend on an unavailable shard; will retry");
        let later = self.timers.iter().map(|timer| postponement(timer, RETRY_WAIT));
        vec![LeaseCommand::Postpone(later.collect())]
    }

    fn ids(&self) -> Vec<LeaseId> {
        self.timers.iter().map(|timer| timer.id).collect()
    }
}

fn postponement(timer: &Timer, wait: Duration) -> Postponement {
    Postponement { id: timer.id, due: timer.due, wait_ms: millis(wait) }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
