//! Tests that greedy clients can neither exhaust a small node's memory nor disturb another user.
//!
//! `KVSTORE_TEST_LOAD` multiplies the loads. `KVSTORE_TEST_CGROUP` names the directory of a memory
//! cgroup to move the node into.
#![cfg(target_os = "linux")]

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use kvstore_net::proto::v1::session_request::Operation;
use kvstore_net::proto::v1::{RangeRequest, ScanRequest, SessionRequest, WatchRequest};
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpSocket, TcpStream};

use crate::support::greedy::{DeafConnection, SharedNode, User, framed, gzip, probe};
use crate::support::node::{eventually, get, put};

const MEMORY_MIB: u64 = 256;

/// Starts a small node that holds 4 MB under `big/`.
async fn small_node() -> SharedNode {
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files).expect("the soft limit may be raised");
    let node = SharedNode::start(&[&format!("kvstore.memory={MEMORY_MIB}MB")]).await;
    if let Ok(cgroup) = std::env::var("KVSTORE_TEST_CGROUP") {
        let id = node.program.id().to_string();
        std::fs::write(format!("{cgroup}/cgroup.procs"), id).expect("the cgroup is writable");
    }
    let mut client = node.client(User::Good).await;
    for number in 0..4 {
        client.put(put(format!("big/{number}"), large_value())).await.expect("stored");
    }
    node
}

fn large_value() -> String {
    format!("\"{}\"", "x".repeat(1_000_000))
}

fn assert_within_memory(node: &SharedNode) {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.program.id()));
    let status = status.expect("the node is alive");
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
    let peak = peak.expect("the node is alive").trim().parse::<u64>().expect("a number") >> 10;
    println!("peak resident memory: {peak} MiB");
    assert!(peak < MEMORY_MIB, "the node used {peak} MiB");
}

fn big_range() -> RangeRequest {
    RangeRequest { prefix: Some("big/".to_owned()), ..RangeRequest::default() }
}

/// One kind of call that ties up the node's memory. `connections` is the number of connections, and
/// `calls` is the number of calls on each connection.
struct Load {
    user: Option<User>,
    path: &'static str,
    body: Bytes,
    is_complete: bool,
    connections: usize,
    calls: usize,
}

impl Load {
    fn of(path: &'static str, message: &impl prost::Message) -> Self {
        let body = framed(false, &message.encode_to_vec());
        Self { user: Some(User::Greedy), path, body, is_complete: true, connections: 1, calls: 1 }
    }

    async fn run(self, node: &SharedNode, factor: usize) -> Vec<DeafConnection> {
        let mut open = Vec::new();
        for _ in 0..self.connections * factor {
            let Some(mut connection) = node.deaf_connection(self.user).await else { continue };
            for _ in 0..self.calls {
                connection.call(self.path, self.body.clone(), self.is_complete).await;
            }
            open.push(connection);
        }
        open
    }
}

fn loads() -> [Load; 7] {
    let range = SessionRequest { id: 1, operation: Some(Operation::Range(big_range())) };
    let session = Load::of("kvstore.v1.KvService/Session", &range);
    let keys = (0..2_000).map(|number| format!("{number:04000}")).collect();
    let watch = WatchRequest { keys, ..WatchRequest::default() };
    let scan = ScanRequest { prefix: Some("big/".to_owned()), ..ScanRequest::default() };
    let empty_operations = gzip(&[0x12, 0].repeat(8_000_000));
    [
        Load { connections: 300, ..Load::of("kvstore.v1.KvService/Range", &big_range()) },
        Load { calls: 300, ..Load::of("kvstore.v1.KvService/Get", &get("big/0")) },
        Load { calls: 100, ..Load::of("kvstore.v1.KvService/Scan", &scan) },
        Load { body: session.body.repeat(100).into(), is_complete: false, ..session },
        Load { calls: 12, ..Load::of("kvstore.v1.KvService/Watch", &watch) },
        Load {
            user: Some(User::Roleless),
            body: framed(true, &empty_operations),
            ..Load::of("kvstore.v1.KvService/Txn", &())
        },
        Load {
            user: None,
            body: framed(false, &vec![0; (4 << 20) - 8]).slice(..(4 << 20) - 8),
            is_complete: false,
            calls: 80,
            ..Load::of("grpc.health.v1.Health/Check", &())
        },
    ]
}

/// Requests the large range `count` times each over REST and gRPC-Web, and reads no response.
async fn unread_http1_ranges(node: &SharedNode, count: usize) -> Vec<TcpStream> {
    let headers = format!("host: a\r\nauthorization: {}", User::Greedy.authorization());
    let rest = format!("GET /api/v1/kv/range?prefix=big/ HTTP/1.1\r\n{headers}\r\n\r\n");
    let body = framed(false, &prost::Message::encode_to_vec(&big_range()));
    let web = format!(
        "POST /kvstore.v1.KvService/Range HTTP/1.1\r\n{headers}\r\ncontent-type: application/grpc-web\r\ncontent-length: {}\r\n\r\n",
        body.len()
    );
    let requests = [rest.into_bytes(), [web.as_bytes(), &body].concat()];
    let mut open = Vec::new();
    for request in requests.iter().cycle().take(2 * count) {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.set_recv_buffer_size(4096).expect("a small buffer");
        if let Ok(mut stream) = socket.connect(node.http_address()).await
            && stream.write_all(request).await.is_ok()
        {
            open.push(stream);
        }
    }
    open
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn greedy_loads_together_leave_the_node_and_other_users_unharmed() {
    let factor = std::env::var("KVSTORE_TEST_LOAD").map_or(1, |it| it.parse().expect("a number"));
    let (node, loads) = (small_node().await, loads());
    let (mut good, is_over) = (node.client(User::Good).await, AtomicBool::new(false));
    let greedy = async {
        let grpc = join_all(loads.map(|load| load.run(&node, factor)));
        let open = tokio::join!(grpc, unread_http1_ranges(&node, 50 * factor));
        eventually("the loads take memory", || async { node.charged_bytes().await > 2e7 }).await;
        // Keep the greedy connections open until the node's timeouts for unread responses and
        // incomplete request bodies have expired too.
        tokio::time::sleep(Duration::from_secs(20)).await;
        drop(open);
        is_over.store(true, Ordering::Relaxed);
    };
    let probe = probe();
    let well_behaved = async {
        let mut rounds = 0;
        while !is_over.load(Ordering::Relaxed) {
            good.put(put("own", rounds.to_string())).await.expect("a put succeeds");
            good.get(get("big/1")).await.expect("a get succeeds");
            let page = good.range(big_range()).await.expect("a range succeeds");
            assert_eq!(page.into_inner().items.len(), 4);
            let health = probe.get(format!("{}/actuator/health", node.program.http)).send().await;
            assert_eq!(health.expect("a probe can connect").status(), 200);
            rounds += 1;
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        println!("the other user completed {rounds} rounds");
    };
    tokio::join!(greedy, well_behaved);
    assert_within_memory(&node);
    eventually("all charges end", || async { node.charged_bytes().await == 0.0 }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn idle_watchers_keep_no_copy_of_a_large_change() {
    let node = small_node().await;
    let mut client = node.client(User::Good).await;
    let mut watches = Vec::new();
    for _ in 0..400 {
        let request = WatchRequest { keys: vec!["big/0".to_owned()], ..WatchRequest::default() };
        let mut watch = client.watch(request).await.expect("it starts").into_inner();
        watch.message().await.expect("the first token");
        watches.push(watch);
    }
    // Use a new connection, because the unread watch events fill the flow-control window of the
    // watch's connection.
    let mut writer = node.client(User::Good).await;
    writer.put(put("big/0", large_value())).await.expect("stored");
    let changes = watches.iter_mut().map(async |watch| {
        let message = watch.message().await.expect("no error").expect("the change");
        assert_eq!(message.events.len(), 1);
    });
    join_all(changes).await;
    assert_within_memory(&node);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn empty_elements_are_rejected_before_they_are_decoded() {
    let node = small_node().await;
    let mut connection = node.deaf_connection(Some(User::Roleless)).await.expect("it connects");
    let txn = [0x12, 0].repeat(4_000_000);
    for body in [framed(false, &txn), framed(true, &gzip(&txn))] {
        connection.call("kvstore.v1.KvService/Txn", body, true).await;
        let error = connection.last_error().await.expect("it is rejected");
        assert!(error.message().contains("kvstore.limits.batch-entries"), "{error:?}");
    }
    let json = format!("{{\"operations\": [{}{{}}]}}", "{},".repeat(4_000_000));
    let request = reqwest::Client::new().post(format!("{}/api/v1/txn", node.program.http));
    let response = request.header("content-encoding", "gzip").body(gzip(json.as_bytes())).send();
    let text = response.await.expect("a response").text().await.expect("a body");
    assert!(text.contains("kvstore.limits.batch-entries"), "{text}");
    assert_within_memory(&node);
}
