//! The authorization matrix: tests every method and path with ten kinds of caller, over gRPC,
//! gRPC-Web, REST and sessions.
//!
//! The test fails if a method or path is missing from the tables below. A new method or path
//! requires `admin` until the authentication middleware and the tables are updated.

mod revocation;

use std::collections::HashMap;
use std::convert::Infallible;
use std::fmt::Write as _;

use ::http::{Response, header};
use futures::{FutureExt as _, StreamExt as _};
use http_body_util::BodyExt as _;
use prost_types::FileDescriptorSet;
use tower::{Layer as _, Service};

use super::*;
use crate::access::{
    Certificate, ChangeRecord, Connection, LastToken, Role, Secrets, Token, TokenHash, UserChange,
    make_proof, make_token,
};
use crate::api::middleware::auth::AuthService;
use crate::proto::v1::session_request::Operation;
use crate::proto::v1::{
    BatchGetRequest, BatchPutRequest, DeleteRangeRequest, DeleteRequest, RangeRequest, ScanRequest,
    SessionRequest, WatchRequest, session_response,
};
use crate::proto::{DESCRIPTORS, OPENAPI};
use crate::util::time::Timestamp;

/// The callers, each identified by a letter in the tables. Lowercase callers are unauthenticated,
/// so they can at most access open paths.
///
/// | letter | caller | letter | caller |
/// |---|---|---|---|
/// | n | no credential | P | reader and writer of another prefix |
/// | w | unknown token | R | reader of the prefix |
/// | e | expired token | W | writer of the prefix |
/// | d | disabled user | O | observer |
/// | c | node certificate | A | admin |
const CALLERS: &str = "nwedcPROWA";

/// All callers that do not present an invalid credential.
const OPEN: &str = "ncPROWA";

/// All authenticated users.
const KNOWN: &str = "PROWA";

/// The callers allowed to use each gRPC method. Key operations use a key in the prefix.
const METHODS: [(&str, &str); 61] = [
    ("/kvstore.v1.KvService/Get", "RA"),
    ("/kvstore.v1.KvService/BatchGet", "RA"),
    ("/kvstore.v1.KvService/Range", "RA"),
    ("/kvstore.v1.KvService/Scan", "RA"),
    ("/kvstore.v1.KvService/Watch", "RA"),
    ("/kvstore.v1.KvService/Poll", "RA"),
    ("/kvstore.v1.KvService/Put", "WA"),
    ("/kvstore.v1.KvService/Delete", "WA"),
    ("/kvstore.v1.KvService/BatchPut", "WA"),
    ("/kvstore.v1.KvService/Txn", "WA"),
    ("/kvstore.v1.KvService/DeleteRange", "WA"),
    ("/kvstore.v1.KvService/Session", KNOWN),
    ("/kvstore.v1.KvService/GetRing", KNOWN),
    ("/kvstore.v1.KvService/Stats", "OA"),
    ("/kvstore.admin.v1.AdminService/Status", "OA"),
    ("/kvstore.admin.v1.AdminService/Observe", "OA"),
    ("/kvstore.admin.v1.AdminService/ListNodes", "OA"),
    ("/kvstore.admin.v1.AdminService/ListShards", "OA"),
    ("/kvstore.admin.v1.AdminService/GetClusterSettings", "OA"),
    ("/kvstore.admin.v1.AdminService/AddNode", "A"),
    ("/kvstore.admin.v1.AdminService/RemoveNode", "A"),
    ("/kvstore.admin.v1.AdminService/DrainNode", "A"),
    ("/kvstore.admin.v1.AdminService/ReplaceNode", "A"),
    ("/kvstore.admin.v1.AdminService/RenewNode", "A"),
    ("/kvstore.admin.v1.AdminService/MoveLeader", "A"),
    ("/kvstore.admin.v1.AdminService/UpdateClusterSettings", "A"),
    ("/kvstore.admin.v1.AdminService/FinishUpgrade", "A"),
    ("/kvstore.admin.v1.AdminService/StartCheck", "A"),
    ("/kvstore.admin.v1.AdminService/GetCheck", "OA"),
    ("/kvstore.admin.v1.AdminService/Compact", "A"),
    ("/kvstore.admin.v1.AdminService/Flush", "A"),
    ("/kvstore.admin.v1.AdminService/GetConfig", "A"),
    ("/kvstore.admin.v1.AdminService/CreateBackup", "A"),
    ("/kvstore.admin.v1.AdminService/BeginBackup", "A"),
    ("/kvstore.admin.v1.AdminService/ReadBackup", "A"),
    ("/kvstore.admin.v1.AdminService/EndBackup", "A"),
    ("/kvstore.admin.v1.AdminService/BeginRestore", "A"),
    ("/kvstore.admin.v1.AdminService/LoadRows", "A"),
    ("/kvstore.admin.v1.AdminService/LoadRequestIds", "A"),
    ("/kvstore.admin.v1.AdminService/EndRestore", "A"),
    ("/kvstore.admin.v1.AdminService/RestoreMetadata", "A"),
    ("/kvstore.admin.v1.AdminService/VerifyBackupFile", "A"),
    ("/kvstore.admin.v1.AdminService/ListSlow", "A"),
    ("/kvstore.admin.v1.AdminService/Echo", KNOWN),
    ("/kvstore.admin.v1.AdminService/EchoStream", KNOWN),
    ("/kvstore.admin.v1.AdminService/WhoAmI", KNOWN),
    ("/kvstore.admin.v1.AdminService/GetAccess", "A"),
    ("/kvstore.admin.v1.AdminService/SetRole", "A"),
    ("/kvstore.admin.v1.AdminService/DeleteRole", "A"),
    ("/kvstore.admin.v1.AdminService/SetUser", "A"),
    ("/kvstore.admin.v1.AdminService/DeleteUser", "A"),
    ("/kvstore.admin.v1.AdminService/AddToken", "A"),
    ("/kvstore.admin.v1.AdminService/DeleteToken", "A"),
    ("/kvstore.raft.v1.RaftService/Handshake", ""),
    ("/kvstore.raft.v1.RaftService/Exchange", ""),
    ("/kvstore.raft.v1.RaftService/SendFiles", ""),
    ("/kvstore.raft.v1.RaftService/Join", ""),
    ("/grpc.health.v1.Health/Check", OPEN),
    ("/grpc.health.v1.Health/Watch", OPEN),
    ("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", KNOWN),
    ("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", KNOWN),
];

/// A transaction that writes a key under the test prefix `a/`.
const TXN: &str = r#"{"conditions": [{"key": "a/1", "version": "0"}], "operations": [{"delete": {"key": "a/1"}}]}"#;

/// The callers allowed to use each HTTP path, with a sample request for a key in the prefix.
const PATHS: [(&str, &str, &str, &str, &str); 48] = [
    ("GET", "/api/v1/kv/{key}", "/api/v1/kv/a/1", "", "RA"),
    ("PUT", "/api/v1/kv/{key}", "/api/v1/kv/a/1", r#"{"value": "1"}"#, "WA"),
    ("DELETE", "/api/v1/kv/{key}", "/api/v1/kv/a/2", "", "WA"),
    ("GET", "/api/v1/keys/{key}", "/api/v1/keys/a/1", "", "RA"),
    ("PUT", "/api/v1/keys/{key}", "/api/v1/keys/a/1", r#"{"value": "1"}"#, "WA"),
    ("DELETE", "/api/v1/keys/{key}", "/api/v1/keys/a/2", "", "WA"),
    ("GET", "/api/v1/json/{key}", "/api/v1/json/a/1", "", "RA"),
    ("PUT", "/api/v1/json/{key}", "/api/v1/json/a/1", "1", "WA"),
    ("DELETE", "/api/v1/json/{key}", "/api/v1/json/a/2", "", "WA"),
    ("POST", "/api/v1/kv/batch", "/api/v1/kv/batch", r#"{"a/1": "1"}"#, "WA"),
    ("POST", "/api/v1/kv/batch-get", "/api/v1/kv/batch-get", r#"{"keys": ["a/1"]}"#, "RA"),
    ("POST", "/api/v1/txn", "/api/v1/txn", TXN, "WA"),
    ("POST", "/api/v1/delete-range", "/api/v1/delete-range", r#"{"prefix": "a/"}"#, "WA"),
    ("GET", "/api/v1/kv/range", "/api/v1/kv/range?prefix=a/", "", "RA"),
    ("GET", "/api/v1/kv/scan", "/api/v1/kv/scan?prefix=a/", "", "RA"),
    ("GET", "/api/v1/watch", "/api/v1/watch?prefixes=a/&token=x", "", "RA"),
    ("GET", "/api/v1/poll", "/api/v1/poll?prefixes=a/&token=x", "", "RA"),
    ("POST", "/api/v1/poll", "/api/v1/poll", r#"{"prefixes": ["a/"], "token": "x"}"#, "RA"),
    ("GET", "/api/v1/kv/stats", "/api/v1/kv/stats", "", "OA"),
    ("GET", "/api/v1/ring", "/api/v1/ring", "", KNOWN),
    ("GET", "/api/v1/whoami", "/api/v1/whoami", "", KNOWN),
    ("GET", "/api/v1/access", "/api/v1/access", "", "A"),
    ("PUT", "/api/v1/access/roles/{name}", "/api/v1/access/roles/x", "{}", "A"),
    ("DELETE", "/api/v1/access/roles/{name}", "/api/v1/access/roles/x", "", "A"),
    ("PATCH", "/api/v1/access/users/{name}", "/api/v1/access/users/x", "{}", "A"),
    ("POST", "/api/v1/access/users/{user}/tokens", "/api/v1/access/users/x/tokens", "{}", "A"),
    ("DELETE", "/api/v1/access/tokens/{id}", "/api/v1/access/tokens/0", "", "A"),
    ("DELETE", "/api/v1/access/users/{name}", "/api/v1/access/users/x", "", "A"),
    ("GET", "/api/v1/access/tomorrow", "/api/v1/access/tomorrow", "", "A"),
    ("GET", "/api/v1/access/", "/api/v1/access/users/../users/x", "", "A"),
    ("GET", "/openapi.json", "/openapi.json", "", KNOWN),
    ("GET", "/actuator", "/actuator", "", "OA"),
    ("GET", "/actuator/health", "/actuator/health", "", OPEN),
    ("GET", "/actuator/health/liveness", "/actuator/health/liveness", "", OPEN),
    ("GET", "/actuator/health/readiness", "/actuator/health/readiness", "", OPEN),
    ("GET", "/actuator/health/{*path}", "/actuator/health/raft", "", "OA"),
    ("GET", "/actuator/info", "/actuator/info", "", "OA"),
    ("GET", "/actuator/metrics", "/actuator/metrics", "", "OA"),
    ("GET", "/actuator/metrics/{name}", "/actuator/metrics/x", "", "OA"),
    ("GET", "/actuator/prometheus", "/actuator/prometheus", "", "OA"),
    ("GET", "/", "/", "", KNOWN),
    ("GET", "/app.js", "/app.js", "", KNOWN),
    ("GET", "/style.css", "/style.css", "", KNOWN),
    ("GET", "/icon.svg", "/icon.svg", "", KNOWN),
    ("GET", "/licences.txt", "/licences.txt", "", KNOWN),
    ("GET", "/tomorrow", "/tomorrow", "", "A"),
    ("POST", "/kvstore.v1.KvService/Tomorrow", "/kvstore.v1.KvService/Tomorrow", "", "A"),
    ("POST", "kvstore.v1.KvService/Get", "/kvstore.v1.KvService//Get", "", "A"),
];

/// A caller's secret and certificate.
#[derive(Clone)]
struct Credentials {
    secret: Option<String>,
    connection: Arc<Connection>,
}

/// A node with users and authentication enabled.
struct Guarded {
    bench: Bench,
    callers: HashMap<char, Credentials>,
}

/// A connection of one caller to the node.
#[derive(Clone)]
struct CallerChannel {
    service: AuthService<Routes>,
    shows: Credentials,
}

impl Service<Request<tonic::body::Body>> for CallerChannel {
    type Response = Response<tonic::body::Body>;
    type Error = Infallible;
    type Future = futures::future::BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(
        &mut self,
        _: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Result<(), Infallible>> {
        std::task::Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<tonic::body::Body>) -> Self::Future {
        request.extensions_mut().insert(Arc::clone(&self.shows.connection));
        if let Some(secret) = &self.shows.secret {
            let shown = format!("Bearer {secret}").parse().expect("ASCII");
            request.headers_mut().insert(header::AUTHORIZATION, shown);
        }
        let answer = self.service.clone().oneshot(request);
        async move { Ok(answer.await.expect("it always answers")) }.boxed()
    }
}

fn connection(certificate: Option<&str>) -> Arc<Connection> {
    let (made, ends) = (Timestamp::from_millis(1), Timestamp::NEVER);
    Arc::new(Connection {
        address: "127.0.0.1:1".parse().expect("an address"),
        is_guarded: true,
        channel: Some([7; 32]),
        certificate: certificate.map(|name| Certificate {
            names: vec![name.to_owned()],
            made,
            ends,
        }),
        last_token: LastToken::default(),
    })
}

/// Returns the access document for the matrix, and each caller's token.
fn document() -> (Document, HashMap<char, String>) {
    let mut document = Document::default();
    let below = |prefix: &str| vec![prefix.to_owned()];
    let roles = [
        ("a-reader", Role { read: below("a/"), ..Role::default() }),
        ("a-writer", Role { write: below("a/"), ..Role::default() }),
        ("b-user", Role { read: below("b/"), write: below("b/"), ..Role::default() }),
    ];
    for (name, role) in roles {
        document.set_role(name, role).expect("legal");
    }
    let mut tokens = HashMap::new();
    let callers = "PRWOAed".chars().zip(1..);
    let roles = ["b-user", "a-reader", "a-writer", "observer", "admin", "admin", "admin"];
    for ((letter, number), role) in callers.zip(roles) {
        let user = format!("user-{letter}");
        let change = UserChange {
            roles: Some([role.to_owned()].into()),
            disabled: Some(letter == 'd'),
            ..UserChange::default()
        };
        document.set_user(&user, change, ChangeRecord::default(), false).expect("legal");
        let token = make_token([number; 32]);
        let ends = u64::from(letter == 'e');
        let own = Token { user, ends, ..Token::default() };
        document.add_token(TokenHash::of(&token), own).expect("legal");
        tokens.insert(letter, token);
    }
    (document, tokens)
}

impl Guarded {
    fn new() -> Self {
        let bench = Bench::new(FakeCluster::new(SHARDS));
        let (document, mut tokens) = document();
        bench.cluster.access.follow(Some(&document));
        *bench.cluster.users.lock() = Arc::new(document);
        tokens.insert('w', make_token([99; 32]));
        let node = |letter| (letter == 'c').then_some("URI:kvstore:node:n1");
        let shows = |letter| Credentials {
            secret: tokens.get(&letter).cloned(),
            connection: connection(node(letter)),
        };
        let callers = CALLERS.chars().map(|letter| (letter, shows(letter))).collect();
        Self { bench, callers }
    }

    fn channel_with(&self, shows: Credentials) -> CallerChannel {
        let audit = Arc::new(Audit::new("n1".to_owned()));
        let gate = AuthLayer::new(Arc::clone(&self.bench.cluster.access), audit);
        CallerChannel {
            service: gate.layer(Routes::from(self.bench.http.clone()).prepare()),
            shows,
        }
    }

    fn channel_for(&self, letter: char) -> CallerChannel {
        self.channel_with(self.callers[&letter].clone())
    }

    /// Sends the request as each caller, and checks that exactly those in `allowed` are accepted.
    async fn check(&self, what: &str, allowed: &str, request: impl Fn() -> Request<String>) {
        for letter in CALLERS.chars() {
            let request = request().map(tonic::body::Body::new);
            let answer = self.channel_for(letter).call(request).await.expect("it always answers");
            let refusal = refusal(answer).await;
            let expected = if allowed.contains(letter) {
                None
            } else if letter.is_uppercase() || what.contains(".raft.") && "nc".contains(letter) {
                Some("NOT_ALLOWED")
            } else if "nc".contains(letter) {
                Some("LOGIN_REQUIRED")
            } else {
                Some("BAD_CREDENTIAL")
            };
            assert_eq!(refusal, expected, "{what} by {letter}");
        }
    }
}

/// Returns the error reason if the response is an authentication or authorization failure.
async fn refusal(answer: Response<tonic::body::Body>) -> Option<&'static str> {
    // Strip METHOD_NOT_ALLOWED first, so that it is not mistaken for an authorization failure.
    let find = |bytes: &[u8]| {
        let text = String::from_utf8_lossy(bytes).replace("METHOD_NOT_ALLOWED", "");
        ["LOGIN_REQUIRED", "BAD_CREDENTIAL", "NOT_ALLOWED"]
            .into_iter()
            .find(|reason| text.contains(reason))
    };
    let (status, headers) = (answer.status(), answer.headers().clone());
    if let Some(status) = tonic::Status::from_header_map(&headers) {
        return find(status.details());
    }
    if !headers
        .get(header::CONTENT_TYPE)
        .is_some_and(|it| it.as_bytes().starts_with(b"application/grpc"))
    {
        let body = answer.into_body().collect().await.expect("a body").to_bytes();
        // Count only error responses, because a successful metrics response also contains reason
        // names.
        let reason = find(&body).filter(|_| status.is_client_error());
        let expected = match reason {
            Some("NOT_ALLOWED") => StatusCode::FORBIDDEN,
            Some(_) => StatusCode::UNAUTHORIZED,
            None => status,
        };
        assert_eq!(status, expected);
        return reason;
    }
    // The first frame of a gRPC-Web error holds the trailers. Streams that stay open send no frame.
    let mut body = answer.into_body();
    let piece = tokio::time::timeout(Duration::from_millis(20), body.frame()).await.ok()??;
    let data = piece.expect("a piece").into_data().unwrap_or_default();
    let text = String::from_utf8_lossy(&data).into_owned();
    let code = text.split("grpc-status:").nth(1)?.split("\r\n").next()?.trim().to_owned();
    match code.as_str() {
        "7" => Some("NOT_ALLOWED"),
        "16" => Some("LOGIN_REQUIRED"),
        _ => None,
    }
}

fn operations() -> Vec<(&'static str, Operation)> {
    let key = || "a/1".to_owned();
    let keys = BatchGetRequest { keys: vec![key()], ..BatchGetRequest::default() };
    let entries = HashMap::from([(key(), "1".to_owned())]);
    let prefix = Some("a/".to_owned());
    vec![
        ("Get", Operation::Get(get("a/1"))),
        ("BatchGet", Operation::BatchGet(keys)),
        ("Range", Operation::Range(RangeRequest { prefix, ..RangeRequest::default() })),
        ("Put", Operation::Put(put("a/1"))),
        ("Delete", Operation::Delete(DeleteRequest { key: key(), ..DeleteRequest::default() })),
        (
            "BatchPut",
            Operation::BatchPut(BatchPutRequest { entries, ..BatchPutRequest::default() }),
        ),
        ("Txn", Operation::Txn(serde_json::from_str(TXN).expect("a transaction"))),
    ]
}

/// Encodes a request for a key under the test prefix `a/`. Methods that take no key get an empty
/// message.
fn message(method: &str) -> Vec<u8> {
    let name = method.rsplit('/').next().unwrap_or_default();
    let message =
        operations().into_iter().find(|(it, _)| *it == name).map(
            |(_, operation)| match operation {
                Operation::Get(it) => it.encode_to_vec(),
                Operation::BatchGet(it) => it.encode_to_vec(),
                Operation::Range(it) => it.encode_to_vec(),
                Operation::Put(it) => it.encode_to_vec(),
                Operation::Delete(it) => it.encode_to_vec(),
                Operation::BatchPut(it) => it.encode_to_vec(),
                Operation::Txn(it) => it.encode_to_vec(),
            },
        );
    let scan = ScanRequest { prefix: Some("a/".to_owned()), ..ScanRequest::default() };
    // Use an invalid resume token, so that an authorized watch fails immediately instead of staying
    // open.
    let (prefixes, token) = (vec!["a/".to_owned()], "x".to_owned());
    let watch = WatchRequest { prefixes, token, ..WatchRequest::default() };
    message.unwrap_or_else(|| match name {
        // An encoded Scan request is also a valid DeleteRange request, because the fields set here
        // have the same protobuf field numbers in both.
        "Scan" | "DeleteRange" => scan.encode_to_vec(),
        "Watch" | "Poll" => watch.encode_to_vec(),
        _ => Vec::new(),
    })
}

fn framed(method: &str) -> String {
    let message = message(method);
    let length = u32::try_from(message.len()).expect("short").to_be_bytes();
    let frame = [&[0], &length[..], &message].concat();
    String::from_utf8(frame).expect("short lengths and texts are ASCII")
}

/// The paths of all methods that a node serves.
fn served() -> Vec<String> {
    let sets = [DESCRIPTORS, tonic_health::pb::FILE_DESCRIPTOR_SET];
    let files =
        sets.map(|set| FileDescriptorSet::decode(set).expect("descriptors")).map(|it| it.file);
    let mut paths: Vec<String> = Vec::new();
    for file in files.into_iter().flatten() {
        for service in &file.service {
            let path = |name: &str| format!("/{}.{}/{name}", file.package(), service.name());
            paths.extend(service.method.iter().map(|method| path(method.name())));
        }
    }
    let peers = include_str!("../../../proto/kvstore/raft/v1/raft.proto").lines();
    let peers = peers.filter_map(|line| line.trim().strip_prefix("rpc ")?.split_once('('));
    paths.extend(peers.map(|(name, _)| format!("/kvstore.raft.v1.RaftService/{name}")));
    paths
}

#[tokio::test]
async fn every_method_allows_exactly_the_callers_in_its_row() {
    let node = Guarded::new();
    for path in served() {
        assert!(METHODS.iter().any(|(method, _)| *method == path), "{path} has no row");
    }
    for (method, allowed) in METHODS {
        for content_type in ["application/grpc", "application/grpc-web+proto"] {
            // gRPC-Web carries neither peer messages nor bidirectional streams.
            node.check(&format!("{method} as {content_type}"), allowed, || {
                Request::post(format!("http://node{method}"))
                    .version(::http::Version::HTTP_2)
                    .header(header::CONTENT_TYPE, content_type)
                    .header(header::TE, "trailers")
                    .body(framed(method))
                    .expect("a request")
            })
            .await;
        }
    }
}

#[tokio::test]
async fn every_path_allows_exactly_the_callers_in_its_row() {
    let node = Guarded::new();
    let described: Value = serde_json::from_str(OPENAPI).expect("JSON");
    for (path, methods) in described["paths"].as_object().expect("paths") {
        for method in methods.as_object().expect("methods").keys() {
            let method = method.to_uppercase();
            if !["GET", "PUT", "POST", "DELETE", "PATCH"].contains(&&*method) {
                continue;
            }
            let has_row = PATHS.iter().any(|row| (row.0, row.1) == (&*method, &**path));
            assert!(has_row, "{method} {path} has no row");
        }
    }
    for (method, _, target, body, allowed) in PATHS {
        node.check(&format!("{method} {target}"), allowed, || {
            let request = Request::builder().method(method).uri(target);
            request.body(body.to_owned()).expect("a request")
        })
        .await;
    }
}

#[tokio::test]
async fn session_authorizes_each_operation_separately() {
    let node = Guarded::new();
    for letter in KNOWN.chars() {
        let requests: Vec<_> = (0..)
            .zip(operations())
            .map(|(id, (_, operation))| SessionRequest { id, operation: Some(operation) })
            .collect();
        let mut client = KvServiceClient::new(node.channel_for(letter));
        let answers = client.session(futures::stream::iter(requests)).await.expect("known");
        let answers: Vec<_> = answers.into_inner().collect().await;
        assert_eq!(answers.len(), operations().len(), "a refusal does not end the stream");
        for answer in answers {
            let answer = answer.expect("the stream stays open");
            let (name, _) = operations()[usize::try_from(answer.id).expect("small")];
            let method = format!("/kvstore.v1.KvService/{name}");
            let (_, allowed) = METHODS.iter().find(|row| row.0 == method).expect("a row");
            let is_refused = matches!(&answer.result, Some(session_response::Result::Status(status)) if status.code == 7);
            assert_eq!(is_refused, !allowed.contains(letter), "{name} by {letter}");
        }
    }
}

#[tokio::test]
async fn delete_range_requires_write_permission_on_the_entire_range() {
    let node = Guarded::new();
    let mut admin = KvServiceClient::new(node.channel_for('A'));
    for key in ["a/1", "a/2", "b/1"] {
        admin.put(put(key)).await.expect("stored");
    }
    let delete = async |letter, start: &str, end: &str| {
        let (start_key, end_key) = (start.to_owned(), end.to_owned());
        let range = DeleteRangeRequest { start_key, end_key, all: true, ..Default::default() };
        KvServiceClient::new(node.channel_for(letter)).delete_range(range).await
    };
    for (start, end) in [("", ""), ("a/", ""), ("a/", "a1"), ("a", "a/2")] {
        let refused = delete('W', start, end).await.expect_err("there are other keys");
        assert_eq!(refused.code(), Code::PermissionDenied, "{start} {end}");
        assert!(refused.message().contains("nothing was deleted"), "{}", refused.message());
    }
    assert_eq!(delete('W', "a/", "a0").await.expect("its own").into_inner().deleted, 2);
    assert_eq!(delete('A', "", "").await.expect("an admin").into_inner().deleted, 1);
}

#[tokio::test]
async fn page_token_gives_no_rights() {
    let node = Guarded::new();
    let mut admin = KvServiceClient::new(node.channel_for('A'));
    for key in ["a/1", "a/2", "b/1", "b/2"] {
        admin.put(put(key)).await.expect("stored");
    }
    let all = RangeRequest { limit: Some(3), ..RangeRequest::default() };
    let page = admin.range(all.clone()).await.expect("an admin").into_inner();
    let page_token = page.next_page_token;
    let mut other = KvServiceClient::new(node.channel_for('P'));
    let resumed = RangeRequest { page_token, ..all };
    let refused = other.range(resumed).await.expect_err("the range goes beyond the prefix");
    assert_eq!(refused.code(), Code::PermissionDenied);
    let own = RangeRequest { prefix: Some("b/".to_owned()), ..RangeRequest::default() };
    assert_eq!(other.range(own).await.expect("its own").into_inner().items.len(), 2);
}

#[tokio::test]
async fn revoked_token_ends_scan_and_session() {
    let node = Guarded::new();
    let mut admin = KvServiceClient::new(node.channel_for('A'));
    for number in 0..3_000 {
        admin.put(put(&format!("a/{number}"))).await.expect("stored");
    }
    let mut reader = KvServiceClient::new(node.channel_for('R'));
    let prefix = Some("a/".to_owned());
    let scan = reader.scan(ScanRequest { prefix, ..ScanRequest::default() }).await;
    let mut scan = scan.expect("a reader").into_inner();
    assert!(scan.message().await.expect("an item").is_some());
    let (sender, requests) = futures::channel::mpsc::channel(1);
    let session = reader.session(requests).await.expect("a reader");
    let (mut sender, mut session) = (sender, session.into_inner());
    let mut ask = async || {
        let operation = Some(Operation::Get(get("a/1")));
        sender.try_send(SessionRequest { id: 1, operation }).expect("there is room");
        session.message().await.expect("the stream stays open").expect("an answer").result
    };
    assert!(matches!(ask().await, Some(session_response::Result::Get(_))));
    let mut operator = AdminServiceClient::new(node.channel_for('A'));
    let revoke = admin::DeleteUserRequest { name: "user-R".to_owned(), force: false };
    assert!(operator.delete_user(revoke).await.expect("an admin").into_inner().deleted);
    match ask().await {
        Some(session_response::Result::Status(status)) => assert_eq!(status.code, 16),
        other => panic!("{other:?}"),
    }
    let mut items = 0;
    let end = loop {
        match scan.message().await {
            Ok(item) => assert!(item.is_some(), "the scan completed despite the revocation"),
            Err(status) => break status,
        }
        items += 1;
    };
    assert_eq!(end.code(), Code::Unauthenticated);
    assert!(items < 2_999, "{items} items came after the first");
}

#[tokio::test]
async fn operator_gets_in_when_everybody_is_locked_out() {
    let node = Guarded::new();
    node.bench.cluster.access.trust(Secrets::new(["hunter2"]));
    let mut client = AdminServiceClient::new(node.channel_for('A'));
    for name in ["admin", "user-A", "user-e"] {
        let delete = admin::DeleteUserRequest { name: name.to_owned(), force: true };
        if let Err(status) = client.delete_user(delete).await {
            // The previous call may have deleted the user that this client authenticates as.
            assert_eq!(status.code(), Code::Unauthenticated);
        }
    }
    let status = client.get_access(admin::GetAccessRequest {}).await.expect_err("locked out");
    assert_eq!(status.code(), Code::Unauthenticated);
    let proof = make_proof("hunter2", &[7; 32]);
    let operator = Credentials { secret: Some(proof), connection: connection(None) };
    let mut operator = AdminServiceClient::new(node.channel_with(operator));
    let who = operator.who_am_i(admin::WhoAmIRequest {}).await.expect("the operator");
    assert_eq!(who.into_inner().user, "operator");
    let roles = Some(admin::Names { names: vec!["admin".to_owned()] });
    let user = admin::SetUserRequest { name: "ada".to_owned(), roles, ..Default::default() };
    operator.set_user(user).await.expect("the operator may do everything");
    let named = Credentials { secret: None, connection: connection(Some("URI:kvstore:user:ada")) };
    let mut ada = AdminServiceClient::new(node.channel_with(named));
    let users = ada.get_access(admin::GetAccessRequest {}).await.expect("an admin").into_inner();
    let changed = users.users.iter().find(|user| user.name == "ada").expect("she is there");
    assert_eq!(changed.changed.as_ref().expect("recorded").by, "operator");
}

/// Makes `subscriber` this thread's default until the result is dropped.
///
/// While only one subscriber exists, `tracing` lets the first thread that reaches a log statement
/// decide whether that statement is enabled. Another test's thread could disable the statement, so
/// this function keeps a second subscriber alive.
fn capture_with(subscriber: impl tracing::Subscriber + Send + Sync + 'static) -> impl Sized {
    let second = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::default());
    (second, tracing::subscriber::set_default(subscriber))
}

/// Collects the log of a test.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl std::io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

#[tokio::test]
async fn responses_and_logs_contain_no_secrets() {
    let node = Guarded::new();
    let log = Log::default();
    let lines = log.clone();
    let subscriber =
        tracing_subscriber::fmt().with_ansi(false).with_max_level(tracing::Level::TRACE);
    let subscriber = subscriber.with_writer(move || lines.clone()).finish();
    let _guard = capture_with(subscriber);
    let mut responses = String::new();
    for letter in CALLERS.chars() {
        for (method, _, target, body, _) in PATHS {
            let request = Request::builder().method(method).uri(target);
            let request = request.body(tonic::body::Body::new(body.to_owned())).expect("legal");
            let answer = node.channel_for(letter).call(request).await.expect("it always answers");
            write!(responses, "{:?}", answer.headers()).expect("writing to a String cannot fail");
            let body = answer.into_body().collect().await.expect("a body").to_bytes();
            responses.push_str(&String::from_utf8_lossy(&body));
        }
    }
    let mut admin = AdminServiceClient::new(node.channel_for('A'));
    let users = admin.get_access(admin::GetAccessRequest {}).await.expect("an admin");
    write!(responses, "{users:?}").expect("writing to a String cannot fail");
    let who = admin.who_am_i(admin::WhoAmIRequest {}).await.expect("an admin");
    write!(responses, "{who:?}").expect("writing to a String cannot fail");
    let log = String::from_utf8_lossy(&log.0.lock()).into_owned();
    assert!(log.contains("BAD_CREDENTIAL") && log.contains("user-P"), "refusals are logged: {log}");
    let audited = log.lines().filter(|line| line.contains("INFO audit"));
    assert!(audited.clone().count() > 2 && audited.clone().all(|line| !line.contains("a/1")));
    for secret in node.callers.values().filter_map(|shows| shows.secret.as_deref()) {
        assert!(!responses.contains(secret) && !log.contains(secret), "{secret}");
    }
}

#[tokio::test]
async fn refusals_are_audited_with_id_and_hash_of_the_key() {
    let node = Guarded::new();
    let log = Log::default();
    let lines = log.clone();
    let subscriber = tracing_subscriber::fmt().with_ansi(false);
    let subscriber = subscriber.with_writer(move || lines.clone()).finish();
    let _guard = capture_with(subscriber);
    let batch = BatchGetRequest { keys: vec!["b/1".into(), "a/1".into()], ..Default::default() };
    for (letter, target, body) in [
        ('P', "/api/v1/kv/a%2F1", String::new()),
        ('W', "/api/v1/json/a/1", String::new()),
        ('O', "/api/v1/kv/batch-get", r#"{"keys": ["a/1"]}"#.to_owned()),
    ] {
        let method = if body.is_empty() { "GET" } else { "POST" };
        let request = Request::builder().method(method).uri(target);
        let request = request.header("x-request-id", format!("id-of-{letter}"));
        let request = request.body(tonic::body::Body::new(body)).expect("legal");
        let answer = node.channel_for(letter).call(request).await.expect("it always answers");
        assert_eq!(answer.status(), StatusCode::FORBIDDEN, "{target}");
    }
    // Use a different caller, whose denials are not rate-limited yet.
    let named =
        Credentials { secret: None, connection: connection(Some("URI:kvstore:user:user-P")) };
    let mut other = KvServiceClient::new(node.channel_with(named));
    other.batch_get(batch).await.expect_err("one of the keys has another prefix");
    let log = String::from_utf8_lossy(&log.0.lock()).into_owned();
    let hash = crate::access::hash_of_key(b"a/1");
    assert_eq!(log.matches(&format!("key_hash=\"{hash}\"")).count(), 4, "{log}");
    for letter in "PWO".chars() {
        assert!(log.contains(&format!("x_request_id=\"id-of-{letter}\"")), "{log}");
    }
}

#[tokio::test]
async fn user_over_its_rate_limit_is_throttled() {
    let node = Guarded::new();
    let mut admin = AdminServiceClient::new(node.channel_for('A'));
    let name = "user-R".to_owned();
    let slow = admin::SetUserRequest { name, rate: Some(2), ..Default::default() };
    admin.set_user(slow).await.expect("an admin");
    let mut reader = KvServiceClient::new(node.channel_for('R'));
    let mut refused = None;
    for _ in 0..3 {
        let status = reader.get(get("a/1")).await.expect_err("there is no such key");
        refused = Some(status).filter(|status| status.code() != Code::NotFound);
    }
    let refused = refused.expect("the third call is one too many");
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused:?}");
    KvServiceClient::new(node.channel_for('W'))
        .put(put("a/1"))
        .await
        .expect("other users are unaffected");
}

#[tokio::test]
async fn writer_learns_versions_and_no_values() {
    let node = Guarded::new();
    let put = |tag: &str| {
        let request = Request::put("/api/v1/json/a/1").header(header::IF_MATCH, tag);
        request.body(tonic::body::Body::new("2".to_owned())).expect("a request")
    };
    let mut writer = node.channel_for('W');
    let absent = writer.call(put("\"7\", \"8\"")).await.expect("it always answers");
    assert_eq!(absent.status(), StatusCode::PRECONDITION_FAILED, "it may know that");
    let mut other = node.channel_for('P');
    let refused = other.call(put("\"7\", \"8\"")).await.expect("it always answers");
    assert_eq!(refused.status(), StatusCode::FORBIDDEN);
}
