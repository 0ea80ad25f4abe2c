//! Tests patches, leases, queries and embedded documents over REST and gRPC-Web.

use kvstore_net::proto::v1::{
    GetRequest, GetResponse, GetRingRequest, GetRingResponse, GrantLeaseRequest,
    GrantLeaseResponse, PatchRequest, PatchResponse, PutRequest, PutResponse, patch_request,
};
use prost::Message;
use reqwest::{Client, Response};
use serde_json::{Value, json};

use crate::support::node::{TestNode, WAIT_TIMEOUT, get, put, text};

const MERGE: (&str, &str) = ("content-type", "application/merge-patch+json");
const JSON_PATCH: (&str, &str) = ("content-type", "Application/JSON-Patch+json; charset=utf-8");
const EVENTS: (&str, &str) = ("accept", "text/event-stream");

/// Sends a request of the form `METHOD PATH BODY`, where the path is below `/api/v1/`.
async fn send(node: &TestNode, request: &str, headers: &[(&str, &str)]) -> Response {
    let mut parts = request.splitn(3, ' ');
    let mut next = || parts.next().unwrap_or_default().to_owned();
    let (method, url) =
        (next().parse().expect("a method"), node.url(&format!("/api/v1/{}", next())));
    let request = Client::new().request(method, url).body(next()).timeout(WAIT_TIMEOUT);
    let request =
        headers.iter().fold(request, |request, &(name, value)| request.header(name, value));
    request.send().await.expect("a response")
}

/// Returns the response body of a request that must succeed.
async fn body(node: &TestNode, request: &str) -> String {
    let response = send(node, request, &[]).await;
    let (status, body) = (response.status(), response.text().await.expect("a body"));
    assert_eq!(status, 200, "{request}: {body}");
    body
}

async fn message(node: &TestNode, request: &str) -> Value {
    serde_json::from_str(&body(node, request).await).expect("JSON")
}

/// Reads an event stream up to the end of an event, once the stream contains `wanted`.
async fn events_until(mut response: Response, wanted: &str) -> String {
    let mut text = String::new();
    while !(text.contains(wanted) && text.ends_with("\n\n")) {
        let chunk = response.chunk().await.expect("no error").expect(&text);
        text.push_str(str::from_utf8(&chunk).expect("text"));
    }
    text
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn patch_honours_media_types_conditions_and_request_ids() {
    let node = TestNode::start().await;
    let unsupported = send(&node, "PATCH json/a {}", &[("content-type", "application/json")]).await;
    assert_eq!(unsupported.status(), 415);
    assert_eq!(
        unsupported.headers()["accept-patch"],
        "application/merge-patch+json, application/json-patch+json"
    );
    assert_eq!(send(&node, "PATCH json/a {}", &[MERGE]).await.status(), 404);
    let create = r#"PATCH json/a?create=true {"a b":[1.50]}"#;
    let created = send(&node, create, &[MERGE, ("if-none-match", "*")]).await;
    let first = ("if-match", created.headers()["etag"].to_str().expect("text"));
    for (query, condition, status) in [
        ("?requestId=r", first, 200),
        ("?requestId=r", first, 200),
        ("", first, 412),
        ("", ("if-none-match", "*"), 412),
        ("", ("if-match", "*"), 200),
    ] {
        let append = format!(r#"PATCH json/a{query} [{{"op":"add","path":"/a b/-","value":2}}]"#);
        let response = send(&node, &append, &[JSON_PATCH, condition]).await;
        assert_eq!(response.status(), status, "{query} {condition:?}");
    }
    assert_eq!(body(&node, "GET json/a?pointer=/a+b").await, "[1.50,2,2]");
    assert_eq!(message(&node, "GET kv/a?pointer=/a+b/0").await["value"], "1.50");
    assert_eq!(send(&node, "GET json/a?pointer=/c", &[]).await.status(), 404);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lease_is_granted_renewed_and_revoked() {
    let node = TestNode::start().await;
    let granted = message(&node, r#"POST leases {"ttl":600}"#).await;
    let id = granted["id"].as_str().expect("an id");
    body(&node, &format!("PUT json/a?lease={id} 1")).await;
    body(&node, "PUT json/a?keepTtl=true 2").await;
    body(&node, &format!(r#"PUT kv/b {{"value":"1","lease":"{id}"}}"#)).await;
    assert_eq!(message(&node, "GET kv/b").await["lease"], id);
    assert!(!send(&node, "GET kv/b", &[]).await.headers().contains_key("etag"));
    body(&node, r#"POST touch {"key":"b"}"#).await;
    assert_eq!(message(&node, &format!("GET leases/{id}?keys=true")).await["keys"], json!(["a"]));
    assert_eq!(message(&node, "GET leases").await["leases"][0]["id"], id);
    let renew = format!(r#"POST renew-leases {{"ids":["{id}","7"]}}"#);
    assert_eq!(body(&node, &renew).await, r#"{"ended":["7"]}"#);
    let revoke = format!("DELETE leases/{id}");
    assert_eq!(send(&node, &revoke, &[("if-match", "*")]).await.status(), 400);
    assert_eq!(body(&node, &revoke).await, r#"{"revoked":true}"#);
    assert_eq!(message(&node, "GET count").await["count"], "1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn embedded_documents_keep_their_bytes() {
    let node = TestNode::start().await;
    let deepest = format!("{}{}", "[".repeat(128), "]".repeat(128));
    // A document's commas must not count as the elements of a request.
    let longest = format!("[{}0]", "0,".repeat(450_000));
    let unusual = "{\"value\": 1e999,\r\n\"a\": \"\\ud800\\n\", \"a\": 123456789012345678901234.0}";
    for document in ["null", "\"1\"", unusual, &deepest, &longest] {
        let start = message(&node, "GET poll").await;
        let token = start["token"].as_str().expect("a token");
        for write in [
            r#"PUT kv/a?values=json {"value": @, "raw": null}"#,
            r#"POST kv/batch?values=json&ttl=600 {"a": @}"#,
            r#"POST txn?values=json {"operations":[{"put":{"key":"a","value":@}}]}"#,
        ] {
            body(&node, "DELETE kv/a").await;
            body(&node, &write.replace('@', document)).await;
            assert!(body(&node, "GET json/a").await == document, "{write}");
        }
        let member = format!("\"value\":{document}}}");
        for read in [
            "GET kv/a?values=json",
            "GET kv/range?values=json",
            "POST scan?values=json {}",
            r#"POST kv/batch-get?values=json {"keys":["a"]}"#,
            r#"POST txn?values=json {"operations":[{"get":{"key":"a"}}]}"#,
        ] {
            assert!(body(&node, read).await.contains(&member), "{read}");
        }
        let line = member.replace(['\r', '\n'], " ");
        for accept in [EVENTS, ("accept", "application/x-ndjson")] {
            let scan = send(&node, "GET kv/scan?values=json", &[accept]).await;
            assert!(scan.text().await.expect("a body").contains(&format!("{line}\n")));
        }
        let watch = send(&node, &format!("GET watch?values=json&token={token}"), &[EVENTS]).await;
        events_until(watch, &line).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queries_take_embedded_operands() {
    let node = TestNode::start().await;
    assert_eq!(body(&node, "GET kv/range").await, r#"{"items":[],"nextPageToken":""}"#);
    body(&node, r#"POST kv/batch?values=json {"u/a":{"n":1},"u/b":{"n":null}}"#).await;
    assert_eq!(message(&node, "GET kv/range?delimiter=/").await["prefixes"], json!(["u/"]));
    let count = r#"POST count?values=json {"filter":[{"pointer":"/n","equal":null}]}"#;
    assert_eq!(message(&node, count).await["count"], "1");
    let query = r#""filter":[{"pointer":"/n","greaterOrEqual":1}],"fields":["/n"]"#;
    let page = message(&node, &format!("POST range?values=json {{{query}}}")).await;
    assert_eq!(page["items"].as_array().map(Vec::len), Some(1));
    assert_eq!(page["items"][0]["value"], json!({"/n": 1}));

    let watch = format!(r#"POST watch?values=json {{{query},"state":true}}"#);
    let state = events_until(send(&node, &watch, &[EVENTS]).await, "id: ").await;
    assert!(state.contains(r#""reset":true"#) && !state.contains("u/b"), "{state}");
    let token = state.lines().find_map(|line| line.strip_prefix("id: ")).expect("a token");
    body(&node, r#"POST patch?values=json {"key":"u/b","merge":{"n":2}}"#).await;
    let resumed = send(&node, &watch, &[EVENTS, ("last-event-id", token)]).await;
    let changes = events_until(resumed, r#""value":{"/n":2}"#).await;
    assert!(!changes.contains(r#""reset":true"#), "{changes}");
    let poll = format!(r#"POST poll?values=json {{{query},"token":"{token}"}}"#);
    assert_eq!(message(&node, &poll).await["events"][0]["item"]["value"], json!({"/n": 2}));
}

async fn grpc_web<R: Message + Default>(node: &TestNode, method: &str, request: impl Message) -> R {
    grpc_web_at(node, &format!("KvService/{method}"), request).await
}

/// Calls `method`, which has the form `SERVICE/METHOD`, over gRPC-Web.
pub(super) async fn grpc_web_at<R: Message + Default>(
    node: &TestNode,
    method: &str,
    request: impl Message,
) -> R {
    let length = u32::try_from(request.encoded_len()).expect("short").to_be_bytes();
    let frame = [&[0], &length[..], &request.encode_to_vec()].concat();
    let call = Client::new().post(node.url(&format!("/kvstore.v1.{method}"))).body(frame);
    let response = call.header("content-type", "application/grpc-web+proto").send().await;
    let body = response.expect("a response").bytes().await.expect("a body");
    let (&[_, length @ ..], rest) = body.split_first_chunk::<5>().expect(method);
    R::decode(&rest[..u32::from_be_bytes(length) as usize]).expect("a message")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn grpc_web_carries_leases_patches_and_the_cluster_version() {
    let node = TestNode::start().await;
    let ring: GetRingResponse = grpc_web(&node, "GetRing", GetRingRequest {}).await;
    assert!(ring.cluster_version >= 3, "{ring:?}");
    let grant = GrantLeaseRequest { ttl: 600, request_id: None };
    let GrantLeaseResponse { id } = grpc_web(&node, "GrantLease", grant).await;
    let _: PutResponse =
        grpc_web(&node, "Put", PutRequest { lease: Some(id), ..put("a", "{}") }).await;
    let patch = Some(patch_request::Patch::Merge(r#"{"n":1}"#.to_owned()));
    let patch = PatchRequest { key: "a".to_owned(), patch, ..PatchRequest::default() };
    let PatchResponse { version } = grpc_web(&node, "Patch", patch).await;
    let part = GetRequest { pointer: Some("/n".to_owned()), ..get("a") };
    let found: GetResponse = grpc_web(&node, "Get", part).await;
    assert_eq!((found.version, found.lease), (version, Some(id)));
    assert_eq!(text(found.content), "1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn text_reads_back_byte_for_byte_and_listings_show_it_on_request() {
    let node = TestNode::start().await;
    let yaml = "\u{feff}city: \"Köln\"\r\nports:\n\t- 80\n";
    for (key, text) in [("a", yaml), ("b", " 8080\n"), ("c", "")] {
        body(&node, &format!("PUT text/app/{key} {text}")).await;
        let response = send(&node, &format!("GET text/app/{key}"), &[]).await;
        assert_eq!(response.headers()["content-type"], "text/plain; charset=utf-8");
        assert_eq!(response.headers()["x-content-type-options"], "nosniff");
        assert_eq!(response.bytes().await.expect("a body"), text.as_bytes());
    }
    body(&node, r#"PUT kv/app/d {"raw":"AP8="}"#).await;

    let released = message(&node, "GET kv/range?prefix=app/").await;
    assert!(released["items"][0]["raw"].is_string() && !released.to_string().contains("rawText"));
    let items = message(&node, "GET kv/scan?prefix=app/&rawText=true&values=json").await;
    assert_eq!((&items[0]["rawText"], &items[0]["raw"]), (&json!(yaml), &Value::Null));
    assert_eq!(
        (&items[1]["value"], &items[2]["rawText"], &items[3]["raw"]),
        (&json!(8080), &json!(""), &json!("AP8="))
    );

    for (request, headers, status) in [
        ("GET text/app/d", &[][..], 400),
        ("GET text/app/none", &[], 404),
        ("PATCH text/app/a {}", &[MERGE], 405),
        ("PUT text/app/a x", &[("if-none-match", "*")], 412),
        ("PUT text/app/none?ifExists=true x", &[], 404),
        ("PUT text/app/a \0\0\u{1}\0", &[], 400),
        ("GET kv/app/a?rawText=yes", &[], 400),
        ("GET ring?rawText=true", &[], 400),
        ("DELETE text/app/a", &[], 200),
    ] {
        assert_eq!(send(&node, request, headers).await.status(), status, "{request}");
    }

    let utf_16: Vec<u8> = "\u{feff}a: ü".encode_utf16().flat_map(u16::to_le_bytes).collect();
    Client::new()
        .put(node.url("/api/v1/text/app/a"))
        .body(utf_16)
        .send()
        .await
        .expect("a response");
    assert_eq!(body(&node, "GET text/app/a").await, "a: ü");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn grpc_web_write_from_another_origin_names_the_setting() {
    let node = TestNode::start().await;
    let request = Client::new().post(node.url("/kvstore.v1.KvService/Put"));
    let request = request.header("content-type", "application/grpc-web+proto");
    let response =
        request.header("origin", "https://app.example").send().await.expect("a response");

    assert_eq!(response.status(), 403);
    let message = response.headers()["grpc-message"].to_str().expect("ASCII");
    assert!(message.contains("kvstore.cors.origins"), "{message}");
}
