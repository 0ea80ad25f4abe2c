//! Runs openraft's storage conformance suite on the real file system with background threads, on
//! the simulated file system without them, and on a log recovered after a crash.

use std::time::Duration;

use kvstore_storage::util::fs::RealFileSystem;
use kvstore_storage::util::fs::sim::Operation;
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use tokio::runtime::Builder;
use tokio::task::JoinHandle;

use super::machine::Machine;
use super::workload::{GROUPS, Run, World};
use super::*;
use crate::raft::types::TypeConfig;

const GROUP: GroupId = GroupId(7);

/// What must live as long as a test uses its log.
type Guard = Box<dyn Send + Sync>;

/// Opens a log for each test of the suite. All logs share this type, because each instantiation of
/// the suite is one huge function that is slow to optimize.
struct Opener<'a>(&'a (dyn Fn() -> (Guard, GroupLog) + Sync));

impl StoreBuilder<TypeConfig, GroupLog, Machine, Guard> for Opener<'_> {
    async fn build(&self) -> Result<(Guard, GroupLog, Machine), StorageError<TypeConfig>> {
        let (guard, log) = self.0();
        Ok((guard, log, Machine::default()))
    }
}

/// Opens a log in a new directory.
fn on_disk(cache_bytes: usize) -> (Guard, GroupLog) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let options = LogOptions { cache_bytes, background: Background::Threads, ..small(5) };
    let store = LogStore::open(Arc::new(RealFileSystem), dir.path().to_owned(), options);
    let store = store.expect("opened");

    let log = store.group(GROUP);
    (Box::new((dir, store)), log)
}

#[test]
#[ignore = "long"]
fn suite_passes_on_the_real_file_system() {
    passes_in(&mut Builder::new_multi_thread(), Opener(&|| on_disk(0)));
}

#[test]
fn suite_passes_when_all_is_read_from_memory() {
    passes_in(Builder::new_current_thread().start_paused(true), Opener(&|| on_disk(1 << 20)));
}

fn passes_in(runtime: &mut Builder, opener: Opener<'_>) {
    let runtime = runtime.worker_threads(2).enable_time().build().expect("a runtime");
    runtime.block_on(Suite::test_all(opener)).expect("the suite passes");
}

/// A task that runs the log's syncs and segment maintenance in virtual time, until it is dropped.
struct Driver(JoinHandle<()>);

impl Driver {
    fn start(store: LogStore) -> Self {
        Self(tokio::spawn(async move {
            loop {
                store.drive();
                store.maintain().expect("maintained");
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }))
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Runs the suite on a simulated disk, which may already contain a log. `used` is a group of that
/// log to remove and then reuse.
fn passes_on(fs: &SimFileSystem, used: Option<GroupId>) {
    let simulated = || -> (Guard, GroupLog) {
        let store = open(&fs.restart(3)).expect("opened");
        if let Some(used) = used {
            done(&store, store.forget(used)).expect("forgotten");
        }

        let log = store.group(used.unwrap_or(GROUP));
        (Box::new(Driver::start(store)), log)
    };
    passes_in(Builder::new_current_thread().start_paused(true), Opener(&simulated));
}

#[test]
fn suite_passes_on_the_simulated_file_system() {
    passes_on(&SimFileSystem::new(1), None);
}

#[test]
#[ignore = "long"]
fn suite_passes_after_a_crash_at_any_sync() {
    const STEPS: u32 = 40;
    let run = |step: Option<u64>| {
        let fs = SimFileSystem::new(9);
        if let Some(step) = step {
            fs.crash_at(step);
        }
        if let Ok(store) = open(&fs) {
            let _ = Run::new(store, World::new(), 9).steps(STEPS);
        }
        fs
    };
    let syncs = run(None).log();
    let syncs = syncs
        .iter()
        .filter(|entry| matches!(entry.operation, Operation::Sync | Operation::SyncDir));
    let syncs: Vec<_> = syncs.map(|entry| entry.step).collect();
    assert!(syncs.len() > 20, "the workload has too few syncs: {syncs:?}");
    for (step, used) in syncs.into_iter().zip((0..GROUPS).map(GroupId).cycle()) {
        passes_on(&run(Some(step)).restart(step), (step % 2 == 0).then_some(used));
    }
}
