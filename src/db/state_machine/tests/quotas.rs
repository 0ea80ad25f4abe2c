//! Tests the enforcement of quotas, their recounts and their format. The determinism test checks
//! the counters after random commands.

use std::fmt::Write as _;

use kvstore_core::cluster::{HistoryCatalog, IndexCatalog, IndexDefinition};
use kvstore_core::command::etcd::{EtcdCommand, EtcdOperation, EtcdPut, EtcdTxn, PutLease};
use kvstore_core::command::{
    Commit, IndexCommand, KeyHistoryCommand, LeaseUser, Operation, OperationResult,
    ParticipantResults, Proposal, QuotaCommand, QuotaFindings, QuotaLimit, QuotaMark,
    QuotaViolation, TxnStepResult, Update, decode_outcomes, decode_proposal, encode_outcomes,
    encode_proposal,
};

use super::*;
use crate::injected_bugs::{self, Bug};
use crate::state_machine::key_history::rows::TIMELINE;
use crate::state_machine::key_history::tests::policy;
use crate::state_machine::quotas::recount::next_step;
use crate::state_machine::quotas::rows::{CATALOG, END, Usage, read_tenant, read_tenants};
use crate::state_machine::quotas::testing::{audit, catalog};

pub(super) const ANY: u64 = u64::MAX;

impl Shard {
    pub(super) fn with_quota(bytes: u64, keys: u64) -> Self {
        let shard = Self::new();
        shard.apply(limit(bytes, keys));
        shard.recount();
        shard
    }

    /// Completes the expiry index and the recount. Returns the steps.
    fn recount(&self) -> Vec<Command> {
        let update =
            kvstore_core::command::ChangeLogUpdate { from: 0, expiring: vec![], is_whole: true };
        self.apply(Change::History(update));

        let mut steps = Vec::new();
        while let Some(step) = next_step(&*self.engine, &self.head(), 2).expect("reads") {
            let step = Command::from(QuotaCommand::Recount(step));
            self.apply(step.clone());
            steps.push(step);
        }

        assert!(!self.head().is_recounting());
        assert_eq!(audit(&*self.engine), Ok(()));
        steps
    }

    /// Applies one entry. Returns `+` for each accepted command, and `-` for each that a quota rejects.
    pub(super) fn verdicts(&self, commands: &[Command]) -> String {
        let outcomes = self.apply_with(EntryRules::Version5, commands);
        assert_eq!(audit(&*self.engine), Ok(()));

        let is_rejected =
            |it: &Outcome| matches!(it, Outcome::OverQuota(_) | Outcome::DetailedStep(_));
        outcomes.iter().map(|outcome| if is_rejected(outcome) { '-' } else { '+' }).collect()
    }

    pub(super) fn usage(&self) -> Usage {
        read_tenant(&*self.engine, "a/").expect("reads").usage
    }
}

fn limit(bytes: u64, keys: u64) -> Command {
    QuotaCommand::SetCatalog(catalog(9, &[("*/", bytes, keys)])).into()
}

fn mark(sequence: u64, tenant: &str, keys: Option<u64>) -> Command {
    let marks =
        vec![(tenant.to_owned(), keys.map(|keys| QuotaMark { keys, bytes: 7, history_bytes: 0 }))];
    QuotaCommand::Mark { sequence, marks }.into()
}

pub(super) fn set(name: &str, json: &'static str) -> Command {
    Change::Put { key: key(name), value: Value::Json(json.into()), ttl: None, if_version: None }
        .into()
}

pub(super) fn delete(name: &str) -> Command {
    Change::Delete { key: key(name), if_version: None }.into()
}

fn only(operation: Operation) -> Command {
    Change::Txn(Box::new(Txn { operations: vec![operation], ..Txn::default() })).into()
}

fn prepare_put(id: u128, name: &str) -> Command {
    prepare(TxnId(id), Txn::of_batch(entries(&[key(name)]), None)).into()
}

/// Returns a Commit that stores `c/1`, and for which a participant has rejected a put in `branch`.
fn commit_with_violation(id: u128, branch: usize) -> Change {
    let [quota, tenant] = ["*/", "b/"].map(str::to_owned);
    let violation = QuotaViolation {
        quota,
        tenant,
        limit: QuotaLimit::Keys,
        max: 1,
        used: 5,
        history_bytes: 0,
    };
    let mut violations = QuotaFindings::default();
    violations.add(branch, 0, violation);

    let stored = || Some(Ok(OperationResult::Put(Version(3))));
    let lists = [vec![stored(), None], vec![stored()]];
    let commit = Commit {
        id: TxnId(id),
        age: 1,
        not_after: NOW,
        fingerprint: [7; 16],
        votes: Vec::new(),
        part: Txn::of_batch(entries(&[key("c/1")]), None),
        rest: ParticipantResults { lists, ..ParticipantResults::default() },
    };
    Change::TxnStep(Box::new(TxnStep::Commit(commit)), Some(Box::new(violations)))
}

fn index_tags() -> Command {
    let definition = IndexDefinition::new("tags", "", &["each(/t)".to_owned()], None);
    let indexes = [(1, Arc::new(definition.expect("valid")))].into();
    IndexCommand::SetCatalog(IndexCatalog { generation: 1, indexes }).into()
}

pub(super) fn keep_history() -> Command {
    let policies = vec![policy(1, "", 20)];
    KeyHistoryCommand::SetCatalog(HistoryCatalog {
        generation: 1,
        policies,
        ..HistoryCatalog::default()
    })
    .into()
}

#[test]
fn key_limit_rejects_only_new_keys_of_that_tenant() {
    let shard = Shard::with_quota(ANY, 1);
    let puts = [set("a/1", "1"), set("a/2", "1"), set("b/1", "1"), set("a/1", "1000")];
    assert_eq!(shard.verdicts(&puts), "+-++");

    assert_eq!(shard.verdicts(&[put_many(&[key("c/1"), key("a/2")]).into()]), "-");
    assert_eq!(shard.version(&key("c/1")), None);
    assert_eq!(shard.verdicts(&[delete("a/1"), set("a/2", "1")]), "++");
}

#[test]
fn byte_limit_rejects_only_growth() {
    let shard = Shard::with_quota(5, ANY);
    let add = || only(Operation::Add { key: key("a/1"), by: 1 });
    let update = Box::new(Update::Touch { ttl: None });
    let touch = only(Operation::Update { key: key("a/1"), if_version: None, update });

    assert_eq!(shard.verdicts(&[set("a/1", "98"), add(), add(), touch, set("a/2", "1")]), "++-+-");
    assert_eq!(shard.verdicts(&[set("a/1", "100"), set("a/1", "1"), set("a/1", "100")]), "-++");
}

#[test]
fn full_tenant_cannot_grow_through_indexes_or_history() {
    let shard = Shard::with_quota(1, ANY);
    shard.apply(index_tags());
    let puts = [r#"{"t":[1000]}"#, r#"{"t":[1,2]}"#, r#"{"t":[2000]}"#].map(|it| set("a/1", it));
    assert_eq!(shard.verdicts(&puts), "+-+");

    shard.apply(keep_history());
    assert_eq!(shard.verdicts(&[set("a/1", "1"), delete("a/1")]), "-+");
}

#[test]
fn retry_returns_its_result_and_a_rejected_id_stays_usable() {
    let shard = Shard::with_quota(ANY, 1);
    let [first, second] = ["a/1", "a/2"].map(|name| with_id(name, put(&key(name))));

    assert_eq!(shard.verdicts(&[first.clone(), second.clone(), delete("a/1")]), "+-+");
    assert_eq!(shard.verdicts(&[second, first]), "++");
    assert_eq!(shard.version(&key("a/1")), None);
}

#[test]
fn mark_is_fenced_and_compared_with_the_current_limit() {
    let shard = Shard::with_quota(ANY, 5);
    assert_eq!(shard.verdicts(&[mark(0, "a/", Some(5)), set("a/1", "1")]), "+-");
    assert_eq!(shard.verdicts(&[mark(0, "a/", None), set("a/1", "1")]), "+-");
    let ignored = || shard.verdicts(&[set("a/0", "1")]);
    assert_eq!(injected_bugs::with(Bug::IgnoredQuotaMark, ignored), "+");

    assert_eq!(shard.verdicts(&[limit(ANY, 6), set("a/1", "1")]), "++");
    assert_eq!(shard.verdicts(&[limit(ANY, 5), mark(1, "a/", None), set("a/2", "1")]), "+++");
}

#[test]
fn tenants_are_listed_in_order_with_their_marks() {
    let shard = Shard::with_quota(ANY, 5);
    shard.apply(put_many(&["a/1", "c/1", "d/1"].map(key)));
    shard.verdicts(&[mark(0, "b/", Some(5)), mark(1, "c/", Some(5))]);

    let list = |prefix: &[u8], start: &[u8]| -> Vec<String> {
        let rows = read_tenants(&*shard.engine, prefix, start, 2).expect("reads").into_iter();
        rows.map(|it| format!("{} {} {}", it.tenant, it.usage.keys, it.mark.is_some())).collect()
    };
    assert_eq!(list(b"", b""), ["a/ 1 false", "b/ 0 true"]);
    assert_eq!(list(b"", b"b/\0"), ["c/ 1 true", "d/ 1 false"]);
    assert_eq!(list(b"c", b""), ["c/ 1 true"]);
    assert!(list(b"a", b"d").is_empty());
}

#[test]
fn prepare_is_checked_and_finish_is_not() {
    let shard = Shard::with_quota(ANY, 1);
    let Outcome::TxnStep(result) = shard.apply(prepare_put(1, "a/1")) else { panic!("rejected") };
    let TxnStepResult::Prepared { vote, .. } = *result else { panic!("{result:?}") };
    let commit =
        finish(TxnId(1), Some(CommitDecision { succeeded: true, vote, positions: Vec::new() }));

    assert_eq!(shard.verdicts(&[set("a/2", "1"), prepare_put(2, "a/3"), commit.into()]), "+-+");
    assert_eq!(shard.usage().keys, 2);
    let unchecked = || shard.verdicts(&[prepare_put(3, "a/4")]);
    assert_eq!(injected_bugs::with(Bug::UncheckedPrepare, unchecked), "+");
}

#[test]
fn participant_violation_rejects_only_its_branch_and_no_retry() {
    let shard = Shard::with_quota(ANY, ANY);
    let attempt = |id, branch| with_id("x", commit_with_violation(id, branch));

    assert_eq!(shard.verdicts(&[attempt(1, 0)]), "-");
    assert_eq!(shard.version(&key("c/1")), None);

    assert_eq!(shard.verdicts(&[attempt(2, 1)]), "+");
    let version = shard.version(&key("c/1"));
    assert!(version.is_some());

    let Outcome::TxnStep(retry) = shard.apply(attempt(3, 0)) else { panic!("rejected") };
    assert!(matches!(*retry, TxnStepResult::Answered { committed: false, .. }), "{retry:?}");
    assert_eq!(shard.version(&key("c/1")), version);
}

#[test]
fn etcd_mode_counts_no_past_revisions_and_rejects_atomically() {
    let puts = |names: &[&str]| -> Command {
        let success = names.iter().map(|name| {
            let lease = PutLease::Detach;
            let put =
                EtcdPut { key: key(name), value: Some(value()), lease, returns_previous: false };
            EtcdOperation::Put(put)
        });
        let txn = EtcdTxn { comparisons: vec![], success: success.collect(), failure: vec![] };
        EtcdCommand::Txn { txn, user: LeaseUser::Any }.into()
    };
    let shard = Shard::new();
    shard.apply_with(EntryRules::Etcd5, &[limit(4, ANY)]);
    shard.recount();

    assert_eq!(shard.verdicts(&[puts(&["a/1"]), puts(&["a/1"]), puts(&["b/1", "a/2"])]), "++-");
    assert_eq!((shard.usage().bytes, shard.head().last_version), (4, Version(3)));
}

#[test]
fn quota_rows_of_a_plain_put_never_make_the_entry_look_full() {
    let shard = Shard::with_quota(ANY, ANY);
    for is_plain_write in [true, false] {
        let mut batch = CommandBatch::new(&*shard.engine, shard.head(), MemoryPlan::UNLIMITED);
        batch.index_work.reserved_bytes = entry::ENTRY_WRITE_BYTES_MAX - batch.batch.size_bytes();
        batch.index_work.is_plain_write = is_plain_write;

        assert_eq!(batch.admit_put(&key("a/1"), &value()).expect("reads"), Ok(()));
        assert_eq!(batch.is_full(), !is_plain_write);
    }
}

#[test]
fn recount_follows_the_tenants_and_ignores_outdated_steps() {
    let shard = Shard::new();
    shard.apply(put_many(&["a/1", "a/2", "a/3", "b/1", "c"].map(key)));
    shard.apply(limit(ANY, 1));
    assert_eq!(shard.verdicts(&[set("a/1", "2"), set("a/2", "2"), set("a/4", "2")]), "++-");

    let steps = shard.recount();
    assert_eq!(shard.usage().keys, 3);
    shard.apply(QuotaCommand::SetCatalog(catalog(10, &[("*/", 9, 9), ("a/", ANY, 4)])));
    assert!(!shard.head().is_recounting(), "limits and exceptions need no recount");

    shard.apply(QuotaCommand::SetCatalog(catalog(11, &[("b", 9, 9), ("b/", 9, 9), ("c", 9, 9)])));
    shard.verdicts(&steps);
    assert!(shard.head().is_recounting());
    shard.recount();
    assert_eq!(shard.usage(), Usage::default());
}

#[test]
fn copied_rows_are_counted_and_never_rejected_whenever_the_catalogs_arrive() {
    let source = Shard::with_quota(ANY, ANY);
    source.verdicts(&[index_tags(), keep_history(), set("a/1", r#"{"t":[1]}"#), set("a/2", "1")]);
    source.verdicts(&[set("a/3", "1"), delete("a/3")]);

    let mut rows = source.merged_rows(0, 1);
    for row in rows.iter_mut().filter(|row| row.key.starts_with(&TIMELINE)) {
        row.lives_ms = Some(NOW.as_millis());
    }

    let catalogs = [index_tags(), limit(1, 1), keep_history()];
    for early in 1..=catalogs.len() {
        let target = Shard::new();
        target.verdicts(&catalogs[..early]);
        assert!(target.split(Split::Receive { attempt: 1 }) && target.receive(0, 0, rows.clone()));
        target.verdicts(&catalogs[early..]);
        target.serve(source.head().last_version);

        assert_eq!(target.recount().is_empty(), early == catalogs.len());
        assert_eq!(target.usage(), source.usage());
    }
}

/// A difference needs a new cluster version and another fixture.
#[test]
fn commands_outcomes_and_rows_match_the_fixture() {
    let shard = Shard::new();
    shard.verdicts(&[index_tags(), keep_history(), set("a/1", r#"{"t":[1]}"#), limit(900, 1)]);
    let mut commands = shard.recount();
    commands.extend([limit(900, 1), mark(0, "b/", Some(5)), mark(1, "c/", None)]);
    commands.extend([set("a/2", "1"), prepare_put(1, "b/1"), commit_with_violation(2, 0).into()]);

    let mut actual = String::new();
    for command in commands {
        let entry = encode_proposal(NOW, [&command].into_iter());
        let outcomes = vec![shard.apply(command.clone())];
        let reply = encode_outcomes(&outcomes);
        assert_eq!(decode_proposal(&entry), Ok((NOW, vec![command])));
        assert_eq!(decode_outcomes(&reply), Ok(outcomes));

        let entry = entry.bytes();
        let truncated = |end| Proposal::from_bytes(entry.slice(..end));
        assert!((0..entry.len()).all(|end: usize| decode_proposal(&truncated(end)).is_err()));
        assert!((0..reply.len()).all(|end| decode_outcomes(&reply[..end]).is_err()));
        writeln!(actual, "entry {} = \"{}\"", entry.escape_ascii(), reply.escape_ascii())
            .expect("writes");
    }

    let range = KeyRange::new(&CATALOG, Some(&END));
    let mut rows = shard.engine.scan(range, Direction::Forward).expect("scans");
    while let Some(row) = rows.next().expect("reads") {
        let [key, value] = [row.key, row.value].map(<[u8]>::escape_ascii);
        writeln!(actual, "row {key} = \"{value}\"").expect("writes");
    }

    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/fixtures/quotas-1.txt");
    let expected = std::fs::read_to_string(path).expect("the fixture exists");
    assert!(actual == expected, "the format differs from the fixture:\n{actual}");
}
