//! A running replica of a Raft group. The leader appends commands, and every replica confirms reads
//! and handles requests from its peers.
//!
//! Replicas are started and stopped while the node runs. The shard's route (`node/route/`) outlives
//! them and points to the current one.
//!
//! | topic | module |
//! |---|---|
//! | start and stop, access to the log and state | this file |
//! | proposing commands | `writes` |
//! | linearizable reads | `reads`, `read_rounds`, `quorum` |
//! | batching reads across groups | `read_scheduler`, `peer_confirmations`, `batched_reads` |
//! | leader tracking and leadership transfer | `leadership`, `transfer` |
//! | lease waivers and early elections | `failover` |
//! | agreeing on the group's time after a restart or an election | `clock_sync` |
//! | completing an interrupted bootstrap | `bootstrap` |
//! | the first election after a restart | `restart` |
//! | checking that a returning replica has caught up | `catch_up` |
//! | degraded nodes and full disks | `degraded`, `full_disks` |
//! | heartbeats | `heartbeat` |
//! | quiescing idle groups | `quiescence` |
//! | requests from other replicas | `inbound` |
//! | membership changes | `membership` |
//! | snapshots and log compaction | `log_compaction`, `snapshot_install`, `snapshot_priority` |
//! | single-member groups | `standalone` |
//!
//! # Guarantees
//!
//! * When an entry's outcomes are returned, the entry has been committed by a quorum and applied
//!   locally ([`Replica::submit`]).
//! * On any replica, a read that starts after [`Replica::confirm`] returns sees all writes that
//!   were acknowledged before that call.
//! * The errors NO_LEADER, NO_QUORUM, OVERLOADED, DISK_FULL and NOT_SERVING mean that the write was
//!   definitely not applied.
//! * A restarted replica does not vote until an election timeout has passed, because
//!   it may have granted a leader lease before it went down, and lease reads depend on that
//!   lease. Elections for a leadership transfer, or with a lease waiver, are exempt.
//!
//! # Failures
//!
//! | failure | result |
//! |---|---|
//! | the group's openraft task stops, for example after a disk error | [`Status::failed`] has the reason, every request is rejected, and the node is unhealthy |
//! | a task of openraft or of this module panics | the process aborts, because the group would otherwise accept requests and never respond |
//! | the leader is dead or partitioned | commands and reads wait up to [`Settings::patience`] for a new leader, then fail with NO_LEADER |
//! | this node is partitioned, or a majority is down | commands and reads wait and fail in the same way, because local data could be stale; later requests fail immediately with NO_QUORUM (`leadership`) |
//!
//! # Standalone mode
//!
//! A replica that is the only member of its group bypasses openraft, and commits by syncing its own
//! log (`standalone`).
//!
//! # Tasks
//!
//! In addition to openraft's tasks, each replica has one task that confirms reads, one that sends
//! heartbeats, one that synchronizes the clock, one that checks whether the replica has caught up,
//! and one that starts the first election after a restart. [`Replica::stop`] stops all of them.

mod batched_reads;
mod bootstrap;
pub(crate) mod catch_up;
pub(crate) mod clock_sync;
pub(crate) mod degraded;
mod disk_admission;
mod failover;
pub(crate) mod full_disks;
mod heartbeat;
pub(crate) mod inbound;
mod leadership;
mod log_compaction;
mod membership;
mod memory_admission;
mod peer_confirmations;
mod quiescence;
mod quorum;
mod read_rounds;
mod read_scheduler;
pub(crate) mod reads;
mod restart;
mod settings;
mod snapshot_install;
pub(crate) mod snapshot_priority;
mod standalone;
pub(crate) mod status;
#[cfg(test)]
mod tests;
pub(crate) mod transfer;
mod writes;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kvstore_core::error::{Error, Reason, Result};
use kvstore_storage::engine::{Reader, StorageEngine};
use kvstore_storage::util::time::Timestamp;
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::RaftError;
use openraft::{Raft, RaftMetrics, ServerState};
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::Instant;

pub use self::batched_reads::confirm_all;
pub(crate) use self::batched_reads::{FollowerRead, confirm_followers};
use self::catch_up::CatchUpCheck;
use self::clock_sync::ClockSync;
use self::failover::LeaseWaivers;
use self::leadership::LastLeaderContact;
pub(crate) use self::leadership::Leader;
pub use self::leadership::Leadership;
pub use self::membership::{Step, TargetMembership};
use self::quiescence::Quiescence;
use self::read_rounds::Reads;
pub(crate) use self::read_scheduler::ReadScheduler;
pub use self::settings::Settings;
pub(crate) use self::standalone::{PendingEntry, StandaloneState, StandaloneWriter};
pub use self::status::Status;
pub(crate) use self::writes::AppendFailure;
use crate::injected_bugs::{self, Bug};
use crate::raft::blocking::blocking;
use crate::raft::clock::{LeaderClockState, is_due};
use crate::raft::commits::CommitDemand;
use crate::raft::health::HealthTable;
use crate::raft::late_heartbeats::Acknowledgements;
use crate::raft::log::GroupLog;
use crate::raft::message::{Envelope, Rejection, Reply};
use crate::raft::network::{AnnouncedCommit, Network};
use crate::raft::snapshot_transfers::SnapshotTransfers;
use crate::raft::state::{ReplicaState, StateMachine};
use crate::raft::transfer_attempts::TransferAttempts;
use crate::raft::types::{GroupId, NodeName, ReplicaId, TypeConfig, spawn};

/// Delay before retrying a command or read that found no leader.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// Maximum number of entries per AppendEntries request. The log reader bounds their size.
const APPEND_ENTRIES_MAX: u64 = 2048;

type OpenRaft = Raft<TypeConfig, StateMachine>;
type Metrics = RaftMetrics<TypeConfig>;
type ServerMetrics = openraft::metrics::RaftServerMetrics<TypeConfig>;

/// How a replica commits its entries.
enum Consensus {
    /// openraft replicates them to a quorum.
    Raft(OpenRaft),
    /// Standalone mode: the group has no other replica, so the local log is enough.
    Standalone(Arc<StandaloneState>),
}

/// A running replica of one Raft group, with its log, state machine and background tasks.
pub struct Replica {
    group: GroupId,
    id: ReplicaId,
    settings: Settings,
    consensus: Consensus,
    log: GroupLog,
    state: Arc<ReplicaState>,
    reads: Reads,
    /// Notified when a read on a follower is waiting for the commit index.
    commit_wanted: Arc<CommitDemand>,
    announced: Arc<AnnouncedCommit>,
    acknowledgements: Arc<Acknowledgements>,
    transfer_attempts: Arc<TransferAttempts>,
    copies: Arc<SnapshotTransfers>,
    catch_up: CatchUpCheck,
    clock_sync: ClockSync,
    /// Each proposed entry holds a read lock until it is applied, so a writer waits for all of them.
    proposing: Arc<tokio::sync::RwLock<()>>,
    last_contact: LastLeaderContact,
    sleep: Quiescence,
    /// The voter that most recently confirmed this replica's leadership for a read. The next
    /// ReadIndex check contacts this voter first.
    quick_voter: AtomicU64,
    waivers: LeaseWaivers,
    /// The number of terms in which this replica has seen a leader.
    leaders_seen: AtomicU64,
    health: Arc<OnceLock<Arc<HealthTable>>>,
    /// When this replica last rejected entries or a snapshot for lack of disk space.
    rejected_data_at: Mutex<Option<Instant>>,
    last_purge: Mutex<log_compaction::PurgeRequest>,
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

/// Whether a replica starts in standalone mode or with openraft.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartMode {
    /// Run openraft, even if the group has no other replica.
    WithOthers,
    /// Run standalone if the group has no other replica.
    StandaloneIfOnlyMember,
    /// Like [`Self::StandaloneIfOnlyMember`], and also bootstrap the group if it is new.
    StandaloneAsFounder,
    /// Run openraft and start an election immediately, because the replica was standalone before.
    LeadsOthers,
}

/// Fails if the log was purged beyond the last applied entry. The standalone replay would skip the
/// missing entries, and the replica would silently lack their writes.
fn check_no_gap(group: GroupId, log: &GroupLog, state: &ReplicaState) -> Result<()> {
    let next = state.applied().map_or(0, |applied| applied.index + 1);
    let Some(purged) = log.purged().filter(|purged| purged.index >= next) else { return Ok(()) };
    let message = format!(
        "{group}: entries {next} to {} are missing from both the storage engine and the log; \
         the engine's files are older than the log",
        purged.index
    );
    Err(Error::new(Reason::Corruption, message))
}

impl Replica {
    /// Starts a replica on its log and state. It runs standalone if `mode` allows that and the
    /// group has no other replica.
    ///
    /// # Errors
    ///
    /// CORRUPTION or INTERNAL if the log and the state are inconsistent.
    pub async fn start(
        group: GroupId,
        id: ReplicaId,
        log: GroupLog,
        state: Arc<ReplicaState>,
        settings: Settings,
        mode: StartMode,
    ) -> Result<Arc<Self>> {
        check_no_gap(group, &log, &state)?;
        state.upcoming.read_from(&log);

        if matches!(mode, StartMode::StandaloneIfOnlyMember | StartMode::StandaloneAsFounder) {
            let founds = mode == StartMode::StandaloneAsFounder;
            let begin = || StandaloneState::begin((group, id), &log, &state, &settings, founds);
            if let Some(standalone) = blocking(begin)? {
                let consensus = Consensus::Standalone(Arc::new(standalone));
                let replica = Arc::new(Self::new(group, id, log, state, settings, consensus));

                // Initialize the group's replicated clock from the timestamp of the last applied
                // entry.
                replica.now();
                if replica.sync_clock().await.is_none() {
                    tracing::warn!(%group, "cannot remove the keys that expired during the downtime yet; will retry");
                }
                return Ok(replica);
            }
        }

        let is_restart = !log.is_pristine() && mode != StartMode::LeadsOthers;
        let silent = Arc::<AtomicBool>::default();
        let network = Network {
            cluster: settings.cluster,
            group,
            replica: id,
            transport: Arc::clone(&settings.transport),
            append_timeout: settings.election_timeout,
            health: Arc::default(),
            silent: Arc::clone(&silent),
            commit_wanted: Arc::default(),
            announced: Arc::default(),
            acknowledgements: Arc::default(),
            transfer_attempts: Arc::default(),
            copies: Arc::new(SnapshotTransfers::counted(settings.metrics.snapshots_sent.clone())),
            outbox: settings.outbox.clone(),
            fs: Arc::clone(&settings.fs),
        };

        let machine = StateMachine::new(Arc::clone(&state));
        let config = settings.openraft()?;
        let raft = Raft::new(id, config, network.clone(), log.clone(), machine)
            .await
            .map_err(|fatal| Error::new(Reason::Corruption, format!("{group}: {fatal}")))?;
        let replica = Arc::new(Self {
            commit_wanted: network.commit_wanted,
            announced: network.announced,
            acknowledgements: network.acknowledgements,
            transfer_attempts: network.transfer_attempts,
            copies: network.copies,
            health: network.health,
            ..Self::new(group, id, log, state, settings, Consensus::Raft(raft))
        });

        if mode == StartMode::LeadsOthers {
            let elected = replica.raft()?.trigger().elect(false).await;
            elected.map_err(|fatal| replica.failed(&fatal))?;
        }

        let mut tasks = vec![
            spawn(Arc::clone(&replica).serve_reads()),
            spawn(Arc::clone(&replica).serve_clock_sync()),
            spawn(Arc::clone(&replica).send_heartbeats(silent)),
            spawn(Arc::clone(&replica).serve_catch_up_checks()),
        ];
        if is_restart {
            tasks.push(spawn(Arc::clone(&replica).campaign_after_restart()));
        }
        *replica.tasks.lock() = tasks;
        Ok(replica)
    }

    fn new(
        group: GroupId,
        id: ReplicaId,
        log: GroupLog,
        state: Arc<ReplicaState>,
        settings: Settings,
        consensus: Consensus,
    ) -> Self {
        Self {
            group,
            id,
            settings,
            consensus,
            log,
            state,
            reads: Reads::default(),
            commit_wanted: Arc::default(),
            announced: Arc::default(),
            acknowledgements: Arc::default(),
            transfer_attempts: Arc::default(),
            copies: Arc::default(),
            catch_up: CatchUpCheck::default(),
            clock_sync: ClockSync::default(),
            proposing: Arc::default(),
            last_contact: LastLeaderContact::new(),
            sleep: Quiescence::default(),
            quick_voter: AtomicU64::new(0),
            waivers: LeaseWaivers::default(),
            leaders_seen: AtomicU64::new(0),
            health: Arc::default(),
            rejected_data_at: Mutex::default(),
            last_purge: Mutex::default(),
            tasks: Mutex::default(),
        }
    }

    /// Bootstraps the group with `members` if it is new. Every initial member may make the same
    /// call.
    ///
    /// # Errors
    ///
    /// INTERNAL if openraft has stopped.
    pub async fn found(&self, members: BTreeMap<ReplicaId, NodeName>) -> Result<()> {
        use openraft::errors::InitializeError;
        let Consensus::Raft(raft) = &self.consensus else { return Ok(()) };
        match raft.initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(Error::new(Reason::Internal, format!("{}: {error}", self.group))),
        }
    }

    /// Returns true if this replica has not seen any membership yet, so the group may not be
    /// bootstrapped.
    pub fn is_new(&self) -> bool {
        !self.is_asleep()
            && self.with_metrics(|metrics| metrics.membership_config.log_id().is_none())
    }

    /// The group of the replica.
    pub const fn group(&self) -> GroupId {
        self.group
    }

    /// The state to which the log is applied.
    pub const fn state(&self) -> &Arc<ReplicaState> {
        &self.state
    }

    fn has_member(&self, replica: ReplicaId) -> bool {
        self.with_server(|it| it.membership_config.membership().get_node(&replica).is_some())
    }

    /// Returns the group's current time, which the leader uses to timestamp entries and which
    /// determines the remaining TTL of keys.
    pub fn now(&self) -> Timestamp {
        if injected_bugs::is(Bug::RawClock) {
            return self.settings.clock.now();
        }
        let applied = self.state.with_engine(Reader::clock);
        let machine = &self.settings.clock;
        let leads = self.led_term().map(|term| LeaderClockState { term, wall: machine.now() });
        self.state.clock().now(machine.steady(), applied, leads)
    }

    /// Returns the current term if this replica is its leader.
    fn led_term(&self) -> Option<u64> {
        self.with_server(|metrics| {
            (metrics.state == ServerState::Leader).then_some(metrics.vote.leader_id.term)
        })
    }

    /// Returns a lower bound on the time at which the next key expires. The change log's expiry
    /// index is preferred, because an engine may know only the range of its expiry times.
    fn next_expiry(&self) -> Option<Timestamp> {
        let of_engine = self.state.with_engine(StorageEngine::next_expiry)?;
        if self.state.holds_expiry() {
            return None;
        }

        let indexed = self.state.history().and_then(|log| log.next_expiry());
        Some(indexed.unwrap_or(of_engine))
    }

    /// Returns true if this replica is the leader and should advance the replicated time that is
    /// used for TTL checks. That is the case if a key may have expired, or if a key has a TTL and
    /// the stored time has not been updated recently.
    pub fn clock_is_due(&self) -> bool {
        self.is_leader()
            && is_due(self.next_expiry(), self.state.with_engine(Reader::clock), self.now())
    }

    /// Returns how long ago the next key should have expired.
    pub(crate) fn expiry_lag(&self) -> Duration {
        self.next_expiry().map_or(Duration::ZERO, |expiry| self.now().saturating_since(expiry))
    }

    /// Stops the replica and openraft's tasks, and rejects waiting commands and reads. A standalone
    /// replica first commits the commands that are already queued. Nothing is appended to the log
    /// after this returns.
    pub async fn stop(&self) {
        self.reads.close();
        match &self.consensus {
            Consensus::Standalone(standalone) => standalone.stop_committing(self.group).await,
            Consensus::Raft(raft) => {
                if let Err(error) = raft.try_shutdown().await {
                    tracing::error!(group = %self.group, %error, "a Raft task panicked");
                }
            }
        }

        let tasks = std::mem::take(&mut *self.tasks.lock());
        for task in tasks {
            task.abort();
            // Ignore the join result, because the task was either aborted or had already finished.
            let _ = task.await;
        }
    }

    /// Returns true if the replica runs in standalone mode, without openraft.
    pub fn is_alone(&self) -> bool {
        matches!(self.consensus, Consensus::Standalone(_))
    }

    /// Returns true if the replica runs openraft but could switch to standalone mode, because it is
    /// the only member and has applied its entire log.
    pub(crate) fn could_be_standalone(&self) -> bool {
        let is_sole_leader = |metrics: &Metrics| {
            metrics.state == ServerState::Leader
                && standalone::is_only_member(metrics.membership_config.membership(), self.id)
        };
        !self.is_alone()
            && self.with_metrics(is_sole_leader)
            && self.committed_membership().is_some()
            && self.state.applied() == self.log.last_log_id()
    }

    /// The log of the replica.
    pub(crate) const fn log(&self) -> &GroupLog {
        &self.log
    }

    /// Returns the openraft handle.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION for a standalone replica. If replicas are being added, the node will
    /// soon restart it with openraft.
    fn raft(&self) -> Result<&OpenRaft> {
        match &self.consensus {
            Consensus::Raft(raft) => Ok(raft),
            Consensus::Standalone(_) => {
                let message =
                    format!("{}: the replica has not started Raft yet; try again", self.group);
                Err(Error::new(Reason::FailedPrecondition, message))
            }
        }
    }

    /// Calls `read` with openraft's full metrics for the group.
    fn with_metrics<T>(&self, read: impl FnOnce(&Metrics) -> T) -> T {
        match &self.consensus {
            Consensus::Raft(raft) => read(&raft.metrics().borrow_watched()),
            Consensus::Standalone(standalone) => read(&standalone.metrics),
        }
    }

    /// Calls `read` with openraft's server metrics (leader and membership), which rarely change.
    fn with_server<T>(&self, read: impl FnOnce(&ServerMetrics) -> T) -> T {
        match &self.consensus {
            Consensus::Raft(raft) => read(&raft.server_metrics().borrow_watched()),
            Consensus::Standalone(standalone) => read(&standalone.server_metrics),
        }
    }

    /// Fails if the group's openraft task has stopped on this node.
    pub(crate) fn check_alive(&self) -> Result<()> {
        self.with_metrics(|metrics| match &metrics.running_state {
            Ok(()) => Ok(()),
            Err(fatal) => Err(self.failed(fatal)),
        })
    }

    fn envelope(&self, to: ReplicaId) -> Envelope {
        Envelope { cluster: self.settings.cluster, group: self.group, from: self.id, to }
    }

    fn failed(&self, why: &dyn fmt::Display) -> Error {
        let message = format!("{} has failed on this node: {why}; try another node", self.group);
        Error::new(Reason::NotServing, message)
    }

    fn refuse_failed(&self, why: &dyn fmt::Display) -> Reply {
        Reply::Refused(Rejection::Failed(self.failed(why).message().to_owned()))
    }

    /// Returns openraft's metrics, for simulations. A standalone replica returns equivalent values.
    #[cfg(any(test, feature = "simulation"))]
    pub fn metrics(&self) -> Metrics {
        let metrics = self.with_metrics(Clone::clone);
        if !self.is_alone() {
            return metrics;
        }
        Metrics {
            last_log_index: self.log.last_log_id().map(|last| last.index),
            local_committed: self.state.applied(),
            last_applied: self.state.applied(),
            ..metrics
        }
    }
}
