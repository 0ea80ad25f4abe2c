//! Corruption tests: flips a bit in each kind of file of a stopped node and restarts the node, both
//! in a three-node cluster and standalone. Also corrupts tables that a running node must send or copy.
//!
//! `KVSTORE_TEST_CLUSTER_SEED` selects the bits and the nodes.

use std::fs::File;
use std::net::SocketAddr;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use kvstore_net::proto::admin::{FlushRequest, StatusRequest};
use kvstore_net::proto::v1::kv_service_client::KvServiceClient;
use kvstore_net::proto::v1::{Consistency, GetRequest, PutRequest, get_response, put_request};
use rand::distr::{Alphanumeric, SampleString as _};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use crate::support::cluster::{Cluster, Setup};
use crate::support::process::{admin, channel};
use crate::support::scenario::TURN;
use crate::{WAIT_TIMEOUT, seed};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The number of documents to write, which is enough for every shard to get some.
const DOCUMENTS: usize = 40;

/// Shorter timeouts than the defaults, because each fault causes an election or two.
const QUICK: [(&str, &str); 2] =
    [("KVSTORE_RAFT_ELECTIONTIMEOUT", "500ms"), ("KVSTORE_RAFT_HEARTBEATINTERVAL", "100ms")];

/// A kind of file: its path suffix, and the byte range in which a bit is flipped.
struct Kind {
    ending: &'static str,
    from: u64,
    bytes: u64,
}

const fn kind(ending: &'static str, from: u64, bytes: u64) -> Kind {
    Kind { ending, from, bytes }
}

/// Files that are stored in two copies, so that a node tolerates the corruption of one copy.
const MIRRORED_FILES: [Kind; 3] =
    [kind("identity.json", 0, 60), kind("replicas.json", 0, 60), kind("catalogue", 0, 30)];

/// Per-engine files. The meta group has an engine too.
const ENGINE_FILES: [Kind; 3] =
    [kind("CURRENT", 0, 10), kind(".manifest", 0, 41), kind(".sst", 0, 20)];

/// The write-ahead log that all replicas share.
const LOG: Kind = kind(".wal", 32, 28);

/// Returns all files below `directory`, in order.
fn files(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() { found.extend(files(&path)) } else { found.push(path) }
    }
    found.sort();
    found
}

/// Returns the quarantined (`.damaged`) paths in the data directory.
fn set_aside(data: &Path) -> Vec<PathBuf> {
    let entries = [data.to_owned(), data.join("lsm")].into_iter().flat_map(std::fs::read_dir);
    let paths = entries.flatten().map(|entry| entry.expect("an entry").path());
    paths.filter(|path| path.to_string_lossy().ends_with(".damaged")).collect()
}

/// Flips one bit in every file of the given kind. For the write-ahead log, corrupts only the first
/// segment, because corruption in the last segment could be mistaken for a torn write.
fn flip(data: &Path, kind: &Kind, random: &mut SmallRng) {
    let is_aside = |path: &PathBuf| path.to_string_lossy().contains(".damaged");
    let mut files = files(data);
    files.retain(|path| path.to_string_lossy().ends_with(kind.ending) && !is_aside(path));
    if kind.ending == LOG.ending {
        files.truncate(1);
    }
    assert!(!files.is_empty(), "there is no {}", kind.ending);
    for path in files {
        let mut bytes = std::fs::read(&path).expect("readable");
        let position = usize::try_from(kind.from + random.random_range(0..kind.bytes));
        let (position, bit) = (position.expect("small"), random.random_range(0..8));
        println!("bit {bit} of byte {position} of {}", path.display());
        bytes[position] ^= 1 << bit;
        std::fs::write(&path, bytes).expect("writable");
    }
}

fn key(number: usize) -> String {
    format!("document/{number}")
}

async fn put(grpc: SocketAddr, number: usize, value: &str) -> Result<(), Status> {
    let content = Some(put_request::Content::Value(value.to_owned()));
    let request = PutRequest { key: key(number), content, ..PutRequest::default() };
    client(grpc).await?.put(within(request)).await.map(drop)
}

async fn get(grpc: SocketAddr, number: usize, how: Consistency) -> Result<String, Status> {
    let request = GetRequest { key: key(number), consistency: how.into(), ..Default::default() };
    match client(grpc).await?.get(within(request)).await?.into_inner().content {
        Some(get_response::Content::Value(text)) => Ok(text),
        other => Err(Status::internal(format!("{other:?}"))),
    }
}

fn within<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(Duration::from_secs(5));
    request
}

async fn client(grpc: SocketAddr) -> Result<KvServiceClient<Channel>, Status> {
    let channel = channel(grpc).await.ok_or_else(|| Status::unavailable("nobody listens"))?;
    Ok(KvServiceClient::new(channel))
}

async fn damage(grpc: SocketAddr) -> Option<Vec<String>> {
    let status = admin(grpc).await?.status(StatusRequest {}).await.ok()?;
    Some(status.into_inner().damage)
}

/// Writes all documents, and flushes them into tables on every node.
async fn fill(cluster: &Cluster, value: &str) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    for number in 0..DOCUMENTS {
        while let Err(error) = put(cluster.nodes[0].grpc, number, value).await {
            assert!(Instant::now() < deadline, "{error}");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    for node in &cluster.nodes {
        let mut admin = admin(node.grpc).await.expect("it listens");
        admin.flush(FlushRequest {}).await.expect("the flush succeeds");
    }
}

/// Waits until a node has no corrupt replica left and its local replicas have all documents.
async fn heals(cluster: &Cluster, node: usize, value: &str) {
    let node = &cluster.nodes[node];
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let in_time = |what: &dyn std::fmt::Debug| {
        assert!(Instant::now() < deadline, "{}: {what:?}\n{}", node.name, cluster.tails());
        tokio::time::sleep(POLL_INTERVAL)
    };
    loop {
        // Read locally, because SSTable corruption is only detected on a read.
        let mut missing = Vec::new();
        for number in 0..DOCUMENTS {
            match get(node.grpc, number, Consistency::Stale).await {
                Ok(found) if found == value => {}
                other => missing.push((number, other)),
            }
        }
        let damage = damage(node.grpc).await;
        let is_left = |line: &String| !line.contains("was set aside");
        if missing.is_empty() && damage.as_ref().is_some_and(|it| !it.iter().any(is_left)) {
            return;
        }
        in_time(&(damage, missing.first())).await;
    }
}

#[tokio::test]
#[ignore = "long"]
async fn member_recovers_from_a_flipped_bit_through_its_peers() {
    let seed = seed();
    println!("KVSTORE_TEST_CLUSTER_SEED={seed}");
    let mut random = SmallRng::seed_from_u64(seed);
    let mut cluster = Cluster::start(&Setup::of(3).shards(2).with(&QUICK)).await;
    let first = random.random_range(0..3);
    for (round, kind) in MIRRORED_FILES.iter().chain(&ENGINE_FILES).chain([&LOG]).enumerate() {
        let (node, value) = ((first + round) % 3, round.to_string());
        fill(&cluster, &value).await;
        cluster.stop_node(node).await;
        let data = cluster.nodes[node].path("data");
        let before = set_aside(&data);
        flip(&data, kind, &mut random);
        cluster.start_node(node);
        cluster.ready().await;
        heals(&cluster, node, &value).await;
        cluster.settles(&["n1", "n2", "n3"]).await;
        let aside = set_aside(&data);
        assert!(aside.iter().any(|path| !before.contains(path)), "{}: {aside:?}", kind.ending);
        let told = damage(cluster.nodes[node].grpc).await.expect("it answers");
        assert_eq!(told.len(), aside.len(), "{told:?}");
    }
    // Every node is a voter again, so any two nodes form a quorum.
    for node in 0..3 {
        cluster.stop_node(node).await;
        let other = cluster.nodes[(node + 1) % 3].grpc;
        let deadline = Instant::now() + WAIT_TIMEOUT;
        for number in 0..DOCUMENTS {
            while let Err(error) = get(other, number, Consistency::Linearizable).await {
                assert!(Instant::now() < deadline, "{error}\n{}", cluster.tails());
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        cluster.start_node(node);
        cluster.ready().await;
    }
}

/// Flips a bit in the middle of the node's largest table, and returns the table's name.
async fn corrupt_largest_table(cluster: &Cluster, node: usize) -> String {
    let node = &cluster.nodes[node];
    let endpoint = format!("--endpoint=http://{}", node.grpc);
    cluster.kvstore_until_ok(&["compact", &endpoint]).await;

    let mut tables = files(&node.path("data/lsm"));
    tables.retain(|path| path.extension().is_some_and(|it| it == "sst"));
    let size = |path: &PathBuf| path.metadata().map_or(0, |it| it.len());
    let table = tables.into_iter().max_by_key(size).expect("a table");

    let (mut byte, middle) = ([0], size(&table) / 2);
    let file = File::options().read(true).write(true).open(&table).expect("writable");
    file.read_exact_at(&mut byte, middle).expect("readable");
    file.write_all_at(&[byte[0] ^ 1], middle).expect("writable");
    table.file_name().expect("a file").to_string_lossy().into_owned()
}

/// Waits until the node has replaced a replica by itself, and checks that its log names `table`.
async fn replaces_replica(cluster: &Cluster, node: usize, table: &str) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while set_aside(&cluster.nodes[node].path("data")).is_empty() {
        assert!(Instant::now() < deadline, "nothing is replaced\n{}", cluster.tails());
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    let log = cluster.nodes[node].log_text();
    assert!(log.lines().any(|line| line.contains("corrupt") && line.contains(table)), "{log}");
}

/// Returns a large document that does not compress.
fn noise() -> String {
    format!("{:?}", Alphanumeric.sample_string(&mut SmallRng::seed_from_u64(0), 20_000))
}

#[tokio::test]
#[ignore = "long"]
async fn follower_catches_up_although_the_leader_has_a_corrupt_table() {
    const NO_LOG: [(&str, &str); 2] =
        [("KVSTORE_RAFT_LOGKEEP", "0"), ("KVSTORE_RAFT_SNAPSHOTLOGSIZE", "64KB")];
    let _turn = TURN.lock().await;
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, rand::random::<[u8; 32]>()).expect("writable");
    let key_file = file.path().to_str().expect("text").to_owned().leak();

    for encryption in [&[][..], &[("KVSTORE_STORAGE_ENCRYPTION_KEYFILES", &*key_file)]] {
        let setup = Setup::of(3).whole().with(&QUICK).with(&NO_LOG).with(encryption);
        let mut cluster = Cluster::start(&setup).await;
        cluster.stop_node(2).await;

        // No API reports the start of the log, so outlast several passes of its compaction.
        let value = noise();
        for number in (0..DOCUMENTS).cycle().take(2 * DOCUMENTS) {
            cluster.kvstore_until_ok(&["put", &key(number), &value]).await;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let leader = cluster.leaders().await.into_values().next().expect("a leader");
        let table = corrupt_largest_table(&cluster, leader).await;

        cluster.start_node(2);
        replaces_replica(&cluster, leader, &table).await;
        for node in 0..3 {
            heals(&cluster, node, &value).await;
        }
    }
}

#[tokio::test]
#[ignore = "long"]
async fn node_copy_reports_a_corrupt_table_to_the_repair() {
    let _turn = TURN.lock().await;
    let cluster = Cluster::start(&Setup::of(3).whole().with(&QUICK)).await;
    fill(&cluster, &noise()).await;
    let table = corrupt_largest_table(&cluster, 0).await;

    let copy = ["backup", "create", &format!("--endpoint=http://{}", cluster.nodes[0].grpc)];
    let error = cluster.kvstore(&copy).await.expect_err("a table is corrupt");
    assert!(error.contains("CORRUPTION"), "{error}");

    replaces_replica(&cluster, 0, &table).await;
    heals(&cluster, 0, &noise()).await;
    cluster.kvstore_until_ok(&copy).await;
}

#[tokio::test]
#[ignore = "long"]
async fn standalone_node_rejects_requests_only_for_the_corrupt_shard() {
    let seed = seed();
    println!("KVSTORE_TEST_CLUSTER_SEED={seed}");
    let mut random = SmallRng::seed_from_u64(seed);
    let mut cluster = Cluster::start(&Setup::of(1)).await;
    for kind in MIRRORED_FILES {
        fill(&cluster, "1").await;
        cluster.stop_node(0).await;
        flip(&cluster.nodes[0].path("data"), &kind, &mut random);
        cluster.start_node(0);
        cluster.ready().await;
        heals(&cluster, 0, "1").await;
    }
    cluster.stop_node(0).await;
    let data = cluster.nodes[0].path("data");
    let whole = data.with_extension("whole");
    copy(&data, &whole);

    // Corrupt one of the four shards.
    let path = |data: &Path| manifest_of("shard-2", data);
    let mut bytes = std::fs::read(path(&data)).expect("readable");
    bytes[40] ^= 4;
    std::fs::write(path(&data), bytes).expect("writable");
    cluster.start_node(0);
    cluster.nodes[0].ready().await;
    let grpc = cluster.nodes[0].grpc;
    let (mut served, mut refused) = (0, 0);
    for number in 0..DOCUMENTS {
        let read = get(grpc, number, Consistency::Linearizable).await;
        let written = put(grpc, number, "1").await;
        match (read, written) {
            (Ok(_), Ok(())) => served += 1,
            (Err(read), Err(written)) => {
                for status in [read, written] {
                    assert_eq!(status.code(), Code::DataLoss, "{status}");
                    let why = status.message();
                    assert!(why.contains("shard-2 is corrupt") && why.contains(" lsm/engine-"));
                    assert!(
                        why.contains(".manifest") && why.contains("put the file back"),
                        "{why}"
                    );
                }
                refused += 1;
            }
            other => panic!("{other:?}"),
        }
    }
    assert!(served > DOCUMENTS / 2 && refused > 0, "{served} served, {refused} refused");
    let told = cluster.kvstore(&["status"]).await.expect("it answers");
    assert!(
        told.contains("shard-2: corruption in ") && told.contains("put the file back"),
        "{told}"
    );

    // Follow the advice in the error and restore the file.
    cluster.stop_node(0).await;
    std::fs::copy(path(&whole), path(&data)).expect("writable");
    cluster.start_node(0);
    cluster.ready().await;
    heals(&cluster, 0, "1").await;

    // Corruption of the shared log affects all shards, so the node exits.
    for kind in [&LOG] {
        cluster.stop_node(0).await;
        flip(&data, kind, &mut random);
        cluster.start_node(0);
        let ended = cluster.nodes[0].ended().await;
        assert_eq!(ended.code(), Some(4), "{}", cluster.tails());
        let log = cluster.nodes[0].log_text();
        assert!(log.contains(".wal") && log.contains("put the file back"), "{log}");
    }
}

#[tokio::test]
#[ignore = "long"]
async fn standalone_node_reports_corruption_of_its_only_shard() {
    let mut cluster = Cluster::start(&Setup::of(1).whole()).await;
    fill(&cluster, "1").await;
    cluster.stop_node(0).await;
    let manifest = manifest_of("shard-4", &cluster.nodes[0].path("data"));
    let mut bytes = std::fs::read(&manifest).expect("readable");
    bytes[40] ^= 4;
    std::fs::write(&manifest, bytes).expect("writable");
    cluster.start_node(0);
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let grpc = cluster.nodes[0].grpc;
    while damage(grpc).await.is_none() {
        assert!(Instant::now() < deadline, "{}", cluster.tails());
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let health = cluster.kvstore(&["health"]).await.expect_err("it serves nothing");
    assert!(health.contains("all shards of this node are damaged"), "{health}");
    let told = cluster.kvstore(&["status"]).await.expect("it answers");
    assert!(told.contains(manifest.file_name().expect("a file").to_str().expect("text")), "{told}");
    let refused = get(grpc, 1, Consistency::Linearizable).await.expect_err("it is damaged");
    assert_eq!(refused.code(), Code::DataLoss, "{refused}");
}

/// Returns the path of an engine's manifest. In the catalogue, each name is preceded by the
/// engine's number (8 bytes) and the name's length (1 byte).
fn manifest_of(engine: &str, data: &Path) -> PathBuf {
    let catalogue = std::fs::read(data.join("lsm/catalogue")).expect("readable");
    let is_name = |part: &[u8]| part == engine.as_bytes();
    let name = catalogue.windows(engine.len()).position(is_name).expect("it is there");
    let number = catalogue[name - 9..name - 1].try_into().expect("8 bytes");
    let directory = data.join(format!("lsm/engine-{}", u64::from_le_bytes(number)));
    let mut manifests = files(&directory);
    manifests.retain(|path| path.extension().is_some_and(|it| it == "manifest"));
    manifests.pop().expect("it has one")
}

/// Copies a directory recursively.
fn copy(from: &Path, to: &Path) {
    for path in files(from) {
        let target = to.join(path.strip_prefix(from).expect("below it"));
        std::fs::create_dir_all(target.parent().expect("it has one")).expect("writable");
        std::fs::copy(path, target).expect("writable");
    }
}
