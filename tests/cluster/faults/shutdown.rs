//! Tests that a shutdown ends, even if the node has lost its quorum or hangs on its disk.

use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use kvstore_net::proto::v1::GetRequest;
use rustix::process::Signal;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::WAIT_TIMEOUT;
use crate::support::cluster::{Cluster, Setup};
use crate::support::scenario::TURN;

/// Timeouts that outlast the test, so that a node that waits for one of them fails the test.
const LONG_TIMEOUTS: [(&str, &str); 2] =
    [("KVSTORE_SHUTDOWN_TIMEOUT", "10m"), ("KVSTORE_LIMITS_DEADLINEDEFAULT", "1m")];

/// Writes keys that expire after a second, and counts the acknowledged writes.
async fn write_expiring_keys(node: SocketAddr, acknowledged: watch::Sender<usize>) {
    let client = reqwest::Client::new();
    loop {
        let url = format!("http://{node}/api/v1/json/{}?ttl=1", rand::random::<u64>());
        match client.put(url).body("1").send().await {
            Ok(response) if response.status().is_success() => {
                acknowledged.send_modify(|count| *count += 1);
            }
            _ => sleep(Duration::from_millis(10)).await,
        }
    }
}

/// Starts writers on every node, and returns them once their keys have begun to expire.
async fn start_load(cluster: &Cluster) -> JoinSet<()> {
    let (acknowledged, mut count) = watch::channel(0);
    let mut writers = JoinSet::new();
    for node in cluster.nodes.iter().flat_map(|node| [node.http; 3]) {
        writers.spawn(write_expiring_keys(node, acknowledged.clone()));
    }
    let expiring = async {
        count.wait_for(|count| *count >= 20).await.expect("the writers run");
        cluster.kvstore_until_ok(&["put", "marker", "1", "--ttl", "1"]).await;
        let marker = GetRequest { key: "marker".to_owned(), ..GetRequest::default() };
        let client = cluster.client(0);
        while !matches!(client.get(marker.clone()).await, Ok(None)) {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(WAIT_TIMEOUT, expiring).await.expect("keys are written and expire");
    writers
}

async fn restart_all_nodes(setup: Setup) {
    let _turn = TURN.lock().await;
    let mut cluster = Cluster::start(&setup.with(&LONG_TIMEOUTS)).await;
    cluster.kvstore_until_ok(&["put", "kept", "42"]).await;
    let writers = start_load(&cluster).await;
    for node in &cluster.nodes {
        node.signal(Signal::TERM);
    }
    for node in &mut cluster.nodes {
        assert_eq!(node.ended().await.code(), Some(0), "{}", node.name);
    }
    drop(writers);
    cluster.heal().await;
    cluster.kvstore_until_ok(&["get", "kept"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_stop_together_while_keys_expire() {
    restart_all_nodes(Setup::of(3).whole()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn five_nodes_stop_together_while_keys_expire() {
    restart_all_nodes(Setup::of(5)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn leader_stops_while_its_followers_are_frozen() {
    let _turn = TURN.lock().await;
    let mut cluster = Cluster::start(&Setup::of(3).whole().with(&LONG_TIMEOUTS)).await;
    let _writers = start_load(&cluster).await;
    let leader = cluster.leader_of(0).await.unwrap_or_default();
    for follower in (0..3).filter(|node| *node != leader) {
        cluster.nodes[follower].pause();
    }
    assert_eq!(cluster.stop_node(leader).await.code(), Some(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_hangs_on_its_disk_exits_at_the_timeout() {
    let _turn = TURN.lock().await;
    let mut cluster = Cluster::start(&Setup::of(1)).await;
    cluster.kill_node(0);
    // Opening a named pipe blocks, as a file on an unresponsive disk does.
    let identity = cluster.nodes[0].path("data/identity.json");
    std::fs::remove_file(&identity).expect("the node has stored its identity");
    assert!(Command::new("mkfifo").arg(identity).status().expect("mkfifo runs").success());
    cluster.nodes[0].set("KVSTORE_SHUTDOWN_TIMEOUT", "1s");
    // The node warns about this setting once it has installed its signal handlers.
    cluster.nodes[0].set("KVSTORE_STORAGE_SYNC", "never");
    cluster.start_node(0);
    cluster.logs(0, "kvstore.storage.sync is never").await;
    assert_eq!(cluster.stop_node(0).await.code(), Some(1));
}
