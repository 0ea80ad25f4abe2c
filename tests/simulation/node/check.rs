//! Consistency checks in simulated clusters: faulty replicas are found and replaced, and healthy
//! replicas never are.
//!
//! `seeds.rs` lists the variables that select other seeds.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kvstore_core::cluster::NodeName;
use kvstore_core::types::ShardId;
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::node::check::{GroupReport, ReplicaStatus, Verdict};
use kvstore_db::node::{Node, lost_meta};
use kvstore_db::raft::types::{GroupId, ReplicaId};
use kvstore_db::state_machine::record::document_key;
use kvstore_simulator::cluster::{Cluster, Shape};
use kvstore_simulator::network::NodeIndex;
use kvstore_simulator::run::simulate;
use kvstore_simulator::seeds::sized_test;
use kvstore_simulator::{access, newcomer};
use kvstore_storage::engine::{Durability, WriteBatch};
use kvstore_storage::util::fs::FileSystem;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::scenarios::{GROUP, PATIENCE, put, shape, wait};

const ENGINES: &str = "/node/data";

/// Runs `scenario` with `count` seeds, unless the environment selects others.
fn for_seeds(count: u64, scenario: impl AsyncFn(u64)) {
    for seed in kvstore_simulator::seeds::selected(count, &[]) {
        println!("KVSTORE_SIM_SEED={seed}");
        simulate(seed, async || scenario(seed).await);
    }
}

async fn founded(shape: Shape, seed: u64) -> Arc<Cluster> {
    let cluster = Cluster::new(shape, seed);
    cluster.start_all().await.expect("empty disks that work");
    let group = if cluster.shape.whole { GroupId(cluster.shape.groups) } else { GROUP };
    wait("a leader is elected", || cluster.leader(group).is_some()).await;
    for number in 0..20 {
        let change = access::put(&format!("key-{number}"), number, 100, None);
        cluster.propose(0, group, change, None, PATIENCE).await.expect("it is applied");
    }
    cluster
}

fn node(cluster: &Cluster, index: NodeIndex) -> Arc<Node> {
    cluster.running(index).expect("the node is up").node
}

/// Writes to [`GROUP`] through node 0 until the task is aborted.
fn load(cluster: &Arc<Cluster>) -> JoinHandle<()> {
    let cluster = Arc::clone(cluster);
    tokio::spawn(async move {
        for number in 0..u64::MAX {
            let change = access::put_for(&format!("load-{}", number % 50), number, 1);
            let id = format!("id-{number}");
            let _ = cluster.propose(0, GROUP, change, Some(&id), PATIENCE).await;
            sleep(Duration::from_millis(100)).await;
        }
    })
}

/// Adds a row to one replica, bypassing the log. The row differs from node to node.
fn alter(cluster: &Cluster, index: NodeIndex, group: GroupId) {
    let mut batch = WriteBatch::new();
    batch.put(&[&document_key(b"planted")], &[&[2; 9], &index.to_le_bytes()], None);
    let engine = node(cluster, index).replica(group).expect("a replica").state().engine();
    engine.write(&batch, Durability::None).expect("it is written");
    engine.flush().expect("it is flushed");
}

/// Flips a bit in the first data block of every SSTable of the node's only shard.
fn corrupt(cluster: &Cluster, index: NodeIndex) {
    corrupt_group(cluster, index, GROUP);
}

fn corrupt_group(cluster: &Cluster, index: NodeIndex, group: GroupId) {
    let engine = node(cluster, index).replica(group).expect("a replica").state().engine();
    engine.flush().expect("it is flushed");
    engine.compact(kvstore_storage::engine::KeyRange::ALL).expect("it is compacted");
    // The first engine belongs to the meta group.
    let name = if group == GroupId::META { "engine-1" } else { "engine-2" };
    let directory = Path::new(ENGINES).join(name);
    let fs = cluster.fs(index);
    let files = fs.list(&directory).expect("it exists").into_iter().map(|it| directory.join(it));
    let tables: Vec<PathBuf> =
        files.filter(|path| path.extension().is_some_and(|it| it == "sst")).collect();
    assert!(!tables.is_empty());
    for table in tables {
        fs.corrupt(&table, 3, 1).expect("the byte exists");
    }
}

fn replica_ids(cluster: &Cluster, group: GroupId) -> Vec<ReplicaId> {
    let state = cluster.state().expect("a state");
    let shard = state.shard(ShardId(group.0)).expect("the shard exists");
    shard.replicas().map(|(id, _)| id).collect()
}

fn with_status(report: &GroupReport, status: ReplicaStatus) -> Vec<&NodeName> {
    report.replicas.iter().filter(|it| it.status == status).map(|it| &it.node).collect()
}

fn has_set_aside(cluster: &Cluster, index: NodeIndex) -> bool {
    let names = cluster.fs(index).list(ENGINES.as_ref()).expect("it exists");
    names.iter().any(|name| name.ends_with(".damaged"))
}

fn mismatches(cluster: &Cluster) -> Vec<(Option<ShardId>, Vec<NodeName>)> {
    let state = cluster.state().expect("a state");
    state.mismatches().map(|(shard, nodes)| (shard, nodes.to_vec())).collect()
}

async fn wait_until_replaced(cluster: &Cluster, old: ReplicaId) {
    wait("the replica is retired", || !replica_ids(cluster, GROUP).contains(&old)).await;
    wait("its replacement votes", || cluster.check_converged().is_ok()).await;
}

async fn assert_all_consistent(cluster: &Cluster, coordinator: NodeIndex) {
    let reports = node(cluster, coordinator).checker.check_consistency().await.expect("it starts");
    assert_eq!(reports.len(), cluster.state().expect("a state").serving().count() + 1);
    assert!(reports.iter().all(|it| it.verdict == Verdict::Consistent), "{reports:#?}");
}

#[test]
#[ignore = "long"]
fn altered_replica_is_replaced_under_load_even_if_it_leads() {
    for_seeds(6, async |seed| {
        // With four or five nodes, the coordinator may have no replica of the shard.
        let founders = 3 + usize::try_from(seed % 3).expect("it is small");
        let cluster = founded(Shape { founders, groups: 2, ..shape() }, seed).await;
        let load = load(&cluster);
        let coordinator = founders - 1;
        assert_all_consistent(&cluster, coordinator).await;

        let leader = cluster.leader(GROUP).expect("a leader");
        let follower = cluster.holders(GROUP).into_iter().find(|it| *it != leader);
        let victim = if seed % 2 == 0 { leader } else { follower.expect("a follower") };
        let old = cluster.running(victim).expect("up").replica(GROUP).id();
        alter(&cluster, victim, GROUP);
        let report = node(&cluster, coordinator).checker.check_group(GROUP).await;
        assert_eq!(report.verdict, Verdict::Diverged, "{report:#?}");
        assert_eq!(with_status(&report, ReplicaStatus::Diverged), [cluster.name(victim)]);
        assert_eq!(node(&cluster, victim).settings().metrics.checks.replacements.get(), 1);

        wait_until_replaced(&cluster, old).await;
        assert!(has_set_aside(&cluster, victim));
        assert_eq!(mismatches(&cluster), [(Some(ShardId(0)), vec![cluster.name(victim).clone()])]);
        assert_all_consistent(&cluster, coordinator).await;
        wait("the alarm clears", || mismatches(&cluster).is_empty()).await;
        let engine = cluster.running(victim).expect("up").replica(GROUP).state().engine();
        assert_eq!(engine.get(&document_key(b"planted")).expect("it reads"), None);
        load.abort();
        cluster.end().await;
    });
}

#[test]
fn without_a_majority_nothing_is_replaced() {
    for_seeds(1, async |seed| {
        let cluster = founded(shape(), seed).await;
        let before = replica_ids(&cluster, GROUP);
        alter(&cluster, 1, GROUP);
        alter(&cluster, 2, GROUP);
        let report = node(&cluster, 0).checker.check_group(GROUP).await;
        assert_eq!(report.verdict, Verdict::NoMajority, "{report:#?}");
        sleep(PATIENCE).await;
        assert_eq!(replica_ids(&cluster, GROUP), before);
        assert_eq!(mismatches(&cluster), [(Some(ShardId(0)), Vec::new())]);

        // The operator rebuilds one follower from the leader, so that a majority has the leader's
        // state.
        let [rebuilt, last] = [1, 2].map(|it| cluster.running(it).expect("up").replica(GROUP).id());
        let meta = Arc::clone(node(&cluster, 0).meta());
        meta.change(|state| state.renew_replica(ShardId(0), rebuilt)).await.expect("two are left");
        wait_until_replaced(&cluster, rebuilt).await;
        assert_eq!(node(&cluster, 0).checker.check_group(GROUP).await.verdict, Verdict::Diverged);
        wait_until_replaced(&cluster, last).await;
        assert_all_consistent(&cluster, 0).await;
        cluster.end().await;
    });
}

#[test]
fn corrupt_replica_is_replaced() {
    for_seeds(2, async |seed| {
        let cluster = founded(Shape { large_memtables: true, ..shape() }, seed).await;
        assert_all_consistent(&cluster, 0).await;
        let victim = usize::try_from(seed % 3).expect("it is small");
        let old = cluster.running(victim).expect("up").replica(GROUP).id();
        corrupt(&cluster, victim);
        let report = node(&cluster, 0).checker.check_group(GROUP).await;
        assert_eq!(report.verdict, Verdict::Corrupt, "{report:#?}");
        assert_eq!(with_status(&report, ReplicaStatus::Corrupt), [cluster.name(victim)]);
        wait_until_replaced(&cluster, old).await;
        assert!(has_set_aside(&cluster, victim));
        assert_all_consistent(&cluster, 0).await;
        let damage = node(&cluster, victim).corruption.damage();
        assert!(damage.iter().all(|line| line.contains("was set aside")), "{damage:?}");
        cluster.end().await;
    });
}

/// Corrupts the shard on the nodes `victims` and runs a check. Returns the nodes that still have
/// their replica a minute later, and the verdict of a second check.
fn survivors_of_corruption(seed: u64, victims: &[NodeIndex]) -> (Vec<NodeIndex>, Verdict) {
    simulate(seed, async || {
        let cluster = founded(Shape { large_memtables: true, ..shape() }, seed).await;
        // Fill the log until it is purged, so that a new replica needs a snapshot.
        for number in 0..50 {
            let change = access::put("filler", number, 1_000, None);
            cluster.propose(0, GROUP, change, None, PATIENCE).await.expect("it is applied");
        }
        sleep(PATIENCE).await;
        let id_on = |index| node(&cluster, index).replica(GROUP).map(|replica| replica.id());
        let before = [0, 1, 2].map(id_on);

        for victim in victims {
            corrupt(&cluster, *victim);
        }
        assert_eq!(node(&cluster, 0).checker.check_group(GROUP).await.verdict, Verdict::Corrupt);
        sleep(Duration::from_mins(1)).await;

        let survivors = (0..3).filter(|index| id_on(*index) == before[*index]).collect();
        let verdict = node(&cluster, 0).checker.check_group(GROUP).await.verdict;
        cluster.end().await;
        (survivors, verdict)
    })
}

fn two_corrupt_replicas_are_rebuilt_from_the_intact_one(seeds: u64) {
    for seed in kvstore_simulator::seeds::selected(seeds, &[]) {
        println!("KVSTORE_SIM_SEED={seed}");
        let intact = usize::try_from(seed % 3).expect("it is small");
        let victims = [(intact + 1) % 3, (intact + 2) % 3];

        assert_eq!(survivors_of_corruption(seed, &victims), (vec![intact], Verdict::Consistent));
    }
}
sized_test!(two_corrupt_replicas_are_rebuilt_from_the_intact_one, quick = 1, full = 3);

#[test]
#[ignore = "long"]
fn no_replica_is_retired_without_an_intact_source() {
    let keeps_all = || survivors_of_corruption(1, &[0, 1, 2]).0 == [0, 1, 2];

    assert!(keeps_all());
    assert!(!injected_bugs::with(Bug::UnverifiedSource, keeps_all));
}

#[test]
fn corrupt_replica_is_kept_if_the_others_have_undetected_corruption() {
    for_seeds(1, async |seed| {
        let cluster = founded(Shape { large_memtables: true, ..shape() }, seed).await;
        let before = replica_ids(&cluster, GROUP);
        (0..3).for_each(|index| corrupt(&cluster, index));

        let replica = cluster.running(1).expect("up").replica(GROUP).id();
        node(&cluster, 1).corruption.record_corruption(GROUP, replica, "a failed read".to_owned());
        let is_explained =
            || node(&cluster, 1).corruption.damage()[0].contains("known to be intact");
        wait("the status explains why the replica stays", is_explained).await;

        assert_eq!(replica_ids(&cluster, GROUP), before);
        cluster.end().await;
    });
}

#[test]
fn two_corrupt_meta_replicas_are_not_given_up_together() {
    for_seeds(1, async |seed| {
        let cluster = founded(Shape { large_memtables: true, ..shape() }, seed).await;
        corrupt_group(&cluster, 0, GroupId::META);
        corrupt_group(&cluster, 1, GroupId::META);
        assert_eq!(
            node(&cluster, 2).checker.check_group(GroupId::META).await.verdict,
            Verdict::Corrupt
        );
        sleep(PATIENCE * 2).await;

        let exits = [0, 1, 2].map(|index| node(&cluster, index).failure().is_some());
        let id = |index| cluster.running(index).expect("up").replica(GroupId::META).id();
        assert_eq!(exits, [id(0) < id(1), id(1) < id(0), false], "only the lower id leaves");
        cluster.end().await;
    });
}

#[test]
fn lower_replication_factor_keeps_the_only_intact_replica() {
    for_seeds(1, async |seed| {
        let shape = Shape { replication_factor: 2, large_memtables: true, ..shape() };
        let cluster = founded(shape, seed).await;
        let before = replica_ids(&cluster, GROUP);
        corrupt(&cluster, cluster.leader(GROUP).expect("a leader"));
        assert_eq!(node(&cluster, 0).checker.check_group(GROUP).await.verdict, Verdict::Corrupt);

        let meta = Arc::clone(node(&cluster, 0).meta());
        let lowered = meta.change(|state| {
            state.set(kvstore_core::cluster::Settings {
                replication_factor: 1,
                ..state.settings.clone()
            })
        });
        lowered.await.expect("the setting is valid");
        sleep(PATIENCE).await;

        assert_eq!(replica_ids(&cluster, GROUP), before);
        cluster.end().await;
    });
}

#[test]
fn single_node_reports_corruption_and_keeps_its_replica() {
    for_seeds(2, async |seed| {
        let cluster = founded(Shape { founders: 1, large_memtables: true, ..shape() }, seed).await;
        assert!(cluster.running(0).expect("up").replica(GROUP).is_alone());
        assert_all_consistent(&cluster, 0).await;
        let before = replica_ids(&cluster, GROUP);
        corrupt(&cluster, 0);
        let report = node(&cluster, 0).checker.check_group(GROUP).await;
        assert_eq!(report.verdict, Verdict::Corrupt, "{report:#?}");
        sleep(PATIENCE).await;
        assert_eq!(replica_ids(&cluster, GROUP), before);
        let damage = node(&cluster, 0).corruption.damage();
        assert!(damage.len() == 1 && damage[0].contains(".sst"), "{damage:?}");
        cluster.end().await;
    });
}

#[test]
fn diverged_meta_replica_is_given_up_and_its_node_exits() {
    for_seeds(1, async |seed| {
        let cluster = founded(shape(), seed).await;
        alter(&cluster, 1, GroupId::META);
        let report = node(&cluster, 0).checker.check_group(GroupId::META).await;
        assert_eq!(with_status(&report, ReplicaStatus::Diverged), [cluster.name(1)]);
        wait("the node exits", || node(&cluster, 1).failure().is_some()).await;
        for index in 0..3 {
            let fs: Arc<dyn FileSystem> = Arc::new(cluster.fs(index));
            let lost = lost_meta(&fs, "/node".as_ref()).expect("the table is intact");
            assert_eq!(lost.is_some(), index == 1);
        }
        cluster.end().await;
    });
}

#[test]
fn down_or_lagging_replica_makes_the_check_inconclusive() {
    for_seeds(1, async |seed| {
        let cluster = founded(Shape { founders: 4, ..shape() }, seed).await;
        let leader = cluster.leader(GROUP).expect("a leader");
        let holders = cluster.holders(GROUP);
        let victim = *holders.iter().find(|it| **it != leader).expect("a follower");
        let outsider = (0..4).find(|it| !holders.contains(it)).expect("a node without a replica");
        let before = replica_ids(&cluster, GROUP);
        let assert_inconclusive = |report: GroupReport| {
            assert_eq!(report.verdict, Verdict::Inconclusive, "{report:#?}");
            assert_eq!(with_status(&report, ReplicaStatus::Unavailable), [cluster.name(victim)]);
            report.replicas.into_iter().map(|replica| replica.detail).collect::<String>()
        };

        // The follower responds to the coordinator, but receives no entries.
        cluster.detach_replica(victim, GROUP);
        let detail = assert_inconclusive(node(&cluster, outsider).checker.check_group(GROUP).await);
        assert!(detail.contains("did not apply"), "{detail}");
        cluster.attach_replica(victim, GROUP);

        cluster.crash(victim, false);
        assert_inconclusive(node(&cluster, outsider).checker.check_group(GROUP).await);

        // After the restart, the replica replays the log entries of both consistency checks, which
        // must not make it hash its state.
        cluster.start(victim).await.expect("it restarts");
        put(&cluster, leader, 1).await;
        let applied = |it| cluster.running(it).expect("up").replica(GROUP).state().applied();
        wait("the follower catches up", || applied(victim) == applied(leader)).await;
        sleep(PATIENCE).await;
        assert_eq!(node(&cluster, victim).settings().metrics.checks.read_bytes.get(), 0);
        assert_eq!(replica_ids(&cluster, GROUP), before);
        assert_eq!(mismatches(&cluster), []);
        assert_all_consistent(&cluster, outsider).await;
        cluster.end().await;
    });
}

#[test]
fn rate_limits_a_check_and_writes_continue_meanwhile() {
    for_seeds(1, async |seed| {
        let cluster = founded(Shape { large_memtables: true, ..shape() }, seed).await;
        let (slow, rate) = (node(&cluster, 1), 500);
        slow.checker.set_check_rate(rate);
        let (load, started) = (load(&cluster), Instant::now());
        let report = node(&cluster, 0).checker.check_group(GROUP).await;
        assert_eq!(report.verdict, Verdict::Consistent, "{report:#?}");
        let seconds = slow.settings().metrics.checks.read_bytes.get() / rate;
        assert!(seconds >= 3 && started.elapsed().as_secs() >= seconds, "{seconds} s");
        let applied = slow.replica(GROUP).expect("a replica").state().applied();
        assert!(applied.expect("an entry").index > report.index + 10);
        load.abort();
        cluster.end().await;
    });
}

#[test]
#[ignore = "long"]
fn schedule_waits_after_a_start_and_survives_restarts() {
    const INTERVAL: Duration = Duration::from_secs(40);
    const DELAY: Duration = Duration::from_secs(4);
    for_seeds(1, async |seed| {
        let cluster = Cluster::new(Shape { groups: 2, ..shape() }, seed);
        cluster.each_start(|_, node| {
            let node = Arc::clone(node);
            tokio::spawn(async move {
                node.stopping()
                    .run_until_cancelled(node.checker.check_on_schedule(INTERVAL, DELAY))
                    .await;
            });
        });
        cluster.start_all().await.expect("empty disks that work");
        let checked_since = || cluster.state().expect("a state").all_checked_since_ms();
        sleep(DELAY / 2).await;
        assert_eq!(node(&cluster, 0).settings().metrics.checks.read_bytes.get(), 0);

        // Restart all nodes several times per check interval. The schedule must still make
        // progress.
        let mut passes = std::collections::BTreeSet::new();
        for _ in 0..7 {
            sleep(INTERVAL * 3 / 10).await;
            passes.insert(checked_since());
            for index in 0..3 {
                cluster.crash(index, true);
                cluster.start(index).await.expect("it restarts");
            }
        }
        assert!(!passes.contains(&0) && (2..=3).contains(&passes.len()), "{passes:?}");
        cluster.end().await;
    });
}

#[test]
#[ignore = "long"]
fn crashes_moves_and_the_split_cause_no_false_mismatch() {
    for_seeds(4, async |seed| {
        let whole = seed % 2 == 0;
        let cluster = founded(Shape { spares: 1, groups: 3, whole, ..shape() }, seed).await;
        let (load, coordinator) = (load(&cluster), node(&cluster, 0));
        let checks = tokio::spawn(async move {
            loop {
                for report in coordinator.checker.check_consistency().await.expect("it starts") {
                    let verdict = report.verdict;
                    let is_harmless =
                        matches!(verdict, Verdict::Consistent | Verdict::Inconclusive);
                    assert!(is_harmless, "{report:#?}");
                }
                sleep(Duration::from_millis(300)).await;
            }
        });
        let name = cluster.name(3).clone();
        let meta = Arc::clone(node(&cluster, 0).meta());
        let admitted = meta.change(|state| {
            state.admit(newcomer(&name))?;
            Ok(state.members[&name].meta)
        });
        cluster.joined(3, admitted.await.expect("it is admitted"));
        cluster.start(3).await.expect("it starts");
        let mut random = StdRng::seed_from_u64(seed);
        for _ in 0..4 {
            sleep(Duration::from_millis(random.random_range(0..3_000))).await;
            let victim = random.random_range(1..4);
            cluster.crash(victim, random.random());
            sleep(Duration::from_millis(random.random_range(0..3_000))).await;
            cluster.start(victim).await.expect("it restarts");
        }
        sleep(PATIENCE).await;
        wait("all moves are done", || cluster.check_converged().is_ok()).await;
        checks.abort();
        assert!(checks.await.is_err_and(|error| error.is_cancelled()), "a check has failed");
        assert_all_consistent(&cluster, 3).await;
        assert!((0..4).all(|index| !has_set_aside(&cluster, index)));
        load.abort();
        cluster.end().await;
    });
}
