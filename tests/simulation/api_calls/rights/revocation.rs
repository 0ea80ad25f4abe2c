//! Tests that a revocation stops requests that have already begun, and that the audit log records
//! every admin change and denial.

use std::task::Poll;

use bytes::Bytes;
use futures::future::BoxFuture;
use http_body::Frame;
use http_body_util::StreamBody;

use super::matrix::METHODS;
use super::*;

const ADMIN_SERVICE: &str = "/kvstore.admin.v1.AdminService/";

type Pending = BoxFuture<'static, Result<Response<tonic::body::Body>, Infallible>>;

impl Guarded {
    /// Disables the admin `A`, as another node would.
    fn disable_admin(&self) {
        let mut users = self.bench.cluster.users.lock();
        let user = Arc::make_mut(&mut users).users.get_mut("user-A");
        user.expect("it exists").disabled = true;
        self.bench.cluster.access.follow(Some(&users));
    }

    /// Sends `request` as the admin `A`. Returns once the handler is waiting for the request body
    /// or for the meta group.
    async fn begin(&self, request: Request<tonic::body::Body>) -> Pending {
        let mut answer = self.channel_for('A').call(request);
        assert!(matches!(futures::poll!(&mut answer), Poll::Pending), "it is waiting");
        answer
    }

    /// Sends the head of `request` as `A`, disables `A`, and then sends the body.
    async fn finish_late(&self, request: Request<String>) -> Option<&'static str> {
        let (head, content) = request.into_parts();
        let (sender, late) = futures::channel::oneshot::channel::<String>();
        let frame = late.map(|content| content.map(|content| Frame::data(Bytes::from(content))));
        let body = tonic::body::Body::new(StreamBody::new(frame.into_stream()));
        let answer = self.begin(Request::from_parts(head, body)).await;
        self.disable_admin();
        sender.send(content).expect("the node waits for the body");
        refusal(answer.await.expect("it always answers")).await
    }

    async fn send(&self, letter: char, request: Request<String>) -> Response<tonic::body::Body> {
        let answer = self.channel_for(letter).call(request.map(tonic::body::Body::new));
        answer.await.expect("it always answers")
    }
}

fn grpc(method: &str, content_type: &str, message: &[u8]) -> Request<String> {
    let length = u32::try_from(message.len()).expect("short").to_be_bytes();
    let frame = String::from_utf8([&[0], &length[..], message].concat()).expect("ASCII");
    let request = Request::post(format!("http://node{method}")).version(::http::Version::HTTP_2);
    request.header(header::CONTENT_TYPE, content_type).body(frame).expect("a request")
}

fn rest(method: &str, path: &str, body: &str) -> Request<String> {
    Request::builder().method(method).uri(path).body(body.to_owned()).expect("a request")
}

fn enable_admin() -> Request<String> {
    rest("PATCH", "/api/v1/access/users/user-A", r#"{"disabled": false}"#)
}

fn drain() -> Request<String> {
    let drain = admin::DrainNodeRequest { id: "n2".to_owned() };
    grpc(&format!("{ADMIN_SERVICE}DrainNode"), "application/grpc", &drain.encode_to_vec())
}

/// Captures log output until the returned guard is dropped.
fn capture() -> (Log, impl Sized) {
    let log = Log::default();
    let lines = log.clone();
    let subscriber = tracing_subscriber::fmt().with_ansi(false);
    (log, capture_with(subscriber.with_writer(move || lines.clone()).finish()))
}

impl Log {
    /// Returns and removes the audit entries.
    fn take_entries(&self) -> Vec<String> {
        let log = String::from_utf8(std::mem::take(&mut *self.0.lock())).expect("text");
        log.lines().filter(|line| line.contains("INFO audit")).map(str::to_owned).collect()
    }

    /// Checks that exactly one entry was written since the last check, and that it has all `parts`.
    #[track_caller]
    fn expect_entry(&self, parts: &[&str]) {
        let entries = self.take_entries();
        let [entry] = &entries[..] else { panic!("expected one entry: {entries:#?}") };
        assert!(parts.iter().all(|part| entry.contains(part)), "{parts:?} in {entry}");
    }
}

#[tokio::test]
async fn admin_call_is_rejected_if_its_body_arrives_after_the_revocation() {
    let node = Guarded::new();
    let users = Arc::clone(&node.bench.cluster.users.lock());
    let reset = || {
        *node.bench.cluster.users.lock() = Arc::clone(&users);
        node.bench.cluster.access.follow(Some(&users));
    };
    let methods = METHODS.iter().map(|(method, _)| *method);
    let is_for_admins = |it: &&str| it.starts_with("/kvstore.admin.") || it.ends_with("Index");
    for method in methods.filter(is_for_admins).filter(|it| !it.ends_with("Stream")) {
        for content_type in ["application/grpc", "application/grpc-web+proto"] {
            reset();
            let refusal = node.finish_late(grpc(method, content_type, &[])).await;
            assert_eq!(refusal, Some("BAD_CREDENTIAL"), "{method} as {content_type}");
        }
    }
    reset();
    assert_eq!(node.finish_late(enable_admin()).await, Some("BAD_CREDENTIAL"));
    assert!(node.bench.cluster.users.lock().users["user-A"].disabled);
    assert!(node.bench.cluster.asked().is_empty());
}

#[tokio::test]
async fn index_changes_and_their_denials_are_audited() {
    let node = Guarded::new();
    let (log, _guard) = capture();
    let create = || rest("POST", "/api/v1/indexes", r#"{"name": "by-n", "fields": ["/n"]}"#);
    let remove = || grpc("/kvstore.v1.QueryService/DropIndex", "application/grpc", b"\x0a\x01x");

    node.send('A', create()).await;
    log.expect_entry(&[r#"action="CreateIndex""#, r#"resource="by-n""#, "/n", "user-A"]);
    node.send('A', remove()).await;
    log.expect_entry(&[r#"action="DropIndex""#, r#"resource="x""#, "user-A"]);

    for (request, action) in [(create(), "CreateIndex"), (remove(), "DropIndex")] {
        node.send('W', request).await;
        log.expect_entry(&[&format!("action={action:?}"), "NOT_ALLOWED", "user-W"]);
    }

    node.send('A', rest("GET", "/api/v1/indexes", "")).await;
    assert_eq!(log.take_entries(), [""; 0], "a listing is an ordinary read");
}

#[tokio::test]
async fn history_changes_and_their_denials_are_audited() {
    let node = Guarded::new();
    let (log, _guard) = capture();

    for (action, path, body) in [
        ("EnableHistory", "/api/v1/history/enable", r#"{"prefix": "x"}"#),
        ("DisableHistory", "/api/v1/history/disable", r#"{"prefix": "x"}"#),
        ("PurgeHistory", "/api/v1/history/purge", r#"{"key": "x"}"#),
    ] {
        let method = format!("/kvstore.v1.HistoryService/{action}");
        let action = format!("action={action:?}");

        node.send('A', rest("POST", path, body)).await;
        log.expect_entry(&[&action, r#"resource="x""#, "user-A"]);
        node.send('A', grpc(&method, "application/grpc", b"\x0a\x01x")).await;
        log.expect_entry(&[&action, r#"resource="x""#, "user-A"]);
        node.send('W', rest("POST", path, body)).await;
        log.expect_entry(&[&action, "NOT_ALLOWED", "user-W"]);
    }
}

#[tokio::test]
async fn quota_changes_and_their_denials_are_audited() {
    let node = Guarded::new();
    let (log, _guard) = capture();

    for (action, path, body) in [
        ("SetQuota", "/api/v1/quotas/set", r#"{"prefix": "x", "maxKeys": 1}"#),
        ("DeleteQuota", "/api/v1/quotas/delete", r#"{"prefix": "x"}"#),
    ] {
        let action = format!("action={action:?}");

        node.send('A', rest("POST", path, body)).await;
        log.expect_entry(&[&action, r#"resource="x""#, "user-A"]);
        node.send('W', rest("POST", path, body)).await;
        log.expect_entry(&[&action, "NOT_ALLOWED", "user-W"]);
    }
}

#[tokio::test]
async fn change_is_rejected_if_its_author_is_revoked_while_it_waits_for_the_meta_group() {
    for request in [enable_admin(), drain(), rest("DELETE", "/api/v1/indexes/x", "")] {
        let node = Guarded::new();
        let stalled = node.bench.cluster.meta_group.lock().await;
        let answer = node.begin(request.map(tonic::body::Body::new)).await;
        node.disable_admin();
        drop(stalled);
        assert_eq!(refusal(answer.await.expect("it always answers")).await, Some("BAD_CREDENTIAL"));
        assert!(node.bench.cluster.users.lock().users["user-A"].disabled);
        assert!(node.bench.cluster.asked().is_empty());
    }
}

#[tokio::test]
async fn token_is_revoked_by_its_text_which_is_never_logged() {
    let (node, (log, _guard)) = (Guarded::new(), capture());
    let token = node.callers[&'R'].secret.clone().expect("a token");
    let path = format!("/api/v1/access/tokens/{token}");
    assert_eq!(node.send('A', rest("DELETE", &path, "")).await.status(), StatusCode::OK);
    let id = TokenHash::of(&token).id();
    assert!(!String::from_utf8_lossy(&log.0.lock()).contains(&token));
    log.expect_entry(&["DeleteToken", &format!("resource=\"{id}\""), &format!("{id}: deleted")]);
    let read = node.send('R', rest("GET", "/api/v1/kv/a/1", "")).await;
    assert_eq!(read.status(), StatusCode::UNAUTHORIZED);
    node.send('A', rest("DELETE", "/api/v1/access/tokens/another.secret", "")).await;
    assert!(!String::from_utf8_lossy(&log.0.lock()).contains("another.secret"));
}

#[tokio::test]
async fn unconfirmed_users_admit_only_the_operator_and_monitoring() {
    let node = Guarded::new();
    let access = &node.bench.cluster.access;
    let mut reader = KvServiceClient::new(node.channel_for('R'));
    let (mut sender, requests) = futures::channel::mpsc::channel(1);
    let mut session = reader.session(requests).await.expect("a reader").into_inner();
    access.freshness.trust_until(Some(Duration::ZERO));

    assert_eq!(reader.get(get("a/1")).await.expect_err("unconfirmed").code(), Code::Unavailable);
    let operation = Some(Operation::Get(get("a/1")));
    sender.try_send(SessionRequest { id: 1, operation }).expect("there is room");
    match session.message().await.expect("the stream stays open").expect("an answer").result {
        Some(session_response::Result::Status(status)) => assert_eq!(status.code, 14),
        other => panic!("{other:?}"),
    }
    assert_eq!(node.send('A', enable_admin()).await.status(), StatusCode::SERVICE_UNAVAILABLE);
    let metrics = node.send('O', rest("GET", "/actuator/prometheus", "")).await;
    assert_eq!(metrics.status(), StatusCode::OK);
    let mut observer = AdminServiceClient::new(node.channel_for('O'));
    observer.list_nodes(ListNodesRequest {}).await.expect("monitoring needs no quorum");
    access.trust(Secrets::new(["hunter2"]));
    let secret = Some(make_proof("hunter2", &[7; 32]));
    let operator = node.channel_with(Credentials { secret, connection: connection(None) });
    KvServiceClient::new(operator).put(put("a/1")).await.expect("the operator");
}

#[tokio::test]
async fn change_is_audited_even_if_its_client_disconnects() {
    let (node, (log, _guard)) = (Guarded::new(), capture());
    let disable = rest("PATCH", "/api/v1/access/users/user-R", r#"{"disabled": true}"#);
    for (request, parts) in [
        (disable, ["action=\"SetUser\"", "resource=\"user-R\"", "disabled false -> true"]),
        (drain(), ["action=\"DrainNode\"", "resource=\"n2\"", "user=\"user-A\""]),
    ] {
        let stalled = node.bench.cluster.meta_group.lock().await;
        drop(node.begin(request.map(tonic::body::Body::new)).await);
        assert!(log.take_entries().is_empty(), "the result is not known yet");
        drop(stalled);
        // Wait for the pending change: the lock is fair, so the change acquires it before this
        // test.
        drop(node.bench.cluster.meta_group.lock().await);
        log.expect_entry(&[&parts[..], &["result=\"Ok\""]].concat());
    }
    assert_eq!(node.bench.cluster.asked(), ["drain n2"]);
}

#[test]
fn change_that_is_interrupted_by_shutdown_is_audited_as_unknown() {
    let (log, _guard) = capture();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("a runtime");
    runtime.block_on(async {
        let node = Guarded::new();
        std::mem::forget(node.bench.cluster.meta_group.lock().await);
        drop(node.begin(drain().map(tonic::body::Body::new)).await);
    });
    drop(runtime);
    log.expect_entry(&["action=\"DrainNode\"", "resource=\"n2\"", "result=\"Unknown\""]);
}

#[tokio::test]
async fn every_denied_admin_call_is_audited() {
    let (node, (log, _guard)) = (Guarded::new(), capture());
    for letter in "Rwn".chars() {
        // Reuse one channel, and thus one audit log, to show that repeated admin denials are not
        // rate-limited as other denials are.
        let mut channel = node.channel_for(letter);
        for _ in 0..2 {
            for (request, action) in [(enable_admin(), "SetUser"), (drain(), "DrainNode")] {
                channel.call(request.map(tonic::body::Body::new)).await.expect("it always answers");
                log.expect_entry(&["refused", &format!("action=\"{action}\"")]);
            }
        }
    }
    node.finish_late(drain()).await;
    log.expect_entry(&["refused", "user=\"user-A\"", "resource=\"n2\"", "BAD_CREDENTIAL"]);
}

#[tokio::test]
async fn anonymous_changes_are_audited_but_anonymous_reads_are_not() {
    let (node, (log, _guard)) = (Guarded::new(), capture());
    let service = node.channel_for('n').service;
    let mut optional = connection(None);
    Arc::get_mut(&mut optional).expect("not shared").is_guarded = false;
    // Authentication is optional on the first connection, and disabled on the second.
    for (connection, role) in [(Some(optional), "x"), (None, "y")] {
        let send = async |request: Request<String>| {
            let mut request = request.map(tonic::body::Body::new);
            if let Some(connection) = &connection {
                request.extensions_mut().insert(Arc::clone(connection));
            }
            service.clone().oneshot(request).await.expect("it always answers");
        };
        send(rest("GET", "/api/v1/access", "")).await;
        send(rest("PUT", &format!("/api/v1/access/roles/{role}"), r#"{"observe": true}"#)).await;
        let created = format!("role {role}: created with observe true");
        log.expect_entry(&["user=\"anonymous\"", "action=\"SetRole\"", &created]);
        let moves = UpdateClusterSettingsRequest { moves_max: Some(4), ..Default::default() };
        let method = format!("{ADMIN_SERVICE}UpdateClusterSettings");
        send(grpc(&method, "application/grpc", &moves.encode_to_vec())).await;
        log.expect_entry(&["user=\"anonymous\"", "changes=\"movesMax 2 -> 4\""]);
    }
}
