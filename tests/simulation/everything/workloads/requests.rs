//! Constructors for the protobuf requests that several workloads send.

use std::fmt::Display;

use kvstore_net::proto::v1::{
    AddOperation, BatchPutRequest, Condition, DeleteOperation, FieldTest, GetOperation, Operation,
    PatchOperation, PutOperation, PutRequest, TouchOperation, TxnRequest, condition, field_test,
    operation, patch_operation, put_operation, put_request,
};

/// Returns `count` keys under `prefix`. After the split they usually fall into several shards.
pub(in super::super) fn keys(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{prefix}{number}")).collect()
}

pub(in super::super) fn put(key: &str, value: u64) -> PutRequest {
    let content = Some(put_request::Content::Value(value.to_string()));
    PutRequest { key: key.to_owned(), content, ..PutRequest::default() }
}

/// Returns a batch that stores `value` under all `keys`.
pub(in super::super) fn batch(
    keys: &[String],
    value: u64,
    request_id: Option<String>,
) -> BatchPutRequest {
    let entries = keys.iter().map(|key| (key.clone(), value.to_string())).collect();
    BatchPutRequest { entries, request_id, ..BatchPutRequest::default() }
}

pub(in super::super) fn txn(operations: impl IntoIterator<Item = Operation>) -> TxnRequest {
    TxnRequest { operations: operations.into_iter().collect(), ..TxnRequest::default() }
}

pub(in super::super) fn add(key: &str, by: i64) -> Operation {
    add_with(key, by, AddOperation::default())
}

pub(super) fn add_with(key: &str, by: i64, options: AddOperation) -> Operation {
    Operation {
        kind: Some(operation::Kind::Add(AddOperation { key: key.to_owned(), by, ..options })),
    }
}

pub(super) fn get(key: &str) -> Operation {
    Operation { kind: Some(operation::Kind::Get(GetOperation { key: key.to_owned() })) }
}

pub(super) fn delete(key: &str) -> Operation {
    Operation { kind: Some(operation::Kind::Delete(DeleteOperation { key: key.to_owned() })) }
}

pub(super) fn store(key: &str, value: String) -> Operation {
    store_with(key, value, &PutOperation::default())
}

pub(super) fn store_with(key: &str, value: impl Display, options: &PutOperation) -> Operation {
    let content = Some(put_operation::Content::Value(value.to_string()));
    let put = PutOperation { key: key.to_owned(), content, ..*options };
    Operation { kind: Some(operation::Kind::Put(put)) }
}

pub(super) fn touch(key: &str, ttl: Option<u32>) -> Operation {
    Operation { kind: Some(operation::Kind::Touch(TouchOperation { key: key.to_owned(), ttl })) }
}

pub(super) fn merge(key: &str, patch: String) -> Operation {
    let patch = Some(patch_operation::Patch::Merge(patch));
    let patch = PatchOperation { key: key.to_owned(), patch, create: false };
    Operation { kind: Some(operation::Kind::Patch(patch)) }
}

pub(super) fn less_than(pointer: &str, number: u64) -> FieldTest {
    FieldTest {
        pointer: pointer.to_owned(),
        test: Some(field_test::Test::Less(number.to_string())),
    }
}

pub(super) fn condition(key: &str, test: condition::Test) -> Condition {
    Condition { key: key.to_owned(), test: Some(test) }
}
