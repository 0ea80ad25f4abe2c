//! A bank whose transfers have few accounts each, so that they overlap and reach the shards in different
//! orders. The balances must sum to zero in every default scan, and at every token of a watch.
//!
//! Each transfer also stores the same number under two receipts. A watch without the initial state must
//! deliver both receipts or neither.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::pin::pin;

use futures::TryStreamExt as _;
use futures::future::join_all;
use kvstore_core::cluster::Capability;
use kvstore_net::proto::v1::{ScanRequest, WatchRequest, WatchResponse, scan_response};
use tokio::time::timeout;

use super::super::Check;
use super::super::client::Client;
use super::super::world::{Entry, Snapshot, World};
use super::bank::check_sum;
use super::requests::{add, keys, store, txn};
use super::watch::WATCH_MAX;
use super::{Profile, Step, Workload};

const ACCOUNTS: &str = "ledger/";
const RECEIPTS: &str = "receipt/";
const KEYS: usize = 12;

/// Time for the transactions that began below cluster version 8 to end.
const SETTLE_MS: u64 = 10_000;

pub(super) struct Ledger {
    think_ms: u64,
    /// The time from which all running nodes have been seen with cluster version 8.
    upgraded_ms: Cell<Option<u64>>,
    /// The balances at a token, and that token.
    mirror: RefCell<(BTreeMap<String, i64>, String)>,
}

fn two_keys(world: &World, prefix: &str) -> [String; 2] {
    let mut keys = keys(prefix, KEYS);
    [keys.remove(world.random(0..KEYS)), world.pick(&keys)]
}

async fn transfer(client: &Client<'_>) {
    let world = client.world;
    let [payer, payee] = two_keys(world, ACCOUNTS);
    let (amount, number) = (world.random(1..100), world.unique());
    let receipts = two_keys(world, RECEIPTS).map(|key| store(&key, number.to_string()));

    // The checks hold whether or not the transfer is applied.
    let _ = client
        .send(txn([add(&payer, -amount), add(&payee, amount)].into_iter().chain(receipts)))
        .await;
}

/// Checks the sum in a default scan, which has several pages in a simulation.
async fn scan(client: &Client<'_>) -> Check {
    let request = ScanRequest { prefix: Some(ACCOUNTS.to_owned()), ..Default::default() };
    let scanned =
        client.call(async |at, call| at.api.scan(request, call)?.try_collect::<Vec<_>>().await);
    let Ok(items) = scanned.await else { return Ok(()) };

    client.world.count("ledger: scan");
    let balances = items.into_iter().filter_map(|item| match item.content? {
        scan_response::Content::Value(text) => text.parse().ok(),
        scan_response::Content::Raw(_) => None,
    });
    check_sum(balances).map_err(|torn| format!("in a default Scan, {torn}"))
}

/// Watches at one node until the deadline or an error, and returns the responses.
async fn watch(client: &Client<'_>, request: WatchRequest) -> Vec<WatchResponse> {
    let mut responses = Vec::new();
    let watched = client.call(async |node, call| {
        let mut stream = pin!(node.api.watch(request, call).await?);
        while let Some(response) = stream.try_next().await? {
            responses.push(response);
        }
        Ok(())
    });
    let _ = timeout(WATCH_MAX, watched).await;
    responses
}

/// Watches the receipts from now. The filter lists keys, so that the primary shard of a transfer may not be watched.
async fn watch_receipts(client: &Client<'_>) -> Check {
    let request = WatchRequest { keys: keys(RECEIPTS, KEYS), ..WatchRequest::default() };
    let mut numbers = BTreeMap::<i64, u32>::new();

    for response in watch(client, request).await.into_iter().take_while(|it| !it.reset) {
        for item in response.events.into_iter().filter_map(|event| event.item) {
            *numbers.entry(client.world.observe(item).1.number()).or_default() += 1;
        }
        if !response.token.is_empty() && numbers.values().any(|count| *count != 2) {
            return Err(format!(
                "in a watch from now, a transfer is torn: the receipts are {numbers:?}"
            ));
        }
    }
    Ok(())
}

impl Ledger {
    pub(super) fn new(think_ms: u64) -> Self {
        Self { think_ms, upgraded_ms: Cell::new(None), mirror: RefCell::default() }
    }

    fn has_whole_watches(&self, client: &Client<'_>) -> bool {
        let (deployment, now) = (client.deployment, client.world.now().ms);
        let is_upgraded = deployment.cluster.all_running().into_iter().all(|(node, _)| {
            deployment.services(node).router.has_capability(Capability::AtomicReads)
        });
        if is_upgraded && self.upgraded_ms.get().is_none() {
            self.upgraded_ms.set(Some(now));
        }
        self.upgraded_ms.get().is_some_and(|since| now >= since + SETTLE_MS)
    }

    /// Resumes the mirror at a random node, and checks the sum at each token.
    async fn follow(&self, client: &Client<'_>) -> Check {
        let (mut balances, token) = self.mirror.borrow().clone();
        let prefixes = vec![ACCOUNTS.to_owned()];
        let request =
            WatchRequest { prefixes, state: token.is_empty(), token, ..Default::default() };

        for WatchResponse { reset, events, token } in watch(client, request).await {
            if reset {
                balances.clear();
            }
            for item in events.into_iter().filter_map(|event| event.item) {
                let (key, entry) = client.world.observe(item);
                balances.insert(key, entry.number());
            }
            if !token.is_empty() {
                client.world.count("ledger: token");
                check_sum(balances.values().copied())
                    .map_err(|torn| format!("at a watch token, {torn}"))?;
                self.mirror.replace((balances.clone(), token));
            }
        }
        Ok(())
    }
}

impl Workload for Ledger {
    fn profile(&self) -> Profile {
        Profile {
            clients: 3,
            think_ms: self.think_ms,
            required: &["ledger: scan", "ledger: token"],
        }
    }

    fn capability(&self) -> Option<Capability> {
        Some(Capability::AtomicReads)
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let transfers = || join_all((0..3).map(|_| transfer(client)));
            if client.number == 0 {
                return tokio::join!(biased; scan(client), transfers()).0;
            }
            if !self.has_whole_watches(client) {
                return Ok(());
            }
            if client.number == 1 {
                return self.follow(client).await;
            }

            // Start the watch while the transfers commit.
            let receipts = async {
                client.world.sleep_ms(0..60).await;
                watch_receipts(client).await
            };
            tokio::join!(biased; receipts, transfers()).0
        })
    }

    fn check_snapshot(&self, _: &World, snapshot: &Snapshot) -> Check {
        check_sum(snapshot.under(ACCOUNTS).map(Entry::number))
    }
}
