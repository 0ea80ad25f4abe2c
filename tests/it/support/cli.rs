//! Runs CLI commands and checks their output.

use std::io::Write as _;
use std::process::{Command, Stdio};

use serde_json::Value;

pub(crate) use crate::harness::program;
use crate::support::node::TestNode;

/// The exit code and output of a command.
pub(crate) struct Ended {
    pub(crate) code: i32,
    pub(crate) out: Vec<u8>,
    pub(crate) err: String,
}

impl Ended {
    /// Returns the output of a successful command.
    pub(crate) fn done(self) -> String {
        assert_eq!((self.code, self.err.as_str()), (0, ""));
        String::from_utf8(self.out).expect("text")
    }

    pub(crate) fn json(self) -> Value {
        let out = self.done();
        assert_eq!(out.lines().count(), 1, "{out}");
        serde_json::from_str(&out).expect("one object")
    }

    /// Checks that the command failed with `code` and an empty stdout, and returns its one-line
    /// error.
    pub(crate) fn failed(self, code: i32) -> String {
        assert_eq!((self.code, self.out.as_slice()), (code, &b""[..]), "{}", self.err);
        assert_eq!(self.err.lines().count(), 1, "{}", self.err);
        assert!(self.err.starts_with("kvstore: "), "{}", self.err);
        self.err
    }
}

/// Runs `command` with `input` on its standard input.
pub(crate) fn run(command: &mut Command, input: &[u8]) -> Ended {
    let pipes = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = pipes.spawn().expect("the program is built");
    let mut stdin = child.stdin.take().expect("a pipe");
    let input = input.to_vec();
    // Write on another thread, because the binary may fill its output pipe before it has read all
    // input. It may also exit without reading all input.
    let writer = std::thread::spawn(move || stdin.write_all(&input));
    let output = child.wait_with_output().expect("it ends");
    let _ = writer.join().expect("no panic");
    Ended {
        code: output.status.code().expect("no signal"),
        out: output.stdout,
        err: String::from_utf8(output.stderr).expect("text"),
    }
}

/// Runs a client's command against `node`.
pub(crate) fn kvstore(node: &TestNode, args: &[&str], input: &[u8]) -> Ended {
    run(program().args(args).env("KVSTORE_ENDPOINTS", node.grpc_url()), input)
}
