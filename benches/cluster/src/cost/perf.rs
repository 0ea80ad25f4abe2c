//! Counts system calls with `perf stat` and a kernel tracepoint.

use std::io::{Read as _, Write as _};
use std::process::{Child, Command, Stdio};

use crate::Outcome;
use crate::cluster::Cluster;

const EVENT: &str = "raw_syscalls:sys_enter";

/// True if `perf` is installed and may use the tracepoint, which usually needs root.
pub fn is_available() -> bool {
    let output = stat().arg("true").output();
    output.is_ok_and(|output| {
        output.status.success() && parse(&String::from_utf8_lossy(&output.stderr)).is_some()
    })
}

/// A running `perf stat`. It runs `cat` as its workload, and so exits when this value is dropped
/// and closes the pipe.
pub struct SystemCalls(Child);

impl SystemCalls {
    /// Returns once the system calls of all nodes are being counted.
    pub fn start(cluster: &Cluster) -> Outcome<Self> {
        let mut child = stat()
            .args(["-p", &cluster.pid_list(), "--", "cat"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;

        // perf enables the counters before it starts `cat`, so an echo shows that they run.
        let input = child.stdin.as_mut().expect("stdin is piped");
        let output = child.stdout.as_mut().expect("stdout is piped");
        if input.write_all(b"\n").and_then(|()| output.read_exact(&mut [0])).is_err() {
            let log = child.wait_with_output()?.stderr;
            return Err(format!("perf stat failed: {}", String::from_utf8_lossy(&log)).into());
        }
        Ok(Self(child))
    }

    /// Stops counting and returns the count.
    pub fn finish(self) -> Outcome<u64> {
        let output = self.0.wait_with_output()?;
        let log = String::from_utf8_lossy(&output.stderr);
        parse(&log).ok_or_else(|| format!("perf stat printed no count: {log}").into())
    }
}

fn stat() -> Command {
    let mut command = Command::new("perf");
    command.args(["stat", "-x,", "-e", EVENT]).env("LC_ALL", "C");
    command
}

/// Parses perf's CSV output. The event is "not counted" if no thread ran.
fn parse(output: &str) -> Option<u64> {
    let (count, _) = output.lines().find(|line| line.contains(EVENT))?.split_once(',')?;
    if count == "<not counted>" { Some(0) } else { count.parse().ok() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_are_parsed_and_errors_are_not_zero() {
        assert_eq!(parse("a warning\n29,,raw_syscalls:sys_enter,511,100.00,,\n"), Some(29));
        assert_eq!(parse("<not counted>,,raw_syscalls:sys_enter,0,100.00,,\n"), Some(0));
        assert_eq!(parse("<not supported>,,raw_syscalls:sys_enter,0,100.00,,\n"), None);
        assert_eq!(parse("event syntax error: 'raw_syscalls:sys_enter'\n"), None);
    }
}
