//! The initial members lose their data while nodes that joined later survive. The tests follow the
//! remedies in the nodes' messages.

use std::ops::Range;
use std::time::Instant;

use crate::WAIT_TIMEOUT;
use crate::backup::recovery::recover;
use crate::harness::program;
use crate::membership::renewal::renew;
use crate::support::cluster::{Cluster, Setup};
use crate::support::operator::POLL_INTERVAL;
use crate::support::scenario::TURN;

const INITIAL_STATE: &str = "KVSTORE_CLUSTER_INITIALSTATE";
const JOIN: &str = "KVSTORE_CLUSTER_JOIN";

const INITIAL_MEMBERS: Range<usize> = 0..3;
const SURVIVORS: Range<usize> = 3..5;

const VETO: &str = "will not bootstrap a new cluster";
const FENCED: &str = "started without data and created a new cluster";
const RECOVERY: &str = "kvstore cluster recover";

/// Starts a cluster, stores a key, and adds two nodes.
async fn grown_cluster(setup: Setup) -> Cluster {
    let mut cluster = Cluster::start(&setup.whole()).await;
    cluster.done(&["put", "kept", "42"]).await;

    cluster.join().await;
    cluster.join().await;
    cluster.all_settle().await;
    cluster
}

/// Runs a command against one node. Returns whether it succeeded, and all of its output.
fn run_on(cluster: &Cluster, node: usize, arguments: &[&str]) -> (bool, String) {
    let endpoint = cluster.nodes[node].grpc.to_string();
    let output = program().args(arguments).args(["--endpoint", &endpoint]).output().expect("runs");
    let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
    (output.status.success(), text)
}

/// Waits until `doctor` fails on `node` because of `problem`, and checks that it names the recovery.
async fn doctor_reports(cluster: &Cluster, node: usize, problem: &str) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let (is_healthy, report) = run_on(cluster, node, &["doctor"]);
        if report.contains(problem) {
            assert!(!is_healthy && report.contains(RECOVERY), "{report}");
            return;
        }

        assert!(Instant::now() < deadline, "doctor does not report {problem:?}: {report}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn restart_empty(cluster: &mut Cluster, nodes: Range<usize>) {
    for node in nodes.clone() {
        cluster.kill_node(node);
        cluster.nodes[node].wipe();
    }
    nodes.for_each(|node| cluster.start_node(node));
}

fn assert_all_have_the_key(cluster: &Cluster) {
    for node in 0..cluster.nodes.len() {
        let (is_found, value) = run_on(cluster, node, &["get", "kept"]);
        assert!(is_found && value.trim() == "42", "node {node}: {value}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn survivors_prevent_a_second_bootstrap_and_are_recovered() {
    let _turn = TURN.lock().await;
    let settings =
        [("KVSTORE_CLUSTER_SECRET", "s3cret"), ("KVSTORE_HASHRING_REPLICATIONFACTOR", "5")];
    let mut cluster = grown_cluster(Setup::of(3).with(&settings)).await;

    restart_empty(&mut cluster, INITIAL_MEMBERS);
    for node in INITIAL_MEMBERS {
        doctor_reports(&cluster, node, VETO).await;
        assert!(!cluster.nodes[node].has_logged("joined the cluster"));
    }

    cluster.kill_all();
    let surviving: Vec<_> = SURVIVORS.map(|node| cluster.nodes[node].path("data")).collect();
    let recovered = cluster.nodes[SURVIVORS.start].path("recovered");
    recover(&surviving, &recovered, &["--accept-loss"]).expect("the survivors have the shard");
    SURVIVORS.for_each(|node| cluster.nodes[node].wipe());
    std::fs::rename(recovered, &surviving[0]).expect("one file system");

    let seed = cluster.nodes[SURVIVORS.start].grpc.to_string();
    for node in &mut cluster.nodes {
        node.set(JOIN, &seed);
    }
    cluster.nodes[SURVIVORS.start].set(JOIN, "");
    cluster.heal().await;
    assert_all_have_the_key(&cluster);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn without_survivors_the_setting_decides_and_their_return_raises_alarms() {
    let _turn = TURN.lock().await;
    let mut cluster = grown_cluster(Setup::of(3)).await;
    SURVIVORS.for_each(|node| cluster.kill_node(node));

    INITIAL_MEMBERS.for_each(|node| cluster.nodes[node].set(INITIAL_STATE, "existing"));
    restart_empty(&mut cluster, INITIAL_MEMBERS);
    cluster.logs(0, "node n2 has not joined a cluster itself yet").await;
    cluster.serves_nothing(0, "set kvstore.cluster.initial-state: new").await;
    let (is_healthy, report) = run_on(&cluster, 0, &["doctor"]);
    assert!(!is_healthy && report.contains("has not joined a cluster"), "{report}");

    for node in INITIAL_MEMBERS {
        cluster.kill_node(node);
        cluster.nodes[node].set(INITIAL_STATE, "new");
        cluster.start_node(node);
    }
    for node in INITIAL_MEMBERS {
        cluster.nodes[node].ready().await;
    }

    SURVIVORS.for_each(|node| cluster.start_node(node));
    doctor_reports(&cluster, 0, "of an earlier cluster").await;
    doctor_reports(&cluster, SURVIVORS.start, "another cluster has taken over").await;

    let (is_stored, output) = run_on(&cluster, 0, &["put", "new", "1"]);
    assert!(is_stored, "the new cluster must keep serving: {output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn wiped_seed_node_stops_when_a_survivor_connects_and_rejoins() {
    let _turn = TURN.lock().await;
    // A renewal waits for 30 election timeouts.
    let settings =
        [("KVSTORE_RAFT_ELECTIONTIMEOUT", "300ms"), ("KVSTORE_RAFT_HEARTBEATINTERVAL", "60ms")];
    let mut cluster = grown_cluster(Setup::of(1).with(&settings)).await;
    cluster
        .settles_when(&["n1", "n2", "n3"], |seen| seen.nodes.values().all(|node| node.meta_voter))
        .await;

    restart_empty(&mut cluster, 0..1);
    assert_is_fenced(&mut cluster).await;
    assert!(run_on(&cluster, 1, &["put", "later", "1"]).0, "the survivors keep serving");

    // The directory has no writes, so it need not be moved.
    let seed = cluster.nodes[1].grpc.to_string();
    cluster.nodes[0].set(JOIN, &seed);
    cluster.start_node(0);
    cluster.logs(0, "kvstore node renew n1").await;
    renew(&mut cluster, 0).await;
    assert_all_have_the_key(&cluster);
}

/// Waits until n1 exits, and checks that it has explained how to rejoin.
async fn assert_is_fenced(cluster: &mut Cluster) {
    let node = &mut cluster.nodes[0];
    assert_eq!(node.ended().await.code(), Some(4), "{}", node.tail());
    assert!(node.has_logged(FENCED) && node.has_logged("kvstore.cluster.join"), "{}", node.tail());
}

/// Grows one node to two, and stops both.
async fn stopped_pair(backup: Option<&str>) -> Cluster {
    let mut cluster = Cluster::start(&Setup::of(1).whole()).await;
    cluster.done(&["put", "kept", "42"]).await;
    if let Some(target) = backup {
        cluster.done(&["backup", "create", target]).await;
    }

    cluster.join().await;
    cluster.kill_all();
    cluster
}

async fn start_empty_seed(cluster: &mut Cluster) {
    cluster.nodes[0].wipe();
    cluster.start_node(0);
    cluster.nodes[0].ready().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn fence_survives_restarts_and_keeps_the_acknowledged_writes() {
    let _turn = TURN.lock().await;
    let mut cluster = stopped_pair(None).await;
    start_empty_seed(&mut cluster).await;
    assert!(run_on(&cluster, 0, &["put", "meanwhile", "7"]).0);
    cluster.kill_node(0);
    cluster.start_node(0);

    cluster.start_node(1);
    assert_is_fenced(&mut cluster).await;
    cluster.kill_node(1);
    for join in [cluster.nodes[1].grpc.to_string(), String::new()] {
        cluster.nodes[0].set(JOIN, &join);
        cluster.start_node(0);
        assert_is_fenced(&mut cluster).await;
    }

    std::fs::remove_file(cluster.nodes[0].path("data/identity.json.fenced")).expect("a fence");
    assert_seed_keeps_serving(&mut cluster, "meanwhile", "7").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn old_member_does_not_stop_a_restored_node() {
    let _turn = TURN.lock().await;
    let directory = tempfile::tempdir().expect("a directory");
    let target = directory.path().to_str().expect("UTF-8");
    let mut cluster = stopped_pair(Some(target)).await;

    start_empty_seed(&mut cluster).await;
    let (is_restored, output) = run_on(&cluster, 0, &["backup", "restore", target]);
    assert!(is_restored, "{output}");
    cluster.kill_node(0);
    assert_seed_keeps_serving(&mut cluster, "kept", "42").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn node_with_another_secret_does_not_stop_a_new_node() {
    let _turn = TURN.lock().await;
    let mut cluster = stopped_pair(None).await;
    cluster.nodes[0].set("KVSTORE_CLUSTER_SECRET", "the-secret-of-the-new-cluster");
    start_empty_seed(&mut cluster).await;

    cluster.start_node(1);
    cluster.logs(0, "the cluster secrets differ").await;
    assert!(run_on(&cluster, 0, &["put", "new", "1"]).0);
    assert!(cluster.stop_node(0).await.success());
}

/// Starts n1 and the old member n2, and checks that n1 reports n2 and still serves `key`.
async fn assert_seed_keeps_serving(cluster: &mut Cluster, key: &str, expected: &str) {
    cluster.start_node(1);
    cluster.start_node(0);
    doctor_reports(cluster, 0, "of an earlier cluster").await;

    let (is_found, value) = run_on(cluster, 0, &["get", key]);
    assert!(is_found && value.trim() == expected, "{value}");
    assert!(cluster.stop_node(0).await.success());
}
