//! Scenarios for the disk space of a resharding: its estimate, and disks that fill during the copy.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kvstore_core::cluster::{ClusterState, IndexDefinition, KeyGroups, ShardLayout, SplitRequest};
use kvstore_core::command::{Change, Command, IndexCommand};
use kvstore_core::error::Result;
use kvstore_core::types::Value;
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::node::{LogLimits, Node, SplitPolicy};
use kvstore_db::raft::types::GroupId;
use kvstore_simulator::cluster::{Cluster, Shape};
use kvstore_simulator::run::simulate;
use kvstore_simulator::{NodeIndex, access};
use rand::SeedableRng as _;
use rand::distr::{Alphanumeric, SampleString as _};
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep};

use super::scenarios::{PATIENCE, shape, wait};

const SHARDS: u32 = 4;
const SOURCE: GroupId = GroupId(SHARDS);

/// The reserve, and therefore also the margin.
const RESERVE_BYTES: u64 = 256 << 10;

fn node(cluster: &Cluster) -> Arc<Node> {
    cluster.running(0).expect("up").node
}

fn state(cluster: &Cluster) -> Arc<ClusterState> {
    cluster.state().expect("a node is running")
}

async fn unsplit(shape: Shape, reserve_bytes: u64) -> Arc<Cluster> {
    let cluster = Cluster::new(Shape { groups: SHARDS, whole: true, ..shape }, 1);
    cluster.disk_free_min.store(reserve_bytes, Ordering::SeqCst);
    cluster.each_start(|_, node| {
        let grace_period = Duration::from_hours(1);
        node.set_split_policy(SplitPolicy { grace_period, ..SplitPolicy::default() });
    });
    cluster.start_all().await.expect("empty disks that work");
    wait("the version is decided", || cluster.state().is_some_and(|it| it.version >= 5)).await;
    cluster
}

/// Returns text that hardly compresses.
fn noise(seed: u64, bytes: usize) -> String {
    Alphanumeric.sample_string(&mut StdRng::seed_from_u64(seed), bytes)
}

async fn put(cluster: &Cluster, key: &str, text: &str) -> Result<()> {
    let value = Value::Json(format!(r#"{{"a":"{text}"}}"#).into());
    let put = Change::Put { key: access::key(key), value, ttl: None, if_version: None };
    cluster.propose(0, SOURCE, put, None, PATIENCE).await.map(drop)
}

/// Returns the state in which the split into `layout` has begun.
fn plan(cluster: &Cluster, layout: ShardLayout) -> ClusterState {
    let mut planned = ClusterState::clone(&state(cluster));
    let reached = planned.members.keys().cloned().collect();
    assert_eq!(planned.begin_resharding(layout, &reached), Ok(true));
    planned
}

async fn begin(cluster: &Cluster, layout: ShardLayout) {
    let reached = state(cluster).members.keys().cloned().collect();
    let begin = |state: &mut ClusterState| state.begin_resharding(layout, &reached);
    node(cluster).meta().change(begin).await.expect("the split begins");
}

/// Returns each node's estimate for a split into [`SHARDS`] shards.
async fn estimate(cluster: &Cluster, key_groups: Option<KeyGroups>) -> Vec<u64> {
    let node = node(cluster);
    let request = SplitRequest { shards: Some(SHARDS), key_groups };
    let prediction = node.predict_split(request).await.expect("a prediction");

    let (needs, _) = node.disk_needs(&plan(cluster, prediction.layout), &prediction).await;
    let need = |index| needs.iter().find(|it| it.node == *cluster.name(index)).expect("a member");
    cluster.present().into_iter().map(|index| need(index).needed_bytes).collect()
}

/// Splits a shard with three indexes, and returns the first node's estimate and its peak growth.
async fn estimate_and_peak() -> (u64, u64) {
    let cluster = unsplit(shape(), RESERVE_BYTES).await;
    for name in ["first", "second", "third"] {
        let fields = ["/a".to_owned(), format!("/{name}")];
        let index = IndexDefinition::new(name, "", &fields, None).expect("valid");
        node(&cluster).meta().change(|state| state.create_index(&index)).await.expect("created");
    }
    let catalog = Command::from(IndexCommand::SetCatalog(state(&cluster).indexes().clone()));
    cluster.propose(0, SOURCE, catalog.change, None, PATIENCE).await.expect("applied");
    for number in 0..100 {
        put(&cluster, &noise(number, 1_000), &noise(!number, 50)).await.expect("stored");
    }
    sleep(Duration::from_secs(5)).await;

    let needed = estimate(&cluster, None).await[0];
    let before = cluster.fs(0).used();
    let mut peak = before;
    let deadline = Instant::now() + Duration::from_mins(1);
    begin(&cluster, ShardLayout::ungrouped(SHARDS)).await;
    while node(&cluster).replica(SOURCE).is_some() {
        assert!(Instant::now() < deadline, "the split does not end");
        peak = peak.max(cluster.fs(0).used());
        sleep(Duration::from_millis(1)).await;
    }

    cluster.end().await;
    (needed, peak - before)
}

#[test]
fn estimate_covers_the_peak_with_three_indexes() {
    let (needed, peak) = simulate(1, estimate_and_peak);
    assert!((peak..2 * peak).contains(&needed), "estimated {needed} bytes, used {peak}");
}

#[test]
fn estimate_without_indexes_is_detected() {
    let run = || simulate(1, estimate_and_peak);
    let (needed, peak) = injected_bugs::with(Bug::EstimateWithoutIndexes, run);
    assert!(needed < peak, "estimated {needed} bytes, used {peak}");
}

#[test]
fn only_the_node_of_a_large_key_group_needs_space_for_it() {
    simulate(1, async || {
        let cluster = unsplit(Shape { replication_factor: 1, ..shape() }, RESERVE_BYTES).await;
        for number in 0..20 {
            put(&cluster, &format!("big/{number}"), &noise(number, 20_000)).await.expect("stored");
        }
        sleep(Duration::from_secs(5)).await;

        let key_groups = Some(KeyGroups { delimiter: '/', segments: 1 });
        let planned = plan(&cluster, ShardLayout { shards: SHARDS, key_groups });
        let needed = estimate(&cluster, key_groups).await;
        let large: Vec<_> =
            cluster.present().into_iter().filter(|it| needed[*it] > 400_000).collect();
        assert_eq!(large.len(), 1, "{needed:?}");

        cluster.set_spare_space(RESERVE_BYTES + 400_000);
        let error = node(&cluster).check_split_space(&planned).await.expect_err("no space");
        assert!(error.message().contains(&format!("node {} needs", cluster.name(large[0]))));

        cluster.set_disk_full(large[0], false);
        node(&cluster).check_split_space(&planned).await.expect("the other nodes store little");
        cluster.end().await;
    });
}

/// Splits while a client writes, with too little space on the disks of `small`. Returns the first error
/// of a put.
async fn fill_disks(small: &[NodeIndex], rate: Option<NonZeroU64>) -> Result<()> {
    let limits = LogLimits { snapshot_bytes: 32 << 10, log_bytes: RESERVE_BYTES };
    let cluster = unsplit(Shape { limits, ..shape() }, RESERVE_BYTES).await;
    for number in 0..80 {
        put(&cluster, &format!("k{number}"), &noise(number, 10_000)).await.expect("stored");
    }
    sleep(Duration::from_secs(5)).await;

    let before: Vec<_> = small.iter().map(|index| cluster.fs(*index).used()).collect();
    for (index, used) in small.iter().zip(&before) {
        // The empty targets fit, and a sixth of the rows.
        cluster.fs(*index).set_capacity(used + 2 * RESERVE_BYTES + 400_000);
    }
    for ((_, running), rate) in cluster.all_running().iter().zip(rate.iter().cycle()) {
        running.node.set_resharding_rate(*rate);
    }

    begin(&cluster, ShardLayout::ungrouped(SHARDS)).await;
    let deadline = Instant::now() + Duration::from_secs(30);
    while Instant::now() < deadline {
        if let Err(error) = put(&cluster, "probe", "").await {
            cluster.end().await;
            return Err(error);
        }
        sleep(Duration::from_millis(200)).await;
    }

    let state = state(&cluster);
    let cause = state.split_cancellation().expect("the split is cancelled");
    assert!(small.iter().any(|index| cause.contains(&cluster.name(*index).0)), "{cause}");
    for (index, used) in small.iter().zip(before) {
        assert!(cluster.fs(*index).used() <= used + 20_000, "node {index} has kept the space");
    }
    cluster.end().await;
    Ok(())
}

#[test]
fn copy_yields_its_space_before_a_put_fails() {
    for (small, rate) in [(&[0, 1, 2][..], 0), (&[1, 2], 50_000)] {
        simulate(1, async || fill_disks(small, NonZeroU64::new(rate)).await).expect("no put fails");
    }
}

#[test]
fn copy_that_takes_the_clients_space_is_detected() {
    let run = || simulate(1, async || fill_disks(&[0, 1, 2], NonZeroU64::new(50_000)).await);
    injected_bugs::with(Bug::CopyTakesClientSpace, run).expect_err("a put fails");
}

#[test]
fn brief_shortage_only_pauses_the_copy() {
    simulate(1, async || {
        let margin = 16 << 20;
        let cluster = unsplit(shape(), margin).await;
        put(&cluster, "k", "").await.expect("stored");
        cluster.set_spare_space(margin * 3 / 4);
        begin(&cluster, ShardLayout::ungrouped(SHARDS)).await;
        sleep(Duration::from_secs(3)).await;
        assert!(state(&cluster).is_splitting());

        cluster.set_spare_space(2 * margin);
        wait("the split ends", || state(&cluster).whole.is_none()).await;
        cluster.end().await;
    });
}
