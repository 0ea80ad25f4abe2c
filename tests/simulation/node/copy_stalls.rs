//! Scenarios in which a resharding stalls, or is only slow.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use kvstore_core::cluster::{ClusterState, ShardLayout};
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::raft::types::GroupId;
use kvstore_simulator::access;
use kvstore_simulator::cluster::{Cluster, Shape};
use kvstore_simulator::run::simulate;
use tokio::time::{Instant, sleep};

use super::scenarios::{PATIENCE, shape, wait};

const SHARDS: u32 = 2;
const SOURCE: GroupId = GroupId(SHARDS);

/// Begins a split that copies one of its 20 keys every `seconds`.
async fn slow_split(seconds: u64) -> Arc<Cluster> {
    let cluster = Cluster::new(Shape { groups: SHARDS, whole: true, ..shape() }, 1);
    let rate = NonZeroU64::new(1_000 / seconds).expect("not 0");
    cluster.each_start(move |_, node| node.set_resharding_rate(rate));
    cluster.start_all().await.expect("empty disks that work");
    wait("the version is decided", || cluster.state().is_some_and(|it| it.version >= 5)).await;
    for number in 0..20 {
        let put = access::put(&format!("k{number}"), number, 1_000, None);
        cluster.propose(0, SOURCE, put, None, PATIENCE).await.expect("stored");
    }

    let begin = |state: &mut ClusterState| {
        let reached = state.members.keys().cloned().collect();
        state.begin_resharding(ShardLayout::ungrouped(SHARDS), &reached)
    };
    cluster.running(0).expect("up").node.meta().change(begin).await.expect("the split begins");
    cluster
}

/// Returns the causes that the running nodes report.
fn causes(cluster: &Cluster) -> Vec<String> {
    let nodes = cluster.all_running();
    nodes.iter().filter_map(|(_, it)| Some(it.node.resharding_stall()?.cause)).collect()
}

/// Returns true once `count` nodes report a stall, or false after 100 seconds.
async fn until_reported_by(cluster: &Cluster, count: usize) -> bool {
    let deadline = Instant::now() + Duration::from_secs(100);
    while causes(cluster).len() != count && Instant::now() < deadline {
        sleep(Duration::from_secs(1)).await;
    }
    causes(cluster).len() == count
}

#[test]
fn slow_copy_is_not_stalled() {
    simulate(1, async || {
        let cluster = slow_split(80).await;
        assert!(!until_reported_by(&cluster, 3).await, "{:?}", causes(&cluster));
        cluster.end().await;
    });
}

#[test]
fn stall_without_a_coordinator_names_the_missing_nodes_and_clears() {
    simulate(1, async || {
        let cluster = slow_split(5).await;
        sleep(Duration::from_secs(7)).await;
        let leader = cluster.leader(SOURCE).expect("a leader");
        let down = [leader, (leader + 1) % 3];
        for index in down {
            cluster.crash(index, false);
        }

        assert!(until_reported_by(&cluster, 1).await);
        let cause = &causes(&cluster)[0];
        assert!(cause.contains("no quorum") && cause.contains(&cluster.name(leader).0), "{cause}");

        for index in down {
            cluster.start(index).await.expect("restarts");
        }
        assert!(until_reported_by(&cluster, 0).await);
        assert!(cluster.state().is_some_and(|state| state.is_splitting()));
        cluster.end().await;
    });
}

/// Makes every attempt fail. Returns true if the stall is reported, also by the next coordinator.
async fn reports_failing_attempts() -> bool {
    let cluster = slow_split(5).await;
    cluster.network.stall(GroupId(0));

    let mut is_reported = until_reported_by(&cluster, 3).await;
    if is_reported {
        assert!(
            causes(&cluster).iter().all(|it| it.contains("last failure")),
            "{:?}",
            causes(&cluster)
        );
        cluster.crash(cluster.leader(SOURCE).expect("a leader"), false);
        sleep(Duration::from_secs(20)).await;
        is_reported = causes(&cluster).len() == 2;
    }

    cluster.end().await;
    is_reported
}

#[test]
fn stall_outlasts_attempts_and_coordinators() {
    assert!(simulate(1, reports_failing_attempts));
}

#[test]
fn retry_that_counts_as_progress_is_detected() {
    let run = || simulate(1, reports_failing_attempts);
    assert!(!injected_bugs::with(Bug::RetryCountsAsProgress, run));
}
