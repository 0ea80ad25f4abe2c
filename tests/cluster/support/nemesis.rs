//! Fault injection. Each fault waits until it has taken effect, and otherwise marks the run as
//! inconclusive.

use std::time::{Duration, Instant};

use rand::RngExt as _;
use rand::seq::IteratorRandom as _;

use crate::support::proxy::{Link, Network};
use crate::support::scenario::{OPERATIONS_BETWEEN, Scene};
use crate::{Inconclusive, WAIT_TIMEOUT};

/// How long a standalone node is paused, since there is no failover to wait for.
const STANDALONE_PAUSE: Duration = Duration::from_millis(1500);

impl Scene<'_> {
    fn any_shard(&mut self) -> u32 {
        self.random.random_range(0..self.cluster.shards)
    }

    /// Returns a random shard and its leader.
    async fn any_leader(&mut self) -> Result<(u32, usize), Inconclusive> {
        let shard = self.any_shard();
        let leader = self.cluster.leader_of(shard).await;
        leader
            .map(|leader| (shard, leader))
            .ok_or_else(|| Inconclusive(format!("shard {shard} has no leader")))
    }

    /// Returns a node that leads no shard.
    async fn any_follower(&mut self) -> Result<usize, Inconclusive> {
        let leaders = self.cluster.leaders().await;
        let followers = (0..self.cluster.nodes.len())
            .filter(|node| !leaders.values().any(|leader| leader == node));
        followers
            .choose(self.random)
            .ok_or_else(|| Inconclusive("every node leads a shard".to_owned()))
    }

    fn network(&self) -> &Network {
        self.cluster.network.as_ref().expect("the cluster was set up with proxies")
    }

    /// Heals all network partitions. Fails if they blocked no traffic, that is, if the proxies'
    /// count of blocked traffic still equals `held_before`.
    fn heal_network(&self, held_before: u64) -> Result<(), Inconclusive> {
        let held = self.network().held() - held_before;
        self.network().set_all(Link::default());
        if held > 0 { Ok(()) } else { Err(Inconclusive("the partition had no effect".to_owned())) }
    }

    fn is_standalone(&self) -> bool {
        self.cluster.nodes.len() == 1
    }

    async fn start_again(&mut self, node: usize) {
        self.cluster.start_node(node);
        self.cluster.ready().await;
    }
}

/// Kills a shard's leader with SIGKILL, waits until a new leader serves requests, and restarts the
/// killed node.
pub(crate) async fn kill_leader(scene: &mut Scene<'_>) -> Result<(), Inconclusive> {
    let (shard, leader) = scene.any_leader().await?;
    scene.cluster.kill_node(leader);
    if !scene.is_standalone() {
        scene.cluster.leader_moves(shard, leader).await?;
        scene.load.wait_for_ops(OPERATIONS_BETWEEN).await?;
    }
    scene.start_again(leader).await;
    Ok(())
}

/// Kills a node that leads no shard with SIGKILL. The other nodes must keep serving.
pub(crate) async fn kill_follower(scene: &mut Scene<'_>) -> Result<(), Inconclusive> {
    let follower = scene.any_follower().await?;
    scene.cluster.kill_node(follower);
    scene.load.wait_for_ops(OPERATIONS_BETWEEN).await?;
    scene.start_again(follower).await;
    Ok(())
}

/// Kills all nodes simultaneously with SIGKILL, and restarts them.
pub(crate) async fn kill_all(scene: &mut Scene<'_>) -> Result<(), Inconclusive> {
    scene.cluster.kill_all();
    for node in 0..scene.cluster.nodes.len() {
        scene.cluster.start_node(node);
    }
    scene.cluster.ready().await;
    Ok(())
}

/// Pauses a shard's leader until another node is elected, and then resumes it.
pub(crate) async fn pause_leader(scene: &mut Scene<'_>) -> Result<(), Inconclusive> {
    let (shard, leader) = scene.any_leader().await?;
    scene.cluster.nodes[leader].pause();
    let moved = if scene.is_standalone() {
        tokio::time::sleep(STANDALONE_PAUSE).await;
        Ok(())
    } else {
        match scene.cluster.leader_moves(shard, leader).await {
            Ok(_) => scene.load.wait_for_ops(OPERATIONS_BETWEEN).await,
            Err(inconclusive) => Err(inconclusive),
        }
    };
    scene.cluster.nodes[leader].resume();
    moved?;
    scene.cluster.ready().await;
    Ok(())
}

/// Kills and restarts some node every second, even if others are still down.
pub(crate) async fn restart_storm(scene: &mut Scene<'_>) -> Result<(), Inconclusive> {
    let end = Instant::now() + crate::seconds();
    let mut kills = 0;
    while Instant::now() < end || kills == 0 {
        let node = scene.random.random_range(0..scene.cluster.nodes.len());
        scene.cluster.kill_node(node);
        scene.cluster.start_node(node);
        kills += 1;
        tokio::time::sleep(Duration::from_millis(scene.random.random_range(500..1500))).await;
    }
    scene.cluster.ready().await;
    Ok(())
}

/// Performs a rolling restart with SIGTERM. Each node must exit with code 0.
pub(crate) async fn rolling_restart(scene: &mut Scene<'_>) -> Result<(), Inconclusive> {
    for node in 0..scene.cluster.nodes.len() {
        let status = scene.cluster.stop_node(node).await;
        let name = &scene.cluster.nodes[node].name;
        assert_eq!(status.code(), Some(0), "{name} did not stop cleanly");
        if !scene.is_standalone() {
            scene.load.wait_for_ops(OPERATIONS_BETWEEN).await?;
        }
        scene.start_again(node).await;
    }
    Ok(())
}

/// Number of operations that complete while a node is down. With [`SMALL_LOG`], the other nodes
/// compact their logs in that time.
const MISSED: u64 = 3_000;

/// Settings that make nodes compact their logs early.
pub(crate) const SMALL_LOG: [(&str, &str); 2] =
    [("KVSTORE_RAFT_LOGKEEP", "10"), ("KVSTORE_RAFT_SNAPSHOTLOGSIZE", "4KB")];

/// Keeps a node down until the entries that it missed are compacted, so that it needs a snapshot.
/// Logs are compacted once a second and a fast machine may finish sooner, so the fault is repeated
/// with a longer outage if necessary.
pub(crate) async fn miss_the_log(scene: &mut Scene<'_>) -> Result<(), Inconclusive> {
    let node = scene.random.random_range(0..scene.cluster.nodes.len());
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let mut missed = MISSED;
    while Instant::now() < deadline {
        scene.cluster.kill_node(node);
        scene.load.wait_for_ops(missed).await?;
        missed *= 2;
        scene.start_again(node).await;
        let arrives = Instant::now() + SNAPSHOT_ARRIVES;
        while Instant::now() < arrives {
            if scene.cluster.nodes[node].has_logged("installed a snapshot") {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
    Err(Inconclusive(format!("{} came back without a snapshot", scene.cluster.nodes[node].name)))
}

/// Timeout for a lagging node to receive a snapshot.
const SNAPSHOT_ARRIVES: Duration = Duration::from_secs(5);

/// The direction in which a node is partitioned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cut {
    Both,
    /// Messages from the node are lost.
    Outgoing,
    /// Messages to the node are lost.
    Incoming,
}

const CUT: Link = Link { cut: true, delay: Duration::ZERO, jitter: Duration::ZERO };

/// Partitions a shard's leader from its peers, but not from clients. Heals the network once a new
/// leader serves requests.
pub(crate) async fn cut_leader(scene: &mut Scene<'_>, cut: Cut) -> Result<(), Inconclusive> {
    let (shard, leader) = scene.any_leader().await?;
    let nodes = scene.cluster.nodes.len();
    let network = scene.network();
    let held = network.held();
    for other in (0..nodes).filter(|node| *node != leader) {
        if cut != Cut::Incoming {
            network.set(leader, other, CUT);
        }
        if cut != Cut::Outgoing {
            network.set(other, leader, CUT);
        }
    }
    scene.cluster.leader_moves(shard, leader).await?;
    scene.load.wait_for_ops(OPERATIONS_BETWEEN).await?;
    scene.heal_network(held)?;
    scene.cluster.ready().await;
    Ok(())
}

/// Creates a partial partition: two nodes cannot reach each other, but the third reaches both.
/// Every shard must stay available.
pub(crate) async fn cut_triangle(scene: &mut Scene<'_>) -> Result<(), Inconclusive> {
    let nodes = scene.cluster.nodes.len();
    let first = scene.random.random_range(0..nodes);
    let second = (first + 1) % nodes;
    let network = scene.network();
    let held = network.held();
    network.set(first, second, CUT);
    network.set(second, first, CUT);
    let end = Instant::now() + PARTIAL_CUT;
    while Instant::now() < end {
        scene.load.wait_for_ops(OPERATIONS_BETWEEN).await?;
    }
    scene.heal_network(held)?;
    scene.cluster.ready().await;
    Ok(())
}

/// Duration of the partial partition, long enough for several elections.
const PARTIAL_CUT: Duration = Duration::from_secs(5);

/// Settings for [`slow_network`], so that a heartbeat's round trip fits in the heartbeat interval.
pub(crate) const SLOW_NETWORK: [(&str, &str); 2] =
    [("KVSTORE_RAFT_HEARTBEATINTERVAL", "400ms"), ("KVSTORE_RAFT_ELECTIONTIMEOUT", "3000ms")];

/// Delays every message by 25 to 125 ms, and periodically resets all connections.
pub(crate) async fn slow_network(scene: &mut Scene<'_>) -> Result<(), Inconclusive> {
    let (delay, jitter) = (Duration::from_millis(25), Duration::from_millis(100));
    scene.network().set_all(Link { cut: false, delay, jitter });
    for _ in 0..3 {
        scene.load.wait_for_ops(OPERATIONS_BETWEEN).await?;
        scene.network().reset_connections();
    }
    scene.load.wait_for_ops(OPERATIONS_BETWEEN).await?;
    scene.network().set_all(Link::default());
    scene.cluster.ready().await;
    Ok(())
}
