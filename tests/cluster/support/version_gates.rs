//! Sends every call and field that needs cluster version 3, and some calls that need later
//! versions, for the rolling upgrade tests.

use kvstore_net::proto::v1::condition::Test;
use kvstore_net::proto::v1::kv_service_client::KvServiceClient;
use kvstore_net::proto::v1::operation::Kind;
use kvstore_net::proto::v1::query_service_client::QueryServiceClient;
use kvstore_net::proto::v1::{
    self, field_test, patch_operation, patch_request, put_operation, put_request,
};
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::WAIT_TIMEOUT;
use crate::operations::inspect;
use crate::support::cluster::Cluster;

const KEY: &str = "gated";

/// The name and the result of each request.
type Results = Vec<(String, Result<(), Status>)>;

/// Sends requests that differ from their defaults in the given fields, and records the results.
macro_rules! send {
    ($client:ident, $results:ident; $($method:ident $request:ident { $($field:ident: $value:expr),* })*) => {$(
        #[allow(clippy::needless_update, reason = "some requests set all of their fields")]
        let request = v1::$request { $($field: $value,)* ..Default::default() };
        $results.push((format!("{request:?}"), $client.$method(request).await.map(drop)));
    )*};
}

fn field() -> v1::FieldTest {
    v1::FieldTest { pointer: "/n".into(), test: Some(field_test::Test::Exists(true)) }
}

async fn send_writes(client: &mut KvServiceClient<Channel>, lease: u64, results: &mut Results) {
    let document = || r#"{"n":1}"#.to_owned();
    let content = Some(put_request::Content::Value(document()));
    send! { client, results;
        put PutRequest { key: KEY.into(), content: content.clone(), lease: Some(lease) }
        put PutRequest { key: KEY.into(), content: content.clone(), keep_ttl: true }
        touch TouchRequest { key: KEY.into() }
        patch PatchRequest { key: KEY.into(), patch: Some(patch_request::Patch::Merge(document())) }
    }
    let put = v1::PutOperation {
        key: KEY.into(),
        content: Some(put_operation::Content::Value(document())),
        ..Default::default()
    };
    let patch = Some(patch_operation::Patch::JsonPatch("[]".into()));
    for kind in [
        Kind::Put(v1::PutOperation { keep_ttl: true, ..put.clone() }),
        Kind::Put(v1::PutOperation { lease: Some(lease), ..put }),
        Kind::Touch(v1::TouchOperation { key: KEY.into(), ttl: None }),
        Kind::Patch(v1::PatchOperation { key: KEY.into(), patch, create: false }),
        Kind::Add(v1::AddOperation {
            key: KEY.into(),
            by: 1,
            pointer: Some("/n".into()),
            ttl: None,
        }),
        Kind::Add(v1::AddOperation {
            key: "gated-sum".into(),
            by: 1,
            pointer: None,
            ttl: Some(3_600),
        }),
    ] {
        let operations = vec![v1::Operation { kind: Some(kind) }];
        send! { client, results;
            txn TxnRequest { operations: operations.clone() }
            txn TxnRequest { conditions: conditions(Test::Exists(true)), otherwise: operations }
        }
    }
    send! { client, results;
        put PutRequest { key: KEY.into(), content: content, lease: Some(lease) }
    }
}

fn conditions(test: Test) -> Vec<v1::Condition> {
    vec![v1::Condition { key: KEY.into(), test: Some(test) }]
}

async fn send_all(client: &mut KvServiceClient<Channel>) -> Results {
    let granted = client.grant_lease(v1::GrantLeaseRequest { ttl: 600, request_id: None }).await;
    let lease = granted.as_ref().map_or(1, |granted| granted.get_ref().id);
    let mut results = vec![("GrantLease".to_owned(), granted.map(drop))];
    send_writes(client, lease, &mut results).await;
    send! { client, results;
        txn TxnRequest { conditions: conditions(Test::Field(field())) }
        txn TxnRequest { conditions: conditions(Test::Lease(lease)) }
        get GetRequest { key: KEY.into(), pointer: Some("/n".into()) }
        count CountRequest { prefix: Some(KEY.into()) }
        range RangeRequest { delimiter: "/".into() }
        range RangeRequest { filter: vec![field()] }
        range RangeRequest { fields: vec!["/n".into()] }
        scan ScanRequest { filter: vec![field()] }
        scan ScanRequest { fields: vec!["/n".into()] }
        watch WatchRequest { filter: vec![field()] }
        watch WatchRequest { fields: vec!["/n".into()] }
        poll PollRequest { filter: vec![field()] }
        poll PollRequest { fields: vec!["/n".into()] }
        renew_leases RenewLeasesRequest { ids: vec![lease] }
        get_lease GetLeaseRequest { id: lease }
        list_leases ListLeasesRequest { limit: Some(1) }
        revoke_lease RevokeLeaseRequest { id: lease }
    }
    results
}

/// Repeats all requests at the first node until each result is expected. Elections and a node that
/// has not learned the cluster version yet cause transient errors, but never a success.
async fn assert_all(cluster: &Cluster, is_expected: fn(&Result<(), Status>) -> bool) {
    let address = format!("http://{}", cluster.nodes[0].grpc);
    let mut client = KvServiceClient::connect(address).await.expect("the node listens");
    let deadline = std::time::Instant::now() + WAIT_TIMEOUT;
    loop {
        let mut wrong = Box::pin(send_all(&mut client)).await;
        wrong.retain(|(_, result)| !is_expected(result));
        if wrong.is_empty() {
            return;
        }
        let may_be_transient = wrong.iter().all(|(_, result)| result.is_err());
        assert!(may_be_transient && std::time::Instant::now() < deadline, "{wrong:#?}");
        tokio::time::sleep(std::time::Duration::from_millis(100)).await; // bounded poll
    }
}

/// Asserts that the first node, which runs the current binary, rejects every request with an error
/// that names the required version.
pub(crate) async fn assert_rejected(cluster: &Cluster) {
    assert_all(cluster, |result| {
        result.as_ref().is_err_and(|status| {
            status.code() == Code::FailedPrecondition && status.message().contains("version 3")
        })
    })
    .await;
    inspect::assert_only_local(cluster).await;
    crate::backup::jobs::assert_only_listing(cluster).await;
}

pub(crate) async fn assert_accepted(cluster: &Cluster) {
    assert_all(cluster, Result::is_ok).await;
    inspect::assert_all_nodes(cluster).await;
}

/// Asserts that no node of a cluster below version 4 serves `QueryService`.
pub(crate) async fn assert_queries_rejected(cluster: &Cluster) {
    let create = v1::CreateIndexRequest {
        name: "gated".into(),
        fields: vec!["/n".to_owned()],
        ..Default::default()
    };
    let remove = v1::DropIndexRequest { name: "gated".into() };

    for node in &cluster.nodes {
        let is_expected = |status: &Status| {
            status.code() == Code::FailedPrecondition && status.message().contains("version 4")
        };
        let address = format!("http://{}", node.grpc);
        let mut client = QueryServiceClient::connect(address).await.expect("the node listens");

        let deadline = std::time::Instant::now() + WAIT_TIMEOUT;
        loop {
            let errors = [
                client.query(v1::QueryRequest::default()).await.map(drop),
                client.create_index(create.clone()).await.map(drop),
                client.list_indexes(v1::ListIndexesRequest::default()).await.map(drop),
                client.drop_index(remove.clone()).await.map(drop),
            ];
            let errors = errors.map(|result| result.expect_err("the cluster version is too low"));
            if errors.iter().all(is_expected) {
                break;
            }

            assert!(std::time::Instant::now() < deadline, "{}: {errors:#?}", node.name);
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
    }
}

/// Asserts that an upgraded node of a cluster below version 6 rejects the calls whose commands or
/// reads the other nodes could not decode.
pub(crate) async fn assert_version_6_rejected(cluster: &Cluster, node: usize) {
    let client = reqwest::Client::new();
    let deadline = std::time::Instant::now() + WAIT_TIMEOUT;

    for (path, body) in [
        ("history/enable", Some(r#"{"prefix": "gated"}"#)),
        ("indexes", Some(r#"{"name": "gated", "pattern": "gated/*/", "fields": ["/n"]}"#)),
        ("indexes", Some(r#"{"name": "gated", "prefix": "gated", "fields": ["time(/n)"]}"#)),
        ("query", Some(r#"{"membership": [{"pointer": "/n", "containsAny": "[1, 2]"}]}"#)),
        ("query", Some(r#"{"orderBy": "/n", "asTime": ["/n"]}"#)),
        ("quotas/set", Some(r#"{"prefix": "gated", "maxKeys": 1}"#)),
        ("quotas/tenants", None),
        ("aggregate?fields=/n", None),
        ("usage", None),
        ("activity", None),
    ] {
        let url = format!("http://{}/api/v1/{path}", cluster.nodes[node].http);
        loop {
            let request =
                body.map_or_else(|| client.get(&url), |body| client.post(&url).body(body));
            let response = request.send().await.expect("the node listens");
            assert!(!response.status().is_success(), "{path} accepted {body:?}");

            let error = response.text().await.expect("a body");
            if error.contains("kvstore cluster upgrade") {
                break;
            }
            assert!(std::time::Instant::now() < deadline, "{path}: {error}");
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
    }
}

/// Asserts that a cluster below version 4 rejects a cordon, which a rolled-back node would ignore.
pub(crate) async fn assert_cordon_rejected(cluster: &Cluster) {
    let cordon = ["node", "cordon", cluster.nodes[0].name.as_str()];
    let deadline = std::time::Instant::now() + WAIT_TIMEOUT;
    loop {
        let error = cluster.kvstore(&cordon).await.expect_err("the cluster version is too low");
        if error.contains("version 4") {
            return;
        }
        assert!(std::time::Instant::now() < deadline, "{error}");
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
}
