//! Tests a replica's state on all engines: the same entries produce the same state (`apply`,
//! `determinism`), no entry is too large to apply (`large_entries`), a restart continues from the
//! flushed state (`restart`), snapshots work (`snapshots`), and all of it works with openraft
//! (`group`).

mod apply;
mod closed;
mod commands;
mod determinism;
mod disk_cost;
mod group;
mod key_history;
mod large_entries;
mod memory;
mod model;
mod prefetch;
mod quotas;
mod restart;
mod snapshots;
mod update_formats;
mod updates;
mod work;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use futures::FutureExt as _;
use kvstore_core::command::{Change, Command, Outcome, Proposal, TtlSeconds, encode_proposal};
use kvstore_core::types::{Key, RequestId, Value};
use kvstore_storage::engine::lsm::{LsmEnvironment, LsmOptions};
use kvstore_storage::engine::memory::MemoryEnvironment;
use kvstore_storage::engine::sled::{SledEnvironment, SledOptions};
use kvstore_storage::engine::{Direction, KeyRange, Seqno};
use kvstore_storage::util::fs::sim::SimFileSystem;
use kvstore_storage::util::fs::{FileSystem as _, read_file, replace_file};
use kvstore_storage::util::time::Timestamp;
use openraft::EntryPayload;
use openraft::storage::{RaftSnapshotBuilder as _, RaftStateMachine as _};
use tempfile::TempDir;
use tokio::sync::watch;

use self::model::{History, entry};
use super::super::types::{Entry, Outcomes, Payload, SnapshotMeta};
use super::*;
use crate::state_machine::StoredRow;

const GROUP: GroupId = GroupId(3);

/// The start time of generated logs, late enough that the clock can be set back.
const NOON: u64 = 1_000_000_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Lsm,
    Sled,
    Memory,
}

const KINDS: [Kind; 3] = [Kind::Lsm, Kind::Sled, Kind::Memory];

/// The disks of a test's nodes, each in a separate directory.
struct Disks {
    kind: Kind,
    seed: u64,
    fs: SimFileSystem,
    real: TempDir,
    checkpoints: u64,
}

impl Disks {
    fn new(kind: Kind, seed: u64) -> Self {
        let real = tempfile::tempdir().expect("a temporary directory");
        Self { kind, seed, fs: SimFileSystem::new(seed), real, checkpoints: 0 }
    }

    /// Opens the storage environment of `node`. The memory environment always starts empty.
    fn open(&self, node: u64) -> Arc<dyn Environment> {
        match self.kind {
            Kind::Lsm => lsm(&self.fs, node, self.seed).expect("opens"),
            Kind::Memory => Arc::new(MemoryEnvironment::new()),
            Kind::Sled => {
                let directory = self.real.path().join(node.to_string());
                let options = SledOptions { cache_bytes: 1 << 20, ..SledOptions::default() };
                Arc::new(SledEnvironment::open(directory, options).expect("opens"))
            }
        }
    }

    /// Returns a path for a checkpoint.
    fn new_directory(&mut self) -> PathBuf {
        self.checkpoints += 1;
        let name = format!("checkpoint-{}", self.checkpoints);
        match self.kind {
            Kind::Lsm => PathBuf::from("/").join(name),
            Kind::Sled | Kind::Memory => self.real.path().join(name),
        }
    }
}

/// Opens an environment without its own log, in which a few writes cause flushes and compactions.
fn lsm(
    fs: &SimFileSystem,
    node: u64,
    seed: u64,
) -> Result<Arc<LsmEnvironment>, kvstore_storage::engine::Error> {
    let options = LsmOptions { log: false, threads: 0, ..LsmOptions::tiny(seed) };
    let directory = format!("/node-{node}");
    Ok(Arc::new(LsmEnvironment::open(Arc::new(fs.clone()), directory, options)?))
}

/// A stub log whose durable index is set by the test.
struct LogStub {
    generation: AtomicU64,
    /// The highest durable log index, or `None` to simulate a failed log.
    durable: watch::Sender<Option<u64>>,
    /// The directory that stores the generation number of the current engine, if it is persisted.
    file: Option<(SimFileSystem, PathBuf)>,
}

impl LogStub {
    fn new() -> Arc<Self> {
        let (generation, durable) = (AtomicU64::new(0), watch::Sender::new(Some(u64::MAX)));
        Arc::new(Self { generation, durable, file: None })
    }

    /// Returns a stub log that stores the generation number of the current engine on `fs`.
    fn on(fs: &SimFileSystem, directory: &str) -> io::Result<Arc<Self>> {
        let directory = PathBuf::from(directory);
        fs.create_dir_all(&directory)?;
        fs.sync_dir(directory.parent().expect("it has one"))?;
        // Sync the directory, because a killed process may have left unsynced changes in it.
        fs.sync_dir(&directory)?;
        let generation = match read_file(fs, &directory.join("generation"), 8) {
            Ok(bytes) => u64::from_le_bytes(bytes.try_into().expect("8 bytes")),
            Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
            Err(error) => return Err(error),
        };
        let (generation, durable) =
            (AtomicU64::new(generation), watch::Sender::new(Some(u64::MAX)));
        Ok(Arc::new(Self { generation, durable, file: Some((fs.clone(), directory)) }))
    }
}

impl StateLog for LogStub {
    fn generation(&self) -> u64 {
        self.generation.load(Ordering::SeqCst)
    }

    fn set_generation(&self, generation: u64) -> BoxFuture<'static, io::Result<()>> {
        let kept = self.file.as_ref().map_or(Ok(()), |(fs, directory)| {
            replace_file(fs, directory, "generation", &generation.to_le_bytes())
        });
        if kept.is_ok() {
            self.generation.store(generation, Ordering::SeqCst);
        }
        async move { kept }.boxed()
    }

    fn durable(&self, index: u64) -> BoxFuture<'static, io::Result<()>> {
        let mut durable = self.durable.subscribe();
        async move {
            let reached = durable.wait_for(|upto| upto.is_none_or(|upto| upto >= index)).await;
            let failed = reached.map_or(true, |upto| upto.is_none());
            if failed { Err(io::Error::other("the log has failed")) } else { Ok(()) }
        }
        .boxed()
    }
}

fn open(environment: &Arc<dyn Environment>, log: &Arc<LogStub>) -> Arc<ReplicaState> {
    ReplicaState::open(Arc::clone(environment), GROUP, log.clone()).expect("opens")
}

/// Opens a state on a node with `bytes` of memory.
fn open_with_memory(environment: &Arc<dyn Environment>, bytes: usize) -> Arc<ReplicaState> {
    let state = open(environment, &LogStub::new());
    state.share_memory(&Arc::new(EntryMemory::new(bytes)));
    state
}

/// Applies `entries` as openraft would. Returns their outcomes.
async fn apply(state: &ReplicaState, entries: &[Entry]) -> io::Result<Vec<Outcomes>> {
    let mut outcomes = Vec::new();
    let stream = futures::stream::iter(entries.iter().cloned().map(|entry| Ok((entry, ()))));
    state.apply(stream, |(), outcome| outcomes.push(outcome)).await?;
    Ok(outcomes)
}

/// Returns the position of the next entry to apply.
fn next(state: &ReplicaState) -> usize {
    state.applied().map_or(0, |log_id| usize::try_from(log_id.index).expect("small") + 1)
}

fn hash(state: &ReplicaState) -> u64 {
    state.with_engine(state_hash).expect("reads")
}

/// Builds a snapshot as openraft would. Returns the snapshot's metadata.
async fn build(state: &Arc<ReplicaState>) -> io::Result<SnapshotMeta> {
    let mut machine = StateMachine::new(Arc::clone(state));
    let mut builder = machine.try_create_snapshot_builder(true).await.expect("is forced");
    Ok(builder.build_snapshot().await?.meta)
}

/// Returns a proposal of one command.
fn proposal(stamp: u64, command: Command) -> Payload {
    let stamp = Timestamp::from_millis(stamp);
    EntryPayload::Normal(encode_proposal(stamp, [&command].into_iter()))
}

fn put(key: &str, text: &str, ttl: u32) -> Command {
    let key = Key::new(key.to_owned()).expect("a key");
    let value = Value::Json(text.to_owned().into());
    let change = Change::Put { key, value, ttl: TtlSeconds::new(ttl), if_version: None };
    Command::from(change)
}

fn put_once(id: &str, key: &str, text: &str) -> Command {
    Command { request_id: RequestId::new(id), ..put(key, text, 0) }
}

/// Yields until all runnable tasks have made progress.
async fn settle() {
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
}

/// A key's text, version and expiry.
type Document = (String, Version, Option<Timestamp>);

/// Returns all readable documents.
fn documents(state: &ReplicaState) -> BTreeMap<String, Document> {
    state.with_engine(|engine| {
        let mut scan = engine.scan(KeyRange::ALL, Direction::Forward).expect("scans");
        let mut found = BTreeMap::new();
        while let Some(row) = scan.next().expect("reads") {
            let stored = StoredRow::read(row.key, row.value).expect("a row");
            if let StoredRow::Document { key, value, version } = stored {
                let text = String::from_utf8(value.bytes().to_vec()).expect("text");
                found.insert(key.to_owned(), (text, version, row.expires_at));
            }
        }
        found
    })
}
