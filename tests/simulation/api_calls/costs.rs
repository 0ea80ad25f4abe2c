//! Tests that small requests hold no more memory and time than the node has granted them.

use std::convert::Infallible;

use bytes::Bytes;
use futures::{FutureExt as _, stream};
use kvstore_api::call::Call;
use kvstore_api::memory::CallMemory;
use kvstore_api::middleware::admission::{AdmissionLayer, InFlight};
use kvstore_db::budget::{Budget, ClientId, Share};
use kvstore_net::proto::v1::{
    Condition, FieldTest, PollRequest, TxnRequest, WatchRequest, condition, field_test,
};
use tokio::time::{Instant, resume, sleep};
use tower::Layer as _;

use super::watch::idle_node;
use super::*;

const MIB: usize = 1 << 20;

fn call_within(budget: &Arc<Budget>) -> Call {
    let memory = CallMemory::new(&budget.account(&ClientId::IN_PROCESS), 0, Share::Half);
    Call::within(Caller::OPEN, None, &RequestLimits::default()).charged_to(memory.expect("fits"))
}

fn not_empty(pointer: String) -> FieldTest {
    FieldTest { pointer, test: Some(field_test::Test::NotEqual("[]".to_owned())) }
}

async fn put_large(bench: &Bench) {
    let content = Some(put_request::Content::Value(format!("[{:?}]", "x".repeat(MIB / 2))));
    bench.kv().put(PutRequest { content, ..put("k") }).await.expect("stored");
}

#[tokio::test]
async fn filtered_watches_copy_a_change_only_within_the_budget() {
    let (bench, _) = idle_node().await;
    resume();
    let budget = Budget::new("memory", "bytes", 8 * MIB);
    let mut watches = Vec::new();
    for _ in 0..40 {
        let request = WatchRequest { filter: vec![not_empty(String::new())], ..Default::default() };
        let watch = bench.api.watch(request, call_within(&budget)).await;
        let mut watch = watch.expect("it starts").boxed();
        watch.next().await.expect("a message").expect("a token");
        watches.push(watch);
    }
    let idle = budget.used();

    // Once one watcher has the change, all others can read it without waiting.
    put_large(&bench).await;
    let (first, others) = watches.split_first_mut().expect("a watch");
    while first.next().await.expect("a message").expect("no error").events.is_empty() {}
    let mut waiting: Vec<_> = others.iter_mut().collect();
    waiting.retain_mut(|watch| watch.next().now_or_never().is_none());

    let read = usize::try_from(bench.api.metrics().held.watch_events.get()).expect("few events");
    let copies = read - (40 - waiting.len());
    assert!(copies * MIB / 2 <= budget.used(), "{copies} copies, {} bytes", budget.used());
    assert!(budget.used() <= 8 * MIB);

    let rest = waiting.into_iter().map(futures::StreamExt::next);
    for message in futures::future::join_all(rest).await {
        assert_eq!(message.expect("a message").expect("no error").events.len(), 1);
    }
    assert_eq!(budget.used(), idle);
}

#[tokio::test]
async fn watch_survives_a_long_wait_for_memory() {
    let (bench, _) = idle_node().await;
    let budget = Budget::new("memory", "bytes", 8 * MIB);
    let watch = bench.api.watch(WatchRequest::default(), call_within(&budget)).await;
    let mut watch = watch.expect("it starts").boxed();

    let others = budget.account(&ClientId::IN_PROCESS).force(8 * MIB);
    assert!(tokio::time::timeout(Duration::from_mins(1), watch.next()).await.is_err());
    drop(others);
    watch.next().await.expect("a message").expect("a token");
}

#[tokio::test]
async fn poll_response_is_charged_until_the_transport_takes_it() {
    let (bench, token) = idle_node().await;
    resume();
    put_large(&bench).await;

    let budget = Budget::new("memory", "bytes", 8 * MIB);
    let call = call_within(&budget);
    let response = bench.api.poll(PollRequest { token, ..Default::default() }, call.clone()).await;
    assert_eq!(budget.used(), response.expect("a change").encoded_len());
    drop(call.memory.take_response());
    assert_eq!(budget.used(), 0);
}

#[tokio::test]
async fn parsed_pointers_of_a_transaction_are_charged() {
    let bench = Bench::new(FakeCluster::new(SHARDS));
    let test = Some(condition::Test::Field(not_empty("/".repeat(128))));
    let conditions = vec![Condition { key: "k".to_owned(), test }; 500];
    let request = TxnRequest { conditions, ..Default::default() };

    let budget = Budget::new("memory", "bytes", MIB);
    let _other = budget.account(&ClientId::User("ada".into())).force(MIB / 2);
    let error = bench.api.txn(request, call_within(&budget)).await.expect_err("it needs 2 MB");
    assert_eq!(error.reason(), Reason::Overloaded);
}

/// Each poll would wait for 30 s, so it ends at its deadline whether its body arrives or not.
#[tokio::test]
async fn upload_counts_against_the_timeout_of_the_client() {
    let (bench, token) = idle_node().await;
    let mut message = Vec::new();
    let poll = PollRequest { token: token.clone(), ..Default::default() };
    kvstore_api::grpc::encoded::append_message(&mut message, &poll);
    let target = format!("{}?token={token}", kvstore_api::rest::paths::POLL);

    for (upload_seconds, is_grpc) in [(2, true), (2, false), (60, true), (60, false)] {
        let (request, data, router) = if is_grpc {
            let request = Request::post("/kvstore.v1.KvService/Poll");
            let router = bench.grpc.clone().into_axum_router();
            (request.header("content-type", "application/grpc"), message.clone(), router)
        } else {
            (Request::get(&target), b"{}".to_vec(), bench.http.clone())
        };
        let upload = sleep(Duration::from_secs(upload_seconds));
        let body = stream::once(upload.map(|()| Ok::<_, Infallible>(Bytes::from(data))));
        let request = request.header("grpc-timeout", "3500m").body(Body::from_stream(body));

        let service = tower::service_fn(move |request: Request<tonic::body::Body>| {
            router.clone().oneshot(request).map(|it| it.map(|it| it.map(tonic::body::Body::new)))
        });
        let admission = AdmissionLayer(InFlight::new(9, 8 * MIB, CancellationToken::new()));
        let started = Instant::now();
        let Ok(response) = admission.layer(service).oneshot(request.expect("a request")).await;

        assert_eq!(started.elapsed().as_secs(), 3, "{upload_seconds} s: {response:?}");
        let is_late = response.status() == StatusCode::GATEWAY_TIMEOUT
            || response.headers().get("grpc-status").is_some_and(|code| code == "4");
        assert_eq!(is_late, upload_seconds == 60, "{response:?}");
    }
}
