//! Filters, projections, delimiters, Count and filtered watches, compared with known data.
//!
//! Each step rewrites the documents in one cross-shard transaction and queries them at once, so a
//! query often has to resolve locks before it applies its filter. Each page uses a random node.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::pin::pin;

use futures::TryStreamExt as _;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_net::proto::v1::{
    Consistency, CountRequest, EventKind, Item, RangeRequest, TxnRequest, WatchRequest, item,
};
use tokio::time::timeout;

use super::super::Check;
use super::super::client::Client;
use super::requests::{less_than, store, txn};
use super::watch::WATCH_MAX;
use super::{Profile, Step, Workload};

const PREFIX: &str = "query/";
const NAMES: [&str; 7] = ["a", "a/1", "a/2", "b", "c/1/x", "c/2", "d"];
const FOLDERS: [&str; 2] = ["query/a/", "query/c/"];

/// The filter selects the documents whose `/n` is less than this.
const THRESHOLD: u64 = 3;

/// Projected values by key.
type Projections = BTreeMap<String, String>;

#[derive(Default)]
pub(super) struct Queries {
    round: Cell<u64>,
    /// The last token of the filtered watch, and the selected documents at that token.
    mirror: RefCell<(String, Projections)>,
}

fn projection(item: Item) -> (String, String) {
    match item.content {
        Some(item::Content::Value(text)) => (item.key, text),
        other => (item.key, format!("{other:?}")),
    }
}

fn compare<T: PartialEq + Debug>(request: impl Debug, found: &T, expected: &T) -> Check {
    if found == expected {
        return Ok(());
    }
    Err(format!("a query returned {found:?} instead of {expected:?}: {request:?}"))
}

async fn check_range(client: &Client<'_>, level: Consistency, selected: Projections) -> Check {
    let world = client.world;
    let mut request = RangeRequest {
        prefix: Some(PREFIX.to_owned()),
        filter: vec![less_than("/n", THRESHOLD)],
        fields: vec!["/round".to_owned()],
        limit: Some(world.random(1..5)),
        reverse: world.one_in(2),
        consistency: level.into(),
        ..RangeRequest::default()
    };
    let mut expected = (Vec::from_iter(selected), Vec::new());
    if world.one_in(2) {
        request.delimiter.push('/');
        expected.0.retain(|(key, _)| !key[PREFIX.len()..].contains('/'));
        expected.1.extend(FOLDERS.map(str::to_owned));
    }
    if request.reverse {
        expected.0.reverse();
        expected.1.reverse();
    }
    let mut found = (Vec::new(), Vec::new());
    loop {
        let Ok(page) = client.send(request.clone()).await else { return Ok(()) };
        found.0.extend(page.items.into_iter().map(projection));
        found.1.extend(page.prefixes);
        if page.next_page_token.is_empty() {
            world.count("query: range");
            return compare(request, &found, &expected);
        }
        request.page_token = page.next_page_token;
    }
}

async fn check_count(client: &Client<'_>, level: Consistency, selected: usize) -> Check {
    let (filter, expected) = client
        .world
        .pick(&[(vec![less_than("/n", THRESHOLD)], selected), (Vec::new(), NAMES.len())]);
    let prefix = Some(PREFIX.to_owned());
    let mut request =
        CountRequest { prefix, filter, consistency: level.into(), ..Default::default() };
    let mut found = 0;
    loop {
        let Ok(page) = client.send(request.clone()).await else { return Ok(()) };
        found += page.count;
        if page.next_page_token.is_empty() {
            client.world.count("query: count");
            return compare(request, &found, &(expected as u64));
        }
        request.page_token = page.next_page_token;
    }
}

impl Queries {
    /// Rewrites all documents, and returns those that the filter selects.
    async fn rewrite(&self, client: &Client<'_>) -> Check<Projections> {
        let round = self.round.replace(self.round.get() + 1);
        let (mut puts, mut selected) = (Vec::new(), Projections::new());
        for (number, name) in (round..).zip(NAMES) {
            let (key, number) = (format!("{PREFIX}{name}"), number % 5);
            puts.push(store(&key, format!(r#"{{"n":{number},"round":{round}}}"#)));
            if number < THRESHOLD {
                selected.insert(key, format!(r#"{{"/round":{round}}}"#));
            }
        }
        let request_id = Some(client.world.request_id());
        client.send_until_ok(TxnRequest { request_id, ..txn(puts) }).await?;
        Ok(selected)
    }

    /// Resumes the filtered watch at one node, until the mirror equals `selected`.
    async fn follow(&self, client: &Client<'_>, selected: &Projections) -> Result<()> {
        let (token, mut mirrored) = self.mirror.borrow().clone();
        let request = WatchRequest {
            prefixes: vec![PREFIX.to_owned()],
            filter: vec![less_than("/n", THRESHOLD)],
            fields: vec!["/round".to_owned()],
            state: token.is_empty(),
            token,
            ..WatchRequest::default()
        };
        let watched = client.call(async |node, call| {
            let mut stream = pin!(node.api.watch(request, call).await?);
            while let Some(response) = stream.try_next().await? {
                if response.reset {
                    mirrored.clear();
                }
                for event in response.events {
                    let kind = event.kind();
                    let (key, value) = projection(event.item.expect("every event has an item"));
                    match kind {
                        EventKind::Put => mirrored.insert(key, value),
                        _ => mirrored.remove(&key),
                    };
                }
                if !response.token.is_empty() {
                    self.mirror.replace((response.token, mirrored.clone()));
                    if mirrored == *selected {
                        break;
                    }
                }
            }
            Ok(())
        });
        let result = timeout(WATCH_MAX, watched).await;
        if self.mirror.borrow().1 == *selected {
            return Ok(());
        }
        Err(Error::new(Reason::NotServing, format!("the mirror is {mirrored:?} after {result:?}")))
    }
}

impl Workload for Queries {
    fn profile(&self) -> Profile {
        Profile { clients: 1, think_ms: 3_000, required: &["query: range"] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let (world, selected) = (client.world, self.rewrite(client).await?);
            let level =
                if world.one_in(3) { Consistency::Snapshot } else { Consistency::Linearizable };
            match world.random(0..4) {
                0 => check_count(client, level, selected.len()).await?,
                1 => {
                    let follow = async || self.follow(client, &selected).await;
                    client.until_ok(("a filtered watch of", &selected), follow).await?;
                    world.count("query: watch");
                }
                _ => {}
            }
            check_range(client, level, selected).await
        })
    }
}
