//! Generates random commands of every kind for the determinism test.
//!
//! [`CommandKind::of`] matches every command without a wildcard, so a new command does not compile
//! until it has a kind, and [`Generator::change`] then has to generate it.

mod catalogs;
mod copies;
mod kinds;

use std::num::NonZeroU64;

use bytes::Bytes;
use kvstore_core::command::{
    self, Commit, CommitDecision, Condition, IndexCommand, LeaseCommand, LeaseRef, LeaseScope,
    LeaseUser, MIGRATED_OWNER, Operation, PRIMARY_POSITION, ParticipantResults, Postponement,
    Predicate, Prepare, PrepareNumber, QuotaFindings, QuotaLimit, QuotaViolation, RecountStep,
    Reshard, Split, Txn, TxnId, TxnStep, TxnStepResult, Update,
};
use kvstore_core::types::{LeaseId, RequestLimits, ShardId};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, IteratorRandom as _};
use rand::{Rng as _, RngExt as _, SeedableRng as _};
use serde_json::json;

pub(super) use self::kinds::{COMMAND_KINDS, CommandKind};
use super::key_history::by;
use super::updates;
use super::*;
use crate::state_machine::etcd::tests::EtcdGenerator;
use crate::state_machine::indexes::{ELEMENTS_MAX, ShardCatalog};
use crate::state_machine::leases::rows::scan_timers;
use crate::state_machine::quotas;

/// The parameters for the keys and values that a test run generates.
#[derive(Debug, Clone, Copy)]
pub(super) struct Workload {
    /// The number of distinct keys.
    pub(super) keys: usize,
    /// The probability that a value has at least half of the maximum size.
    pub(super) large_values: f64,
    /// The longest ttl in seconds.
    pub(super) ttl_max: u32,
    /// True if the shard is in etcd mode, and half of the commands are those of that mode.
    pub(super) is_etcd: bool,
}

impl Workload {
    /// True if reading all documents is cheap.
    pub(super) fn is_small(self) -> bool {
        self.large_values == 0.0
    }
}

/// A seeded command generator. It observes the outcomes of its commands, so that later commands can
/// refer to earlier ones.
pub(super) struct Generator {
    pub(super) random: StdRng,
    pub(super) now: Timestamp,
    workload: Workload,
    /// A random buffer as long as the largest allowed value. Large values are slices of this
    /// buffer.
    noise: Bytes,
    /// Earlier commands with a request id, for retries.
    sent: Vec<Command>,
    prepared: Vec<(TxnId, PrepareNumber)>,
    /// The leases' timers, because a postponement must name a timer's exact time.
    timers: Vec<(LeaseId, Timestamp)>,
    /// A key to which the previous entry has put a large value.
    large_put: Option<Key>,
    last_txn: u128,
    last_version: Version,
    copying: Option<CopyProgress>,
    is_closed: bool,
    indexes: Arc<ShardCatalog>,
    history_generation: u64,
    quotas: Arc<ShardQuotas>,
    /// The step that a leader has computed, which may be outdated when it is proposed.
    recount: Option<RecountStep>,
}

impl Generator {
    pub(super) fn new(seed: u64, workload: Workload) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let mut noise = vec![0; RequestLimits::default().value_bytes];
        random.fill_bytes(&mut noise);
        Self {
            random,
            now: Timestamp::from_millis(NOON),
            workload,
            noise: noise.into(),
            sent: Vec::new(),
            prepared: Vec::new(),
            timers: Vec::new(),
            large_put: None,
            last_txn: 0,
            last_version: Version::ABSENT,
            copying: None,
            is_closed: false,
            indexes: Arc::default(),
            history_generation: 0,
            quotas: Arc::default(),
            recount: None,
        }
    }

    /// A put for each key, with a large value and a ttl that outlasts the run.
    pub(super) fn fill(&mut self) -> Vec<Command> {
        let value = Value::Raw(self.noise.clone());
        let ttl = (!self.workload.is_etcd).then_some(TtlSeconds::MAX);
        let put = |key| Change::Put { key, value: value.clone(), ttl, if_version: None };
        let puts = (0..self.workload.keys).map(key).map(put);
        puts.map(Command::from).collect()
    }

    /// Updates the generator with the results of an entry that `state` has applied.
    pub(super) fn observe(
        &mut self,
        commands: &[Command],
        outcomes: &Outcomes,
        state: &ReplicaState,
    ) {
        for (command, outcome) in commands.iter().zip(&outcomes.0) {
            let answer = match outcome {
                Outcome::TxnStep(answer) => Some(&**answer),
                Outcome::DetailedStep(prepared) => Some(&prepared.result),
                _ => None,
            };
            if let (Change::TxnStep(step, _), Some(answer)) = (&command.change, answer)
                && let (TxnStep::Prepare(prepare), TxnStepResult::Prepared { vote, .. }) =
                    (&**step, answer)
            {
                self.prepared.push((prepare.id, *vote));
            }
            if let (Change::Put { key, value, .. }, Outcome::Put { .. }) =
                (&command.change, outcome)
                && (self.noise.len() / 2..self.noise.len()).contains(&value.bytes().len())
            {
                self.large_put = Some(key.clone());
            }
        }
        self.timers.clear();
        let scanned = scan_timers(&*state.engine(), Timestamp::from_millis(0), |timer| {
            self.timers.push((timer.id, timer.due));
            true
        });
        scanned.expect("reads");
        self.last_version = state.last_version();
        self.indexes = state.indexes().unwrap_or_default();
        self.history_generation = state.key_history().map_or(0, |catalog| catalog.generation);
        (self.copying, self.is_closed) = (state.copying(), state.is_closed());
        self.now = self.now.max(state.engine().clock());

        self.quotas = state.quotas().unwrap_or_default();
        if self.recount.is_none() {
            self.recount =
                quotas::recount::next_step(&*state.engine(), &state.head(), 10).expect("reads");
        }
    }

    pub(super) fn command(&mut self) -> Command {
        // Let a new value decide where a bulk delete stops reading, which rarely happens by chance.
        if let Some(first) = self.large_put.take() {
            let others = (0..self.workload.keys).map(key).filter(|other| *other != first);
            let keys = std::iter::once(first.clone()).chain(others).collect();
            return Change::DeleteMany { keys, upto: Some(Version::ABSENT) }.into();
        }

        if self.random.random_ratio(1, 10)
            && let Some(earlier) = self.sent.choose(&mut self.random)
        {
            return earlier.clone();
        }
        let kind = self.kind();
        let change = self.change(kind);
        assert_eq!(CommandKind::of(&change), kind);
        let takes_id = kind == CommandKind::Grant
            || (!change.keys().is_empty() && kind != CommandKind::Prepare);
        let id = (takes_id && self.random.random()).then(|| self.random.random_range(0..50));
        let is_single_key = matches!(kind, CommandKind::Put | CommandKind::Delete);
        let request_id = id.and_then(|id: u64| match NonZeroU64::new(id / 2) {
            Some(number) if is_single_key && id.is_multiple_of(2) => {
                Some(RequestId::new(&format!("slot {}", id % 3))?.numbered(number))
            }
            _ => RequestId::new(&id.to_string()),
        });
        let command = Command { change, request_id, attribution: None };
        let command = if self.random.random() { by("ada", command) } else { command };
        if command.request_id.is_some() {
            self.sent.push(command.clone());
        }
        command
    }

    fn kind(&mut self) -> CommandKind {
        use CommandKind::{AlignClock, Begin, DropLeases, Resume, Rows, Serve, SourceRows};
        // Reopen a closed shard soon, because it rejects most commands.
        if self.is_closed && self.random.random_ratio(3, 4) {
            let is_receiving = self.copying.is_some_and(|copying| copying.parts.is_some());
            let is_merging = !self.workload.is_etcd
                && self.copying.is_some_and(|copying| copying.attempt.is_multiple_of(2));
            let rows = if is_merging { SourceRows } else { Rows };
            let steps = [
                AlignClock, AlignClock, Resume, Resume, DropLeases, rows, rows, rows, Serve, Serve,
            ];
            let kinds = if is_receiving { &steps[..] } else { &[Begin] };
            return *kinds.choose(&mut self.random).expect("some");
        }
        // Finish a recount soon, because only then must the counters be exact.
        if self.recount.is_some() && self.workload.is_small() && self.random.random_ratio(1, 3) {
            return CommandKind::Recount;
        }
        if self.workload.is_etcd && self.random.random() {
            return CommandKind::Etcd;
        }
        COMMAND_KINDS.choose_weighted(&mut self.random, |(_, weight)| *weight).expect("some").0
    }

    fn change(&mut self, kind: CommandKind) -> Change {
        let step = Change::txn_step;
        let attempt = self.copying.map_or(0, |copying| copying.attempt);
        let not_after = self.now.saturating_add(Duration::from_secs(10));
        match kind {
            CommandKind::Put => {
                let (key, value) = (self.key(), self.value());
                Change::Put { key, value, ttl: self.ttl(), if_version: self.version() }
            }
            CommandKind::Delete => Change::Delete { key: self.key(), if_version: self.version() },
            CommandKind::PutMany => {
                let entries = self.keys(8).into_iter().map(|key| (key, self.value())).collect();
                let ttl = self.ttl();
                Change::PutMany { entries, ttl, part_of: ttl.map(|_| [1; 16]) }
            }
            CommandKind::DeleteMany => {
                Change::DeleteMany { keys: self.keys(usize::MAX), upto: self.version() }
            }
            CommandKind::Txn => Change::Txn(Box::new(self.txn())),
            CommandKind::Update => {
                let key = self.key();
                Change::Txn(Box::new(Txn { operations: vec![self.update(key)], ..Txn::default() }))
            }
            CommandKind::Grant
            | CommandKind::Renew
            | CommandKind::Revoke
            | CommandKind::Expire
            | CommandKind::Release
            | CommandKind::Postpone => Change::Lease(self.lease_command(kind)),
            CommandKind::Etcd => {
                let revision = self.last_version.0;
                Command::from(EtcdGenerator { random: &mut self.random, revision }.command()).change
            }
            CommandKind::SetCatalog => {
                Command::from(IndexCommand::SetCatalog(self.catalog())).change
            }
            CommandKind::Backfill => Command::from(IndexCommand::Backfill(self.backfill())).change,
            CommandKind::SetPolicies
            | CommandKind::Reconcile
            | CommandKind::Purge
            | CommandKind::PurgeKeys
            | CommandKind::AdvanceClock => Change::KeyHistory(Box::new(self.history_command(kind))),
            CommandKind::Tick => Change::Tick,
            CommandKind::Check => Change::Check { id: self.random.random() },
            CommandKind::History => Change::History(self.change_log_update()),
            CommandKind::SetQuotas | CommandKind::Mark | CommandKind::Recount => {
                Change::Quota(Box::new(self.quota_command(kind)))
            }
            CommandKind::Prepare => {
                let (id, part) = (self.new_txn(), self.txn());
                step(TxnStep::Prepare(Prepare { id, age: 1, home: ShardId(0), not_after, part }))
            }
            CommandKind::Commit => self.commit_change(not_after),
            CommandKind::Finish => {
                let (id, vote) = self.prepared.pop().unwrap_or((self.old_txn(), 1));
                let positions = vec![(ShardId(0), 1), (ShardId(1), 7)];
                let decided = CommitDecision { succeeded: self.random.random(), vote, positions };
                let decided = self.random.random_ratio(3, 4).then_some(decided);
                step(TxnStep::Finish { id, decided })
            }
            CommandKind::Settle => step(TxnStep::Settle { id: self.old_txn(), not_after }),
            CommandKind::Forget => {
                step(TxnStep::Forget { ids: (0..3).map(|_| self.old_txn()).collect() })
            }
            CommandKind::Begin => Change::Split(Split::Begin { attempt: attempt + 1 }),
            CommandKind::Close => Change::Split(Split::Close { attempt }),
            CommandKind::Receive => Change::Split(Split::Receive { attempt: attempt + 1 }),
            CommandKind::AlignClock => {
                let elapsed_ms = self.random.random_range(0..3_000);
                Change::Split(Split::AlignClock { attempt, elapsed_ms })
            }
            CommandKind::Rows => {
                let number = self.copying.and_then(|copying| copying.parts).unwrap_or(0);
                let rows = if self.workload.is_etcd && self.random.random() {
                    self.replay(number)
                } else {
                    self.keys(8).iter().map(|key| self.row(key)).collect()
                };
                Change::Split(Split::Rows { attempt, number, rows })
            }
            CommandKind::Drain => Change::Reshard(Reshard::Drain { attempt }),
            CommandKind::SourceRows => Change::Reshard(self.source_rows(attempt)),
            CommandKind::ContinueLog => Change::Reshard(Reshard::ContinueLog { attempt }),
            CommandKind::Checkpoint => {
                let sequence = self.random.random_range(0..4);
                let state = vec![self.random.random::<u8>(); 300].into();
                Change::Reshard(Reshard::Checkpoint { attempt, sequence, state })
            }
            CommandKind::Resume => {
                let later = attempt + self.random.random_range(0..2);
                Change::Reshard(Reshard::Resume { attempt: later, copy: attempt })
            }
            CommandKind::DropLeases => Change::Reshard(Reshard::DropLeases { attempt }),
            CommandKind::Serve => {
                Change::Split(Split::Serve { attempt, last_version: self.highest_copied_version() })
            }
        }
    }

    /// Returns a Commit, sometimes with a participant's quota violation in one branch.
    fn commit_change(&mut self, not_after: Timestamp) -> Change {
        let mut commit = self.commit(not_after);
        if !commit.id.0.is_multiple_of(4) {
            return Change::txn_step(TxnStep::Commit(commit));
        }

        let branch = usize::from(commit.id.0.is_multiple_of(8));
        let position = u32::try_from(commit.rest.lists[branch].len()).expect("a short list");
        commit.rest.lists[branch].push(Some(Ok(command::OperationResult::Put(Version(1)))));

        let [quota, tenant] = ["*/", "a/"].map(str::to_owned);
        let violation = QuotaViolation {
            quota,
            tenant,
            limit: QuotaLimit::Keys,
            max: 1,
            used: 1,
            history_bytes: 0,
        };
        let mut violations = QuotaFindings::default();
        violations.add(branch, position, violation);
        Change::TxnStep(Box::new(TxnStep::Commit(commit)), Some(Box::new(violations)))
    }

    fn lease_command(&mut self, kind: CommandKind) -> LeaseCommand {
        let LeaseRef { id, user, .. } = self.lease();
        let (ids, millis) = (vec![id, self.lease().id], self.random.random_range(0..5_000));
        match kind {
            CommandKind::Grant => {
                let ttl = self.ttl().unwrap_or(TtlSeconds::MIN);
                let is_migrated = self.workload.is_etcd && id.get().is_multiple_of(2);
                let owner = if is_migrated { MIGRATED_OWNER } else { "ada" };
                LeaseCommand::Grant { id, ttl, owner: owner.to_owned(), leases_max: 3 }
            }
            CommandKind::Renew => LeaseCommand::Renew { ids, user },
            CommandKind::Revoke => LeaseCommand::Revoke { id, user },
            CommandKind::Expire => LeaseCommand::Expire { ids, at: self.now, serving_ms: millis },
            CommandKind::Release => LeaseCommand::Release { ids, is_revoked: self.random.random() },
            _ => {
                let (id, due) = *self.timers.choose(&mut self.random).unwrap_or(&(id, self.now));
                LeaseCommand::Postpone(vec![Postponement { id, due, wait_ms: millis }])
            }
        }
    }

    fn lease(&mut self) -> LeaseRef {
        let id = LeaseId::MIN.saturating_add(self.random.random_range(0..4));
        let name = ["ada", "bob"].get(self.random.random_range(0..5_usize));
        let user = match name {
            Some(name) if self.workload.is_etcd => {
                LeaseScope::user(name, &["00".to_owned(), "a\0".to_owned()])
            }
            Some(name) => LeaseUser::Named((*name).to_owned()),
            None => LeaseUser::Any,
        };
        LeaseRef { id, user, is_verified: self.random.random() }
    }

    fn update(&mut self, key: Key) -> Operation {
        let update = match self.random.random_range(0..10) {
            0 | 1 => Update::Touch { ttl: self.ttl() },
            2 if self.random.random() => Update::Replace { value: self.value() },
            2 => Update::ReplaceExisting { value: self.value() },
            3 | 4 => Update::PutLeased { value: self.value(), lease: self.lease() },
            5 => updates::merge(r#"{"n": 1, "copy": null}"#, self.random.random()),
            6 => updates::json_patch(r#"[{"op": "copy", "from": "", "path": "/copy"}]"#),
            9 => updates::add_fields(&["/n", "/m", "/n"]),
            number => updates::add((number == 7).then_some("/n"), self.random.random_range(0..3)),
        };
        Operation::Update { key, if_version: self.version(), update: Box::new(update) }
    }

    fn txn(&mut self) -> Txn {
        // Sometimes put a condition on every key, to get a small command that writes many bytes. A
        // cross-shard transaction locks the key of each condition, and locking a key that has a TTL
        // rewrites its value.
        let count = if self.random.random_ratio(1, 3) { usize::MAX } else { 2 };
        let keys = (0..self.workload.keys).map(key).take(count);
        let condition = |key| {
            let test = match self.random.random_range(0..20) {
                0 => Predicate::Version(self.version().unwrap_or_default()),
                1 => Predicate::Value(Value::Json("1".into())),
                18 => updates::equals("/n", "1"),
                19 => Predicate::Lease(self.lease().id),
                number => Predicate::Exists(number > 2),
            };
            Condition { key, test }
        };
        Txn {
            conditions: keys.map(condition).collect(),
            operations: self.operations(),
            otherwise: self.operations(),
            found_bytes_max: RequestLimits::default().page_bytes as u64,
        }
    }

    fn operations(&mut self) -> Vec<Operation> {
        let keys = self.keys(4);
        let operation = |key| match self.random.random_range(0..11) {
            8.. => self.update(key),
            0..3 => Operation::Put { key, value: self.value(), ttl: self.ttl() },
            3 => Operation::Delete { key },
            4 => Operation::Add {
                key,
                by: *[1, -5, i64::MAX].choose(&mut self.random).expect("some"),
            },
            _ => Operation::Get { key },
        };
        keys.into_iter().map(operation).collect()
    }

    fn commit(&mut self, not_after: Timestamp) -> Commit {
        let id = if self.random.random_ratio(1, 5) { self.old_txn() } else { self.new_txn() };
        let part = self.txn();
        let rest = ParticipantResults {
            conditions: (0..).take(part.conditions.len()).collect(),
            failed: Vec::new(),
            room: [part.found_bytes_max; 2],
            lists: [vec![None; part.operations.len()], vec![None; part.otherwise.len()]],
            has_reads: id.0.is_multiple_of(2),
            positions: vec![(ShardId(1), 7), (ShardId(0), PRIMARY_POSITION)],
        };
        let (fingerprint, votes) = (id.0.to_le_bytes(), vec![(ShardId(1), 7)]);
        Commit { id, age: 1, not_after, fingerprint, votes, part, rest }
    }

    fn new_txn(&mut self) -> TxnId {
        self.last_txn += 1;
        TxnId(self.last_txn)
    }

    /// Returns the id of a recent transaction, or the next unused id.
    fn old_txn(&mut self) -> TxnId {
        TxnId((self.last_txn + 1).saturating_sub(self.random.random_range(0..5)))
    }

    fn key(&mut self) -> Key {
        key(self.random.random_range(0..self.workload.keys))
    }

    /// Returns a non-empty list of distinct keys. `most` is the maximum length of the list.
    fn keys(&mut self, most: usize) -> Vec<Key> {
        let count = self.random.random_range(1..=most.min(self.workload.keys));
        (0..self.workload.keys).sample(&mut self.random, count).into_iter().map(key).collect()
    }

    fn value(&mut self) -> Value {
        if !self.random.random_bool(self.workload.large_values) {
            let json = match self.random.random_range(0..12) {
                0 => json!({ "n": 1, "tags": ["a", "A", "b"] }),
                1 => json!({ "n": 1, "tags": ["b", { "c": 1 }] }),
                2 => json!({ "n": [1], "tags": ["a", "b"] }),
                3 => json!({ "n": {}, "tags": (0..=ELEMENTS_MAX).collect::<Vec<_>>() }),
                number => json!(number % 3),
            };
            return Value::Json(json.to_string().into());
        }
        let most = self.noise.len();
        // Every third large value has exactly the maximum size.
        let bytes = self.random.random_range(most / 2..most * 5 / 4).min(most);
        Value::Raw(self.noise.slice(most - bytes..))
    }

    fn ttl(&mut self) -> Option<TtlSeconds> {
        let seconds = self.random.random_range(1..=self.workload.ttl_max);
        TtlSeconds::new(seconds).filter(|_| self.random.random())
    }

    fn version(&mut self) -> Option<Version> {
        let version = self.last_version.0.saturating_sub(self.random.random_range(0..8));
        self.random.random_ratio(1, 5).then_some(Version(version))
    }
}

/// Returns the key with this number. The first key has the maximum allowed length.
fn key(number: usize) -> Key {
    let width = if number == 0 { RequestLimits::default().key_bytes } else { 3 };
    let collection = ["", "/a/", "/a/1", "/b/1"][number % 4];
    Key::new(format!("{number:0width$}{collection}")).expect("a key")
}
