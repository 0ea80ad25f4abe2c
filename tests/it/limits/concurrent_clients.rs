//! Tests connection logging. A problem is logged once when it starts and once when it ends, and a
//! shutdown logs the connections that it abandoned.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Resource, Rlimit, Signal, kill_process, prlimit};
use tempfile::TempDir;
use tokio::io::AsyncReadExt as _;

use crate::support::node::eventually;

/// The built program, with its log in a file.
struct Program {
    child: Child,
    directory: TempDir,
    http: String,
}

impl Program {
    async fn start(settings: &[&str]) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let own = [
            "server.port=0",
            "kvstore.grpc.port=0",
            "logging.format=json",
            "logging.file.name=log",
        ];
        let child = Command::new(env!("CARGO_BIN_EXE_kvstore"))
            .arg("serve")
            .args(own.iter().chain(settings).flat_map(|setting| ["--set", setting]))
            .current_dir(directory.path())
            .env_clear()
            .stdout(Stdio::null())
            .spawn()
            .expect("the program is built");
        let mut program = Self { child, directory, http: String::new() };
        program.logs("ready", 1).await;
        let log = program.log();
        let ready = log.lines().find(|line| line.contains(r#""ready""#)).expect("it was found");
        let ready: serde_json::Value = serde_json::from_str(ready).expect("JSON");
        ready["http"].as_str().expect("an address").clone_into(&mut program.http);
        program
    }

    fn log(&self) -> String {
        fs::read_to_string(self.directory.path().join("log")).unwrap_or_default()
    }

    /// Waits until the log contains `text`, and checks that the number of occurrences equals
    /// `times`.
    async fn logs(&self, text: &str, times: usize) {
        eventually(text, || async { self.log().contains(text) }).await;
        assert_eq!(self.log().matches(text).count(), times, "{}", self.log());
    }

    /// Limits the process to `most` file descriptors.
    fn limit_files(&self, most: u64) {
        let pid = Pid::from_child(&self.child);
        let limit = Rlimit { current: Some(most), maximum: Some(4096) };
        prlimit(Some(pid), Resource::Nofile, limit).expect("it is ours");
    }

    /// Returns the lowest unused file descriptor of the process.
    fn next_file(&self) -> u64 {
        let open = format!("/proc/{}/fd", self.child.id());
        (0..u64::MAX)
            .find(|number| !Path::new(&open).join(number.to_string()).is_symlink())
            .expect("one")
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn descriptor_exhaustion_is_logged_once_and_the_node_recovers() {
    let program = Program::start(&[]).await;
    program.limit_files(program.next_file());
    let asked = tokio::spawn(reqwest::get(format!("http://{}/actuator/health", program.http)));
    program.logs("connections cannot be accepted", 1).await;
    program.limit_files(1024);
    assert_eq!(asked.await.expect("no panic").expect("an answer").status(), 200);
    program.logs("connections are accepted again", 1).await;
    program.logs("connections cannot be accepted", 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_above_the_limit_are_logged_once() {
    let program = Program::start(&["kvstore.http2.connections-max=1"]).await;
    let _first = TcpStream::connect(&program.http).expect("it listens");
    for _ in 0..20 {
        let mut further = tokio::net::TcpStream::connect(&program.http).await.expect("it listens");
        // The node closes or resets each connection beyond the limit.
        assert!(matches!(further.read(&mut [0]).await, Ok(0) | Err(_)));
    }
    program.logs("reached kvstore.http2.connections-max", 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn shutdown_logs_incomplete_requests() {
    let program = Program::start(&[]).await;
    let mut half = TcpStream::connect(&program.http).expect("it listens");
    let head = "PUT /api/v1/json/k HTTP/1.1\r\nhost: a\r\nexpect: 100-continue\r\ncontent-length: 9\r\n\r\n";
    half.write_all(head.as_bytes()).expect("it is open");
    // `100 Continue` shows that the node is waiting for the body.
    half.read_exact(&mut [0; 25]).expect("100 Continue");
    kill_process(Pid::from_child(&program.child), Signal::TERM).expect("it is ours");
    program.logs("1 requests or connections did not end within 3s of the stop", 1).await;
}
