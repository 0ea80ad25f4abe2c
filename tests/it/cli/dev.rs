//! `kvstore dev`: a local cluster in one terminal.

use std::io::{BufRead as _, BufReader};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};

use rustix::process::{Pid, Signal, kill_process, test_kill_process};

use crate::harness::ports::free_ports;
use crate::harness::program;

fn kvstore(arguments: &[&str]) -> Command {
    let mut command = program();
    command.args(arguments);
    command
}

fn dev(first_port: u16) -> Command {
    let (http, grpc) = (first_port.to_string(), (first_port + 3).to_string());
    kvstore(&["dev", "--nodes", "3", "--port", &http, "--grpc-port", &grpc])
}

/// Stops the cluster if a test fails.
struct Cluster(Child);

impl Drop for Cluster {
    fn drop(&mut self) {
        if matches!(self.0.try_wait(), Ok(None)) {
            let _ = kill_process(Pid::from_child(&self.0), Signal::TERM);
            let _ = self.0.wait();
        }
    }
}

#[test]
fn cluster_replicates_survives_a_killed_node_and_stops_on_ctrl_c() {
    let mut cluster =
        Cluster(dev(free_ports(6).start).stdout(Stdio::piped()).spawn().expect("starts"));
    let printed = BufReader::new(cluster.0.stdout.as_mut().expect("it is piped")).lines();
    let printed = printed.map(|line| line.expect("text"));
    let printed: Vec<_> = printed.take_while(|line| !line.contains("Ctrl-C")).collect();
    let nodes: Vec<Vec<_>> =
        printed[1..4].iter().map(|it| it.split_whitespace().collect()).collect();
    let pid =
        |node: usize| Pid::from_raw(nodes[node][3].parse().expect("a number")).expect("a pid");
    let run = |node: usize, arguments: &[&str]| {
        let mut command = kvstore(arguments);
        let output = command.args(["--timeout", "60s", "--endpoint", nodes[node][1]]).output();
        let Output { status, stdout, stderr } = output.expect("runs");
        assert!(status.success(), "{}", String::from_utf8_lossy(&stderr));
        String::from_utf8(stdout).expect("text")
    };
    run(0, &["put", "k", "42"]);
    kill_process(pid(0), Signal::KILL).expect("n1 runs");
    assert_eq!(run(2, &["get", "k"]).trim(), "42");

    kill_process(Pid::from_child(&cluster.0), Signal::INT).expect("it runs");
    assert!(cluster.0.wait().expect("exits").success());
    assert!((0..3).all(|node| test_kill_process(pid(node)).is_err()), "a node still runs");
    assert!(!Path::new(nodes[0][4]).exists(), "the temporary directory is deleted");
}

#[test]
fn busy_port_fails_with_its_cause_and_leaves_no_node_running() {
    let first = free_ports(6).start;
    let _busy = TcpListener::bind(("127.0.0.1", first + 1)).expect("it was free");
    let Output { status, stderr, .. } = dev(first).output().expect("runs");
    let stderr = String::from_utf8_lossy(&stderr);
    assert_eq!(status.code(), Some(1), "{stderr}");
    assert!(stderr.contains("n2 failed to start") && stderr.contains("--port"), "{stderr}");
    assert!(TcpStream::connect(("127.0.0.1", first)).is_err(), "n1 still listens");
}

#[test]
fn conflicting_options_are_rejected() {
    for options in [["--nodes", "0"], ["--port", "9090"], ["--set", "server.port=1"]] {
        let output = kvstore(&["dev"]).args(options).output().expect("runs");
        assert_eq!(output.status.code(), Some(2), "{options:?}");
    }
}
