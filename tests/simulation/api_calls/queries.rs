//! Tests pointers, filters, projections, delimiters and counts through the gRPC API.

use futures::TryStreamExt as _;
use kvstore_core::access::{Permission, allow};
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::shard::ChangeLogLimits;
use kvstore_net::proto::v1::{
    BatchGetRequest, Consistency, CountRequest, Event, EventKind, FieldTest, GrantLeaseRequest,
    Item, PollRequest, RangeRequest, ScanRequest, WatchRequest, field_test, get_response, item,
};

use super::*;

async fn store(bench: &Bench, key: &str, text: &str) {
    let content = Some(put_request::Content::Value(text.to_owned()));
    bench.kv().put(PutRequest { content, ..put(key) }).await.expect("stored");
}

async fn users() -> Bench {
    let bench = Bench::new(FakeCluster::new(SHARDS));
    let router = bench.api.router(allow(&Caller::OPEN, Permission::Known).expect("allowed"));
    let limits = ChangeLogLimits { time: Duration::from_mins(10), bytes: 1 << 20 };
    for shard in router.shards() {
        shard.keep_history(limits, async { None }).await.expect("the change log starts");
    }
    for (key, age) in [("u/a", 30), ("u/b", 9), ("u/c/1", 9), ("u/c/2", 9), ("u/d", 18)] {
        store(&bench, key, &format!(r#"{{"x": 1.50, "age": {age}}}"#)).await;
    }
    bench
}

fn adults() -> Vec<FieldTest> {
    let test = Some(field_test::Test::GreaterOrEqual("18".to_owned()));
    vec![FieldTest { pointer: "/age".to_owned(), test }]
}

fn age() -> Vec<String> {
    vec!["/age".to_owned()]
}

fn line(item: &Item) -> String {
    match &item.content {
        Some(item::Content::Value(text)) => format!("{} {text}", item.key),
        _ => item.key.clone(),
    }
}

fn lines(events: &[Event]) -> Vec<String> {
    let describe =
        |it: &Event| format!("{:?} {}", it.kind(), line(it.item.as_ref().expect("an item")));
    events.iter().map(describe).collect()
}

#[tokio::test]
async fn get_returns_the_part_at_a_pointer() {
    let bench = users().await;
    let get = async |pointer: &str| {
        let (key, pointer) = ("u/a".to_owned(), Some(pointer.to_owned()));
        let response = bench.kv().get(GetRequest { key, pointer, consistency: 0 }).await;
        response.map(|it| it.into_inner().content).map_err(|status| status.code())
    };
    assert_eq!(get("/x").await, Ok(Some(get_response::Content::Value("1.50".to_owned()))));
    assert_eq!(get("/y").await, Err(Code::NotFound));
    assert_eq!(get("x").await, Err(Code::InvalidArgument));
}

#[tokio::test]
async fn page_tokens_belong_to_their_selection() {
    let bench = users().await;
    let (prefix, delimiter) = (Some("u/".to_owned()), "/".to_owned());
    let mut request = RangeRequest {
        prefix,
        delimiter,
        filter: adults(),
        fields: age(),
        limit: Some(2),
        ..RangeRequest::default()
    };
    let page = bench.kv().range(request.clone()).await.expect("a page").into_inner();
    assert_eq!(line(&page.items[0]), r#"u/a {"/age":30}"#);
    assert_eq!(page.prefixes, ["u/c/"]);
    request.page_token = page.next_page_token;
    for other in [
        RangeRequest { filter: Vec::new(), ..request.clone() },
        RangeRequest { fields: Vec::new(), ..request.clone() },
        RangeRequest { delimiter: String::new(), ..request.clone() },
    ] {
        let status = bench.kv().range(other).await.expect_err("another query");
        assert!(status.message().contains("page_token"), "{status}");
    }
    let page = bench.kv().range(request).await.expect("a page").into_inner();
    assert_eq!(line(&page.items[0]), r#"u/d {"/age":18}"#);
    assert!(page.prefixes.is_empty() && page.next_page_token.is_empty());
}

#[tokio::test]
async fn invalid_fields_are_rejected() {
    let bench = users().await;
    let many = |count: usize, width: usize| (0..count).map(|it| format!("/{it:width$}")).collect();
    for (fields, keys_only, expected) in [
        (age(), true, "mutually exclusive"),
        (vec!["/a/b".to_owned(), "/a".to_owned()], false, "overlap"),
        (many(33, 1), false, "at most 32"),
        (many(32, 600), false, "at most 16384"),
    ] {
        let request = RangeRequest { fields, keys_only, ..RangeRequest::default() };
        let status = bench.kv().range(request).await.expect_err(expected);
        assert!(status.message().contains(expected), "{status}");
    }
}

#[tokio::test]
async fn scan_and_count_continue_after_empty_pages() {
    let bench = users().await;
    for key in ["a", "b", "c", "d", "e"] {
        store(&bench, key, &format!("{:?}", "x".repeat(600_000))).await;
    }
    // With this many tests, two large documents exhaust the budget of a page.
    let filter = vec![adults().remove(0); 32];
    let request = RangeRequest { filter: filter.clone(), ..RangeRequest::default() };
    let page = bench.kv().range(request).await.expect("a page").into_inner();
    assert!(page.items.is_empty() && !page.next_page_token.is_empty());
    for consistency in [Consistency::Stale, Consistency::Snapshot].map(i32::from) {
        let request = ScanRequest { filter: filter.clone(), consistency, ..ScanRequest::default() };
        let items = bench.kv().scan(request).await.expect("it starts").into_inner();
        let keys: Vec<_> = items.map_ok(|item| item.key).try_collect().await.expect("it ends");
        assert_eq!(keys, ["u/a", "u/d"]);
        for (filter, expected) in [(filter.clone(), 2), (Vec::new(), 10)] {
            let mut request = CountRequest { filter, consistency, ..CountRequest::default() };
            let mut count = 0;
            loop {
                let page = bench.kv().count(request.clone()).await.expect("a page").into_inner();
                (count, request.page_token) = (count + page.count, page.next_page_token);
                if request.page_token.is_empty() {
                    break;
                }
            }
            assert_eq!(count, expected);
        }
    }
}

#[test]
fn default_count_of_several_calls_reads_one_state() {
    let count = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("a runtime").block_on(async {
            let bench = users().await;
            let padding = format!("{:?}", "x".repeat(600_000));
            for number in 0..60 {
                store(&bench, &format!("pad/{number}"), &padding).await;
            }

            // With this many tests, two large documents exhaust the budget of a page.
            let filter = vec![adults().remove(0); 32];
            let mut request = CountRequest { filter, ..CountRequest::default() };
            let mut count = 0;
            loop {
                let page = bench.kv().count(request.clone()).await.expect("a page").into_inner();
                (count, request.page_token) = (count + page.count, page.next_page_token);
                if request.page_token.is_empty() {
                    return count;
                }
                store(&bench, "u/late", r#"{"age":50}"#).await;
            }
        })
    };

    assert_eq!(count(), 2);
    assert_eq!(injected_bugs::with(Bug::JobWithoutSnapshot, count), 3);
}

#[tokio::test]
async fn watches_of_the_same_keys_apply_their_own_filters() {
    let bench = users().await;
    let consistency = Consistency::Snapshot.into();
    let request = RangeRequest { filter: adults(), consistency, ..RangeRequest::default() };
    let page = bench.kv().range(request).await.expect("a page").into_inner();
    let token = page.watch_token.expect("the shards have change logs");
    store(&bench, "u/a", r#"{"age":1}"#).await;
    let first_events = async |request: WatchRequest| {
        let mut stream = bench.kv().watch(request).await.expect("it starts").into_inner();
        lines(&stream.message().await.expect("no error").expect("a message").events)
    };
    let plain = WatchRequest { token: token.clone(), ..WatchRequest::default() };
    assert_eq!(first_events(plain.clone()).await, [r#"Put u/a {"age":1}"#]);
    let projected = WatchRequest { fields: age(), ..plain };
    assert_eq!(first_events(projected.clone()).await, [r#"Put u/a {"/age":1}"#]);
    let filtered = WatchRequest { filter: adults(), ..projected };
    assert_eq!(first_events(filtered.clone()).await, ["Unmatched u/a"]);
    let state = WatchRequest { token: String::new(), state: true, ..filtered };
    assert_eq!(first_events(state).await, [r#"Put u/d {"/age":18}"#]);
    let poll = PollRequest { token, filter: adults(), keys_only: true, ..PollRequest::default() };
    let events = bench.kv().poll(poll).await.expect("a change").into_inner().events;
    assert_eq!(events[0].kind(), EventKind::Unmatched);
}

#[tokio::test]
async fn reads_report_the_lease() {
    let bench = users().await;
    let mut kv = bench.kv();
    let token = kv.poll(PollRequest::default()).await.expect("a token").into_inner().token;
    let granted = kv.grant_lease(GrantLeaseRequest { ttl: 600, request_id: None }).await;
    let lease = Some(granted.expect("a lease").into_inner().id);
    kv.put(PutRequest { lease, ..put("a") }).await.expect("stored");
    let get = GetRequest { key: "a".to_owned(), ..GetRequest::default() };
    assert_eq!(kv.get(get).await.expect("found").into_inner().lease, lease);
    for consistency in [Consistency::Linearizable, Consistency::Snapshot].map(i32::from) {
        let keys = ["a", "u/a", "u/b", "u/d"].map(str::to_owned).into();
        let found = kv.batch_get(BatchGetRequest { keys, consistency }).await.expect("found");
        assert_eq!(found.into_inner().items[0].lease, lease);
        for fields in [Vec::new(), age()] {
            let scan = ScanRequest { consistency, fields, ..ScanRequest::default() };
            let mut items = kv.scan(scan).await.expect("it starts").into_inner();
            assert_eq!(items.message().await.expect("no error").expect("an item").lease, lease);
        }
    }
    let polled = kv.poll(PollRequest { token, ..PollRequest::default() }).await.expect("a change");
    assert_eq!(polled.into_inner().events.remove(0).item.expect("an item").lease, lease);
}
