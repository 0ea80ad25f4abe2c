//! Runs nodes under Valgrind's callgrind tool, and controls them with `vgdb`.

use std::fs;
use std::process::{Command, Stdio};

use crate::Outcome;
use crate::cluster::Cluster;

/// Puts the pipes for `vgdb` into the node's directory, which is deleted with the cluster.
const VGDB_PREFIX: &str = "--vgdb-prefix=./vgdb";

/// Makes glibc fill and copy memory with vector loops. callgrind counts `rep stosb` and `rep movsb`
/// once per byte, so zeroing a single 1 MiB memtable chunk would add 9 % to a row of writes.
const GLIBC_TUNABLES: &str = "GLIBC_TUNABLES=glibc.cpu.x86_rep_stosb_threshold=0x7fffffff\
                              :glibc.cpu.x86_rep_movsb_threshold=0x7fffffff";

/// The command that runs a node. Instrumentation is off at first, which makes startup faster.
/// Fair scheduling keeps a spinning thread from starving the thread that it waits for.
pub const LAUNCHER: [&str; 11] = [
    "env",
    GLIBC_TUNABLES,
    "valgrind",
    "--tool=callgrind",
    "--instr-atstart=no",
    "--fair-sched=yes",
    "--separate-recs=1",
    "--compress-strings=no",
    "--dump-line=no",
    "--callgrind-out-file=callgrind.out",
    VGDB_PREFIX,
];

/// Fails if Valgrind is not installed.
pub fn check_installed() -> Outcome<()> {
    for program in ["valgrind", "vgdb"] {
        Command::new(program).arg("--help").output().map_err(|error| {
            format!("cannot run {program}: {error}; install Valgrind, or run .ci/install")
        })?;
    }
    Ok(())
}

/// The instrumentation of a cluster that was started with [`LAUNCHER`].
pub struct Callgrind {
    dumps: usize,
}

impl Callgrind {
    /// Switches instrumentation on.
    pub fn start(cluster: &Cluster) -> Outcome<Self> {
        send(cluster, "instrumentation on")?;
        Ok(Self { dumps: 0 })
    }

    /// Returns each node's output file, which covers the time since the last reset or dump.
    pub fn dump(&mut self, cluster: &Cluster) -> Outcome<Vec<String>> {
        send(cluster, "dump")?;
        self.dumps += 1;

        let mut files = Vec::new();
        for node in &cluster.nodes {
            let path = node.directory.join(format!("callgrind.out.{}", self.dumps));
            let text = fs::read_to_string(&path)
                .map_err(|error| format!("cannot read {}: {error}", path.display()))?;
            files.push(text);
        }
        Ok(files)
    }
}

/// Resets the counts of all nodes.
pub fn zero(cluster: &Cluster) -> Outcome<()> {
    send(cluster, "zero")
}

/// Runs a monitor command on all nodes concurrently.
fn send(cluster: &Cluster, command: &str) -> Outcome<()> {
    let mut children = Vec::new();
    for node in &cluster.nodes {
        let child = Command::new("vgdb")
            .args([VGDB_PREFIX, "--max-invoke-ms=10", "--cmd-time-out=60"])
            .arg(format!("--pid={}", node.pid()))
            .args(command.split(' '))
            .current_dir(&node.directory)
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()?;
        children.push(child);
    }

    for child in children {
        let output = child.wait_with_output()?;
        if !output.status.success() {
            let log = String::from_utf8_lossy(&output.stderr);
            return Err(format!("`vgdb {command}` failed, {}: {log}", output.status).into());
        }
    }
    Ok(())
}
