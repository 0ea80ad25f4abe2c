//! Scenarios for the countdown, postponement and prediction of the automatic split.

use std::sync::Arc;
use std::time::Duration;

use kvstore_core::cluster::{KeyGroups, SplitRequest};
use kvstore_db::node::{Countdown, Node, SplitPolicy};
use kvstore_db::raft::types::GroupId;
use kvstore_simulator::access;
use kvstore_simulator::cluster::{Cluster, Shape};
use kvstore_simulator::run::simulate;
use tokio::time::{Instant, advance, sleep, sleep_until};

use super::scenarios::{PATIENCE, shape, wait};

const CHILDREN: u32 = 4;
const GRACE_PERIOD: Duration = Duration::from_secs(15);
const YEAR_MS: i64 = 365 * 86_400_000;

fn node(cluster: &Cluster, index: usize) -> Arc<Node> {
    cluster.running(index).expect("up").node
}

fn awaits_split(cluster: &Cluster) -> bool {
    cluster.state().is_some_and(|state| state.awaits_split())
}

/// Starts four nodes whose countdown is running.
async fn outgrown(seed: u64) -> Arc<Cluster> {
    let cluster =
        Cluster::new(Shape { founders: 4, groups: CHILDREN, whole: true, ..shape() }, seed);
    cluster.each_start(|_, node| {
        node.set_split_policy(SplitPolicy { grace_period: GRACE_PERIOD, ..SplitPolicy::default() });
    });
    cluster.start_all().await.expect("empty disks that work");
    sleep(Duration::from_secs(6)).await;
    cluster
}

async fn countdown(cluster: &Cluster, index: usize) -> Countdown {
    node(cluster, index).pending_split().await.expect("a split is pending").countdown
}

/// Checks that all nodes predict the same start of the split, and returns it.
async fn predicted_start(cluster: &Cluster) -> Instant {
    let mut starts = Vec::new();
    for index in 0..4 {
        match countdown(cluster, index).await {
            Countdown::Running(remaining) => starts.push(Instant::now() + remaining),
            Countdown::Waiting(reason) => panic!("node {index}: {reason}"),
        }
    }
    starts.sort();
    assert!(starts[3] - starts[0] < Duration::from_millis(100), "{starts:?}");
    starts[0]
}

#[test]
fn postponement_survives_an_election_and_wrong_clocks() {
    simulate(1, async || {
        let cluster = outgrown(1).await;
        assert!(predicted_start(&cluster).await < Instant::now() + GRACE_PERIOD);

        let until = Instant::now() + Duration::from_mins(1);
        node(&cluster, 3).meta().change(|state| state.postpone_split(60)).await.expect("allowed");
        assert!(predicted_start(&cluster).await + Duration::from_millis(100) >= until);

        let leader = cluster.leader(GroupId::META).expect("a leader");
        cluster.crash(leader, true);
        for index in 0..4 {
            cluster.clock(index).turn(YEAR_MS);
        }
        sleep(PATIENCE).await;
        let waiting = countdown(&cluster, (leader + 1) % 4).await;
        assert!(
            matches!(&waiting, Countdown::Waiting(why) if why.ends_with(&cluster.name(leader).0)),
            "{waiting:?}"
        );

        cluster.start(leader).await.expect("its disk works");
        sleep_until(until - Duration::from_millis(10)).await;
        assert!(awaits_split(&cluster), "the split began early");
        wait("the split begins", || !awaits_split(&cluster)).await;
        cluster.end().await;
    });
}

#[test]
#[ignore = "long"]
fn restart_of_all_nodes_resumes_a_postponement_at_its_last_checkpoint() {
    simulate(2, async || {
        let cluster = outgrown(2).await;
        let until = Instant::now() + Duration::from_hours(1);
        node(&cluster, 0)
            .meta()
            .change(|state| state.postpone_split(3_600))
            .await
            .expect("allowed");
        sleep(Duration::from_secs(1)).await;
        advance(Duration::from_mins(11)).await;
        sleep(PATIENCE).await;

        for index in 0..4 {
            cluster.crash(index, true);
        }
        cluster.start_all().await.expect("their disks work");
        sleep(PATIENCE).await;

        let start = predicted_start(&cluster).await;
        assert!((until..until + Duration::from_mins(2)).contains(&start), "{:?}", start - until);
        cluster.end().await;
    });
}

#[test]
fn every_node_predicts_the_sizes_that_the_split_produces() {
    simulate(3, async || {
        let cluster = outgrown(3).await;
        for number in 0..30 {
            let put = access::put(&format!("big/{number}"), number, 0, None);
            cluster.propose(0, GroupId(CHILDREN), put, None, PATIENCE).await.expect("stored");
        }

        let key_groups = Some(KeyGroups { delimiter: '/', segments: 1 });
        let grouped = SplitRequest { shards: None, key_groups };
        for index in 0..4 {
            let prediction = node(&cluster, index).predict_split(grouped).await.expect("allowed");
            assert!(
                prediction.skew_warning().is_some_and(|it| it.contains("100 %")),
                "{prediction:?}"
            );
        }

        let prediction =
            node(&cluster, 0).predict_split(SplitRequest::default()).await.expect("allowed");
        assert!(prediction.is_exact && prediction.skew_warning().is_none(), "{prediction:?}");
        sleep(GRACE_PERIOD).await;
        wait("the split ends", || cluster.state().is_some_and(|state| state.whole.is_none())).await;

        for (shard, predicted) in (0..).map(GroupId).zip(prediction.shards) {
            let leader = node(&cluster, cluster.leader(shard).expect("a leader"));
            let replica = leader.replica(shard).expect("the leader has a replica");
            replica.state().count_documents(&Arc::default()).await;
            let actual = replica.state().document_count();
            assert_eq!((actual.keys, actual.bytes), (predicted.keys, predicted.bytes), "{shard}");
        }
        cluster.end().await;
    });
}
