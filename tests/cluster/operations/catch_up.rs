//! Tests every signal on which maintenance waits, while a restarted node receives a throttled snapshot.

use std::os::unix::net::UnixDatagram;
use std::time::{Duration, Instant};

use kvstore_net::proto::etcd::etcdserverpb::RangeRequest;
use kvstore_net::proto::etcd::etcdserverpb::kv_client::KvClient;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use serde_json::Value;
use tonic_health::pb::health_check_response::ServingStatus;

use super::readiness::{is_ready, puts_all, serving};
use crate::etcd::{connect, etcd_url, eventually, put};
use crate::harness::report_time;
use crate::support::cluster::{Cluster, Setup};
use crate::support::nemesis::SMALL_LOG;
use crate::support::process::Process;
use crate::support::scenario::TURN;

/// etcd mode adds etcd's probes. At this rate, the snapshot would take minutes.
const SETTINGS: [(&str, &str); 3] = [
    ("KVSTORE_ETCD_ENABLED", "true"),
    ("KVSTORE_ETCD_PORT", "0"),
    ("KVSTORE_CLUSTER_MOVERATE", "20KB"),
];

/// Runs a command against `node`, and returns its JSON output whatever its exit code.
fn run(cluster: &Cluster, node: &Process, arguments: &[&str]) -> Value {
    let mut command = cluster.command(arguments);
    command.env("KVSTORE_ENDPOINTS", format!("http://{}", node.grpc)).args(["-o", "json"]);
    let output = command.output().expect("the program is built");
    serde_json::from_slice(&output.stdout).unwrap_or_default()
}

async fn assert_probes(cluster: &Cluster, node: &Process, expected: bool) {
    assert_eq!(is_ready(node.http).await, expected);
    assert_eq!(serving(node.grpc, "").await == ServingStatus::Serving, expected);
    assert_eq!(run(cluster, node, &["health"])["ready"], expected);

    let url = etcd_url(node).await;
    for (path, passes) in [("readyz", expected), ("health", expected), ("livez", true)] {
        let response = reqwest::get(format!("{url}/{path}")).await.expect("the node listens");
        assert_eq!(response.status().is_success(), passes, "{path}");
    }

    let endpoint_health = RangeRequest { key: "health".into(), ..Default::default() };
    let response = KvClient::new(connect(url).await).range(endpoint_health).await;
    assert_eq!(response.is_ok(), expected, "{response:?}");
}

fn doctor_finds_lag(cluster: &Cluster, node: &Process) -> bool {
    let report = run(cluster, node, &["doctor"]);
    let mut findings = report["findings"].as_array().expect("a report").iter();
    findings.any(|finding| finding["name"] == "catching_up" && finding["nodes"][0] == node.name)
}

/// Writes 4 MiB that cannot be compressed, and then small values while the logs are compacted.
async fn outrun_log(node: &Process) {
    puts_all(node.grpc).await;
    let mut random = StdRng::seed_from_u64(0);
    for key in ["a", "b", "c", "d"] {
        let mut value = vec![0; 1 << 20];
        random.fill_bytes(&mut value);
        put(node, key, value).await;
    }

    // No API reports the start of the log, so outlast several passes of the compaction.
    for _ in 0..50 {
        put(node, "small", [0; 1_024]).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn node_is_not_ready_during_its_snapshot_which_is_unthrottled_for_a_quorum() {
    let _turn = TURN.lock().await;
    let mut cluster = Cluster::start(&Setup::of(3).whole().with(&SETTINGS).with(&SMALL_LOG)).await;
    cluster.stop_node(2).await;
    outrun_log(&cluster.nodes[0]).await;

    let path = cluster.nodes[2].path("notify");
    let systemd = UnixDatagram::bind(&path).expect("a new socket");
    cluster.nodes[2].set("NOTIFY_SOCKET", path.to_str().expect("a UTF-8 path"));
    let notified = std::thread::spawn(move || {
        let mut message = [0; 1_024];
        while !message.starts_with(b"READY=1") {
            systemd.recv(&mut message).expect("a notification");
        }
    });
    cluster.start_node(2);

    let lagging = &cluster.nodes[2];
    eventually("the node reports its backlog", async || {
        let health = run(&cluster, lagging, &["health"]);
        assert_ne!(health["ready"], true, "the node is ready without its data");
        let reason = health["reason"].as_str()?;
        (reason.starts_with("1 of 2") && reason.contains("has applied")).then_some(())
    })
    .await;

    let follower = 1 - cluster.leader_of(0).await.expect("two nodes are a quorum");
    let next = cluster.nodes[follower].name.clone();
    let error = cluster.kvstore(&["node", "cordon", &next]).await.expect_err("n3 lags");
    assert!(
        error.contains("leave 1 of 1 shards without a quorum, because n3 is catching up"),
        "{error}"
    );
    assert!(doctor_finds_lag(&cluster, lagging));
    assert_probes(&cluster, lagging, false).await;
    assert_probes(&cluster, &cluster.nodes[follower], true).await;
    assert!(!notified.is_finished() && !lagging.has_logged(" ready node="));

    // The operator ignores all of that.
    cluster.stop_node(follower).await;
    let stopped = Instant::now();
    puts_all(cluster.nodes[1 - follower].grpc).await;
    report_time("writes that depend on a snapshot", stopped.elapsed(), Duration::from_secs(5));
    cluster.logs(2, "installed a snapshot").await;
    cluster.logs(2, " ready node=").await;

    eventually("systemd is notified", async || notified.is_finished().then_some(())).await;
    notified.join().expect("the socket works");
    let recovered = &cluster.nodes[2];
    assert_probes(&cluster, recovered, true).await;
    assert!(!doctor_finds_lag(&cluster, recovered));
    assert_eq!(run(&cluster, recovered, &["node", "cordon", &next])["cordoned"], true);
}
