//! A disaster recovery drill on five nodes that require TLS and authentication: back up under load
//! with a node down, destroy the cluster, restore it with its users, and check keys and watchers.
//!
//! The drill starts its own processes, because `Cluster` connects without credentials.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use kvstore::net::Client;
use kvstore::net::tls::CallerSecurity;
use kvstore::proto::admin::ListShardsRequest;
use kvstore::proto::v1::{PutRequest, WatchRequest, item, put_request};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio_util::task::AbortOnDropHandle;

use crate::WAIT_TIMEOUT;
use crate::harness::ports::free_address;
use crate::harness::program;
use crate::support::operator::POLL_INTERVAL;
use crate::support::process::Process;
use crate::support::scenario::TURN;
use crate::watch::mirror::read;

const NODES: usize = 5;
const WRITERS: usize = 3;

/// The version and value of each key.
type Documents = BTreeMap<String, (u64, String)>;

/// Secured nodes, with their certificates and their backup target.
struct Site {
    nodes: Vec<Process>,
    directory: TempDir,
}

impl Site {
    fn new() -> Self {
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
    async fn start(&mut self) {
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

    fn client(&self, user: &str, first: usize) -> Client {
        let endpoints = self.endpoints(first).into_iter().map(|url| url.parse().expect("a URL"));
        Client::new(endpoints, WAIT_TIMEOUT).secured(&self.security(user))
    }

    /// Runs a command as `user`. Returns its stdout, or its stderr if it fails.
    fn try_run(&self, user: &str, line: &str) -> Result<String, String> {
        let mut command = program();
        command.current_dir(self.directory.path()).args(line.split(' '));
        command.env("KVSTORE_ENDPOINTS", self.endpoints(0).join(",")).env("KVSTORE_TIMEOUT", "30s");
        let output = command.env("KVSTORE_SECURITY_DIR", format!("security/{user}")).output();
        let output = output.expect("it runs");
        let text = |bytes| String::from_utf8(bytes).expect("text");
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }

    fn run(&self, user: &str, line: &str) -> String {
        self.try_run(user, line).unwrap_or_else(|error| panic!("{line}: {error}"))
    }

    /// Returns the users, roles, tokens and the backup schedule.
    fn metadata(&self) -> [String; 4] {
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

async fn until(what: &str, condition: impl AsyncFn() -> bool) {
    let deadline = Instant::now() + 2 * WAIT_TIMEOUT;
    while !condition().await {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Writes numbered keys one after another, and counts the acknowledged writes.
async fn write(client: Client, writer: usize, acknowledged: Arc<AtomicUsize>) {
    loop {
        let number = acknowledged.load(Ordering::SeqCst);
        let put = PutRequest {
            key: format!("app/{writer}/{number:09}"),
            content: Some(put_request::Content::Value(number.to_string())),
            request_id: Some(format!("{writer}-{number}")),
            ..PutRequest::default()
        };
        if client.put(put).await.is_ok() {
            acknowledged.fetch_add(1, Ordering::SeqCst);
        }
    }
}

/// Waits until every writer has made 20 more writes, and returns their totals.
async fn more_writes(counters: &[Arc<AtomicUsize>; WRITERS]) -> [usize; WRITERS] {
    let totals = || counters.each_ref().map(|counter| counter.load(Ordering::SeqCst));
    let before = totals();
    until("writes succeed", async || {
        totals().iter().zip(before).all(|(now, then)| *now >= then + 20)
    })
    .await;
    totals()
}

/// A watcher's copy of the keys.
#[derive(Default)]
struct Mirror {
    documents: Documents,
    resets: usize,
}

/// Maintains `mirror` as an application would, resuming from the last token after every error.
async fn watch(client: Client, mirror: Arc<Mutex<Mirror>>) {
    let prefixes = vec!["app/".to_owned()];
    let mut request = WatchRequest { prefixes, state: true, ..WatchRequest::default() };
    loop {
        let mut watch = client.watch(request.clone());
        let failure = loop {
            let message = match watch.next().await {
                Ok(message) => message,
                Err(failure) => break failure,
            };
            let mut mirror = mirror.lock();
            if message.reset {
                mirror.documents.clear();
                mirror.resets += 1;
                (request.token, request.state) = (String::new(), true);
            }
            for item in message.events.into_iter().filter_map(|event| event.item) {
                let Some(item::Content::Value(value)) = item.content else { panic!("no value") };
                mirror.documents.insert(item.key, (item.version, value));
            }
            if !message.token.is_empty() {
                (request.token, request.state) = (message.token, false);
            }
        };
        assert_ne!(failure.reason, "INVALID_TOKEN", "{failure}");
        tokio::time::sleep(4 * POLL_INTERVAL).await;
    }
}

/// Waits until all mirrors equal the store, and returns its documents.
async fn mirrored(client: &Client, mirrors: &[Arc<Mutex<Mirror>>]) -> Documents {
    until("all mirrors equal the store", async || {
        let (stored, _) = read(client).await;
        mirrors.iter().all(|mirror| mirror.lock().documents == stored)
    })
    .await;
    mirrors[0].lock().documents.clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn destroyed_secured_cluster_is_restored_with_its_users_keys_and_watchers() {
    let _turn = TURN.lock().await;
    let mut site = Site::new();
    site.start().await;
    let admin = site.client("admin", 0);
    until("the initial shard is split", async || {
        admin.list_shards(ListShardsRequest {}).await.is_ok_and(|it| it.shards.len() == 8)
    })
    .await;
    site.run("admin", "role set app --read app/ --write app/");
    for (user, role) in [("app", "app"), ("ops", "admin")] {
        site.run("admin", &format!("user set {user} --role {role}"));
        site.run("admin", &format!("token create {user} --out security/{user}"));
    }
    site.run("ops", "backup schedule --every 7d --keep-weekly 4");
    site.run("ops", "user disable admin");
    let metadata = site.metadata();

    let mirrors: [Arc<Mutex<Mirror>>; NODES] = Default::default();
    let watcher =
        |node: usize| tokio::spawn(watch(site.client("app", node), Arc::clone(&mirrors[node])));
    let _watchers: Vec<_> = (0..NODES).map(watcher).map(AbortOnDropHandle::new).collect();
    let counters: [Arc<AtomicUsize>; WRITERS] = Default::default();
    let writer =
        |id: usize| tokio::spawn(write(site.client("app", id), id, Arc::clone(&counters[id])));
    let writers: Vec<_> = (0..WRITERS).map(writer).map(AbortOnDropHandle::new).collect();
    more_writes(&counters).await;

    site.nodes[2].kill();
    let acknowledged = more_writes(&counters).await;
    site.run("ops", "backup create backups");
    // The watchers see these writes, but the restore loses them.
    more_writes(&counters).await;
    drop(writers);
    let original = mirrored(&site.client("ops", 0), &mirrors).await;
    let resets = mirrors.each_ref().map(|mirror| mirror.lock().resets);

    site.nodes.iter_mut().filter(|node| node.is_running()).for_each(Process::kill);
    site.nodes.iter().for_each(Process::wipe);
    site.start().await;
    site.try_run("ops", "whoami").expect_err("the new cluster has no tokens");
    // The restore waits for the split of the new cluster, and disables the user who runs it.
    let report = site.run("admin", "backup restore backups --with users,schedule -o json");
    let report: Value = serde_json::from_str(&report).expect("JSON");
    assert_eq!(report["restored"], json!(["users", "schedule"]));
    assert_eq!(report["leftOut"], json!([]));

    until("the metadata is back", async || site.metadata() == metadata).await;
    for (user, reason) in [("admin", "BAD_CREDENTIAL"), ("app", "NOT_ALLOWED")] {
        let error = site.try_run(user, "put other 1").expect_err("not permitted");
        assert!(error.contains(reason), "{user}: {error}");
    }
    let restored = mirrored(&site.client("ops", 0), &mirrors).await;
    assert_eq!(report["keys"], restored.len());
    for (writer, acknowledged) in acknowledged.into_iter().enumerate() {
        let keys = format!("app/{writer}/")..format!("app/{writer}0");
        let [restored, original] =
            [&restored, &original].map(|all| all.range(keys.clone()).collect::<Vec<_>>());
        assert!((acknowledged..original.len()).contains(&restored.len()), "writer {writer}");
        // A consistent backup contains a prefix of each writer's writes, with their versions.
        assert!(original.starts_with(&restored), "the keys of writer {writer} differ");
    }
    for (mirror, before) in mirrors.iter().zip(resets) {
        assert!(mirror.lock().resets > before, "a watcher was not reset");
    }
    site.run("app", "put app/new 1");
    assert!(mirrored(&site.client("ops", 0), &mirrors).await.contains_key("app/new"));
}
