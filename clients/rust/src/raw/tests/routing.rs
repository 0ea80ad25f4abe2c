//! Routing to replicas, and the mapping from keys to shards.

use std::sync::Arc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::Value;
use tonic::Code;

use super::fake::{FakeNode, Step};
use super::{LONG, SHORT, config, eventually, get, put, skip};
use crate::proto::v1::{Consistency, GetRequest, GetRingResponse, KeyGroups, RingNode, RingShard};
use crate::raw::peer::Peer;
use crate::raw::ring::{Ring, shard_of};
use crate::raw::route::Routable as _;
use crate::raw::{Client, Config};

/// One shard on two nodes, and a client whose only endpoint is a third node.
struct Cluster {
    gateway: Arc<FakeNode>,
    leader: Arc<FakeNode>,
    follower: Arc<FakeNode>,
    client: Client,
}

impl Cluster {
    /// Starts the nodes, and waits until the client routes to both replicas.
    async fn start() -> Self {
        let [gateway, leader, follower] = [(); 3].map(|()| FakeNode::start(&[]));
        let client = Client::from_config(Config { routing: true, ..config(&[&gateway.endpoint]) });
        let cluster = Self { gateway, leader, follower, client: client.expect("valid") };
        cluster.publish(1, 0);
        for replica in [&cluster.leader, &cluster.follower] {
            eventually("reads reach every replica", async || {
                cluster.client.get(get("k")).await.expect("read");
                !replica.take("Get").is_empty()
            })
            .await;
        }
        cluster.count("Get");
        cluster
    }

    fn publish(&self, epoch: u64, leader: u32) {
        let nodes = [&self.leader, &self.follower].map(|node| RingNode {
            id: String::new(),
            address: node.endpoint.to_string(),
            up: true,
        });
        let placements = vec![RingShard { shard: 0, leader: Some(leader), replicas: vec![0, 1] }];
        let ring = GetRingResponse {
            epoch,
            shards: 1,
            nodes: nodes.into(),
            placements,
            ..Default::default()
        };
        for node in [&self.gateway, &self.leader, &self.follower] {
            node.state.lock().ring = Some(ring.clone());
        }
    }

    /// Returns the new calls of `method` at the gateway, the leader and the follower.
    fn count(&self, method: &str) -> [usize; 3] {
        [&self.gateway, &self.leader, &self.follower].map(|node| node.take(method).len())
    }

    async fn write(&self) -> [usize; 3] {
        self.client.put(put("k")).await.expect("stored");
        self.count("Put")
    }
}

#[tokio::test]
async fn each_kind_of_call_goes_to_its_node() {
    let cluster = Cluster::start().await;
    let unrouted = Client::new([cluster.gateway.endpoint.clone()], LONG);
    for _ in 0..10 {
        assert_eq!(cluster.write().await, [0, 1, 0]);
        for (consistency, expected) in [
            (Consistency::Stale, [1, 0, 0]),
            (Consistency::Lease, [0, 1, 0]),
            (Consistency::Snapshot, [0, 1, 0]),
        ] {
            let request = GetRequest { consistency: consistency.into(), ..get("k") };
            cluster.client.get(request).await.expect("read");
            assert_eq!(cluster.count("Get"), expected, "{consistency:?}");
        }
        unrouted.put(put("k")).await.expect("stored");
        assert_eq!(cluster.count("Put"), [1, 0, 0]);
    }
}

#[tokio::test]
async fn followers_get_writes_only_while_many_are_in_flight() {
    let cluster = Cluster::start().await;
    let request = put("k");
    let router = cluster.client.shared.router.as_ref().expect("routing is on");
    for _ in 0..2 {
        let plans: Vec<_> = (0..200)
            .map(|_| router.plan(&cluster.client, request.route().expect("a route")))
            .collect();
        assert!(plans.iter().position(|plan| plan.follower.is_some()) >= Some(128));
    }
}

#[tokio::test]
async fn frozen_follower_delays_a_read_but_does_not_fail_it() {
    let cluster = Cluster::start().await;
    cluster.follower.script(&[Step::Freeze]);
    eventually("a read tries the follower and then the leader", async || {
        cluster.client.with_timeout(SHORT * 4).get(get("k")).await.expect("read");
        cluster.count("Get") == [0, 1, 1]
    })
    .await;
}

#[tokio::test]
async fn failed_node_is_avoided_until_it_passes_a_health_check() {
    let cluster = Cluster::start().await;
    cluster.leader.state.lock().is_unhealthy = true;
    cluster.leader.take("Check");
    cluster.leader.script(&[
        Step::RetryAfter(Duration::ZERO),
        Step::Reject(Code::Unavailable, "NOT_SERVING"),
    ]);
    assert_eq!(cluster.write().await, [1, 1, 0]);
    assert_eq!(cluster.write().await, [1, 1, 0], "an overloaded node stays in use");
    eventually("the leader is checked", async || {
        assert_eq!(cluster.write().await, [1, 0, 0]);
        !cluster.leader.take("Check").is_empty()
    })
    .await;
    assert_eq!(cluster.write().await, [1, 0, 0]);
    cluster.leader.state.lock().is_unhealthy = false;
    eventually("writes return to the leader", async || cluster.write().await == [0, 1, 0]).await;
}

#[tokio::test]
async fn ring_is_refreshed_for_a_new_epoch_and_when_it_is_old() {
    let cluster = Cluster::start().await;
    for (leader, seconds, expected) in [(1, 2, [0, 0, 1]), (0, 16, [0, 1, 0])] {
        cluster.publish(2, leader);
        skip(Duration::from_secs(seconds)).await;
        let mut writes = 0;
        eventually("writes reach the new leader", async || {
            writes += 1;
            cluster.write().await == expected
        })
        .await;
        assert!(writes < 500, "the client waited for the next periodic refresh");
    }
}

#[test]
fn keys_map_to_the_same_shards_as_on_the_server() {
    let vectors = |path: &str| -> Vec<Value> {
        let text = std::fs::read(format!("{}/{path}", env!("CARGO_MANIFEST_DIR"))).expect(path);
        serde_json::from_slice(&text).expect("a JSON array")
    };
    let text = |value: &Value| value.as_str().expect("a string").to_owned();
    for vector in vectors("../../tests/data/shard_of.json") {
        for (shards, expected) in vector["shards"].as_object().expect("an object") {
            assert_eq!(
                *expected,
                shard_of(&text(&vector["key"]), None, shards.parse().expect("a number")),
                "{vector}"
            );
        }
    }
    for vector in vectors("../conformance/routing/key_groups.json") {
        let segments = serde_json::from_value(vector["segments"].clone()).expect("a number");
        let rule = KeyGroups { delimiter: text(&vector["delimiter"]), segments };
        let expected = shard_of(&text(&vector["group"]), None, u32::MAX);
        assert_eq!(shard_of(&text(&vector["key"]), Some(&rule), u32::MAX), expected, "{vector}");
    }
}

#[test]
fn arbitrary_ring_is_rejected_or_usable() {
    let (mut rng, mut accepted) = (SmallRng::seed_from_u64(1), 0);
    let mut small = || rng.random_range(0..3_u32);
    for _ in 0..10_000 {
        let layout = GetRingResponse {
            shards: small(),
            nodes: vec![RingNode::default(); small() as usize],
            placements: (0..small())
                .map(|_| RingShard {
                    shard: small(),
                    leader: small().checked_sub(1),
                    replicas: vec![small()],
                })
                .collect(),
            key_groups: (small() > 0)
                .then(|| KeyGroups { delimiter: "/".repeat(small() as usize), segments: small() }),
            ..Default::default()
        };
        if let Some(ring) = Ring::new(layout, |_| None) {
            accepted += 1;
            let shard = ring.shard("ä/b/c");
            assert!(
                shard
                    .replicas
                    .iter()
                    .chain(&shard.leader)
                    .all(|index| (*index as usize) < ring.layout.nodes.len())
            );
        }
    }
    assert!(accepted > 0);
}

#[test]
fn large_ring_is_limited_to_64_members_including_the_leaders() {
    let layout = GetRingResponse {
        shards: 1,
        nodes: vec![RingNode { up: true, ..Default::default() }; 100],
        placements: vec![RingShard { shard: 0, leader: Some(99), replicas: (0..100).collect() }],
        ..Default::default()
    };
    let ring = Ring::new(layout, |_| "localhost:1".parse().ok().map(Peer::new)).expect("valid");
    assert_eq!((ring.members.len(), ring.members.contains_key(&99)), (64, true));
}
