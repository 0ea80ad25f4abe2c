//! Secondary indexes: an indexed query equals a filtered, sorted scan of the same snapshot.
//!
//! | client | steps |
//! |---|---|
//! | 0 | takes a snapshot during a transaction, and compares queries with a scan of that snapshot |
//! | 1 | writes the keys that it owns, and checks that a query or an aggregation shows the write |
//! | 2 | writes the shared keys in every way, including TTLs, leases and range deletes |
//! | 3 | creates and drops indexes, and queries each new index during its build |
//!
//! The clients also run during the split's load bursts, so builds overlap with the split.

mod calls;
mod catalog;
mod model;
mod snapshot;
mod totals;
mod writes;

use std::cell::Cell;

use futures::future::join;
use kvstore_core::error::{Error, Reason};
use kvstore_db::injected_bugs;
use kvstore_db::router::ScanReport;
use kvstore_net::proto::v1::{Consistency, ListIndexesRequest};

use self::catalog::{INDEXES, Index, PERMANENT, PREFIX_INDEXES, await_ready};
use self::model::{Membership, Search, overflowing_tags};
use self::snapshot::ScannedSnapshot;
use self::writes::{OWNED_PREFIX, owned_keys, random_batch, shared_keys};
use super::super::Check;
use super::super::client::Client;
use super::super::world::{Moment, Snapshot, World};
use super::{Profile, Step, Workload};

const PREFIX: &str = "index/";

/// Maximum number of pages of a query. Each page must pass at least one of about 20 documents, or one
/// of their dead index entries.
const PAGES_MAX: usize = 2_000;

/// Number of queries in each snapshot under load.
const QUERIES_PER_SNAPSHOT: usize = 3;

#[derive(Default)]
pub(super) struct Indexes {
    /// When the creation of the permanent index was acknowledged.
    created: Cell<Option<Moment>>,
    /// When ListIndexes first reported the permanent index as ready.
    ready: Cell<Option<Moment>>,
}

/// True if the workload uses patterns, times, `contains_any` and totals. With an injected bug it does
/// not, because the seeds that find those bugs depend on the sequence of random numbers.
fn uses_all_features() -> bool {
    !injected_bugs::is_any()
}

/// Returns the indexes that the workload uses.
fn used_indexes() -> &'static [Index] {
    if uses_all_features() { &INDEXES } else { &INDEXES[..PREFIX_INDEXES] }
}

fn random_search(client: &Client<'_>, index: &Index, is_ordered: bool) -> Search {
    let mut search = Search::random(client.world, index, is_ordered);
    if uses_all_features() {
        search.add_alternative_elements(client.world);
    }
    search
}

/// True if `error` is the rejection of a query that has the metadata entry `name`.
fn is_rejection(error: &Error, name: &str) -> bool {
    error.reason() == Reason::FailedPrecondition && error.metadata().iter().any(|it| it.0 == name)
}

/// Counts what a snapshot query has covered. An ordered query must use an index in every shard.
fn observe_report(world: &World, search: &Search, report: &ScanReport) -> Check {
    let is_indexed = !report.indexes.is_empty();
    if search.is_ordered() && (!is_indexed || report.scanned_shards > 0) {
        return Err(format!("{search:?} was ordered without an index: {report:?}"));
    }

    if let Some(name) = search.index {
        if report.scanned_shards > 0 || !report.indexes.iter().eq([name]) {
            return Err(format!("{search:?} ignores the index that it names: {report:?}"));
        }
        world.count("index: named");
    }

    world.count(match (search.is_ordered(), is_indexed, report.scanned_shards) {
        (true, ..) => "index: ordered query",
        (false, true, 0) => "index: unordered query",
        (false, true, _) => "index: query in which some shards scan",
        (false, false, _) => "index: query without an index",
    });
    if is_indexed && world.split.get().is_some_and(|split| split.ended.is_some()) {
        world.count("index: query after the split");
    }
    Ok(())
}

/// Checks that the ready `indexes` of an idle cluster serve their queries, with the right results.
async fn check_ready(client: &Client<'_>, indexes: &[Index]) -> Check {
    let world = client.world;
    let mut searches = Vec::new();
    for index in indexes {
        let name = Some(index.name);
        searches.push(Search { index: name, ..random_search(client, index, false) });
        searches.push(random_search(client, index, true));
        if index.fields[0].contains("each") {
            let memberships = vec![Membership::Contains("/tags", r#""x""#.to_owned())];
            searches.push(Search { memberships, index: name, ..Search::all(index.scopes[0]) });
        }
        if let [field] = *index.fields
            && field.starts_with('/')
        {
            searches.push(Search { sort: vec![(field, false)], ..Search::all(index.scopes[0]) });
        }
    }

    let attempt = async || {
        let snapshot = ScannedSnapshot::take(client).await?;
        let mut results = Vec::new();
        for search in &searches {
            results.push(snapshot.query(client, search).await?);
        }
        Ok::<_, Error>((snapshot, results))
    };
    let (snapshot, results) = client.until_ok("queries of ready indexes", attempt).await?;

    for (search, (found, report)) in searches.iter().zip(results) {
        search.check(&found, &snapshot.entries)?;
        observe_report(world, search, &report)?;
    }
    snapshot.release(client).await;
    Ok(())
}

/// Checks through the API that an unfiltered query examines one index entry for each document.
async fn check_plan(client: &Client<'_>) -> Check {
    let search = Search { sort: vec![(PERMANENT.fields[0], false)], ..Search::all(PREFIX) };
    let mut request = calls::query_request(&search, Consistency::Linearizable);
    request.explain = true;

    let response = client.send_until_ok(request).await?;
    let plan = response.plan.ok_or("a query with explain returned no plan")?;
    let documents = response.items.len() as u64;
    if plan.indexes != [PERMANENT.name] || plan.rows_examined != documents {
        return Err(format!("a query of {documents} documents has the wrong plan: {plan:?}"));
    }
    Ok(())
}

impl Indexes {
    /// Checks a failed query that was sent at `sent`. Faults may make any query fail, but a ready
    /// index must stay available, even in the targets of a resharding.
    fn observe_error(&self, world: &World, search: &Search, sent: Moment, error: &Error) -> Check {
        let is_building = is_rejection(error, "index");
        if !is_building && !is_rejection(error, "command") {
            return Ok(());
        }

        let was_ready = self.ready.get().is_some_and(|ready| ready < sent);
        let field = PERMANENT.fields[0];
        let is_served = match (search.index, &search.sort[..]) {
            (Some(name), _) => was_ready && name == PERMANENT.name,
            (None, []) => true,
            (None, [only]) => was_ready && only.0 == field && !search.ignore_case.contains(&field),
            (None, _) => false,
        };
        if is_served {
            return Err(format!("{search:?} is rejected without cause: {error}"));
        }
        world.count(if is_building { "index: still building" } else { "index: missing" });
        Ok(())
    }

    /// Compares random queries with a scan of their snapshot. The snapshot is taken during a
    /// transaction, so that it often contains write intents. The first query needs `first`.
    async fn compare_with_scan(&self, client: &Client<'_>, first: Index) -> Check {
        let world = client.world;
        let sent = world.now();
        let take = async {
            world.sleep_ms(0..30).await;
            ScannedSnapshot::take(client).await
        };
        let (_, taken) = join(writes::move_shared(client), take).await;
        let Ok(snapshot) = taken else { return Ok(()) };

        let has_intents = snapshot.has_intents(client);
        for number in 0..QUERIES_PER_SNAPSHOT {
            let index = if number == 0 { first } else { world.pick(used_indexes()) };
            let mut search = random_search(client, &index, number == 0 || world.one_in(3));

            let mut result = snapshot.query(client, &search).await;
            if let Err(error) = &result {
                self.observe_error(world, &search, sent, error)?;
                if is_rejection(error, "index") {
                    // Shards must not use the incomplete index for an unordered query either.
                    search = Search { index: None, ..random_search(client, &index, false) };
                    result = snapshot.query(client, &search).await;
                    if result.is_ok() {
                        world.count("index: query during a build");
                    }
                }
            }

            let Ok((found, report)) = result else { continue };
            search.check(&found, &snapshot.entries)?;
            observe_report(world, &search, &report)?;
            if has_intents && !report.indexes.is_empty() {
                world.count("index: query with intents");
            }

            if world.one_in(2)
                && let Ok(count) = snapshot.count(client, &search).await
            {
                search.check_count(count, &snapshot.entries)?;
                world.count("index: count in a snapshot");
            }
        }

        snapshot.release(client).await;
        Ok(())
    }

    /// Writes owned keys, and checks that the next query has them at their new positions. The query
    /// comes before any other read, so that it encounters the locks of a transaction.
    async fn write_and_query(&self, client: &Client<'_>) -> Check {
        let world = client.world;
        writes::write_owned(client).await?;

        let index = if world.one_in(2) { PERMANENT } else { world.pick(used_indexes()) };
        let mut search = random_search(client, &index, !world.one_in(3));
        let level = if world.one_in(5) { Consistency::Snapshot } else { Consistency::Linearizable };
        let owned = owned_keys();
        let sent = world.now();

        if uses_all_features() && world.one_in(5) {
            let filter = if world.one_in(2) {
                Search::all(PREFIX)
            } else {
                random_search(client, &index, false)
            };
            let search = Search { prefix: OWNED_PREFIX, ..filter };
            let groups = match Box::pin(totals::read(client, &search, level)).await {
                Ok(groups) => groups,
                Err(error) => return self.observe_error(world, &search, sent, &error),
            };

            world.count("index: totals after a write");
            return totals::check(&search, &groups, &client.read_keys(&owned).await?);
        }

        if world.one_in(4) {
            search.prefix = OWNED_PREFIX;
            let count = match calls::count(client, &search, level).await {
                Ok(count) => count,
                Err(error) => return self.observe_error(world, &search, sent, &error),
            };

            world.count("index: count after a write");
            return search.check_count(count, &client.read_keys(&owned).await?);
        }

        let mut found = match calls::documents(client, &search, level).await {
            Ok(found) => found,
            Err(error) => return self.observe_error(world, &search, sent, &error),
        };
        // Shared documents may change between pages.
        found.retain(|(key, _)| owned.contains(key));
        world.count("index: query after a write");
        search.check(&found, &client.read_keys(&owned).await?)
    }

    /// Stores the first documents, and creates the permanent index, which has to backfill them.
    async fn set_up(&self, client: &Client<'_>) -> Check {
        let world = client.world;
        client.send_until_ok(random_batch(world, &shared_keys())).await?;
        client.send_until_ok(PERMANENT.create_request()).await?;
        self.created.set(Some(world.now()));
        Ok(())
    }

    /// Creates or drops one of the other indexes.
    async fn change_catalog(&self, client: &Client<'_>) -> Check {
        let world = client.world;
        let Ok(listed) = client.send(ListIndexesRequest::default()).await else { return Ok(()) };
        let find = |index: &Index| listed.indexes.iter().find(|it| it.name == index.name);

        let Some(permanent) = find(&PERMANENT) else {
            return Err(format!("the permanent index is lost: {listed:?}"));
        };
        if permanent.ready && self.ready.get().is_none() {
            self.ready.set(Some(world.now()));
        }
        if world.is_splitting() {
            let is_ready = listed.indexes.iter().all(|it| it.ready);
            world.count(if is_ready {
                "index: ready at the split"
            } else {
                "index: building at the split"
            });
        }

        let index = world.pick(&used_indexes()[1..]);
        if find(&index).is_none() {
            if client.send(index.create_request()).await.is_ok() {
                world.count("index: created");
                Box::pin(self.compare_with_scan(client, index)).await?;
            }
        } else if world.one_in(3) && client.send(index.drop_request()).await.is_ok() {
            world.count("index: dropped");
        }

        // Limits the changes during a load burst, so that some builds complete.
        world.sleep_ms(50..150).await;
        Ok(())
    }
}

impl Workload for Indexes {
    fn profile(&self) -> Profile {
        let required = &["index: ordered query", "index: query after a write"];
        Profile { clients: 4, think_ms: 1_500, required }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            match client.number {
                0 => Box::pin(self.compare_with_scan(client, PERMANENT)).await,
                1 => Box::pin(self.write_and_query(client)).await,
                2 => {
                    // Ignore failures, because the checks hold whether or not a write is applied.
                    for _ in 0..3 {
                        let _ = Box::pin(writes::write_shared(client)).await;
                    }
                    Ok(())
                }
                _ if self.created.get().is_none() => self.set_up(client).await,
                _ => Box::pin(self.change_catalog(client)).await,
            }
        })
    }

    fn finish<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            // Random queries rarely depend on an overflow entry.
            let mut batch = random_batch(client.world, &[]);
            let document = format!(r#"{{"tags":{}}}"#, overflowing_tags());
            batch.entries.extend([(owned_keys().remove(0), document)]);
            client.send_until_ok(batch).await?;

            for index in used_indexes() {
                client.send_until_ok(index.create_request()).await?;
            }
            check_ready(client, &await_ready(client).await?).await?;
            check_plan(client).await?;

            // A Touch has no watch event, so the `watch` workload needs a put to learn the TTLs.
            client.send_until_ok(random_batch(client.world, &shared_keys())).await.map(drop)
        })
    }

    fn check_restored<'a>(&'a self, client: &'a Client<'_>, backup: &'a Snapshot) -> Step<'a> {
        Box::pin(async move {
            let indexes = await_ready(client).await?;
            let has_permanent = indexes.iter().any(|index| index.name == PERMANENT.name);
            if !has_permanent && self.created.get().is_some_and(|at| at < backup.started) {
                return Err(format!("the restored cluster has only the indexes {indexes:?}"));
            }

            if !indexes.is_empty() {
                check_ready(client, &indexes).await?;
                client.world.count("index: query after a restore");
            }
            Ok(())
        })
    }
}
