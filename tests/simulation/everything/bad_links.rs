//! Scenarios with broken, slow and flapping links: leaders move to well connected nodes, and stay
//! where they are if no node is better. All durations are in virtual time.

use std::cell::Cell;
use std::time::Duration;

use futures::future::join_all;
use kvstore_core::cluster::NodeLifecycle;
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::node::LogLimits;
use kvstore_db::raft::health::LinkState;
use kvstore_db::raft::types::GroupId;
use kvstore_simulator::seeds::sized_test;
use kvstore_simulator::{Cluster, LinkFailure, NodeIndex, Shape, seeds, shape};
use tokio::time::{Instant, sleep};

use super::Check;
use super::client::Client;
use super::liveness::{await_rerouting, leaders, on_shape, probe, put};

/// Clients must have their normal rate again this soon after a fault begins.
const RECOVERY_MAX: Duration = Duration::from_secs(15);

/// Node 0 is the preferred leader of this shard.
const SHARD: GroupId = GroupId(0);

/// One Mbit/s, in bytes per second.
const MBIT: u64 = 125_000;

/// Runs `scenario` on a cluster with this many nodes and shards, whose log suits large values.
fn run(
    (founders, groups): (usize, u32),
    scenario: impl AsyncFn(&Client<'_>, &Cluster) -> Check,
) -> Check {
    seeds::selected(1, &[]).into_iter().try_for_each(|seed| {
        let shape = Shape {
            founders,
            groups,
            limits: LogLimits { snapshot_bytes: 64 << 20, log_bytes: 256 << 20 },
            segment_bytes: 2 << 20,
            cache_bytes: 4 << 20,
            ..shape()
        };
        on_shape(shape, seed, &scenario).map_err(|why| format!("KVSTORE_SIM_SEED={seed}: {why}"))
    })
}

/// Writers that each send one put at a time.
struct Load {
    /// The node of each writer.
    nodes: Vec<NodeIndex>,
    value_bytes: usize,
    /// The shortest time between the starts of a writer's puts.
    interval: Duration,
    completed: Cell<u32>,
}

impl Load {
    fn new(nodes: &[NodeIndex], value_bytes: usize, interval_ms: u64) -> Self {
        let interval = Duration::from_millis(interval_ms);
        Self { nodes: nodes.to_vec(), value_bytes, interval, completed: Cell::new(0) }
    }

    async fn during(&self, client: &Client<'_>, work: impl Future<Output = Check>) -> Check {
        let writers = self.nodes.iter().map(async |&node| {
            loop {
                let next = sleep(self.interval);
                let result = put(client, node, self.value_bytes).await;
                self.completed.update(|count| count + u32::from(result.is_ok()));
                next.await;
            }
        });
        tokio::select! {
            biased;
            result = Box::pin(work) => result,
            _ = join_all(writers) => unreachable!("writers never end"),
        }
    }

    /// Checks that the last three seconds before [`RECOVERY_MAX`] have 0.9 of the full rate.
    async fn check_recovery(&self) -> Check {
        let window = Duration::from_secs(3);
        sleep(RECOVERY_MAX.saturating_sub(window)).await;
        self.completed.set(0);
        sleep(window).await;

        let full = window.as_millis() / self.interval.as_millis() * self.nodes.len() as u128;
        let completed = u128::from(self.completed.get());
        if completed * 10 < full * 9 {
            return Err(format!("the rate is {completed} puts instead of {full}"));
        }
        Ok(())
    }
}

/// Returns the sum of all groups' terms, which every change of a leader raises.
fn terms(cluster: &Cluster) -> u64 {
    cluster.groups().chain([GroupId::META]).map(|group| term(cluster, group)).sum()
}

fn term(cluster: &Cluster, group: GroupId) -> u64 {
    let replicas = cluster.all_running().into_iter().filter_map(|(_, it)| it.find_replica(group));
    replicas.map(|replica| replica.vote_term()).max().unwrap_or(0)
}

fn link_state(cluster: &Cluster, from: NodeIndex, to: NodeIndex) -> LinkState {
    cluster.running(from).expect("it runs").node.links()[cluster.name(to)].state
}

fn set_round_trip(cluster: &Cluster, links: &[[NodeIndex; 2]], round_trip_ms: u64) {
    for &[first, second] in links {
        cluster.network.set_delay(first, second, Duration::from_millis(round_trip_ms / 2));
        cluster.network.set_delay(second, first, Duration::from_millis(round_trip_ms / 2));
    }
}

async fn check_leaders_stay(cluster: &Cluster, seconds: u64) -> Check {
    let before = (leaders(cluster), terms(cluster));
    sleep(Duration::from_secs(seconds)).await;

    let after = (leaders(cluster), terms(cluster));
    if after == before { Ok(()) } else { Err(format!("leaders moved: {before:?}, {after:?}")) }
}

/// Waits until the preferred leader leads again.
async fn await_return(cluster: &Cluster, seconds: u64) -> Check {
    let deadline = Instant::now() + Duration::from_secs(seconds);
    while cluster.leader(SHARD) != Some(0) {
        if Instant::now() > deadline {
            return Err(format!("leadership has not returned within {seconds} s"));
        }
        sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

/// Impairs the link between the leaders of the first shard and of the meta group, or, if they are on
/// one node, another link of that node.
fn fail_one_link(size: (usize, u32), failure: LinkFailure) -> Check {
    run(size, async |client, cluster| {
        let ends = [0, cluster.leader(GroupId::META).expect("a leader").max(1)];
        let load = Load::new(&ends, 10, 200);
        failure.begin(cluster, ends);

        load.during(client, load.check_recovery()).await?;
        await_rerouting(client, ends, Duration::ZERO).await?;
        check_leaders_stay(cluster, 8).await?;
        assert_eq!(link_state(cluster, ends[0], ends[1]), failure.state());
        assert_eq!(link_state(cluster, ends[1], ends[0]), failure.state());

        cluster.network.heal();
        await_return(cluster, 20).await
    })
}

fn leaders_leave_both_ends_of_a_bad_link(size: (usize, u32)) {
    for failure in LinkFailure::ALL {
        assert_eq!(fail_one_link(size, failure), Ok(()), "{failure:?}");
    }
}
sized_test!(leaders_leave_both_ends_of_a_bad_link, quick = (3, 1), full = (5, 16));

#[test]
#[ignore = "long"]
fn bad_link_stops_clients_if_links_are_not_compared() {
    let result =
        injected_bugs::with(Bug::UncomparedLinks, || fail_one_link((3, 1), LinkFailure::Cut));
    assert!(result.as_ref().is_err_and(|why| why.contains("the rate is")), "{result:?}");
}

#[test]
fn dead_node_moves_no_other_leader_and_leads_again_soon_after_each_restart() {
    let result = run((3, 3), async |_, cluster| {
        for _ in 0..2 {
            cluster.crash(0, false);
            sleep(Duration::from_secs(4)).await;
            check_leaders_stay(cluster, 6).await?;
            assert_eq!(link_state(cluster, 1, 0), LinkState::Down);
            assert!(!cluster.running(1).expect("it runs").route(SHARD).avoids(cluster.name(0)));

            cluster.start(0).await.expect("a disk that works");
            await_return(cluster, 4).await?;
            sleep(Duration::from_secs(2)).await;
        }
        Ok(())
    });
    assert_eq!(result, Ok(()));
}

/// Every node loses one link, so the meta group cannot find a leader that reaches all members.
#[test]
fn node_that_only_the_meta_leader_cannot_reach_is_not_replaced() {
    let scenario = || {
        run((4, 1), async |client, cluster| {
            let node = client.deployment.services(0).node;
            let change = node.meta().change(|state| {
                state.settings.replace_after_seconds = 5;
                Ok(())
            });
            change.await.expect("the cluster is healthy");

            LinkFailure::Cut.begin(cluster, [0, 1]);
            LinkFailure::Cut.begin(cluster, [2, 3]);
            sleep(RECOVERY_MAX).await;

            let state = cluster.state().expect("a node runs");
            let members = state.members.values().filter(|it| it.life == NodeLifecycle::Member);
            if members.count() == 4 { Ok(()) } else { Err("a node was replaced".to_owned()) }
        })
    };

    assert_eq!(scenario(), Ok(()));
    assert!(injected_bugs::with(Bug::UncomparedLinks, scenario).is_err());
}

/// Checks that node 0 loses its leaderships under `load`, and regains them only after the repair.
async fn check_slow_leader(client: &Client<'_>, cluster: &Cluster, load: Load) -> Check {
    load.during(client, load.check_recovery()).await?;
    assert!(!leaders(cluster).contains(&0));

    check_leaders_stay(cluster, 60).await?;
    let states = [(0, 1), (1, 0), (1, 2)].map(|(from, to)| link_state(cluster, from, to));
    assert_eq!(states, [LinkState::Slow, LinkState::Slow, LinkState::Up]);

    cluster.network.heal();
    await_return(cluster, 100).await
}

#[test]
fn distant_leader_yields_to_the_majority() {
    let result = run((3, 1), async |client, cluster| {
        set_round_trip(cluster, &[[0, 1], [0, 2]], 300);
        check_slow_leader(client, cluster, Load::new(&[1, 2], 10, 200)).await
    });
    assert_eq!(result, Ok(()));
}

fn leader_with_a_narrow_link_yields_and_stays_away_while_idle(queue_delays_ms: &[u64]) {
    for &queue_delay_ms in queue_delays_ms {
        let result = run((3, 1), async |client, cluster| {
            cluster.network.set_queue_delay(Duration::from_millis(queue_delay_ms));
            cluster.network.set_bandwidth(0, Some(MBIT));
            check_slow_leader(client, cluster, Load::new(&[1, 2].repeat(4), 20_000, 500)).await
        });
        assert_eq!(result, Ok(()), "{queue_delay_ms} ms");
    }
}
sized_test!(
    leader_with_a_narrow_link_yields_and_stays_away_while_idle,
    quick = &[50],
    full = &[0, 200]
);

#[test]
fn leaders_stay_when_all_links_are_long() {
    let result = run((3, 1), async |client, cluster| {
        set_round_trip(cluster, &[[0, 1], [0, 2], [1, 2]], 300);
        Load::new(&[0, 1], 10, 200).during(client, check_leaders_stay(cluster, 20)).await?;

        for (_, running) in cluster.all_running() {
            for link in running.node.links().values() {
                assert_eq!(link.state, LinkState::Up);
                assert_eq!(link.round_trip.map(|it| it.as_millis() / 20), Some(15));
            }
        }
        Ok(())
    });
    assert_eq!(result, Ok(()));
}

/// With the largest values, each append takes seconds and is answered only at its end.
fn leader_stays_when_it_saturates_one_of_equal_links(cases: &[(u64, usize, usize)]) {
    for &(mbits, writers, value_bytes) in cases {
        let result = run((3, 1), async |client, cluster| {
            cluster.network.set_queue_delay(Duration::from_millis(150));
            (0..3).for_each(|node| cluster.network.set_bandwidth(node, Some(mbits * MBIT)));
            let load = Load::new(&vec![0; writers], value_bytes, 10);
            load.during(client, check_leaders_stay(cluster, 20)).await?;

            let sent = cluster.network.sent_bytes(0);
            assert!(sent > 10 * mbits * MBIT, "{sent} bytes do not saturate {mbits} Mbit/s");
            assert_eq!(link_state(cluster, 0, 1), LinkState::Up);
            Ok(())
        });
        assert_eq!(result, Ok(()), "{mbits} Mbit/s, {value_bytes} bytes");
    }
}
sized_test!(
    leader_stays_when_it_saturates_one_of_equal_links,
    quick = &[(2, 1, 500_000)],
    full = &[(1, 8, 20_000), (10, 8, 100_000), (50, 3, 300_000)]
);

#[test]
fn leadership_does_not_return_to_a_flapping_node() {
    let scenario = || {
        run((3, 1), async |client, cluster| {
            let mut history = vec![0];
            for second in 0..44 {
                match second % 11 {
                    0 => cluster.network.isolate(0),
                    3 => cluster.network.heal(),
                    _ => {}
                }
                let _ = tokio::join!(sleep(Duration::from_secs(1)), probe(client, 1));
                history.extend(cluster.leader(SHARD));
            }

            history.dedup();
            if history.len() > 2 {
                return Err(format!("the leaders were {history:?}"));
            }
            assert_eq!(link_state(cluster, 1, 0), LinkState::Flapping);
            await_return(cluster, 30).await
        })
    };

    assert_eq!(scenario(), Ok(()));
    assert!(injected_bugs::with(Bug::UncomparedLinks, scenario).is_err());
}

#[test]
fn balancing_waits_for_a_long_append() {
    let scenario = || {
        run((3, 1), async |client, cluster| {
            let preferred = cluster.running(0).expect("it runs").replica(SHARD);
            preferred.hand_over_to(cluster.name(1)).await.expect("it takes over");
            sleep(Duration::from_secs(4)).await;
            let before = term(cluster, SHARD);

            // The append takes four seconds, and balancing is due after one or two.
            (0..3).for_each(|node| cluster.network.set_bandwidth(node, Some(2 * MBIT)));
            put(client, 1, 500_000).await?;
            put(client, 1, 10).await?;
            if term(cluster, SHARD) != before {
                return Err("the append was interrupted".to_owned());
            }
            await_return(cluster, 10).await
        })
    };

    assert_eq!(scenario(), Ok(()));
    assert!(injected_bugs::with(Bug::UndrainedTransfer, scenario).is_err());
}
