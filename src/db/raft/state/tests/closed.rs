//! Tests reconstructing a stopped node's state from its log and engines.

use kvstore_storage::engine::lsm::{ClosedEngine, Inspection};
use kvstore_storage::wal::Level;
use openraft::storage::RaftLogStorage as _;

use super::super::closed::{LocalReplicas, is_other};
use super::super::hash::view_hash;
use super::*;
use crate::raft::log::{ClosedLog, GroupLog, LogOptions, LogStore};
use crate::raft::types::ReplicaId;

const ENTRIES: usize = 60;

/// A non-voting replica, which knows that an entry is committed only from the leader's commit
/// index.
const FOLLOWER: ReplicaId = 9;

fn opened_log(fs: &SimFileSystem) -> (LogStore, GroupLog) {
    let log = LogStore::open(Arc::new(fs.clone()), "/log".into(), LogOptions::new(1));
    let log = log.expect("opens");
    let group = log.group(GROUP);
    (log, group)
}

/// Returns the disk of a killed node. Its log starts at `first`, the entries before `committed` are
/// marked as committed, and the engine has flushed the entries before `flushed`.
async fn killed(
    history: &History,
    first: usize,
    flushed: usize,
    committed: usize,
) -> SimFileSystem {
    let fs = SimFileSystem::new(1);
    let (store, mut log) = opened_log(&fs);
    let environment: Arc<dyn Environment> = lsm(&fs, 0, 1).expect("opens");
    let state = ReplicaState::open(environment, GROUP, Arc::new(log.clone())).expect("opens");
    let entries = history.entries.iter().cloned();
    let appended = entries.map(|entry| log.append_entry(entry).expect("has room")).last();
    log.commit(appended.expect("there are some"), Level::Sync).expect("syncs");
    apply(&state, &history.entries[..flushed]).await.expect("applies");
    build(&state).await.expect("flushes");
    apply(&state, &history.entries[flushed..committed]).await.expect("applies");
    let last = |end: usize| end.checked_sub(1).map(|last| history.entries[last].log_id);
    log.save_committed(last(committed)).await.expect("is written");
    if let Some(last) = last(first) {
        log.purge(last).await.expect("is written");
    }
    store.sync().expect("syncs");
    fs.restart_killed()
}

fn held(replica: ReplicaId) -> LocalReplicas {
    BTreeMap::from([(GROUP, replica), (GroupId::META, 1)])
}

/// Runs `catch_up` and returns the only engine and the report.
fn caught_up(
    fs: &SimFileSystem,
    held: Option<&LocalReplicas>,
) -> Result<(ClosedEngine, CatchUpReport)> {
    let fs = Arc::new(fs.clone());
    let log = ClosedLog::open(fs.clone(), "/log".into())?;
    let mut engines = Inspection::open(fs, "/node-0")?.engines()?;
    let found = catch_up(Some(&log), held, &mut engines)?;
    Ok((engines.remove(0), found))
}

#[tokio::test]
#[ignore = "long"]
async fn engine_gets_the_entries_that_only_the_log_has() {
    for seed in 0..5 {
        let history = History::new(seed, ENTRIES).await;
        for (first, flushed, committed) in [(0, 0, 30), (0, 20, 20), (10, 20, 50), (20, 20, 60)] {
            let what = format!("seed {seed}: {first}, {flushed}, {committed}");
            let fs = killed(&history, first, flushed, committed).await;
            let (engine, found) = caught_up(&fs, Some(&held(FOLLOWER))).expect("fits");
            assert_eq!(view_hash(&engine).expect("reads"), history.hashes[committed], "{what}");
            let uncertain = found.uncertain.get("shard-3").copied().unwrap_or_default();
            assert_eq!(uncertain, (ENTRIES - committed) as u64, "{what}");
            assert!(found.others.is_empty(), "{what}: {found:?}");
            // `catch_up` modifies no files, so a second run gives the same result.
            let (engine, _) = caught_up(&fs, Some(&held(FOLLOWER))).expect("fits");
            assert_eq!(view_hash(&engine).expect("reads"), history.hashes[committed], "{what}");
        }
    }
}

#[tokio::test]
async fn mismatch_between_log_and_engine_is_corruption() {
    let history = History::new(1, ENTRIES).await;
    let fs = killed(&history, 30, 20, 40).await;
    let error = caught_up(&fs, None).expect_err("the entries between are gone");
    assert_eq!(error.reason(), Reason::Corruption);
    assert!(error.message().contains("must resume from entry 20"), "{error}");

    let fs = killed(&history, 0, 20, 40).await;
    let (_store, log) = opened_log(&fs);
    log.set_generation(2).await.expect("is written");
    let error = caught_up(&fs.restart_killed(), None).expect_err("there is no such engine");
    assert!(error.message().contains("shard-3-2 is missing"), "{error}");
}

#[tokio::test]
async fn meta_and_obsolete_engines_are_identified() {
    let history = History::new(1, ENTRIES).await;
    let fs = killed(&history, 0, 20, 40).await;
    let (_store, log) = opened_log(&fs);
    log.set_generation(2).await.expect("is written");
    let log = ClosedLog::open(Arc::new(fs.restart_killed()), "/log".into()).expect("opens");
    let others = |held: Option<&LocalReplicas>| -> Vec<&str> {
        let names = ["meta", "shard-3", "shard-3-2", "shard-30", "shard-4"].into_iter();
        names.filter(|name| is_other(name, log.groups(), held)).collect()
    };
    assert_eq!(others(Some(&held(1))), ["meta", "shard-3", "shard-30", "shard-4"]);
    assert_eq!(others(None), ["meta", "shard-3"], "engines of unknown groups are kept");
}
