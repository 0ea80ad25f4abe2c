//! Restores backups into simulated clusters of other sizes, and checks versions and request ids.

use std::time::Duration;

use kvstore_core::cluster::{KeyGroups, ShardGroups, ShardLayout, VersionGate as _};
use kvstore_core::command::{
    Change, Command, LeaseCommand, Operation, Outcome, TtlSeconds, Txn, new_lease_id,
};
use kvstore_core::types::RequestId;
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::raft::types::GroupId;
use kvstore_db::state_machine::Fingerprint;
use kvstore_net::proto::admin::LoadedLease;
use kvstore_simulator::seeds::{replay_command, selected};
use kvstore_simulator::{Shape, shape, simulate, wait};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::Instant;

use super::*;
use crate::tests::Play;

const KEYS: u32 = 8;

fn key(number: u32) -> Key {
    Key::new(format!("k{number}/a:b")).expect("a key")
}

/// A simulated cluster with a known number of shards.
struct TestCluster {
    play: Arc<Play>,
    layout: ShardLayout,
}

impl TestCluster {
    /// Starts a cluster with its wall clocks advanced by the time elapsed since `epoch`, so that
    /// wall time continues from that of the test's earlier clusters.
    async fn start(shards: u32, seed: u64, epoch: Instant) -> Self {
        Self::with_layout(ShardLayout::ungrouped(shards), seed, epoch).await
    }

    async fn with_layout(layout: ShardLayout, seed: u64, epoch: Instant) -> Self {
        let ShardLayout { shards, key_groups } = layout;
        let offset = i64::try_from(epoch.elapsed().as_millis()).expect("a short time");
        let play = Play::start(Shape { groups: shards, key_groups, ..shape() }, seed).await;
        let cluster = &play.cluster;
        (0..cluster.shape.nodes()).for_each(|node| cluster.clock(node).turn(offset));
        wait("all are led", || cluster.groups().all(|it| cluster.leader(it).is_some())).await;
        Self { play, layout }
    }

    fn agent(&self) -> Agent {
        self.play.agents.lock()[&0].clone()
    }

    fn shard_of(&self, key: &Key) -> u32 {
        self.layout.slice_of(key.as_bytes())
    }

    async fn propose(&self, shard: u32, change: Change, id: Option<&str>) -> Outcome {
        let running = self.play.cluster.running(0).expect("it runs");
        let command =
            Command { change, request_id: id.and_then(RequestId::new), attribution: None };
        running
            .route(GroupId(shard))
            .propose_command(command)
            .expect("queued")
            .await
            .expect("applied")
    }

    /// Overwrites every key, and returns the new versions.
    async fn put_all(&self) -> Vec<Version> {
        let mut versions = Vec::new();
        for key in (0..KEYS).map(key) {
            let (shard, value) = (self.shard_of(&key), Value::Json("0".into()));
            let put = Change::Put { key, value, ttl: None, if_version: None };
            match self.propose(shard, put, None).await {
                Outcome::Put { version } => versions.push(version),
                other => panic!("{other:?}"),
            }
        }
        versions
    }

    /// Adds 1 to every key, always with the same request ids. Returns the outcomes.
    async fn add_all(&self) -> Vec<Outcome> {
        let mut outcomes = Vec::new();
        for number in 0..KEYS {
            let operations = vec![Operation::Add { key: key(number), by: 1 }];
            let txn = Change::Txn(Box::new(Txn { operations, ..Txn::default() }));
            let (shard, id) = (self.shard_of(&key(number)), format!("add-{number}"));
            outcomes.push(self.propose(shard, txn, Some(&id)).await);
        }
        outcomes
    }

    /// Sends one shard its share of a non-atomic (`per_shard`) batch that writes all keys.
    async fn put_batch_part(&self, shard: u32) -> Outcome {
        let mut entries: Vec<_> = (0..KEYS).map(|it| (key(it), Value::Json("1".into()))).collect();
        let part_of = Some(Fingerprint::of_many(&entries, None).bytes());
        entries.retain(|(key, _)| self.shard_of(key) == shard);
        self.propose(shard, Change::PutMany { entries, ttl: None, part_of }, Some("batch")).await
    }

    async fn begin_resharding(&self, shards: u32) {
        let agent = self.agent();
        let node = agent.node().expect("it runs");
        wait("the cluster has its version", || node.active_version().is_some()).await;

        let all = agent.members().into_iter().collect();
        let layout = ShardLayout::ungrouped(shards);
        node.meta().change(|state| state.begin_resharding(layout, &all)).await.expect("it begins");
    }

    fn groups(&self) -> Option<ShardGroups> {
        Some(self.agent().node().ok()?.meta().state()?.current_groups())
    }

    fn has_shards(&self, shards: u32) -> bool {
        self.groups().is_some_and(|groups| groups.layout.shards == shards)
    }

    async fn back_up(&self, slices: u32) -> SimBackup {
        self.back_up_for(ShardLayout::ungrouped(slices)).await
    }

    async fn back_up_for(&self, target: ShardLayout) -> SimBackup {
        let cut = self.agent().cut().await.expect("no faults");
        let cluster = &self.play.cluster;
        let disk = |name: &str| -> Arc<dyn FileSystem> {
            let node = (0..cluster.shape.nodes()).find(|node| cluster.name(*node).0 == name);
            Arc::new(cluster.fs(node.expect("a member")))
        };
        SimBackup::read(&cut, disk, Path::new("/node/copies"), self.layout.key_groups, target)
            .expect("readable")
    }
}

/// Restores a backup twice, then does the same with a backup of the restored cluster. Returns the
/// first violation.
fn restore_repeatedly(seed: u64) -> Result<(), String> {
    simulate(seed, async || {
        let (mut random, epoch) = (StdRng::seed_from_u64(seed), Instant::now());
        let mut cluster = TestCluster::start(random.random_range(1..=4), seed, epoch).await;
        let first_outcomes = cluster.add_all().await;
        cluster.put_all().await;
        let mut violation = None;
        for _ in 0..2 {
            let shards = random.random_range(1..=4);
            let backup = cluster.back_up(shards).await;
            // The restore loses these writes, but clients have already seen their versions.
            let mut newest = cluster.put_all().await;
            for _ in 0..2 {
                cluster.play.cluster.end().await;
                tokio::time::sleep(Duration::from_millis(random.random_range(0..100))).await;
                cluster = TestCluster::start(shards, seed, epoch).await;
                backup.restore(&cluster.agent()).await.expect("no faults");
                if cluster.add_all().await != first_outcomes {
                    violation.get_or_insert("a retry was applied again".to_owned());
                }
                let versions = cluster.put_all().await;
                if versions.iter().min() <= newest.iter().max() {
                    violation.get_or_insert(format!("versions {versions:?} follow {newest:?}"));
                }
                newest = versions;
            }
        }
        cluster.play.cluster.end().await;
        violation.map_or(Ok(()), Err)
    })
}

#[test]
fn restores_keep_request_ids_and_never_reuse_versions() {
    for seed in selected(2, &[]) {
        let replay = replay_command("restores_keep_request_ids", seed);
        assert_eq!(restore_repeatedly(seed), Ok(()), "replay with {replay}");
    }
}

#[test]
fn request_ids_follow_their_keys_when_the_key_groups_change() {
    simulate(1, async || {
        let write = async |cluster: &TestCluster| {
            let mut outcomes = cluster.add_all().await;
            for number in 0..KEYS {
                let (key, value) = (key(number), Value::Json("0".into()));
                let (shard, id) = (cluster.shard_of(&key), format!("put-{number}"));
                let put = Change::Put { key, value, ttl: None, if_version: None };
                outcomes.push(cluster.propose(shard, put, Some(&id)).await);
            }
            outcomes
        };
        let layout = |shards, delimiter: Option<char>| ShardLayout {
            shards,
            key_groups: delimiter.map(|delimiter| KeyGroups { delimiter, segments: 1 }),
        };
        let (epoch, slash) = (Instant::now(), Some('/'));
        for (from, to) in [(None, slash), (slash, slash), (slash, Some(':')), (slash, None)] {
            let source = TestCluster::with_layout(layout(3, from), 1, epoch).await;
            let first_outcomes = write(&source).await;
            let backup = source.back_up_for(layout(4, to)).await;
            source.play.cluster.end().await;
            let target = TestCluster::with_layout(layout(4, to), 1, epoch).await;
            backup.restore(&target.agent()).await.expect("no faults");
            assert_eq!(write(&target).await, first_outcomes, "{from:?} to {to:?}");
            target.play.cluster.end().await;
        }
    });
}

#[test]
#[ignore = "long"]
fn injected_restore_bugs_are_found() {
    for (bug, expected) in
        [(Bug::FixedVersionGap, "versions"), (Bug::DroppedRequestIds, "applied again")]
    {
        let found = injected_bugs::with(bug, || restore_repeatedly(0)).expect_err("a violation");
        assert!(found.contains(expected), "{bug:?}: {found}");
    }
}

/// Takes a backup when only the first shard has applied its writes of a non-atomic (`per_shard`)
/// batch, and retries the batch after a restore.
#[test]
fn retry_of_a_partial_batch_is_never_falsely_acknowledged() {
    simulate(1, async || {
        let epoch = Instant::now();
        let source = TestCluster::start(2, 1, epoch).await;
        let Outcome::PutMany { count: saved @ 1.. } = source.put_batch_part(0).await else {
            panic!("the first shard stores its part");
        };
        for shards in [1, 2, 4] {
            let backup = source.back_up(shards).await;
            let target = TestCluster::start(shards, 1, epoch).await;
            backup.restore(&target.agent()).await.expect("no faults");
            for shard in 0..shards {
                let replica =
                    |node| Some(target.play.cluster.running(node)?.replica(GroupId(shard)));
                let leader = target.play.cluster.leader(GroupId(shard)).and_then(replica);
                let leader = leader.expect("it is led");
                let before = leader.state().last_version();
                let outcome = target.put_batch_part(shard).await;
                let written = leader.state().last_version().0 - before.0;
                match outcome {
                    Outcome::PutMany { count } if shards == 1 => {
                        assert_eq!(written, u64::from(count - saved));
                    }
                    Outcome::PutMany { count } if shard < shards / 2 => {
                        assert_eq!(written, 0, "{count} keys of shard {shard} were in the backup");
                    }
                    Outcome::PutMany { count } => assert_eq!(written, u64::from(count)),
                    other => panic!("{other:?}"),
                }
            }
            target.play.cluster.end().await;
        }
        source.play.cluster.end().await;
    });
}

#[test]
fn malformed_request_ids_are_rejected() {
    use kvstore_net::proto::admin::LoadedRequestId;
    simulate(1, async || {
        let cluster = TestCluster::start(1, 1, Instant::now()).await;
        let run = cluster.agent().begin_load(7).await.expect("it is empty").run;
        // `[2, 1]` is the encoded result of a delete whose key existed.
        let valid = LoadedRequestId { id: "id".to_owned(), result: vec![2, 1].into(), lives_ms: 9 };
        for invalid in [
            LoadedRequestId { id: String::new(), ..valid.clone() },
            LoadedRequestId { result: vec![99].into(), ..valid.clone() },
            LoadedRequestId { lives_ms: 0, ..valid.clone() },
        ] {
            let loaded = cluster.agent().load_request_ids(run, 0, 0, vec![invalid]).await;
            assert_eq!(
                loaded.expect_err("invalid").reason(),
                kvstore_core::error::Reason::InvalidRequest
            );
        }
        cluster.agent().load_request_ids(run, 0, 0, vec![valid]).await.expect("stored");
        cluster.play.cluster.end().await;
    });
}

#[test]
fn lease_moves_to_its_new_home_with_its_owner_and_remaining_time() {
    simulate(1, async || {
        let (epoch, id) = (Instant::now(), new_lease_id(u64::MAX, 7));
        let source = TestCluster::start(2, 1, epoch).await;
        let ttl = TtlSeconds::new(60).expect("not 0");
        let grant = LeaseCommand::Grant { id, ttl, owner: "ada".to_owned(), leases_max: 1 };
        source.propose(1, Change::Lease(grant), None).await;
        tokio::time::sleep(Duration::from_secs(20)).await;
        let backup = source.back_up(3).await;
        source.play.cluster.end().await;

        tokio::time::sleep(Duration::from_mins(10)).await;
        let target = TestCluster::start(3, 1, epoch).await;
        let agent = target.agent();
        wait("the cluster has its version", || {
            agent.node().is_ok_and(|node| node.active_version().is_some())
        })
        .await;
        assert!(!agent.may_have_leases().await);
        backup.restore(&agent).await.expect("no faults");
        assert!(agent.may_have_leases().await);
        let parts = target.back_up(3).await.parts;
        let [RestorePart { slice: 2, rows: PartRows::Leases(leases), .. }] = &parts[..] else {
            panic!("{parts:?}");
        };
        let lease = &leases[0];
        assert_eq!((lease.id, lease.granted_ttl, lease.owner.as_str()), (id.get(), 60, "ada"));
        assert!((35_000..40_100).contains(&lease.lives_ms), "{lease:?}");

        // Lease 1 has its home in slice 0.
        for (id, granted_ttl) in [(0, 1), (1, 1), (u64::MAX, 1), (lease.id, 0)] {
            let invalid = vec![LoadedLease { id, granted_ttl, ..lease.clone() }];
            let loaded = agent.load_with_leases(0, 2, 0, Vec::new(), invalid).await;
            assert_eq!(
                loaded.expect_err("invalid").reason(),
                kvstore_core::error::Reason::InvalidRequest
            );
        }
        target.play.cluster.end().await;
    });
}

#[test]
fn backups_around_a_switch_have_every_key_once() {
    simulate(1, async || {
        let cluster = TestCluster::start(2, 1, Instant::now()).await;
        cluster.put_all().await;

        for shards in [5, 1, 3] {
            cluster.begin_resharding(shards).await;
            for attempt in 0.. {
                assert!(attempt < 1_000, "the backups starve the switch");
                let has_switched = cluster.has_shards(shards);
                assert_eq!(cluster.back_up(1).await.documents().count(), KEYS as usize);
                if has_switched {
                    break;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
        cluster.play.cluster.end().await;
    });
}

#[test]
fn resharding_waits_for_a_restore_and_then_fences_it() {
    simulate(1, async || {
        let epoch = Instant::now();
        let source = TestCluster::start(2, 1, epoch).await;
        source.put_all().await;
        let backup = source.back_up(3).await;
        source.play.cluster.end().await;

        // The restore waits for the first resharding, and the second one waits for the restore.
        let target = TestCluster::start(2, 1, epoch).await;
        let agent = target.agent();
        target.begin_resharding(3).await;
        let run = backup.load(&agent).await.expect("no faults").run;
        target.begin_resharding(1).await;
        tokio::time::sleep(Duration::from_secs(30)).await;
        assert!(target.has_shards(3));

        let error = agent.begin_load(8).await.expect_err("another backup");
        assert!(error.message().contains("--cancel"), "{error}");
        backup.restore(&agent).await.expect("it resumes");
        wait("the layout switches", || target.has_shards(1)).await;

        agent.load(run, 0, 0, Vec::new()).await.expect_err("the restore has ended");
        agent.end_load(run, Version::ABSENT, true).await.expect_err("the restore has ended");
        agent.begin_load(7).await.expect_err("the cluster holds keys");
        assert_eq!(target.back_up(1).await.documents().count(), KEYS as usize);
        target.play.cluster.end().await;
    });
}

#[test]
fn restore_that_races_with_a_resharding_blocks_neither() {
    for delay in [0, 5, 10, 15, 20, 30, 50] {
        simulate(delay, async || {
            let cluster = TestCluster::start(3, delay, Instant::now()).await;
            let agent = cluster.agent();
            tokio::time::sleep(Duration::from_secs(2)).await;

            let reshard = async {
                tokio::time::sleep(Duration::from_millis(delay)).await;
                cluster.begin_resharding(2).await;
            };
            if let (Ok(restore), ()) = tokio::join!(agent.begin_load(7), reshard) {
                tokio::time::sleep(Duration::from_secs(5)).await;
                let ended = agent.end_load(restore.run, Version::ABSENT, false).await;
                ended.unwrap_or_else(|error| panic!("after {delay} ms: {error}"));
            }
            wait("the layout switches", || cluster.has_shards(2)).await;
            cluster.play.cluster.end().await;
        });
    }
}
