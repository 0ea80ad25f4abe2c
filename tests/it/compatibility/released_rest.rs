//! Replays the REST requests that `tests/fixtures/record-rest` sent to release 0.3.0, and compares
//! the responses.

use std::collections::BTreeMap;

use flate2::read::GzDecoder;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::support::node::TestNode;

const RECORDING: &[u8] = include_bytes!("../../fixtures/882a3aa1-rest.ndjson.gz");

/// Members whose values differ between runs. Only their types are compared.
const VARYING: [&str; 12] = [
    "address",
    "atMs",
    "clusterVersion",
    "diskBytes",
    "id",
    "memoryBytes",
    "reads",
    "requestId",
    "token",
    "ttl",
    "uptimeSeconds",
    "writes",
];

/// The entries that later releases have added to the map of operation counts in `kv/stats`.
const NEW_OPERATIONS: [&str; 31] = [
    "query",
    "create_index",
    "list_indexes",
    "drop_index",
    "enable_history",
    "disable_history",
    "list_history_policies",
    "list_versions",
    "get_version",
    "read_at",
    "count_versions",
    "plan_rollback",
    "rollback",
    "purge_history",
    "aggregate",
    "get_usage",
    "get_activity",
    "set_quota",
    "delete_quota",
    "list_quotas",
    "list_tenants",
    "claim_jobs",
    "renew_claims",
    "fail_job",
    "retry_dead_jobs",
    "list_queues",
    "create_feed",
    "delete_feed",
    "list_feeds",
    "read_feed",
    "acknowledge_feed",
];

/// Deliberate differences: the end of a request with its headers, and today's status and a part of
/// today's body. In addition, every error in a request body now has a line and a column, which refer
/// to the body as it was sent.
const DIFFERENCES: &[(&str, u16, &str)] = &[
    // Users and roles support preconditions.
    (r#"roles/r {"read":["a"]} if-match"#, 412, "VERSION_MISMATCH"),
    (r#"roles/r {"read":["a"]} if-none-match"#, 412, "VERSION_MISMATCH"),
    (r#"users/u {"roles":{"names":["r"]}} if-match"#, 412, "VERSION_MISMATCH"),
    (r#"users/u {"roles":{"names":["r"]}} if-none-match"#, 412, "VERSION_MISMATCH"),
    ("DELETE access/users/u if-match", 412, "VERSION_MISMATCH"),
    ("DELETE access/roles/r if-match", 412, "VERSION_MISMATCH"),
    // `fields` accepts a list.
    ("fields=/n,/p", 200, r#"{\"/n\":2,\"/p\":1}"#),
    // A wrong method or path is reported as such.
    ("PATCH kv/a", 405, "METHOD_NOT_ALLOWED"),
    ("DELETE access/roles/", 404, "UNKNOWN_PATH"),
    // A key is not written at the URL of an endpoint. See `send` for the put, which has no `Link` there.
    (r#"PUT kv/range {"value":"1"}"#, 200, "version"),
    ("TRACE kv/batch", 405, "use GET, HEAD, POST"),
    ("TRACE kv/batch-get", 405, "use GET, HEAD, POST"),
    ("TRACE kv/range", 405, "use GET, HEAD\""),
    ("TRACE kv/scan", 405, "use GET, HEAD\""),
    ("TRACE kv/stats", 405, "use GET, HEAD\""),
    // Integers are accepted in every notation, and errors quote them as they were sent.
    (r#"{"if_version":6e3}"#, 409, "version 6000 was required"),
    (r#""keepTtl":6e3}"#, 400, "keepTtl is 6e3"),
    (r#""keys":6e3}"#, 400, "keys is 6e3"),
    (r#""consistency":6e3}"#, 400, "consistency is 6e3"),
    (r#""operations":[6e3]}"#, 400, "operations[0] is 6e3"),
    // Messages name the cause.
    (r#"{"value":"1",}"#, 400, "JSON does not allow a trailing comma"),
    (r#"{"value":"\ud800"}"#, 400, "not valid Unicode"),
    ("&keys=129", 400, "128 parameters"),
    // The fields of a watch include `queued`.
    ("GET watch?other=1", 400, "prefixes, queued, startKey"),
    (r#"GET watch {"other":1}"#, 400, "prefixes, queued, startKey"),
    (r#"POST watch?other=1 {"keys":["a"]}"#, 400, "prefixes, queued, startKey"),
    (r#"POST watch {"other":1}"#, 400, "prefixes, queued, startKey"),
    // The paths that accept a list include `query`.
    (r#"GET kv/range {"fields":["/n"]}"#, 400, "query, aggregate, watch or poll"),
];

#[derive(Deserialize)]
struct Exchange {
    request: String,
    headers: BTreeMap<String, String>,
    response: Response,
}

#[derive(Deserialize)]
struct Response {
    status: u16,
    headers: BTreeMap<String, Option<String>>,
    body: String,
}

impl Response {
    fn comparable(&self) -> Value {
        let mut body = serde_json::from_str(&self.body).unwrap_or_else(|_| json!(self.body));
        mask(&mut body);
        json!([self.status, self.headers, body])
    }
}

fn mask(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(mask),
        Value::Object(members) => {
            members.remove("line");
            members.remove("column");
            if let Some(Value::Object(counts)) = members.get_mut("operations") {
                counts.retain(|name, _| !NEW_OPERATIONS.contains(&name.as_str()));
            }

            // The lists of a write's allowed fields and of a transaction's operations have grown.
            if let Some(Value::String(message)) = members.get_mut("message") {
                for field in ["comment", "ifExists", "enqueue", "finish"] {
                    *message = message.replace(&format!(", {field}"), "");
                    *message = message.replace(&format!("are {field}, "), "are ");
                }
            }

            for (name, member) in members {
                if VARYING.contains(&name.as_str()) {
                    *member = json!([member.is_string(), member.is_number()]);
                }
                mask(member);
            }
        }
        _ => {}
    }
}

async fn send(
    http: &reqwest::Client,
    node: &TestNode,
    exchange: &Exchange,
    lease: &str,
) -> Response {
    // The put must succeed, because later responses contain its key and count its version.
    let line = exchange.request.replace("$LEASE", lease).replace("PUT kv/range", "PUT keys/range");
    let mut parts = line.splitn(3, ' ');
    let [method, path, body] = std::array::from_fn(|_| parts.next().unwrap_or_default());
    let url = node.url(&format!("/api/v1/{path}"));
    let mut request = http.request(method.parse().expect("a method"), url).body(body.to_owned());
    for (name, value) in &exchange.headers {
        request = request.header(name, value);
    }

    let response = request.send().await.expect(&line);
    let status = response.status().as_u16();
    let mut headers = exchange.response.headers.clone();
    for (name, value) in &mut headers {
        *value = response.headers().get(name).map(|it| it.to_str().expect("text").to_owned());
    }

    let is_endless = path.starts_with("watch") && status == 200;
    let body = if is_endless { String::new() } else { response.text().await.expect(&line) };
    Response { status, headers, body }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responses_match_release_0_3_0() {
    let node = TestNode::with(&["kvstore.hash-ring.shards=1"]).await;
    let http = reqwest::Client::new();
    let recording = std::io::read_to_string(GzDecoder::new(RECORDING)).expect("gzip");

    let mut lease = String::new();
    let mut differences = DIFFERENCES.to_vec();
    let mut failures = Vec::new();
    for line in recording.lines() {
        let exchange: Exchange = serde_json::from_str(line).expect("an exchange");
        let response = send(&http, &node, &exchange, &lease).await;
        if exchange.request.starts_with("POST leases") && response.status == 200 {
            let granted: Value = serde_json::from_str(&response.body).expect("JSON");
            granted["id"].as_str().expect("an id").clone_into(&mut lease);
        }

        let expected = exchange.response.comparable();
        let actual = response.comparable();
        if actual == expected {
            continue;
        }

        let request =
            exchange.headers.keys().fold(exchange.request, |line, name| line + " " + name);
        let listed = differences.iter().position(|&(end, status, text)| {
            request.ends_with(end) && response.status == status && response.body.contains(text)
        });
        if let Some(index) = listed {
            differences.remove(index);
        } else {
            failures.push(format!("{request}\n  0.3.0: {expected}\n  now:   {actual}"));
        }
    }

    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert!(differences.is_empty(), "these differences did not occur: {differences:?}");
}
