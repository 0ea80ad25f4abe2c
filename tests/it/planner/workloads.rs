//! Common queries whose cost must depend on their results, and not on the size of the data.

use serde_json::json;

use super::generator::Generator;
use super::ideal::DOCUMENT_COST;
use super::model::Operator::{Contains, Equal, GreaterOrEqual, Missing, OneOf};
use super::model::{Field, Index, Name, Output, Query, Test};
use super::store::Store;
use super::{scaled, seeds};

/// Starts a node with the orders of 100 tenants. The rare values occur 50 times or less.
async fn orders() -> Store {
    let count = scaled(3_000);
    let order = |number: usize| {
        let group = number % (count / 50);
        let mut order = json!({
            "status": if number % 100 == 99 { "open" } else { "paid" },
            "email": format!("u{number}"),
            "customer": format!("c{group}"),
            "created": number * 7919 % count,
            "owner": {"$oid": format!("f{group}")},
            "tags": ["all", format!("t{group}")],
        });
        if !number.is_multiple_of(count / 30) {
            order["shipped"] = true.into();
        }
        (format!("t/{}/{number}", number % 100), order)
    };

    let mut store = Store::start(1).await;
    store.put_values((0..count).map(order)).await;
    store
}

pub(super) fn index(names: &[Name]) -> Index {
    let field = |name: &Name| Field { is_each: *name == "tags", ..Field::plain(name) };
    let fields = names.iter().map(field).collect();
    Index { name: names.join("-"), prefix: "t/".to_owned(), fields, segments: 0 }
}

pub(super) fn filter(tests: &[Test]) -> Query {
    Query { prefix: "t/".to_owned(), tests: tests.to_vec(), ..Query::default() }
}

/// Asserts that `query` has this many results, and needs about an entry and a document for each.
async fn assert_lookup(store: &Store, query: &Query, results: usize) {
    let cursor = store.run(query).await.expect("an index fits");
    assert_eq!(cursor.results, results, "{query:?}");
    assert!(
        cursor.cost() <= store.cost_max((1 + DOCUMENT_COST) * results, 1),
        "{query:?}: {cursor:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn selective_queries_examine_little_more_than_their_results() {
    let store = orders().await;
    for name in ["status", "email", "shipped", "owner", "tags", "created"] {
        store.create_index(&index(&[name])).await;
    }
    store.create_index(&index(&["customer", "created"])).await;
    store.create_index(&Index { name: "tenants".into(), segments: 2, ..index(&["created"]) }).await;

    let paid = Test::new("status", Equal, r#""paid""#);
    let recent = (store.documents.len() - 40).to_string();
    for (tests, results) in [
        (vec![Test::new("email", Equal, r#""u1234""#), paid.clone()], 1),
        (vec![Test::new("customer", Equal, r#""c7""#)], 50),
        (vec![Test::new("email", OneOf, r#"["u1","u1500","u2999"]"#)], 3),
        (vec![Test::new("shipped", Missing, "null")], 30),
        (vec![Test::new("owner", Equal, r#"{"$oid":"f7"}"#)], 50),
        (vec![Test::new("tags", Contains, r#""t7""#)], 50),
        (vec![Test::new("tags", Contains, r#""all""#), Test::new("tags", Contains, r#""t7""#)], 50),
        (vec![Test::new("created", GreaterOrEqual, &recent)], 40),
    ] {
        for output in [Output::Documents, Output::Count] {
            assert_lookup(&store, &Query { output, ..filter(&tests) }, results).await;
        }
    }

    // The counters and the bound must expose a bad plan, or the other assertions prove nothing.
    let tests = [Test::new("email", Equal, r#""u1234""#), paid.clone()];
    let misled = Query { index: Some("status".to_owned()), ..filter(&tests) };
    let misled = store.run(&misled).await.expect("the index fits");
    assert!(misled.cost() > 10 * store.cost_max(1 + DOCUMENT_COST, 1), "{misled:?}");

    // The older index on the same field has the entries of all tenants.
    let first_of_tenant = Query {
        prefix: "t/7/".to_owned(),
        sort: vec![Field::plain("created")],
        limit: Some(20),
        wanted: Some(20),
        ..Query::default()
    };
    assert_lookup(&store, &first_of_tenant, 20).await;

    let most =
        store.run(&Query { output: Output::Count, ..filter(&[paid]) }).await.expect("a count");
    assert_eq!(most.documents, 0, "an exact count needs only the index: {most:?}");
    assert!(most.entries <= most.results + store.cost_max(0, 1), "{most:?}");
}

/// Random keys and priorities spread the dead entries of finished jobs among the waiting jobs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn polling_a_random_queue_stays_within_three_times_its_first_cost() {
    const BATCH: usize = 100;
    let poll = Query {
        sort: vec![Field::plain("priority")],
        limit: Some(BATCH),
        wanted: Some(BATCH),
        ..filter(&[Test::new("status", Equal, r#""waiting""#)])
    };

    for seed in seeds(3) {
        let mut random = Generator::new(seed, 0);
        let mut store = Store::start(1).await;
        store.create_index(&index(&["status", "priority"])).await;

        let mut costs = Vec::new();
        for _ in 0..scaled(5_000) / BATCH {
            let job = |_| (format!("t/{:x}", random.below(usize::MAX)), random.below(10));
            let jobs: Vec<_> = (0..BATCH).map(job).collect();
            let with_status = |status: &'static str| {
                jobs.iter()
                    .map(move |job| (job.0.clone(), json!({"status": status, "priority": job.1})))
            };

            store.put_values(with_status("waiting")).await;
            let cursor = store.run(&poll).await.expect("the index fits");
            costs.push(cursor.cost() + cursor.skipped);

            store.put_values(with_status("done")).await;
            // Finished jobs match no poll, so the model does not need them.
            store.documents.clear();
        }
        assert!(costs.iter().all(|cost| *cost <= 3 * costs[0]), "seed {seed}: {costs:?}");
        store.node.stop().await;
    }
}
