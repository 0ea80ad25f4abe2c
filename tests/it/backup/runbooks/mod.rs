//! Runs commands exactly as the manual or a message gives them, in a shell next to a standalone node.

mod messages;
mod recipes;

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{PROGRAM, WAIT_TIMEOUT};
use crate::support::cli::{Ended, run};
use crate::support::node::eventually;
use crate::support::process::Program;

/// A working directory and its node. The backup target is named `TARGET`, like the placeholder.
struct Host {
    node: Option<Program>,
    directory: TempDir,
}

impl Host {
    fn start(settings: &[&str]) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut host = Self { node: None, directory };
        host.restart(settings);
        host
    }

    /// Starts a node with a user and continuous backup. Its backups have `user/1` and `user/deleted`.
    /// Only the restore points change `user/1` to 2, and delete the other key.
    async fn with_points() -> Self {
        let host = Self::start(&[]);
        host.succeed(
            "kvstore user set ada --role reader
             kvstore put user/1 1
             kvstore put user/deleted 1
             kvstore backup schedule --every 7d --continuous 1h --point-every 1s",
        );
        host.wait_until_archived().await;

        host.succeed("kvstore put user/1 2; kvstore delete user/deleted");
        host.wait_until_archived().await;
        host
    }

    fn kill(&mut self) {
        self.node = None;
    }

    fn restart(&mut self, settings: &[&str]) {
        self.kill();
        let settings = [&["kvstore.backup.url=TARGET"], settings].concat();
        self.node = Some(Program::start(self.directory.path(), &settings));
    }

    fn path(&self, relative: &str) -> PathBuf {
        self.directory.path().join(relative)
    }

    fn shell(&self, script: &str) -> Ended {
        let binaries = Path::new(PROGRAM).parent().expect("a directory");

        let mut shell = Command::new("/bin/sh");
        shell.args(["-ec", script]).current_dir(self.directory.path()).env_clear();
        shell.env("PATH", binaries).env("KVSTORE_TIMEOUT", WAIT_TIMEOUT.as_secs().to_string());
        shell.envs(self.node.as_ref().map(|node| ("KVSTORE_ENDPOINTS", &node.grpc)));
        run(&mut shell, b"")
    }

    /// Returns the output of a script that must succeed, with or without warnings.
    #[track_caller]
    fn succeed(&self, script: &str) -> String {
        let ended = self.shell(script);
        assert_eq!(ended.code, 0, "{script}: {}", ended.err);
        String::from_utf8(ended.out).expect("text")
    }

    /// Returns the cluster id of each restorable window.
    fn archived_clusters(&self) -> Vec<String> {
        let windows = self.shell("kvstore backup list TARGET --windows -o json").out;
        let windows = serde_json::Deserializer::from_slice(&windows).into_iter::<Value>();
        windows.map(|it| it.expect("JSON")["cluster"].as_str().expect("an id").to_owned()).collect()
    }

    /// Writes a key, and waits until it can be restored from a restore point.
    async fn wait_until_archived(&self) {
        let key = format!("marker/{}", rand::random::<u64>());
        self.succeed(&format!("kvstore put {key} 1"));

        let has_key = |cluster: &String| {
            let plan = self.shell(&format!(
                "kvstore backup restore TARGET --at latest --cluster {cluster} --prefix {key} --to copy --dry-run"
            ));
            String::from_utf8_lossy(&plan.out).contains("would restore 1 key")
        };
        eventually("the key is archived", || async {
            self.archived_clusters().iter().any(has_key)
        })
        .await;
    }

    /// Checks that the node has the newest data of [`Self::with_points`], and archives new writes.
    async fn assert_recovered(&self) {
        assert_eq!(self.succeed("kvstore get user/1"), "2");
        assert_eq!(self.shell("kvstore get user/deleted").code, 3);
        assert!(self.succeed("kvstore user list").contains("ada"));

        self.wait_until_archived().await;
    }
}

/// Returns the first text between backticks that contains `part`.
#[track_caller]
fn quoted<'a>(text: &'a str, part: &str) -> &'a str {
    let found = text.split('`').skip(1).step_by(2).find(|span| span.contains(part));
    found.unwrap_or_else(|| panic!("no quoted {part:?} in: {text}"))
}
