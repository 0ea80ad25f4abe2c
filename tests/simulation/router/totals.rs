//! Tests that an aggregation adds each document once, whichever nodes, shards and indexes serve its
//! pages.

use kvstore_json::{Field, FieldTest, Test};
use kvstore_simulator::{PATIENCE, simulate, wait};
use kvstore_storage::engine::Direction;

use super::index_builds::start_build;
use super::nodes::{Nodes, wide, within};
use super::resharding_races::Race;
use super::tallies::is_indexed;
use super::*;

/// The value, the count and the sum of each group of the ranks below 80.
const EXPECTED: &str = "0: 40 1560, 1: 40 1600";

fn documents() -> Vec<(Key, Value)> {
    let document = |rank: usize| {
        let text = format!(r#"{{"rank":{rank},"odd":{},"padding":"{rank:100}"}}"#, rank % 2);
        (key(&format!("d/{}", rank * 7 % 100)), json(&text))
    };
    (0..100).map(document).collect()
}

/// An aggregation with short pages, which keeps only its token between them.
#[derive(Clone, Default)]
struct Reader {
    token: String,
    groups: String,
    /// The number of documents that were returned as extracts.
    extracts: usize,
    has_used_index: bool,
}

impl Reader {
    async fn next_page(&mut self, router: &Router) {
        let rank = Field::parse("/rank").expect("a field");
        let tests = vec![FieldTest::new(rank.pointer().clone(), Test::Less, "80").expect("a test")];
        let aggregation = Aggregation::new(Field::parse("/odd").ok(), vec![rank]);
        let selection = Selection {
            tests,
            aggregation: Some(aggregation.clone()),
            is_count: true,
            may_tally: true,
            explain: true,
            rows_max: 10,
            ..Selection::default()
        };

        let token = TotalsToken::split(&self.token).expect("a token");
        let mut query = Query::new("", "", "d/", Direction::Forward, false).expect("a range");
        query = query.selecting(Some(Arc::new(selection)));
        if !token.position.is_empty() {
            query = query.resume(token.position).expect("a position");
        }

        let limits = PageLimits { items: 100, bytes: 1 << 20 };
        let page =
            router.read_page(query.clone(), limits, Freshness::Linearizable, within(PATIENCE));
        let mut page = page.await.expect("a page");
        assert!(page.items.iter().all(|item| item.bytes() < 20), "no item is a whole document");
        self.extracts += page.items.len();
        self.has_used_index |= page.report.as_ref().is_some_and(|it| !it.indexes.is_empty());

        let mut totals = token.totals(&aggregation).expect("totals");
        totals.add_page(&page).expect("two groups");
        self.groups =
            totals.sorted_groups().into_iter().map(describe).collect::<Vec<_>>().join(", ");

        let position = page.take_position().map(|last| query.token(&last));
        self.token = position.map_or_default(|it| TotalsToken::encode(&it, &totals));
    }

    async fn finish(&mut self, router: &Router) {
        assert!(!self.token.is_empty(), "the aggregation is unfinished");
        while !self.token.is_empty() {
            self.next_page(router).await;
        }
        assert_eq!(self.groups, EXPECTED);
    }
}

fn describe(group: &Group) -> String {
    let sum = group.summaries().remove(0).sum.expect("a sum");
    format!("{}: {} {sum}", group.value().expect("a value"), group.count())
}

#[test]
fn aggregation_on_five_nodes_resumes_anywhere_after_an_index_build() {
    simulate(1, async || {
        let nodes = Nodes::start(wide(), 1).await;
        nodes.store(0, documents()).await;
        let mut first = Reader::default();
        first.next_page(&nodes.router(0)).await;

        start_build(&nodes).await;
        wait("the build completes", || nodes.all().all(|it| is_indexed(&nodes.router(it)))).await;

        let mut extracts = 0;
        for node in nodes.all() {
            let mut reader = first.clone();
            reader.finish(&nodes.router(node)).await;
            assert!(reader.has_used_index);
            extracts += reader.extracts;
        }
        assert!(extracts > 0, "some pages come from several nodes");
        nodes.cluster.end().await;
    });
}

#[test]
fn node_without_a_replica_of_the_only_shard_receives_totals() {
    simulate(1, async || {
        let nodes = Nodes::start(kvstore_simulator::Shape { groups: 1, ..wide() }, 1).await;
        nodes.store(0, documents()).await;
        let shard = nodes.shards().next().expect("one shard");
        let router = nodes.router(nodes.node_without_replica(shard));

        let mut reader = Reader::default();
        reader.next_page(&router).await;
        reader.finish(&router).await;
        assert_eq!(reader.extracts, 0);
        nodes.cluster.end().await;
    });
}

#[test]
fn aggregation_resumes_after_a_resharding() {
    Race::run(async |race| {
        let router = race.router(0);
        let stored = router.put_all(documents(), None, None, within(PATIENCE));
        stored.expect("accepted").await.expect("stored");

        let mut reader = Reader::default();
        reader.next_page(&router).await;
        race.reshard(1, 2).await;
        reader.finish(&race.router(1)).await;
    });
}
