//! Scenarios in which a file is corrupt while another node needs its data. The cluster must heal
//! without an operator, and no corrupt row may spread.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kvstore_core::access::Role;
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::node::{CLOCKS, Node, TABLE};
use kvstore_db::raft::types::GroupId;
use kvstore_simulator::cluster::{Cluster, Shape};
use kvstore_simulator::run::simulate;
use kvstore_simulator::seeds::{self, sized_test};
use kvstore_simulator::{NodeIndex, access, newcomer};
use kvstore_storage::engine::KeyRange;
use kvstore_storage::util::fs::{FileSystem, read_file};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{Instant, sleep};

use super::resharding::{begin, owner, state};
use super::scenarios::{PATIENCE, shape, wait};

const KEYS: u64 = 40;
const VALUE_BYTES: usize = 500;

/// The node that misses the writes.
const LAGGING: NodeIndex = 2;

/// The node that may join.
const SPARE: NodeIndex = 3;

/// A repair takes several elections, backoffs and snapshots.
const HEALING_MAX: Duration = Duration::from_mins(5);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A kind of stored file: its directory, the end of its name, and the range of bytes in use.
type FileKind = (&'static str, &'static str, u64, u64);

const META_ENGINE: &str = "/node/data/engine-1";
const SHARD_ENGINE: &str = "/node/data/engine-2";
const SHARD_TABLE: FileKind = (SHARD_ENGINE, ".sst", 0, 20);

const FILE_KINDS: [FileKind; 9] = [
    SHARD_TABLE,
    (SHARD_ENGINE, ".manifest", 0, 41),
    (SHARD_ENGINE, "CURRENT", 0, 10),
    (META_ENGINE, ".sst", 0, 20),
    (META_ENGINE, ".manifest", 0, 41),
    ("/node/data", "catalogue", 0, 30),
    ("/node/log", ".wal", 32, 28),
    ("/node", TABLE, 0, 30),
    ("/node", CLOCKS, 0, 10),
];

struct Scenario {
    cluster: Arc<Cluster>,
    random: StdRng,
}

/// Runs `script` with each seed, with and without encryption.
fn run(seed_count: u64, shape: &Shape, script: impl AsyncFn(&mut Scenario)) {
    for seed in seeds::selected(seed_count, &[]) {
        for is_encrypted in [false, true] {
            println!("KVSTORE_SIM_SEED={seed}, encrypted: {is_encrypted}");
            simulate(seed, async || {
                let cluster = Cluster::new(Shape { large_memtables: true, ..shape.clone() }, seed);
                if is_encrypted {
                    cluster.encryption.get_or_init(Arc::default);
                }
                cluster.start_all().await.expect("empty disks that work");
                wait("the version is decided", || {
                    cluster.state().is_some_and(|it| it.version >= 5)
                })
                .await;

                let mut scenario = Scenario { cluster, random: StdRng::seed_from_u64(seed) };
                scenario.put_all(1).await;
                Box::pin(script(&mut scenario)).await;
                scenario.cluster.end().await;
            });
        }
    }
}

fn keys() -> impl Iterator<Item = String> {
    (0..KEYS).map(|number| format!("k{number:02}"))
}

impl Scenario {
    fn node(&self, index: NodeIndex) -> Arc<Node> {
        self.cluster.running(index).expect("the node is up").node
    }

    fn group_of(&self, key: &str) -> GroupId {
        owner(state(&self.cluster).current_groups(), key)
    }

    fn leader(&self) -> NodeIndex {
        self.cluster.leader(self.group_of("k00")).expect("a leader")
    }

    /// Retries like a client, because a repair moves the leadership.
    async fn put_all(&self, value: u64) {
        let (index, _) = self.cluster.all_running()[0];
        let deadline = Instant::now() + 3 * PATIENCE;
        for key in keys() {
            let id = format!("{key}-{value}");
            let put = || access::put(&key, value, VALUE_BYTES, None);
            let propose =
                || self.cluster.propose(index, self.group_of(&key), put(), Some(&id), PATIENCE);
            while let Err(error) = propose().await {
                assert!(Instant::now() < deadline, "a majority is up: {error}");
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Stops a follower, and writes until it needs snapshots of the shard and of the meta group.
    async fn outrun_follower(&self) {
        self.cluster.crash(LAGGING, true);
        self.put_all(2).await;

        let node = self.node(0);
        for name in keys() {
            let change = node.change_users(|users| users.set_role(&name, Role::default()));
            Box::pin(change).await.expect("a majority is up");
        }
        sleep(PATIENCE).await;
    }

    fn meta_index(&self, index: NodeIndex) -> u64 {
        self.node(index).replica(GroupId::META).expect("a replica").status().applied_index
    }

    /// Moves all of the node's rows into new tables.
    fn compact(&self, index: NodeIndex) {
        let node = self.node(index);
        for replica in node.replicas().into_iter().chain(node.replica(GroupId::META)) {
            let engine = replica.state().engine();
            engine.flush().and_then(|()| engine.compact(KeyRange::ALL)).expect("compacted");
        }
    }

    /// Like [`Self::flip_bit`], after a compaction, so that the file stays in use.
    fn corrupt(&mut self, index: NodeIndex, kind: FileKind) -> PathBuf {
        self.compact(index);
        self.flip_bit(index, kind)
    }

    /// Flips a bit in the oldest file of this kind.
    fn flip_bit(
        &mut self,
        index: NodeIndex,
        (directory, ending, from, bytes): FileKind,
    ) -> PathBuf {
        let disk = self.cluster.fs(index);
        let names = disk.list(Path::new(directory)).expect("the directory exists");
        let name = names.iter().find(|name| name.ends_with(ending)).expect(ending);
        let path = Path::new(directory).join(name);

        let size = |fs: &dyn FileSystem| read_file(fs, &path, u64::MAX).expect("readable").len();
        let header = size(&disk) - size(&*self.cluster.decrypted_fs(index));
        let offset = header as u64 + from + self.random.random_range(0..bytes);
        disk.corrupt(&path, offset, 1 << self.random.random_range(0..8)).expect("the byte exists");
        println!("corrupted {} of node {index} at {offset}", path.display());
        path
    }

    /// Waits until `condition` returns no error.
    async fn until(&self, condition: impl Fn() -> Result<(), String>) {
        let deadline = Instant::now() + HEALING_MAX;
        while let Err(why) = condition() {
            assert!(Instant::now() < deadline, "not within {HEALING_MAX:?}: {why}");
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Checks that the node's own replicas have `value` under each of their keys.
    fn has_all(&self, index: NodeIndex, value: u64) -> Result<(), String> {
        let running = self.cluster.running(index).ok_or("the node is down")?;
        for key in keys() {
            let replica = running.find_replica(self.group_of(&key));
            let engine = replica.ok_or(format!("node {index} has no replica"))?.state().engine();
            let found = access::read(&*engine, &key).map(|it| it.map(|(number, _)| number));
            if !matches!(found, Ok(Some(number)) if number == value) {
                return Err(format!("node {index} has {found:?} under {key}"));
            }
        }
        Ok(())
    }

    /// Waits until the node has set its corrupt files aside.
    async fn await_quarantine(&self, index: NodeIndex) {
        self.until(|| {
            let names = self.cluster.fs(index).list("/node/data".as_ref()).expect("it exists");
            let is_done = names.iter().any(|name| name.ends_with(".damaged"));
            is_done.then_some(()).ok_or(format!("node {index} keeps its corrupt replica"))
        })
        .await;
    }

    /// Waits until every replica is in place and has `value`, and then checks that writes succeed.
    async fn assert_heals(&self, value: u64) {
        self.until(|| {
            self.cluster.check_converged()?;
            let holders = self.cluster.holders(self.group_of("k00"));
            holders.into_iter().try_for_each(|index| self.has_all(index, value))
        })
        .await;
        self.put_all(value + 1).await;
    }
}

fn lagging_node_catches_up_whichever_file_is_corrupt(seed_count: u64) {
    for kind in FILE_KINDS {
        for is_leader in [true, false] {
            run(seed_count, &shape(), async |it| {
                it.outrun_follower().await;
                let group = if kind.0 == META_ENGINE { GroupId::META } else { it.group_of("k00") };
                let leader = it.cluster.leader(group).expect("a leader");
                let victim = if is_leader { leader } else { 1 - leader };
                let file = it.corrupt(victim, kind);
                let meta_index = it.meta_index(leader);

                it.cluster.start(LAGGING).await.expect("its files are intact");
                it.until(|| it.has_all(LAGGING, 2)).await;
                let has_users = || it.meta_index(LAGGING) >= meta_index;
                it.until(|| has_users().then_some(()).ok_or("the meta group lags".into())).await;

                // Some files are read only at a start.
                it.until(|| it.cluster.check_converged()).await;
                it.cluster.crash(victim, true);
                match it.cluster.start(victim).await {
                    Ok(()) => it.assert_heals(2).await,
                    Err(error) => {
                        let name = file.file_name().expect("a file").to_string_lossy();
                        assert!(error.to_string().contains(&*name), "{error}");

                        // A real process exits, but the simulated one keeps the replicas that it opened.
                        it.cluster.network.isolate(victim);
                        it.put_all(3).await;
                    }
                }
            });
        }
    }
}
sized_test!(lagging_node_catches_up_whichever_file_is_corrupt, quick = 1, full = 3);

#[test]
fn lagging_node_is_stuck_if_the_leader_ignores_the_rejected_snapshots() {
    injected_bugs::with(Bug::IgnoredSuspicion, || {
        run(1, &shape(), async |it| {
            it.outrun_follower().await;
            it.corrupt(it.leader(), SHARD_TABLE);

            it.cluster.start(LAGGING).await.expect("its files are intact");
            sleep(3 * PATIENCE).await;
            assert!(it.has_all(LAGGING, 2).is_err());
        });
    });
}

fn sender_is_replaced_if_its_table_goes_bad_during_a_snapshot(seed_count: u64) {
    run(seed_count, &shape(), async |it| {
        it.outrun_follower().await;
        let sender = it.leader();
        it.compact(sender);

        it.cluster.network.slow_down_transfers(Duration::from_secs(5));
        it.cluster.start(LAGGING).await.expect("its files are intact");
        sleep(Duration::from_secs(2)).await;
        assert!(it.has_all(LAGGING, 2).is_err(), "the snapshot is in transit");
        it.flip_bit(sender, SHARD_TABLE);

        it.await_quarantine(sender).await;
        it.assert_heals(2).await;
    });
}
sized_test!(sender_is_replaced_if_its_table_goes_bad_during_a_snapshot, quick = 1, full = 3);

fn replica_moves_although_the_leader_is_corrupt(seed_count: u64) {
    run(seed_count, &Shape { spares: 1, ..shape() }, async |it| {
        sleep(PATIENCE).await;
        let sender = it.leader();
        it.corrupt(sender, SHARD_TABLE);

        let joining = it.cluster.name(SPARE).clone();
        let leaving = it.cluster.name((sender + 1) % 3);
        let node = it.node(sender);
        let meta = node.meta().change(|state| {
            state.admit(newcomer(&joining))?;
            Ok(state.members[&joining].meta)
        });
        it.cluster.joined(SPARE, meta.await.expect("the node is admitted"));
        it.cluster.start(SPARE).await.expect("an empty disk that works");
        sleep(PATIENCE).await;
        node.meta().change(|state| state.remove(leaving)).await.expect("three nodes remain");
        drop(node);

        it.await_quarantine(sender).await;
        it.until(|| it.has_all(SPARE, 1)).await;
        it.assert_heals(1).await;
    });
}
sized_test!(replica_moves_although_the_leader_is_corrupt, quick = 1, full = 3);

fn replacement_completes_although_the_leader_is_corrupt_too(seed_count: u64) {
    run(seed_count, &shape(), async |it| {
        sleep(PATIENCE).await;
        let sender = it.leader();
        let follower = (sender + 1) % 3;
        it.corrupt(sender, SHARD_TABLE);
        it.corrupt(follower, (SHARD_ENGINE, "CURRENT", 0, 10));

        it.cluster.crash(follower, true);
        it.cluster.start(follower).await.expect("its other replica is intact");

        it.await_quarantine(follower).await;
        it.await_quarantine(sender).await;
        it.assert_heals(1).await;
    });
}
sized_test!(replacement_completes_although_the_leader_is_corrupt_too, quick = 1, full = 3);

fn resharding_completes_although_a_source_is_corrupt(seed_count: u64) {
    for is_leader in [true, false] {
        run(seed_count, &Shape { groups: 3, whole: true, ..shape() }, async |it| {
            let victim = (it.leader() + usize::from(!is_leader)) % 3;
            it.corrupt(victim, SHARD_TABLE);

            let targets = begin(&it.cluster).await;
            it.until(|| {
                let state = state(&it.cluster);
                let is_done = state.current_groups() == targets;
                is_done.then_some(()).ok_or(format!("the resharding has not ended: {state:?}"))
            })
            .await;
            it.assert_heals(1).await;
        });
    }
}
sized_test!(resharding_completes_although_a_source_is_corrupt, quick = 1, full = 3);
