//! Converts the results of KV commands to etcd's responses.

use kvstore_core::command::etcd::{
    EtcdOperationResult, RangeCollector, RangeResult, Record, TxnResult,
};
use kvstore_core::error::{Error, Reason};
use kvstore_net::proto::etcd::etcdserverpb::range_request::SortTarget;
use kvstore_net::proto::etcd::etcdserverpb::request_op::Request as Operation;
use kvstore_net::proto::etcd::etcdserverpb::response_op::Response;
use kvstore_net::proto::etcd::etcdserverpb::{
    DeleteRangeResponse, PutResponse, RangeRequest, RangeResponse, ResponseHeader, ResponseOp,
    TxnRequest, TxnResponse,
};
use kvstore_net::proto::etcd::mvccpb::KeyValue;
use tonic::Status;

use super::convert::key_value;
use super::errors::to_status;
use super::request;

type Header = Option<ResponseHeader>;

pub(super) fn range(
    header: Header,
    request: &RangeRequest,
    mut result: RangeResult,
) -> RangeResponse {
    if request::sorts_after_limit(request) {
        let query = request::literal_query(request);
        let mut sorted = RangeCollector::default();
        sorted.extend(&query, result);
        result = sorted.finish(&query);
    }

    let RangeResult { records, count, more } = result;
    RangeResponse { header, kvs: key_values(request, records), more, count: count.cast_signed() }
}

/// Converts the records of a range. When etcd needs no values it reads only its index, which has no
/// leases, so they are omitted here too.
pub(super) fn key_values(request: &RangeRequest, records: Vec<Record>) -> Vec<KeyValue> {
    let omits_lease = request.keys_only && request.sort_target() != SortTarget::Value;
    let convert = |mut record: Record| {
        if omits_lease {
            record.meta.lease = None;
        }
        key_value(record)
    };
    records.into_iter().map(convert).collect()
}

pub(super) fn put(header: Header, result: EtcdOperationResult) -> Result<PutResponse, Status> {
    let EtcdOperationResult::Put(previous) = result else { return Err(mismatch()) };
    Ok(PutResponse { header, prev_kv: previous.map(key_value) })
}

pub(super) fn delete(
    header: Header,
    result: EtcdOperationResult,
) -> Result<DeleteRangeResponse, Status> {
    let EtcdOperationResult::Delete { deleted, previous } = result else { return Err(mismatch()) };
    let prev_kvs = previous.into_iter().map(key_value).collect();
    Ok(DeleteRangeResponse { header, deleted: deleted.cast_signed(), prev_kvs })
}

/// As in etcd, the header of an operation has only a revision, and that of a nested transaction is
/// empty.
pub(super) fn txn(
    header: Header,
    request: &TxnRequest,
    result: TxnResult,
) -> Result<TxnResponse, Status> {
    let branch = if result.succeeded { &request.success } else { &request.failure };
    if branch.len() != result.results.len() {
        return Err(mismatch());
    }

    let mut responses = Vec::with_capacity(branch.len());
    for (operation, (revision, result)) in branch.iter().zip(result.results) {
        let header =
            Some(ResponseHeader { revision: revision.cast_signed(), ..ResponseHeader::default() });
        let response = match (&operation.request, result) {
            (Some(Operation::RequestRange(request)), EtcdOperationResult::Range(result)) => {
                Response::ResponseRange(range(header, request, result))
            }
            (Some(Operation::RequestTxn(request)), EtcdOperationResult::Txn(result)) => {
                Response::ResponseTxn(txn(Some(ResponseHeader::default()), request, result)?)
            }
            (Some(Operation::RequestPut(_)), result) => Response::ResponsePut(put(header, result)?),
            (_, result) => Response::ResponseDeleteRange(delete(header, result)?),
        };
        responses.push(ResponseOp { response: Some(response) });
    }
    Ok(TxnResponse { header, succeeded: result.succeeded, responses })
}

/// Returns the result of a transaction with one operation.
pub(super) fn only(mut result: TxnResult) -> Result<EtcdOperationResult, Status> {
    result.results.pop().map(|(_, result)| result).ok_or_else(mismatch)
}

fn mismatch() -> Status {
    to_status(Error::new(Reason::Internal, "the shard's results do not match the operations"))
}
