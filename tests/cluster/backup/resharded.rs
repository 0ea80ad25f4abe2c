//! Backups, node copies, offline tools and disaster recovery with a changed shard count.

use std::path::Path;
use std::process::Command;

use kvstore_net::proto::v1::GetRequest;
use serde_json::Value;

use super::recovery::{recover, run, wait_for_point};
use super::site::until;
use crate::harness::program;
use crate::operations::readiness::put;
use crate::operations::upgrade::earlier_release;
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
    let copy: Value = serde_json::from_str(&copy).expect("JSON");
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

/// Starts a cluster whose keys are in a restorable point. Also returns the backup target.
async fn start_archiving(nodes: usize) -> (Cluster, String) {
    let setup = Setup::of(nodes).shards(2).with(&[("KVSTORE_BACKUP_URL", "../target")]);
    let cluster = start_with_keys(setup).await;
    let target = cluster.nodes[0].path("../target").display().to_string();

    run(&cluster, "put expiring 1 --ttl 3600").await;
    run(&cluster, "backup schedule --every 7d --continuous 1h --point-every 1s").await;
    wait_for_point(&cluster, &target).await;
    (cluster, target)
}

/// Waits for a new point, and returns the manifests from the first restorable point on.
async fn read_points(cluster: &Cluster, target: &str) -> Vec<Value> {
    let id = wait_for_point(cluster, target).await;
    let files = std::fs::read_dir(format!("{target}/points/index/{id}")).expect("the points");
    let mut paths: Vec<_> = files.map(|file| file.expect("a file").path()).collect();
    paths.retain(|path| path.extension().is_some_and(|it| it == "json"));
    paths.sort();

    let points = paths.iter().map(|path| {
        let text = std::fs::read_to_string(path).expect("a manifest");
        serde_json::from_str::<Value>(text.lines().next().expect("a line")).expect("JSON")
    });
    points.skip_while(|point| point["base"].is_null()).collect()
}

fn time_of(point: &Value) -> String {
    let time_ms = point["name"]["timeMs"].as_i64().expect("a time");
    jiff::Timestamp::from_millisecond(time_ms).expect("a valid time").to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn first_point_after_a_switch_is_restored_without_a_new_backup() {
    let _turn = TURN.lock().await;
    let (cluster, target) = start_archiving(3).await;
    run(&cluster, "cluster split --shards 1 --yes").await;
    wait_for_point(&cluster, &target).await;

    // No points are written during the next two switches, so only retired logs have these changes.
    run(&cluster, "backup schedule --every 7d --continuous 1h --point-every 5m").await;
    run(&cluster, "delete kept/0").await;
    for shards in [4, 3] {
        run(&cluster, &format!("put kept/before-{shards} 1")).await;
        run(&cluster, &format!("cluster split --shards {shards} --yes")).await;
    }
    run(&cluster, "backup schedule --every 7d --continuous 1h --point-every 1s").await;

    let points = read_points(&cluster, &target).await;
    assert_eq!(points.iter().find(|point| point["base"].is_null()), None, "the chain broke");
    run(&cluster, &format!("backup verify {target} --deep")).await;

    let has_last_layout = |point: &&Value| point["shards"].as_array().map(Vec::len) == Some(3);
    let time = time_of(points.iter().find(has_last_layout).expect("a point after the switch"));
    let restored = Cluster::start(&Setup::of(1).whole()).await;
    run(&restored, &format!("backup restore {target} --at {time}")).await;
    let scan = "scan --prefix kept/";
    assert_eq!(run(&restored, scan).await, run(&cluster, scan).await);

    let get = GetRequest { key: "expiring".to_owned(), ..GetRequest::default() };
    let ttl = restored.client(0).get(get.clone()).await.expect("read").expect("restored").ttl;
    let original = cluster.client(0).get(get).await.expect("read").expect("stored").ttl;
    assert!((original..Some(3_600)).contains(&ttl), "{ttl:?}, originally {original:?}");

    run(&cluster, "delete --prefix kept/ --yes").await;
    run(&cluster, &format!("backup restore {target} --at {time} --prefix kept/ --existing keep"))
        .await;
    assert_eq!(count_keys(&cluster).await, KEYS + 1);
}

mod previous_release_reads_points_across_a_switch {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "long"]
    async fn with_earlier_release() {
        let _turn = TURN.lock().await;
        let (cluster, target) = start_archiving(1).await;
        run(&cluster, "cluster split --shards 3 --yes").await;
        let points = read_points(&cluster, &target).await;

        let restore = |binary: &Path, time: &str| {
            let mut command = Command::new(binary);
            command.args(["backup", "restore", &target, "--at", time, "--dry-run"]);
            command.args(["--prefix", "kept/", "--existing", "keep"]);
            command.args(["--endpoint", &format!("http://{}", cluster.nodes[0].grpc)]);
            command.output().expect("it runs")
        };

        let first = time_of(&points[0]);
        for time in [first.as_str(), "latest"] {
            let output = restore(&earlier_release(), time);
            assert!(output.status.success(), "{output:?}");
        }
    }
}
