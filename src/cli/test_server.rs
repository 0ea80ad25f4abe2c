//! `kvstore test-server`: runs a temporary node for an application's tests.
//!
//! The clients' test helpers start this command, and hold a pipe to its standard input. The kernel
//! closes that pipe however the test ends, so the node never outlives the test. One byte stops the node
//! too, because a forked child of the test may have inherited the pipe.

use std::fs::File;
use std::io::{self, IsTerminal as _, Read as _, Write as _};
use std::net::SocketAddr;
use std::os::fd::AsFd as _;
use std::path::Path;
use std::thread;
use std::time::Duration;

use kvstore_config::{self as config, NodeSettings, Sources};
use kvstore_server::{self as server, ProcessOptions, StartupEvent};
use kvstore_tools::error::{Error, Result};
use rustix::process::{Signal, getpid, kill_process, setpgid};
use serde_json::json;

pub(super) const HELP: &str =
    "The node uses free ports and a temporary directory, and reads neither application.yml nor
environment variables. When it is ready, it prints one JSON line with the URLs `grpc`, `http` and
`etcd`, and the path `log`. It stops and deletes the directory when standard input receives a byte
or closes. Each client library has a test helper that runs this command.";

/// `kvstore test-server`.
#[derive(clap::Args)]
pub(super) struct TestServerArgs {
    /// Set a configuration key; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
}

impl TestServerArgs {
    /// Serves until standard input or a signal stops the node.
    pub(super) fn run(self) -> Result<()> {
        // Leave the test's process group, so that the node survives Ctrl-C in a debugger, and can delete
        // its data after the group is killed. This fails only for a process that already leads a group.
        if !io::stdin().is_terminal() {
            let _ = setpgid(None, None);
        }

        let directory = tempfile::Builder::new().prefix("kvstore-test-").tempdir();
        let directory = directory.map_err(Error::of_io("cannot create a temporary directory"))?;
        let settings = self.settings(directory.path()).map_err(Error::of_settings)?;
        let log = directory.path().join("kvstore.log");
        let output = redirect_stdout(&log).map_err(Error::of_io("cannot create the log file"))?;

        let scheme = if settings.config.security.dir.is_some() { "https" } else { "http" };
        let url = |address: SocketAddr| format!("{scheme}://{address}");
        let observe = |event| match event {
            StartupEvent::HandlesSignals => drop(thread::spawn(stop_on_input)),
            StartupEvent::Ready { http, grpc, etcd } => {
                let line = json!({
                    "grpc": grpc.map(url),
                    "http": url(http),
                    "etcd": etcd.map(url),
                    "log": log.to_string_lossy(),
                });
                // A closed pipe means that the test has ended, which also closes standard input.
                let _ = (&output).write_all(format!("{line}\n").as_bytes());
            }
        };

        // The test may be blocked until this process exits, and then cannot close its connections.
        let options = ProcessOptions { observe: &observe, drain_timeout: Duration::ZERO };
        let served = server::run_node_with(&settings, options);

        // Unlike `serve`, report every error here, because the log is about to be deleted.
        served.map_err(|error| Error::WithCode(error.exit_code(), Box::new(error.into())))?;
        directory.close().map_err(Error::of_io("cannot delete the temporary directory"))
    }

    /// Returns the settings of a node in `directory`. `--set` overrides the ports and paths too.
    fn settings(self, directory: &Path) -> Result<NodeSettings> {
        let variable = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        let mut sources = Sources {
            working_dir: directory.to_owned(),
            file: None,
            profile: None,
            set: self.set,
            options: Vec::new(),
            environment: vec![
                variable("SERVER_PORT", "0"),
                variable("KVSTORE_GRPC_PORT", "0"),
                variable("LOGGING_FILE_PATH", ""),
                variable("KVSTORE_STORAGE_DATADIR", &directory.join("data").to_string_lossy()),
                variable("KVSTORE_BACKUP_DIR", &directory.join("backups").to_string_lossy()),
            ],
            memory: config::memory(),
        };

        // An etcd port is an error outside etcd mode.
        if config::load_settings(&sources)?.config.etcd.enabled {
            sources.environment.push(variable("KVSTORE_ETCD_PORT", "0"));
        }
        Ok(config::load_settings(&sources)?.fitted_to_volume())
    }
}

/// Sends the node's log to a file, and returns the original standard output.
fn redirect_stdout(log: &Path) -> io::Result<File> {
    let original = io::stdout().as_fd().try_clone_to_owned()?;
    rustix::stdio::dup2_stdout(File::create(log)?)?;
    Ok(original.into())
}

/// Starts a graceful shutdown once standard input has a byte, ends or fails.
fn stop_on_input() {
    let _ = io::stdin().read_exact(&mut [0]);
    kill_process(getpid(), Signal::TERM).expect("a process may signal itself");
}
