//! Tests the built program with signals, terminals and rotated logs.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::harness::ChildGuard;
use crate::support::node::{WAIT_TIMEOUT, put};
use crate::support::process::{Program, serve};

/// Waits until the file holds `word`.
pub(crate) fn wait_for(path: &Path, word: &str) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !std::fs::read_to_string(path).unwrap_or_default().contains(word) {
        assert!(Instant::now() < deadline, "{} does not hold {word}", path.display());
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_stop_signals_terminate_a_node() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let program = Program::start(directory.path(), &[]);
    let mut client = program.client().await;
    // Send the signals from SIGHUP upwards, including the first and the last real-time signal. Skip
    // the signals that report a program fault, SIGTERM, SIGINT, SIGQUIT, and the signals that pause
    // the process.
    for signal in [1, 10, 12, 13, 14, 16, 24, 25, 26, 27, 29, 30, 34, 64] {
        // Use the shell, because rustix has no safe way to name a real-time signal.
        let sent =
            Command::new("sh").arg("-c").arg(format!("kill -{signal} {}", program.id())).status();
        assert!(sent.expect("the shell runs").success());
        let stored = client.put(put(format!("k{signal}"), "1")).await;
        stored.unwrap_or_else(|status| panic!("signal {signal}: {status}"));
    }
    program.signal(Signal::QUIT);
    assert_eq!(program.wait().code(), Some(0));
}

#[test]
fn sighup_reopens_the_log() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let (log, old) = (directory.path().join("kv.log"), directory.path().join("kv.log.1"));
    let program = Program::start(directory.path(), &["logging.file.name=kv.log"]);
    wait_for(&log, "ready");
    std::fs::rename(&log, &old).expect("the log is there");
    std::fs::write(&log, "").expect("a file as logrotate creates it");
    program.signal(Signal::HUP);
    wait_for(&log, "SIGHUP");
    program.signal(Signal::TERM);
    assert_eq!(program.wait().code(), Some(0));
    wait_for(&log, "stopped");
}

#[test]
fn closed_stdout_does_not_block_the_node() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut command = serve(directory.path(), &["logging.file.name=kv.log"]);
    let mut child = ChildGuard::spawn(command.stdout(Stdio::piped()));
    let mut lines = BufReader::new(child.stdout.take().expect("a pipe")).lines();
    let ready = lines.any(|line| line.is_ok_and(|line| line.contains("ready")));
    drop(lines);
    assert!(ready, "it does not start");
    child.signal(Signal::HUP);
    wait_for(&directory.path().join("kv.log"), "standard output cannot be written");
    child.signal(Signal::TERM);
    assert_eq!(child.wait().expect("it is ours").code(), Some(0));
}
