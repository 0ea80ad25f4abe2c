//! Measures the CPU time of the client and server processes, and manages the server that `--self`
//! starts.

use std::ffi::OsStr;
use std::io::{BufRead as _, BufReader};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::{Duration, Instant};
use std::{fs, thread};

use kvstore_net::Endpoint;
use kvstore_net::tls::CallerSecurity;
use rustix::process::{Pid, Signal, kill_process};
use rustix::time::{ClockId, clock_gettime};

use super::args::temporary_directory;
use super::{Error, system};

/// The timeout for the server to start or stop.
const SERVER_TIMEOUT: Duration = Duration::from_secs(30);

/// The name of the server's certificate directory. The next constant is the server's node name
/// within that directory.
const SECURED: &str = "security";
const NODE: &str = "node1";

/// The unit of CPU times in `/proc/PID/stat`. `USER_HZ` is fixed at 100 in the Linux ABI.
const TICK: Duration = Duration::from_millis(10);

/// Returns the CPU time that this process has used.
pub(super) fn own_cpu() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default()
}

/// Reads the CPU time of a server on this machine.
#[derive(Debug, Clone)]
pub(super) struct ServerCpu {
    pid: u32,
}

impl ServerCpu {
    /// Creates a CPU time reader for process `pid`, which must exist.
    pub(super) fn new(pid: u32) -> Result<Self, Error> {
        let server = Self { pid };
        server.used()?;
        Ok(server)
    }

    /// Returns the server's total CPU time, with 10 ms resolution. Includes threads that have
    /// exited.
    pub(super) fn used(&self) -> Result<Duration, Error> {
        let path = format!("/proc/{}/stat", self.pid);
        let stat = fs::read_to_string(&path)
            .map_err(|error| Error::Server(format!("cannot read {path}: {error}")))?;
        cpu_of(&stat).ok_or_else(|| {
            Error::Server(format!("{path} does not have the format described in proc(5)"))
        })
    }
}

/// Returns the sum of user and system time (fields 14 and 15) from `/proc/PID/stat`. The process
/// name, in parentheses, may contain any characters.
fn cpu_of(stat: &str) -> Option<Duration> {
    let (_, after_name) = stat.rsplit_once(')')?;
    let mut fields = after_name.split_ascii_whitespace().skip(11);
    let user: u32 = fields.next()?.parse().ok()?;
    let system: u32 = fields.next()?.parse().ok()?;
    Some(TICK * user + TICK * system)
}

/// A server running as a child process of this binary. Dropping it stops the server and removes its
/// directory.
pub(super) struct OwnServer {
    child: Child,
    directory: PathBuf,
    pub(super) grpc: Endpoint,
    pub(super) http: Endpoint,
    /// The client credentials, if the server uses TLS.
    pub(super) security: Option<CallerSecurity>,
}

impl OwnServer {
    /// Starts a server on free ports and waits until it is ready. If `secure` is true, the server
    /// accepts both TLS and plaintext connections.
    pub(super) fn start(settings: &[String], secure: bool) -> Result<Self, Error> {
        let program = std::env::current_exe().map_err(system("the path of this program"))?;
        Self::start_program(&program, settings, secure)
    }

    fn start_program(program: &Path, settings: &[String], secure: bool) -> Result<Self, Error> {
        let directory = temporary_directory();
        fs::create_dir(&directory).map_err(system("a temporary directory"))?;
        let secured = directory.join(SECURED);
        if secure {
            let node = format!("{NODE}=127.0.0.1");
            let words = ["cert", "create", &node, "--out"].map(OsStr::new);
            run(program, &secured, &[&words[..], &[secured.as_os_str()]].concat())?;
        }
        let node = if secure { secured.join(NODE) } else { PathBuf::new() };
        let mut command = Command::new(program);
        let mut set = vec![
            "server.address=127.0.0.1".to_owned(),
            "server.port=0".to_owned(),
            "kvstore.grpc.port=0".to_owned(),
            "kvstore.storage.engine=memory".to_owned(),
            format!("kvstore.storage.data-dir={}", directory.join("data").display()),
            // Set the security directory even without TLS. Otherwise the server would inherit
            // `KVSTORE_SECURITY_DIR`, which names the client's directory.
            format!("kvstore.security.dir={}", node.display()),
            "kvstore.security.required=false".to_owned(),
        ];
        set.extend(settings.iter().cloned());
        set.extend(
            ["logging.file.name=", "logging.level=info", "logging.format=json"].map(str::to_owned),
        );
        command.arg("serve").args(set.iter().flat_map(|setting| ["--set", setting]));
        // Run in another directory so that the user's `application.yml` is not loaded, and in
        // another process group so that Ctrl-C reaches only this process.
        command.current_dir(&directory).process_group(0);
        command.stdin(Stdio::null()).stdout(Stdio::piped());
        let child = command.spawn().map_err(|error| {
            let _ = fs::remove_dir_all(&directory);
            system("to start the server")(error)
        })?;
        // From here on, `Drop` cleans up on failure.
        let nowhere: Endpoint = Endpoint::DEFAULT.parse().expect("the default endpoint is valid");
        let mut server =
            Self { child, directory, grpc: nowhere.clone(), http: nowhere, security: None };
        let log = server.child.stdout.take().expect("the server's stdout is piped");
        let (ready, is_ready) = sync_channel(1);
        let named = thread::Builder::new().name("server log".to_owned());
        named.spawn(move || watch(log, &ready)).map_err(system("a thread"))?;
        match is_ready.recv_timeout(SERVER_TIMEOUT) {
            Ok((grpc, http)) => {
                (server.grpc, server.http) = (grpc, http);
                if secure {
                    server.security = Some(make_token(program, &secured, &server.grpc)?);
                }
                Ok(server)
            }
            Err(_) => Err(Error::Server(
                "the server did not become ready; see its error above".to_owned(),
            )),
        }
    }

    pub(super) fn pid(&self) -> u32 {
        self.child.id()
    }
}

/// Creates an admin token on the server at `grpc`, and returns client credentials that use it.
fn make_token(program: &Path, secured: &Path, grpc: &Endpoint) -> Result<CallerSecurity, Error> {
    let (out, endpoint) = (secured.join("caller"), grpc.clone().secured().url());
    let words = ["token", "create", "admin", "--endpoint", &endpoint, "--out"].map(OsStr::new);
    run(program, &secured.join("admin"), &[&words[..], &[out.as_os_str()]].concat())?;
    CallerSecurity::read(&out).map_err(|unfit| Error::Server(unfit.to_string()))
}

/// Runs a subcommand of this binary to set up the server's security.
fn run(program: &Path, security: &Path, words: &[&OsStr]) -> Result<(), Error> {
    let mut command = Command::new(program);
    command.args(words).env("KVSTORE_SECURITY_DIR", security).stdout(Stdio::null());
    let ended = command.status().map_err(system("to start this program"))?;
    if ended.success() {
        return Ok(());
    }
    Err(Error::Server("failed to set up the server's security; see the error above".to_owned()))
}

/// Reads the server's log, and sends the server's addresses to `ready` once the server is ready.
/// Then keeps draining the log, so that the pipe never fills.
fn watch(log: ChildStdout, ready: &SyncSender<(Endpoint, Endpoint)>) {
    for line in BufReader::new(log).lines().map_while(Result::ok) {
        if let Some(addresses) = addresses(&line) {
            let _ = ready.try_send(addresses);
        }
    }
}

/// Parses the gRPC and HTTP addresses from the `ready` log line.
fn addresses(line: &str) -> Option<(Endpoint, Endpoint)> {
    let line: serde_json::Value = serde_json::from_str(line).ok()?;
    if line["message"] != "ready" {
        return None;
    }
    Some((line["grpc"].as_str()?.parse().ok()?, line["http"].as_str()?.parse().ok()?))
}

/// Sends a signal to a process that may have ended.
pub(super) fn signal(pid: u32, signal: Signal) {
    if let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) {
        let _ = kill_process(pid, signal);
    }
}

impl Drop for OwnServer {
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            signal(self.child.id(), Signal::TERM);
            let deadline = Instant::now() + SERVER_TIMEOUT;
            while matches!(self.child.try_wait(), Ok(None)) {
                if Instant::now() > deadline {
                    let _ = self.child.kill();
                    let _ = self.child.wait();
                }
                thread::sleep(Duration::from_millis(5));
            }
        }
        let _ = fs::remove_dir_all(&self.directory);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_is_parsed_after_an_arbitrary_process_name() {
        let stat = "77 (a ) b) S 1 2 3 4 5 6 7 8 9 10 150 250 0 0 20 0 9 0 1 2 3";
        assert_eq!(cpu_of(stat), Some(Duration::from_secs(4)));
        for broken in ["", "77 (a) S 1 2", "77 (a) S 1 2 3 4 5 6 7 8 9 10 x 1"] {
            assert_eq!(cpu_of(broken), None, "{broken}");
        }
    }

    #[test]
    fn cpu_time_grows_with_work() {
        let server = ServerCpu::new(std::process::id()).expect("this process is there");
        let (own, read) = (own_cpu(), server.used().expect("readable"));
        let mut number = 1_u64;
        while own_cpu() < own + Duration::from_millis(30) {
            number = std::hint::black_box(number.wrapping_mul(3));
        }
        assert!(server.used().expect("readable") > read);
        assert!(ServerCpu::new(u32::MAX).is_err());
    }

    #[test]
    fn the_addresses_are_in_the_line_that_says_ready() {
        let line = r#"{"message":"ready","http":"127.0.0.1:8080","grpc":"127.0.0.1:9090"}"#;
        let (grpc, http) = addresses(line).expect("ready");
        assert_eq!(
            (grpc.to_string().as_str(), http.to_string().as_str()),
            ("127.0.0.1:9090", "127.0.0.1:8080")
        );
        for line in ["", "{}", r#"{"message":"stopping","http":"a:1","grpc":"a:2"}"#] {
            assert!(addresses(line).is_none(), "{line}");
        }
    }

    #[test]
    fn server_that_exits_immediately_is_reported_as_not_ready() {
        let error =
            OwnServer::start_program(Path::new("true"), &[], false).err().expect("no server");
        assert!(error.to_string().contains("did not become ready"), "{error}");
    }
}
