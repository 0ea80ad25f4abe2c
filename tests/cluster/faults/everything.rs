//! The short version of the simulation in `tests/simulation/everything`, with real processes.
//!
//! Under mixed load a cluster grows from 1 to 3 nodes, is upgraded, splits, grows to 5 nodes,
//! shrinks and lets a wiped node rejoin under its old id, while nodes are killed and paused. Then a
//! client and a node each create a backup, which is restored into a new cluster.

use rand::RngExt as _;

use crate::Inconclusive;
use crate::backup::jobs;
use crate::membership::renewal::{QUICK, renew};
use crate::operations::inspect;
use crate::operations::upgrade::{PREVIOUS, VERSION_MAX, upgrade_to_newest};
use crate::support::cluster::{Cluster, Setup};
use crate::support::mixed::MixedLoad;
use crate::support::scenario::{Scene, run};

const SHARDS: u32 = 4;

/// The nodes' shared backup target, relative to each node's directory.
const TARGET: &str = "../target";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn all_features_work_through_the_life_of_a_cluster() {
    let setup = Setup::of(1)
        .shards(SHARDS)
        .whole()
        .with(&QUICK)
        .with(&[("KVSTORE_BACKUP_URL", TARGET)])
        .with(&[(VERSION_MAX, PREVIOUS), ("KVSTORE_HASHRING_SPLITAFTER", "0")]);
    let mut is_done = false;
    run("everything", setup, async |scene: &mut Scene<'_>| {
        if !std::mem::replace(&mut is_done, true) {
            let mixed = MixedLoad::new(scene.cluster);
            Box::pin(mixed.during(lifecycle(scene, &mixed))).await?;
            restore(scene.cluster, &mixed).await;
        }
        Ok(())
    })
    .await;
}

async fn lifecycle(scene: &mut Scene<'_>, mixed: &MixedLoad) -> Result<(), Inconclusive> {
    let cluster = &mut *scene.cluster;
    mixed.wait_for_progress().await;
    cluster.join().await;
    cluster.join().await;
    cluster.all_settle().await;
    upgrade_to_newest(cluster, mixed).await;
    inspect::assert_every_node_is_inspectable(cluster).await;

    // Adding a fourth node triggers the split of shard 0. That shard loses its leader just as its
    // data starts to be copied.
    let source =
        cluster.leader_of(0).await.ok_or(Inconclusive("the shard has no leader".to_owned()))?;
    cluster.join().await;
    cluster.logs_anywhere("splitting the only shard").await;
    cluster.nodes[source].pause();
    mixed.wait_for_progress().await;
    cluster.nodes[source].resume();
    cluster.shards = SHARDS;
    cluster.all_settle().await;

    cluster.join().await;
    cluster.all_settle().await;
    cluster.ready().await;
    // The faults below may fail this backup, but it must end and must not block the next one.
    jobs::start(&cluster.nodes[0]).await.expect("the backup starts");
    cluster.replace_leader(0).await;
    mixed.wait_for_progress().await;

    let leaving = scene.random.random_range(1..cluster.nodes.len());
    let name = cluster.nodes[leaving].name.clone();
    cluster.kvstore_until_ok(&["node", "remove", &name]).await;
    cluster.others_settle(&[&name]).await;
    cluster.forget(leaving).await;

    let wiped = scene.random.random_range(1..cluster.nodes.len());
    cluster.kill_node(wiped);
    cluster.nodes[wiped].wipe();
    cluster.start_node(wiped);
    renew(cluster, wiped).await;
    inspect::assert_all_nodes(cluster).await;
    inspect::assert_every_node_is_inspectable(cluster).await;
    mixed.wait_for_progress().await;
    Ok(())
}

/// Restores each backup into a standalone node, which must have the same data and request ids.
async fn restore(cluster: &Cluster, mixed: &MixedLoad) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let target = directory.path().to_str().expect("text");
    cluster.kvstore_until_ok(&["backup", "create", target]).await;
    let node = &cluster.nodes[0];
    jobs::create(node).await;
    for target in [target, node.path(TARGET).to_str().expect("text")] {
        let restored = Cluster::start(&Setup::of(1).whole()).await;
        restored.done(&["backup", "restore", target]).await;
        mixed.verify(&restored.client(0)).await;
    }
}
