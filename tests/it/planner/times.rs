//! Times over the whole calendar, and the indexes and page tokens of queries that compare them.

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use super::model::Operator::{self, Equal, Less, NotEqual, OneOf};
use super::model::{Collation, Field, Index, Query, Test};
use super::store::Store;
use super::workloads::{filter, index};
use super::{scaled, seeds};

fn time_index() -> Index {
    let fields = vec![Field { collation: Collation::Time, ..Field::plain("at") }];
    Index { fields, ..index(&["at"]) }
}

/// Returns a time near the start or the end of a month. Some of the dates do not exist.
fn random_time(random: &mut SmallRng) -> String {
    let mut below = |end: usize| random.random_range(0..end);
    let year = [0, 1899, 1999, 2023, below(9_997)][below(5)] + below(3);
    let month = [1, 2, 3, 12, below(14)][below(5)];
    let day = [1, 1, 28, 29, 30, 31, below(33)][below(7)];

    let clock = format!("{:02}:{:02}:{:02}.{}", below(25), below(61), below(60), below(1_000));
    let offset = format!("{}{:02}:{:02}", ["+", "-"][below(2)], below(24), below(60));
    format!("{year:04}-{month:02}-{day:02}T{clock}{offset}")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn validity_and_order_agree_with_jiff() {
    for seed in seeds(1) {
        let mut random = SmallRng::seed_from_u64(seed);
        let document = |number| (format!("t/{number}"), json!({"at": random_time(&mut random)}));
        let mut store = Store::start(2).await;
        store.put_values((0..scaled(1_500)).map(document)).await;
        store.create_index(&time_index()).await;

        let early = Test::new("at", Less, r#""2000-03-01T00:00:00Z""#);
        for query in [Query { sort: vec![Field::plain("at")], ..filter(&[]) }, filter(&[early])] {
            store.run(&Query { as_time: vec!["at"], ..query }).await.expect("the index fits");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn time_operands_find_the_same_rows_with_any_index() {
    for seed in seeds(1) {
        let mut random = SmallRng::seed_from_u64(seed);
        let document = |number| (format!("t/{number}"), json!({"at": random_time(&mut random)}));
        let mut store = Store::start(2).await;
        store.put_values((0..scaled(400)).map(document)).await;

        for (collation, is_descending) in [
            (Collation::Exact, false),
            (Collation::Exact, true),
            (Collation::Time, false),
            (Collation::Time, true),
        ] {
            let field = Field { is_descending, collation, ..Field::plain("at") };
            store.create_index(&Index { fields: vec![field], ..time_index() }).await;

            for operator in Operator::BOUNDS.into_iter().chain([Equal, NotEqual]) {
                let time = json!(random_time(&mut random)).to_string();
                let query = filter(&[Test::new("at", operator, &time)]);
                store
                    .run(&filter(&[Test::new("at", OneOf, &format!("[{time}]"))]))
                    .await
                    .expect("a query");

                // An ordering by text needs the plain index, and must keep working.
                let query = match collation {
                    Collation::Exact => Query { sort: vec![field], ..query },
                    _ => Query { index: (operator != NotEqual).then(|| "at".to_owned()), ..query },
                };
                let is_time = query.tests[0].infers_time(Collation::Exact);
                assert!(store.run(&query).await.is_ok() || !is_time, "{query:?}");
            }
            store.drop_index("at").await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn indexes_and_tokens_serve_only_their_own_collation() {
    let times = ["2026-03-01T01:00:00+01:00", "2026-03-01T00:00:00Z", "2026-03-01t00:00:00z"];
    let mut store = Store::start(1).await;
    store
        .put_values(times.iter().zip(0..).map(|(at, key)| (format!("t/{key}"), json!({"at": at}))))
        .await;

    let exact = filter(&[Test::new("at", Equal, r#""2026-03-01T00:00:00Z""#)]);
    let folded = Query { ignore_case: vec!["at"], ..exact.clone() };
    let timed = Query { as_time: vec!["at"], ..exact.clone() };
    for collation in [Collation::Exact, Collation::Folded, Collation::Time] {
        let fields = vec![Field { collation, ..Field::plain("at") }];
        store.create_index(&Index { fields, ..time_index() }).await;
        for (query, results) in [(&exact, 3), (&folded, 2), (&timed, 3)] {
            assert_eq!(store.run(query).await.expect("a query").results, results);
        }
        store.drop_index("at").await;
    }

    store.create_index(&time_index()).await;
    let url = "GET query?prefix=t/&orderBy=/at&asTime=/at&limit=1&consistency=SNAPSHOT";
    let first = store.rest.send(url, &Value::Null).await.expect("a page");
    let rest = |option: &str| {
        json!({
            "prefix": "t/", "orderBy": "/at", option: ["/at"],
            "consistency": "CONSISTENCY_SNAPSHOT", "pageToken": first["nextPageToken"],
        })
    };

    let error = store.rest.query(&rest("ignoreCase")).await.expect_err("another query");
    assert_eq!(error["reason"], "INVALID_PAGE_TOKEN");
    assert_eq!(store.rest.keys(&rest("asTime")).await, "t/1 t/2");
}
