//! Backup and restore in simulated clusters. Clients make causally dependent writes to several
//! shards while nodes crash, join, leave and are partitioned. If a backup marked as consistent
//! contains a write, it must contain everything that the writer had seen.
//!
//! To run more seeds, starting at `KVSTORE_SIM_FIRST`, set `KVSTORE_SIM_SEEDS=n` and run `cargo
//! test -p kvstore-backup --lib -- --include-ignored`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use kvstore_core::cluster::NodeName;
use kvstore_core::command::{Change, Command, Outcome};
use kvstore_core::error::{Reason, Result};
use kvstore_core::types::{Key, Value, Version};
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::raft::types::GroupId;
use kvstore_db::state_machine::StoredRow;
use kvstore_db::state_machine::record::document_key;
use kvstore_net::peers::RequestHandler;
use kvstore_simulator::{Cluster, Shape, disturb, shape, simulate, wait};
use kvstore_storage::engine::{Checkpoint, EntryRef, KeyRange};
use kvstore_storage::util::fs::FileSystem;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{Instant, sleep, timeout};

use super::rpc::BackupRequest;
use super::*;

/// Default number of seeds.
const SEEDS: u64 = 2;

/// The number of writing clients. Each client writes a counter to its own keys.
const WRITERS: usize = 3;

/// Write timeout.
const PATIENCE: Duration = Duration::from_secs(3);

fn variable(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("a number"))
}

/// A stub handler for all requests other than backup requests.
struct Nobody;

impl RequestHandler for Nobody {
    fn answer(&self, _: &NodeName, _: Bytes) -> BoxFuture<'static, Bytes> {
        Box::pin(std::future::ready(Bytes::new()))
    }
}

/// A cluster whose nodes take part in backups.
pub(super) struct Play {
    pub(super) cluster: Arc<Cluster>,
    pub(super) agents: Mutex<BTreeMap<usize, Agent>>,
    over: AtomicBool,
    /// How many times each writer has switched to new keys.
    begun: [AtomicU64; WRITERS],
}

impl Play {
    pub(super) async fn start(shape: Shape, seed: u64) -> Arc<Self> {
        let cluster = Cluster::new(shape, seed);
        let play = Arc::new(Self {
            cluster: Arc::clone(&cluster),
            agents: Mutex::default(),
            over: AtomicBool::new(false),
            begun: Default::default(),
        });
        let of_play = Arc::downgrade(&play);
        cluster.each_start(move |index, node| {
            let Some(play) = of_play.upgrade() else { return };
            let known = Arc::new(OnceLock::from(Arc::clone(node)));
            let fs = Arc::new(play.cluster.fs(index));
            let agent = Agent::new(known, fs, PathBuf::from("/node/copies"), u64::MAX);
            node.answer_with(Arc::new(BackupHandler::new(&agent, Nobody)));
            play.agents.lock().insert(index, agent);
        });
        cluster.start_all().await.expect("empty disks that work");
        play
    }

    /// Runs a request at a random node. A node that crashes does not answer.
    async fn ask<T>(
        &self,
        random: &mut StdRng,
        request: impl AsyncFnOnce(usize, Agent) -> Option<T>,
    ) -> Option<T> {
        let present = self.cluster.present();
        let node = present[random.random_range(0..present.len())];
        let running = self.cluster.running(node)?;
        let agent = self.agents.lock().get(&node).cloned()?;
        tokio::select! {
            biased;
            () = running.crashed.cancelled() => None,
            answer = request(node, agent) => answer,
        }
    }

    /// Stores a number. Returns true if the write was acknowledged.
    async fn put(&self, random: &mut StdRng, group: GroupId, name: &str, number: u64) -> bool {
        let put = self.ask(random, async |node, _| self.put_at(node, group, name, number).await);
        put.await.is_some()
    }

    pub(super) async fn put_at(
        &self,
        node: usize,
        group: GroupId,
        name: &str,
        number: u64,
    ) -> Option<()> {
        let running = self.cluster.running(node)?;
        let change = Change::Put {
            key: Key::new(name.to_owned()).expect("a key"),
            value: Value::Json(number.to_string().into()),
            ttl: None,
            if_version: None,
        };
        let ticket = running.route(group).propose_command(Command::from(change)).ok()?;
        let outcome = timeout(PATIENCE, ticket).await.ok()?.ok()?;
        matches!(outcome, Outcome::Put { .. }).then_some(())
    }

    /// Reads a number from a random replica, which may be stale.
    async fn look(&self, random: &mut StdRng, group: GroupId, name: &str) -> Option<u64> {
        self.ask(random, async |node, _| {
            let replica = self.cluster.running(node)?.find_replica(group)?;
            let found = replica.state().engine().get(&document_key(name.as_bytes())).ok()??;
            let row = document_key(name.as_bytes());
            match StoredRow::read(&row, &found.value)? {
                StoredRow::Document { value, .. } => number(&value),
                StoredRow::Bookkeeping => None,
            }
        })
        .await
    }

    /// Returns the full key that a writer currently uses for `name`.
    fn key(&self, name: &str, writer: usize) -> String {
        format!("{name}/{writer}/{}", self.begun[writer].load(Ordering::SeqCst))
    }

    /// Writes a counter to the key `first` and, once that is acknowledged, to the key `then`. A
    /// second client (`follow`) reads `first` from some replica and copies the value to the key
    /// `seen`. The value of `first` only grows, because the writer switches to new keys after a
    /// write with an unknown outcome.
    async fn write(self: Arc<Self>, seed: u64, writer: usize, groups: [GroupId; 3]) {
        let mut random = StdRng::seed_from_u64(seed);
        for number in 1.. {
            if self.over.load(Ordering::SeqCst) {
                return;
            }
            let (first, then) = (self.key("first", writer), self.key("then", writer));
            if self.put(&mut random, groups[0], &first, number).await {
                self.put(&mut random, groups[1], &then, number).await;
            } else {
                self.begun[writer].fetch_add(1, Ordering::SeqCst);
            }
            sleep(Duration::from_millis(random.random_range(0..4))).await;
        }
    }

    async fn follow(self: Arc<Self>, seed: u64, writer: usize, groups: [GroupId; 3]) {
        let mut random = StdRng::seed_from_u64(seed);
        while !self.over.load(Ordering::SeqCst) {
            let (first, seen) = (self.key("first", writer), self.key("seen", writer));
            if let Some(number) = self.look(&mut random, groups[0], &first).await {
                self.put(&mut random, groups[2], &seen, number).await;
            }
            sleep(Duration::from_millis(random.random_range(0..4))).await;
        }
    }

    /// Takes backups in a loop. Returns the number of consistent ones, and the first violation.
    async fn back_up(self: Arc<Self>, seed: u64) -> (u64, Option<String>) {
        let mut random = StdRng::seed_from_u64(seed);
        let mut consistent = 0;
        while !self.over.load(Ordering::SeqCst) {
            sleep(Duration::from_millis(random.random_range(0..300))).await;
            let cut = self.ask(&mut random, async |_, agent: Agent| agent.cut().await.ok());
            let Some(cut) = cut.await.filter(|cut| cut.consistent) else { continue };
            let Some(found) = self.read(&cut) else { continue };
            consistent += 1;
            let lacks = |(key, number): (&String, &u64)| {
                let (_, writer) = key.split_once('/').expect("clients write no other keys");
                found.get(&format!("first/{writer}")).is_none_or(|first| first < number)
            };
            if found.iter().any(lacks) {
                return (consistent, Some(format!("a backup has {found:?}")));
            }
            let nodes = cut.nodes();
            self.ask(&mut random, async |_, agent: Agent| {
                agent.end(cut.run, nodes).await;
                Some(())
            })
            .await;
        }
        (consistent, None)
    }

    /// Returns the counter value of every key in a backup, or `None` if a node has lost its
    /// checkpoints.
    fn read(&self, cut: &ConsistentCut) -> Option<BTreeMap<String, u64>> {
        let mut found = BTreeMap::new();
        for shard in &cut.shards {
            let nodes = 0..self.cluster.shape.nodes();
            let node = nodes.into_iter().find(|node| self.cluster.name(*node).0 == shard.node)?;
            let fs: Arc<dyn FileSystem> = Arc::new(self.cluster.fs(node));
            let directory = format!("/node/copies/{}-{}", cut.run, shard.shard);
            let rows = Checkpoint::open(&fs, "lsm", directory.as_ref()).ok()?;
            let note = |entry: EntryRef<'_>| {
                if let Some(StoredRow::Document { key, value, .. }) =
                    StoredRow::read(entry.key, entry.value)
                {
                    found.insert(key.to_owned(), number(&value).expect("clients store numbers"));
                }
                Ok::<_, kvstore_storage::engine::Error>(())
            };
            rows.read(KeyRange::ALL, note).ok()?;
        }
        Some(found)
    }
}

fn number(value: &Value) -> Option<u64> {
    std::str::from_utf8(value.bytes()).ok()?.parse().ok()
}

/// Runs one seed. Returns the number of consistent backups, and any violation.
fn run(seed: u64, faults: bool) -> (u64, Option<String>) {
    simulate(seed, async || {
        let mut random = StdRng::seed_from_u64(seed);
        let shape = Shape {
            founders: random.random_range(1..=4),
            spares: random.random_range(0..=2),
            replication_factor: random.random_range(1..=3),
            groups: random.random_range(3..=5),
            large_memtables: random.random(),
            ..shape()
        };
        let play = Play::start(shape, seed).await;
        // Shuffle, so that the first shard may be checkpointed before or after the others.
        let mut groups: Vec<_> = play.cluster.groups().collect();
        rand::seq::SliceRandom::shuffle(&mut groups[..], &mut random);
        let groups = [groups[0], groups[1], groups[2]];
        let mut clients = Vec::new();
        for (writer, number) in (0..WRITERS).zip(0_u64..) {
            let (writes, follows) = (Arc::clone(&play), Arc::clone(&play));
            let seed = seed ^ (number << 32);
            clients.push(tokio::spawn(writes.write(seed, writer, groups)));
            clients.push(tokio::spawn(follows.follow(!seed, writer, groups)));
        }
        let backups = tokio::spawn(Arc::clone(&play).back_up(seed));
        let duration = Duration::from_secs(4);
        let wrong = if faults {
            disturb(&play.cluster, seed, duration).await
        } else {
            sleep(duration).await;
            None
        };
        play.over.store(true, Ordering::SeqCst);
        for client in clients {
            client.await.expect("no client panics");
        }
        let (consistent, found) = backups.await.expect("no panic");
        play.cluster.end().await;
        (consistent, wrong.or(found))
    })
}

#[test]
#[ignore = "long"]
fn backup_has_what_was_seen_before_each_of_its_writes() {
    let first = variable("KVSTORE_SIM_FIRST").unwrap_or(0);
    let seeds = variable("KVSTORE_SIM_SEEDS").unwrap_or(SEEDS);
    let mut backups = 0;
    for seed in first..first + seeds {
        for faults in [false, true] {
            let (consistent, wrong) = run(seed, faults);
            assert_eq!(wrong, None, "KVSTORE_SIM_FIRST={seed} KVSTORE_SIM_SEEDS=1 repeats it");
            backups += consistent;
        }
    }
    assert!(backups >= 4 * seeds, "only {backups} backups were consistent");
}

/// Checkpoints one shard, writes to it and then to a second shard, and checkpoints the second.
/// Returns true if the second write is in the backup.
fn has_later_write() -> bool {
    simulate(1, async || {
        let play = Play::start(Shape { groups: 3, ..shape() }, 1).await;
        let groups = [GroupId(0), GroupId(1)];
        wait("both are led", || groups.iter().all(|it| play.cluster.leader(*it).is_some())).await;
        let leaders = groups.map(|group| play.cluster.leader(group).expect("just seen"));
        let run = uuid::Uuid::from_u128(1);
        let agent =
            |node: usize| (play.agents.lock()[&node].clone(), play.cluster.name(node).clone());
        for (group, node) in groups.iter().zip(leaders) {
            let (agent, name) = agent(node);
            let hold = BackupRequest::Hold { run, shards: vec![group.0] };
            agent.ask(&name, hold).await.expect("it leads");
        }
        let take = async |index: usize| {
            let (agent, name) = agent(leaders[index]);
            let take = BackupRequest::Take { run, shard: groups[index].0, held: true };
            agent.ask_for::<ShardCheckpoint>(&name, take).await.expect("the leader has not changed")
        };
        let first = take(0).await;
        let writer = Arc::clone(&play);
        let writes = tokio::spawn(async move {
            writer.put_at(leaders[0], groups[0], "first/0/0", 1).await?;
            writer.put_at(leaders[1], groups[1], "then/0/0", 1).await
        });
        sleep(Duration::from_millis(100)).await;
        let then = take(1).await;
        writes.await.expect("no panic").expect("writes resume after the checkpoint");
        let cluster = uuid::Uuid::nil();
        let cut = ConsistentCut { run, cluster, consistent: true, shards: vec![first, then] };
        let found = play.read(&cut).expect("the copies are there");
        play.cluster.end().await;
        assert!(!found.contains_key("first/0/0"), "it was written after the copy");
        found.contains_key("then/0/0")
    })
}

#[test]
fn write_barrier_keeps_later_writes_out_of_a_backup() {
    assert!(!has_later_write());
    assert!(injected_bugs::with(Bug::NoWriteBarrier, has_later_write));
}

/// Leadership moves while the old leader has paused writes for a backup. The new leader does not
/// know about the pause and accepts writes.
#[test]
fn checkpoint_of_a_deposed_leader_is_rejected() {
    simulate(1, async || {
        let play = Play::start(shape(), 1).await;
        let group = GroupId(0);
        wait("it is led", || play.cluster.leader(group).is_some()).await;
        let old = play.cluster.leader(group).expect("just seen");
        let (agent, node) = (play.agents.lock()[&old].clone(), play.cluster.name(old).clone());
        let run = uuid::Uuid::from_u128(1);
        let take = BackupRequest::Take { run, shard: 0, held: true };
        for is_replaced in [false, true] {
            let hold = BackupRequest::Hold { run, shards: vec![0] };
            agent.ask(&node, hold).await.expect("it leads");
            if is_replaced {
                let next = play.cluster.name((old + 1) % 3).clone();
                let running = play.cluster.running(old).expect("up");
                running.route(group).move_leader(&next).await.expect("it takes over");
                // The old leader's write barrier does not block writes at the new leader.
                let stored = play.put_at((old + 1) % 3, group, "k", 1).await;
                assert!(stored.is_some(), "the next leader stores it");
            }
            let taken = agent.ask(&node, take.clone()).await;
            assert_eq!(taken.is_err(), is_replaced, "{taken:?}");
            agent.end(run, [node.clone()]).await;
        }
        play.cluster.end().await;
    });
}

/// Rows are loaded part by part across a leader change. Clients never see a partial restore.
#[test]
fn restore_resumes_after_its_last_part() {
    for seed in 0..SEEDS {
        simulate(seed, async || {
            let mut random = StdRng::seed_from_u64(seed);
            let shape = Shape { groups: 3, whole: random.random(), ..shape() };
            let play = Play::start(shape, seed).await;
            let mut groups: Vec<_> = play.cluster.groups().collect();
            if play.cluster.shape.whole {
                // Only the unsplit shard runs, because its child shards have no replicas yet.
                groups = vec![GroupId(3)];
            }
            wait("all are led", || groups.iter().all(|it| play.cluster.leader(*it).is_some()))
                .await;
            let agent = |node: usize| play.agents.lock()[&node].clone();
            let row = |number: u64| LoadRow {
                key: Key::new(format!("k{number}")).expect("a key"),
                value: Value::Json(number.to_string().into()),
                version: Version(100 + number),
                lives_ms: None,
            };
            let begun = agent(0).begin_load(7).await.expect("it is empty");
            assert!(begun.parts.iter().all(|parts| *parts == Some(0)));
            let slices = u32::try_from(begun.parts.len()).expect("few");
            let load = async |node: usize, slice: u32, number: u64| {
                let rows = vec![row(10 * u64::from(slice) + number)];
                agent(node).load(begun.run, slice, number, rows).await
            };
            for slice in 0..slices {
                load(0, slice, 0).await.expect("stored");
                load(1, slice, 0).await.expect("a retry changes nothing");
                load(1, slice, 2).await.expect_err("a part is missing");
            }
            // Clients can neither write nor read during the restore.
            let first = if play.cluster.shape.whole { GroupId(3) } else { GroupId(0) };
            assert!(!play.put(&mut random, first, "first", 1).await, "the shard is closed");
            let leader = play.cluster.leader(first).expect("it is led");
            play.cluster.crash(leader, true);
            play.cluster.start(leader).await.expect("its disk works");
            load(2, 0, 1).await.expect("stored by the next leader");
            let again = agent(1).begin_load(7).await.expect("the restore resumes");
            assert_eq!(again.run, begun.run);
            let expected: Vec<_> =
                (0..slices).map(|it| Some(if it == 0 { 2 } else { 1 })).collect();
            assert_eq!(again.parts, expected);
            agent(2).end_load(begun.run, Version(500), false).await.expect("it serves");
            agent(0).end_load(begun.run, Version(500), false).await.expect("a retry");
            let deadline = Instant::now() + PATIENCE;
            while play.look(&mut random, first, "k0").await != Some(0) {
                assert!(Instant::now() < deadline, "the rows are there on every node");
                sleep(Duration::from_millis(10)).await;
            }
            assert!(play.put(&mut random, first, "first", 1).await);
            let version = play.cluster.leader(first).and_then(|node| {
                Some(play.cluster.running(node)?.replica(first).state().last_version())
            });
            assert!(version > Some(Version(1_000_000_500)), "{version:?}");
            let refused = agent(0).begin_load(7).await.expect_err("it holds keys");
            assert_eq!(refused.reason(), Reason::FailedPrecondition);
            assert!(play.put(&mut random, first, "first", 2).await, "the cluster still serves");
            play.cluster.end().await;
        });
    }
}

#[test]
fn restore_that_is_given_up_leaves_an_empty_cluster() {
    simulate(1, async || {
        let mut random = StdRng::seed_from_u64(1);
        let play = Play::start(Shape { groups: 2, ..shape() }, 1).await;
        let groups: Vec<_> = play.cluster.groups().collect();
        wait("all are led", || groups.iter().all(|it| play.cluster.leader(*it).is_some())).await;
        let agent = play.agents.lock()[&0].clone();
        let row = LoadRow {
            key: Key::new("k".to_owned()).expect("a key"),
            value: Value::Json("1".into()),
            version: Version(1),
            lives_ms: Some(1),
        };
        let begun = agent.begin_load(7).await.expect("it is empty");
        agent.load(begun.run, 0, 0, vec![row]).await.expect("stored");
        // Restoring another backup supersedes the first restore.
        let other = agent.begin_load(8).await.expect("it takes over");
        let late: Result<()> = agent.load(begun.run, 0, 1, Vec::new()).await;
        assert_eq!(late.expect_err("it is over").reason(), Reason::FailedPrecondition);
        agent.end_load(other.run, Version(0), true).await.expect("it is empty");
        let deadline = Instant::now() + PATIENCE;
        assert!(play.put(&mut random, groups[0], "first", 1).await && Instant::now() < deadline);
        assert_eq!(play.look(&mut random, groups[0], "k").await, None);
        play.cluster.end().await;
    });
}

#[test]
fn restore_killed_at_any_moment_leaves_a_used_cluster_open() {
    simulate(1, async || {
        let play = Play::start(shape(), 1).await;
        let group = GroupId(0);
        wait("it is led", || play.cluster.leader(group).is_some()).await;
        let agent = play.agents.lock()[&0].clone();
        for millis in 0..60 {
            assert!(play.put_at(0, group, "k", millis).await.is_some(), "before {millis} ms");
            let begun = timeout(Duration::from_millis(millis), agent.begin_load(7)).await;
            assert!(!matches!(begun, Ok(Ok(_))), "it holds a key");
        }
        play.cluster.end().await;
    });
}
