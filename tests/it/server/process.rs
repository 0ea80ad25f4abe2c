//! Tests the built binary as a process: SIGKILL, graceful stops, and the data directory lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use kvstore_net::proto::v1::kv_service_client::KvServiceClient;
use rustix::process::Signal;
use tonic::Code;

use crate::support::node::{WAIT_TIMEOUT, get, put, text};
use crate::support::process::Program;

/// Number of kill -9 rounds. `KVSTORE_TEST_KILLS` overrides it.
const KILLS: u64 = 20;

/// Number of kill -9 rounds for sled, the baseline engine.
const KILLS_OF_SLED: u64 = 3;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn kill_9_in_the_middle_of_a_load_loses_no_acknowledged_write() {
    let rounds = std::env::var("KVSTORE_TEST_KILLS").ok().and_then(|text| text.parse().ok());
    // Few shards, and small memtables and tables, so that kills also hit flushes and compactions.
    let small = [
        "kvstore.hash-ring.shards=2",
        "kvstore.storage.memtable.max-size=64KB",
        "kvstore.storage.sstable.max-size=64KB",
    ];
    kill_in_rounds(&small, rounds.unwrap_or(KILLS)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kill_9_loses_no_acknowledged_write_of_the_baseline_engine() {
    kill_in_rounds(&["kvstore.storage.engine=sled"], KILLS_OF_SLED).await;
}

async fn kill_in_rounds(settings: &[&str], rounds: u64) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let writers = 8;
    // The last acknowledged counter value of each writer. For each value, a writer creates a new
    // key and also overwrites one fixed key of its own.
    let acknowledged: Arc<Vec<AtomicU64>> =
        Arc::new((0..writers).map(|_| AtomicU64::new(0)).collect());
    let mut total = 0;
    for round in 0..rounds {
        let program = Program::start(directory.path(), settings);
        check(&program, &acknowledged, round).await;
        let stop = Arc::new(AtomicBool::new(false));
        let before: u64 = acknowledged.iter().map(|last| last.load(Ordering::SeqCst)).sum();
        let load: Vec<_> = (0..writers)
            .map(|writer| {
                let (acknowledged, stop) = (Arc::clone(&acknowledged), Arc::clone(&stop));
                let url = program.grpc.clone();
                tokio::spawn(async move {
                    let Ok(mut client) = KvServiceClient::connect(url).await else { return };
                    while !stop.load(Ordering::SeqCst) {
                        let number = acknowledged[writer].load(Ordering::SeqCst) + 1;
                        let fresh = put(format!("{writer}/{number}"), padded(number));
                        let fresh = client.put(fresh).await;
                        let same = client.put(put(format!("{writer}"), padded(number))).await;
                        if fresh.is_err() || same.is_err() {
                            return;
                        }
                        acknowledged[writer].store(number, Ordering::SeqCst);
                    }
                })
            })
            .collect();
        // Wait for enough acknowledged writes. The number differs by round, so that the kills come
        // at different moments.
        let wanted = before + 20 + round * 7 % 60;
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while acknowledged.iter().map(|last| last.load(Ordering::SeqCst)).sum::<u64>() < wanted {
            assert!(Instant::now() < deadline, "the load makes no progress in round {round}");
            tokio::time::sleep(Duration::from_micros(200)).await;
        }
        program.signal(Signal::KILL);
        stop.store(true, Ordering::SeqCst);
        for writer in load {
            writer.await.expect("no panic");
        }
        drop(program);
        total = acknowledged.iter().map(|last| last.load(Ordering::SeqCst)).sum();
    }
    let program = Program::start(directory.path(), settings);
    check(&program, &acknowledged, rounds).await;
    println!(
        "{settings:?}: {rounds} rounds of kill -9, {total} acknowledged pairs of writes, none lost"
    );
}

/// A number as JSON text of 2 KB.
fn padded(number: u64) -> String {
    format!("{number:<2000}")
}

async fn check(program: &Program, acknowledged: &[AtomicU64], round: u64) {
    let mut client = program.client().await;
    for (writer, last) in acknowledged.iter().enumerate() {
        let last = last.load(Ordering::SeqCst);
        if last == 0 {
            continue;
        }
        let same = client
            .get(get(writer.to_string()))
            .await
            .unwrap_or_else(|status| panic!("round {round}: {status}"));
        let stored: u64 = text(same.into_inner().content).trim().parse().expect("a number");
        assert!(
            stored == last || stored == last + 1,
            "round {round}: writer {writer} reads {stored}, {last} was acknowledged"
        );
        for number in last.saturating_sub(50).max(1)..=last {
            let found = client.get(get(format!("{writer}/{number}"))).await;
            let found = found.unwrap_or_else(|status| {
                panic!("round {round}: {writer}/{number} is lost: {status}")
            });
            assert_eq!(text(found.into_inner().content), padded(number));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sigterm_and_sigint_stop_it_with_code_0_and_nothing_is_lost() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    for (round, signal) in [Signal::TERM, Signal::INT].into_iter().enumerate() {
        let program = Program::start(directory.path(), &[]);
        let mut client = program.client().await;
        client.put(put(format!("k{round}"), "1")).await.expect("stored");
        program.signal(signal);
        assert_eq!(program.wait().code(), Some(0), "{signal:?}");
    }
    let program = Program::start(directory.path(), &[]);
    let mut client = program.client().await;
    for key in ["k0", "k1"] {
        client.get(get(key)).await.expect("there");
    }
    assert_eq!(client.get(get("k2")).await.expect_err("never stored").code(), Code::NotFound);
}

#[test]
fn a_data_directory_serves_one_process_and_keeps_its_engine() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let first = Program::start(directory.path(), &[]);
    let second = Program::try_start(directory.path(), &[]).err().expect("the directory is in use");
    assert!(second.contains("in use"), "{second}");
    first.signal(Signal::TERM);
    assert_eq!(first.wait().code(), Some(0));
    let other = ["kvstore.storage.engine=sled"];
    let other = Program::try_start(directory.path(), &other).err().expect("another engine");
    assert!(other.contains("set kvstore.storage.engine: lsm"), "{other}");
    for name in ["identity.json", "identity.json.copy"] {
        std::fs::write(directory.path().join("data").join(name), "{}").expect("writable");
    }
    let damaged = Program::try_start(directory.path(), &[]).err().expect("the identity is damaged");
    assert!(damaged.contains("identity.json is damaged"), "{damaged}");
}
