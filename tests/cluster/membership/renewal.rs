//! Node renewal under load: a node loses its data directory and rejoins under its old id, in a
//! three-node cluster with three replicas.

use rand::RngExt as _;
use rand::seq::IteratorRandom as _;

use crate::Inconclusive;
use crate::harness::ports::free_address;
use crate::membership::members::assert_no_repeated_operation_failed;
use crate::support::cluster::{Cluster, Setup};
use crate::support::process::Process;
use crate::support::scenario::{OPERATIONS_BETWEEN, Scene, run};

const SHARDS: u32 = 4;

/// Short Raft timeouts. A wiped node may rejoin under its old id only after 30 election timeouts
/// without contact, which is 18 seconds with these settings.
pub(crate) const QUICK: [(&str, &str); 2] =
    [("KVSTORE_RAFT_ELECTIONTIMEOUT", "600ms"), ("KVSTORE_RAFT_HEARTBEATINTERVAL", "90ms")];

const WAITS: &str = "waiting to rejoin under this node's old id";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn wiped_nodes_rejoin_under_their_old_ids() {
    let setup = Setup::of(3).shards(SHARDS).with(&QUICK);
    let shared = run("wiped and renewed", setup, wipe_one_after_the_other).await;
    assert_no_repeated_operation_failed(&shared);
}

/// A node loses its directory and is renewed with the command that its log suggests. The old
/// directory must then be rejected. Next, another node is wiped and is killed while it rejoins.
async fn wipe_one_after_the_other(scene: &mut Scene<'_>) -> Result<(), Inconclusive> {
    let cluster = &mut *scene.cluster;
    let first = scene.random.random_range(0..3);
    let name = cluster.nodes[first].name.clone();
    cluster.is_refused(&["node", "renew", &name], "was recently reachable").await;
    cluster.is_refused(&["node", "renew", "n9"], "there is no node n9").await;
    cluster.kill_node(first);
    let old = cluster.nodes[first].path("old");
    std::fs::create_dir(&old).expect("there is none");
    std::fs::rename(cluster.nodes[first].path("data"), old.join("data")).expect("a file system");
    cluster.start_node(first);
    cluster.logs(first, WAITS).await;
    cluster.logs(first, &format!("kvstore node renew {name}")).await;
    let list = cluster.done(&["node", "list"]).await;
    let advice = format!("wiped; to let it rejoin, run: kvstore node renew {name}");
    assert!(list.contains(&advice), "{list}");
    renew(cluster, first).await;
    scene.load.wait_for_ops(OPERATIONS_BETWEEN).await?;
    refuses_old_directory(cluster, first, &old).await;

    let cluster = &mut *scene.cluster;
    let second = (0..3).filter(|node| *node != first).choose(scene.random).expect("two");
    let name = cluster.nodes[second].name.clone();
    cluster.kill_node(second);
    cluster.nodes[second].wipe();
    cluster.kvstore_until_ok(&["node", "renew", &name]).await;
    cluster.start_node(second);
    let moment = std::time::Duration::from_millis(scene.random.random_range(0..1_000));
    tokio::time::sleep(moment).await;
    println!("renewed: {name} is killed {moment:?} after its start");
    cluster.kill_node(second);
    cluster.start_node(second);
    cluster.ready().await;
    cluster.all_settle().await;
    scene.load.wait_for_ops(OPERATIONS_BETWEEN).await
}

/// Lets a wiped node rejoin under its old id as soon as the cluster allows that, and waits until
/// the node has its replicas again.
pub(crate) async fn renew(cluster: &mut Cluster, node: usize) {
    let name = cluster.nodes[node].name.clone();
    cluster.kvstore_until_ok(&["node", "renew", &name]).await;
    cluster.ready().await;
    cluster.all_settle().await;
}

/// Checks that a process started on a renewed node's old directory exits with an error.
async fn refuses_old_directory(cluster: &Cluster, node: usize, old: &std::path::Path) {
    let node = &cluster.nodes[node];
    let grpc = free_address();
    let mut former = Process::new(&node.name, grpc, old, node.settings());
    former.start();
    let status = former.ended().await;
    let said = former.tail();
    assert_eq!(status.code(), Some(4), "{said}");
    assert!(said.contains("another data directory took over this node's name"), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn wiped_node_is_renewed_automatically_if_configured() {
    let setup = Setup::of(3).shards(SHARDS).with(&QUICK).with(&[("KVSTORE_CLUSTER_RENEW", "auto")]);
    let shared = run("renewed unasked", setup, async |scene: &mut Scene<'_>| {
        let cluster = &mut *scene.cluster;
        let node = scene.random.random_range(0..3);
        cluster.kill_node(node);
        cluster.nodes[node].wipe();
        cluster.start_node(node);
        cluster.logs(node, WAITS).await;
        cluster.ready().await;
        cluster.all_settle().await;
        scene.load.wait_for_ops(OPERATIONS_BETWEEN).await
    });
    assert_no_repeated_operation_failed(&shared.await);
}
