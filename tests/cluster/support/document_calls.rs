//! Sends every call and field for leases, patches and filters, for the rolling upgrade tests.

use kvstore_net::proto::v1::condition::Test;
use kvstore_net::proto::v1::kv_service_client::KvServiceClient;
use kvstore_net::proto::v1::operation::Kind;
use kvstore_net::proto::v1::{
    self, field_test, patch_operation, patch_request, put_operation, put_request,
};
use tonic::Status;
use tonic::transport::Channel;

use crate::WAIT_TIMEOUT;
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

/// Repeats all requests at the first node until each succeeds, because elections cause transient
/// errors.
pub(crate) async fn assert_accepted(cluster: &Cluster) {
    let address = format!("http://{}", cluster.nodes[0].grpc);
    let mut client = KvServiceClient::connect(address).await.expect("the node listens");
    let deadline = std::time::Instant::now() + WAIT_TIMEOUT;
    loop {
        let mut wrong = Box::pin(send_all(&mut client)).await;
        wrong.retain(|(_, result)| result.is_err());
        if wrong.is_empty() {
            return;
        }
        assert!(std::time::Instant::now() < deadline, "{wrong:#?}");
        tokio::time::sleep(std::time::Duration::from_millis(100)).await; // bounded poll
    }
}
