//! Runs `kvstore test-server` for an application's tests.
//!
//! The command prints one JSON line when it is ready, and stops when its standard input receives a
//! byte or closes. The operating system closes that pipe even if the test is killed.

use std::fmt::Display;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::{Duration, Instant};
use std::{env, thread};

use parking_lot::Mutex;
use serde::Deserialize;
use tonic::Code;

use super::{Client, ClientBuilder, Error, Result};

const START_TIMEOUT: Duration = Duration::from_mins(1);
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Limits the wait for an exited process's messages, because its children may keep the pipe open.
const STDERR_TIMEOUT: Duration = Duration::from_secs(5);

const OUTPUT_BYTES_MAX: u64 = 64 << 10;

const REMEDY: &str = "set KVSTORE to the path of a kvstore binary newer than 0.5.0";

/// A real node for tests, with free ports and temporary data. It stops when it is dropped, or when the
/// test's process ends for any reason, so it can also be a `static`.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> kvstore_client::Result<()> {
/// let server = kvstore_client::TestServer::start()?;
/// assert_eq!(server.client().get("users/1").await?, None);
/// # Ok(()) }
/// ```
///
/// Starting and stopping block the thread, and need no runtime. Dropping the server panics if the node
/// has failed; [`Self::stop`] returns that error instead.
#[derive(Debug)]
#[must_use = "dropping the server stops it"]
#[non_exhaustive]
pub struct TestServer {
    process: Process,
    ready: ReadyLine,
    client: Client,
}

#[derive(Debug, Deserialize)]
struct ReadyLine {
    grpc: String,
    http: String,
    log: PathBuf,
}

impl TestServer {
    /// Starts the binary that `KVSTORE` names, or else `kvstore` on `PATH`, and waits until it is ready.
    pub fn start() -> Result<Self> {
        Self::builder().start()
    }

    /// Returns a builder for a server with settings or another binary.
    pub fn builder() -> TestServerBuilder {
        TestServerBuilder::default()
    }

    /// Returns a client, which ignores `KVSTORE_ENDPOINTS` and `KVSTORE_SECURITY_DIR`.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns a builder for another such client, with its own options and connections.
    pub fn client_builder(&self) -> ClientBuilder {
        ClientBuilder::isolated(self.endpoint())
    }

    /// Returns the gRPC URL.
    pub fn endpoint(&self) -> &str {
        &self.ready.grpc
    }

    /// Returns the URL of the REST API.
    pub fn http_url(&self) -> &str {
        &self.ready.http
    }

    /// Returns the path of the node's log, which is deleted when the node stops.
    pub fn log_path(&self) -> &Path {
        &self.ready.log
    }

    /// Stops the node and deletes its data. Fails if the node has crashed or does not stop.
    pub fn stop(mut self) -> Result<()> {
        self.shut_down()
    }

    fn shut_down(&mut self) -> Result<()> {
        self.client.close();

        let status = self.process.stop()?;
        if status.success() {
            return Ok(());
        }
        Err(failed(format!("the test server ended with {status}: {}", self.process.stderr())))
    }
}

impl Drop for TestServer {
    fn drop(&mut self) {
        if !self.process.is_stopped()
            && let Err(error) = self.shut_down()
        {
            // A second panic would abort all tests.
            assert!(thread::panicking(), "{error}");
        }
    }
}

/// Configures a [`TestServer`].
#[derive(Debug, Clone, Default)]
#[must_use]
#[non_exhaustive]
pub struct TestServerBuilder {
    binary: Option<PathBuf>,
    settings: Vec<String>,
}

impl TestServerBuilder {
    /// Sets the binary. The default is `KVSTORE`, or else `kvstore` on `PATH`.
    pub fn binary(mut self, path: impl Into<PathBuf>) -> Self {
        self.binary = Some(path.into());
        self
    }

    /// Adds a server setting, like `--set key=value`.
    pub fn set(mut self, key: &str, value: impl Display) -> Self {
        self.settings.push(format!("{key}={value}"));
        self
    }

    /// Starts the node, and waits up to 60 s until it is ready.
    pub fn start(self) -> Result<TestServer> {
        let variable = env::var_os("KVSTORE").filter(|path| !path.is_empty());
        let binary = self.binary.or(variable.map(Into::into)).unwrap_or_else(|| "kvstore".into());

        let mut process = Process::spawn(&binary, &self.settings).map_err(|cause| {
            failed(format!("cannot run {}: {cause}; {REMEDY}", binary.display()))
        })?;
        let ready = process.wait_until_ready(&binary)?;

        let client = ClientBuilder::isolated(&ready.grpc).build()?;
        Ok(TestServer { process, ready, client })
    }
}

/// The child process, which is stopped on drop.
#[derive(Debug)]
struct Process {
    child: Child,
    /// The mutex only makes the receiver `Sync`.
    stderr: Mutex<Receiver<String>>,
}

impl Process {
    fn spawn(binary: &Path, settings: &[String]) -> io::Result<Self> {
        let mut command = Command::new(binary);
        command.arg("test-server");
        for setting in settings {
            command.arg("--set").arg(setting);
        }
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;

        let mut pipe = child.stderr.take().expect("stderr is piped");
        let stderr = read_in_background(Box::new(move |output| {
            pipe.by_ref().take(OUTPUT_BYTES_MAX).read_to_end(output)?;
            // A full pipe would block the node.
            io::copy(&mut pipe, &mut io::sink()).map(drop)
        }));
        Ok(Self { child, stderr: Mutex::new(stderr) })
    }

    fn wait_until_ready(&mut self, binary: &Path) -> Result<ReadyLine> {
        let command = format!("`{} test-server`", binary.display());
        let pipe = self.child.stdout.take().expect("stdout is piped");
        let stdout = read_in_background(Box::new(move |output| {
            BufReader::new(pipe.take(OUTPUT_BYTES_MAX)).read_until(b'\n', output).map(drop)
        }));

        let line = stdout.recv_timeout(START_TIMEOUT).map_err(|_| {
            failed(format!("{command} was not ready within {START_TIMEOUT:?}; run it to see why"))
        })?;
        if !line.is_empty() {
            return serde_json::from_str(&line).map_err(|_| {
                failed(format!("{command} printed {line:?} instead of its addresses; {REMEDY}"))
            });
        }

        let status = self.stop()?;
        let stderr = self.stderr();
        let message = format!("{command} ended with {status} before it was ready: {stderr}");
        let is_wrong_binary = stderr.is_empty() || stderr.contains("subcommand");
        Err(failed(if is_wrong_binary { format!("{message}\n{REMEDY}") } else { message }))
    }

    fn is_stopped(&self) -> bool {
        self.child.stdin.is_none()
    }

    /// Requests a stop and waits for it. Kills the process after the timeout.
    fn stop(&mut self) -> Result<ExitStatus> {
        if let Some(mut stdin) = self.child.stdin.take() {
            // Closing is not enough if a forked process has a copy of the pipe. The write fails if
            // the node has already exited, which its status reports.
            let _ = stdin.write_all(b"\n");
        }

        let deadline = Instant::now() + STOP_TIMEOUT;
        while Instant::now() < deadline {
            match self.child.try_wait() {
                Ok(Some(status)) => return Ok(status),
                Ok(None) => thread::sleep(EXIT_POLL_INTERVAL),
                Err(cause) => {
                    return Err(failed(format!("cannot wait for the test server: {cause}")));
                }
            }
        }

        let _ = self.child.kill().and_then(|()| self.child.wait());
        Err(failed(format!("the test server did not stop within {STOP_TIMEOUT:?}, and was killed")))
    }

    /// Returns the messages of a process that has exited.
    fn stderr(&mut self) -> String {
        self.stderr.get_mut().recv_timeout(STDERR_TIMEOUT).unwrap_or_default()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if !self.is_stopped() {
            // The start has failed, and its error is the one to report.
            let _ = self.stop();
        }
    }
}

type PipeReader = dyn FnOnce(&mut Vec<u8>) -> io::Result<()> + Send;

/// Runs `read` on a thread, because pipes have no read timeout. After an error, the result is the text
/// that was read until then.
fn read_in_background(read: Box<PipeReader>) -> Receiver<String> {
    let (sender, receiver) = sync_channel(1);
    thread::spawn(move || {
        let mut output = Vec::new();
        let _ = read(&mut output);
        let _ = sender.send(String::from_utf8_lossy(&output).trim().to_owned());
    });
    receiver
}

fn failed(message: String) -> Error {
    Error::new(Code::FailedPrecondition, "TEST_SERVER_FAILED", message)
}
