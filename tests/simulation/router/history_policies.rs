//! Tests the backfill, sweep and adoption of history policies on simulated clusters.

use futures::future::{join, join_all};
use kvstore_core::cluster::{ClusterState, HistoryLimits, HistoryPolicy};
use kvstore_core::command::KeyHistoryCommand;
use kvstore_db::raft::types::{GroupId, spawn};
use kvstore_db::router::catalogs::maintain_catalogs;
use kvstore_db::state_machine::key_history::rows::read_timeline;
use kvstore_simulator::{Cluster, NodeIndex, PATIENCE, Shape, shape, simulate, wait};
use kvstore_storage::util::time::Timestamp;
use tokio::time::sleep;

use super::index_builds::store_ranked;
use super::nodes::{Nodes, wide, within};
use super::resharding_races::Race;
use super::*;

/// The id of a cluster's first policy.
const ID: u64 = 1;

fn maintain(cluster: &Cluster, router: impl Fn(NodeIndex) -> Router) {
    for (index, running) in cluster.all_running() {
        let node = move || Some(Arc::clone(&running.node));
        spawn(maintain_catalogs(router(index), node, Arc::default(), running.crashed));
    }
}

async fn start(shape: Shape) -> Nodes {
    let nodes = Nodes::start(Shape { large_memtables: true, ..shape }, 1).await;
    let is_upgraded = || nodes.cluster.state().is_some_and(|it| it.check_key_history().is_ok());
    wait("the cluster has its version", is_upgraded).await;
    maintain(&nodes.cluster, |node| nodes.router(node));
    nodes
}

/// Changes only the cluster state, as if the node that took the request had crashed.
async fn enable(cluster: &Cluster, versions: u32, keep_seconds: u32) {
    let limits = HistoryLimits {
        versions: Some(versions),
        keep_seconds: Some(keep_seconds),
        grace_seconds: 0,
    };
    let node = cluster.running(0).expect("up").node;
    node.meta()
        .change(|state| state.enable_history(&"d/".into(), limits, 0))
        .await
        .expect("enabled");
}

fn is_ready(cluster: &Cluster) -> bool {
    let state = cluster.state();
    state.is_some_and(|state| state.key_history().get(ID).is_some_and(HistoryPolicy::is_ready))
}

/// Counts the versions of `keys` in the local replicas of `router`.
fn versions(router: &Router, keys: &[Key]) -> usize {
    let count = |key: &Key| {
        let engine = router.shard(key.as_bytes()).engine().ok()?;
        Some(read_timeline(&*engine, ID, key.as_bytes()).expect("reads").entries.len())
    };
    keys.iter().filter_map(count).sum()
}

/// Polls more often than steps commit.
async fn until(condition: impl Fn() -> bool) {
    let deadline = within(PATIENCE);
    while !condition() {
        assert!(Instant::now() < deadline, "the condition holds in time");
        sleep(Duration::from_millis(1)).await;
    }
}

async fn write(router: &Router, key: &Key) {
    let key = key.clone();
    let put = Put { key, value: json("1"), ttl: None, if_version: None, request_id: None };
    router.put(put, within(PATIENCE)).expect("accepted").await.expect("stored");
}

#[test]
fn backfill_survives_the_death_of_its_leader() {
    simulate(1, async || {
        let nodes = start(shape()).await;
        let keys = store_ranked(&nodes).await;
        let leader = nodes.leader(ShardId(0));

        enable(&nodes.cluster, 5, 3600).await;
        until(|| versions(&nodes.router(leader), &keys) >= 9).await;
        assert!(versions(&nodes.router(leader), &keys) < 30 && !is_ready(&nodes.cluster));
        nodes.cluster.crash(leader, true);

        until(|| is_ready(&nodes.cluster)).await;
        assert_eq!(versions(&nodes.router(nodes.leader(ShardId(0))), &keys), keys.len());
        nodes.cluster.end().await;
    });
}

#[test]
fn sweep_applies_both_limits_and_proposes_nothing_otherwise() {
    simulate(1, async || {
        let nodes = start(shape()).await;
        let router = nodes.router(nodes.leader(ShardId(0)));
        let keys = store_ranked(&nodes).await;
        enable(&nodes.cluster, 5, 86_400).await;
        until(|| is_ready(&nodes.cluster)).await;
        store_ranked(&nodes).await;
        store_ranked(&nodes).await;
        let deleted = router.delete(keys[0].clone(), None, None, within(PATIENCE));
        assert!(deleted.expect("accepted").await.expect("deleted"));
        assert_eq!(versions(&router, &keys), 3 * keys.len() + 1);

        enable(&nodes.cluster, 2, 86_400).await;
        wait("the count limit applies", || versions(&router, &keys) == 2 * keys.len()).await;

        // Several passes run before the versions are old enough.
        enable(&nodes.cluster, 2, 20).await;
        sleep(Duration::from_secs(1)).await;
        let writes = || nodes.cluster.running(0).expect("up").replica(GroupId(0)).state().writes();
        let before = writes();
        sleep(Duration::from_secs(8)).await;
        assert_eq!((writes(), versions(&router, &keys)), (before, 2 * keys.len()));

        sleep(Duration::from_secs(11)).await;
        wait("the age limit applies", || versions(&router, &keys) == keys.len() - 1).await;

        // A write wakes a sweep that had nothing left to wait for.
        sleep(Duration::from_secs(10)).await;
        write(&router, &keys[1]).await;
        assert_eq!(versions(&router, &keys), keys.len());
        sleep(Duration::from_secs(20)).await;
        wait("the age limit applies again", || versions(&router, &keys) == keys.len() - 1).await;

        drop(router);
        nodes.cluster.end().await;
    });
}

#[test]
fn cluster_adopts_the_catalog_of_a_recovered_shard() {
    simulate(1, async || {
        let nodes = start(wide()).await;
        let outdated = [nodes.key_in(ShardId(1), "d/")];
        write(&nodes.router(0), &outdated[0]).await;

        let mut earlier = ClusterState::clone(&nodes.cluster.state().expect("a state"));
        earlier.enable_history(&"".into(), HistoryLimits::default(), 0).expect("enabled");
        earlier.complete_history(ID, 7);
        let catalog = earlier.key_history();
        let command = KeyHistoryCommand::SetCatalog(catalog.clone());
        let ticket = nodes.router(0).shards()[0].propose_command(command.into());
        ticket.expect("accepted").await.expect("applied");

        let holder = nodes.leader(ShardId(1));
        wait("another shard is backfilled", || versions(&nodes.router(holder), &outdated) == 1)
            .await;
        assert_eq!(nodes.cluster.state().expect("a state").key_history(), catalog);

        // A node without a replica of the shard can measure and purge its history.
        let remote = nodes.router(nodes.node_without_replica(ShardId(1)));
        write(&remote, &outdated[0]).await;
        assert!(remote.key_history().history_sizes(&[ID], within(PATIENCE)).await[&ID] > 0);
        assert_eq!(
            remote
                .key_history()
                .purge_keys(vec![outdated[0].clone()], Timestamp::BEGINNING, within(PATIENCE))
                .await
                .expect("purged"),
            1
        );

        drop(remote);
        nodes.cluster.end().await;
    });
}

#[test]
fn policy_that_is_created_during_a_resharding_covers_all_keys() {
    Race::run(async |race| {
        let cluster = &race.0.cluster;
        let router = race.router(0);
        maintain(cluster, |node| race.router(node));
        let keys: Vec<_> = (0..30).map(|number| key(&format!("d/{number}"))).collect();
        join_all(keys.iter().map(|key| write(&router, key))).await;

        let is_resharding = || cluster.state().is_some_and(|state| state.is_splitting());
        let admin = async {
            until(is_resharding).await;
            enable(cluster, 5, 3600).await;
            assert!(is_resharding());
            until(|| is_ready(cluster)).await;
            assert!(!is_resharding());
        };
        join(race.reshard(0, 2), admin).await;
        wait("each key has one version", || versions(&router, &keys) == keys.len()).await;

        // Each purge applies exactly once, also across a switch.
        let purges = async {
            while router.shard_count() == 2 {
                write(&router, &keys[0]).await;
                let purged = router
                    .key_history()
                    .purge_keys(vec![keys[0].clone()], Timestamp::BEGINNING, within(PATIENCE))
                    .await;
                assert_eq!(purged.expect("purged"), 1);
            }
        };
        join(race.reshard(0, 1), purges).await;
    });
}
