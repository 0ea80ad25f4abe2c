//! A node in its own process.

use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use kvstore_net::proto::v1::kv_service_client::KvServiceClient;
use rustix::process::Signal;
use tempfile::NamedTempFile;

use crate::harness::{ChildGuard, WAIT_TIMEOUT, program};

/// Returns the command for a node in `directory`. By default the kernel chooses the ports.
pub(crate) fn serve(directory: &Path, settings: &[&str]) -> Command {
    let defaults =
        ["server.port=0", "kvstore.grpc.port=0", "logging.format=json", "logging.file.name="];

    let mut command = program();
    command.arg("serve").current_dir(directory).stdin(Stdio::null());
    command.args(defaults.iter().chain(settings).flat_map(|setting| ["--set", setting]));
    command
}

pub(crate) struct Program {
    child: ChildGuard,
    log: NamedTempFile,
    pub(crate) grpc: String,
    pub(crate) http: String,
}

impl Program {
    pub(crate) fn start(directory: &Path, settings: &[&str]) -> Self {
        Self::try_start(directory, settings)
            .unwrap_or_else(|log| panic!("the node does not start: {log}"))
    }

    /// Starts a node and waits until it is ready. If it exits instead, returns its log.
    pub(crate) fn try_start(directory: &Path, settings: &[&str]) -> Result<Self, String> {
        Self::spawn(&mut serve(directory, settings))
    }

    /// Like [`Self::try_start`], for a command from [`serve`].
    pub(crate) fn spawn(command: &mut Command) -> Result<Self, String> {
        let log = NamedTempFile::new().expect("a file for the log");
        let output = || log.as_file().try_clone().expect("a file descriptor");
        let child = ChildGuard::spawn(command.stdout(output()).stderr(output()));

        let mut node = Self { child, log, grpc: String::new(), http: String::new() };
        (node.grpc, node.http) = node.poll("start", |node| match node.child.exit_status() {
            Some(_) => Some(Err(node.log())),
            None => node.log().lines().find_map(ready).map(Ok),
        })?;
        Ok(node)
    }

    pub(crate) async fn client(&self) -> KvServiceClient<tonic::transport::Channel> {
        KvServiceClient::connect(self.grpc.clone()).await.expect("it listens")
    }

    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    /// Returns what the node has written to stdout and stderr.
    pub(crate) fn log(&self) -> String {
        let bytes = std::fs::read(self.log.path()).expect("the log exists");
        String::from_utf8_lossy(&bytes).into_owned()
    }

    pub(crate) fn signal(&self, signal: Signal) {
        self.child.signal(signal);
    }

    pub(crate) fn wait(mut self) -> ExitStatus {
        self.poll("exit", |node| node.child.exit_status())
    }

    /// Shuts the node down, and returns its complete log.
    pub(crate) fn stop(mut self) -> String {
        self.signal(Signal::TERM);
        let status = self.poll("exit", |node| node.child.exit_status());
        assert!(status.success(), "{status}: {}", self.log());
        self.log()
    }

    fn poll<T>(&mut self, action: &str, check: impl Fn(&mut Self) -> Option<T>) -> T {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            if let Some(result) = check(self) {
                return result;
            }
            assert!(Instant::now() < deadline, "the node does not {action}: {}", self.log());
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

/// Parses the gRPC and HTTP addresses from the node's "ready" log line.
fn ready(line: &str) -> Option<(String, String)> {
    let line: serde_json::Value = serde_json::from_str(line).ok()?;
    let address = |name: &str| Some(format!("http://{}", line[name].as_str()?));
    address("grpc").zip(address("http")).filter(|_| line["message"] == "ready")
}
