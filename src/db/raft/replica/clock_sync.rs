//! Synchronizes a replica's estimate of the group's time with its peers, so that restarts and
//! elections do not extend TTLs. `raft/clock.rs` describes the estimates.
//!
//! A new leader serves no reads or writes until it has done the following:
//!
//! 1. It applies an entry of its own term, and with it the timestamps of all earlier leaders.
//! 2. If its estimate is uncertain, it requests a [`ClockReading`] from each voter. A voter that is
//!    certain supplies the time. Otherwise the leader takes the latest time that the guesses of a
//!    quorum have reached, so a minority of wrong wall clocks cannot expire a key early. Only
//!    guesses of the latest epoch count.
//! 3. It expires the keys that are due at that time.
//!
//! An uncertain follower takes the time from its leader.
//!
//! # Messages
//!
//! The request is a `Request::Ask` that is addressed to a replica: the byte [`KIND`], then the
//! applied timestamp of a new leader, or 0 from a follower. The response has the fields of
//! [`ClockReading`] in order. All numbers are varints. Release 0.3.0 ignores the epoch, and omits
//! it, which means epoch 0.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kvstore_core::command::{Change, Command};
use kvstore_core::ticket::ticket;
use kvstore_net::peers::transport::Lane;
use kvstore_storage::engine::Reader;
use kvstore_storage::util::coding::{Cursor, put_varint};
use kvstore_storage::util::time::Timestamp;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::quorum::is_majority;
use super::{Leader, RETRY_PAUSE, Replica, Settings, StandaloneWriter};
use crate::injected_bugs::{self, Bug};
use crate::raft::ask::AskKind;
use crate::raft::clock::ClockReading;
use crate::raft::message::{Envelope, Reply, Request};
use crate::raft::queued::{Origin, QueuedCommands};
use crate::raft::types::{LeaderId, Membership, NodeName, ReplicaId};

/// First byte of a request, which distinguishes it from the other protocols over `Request::Ask`.
const KIND: u8 = AskKind::Clock as u8;

/// Once a quorum has responded, a leader waits this long for each further reading.
const STRAGGLER_WAIT: Duration = Duration::from_millis(50);

/// Downtime is logged if it is at least this long.
const LOGGED_MIN: Duration = Duration::from_secs(1);

/// The progress of a replica's clock synchronization.
#[derive(Default)]
pub(super) struct ClockSync {
    /// The last term in which this replica, as leader, completed all three steps.
    ready_term: AtomicU64,
    requested: Notify,
    attempted: Notify,
}

impl Replica {
    /// True if this replica may serve reads and writes as the leader of `term`.
    pub(super) fn clock_is_ready(&self, term: u64) -> bool {
        self.clock_sync.ready_term.load(Ordering::Acquire) == term
            || !self.state.clock().is_recoverable()
    }

    /// Returns the group's time if this replica leads it, also while the shard is closed.
    pub(crate) fn time_as_leader(&self) -> Option<Timestamp> {
        let leader = self.leader_term()?;
        (self.is_alone() || self.clock_is_ready(leader.term)).then(|| self.now())
    }

    fn clock_is_synced(&self) -> bool {
        match self.led_term() {
            Some(term) => self.clock_is_ready(term),
            None => !self.state.clock().is_uncertain(),
        }
    }

    /// Starts a synchronization in the background if one is needed.
    pub(super) fn request_clock_sync(&self) {
        if !self.clock_is_synced() {
            self.clock_sync.requested.notify_one();
        }
    }

    /// Waits for one attempt to synchronize the clock, if one is needed. Returns false if the clock
    /// is still not synchronized.
    pub(super) async fn wait_for_clock(&self) -> bool {
        if self.is_alone() || self.clock_is_synced() {
            return true;
        }

        let attempted = self.clock_sync.attempted.notified();
        self.clock_sync.requested.notify_one();
        // Boxed, because every read and write contains this future.
        let _ = Box::pin(timeout(self.settings.election_timeout, attempted)).await;
        self.clock_is_synced()
    }

    /// Makes one attempt for each request, until the replica stops. The next heartbeat interval
    /// repeats a failed attempt.
    pub(super) async fn serve_clock_sync(self: Arc<Self>) {
        loop {
            self.clock_sync.requested.notified().await;
            self.sync_clock().await;
            self.clock_sync.attempted.notify_waiters();
        }
    }

    /// Makes one attempt to synchronize the clock. Returns `None` if the attempt fails.
    pub(super) async fn sync_clock(self: &Arc<Self>) -> Option<()> {
        if self.clock_is_synced() {
            return Some(());
        }
        match self.leader()? {
            Leader::Here => self.sync_as_leader(self.leader_term()?).await,
            // A request to a silent leader must not delay this replica's first writes as its successor.
            Leader::There(leader, node) => tokio::select! {
                biased;
                synced = self.sync_as_follower(leader, &node) => synced,
                () = self.until_leader_is_not(leader) => None,
            },
        }
    }

    async fn until_leader_is_not(&self, leader: ReplicaId) {
        while matches!(self.leader(), Some(Leader::There(current, _)) if current == leader) {
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns the leader's time at some moment during the call. Unlike a follower's estimate, it
    /// does not depend on replication lag. `None` if no leader responds with a certain reading.
    pub(crate) async fn leader_time(&self) -> Option<Timestamp> {
        let own = self.read_clock(None);
        let reading = match self.leader()? {
            Leader::Here => own,
            Leader::There(leader, node) => {
                self.request_reading(leader, &node, Timestamp::BEGINNING).await?
            }
        };
        (reading.is_certain && reading.stamp >= own.stamp).then_some(reading.time)
    }

    async fn sync_as_follower(&self, leader: ReplicaId, node: &NodeName) -> Option<()> {
        let clock = self.state.clock();
        let own = self.read_clock(None);
        let reading = self.request_reading(leader, node, Timestamp::BEGINNING).await;
        let reading = reading.filter(|reading| reading.is_certain && reading.stamp >= own.stamp)?;

        clock.set(self.settings.clock.steady(), reading, None);
        Some(())
    }

    async fn sync_as_leader(self: &Arc<Self>, leader: LeaderId) -> Option<()> {
        let still_leads = || (self.leader_term() == Some(leader)).then_some(());
        while !self.is_alone() {
            let applied = self.state.applied();
            if applied.is_some_and(|applied| applied.leader_id == leader) {
                break;
            }
            self.applied_beyond(applied, self.settings.heartbeat_interval).await;
            still_leads()?;
        }

        let stamp = self.state.with_engine(Reader::clock);
        let mut reading = self.read_clock(Some(stamp));
        let mut at = self.settings.clock.steady();
        if !reading.is_certain && stamp != Timestamp::BEGINNING {
            reading = self.agree_on_time(reading, leader.term).await?;
            reading.time = reading.time.max(self.now());
            at = self.settings.clock.steady();
        }

        still_leads()?;
        self.state.clock().set(at, ClockReading { stamp, ..reading }, Some(leader.term));

        let time = reading.time;
        // Write intents may have expired during the downtime too, but are not in the expiry index.
        let has_old_intents = !reading.is_certain && self.state.has_locks();
        while (has_old_intents || self.next_expiry().is_some_and(|expiry| expiry <= time))
            && self.state.with_engine(Reader::clock) < time
            && !self.state.holds_expiry()
        {
            timeout(self.settings.patience(), self.propose_tick()).await.ok()??;
            still_leads()?;
        }

        self.clock_sync.ready_term.store(leader.term, Ordering::Release);
        Some(())
    }

    /// Returns a reading with the group's time and epoch, given the uncertain reading of this leader
    /// of `term`. Returns `None` if no quorum responds.
    async fn agree_on_time(&self, own: ClockReading, term: u64) -> Option<ClockReading> {
        let members = self.with_server(|metrics| Arc::clone(&metrics.membership_config));
        let members = members.membership();
        let others = self.other_voters(members);

        if others.is_empty() || injected_bugs::is(Bug::DowntimeWithoutQuorum) {
            return Some(ClockReading { time: self.count_downtime(own.time, own.guess), ..own });
        }

        let mut responses = FuturesUnordered::new();
        for (voter, node) in others {
            responses
                .push(async move { (voter, self.request_reading(voter, &node, own.stamp).await) });
        }

        let mut known = own.time;
        let mut readings = BTreeMap::from([(self.id, own)]);
        let mut wait = self.settings.election_timeout;
        while let Ok(Some((voter, reading))) = timeout(wait, responses.next()).await {
            let Some(reading) = reading else { continue };
            if reading.stamp == own.stamp {
                if reading.is_certain {
                    return Some(reading);
                }
                known = known.max(reading.time);
            }

            readings.insert(voter, reading);
            if is_majority(members, &readings.keys().copied().collect()) {
                wait = STRAGGLER_WAIT;
            }
        }

        let mut epoch = readings.values().map(|reading| reading.epoch).max()?;
        let guesses = guesses_of_epoch(&readings, epoch);
        let time = self.count_downtime(known, reached_by_quorum(members, &guesses)?);

        let is_close = |guess: Timestamp| {
            Duration::from_millis(guess.as_millis().abs_diff(time.as_millis()))
                <= self.settings.election_timeout
        };
        if !holds_for_quorum(members, &guesses, is_close) {
            // The term keeps two leaders from starting the same epoch.
            epoch = term.max(epoch.saturating_add(1));
            let uncounted = readings.values().map(|it| it.guess).max()?.saturating_since(time);
            if uncounted >= LOGGED_MIN && self.next_expiry().is_some() {
                tracing::warn!(group = %self.group, seconds = uncounted.as_secs(), "downtime that no quorum of replicas confirms does not count toward TTLs; check the nodes' clocks");
            }
        }
        Some(ClockReading { time, epoch, ..own })
    }

    /// Returns the later of the time that is `known` to have passed and the `guess` less its possible
    /// error, and logs the difference.
    fn count_downtime(&self, known: Timestamp, guess: Timestamp) -> Timestamp {
        let agreed = self.state.clock().without_error(guess, self.is_alone());
        let downtime = agreed.saturating_since(known);
        if downtime >= LOGGED_MIN && self.next_expiry().is_some() {
            tracing::info!(group = %self.group, seconds = downtime.as_secs(), "counted downtime toward TTLs");
        }
        known.max(agreed)
    }

    /// Commits an entry that only advances the group's clock, ahead of all queued commands.
    async fn propose_tick(self: &Arc<Self>) -> Option<()> {
        let (caller, outcome) = ticket();
        let command = Command::from(Change::Tick);
        let origin = Origin::Caller { command, caller, maybe_applied: false };
        // Reserve nothing, because the waiting commands may have used up the budget.
        let tick = QueuedCommands::new(origin, self.settings.budget.take(0).ok()?);
        if let Some(writer) = StandaloneWriter::of(self) {
            writer.commit(tick);
            return outcome.await.ok().map(drop);
        }
        self.wake();
        self.propose(self.now(), &[tick]).await.await.ok().map(drop)
    }

    fn read_clock(&self, fence: Option<Timestamp>) -> ClockReading {
        // Observe the latest applied timestamp first.
        self.now();
        self.state.clock().read(self.settings.clock.steady(), fence)
    }

    async fn request_reading(
        &self,
        replica: ReplicaId,
        node: &NodeName,
        fence: Timestamp,
    ) -> Option<ClockReading> {
        let progress = request_progress(&self.settings, &self.envelope(replica), node, fence).await;
        progress.map(|(reading, _)| reading)
    }

    /// Returns the applied index of the replica on `node`, or `None` if it does not respond. Replicas
    /// of release 0.3.0 do not report their progress, and count as having applied every entry.
    pub(crate) async fn applied_index_on(&self, node: &NodeName) -> Option<u64> {
        let replicas = self.status().replicas;
        let (replica, _) = replicas.iter().find(|(_, name)| *name == node)?;
        request_applied_index(&self.settings, &self.envelope(*replica), node).await
    }

    /// Responds to a request for a clock reading, and appends the applied index, which earlier
    /// releases ignore. Returns `None` if the request is malformed.
    pub(crate) fn respond_with_clock(&self, payload: &[u8]) -> Option<Bytes> {
        let fence = Timestamp::from_millis(Cursor::new(payload.get(1..)?).varint()?);
        let reading = self.read_clock((fence != Timestamp::BEGINNING).then_some(fence));

        let mut response = Vec::new();
        for time in [reading.stamp, reading.time, reading.guess] {
            put_varint(&mut response, time.as_millis());
        }
        put_varint(&mut response, reading.is_certain.into());
        put_varint(&mut response, reading.epoch);
        put_varint(&mut response, self.applied_index());
        Some(response.into())
    }

    /// Returns the latest term that this replica knows.
    pub fn vote_term(&self) -> u64 {
        self.with_server(|metrics| metrics.vote.leader_id.term)
    }
}

/// Like [`Replica::applied_index_on`], for the replica that `envelope` addresses. The sender need not
/// be a member of the group.
pub(crate) async fn request_applied_index(
    settings: &Settings,
    envelope: &Envelope,
    node: &NodeName,
) -> Option<u64> {
    let (_, applied) = request_progress(settings, envelope, node, Timestamp::BEGINNING).await?;
    Some(applied.unwrap_or(u64::MAX))
}

/// Returns a peer's clock reading, and its applied index if the response has one.
async fn request_progress(
    settings: &Settings,
    envelope: &Envelope,
    node: &NodeName,
    fence: Timestamp,
) -> Option<(ClockReading, Option<u64>)> {
    let mut payload = vec![KIND];
    put_varint(&mut payload, fence.as_millis());
    let message = Request::Ask(payload.into()).encode(envelope);

    let limit = settings.election_timeout;
    let reply = settings.transport.call(node, Lane::Control, message, limit).await.ok()?;
    let Reply::Told(response) = Reply::decode(&reply)? else { return None };

    let mut cursor = Cursor::new(&response);
    let mut next = || cursor.varint().map(Timestamp::from_millis);
    let stamp = next()?;
    let time = next()?;
    let guess = next()?;
    let is_certain = cursor.varint()? == 1;
    let epoch = if cursor.is_empty() { 0 } else { cursor.varint()? };
    Some((ClockReading { stamp, time, guess, is_certain, epoch }, cursor.varint()))
}

/// Returns the latest time that the `guesses` of a quorum have all reached.
fn reached_by_quorum(
    members: &Membership,
    guesses: &BTreeMap<ReplicaId, Timestamp>,
) -> Option<Timestamp> {
    let has_quorum = |time: &Timestamp| holds_for_quorum(members, guesses, |guess| guess >= *time);
    guesses.values().copied().filter(has_quorum).max()
}

/// True if the `guesses` of a quorum pass `test`.
fn holds_for_quorum(
    members: &Membership,
    guesses: &BTreeMap<ReplicaId, Timestamp>,
    test: impl Fn(Timestamp) -> bool,
) -> bool {
    let passed = guesses.iter().filter(|(_, guess)| test(**guess));
    is_majority(members, &passed.map(|(voter, _)| *voter).collect())
}

/// Returns each voter's guess, or [`Timestamp::BEGINNING`] if the guess is not of `epoch`.
fn guesses_of_epoch(
    readings: &BTreeMap<ReplicaId, ClockReading>,
    epoch: u64,
) -> BTreeMap<ReplicaId, Timestamp> {
    let guesses = readings.iter().map(|(voter, reading)| {
        let is_current = reading.epoch == epoch || injected_bugs::is(Bug::OutdatedGuess);
        (*voter, if is_current { reading.guess } else { Timestamp::BEGINNING })
    });
    guesses.collect()
}
