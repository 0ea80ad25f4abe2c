//! Runs one system's server processes on free loopback ports with empty data directories, and stops
//! them on drop.
//!
//! Both systems use their default settings. The servers do not receive the benchmark's Ctrl-C, so
//! this module stops them explicitly.

use std::fs::{self, File};
use std::net::TcpListener;
use std::ops::Range;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::options::Options;
use crate::process::Usage;
use crate::{Outcome, System};

/// How long a process may take to stop.
const PATIENCE: Duration = Duration::from_secs(30);

/// The first port to try when searching for free ports. It is below the ephemeral port range.
const PORT_MIN: u16 = 21_000;

/// Number of trailing log bytes to show when a process fails.
const LOG_TAIL_BYTES: usize = 2_000;

/// Prefixes of the environment variables that configure a server. Servers inherit all other
/// variables, such as the allocator's.
const SETTING_PREFIXES: [&str; 8] =
    ["KVSTORE_", "NODE_", "SERVER_", "SPRING_", "LOGGING_", "MANAGEMENT_", "OTEL_", "ETCD_"];

/// One server process of the benchmarked cluster.
#[derive(Debug)]
pub struct Node {
    pub name: String,
    /// The node's gRPC address.
    pub address: String,
    /// The peer port for etcd, or the HTTP port for kvstore.
    pub other_port: u16,
    /// The working directory.
    pub directory: PathBuf,
    log: PathBuf,
    child: Child,
}

impl Node {
    pub fn pid(&self) -> u32 {
        self.child.id()
    }
}

/// All server processes of a kvstore or etcd cluster.
#[derive(Debug)]
pub struct Cluster {
    pub system: System,
    pub nodes: Vec<Node>,
    directory: PathBuf,
}

/// A node's entry in the cluster's member list.
struct Member {
    name: String,
    /// The client port, which kvstore also uses for peer traffic.
    port: u16,
    /// The peer port for etcd, or the HTTP port for kvstore.
    other_port: u16,
}

impl Cluster {
    /// Starts all nodes, without waiting for them to become ready.
    pub fn start(system: System, options: &Options, settings: &[String]) -> Outcome<Self> {
        Self::start_under(&[], system, options, settings)
    }

    /// Starts all nodes as arguments of the command `launcher`, which must keep its process id.
    pub fn start_under(
        launcher: &[&str],
        system: System,
        options: &Options,
        settings: &[String],
    ) -> Outcome<Self> {
        let mut words: Vec<&Path> = launcher.iter().map(Path::new).collect();
        words.push(options.program(system));

        let directory = options.directory.join(system.name());
        erase(&directory)?;
        let members = new_members(0..options.nodes)?;
        let mut cluster = Self { system, nodes: Vec::new(), directory };
        for member in &members {
            let directory = cluster.directory.join(&member.name);
            let mut command = server_command(words[0]);
            command.args(&words[1..]);
            match system {
                System::Etcd => etcd(&mut command, member, &members, &directory),
                System::Kvstore => kvstore(&mut command, member, &members, settings),
            }
            cluster.spawn(command, member)?;
        }
        Ok(cluster)
    }

    /// Joins nodes to a running kvstore cluster until it has `options.nodes`, without waiting for them.
    pub fn grow(&mut self, options: &Options, settings: &[String]) -> Outcome<()> {
        for member in new_members(self.nodes.len()..options.nodes)? {
            let mut command = server_command(&options.kvstore);
            kvstore(&mut command, &member, &[], settings);
            command.arg("--join").arg(self.nodes[0].address.trim_start_matches("http://"));
            self.spawn(command, &member)?;
        }
        Ok(())
    }

    fn spawn(&mut self, mut command: Command, member: &Member) -> Outcome<()> {
        let directory = self.directory.join(&member.name);
        fs::create_dir_all(&directory)?;
        let log = directory.join("log");
        let output = File::create(&log)?;

        command.current_dir(&directory).process_group(0).stdin(Stdio::null());
        command.stdout(output.try_clone()?).stderr(output);
        let child = command
            .spawn()
            .map_err(|error| format!("cannot run {}: {error}", command.get_program().display()))?;

        self.nodes.push(Node {
            name: member.name.clone(),
            address: format!("http://127.0.0.1:{}", member.port),
            other_port: member.other_port,
            directory,
            log,
            child,
        });
        Ok(())
    }

    /// Fails with the tail of a process's log if that process has exited.
    pub fn check(&mut self) -> Outcome<()> {
        for node in &mut self.nodes {
            if let Some(status) = node.child.try_wait()? {
                let log = String::from_utf8_lossy(&fs::read(&node.log)?).into_owned();
                let from = log.floor_char_boundary(log.len().saturating_sub(LOG_TAIL_BYTES));
                let (system, name) = (self.system.name(), &node.name);
                return Err(format!("{system} {name} exited, {status}: {}", &log[from..]).into());
            }
        }
        Ok(())
    }

    /// Returns the process ids, separated by commas.
    pub fn pid_list(&self) -> String {
        self.nodes.iter().map(|node| node.pid().to_string()).collect::<Vec<_>>().join(",")
    }

    /// Returns each process's resource usage so far.
    pub fn usages(&self) -> Outcome<Vec<Usage>> {
        self.nodes.iter().map(|node| Usage::of(node.pid())).collect()
    }

    /// Stops the processes and deletes their data.
    pub fn stop(mut self) -> Outcome<()> {
        self.check()?;
        self.end();
        erase(&self.directory)
    }

    /// Kills the processes, which is faster than stopping them, and deletes their data.
    pub fn kill(mut self) -> Outcome<()> {
        self.check()?;
        for node in &mut self.nodes {
            node.child.kill()?;
        }
        self.end();
        erase(&self.directory)
    }

    fn end(&mut self) {
        for node in &mut self.nodes {
            if matches!(node.child.try_wait(), Ok(None)) {
                let pid = i32::try_from(node.child.id()).ok().and_then(Pid::from_raw);
                let _ = pid.map(|pid| kill_process(pid, Signal::TERM));
            }
        }
        let deadline = Instant::now() + PATIENCE;
        for node in &mut self.nodes {
            while matches!(node.child.try_wait(), Ok(None)) {
                if Instant::now() > deadline {
                    eprintln!(
                        "{} {} did not stop in time; killing it",
                        self.system.name(),
                        node.name
                    );
                    let _ = node.child.kill();
                    let _ = node.child.wait();
                }
                thread::sleep(Duration::from_millis(5));
            }
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.end();
    }
}

/// Returns a command that runs `program` without any settings from the environment.
pub fn server_command(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.env_clear().envs(std::env::vars_os().filter(|(name, _)| {
        let name = name.to_string_lossy().to_uppercase();
        !SETTING_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
    }));
    command
}

fn etcd(command: &mut Command, member: &Member, members: &[Member], directory: &Path) {
    let url = |port: u16| format!("http://127.0.0.1:{port}");
    let listed = |member: &Member| format!("{}={}", member.name, url(member.other_port));
    let all: Vec<String> = members.iter().map(listed).collect();
    command.arg("--data-dir").arg(directory.join("data"));
    for (name, value) in [
        ("--name", member.name.clone()),
        ("--listen-client-urls", url(member.port)),
        ("--advertise-client-urls", url(member.port)),
        ("--listen-peer-urls", url(member.other_port)),
        ("--initial-advertise-peer-urls", url(member.other_port)),
        ("--initial-cluster", all.join(",")),
        ("--initial-cluster-state", "new".to_owned()),
    ] {
        command.arg(name).arg(value);
    }
}

fn kvstore(command: &mut Command, member: &Member, members: &[Member], settings: &[String]) {
    let listed = |member: &Member| format!("{}=127.0.0.1:{}", member.name, member.port);
    let all: Vec<String> = members.iter().map(listed).collect();
    command
        .arg("serve")
        .args(settings.iter().flat_map(|setting| ["--set", setting]))
        .env("NODE_ID", &member.name)
        .env("NODE_HOST", "127.0.0.1")
        .env("SERVER_PORT", member.other_port.to_string())
        .env("KVSTORE_GRPC_PORT", member.port.to_string())
        .env("KVSTORE_STORAGE_DATADIR", "data");
    if members.len() > 1 {
        command.env("KVSTORE_CLUSTER_MEMBERS", all.join(","));
    }
}

/// Assigns names and free ports to the nodes at these positions.
fn new_members(positions: Range<usize>) -> Outcome<Vec<Member>> {
    let ports = free_ports(2 * positions.len())?;
    let member = |(position, ports): (usize, &[u16])| Member {
        name: format!("n{}", position + 1),
        port: ports[0],
        other_port: ports[1],
    };
    Ok(positions.zip(ports.chunks_exact(2)).map(member).collect())
}

/// Returns `count` loopback ports that are currently free.
fn free_ports(count: usize) -> Outcome<Vec<u16>> {
    let is_free = |port: &u16| TcpListener::bind(("127.0.0.1", *port)).is_ok();
    let ports: Vec<u16> = (PORT_MIN..u16::MAX).filter(is_free).take(count).collect();
    if ports.len() < count {
        return Err(format!("fewer than {count} free ports at or above {PORT_MIN}").into());
    }
    Ok(ports)
}

fn erase(directory: &Path) -> Outcome<()> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(format!("cannot erase {}: {error}", directory.display()).into())
        }
        _ => Ok(()),
    }
}
