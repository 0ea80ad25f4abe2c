//! Exports CSV and text, and imports the results and nested JSON again.

use serde_json::{Value, json};

use super::documents::cli;
use crate::support::cli::kvstore;
use crate::support::node::TestNode;

/// Entries with everything that a spreadsheet or a CSV reader could change.
const ENTRIES: &str = r#"
{"key":"=u/1","value":{"id":248480010225057793,"name":"=HYPERLINK(\"x\")","address":{"city":"Köln, \"Süd\"","zip":"01067"}}}
{"key":"=u/2","value":{"id":"248480010225057793","name":"a;=1\n-2","key":null,"a.b":[1.50,true],"total":-0.10}}
{"key":"=u/3","value":"true"}
{"key":"=u/4","value":{}}
{"key":"=u/5","rawText":"port: 80\nhost: a\\b\n"}
{"key":"=u/6","raw":"AP8="}
"#;

async fn loaded_node() -> TestNode {
    let node = TestNode::start().await;
    kvstore(&node, &["batch"], ENTRIES.as_bytes()).done();
    node
}

/// Imports `input`, which may cause warnings.
fn import(node: &TestNode, options: &str, input: &str) {
    let arguments: Vec<_> = ["batch"].into_iter().chain(options.split_whitespace()).collect();
    let ended = kvstore(node, &arguments, input.as_bytes());
    assert_eq!(ended.code, 0, "{input}: {}", ended.err);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn whole_documents_survive_csv_and_no_cell_is_a_formula() {
    let node = loaded_node().await;
    let before = cli(&node, "scan -o text").done();
    cli(&node, "touch =u/3 --ttl 1h").done();
    let table = cli(&node, "scan -o csv").done();

    assert!(
        table.starts_with("key,id,name,address,/key,/a.b,total,value,ttl,rawText,raw\n"),
        "{table}"
    );
    for cell in table.split([',', ';', '\n']) {
        let cell = cell.trim_start_matches('"');
        assert!(cell == "-0.10" || !cell.starts_with(['=', '+', '-', '@']), "{cell} in {table}");
    }

    let copy = TestNode::start().await;
    let hint = kvstore(&copy, &["batch"], table.as_bytes()).failed(1);
    assert!(hint.contains("--from kvstore-csv"), "{hint}");
    import(&copy, "--from kvstore-csv", &table);
    assert_eq!(cli(&copy, "scan -o text").done(), before);
    assert!(cli(&copy, "get =u/3 -o json").json()["ttl"].is_number());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ranges_queries_and_totals_have_the_chosen_fields() {
    let node = loaded_node().await;
    cli(&node, "index create by-id --prefix =u/ --fields id").done();

    let expected = "key,id,address.zip\n'=u/1,'248480010225057793,'01067\n";
    for command in ["range", "scan", "scan --order-by id"] {
        let line = format!("{command} =u/ --where id>0 --fields id,address.zip -o csv");
        assert_eq!(cli(&node, &line).done(), expected);
    }
    assert_eq!(cli(&node, "scan none/ --fields id -o csv").done(), "key,id\n");
    cli(&node, "ls --delimiter / -o csv").failed(2);

    import(&node, "--from kvstore-csv --key copy/{id}", expected);
    let copy = cli(&node, "get copy/248480010225057793").done();
    assert_eq!(copy, r#"{"id":248480010225057793,"address":{"zip":"01067"}}"#);

    let totals =
        cli(&node, "aggregate =u/ --where exists(total) --fields total --group-by name -o csv")
            .done();
    assert!(
        totals
            .starts_with("group,count,sum.total,min.total,max.total,average.total,skipped.total\n")
    );
    import(&node, "--from kvstore-csv --key totals/{count}", &totals);
    let stored = cli(&node, "get totals/1").json();
    assert_eq!((&stored["group"], &stored["sum"]), (&json!("a;=1\n-2"), &json!({"total": -0.1})));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn table_from_a_spreadsheet_is_read_or_rejected_with_the_cause() {
    let node = TestNode::start().await;
    import(
        &node,
        "--from kvstore-csv",
        "\u{feff}key;on;price;id\r\na;TRUE;12,5;'248480010225057793\r\n",
    );
    assert_eq!(cli(&node, "get a").done(), r#"{"on":true,"price":12.5,"id":248480010225057793}"#);

    for (table, cause) in [
        ("key\na\n", "no values"),
        ("id,name\n1,a\n", "--key"),
        ("key,a,a.b\nk,1,2\n", "is part of"),
        ("key,tags.0\nk,1\n", "export the whole array"),
        ("key,a,value\nk,1,2\n", "several values"),
        ("key,a\nk,1,2\n", "no name"),
        ("key,a,lease\nk,1,7\n", "--lease-ttl"),
    ] {
        let ended = kvstore(&node, &["batch", "--from", "kvstore-csv"], table.as_bytes());
        assert!(ended.code == 1 && ended.err.contains(cause), "{table}: {}", ended.err);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn raw_text_is_shown_on_request_and_imported_again() {
    let node = loaded_node().await;
    let before = cli(&node, "range --start =u/5").done();
    assert_eq!(before, "=u/5\traw:cG9ydDogODAKaG9zdDogYVxiCg==\n=u/6\traw:AP8=\n");

    let shown = cli(&node, "range --start =u/5 --raw-text").done();
    assert_eq!(shown, "=u/5\ttext:port: 80\\nhost: a\\\\b\\n\n=u/6\traw:AP8=\n");

    let export = cli(&node, "scan --start =u/5 --raw-text").done();
    let copy = TestNode::start().await;
    assert!(export.contains(r#""rawText":"port: 80\n"#), "{export}");
    import(&copy, "", &export);
    assert_eq!(cli(&copy, "range").done(), before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hints_for_nested_exports_lead_to_one_key_for_each_record() {
    let user = json!({"name": "Ada", "__collections__": {"posts": {"p1": {"likes": 1}}}});
    let users = json!({"u1": {"name": "Ada", "address": {"city": "Bonn"}}, "u2": {"name": "Bob"}});
    let cases: [(Value, &str, &str); 5] = [
        (
            json!({"__collections__": {"users": {"u1": user, "u2": {}}}}),
            "--from firestore",
            "users/u1 users/u1/posts/p1 users/u2",
        ),
        (json!({"users": users}), "--from map --depth 2", "users/u1 users/u2"),
        (
            json!({"data": {"users": users}, "version": 2}),
            "--from map --depth 3",
            "data/users/u1 data/users/u2 version",
        ),
        (
            json!({"documents": [{"FIELD": "a"}, {"FIELD": "b"}]}),
            r#"--records "documents" --key FIELD"#,
            "a b",
        ),
        (users.clone(), "--from map", "u1 u2"),
    ];

    let node = TestNode::start().await;
    for (export, options, keys) in cases {
        let hint = kvstore(&node, &["batch"], export.to_string().as_bytes()).failed(1);
        assert!(hint.contains(options), "{hint}");
        assert_eq!(
            hint.matches("--from map").count(),
            usize::from(options.contains("--from map")),
            "{hint}"
        );

        import(&node, &options.replace('"', ""), &export.to_string());
        assert_eq!(cli(&node, "ls").done().trim().replace('\n', " "), keys);
        assert!(!cli(&node, "scan").done().contains("__collections__"));
        cli(&node, "delete --all --yes").done();
    }
}
