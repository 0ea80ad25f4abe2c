//! Tests calls that race with the node stopping or leaving its cluster.

use kvstore_api::call::Call;
use kvstore_net::proto::v1::{
    BatchPutRequest, DeleteOperation, DeleteRequest, Operation, RangeRequest, TxnRequest, operation,
};

use super::*;

fn call() -> Call {
    Call::within(Caller::OPEN, None, &RequestLimits::default())
}

fn delete(key: &str) -> DeleteRequest {
    DeleteRequest { key: key.to_owned(), ..DeleteRequest::default() }
}

fn batch(key: &str) -> BatchPutRequest {
    let entries = [(key.to_owned(), "1".to_owned())].into();
    BatchPutRequest { entries, ..BatchPutRequest::default() }
}

fn txn(key: &str) -> TxnRequest {
    let kind = Some(operation::Kind::Delete(DeleteOperation { key: key.to_owned() }));
    TxnRequest { operations: vec![Operation { kind }], ..TxnRequest::default() }
}

#[tokio::test]
async fn write_queued_before_the_close_gets_its_outcome() {
    let bench = Bench::new(FakeCluster::new(SHARDS));
    let stored = bench.api.put(put("a"), call());
    let deleted = bench.api.delete(delete("a"), call());
    let batched = bench.api.batch_put(batch("b"), call());
    let done = bench.api.txn(txn("c"), call());
    bench.api.close();
    assert_eq!(stored.await.expect("the put is applied").version, 1);
    assert!(deleted.await.expect("the delete is applied").deleted);
    assert_eq!(batched.await.expect("the batch is applied").count, 1);
    done.await.expect("the transaction is applied");
}

#[tokio::test]
async fn call_after_the_close_is_refused() {
    let bench = Bench::new(FakeCluster::new(SHARDS));
    bench.api.close();
    let mut kv = bench.kv();
    for refused in [
        kv.put(put("a")).await.map(drop),
        kv.delete(delete("a")).await.map(drop),
        kv.batch_put(batch("a")).await.map(drop),
        kv.txn(txn("a")).await.map(drop),
        kv.get(get("a")).await.map(drop),
        kv.range(RangeRequest::default()).await.map(drop),
    ] {
        let status = refused.expect_err("the node is closed");
        assert!(status.message().contains("it was not applied"), "{status}");
    }
}
