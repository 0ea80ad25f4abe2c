//! Test fixture for higher layers: a standalone replica on an in-memory file system. A test can
//! block syncs or make them fail.

#![cfg_attr(not(test), allow(dead_code, reason = "higher crates use only part of the fixture"))]

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use kvstore_core::cluster::{Incarnation, JoiningNode, Release, Weight};
use kvstore_net::peers::Progress;
use kvstore_net::peers::transport::{Failure, Lane, Transport};
use kvstore_storage::engine::Environment;
use kvstore_storage::util::fs::{DirLock, File, FileSystem, MemoryFileSystem, Space};
use kvstore_storage::util::time::Clock;
use kvstore_storage::wal::Level;
use parking_lot::{Condvar, Mutex};
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::{Node, ShardRoute};
use crate::raft::log::{LogOptions, LogStore};
use crate::raft::replica::StartMode;
use crate::raft::state::ReplicaState;
use crate::raft::types::{GroupId, NodeName};
use crate::raft::{Budget, CommitterRuntime, Committers, DiskSpace, Replica, Settings};

/// How long a test waits for an expected event.
pub const DEADLINE: Duration = Duration::from_secs(20);

/// Maximum bytes of in-flight commands.
pub(crate) const BUDGET_BYTES: usize = 64 << 20;

/// Minimum free disk space, in bytes.
const FREE_MIN: u64 = 1 << 20;

/// The Tokio runtime that the replicas of all tests share.
static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.worker_threads(1).enable_all().build().expect("a runtime starts")
});

/// A running replica that is the only member of its group.
pub struct TestReplica {
    pub route: Arc<ShardRoute>,
    replica: Arc<Replica>,
    log: Option<LogStore>,
}

impl TestReplica {
    /// Opens the replica of group `id` on an engine of `environment` and the log in `files`.
    pub fn open(
        id: u32,
        environment: Arc<dyn Environment>,
        files: &Files,
        clock: Arc<dyn Clock>,
        safety: Level,
    ) -> Self {
        crate::test_mode::enable();
        let files = files.clone();
        let how = (Duration::from_secs(1), StartMode::StandaloneAsFounder);
        let open =
            move || RUNTIME.block_on(Self::start(id, environment, files, clock, safety, how));
        // Use a new thread, because the caller may be in a Tokio runtime, and runtimes cannot nest.
        std::thread::spawn(open).join().expect("the group starts")
    }

    /// Opens a replica of group 0 whose only peer never responds. It cannot commit writes, and
    /// linearizable reads block.
    pub fn open_without_leader(environment: Arc<dyn Environment>, clock: Arc<dyn Clock>) -> Self {
        crate::test_mode::enable();
        let files = Files::default();
        let open = move || {
            RUNTIME.block_on(async {
                let times = (Duration::from_mins(5), StartMode::WithOthers);
                let replica = Self::start(0, environment, files, clock, Level::Sync, times).await;
                let members = [(1, NodeName::from("n1")), (2, NodeName::from("n2"))];
                replica.replica.found(members.into()).await.expect("the group is new");
                while !replica.replica.may_read(true) {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
                replica
            })
        };
        std::thread::spawn(open).join().expect("the group starts")
    }

    async fn start(
        id: u32,
        environment: Arc<dyn Environment>,
        files: Files,
        clock: Arc<dyn Clock>,
        safety: Level,
        (election_timeout, mode): (Duration, StartMode),
    ) -> Self {
        let (id, directory) = (GroupId(id), PathBuf::from("/node"));
        let fs: Arc<dyn FileSystem> = Arc::new(files);
        fs.create_dir_all(&directory).expect("in-memory directory is created");
        let options = LogOptions { segment_bytes: 1 << 20, ..LogOptions::new(1) };
        let log = LogStore::open(Arc::clone(&fs), directory.join("log"), options);
        let log = log.expect("the log opens");
        let settings = Settings {
            cluster: Uuid::nil(),
            cluster_version: Arc::new(kvstore_core::cluster::Release::this(None).newest.into()),
            node: NodeName::from("n1"),
            election_timeout,
            heartbeat_interval: Duration::from_millis(150),
            log_keep: 0,
            log_sent_bytes: 0,
            stale_max: None,
            follower_reads: true,
            budget: Budget::new(BUDGET_BYTES),
            room: Arc::new(DiskSpace::new(Arc::clone(&fs), directory.clone(), FREE_MIN)),
            safety,
            committers: Arc::new(Committers::new(CommitterRuntime::Threads)),
            transport: Arc::new(Nobody),
            metrics: Arc::default(),
            clock,
            outbox: directory,
            fs,
        };
        let route = ShardRoute::new(id);
        route.activate(&settings, Arc::default());
        let group_log = log.group(id);
        let state = ReplicaState::open(environment, id, Arc::new(group_log.clone()));
        let state = state.expect("the engine opens");
        let replica = Replica::start(id, 1, group_log, state, settings, mode).await;
        let replica = replica.expect("log and state are consistent");
        route.set_local_replica(Some(Arc::clone(&replica)));
        Self { route, replica, log: Some(log) }
    }
}

/// Stops the replica, so that a new replica can reopen its log and state.
impl Drop for TestReplica {
    fn drop(&mut self) {
        let (route, replica) = (Arc::clone(&self.route), Arc::clone(&self.replica));
        let log = self.log.take();
        let stop = move || {
            RUNTIME.block_on(async {
                route.close().await;
                replica.stop().await;
                route.set_local_replica(None);
            });
            drop((replica, route));
            // Closing fails after an injected disk failure, so ignore the result.
            let _ = log.map(LogStore::close);
        };
        // Ignore a panic in the shutdown thread, because propagating it would hide the test's own
        // panic.
        let _ = std::thread::spawn(stop).join();
    }
}

/// A stub transport that reaches no other node.
struct Nobody;

impl Transport for Nobody {
    fn reaches(&self, _: &NodeName) -> bool {
        false
    }

    fn call(
        &self,
        _: &NodeName,
        _: Lane,
        _: Bytes,
        _: Duration,
    ) -> BoxFuture<'static, Result<Bytes, Failure>> {
        Box::pin(ready(Err(Failure::Unreachable("there is no other node".to_owned()))))
    }

    fn send_files(
        &self,
        node: &NodeName,
        header: Bytes,
        _: PathBuf,
        _: Arc<Progress>,
    ) -> BoxFuture<'static, Result<Bytes, Failure>> {
        self.call(node, Lane::Control, header, Duration::ZERO)
    }
}

/// An in-memory file system in which a test controls the syncs on the commit path. Clones share the
/// files.
#[derive(Debug, Clone, Default)]
pub struct Files {
    files: Arc<MemoryFileSystem>,
    disk: Arc<Disk>,
}

/// The faults that a test has injected.
#[derive(Debug, Default)]
struct Disk {
    state: Mutex<DiskState>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct DiskState {
    held: bool,
    /// The number of syncs that may complete although syncs are blocked.
    permits: usize,
    waiting: usize,
    syncs: usize,
    fails: bool,
    full: bool,
}

impl Files {
    /// Blocks all further syncs.
    pub fn hold(&self) {
        self.disk.state.lock().held = true;
    }

    /// Unblocks syncs.
    pub fn release(&self) {
        self.disk.state.lock().held = false;
        self.disk.changed.notify_all();
    }

    /// Lets one blocked sync complete.
    pub(crate) fn release_one(&self) {
        self.disk.state.lock().permits += 1;
        self.disk.changed.notify_all();
    }

    /// Waits until a sync is blocked.
    pub fn wait_for_sync(&self) {
        let mut state = self.disk.state.lock();
        let deadline = Instant::now() + DEADLINE;
        while state.waiting == 0 {
            let late = self.disk.changed.wait_until(&mut state, deadline).timed_out();
            assert!(!late, "no sync began in {DEADLINE:?}");
        }
    }

    /// Makes syncs of written data fail from now on, as on a broken disk.
    pub fn break_disk(&self) {
        self.disk.state.lock().fails = true;
    }

    /// Simulates a full disk, or restores the free space.
    pub fn fill(&self, full: bool) {
        self.disk.state.lock().full = full;
    }

    /// The number of syncs that succeeded.
    pub(crate) fn syncs(&self) -> usize {
        self.disk.state.lock().syncs
    }

    fn gated(&self, file: Arc<dyn File>) -> Arc<dyn File> {
        Arc::new(GatedFile { file, disk: Arc::clone(&self.disk) })
    }
}

#[derive(Debug)]
struct GatedFile {
    file: Arc<dyn File>,
    disk: Arc<Disk>,
}

impl File for GatedFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> std::io::Result<usize> {
        self.file.read_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> std::io::Result<()> {
        self.file.write_at(bytes, offset)
    }

    fn sync_data(&self) -> std::io::Result<()> {
        // Ignore the syncs with which the log creates its files. An entry is synced either by a
        // group commit thread or, while the previous entry is applied, by the log's own thread.
        let syncs_entries = |name: &str| name.starts_with("commit-") || name == "wal-callbacks";
        if !std::thread::current().name().is_some_and(syncs_entries) {
            return Ok(());
        }
        let mut state = self.disk.state.lock();
        state.waiting += 1;
        self.disk.changed.notify_all();
        while state.held && state.permits == 0 {
            self.disk.changed.wait(&mut state);
        }
        state.permits = state.permits.saturating_sub(1);
        state.waiting -= 1;
        if state.fails {
            return Err(std::io::Error::other("broken"));
        }
        state.syncs += 1;
        Ok(())
    }

    fn allocate(&self, len: u64) -> std::io::Result<()> {
        self.file.allocate(len)
    }

    fn truncate(&self, len: u64) -> std::io::Result<()> {
        self.file.truncate(len)
    }

    fn size(&self) -> std::io::Result<u64> {
        self.file.size()
    }
}

impl FileSystem for Files {
    fn create(&self, path: &Path) -> std::io::Result<Arc<dyn File>> {
        self.files.create(path).map(|file| self.gated(file))
    }

    fn open(&self, path: &Path) -> std::io::Result<Arc<dyn File>> {
        self.files.open(path)
    }

    fn open_write(&self, path: &Path) -> std::io::Result<Arc<dyn File>> {
        self.files.open_write(path).map(|file| self.gated(file))
    }

    fn remove(&self, path: &Path) -> std::io::Result<()> {
        self.files.remove(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> std::io::Result<()> {
        self.files.rename(from, to)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> std::io::Result<()> {
        self.files.hard_link(from, to)
    }

    fn list(&self, dir: &Path) -> std::io::Result<Vec<String>> {
        self.files.list(dir)
    }

    fn exists(&self, path: &Path) -> std::io::Result<bool> {
        self.files.exists(path)
    }

    fn create_dir_all(&self, dir: &Path) -> std::io::Result<()> {
        self.files.create_dir_all(dir)
    }

    fn remove_dir(&self, dir: &Path) -> std::io::Result<()> {
        self.files.remove_dir(dir)
    }

    fn sync_dir(&self, dir: &Path) -> std::io::Result<()> {
        self.files.sync_dir(dir)
    }

    fn space(&self, dir: &Path) -> std::io::Result<Space> {
        let full = self.disk.state.lock().full;
        let space = self.files.space(dir)?;
        Ok(if full { Space { available: 0, ..space } } else { space })
    }

    fn lock(&self, dir: &Path) -> std::io::Result<DirLock> {
        self.files.lock(dir)
    }

    fn lock_to_read(&self, dir: &Path) -> std::io::Result<Option<DirLock>> {
        self.files.lock_to_read(dir)
    }
}

/// Returns the default join request of the node `name`.
pub fn newcomer(name: &NodeName) -> JoiningNode {
    JoiningNode {
        name: name.clone(),
        incarnation: Incarnation(Uuid::from_u128(7)),
        address: name.0.clone(),
        weight: Weight::USUAL,
        zone: None,
        program: Some(Release::this(None)),
        lost_meta: None,
        returns: false,
    }
}

/// The private parts of a node that simulations inspect.
impl Node {
    pub fn environment(&self) -> &Arc<dyn Environment> {
        &self.environment
    }

    pub fn stopping(&self) -> &CancellationToken {
        &self.stopping
    }

    pub fn log_store(&self) -> &LogStore {
        &self.log
    }

    /// Returns the groups in the replica table, in order.
    pub fn recorded_groups(&self) -> Vec<GroupId> {
        self.table.lock().held().into_keys().collect()
    }

    /// Returns all routes, including those of retired shards.
    pub fn allocated_routes(&self) -> Vec<Weak<ShardRoute>> {
        self.routes.all().into_iter().map(Arc::downgrade).collect()
    }
}

/// Pauses or resumes the application of entries, so that a test can build up a backlog.
pub fn set_apply_paused(replica: &Replica, is_paused: bool) {
    replica.state().is_apply_paused.store(is_paused, Ordering::Relaxed);
}
