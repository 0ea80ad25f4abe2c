//! Five nodes that require TLS and authentication, for the drills. They have their own harness,
//! because `Cluster` connects without credentials.

use std::net::SocketAddr;
use std::time::Instant;

use kvstore_net::Client;
use kvstore_net::tls::CallerSecurity;
use tempfile::TempDir;

use crate::WAIT_TIMEOUT;
use crate::harness::ports::free_address;
use crate::harness::program;
use crate::support::operator::POLL_INTERVAL;
use crate::support::process::Process;

pub(super) const NODES: usize = 5;

/// Secured nodes, with their certificates and their backup target.
pub(super) struct Site {
    pub(super) nodes: Vec<Process>,
    directory: TempDir,
}

impl Site {
    pub(super) fn new() -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut create = program();
        create.current_dir(directory.path()).args(["cert", "create"]);
        create.args((1..=NODES).map(|number| format!("n{number}=127.0.0.1")));
        assert!(create.output().expect("it runs").status.success());
        let addresses: Vec<(String, SocketAddr)> =
            (1..=NODES).map(|number| (format!("n{number}"), free_address())).collect();
        let members: Vec<_> =
            addresses.iter().map(|(name, grpc)| format!("{name}={grpc}")).collect();
        let nodes = addresses.iter().map(|(name, grpc)| {
            let mut node = Process::new(name, *grpc, &directory.path().join(name), Vec::new());
            node.set("KVSTORE_CLUSTER_MEMBERS", &members.join(","));
            node.set("KVSTORE_HASHRING_SHARDS", "8");
            node.set("KVSTORE_SECURITY_DIR", &format!("../security/{name}"));
            node.set("KVSTORE_BACKUP_URL", "../scheduled");
            node
        });
        Self { nodes: nodes.collect(), directory }
    }

    /// Starts a new cluster, and waits until all nodes are ready.
    pub(super) async fn start(&mut self) {
        self.nodes.iter_mut().for_each(Process::start);
        for endpoint in self.endpoints(0) {
            let client = Client::new([endpoint.parse().expect("a URL")], WAIT_TIMEOUT);
            let client = client.secured(&self.security("admin"));
            until("a node is ready", async || client.is_ready().await.unwrap_or(false)).await;
        }
    }

    fn endpoints(&self, first: usize) -> Vec<String> {
        let nodes = self.nodes.iter().cycle().skip(first).take(NODES);
        nodes.map(|node| format!("https://{}", node.grpc)).collect()
    }

    fn security(&self, user: &str) -> CallerSecurity {
        CallerSecurity::read(&self.directory.path().join("security").join(user)).expect("it exists")
    }

    pub(super) fn client(&self, user: &str, first: usize) -> Client {
        let endpoints = self.endpoints(first).into_iter().map(|url| url.parse().expect("a URL"));
        Client::new(endpoints, WAIT_TIMEOUT).secured(&self.security(user))
    }

    /// Runs a command as `user`. Returns its stdout, or its stderr if it fails.
    pub(super) fn try_run(&self, user: &str, line: &str) -> Result<String, String> {
        let mut command = program();
        command.current_dir(self.directory.path()).args(line.split(' '));
        command.env("KVSTORE_ENDPOINTS", self.endpoints(0).join(",")).env("KVSTORE_TIMEOUT", "30s");
        let output = command.env("KVSTORE_SECURITY_DIR", format!("security/{user}")).output();
        let output = output.expect("it runs");
        let text = |bytes| String::from_utf8(bytes).expect("text");
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }

    pub(super) fn run(&self, user: &str, line: &str) -> String {
        self.try_run(user, line).unwrap_or_else(|error| panic!("{line}: {error}"))
    }

    /// Returns the users, roles, tokens and the backup schedule.
    pub(super) fn metadata(&self) -> [String; 4] {
        ["user list", "role list", "token list", "backup schedule"]
            .map(|line| self.run("ops", &format!("{line} -o json")))
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for node in &self.nodes {
                println!("{}", node.tail());
            }
        }
    }
}

pub(super) async fn until(what: &str, condition: impl AsyncFn() -> bool) {
    let deadline = Instant::now() + 2 * WAIT_TIMEOUT;
    while !condition().await {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
