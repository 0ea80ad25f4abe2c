//! Five nodes in three regions, with leader zones. All durations are in virtual time.

use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use kvstore_api::ClusterAdmin as _;
use kvstore_api::call::Call;
use kvstore_core::access::Caller;
use kvstore_core::error::{Reason, Result};
use kvstore_core::types::REQUEST_ID_KEPT;
use kvstore_db::raft::types::GroupId;
use kvstore_net::proto::admin::{LeaderZones, UpdateClusterSettingsRequest};
use kvstore_net::proto::v1::{self, put_request};
use kvstore_simulator::{Cluster, NodeIndex, Shape, seeds, shape};
use tokio::time::{Instant, sleep};

use super::client::Client;
use super::deployment::Deployment;
use super::lifecycle::{Extent, Operator};
use super::liveness::{leaders, on_configured, on_shape};
use super::resharding::deploy_manual;
use super::run::{eventually, random_history, random_shape, run_with};
use super::world::World;
use super::{Check, run_seeds, workloads};

const ZONES: &[&str] = &["east", "east", "west", "west", "north"];
const REGIONS: [&str; 3] = ["east", "west", "north"];

/// The round trips between the regions, in milliseconds.
const ROUND_TRIPS: [(&str, &str, u64); 3] =
    [("east", "west", 30), ("west", "north", 60), ("east", "north", 80)];

/// Delays the links between the regions by the [`ROUND_TRIPS`], divided by `divisor`.
fn separate(cluster: &Cluster, divisor: u32) {
    for (first, second, round_trip_ms) in ROUND_TRIPS {
        let delay = Duration::from_millis(round_trip_ms) / 2 / divisor;
        for from in cluster.nodes_in(first) {
            for to in cluster.nodes_in(second) {
                cluster.network.set_distance(from, to, delay);
            }
        }
    }
}

/// Cuts a region's links to the other regions.
fn cut_off(cluster: &Cluster, region: &str) {
    let inside = cluster.nodes_in(region);
    for outside in (0..cluster.shape.nodes()).filter(|node| !inside.contains(node)) {
        for node in &inside {
            cluster.network.cut(*node, outside);
            cluster.network.cut(outside, *node);
        }
    }
}

async fn set_leader_zones(client: &Client<'_>, zones: &[&str]) -> Check {
    let list = LeaderZones { zones: zones.iter().map(ToString::to_string).collect() };
    let change = UpdateClusterSettingsRequest { leader_zones: Some(list), ..Default::default() };

    let attempt =
        async || client.call(async |at, _| at.member.change_settings(change.clone()).await).await;
    client.until_ok(zones, attempt).await.map(drop)
}

/// Waits until every group, including the meta group, is led from `region`.
async fn await_leaders_in(cluster: &Cluster, region: &str) -> Check {
    eventually(|| {
        let state = cluster.state().ok_or("no node runs")?;
        let groups = state.serving().map(|(id, _)| GroupId(id.0)).chain([GroupId::META]);
        let found: Vec<_> = groups.map(|group| cluster.leader(group)).collect();

        let inside = cluster.nodes_in(region);
        if found.iter().all(|leader| leader.is_some_and(|node| inside.contains(&node))) {
            return Ok(());
        }
        Err(format!("the leaders are {found:?}, and not in {region}"))
    })
    .await
}

/// Creates the cluster of [`Extent::Regions`]. Its timeouts are a quarter of the defaults, and so
/// are its distances.
pub(super) fn deploy(world: &World, seed: u64) -> Arc<Deployment> {
    let replication_factor = world.pick(&[3, 5]);
    let shape =
        Shape { founders: 5, spares: 0, replication_factor, zones: ZONES, ..random_shape(world) };

    let deployment = deploy_manual(shape, random_history(world), seed);
    separate(&deployment.cluster, 4);
    deployment
}

impl Operator<'_> {
    /// Changes the leader zones, and meanwhile cuts off a region once or several times.
    pub(super) async fn disturb_region(&self) -> Check {
        let Self { world, cluster, .. } = *self;
        let mut order = REGIONS;
        order.rotate_left(world.random(0..3));
        set_leader_zones(self.client, &order[..world.random(1..=3)]).await?;
        world.count("regions: switchover");

        // Leaders start to move five seconds after the change.
        world.sleep_ms(world.pick(&[0..50, 5_000..7_000])).await;
        let region = world.pick(&REGIONS);
        let cuts = world.pick(&[1, 4]);
        world.count(if cuts == 1 { "regions: cut" } else { "regions: flap" });

        for _ in 0..cuts {
            cut_off(cluster, region);
            world.sleep_ms(100..3_000 / cuts).await;
            cluster.network.heal();
            world.sleep_ms(50..500).await;
        }
        Ok(())
    }

    /// Checks that the leaders return to the first leader zone after all faults.
    pub(super) async fn settle_in_first_region(&self) -> Check {
        set_leader_zones(self.client, &REGIONS).await?;
        self.world.slowdown.set(64);
        let settled = await_leaders_in(self.cluster, REGIONS[0]).await;
        self.world.slowdown.set(1);
        settled
    }
}

#[test]
#[ignore = "long"]
fn regions_are_cut_during_reshardings_and_switchovers() {
    let run = |seed| run_with(seed, Extent::Regions, || workloads::of_resharding(seed));
    let events = ["regions: switchover", "regions: cut", "regions: flap"];
    run_seeds("everything::regions::regions_are_cut", 1, run, &events);
}

/// Sends one put, as a client library would. Returns its latency.
async fn timed_put(client: &Client<'_>, node: NodeIndex, key: u32) -> Result<Duration> {
    let api = client.deployment.services(node).api;
    let put = v1::PutRequest {
        key: format!("k{key}"),
        content: Some(put_request::Content::Value("1".to_owned())),
        request_id: Some(client.world.request_id()),
        ..Default::default()
    };

    let start = Instant::now();
    api.put(put, Call::within(Caller::OPEN, None, api.limits())).await?;
    Ok(start.elapsed())
}

/// Returns the highest latency of concurrent puts at `node`, which reach all shards.
async fn slowest_put(client: &Client<'_>, node: NodeIndex) -> Check<Duration> {
    let latencies = try_join_all((0..20).map(|key| timed_put(client, node, key))).await;
    Ok(latencies.map_err(|error| error.to_string())?.into_iter().max().unwrap_or_default())
}

fn run(scenario: impl AsyncFn(&Client<'_>, &Cluster) -> Check) {
    let shape = Shape { founders: 5, replication_factor: 5, groups: 4, zones: ZONES, ..shape() };
    let configure = |cluster: &Cluster| {
        cluster.enable_crash_hints(&[]);
        separate(cluster, 1);
    };

    for seed in seeds::selected(1, &[]) {
        let result = on_configured(shape.clone(), seed, configure, async |client, cluster| {
            set_leader_zones(client, &["east", "west"]).await?;
            await_leaders_in(cluster, "east").await?;
            sleep(Duration::from_secs(1)).await;
            scenario(client, cluster).await
        });
        assert_eq!(result, Ok(()), "KVSTORE_SIM_SEED={seed}");
    }
}

#[test]
fn leaders_leave_a_lost_region_for_the_next_zone_and_return() {
    run(async |client, cluster| {
        let survivor = cluster.nodes_in("north")[0];
        slowest_put(client, survivor).await?;

        cut_off(cluster, "east");
        let slowest = slowest_put(client, survivor).await?;
        assert!(slowest < Duration::from_secs(2), "{slowest:?}");
        await_leaders_in(cluster, "west").await?;

        sleep(Duration::from_secs(5)).await;
        cluster.network.heal();
        await_leaders_in(cluster, "east").await
    });
}

/// The cut strands transactions between their phases, at a different phase for each delay.
#[test]
fn locks_of_a_lost_coordinator_end_soon_after_the_election() {
    for delay_ms in [20, 35, 50] {
        run(async |client, cluster| {
            let transact = async {
                let api = client.deployment.services(cluster.nodes_in("east")[0]).api;
                let batch = v1::BatchPutRequest {
                    entries: (0..20).map(|key| (format!("k{key}"), "1".to_owned())).collect(),
                    request_id: Some(client.world.request_id()),
                    ..Default::default()
                };
                api.batch_put(batch, Call::within(Caller::OPEN, None, api.limits())).await
            };
            let retry = async {
                sleep(Duration::from_millis(delay_ms)).await;
                cut_off(cluster, "east");
                let start = Instant::now();
                slowest_put(client, cluster.nodes_in("west")[0]).await.map(|_| start.elapsed())
            };

            let (stranded, elapsed) = tokio::join!(transact, retry);
            assert!(stranded.is_err(), "the cut came after the commit");
            println!("the keys were writable after {elapsed:?}");
            assert!(elapsed? < Duration::from_secs(2));
            Ok(())
        });
    }
}

#[test]
fn switchover_moves_all_leaders_and_fails_no_write() {
    run(async |client, cluster| {
        set_leader_zones(client, &["north"]).await?;
        let writes = async {
            loop {
                let slowest = slowest_put(client, cluster.nodes_in("west")[0]).await?;
                assert!(slowest < cluster.shape.election_timeout, "{slowest:?}");
            }
        };
        tokio::select! {
            biased;
            moved = await_leaders_in(cluster, "north") => moved,
            failed = writes => failed,
        }
    });
}

#[test]
fn health_outranks_zones() {
    run(async |_, cluster| {
        let east = cluster.nodes_in("east");
        for node in &east {
            cluster.set_sync_delay_ms(*node, 300);
        }
        await_leaders_in(cluster, "west").await?;

        // The preferred leader of some shards stays slow, so they take the other node of its zone.
        cluster.set_sync_delay_ms(east[0], 0);
        await_leaders_in(cluster, "east").await?;
        assert!(leaders(cluster).iter().all(|node| *node == east[0]), "{:?}", leaders(cluster));
        Ok(())
    });
}

/// A client that hedges has completed its write elsewhere, and the shard has forgotten the id.
#[test]
fn node_rejects_the_writes_that_waited_during_its_long_suspension() {
    let result = on_shape(shape(), 0, async |client, cluster| {
        let process = cluster.running(0).expect("it is up").process;
        process.pause();
        sleep(REQUEST_ID_KEPT).await;
        process.resume();

        for _ in 0..2 {
            let error = timed_put(client, 0, 1).await.expect_err("the request may be old");
            assert_eq!(error.reason(), Reason::NotServing);
            assert!(error.message().contains("suspension") || error.message().contains("degraded"));
            sleep(Duration::from_millis(50)).await;
        }

        sleep(Duration::from_mins(1)).await;
        timed_put(client, 0, 1).await.map(drop).map_err(|error| error.to_string())
    });
    assert_eq!(result, Ok(()));
}
