//! One `kvstore serve` process, with its settings in the environment. It can be killed, paused,
//! stopped, and started again on the same directory and ports.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use kvstore_net::proto::admin::StatusRequest;
use kvstore_net::proto::admin::admin_service_client::AdminServiceClient;
use rustix::process::Signal;
use tonic::transport::{Channel, Endpoint};

use crate::WAIT_TIMEOUT;
use crate::harness::ports::{free_address, free_port};
use crate::harness::{ChildGuard, PROGRAM};

/// Timeout of the harness's own requests.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// The number of lines of a process's log that a failed test prints.
const LOG_LINES_SHOWN: usize = 30;

/// Names a binary that the nodes run instead of the one that Cargo built, for example the binary of
/// the release archive.
pub(crate) const PROGRAM_VARIABLE: &str = "KVSTORE_TEST_PROGRAM";

/// Returns the binary of the current release for the nodes.
pub(crate) fn current_program() -> PathBuf {
    let program = std::env::var_os(PROGRAM_VARIABLE).unwrap_or_else(|| PROGRAM.into());
    std::path::absolute(program).expect("the binary's path is not empty")
}

/// A node and, while it runs, its process.
pub(crate) struct Process {
    pub(crate) name: String,
    pub(crate) grpc: SocketAddr,
    /// The HTTP address of the node's health and metrics endpoints.
    pub(crate) http: SocketAddr,
    /// The binary to run at the next start.
    pub(crate) program: PathBuf,
    directory: PathBuf,
    environment: Vec<(String, String)>,
    child: Option<ChildGuard>,
    /// How often the node has been started.
    pub(crate) starts: u32,
}

impl Process {
    /// Creates a node without starting it. All its files go into `directory`.
    pub(crate) fn new(
        name: &str,
        grpc: SocketAddr,
        directory: &Path,
        environment: Vec<(String, String)>,
    ) -> Self {
        std::fs::create_dir_all(directory).expect("a directory for the node");
        let (name, directory) = (name.to_owned(), directory.to_owned());
        let http = free_address();
        Self {
            name,
            grpc,
            http,
            program: current_program(),
            directory,
            environment,
            child: None,
            starts: 0,
        }
    }

    /// Assigns a new IP and new ports for the next start.
    pub(crate) fn move_to(&mut self, ip: Ipv4Addr) {
        self.grpc = (ip, free_port()).into();
        self.http = (ip, free_port()).into();
    }

    /// Changes a setting for the node's next start.
    pub(crate) fn set(&mut self, name: &str, value: &str) {
        self.environment.retain(|(other, _)| other != name);
        self.environment.push((name.to_owned(), value.to_owned()));
    }

    /// Returns the node's settings as environment variable names and values.
    pub(crate) fn settings(&self) -> Vec<(String, String)> {
        self.environment.clone()
    }

    /// Removes all of the node's data.
    pub(crate) fn wipe(&self) {
        assert!(self.child.is_none(), "{} runs", self.name);
        std::fs::remove_dir_all(self.directory.join("data")).expect("it has been started before");
    }

    pub(crate) fn start(&mut self) {
        assert!(self.child.is_none(), "{} runs already", self.name);
        self.starts += 1;
        let log = File::create(self.log()).expect("a file for the log");
        let mut command = Command::new(&self.program);
        command
            .arg("serve")
            .current_dir(&self.directory)
            .env_clear()
            .envs(self.environment.iter().map(|(name, value)| (name, value)))
            .env("NODE_ID", &self.name)
            .env("NODE_HOST", self.grpc.ip().to_string())
            .env("SERVER_ADDRESS", self.grpc.ip().to_string())
            .env("SERVER_PORT", self.http.port().to_string())
            .env("KVSTORE_GRPC_PORT", self.grpc.port().to_string())
            .env("KVSTORE_STORAGE_DATADIR", "data")
            .env("LOGGING_FILE_PATH", "")
            .stdout(log.try_clone().expect("a file"))
            .stderr(log)
            .stdin(Stdio::null());
        self.child = Some(ChildGuard::spawn(&mut command));
    }

    /// Waits until the node is ready.
    pub(crate) async fn ready(&mut self) {
        // On a starved machine, a new cluster needs many elections.
        let deadline = Instant::now() + 4 * WAIT_TIMEOUT;
        loop {
            if let Some(status) = self.child.as_mut().and_then(ChildGuard::exit_status) {
                panic!(
                    "{} ended with {status} instead of getting ready:\n{}",
                    self.name,
                    self.tail()
                );
            }
            let Some(why) = self.not_ready().await else { return };
            let name = &self.name;
            assert!(Instant::now() < deadline, "{name} is not ready: {why}\n{}", self.tail());
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Returns the reason why the node is not ready, if it is not.
    async fn not_ready(&self) -> Option<String> {
        let Some(mut admin) = admin(self.grpc).await else {
            return Some("nobody listens".to_owned());
        };
        match admin.status(StatusRequest {}).await {
            Ok(status) if status.get_ref().ready => None,
            Ok(status) => Some(status.into_inner().not_ready_reason),
            Err(status) => Some(status.to_string()),
        }
    }

    pub(crate) fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(|child| child.id())
    }

    pub(crate) fn is_running(&self) -> bool {
        self.child.is_some()
    }

    /// Kills the process to simulate a crash, and waits until it has exited.
    pub(crate) fn kill(&mut self) {
        self.signal(Signal::KILL);
        self.wait();
    }

    pub(crate) fn pause(&self) {
        self.signal(Signal::STOP);
    }

    pub(crate) fn resume(&self) {
        self.signal(Signal::CONT);
    }

    /// True if the node has lost its data directory and is waiting to rejoin the cluster.
    pub(crate) fn is_waiting_to_rejoin(&self) -> bool {
        let log = self.log_text();
        let has = |text: &str| log.matches(text).count();
        has("waiting to rejoin under this node's old id") > 0
            && has("joined the cluster") == has("not joined the cluster")
    }

    /// True if the process has exited.
    pub(crate) fn has_ended(&mut self) -> bool {
        let child = self.child.as_mut().expect("it was started");
        child.exit_status().is_some()
    }

    /// Returns the path of a file in the node's working directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// Sends SIGTERM and waits for the process to exit.
    pub(crate) async fn stop(&mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.ended().await
    }

    /// Waits for the process to exit.
    pub(crate) async fn ended(&mut self) -> ExitStatus {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        let child = self.child.as_mut().expect("it runs");
        loop {
            if let Some(status) = child.exit_status() {
                self.child = None;
                return status;
            }
            assert!(Instant::now() < deadline, "{} does not end:\n{}", self.name, self.tail());
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Sends a signal without waiting, so that several nodes can be killed simultaneously.
    pub(crate) fn signal(&self, signal: Signal) {
        let child = self.child.as_ref().unwrap_or_else(|| panic!("{} does not run", self.name));
        child.signal(signal);
    }

    /// Waits for a killed process to exit.
    pub(crate) fn wait(&mut self) {
        let mut child = self.child.take().expect("it runs");
        child.wait().expect("it is ours");
    }

    fn log(&self) -> PathBuf {
        self.directory.join(format!("log.{}", self.starts))
    }

    /// True if the log of the node's most recent start contains the given text.
    pub(crate) fn has_logged(&self, word: &str) -> bool {
        std::fs::read_to_string(self.log()).is_ok_and(|log| log.contains(word))
    }

    /// Returns the newest log.
    pub(crate) fn log_text(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(self.log()).unwrap_or_default()).into_owned()
    }

    /// Returns the end of the newest log.
    pub(crate) fn tail(&self) -> String {
        let log = self.log_text();
        let lines: Vec<_> = log.lines().collect();
        let start = lines.len().saturating_sub(LOG_LINES_SHOWN);
        format!("--- {} ---\n{}", self.log().display(), lines[start..].join("\n"))
    }
}

/// Connects to a node, or returns `None` if it is not listening. Requests on the channel time out
/// after `ANSWER_MAX`.
pub(crate) async fn channel(grpc: SocketAddr) -> Option<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{grpc}")).expect("an address");
    endpoint.connect_timeout(ANSWER_MAX).timeout(ANSWER_MAX).connect().await.ok()
}

/// Returns an admin client.
pub(crate) async fn admin(grpc: SocketAddr) -> Option<AdminServiceClient<Channel>> {
    channel(grpc).await.map(AdminServiceClient::new)
}
