//! Tests when simulated clusters split automatically, and which count they recommend. The requests
//! and sizes are real, and each test sets the CPU load.

use futures::future::join_all;
use kvstore_core::cluster::{ClusterState, KeyGroups, ShardLayout, SplitRequest};
use kvstore_db::node::{AdaptivePolicy, Node, SplitPolicy};
use kvstore_db::raft::types::GroupId;
use kvstore_simulator::{Cluster, NodeIndex, PATIENCE, Shape, shape, simulate, wait};
use parking_lot::Mutex;
use tokio::time::sleep;

use super::nodes::{router_of, within};
use super::*;

const CONFIGURED: u32 = 8;
const GRACE_PERIOD: Duration = Duration::from_secs(2);
const LOAD_WINDOW: Duration = Duration::from_secs(6);
const SHARD_BYTES_MAX: u64 = 256 << 10;

/// Long enough for any trigger and its countdown.
const OBSERVATION: Duration = Duration::from_secs(9);

fn policy() -> SplitPolicy {
    let adaptive = AdaptivePolicy {
        shard_bytes_max: SHARD_BYTES_MAX,
        load_window: LOAD_WINDOW,
        ..AdaptivePolicy::default()
    };
    SplitPolicy { grace_period: GRACE_PERIOD, adaptive: Some(adaptive), ..SplitPolicy::default() }
}

/// Four unsplit nodes, and two spares.
struct Scenario {
    cluster: Arc<Cluster>,
    /// From this time on, all nodes use all their CPU time.
    busy_since: Arc<Mutex<Option<Instant>>>,
}

impl Scenario {
    fn run(policy: fn(NodeIndex) -> SplitPolicy, test: impl AsyncFn(&Self)) {
        simulate(1, async || {
            let shape = Shape {
                founders: 4,
                spares: 2,
                groups: CONFIGURED,
                whole: true,
                large_memtables: true,
                ..shape()
            };
            let scenario = Self { cluster: Cluster::new(shape, 1), busy_since: Arc::default() };
            let busy_since = Arc::clone(&scenario.busy_since);
            scenario.cluster.each_start(move |index, node| {
                let since = Arc::clone(&busy_since);
                node.set_split_policy(policy(index));
                node.set_cpu_meter(Box::new(move || {
                    since.lock().map_or(Duration::ZERO, |at| at.elapsed())
                }));
                node.answer_with(Arc::new(RemoteReadServer::new(router_of(node, CONFIGURED))));
            });

            scenario.cluster.start_all().await.expect("empty disks that work");
            wait("the shard is led", || scenario.cluster.leader(GroupId(CONFIGURED)).is_some())
                .await;
            test(&scenario).await;
            scenario.cluster.end().await;
        });
    }

    fn node(&self, index: NodeIndex) -> Arc<Node> {
        self.cluster.running(index).expect("up").node
    }

    fn router(&self, index: NodeIndex) -> Router {
        router_of(&self.node(index), CONFIGURED)
    }

    fn state(&self) -> Arc<ClusterState> {
        self.cluster.state().expect("the cluster has bootstrapped")
    }

    async fn has_shards(&self, shards: u32) {
        let has_switched = |node| self.router(node).shard_count() == shards;
        wait("the layout switches", || (0..4).all(has_switched)).await;
    }

    /// Stores a quarter of the size limit under each of these keys.
    async fn store(&self, numbers: std::ops::Range<u32>) {
        for number in numbers {
            let random = |word: u32| key_hash(&(number << 16 | word).to_le_bytes()).to_string();
            let digits: String = (0..3_400).map(random).collect();
            let put = put(&format!("large/{number}"), &format!("\"{digits}\""));
            self.router(0).put(put, within(PATIENCE)).expect("accepted").await.expect("stored");
        }
    }

    /// Sends batches of two keys with the same first segment to the leader of the unsplit shard.
    async fn send_batches(&self, count: u32) {
        let router = self.router(self.cluster.leader(GroupId(CONFIGURED)).expect("a leader"));
        let send = |number: u32| {
            let entries =
                ["a", "b"].map(|name| (key(&format!("{}/{name}", number % 199)), json("1")));
            router.put_all(entries.into(), None, None, within(PATIENCE)).expect("accepted")
        };
        assert!(join_all((0..count).map(send)).await.iter().all(Result::is_ok));
    }

    /// Keeps the nodes busy with batches. Returns the reason of the split, if one was announced.
    async fn overload(&self) -> Option<String> {
        let start = Instant::now();
        *self.busy_since.lock() = Some(start);

        let mut reason = None;
        while start.elapsed() < OBSERVATION && self.state().awaits_split() {
            self.send_batches(300).await;
            reason = reason.or(self.node(3).pending_split().await.map(|it| it.reason));
            sleep(Duration::from_secs(1)).await;
        }
        reason
    }

    async fn join(&self, index: NodeIndex) {
        let admit = |state: &mut ClusterState| {
            state.admit(self.cluster.newcomer(index))?;
            Ok(state.members[self.cluster.name(index)].meta)
        };
        self.cluster.joined(index, self.node(0).meta().change(admit).await.expect("admitted"));
        self.cluster.start(index).await.expect("an empty disk");
    }
}

#[test]
fn neither_an_idle_fourth_node_nor_cross_shard_batches_cause_a_split() {
    Scenario::run(
        |_| policy(),
        async |scenario| {
            sleep(2 * GRACE_PERIOD).await;
            let node = scenario.node(0);
            let reasons: Vec<_> = scenario
                .state()
                .members
                .keys()
                .filter_map(|name| node.why_no_replica(name))
                .collect();
            assert!(
                matches!(&reasons[..], [only] if only.ends_with("`kvstore cluster split`")),
                "{reasons:?}"
            );
            assert_eq!(node.complete_split_request(SplitRequest::default()).await.shards, Some(4));

            assert_eq!(scenario.overload().await, None);
            assert!(scenario.state().awaits_split());
        },
    );
}

#[test]
fn load_of_batches_within_key_groups_causes_a_split() {
    let one_node_has_a_rule = |index| {
        let mut policy = policy();
        policy.preference.key_groups =
            (index == 2).then_some(KeyGroups { delimiter: '/', segments: 1 });
        policy
    };
    Scenario::run(one_node_has_a_rule, async |scenario| {
        assert!(scenario.overload().await.is_some_and(|reason| reason.contains("70 % busy")));
        scenario.has_shards(4).await;
        assert!(scenario.state().key_groups().is_some());
    });
}

#[test]
#[ignore = "long"]
fn size_causes_a_split_and_later_growth_but_does_not_undo_a_merge() {
    Scenario::run(
        |_| policy(),
        async |scenario| {
            scenario.store(0..20).await;
            scenario.has_shards(4).await;

            scenario.join(4).await;
            sleep(OBSERVATION).await;
            assert_eq!(scenario.state().layout().shards, 4);

            let node = scenario.node(1);
            node.meta().change(|state| state.postpone_split(3_600)).await.expect("allowed");
            scenario.join(5).await;
            sleep(OBSERVATION).await;
            let pending = scenario.node(5).pending_split().await.expect("announced");
            assert!(pending.is_postponed && pending.reason.contains("has grown"), "{pending:?}");
            node.meta().change(|state| state.postpone_split(0)).await.expect("allowed");
            scenario.has_shards(6).await;

            let all = scenario.state().members.keys().cloned().collect();
            let merge =
                |state: &mut ClusterState| state.begin_resharding(ShardLayout::ungrouped(1), &all);
            node.meta().change(merge).await.expect("allowed");
            scenario.has_shards(1).await;
            sleep(OBSERVATION).await;
            assert_eq!(scenario.state().layout().shards, 1);
        },
    );
}

#[test]
#[ignore = "long"]
fn growing_shard_splits_while_its_copy_fits() {
    let patient = |_| {
        let adaptive = policy()
            .adaptive
            .map(|it| AdaptivePolicy { load_window: Duration::from_mins(1), ..it });
        SplitPolicy { grace_period: Duration::from_mins(30), adaptive, ..policy() }
    };
    Scenario::run(patient, async |scenario| {
        // The tables cannot use the clients' margin, or the space into which the Raft log grows.
        let ample = 8 << 30;
        scenario.cluster.set_spare_space(ample);
        let unusable = ample - scenario.node(0).space_for_copied_tables();
        scenario.cluster.set_spare_space(unusable + 24 * SHARD_BYTES_MAX);

        scenario.store(0..6).await;
        sleep(OBSERVATION).await;

        for number in 6..60 {
            if scenario.state().awaits_split() {
                scenario.store(number..number + 1).await;
                sleep(Duration::from_secs(2)).await;
            }
        }
        scenario.has_shards(4).await;
    });
}

#[test]
fn explicit_settings_of_followers_apply() {
    let mixed = |index| {
        let explicit = |it| AdaptivePolicy {
            has_explicit_trigger: index == 2,
            has_explicit_count: index == 3,
            ..it
        };
        SplitPolicy { adaptive: policy().adaptive.map(explicit), ..policy() }
    };
    Scenario::run(mixed, async |scenario| scenario.has_shards(CONFIGURED).await);
}

#[test]
fn split_cluster_recommends_a_merge_for_scattered_reads_and_predicts_its_sizes() {
    let created_large = |_| SplitPolicy {
        starts_large: true,
        adaptive: Some(AdaptivePolicy::default()),
        ..policy()
    };
    Scenario::run(created_large, async |scenario| {
        scenario.has_shards(4).await;
        let node = scenario.node(3);
        assert_eq!(node.shard_recommendation().await, None);

        let router = scenario.router(0);
        let keys: Vec<_> = (0..40).map(|number| key(&format!("k{number}"))).collect();
        let entries = keys.iter().map(|key| (key.clone(), json("1"))).collect();
        router
            .batch_put(entries, None, None, within(PATIENCE))
            .expect("accepted")
            .await
            .expect("stored");
        for _ in 0..12 {
            let read = |_| {
                router.read_keys(keys[..2].to_vec(), 1 << 20, Freshness::Stale, within(PATIENCE))
            };
            join_all((0..100).map(read)).await;
        }
        assert_eq!(node.shard_recommendation().await.map(|it| it.shards), Some(1));

        let request = SplitRequest { shards: Some(3), key_groups: None };
        let prediction = node.predict_split(request).await.expect("allowed");
        let mut expected = [0; 3];
        for key in &keys {
            expected[shard_of(key.as_bytes(), 3).0 as usize] += 1;
        }
        assert_eq!(prediction.shards.iter().map(|it| it.keys).collect::<Vec<_>>(), expected);
    });
}
