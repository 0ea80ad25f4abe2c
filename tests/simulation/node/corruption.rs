//! Corruption scenarios: a replica with corrupt files is replaced by a replica with a new id.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kvstore_db::raft::types::{GroupId, ReplicaId};
use kvstore_simulator::cluster::{Cluster, Shape};
use kvstore_simulator::run::simulate;
use kvstore_storage::util::fs::FileSystem as _;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::sleep;

use super::scenarios::{GROUP, put, shape, wait};

const NODE: usize = 1;

const SEEDS: u64 = 10;

/// The directory of the node's engines.
const ENGINES: &str = "/node/data";

async fn founded(seed: u64) -> Arc<Cluster> {
    let cluster = Cluster::new(Shape { groups: 4, ..shape() }, seed);
    cluster.start_all().await.expect("empty disks that work");
    wait("a leader is elected", || cluster.leader(GROUP).is_some()).await;
    for number in 0..20 {
        put(&cluster, 0, number).await;
    }
    cluster
}

fn replicas(cluster: &Cluster, node: usize) -> Vec<(GroupId, ReplicaId)> {
    let running = cluster.running(node).expect("up");
    running.node.replicas().iter().map(|replica| (replica.group(), replica.id())).collect()
}

/// Flips a bit in the `CURRENT` file of one shard's engine on a stopped node.
fn damage(cluster: &Cluster, node: usize, random: &mut StdRng) -> PathBuf {
    let fs = cluster.fs(node);
    let engines = fs.list(ENGINES.as_ref()).expect("a disk that works");
    let engines: Vec<_> = engines.iter().filter(|name| name.starts_with("engine-")).collect();
    // Skip the first engine, which belongs to the meta group.
    let chosen = engines[random.random_range(1..engines.len())];
    let file = PathBuf::from(ENGINES).join(chosen).join("CURRENT");
    fs.corrupt(&file, random.random_range(0..8), 1 << random.random_range(0..8)).expect("in it");
    file
}

#[test]
#[ignore = "long"]
fn corrupt_replica_is_replaced_despite_crashes() {
    for seed in 0..SEEDS {
        simulate(seed, async || {
            let cluster = founded(seed).await;
            let mut random = StdRng::seed_from_u64(seed);
            let before = replicas(&cluster, NODE);
            cluster.crash(NODE, true);
            let file = damage(&cluster, NODE, &mut random);
            cluster.start(NODE).await.expect("the other replicas are intact");
            let others = replicas(&cluster, NODE);
            let gone: Vec<_> = before.iter().filter(|it| !others.contains(it)).collect();
            let [&(group, old)] = gone[..] else { panic!("{}: {gone:?}", file.display()) };
            let told = cluster.running(NODE).expect("up").node.damage();
            assert!(told[0].contains(&*file.to_string_lossy()), "{told:?}");

            sleep(Duration::from_millis(random.random_range(0..3_000))).await;
            let victim = random.random_range(0..3);
            cluster.crash(victim, random.random());
            cluster.start(victim).await.expect("corruption does not prevent the start");
            wait("placement converges", || cluster.check_converged().is_ok()).await;

            let now = replicas(&cluster, NODE);
            assert_eq!(now.len(), before.len(), "seed {seed}");
            let new = now.iter().find(|(other, _)| *other == group).expect("it came back").1;
            assert!(new > old, "seed {seed}: replica {old} of {group} is replaced by {new}");
            put(&cluster, NODE, 21).await;
            let is_aside = |name: &String| name.ends_with(".damaged");
            let names = cluster.fs(NODE).list(ENGINES.as_ref()).expect("a disk that works");
            // If the node crashed after recording the replica as erased but before moving the
            // corrupt files aside, its next start deleted the files instead.
            assert!(victim == NODE || names.iter().any(is_aside), "seed {seed}: {names:?}");
            cluster.end().await;
        });
    }
}

#[test]
fn corrupt_replica_is_kept_until_a_quorum_is_reachable() {
    simulate(1, async || {
        let cluster = founded(1).await;
        let mut random = StdRng::seed_from_u64(1);
        cluster.crash(NODE, true);
        let file = damage(&cluster, NODE, &mut random);
        cluster.network.isolate(NODE);
        cluster.start(NODE).await.expect("the other replicas are intact");
        sleep(Duration::from_secs(20)).await;
        let fs = cluster.fs(NODE);
        assert!(
            fs.exists(&file).expect("a disk that works"),
            "no quorum has approved the replacement"
        );
        cluster.network.heal();
        wait("placement converges", || cluster.check_converged().is_ok()).await;
        assert!(!fs.exists(&file).expect("a disk that works"));
        cluster.end().await;
    });
}
