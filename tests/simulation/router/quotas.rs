//! Tests how soon quotas stop and resume writes across shards, on the virtual clock.

use kvstore_core::cluster::{ClusterState, KeyPattern, KeyScope};
use kvstore_db::node::TenantCounts;
use kvstore_db::raft::types::{GroupId, spawn};
use kvstore_db::router::maintenance::{maintain_catalogs, maintain_change_logs};
use kvstore_db::shard::ChangeLogLimits;
use kvstore_db::state_machine::quotas::rows::read_tenant;
use kvstore_simulator::{Cluster, NodeIndex, PATIENCE, simulate, wait};
use tokio::time::sleep;

use super::harness::seeds;
use super::nodes::{Nodes, wide, within};
use super::resharding_races::Race;
use super::*;

/// The bounds that `docs/quotas.md` states.
const LAG_MAX: Duration = Duration::from_secs(1);
const LAG_WITH_OUTAGE_MAX: Duration = Duration::from_secs(4);

fn maintain(cluster: &Cluster, index: NodeIndex, router: Router) {
    let running = cluster.running(index).expect("up");
    let node = move || Some(Arc::clone(&running.node));
    spawn(maintain_catalogs(router, node, Arc::default(), running.crashed));
}

/// Runs `scenario` on six shards, with a limit of `max_keys` for each tenant below `t/`.
fn run(max_keys: u64, scenario: impl AsyncFn(&Nodes)) {
    for seed in seeds(1) {
        println!("KVSTORE_SIM_FIRST={seed} repeats this run");
        simulate(seed, async || {
            let nodes = Nodes::start(wide(), seed).await;
            let cluster = &nodes.cluster;
            wait("the version is decided", || cluster.state().is_some_and(|it| it.has_version()))
                .await;
            for (index, running) in cluster.all_running() {
                let limits = || ChangeLogLimits { time: Duration::from_hours(1), bytes: 1 << 20 };
                spawn(maintain_change_logs(nodes.router(index), || true, limits, running.crashed));
                maintain(cluster, index, nodes.router(index));
            }

            set_limit(cluster, max_keys).await;
            sleep(Duration::from_secs(4)).await;
            scenario(&nodes).await;
            nodes.end().await;
        });
    }
}

/// Changes only the cluster state, as if the node that took the request had crashed.
async fn set_limit(cluster: &Cluster, max_keys: u64) {
    let scope = KeyScope::Pattern(KeyPattern::new("t/*/", "").expect("valid"));
    let set = |state: &mut ClusterState| state.set_quota(&scope, None, Some(max_keys));
    cluster.running(0).expect("up").node.meta().change(set).await.expect("set");
}

/// Stores `key`. Returns false if its quota rejects it.
async fn accepts(router: &Router, key: Key) -> bool {
    let put = Put { key, value: json("1"), ttl: None, if_version: None, request_id: None };
    let result = router.put(put, within(PATIENCE)).expect("accepted").await;
    result.inspect_err(|error| assert_eq!(error.reason(), Reason::Quota, "{error}")).is_ok()
}

/// Stores one key below `folder` in each of the first `shards`. Returns how many were accepted.
async fn spread(nodes: &Nodes, router: &Router, folder: &str, shards: u32) -> usize {
    let writes = (0..shards).map(|shard| accepts(router, nodes.key_in(ShardId(shard), folder)));
    futures::future::join_all(writes).await.into_iter().filter(|accepted| *accepted).count()
}

async fn remove(router: &Router, key: Key) {
    let deleted = router.delete(key, None, None, within(PATIENCE));
    assert!(deleted.expect("accepted").await.expect("deleted"));
}

fn counts(cluster: &Cluster) -> TenantCounts {
    let coordinator = cluster.leader(GroupId::META).and_then(|index| cluster.running(index));
    coordinator.map_or_default(|running| running.node.tenants.tenant_counts())
}

#[test]
fn writes_stop_and_resume_within_a_second() {
    run(6, async |nodes| {
        let router = &nodes.router(0);
        assert_eq!(spread(nodes, router, "t/a/1", 5).await, 5);
        sleep(LAG_MAX).await;
        assert_eq!(counts(&nodes.cluster), TenantCounts { filling: 1, full: 0 });

        assert_eq!(spread(nodes, router, "t/a/2", 1).await, 1);
        sleep(LAG_MAX).await;
        assert_eq!(spread(nodes, router, "t/a/3", 6).await, 0);
        assert_eq!(spread(nodes, router, "t/b/1", 4).await, 4);
        assert_eq!(counts(&nodes.cluster), TenantCounts { filling: 1, full: 1 });

        // A full tenant causes no work while it does not change.
        sleep(LAG_MAX).await;
        nodes.take_requests();
        sleep(Duration::from_secs(5)).await;
        assert!(nodes.take_requests().is_empty());

        remove(router, nodes.key_in(ShardId(4), "t/a/1")).await;
        sleep(LAG_MAX).await;
        assert_eq!(spread(nodes, router, "t/a/3", 1).await, 1);

        set_limit(&nodes.cluster, 100).await;
        sleep(LAG_MAX).await;
        assert_eq!(spread(nodes, router, "t/a/4", 6).await, 6);

        // Neither does a tenant that is far from its limit.
        sleep(LAG_MAX).await;
        nodes.take_requests();
        assert_eq!(spread(nodes, router, "t/c/1", 6).await, 6);
        sleep(LAG_MAX).await;
        assert!(nodes.take_requests().is_empty());

        set_limit(&nodes.cluster, 4).await;
        sleep(LAG_MAX).await;
        assert_eq!(spread(nodes, router, "t/b/2", 6).await, 0);

        // The marks follow a tenant that stays full, so a sufficient limit applies immediately.
        remove(router, nodes.key_in(ShardId(0), "t/c/1")).await;
        sleep(LAG_MAX).await;
        let engine = nodes.router(nodes.leader(ShardId(1))).shards()[1].engine().expect("local");
        assert_eq!(read_tenant(&*engine, "t/c/").expect("read").mark.map(|it| it.keys), Some(5));
    });
}

/// The names fill 23 batches, which would take 4.6 seconds at one batch in each tick.
#[test]
fn backlog_of_full_tenants_is_marked_without_waiting_for_ticks() {
    const TENANTS: u64 = 200;

    run(100, async |nodes| {
        let router = &nodes.router(0);
        for number in 0..TENANTS {
            assert!(accepts(router, key(&format!("t/{number:03900}/1"))).await);
        }
        sleep(LAG_MAX).await;

        set_limit(&nodes.cluster, 1).await;
        sleep(Duration::from_millis(3_500)).await;
        assert_eq!(counts(&nodes.cluster), TenantCounts { filling: TENANTS, full: TENANTS });
    });
}

#[test]
fn unavailable_shard_neither_stops_nor_lifts_enforcement() {
    run(6, async |nodes| {
        let router = &nodes.router(0);
        assert_eq!(spread(nodes, router, "t/a/1", 6).await, 6);
        sleep(LAG_MAX).await;

        let holders = nodes.cluster.holders(GroupId(5));
        for holder in &holders {
            nodes.detach_replica(*holder, ShardId(5));
        }
        remove(router, nodes.key_in(ShardId(0), "t/a/1")).await;
        assert_eq!(spread(nodes, router, "t/b/1", 5).await, 5);
        assert_eq!(spread(nodes, router, "t/b/2", 1).await, 1);
        sleep(LAG_WITH_OUTAGE_MAX).await;
        assert_eq!(spread(nodes, router, "t/b/3", 5).await, 0);
        assert_eq!(spread(nodes, router, "t/a/2", 5).await, 0, "the usage is unknown");

        for holder in holders {
            nodes.attach_replica(holder, ShardId(5));
        }
        sleep(LAG_WITH_OUTAGE_MAX).await;
        assert_eq!(spread(nodes, router, "t/b/3", 6).await, 0);
        assert_eq!(spread(nodes, router, "t/a/2", 1).await, 1);
    });
}

#[test]
fn next_coordinator_finds_the_changes_that_its_predecessor_missed() {
    run(4, async |nodes| {
        let coordinator = nodes.cluster.leader(GroupId::META).expect("a leader");
        let router = &nodes.router((coordinator + 1) % 5);
        for folder in ["t/freed/1", "t/idle/1"] {
            assert_eq!(spread(nodes, router, folder, 4).await, 4);
        }
        sleep(LAG_MAX).await;

        remove(router, nodes.key_in(ShardId(0), "t/freed/1")).await;
        assert_eq!(spread(nodes, router, "t/filled/1", 4).await, 4);
        nodes.cluster.crash(coordinator, true);
        sleep(Duration::from_secs(10)).await;

        assert_eq!(counts(&nodes.cluster), TenantCounts { filling: 2, full: 2 });
        assert_eq!(spread(nodes, router, "t/filled/2", 6).await, 0);
        assert_eq!(spread(nodes, router, "t/freed/2", 1).await, 1);
    });
}

#[test]
fn full_tenant_stays_blocked_across_reshardings() {
    Race::run(async |race| {
        let cluster = &race.0.cluster;
        let router = &race.router(0);
        for number in 0..12 {
            assert!(accepts(router, key(&format!("t/a/{number}"))).await);
        }
        for index in 0..3 {
            maintain(cluster, index, race.router(index));
        }
        set_limit(cluster, 12).await;
        wait("the tenant is full", || counts(cluster).full == 1).await;
        sleep(LAG_MAX).await;

        for shards in [2, 1, 3] {
            let writes = async {
                while router.shard_count() != shards {
                    assert!(!accepts(router, key("t/a/more")).await);
                    sleep(Duration::from_millis(20)).await;
                }
                assert!(!accepts(router, key("t/a/more")).await);
            };
            futures::future::join(race.reshard(0, shards), writes).await;
            sleep(LAG_MAX).await;
        }

        remove(router, key("t/a/0")).await;
        sleep(LAG_MAX).await;
        assert!(accepts(router, key("t/a/more")).await);
    });
}
