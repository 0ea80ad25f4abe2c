//! Tests where a node writes its log, and what the log says at startup.

use std::fs;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::Path;
use std::process::Stdio;

use rustix::process::Signal;

use super::signals::wait_for;
use crate::harness::{ChildGuard, program};
use crate::support::cli::run;
use crate::support::node::{get, put, text};
use crate::support::process::Program;

/// Runs a node without logging settings until it is ready, and returns its standard output.
fn run_with_defaults(directory: &Path, options: &[&str]) -> String {
    let output = tempfile::NamedTempFile::new().expect("a temporary file");
    let mut command = program();
    command.args(["serve", "--port=0", "--grpc-port=0"]).args(options).current_dir(directory);
    command.stdin(Stdio::null()).stdout(output.reopen().expect("the file exists"));

    let mut node = ChildGuard::spawn(&mut command);
    wait_for(output.path(), " ready ");
    node.signal(Signal::TERM);
    assert!(node.wait().expect("it is ours").success());
    fs::read_to_string(output.path()).expect("the log is text")
}

#[test]
fn default_log_is_in_a_private_logs_directory() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let output = run_with_defaults(directory.path(), &[]);
    assert!(output.contains(" shards=1 ") && !output.contains("WARN"), "{output}");

    let logs = directory.path().join("logs");
    assert_eq!(fs::read_to_string(logs.join("kvstore.log")).expect("the log exists"), output);
    assert_eq!(logs.metadata().expect("it exists").permissions().mode() & 0o077, 0);
}

#[test]
fn working_directory_can_be_the_data_directory() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    for _ in 0..2 {
        run_with_defaults(directory.path(), &["--data-dir=."]);
    }
}

#[test]
fn only_a_configured_log_file_must_be_writable() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    fs::write(directory.path().join("logs"), "").expect("a file in the directory's place");

    let output = run_with_defaults(directory.path(), &[]);
    assert!(output.contains("logging to standard output only"), "{output}");

    let failed = Program::try_start(directory.path(), &["logging.file.path=logs"]);
    let error = failed.err().expect("the node does not start");
    assert!(error.contains("log file logs/kvstore.log"), "{error}");
}

#[test]
fn log_files_are_bounded_unless_rotation_is_disabled() {
    for (max_size, expected) in [("1", 3), ("0", 1)] {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let max_size = format!("--set=logging.file.max-size={max_size}");
        for _ in 0..2 {
            run_with_defaults(directory.path(), &[&max_size, "--set=logging.file.max-history=2"]);
        }

        let files = fs::read_dir(directory.path().join("logs")).expect("the directory exists");
        assert_eq!(files.count(), expected, "{max_size}");
    }
}

#[test]
fn lone_node_says_that_it_keeps_one_copy() {
    for (factor, is_reported) in [(3, true), (1, false)] {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let settings = format!("kvstore:\n  hash-ring:\n    replication-factor: {factor}\n");
        fs::write(directory.path().join("application.yml"), settings).expect("writable");
        let node = Program::start(directory.path(), &[]);

        let report = run(program().args(["doctor", "--endpoint", &node.grpc]), b"").done();
        assert_eq!(report.contains("keeps one copy"), is_reported, "{report}");
        assert_eq!(node.log().contains("keeps one copy"), is_reported, "{}", node.log());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_logs_a_torn_record() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let kill = |node: Program| {
        node.signal(Signal::KILL);
        node.wait();
    };
    kill(Program::start(directory.path(), &[]));

    let node = Program::start(directory.path(), &[]);
    assert!(!node.log().contains("torn"), "{}", node.log());
    node.client().await.put(put("kept", r#""last value""#)).await.expect("stored");
    kill(node);

    // The unused part of a segment has zeros, so bytes in it look like an incomplete write.
    let files = fs::read_dir(directory.path().join("data/raft")).expect("the log exists");
    let segments = files.map(|file| file.expect("an entry").path()).filter_map(|path| {
        let bytes = fs::read(&path).ok()?;
        Some((path, bytes.windows(10).position(|it| it == b"last value")?))
    });
    let (path, value_offset) = segments.max().expect("a segment has the value");
    let segment = fs::File::options().write(true).open(&path).expect("writable");
    segment.write_all_at(b"torn", value_offset as u64 + 8192).expect("writable");

    let node = Program::start(directory.path(), &[]);
    let name = path.file_name().expect("a name").to_string_lossy();
    let log = node.log();
    assert!(log.lines().any(|it| it.contains("torn record") && it.contains(&*name)), "{log}");
    let kept = node.client().await.get(get("kept")).await.expect("it is there").into_inner();
    assert_eq!(text(kept.content), r#""last value""#);
}
