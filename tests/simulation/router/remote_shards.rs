//! Tests of reads on nodes without a replica of the shard: which nodes they try, in what order,
//! with what timeouts, and the error if no node serves the shard.

use kvstore_core::error::Kind;
use kvstore_db::raft::types::GroupId;
use kvstore_simulator::{NodeIndex, PATIENCE, Shape, Weather, simulate, wait};

use super::nodes::{Nodes, wide, within};
use super::*;

const SEEDS: u64 = 2;

const SHARD: ShardId = ShardId(1);

/// Upper bound on a request round trip, including a quorum round.
const SOON: Duration = Duration::from_millis(50);

/// The timeout for the first node tried: two election timeouts.
const FIRST_ANSWER: Duration = Duration::from_secs(2);

/// Starts a cluster and stores a key in each shard. Returns the cluster, the keys, and a node that
/// has no replica of [`SHARD`].
async fn begin(shape: Shape, seed: u64) -> (Nodes, Vec<Key>, NodeIndex) {
    let nodes = Nodes::start(shape, seed).await;
    let keys = nodes.one_each("k").await;
    let stranger = nodes.node_without_replica(SHARD);
    nodes.take_requests();
    (nodes, keys, stranger)
}

/// For each seed, starts a cluster with `begin` and runs the scenario `run` on it.
fn scenario(shape: impl Fn() -> Shape, run: impl AsyncFn(&Nodes, &[Key], NodeIndex)) {
    for seed in 0..SEEDS {
        simulate(seed, async || {
            let (nodes, keys, stranger) = begin(shape(), seed).await;
            run(&nodes, &keys, stranger).await;
            nodes.end().await;
        });
    }
}

fn key_of(keys: &[Key]) -> &Key {
    &keys[SHARD.0 as usize]
}

/// The followers of the shard, in the order in which `node` asks them.
fn followers(nodes: &Nodes, node: NodeIndex) -> Vec<NodeIndex> {
    let leader = nodes.leader(SHARD);
    nodes.asked_by(node, SHARD).into_iter().filter(|node| *node != leader).collect()
}

#[test]
fn local_shards_are_read_locally_and_each_other_node_gets_one_request() {
    scenario(wide, async |nodes, keys, _| {
        for node in nodes.all() {
            let found = nodes.get_all(node, keys).await.expect("all are up");
            assert_eq!(found.len(), keys.len());
            let heard = nodes.take_requests();
            let is_here = |shard: ShardId| nodes.cluster.holders(GroupId(shard.0)).contains(&node);
            let mut asked: Vec<_> =
                heard.iter().flat_map(|heard| heard.shards.iter().copied()).collect();
            asked.sort();
            let elsewhere: Vec<_> = nodes.shards().filter(|shard| !is_here(*shard)).collect();
            assert_eq!(asked, elsewhere, "node {node}");
            let mut whom: Vec<_> = heard.iter().map(|heard| heard.node).collect();
            whom.sort_unstable();
            whom.dedup();
            assert_eq!(whom.len(), heard.len(), "node {node} asks each once: {heard:?}");
        }
    });
}

#[test]
fn after_a_node_without_replica_the_next_holder_is_asked() {
    scenario(wide, async |nodes, keys, stranger| {
        let order = nodes.asked_by(stranger, SHARD);
        // Make the last replica the leader, so that the others can be detached.
        nodes.move_leader(SHARD, order[2]).await;
        for gone in 0..=2 {
            let begun = Instant::now();
            let found = nodes.get(stranger, key_of(keys)).await.expect("one is left");
            assert_eq!(found.as_deref(), Some(key_of(keys).as_str()));
            assert!(begun.elapsed() < SOON, "{:?}", begun.elapsed());
            let heard = nodes.take_requests();
            assert_eq!(heard.len(), gone + 1, "each once: {heard:?}");
            let refused = heard.iter().filter(|heard| heard.refused == [SHARD]).count();
            assert_eq!(refused, gone, "{heard:?}");
            if gone < 2 {
                let served = heard.last().expect("one has answered").node;
                nodes.detach_replica(served, SHARD);
                if gone == 1 {
                    // Two of three replicas are gone, so there is no quorum.
                    break;
                }
            }
        }
    });
}

#[test]
fn leader_that_a_node_names_is_asked_next_and_remembered() {
    let shape = || Shape { follower_reads: false, ..wide() };
    scenario(shape, async |nodes, keys, stranger| {
        for round in 0..4 {
            // Another node takes over, and the previous leader learns of it.
            let known = nodes.asked_by(stranger, SHARD)[0];
            let leader = nodes.leader(SHARD);
            if round > 0 {
                let next = followers(nodes, stranger);
                nodes.move_leader(SHARD, next[round % 2]).await;
                wait("the previous leader knows the new one", || {
                    let before = nodes.cluster.running(leader).expect("up");
                    let heard = before.route(GroupId(SHARD.0)).leader_elsewhere();
                    heard.is_some_and(|name| nodes.index(&name) == nodes.leader(SHARD))
                })
                .await;
            }
            let leader = nodes.leader(SHARD);
            let expected = if known == leader { vec![leader] } else { vec![known, leader] };
            for expected in [expected, vec![leader]] {
                nodes.get(stranger, key_of(keys)).await.expect("the leader is up");
                assert_eq!(nodes.take_receivers(), expected, "round {round}");
            }
        }
    });
}

/// The leader crashes. A reader tries it first, and then the others until it finds the new leader.
#[test]
fn a_leader_that_does_not_serve_any_more_is_forgotten() {
    simulate(1, async || {
        let (nodes, keys, stranger) = begin(Shape { follower_reads: false, ..wide() }, 1).await;
        nodes.get(stranger, key_of(&keys)).await.expect("the leader is up");
        nodes.take_requests();
        let leader = nodes.leader(SHARD);
        assert_eq!(nodes.asked_by(stranger, SHARD)[0], leader, "it led last");
        nodes.cluster.crash(leader, true);
        let led = || {
            let Some(leader) = nodes.cluster.leader(GroupId(SHARD.0)) else { return false };
            let holders = nodes.cluster.holders(GroupId(SHARD.0)).into_iter();
            holders.filter(|node| *node != leader).all(|node| {
                let Some(running) = nodes.cluster.running(node) else { return true };
                let heard = running.route(GroupId(SHARD.0)).leader_elsewhere();
                heard.is_some_and(|name| nodes.index(&name) == leader)
            })
        };
        wait("another one leads, and its follower knows it", led).await;
        nodes.get(stranger, key_of(&keys)).await.expect("another one leads");
        let heard = nodes.take_receivers();
        assert!((1..=2).contains(&heard.len()), "{heard:?}");
        assert_eq!(heard.last(), Some(&nodes.leader(SHARD)));
        nodes.get(stranger, key_of(&keys)).await.expect("it still leads");
        assert_eq!(
            nodes.take_receivers(),
            heard[heard.len() - 1..],
            "without asking the others before"
        );
        nodes.end().await;
    });
}

/// Each round tries every node that hosts the shard once. After a pause the next round begins,
/// until the deadline.
#[test]
fn unserved_shard_is_asked_for_in_rounds_until_the_deadline() {
    scenario(wide, async |nodes, keys, stranger| {
        let holders = nodes.cluster.holders(GroupId(SHARD.0));
        for holder in &holders {
            nodes.detach_replica(*holder, SHARD);
        }
        let limit = Duration::from_millis(700);
        let begun = Instant::now();
        let (key, fresh) = (key_of(keys), Freshness::Linearizable);
        let read = nodes.get_within(stranger, key, fresh, limit).await;
        let error = read.expect_err("no node serves the shard");
        assert_eq!(error.reason(), Reason::NoLeader, "{error}");
        assert!(error.message().contains("shard-1"), "{error}");
        assert_eq!(begun.elapsed(), limit, "not before, not after");
        let heard = nodes.take_requests();
        assert!(heard.len() > 3 * 10, "again and again: {}", heard.len());
        assert!(heard.len() <= 3 * 70, "with a pause: {}", heard.len());
        for round in heard.chunks(3) {
            let mut asked: Vec<_> = round.iter().map(|heard| heard.node).collect();
            asked.sort_unstable();
            if round.len() == 3 {
                assert_eq!(asked, holders, "each once in a round");
            }
        }
        for (last, first) in heard.iter().skip(2).step_by(3).zip(heard.iter().skip(3).step_by(3)) {
            assert!(first.at - last.at >= Duration::from_millis(10), "a pause between rounds");
        }
    });
}

#[test]
fn read_completes_as_soon_as_a_replica_returns() {
    scenario(wide, async |nodes, keys, stranger| {
        let holders = nodes.cluster.holders(GroupId(SHARD.0));
        // Make sure that the replica has applied the write, because the later read is a stale read
        // and does not wait for that.
        nodes.get(holders[1], key_of(keys)).await.expect("all are up");
        for holder in &holders {
            nodes.detach_replica(*holder, SHARD);
        }
        let router = nodes.router(stranger);
        let key = key_of(keys).clone();
        let read = tokio::spawn(async move {
            let deadline = within(PATIENCE);
            router.read_key(key.as_bytes(), Freshness::Stale, deadline).await
        });
        tokio::time::sleep(Duration::from_millis(300)).await;
        assert!(!read.is_finished(), "no node serves the shard");
        nodes.attach_replica(holders[1], SHARD);
        let begun = Instant::now();
        let found = read.await.expect("no panic").expect("one serves it");
        assert_eq!(text(&found.expect("it is there").value), key_of(keys).as_str());
        assert!(begun.elapsed() < SOON, "{:?}", begun.elapsed());
    });
}

/// The caller gets the last error for the shard that was not served, never an error for another
/// shard.
#[test]
fn read_returns_the_last_error_of_the_unserved_shard() {
    scenario(wide, async |nodes, keys, stranger| {
        let holders = nodes.cluster.holders(GroupId(SHARD.0));
        for holder in &holders {
            nodes.cluster.crash(*holder, true);
        }
        let limit = Duration::from_millis(500);
        let begun = Instant::now();
        let read = nodes.get_within(stranger, key_of(keys), Freshness::Stale, limit).await;
        let error = read.expect_err("all are down");
        assert_eq!(error.reason(), Reason::NoLeader);
        assert!(error.message().contains("shard-1"), "{error}");
        assert!(error.message().contains("does not answer"), "{error}");
        assert_eq!(begun.elapsed(), limit);
    });
}

#[test]
fn error_of_a_shard_that_was_served_later_is_not_returned() {
    for seed in 0..SEEDS {
        simulate(seed, async || {
            let nodes = Nodes::start(wide(), seed).await;
            let keys = nodes.one_each("k").await;
            // Find a reading node that hosts neither of two shards. For the shard `silent`, the
            // first node that the reader tries is down. For the shard `gone`, all replicas are
            // detached.
            let pairs = nodes.all().flat_map(|node| nodes.shards().map(move |shard| (node, shard)));
            let is_here = |node: NodeIndex, shard: ShardId| {
                nodes.cluster.holders(GroupId(shard.0)).contains(&node)
            };
            let (stranger, down, silent, gone) = pairs
                .flat_map(|(node, first)| nodes.shards().map(move |second| (node, first, second)))
                .filter(|&(node, first, second)| {
                    first != second && !is_here(node, first) && !is_here(node, second)
                })
                .map(|(node, first, second)| (node, nodes.asked_by(node, first)[0], first, second))
                .find(|(_, down, _, second)| !is_here(*down, *second))
                .expect("five nodes and six shards have such a pair");
            nodes.cluster.crash(down, true);
            for holder in nodes.cluster.holders(GroupId(gone.0)) {
                nodes.detach_replica(holder, gone);
            }
            let wanted = vec![keys[silent.0 as usize].clone(), keys[gone.0 as usize].clone()];
            let router = nodes.router(stranger);
            let limit = within(Duration::from_secs(1));
            let read = router.read_keys(wanted, 1 << 20, Freshness::Stale, limit);
            let error = read.await.expect_err("one has gone");
            assert_eq!(error.reason(), Reason::NoLeader);
            assert!(error.message().starts_with(&gone.to_string()), "{error}");
            nodes.end().await;
        });
    }
}

/// If a node does not respond within its timeout, the next one is tried. The read always ends by
/// its deadline.
#[test]
#[ignore = "long"]
fn read_fails_over_from_an_unresponsive_node() {
    scenario(wide, async |nodes, keys, stranger| {
        nodes.slow_down(Duration::from_secs(3));
        let begun = Instant::now();
        let found = nodes.get(stranger, key_of(keys)).await.expect("the second answers");
        assert_eq!(found.as_deref(), Some(key_of(keys).as_str()));
        // The second node that is tried gets a longer timeout than the first, which is why its
        // delayed response arrives in time.
        let took = begun.elapsed();
        let least = FIRST_ANSWER + Duration::from_secs(3);
        assert!((least..least + SOON).contains(&took), "{took:?}");
        let heard = nodes.take_requests();
        assert_eq!(heard.len(), 2, "{heard:?}");
        assert_ne!(heard[0].node, heard[1].node);
        assert_eq!(heard[0].left, FIRST_ANSWER);
        assert_eq!(heard[1].left, FIRST_ANSWER * 2);

        let begun = Instant::now();
        let limit = Duration::from_millis(1500);
        let read = nodes.get_within(stranger, key_of(keys), Freshness::Stale, limit).await;
        let error = read.expect_err("it takes longer");
        assert_eq!(error.reason(), Reason::NoLeader);
        assert_eq!(begun.elapsed(), limit, "a caller is not kept waiting");
        assert_eq!(nodes.take_requests()[0].left, limit, "the remote timeout matches the deadline");
    });
}

/// The node should host the shard, but its replica is stopped or detached, so it forwards reads.
#[test]
fn a_node_whose_own_replica_does_not_serve_asks_the_others() {
    scenario(wide, async |nodes, keys, stranger| {
        let follower = followers(nodes, stranger)[0];
        let check = async |what: &str| {
            let found = nodes.get(follower, key_of(keys)).await.expect("the others serve");
            assert_eq!(found.as_deref(), Some(key_of(keys).as_str()), "{what}");
            assert_eq!(nodes.take_receivers(), [nodes.leader(SHARD)], "{what}");
            let all = nodes.get_all(follower, keys).await.expect("the others serve");
            assert_eq!(all.len(), keys.len(), "{what}");
            assert!(
                !nodes.take_receivers().contains(&follower),
                "a node sends no request to itself"
            );
        };
        nodes.detach_replica(follower, SHARD);
        // Without a replica, the node does not know the leader, so send a write to discover it.
        nodes.store(follower, vec![(key_of(keys).clone(), json(key_of(keys).as_str()))]).await;
        check("gone").await;
        nodes.attach_replica(follower, SHARD);
        let running = nodes.cluster.running(follower).expect("up");
        running.replica(GroupId(SHARD.0)).stop().await;
        check("stopped").await;
    });
}

/// The replica is removed while a read waits for ReadIndex, so another node serves the read.
#[test]
fn read_fails_over_when_the_local_replica_is_removed() {
    scenario(wide, async |nodes, keys, stranger| {
        let follower = followers(nodes, stranger)[0];
        let (router, key) = (nodes.router(follower), key_of(keys).clone());
        nodes.cluster.network.set_weather(Weather { delay_ms: 20..=20, lost_of_1000: 0 });
        let (fresh, deadline) = (Freshness::Linearizable, within(PATIENCE));
        let reading = tokio::spawn({
            let (router, key) = (router.clone(), key.clone());
            async move { router.read_key(key.as_bytes(), fresh, deadline).await }
        });
        let listing = tokio::spawn(async move {
            let found = router.read_keys(vec![key], 1_000, fresh, deadline).await;
            found.map(|items| items.len())
        });
        tokio::time::sleep(Duration::from_millis(10)).await;
        nodes.detach_replica(follower, SHARD);
        let running = nodes.cluster.running(follower).expect("up");
        running.replica(GroupId(SHARD.0)).stop().await;
        assert!(reading.await.expect("no panic").expect("others serve").is_some());
        assert_eq!(listing.await.expect("no panic").expect("others serve"), 1);
    });
}

/// The local replica exists, but no leader confirms its reads, so the node tries all other nodes
/// that host the shard.
#[test]
fn replica_without_a_leader_tries_all_other_replicas() {
    scenario(wide, async |nodes, keys, stranger| {
        let follower = followers(nodes, stranger)[0];
        let leader = nodes.leader(SHARD);
        nodes.detach_replica(leader, SHARD);
        let fresh = Freshness::Linearizable;
        let limit = Duration::from_millis(300);
        let read = nodes.get_within(follower, key_of(keys), fresh, limit).await;
        assert_eq!(read.expect_err("there is no leader").kind(), Kind::Unavailable);
        let heard = nodes.take_receivers();
        for other in nodes.cluster.holders(GroupId(SHARD.0)) {
            assert_eq!(heard.contains(&other), other != follower, "{heard:?}");
        }
        nodes.attach_replica(leader, SHARD);
        let found = nodes.get(follower, key_of(keys)).await.expect("it leads again");
        assert_eq!(found.as_deref(), Some(key_of(keys).as_str()));
    });
}

#[test]
fn without_follower_reads_only_leaders_answer_fresh_reads() {
    let shape = || Shape { follower_reads: false, ..wide() };
    scenario(shape, async |nodes, keys, stranger| {
        let leader = nodes.leader(SHARD);
        let key = key_of(keys);
        for follower in followers(nodes, stranger) {
            let read = async |freshness| {
                let now = nodes.router(follower).read_key_now(key.as_bytes(), freshness);
                let now = now.expect("no error");
                let found = nodes.get_within(follower, key, freshness, PATIENCE).await;
                assert!(found.expect("the leader is up").is_some());
                (now.is_ready(), nodes.take_receivers())
            };
            assert_eq!(read(Freshness::Linearizable).await, (false, vec![leader]));
            assert_eq!(read(Freshness::Lease).await, (false, vec![leader]));
            assert_eq!(read(Freshness::Stale).await, (true, vec![]), "the local replica serves it");
        }
        // Repeat the reads on a node that has no replica and does not know the leader. Forwarded
        // reads follow the same rules on which replica may serve them.
        let read = async |freshness| {
            let found = nodes.get_within(stranger, key, freshness, PATIENCE).await;
            assert!(found.expect("they are up").is_some());
            nodes.take_requests()
        };
        let first = nodes.asked_by(stranger, SHARD)[0];
        let heard = read(Freshness::Stale).await;
        assert_eq!((heard.len(), heard[0].node), (1, first), "any replica serves it");
        for heard in read(Freshness::Linearizable).await {
            assert_eq!(heard.refused.is_empty(), heard.node == leader, "{heard:?}");
        }
    });
}

/// Reads take one hop: a node that cannot serve a forwarded read does not forward it again.
#[test]
fn forwarded_read_is_not_forwarded_again() {
    simulate(1, async || {
        let (nodes, keys, stranger) = begin(wide(), 1).await;
        let order = nodes.asked_by(stranger, SHARD);
        nodes.move_leader(SHARD, order[2]).await;
        nodes.detach_replica(order[0], SHARD);
        nodes.get(stranger, key_of(&keys)).await.expect("the next one serves");
        assert_eq!(nodes.take_receivers(), order[..2], "only the reader sends requests");
        nodes.end().await;
    });
}

#[test]
fn statistics_come_from_another_replica_if_the_first_stalls() {
    simulate(1, async || {
        let (nodes, _, stranger) = begin(wide(), 1).await;
        let router = nodes.router(stranger);
        nodes.slow_down(Duration::from_secs(3));
        let (figures, ()) = futures::join!(router.figures(), async {
            tokio::time::sleep(Duration::from_millis(500)).await;
            nodes.slow_down(Duration::ZERO);
        });
        assert_eq!(figures.expect("the node has joined").len(), nodes.shards().count());
        nodes.end().await;
    });
}

#[test]
fn statistics_cover_all_shards_except_unserved_ones() {
    simulate(1, async || {
        let (nodes, _, stranger) = begin(wide(), 1).await;
        for node in nodes.all() {
            let figures = nodes.router(node).figures().await.expect("the node has joined");
            let shards: Vec<_> = figures.iter().map(|figures| figures.shard).collect();
            assert_eq!(shards, nodes.shards().collect::<Vec<_>>(), "in order, each once");
            assert!(figures.iter().all(|figures| figures.replicas.len() == 3), "{figures:?}");
        }
        for holder in nodes.cluster.holders(GroupId(SHARD.0)) {
            nodes.detach_replica(holder, SHARD);
        }
        let begun = Instant::now();
        let figures = nodes.router(stranger).figures().await.expect("the node has joined");
        let mut shards = figures.iter().map(|figures| figures.shard);
        assert!(shards.by_ref().all(|shard| shard != SHARD));
        assert_eq!(figures.len(), nodes.shards().count() - 1);
        assert_eq!(begun.elapsed(), Duration::from_secs(2), "the statistics timeout");
        nodes.end().await;
    });
}
