//! A list-append workload across shards, run while leaders are killed and paused.
//!
//! Transactions, plain gets and snapshots must be strictly serializable (`linz::lists`). Each
//! transaction writes two lists, so a reader that sees only one of the writes creates a dependency
//! cycle.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures::future::{join, join_all};
use kvstore_net::Client;
use kvstore_net::proto::v1::{Consistency, GetRequest, RangeRequest, get_response, item};
use linz::lists::{Lists, Read};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use serde_json::json;

use crate::data::transfers::request;
use crate::support::cluster::{Cluster, Setup};
use crate::support::scenario::TURN;
use crate::{WAIT_TIMEOUT, seconds, seed};

/// The number of lists in use at a time. A new list replaces the oldest list every `REPLACED_AFTER`
/// transactions.
const LISTS: u64 = 10;
const REPLACED_AFTER: u64 = 20;

#[derive(Default)]
struct Shared {
    lists: Lists,
    next: AtomicU64,
    snapshots: AtomicU64,
    stops: AtomicBool,
}

fn list(text: &str) -> Vec<u64> {
    serde_json::from_str(text).expect("a list")
}

impl Shared {
    async fn get(&self, client: &Client, key: &str) -> Option<(Read, u64)> {
        let begun = self.lists.begin(Vec::new());
        let request = GetRequest { key: key.to_owned(), ..GetRequest::default() };
        let found = client.get(request).await.ok()?.unwrap_or_default();
        let read = match &found.content {
            Some(get_response::Content::Value(text)) => (key.to_owned(), list(text)),
            _ => (key.to_owned(), Vec::new()),
        };
        self.lists.done(begun, vec![read.clone()]);
        Some((read, found.version))
    }

    async fn snapshot(&self, client: &Client) {
        let (begun, consistency) = (self.lists.begin(Vec::new()), Consistency::Snapshot.into());
        let request = RangeRequest { consistency, ..RangeRequest::default() };
        let Ok(page) = client.range(request).await else { return };
        let reads = page.items.into_iter().map(|found| match found.content {
            Some(item::Content::Value(text)) => (found.key, list(&text)),
            other => panic!("{other:?}"),
        });
        self.lists.done(begun, reads.collect());
        self.snapshots.fetch_add(1, Ordering::Relaxed);
    }

    /// Reads three lists, and appends to two of them if none has changed.
    async fn append(&self, client: &Client, random: &mut StdRng) {
        let element = self.next.fetch_add(1, Ordering::Relaxed);
        if element.is_multiple_of(REPLACED_AFTER) {
            self.snapshot(client).await;
        }
        let first = element / REPLACED_AFTER;
        let mut keys: Vec<_> = (first..first + LISTS).map(|it| format!("list/{it}")).collect();
        keys.shuffle(random);
        let (mut reads, mut conditions) = (Vec::new(), Vec::new());
        for key in &keys[..3] {
            let Some((read, version)) = self.get(client, key).await else { return };
            conditions.push(json!({"key": key, "version": version.to_string()}));
            reads.push(read);
        }
        let puts = reads[..2].iter().map(|(key, list)| {
            json!({"put": {"key": key, "value": format!("{:?}", [&list[..], &[element]].concat())}})
        });
        let txn =
            request(json!({"conditions": conditions, "operations": puts.collect::<Vec<_>>()}));
        let begun = self.lists.begin(keys[..2].iter().map(|key| (key.clone(), element)).collect());
        match client.txn(txn).await {
            Ok(answer) if answer.succeeded => self.lists.done(begun, reads),
            Ok(_) => self.lists.failed(begun),
            Err(_) => {}
        }
    }

    async fn wait_for_progress(&self) {
        let (wanted, deadline) = (self.lists.appended() + 30, Instant::now() + WAIT_TIMEOUT);
        while self.lists.appended() < wanted {
            assert!(Instant::now() < deadline, "transactions make no progress");
            tokio::time::sleep(Duration::from_millis(20)).await; // bounded poll
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn appends_while_leaders_fail_have_no_cycle() {
    let _turn = TURN.lock().await;
    let seed = seed();
    println!("KVSTORE_TEST_CLUSTER_SEED={seed}");
    let (mut cluster, shared) = (Cluster::start(&Setup::of(3)).await, Shared::default());
    let clients: Vec<_> = (0..4).map(|first| cluster.client(first)).collect();
    let appends = clients.iter().zip(0..).map(async |(client, number)| {
        let mut random = StdRng::seed_from_u64(seed ^ number);
        while !shared.stops.load(Ordering::Relaxed) {
            shared.append(client, &mut random).await;
        }
    });
    let faults = async {
        shared.wait_for_progress().await;
        let end = Instant::now() + seconds();
        while Instant::now() < end {
            cluster.replace_leader(0).await;
            shared.wait_for_progress().await;
            let leader = cluster.leader_of(1).await.expect("the shard has a leader");
            cluster.nodes[leader].pause();
            cluster.leader_moves(1, leader).await.expect("another node leads");
            cluster.heal().await;
            shared.wait_for_progress().await;
        }
        shared.stops.store(true, Ordering::Relaxed);
    };
    join(join_all(appends), faults).await;
    let snapshots = shared.snapshots.into_inner();
    println!("{} transactions, {snapshots} snapshots", shared.lists.appended());
    assert!(snapshots > 0);
    assert_eq!(shared.lists.check(), Ok(()));
}
