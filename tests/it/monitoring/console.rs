//! Tests how the web console's files are served. `console/test` tests its behaviour.

use reqwest::{Client, StatusCode, header};

use crate::support::node::{TestNode, put, reason};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn console_is_served_with_all_that_it_loads() {
    let node = TestNode::start().await;
    let page = reqwest::get(node.url("/")).await.expect("an answer");
    assert_eq!(page.headers()[header::CONTENT_TYPE], "text/html; charset=utf-8");
    let policy = page.headers()[header::CONTENT_SECURITY_POLICY].to_str().expect("text").to_owned();
    assert!(policy.starts_with("default-src 'self';"), "{policy}");
    let page = page.text().await.expect("text");
    let mut loaded = 0;
    let is_loaded = |text: &&str| matches!(text.rsplit_once('.'), Some((_, "js" | "css")));
    for attribute in page.split('"').filter(is_loaded) {
        let path = format!("/{}", attribute.trim_start_matches(['.', '/']));
        let file = reqwest::get(node.url(&path)).await.expect("an answer");
        assert_eq!(file.status(), 200, "{path}");
        loaded += 1;
    }
    assert!(loaded >= 2, "{page}");
    let editor = reqwest::get(node.url("/editor.js")).await.expect("an answer");
    assert_eq!(editor.headers()[header::CONTENT_TYPE], "text/javascript; charset=utf-8");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn console_is_compressed_and_cacheable() {
    let node = TestNode::start().await;
    let ask =
        |name, value: String| Client::new().get(node.url("/app.js")).header(name, value).send();
    let packed =
        ask(header::ACCEPT_ENCODING, "br, gzip;q=0.9".to_owned()).await.expect("an answer");
    assert_eq!(packed.headers()[header::CONTENT_ENCODING], "gzip");
    let tag = packed.headers()[header::ETAG].to_str().expect("text").to_owned();
    assert!(packed.bytes().await.expect("a body").len() < 200_000);
    let again = ask(header::IF_NONE_MATCH, tag).await.expect("an answer");
    assert_eq!(again.status(), StatusCode::NOT_MODIFIED);
    assert!(again.bytes().await.expect("no body").is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_json_error_recommends_a_rest_path_only_over_rest() {
    let node = TestNode::start().await;
    let status = node.client().await.put(put("a", "{")).await.expect_err("not JSON");
    assert_eq!(reason(&status), "INVALID_JSON");
    assert!(status.message().ends_with("line 1 column 1"), "{status}");
    let request = Client::new().put(node.url("/api/v1/kv/a")).body(r#"{"value": "{"}"#);
    let body = request.send().await.expect("an answer").text().await.expect("text");
    assert!(body.contains("send plain documents to /api/v1/json/"), "{body}");
}
