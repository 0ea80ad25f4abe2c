//! A REST client for the tests of indexes and queries.

use serde_json::{Value, json};

use crate::support::node::{TestNode, WAIT_TIMEOUT, eventually};

/// Sends requests to one node, optionally as a user.
pub(crate) struct RestClient {
    url: String,
    authorization: Option<String>,
    http: reqwest::Client,
}

impl RestClient {
    pub(crate) fn new(url: &str, authorization: Option<String>) -> Self {
        Self { url: url.to_owned(), authorization, http: reqwest::Client::new() }
    }

    pub(crate) fn of(node: &TestNode) -> Self {
        Self::new(&node.url(""), None)
    }

    /// Sends `METHOD PATH`, where the path is below `/api/v1/`, with `body` unless it is null.
    /// Returns the response, or the `ErrorInfo` of an error.
    pub(crate) async fn send(&self, request: &str, body: &Value) -> Result<Value, Value> {
        let (method, path) = request.split_once(' ').expect("a method and a path");
        let url = format!("{}/api/v1/{path}", self.url);
        let mut request = self.http.request(method.parse().expect("a method"), url);
        if let Some(authorization) = &self.authorization {
            request = request.header("authorization", authorization);
        }
        if !body.is_null() {
            request = request.json(body);
        }

        let response = request.timeout(WAIT_TIMEOUT).send().await.expect("a response");
        let is_success = response.status().is_success();
        let mut body: Value = response.json().await.expect("JSON");
        if is_success { Ok(body) } else { Err(body["details"][0].take()) }
    }

    /// Stores an object that maps keys to documents.
    pub(crate) async fn store(&self, documents: &Value) {
        self.send("POST kv/batch?values=json", documents).await.expect("stored");
    }

    pub(crate) async fn indexes(&self) -> Vec<Value> {
        let listed = self.send("GET indexes", &Value::Null).await.expect("a list");
        listed["indexes"].as_array().expect("an array").clone()
    }

    /// Creates an index, and waits until all indexes are ready.
    pub(crate) async fn build(&self, definition: &Value) {
        let response = self.send("POST indexes", definition).await.expect("a valid index");
        assert_eq!(response["created"], true);
        assert_eq!(response["index"]["name"], definition["name"]);

        let are_ready = || async { self.indexes().await.iter().all(|it| it["ready"] == true) };
        eventually("the index is ready", are_ready).await;
    }

    /// Reads one page. Operands are plain JSON.
    pub(crate) async fn query(&self, request: &Value) -> Result<Value, Value> {
        self.send("POST query?values=json", request).await
    }

    /// Returns the keys of all pages, separated by spaces.
    pub(crate) async fn keys(&self, request: &Value) -> String {
        let mut request = request.clone();
        let mut keys = Vec::new();

        for _ in 0..100 {
            let page = self.query(&request).await.expect("a page");
            let items = page["items"].as_array().expect("items");
            assert_eq!(page["count"], json!(items.len().to_string()));
            keys.extend(items.iter().map(|item| item["key"].as_str().expect("a key").to_owned()));

            if page["nextPageToken"] == "" {
                return keys.join(" ");
            }
            request["pageToken"] = page["nextPageToken"].clone();
        }
        panic!("the query does not end: {keys:?}");
    }
}
