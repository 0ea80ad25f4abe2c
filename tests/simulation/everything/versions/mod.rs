//! Scripted tests of authors, history reads and rollbacks. The cluster has three nodes and one replica
//! of each shard, and successive requests go to different nodes, so most reads are forwarded.

mod authors;
mod pages;
mod purges;
mod reshardings;
mod rollbacks;
mod times;

use std::cell::Cell;
use std::time::Duration;

use futures::future::BoxFuture;
use kvstore_api::Api;
use kvstore_api::call::Call;
use kvstore_api::operations::{Unary, UnaryVisitor, visit_unary};
use kvstore_core::access::Caller;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_simulator::{Shape, shape};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::client::Client;
use super::liveness::on_shape;

/// Sends requests in their JSON form, as the user `ada`.
struct Tester<'a> {
    client: Client<'a>,
    sent: Cell<usize>,
}

/// Calls an operation with a JSON request.
struct JsonCall(Api, Call, Value);

impl UnaryVisitor for JsonCall {
    type Output = BoxFuture<'static, Result<Value>>;

    fn visit<R: Unary>(self) -> Self::Output {
        let Self(api, call, request) = self;
        let request: R = serde_json::from_str(&request.to_string()).expect("a request");
        Box::pin(async move { request.run(&api, call).await.map(|response| json!(response)) })
    }
}

fn run(scenario: impl AsyncFn(&Tester<'_>)) {
    run_on(Shape { founders: 3, replication_factor: 1, groups: 4, ..shape() }, scenario);
}

fn run_on(shape: Shape, scenario: impl AsyncFn(&Tester<'_>)) {
    let result = on_shape(shape, 0, async |client, _| {
        scenario(&Tester { client: client.as_user("ada"), sent: Cell::new(0) }).await;
        Ok(())
    });
    assert_eq!(result, Ok(()));
}

impl Tester<'_> {
    async fn send(&self, rpc: &str, request: Value) -> Result<Value> {
        let deployment = self.client.deployment;
        let mut nodes = deployment.cluster.present();
        nodes.retain(|node| deployment.cluster.running(*node).is_some());
        self.sent.update(|sent| sent + 1);

        // A change of a policy authenticates its caller again, but the simulated nodes have no users.
        let is_admin_call = matches!(rpc, "EnableHistory" | "DisableHistory" | "PurgeHistory");
        let caller = if is_admin_call { Caller::OPEN } else { self.client.caller.clone() };

        let api = deployment.services(nodes[self.sent.get() % nodes.len()]).api;
        let call = Call::within(caller, None, api.limits());
        visit_unary(rpc, JsonCall(api, call, request)).expect("an operation").await
    }

    async fn ok(&self, rpc: &str, request: Value) -> Value {
        self.send(rpc, request).await.expect(rpc)
    }

    async fn fails(&self, rpc: &str, request: Value, reason: Reason) -> Error {
        let error = self.send(rpc, request).await.expect_err(rpc);
        assert_eq!(error.reason(), reason, "{error}");
        error
    }

    async fn enable(&self, prefix: &str, versions: u32) {
        for _ in 0..20 {
            let request = json!({"prefix": prefix, "versions": versions});
            if self.ok("EnableHistory", request).await["policy"]["ready"] == true {
                return;
            }
        }
        panic!("the policy does not become ready");
    }

    /// Stores a document, and returns its version.
    async fn put(&self, key: &str, value: &str) -> Value {
        self.ok("Put", json!({"key": key, "value": value})).await["version"].take()
    }

    async fn get(&self, key: &str) -> Value {
        self.ok("Get", json!({"key": key})).await
    }

    /// Returns a time between all earlier and all later writes, by every node's clock.
    async fn pause(&self) -> u64 {
        let deployment = self.client.deployment;
        let node = deployment.services(deployment.cluster.present()[0]).node;

        sleep(Duration::from_secs(5)).await;
        let time = node.settings().clock.now();
        sleep(Duration::from_secs(5)).await;
        time.as_millis()
    }

    async fn pages(&self, rpc: &str, mut request: Value) -> Vec<Value> {
        let mut pages = Vec::new();
        while request["pageToken"] != "" {
            assert!(pages.len() < 100, "the pages do not end");
            let page = self.ok(rpc, request.clone()).await;
            request["pageToken"] = page["nextPageToken"].clone();
            pages.push(page);
        }
        pages
    }

    async fn list(&self, request: Value) -> Vec<Value> {
        let pages = self.pages("ListVersions", request).await;
        pages.iter().flat_map(|page| page["versions"].as_array().expect("a list").clone()).collect()
    }
}

/// Returns one field of all `messages`, separated by spaces.
fn column(messages: &[Value], field: &str) -> String {
    let texts: Vec<_> = messages.iter().map(|it| it[field].as_str().unwrap_or("-")).collect();
    texts.join(" ").replace("HISTORY_OPERATION_", "")
}
