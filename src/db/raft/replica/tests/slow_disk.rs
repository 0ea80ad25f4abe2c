//! Tests that a slow disk does not stall the runtime that sends heartbeats. Each runtime has one
//! worker, like the main runtime of a node with two cores, and runs in real time.

use std::sync::Weak;
use std::sync::mpsc::sync_channel;

use kvstore_core::command::Outcome;
use kvstore_core::types::Version;
use kvstore_storage::engine::{Durability, Environment as _, testing};
use kvstore_storage::wal::Background;
use tokio::runtime::{Handle, Runtime};

use super::*;
use crate::raft::log::LogStore;
use crate::raft::log::tests::entry;
use crate::raft::stalling_disk::Disk;

/// How long a test waits for an expected event.
const DEADLINE: Duration = Duration::from_secs(20);

fn one_worker() -> Runtime {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.worker_threads(1).enable_time().build().expect("a runtime")
}

/// Asserts that blocked tasks do not stall the runtime. Stalls `disk` and starts `first`, which
/// blocks on the disk. Then starts `second`, which blocks on `first`. The runtime must still run
/// new tasks after each of these steps.
fn assert_other_tasks_run(
    disk: &Disk,
    first: impl FnOnce() + Send + 'static,
    second: impl FnOnce() + Send + 'static,
) {
    let runtime = one_worker();
    // Declared after the runtime, so that a panic resumes the disk before the runtime is joined.
    let (resume, blocked) = disk.stall();
    let first = runtime.spawn(async { first() });
    blocked.recv_timeout(DEADLINE).expect("the first task waits for the disk");
    let (signal, started) = sync_channel(2);
    let signal_second = signal.clone();
    let second = runtime.spawn(async move {
        let _ = signal_second.send(());
        second();
    });
    started.recv_timeout(DEADLINE).expect("the first task does not block the worker");
    runtime.spawn(async move { signal.send(()) });
    started.recv_timeout(DEADLINE).expect("the second task does not block the worker");
    drop(resume);
    for task in [first, second] {
        runtime.block_on(task).expect("the task succeeds");
    }
}

#[test]
fn append_to_a_full_log_buffer_does_not_block_other_tasks() {
    let disk = Disk::default();
    let store = disk.log(Background::Caller);
    let (writer, reader) = (store.group(GROUP), store.group(GROUP));
    writer.append_entry(entry(1, 0, 10 << 10)).expect("the entry fits into the buffer");
    let append = move || _ = writer.append_entry(entry(1, 1, 10 << 10)).expect("it is appended");
    assert_other_tasks_run(&disk, append, move || assert_eq!(reader.end(), 2));
}

#[test]
fn reads_of_an_uncached_block_do_not_block_other_tasks() {
    crate::raft::blocking::install_storage_scheduler();
    let disk = Disk::default();
    let environment = disk.environment();
    let engine = environment.open("shard-0").expect("the engine opens");
    engine.write(&testing::put(b"key", b"value"), Durability::Sync).expect("it is flushed");
    let read = move || assert!(testing::value(&*engine, b"key").is_some());
    // Read once to open the SSTable, so that the two tasks below wait for the same block read.
    read();
    assert_other_tasks_run(&disk, read.clone(), read);
}

/// Delivers each message on the runtime of its receiver.
#[derive(Default)]
struct Loopback(Mutex<BTreeMap<NodeName, (Handle, Weak<Replica>)>>);

impl Transport for Loopback {
    fn call(
        &self,
        node: &NodeName,
        _: Lane,
        message: Bytes,
        limit: Duration,
    ) -> BoxFuture<'static, Result<Bytes, Failure>> {
        let (runtime, replica) = self.0.lock()[node].clone();
        let reply = runtime.spawn(async move {
            let (envelope, request) = Request::decode(&message).expect("a request");
            Some(replica.upgrade()?.handle_request(&envelope, request).await.encode())
        });
        Box::pin(async move {
            let reply = timeout(limit, reply).await.ok().and_then(|joined| joined.ok()?);
            reply.ok_or_else(|| Failure::Lost("no reply".to_owned()))
        })
    }

    fn send_files(
        &self,
        _: &NodeName,
        _: Bytes,
        _: PathBuf,
        _: Arc<Progress>,
    ) -> BoxFuture<'static, Result<Bytes, Failure>> {
        panic!("no snapshot is sent")
    }
}

/// One of three replicas, with its own runtime.
struct Member {
    replica: Arc<Replica>,
    runtime: Runtime,
    /// The disk of the storage engine.
    disk: Disk,
    _log: LogStore,
}

impl Member {
    fn start(id: ReplicaId, network: &Arc<Loopback>) -> Self {
        let (runtime, disk) = (one_worker(), Disk::default());
        let store = Disk::default().log(Background::Threads);
        let log = store.group(GROUP);
        let state = ReplicaState::open(disk.environment(), GROUP, Arc::new(log.clone()));
        let state = state.expect("an empty state");
        let replica = runtime.block_on(async {
            let settings = settings(id, Arc::new(disk.clone()), network.clone());
            Replica::start(GROUP, id, log, state, settings, StartMode::WithOthers).await
        });
        let replica = replica.expect("the replica starts");
        network.0.lock().insert(node(id), (runtime.handle().clone(), Arc::downgrade(&replica)));
        Self { replica, runtime, disk, _log: store }
    }

    /// Proposes one entry that creates 300 keys unless they exist.
    async fn create_keys(&self) -> Vec<Outcome> {
        let create = |number: u32| {
            let key = Key::new(format!("key-{number}")).expect("a valid key");
            let (value, if_version) = (Value::Raw("value".into()), Some(Version::ABSENT));
            queued(&self.replica, Change::Put { key, value, ttl: None, if_version }).0
        };
        let mut commands: Vec<_> = (0..300).map(create).collect();
        let Ok((outcomes, _)) = self.replica.submit(&mut commands).await.await else {
            panic!("the leader has changed");
        };
        outcomes.0
    }
}

#[test]
#[ignore = "long"]
fn leader_stays_while_conditional_puts_read_a_slow_disk() {
    let network = Arc::<Loopback>::default();
    let members = [1, 2, 3].map(|id| Member::start(id, &network));
    let terms = || members.each_ref().map(|member| member.replica.metrics().current_term);
    let scenario = async {
        let founded = members[0].replica.found((1..=3).map(|id| (id, node(id))).collect());
        founded.await.expect("the group is new");
        let leader = loop {
            match members.iter().find(|member| member.replica.is_leader()) {
                Some(leader) => break leader,
                None => sleep(Duration::from_millis(1)).await,
            }
        };
        // A new leader accepts no entries until it has a lease.
        leader.replica.confirm_by_lease().await.expect("a quorum responds");
        let created = leader.create_keys().await;
        for Member { replica, disk, .. } in &members {
            replica.wait_applied(leader.replica.state.applied()).await.expect("it is applied");
            replica.state.engine().flush().expect("the keys move to a table");
            disk.before_io(|| std::thread::sleep(Duration::from_millis(10)));
        }
        let (before, begun) = (terms(), std::time::Instant::now());
        assert_ne!(leader.create_keys().await, created, "the keys exist");
        assert!(begun.elapsed() > 2 * ELECTION_TIMEOUT, "each condition reads the disk");
        for member in &members {
            let applied = member.replica.wait_applied(leader.replica.state.applied());
            applied.await.expect("it is applied");
        }
        assert_eq!(terms(), before);
        assert!(leader.replica.is_leader());
    };
    members[0].runtime.block_on(async { timeout(DEADLINE, scenario).await.expect("in time") });
    for member in &members {
        member.runtime.block_on(member.replica.stop());
    }
}
