//! Watches over gRPC, REST and the command line.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::time::Duration;

use kvstore_net::proto::v1::{
    DeleteRequest, Event, EventKind, PollRequest, WatchRequest, WatchResponse, item,
};
use serde_json::{Value, json};
use tonic::Streaming;

use crate::harness::ChildGuard;
use crate::support::cli::program;
use crate::support::node::{TestNode, WAIT_TIMEOUT, eventually, put, reason};

/// Settings for a very small change log.
const SHORT: [&str; 2] =
    ["kvstore.watch.history-size=1KiB", "kvstore.hash-ring.split-at-start=true"];

fn below(prefix: &str, token: &str) -> WatchRequest {
    let prefixes = vec![prefix.to_owned()];
    WatchRequest { prefixes, token: token.to_owned(), ..WatchRequest::default() }
}

async fn watch(node: &TestNode, request: WatchRequest) -> Streaming<WatchResponse> {
    node.client().await.watch(request).await.expect("it begins").into_inner()
}

async fn next(messages: &mut Streaming<WatchResponse>) -> WatchResponse {
    let message = tokio::time::timeout(WAIT_TIMEOUT, messages.message()).await.expect("in time");
    message.expect("no error").expect("it does not end")
}

fn describe_event(event: Event) -> String {
    let kind = event.kind();
    let item = event.item.expect("there is one");
    match (kind, item.content) {
        (EventKind::Put, Some(item::Content::Value(text))) => format!("{}={text}", item.key),
        (EventKind::Deleted, None) => format!("{} deleted", item.key),
        (EventKind::Expired, None) => format!("{} expired", item.key),
        other => panic!("{other:?}"),
    }
}

/// Reads until `count` events have come. Returns them, and the last token.
async fn events(messages: &mut Streaming<WatchResponse>, count: usize) -> (Vec<String>, String) {
    let (mut events, mut token) = (Vec::new(), String::new());
    while events.len() < count || token.is_empty() {
        let message = next(messages).await;
        assert!(!message.reset, "nothing was lost");
        events.extend(message.events.into_iter().map(describe_event));
        token = message.token;
    }
    (events, token)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_delivers_each_change_and_resumes_after_a_restart() {
    let mut node = TestNode::start().await;
    let mut client = node.client().await;
    let mut messages = watch(&node, below("a/", "")).await;
    let first = next(&mut messages).await;
    assert!(first.events.is_empty() && !first.token.is_empty(), "a token comes at once");
    client.put(put("a/1", "1")).await.expect("stored");
    client.put(put("b/1", "1")).await.expect("stored");
    let delete = DeleteRequest { key: "a/1".to_owned(), ..DeleteRequest::default() };
    client.delete(delete).await.expect("deleted");
    let mut passing = put("a/2", "2");
    passing.ttl = Some(1);
    client.put(passing).await.expect("stored");
    let (all, token) = events(&mut messages, 4).await;
    assert_eq!(all, ["a/1=1", "a/1 deleted", "a/2=2", "a/2 expired"]);

    client.put(put("a/3", "3")).await.expect("stored");
    drop((messages, client));
    node.stop().await;
    node.open().await;
    node.client().await.put(put("a/4", "4")).await.expect("stored");
    let mut messages = watch(&node, below("a/", &token)).await;
    assert_eq!(events(&mut messages, 2).await.0, ["a/3=3", "a/4=4"]);
    let mut again = watch(&node, below("a/", &first.token)).await;
    assert_eq!(events(&mut again, 6).await.0.len(), 6, "a token may be used again");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn state_comes_first_and_then_the_changes() {
    let node = TestNode::with(&SHORT[1..]).await;
    let mut client = node.client().await;
    for number in 0..2_500 {
        client.put(put(format!("a/{number}"), "1")).await.expect("stored");
    }
    let mut messages = watch(&node, WatchRequest { state: true, ..below("a/", "") }).await;
    let (state, _) = events(&mut messages, 2_500).await;
    assert_eq!(state.len(), 2_500);
    client.put(put("a/7", "2")).await.expect("stored");
    assert_eq!(events(&mut messages, 1).await.0, ["a/7=2"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn watcher_is_reset_when_its_token_has_expired() {
    let node = TestNode::with(&SHORT).await;
    let mut client = node.client().await;
    let token = next(&mut watch(&node, below("a/", "")).await).await.token;
    let poll = PollRequest {
        prefixes: vec!["a/".to_owned()],
        token: token.clone(),
        wait: Some(0),
        ..PollRequest::default()
    };
    eventually("old changes go", || {
        let (mut client, poll) = (client.clone(), poll.clone());
        async move {
            for number in 0..100 {
                client.put(put(format!("a/{number}"), "1")).await.expect("stored");
            }
            match client.poll(poll).await {
                Ok(_) => false,
                Err(status) => reason(&status) == "TOKEN_EXPIRED",
            }
        }
    })
    .await;
    let mut messages = watch(&node, below("a/", &token)).await;
    assert!(next(&mut messages).await.reset);
    assert_eq!(events(&mut messages, 100).await.0.len(), 100);
    client.put(put("a/x", "2")).await.expect("stored");
    assert_eq!(events(&mut messages, 1).await.0, ["a/x=2"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_watcher_blocks_no_other_client() {
    let node = TestNode::start().await;
    let mut client = node.client().await;
    let mut slow = watch(&node, below("", "")).await;
    next(&mut slow).await;
    // Write more data than the HTTP/2 buffers can hold.
    let value = format!("\"{}\"", "x".repeat(100_000));
    for number in 0..200 {
        client.put(put(format!("k/{number}"), value.as_str())).await.expect("stored");
    }
    let mut quick = watch(&node, below("q", "")).await;
    next(&mut quick).await;
    client.put(put("q", "1")).await.expect("stored");
    assert_eq!(events(&mut quick, 1).await.0, ["q=1"]);
    assert_eq!(events(&mut slow, 201).await.0.len(), 201, "it gets all in the end");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_and_ranges_that_do_not_fit_are_refused() {
    let node = TestNode::start().await;
    let mut client = node.client().await;
    let token = next(&mut watch(&node, below("a/", "")).await).await.token;
    for (request, expected) in [
        (below("b/", &token), "INVALID_TOKEN"),
        (below("a/", "x"), "INVALID_TOKEN"),
        (WatchRequest { state: true, ..below("a/", &token) }, "INVALID_REQUEST"),
        (
            WatchRequest { start_key: "b".into(), end_key: "a".into(), ..Default::default() },
            "INVALID_RANGE",
        ),
        (WatchRequest { keys: vec![String::new()], ..Default::default() }, "INVALID_KEY"),
    ] {
        let refusal = client.watch(request).await.expect_err("is refused");
        assert_eq!(reason(&refusal), expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn browsers_and_curl_watch_and_poll_over_rest() {
    let node = TestNode::start().await;
    let http = reqwest::Client::new();
    let get = async |path: &str, headers: &[(&'static str, &str)]| {
        let mut request = http.get(node.url(path));
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        request.send().await.expect("an answer")
    };
    let polled: Value = get("/api/v1/poll?prefixes=a/", &[]).await.json().await.expect("JSON");
    let token = polled["token"].as_str().expect("a token").to_owned();
    let mut client = node.client().await;
    client.put(put("a/1", "1")).await.expect("stored");
    let path = format!("/api/v1/poll?prefixes=a/&token={token}&wait=20");
    let polled: Value = get(&path, &[]).await.json().await.expect("JSON");
    assert_eq!(polled["events"][0]["item"]["key"], "a/1", "{polled}");
    assert_eq!(polled["events"][0]["kind"], "EVENT_KIND_PUT");

    let path = "/api/v1/watch?prefixes=a/";
    let events = [("accept", "text/event-stream"), ("last-event-id", &token)];
    for (headers, kind) in
        [(&events[..], "text/event-stream"), (&events[1..], "application/x-ndjson")]
    {
        let mut answer = get(path, headers).await;
        assert_eq!(answer.headers()["content-type"], kind);
        assert_eq!(answer.headers()["x-accel-buffering"], "no");
        let piece = tokio::time::timeout(WAIT_TIMEOUT, answer.chunk()).await;
        let piece = piece.expect("in time").expect("no error").expect("it does not end");
        let text = String::from_utf8(piece.to_vec()).expect("text");
        let line = text.lines().find_map(|line| line.strip_prefix("data: ")).unwrap_or(&text);
        let message: Value = serde_json::from_str(line.trim()).expect("JSON");
        assert_eq!(message["events"][0]["item"]["value"], "1", "{text}");
        let id = format!("id: {}\n", message["token"].as_str().expect("a token"));
        assert_eq!(text.starts_with(&id), headers.len() == 2, "{text}");
    }
}

#[tokio::test]
async fn event_stream_with_initial_state_starts_with_a_reset() {
    let node = TestNode::start().await;
    node.client().await.put(put("a/1", "1")).await.expect("stored");
    let request = reqwest::Client::new().get(node.url("/api/v1/watch?prefixes=a/&state=true"));
    let mut answer = request.header("accept", "text/event-stream").send().await.expect("an answer");
    let mut text = String::new();
    while !text.contains("id: ") {
        let piece = answer.chunk().await.expect("no error").expect("it does not end");
        text.push_str(str::from_utf8(&piece).expect("text"));
    }
    let mut messages = text.lines().filter_map(|line| line.strip_prefix("data: "));
    let mut next = || -> WatchResponse {
        serde_json::from_str(messages.next().expect("a message")).expect("one of the API")
    };
    assert_eq!(next(), WatchResponse { reset: true, ..WatchResponse::default() });
    assert_eq!(next().events.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn command_prints_changes_and_ends_with_its_node() {
    let mut node = TestNode::start().await;
    let mut client = node.client().await;
    client.put(put("a/1", "1")).await.expect("stored");
    let mut command = program();
    command.args(["watch", "--prefix", "a/", "--state", "--timeout", "2s"]);
    command.args(["--endpoint", &node.grpc_url()]).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = ChildGuard::spawn(&mut command);
    let mut lines = BufReader::new(child.stdout.take().expect("it is piped")).lines();
    let mut line = || -> Value {
        loop {
            let line = lines.next().expect("a line").expect("text");
            let line: Value = serde_json::from_str(&line).expect("JSON");
            if line["kind"] != "token" {
                return line;
            }
        }
    };
    assert_eq!(line()["key"], "a/1");
    client.put(put("a/2", "2")).await.expect("stored");
    let change = line();
    assert_eq!((&change["kind"], &change["value"]), (&json!("put"), &json!(2)));
    drop(client);

    // Open watches do not delay the shutdown.
    let address = node.grpc_url().trim_start_matches("http://").parse().expect("an address");
    tokio::time::timeout(WAIT_TIMEOUT, node.stop()).await.expect("it stops");

    // If another test's node took the port, the watch would reconnect to it.
    let reservation = tokio::net::TcpSocket::new_v4().expect("a socket");
    reservation.set_reuseaddr(true).expect("the option exists");
    reservation.bind(address).expect("the port is free");

    let ended = tokio::task::spawn_blocking(move || child.wait());
    let ended = tokio::time::timeout(Duration::from_mins(1), ended).await.expect("it gives up");
    assert!(!ended.expect("no panic").expect("it ends").success());
}

#[tokio::test]
async fn events_of_an_open_node_are_counted() {
    let node = TestNode::start().await;
    let mut client = node.client().await;
    let mut watch = client.watch(below("a/", "")).await.expect("it begins").into_inner();
    client.put(put("a/1", "1")).await.expect("stored");
    while watch.message().await.expect("no error").expect("a message").events.is_empty() {}
    let metrics = reqwest::get(node.url("/actuator/prometheus")).await.expect("it answers");
    assert!(metrics.text().await.expect("text").contains("\nkvstore_watch_events_total 1\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_of_another_cluster_resets_the_watch() {
    let (old, restored) = (TestNode::start().await, TestNode::start().await);
    let token = next(&mut watch(&old, below("a/", "")).await).await.token;
    restored.client().await.put(put("a/1", "1")).await.expect("stored");
    let mut messages = watch(&restored, below("a/", &token)).await;
    assert!(next(&mut messages).await.reset);
    assert_eq!(events(&mut messages, 1).await.0, ["a/1=1"]);
    let poll = PollRequest { prefixes: vec!["a/".to_owned()], token, ..PollRequest::default() };
    let error = restored.client().await.poll(poll).await.expect_err("it cannot resume");
    assert_eq!(reason(&error), "TOKEN_EXPIRED");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopping_node_sends_a_final_token() {
    let mut node = TestNode::start().await;
    let mut quiet = watch(&node, below("a/", "")).await;
    let first = next(&mut quiet).await.token;
    let mut over_rest = Vec::new();
    for format in ["text/event-stream", "application/x-ndjson"] {
        let request = reqwest::Client::new().get(node.url("/api/v1/watch?prefixes=a/"));
        let mut response = request.header("accept", format).send().await.expect("a response");
        response.chunk().await.expect("the first token");
        over_rest.push(response);
    }
    // Once the witness has the second change, the quiet watches can skip at least the first.
    let mut witness = watch(&node, below("b/", "")).await;
    for key in ["b/1", "b/2"] {
        node.client().await.put(put(key, "1")).await.expect("stored");
        events(&mut witness, 1).await;
    }
    node.stop().await;
    let last = next(&mut quiet).await.token;
    assert!(!last.is_empty() && last != first);
    assert_eq!(reason(&quiet.message().await.expect_err("it ends")), "NOT_SERVING");
    for mut response in over_rest {
        let chunk = response.chunk().await.expect("no error yet").expect("the final token");
        assert!(String::from_utf8_lossy(&chunk).contains("\"token\":\"A"), "{chunk:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queued_watches_behind_the_first_get_only_the_latest_change() {
    let node = TestNode::start().await;
    let mut client = node.client().await;
    let delete = || DeleteRequest { key: "lock".to_owned(), ..DeleteRequest::default() };
    let keys = vec!["lock".to_owned()];
    let request = WatchRequest { keys, state: true, queued: true, ..WatchRequest::default() };

    client.put(put("lock", "1")).await.expect("stored");
    let mut first = watch(&node, request.clone()).await;
    let mut second = watch(&node, request.clone()).await;
    for messages in [&mut first, &mut second] {
        assert_eq!(events(messages, 1).await.0, ["lock=1"]);
    }

    // The first watch is not read, like that of a frozen waiter.
    let released = std::time::Instant::now();
    client.delete(delete()).await.expect("deleted");
    assert_eq!(events(&mut second, 1).await.0, ["lock deleted"]);
    assert!(released.elapsed() >= Duration::from_secs(1), "the first waiter had its turn");
    assert_eq!(events(&mut first, 1).await.0, ["lock deleted"]);

    // The second watch has overtaken the first.
    let acquired = std::time::Instant::now();
    client.put(put("lock", "2")).await.expect("stored");
    assert_eq!(events(&mut first, 1).await.0, ["lock=2"]);
    assert!(acquired.elapsed() >= Duration::from_secs(1));

    let prefixes = vec!["a/".to_owned()];
    let status = client.watch(WatchRequest { prefixes, ..request }).await.expect_err("two keys");
    assert_eq!(reason(&status), "INVALID_REQUEST");
}
