//! Mirrors the store through a watch while leaders are killed and shards move. The mirror must
//! converge to the store's contents.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use kvstore_net::Client;
use kvstore_net::proto::v1::{
    DeleteRequest, EventKind, PutRequest, ScanRequest, WatchRequest, item, put_request,
    scan_response,
};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::task::JoinHandle;

use crate::support::cluster::{Cluster, Setup};
use crate::support::scenario::TURN;
use crate::{WAIT_TIMEOUT, seconds, seed};

/// Number of keys that the writers contend for.
const KEYS: usize = 50;

/// Number of end-marker keys, which are written last. There are enough to cover every shard.
const LAST: usize = 40;

type Documents = BTreeMap<String, (u64, String)>;

/// Watches `prefix` until all end markers have arrived, and returns the mirrored documents.
pub(crate) async fn mirror(client: Client, prefix: &str) -> Documents {
    let prefixes = if prefix.is_empty() { Vec::new() } else { vec![prefix.to_owned()] };
    let mut watch = client.watch(WatchRequest { prefixes, state: true, ..WatchRequest::default() });
    let last_prefix = format!("{prefix}last/");
    let mut copy = Documents::new();
    loop {
        let message = watch.next().await.expect("the watch resumes on some node");
        if message.reset {
            copy.clear();
        }
        for event in message.events {
            let kind = event.kind();
            let found = event.item.expect("each event has one");
            match (kind, found.content) {
                (EventKind::Put, Some(item::Content::Value(text))) => {
                    copy.insert(found.key, (found.version, text));
                }
                _ => {
                    copy.remove(&found.key);
                }
            }
        }
        let last = copy.keys().filter(|key| key.starts_with(&last_prefix)).count();
        if !message.token.is_empty() && last == LAST {
            return copy;
        }
    }
}

async fn write(client: Client, stops: Arc<AtomicBool>, seed: u64) -> u64 {
    let (mut random, mut count) = (StdRng::seed_from_u64(seed), 0);
    while !stops.load(Ordering::Relaxed) {
        let key = format!("k/{}", random.random_range(0..KEYS));
        let done = if random.random_ratio(1, 4) {
            client.delete(DeleteRequest { key, ..DeleteRequest::default() }).await.map(drop)
        } else {
            let content = Some(put_request::Content::Value(random.random::<u32>().to_string()));
            let ttl = random.random_ratio(1, 5).then_some(1);
            client.put(PutRequest { key, content, ttl, ..PutRequest::default() }).await.map(drop)
        };
        done.expect("some node takes it");
        count += 1;
    }
    count
}

/// Returns all documents, and whether any of them has a TTL.
pub(crate) async fn read(client: &Client) -> (Documents, bool) {
    read_under(client, "").await
}

async fn read_under(client: &Client, prefix: &str) -> (Documents, bool) {
    let (mut stored, mut expires) = (Documents::new(), false);
    // With an explicit consistency, the scan continues after the restart of a node.
    let mut items = client.scan(ScanRequest {
        prefix: Some(prefix.to_owned()),
        consistency: kvstore_net::proto::v1::Consistency::Linearizable.into(),
        ..ScanRequest::default()
    });
    while let Some(item) = items.next().await.expect("it is read") {
        let Some(scan_response::Content::Value(text)) = item.content else { panic!("{item:?}") };
        stored.insert(item.key, (item.version, text));
        expires |= item.ttl.is_some();
    }
    (stored, expires)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn mirror_equals_the_store_after_leaders_were_killed() {
    let _turn = TURN.lock().await;
    let seed = seed();
    println!("KVSTORE_TEST_CLUSTER_SEED={seed}");
    let mut cluster = Cluster::start(&Setup::of(3).shards(4)).await;
    let mirrors: Vec<_> =
        (0..2).map(|node| tokio::spawn(mirror(cluster.client(node), ""))).collect();
    let stops = Arc::new(AtomicBool::new(false));
    let writers: Vec<_> = (0..3)
        .map(|writer| tokio::spawn(write(cluster.client(0), Arc::clone(&stops), seed ^ writer)))
        .collect();
    let (end, mut killed) = (Instant::now() + seconds(), 0);
    while Instant::now() < end || killed == 0 {
        cluster.replace_leader(0).await;
        killed += 1;
    }
    // Replicas move to a fourth node.
    cluster.join().await;
    cluster.all_settle().await;
    stops.store(true, Ordering::Relaxed);
    let mut writes = 0;
    for writer in writers {
        writes += writer.await.expect("it sees no failure");
    }
    println!("{writes} writes, {killed} leaders killed");
    assert_mirrors_equal(&cluster.client(0), "", mirrors).await;
}

/// Writes the end markers under `prefix`, waits for the `mirrors`, and compares them with the
/// store.
pub(crate) async fn assert_mirrors_equal(
    reader: &Client,
    prefix: &str,
    mirrors: Vec<JoinHandle<Documents>>,
) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while read_under(reader, prefix).await.1 {
        assert!(Instant::now() < deadline, "keys do not expire");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    for number in 0..LAST {
        let content = Some(put_request::Content::Value("1".to_owned()));
        let last =
            PutRequest { key: format!("{prefix}last/{number}"), content, ..PutRequest::default() };
        reader.put(last).await.expect("stored");
    }
    let (stored, _) = read_under(reader, prefix).await;
    for mirror in mirrors {
        let copy = tokio::time::timeout(WAIT_TIMEOUT, mirror).await.expect("in time");
        let copy = copy.expect("it sees no failure");
        let names = copy.keys().chain(stored.keys());
        let other = names.filter(|name| copy.get(*name) != stored.get(*name));
        let other: Vec<_> = other.map(|name| (name, copy.get(name), stored.get(name))).collect();
        assert!(other.is_empty(), "a key, its copy and the stored document: {other:?}");
    }
}
