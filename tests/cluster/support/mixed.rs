//! A workload of batches, transactions, retries, range deletes, TTLs, snapshots, patches, leases and a
//! watch. It runs alongside the single-key workload of `scenario`.
//! The simulation in `tests/simulation/everything` checks the same guarantees in more depth.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures::future::{join, join_all};
use kvstore_net::proto::v1::{
    BatchPutRequest, Consistency, DeleteRangeRequest, GetLeaseRequest, GrantLeaseRequest,
    PatchRequest, RangeRequest, RenewLeasesRequest, RevokeLeaseRequest, TxnRequest, TxnResponse,
    item, patch_request,
};
use kvstore_net::{Client, Failure};
use serde_json::json;
use tokio::sync::watch;

use crate::WAIT_TIMEOUT;
use crate::data::transfers::request;
use crate::support::cluster::{Cluster, Reach};
use crate::watch::mirror::{assert_mirrors_equal, mirror};

const PREFIX: &str = "mixed/";
const CLIENTS: usize = 2;

/// Pause of a client between two rounds, and before a retry.
const PAUSE: Duration = Duration::from_millis(50);

/// A phrase that marks a failure message as a correctness violation, as opposed to a timeout on a
/// slow machine.
const BROKEN: &str = "a promise is broken";

/// The number of leases that are kept until the load stops, and so live through the whole scenario.
const KEPT_LEASES: usize = 4;

type Values = BTreeMap<String, String>;

/// The acknowledged writes of one round.
#[derive(Clone)]
struct Round {
    /// A batch whose keys were overwritten afterwards, so that applying it again would be detected.
    batch: BatchPutRequest,
    transfer: TxnRequest,
    response: TxnResponse,
}

/// A live lease and its keys, in key order.
struct Lease {
    id: u64,
    keys: Vec<String>,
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
    leases: RefCell<Vec<Lease>>,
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
            leases: RefCell::default(),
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
        let leases = self.leases.take();
        assert!(!leases.is_empty(), "the load never reached the cluster version for leases");
        for lease in leases {
            self.check_and_revoke(&client, lease).await;
        }

        assert_mirrors_equal(&client, PREFIX, vec![watcher]).await;
        self.verify(&client).await;
        println!("{} rounds of the mixed load", self.started.get());
        result
    }

    /// Waits until a few more rounds have completed.
    pub(crate) async fn wait_for_progress(&self) {
        let completed = self.rounds.borrow().len();
        for wanted in completed + 1..=self.started.get() + CLIENTS {
            let deadline = Instant::now() + 2 * WAIT_TIMEOUT;
            while self.rounds.borrow().len() < wanted {
                assert!(Instant::now() < deadline, "the mixed load makes no progress");
                tokio::time::sleep(PAUSE).await;
            }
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

        Box::pin(join(self.patch(client, number), self.lease(client, number))).await;

        self.rounds.borrow_mut().push(Round { batch: old, transfer, response });
        let earlier = rand::random_range(0..self.rounds.borrow().len());
        self.retry(client, earlier).await;
        self.check_snapshot(client).await;
    }

    /// Creates a document with a merge patch, and appends to it with a JSON Patch that is sent twice.
    async fn patch(&self, client: &Client, round: usize) {
        let key = format!("{PREFIX}patch/{round}");
        let create = patch_request::Patch::Merge(json!({"list": []}).to_string());
        let operations = json!([{"op": "add", "path": "/list/-", "value": round}]);
        let append = patch_request::Patch::JsonPatch(operations.to_string());

        for (name, patch) in [("create", create), ("append", append.clone()), ("append", append)] {
            let request = PatchRequest {
                key: key.clone(),
                patch: Some(patch),
                request_id: Some(format!("{name}-{round}")),
                create: true,
                if_version: None,
                ..Default::default()
            };
            until_ok(async || client.patch(request.clone()).await).await;
        }

        self.finals.borrow_mut().insert(key, Some(json!({"list": [round]}).to_string()));
    }

    /// Grants a lease and attaches keys to it in a transaction. Revokes it unless it is to be kept.
    async fn lease(&self, client: &Client, round: usize) {
        let grant = GrantLeaseRequest { ttl: 3_600, request_id: Some(format!("grant-{round}")) };
        let id = until_ok(async || client.grant_lease(grant.clone()).await).await.id;

        let keys: Vec<_> = (0..2).map(|key| format!("{PREFIX}lease/{round}/{key}")).collect();
        let put =
            |key: &String| json!({"put": {"key": key, "value": "1", "lease": id.to_string()}});
        let operations: Vec<_> = keys.iter().map(put).collect();
        let attach =
            request(json!({"operations": operations, "requestId": format!("attach-{round}")}));
        until_ok(async || client.txn(attach.clone()).await).await;

        let lease = Lease { id, keys };
        if self.leases.borrow().len() < KEPT_LEASES {
            self.leases.borrow_mut().push(lease);
        } else {
            self.check_and_revoke(client, lease).await;
        }

        let ids = self.leases.borrow().iter().map(|lease| lease.id).collect();
        let renew = RenewLeasesRequest { ids };
        let ended = until_ok(async || client.renew_leases(renew.clone()).await).await.ended;
        assert!(ended.is_empty(), "{BROKEN}: leases {ended:?} ended early");
    }

    async fn check_and_revoke(&self, client: &Client, Lease { id, keys }: Lease) {
        let stored = until_ok(async || client.get_lease(GetLeaseRequest { id, keys: true }).await);
        assert_eq!(stored.await.keys, keys, "{BROKEN}: lease {id} has other keys");

        until_ok(async || client.revoke_lease(RevokeLeaseRequest { id }).await).await;
        self.finals.borrow_mut().extend(keys.into_iter().map(|key| (key, None)));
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
