//! Tests of single-key and batch operations: shard routing, and the errors when some shards fail.

use std::task::Poll;

use super::*;

#[derive(serde::Deserialize)]
struct Vector {
    key: String,
    xxh64: String,
    shards: std::collections::BTreeMap<String, u32>,
}

/// Checks the key-to-shard mapping against the test vectors in `tests/data/shard_of.json`. Client
/// libraries and other tools are tested against the same vectors.
#[test]
fn shard_of_gives_the_published_vectors() {
    let vectors: Vec<Vector> =
        serde_json::from_str(include_str!("../../data/shard_of.json")).expect("JSON");
    assert!(vectors.len() > 20);
    for Vector { key, xxh64, shards } in vectors {
        let hash = xxhash_rust::xxh64::xxh64(key.as_bytes(), 0);
        assert_eq!(format!("{hash:016x}"), xxh64, "{key:?}");
        for (count, shard) in shards {
            let count = count.parse().expect("a number");
            assert_eq!(shard_of(key.as_bytes(), count), ShardId(shard), "{key:?} of {count}");
        }
    }
}

#[test]
fn shards_get_equal_parts_of_many_keys() {
    for count in [1, 2, 3, 16, 100] {
        let mut keys = vec![0u32; count as usize];
        for number in 0..100 * count {
            keys[shard_of(format!("user/{number}").as_bytes(), count).0 as usize] += 1;
        }
        assert!(keys.iter().all(|&keys| (50..=150).contains(&keys)), "{count}: {keys:?}");
    }
}

#[test]
#[should_panic(expected = "in order of id")]
fn shards_out_of_id_order_panic() {
    let shards = Bench::new(2).router.shards().iter().rev().cloned().collect();
    Router::new(shards);
}

#[tokio::test]
async fn key_lives_in_its_shard_and_only_there() {
    let bench = Bench::new(5);
    for number in 0..100 {
        let name = format!("k/{number}");
        bench.put(&name, &number.to_string()).await;
        assert_eq!(bench.text(&name).await, Some(number.to_string()));
    }
    let mut found = 0;
    for shard in bench.router.shards() {
        let reader = shard.reader(&shard.read_handle(Freshness::Stale).expect("it is here"));
        let mut scan = reader.scan(KeyRange::ALL, engine::Direction::Forward).expect("scans");
        while let Some(document) = scan.next().expect("reads") {
            assert_eq!(shard_of(document.key, 5), shard.id());
            found += 1;
        }
    }
    assert_eq!(found, 100);
    let figures = bench.router.figures().await.expect("is open");
    assert_eq!(figures.iter().map(|figures| figures.keys).sum::<u64>(), 100);
    assert_eq!(figures.iter().map(|figures| figures.writes).sum::<u64>(), 100);
    assert!(figures.iter().enumerate().all(|(id, figures)| figures.shard.0 as usize == id));
}

#[tokio::test]
async fn version_mismatch_reports_expected_and_actual_versions() {
    let bench = Bench::new(3);
    let version = bench.put("k", "1").await;
    let put_if = |version| Put { if_version: Some(version), ..put("k", "2") };
    let refuse = async |put| bench.try_put(put).await.expect_err("refused");
    let error = refuse(put_if(Version(9))).await;
    assert_eq!(error.reason(), Reason::VersionMismatch);
    assert_eq!(error.metadata(), [("expected", "9".to_owned()), ("actual", version.to_string())]);
    let error = refuse(put_if(Version::ABSENT)).await;
    assert!(error.message().contains("exists"), "{error}");
    let delete = |name, version, id: Option<&str>| {
        let id = id.map(|id| RequestId::new(id).expect("an id"));
        bench.router.delete(key(name), version, id, deadline()).expect("room")
    };
    let error = delete("none", Some(Version(4)), None).await.expect_err("refused");
    assert!(error.message().contains("does not exist"), "{error}");
    assert!(delete("k", Some(version), Some("id")).await.expect("it holds"));
    assert!(delete("k", Some(version), Some("id")).await.expect("a retry"));
    assert!(!delete("k", None, None).await.expect("no error"));
    let request_id = RequestId::new("id");
    let error = refuse(Put { request_id, ..put("k", "2") }).await;
    assert_eq!(error.reason(), Reason::InvalidRequestId);
    assert_eq!(bench.text("k").await, None);
}

/// Writes 20 keys with one request id. Returns how many were stored.
async fn stored_with_one_id(bench: &Bench, prefix: &str) -> usize {
    let mut stored = 0;
    for number in 0..20 {
        let name = format!("{prefix}/{number}");
        let put = Put { request_id: RequestId::new("r"), ..put(&name, "1") };
        match bench.try_put(put).await {
            Ok(_) => {
                stored += 1;
                assert_eq!(bench.text(&name).await.as_deref(), Some("1"), "{name}");
            }
            Err(error) => {
                assert_eq!(error.reason(), Reason::InvalidRequestId);
                let message = "the request id \"r\" was used for a different write in the last 10 minutes; use a unique id for each write";
                assert_eq!(error.message(), message);
                assert_eq!(bench.text(&name).await, None, "{name}");
            }
        }
    }
    stored
}

#[tokio::test]
async fn one_id_for_many_keys_stores_the_first() {
    let bench = Bench::new(4);
    assert_eq!(stored_with_one_id(&bench, "k").await, 1);
    assert_eq!(bench.text("k/0").await.as_deref(), Some("1"));
}

#[tokio::test]
async fn one_id_after_a_restart_loses_no_acknowledged_write() {
    let mut bench = Bench::new(4);
    assert_eq!(stored_with_one_id(&bench, "k").await, 1);
    bench.restart_router();
    assert_eq!(stored_with_one_id(&bench, "l").await, 1);
}

#[tokio::test]
async fn one_id_for_a_put_a_delete_and_a_batch_is_refused() {
    let bench = Bench::new(4);
    let [here, there] = [0, 1].map(|shard| bench.key_in(shard, "k"));
    let id = || RequestId::new("r");
    let first = bench.router.batch_put(vec![(here, json("1"))], None, id(), deadline());
    assert_eq!(first.expect("room").await.expect("stored"), 1);
    let put = Put { request_id: id(), ..put(there.as_str(), "1") };
    let put = bench.try_put(put).await.expect_err("refused");
    let delete = bench.router.delete(there.clone(), None, id(), deadline()).map(drop);
    let batch = bench.router.batch_put(vec![(there, json("1"))], None, id(), deadline()).map(drop);
    let others = [delete, batch].map(|refused| refused.expect_err("refused").reason());
    assert_eq!([put.reason(), others[0], others[1]], [Reason::InvalidRequestId; 3]);
}

#[tokio::test]
async fn batch_with_a_reused_request_id_reports_what_was_stored() {
    let mut bench = Bench::new(4);
    let [here, there] = [0, 1].map(|shard| bench.key_in(shard, "k"));
    let batch_put = async |bench: &Bench, entries| {
        bench.router.batch_put(entries, None, RequestId::new("r"), deadline())?.await
    };
    let entry = |key: &Key, value| (key.clone(), json(value));
    assert_eq!(batch_put(&bench, vec![entry(&here, "1")]).await.expect("stored"), 1);
    let error = batch_put(&bench, vec![entry(&here, "2")]).await.expect_err("refused");
    assert_eq!((error.reason(), error.metadata().len()), (Reason::InvalidRequestId, 0));

    let both = vec![entry(&here, "2"), entry(&there, "2")];
    bench.restart_router();
    let error = batch_put(&bench, both).await.expect_err("refused in part");
    assert_eq!(error.reason(), Reason::InvalidRequestId);
    assert!(error.message().contains("1 keys are stored"), "{error}");
    let named = serde_json::to_string(&[here.as_str()]).expect("JSON");
    let facts = [("not_applied", "1".to_owned()), ("not_applied_keys", named)];
    assert_eq!(error.metadata(), facts);
    let texts = [bench.text(here.as_str()).await, bench.text(there.as_str()).await];
    assert_eq!(texts.map(Option::unwrap_or_default), ["1", "2"]);
}

#[tokio::test]
async fn batch_over_all_shards_is_read_in_the_order_asked_for() {
    let bench = Bench::new(4);
    let entries: Vec<_> = (0..40).map(|n| (key(&format!("k/{n}")), json(&n.to_string()))).collect();
    assert_eq!(bench.batch_put(entries).await.expect("stored"), 40);
    assert_eq!(bench.batch_put(Vec::new()).await.expect("nothing to do"), 0);
    // A duplicate key keeps its last value, and each occurrence is counted.
    let twice = vec![(key("k/0"), json("a")), (key("k/0"), json("b"))];
    assert_eq!(bench.batch_put(twice).await.expect("stored"), 2);
    assert_eq!(bench.text("k/0").await.as_deref(), Some("b"));

    let names = ["k/7", "none", "k/3", "k/39", "k/7", "k/1"];
    let keys = names.map(key).to_vec();
    let items = bench.router.read_keys(keys, 1_000, Freshness::Linearizable, deadline()).await;
    let items = items.expect("reads");
    let found: Vec<_> =
        items.iter().map(|item| text(item.value.as_ref().expect("a value"))).collect();
    assert_eq!(found, ["7", "3", "39", "7", "1"]);
    let keys: Vec<_> = items.iter().map(|item| item.key.as_str()).collect();
    assert_eq!(keys, ["k/7", "k/3", "k/39", "k/7", "k/1"]);
}

#[tokio::test]
async fn batch_retry_is_idempotent() {
    let bench = Bench::new(4);
    let entries = || -> Vec<_> { (0..20).map(|n| (key(&format!("k/{n}")), json("1"))).collect() };
    let batch = || {
        let id = RequestId::new("id");
        bench.router.batch_put(entries(), None, id, deadline()).expect("room")
    };
    assert_eq!(batch().await.expect("stored"), 20);
    bench.put("k/5", "2").await;
    assert_eq!(batch().await.expect("a retry"), 20);
    assert_eq!(bench.text("k/5").await.as_deref(), Some("2"));
}

#[tokio::test]
async fn oversized_response_is_rejected_with_the_limit_name() {
    let bench = Bench::new(3);
    let entries: Vec<_> = (0..9).map(|n| (key(&format!("k/{n}")), json("1234567"))).collect();
    bench.batch_put(entries.clone()).await.expect("stored");
    let keys: Vec<_> = entries.into_iter().map(|(key, _)| key).collect();
    // The result has nine items, each with a 3-byte key and a 7-byte value.
    let read = |max| bench.router.read_keys(keys.clone(), max, Freshness::Stale, deadline());
    assert_eq!(read(90).await.expect("just fits").len(), 9);
    let error = read(89).await.expect_err("does not");
    assert_eq!(error.reason(), Reason::LimitExceeded);
    assert!(
        error.message().contains("89") && error.message().contains("kvstore.limits.page-size"),
        "{error}"
    );
}

/// Returns one batch entry for each of the first `shards` shards.
fn one_each(bench: &Bench, shards: u32) -> Vec<(Key, Value)> {
    (0..shards).map(|shard| (bench.key_in(shard, "b"), json("1"))).collect()
}

async fn stored(bench: &Bench, entries: &[(Key, Value)]) -> Vec<bool> {
    let mut stored = Vec::new();
    for (key, _) in entries {
        let found = bench.router.read_key(key.as_bytes(), Freshness::Stale, deadline()).await;
        stored.push(found.expect("reads").is_some());
    }
    stored
}

#[tokio::test]
async fn batch_that_is_refused_everywhere_is_not_applied() {
    let bench = Bench::new(3);
    bench.disks.iter().for_each(|disk| disk.fill(true));
    let entries = one_each(&bench, 3);
    let error = bench.batch_put(entries.clone()).await.expect_err("refused");
    assert_eq!(error.reason(), Reason::DiskFull);
    assert_eq!(stored(&bench, &entries).await, [false; 3]);
    let one = vec![entries[1].clone()];
    assert_eq!(bench.batch_put(one).await.expect_err("refused").reason(), Reason::DiskFull);
}

#[tokio::test]
async fn batch_that_only_some_shards_store_has_an_unknown_outcome() {
    let bench = Bench::new(3);
    bench.disks[1].fill(true);
    let entries = one_each(&bench, 3);
    let error = bench.batch_put(entries.clone()).await.expect_err("refused by one");
    assert_eq!(error.reason(), Reason::OutcomeUnknown);
    assert!(
        error.message().contains("not all") && error.message().contains("below the minimum of"),
        "{error}"
    );
    assert_eq!(stored(&bench, &entries).await, [true, false, true]);

    // The outcome is also unknown after a disk failure, even in a single-shard batch.
    for entries in [one_each(&bench, 3), one_each(&bench, 1)] {
        let bench = Bench::new(3);
        bench.disks[0].break_disk();
        let error = bench.batch_put(entries).await.expect_err("failed in one");
        assert_eq!(error.reason(), Reason::OutcomeUnknown);
    }
}

/// Starts a write to `shard` and blocks its sync, which also blocks all later writes to the shard.
fn park(bench: &Bench, shard: u32) -> impl Future<Output = Result<Version>> + use<> {
    bench.disks[shard as usize].hold();
    let put = Put { key: bench.key_in(shard, "parked"), ..put("x", "1") };
    let waiting = bench.router.put(put, Instant::now() + Duration::from_hours(1)).expect("room");
    bench.disks[shard as usize].wait_for_sync();
    waiting
}

#[tokio::test]
async fn timed_out_batch_has_an_unknown_outcome_only_if_a_shard_started_it() {
    let bench = Bench::new(2);
    let parked = [park(&bench, 0), park(&bench, 1)];
    let entries = one_each(&bench, 2);
    // Both shards' parts of the batch are still queued. Pause Tokio's clock, so that it jumps to
    // the deadline as soon as all tasks are idle.
    tokio::time::pause();
    let error = bench.batch_put(entries.clone()).await.expect_err("too late");
    tokio::time::resume();
    assert_eq!(error.reason(), Reason::Overloaded);
    assert!(error.message().contains("not applied"), "{error}");

    // One shard stores its part of the batch, while the other shard's part is still queued.
    bench.disks[0].release();
    let batch = bench.router.batch_put(entries.clone(), None, None, deadline()).expect("room");
    let batch = tokio::spawn(batch);
    let patience = deadline();
    while !stored(&bench, &entries).await[0] {
        assert!(Instant::now() < patience, "the first shard stores its part");
        tokio::task::yield_now().await;
    }
    tokio::time::pause();
    let error = batch.await.expect("no panic").expect_err("too late");
    tokio::time::resume();
    assert_eq!(error.reason(), Reason::OutcomeUnknown);
    bench.disks[1].release();
    for parked in parked {
        parked.await.expect("stored");
    }
    bench.put("x", "1").await;
    assert_eq!(stored(&bench, &entries).await, [true, false]);
}

#[tokio::test]
async fn batch_refused_by_one_shard_after_another_took_it_is_unknown() {
    let bench = Bench::new(3);
    let parked = park(&bench, 1);
    let value = Value::Raw(vec![7; 1 << 20].into());
    let large = Put { key: bench.key_in(1, "large"), value, ..put("x", "1") };
    let mut accepted = Vec::new();
    let full = loop {
        match bench.router.put(large.clone(), deadline()) {
            Ok(waiting) => accepted.push(waiting),
            Err(error) => break error,
        }
    };
    assert_eq!(full.reason(), Reason::Overloaded);
    let entries = [(0, json("1")), (1, large.value.clone()), (2, json("1"))];
    let entries = entries.map(|(shard, value)| (bench.key_in(shard, "b"), value)).to_vec();
    let error = bench.batch_put(entries.clone()).await.expect_err("no room in one");
    assert_eq!(error.reason(), Reason::OutcomeUnknown);
    // The router stopped proposing when it reached the shard whose queue is full.
    assert_eq!(stored(&bench, &entries).await, [true, false, false]);
    let named = error.metadata().iter().find(|(name, _)| *name == "not_applied_keys");
    let keys = [&entries[1].0, &entries[2].0].map(Key::as_str);
    assert_eq!(named.map(|(_, list)| list.clone()), serde_json::to_string(&keys).ok());
    // No shard accepted a part, so the batch is rejected immediately and nothing is applied.
    let error = bench.batch_put(entries[1..2].to_vec()).await.expect_err("no room");
    assert_eq!(error.reason(), Reason::Overloaded);
    bench.disks[1].release();
    parked.await.expect("stored");
    for waiting in accepted {
        waiting.await.expect("stored");
    }
}

#[tokio::test]
async fn reads_see_only_what_is_durable_and_wait_for_nothing() {
    let bench = Bench::new(1);
    let name = bench.key_in(0, "k");
    bench.disks[0].hold();
    let writing =
        tokio::spawn(bench.router.put(put(name.as_str(), "1"), deadline()).expect("room"));
    bench.disks[0].wait_for_sync();
    let now = |freshness| bench.router.read_key_now(name.as_bytes(), freshness).expect("reads");
    for freshness in [Freshness::Linearizable, Freshness::Lease, Freshness::Stale] {
        assert_eq!(
            now(freshness),
            Poll::Ready(None),
            "{freshness:?}: the write is not durable yet"
        );
    }
    bench.disks[0].release();
    writing.await.expect("no panic").expect("stored");
    assert!(matches!(now(Freshness::Linearizable), Poll::Ready(Some(_))));
}

#[tokio::test]
async fn after_a_failed_disk_what_was_durable_is_read() {
    let bench = Bench::new(2);
    let (broken, fine) = (bench.key_in(0, "k"), bench.key_in(1, "k"));
    bench.put(broken.as_str(), "durable").await;
    bench.disks[0].break_disk();
    let write = bench.router.put(put(broken.as_str(), "lost"), deadline()).expect("room");
    assert_eq!(write.await.expect_err("failed").reason(), Reason::OutcomeUnknown);
    let later = bench.router.put(put(broken.as_str(), "2"), deadline()).expect("room");
    assert_eq!(later.await.expect_err("refused").reason(), Reason::ReadOnly);
    assert_eq!(bench.text(broken.as_str()).await.as_deref(), Some("durable"));
    bench.put(fine.as_str(), "1").await;
    assert_eq!(bench.text(fine.as_str()).await.as_deref(), Some("1"));
}

#[tokio::test]
async fn keys_report_their_remaining_ttl_and_then_expire() {
    let bench = Bench::new(3);
    let ttl = TtlSeconds::new(5);
    let entries = one_each(&bench, 3);
    bench
        .router
        .batch_put(entries.clone(), ttl, None, deadline())
        .expect("room")
        .await
        .expect("stored");
    let document =
        bench.router.read_key(entries[0].0.as_bytes(), Freshness::Stale, deadline()).await;
    assert_eq!(document.expect("reads").expect("is there").ttl_seconds, Some(5));
    bench.clock.advance(Duration::from_secs(5));
    for shard in bench.router.shards() {
        shard.propose_tick().expect("room").expect("it is time").await.expect("applied");
    }
    assert_eq!(stored(&bench, &entries).await, [false; 3]);
}

#[test]
fn compaction_of_one_shard_or_all_says_how_many() {
    let bench = Bench::new(3);
    assert_eq!(bench.router.compact(None).expect("compacts"), 3);
    assert_eq!(bench.router.compact(Some(ShardId(2))).expect("compacts"), 1);
    let error = bench.router.compact(Some(ShardId(3))).expect_err("there is none");
    assert_eq!(error.reason(), Reason::FailedPrecondition);
    assert!(error.message().contains("shard-3") && error.message().contains("3 shards"), "{error}");
    bench.router.flush().expect("flushes");
}
