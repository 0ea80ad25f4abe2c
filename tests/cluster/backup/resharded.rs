//! Backups, node copies, offline tools and disaster recovery with a changed shard count.

use std::path::Path;

use super::recovery::{recover, run, wait_for_point};
use super::site::until;
use crate::harness::program;
use crate::operations::readiness::put;
use crate::support::cluster::{Cluster, Setup};
use crate::support::scenario::TURN;

const KEYS: usize = 20;

async fn start_with_keys(setup: Setup) -> Cluster {
    let cluster = Cluster::start(&setup).await;
    for number in 0..KEYS {
        put(cluster.nodes[0].grpc, &format!("kept/{number}")).await.expect("all nodes are up");
    }
    cluster
}

async fn count_keys(cluster: &Cluster) -> usize {
    run(cluster, "scan --prefix kept/").await.lines().count()
}

/// Runs an offline command whose last argument is `data`. Returns its output.
fn offline(arguments: &[&str], data: &Path) -> String {
    let output = program().args(arguments).arg(data).output().expect("it runs");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

async fn start_first_node(cluster: &mut Cluster) {
    cluster.nodes[0].set("KVSTORE_CLUSTER_MEMBERS", "");
    cluster.start_node(0);
    cluster.nodes[0].ready().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_copy_of_a_resharded_node_is_restored_and_merged() {
    let _turn = TURN.lock().await;
    let mut cluster = start_with_keys(Setup::of(1).shards(16)).await;
    run(&cluster, "cluster split --shards 17 --yes").await;
    let copy = run(&cluster, "backup create -o json").await;
    let copy: serde_json::Value = serde_json::from_str(&copy).expect("JSON");
    cluster.stop_node(0).await;

    let data = cluster.nodes[0].path("data");
    cluster.nodes[0].wipe();
    let path = copy["path"].as_str().expect("a path");
    offline(&["backup", "restore", path, "--set", "kvstore.node.id=n1", "--data-dir"], &data);
    start_first_node(&mut cluster).await;
    assert_eq!(count_keys(&cluster).await, KEYS);

    run(&cluster, "cluster split --shards 1 --yes").await;
    cluster.kill_all();
    let dump = offline(&["engine", "dump"], &data);
    assert_eq!(dump.matches("kept/").count(), KEYS);
    start_first_node(&mut cluster).await;
    assert_eq!(count_keys(&cluster).await, KEYS);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn cluster_that_is_lost_during_a_resharding_is_recovered_from_one_layout() {
    let _turn = TURN.lock().await;
    let mut cluster = start_with_keys(Setup::of(3).shards(2)).await;
    run(&cluster, "cluster split --shards 5 --yes").await;

    let mut merge = cluster.command(&["cluster", "split", "--shards", "3", "--yes"]);
    let mut merge = merge.spawn().expect("it starts");
    let table = cluster.nodes[0].path("data/replicas.json");
    let has_target = async || std::fs::read_to_string(&table).is_ok_and(|it| it.contains("20002"));
    until("the targets exist", has_target).await;
    cluster.kill_all();
    merge.kill().and_then(|()| merge.wait()).expect("it ends");

    let data = cluster.nodes[0].path("data");
    let left = [cluster.nodes[0].path("left"), cluster.nodes[1].path("data")];
    std::fs::rename(&data, &left[0]).expect("one file system");
    let report = recover(&left, &data, &["--accept-loss"]).expect("recovered");
    start_first_node(&mut cluster).await;
    assert_eq!(count_keys(&cluster).await, KEYS, "{report}");

    run(&cluster, "put kept/new 1").await;
    run(&cluster, "cluster split --shards 1 --yes").await;
    assert_eq!(count_keys(&cluster).await, KEYS + 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn continuous_backup_starts_a_chain_at_every_switch() {
    let _turn = TURN.lock().await;
    let setup = Setup::of(3).shards(2).with(&[("KVSTORE_BACKUP_URL", "../target")]);
    let cluster = start_with_keys(setup).await;
    let target = cluster.nodes[0].path("../target").display().to_string();
    run(&cluster, "backup schedule --every 7d --continuous 1h --point-every 1s").await;
    wait_for_point(&cluster, &target).await;

    for shards in [1, 3] {
        run(&cluster, &format!("cluster split --shards {shards} --yes")).await;
        run(&cluster, &format!("put kept/after-{shards} 1")).await;
        wait_for_point(&cluster, &target).await;
    }
    let windows = run(&cluster, &format!("backup list {target} --windows -o json")).await;
    assert!(windows.matches("lastMs").count() >= 3, "{windows}");

    let restored = Cluster::start(&Setup::of(1).whole()).await;
    run(&restored, &format!("backup restore {target} --newest")).await;
    assert_eq!(count_keys(&restored).await, KEYS + 2);
}
