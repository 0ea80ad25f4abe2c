//! Tests that random documents round-trip through every output format of a node and back through
//! `kvstore batch`.
//!
//! `KVSTORE_TEST_SEED` reproduces the documents of a failed run.

use std::collections::BTreeMap;

use kvstore_net::proto::v1::scan_response::Content;
use kvstore_net::proto::v1::{PutRequest, ScanRequest, put_request};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use crate::support::cli::{kvstore, program, run};
use crate::support::node::{TestNode, put};

/// Keys that resemble field names, paths or syntax.
const KEYS: [&str; 14] = [
    "key",
    "value",
    "items",
    "version",
    "a b",
    " ",
    "\"",
    "\\u0041",
    "{\"key\":1}",
    "\u{1}\n\t",
    "é\u{10ffff}",
    "range",
    "a/../b?c=d&e",
    "%2F",
];

/// Documents that a parser might misinterpret or reject.
const DOCUMENTS: [&str; 26] = [
    "1",
    " 1",
    "1\n",
    "\"5\"",
    "\"null\"",
    "null",
    "\"{\\\"a\\\":1}\"",
    "\"\\\"x\\\"\"",
    "\t{\r\n}",
    "\"\"",
    "-0.0",
    "1e400",
    "{\"a\":1,\"a\":2}",
    "[ 1 , 2 ]",
    "\"\\u00e9\\ud83d\\ude00\"",
    "\"\\ud800\"",
    "[\"\\udc00\"]\n",
    "\"é\u{2028}\u{9b}\u{7f}\"",
    "123456789012345678901234567890.10",
    "{\"key\":\"k\",\"value\":1}",
    "{\"items\":[]}",
    "[\"a\\\\\",\n\"b\\\" c\"]",
    "true",
    "{\"text\":\" 1\"}",
    "[[[]]]\r\n",
    "\"\u{feff}\"",
];

/// Generates a random document with random whitespace.
fn document(random: &mut SmallRng, depth: u32) -> String {
    let space =
        |random: &mut SmallRng| *["", "", " ", "\n  ", "\r\n", "\t"].choose(random).expect("some");
    let inner = match random.random_range(0..if depth == 0 { 2 } else { 4 }) {
        0 => (*DOCUMENTS.choose(random).expect("some")).to_owned(),
        1 => random.random::<f64>().to_string(),
        2 => {
            let items: Vec<_> =
                (0..random.random_range(0..4)).map(|_| document(random, depth - 1)).collect();
            format!("[{}{}]", items.join(","), space(random))
        }
        _ => {
            let members = (0..random.random_range(0..4))
                .map(|_| {
                    let name = Value::from(*KEYS.choose(random).expect("some"));
                    format!("{name}{}:{}", space(random), document(random, depth - 1))
                })
                .collect::<Vec<_>>();
            format!("{{{}{}}}", space(random), members.join(","))
        }
    };
    format!("{}{inner}{}", space(random), space(random))
}

/// Returns all keys of a node, each with its value and whether it has a TTL.
async fn stored(node: &TestNode) -> BTreeMap<String, (Content, bool)> {
    let request = ScanRequest::default();
    let mut stream = node.client().await.scan(request).await.expect("open").into_inner();
    let mut all = BTreeMap::new();
    while let Some(item) = stream.message().await.expect("an item") {
        all.insert(item.key, (item.content.expect("a value"), item.ttl.is_some()));
    }
    all
}

/// Generates puts with random documents, raw values and TTLs.
fn puts(random: &mut SmallRng) -> Vec<PutRequest> {
    let keys =
        KEYS.iter().map(ToString::to_string).chain((0..150).map(|number| format!("k/{number}")));
    let deep = format!("{}{}", "[".repeat(128), "]".repeat(128));
    let mut puts: Vec<_> = keys
        .map(|key| {
            let mut request = put(key, document(random, 3));
            request.ttl = random.random_bool(0.2).then_some(5_000);
            if random.random_bool(0.2) {
                let bytes: Vec<u8> =
                    (0..random.random_range(0..9)).map(|_| random.random()).collect();
                request.content = Some(put_request::Content::Raw(bytes.into()));
            }
            request
        })
        .collect();
    puts.push(put("deep", deep));
    puts.extend(
        DOCUMENTS.iter().enumerate().map(|(number, text)| put(format!("d/{number}"), *text)),
    );
    puts
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn batch_imports_the_output_of_every_interface() {
    let seed = std::env::var("KVSTORE_TEST_SEED").ok().and_then(|seed| seed.parse().ok());
    let seed: u64 = seed.unwrap_or_else(rand::random);
    println!("KVSTORE_TEST_SEED={seed}");
    let mut random = SmallRng::seed_from_u64(seed);
    let mut from = TestNode::start().await;
    let mut client = from.client().await;
    for request in puts(&mut random) {
        client.put(request).await.expect("stored");
    }
    drop(client);
    let expected = stored(&from).await;

    let http = reqwest::Client::new();
    let mut outputs = Vec::new();
    for accept in ["application/x-ndjson", "application/json", "text/event-stream"] {
        let answer = http.get(from.url("/api/v1/kv/scan")).header("accept", accept).send().await;
        let body = answer.expect("an answer").bytes().await.expect("a whole one");
        outputs.push((accept, body.to_vec()));
    }
    let page = http.get(from.url("/api/v1/kv/range?limit=1000")).send().await.expect("an answer");
    outputs.push(("range", page.bytes().await.expect("a whole one").to_vec()));
    let keys = json!({ "keys": expected.keys().collect::<Vec<_>>() });
    let found = http.post(from.url("/api/v1/kv/batch-get")).body(keys.to_string()).send().await;
    outputs.push(("batch-get", found.expect("an answer").bytes().await.expect("one").to_vec()));
    for args in [&["scan"][..], &["range", "-o", "json"]] {
        let listing = kvstore(&from, args, b"");
        assert_eq!((listing.code, listing.err.as_str()), (0, ""), "{args:?}");
        outputs.push((args[0], listing.out));
    }
    let each =
        expected.keys().map(|key| kvstore(&from, &["get", "-o", "json", "--", key], b"").out);
    outputs.push(("get", each.collect::<Vec<_>>().concat()));
    let data = from.data();
    from.stop().await;
    outputs.push(("dump", run(program().args(["engine", "dump"]).arg(data), b"").out));

    for (door, output) in outputs {
        let to = TestNode::with(&["kvstore.storage.engine=memory"]).await;
        let said = kvstore(&to, &["batch"], &output).done();
        assert_eq!(said, format!("stored {} entries\n", expected.len()), "{door}");
        for (key, content) in stored(&to).await {
            assert_eq!(content, expected[&key], "{door}: {key:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batch_takes_the_body_of_the_rest_batch() {
    let node = TestNode::start().await;
    let body = r#"{"car/1": "{\"seats\": 4}", "car/2": "\"5\"", "car/3": "5"}"#;
    let http = reqwest::Client::new();
    let posted =
        http.post(node.url("/api/v1/kv/batch")).body(body).send().await.expect("an answer");
    assert!(posted.status().is_success());
    let by_rest = stored(&node).await;
    let other = TestNode::start().await;
    assert_eq!(kvstore(&other, &["batch"], body.as_bytes()).done(), "stored 3 entries\n");
    assert_eq!(stored(&other).await, by_rest);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn listing_has_each_document_as_value() {
    let node = TestNode::start().await;
    let cli = |args: &[&str], input: &[u8]| kvstore(&node, args, input);
    cli(&["put", "car/1", "-"], b"{\n  \"colour\": \"red\"\n}\n").done();
    cli(&["put", "car/2", "{\"colour\": \"blue\"}"], b"").done();
    cli(&["put", "odd/1", "\"\\ud800\""], b"").done();
    let lines = cli(&["scan"], b"").done();
    let parsed: Vec<Value> =
        lines.lines().map(|line| serde_json::from_str(line).expect("readable")).collect();
    assert_eq!(
        (&parsed[0]["value"]["colour"], &parsed[1]["value"]["colour"]),
        (&"red".into(), &"blue".into())
    );
    assert_eq!((&parsed[2].get("value"), &parsed[2]["text"]), (&None, &"\"\\ud800\"".into()));

    // If `value` is edited before the import, it takes precedence over the exported original text.
    let changed =
        lines.replace("\"value\":{\"colour\":\"red\"}", "\"value\":{\"colour\":\"green\"}");
    assert_ne!(changed, lines);
    cli(&["batch"], changed.as_bytes()).done();
    assert_eq!(cli(&["get", "car/1"], b"").done(), "{\"colour\":\"green\"}");
}
