//! Measures how long each of three nodes still accepts a revoked token: for new requests, in a
//! session, in an idle watch, and in a scan. Also tests a node that is down during the revocation.
//!
//! Times are measured from when the revocation is requested. The scan is read last, so that it
//! cannot finish before the revocation. For meaningful numbers, use a release build on an idle
//! machine:
//!
//! ```sh
//! KVSTORE_TEST_BENCHMARK=1 KVSTORE_TEST_CLUSTER_ROUNDS=20 \
//!     cargo test --release --test cluster -- --include-ignored --nocapture revocation
//! ```

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use futures::future::{join, join_all, join3};
use kvstore_core::access::{TokenHash, make_token};
use kvstore_net::proto::admin::admin_service_client::AdminServiceClient;
use kvstore_net::proto::admin::{
    AddTokenRequest, DeleteTokenRequest, Names, SetUserRequest, WhoAmIRequest,
};
use kvstore_net::proto::v1::kv_service_client::KvServiceClient;
use kvstore_net::proto::v1::session_request::Operation;
use kvstore_net::proto::v1::{
    BatchPutRequest, Consistency, GetRequest, ScanRequest, SessionRequest, WatchRequest,
    session_response,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};

use crate::harness::{program, report_time};
use crate::support::cluster::{Cluster, Setup};
use crate::support::process::{admin, channel};
use crate::support::scenario::TURN;
use crate::{WAIT_TIMEOUT, rounds};

/// Revocation delay limits for new requests and for open streams. They allow for a loaded machine;
/// the targets are 100 ms and one second.
const CALLS_MAX: Duration = Duration::from_secs(2);
const STREAMS_MAX: Duration = Duration::from_secs(5);

/// Polling interval.
const ASK_EVERY: Duration = Duration::from_millis(1);

/// Number and size of the scanned values, which together exceed the transport's buffers.
const VALUES: usize = 2_000;
const VALUE_BYTES: usize = 8 << 10;

/// How long after a token's revocation a node rejected each use of the token: a new request, a
/// session operation, an open watch and an open scan.
type Took = [Duration; 4];

/// Starts three nodes with a security directory in `place`.
async fn secured_cluster(place: &Path) -> Cluster {
    let out = place.display().to_string();
    let mut create = program();
    let create = create.args(["cert", "create", "n1=127.0.0.1", "--out", &out]);
    assert!(create.output().expect("the program is built").status.success());
    // All nodes can share one directory, because they do not verify each other's certificates.
    let directory: &'static str = format!("{out}/n1").leak();
    // Make authentication optional, so that the test harness needs no token. Nodes still validate
    // any token that a client sends.
    let settings = [("KVSTORE_SECURITY_DIR", directory), ("KVSTORE_SECURITY_REQUIRED", "false")];
    Cluster::start(&Setup::of(3).with(&settings)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn node_that_missed_a_revocation_is_named_and_rejects_the_token_after_a_restart() {
    let _turn = TURN.lock().await;
    let place = tempfile::tempdir().expect("a directory");
    let mut cluster = secured_cluster(place.path()).await;
    let token = add_token(&cluster).await;
    let grpc = cluster.nodes[2].grpc;
    let authorization = format!("Bearer {token}").parse().expect("a header");
    // Returns the error for a STALE read of a missing key on the third node.
    let read = async || {
        let consistency = Consistency::Stale.into();
        let get = GetRequest { key: "k".to_owned(), consistency, ..Default::default() };
        let mut client = KvServiceClient::new(channel(grpc).await?);
        client.get(with(&authorization, get)).await.err()
    };
    assert_eq!(read().await.map(|status| status.code()), Some(Code::NotFound));

    // A graceful stop transfers leadership and stores the users on disk.
    cluster.stop_node(2).await;
    let revoke = DeleteTokenRequest { id: TokenHash::of(&token).id() };
    let mut operator = admin(cluster.nodes[0].grpc).await.expect("it listens");
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let revoked = loop {
        match operator.delete_token(revoke.clone()).await {
            Ok(revoked) => break revoked.into_inner(),
            Err(status) => assert!(Instant::now() < deadline, "{status}"),
        }
        tokio::time::sleep(ASK_EVERY).await;
    };
    assert_eq!(revoked.pending, ["n3"]);

    cluster.kill_node(0);
    cluster.kill_node(1);
    cluster.start_node(2);
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let status = read().await;
        assert!(status.as_ref().is_none_or(|it| it.code() != Code::NotFound), "it was served");
        if status.as_ref().is_some_and(|it| it.message().contains("missed a revocation")) {
            break;
        }
        assert!(Instant::now() < deadline, "{status:?}");
        tokio::time::sleep(20 * ASK_EVERY).await;
    }
    cluster.heal().await;
    assert_eq!(read().await.map(|status| status.code()), Some(Code::Unauthenticated));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn revoked_token_is_rejected_on_every_node() {
    let _turn = TURN.lock().await;
    let place = tempfile::tempdir().expect("a directory");
    let cluster = secured_cluster(place.path()).await;
    fill(&cluster).await;

    let mut slowest = Took::default();
    for round in 1..=rounds() {
        let took = revoke(&cluster).await;
        for (node, took) in cluster.nodes.iter().zip(&took) {
            println!("revoked {round}: {} {}", node.name, format_delays(took));
            for (slowest, took) in slowest.iter_mut().zip(took) {
                *slowest = (*slowest).max(*took);
            }
        }
    }
    println!("revoked: slowest {}", format_delays(&slowest));
    let [call, streams @ ..] = slowest;
    report_time("rejection of a new request", call, CALLS_MAX);
    for stream in streams {
        report_time("end of an open stream", stream, STREAMS_MAX);
    }
}

fn format_delays([call, session, watch, scan]: &Took) -> String {
    format!("call {call:.1?}, session {session:.1?}, watch {watch:.1?}, scan {scan:.1?}")
}

async fn fill(cluster: &Cluster) {
    let grpc = cluster.nodes[0].grpc;
    let mut client = KvServiceClient::connect(format!("http://{grpc}")).await.expect("it listens");
    let value = format!("\"{}\"", "x".repeat(VALUE_BYTES));
    for batch in (0..VALUES).collect::<Vec<_>>().chunks(200) {
        let entries = batch.iter().map(|number| (format!("k/{number}"), value.clone())).collect();
        let put = BatchPutRequest { entries, ..BatchPutRequest::default() };
        client.batch_put(put).await.expect("stored");
    }
}

/// Creates and returns a new token for the user `ada`, who has the `reader` role.
async fn add_token(cluster: &Cluster) -> String {
    let mut operator = admin(cluster.nodes[0].grpc).await.expect("it listens");
    let roles = Some(Names { names: vec!["reader".to_owned()] });
    let ada = SetUserRequest { name: "ada".to_owned(), roles, ..SetUserRequest::default() };
    operator.set_user(ada).await.expect("an open node");
    let token = make_token(rand::random());
    let hash = TokenHash::of(&token);
    let add = AddTokenRequest {
        user: "ada".to_owned(),
        hash: hash.as_bytes().to_vec().into(),
        ..AddTokenRequest::default()
    };
    let added = operator.add_token(add).await.expect("ada exists").into_inner();
    assert!(added.pending.is_empty(), "every node knows the token: {added:?}");
    token
}

/// Gives a user a token, uses it on all nodes, and revokes it.
async fn revoke(cluster: &Cluster) -> Vec<Took> {
    let token = add_token(cluster).await;
    let mut operator = admin(cluster.nodes[0].grpc).await.expect("it listens");
    let users = cluster.nodes.iter().map(|node| User::begin(node.grpc, &token));
    let mut users = join_all(users).await;
    let revoke = DeleteTokenRequest { id: TokenHash::of(&token).id() };
    let begun = Instant::now();
    let ends = join_all(users.iter_mut().map(|user| user.ends(begun)));
    let (revoked, took) = join(operator.delete_token(revoke), ends).await;
    assert!(revoked.expect("an open node").into_inner().deleted);
    let scans = join_all(users.into_iter().map(|user| user.scan_ends(begun))).await;
    let took = took.into_iter().zip(scans);
    took.map(|((call, operation, watch), scan)| [call, operation, watch, scan]).collect()
}

/// A user at one node, with an open session, an open watch and an open scan.
struct User {
    admin: AdminServiceClient<Channel>,
    authorization: MetadataValue<Ascii>,
    asks: mpsc::Sender<SessionRequest>,
    session: tonic::Streaming<kvstore_net::proto::v1::SessionResponse>,
    watch: tonic::Streaming<kvstore_net::proto::v1::WatchResponse>,
    scan: tonic::Streaming<kvstore_net::proto::v1::ScanResponse>,
}

impl User {
    async fn begin(grpc: SocketAddr, token: &str) -> Self {
        let endpoint = Endpoint::from_shared(format!("http://{grpc}")).expect("an address");
        let authorization = format!("Bearer {token}").parse().expect("a header");
        let channel = endpoint.connect().await.expect("it listens");
        let mut client = KvServiceClient::new(channel.clone());
        let (asks, operations) = mpsc::channel(1);
        let session = with(&authorization, ReceiverStream::new(operations));
        let session = client.session(session).await.expect("a reader").into_inner();
        let all = ScanRequest { prefix: Some("k/".to_owned()), ..ScanRequest::default() };
        let scan = client.scan(with(&authorization, all)).await.expect("a reader");
        let quiet = WatchRequest { keys: vec!["quiet".to_owned()], ..WatchRequest::default() };
        let watch = client.watch(with(&authorization, quiet)).await.expect("a reader");
        let mut user = Self {
            admin: AdminServiceClient::new(channel),
            authorization,
            asks,
            session,
            watch: watch.into_inner(),
            scan: scan.into_inner(),
        };
        call(&mut user.admin, &user.authorization).await.expect("the token is right");
        operation(&user.asks, &mut user.session).await.expect("the token is right");
        assert!(user.scan.message().await.expect("the token is right").is_some());
        user
    }

    /// Returns the times until the node rejected a new request, a session operation, and the watch.
    async fn ends(&mut self, begun: Instant) -> (Duration, Duration, Duration) {
        let Self { admin, authorization, asks, session, watch, .. } = self;
        let calls = refused(begun, async || call(admin, authorization).await);
        let operations = refused(begun, async || operation(asks, session).await);
        let watch = async {
            loop {
                match watch.message().await {
                    Ok(message) => assert!(message.is_some(), "the watch came to its end"),
                    Err(status) => return until(begun, &status),
                }
            }
        };
        join3(calls, operations, watch).await
    }

    /// Reads the rest of the scan, and returns the time until it was rejected.
    async fn scan_ends(mut self, begun: Instant) -> Duration {
        loop {
            match self.scan.message().await {
                Ok(item) => assert!(item.is_some(), "the scan came to its end"),
                Err(status) => return until(begun, &status),
            }
        }
    }
}

async fn call(
    admin: &mut AdminServiceClient<Channel>,
    authorization: &MetadataValue<Ascii>,
) -> Result<(), Status> {
    admin.who_am_i(with(authorization, WhoAmIRequest {})).await.map(drop)
}

fn with<T>(authorization: &MetadataValue<Ascii>, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("authorization", authorization.clone());
    request
}

async fn operation(
    asks: &mpsc::Sender<SessionRequest>,
    session: &mut tonic::Streaming<kvstore_net::proto::v1::SessionResponse>,
) -> Result<(), Status> {
    let get = GetRequest { key: "k/1".to_owned(), ..GetRequest::default() };
    let ask = SessionRequest { id: 1, operation: Some(Operation::Get(get)) };
    asks.send(ask).await.expect("the session is open");
    let answer = session.message().await?.expect("the session is open");
    match answer.result {
        Some(session_response::Result::Status(status)) => {
            Err(Status::new(Code::from_i32(status.code), status.message))
        }
        _ => Ok(()),
    }
}

/// Repeats a request until it is rejected, and returns the elapsed time.
async fn refused(begun: Instant, mut ask: impl AsyncFnMut() -> Result<(), Status>) -> Duration {
    while begun.elapsed() < WAIT_TIMEOUT {
        if let Err(status) = ask().await {
            return until(begun, &status);
        }
        tokio::time::sleep(ASK_EVERY).await;
    }
    panic!("the token is still accepted after {WAIT_TIMEOUT:?}")
}

/// Checks that `status` is an authentication error, and returns the time since `begun`.
fn until(begun: Instant, status: &Status) -> Duration {
    assert_eq!(status.code(), Code::Unauthenticated, "{status}");
    begun.elapsed()
}
