//! One running replica of a group: as leader it appends commands, and every replica confirms reads
//! and answers the others.
//!
//! A replica comes and goes while its node runs. The shard's route (`node/route/`) stays, and leads
//! to it.
//!
//! | what | where |
//! |---|---|
//! | start and stop, access to log and state | this file |
//! | commands to the leader's log | `writes` |
//! | reads | `reads`, `read_rounds`, `quorum`, `batched_reads` |
//! | who leads, handing over | `leadership` |
//! | heartbeats | `heartbeat` |
//! | idle groups | `quiescence` |
//! | messages of other replicas | `inbound` |
//! | changes of the members | `membership` |
//! | snapshots, and cutting the log behind them | `log_compaction` |
//! | a replica that is alone in its group | `standalone` |
//!
//! # Promises
//!
//! * An entry that is answered with its outcomes is committed by a majority and applied here
//!   ([`Replica::submit`]).
//! * A read that begins after [`Replica::confirm`] returned sees all writes that were acknowledged
//!   before the call, on every replica.
//! * Errors say what happened: NO_LEADER, NO_QUORUM, OVERLOADED, DISK_FULL and NOT_SERVING mean
//!   "certainly not applied".
//! * A restarted replica votes for nobody until an election timeout has passed (the boot
//!   quarantine). Before it went down, it may have promised a leader to wait, and lease reads trust
//!   that promise. If that leader itself asks for the election, the replica votes at once.
//!
//! # Failures
//!
//! | what | what happens |
//! |---|---|
//! | openraft's task for the group ends: a failed disk | [`Status::failed`] says why; every call is refused; the node is not healthy |
//! | a task panics, openraft's or one of this module | the process ends: the group would take calls for ever and answer none |
//! | the leader is dead or cut off | commands and reads wait for the next one, for as long as [`Settings::patience`]; then NO_LEADER |
//! | this node is cut off, or a majority is away | the same, because its own answer could be old; after that NO_QUORUM at once (`leadership`) |
//!
//! # Alone
//!
//! A replica that is the only one of its group needs no openraft: its log decides (`standalone`).
//!
//! # Tasks
//!
//! One confirms reads, one sends heartbeats, and one ends the quarantine. openraft has tasks of its
//! own. All end with [`Replica::stop`].

mod batched_reads;
mod heartbeat;
mod inbound;
mod leadership;
mod log_compaction;
mod membership;
mod quiescence;
mod quorum;
mod read_rounds;
mod reads;
mod settings;
mod standalone;
mod status;
#[cfg(test)]
mod tests;
mod writes;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::RaftError;
use openraft::{Raft, RaftMetrics, ServerState};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::sleep;

pub(crate) use self::batched_reads::{FollowerRead, confirm_all, confirm_followers};
use self::leadership::LastLeaderContact;
pub(crate) use self::leadership::Leader;
pub use self::leadership::Leadership;
pub(crate) use self::membership::{Step, TargetMembership};
use self::quiescence::Quiescence;
use self::read_rounds::Reads;
pub use self::settings::Settings;
pub(crate) use self::standalone::{PendingEntry, StandaloneState, StandaloneWriter};
pub use self::status::Status;
pub(crate) use self::writes::AppendFailure;
use crate::error::{Error, Reason, Result};
use crate::injected_bugs::{self, Bug};
use crate::raft::blocking::blocking;
use crate::raft::clock::{GroupClock, LeaderClockState, clock_is_due};
use crate::raft::guards::Acknowledgements;
use crate::raft::log::GroupLog;
use crate::raft::message::{Envelope, Rejection, Reply};
use crate::raft::network::{AnnouncedCommit, Network, SnapshotTransfers};
use crate::raft::state::{ReplicaState, StateMachine};
use crate::raft::types::{GroupId, NodeName, ReplicaId, TypeConfig, spawn};
use crate::storage::Reader;
use crate::util::time::Timestamp;

/// Pause before a command or read that found no leader is tried again.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// Most entries in an append request. The log's reader bounds their bytes.
const APPEND_ENTRIES_MAX: u64 = 2048;

type OpenRaft = Raft<TypeConfig, StateMachine>;
type Metrics = RaftMetrics<TypeConfig>;
type ServerMetrics = openraft::metrics::RaftServerMetrics<TypeConfig>;

/// The way in which a group agrees on its entries.
enum Consensus {
    /// openraft asks the other replicas.
    Raft(OpenRaft),
    /// The group has no other replica.
    Alone(Arc<StandaloneState>),
}

/// A replica that runs. See the [module](self).
pub struct Replica {
    group: GroupId,
    id: ReplicaId,
    settings: Settings,
    consensus: Consensus,
    log: GroupLog,
    state: Arc<ReplicaState>,
    reads: Reads,
    /// Wakes when a read on another node waits for committed entries to arrive there.
    commit_wanted: Arc<Notify>,
    announced: Arc<AnnouncedCommit>,
    acknowledgements: Arc<Acknowledgements>,
    copies: Arc<SnapshotTransfers>,
    clock: GroupClock,
    heard: LastLeaderContact,
    sleep: Quiescence,
    /// The voter that last confirmed this leader.
    quick_voter: AtomicU64,
    quarantined: AtomicBool,
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

/// How a replica starts: by itself, or with openraft.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartMode {
    /// openraft runs, even if the group has no other replica.
    WithOthers,
    /// The replica decides by itself if the group has no other replica.
    AloneIfOnlyMember,
    /// As [`Self::AloneIfOnlyMember`], and the replica founds the group if that is new.
    AloneAsFounder,
    /// openraft runs, and the replica leads at once: it was alone before.
    LeadsOthers,
}

/// Fails if the log was purged beyond the last applied entry. Both openraft and the standalone
/// replay would skip the missing entries, and the replica would silently lack their writes.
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
    /// Starts a replica on its log and state. It decides by itself if `mode` allows it and the
    /// group has no other replica.
    ///
    /// # Errors
    ///
    /// CORRUPTION or INTERNAL if log and state do not fit together.
    pub async fn start(
        group: GroupId,
        id: ReplicaId,
        log: GroupLog,
        state: Arc<ReplicaState>,
        settings: Settings,
        mode: StartMode,
    ) -> Result<Arc<Self>> {
        check_no_gap(group, &log, &state)?;
        if matches!(mode, StartMode::AloneIfOnlyMember | StartMode::AloneAsFounder) {
            let founds = mode == StartMode::AloneAsFounder;
            let begin = || StandaloneState::begin((group, id), &log, &state, &settings, founds);
            if let Some(alone) = blocking(begin)? {
                let consensus = Consensus::Alone(Arc::new(alone));
                let replica = Arc::new(Self {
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
                    copies: Arc::default(),
                    clock: GroupClock::default(),
                    heard: LastLeaderContact::new(),
                    sleep: Quiescence::default(),
                    quick_voter: AtomicU64::new(0),
                    quarantined: AtomicBool::new(false),
                    tasks: Mutex::default(),
                });
                // The group's time goes on from here.
                replica.now();
                return Ok(replica);
            }
        }
        // A replica that is new, or was alone, has promised nothing to others.
        let pristine = log.is_pristine() || mode == StartMode::LeadsOthers;
        let silent = Arc::<AtomicBool>::default();
        let commit_wanted = Arc::<Notify>::default();
        let announced = Arc::<AnnouncedCommit>::default();
        let acknowledgements = Arc::<Acknowledgements>::default();
        let copies = Arc::new(SnapshotTransfers::counted(settings.metrics.snapshots_sent.clone()));
        let network = Network {
            cluster: settings.cluster,
            group,
            replica: id,
            transport: Arc::clone(&settings.transport),
            append_timeout: settings.election_timeout,
            silent: Arc::clone(&silent),
            commit_wanted: Arc::clone(&commit_wanted),
            announced: Arc::clone(&announced),
            acknowledgements: Arc::clone(&acknowledgements),
            copies: Arc::clone(&copies),
            outbox: settings.outbox.clone(),
            fs: Arc::clone(&settings.fs),
        };
        let machine = StateMachine::new(Arc::clone(&state));
        let raft = Raft::new(id, settings.openraft(pristine)?, network, log.clone(), machine)
            .await
            .map_err(|fatal| Error::new(Reason::Corruption, format!("{group}: {fatal}")))?;
        let replica = Arc::new(Self {
            group,
            id,
            settings,
            consensus: Consensus::Raft(raft),
            log,
            state,
            reads: Reads::default(),
            commit_wanted,
            announced,
            acknowledgements,
            copies,
            clock: GroupClock::default(),
            heard: LastLeaderContact::new(),
            sleep: Quiescence::default(),
            quick_voter: AtomicU64::new(0),
            quarantined: AtomicBool::new(!pristine),
            tasks: Mutex::default(),
        });
        if mode == StartMode::LeadsOthers {
            let elected = replica.raft()?.trigger().elect(false).await;
            elected.map_err(|fatal| replica.failed(&fatal))?;
        }
        let mut tasks = vec![
            spawn(Arc::clone(&replica).serve_reads()),
            spawn(Arc::clone(&replica).send_heartbeats(silent)),
        ];
        if !pristine {
            tasks.push(spawn(Arc::clone(&replica).end_quarantine()));
        }
        *replica.tasks.lock() = tasks;
        Ok(replica)
    }

    /// Founds the group with these members if it is new. Every one of them may make the same call.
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

    /// True if this replica does not know that the group was founded.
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

    /// The time of the group. A leader stamps it, and the remaining lifetime of keys follows from
    /// it.
    pub fn now(&self) -> Timestamp {
        if injected_bugs::is(Bug::RawClock) {
            return self.settings.clock.now();
        }
        let applied = self.state.with_engine(Reader::clock);
        let leads = self.with_server(|metrics| {
            (metrics.state == ServerState::Leader).then_some(metrics.vote.leader_id.term)
        });
        let leads = leads.map(|term| LeaderClockState { term, wall: self.settings.clock.now() });
        self.clock.now(self.settings.clock.steady(), applied, leads)
    }

    /// True if this replica leads and has to move the group's clock, because a key has expired or
    /// will, and the stored clock is old.
    pub fn clock_is_due(&self) -> bool {
        let never_expires = || self.state.with_engine(|engine| engine.next_expiry().is_none());
        if self.follows_asleep() || self.is_asleep() && never_expires() {
            return false;
        }
        let now = self.now();
        self.is_leader() && self.state.with_engine(|engine| clock_is_due(engine, now))
    }

    /// Stops the replica and openraft's tasks, and rejects waiting commands and reads. A standalone
    /// replica first commits the commands that are already queued. Nothing is appended to the log
    /// after this returns.
    pub async fn stop(&self) {
        self.reads.close();
        match &self.consensus {
            Consensus::Alone(alone) => alone.stop_committing(self.group).await,
            Consensus::Raft(raft) => {
                if let Err(error) = raft.shutdown().await {
                    tracing::error!(group = %self.group, %error, "a task of Raft panicked");
                }
            }
        }
        let tasks = std::mem::take(&mut *self.tasks.lock());
        for task in tasks {
            task.abort();
            // The task was aborted, or had ended.
            let _ = task.await;
        }
    }

    /// openraft's own view, for simulations. A replica that is alone shows what openraft would.
    #[cfg(test)]
    pub(crate) fn metrics(&self) -> Metrics {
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

    /// True if the replica is alone in its group and needs no openraft.
    pub fn is_alone(&self) -> bool {
        matches!(self.consensus, Consensus::Alone(_))
    }

    /// True if openraft runs for this replica only, and no change is under way.
    pub(crate) fn could_be_alone(&self) -> bool {
        let leads_alone = |metrics: &Metrics| {
            metrics.state == ServerState::Leader
                && standalone::is_only(metrics.membership_config.membership(), self.id)
        };
        !self.is_alone()
            && self.with_metrics(leads_alone)
            && self.committed_membership().is_some()
            && self.state.applied() == self.log.last_log_id()
    }

    /// The log of the replica.
    pub(crate) const fn log(&self) -> &GroupLog {
        &self.log
    }

    /// openraft, which decides where the group has other replicas.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION for a replica that is alone. The node soon starts it again with openraft
    /// if others are to come.
    fn raft(&self) -> Result<&OpenRaft> {
        match &self.consensus {
            Consensus::Raft(raft) => Ok(raft),
            Consensus::Alone(_) => {
                let message = format!("{}: its replica is still alone; try again", self.group);
                Err(Error::new(Reason::FailedPrecondition, message))
            }
        }
    }

    /// Calls `look` with everything that openraft tells of the group.
    fn with_metrics<T>(&self, look: impl FnOnce(&Metrics) -> T) -> T {
        match &self.consensus {
            Consensus::Raft(raft) => look(&raft.metrics().borrow_watched()),
            Consensus::Alone(alone) => look(&alone.metrics),
        }
    }

    /// Calls `look` with the leader and the members, which change seldom.
    fn with_server<T>(&self, look: impl FnOnce(&ServerMetrics) -> T) -> T {
        match &self.consensus {
            Consensus::Raft(raft) => look(&raft.server_metrics().borrow_watched()),
            Consensus::Alone(alone) => look(&alone.server_metrics),
        }
    }

    async fn end_quarantine(self: Arc<Self>) {
        sleep(self.settings.quarantine()).await;
        self.quarantined.store(false, Ordering::Release);
        if let Ok(raft) = self.raft() {
            raft.runtime_config().elect(true);
        }
    }

    /// Fails if the group does no more work on this node.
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
        let message = format!("{} has failed on this node: {why}; ask another one", self.group);
        Error::new(Reason::NotServing, message)
    }

    fn refuse_failed(&self, why: &dyn fmt::Display) -> Reply {
        Reply::Refused(Rejection::Failed(self.failed(why).message().to_owned()))
    }
}
