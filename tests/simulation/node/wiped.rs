//! Scenarios in which nodes lose their disk and rejoin with an empty disk (`cluster/state/wiped`).

use std::sync::Arc;
use std::time::Duration;

use kvstore_simulator::access;
use kvstore_simulator::cluster::{Cluster, Shape};
use kvstore_simulator::nemesis::Appetite;
use kvstore_simulator::operators::renew;
use kvstore_simulator::run::{Plan, run, simulate};
use kvstore_storage::engine::StorageEngine;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep, timeout};

use super::scenarios::{GROUP, PATIENCE, SEEDS, led_by_first, put, shape, wait};

/// Timeout for a wiped node to be declared absent and readmitted.
const RENEWED_WITHIN: Duration = Duration::from_mins(1);

/// Waits until the cluster readmits a wiped node, and starts it.
async fn let_in(cluster: &Cluster, node: usize) {
    let newcomer = cluster.newcomer(node);
    let deadline = Instant::now() + RENEWED_WITHIN;
    let mut asked = (0..3).cycle().filter(|other| *other != node);
    let meta = loop {
        let other = asked.next().and_then(|other| cluster.running(other));
        if let Some(other) = other
            && let Ok(Ok(meta)) =
                timeout(PATIENCE, other.node.meta().change(|state| renew(state, &newcomer))).await
        {
            break meta;
        }
        assert!(Instant::now() < deadline, "node {node} is not renewed: {:?}", cluster.state());
        sleep(Duration::from_millis(100)).await;
    };
    cluster.joined(node, meta);
    cluster.start(node).await.expect("a disk that works");
}

async fn value(cluster: &Cluster, node: usize) -> Option<u64> {
    let look = |engine: &dyn StorageEngine| access::read(engine, "k");
    cluster.get(node, GROUP, PATIENCE, look).await.ok().flatten().map(|(number, _)| number)
}

/// Each of three nodes loses its disk in turn.
#[test]
#[ignore = "long"]
fn wiped_nodes_get_their_data_from_the_others() {
    for seed in 0..SEEDS {
        simulate(seed, async || {
            let cluster = Cluster::new(Shape { groups: 3, ..shape() }, seed);
            cluster.start_all().await.expect("empty disks that work");
            wait("a leader is elected", || cluster.leader(GROUP).is_some()).await;
            for node in 0..3 {
                put(&cluster, node, node as u64).await;
                let before =
                    cluster.state().expect("the cluster is bootstrapped").placement.clone();
                cluster.wipe(node);
                let_in(&cluster, node).await;
                if seed % 2 == 1 {
                    // The node crashes while catching up, and resumes from its partial data.
                    sleep(Duration::from_millis(20 * seed)).await;
                    cluster.crash(node, false);
                    cluster.start(node).await.expect("a disk that works");
                }
                wait("placement converges", || cluster.check_converged().is_ok()).await;
                assert_eq!(cluster.state().expect("the cluster is bootstrapped").placement, before);
                assert_eq!(value(&cluster, node).await, Some(node as u64), "seed {seed}");
            }
            cluster.end().await;
        });
    }
}

/// Commits a write on two of three nodes, then wipes one of the two. Returns the cluster, in which
/// only node 0 has the write.
async fn wipe_one_that_acknowledged(seed: u64) -> Arc<Cluster> {
    let cluster = led_by_first(seed).await;
    cluster.network.isolate(1);
    put(&cluster, 0, 2).await;
    cluster.wipe(2);
    cluster.network.heal();
    cluster.network.isolate(0);
    cluster
}

#[test]
#[ignore = "long"]
fn write_survives_wiping_a_node_that_acknowledged_it() {
    for seed in 0..SEEDS {
        simulate(seed, async || {
            let cluster = wipe_one_that_acknowledged(seed).await;
            sleep(PATIENCE).await;
            let leads = cluster.running(1).expect("up").replica(GROUP).is_leader();
            assert!(!leads, "seed {seed}: it has one vote of three");
            cluster.network.heal();
            let_in(&cluster, 2).await;
            wait("placement converges", || cluster.check_converged().is_ok()).await;
            cluster.crash(0, false);
            assert_eq!(value(&cluster, 2).await, Some(2), "seed {seed}");
            cluster.end().await;
        });
    }
}

/// Disks are lost while nodes crash, messages are dropped and clocks are skewed.
#[test]
#[ignore = "long"]
fn clusters_keep_their_guarantees_while_disks_are_lost() {
    let mut renewals = 0;
    for seed in 0..2 {
        let mut plan = Plan::random(&mut StdRng::seed_from_u64(seed));
        plan.shape.founders = 3;
        plan.duration = Duration::from_secs(20);
        plan.load.thinks_ms_max = 200;
        plan.appetite =
            Appetite { disks: true, network: true, wipes: true, ..plan.appetite.clone() };
        let report = run(&plan, seed);
        assert!(report.violation.is_none(), "seed {seed}: {report:?}");
        renewals += report.deeds.renewals;
    }
    assert!(renewals >= 1, "{renewals} nodes were renewed");
}
