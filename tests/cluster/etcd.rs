//! Clusters in etcd mode: creating one, inheriting the mode, failing over, and recovering.

use std::path::Path;
use std::time::Instant;

use kvstore_net::proto::etcd::etcdserverpb::cluster_client::ClusterClient;
use kvstore_net::proto::etcd::etcdserverpb::kv_client::KvClient;
use kvstore_net::proto::etcd::etcdserverpb::{MemberListRequest, PutRequest, RangeRequest};
use kvstore_net::proto::v1::kv_service_client::KvServiceClient;
use kvstore_net::proto::v1::{
    self, SessionRequest, put_request, session_request, session_response,
};
use kvstore_server::NO_RESTART_HELPS;
use tonic::Code;
use tonic::transport::{Channel, Endpoint};

use crate::WAIT_TIMEOUT;
use crate::backup::recovery::recover;
use crate::harness::ports::free_address;
use crate::harness::program;
use crate::support::cluster::{Cluster, Setup};
use crate::support::operator::POLL_INTERVAL;
use crate::support::process::Process;
use crate::support::scenario::TURN;

const ENABLED: &str = "KVSTORE_ETCD_ENABLED";
const PORT: &str = "KVSTORE_ETCD_PORT";

/// More than the value limit of an ordinary cluster.
const LARGE_VALUE_BYTES: usize = 1_200 << 10;

async fn start(nodes: usize) -> Cluster {
    Cluster::start(&Setup::of(nodes).whole().with(&[(ENABLED, "true"), (PORT, "0")])).await
}

/// Creates a node that is not part of `Cluster`, and so has none of its etcd settings.
fn plain_node(name: &str, parent: &Path, settings: &[(&str, &str)]) -> Process {
    let mut node = Process::new(name, free_address(), &parent.join(name), Vec::new());
    node.set("KVSTORE_HASHRING_SHARDS", "4");
    for (name, value) in settings {
        node.set(name, value);
    }
    node
}

/// Waits until `condition` returns a value.
pub(crate) async fn eventually<T>(what: &str, mut condition: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        if let Some(value) = condition().await {
            return value;
        }
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the URL of the etcd port that the node has logged.
pub(crate) async fn etcd_url(node: &Process) -> String {
    let logged = async || {
        let log = node.log_text();
        let address = log.split_whitespace().find_map(|word| word.strip_prefix("etcd="))?;
        Some(format!("http://{address}"))
    };
    eventually("the node logs its etcd port", logged).await
}

pub(crate) async fn connect(url: String) -> Channel {
    let endpoint = Endpoint::from_shared(url).expect("a URL").timeout(WAIT_TIMEOUT);
    endpoint.connect().await.expect("the node listens")
}

/// Stores a value, and returns the new revision.
pub(crate) async fn put(node: &Process, key: &'static str, value: impl Into<Vec<u8>>) -> i64 {
    let request = PutRequest { key: key.into(), value: value.into().into(), ..Default::default() };
    let response = KvClient::new(connect(etcd_url(node).await).await).put(request).await;
    response.expect("the put succeeds").into_inner().header.expect("a header").revision
}

/// Returns a key's value and its number of writes.
async fn get(node: &Process, key: &'static str) -> (Vec<u8>, i64) {
    let request = RangeRequest { key: key.into(), ..Default::default() };
    let response = KvClient::new(connect(etcd_url(node).await).await).range(request).await;
    let found = response.expect("the read succeeds").into_inner().kvs.pop().expect("the key");
    (found.value.into(), found.version)
}

/// Waits until the first node lists exactly the etcd ports of `nodes`, which are sorted by name.
async fn await_member_list(nodes: &[Process]) {
    let mut expected = Vec::new();
    for node in nodes {
        expected.push(etcd_url(node).await);
    }

    let mut client = ClusterClient::new(connect(expected[0].clone()).await);
    let is_listed = async || {
        let listed = client.member_list(MemberListRequest::default()).await.ok()?.into_inner();
        let mut members = listed.members;
        members.sort_by(|left, right| left.name.cmp(&right.name));
        let urls: Vec<_> = members.into_iter().flat_map(|member| member.client_ur_ls).collect();
        (urls == expected).then_some(())
    };
    eventually("all etcd ports are listed", is_listed).await;
}

/// Starts a node, and checks that it exits with an error that contains `message`.
async fn assert_start_fails(node: &mut Process, message: &str) {
    node.start();
    assert_eq!(node.ended().await.code(), Some(NO_RESTART_HELPS.into()), "{}", node.tail());
    assert!(node.has_logged(message), "{}", node.tail());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revisions_continue_after_a_leader_crash() {
    let _turn = TURN.lock().await;
    let mut cluster = start(3).await;
    await_member_list(&cluster.nodes).await;
    for (revision, node) in (2..).zip(&cluster.nodes) {
        assert_eq!(put(node, "key", "before").await, revision);
    }

    // The crashed leader restarts without the flag, and with another etcd port.
    for node in &mut cluster.nodes {
        node.set(ENABLED, "false");
    }
    cluster.replace_leader(0).await;
    await_member_list(&cluster.nodes).await;

    assert_eq!(put(&cluster.nodes[0], "key", "after").await, 5);
    for node in &cluster.nodes {
        assert_eq!(get(node, "key").await, (b"after".into(), 4));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_without_etcd_settings_inherits_the_mode() {
    let _turn = TURN.lock().await;
    let mut cluster = start(1).await;
    assert_eq!(put(&cluster.nodes[0], "key", "standalone").await, 2);

    // Such a node opens the default port, so it gets a loopback address that no other test uses.
    let seed = cluster.nodes[0].grpc.to_string();
    let mut joiner =
        plain_node("n2", &cluster.nodes[0].path(""), &[("KVSTORE_CLUSTER_JOIN", &seed)]);
    let [high, low] = joiner.grpc.port().to_be_bytes();
    joiner.move_to([127, 58, high, low].into());
    joiner.start();
    cluster.nodes.push(joiner);
    cluster.ready().await;
    cluster.settles(&["n1", "n2"]).await;
    await_member_list(&cluster.nodes).await;
    assert_eq!(put(&cluster.nodes[1], "large", vec![0xff; LARGE_VALUE_BYTES]).await, 3);

    cluster.kill_node(1);
    cluster.start_node(1);
    cluster.ready().await;
    cluster.kvstore_until_ok(&["shard", "move-leader", "0", "n2"]).await;
    assert_eq!(put(&cluster.nodes[1], "key", "replicated").await, 4);
    assert_eq!(get(&cluster.nodes[0], "key").await, (b"replicated".into(), 2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn five_nodes_serve_one_shard_and_never_split() {
    let _turn = TURN.lock().await;
    let cluster = start(5).await;
    await_member_list(&cluster.nodes).await;
    for (revision, node) in (2..).zip(&cluster.nodes) {
        assert_eq!(put(node, "key", node.name.clone()).await, revision);
        assert_eq!(get(node, "key").await, (node.name.clone().into(), revision - 1));
    }

    for option in ["--yes", "--dry-run", "--postpone=1h", "--cancel"] {
        let error = cluster.kvstore(&["cluster", "split", option]).await.expect_err(option);
        assert!(error.contains("etcd mode never splits"), "{error}");
    }
    let status = cluster.kvstore(&["status"]).await.expect("all nodes respond");
    assert!(status.contains("etcd mode") && !status.contains("split"), "{status}");

    // An ordinary cluster with five initial members would have begun its split at once.
    let seen = cluster.seen().await.expect("a node responds");
    assert_eq!(seen.shards.len(), 1);
    assert_eq!((seen.shards[0].replicas.len(), &seen.shards[0].change), (5, &None));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn new_members_vote_until_a_replication_factor_is_set() {
    let _turn = TURN.lock().await;
    let mut cluster = start(3).await;
    put(&cluster.nodes[0], "key", "before").await;

    cluster.join().await;
    let names = ["n1", "n2", "n3", "n4", "n5"];
    cluster.settles_when(&names[..4], |seen| seen.shards[0].replicas.len() == 4).await;

    cluster.kvstore_until_ok(&["cluster", "settings", "--replication-factor", "4"]).await;
    let last = cluster.join().await;
    cluster.settles_when(&names, |seen| seen.shards[0].replicas.len() == 4).await;
    cluster.ready().await;
    assert_eq!(get(&cluster.nodes[last], "key").await, (b"before".into(), 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn mode_survives_a_renewal_and_a_recovery() {
    let _turn = TURN.lock().await;
    let quick = crate::membership::renewal::QUICK;
    let setup = Setup::of(3).whole().with(&[(ENABLED, "true"), (PORT, "0")]).with(&quick);
    let mut cluster = Cluster::start(&setup).await;
    put(&cluster.nodes[0], "key", "first").await;

    cluster.kill_node(2);
    cluster.nodes[2].wipe();
    cluster.kvstore_until_ok(&["node", "renew", "n3"]).await;
    cluster.start_node(2);
    cluster.ready().await;
    cluster.settles(&["n1", "n2", "n3"]).await;
    let revision = put(&cluster.nodes[2], "key", "second").await;
    assert_eq!(revision, 3);

    // The read makes sure that the surviving node has the last write.
    assert_eq!(get(&cluster.nodes[2], "key").await, (b"second".into(), 2));
    cluster.kill_all();
    let mut survivor = plain_node("n3", &cluster.nodes[2].path(""), &[(PORT, "0")]);
    let from = [cluster.nodes[2].path("data")];
    recover(&from, &survivor.path("data"), &["--accept-loss"]).expect("the node has a replica");
    survivor.start();
    survivor.ready().await;

    let recovered = put(&survivor, "key", "third").await;
    assert!(recovered > revision + 1, "lost revisions are skipped");
    assert!(recovered < 100_000_000_000_000, "{recovered} has more than 14 digits");
    assert_eq!(get(&survivor, "key").await, (b"third".into(), 3));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mode_survives_the_restore_of_a_node_copy() {
    let cluster = start(1).await;
    let revision = put(&cluster.nodes[0], "key", "copied").await;
    let created = cluster.kvstore(&["backup", "create", "-o", "json"]).await.expect("a copy");
    let created: serde_json::Value = serde_json::from_str(&created).expect("JSON");

    let mut restored = plain_node("n9", &cluster.nodes[0].path(""), &[(PORT, "0")]);
    let mut restore = program();
    restore.args(["backup", "restore", created["path"].as_str().expect("a path")]);
    restore.args(["--node-id", "n9", "--set", "kvstore.hash-ring.shards=4", "--data-dir"]);
    let output = restore.arg(restored.path("data")).output().expect("the program is built");
    assert!(output.status.success(), "{output:?}");
    restored.start();
    restored.ready().await;

    assert_eq!(get(&restored, "key").await, (b"copied".into(), 1));
    assert!(put(&restored, "key", "new").await > revision + 1, "later revisions are skipped");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ordinary_cluster_cannot_enter_etcd_mode() {
    let mut cluster = Cluster::start(&Setup::of(1).whole()).await;
    let seed = cluster.nodes[0].grpc.to_string();
    let settings = [("KVSTORE_CLUSTER_JOIN", &*seed), (ENABLED, "true"), (PORT, "0")];
    let mut joiner = plain_node("n2", &cluster.nodes[0].path(""), &settings);
    assert_start_fails(&mut joiner, "this cluster was created without it").await;
    assert_eq!(cluster.seen().await.expect("the node responds").nodes.len(), 1);

    cluster.stop_node(0).await;
    let node = &mut cluster.nodes[0];
    let identity = std::fs::read(node.path("data/identity.json")).expect("an identity");
    node.set(PORT, "0");
    assert_start_fails(node, "kvstore.etcd.port has no effect without etcd mode").await;
    node.set(ENABLED, "true");
    assert_start_fails(node, "was created without etcd mode").await;
    assert_eq!(std::fs::read(node.path("data/identity.json")).expect("an identity"), identity);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn initial_members_must_agree_on_the_mode() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut nodes = ["n1", "n2"].map(|name| plain_node(name, directory.path(), &[]));
    let members = format!("n1={},n2={}", nodes[0].grpc, nodes[1].grpc);
    nodes[0].set(ENABLED, "true");
    nodes[0].set(PORT, "0");
    for node in &mut nodes {
        node.set("KVSTORE_CLUSTER_MEMBERS", &members);
        node.start();
    }

    let rejected = async || nodes.iter_mut().position(Process::has_ended);
    let rejected = eventually("a node is rejected", rejected).await;
    let message = "node n1 is configured for etcd mode, but node n2 is not";
    assert!(nodes[rejected].has_logged(message), "{}", nodes[rejected].tail());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn session_reads_but_does_not_write() {
    let cluster = start(1).await;
    let node = &cluster.nodes[0];
    put(node, "key", "1").await;

    let content = Some(put_request::Content::Value("2".into()));
    let write = v1::PutRequest { key: "key".into(), content, ..Default::default() };
    let read = v1::GetRequest { key: "key".into(), ..Default::default() };
    let operations =
        [session_request::Operation::Put(write), session_request::Operation::Get(read)];
    let requests = operations.map(|operation| SessionRequest { id: 0, operation: Some(operation) });
    let mut client = KvServiceClient::new(connect(format!("http://{}", node.grpc)).await);
    let responses = client.session(futures::stream::iter(requests)).await;
    let mut responses = responses.expect("the session opens").into_inner();

    let mut next =
        async || responses.message().await.expect("no error").expect("a response").result;
    let Some(session_response::Result::Status(status)) = next().await else {
        panic!("the write was not rejected");
    };
    assert_eq!(Code::from(status.code), Code::FailedPrecondition);
    assert!(status.message.contains("a session cannot write in etcd mode"), "{}", status.message);
    assert!(matches!(next().await, Some(session_response::Result::Get(_))));
    assert_eq!(get(node, "key").await, (b"1".into(), 1));
}
