//! Tests the built binary as a process: SIGKILL, graceful stops, and the data directory lock.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use kvstore::proto::v1::kv_service_client::KvServiceClient;
use tonic::Code;

use crate::node::{WAIT_TIMEOUT, get, put, text};

/// Number of kill -9 rounds. `KVSTORE_TEST_KILLS` overrides it.
const KILLS: u64 = 20;

/// Number of kill -9 rounds for sled, the baseline engine.
const KILLS_OF_SLED: u64 = 3;

pub(crate) struct Program {
    child: Child,
    pub(crate) grpc: String,
    pub(crate) http: String,
}

impl Program {
    pub(crate) fn start(directory: &Path, settings: &[&str]) -> Self {
        Self::try_start(directory, settings)
            .unwrap_or_else(|output| panic!("it does not start: {output}"))
    }

    /// Starts the program and waits until it is ready. If it ends instead, returns its log.
    pub(crate) fn try_start(directory: &Path, settings: &[&str]) -> Result<Self, String> {
        let set =
            ["server.port=0", "kvstore.grpc.port=0", "logging.format=json", "logging.file.name="];
        let set = set.iter().chain(settings).flat_map(|setting| ["--set", setting]);
        #[expect(clippy::zombie_processes, reason = "Drop kills and waits")]
        let mut child = Command::new(env!("CARGO_BIN_EXE_kvstore"))
            .arg("serve")
            .args(set)
            .current_dir(directory)
            .env_clear()
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the program is built");
        let mut log = String::new();
        let mut lines = BufReader::new(child.stdout.take().expect("a pipe"));
        loop {
            let mut line = String::new();
            if lines.read_line(&mut line).expect("a pipe") == 0 {
                let output = child.wait_with_output().expect("it ended");
                return Err(format!("{log}{}", String::from_utf8_lossy(&output.stderr)));
            }
            if let Some((grpc, http)) = ready(&line) {
                // Keep draining the log, so that the pipe does not fill.
                std::thread::spawn(move || std::io::copy(&mut lines, &mut std::io::sink()));
                return Ok(Self { child, grpc, http });
            }
            log.push_str(&line);
        }
    }

    pub(crate) async fn client(&self) -> KvServiceClient<tonic::transport::Channel> {
        KvServiceClient::connect(self.grpc.clone()).await.expect("it listens")
    }

    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn signal(&self, signal: &str) {
        let sent = Command::new("kill").args([signal, &self.child.id().to_string()]).status();
        assert!(sent.expect("kill is there").success());
    }

    pub(crate) fn wait(mut self) -> std::process::ExitStatus {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            if let Some(status) = self.child.try_wait().expect("it is ours") {
                return status;
            }
            assert!(Instant::now() < deadline, "it does not end");
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Parses the gRPC and HTTP addresses from the node's "ready" log line.
fn ready(line: &str) -> Option<(String, String)> {
    let line: serde_json::Value = serde_json::from_str(line).ok()?;
    let address = |name: &str| Some(format!("http://{}", line[name].as_str()?));
    address("grpc").zip(address("http")).filter(|_| line["message"] == "ready")
}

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
        program.signal("-9");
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
    for (round, signal) in ["-TERM", "-INT"].into_iter().enumerate() {
        let program = Program::start(directory.path(), &[]);
        let mut client = program.client().await;
        client.put(put(format!("k{round}"), "1")).await.expect("stored");
        program.signal(signal);
        assert_eq!(program.wait().code(), Some(0), "{signal}");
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
    first.signal("-TERM");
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
