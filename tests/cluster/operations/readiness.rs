//! Tests the readiness that a node reports without a quorum, during a partition and after its
//! removal. Also tests that peers find a node at a new address.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use kvstore_net::proto::admin::StatusRequest;
use kvstore_net::proto::v1::kv_service_client::KvServiceClient;
use kvstore_net::proto::v1::{GetRequest, PutRequest, WatchRequest, put_request};
use tonic::transport::Channel;
use tonic::{Request, Status};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_types::StatusExt as _;

use crate::WAIT_TIMEOUT;
use crate::harness::ports::free_address;
use crate::harness::report_time;
use crate::support::cluster::{Cluster, Setup};
use crate::support::process::{admin, channel};
use crate::support::scenario::TURN;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Time limit within which a rejection counts as immediate. A node that waited for a leader would
/// take four seconds. The limit allows for one request that is still in flight to a dead leader.
const AT_ONCE: Duration = Duration::from_secs(2);

/// Client deadline.
const DEADLINE: Duration = Duration::from_secs(10);

const SERVICES: [&str; 4] =
    ["", "kvstore.v1.KvService", "kvstore.admin.v1.AdminService", "grpc.health.v1.Health"];

/// Returns the HTTP status and body of `path` on a node.
async fn page(http: SocketAddr, path: &str) -> (u16, String) {
    let answer = reqwest::get(format!("http://{http}{path}")).await.expect("it listens");
    (answer.status().as_u16(), answer.text().await.expect("text"))
}

pub(super) async fn is_ready(http: SocketAddr) -> bool {
    page(http, "/actuator/health/readiness").await.0 == 200
}

/// Waits until a node reports the expected readiness.
async fn readiness_is(cluster: &Cluster, node: usize, ready: bool) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let http = cluster.nodes[node].http;
    while is_ready(http).await != ready {
        let name = &cluster.nodes[node].name;
        assert!(Instant::now() < deadline, "{name}: ready is not {ready}\n{}", cluster.tails());
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub(super) async fn serving(grpc: SocketAddr, service: &str) -> ServingStatus {
    let mut client = HealthClient::new(channel(grpc).await.expect("it listens"));
    let request = HealthCheckRequest { service: service.to_owned() };
    client.check(request).await.expect("it is known").into_inner().status()
}

async fn client(grpc: SocketAddr) -> Result<KvServiceClient<Channel>, Status> {
    let connected = KvServiceClient::connect(format!("http://{grpc}")).await;
    connected.map_err(|error| Status::unavailable(error.to_string()))
}

pub(crate) async fn put(grpc: SocketAddr, key: &str) -> Result<(), Status> {
    let content = Some(put_request::Content::Value("1".to_owned()));
    let mut request =
        Request::new(PutRequest { key: key.to_owned(), content, ..PutRequest::default() });
    request.set_timeout(DEADLINE);
    client(grpc).await?.put(request).await.map(drop)
}

pub(crate) async fn get(grpc: SocketAddr, key: &str) -> Result<(), Status> {
    let mut request = Request::new(GetRequest { key: key.to_owned(), ..GetRequest::default() });
    request.set_timeout(DEADLINE);
    client(grpc).await?.get(request).await.map(drop)
}

/// Writes twenty keys, which is enough to write to nearly every shard.
pub(super) async fn puts_all(grpc: SocketAddr) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    for number in 0..20 {
        // Retry, because a shard may be electing a leader.
        while let Err(error) = put(grpc, &format!("all/{number}")).await {
            assert!(Instant::now() < deadline, "every shard has a majority: {error}");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

fn reason(status: &Status) -> String {
    status.get_error_details().error_info().map_or_default(|info| info.reason.clone())
}

/// Waits until the shard health endpoint returns the HTTP status `code`, and every shard in the
/// response satisfies the predicate `is_so`.
async fn every_shard_is(http: SocketAddr, code: u16, is_so: impl Fn(&serde_json::Value) -> bool) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let (told, text) = page(http, "/actuator/health/shards").await;
        let page: serde_json::Value = serde_json::from_str(&text).expect("JSON");
        let shards = page["components"].as_object().expect("shards");
        if told == code && shards.values().all(&is_so) {
            return;
        }
        assert!(Instant::now() < deadline, "{text}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Checks that a node without a quorum reports this on every interface and rejects requests.
async fn assert_reports_no_quorum(cluster: &Cluster, node: usize, missing: &str) {
    readiness_is(cluster, node, false).await;
    let node = &cluster.nodes[node];
    let why = format!("no majority: writes and reads are refused; missing: {missing}");
    let mut operator = admin(node.grpc).await.expect("it listens");
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let status = operator.status(StatusRequest {}).await.expect("it answers").into_inner();
        if !status.ready && status.not_ready_reason == why {
            assert!(!status.writable, "{status:?}");
            break;
        }
        // The node may not have detected yet that its peers are down.
        assert!(Instant::now() < deadline, "{status:?}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    assert_eq!(page(node.http, "/actuator/health/liveness").await.0, 200);
    // Each shard detects the loss of quorum independently.
    let says_why = |shard: &serde_json::Value| {
        let details = &shard["details"];
        shard["status"] == "DOWN" && details["reason"] == why && details["leader"].is_null()
    };
    every_shard_is(node.http, 503, says_why).await;
    for service in SERVICES {
        assert_eq!(serving(node.grpc, service).await, ServingStatus::NotServing, "{service}");
    }
    let (_, metrics) = page(node.http, "/actuator/prometheus").await;
    let leaderless = format!("kvstore_shards{{state=\"leaderless\"}} {}", cluster.shards);
    for line in ["kvstore_ready 0", &leaderless, "kvstore_shards{state=\"led\"} 0"] {
        assert!(metrics.lines().any(|known| known == line), "{line} is missing in\n{metrics}");
    }
    for call in 0..4 {
        let start = Instant::now();
        let key = format!("k{call}");
        let refused = if call % 2 == 0 {
            put(node.grpc, &key).await.expect_err("no majority")
        } else {
            get(node.grpc, &key).await.expect_err("no majority")
        };
        assert_eq!(reason(&refused), "NO_QUORUM", "{refused}");
        report_time("rejection without a quorum", start.elapsed(), AT_ONCE);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn follower_of_a_leader_without_a_quorum_is_not_ready() {
    let _turn = TURN.lock().await;
    let setup = Setup::of(5).whole().with(&[("KVSTORE_HASHRING_REPLICATIONFACTOR", "5")]);
    let mut cluster = Cluster::start(&setup).await;
    puts_all(cluster.nodes[0].grpc).await;

    let leader = cluster.leaders().await.into_values().next().unwrap_or(0);
    (2..5).for_each(|offset| cluster.kill_node((leader + offset) % 5));
    readiness_is(&cluster, (leader + 1) % 5, false).await;

    cluster.heal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn node_without_quorum_reports_it_and_fails_fast() {
    let _turn = TURN.lock().await;
    let mut cluster = Cluster::start(&Setup::of(3)).await;
    for service in SERVICES {
        assert_eq!(serving(cluster.nodes[0].grpc, service).await, ServingStatus::Serving);
    }
    cluster.kill_node(1);
    cluster.kill_node(2);
    assert_reports_no_quorum(&cluster, 0, "n2, n3").await;
    let said = cluster.kvstore(&["health"]).await.expect_err("it is not ready");
    assert!(said.contains("n1 is not ready: no majority"), "{said}");
    let nodes = cluster.kvstore(&["node", "list"]).await.expect("it answers");
    assert_eq!(nodes.matches("down (4 shards have no majority").count(), 2, "{nodes}");
    let shards = cluster.kvstore(&["shard", "list"]).await.expect("it answers");
    assert_eq!(shards.matches("none").count(), 4, "{shards}");
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !cluster.nodes[0].has_logged("not ready: ") {
        assert!(Instant::now() < deadline, "{}", cluster.tails());
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let log = cluster.nodes[0].log_text();
    assert_eq!(log.matches("not ready: ").count(), 1, "{log}");

    // The nodes reconnect although neither is ready.
    cluster.start_node(1);
    readiness_is(&cluster, 0, true).await;
    puts_all(cluster.nodes[0].grpc).await;
    let nodes = cluster.kvstore(&["node", "list"]).await.expect("it answers");
    assert!(nodes.contains("down (its shards remain available)"), "{nodes}");
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn partitioned_node_becomes_unready_and_its_peers_stay_ready() {
    use crate::support::proxy::Link;

    let _turn = TURN.lock().await;
    let cluster = Cluster::start(&Setup::of(3).proxied()).await;
    let network = cluster.network.as_ref().expect("it is proxied");
    let cut = |cut| {
        for other in [1, 2] {
            network.set(0, other, Link { cut, ..Link::default() });
            network.set(other, 0, Link { cut, ..Link::default() });
        }
    };
    // Wait until every replica has log entries, because only then does it know the other voters.
    let has_entries = |shard: &serde_json::Value| shard["details"]["lastIndex"] != 0;
    every_shard_is(cluster.nodes[0].http, 200, has_entries).await;
    let mut watching = client(cluster.nodes[0].grpc).await.expect("it listens");
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let mut watch = loop {
        match watching.watch(WatchRequest::default()).await {
            Ok(watch) => break watch.into_inner(),
            Err(status) => assert!(Instant::now() < deadline, "no history begins: {status}"),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    cut(true);
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while is_ready(cluster.nodes[0].http).await {
        assert!(Instant::now() < deadline, "it does not notice:\n{}", cluster.tails());
        for other in [1, 2] {
            assert!(is_ready(cluster.nodes[other].http).await, "an election takes no node out");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    assert_reports_no_quorum(&cluster, 0, "n2, n3").await;
    puts_all(cluster.nodes[1].grpc).await;
    // The partitioned node cannot see these puts. Its watch must fail, because silence would
    // suggest that nothing changed.
    let ended = async {
        loop {
            match watch.message().await {
                Ok(message) => assert!(message.is_some_and(|it| it.events.is_empty())),
                Err(status) => return status,
            }
        }
    };
    let ended = tokio::time::timeout(WAIT_TIMEOUT, ended).await.expect("the watch ends");
    assert_eq!(reason(&ended), "NO_QUORUM", "{ended}");
    cut(false);
    readiness_is(&cluster, 0, true).await;
    puts_all(cluster.nodes[0].grpc).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn a_node_that_comes_back_at_another_port_is_found_there() {
    let _turn = TURN.lock().await;
    let mut cluster = Cluster::start(&Setup::of(3)).await;
    // Restart the third node on a new port. On all nodes, `kvstore.cluster.members` still lists the
    // old port.
    cluster.kill_node(2);
    cluster.nodes[2].grpc = free_address();
    cluster.start_node(2);
    cluster.ready().await;
    cluster.all_see("n3", "up").await;
    let list = cluster.kvstore(&["node", "list"]).await.expect("it answers");
    assert!(list.contains(&cluster.nodes[2].grpc.to_string()), "{list}");
    cluster.kill_node(1);
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while put(cluster.nodes[0].grpc, "k").await.is_err() {
        assert!(Instant::now() < deadline, "two of three are alive:\n{}", cluster.tails());
    }
    puts_all(cluster.nodes[0].grpc).await;
    puts_all(cluster.nodes[2].grpc).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn nodes_that_move_all_at_once_find_each_other() {
    let _turn = TURN.lock().await;
    let mut cluster = Cluster::start(&Setup::of(3)).await;
    put(cluster.nodes[0].grpc, "kept").await.expect("it is ready");
    cluster.kill_all();
    for node in &mut cluster.nodes {
        node.grpc = free_address();
    }
    let members = cluster.nodes.iter().map(|node| format!("{}={}", node.name, node.grpc));
    let members = members.collect::<Vec<_>>().join(",");
    for node in 0..3 {
        cluster.nodes[node].set("KVSTORE_CLUSTER_MEMBERS", &members);
        cluster.start_node(node);
    }
    cluster.ready().await;
    get(cluster.nodes[1].grpc, "kept").await.expect("it was acknowledged");
    for node in 0..3 {
        cluster.all_see(&format!("n{}", node + 1), "up").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn removed_node_reports_not_serving_on_every_interface() {
    let _turn = TURN.lock().await;
    let mut cluster = Cluster::start(&Setup::of(3)).await;
    let left = cluster.join().await;
    cluster.kvstore(&["node", "remove", "n4"]).await.expect("there are three others");
    cluster.serves_nothing(left, "this node has left its cluster").await;
    readiness_is(&cluster, left, false).await;
    for service in SERVICES {
        let status = serving(cluster.nodes[left].grpc, service).await;
        assert_eq!(status, ServingStatus::NotServing, "{service}");
    }
    cluster.settles(&["n1", "n2", "n3"]).await;
    cluster.forget(left).await;
}
