//! Scenarios for a split that lacks disk space or bandwidth, or is cancelled.

use std::sync::Arc;
use std::time::Duration;

use kvstore_core::cluster::{ClusterState, SplitPreference, SplitRequest};
use kvstore_core::command::Change;
use kvstore_core::types::Value;
use kvstore_db::node::Node;
use kvstore_db::raft::types::GroupId;
use kvstore_simulator::access;
use kvstore_simulator::cluster::{Cluster, Shape};
use kvstore_simulator::run::simulate;
use rand::SeedableRng as _;
use rand::distr::{Alphanumeric, SampleString as _};
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep};

use super::scenarios::{PATIENCE, shape, wait};

const CHILDREN: u32 = 2;
const SOURCE: GroupId = GroupId(CHILDREN);
const KEYS: u64 = 14;

fn node(cluster: &Cluster) -> Arc<Node> {
    cluster.running(0).expect("up").node
}

fn state(cluster: &Cluster) -> Arc<ClusterState> {
    cluster.state().expect("a node is running")
}

/// Stores a value that hardly compresses.
async fn put(cluster: &Cluster, number: u64, bytes: usize) {
    let noise = Alphanumeric.sample_string(&mut StdRng::seed_from_u64(number), bytes);
    let value = Value::Raw(format!("{number}.{noise}").into());
    let key = access::key(&format!("k{number}"));
    let change = Change::Put { key, value, ttl: None, if_version: None };
    cluster.propose(0, SOURCE, change, None, PATIENCE).await.expect("stored");
}

async fn unsplit(seed: u64, value_bytes: usize) -> Arc<Cluster> {
    let shape = Shape { groups: CHILDREN, whole: true, spares: 1, ..shape() };
    let cluster = Cluster::new(shape, seed);
    cluster.start_all().await.expect("empty disks that work");
    for number in 0..KEYS {
        put(&cluster, number, value_bytes).await;
    }
    sleep(Duration::from_secs(5)).await;
    cluster
}

/// Begins the split without a space check.
async fn begin(cluster: &Cluster) {
    let reached = state(cluster).members.keys().cloned().collect();
    let begin = |state: &mut ClusterState| {
        state.split_on_request(SplitRequest::default(), SplitPreference::default(), &reached)
    };
    node(cluster).meta().change(begin).await.expect("the split begins");
}

fn has_children(cluster: &Cluster) -> bool {
    (0..CHILDREN).any(|child| !cluster.holders(GroupId(child)).is_empty())
}

fn is_closed(cluster: &Cluster) -> bool {
    cluster.all_running().iter().any(|(_, node)| node.replica(SOURCE).state().is_closed())
}

async fn wait_for_split_with(cluster: &Cluster, keys: u64) {
    wait("the split ends", || state(cluster).whole.is_none()).await;
    let is_copied = |number| {
        let replicas = cluster.all_running().into_iter().flat_map(|(_, it)| it.node.replicas());
        replicas.filter(|it| it.group() != SOURCE).any(|child| {
            access::read(&*child.state().engine(), &format!("k{number}")).expect("reads").is_some()
        })
    };
    assert!((0..keys).all(is_copied));
}

#[test]
fn split_needs_one_attempt_on_links_of_one_megabit() {
    simulate(1, async || {
        let cluster = unsplit(1, 40_000).await;
        // This row alone takes longer than a step's timeout.
        put(&cluster, KEYS, 500_000).await;
        sleep(Duration::from_secs(5)).await;
        for index in cluster.present() {
            cluster.network.set_bandwidth(index, Some(125_000));
        }

        begin(&cluster).await;
        let deadline = Instant::now() + Duration::from_mins(2);
        while let Some(attempt) = state(&cluster).whole.as_ref().map(|whole| whole.attempt) {
            assert!(attempt <= 1 && Instant::now() < deadline, "attempt {attempt}");
            sleep(Duration::from_millis(100)).await;
        }

        wait_for_split_with(&cluster, KEYS + 1).await;
        cluster.end().await;
    });
}

#[test]
fn automatic_split_waits_for_disk_space() {
    simulate(1, async || {
        let cluster = unsplit(1, 50_000).await;
        cluster.set_spare_space(200_000);
        let meta = Arc::clone(node(&cluster).meta());
        meta.change(|state| state.admit(cluster.newcomer(3))).await.expect("admitted");
        cluster.joined(3, state(&cluster).members[cluster.name(3)].meta);
        cluster.start(3).await.expect("starts");

        sleep(Duration::from_secs(10)).await;
        assert!(state(&cluster).has_outgrown_one_shard() && !has_children(&cluster));
        assert_eq!(state(&cluster).split_cancellation(), None);

        cluster.set_spare_space(2 << 30);
        wait_for_split_with(&cluster, KEYS).await;
        cluster.end().await;
    });
}

#[test]
#[ignore = "long"]
fn split_that_fills_the_disks_gives_up() {
    simulate(1, async || {
        let cluster = unsplit(1, 25_000).await;
        cluster.set_spare_space(200_000);
        begin(&cluster).await;
        sleep(Duration::from_mins(1)).await;

        let attempt = || state(&cluster).whole.as_ref().expect("unsplit").attempt;
        let attempts = attempt();
        sleep(Duration::from_secs(20)).await;
        assert_eq!(attempt(), attempts, "the split does not start over");
        put(&cluster, KEYS, 5_000).await;

        assert!(state(&cluster).split_cancellation().is_some_and(|it| it.contains("disk")));
        assert!(!has_children(&cluster));
        cluster.end().await;
    });
}

/// The cancellation races with each step of the split, including the last.
#[test]
fn cancelled_split_loses_nothing_and_can_be_repeated() {
    let reopened = std::cell::Cell::new(0);
    for seed in 0..8 {
        println!("seed {seed}");
        simulate(seed, async || {
            let cluster = unsplit(seed, 10).await;
            begin(&cluster).await;
            if seed % 2 == 0 {
                wait("the source closes", || is_closed(&cluster)).await;
            }
            sleep(Duration::from_millis(seed * seed)).await;

            if node(&cluster).cancel_split().await.is_err() {
                wait_for_split_with(&cluster, KEYS).await;
                return cluster.end().await;
            }
            reopened.set(reopened.get() + u32::from(is_closed(&cluster)));
            if seed % 4 < 2 {
                let leader = cluster.leader(SOURCE).expect("a leader");
                cluster.crash(leader, false);
                cluster.start(leader).await.expect("restarts");
            }
            wait("the source is open", || !is_closed(&cluster) && cluster.leader(SOURCE).is_some())
                .await;
            put(&cluster, KEYS, 10).await;
            wait("the copies are erased", || !has_children(&cluster)).await;

            begin(&cluster).await;
            wait_for_split_with(&cluster, KEYS + 1).await;
            cluster.end().await;
        });
    }
    assert!(reopened.get() > 0, "no cancellation found the source closed");
}
