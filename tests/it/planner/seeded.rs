//! Random data, indexes and queries. Results must equal the model's. Apart from a constant for each
//! shard, page and usable index, a query may cost
//!
//! * twice as much as a scan, or as the same query with fewer indexes, and
//! * three times as much as the best named index or ideal plan, which pay nothing for their choice.

use super::generator::Generator;
use super::ideal::Demand;
use super::model::{Documents, Index, Output, Query, Row};
use super::store::{Cursor, Store};
use super::{scaled, seeds};

const QUERIES: usize = 50;

/// The cost that probing one index may add to each page of a shard before its size is estimated.
const PROBE_COST: usize = 160;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_shard_stays_close_to_the_best_plan() {
    for seed in seeds(1) {
        run(seed, 1, scaled(1_500), Generator::new).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn several_shards_stay_close_to_the_best_plan() {
    for seed in seeds(2) {
        run(seed, 3, scaled(2_500), Generator::new).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn patterns_times_and_totals_match_the_model_across_shards() {
    for seed in seeds(3) {
        run(seed, 3, scaled(1_000), Generator::with_collections).await;
    }
}

/// With this seed, three indexes have ranges of one size, and only one can test a second field.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn index_that_rejects_more_entries_is_collected_first() {
    run(5_791_664_216_977_835_989, 1, 1_500, Generator::new).await;
}

/// With this seed, an index has no entry for 80 combinations of values, but a scan costs less than
/// finding that out.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn small_range_is_scanned_instead_of_many_seeks() {
    run(4_100_800_947_943_741_315, 1, 1_500, Generator::new).await;
}

async fn run(seed: u64, shards: usize, keys: usize, generator: fn(u64, usize) -> Generator) {
    let mut generator = generator(seed, keys);
    let mut store = Store::start(shards).await;
    store.put((0..keys).map(|it| (generator.key(it), generator.document(it))).collect()).await;

    let mut indexes: Vec<_> = (0..5).map(|number| generator.index(number)).collect();
    for number in 5..8 {
        let rival = generator.below(number);
        indexes.push(generator.competing_index(number, &indexes[rival]));
    }
    println!("{indexes:?}");
    let queries = |generator: &mut Generator| -> Vec<_> {
        (0..QUERIES).map(|number| generator.query(&indexes, number % 3 == 0)).collect()
    };

    let mut violations = add_indexes(&store, &indexes, &queries(&mut generator)).await;
    churn(&mut store, &mut generator).await;
    if generator.has_collections {
        check_totals(&store, &indexes, &mut generator).await;
    }
    violations.extend(compare_and_drop_indexes(&store, &indexes, &queries(&mut generator)).await);

    assert!(violations.is_empty(), "seed {seed}:\n{}", violations.join("\n"));
    store.node.stop().await;
}

/// Runs all queries without an index, and again after each new index. Returns the excessive costs.
async fn add_indexes(store: &Store, indexes: &[Index], queries: &[Query]) -> Vec<String> {
    let mut cases: Vec<_> = queries.iter().map(|query| Case::new(store, query)).collect();
    for case in &mut cases {
        case.check_cost().await;
        case.resume().await;
    }

    for index in indexes {
        store.create_index(index).await;
        for case in &mut cases {
            case.consider(index).await;
            if case.usable.contains(&index.name) {
                case.check_cost().await;
                case.resume().await;
            }
        }
    }
    cases.into_iter().flat_map(|case| case.violations).collect()
}

/// Updates and deletes documents, so that the indexes have dead entries and entries from writes.
async fn churn(store: &mut Store, generator: &mut Generator) {
    let mut updates = Documents::new();
    for number in 0..generator.keys {
        if generator.one_in(40) {
            store.delete(&generator.key(number)).await;
        }
        if generator.one_in(6) {
            updates.insert(generator.key(number), generator.document(number));
        }
    }
    store.put(updates).await;
}

/// Runs random aggregations with the planner's choice, and with each index that must serve them.
async fn check_totals(store: &Store, indexes: &[Index], generator: &mut Generator) {
    for _ in 0..QUERIES {
        let aggregation = generator.aggregation(indexes);
        aggregation.check(store, "").await;

        let demand = Demand::new(&aggregation.query, &store.documents, &[]);
        for index in indexes.iter().filter(|index| demand.index_cost(index).is_some()) {
            aggregation.check(store, &index.name).await;
        }
    }
}

/// Runs all queries with all indexes, and again after each drop. Returns the excessive costs.
async fn compare_and_drop_indexes(
    store: &Store,
    indexes: &[Index],
    queries: &[Query],
) -> Vec<String> {
    let mut cases: Vec<_> = queries.iter().map(|query| Case::new(store, query)).collect();
    for case in &mut cases {
        for index in indexes {
            case.consider(index).await;
        }
        case.check_cost().await;
        case.resume().await;
    }

    for index in indexes {
        store.drop_index(&index.name).await;
        for case in cases.iter_mut().filter(|case| case.usable.contains(&index.name)) {
            case.check_cost_after_drop(index).await;
            case.resume().await;
        }
    }
    cases.into_iter().flat_map(|case| case.violations).collect()
}

/// A query on unchanging documents.
struct Case<'a> {
    store: &'a Store,
    query: &'a Query,
    results: Vec<Row<'a>>,
    demand: Demand<'a>,
    /// The cost and the description of each named index and ideal plan.
    plans: Vec<(usize, String)>,
    /// The names of the indexes that can serve the query.
    usable: Vec<String>,
    /// The cost of the planner's choice with each set of indexes so far.
    costs: Vec<usize>,
    scan_cost: Option<usize>,
    /// A second run of the query, which reads one page after each change of the indexes.
    slow_reader: Cursor,
    violations: Vec<String>,
}

impl<'a> Case<'a> {
    fn new(store: &'a Store, query: &'a Query) -> Self {
        let results = query.results(&store.documents);
        let demand = Demand::new(query, &store.documents, &results);
        Self {
            store,
            query,
            results,
            scan_cost: demand.scan_cost(),
            demand,
            plans: Vec::new(),
            usable: Vec::new(),
            costs: Vec::new(),
            slow_reader: Cursor::default(),
            violations: Vec::new(),
        }
    }

    /// Adds the ideal plan with `index`, and the store's plan for a query that names the index.
    async fn consider(&mut self, index: &Index) {
        let seeks = self.demand.seek_cost(index);
        let ideal = self.demand.index_cost(index).map(|cost| cost + seeks);
        self.plans.extend(ideal.map(|cost| (cost, format!("the ideal use of {index:?}"))));

        let named = Query { index: Some(index.name.clone()), ..self.query.clone() };
        match self.store.read(&named, &self.results).await {
            Ok(cursor) => {
                assert!(cursor.indexes.iter().all(|it| *it == index.name), "{named:?}: {cursor:?}");
                self.plans.push((cursor.cost() + seeks, format!("naming {index:?}")));
                self.usable.push(index.name.clone());
            }
            Err(status) => assert!(ideal.is_none(), "{named:?} rejects {index:?}: {status}"),
        }
    }

    /// Compares the planner's choice with all known plans, and with its choices from fewer indexes.
    async fn check_cost(&mut self) {
        let query = self.query;
        let cursor = match self.store.read(query, &self.results).await {
            Ok(cursor) => cursor,
            Err(status) => return assert!(self.plans.is_empty(), "{query:?}: {status}"),
        };

        let cost = cursor.cost();
        if let Some((best, plan)) = self.plans.iter().min()
            && cost > best + self.cost_max(*best)
        {
            self.violations
                .push(format!("cost {cost}, but {best} with {plan}: {query:?}, {cursor:?}"));
        }

        if let Some(before) = self.costs.iter().copied().chain(self.scan_cost).min() {
            self.check_doubling(cost, before, "with fewer indexes");
        }
        self.costs.push(cost);
    }

    async fn check_cost_after_drop(&mut self, index: &Index) {
        let Ok(cursor) = self.store.read(self.query, &self.results).await else { return };
        let highest = *self.costs.iter().max().expect("the query worked with more indexes");

        self.check_doubling(highest, cursor.cost(), &format!("after dropping {}", index.name));
        self.costs.push(cursor.cost());
    }

    const fn cost_max(&self, best: usize) -> usize {
        let probes = self.usable.len() * self.store.shards * self.demand.pages;
        self.store.cost_max(best, self.demand.pages) + probes * PROBE_COST
    }

    fn check_doubling(&mut self, cost: usize, other: usize, when: &str) {
        if cost > self.cost_max(other) {
            self.violations.push(format!("cost {cost}, but {other} {when}: {:?}", self.query));
        }
    }

    /// Checks that a page token is valid although the indexes have changed.
    async fn resume(&mut self) {
        if self.slow_reader.is_done {
            return;
        }

        let limit = Some((self.results.len() / 8).clamp(1, 20));
        let query = Query { output: Output::Keys, limit, wanted: None, ..self.query.clone() };
        // An ordered query fails while it has no index, and keeps its token.
        let _ = self.store.read_page(&query, &self.results, &mut self.slow_reader).await;
    }
}
