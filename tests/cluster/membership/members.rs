//! Membership changes under load: growing from three nodes to five and back, growing from one to
//! three, replacing a lost node, draining a node, and killing nodes during replica moves.
//!
//! Every run ends with the checks in `scenario`. Clients receive the updated node list, and clients
//! that retry must see no failures.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::RngExt as _;
use rand::seq::{IteratorRandom as _, SliceRandom as _};

use crate::support::cluster::{Cluster, Setup};
use crate::support::load::Shared;
use crate::support::operator::{POLL_INTERVAL, SETTLES_WITHIN, Seen};
use crate::support::scenario::{OPERATIONS_BETWEEN, Scene, run};
use crate::{Inconclusive, rounds};

/// The number of shards. It exceeds the number of nodes, so that each node hosts several shards.
const SHARDS: u32 = 8;

/// Maximum delay between the start of a replica move and the moment when the test kills a node.
const INTO_A_MOVE_MAX: Duration = Duration::from_millis(500);

pub(crate) fn assert_no_repeated_operation_failed(shared: &Arc<Shared>) {
    assert_eq!(shared.failures(), Vec::<String>::new());
}

impl Cluster {
    pub(crate) fn names(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.name.clone()).collect()
    }

    /// Waits until all nodes are members and every shard has its target placement.
    pub(crate) async fn all_settle(&self) {
        let names = self.names();
        self.settles(&names.iter().map(String::as_str).collect::<Vec<_>>()).await;
    }

    /// Waits until the nodes listed in `gone` have left the cluster, all other nodes are members,
    /// and every shard has its target placement.
    pub(crate) async fn others_settle(&self, gone: &[&str]) {
        let names = self.names();
        let stay = names.iter().map(String::as_str).filter(|name| !gone.contains(name));
        self.settles(&stay.collect::<Vec<_>>()).await;
    }

    /// Runs a command that must be rejected with `reason`.
    pub(crate) async fn is_refused(&self, arguments: &[&str], reason: &str) {
        let said = self.kvstore(arguments).await.expect_err("it is not allowed");
        assert!(said.contains(reason), "{arguments:?}: {said}");
    }

    pub(crate) async fn done(&self, arguments: &[&str]) -> String {
        self.kvstore(arguments).await.unwrap_or_else(|why| panic!("{arguments:?}: {why}"))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn cluster_grows_from_three_to_five_nodes_and_shrinks_back() {
    let shared = run("three to five to three", Setup::of(3).shards(SHARDS), grow_and_shrink).await;
    assert_no_repeated_operation_failed(&shared);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn one_shard_is_split_when_a_fourth_node_joins() {
    let setup =
        Setup::of(3).shards(SHARDS).whole().with(&[("KVSTORE_HASHRING_SPLITAFTER", "500ms")]);
    let shared = run("one shard becomes many", setup, outgrow_one_shard).await;
    assert_no_repeated_operation_failed(&shared);
}

/// A fourth node joins under load. Then the leader of shard 0 is killed and restarted.
async fn outgrow_one_shard(scene: &mut Scene<'_>) -> Result<(), Inconclusive> {
    if scene.cluster.nodes.len() == 3 {
        scene.load.wait_for_ops(OPERATIONS_BETWEEN).await?;
        scene.cluster.shards = SHARDS;
        scene.cluster.join().await;
        scene.cluster.all_settle().await;
    }
    scene.load.wait_for_ops(OPERATIONS_BETWEEN).await?;
    let Some(leader) = scene.cluster.leader_of(0).await else { return Ok(()) };
    scene.cluster.kill_node(leader);
    scene.load.wait_for_ops(OPERATIONS_BETWEEN).await?;
    scene.cluster.start_node(leader);
    scene.cluster.ready().await;
    Ok(())
}

/// Two nodes join. The leader of the meta group and one more node leave, and are stopped once they
/// are removed.
async fn grow_and_shrink(scene: &mut Scene<'_>) -> Result<(), Inconclusive> {
    let old = scene.cluster.names();
    for _ in 0..2 {
        scene.cluster.join().await;
    }
    scene.cluster.all_settle().await;
    scene.load.wait_for_ops(OPERATIONS_BETWEEN).await?;
    let governs = scene.cluster.nodes[scene.cluster.meta_leader().await].name.clone();
    let others = old.iter().filter(|name| **name != governs);
    let other = others.choose(scene.random).expect("there were three");
    let leave = [governs.as_str(), other.as_str()];
    for name in leave {
        scene.cluster.done(&["node", "remove", name]).await;
    }
    scene.cluster.others_settle(&leave).await;
    for name in leave {
        let node = scene.cluster.position(name).expect("it is not forgotten yet");
        scene.cluster.forget(node).await;
    }
    scene.cluster.ready().await;
    scene.load.wait_for_ops(OPERATIONS_BETWEEN).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn standalone_node_grows_to_three_that_reconnect_after_an_address_change() {
    let shared = run("one to three", Setup::of(1).shards(SHARDS), grow_from_one).await;
    assert_no_repeated_operation_failed(&shared);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn standalone_node_grows_to_three_and_shrinks_again() {
    let shared =
        run("one to three to one", Setup::of(1).shards(SHARDS), grow_and_shrink_to_one).await;
    assert_no_repeated_operation_failed(&shared);
}

/// Two nodes join and leave again. The remaining node is then killed, and must restart without any
/// peers.
async fn grow_and_shrink_to_one(scene: &mut Scene<'_>) -> Result<(), Inconclusive> {
    while scene.cluster.nodes.len() < 3 {
        scene.cluster.join().await;
    }
    scene.cluster.all_settle().await;
    scene.load.wait_for_ops(OPERATIONS_BETWEEN).await?;
    scene.cluster.done(&["cluster", "settings", "--replication-factor", "1"]).await;
    for name in ["n2", "n3"] {
        scene.cluster.done(&["node", "remove", name]).await;
        scene.cluster.others_settle(&[name]).await;
        let node = scene.cluster.position(name).expect("it is not forgotten yet");
        scene.cluster.forget(node).await;
    }
    scene.load.wait_for_ops(OPERATIONS_BETWEEN).await?;
    scene.cluster.kill_node(0);
    scene.cluster.start_node(0);
    scene.cluster.ready().await;
    scene.load.wait_for_ops(OPERATIONS_BETWEEN).await
}

/// Grows a single node to three. All nodes are killed, and one of the joined nodes gets a new
/// address. That node starts first, together with a peer that does not know the new address. In
/// about half of the runs it then leads the meta group, which stores the addresses.
async fn grow_from_one(scene: &mut Scene<'_>) -> Result<(), Inconclusive> {
    while scene.cluster.nodes.len() < 3 {
        scene.cluster.join().await;
    }
    scene.cluster.all_settle().await;
    scene.load.wait_for_ops(OPERATIONS_BETWEEN).await?;
    scene.cluster.kill_all();
    let moved = scene.random.random_range(1..3);
    scene.cluster.move_node(moved);
    let mut others = [0, 3 - moved];
    others.shuffle(scene.random);
    for node in [moved, others[0]] {
        scene.cluster.start_node(node);
    }
    for node in [moved, others[0]] {
        scene.cluster.nodes[node].ready().await;
    }
    scene.cluster.start_node(others[1]);
    scene.cluster.ready().await;
    scene.cluster.all_settle().await;
    scene.load.wait_for_ops(OPERATIONS_BETWEEN).await
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn rolling_ip_change_fails_no_retried_operation() {
    let shared = run("other addresses", Setup::of(3).shards(SHARDS), change_all_addresses).await;
    assert_no_repeated_operation_failed(&shared);
}

/// Restarts each node with a new IP and new ports, as happens to pods. No node is configured with
/// the new addresses: `kvstore.cluster.members` still lists the original ones.
async fn change_all_addresses(scene: &mut Scene<'_>) -> Result<(), Inconclusive> {
    for node in 0..3 {
        scene.cluster.stop_node(node).await;
        let ip = std::net::Ipv4Addr::new(127, 0, 0, scene.random.random_range(2..250));
        scene.cluster.nodes[node].move_to(ip);
        scene.cluster.publish_addresses();
        scene.cluster.start_node(node);
        scene.cluster.ready().await;
        let (name, grpc) = {
            let node = &scene.cluster.nodes[node];
            (node.name.clone(), node.grpc.to_string())
        };
        scene.cluster.all_see(&name, "up").await;
        // The node announces its address shortly after it is ready.
        let deadline = Instant::now() + SETTLES_WITHIN;
        while !scene.cluster.done(&["node", "list"]).await.contains(&grpc) {
            assert!(Instant::now() < deadline, "{name} is still listed at its old address");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        scene.load.wait_for_ops(OPERATIONS_BETWEEN).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn a_node_that_is_lost_for_good_is_replaced() {
    let shared = run("lost for good", Setup::of(3).shards(SHARDS), lose_and_replace).await;
    assert_no_repeated_operation_failed(&shared);
}

/// Two nodes lose their disks. An operator command replaces the first node, and the cluster
/// replaces the second node automatically.
async fn lose_and_replace(scene: &mut Scene<'_>) -> Result<(), Inconclusive> {
    let cluster = &mut *scene.cluster;
    let lost = scene.random.random_range(0..cluster.nodes.len());
    let name = cluster.nodes[lost].name.clone();
    cluster.kill_node(lost);
    cluster.nodes[lost].wipe();
    // A wiped node waits for permission to rejoin under its old id, and exits once another node has
    // replaced it.
    cluster.start_node(lost);
    cluster.logs(lost, "waiting to rejoin under this node's old id").await;

    let new = cluster.join().await;
    let by = cluster.nodes[new].name.clone();
    cluster.done(&["node", "replace", &name, &by]).await;
    cluster.others_settle(&[&name]).await;
    let status = cluster.nodes[lost].ended().await;
    let said = cluster.nodes[lost].tail();
    assert_eq!(status.code(), Some(4), "{said}");
    assert!(said.contains("was removed from this cluster while it waited"), "{said}");
    cluster.forget(lost).await;
    scene.load.wait_for_ops(OPERATIONS_BETWEEN).await?;

    cluster.join().await;
    cluster.all_settle().await;
    cluster.done(&["cluster", "settings", "--replace-after", "1s"]).await;
    let lost = scene.random.random_range(0..cluster.nodes.len());
    let name = cluster.nodes[lost].name.clone();
    cluster.kill_node(lost);
    cluster.nodes[lost].wipe();
    cluster.others_settle(&[&name]).await;
    cluster.forget(lost).await;
    cluster.done(&["cluster", "settings", "--replace-after", "30m"]).await;
    cluster.ready().await;
    scene.load.wait_for_ops(OPERATIONS_BETWEEN).await?;
    force_remove_and_restart(scene).await
}

/// An unreachable node can only be removed with `--force`. If it restarts with its data, it detects
/// the removal and exits.
async fn force_remove_and_restart(scene: &mut Scene<'_>) -> Result<(), Inconclusive> {
    let cluster = &mut *scene.cluster;
    cluster.join().await;
    cluster.all_settle().await;
    let lost = scene.random.random_range(0..cluster.nodes.len());
    let name = cluster.nodes[lost].name.clone();
    cluster.kill_node(lost);
    cluster.all_see(&name, "down").await;
    cluster.is_refused(&["node", "remove", &name], "remove it with --force").await;
    cluster.done(&["node", "remove", "--force", &name]).await;
    cluster.others_settle(&[&name]).await;
    cluster.start_node(lost);
    let status = cluster.nodes[lost].ended().await;
    let said = cluster.nodes[lost].tail();
    assert_eq!(status.code(), Some(4), "{said}");
    assert!(said.contains("kvstore: this node was removed from its cluster"), "{said}");
    cluster.forget(lost).await;
    cluster.ready().await;
    scene.load.wait_for_ops(OPERATIONS_BETWEEN).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn node_is_drained_and_re_added_and_unsafe_changes_are_rejected() {
    let shared = run("drain", Setup::of(3).shards(SHARDS), drain_and_add).await;
    assert_no_repeated_operation_failed(&shared);
}

/// A three-node cluster rejects changes that would leave too few nodes. After a fourth node joins,
/// a random node is drained, serves without replicas, and is then added back.
async fn drain_and_add(scene: &mut Scene<'_>) -> Result<(), Inconclusive> {
    let cluster = &mut *scene.cluster;
    let name = cluster.names().into_iter().choose(scene.random).expect("there are three");
    let needed = "every shard needs 3 replicas";
    cluster.is_refused(&["node", "remove", &name], needed).await;
    cluster.is_refused(&["node", "drain", &name], needed).await;
    cluster.is_refused(&["node", "remove", "n99"], "there is no node n99; the members are").await;
    cluster.is_refused(&["node", "replace", &name, &name], "cannot replace itself").await;
    let factor = ["cluster", "settings", "--replication-factor", "10"];
    cluster.is_refused(&factor, "it must be 1 to 9").await;

    let new = cluster.join().await;
    cluster.all_settle().await;
    cluster.done(&["node", "drain", &name]).await;
    let names = cluster.names();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let is_drained = |seen: &Seen| {
        let node = &seen.nodes[&name];
        (node.state.as_str(), node.replicas) == ("draining", 0)
    };
    cluster.settles_when(&names, is_drained).await;
    scene.load.wait_for_ops(OPERATIONS_BETWEEN).await?;
    let address = cluster.nodes[cluster.position(&name).expect("it is there")].grpc.to_string();
    cluster.done(&["node", "add", &name, &address]).await;
    let is_back = |seen: &Seen| seen.nodes[&name].state == "up" && seen.nodes[&name].replicas > 0;
    cluster.settles_when(&names, is_back).await;

    // Restore the original cluster size for the next round.
    let new_name = cluster.nodes[new].name.clone();
    cluster.done(&["node", "remove", &new_name]).await;
    cluster.others_settle(&[&new_name]).await;
    cluster.forget(new).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn moves_finish_when_source_target_or_meta_leader_is_killed() {
    run("killed in moves", Setup::of(4).shards(2 * SHARDS), kill_in_moves).await;
}

/// The node that is killed while replicas move.
#[derive(Debug, Clone, Copy)]
enum Victim {
    Source,
    Target,
    MetaLeader,
}

/// Alternately drains a node and adds it back. While replicas move, a node involved in the move is
/// killed at a random time and restarted. All moves must finish.
async fn kill_in_moves(scene: &mut Scene<'_>) -> Result<(), Inconclusive> {
    let cluster = &mut *scene.cluster;
    let mut drained: Option<String> = None;
    let mut hits = 0;
    let victims = [Victim::Source, Victim::Target, Victim::MetaLeader];
    for victim in victims.into_iter().cycle().take(rounds()) {
        let name = if let Some(name) = drained.take() {
            cluster.kvstore_until_ok(&["node", "add", &name, "127.0.0.1:1"]).await;
            name
        } else {
            let name = cluster.names().into_iter().choose(scene.random).expect("four");
            cluster.kvstore_until_ok(&["node", "drain", &name]).await;
            drained = Some(name.clone());
            name
        };
        let moment = INTO_A_MOVE_MAX.mul_f64(scene.random.random());
        tokio::time::sleep(moment).await;
        let moving = ends_of_moves(cluster).await;
        let node = match victim {
            Victim::Source => moving.sources.into_iter().choose(scene.random),
            Victim::Target => moving.targets.into_iter().choose(scene.random),
            Victim::MetaLeader => Some(cluster.meta_leader().await),
        };
        if let Some(node) = node {
            println!(
                "killed in moves: {victim:?} {}, {moment:?} after {name} was drained or added",
                cluster.nodes[node].name
            );
            cluster.kill_node(node);
            cluster.start_node(node);
            hits += 1;
        }
        cluster.ready().await;
        cluster.all_settle().await;
        scene.load.wait_for_ops(OPERATIONS_BETWEEN).await?;
    }
    if let Some(name) = drained {
        cluster.kvstore_until_ok(&["node", "add", &name, "127.0.0.1:1"]).await;
        cluster.all_settle().await;
    }
    if hits == 0 {
        Err(Inconclusive("nothing moved when nodes were killed".to_owned()))
    } else {
        Ok(())
    }
}

/// The source and target nodes of the replica moves in progress.
#[derive(Default)]
struct Moving {
    sources: BTreeSet<usize>,
    targets: BTreeSet<usize>,
}

async fn ends_of_moves(cluster: &Cluster) -> Moving {
    let mut moving = Moving::default();
    let shards = cluster.seen().await.map_or_default(|seen| seen.shards);
    for change in shards.into_iter().filter_map(|shard| shard.change) {
        moving.sources.extend(cluster.position(&change.from));
        moving.targets.extend(cluster.position(&change.to));
    }
    moving
}
