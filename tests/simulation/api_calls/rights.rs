//! Fixtures for the authorization tests: a node with users, its callers, and log capture.

mod common_names;
mod console;
mod enforcement;
mod leases;
mod logs;
mod matrix;
mod preconditions;
mod revocation;

use std::collections::HashMap;
use std::convert::Infallible;
use std::fmt::Write as _;

use ::http::{Response, header};
use futures::{FutureExt as _, StreamExt as _};
use http_body_util::BodyExt as _;
use kvstore_api::middleware::audit::Audit;
use kvstore_api::middleware::auth::AuthService;
use kvstore_core::access::{
    Certificate, ChangeRecord, Connection, LastToken, Role, Secrets, Token, TokenHash, UserChange,
    make_proof, make_token,
};
use kvstore_net::proto::v1::pipeline_service_client::PipelineServiceClient;
use kvstore_net::proto::v1::session_request::Operation;
use kvstore_net::proto::v1::{
    BatchGetRequest, BatchPutRequest, DeleteRangeRequest, DeleteRequest, PipelineRequest,
    PipelinedCall, RangeRequest, ScanRequest, SessionRequest, WatchRequest, pipelined_result,
    session_response,
};
use kvstore_storage::util::time::Timestamp;
use tower::{Layer as _, Service};

use super::*;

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
    /// Runs `calls` in one pipeline of the caller `letter`, and returns their codes in order.
    async fn pipeline(
        &self,
        letter: char,
        calls: impl IntoIterator<Item = (&str, Vec<u8>)>,
    ) -> Vec<Code> {
        let mut request = PipelineRequest::default();
        for (method, encoded) in calls {
            let mut call = PipelinedCall::default();
            method.clone_into(&mut call.method);
            call.request = encoded.into();
            request.calls.push(call);
        }

        let mut codes = vec![Code::Unknown; request.calls.len()];
        let mut client = PipelineServiceClient::new(self.channel_for(letter));
        let mut messages = client.pipeline(request).await.expect("a known caller").into_inner();
        while let Some(message) = messages.message().await.expect("results") {
            for result in message.results {
                codes[result.index as usize] = match result.outcome {
                    Some(pipelined_result::Outcome::Status(status)) => status.code.into(),
                    _ => Code::Ok,
                };
            }
        }
        codes
    }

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
