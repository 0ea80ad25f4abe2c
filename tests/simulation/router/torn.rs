//! Tests of multi-node batches that partially fail. The error lists the keys with an unknown
//! outcome and the keys that were not stored. All other keys are stored.

use kvstore_db::raft::types::GroupId;
use kvstore_simulator::{NodeIndex, PATIENCE, Weather, simulate, wait};

use super::nodes::{Nodes, wide, within};
use super::*;

const SEEDS: u64 = 3;

/// Returns the keys in the error's metadata entry with the name `list`.
fn named(error: &Error, list: &str) -> Vec<String> {
    let found = error.metadata().iter().find(|(name, _)| *name == list);
    let found = found.map(|(_, json)| serde_json::from_str(json).expect("a list in JSON"));
    let mut keys: Vec<String> = found.unwrap_or_default();
    keys.sort();
    keys
}

fn fact(error: &Error, name: &str) -> Option<String> {
    let found = error.metadata().iter().find(|(fact, _)| *fact == name);
    found.map(|(_, value)| value.clone())
}

/// The keys of the batch that are in `shards`.
fn of_shards(nodes: &Nodes, keys: &[Key], shards: &[ShardId]) -> Vec<String> {
    let count = nodes.cluster.shape.groups;
    let within = |key: &&Key| shards.contains(&shard_of(key.as_bytes(), count));
    let mut keys: Vec<_> = keys.iter().filter(within).map(|key| key.as_str().to_owned()).collect();
    keys.sort();
    keys
}

/// Returns which of `keys` exist, reading through `node`. Each read waits until a quorum can
/// respond.
async fn stored(nodes: &Nodes, node: NodeIndex, keys: &[Key]) -> Vec<String> {
    let mut found = Vec::new();
    for key in keys {
        if nodes.get(node, key).await.expect("a quorum is up").is_some() {
            found.push(key.as_str().to_owned());
        }
    }
    found.sort();
    found
}

/// Three keys for each shard.
fn batch(nodes: &Nodes, name: &str) -> Vec<Key> {
    let of =
        |number| nodes.shards().map(move |shard| nodes.key_in(shard, &format!("{name}/{number}")));
    (0..3).flat_map(of).collect()
}

fn entries(keys: &[Key]) -> Vec<(Key, Value)> {
    keys.iter().map(|key| (key.clone(), json("1"))).collect()
}

/// One shard has lost all replicas, and the leader of some other shards crashes with the command in
/// flight. The remaining shards store their parts, or have no keys in the batch.
#[test]
#[ignore = "long"]
fn torn_batch_names_its_unknown_and_its_unapplied_keys() {
    for seed in 0..SEEDS {
        let with_rest = seed % 2 == 0;
        simulate(seed, async || {
            let nodes = Nodes::start(wide(), seed).await;
            let gone = ShardId(0);
            // Choose the node to crash: it must lead one of the available shards, and must not be
            // the node that the client uses.
            let asker = nodes.node_without_replica(gone);
            let crashes = nodes.all().find(|node| {
                let leads = |shard: ShardId| shard != gone && nodes.leader(shard) == *node;
                *node != asker && nodes.shards().any(leads)
            });
            let crashes = crashes.expect("others lead as well");
            let lost: Vec<_> = nodes
                .shards()
                .filter(|shard| *shard != gone && nodes.leader(*shard) == crashes)
                .collect();
            // Warm the node's leader cache, so that each part goes straight to its leader.
            nodes.store(asker, entries(&batch(&nodes, "before"))).await;
            for holder in nodes.cluster.holders(GroupId(gone.0)) {
                nodes.detach_replica(holder, gone);
            }
            let mut keys = batch(&nodes, "batch");
            let count = nodes.cluster.shape.groups;
            keys.retain(|key| {
                let shard = shard_of(key.as_bytes(), count);
                with_rest || shard == gone || lost.contains(&shard)
            });
            nodes.cluster.network.set_weather(Weather { delay_ms: 20..=20, lost_of_1000: 0 });
            let router = nodes.router(asker);
            let putting = router.batch_put(entries(&keys), None, None, within(PATIENCE));
            let putting = tokio::spawn(putting.expect("there is room"));
            // The commands have reached the node that crashes, but not its followers.
            tokio::time::sleep(Duration::from_millis(30)).await;
            nodes.cluster.crash(crashes, true);
            let error = putting.await.expect("no panic").expect_err("not all of it is stored");
            nodes.cluster.network.set_weather(Weather::FINE);

            assert_eq!(error.reason(), Reason::OutcomeUnknown, "{error}");
            let unknown = of_shards(&nodes, &keys, &lost);
            let not_applied = of_shards(&nodes, &keys, &[gone]);
            assert!(!unknown.is_empty() && !not_applied.is_empty(), "seed {seed}");
            assert_eq!(unknown.len() + not_applied.len() < keys.len(), with_rest, "seed {seed}");
            assert_eq!(named(&error, "unknown_keys"), unknown, "{error}");
            assert_eq!(named(&error, "not_applied_keys"), not_applied, "{error}");
            assert_eq!(fact(&error, "unknown"), Some(unknown.len().to_string()));
            assert_eq!(fact(&error, "not_applied"), Some(not_applied.len().to_string()));

            for holder in nodes.cluster.holders(GroupId(gone.0)) {
                nodes.attach_replica(holder, gone);
            }
            let led = || nodes.cluster.groups().all(|group| nodes.cluster.leader(group).is_some());
            wait("every shard is led again", led).await;
            let found = stored(&nodes, asker, &keys).await;
            for key in &keys {
                let key = key.as_str().to_owned();
                if not_applied.contains(&key) {
                    assert!(!found.contains(&key), "seed {seed}: {key} is not applied");
                } else if !unknown.contains(&key) {
                    assert!(found.contains(&key), "seed {seed}: {key} is stored");
                }
            }
            nodes.end().await;
        });
    }
}

/// No shard has applied its part, so the client can safely retry the batch.
#[test]
fn batch_that_no_shard_accepts_is_not_applied() {
    simulate(1, async || {
        let nodes = Nodes::start(wide(), 1).await;
        let keys = batch(&nodes, "batch");
        for shard in nodes.shards() {
            for holder in nodes.cluster.holders(GroupId(shard.0)) {
                nodes.detach_replica(holder, shard);
            }
        }
        let put = nodes.router(2).batch_put(entries(&keys), None, None, within(PATIENCE));
        let error = put.expect("there is room").await.expect_err("no shard accepts it");
        assert_eq!(error.reason(), Reason::NoLeader, "{error}");
        assert!(named(&error, "unknown_keys").is_empty());
        for shard in nodes.shards() {
            for holder in nodes.cluster.holders(GroupId(shard.0)) {
                nodes.attach_replica(holder, shard);
            }
        }
        assert!(stored(&nodes, 2, &keys).await.is_empty());
        nodes.end().await;
    });
}

/// Error metadata is sent in headers, so an error lists only the first keys.
#[test]
#[ignore = "long"]
fn error_lists_keys_up_to_its_size_limit() {
    simulate(1, async || {
        let nodes = Nodes::start(wide(), 1).await;
        let gone = [ShardId(0), ShardId(1)];
        for shard in gone {
            for holder in nodes.cluster.holders(GroupId(shard.0)) {
                nodes.detach_replica(holder, shard);
            }
        }
        for (length, most) in [(1, 20), (100, 9), (2_000, 0)] {
            let name = |number: u32| key(&format!("{number:03}/{}", "x".repeat(length)));
            let keys: Vec<_> = (0..300).map(name).collect();
            let put = nodes.router(0).batch_put(entries(&keys), None, None, within(PATIENCE));
            let error = put.expect("there is room").await.expect_err("not all of it is stored");
            let missing = gone.map(|shard| of_shards(&nodes, &keys, &[shard])).concat();
            assert_eq!(fact(&error, "not_applied"), Some(missing.len().to_string()));
            assert_eq!(fact(&error, "unknown"), None);
            assert_eq!(named(&error, "not_applied_keys"), missing[..most], "the first of them");
            let stored = 300 - missing.len();
            assert!(error.message().contains(&format!("{stored} keys are stored")), "{error}");
        }
        nodes.end().await;
    });
}
