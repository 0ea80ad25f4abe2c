//! `kvstore test-server`: a temporary node whose lifetime is bound to a pipe.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, Stdio};

use serde_json::Value;

use crate::harness::program;

/// Starts the command with `temporary` as its temporary directory, among settings that it must ignore.
fn spawn(temporary: &Path, settings: &[&str]) -> Child {
    program()
        .arg("test-server")
        .args(settings.iter().flat_map(|setting| ["--set", setting]))
        .current_dir(temporary)
        .env("TMPDIR", temporary)
        .env("KVSTORE_GRPC_PORT", "invalid")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("starts")
}

fn announcement(server: &mut Child) -> Value {
    let mut line = String::new();
    BufReader::new(server.stdout.as_mut().expect("piped")).read_line(&mut line).expect("a line");
    serde_json::from_str(&line).expect("JSON")
}

fn exit_code(announcement: &Value, arguments: &[&str]) -> Option<i32> {
    let endpoint = announcement["grpc"].as_str().expect("a URL");
    let output = program().args(arguments).args(["--timeout=60s", "--endpoint", endpoint]).output();
    output.expect("runs").status.code()
}

fn file_count(directory: &Path) -> usize {
    fs::read_dir(directory).expect("a directory").count()
}

#[test]
fn servers_are_isolated_and_delete_their_data_after_a_byte_or_a_closed_pipe() {
    let directory = tempfile::tempdir().expect("a directory");
    fs::write(directory.path().join("application.yml"), "[invalid").expect("written");
    let mut servers = [(); 2].map(|()| spawn(directory.path(), &["kvstore.etcd.enabled=true"]));
    let [first, second] = servers.each_mut().map(announcement);

    assert_eq!(exit_code(&first, &["put", "a", "1"]), Some(0));
    assert_eq!(exit_code(&second, &["get", "a"]), Some(3));
    assert_ne!(first["etcd"], second["etcd"]);
    assert!(Path::new(first["log"].as_str().expect("a path")).is_file());

    let mut open_pipe = servers[0].stdin.take().expect("piped");
    open_pipe.write_all(b"\n").expect("written");
    for server in servers {
        let output = server.wait_with_output().expect("exits");
        assert!(output.status.success() && output.stdout.is_empty(), "{output:?}");
    }
    assert_eq!(file_count(directory.path()), 1, "only application.yml remains");
}

#[test]
fn server_that_is_abandoned_during_its_start_leaves_nothing() {
    let directory = tempfile::tempdir().expect("a directory");
    let output = spawn(directory.path(), &[]).wait_with_output().expect("exits");

    assert!(output.status.success(), "{output:?}");
    assert_eq!(file_count(directory.path()), 0);
}

#[test]
fn invalid_setting_is_reported_and_leaves_nothing() {
    let directory = tempfile::tempdir().expect("a directory");
    let output = spawn(directory.path(), &["server.port=x"]).wait_with_output().expect("exits");

    assert_eq!(output.status.code(), Some(4));
    assert!(String::from_utf8_lossy(&output.stderr).contains("server.port"), "{output:?}");
    assert_eq!(file_count(directory.path()), 0);
}
