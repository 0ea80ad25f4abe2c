//! Every read that promises one point in time respects causality.
//!
//! A transaction stores a number under `source` and `twin`, which the split puts into different
//! shards. After the commit, the client stores the number under `copy`, in the shard of `twin`,
//! where that write races with the transaction's decision. No read may find `copy` ahead of `twin`.
//! Several such chains run together, so that reads encounter locks and are repeated.
//!
//! A watch delivers changes in the order in which a shard applies them. Its initial state must only
//! contain the transactions that were acknowledged before the watch began.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::pin::pin;

use futures::TryStreamExt as _;
use futures::future::{try_join, try_join_all};
use kvstore_core::cluster::{placement_hash, slice_of};
use kvstore_net::proto::v1::{
    BatchGetRequest, Consistency, CountRequest, FieldTest, Item, RangeRequest, ScanRequest,
    TxnRequest, WatchRequest, field_test, operation_result, scan_response,
};
use tokio::time::timeout;

use super::super::Check;
use super::super::client::Client;
use super::super::world::{Snapshot, World};
use super::requests::{get, less_than, store, txn};
use super::watch::WATCH_MAX;
use super::{Profile, Step, Workload};

const CHAINS: usize = 3;
const WRITES_PER_STEP: usize = 2;
const READERS: usize = 3;
const READS_PER_STEP: usize = 2;

/// The first and the last of this many hash slices belong to the first and the last shard of any run.
const SLICES: u32 = 8;

/// Larger than every number that a run stores.
const UNREACHED: u64 = 1_000_000;

/// Documents by key.
type Documents = BTreeMap<String, String>;

/// Three keys that receive the same increasing numbers.
struct Chain {
    /// The prefix of `twin` and `copy`.
    prefix: String,
    source: String,
    twin: String,
    copy: String,
    acknowledged: Cell<u64>,
}

pub(super) struct Causality {
    /// The prefix of the key group that has all twins and copies.
    group: String,
    chains: [Chain; CHAINS],
    think_ms: u64,
}

/// Returns a name that starts with `stem` and hashes to `slice`.
fn name_in(slice: u32, stem: &str) -> String {
    let mut names = (0..1_000).map(|number| format!("{stem}{number}"));
    let fits = |name: &String| slice_of(placement_hash(name.as_bytes(), None), SLICES) == slice;
    names.find(fits).expect("hashes are spread")
}

/// Twins and copies have both fields, so that one filter can match an old twin and a new copy.
fn document(twin: u64, copy: u64) -> String {
    format!(r#"{{"twin":{twin},"copy":{copy}}}"#)
}

/// Returns a field of the document under `key`, or 0 if there is no document.
fn number(found: &Documents, key: &str, field: &str) -> u64 {
    found.get(key).map_or(0, |text| {
        let document: serde_json::Value = serde_json::from_str(text).expect("JSON");
        document[field].as_u64().expect("a number")
    })
}

fn documents(world: &World, items: impl IntoIterator<Item = Item>) -> Documents {
    let entries = items.into_iter().map(|item| world.observe(item));
    entries.map(|(key, entry)| (key, entry.value)).collect()
}

impl Chain {
    async fn write(&self, client: &Client<'_>) -> Check {
        for _ in 0..WRITES_PER_STEP {
            let next = self.acknowledged.get() + 1;
            let puts = [&self.source, &self.twin].map(|key| store(key, document(next, UNREACHED)));
            let request_id = Some(client.world.request_id());
            client.send_until_ok(TxnRequest { request_id, ..txn(puts) }).await?;
            self.acknowledged.set(next);

            // The checks hold whether this write is applied now, later or never.
            let _ = client.send(txn([store(&self.copy, document(0, next))])).await;
        }
        Ok(())
    }

    /// Counts the twin if it is below some number, and the copy if it has reached that number.
    async fn check_count(&self, client: &Client<'_>, level: Consistency) -> Check {
        let last = self.acknowledged.get();
        let test = Some(field_test::Test::Greater(last.to_string()));
        let request = CountRequest {
            prefix: Some(self.prefix.clone()),
            filter: vec![
                less_than("/twin", last + 1),
                FieldTest { pointer: "/copy".to_owned(), test },
            ],
            consistency: level.into(),
            ..Default::default()
        };
        let Ok(response) = client.send(request).await else { return Ok(()) };

        client.world.count("causality: count");
        if response.count > 1 {
            return Err(format!("in a {level:?} count, {} is ahead of its twin", self.copy));
        }
        Ok(())
    }
}

impl Causality {
    pub(super) fn new(think_ms: u64) -> Self {
        let group = name_in(SLICES - 1, "cause/group") + "/";
        let chains = std::array::from_fn(|chain| {
            let prefix = format!("{group}{chain}/");
            Chain {
                source: name_in(0, &format!("cause/source{chain}-")),
                twin: name_in(SLICES - 1, &format!("{prefix}twin")),
                copy: name_in(SLICES - 1, &format!("{prefix}copy")),
                acknowledged: Cell::new(0),
                prefix,
            }
        });
        Self { group, chains, think_ms }
    }

    fn check(&self, found: &Documents) -> Check {
        for chain in &self.chains {
            let twin = number(found, &chain.twin, "twin");
            let copy = number(found, &chain.copy, "copy");
            if copy > twin {
                return Err(format!(
                    "{} is ahead of its twin: twin {twin}, copy {copy}",
                    chain.copy
                ));
            }
            if found.get(&chain.source).is_some_and(|it| Some(it) != found.get(&chain.twin)) {
                return Err(format!("{} differs from its twin: {found:?}", chain.source));
            }
        }
        Ok(())
    }

    /// Returns the twins and copies, and for a read across shards also the sources.
    fn keys(&self, is_cross_shard: bool) -> Vec<String> {
        let local = self.chains.iter().flat_map(|chain| [&chain.twin, &chain.copy]);
        let sources = self.chains.iter().map(|chain| &chain.source).filter(|_| is_cross_shard);
        local.chain(sources).cloned().collect()
    }

    async fn batch_get(&self, client: &Client<'_>) -> Option<Documents> {
        let (level, is_cross_shard) = client.world.pick(&[
            (Consistency::Linearizable, false),
            (Consistency::Snapshot, false),
            (Consistency::Snapshot, true),
        ]);
        let request =
            BatchGetRequest { keys: self.keys(is_cross_shard), consistency: level.into() };
        Some(documents(client.world, client.send(request).await.ok()?.items))
    }

    async fn read_only_txn(&self, client: &Client<'_>) -> Option<Documents> {
        let keys = self.keys(client.world.one_in(2));
        let response = client.send(txn(keys.iter().map(|key| get(key)))).await.ok()?;
        let items = response.results.into_iter().filter_map(|result| match result.kind? {
            operation_result::Kind::Get(found) => found.item,
            _ => None,
        });
        Some(documents(client.world, items))
    }

    async fn range(&self, client: &Client<'_>, level: Consistency) -> Option<Documents> {
        let prefix = Some(self.group.clone());
        let request = RangeRequest { prefix, consistency: level.into(), ..Default::default() };
        let page = client.send(request).await.ok()?;
        page.next_page_token.is_empty().then(|| documents(client.world, page.items))
    }

    async fn scan(&self, client: &Client<'_>) -> Option<Documents> {
        let prefix = Some(self.group.clone());
        let consistency = Consistency::Snapshot.into();
        let request = ScanRequest { prefix, consistency, ..Default::default() };
        let scanned = client
            .call(async |node, call| node.api.scan(request, call)?.try_collect::<Vec<_>>().await);
        let found = scanned.await.ok()?.into_iter().filter_map(|item| match item.content? {
            scan_response::Content::Value(text) => Some((item.key, text)),
            scan_response::Content::Raw(_) => None,
        });
        Some(found.collect())
    }

    /// Returns the twins in a watcher's copy of the group, at the first token.
    async fn watch_twins(&self, client: &Client<'_>) -> Option<Documents> {
        let prefixes = vec![self.group.clone()];
        let request = WatchRequest { prefixes, state: true, ..Default::default() };
        let watched = client.call(async |node, call| {
            let mut stream = pin!(node.api.watch(request, call).await?);
            let mut found = Documents::new();
            while let Some(response) = stream.try_next().await? {
                let items = response.events.into_iter().filter_map(|event| event.item);
                found.extend(documents(client.world, items.filter(|it| it.key.contains("twin"))));
                if !response.token.is_empty() {
                    return Ok(Some(found));
                }
            }
            Ok(None)
        });
        timeout(WATCH_MAX, watched).await.ok()?.ok()?
    }

    /// Checks one read on a random path.
    async fn read(&self, client: &Client<'_>) -> Check {
        let world = client.world;
        let acknowledged = self.chains.each_ref().map(|chain| chain.acknowledged.get());
        // Without key groups, a range covers several shards and needs a snapshot.
        let needs_snapshot = client.deployment.key_groups().is_none() || world.one_in(3);
        let level = if needs_snapshot { Consistency::Snapshot } else { Consistency::Linearizable };

        let (path, found) = match world.random(0..12) {
            0 => return self.chains[world.random(0..CHAINS)].check_count(client, level).await,
            1 => ("causality: scan", self.scan(client).await),
            2 => ("causality: watch", self.watch_twins(client).await),
            3 => ("causality: txn", self.read_only_txn(client).await),
            4 | 5 => ("causality: range", self.range(client, level).await),
            _ => ("causality: batch get", self.batch_get(client).await),
        };
        let Some(found) = found else { return Ok(()) };
        world.count(path);

        for (chain, least) in self.chains.iter().zip(acknowledged) {
            if number(&found, &chain.twin, "twin") < least {
                return Err(format!("{path}: {} is below {least}: {found:?}", chain.twin));
            }
        }
        self.check(&found).map_err(|violation| format!("{path}: {violation}"))
    }
}

impl Workload for Causality {
    fn profile(&self) -> Profile {
        Profile { clients: 1, think_ms: self.think_ms, required: &["causality: batch get"] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let writers = self.chains.iter().map(|chain| chain.write(client));
            let readers = (0..READERS).map(async |_| -> Check {
                for _ in 0..READS_PER_STEP {
                    client.world.sleep_ms(0..20).await;
                    Box::pin(self.read(client)).await?;
                }
                Ok(())
            });
            try_join(try_join_all(writers), try_join_all(readers)).await.map(drop)
        })
    }

    fn check_snapshot(&self, _: &World, snapshot: &Snapshot) -> Check {
        let found = self.keys(true).into_iter().filter_map(|key| {
            let value = snapshot.entries.get(&key)?.value.clone();
            Some((key, value))
        });
        self.check(&found.collect())
    }
}
