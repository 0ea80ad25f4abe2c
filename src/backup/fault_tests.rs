//! Backups and restores in simulated five-node clusters, in which no node has every shard.

use std::sync::Arc;
use std::time::Duration;

use kvstore_core::types::Version;
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::raft::types::GroupId;
use kvstore_db::state_machine::record::{DOCUMENT, DOCUMENTS_END};
use kvstore_simulator::{Cluster, NodeIndex, Shape, shape, simulate, wait};
use kvstore_storage::engine::KeyRange;
use kvstore_storage::util::fs::FileSystem as _;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::agent::IDLE_MAX;
use super::create::create_from;
use super::source::{Source, Trigger};
use super::tests::Play;
use super::{BackupTarget, Consistency, Progress, VerifiedBackup, list};

/// Long enough for elections and leader balancing to finish.
const SETTLE: Duration = Duration::from_secs(10);

async fn five_nodes() -> Arc<Play> {
    let play = Play::start(Shape { founders: 5, groups: 6, ..shape() }, 1).await;
    wait("the cluster converges", || play.cluster.check_converged().is_ok()).await;
    sleep(SETTLE).await;
    play
}

#[test]
#[ignore = "long"]
fn every_node_backs_up_and_restores_with_a_node_down() {
    simulate(1, async || {
        let play = five_nodes().await;
        let leader = play.cluster.leader(GroupId(0));
        for down in [None, leader] {
            if let Some(node) = down {
                play.cluster.crash(node, true);
                sleep(SETTLE).await;
            }
            for node in (0..5).filter(|node| Some(*node) != down) {
                let (agent, start) = (play.agents.lock()[&node].clone(), Instant::now());
                let cut = agent.cut().await.expect("every shard has a leader");
                agent.end(cut.run, cut.nodes()).await;
                assert!(cut.consistent && cut.shards.len() == 6, "node {node}: {cut:?}");
                assert!(start.elapsed() < Duration::from_secs(5), "{:?}", start.elapsed());
                let restore = agent.begin_load(7).await.expect("every shard has a leader");
                agent.end_load(restore.run, Version(0), true).await.expect("it is aborted");
            }
        }
        play.cluster.end().await;
    });
}

/// A corrupt leader cannot be replaced while another replica is down, so the backup itself must
/// move the leadership.
#[test]
#[ignore = "long"]
fn backup_avoids_a_corrupt_leader_that_cannot_be_replaced_yet() {
    simulate(1, async || {
        let (play, group) = (five_nodes().await, GroupId(0));
        let cluster = &play.cluster;
        let follower =
            cluster.holders(group).into_iter().find(|it| Some(*it) != cluster.leader(group));
        cluster.crash(follower.expect("three replicas"), true);
        sleep(SETTLE).await;
        let leader = cluster.leader(group).expect("two replicas are a quorum");
        let agent = play.agents.lock()[&leader].clone();
        let node = agent.node().expect("it runs");
        let replica = node.replica(group).expect("it leads").id();
        node.record_corruption(group, replica, "a flipped bit".to_owned());
        let cut = agent.cut().await.expect("an intact replica is up");
        assert!(cut.consistent && cut.shards[0].node != node.name().0, "{cut:?}");
        cluster.end().await;
    });
}

/// The coordinator reaches the followers of a shard, but not its leader.
#[test]
#[ignore = "long"]
fn inconsistent_backup_is_stored_only_on_request() {
    let scenario = async || {
        let (play, group) = (five_nodes().await, GroupId(0));
        let cluster = &play.cluster;
        let node = (0..5).find(|node| !cluster.holders(group).contains(node)).expect("two nodes");
        cluster.network.cut(node, cluster.leader(group).expect("it is led"));
        let agent = play.agents.lock()[&node].clone();
        let source =
            Source::Node { agent: &agent, engine: "lsm", trigger: Trigger::Regular, anchor: None };
        let target = BackupTarget::in_memory(Arc::default(), None).await.expect("it is empty");
        let create = |consistency| Box::pin(create_from(&source, &target, None, consistency, &()));
        let error = create(Consistency::Required).await.expect_err("no consistent cut");
        assert!(error.to_string().contains("--allow-inconsistent"), "{error}");
        assert!(list(&target).await.expect("readable").is_empty());
        let backup = create(Consistency::Preferred).await.expect("followers are reachable");
        assert!(!backup.contents.consistent);
        cluster.end().await;
    };

    // Otherwise the leader would move away from the broken link, and the first backup would succeed.
    injected_bugs::with(Bug::UncomparedLinks, || simulate(1, scenario));
}

#[test]
fn checkpoints_expire_unless_their_backup_is_running() {
    simulate(1, async || {
        let play = Play::start(Shape { founders: 1, ..shape() }, 1).await;
        sleep(SETTLE).await;
        let agent = play.agents.lock()[&0].clone();
        let source =
            Source::Node { agent: &agent, engine: "lsm", trigger: Trigger::Regular, anchor: None };
        let running = source.begin(0).await.expect("no faults");
        let abandoned = source.begin(0).await.expect("no faults");

        let keep_alive = source.keep_alive(running.run, &running.contents.shards);
        let _ = timeout(IDLE_MAX + SETTLE, keep_alive).await;

        for (backup, is_kept) in [(running, true), (abandoned, false)] {
            let shard = &backup.contents.shards[0];
            let file = shard.files[0].name.clone();
            let mut parts = source.read(backup.run, shard.node.clone(), shard.shard, file, 0);
            assert_eq!(parts.next().await.is_ok(), is_kept);
        }
        play.cluster.end().await;
    });
}

/// Stores one key in each shard, and returns the keys.
async fn fill_shards(play: &Play) -> Vec<String> {
    let mut keys = Vec::new();
    for group in play.cluster.groups() {
        let key = format!("k{}", group.0);
        play.put_at(0, group, &key, 1).await.expect("no faults");
        keys.push(key);
    }
    keys
}

/// Cuts a node's power when the first chunk of a backup arrives, and records the warnings.
struct CrashDuringTransfer<'a> {
    cluster: &'a Cluster,
    victim: NodeIndex,
    warnings: Mutex<Vec<String>>,
}

impl Progress for CrashDuringTransfer<'_> {
    fn begin(&self, _: u64) {}

    fn advance(&self, _: u64) {
        self.cluster.crash(self.victim, false);
    }

    fn warn(&self, message: &str) {
        self.warnings.lock().push(message.to_owned());
    }
}

#[test]
#[ignore = "long"]
fn backup_restarts_when_a_node_dies_during_the_transfer() {
    simulate(1, async || {
        let play = five_nodes().await;
        let (cluster, keys) = (&*play.cluster, fill_shards(&play).await);
        // The files of the last shard are not among the first concurrent transfers.
        let victim = cluster.leader(GroupId(5)).expect("it is led");
        let agent = play.agents.lock()[&((victim + 1) % 5)].clone();
        let source =
            Source::Node { agent: &agent, engine: "lsm", trigger: Trigger::Regular, anchor: None };
        let target = BackupTarget::in_memory(Arc::default(), None).await.expect("it is empty");
        let crash = CrashDuringTransfer { cluster, victim, warnings: Mutex::default() };
        let backup = Box::pin(create_from(&source, &target, None, Consistency::Required, &crash));
        let backup = backup.await.expect("every shard has a quorum");

        let warnings = crash.warnings.into_inner();
        assert!(matches!(&warnings[..], [only] if only.contains("restarting")), "{warnings:?}");
        assert!(backup.contents.consistent);
        assert!(backup.contents.shards.iter().all(|shard| shard.node != cluster.name(victim).0));
        assert_eq!(list(&target).await.expect("readable").len(), 1);
        let verified = VerifiedBackup::open(&target, &backup.name, &()).await.expect("intact");
        let mut saved = Vec::new();
        let read = super::restore::read(
            &verified,
            KeyRange::new(&[DOCUMENT], Some(&DOCUMENTS_END)),
            |row| {
                saved.push(row.key.to_owned());
                Ok(())
            },
        );
        read.expect("readable");
        assert_eq!(saved, keys);
        for (node, running) in cluster.all_running() {
            let left = running.fs.list("/node/copies".as_ref()).unwrap_or_default();
            assert!(left.is_empty(), "node {node} still has the checkpoints {left:?}");
        }
        cluster.end().await;
    });
}

#[test]
#[ignore = "long"]
fn peer_finds_a_flipped_bit_in_its_backup_file() {
    simulate(1, async || {
        let play = five_nodes().await;
        fill_shards(&play).await;
        let (cluster, owner) = (&play.cluster, play.cluster.leader(GroupId(0)).expect("it is led"));
        let agent = play.agents.lock()[&((owner + 1) % 5)].clone();
        let cut = agent.cut().await.expect("no faults");
        let table = cut.shards[0].files.iter().find(|it| it.uid.is_some()).expect("an SSTable");
        let verify = || agent.verify_file(cluster.name(owner), cut.run, 0, table.name.clone());
        assert!(!verify().await.expect("a verdict").corrupt);
        let path = format!("/node/copies/{}-0/{}", cut.run, table.name);
        cluster.fs(owner).corrupt(path.as_ref(), 1, 1).expect("the file exists");
        let verdict = verify().await.expect("a verdict");
        assert!(verdict.corrupt && verdict.replicated, "{verdict:?}");
        cluster.end().await;
    });
}
