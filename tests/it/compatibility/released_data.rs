//! Tests that data directories of earlier releases open without data loss.
//!
//! `tests/fixtures/make` created the fixtures. Each node was killed while it had unflushed
//! documents.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use kvstore_net::proto::admin::admin_service_client::AdminServiceClient;
use kvstore_net::proto::admin::{ListShardsRequest, Shard};
use kvstore_net::proto::v1::kv_service_client::KvServiceClient;
use kvstore_net::proto::v1::{Consistency, Item, RangeRequest, item};
use serde::Deserialize;
use serde_json::value::RawValue;
use tempfile::TempDir;

use crate::harness::ChildGuard;
use crate::harness::ports::free_port;
use crate::support::node::WAIT_TIMEOUT;
use crate::support::process::serve;

/// The releases whose data directories are kept as fixtures, identified by commit hash.
pub(crate) const RELEASES: [&str; 7] =
    ["b71431e", "1ecc62f", "882a3aa1", "94dbeff8", "103adcfc", "8a983eeb", "f680c77a"];

/// The shard count of the fixtures, which cannot change after a directory is created.
const SHARDS: &str = "kvstore.hash-ring.shards=2";

/// A line of a release's `kvstore scan`.
#[derive(Deserialize)]
struct Line {
    key: String,
    value: Option<Box<RawValue>>,
    raw: Option<String>,
    ttl: Option<u32>,
    version: u64,
}

/// A document as it was stored: its content, its version, and whether it expires.
pub(crate) type Document = (Vec<u8>, u64, bool);

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(name)
}

pub(crate) fn unpacked(archive: &str) -> TempDir {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(fixture(archive)).arg("-C").arg(directory.path());
    assert!(tar.status().expect("tar is there").success());
    directory
}

/// Returns a release's documents, with the versions that the standalone node assigned.
pub(crate) fn stored(release: &str) -> BTreeMap<String, Document> {
    scanned(&fixture(&format!("{release}.ndjson")))
}

/// Returns the documents in the output of a release's `kvstore scan`.
pub(super) fn scanned(path: &Path) -> BTreeMap<String, Document> {
    let lines = std::fs::read_to_string(path).expect("a text");
    let documents = lines.lines().map(|line| {
        let line: Line = serde_json::from_str(line).expect("a line of a scan");
        let content = match (line.value, line.raw) {
            (Some(json), None) => json.get().as_bytes().to_vec(),
            (None, Some(raw)) => BASE64.decode(raw).expect("base64"),
            _ => panic!("{} has no content", line.key),
        };
        (line.key, (content, line.version, line.ttl.is_some()))
    });
    documents.collect()
}

fn document(found: Item) -> (String, Document) {
    let content = match found.content {
        Some(item::Content::Value(text)) => text.into_bytes(),
        Some(item::Content::Raw(bytes)) => bytes.to_vec(),
        None => panic!("{} has no content", found.key),
    };
    (found.key, (content, found.version, found.ttl.is_some()))
}

/// A node of this release. Dropping it kills it.
pub(super) struct Node {
    child: ChildGuard,
    grpc: u16,
}

impl Node {
    pub(super) fn start(data: &Path, grpc: u16, settings: &[String]) -> Self {
        let own = [
            format!("kvstore.storage.data-dir={}", data.display()),
            format!("kvstore.grpc.port={grpc}"),
            SHARDS.to_owned(),
        ];
        let settings: Vec<_> = own.iter().chain(settings).map(String::as_str).collect();
        let child = ChildGuard::spawn(serve(data, &settings).stdout(Stdio::null()));
        Self { child, grpc }
    }

    /// Returns all documents, retrying until the node responds.
    pub(super) async fn documents(&mut self) -> BTreeMap<String, Document> {
        let deadline = Instant::now() + 4 * WAIT_TIMEOUT;
        loop {
            match self.range(Consistency::Linearizable).await {
                Ok(documents) => return documents,
                Err(error) => assert!(Instant::now() < deadline, "no answer: {error}"),
            }
            assert!(self.child.exit_status().is_none(), "the node ended");
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    }

    /// Waits until there are `count` shards with `voters` voters each, and no replica is moving.
    pub(super) async fn wait_for_shards(&self, count: usize, voters: usize) {
        let deadline = Instant::now() + 4 * WAIT_TIMEOUT;
        loop {
            let shards = self.shards().await;
            if shards.len() == count
                && shards.iter().all(|it| it.voters.len() == voters && it.change.is_none())
            {
                return;
            }
            assert!(Instant::now() < deadline, "the shards do not come");
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    }

    /// Returns the shards, or none if the node does not respond.
    async fn shards(&self) -> Vec<Shard> {
        let Ok(mut admin) = AdminServiceClient::connect(self.url()).await else {
            return Vec::new();
        };
        let listed = admin.list_shards(ListShardsRequest {}).await;
        listed.map_or_default(|it| it.into_inner().shards)
    }

    pub(super) fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.grpc)
    }

    pub(super) async fn range(
        &self,
        consistency: Consistency,
    ) -> Result<BTreeMap<String, Document>, Box<dyn std::error::Error>> {
        let mut client = KvServiceClient::connect(self.url()).await?;
        let request = RangeRequest {
            limit: Some(10_000),
            consistency: consistency.into(),
            ..RangeRequest::default()
        };
        let page = client.range(request).await?.into_inner();
        assert_eq!(page.next_page_token, "");
        Ok(page.items.into_iter().map(document).collect())
    }
}

/// Starts the cluster whose data directories are `n1` to `n3` in `directory`, at new addresses.
pub(super) fn start_members(directory: &Path) -> [Node; 3] {
    let ports = [(); 3].map(|()| free_port());
    [0, 1, 2].map(|index| start_member(directory, ports, index))
}

/// Starts the member at `index` of that cluster, whose members listen on `ports`.
pub(super) fn start_member(directory: &Path, ports: [u16; 3], index: usize) -> Node {
    let addresses = [0, 1, 2].map(|it| format!("n{}=127.0.0.1:{}", it + 1, ports[it])).join(",");
    let name = format!("n{}", index + 1);

    let settings =
        [format!("kvstore.cluster.members={addresses}"), format!("kvstore.node.id={name}")];
    Node::start(&directory.join(name), ports[index], &settings)
}

/// Returns the documents without their versions, which differ between clusters.
pub(super) fn contents(documents: BTreeMap<String, Document>) -> Vec<(String, Vec<u8>, bool)> {
    documents.into_iter().map(|(key, (content, _, expires))| (key, content, expires)).collect()
}

#[tokio::test]
async fn node_of_an_earlier_release_opens_intact() {
    for release in RELEASES {
        let directory = unpacked(&format!("{release}-alone.tar.gz"));
        let id = "kvstore.node.id=alone".to_owned();
        for _ in 0..2 {
            let data = directory.path().join("alone");
            let mut node = Node::start(&data, free_port(), std::slice::from_ref(&id));
            assert_eq!(node.documents().await, stored(release), "{release}");
        }
    }
}

/// The first node's data was written in standalone mode and is in no Raft log, so the joining node
/// has to receive it as files.
#[tokio::test]
#[ignore = "long"]
async fn node_of_an_earlier_release_hands_its_data_to_another() {
    for release in RELEASES {
        let directory = unpacked(&format!("{release}-alone.tar.gz"));
        let (first, second) = (free_port(), free_port());
        let id = "kvstore.node.id=alone".to_owned();
        let mut old = Node::start(&directory.path().join("alone"), first, &[id]);
        old.documents().await;
        let shards = old.shards().await.len();
        let data = directory.path().join("second");
        std::fs::create_dir(&data).expect("writable");
        let settings = [
            "kvstore.node.id=second".to_owned(),
            format!("kvstore.cluster.join=127.0.0.1:{first}"),
        ];
        let new = Node::start(&data, second, &settings);
        new.wait_for_shards(shards, 2).await;
        drop(old);
        let copied = new.range(Consistency::Stale).await.expect("it answers from its own copy");
        assert_eq!(copied, stored(release), "{release}");
    }
}

#[tokio::test]
async fn backup_of_an_earlier_release_restores_intact() {
    for release in RELEASES {
        let directory = unpacked(&format!("{release}-backup.tar.gz"));
        let data = directory.path().join("restored");
        std::fs::create_dir(&data).expect("writable");
        let set = format!("kvstore.storage.data-dir={}", data.display());
        let restored = crate::support::cli::program()
            .args(["backup", "restore", "backup", "--set", &set, "--set", SHARDS])
            .current_dir(directory.path())
            .output()
            .expect("the program is built");
        assert!(restored.status.success(), "{}", String::from_utf8_lossy(&restored.stderr));
        let mut node = Node::start(&data, free_port(), &[]);
        assert_eq!(node.documents().await, stored(release), "{release}");
    }
}

/// The members also restart at new addresses, as containers do.
#[tokio::test]
async fn cluster_of_an_earlier_release_opens_intact_at_new_addresses() {
    for release in RELEASES {
        let directory = unpacked(&format!("{release}-cluster.tar.gz"));
        let mut nodes = start_members(directory.path());
        for node in &mut nodes {
            assert_eq!(contents(node.documents().await), contents(stored(release)), "{release}");
        }

        // Healthy replicas that the earlier release wrote must pass a consistency check.
        let (url, deadline) = (nodes[0].url(), Instant::now() + 4 * WAIT_TIMEOUT);
        loop {
            let [_, check] = [&["upgrade", "--now"][..], &["check"]].map(|arguments| {
                let mut command = crate::support::cli::program();
                command.arg("cluster").args(arguments).args(["--endpoint", &url]);
                command.output().expect("the program is built")
            });
            let report = String::from_utf8_lossy(&check.stdout);
            assert!(!report.contains("diverged") && !report.contains("no_majority"), "{report}");
            if check.status.success() {
                break;
            }
            assert!(Instant::now() < deadline, "{release}: {check:?}");
        }
    }
}
