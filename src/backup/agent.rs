//! The node side of a cluster backup: creates shard checkpoints and serves their files.
//!
//! Each backup run stores a shard's checkpoint in `RUN-SHARD` under a local directory. The
//! checkpoint shares the node's SSTables through hard links. It is removed when the run ends, or
//! after [`IDLE_MAX`] without reads, because the client may have died.
//!
//! The node that the client contacts forwards each request to the node that has the shard. It keeps
//! no state about the run, so the client can fail over to another node.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use kvstore_core::cluster::NodeName;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::ShardId;
use kvstore_db::node::{Admission, Node, PAUSE_MAX, pause_writes};
use kvstore_db::raft::Replica;
use kvstore_db::raft::blocking::{blocking, wait_while};
use kvstore_db::raft::files::remove_files;
use kvstore_db::raft::types::{GroupId, ReplicaId};
use kvstore_db::state_machine::copied_leases::has_leases;
use kvstore_db::state_machine::etcd::replay::staged_revisions;
use kvstore_db::state_machine::leases::rows::lease_count;
use kvstore_db::state_machine::record::{DOCUMENT, DOCUMENTS_END};
use kvstore_db::tasks::spawn;
use kvstore_net::peers::RequestHandler;
use kvstore_storage::engine::{self, Direction, KeyRange, check_table, checkpoint_files};
use kvstore_storage::util::fs::FileSystem;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use super::catalog::SharedCatalog;
use super::job::JobProgress;
use super::key_count::count_keys;
use super::load_etcd::{DocumentCensus, ScannedMigration};
use super::node_target::TargetSettings;
use super::points::ArchiverState;
use super::rpc::{self, BackupRequest, decode_answer, encode_answer, from_json, to_json};
use super::target::is_name;
use super::target_check::PROBE_TIMEOUT;
use super::throttle::Throttle;

/// Bytes of a file that are read at a time.
pub const PART_BYTES: usize = 1 << 20;

/// Idle time after which a run's checkpoints are removed.
pub(super) const IDLE_MAX: Duration = Duration::from_mins(10);

/// How long a backup waits for writes on shard 0 to be paused. The shard's leader may delay the
/// pause, because it limits the fraction of time for which writes are paused. This timeout is
/// longer than the longest such delay.
const GATE_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout for a node to create a checkpoint, which takes a flush and some hard links.
const TAKE_MAX: Duration = Duration::from_mins(2);

/// Timeout for requests that are sent to all members, so that a frozen node delays a backup only
/// briefly.
const BROADCAST_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of concurrent backup runs. The number is limited because each run pins SSTables
/// that compaction would otherwise delete. Starting another run evicts the least recently used run.
const RUNS_MAX: usize = 8;

/// A node's backup and restore service. Clones share the same state.
#[derive(Clone)]
pub struct Agent(Arc<Inner>);

struct Inner {
    node: Arc<OnceLock<Arc<Node>>>,
    fs: Arc<dyn FileSystem>,
    directory: PathBuf,
    runs: Mutex<BTreeMap<Uuid, Run>>,
    throttle: Throttle,
    /// The id of the last restore for which this node received a `LoadRequestIds` call.
    request_ids_run: AtomicU64,
    /// Held while a restore begins.
    restore_start: tokio::sync::Mutex<()>,
    /// The target of scheduled backups, once the scheduler has started.
    target: OnceLock<TargetSettings>,
    catalog: SharedCatalog,
    progress: JobProgress,
    archiver: ArchiverState,
    /// The size limit of the history in etcd mode, which also applies during a migration.
    etcd_history_bytes: AtomicU64,
    scanned_migration: Mutex<Option<ScannedMigration>>,
}

struct Run {
    used: Instant,
    /// The replica from which each shard's checkpoint was taken.
    replicas: BTreeMap<u32, ReplicaId>,
}

/// The result of verifying a checkpoint file on its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileVerdict {
    /// True if the node's copy of the file is corrupt.
    pub corrupt: bool,
    /// True if the shard has other replicas.
    pub replicated: bool,
}

/// Describes the checkpoint of one shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardCheckpoint {
    /// The shard id.
    pub shard: u32,
    /// The node that holds the checkpoint.
    pub node: String,
    /// The number of keys, which is an estimate for a large shard.
    pub keys: u64,
    /// An upper bound on the key versions in the checkpoint.
    pub last_version: u64,
    /// The shard's clock, in milliseconds since the Unix epoch. Used to compute remaining TTLs.
    pub now_ms: u64,
    /// The files of the checkpoint.
    pub files: Vec<CheckpointFileInfo>,
}

/// A file of a checkpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointFileInfo {
    /// The file name.
    pub name: String,
    /// The size in bytes.
    pub bytes: u64,
    /// The unique id of an SSTable, which is immutable. `None` for other files.
    pub uid: Option<u64>,
}

/// The state of a shard that a restore may load rows into.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RestoreState {
    /// The id of the last attempt to load rows into the shard, or 0 if there was no attempt.
    pub(super) attempt: u64,
    /// The number of parts (batches of restored rows) received, if the shard is waiting for more.
    pub(super) parts: Option<u64>,
    /// True if the shard has no documents and no leases.
    pub(super) is_empty: bool,
    /// True if the shard has leases or may have leased keys. Release 0.2.0 omits this field.
    #[serde(default)]
    pub(super) has_leases: bool,
    /// The shard's revision, which has a meaning only in etcd mode.
    #[serde(default)]
    pub(super) revision: u64,
    /// The first and the last revision of the history that an unfinished migration has replayed.
    #[serde(default)]
    pub(super) staged: Option<(u64, u64)>,
}

/// A chunk of a file, with a CRC-32C computed by the node that read it from disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FilePart {
    /// The CRC-32C of `data`.
    pub crc32c: u32,
    /// The bytes of the chunk: at most [`PART_BYTES`], and none at the end of the file.
    pub data: Bytes,
}

impl Agent {
    /// Creates an agent that keeps checkpoints in `directory`, which must be empty when the node
    /// starts, and serves them at up to `rate` bytes per second.
    pub fn new(
        node: Arc<OnceLock<Arc<Node>>>,
        fs: Arc<dyn FileSystem>,
        directory: PathBuf,
        rate: u64,
    ) -> Self {
        let throttle = Throttle::new(rate);
        let (runs, request_ids_run) = (Mutex::default(), AtomicU64::new(0));
        let target = OnceLock::new();
        Self(Arc::new(Inner {
            node,
            fs,
            directory,
            runs,
            throttle,
            request_ids_run,
            restore_start: tokio::sync::Mutex::default(),
            target,
            catalog: Arc::default(),
            progress: JobProgress::default(),
            scanned_migration: Mutex::default(),
            archiver: ArchiverState::default(),
            etcd_history_bytes: AtomicU64::new(u64::MAX),
        }))
    }

    pub(super) fn target(&self) -> &OnceLock<TargetSettings> {
        &self.0.target
    }

    pub(super) fn target_settings(&self) -> Result<TargetSettings> {
        let settings = self.0.target.get().cloned();
        let settings =
            settings.ok_or_else(|| Error::new(Reason::NotServing, "the node is starting"))?;

        let reserve = self.node().ok().map(|node| node.settings().room.reserve_guard());
        Ok(TargetSettings { reserve, ..settings })
    }

    pub(super) fn catalog(&self) -> SharedCatalog {
        Arc::clone(&self.0.catalog)
    }

    pub(super) fn progress(&self) -> &JobProgress {
        &self.0.progress
    }

    pub(super) fn archiver(&self) -> &ArchiverState {
        &self.0.archiver
    }

    pub(super) fn throttle(&self) -> &Throttle {
        &self.0.throttle
    }

    pub(super) fn request_ids_run(&self) -> &AtomicU64 {
        &self.0.request_ids_run
    }

    pub(super) fn restore_start(&self) -> &tokio::sync::Mutex<()> {
        &self.0.restore_start
    }

    pub(super) fn node(&self) -> Result<&Arc<Node>> {
        self.0.node.get().ok_or_else(|| {
            Error::new(
                Reason::NotServing,
                "this node has not joined its cluster yet; try another node",
            )
        })
    }

    /// Sends a request to `node`, which may be this node.
    pub(super) async fn ask(&self, node: &NodeName, question: BackupRequest) -> Result<Bytes> {
        let route = self.node()?.meta().route();
        // A node that is degraded already was chosen as the last resort.
        if !matches!(question, BackupRequest::Take { .. }) || route.avoids(node) {
            return self.send(node, question).await;
        }

        // A checkpoint has a long timeout, all of which a hung disk would use up.
        tokio::select! {
            biased;
            response = self.send(node, question) => response,
            () = route.until_avoided(node) => {
                Err(Error::new(Reason::NotServing, format!("{node} has become degraded")))
            }
        }
    }

    async fn send(&self, node: &NodeName, question: BackupRequest) -> Result<Bytes> {
        let here = self.node()?;
        if node == here.name() {
            return self.answer_here(question).await;
        }
        let limit = match &question {
            BackupRequest::Hold { shards, .. } => admission(shards).1,
            BackupRequest::Replicas | BackupRequest::Progress | BackupRequest::End { .. } => {
                BROADCAST_TIMEOUT
            }
            BackupRequest::Probe { .. } => PROBE_TIMEOUT + BROADCAST_TIMEOUT,
            _ => TAKE_MAX,
        };
        let asked = here.meta().route().ask(node, question.encode(), limit)?;
        let answer = asked.await.map_err(|failure| {
            Error::new(Reason::NoLeader, format!("{node} does not answer: {failure}"))
        })?;
        decode_answer(&node.0, &answer)
    }

    /// Reads a chunk of a checkpoint file from `node`.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION if the run has ended. Also fails if the node is unreachable.
    pub async fn read(
        &self,
        node: &NodeName,
        run: Uuid,
        shard: u32,
        file: String,
        offset: u64,
    ) -> Result<FilePart> {
        let answer = self.ask(node, BackupRequest::Read { run, shard, file, offset }).await?;
        let (crc32c, _) = answer.split_first_chunk::<4>().ok_or_else(|| {
            Error::new(
                Reason::Internal,
                format!("node {node} sent a backup file chunk without a checksum"),
            )
        })?;
        Ok(FilePart { crc32c: u32::from_le_bytes(*crc32c), data: answer.slice(4..) })
    }

    /// Removes the checkpoints of a backup run on `nodes`. An unreachable node removes its own
    /// checkpoints when the run expires.
    pub async fn end(&self, run: Uuid, nodes: impl IntoIterator<Item = NodeName>) {
        let end = async |node: NodeName| {
            if let Err(error) = self.ask(&node, BackupRequest::End { run }).await {
                tracing::info!(%node, %error, "cannot notify a node that the backup has ended; the node's checkpoints will be removed when they expire");
            }
        };
        // Deduplicate, because callers list a node once for each of its shards.
        let nodes: BTreeSet<_> = nodes.into_iter().collect();
        futures::future::join_all(nodes.into_iter().map(end)).await;
    }

    /// Handles a request on the node's own runtime, because the work may block on the disk and must
    /// continue if the caller is cancelled.
    async fn answer_here(&self, question: BackupRequest) -> Result<Bytes> {
        let agent = self.clone();
        let answer = self.node()?.spawn(async move { agent.answer(question).await });
        answer.await.unwrap_or_else(|_| {
            Err(Error::new(Reason::NotServing, "the node is stopping; try another node"))
        })
    }

    fn answer(&self, question: BackupRequest) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(async move {
            match question {
                BackupRequest::Hold { run, shards } => {
                    self.hold(run, shards).await.map(|()| Bytes::new())
                }
                BackupRequest::Take { run, shard, held } => {
                    self.take(run, shard, held).await.map(|taken| to_json(&taken))
                }
                BackupRequest::Read { run, shard, file, offset } => {
                    let part = self.read_here(run, shard, &file, offset)?;
                    self.0.throttle.pass(part.len()).await;
                    Ok(part)
                }
                BackupRequest::End { run } => {
                    self.remove(run);
                    Ok(Bytes::new())
                }
                BackupRequest::Replicas => self.report_replicas().map(|reports| to_json(&reports)),
                BackupRequest::Verify { run, shard, file } => {
                    self.verify_here(run, shard, &file).map(|verdict| to_json(&verdict))
                }
                BackupRequest::Probe { id, step } => {
                    self.probe(id, step).await.map(|()| Bytes::new())
                }
                BackupRequest::Progress => Ok(to_json(&self.0.progress.get())),
                BackupRequest::Point => self.write_point_now().await.map(|done| to_json(&done)),
                BackupRequest::Look { shard } => {
                    self.restore_state(shard).await.map(|looked| to_json(&looked))
                }
                BackupRequest::Census { shard } => {
                    let replica = self.replica(shard)?;
                    replica.confirm().await?;
                    let engine = replica.state().engine();
                    blocking(|| DocumentCensus::take(&*engine)).map(|census| to_json(&census))
                }
            }
        })
    }

    pub(super) fn scanned_migration(&self) -> &Mutex<Option<ScannedMigration>> {
        &self.0.scanned_migration
    }

    async fn hold(&self, run: Uuid, shards: Vec<u32>) -> Result<()> {
        let routes = shards.iter().map(|shard| self.route(*shard).cloned());
        let (admission, timeout) = admission(&shards);
        let routes = routes.collect::<Result<Vec<_>>>()?;
        pause_writes(&routes, run, admission, Instant::now() + timeout).await
    }

    /// Registers a backup run or resets its idle timer, and schedules the run's removal after the
    /// idle timeout.
    fn begin(&self, id: Uuid) {
        let mut runs = self.0.runs.lock();
        if let Some(run) = runs.get_mut(&id) {
            run.used = Instant::now();
            return;
        }

        // Evict an old run instead of failing, so that runs left behind by killed backup commands
        // cannot block new backups.
        let idlest = runs.iter().min_by_key(|(_, run)| run.used).map(|(id, _)| *id);
        let replaced = idlest.filter(|_| runs.len() >= RUNS_MAX);
        runs.insert(id, Run { used: Instant::now(), replicas: BTreeMap::new() });
        runs.retain(|id, _| Some(*id) != replaced);
        drop(runs);
        if let Some(replaced) = replaced {
            self.remove(replaced);
        }

        // Hold a weak reference, so that the task does not keep the node alive during shutdown.
        let inner = Arc::downgrade(&self.0);
        spawn(async move {
            loop {
                let Some(inner) = inner.upgrade() else { return };
                let used = inner.runs.lock().get(&id).map(|run| run.used);
                let Some(left) = used.map(|used| IDLE_MAX.saturating_sub(used.elapsed())) else {
                    return;
                };
                let agent = Self(inner);
                if left.is_zero() {
                    return agent.remove(id);
                }
                drop(agent);
                sleep(left).await;
            }
        });
    }

    fn remove(&self, run: Uuid) {
        for route in self.node().into_iter().flat_map(|node| node.shard_routes()) {
            route.barrier().release(run);
        }
        self.0.runs.lock().remove(&run);
        let Inner { fs, directory, .. } = &*self.0;
        let remove = || -> io::Result<()> {
            let names = match fs.list(directory) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
                names => names?,
            };
            let of_run = names.iter().filter(|name| name.starts_with(&run.to_string()));
            of_run.into_iter().try_for_each(|name| remove_files(&**fs, &directory.join(name)))?;
            // Removing the directory fails harmlessly if other backup runs still have checkpoints
            // in it.
            let _ = fs.remove_dir(directory);
            Ok(())
        };
        if let Err(error) = blocking(remove) {
            // Only warn, because the node removes leftover checkpoints at its next start.
            tracing::warn!(directory = %directory.display(), %error, "backup checkpoints were not removed");
        }
    }

    fn directory(&self, run: Uuid, shard: u32) -> PathBuf {
        self.0.directory.join(format!("{run}-{shard}"))
    }

    /// Checkpoints the local replica of a shard linearizably. If the backup has paused the shard's
    /// writes (`held`), they resume before the round trip to the quorum.
    async fn take(&self, run: Uuid, shard: u32, held: bool) -> Result<ShardCheckpoint> {
        let replica = self.replica(shard)?;
        self.begin(run);
        let read = if held {
            Some(replica.begin_deferred_read().await?)
        } else {
            replica.confirm().await?;
            None
        };
        if replica.state().is_closed() {
            return Err(Error::new(Reason::NotServing, "the shard is being split or restored"));
        }
        let (engine, now) = (replica.state().engine(), replica.now());
        let directory = self.directory(run, shard);
        let mut in_time = !held;
        let taken = &mut || {
            if held {
                in_time = self.release(run, shard);
                // Wait until this backup has resumed writes on all local shards. Copying files any
                // earlier would take CPU time from the shards whose writes are still paused.
                wait_while(|| self.holds_any(run), PAUSE_MAX);
            }
        };
        let local = self.node()?;
        let guard = local.settings().room.reserve_guard();
        let fits = |bytes| guard.admits_bulk(&self.0.directory, bytes);
        blocking(|| engine.checkpoint_within(&directory, taken, &fits)).inspect_err(|_| {
            local.corruption.suspect_corruption(&|group| group == replica.group());
        })?;
        if !in_time {
            let message = "the backup's write pause ended before the shard's checkpoint was taken";
            return Err(Error::new(Reason::NoQuorum, message));
        }
        if let Some(read) = read {
            replica.confirm_deferred_read(read).await?;
        }

        let recorded =
            self.0.runs.lock().get_mut(&run).map(|run| run.replicas.insert(shard, replica.id()));
        if recorded.is_none() {
            // The run ended while the checkpoint was being created.
            self.remove(run);
            return Err(run_ended_error());
        }
        let files = blocking(|| checkpoint_files(&*self.0.fs, &directory))?.into_iter();
        let files =
            files.map(|it| CheckpointFileInfo { name: it.name, bytes: it.bytes, uid: it.uid });

        let shards = self.serving().map_or(1, |shards| shards.len());
        Ok(ShardCheckpoint {
            shard,
            node: self.node()?.name().0.clone(),
            keys: blocking(|| count_keys(&*engine, shards)),
            last_version: replica.state().last_version().0,
            now_ms: now.as_millis(),
            files: files.collect(),
        })
    }

    /// True if this backup run is still pausing writes on any local shard.
    fn holds_any(&self, run: Uuid) -> bool {
        self.node().is_ok_and(|node| node.shard_routes().any(|it| it.barrier().is_held_by(run)))
    }

    /// Releases a shard's write barrier. Returns true if the barrier was still in effect.
    fn release(&self, run: Uuid, shard: u32) -> bool {
        self.route(shard).is_ok_and(|route| route.barrier().release(run))
    }

    fn read_here(&self, run: Uuid, shard: u32, file: &str, offset: u64) -> Result<Bytes> {
        match self.0.runs.lock().get_mut(&run) {
            Some(run) => run.used = Instant::now(),
            None => return Err(run_ended_error()),
        }
        if !is_name(file) {
            let message = format!("{file:?} is not a valid backup file name");
            return Err(Error::new(Reason::InvalidRequest, message));
        }
        let path = self.directory(run, shard).join(file);
        let read = || {
            let mut part = vec![0; 4 + PART_BYTES];
            let read = self.0.fs.open(&path)?.read_at(&mut part[4..], offset)?;
            part.truncate(4 + read);
            let crc = crc32c::crc32c(&part[4..]);
            part[..4].copy_from_slice(&crc.to_le_bytes());
            Ok::<_, io::Error>(part)
        };
        blocking(read).map(Bytes::from).map_err(|error| {
            if error.kind() == io::ErrorKind::NotFound {
                return run_ended_error();
            }

            if let Ok(local) = self.node() {
                local.corruption.suspect_corruption(&|group| group == GroupId(shard));
            }
            Error::new(Reason::Internal, format!("cannot read {}: {error}", path.display()))
        })
    }

    fn verify_here(&self, run: Uuid, shard: u32, file: &str) -> Result<FileVerdict> {
        let replica =
            self.0.runs.lock().get(&run).and_then(|run| run.replicas.get(&shard).copied());
        let replica = replica.ok_or_else(run_ended_error)?;

        let (fs, directory) = (&*self.0.fs, self.directory(run, shard));
        let files = blocking(|| checkpoint_files(fs, &directory))?;
        let Some(uid) = files.iter().find(|it| it.name == file).and_then(|it| it.uid) else {
            let message =
                format!("{file:?} is not an SSTable of this backup of {}", ShardId(shard));
            return Err(Error::new(Reason::InvalidRequest, message));
        };

        let local = self.node()?;
        let replicated = self.route(shard)?.replicas().values().any(|node| node != local.name());
        let corrupt = match blocking(|| check_table(fs, &directory.join(file), uid)) {
            Ok(()) => false,
            Err(engine::Error::Corruption { offset, detail, .. }) => {
                let what =
                    format!("a backup found corruption in {file} at offset {offset}: {detail}");
                local.corruption.record_corruption(GroupId(shard), replica, what);
                true
            }
            Err(error) => return Err(error.into()),
        };
        Ok(FileVerdict { corrupt, replicated })
    }

    async fn restore_state(&self, shard: u32) -> Result<RestoreState> {
        let replica = self.replica(shard)?;
        replica.confirm().await?;
        let copying = replica.state().copying();
        let documents = KeyRange::new(&[DOCUMENT], Some(&DOCUMENTS_END));
        let (is_empty, has_leases) = replica.state().with_engine(|engine| {
            let has_documents = engine.scan(documents, Direction::Forward)?.next()?.is_some();
            Ok::<_, Error>((!has_documents && lease_count(engine)? == 0, has_leases(engine)?))
        })?;
        Ok(RestoreState {
            attempt: copying.map_or(0, |copying| copying.attempt),
            parts: copying.and_then(|copying| copying.parts),
            is_empty,
            has_leases,
            revision: replica.state().last_version().0.max(1),
            staged: replica.state().with_engine(|engine| staged_revisions(engine))?,
        })
    }

    fn replica(&self, shard: u32) -> Result<Arc<Replica>> {
        let route = self.node()?.route(GroupId(shard));
        route.and_then(|route| route.reader(false)).ok_or_else(|| {
            let message = format!("this node has no replica of {} now", ShardId(shard));
            Error::new(Reason::NoLeader, message)
        })
    }

    /// Sends a request to `node`, and decodes its JSON response.
    pub(super) async fn ask_for<T: serde::de::DeserializeOwned>(
        &self,
        node: &NodeName,
        question: BackupRequest,
    ) -> Result<T> {
        from_json(&self.ask(node, question).await?)
    }

    /// Returns the node, or `None` until it has joined its cluster.
    pub fn local_node(&self) -> Option<&Node> {
        self.0.node.get().map(Arc::as_ref)
    }

    /// Returns the file system through which the engines write their checkpoints.
    pub fn file_system(&self) -> &Arc<dyn FileSystem> {
        &self.0.fs
    }

    pub fn etcd_history_bytes(&self) -> u64 {
        self.0.etcd_history_bytes.load(Ordering::Relaxed)
    }

    /// Makes `node` verify an SSTable of a checkpoint, and replace the replica if it is corrupt.
    pub async fn verify_file(
        &self,
        node: &NodeName,
        run: Uuid,
        shard: u32,
        file: String,
    ) -> Result<FileVerdict> {
        self.ask_for(node, BackupRequest::Verify { run, shard, file }).await
    }

    pub fn limit_etcd_history(&self, bytes: u64) {
        self.0.etcd_history_bytes.store(bytes, Ordering::Relaxed);
    }
}

/// Returns the admission policy and the timeout for a backup's request to pause writes on `shards`.
/// A request that names only shard 0 may be delayed, because the leader limits the fraction of time
/// for which writes are paused. All other requests bypass that limit.
fn admission(shards: &[u32]) -> (Admission, Duration) {
    match shards {
        [only] if ShardId(*only).position() == 0 => (Admission::Wait, GATE_TIMEOUT),
        _ => (Admission::Force, PAUSE_MAX),
    }
}

fn run_ended_error() -> Error {
    let message = "the node has removed its checkpoints: the backup ended, the node restarted, they were idle for 10 minutes, or 8 newer backups started; start the backup again";
    Error::new(Reason::FailedPrecondition, message)
}

/// Handles backup requests from other nodes, and delegates all other requests to `R`.
pub struct BackupHandler<R> {
    backup: BackupServer,
    others: R,
}

impl<R> BackupHandler<R> {
    /// Creates a handler that serves backup requests for as long as the caller keeps `agent` alive.
    pub fn new(agent: &Agent, others: R) -> Self {
        Self { backup: BackupServer::new(agent), others }
    }
}

impl<R: RequestHandler> RequestHandler for BackupHandler<R> {
    fn answer(&self, from: &NodeName, question: Bytes) -> BoxFuture<'static, Bytes> {
        if !rpc::is_backup_request(&question) {
            return self.others.answer(from, question);
        }
        self.backup.answer(from, question)
    }
}

/// Handles backup requests from other nodes. The reference is weak, to break the cycle
/// Node -> handler -> Agent -> Node.
pub struct BackupServer(Weak<Inner>);

impl BackupServer {
    pub fn new(agent: &Agent) -> Self {
        Self(Arc::downgrade(&agent.0))
    }
}

impl RequestHandler for BackupServer {
    fn answer(&self, _: &NodeName, question: Bytes) -> BoxFuture<'static, Bytes> {
        let agent = self.0.upgrade().map(Agent);
        Box::pin(async move {
            encode_answer(match (agent, BackupRequest::decode(&question)) {
                (Some(agent), Some(question)) => agent.answer_here(question).await,
                (None, _) => Err(Error::new(Reason::NotServing, "the node is stopping")),
                (_, None) => Err(Error::new(
                    Reason::FailedPrecondition,
                    "unsupported backup request from another release; upgrade all nodes first",
                )),
            })
        })
    }
}
