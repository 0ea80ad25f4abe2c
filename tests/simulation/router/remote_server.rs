//! Tests of the remote read server: it respects its time and memory limits, and rejects requests
//! that it cannot decode.

use bytes::Bytes;
use kvstore_core::cluster::NodeName;
use kvstore_db::router::remote::{
    KeyBatch, ReadRequest, ReadResponse, ReadResult, RemoteRead, decode_response,
};
use kvstore_net::peers::RequestHandler as _;

use super::*;

const MEBIBYTE: usize = 1 << 20;

/// Number of maximum-size responses that fit in the memory budget.
const LARGEST_AT_A_TIME: usize = 8;

fn ask(
    answerer: &RemoteReadServer,
    request: &ReadRequest,
    freshness: Freshness,
    left: Duration,
) -> impl Future<Output = Result<ReadResponse>> + Send + use<> {
    let question = RemoteRead { request, shards: vec![ShardId(0)], freshness, left }.encode();
    let answer = answerer.answer(&NodeName("n2".to_owned()), question);
    async move { decode_response(&answer.await).expect("an answer") }
}

fn wanted(keys: Vec<Key>, bytes_max: usize) -> ReadRequest {
    let positions = vec![(ShardId(0), (0..keys.len()).collect())];
    ReadRequest::Documents(KeyBatch { keys, positions, bytes_max })
}

/// True if `elapsed` equals `expected` within timer resolution.
fn is_about(elapsed: Duration, expected: Duration) -> bool {
    (expected..=expected + Duration::from_millis(2)).contains(&elapsed)
}

#[tokio::test]
async fn request_of_an_unknown_version_is_not_served() {
    let bench = Bench::new(1);
    let answerer = RemoteReadServer::new(bench.router.clone());
    for question in [&[][..], &[2, 1, 0], &[1, 9, 0], b"what is this"] {
        let from = NodeName("n2".to_owned());
        let answer = answerer.answer(&from, Bytes::copy_from_slice(question)).await;
        let error = decode_response(&answer).expect("an answer").expect_err("it makes no sense");
        // Retryable, because another node may run a release that understands the request.
        assert_eq!(error.reason(), Reason::NotServing, "{error}");
    }
}

#[tokio::test]
async fn an_answer_larger_than_a_message_names_the_limit() {
    let bench = Bench::new(1);
    let keys: Vec<_> = (0..34).map(|number| key(&format!("k/{number}"))).collect();
    for key in &keys {
        let value = Value::Raw(vec![7; MEBIBYTE].into());
        let put = Put { key: key.clone(), value, ..put("x", "1") };
        bench.router.put(put, deadline()).expect("there is room").await.expect("stored");
    }
    let answerer = RemoteReadServer::new(bench.router.clone());
    let answer = async |count: usize, bytes_max| {
        let request = wanted(keys[..count].to_vec(), bytes_max);
        ask(&answerer, &request, Freshness::Stale, Duration::from_secs(30)).await
    };
    let ReadResult::Documents(documents) = answer(31, usize::MAX).await.expect("it fits").result
    else {
        panic!("documents were asked for");
    };
    assert_eq!(documents.len(), 31);
    let error = answer(34, usize::MAX).await.expect_err("it does not fit");
    assert_eq!(error.reason(), Reason::LimitExceeded);
    assert!(error.message().contains("size limit for messages between nodes"), "{error}");
    let error = answer(3, 2 * MEBIBYTE).await.expect_err("the caller allows less");
    assert_eq!(error.reason(), Reason::LimitExceeded);
    assert!(error.message().contains("kvstore.limits.page-size"), "{error}");
}

/// A request waits for memory until its deadline. Smaller requests still succeed.
#[tokio::test]
async fn responses_are_limited_by_the_memory_budget() {
    let bench = Bench::without_leader();
    let answerer = RemoteReadServer::new(bench.router.clone());
    let keys: Vec<_> = (0..1_000).map(|number| key(&format!("k/{number}"))).collect();
    let large = wanted(keys, usize::MAX);
    let hour = Duration::from_hours(1);
    let waiting: Vec<_> = (0..LARGEST_AT_A_TIME)
        .map(|_| tokio::spawn(ask(&answerer, &large, Freshness::Linearizable, hour)))
        .collect();
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    tokio::time::pause();
    let begun = Instant::now();
    let left = Duration::from_secs(2);
    let error = ask(&answerer, &large, Freshness::Stale, left).await.expect_err("there is no room");
    assert_eq!(error.reason(), Reason::Overloaded, "{error}");
    assert!(is_about(begun.elapsed(), left), "it waits for as long as it may");
    tokio::time::resume();
    let small = wanted(vec![key("k")], 10);
    ask(&answerer, &small, Freshness::Stale, left).await.expect("this one fits");
    for answer in waiting {
        answer.abort();
        assert!(answer.await.is_err(), "it still waits");
    }
    ask(&answerer, &large, Freshness::Stale, left).await.expect("there is room again");
}

/// A node works on a request until the requester's timeout, and for at most a minute.
#[tokio::test]
async fn request_ends_at_its_timeout_or_after_a_minute() {
    let bench = Bench::without_leader();
    let answerer = RemoteReadServer::new(bench.router.clone());
    let request = wanted(vec![key("k")], 10);
    for (left, takes) in [(3, 3), (3_600, 60)]
        .map(|(left, takes)| (Duration::from_secs(left), Duration::from_secs(takes)))
    {
        tokio::time::pause();
        let begun = Instant::now();
        let answer = ask(&answerer, &request, Freshness::Linearizable, left).await;
        assert_eq!(answer.expect_err("there is no leader").reason(), Reason::NoQuorum);
        assert!(is_about(begun.elapsed(), takes), "{:?}", begun.elapsed());
        tokio::time::resume();
    }
}
