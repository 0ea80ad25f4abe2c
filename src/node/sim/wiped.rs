//! Nodes that lose their disk and come back with an empty one (`cluster/state/wiped`).

use std::sync::Arc;
use std::time::Duration;

use rand::SeedableRng as _;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep, timeout};

use super::access;
use super::cluster::{Cluster, Shape};
use super::nemesis::Appetite;
use super::operators::renew;
use super::run::{Plan, run, simulate};
use super::scenarios::{GROUP, PATIENCE, SEEDS, led_by_first, put, shape, wait};
use crate::storage::StorageEngine;

/// Time in which a wiped node is silent for long enough, and is let in.
const RENEWED_WITHIN: Duration = Duration::from_mins(1);

/// Waits until the cluster lets a wiped node in, and starts it.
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

/// Each node of three loses its disk, one after the other.
#[test]
#[ignore = "long"]
fn wiped_nodes_get_their_data_from_the_others() {
    for seed in 0..SEEDS {
        simulate(seed, async || {
            let cluster = Cluster::new(Shape { groups: 3, ..shape() }, seed);
            cluster.start_all().await.expect("empty disks that work");
            wait("somebody leads", || cluster.leader(GROUP).is_some()).await;
            for node in 0..3 {
                put(&cluster, node, node as u64).await;
                let before = cluster.state().expect("it is founded").placement.clone();
                cluster.wipe(node);
                let_in(&cluster, node).await;
                if seed % 2 == 1 {
                    // The node dies on the way, and goes on with what it has.
                    sleep(Duration::from_millis(20 * seed)).await;
                    cluster.crash(node, false);
                    cluster.start(node).await.expect("a disk that works");
                }
                wait("all is where it was", || cluster.arrived().is_ok()).await;
                assert_eq!(cluster.state().expect("it is founded").placement, before);
                assert_eq!(value(&cluster, node).await, Some(node as u64), "seed {seed}");
            }
            cluster.end().await;
        });
    }
}

/// A write is on two nodes of three, one of which loses its disk. Returns the cluster, in which
/// only the first node has the write.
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
fn write_survives_that_a_node_which_had_it_is_wiped() {
    for seed in 0..SEEDS {
        simulate(seed, async || {
            let cluster = wipe_one_that_acknowledged(seed).await;
            sleep(PATIENCE).await;
            let leads = cluster.running(1).expect("up").replica(GROUP).is_leader();
            assert!(!leads, "seed {seed}: it has one vote of three");
            cluster.network.heal();
            let_in(&cluster, 2).await;
            wait("all is where it was", || cluster.arrived().is_ok()).await;
            cluster.crash(0, false);
            assert_eq!(value(&cluster, 2).await, Some(2), "seed {seed}");
            cluster.end().await;
        });
    }
}

/// Disks are lost while nodes crash, messages are lost and clocks are wrong.
#[test]
#[ignore = "long"]
fn clusters_keep_their_promises_while_disks_are_lost() {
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
