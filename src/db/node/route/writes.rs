//! The write path of a route: proposes batches of commands to the local leader or forwards them to
//! the leader's node, and returns the outcomes to the clients.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{FuturesUnordered, StreamExt as _};
use kvstore_core::command::{Outcome, Proposal, encode_proposal};
use kvstore_core::error::{Error, Reason};
use kvstore_core::telemetry::EntryTimings;
use kvstore_core::telemetry::traces::TraceContext;
use kvstore_net::peers::transport::{Failure, Lane};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::forwarding::into_messages;
use super::pacer::Pacer;
use super::redirect::retired;
use super::window::{RECHECK_INTERVAL, Reservation};
use super::{ActiveRoute, ShardRoute, Target};
use crate::raft::delivery::{PeerLane, TRANSFER_MAX};
use crate::raft::message::{ASKS_FOR_STAGES, Rejection, Reply, Request, rejection_for};
use crate::raft::queued::{
    QueuedCommands, SizeClass, count_stages, keep_deletes, reject_if_disk_full,
};
use crate::raft::replica::{AppendFailure, RETRY_PAUSE, Replica};
use crate::raft::state::long_entries;
use crate::raft::types::{GroupId, NodeName, Outcomes, spawn};

/// The retry delay suggested to clients when the leader is overloaded.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// Backoff before retrying a shard that is closed for a resharding. If the switch comes earlier, the
/// targets take the queued commands immediately.
const CLOSED_PAUSE: Duration = Duration::from_millis(50);

/// How often a node extends its wait for a forwarded write. With the default timeouts, that covers
/// the longest deadline of a client.
const FORWARD_ROUNDS_MAX: u32 = 15;

impl ShardRoute {
    /// Commits commands that another node forwarded, batched with those of local clients. Rejects
    /// them unless the local replica leads.
    pub(super) async fn serve_forwarded(&self, replica: &Replica, proposal: &Proposal) -> Reply {
        if !replica.is_leader() {
            return match replica.check_majority() {
                Ok(()) => replica.refuse_not_leader(),
                Err(error) => Reply::Refused(rejection_for(&error)),
            };
        }

        let (asks_for_stages, commands) = match long_entries::decode(proposal) {
            Ok((stamp, commands)) => (stamp == ASKS_FOR_STAGES, commands),
            Err(error) => return Reply::Refused(Rejection::NotHere(error.to_string())),
        };

        let queued = replica.check_alive().and_then(|()| {
            let active = self.active()?;
            Ok((active.queue.push_forwarded(commands)?, active.settings.patience()))
        });
        let (mut response, check_interval) = match queued {
            Ok(queued) => queued,
            Err(error) => return Reply::Refused(rejection_for(&error)),
        };

        // The sender cannot distinguish a slow commit from a lost quorum, so report the latter.
        let why = loop {
            match timeout(check_interval, &mut response).await {
                Ok(Ok(Reply::Applied(outcomes, stages, limit))) => {
                    let stages = stages.filter(|_| asks_for_stages);
                    return Reply::Applied(outcomes, stages, limit);
                }
                Ok(Ok(reply)) => return reply,
                Ok(Err(_)) => {
                    break "the shard's replica stopped on the node that received the forwarded write";
                }
                Err(_) if replica.serving_term().is_some() => {}
                // A shard that receives a split or a restore commits rows, but does not serve yet.
                Err(_) if replica.is_leader() && replica.state().is_closed() => {}
                Err(_) => {
                    break "the node that received the forwarded write no longer leads a quorum";
                }
            }
        };
        Reply::Refused(Rejection::Unknown(why.to_owned()))
    }

    /// Sends queued commands to the leader, one entry at a time, until the route is closed or retired.
    pub(super) async fn serve_queue(self: Arc<Self>, active: Arc<ActiveRoute>) {
        let mut has_backlog = false;
        while active.wait().await {
            let rest = active.backoff_until.lock().take();
            if let Some(until) = rest {
                sleep_until(until).await;
            }
            if !has_backlog && let Ok(leader) = self.target(&active) {
                active.pacer(&leader).next_round().await;
            }

            let slot = Arc::clone(&active.slots).acquire_owned().await;
            let slot = slot.expect("the semaphore is never closed");
            let Some(leader) = self.wait_leader(&active).await else { break };
            let Ok(intake) = active.intake.try_read() else {
                // Return the slot, because a leadership transfer may need it during the barrier.
                drop(slot);
                drop(active.intake.read().await);
                continue;
            };

            let batch = Arc::clone(&active.batches);
            if matches!(leader, Target::There(_)) {
                active.requeue_lock_waiters(|| self.no_leader());
            }

            let pacer = active.pacer(&leader);
            let allowance = pacer.windows.allowance(self.id);
            let leads = matches!(leader, Target::Here(_));
            let commands = active.queue.take_within(allowance, &self.indexes.load(), leads);
            drop(intake);
            // Commands that did not fit into this batch belong to the same round.
            has_backlog = active.queue.has_candidates();
            match leader {
                Target::Here(replica) => {
                    let commands = active.admit_by_space(&replica, commands);
                    let mut commands = active.lock_waiters.pass(replica.state(), commands);
                    if commands.is_empty() {
                        continue;
                    }

                    replica.expect_next_entry_within(pacer.next_round_within());
                    let count = commands.iter().map(|queued| queued.commands().len()).sum();
                    let bytes = commands.iter().map(QueuedCommands::size_bytes).sum();
                    let reservation = pacer.windows.reserve(self.id, &commands);
                    let slot = (slot, pacer.track_entry(count, bytes));
                    let outcome = replica.submit(&mut commands).await;
                    let active = Arc::clone(&active);
                    spawn(async move {
                        let outcome = outcome.await;
                        let is_committed = outcome.is_ok();
                        active.finish(commands, outcome, &replica);
                        active.release(reservation, is_committed);
                        drop((batch, slot));
                    });
                }
                Target::There(node) => {
                    if commands.is_empty() {
                        continue;
                    }

                    let count = commands.iter().map(|queued| queued.commands().len()).sum();
                    let slot = (slot, Arc::clone(&pacer).track(count));
                    let messages = into_messages(commands).into_iter();
                    let mut replies: FuturesUnordered<_> = messages
                        .map(|commands| {
                            self.forward_and_respond(&active, &pacer, commands, node.clone())
                        })
                        .collect();

                    spawn(async move {
                        // Free the slot at the first reply, because the other messages may wait for
                        // locks that the next batch releases.
                        replies.next().await;
                        drop(slot);
                        while replies.next().await.is_some() {}
                        drop(batch);
                    });
                }
            }
        }

        if self.was_split() {
            let _batch = Arc::clone(&active.batches);
            active.requeue_lock_waiters(retired);
        }
    }

    /// Waits until there is a leader, or a candidate node to try. Returns `None` once the route is
    /// retired.
    async fn wait_leader(&self, active: &ActiveRoute) -> Option<Target> {
        let mut waited = false;
        while !self.was_split() {
            match self.target(active) {
                Ok(leader) => {
                    if waited {
                        active.queue.with_leader();
                    }
                    return Some(leader);
                }
                Err(why) => active.queue.without_leader(&why),
            }
            waited = true;
            sleep(RETRY_PAUSE).await;
        }
        None
    }

    /// Sends one message immediately. The returned future responds to the commands' clients.
    fn forward_and_respond(
        self: &Arc<Self>,
        active: &Arc<ActiveRoute>,
        pacer: &Pacer,
        mut commands: Vec<QueuedCommands>,
        node: NodeName,
    ) -> impl Future<Output = ()> + Send + use<> {
        let reservation = pacer.windows.reserve(self.id, &commands);
        let call = self.forward(active, &commands, &node);
        let route = Arc::clone(self);
        let active = Arc::clone(active);

        async move {
            let mut reply = route.await_forwarded(&active, &commands, &node, call).await;
            if let Some(full) = rejected_with_deletes(&commands, &reply) {
                commands = keep_deletes(commands, &full);
                let call = route.forward(&active, &commands, &node);
                reply = route.await_forwarded(&active, &commands, &node, call).await;
            }

            let reply = reply.map(|bytes| Reply::decode(&bytes));
            let is_committed = matches!(reply, Ok(Some(Reply::Applied(..))));
            route.finish_forwarded(&active, commands, &node, reply);
            active.release(reservation, is_committed);
        }
    }

    /// Waits for the reply to forwarded commands for as long as `node` leads and responds, because
    /// the commands may wait there for admission or behind a large entry.
    async fn await_forwarded(
        &self,
        active: &ActiveRoute,
        commands: &[QueuedCommands],
        node: &NodeName,
        call: impl Future<Output = Result<Bytes, Failure>> + Unpin,
    ) -> Result<Bytes, Failure> {
        // A large write occupies the window even after its client has left.
        let matters = |it: &QueuedCommands| it.size_class == SizeClass::Large || !it.is_cancelled();
        let should_continue = |rounds| {
            rounds < FORWARD_ROUNDS_MAX
                && commands.iter().any(matters)
                && matches!(self.target(active), Ok(Target::There(leader)) if leader == *node)
        };

        let lane = PeerLane { transport: &*active.settings.transport, node, lane: Lane::Callers };
        tokio::select! {
            biased;
            reply = lane.reply(call, active.settings.patience(), should_continue) => reply?,
            () = self.until_replaced(node) => {
                Err(Failure::Lost(format!("node {node} went silent, and another node leads now")))
            }
        }
    }

    /// Forwards commands to the leader's node. Batches are sent in the order in which this function
    /// is called.
    fn forward(
        &self,
        active: &ActiveRoute,
        commands: &[QueuedCommands],
        node: &NodeName,
    ) -> impl Future<Output = Result<Bytes, Failure>> + Send + Unpin + use<> {
        let traced =
            TraceContext::write(commands.iter().filter_map(|queued| queued.traced.as_deref()));
        let commands = commands.iter().flat_map(QueuedCommands::commands);
        let proposal = encode_proposal(ASKS_FOR_STAGES, commands);
        let message = Request::Propose(proposal).encode(&self.envelope(active));
        active.settings.transport.call_for(node, message, traced, TRANSFER_MAX)
    }

    fn finish_forwarded(
        &self,
        active: &ActiveRoute,
        commands: Vec<QueuedCommands>,
        node: &NodeName,
        reply: Result<Option<Reply>, Failure>,
    ) {
        let reply = match reply {
            Ok(reply) => reply,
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
            Some(Reply::Applied(outcomes, stages, limit)) => {
                active.leader_hint.lock().has_led(node);
                let timings = stages.map(EntryTimings::elsewhere);
                active.answer(commands, Outcomes(outcomes, limit), timings.as_ref());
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
                    Rejection::Unknown(why) => {
                        self.not_leading(active, node, None);
                        return active.lose(commands, &why);
                    }
                    other => return active.lose(commands, &format!("{other:?}")),
                };
                for queued in commands {
                    queued.refuse(error.clone());
                }
            }
            other => active.lose(commands, &format!("unexpected reply {other:?}")),
        }
    }

    /// Requeues commands that `node` definitely did not apply, to retry them on another node.
    fn try_another(
        &self,
        active: &ActiveRoute,
        commands: Vec<QueuedCommands>,
        node: &NodeName,
        hint: Option<NodeName>,
        why: String,
    ) {
        if !self.not_leading(active, node, hint) {
            active.back_off();
        }
        active.queue.put_back(commands, &Error::new(Reason::NoLeader, why));
    }
}

/// Returns the DISK_FULL error if the leader rejected a mix of deletes and other commands. A leader
/// accepts or rejects forwarded commands as a unit, so the deletes must be resent separately.
fn rejected_with_deletes(
    commands: &[QueuedCommands],
    reply: &Result<Bytes, Failure>,
) -> Option<Error> {
    let deletes = commands.iter().filter(|queued| queued.is_delete()).count();
    if deletes == 0 || deletes == commands.len() {
        return None;
    }
    match Reply::decode(reply.as_ref().ok()?)? {
        Reply::Refused(Rejection::DiskFull(why)) => Some(Error::new(Reason::DiskFull, why)),
        _ => None,
    }
}

impl ActiveRoute {
    /// Returns the commands for which the group of the local `leader` has disk space. The other
    /// commands are rejected, or requeued for a successor that has space.
    fn admit_by_space(
        &self,
        leader: &Replica,
        commands: Vec<QueuedCommands>,
    ) -> Vec<QueuedCommands> {
        let disk = &self.settings.room;
        if leader.group() == GroupId::META && disk.has_log_space() {
            // The meta group may use the reserve, so that operators can deal with the full nodes.
            return commands;
        }

        if leader.yields_for_space() {
            // Deletes wait too, because they must not overtake the earlier puts of a session.
            let message = "the shard's leader has a full disk, and no other replica has taken over yet; the write was not applied";
            self.put_back(commands, &Error::new(Reason::NoLeader, message));
            return Vec::new();
        }

        let head = leader.state().head();
        match leader.check_peer_space() {
            Ok(()) => reject_if_disk_full(disk, leader.group(), &head, commands),
            Err(full) => keep_deletes(commands, &full),
        }
    }

    fn pacer(&self, leader: &Target) -> Arc<Pacer> {
        self.pacers.for_leader(match leader {
            Target::Here(_) => &self.settings.node,
            Target::There(node) => node,
        })
    }

    /// True if commands have left the queue, and may still return to it.
    pub(super) fn has_batches(&self) -> bool {
        Arc::strong_count(&self.batches) > 1
    }

    /// Returns the commands that wait for locks to the queue.
    pub(super) fn requeue_lock_waiters(&self, why: impl FnOnce() -> Error) {
        if !self.lock_waiters.is_empty() {
            self.queue.put_back(self.lock_waiters.take_all(), &why());
        }
    }

    /// True if commands wait for a lock, for admission or for earlier writes.
    fn has_waiters(&self) -> bool {
        !self.lock_waiters.is_empty() || self.queue.is_held_back()
    }

    /// Frees the window of a finished batch, and rechecks the commands that may have waited for it.
    fn release(&self, reservation: Reservation, is_committed: bool) {
        reservation.release(is_committed);
        if self.has_waiters() {
            self.queue.wake();
        }
    }

    /// Waits until there may be a command to propose. Returns false once the route is closed.
    async fn wait(&self) -> bool {
        if !self.has_waiters() {
            return self.queue.wait().await;
        }
        timeout(RECHECK_INTERVAL, self.queue.wait()).await.unwrap_or(true)
    }

    fn finish(
        &self,
        commands: Vec<QueuedCommands>,
        outcome: Result<(Outcomes, EntryTimings), AppendFailure>,
        replica: &Replica,
    ) {
        match outcome {
            Ok((outcomes, passage)) => {
                count_stages(&self.settings.metrics.stages, &commands, &passage);
                self.answer(commands, outcomes, Some(&passage));
            }
            Err(AppendFailure::NotAppended) => {
                // Ignore the error's leader hint, because during a leadership transfer it names the
                // successor before the successor has been elected.
                self.put_back(commands, &replica.no_quorum());
            }
            Err(AppendFailure::Lost(why)) => self.lose(commands, &why),
        }
    }

    /// Requeues commands that were definitely not applied, and backs off. Their clients can still
    /// cancel them.
    fn put_back(&self, commands: Vec<QueuedCommands>, why: &Error) {
        self.back_off();
        self.queue.put_back(commands, why);
    }

    /// Handles commands with an unknown outcome, and backs off. Idempotent commands are requeued.
    fn lose(&self, commands: Vec<QueuedCommands>, why: &str) {
        self.back_off();
        self.queue.lost(commands, why);
    }

    fn back_off(&self) {
        *self.backoff_until.lock() = Some(Instant::now() + RETRY_PAUSE);
    }

    fn answer(
        &self,
        commands: Vec<QueuedCommands>,
        Outcomes(outcomes, limit): Outcomes,
        passage: Option<&EntryTimings>,
    ) {
        let expected: usize = commands.iter().map(|queued| queued.commands().len()).sum();
        if expected != outcomes.len() {
            return self.lose(commands, "the shard did not return exactly one result per command");
        }

        let had_no_effect =
            |outcome| matches!(outcome, &(Outcome::Closed | Outcome::Locked | Outcome::Deferred));
        if outcomes.iter().any(had_no_effect) {
            return self.answer_refused(commands, Outcomes(outcomes, limit), passage);
        }
        let mut outcomes = outcomes.into_iter();
        for queued in commands {
            queued.answer(&mut outcomes, limit, passage);
        }
    }

    /// Completes a batch in which some commands had no effect. That happens if the shard is closed
    /// for a split, a transaction has locked the command's keys, or the log entry was full. The
    /// affected commands are requeued if they came from local clients.
    fn answer_refused(
        &self,
        commands: Vec<QueuedCommands>,
        Outcomes(outcomes, limit): Outcomes,
        passage: Option<&EntryTimings>,
    ) {
        let why = if outcomes.contains(&Outcome::Closed) {
            *self.backoff_until.lock() = Some(Instant::now() + CLOSED_PAUSE);
            let message = "the shard is being split or restored; the write was not applied";
            Error::new(Reason::NoLeader, message)
        } else if outcomes.contains(&Outcome::Deferred) {
            let message = "the shard is busy with very large writes; the write was not applied";
            Error::overloaded(message, RETRY_AFTER)
        } else {
            let message = "a cross-shard transaction has locked the key; the write was not applied";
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
                queued.was_delayed |= outcomes.next() != Some(Outcome::Closed);
                waiting.push(queued);
            } else {
                queued.answer(&mut outcomes, limit, passage);
            }
        }

        self.queue.put_back(waiting, &why);
    }
}
