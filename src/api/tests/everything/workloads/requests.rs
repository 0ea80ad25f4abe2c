//! Constructors for the protobuf requests that several workloads send.

use crate::proto::v1::{
    AddOperation, BatchPutRequest, Condition, DeleteOperation, GetOperation, Operation,
    PutOperation, PutRequest, TxnRequest, condition, operation, put_operation, put_request,
};

/// Returns `count` keys under `prefix`. After the split they usually fall into several shards.
pub(super) fn keys(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{prefix}{number}")).collect()
}

pub(super) fn put(key: &str, value: u64) -> PutRequest {
    let content = Some(put_request::Content::Value(value.to_string()));
    PutRequest { key: key.to_owned(), content, ..PutRequest::default() }
}

/// Returns a batch that stores `value` under all `keys`.
pub(super) fn batch(keys: &[String], value: u64, request_id: Option<String>) -> BatchPutRequest {
    let entries = keys.iter().map(|key| (key.clone(), value.to_string())).collect();
    BatchPutRequest { entries, request_id, ..BatchPutRequest::default() }
}

pub(super) fn txn(operations: impl IntoIterator<Item = Operation>) -> TxnRequest {
    TxnRequest { operations: operations.into_iter().collect(), ..TxnRequest::default() }
}

pub(super) fn add(key: &str, by: i64) -> Operation {
    Operation {
        kind: Some(operation::Kind::Add(AddOperation {
            key: key.to_owned(),
            by,
            ..Default::default()
        })),
    }
}

pub(super) fn get(key: &str) -> Operation {
    Operation { kind: Some(operation::Kind::Get(GetOperation { key: key.to_owned() })) }
}

pub(super) fn delete(key: &str) -> Operation {
    Operation { kind: Some(operation::Kind::Delete(DeleteOperation { key: key.to_owned() })) }
}

pub(super) fn store(key: &str, value: String) -> Operation {
    let content = Some(put_operation::Content::Value(value));
    let put = PutOperation { key: key.to_owned(), content, ttl: None, ..Default::default() };
    Operation { kind: Some(operation::Kind::Put(put)) }
}

pub(super) fn condition(key: &str, test: condition::Test) -> Condition {
    Condition { key: key.to_owned(), test: Some(test) }
}
