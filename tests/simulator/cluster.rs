//! A simulated cluster, whose nodes start, crash and restart from their simulated disks, and have
//! skewed clocks.

use std::path::PathBuf;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kvstore_core::cluster::{
    ClusterState, JoiningNode, KeyGroups, Release, Settings, ShardLayout, Zone,
};
use kvstore_core::error::Result;
use kvstore_core::types::ShardId;
use kvstore_db::node::route::ShardRoute;
use kvstore_db::node::{Downtime, Inbound, LogLimits, Node, NodeOptions, Origin};
use kvstore_db::raft::files::remove_files;
use kvstore_db::raft::log::{LogOptions, LogStore};
use kvstore_db::raft::process::Process;
use kvstore_db::raft::state::is_engine_of;
use kvstore_db::raft::types::{GroupId, NodeName, ReplicaId, spawn};
use kvstore_db::raft::{self, Budget, CommitterRuntime, Committers, DiskSpace, Replica};
use kvstore_encryption::{Converter, KeystreamAudit};
use kvstore_storage::engine::Environment;
use kvstore_storage::engine::lsm::{LsmEnvironment, LsmOptions};
use kvstore_storage::util::fs::FileSystem;
use kvstore_storage::util::fs::sim::SimFileSystem;
use kvstore_storage::util::time::{Clock, Timestamp};
use kvstore_storage::wal::{Background, Level};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::migration::DataDirectory;
use super::network::{NodeIndex, SimNetwork, SimTransport};
use super::{key_rotation, newcomer};

/// The log size in bytes up to which a new replica catches up from log entries instead of a
/// snapshot. The value is small enough that simulations exercise both paths.
const LOG_SENT_BYTES: u64 = 2 << 10;

/// The free space below which a node rejects puts. No simulation writes this much.
pub(super) const DISK_FREE_MIN: u64 = 1 << 30;

/// The start time of a simulation, late enough that clocks can be set back.
const NOON_MS: u64 = 1_000_000_000;

/// Time without a leader after which a replica rejects stale reads.
pub const STALE_MAX: Duration = Duration::from_secs(5);

/// The configuration of a simulated cluster.
#[derive(Debug, Clone)]
#[expect(clippy::struct_excessive_bools, reason = "scenarios set these switches by name")]
pub struct Shape {
    pub cluster_id: Uuid,
    /// The number of initial members.
    pub founders: usize,
    /// The number of nodes that may join later.
    pub spares: usize,
    pub replication_factor: u32,
    pub groups: u32,
    /// True if the cluster starts with one unsplit shard, which is later split into the other
    /// groups.
    pub whole: bool,
    /// True if the cluster is in etcd mode, which requires `whole`.
    pub etcd: bool,
    pub election_timeout: Duration,
    pub heartbeat_interval: Duration,
    /// Log entries retained after a snapshot.
    pub log_keep: u64,
    pub limits: LogLimits,
    /// Size of a log segment, in bytes.
    pub segment_bytes: u32,
    /// Size of the log's entry cache, in bytes.
    pub cache_bytes: usize,
    /// True if engines flush only on request. Otherwise they flush every few writes.
    pub large_memtables: bool,
    /// True if followers answer linearizable reads.
    pub follower_reads: bool,
    /// The newest cluster version that nodes support until they are upgraded; `None`: no limit.
    pub version_max: Option<u32>,
    /// The key group rule of a cluster that is split from the start.
    pub key_groups: Option<KeyGroups>,
    /// The zones of the nodes n1, n2 and so on. Further nodes have none.
    pub zones: &'static [&'static str],
}

impl Shape {
    /// The number of initial members plus spares.
    pub const fn nodes(&self) -> usize {
        self.founders + self.spares
    }

    fn zone_of(&self, node: &NodeName) -> Option<Zone> {
        let (_, zone) = (1..).zip(self.zones).find(|(number, _)| node.0 == format!("n{number}"))?;
        Some(Zone((*zone).to_owned()))
    }
}

/// A node's membership state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Standing {
    Founder,
    /// The node may join.
    Spare,
    /// The node was admitted, with this replica of the meta group.
    Joined(ReplicaId),
    /// The node lost its disk, and waits with an empty disk to rejoin under its old name.
    Wiped,
    /// The node has left or was lost, and does not return.
    Gone,
}

/// A node's clock: virtual time plus an adjustable skew.
pub struct SimClock {
    start: Instant,
    offset_ms: AtomicI64,
}

impl SimClock {
    pub fn turn(&self, offset_ms: i64) {
        self.offset_ms.store(offset_ms, Ordering::SeqCst);
    }
}

impl Clock for SimClock {
    fn now(&self) -> Timestamp {
        let elapsed = u64::try_from(self.start.elapsed().as_millis()).unwrap_or(u64::MAX);
        let offset = self.offset_ms.load(Ordering::SeqCst);
        Timestamp::from_millis((NOON_MS + elapsed).saturating_add_signed(offset))
    }

    fn steady(&self) -> Duration {
        self.start.elapsed()
    }
}

/// One run of a node, from start to crash. Clones refer to the same run.
#[derive(Clone)]
pub struct Incarnation {
    pub node: Arc<Node>,
    pub log: Arc<LogStore>,
    pub(crate) number: u64,
    pub crashed: CancellationToken,
    pub fs: SimFileSystem,
    pub process: Process,
    transport: Arc<SimTransport>,
}

impl Incarnation {
    pub fn route(&self, id: GroupId) -> &Arc<ShardRoute> {
        self.node.route(id).expect("every node has a route to every group")
    }

    /// Returns the node's replica of group `id`. Panics if the node has none.
    pub fn replica(&self, id: GroupId) -> Arc<Replica> {
        self.find_replica(id).expect("the node has a replica of it")
    }

    /// The replica of a group, if the node has one.
    pub fn find_replica(&self, id: GroupId) -> Option<Arc<Replica>> {
        self.node.replica(id)
    }
}

/// The latency of a simulated disk's syncs, in milliseconds.
struct DiskSpeed {
    /// The maximum of the random latency.
    sync_ms_max: AtomicU64,
    /// The latency that a fault adds. Lowering it also shortens a sync that has already started.
    delay_ms: AtomicU64,
}

struct Member {
    standing: Standing,
    fs: SimFileSystem,
    clock: Arc<SimClock>,
    disk_speed: Arc<DiskSpeed>,
    incarnations: u64,
    /// The number of disks that the node has lost.
    lost_disks: u128,
    version_max: Option<u32>,
    directory: Arc<DataDirectory>,
    has_lease_reads: bool,
    running: Option<Incarnation>,
}

type OnStart = Box<dyn Fn(NodeIndex, &Arc<Node>) + Send + Sync>;

/// The simulated nodes and their network.
pub struct Cluster {
    pub shape: Shape,
    pub network: Arc<SimNetwork>,
    names: Vec<NodeName>,
    members: Mutex<Vec<Member>>,
    random: Mutex<StdRng>,
    start: Instant,
    /// The number of reads so far.
    pub(super) reads: AtomicU64,
    downtime: Mutex<Downtime>,
    /// The disk reserve of the nodes that start from now on.
    pub disk_free_min: AtomicU64,
    /// A node that starts with this many bytes of memory. The other nodes have plenty.
    pub small_node: Mutex<Option<(NodeIndex, u64)>>,
    /// Enables encryption with key rotation, if it is set before the first node starts.
    pub encryption: OnceLock<Arc<KeystreamAudit>>,
    /// Called for each node that starts.
    started: OnceLock<OnStart>,
    /// The cleanup tasks that stop whatever is still running of each crashed node.
    endings: Mutex<Vec<JoinHandle<()>>>,
}

impl Cluster {
    /// A cluster whose nodes do not run yet.
    pub fn new(shape: Shape, seed: u64) -> Arc<Self> {
        let mut random = StdRng::seed_from_u64(seed);
        let names = names(&shape);
        let start = Instant::now();
        let member = |index: usize| Member {
            standing: if index < shape.founders { Standing::Founder } else { Standing::Spare },
            fs: SimFileSystem::new(random.random()),
            clock: Arc::new(SimClock { start, offset_ms: AtomicI64::new(0) }),
            disk_speed: Arc::new(DiskSpeed { sync_ms_max: 3.into(), delay_ms: 0.into() }),
            incarnations: 0,
            lost_disks: 0,
            version_max: shape.version_max,
            directory: Arc::default(),
            has_lease_reads: true,
            running: None,
        };
        let members = (0..shape.nodes()).map(member).collect();
        Arc::new(Self {
            network: SimNetwork::new(names.clone(), random.random()),
            shape,
            names,
            members: Mutex::new(members),
            random: Mutex::new(random),
            start,
            reads: AtomicU64::new(0),
            downtime: Mutex::new(Downtime::Counted),
            disk_free_min: AtomicU64::new(DISK_FREE_MIN),
            small_node: Mutex::default(),
            encryption: OnceLock::new(),
            started: OnceLock::new(),
            endings: Mutex::default(),
        })
    }

    /// Calls `started` with each node that starts from now on.
    pub fn each_start(&self, started: impl Fn(NodeIndex, &Arc<Node>) + Send + Sync + 'static) {
        assert!(self.started.set(Box::new(started)).is_ok(), "a start listener is already set");
    }

    /// Makes killed processes and firewalls cause crash hints, and disables lease reads on all nodes
    /// except `lease_readers`. Must be called before the nodes start.
    pub fn enable_crash_hints(&self, lease_readers: &[NodeIndex]) {
        self.network.enable_crash_hints();
        for (index, member) in self.members.lock().iter_mut().enumerate() {
            assert!(member.running.is_none(), "node {index} is up already");
            member.has_lease_reads = lease_readers.contains(&index);
        }
    }

    /// Chooses about a quarter of the nodes, as the lease readers of a random run.
    pub fn random_lease_readers(&self) -> Vec<NodeIndex> {
        (0..self.shape.nodes()).filter(|_| self.random.lock().random_ratio(1, 4)).collect()
    }

    /// Starts the initial members, and waits until the cluster is bootstrapped.
    pub async fn start_all(&self) -> Result<()> {
        for node in 0..self.shape.founders {
            self.start(node).await?;
        }
        let begun = Instant::now();
        while self.check_converged().is_err() {
            assert!(begun.elapsed() < Duration::from_secs(30), "the cluster did not bootstrap");
            sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    }

    /// The nodes that belong to the cluster, whether they run or not.
    pub fn present(&self) -> Vec<NodeIndex> {
        self.standing(|standing| matches!(standing, Standing::Founder | Standing::Joined(_)))
    }

    /// The nodes of a zone.
    pub fn nodes_in(&self, zone: &str) -> Vec<NodeIndex> {
        let is_inside =
            |node: &NodeIndex| self.shape.zone_of(self.name(*node)).is_some_and(|it| it.0 == zone);
        (0..self.shape.nodes()).filter(is_inside).collect()
    }

    /// The nodes that may join.
    pub fn spares(&self) -> Vec<NodeIndex> {
        self.standing(|standing| standing == Standing::Spare)
    }

    /// The nodes that lost their disk and are waiting to rejoin.
    pub(crate) fn wiped(&self) -> Vec<NodeIndex> {
        self.standing(|standing| standing == Standing::Wiped)
    }

    fn standing(&self, is: impl Fn(Standing) -> bool) -> Vec<NodeIndex> {
        let members = self.members.lock();
        let chosen = members.iter().enumerate().filter(|(_, member)| is(member.standing));
        chosen.map(|(index, _)| index).collect()
    }

    /// Records that a spare or wiped node was admitted with this replica of the meta group.
    pub fn joined(&self, index: NodeIndex, meta: ReplicaId) {
        self.members.lock()[index].standing = Standing::Joined(meta);
    }

    /// Crashes the node and wipes its disk. The node stays down until it is readmitted.
    pub fn wipe(&self, index: NodeIndex) {
        self.crash(index, false);
        self.replace_disk(index);
        self.members.lock()[index].standing = Standing::Wiped;
    }

    /// Gives a stopped node an empty disk.
    fn replace_disk(&self, index: NodeIndex) {
        let seed = self.random.lock().random();
        let member = &mut self.members.lock()[index];
        member.fs.crash_now();
        member.fs = SimFileSystem::new(seed);
        member.lost_disks += 1;
    }

    /// Returns the node's join request, which identifies its current disk.
    pub fn newcomer(&self, index: NodeIndex) -> JoiningNode {
        let newcomer = newcomer(self.name(index));
        let directory = newcomer.incarnation.0.as_u128() + self.members.lock()[index].lost_disks;
        let incarnation = kvstore_core::cluster::Incarnation(Uuid::from_u128(directory));
        let program = Some(Release::this(self.members.lock()[index].version_max));
        let zone = self.shape.zone_of(self.name(index));
        JoiningNode { incarnation, program, zone, ..newcomer }
    }

    /// Gives the node a binary that supports the newest cluster version.
    pub fn upgrade(&self, index: NodeIndex) {
        self.members.lock()[index].version_max = None;
    }

    /// Makes the node start as if an old release had left its data directory, until it learns a
    /// migrated cluster state that is newer than `state_version`.
    pub fn require_migration(&self, index: NodeIndex, state_version: u64) {
        self.members.lock()[index].directory.mark_as_old(state_version);
    }

    /// Marks the node as permanently gone.
    pub fn gone(&self, index: NodeIndex) {
        self.members.lock()[index].standing = Standing::Gone;
    }

    /// The nodes with a replica of `group`.
    pub fn holders(&self, group: GroupId) -> Vec<NodeIndex> {
        let present = self.present().into_iter();
        let holds = |node: &NodeIndex| {
            self.running(*node).is_some_and(|running| running.find_replica(group).is_some())
        };
        present.filter(holds).collect()
    }

    /// The newest cluster state on any running node.
    pub fn state(&self) -> Option<Arc<ClusterState>> {
        let running = self.all_running().into_iter();
        let newest = running.max_by_key(|(_, running)| running.node.meta().version())?;
        newest.1.node.meta().state()
    }

    /// Checks that replica placement has converged to the cluster state. An error describes the
    /// difference.
    pub fn check_converged(&self) -> std::result::Result<(), String> {
        let state = self.state().ok_or("no node has a cluster state")?;
        if !state.is_settled() {
            return Err(format!("changes are in progress: {state:?}"));
        }
        self.switch_off_removed(&state);
        for node in self.present() {
            let running = self.running(node).ok_or(format!("node {node} is down"))?;
            for group in self.groups() {
                let wanted = state.replica_on(ShardId(group.0), self.name(node));
                let held = running.find_replica(group).map(|replica| replica.id());
                if wanted != held {
                    return Err(format!(
                        "node {node} has {held:?} of {group}, {wanted:?} is wanted"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Checks that the running nodes have replicas, logs and engines only for the current layout,
    /// apart from unexpired retired logs that contain nothing but changes.
    pub fn check_erased(&self) -> std::result::Result<(), String> {
        let state = self.state().ok_or("no node has a cluster state")?;
        let current = state.current_groups();
        let kept: Vec<_> = current.ids().map(|id| GroupId(id.0)).chain([GroupId::META]).collect();

        for (node, running) in self.all_running() {
            let mut groups = running.log.groups();
            groups.extend(running.node.replicas().iter().map(|replica| replica.group()));
            groups.retain(|group| !kept.contains(group));

            let mut engines =
                running.node.environment().list().map_err(|error| error.to_string())?;
            engines.retain(|name| !kept.iter().any(|group| is_engine_of(*group, name)));
            engines.retain(|name| !running.node.retired_logs.is_retained_log(&state, name));
            if !groups.is_empty() || !engines.is_empty() {
                return Err(format!("node {node} has not erased {groups:?} and {engines:?}"));
            }
        }
        Ok(())
    }

    /// Stops nodes that were removed from the cluster, because they no longer receive state
    /// updates.
    pub(crate) fn switch_off_removed(&self, state: &ClusterState) {
        for node in self.present() {
            if !state.members.contains_key(self.name(node)) {
                self.crash(node, true);
                self.gone(node);
            }
        }
    }

    /// Milliseconds since the simulation began.
    pub fn now_ms(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns the shard groups of generation 0, and the later groups of the newest cluster state.
    pub fn groups(&self) -> impl Iterator<Item = GroupId> + use<> {
        let state = self.state();
        let named = state.iter().flat_map(|state| state.numbered()).map(|(id, _)| id);
        let later: Vec<_> =
            named.filter(|id| id.generation() > 0).map(|id| GroupId(id.0)).collect();
        self.configured_groups().chain(later)
    }

    fn configured_groups(&self) -> impl Iterator<Item = GroupId> + use<> {
        (0..self.shape.groups + u32::from(self.shape.whole)).map(GroupId)
    }

    /// Returns the Raft group that stores a key. `number` is the key's index among the keys that
    /// all simulated clients share.
    pub(crate) fn group_of(&self, number: usize) -> GroupId {
        let number = u32::try_from(number).expect("few keys");
        GroupId(number % self.shape.groups)
    }

    pub fn name(&self, node: NodeIndex) -> &NodeName {
        &self.names[node]
    }

    /// The node, if it is up.
    pub fn running(&self, node: NodeIndex) -> Option<Incarnation> {
        self.members.lock()[node].running.clone()
    }

    /// Returns all nodes that are up.
    pub fn all_running(&self) -> Vec<(NodeIndex, Incarnation)> {
        let members = self.members.lock();
        let running = |(index, member): (usize, &Member)| Some((index, member.running.clone()?));
        members.iter().enumerate().filter_map(running).collect()
    }

    /// The node that claims to lead `group` with the highest term.
    pub fn leader(&self, group: GroupId) -> Option<NodeIndex> {
        let leads = |(node, running): (NodeIndex, Incarnation)| {
            let replica = running.find_replica(group)?;
            replica.is_leader().then(|| (replica.status().term, node))
        };
        Some(self.all_running().into_iter().filter_map(leads).max()?.1)
    }

    pub fn clock(&self, node: NodeIndex) -> Arc<SimClock> {
        Arc::clone(&self.members.lock()[node].clock)
    }

    pub fn counts_downtime(&self) -> bool {
        *self.downtime.lock() == Downtime::Counted
    }

    /// Makes the nodes that start from now on ignore their downtime.
    pub fn ignore_downtime(&self) {
        *self.downtime.lock() = Downtime::Ignored;
    }

    pub fn fs(&self, node: NodeIndex) -> SimFileSystem {
        self.members.lock()[node].fs.clone()
    }

    /// Returns a file system that reads the contents of the node's files, even if they are encrypted.
    pub fn decrypted_fs(&self, node: NodeIndex) -> Arc<dyn FileSystem> {
        self.mount(&self.fs(node), 0).0
    }

    fn mount(&self, disk: &SimFileSystem, start: u64) -> (Arc<dyn FileSystem>, Option<Converter>) {
        let Some(audit) = self.encryption.get() else { return (Arc::new(disk.clone()), None) };
        let converter = key_rotation::mount(disk, start, audit);
        (Arc::clone(converter.fs()) as _, Some(converter))
    }

    /// Shrinks the node's disk to less than its reserve, or makes it unlimited again.
    pub fn set_disk_full(&self, node: NodeIndex, is_full: bool) {
        self.fs(node).set_capacity(if is_full { self.disk_free_min() - 1 } else { u64::MAX });
    }

    fn memory_bytes(&self, node: NodeIndex) -> u64 {
        self.small_node.lock().filter(|(small, _)| *small == node).map_or(u64::MAX, |it| it.1)
    }

    fn disk_free_min(&self) -> u64 {
        self.disk_free_min.load(Ordering::SeqCst)
    }

    /// Resizes the disks of all nodes, so that each has `bytes` free above its reserve.
    pub fn set_spare_space(&self, bytes: u64) {
        for fs in self.present().into_iter().map(|node| self.fs(node)) {
            fs.set_capacity(fs.used() + self.disk_free_min() + bytes);
        }
    }

    /// Sets the maximum sync latency of the node's disk.
    pub fn set_sync_ms_max(&self, node: NodeIndex, most: u64) {
        self.members.lock()[node].disk_speed.sync_ms_max.store(most, Ordering::SeqCst);
    }

    /// Adds a fixed delay to every sync of the node's disk.
    pub fn set_sync_delay_ms(&self, node: NodeIndex, delay_ms: u64) {
        self.members.lock()[node].disk_speed.delay_ms.store(delay_ms, Ordering::SeqCst);
    }

    /// Starts a node from its disk.
    pub async fn start(&self, index: NodeIndex) -> Result<()> {
        let (fs, clock, disk_speed, number, seed) = {
            let mut members = self.members.lock();
            let member = &mut members[index];
            assert!(member.running.is_none(), "node {index} is up already");
            member.incarnations += 1;
            let seed: u64 = self.random.lock().random();
            (
                member.fs.clone(),
                Arc::clone(&member.clock),
                Arc::clone(&member.disk_speed),
                member.incarnations,
                seed,
            )
        };
        let (shared, converter) = self.mount(&fs, number);
        let options = LogOptions {
            segment_bytes: self.shape.segment_bytes,
            buffer_bytes_max: 16 << 10,
            cache_bytes: self.shape.cache_bytes,
            background: Background::Caller,
            salt_seed: seed,
        };
        for directory in ["/node/inbox", "/node/outbox"] {
            remove_directories(&fs, &PathBuf::from(directory)).map_err(super::io_error)?;
        }
        let log = LogStore::open(shared.clone(), "/node/log".into(), options);
        let log = Arc::new(log.map_err(super::io_error)?);
        let options = self.engine_options(seed);
        let environment = Arc::new(LsmEnvironment::open(shared.clone(), "/node/data", options)?);
        let disk = tokio::spawn(work_disk(
            Arc::clone(&log),
            Arc::clone(&environment),
            disk_speed,
            StdRng::seed_from_u64(seed),
        ));
        let transport = SimTransport::new(&self.network, index, shared.clone(), clock.clone());
        let settings = self.raft_settings(index, shared.clone(), transport.clone(), clock);
        let (crashed, process) = (CancellationToken::new(), Process::default());
        let downtime = *self.downtime.lock();
        let directory = Arc::clone(&self.members.lock()[index].directory);

        // As in the server, requests wait in the initial shard's route until the node has a state.
        // Without that route, a restarted node would ignore the key groups until then.
        let has_initial_route = self.shape.whole || self.shape.key_groups.is_some();
        let groups = (0..self.shape.groups + u32::from(has_initial_route)).map(GroupId);
        let node = Node::start_with(
            downtime,
            self.shape.etcd,
            NodeOptions {
                routes: groups.map(ShardRoute::new).collect(),
                origin: self.origin(index),
                is_alone: self.present().len() == 1,
                awaits_migration: directory.awaits_migration(),
                log: Arc::clone(&log),
                environment: environment as Arc<dyn Environment>,
                settings,
                limits: self.shape.limits,
                directory: "/node".into(),
                inbox: "/node/inbox".into(),
                access: Arc::default(),
                stopping: crashed.clone(),
            },
        );
        let node = process.run(node).await?;
        if !self.members.lock()[index].has_lease_reads {
            node.elections.disable_lease_reads();
        }
        if let Some(started) = self.started.get() {
            process.enter(|| started(index, &node));
        }
        process.enter(|| node.start_tasks());
        if directory.awaits_migration() {
            let migration = directory.follow_migration(Arc::clone(&node));
            process.enter(|| spawn(crashed.clone().run_until_cancelled_owned(migration)));
        }
        let inbound = Arc::new(Inbound(Arc::clone(&node)));
        self.network.connect(index, inbound, shared, process.clone(), number);
        key_rotation::start(converter, &fs);
        let (ended, log_of_ended) = (crashed.clone(), Arc::clone(&log));
        tokio::spawn(async move {
            ended.cancelled().await;
            sleep(Duration::from_secs(1)).await;
            disk.abort();
            // Fail the operations that still wait for the crashed disk.
            log_of_ended.drive();
        });
        let running = Incarnation { node, log, number, crashed, fs, process, transport };
        self.members.lock()[index].running = Some(running);
        Ok(())
    }

    fn raft_settings(
        &self,
        index: NodeIndex,
        fs: Arc<dyn FileSystem>,
        transport: Arc<SimTransport>,
        clock: Arc<SimClock>,
    ) -> raft::Settings {
        raft::Settings {
            cluster: self.shape.cluster_id,
            cluster_version: Arc::default(),
            node: self.names[index].clone(),
            election_timeout: self.shape.election_timeout,
            heartbeat_interval: self.shape.heartbeat_interval,
            log_keep: self.shape.log_keep,
            log_sent_bytes: LOG_SENT_BYTES,
            stale_max: Some(STALE_MAX),
            follower_reads: self.shape.follower_reads,
            budget: Budget::new(64 << 20).on_node_with(self.memory_bytes(index)),
            room: Arc::new(DiskSpace::new(Arc::clone(&fs), "/node".into(), self.disk_free_min())),
            safety: Level::Sync,
            committers: Arc::new(Committers::new(CommitterRuntime::Tasks)),
            transport,
            metrics: Arc::default(),
            clock,
            outbox: "/node/outbox".into(),
            fs,
        }
    }

    fn engine_options(&self, seed: u64) -> LsmOptions {
        let mut options = LsmOptions { log: false, threads: 0, ..LsmOptions::tiny(seed) };
        // Disable gradual write throttling, because it uses real time, which is not deterministic.
        // When flushes or compactions lag, writes either stall or run at full speed.
        options.pacer.l0_hard = options.pacer.l0_stop;
        options.pacer.l0_soft = options.pacer.l0_stop - 1;
        options.pacer.sealed_stop = 2;
        options.disk_reserve_bytes = options.disk_reserve_bytes.min(self.disk_free_min() / 4);
        if self.shape.large_memtables {
            options.memtable_bytes = 1 << 20;
            options.memtables_bytes_max = 8 << 20;
        }
        options
    }

    /// Returns how the node becomes a member of the cluster.
    fn origin(&self, index: NodeIndex) -> Origin {
        if let Standing::Joined(meta) = self.members.lock()[index].standing {
            return Origin::Newcomer { meta };
        }
        let founders = &self.names[..self.shape.founders];
        let meta = ClusterState::first_meta_replica(founders, &self.names[index]);
        Origin::Founder {
            meta: meta.expect("it is a founder"),
            voters: ClusterState::first_meta_voters(founders),
            state: Box::new(first_state(&self.shape, founders)),
            users: None,
        }
    }

    /// Cuts the node's power. If `killed`, only its process is killed, so unsynced writes survive,
    /// and the kernel closes its connections.
    pub fn crash(&self, index: NodeIndex, killed: bool) {
        let seed = self.random.lock().random();
        let mut members = self.members.lock();
        let member = &mut members[index];
        let Some(running) = member.running.take() else { return };
        self.network.disconnect(index);
        running.transport.kill();
        if killed {
            self.network.close_connections(index);
        }
        let next = if killed { member.fs.restart_killed() } else { member.fs.restart(seed) };
        // Crash the old file system, so that the crashed node's leftover tasks cannot write to the
        // disk after the node restarts.
        member.fs.crash_now();
        member.fs = next;
        running.crashed.cancel();
        running.process.resume();
        let ending = tokio::spawn(async move { running.node.stop().await });
        self.endings.lock().push(ending);
    }

    /// Cuts the power of a node that is not running.
    pub fn lose_power(&self, index: NodeIndex) {
        let seed = self.random.lock().random();
        let member = &mut self.members.lock()[index];
        let next = member.fs.restart(seed);
        member.fs.crash_now();
        member.fs = next;
    }

    /// Stops all nodes, and waits until they have shut down.
    pub async fn end(&self) {
        for node in 0..self.shape.nodes() {
            self.crash(node, true);
        }
        let endings = std::mem::take(&mut *self.endings.lock());
        for ending in endings {
            ending.await.expect("stopping does not panic");
        }
    }
}

/// Returns the nodes' names. The initial members are sorted by leader preference for the first
/// group, so that scenarios start with node 0 as its leader.
fn names(shape: &Shape) -> Vec<NodeName> {
    let mut names: Vec<_> =
        (1..=shape.nodes()).map(|number| NodeName(format!("n{number}"))).collect();
    let founders = &mut names[..shape.founders];
    let state = first_state(shape, founders);
    let order = state.placement.nodes(ShardId(0));
    founders.sort_by_key(|name| order.iter().position(|it| it == name).unwrap_or(order.len()));
    names
}

/// The initial cluster state.
fn first_state(shape: &Shape, founders: &[NodeName]) -> ClusterState {
    let Shape { groups, replication_factor, .. } = *shape;
    let settings = Settings { replication_factor, replace_after_seconds: 0, ..Settings::default() };
    let program = Some(Release::this(shape.version_max));
    let founder = |name| JoiningNode {
        program: program.clone(),
        zone: shape.zone_of(name),
        ..newcomer(name)
    };
    let founders = founders.iter().map(founder).collect();
    if shape.etcd {
        assert!(shape.whole, "a cluster in etcd mode has one unsplit shard");
        return ClusterState::found_etcd(founders, groups, settings);
    }
    if shape.whole {
        return ClusterState::found_whole(founders, groups, settings);
    }
    let layout = ShardLayout { shards: groups, key_groups: shape.key_groups };
    ClusterState::found_split(founders, groups, layout, settings)
}

/// Removes a directory whose subdirectories contain only files.
fn remove_directories(fs: &SimFileSystem, directory: &std::path::Path) -> std::io::Result<()> {
    if fs.exists(directory)? {
        for name in fs.list(directory)? {
            remove_files(fs, &directory.join(name))?;
        }
    }
    Ok(())
}

/// Performs the background work of the log and the engines, with random delays, in place of their
/// threads.
async fn work_disk(
    log: Arc<LogStore>,
    environment: Arc<LsmEnvironment>,
    speed: Arc<DiskSpeed>,
    mut random: StdRng,
) {
    loop {
        let started = Instant::now();
        while started.elapsed() < Duration::from_millis(speed.delay_ms.load(Ordering::SeqCst)) {
            sleep(Duration::from_millis(10)).await;
        }

        let most = speed.sync_ms_max.load(Ordering::SeqCst);
        sleep(Duration::from_millis(random.random_range(1..=most.max(1)))).await;
        log.drive();
        match random.random_range(0..16) {
            // Ignore errors, because a full or failed disk also fails the next append.
            0 => drop(log.maintain()),
            1..4 => _ = environment.drive(),
            _ => {}
        }
    }
}
