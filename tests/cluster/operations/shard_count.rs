//! `kvstore cluster split` and the admin API during repeated changes of the shard count.

use std::process::Stdio;

use kvstore_net::proto::admin::SplitClusterRequest;
use kvstore_net::proto::v1::{GetRingRequest, PutRequest, put_request};
use serde_json::Value;

use super::events::{until, words};
use crate::support::cluster::{Cluster, Setup};
use crate::support::scenario::TURN;

/// Checks that every node reports the shards 0 to `shards - 1`, and returns the ring's epoch.
async fn assert_positions(cluster: &Cluster, shards: u32) -> u64 {
    let has_positions = |output: &Value, field: &str| {
        let listed = output["shards"].as_array().expect("a list").iter();
        listed.map(|shard| shard[field].clone()).eq((0..shards).map(Value::from))
    };
    for node in 0..cluster.nodes.len() {
        until(cluster, node, "status", |it| it["shards"] == shards).await;
        until(cluster, node, "shard list", |it| has_positions(it, "id")).await;
        until(cluster, node, "stats", |it| has_positions(it, "shard") && it["keys"] == 1).await;
    }

    let ring = cluster.client(0).get_ring(GetRingRequest {}).await.expect("a ring");
    assert!(ring.placements.iter().map(|it| it.shard).eq(0..shards), "{ring:?}");
    assert!(ring.placements.iter().all(|it| it.leader.is_some()), "{ring:?}");
    ring.epoch
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn count_changes_in_both_directions() {
    let _turn = TURN.lock().await;
    let mut cluster = Cluster::start(&Setup::of(3).whole()).await;
    cluster.kvstore_until_ok(&words("put key 1")).await;
    cluster.join().await;
    cluster.all_settle().await;

    let has_advice = |status: &Value| {
        let reason = status["nodesWithoutReplicas"][0]["reason"].as_str();
        reason.is_some_and(|reason| reason.contains("kvstore cluster split"))
    };
    assert_eq!(until(&cluster, 0, "status", has_advice).await["pendingSplit"], Value::Null);

    let mut epoch = assert_positions(&cluster, 1).await;
    for shards in [5, 2, 1] {
        let split = format!("cluster split --shards {shards}");
        let is_predicted = |it: &Value| it["prediction"]["disks"][3]["sufficient"] == true;
        let dry_run = until(&cluster, 3, &format!("{split} --dry-run"), is_predicted).await;
        assert!(dry_run["started"] == false && dry_run["done"] == false, "{dry_run}");

        cluster.kvstore_until_ok(&words(&format!("{split} --yes"))).await;
        let last_epoch = std::mem::replace(&mut epoch, assert_positions(&cluster, shards).await);
        assert!(epoch > last_epoch);

        // Neither command changes anything, so neither needs a confirmation.
        for repeated in [split.as_str(), "cluster split"] {
            until(&cluster, 1, repeated, |it| it["done"] == true && it["shards"] == shards).await;
        }
    }

    for shards in [0, 4097, u32::MAX] {
        let request = SplitClusterRequest { shards: Some(shards), ..Default::default() };
        let failure = cluster.client(0).split_cluster(request).await.expect_err("out of range");
        assert!(failure.message.contains("must be 1 to 4096"), "{failure}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn command_outlasts_a_restart_and_reports_a_cancellation() {
    let _turn = TURN.lock().await;
    let setup = Setup::of(3).shards(2).with(&[("KVSTORE_CLUSTER_MOVERATE", "10KB")]);
    let mut cluster = Cluster::start(&setup).await;

    // Copying this much takes minutes at that rate.
    let client = cluster.client(0);
    for number in 0..80 {
        let content = Some(put_request::Content::Raw(vec![number; 100_000].into()));
        let put = PutRequest { key: number.to_string(), content, ..Default::default() };
        client.put(put).await.expect("stored");
    }
    cluster.kvstore_until_ok(&words("cluster split --shards 3 --dry-run")).await;

    let split =
        format!("cluster split --shards 3 --yes --endpoint http://{}", cluster.nodes[0].grpc);
    let mut command = cluster.command(&words(&split));
    let waiting = command.stderr(Stdio::piped()).spawn().expect("it is built");
    for node in 0..3 {
        until(&cluster, node, "status", |it| it["resharding"]["phase"] == "copying").await;
    }
    cluster.is_refused(&words("cluster split --shards 4 --yes"), "is in progress").await;

    cluster.kill_node(0);
    cluster.kvstore_until_ok(&words("cluster split --cancel")).await;
    cluster.start_node(0);

    let output = tokio::task::spawn_blocking(move || waiting.wait_with_output());
    let output = output.await.expect("it does not panic").expect("it exits");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && errors.contains("cancelled: an operator"), "{errors}");

    let status = until(&cluster, 0, "status", |_| true).await;
    assert!(status["resharding"].is_null() && status["shards"] == 2, "{status}");
}
