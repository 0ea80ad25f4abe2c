//! Queries in one snapshot. They call the router, because the API takes a new snapshot for each
//! query.

use std::sync::Arc;
use std::time::Duration;

use kvstore_core::error::Result;
use kvstore_db::router::{Freshness, Order, PageLimits, Query, ScanReport, Selection};
use kvstore_db::shard::Shard;
use kvstore_json::{Field, FieldTest, MembershipTest, Pointer};
use kvstore_net::proto::v1::Item;
use kvstore_storage::engine::Direction;
use uuid::Uuid;

use super::super::super::client::Client;
use super::super::super::world::Entries;
use super::model::{Documents, Membership, Search};
use super::{PAGES_MAX, PREFIX};

/// A snapshot of all shards, with the result of a plain scan of the workload's keys.
pub(super) struct ScannedSnapshot {
    id: Uuid,
    pub(super) entries: Entries,
}

/// What the pages of a query have returned.
#[derive(Default)]
struct Pages {
    documents: Documents,
    count: u64,
    /// The report of the first page.
    report: Option<ScanReport>,
}

impl ScannedSnapshot {
    pub(super) async fn take(client: &Client<'_>) -> Result<Self> {
        let id = client
            .call(async |at, call| at.router.snapshots().snapshot(call.deadline).await)
            .await?
            .id;
        let mut snapshot = Self { id, entries: Entries::new() };

        let scan = Query::new("", "", PREFIX, Direction::Forward, false)?;
        let pages = snapshot.read(client, scan, 100).await?;
        snapshot.entries.extend(pages.documents);
        Ok(snapshot)
    }

    /// True if the snapshot has a document that a committed transaction has not applied yet.
    pub(super) fn has_intents(&self, client: &Client<'_>) -> bool {
        let all = Query::new("", "", PREFIX, Direction::Forward, false).expect("a valid range");
        let has_intents = |shard: &Shard| {
            let reader = shard.view(self.id).map(|view| shard.reader_of(view));
            let written = reader.and_then(|it| it.written(all.range(), all.direction()).ok());
            written.is_some_and(|written| !written.is_empty())
        };

        let mut nodes = client.deployment.cluster.all_running().into_iter();
        nodes.any(|(node, _)| {
            client.deployment.services(node).router.shards().iter().any(has_intents)
        })
    }

    /// Runs `search` in small pages, which end at their item limit or at a small work budget.
    pub(super) async fn query(
        &self,
        client: &Client<'_>,
        search: &Search,
    ) -> Result<(Documents, ScanReport)> {
        let pages =
            self.read(client, query(client, search, false)?, client.world.random(2..12)).await?;
        Ok((pages.documents, pages.report.unwrap_or_default()))
    }

    /// Like [`Self::query`], for the number of results.
    pub(super) async fn count(&self, client: &Client<'_>, search: &Search) -> Result<u64> {
        Ok(self.read(client, query(client, search, true)?, 100).await?.count)
    }

    /// Reads all pages of `query`, each at a random node.
    async fn read(&self, client: &Client<'_>, query: Query, items: usize) -> Result<Pages> {
        let world = client.world;
        let limits = PageLimits { items, bytes: 1 << 20 };
        let query = query.within(self.id);

        let mut rest = query.clone();
        let mut pages = Pages::default();
        for _ in 0..PAGES_MAX {
            let page = client.call(async |at, call| {
                at.router.read_page(rest, limits, Freshness::Linearizable, call.deadline).await
            });
            let mut page = Box::pin(page).await?;

            let position = page.take_position();
            pages.report = pages.report.or(page.report);
            pages.count += page.counted + page.items.len() as u64;
            let with_values = page.items.into_iter().filter(|item| item.value.is_some());
            pages.documents.extend(with_values.map(|item| world.observe(Item::from(item))));

            let Some(position) = position else { return Ok(pages) };
            rest = query.clone().resume(&query.token(&position)).expect("the query's own token");
        }
        panic!("{query:?} has more than {PAGES_MAX} pages");
    }

    /// Releases the snapshot. It expires instead if the request fails.
    pub(super) async fn release(self, client: &Client<'_>) {
        let released = client.call(async |at, _| {
            at.router.snapshots().end_snapshot(self.id, Duration::ZERO);
            Ok(())
        });
        let _ = released.await;
    }
}

fn query(client: &Client<'_>, search: &Search, is_count: bool) -> Result<Query> {
    let world = client.world;
    let mut selection = selection(search);
    selection.is_count = is_count;
    selection.may_tally = is_count;
    if world.one_in(4) {
        selection.rows_max = world.random(2..8);
    }

    // An `Order` ends with an ascending field.
    let is_flipped = matches!(search.sort.last(), Some((_, true)));
    let direction =
        if search.reverse == is_flipped { Direction::Forward } else { Direction::Reverse };
    let query = Query::new(search.start, "", search.prefix, direction, is_count)?;
    Ok(query.selecting(Some(Arc::new(selection))))
}

fn selection(search: &Search) -> Selection {
    let pointer = |text: &str| Pointer::parse(text).expect("a valid pointer");
    let tests = search.tests.iter().map(|(field, test, operand)| {
        FieldTest::new(pointer(field), *test, operand).expect("a valid field test")
    });
    let memberships = search.memberships.iter().map(|test| {
        let parsed = match test {
            Membership::Contains(field, value) => MembershipTest::contains(pointer(field), value),
            Membership::ContainsAny(field, values) => {
                MembershipTest::contains_any(pointer(field), values)
            }
            Membership::OneOf(field, values) => MembershipTest::one_of(pointer(field), values),
        };
        parsed.expect("a valid membership test")
    });
    let sort = search.sort_expressions().map(|text| Field::parse(&text).expect("a valid field"));

    let selection = Selection {
        tests: tests.collect(),
        memberships: memberships.collect(),
        order: search.is_ordered().then(|| Order::normalized(sort.collect()).0),
        index: search.index.map(str::to_owned),
        explain: true,
        ..Selection::default()
    };
    let pointers = |texts: &[&str]| texts.iter().copied().map(pointer).collect();
    selection.collating(pointers(&search.ignore_case), pointers(&search.as_time))
}
