//! Tests `kvstore lock` with real processes, and the Rust client's locks against it.

use std::future::{pending, ready};
use std::io::{BufRead as _, BufReader};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Stdio;
use std::sync::mpsc::{Receiver, sync_channel};

use kvstore_net::proto::v1::item::Content;
use kvstore_net::{Client, Endpoint};
use rustix::process::Signal;
use tokio::time::timeout;

use crate::cli::documents::cli;
use crate::harness::{ChildGuard, PROGRAM};
use crate::support::cli::{kvstore, program};
use crate::support::node::{TestNode, WAIT_TIMEOUT, eventually, get};
use crate::support::process::Program;

/// Starts a daemon that ignores SIGTERM, and prints its process id.
const DAEMON: &str = "trap '' TERM; (setsid sleep 120 & echo $!)";

/// A `kvstore` command in the background. Scripts find the binary in `$KV`.
pub(crate) struct Running {
    child: ChildGuard,
    lines: Receiver<String>,
}

impl Running {
    pub(crate) fn start(node: &TestNode, line: &str, more: &[&str]) -> Self {
        Self::at(&node.grpc_url(), line, more)
    }

    fn at(endpoint: &str, line: &str, more: &[&str]) -> Self {
        let mut command = program();
        command.args(["--endpoint", endpoint]).args(line.split(' ')).args(more);
        command.env("KV", PROGRAM).env("PATH", "/usr/bin:/bin");
        // Nested calls must not reach the default address even if `--endpoint` is not passed on.
        command.env("KVSTORE_ENDPOINTS", "not an address");
        command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = ChildGuard::spawn(&mut command);
        let stdout = BufReader::new(child.stdout.take().expect("a pipe"));
        let (sender, lines) = sync_channel(16);
        std::thread::spawn(move || {
            stdout.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        Self { child, lines }
    }

    pub(crate) fn line(&mut self) -> String {
        self.lines.recv_timeout(WAIT_TIMEOUT).expect("a line of output")
    }

    fn signal(&self, signal: Signal) {
        self.child.signal(signal);
    }

    /// Lets the script continue past `read`.
    fn close_input(&mut self) {
        self.child.stdin = None;
    }

    async fn code(&mut self) -> Option<i32> {
        eventually("the process exits", || ready(self.child.exit_status().is_some())).await;
        self.child.wait().expect("a child").code()
    }
}

fn is_running(pid: &str) -> bool {
    Path::new("/proc").join(pid).exists()
}

fn client(node: &TestNode) -> Client {
    Client::new([node.grpc_url().parse::<Endpoint>().expect("an address")], WAIT_TIMEOUT)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paused_holder_is_fenced_off() {
    let node = TestNode::start().await;
    let script = r#"write() { "$KV" txn --if-version "$KVSTORE_LOCK_KEY=$KVSTORE_LOCK_TOKEN" --put "data=$1" >/dev/null; echo $?; }
        write "$KVSTORE_LOCK_TOKEN"; read go; write 0; sleep 120"#;
    let mut first = Running::start(&node, "lock l --ttl 4 -- sh -c", &[script]);
    assert_eq!(first.line(), "0");
    first.signal(Signal::STOP);
    let token = || cli(&node, "get data").json().as_u64().expect("a fencing token");
    let first_token = token();

    let mut second = Running::start(&node, "lock l -- sh -c", &[script]);
    assert_eq!(second.line(), "0");
    first.close_input();
    assert_eq!(first.line(), "1", "the guarded write fails");
    assert!(token() > first_token);
    first.signal(Signal::CONT);
    assert_eq!(first.code().await, Some(125));
    assert_eq!(cli(&node, "get l -o json").json()["version"], token());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exit_code_is_passed_on_and_the_lock_is_released() {
    let node = TestNode::start().await;
    let nested = r#""$KV" config >/dev/null && "$KV" put mine 1 --lease "$KVSTORE_LOCK_LEASE""#;
    let unnoticed_loss = r#""$KV" delete "$KVSTORE_LOCK_KEY""#;
    for (script, code) in [("exit 7", 7), ("kill -9 $$", 137), (nested, 0), (unnoticed_loss, 125)] {
        let mut holder = Running::start(&node, "lock l --ttl 1h --wait 0 -- sh -c", &[script]);
        assert_eq!(holder.code().await, Some(code), "{script}");
    }
    cli(&node, "lock l --wait 0 -- /no/such/program").failed(127);
    assert_eq!(cli(&node, "count").done(), "0\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiters_give_up_and_signals_reach_the_command() {
    let node = TestNode::start().await;
    let script = "trap 'exit 9' TERM; (echo ready; exec sleep 120) & wait";
    let mut holder = Running::start(&node, "lock l --ttl 1m -- sh -c", &[script]);
    holder.line();
    cli(&node, "lock l --wait 0 -- /bin/echo ran").failed(124);
    let late = cli(&node, "lock l --wait 100ms -- /bin/echo ran");
    assert_eq!((late.code, late.out.len()), (124, 0));
    let leases = || cli(&node, "lease list -o json").done().lines().count();
    eventually("only the holder has a lease", || ready(leases() == 1)).await;
    let mut waiter = Running::start(&node, "lock l --ttl 1h -- true", &[]);
    eventually("the waiter has a lease", || ready(leases() == 2)).await;
    waiter.signal(Signal::TERM);
    assert_eq!(waiter.code().await, Some(143));
    holder.signal(Signal::TERM);
    assert_eq!(holder.code().await, Some(9));
    assert_eq!(leases(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn descendants_are_gone_before_the_next_holder_starts() {
    let node = TestNode::start().await;
    for is_killed in [false, true] {
        let mut holder = Running::start(
            &node,
            "lock l --ttl 4 --linger 100ms -- sh -c",
            &[&format!("{DAEMON}; read go")],
        );
        let daemon = holder.line();
        assert!(is_running(&daemon));
        if is_killed {
            holder.signal(Signal::KILL);
        } else {
            holder.close_input();
        }
        let mut next = Running::start(&node, "lock l -- test ! -e", &[&format!("/proc/{daemon}")]);
        assert_eq!(next.code().await, Some(0), "killed: {is_killed}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn command_is_stopped_when_the_node_freezes() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let node = Program::start(directory.path(), &[]);
    let mut holder = Running::at(
        &node.grpc,
        "lock l --ttl 4 --timeout 1h -- sh -c",
        &[&format!("{DAEMON}; read go")],
    );
    let daemon = holder.line();
    node.signal(Signal::STOP);
    assert_eq!(holder.code().await, Some(125));
    assert!(!is_running(&daemon));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn leader_outlives_its_ttl_and_hands_over_to_the_rust_client() {
    let node = TestNode::start().await;
    let client = client(&node);
    let mut leaders = client.watch_lock("l");
    assert_eq!(leaders.next().await.expect("a state"), None);
    let mut holder = Running::start(&node, "lock l --ttl 4 --value 1 -- cat", &[]);
    let leader = timeout(WAIT_TIMEOUT, leaders.next()).await.expect("a change");
    let leader = leader.expect("a state").expect("a leader");
    assert_eq!(leader.content, Some(Content::Value("1".to_owned())));

    cli(&node, "put timer 1 --ttl 5").done();
    let expired = eventually("the timer expires", || async {
        client.get(get("timer")).await.expect("a read").is_none()
    });
    assert!(Box::pin(client.lock("l", "2", 4, expired)).await.expect("no error").is_none());
    holder.close_input();
    let lock =
        Box::pin(client.lock("l", "2", 4, pending())).await.expect("no error").expect("the lock");
    assert!(lock.token() > leader.version);
    assert_eq!(holder.code().await, Some(0));

    cli(&node, &format!("lease revoke {}", lock.lease().id())).done();
    let lost =
        timeout(WAIT_TIMEOUT, lock.hold(pending::<()>())).await.expect("the loss is noticed");
    assert_eq!(lost.expect_err("the lease is gone").reason, "LEASE_NOT_FOUND");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn descendants_finish_under_the_lock() {
    let node = TestNode::start().await;
    let script = "(while [ -e /proc/$$ ]; do sleep 0.05; done; sleep 0.1; echo finished) & exit 7";
    let mut holder = Running::start(&node, "lock l -- sh -c", &[script]);
    assert_eq!(holder.line(), "finished");
    assert_eq!(holder.code().await, Some(7));

    // This descendant outlasts the TTL, and only the signal ends the wait for it.
    let script = r#"(sleep 5; "$KV" count; exec sleep 120) &"#;
    let mut holder = Running::start(&node, "lock l --ttl 4 --linger 1h -- sh -c", &[script]);
    assert_eq!(holder.line(), "1");
    holder.signal(Signal::TERM);
    assert_eq!(holder.code().await, Some(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopped_descendants_are_reported() {
    let node = TestNode::start().await;
    let args =
        ["lock", "l", "--linger", "100ms", "--", "/bin/sh", "-c", "/bin/sleep 120 & echo $!"];
    let ended = kvstore(&node, &args, b"");

    let pid = String::from_utf8(ended.out).expect("text");
    assert_eq!(ended.code, 0);
    assert!(!is_running(pid.trim()));
    assert!(ended.err.contains(&format!("(pid {})", pid.trim())), "{}", ended.err);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revocation_stops_the_command_and_lingering_descendants() {
    let node = TestNode::start().await;
    for script in ["echo $KVSTORE_LOCK_LEASE; read go", "sleep 120 & echo $KVSTORE_LOCK_LEASE"] {
        let mut holder = Running::start(&node, "lock l --ttl 10m --linger 1h -- sh -c", &[script]);
        cli(&node, &format!("lease revoke {}", holder.line())).done();
        assert_eq!(holder.code().await, Some(125), "{script}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiter_reports_a_key_without_a_lease_and_keeps_waiting() {
    let node = TestNode::start().await;
    cli(&node, "put l 1 --ttl 1h").done();
    cli(&node, "lock l --wait 0 -- /bin/true").failed(124);
    cli(&node, "put l 1").done();
    assert!(cli(&node, "lock l --wait 0 -- /bin/true").err.contains("has no lease"));

    let script = r#""$KV" lock l -- echo ran 2>&1"#;
    let mut waiter = Running::start(&node, "lock outer -- sh -c", &[script]);
    assert_eq!(waiter.line(), r#"kvstore: waiting for the lock "l""#);
    assert!(waiter.line().contains("has no lease"));
    cli(&node, "put l 2").done();
    cli(&node, "delete l").done();
    assert_eq!(waiter.line(), "ran");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn script_without_an_interpreter_line_runs_in_the_shell() {
    let node = TestNode::start().await;
    let directory = tempfile::tempdir().expect("a temporary directory");
    // A child writes the file, because a concurrent fork of this process would cause ETXTBSY.
    let script = r#"cd "$0"; mkdir bin; echo 'echo "$# $1"' >bin/job
        "$KV" lock l -- bin/job; echo $?
        chmod +x bin/job
        "$KV" lock l -- bin/job 'a  $b' c
        PATH="$PWD/bin" "$KV" lock l -- job '*'"#;
    let path = directory.path().to_str().expect("UTF-8");

    let mut runs = Running::start(&node, "lock outer -- sh -c", &[script, path]);
    assert_eq!([runs.line(), runs.line(), runs.line()], ["126", "2 a  $b", "1 *"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn script_that_cannot_start_is_explained() {
    let node = TestNode::start().await;
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = directory.path().to_str().expect("UTF-8");
    // A child writes the file, because a concurrent fork of this process would cause ETXTBSY.
    let script = r#"cd "$0"; printf %s "$1" >job; chmod +x job
        { PATH="$PWD" "$KV" lock l -- "$2" 2>&1; printf $?; } | tr '\n' ' '; echo"#;

    for (text, command, cause) in [
        ("#!/bin/sh\r\ntrue\r\n", "./job", "CRLF"),
        ("#!/bin/sh\r\ntrue\r\n", "job", "CRLF"),
        ("#!/usr/bin/env sh\r\ntrue\r\n", "./job", "CRLF"),
        ("#!/no/such/shell -e\n", "./job", r#"interpreter "/no/such/shell""#),
    ] {
        let mut run = Running::start(&node, "lock outer -- sh -c", &[script, path, text, command]);
        let line = run.line();
        assert!(line.contains(cause) && line.ends_with(" 127"), "{text:?}: {line}");
        assert_eq!(run.code().await, Some(0));
    }
}
