//! `kvstore dev`: runs a local cluster in one terminal.
//!
//! Each node is a `kvstore serve` child process, so that a user can kill one and watch the cluster
//! fail over. The nodes have their own process groups: Ctrl-C reaches only this process, which then
//! stops them.

use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;
use std::{env, io};

use kvstore_net::proto::admin::StatusRequest;
use kvstore_net::{Client, Endpoint};
use kvstore_tools::error::{Error, Result};
use kvstore_tools::output::{Output, print_message};
use rustix::process::{Pid, Signal, kill_process};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep};

use super::admin::row;

const HOST: &str = "127.0.0.1";

/// Timeout for all nodes to become ready. The same timeout applies to stopping them.
const TIMEOUT: Duration = Duration::from_mins(1);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Lines of a node's log that are shown if it fails to start.
const LOG_LINES_SHOWN: usize = 5;

/// Settings that this command chooses for each node.
const OWN_SETTINGS: [&str; 10] = [
    "server.port",
    "kvstore.grpc.port",
    "kvstore.etcd.enabled",
    "kvstore.etcd.port",
    "kvstore.etcd.advertise-url",
    "kvstore.etcd.metrics-address",
    "kvstore.node.id",
    "kvstore.cluster.members",
    "kvstore.cluster.join",
    "kvstore.storage.data-dir",
];

pub(super) const HELP: &str =
    "The nodes listen on 127.0.0.1 and use the default settings: application.yml and environment
variables are not read. If you kill a node, the others keep running.";

/// `kvstore dev`.
#[derive(clap::Args)]
pub(super) struct DevArgs {
    /// Number of nodes, from 1 to 9; they are named n1, n2 and so on
    #[arg(long, value_name = "COUNT", default_value_t = 3)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: u16,
    /// HTTP port of the first node; the other nodes use the following ports
    #[arg(long, value_name = "PORT", default_value_t = 8081)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=65_526))]
    port: u16,
    /// gRPC port of the first node; the other nodes use the following ports
    #[arg(long, value_name = "PORT", default_value_t = 9091)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=65_526))]
    grpc_port: u16,
    /// Create the cluster in etcd mode, which also serves the etcd v3 API
    #[arg(long)]
    etcd: bool,
    /// etcd port of the first node; the other nodes use the following ports
    #[arg(long, value_name = "PORT", default_value_t = 2379, requires = "etcd")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=65_526))]
    etcd_port: u16,
    /// Keep data and logs in this directory [default: a temporary directory, deleted on exit]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Set a configuration key on all nodes; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
}

/// A node's process. Dropping it kills a process that is still running.
struct DevNode {
    name: String,
    grpc: Endpoint,
    http_port: u16,
    /// The URL of the etcd port, in etcd mode.
    etcd_url: Option<String>,
    log: PathBuf,
    process: Child,
}

impl DevArgs {
    /// Runs the cluster until a signal asks it to stop.
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        self.check()?;
        let stop_signal = stop_signal().map_err(Error::of_io("cannot handle signals"))?;
        let temporary;
        let directory = if let Some(directory) = &self.data_dir {
            directory.as_path()
        } else {
            let created = tempfile::Builder::new().prefix("kvstore-dev-").tempdir();
            temporary = created.map_err(Error::of_io("cannot create a temporary directory"))?;
            temporary.path()
        };
        let nodes = (0..self.nodes).map(|index| self.start_node(index, directory));
        let nodes = nodes.collect::<io::Result<Vec<_>>>();
        let mut nodes = nodes
            .map_err(Error::of_io(&format!("cannot start a node in {}", directory.display())))?;
        let served = tokio::select! {
            () = stop_signal => Ok(()),
            served = self.serve(&mut nodes, output) => served,
        };
        served.and(stop(&mut nodes).await)
    }

    fn check(&self) -> Result<()> {
        if self.port.abs_diff(self.grpc_port) < self.nodes {
            let message = format!("--port and --grpc-port must be at least {} apart", self.nodes);
            return Err(Error::Usage(message));
        }
        let overlaps = |port: u16| port.abs_diff(self.etcd_port) < self.nodes;
        if self.etcd && (overlaps(self.port) || overlaps(self.grpc_port)) {
            return Err(Error::Usage(format!(
                "--etcd-port must be at least {} apart from --port and --grpc-port",
                self.nodes
            )));
        }

        let mut keys = self.set.iter().filter_map(|setting| Some(setting.split_once('=')?.0));
        match keys.find(|key| OWN_SETTINGS.contains(key)) {
            Some("kvstore.etcd.enabled") => {
                Err(Error::Usage("use --etcd instead of --set kvstore.etcd.enabled".to_owned()))
            }
            Some(key) => Err(Error::Usage(format!(
                "--set {key} is not allowed, because it differs between the nodes; use `kvstore serve` to configure each node"
            ))),
            None => Ok(()),
        }
    }

    fn start_node(&self, index: u16, directory: &Path) -> io::Result<DevNode> {
        let name = |index: u16| format!("n{}", index + 1);
        let address = |index: u16| format!("{HOST}:{}", self.grpc_port + index);
        let members = (0..self.nodes).map(|other| format!("{}={}", name(other), address(other)));
        let members = members.collect::<Vec<_>>().join(",");

        let (own, log) = (directory.join(name(index)), directory.join(name(index) + ".log"));
        // An empty working directory keeps the node from reading an application.yml.
        fs::create_dir_all(&own)?;
        let log_file = File::options().create(true).append(true).open(&log)?;

        let http_port = self.port + index;
        let etcd_port = self.etcd.then_some(self.etcd_port + index);
        let etcd_options = |port: u16| ["--etcd".to_owned(), format!("--etcd-port={port}")];
        let process = Command::new(env::current_exe()?)
            .args(["serve", "--node-id", &name(index), "--members", &members])
            .args(["--port", &http_port.to_string()])
            .args(["--grpc-port", &(self.grpc_port + index).to_string()])
            .args(etcd_port.into_iter().flat_map(etcd_options))
            .args(self.set.iter().flat_map(|setting| ["--set", setting]))
            .current_dir(own)
            .env_clear()
            .env("LOGGING_FILE_PATH", "")
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(log_file.try_clone()?)
            .stderr(log_file)
            .spawn()?;

        let grpc = address(index).parse().expect("a host and a port are a valid endpoint");
        let etcd_url = etcd_port.map(|port| format!("http://{HOST}:{port}"));
        Ok(DevNode { name: name(index), grpc, http_port, etcd_url, log, process })
    }

    /// Waits for the nodes to be ready, prints their addresses, and then reports nodes that exit.
    async fn serve(&self, nodes: &mut Vec<DevNode>, output: &mut Output) -> Result<()> {
        wait_until_ready(nodes).await?;
        let mut rows = vec![row(["NODE", "GRPC", "HTTP", "PID", "LOG"])];
        for DevNode { name, grpc, http_port, log, process, .. } in &*nodes {
            let (http, pid) = (format!("http://{HOST}:{http_port}"), process.id().to_string());
            rows.push(row([name, &grpc.url(), &http, &pid, &log.display().to_string()]));
        }
        let etcd_urls: Vec<_> = nodes.iter().filter_map(|node| node.etcd_url.as_deref()).collect();
        let mut etcd = String::new();
        if self.etcd {
            for (row, cell) in rows.iter_mut().zip(std::iter::once(&"ETCD").chain(&etcd_urls)) {
                row.insert(3, (*cell).to_owned());
            }
            etcd = format!("\n  export ETCDCTL_ENDPOINTS={}", etcd_urls.join(","));
        }
        output.table(&rows)?;

        let endpoints = nodes.iter().map(|node| node.grpc.url()).collect::<Vec<_>>().join(",");
        let data = if self.data_dir.is_some() { "" } else { " and delete its data" };
        output.line(&format!(
            "\nThe cluster is ready. To use it from another terminal:\n  export KVSTORE_ENDPOINTS={endpoints}{etcd}\nPress Ctrl-C to stop it{data}."
        ))?;
        output.finish()?;
        while !nodes.is_empty() {
            sleep(POLL_INTERVAL).await;
            nodes.retain_mut(|node| {
                let exited = node.exit_status();
                exited
                    .inspect(|status| print_message(&format!("{} exited ({status})", node.name)))
                    .is_none()
            });
        }
        Err(Error::Failed("all nodes have exited".to_owned()))
    }
}

impl DevNode {
    fn exit_status(&mut self) -> Option<ExitStatus> {
        self.process.try_wait().ok().flatten()
    }

    async fn is_ready(&self) -> bool {
        let client = Client::new([self.grpc.clone()], Duration::from_secs(1));
        let status = client.status(StatusRequest {}).await;
        status.is_ok_and(|status| status.ready && status.node == self.name)
    }

    /// Returns an error that quotes the last lines of the node's log, because the log file may be
    /// deleted when this command exits.
    fn failure(&self, what: &str) -> Error {
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<_> = log.lines().collect();
        let tail = lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n");
        Error::Failed(format!("{} {what}:\n{tail}", self.name))
    }
}

impl Drop for DevNode {
    fn drop(&mut self) {
        // Both calls do nothing for a process that has already been waited for.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

async fn wait_until_ready(nodes: &mut [DevNode]) -> Result<()> {
    let (deadline, mut ready) = (Instant::now() + TIMEOUT, 0);
    while ready < nodes.len() {
        sleep(POLL_INTERVAL).await;
        let is_ready = nodes[ready].is_ready().await;
        for node in &mut *nodes {
            if let Some(status) = node.exit_status() {
                return Err(node.failure(&format!("failed to start ({status})")));
            }
        }
        if is_ready {
            ready += 1;
        } else if Instant::now() > deadline {
            return Err(nodes[ready].failure(&format!("was not ready within {TIMEOUT:?}")));
        }
    }
    Ok(())
}

/// Shuts the nodes down gracefully.
async fn stop(nodes: &mut Vec<DevNode>) -> Result<()> {
    nodes.retain_mut(|node| node.exit_status().is_none());
    for node in &*nodes {
        // Ignore a failure to send the signal, because the process may have just exited.
        let _ = kill_process(Pid::from_child(&node.process), Signal::TERM);
    }
    let deadline = Instant::now() + TIMEOUT;
    while let Some(node) = nodes.first() {
        if Instant::now() > deadline {
            return Err(node.failure(&format!("did not stop within {TIMEOUT:?} and is killed")));
        }
        sleep(POLL_INTERVAL).await;
        nodes.retain_mut(|node| node.exit_status().is_none());
    }
    Ok(())
}

/// Installs signal handlers now. The future completes on Ctrl-C, SIGTERM, SIGQUIT or a closed
/// terminal.
fn stop_signal() -> io::Result<impl Future<Output = ()>> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut quit = signal(SignalKind::quit())?;
    let mut hangup = signal(SignalKind::hangup())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = quit.recv() => {}
            _ = hangup.recv() => {}
        }
    })
}
