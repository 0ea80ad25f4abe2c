//! Tests connection logging. A problem is logged once when it starts and once when it ends, and a
//! shutdown logs the connections that it abandoned.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;

use rustix::process::{Pid, Resource, Rlimit, Signal, prlimit};
use tempfile::TempDir;
use tokio::io::AsyncReadExt as _;

use crate::support::node::eventually;
use crate::support::process::Program;

/// A node process with its own directory.
struct Node {
    process: Program,
    http: String,
    _directory: TempDir,
}

impl Node {
    fn start(settings: &[&str]) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let process = Program::start(directory.path(), settings);
        let http = process.http.replace("http://", "");
        Self { process, http, _directory: directory }
    }

    /// Waits until the log contains `text`, and checks that the number of occurrences equals
    /// `times`.
    async fn logs(&self, text: &str, times: usize) {
        eventually(text, || async { self.process.log().contains(text) }).await;
        assert_eq!(self.process.log().matches(text).count(), times, "{}", self.process.log());
    }

    /// Limits the process to `most` file descriptors.
    fn limit_files(&self, most: u64) {
        let pid = Pid::from_raw(self.process.id().cast_signed()).expect("a process id");
        let limit = Rlimit { current: Some(most), maximum: Some(4096) };
        prlimit(Some(pid), Resource::Nofile, limit).expect("it is ours");
    }

    /// Returns the lowest unused file descriptor of the process.
    fn next_file(&self) -> u64 {
        let open = format!("/proc/{}/fd", self.process.id());
        (0..u64::MAX)
            .find(|number| !Path::new(&open).join(number.to_string()).is_symlink())
            .expect("one")
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn descriptor_exhaustion_is_logged_once_and_the_node_recovers() {
    let node = Node::start(&[]);
    node.limit_files(node.next_file());
    let asked = tokio::spawn(reqwest::get(format!("http://{}/actuator/health", node.http)));
    node.logs("connections cannot be accepted", 1).await;
    node.limit_files(1024);
    assert_eq!(asked.await.expect("no panic").expect("an answer").status(), 200);
    node.logs("connections are accepted again", 1).await;
    node.logs("connections cannot be accepted", 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_above_the_limit_are_logged_once() {
    let node = Node::start(&["kvstore.http2.connections-max=1"]);
    let _first = TcpStream::connect(&node.http).expect("it listens");
    for _ in 0..20 {
        let mut further = tokio::net::TcpStream::connect(&node.http).await.expect("it listens");
        // The node closes or resets each connection beyond the limit.
        assert!(matches!(further.read(&mut [0]).await, Ok(0) | Err(_)));
    }
    node.logs("reached kvstore.http2.connections-max", 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn shutdown_logs_incomplete_requests() {
    let node = Node::start(&[]);
    let mut half = TcpStream::connect(&node.http).expect("it listens");
    let head = "PUT /api/v1/json/k HTTP/1.1\r\nhost: a\r\nexpect: 100-continue\r\ncontent-length: 9\r\n\r\n";
    half.write_all(head.as_bytes()).expect("it is open");
    // `100 Continue` shows that the node is waiting for the body.
    half.read_exact(&mut [0; 25]).expect("100 Continue");
    node.process.signal(Signal::TERM);
    node.logs("1 requests or connections did not end within 3s of the stop", 1).await;
}
