//! Snapshot reads on a single node.

use kvstore_core::command::{
    Commit, CommitDecision, Operation, ParticipantResults, Prepare, Txn, TxnId, TxnStep,
    TxnStepResult,
};
use kvstore_storage::engine::Direction;

use super::pages::Asked;
use super::*;

const SHARDS: u32 = 3;

/// A limit of two items per page, so that even a few keys span several pages.
const PAGE: PageLimits = PageLimits { items: 2, bytes: usize::MAX };

impl Bench {
    async fn snapshot(&self) -> Snapshot {
        self.router.snapshots().snapshot(deadline()).await.expect("taken")
    }

    async fn page_in(&self, query: &Query) -> Result<ReadPage> {
        self.router.read_page(query.clone(), PAGE, Freshness::Linearizable, deadline()).await
    }

    /// Reads all pages of `query`, and calls `between` after each page.
    async fn read(&self, mut query: Query, between: impl AsyncFn()) -> Vec<(String, String)> {
        let mut found = Vec::new();
        loop {
            let ReadPage { items, resume_after, .. } =
                self.page_in(&query).await.expect("it is kept");
            let last = items.last().map(|item| item.key.clone());
            found.extend(items.into_iter().map(|item| {
                (item.key.into_string(), item.value.map_or_default(|value| text(&value)))
            }));
            let Some(last) = last.filter(|_| resume_after.is_some()) else { return found };
            query = query.after(last.as_bytes());
            between().await;
        }
    }
}

fn pairs(names: &[&str], value: &str) -> Vec<(String, String)> {
    names.iter().map(|name| ((*name).to_owned(), value.to_owned())).collect()
}

#[tokio::test]
async fn snapshot_pages_ignore_later_writes() {
    for shards in [1, SHARDS] {
        let bench = Bench::new(shards);
        let names = ["a", "b", "c", "d", "e", "f"];
        for name in names {
            bench.put(name, "1").await;
        }
        let snapshot = bench.snapshot().await;
        let write = async || {
            for name in ["a", "c", "d", "g"] {
                bench.put(name, "2").await;
            }
            let gone = bench.router.delete(key("f"), None, None, deadline());
            gone.expect("there is room").await.expect("deleted");
        };
        write().await;
        let query = Asked::all().query().within(snapshot.id);
        assert_eq!(bench.read(query.clone(), write).await, pairs(&names, "1"), "{shards} shards");
        assert_eq!(bench.text("g").await.as_deref(), Some("2"));

        bench.router.snapshots().end_snapshot(snapshot.id, Duration::ZERO);
        let over = async { bench.page_in(&query).await.err().map(|error| error.reason()) };
        let mut seen = over.await;
        while seen.is_none() {
            tokio::time::sleep(Duration::from_millis(1)).await;
            seen = bench.page_in(&query).await.err().map(|error| error.reason());
        }
        assert_eq!(seen, Some(Reason::SnapshotGone));
    }
}

/// The primary shard has committed a transaction that the participant has not applied yet.
#[tokio::test]
async fn snapshot_includes_committed_write_intents() {
    let bench = Bench::new(SHARDS);
    let [changed, removed, added] =
        ["changed", "removed", "added"].map(|name| bench.key_in(1, name));
    for key in [&changed, &removed] {
        bench.put(key.as_str(), "1").await;
    }
    let home = bench.key_in(0, "home");
    let put = |key: &Key| Operation::Put { key: key.clone(), value: json("2"), ttl: None };
    let operations = vec![put(&changed), Operation::Delete { key: removed.clone() }, put(&added)];
    let part = Txn { operations, ..Txn::default() };
    let (id, not_after) = (TxnId(7), Timestamp::from_millis(NOON.as_millis() + 9_000));
    let prepare = Prepare { id, age: 1, home: ShardId(0), not_after, part };
    let prepared = bench.step(1, TxnStep::Prepare(prepare)).await;
    let TxnStepResult::Prepared { vote, lists: [foreseen, _], .. } = prepared else {
        panic!("no other transaction holds the locks")
    };

    let of = |names: &[(&Key, &str)]| {
        let mut pairs: Vec<_> =
            names.iter().map(|(key, text)| (key.as_str().to_owned(), (*text).to_owned())).collect();
        pairs.sort();
        pairs
    };
    let before = bench.snapshot().await;
    let foreseen = foreseen.into_iter().map(Some).chain([None]).collect();
    let rest = ParticipantResults { lists: [foreseen, vec![]], ..ParticipantResults::default() };
    let value = json("0");
    let operations = vec![Operation::Put { key: home.clone(), value, ttl: None }];
    let part = Txn { operations, ..Txn::default() };
    let (fingerprint, votes) = ([0; 16], vec![(ShardId(1), vote)]);
    let commit = Commit { id, age: 1, not_after, fingerprint, votes, part, rest };
    let answer = bench.step(0, TxnStep::Commit(commit)).await;
    assert!(matches!(answer, TxnStepResult::Answered { committed: true, .. }), "{answer:?}");
    let after = bench.snapshot().await;
    let decided = Some(CommitDecision { succeeded: true, vote, positions: Vec::new() });
    bench.step(1, TxnStep::Finish { id, decided }).await;

    let read = async |snapshot: &Snapshot, reverse| {
        let asked = Asked { reverse, ..Asked::all() };
        bench.read(asked.query().within(snapshot.id), async || {}).await
    };
    assert_eq!(read(&before, false).await, of(&[(&changed, "1"), (&removed, "1")]));
    let expected = of(&[(&changed, "2"), (&added, "2"), (&home, "0")]);
    assert_eq!(read(&after, false).await, expected);
    assert_eq!(read(&after, true).await, expected.into_iter().rev().collect::<Vec<_>>());
}

#[tokio::test]
async fn many_keys_are_written_and_read_atomically() {
    let bench = Bench::new(SHARDS);
    let names: Vec<_> = (0..20).map(|number| format!("k{number:02}")).collect();
    let entries = |value: &str| names.iter().map(|name| (key(name), json(value))).collect();
    let stored = bench.router.put_all(entries("1"), None, RequestId::new("r"), deadline());
    assert_eq!(stored.expect("there is room").await.expect("stored"), 20);
    let mut turned: Vec<_> = entries("1");
    turned.reverse();
    let again = bench.router.put_all(turned, None, RequestId::new("r"), deadline());
    assert_eq!(again.expect("there is room").await.expect("a retry in another order"), 20);
    let other = bench.router.put_all(entries("2"), None, RequestId::new("r"), deadline());
    assert_eq!(other.map(drop).expect_err("reused").reason(), Reason::InvalidRequestId);

    let keys =
        || [&names[3], &names[1], &names[3]].map(|name| key(name)).into_iter().chain([key("no")]);
    let found = bench
        .router
        .snapshots()
        .read_keys_atomically(keys().collect(), 1 << 20, deadline())
        .await
        .expect("reads");
    let found: Vec<_> = found.iter().map(|item| item.key.as_str()).collect();
    assert_eq!(found, ["k03", "k01", "k03"], "in the order of the request");
    let error = bench
        .router
        .snapshots()
        .read_keys_atomically(keys().collect(), 5, deadline())
        .await
        .expect_err("too much");
    assert_eq!(error.reason(), Reason::LimitExceeded);
    let reverse = Query::new("", "", "", Direction::Reverse, true).expect("all keys");
    assert_eq!(reverse.snapshot(), None);
}
