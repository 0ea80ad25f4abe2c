//! Takes commands from this node to the leader: into the log of the local replica, or to the
//! leader's node. It also answers their callers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::queue::IN_FLIGHT_MAX;
use super::{ActiveRoute, ShardRoute, Target};
use crate::command::{Outcome, Proposal};
use crate::error::{Error, Reason};
use crate::peers::transport::Failure;
use crate::raft::message::{ASKS_FOR_STAGES, Rejection, Reply, Request, refusal};
use crate::raft::queued::{QueuedCommands, count_stages, with_room};
use crate::raft::replica::{AppendFailure, RETRY_PAUSE, Replica};
use crate::raft::types::{NodeName, Outcomes, spawn};
use crate::telemetry::EntryTimings;
use crate::telemetry::traces::TraceContext;

/// Longest time for which a leader gathers commands while an earlier entry is on its way.
const GATHER_MAX: Duration = Duration::from_millis(1);

/// Pause before a leader without room is asked again.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// Pause before a shard that is being split is tried again. The shards that follow it take waiting
/// commands earlier.
const CLOSED_PAUSE: Duration = Duration::from_millis(50);

/// Pause after which commands that wait for a lock are looked at again. An entry that was applied
/// ends it earlier.
const HELD_PAUSE: Duration = Duration::from_millis(10);

impl ShardRoute {
    /// Commits the commands that another node forwarded, together with those of this node's
    /// callers. Only a leader does so.
    pub(super) async fn serve_passed_on(&self, replica: &Replica, proposal: &Proposal) -> Reply {
        if !replica.is_leader() {
            return match replica.check_majority() {
                Ok(()) => replica.refuse_not_leader(),
                Err(error) => Reply::Refused(refusal(&error)),
            };
        }
        let (asks_for_stages, commands) = match proposal.decode() {
            Ok((stamp, commands)) => (stamp == ASKS_FOR_STAGES, commands),
            Err(error) => return Reply::Refused(Rejection::NotHere(error.to_string())),
        };
        let queued = replica.check_alive().and_then(|()| self.active());
        match queued.and_then(|active| active.queue.push_passed_on(commands)) {
            Ok(answer) => match answer.await {
                Ok(Reply::Applied(outcomes, _)) if !asks_for_stages => {
                    Reply::Applied(outcomes, None)
                }
                Ok(reply) => reply,
                Err(_) => {
                    Reply::Refused(Rejection::Unknown("the shard stopped on that node".to_owned()))
                }
            },
            Err(error) => Reply::Refused(refusal(&error)),
        }
    }

    /// Takes commands to the leader, entry by entry, until the route is closed.
    pub(super) async fn serve_queue(self: Arc<Self>, active: Arc<ActiveRoute>) {
        while active.wait().await {
            let rest = active.rest_until.lock().take();
            if let Some(until) = rest {
                sleep_until(until).await;
            }
            let slot = self.wait_slot(&active.slots).await;
            let leader = self.wait_leader(&active).await;
            if matches!(leader, Target::There(_)) && !active.holds.is_empty() {
                active.queue.put_back(active.holds.give_up(), &self.no_leader());
            }
            let commands = active.queue.take(matches!(leader, Target::Here(_)));
            match leader {
                Target::Here(replica) => {
                    let commands = with_room(&active.settings.room, commands);
                    let commands = active.holds.pass(replica.state(), commands);
                    if commands.is_empty() {
                        continue;
                    }
                    let outcome = replica.submit(&commands).await;
                    let active = Arc::clone(&active);
                    spawn(async move {
                        active.finish(commands, outcome, &replica).await;
                        drop(slot);
                    });
                }
                Target::There(node) => {
                    if commands.is_empty() {
                        continue;
                    }
                    let reply = self.forward(&active, &commands, &node);
                    let (route, active) = (Arc::clone(&self), Arc::clone(&active));
                    spawn(async move {
                        route.finish_forwarded(&active, commands, &node, reply.await);
                        drop(slot);
                    });
                }
            }
        }
    }

    /// Waits until another entry may be proposed.
    ///
    /// A leader lets commands gather while an earlier entry is on its way, but only briefly. Where
    /// a commit takes long, several entries are on their way.
    async fn wait_slot(&self, slots: &Arc<Semaphore>) -> OwnedSemaphorePermit {
        if self.local_replica().is_some_and(|replica| replica.is_leader()) {
            let all = Arc::clone(slots).acquire_many_owned(IN_FLIGHT_MAX);
            if let Ok(Ok(mut all)) = timeout(GATHER_MAX, all).await
                && let Some(slot) = all.split(1)
            {
                return slot;
            }
        }
        Arc::clone(slots).acquire_owned().await.expect("it is never closed")
    }

    /// Waits until there is a leader, or a node to ask.
    async fn wait_leader(&self, active: &ActiveRoute) -> Target {
        let mut waited = false;
        loop {
            match self.target(active) {
                Ok(leader) => {
                    if waited {
                        active.queue.with_leader();
                    }
                    return leader;
                }
                Err(why) => active.queue.without_leader(&why),
            }
            waited = true;
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Sends commands to the leader's node, in the order of the calls.
    fn forward(
        &self,
        active: &ActiveRoute,
        commands: &[QueuedCommands],
        node: &NodeName,
    ) -> impl Future<Output = Result<Bytes, Failure>> + Send + 'static {
        let traced =
            TraceContext::write(commands.iter().filter_map(|queued| queued.traced.as_deref()));
        let commands = commands.iter().flat_map(QueuedCommands::commands);
        let proposal = Proposal::encode(ASKS_FOR_STAGES, commands);
        let message = Request::Propose(proposal).encode(&self.envelope(active));
        let settings = &active.settings;
        settings.transport.call_for(node, message, traced, settings.patience())
    }

    fn finish_forwarded(
        &self,
        active: &ActiveRoute,
        commands: Vec<QueuedCommands>,
        node: &NodeName,
        reply: Result<Bytes, Failure>,
    ) {
        let reply = match reply {
            Ok(bytes) => Reply::decode(&bytes),
            Err(Failure::Unreachable(why)) => {
                let why = format!("{}: the leader cannot be reached: {why}", self.id);
                return self.try_another(active, commands, node, None, why);
            }
            Err(Failure::Lost(why)) => {
                self.not_leading(active, node, None);
                return active.lose(commands, &why);
            }
        };
        match reply {
            Some(Reply::Applied(outcomes, stages)) => {
                active.leader_hint.lock().has_led(node);
                active.answer(commands, outcomes, stages.map(EntryTimings::elsewhere).as_ref());
            }
            Some(Reply::Refused(
                refused @ (Rejection::NotLeader(_) | Rejection::NotHere(_) | Rejection::Failed(_)),
            )) => {
                let hint = if let Rejection::NotLeader(hint) = refused { hint } else { None };
                let why = format!("{} has no leader now; the write was not applied", self.id);
                self.try_another(active, commands, node, hint, why);
            }
            Some(Reply::Refused(refusal)) => {
                let error = match refusal {
                    Rejection::NoQuorum(why) => Error::new(Reason::NoQuorum, why),
                    Rejection::Overloaded(why) => Error::overloaded(why, RETRY_AFTER),
                    Rejection::DiskFull(why) => Error::new(Reason::DiskFull, why),
                    other => return active.lose(commands, &format!("{other:?}")),
                };
                for queued in commands {
                    queued.refuse(error.clone());
                }
            }
            other => active.lose(commands, &format!("unexpected reply {other:?}")),
        }
    }

    /// Puts commands back that `node` certainly has not applied, for another leader.
    fn try_another(
        &self,
        active: &ActiveRoute,
        commands: Vec<QueuedCommands>,
        node: &NodeName,
        hint: Option<NodeName>,
        why: String,
    ) {
        if !self.not_leading(active, node, hint) {
            active.rest();
        }
        active.queue.put_back(commands, &Error::new(Reason::NoLeader, why));
    }
}

impl ActiveRoute {
    /// Waits until there may be a command to propose. Returns false once the route is closed.
    async fn wait(&self) -> bool {
        if self.holds.is_empty() {
            return self.queue.wait().await;
        }
        timeout(HELD_PAUSE, self.queue.wait()).await.unwrap_or(true)
    }

    async fn finish(
        &self,
        commands: Vec<QueuedCommands>,
        outcome: impl Future<Output = Result<(Outcomes, EntryTimings), AppendFailure>>,
        replica: &Replica,
    ) {
        match outcome.await {
            Ok((Outcomes(outcomes), passage)) => {
                count_stages(&self.settings.metrics.stages, &commands, &passage);
                self.answer(commands, outcomes, Some(&passage));
                if !self.holds.is_empty() {
                    self.queue.rouse();
                }
            }
            Err(AppendFailure::NotAppended) => {
                // The error's hint does not matter. A leader that hands over names the next one too
                // early.
                self.put_back(commands, &replica.no_quorum());
            }
            Err(AppendFailure::Lost(why)) => self.lose(commands, &why),
        }
    }

    /// Puts commands back that certainly were not applied, and pauses. Their callers may still
    /// leave.
    fn put_back(&self, commands: Vec<QueuedCommands>, why: &Error) {
        self.rest();
        self.queue.put_back(commands, why);
    }

    /// Handles commands with an unknown outcome, and pauses. Those that can be repeated wait again.
    fn lose(&self, commands: Vec<QueuedCommands>, why: &str) {
        self.rest();
        self.queue.lost(commands, why);
    }

    fn rest(&self) {
        *self.rest_until.lock() = Some(Instant::now() + RETRY_PAUSE);
    }

    fn answer(
        &self,
        commands: Vec<QueuedCommands>,
        outcomes: Vec<Outcome>,
        passage: Option<&EntryTimings>,
    ) {
        let expected: usize = commands.iter().map(|queued| queued.commands().len()).sum();
        if expected != outcomes.len() {
            return self.lose(commands, "the outcomes do not fit");
        }
        let had_no_effect =
            |outcome| matches!(outcome, &(Outcome::Closed | Outcome::Locked | Outcome::Deferred));
        if outcomes.iter().any(had_no_effect) {
            return self.answer_refused(commands, outcomes, passage);
        }
        let mut outcomes = outcomes.into_iter();
        for queued in commands {
            queued.answer(&mut outcomes, passage);
        }
    }

    /// Answers commands of which some changed nothing, because a split had closed the shard, a
    /// transaction had locked their keys, or their entry was full. Those of this node's clients are
    /// queued again.
    fn answer_refused(
        &self,
        commands: Vec<QueuedCommands>,
        outcomes: Vec<Outcome>,
        passage: Option<&EntryTimings>,
    ) {
        let why = if outcomes.contains(&Outcome::Closed) {
            *self.rest_until.lock() = Some(Instant::now() + CLOSED_PAUSE);
            let message = "the shard is being split or restored; the write was not applied";
            Error::new(Reason::NoLeader, message)
        } else if outcomes.contains(&Outcome::Deferred) {
            let message = "the shard is busy with very large writes; the write was not applied";
            Error::overloaded(message, RETRY_AFTER)
        } else {
            let message =
                "a transaction over several shards holds the key; the write was not applied";
            Error::overloaded(message, RETRY_AFTER)
        };
        let mut outcomes = outcomes.into_iter().peekable();
        let mut waiting = Vec::new();
        for mut queued in commands {
            let waits = match outcomes.peek() {
                Some(Outcome::Closed) => !queued.is_forwarded(),
                outcome => queued.must_be_proposed_again(outcome),
            };
            if waits {
                queued.has_met_lock |= outcomes.next() == Some(Outcome::Locked);
                waiting.push(queued);
            } else {
                queued.answer(&mut outcomes, passage);
            }
        }
        self.queue.put_back(waiting, &why);
    }
}
