//! Follows the commands that errors recommend, through a shell, and checks that the queries then work.

use std::path::Path;
use std::process::Command;

use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use reqwest::Method;
use serde_json::{Value, json};
use tonic_types::StatusExt as _;

use super::generator::{Generator, TENANTS};
use super::seeds;
use super::store::Store;
use crate::harness::PROGRAM;
use crate::support::cli::{Ended, run};
use crate::support::greedy::{SharedNode, User};
use crate::support::indexes::RestClient;
use crate::support::node::TestNode;

fn run_in_shell(endpoint: &str, command: &str) -> Ended {
    let mut shell = Command::new("/bin/bash");
    shell.env_clear().env("KVSTORE_ENDPOINTS", endpoint);
    shell.env("PATH", Path::new(PROGRAM).parent().expect("a directory"));

    run(shell.args(["-c", command]), b"")
}

fn follow(endpoint: &str, command: &str) {
    let ended = run_in_shell(endpoint, command);
    assert_eq!(ended.code, 0, "{command}: {}", ended.err);
}

/// Follows a command that exceeds the limit of indexes per key, and drops an index that its error
/// names. A range that spans several tenants can be at the limit in each of them.
async fn follow_at_limit(store: &Store, command: &str) {
    for drops in 0..=TENANTS.len() {
        let ended = run_in_shell(&store.node.grpc_url(), command);
        if ended.code == 0 {
            return assert!(drops > 0, "{command} exceeds no limit");
        }

        let (_, names) = ended.err.split_once("drop one of the others (").expect(&ended.err);
        let (first, _) = names.split_once(',').expect(names);
        store.drop_index(first).await;
    }
    panic!("{command} fails after a drop for each tenant");
}

fn command(error: &Value) -> &str {
    error["metadata"]["command"].as_str().unwrap_or_else(|| panic!("no advice: {error}"))
}

/// Returns a query of a prefix, or of the range `START..END`, by the descending `field`.
fn ordered(range: &str, field: &str) -> Value {
    let sort = [format!("-/{field}")];
    match range.split_once("..") {
        Some((start, end)) => json!({"startKey": start, "endKey": end, "sort": sort}),
        None => json!({"prefix": range, "sort": sort}),
    }
}

/// Returns the plan of a query that tests `field` for equality.
async fn filter_plan(client: &RestClient, prefix: &str, field: &str) -> Value {
    let filter = json!([{"pointer": format!("/{field}"), "equal": 2100}]);
    let query = json!({"prefix": prefix, "filter": filter, "explain": true});
    client.query(&query).await.expect("a page")["plan"].take()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_index_serves_a_hundred_tenants() {
    let node = TestNode::start().await;
    let client = RestClient::of(&node);

    // `@` is the tenant. If it is the only segment, only the third tenant reveals that.
    for (field, stem, range, commands, definition) in [
        ("a", "a/@/", "a/@/", 1, "--pattern 'a/*/'"),
        ("b", "b:@:", "b:@:", 1, "--pattern 'b:*:'"),
        ("c", "/c/@/it's $x/", "/c/@/it's $x/", 1, r"--pattern '/c/*/it'\''s $x/'"),
        ("d", "-d/@/order-", "-d/@/ord", 1, "--pattern='-d/*/'"),
        ("e", "e/@/10:1", "e/@/10:10..e/@/10:19", 1, "--pattern 'e/*/'"),
        ("f", "f/@/", "f/@", 1, "--prefix f/ "),
        ("g", "g.@.", "g.@.", 1, "--pattern 'g.*.'"),
        ("h", "h@/orders/", "h@/orders/", 1, "--pattern '*/orders/'"),
        ("i", "i@/", "i@/", 3, "--pattern '*/'"),
    ] {
        let tenants = || (100..200).map(|number| format!("ü{number}"));
        let key = |tenant: &str, rank: u8| format!("{}{rank}", stem.replace('@', tenant));
        let documents = tenants().flat_map(|it| [1, 2].map(|n| (key(&it, n), json!({field: n}))));
        client.store(&documents.collect()).await;

        let mut followed = Vec::new();
        for tenant in tenants() {
            let query = ordered(&range.replace('@', &tenant), field);
            if let Err(error) = client.query(&query).await {
                follow(&node.grpc_url(), command(&error));
                followed.push(error);
            }
            assert_eq!(client.keys(&query).await, [key(&tenant, 2), key(&tenant, 1)].join(" "));
        }

        assert_eq!(followed.len(), commands, "{followed:?}");
        assert!(command(&followed[commands - 1]).contains(definition), "{followed:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_collections_with_two_orders_each_get_their_own_indexes() {
    let node = TestNode::start().await;
    let client = RestClient::of(&node);

    for collection in ["orders", "invoices", "customers", "products", "stock"] {
        let prefix = format!("shop/{collection}/");
        for field in [format!("{collection}1"), format!("{collection}2")] {
            let query = ordered(&prefix, &field);
            let error = client.query(&query).await.expect_err("no index fits");
            assert!(command(&error).contains(&format!("--prefix {prefix} ")), "{error}");
            follow(&node.grpc_url(), command(&error));
            client.query(&query).await.expect("the index fits");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plan_of_a_scan_has_advice_and_blames_no_unrelated_index() {
    let node = TestNode::start().await;
    let client = RestClient::of(&node);
    let order = |n: u32| json!({"n": n, "tags": [n], "at": format!("{n}-01-01T00:00:00Z")});
    client.store(&(2000..2200).map(|n| (format!("t/7/orders/{n}"), order(n))).collect()).await;
    client.build(&json!({"name": "unrelated", "prefix": "t/", "fields": ["/email"]})).await;

    let plan = async |query: &Value| {
        let mut query = query.clone();
        query["prefix"] = "t/7/orders/".into();
        query["explain"] = true.into();
        client.query(&query).await.expect("a page")["plan"].take()
    };

    let late = json!([{"pointer": "/at", "greater": "2198-06-01T00:00:00+02:00"}]);
    for (query, index) in [
        (json!({"filter": [{"pointer": "/n", "equal": 2100}]}), "t-orders-by-n"),
        (json!({"filter": late}), "t-orders-by-time-at"),
        (
            json!({"membership": [{"pointer": "/tags", "containsAny": [1, 2100]}]}),
            "t-orders-by-each-tags",
        ),
    ] {
        let scan = plan(&query).await;
        assert_eq!(scan["scanReason"], "no index on a tested field covers the key range");
        follow(&node.grpc_url(), scan["advice"].as_str().expect("advice"));

        let lookup = plan(&query).await;
        assert_eq!((&lookup["indexes"], &lookup["advice"]), (&json!([index]), &json!("")));
    }

    let date = json!([{"pointer": "/at", "greater": "2198-06-01"}]);
    let expected = r#"the index t-orders-by-time-at needs a comparison of "/at" as a time"#;
    assert_eq!(plan(&json!({"filter": date})).await["scanReason"], expected);
    for test in [json!({"pointer": "/n", "greater": 0}), json!({"pointer": "/m", "notEqual": 0})] {
        assert_eq!(plan(&json!({"filter": [test]})).await["advice"], "");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn following_the_plans_of_two_tenants_stays_within_the_limits() {
    let node = TestNode::start().await;
    let client = RestClient::of(&node);
    let prefixes = ["acme/orders/", "globex/orders/"];
    let fields = ["a", "b", "c", "d", "e"];
    for prefix in prefixes {
        let order = |n: u32| json!({"a": n, "b": n, "c": n, "d": n, "e": n});
        client.store(&(2000..2200).map(|n| (format!("{prefix}{n}"), order(n))).collect()).await;
    }

    let mut reasons = Vec::new();
    for prefix in prefixes {
        for field in fields {
            let scan = filter_plan(&client, prefix, field).await;
            let reason = scan["scanReason"].as_str().expect("a reason");
            if let Some((_, rest)) = reason.split_once("first drop ") {
                let (name, _) = rest.split_once(',').expect("the name of an index");
                follow(&node.grpc_url(), &format!("kvstore index drop {name}"));
            }
            follow(&node.grpc_url(), scan["advice"].as_str().expect("advice"));
            reasons.push(reason.to_owned());
        }
    }
    assert!(reasons[5].ends_with("; the advised index replaces acme-orders-by-a"), "{reasons:?}");
    assert!(reasons[8].contains("reached, so first drop acme-orders-by-d,"), "{reasons:?}");

    for prefix in prefixes {
        for field in fields {
            let lookup = filter_plan(&client, prefix, field).await;
            assert_ne!(lookup["indexes"], json!([]), "{prefix} by {field}: {lookup}");
        }
    }

    for (prefix, remark) in [
        ("acme/orders/", "8 indexes per key is reached, so first drop one of them"),
        ("tenants/acme/orders", r#"end the query's prefix with "/""#),
    ] {
        let scan = filter_plan(&client, prefix, "f").await;
        assert!(scan["scanReason"].as_str().is_some_and(|it| it.contains(remark)), "{scan}");
    }
}

/// Runs the list and the count of every combination of filters in a random order, and follows all advice.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn list_with_three_optional_filters_and_two_orders_stays_within_the_limit() {
    let node = TestNode::start().await;
    let client = RestClient::of(&node);
    let tests = [
        json!({"pointer": "/status", "equal": 1}),
        json!({"pointer": "/owner", "equal": 1}),
        json!({"pointer": "/due", "less": 150}),
    ];

    for seed in seeds(4) {
        let prefix = format!("tasks{seed}/");
        let task = |n: u32| json!({"status": n % 2, "owner": n % 3, "due": n, "created": n, "rank": n % 7});
        client.store(&(0..200).map(|n| (format!("{prefix}{n}"), task(n))).collect()).await;

        let mut queries = Vec::new();
        for chosen in 0..8 {
            let filter: Vec<_> =
                (0..3).filter(|at| chosen >> at & 1 == 1).map(|at| &tests[at]).collect();
            for sort in [json!([]), json!(["-/created"]), json!(["/rank"])] {
                queries.push(
                    json!({"prefix": prefix, "filter": filter, "sort": sort, "explain": true}),
                );
            }
        }
        queries.shuffle(&mut StdRng::seed_from_u64(seed));

        for query in queries.iter().chain(&queries) {
            let advice = match client.query(query).await {
                Ok(page) => page["plan"]["advice"].as_str().expect("a plan").to_owned(),
                Err(error) => command(&error).to_owned(),
            };
            if !advice.is_empty() {
                follow(&node.grpc_url(), &advice);
            }
            client.query(query).await.expect("the advice suffices");
        }

        let indexes = client.indexes().await;
        assert!(indexes.len() < 8, "{indexes:?}");
        for index in indexes {
            let name = index["name"].as_str().expect("a name");
            client.send(&format!("DELETE indexes/{name}"), &Value::Null).await.expect("dropped");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn advice_omits_fields_with_too_many_values_to_merge() {
    let node = TestNode::start().await;
    let client = RestClient::of(&node);

    for (values, fields) in [(31, "'each(tags),s,n'"), (63, "'each(tags),n'"), (64, " s,n")] {
        let tags: Vec<u32> = (0..values).collect();
        let mut query = ordered(&format!("t{values}/"), "n");
        query["membership"] =
            json!([{"pointer": "/s", "oneOf": [1, 2]}, {"pointer": "/tags", "containsAny": tags}]);

        let error = client.query(&query).await.expect_err("no index fits");
        assert!(command(&error).ends_with(fields), "{error}");
        follow(&node.grpc_url(), command(&error));
        client.query(&query).await.expect("the index fits");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn advice_makes_random_queries_work() {
    // With the last seed, the first index in the list does not cover the keys that are at the limit.
    for seed in seeds(4).chain([13_344_891_249_942_960_766]) {
        let mut generator = Generator::new(seed, 200);
        let mut store = Store::start(1).await;
        store.put((0..200).map(|it| (generator.key(it), generator.document(it))).collect()).await;

        let shapes: Vec<_> = (0..8).map(|number| generator.index(number)).collect();
        for _ in 0..20 {
            let query = generator.query(&shapes, true);
            let Err(status) = store.run(&query).await else { continue };
            let metadata = status.get_details_error_info().expect("details").metadata;
            assert!(status.message().ends_with(&metadata["command"]), "{status}");

            if metadata.contains_key("limit") {
                follow_at_limit(&store, &metadata["command"]).await;
            } else {
                follow(&store.node.grpc_url(), &metadata["command"]);
            }
            store.run(&query).await.unwrap_or_else(|it| panic!("{query:?}: {status}, then {it}"));
        }
        store.node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn advice_has_the_tested_fields() {
    let query = json!({
        "filter": [{"pointer": "/".repeat(300), "equal": 1}],
        "membership": [{"pointer": "/s", "oneOf": [1, 2]}, {"pointer": "/tags", "contains": "x"}],
        "sort": ["-/n", "/name"],
        "ignoreCase": ["/tags", "/name"],
        "prefix": "tenants/acme/orders/",
    });
    let node = TestNode::start().await;
    let client = RestClient::of(&node);

    follow(&node.grpc_url(), command(&client.query(&query).await.expect_err("no index")));
    client.query(&query).await.expect("the index fits");
    let fields = json!(["nocase(each(/tags))", "/s", "-/n", "nocase(/name)"]);
    assert_eq!(client.indexes().await[0]["fields"], fields);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn advice_stays_within_the_read_permission() {
    let node = SharedNode::start(&[]).await;
    let admin = RestClient::new(&node.program.http, None);
    let user = RestClient::new(&node.program.http, Some(User::Roleless.authorization()));
    let readable = ["t/acme/", "t/globex-", "t/initech", "t/1", "t/2"];
    node.administer(Method::PUT, "roles/some", json!({"read": readable})).await;
    node.administer(Method::PATCH, "users/roleless", json!({"roles": {"names": ["some"]}})).await;
    admin.build(&json!({"name": "all", "prefix": "t/", "fields": ["/n"]})).await;

    for range in ["t/acme/or", "t/globex-1..t/globex-5", "t/initech"] {
        let query = ordered(range, "n");
        let error = user.query(&query).await.expect_err("the index spans other keys");
        assert_eq!(error["reason"], "NOT_ALLOWED");
        follow(&node.program.grpc, command(&error));
        user.query(&query).await.expect("the new index is readable");
    }

    let error = user.query(&ordered("t/1..t/3", "m")).await.expect_err("no prefix is readable");
    assert_eq!(error["metadata"]["command"], Value::Null, "{error}");

    for (name, pattern, is_visible) in [("own", "*/acme/", true), ("foreign", "*/zeta/", false)] {
        admin.build(&json!({"name": name, "pattern": pattern, "fields": ["/m"]})).await;
        assert_eq!(user.indexes().await.iter().any(|index| index["name"] == name), is_visible);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn advice_avoids_or_names_the_limits() {
    let node = TestNode::start().await;
    let client = RestClient::of(&node);
    let index = |number: usize| {
        let prefix = format!("t/{}/", number / 8);
        json!({"name": format!("i{number}"), "prefix": prefix, "fields": ["/other"]})
    };
    for number in 0..62 {
        client.send("POST indexes", &index(number)).await.expect("within the limits");
    }
    client.build(&index(62)).await;

    // An index for all tenants would be the ninth for some keys.
    for (prefix, max, dropped) in
        [("t/99/", None, None), ("t/0/", Some("8"), Some("i0")), ("u/", Some("64"), Some("i8"))]
    {
        let query = ordered(prefix, "n");
        let error = client.query(&query).await.expect_err("no index fits");
        assert_eq!(error["metadata"]["max"].as_str(), max, "{error}");

        if let Some(name) = dropped {
            client.send(&format!("DELETE indexes/{name}"), &Value::Null).await.expect("dropped");
        }
        follow(&node.grpc_url(), command(&error));
        client.query(&query).await.expect("the index fits");
    }
}
