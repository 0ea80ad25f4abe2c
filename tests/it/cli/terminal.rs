//! Tests the binary on a terminal: confirmation prompts, colours, escaping, and hangup.
//!
//! `script` (util-linux) provides the pseudo-terminal. The tests fail without it.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Command, Stdio};

use kvstore_net::proto::v1::kv_service_client::KvServiceClient;
use rustix::process::{Pid, Signal, kill_process};

use crate::cli::documents::cli;
use crate::cli::key_history::{mark_time, node_with_history};
use crate::harness::{CLI_TIMEOUT, PROGRAM};
use crate::server::signals::wait_for;
use crate::support::cli::{kvstore, program};
use crate::support::node::{TestNode, eventually, get, put};

/// Starts the binary with `arguments` on a new pseudo-terminal.
fn on_terminal(arguments: &str, prepare: impl FnOnce(&mut Command)) -> Child {
    let line = format!("exec '{PROGRAM}' {arguments}");
    let mut script = Command::new("script");
    script.args(["--quiet", "--return", "--command", &line, "/dev/null"]);
    script.env_clear().env("SHELL", "/bin/sh").env("TERM", "xterm");
    script.env("KVSTORE_TIMEOUT", CLI_TIMEOUT);
    script.stdin(Stdio::piped()).stdout(Stdio::piped());
    prepare(&mut script);
    script.spawn().expect("the terminal tests need `script`; install util-linux")
}

/// Types `typed` into the terminal, and returns the command's exit code and output.
fn said(mut script: Child, typed: &str) -> (Option<i32>, String) {
    let mut keyboard = script.stdin.take().expect("a pipe");
    keyboard.write_all(typed.as_bytes()).expect("it is open");
    drop(keyboard);
    let ended = script.wait_with_output().expect("it ends");
    (ended.status.code(), String::from_utf8(ended.stdout).expect("text"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prefix_delete_asks_for_confirmation() {
    let node = TestNode::start().await;
    let mut client = node.client().await;
    for key in ["a/1", "a/2", "b"] {
        client.put(put(key, "1")).await.expect("stored");
    }
    for (typed, code, left) in [("n\n", 1, true), ("\n", 1, true), ("y\n", 0, false)] {
        let to_node = |script: &mut Command| _ = script.env("KVSTORE_ENDPOINTS", node.grpc_url());
        let script = on_terminal("delete --prefix a/", to_node);
        let (ended, shown) = said(script, typed);
        assert!(shown.contains("delete 2 keys that begin with \"a/\"? [y/N] "), "{shown}");
        assert_eq!(ended, Some(code), "{typed:?}: {shown}");
        for key in ["a/1", "a/2"] {
            assert_eq!(client.get(get(key)).await.is_ok(), left, "{typed:?}: {shown}");
        }
    }
    client.get(get("b")).await.expect("it has another prefix");
    let refused = kvstore(&node, &["delete", "--prefix", "b"], b"y\n").failed(2);
    assert!(refused.contains("--yes"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prefix_rollback_applies_only_the_plan_that_was_confirmed() {
    let node = node_with_history().await;
    let time = mark_time(&node);
    kvstore(&node, &["put", "config/a", "1"], b"").done();
    let rollback = format!("rollback --prefix config/ --to-time {time}");

    let (code, shown) = said(client_on_terminal(&node, &rollback), "n\n");
    assert!(code == Some(1) && shown.contains("nothing was changed"), "{shown}");

    // The key changes while the command waits for the answer.
    let mut script = client_on_terminal(&node, &rollback);
    let mut screen = BufReader::new(script.stdout.as_mut().expect("a pipe"));
    screen.skip_until(b'?').expect("the question");
    kvstore(&node, &["put", "config/a", "2"], b"").done();

    let (code, shown) = said(script, "y\n");
    assert!(code == Some(1) && shown.contains("VERSION_MISMATCH"), "{shown}");
    assert_eq!(kvstore(&node, &["get", "config/a"], b"").done(), "2");

    assert_eq!(said(client_on_terminal(&node, &rollback), "y\n").0, Some(0));
    kvstore(&node, &["get", "config/a"], b"").failed(3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lower_limits_and_purges_show_their_effect_and_ask() {
    let node = node_with_history().await;
    for value in ["1", "2", "3", "4"] {
        kvstore(&node, &["put", "config/a", value], b"").done();
    }
    let state = || {
        let lines = ["history list -o json", "history show config/a -o json", "quota list"];
        lines.map(|line| cli(&node, line).out.split(|byte| *byte == b'\n').count())
    };

    for (line, question) in [
        ("history enable --prefix config/ --versions 3", "delete 1 past version of 1 key already"),
        ("history purge --prefix config/", "of 1 key under \"config/\"? [y/N] "),
        ("quota set --all --max-keys 1", "add data to the entire cluster"),
        ("history disable --prefix config/", "with 0 past versions? [y/N] "),
    ] {
        let before = state();
        let (code, shown) = said(client_on_terminal(&node, line), "n\n");
        assert!(code == Some(1) && shown.contains(question), "{shown}");
        assert_eq!(state(), before, "{line}");

        let (code, shown) = said(client_on_terminal(&node, line), "y\n");
        assert_eq!(code, Some(0), "{shown}");
        eventually(line, || async { state() != before }).await;
    }
}

#[test]
fn errors_have_colours_unless_no_color_is_set() {
    for arguments in ["no-such-command", "engine stats no-such-directory"] {
        for (value, coloured) in [(None, true), (Some("1"), false)] {
            let set =
                |script: &mut Command| _ = script.envs(value.map(|value| ("NO_COLOR", value)));
            let script = on_terminal(arguments, set);
            let (_, shown) = said(script, "");
            assert_eq!(shown.contains("\x1b["), coloured, "{arguments}: {shown:?}");
        }
    }
}

/// A key with an escape sequence, a C1 control (CSI) and DEL.
const HOSTILE_KEY: &str = "k\x1b[2J\u{9b}2J\x7f";

/// A document with the control characters that JSON allows unescaped in a string.
const HOSTILE_VALUE: &str = "\"\u{9b}31m\x7f\"";

/// Raw bytes that set the window title, return the cursor, and end with an 8-bit CSI.
const HOSTILE_BYTES: &[u8] = b"\x1b]0;title\x07\r\x9b";

/// Starts a node that stores [`HOSTILE_VALUE`] under [`HOSTILE_KEY`] and under `json`.
async fn node_with_control_characters() -> TestNode {
    let node = TestNode::start().await;
    for key in [HOSTILE_KEY, "json"] {
        node.client().await.put(put(key, HOSTILE_VALUE)).await.expect("stored");
    }
    node
}

/// Starts a client command for `node` on a terminal, without colours.
fn client_on_terminal(node: &TestNode, arguments: &str) -> Child {
    on_terminal(arguments, |script| {
        script.env("KVSTORE_ENDPOINTS", node.grpc_url()).env("NO_COLOR", "1");
    })
}

/// Checks that `shown` contains `expected`, and no control characters but tabs and line breaks.
fn assert_escaped(shown: &str, expected: &str) {
    let has_control = shown.replace("\r\n", "").contains(|c: char| c.is_control() && c != '\t');
    assert!(!has_control && shown.contains(expected), "expected {expected} in {shown:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stored_control_characters_are_escaped_on_a_terminal_and_exact_in_a_pipe() {
    let node = node_with_control_characters().await;
    kvstore(&node, &["put", "raw", "-", "--raw"], HOSTILE_BYTES).done();
    assert_eq!(kvstore(&node, &["get", "raw"], b"").out, HOSTILE_BYTES);
    assert_eq!(kvstore(&node, &["get", "json"], b"").done(), HOSTILE_VALUE);
    assert!(kvstore(&node, &["scan"], b"").done().contains(HOSTILE_VALUE));

    let (key, value) = (r"k\u001b[2J\u009b2J\u007f", r#""\u009b31m\u007f""#);
    for (arguments, expected) in [
        ("get raw", r"\u001b]0;title\u0007\r\x9b"),
        ("get json", value),
        ("get json --output json", value),
        ("scan", key),
        ("range", key),
        ("range --output json", key),
        ("txn --get json", value),
        ("txn --get json --output json", value),
        (&format!("get 'no-{HOSTILE_KEY}'"), "KEY_NOT_FOUND"),
        (&format!("put a '@{HOSTILE_KEY}'"), key),
    ] {
        let script = client_on_terminal(&node, arguments);
        assert_escaped(&said(script, "").1, expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_escapes_control_characters_only_on_a_terminal() {
    let first_line = |mut watch: Child| {
        let mut line = String::new();
        let output = watch.stdout.as_mut().expect("a pipe");
        let read = BufReader::new(output).read_line(&mut line);
        watch.kill().expect("it is ours");
        watch.wait().expect("it ends");
        read.expect("text");
        line
    };
    let node = node_with_control_characters().await;
    let mut piped = program();
    piped.args(["watch", "json", "--state", "--endpoint", &node.grpc_url()]);
    let line = first_line(piped.stdout(Stdio::piped()).spawn().expect("the program is built"));
    assert!(line.contains(HOSTILE_VALUE), "{line:?}");

    let script = client_on_terminal(&node, "watch --prefix k --state");
    let line = first_line(script);
    assert_escaped(&line, r#""value":"\u009b31m\u007f""#);
    let event: serde_json::Value = serde_json::from_str(&line).expect("it is still JSON");
    assert_eq!(event["key"], HOSTILE_KEY);
}

/// Kills the node if the test fails, because the node is orphaned once its terminal closes.
struct Orphan(Pid);

impl Drop for Orphan {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let _ = kill_process(self.0, Signal::KILL);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_outlives_its_terminal() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let log = directory.path().join("kv.log");
    let arguments = "serve --port 0 --grpc-port 0 --data-dir d --set logging.file.name=kv.log";
    let there = |script: &mut Command| _ = script.current_dir(directory.path());
    let mut script = on_terminal(arguments, there);
    wait_for(&log, "ready");
    let children = format!("/proc/{0}/task/{0}/children", script.id());
    let pid = std::fs::read_to_string(children).expect("procfs lists them");
    let node = Orphan(pid.trim().parse().ok().and_then(Pid::from_raw).expect("a process id"));
    script.kill().expect("it is ours");
    script.wait().expect("it ends");
    wait_for(&log, "SIGHUP");
    let lines = std::fs::read_to_string(&log).expect("the log is there");
    let address = lines.split_once(" grpc=").and_then(|(_, rest)| rest.split_whitespace().next());
    let url = format!("http://{}", address.expect("it says where it listens"));
    let mut client = KvServiceClient::connect(url).await.expect("it listens");
    client.put(put("k", "1")).await.expect("the node still serves");
    kill_process(node.0, Signal::TERM).expect("the node runs");
    wait_for(&log, "stopped");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn native_command_warns_of_a_utf8_key_only_in_etcd_mode() {
    let etcd_mode = ["kvstore.etcd.enabled=true", "kvstore.etcd.port=0"];
    for settings in [&etcd_mode[..], &[]] {
        let node = TestNode::with(settings).await;
        let to_node = |script: &mut Command| _ = script.env("KVSTORE_ENDPOINTS", node.grpc_url());

        let (code, shown) = said(on_terminal("get größe", to_node), "");
        assert_eq!(code, Some(3), "{shown}");
        assert_eq!(shown.contains("`kvstore etcd get`"), !settings.is_empty(), "{shown}");
    }
}
