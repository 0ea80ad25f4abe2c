//! Plans at the limits of the planner, which random queries rarely reach.

use serde_json::json;

use super::model::Operator::{ContainsAny, Equal, GreaterOrEqual, NotEqual, OneOf};
use super::model::{Field, Output, Query, Test};
use super::store::Store;
use super::totals::Aggregation;
use super::workloads::{filter, index};

fn one_of(name: &'static str, values: usize) -> Test {
    let even: Vec<_> = (0..values).map(|value| 2 * value).collect();
    Test::new(name, OneOf, &json!(even).to_string())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sets_of_any_size_give_the_same_results() {
    let mut store = Store::start(2).await;
    let document = |it: usize| (format!("t/{it}"), json!({"a": it % 150, "b": it % 37}));
    store.put_values((0..450).map(document)).await;
    store.create_index(&index(&["a", "b"])).await;

    for (first, second) in [(9, 1), (64, 1), (65, 1), (16, 16), (17, 16), (1, 70), (1_025, 2)] {
        let query = filter(&[one_of("a", first), one_of("b", second)]);
        for index in [None, Some("a-b".to_owned())] {
            for output in [Output::Keys, Output::Count] {
                let query = Query { index: index.clone(), output, ..query.clone() };
                store.run(&query).await.expect("the index fits");
            }
        }

        let ordered = store.run(&Query { sort: vec![Field::plain("b")], ..query }).await;
        assert_eq!(ordered.is_ok(), first <= 64, "{first} and {second} values: {ordered:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ordered_lookup_of_an_object_keeps_containers_as_ties() {
    let document = |number: usize| {
        let rank = match number % 23 {
            0 => json!([number]),
            1 => json!({"n": number}),
            other => json!(other),
        };
        (format!("t/{number}"), json!({"owner": {"id": number % 10}, "rank": rank}))
    };
    let mut store = Store::start(1).await;
    store.put_values((0..1_000).map(document)).await;
    store.create_index(&index(&["owner", "rank"])).await;

    for reverse in [false, true] {
        let owned = filter(&[Test::new("owner", Equal, r#"{"id":3}"#)]);
        let query = Query { sort: vec![Field::plain("rank")], reverse, limit: Some(7), ..owned };
        let cursor = store.run(&query).await.expect("the index fits");
        assert!(cursor.results == 100 && cursor.documents < 300, "{cursor:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sort_that_exceeds_its_memory_ends_the_page_early() {
    let padding = "x".repeat(4_000);
    let document =
        |it: usize| (format!("t/{it}{padding}"), json!({"a": it, "b": it.is_multiple_of(100)}));
    let mut store = Store::start(1).await;
    for batch in 0..11 {
        store.put_values((batch * 200..).take(200).map(document)).await;
    }
    store.create_index(&index(&["a"])).await;

    let tests = [Test::new("a", GreaterOrEqual, "0"), Test::new("b", NotEqual, "false")];
    let query = Query { index: Some("a".to_owned()), reverse: true, ..filter(&tests) };
    let cursor = store.run(&query).await.expect("the index fits");
    assert_eq!((cursor.results, cursor.documents), (22, 2_200));
    assert_eq!(cursor.entries, 2 * 2_200, "each of two pages collects the entries");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plan_changes_where_another_index_becomes_selective() {
    let document = |it: usize| (format!("t/{it:04}"), json!({"a": it < 2_000, "b": it >= 1_990}));
    let mut store = Store::start(1).await;
    store.put_values((0..4_000).map(document)).await;
    store.create_index(&index(&["a"])).await;
    store.create_index(&index(&["b"])).await;

    for reverse in [false, true] {
        let both = filter(&["a", "b"].map(|name| Test::new(name, Equal, "true")));
        let cursor = store.run(&Query { reverse, ..both }).await.expect("a query");
        assert!(cursor.results == 10 && cursor.documents < 100, "{cursor:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn document_with_several_wanted_elements_is_one_result() {
    let document = |number: usize| {
        let length = if number == 7 { 200 } else { number % 9 };
        let tags: Vec<_> = (number % 5..).take(length).collect();
        (format!("t/{number}"), json!({"tags": tags, "b": number % 4}))
    };
    let mut store = Store::start(2).await;
    store.put_values((0..60).map(document)).await;

    // The entries of an element are merged, collected, and tested one by one.
    for index in [index(&["tags"]), index(&["tags", "b"]), index(&["b", "tags"])] {
        store.create_index(&index).await;
        for values in [0, 3, 63, 64, 1_025] {
            let any = Test { operator: ContainsAny, ..one_of("tags", values) };
            let bound = index.name.contains('b').then(|| Test::new("b", GreaterOrEqual, "1"));
            let tests: Vec<_> = bound.into_iter().chain([any]).collect();
            let query = Query { index: Some(index.name.clone()), ..filter(&tests) };

            let paged =
                Query { limit: Some(values.clamp(1, 20)), reverse: values == 63, ..query.clone() };
            store.run(&paged).await.expect("the index fits");
            if index.name == "tags-b" {
                let ordered = store.run(&Query { sort: vec![Field::plain("b")], ..paged }).await;
                assert_eq!(ordered.is_ok(), values <= 63, "{values} values: {ordered:?}");
            }

            let count = store
                .run(&Query { output: Output::Count, ..query.clone() })
                .await
                .expect("the index fits");
            assert!(index.name != "tags" || values > 64 || count.documents == 1, "{count:?}");
            for fields in [vec![], vec!["b"]] {
                Aggregation { query: query.clone(), fields, group_by: None }
                    .check(&store, &index.name)
                    .await;
            }
        }
    }
}
