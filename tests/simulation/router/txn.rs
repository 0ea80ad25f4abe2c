//! Cross-shard transactions on a single node.

use futures::future::join_all;
use kvstore_core::command::{
    Commit, Condition, DetailedStep, FoundValue, Operation, OperationError, OperationResult,
    ParticipantResults, Predicate, Prepare, QuotaCommand, Txn, TxnId, TxnOutcome, TxnStep,
    TxnStepResult,
};
use kvstore_db::state_machine::quotas::testing::catalog;

use super::*;

const SHARDS: u32 = 3;

fn txn(conditions: Vec<Condition>, operations: Vec<Operation>, otherwise: Vec<Operation>) -> Txn {
    Txn { conditions, operations, otherwise, found_bytes_max: 1_000 }
}

fn exists(key: &Key, exists: bool) -> Condition {
    Condition { key: key.clone(), test: Predicate::Exists(exists) }
}

fn get(key: &Key) -> Operation {
    Operation::Get { key: key.clone() }
}

fn put_text(key: &Key, text: &str) -> Operation {
    Operation::Put { key: key.clone(), value: json(text), ttl: None }
}

fn add(key: &Key, by: i64) -> Operation {
    Operation::Add { key: key.clone(), by }
}

fn found(text: &str, version: u64) -> OperationResult {
    let (value, version) = (json(text), Version(version));
    OperationResult::Get(Some(FoundValue { value, version, lives_ms: None }))
}

impl Bench {
    /// A key of each shard.
    fn keys(&self) -> [Key; 3] {
        [0, 1, 2].map(|shard| self.key_in(shard, "k"))
    }

    async fn transact(&self, txn: Txn) -> TxnOutcome {
        let outcome =
            self.router.transactions().txn(txn, None, deadline()).expect("there is room").await;
        outcome.expect("it is answered")
    }

    async fn transact_as(&self, id: &str, txn: Txn) -> Result<TxnOutcome> {
        self.router.transactions().txn(txn, RequestId::new(id), deadline())?.await
    }

    async fn text_of(&self, key: &Key) -> Option<String> {
        self.text(key.as_str()).await
    }

    /// Applies a two-phase commit step to a shard.
    pub(super) async fn step(&self, shard: usize, step: TxnStep) -> TxnStepResult {
        let command = Command::from(Change::txn_step(step));
        let ticket = self.router.shards()[shard].propose_command(command).expect("there is room");
        let outcome = wait(ticket, deadline()).await.expect("the step is applied");
        DetailedStep::try_from(outcome).expect("the step is accepted").result
    }
}

#[tokio::test]
async fn cross_shard_transaction_is_atomic() {
    let bench = Bench::new(SHARDS);
    let [a, b, c] = &bench.keys();
    bench.put(a.as_str(), "1").await;
    bench.put(b.as_str(), "2").await;
    let conditions = vec![exists(b, true), exists(c, false), exists(a, true)];
    let operations =
        vec![get(b), put_text(c, "3"), add(b, 5), get(a), Operation::Delete { key: a.clone() }];
    let outcome = bench.transact(txn(conditions.clone(), operations, vec![])).await;
    let TxnOutcome::Done { succeeded: true, failed, results } = outcome else {
        panic!("{outcome:?}")
    };
    assert!(failed.is_empty());
    assert_eq!((&results[0], &results[3]), (&found("2", 1), &found("1", 1)));
    assert!(matches!(results[1], OperationResult::Put(_)));
    assert!(matches!(results[2], OperationResult::Add { sum: 7, .. }));
    assert_eq!(results[4], OperationResult::Delete(true));
    let texts = [bench.text_of(a).await, bench.text_of(b).await, bench.text_of(c).await];
    assert_eq!(texts, [None, Some("7".to_owned()), Some("3".to_owned())]);

    let operations = vec![put_text(a, "no"), put_text(b, "no")];
    let outcome = bench.transact(txn(conditions, operations, vec![get(c), put_text(b, "8")])).await;
    let TxnOutcome::Done { succeeded: false, failed, results } = outcome else {
        panic!("{outcome:?}")
    };
    assert_eq!(failed, [1, 2]);
    assert!(matches!(&results[0], OperationResult::Get(Some(found)) if found.value == json("3")));
    assert_eq!(bench.text_of(b).await.as_deref(), Some("8"));
    assert_eq!(bench.text_of(a).await, None);
}

#[tokio::test]
async fn impossible_transaction_changes_no_shard() {
    let bench = Bench::new(SHARDS);
    let [a, b, c] = &bench.keys();
    bench.put(c.as_str(), "\"text\"").await;
    let operations = vec![put_text(a, "1"), put_text(b, "1"), add(c, 1)];
    let outcome = bench.transact(txn(vec![], operations, vec![])).await;
    let why = OperationError::NoInteger;
    assert_eq!(outcome, TxnOutcome::Refused { succeeded: true, operation: 2, why });
    let large = "1".repeat(400);
    for key in [a, b, c] {
        assert!(bench.text_of(key).await.is_none_or(|text| text == "\"text\""));
        bench.put(key.as_str(), &large).await;
    }
    let outcome = bench.transact(txn(vec![], vec![get(a), get(b), get(c)], vec![])).await;
    assert!(
        matches!(outcome, TxnOutcome::Refused { why: OperationError::TooLarge, .. }),
        "only the total exceeds the limit: {outcome:?}"
    );
}

#[tokio::test]
async fn quota_rejects_only_the_branch_that_runs_and_no_retry() {
    // The primary shard is full, and then a participant.
    for full in 0..2 {
        let bench = Bench::new(SHARDS);
        let [a, b, _] = &bench.keys();
        let set_limit = async |bytes| {
            let command = QuotaCommand::SetCatalog(catalog(1, &[("", bytes, 9)]));
            let ticket = bench.router.shards()[full].propose_command(command.into());
            ticket.expect("there is room").await.expect("applies");
        };
        let adds = || vec![add(a, 5), add(b, 5)];
        let count = || txn(vec![], adds(), vec![]);

        set_limit(1).await;
        let first = bench.transact_as("x", count()).await.expect("the tenant is empty");
        assert_eq!(bench.transact_as("x", count()).await.expect("it is a retry"), first);

        let error = bench.transact_as("y", count()).await.expect_err("10 is longer than 5");
        assert_eq!(error.reason(), Reason::Quota);
        assert!(error.metadata().contains(&("limit", "bytes".to_owned())));

        let outcome = bench.transact(txn(vec![exists(a, false)], adds(), vec![get(b)])).await;
        assert!(matches!(outcome, TxnOutcome::Done { succeeded: false, .. }), "{outcome:?}");

        set_limit(900).await;
        bench.transact_as("y", count()).await.expect("the rejection was not recorded");
        for key in [a, b] {
            assert_eq!(bench.text_of(key).await.as_deref(), Some("10"));
        }
    }
}

#[tokio::test]
async fn retried_cross_shard_transaction_is_applied_once() {
    let mut bench = Bench::new(SHARDS);
    let [a, b, _] = &bench.keys();
    let count = || txn(vec![], vec![add(a, 1), add(b, 1), get(a), get(b)], vec![]);
    let first = bench.transact_as("x", count()).await.expect("it is done");
    for _ in 0..2 {
        assert_eq!(bench.transact_as("x", count()).await.expect("it is a retry"), first);
        bench.restart_router();
    }
    let other = txn(vec![], vec![add(a, 2), add(b, 1)], vec![]);
    let refused = bench.transact_as("x", other).await.expect_err("the id is taken");
    assert_eq!(refused.reason(), Reason::InvalidRequestId);
    assert_eq!(bench.text_of(a).await.as_deref(), Some("1"));
}

#[tokio::test]
async fn retry_returns_the_documents_that_fit_into_the_record_and_otherwise_fails() {
    let bench = Bench::new(SHARDS);
    let [a, b, _] = &bench.keys();
    for (id, bytes) in [("small", 32 << 10), ("large", (32 << 10) + 1)] {
        let job = format!("\"{}\"", "x".repeat(bytes - 2));
        bench.transact(txn(vec![], vec![put_text(a, &job), put_text(b, &job)], vec![])).await;

        let delete = |key: &Key| Operation::Delete { key: key.clone() };
        let operations = vec![get(a), get(b), delete(a), delete(b)];
        let take = Txn { operations, found_bytes_max: 1 << 20, ..Txn::default() };
        let first = bench.transact_as(id, take.clone()).await.expect("it is done");
        assert_eq!(first.found_bytes(), Some(2 * bytes));

        let retry = bench.transact_as(id, take).await.map_err(|error| error.reason());
        assert_eq!(retry, if id == "small" { Ok(first) } else { Err(Reason::OutcomeUnknown) });
    }
}

/// Transactions that lock the same keys in different orders all complete without deadlock.
#[tokio::test]
async fn transactions_on_the_same_keys_all_get_through() {
    const COUNT: usize = 30;
    let bench = Bench::new(SHARDS);
    let keys = bench.keys();
    let adding = (0..COUNT).map(|number| {
        let operations = (0..2).map(|place| add(&keys[(number + place) % 3], 1));
        bench.transact(txn(vec![], operations.collect(), vec![]))
    });
    let putting = (0..COUNT).map(|number| bench.put("plain", if number > 0 { "1" } else { "2" }));
    let (added, _) = futures::future::join(join_all(adding), join_all(putting)).await;
    assert!(added.iter().all(|outcome| matches!(outcome, TxnOutcome::Done { .. })));
    for key in &keys {
        assert_eq!(bench.text_of(key).await, Some((2 * COUNT / 3).to_string()));
    }
}

/// The coordinator dies after Prepare or after Commit. Reads continue, and the shards resolve the
/// transaction.
#[tokio::test]
async fn orphaned_transaction_is_resolved() {
    for commits in [false, true] {
        let bench = Bench::new(SHARDS);
        let [a, b, _] = &bench.keys();
        bench.put(b.as_str(), "old").await;
        let (id, home) = (TxnId(5), ShardId(0));
        let not_after = NOON.saturating_add(Duration::from_secs(10));
        let part = txn(vec![], vec![put_text(b, "new")], vec![]);
        let prepare = Prepare { id, age: 1, home, not_after, part };
        let TxnStepResult::Prepared { vote, lists, .. } =
            bench.step(1, TxnStep::Prepare(prepare)).await
        else {
            panic!("no other transaction holds the locks")
        };
        assert_eq!(bench.text_of(b).await.as_deref(), Some("old"), "nothing is decided");
        if commits {
            let [operations, _] = lists;
            let operations = operations.into_iter().map(Some).chain([None]).collect();
            let rest = ParticipantResults {
                room: [1_000; 2],
                lists: [operations, vec![]],
                ..ParticipantResults::default()
            };
            let part = txn(vec![], vec![put_text(a, "new")], vec![]);
            let (fingerprint, votes) = ([0; 16], vec![(ShardId(1), vote)]);
            let commit = Commit { id, age: 1, not_after, fingerprint, votes, part, rest };
            let answer = bench.step(0, TxnStep::Commit(commit)).await;
            assert!(
                matches!(answer, TxnStepResult::Answered { committed: true, .. }),
                "{answer:?}"
            );
            assert_eq!(bench.text_of(b).await.as_deref(), Some("new"), "the primary committed");
        }
        let router = &bench.router;
        let waiting = router.put(put(b.as_str(), "later"), deadline()).expect("there is room");
        bench.clock.advance(Duration::from_secs(1));
        router.transactions().end_left_transactions().await;
        waiting.await.expect("the lock has gone");
        assert_eq!(bench.text_of(a).await.is_some(), commits);
    }
}
