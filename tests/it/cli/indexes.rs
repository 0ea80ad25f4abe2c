//! Tests `kvstore index`, ordering, membership tests and `--explain` against a node.

use std::fmt::Write as _;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use crate::cli::documents::cli;
use crate::harness::PROGRAM;
use crate::support::cli::{kvstore, run};
use crate::support::node::TestNode;

async fn node_with_orders() -> TestNode {
    let node = TestNode::start().await;
    for line in [
        r#"put o/a {"status":"open","n":30,"tags":["x"]}"#,
        r#"put o/b {"status":"paid","n":10,"tags":["x","y"]}"#,
        r#"put o/c {"status":"open","n":20}"#,
        r#"put o/d {"status":"void","n":40}"#,
    ] {
        cli(&node, line).done();
    }
    node
}

/// Runs the command that the error of `query` advises in a shell, and repeats the query.
fn follow_advice(node: &TestNode, query: &[&str]) -> String {
    let error = kvstore(node, query, b"").failed(1);
    let start = error.find("kvstore index create").unwrap_or_else(|| panic!("{error}"));

    let mut shell = Command::new("/bin/bash");
    shell.env_clear().env("KVSTORE_ENDPOINTS", node.grpc_url());
    shell.env("PATH", Path::new(PROGRAM).parent().expect("a directory"));
    let created = run(shell.args(["-c", &error[start..]]), b"");
    assert_eq!(created.code, 0, "{error}{}", created.err);
    assert!(!created.err.contains("warning"), "{error}{}", created.err);

    kvstore(node, query, b"").done()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn indexes_are_created_listed_and_dropped() {
    let node = node_with_orders().await;
    let run = |line: &str| cli(&node, line);

    let create = "index create by-status --prefix o/ --fields status,a.b";
    assert_eq!(run(create).out, b"index by-status created: ready\n");
    assert_eq!(run(create).done(), "index by-status already exists: ready\n");
    assert!(run("index create by-status --fields n").failed(1).contains("FAILED_PRECONDITION"));

    let listed = run("index list -o json").json();
    assert_eq!(listed["fields"], json!(["/status", "/a/b"]));
    assert_eq!((&listed["ready"], &listed["documentsBackfilled"]), (&json!(true), &json!(4)));
    assert!(run("index list").done().contains("by-status  o/      /status,/a/b  -          ready"));

    assert_eq!(run("index drop by-status").done(), "dropped\n");
    assert!(run("index drop by-status").failed(3).contains("there is no index"));
    assert_eq!(run("index list -o json").done(), "");

    let started = run("index create t --field /a,b --segments 1 --delimiter : --no-wait -o json");
    let started = started.json();
    assert_eq!((&started["created"], &started["fields"]), (&json!(true), &json!(["/a,b"])));
    assert_eq!((&started["segments"], &started["delimiter"]), (&json!(1), &json!(":")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pattern_covers_one_collection_of_every_tenant() {
    let node = TestNode::start().await;
    let run = |line: &str| cli(&node, line);
    for (n, key) in ["t/a/o/2", "t/a/o/1", "t/a/o", "t/a/n/1", "t/b/o/1"].into_iter().enumerate() {
        run(&format!("put {key} {}", json!({"n": n}))).done();
    }

    let literal = "index create literal --prefix t/*/o/ --fields n";
    assert!(run(literal).failed(2).contains("--pattern"));
    run(&format!("{literal} --yes")).done();
    let index = run("index create i --pattern t/*/o/ --fields n -o json").json();
    assert_eq!((&index["pattern"], &index["documentsBackfilled"]), (&json!("t/*/o/"), &json!(3)));
    assert!(run("index list").done().contains("t/*/o/  /n      pattern    ready"));

    run(r#"put t/a/o/3 {"n":-1}"#).done();
    let listed = run("ls t/a/o/ --order-by n --explain");
    assert_eq!(listed.out, b"t/a/o/3\nt/a/o/2\nt/a/o/1\n");
    assert!(listed.err.contains("; 3 index entries examined"), "{}", listed.err);
    assert_eq!(run("cluster check").code, 0);

    for range in ["t/", "t/a/", "t/a/o", "t/a/n/", "--start t/a/o/ --end t/b/o/9"] {
        let error = run(&format!("ls {range} --where n>0 --index i")).failed(1);
        assert!(error.contains("no index i that covers"), "{range}: {error}");
    }
    assert!(run("index create j --pattern t/* --fields n").failed(1).contains("must end with"));
    for option in ["--prefix t/", "--segments 2"] {
        let error = run(&format!("index create j --pattern t/*/ --fields n {option}")).err;
        assert!(error.contains("cannot be used with"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn listings_keep_the_order_of_the_field() {
    let node = node_with_orders().await;
    let run = |line: &str| cli(&node, line);
    assert_eq!(run("index create by-n --prefix o/ --fields n").code, 0);

    assert_eq!(run("ls o/ --order-by n").done(), "o/b\no/c\no/a\no/d\n");
    assert_eq!(run("ls o/ --order-by n --reverse --where n<40 --limit 2").done(), "o/a\no/c\n");
    assert_eq!(run("range o/ --order-by n --keys-only").done(), "o/b\no/c\no/a\no/d\n");
    assert_eq!(run("count o/ --order-by n --where n>=20").done(), "3\n");
    run("scan o/ --order-by n --limit 0").failed(1);

    let first = run("range o/ --order-by n --fields n --limit 3 -o json").json();
    let token = first["nextPageToken"].as_str().expect("a token");
    let rest = run(&format!("range o/ --order-by n --fields n --page-token={token}"));
    assert_eq!(rest.done(), "o/d\t{\"/n\":40}\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ordered_scan_reads_all_pages_up_to_its_limit() {
    let node = TestNode::start().await;
    let mut input = String::new();
    for number in 0..1100 {
        writeln!(input, "{}", json!({"key": format!("k{number}"), "value": -number}))
            .expect("present");
    }
    assert_eq!(kvstore(&node, &["batch", "-"], input.as_bytes()).code, 0);
    assert_eq!(cli(&node, "index create whole --fields .").code, 0);

    let keys = cli(&node, "ls --order-by . --limit 1050").done();
    let expected: Vec<_> = (50..1100).rev().map(|number| format!("k{number}")).collect();
    assert_eq!(keys.lines().collect::<Vec<_>>(), expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn membership_tests_select_documents() {
    let node = node_with_orders().await;
    let select = |command: &str, test: &str| kvstore(&node, &[command, "o/", "--where", test], b"");

    assert_eq!(select("ls", "tags contains x").done(), "o/a\no/b\n");
    assert_eq!(select("scan", r#"/tags contains "y""#).json()["key"], "o/b");
    assert_eq!(select("count", r#"status in ["open","void"]"#).done(), "3\n");
    assert!(select("range", "n in [40.0]").done().starts_with("o/d\t"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn explain_keeps_standard_output_unchanged() {
    let node = node_with_orders().await;
    let explain = |command: &str| {
        let line = format!("{command} o/ --where status=open");
        let explained = cli(&node, &format!("{line} --explain"));
        assert_eq!(explained.out, cli(&node, &line).done().as_bytes(), "{}", explained.err);
        explained.err
    };

    let plan = explain("scan");
    assert!(plan.starts_with("kvstore: plan: scan ("), "{plan}");
    assert!(plan.contains("4 documents examined, 2 returned\n"), "{plan}");
    assert!(plan.ends_with("create o-by-status --prefix o/ --fields status\n"), "{plan}");

    assert_eq!(cli(&node, "index create by-status --prefix o/ --fields status").code, 0);
    for command in ["scan", "range", "ls", "count"] {
        let plan = explain(&format!("{command} --index by-status"));
        assert!(plan.starts_with("kvstore: plan: index by-status; 1 shard read, "), "{plan}");
        assert!(plan.contains("2 returned; ") && plan.contains("index entries examined"), "{plan}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn options_are_rejected_where_they_cannot_work() {
    let node = TestNode::start().await;
    for (arguments, message) in [
        (&["watch", "--where", "tags contains x"][..], "work only in range"),
        (&["watch", "--order-by", "n"], "works in range"),
        (&["txn", "--if-field", "k=n in [1]", "--delete", "k"], "work only in range"),
        (&["range", "--delimiter", "/", "--order-by", "n"], "--delimiter cannot"),
        (&["ls", "--delimiter", "/", "--where", "n in [1]"], "--delimiter cannot"),
        (&["ls", "--delimiter", "/", "--explain"], "--delimiter cannot"),
        (&["ls", "--delimiter", "/", "--index", "i"], "--delimiter cannot"),
        (&["range", "--delimiter", "/", "--ignore-case", "a"], "--delimiter cannot"),
        (&["watch", "--ignore-case", "a"], "works only in range"),
        (&["scan", "--index", ""], "a value is required"),
        (&["scan", "--where", "nocase(email)=x"], "--ignore-case FIELD"),
        (&["scan", "--where", "each(tags)=x"], "FIELD contains VALUE"),
        (&["scan", "--order-by", "nocase(name)"], "--ignore-case FIELD"),
        (&["scan", "--order-by", "each(tags)"], "no order"),
        (&["scan", "--order-by", "n desc"], "-FIELD"),
        (&["scan", "--where", "n in 1"], "a JSON array"),
        (&["index", "create", "i"], "--fields"),
        (&["index", "create", "i", "--fields", "a", "--field", "b"], "cannot be used with"),
        (&["index", "create", "i", "--fields", "a", "--delimiter", ":"], "--segments"),
    ] {
        let ended = kvstore(&node, arguments, b"");
        assert!(ended.code == 2 && ended.err.contains(message), "{arguments:?}: {}", ended.err);
    }
    assert_eq!(cli(&node, "index list -o json").done(), "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn command_of_a_missing_index_error_makes_the_query_work() {
    let node = TestNode::start().await;
    for (prefix, tested, ordered) in [
        ("order/", "status", "created"),
        ("it's $HOME \"x\" `y` \\ * ", "first name", "a.b"),
        ("-dash/", "-a", "x=y"),
        ("köln:", "a,b", "trailing "),
        ("~/", "a/b~c", "(it's)!"),
        ("line\nbreak\t/", "$", "tab\t"),
        ("", "7", ""),
    ] {
        for (key, value) in [("a", 2), ("b", 1)] {
            let document = json!({ tested: true, ordered: value }).to_string();
            kvstore(&node, &["put", "--", &format!("{prefix}{key}"), &document], b"").done();
        }
        let query = [
            "scan",
            &format!("--prefix={prefix}"),
            &format!("--where={}=true", json!(tested)),
            &format!("--order-by={}", json!(ordered)),
        ];

        let lines = follow_advice(&node, &query);
        let items = lines.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
        let keys: Vec<_> = items.map(|item| item["key"].clone()).collect();
        assert_eq!(keys, [format!("{prefix}b"), format!("{prefix}a")]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn advice_covers_directions_case_and_elements() {
    let node = TestNode::start().await;
    for (number, (first, second, array)) in
        [("total", "name", "tags"), ("-total", "-", "--x"), ("a,b", "(it's) ", "each(x)")]
            .into_iter()
            .enumerate()
    {
        let prefix = format!("p{number}/");
        for (key, total, name, tag) in [("a", 1, "x", "T"), ("b", 2, "Z", "t"), ("c", 2, "y", "u")]
        {
            let document = json!({ first: total, second: name, array: [tag] }).to_string();
            kvstore(&node, &["put", &format!("{prefix}{key}"), &document], b"").done();
        }

        let [first, second, array] = [first, second, array].map(|name| json!(name).to_string());
        let descending = format!("-{first}");
        let both = format!("-{first},{second}");
        let contains = format!("{array} contains t");
        for (options, expected) in [
            (&[both.as_str(), "--where", &contains, "--ignore-case", &array][..], "ba"),
            (&[&descending], "cba"),
            (&[&both], "bca"),
            (&[&both, "--ignore-case", &second, "--reverse"], "abc"),
        ] {
            let keys = follow_advice(&node, &[&["ls", &prefix, "--order-by"], options].concat());
            assert_eq!(keys.replace(&prefix, "").replace('\n', ""), expected, "{options:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expressions_are_indexed_and_their_use_is_listed() {
    let node = node_with_orders().await;
    let run = |line: &str| cli(&node, line);

    assert_eq!(run("index create i --fields -nocase(status),n").code, 0);
    for fields in ["--fields=-nocase(/status),/n", "--field -nocase(status) --field n"] {
        let repeated = run(&format!("index create i {fields}"));
        assert_eq!(repeated.done(), "index i already exists: ready\n");
    }
    let unused = run("index list -o json").json();
    assert_eq!(unused["fields"], json!(["-nocase(/status)", "/n"]));
    assert_eq!((&unused["reads"], &unused["lastReadMs"]), (&json!(0), &Value::Null));

    let open = "o/ --where status=OPEN --ignore-case status";
    assert_eq!(run(&format!("ls {open} --index i")).done(), "o/a\no/c\n");
    assert_eq!(run(&format!("ls {open} --order-by=-n --reverse")).done(), "o/c\no/a\n");
    assert_eq!(run(&format!("count {open} --order-by=-n")).done(), "2\n");
    let sorted = run("ls o/ --order-by status --order-by -n --ignore-case status");
    assert_eq!(sorted.done(), "o/a\no/c\no/b\no/d\n");
    assert!(run(&format!("ls {open} --index other")).failed(1).contains("other"));
    assert!(run("ls o/ --ignore-case status").failed(1).contains("/status"));

    let used = run("index list -o json").json();
    assert_eq!(used["reads"], 4);
    assert!(used["sizeBytes"].is_u64() && used["lastReadMs"].is_u64(), "{used}");
    assert!(run("index list").done().ends_with(" ago\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn valid_fields_that_are_probably_mistakes_get_a_warning() {
    let node = TestNode::start().await;
    cli(&node, r#"put k {"n":1,"-id":1,"a":{"desc":""},"tags":[],"items":[{"sku":1}]}"#).done();
    let create = |fields: &str| {
        let line = ["index", "create", "i", "--no-wait", "--fields", fields];
        let created = kvstore(&node, &line, b"");
        assert_eq!(cli(&node, "index drop i").done(), "dropped\n");
        created.err
    };

    for (fields, hint) in [
        ("n,desc", "-FIELD"),
        ("n.desc", "-FIELD"),
        ("/n DESC", "-FIELD"),
        ("/-n", "-FIELD"),
        ("/tags/*", "each(FIELD)"),
        ("tags", "each(FIELD)"),
        ("each(n)", "only arrays"),
        ("each(items.sku)", "inside the array"),
        ("-id", "\"/-id\""),
        ("id", "\"/-id\""),
    ] {
        let warning = create(fields);
        assert!(warning.contains("warning: ") && warning.contains(hint), "{fields}: {warning}");
    }
    assert_eq!(create("/-id,a.desc,each(tags),absent"), "");

    for (ordering, hint) in
        [("n,desc", "-FIELD"), ("/n,/a", "repeat the option"), ("--reverse", "needs a field")]
    {
        let failed = kvstore(&node, &["ls", "--order-by", ordering], b"");
        assert!(failed.code == 1 && failed.err.contains(hint), "{ordering}: {}", failed.err);
    }
}
