//! A standalone node in its own process.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use kvstore::proto::v1::kv_service_client::KvServiceClient;

use crate::support::node::WAIT_TIMEOUT;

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
