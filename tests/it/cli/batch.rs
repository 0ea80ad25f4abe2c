//! Tests `kvstore batch`, including the import of `kvstore scan` output.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use kvstore_net::proto::v1::scan_response::Content;
use kvstore_net::proto::v1::{PutRequest, ScanRequest, put_request};

use crate::support::cli::kvstore;
use crate::support::node::{TestNode, put};

/// Returns everything that a node stores.
async fn stored(node: &TestNode) -> BTreeMap<String, Content> {
    let mut stream =
        node.client().await.scan(ScanRequest::default()).await.expect("open").into_inner();
    let mut all = BTreeMap::new();
    while let Some(item) = stream.message().await.expect("an item") {
        all.insert(item.key, item.content.expect("a value"));
    }
    all
}

fn text(content: &Content) -> &str {
    match content {
        Content::Value(text) => text,
        Content::Raw(_) => panic!("not a text"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lines_from_a_pipe_are_stored_as_they_are_written() {
    let node = TestNode::start().await;
    let lines = r#"{"key": "a", "value": {"x": 1.0,  "y": [1e2]} }

        {"ttl": 100, "key": "b", "text": "[1,\n2]"}
        {"key": "c", "raw": "AP8="}
        {"key": "d", "value": null}"#;
    let ended = kvstore(&node, &["batch", "--ttl", "1h"], lines.as_bytes());
    assert_eq!(ended.done(), "stored 4 entries\n");
    let all = stored(&node).await;
    assert_eq!(text(&all["a"]), r#"{"x": 1.0,  "y": [1e2]}"#);
    assert_eq!(text(&all["b"]), "[1,\n2]");
    assert_eq!(all["c"], Content::Raw(vec![0, 255].into()));
    assert_eq!(text(&all["d"]), "null");
    let ttl = |key| kvstore(&node, &["get", key, "-o", "json"], b"").json()["ttl"].as_u64();
    let ttls = (ttl("a"), ttl("b"), ttl("c"));
    assert!(matches!(ttls, (Some(3_500..=3_600), Some(1..=100), Some(3_500..=3_600))), "{ttls:?}");
    assert_eq!(kvstore(&node, &["batch"], b"").done(), "stored 0 entries\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bad_line_is_named_after_everything_before_it_is_stored() {
    let node = TestNode::start().await;
    let mut lines = String::new();
    for key in 0..2_500 {
        writeln!(lines, r#"{{"key":"k{key}","value":{key}}}"#).expect("a string");
    }
    lines.push_str("{\"key\":\"bad\",\"value\":{]}\n{\"key\":\"after\",\"value\":1}\n");
    let said = kvstore(&node, &["batch", "-"], lines.as_bytes()).failed(1);
    assert_eq!(
        said,
        "kvstore: standard input:2501: column 23: key must be a string; the import stopped here, after storing 2500 entries\n"
    );
    let all = stored(&node).await;
    assert_eq!(all.len(), 2_500);
    assert!(!all.contains_key("after"));

    let directory = tempfile::tempdir().expect("a temporary directory");
    let file = directory.path().join("lines.ndjson");
    std::fs::write(&file, b"{\"key\":\"one\",\"value\":1}\n{\"key\":\"\xff\"}\n")
        .expect("writable");
    let name = file.display().to_string();
    let said = kvstore(&node, &["batch", &name], b"").failed(1);
    let place = format!(
        "kvstore: {name}:2: column 9: the text is not valid UTF-8; name its encoding with --encoding"
    );
    assert!(said.starts_with(&place), "{said}");
    assert!(said.ends_with(", after storing 1 entry\n"), "{said}");
    let said = kvstore(&node, &["batch", "/no/such/file"], b"").failed(1);
    assert!(said.contains("cannot read /no/such/file"), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_entry_that_the_node_refuses_is_named_with_its_line() {
    let node = TestNode::with(&["kvstore.limits.value-size=100B"]).await;
    let long = "x".repeat(100);
    let lines =
        format!("{{\"key\":\"a\",\"value\":1}}\n{{\"key\":\"long\",\"value\":\"{long}\"}}\n");
    let said = kvstore(&node, &["batch"], lines.as_bytes()).failed(1);
    assert!(
        said.starts_with("kvstore: LIMIT_EXCEEDED: standard input:2: entry \"long\": "),
        "{said}"
    );
    assert!(said.contains("kvstore.limits.value-size"), "{said}");
    assert!(said.ends_with("0 entries stored\n"), "{said}");
    assert_eq!(stored(&node).await.len(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn twenty_five_thousand_lines_are_stored_also_where_batches_must_be_small() {
    let mut lines = String::new();
    for key in 0..25_000 {
        writeln!(lines, r#"{{"key":"key/{key:05}","value":{{"number":{key}}}}}"#)
            .expect("a string");
    }
    let roomy = TestNode::start().await;
    assert_eq!(kvstore(&roomy, &["batch"], lines.as_bytes()).done(), "stored 25000 entries\n");
    let all = stored(&roomy).await;
    assert_eq!(all.len(), 25_000);
    assert_eq!(text(&all["key/24999"]), r#"{"number":24999}"#);

    let first: String = lines.lines().take(3_000).collect::<Vec<_>>().join("\n");
    for setting in ["kvstore.limits.batch-entries=70", "kvstore.limits.batch-size=2KB"] {
        let narrow = TestNode::with(&[setting]).await;
        let ended = kvstore(&narrow, &["batch"], first.as_bytes());
        assert_eq!(ended.done(), "stored 3000 entries\n", "{setting}");
        assert_eq!(stored(&narrow).await.len(), 3_000, "{setting}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_are_read_however_they_are_laid_out() {
    let pretty = "[\n  {\n    \"key\": \"a\",\n    \"value\": {\"city\": \"Köln\"}\n  },\n  {\n    \"key\": \"b\",\n    \"value\": 2\n  }\n]\n";
    let windows = pretty.replace('\n', "\r\n");
    let utf16 = |bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
        std::iter::once(0xFEFF).chain(windows.encode_utf16()).flat_map(bytes).collect()
    };
    for input in [
        pretty.as_bytes().to_vec(),
        pretty.trim_start_matches('[').trim_end_matches("]\n").replace("},", "}").into_bytes(),
        format!("\u{feff}{windows}").into_bytes(),
        utf16(u16::to_le_bytes),
        utf16(u16::to_be_bytes),
    ] {
        let node = TestNode::with(&["kvstore.storage.engine=memory"]).await;
        assert_eq!(kvstore(&node, &["batch"], &input).done(), "stored 2 entries\n");
        let all = stored(&node).await;
        assert_eq!((text(&all["a"]), text(&all["b"])), ("{\"city\": \"Köln\"}", "2"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn array_on_one_line_is_streamed() {
    let node = TestNode::with(&["kvstore.limits.batch-entries=50"]).await;
    let items: Vec<_> =
        (0..20_000).map(|key| format!(r#"{{"key":"k{key}","value":"x"}}"#)).collect();
    let array = format!("[{}]", items.join(","));
    assert_eq!(kvstore(&node, &["batch"], array.as_bytes()).done(), "stored 20000 entries\n");
    assert_eq!(stored(&node).await.len(), 20_000);
    let cut = &array[..array.len() - 1];
    let said = kvstore(&node, &["batch"], cut.as_bytes()).failed(1);
    assert!(
        said.contains("in the middle of an array; the import stopped here, after storing 20000"),
        "{said}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn input_without_keys_suggests_an_option() {
    let node = TestNode::start().await;
    for (input, hint) in [
        ("id;name\n1;Ada\n", "--key COLUMN"),
        ("[{\"id\": 1}]", "--key FIELD"),
        ("{\"user/1\": {}}", "--from map"),
        ("car/1\t{\"seats\": 4}\n", "`kvstore scan`"),
    ] {
        let said = kvstore(&node, &["batch"], input.as_bytes()).failed(1);
        assert!(said.contains(hint), "{input}: {said}");
    }
    assert!(stored(&node).await.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn importing_a_non_final_page_warns() {
    let node = TestNode::start().await;
    let page = r#"{"items":[{"key":"a","version":"7","value":"1"}],"nextPageToken":"YQ"}"#;
    let ended = kvstore(&node, &["batch"], page.as_bytes());
    assert_eq!((ended.code, ended.out.as_slice()), (0, &b"stored 1 entry\n"[..]));
    assert!(ended.err.starts_with("kvstore: more keys follow the page"), "{}", ended.err);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn last_line_wins_for_a_duplicate_key() {
    let node = TestNode::start().await;
    let mut lines = String::new();
    // Keys repeat within one batch, and over batches that are in flight together.
    for line in 0..6_000 {
        writeln!(lines, r#"{{"key":"k{}","value":{line}}}"#, line % 1_500).expect("a string");
    }
    lines.push_str("{\"key\":\"k0\",\"raw\":\"AA==\"}\n{\"key\":\"k0\",\"value\":\"last\"}\n");
    let ended = kvstore(&node, &["batch"], lines.as_bytes());
    assert_eq!((ended.code, ended.out.as_slice()), (0, &b"stored 6002 entries\n"[..]));
    assert!(ended.err.contains(":1501: duplicate key \"k0\", first in line 1\n"), "{}", ended.err);
    assert!(ended.err.ends_with("4402 more problems not shown\n"), "{}", ended.err);
    let all = stored(&node).await;
    assert_eq!(all.len(), 1_500);
    assert_eq!(text(&all["k0"]), "\"last\"");
    for key in 1..1_500 {
        assert_eq!(text(&all[&format!("k{key}")]), (4_500 + key).to_string());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scan_output_round_trips_through_batch() {
    let (from, to) = (TestNode::start().await, TestNode::start().await);
    let mut client = from.client().await;
    let texts = [
        "1",
        " 1",
        "1\n",
        "\t{\r\n}",
        "\"\"",
        "null",
        "-0.0",
        "1e400",
        "{\"a\":1,\"a\":2}",
        "[ 1 , 2 ]",
        "\"\\u00e9\\ud83d\\ude00\\ud800\"",
        "\"é\u{2028}\u{9b}\u{7f}\"",
        "123456789012345678901234567890.10",
    ];
    for (number, text) in texts.iter().enumerate() {
        client.put(put(format!("text/{number}"), *text)).await.expect("stored");
    }
    for key in ["\u{0}\u{1}\n\"\\", "é\u{10ffff}", "{\"key\":1}", " "] {
        client.put(put(key, "1")).await.expect("stored");
    }
    client.put(put("long", format!("\"{}\"", "x".repeat(1_000_000)))).await.expect("stored");
    for (number, raw) in [&b""[..], b"\n", b"\x00\xff"].into_iter().enumerate() {
        let content = Some(put_request::Content::Raw(raw.to_vec().into()));
        let request = PutRequest { content, ttl: Some(500), ..put(format!("raw/{number}"), "") };
        client.put(request).await.expect("stored");
    }
    let dump = kvstore(&from, &["scan"], b"");
    assert_eq!((dump.code, dump.err.as_str()), (0, ""));
    kvstore(&to, &["batch"], &dump.out).done();
    let (before, after) = (stored(&from).await, stored(&to).await);
    assert_eq!(before.len(), texts.len() + 8);
    assert_eq!(before, after);
    let ttl = kvstore(&to, &["get", "raw/0", "-o", "json"], b"").json()["ttl"].as_u64();
    assert!(ttl.is_some_and(|ttl| (450..=500).contains(&ttl)), "{ttl:?}");
    let keys_only = kvstore(&from, &["scan", "--keys-only", "--limit", "1"], b"");
    let refused = kvstore(&to, &["batch"], &keys_only.out).failed(1);
    assert!(refused.contains("there is no value"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn duplicate_or_missing_keys_store_nothing_unless_allowed() {
    let node = TestNode::start().await;
    let input = b"{\"status\":\"open\",\"id\":1}\n{\"status\":\"open\",\"id\":2}\n{\"id\":3}\n";
    let batch =
        |more: &[&str]| kvstore(&node, &[&["batch", "--key", "status"], more].concat(), input);
    for more in [&[][..], &["--dry-run"], &["--skip-invalid"], &["--duplicates", "last"]] {
        let ended = batch(more);
        assert_eq!(ended.code, 1, "{more:?}");
        for message in
            [":2: duplicate key \"open\", first in line 1", ":3: missing key", "nothing was stored"]
        {
            assert!(ended.err.contains(message), "{}", ended.err);
        }
    }
    assert!(stored(&node).await.is_empty());
    let ended = batch(&["--skip-invalid", "--duplicates", "last"]);
    assert_eq!(ended.out, b"stored 2 entries; 1 invalid record skipped\n");
    assert_eq!(text(&stored(&node).await["open"]), r#"{"status":"open","id":2}"#);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sample_files_are_stored_except_in_a_dry_run() {
    let node = TestNode::start().await;
    for (name, option, key, value) in [
        ("users.csv", "--key=csv/{id}", "csv/9007199254740993", &b"\"balance\":-0.10}"[..]),
        ("users.json", "--key=json/{id}", "json/9007199254740992", b"\"balance\":1234.50}"),
        ("etcd.json", "--from=etcd", "/app/logo", b"\x00\xff"),
        ("consul.json", "--from=consul", "app/port", b"8080"),
        ("redis-dump.ndjson", "--from=redis-dump", "greeting", b"abcd\n"),
        ("wrangler.json", "--from=wrangler", "flags", b"{\"beta\":true}"),
        ("mongoexport.ndjson", "--from=mongoexport", "65a1f0c2e4b0a1b2c3d4e5f6", b":19.90}"),
    ] {
        let file = format!("{}/tests/fixtures/import/{name}", env!("CARGO_MANIFEST_DIR"));
        let dry = kvstore(&node, &["batch", &file, option, "--dry-run"], b"");
        assert!(String::from_utf8_lossy(&dry.out).contains(key), "{name}: {}", dry.err);
        assert!(!stored(&node).await.contains_key(key), "{name}");
        assert_eq!(kvstore(&node, &["batch", &file, option], b"").code, 0, "{name}");
        assert!(kvstore(&node, &["get", key], b"").out.ends_with(value), "{name}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn options_that_do_not_apply_are_rejected() {
    let node = TestNode::start().await;
    let endpoint = format!("--endpoint={}", node.grpc_url());
    for options in [
        ["--key=id", "--numbers=comma"],
        ["--key=id", "--lease-ttl=5"],
        ["--from=consul", "--value=id"],
        ["--from=consul", "--records=id"],
        ["--from=csv", "--dry-run"],
        ["--dry-run", endpoint.as_str()],
    ] {
        kvstore(&node, &["batch", options[0], options[1]], b"{\"id\":1}").failed(2);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn different_ttls_and_raw_values_share_requests() {
    let node =
        TestNode::with(&["kvstore.limits.batch-entries=300", "kvstore.limits.value-size=100B"])
            .await;
    let mut lines = String::new();
    for key in 1..=1_000 {
        let field = ["raw", "value"][key % 2];
        writeln!(lines, r#"{{"key":"k{key}","{field}":"AP8=","ttl":{key}000}}"#).expect("a string");
    }
    assert_eq!(kvstore(&node, &["batch"], lines.as_bytes()).done(), "stored 1000 entries\n");
    let metrics = reqwest::get(node.url("/actuator/prometheus")).await.expect("a response");
    let metrics = metrics.text().await.expect("text");
    let counters = metrics.lines().filter(|line| line.starts_with("kvstore_operations_total{"));
    let calls: u64 = counters.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum();
    assert!((4..20).contains(&calls), "{calls} calls");
    for key in [1, 2, 1_000] {
        let item = kvstore(&node, &["get", &format!("k{key}"), "-o", "json"], b"").json();
        assert_eq!(item["ttl"].as_u64().map(|ttl| ttl.div_ceil(1_000)), Some(key));
    }
    let lines =
        format!("{{\"key\":\"a\",\"raw\":\"\"}}\n{{\"key\":\"b\",\"value\":{}}}", "1".repeat(101));
    let error = kvstore(&node, &["batch"], lines.as_bytes()).failed(1);
    assert!(error.contains("standard input:2: entry \"b\": the value"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcd_keys_only_export_erases_nothing() {
    let node = TestNode::start().await;
    kvstore(&node, &["put", "a", "1"], b"").done();
    let export = br#"{"header":{},"kvs":[{"key":"YQ==","version":1}],"count":1}"#;

    let error = kvstore(&node, &["batch", "--from=etcd", "--skip-invalid"], export).failed(1);
    assert!(error.contains("--keys-only"), "{error}");
    assert_eq!(text(&stored(&node).await["a"]), "1");

    kvstore(&node, &["batch", "--from=etcd", "--allow-empty-values"], export).done();
    assert_eq!(stored(&node).await["a"], Content::Raw(Vec::new().into()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_entries_are_named_and_can_be_skipped() {
    let node = TestNode::start().await;
    let value = "eHh4".repeat(400_000);
    let export = format!(
        r#"{{"kvs":[{{"key":"Ymln","value":"{value}"}},{{"key":"eg==","value":"MQ=="}}]}}"#
    );
    let error = kvstore(&node, &["batch", "--from=etcd"], export.as_bytes()).failed(1);
    assert!(error.contains("entry \"big\": the value"), "{error}");

    let ended = kvstore(&node, &["batch", "--from=etcd", "--skip-invalid"], export.as_bytes());
    assert_eq!(ended.out, b"stored 1 entry; 1 invalid record skipped\n", "{}", ended.err);
    assert!(ended.err.contains("entry \"big\": the value"), "{}", ended.err);

    // These keys share one request, and an error shows the same start for all of them.
    let keys = [100, 5_000, 101, 5_001].map(|length| "k".repeat(length));
    let table = format!("id\n{}", keys.join("\n"));
    let ended = kvstore(&node, &["batch", "--key=id", "--skip-invalid"], table.as_bytes());
    assert_eq!(ended.out, b"stored 2 entries; 2 invalid records skipped\n", "{}", ended.err);
    assert_eq!(stored(&node).await.keys().map(String::len).collect::<Vec<_>>(), [100, 101, 1]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn projections_are_imported_only_on_request() {
    let node = TestNode::start().await;
    for key in ["u/1", "u/2"] {
        kvstore(&node, &["put", key, r#"{"name":"Ada","age":36}"#], b"").done();
    }

    // `batch` cannot recognize empty projections, so `scan` warns of those.
    let misspelled = kvstore(&node, &["scan", "--fields", "title"], b"");
    assert_eq!(misspelled.code, 0);
    assert!(misspelled.err.contains("no document has"), "{}", misspelled.err);

    let export = kvstore(&node, &["scan", "--fields", "name"], b"").done();
    for command in [&["batch", "--dry-run"][..], &["batch"], &["batch", "--duplicates", "fail"]] {
        let ended = kvstore(&node, command, export.as_bytes());
        assert_eq!((ended.code, ended.err.lines().count()), (1, 1), "{}", ended.err);
        assert!(ended.err.contains(r#""u/1" looks like the output of --fields"#), "{}", ended.err);
    }
    assert_eq!(text(&stored(&node).await["u/1"]), r#"{"name":"Ada","age":36}"#);

    kvstore(&node, &["batch", "--allow-projections"], export.as_bytes()).done();
    assert_eq!(text(&stored(&node).await["u/2"]), r#"{"/name":"Ada"}"#);
}
