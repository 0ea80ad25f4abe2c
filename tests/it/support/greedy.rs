//! A node with several users, and gRPC calls that no well-behaved client would make: they send part
//! of a request, or never read the response.

use std::net::{IpAddr, SocketAddr};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use h2::SendStream;
use h2::client::{ResponseFuture, SendRequest};
use kvstore_core::access::{TokenHash, make_token};
use kvstore_net::proto::v1::kv_service_client::KvServiceClient;
use reqwest::Method;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpStream;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::support::cli::{program, run};
use crate::support::process::Program;

/// Returns an HTTP client for health checks and metrics. It has its own address, because greedy
/// clients may use up their address's share of the connections before they authenticate.
pub(crate) fn probe() -> reqwest::Client {
    let builder = reqwest::Client::builder().local_address(IpAddr::from([127, 0, 0, 2]));
    builder.pool_max_idle_per_host(0).build().expect("a client")
}

/// A user of a [`SharedNode`].
#[derive(Clone, Copy)]
pub(crate) enum User {
    /// May read and write everything, and behaves well.
    Good,
    /// May read and write everything.
    Greedy,
    /// Has no role.
    Roleless,
}

impl User {
    const fn name(self) -> &'static str {
        ["good", "greedy", "roleless"][self as usize]
    }

    fn token(self) -> String {
        make_token([self as u8; 32])
    }

    pub(crate) fn authorization(self) -> String {
        format!("Bearer {}", self.token())
    }
}

impl Interceptor for User {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let header = self.authorization().parse().expect("a legal header");
        request.metadata_mut().insert("authorization", header);
        Ok(request)
    }
}

pub(crate) type UserClient = KvServiceClient<InterceptedService<Channel, User>>;

/// A node process on which every [`User`] exists. Requests without a credential have administrator
/// permissions.
pub(crate) struct SharedNode {
    pub(crate) program: Program,
    _directory: TempDir,
}

impl SharedNode {
    pub(crate) async fn start(settings: &[&str]) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let out = directory.path().display().to_string();
        run(program().args(["cert", "create", "node1=127.0.0.1", "--out", &out]), b"").done();
        let security = format!("kvstore.security.dir={out}/node1");
        let settings = [&[&*security, "kvstore.security.required=false"], settings].concat();
        let program = Program::start(directory.path(), &settings);
        let node = Self { program, _directory: directory };
        node.administer(Method::PUT, "roles/all", json!({ "read": [""], "write": [""] })).await;
        for (user, roles) in
            [(User::Good, &["all"][..]), (User::Greedy, &["all"]), (User::Roleless, &[])]
        {
            let path = format!("users/{}", user.name());
            node.administer(Method::PATCH, &path, json!({ "roles": { "names": roles } })).await;
            let hash = STANDARD.encode(TokenHash::of(&user.token()).as_bytes());
            node.administer(Method::POST, &format!("{path}/tokens"), json!({ "hash": hash })).await;
        }
        node
    }

    pub(crate) async fn administer(&self, method: Method, path: &str, body: Value) {
        let url = format!("{}/api/v1/access/{path}", self.program.http);
        let response = reqwest::Client::new().request(method, url).json(&body).send().await;
        let response = response.expect("a response");
        assert_eq!(response.status(), 200, "{:?}", response.text().await);
    }

    pub(crate) async fn disable(&self, user: User) {
        let path = format!("users/{}", user.name());
        self.administer(Method::PATCH, &path, json!({ "disabled": true })).await;
    }

    pub(crate) async fn client(&self, user: User) -> UserClient {
        let endpoint = Channel::from_shared(self.program.grpc.clone()).expect("a URL");
        KvServiceClient::with_interceptor(endpoint.connect().await.expect("it listens"), user)
            .max_decoding_message_size(16 << 20)
    }

    pub(crate) fn http_address(&self) -> SocketAddr {
        self.program.http.trim_start_matches("http://").parse().expect("an address")
    }

    /// Returns the value of `kvstore_inflight_bytes`.
    pub(crate) async fn charged_bytes(&self) -> f64 {
        let url = format!("{}/actuator/metrics/kvstore_inflight_bytes", self.program.http);
        let response = probe().get(url).send().await.expect("a response");
        let body: Value = response.json().await.expect("JSON");
        body["measurements"][0]["value"].as_f64().expect("a number")
    }

    /// Opens a connection that accepts only one byte of each response. Returns `None` if the node
    /// closes it.
    pub(crate) async fn deaf_connection(&self, user: Option<User>) -> Option<DeafConnection> {
        let address = self.program.grpc.trim_start_matches("http://");
        let socket = TcpStream::connect(address).await.ok()?;
        let handshake = h2::client::Builder::new().initial_window_size(1).handshake(socket);
        let (sender, connection) = handshake.await.ok()?;
        tokio::spawn(connection);
        Some(DeafConnection { sender, user, calls: Vec::new() })
    }
}

/// A connection whose responses are never read. Its calls stay open until it is dropped.
pub(crate) struct DeafConnection {
    sender: SendRequest<Bytes>,
    user: Option<User>,
    pub(crate) calls: Vec<(ResponseFuture, SendStream<Bytes>)>,
}

impl DeafConnection {
    /// Starts a call and sends `body`. Does nothing if the node has closed the connection.
    pub(crate) async fn call(&mut self, path: &str, body: Bytes, is_complete: bool) {
        let mut request = http::Request::post(format!("http://localhost/{path}"))
            .header("content-type", "application/grpc");
        if body.first() == Some(&1) {
            request = request.header("grpc-encoding", "gzip");
        }
        if let Some(user) = self.user {
            request = request.header("authorization", user.authorization());
        }
        let request = request.body(()).expect("a legal request");
        if std::future::poll_fn(|context| self.sender.poll_ready(context)).await.is_ok()
            && let Ok((response, mut stream)) = self.sender.send_request(request, false)
            && stream.send_data(body, is_complete).is_ok()
        {
            self.calls.push((response, stream));
        }
    }

    /// Waits for the response headers of the last call. Returns its error, if it has failed.
    pub(crate) async fn last_error(&mut self) -> Option<Status> {
        let (response, _) = self.calls.last_mut().expect("a call was started");
        Status::from_header_map(response.await.expect("response headers").headers())
    }
}

/// Adds gRPC's prefix to `message`.
pub(crate) fn framed(is_compressed: bool, message: &[u8]) -> Bytes {
    let length = u32::try_from(message.len()).expect("it is short").to_be_bytes();
    [&[is_compressed.into()], &length[..], message].concat().into()
}

pub(crate) fn gzip(data: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    std::io::Write::write_all(&mut encoder, data).expect("into memory");
    encoder.finish().expect("into memory")
}
