//! When and how a cluster splits: replacing a machine, the manual split, and the shard layout after
//! a restart, a restore and a recovery.

use kvstore_net::proto::v1::{GetRequest, PutRequest, put_request};

use crate::backup::recovery::recover;
use crate::support::cluster::{Cluster, Setup};
use crate::support::scenario::TURN;

const SEGMENTS: &str = "KVSTORE_HASHRING_KEYGROUPSEGMENTS";

fn keys() -> impl Iterator<Item = String> {
    (0..24).map(|number| format!("tenant{}/{number}", number % 8))
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Stores all keys, always with the same request ids, and returns their versions.
async fn put_all(cluster: &Cluster) -> Vec<u64> {
    let (client, mut versions) = (cluster.client(0), Vec::new());
    for key in keys() {
        let content = Some(put_request::Content::Value("1".to_owned()));
        let put = PutRequest { request_id: Some(key.clone()), key, content, ..Default::default() };
        versions.push(client.put(put).await.expect("stored").version);
    }
    versions
}

/// Checks that every key and every request id is in the shard to which the key is routed.
async fn assert_intact(cluster: &Cluster, versions: &[u64]) {
    let client = cluster.client(0);
    for (key, version) in keys().zip(versions) {
        let found = client.get(GetRequest { key, ..Default::default() }).await.expect("a response");
        assert_eq!(found.map(|found| found.version), Some(*version));
    }
    assert_eq!(put_all(cluster).await, versions, "a retry was applied again");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn replacing_a_machine_does_not_split_the_cluster() {
    let _turn = TURN.lock().await;
    let setup = Setup::of(3).whole().with(&[("KVSTORE_HASHRING_SPLIT", "auto")]);
    let mut cluster = Cluster::start(&setup).await;
    let new = cluster.join().await;
    cluster.logs(new, "will split into 4 shards").await;
    cluster.all_settle().await;
    cluster.kvstore_until_ok(&words("node remove n1")).await;
    cluster.others_settle(&["n1"]).await;
    cluster.logs(new, "the cluster keeps its single shard").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn layout_of_a_manual_split_survives_backup_and_recovery() {
    let _turn = TURN.lock().await;
    let settings =
        [("KVSTORE_HASHRING_SPLIT", "manual"), ("KVSTORE_HASHRING_REPLICATIONFACTOR", "2")];
    let mut cluster = Cluster::start(&Setup::of(3).shards(8).whole().with(&settings)).await;
    for node in 0..3 {
        cluster.logs(node, "kvstore.hash-ring.split: manual").await;
    }
    let versions = put_all(&cluster).await;
    let split = "cluster split --shards 3 --key-group-segments 1";
    cluster.kvstore_until_ok(&words(&format!("{split} --dry-run"))).await;
    cluster.is_refused(&words(split), "add --yes").await;
    let cancelled = cluster.kvstore(&words("cluster split --cancel")).await;
    assert_eq!(cancelled.expect("idempotent").trim(), "no split is running");
    cluster.all_settle().await;
    cluster.kvstore_until_ok(&words(&format!("{split} --yes"))).await;
    cluster.shards = 3;
    cluster.all_settle().await;
    cluster.is_refused(&words("cluster split --key-group-segments 2 --yes"), "--shards 1").await;
    cluster.is_refused(&words("cluster split --cancel"), "FAILED_PRECONDITION").await;
    assert_intact(&cluster, &versions).await;

    let backups = cluster.nodes[0].path("saved");
    let backups = backups.to_str().expect("a text");
    cluster.done(&["backup", "create", backups]).await;
    for node in 0..3 {
        cluster.stop_node(node).await;
    }
    let restored = Cluster::start(&Setup::of(1).shards(5).with(&[(SEGMENTS, "1")])).await;
    restored.done(&["backup", "restore", backups]).await;
    assert_intact(&restored, &versions).await;

    let left = [0, 1].map(|node| cluster.nodes[node].path("data"));
    let to = cluster.nodes[0].path("recovered");
    recover(&left, &to, &["--accept-loss"]).expect("two nodes have every shard");
    cluster.nodes[0].wipe();
    std::fs::rename(&to, &left[0]).expect("one file system");
    cluster.nodes[0].set("KVSTORE_CLUSTER_MEMBERS", "");
    cluster.nodes[0].set(SEGMENTS, "2");
    cluster.start_node(0);
    cluster.nodes[0].ready().await;
    cluster.logs(0, "3 shards with 1-segment key groups").await;
    assert_intact(&cluster, &versions).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn node_copy_keeps_its_key_groups_whatever_the_settings_say() {
    let _turn = TURN.lock().await;
    for (before, after) in [("1", "0"), ("0", "1")] {
        let mut cluster = Cluster::start(&Setup::of(1).with(&[(SEGMENTS, before)])).await;
        let versions = put_all(&cluster).await;
        let copy = cluster.done(&words("backup create --output json")).await;
        let copy: serde_json::Value = serde_json::from_str(&copy).expect("JSON");
        cluster.stop_node(0).await;
        cluster.nodes[0].wipe();
        let mut restore = cluster.command(&words(
            "backup restore --node-id n1 --set kvstore.hash-ring.shards=4 --data-dir",
        ));
        restore
            .env_clear()
            .arg(cluster.nodes[0].path("data"))
            .arg(copy["path"].as_str().expect("a path"));
        let output = restore.output().expect("the program is built");
        assert!(output.status.success(), "{output:?}");
        cluster.nodes[0].set(SEGMENTS, after);
        cluster.start_node(0);
        cluster.ready().await;
        assert_intact(&cluster, &versions).await;
    }
}
