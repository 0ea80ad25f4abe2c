//! Scenarios in which the reaction to slow disks must not cost more than the slowness itself.

use std::time::Duration;

use kvstore_db::injected_bugs::{self, Bug};
use kvstore_simulator::{NodeIndex, Shape, shape};
use tokio::time::{Instant, sleep};

use super::Check;
use super::client::Client;
use super::liveness::{leaders, on_shape, put};

/// Gives each node the sync delay that `delay_ms` returns for that node and the elapsed seconds.
/// Returns the highest number of nodes that turned their clients away at the same time.
async fn most_withdrawn(client: &Client<'_>, delay_ms: impl Fn(NodeIndex, usize) -> u64) -> usize {
    let cluster = &client.deployment.cluster;
    let is_closed =
        |node: &NodeIndex| client.deployment.services(*node).api.traffic_gate().is_closed();
    let started = Instant::now();

    let mut most = 0;
    while let Ok(second @ 0..30) = usize::try_from(started.elapsed().as_secs()) {
        for node in cluster.present() {
            cluster.set_sync_delay_ms(node, delay_ms(node, second));
        }
        sleep(Duration::from_millis(100)).await;
        most = most.max(cluster.present().into_iter().filter(is_closed).count());
    }
    most
}

/// Checks that no node withdraws, and that puts keep succeeding at every node.
async fn check_all_serve(client: &Client<'_>, delay_ms: impl Fn(NodeIndex, usize) -> u64) -> Check {
    let writes = async {
        loop {
            put(client, client.world.random(0..3), 10).await?;
            sleep(Duration::from_millis(200)).await;
        }
    };
    tokio::select! {
        biased;
        failure = writes => failure,
        most = most_withdrawn(client, delay_ms) => {
            if most == 0 { Ok(()) } else { Err(format!("{most} degraded nodes withdrew")) }
        }
    }
}

#[test]
fn mildly_slow_node_gives_up_leadership_but_serves() {
    let scenario = || {
        on_shape(shape(), 1, async |client, cluster| {
            check_all_serve(client, |node, _| if node == 0 { 250 } else { 0 }).await?;
            assert!(!leaders(cluster).contains(&0));
            Ok(())
        })
    };
    assert_eq!(scenario(), Ok(()));

    let violation = injected_bugs::with(Bug::EagerWithdrawal, scenario).expect_err("rejections");
    assert!(violation.contains("degraded"), "{violation}");
}

/// A write waits for up to two syncs of 150 ms.
#[test]
fn all_nodes_serve_while_mildly_slow_disks_take_turns() {
    let result = on_shape(shape(), 1, async |client, _| {
        check_all_serve(client, |node, second| if second / 3 % 3 == node { 300 } else { 0 }).await
    });
    assert_eq!(result, Ok(()));
}

#[test]
fn all_nodes_serve_with_random_slow_syncs() {
    let result = on_shape(shape(), 1, async |client, _| {
        let delays: Vec<_> = (0..90).map(|_| client.world.pick(&[0, 0, 150, 400])).collect();
        check_all_serve(client, |node, second| delays[second * 3 + node]).await
    });
    assert_eq!(result, Ok(()));
}

#[test]
fn majority_serves_while_severely_slow_disks_take_turns() {
    for founders in [3, 5] {
        let result = on_shape(Shape { founders, ..shape() }, 1, async |client, _| {
            let delay_ms = |node, second| if second / 6 % founders == node { 1_400 } else { 0 };
            let most = most_withdrawn(client, delay_ms).await;
            assert!((1..=founders / 2).contains(&most), "{most} of {founders} nodes withdrew");
            Ok(())
        });
        assert_eq!(result, Ok(()));
    }
}
