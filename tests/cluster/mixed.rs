//! A workload of batches, transactions, retries, range deletes, TTLs, snapshots and a watch, which
//! runs alongside the single-key workload of `scenario`. The simulation in `api::tests::everything`
//! checks the same guarantees in more depth.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures::future::{join, join_all};
use kvstore::net::{Client, Failure};
use kvstore::proto::v1::{
    BatchPutRequest, Consistency, DeleteRangeRequest, RangeRequest, TxnRequest, TxnResponse, item,
};
use serde_json::json;
use tokio::sync::watch;

use crate::WAIT_TIMEOUT;
use crate::cluster::{Cluster, Reach};
use crate::transfers::request;
use crate::watch_mirror::{assert_mirrors_equal, mirror};

const PREFIX: &str = "mixed/";
const CLIENTS: usize = 2;

/// Pause of a client between two rounds, and before a retry.
const PAUSE: Duration = Duration::from_millis(50);

/// A phrase that marks a failure message as a correctness violation, as opposed to a timeout on a
/// slow machine.
const BROKEN: &str = "a promise is broken";

type Values = BTreeMap<String, String>;

/// The acknowledged writes of one round.
#[derive(Clone)]
struct Round {
    /// A batch whose keys were overwritten afterwards, so that applying it again would be detected.
    batch: BatchPutRequest,
    transfer: TxnRequest,
    response: TxnResponse,
}

/// Runs the mixed workload and tracks the state that the store must have.
pub(crate) struct MixedLoad {
    nodes: watch::Receiver<Vec<Reach>>,
    started: Cell<usize>,
    rounds: RefCell<Vec<Round>>,
    /// Keys that will not change again, and their values; `None` if they were deleted or expired.
    finals: RefCell<BTreeMap<String, Option<String>>>,
    /// Keys that have a TTL and that no snapshot read has found expired yet.
    expiring: RefCell<Vec<String>>,
    stops: Cell<bool>,
}

fn batch(kind: &str, round: usize, value: &str) -> BatchPutRequest {
    let entry = |key| (format!("{PREFIX}{kind}/{round}/{key}"), json!(value).to_string());
    let request_id = Some(format!("{kind}-{round}-{value}"));
    BatchPutRequest { entries: (0..4).map(entry).collect(), request_id, ..Default::default() }
}

/// Retries an idempotent request until it succeeds.
async fn until_ok<T>(attempt: impl AsyncFn() -> Result<T, Failure>) -> T {
    let deadline = Instant::now() + 2 * WAIT_TIMEOUT;
    loop {
        match attempt().await {
            Ok(response) => return response,
            Err(failure) => {
                assert!(!failure.reason.starts_with("INVALID_"), "{BROKEN}: {failure}");
                assert!(Instant::now() < deadline, "a request keeps failing: {failure}");
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn snapshot(client: &Client) -> Result<Values, Failure> {
    let (prefix, consistency) = (Some(PREFIX.to_owned()), Consistency::Snapshot.into());
    let mut request = RangeRequest { prefix, consistency, ..RangeRequest::default() };
    let mut values = Values::new();
    loop {
        let page = client.range(request.clone()).await?;
        values.extend(page.items.into_iter().map(|found| match found.content {
            Some(item::Content::Value(text)) => (found.key, text),
            other => panic!("{} has {other:?}", found.key),
        }));
        if page.next_page_token.is_empty() {
            return Ok(values);
        }
        request.page_token = page.next_page_token;
    }
}

impl MixedLoad {
    pub(crate) fn new(cluster: &Cluster) -> Self {
        Self {
            nodes: cluster.reached(),
            started: Cell::new(0),
            rounds: RefCell::default(),
            finals: RefCell::default(),
            expiring: RefCell::default(),
            stops: Cell::new(false),
        }
    }

    /// Runs the load during `scenario`, and then checks the store. The cluster's first node must
    /// stay a member, because the watch may know no other node.
    pub(crate) async fn during<T>(&self, scenario: impl Future<Output = T>) -> T {
        let watcher = tokio::spawn(mirror(self.client(0), PREFIX));
        let clients = (0..CLIENTS).map(async |_| {
            while !self.stops.get() {
                self.round(self.started.replace(self.started.get() + 1)).await;
                tokio::time::sleep(PAUSE).await;
            }
        });
        let scenario = async {
            let result = scenario.await;
            self.stops.set(true);
            result
        };
        let (_, result) = join(join_all(clients), Box::pin(scenario)).await;
        let client = self.client(0);
        assert_mirrors_equal(&client, PREFIX, vec![watcher]).await;
        self.verify(&client).await;
        println!("{} rounds of the mixed load", self.started.get());
        result
    }

    /// Waits until a few more rounds have completed.
    pub(crate) async fn wait_for_progress(&self) {
        let (wanted, deadline) = (self.started.get() + CLIENTS, Instant::now() + 2 * WAIT_TIMEOUT);
        while self.rounds.borrow().len() < wanted {
            assert!(Instant::now() < deadline, "the mixed load makes no progress");
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Resends the writes of the first ten and last ten rounds, and checks that every transfer was
    /// applied exactly once. The load must have stopped. `client` may belong to a cluster that was
    /// restored from a backup.
    pub(crate) async fn verify(&self, client: &Client) {
        let rounds = self.rounds.borrow().len();
        for round in (0..rounds).filter(|round| *round < 10 || round + 10 >= rounds) {
            self.retry(client, round).await;
        }
        let values = self.check_snapshot(client).await;
        assert_eq!(values[&format!("{PREFIX}bank/payee")], rounds.to_string(), "{BROKEN}");
    }

    /// Returns a client for the current nodes, which starts with the node at index `first`.
    fn client(&self, first: usize) -> Client {
        let nodes = self.nodes.borrow();
        let endpoints = nodes.iter().cycle().skip(first % nodes.len()).take(nodes.len());
        let parse = |node: &Reach| format!("http://{}", node.grpc).parse().expect("an address");
        Client::new(endpoints.map(parse), WAIT_TIMEOUT)
    }

    async fn round(&self, number: usize) {
        let client = &self.client(number);
        let store = async |batch: &BatchPutRequest| {
            until_ok(async || client.batch_put(batch.clone()).await).await;
        };

        let (old, new) = (batch("batch", number, "old"), batch("batch", number, "new"));
        store(&old).await;
        store(&new).await;
        self.finals.borrow_mut().extend(new.entries.into_iter().map(|(k, v)| (k, Some(v))));

        let add = |key, by| json!({"add": {"key": format!("{PREFIX}bank/{key}"), "by": by}});
        let operations = [add("payer", "-1"), add("payee", "1")];
        let transfer = request(json!({"operations": operations, "requestId": number.to_string()}));
        let response = until_ok(async || client.txn(transfer.clone()).await).await;

        let doomed = batch("range", number, "doomed");
        store(&doomed).await;
        let prefix = Some(format!("{PREFIX}range/{number}/"));
        let delete = DeleteRangeRequest { prefix, ..DeleteRangeRequest::default() };
        until_ok(async || client.delete_range(delete.clone()).await).await;
        self.finals.borrow_mut().extend(doomed.entries.into_keys().map(|key| (key, None)));

        let expiring = BatchPutRequest { ttl: Some(1), ..batch("ttl", number, "expiring") };
        store(&expiring).await;
        self.expiring.borrow_mut().extend(expiring.entries.into_keys());

        self.rounds.borrow_mut().push(Round { batch: old, transfer, response });
        let earlier = rand::random_range(0..self.rounds.borrow().len());
        self.retry(client, earlier).await;
        self.check_snapshot(client).await;
    }

    /// Sends the writes of an earlier round again, which must change nothing.
    async fn retry(&self, client: &Client, round: usize) {
        let Round { batch, transfer, response } = self.rounds.borrow()[round].clone();
        until_ok(async || client.batch_put(batch.clone()).await).await;
        let retried = until_ok(async || client.txn(transfer.clone()).await).await;
        assert_eq!(retried, response, "{BROKEN}: a retry has another result");
    }

    async fn check_snapshot(&self, client: &Client) -> Values {
        let (finals, expiring) = (self.finals.borrow().clone(), self.expiring.borrow().clone());
        let values = until_ok(async || snapshot(client).await).await;
        for (key, expected) in &finals {
            assert_eq!(values.get(key), expected.as_ref(), "{BROKEN}: {key}");
        }
        let balance = |key| {
            let text = values.get(&format!("{PREFIX}bank/{key}"));
            text.map_or(0, |text| text.parse::<i64>().expect("a number"))
        };
        assert_eq!(balance("payer") + balance("payee"), 0, "{BROKEN}: a transfer is torn");
        for (key, value) in values.iter().filter(|(key, _)| key.starts_with("mixed/batch/")) {
            let (batch, _) = key.rsplit_once('/').expect("it ends with a number");
            let is_atomic = (0..4).all(|key| values.get(&format!("{batch}/{key}")) == Some(value));
            assert!(is_atomic, "{BROKEN}: {batch} is torn");
        }
        for key in expiring.into_iter().filter(|key| !values.contains_key(key)) {
            self.expiring.borrow_mut().retain(|other| *other != key);
            self.finals.borrow_mut().insert(key, None);
        }
        values
    }
}
